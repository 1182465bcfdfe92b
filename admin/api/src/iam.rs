//! Endpoints that manage accounts and their IAM users, groups, roles, policies and access keys, and
//! the operator's actions on an account's buckets.
//!
//! The request field `account` accepts an account's name, its twelve-digit id or its S3 canonical
//! user id. It defaults to the first account, which the cluster's root credentials belong to.

use http::Method;
use serde::{Deserialize, Serialize};
use wire::clock::UnixMs;
use wire::names::BucketName;
use wire::om::{AccessKeyInfo, Account, AccountQuota, Entity, EntityChange, EntityKind, Secret};

use crate::bucket_grant::BucketGrant;
use crate::{Endpoint, Page};

/// Lists accounts.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ListAccounts {
    /// Where to continue: `next` of the last page.
    pub after: Option<String>,
    /// The maximum number of entries: 100 by default, at most 1000.
    pub max: Option<u32>,
}

impl Endpoint for ListAccounts {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/accounts");
    type Response = Page<Account>;
}

/// Creates an account, and an access key for its root.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct CreateAccount {
    /// Its name.
    pub name: String,
    /// Its limits.
    #[serde(default)]
    pub quota: AccountQuota,
}

impl Endpoint for CreateAccount {
    const ROUTE: (Method, &str) = (Method::POST, "/api/v1/accounts");
    type Response = NewAccessKey;
}

/// Creates an account with a given canonical id, or changes the one that has it. That one keeps its
/// buckets and its other keys. The first account cannot be changed in this way.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ImportAccount {
    /// Its canonical id, by which S3 names owners.
    pub canonical_id: String,
    /// Its display name.
    pub name: String,
    /// The e-mail address by which ACLs can name it. By default it has none.
    pub email: Option<String>,
    /// New access keys of its root. The call is refused if anybody has one of their ids.
    #[serde(default)]
    pub keys: Vec<RootKey>,
}

impl Endpoint for ImportAccount {
    const ROUTE: (Method, &str) = (Method::POST, "/api/v1/imported-accounts");
    type Response = ();
}

/// An access key for the root of an account.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct RootKey {
    /// The access key id.
    pub access_key: String,
    /// The secret.
    pub secret_key: Secret,
    /// When it expires. By default it does not.
    pub expires_ms: Option<UnixMs>,
}

/// Returns an account.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GetAccount {
    /// The account. The default is the first one.
    pub account: Option<String>,
}

impl Endpoint for GetAccount {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/account");
    type Response = Account;
}

/// Limits, suspends or resumes an account. The first account cannot be suspended.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct SetAccount {
    /// The account.
    pub account: String,
    /// Whether its keys and tokens are refused. By default that stays as it is.
    pub is_suspended: Option<bool>,
    /// Its limits. By default they stay as they are.
    pub quota: Option<AccountQuota>,
}

impl Endpoint for SetAccount {
    const ROUTE: (Method, &str) = (Method::PUT, "/api/v1/accounts/{account}");
    type Response = ();
}

/// Deletes an account that has no buckets, users, groups, roles, policies or providers.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DeleteAccount {
    /// The account.
    pub account: String,
}

impl Endpoint for DeleteAccount {
    const ROUTE: (Method, &str) = (Method::DELETE, "/api/v1/accounts/{account}");
    type Response = ();
}

/// Lists the users, groups, roles, managed policies or providers of an account by name.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ListEntities {
    /// The account. The default is the first one.
    pub account: Option<String>,
    /// The kind.
    pub kind: EntityKind,
    /// The name of a group or policy, as `kind` says. The list then has the group's members, or the
    /// entities to which the policy is attached, in no particular order.
    pub referring_to: Option<String>,
    /// Where to continue: `next` of the last page.
    pub after: Option<String>,
    /// The maximum number of entries: 100 by default, at most 1000.
    pub max: Option<u32>,
}

impl Endpoint for ListEntities {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/iam/entities");
    type Response = Page<Entity>;
}

/// Returns a user, group, role, managed policy or provider.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GetEntity {
    /// The account. The default is the first one.
    pub account: Option<String>,
    /// Its kind.
    pub kind: EntityKind,
    /// Its name, in any case.
    pub name: String,
}

impl Endpoint for GetEntity {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/iam/entity");
    type Response = Entity;
}

/// Creates, changes and deletes users, groups, roles, managed policies and providers. All changes
/// take effect, or none. Access keys cannot be added by this call.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ChangeEntities {
    /// The account. The default is the first one.
    pub account: Option<String>,
    /// The changes, in order. One call may write about 400 rows, and an edit writes up to five.
    pub changes: Vec<EntityChange>,
}

impl Endpoint for ChangeEntities {
    const ROUTE: (Method, &str) = (Method::POST, "/api/v1/iam/changes");
    type Response = ();
}

/// Checks the policy of a user, group or role, and stores nothing. The answer has a sentence for each
/// word that is accepted although the server does not know it.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct CheckPolicy {
    /// The policy's JSON document.
    pub document: String,
    /// The rules by which it is read.
    #[serde(default)]
    pub dialect: wire::om::PolicyDialect,
}

impl Endpoint for CheckPolicy {
    const ROUTE: (Method, &str) = (Method::POST, "/api/v1/iam/policy-check");
    type Response = Vec<String>;
}

/// Lists the ready-made policies.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ListBuiltInPolicies {}

impl Endpoint for ListBuiltInPolicies {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/iam/built-in-policies");
    type Response = Vec<BuiltInPolicyInfo>;
}

