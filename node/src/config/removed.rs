//! Refuses the settings of 0.3.0 that are gone, and says what takes their place.

#![expect(clippy::disallowed_methods, reason = "this reads the configuration, before a node runs")]

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::bail;
use datanode::identity::IDENTITY_NAME;
use toml::{Table, Value};

use super::disks::DATANODE_NAME;
use super::sections::Config;
use super::topology::Role;

/// The keys that put a part of a store outside its data directory, each with the name that the part
/// has there and the role that uses it.
const DIR_KEYS: [(&str, &str, Role); 3] = [
    ("datanode.dirs", DATANODE_NAME, Role::Datanode),
    ("om.dir", "om", Role::Om),
    ("scm.dir", "scm", Role::Scm),
];

/// The way forward for a datanode of 0.3.0 that has had several directories.
pub(crate) const SEVERAL_DISKS_ADVICE: &str = "A datanode has exactly one disk now, and this one \
    has had several. In a cluster, run version 0.3.0 on all nodes, decommission this datanode \
    (`ferrozone admin datanode decommission`), and add its emptied disks again with the key `disks`. \
    If other nodes have upgraded already, leave it stopped until its data is repaired from the \
    others, or restore their backup in `before-upgrade` with 0.3.0. \
    A single server is copied: run it with version 0.3.0, start a new one on empty disks, and use \
    `ferrozone mirror`. That does not copy users, their keys and policies, or unfinished uploads, \
    and docs/mirror.md lists what else differs";

/// Refuses `[[users]]`. The message has the tables that declare the same accounts, without secrets.
pub(super) fn refuse_users(config: &Table) -> anyhow::Result<()> {
    let Some(users) = config.get("users") else { return Ok(()) };
    let users: Vec<_> = users.as_array().into_iter().flatten().collect();
    let field =
        |user: &Value, name| Value::from(user.get(name).and_then(Value::as_str).unwrap_or(""));

    // An account with several keys had an entry for each. The last one gave it its names.
    let mut tables = String::new();
    for (at, user) in users.iter().enumerate() {
        let is_same = |other: &Value| other.get("id") == user.get("id");
        if users[at + 1..].iter().any(|later| is_same(later)) {
            continue;
        }

        let (name, id) = (field(user, "display_name"), field(user, "id"));
        tables += &format!("\n[accounts.{name}]\ncanonical_id = {id}\n");
        if user.get("email").is_some() {
            tables += &format!("email = {}\n", field(user, "email"));
        }
        let keys =
            users.iter().zip(1..).filter(|(other, _)| is_same(other)).map(|(key, number)| {
                let access_key = field(key, "access_key");
                format!("{{ access_key = {access_key}, secret_file = \"secret-{number}\" }}")
            });
        tables += &format!("keys = [{}]\n", keys.collect::<Vec<_>>().join(", "));
    }

    bail!(
        "[[users]] is no longer a setting. Nothing was changed. Remove it, put these tables into a \
         file and each secret_key into its secret_file, and start every gateway with --provision \
         FILE. The accounts keep their buckets, and each needs a name of its own. A key of \
         [[users]] that the file does not declare is revoked. Later, only `ferrozone provision apply \
         --prune` revokes one that you remove from the file (docs/provisioning.md).\n{tables}"
    )
}

