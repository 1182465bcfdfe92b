//! Profiles: the URLs of a server and an access key under a name. `ferrozone login` saves them, and
//! those of the aws cli are read too.
//!
//! Invariant: a saved profile can be read only by its owner.

use std::collections::HashMap;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

use anyhow::Context;
use node::files::{read_json, write_json};
use serde::{Deserialize, Serialize};
use wire::cluster::join::Fingerprint;
use wire::om::Secret;
use wire::storage::domain::NodeUrls;

use super::variables::{path_variable, user_directory, variable};
use crate::output::usage;

/// Maximum length of a saved profile's name in bytes. It is part of the name of a file.
const NAME_BYTES_MAX: usize = 200;

/// The file with the name of the default profile. Profiles end with `.json`.
const DEFAULT_FILE: &str = "default";

const NO_HOME: &str = "neither HOME nor XDG_CONFIG_HOME is set";

/// How to reach a server, and as whom.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Profile {
    /// The URL of S3. Without one, a profile of the aws cli means AWS.
    pub(crate) endpoint: Option<String>,
    /// The URL of the admin port.
    pub(crate) admin: Option<String>,
    pub(crate) region: Option<String>,
    /// Whether the bucket is part of the host name: `addressing_style = virtual` of the aws cli.
    #[serde(skip)]
    pub(crate) is_virtual_hosted: bool,
    /// A PEM file with the authorities of the server's certificates.
    pub(crate) ca: Option<PathBuf>,
    /// The fingerprint of the cluster whose own certificate the admin port has.
    pub(crate) fingerprint: Option<Fingerprint>,
    pub(crate) access_key: String,
    pub(crate) secret_key: Secret,
    pub(crate) session_token: Option<Secret>,
    /// The nodes of its cluster, for when `endpoint` is unreachable.
    #[serde(default)]
    pub(crate) nodes: Vec<NodeUrls>,
}

impl Profile {
    /// Returns the profile with this name, whether `login` or the aws cli has saved it.
    pub(crate) fn named(name: &str) -> anyhow::Result<Self> {
        match Self::saved(name)? {
            None => Self::of_aws(name),
            Some(_) if !aws_settings(name)?.is_empty() => Err(usage(format!(
                "both the aws cli and `ferrozone login` have a profile {name}: run `ferrozone \
                 logout {name}`, and log in under another name"
            ))),
            Some(saved) => Ok(saved),
        }
    }

    /// Returns a profile of the aws cli.
    pub(super) fn of_aws(name: &str) -> anyhow::Result<Self> {
        let mut settings = aws_settings(name)?;
        if settings.is_empty() {
            return Err(usage(format!("there is no profile {name:?}")));
        }
        let mut take = |setting: &str| settings.remove(setting).filter(|value| !value.is_empty());

        // Beside a role, the keys are only those that assume it.
        let (Some(access_key), Some(secret_key), None) =
            (take("aws_access_key_id"), take("aws_secret_access_key"), take("role_arn"))
        else {
            return Err(usage(format!(
                "the profile {name} has no keys of its own. Roles, SSO and credential_process are \
                 not read: use `aws configure export-credentials --format env`"
            )));
        };
        Ok(Self {
            endpoint: take("s3.endpoint_url").or_else(|| take("endpoint_url")),
            admin: None,
            fingerprint: None,
            nodes: Vec::new(),
            region: take("region"),
            is_virtual_hosted: take("s3.addressing_style").is_some_and(|style| style == "virtual"),
            ca: take("ca_bundle").map(PathBuf::from),
            access_key,
            secret_key: Secret(secret_key),
            session_token: take("aws_session_token").map(Secret),
        })
    }

    /// Returns the profile that `login` has saved under a name.
    pub(crate) fn saved(name: &str) -> anyhow::Result<Option<Self>> {
        Self::file(name).map_or(Ok(None), |file| read_json(&file))
    }

    /// Returns the names of all saved profiles, in order.
    pub(crate) fn saved_names() -> Vec<String> {
        let entries = directory().and_then(|it| std::fs::read_dir(it).ok()).into_iter().flatten();
        let name_of = |entry: std::fs::DirEntry| {
            Some(entry.file_name().to_str()?.strip_suffix(".json")?.to_owned())
        };
        let mut names: Vec<_> = entries.flatten().filter_map(name_of).collect();
        names.sort();
        names
    }

    /// Returns the name of the profile that commands use if nothing specifies a server.
    pub(crate) fn default_name() -> Option<String> {
        read_json(&directory()?.join(DEFAULT_FILE)).ok()?
    }

    /// Makes a saved profile the default, or with `None` removes the default.
    pub(crate) fn set_default(name: Option<&str>) -> anyhow::Result<()> {
        let file = directory().context(NO_HOME)?.join(DEFAULT_FILE);
        match name {
            Some(name) => write_json(&file, &name),
            None if !file.exists() => Ok(()),
            None => {
                std::fs::remove_file(&file).with_context(|| format!("remove {}", file.display()))
            }
        }
    }

