//! The on-disk format of a datanode, specified in docs/formats/container.md.
//!
//! The index can be lost or lag behind after a crash, so container files must be self-describing.
//! `extent` and `layout` encode the headers and trailers that make this possible, `recovery` uses
//! them to find the blocks in a file, and `extent_check` verifies one extent. `identity` records
//! which cluster and datanode a disk belongs to. Nothing here depends on a running datanode.

pub mod extent;
pub(crate) mod extent_check;
pub(crate) mod file_names;
pub mod identity;
pub mod layout;
pub mod recovery;