/// The directories that [`DIR_KEYS`] name, by key.
#[derive(Default)]
pub(super) struct DirSettings(BTreeMap<&'static str, Vec<PathBuf>>);

impl DirSettings {
    /// Takes these keys out of a file's settings.
    pub(super) fn take_from(&mut self, config: &mut Table) {
        for (key, ..) in DIR_KEYS {
            let (section, name) = key.split_once('.').expect("each key has a section");
            let section = config.get_mut(section).and_then(Value::as_table_mut);
            if let Some(value) = section.and_then(|section| section.remove(name)) {
                self.insert(key, &value);
            }
        }
    }

    /// Takes a variable such as `om__dir`. Returns whether it is one of these keys.
    pub(super) fn take_variable(&mut self, name: &str, text: &str) -> bool {
        let Some(key) =
            DIR_KEYS.into_iter().map(|(key, ..)| key).find(|key| key.replace('.', "__") == name)
        else {
            return false;
        };
        let parsed = text.parse().ok().filter(|value: &Value| value.is_array() || value.is_str());
        self.insert(key, &parsed.unwrap_or_else(|| text.into()));
        true
    }

    fn insert(&mut self, key: &'static str, value: &Value) {
        let values = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        self.0.insert(key, values.iter().filter_map(Value::as_str).map(PathBuf::from).collect());
    }

    /// Refuses the settings, if there are any. The message has the commands that bring the store
    /// into one directory. Relative paths start at `base`.
    pub(super) fn refuse(&self, config: &Config, base: &Path) -> anyhow::Result<()> {
        if self.0.is_empty() {
            return Ok(());
        }
        let keys = Vec::from_iter(self.0.keys().copied()).join(", ");
        let refusal = format!("these settings are gone, and nothing was changed: {keys}");
        if self.0.get("datanode.dirs").is_some_and(|dirs| dirs.len() > 1) {
            bail!("{refusal}. {SEVERAL_DISKS_ADVICE}");
        }

        let data_dir = std::path::absolute(&config.data_dir)?;
        let mut parts = Vec::new();
        for (key, name, role) in DIR_KEYS {
            let named = self.0.get(key).and_then(|dirs| dirs.first());
            if let Some(dir) = named.filter(|_| config.has_role(role)) {
                parts.push((std::path::absolute(base.join(dir))?, data_dir.join(name)));
            }
        }
        let commands = move_commands(&data_dir, &parts);
        if commands.is_empty() {
            bail!("{refusal}. Remove them. The data is where the server expects it");
        }

        bail!(
            "{refusal}. Stop the server, and run these commands as its user:\n\n    {}\n\nThen \
             remove the settings. A directory that is linked stays on its disk, and must not be \
             deleted. A server that has never run needs no commands (docs/disks.md)",
            commands.join(" &&\n    ")
        )
    }
}

/// Returns the shell commands that bring each part of a store from its first path to its second.
///
/// A directory is renamed if it lies on the data directory's disk, and linked otherwise. Nothing is
/// copied, because objects may fit on no other disk, and two copies of a voter could both vote.
fn move_commands(data_dir: &Path, parts: &[(PathBuf, PathBuf)]) -> Vec<String> {
    let quoted = |path: &Path| format!("'{}'", path.to_string_lossy().replace('\'', r"'\''"));
    let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let device = |path: &Path| path.symlink_metadata().ok().map(|found| found.dev());
    let has_data = |path: &Path| path.join(IDENTITY_NAME).exists();

    let mut commands = Vec::new();
    for (from, to) in parts {
        // An earlier run of the commands may have come this far.
        if real(from) == real(to) || (!from.exists() && has_data(to)) {
            continue;
        }

        let home = device(&real(data_dir));
        let is_on_same_disk = device(from) == home && device(&from.join("..")) == home;
        let others = parts.iter().map(|(other, _)| other.as_path()).filter(|other| other != from);
        let holds_more = others.chain([data_dir]).any(|other| real(other).starts_with(real(from)));
        let is_renamed = is_on_same_disk && !holds_more && !from.is_symlink();

        // A disk that is not mounted fails the first command, and data in the way one of the others.
        commands.push(format!("test -f {}", quoted(&from.join(IDENTITY_NAME))));
        if to.exists() {
            commands.push(format!("rmdir {}", quoted(to)));
        }
        let program = if is_renamed { "mv -T" } else { "ln -sT" };
        commands.push(format!("{program} {} {}", quoted(from), quoted(to)));
    }
    commands
}
