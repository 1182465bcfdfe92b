//! Faults of one disk, with its datanode and its voters, while the rest of its machine goes on.
//!
//! ```text
//!   errors, gone --- next probe ---+                     +-> the machine restarts with the disk
//!                                  +-> out of service ---+
//!   hangs ---------- dead_after ---+                     +-> an empty disk replaces it
//!     +-> goes on, if it is sooner
//! ```
//!
//! The code that watches real disks needs threads and files (`node::disk_set`), so these faults take
//! its steps. OM, SCM, the datanodes and the clients must cope with them.
//!
//! Invariants:
//! * A disk is replaced only when every container survives that: it has two replicas again after
//!   the last one, or a shard more than it needs beside those that may have rotted.
//!
//! Not here: which nodes share a disk or a machine (`cluster::machines`), the checks (`audit`).

use std::rc::Rc;
use std::time::Duration;

use client::service::call_scm;
use platform::node::{self, NodeIndex};
use platform::simulated::DiskFaults;
use rand::Rng;
use rand_chacha::ChaCha8Rng;
use wire::ids::DatanodeId;
use wire::operator::{ContainerHealth, DatanodeChange, ListDatanodes, ReplicaInfo, SetDatanode};

use super::{OPERATOR_TIMEOUT, members, restart};
use crate::cluster::CrashKind;
use crate::run::Run;
use crate::{audit, rot};

/// Time between two probes of a disk, in milliseconds.
const PROBE_INTERVAL_MS: u64 = 2000;
/// Maximum number of attempts to forget a datanode. SCM may have no leader for a while.
const FORGET_TRIES: usize = 100;

/// Lets reads, writes or syncs of a datanode's disk fail, or lets all its files vanish.
pub(super) async fn fail(
    run: &Rc<Run>,
    datanode: NodeIndex,
    pause: Duration,
    rng: &mut ChaCha8Rng,
) {
    let kinds = rng.random_range(0..8);
    let faults = DiskFaults {
        reads_fail: kinds & 1 != 0,
        writes_fail: kinds & 2 != 0,
        next_sync_fails: kinds & 4 != 0,
        ..DiskFaults::default()
    };
    run.trace.line(format!("the disk of {datanode} has {faults:?}, or is gone if it has none"));
    run.cluster.break_disk(datanode, faults, kinds == 0);

    tokio::time::sleep(Duration::from_millis(rng.random_range(0..PROBE_INTERVAL_MS))).await;
    give_up(run, datanode, pause, rng).await;
}

/// Lets the voters of a disk and the calls to its datanode hang. The datanode still answers pings
/// and sends heartbeats.
pub(super) async fn hang(
    run: &Rc<Run>,
    datanode: NodeIndex,
    pause: Duration,
    rng: &mut ChaCha8Rng,
) {
    let limit = Duration::from_millis(run.cluster.knobs().dead_silence_ms);
    let is_for_good = rng.random_ratio(1, 3);

    run.cluster.set_hanging(datanode, true);
    tokio::time::sleep(if is_for_good { limit } else { pause.min(limit) }).await;
    run.cluster.set_hanging(datanode, false);

    if is_for_good {
        run.cluster.break_disk(datanode, DiskFaults::default(), false);
        give_up(run, datanode, pause, rng).await;
    }
}

/// Takes a broken disk out of service. After `pause` it works again or is replaced.
async fn give_up(run: &Rc<Run>, datanode: NodeIndex, pause: Duration, rng: &mut ChaCha8Rng) {
    let cluster = &run.cluster;
    run.trace.line(format!("the disk of {datanode} is out of service"));
    if let Some(voters) = cluster.voters_beside(datanode) {
        cluster.end_alone(voters, CrashKind::PowerLost, rng.random());
    }
    if let Some(service) = cluster.datanode(datanode) {
        node::enter(Some(datanode), || service.fail_disk("its probe failed"));
    }

    tokio::time::sleep(pause).await;
    let may_be_lost = is_repaired(run).await;

    cluster.end_alone(datanode, CrashKind::PowerLost, rng.random());
    cluster.mend_disk(datanode);
    if may_be_lost && rng.random_ratio(2, 3) {
        replace(run, datanode, rng).await;
    } else {
        restart(run, &[datanode], CrashKind::Killed, Duration::from_secs(2), rng);
    }
}

/// Whether the loss of one more disk is within what the program promises to survive.
async fn is_repaired(run: &Rc<Run>) -> bool {
    let lost = run.cluster.lost_datanodes();
    if run.is_replacing() || lost.is_empty() {
        return !run.is_replacing();
    }

    let Ok(Ok(all)) = tokio::time::timeout(OPERATOR_TIMEOUT, audit::containers(run)).await else {
        return false;
    };
    all.iter().all(|container| {
        let left = audit::valid(container).filter(|replica| !lost.contains(&replica.datanode));
        let code = container.replication.code();
        let rotten = code.filter(|_| run.cluster.is_rotten(container.container));
        let rotten = rotten.map_or(0, |code| rot::rotten_shards_max(run, code));
        // A shard that was just rebuilt may still lack blocks.
        let is_complete = code.is_none() || !container.health.contains(&ContainerHealth::Unhealthy);
        container.replicas.is_empty()
            || (is_complete
                && ReplicaInfo::count_distinct(left) > container.replication.needed() + rotten)
    })
}

/// Puts an empty disk in the place of one that is out of service, while its machine runs.
async fn replace(run: &Rc<Run>, datanode: NodeIndex, rng: &mut ChaCha8Rng) {
    run.trace.line(format!("the disk of {datanode} is replaced"));
    if let Some(voters) = run.cluster.voters_beside(datanode) {
        members::replace_lost(run, voters, rng.random());
    }
    let lost = run.cluster.wipe_datanode(datanode);
    run.cluster.start(run, datanode).await;

    let Some(lost) = lost else { return };
    for _ in 0..FORGET_TRIES {
        if tokio::time::timeout(OPERATOR_TIMEOUT, forget(run, lost)).await == Ok(true) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(PROBE_INTERVAL_MS)).await;
    }
    run.violation(format!("SCM does not forget datanode {lost}, whose disk was replaced"));
}

/// Returns whether SCM no longer knows the datanode.
async fn forget(run: &Run, datanode: DatanodeId) -> bool {
    let scm = run.cluster.scm();
    let Ok(known) = call_scm(&*scm, ListDatanodes {}).await else { return false };
    let request = SetDatanode { datanode, change: DatanodeChange::Forget, force: true };
    known.iter().all(|info| info.datanode.id != datanode) || call_scm(&*scm, request).await.is_ok()
}
