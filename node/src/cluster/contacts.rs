//! Remembers the addresses of other nodes across restarts.
//!
//! Voters move, so a node that knew only those from the time of its join could lose its cluster. Every
//! node therefore polls the members of SCM and OM group 0, and keeps their addresses in its record.
//!
//! Invariants:
//! * The addresses are hints. A node there must still prove the cluster key.
//! * They are replaced only when both groups have a leader.
//! * A node with metadata also remembers some datanodes. At its start, their stamps show whether the
//!   metadata has advanced without it.
//!
//! Not here: finding the leader (the crate `client`).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use client::failover::{OmClient, ScmClient};
use client::router::OmRouter;
use client::service::{ScmService, call_om, call_scm};
use platform::worker::{Progress, Spec, Worker};
use wire::group::GroupInfo;
use wire::host::HostPort;
use wire::operator::{GetGroup, GetLifecyclePaused, ListDatanodes, LivenessInfo};
use wire::status::Failure;
use wire::worker::ListPausedWorkers;

use crate::config::Group;
use crate::identity::NodeIdentity;

/// Time until the next request after the members have changed. Voters move in quick succession while
/// a cluster forms. The time then doubles up to [`POLL_INTERVAL`].
const POLL_INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Time between two requests for the members.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of unanswered requests between two warnings. This makes one warning an hour.
const POLLS_BETWEEN_WARNINGS_MAX: u32 = 360;
/// Maximum number of remembered datanodes.
const DATANODES_MAX: usize = 10;

/// Returns a group as its leader sees it. The first call only finds the leader, to which the client
/// then sends the second.
pub(crate) async fn leader_info(
    om: &OmRouter,
    scm: &dyn ScmService,
    group: Group,
) -> Option<GroupInfo> {
    match group {
        Group::Om(id) => {
            let om = &*om.group(id);
            call_om(om, GetLifecyclePaused {}).await.ok()?;
            call_om(om, GetGroup {}).await.ok()
        }
        Group::Scm => {
            call_scm(scm, ListPausedWorkers {}).await.ok()?;
            call_scm(scm, GetGroup {}).await.ok()
        }
    }
}

/// Regularly asks for the members, tells the clients, and saves them. If no node answers, it logs
/// which ones were asked.
pub(crate) struct Contacts {
    /// The client of group 0, which knows the members of the other groups.
    om: Arc<OmClient>,
    node: Arc<NodeIdentity>,
    /// Whether the node has the roles OM and SCM.
    has_metadata: bool,
    backoff: WarningBackoff,
    interval: Duration,
}

impl Contacts {
    pub(crate) fn new(om: Arc<OmClient>, node: Arc<NodeIdentity>, has_metadata: bool) -> Self {
        Self {
            om,
            node,
            has_metadata,
            backoff: WarningBackoff::default(),
            interval: POLL_INTERVAL_MIN,
        }
    }
}

impl Worker for Contacts {
    type Owner = ScmClient;

    fn spec(&self, _: &ScmClient) -> Spec {
        let essential = Some("a node that misses new members may not find the cluster again");
        Spec { essential, is_quiet: true, ..Spec::new("contacts", "checks", self.interval) }
    }

