//! Founds the OM groups that an operator adds, and keeps groups on the nodes that are named for them.
//!
//! ```text
//!  group 0 permits an attempt --> the first node begins as the only voter --> the others add
//!  themselves --> the leader reports a voter on each node --> founded
//! ```
//!
//! A group that is not founded holds nothing. So if its first node has no replica, it begins
//! another attempt, with higher raft ids.
//!
//! Invariants:
//! * Each permit begins at most one history, and group 0 gives none for a founded group.
//! * A replica serves only when the node knows that its attempt has founded the group (`voters`).
//! * A node begins no replica of an OM group while it has one of another.
//!
//! Not here: which nodes these are (`assignment`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use client::service::{call_om, call_scm};
use tokio::time::{Instant, timeout};
use wire::failpoint;
use wire::group::{GroupInfo, MembershipChange};
use wire::om::{ChangeOmGroups, OmGroupInfo};
use wire::operator::LivenessInfo;
use wire::worker::ListWorkers;

use super::{
    CALL_TIMEOUT, CLUSTER_LOOK_INTERVAL, GROWTH_LOOK_INTERVAL, OM_KEEPER, ReplicaState, Step,
    VoterKeeper, rejoins,
};
use crate::config::Group;
use crate::contacts::node_of;
use crate::disk_set::assignment::{Assignment, members_on};
use crate::disk_set::growth::ServingNodes;
use crate::disk_set::stamps::StampKeeper;
use crate::disk_set::{DiskSet, note};

impl DiskSet {
    /// Asks group 0 for the groups, and starts a keeper for each one that concerns this node.
    /// Returns whether its leader has answered. A single server does not ask.
    pub(crate) async fn learn_om_groups(self: &Arc<Self>) -> bool {
        if !self.config.is_cluster() {
            return false;
        }
        let groups = timeout(CLUSTER_LOOK_INTERVAL, self.links.om.refresh()).await;
        let Ok(Ok(groups)) = groups else { return false };

        let node = &self.config.node.name;
        for OmGroupInfo { id, record } in groups.into_iter().filter(|it| !it.id.is_first()) {
            let voters = self.voters(Group::Om(id));
            if record.is_founded {
                voters.serves_from.store(record.first_raft_id, Ordering::Relaxed);
            }
            let is_listed = record.nodes.contains(node) || record.members.contains_key(node);

            let mut kept = self.added_groups.lock();
            let Some(kept) = kept.as_mut() else { break };
            if (is_listed || !voters.is_empty()) && kept.insert(id) {
                let keeper = VoterKeeper::new(voters.clone(), &self.config);
                self.tasks.lock().push(self.workers.start(self, keeper));
                if kept.len() == 1 && !note::keeps_data(&self.config) {
                    self.tasks.lock().push(self.workers.start(self, StampKeeper));
                }
            }
        }
        true
    }

    /// Returns what the node has last heard about the nodes of an OM group.
    pub(in crate::disk_set) fn assignment(&self, group: Group) -> Option<Assignment> {
        let Group::Om(id) = group else { return None };
        Assignment::of(id, &self.links.om.known())
    }

    /// Returns whether this node may begin a replica of a group.
    pub(super) fn may_hold(&self, group: Group) -> bool {
        let is_om = |group| matches!(group, Group::Om(_));
        let mut others = self.links.voters.values().filter(|it| it.group != group);
        let has_other = is_om(group) && others.any(|it| is_om(it.group) && !it.is_empty());
        !has_other && self.assignment(group).is_none_or(|it| it.allows(&self.config.node.name))
    }

    /// Returns whether group 0 still says this about a group.
    pub(super) async fn confirms(&self, group: Group, known: Option<&Assignment>) -> bool {
        matches!(timeout(CALL_TIMEOUT, self.links.om.refresh()).await, Ok(Ok(_)))
            && self.assignment(group).as_ref() == known
    }
}

impl VoterKeeper {
    /// Takes the steps of an added group that need no leader. Returns whether there was one, or
    /// `None` if the leader must be asked.
    pub(super) async fn founding_step(
        &mut self,
        set: &Arc<DiskSet>,
    ) -> anyhow::Result<Option<bool>> {
        let (group, node) = (self.voters.group, &set.config.node.name);
        if self.voters.serves_from.load(Ordering::Relaxed) == u64::MAX {
            set.learn_om_groups().await;
        }
        let Some(Assignment { id, record, .. }) = set.assignment(group) else {
            return Ok(Some(false));
        };
        self.is_founding = !record.is_founded;
        if self.is_founding {
            // Other nodes may have named positions of an abandoned attempt.
            set.stamps.known(group).set_remote(Vec::new());
        }

        let replicas = self.voters.all();
        if let Some((_, abandoned)) = replicas.range(..record.first_raft_id).next() {
            return self.remove_replica(set, abandoned, true).await.map(|()| Some(true));
        }
        let has_replica = replicas.values().any(|it| !it.bulkhead.is_stopped());
        if record.is_founded || record.nodes.first() != Some(node) || has_replica {
            let is_listed = record.nodes.contains(node) || record.members.contains_key(node);
            let is_idle = replicas.is_empty() && (!is_listed || record.members.is_empty());
            return Ok(is_idle.then_some(false));
        }

        // Only a founded group is stamped, so group 0 has gone back in time, and will be told.
        if !set.stamps.newest.lock().of(group.name()).position.is_none() {
            return Ok(Some(false));
        }

        let _choice = set.om_choice.lock().await;
        let Some(disk) = self.choose_disk(set) else { return Ok(Some(false)) };
        self.prepare_disk(set, &disk).await?;
        failpoint::hit("om_group_before_found");
        let permit = call_om(&**set.links.om.first(), ChangeOmGroups::Found(id, node.clone()));
        timeout(CALL_TIMEOUT, permit).await??;
        failpoint::hit("om_group_after_permit");

        // Each change of the nodes raises the raft id too, so no other node can take this one.
        let groups = timeout(CALL_TIMEOUT, set.links.om.refresh()).await??;
        let record = Assignment::of(id, &groups).map(|it| it.record).unwrap_or_default();
        if record.is_founded || record.nodes.first() != Some(node) {
            return Ok(Some(false));
        }

        tracing::info!(group = group.name(), raft_id = record.first_raft_id, "began a new group");
        *self.voters.permit.lock() = Some((record.first_raft_id, record.first_level));
        set.start_replica(&self.voters, &disk, record.first_raft_id, None)?;
        Ok(Some(true))
    }

