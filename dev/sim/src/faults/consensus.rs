//! Faults that test one question of consensus each, at moments that chance alone seldom brings
//! together.
//!
//! ```text
//!   lose_commit_index  the leader acknowledges a write, and is cut off before its peers learn that
//!                      it was committed
//!                        -> does the next leader answer before it knows?
//!                        -> does a follower answer at all?
//!   die_at_snapshot    a replica falls behind what the logs hold, votes, gets a snapshot, and dies
//!                      while it installs it
//!                        -> does it still know its vote?
//!   read_at_old_leader the leader freezes, its successor acknowledges a write, and a read of that
//!                      key reaches the old leader as it wakes
//!                        -> does it answer without asking a quorum?
//! ```
//!
//! Not here: when they come (`faults`).

use std::rc::Rc;
use std::time::Duration;

use platform::node::{self, NodeIndex};
use rand::Rng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand_chacha::ChaCha8Rng;

use super::{cut_both, heal_after};
use crate::cluster::CrashKind;
use crate::gateway::RequestOptions;
use crate::run::Run;
use crate::workload::perform;
use checker::{Condition, OpRequest};

/// Minimum number of meta nodes for these faults. One of them may then be missing.
const METAS_MIN: usize = 3;
/// Number of clients that write nothing but log entries.
const FLOODERS: usize = 6;
/// Maximum number of entries that each of them writes.
const FLOOD_MAX: usize = 400;
/// Entries that the logs have not dropped after this long are kept for good.
const COMPACTION_TIMEOUT: Duration = Duration::from_secs(30);
/// How often the logs are checked meanwhile.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Cuts the leader off while its last messages are on their way. Its peers hold what it
/// acknowledged, but do not know that it was committed. So a peer that answers from what it has
/// applied gives a stale answer. Clients read more than they write.
pub(super) async fn lose_commit_index(run: &Rc<Run>, rng: &mut ChaCha8Rng) {
    let cluster = &run.cluster;
    let Some((leader, peers)) = leader_and_peers(run).await else { return };

    delay_meta_links(run, 20..150, rng);
    run.set_busy(true);
    tokio::time::sleep(Duration::from_millis(rng.random_range(500..2500))).await;

    run.set_read_heavy(true);
    for peer in &peers {
        cluster.network.sever(leader, *peer);
        cluster.network.sever(*peer, leader);
    }

    let mut ended = None;
    match rng.random_range(0..3) {
        0 => {
            cluster.end(leader, CrashKind::Killed, rng.random());
            ended = Some(leader);
        }
        1 => cut_both(run, &cluster.gateway_nodes(), &[leader]),
        // Clients go on asking the old leader, which does not know that it was deposed.
        _ => {}
    }

    tokio::time::sleep(Duration::from_millis(rng.random_range(2500..6000))).await;
    heal_after(run, Duration::ZERO).await;
    if let Some(ended) = ended {
        cluster.start(run, ended).await;
    }
    tokio::time::sleep(Duration::from_millis(500)).await;
    run.set_read_heavy(false);
    run.set_busy(false);
}

/// Cuts a follower off until the logs of the others have dropped what it lacks. It returns at the
/// moment when the leader is lost, so that its vote counts. The new leader sends it a snapshot, and
/// it dies while it installs that.
pub(super) async fn die_at_snapshot(run: &Rc<Run>, rng: &mut ChaCha8Rng) {
    let cluster = &run.cluster;
    let Some((leader, peers)) = leader_and_peers(run).await else { return };
    let Some(behind) = peers.choose(rng).copied() else { return };
    let others: Vec<NodeIndex> =
        cluster.metas().into_iter().filter(|other| *other != behind).collect();

    cut_both(run, &[behind], &others);
    let is_compacted = flood_until_compacted(run, behind, &others).await;
    cluster.network.heal();
    if !is_compacted {
        run.trace.line(format!("the logs still hold what {behind} lacks"));
        return;
    }

    delay_meta_links(run, 40..100, rng);
    for other in cluster.nodes() {
        cluster.network.sever(leader, other);
        cluster.network.sever(other, leader);
    }

    let steps = [
        "consensus_snapshot_log_reset",
        "consensus_snapshot_log_reset",
        "consensus_snapshot_renamed",
    ];
    run.world.die_at(steps.choose(rng).map(|step| (*step, 0)));
    tokio::time::sleep(Duration::from_millis(rng.random_range(4000..9000))).await;
    run.world.die_at(None);
    heal_after(run, Duration::ZERO).await;
}

