//! The cluster itself: its nodes and Raft groups, and how they join, upgrade and recover.

pub mod group;
pub mod join;
pub mod key_rotation;
pub mod node;
pub mod peer;
pub mod recovery;
pub mod upgrade;
pub mod worker;
