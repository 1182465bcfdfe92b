//! Continues with the replica that has every change, when a rollback has made histories diverge.
//!
//! # The problem
//!
//! Three voters are restored from images of different moments, and the two older ones start first.
//! They have no evidence of a loss, so they elect a leader, which logs a few entries:
//!
//! ```text
//!  ..1000 (image of A) ..1100 (image of B) --+-- term 5: 1101..1500    C: writes of clients
//!                                            +-- term 6: 1101..1104    A and B: routine entries
//! ```
//!
//! Then C starts. A and B lack its entries, so they stop (`rollback`). But C cannot lead either: it
//! lacks entries that they have committed, and its log loses every election to their higher term.
//!
//! # The solution
//!
//! Raft cannot take back committed entries, but a recovery can. An entry is *routine* if no client
//! or operator has asked for it, like a leader's ID or a lease. A replica is *complete* if all
//! entries that it lacks are routine. The node with complete replicas runs a recovery from them
//! automatically, a *takeover*. The others are fenced, set their replicas aside, and rejoin.
//!
//! 1. While a group is stopped, each node with a replica collects an *outline* of every replica's
//!    history. All nodes choose the same *successor* from them (`outlines`).
//! 2. The successor writes the outlines to a file and restarts, because a recovery needs its disks.
//! 3. The start finds the file, verifies the choice against the disks and the other nodes, and
//!    recovers (`recover::diverged`). Nothing is lost, so the store opens and deletion continues.
//!
//! SCM and OM group 0 are recovered together. If only SCM has diverged, the nodes first *suspend*
//! group 0, so that it acknowledges no write during the takeover.
//!
//! Invariants:
//! * No change is discarded. If both histories have one, or a watermark names an entry that no
//!   replica has, the group stays stopped until the operator recovers it.
//! * Every voter must respond. So no absent voter has other changes, and no two nodes take over at
//!   the same time, because a node does not respond during its takeover.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;
use platform::fs;
use serde::{Deserialize, Serialize};
use wire::clock::{self, UnixMs};
use wire::cluster::group::GroupInfo;

use super::outlines::{
    Outlines, complete_replicas, describes, fetch_outlines, has_all_voters, is_settled, is_stopped,
    successor,
};
use super::recover::take_over;
use crate::cluster::peers::NodeSurveys;
use crate::config::{Config, Group};
use crate::context::NodeContext;
use crate::disks::blocking::{on_disk, on_each};
use crate::disks::discovery::DiscoveredDisks;
use crate::files::{read_json, write_json};
use crate::identity::NodeIdentity;
use crate::replicas::Replicas;

/// The file with a `Takeover`, on the disk of the successor's OM replica.
const TAKEOVER_NAME: &str = "takeover.json";
/// Maximum number of takeovers from the same outlines. Each restarts the node.
const ATTEMPTS_MAX: u32 = 3;
/// Minimum time from a failed takeover to the next, in milliseconds.
const RETRY_MS: u64 = 30_000;

/// The result of a check that did not restart the process.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Resolution {
    /// This node will not take over.
    NotHere,
    /// A takeover is possible once the other group of the era has stopped or has settled.
    Pending,
}

/// A takeover that the next start is to run, or that has failed.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Takeover {
    /// The directory of the replica to continue, by the group's name.
    replicas: BTreeMap<String, PathBuf>,
    /// By the group's name. SCM is missing if it has not stopped.
    outlines: BTreeMap<String, Outlines>,
    /// The number of the attempt, from 1.
    attempt: u32,
    /// When it failed, or `None` if it has yet to run.
    failed_ms: Option<UnixMs>,
    #[serde(skip)]
    file: PathBuf,
}

/// The running replicas of one group, as a node sees them.
struct GroupView {
    group: Group,
    infos: Vec<GroupInfo>,
    /// The outlines, and the complete replicas among them. Both are empty unless the group has
    /// stopped and all its voters have responded.
    outlines: Outlines,
    complete: Outlines,
}

/// Checks whether the groups of `om`'s era have diverged. Restarts the process if this node is to
/// take over. `surveys` has the recent responses of the other nodes.
pub(crate) async fn resolve(
    node: &NodeContext,
    replicas: &Replicas,
    om: Group,
    surveys: &NodeSurveys,
) -> Resolution {
    if replicas.of(om).is_empty() {
        return Resolution::NotHere;
    }
    let mut views = Vec::new();
    for group in om.of_same_era() {
        views.push(GroupView::collect(node, replicas, group, surveys).await);
    }

    if let [first, scm] = &views[..] {
        let known = node.watermarks.known(om);
        if !scm.complete.is_empty() {
            let mut conflicts = scm.infos.iter().map(|it| it.recovery.conflicts.clone());
            known.set_suspended(conflicts.find(|it| !it.is_empty()).unwrap_or_default());
        } else if is_settled(&scm.infos) {
            known.set_suspended(Vec::new());
        }

        let is_waiting = match (first.complete.is_empty(), scm.complete.is_empty()) {
            (true, false) => !is_stopped(&first.infos),
            (false, true) => !is_stopped(&scm.infos) && !is_settled(&scm.infos),
            _ => false,
        };
        if is_waiting {
            return Resolution::Pending;
        }
    }

    if let Some(takeover) = plan_takeover(node, replicas, &views)
        && let Err(error) = takeover.begin().await
    {
        tracing::warn!(why = format!("{error:#}"), "could not continue with the newest metadata");
    }
    Resolution::NotHere
}

