//! Computes the number of disks, their raw capacity, and the *usable* capacity that remains for
//! objects after replication or erasure coding.
//!
//! Invariants:
//! * A file system counts once, even if several data directories are on it.
//! * If the stored data has more overhead than planned, new data is assumed to have that too, but
//!   only in proportion to what was measured. A few objects cannot change a large store's capacity.

use std::collections::BTreeMap;

use admin_api::{ClusterStatus, DiskTotals};
use wire::cluster::node::LivenessInfo;
use wire::limits::CHUNK_BYTES;
use wire::om::operator::OmOverview;
use wire::scm::operator::{DatanodeInfo, OperationalInfo, StoredData};
use wire::scm::{RawSpace, space_shares};
use wire::storage::block::Replication;
use wire::storage::domain::{DomainId, FailureDomain};
use wire::storage::erasure::ErasureCode;

use crate::status::tolerance::is_lone_server;

/// Bytes of data from which the measured ratio counts for the usable space. A few small objects say
/// nothing about what will be stored.
const MEASURED_BYTES_MIN: u64 = 16 << 20;
/// The measured ratio is assumed for at most this many times the raw space that is in use. So it
/// applies to the whole store once a tenth is used.
const EXTRAPOLATION_MAX: u64 = 10;

/// Capacity in bytes of object data, after the overhead of redundancy.
pub(crate) struct UsableSpace {
    pub(crate) capacity_bytes: u64,
    pub(crate) free_bytes: u64,
    /// The measured overhead, if the estimate is based on it.
    pub(crate) measured: Option<MeasuredRatio>,
}

#[derive(Clone, Copy)]
pub(crate) struct MeasuredRatio {
    /// Raw bytes per object byte.
    pub(crate) ratio: f64,
    /// The raw space in bytes for which it is assumed.
    pub(crate) raw_bytes: u64,
}

/// Returns the erasure code for new data.
pub(crate) fn active_code(status: &ClusterStatus) -> Option<ErasureCode> {
    let has_replicas = status.om.as_ref()?.default_replication == Replication::Three;
    status.coding.as_ref().filter(|coding| has_replicas && coding.hold.is_none())?.code
}

/// Returns how many disks there are, how many have failed, and the space of those that take writes.
pub(crate) fn disk_totals(status: &ClusterStatus) -> DiskTotals {
    // An unused disk counts once, whatever its datanode has last reported.
    let unused = status.disk_set.as_ref().map_or(&[][..], |set| &set.unused);
    let others = status.datanodes.iter().filter(|datanode| {
        datanode.operational != OperationalInfo::Decommissioned
            && unused.iter().all(|disk| disk.path != datanode.node)
    });
    let reported = others.clone().flat_map(|datanode| &datanode.disks);
    let failed = unused.len() + reported.clone().filter(|disk| disk.is_failed).count();
    // A new leader of SCM has no report from a node that is down.
    let unreported = others.filter(|datanode| datanode.disks.is_empty()).count();
    let count = match &status.disk_set {
        Some(set) if is_lone_server(status) => set.disks + set.metadata_dirs,
        _ => unused.len() + unreported + reported.count(),
    };

    let raw: RawSpace = domain_sizes(status, FailureDomain::Disk).into_iter().sum();
    DiskTotals {
        count: count.max(failed),
        failed,
        raw_bytes: raw.capacity_bytes,
        raw_free_bytes: raw.available_bytes,
    }
}

/// Returns the space of the working disks of each domain that takes writes.
pub(crate) fn domain_sizes(status: &ClusterStatus, kind: FailureDomain) -> Vec<RawSpace> {
    sizes_of(status, kind, takes_writes)
}

fn takes_writes(datanode: &DatanodeInfo) -> bool {
    datanode.liveness == LivenessInfo::Live && datanode.operational == OperationalInfo::InService
}

