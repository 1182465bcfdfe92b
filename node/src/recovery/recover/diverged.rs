//! The parts of a recovery that deal with replicas whose histories have diverged (`divergence`).

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use platform::fs;
use wire::cluster::recovery::LogPosition;

use super::sources::Remote;
use super::{GroupAssessment, Recovery, RecoveryOptions, RecoverySource};
use crate::config::{Config, Group};
use crate::disks::blocking::on_disk;
use crate::disks::list::{replica_dir, replicas_in};
use crate::identity::NodeIdentity;
use crate::recovery::outlines::{Outlines, describes, extents, fetch_outlines, has_changes_up_to};

/// Recovers from the replicas that a takeover has chosen because of these outlines. Both are given
/// by the group's name. Fails without changing anything if that could lose a change.
pub(in crate::recovery) async fn take_over(
    config: &Config,
    identity: Arc<NodeIdentity>,
    replicas: &BTreeMap<String, PathBuf>,
    outlines: &BTreeMap<String, Outlines>,
) -> anyhow::Result<()> {
    let groups = replicas.keys().filter_map(|name| Group::named(name));
    let om_group = groups.filter_map(Group::added).next().or(Some(Default::default()));
    let chosen = (replicas.clone(), outlines.clone());
    let sources = on_disk(move || sources_of(&chosen.0, &chosen.1)).await?;
    let options = RecoveryOptions { sources, is_only: true, lost: Vec::new(), om_group };

    let mut recovery = Recovery::assess_with(config.clone(), identity, options, false).await?;
    for assessment in &mut recovery.groups {
        let name = assessment.group.name();
        let plan = assessment.plan.as_ref().context("there is no plan")?;
        ensure!(plan.is_intact(), "the metadata of {name} is damaged");
        let remote = recovery.remote.as_ref();
        let outlines = match outlines.get(name) {
            Some(outlines) => {
                assessment.verify_unchanged(outlines, remote).map(|()| outlines.clone())
            }
            // An interrupted takeover has verified SCM, and then fenced its other replicas.
            None if assessment.is_fenced() => continue,
            // SCM has not stopped, so its other replicas may have continued without this one.
            None => assessment.current_outlines(remote).await,
        }?;
        assessment.verify_complete(&outlines)?;
        // These entries are given up knowingly, so a disk that names one is no cause for doubt.
        assessment.evidence.extend(outlines.into_iter().map(|(node, it)| (node, it.end)));
    }
    recovery.run(true, true).await.map(drop)
}

/// Returns the chosen replicas, and those that an interrupted takeover has begun to build from
/// them. Blocking.
fn sources_of(
    replicas: &BTreeMap<String, PathBuf>,
    outlines: &BTreeMap<String, Outlines>,
) -> anyhow::Result<Vec<RecoverySource>> {
    let mut dirs = BTreeSet::new();
    for (name, dir) in replicas {
        let disk = dir.parent().context("a replica has no disk")?;
        // The raft id of a recovered replica is the floor of its era, which exceeds all others.
        let old = outlines.get(name).into_iter().flatten();
        let highest = old.map(|(_, it)| it.raft_id).max().unwrap_or(0);
        let newer =
            replicas_in(disk)?.into_iter().filter(|it| it.0.name() == name && it.1 > highest);
        dirs.extend(newer.map(|(group, number)| replica_dir(disk, group, number)));
        dirs.extend(Some(dir.clone()).filter(|dir| fs::is_dir(dir)));
    }
    Ok(dirs.into_iter().map(|path| RecoverySource { path, file: None }).collect())
}

impl GroupAssessment {
    /// Returns whether the plan has the entry, or a recovery has accepted its loss.
    fn keeps(&self, at: LogPosition) -> bool {
        // An unfinished recovery has written its own position, which stands for no entry.
        let is_fence = at.era.floor > 0
            && at.leader == at.era.id
            && at.index == at.era.floor * consensus::ENTRIES_PER_MS;
        self.plan.as_ref().is_some_and(|it| is_fence || it.contains(at) || it.supersedes(at))
    }

