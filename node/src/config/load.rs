//! Reads the configuration from a file and from the environment.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use platform::fs;
use platform::user_file;

use super::keys::{check_key, check_keys};
use super::minio;
use super::sections::Config;
use super::units::parse_switch;
use super::variables::{
    DISKS_VARIABLE, METADATA_DIRS_VARIABLE, PREFIX, directories_in, is_service_link,
};

/// The home of the Debian package's user, which is also its default data directory.
const SERVICE_HOME: &str = "/var/lib/ferrozone";
/// The state directory that the package and the image provide outside the data directory.
const SERVICE_STATE_DIR: &str = "/var/lib/ferrozone-state";

impl Config {
    /// Reads the file, if any, and applies the environment on top of it.
    ///
    /// # Errors
    /// If the file is unreadable or malformed, a key is unknown, or a value is invalid.
    pub fn load(
        file: Option<&Path>,
        environment: impl Iterator<Item = (String, String)>,
    ) -> anyhow::Result<Self> {
        Self::load_with_directories(file, environment, &[])
    }

    /// Like [`Self::load`], with the directories of the command line. One is the data directory,
    /// and several are `disks`.
    pub fn load_with_directories(
        file: Option<&Path>,
        environment: impl Iterator<Item = (String, String)>,
        directories: &[PathBuf],
    ) -> anyhow::Result<Self> {
        let mut table = match file {
            Some(file) => {
                let text = user_file::read(file)
                    .with_context(|| format!("read configuration {}", file.display()))?;
                let table: toml::Table = toml::from_str(&text)
                    .with_context(|| format!("parse configuration {}", file.display()))?;
                check_keys("", &table)
                    .with_context(|| format!("configuration {}", file.display()))?;
                table
            }
            None => toml::Table::new(),
        };

        let data_dir_is_given = table.contains_key("data_dir");
        let environment: Vec<_> = environment.collect();
        for (name, value) in &environment {
            let is_key = name.contains("__") && !is_service_link(name, value);
            let Some(path) = name.strip_prefix(PREFIX).filter(|_| is_key) else { continue };
            set(&mut table, &path.to_lowercase(), value)
                .with_context(|| format!("environment variable {name}"))?;
        }

        read_switches(&mut table);

        let mut directories = match directories {
            [] => directories_in(&environment, DISKS_VARIABLE)?,
            given => given.to_vec(),
        };
        let metadata_dirs = directories_in(&environment, METADATA_DIRS_VARIABLE)?;

        let given_file = file.map(|file| format!("--config {}", quoted(file)));
        let given_arguments =
            given_file.into_iter().chain(directories.iter().map(|dir| quoted(dir)));
        let given_arguments = given_arguments.collect();

        // Fill in the keys that are not set, where their defaults depend on others.
        let mut minio_events = Default::default();
        let is_minio = get(&table, "node.compat").and_then(toml::Value::as_str) == Some("minio");
        let mut variables = minio::Variables::of(&environment);
        if is_minio {
            variables.apply(&mut table)?;
            minio_events = variables.events(&table);
            directories = variables.directories(&directories, &table)?;
        }
        let ignored_variables = variables.into_ignored(&environment, is_minio);
        let has_chosen_addresses =
            ["s3.address", "admin.address"].map(|key| get(&table, key).is_some());
        apply_listen(&mut table)?;

        let mut config: Self = toml::Value::Table(table).try_into().context("configuration")?;
        config.ignored_variables = ignored_variables;
        config.minio_events = minio_events;
        config.has_chosen_addresses = has_chosen_addresses;
        config.given_arguments = given_arguments;
        config.state_dir = state_dir(&environment);
        if let Some(dir) = file.and_then(Path::parent) {
            config.resolve_paths(dir, data_dir_is_given);
        }
        if !directories.is_empty() {
            config.disks = directories;
        }
        if !metadata_dirs.is_empty() {
            config.metadata_dirs = metadata_dirs;
        }
        config.expand_disks()?;
        config.check()?;
        Ok(config)
    }

    /// Returns the command-line arguments that identify this node, for use in suggested commands.
    pub fn arguments(&self) -> String {
        if self.given_arguments.is_empty() {
            return self.all_disks().map(|dir| quoted(dir)).collect::<Vec<_>>().join(" ");
        }
        self.given_arguments.join(" ")
    }

    /// Returns the command that recovers this node.
    pub(crate) fn recover_command(&self) -> String {
        format!("ferrozone recover {}", self.arguments())
    }

    /// Returns the arguments with which `ferrozone admin` finds the server through one of its
    /// disks.
    pub(crate) fn admin_arguments(&self, disk: &Path) -> String {
        let file = self.given_arguments.iter().filter(|it| it.starts_with("--config "));
        Vec::from_iter(file.cloned().chain([format!("--data-dir {}", quoted(disk))])).join(" ")
    }

