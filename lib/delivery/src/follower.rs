//! Follows one subscription: reads what waits, delivers it in rounds, and records the progress in
//! OM.
//!
//! Three things can wait: changes in the journal, keys of a comparison, and failures that are sent
//! again. A round has a page of each, so that none holds up the others.
//!
//! Not here: when a key is given up (`retry`), how it is sent (`events`, `replication`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, bail};
use client::service::CallError;
use futures_util::{StreamExt, stream};
use metrics::counter;
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep};
use wire::names::KeyName;
use wire::om::{
    AdvanceCursor, CHANGES_PER_PAGE, Change, ChangePage, FailedDelivery, FailureId,
    GetSubscription, GetTarget, ListFailures, ReadChanges, Rejection, Subscription,
    SubscriptionRef, SubscriptionRules, TargetKind,
};

use crate::events::{EventTarget, Notifier};
use crate::replication::{RemoteTarget, Replicator};
use crate::retry::{AttemptError, Retries, pause_after};
use crate::worker::DeliveryContext;

/// Maximum number of keys of one subscription that are delivered at once.
const KEYS_AT_ONCE: usize = 16;
/// Maximum number of pages of the journal that a round reads.
const PAGES_AT_ONCE: usize = 64;
/// How often the cursor is logged at most, unless a whole page was delivered. A gateway that dies
/// causes repeats for this long.
const SAVE_INTERVAL: Duration = Duration::from_millis(250);
/// How often a follower without a claim looks whether it has one again.
const CLAIM_POLL: Duration = Duration::from_millis(200);
/// The time after which replication first tries its failures again by itself. It doubles each time.
const RETRY_FIRST: Duration = Duration::from_secs(30);
/// The longest such time.
const RETRY_LONGEST: Duration = Duration::from_secs(6 * 3600);

/// What all followers of a target share.
pub(crate) struct SharedTarget {
    name: String,
    claimed_until: Arc<Mutex<Instant>>,
    connection: OnceCell<TargetConnection>,
}

enum TargetConnection {
    Events(Arc<EventTarget>),
    Replicas(Arc<RemoteTarget>),
}

impl SharedTarget {
    pub(crate) fn new(name: String, claimed_until: Arc<Mutex<Instant>>) -> Arc<Self> {
        Arc::new(Self { name, claimed_until, connection: OnceCell::new() })
    }

    async fn open(&self, context: &DeliveryContext) -> anyhow::Result<TargetConnection> {
        let target = context.session.call(GetTarget { name: self.name.clone() }).await?;
        let target = target.context("the target is gone")?;
        Ok(match target.settings.kind {
            TargetKind::S3 => TargetConnection::Replicas(Arc::new(RemoteTarget::new(&target)?)),
            _ => TargetConnection::Events(Arc::new(EventTarget::new(target)?)),
        })
    }
}

/// What a follower tells its worker.
#[derive(Default)]
pub(crate) struct FollowerStatus {
    error: Mutex<Option<String>>,
    delivered: AtomicU64,
}

impl FollowerStatus {
    pub(crate) fn error(&self) -> Option<String> {
        self.error.lock().clone()
    }

    /// Returns the number of deliveries since the last call.
    pub(crate) fn take_delivered(&self) -> u64 {
        self.delivered.swap(0, Ordering::Relaxed)
    }

    /// Sets the last error, and logs when deliveries begin to fail or work again.
    fn set_error(&self, target: &str, error: Option<String>) {
        match (std::mem::replace(&mut *self.error.lock(), error.clone()), error) {
            (None, Some(error)) => {
                tracing::info!(target, error, "a delivery failed and is retried")
            }
            (Some(_), None) => tracing::info!(target, "deliveries succeeded again"),
            _ => {}
        }
    }
}

/// Follows a subscription until its revision is outdated.
pub(crate) async fn run(
    context: Arc<DeliveryContext>,
    target: Arc<SharedTarget>,
    subscription: SubscriptionRef,
    status: Arc<FollowerStatus>,
) {
    let mut follower = None;
    let mut failures = 0;
    loop {
        if *target.claimed_until.lock() < Instant::now() {
            sleep(CLAIM_POLL).await;
            continue;
        }
        let outcome = match &mut follower {
            Some(follower) => Follower::round(follower, &target.name, &status).await,
            None => Follower::open(&context, &target, subscription).await.map(|opened| {
                follower = Some(opened);
            }),
        };

        let Err(error) = outcome else {
            failures = 0;
            continue;
        };
        if let Some(CallError::Rejected(Rejection::ObjectChanged)) = error.downcast_ref() {
            return;
        }
        status.set_error(&target.name, Some(AttemptError::from(error).message));
        failures += 1;
        sleep(pause_after(failures)).await;
    }
}