    async fn turn(&mut self, scm: &Arc<ScmClient>) -> Result<Progress, Failure> {
        let Self { om, node, has_metadata, backoff, interval } = self;
        *interval = POLL_INTERVAL.min(2 * *interval);

        // The voter keepers add to the record too.
        let known = node.voters();
        for address in known.keys() {
            om.learn(address);
            scm.learn(address);
        }
        let of_om = call_om(&**om, GetGroup {}).await;
        let of_scm = call_scm(&**scm, GetGroup {}).await;

        if let Some(error) = backoff.error_to_log(&of_om, &of_scm) {
            let asked = Vec::from_iter(known.keys().map(ToString::to_string));
            tracing::warn!(
                asked = asked.join(", "),
                %error,
                "no node with a voter answers: start them. If all were replaced while this node \
                 was away, start it with a new join token"
            );
        }

        let groups = [of_om.ok(), of_scm.clone().ok()];
        let found: BTreeSet<HostPort> = groups.iter().flatten().flat_map(addresses).collect();
        for address in &found {
            om.learn(address);
            scm.learn(address);
        }

        // If only one group answered, saving would forget the other. A replica that waits to be
        // added knows no members.
        let is_whole =
            groups.iter().all(|group| group.as_ref().is_some_and(|group| group.leader.is_some()));
        if is_whole {
            let voters = groups.iter().flatten().flat_map(voters_of);
            node.update(|record| record.voters = voters.collect());
            if node.voters() != known {
                *interval = POLL_INTERVAL_MIN;
            }
        }

        if is_whole && *has_metadata {
            let mut all = call_scm(&**scm, ListDatanodes {}).await?;
            all.retain(|info| info.liveness != LivenessInfo::Dead);
            let found = BTreeSet::from_iter(all.into_iter().filter_map(|it| it.datanode.address));
            node.update(|it| it.datanodes = found.into_iter().take(DATANODES_MAX).collect());
        }
        of_scm.map(|_| Progress::done(1))
    }
}

/// Counts requests in a row that were not answered.
#[derive(Debug, Default)]
struct WarningBackoff {
    failures: u32,
    /// The unanswered request at which to warn next.
    next: u32,
}

impl WarningBackoff {
    /// Records the outcomes of a request to both groups. Returns the error if it is time to warn
    /// that neither answers.
    fn error_to_log<'a, T, E>(
        &mut self,
        of_om: &Result<T, impl Sized>,
        of_scm: &'a Result<T, E>,
    ) -> Option<&'a E> {
        let should_warn = self.should_warn(of_om.is_err() && of_scm.is_err());
        of_scm.as_ref().err().filter(|_| should_warn)
    }

    /// Records a request and returns whether to warn: after the first unanswered one, then at
    /// growing intervals.
    fn should_warn(&mut self, has_failed: bool) -> bool {
        if !has_failed {
            *self = Self::default();
            return false;
        }

        self.failures = self.failures.saturating_add(1);
        let is_now = self.failures >= self.next.max(1);
        if is_now {
            self.next = self.failures.saturating_add(self.failures.min(POLLS_BETWEEN_WARNINGS_MAX));
        }
        is_now
    }
}

fn addresses(group: &GroupInfo) -> impl Iterator<Item = HostPort> + '_ {
    group.members.iter().map(|member| member.member.address.clone())
}

/// Returns the node in the name of a datanode or a member. It is empty for one from the time before
/// the cluster.
pub(crate) fn node_of(name: &str) -> &str {
    name.split(":/").next().filter(|node| !node.contains('/')).unwrap_or_default()
}

/// Returns the address and the name of each node that has a member of a group.
pub(crate) fn voters_of(group: &GroupInfo) -> impl Iterator<Item = (HostPort, String)> + '_ {
    let members = group.members.iter().map(|info| &info.member);
    let named = members.filter(|it| !it.has_no_address() && !node_of(&it.node).is_empty());
    named.map(|member| (member.address.clone(), node_of(&member.node).to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_is_told_at_growing_intervals_and_anew_after_an_answer() {
        let mut backoff = WarningBackoff::default();
        let warnings: Vec<u32> = (1..=1200).filter(|_| backoff.should_warn(true)).collect();
        assert_eq!(warnings, [1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 872]);
        assert!(!backoff.should_warn(false));
        assert!(backoff.should_warn(true));
    }

    #[test]
    fn an_answer_of_either_group_ends_a_silence() {
        for (of_om, of_scm) in [(Ok(()), Ok(())), (Err("om"), Ok(())), (Ok(()), Err("scm"))] {
            let mut backoff = WarningBackoff::default();
            let warnings = (0..100)
                .filter_map(|_| backoff.error_to_log(&Err::<(), _>("om"), &Err("scm")))
                .count();
            assert_eq!(warnings, 7);
            assert_eq!(backoff.error_to_log(&of_om, &of_scm), None);
            assert_eq!(backoff.error_to_log(&Err::<(), _>("om"), &Err("scm")), Some(&"scm"));
        }
    }
}
