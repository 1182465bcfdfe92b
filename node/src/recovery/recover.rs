//! `ferrozone recover`: rebuilds a Raft group from whatever metadata survives
//! (docs/guides/recovery.md).
//!
//! Raft cannot continue once a majority of the voters is lost, and a group whose metadata was
//! rolled back does not serve (`rollback`). Promoting an arbitrary survivor would be unsafe.
//! Another disk may hold newer entries, missing voters may return and elect a second leader, and
//! ids that were issued by the lost entries would be issued again.
//!
//! A recovery therefore runs on a stopped node, in these steps:
//!
//! 1. **Assess** (`sources`). Lock the node's disks, read every replica and backup on them and in
//!    the files that the operator specified, and query the other nodes. Choose the source whose
//!    history reaches furthest. Fail if histories have diverged, or if a voter on another node has
//!    newer entries, because the command should then run there. `--only` restricts the choice to
//!    the specified sources, even if newer ones exist.
//! 2. **Report** (`report`). Compare that source with the *watermarks*, the committed log positions
//!    that each disk has recorded. A watermark beyond the source proves that entries are lost. The
//!    operator must accept the report, and declare permanently lost (`--lost`) each unreachable
//!    node that had a voter.
//! 3. **Fetch** (`execute`). If another node has a newer *automatic backup* (a snapshot and log
//!    that follow the group without voting), copy it and assess again.
//! 4. **Fence.** Start a new *era*, an epoch of the group's history. All ids that it issues are
//!    higher than those of earlier eras, so none is reused. Write a watermark of the new era to
//!    every reachable disk and node. An old voter that sees this watermark can no longer become
//!    leader.
//! 5. **Rebuild.** Create one voter of each group from the chosen source, and *quarantine* the
//!    group's other metadata on this node by moving it to `replaced-*` directories. After the
//!    restart, other nodes rejoin as learners.
//!
//! For example, node1, node2 and node3 have the voters, and the last two are destroyed:
//!
//! ```text
//! node1   voter              log ends at index 1480
//! node4   automatic backup   ends at index 1495
//! node5   watermark              index 1500 was committed
//! ```
//!
//! Run on node1, the command fetches node4's backup and reports that at least 5 entries are lost.
//! It requires `--lost node2 --lost node3`, fences node4 and node5, and makes node1 the only voter.
//!
//! Lost entries may have revoked access keys or set object locks. So by default the store admits
//! only the root user until `recover --open`, and suspends all block deletion and lifecycle rules
//! until `recover --confirm`.
//!
//! One invocation recovers either SCM together with OM group 0, or one of the other OM groups while
//! the rest keep serving.
//!
//! Invariants:
//! * Nothing is written before [`Recovery::run`] or [`Recovery::fetch`].
//! * No source is deleted, but the chosen state file may be moved into the new voter. After a crash
//!   at any step, the next assessment finds everything that this one used.

mod diverged;
mod execute;
mod report;
mod sources;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::bail;
use consensus::{PreservedRow, RecoveryPlan, RecoveryPlanner};
use platform::disk::BlockFile;
use wire::clock::UnixMs;
use wire::cluster::recovery::{CommitWatermark, LogPosition, NamedPosition};
use wire::host::HostPort;
use wire::ids::OmGroupId;

pub(super) use self::diverged::take_over;
use self::sources::{LocalDisks, Remote};
use crate::config::{Config, Group};
use crate::disks::watermarks::recovered_separately;
use crate::identity::NodeIdentity;

/// A source of metadata: a backup file, a directory, or the name of a disk on another node.
#[derive(Clone)]
pub struct RecoverySource {
    /// The path or disk name as the operator specified it.
    pub path: PathBuf,
    /// The open file, or `None` if the source is not a file.
    pub file: Option<Arc<dyn BlockFile>>,
}

/// The options of `ferrozone recover`.
#[derive(Clone, Default)]
pub struct RecoveryOptions {
    /// Sources in addition to the node's disks (`--from` or `--only`).
    pub sources: Vec<RecoverySource>,
    /// Whether to recover from `sources` alone, even if the disks have newer metadata (`--only`).
    pub is_only: bool,
    /// The disks or nodes that the operator declares lost.
    pub lost: Vec<String>,
    /// The OM group to recover. If `None`, it is inferred from the sources, the local disks or the
    /// other nodes.
    pub om_group: Option<OmGroupId>,
}

/// The error returned when a running server holds the node's directories or its internal port.
#[derive(Debug, thiserror::Error)]
#[error("{0} is in use. Stop the server before you recover it; nothing was changed")]
pub struct StoreInUse(String);

