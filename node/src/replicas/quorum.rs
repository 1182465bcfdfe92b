//! Checks whether a node without peers has enough working replicas to elect a leader.
//!
//! A node with peers waits for them indefinitely. For a node without peers, waiting cannot help, so
//! startup fails with a message that tells the operator what to do.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::bail;
use tokio::time::{Instant, timeout};
use wire::cluster::group::{GroupInfo, MemberInfo, MemberRole};

use super::Replicas;
use super::group::{Replica, Voters};
use crate::disks::disk::POLL_INTERVAL;

/// After this long without a leader, the start checks whether enough voters are left.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(15);

impl Replicas {
    /// Waits until a group has a local leader, or turns out to have members on other nodes. Fails
    /// if it cannot elect one, because too few voters are left or the metadata was rolled back.
    pub(crate) async fn wait_for_leader(&self, voters: &Voters) -> anyhow::Result<()> {
        let mut deadline = Instant::now() + ELECTION_TIMEOUT;
        while timeout(5 * POLL_INTERVAL, voters.wait_for_leader()).await.is_err() {
            let replicas = voters.all();
            let alive: Vec<_> = replicas
                .values()
                .filter(|it| !it.bulkhead.is_stopped())
                .map(|it| it.info())
                .collect();
            let is_late = Instant::now() >= deadline;
            if alive.iter().flatten().any(|info| self.has_remote_member(info)) {
                break;
            }

            // A learner may turn out to be a voter when its log is applied.
            let may_lead = |info: &Option<GroupInfo>| {
                info.as_ref()
                    .is_none_or(|it| it.recovery.conflicts.is_empty() && (!is_late || is_voter(it)))
            };
            let conflicts = alive.iter().flatten().map(|info| &info.recovery.conflicts);
            if let Some(names) = conflicts.filter(|it| !it.is_empty()).min_by_key(|it| it.len())
                && !alive.iter().any(may_lead)
                && !voters.has_leader()
            {
                // The replicas that did not open may have these changes.
                let stopped =
                    stop_reasons(voters).map(|why| format!(" A replica has not opened: {why}."));
                bail!(
                    "the metadata of {} lacks changes that {} knows of, so it is older than it \
                     was. Nothing was served or deleted.{} If a disk or a directory is missing, \
                     or was rolled back to a copy or a snapshot, restore the right one and start \
                     again. Otherwise run: {}",
                    voters.group.name(),
                    names.join(", "),
                    String::from_iter(stopped.take(1)),
                    self.node.config.recover_command()
                );
            }
            if is_late || alive.is_empty() {
                self.reject_without_majority(voters).await?;
                deadline = Instant::now() + ELECTION_TIMEOUT;
            }
        }
        Ok(())
    }

    /// Returns a line for each directory that is not in use, with the reason.
    pub(crate) fn unused_text(&self) -> Vec<String> {
        self.node
            .disks
            .status()
            .unused
            .iter()
            .map(|disk| format!("{}: {}", disk.path, disk.why))
            .collect()
    }

    /// Fails if a group has no leader because too few of its voters are here.
    async fn reject_without_majority(&self, voters: &Voters) -> anyhow::Result<()> {
        let replicas = voters.all();
        let is_alive = |id: &u64| replicas.get(id).is_some_and(|it| !it.bulkhead.is_stopped());
        let newest = likely_leader(replicas.values().filter_map(|replica| replica.info()));
        if newest.as_ref().is_some_and(|info| self.has_remote_member(info)) {
            return Ok(());
        }
        let members = newest.map(|info| info.members).unwrap_or_default();
        let all: Vec<u64> = members
            .iter()
            .filter(|it| it.role == MemberRole::Voter)
            .map(|it| it.member.raft_id)
            .collect();
        // A replica that this view does not list may know a newer membership once it is open.
        let is_unlisted_opening =
            replicas.iter().any(|(id, it)| !all.contains(id) && is_alive(id) && !it.is_running());
        let alive = all.iter().filter(|id| is_alive(id)).count();
        if 2 * alive > all.len() || is_unlisted_opening {
            return Ok(());
        }

        let stopped = stop_reasons(voters);
        let unused = self.unused_text().into_iter();
        let advice = match self.node.disks.list.lock().await.paths.len() {
            2 if alive > 0 && !self.node.config.has_one_voter() => {
                "Mount the other disk. If it is lost, nothing else is: put an empty directory in \
                 its place, run `ferrozone disk replace DIR`, and start again"
                    .to_owned()
            }
            _ => format!(
                "Mount and specify the others. If they are lost, run: {}",
                self.node.config.recover_command()
            ),
        };
        bail!(
            "too few of the disks with the metadata of {} can be used. {}. {advice}",
            voters.group.name(),
            unused.chain(stopped).collect::<Vec<_>>().join("; ")
        )
    }

