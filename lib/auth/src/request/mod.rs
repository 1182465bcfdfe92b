//! Describes a request to the authorizer.
//!
//! Policies must not depend on how a request was encoded in HTTP. They are evaluated against a
//! `query`, which holds the caller's `identity`, the `action`, the resource and the values that
//! conditions can refer to.

pub(crate) mod action;
pub(crate) mod bucket_settings;
pub(crate) mod identity;
pub(crate) mod query;
