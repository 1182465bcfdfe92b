//! A small S3 client for `ferrozone bench`, the command line's S3 commands and migration.
//!
//! It uses S3 over HTTP/1.1, plain or within the caller's TLS, with a keep-alive pool
//! whose size the caller chooses. Bodies are never copied, and responses are streamed.
//!
//! Code map:
//! * `client`: [`S3Client`] and its configuration; `bucket`, `object`, `version`, `list`,
//!   `multipart` and `setting` hold the operations by family;
//! * `send`, `retry`, `quirks`: sending a request, repeating it, and adapting it to the server;
//! * `encode`, `sign`, `body`: encoded names, signatures, request bodies;
//! * `content`: checks content against stored checksums;
//! * `xml`, `document`, `error`: documents and errors.
//!
//! Invariants:
//! * There are never more requests at once than configured.
//! * A body of known length is transferred completely or the exchange fails. Neither direction
//!   truncates silently.
//!
//! Not here: connections and TLS (`http-client`), chunked signatures.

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
mod quirks;
mod retry;
mod send;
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
pub use retry::Retries;
pub use send::md5_header;
pub use setting::{MINIMUM_SIZE_HEADER, SettingChange};
pub use sign::Credentials;
pub use version::{VersionEntry, VersionPages, Versioning};

/// The header with the MD5 of a payload.
pub const CONTENT_MD5: http::HeaderName = http::HeaderName::from_static("content-md5");
