//! `mc alias` and `mc ready`, and how a word such as `local/bucket/key` leads to a server.
//!
//! An alias is in the variable `MC_HOST_NAME`, or else in `config.json`. That file has the format of
//! the real `mc`, so both programs can share it.

use std::fs::{self, DirBuilder, File};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use clap::{Args, Subcommand};
use http::{HeaderMap, Method};
use http_client::{Authorities, CertificatePin, Endpoint, Proxy};
use platform::user_file;
use s3_client::{Credentials, Payload, S3Client};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::Options;
use crate::atomic_file::AtomicFile;
use crate::connection::is_this_machine;
use crate::connection::variables::secret_variable;
use crate::ready;

/// The alias that exists without being set, and its URL.
const DEFAULT_ALIAS: (&str, &str) = ("local", "http://localhost:9000");
/// The region that requests are signed for unless `mc mb` names one.
pub(super) const DEFAULT_REGION: &str = "us-east-1";
/// Number of attempts for a request. They take about five seconds, because many scripts run `mc`
/// right after they have started the server.
const ATTEMPTS: u32 = 6;
/// Time between two checks of `mc ready`.
const READY_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Subcommand)]
pub(super) enum AliasCommand {
    /// Add or replace an alias, after verifying the credentials with the server.
    #[command(aliases = ["s", "add"])]
    Set {
        alias: String,
        url: String,
        /// Without the keys, they are read from two lines of standard input.
        access_key: Option<String>,
        secret_key: Option<String>,
        /// Skip the verification. Requests are always signed with S3v4.
        #[arg(long, ignore_case = true, value_parser = ["S3v4", "S3v2"])]
        api: Option<String>,
        /// Stored but not used. Requests are always path-style.
        #[arg(long, alias = "lookup", default_value = "auto")]
        path: String,
    },
    /// Show the aliases, without their secrets.
    #[command(alias = "ls")]
    List { alias: Option<String> },
    /// Remove an alias.
    #[command(alias = "rm")]
    Remove { alias: String },
}

/// Arguments of `mc ready`.
#[derive(Debug, Args)]
pub(super) struct ReadyArgs {
    alias: String,
    #[arg(long, hide = true)]
    cluster_read: bool,
}

/// A server and its keys. Without an access key, requests are not signed.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Alias {
    url: String,
    access_key: String,
    secret_key: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    session_token: String,
    api: String,
    path: String,
}

impl Alias {
    fn find(options: &Options, name: &str) -> anyhow::Result<Self> {
        if let Some(text) = secret_variable(&format!("MC_HOST_{name}")) {
            return Ok(Self::of_variable(&text));
        }
        match read_config(options)?["aliases"].get(name) {
            Some(alias) => Self::deserialize(alias).with_context(|| format!("read `{name}`")),
            None => bail!("No such alias `{name}` found. Add it with `mc alias set`"),
        }
    }

    /// Reads `SCHEME://[ACCESS_KEY:SECRET_KEY[:TOKEN]@]HOST`. The keys are not URL-encoded.
    fn of_variable(text: &str) -> Self {
        let split = text.split_once("://").and_then(|(scheme, rest)| {
            rest.rsplit_once('@').map(|(keys, host)| (format!("{scheme}://{host}"), keys))
        });
        let (url, keys) = split.unwrap_or_else(|| (text.to_owned(), ""));

        let mut keys = keys.splitn(3, ':');
        let [access_key, secret_key, session_token] =
            [(); 3].map(|()| keys.next().unwrap_or("").to_owned());
        Self { url, access_key, secret_key, session_token, ..Self::default() }
    }

    fn endpoint(&self) -> anyhow::Result<Endpoint> {
        Ok(self.url.trim_end_matches('/').parse()?)
    }

    fn client(&self, options: &Options, region: &str) -> anyhow::Result<S3Client> {
        let endpoint = self.endpoint()?;
        let tls = match (endpoint.is_https(), options.insecure) {
            (false, _) => None,
            (true, true) => Some(CertificatePin::Any.into_tls(None, None)),
            (true, false) => Some(authorities(options)?.into_tls(None)),
        };

        let credentials = (!self.access_key.is_empty()).then(|| {
            let keys = Credentials::new(&self.access_key, &self.secret_key);
            match self.session_token.as_str() {
                "" => keys,
                token => keys.with_session_token(token),
            }
        });
        Ok(S3Client::new(s3_client::Config {
            credentials,
            tls,
            region: region.to_owned(),
            attempts: ATTEMPTS,
            proxy: Proxy::of_environment(&endpoint),
            ..s3_client::Config::new(endpoint)
        }))
    }

