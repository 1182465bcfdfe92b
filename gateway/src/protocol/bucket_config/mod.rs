//! The XML documents that configure a bucket, such as its CORS and lifecycle rules.
//!
//! A document is stored once and applied to many later requests, so an invalid one must be rejected
//! when it is uploaded. Each module parses and validates one kind of document. The handlers that
//! store them are in `bucket::config`.

pub(crate) mod cors;
pub(crate) mod lifecycle;
pub(crate) mod logging;
pub(crate) mod minio_lifecycle;
pub(crate) mod notification;
pub(crate) mod replication;
pub(crate) mod website;
