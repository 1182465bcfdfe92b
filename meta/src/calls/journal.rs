//! Handlers for event notification, replication and watches.
//!
//! A bucket's *journal* records its changes in order. A *target* is a destination for these
//! changes, such as a webhook or another S3 server. A *subscription* is one target's position in
//! one journal, from which a gateway delivers. A *watch* lets an S3 client poll the journal itself.
//!
//! A delivery reads the journal from the rows that this OM replica has applied, without contacting
//! a Raft quorum. They may be stale, but that only delays a change. Reads for a watch are
//! linearizable, because they must not serve a client whose permission was revoked.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use consensus::Priority;
use futures_util::future::join_all;
use rpc::service::CallError;
use serde_bytes::ByteBuf;
use store::{ReadView, StoreError};
use tokio::time::{Instant, timeout_at};
use wire::clock;
use wire::ids::BucketId;
use wire::om::{
    AdvanceCursor, Authority, CHANGES_PER_PAGE, ChangePage, ChangeTarget, ClaimTargets,
    ClaimedTarget, FailedDelivery, GetSubscription, GetTarget, ListBuckets, ListFailures,
    ListTargets, PollWatches, PutTarget, ReadChanges, Rejection, Secret, SetBucketRules,
    Subscription, SubscriptionRef, SubscriptionRules, SubscriptionStatus, Target, TargetInfo,
    TargetSettings, WATCH_SUBJECTS_MAX, WatchChanges, WatchPage, WatchSubject,
};
use wire::status::{Failure, Status};

use super::{Handle, check_bucket};
use crate::first_group;
use crate::leader_memory::LeaderMemory;
use crate::server::Om;
use crate::state::buckets::bucket;
use crate::state::cluster::deletion_guard;
use crate::state::credentials::access;
use crate::state::journal::changes::{self, KeepWatch};
use crate::state::journal::schema::TargetRow;
use crate::state::journal::subscription::{self, SetTarget, StoredSubscription};
use crate::state::{RowsExt, StateError};

/// How long a read waits for a change. After half a second the caller would send a hedged request
/// to another replica.
const CHANGE_WAIT: Duration = Duration::from_millis(400);
/// How many times a day the use of a watch is logged.
const WATCH_RENEWALS_PER_DAY: u64 = 24;
/// Maximum number of watches that one [`PollWatches`] renews.
const RENEWALS_PER_POLL_MAX: usize = 64;
/// Maximum number of pages of the journal that a watch searches for its prefix in one call.
const WATCH_PAGES_MAX: usize = 32;

fn steady_ms() -> u64 {
    clock::steady_ns() / 1_000_000
}

/// Returns the name to which a target's sealed `Authorization` is bound. No target has this name.
fn authorization_name(target: &str) -> String {
    format!("{target} authorization")
}

impl Om {
    /// Long-polls the journal: returns the page of `read` at `from`, but if that is empty and at
    /// the end of the journal, first waits for a change. `read` also returns whether its page is
    /// truncated.
    async fn read_or_wait<F: Future<Output = Result<(ChangePage, bool), CallError>>>(
        &self,
        bucket: BucketId,
        mut from: u64,
        read: impl Fn(u64) -> F,
    ) -> Result<(ChangePage, bool), CallError> {
        let (signal, deadline) = (self.change_signals().of(bucket), Instant::now() + CHANGE_WAIT);
        loop {
            let changed = signal.notified();
            let (page, is_truncated) = read(from).await?;
            // Changes that `read` filters out do not end the wait, or a watcher could count them.
            let is_final = !page.changes.is_empty() || page.has_missed_changes || is_truncated;
            if is_final
                || Instant::now() >= deadline
                || timeout_at(deadline, changed).await.is_err()
            {
                return Ok((page, is_truncated));
            }
            from = page.next;
        }
    }

    fn open_secret(&self, name: &str, sealed: Option<&ByteBuf>) -> Result<Option<Secret>, Failure> {
        let open = |sealed| {
            self.cipher().open_target_secret(name, sealed).ok_or_else(|| {
                let message =
                    "the target's secret is sealed under another cluster key: set it again";
                Failure::new(Status::Internal, message)
            })
        };
        sealed.map(open).transpose()
    }
}

impl Handle for PutTarget {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<(), CallError> {
        self.check().map_err(Rejection::Invalid)?;
        let Self { name, settings, secret, authorization } = self;

