//! The identity that the first start makes and later ones keep: the cluster's id and key, and the
//! root credentials.
//!
//! Both lie in the data directory, readable only by the server's user. There are no default
//! passwords: without `FERROZONE_ROOT_USER` and `FERROZONE_ROOT_PASSWORD` (or MinIO's names for
//! them) the credentials are random.
//!
//! Not here: other users (IAM); secrets stored by OM (`meta` encrypts them with the
//! cluster key).

use std::path::Path;

use anyhow::{Context, bail};
use platform::fs;
use serde::{Deserialize, Serialize};
use wire::cluster_key::body_digest;
use wire::ids::ClusterId;
use wire::om::{RootKey, Secret};

pub use crate::cluster_identity::ClusterIdentity;
use crate::config::{Config, Group};
use crate::files::{
    NODE_NAME, check_private, credentials_file, is_in_read_only_directory, read_json, write_json,
    write_unless_disk_full,
};

/// Letters of generated access keys: upper case and digits, as in AWS's.
const ACCESS_KEY_LETTERS: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
/// Letters of generated secrets.
const SECRET_LETTERS: &[u8; 64] =
    b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789_-";
/// The version of a copy that only stands in until the node has fetched OM's.
const UNKNOWN_VERSION: u64 = u64::MAX;

impl ClusterIdentity {
    /// Reads the cluster's identity, or generates one for the fresh data directory of a single
    /// server.
    pub fn establish(config: &Config) -> anyhow::Result<Self> {
        let file = config.cluster_file();
        match &config.joined {
            Some(joined) => joined.store(&config.data_dir, &file)?,
            None if fs::exists(&config.data_dir.join(NODE_NAME)) => bail!(
                "{} belongs to a node of a cluster, but its {NODE_NAME} cannot be used. If its \
                 first start was interrupted, repeat that command. If the file is damaged and the \
                 other nodes are well, empty the directory and join again",
                config.data_dir.display()
            ),
            None => {}
        }

        let kept: Option<Self> = read_json(&file)?;
        let data_cluster = if config.is_cluster() { None } else { cluster_of_data(config) };

        let cluster = match kept {
            Some(Self { id, .. }) if data_cluster.is_some_and(|other| other != id) => bail!(
                "{0} is of cluster {id}, but the data in {1} is not: one of them was brought \
                 from elsewhere. If the data is the right one, move {0} away and start again: it \
                 is then written anew for this data",
                file.display(),
                config.data_dir.display()
            ),
            Some(cluster) => cluster,
            None if config.is_cluster() || config.cluster.key_file.is_some() => bail!(
                "{} does not exist: copy the cluster's file there from another node",
                file.display()
            ),
            None => {
                let mut generated = Self::random();
                if let Some(id) = data_cluster {
                    // The root user's secret is written again at each start. Encrypted objects need
                    // the former key.
                    generated.id = id;
                    tracing::warn!(
                        file = %file.display(),
                        cluster = %id,
                        "the cluster's file was missing and is written anew: objects that the \
                         server encrypted cannot be read until the former file is back"
                    );
                }
                write_json(&file, &generated)?;
                generated
            }
        };

        check_private(&file)?;
        if config.cluster.id.is_some_and(|id| id != cluster.id) {
            bail!(
                "{} is of cluster {}, not of the one that cluster.id names; files of two \
                 clusters were mixed",
                file.display(),
                cluster.id
            );
        }

        let Some(joined) = &config.joined else { return Ok(cluster) };
        let renewed = joined.renewed.as_ref().and_then(|newer| cluster.renewed_by(newer));
        renewed.iter().try_for_each(|renewed| write_json(&file, renewed))?;
        let cluster = renewed.unwrap_or(cluster);
        joined.follow(&cluster)?;
        Ok(cluster)
    }
}

/// Returns the cluster whose data this node holds, according to its own directories.
pub(crate) fn cluster_of_data(config: &Config) -> Option<ClusterId> {
    // Skip an empty directory, because it may be a mount point in which nothing must be created.
    let dirs = [Group::OM, Group::Scm]
        .map(|group| config.replica_dir(group))
        .into_iter()
        .filter(|dir| fs::is_file(&dir.join(consensus::IDENTITY)));
    dirs.filter_map(|dir| consensus::cluster_of(&*consensus::directory(&dir).ok()?))
        .map(ClusterId)
        .next()
}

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
    /// Generated just now, so they are shown once.
    Generated,
    /// Kept from an earlier start.
    Kept,
    /// Given by the environment.
    Given,
}

