//! Advances a datanode through the states of decommissioning and maintenance. `replication::health`
//! determines which containers still need the datanode.

use crate::schema::{DatanodeRow, OperationalState};

/// Returns a datanode's next operational state and maintenance deadline, if the state changes.
/// `needing` is the number of containers that still need the datanode.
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
        // A replica has appeared there, or an earlier version decommissioned it without a
        // read-back.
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