    /// Returns whether a recovery has begun an era after that of the plan.
    fn is_fenced(&self) -> bool {
        self.evidence.iter().any(|(_, at)| at.era.floor > self.end().era.floor)
    }

    /// Fails unless the plan has every change that these replicas or a disk know of.
    fn verify_complete(&self, outlines: &Outlines) -> anyhow::Result<()> {
        let mut positions = extents(outlines).chain(self.evidence.iter().map(|(_, at)| *at));
        ensure!(
            positions.all(|at| has_changes_up_to(|it| self.keeps(it), outlines, at)),
            "the metadata of {} lacks changes that a disk knows of",
            self.group.name()
        );
        Ok(())
    }

    /// Returns the outlines of all replicas on the other nodes.
    async fn current_outlines(&self, remote: Option<&Remote>) -> anyhow::Result<Outlines> {
        let Some(remote) = remote else { return Ok(Outlines::new()) };
        let outlines = fetch_outlines(&remote.nodes, &remote.surveys, self.group).await;
        for (node, info) in remote.replicas(self.group) {
            let has_replied = outlines.iter().any(|(_, it)| it.raft_id == info.raft_id);
            ensure!(has_replied, "node {node} has not described its {}", self.group.name());
        }
        Ok(outlines)
    }

    /// Fails unless the replicas on the other nodes are still as `outlines` describes them.
    fn verify_unchanged(&self, outlines: &Outlines, remote: Option<&Remote>) -> anyhow::Result<()> {
        let name = self.group.name();
        let Some(remote) = remote else { return Ok(()) };
        for (node, _) in outlines.iter().filter(|(node, _)| *node != remote.nodes.own.name) {
            ensure!(remote.surveys.values().any(|it| it.node == *node), "node {node} is down");
        }
        for (node, info) in remote.replicas(self.group) {
            let is_unchanged = outlines.iter().any(|(_, it)| describes(it, info));
            ensure!(is_unchanged, "the metadata of {name} on node {node} has changed");
        }
        Ok(())
    }
}

impl Recovery {
    /// Returns the nodes whose OM replica has diverged from the plan by routine entries only. Their
    /// terms do not show which metadata is newer. Fails if one has diverged by a change.
    pub(super) async fn check_diverged(&self, remote: &Remote) -> anyhow::Result<BTreeSet<String>> {
        let om = &self.groups[0];
        let Some(plan) = om.plan.as_ref().filter(|_| om.to_fetch.is_none()) else {
            return Ok(BTreeSet::new());
        };
        let outlines = fetch_outlines(&remote.nodes, &remote.surveys, om.group).await;

        let mut diverged = BTreeSet::new();
        for (node, outline) in &outlines {
            // A replica whose log is merely behind or has an uncommitted tail shares the history.
            let survey = remote.surveys.values().find(|it| it.node == *node);
            let theirs = survey.into_iter().flat_map(|it| &it.of(om.group.name()).watermarks);
            let mut committed = theirs.map(|(_, at)| *at).filter(|at| outline.contains(*at));
            let has_forked = outline.end.era == plan.end().era
                && !outline.contains(plan.committed())
                && (committed.any(|at| plan.loses(at)) || outline.end.rank() > plan.end().rank());
            if !has_forked {
                continue;
            }

            let has_all = |at| has_changes_up_to(|it| om.keeps(it), &outlines, at);
            if !has_all(outline.end) || !has_all(outline.last_change) {
                bail!(
                    "the metadata has diverged after a rollback, and node {node} has changes that \
                     this one lacks. Nothing was changed. To keep those, start this node again, \
                     stop {node}, and run `ferrozone recover` there. To discard them and keep this \
                     node's metadata: {} --only {}",
                    self.base_command(),
                    self.target(om).path.display()
                );
            }
            diverged.insert(node.clone());
        }
        Ok(diverged)
    }
}
