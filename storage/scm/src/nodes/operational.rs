//! Decides when a decommission or a maintenance goes on to its next state.
//!
//! Not here: which containers need a datanode (`replication::health`).

use crate::schema::{DatanodeRow, OperationalState};

/// Returns a node's next state, if it changes: the node may go, or its maintenance is over.
/// `needing` is the number of containers that need it.
pub(crate) fn next_operational(
    row: &DatanodeRow,
    needing: u64,
    now_ms: u64,
) -> Option<(OperationalState, Option<u64>)> {
    let is_over = row.maintenance_until_ms.is_some_and(|until_ms| now_ms >= until_ms);
    match row.operational {
        OperationalState::Decommissioning if needing == 0 => {
            Some((OperationalState::Decommissioned, None))
        }
        // A replica has turned up there, or an earlier version let the node go without a read-back.
        OperationalState::Decommissioned if needing > 0 => {
            Some((OperationalState::Decommissioning, None))
        }
        OperationalState::Maintenance | OperationalState::EnteringMaintenance if is_over => {
            Some((OperationalState::InService, None))
        }
        OperationalState::EnteringMaintenance if needing == 0 => {
            Some((OperationalState::Maintenance, row.maintenance_until_ms))
        }
        _ => None,
    }
}
