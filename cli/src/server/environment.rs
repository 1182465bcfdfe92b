//! Applies the variables that say where a server's store is, and rejects unknown ones.
//!
//! `FERROZONE_DATA_DIR` and `FERROZONE_CONFIG` also tell other commands which server to use, so a
//! shell may have them for another purpose. Obeying them blindly could replace a store by an empty
//! one that looks healthy. So the configuration is loaded with and without them, and the start
//! stops if they lead away from an existing store. Flags win, and are never questioned.

use std::path::{Path, PathBuf};

use anyhow::{bail, ensure};
use node::config::{Config, DISKS_VARIABLE, METADATA_DIRS_VARIABLE, STORE_ON_MINIO_DRIVE};

use crate::show::quoted;

const CONFIG_VARIABLE: &str = "FERROZONE_CONFIG";
const DATA_DIR_VARIABLE: &str = "FERROZONE_DATA_DIR";
pub(super) const TEMPORARY_VARIABLE: &str = "FERROZONE_TEMPORARY";
/// The variables that choose a store.
const OF_STORE: [&str; 4] =
    [CONFIG_VARIABLE, DATA_DIR_VARIABLE, DISKS_VARIABLE, METADATA_DIRS_VARIABLE];
/// The variables of this program that are neither keys nor declared by a flag of `server`.
const OTHERS: [&str; 7] = [
    CONFIG_VARIABLE,
    TEMPORARY_VARIABLE,
    "FERROZONE_RUNTIME_DIR",
    // Only the compose files read this.
    "FERROZONE_BIND",
    // Only clients read these.
    "FERROZONE_ADMIN_URL",
    "FERROZONE_PROFILE",
    "FERROZONE_SECRET_KEY",
];

/// What chooses a store if no flag does.
pub(crate) struct Environment {
    /// The variables of this process. Of two with the same name, the later one counts.
    variables: Vec<(String, String)>,
    /// The data directory if neither a variable nor the configuration file specifies one.
    pub(super) default_dir: Option<PathBuf>,
}

impl Environment {
    /// Returns the variables of the process, followed by those that stand for flags.
    pub(crate) fn with(flags: impl IntoIterator<Item = (String, String)>) -> Self {
        let text = |it: std::ffi::OsString| it.to_string_lossy().into_owned();
        let own = std::env::vars_os().map(|(name, value)| (text(name), text(value)));
        Self { variables: own.chain(flags).collect(), default_dir: None }
    }

