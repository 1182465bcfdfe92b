//! Who sends a request and what they may do: authentication, permission, and the state that all
//! requests share.
//!
//! Handlers get a [`RequestContext`](request::RequestContext) and can use buckets only through it.
//! So none can forget to check permission. To call OM they need an
//! [`Attempt`](permission::Attempt), which only the retry loops in `permission` create.
//!
//! Not here: signatures and rules (auth), the permissions that each operation needs (`routes`).

pub(crate) mod acl;
pub(crate) mod authentication;
mod bucket_cache;
mod byte_cache;
mod check;
pub(crate) mod details;
pub(crate) mod documents;
pub(crate) mod gateway;
pub(crate) mod listener;
mod lookups;
pub(crate) mod operation;
pub(crate) mod permission;
pub(crate) mod request;
pub(crate) mod resolved;
pub(crate) mod rule_author;
pub(crate) mod rules;
pub(crate) mod signer;
pub(crate) mod watch_polls;