/// The sources found for one group, and the plan for recovering it.
struct GroupAssessment {
    group: Group,
    planner: RecoveryPlanner,
    /// `None` if only another node has a source.
    plan: Option<RecoveryPlan>,
    /// A newer backup on another node: its address, disk, last position and time.
    to_fetch: Option<(HostPort, String, LogPosition, UnixMs)>,
    /// With `--only`, a backup on another node that is fetched for its encryption keys alone.
    with_keys: Option<(HostPort, String, LogPosition, UnixMs)>,
    /// The encryption keys from all sources, including those that are not recovered.
    preserved: Vec<PreservedRow>,
    /// All positions that are known to have been committed.
    evidence: Vec<NamedPosition>,
    /// Whether the group can elect a leader that has every position in `evidence`.
    can_start: bool,
}

/// A recovery that has been assessed but not yet run. It holds the node's directory locks.
pub struct Recovery {
    config: Config,
    identity: Arc<NodeIdentity>,
    options: RecoveryOptions,
    local: LocalDisks,
    remote: Option<Remote>,
    /// The OM group, and then SCM if that is group 0.
    groups: Vec<GroupAssessment>,
    /// The absent disks or nodes, which may have newer metadata.
    absent: BTreeSet<String>,
}

impl Recovery {
    /// Plans a recovery without writing anything. Locks the stopped node's disks, searches them and
    /// `options.sources` for replicas and backups of the groups to recover, and asks the other
    /// nodes what metadata they hold.
    ///
    /// # Errors
    /// [`StoreInUse`] if a server is running on these disks, or a message that explains why the
    /// store cannot be recovered here and what to do.
    pub async fn assess(mut config: Config, options: RecoveryOptions) -> anyhow::Result<Self> {
        let identity = crate::cluster::join::prepare(&mut config, &Default::default()).await?;
        Self::assess_with(config, identity.into(), options, true).await
    }

    async fn assess_with(
        config: Config,
        identity: Arc<NodeIdentity>,
        options: RecoveryOptions,
        may_fetch: bool,
    ) -> anyhow::Result<Self> {
        let local = LocalDisks::lock(&config).await?;
        let remote = Remote::survey(&config, &identity, &local.cluster).await?;
        let om = sources::choose_group(&config, &options, &local, remote.as_ref())?;
        // A later assessment and the printed commands must mean the same group.
        let options = RecoveryOptions { om_group: om.added().or(options.om_group), ..options };
        let mut recovery = Self {
            config,
            identity,
            options,
            local,
            remote,
            groups: Vec::new(),
            absent: BTreeSet::new(),
        };
        for group in om.of_same_era() {
            let assessment = recovery.assess_group(group, may_fetch).await?;
            recovery.groups.push(assessment);
        }

        recovery.absent = recovery.find_absent();
        // Accept unknown names, because the cluster may have had members that this metadata lacks.
        let is_present = |name: &&String| match &recovery.remote {
            Some(remote) => remote.surveys.values().any(|it| it.node == **name),
            None => !recovery.absent.contains(*name),
        };
        if let Some(name) = recovery.options.lost.iter().find(is_present) {
            bail!(
                "{name} is not absent, so it cannot be declared lost. {}",
                recovery.absent_text()
            );
        }
        if recovery.is_needed() {
            recovery.reject_if_better_elsewhere().await?;
            recovery.check_space().await?;
        }
        Ok(recovery)
    }