impl Credentials {
    /// Reads the credentials that `ferrozone env` prints.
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

    /// Generates new credentials.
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
                        "the environment gave other root credentials than this read-only file: \
                         commands that take them from the file will be denied access"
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
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct RootKeyFile {
    #[serde(flatten)]
    pub(crate) key: RootKey,
    /// The digest of the credentials that the environment gave last.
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
        let key = RootKey { version: UNKNOWN_VERSION, ..key };
        Ok(Self { key, given_digest: given_digest(config)? })
    }

    /// Returns the credentials with which a node starts.
    pub(crate) fn establish(config: &Config) -> anyhow::Result<(Self, CredentialsOrigin)> {
        let (file, given_digest) = (config.credentials_file(), given_digest(config)?);
        let environment = |name: &str| config.credential_variable(name);
        let of = |Credentials { access_key, secret_key }, version| Self {
            key: RootKey { access_key, secret_key: Secret(secret_key), version },
            given_digest: given_digest.clone(),
        };

        // The file of a node that has joined changes only when OM has agreed.
        if let Some(node) = &config.joined {
            match (read_json::<Self>(&file)?, Credentials::given(environment)?) {
                (Some(kept), Some(given)) if kept.given_digest != given_digest => {
                    return Ok((of(given, 0), CredentialsOrigin::Given));
                }
                (Some(kept), _) => return Ok((kept, CredentialsOrigin::Kept)),
                (None, given) if !node.may_found() => {
                    let placeholder = given.unwrap_or_else(Credentials::random);
                    return Ok((of(placeholder, UNKNOWN_VERSION), CredentialsOrigin::Kept));
                }
                (None, _) => {}
            }
        }
        let (credentials, origin) = Credentials::establish(&file, environment)?;
        Ok((of(credentials, 0), origin))
    }
}

/// Returns the value of the first variable that is set, or the content of the file that its `_FILE`
/// form names.
fn from_environment(
    environment: &impl Fn(&str) -> Option<String>,
    names: &[&str],
) -> anyhow::Result<Option<String>> {
    for name in names {
        if let Some(value) = environment(name).filter(|value| !value.is_empty()) {
            return Ok(Some(value));
        }
        if let Some(file) = environment(&format!("{name}_FILE")) {
            let value = fs::read_to_string(file.as_ref())
                .with_context(|| format!("read {name}_FILE {file}"))?;
            return Ok(Some(value.trim_end_matches(['\r', '\n']).to_owned()));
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

    fn config(data_dir: &Path) -> Config {
        Config { data_dir: data_dir.to_owned(), ..Config::default() }
    }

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

    #[test]
    fn damaged_identity_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("cluster.json"), "{").unwrap();
        let error = ClusterIdentity::establish(&config(dir.path())).map(|_| ()).unwrap_err();
        assert!(format!("{error:#}").contains("cluster.json is damaged"));
    }

    #[test]
    fn identity_of_another_cluster_or_none_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let mut config = config(dir.path());
        let generated = ClusterIdentity::establish(&config).unwrap();
        assert_eq!(ClusterIdentity::establish(&config).unwrap().id, generated.id);

        config.cluster.id = Some(ClusterId::random());
        let error = ClusterIdentity::establish(&config).map(|_| ()).unwrap_err();
        assert!(format!("{error:#}").contains("two clusters were mixed"), "{error:#}");

        config.cluster.key_file = Some(dir.path().join("elsewhere.json"));
        let error = ClusterIdentity::establish(&config).map(|_| ()).unwrap_err();
        assert!(format!("{error:#}").contains("from another node"), "{error:#}");

        std::fs::set_permissions(
            dir.path().join("cluster.json"),
            std::fs::Permissions::from_mode(0o644),
        )
        .unwrap();
        (config.cluster.key_file, config.cluster.id) = (None, None);
        let error = ClusterIdentity::establish(&config).map(|_| ()).unwrap_err();
        assert!(format!("{error:#}").contains("chmod 600"), "{error:#}");
    }
}
