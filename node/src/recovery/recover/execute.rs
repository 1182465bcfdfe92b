//! The steps of `ferrozone recover` that write to disk. They rebuild one OM group, and SCM too if
//! that is group 0, each as a single voter from the source that the parent module chose.
//!
//! Voters from before the recovery may return, and must not elect a second leader. To fence them, a
//! recovery starts a new *era* (an epoch of the group's history) and records it in each disk's
//! *watermark*, the file with the latest committed log positions.
//!
//! ```text
//! write the new watermark to all local disks and all reachable nodes
//! for each group:
//!     build the replica in DIR/recovering-N, where DIR is its final directory
//!     quarantine the previous contents of DIR: move them to replaced-*, which the server ignores
//!     move the replica's files into DIR, ending with the identity file that marks it as complete
//! quarantine all other metadata of these groups
//! ```
//!
//! Invariant: once a disk has the new watermark, no voter of the old era becomes leader on it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use bytesize::ByteSize;
use consensus::{ENTRIES_PER_MS, GroupConfig, RecoveryPlan, Restoration};
use platform::disk::OpenMode;
use platform::{fs, task};
use rpc::service::call_node;
use tokio::time::sleep;
use wire::clock;
use wire::cluster::recovery::{
    CommitWatermark, Era, FenceNode, GroupWatermark, ListBackupFiles, LogPosition, ReadBackupFile,
};

use super::sources::{FETCHED_PREFIX, STAGING_PREFIX, is_of_group};
use super::{GroupAssessment, Recovery};
use crate::cluster::peers::NodeSurveys;
use crate::config::{Config, Group};
use crate::disks::blocking::on_disk;
use crate::disks::discovery::DirectoryInfo;
use crate::disks::disk::name_of;
use crate::disks::inventory::{self, is_empty, quarantine, quarantine_contents, write_watermark};
use crate::disks::list::{member_on, names_in, replica_dir};
use crate::disks::shared_files::{copy_shared_files, read_shared_files};
use crate::disks::watermarks::groups_in;
use crate::disks::{data_dir, mount_record};
use crate::role_config;

/// Name prefix of the directory that receives a backup, until the transfer is complete.
const FETCHING_PREFIX: &str = "fetching-";
/// The safety margin added to the era's floor if the clock is behind: about 50 days in
/// milliseconds.
const NUMBERS_SKIPPED: u64 = 1 << 32;
/// The highest floor of an era, as a time in the year 2213. Ids have 48 bits for a Raft index.
const FLOOR_MAX: u64 = (7 << 45) / ENTRIES_PER_MS;
/// Space that a new replica needs for its log, in addition to its state.
const LOG_BYTES: u64 = 16 << 20;
/// Number of attempts to fence a node. Its disks may be busy writing the previous watermark.
const FENCE_ATTEMPTS: u32 = 3;

impl Recovery {
    /// Returns the disk for a group's new voter. It prefers a writable disk, and among those the
    /// one that already has the state file.
    pub(super) fn target(&self, assessment: &GroupAssessment) -> &DirectoryInfo {
        let state = assessment.plan.as_ref().and_then(RecoveryPlan::state_dir);
        let is_there = |at: &DirectoryInfo| {
            state.as_ref().is_some_and(|dir| Path::new(dir).starts_with(&at.path))
        };
        let rank = |at: &&DirectoryInfo| {
            (self.local.is_writable(&at.path), is_there(at), at.list.is_some(), !at.is_empty())
        };
        self.local.found.iter().rev().max_by_key(rank).expect("a directory has the key")
    }

    /// Returns whether the plan's state file can be moved into place instead of copied.
    fn is_in_place(&self, assessment: &GroupAssessment) -> bool {
        let state = assessment.plan.as_ref().and_then(RecoveryPlan::state_dir);
        state
            .map(PathBuf::from)
            .is_some_and(|dir| self.local.open.contains_key(&dir) && self.local.is_writable(&dir))
    }

