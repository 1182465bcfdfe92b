//! The root user's credentials.
//!
//! They are stored in a file that only the server's OS user can read. There is no default password:
//! unless `FERROZONE_ROOT_USER` and `FERROZONE_ROOT_PASSWORD` (or their MinIO equivalents) are set,
//! a new store gets random credentials. A node that joins receives those of its cluster.
//!
//! `supervisor::root_key` keeps them equal on all nodes.

use std::path::Path;

use anyhow::{Context, bail};
use platform::user_file;
use serde::{Deserialize, Serialize};
use wire::cluster_key::{ClusterKey, body_digest};
use wire::om::{RootKey, RootKeyPurpose, Secret};

use crate::config::Config;
use crate::files::{
    credentials_file, is_in_read_only_directory, read_json, write_json, write_unless_disk_full,
};

/// Letters of generated access keys: upper case and digits, as in AWS's.
const ACCESS_KEY_LETTERS: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
/// Letters of generated secrets.
const SECRET_LETTERS: &[u8; 64] =
    b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789_-";

/// An access key with its secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Credentials {
    /// The access key id.
    pub access_key: String,
    /// The secret access key.
    pub secret_key: String,
}

/// Where the root credentials came from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CredentialsOrigin {
    /// Generated at this start, so they are shown once.
    Generated,
    /// Stored by an earlier start.
    Kept,
    /// Set by environment variables.
    Given,
}

impl Credentials {
    /// Reads `credentials.json` in a data directory. Fails if it is missing, unreadable or
    /// malformed.
    pub fn load(data_dir: &Path) -> anyhow::Result<Self> {
        let file = credentials_file(data_dir);
        read_json(&file)?.with_context(|| {
            format!(
                "{} does not exist: start `ferrozone server --data-dir {}` first",
                file.display(),
                data_dir.display()
            )
        })
    }

    /// Generates a 20-character access key and a 40-character secret.
    pub fn random() -> Self {
        Self {
            access_key: random_string(20, ACCESS_KEY_LETTERS),
            secret_key: random_string(40, SECRET_LETTERS),
        }
    }

    /// Takes the credentials from the environment, else from `file`, else generates them. Saves new
    /// ones in `file`.
    pub(crate) fn establish(
        file: &Path,
        environment: impl Fn(&str) -> Option<String>,
    ) -> anyhow::Result<(Self, CredentialsOrigin)> {
        match (Self::given(environment)?, read_json::<Self>(file)?) {
            (Some(given), kept) => {
                let is_outdated = kept.as_ref() != Some(&given);
                if is_outdated && is_in_read_only_directory(file) {
                    tracing::warn!(
                        file = %file.display(),
                        "the root credentials in the environment differ from this read-only file, \
                         so commands that read the file will be denied access"
                    );
                } else if is_outdated {
                    write_unless_disk_full(file, &given)?;
                }
                Ok((given, CredentialsOrigin::Given))
            }
            (None, Some(kept)) => Ok((kept, CredentialsOrigin::Kept)),
            (None, None) => {
                let generated = Self::random();
                write_json(file, &generated)?;
                Ok((generated, CredentialsOrigin::Generated))
            }
        }
    }

    /// Returns the credentials that the environment gives.
    pub(crate) fn given(
        environment: impl Fn(&str) -> Option<String>,
    ) -> anyhow::Result<Option<Self>> {
        let user = from_environment(&environment, &["FERROZONE_ROOT_USER", "MINIO_ROOT_USER"])?;
        let password =
            from_environment(&environment, &["FERROZONE_ROOT_PASSWORD", "MINIO_ROOT_PASSWORD"])?;
        match (user, password) {
            (Some(user), Some(password)) if user.len() < 3 || password.len() < 8 => {
                bail!("the root user needs at least 3 characters and its password 8")
            }
            (Some(access_key), Some(secret_key)) => Ok(Some(Self { access_key, secret_key })),
            (None, None) => Ok(None),
            _ => bail!("set both FERROZONE_ROOT_USER and FERROZONE_ROOT_PASSWORD, or neither"),
        }
    }
}

/// The contents of `credentials.json` on a node that has joined.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct RootKeyFile {
    #[serde(flatten)]
    pub(crate) key: RootKey,
    /// The digest of the credentials last seen in the environment, to detect a change.
    given_digest: Option<String>,
}

fn given_digest(config: &Config) -> anyhow::Result<Option<String>> {
    let given = Credentials::given(|name| config.credential_variable(name))?;
    Ok(given
        .map(|it| hex::encode(body_digest([it.access_key, it.secret_key].join("\0").as_bytes()))))
}

