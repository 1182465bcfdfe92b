//! What all crates agree on: names, ids, limits, messages and status codes. Contains no sockets and
//! no tokio.

pub mod block;
pub mod call;
pub mod checksum;
pub mod chunk;
pub mod clock;
pub mod cluster_key;
pub mod datanode;
pub mod diagnostics;
pub mod domain;
pub mod erasure;
pub mod failpoint;
pub mod gateway;
pub mod group;
pub mod health;
pub mod host;
pub mod ids;
pub mod join;
pub mod key_rotation;
pub mod latency;
pub mod lifecycle;
pub mod limits;
pub mod load;
pub mod message;
pub mod message_pack;
pub mod names;
pub mod node;
pub mod om;
pub mod operator;
pub mod planted;
pub mod random;
pub mod reconcile;
pub mod recovery;
pub mod scm;
pub mod scrub;
mod secret;
pub mod segments;
pub mod status;
pub mod storage_class;
pub mod upgrade;
pub mod version_id;
pub mod worker;
pub mod world;

/// The value of `x-amz-id-2` in every response and event of Ferrozone.
pub const HOST_ID: &str = "ZmVycm96b25l";

/// The `User-Agent` of our own S3 client. The MinIO drop-in mode reads its requests as AWS would.
pub const USER_AGENT: &str = "ferrozone";
