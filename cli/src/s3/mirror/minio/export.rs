//! Reads the zip file of `mc admin cluster iam export`, or the same documents from MinIO's drives.
//!
//! The file is not trusted: nothing is extracted to disk, and each entry has a limit of size. It
//! holds secrets, so no message quotes its content.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{Read, Seek};
use std::path::Path;

use anyhow::{Context, anyhow, ensure};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use wire::om::Secret;
use zip::ZipArchive;
use zip::result::ZipError;

/// Maximum size in bytes of the file, and of each entry in it. It is enough for the 20,000 users
/// that an account can have.
const BYTES_MAX: u64 = 32 << 20;
const FOLDER: &str = "iam-assets/";

/// The users, groups, policies and service accounts of a MinIO, each by its name.
pub(in crate::s3::mirror) struct IamExport {
    pub(super) policies: BTreeMap<String, Value>,
    pub(super) users: BTreeMap<String, ExportedUser>,
    pub(super) groups: BTreeMap<String, ExportedGroup>,
    pub(super) service_accounts: BTreeMap<String, ServiceAccount>,
    pub(super) user_policies: BTreeMap<String, PolicyMapping>,
    pub(super) group_policies: BTreeMap<String, PolicyMapping>,
    /// The policies of users from LDAP or OpenID Connect.
    pub(super) external_policies: BTreeMap<String, PolicyMapping>,
    /// The names of the entries that were not read.
    pub(super) unknown_entries: Vec<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ExportedUser {
    pub(super) secret_key: Secret,
    pub(super) status: Status,
}

#[derive(Deserialize)]
pub(super) struct ExportedGroup {
    pub(super) status: Status,
    pub(super) members: Option<Vec<String>>,
}

/// An access key that acts for a user, its parent.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ServiceAccount {
    pub(super) parent: String,
    pub(super) secret_key: Secret,
    pub(super) status: Status,
    /// Whether it is disabled only because the signature of its token could not be verified.
    #[serde(default)]
    pub(super) is_unverified: bool,
    /// The groups that an identity provider has named.
    pub(super) groups: Option<Vec<String>>,
    pub(super) claims: Option<BTreeMap<String, Value>>,
    /// Its own policy, which limits what the parent may do.
    #[serde(default)]
    pub(super) session_policy: Value,
    pub(super) expiration: Option<String>,
    pub(super) name: Option<String>,
    pub(super) description: Option<String>,
}

#[derive(Deserialize)]
pub(super) struct Status(String);

impl Status {
    pub(super) fn is_enabled(&self) -> bool {
        matches!(self.0.as_str(), "enabled" | "on")
    }
}

/// The policies of a user or group.
#[derive(Deserialize)]
pub(super) struct PolicyMapping {
    policy: String,
}

impl PolicyMapping {
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.policy.split(',').map(str::trim).filter(|name| !name.is_empty())
    }
}

impl IamExport {
    pub(in crate::s3::mirror) fn has_users(&self) -> bool {
        !self.users.is_empty()
    }

    pub(in crate::s3::mirror) fn open(path: &Path) -> anyhow::Result<Self> {
        let read = || {
            let file = File::open(path)?;
            ensure!(file.metadata()?.len() <= BYTES_MAX, "it is larger than {BYTES_MAX} bytes");
            Self::read(file)
        };
        read().with_context(|| {
            format!("read {}, which must be from `mc admin cluster iam export`", path.display())
        })
    }

    /// Takes the documents that [`minio_format::Deployment::iam`] returns.
    pub(in crate::s3::mirror) fn of_documents(
        mut documents: BTreeMap<&str, Value>,
    ) -> anyhow::Result<Self> {
        fn take<T: DeserializeOwned>(
            documents: &mut BTreeMap<&str, Value>,
            name: &str,
        ) -> anyhow::Result<T> {
            let document = documents.remove(name).unwrap_or_default();
            serde_json::from_value(document).map_err(|_| anyhow!("an entry of {name} is malformed"))
        }

        Ok(Self {
            policies: take(&mut documents, "policies.json")?,
            users: take(&mut documents, "users.json")?,
            groups: take(&mut documents, "groups.json")?,
            user_policies: take(&mut documents, "user_mappings.json")?,
            group_policies: take(&mut documents, "group_mappings.json")?,
            service_accounts: take(&mut documents, "svcaccts.json")?,
            external_policies: take(&mut documents, "stsuser_mappings.json")?,
            unknown_entries: documents.into_keys().map(str::to_owned).collect(),
        })
    }

    fn read(file: impl Read + Seek) -> anyhow::Result<Self> {
        let zip = ZipArchive::new(file)?;
        let names = zip.file_names().map(|name| name.map(String::from));
        let names: Vec<String> = names.collect::<Result<_, _>>()?;
        let unread = names.into_iter().filter(|name| !name.ends_with('/'));
        let mut entries = ExportEntries { unread: unread.collect(), zip };

        // Without one of these, a denial could be missing.
        Ok(Self {
            policies: entries.required("policies.json")?,
            users: entries.required("users.json")?,
            groups: entries.required("groups.json")?,
            user_policies: entries.required("user_mappings.json")?,
            group_policies: entries.required("group_mappings.json")?,
            service_accounts: entries.required("svcaccts.json")?,
            external_policies: entries.optional("stsuser_mappings.json")?.unwrap_or_default(),
            unknown_entries: entries.unread,
        })
    }
}

/// Sorts the lists of a policy. MinIO writes them in another order each time.
pub(in crate::s3::mirror) fn sorted(json: Value) -> Value {
    use Value::{Array, Object};
    match json {
        Array(items) => {
            let mut items: Vec<_> = items.into_iter().map(sorted).collect();
            items.sort_by_cached_key(ToString::to_string);
            Array(items)
        }
        Object(fields) => Object(fields.into_iter().map(|(k, v)| (k, sorted(v))).collect()),
        other => other,
    }
}

struct ExportEntries<R> {
    zip: ZipArchive<R>,
    unread: Vec<String>,
}

impl<R: Read + Seek> ExportEntries<R> {
    fn required<T: DeserializeOwned>(&mut self, name: &str) -> anyhow::Result<T> {
        self.optional(name)?.with_context(|| format!("it has no {FOLDER}{name}"))
    }

    fn optional<T: DeserializeOwned>(&mut self, name: &str) -> anyhow::Result<Option<T>> {
        let name = format!("{FOLDER}{name}");
        self.unread.retain(|other| *other != name);
        let entry = match self.zip.by_name(&name) {
            Err(ZipError::FileNotFound) => return Ok(None),
            entry => entry.context(name.clone())?,
        };

        // The size that the file states can be a lie.
        let mut bytes = Vec::new();
        entry.take(BYTES_MAX + 1).read_to_end(&mut bytes).context(name.clone())?;
        ensure!(bytes.len() as u64 <= BYTES_MAX, "{name} is larger than {BYTES_MAX} bytes");
        serde_json::from_slice(&bytes).map(Some).map_err(|error| {
            anyhow!("{name} is malformed at line {}, column {}", error.line(), error.column())
        })
    }
}