impl RootKeyFile {
    /// Returns the file of a node that joins now. Its environment does not replace the cluster's
    /// credentials.
    pub(crate) fn of_new_node(config: &Config, key: RootKey) -> anyhow::Result<Self> {
        Ok(Self { key, given_digest: given_digest(config)? })
    }

    /// Returns the credentials with which a node starts. `has_store` is false at its first start.
    pub(crate) fn establish(
        config: &Config,
        cluster_key: &ClusterKey,
        is_alone: bool,
        has_store: bool,
    ) -> anyhow::Result<(Self, RootKeyPurpose, CredentialsOrigin)> {
        let (file, given_digest) = (config.credentials_file(), given_digest(config)?);
        let environment = |name: &str| config.credential_variable(name);
        let of = |Credentials { access_key, secret_key }| Self {
            key: RootKey::new(access_key, Secret(secret_key)),
            given_digest: given_digest.clone(),
        };

        // In a cluster the file changes only when OM has agreed. A single server applies its
        // environment at every start.
        if config.advertise.is_some() {
            match (read_json::<Self>(&file)?, Credentials::given(environment)?.map(of)) {
                (Some(kept), Some(mut given))
                    if kept.given_digest != given_digest
                        && !kept.key.supersedes(&given.key, cluster_key) =>
                {
                    // Pass the key's history along, because OM may have lost it in a recovery.
                    (given.key.generation, given.key.former) =
                        (kept.key.generation, kept.key.former);
                    return Ok((given, RootKeyPurpose::Change, CredentialsOrigin::Given));
                }
                (Some(kept), _) => {
                    return Ok((kept, RootKeyPurpose::Copy, CredentialsOrigin::Kept));
                }
                // This placeholder has no version number (`generation`), and is used only until the
                // node has fetched OM's key.
                (None, given) if !is_alone => {
                    let placeholder = given.unwrap_or_else(|| of(Credentials::random()));
                    return Ok((placeholder, RootKeyPurpose::Copy, CredentialsOrigin::Kept));
                }
                // New credentials would revoke the real ones.
                (None, None) if has_store && config.cluster.credentials_file.is_some() => bail!(
                    "cluster.credentials_file is {}, which does not exist. Mount it, or move \
                     credentials.json there from the node's disks",
                    file.display()
                ),
                (None, _) => {}
            }
        }
        let (credentials, origin) = Credentials::establish(&file, environment)?;
        Ok((of(credentials), RootKeyPurpose::Force, origin))
    }
}

/// Returns the value of the first variable that is set, or the content of the file that its `_FILE`
/// form names.
fn from_environment(
    environment: &impl Fn(&str) -> Option<String>,
    names: &[&str],
) -> anyhow::Result<Option<String>> {
    for name in names {
        let value = environment(name).map(|value| user_file::trim_secret(&value).to_owned());
        if let Some(value) = value.filter(|value| !value.is_empty()) {
            return Ok(Some(value));
        }
        if let Some(file) = environment(&format!("{name}_FILE")) {
            let value = user_file::read_secret(file.as_ref())
                .with_context(|| format!("read {name}_FILE {file}"))?;
            return Ok(Some(value));
        }
    }
    Ok(None)
}

fn random_string<const N: usize>(length: usize, letters: &[u8; N]) -> String {
    // N divides 256, so every letter is equally likely.
    let mut bytes = vec![0; length];
    wire::random::fill(&mut bytes);
    bytes.iter().map(|byte| char::from(letters[usize::from(*byte) % N])).collect()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn credentials_are_drawn_once_kept_and_private() {
        let dir = tempfile::tempdir().unwrap();
        let file = credentials_file(dir.path());
        let (generated, origin) = Credentials::establish(&file, |_| None).unwrap();
        assert_eq!(
            (origin, generated.access_key.len(), generated.secret_key.len()),
            (CredentialsOrigin::Generated, 20, 40)
        );

        let (kept, origin) = Credentials::establish(&file, |_| None).unwrap();
        assert!(kept == generated && origin == CredentialsOrigin::Kept);
        let mode = std::fs::metadata(file).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn environment_gives_both_or_neither() {
        let dir = tempfile::tempdir().unwrap();
        let given = |name: &str| match name {
            "MINIO_ROOT_USER" => Some("admin".to_owned()),
            "FERROZONE_ROOT_PASSWORD" => Some("long enough".to_owned()),
            _ => None,
        };
        let (credentials, origin) =
            Credentials::establish(&credentials_file(dir.path()), given).unwrap();
        assert_eq!((credentials.access_key.as_str(), origin), ("admin", CredentialsOrigin::Given));
        assert!(Credentials::load(dir.path()).unwrap() == credentials);

        let half = |name: &str| (name == "FERROZONE_ROOT_USER").then(|| "admin".to_owned());
        assert!(Credentials::establish(&credentials_file(dir.path()), half).is_err());
    }
}