enum Sink {
    Events(Notifier),
    Replicas(Box<Replicator>),
}

impl Sink {
    fn wants(&self, change: &Change) -> bool {
        match self {
            Self::Events(notifier) => notifier.rule_for(change).is_some(),
            Self::Replicas(replicator) => replicator.wants(&change.key),
        }
    }
}

/// Why a key is delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reason {
    Change,
    Comparison,
    Retry,
}

/// Something that waits to be delivered.
struct Item {
    reason: Reason,
    key: KeyName,
    sequence: u64,
    change: Option<Change>,
    is_done: bool,
}

/// What became of the items of one key in a round.
struct Attempt {
    /// The items that are delivered, and those that have failed.
    done: Vec<usize>,
    failed: Option<(Vec<usize>, AttemptError)>,
    /// Whether the target has accepted anything. Items that no rule asks for do not count.
    has_success: bool,
}

struct Follower {
    context: Arc<DeliveryContext>,
    subscription: SubscriptionRef,
    sink: Sink,
    retries: Retries,
    items: Vec<Item>,
    /// The cursor of the next page of the journal.
    read_until: u64,
    /// The last key of the comparison's pages that are done, and of the page in `items`.
    compared_until: Option<String>,
    listed_until: Option<String>,
    /// The last failure that was listed in the running retry. None if none runs.
    retried_until: Option<Option<FailureId>>,
    /// When replication tries its failures again, and the time before that. None if it has none.
    next_retry: Option<(Instant, Duration)>,
    /// New and resolved failures that OM does not know yet.
    outcomes: Vec<(FailureId, Option<FailedDelivery>)>,
    saved: AdvanceCursor,
    saved_at: Instant,
}

impl Follower {
    async fn open(
        context: &Arc<DeliveryContext>,
        target: &SharedTarget,
        subscription: SubscriptionRef,
    ) -> anyhow::Result<Self> {
        let (state, rules) = *context.session.call(GetSubscription { subscription }).await?;
        let sink = match (target.connection.get_or_try_init(|| target.open(context)).await?, rules)
        {
            (TargetConnection::Events(target), SubscriptionRules::Notification(rules)) => {
                Sink::Events(Notifier::new(target.clone(), &state, rules, &context.region))
            }
            (
                TargetConnection::Replicas(target),
                SubscriptionRules::Replication { rules, access_key },
            ) => {
                let (context, bucket) =
                    (context.clone(), (state.bucket.clone(), subscription.bucket));
                Sink::Replicas(Box::new(Replicator::new(
                    context,
                    target.clone(),
                    bucket,
                    rules,
                    access_key,
                )))
            }
            _ => bail!("the target is of another kind than its rules"),
        };

        let Subscription { cursor, compared_until, is_retrying, .. } = state;
        let has_failures = state.is_replication && state.failures > 0;
        Ok(Self {
            context: context.clone(),
            subscription,
            sink,
            retries: Retries::default(),
            items: Vec::new(),
            read_until: cursor,
            compared_until: compared_until.clone(),
            listed_until: compared_until.clone(),
            retried_until: is_retrying.then_some(None),
            next_retry: has_failures.then(|| (Instant::now() + RETRY_FIRST, RETRY_FIRST)),
            outcomes: Vec::new(),
            saved: AdvanceCursor {
                subscription,
                cursor,
                outcomes: Vec::new(),
                compared_until,
                is_retrying,
            },
            saved_at: Instant::now(),
        })
    }

    /// Delivers what waits, or waits a moment for a change.
    async fn round(&mut self, target: &str, status: &FollowerStatus) -> anyhow::Result<()> {
        self.read_comparison().await?;
        self.read_failures().await?;
        let has_gap = self.read_changes().await?;
        // The last pages of a comparison and of a retry are done before anything is sent.
        self.save(has_gap).await?;
        if self.items.is_empty() {
            status.set_error(target, None);
            return Ok(());
        }

        if let Sink::Replicas(replicator) = &mut self.sink {
            replicator.prepare().await?;
        }
        let attempts =
            self.groups().into_iter().map(|group| self.attempt(group)).collect::<Vec<_>>();
        let attempts: Vec<_> =
            stream::iter(attempts).buffer_unordered(KEYS_AT_ONCE).collect().await;

        let sent = attempts.iter().filter(|it| it.has_success).map(|it| it.done.len() as u64).sum();
        let errors = attempts.iter().filter(|attempt| attempt.failed.is_some()).count() as u64;
        status.delivered.fetch_add(sent, Ordering::Relaxed);
        counter!("target_deliveries_total", "target" => target.to_owned()).increment(sent);
        counter!("target_errors_total", "target" => target.to_owned()).increment(errors);

        let error = self.settle(attempts);
        status.set_error(target, error.clone());
        self.save(false).await?;
        if error.is_some() {
            if let Sink::Replicas(replicator) = &mut self.sink {
                replicator.forget_credentials();
            }
            sleep(self.retries.pause()).await;
        }
        Ok(())
    }

