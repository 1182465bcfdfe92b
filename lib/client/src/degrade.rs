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
use wire::scm::Degraded;
use wire::status::{Failure, Status};

use crate::error::failure_of;
use crate::metrics;
use crate::session::Session;

/// Maximum number of remembered containers. They take no more blocks, so the oldest have no writers
/// left.
const CONTAINERS_MAX: usize = 256;
/// How long OM and SCM may take to answer, including an election. After that the block cannot be
/// committed.
const ANSWER_WAIT: Duration = Duration::from_secs(10);

/// The `degrade` calls of a gateway and their answers.
pub(crate) struct Degrades {
    session: Arc<Session>,
    known: Mutex<BTreeMap<(ContainerId, Generation), Entry>>,
}

/// The answers about one container. Locked while SCM is being asked.
type Entry = Arc<tokio::sync::Mutex<Known>>;

/// The sets of datanodes that SCM accepted and refused for one container.
#[derive(Default)]
struct Known {
    accepted: Vec<BTreeSet<DatanodeId>>,
    refused: Vec<BTreeSet<DatanodeId>>,
}

impl Degrades {
    /// Creates an empty record. OM is asked through `session`.
    pub(crate) fn new(session: Arc<Session>) -> Self {
        Self { session, known: Mutex::default() }
    }

    /// Asks whether blocks of the container that are on `acknowledged`, but not on `failed`, may be
    /// committed.
    pub(crate) async fn degrade(
        &self,
        container: ContainerId,
        generation: Generation,
        acknowledged: &BTreeSet<DatanodeId>,
        failed: &BTreeSet<DatanodeId>,
    ) -> Result<Degraded, Failure> {
        let entry = self.entry(container, generation);
        // Locked during the call, so that other writers to this container wait for the same answer.
        let mut known = entry.lock().await;
        if known.accepted.iter().any(|accepted| accepted.is_subset(acknowledged)) {
            return Ok(Degraded::Accepted);
        }
        if known.refused.contains(acknowledged) {
            return Ok(Degraded::Refused);
        }
        tracing::warn!(%container, ?acknowledged, ?failed, "asking to leave out datanodes that did not acknowledge");
        let request = DegradeBlocks {
            session: self.session.id(),
            container,
            generation,
            acknowledged: acknowledged.iter().copied().collect(),
            failed: failed.iter().copied().collect(),
        };
        let answer = tokio::time::timeout(ANSWER_WAIT, self.session.call(request)).await;
        let answer = answer
            .map_err(|_| Failure::new(Status::Retry, "no answer to degrade in time"))?
            .map_err(failure_of)?;
        metrics::degraded(answer);
        match answer {
            Degraded::Accepted => known.accepted.push(acknowledged.clone()),
            Degraded::Refused => known.refused.push(acknowledged.clone()),
        }
        Ok(answer)
    }

    fn entry(&self, container: ContainerId, generation: Generation) -> Entry {
        let mut known = self.known.lock();
        let entry = known.entry((container, generation)).or_default().clone();
        while known.len() > CONTAINERS_MAX {
            let oldest = known.keys().copied().find(|key| *key != (container, generation));
            known.remove(&oldest.expect("more than one container is remembered"));
        }
        entry
    }
}
