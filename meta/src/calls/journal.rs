//! Calls about targets, subscriptions and the journals of buckets.
//!
//! Gateways read the journal from what this replica has applied. That may be late but is never
//! wrong, and it needs no quorum. Only a watch reads a linearizable view, because it checks
//! permission.

use std::collections::BTreeMap;
use std::time::Duration;

use client::service::CallError;
use consensus::{Priority, ReadView};
use wire::clock;
use wire::ids::BucketId;
use wire::om::{
    AdvanceCursor, ChangePage, ChangeTarget, ClaimTargets, ClaimedTarget, FailedDelivery,
    GetSubscription, GetTarget, ListFailures, ListTargets, PutTarget, ReadChanges, Rejection,
    Secret, SetBucketRules, Subscription, SubscriptionRules, SubscriptionStatus, Target,
    TargetInfo, WatchChanges,
};
use wire::status::{Failure, Status};
use wire::upgrade::FeatureLevel;

use super::{Handle, check_bucket};
use crate::leader_memory::LeaderMemory;
use crate::server::Om;
use crate::state::command::{KeepWatch, SetTarget};
use crate::state::schema::TargetRow;
use crate::state::subscription::{self, StoredSubscription};
use crate::state::{StateError, journal};

/// How long a read waits for a change. After half a second the caller would ask another replica
/// too.
const CHANGE_WAIT: Duration = Duration::from_millis(400);
/// How many times a day the use of a watch is logged.
const WATCH_RENEWALS_PER_DAY: u64 = 24;

fn steady_ms() -> u64 {
    clock::steady_ns() / 1_000_000
}

impl Om {
    /// Refuses the commands of this file until all nodes understand them.
    fn require_journals(&self) -> Result<(), Rejection> {
        if self.group().status().level >= FeatureLevel::JOURNAL {
            return Ok(());
        }
        let message = "Events, watches and replication need a finalized upgrade: ferrozone admin \
                       upgrade finalize";
        Err(Rejection::Invalid(message.to_owned()))
    }

    /// Reads what this replica has applied.
    fn read_applied<T>(
        &self,
        read: impl FnOnce(&ReadView) -> Result<T, StateError>,
    ) -> Result<T, CallError> {
        read(&self.applied_view()?).map_err(|error| self.state_error(error))
    }

    /// Returns the page of `read`. If it is empty, waits a moment for a change and reads again.
    async fn read_or_wait<F: Future<Output = Result<ChangePage, CallError>>>(
        &self,
        bucket: BucketId,
        read: impl Fn() -> F,
    ) -> Result<ChangePage, CallError> {
        let signal = self.change_signals().of(bucket);
        let changed = signal.notified();
        let page = read().await?;
        if !page.changes.is_empty() || page.has_gap {
            return Ok(page);
        }
        match tokio::time::timeout(CHANGE_WAIT, changed).await {
            Ok(()) => read().await,
            Err(_) => Ok(page),
        }
    }

    fn open_secret(&self, name: &str, row: &TargetRow) -> Result<Option<Secret>, Failure> {
        let open = |sealed| {
            self.sealer().open_target_secret(name, sealed).ok_or_else(|| {
                let message =
                    "the target's secret is sealed under another cluster key: set it again";
                Failure::new(Status::Internal, message)
            })
        };
        row.sealed.as_ref().map(open).transpose()
    }
}

impl Handle for PutTarget {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<(), CallError> {
        om.require_journals()?;
        let Self { name, settings, secret } = self;
        settings.check(&name, secret.as_ref()).map_err(Rejection::Invalid)?;

        let sealed = secret.map(|secret| om.sealer().seal_target_secret(&name, &secret));
        om.propose(SetTarget { name, settings, sealed }).await
    }
}

impl Handle for ChangeTarget {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<(), CallError> {
        om.require_journals()?;
        om.propose(self).await
    }
}