    /// Fails unless the server answers and knows the keys. They need no rights.
    async fn probe(&self, options: &Options) -> anyhow::Result<()> {
        match self.client(options, DEFAULT_REGION)?.list_buckets().await {
            Err(error) if error.kind() != "AccessDenied" => Err(error.into()),
            _ => Ok(()),
        }
    }
}

/// Returns whether a `config.json` of `mc`, or a value of `MC_HOST_NAME`, has a valid alias. For
/// fuzzing.
pub fn has_mc_alias(text: &str) -> bool {
    let config: Value = serde_json::from_str(text).unwrap_or_default();
    let stored = config["aliases"].as_object().into_iter().flat_map(|all| all.values());
    let aliases = stored.filter_map(|alias| Alias::deserialize(alias).ok());
    aliases.chain([Alias::of_variable(text)]).any(|alias| alias.endpoint().is_ok())
}

/// What a word of the form `ALIAS[/BUCKET[/KEY]]` names. The parts that it lacks are empty.
pub(super) struct Target<'a> {
    pub(super) s3: S3Client,
    pub(super) bucket: &'a str,
    pub(super) key: &'a str,
}

impl<'a> Target<'a> {
    pub(super) fn of(options: &Options, word: &'a str, region: &str) -> anyhow::Result<Self> {
        let mut parts = word.splitn(3, '/');
        let [alias, bucket, key] = [(); 3].map(|()| parts.next().unwrap_or(""));
        ensure!(!bucket.is_empty() || key.is_empty(), "Bucket name cannot be empty");
        Ok(Self { s3: Alias::find(options, alias)?.client(options, region)?, bucket, key })
    }

    /// Like [`Self::of`], but the word must name a bucket.
    pub(super) fn in_bucket(
        options: &Options,
        word: &'a str,
        region: &str,
    ) -> anyhow::Result<Self> {
        let target = Self::of(options, word, region)?;
        ensure!(!target.bucket.is_empty(), "Bucket name cannot be empty");
        Ok(target)
    }
}

/// Runs `mc alias`.
pub(super) async fn run(options: &Options, command: AliasCommand) -> anyhow::Result<()> {
    match command {
        AliasCommand::Set { alias: name, url, access_key, secret_key, api, path } => {
            let name = name.trim_end_matches('/');
            let is_usual = |letter: char| letter.is_ascii_alphanumeric() || "-_".contains(letter);
            ensure!(
                name.starts_with(|first: char| first.is_ascii_alphabetic())
                    && name.chars().all(is_usual),
                "Invalid alias `{name}`. It must start with a letter, and contain only letters, \
                 digits, - and _"
            );

            let is_probed = api.is_none();
            let alias = Alias {
                url: url.trim_end_matches('/').to_owned(),
                access_key: access_key.map_or_else(read_line, Ok)?,
                secret_key: secret_key.map_or_else(read_line, Ok)?,
                session_token: String::new(),
                api: api.unwrap_or_else(|| "s3v4".to_owned()),
                path,
            };
            alias.endpoint()?;
            if is_probed {
                let probe = alias.probe(options).await;
                probe.context("Unable to initialize new alias from the provided credentials")?;
            }

            write_alias(options, name, Some(&alias))?;
            let fields = json!({"alias": name, "URL": alias.url, "accessKey": alias.access_key});
            options.report(fields, &format!("Added `{name}` successfully."))
        }
        AliasCommand::List { alias: wanted } => {
            let config = read_config(options)?;
            let all = config["aliases"].as_object().into_iter().flat_map(|all| all.keys().cloned());
            for name in wanted.map_or_else(|| all.collect(), |name| vec![name]) {
                let Alias { url, access_key, .. } = Alias::find(options, &name)?;
                let text = format!("{name}\n  URL       : {url}\n  AccessKey : {access_key}");
                options
                    .report(json!({"alias": name, "URL": url, "accessKey": access_key}), &text)?;
            }
            Ok(())
        }
        AliasCommand::Remove { alias: name } => {
            Alias::find(options, &name)?;
            write_alias(options, &name, None)?;
            options.report(json!({ "alias": name }), &format!("Removed `{name}` successfully."))
        }
    }
}

