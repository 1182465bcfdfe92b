//! Handles the calls about the records of nodes ([`wire::node`]).

use consensus::Priority;
use wire::node::{NodeInfo, RegisterNode, RemoveNode};
use wire::status::Failure;
use wire::upgrade::FeatureLevel;

use super::Scm;
use crate::command::Command;
use crate::error::store_failure;
use crate::schema::{NODE, NodeRow, datanodes, load, nodes};

impl Scm {
    /// Logs the record of a node, unless it is unchanged. The caller must have confirmed that this
    /// replica leads.
    pub(crate) async fn register_node(&self, request: RegisterNode) -> Result<(), Failure> {
        let known: Option<NodeRow> =
            load(&self.view()?, NODE, request.id.0.as_bytes()).map_err(store_failure)?;
        if known.is_some_and(|row| row.name == request.name && row.address == request.address) {
            return Ok(());
        }
        self.change_node(Command::RegisterNode(request)).await
    }

    pub(crate) async fn remove_node(&self, request: RemoveNode) -> Result<(), Failure> {
        self.change_node(Command::RemoveNode(request.id)).await
    }

    async fn change_node(&self, command: Command) -> Result<(), Failure> {
        // The upgrade may be waiting for this node. Its first report after that creates the record.
        if self.group.status().level < FeatureLevel::V0_5 {
            return Ok(());
        }
        self.propose(command, Priority::Freeing).await.map(drop)
    }

    pub(crate) async fn list_nodes(&self) -> Result<Vec<NodeInfo>, Failure> {
        let view = self.read().await?;
        let all_datanodes = datanodes(&*view).map_err(store_failure)?;
        let describe = |(id, NodeRow { name, address })| {
            let own =
                all_datanodes.iter().filter(|(_, row)| row.address.as_ref() == Some(&address));
            let datanodes = own.map(|(id, _)| *id).collect();
            NodeInfo { id, name, address, datanodes }
        };
        Ok(nodes(&*view).map_err(store_failure)?.into_iter().map(describe).collect())
    }
}
