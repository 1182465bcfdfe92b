//! Container retirement: finds sealed containers that no block, loan or lease uses, declares them
//! empty and tells SCM.
//!
//! SCM names candidates. OM alone decides, in apply and from its own tables. Apply records the
//! decision in a row, so OM can safely tell SCM at once or after a crash. SCM keeps naming the
//! container until it has logged the answer.
//!
//! Not here: the decision (see `state::lease`).

use std::sync::Arc;

use consensus::StoreError;
use platform::worker::{Progress, Spec, Worker};
use wire::ids::ContainerId;
use wire::scm::{self, ListRetirable};
use wire::status::Failure;

use super::spec;
use crate::leader_memory::LeaderMemory;
use crate::server::Om;
use crate::state::command::RetireContainer;
use crate::state::hold;
use crate::state::lease;

/// Maximum number of candidates per call.
const CANDIDATES_MAX: u32 = 100;
/// Maximum number of calls for candidates in one turn.
const PAGES_MAX: usize = 16;

/// Retires empty containers.
///
/// Continues where the last turn stopped, so that containers that are still in use do not hide
/// those after them.
#[derive(Default)]
pub(super) struct ContainerRetirement {
    /// The last container that was looked at.
    after: ContainerId,
}

impl Worker for ContainerRetirement {
    type Owner = Om;

    fn spec(&self, om: &Om) -> Spec {
        spec("container-retirement", "containers", om.config().retire_interval_ms)
    }

    async fn turn(&mut self, om: &Arc<Om>) -> Result<Progress, Failure> {
        let memory = &*om.leading()?;

        let mut done = 0;
        let mut failed = None;
        for _ in 0..PAGES_MAX {
            let after = self.after;
            let candidates = memory.call(ListRetirable { after, max: CANDIDATES_MAX }).await?;
            for container in &candidates {
                match retire_one(om, memory, *container).await {
                    Ok(is_retired) => done += u64::from(is_retired),
                    // SCM may refuse one container. The others can still be retired.
                    Err(failure) => failed = Some(failure),
                }
            }

            match candidates.last() {
                Some(last) if candidates.len() >= CANDIDATES_MAX as usize && *last > after => {
                    self.after = *last;
                }
                _ => {
                    self.after = ContainerId(0);
                    break;
                }
            }
        }
        failed.map_or(Ok(Progress::done(done)), Err)
    }

    fn is_paused_by(&self, om: &Om) -> bool {
        om.group().view().is_ok_and(|view| hold::of_orphans(&view).is_ok_and(|hold| hold.is_some()))
    }
}

async fn retire_one(
    om: &Om,
    memory: &LeaderMemory,
    container: ContainerId,
) -> Result<bool, Failure> {
    if !is_empty(om, container)? {
        return Ok(false);
    }
    let retired = super::reclaim::propose(om, RetireContainer { container }).await?;
    if retired != Some(true) {
        return Ok(false);
    }

    memory.call(scm::RetireContainer { container }).await?;
    tracing::info!(%container, "container is empty and goes");
    Ok(true)
}

/// Whether a container is empty. This is checked first, so that no useless command is logged. A
/// container with a damaged row is not empty.
fn is_empty(om: &Om, container: ContainerId) -> Result<bool, Failure> {
    let view = om.applied_view()?;
    let looked = lease::is_retired(&view, container)
        .and_then(|is_retired| Ok(is_retired || lease::is_retirable(&view, container)?));
    match looked {
        Err(error @ StoreError::Corrupt { .. }) => {
            om.stop_if_damaged(&error);
            Ok(false)
        }
        outcome => outcome.map_err(|error| om.fault(&error)),
    }
}
