//! Authorization: decides whether a request may use a bucket.
//!
//! The gateway decides from cached bucket configurations (policy, ACL, owner), which can be stale.
//! So every call about a bucket tells OM which version of the configuration was used. If there is a
//! newer one, OM rejects the call and returns it, and [`with_bucket`] repeats the check. A download
//! that has already started is not checked again.
//!
//! Some decisions also depend on the object's owner, ACL or tags. [`with_bucket`] then looks the
//! object up and passes its version to OM, which rejects the command if the object has changed
//! since. A handler that looks the object up anyway uses [`with_object_of`] to avoid a second
//! lookup.
//!
//! An upload's replica count also comes from the configuration, but cannot be corrected once the
//! body is stored. It is therefore taken from a configuration that OM has confirmed recently.
//!
//! [`with_bucket`]: super::request::RequestContext::with_bucket
//! [`with_object_of`]: super::request::RequestContext::with_object_of
//!
//! Invariants:
//! * A permission is always checked for exactly the bucket and owner specified in the call to OM.
//! * The caller's own policies are cached and checked in the same way as a configuration.
//! * A denial is confirmed with a fresh configuration. A denied request makes no other call to OM,
//!   so a gateway that had cached a bucket's former owner would lock out the new one indefinitely.

mod authorizer;
mod bucket;
mod change_source;
mod credentials;
mod error;
mod object;
mod resource;
mod retry;

pub(crate) use error::AttemptError;
pub(crate) use object::{authorize_keys, denials_of_keys};
pub(super) use resource::object_of;
pub(crate) use resource::{AccessResource, AuthorizedBucket, AuthorizedObject};
pub(crate) use retry::Attempt;

/// Maximum number of attempts if OM keeps rejecting a request because of stale cached data. Each
/// attempt uses newer data, so more are needed only if the bucket changes faster than the gateway
/// can fetch it.
pub(super) const AUTHORIZATION_ATTEMPTS_MAX: usize = 4;

/// Number of keys in a batch that are authorized before the task yields.
pub(super) const KEYS_PER_PAUSE: usize = 8;
