//! Authorization: decides whether a request is allowed.
//!
//! Bucket policies, ACLs, ownership and the caller's own policies can contradict each other.
//! `authorize` and `permissions` combine them into one `verdict`: an explicit denial wins, and
//! whatever no rule allows is denied. `explain` turns a verdict into a message.

pub(crate) mod authorize;
pub(crate) mod explain;
pub(crate) mod permissions;
pub(crate) mod verdict;
