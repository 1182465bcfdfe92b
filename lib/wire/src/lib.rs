//! What all crates agree on: names, ids, limits, messages and status codes. Contains no sockets and
//! no tokio.

pub mod block;
mod call;
pub mod checksum;
pub mod chunk;
pub mod clock;
pub mod cluster_key;
pub mod datanode;
pub mod failpoint;
pub mod gateway;
pub mod group;
pub mod host;
pub mod ids;
pub mod latency;
pub mod lifecycle;
pub mod limits;
pub mod message;
pub mod message_pack;
pub mod names;
pub mod om;
pub mod operator;
pub mod planted;
pub mod random;
pub mod scm;
pub mod segments;
pub mod status;
pub mod storage_class;
pub mod version_id;
pub mod world;
