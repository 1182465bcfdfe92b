//! Who may call the admin API.
//!
//! The API can read and change everything, so even a read must be signed. `signature` authenticates
//! the caller and rejects replayed requests. `caller` then authorizes the action.

pub(crate) mod caller;
pub(crate) mod key_issuer;
pub(crate) mod signature;
