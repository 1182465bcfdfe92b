//! Checks that blocks are spread over failure domains, in stores whose machines have several disks.
//!
//! The domain is the machine if there are three or more, and the disk otherwise.
//!
//! * [`watch`]: before a block with three replicas is committed, two domains have told its writer
//!   that it is durable.
//! * [`spread`]: after the faults, no domain has two VALID replicas of a container, or more shards
//!   than may be lost.
//!
//! Not here: whether a datanode keeps what it has acknowledged (`audit`).

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use rpc::service::call_scm;
use wire::ids::{BlockId, ContainerId};
use wire::scm::operator::GetScmOverview;
use wire::storage::domain::FailureDomain;

use crate::inspect::{containers, owned, valid};
use crate::run::Run;
use crate::shape::DiskSlot;

/// How often new blocks are checked. A block that is freed sooner may be missed.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of seconds until all machines of a new cluster have registered.
const START_SECONDS_MAX: u32 = 60;
/// How long SCM may take to close a misplaced container.
const CLOSING_TIME: Duration = Duration::from_secs(5);

/// Returns a disk that stands for the domain of `disk`.
fn domain_of(run: &Run, disk: DiskSlot) -> DiskSlot {
    if run.cluster.shape.is_cluster() { DiskSlot { number: 0, ..disk } } else { disk }
}

/// Waits until SCM counts machines as failure domains, if there are enough of them, and has closed
/// the containers that it opened before.
pub(crate) async fn wait_until_in_force(run: &Run) {
    let shape = &run.cluster.shape;
    if shape.nodes.len() - shape.late_nodes.len() < 3 {
        return;
    }
    for _ in 0..START_SECONDS_MAX {
        let overview = call_scm(run.cluster.registry(), GetScmOverview {}).await;
        if overview.is_ok_and(|overview| overview.failure_domain == FailureDomain::Node) {
            return tokio::time::sleep(CLOSING_TIME).await;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    run.violation("the failure domain did not rise to the node".to_owned());
}

/// Watches that every block in the block table was durable in two domains. In these runs all blocks
/// have three replicas or a code.
pub(crate) async fn watch(run: Rc<Run>) {
    // A commit may come long after the write, so a container is checked as long as the load runs.
    while !run.has_failed() && !run.is_load_over.get() {
        tokio::time::sleep(WATCH_INTERVAL).await;
        let written: BTreeSet<ContainerId> =
            run.cluster.log.receipts.lock().keys().map(|block| block.container).collect();
        for container in written {
            let Ok(owned) = owned(&run, container).await else { break };
            for local in owned.blocks.into_keys() {
                let block = BlockId { container, local };
                let disks =
                    run.cluster.log.receipts.lock().get(&block).cloned().unwrap_or_default();
                let domains: BTreeSet<_> = disks.iter().map(|at| domain_of(&run, *at)).collect();
                if domains.len() < 2 {
                    run.violation(format!(
                        "block {block} was committed in one failure domain, on the disks {disks:?}"
                    ));
                    return;
                }
            }
        }
    }
}

/// Checks that the VALID replicas of each container are in different domains, and that no domain
/// has more of its shards than may be lost.
pub(crate) async fn spread(run: Rc<Run>) -> Result<(), String> {
    let all = containers(&run).await?;
    for container in &all {
        let allowed = container.replication.code().map_or(1, |code| usize::from(code.parity()));
        let mut by_domain: BTreeMap<DiskSlot, Vec<DiskSlot>> = BTreeMap::new();
        for replica in valid(container) {
            let Some(disk) = run.cluster.registry().home_of(replica.datanode) else {
                return Err(format!("a replica is on a disk that was replaced: {container:?}"));
            };
            let disks = by_domain.entry(domain_of(&run, disk)).or_default();
            disks.push(disk);
            if disks.len() > allowed {
                return Err(format!("the disks {disks:?} of one domain have {container:?}"));
            }
        }
    }
    Ok(())
}
