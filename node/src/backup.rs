//! Reads backups of the metadata from the replicas of this process, for the admin API and for
//! scheduled backups.
//!
//! A follower may lag behind. So a backup begins only when its replica has applied what the leader
//! had committed when the backup was asked for.

use std::sync::Arc;
use std::time::Duration;

use admin::{BackupStream, Backups};
use client::service::{OmService, ScmService, call_om, call_scm};
use futures_util::{StreamExt, stream};
use tokio::time::{sleep, timeout};
use wire::group::GroupInfo;
use wire::operator::{GetGroup, GetLifecyclePaused};
use wire::status::{Failure, Status};
use wire::worker::ListPausedWorkers;

use crate::config::Group;
use crate::disk_set::DiskSet;

/// How long a backup waits for the leader's answer, and then for its replica to catch up.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the replica is asked meanwhile.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The replicas of this process.
#[derive(Clone)]
pub(crate) struct LocalBackups {
    pub(crate) om: Option<Arc<meta::Om>>,
    pub(crate) scm: Option<Arc<scm::Scm>>,
    pub(crate) disk_set: Option<Arc<DiskSet>>,
    /// Client of OM, wherever its leader runs.
    pub(crate) om_client: Arc<dyn OmService>,
    /// Client of SCM, wherever its leader runs.
    pub(crate) scm_client: Arc<dyn ScmService>,
}

impl LocalBackups {
    /// Returns the bytes of a backup, or `None` if this process has no replica of the group.
    pub(crate) fn stream(&self, group: Group, needs_leader: bool) -> Option<BackupStream> {
        // Several disks have all replicas here, and the leader's needs no catching up.
        if let Some(set) = &self.disk_set {
            return set.voters(group).backup(needs_leader);
        }

        // This stream reads nothing until it is polled.
        let pieces = match group {
            Group::Om => self.om.as_ref()?.backup(),
            Group::Scm => self.scm.as_ref()?.backup(),
        };

        let backups = self.clone();
        let begin = async move {
            match backups.catch_up(group, needs_leader).await {
                Ok(()) => pieces,
                Err(failure) => Box::pin(stream::iter([Err(failure)])),
            }
        };
        Some(Box::pin(stream::once(begin).flatten()))
    }

    async fn catch_up(&self, group: Group, needs_leader: bool) -> Result<(), Failure> {
        let leader = timeout(CATCH_UP_TIMEOUT, self.leader_info(group)).await.ok().flatten();
        let Some(leader) = leader else {
            let message = "no leader answers, so this node's metadata may be out of date";
            return if needs_leader { Err(Failure::new(Status::Retry, message)) } else { Ok(()) };
        };

        let caught_up = async {
            while self.applied_index(group).await < Some(leader.commit_index) {
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(CATCH_UP_TIMEOUT, caught_up).await.map_err(|_| {
            let name = leader.group;
            let message = format!("this node's replica of {name} is far behind its leader");
            Failure::new(Status::Retry, message)
        })
    }

    /// Returns the group as its leader sees it. The first call only finds the leader, to which the
    /// client then sends the second.
    async fn leader_info(&self, group: Group) -> Option<GroupInfo> {
        match group {
            Group::Om => {
                call_om(&*self.om_client, GetLifecyclePaused {}).await.ok()?;
                call_om(&*self.om_client, GetGroup {}).await.ok()
            }
            Group::Scm => {
                call_scm(&*self.scm_client, ListPausedWorkers {}).await.ok()?;
                call_scm(&*self.scm_client, GetGroup {}).await.ok()
            }
        }
    }

    async fn applied_index(&self, group: Group) -> Option<u64> {
        let info = match group {
            Group::Om => call_om(&**self.om.as_ref()?, GetGroup {}).await.ok()?,
            Group::Scm => call_scm(&**self.scm.as_ref()?, GetGroup {}).await.ok()?,
        };
        Some(info.applied_index)
    }
}

impl Backups for LocalBackups {
    fn begin(&self, group: &str) -> Option<BackupStream> {
        let group = match group {
            "om" => Group::Om,
            "scm" => Group::Scm,
            _ => return None,
        };
        // An operator may want to save the last replica of a group that has lost its majority.
        self.stream(group, false)
    }
}
