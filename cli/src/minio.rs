//! The command lines of MinIO: its flags for `ferrozone server --compat minio`, and this program
//! under the name `minio`.
//!
//! Not here: what the flags and MinIO's variables mean (`node::config`), the name `mc` (`mc`).

use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use anyhow::bail;
use clap::Args;
use node::config::{Config, Span, parse_switch};

/// How long a session without a role can last.
const SESSION_MAX: Duration = Duration::from_hours(36);

/// The flags of `minio server`.
#[derive(Debug, Args)]
#[command(next_help_heading = "MinIO options (with --compat minio)")]
pub(crate) struct MinioFlags {
    /// Address where S3 is served [default: :9000].
    #[arg(long, value_name = "[HOST]:PORT")]
    address: Option<String>,
    /// Address where the web console is served [default: port 9003].
    #[arg(long, value_name = "[HOST]:PORT")]
    console_address: Option<String>,
    /// Directory with public.crt and private.key for TLS [default: ~/.minio/certs].
    #[arg(long, short = 'S', value_name = "DIR")]
    certs_dir: Option<String>,
    /// Directory whose folder `certs` is the default of --certs-dir.
    #[arg(long, short = 'C', value_name = "DIR")]
    config_dir: Option<String>,

    /// How long a connection may stay idle, and a transfer may pause.
    #[arg(long, value_name = "DURATION")]
    idle_timeout: Option<String>,
    /// How long a client may take to send the headers of a request.
    #[arg(long, value_name = "DURATION")]
    read_header_timeout: Option<String>,
    // It restricts access, so `check` refuses it.
    #[arg(long, hide = true)]
    interface: Option<String>,

    // These are accepted and ignored.
    #[arg(long, hide = true)]
    quiet: bool,
    #[arg(long, hide = true)]
    json: bool,
    #[arg(long, hide = true)]
    anonymous: bool,
    #[arg(long, hide = true)]
    no_compat: bool,
    #[arg(long, hide = true)]
    ftp: Vec<String>,
    #[arg(long, hide = true)]
    sftp: Vec<String>,
    #[arg(long, hide = true)]
    log_compress: bool,
    #[arg(long, hide = true)]
    listeners: Option<String>,
    #[arg(long, hide = true)]
    shutdown_timeout: Option<String>,
    #[arg(long, hide = true)]
    conn_user_timeout: Option<String>,
    #[arg(long, hide = true)]
    dns_cache_ttl: Option<String>,
    #[arg(long, hide = true)]
    max_idle_conns_per_host: Option<String>,
    #[arg(long, hide = true)]
    crossdomain_xml: Option<String>,
    #[arg(long, hide = true)]
    memlimit: Option<String>,
    #[arg(long, hide = true)]
    send_buf_size: Option<String>,
    #[arg(long, hide = true)]
    recv_buf_size: Option<String>,
    #[arg(long, hide = true)]
    log_dir: Option<String>,
    #[arg(long, hide = true)]
    log_size: Option<String>,
    #[arg(long, hide = true)]
    log_prefix: Option<String>,
}

impl MinioFlags {
    /// Returns the flags that have an effect, as the variables with the same meaning.
    pub(crate) fn variables(&self) -> impl Iterator<Item = (String, String)> {
        let in_config_dir = self.config_dir.as_ref().map(|dir| format!("{dir}/certs"));
        [
            ("MINIO_ADDRESS", self.address.clone()),
            ("MINIO_CONSOLE_ADDRESS", self.console_address.clone()),
            ("MINIO_CERTS_DIR", self.certs_dir.clone().or(in_config_dir)),
            ("MINIO_IDLE_TIMEOUT", self.idle_timeout.clone()),
            ("MINIO_READ_HEADER_TIMEOUT", self.read_header_timeout.clone()),
            ("MINIO_INTERFACE", self.interface.clone()),
        ]
        .into_iter()
        .filter_map(|(name, value)| Some((name.to_owned(), value?)))
    }