/// Returns the takeover, if this node is the successor.
fn plan_takeover(node: &NodeContext, replicas: &Replicas, views: &[GroupView]) -> Option<Takeover> {
    // Any replica of an SCM that runs will do.
    let is_judged = |view: &&GroupView| view.group != Group::Scm || !is_settled(&view.infos);
    let judged = Vec::from_iter(views.iter().filter(is_judged));
    let own = &node.config.node.name;
    let candidates = Vec::from_iter(judged.iter().map(|view| &view.complete));
    successor(&candidates).filter(|name| name == own)?;

    let mut chosen = BTreeMap::new();
    for view in views {
        let local = replicas.of(view.group).all();
        let usable = view.infos.iter().filter(|info| {
            let is_complete = view.complete.iter().any(|(_, it)| it.raft_id == info.raft_id);
            local.contains_key(&info.raft_id) && (is_complete || !is_judged(&view))
        });
        let best = usable.max_by_key(|info| info.log_last_index)?;
        chosen.insert(view.group, local[&best.raft_id].clone());
    }

    let file = chosen[&views[0].group].disk.path.join(TAKEOVER_NAME);
    Some(Takeover {
        replicas: chosen.iter().map(|(at, it)| (at.name().to_owned(), it.dir.clone())).collect(),
        outlines: judged
            .iter()
            .map(|it| (it.group.name().to_owned(), it.outlines.clone()))
            .collect(),
        attempt: 1,
        failed_ms: None,
        file,
    })
}

impl GroupView {
    async fn collect(
        node: &NodeContext,
        replicas: &Replicas,
        group: Group,
        surveys: &NodeSurveys,
    ) -> Self {
        let voters = replicas.of(group);
        let mut infos = Vec::from_iter(voters.all().values().filter_map(|replica| replica.info()));
        infos.extend(surveys.values().flat_map(|it| it.of(group.name()).replicas.clone()));
        let mut view = Self { group, infos, outlines: Vec::new(), complete: Vec::new() };
        if !is_stopped(&view.infos) || !has_all_voters(&view.infos) {
            return view;
        }

        let own = voters.outlines().await.into_iter();
        let mut outlines = Vec::from_iter(own.map(|it| (node.config.node.name.clone(), it)));
        if let Some(nodes) = &node.links.nodes {
            outlines.extend(fetch_outlines(nodes, surveys, group).await);
        }
        outlines.sort_by_key(|(_, it)| it.raft_id);

        let is_outlined = |info| outlines.iter().any(|(_, it)| describes(it, info));
        if view.infos.iter().all(is_outlined) && view.infos.len() == outlines.len() {
            let known = Vec::from_iter(node.watermarks.known(group).all().iter().map(|it| it.1));
            view.complete = complete_replicas(&outlines, &known);
            view.outlines = outlines;
        }
        view
    }
}

impl Takeover {
    /// Writes the file and restarts the process, unless earlier attempts forbid another one now.
    async fn begin(mut self) -> anyhow::Result<()> {
        let write = move || {
            // A damaged file is replaced.
            if let Some(last) = read_json::<Self>(&self.file).unwrap_or_default() {
                if last.outlines == self.outlines {
                    self.attempt += last.attempt;
                }
                let is_recent = |failed_ms| clock::now_ms().abs_diff(failed_ms) < RETRY_MS;
                if self.attempt > ATTEMPTS_MAX || last.failed_ms.is_some_and(is_recent) {
                    return Ok(false);
                }
            }
            write_json(&self.file, &self).map(|()| true)
        };
        if on_disk(write).await? {
            let why = "the metadata has diverged after a rollback, and this node has every change";
            tracing::warn!("{why}. It restarts to continue with its copy");
            platform::abort::restart(why);
        }
        Ok(())
    }

    /// Returns the takeover that the last process has asked for, if any.
    pub(crate) async fn pending(discovered: &DiscoveredDisks) -> Option<Self> {
        let read = |disk: PathBuf| {
            let file = disk.join(TAKEOVER_NAME);
            (disk, move || Ok(read_json(&file)?.map(|found| Self { file, ..found })))
        };
        let disks = Vec::from_iter(discovered.inventory.keys().cloned());
        let found = on_each(disks.into_iter().map(read), &mut BTreeMap::new()).await;
        found.into_iter().flatten().find(|it| it.failed_ms.is_none())
    }

    /// Runs the recovery. If that fails, the node starts with the group still stopped. After a
    /// crash, the next start runs it again.
    pub(crate) async fn run(mut self, config: &Config, identity: &Arc<NodeIdentity>) {
        match take_over(config, identity.clone(), &self.replicas, &self.outlines).await {
            Ok(()) => tracing::warn!(
                "continuing with the metadata that has every change. The other replicas were \
                 rolled back, and are replaced. Nothing is lost"
            ),
            Err(error) => {
                tracing::error!(
                    why = format!("{error:#}"),
                    "could not continue with the newest metadata. If the store stays stopped, stop \
                     this node and run: {}",
                    config.recover_command()
                );
                self.failed_ms = Some(clock::now_ms());
            }
        }

        let record = move || match self.failed_ms {
            Some(_) => write_json(&self.file, &self),
            None => {
                fs::current().remove_file(&self.file).context("remove the file")?;
                let disk = self.file.parent().context("the file is on no disk")?;
                fs::current().sync_dir(disk).context("sync its directory")
            }
        };
        // If the file stays as it is, the next start verifies the takeover again.
        if let Err(error) = on_disk(record).await {
            tracing::warn!(why = format!("{error:#}"), "could not update {TAKEOVER_NAME}");
        }
    }
}
