//! Opens a disk and recovers it after a crash.
//!
//! A crash can leave the index behind the container files, and temporary files from interrupted
//! work. `open` reconciles the index with the files before any request is served, and
//! `rewrite_recovery` cleans up after an interrupted rewrite.

pub(crate) mod open;
pub(crate) mod rewrite_recovery;
