//! Serves S3 over HTTP. It stores no data itself.
//!
//! ```text
//! server/        the accept loop, limits of connections, timeouts (hyper, HTTP/1.1)
//! service/       the axum service: tower layers, extractors, the routers of S3 and of websites
//! routes         the table of all operations: the permissions and the handler of each
//! log_delivery   stores the access logs of buckets as objects
//! key_use        records when access keys were last used
//! bucket/        operations on buckets; config/ has a file for each kind of configuration
//! object/        operations on objects and uploads
//! identity/      the APIs of IAM and STS
//! drop_in/       how the MinIO drop-in mode handles requests differently from AWS
//! body/          request bodies: removes the framing, computes digests, stores blocks
//! access/        who sends a request and what they may do; the state that all requests share
//! logs/          the logs of requests, for operators and for the owners of buckets
//! limits/        each user's share of memory and connections; the threads for MD5
//! protocol/      S3's formats: XML, headers, queries, ranges, errors
//! ```
//!
//! A folder imports only from the folders listed below it. `cargo xtask tidy` rejects import
//! cycles.
//!
//! Invariants:
//! * Every request passes `authenticate`, unless its route is marked `before_authentication`. Every
//!   use of a bucket passes `auth::authorize`.
//! * A request for an S3 feature that is not implemented is reported with 501 and the feature's
//!   name. Nothing is stored.
//! * A body is read only after every check that does not need it, because the first read makes
//!   hyper send `100 Continue`.
//! * The OM call that commits an object runs in its own task, so a client that disconnects cannot
//!   interrupt it.

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests use the real machine"))]

mod access;
mod body;
mod bucket;
pub mod config;
mod drop_in;
mod identity;
mod key_service;
mod key_use;
mod limits;
mod log_delivery;
mod logs;
mod metrics;
mod object;
mod protocol;
mod proxies;
mod routes;
mod server;
mod service;
mod stop_check;
#[cfg(test)]
mod tests;
mod web_token;

pub use access::gateway::Gateway;
pub use bucket::basics::minio_bucket_documents;
pub use bucket::config::offline::normalize_bucket_document;
pub use config::{ConsoleLocation, DatanodeList, GatewayConfig, MinioMode};
pub use delivery::minio::EventOrigin;
pub use delivery::{Alert, send_alert, send_test_event};
pub use key_service::KeyService;
pub use logs::access_log::AccessLog;
pub use protocol::bucket_config::lifecycle::read_document as read_lifecycle_document;
pub use protocol::bucket_config::minio_lifecycle::{ImportedLifecycle, import_minio_lifecycle};
#[doc(hidden)]
pub use protocol::fuzz::is_valid_document;
pub use protocol::object::encoded_word::decode as decode_encoded_words;
pub use proxies::TrustedProxies;
pub use stop_check::StopCheck;
pub use web_token::{WebToken, WebTokenError, WebTokenVerifier};