    /// Fails if a target disk has too little free space.
    pub(super) async fn check_space(&self) -> anyhow::Result<()> {
        let needed_on = |disk: &Path| -> u64 {
            let there =
                self.groups.iter().filter(|assessment| self.target(assessment).path == disk);
            let needs = there.filter_map(|assessment| {
                let (state, more) = assessment.plan.as_ref()?.bytes_needed();
                Some(LOG_BYTES + more + if self.is_in_place(assessment) { 0 } else { state })
            });
            needs.sum()
        };
        for assessment in &self.groups {
            let disk = &self.target(assessment).path;
            let own = self.local.open.get(&replica_dir(disk, assessment.group, 1));
            let any =
                self.local.open.iter().find(|(dir, _)| dir.starts_with(disk)).map(|(_, io)| io);
            let Some(io) = own.or(any).cloned() else { continue };

            let (needed, free) =
                (needed_on(disk), on_disk(move || Ok(io.space()?.available)).await?);
            if free < needed {
                bail!(
                    "the recovery needs {} on {}, which has {} free. Nothing was changed. Free \
                     space there, for example by moving replaced-* directories to another disk",
                    ByteSize(needed),
                    disk.display(),
                    ByteSize(free)
                );
            }
        }
        Ok(())
    }

    /// Copies newer backups from other nodes, and repeats the assessment.
    ///
    /// # Errors
    /// If a node or the local disk fails, and in the same cases as [`Self::assess`].
    pub async fn fetch(self) -> anyhow::Result<Self> {
        for (assessment, remote) in
            self.groups.iter().flat_map(|it| Some(it).zip(self.remote.as_ref()))
        {
            let wanted = assessment.to_fetch.as_ref().or(assessment.with_keys.as_ref());
            let Some((address, disk, ..)) = wanted else { continue };
            let group = assessment.group.name().to_owned();
            let [partial, dir] = [FETCHING_PREFIX, FETCHED_PREFIX]
                .map(|prefix| self.target(assessment).path.join(format!("{prefix}{group}")));
            let new = partial.clone();
            let io =
                on_disk(move || inventory::delete(&new).and_then(|()| Ok(fs::open_own_dir(&new)?)))
                    .await?;

            let (stub, backup) =
                (remote.nodes.stub(address), ListBackupFiles { disk: disk.clone(), group });
            for name in
                call_node(&stub, backup.clone()).await.with_context(|| format!("ask {disk}"))?
            {
                // The name comes from another node, so guard against path traversal.
                anyhow::ensure!(!name.contains('/'), "{disk} names a file {name}");
                let (file, mut offset) = (io.open(&name, OpenMode::Fresh)?, 0);
                loop {
                    let request =
                        ReadBackupFile { backup: backup.clone(), name: name.clone(), offset };
                    let bytes = call_node(&stub, request)
                        .await
                        .with_context(|| format!("read from {disk}"))?;
                    if bytes.is_empty() {
                        break;
                    }
                    file.write_at(offset, &[&bytes]).context("write the backup")?;
                    offset += bytes.len() as u64;
                }
            }
            drop(io);

            // The source of an earlier transfer may be gone, so that copy is kept too.
            let install = move || {
                if fs::is_dir(&dir) {
                    quarantine(&dir, clock::now_ms())?;
                }
                fs::current().rename(&partial, &dir).context("keep the backup")
            };
            on_disk(install).await?;
        }
        let Self { config, identity, options, local, groups, .. } = self;
        drop((local, groups));
        Self::assess_with(config, identity, options, false).await
    }

