//! Handles the calls about the records of nodes ([`wire::node`]).

use consensus::Priority;
use wire::ids::NodeId;
use wire::node::{NodeInfo, RegisterNode, RemoveNode};
use wire::status::Failure;
use wire::upgrade::FeatureLevel;

use super::Scm;
use super::leader::ScmLeader;
use crate::command::Command;
use crate::error::store_failure;
use crate::schema::{NODE, NodeRow, load, nodes};

impl Scm {
    /// Creates or updates the record of a node that is being admitted.
    pub(crate) async fn register_node(&self, request: RegisterNode) -> Result<(), Failure> {
        self.read().await?;
        if self.node_row(request.id)?.is_some_and(|row| describes(&row, &request)) {
            return Ok(());
        }
        self.change_node(Command::RegisterNode(request)).await
    }

    /// Keeps the record of a node that has reported up to date. The caller must have confirmed that
    /// this replica leads.
    pub(crate) async fn refresh_node(
        &self,
        leader: &ScmLeader,
        node: RegisterNode,
    ) -> Result<(), Failure> {
        // The record stays with a process that still reports. Otherwise a clone at another address
        // and its original would rewrite it with each report.
        let is_reporting = |row: &NodeRow| {
            leader.worker_reports.lock().is_current(&row.name, &row.address, self.clock.steady_ns())
        };
        if self.node_row(node.id)?.is_some_and(|row| describes(&row, &node) || is_reporting(&row)) {
            return Ok(());
        }
        self.change_node(Command::RegisterNode(node)).await
    }

    pub(crate) async fn remove_node(&self, RemoveNode { id }: RemoveNode) -> Result<(), Failure> {
        self.read().await?;
        if self.node_row(id)?.is_none() {
            return Ok(());
        }
        self.change_node(Command::RemoveNode(id)).await
    }

    pub(crate) async fn list_nodes(&self) -> Result<Vec<NodeInfo>, Failure> {
        let rows = nodes(&*self.read().await?).map_err(store_failure)?;
        let describe = |(id, NodeRow { name, address })| NodeInfo { id, name, address };
        Ok(rows.into_iter().map(describe).collect())
    }

    fn node_row(&self, id: NodeId) -> Result<Option<NodeRow>, Failure> {
        load(&self.view()?, NODE, id.0.as_bytes()).map_err(store_failure)
    }

    async fn change_node(&self, command: Command) -> Result<(), Failure> {
        // The upgrade may be waiting for this node. Its first report after that creates the record.
        if self.group.status().level < FeatureLevel::V0_5 {
            return Ok(());
        }
        self.propose(command, Priority::Freeing).await.map(drop)
    }
}

fn describes(row: &NodeRow, node: &RegisterNode) -> bool {
    row.name == node.name && row.address == node.address
}