fn sizes_of(
    status: &ClusterStatus,
    kind: FailureDomain,
    is_included: fn(&DatanodeInfo) -> bool,
) -> Vec<RawSpace> {
    let disks = status.datanodes.iter().filter(|it| is_included(it)).flat_map(|info| {
        let domain =
            kind.of(info.datanode.id, info.owner, info.datanode.address.as_ref(), &info.rack);
        info.disks.iter().filter(|disk| !disk.is_failed).map(move |disk| (domain, disk))
    });
    let (domains, disks): (Vec<_>, Vec<_>) = disks.unzip();

    let mut sizes: BTreeMap<DomainId<'_>, Vec<RawSpace>> = BTreeMap::new();
    for (domain, share) in domains.into_iter().zip(space_shares(disks)) {
        sizes.entry(domain).or_default().push(share);
    }
    sizes.into_values().map(|shares| shares.into_iter().sum()).collect()
}

/// Returns the usable space if what is not coded has `replicas` in domains of this kind.
///
/// With too few domains new objects get fewer replicas, so more would fit. An outage must not look
/// like a gain, so the result is at most what it would be if all disks were back.
pub(crate) fn usable(status: &ClusterStatus, kind: FailureDomain, replicas: usize) -> UsableSpace {
    let now = usable_on(status, kind, replicas, takes_writes);
    let whole = usable_on(status, kind, replicas, |datanode| {
        !matches!(
            datanode.operational,
            OperationalInfo::Decommissioning | OperationalInfo::Decommissioned
        )
    });
    UsableSpace {
        capacity_bytes: now.capacity_bytes.min(whole.capacity_bytes),
        free_bytes: now.free_bytes.min(whole.free_bytes),
        ..now
    }
}

fn usable_on(
    status: &ClusterStatus,
    kind: FailureDomain,
    replicas: usize,
    is_included: fn(&DatanodeInfo) -> bool,
) -> UsableSpace {
    let [domains, disks] = [kind, FailureDomain::Disk].map(|it| sizes_of(status, it, is_included));
    let code = active_code(status);
    let planned_ratio = match code {
        Some(code) => f64::from(code.shards()) / f64::from(code.data()),
        None => replicas.min(domains.len()) as f64,
    };

    // Small objects, and those that are not coded yet, take more.
    let stored = || status.coding.iter().flat_map(|coding| &coding.stored);
    let data_bytes: u64 = stored().map(|stored| stored.data_bytes).sum();
    let raw_bytes: u64 = stored().map(|stored| stored.raw_bytes).sum();
    let total_bytes: u64 = disks.iter().map(|space| space.capacity_bytes).sum();
    let measured = (data_bytes >= MEASURED_BYTES_MIN)
        .then(|| MeasuredRatio {
            ratio: raw_bytes as f64 / data_bytes as f64,
            raw_bytes: raw_bytes.saturating_mul(EXTRAPOLATION_MAX).min(total_bytes),
        })
        .filter(|measured| measured.ratio > planned_ratio);
    let lost_share = measured.map_or(0.0, |MeasuredRatio { ratio, raw_bytes }| {
        (1.0 - planned_ratio / ratio) * raw_bytes as f64 / total_bytes.max(1) as f64
    });

    let usable = |bytes: fn(&RawSpace) -> u64| {
        let sizes = |of: &[RawSpace]| of.iter().map(bytes).collect();
        let planned = match code {
            // Each disk takes one shard of a container, and each domain as many as may be lost.
            Some(code) => {
                let shards = code.shards().into();
                let shard_bytes = usable_bytes(sizes(&domains), shards, code.parity().into());
                shard_bytes.min(usable_bytes(sizes(&disks), shards, 1)) * u64::from(code.data())
            }
            None => usable_bytes(sizes(&domains), replicas, 1),
        };
        planned.saturating_sub((planned as f64 * lost_share) as u64)
    };
    UsableSpace {
        capacity_bytes: usable(|space| space.capacity_bytes),
        free_bytes: usable(|space| space.available_bytes),
        measured,
    }
}

