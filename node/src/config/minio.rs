//! The MinIO drop-in mode (`node.compat = "minio"`): maps MinIO's environment variables to
//! configuration keys, and applies MinIO's defaults. If the node has a single data directory, an
//! empty bucket is created for each of its subdirectories that is not part of the store.
//!
//! Invariants:
//! * An explicitly set key takes precedence over a MinIO variable.
//! * Every `MINIO_*` variable is either used or reported as having no effect
//!   (`Config::ignored_variables`), even when this mode is off.
//!
//! `ferrozone server` converts MinIO's command-line flags to variables before they reach this
//! module.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use platform::fs;
use toml::{Table, Value};
use wire::names::BucketName;

use super::disks::STORE_NAMES;
use super::load::{get, set_default};
use super::minio_targets::MinioEvents;
use super::sections::{Compat, Config};
use super::units::parse_switch;

/// The default admin port in this mode. Most setups give port 9001 to MinIO's console.
pub(crate) const ADMIN_PORT: u16 = 9004;
/// The directory in which the store is kept on a drive that MinIO wrote. Without the dot it would
/// be a valid bucket name, and MinIO would serve it or delete it with `mc rb --force`.
pub const STORE_ON_MINIO_DRIVE: &str = ".ferrozone";
/// Where Docker puts secrets. MinIO looks there for the files that `*_FILE` variables name.
const SECRETS_DIR: &str = "/run/secrets";
/// The variables of the root credentials, and their older names.
const CREDENTIALS: [(&str, &str); 2] =
    [("MINIO_ROOT_USER", "MINIO_ACCESS_KEY"), ("MINIO_ROOT_PASSWORD", "MINIO_SECRET_KEY")];

type Conversion = fn(&str) -> anyhow::Result<Value>;

/// Each variable with its key. If two have the same key, the first one counts.
const VARIABLES: &[(&str, &str, Conversion)] = &[
    ("MINIO_ADDRESS", "s3.address", address),
    ("MINIO_CONSOLE_ADDRESS", "console.address", address),
    ("MINIO_SITE_REGION", "s3.region", text),
    ("MINIO_REGION", "s3.region", text),
    ("MINIO_REGION_NAME", "s3.region", text),
    ("MINIO_DOMAIN", "s3.domains", list),
    ("MINIO_API_CORS_ALLOW_ORIGIN", "s3.cors_origins", list),
    ("MINIO_SERVER_URL", "console.s3_url", text),
    ("MINIO_BROWSER_REDIRECT_URL", "console.url", text),
    ("MINIO_API_ROOT_ACCESS", "node.root_access", exactly_on),
    ("MINIO_API_TRUSTED_PROXIES", "s3.trusted_proxies", proxies),
    ("MINIO_API_STALE_UPLOADS_EXPIRY", "om.stale_upload_expiry", text),
    ("MINIO_IDLE_TIMEOUT", "s3.idle_timeout", text),
    ("MINIO_READ_HEADER_TIMEOUT", "s3.header_timeout", text),
];

/// The variables of MinIO that have not been used yet.
pub(super) struct Variables {
    unused: BTreeMap<String, String>,
    home: Option<PathBuf>,
}

impl Variables {
    pub(super) fn of(environment: &[(String, String)]) -> Self {
        let home = environment.iter().find(|(name, _)| name == "HOME").map(|(_, dir)| dir.into());
        // A later value replaces an earlier one, so flags override the environment.
        let mut unused: BTreeMap<_, _> = environment.iter().cloned().collect();
        unused.retain(|name, value| name.starts_with("MINIO_") && !value.is_empty());
        Self { unused, home }
    }

