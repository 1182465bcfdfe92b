//! The data layer: blocks, chunks and erasure codes, and the datanodes and disks that store them.

pub mod block;
pub mod chunk;
pub mod datanode;
pub mod domain;
pub mod erasure;
pub mod health;
pub mod reconcile;
pub mod scrub;