    /// Returns the names of the given flags that have no effect.
    pub(crate) fn ignored(&self) -> impl Iterator<Item = &'static str> {
        [
            ("--quiet", self.quiet),
            ("--json", self.json),
            ("--anonymous", self.anonymous),
            ("--no-compat", self.no_compat),
            ("--ftp", !self.ftp.is_empty()),
            ("--sftp", !self.sftp.is_empty()),
            ("--log-compress", self.log_compress),
            ("--listeners", self.listeners.is_some()),
            ("--shutdown-timeout", self.shutdown_timeout.is_some()),
            ("--conn-user-timeout", self.conn_user_timeout.is_some()),
            ("--dns-cache-ttl", self.dns_cache_ttl.is_some()),
            ("--max-idle-conns-per-host", self.max_idle_conns_per_host.is_some()),
            ("--crossdomain-xml", self.crossdomain_xml.is_some()),
            ("--memlimit", self.memlimit.is_some()),
            ("--send-buf-size", self.send_buf_size.is_some()),
            ("--recv-buf-size", self.recv_buf_size.is_some()),
            ("--log-dir", self.log_dir.is_some()),
            ("--log-size", self.log_size.is_some()),
            ("--log-prefix", self.log_prefix.is_some()),
        ]
        .into_iter()
        .filter_map(|(name, is_given)| is_given.then_some(name))
    }

    /// Returns whether any flag is given.
    pub(crate) fn is_any_given(&self) -> bool {
        self.variables().next().is_some() || self.ignored().next().is_some()
    }
}

/// Refuses to start in MinIO's place if an ignored variable says where data lies or restricts access.
/// Nobody reads the warnings of a container that is healthy.
pub(crate) fn check(config: &Config, has_directory: bool) -> anyhow::Result<()> {
    for name in &config.ignored_variables {
        let value = std::env::var(name).unwrap_or_default();
        let advice = match (name.as_str(), parse_switch(&value)) {
            ("MINIO_VOLUMES", _) if !config.is_temporary => {
                "It specifies different directories from the command line"
            }
            ("MINIO_KMS_AUTO_ENCRYPTION", Ok(true)) => {
                "Objects would be stored without encryption. To enable it, see \
                 docs/guides/encryption.md"
            }
            ("MINIO_API_ROOT_ACCESS", _) if config.node.root_access && value != "on" => {
                "It disables the root user, but node.root_access enables it. Set only one"
            }
            ("MINIO_POLICY_PLUGIN_URL" | "MINIO_POLICY_OPA_URL" | "MINIO_IAM_OPA_URL", _) => {
                "Requests that this service denies would be allowed. Write its rules as policies"
            }
            ("MINIO_WORM", Ok(true)) => {
                "Objects could be overwritten. Use object lock (docs/guides/object-lock.md)"
            }
            ("MINIO_INTERFACE", _) => {
                "Clients on other interfaces would be served. Give that interface's address to \
                 --address and --console-address"
            }
            ("MINIO_STS_DURATION" | "MINIO_BROWSER_SESSION_DURATION", _)
                if value.parse().is_ok_and(|Span(span)| span < SESSION_MAX) =>
            {
                "Sessions could last up to 36 hours. Use roles to limit them (docs/guides/access.md)"
            }
            ("MINIO_CONFIG", _) => "Pass the settings in that file as flags and variables",
            ("MINIO_ETCD_ENDPOINTS", _) => {
                "The users and policies in etcd would be missing. Import an export of them with \
                 ferrozone mirror --iam"
            }
            _ => continue,
        };
        bail!(
            "{name} has no effect here. {advice}. Then remove the variable \
             (docs/guides/minio-drop-in.md)"
        );
    }

    // In a container, the default directory would be lost with the container.
    let has_directory = has_directory || config.is_temporary;
    if !has_directory && config.all_disks().eq(Config::default().all_disks()) {
        bail!("specify the data directory, as in `minio server /data`");
    }
    Ok(())
}

/// Returns whether this program was started under a name, as through a link.
pub(crate) fn is_started_as(name: &str) -> bool {
    std::env::args_os().next().is_some_and(|program| Path::new(&program).ends_with(name))
}

/// Returns the arguments of this program, translated if it was started as `minio`.
pub(crate) fn arguments() -> anyhow::Result<Vec<OsString>> {
    let arguments: Vec<_> = std::env::args_os().collect();
    if !is_started_as("minio") {
        return Ok(arguments);
    }
    Ok([vec!["ferrozone".into()], of_minio(&arguments[1..])?].concat())
}

fn of_minio(words: &[OsString]) -> anyhow::Result<Vec<OsString>> {
    // MinIO takes flags before the command too.
    let Some(at) = words.iter().position(|word| word == "server") else {
        if words.first().is_some_and(|word| word == "gateway") {
            bail!("this is Ferrozone, which stores objects itself and has no `minio gateway`");
        }
        return Ok(words.to_vec());
    };
    let command = ["server", "--compat", "minio"].map(OsString::from);
    Ok([&command, &words[..at], &words[at + 1..]].concat())
}
