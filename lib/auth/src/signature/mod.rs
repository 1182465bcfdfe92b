//! Authentication: verifies the SigV4 or SigV2 signature of a request.
//!
//! Secret keys never leave the Ozone Manager, so verification has two phases. `parse` (or `form`,
//! for a POST form) finds the signature and the access key. The caller then fetches a signing key,
//! and `v4` or `v2` recomputes the signature. `chunk` verifies bodies that are signed in chunks.

pub(crate) mod canonical;
pub(crate) mod chunk;
pub(crate) mod form;
pub(crate) mod key;
pub(crate) mod misdirected;
pub(crate) mod parse;
pub(crate) mod payload;
pub(crate) mod settings;
pub(crate) mod v2;
pub(crate) mod v4;
pub(crate) mod verified;
