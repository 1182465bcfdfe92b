//! Authentication and authorization of S3 requests: who sent the request, is it genuine, and is it
//! allowed?
//!
//! Requests are verified in two phases, because secrets never leave the Ozone Manager:
//!
//! ```text
//!   parse()           refuses what is malformed, expired, skewed, ambiguous or not built
//!     |               (the caller then fetches the key)
//!   verify()          recomputes the signature over the raw URI, compares in constant time
//!     |
//!   chunk_decoder()   decodes the body
//! ```
//!
//! * [`parse`](fn@parse) finds out how the request is signed: SigV4 or SigV2, in the header or the
//!   query, or not at all. There is no default.
//! * [`SignatureV4::verify`] and [`SignatureV2::verify`] compute the signature again. For SigV4 the
//!   caller supplies the *signing key* for the access key, day, region and service. For SigV2 it
//!   supplies the HMAC of [`SignatureV2::strings_to_sign`].
//! * [`ChunkDecoder`] removes the `aws-chunked` framing from a body and checks the
//!   signature of every chunk and trailer.
//! * [`authorize`](fn@authorize) decides whether the request is allowed, by the bucket's owner, its
//!   [`Policy`] and ACLs, and the caller's own [`Permissions`]. What no rule allows is denied.
//!   [`authorize_call`] and [`authorize_assumption`] decide calls of IAM, STS and the admin API.
//!
//! Modules: `parse` finds the signature, `form` that of a POST form; `v4` and `v2` verify it;
//! `canonical` builds the canonical request; `uri` decodes and encodes the URI; `chunk` decodes
//! framed bodies; `payload` tells how the body is protected; `key` has the secrets; `date` parses
//! dates; `error` has every error with its S3 code. `identity`, `action` and `question` describe a
//! request to the authorizer, `acl` and `policy` are the rules, `authorize` and `permissions`
//! decide, `verdict` is the answer, and `explain` says why. `redact` keeps credentials out of
//! answers and logs. `principals` binds the users that a policy names to their ids. `minio`
//! translates MinIO's policies.
//!
//! Invariants:
//! * Nothing here does I/O, reads a clock or panics on input.
//! * The URI is used as received. It is never rewritten or normalised.
//! * Secrets and signatures are compared in constant time and never printed.
//!
//! Not here: storing and caching keys, policies and ACLs (gateway and Ozone Manager), checksums of
//! bodies (gateway).

mod acl;
mod action;
mod authorize;
mod canonical;
mod chunk;
mod date;
mod error;
mod explain;
mod form;
mod identity;
mod key;
pub mod minio;
mod parse;
mod payload;
mod permissions;
mod policy;
pub mod principals;
mod question;
pub mod redact;
mod settings;
mod sha256;
mod uri;
mod v2;
mod v4;
mod verdict;
mod verified;

pub use acl::{Ownership, PublicAccessBlock};
pub use action::{Action, ActionScope};
pub use authorize::{AccessRules, authorize, is_denied_explicitly, may_learn_absence};
pub use chunk::{
    CHUNK_LINE_BYTES_MAX, ChunkDecoder, TRAILER_BYTES_MAX, TRAILER_LINE_BYTES_MAX, TRAILERS_MAX,
    Trailer,
};
pub use date::{parse_iso_time, utc_time};
pub use error::{AuthError, PRESIGN_RANGE_STATUS, SignatureMismatch};
pub use explain::{explain, explain_call};
pub use form::parse_form;
pub use identity::UserIdentity;
pub use key::{SecretKey, SigningKey, sign_v2};
pub use parse::{UnverifiedSignature, parse, session_token};
pub use payload::{PayloadHash, PayloadMode};
pub use permissions::{Permissions, authorize_assumption, authorize_call, check_documents};
pub use policy::{Policy, PolicyError, PolicyWarning};
pub use question::{
    AccessQuery, AclArguments, ListingArguments, LoggedBucket, ObjectAccessInfo, RequestProperties,
    Requester, ServiceCall, WriteArguments,
};
pub use settings::{MAX_SKEW_MS, PRESIGN_EXPIRES_S_MAX, SignatureSettings};
pub use sha256::{Sha256, hex_digits};
pub use v2::SignatureV2;
pub use v4::{ACCESS_KEY_BYTES_MAX, REGION_BYTES_MAX, SIGNED_HEADERS_MAX, SignatureV4};
pub use verdict::{AccessVerdict, VerdictReason};
pub use verified::{SignatureInfo, SignatureScheme, VerifiedRequest, anonymous_chunk_decoder};
pub use wire::om::{Acl, Grantee, Permission};
