//! Excludes datanodes that did not acknowledge a block from its container. OM is asked once for all
//! writers of this gateway.
//!
//! ```text
//!   writers with blocks in container 7, acknowledged by {a, b}, not by c
//!      `--- one DegradeBlocks(7, {a, b}) --> OM --> SCM: c's replica INVALID, 7 goes to CLOSING
//!      `--- Accepted: only a and b can be VALID now; a writer whose block is on both may commit it
//! ```
//!
//! Later copies are made only from VALID replicas that are sealed, so they hold every block that
//! those hold. That is why a later writer whose block is on all datanodes of an accepted set need
//! not ask again.
//!
//! Invariant: `Accepted` is returned only if SCM accepted the same set or a subset of it.
//!
//! Not here: which datanodes failed (see `block_write`), what SCM does about it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use wire::ids::{ContainerId, DatanodeId, Generation};
use wire::om::DegradeBlocks;
use wire::scm::DegradeDecision;
use wire::status::{Failure, Status};

use crate::error::failure_of;
use crate::metrics;
use crate::session::Session;

/// Maximum number of remembered containers. They take no more blocks, so the oldest have no writers
/// left.
const CONTAINERS_MAX: usize = 256;
/// How long OM and SCM may take to answer, including an election. After that the block cannot be
/// committed.
const DEGRADE_TIMEOUT: Duration = Duration::from_secs(10);

/// The `degrade` calls of a gateway and their answers.
pub(crate) struct DegradeCache {
    session: Arc<Session>,
    decisions: Mutex<BTreeMap<(ContainerId, Generation), SharedDecisions>>,
}

/// The answers about one container. Locked while SCM is being asked.
type SharedDecisions = Arc<tokio::sync::Mutex<DegradeDecisions>>;

/// The sets of datanodes that SCM accepted and refused for one container.
#[derive(Default)]
struct DegradeDecisions {
    accepted: Vec<BTreeSet<DatanodeId>>,
    refused: Vec<BTreeSet<DatanodeId>>,
}

impl DegradeCache {
    /// Creates an empty record. OM is asked through `session`.
    pub(crate) fn new(session: Arc<Session>) -> Self {
        Self { session, decisions: Mutex::default() }
    }

    /// Asks whether blocks of the container that are on `acknowledged`, but not on `failed`, may be
    /// committed.
    pub(crate) async fn degrade(
        &self,
        container: ContainerId,
        generation: Generation,
        acknowledged: &BTreeSet<DatanodeId>,
        failed: &BTreeSet<DatanodeId>,
    ) -> Result<DegradeDecision, Failure> {
        let entry = self.entry(container, generation);

        // Locked during the call, so that other writers to this container wait for the same answer.
        let mut decisions = entry.lock().await;
        if decisions.accepted.iter().any(|accepted| accepted.is_subset(acknowledged)) {
            return Ok(DegradeDecision::Accepted);
        }
        if decisions.refused.contains(acknowledged) {
            return Ok(DegradeDecision::Refused);
        }

        tracing::warn!(
            %container,
            ?acknowledged,
            ?failed,
            "asking to leave out datanodes that did not acknowledge"
        );
        let request = DegradeBlocks {
            session: self.session.id(),
            container,
            generation,
            acknowledged: acknowledged.iter().copied().collect(),
            failed: failed.iter().copied().collect(),
        };
        let response = tokio::time::timeout(DEGRADE_TIMEOUT, self.session.call(request)).await;
        let response = response
            .map_err(|_| Failure::new(Status::Retry, "no answer to degrade in time"))?
            .map_err(failure_of)?;

        metrics::degraded(response);
        match response {
            DegradeDecision::Accepted => decisions.accepted.push(acknowledged.clone()),
            DegradeDecision::Refused => decisions.refused.push(acknowledged.clone()),
        }
        Ok(response)
    }

    fn entry(&self, container: ContainerId, generation: Generation) -> SharedDecisions {
        let mut decisions = self.decisions.lock();
        let entry = decisions.entry((container, generation)).or_default().clone();
        while decisions.len() > CONTAINERS_MAX {
            let oldest = decisions.keys().copied().find(|key| *key != (container, generation));
            decisions.remove(&oldest.expect("more than one container is remembered"));
        }
        entry
    }
}
