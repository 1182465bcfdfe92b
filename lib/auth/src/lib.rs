//! Authentication and authorization of S3 requests: who sent the request, is it genuine, and is it
//! allowed?
//!
//! Requests are verified in two phases, because secrets never leave the Ozone Manager:
//!
//! ```text
//!   parse()           rejects what is malformed, expired, skewed, ambiguous or unsupported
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
//!   [`Policy`] and ACLs, and the requester's identity policies ([`Permissions`]). Access is denied
//!   by default. [`authorize_call`] and [`authorize_assumption`] decide calls of IAM, STS and the
//!   admin API.
//!
//! ```text
//! signature/   finds and verifies signatures, and decodes signed bodies
//! request/     describes a request to the authorizer: identity, action and query
//! policy/      parses and evaluates policies
//! decision/    combines policies and ACLs into a verdict, and explains it
//! principals   binds the users that a policy lists to their ids
//! minio        translates MinIO's policies
//! error        every authentication error with its S3 code
//! redact       keeps credentials out of responses and logs
//! ```
//!
//! Invariants:
//! * Nothing here does I/O, reads a clock or panics on input.
//! * The URI is used as received. It is never rewritten or normalised.
//! * Secrets and signatures are compared in constant time and never printed.
//!
//! The gateway and OM store and cache credentials, policies and ACLs. The gateway verifies the
//! checksums of bodies.

mod date;
mod decision;
mod error;
pub mod minio;
mod policy;
pub mod principals;
pub mod redact;
mod request;
mod sha256;
mod signature;
mod uri;

pub use date::{parse_iso_time, utc_time};
pub use decision::authorize::{AccessRules, authorize, is_denied_explicitly, may_learn_absence};
pub use decision::explain::{explain, explain_call};
pub use decision::permissions::{
    Permissions, authorize_assumption, authorize_call, check_documents,
};
pub use decision::verdict::{AccessVerdict, VerdictReason};
pub use error::{AuthError, PRESIGN_RANGE_STATUS, SignatureMismatch};
pub use policy::{Policy, PolicyError, PolicyWarning};
pub use request::action::{Action, ActionScope};
pub use request::bucket_settings::{Ownership, PublicAccessBlock};
pub use request::identity::UserIdentity;
pub use request::query::{
    AccessQuery, AclArguments, ListingArguments, LoggedBucket, ObjectAccessInfo, RequestProperties,
    Requester, ServiceCall, WriteArguments,
};
pub use sha256::{Sha256, hex_digits};
pub use signature::chunk::{
    CHUNK_LINE_BYTES_MAX, ChunkDecoder, TRAILER_BYTES_MAX, TRAILER_LINE_BYTES_MAX, TRAILERS_MAX,
    Trailer,
};
pub use signature::form::parse_form;
pub use signature::key::{SecretKey, SigningKey, sign_v2};
pub use signature::parse::{UnverifiedSignature, parse, session_token};
pub use signature::payload::{PayloadHash, PayloadMode};
pub use signature::settings::{MAX_SKEW_MS, PRESIGN_EXPIRES_S_MAX, SignatureSettings};
pub use signature::v2::SignatureV2;
pub use signature::v4::{ACCESS_KEY_BYTES_MAX, REGION_BYTES_MAX, SIGNED_HEADERS_MAX, SignatureV4};
pub use signature::verified::{
    SignatureInfo, SignatureScheme, VerifiedRequest, anonymous_chunk_decoder,
};
pub use wire::om::{Acl, Grantee, Permission};
