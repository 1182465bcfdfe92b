//! Accounts, their IAM entities and the access keys that calls create. All are rows of `access`.
//!
//! ```text
//!   user     canonical id          the account's names (see `access`)
//!   account  canonical id          suspension, quota, the root's keys, counts of entities
//!   entity   account, kind, name   a user, group, role, managed policy or provider
//!   id       unique id             its name, and the access version of its last change
//!   link     target id, source id  a member of a group, or an attachment of a policy
//!   key      access key id         the sealed secret (see `access`)
//!   used     access key id         when it last signed a request
//!   former   account, kind, name   who had the name at the upgrade (see `names`)
//! ```
//!
//! Gateways cache the policies of a user. Each call names the `id` rows that they depend on: that
//! of the user and that of its account. A change of a user raises only its own row, so no other
//! user's cache becomes stale. A change of a group or a managed policy raises the account's row.
//!
//! * `rows`: the row keys and the reads. `account`, `entity` and `keys`: the commands.
//! * `principal`: which policies count for an access key or a session token.
//! * `admin`: what only the root may change, because admin actions depend on it.
//!
//! Not here: the policy language and permission (auth, gateway), sealing (see `seal`).

pub(crate) mod account;
pub(crate) mod admin;
pub(crate) mod entity;
mod keys;
pub(crate) mod names;
pub(crate) mod principal;
pub(crate) mod rows;
pub(crate) mod rules;

pub(crate) use entity::is_revocation;
pub(crate) use keys::describe as describe_keys;