/// Waits until the server of an alias is ready.
pub(super) async fn ready(options: &Options, args: &ReadyArgs) -> anyhow::Result<()> {
    let name = args.alias.trim_end_matches('/');
    let alias = Alias { url: Alias::find(options, name)?.url, ..Alias::default() };

    // `local` stands for the server of this container, whatever its port and certificate are.
    let is_own = name == DEFAULT_ALIAS.0 && is_this_machine(alias.endpoint()?.host());
    match std::env::var_os(ready::SOCKET_VARIABLE).filter(|_| is_own) {
        Some(socket) => {
            while ready::ask(socket.as_ref()).is_err() {
                tokio::time::sleep(READY_INTERVAL).await;
            }
        }
        None => {
            let s3 = alias.client(options, DEFAULT_REGION)?;
            let path = ("minio", "health/cluster");
            while let Err(error) =
                s3.request(Method::GET, path, &[], HeaderMap::new(), Payload::empty()).await
            {
                eprintln!("The cluster '{name}' is not ready: {:#}", anyhow::Error::from(error));
                tokio::time::sleep(READY_INTERVAL).await;
            }
        }
    }
    options
        .report(json!({"alias": name, "healthy": true}), &format!("The cluster '{name}' is ready"))
}

fn read_line() -> anyhow::Result<String> {
    let line = std::io::stdin().lines().next().transpose().context("read a key")?;
    Ok(user_file::trim_secret(&line.unwrap_or_default()).to_owned())
}

fn config_dir(options: &Options) -> PathBuf {
    options
        .config_dir
        .clone()
        .unwrap_or_else(|| std::env::home_dir().unwrap_or_default().join(".mc"))
}

/// Returns the certificates in `certs/CAs` and those that the machine trusts.
fn authorities(options: &Options) -> anyhow::Result<Authorities> {
    let own = fs::read_dir(config_dir(options).join("certs/CAs")).into_iter().flatten().flatten();
    let texts = Vec::from_iter(own.filter_map(|entry| user_file::read(&entry.path()).ok()));
    Ok(Authorities::of_pem_and_system(&texts.join("\n"), "certs/CAs")?)
}

fn read_config(options: &Options) -> anyhow::Result<Value> {
    let file = config_dir(options).join("config.json");
    let context = || format!("read {}", file.display());
    let config: Value = match user_file::read(&file) {
        Ok(text) => crate::json::parse(&text).with_context(context)?,
        // A health check must work for a user who may not enter the home directory.
        Err(error) if error.kind() == ErrorKind::NotFound || !file.exists() => {
            let (name, url) = DEFAULT_ALIAS;
            json!({"version": "10", "aliases": {name: {"url": url, "api": "S3v4", "path": "auto"}}})
        }
        Err(error) => return Err(error).with_context(context),
    };
    ensure!(config["aliases"].is_object(), "{} has no aliases", file.display());
    Ok(config)
}

/// Sets or removes an alias. All else in the file stays.
fn write_alias(options: &Options, name: &str, alias: Option<&Alias>) -> anyhow::Result<()> {
    // A health check and an init script can set their aliases at the same time.
    let dir = config_dir(options);
    let created = DirBuilder::new().recursive(true).mode(0o700).create(&dir);
    let lock = created.and_then(|()| File::open(&dir));
    let lock = lock.and_then(|lock| lock.lock().map(|()| lock));
    let _lock = lock.with_context(|| format!("open {}", dir.display()))?;

    let mut config = read_config(options)?;
    match (alias, config["aliases"].as_object_mut()) {
        (Some(alias), Some(all)) => drop(all.insert(name.to_owned(), serde_json::to_value(alias)?)),
        (None, Some(all)) => drop(all.remove(name)),
        (_, None) => {}
    }

    let mut file = AtomicFile::begin_replacing(&dir.join("config.json"), 0o600)?;
    file.write(&serde_json::to_vec_pretty(&config)?)?;
    file.commit()
}