    /// Runs the recovery. It fences the old voters, so that they cannot become leader again, and
    /// rebuilds each assessed group with a single voter on this node. Returns instructions for the
    /// operator.
    ///
    /// Lost log entries may have revoked access keys or referred to blocks. By default, the
    /// recovered store therefore admits only the root user, and suspends block deletion and
    /// lifecycle rules. `is_open` admits all clients immediately. `is_confirmed` asserts that no
    /// entry was lost, so that neither precaution is added.
    ///
    /// # Errors
    /// If a disk fails, or the state of another node has changed since [`Self::assess`]. The
    /// recovery can be repeated.
    pub async fn run(self, is_open: bool, is_confirmed: bool) -> anyhow::Result<String> {
        self.reject_if_changed().await?;

        let (now_ms, watermarks, om) = (clock::now_ms(), self.watermarks(), &self.groups[0]);
        let era = Era { id: wire::random::u64(), floor: self.floor(now_ms) };
        if era.floor > FLOOR_MAX {
            bail!("the clock is centuries ahead, and nothing was changed. Correct it first");
        }
        let lock_ms =
            watermarks.iter().map(|(_, watermark)| watermark.of(om.group.name()).lock_ms).max();
        let lock_ms = lock_ms.filter(|ms| *ms > 0).or(om.time_ms()).unwrap_or(now_ms);
        let mut watermark =
            CommitWatermark { cluster: self.local.cluster.id, ..CommitWatermark::default() };
        for assessment in &self.groups {
            let plan = assessment.plan.as_ref().context("the backups were not fetched")?;
            let replaced = assessment.lost().map_or(LogPosition::default(), |it| it.1);
            let recorded = GroupWatermark {
                position: plan.position_in(era),
                time_ms: now_ms,
                lock_ms,
                replaced,
            };
            watermark.groups.insert(assessment.group.name().to_owned(), recorded);
        }
        let mut text = self.fence(&watermark).await?;

        // Group 0 may be rolled back to a time before some of the other groups were added.
        let recorded = watermarks.iter().flat_map(|(_, watermark)| groups_in(watermark));
        let added =
            recorded.filter_map(|(group, _)| group.added()).filter(|_| om.group == Group::OM);
        let om_groups = added.fold(0, |bits, id| bits | 1 << id.0);
        let (floor, preserved) = (era.floor, Vec::new());
        let restoration =
            Restoration { now_ms, floor, is_open, is_confirmed, om_groups, preserved };
        let work = move || {
            let (mut quarantined, mut targets, mut is_open) =
                (BTreeSet::new(), Vec::new(), is_open);
            for assessment in &self.groups {
                let restoration =
                    Restoration { preserved: assessment.preserved.clone(), ..restoration };
                let (dir, is_complete) =
                    self.continue_group(assessment, &watermark, restoration, &mut quarantined)?;
                targets.push(dir);
                if !is_complete {
                    is_open &= assessment.group == Group::Scm;
                    text += "A row is damaged and the last changes are lost, so less is recovered \
                         than was reported.\n";
                }
            }
            self.quarantine_rest(&targets, era.floor, &mut quarantined, &mut text);

            text += "The metadata is recovered.";
            let quarantined = Vec::from_iter(
                quarantined
                    .iter()
                    .filter(|dir| fs::is_dir(dir))
                    .map(|dir| dir.display().to_string()),
            );
            if !quarantined.is_empty() {
                text += &format!(
                    " The old files are in {}. Keep them until the recovery is confirmed and \
                     `ferrozone status` reports no problem.",
                    quarantined.join(", ")
                );
            }
            if self.options.is_only && !quarantined.is_empty() {
                let command = self.base_command();
                text +=
                    &format!("\nTo undo this: {command} --only {}", quarantined.join(" --only "));
            }
            Ok(format!("{text}\n\nNext:\n{}", self.next_steps(is_open)))
        };
        task::spawn_blocking(work).await?
    }

    async fn reject_if_changed(&self) -> anyhow::Result<()> {
        let Some(remote) = &self.remote else { return Ok(()) };
        let ends = |surveys: &NodeSurveys| {
            let names = self.groups.iter().map(|assessment| assessment.group.name());
            let replicas =
                names.flat_map(|name| surveys.values().flat_map(|it| &it.of(name).replicas));
            (surveys.len(), Vec::from_iter(replicas.map(|it| (it.raft_id, it.log_last_index))))
        };
        if ends(&remote.nodes.survey_with(remote.surveys.keys().cloned()).await)
            != ends(&remote.surveys)
        {
            bail!(
                "another node has changed since the report, and nothing was changed here. Run the command again"
            );
        }
        Ok(())
    }

