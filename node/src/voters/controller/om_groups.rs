//! Bootstraps (*founds*) the Raft group of each OM group that an operator adds. Also replaces an OM
//! group's nodes when they are decommissioned or removed, but not when they are merely down.
//!
//! The operator assigns a list of nodes to the new group, and the first of them creates its Raft
//! log. If that node could do so on its own, it might lose its disk and create a second log, and
//! the group would have two conflicting histories. It therefore needs a permit from OM group 0 for
//! each attempt:
//!
//! ```text
//!  group 0 permits an attempt --> the first node begins as the only voter --> the others add
//!  themselves --> the leader reports a voter on each node --> founded
//! ```
//!
//! A group stores no data until it is founded, so an attempt can safely be abandoned. If the first
//! node loses its replica before that, it starts another attempt. Each attempt uses higher raft
//! ids, by which the replicas of abandoned attempts are recognized.
//!
//! Invariants:
//! * Each permit creates at most one Raft log, and group 0 issues none for a founded group.
//! * A replica serves only when the node knows that the replica belongs to the successful attempt
//!   (`replicas`).
//! * A node creates no replica of an OM group while it has a replica of another.

use std::sync::atomic::Ordering;

use rpc::service::call_om;
use tokio::time::{Instant, timeout};
use wire::cluster::group::GroupInfo;
use wire::cluster::node::LivenessInfo;
use wire::failpoint;
use wire::om::ChangeOmGroups;

use super::{BUSY_CHECK_INTERVAL, CHECK_INTERVAL, VoterController};
use crate::cluster::address_refresh::node_of;
use crate::config::Group;
use crate::replicas::group::CALL_TIMEOUT;
use crate::voters::assignment::{Assignment, members_on};
use crate::voters::manager::{NODE_LIST_AGE_MAX, VoterManager};
use crate::voters::node_list::NodeList;

impl VoterController {
    /// Executes the steps of an added group that need no leader. Returns whether it made a change,
    /// or `None` if the caller should continue with the leader's view.
    pub(super) async fn founding_step(
        &mut self,
        manager: &VoterManager,
    ) -> anyhow::Result<Option<bool>> {
        let (group, node) = (self.voters.group, &manager.node.config.node.name);
        if self.voters.serves_from.load(Ordering::Relaxed) == u64::MAX {
            manager.refresh_om_groups().await;
        }
        let Some(Assignment { id, record, .. }) = manager.assignment(group) else {
            return Ok(Some(false));
        };
        self.is_founding = !record.is_founded;
        self.interval = if self.is_founding { BUSY_CHECK_INTERVAL } else { CHECK_INTERVAL };
        if self.is_founding {
            // Other nodes may have reported log positions of an abandoned attempt.
            manager.node.watermarks.known(group).clear_remote();
        }

        let replicas = self.voters.all();
        if let Some((_, abandoned)) = replicas.range(..record.first_raft_id).next() {
            return self.remove_replica(manager, abandoned, true).await.map(|()| Some(true));
        }
        let has_replica = replicas.values().any(|it| !it.bulkhead.is_stopped());
        if record.is_founded || record.nodes.first() != Some(node) || has_replica {
            let is_listed = record.nodes.contains(node) || record.members.contains_key(node);
            let is_idle = replicas.is_empty() && (!is_listed || record.members.is_empty());
            return Ok(is_idle.then_some(false));
        }

        // Only founded groups appear in watermarks, so group 0 was rolled back. `RollbackGuard`
        // will register the group again.
        if !manager.node.watermarks.newest.lock().of(group.name()).position.is_none() {
            return Ok(Some(false));
        }

        let _choice = manager.om_choice.lock().await;
        let Some(disk) = self.local_node(manager).choose_disk(0).map(|disk| disk.id) else {
            return Ok(Some(false));
        };
        let Some(disk) = self.prepare_disk(manager, disk).await? else { return Ok(Some(false)) };
        failpoint::hit("om_group_before_found");
        let permit =
            call_om(&**manager.node.links.om.first(), ChangeOmGroups::Found(id, node.clone()));
        timeout(CALL_TIMEOUT, permit).await??;
        failpoint::hit("om_group_after_permit");

        // Any change of the group's nodes also raises the raft id, so no other node can use this
        // one.
        let groups = timeout(CALL_TIMEOUT, manager.node.links.om.refresh()).await??;
        let record = Assignment::of(id, &groups).map(|it| it.record).unwrap_or_default();
        if record.is_founded || record.nodes.first() != Some(node) {
            return Ok(Some(false));
        }

        tracing::info!(group = group.name(), raft_id = record.first_raft_id, "created a new group");
        *self.voters.permit.lock() = Some((record.first_raft_id, record.first_level));
        manager.replicas.start(&self.voters, &disk, record.first_raft_id, None)?;
        Ok(Some(true))
    }

