//! The names of the files on a datanode's disk.
//!
//! At startup, a file's name alone tells whether it is a replica or the leftover of an interrupted
//! operation, so the code that creates files and the code that recovers them share these names.

use wire::ids::ContainerId;

/// Name of the index file.
pub(crate) const INDEX_NAME: &str = "index.redb";
/// Name of the marker file of a clean shutdown. The next start removes it.
pub(crate) const CLEAN_NAME: &str = "clean";
/// Name of a file that only takes up space. It is removed when the disk is full, to let the index
/// record deletions.
pub(crate) const BALLAST_NAME: &str = "ballast";
/// Name of a file that exists only while the speed of a slow disk is tested.
pub(crate) const TEST_NAME: &str = "speed-test";
/// Suffix of the file name of a copy that is not verified yet.
pub(crate) const COPY_SUFFIX: &str = ".copy";

/// Returns the name of a container's file: its id in hexadecimal. Names must not depend on outside
/// input.
pub(crate) fn file_name(container: ContainerId) -> String {
    format!("{:016x}.container", container.0)
}

/// Returns the container that a file name stands for.
pub(crate) fn container_of(name: &str) -> Option<ContainerId> {
    let digits = name.strip_suffix(".container")?;
    let id = ContainerId(u64::from_str_radix(digits, 16).ok()?);
    (file_name(id) == name).then_some(id)
}

/// Returns the name of the file of a copy that is not verified yet.
pub(crate) fn copy_name(container: ContainerId) -> String {
    format!("{:016x}{COPY_SUFFIX}", container.0)
}