/// Freezes the leader until its successor has acknowledged a write. A gateway that reaches only the
/// old leader then reads that key, and the old leader wakes with the read waiting for it.
pub(super) async fn read_at_old_leader(run: &Rc<Run>, rng: &mut ChaCha8Rng) {
    let Some((leader, peers)) = leader_and_peers(run).await else { return };
    let mut gateways = run.cluster.gateways();
    gateways.shuffle(rng);
    let (Some(reader), Some(writer)) = (gateways.pop(), gateways.pop()) else { return };

    cut_both(run, &[leader, reader.0], &peers);
    node::pause(leader);
    let key = run.plan.flood_key();
    let write = OpRequest::Put { key, condition: Condition::None, bytes: 0, by_upload: false };
    perform(run, writer.0, writer.1, write, RequestOptions::default()).await;

    let read = perform(run, reader.0, reader.1, OpRequest::Get { key }, RequestOptions::default());
    let asleep = Duration::from_millis(rng.random_range(0..2000));
    let wake = async {
        tokio::time::sleep(asleep).await;
        node::resume(leader);
        heal_after(run, Duration::from_secs(2)).await;
    };
    tokio::join!(read, wake);
}

async fn leader_and_peers(run: &Run) -> Option<(NodeIndex, Vec<NodeIndex>)> {
    let metas = run.cluster.metas();
    if metas.len() < METAS_MIN {
        return None;
    }
    let leader = run.cluster.leader("om").await?;
    run.trace.line(format!("the leader of om is {leader}"));
    Some((leader, metas.into_iter().filter(|peer| *peer != leader).collect()))
}

/// Delays messages between the meta nodes, but not those to and from other nodes.
fn delay_meta_links(run: &Run, millis: std::ops::Range<u64>, rng: &mut ChaCha8Rng) {
    let metas = run.cluster.metas();
    let link_delay = Duration::from_millis(rng.random_range(millis));
    for (from, to) in metas.iter().flat_map(|from| metas.iter().map(move |to| (*from, *to))) {
        if from != to {
            run.cluster.network.delay_link(
                from,
                to,
                link_delay.mul_f64(rng.random_range(0.5..1.0)),
            );
        }
    }
}

/// Writes until no other log holds what `behind` lacks. Returns whether that was reached.
async fn flood_until_compacted(run: &Rc<Run>, behind: NodeIndex, others: &[NodeIndex]) -> bool {
    let flooders: Vec<_> =
        (0..FLOODERS).map(|number| tokio::task::spawn_local(flood(run.clone(), number))).collect();

    let until_ms = run.world.elapsed_ms() + COMPACTION_TIMEOUT.as_millis() as u64;
    let mut is_compacted = false;
    while !is_compacted && run.world.elapsed_ms() < until_ms && !run.is_load_over() {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Some(lagging) = run.cluster.group_of("om", behind).await else { continue };
        is_compacted = true;
        for other in others {
            let info = run.cluster.group_of("om", *other).await;
            is_compacted &=
                info.is_some_and(|info| info.log_first_index > lagging.log_last_index + 1);
        }
    }

    for flooder in flooders {
        flooder.abort();
    }
    is_compacted
}

/// Writes empty objects, which are nothing but log entries.
async fn flood(run: Rc<Run>, number: usize) {
    let key = run.plan.flood_key();
    for _ in 0..FLOOD_MAX {
        let up = run.cluster.gateways();
        let Some((index, gateway)) = up.get(number % up.len().max(1)).cloned() else { return };
        let request =
            OpRequest::Put { key, condition: Condition::None, bytes: 0, by_upload: false };
        // If this task is stopped here, the operation stays unanswered.
        perform(&run, index, gateway, request, RequestOptions::default()).await;
    }
}