    /// Asks group 0 to replace a node that has left the group. Only the leader's node does this.
    /// Returns whether a node was replaced.
    pub(super) async fn reassign(
        &mut self,
        manager: &VoterManager,
        info: &GroupInfo,
    ) -> anyhow::Result<bool> {
        let group = self.voters.group;
        let leads = self.voters.all().contains_key(&info.raft_id);
        let Some(assigned) = manager.assignment(group).filter(|it| it.is_binding() && leads) else {
            self.silent_since.clear();
            return Ok(false);
        };
        if self.is_founding || Instant::now() < self.reassign_at {
            return Ok(false);
        }
        self.reassign_at = Instant::now() + NODE_LIST_AGE_MAX;

        let Some(node_list) = manager.node_list(NODE_LIST_AGE_MAX).await else { return Ok(false) };
        let Some(old) = self.departed_node(manager, &node_list, &assigned, info) else {
            return Ok(false);
        };
        let candidates = self.candidates(manager, &node_list).await.unwrap_or_default();
        let Some(change) = assigned.replacement(old, candidates, &info.members) else {
            return Ok(false);
        };

        timeout(CALL_TIMEOUT, call_om(&**manager.node.links.om.first(), change.clone())).await??;
        tracing::info!(group = group.name(), ?change, "replaced a node that has left");
        Ok(true)
    }

    /// Returns a node of the group that is being decommissioned, or that will not come back.
    fn departed_node(
        &mut self,
        manager: &VoterManager,
        node_list: &NodeList,
        assigned: &Assignment,
        group: &GroupInfo,
    ) -> Option<String> {
        let (datanodes, nodes) = (&node_list.datanodes, assigned.nodes());
        let serving = node_list.serving();
        let before = std::mem::take(&mut self.silent_since);
        for node in &nodes {
            if members_on(group, node).iter().all(|info| info.is_active != Some(true)) {
                let since = before.get(node).copied().unwrap_or_else(Instant::now);
                self.silent_since.insert(node.clone(), since);
            }
        }

        nodes.into_iter().find(|node| {
            let own = Vec::from_iter(datanodes.iter().filter(|it| node_of(&it.node) == node));
            let is_decommissioned = !own.is_empty() && !serving.contains_key(node);
            // If this node has no datanode, the others may never have had one either.
            let is_forgotten = own.is_empty() && manager.node.config.data_disk_count() > 0;
            // A recovered group 0 may list nodes that it moved away from long ago.
            let is_outdated = assigned.id.is_first()
                && group.recovery.era_floor > 0
                && members_on(group, node).is_empty()
                && (assigned.taken.contains(node)
                    || own.iter().all(|it| it.liveness != LivenessInfo::Live));
            let silence = self.silent_since.get(node).map(Instant::elapsed);
            is_decommissioned
                || ((is_forgotten || is_outdated)
                    && silence > Some(manager.node.config.scm.dead_after.0))
        })
    }

    /// Returns the running nodes that could have a voter, unless an added group has them.
    async fn candidates(
        &self,
        manager: &VoterManager,
        node_list: &NodeList,
    ) -> Option<Vec<String>> {
        let live =
            node_list.serving().into_iter().filter(|(_, node)| node.is_live).map(|(name, _)| name);
        if self.voters.group == Group::OM {
            return Some(live.filter(|name| node_list.has_metadata(name) == Some(true)).collect());
        }
        let first = manager.replicas.leader_info(Group::OM).await?;
        Some(live.filter(|name| members_on(&first, name).is_empty()).collect())
    }
}