    async fn assess_group(&self, group: Group, may_fetch: bool) -> anyhow::Result<GroupAssessment> {
        let (all, chosen) =
            sources::read(group, &self.local, self.remote.as_ref(), &self.options).await?;
        let mut evidence = self.watermark_positions(group);
        evidence
            .extend(all.plans().iter().map(|plan| (plan.source().to_owned(), plan.committed())));

        let mut preserved = all.preserved();
        preserved.extend(chosen.iter().flat_map(RecoveryPlanner::preserved));
        let mut with_keys = None;
        if group == Group::OM {
            preserved.extend(sources::keys_in_archives(&self.config, &self.local).await?);
            let newest = all.plans().first().map(|plan| plan.end().rank());
            let remote = self.remote.iter().filter(|_| may_fetch && self.options.is_only);
            let backups = remote.flat_map(|it| it.backups(group, &RecoveryOptions::default()));
            with_keys =
                backups.filter(|it| Some(it.2.rank()) > newest).max_by_key(|it| it.2.rank());
        }

        let planner = chosen.unwrap_or(all);
        let plans = planner.plans();
        let plan = plans.first().cloned();
        let backups = self.remote.iter().flat_map(|remote| remote.backups(group, &self.options));
        let backups: Vec<_> = backups.filter(|_| may_fetch).collect();

        // A source with committed entries that the best plan lacks belongs to a diverged history.
        let is_ahead = |end: &LogPosition| {
            plan.as_ref().is_none_or(|plan| {
                !plan.contains(*end) && plan.end().era == end.era && plan.end().rank() < end.rank()
            })
        };
        let to_fetch =
            backups.iter().filter(|it| is_ahead(&it.2)).max_by_key(|it| it.2.rank()).cloned();
        if let Some(best) = plan.as_ref().filter(|_| to_fetch.is_none()) {
            // A copy that predates an earlier recovery may be specified for its encryption keys.
            let is_known =
                |end| best.contains(end) || (self.options.is_only && best.supersedes(end));
            let local = plans.iter().filter(|other| !is_known(other.committed()));
            let local = local.map(|other| (other.source().to_owned(), planner.time_of(other)));
            let remote = backups.iter().filter(|it| best.loses(it.2) && !best.supersedes(it.2));
            let forks: Vec<_> = local.chain(remote.map(|it| (it.1.clone(), Some(it.3)))).collect();
            if !forks.is_empty() {
                bail!(self.fork_text(
                    group,
                    (best.source().to_owned(), planner.time_of(best)),
                    forks
                ));
            }
        }

        // Group 0 may have been moved to nodes without a voter of SCM.
        let lacks_scm = group == Group::Scm && plan.is_none() && !self.options.is_only;
        let remote = self.remote.as_ref().filter(|_| lacks_scm && may_fetch);
        let to_fetch = to_fetch.or_else(|| remote?.newest_replica(group));
        if plan.is_none() && to_fetch.is_none() {
            bail!(
                "no usable metadata of {} was found, and nothing was changed. Mount all disks \
                 that still work, start all nodes that do, or specify a backup with {}. {}",
                group.name(),
                if self.options.is_only { "a further --only" } else { "--from FILE" },
                planner.problems.join(". ")
            );
        }

        // A server opens only the replicas that lie directly on its disks.
        let is_on_disk =
            |dir: &Path| self.local.found.iter().any(|at| dir.parent() == Some(&at.path));
        let mut sound = planner.sound_replicas();
        sound.retain(|(_, plan)| is_on_disk(Path::new(plan.source())));
        sound.retain(|(_, plan)| self.local.is_writable(Path::new(plan.source())));
        let running = self.remote.iter().flat_map(|remote| remote.replicas(group));
        let present: BTreeSet<u64> =
            running.map(|(_, info)| info.raft_id).chain(sound.iter().map(|it| it.0)).collect();
        let can_start = sound.iter().any(|(_, own)| {
            own.is_quorum(&present)
                && evidence.iter().all(|(_, at)| !own.loses(*at) || own.supersedes(*at))
        });
        let can_start =
            can_start || (lacks_scm && self.remote.iter().any(|it| it.leader(group).is_some()));
        Ok(GroupAssessment {
            group,
            planner,
            plan,
            to_fetch,
            with_keys,
            preserved,
            evidence,
            can_start,
        })
    }

    /// Returns all watermarks, each with the name of the disk, mount record or node that has it.
    fn watermarks(&self) -> Vec<(String, CommitWatermark)> {
        let mount_record =
            self.local.mount_record.iter().filter(|mount_record| !mount_record.absent.is_empty());
        let mount_record = mount_record.map(|mount_record| {
            (mount_record.path.display().to_string(), mount_record.watermark.clone())
        });
        let disks = self
            .local
            .watermarks
            .iter()
            .map(|(path, watermark)| (path.display().to_string(), watermark.clone()));
        let nodes = self.remote.iter().flat_map(|remote| remote.surveys.values());
        disks
            .chain(mount_record)
            .chain(nodes.map(|it| (it.node.clone(), it.watermark.clone())))
            .collect()
    }

    fn watermark_positions(&self, group: Group) -> Vec<NamedPosition> {
        let mut positions = Vec::new();
        for (name, watermark) in self.watermarks() {
            let watermark = watermark.of(group.name());
            positions.extend([watermark.position, watermark.replaced].map(|it| (name.clone(), it)));
        }
        for survey in self.remote.iter().flat_map(|remote| remote.surveys.values()) {
            let watermarks = survey.of(group.name()).watermarks.iter();
            positions.extend(watermarks.map(|(_, position)| (survey.node.clone(), *position)));
        }
        positions.retain(|(_, position)| !position.is_none());
        positions
    }

    fn find_absent(&self) -> BTreeSet<String> {
        let Some(remote) = &self.remote else { return self.local.absent.clone() };
        let voters = self.groups.iter().flat_map(|it| &it.plan).flat_map(RecoveryPlan::voters);
        let voters = voters.filter(|voter| !voter.has_no_address());
        let remembered = self.identity.voters();
        let mut nodes: BTreeSet<&str> =
            voters.filter_map(|voter| voter.node.split(":/").next()).collect();
        // The members in a snapshot may be out of date.
        if let Some(id) = self.groups[0].group.added() {
            let records = remote.om_groups.iter().filter(|it| it.id == id);
            nodes.extend(records.flat_map(|it| it.record.members.keys()).map(String::as_str));
        } else if nodes.is_empty()
            || self.groups[0].plan.as_ref().is_none_or(|it| !it.knows_voters())
        {
            let names = remembered.values().map(String::as_str);
            nodes.extend(names.filter(|name| !name.is_empty()));
        }
        let answers = |name: &str| remote.surveys.values().any(|it| it.node == name);
        nodes
            .into_iter()
            .filter(|it| *it != self.config.node.name && !answers(it))
            .map(str::to_owned)
            .collect()
    }