        let sealed = secret.map(|secret| om.cipher().seal_target_secret(&name, &secret));
        let sealed_authorization = authorization
            .map(|value| om.cipher().seal_target_secret(&authorization_name(&name), &value));
        om.propose(SetTarget { name, settings, sealed, sealed_authorization }).await
    }
}

impl Handle for ChangeTarget {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<(), CallError> {
        om.propose(self).await
    }
}

impl Handle for GetTarget {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<Option<Target>, CallError> {
        let row = om.read(|view| Ok(subscription::target(view, &self.name)?)).await?;
        let Some(row) = row else { return Ok(None) };
        let secret = om.open_secret(&self.name, row.sealed.as_ref())?;
        let authorization =
            om.open_secret(&authorization_name(&self.name), row.sealed_authorization.as_ref())?;
        Ok(Some(Target { settings: row.settings, secret, authorization }))
    }
}

impl Handle for ListTargets {
    async fn handle(self, om: &Om, memory: &LeaderMemory) -> Result<Vec<TargetInfo>, CallError> {
        om.read(|view| {
            let mut by_target = BTreeMap::<_, Vec<_>>::new();
            for subscription in subscription::list(view, None)? {
                let status = status(view, memory, &subscription)?;
                by_target.entry(subscription.row.state.target).or_default().push(status);
            }
            let info = |(name, row): (String, TargetRow)| {
                let subscriptions = by_target.remove(&name).unwrap_or_default();
                let has_authorization = row.sealed_authorization.is_some();
                let settings = TargetSettings { url: row.settings.shown_url(), ..row.settings };
                TargetInfo { name, settings, subscriptions, has_authorization, last_alert: None }
            };
            Ok(subscription::targets(view)?.into_iter().map(info).collect())
        })
        .await
    }
}

/// Returns whether a bucket's deliveries are paused because the operator blocks it.
fn is_blocked(view: &ReadView, id: BucketId) -> bool {
    matches!(bucket::row_by_id(view, id), Ok(Some((_, row))) if row.settings.is_blocked())
}

fn status(
    view: &ReadView,
    memory: &LeaderMemory,
    subscription: &StoredSubscription,
) -> Result<SubscriptionStatus, StateError> {
    let state = &subscription.row.state;
    let journal = changes::existing(view, subscription.bucket)?;
    let missing = subscription::missing_count(state, &journal);
    let oldest = subscription::oldest_pending(view, subscription, &journal)?;
    // Replication recovers dropped changes by comparing all keys with the target.
    let lost = state.dropped + missing;
    Ok(SubscriptionStatus {
        id: subscription.id,
        bucket: state.bucket.clone(),
        pending: state.end.unwrap_or(journal.next).saturating_sub(state.cursor + missing),
        lag_ms: oldest.map_or(0, |change| clock::now_ms().saturating_sub(change.time_ms)),
        failures: state.failures,
        dropped: if state.is_replication { 0 } else { lost },
        is_comparing: state.compared_until.is_some() || (state.is_replication && lost > 0),
        is_retrying: state.is_retrying,
        was_reached: state.found.is_some(),
        last_error: match is_blocked(view, subscription.bucket) {
            true => Some("they are paused while the bucket is blocked".to_owned()),
            false => memory.claims.lock().last_error(subscription.id, steady_ms()),
        },
    })
}

impl Handle for ClaimTargets {
    async fn handle(self, om: &Om, memory: &LeaderMemory) -> Result<Vec<ClaimedTarget>, CallError> {
        om.read_applied(|view| {
            let mut by_target = BTreeMap::<_, Vec<_>>::new();
            let is_held = deletion_guard::is_restore_unconfirmed(view).unwrap_or(false);
            for subscription in subscription::list(view, None)? {
                // A write to a replication target cannot be undone, so replication waits until the
                // operator has confirmed the restore.
                if is_blocked(view, subscription.bucket)
                    || (is_held && subscription.row.state.is_replication)
                {
                    continue;
                }
                let reference = subscription.reference();
                by_target.entry(subscription.row.state.target).or_default().push(reference);
            }
            let used: Vec<_> = by_target.keys().map(String::as_str).collect();
            let names = memory.claims.lock().claim(self, &used, steady_ms());

            let mut claimed = Vec::with_capacity(names.len());
            for name in names {
                let revision = subscription::target(view, &name)?.map_or(0, |row| row.revision);
                let subscriptions = by_target.remove(&name).unwrap_or_default();
                claimed.push(ClaimedTarget { name, revision, subscriptions });
            }
            Ok(claimed)
        })
    }
}

