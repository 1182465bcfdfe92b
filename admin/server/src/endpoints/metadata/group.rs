//! Routes for the Raft groups of OM and SCM and their members.

use std::time::Duration;

use admin_api::{GetGroup, Reason, RemoveMember, Service, TransferLeadership, node_of};
use tokio::time::timeout;
use wire::cluster::group::{GroupInfo, MemberInfo, MemberRole, MembershipChange};
use wire::om::operator::GetLifecyclePaused;
use wire::storage::scrub::GetScrubRequest;

use crate::context::AdminContext;
use crate::error::{ApiError, ApiResult};
use crate::route::Route;

/// How long to wait for a leader. If there is one, it responds within this.
const LEADER_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) fn routes() -> Vec<Route> {
    vec![Route::new(get), Route::new(remove), Route::new(transfer)]
}

/// Returns the group as its leader sees it, or, without a leader, as any replica does. A replica
/// that waits to be added or has just been removed may respond too, and knows little.
pub(crate) async fn info(context: &AdminContext, group: Service) -> ApiResult<GroupInfo> {
    check_exists(context, group).await?;
    let ask = || async {
        match group {
            Service::Om(id) => context.om_of(id, wire::cluster::group::GetGroup {}).await,
            Service::Scm => context.scm(wire::cluster::group::GetGroup {}).await,
        }
    };
    let found = ask().await?;
    if found.leader == Some(found.raft_id) {
        return Ok(found);
    }

    // Only a leader serves this cheap call, and the client then sends the next call there first.
    let lead = async {
        match group {
            Service::Om(id) => context.om_of(id, GetLifecyclePaused {}).await.map(drop),
            Service::Scm => context.scm(GetScrubRequest {}).await.map(drop),
        }
    };
    match timeout(LEADER_TIMEOUT, lead).await {
        Ok(Ok(())) => ask().await,
        _ => Ok(found),
    }
}

async fn check_exists(context: &AdminContext, group: Service) -> ApiResult<()> {
    match group {
        Service::Om(id) => context.check_om_group(id).await,
        Service::Scm => Ok(()),
    }
}

async fn change(
    context: &AdminContext,
    group: Service,
    change: MembershipChange,
) -> ApiResult<GroupInfo> {
    check_exists(context, group).await?;
    match group {
        Service::Om(id) => context.om_of(id, change).await?,
        Service::Scm => context.scm(change).await?,
    }
    info(context, group).await
}

async fn get(context: &AdminContext, request: GetGroup) -> ApiResult<GroupInfo> {
    info(context, request.group).await
}

async fn remove(context: &AdminContext, request: RemoveMember) -> ApiResult<GroupInfo> {
    let RemoveMember { group, raft_id, force } = request;
    if let Some(refusal) =
        fault_tolerance_loss(&info(context, group).await?, raft_id).filter(|_| !force)
    {
        return Err(ApiError::Conflict(Reason::ToleranceLost, refusal));
    }
    change(context, group, MembershipChange::Remove { raft_id, force }).await
}

/// Returns a warning if removing a member would reduce the group's fault tolerance. Removing one
/// that is down or lagging does not, nor does going from two voters to one.
fn fault_tolerance_loss(group: &GroupInfo, raft_id: u64) -> Option<String> {
    let voters = || group.members.iter().filter(|member| member.role == MemberRole::Voter);
    let active = |member: &&MemberInfo| member.is_active != Some(false) && !member.is_behind;
    let survived = |active: usize, voters: usize| active.saturating_sub(voters / 2 + 1);
    let rest = || voters().filter(|member| member.member.raft_id != raft_id);

    let now = survived(voters().filter(active).count(), voters().count());
    let then = survived(rest().filter(active).count(), rest().count());
    (then < now).then(|| {
        format!(
            "without replica {raft_id}, {} would have {} voters and tolerate {then} failures \
             instead of {now}. Add another one first, or force it",
            group.group,
            rest().count()
        )
    })
}

/// Whether a voter is known to be healthy and up to date, so that it counts toward a quorum.
pub(crate) fn keeps_up(voter: &MemberInfo) -> bool {
    voter.is_active == Some(true) && !voter.is_behind && !voter.is_full
}

/// Returns the reason not to stop `node`: it has a voter, and the healthy voters on the nodes that
/// keep running are no majority. `may_stop` says which nodes do not keep running.
pub(crate) fn quorum_loss(
    group: &GroupInfo,
    node: &str,
    may_stop: impl Fn(&str) -> bool,
) -> Option<String> {
    let voters = || group.members.iter().filter(|member| member.role == MemberRole::Voter);
    let remains =
        |member: &&MemberInfo| keeps_up(member) && !may_stop(node_of(&member.member.node));
    let (remaining, all) = (voters().filter(remains).count(), voters().count());
    let has_voter = voters().any(|member| node_of(&member.member.node) == node);

    (has_voter && 2 * remaining <= all).then(|| {
        format!(
            "stopping {node} would make the metadata unavailable: only {remaining} of the {all} \
             voters of {} would remain. Bring the other nodes back into service first, or force it \
             and accept the outage",
            group.group
        )
    })
}

async fn transfer(context: &AdminContext, request: TransferLeadership) -> ApiResult<GroupInfo> {
    let TransferLeadership { group, raft_id } = request;
    check_exists(context, group).await?;
    let request = wire::cluster::group::TransferLeadership { raft_id };
    match group {
        Service::Om(id) => context.om_of(id, request).await?,
        Service::Scm => context.scm(request).await?,
    }
    info(context, group).await
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;
    use wire::cluster::group::Member;

    use super::*;

    /// Returns a group of voters. Those in `silent` do not answer.
    fn voters(count: u64, silent: &[u64]) -> GroupInfo {
        let members = (1..=count).map(|raft_id| MemberInfo {
            snapshot_failure: None,
            member: Member {
                raft_id,
                directory_id: Uuid::from_u128(raft_id.into()),
                node: format!("m{raft_id}"),
                address: "m:1".parse().expect("an address"),
            },
            role: MemberRole::Voter,
            is_leader: raft_id == 1,
            match_index: None,
            is_full: false,
            is_behind: false,
            is_active: Some(!silent.contains(&raft_id)),
        });
        GroupInfo {
            group: "om".to_owned(),
            raft_id: 1,
            term: 1,
            leader: Some(1),
            commit_index: 1,
            applied_index: 1,
            log_first_index: 1,
            log_last_index: 1,
            state_hash: String::new(),
            members: members.collect(),
            vote: 1,
            protection: wire::cluster::group::ProtectionInfo::default(),
            recovery: wire::cluster::group::RecoveryInfo::default(),
        }
    }

    #[test]
    fn member_that_is_needed_stays_and_a_lost_one_may_go() {
        let refusal = fault_tolerance_loss(&voters(3, &[]), 2).expect("a refusal");
        assert!(refusal.contains("2 voters and tolerate 0 failures instead of 1"), "{refusal}");
        assert!(fault_tolerance_loss(&voters(5, &[]), 2).is_some());

        for (count, silent, removed) in
            [(3, vec![2], 2), (4, vec![2], 2), (4, vec![], 2), (2, vec![], 2), (1, vec![], 1)]
        {
            assert_eq!(
                fault_tolerance_loss(&voters(count, &silent), removed),
                None,
                "{count} {silent:?} {removed}"
            );
        }
    }
}