    /// Returns the step by which a named node gets a member, or another node loses its replica.
    pub(super) async fn assignment_step(
        &mut self,
        set: &DiskSet,
        (assigned, group): (&Assignment, &GroupInfo),
        here: &BTreeMap<u64, ReplicaState>,
        has_no_member: bool,
    ) -> Option<Step> {
        if has_no_member {
            let is_wanted = assigned.is_pinned()
                || (!here.is_empty() && rejoins(&set.config, group, &self.voters.all()));
            if is_wanted && self.choose_disk(set).is_some() {
                return Some(Step::AddLearner);
            }
            let is_member = |id: &u64| group.members.iter().any(|info| info.member.raft_id == *id);
            return here.keys().copied().find(|id| !is_member(id)).map(Step::Discard);
        }
        if !here.contains_key(&group.raft_id) {
            self.silent_since.clear();
            return None;
        }
        if let Some(raft_id) = assigned.surplus(&group.members)
            && set.confirms(self.voters.group, Some(assigned)).await
        {
            return Some(Step::Change(MembershipChange::Remove { raft_id, force: false }));
        }

        if Instant::now() >= self.growth_at && !self.is_founding {
            self.growth_at = Instant::now() + GROWTH_LOOK_INTERVAL;
            let old = self.departed_node(set, assigned, group).await?;
            let candidates = timeout(CALL_TIMEOUT, self.candidates(set)).await.ok()??;
            return assigned.replacement(old, candidates, &group.members).map(Step::Reassign);
        }
        None
    }

    /// Returns a node of the group that is being decommissioned, or that will not come back.
    async fn departed_node(
        &mut self,
        set: &DiskSet,
        assigned: &Assignment,
        group: &GroupInfo,
    ) -> Option<String> {
        let (datanodes, nodes) = (set.datanodes().await?, assigned.nodes());
        let serving = ServingNodes::of(&datanodes);
        let before = std::mem::take(&mut self.silent_since);
        for node in &nodes {
            if members_on(group, node).iter().all(|info| info.is_active != Some(true)) {
                let since = before.get(node).copied().unwrap_or_else(Instant::now);
                self.silent_since.insert(node.clone(), since);
            }
        }

        nodes.into_iter().find(|node| {
            let own = Vec::from_iter(datanodes.iter().filter(|it| node_of(&it.node) == node));
            let is_decommissioned = !own.is_empty() && !serving.0.contains_key(node);
            // If this node has no datanode, the others may never have had one either.
            let is_forgotten = own.is_empty() && set.config.data_disk_count() > 0;
            // A recovered group 0 may name nodes that it has left long ago.
            let is_outdated = assigned.id.is_first()
                && group.recovery.era_floor > 0
                && members_on(group, node).is_empty()
                && (assigned.taken.contains(node)
                    || own.iter().all(|it| it.liveness != LivenessInfo::Live));
            let silence = self.silent_since.get(node).map(Instant::elapsed);
            is_decommissioned
                || ((is_forgotten || is_outdated) && silence > Some(set.config.scm.dead_after.0))
        })
    }

    /// Returns the running nodes that could have a voter, unless an added group has them.
    async fn candidates(&self, set: &DiskSet) -> Option<Vec<String>> {
        let datanodes = set.datanodes().await?;
        let mut serving = ServingNodes::of(&datanodes).0;
        serving.retain(|_, is_live| *is_live);
        if self.voters.group != Group::OM {
            let first = set.leader_info(Group::OM).await?;
            return Some(
                serving.into_keys().filter(|it| members_on(&first, it).is_empty()).collect(),
            );
        }

        let mut reports = call_scm(&*set.links.scm, ListWorkers {}).await.ok()?;
        reports.retain(|report| {
            let has_datanode = datanodes.iter().any(|it| node_of(&it.node) == report.node);
            report.workers.iter().any(|worker| worker.name == OM_KEEPER)
                && report.age_ms < set.config.scm.dead_after.as_ms()
                && (serving.contains_key(&report.node) || !has_datanode)
        });
        Some(reports.into_iter().map(|report| report.node).collect())
    }
}
