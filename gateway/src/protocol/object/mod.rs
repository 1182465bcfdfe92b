//! The attributes of an object as S3 encodes them: ACLs, checksums, encryption, user metadata,
//! version ids, locks and tags.
//!
//! The same attribute appears in headers and XML, and in both requests and responses. One module
//! per attribute converts between these encodings and the types that OM stores.

pub(crate) mod acl;
pub(crate) mod checksum;
pub(crate) mod encoded_word;
pub(crate) mod encryption;
pub(crate) mod headers;
pub(crate) mod ids;
pub(crate) mod lock;
pub(crate) mod tags;
