//! The entities of IAM: users, groups, roles, managed policies and OpenID Connect providers.
//!
//! All kinds share one type and one set of [`Edit`]s. The IAM API, the admin API and the file that
//! `ferrozone provision` applies are all translated into these edits, so OM implements the
//! validation only once.
//!
//! Names are unique per account and kind, ignoring case. Ids are never reused.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::account::{KeyEdit, account_id};
use super::policy::PolicyMeaning;
use super::user::{Authority, UserId};
use crate::clock::UnixMs;

/// The message for a request of the root user while `node.root_access` is off.
pub const ROOT_DISABLED: &str =
    "The root user is disabled by MINIO_API_ROOT_ACCESS or node.root_access on the server.";
/// Maximum size in bytes of a policy, and of all inline policies of an entity together.
pub const IAM_POLICY_BYTES_MAX: usize = 16 << 10;
/// Maximum number of managed policies of an entity, and of groups of a user, as on AWS.
pub const ATTACHMENTS_MAX: usize = 10;
/// Maximum number of versions of a managed policy, as on AWS.
pub const POLICY_VERSIONS_MAX: usize = 5;
/// Maximum duration of a role's sessions in seconds, unless the role says otherwise.
pub const SESSION_DEFAULT_S: u32 = 3600;
/// Maximum duration in seconds that a role may allow its sessions, as on AWS.
pub const ROLE_SESSION_MAX_S: u32 = 12 * 3600;

/// The kinds of entities.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum EntityKind {
    /// An IAM user, which has access keys.
    #[default]
    User,
    /// A group, whose policies count for its users.
    Group,
    /// A role, which others assume for a time.
    Role,
    /// A managed policy, which can be attached to users, groups and roles.
    Policy,
    /// An issuer of OpenID Connect tokens. Its name is its URL without the scheme.
    Provider,
}

impl EntityKind {
    /// Returns its name in ARNs and messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::User => "user",
            Self::Group => "group",
            Self::Role => "role",
            Self::Policy => "policy",
            Self::Provider => "oidc-provider",
        }
    }

    /// Returns the maximum number of such entities in an account.
    pub const fn count_max(self) -> u32 {
        match self {
            Self::User => 20_000,
            Self::Group | Self::Role | Self::Policy => 5_000,
            Self::Provider => 100,
        }
    }

    /// Returns the ARN of an entity. `account` is the twelve-digit id, and `path` begins and ends
    /// with a slash.
    pub fn arn(self, account: &str, path: &str, name: &str) -> String {
        format!("arn:aws:iam::{account}:{}{path}{name}", self.name())
    }

    /// Splits the ARN of such an entity into the account id and the name.
    pub fn split_arn(self, arn: &str) -> Option<(&str, &str)> {
        let (account, resource) = arn.strip_prefix("arn:aws:iam::")?.split_once(':')?;
        let rest = resource.strip_prefix(self.name())?.strip_prefix('/')?;
        let name = if self == Self::Provider { rest } else { rest.rsplit('/').next()? };
        (!name.is_empty()).then_some((account, name))
    }
}

/// The JSON document of a policy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct PolicyDocument {
    /// The text as its author wrote it.
    pub text: String,
    /// Whether it names actions of the admin API. The server finds that out.
    #[serde(default)]
    pub names_admin_actions: bool,
    /// What the text meant when it was stored.
    #[serde(default, skip_serializing_if = "PolicyMeaning::is_plain")]
    pub meaning: PolicyMeaning,
}

impl From<String> for PolicyDocument {
    fn from(text: String) -> Self {
        Self { text, names_admin_actions: false, meaning: PolicyMeaning::default() }
    }
}

/// A version of a managed policy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PolicyVersion {
    /// Its number. The first is 1.
    pub number: u32,
    /// When it was created.
    pub created_ms: UnixMs,
    /// Its document.
    pub document: PolicyDocument,
}

/// A managed policy as an entity refers to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct PolicyRef {
    /// Its name.
    pub name: String,
    /// Whether it is one of the ready-made policies, and not one of the account's own.
    #[serde(default)]
    pub is_built_in: bool,
    /// Its path. The server finds that out.
    #[serde(default)]
    pub path: String,
}

impl PolicyRef {
    /// Refers to the built-in policy with this name, or else to the account's own. No policy of an
    /// account has the name of a built-in one.
    pub fn named(name: &str) -> Self {
        let is_built_in = super::built_in::built_in_policy(name).is_some();
        Self { name: name.to_owned(), is_built_in, path: "/".to_owned() }
    }

    /// Returns its ARN in the account with this twelve-digit id.
    pub fn arn(&self, account: &str) -> String {
        let account = if self.is_built_in { "aws" } else { account };
        EntityKind::Policy.arn(account, &self.path, &self.name)
    }
}