    /// Resolves relative paths against the file's directory. The default data directory stays
    /// relative to the working directory.
    fn resolve_paths(&mut self, dir: &Path, data_dir_is_given: bool) {
        if data_dir_is_given {
            self.data_dir = dir.join(&self.data_dir);
        }

        let single = [
            &mut self.cluster.key_file,
            &mut self.cluster.marker_dir,
            &mut self.cluster.credentials_file,
            &mut self.s3.certificate,
            &mut self.s3.access_log,
            &mut self.s3.key,
            &mut self.vault.token_file,
            &mut self.vault.ca,
            &mut self.admin.certificate,
            &mut self.admin.key,
            &mut self.admin.metrics_token_file,
            &mut self.console.certificate,
            &mut self.console.key,
            &mut self.console.oidc_client_secret_file,
            &mut self.backup.dir,
        ];
        let lists = [&mut self.disks, &mut self.metadata_dirs];
        let issuers = self.oidc_issuers.iter_mut();
        let of_issuers = issuers.flat_map(|issuer| [&mut issuer.ca, &mut issuer.keys_file]);
        let optional = single.into_iter().chain(of_issuers);
        for path in optional.flatten().chain(lists.into_iter().flatten()) {
            *path = dir.join(&*path);
        }
    }
}

/// Quotes `path` for a shell, if necessary.
fn quoted(path: &Path) -> String {
    let text = path.display().to_string();
    if text.chars().all(|letter| letter.is_alphanumeric() || "/._-+:@,".contains(letter)) {
        return text;
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Returns the directory for this program's state, as in the XDG Base Directory Specification. The
/// service's own directory comes before the home, which is absent whenever the data is.
fn state_dir(environment: &[(String, String)]) -> Option<PathBuf> {
    let path = |variable: &str| {
        let (_, value) = environment.iter().find(|(name, _)| name == variable)?;
        Some(PathBuf::from(value)).filter(|path| path.is_absolute())
    };
    if let Some(base) = path("XDG_STATE_HOME") {
        return Some(base.join("ferrozone"));
    }

    // Root can write to the service's directory without being the service.
    let (home, of_service) = (path("HOME")?, Path::new(SERVICE_STATE_DIR));
    let may_be_service = home == Path::new(SERVICE_HOME) || !rustix::process::getuid().is_root();
    if may_be_service && fs::is_dir(of_service) && !fs::current().is_read_only(of_service) {
        return Some(of_service.to_owned());
    }
    fs::is_dir(&home).then(|| home.join(".local/state/ferrozone"))
}

/// Moves the default addresses of S3 and the admin API to `node.listen`.
fn apply_listen(table: &mut toml::Table) -> anyhow::Result<()> {
    let Some(ip) = get(table, "node.listen") else { return Ok(()) };
    let ip: IpAddr = ip.clone().try_into().context("node.listen")?;

    let Config { s3, admin, .. } = Config::default();
    for (key, default) in [("s3.address", s3.address), ("admin.address", admin.address)] {
        set_default(table, key, SocketAddr::new(ip, default.port()).to_string().into());
    }
    Ok(())
}

/// Returns the value of a key in a section.
pub(super) fn get<'a>(table: &'a toml::Table, dotted: &str) -> Option<&'a toml::Value> {
    let (section, name) = dotted.split_once('.')?;
    table.get(section)?.get(name)
}

/// Sets a key in a section unless it is set. Returns whether it did.
pub(super) fn set_default(table: &mut toml::Table, dotted: &str, value: toml::Value) -> bool {
    let (section, name) = dotted.split_once('.').expect("callers name a section");
    let section = table.entry(section).or_insert_with(|| toml::Table::new().into());
    let section = section.as_table_mut().filter(|section| !section.contains_key(name));
    section.map(|section| section.insert(name.to_owned(), value)).is_some()
}

fn set(table: &mut toml::Table, path: &str, value: &str) -> anyhow::Result<()> {
    let dotted = path.replace("__", ".");
    check_key(&dotted)?;
    if dotted.starts_with("oidc_issuers.") {
        bail!("[[oidc_issuers]] can be set only in the configuration file");
    }

    let (section, name) = dotted.split_once('.').expect("the prefix test asked for a section");
    let section = table.entry(section).or_insert_with(|| toml::Value::Table(toml::Table::new()));
    let section = section.as_table_mut().context("is not a section")?;

    // Parse numbers, booleans and lists as TOML. Anything else is a string, and so is a number if
    // the key accepts only strings.
    let parsed = toml::from_str::<toml::Table>(&format!("value = {value}")).ok();
    let parsed = parsed.and_then(|mut table| table.remove("value"));
    let text = toml::Value::String(value.to_owned());
    let value = match parsed {
        Some(parsed) if accepts(&dotted, &parsed) || !accepts(&dotted, &text) => parsed,
        _ => text,
    };
    section.insert(name.to_owned(), value);
    Ok(())
}

/// Replaces words such as `ON` by booleans, in the keys that take those.
fn read_switches(table: &mut toml::Table) {
    for (section, keys) in table {
        for (name, value) in keys.as_table_mut().into_iter().flatten() {
            let word = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            let dotted = format!("{section}.{name}");
            if let Ok(switch) = parse_switch(&word).map(toml::Value::Boolean)
                && !accepts(&dotted, value)
                && accepts(&dotted, &switch)
            {
                *value = switch;
            }
        }
    }
}

/// Returns whether a key takes values of this type.
fn accepts(dotted: &str, value: &toml::Value) -> bool {
    let nested = dotted.rsplit('.').fold(value.clone(), |value, name| {
        toml::Value::Table(toml::Table::from_iter([(name.to_owned(), value)]))
    });
    nested.try_into::<Config>().is_ok()
}
