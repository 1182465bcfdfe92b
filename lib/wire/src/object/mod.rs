//! Properties of S3 objects that the gateway and OM both interpret.

pub mod checksum;
pub mod lifecycle;
pub mod storage_class;
pub mod version_id;