impl Handle for SetBucketRules {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<(), CallError> {
        let priority = if self.document.is_some() { Priority::Ordinary } else { Priority::Freeing };
        let changes_max = om.config().journal_changes_max;
        om.propose_with(Self { changes_max, ..self }, priority).await
    }
}

impl Handle for GetSubscription {
    async fn handle(
        self,
        om: &Om,
        _: &LeaderMemory,
    ) -> Result<Box<(Subscription, SubscriptionRules)>, CallError> {
        om.read(|view| {
            let row = subscription::get(view, self.subscription)?.row;
            let Subscription { target, owner, bucket, .. } = &row.state;
            if !subscription::target(view, target)?
                .is_some_and(|it| it.settings.allows(owner, bucket))
            {
                let message = "the bucket may not use this target any more".to_owned();
                return Err(Rejection::Invalid(message).into());
            }
            Ok(Box::new((row.state, row.rules)))
        })
        .await
    }
}

impl Handle for ReadChanges {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<ChangePage, CallError> {
        let SubscriptionRef { bucket, id, .. } = self.subscription;
        let read = |from| {
            std::future::ready(om.read_applied(|view| {
                // This stops the gateway's delivery task even before it next renews its claims.
                if is_blocked(view, bucket) {
                    return Err(Rejection::ObjectChanged.into());
                }
                let state = subscription::get(view, self.subscription)?.row.state;
                let journal = changes::existing(view, bucket)?;
                let range = (journal.first, state.end.unwrap_or(journal.next));
                let mut page = changes::page(view, bucket, from, range)?;

                if !state.is_replication && state.failures > 0 {
                    for (sequence, change) in &page.changes {
                        if subscription::has_failure(view, id, &change.key)? {
                            page.held.push(*sequence);
                        }
                    }
                }
                Ok((page, false))
            }))
        };
        if self.waits {
            return Ok(om.read_or_wait(bucket, self.from, read).await?.0);
        }
        Ok(read(self.from).await?.0)
    }
}

impl Handle for AdvanceCursor {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<(), CallError> {
        om.propose(self).await
    }
}

impl Handle for ListFailures {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<Vec<FailedDelivery>, CallError> {
        om.read(|view| Ok(subscription::failures(view, &self)?)).await
    }
}

impl Handle for WatchChanges {
    async fn handle(self, om: &Om, memory: &LeaderMemory) -> Result<WatchPage, CallError> {
        let bucket = self.bucket.id;
        // The scope is unambiguous, because only the prefix can contain spaces.
        let scope = format!("{} {} {}", self.bucket.name, self.watcher, self.prefix);
        let from = match self.from.as_ref().map(|from| om.cipher().open_cursor(&scope, from)) {
            Some(None) => return Ok(WatchPage::WrongCursor),
            opened => opened.flatten(),
        };
        let checked_journal = |view: &ReadView| {
            Ok::<_, StateError>(changes::get(view, check_bucket(view, &self.bucket)?.id)?)
        };

        // A new watch changes the bucket's configuration, so the next check makes the gateway ask
        // again.
        let watch = om.read(checked_journal).await?.and_then(|journal| journal.watch);
        let renewal_ms = om.config().lifecycle_day.ms() / WATCH_RENEWALS_PER_DAY;
        if watch.is_none_or(|watch| clock::now_ms().abs_diff(watch.used_ms) > renewal_ms) {
            om.propose(KeepWatch { bucket, changes_max: om.config().journal_changes_max }).await?;
        }

        let kept = |view: &ReadView| {
            let journal = checked_journal(view)?.ok_or(Rejection::ObjectChanged)?;
            let watch = journal.watch.ok_or(Rejection::ObjectChanged)?;
            Ok::<_, StateError>((journal.first.max(watch.first), journal.next))
        };
        let (prefix, kept) = (&self.prefix, &kept);
        let read = |from| om.read(move |view| Ok(search(view, bucket, prefix, from, kept(view)?)?));
        let (page, is_truncated) = match from {
            Some((of, from)) if of == bucket && self.is_immediate => read(from).await?,
            Some((of, from)) if of == bucket => om.read_or_wait(bucket, from, read).await?,
            // An earlier bucket had this name.
            Some(_) => return Ok(WatchPage::Expired),
            None => (ChangePage { next: om.read(kept).await?.1, ..ChangePage::default() }, false),
        };
        if page.has_missed_changes {
            return Ok(WatchPage::Expired);
        }

        // A secondary group's rows do not show that the key was revoked during the wait.
        if !self.is_immediate && !page.changes.is_empty() {
            Box::pin(om.check(memory, first_group::bucket_check(&self.bucket), false)).await?;
        }

        let seal = |sequence| om.cipher().seal_cursor(&scope, bucket, sequence);
        let changes = page.changes.into_iter().map(|(at, change)| (seal(at + 1), change)).collect();
        Ok(WatchPage::Changes { changes, next: seal(page.next), is_truncated })
    }
}