impl Handle for GetTarget {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<Option<Target>, CallError> {
        let row = om.read(|view| Ok(subscription::target(view, &self.name)?)).await?;
        let Some(row) = row else { return Ok(None) };
        Ok(Some(Target { secret: om.open_secret(&self.name, &row)?, settings: row.settings }))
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
                TargetInfo { name, settings: row.settings, subscriptions }
            };
            Ok(subscription::targets(view)?.into_iter().map(info).collect())
        })
        .await
    }
}

fn status(
    view: &ReadView,
    memory: &LeaderMemory,
    subscription: &StoredSubscription,
) -> Result<SubscriptionStatus, StateError> {
    let state = &subscription.row.state;
    let journal = journal::existing(view, subscription.bucket)?;
    let missing = subscription::missing_count(state, &journal);
    let oldest = subscription::oldest_pending(view, subscription, &journal)?;
    Ok(SubscriptionStatus {
        id: subscription.id,
        bucket: state.bucket.clone(),
        pending: state.end.unwrap_or(journal.next).saturating_sub(state.cursor + missing),
        lag_ms: oldest.map_or(0, |change| clock::now_ms().saturating_sub(change.time_ms)),
        failures: state.failures,
        dropped: state.dropped + if state.is_replication { 0 } else { missing },
        is_comparing: state.compared_until.is_some() || (state.is_replication && missing > 0),
        is_retrying: state.is_retrying,
        last_error: memory.claims.lock().last_error(subscription.id, steady_ms()),
    })
}

impl Handle for ClaimTargets {
    async fn handle(self, om: &Om, memory: &LeaderMemory) -> Result<Vec<ClaimedTarget>, CallError> {
        om.read_applied(|view| {
            let mut by_target = BTreeMap::<_, Vec<_>>::new();
            for subscription in subscription::list(view, None)? {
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
        om.require_journals()?;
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
        let bucket = self.subscription.bucket;
        let read = || {
            std::future::ready(om.read_applied(|view| {
                let end = subscription::get(view, self.subscription)?.row.state.end;
                let journal = journal::existing(view, bucket)?;
                let range = (journal.first, end.unwrap_or(journal.next));
                Ok(journal::page(view, bucket, self.from, range)?)
            }))
        };
        if self.waits { om.read_or_wait(bucket, read).await } else { read().await }
    }
}

impl Handle for AdvanceCursor {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<(), CallError> {
        om.require_journals()?;
        om.propose(self).await
    }
}

impl Handle for ListFailures {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<Vec<FailedDelivery>, CallError> {
        om.read(|view| Ok(subscription::failures(view, &self)?)).await
    }
}

impl Handle for WatchChanges {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<ChangePage, CallError> {
        om.require_journals()?;
        let bucket = self.bucket.id;
        let checked_journal = |view: &ReadView| {
            Ok::<_, StateError>(journal::get(view, check_bucket(view, &self.bucket)?.id)?)
        };

        // A new watch changes the bucket's configuration, so the next check makes the gateway ask
        // again.
        let watch = om.read(checked_journal).await?.and_then(|journal| journal.watch);
        let renewal_ms = om.config().lifecycle_day.ms() / WATCH_RENEWALS_PER_DAY;
        if watch.is_none_or(|watch| clock::now_ms().abs_diff(watch.used_ms) > renewal_ms) {
            om.propose(KeepWatch { bucket, changes_max: om.config().journal_changes_max }).await?;
        }

        let read = || {
            om.read(|view| {
                let journal = checked_journal(view)?.ok_or(Rejection::ObjectChanged)?;
                let first = journal.first.max(journal.watch.ok_or(Rejection::ObjectChanged)?.first);
                let from = self.from.unwrap_or(journal.next);
                if from > journal.next {
                    return Ok(ChangePage { has_gap: true, ..ChangePage::default() });
                }
                Ok(journal::page(view, bucket, from, (first, journal.next))?)
            })
        };
        if self.from.is_some() { om.read_or_wait(bucket, read).await } else { read().await }
    }
}