/// A ready-made policy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct BuiltInPolicyInfo {
    /// Its name.
    pub name: String,
    /// What it allows, in a sentence.
    pub description: String,
    /// Its JSON document.
    pub document: String,
}

/// Lists access keys, without their secrets. Keys of the configuration are not listed.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ListAccessKeys {
    /// The account. The default is the first one.
    pub account: Option<String>,
    /// Only the keys of this user. By default those of the root and of all users.
    pub user: Option<String>,
    /// Where to continue: `next` of the last page.
    pub after: Option<String>,
    /// The maximum number of users whose keys are on the page: 100 by default, at most 1000.
    pub max: Option<u32>,
}

impl Endpoint for ListAccessKeys {
    const ROUTE: (Method, &str) = (Method::GET, "/api/v1/access-keys");
    type Response = Page<AccessKeyInfo>;
}

/// Creates an access key, and if needed its user, a policy and the bucket. Permissions belong to
/// the user, so they count for its other keys too.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct CreateAccessKey {
    /// The account. The default is the first one.
    pub account: Option<String>,
    /// The user, which is created if it does not exist.
    pub user: Option<String>,
    /// Whether it is a key of the account's root, which may do everything. Then there is no user.
    #[serde(default)]
    pub is_root: bool,
    /// What the user may do in one bucket, which is created if it does not exist. It replaces an
    /// earlier grant for the same bucket and prefix.
    pub grant: Option<BucketGrant>,
    /// The names of ready-made or managed policies to attach to the user.
    #[serde(default)]
    pub policies: Vec<String>,
    /// After how many seconds the key expires. By default it does not.
    pub expires_s: Option<u64>,
}

impl Endpoint for CreateAccessKey {
    const ROUTE: (Method, &str) = (Method::POST, "/api/v1/access-keys");
    type Response = NewAccessKey;
}

/// A new access key. Its secret is never shown again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NewAccessKey {
    /// The access key id.
    pub access_key: String,
    /// The secret.
    pub secret_key: Secret,
    /// The twelve-digit id of its account.
    pub account: String,
    /// Its user with all that the user has now. None for a key of the account's root.
    pub user: Option<Entity>,
    /// When it expires, if it does.
    pub expires_ms: Option<UnixMs>,
    /// Whether the bucket of the grant was created.
    pub is_bucket_new: bool,
}

/// Gives a user an access key and secret from another store. The user is created if it does not
/// exist. Unless it replaces a key, the call is refused if anybody has a key with this id.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ImportAccessKey {
    /// The account. The default is the first one.
    pub account: Option<String>,
    /// The user. It is empty for a service account or a replaced key of the account's root.
    pub user: String,
    /// The access key id.
    pub access_key: String,
    /// The secret.
    pub secret_key: Secret,
    /// When it expires. By default it does not.
    pub expires_ms: Option<UnixMs>,
    /// Set if the key is a service account. Its user must exist then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service_account: Option<wire::om::ServiceAccount>,
    /// Whether the key is created disabled, so that it is never accepted until it is enabled.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_disabled: bool,
    /// Whether it replaces the same user's key with this id, in one step.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_replacement: bool,
}

impl Endpoint for ImportAccessKey {
    const ROUTE: (Method, &str) = (Method::POST, "/api/v1/imported-access-keys");
    type Response = ();
}

/// Tells whether an access key has this secret. That does not count as a use of the key.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct CompareAccessKey {
    /// The access key id.
    pub access_key: String,
    /// The secret.
    pub secret_key: Secret,
}

impl Endpoint for CompareAccessKey {
    const ROUTE: (Method, &str) = (Method::POST, "/api/v1/access-key-comparisons");
    type Response = KeyComparison;
}

/// How an access key compares with a secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum KeyComparison {
    /// No key with this id is enabled in an account that is not suspended.
    Unknown,
    /// It is a key of the first account's root, whose secret is never compared.
    Root,
    /// It has this secret.
    SameSecret,
    /// It has another secret.
    OtherSecret,
}

/// Enables or disables an access key.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct SetAccessKey {
    /// The account. The default is the first one.
    pub account: Option<String>,
    /// The access key id.
    pub access_key: String,
    /// Whether it is accepted from now on.
    pub is_active: bool,
}

impl Endpoint for SetAccessKey {
    const ROUTE: (Method, &str) = (Method::PUT, "/api/v1/access-keys/{access_key}");
    type Response = ();
}

/// Deletes an access key. The sessions that were begun with it end too.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DeleteAccessKey {
    /// The account. The default is the first one.
    pub account: Option<String>,
    /// The access key id.
    pub access_key: String,
}

impl Endpoint for DeleteAccessKey {
    const ROUTE: (Method, &str) = (Method::DELETE, "/api/v1/access-keys/{access_key}");
    type Response = ();
}

/// Refuses all requests for a bucket of any account and pauses what its settings do, or ends that.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct BlockBucket {
    /// The bucket.
    pub bucket: BucketName,
    /// Whether it is blocked from now on.
    pub is_blocked: bool,
}

impl Endpoint for BlockBucket {
    const ROUTE: (Method, &str) = (Method::PUT, "/api/v1/buckets/{bucket}/block");
    type Response = ();
}

/// Gives a bucket and its objects to another account. Public access is blocked, and of its settings
/// only object lock, versioning, encryption, tags and quota stay.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct TakeOverBucket {
    /// The bucket.
    pub bucket: BucketName,
    /// The new owner. The default is the first account.
    pub account: Option<String>,
}

impl Endpoint for TakeOverBucket {
    const ROUTE: (Method, &str) = (Method::PUT, "/api/v1/buckets/{bucket}/owner");
    type Response = ();
}
