//! Permission: whether a request may use a bucket. The gateway decides this by the bucket's
//! configuration.
//!
//! Some decisions depend on the object, too: on its owner, its ACL or its tags. [`with_bucket`]
//! then looks it up, and the command names the version that was judged, so that OM refuses it if
//! the object has changed since. A handler that looks the object up anyway uses [`with_object_of`],
//! and judges by what it has found.
//!
//! Configurations are cached, but an outdated one cannot lead to a wrong permission. Every call
//! about a bucket tells OM which configuration the gateway used. If that is outdated, OM refuses
//! the call and returns the current one, and [`with_bucket`] decides again. Only a read that has
//! begun continues to its end. The replication of a new key cannot be changed after the body has
//! been read, so it comes from a configuration that OM returned or confirmed a moment ago.
//!
//! [`with_bucket`]: super::request::RequestContext::with_bucket
//! [`with_object_of`]: super::request::RequestContext::with_object_of
//!
//! Invariants:
//! * A permission is always checked for exactly the bucket and owner that the call to OM names.
//! * The caller's own policies are cached and checked in the same way as a configuration.
//! * No user is refused because of a cached configuration. After a refusal there is no call to OM
//!   that could correct the cache. So a gateway that remembered a bucket's former owner would lock
//!   out the new one forever.
//!
//! Not here: the rules (auth), the permissions that each operation needs (`routes`).

mod authorizer;
mod bucket;
mod change_source;
mod credentials;
mod error;
mod object;
mod resource;
mod retry;

pub(crate) use error::AttemptError;
pub(crate) use object::authorize_keys;
pub(super) use resource::object_of;
pub(crate) use resource::{AccessResource, AuthorizedBucket, AuthorizedObject};
pub(crate) use retry::Attempt;

/// Maximum number of attempts for a request if OM keeps refusing it because of outdated data. Each
/// attempt uses newer data, so more would be needed only if somebody changed the bucket faster than
/// the gateway can ask.
pub(super) const AUTHORIZATION_ATTEMPTS_MAX: usize = 4;

/// Number of keys of a batch that the policies of a user judge before other requests may run.
pub(super) const KEYS_PER_PAUSE: usize = 8;
