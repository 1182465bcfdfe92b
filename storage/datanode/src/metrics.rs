//! All metrics of the datanode, with their meaning. No label comes from a user.

use metrics::{counter, gauge, histogram};
use wire::scm::DiskReport;

/// Records how many writers shared one sync.
pub(crate) fn commit_batch(writers: usize) {
    histogram!("datanode_commit_batch_blocks").record(writers as f64);
}

/// Records a successful sync of a container file.
pub(crate) fn sync_done(elapsed_ns: u64) {
    histogram!("datanode_sync_seconds").record(elapsed_ns as f64 / 1e9);
}

/// Counts a block that became durable.
pub(crate) fn block_written(bytes: u64) {
    counter!("datanode_blocks_written_total").increment(1);
    counter!("datanode_block_written_bytes_total").increment(bytes);
}

/// Counts a request of a client that reads a block, whole or in part.
pub(crate) fn block_read() {
    counter!("datanode_blocks_read_total").increment(1);
}

/// Counts data bytes of blocks handed to a client.
pub(crate) fn bytes_read(bytes: u64) {
    counter!("datanode_block_read_bytes_total").increment(bytes);
}

/// Counts deleted blocks.
pub(crate) fn blocks_deleted(count: u64) {
    counter!("datanode_blocks_deleted_total").increment(count);
}

/// Counts a stored block that was found damaged.
pub(crate) fn damage_found() {
    counter!("datanode_damage_found_total").increment(1);
}

/// Sets the number of disks out of service.
pub(crate) fn disks_failed(count: usize) {
    gauge!("datanode_disks_failed_count").set(count as f64);
}

/// Sets when a disk was last verified, what was repaired on it, and what deleted blocks still take.
pub(crate) fn disk(report: &DiskReport) {
    let set = |name, value: u64| gauge!(name, "disk" => report.path.clone()).set(value as f64);
    let scrub = &report.scrub;
    let verified_ms = scrub.completed.map_or(0, |pass| pass.started_ms);
    set("datanode_scrub_verified_timestamp_seconds", verified_ms / 1000);
    set("datanode_scrub_overdue", scrub.is_overdue.into());
    set("datanode_disk_repaired_blocks", scrub.repairs.blocks);
    set("datanode_disk_repaired_bytes", scrub.repairs.bytes);
    set("datanode_disk_unreclaimed_bytes", report.unreclaimed_bytes.unwrap_or(0));
}

/// Counts bytes of extents that the scrub has read.
pub(crate) fn scrub_read(bytes: u64) {
    counter!("datanode_scrub_read_bytes_total").increment(bytes);
}

/// Counts a replica that was rewritten, and the bytes that this freed.
pub(crate) fn rewrite_done(freed_bytes: u64) {
    counter!("datanode_rewrites_total").increment(1);
    counter!("datanode_rewrite_freed_bytes_total").increment(freed_bytes);
}

/// Sets the number of container replicas here and of the live bytes in them.
pub(crate) fn replicas(count: usize, used_bytes: u64) {
    gauge!("datanode_replicas_count").set(count as f64);
    gauge!("datanode_used_bytes").set(used_bytes as f64);
}

/// Counts pages found after a crash that are neither zero nor part of a block.
pub(crate) fn suspect_pages(count: u64) {
    counter!("datanode_suspect_pages_total").increment(count);
}

/// Counts a replica that was copied here and verified.
pub(crate) fn copy_done(bytes: u64) {
    counter!("datanode_copies_total").increment(1);
    counter!("datanode_copied_bytes_total").increment(bytes);
}

/// Counts a copy that failed.
pub(crate) fn copy_failed() {
    counter!("datanode_copies_failed_total").increment(1);
}

/// Counts blocks that a repair has made whole, and their bytes.
pub(crate) fn blocks_repaired(count: u64, bytes: u64) {
    counter!("datanode_blocks_repaired_total").increment(count);
    counter!("datanode_repaired_bytes_total").increment(bytes);
}