/// A user, group, role, managed policy or provider. Fields that its kind does not have are empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Entity {
    /// Its kind.
    pub kind: EntityKind,
    /// Its unique id, such as `AIDA...`.
    pub id: String,
    /// The twelve-digit id of its account.
    pub account: String,
    /// Its name.
    pub name: String,
    /// Its path, which begins and ends with a slash.
    pub path: String,
    /// When it was created.
    pub created_ms: UnixMs,
    /// What it is for.
    pub description: String,
    /// Its tags.
    pub tags: BTreeMap<String, String>,
    /// The inline policies of a user, group or role, by name.
    pub inline_policies: BTreeMap<String, PolicyDocument>,
    /// The managed policies of a user, group or role.
    pub attached_policies: Vec<PolicyRef>,
    /// The names of a user's groups.
    pub groups: Vec<String>,
    /// The access key ids of a user.
    pub access_keys: Vec<String>,
    /// Who may assume a role.
    pub trust_policy: Option<PolicyDocument>,
    /// The maximum duration of a role's sessions in seconds.
    pub max_session_s: u32,
    /// The versions of a managed policy, the oldest first.
    pub versions: Vec<PolicyVersion>,
    /// The number of the version that counts.
    pub default_version: u32,
    /// The number of a group's members, or of the entities to which a policy is attached.
    pub references: u32,
    /// The URL of a provider, as its tokens name it in `iss`.
    pub url: String,
    /// The audiences that a provider's tokens may have.
    pub client_ids: Vec<String>,
    /// The thumbprints of a provider. They are stored and not used.
    pub thumbprints: Vec<String>,
}

impl Entity {
    /// Returns its ARN.
    pub fn arn(&self) -> String {
        self.kind.arn(&self.account, &self.path, &self.name)
    }

    /// Returns the document of a managed policy's default version.
    pub fn document(&self) -> Option<&PolicyDocument> {
        let version = self.versions.iter().find(|version| version.number == self.default_version);
        version.map(|version| &version.document)
    }
}

/// One step in the change of an entity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Edit {
    /// Creates it. This must be the first edit. Later edits must give a role its trust policy, a
    /// policy its document and a provider its URL.
    Create {
        /// Its path, such as `/`.
        path: String,
    },
    /// Creates it with the path `/`, unless it exists. This must be the first edit.
    CreateIfMissing,
    /// Deletes it. It must have no keys, policies, groups, members, attachments or older versions.
    Delete,
    /// Deletes it with its keys, inline policies and versions, and takes it out of its groups. A
    /// group must have no members, and a policy no attachments.
    Purge,
    /// Gives a user or group another name.
    Rename(String),
    /// Gives a user or group another path.
    SetPath(String),
    /// Sets its description.
    SetDescription(String),
    /// Adds or replaces tags.
    Tag(BTreeMap<String, String>),
    /// Removes the tags with these keys.
    Untag(Vec<String>),
    /// Adds or replaces an inline policy.
    PutInlinePolicy {
        /// The policy's name.
        name: String,
        /// Its document.
        document: PolicyDocument,
    },
    /// Deletes the inline policy with this name.
    DeleteInlinePolicy(String),
    /// Attaches a managed policy.
    Attach(PolicyRef),
    /// Detaches a managed policy.
    Detach(PolicyRef),
    /// Adds a user to the group with this name.
    JoinGroup(String),
    /// Removes a user from the group with this name.
    LeaveGroup(String),
    /// Changes an access key of a user.
    Key(KeyEdit),
    /// Sets who may assume a role.
    SetTrustPolicy(PolicyDocument),
    /// Sets the maximum duration of a role's sessions in seconds.
    SetMaxSession(u32),
    /// Adds a version to a managed policy.
    AddVersion {
        /// Its document.
        document: PolicyDocument,
        /// Whether it counts from now on.
        is_default: bool,
    },
    /// Adds a version that counts from now on. If the policy has too many, the oldest is deleted.
    SetDocument(PolicyDocument),
    /// Chooses the version that counts.
    SetDefaultVersion(u32),
    /// Deletes a version that does not count.
    DeleteVersion(u32),
    /// Sets the URL of a new provider.
    SetUrl(String),
    /// Adds an audience to a provider.
    AddClientId(String),
    /// Removes an audience from a provider.
    RemoveClientId(String),
    /// Replaces the thumbprints of a provider.
    SetThumbprints(Vec<String>),
}

impl Edit {
    /// Returns whether it only removes something, so that it must work on a full disk.
    pub fn is_removal(&self) -> bool {
        matches!(
            self,
            Self::Delete
                | Self::Purge
                | Self::DeleteInlinePolicy(_)
                | Self::Detach(_)
                | Self::LeaveGroup(_)
                | Self::Key(KeyEdit::Delete { .. } | KeyEdit::SetActive { .. })
                | Self::DeleteVersion(_)
                | Self::RemoveClientId(_)
        )
    }