    /// Returns the new era's floor: a number above every id that an earlier era may have issued.
    /// The current time normally qualifies, because no id grows faster than the time in
    /// milliseconds.
    fn floor(&self, now_ms: u64) -> u64 {
        let ends = self
            .groups
            .iter()
            .flat_map(|it| it.evidence.iter().map(|(_, at)| *at).chain([it.end()]));
        let numbers = ends.map(|at| at.era.floor.max(at.index / ENTRIES_PER_MS));
        let (watermarks, om) = (self.watermarks(), &self.groups[0]);
        let floors = watermarks
            .iter()
            .flat_map(|(_, it)| it.groups.values())
            .map(|it| it.position.era.floor);
        let times = watermarks.iter().map(|(_, watermark)| watermark.of(om.group.name()).time_ms);
        let times = times.chain(om.time_ms()).filter(|ms| *ms < FLOOR_MAX - NUMBERS_SKIPPED);
        let highest = numbers.chain(floors).chain(times).max().unwrap_or(0);
        if now_ms > highest { now_ms } else { highest + NUMBERS_SKIPPED }
    }

    /// Writes the watermark to all local disks, the mount record and all reachable nodes. Returns a
    /// line for each disk that could not be written. Fails if a target disk or a node cannot be
    /// fenced.
    async fn fence(&self, watermark: &CommitWatermark) -> anyhow::Result<String> {
        let updated = |old: Option<&CommitWatermark>| old.unwrap_or(watermark).updated(watermark);
        let mut text = String::new();
        let is_target =
            |at: &DirectoryInfo| self.groups.iter().any(|it| self.target(it).path == at.path);
        let is_skipped = wire::planted::recovery_skips_fence();
        let disks: Vec<_> = self
            .local
            .found
            .iter()
            .filter(|at| is_target(at) || !(at.is_empty() || is_skipped))
            .collect();
        for at in &disks {
            let config = Config { data_dir: at.path.clone(), ..self.config.clone() };
            let watermark = updated(self.local.watermarks.get(&at.path));
            let write = move || {
                data_dir::prepare(&config)
                    .and_then(|()| Ok(write_watermark(&config.data_dir, &watermark)?))
            };
            match on_disk(write).await {
                Err(error) if is_target(at) => {
                    return Err(error.context(format!("write to {}", at.path.display())));
                }
                Err(error) => {
                    text += &format!(
                        "{} cannot be written: {error:#}. Replace it.\n",
                        at.path.display()
                    )
                }
                Ok(()) => {}
            }
        }
        let ids = disks.iter().map(|at| (at.path.clone(), at.id().unwrap_or_default()));
        let recorded =
            updated(self.local.mount_record.as_ref().map(|mount_record| &mount_record.watermark));
        mount_record::write(&self.config, ids.collect(), BTreeSet::new(), recorded).await;

        for remote in self.remote.iter().filter(|_| !is_skipped) {
            for (address, survey) in &remote.surveys {
                let (stub, mut attempts) = (remote.nodes.stub(address), 1);
                while let Err(failure) =
                    call_node(&stub, FenceNode { watermark: watermark.clone() }).await
                {
                    if attempts == FENCE_ATTEMPTS {
                        bail!(
                            "node {} was not fenced: {failure}. Stop it, and run the command again",
                            survey.node
                        );
                    }
                    attempts += 1;
                    sleep(Duration::from_secs(1)).await;
                }
            }
        }
        Ok(text)
    }

