//! Upgrades a store from 0.5.0 or 0.4.0 at startup.
//!
//! Normally an upgraded cluster keeps writing the old formats, and can be downgraded, until the
//! operator runs `admin upgrade finalize`. This version cannot write the older formats, so it
//! raises the *feature level* (the format version of a Raft group) automatically. The only way to
//! roll back is the backup that this module takes first.
//!
//! Invariants:
//! * A node raises a group's feature level only after it has verified a backup of that group.
//! * The level of OM group 0 is raised last, and no gateway serves before that. The nodes that host
//!   group 0 also back up the other OM groups and raise their levels.
//!
//! See docs/design/consensus.md#feature-levels for normal upgrades.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use platform::database::scan::ScanSpeed;
use platform::{fs, task};
use rpc::service::{call_om, call_scm};
use wire::clock;
use wire::cluster::upgrade::{FeatureLevel, GetFeatureLevel, RaiseFeatureLevel};

use super::backup::LocalBackups;
use super::backup_file::sync_and_verify;
use super::backup_schedule::{append_backup, time_text};
use crate::config::{BEFORE_UPGRADE, Config, Group};

/// How often the feature levels are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Delay before a retry. Each attempt may read all metadata.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct Upgrade {
    backups: LocalBackups,
    /// The groups of which this node may hold a replica, in the order of their backups.
    groups: Vec<Group>,
    dir: PathBuf,
    node: String,
}

impl Upgrade {
    pub(crate) fn new(config: &Config, backups: LocalBackups) -> Self {
        let dir = config.backup.dir.as_ref().unwrap_or(&config.data_dir).join(BEFORE_UPGRADE);
        let is_held = |group: &Group| config.groups().any(|held| held == *group);
        let groups = [Group::OM, Group::Scm].into_iter().filter(is_held).collect();
        Self { backups, groups, dir, node: config.node.name.replace('/', "-") }
    }

    /// Returns when all groups have the new level. A recovery raises only the recovered group, so
    /// secondary OM groups can be behind although group 0 is not.
    pub(crate) async fn run_for_all_groups(self) {
        self.run().await;
        if !self.groups.contains(&Group::OM) {
            return;
        }
        while let Err(error) = self.raise_further_groups().await {
            tracing::debug!(error = format!("{error:#}"), "could not upgrade all OM groups yet");
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Raises each added OM group that is behind. A failure in one does not stop the others.
    async fn raise_further_groups(&self) -> anyhow::Result<()> {
        let known = self.backups.om_client.refresh().await?;
        let raise = async |id| {
            if self.is_old(Group::Om(id)).await? {
                self.back_up(&[Group::Om(id)]).await?;
                let group = self.backups.om_client.group(id);
                call_om(&*group, RaiseFeatureLevel { level: FeatureLevel::SERVED }).await?;
            }
            anyhow::Ok(())
        };

        let mut outcome = Ok(());
        for group in known.iter().filter(|it| !it.id.is_first() && it.record.is_founded) {
            outcome = outcome.and(raise(group.id).await);
        }
        outcome
    }

    /// Returns when OM group 0 has the new level.
    pub(crate) async fn run(&self) {
        let mut is_backed_up = false;
        loop {
            // The wait for a leader is logged elsewhere.
            let rest = match self.is_old(Group::OM).await {
                Ok(false) => return,
                Err(_) => POLL_INTERVAL,
                Ok(true) => match self.advance(&mut is_backed_up).await {
                    Ok(()) => POLL_INTERVAL,
                    Err(error) => {
                        tracing::warn!(
                            error = format!("{error:#}"),
                            "could not upgrade the metadata yet, so S3 is not served. All nodes \
                             need the new version, and backup.dir or the data directory needs \
                             space for a backup"
                        );
                        RETRY_INTERVAL
                    }
                },
            };
            tokio::time::sleep(rest).await;
        }
    }

    /// Backs up this node's groups, then raises SCM. Raises the OM groups once SCM has the new
    /// level.
    async fn advance(&self, is_backed_up: &mut bool) -> anyhow::Result<()> {
        let known = self.backups.om_client.refresh().await?;
        let held = |group: &&Group| self.backups.stream(**group, true, ScanSpeed::Full).is_some();
        let mut groups: Vec<Group> = self.groups.iter().filter(held).copied().collect();
        if groups.contains(&Group::OM) {
            let further = known.iter().filter(|it| !it.id.is_first() && it.record.is_founded);
            groups.splice(..0, further.map(|it| Group::Om(it.id)));
        }
        if groups.is_empty() {
            return Ok(());
        }
        if !*is_backed_up {
            self.back_up(&groups).await?;
            *is_backed_up = true;
        }

        let raise = RaiseFeatureLevel { level: FeatureLevel::SERVED };
        if groups.contains(&Group::Scm) {
            call_scm(&*self.backups.scm_client, raise.clone()).await?;
        }
        if groups.contains(&Group::OM) && !self.is_old(Group::Scm).await? {
            // Group 0 is the last OM group in the list.
            for group in groups {
                if let Group::Om(id) = group {
                    call_om(&*self.backups.om_client.group(id), raise.clone()).await?;
                }
            }
        }
        Ok(())
    }

    /// Backs up each group, and keeps the file only if the group still has the old level
    /// afterwards. Otherwise another node has already taken a backup, and older versions could not
    /// read this one.
    async fn back_up(&self, groups: &[Group]) -> anyhow::Result<()> {
        let time = time_text(clock::now_ms());
        let mut named = Vec::new();
        for group in groups {
            let part = self.dir.join(format!(".{}-{}.part", self.node, group.name()));
            let is_kept = match self.write_backup(*group, part.clone()).await {
                Ok(()) => self.is_old(*group).await,
                Err(error) => Err(error.context(format!("write {}", part.display()))),
            };
            if !matches!(is_kept, Ok(true)) {
                let _ = task::spawn_blocking(move || fs::current().remove_file(&part)).await;
                is_kept?;
                continue;
            }
            named.push((
                part,
                self.dir.join(format!("{}-{time}-{}.backup", self.node, group.name())),
            ));
        }

        let dir = self.dir.clone();
        let name = move || {
            for (part, file) in &named {
                fs::current().rename(part, file)?;
                tracing::info!(file = %file.display(), "made a backup before the upgrade");
            }
            dir.ancestors().take(2).try_for_each(|dir| fs::current().sync_dir(dir))
        };
        task::spawn_blocking(name).await?.context("name the backups")
    }

    async fn write_backup(&self, group: Group, path: PathBuf) -> anyhow::Result<()> {
        let dir = self.dir.clone();
        let create = move || {
            let files = fs::current();
            files.create_dir(&dir)?;
            let _ = files.remove_file(&path);
            files.create_new(&path)
        };
        let file = task::spawn_blocking(create).await??;
        append_backup(&file, &self.backups, group, ScanSpeed::Full).await?;
        task::spawn_blocking(move || sync_and_verify(&file, &[group]).map(drop)).await?
    }

    async fn is_old(&self, group: Group) -> anyhow::Result<bool> {
        let level = match group {
            Group::Om(id) => {
                call_om(&*self.backups.om_client.group(id), GetFeatureLevel {}).await?
            }
            Group::Scm => call_scm(&*self.backups.scm_client, GetFeatureLevel {}).await?,
        };
        Ok(level < FeatureLevel::SERVED)
    }
}
