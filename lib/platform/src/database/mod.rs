//! I/O for redb files, shared by the metadata store and the datanode's index: page verification,
//! prefetching, and throttling of scans.

pub mod pages;
pub mod read_ahead;
pub mod scan;
