//! Goes through the schedules of snapshots, and proposes a command for each that has something to
//! do.
//!
//! Not here: what is due (see `state::snapshot_schedule`).

use std::sync::Arc;

use consensus::{ReadView, StoreError};
use futures_util::future::try_join_all;
use platform::worker::{Progress, Spec, Worker};
use wire::clock::{self, UnixMs};
use wire::ids::BucketId;
use wire::om::Rejection;
use wire::status::Failure;

use super::reclaim::propose;
use super::{STEPS_MAX, check_clock, spec};
use crate::server::Om;
use crate::state::command::RunSchedule;
use crate::state::schema::SCHEDULE;
use crate::state::{RowsExt, StateError, bucket, snapshot_schedule};

/// The pause between turns in milliseconds. It is half the shortest interval of a schedule.
const INTERVAL_MS: u64 = 500;
/// Number of rows after which a turn ends. Then 10,000 daily schedules take a minute.
const TURN_ROWS_MAX: usize = 1000;

#[derive(Default)]
pub(super) struct ScheduleWorker {
    /// The first bucket id of the next turn.
    next: u64,
}

impl Worker for ScheduleWorker {
    type Owner = Om;

    fn spec(&self, _: &Om) -> Spec {
        spec("snapshot-schedule", "buckets", INTERVAL_MS)
    }

    async fn turn(&mut self, om: &Arc<Om>) -> Result<Progress, Failure> {
        // A doubtful clock expires nothing, but snapshots are still taken.
        let judged_ms = check_clock(om).map_or(0, |()| om.lock_clock().now_ms());
        let due =
            self.next_due(&om.applied_view()?, judged_ms).map_err(|error| om.fault(&error))?;

        let commands = due.iter().map(|&bucket| RunSchedule { bucket, judged_ms });
        try_join_all(commands.map(|command| propose(om, command))).await?;
        Ok(Progress::done(due.len() as u64))
    }
}

impl ScheduleWorker {
    /// Looks at the next schedules. Returns the buckets that have something to do.
    fn next_due(
        &mut self,
        view: &ReadView,
        judged_ms: UnixMs,
    ) -> Result<Vec<BucketId>, StoreError> {
        let (mut due, mut rows_read) = (Vec::new(), 0);
        while rows_read < TURN_ROWS_MAX && due.len() < STEPS_MAX {
            let row_key = view.first_row_key(SCHEDULE, &self.next.to_be_bytes(), &[0xff])?;
            let Some(id) = row_key.and_then(|row_key| row_key.try_into().ok()) else {
                self.next = 0;
                break;
            };
            let id = BucketId(u64::from_be_bytes(id));
            self.next = id.0 + 1;

            let look = || {
                let (_, row) = bucket::row_by_id(view, id)?.ok_or(Rejection::NoSuchBucket)?;
                Ok(snapshot_schedule::due(view, &row, clock::now_ms(), judged_ms)?)
            };
            match look() {
                Ok(steps) => {
                    rows_read += 4 + steps.count;
                    due.extend((steps.takes || steps.expired.is_some()).then_some(id));
                }
                // The inspection reports damaged rows, and they must not stop other buckets.
                Err(StateError::Reject(_) | StateError::Fault(StoreError::Corrupt { .. })) => {}
                Err(StateError::Fault(error)) => return Err(error),
            }
        }
        Ok(due)
    }
}