    /// Fails if a voter on another node has entries that this node lacks. OM is compared first,
    /// because SCM can rebuild lost state from the datanodes.
    async fn reject_if_better_elsewhere(&self) -> anyhow::Result<()> {
        let Some(remote) = self.remote.as_ref().filter(|_| !self.options.is_only) else {
            return Ok(());
        };
        let own = self.groups.iter().map(|it| it.end().rank()).collect::<Vec<_>>();
        let diverged = self.check_diverged(remote).await?;
        for survey in remote.surveys.values().filter(|it| !diverged.contains(&it.node)) {
            let best = self.groups.iter().map(|assessment| {
                let ranks = survey.of(assessment.group.name()).replicas.iter().map(|info| {
                    (info.recovery.era_floor, info.recovery.log_last_term, info.log_last_index)
                });
                ranks.max().unwrap_or_default()
            });
            if best.collect::<Vec<_>>() > own {
                bail!(
                    "node {0} has newer metadata than this one, and nothing was changed. Start \
                     this node again, stop {0}, and run `ferrozone recover` there",
                    survey.node
                );
            }
        }
        Ok(())
    }

    /// Returns whether the store cannot start without a recovery, or `--only` was specified.
    pub fn is_needed(&self) -> bool {
        let is_mixed =
            recovered_separately(&self.local.watermarks, self.local.mount_record.as_ref())
                .is_some()
                && self.groups[0].group == Group::OM;
        self.options.is_only
            || is_mixed
            || self.groups.iter().any(|assessment| !assessment.can_start)
    }

    /// Returns whether a backup must be fetched from another node first.
    pub fn needs_fetch(&self) -> bool {
        self.groups
            .iter()
            .any(|assessment| assessment.to_fetch.is_some() || assessment.with_keys.is_some())
    }

    /// Returns whether a watermark or another source proves that committed entries will be lost.
    pub fn proves_loss(&self) -> bool {
        self.groups.iter().any(|assessment| assessment.lost().is_some())
    }

    /// Returns the absent disks or nodes that the operator must still declare lost. On a single
    /// server, accepting the report is enough unless a loss is proven.
    pub fn undeclared(&self) -> Vec<&str> {
        let needs_names = self.remote.is_some() || self.proves_loss();
        let absent =
            self.absent.iter().filter(|name| needs_names && !self.options.lost.contains(name));
        absent.map(String::as_str).collect()
    }
}

impl GroupAssessment {
    /// Returns the last entry that is recovered.
    fn end(&self) -> LogPosition {
        let fetched = self.to_fetch.as_ref().map(|it| it.2);
        fetched.or(self.plan.as_ref().map(RecoveryPlan::end)).unwrap_or_default()
    }

    /// Returns the newest committed position that will be lost, and the name of its source.
    fn lost(&self) -> Option<&NamedPosition> {
        let is_lost = |(_, at): &&NamedPosition| match (&self.to_fetch, &self.plan) {
            // A watermark written by an unfinished recovery does not represent a lost change.
            _ if at.era.floor > 0 && at.leader == at.era.id => false,
            (None, Some(plan)) => plan.loses(*at),
            _ => at.rank() > self.end().rank(),
        };
        self.evidence.iter().filter(is_lost).max_by_key(|(_, at)| (at.era.floor, at.index))
    }
}

/// Recovers a two-disk server from its remaining disk. This loses nothing, because every commit
/// needed both disks. Fails if the disk is corrupt or a watermark proves that it is out of date.
pub(crate) async fn continue_without_other_disk(
    config: &Config,
    identity: Arc<NodeIdentity>,
) -> anyhow::Result<()> {
    let recovery =
        Recovery::assess_with(config.clone(), identity, RecoveryOptions::default(), true).await?;
    if !recovery.is_needed() {
        return Ok(());
    }
    let is_intact = recovery.groups.iter().flat_map(|it| &it.plan).all(RecoveryPlan::is_intact);
    if recovery.proves_loss() || !is_intact {
        bail!(
            "the metadata on the disk that is left is old or damaged, and nothing was changed. Run: {}",
            config.recover_command()
        );
    }
    recovery.run(true, true).await?;
    tracing::warn!("continuing with the metadata on the remaining disk. Nothing is lost");
    Ok(())
}
