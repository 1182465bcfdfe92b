//! Access keys and encryption keys.
//!
//! Gateways cache credentials, so commands of the other topics check here that the caller's copy is
//! still current. The commands that manage accounts and IAM entities also touch buckets, and are
//! therefore in a higher layer, `iam`.

pub(crate) mod access;
pub(crate) mod encryption_key;
pub(crate) mod schema;
