//! The ports for users and operators, and what they serve.
//!
//! Code map:
//! * `listeners`: opens them;
//! * `s3`: starts the gateway, with `vault`, `web_identity` (OpenID Connect) and `minio_targets`;
//! * `admin`: health, metrics and the admin API. `admin_keys` generates the keys for a rotation;
//! * `console`: the web console;
//! * `importing`: answers only liveness checks while a MinIO volume is imported.
//!
//! The port for calls between nodes is in `cluster::network`.

pub(crate) mod admin;
pub(crate) mod admin_keys;
pub(crate) mod console;
pub(crate) mod importing;
pub(crate) mod listeners;
mod minio_targets;
pub(crate) mod s3;
pub(crate) mod vault;
pub(crate) mod vault_token;
pub(crate) mod web_identity;