    /// Returns whether the URL and the access key in the environment are what `ferrozone env` prints
    /// for this profile.
    pub(super) fn is_exported_as(&self, url: &str) -> bool {
        let mut urls = self.endpoint.iter().chain(self.nodes.iter().map(|node| &node.s3));
        let keys = [
            ("AWS_ACCESS_KEY_ID", Some(&self.access_key)),
            ("AWS_SECRET_ACCESS_KEY", Some(&self.secret_key.0)),
            ("AWS_SESSION_TOKEN", self.session_token.as_ref().map(|token| &token.0)),
        ];
        urls.any(|own| own == url) && keys.iter().all(|(name, own)| variable(name).as_ref() == *own)
    }

    /// Returns whether `AWS_CA_BUNDLE` is set because `ferrozone env` has exported a saved profile.
    pub(crate) fn is_ca_exported() -> bool {
        let Some(url) = variable("AWS_ENDPOINT_URL") else { return false };
        let Some(ca) = path_variable("AWS_CA_BUNDLE") else { return false };
        let names = Self::saved_names();
        let mut profiles = names.iter().filter_map(|name| Self::saved(name).ok()?);
        profiles.any(|it| it.ca.as_ref() == Some(&ca) && it.is_exported_as(&url))
    }

    /// Saves it under a name that the aws cli does not use. Returns its file.
    pub(crate) fn save(&self, name: &str) -> anyhow::Result<PathBuf> {
        if !aws_settings(name)?.is_empty() {
            return Err(usage(format!("the aws cli has a profile {name}: choose another --name")));
        }

        let file = Self::file(name)?;
        let directory = file.parent().expect("the file lies in a directory");
        let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(directory);
        made.with_context(|| format!("create {}", directory.display()))?;
        write_json(&file, self)?;
        Ok(file)
    }

    /// Returns the file in which a profile with this name is saved.
    pub(crate) fn file(name: &str) -> anyhow::Result<PathBuf> {
        let is_valid = name.len() <= NAME_BYTES_MAX
            && name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
        if !is_valid {
            return Err(usage(format!(
                "{name:?} cannot be the --name of a profile: use letters, digits, dots and dashes"
            )));
        }
        let directory = directory().context(NO_HOME)?;
        Ok(directory.join(format!("{name}.json")))
    }
}

fn directory() -> Option<PathBuf> {
    Some(user_directory("XDG_CONFIG_HOME", ".config")?.join("profiles"))
}

/// Returns the settings of a profile in the two files of the aws cli.
fn aws_settings(name: &str) -> anyhow::Result<HashMap<String, String>> {
    let read = |variable, file| {
        let default = || Some(path_variable("HOME")?.join(".aws").join(file));
        let Some(path) = path_variable(variable).or_else(default) else { return Ok(String::new()) };
        match platform::user_file::read(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(String::new()),
            text => text.with_context(|| format!("read {}", path.display())),
        }
    };
    let config = read("AWS_CONFIG_FILE", "config")?;

    let mut settings = section(&config, name);
    if let Some(services) = settings.get("services") {
        settings.extend(section(&config, &format!("services {services}")));
    }
    settings.extend(section(&read("AWS_SHARED_CREDENTIALS_FILE", "credentials")?, name));
    Ok(settings)
}

/// Returns the settings in `[name]` or `[profile name]`. An indented `b` below `a` is called `a.b`.
/// Names are in lower case, as Python's parser has them.
fn section(text: &str, name: &str) -> HashMap<String, String> {
    let (mut is_in, mut parent) = (false, None);
    let mut settings = HashMap::new();
    for line in text.lines().filter(|line| !line.trim().starts_with(['#', ';'])) {
        if let Some((header, _)) = line.trim().strip_prefix('[').and_then(|it| it.split_once(']')) {
            let header = header.trim();
            is_in = header.strip_prefix("profile ").map_or(header, str::trim) == name;
            parent = None;
        } else if let (true, Some((key, value))) = (is_in, line.split_once(['=', ':'])) {
            let (key, value) = (key.trim(), value.trim());
            let key = match parent.filter(|_| line.starts_with([' ', '\t'])) {
                Some(parent) => format!("{parent}.{key}"),
                None => {
                    parent = value.is_empty().then_some(key);
                    key.to_owned()
                }
            };
            settings.insert(key.to_lowercase(), value.to_owned());
        }
    }
    settings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_has_only_its_own_settings() {
        let text = "[default]\nregion = a\n[profile old]\n# region = b\nregion=c\ns3 =\n    \
                    region = d\nendpoint_url = http://x?a=b\n[other] # a remark\nkey = e\n";
        let found = section(text, "old");
        assert_eq!([&found["region"], &found["s3.region"]], ["c", "d"]);
        assert_eq!(found["endpoint_url"], "http://x?a=b");
        assert!(!found.contains_key("key") && section(text, "ol").is_empty());
        assert_eq!(section(text, "other")["key"], "e");
    }
}
