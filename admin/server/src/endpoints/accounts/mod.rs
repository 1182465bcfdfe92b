//! Endpoints for accounts and what they own: IAM entities, encryption keys and rate limits.

pub(crate) mod encryption;
pub(crate) mod iam;
pub(crate) mod provisioning;
pub(crate) mod rate_limit;