    fn count(&self, reason: Reason) -> usize {
        self.items.iter().filter(|item| item.reason == reason).count()
    }

    /// Adds the next changes that a rule asks for. Returns whether the journal has a gap.
    async fn read_changes(&mut self) -> anyhow::Result<bool> {
        for _ in 0..PAGES_AT_ONCE {
            // Only another key can show whether the target works.
            let pages = if self.items.iter().all(|item| item.key == self.items[0].key) {
                PAGES_AT_ONCE
            } else {
                1
            };
            if self.count(Reason::Change) >= pages * CHANGES_PER_PAGE {
                break;
            }

            let (subscription, waits) = (self.subscription, self.items.is_empty());
            let request = ReadChanges { subscription, from: self.read_until, waits };
            let ChangePage { changes, next, has_gap } = self.context.session.call(request).await?;
            let is_last = changes.len() < CHANGES_PER_PAGE;
            let wanted = changes.into_iter().filter(|(_, change)| self.sink.wants(change));
            self.items.extend(wanted.map(|(sequence, change)| Item {
                reason: Reason::Change,
                key: change.key.clone(),
                sequence,
                change: Some(change),
                is_done: false,
            }));
            self.read_until = next;
            if has_gap || is_last {
                return Ok(has_gap);
            }
        }
        Ok(false)
    }

    /// Adds the next keys of the comparison, once the last ones are done.
    async fn read_comparison(&mut self) -> anyhow::Result<()> {
        let (Sink::Replicas(replicator), 0) = (&self.sink, self.count(Reason::Comparison)) else {
            return Ok(());
        };
        self.compared_until.clone_from(&self.listed_until);
        let Some(after) = &self.listed_until else { return Ok(()) };

        let keys = replicator.keys_after(after).await?;
        self.listed_until = keys.last().map(|key| key.as_str().to_owned());
        if keys.is_empty() {
            self.compared_until = None;
        }
        let reason = Reason::Comparison;
        self.items.extend(keys.into_iter().map(|key| Item {
            reason,
            key,
            sequence: 0,
            change: None,
            is_done: false,
        }));
        Ok(())
    }

    /// Adds the next failures of a retry, once the last ones are done.
    async fn read_failures(&mut self) -> anyhow::Result<()> {
        if let Some((due, waited)) = self.next_retry
            && due <= Instant::now()
        {
            let wait = (2 * waited).min(RETRY_LONGEST);
            self.next_retry = Some((Instant::now() + wait, wait));
            self.retried_until.get_or_insert(None);
        }
        let (Some(after), 0) = (self.retried_until.clone(), self.count(Reason::Retry)) else {
            return Ok(());
        };

        let is_first = after.is_none();
        let page =
            self.context.session.call(ListFailures { id: self.subscription.id, after }).await?;
        if is_first && page.is_empty() && self.outcomes.is_empty() {
            self.next_retry = None;
        }
        self.retried_until = page.last().map(|failure| Some(failure.id.clone()));
        self.items.extend(page.into_iter().map(|FailedDelivery { id, change, .. }| Item {
            reason: Reason::Retry,
            key: id.key,
            sequence: id.sequence,
            change,
            is_done: false,
        }));
        Ok(())
    }

    /// Returns the indexes of the items of each key that this round tries.
    fn groups(&self) -> Vec<Vec<usize>> {
        let mut by_key = BTreeMap::<_, Vec<_>>::new();
        for (at, item) in self.items.iter().enumerate() {
            let is_apart = item.reason == Reason::Retry && matches!(self.sink, Sink::Events(_));
            by_key.entry((&item.key, is_apart)).or_default().push(at);
        }

        // A target that fails gets only a few keys, and other ones each time.
        let mut groups: Vec<_> = by_key.into_values().collect();
        groups.sort_by_key(|group| (self.retries.last_round(&self.items[group[0]].key), group[0]));
        if self.retries.is_failing() {
            groups.truncate(KEYS_AT_ONCE);
        }
        groups
    }

