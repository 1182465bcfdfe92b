//! Records the erasure code of `auto` once a new store has formed.
//!
//! Erasure coding cannot be undone, and a store cannot shrink below the width of its code. If the
//! code always followed the number of nodes, replacing one machine of three would turn coding on
//! while there are four, and the old machine could then never leave.
//!
//! But the code cannot be fixed at the first start either, because the disks and nodes of a new store
//! register one by one. So it follows them until both of these have happened:
//!
//! ```text
//!   AwaitsNodes --all disks of the initial nodes have registered--> AwaitsData
//!   AwaitsData  --a datanode reports the first block--------------> Ended(code)
//! ```
//!
//! A store that had datanodes before this feature level goes straight to `Ended`. So does one with data
//! whose operator chooses `auto`, which is the way out if an initial node never comes.
//!
//! Not here: which code suits the disks (`placement::code`), an operator's choice (`coding`).

use consensus::Priority;
use wire::cluster::upgrade::{FeatureLevel, ProcessInfo};
use wire::status::Failure;
use wire::storage::erasure::CodeChoice;

use super::Scm;
use super::domains::awaits_node_domain;
use super::leader::ScmLeader;
use crate::command::{AdvanceFormation, Command};
use crate::error::store_failure;
use crate::nodes::ClusterView;
use crate::placement::code_of;
use crate::schema::Formation;
use crate::state::formation;

impl Scm {
    /// Logs the next phase of the store's formation, if it is due.
    ///
    /// It must be called before a new datanode is logged, so that a new store is never mistaken for an
    /// upgraded one.
    pub(crate) async fn advance_formation(&self, leader: &ScmLeader) -> Result<(), Failure> {
        let phase = formation(&self.view()?).map_err(store_failure)?;
        if matches!(phase, Some(Formation::Ended(_)))
            || self.group.status().level < FeatureLevel::V0_5
        {
            return Ok(());
        }

        let processes = leader.worker_reports.lock().processes(self.clock.steady_ns());
        let view = self.view()?;
        let command = self.decide(leader, &view, |cluster| {
            let from = cluster.formation;
            if from.is_some() && awaits_node_domain(cluster, &view)? {
                return Ok(None);
            }
            Ok(next_phase(cluster, &processes).map(|to| AdvanceFormation { from, to }))
        })?;
        drop(view);
        let Some(command) = command else { return Ok(()) };

        self.propose(Command::AdvanceFormation(command), Priority::Freeing).await?;
        if let Formation::Ended(code) = command.to {
            let code = code.map_or("none".to_owned(), |code| code.to_string());
            tracing::info!(code, "recorded the automatic choice of the erasure code");
        }
        Ok(())
    }
}

fn next_phase(cluster: &ClusterView<'_>, processes: &[ProcessInfo]) -> Option<Formation> {
    let ended = || Formation::Ended(code_of(cluster, CodeChoice::Auto));
    match cluster.formation {
        None if cluster.nodes.is_empty() => {
            Some(Formation::AwaitsNodes(cluster.config.initial_nodes))
        }
        None => Some(ended()),
        Some(Formation::AwaitsNodes(count)) if !have_registered(cluster, processes, count) => None,
        Some(Formation::AwaitsNodes(_) | Formation::AwaitsData) if cluster.fleet.has_data() => {
            Some(ended())
        }
        Some(Formation::AwaitsNodes(_)) => Some(Formation::AwaitsData),
        Some(Formation::AwaitsData | Formation::Ended(_)) => None,
    }
}

/// Whether at least `count` nodes run, and all data disks of those that run have registered.
fn have_registered(cluster: &ClusterView<'_>, processes: &[ProcessInfo], count: usize) -> bool {
    let is_complete = |process: &ProcessInfo| {
        let registered = cluster.nodes.values().filter(|row| row.address == process.address);
        Some(registered.count() >= process.hardware.data_disks?)
    };
    let nodes: Vec<bool> = processes.iter().filter_map(is_complete).collect();
    nodes.len() >= count && !nodes.contains(&false)
}