    /// Restarts the process if a group on a node without peers has lost its quorum, because only
    /// startup retries all disks.
    pub(crate) async fn restart_without_majority(&self, voters: &Voters) {
        if self.node.has_started.load(Ordering::Relaxed)
            && self.node.identity.is_alone()
            && let Err(error) = self.reject_without_majority(voters).await
        {
            tracing::error!(%error, "the server restarts");
            platform::abort::restart(&error.to_string());
        }
    }

    /// Returns whether a group has a member on another node, which the record may not list yet.
    fn has_remote_member(&self, group: &GroupInfo) -> bool {
        let is_own = |it: &MemberInfo| {
            it.member.has_no_address() || it.member.is_on(&self.node.config.node.name)
        };
        !group.members.iter().all(is_own)
    }
}

/// Returns whether the replica that gave this view considers itself a voter.
fn is_voter(info: &GroupInfo) -> bool {
    info.members.iter().any(|it| it.member.raft_id == info.raft_id && it.role == MemberRole::Voter)
}

/// Returns the view of the replica that would win an election: the voter with the newest log, or a
/// learner if no voter runs. With equal logs, the highest commit index has the newest membership.
///
/// A new learner receives the log before it applies it. Meanwhile its log is as new as the
/// leader's, but it lists no members, or members that were replaced long ago.
fn likely_leader(views: impl Iterator<Item = GroupInfo>) -> Option<GroupInfo> {
    views.max_by_key(|it| {
        (is_voter(it), it.recovery.log_last_term, it.log_last_index, it.commit_index)
    })
}

/// Returns a line for each replica that has stopped, with the reason.
fn stop_reasons(voters: &Voters) -> impl Iterator<Item = String> + use<> {
    let line =
        |it: Arc<Replica>| Some(format!("{}: {}", it.disk.name(), it.bulkhead.stop_reason()?));
    voters.all().into_values().filter_map(line)
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;
    use wire::cluster::group::{Member, RecoveryInfo};

    use super::*;

    /// Returns the view of a replica whose log ends at `index` of term 1.
    fn view(raft_id: u64, index: u64, voters: &[u64], learners: &[u64]) -> GroupInfo {
        let member = |id: &u64| MemberInfo {
            member: Member {
                raft_id: *id,
                directory_id: Uuid::nil(),
                node: format!("a:/d{id}"),
                address: "a:1".parse().unwrap(),
            },
            role: if voters.contains(id) { MemberRole::Voter } else { MemberRole::Learner },
            is_leader: false,
            match_index: None,
            is_active: None,
            is_full: false,
            is_behind: false,
            snapshot_failure: None,
        };
        GroupInfo {
            group: "om".to_owned(),
            raft_id,
            term: 1,
            leader: None,
            commit_index: 0,
            applied_index: 0,
            log_first_index: 1,
            log_last_index: index,
            state_hash: String::new(),
            members: voters.iter().chain(learners).map(member).collect(),
            vote: 0,
            protection: Default::default(),
            recovery: RecoveryInfo { log_last_term: 1, ..RecoveryInfo::default() },
        }
    }

    fn chosen<const N: usize>(views: [GroupInfo; N]) -> Option<u64> {
        likely_leader(views.into_iter()).map(|info| info.raft_id)
    }

    #[test]
    fn a_learner_that_has_not_applied_its_log_does_not_decide_the_quorum() {
        let voter = |raft_id, index| view(raft_id, index, &[3, 4], &[5]);
        for (voters, learners) in [(&[][..], &[][..]), (&[1, 2, 3], &[]), (&[2, 3, 4], &[5])] {
            let views = [voter(3, 89), voter(4, 90), view(5, 90, voters, learners)];
            assert_eq!(chosen(views), Some(4), "{voters:?}");
        }
    }

    #[test]
    fn a_follower_that_has_not_applied_a_removal_does_not_decide_the_quorum() {
        let leader = GroupInfo { commit_index: 90, ..view(1, 90, &[1, 2, 4], &[]) };
        let follower = GroupInfo { commit_index: 89, ..view(4, 90, &[1, 2, 3, 4], &[]) };
        assert_eq!(chosen([leader, follower]), Some(1));
    }

    #[test]
    fn a_learner_decides_the_quorum_if_no_voter_runs() {
        assert_eq!(chosen([view(4, 90, &[1, 2, 3], &[4]), view(5, 10, &[1], &[])]), Some(4));
        assert_eq!(chosen([]), None);
    }
}