    /// Fills in the unset keys of `table`, first from the variables and then from MinIO's defaults.
    pub(super) fn apply(&mut self, table: &mut Table) -> anyhow::Result<()> {
        // The console cannot be disabled, but it can be restricted to loopback.
        if self.unused.get("MINIO_BROWSER").is_some_and(|value| parse_switch(value) == Ok(false))
            && set_default(table, "console.address", "127.0.0.1:0".into())
        {
            self.unused.remove("MINIO_BROWSER");
        }
        for (name, key, convert) in VARIABLES {
            let Some(value) = self.unused.get(*name) else { continue };
            // MinIO takes a duration of zero for its default.
            if (name.ends_with("_TIMEOUT") || name.ends_with("_EXPIRY"))
                && value.trim_end_matches(char::is_alphabetic) == "0"
            {
                continue;
            }
            if set_default(table, key, convert(value).with_context(|| format!("{name}={value}"))?) {
                self.unused.remove(*name);
            }
        }
        self.apply_certificates(table)?;

        // MinIO listens on all interfaces. It has no admin port, so ours defaults to loopback.
        let listen = get(table, "node.listen").and_then(Value::as_str).map(str::parse);
        let listen = listen.transpose().context("node.listen")?;
        let s3 = SocketAddr::new(listen.unwrap_or(Ipv4Addr::UNSPECIFIED.into()), 9000);
        let admin = SocketAddr::from((Ipv4Addr::LOCALHOST, ADMIN_PORT));
        set_default(table, "s3.address", s3.to_string().into());
        set_default(table, "admin.address", admin.to_string().into());
        set_default(table, "s3.cors_origins", vec!["*"].into());
        set_default(table, "om.stale_upload_expiry", "24h".into());
        Ok(())
    }

    /// Returns the event targets. Call `apply` on `table` first.
    pub(super) fn events(&mut self, table: &Table) -> MinioEvents {
        MinioEvents::take(&mut self.unused, get(table, "s3.region").is_some())
    }

    /// Serves S3 and the console with TLS if MinIO would.
    fn apply_certificates(&mut self, table: &mut Table) -> anyhow::Result<()> {
        let given = self.unused.get("MINIO_CERTS_DIR").map(PathBuf::from);
        let default = self.home.as_ref().map(|home| home.join(".minio/certs"));
        let is_given = given.is_some();
        let Some(dir) = given.or(default).and_then(|dir| std::path::absolute(dir).ok()) else {
            return Ok(());
        };
        let files = [("certificate", dir.join("public.crt")), ("key", dir.join("private.key"))];
        if is_given {
            // A directory that cannot be read must not mean plain HTTP.
            if let Err(error) = fs::current().metadata(&files[0].1)
                && error.kind() != std::io::ErrorKind::NotFound
            {
                return Err(error).with_context(|| format!("read {}", dir.display()));
            }
        }
        if !files.iter().any(|(_, file)| fs::exists(file)) {
            return Ok(());
        }

        for port in ["s3", "console"] {
            for (key, file) in &files {
                let file = file.to_string_lossy().into_owned();
                set_default(table, &format!("{port}.{key}"), file.into());
            }
        }
        self.unused.remove("MINIO_CERTS_DIR");
        Ok(())
    }

    /// Returns the data directories of the command line. If neither it nor `table` has any, returns
    /// those of `MINIO_VOLUMES`.
    pub(super) fn directories(
        &mut self,
        given: &[PathBuf],
        table: &Table,
    ) -> anyhow::Result<Vec<PathBuf>> {
        let mut dirs = given.to_vec();
        if dirs.is_empty() && !table.contains_key("data_dir") && !table.contains_key("disks") {
            let volumes = self.unused.remove("MINIO_VOLUMES").unwrap_or_default();
            dirs.extend(volumes.split_whitespace().map(PathBuf::from));
        }
        let is_same = |volumes: &String| volumes.split_whitespace().map(Path::new).eq(&dirs);
        if self.unused.get("MINIO_VOLUMES").is_some_and(is_same) {
            self.unused.remove("MINIO_VOLUMES");
        }
        if let Some(url) = dirs.iter().find(|dir| dir.to_string_lossy().contains("://")) {
            bail!(
                "{} lists drives of several MinIO servers. A Ferrozone cluster is set up \
                 differently: see docs/getting-started/cluster.md and docs/guides/minio-drop-in.md. \
                 Nothing was changed. To \
                 import MinIO's data into it, mount all drives on one machine and run: ferrozone \
                 mirror --from-minio DIR...",
                url.display()
            );
        }
        Ok(dirs)
    }