/// Returns how many bytes fit if each has `replicas`, of which one domain holds at most `per_domain`.
/// With too few domains there are fewer replicas. The others may be too small to match all of a
/// large domain.
fn usable_bytes(mut sizes: Vec<u64>, replicas: usize, per_domain: usize) -> u64 {
    sizes.sort_unstable_by(|a, b| b.cmp(a));
    let replicas = replicas.min(sizes.len() * per_domain);
    let without_largest =
        |count: usize| sizes[count..].iter().sum::<u64>() / (replicas - count * per_domain) as u64;
    (0..replicas.div_ceil(per_domain)).map(without_largest).min().unwrap_or(0)
}

/// Corrects SCM's estimate of the object bytes in erasure-coded containers.
///
/// SCM derives that estimate from the sizes of the shards. Parity is padded to whole checksum
/// chunks, so the estimate is too high. This function subtracts the difference to the total that OM
/// has recorded. OM's total is not exact either, because copied objects share blocks and deletions
/// take time. So the correction is capped at the largest possible padding.
pub(crate) fn subtract_padding(stored: &mut [StoredData], om: &OmOverview) {
    let padding_max = |stored: &StoredData| {
        let Some(code) = stored.replication.code() else { return 0 };
        let [data, parity, shards] = [code.data(), code.parity(), code.shards()].map(u64::from);
        // A parity piece is at most a chunk too long, and never longer than its block.
        let by_chunks = stored.blocks * CHUNK_BYTES as u64 * parity * data / shards;
        by_chunks.min(stored.data_bytes - stored.data_bytes / data * shards / (1 + parity))
    };

    let possible: u64 = stored.iter().map(padding_max).sum();
    let counted: u64 = stored.iter().map(|stored| stored.data_bytes).sum();
    let known = om.bytes + om.upload_bytes + om.snapshot_bytes + om.deletion_bytes;
    let padding = counted.saturating_sub(known);
    for stored in stored {
        let share = u128::from(padding.min(possible)) * u128::from(padding_max(stored));
        stored.data_bytes -= (share / u128::from(possible.max(1))) as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::tests::overview;
    use crate::status::tolerance::tests::stored;

    #[test]
    fn a_large_disk_counts_only_as_far_as_the_others_match_it() {
        assert_eq!(usable_bytes(vec![90; 4], 3, 1), 120);
        assert_eq!(usable_bytes(vec![10, 1000, 10], 3, 1), 10);
        assert_eq!(usable_bytes(vec![10, 1000, 10, 10], 3, 1), 15);
        assert_eq!(usable_bytes(vec![10, 1000], 3, 1), 10);
        assert_eq!(usable_bytes(vec![10, 1000], 1, 1), 1010);
        assert_eq!(usable_bytes(Vec::new(), 3, 1), 0);
    }

    #[test]
    fn only_what_rounding_explains_is_taken_out_of_the_data() {
        let data_bytes = |blocks, coded_bytes, om_bytes| {
            let coded = Replication::Coded("rs-4-2".parse().unwrap());
            let mut rows = [
                StoredData { data_bytes: 500, ..stored(Replication::Three) },
                StoredData { data_bytes: coded_bytes, blocks, ..stored(coded) },
            ];
            let om = OmOverview { bytes: om_bytes, deletion_bytes: 0, ..overview(1, None) };
            subtract_padding(&mut rows, &om);
            rows.map(|row| row.data_bytes)
        };

        assert_eq!(data_bytes(10, 3_400_000, 3_000_500), [500, 3_000_000]);
        assert_eq!(data_bytes(10, 3_400_000, 9_000_000), [500, 3_400_000], "shared blocks");
        assert_eq!(data_bytes(10, 3_400_000, 0), [500, 2_526_187], "all is deleted");
        assert_eq!(data_bytes(10, 2000, 0), [500, 1000], "each block is stored three times");
        assert_eq!(data_bytes(0, 0, 0), [500, 0]);
    }
}
