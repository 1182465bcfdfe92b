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
//! * `encode`, `sign`, `body`: encoded names, signatures, request bodies;
//! * `content`: checks content against stored checksums;
//! * `xml`, `document`, `error`: documents and errors.
//!
//! Invariants:
//! * There are never more requests at once than configured.
//! * A body of known length is transferred completely or the exchange fails. Neither direction
//!   truncates silently.
//!
//! Not here: connections and TLS (`http-client`), virtual-host addressing, chunked signatures.

mod body;
mod bucket;
mod client;
mod content;
mod document;
mod encode;
mod error;
mod list;
mod multipart;
mod object;
mod setting;
mod sign;
mod version;
mod xml;

pub use body::Payload;
pub use bucket::BucketEntry;
pub use client::{Config, PayloadMode, S3Client};
pub use content::{ContentCheck, EtagCheck};
pub use document::Element;
pub use error::{Error, S3Error};
pub use http_client::Endpoint;
pub use list::{ListPage, ListPages, ListRequest, ObjectEntry};
pub use multipart::{StoredPart, UploadedPart, etag_of_parts};
pub use object::{CopyOutcome, DeleteFailure, GetObject, ObjectHead, PutOutcome, Revision};
pub use setting::{MINIMUM_SIZE_HEADER, SettingChange};
pub use sign::Credentials;
pub use version::{VersionEntry, VersionPages, Versioning};