    /// Returns the names of the variables that have no effect.
    pub(super) fn into_ignored(
        mut self,
        environment: &[(String, String)],
        is_minio: bool,
    ) -> Vec<String> {
        let is_set = |name: &String| {
            environment.iter().any(|(other, value)| other == name && !value.is_empty())
        };
        // Of each credential's variables, only the first that is set counts.
        for (new, old) in CREDENTIALS {
            let ours = new.replace("MINIO_", "FERROZONE_");
            let theirs = if is_minio { &[new, old][..] } else { &[new] };
            let names = [ours.clone(), format!("{ours}_FILE")]
                .into_iter()
                .chain(theirs.iter().map(|name| (*name).to_owned()))
                .chain(theirs.iter().map(|name| format!("{name}_FILE")));
            if let Some(used) = names.into_iter().find(is_set) {
                self.unused.remove(&used);
            }
        }
        self.unused.into_keys().collect()
    }
}

fn text(value: &str) -> anyhow::Result<Value> {
    Ok(value.into())
}

/// MinIO takes every other value of such a variable for off, even `ON` and `true`.
fn exactly_on(value: &str) -> anyhow::Result<Value> {
    Ok((value == "on").into())
}

fn proxies(value: &str) -> anyhow::Result<Value> {
    let is_none = ["none", "off"].contains(&value.trim().to_lowercase().as_str());
    list(&if is_none { String::new() } else { value.replace([';', ' '], ",") })
}

fn list(value: &str) -> anyhow::Result<Value> {
    Ok(value.split(',').map(str::trim).filter(|item| !item.is_empty()).collect::<Vec<_>>().into())
}

/// Converts `HOST:PORT`. The host may be a name, or empty for all interfaces.
fn address(value: &str) -> anyhow::Result<Value> {
    let host = if value.starts_with(':') { "0.0.0.0" } else { "" };
    let found = format!("{host}{value}").to_socket_addrs().context("write :9000 or HOST:9000")?;
    let address = found.min_by_key(SocketAddr::is_ipv6).context("the host has no address")?;
    Ok(address.to_string().into())
}

impl Config {
    /// Returns whether the MinIO drop-in mode is on (`node.compat = "minio"`).
    pub fn is_minio(&self) -> bool {
        self.node.compat == Compat::Minio
    }

    /// Reads a root credential variable. In the drop-in mode, MinIO's older names are accepted too,
    /// and a `_FILE` variable may name a Docker secret.
    pub(crate) fn credential_variable(&self, name: &str) -> Option<String> {
        let read = |name: &str| std::env::var(name).ok();
        let older = CREDENTIALS
            .iter()
            .find_map(|(new, old)| name.strip_prefix(new).map(|suffix| format!("{old}{suffix}")));
        let Some(older) = older.filter(|_| self.is_minio()) else { return read(name) };

        let value = [name, &older].into_iter().filter_map(read).find(|value| !value.is_empty())?;
        let secret = Path::new(SECRETS_DIR).join(&value);
        let is_secret = name.ends_with("_FILE") && fs::exists(&secret);
        Some(if is_secret { secret.to_string_lossy().into_owned() } else { value })
    }

