//! S3's formats: targets, queries, headers, XML and errors. Nothing here knows a bucket or calls another
//! service.

pub(crate) mod acl;
pub(crate) mod arguments;
pub(crate) mod checksum;
pub(crate) mod conditions;
pub(crate) mod copy_source;
pub(crate) mod cors;
pub(crate) mod encoded_word;
pub(crate) mod encryption;
pub(crate) mod error;
pub(crate) mod form;
pub(crate) mod head;
pub(crate) mod headers;
pub(crate) mod ids;
pub(crate) mod lifecycle;
pub(crate) mod listing;
pub(crate) mod lock;
pub(crate) mod log_record;
pub(crate) mod logging;
pub(crate) mod post_policy;
pub(crate) mod query;
pub(crate) mod range;
pub(crate) mod read_conditions;
pub(crate) mod response;
pub(crate) mod tags;
pub(crate) mod target;
pub(crate) mod website;
pub(crate) mod xml;