    /// Returns the value of a variable, unless it is empty.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.variables
            .iter()
            .rfind(|it| it.0 == name)
            .map(|it| it.1.as_str())
            .filter(|it| !it.is_empty())
    }

    /// Returns the variables, except those that choose a store.
    pub(super) fn without_store(&self) -> impl Iterator<Item = (String, String)> {
        self.variables.iter().filter(|(name, _)| !OF_STORE.contains(&name.as_str())).cloned()
    }

    /// Returns the configuration file: that of the flag, or else that of the variable.
    pub(crate) fn config_file(&self, flag: Option<&Path>) -> Option<PathBuf> {
        flag.or(self.get(CONFIG_VARIABLE).map(Path::new)).map(Path::to_owned)
    }

    /// Loads the configuration of a server with these flags.
    pub(crate) fn load(
        &self,
        flag: Option<&Path>,
        directories: &[PathBuf],
    ) -> anyhow::Result<Config> {
        let file = self.config_file(flag);
        let load = |directories: &[PathBuf]| {
            self.load_with(file.as_deref(), self.variables.clone(), directories)
        };
        let mut config = load(directories)?;

        // To other commands, any one disk stands for the whole server.
        if let Some(dir) = self.get(DATA_DIR_VARIABLE).map(PathBuf::from)
            && directories.is_empty()
            && !uses(&config, &dir)
        {
            ensure!(
                self.get(DISKS_VARIABLE).is_none(),
                "{DATA_DIR_VARIABLE} and {DISKS_VARIABLE} specify different directories. Unset one"
            );
            config = load(&[dir])?;
        }

        if directories.is_empty() && OF_STORE.iter().any(|name| self.get(name).is_some()) {
            self.reject_abandoning(flag, Some(&config))?;
        }
        Ok(config)
    }

    /// Loads a configuration. If nothing specifies a directory, it gets `default_dir`.
    fn load_with(
        &self,
        file: Option<&Path>,
        variables: Vec<(String, String)>,
        directories: &[PathBuf],
    ) -> anyhow::Result<Config> {
        let load = |it| Config::load_with_directories(file, variables.iter().cloned(), it);
        let config = load(directories)?;
        let absolute = |dir: &Path| std::path::absolute(dir).ok();
        let built_in = absolute(&Config::default().data_dir);
        let is_unspecified =
            directories.is_empty() && config.all_disks().any(|dir| absolute(dir) == built_in);
        match is_unspecified && self.default_dir.is_some() {
            true => load(self.default_dir.as_slice()),
            false => Ok(config),
        }
    }

    /// Fails if `FERROZONE_TEMPORARY` would take the place of a permanent store.
    pub(super) fn check_temporary(&self) -> anyhow::Result<()> {
        if let Some(name) = OF_STORE.iter().find(|name| self.get(name).is_some()) {
            bail!("{TEMPORARY_VARIABLE} and {name} specify different stores. Unset one");
        }
        self.reject_abandoning(None, None)
    }

    /// Fails if the server would open a store without the variables, and `chosen` has none of its
    /// directories.
    fn reject_abandoning(
        &self,
        flag: Option<&Path>,
        chosen: Option<&Config>,
    ) -> anyhow::Result<()> {
        // A configuration that is valid only with the variables has never started without them.
        let without = |file| self.load_with(file, self.without_store().collect(), &[]).ok();
        let file = self.config_file(flag);
        let files = [Some(flag), (file.as_deref() != flag).then_some(file.as_deref())];

        for config in files.into_iter().flatten().filter_map(without) {
            // No disk is touched in the common case, because it may hang.
            if chosen.is_some_and(|it| {
                config.all_disks().all(|dir| it.all_disks().any(|own| own == dir))
            }) {
                continue;
            }
            let stores = node::disks::directories_with_store(&config);
            let is_kept = |dir: &PathBuf| chosen.is_some_and(|chosen| uses(chosen, dir));
            let Some(store) = stores.first().filter(|_| !stores.iter().any(is_kept)) else {
                continue;
            };

            let names = OF_STORE.into_iter().chain([TEMPORARY_VARIABLE]);
            let names = Vec::from_iter(names.filter(|name| self.get(name).is_some()));
            bail!(
                "{} would abandon the existing store in {}. Nothing was changed. To keep using \
                 that store, unset the variable. To use other directories on purpose, specify them \
                 as arguments: ferrozone server DIR...",
                names.join(" with "),
                quoted(&store.to_string_lossy())
            );
        }
        Ok(())
    }

    /// Returns the variables that name other directories than the flags, which have won.
    pub(super) fn overridden(&self, config: &Config) -> Vec<&'static str> {
        let is_unused = |dir: &Path| !uses(config, dir);
        let of_disks = self.variables.iter().filter(|(name, _)| name == DISKS_VARIABLE).cloned();
        let has_other_disks = self.get(DISKS_VARIABLE).is_some()
            && Config::load(None, of_disks).is_ok_and(|it| it.all_disks().any(|it| is_unused(it)));
        let has_other_dir = self.get(DATA_DIR_VARIABLE).map(Path::new).is_some_and(is_unused);

        let names = [(DATA_DIR_VARIABLE, has_other_dir), (DISKS_VARIABLE, has_other_disks)];
        names
            .into_iter()
            .filter_map(|(name, is_overridden)| is_overridden.then_some(name))
            .collect()
    }

    /// Fails if a variable of this program has no meaning. `server` declares those of its flags,
    /// and a provisioning file may take secrets from any variable.
    pub(super) fn reject_unknown(
        &self,
        server: &clap::Command,
        provision: Option<&Path>,
    ) -> anyhow::Result<()> {
        let of_flags = server.get_arguments().filter_map(|flag| flag.get_env()?.to_str());
        let text = provision.map(crate::input::read_file).transpose()?.unwrap_or_default();
        let is_quoted =
            |name: &&str| ['"', '\''].iter().any(|it| text.contains(&format!("{it}{name}{it}")));
        let of_file = self.variables.iter().map(|(name, _)| name.as_str()).filter(is_quoted);

        let accepted = Vec::from_iter(of_flags.chain(OTHERS).chain(of_file));
        node::config::reject_unknown_variables(&self.variables, &accepted)
    }
}

/// Returns whether a directory is one of a server's, however its path is written.
fn uses(config: &Config, dir: &Path) -> bool {
    let real = |dir: &Path| {
        let path = dir.canonicalize().or_else(|_| std::path::absolute(dir)).unwrap_or_default();
        let drive = path.parent().filter(|_| path.ends_with(STORE_ON_MINIO_DRIVE));
        drive.unwrap_or(&path).to_owned()
    };
    config.all_disks().any(|own| own == dir) || config.all_disks().any(|own| real(own) == real(dir))
}