    /// In the drop-in mode, returns the buckets implied by directories, as after
    /// `mkdir -p /data/bucket`.
    pub(crate) fn directory_buckets(&self) -> Vec<String> {
        if !self.is_minio() || !self.has_one_directory() {
            return Vec::new();
        }
        let mut own = Vec::from(STORE_NAMES.map(|name| self.data_dir.join(name)));
        own.extend([&self.backup.dir, &self.s3.access_log].into_iter().flatten().cloned());
        own.extend([&self.s3.certificate, &self.cluster.marker_dir].into_iter().flatten().cloned());

        let minio_drive =
            self.data_dir.parent().filter(|_| self.data_dir.ends_with(STORE_ON_MINIO_DRIVE));
        let volume = minio_drive.unwrap_or(&self.data_dir);

        let mut names = Vec::new();
        for name in fs::current().list(volume).unwrap_or_default() {
            let dir = volume.join(&name);
            let is_own = own.iter().any(|path| path.starts_with(&dir));
            // MinIO reserves its own name. Such a bucket would hide the paths of health checks.
            if is_own || name == "minio" || !fs::is_dir(&dir) || BucketName::new(&name).is_err() {
                continue;
            }
            // The import creates MinIO's buckets. They must not return after a client deletes them.
            let has_files =
                fs::current().list_at_most(&dir, 1).is_ok_and(|names| !names.is_empty());
            let is_of_minio =
                has_files || fs::exists(&volume.join(".minio.sys/buckets").join(&name));
            if minio_drive.is_some() && (self.is_importing || is_of_minio) {
                continue;
            }
            if has_files {
                tracing::warn!(
                    "the files in {0} are not objects of the bucket {name}. To upload them, run: \
                     ferrozone sync {0} s3://{name}",
                    dir.display()
                );
            }
            names.push(name);
        }
        names
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(variables: &str) -> Config {
        let pairs = variables.split_whitespace().filter_map(|pair| pair.split_once('='));
        Config::load(None, pairs.map(|(name, value)| (name.to_owned(), value.to_owned()))).unwrap()
    }

    fn addresses(config: &Config) -> String {
        format!("{} {}", config.s3.address, config.admin.address)
    }

    #[test]
    fn only_the_mode_and_node_listen_open_ports() {
        let plain = load("MINIO_ADDRESS=:1 MINIO_API_CORS_ALLOW_ORIGIN=*");
        assert_eq!(Config { ignored_variables: Vec::new(), ..plain }, Config::default());

        let minio = load("FERROZONE_NODE__COMPAT=minio FERROZONE_NODE__LISTEN=0.0.0.0");
        assert_eq!(addresses(&minio), "0.0.0.0:9000 127.0.0.1:9004");
        let image = load("FERROZONE_NODE__LISTEN=0.0.0.0");
        assert_eq!(addresses(&image), "0.0.0.0:9000 0.0.0.0:9001");
        let node = load("FERROZONE_NODE__LISTEN=:: FERROZONE_ADMIN__ADDRESS=127.0.0.1:7");
        assert_eq!(addresses(&node), "[::]:9000 127.0.0.1:7");
    }

    #[test]
    fn only_credentials_that_count_are_not_named() {
        let given = "MINIO_ROOT_USER=a MINIO_ACCESS_KEY=b MINIO_SECRET_KEY=c MINIO_DOMAIN=d";
        let ignored = |more: &str| load(&format!("{given} {more}")).ignored_variables.join(" ");
        assert_eq!(ignored(""), "MINIO_ACCESS_KEY MINIO_DOMAIN MINIO_SECRET_KEY");
        assert_eq!(ignored("FERROZONE_NODE__COMPAT=minio"), "MINIO_ACCESS_KEY");
        assert_eq!(
            ignored("FERROZONE_NODE__COMPAT=minio FERROZONE_ROOT_USER=e"),
            "MINIO_ACCESS_KEY MINIO_ROOT_USER"
        );
    }

    #[test]
    fn our_keys_take_precedence() {
        let config = load(
            "FERROZONE_NODE__COMPAT=minio FERROZONE_S3__REGION=ours MINIO_REGION=theirs \
             MINIO_DOMAIN=a.test,b.test MINIO_VOLUMES=/export MINIO_BROWSER=off \
             MINIO_ROOT_PASSWORD_FILE=f",
        );
        assert_eq!((config.s3.region.as_str(), &*config.data_dir), ("ours", Path::new("/export")));
        assert_eq!(config.s3.domains, ["a.test", "b.test"]);
        assert!(config.console.address.unwrap().ip().is_loopback());
        assert_eq!(config.ignored_variables, ["MINIO_REGION"]);
    }
}
