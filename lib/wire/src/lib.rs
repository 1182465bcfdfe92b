//! What all crates agree on: names, ids, limits, messages and status codes. Contains no sockets and
//! no tokio.

pub mod call;
pub mod clock;
pub mod cluster;
pub mod cluster_key;
pub mod failpoint;
pub mod gateway;
pub mod host;
pub mod ids;
pub mod limits;
pub mod message;
pub mod message_pack;
pub mod monitoring;
pub mod names;
pub mod object;
pub mod om;
pub mod planted;
pub mod random;
pub mod scm;
mod secret;
pub mod status;
pub mod storage;
pub mod text;
pub mod world;

/// The value of `x-amz-id-2` in every response and event of Ferrozone.
pub const HOST_ID: &str = "ZmVycm96b25l";

/// The log target of the audit trail. Its events are written whatever the log level is.
pub const AUDIT_TARGET: &str = "audit";

/// The `User-Agent` of our own S3 client. Its requests get AWS semantics even in the MinIO drop-in
/// mode.
pub const USER_AGENT: &str = "ferrozone";
