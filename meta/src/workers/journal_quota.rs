//! Keeps the journals of an account, with their failures, within its quota.
//!
//! They may take what the account's objects leave of the quota, and [`ALLOWANCE_BYTES`] more. No
//! request is refused for them. Instead this worker drops, in this order:
//!
//! 1. changes that only a watch keeps,
//! 2. failures, so that objects which a target refuses do not push out the changes of others,
//! 3. changes that wait for a target.
//!
//! Dropped events are counted. Replication loses nothing, because it compares all keys afterwards.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use consensus::Rows;
use platform::worker::{Progress, Spec, Worker};
use wire::ids::BucketId;
use wire::om::UserId;
use wire::status::Failure;
use wire::upgrade::FeatureLevel;

use super::reclaim::propose;
use super::spec;
use crate::error::failure_of;
use crate::server::Om;
use crate::state::command::{JournalAction, LimitJournal};
use crate::state::schema::{JOURNAL, JournalRow};
use crate::state::subscription::{self, FAILURES_DROPPED_MAX, StoredSubscription};
use crate::state::{RowsExt, StateError, bucket, journal, usage};

/// How many bytes the journals of an account may take beyond its quota.
const ALLOWANCE_BYTES: u64 = 2_000_000;
/// The least charge for a row in bytes. Journals from 0.3.0 do not know the sizes of their rows.
const ROW_BYTES_MIN: u64 = 100;
/// Milliseconds between two turns. A journal can exceed its bound for this long.
const INTERVAL_MS: u64 = 1000;
/// Number of turns from one search for dropped failures of replication to the next.
const TURNS_PER_COMPARISON: u64 = 30;

#[derive(Default)]
pub(super) struct JournalQuota {
    turns: u64,
}

/// A journal with its subscriptions.
struct ChargedJournal {
    bucket: BucketId,
    row: JournalRow,
    subscriptions: Vec<StoredSubscription>,
}

impl Worker for JournalQuota {
    type Owner = Om;

    fn spec(&self, _: &Om) -> Spec {
        Spec { is_quiet: true, ..spec("journal-quota", "journals", INTERVAL_MS) }
    }

    async fn turn(&mut self, om: &Arc<Om>) -> Result<Progress, Failure> {
        if om.group().status().level < FeatureLevel::FIRST_RELEASE {
            return Ok(Progress::done(0));
        }
        self.turns += 1;
        let compares = self.turns.is_multiple_of(TURNS_PER_COMPARISON);
        let commands = due(&om.applied_view()?, compares);
        let commands = commands.map_err(|error| failure_of(om.state_error(error)))?;

        let count = commands.len() as u64;
        for command in commands {
            propose(om, command).await?;
        }
        Ok(Progress::done(count))
    }
}

/// Returns the commands that bring all accounts within their bounds. With `compares`, replication
/// also begins to search for the failures that it has lost.
pub(crate) fn due(rows: &impl Rows, compares: bool) -> Result<Vec<LimitJournal>, StateError> {
    let mut commands = Vec::new();
    let mut by_account = BTreeMap::<String, Vec<_>>::new();
    for (row_key, row) in rows.readable_rows::<JournalRow>(JOURNAL, &[], None, usize::MAX)?.rows {
        let Some(id) = row_key.first_chunk() else { continue };
        let bucket = BucketId(u64::from_be_bytes(*id));
        let subscriptions = subscription::list(rows, Some(bucket))?;

        for StoredSubscription { id, row, .. } in &subscriptions {
            let state = &row.state;
            if compares
                && state.is_replication
                && state.dropped > 0
                && state.compared_until.is_none()
            {
                commands.push(LimitJournal { bucket, action: JournalAction::Compare(*id) });
            }
        }
        if row.first == row.next && subscriptions.iter().all(|it| it.row.state.failures == 0) {
            continue;
        }

        // The last events of a bucket outlive it.
        let former = subscriptions.first().map(|it| it.row.state.owner.clone());
        if let Some(owner) = bucket::by_id(rows, bucket)?.map(|it| it.owner).or(former) {
            let journal = ChargedJournal { bucket, row, subscriptions };
            by_account.entry(owner.0).or_default().push(journal);
        }
    }

    for (account, journals) in by_account {
        let account = UserId(account);
        let Some(quota) = usage::account_quota(rows, &account)?.bytes else { continue };
        let used = usage::read(rows, &usage::account_usage_key(&account))?.charged_bytes();
        let free = quota.saturating_sub(used.max(0) as u64);
        shorten(journals, free.saturating_add(ALLOWANCE_BYTES), &mut commands);
    }
    Ok(commands)
}

/// Adds the commands after which the journals of one account take at most `bytes_max`. In each step
/// the largest journal loses first.
fn shorten(mut journals: Vec<ChargedJournal>, bytes_max: u64, commands: &mut Vec<LimitJournal>) {
    let mut excess =
        journals.iter().map(ChargedJournal::bytes).sum::<u64>().saturating_sub(bytes_max);
    journals.sort_by_key(|journal| Reverse(journal.bytes()));

    // Returns how many of `count` rows of this size must go.
    let mut take = |count: u64, row_bytes: u64| {
        let count = count.min(excess.div_ceil(row_bytes));
        excess = excess.saturating_sub(count * row_bytes);
        count
    };

    let mut firsts: Vec<u64> = journals.iter().map(|journal| journal.row.first).collect();
    for (journal, first) in journals.iter().zip(&mut firsts) {
        let needed = journal
            .subscriptions
            .iter()
            .map(|it| journal::first_needed(&it.row.state, &journal.row));
        let history = needed.min().unwrap_or(journal.row.next).saturating_sub(*first);
        *first += take(history, journal.change_bytes());
    }

    for journal in &journals {
        for StoredSubscription { bucket, id, row } in &journal.subscriptions {
            let count = take(row.state.failures, journal.failure_bytes());
            for done in (0..count).step_by(FAILURES_DROPPED_MAX as usize) {
                let action = JournalAction::DropFailures(*id, count - done);
                commands.push(LimitJournal { bucket: *bucket, action });
            }
        }
    }

    for (journal, mut first) in journals.iter().zip(firsts) {
        first += take(journal.row.next - first, journal.change_bytes());
        if first > journal.row.first {
            let action = JournalAction::DropChanges(first);
            commands.push(LimitJournal { bucket: journal.bucket, action });
        }
    }
}

impl ChargedJournal {
    fn change_bytes(&self) -> u64 {
        self.row.largest.change.max(ROW_BYTES_MIN)
    }

    fn failure_bytes(&self) -> u64 {
        self.row.largest.failure.max(ROW_BYTES_MIN)
    }

    fn bytes(&self) -> u64 {
        let failures: u64 = self.subscriptions.iter().map(|it| it.row.state.failures).sum();
        (self.row.next - self.row.first) * self.change_bytes() + failures * self.failure_bytes()
    }
}