    /// Describes the edit for the log, without secrets or documents.
    pub fn summary(&self) -> String {
        match self {
            Self::Create { .. } => "create".to_owned(),
            Self::CreateIfMissing => "create if missing".to_owned(),
            Self::Delete | Self::Purge => "delete".to_owned(),
            Self::Rename(name) => format!("rename to {name}"),
            Self::SetPath(path) => format!("set path {path}"),
            Self::SetDescription(_) => "set description".to_owned(),
            Self::Tag(_) | Self::Untag(_) => "change tags".to_owned(),
            Self::PutInlinePolicy { name, .. } => format!("put inline policy {name}"),
            Self::DeleteInlinePolicy(name) => format!("delete inline policy {name}"),
            Self::Attach(policy) => format!("attach policy {}", policy.name),
            Self::Detach(policy) => format!("detach policy {}", policy.name),
            Self::JoinGroup(group) => format!("join group {group}"),
            Self::LeaveGroup(group) => format!("leave group {group}"),
            Self::Key(edit) => edit.summary(),
            Self::SetTrustPolicy(_) => "set trust policy".to_owned(),
            Self::SetMaxSession(seconds) => format!("limit sessions to {seconds} s"),
            Self::AddVersion { .. } | Self::SetDocument(_) => "add version".to_owned(),
            Self::SetDefaultVersion(number) => format!("use version {number}"),
            Self::DeleteVersion(number) => format!("delete version {number}"),
            Self::SetUrl(url) => format!("set URL {url}"),
            Self::AddClientId(id) => format!("add client id {id}"),
            Self::RemoveClientId(id) => format!("remove client id {id}"),
            Self::SetThumbprints(_) => "set thumbprints".to_owned(),
        }
    }
}

/// The change of one entity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct EntityChange {
    /// Its kind.
    pub kind: EntityKind,
    /// Its name.
    pub name: String,
    /// The edits, in order.
    pub edits: Vec<Edit>,
}

/// Atomically changes IAM entities (users, roles and so on) of an account. Returns the new state of
/// the last entity in `changes`, or `None` if that was deleted.
///
/// The caller must first validate the policy documents with `auth::check_documents`, and resolve
/// the principals in trust policies to unique ids with `auth::principals::bind`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeEntities {
    /// The account's canonical id.
    pub account: UserId,
    /// The changes, in order.
    pub changes: Vec<EntityChange>,
    /// The kind and ARN of the entity against which the call was authorized. The call fails with
    /// `ObjectChanged` if no entity has that ARN any more.
    pub judged: Option<(EntityKind, String)>,
    /// Whether the caller is the account's root or the operator. Only they may change an entity
    /// whose policies name admin actions, or give it such a policy.
    pub is_privileged: bool,
    /// The caller's name, for the log.
    pub actor: String,
    /// The caller's access key.
    pub authority: Authority,
}

/// Reads an entity. Returns None if there is none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetEntity {
    /// The account's twelve-digit id.
    pub account: String,
    /// Its kind.
    pub kind: EntityKind,
    /// Its name, ignoring case.
    pub name: String,
}

impl GetEntity {
    /// Identifies an entity of the account with this canonical id.
    pub fn of(account: &UserId, kind: EntityKind, name: &str) -> Self {
        Self { account: account_id(&account.0), kind, name: name.to_owned() }
    }
}

/// Which entities a listing has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EntitySelection {
    /// All of this kind, by name.
    All(EntityKind),
    /// The members of the group with this id, or the entities to which the policy with this id is
    /// attached.
    ReferringTo(String),
}

/// Lists entities of an account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListEntities {
    /// The account's twelve-digit id.
    pub account: String,
    /// Which entities.
    pub selection: EntitySelection,
    /// Only those whose path starts with this prefix.
    pub path_prefix: String,
    /// Where to continue: `next` of the last page, or empty.
    pub after: String,
    /// The maximum number of entities. A page may have fewer even if more follow.
    pub max: u32,
}

/// A page of entities.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntityPage {
    /// The entities.
    pub entities: Vec<Entity>,
    /// The value of `after` for the next page. None at the end.
    pub next: Option<String>,
}

/// Why a call about accounts or entities is rejected. These are IAM's error codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum IamErrorKind {
    /// Something that the call names does not exist.
    NoSuchEntity,
    /// The name is taken.
    EntityAlreadyExists,
    /// Something else depends on what is to be deleted.
    DeleteConflict,
    /// There would be too many of something, or a document is too large.
    LimitExceeded,
    /// A name or value does not have the required form.
    ValidationError,
    /// Only the account's root or the operator may do this.
    AccessDenied,
}

/// Returns the name of the provider with this URL, or None if it is no HTTP URL.
pub fn provider_name(url: &str) -> Option<&str> {
    let name = url.strip_prefix("https://").or_else(|| url.strip_prefix("http://"))?;
    Some(name.trim_end_matches('/'))
}
