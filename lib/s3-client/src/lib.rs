//! A small S3 client for `ferrozone bench`, the command line's S3 commands and migration.
//!
//! It uses path-style S3 over HTTP/1.1, plain or within the caller's TLS, with a keep-alive pool
//! whose size the caller chooses. It is frugal, because a benchmark runs it beside the server it
//! measures: the signing key is derived once a day, a request costs one signature, bodies are never
//! copied, and responses are streamed.
//!
//! Code map:
//! * `client`: [`S3Client`], its configuration, requests with retries; `bucket`, `object`,
//!   `version`, `list` and `multipart` hold the operations by family;
//! * `endpoint`, `encode`, `sign`: addresses, encoded names, signatures;
//! * `pool`, `secure`, `body`: connections and responses, TLS, request bodies;
//! * `content`: checks content against stored checksums;
//! * `xml`, `document`, `error`: documents and errors.
//!
//! Invariants:
//! * A connection returns to the pool only after its response was read to the end.
//! * There are never more connections at once than configured.
//! * A body of known length is transferred completely or the exchange fails. Neither direction
//!   truncates silently.
//!
//! Not here: which certificates to trust ([`Secure`] is the caller's), virtual-host addressing,
//! chunked signatures.

mod body;
mod bucket;
mod client;
mod content;
mod document;
mod encode;
mod endpoint;
mod error;
mod list;
mod multipart;
mod object;
mod pool;
mod secure;
mod sign;
mod version;
mod xml;

pub use body::Payload;
pub use bucket::BucketEntry;
pub use client::{Config, PayloadMode, S3Client};
pub use content::ContentCheck;
pub use document::Element;
pub use endpoint::Endpoint;
pub use error::{Error, S3Error};
pub use list::{ListPage, ListPages, ListRequest, ObjectEntry};
pub use multipart::{StoredPart, UploadedPart, etag_of_parts};
pub use object::{CopyOutcome, DeleteFailure, GetObject, ObjectHead, PutOutcome};
pub use pool::Pool;
pub use secure::{Duplex, Handshake, Secure};
pub use sign::Credentials;
pub use version::{VersionEntry, VersionPages, Versioning};
