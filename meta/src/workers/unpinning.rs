//! Gives three replicas to objects that have one by a choice that no longer applies.
//!
//! An object gets one replica if its bucket is set to one, or if its storage class is in
//! `s3.single_replica_classes`. Its blocks are then written to *pinned* containers, to which SCM
//! never adds replicas. SCM cannot tell when the choice has ended, because it does not know which
//! objects a container holds.
//!
//! So while no class is configured, this worker reads the rows of the blocks in each pinned
//! container. If a bucket with three replicas uses one of them, it asks SCM to *unpin* the
//! container. Repair then copies it like any other that lacks replicas. The container is the unit
//! of replication, so its other objects gain replicas too.
//!
//! A scan runs in each term, after each change of a replication factor, and otherwise once a day.
//! The daily scan finds writes that were in progress during a change.

use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use platform::database::scan::StepDeadline;
use platform::worker::{Progress, Spec, Worker};
use store::{Rows, StoreError};
use tokio::time::Instant;
use wire::ids::{BlockId, BucketId, ContainerId, LocalId};
use wire::limits::PAGE_MAX;
use wire::scm::operator::ListContainers;
use wire::scm::{ContainerState, UnpinContainer};
use wire::status::Failure;
use wire::storage::block::Replication;

use crate::leader_memory::LeaderMemory;
use crate::server::Om;
use crate::state::blocks::schema::{BLOCK, BlockRow, BlockState};
use crate::state::buckets::bucket;
use crate::state::encoding::decode;
use crate::state::objects::refcount;
use crate::state::{RowsExt, StateError, after, end_of};

/// Interval between checks whether a scan is due.
const INTERVAL: Duration = Duration::from_secs(1);
/// The longest time between two scans.
const SCAN_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);
/// Maximum number of blocks that one iteration reads.
const ROWS_MAX: u64 = 10_000;

#[derive(Default)]
pub(super) struct Unpinning {
    /// The default replication when the last scan began, and that time.
    begun: Option<(Replication, Instant)>,
    /// The last container that SCM has listed, while it may have more.
    listed_until: Option<ContainerId>,
    /// For each pinned container that is left of that list, the row key at which to continue.
    pinned: VecDeque<(ContainerId, Vec<u8>)>,
}

impl Worker for Unpinning {
    type Owner = Om;

    fn spec(&self, _: &Om) -> Spec {
        Spec::new("single-replicas", "containers", INTERVAL)
    }

    async fn run_once(&mut self, om: &Arc<Om>) -> Result<Progress, Failure> {
        let memory = &*om.leading()?;
        // The token keys come with SCM's first response.
        if !om.config().single_replica_classes.is_empty() || memory.check_token_keys().is_err() {
            return Ok(Progress::done(0));
        }

        let mut done = 0;
        if !self.pinned.is_empty() {
            done = self.check_next(om, memory).await?;
        } else if let Some(after) = self.listed_until {
            self.list(om, memory, after).await?;
        } else if self.begin_if_due(om, memory)? {
            self.listed_until = Some(ContainerId(om.config().group.id(0)));
        } else {
            return Ok(Progress::done(0));
        }
        Ok(Progress { has_more: true, ..Progress::done(done) })
    }
}

impl Unpinning {
    fn begin_if_due(&mut self, om: &Om, memory: &LeaderMemory) -> Result<bool, Failure> {
        let current = om.applied_view()?.current().map_err(|error| om.fault(&error))?;
        let default = current.defaults.replication;
        let is_due = memory.has_replication_changed.swap(false, Ordering::Relaxed)
            || self.begun.is_none_or(|(was, at)| was != default || at.elapsed() >= SCAN_INTERVAL);
        if is_due {
            self.begun = Some((default, Instant::now()));
        }
        Ok(is_due)
    }