    async fn attempt(&self, group: Vec<usize>) -> Attempt {
        match &self.sink {
            Sink::Replicas(replicator) => {
                let changes = group.iter().map(|at| self.items[*at].change.as_ref()).collect();
                match replicator.replicate(&self.items[group[0]].key, changes).await {
                    Ok(has_success) => Attempt { done: group, failed: None, has_success },
                    Err(error) => Attempt {
                        done: Vec::new(),
                        failed: Some((group, error)),
                        has_success: false,
                    },
                }
            }
            Sink::Events(notifier) => {
                let mut attempt = Attempt { done: Vec::new(), failed: None, has_success: false };
                for at in group {
                    let Item { sequence, change: Some(change), .. } = &self.items[at] else {
                        continue;
                    };
                    match notifier.send(*sequence, change).await {
                        Ok(is_sent) => attempt.has_success |= is_sent,
                        Err(error) => {
                            return Attempt { failed: Some((vec![at], error)), ..attempt };
                        }
                    }
                    attempt.done.push(at);
                }
                attempt
            }
        }
    }

    /// Marks what is delivered or given up. Returns an error after which something still waits.
    fn settle(&mut self, attempts: Vec<Attempt>) -> Option<String> {
        let has_success = attempts.iter().any(|attempt| attempt.has_success);
        let mut failures = Vec::new();
        for Attempt { done, failed, .. } in attempts {
            for at in done {
                self.finish(at, None);
            }
            failures.extend(failed);
        }

        // A failure that is sent again gets one attempt.
        for (group, error) in &mut failures {
            for at in group
                .extract_if(.., |at| self.items[*at].reason == Reason::Retry)
                .collect::<Vec<_>>()
            {
                self.finish(at, Some(error));
            }
        }
        failures.retain(|(group, _)| !group.is_empty());

        let keys: Vec<_> =
            failures.iter().map(|(group, _)| self.items[group[0]].key.clone()).collect();
        let blames: Vec<_> =
            keys.iter().zip(&failures).map(|(key, (_, it))| (key, it.blame)).collect();
        let given_up = self.retries.end_round(has_success, &blames);
        let mut last_error = None;
        for (key, (group, error)) in keys.iter().zip(failures) {
            if given_up.contains(&key) {
                group.into_iter().for_each(|at| self.finish(at, Some(&error)));
            } else {
                last_error = Some(error.message);
            }
        }

        self.items.retain(|item| !item.is_done);
        last_error
    }

    /// Marks an item as delivered, or as given up because of `error`.
    fn finish(&mut self, at: usize, error: Option<&AttemptError>) {
        let item = &mut self.items[at];
        item.is_done = true;
        if item.reason != Reason::Retry {
            self.retries.forget(&item.key);
        }

        let is_replication = matches!(self.sink, Sink::Replicas(_));
        let id = FailureId {
            key: item.key.clone(),
            sequence: if is_replication { 0 } else { item.sequence },
        };
        let Some(error) = error else {
            // Only these have compared all of the key.
            let is_compared = item.reason == Reason::Comparison && self.next_retry.is_some();
            if item.reason == Reason::Retry || is_compared {
                self.outcomes.push((id, None));
            }
            return;
        };

        if is_replication && item.reason != Reason::Retry {
            let soon = (Instant::now() + RETRY_FIRST, RETRY_FIRST);
            self.next_retry = Some(self.next_retry.map_or(soon, |planned| planned.min(soon)));
        }
        let change = item.change.clone().filter(|_| !is_replication);
        let (error, time_ms) = (error.message.clone(), wire::clock::now_ms());
        self.outcomes.push((id.clone(), Some(FailedDelivery { id, change, error, time_ms })));
    }

    /// Logs the progress if that is due.
    async fn save(&mut self, is_forced: bool) -> anyhow::Result<()> {
        let oldest = self.items.iter().find(|item| item.reason == Reason::Change);
        let progress = AdvanceCursor {
            subscription: self.subscription,
            cursor: oldest.map_or(self.read_until, |item| item.sequence),
            outcomes: Vec::new(),
            compared_until: self.compared_until.clone(),
            is_retrying: self.saved.is_retrying && self.retried_until.is_some(),
        };
        let is_due = self.saved_at.elapsed() >= SAVE_INTERVAL
            || progress.cursor >= self.saved.cursor + CHANGES_PER_PAGE as u64;
        if !is_forced && self.outcomes.is_empty() && (!is_due || progress == self.saved) {
            return Ok(());
        }

        // The cursor moves with the last of the failures that it passes.
        loop {
            let count = self.outcomes.len().min(CHANGES_PER_PAGE);
            let is_last = count == self.outcomes.len();
            let base = if is_last { &progress } else { &self.saved };
            let command =
                AdvanceCursor { outcomes: self.outcomes[..count].to_vec(), ..base.clone() };
            self.context.session.call(command).await?;
            self.outcomes.drain(..count);
            if is_last {
                (self.saved, self.saved_at) = (progress, Instant::now());
                return Ok(());
            }
        }
    }
}
