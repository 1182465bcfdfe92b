//! Accounts, their IAM entities and their access keys. All are rows of the `access` table:
//!
//! ```text
//!   kind     row key               value
//!   user     account               the account's names (not an IAM user)
//!   account  account               suspension, quota, the root's keys, counts of entities
//!   entity   account, kind, name   an IAM user, group, role, managed policy or provider
//!   id       unique id             its name, and the access version of its last change
//!   link     target id, source id  a member of a group, or an attachment of a policy
//!   key      access key id         the encrypted secret (see `credentials::access`)
//!   used     access key id         when it last signed a request
//!   former   account, kind, name   a renamed or deleted user or role (see `names`)
//! ```
//!
//! Gateways cache a user's policies, so OM must detect a stale cache. Each `id` row stores the
//! *access version* of its last change, which is the value of a cluster-wide change counter. OM
//! rejects a gateway's call if the user's or the account's `id` row is newer than the cached copy.
//! Changing a user updates only the user's `id` row, so other users stay cached. Changing an IAM
//! group or managed policy can affect many users, so it updates the account's `id` row, which
//! invalidates all users and roles of the account.
//!
//! * `rows`: row keys and queries. `rules`: formats and limits.
//! * `account`, `entity` and `keys`: the commands.
//! * `principal`: which policies apply to an access key or a session token.
//! * `admin`: prevents IAM users from granting themselves access to the admin API.
//! * `policy_size`: prevents a change from locking a user out by the size of its policies.
//!
//! Policies are evaluated by the gateway, with the `auth` crate.

pub(crate) mod account;
pub(crate) mod admin;
pub(crate) mod entity;
mod keys;
pub(crate) mod names;
pub(crate) mod policy_size;
pub(crate) mod principal;
pub(crate) mod rows;
pub(crate) mod rules;

pub(crate) use entity::is_revocation;
pub(crate) use keys::describe as describe_keys;