    /// Fetches the next page of this group's containers, and queues the pinned ones.
    async fn list(
        &mut self,
        om: &Om,
        memory: &LeaderMemory,
        after: ContainerId,
    ) -> Result<(), Failure> {
        let request =
            ListContainers { after, max: PAGE_MAX, state: None, datanode: None, health: None };
        let mut page = memory.call(request).await?;
        page.retain(|details| details.container.group() == om.config().group);
        self.listed_until = page.last().map(|details| details.container);

        let pinned = page.iter().filter(|details| {
            details.replication == Replication::PinnedOne
                && !matches!(details.state, ContainerState::Deleting | ContainerState::Deleted)
        });
        let start = |container| (container, BlockId { container, local: LocalId(0) }.to_row_key());
        let starts = pinned.map(|details| start(details.container));
        self.pinned = starts.map(|(container, from)| (container, from.to_vec())).collect();
        Ok(())
    }

    /// Reads the next blocks of the first pinned container. Returns 1 if it was unpinned.
    async fn check_next(&mut self, om: &Om, memory: &LeaderMemory) -> Result<u64, Failure> {
        let (container, from) = self.pinned[0].clone();
        let finding = om.scan(move |view, deadline| search(view, container, &from, deadline));
        let needs_replicas = match finding.await? {
            Ok(Finding::Unfinished(next)) => {
                self.pinned[0].1 = next;
                return Ok(0);
            }
            Ok(finding) => finding == Finding::NeedsReplicas,
            // A corrupt row does not say whether one replica was chosen, and three lose nothing.
            Err(error @ StoreError::Corrupt { .. }) => {
                om.fault(&error);
                true
            }
            Err(error) => return Err(om.fault(&error)),
        };

        if needs_replicas {
            memory.call(UnpinContainer { container }).await?;
        }
        self.pinned.pop_front();
        Ok(u64::from(needs_replicas))
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Finding {
    NeedsReplicas,
    StaysPinned,
    /// The search continues at this row key.
    Unfinished(Vec<u8>),
}

/// Searches a container for a block that a bucket with three replicas uses.
fn search(
    rows: &impl Rows,
    container: ContainerId,
    from: &[u8],
    deadline: StepDeadline,
) -> Result<Finding, StoreError> {
    let (mut count, mut finding) = (0, Ok(Finding::StaysPinned));
    let mut known_buckets = BTreeMap::new();

    rows.scan(BLOCK, from, Some(&end_of(&container.to_be_bytes())), &mut |row_key, value| {
        count += 1;
        let row = decode(BLOCK, row_key, value);
        finding = match row.and_then(|row| needs_replicas(rows, &row, &mut known_buckets)) {
            Ok(true) => Ok(Finding::NeedsReplicas),
            Ok(false) if count < ROWS_MAX && !deadline.has_passed() => {
                return ControlFlow::Continue(());
            }
            Ok(false) => Ok(Finding::Unfinished(after(row_key))),
            Err(error) => Err(error),
        };
        ControlFlow::Break(())
    })?;
    finding
}

/// Whether a bucket with three replicas uses a block. `known_buckets` caches that property.
fn needs_replicas(
    rows: &impl Rows,
    block: &BlockRow,
    known_buckets: &mut BTreeMap<BucketId, bool>,
) -> Result<bool, StoreError> {
    if block.state != BlockState::Owned {
        return Ok(false);
    }

    // Copies share their blocks, even between buckets.
    let mut buckets = refcount::buckets(rows, block.owner)?;
    if buckets.is_empty() {
        buckets.push(block.bucket);
    }
    for id in buckets {
        let has_three = match known_buckets.get(&id) {
            Some(has_three) => *has_three,
            None => has_three_replicas(rows, id)?,
        };
        if has_three {
            return Ok(true);
        }
        known_buckets.insert(id, has_three);
    }
    Ok(false)
}

fn has_three_replicas(rows: &impl Rows, id: BucketId) -> Result<bool, StoreError> {
    let default = rows.current()?.defaults.replication;
    match bucket::row_by_id(rows, id) {
        Ok(Some((_, row))) => Ok(row.replication.unwrap_or(default) == Replication::Three),
        Ok(None) | Err(StateError::Reject(_)) => Ok(false),
        Err(StateError::Fault(error)) => Err(error),
    }
}