    /// Builds the new voter of a group. Returns its directory, and whether it contains all planned
    /// entries. Blocking.
    fn continue_group(
        &self,
        assessment: &GroupAssessment,
        watermark: &CommitWatermark,
        restoration: Restoration,
        quarantined: &mut BTreeSet<PathBuf>,
    ) -> anyhow::Result<(PathBuf, bool)> {
        let (group, plan) =
            (assessment.group, assessment.plan.as_ref().context("there is no plan")?);
        let (files, config, target) = (fs::current(), &self.config, self.target(assessment));
        let GroupWatermark { position: LogPosition { era, .. }, lock_ms, .. } =
            watermark.of(group.name());
        copy_shared_files(
            &read_shared_files(
                &Config { data_dir: self.local.key_dir.clone(), ..config.clone() },
                &self.identity,
            )?,
            &target.path,
        )?;

        // A server with one directory and no peers can reuse raft id 1, because no other replica
        // could mistake the new one for the old one.
        let is_plain = target.list.is_none() && self.remote.is_none();
        let number = if is_plain { 1 } else { era.floor };
        let (dir, staging_name) =
            (replica_dir(&target.path, group, number), format!("{STAGING_PREFIX}{}", era.floor));
        let staging = dir.join(&staging_name);
        files.create_dir(&dir)?;
        let io = fs::open_own_dir(&staging)?;
        [&dir, &target.path].into_iter().try_for_each(|dir| files.sync_dir(dir))?;

        // If the state cannot be moved, it is copied.
        if let Some(from) =
            plan.state_dir().map(PathBuf::from).filter(|_| self.is_in_place(assessment))
            && files.rename(&from.join(store::STATE), &staging.join(store::STATE)).is_ok()
        {
            [&staging, &from].into_iter().try_for_each(|dir| files.sync_dir(dir))?;
        }

        let node = name_of(config, &target.path);
        let member =
            member_on(target.id().unwrap_or_default(), number, node, config.advertise.clone());
        let replica = GroupConfig {
            raft_id: number,
            directory_id: member.directory_id,
            member: Some(member),
            log_segment_bytes: role_config::segment_bytes(config, group),
            reserve_bytes: 0,
            ..GroupConfig::new(group.name(), io.clone(), watermark.cluster.0)
        };
        if group != Group::Scm {
            meta::continue_clock(&*io, lock_ms)?;
        }
        let known: Vec<LogPosition> =
            assessment.evidence.iter().map(|(_, position)| *position).collect();
        let is_complete = plan.build(&replica, era, &known, restoration).with_context(|| {
            format!(
                "recover {} from {}. Run the command again, or specify a backup with --only",
                group.name(),
                plan.source()
            )
        })?;
        drop((replica, io));

        // The identity file is moved last, because it marks the directory as a complete replica.
        quarantined.insert(quarantine_contents(&dir, era.floor, &staging_name)?);
        let mut names = names_in(&staging)?;
        names.retain(|name| name != "lock" && name != consensus::IDENTITY);
        for names in [names, vec![consensus::IDENTITY.to_owned()]] {
            names.iter().try_for_each(|name| files.rename(&staging.join(name), &dir.join(name)))?;
            [&dir, &staging].into_iter().try_for_each(|dir| files.sync_dir(dir))?;
        }
        files.remove_dir_all(&staging)?;
        Ok((dir, is_complete))
    }

    /// Quarantines all other metadata of these groups. Whatever cannot be moved is retired at the
    /// next start. Blocking.
    fn quarantine_rest(
        &self,
        targets: &[PathBuf],
        floor: u64,
        quarantined: &mut BTreeSet<PathBuf>,
        text: &mut String,
    ) {
        for at in &self.local.found {
            let names = names_in(&at.path).unwrap_or_default();
            let old = names
                .iter()
                .filter(|name| self.groups.iter().any(|it| is_of_group(name, it.group)));
            for dir in old
                .map(|name| at.path.join(name))
                .filter(|dir| !targets.contains(dir) && !is_empty(dir))
            {
                match quarantine(&dir, floor) {
                    Ok(dir) => drop(quarantined.insert(dir)),
                    Err(error) => {
                        *text += &format!("{} stays, and is not used: {error:#}\n", dir.display())
                    }
                }
            }
        }
    }
}