impl Handle for PollWatches {
    async fn handle(mut self, om: &Om, _: &LeaderMemory) -> Result<Vec<u64>, CallError> {
        self.subjects.truncate(WATCH_SUBJECTS_MAX);
        let (now_ms, changes_max) = (clock::now_ms(), om.config().journal_changes_max);
        let renewal_ms = om.config().lifecycle_day.ms() / WATCH_RENEWALS_PER_DAY;
        let read = move |view: &ReadView| {
            // Idle streams do not read their journals, so the poll renews their watches.
            let due = self.subjects.iter().filter_map(|subject| {
                let WatchSubject::Journal(bucket) = *subject else { return None };
                let watch = changes::get(view, bucket).ok()??.watch?;
                (now_ms.abs_diff(watch.used_ms) > renewal_ms).then_some(bucket)
            });
            let due: Vec<BucketId> = due.take(RENEWALS_PER_POLL_MAX).collect();
            let fingerprints = self.subjects.iter().map(|subject| fingerprint(view, subject));
            Ok((fingerprints.collect::<Result<Vec<u64>, _>>()?, due))
        };
        let (fingerprints, due) = om.read_many(false, read).await?;

        // The next poll repeats a renewal that fails.
        join_all(due.into_iter().map(|bucket| om.propose(KeepWatch { bucket, changes_max }))).await;
        Ok(fingerprints)
    }
}

/// Returns a hash that changes whenever the polled subject changes.
fn fingerprint(view: &ReadView, subject: &WatchSubject) -> Result<u64, StateError> {
    let (mut hasher, current) = (DefaultHasher::new(), view.current()?);
    let hashed = match subject {
        WatchSubject::Access(Authority { access_key, access_version }) => {
            access::check(view, current, access_key, *access_version)
        }
        WatchSubject::Account(owner) => {
            // A stream rejects an account with more buckets.
            let (prefix, after, authority) = Default::default();
            let max = WATCH_SUBJECTS_MAX as u32 + 1;
            let request = ListBuckets { owner: owner.clone(), prefix, after, max, authority };
            bucket::list(view, current, &request).map(|page| {
                page.buckets.iter().for_each(|it| (&it.name, it.id).hash(&mut hasher));
            })
        }
        WatchSubject::Name(name) => bucket::id_of_name(view, name).map(|id| id.hash(&mut hasher)),
        WatchSubject::Journal(id) => bucket::row_by_id(view, *id).and_then(|found| {
            let config_version = found.map(|(_, row)| row.config_version);
            let end = changes::get(view, *id)?.map(|journal| journal.next);
            (config_version, end).hash(&mut hasher);
            Ok(())
        }),
    };

    // The stream learns the reason when it reads. One damaged row must not fail the other subjects.
    Ok(hashed.map_or(0, |()| hasher.finish()))
}

/// Returns the changes below a prefix in a journal that has the sequence numbers `[first, end)`,
/// and whether the page ends before `end`.
fn search(
    view: &ReadView,
    bucket: BucketId,
    prefix: &str,
    from: u64,
    (first, end): (u64, u64),
) -> Result<(ChangePage, bool), StoreError> {
    let has_missed_changes = !(first..=end).contains(&from);
    let mut found = ChangePage { next: from, has_missed_changes, ..ChangePage::default() };
    for _ in 0..WATCH_PAGES_MAX {
        if has_missed_changes || found.next == end {
            break;
        }
        let ChangePage { changes, next, .. } =
            changes::page(view, bucket, found.next, (first, end))?;
        found
            .changes
            .extend(changes.into_iter().filter(|it| it.1.key.as_str().starts_with(prefix)));
        found.next = next;

        if let Some((sequence, _)) = found.changes.get(CHANGES_PER_PAGE) {
            found.next = *sequence;
            found.changes.truncate(CHANGES_PER_PAGE);
            break;
        }
    }
    let is_truncated = found.next < end;
    Ok((found, is_truncated))
}
