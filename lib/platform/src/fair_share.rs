//! Divides a limited resource among accounts, so that no account can starve the others.
//!
//! A plain semaphore protects the server but not its users: one account that starts a thousand
//! uploads gets all permits, and everyone else queues behind it. A limit per user or per address
//! does not help either, because an attacker can create any number of those.
//!
//! So each resource has a [`Budget`], which records how much each [`Payer`] holds. A payer is an
//! account or a *member* of one, such as a user or a client address. The members of an account are
//! also limited as a group. A request is admitted if it stays within the budget's [`Limits`] and
//! within its payer's *share*: a payer may hold at most three times what would remain free. Of
//! 1,000 units, a first account can take 750 and a second one 187, which still leaves some for a
//! third. A request that is not admitted fails ([`Budget::try_reserve`]) or waits in its payer's
//! own queue ([`Budget::reserve`]).
//!
//! Waiting works only if *grants*, the admitted reservations, are released soon. A console login
//! session or an idle connection lasts as long as its client likes, so a few accounts could keep
//! everyone else waiting indefinitely. Such resources use [`Budget::reserve_evicting`]. It admits
//! the request first, and then restores the limits by revoking grants of the payer that holds the
//! most. Shares do not apply, because eviction can free capacity at any time.
//!
//! Invariants:
//! * The grants never add up to more than a limit.
//! * A request never queues behind a request of another payer.
//! * A payer uses memory only while it holds or waits for something.
//! * Dropping a waiting future leaves no trace, and the next request in its queue proceeds.
//!
//! docs/design/resource-limits.md lists all budgets.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::sync::Notify;
use tokio::time::timeout;

/// How long a request of a client usually waits before it is rejected.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

// Shares are given in thirds of what would remain free.
const ACCOUNT_THIRDS: usize = 9;
const ANONYMOUS_THIRDS: usize = 6;
/// For amounts that only make a request faster.
const PREFERRED_THIRDS: usize = 1;
/// For memory that is already in use, so that waiting requests cannot take it first.
const IN_USE_THIRDS: usize = 12;

/// Who is charged for a resource.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Payer {
    /// The account's id. All anonymous clients share the empty one.
    pub account: Arc<str>,
    /// Identifies a user, link or address within the account. `None` is the account itself.
    pub member: Option<u64>,
}

impl Payer {
    /// Returns the payer for an account itself.
    pub fn account(id: impl Into<Arc<str>>) -> Self {
        Self { account: id.into(), member: None }
    }

    /// Returns the payer for a member of an account. Only a hash of `name` is kept.
    pub fn member(account: impl Into<Arc<str>>, name: impl Hash) -> Self {
        let mut hasher = DefaultHasher::new();
        name.hash(&mut hasher);
        Self { account: account.into(), member: Some(hasher.finish()) }
    }

    /// Returns the payer for an unauthenticated client, such as an address.
    pub fn anonymous(name: impl Hash) -> Self {
        Self::member(Arc::<str>::default(), name)
    }

    /// Returns one payer for all members of this account, so that they wait in a single queue. An
    /// account itself is returned unchanged.
    pub fn ungrouped(&self) -> Self {
        Self { account: self.account.clone(), member: self.member.map(|_| 0) }
    }

    /// Returns whether this is an unauthenticated client.
    pub fn is_anonymous(&self) -> bool {
        self.account.is_empty()
    }

    fn share_thirds(&self) -> usize {
        if self.is_anonymous() { ANONYMOUS_THIRDS } else { ACCOUNT_THIRDS }
    }
}

/// The parameters of a [`Budget`]. Amounts are in the resource's unit, such as bytes or calls.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// Maximum amount for all payers together.
    pub capacity: usize,
    /// Maximum amount for an account and its members together.
    pub account_max: usize,
    /// Maximum amount for one payer.
    pub payer_max: usize,
    /// Maximum number of a payer's requests that wait in [`Budget::reserve`].
    pub queue_max: usize,
    /// How long a request waits in [`Budget::reserve`].
    pub timeout: Duration,
    /// Whether eviction takes a payer's newest grant instead of its oldest.
    pub evicts_newest: bool,
}

impl Limits {
    /// No limits. Use it for the remaining fields.
    pub const NONE: Self = Self {
        capacity: usize::MAX,
        account_max: usize::MAX,
        payer_max: usize::MAX,
        queue_max: usize::MAX,
        timeout: Duration::MAX,
        evicts_newest: false,
    };

    /// Returns whether one payer's grants can keep another payer waiting.
    fn is_shared(&self) -> bool {
        self.capacity.min(self.account_max) < usize::MAX
    }
}

/// The error of a request whose queue was full, or that timed out in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Overloaded;

/// A limited resource, and how much of it each payer holds.
#[derive(Debug)]
pub struct Budget {
    limits: Limits,
    state: Mutex<BudgetState>,
    /// Wakes the first request of every queue, if the limits are shared.
    freed: Notify,
}

#[derive(Debug, Default)]
struct BudgetState {
    /// Sorted, so each account is followed by its members.
    payers: BTreeMap<Payer, PayerUsage>,
    held: usize,
    waiting: usize,
    /// The number of evictable grants made so far.
    sequence: u64,
}

#[derive(Debug, Default)]
struct PayerUsage {
    held: usize,
    waiting: usize,
    /// Created when a request has to wait, so that other requests do not allocate it.
    queue: Option<Arc<WaitQueue>>,
    /// The amount and the signal of each evictable grant. The lowest rank is evicted first.
    evictable: BTreeMap<u64, (usize, Option<Arc<Notify>>)>,
}

#[derive(Debug, Default)]
struct WaitQueue {
    /// Locked by the first request, so that only one request per payer competes for what is freed.
    head: tokio::sync::Mutex<()>,
    /// Wakes that request, if the limits are not shared.
    freed: Notify,
}

/// The payers that a limit covers.
#[derive(Clone, Copy)]
enum LimitScope<'a> {
    Payer(&'a Payer),
    Account(&'a Arc<str>),
    All,
}

/// The tasks to wake after a release. They are woken after the budget is unlocked, because waking
/// can take a system call, and a woken request immediately needs the lock.
#[derive(Default)]
#[must_use]
struct Wakeup {
    /// Whether a request of any payer is waiting.
    has_waiters: bool,
    /// The queue of the released grant's payer, if a request is waiting in it.
    own_queue: Option<Arc<WaitQueue>>,
    on_eviction: Option<Arc<Notify>>,
}

/// A payer or a group of payers that has evictable grants.
#[derive(Clone, Copy)]
struct EvictionCandidate<'a> {
    held: usize,
    /// The lowest rank among its grants. It decides between candidates that hold equally much.
    lowest_rank: u64,
    /// The payer and the rank of the grant that is evicted if this candidate is the largest.
    victim: (&'a Payer, u64),
}

impl Budget {
    /// Creates a budget with these limits.
    pub fn new(limits: Limits) -> Arc<Self> {
        Arc::new(Self { limits, state: Mutex::default(), freed: Notify::new() })
    }

    /// Creates a budget that is divided by shares alone, with the usual [`WAIT_TIMEOUT`].
    pub fn shared(capacity: usize) -> Arc<Self> {
        Self::new(Limits { capacity, timeout: WAIT_TIMEOUT, ..Limits::NONE })
    }

    /// Waits for `amount`, behind the payer's earlier requests. Fails if the payer's queue is full,
    /// or after the timeout. An amount that alone exceeds a limit is reduced to that limit.
    pub async fn reserve(
        self: &Arc<Self>,
        payer: &Payer,
        amount: usize,
    ) -> Result<BudgetGrant, Overloaded> {
        let waiter = match self.admit_or_enqueue(payer, amount) {
            Ok(grant) => return Ok(grant),
            Err(waiter) if waiter.position > self.limits.queue_max => return Err(Overloaded),
            Err(waiter) => waiter,
        };
        // Boxed to keep the futures of requests small. Few of them get here.
        Box::pin(timeout(self.limits.timeout, waiter.wait(amount))).await.map_err(|_| Overloaded)
    }

    /// Like [`Self::reserve`], for work that must not fail. The caller bounds the queue.
    pub async fn wait_for(self: &Arc<Self>, payer: &Payer, amount: usize) -> BudgetGrant {
        match self.admit_or_enqueue(payer, amount) {
            Ok(grant) => grant,
            Err(waiter) => Box::pin(waiter.wait(amount)).await,
        }
    }

    /// Reserves `amount` if it is admitted now, even if other requests of the payer are waiting.
    pub fn try_reserve(self: &Arc<Self>, payer: &Payer, amount: usize) -> Option<BudgetGrant> {
        self.try_reserve_preferred(payer, amount, amount)
    }

    /// Like [`Self::try_reserve`], but fails if other requests of the payer are waiting.
    pub fn try_reserve_in_order(
        self: &Arc<Self>,
        payer: &Payer,
        amount: usize,
    ) -> Option<BudgetGrant> {
        let held = self.state.lock().admit_in_order(&self.limits, payer, amount)?;
        Some(self.grant(payer, held, amount))
    }

    /// Reserves `preferred` while the payer holds little of the budget, and `minimum` otherwise.
    pub fn try_reserve_preferred(
        self: &Arc<Self>,
        payer: &Payer,
        preferred: usize,
        minimum: usize,
    ) -> Option<BudgetGrant> {
        let thirds = payer.share_thirds();
        let amount = self.state.lock().admit(&self.limits, payer, preferred, minimum, thirds)?;
        Some(self.grant(payer, amount, preferred))
    }

    /// Like [`Self::try_reserve`] with a larger share, for memory that is already in use.
    pub fn try_reserve_in_use(
        self: &Arc<Self>,
        payer: &Payer,
        amount: usize,
    ) -> Option<BudgetGrant> {
        let held = self.state.lock().admit(&self.limits, payer, amount, amount, IN_USE_THIRDS)?;
        Some(self.grant(payer, held, amount))
    }

    /// Returns a grant of nothing, which can grow.
    pub fn empty_grant(self: &Arc<Self>, payer: &Payer) -> BudgetGrant {
        self.grant(payer, 0, usize::MAX)
    }

    /// Reserves `amount`, and evicts grants until all limits hold again. The new grant may be among
    /// them. `on_eviction` is notified once when this grant is evicted.
    pub fn reserve_evicting(
        self: &Arc<Self>,
        payer: &Payer,
        amount: usize,
        on_eviction: Option<Arc<Notify>>,
    ) -> EvictableGrant {
        let mut state = self.state.lock();
        state.sequence += 1;
        let rank = if self.limits.evicts_newest { !state.sequence } else { state.sequence };
        state.charge(payer, amount).evictable.insert(rank, (amount, on_eviction));

        let mut wakeups: SmallVec<Wakeup, 1> = SmallVec::new();
        while let Some(scope) = state.exceeded(&self.limits, payer, state.held_by(payer), 0)
            && let Some(wakeup) = state.evict(scope)
        {
            wakeups.push(wakeup);
        }
        drop(state);

        let caused_eviction = !wakeups.is_empty();
        for wakeup in wakeups {
            self.wake(wakeup);
        }
        EvictableGrant { budget: self.clone(), payer: payer.clone(), rank, caused_eviction }
    }

    /// Evicts one grant of the largest payer. Returns false if no grant is evictable.
    pub fn evict_one(&self) -> bool {
        let Some(wakeup) = self.state.lock().evict(LimitScope::All) else { return false };
        self.wake(wakeup);
        true
    }

    /// Returns whether the whole capacity is in use.
    pub fn is_full(&self) -> bool {
        self.state.lock().held >= self.limits.capacity
    }

    /// Returns the number of waiting requests.
    pub fn waiting(&self) -> u64 {
        self.state.lock().waiting as u64
    }

    /// Returns how much the payer holds.
    pub fn held_by(&self, payer: &Payer) -> usize {
        self.state.lock().held_by(payer)
    }

    /// Returns whether another payer holds or waits for a part of the budget.
    pub fn has_other_payer(&self, payer: &Payer) -> bool {
        self.state.lock().payers.keys().any(|other| other != payer)
    }

    fn admit_or_enqueue<'a>(
        self: &'a Arc<Self>,
        payer: &'a Payer,
        amount: usize,
    ) -> Result<BudgetGrant, Waiter<'a>> {
        let mut state = self.state.lock();
        if let Some(held) = state.admit_in_order(&self.limits, payer, amount) {
            return Ok(self.grant(payer, held, amount));
        }

        state.waiting += 1;
        let usage = state.payers.entry(payer.clone()).or_default();
        usage.waiting += 1;
        let queue = usage.queue.get_or_insert_default().clone();
        Err(Waiter { budget: self, payer, queue, position: usage.waiting })
    }

    /// Wraps an amount that has already been charged.
    fn grant(self: &Arc<Self>, payer: &Payer, amount: usize, preferred: usize) -> BudgetGrant {
        let is_preferred = amount >= preferred;
        BudgetGrant { budget: self.clone(), payer: payer.clone(), amount, is_preferred }
    }

    /// The caller must not hold the lock.
    fn wake(&self, wakeup: Wakeup) {
        if wakeup.has_waiters {
            if self.limits.is_shared() {
                self.freed.notify_waiters();
            } else if let Some(queue) = &wakeup.own_queue {
                queue.freed.notify_waiters();
            }
        }
        if let Some(on_eviction) = &wakeup.on_eviction {
            on_eviction.notify_one();
        }
    }
}

impl BudgetState {
    /// Like [`Self::admit`], but admits nothing while other requests of the payer are waiting.
    fn admit_in_order(&mut self, limits: &Limits, payer: &Payer, amount: usize) -> Option<usize> {
        if self.payers.get(payer).is_some_and(|usage| usage.waiting > 0) {
            return None;
        }
        self.admit(limits, payer, amount, amount, payer.share_thirds())
    }

    /// Charges `preferred` or `minimum` to the payer and returns it, or `None` if neither is
    /// admitted. `thirds` is the share for `minimum`.
    fn admit(
        &mut self,
        limits: &Limits,
        payer: &Payer,
        preferred: usize,
        minimum: usize,
        thirds: usize,
    ) -> Option<usize> {
        // An account has one share, and its members together have another. What a member holds
        // itself counts twice, so it reaches its limit while the other members are still served.
        let own = self.held_by(payer);
        let (held, counted_twice) = if payer.member.is_some() && limits.is_shared() {
            (self.held_by_members(payer), own)
        } else {
            (own, 0)
        };
        let free = limits.capacity - self.held;
        let fits = |amount: usize| self.exceeded(limits, payer, own, amount).is_none();
        let is_within_share = |held: usize, amount: usize, thirds: usize| {
            held + amount <= (free - amount).saturating_mul(thirds) / 3
        };

        let amount = if fits(preferred) && is_within_share(held, preferred, PREFERRED_THIRDS) {
            preferred
        } else {
            // A request for more than a limit would wait forever.
            let amount = minimum.min(limits.capacity).min(limits.account_max).min(limits.payer_max);
            // The only request of an account may exceed its share. But a large one must not take
            // the rest of a budget that others are using.
            let is_exempt = held == 0 && (self.held == 0 || amount <= limits.capacity.div_ceil(8));
            let is_admitted = fits(amount)
                && (is_exempt || is_within_share(held + counted_twice, amount, thirds));
            is_admitted.then_some(amount)?
        };

        // An empty grant releases nothing, so its entry would never be removed.
        if amount > 0 {
            self.charge(payer, amount);
        }
        Some(amount)
    }

    /// Returns the narrowest limit that `amount` more would exceed. The payer holds `own`.
    fn exceeded<'a>(
        &self,
        limits: &Limits,
        payer: &'a Payer,
        own: usize,
        amount: usize,
    ) -> Option<LimitScope<'a>> {
        let total = self.held.saturating_add(amount);
        let of_account =
            || self.held_by(&Payer::account(payer.account.clone())) + self.held_by_members(payer);

        if own.saturating_add(amount) > limits.payer_max {
            Some(LimitScope::Payer(payer))
        } else if total > limits.account_max
            && of_account().saturating_add(amount) > limits.account_max
        {
            Some(LimitScope::Account(&payer.account))
        } else {
            (total > limits.capacity).then_some(LimitScope::All)
        }
    }

    /// Returns the payer and the rank of the grant to evict.
    fn victim(&self, scope: LimitScope<'_>) -> Option<(Payer, u64)> {
        let candidate = match scope {
            LimitScope::Payer(payer) => EvictionCandidate::of(self.payers.get_key_value(payer)?),
            LimitScope::Account(account) => {
                let payers = self.payers.range(Payer::account(account.clone())..);
                EvictionCandidate::among(payers.take_while(|(payer, _)| payer.account == *account))
            }
            LimitScope::All => EvictionCandidate::among(self.payers.iter()),
        };
        let (payer, rank) = candidate?.victim;
        Some((payer.clone(), rank))
    }

    /// Evicts one grant of the largest payer in `scope`. Returns `None` if no grant is evictable.
    fn evict(&mut self, scope: LimitScope<'_>) -> Option<Wakeup> {
        let (payer, rank) = self.victim(scope)?;
        self.revoke(&payer, rank)
    }

    /// Releases an evictable grant. Returns `None` if it is already gone.
    fn revoke(&mut self, payer: &Payer, rank: u64) -> Option<Wakeup> {
        let (amount, on_eviction) = self.payers.get_mut(payer)?.evictable.remove(&rank)?;
        Some(Wakeup { on_eviction, ..self.release(payer, amount) })
    }

    fn release(&mut self, payer: &Payer, amount: usize) -> Wakeup {
        let Some(usage) = self.payers.get_mut(payer) else { return Wakeup::default() };
        usage.held -= amount;
        self.held -= amount;

        let own_queue = if usage.waiting > 0 { usage.queue.clone() } else { None };
        if usage.is_idle() {
            self.payers.remove(payer);
        }
        Wakeup { has_waiters: self.waiting > 0, own_queue, on_eviction: None }
    }

    fn charge(&mut self, payer: &Payer, amount: usize) -> &mut PayerUsage {
        self.held += amount;
        let usage = self.payers.entry(payer.clone()).or_default();
        usage.held += amount;
        usage
    }

    fn held_by(&self, payer: &Payer) -> usize {
        self.payers.get(payer).map_or(0, |usage| usage.held)
    }

    /// Returns what all members of the payer's account hold together.
    fn held_by_members(&self, payer: &Payer) -> usize {
        let first = Payer { account: payer.account.clone(), member: Some(0) };
        let members = self.payers.range(first..);
        members
            .take_while(|(other, _)| other.account == payer.account)
            .map(|(_, usage)| usage.held)
            .sum()
    }
}

impl<'a> EvictionCandidate<'a> {
    /// Returns the candidate for one payer, or `None` if it has no evictable grant.
    fn of((payer, usage): (&'a Payer, &'a PayerUsage)) -> Option<Self> {
        let (&rank, _) = usage.evictable.first_key_value()?;
        Some(Self { held: usage.held, lowest_rank: rank, victim: (payer, rank) })
    }

    /// Returns the candidate for a group, whose victim is that of its largest part.
    fn of_group(parts: impl Iterator<Item = Self>) -> Option<Self> {
        let (mut held, mut lowest_rank) = (0, u64::MAX);
        let parts = parts.inspect(|part| {
            held += part.held;
            lowest_rank = lowest_rank.min(part.lowest_rank);
        });
        let largest = parts.max_by_key(|part| (part.held, Reverse(part.lowest_rank)))?;
        Some(Self { held, lowest_rank, victim: largest.victim })
    }

    /// Returns the candidate for all of `payers`, which must be sorted.
    ///
    /// An account can create any number of members, so payers are compared at three levels: whole
    /// accounts, the account itself against all its members, and those members. Unauthenticated
    /// clients can make the accept loop run this for thousands of payers on every connection, so it
    /// makes one pass and does not allocate.
    fn among(payers: impl Iterator<Item = (&'a Payer, &'a PayerUsage)>) -> Option<Self> {
        let mut candidates = payers.filter_map(Self::of).peekable();
        let accounts = std::iter::from_fn(|| {
            let (first, _) = candidates.peek()?.victim;
            let itself = candidates.next_if(|next| next.victim.0.member.is_none());
            let next_member = || candidates.next_if(|next| next.victim.0.account == first.account);
            let members = Self::of_group(std::iter::from_fn(next_member));
            Self::of_group(itself.into_iter().chain(members))
        });
        Self::of_group(accounts)
    }
}

impl PayerUsage {
    fn is_idle(&self) -> bool {
        self.held == 0 && self.waiting == 0 && self.evictable.is_empty()
    }
}

/// A request in its payer's queue. It leaves the queue when it is dropped.
struct Waiter<'a> {
    budget: &'a Arc<Budget>,
    payer: &'a Payer,
    queue: Arc<WaitQueue>,
    /// The length of the queue when it joined, including itself.
    position: usize,
}

impl Waiter<'_> {
    async fn wait(self, amount: usize) -> BudgetGrant {
        let _head = self.queue.head.lock().await;
        let is_shared = self.budget.limits.is_shared();
        let freed = if is_shared { &self.budget.freed } else { &self.queue.freed };
        loop {
            // Created before the attempt, so that a release in between is not missed.
            let notified = freed.notified();
            if let Some(grant) = self.budget.try_reserve(self.payer, amount) {
                return grant;
            }
            notified.await;
        }
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut state = self.budget.state.lock();
        state.waiting -= 1;
        let Some(usage) = state.payers.get_mut(self.payer) else { return };
        usage.waiting -= 1;
        if usage.is_idle() {
            state.payers.remove(self.payer);
        }
    }
}

/// A part of a budget. It is released when this is dropped.
#[derive(Debug)]
pub struct BudgetGrant {
    budget: Arc<Budget>,
    payer: Payer,
    amount: usize,
    is_preferred: bool,
}

impl BudgetGrant {
    /// Returns who is charged.
    pub fn payer(&self) -> &Payer {
        &self.payer
    }

    /// Returns how much it holds.
    pub fn amount(&self) -> usize {
        self.amount
    }

    /// Returns whether [`Budget::try_reserve_preferred`] granted the preferred amount.
    pub fn is_preferred(&self) -> bool {
        self.is_preferred
    }

    /// Adds `amount` if that leaves part of the payer's share for new requests. Returns whether it
    /// did. A grant below `small` may use more of the share, so larger ones stop growing first.
    pub fn try_grow(&mut self, amount: usize, small: usize) -> bool {
        let thirds = self.payer.share_thirds() - if self.amount + amount < small { 1 } else { 3 };
        let Budget { limits, state, .. } = &*self.budget;
        let added = state.lock().admit(limits, &self.payer, amount, amount, thirds);
        self.amount += added.unwrap_or(0);
        added.is_some()
    }

    /// Merges another grant of the same budget and payer into this one.
    pub fn join(&mut self, other: Self) {
        self.amount += other.amount;
        other.forget();
    }

    /// Leaves the amount charged for as long as the budget exists.
    pub fn forget(mut self) {
        self.amount = 0;
    }
}

impl Drop for BudgetGrant {
    fn drop(&mut self) {
        if self.amount > 0 {
            let wakeup = self.budget.state.lock().release(&self.payer, self.amount);
            self.budget.wake(wakeup);
        }
    }
}

/// A part of a budget that is released when this is dropped, or earlier by eviction.
#[derive(Debug)]
pub struct EvictableGrant {
    budget: Arc<Budget>,
    payer: Payer,
    rank: u64,
    caused_eviction: bool,
}

impl EvictableGrant {
    /// Returns whether reserving this grant evicted any grant, possibly itself. Unlike
    /// [`Self::is_evicted`], it takes no lock.
    pub fn caused_eviction(&self) -> bool {
        self.caused_eviction
    }

    /// Returns whether it was evicted. Its owner must then free the resource.
    pub fn is_evicted(&self) -> bool {
        let state = self.budget.state.lock();
        state.payers.get(&self.payer).is_none_or(|usage| !usage.evictable.contains_key(&self.rank))
    }
}

impl Drop for EvictableGrant {
    fn drop(&mut self) {
        let Some(wakeup) = self.budget.state.lock().revoke(&self.payer, self.rank) else { return };
        // The owner released the grant, so it is not notified of an eviction.
        self.budget.wake(Wakeup { on_eviction: None, ..wakeup });
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Wake, Waker};

    use futures_util::FutureExt;
    use futures_util::future::join_all;

    use super::*;

    /// Parses the letter of an account, which may be followed by the number of a member.
    fn payer(name: &str) -> Payer {
        let (account, member) = name.split_at(1);
        Payer { account: account.into(), member: member.parse().ok() }
    }

    fn take_all(budget: &Arc<Budget>, payer: &Payer, amount: usize) -> Vec<BudgetGrant> {
        std::iter::from_fn(|| budget.try_reserve(payer, amount)).collect()
    }

    fn assert_unused(budget: &Budget) {
        let state = budget.state.lock();
        assert_eq!((state.held, state.waiting, state.payers.len()), (0, 0, 0));
    }

    /// Reserves one unit for each payer in order. Returns the indexes of the evicted grants.
    fn evicted(limits: Limits, payers: &str) -> Vec<usize> {
        let budget = Budget::new(limits);
        let reserve = |name: &str| budget.reserve_evicting(&payer(name), 1, None);
        let grants: Vec<_> = payers.split_whitespace().map(reserve).collect();
        let evicted = (0..grants.len()).filter(|index| grants[*index].is_evicted()).collect();

        drop(grants);
        assert_unused(&budget);
        evicted
    }

    #[test]
    fn an_account_that_takes_all_it_can_leaves_some_to_others() {
        let budget = Budget::shared(1000);
        let take = |name: &str| budget.try_reserve_preferred(&payer(name), 50, 10);
        let held: Vec<_> = std::iter::from_fn(|| take("a")).collect();
        let preferred = held.iter().filter(|grant| grant.is_preferred()).count();
        assert_eq!((preferred, held.len()), (5, 55), "250 in large grants, 500 in small ones");
        assert!(take("b").unwrap().is_preferred());

        let others = take_all(&budget, &payer("c"), 10);
        assert_eq!(others.len(), 18);
        assert!(budget.try_reserve(&payer("d"), 10).is_some());

        drop((held, others));
        assert_unused(&budget);
    }

    #[test]
    fn a_member_leaves_some_to_its_account_and_to_other_members() {
        let budget = Budget::shared(1000);
        let held = ["a1", "a2", "a", "b1"].map(|name| take_all(&budget, &payer(name), 1));
        assert_eq!(held.each_ref().map(Vec::len), [600, 120, 210, 42]);
    }

    #[test]
    fn all_anonymous_clients_have_one_smaller_share() {
        let budget = Budget::shared(900);
        let held: Vec<_> =
            (0..256).map(|client| take_all(&budget, &Payer::anonymous(client), 1)).collect();
        assert_eq!((held[0].len(), held.iter().flatten().count()), (450, 600));
    }

    #[test]
    fn the_only_request_of_an_account_may_exceed_its_share() {
        let budget = Budget::shared(100);
        let all = budget.try_reserve_preferred(&payer("a"), 500, 400).unwrap();
        assert_eq!((all.amount(), all.is_preferred()), (100, false));
        assert!(budget.try_reserve(&payer("b"), 1).is_none(), "the capacity is never exceeded");
        drop(all);

        let _most = budget.try_reserve(&payer("a"), 86).unwrap();
        assert!(budget.try_reserve(&payer("b"), 14).is_none(), "more than an eighth");
        assert!(budget.try_reserve(&payer("b"), 13).is_some());
    }

    #[test]
    fn growth_has_a_smaller_share_and_memory_in_use_a_larger_one() {
        let (budget, a) = (Budget::shared(990), payer("a"));
        let mut grant = budget.empty_grant(&a);
        for (small, expected) in [(0, 660), (usize::MAX, 720)] {
            while grant.try_grow(1, small) {}
            assert_eq!(grant.amount(), expected);
        }

        take_all(&budget, &a, 1).into_iter().for_each(|more| grant.join(more));
        assert_eq!(grant.amount(), 742);
        assert!(budget.try_reserve_in_use(&a, 51).is_none());
        assert!(budget.try_reserve_in_use(&a, 50).is_some());

        drop((grant, budget.try_reserve(&payer("b"), 0)));
        assert_unused(&budget);
    }

    #[test]
    fn fixed_limits_apply_to_each_payer_and_each_account() {
        let budget = Budget::new(Limits { account_max: 5, payer_max: 2, ..Limits::NONE });
        let held = ["a", "a1", "a2", "a3", "b1"].map(|name| take_all(&budget, &payer(name), 1));
        assert_eq!(held.each_ref().map(Vec::len), [2, 2, 1, 0, 2]);
        assert_eq!(budget.try_reserve(&payer("c"), 9).unwrap().amount(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_waits_for_a_release_until_its_timeout() {
        let (budget, a) = (Budget::shared(100), payer("a"));
        let held = budget.try_reserve(&payer("b"), 70);
        let (granted, ()) = tokio::join!(budget.reserve(&a, 70), async { drop(held) });
        assert!(granted.is_ok());
        assert_eq!(budget.reserve(&a, 70).await.err(), Some(Overloaded));

        drop(granted);
        assert_unused(&budget);
    }

    #[tokio::test]
    async fn payers_alternate_however_long_their_queues_are() {
        let (budget, order) = (Budget::shared(1), Mutex::new(String::new()));
        let work = async |name: &str| {
            let _grant = budget.wait_for(&payer(name), 1).await;
            order.lock().push_str(name);
            tokio::task::yield_now().await;
        };
        // Unlike `join_all` with few futures, this polls them in the order in which they are woken.
        let all = ["a", "a", "a", "a", "a", "b"].map(work);
        let all = futures_util::stream::FuturesUnordered::from_iter(all);
        futures_util::StreamExt::count(all).await;
        assert_eq!(*order.lock(), "aabaaa");
    }

    #[tokio::test]
    async fn a_small_request_does_not_overtake_a_large_one_of_its_payer() {
        let (budget, a) = (Budget::new(Limits { payer_max: 3, ..Limits::NONE }), payer("a"));
        let order = Mutex::new(Vec::new());
        let work = async |amount: usize| {
            let _grant = budget.wait_for(&a, amount).await;
            order.lock().push(amount);
            tokio::task::yield_now().await;
        };
        join_all([2, 3, 1].map(work)).await;
        assert_eq!(*order.lock(), [2, 3, 1]);
    }

    #[tokio::test]
    async fn a_full_queue_rejects_only_its_own_payer() {
        let budget = Budget::new(Limits { payer_max: 1, queue_max: 2, ..Limits::NONE });
        let (a, b) = (payer("a"), payer("b"));
        let held = budget.try_reserve(&a, 1);
        let mut waiting = [(); 3].map(|()| Box::pin(budget.reserve(&a, 1)));
        let outcomes = waiting.each_mut().map(|it| it.now_or_never().map(|result| result.is_ok()));
        assert_eq!((outcomes, budget.waiting()), ([None, None, Some(false)], 2));
        assert!(budget.reserve(&b, 1).await.is_ok());
        assert!(budget.has_other_payer(&b) && !budget.has_other_payer(&a));

        drop((held, waiting));
        assert_unused(&budget);
    }

    #[tokio::test]
    async fn a_cancelled_request_passes_its_wakeup_to_the_next() {
        let per_payer = Budget::new(Limits { payer_max: 1, ..Limits::NONE });
        for budget in [per_payer, Budget::shared(1)] {
            let a = payer("a");
            let held = budget.try_reserve(&a, 1);
            let [mut first, mut second] = [(); 2].map(|()| Box::pin(budget.wait_for(&a, 1)));
            assert!(first.as_mut().now_or_never().is_none());
            assert!(second.as_mut().now_or_never().is_none());

            drop((held, first));
            assert!(second.now_or_never().is_some());
            assert_unused(&budget);
        }
    }

    #[test]
    fn tasks_are_woken_after_the_budget_is_unlocked() {
        struct Task {
            budget: Arc<Budget>,
            was_locked: Mutex<Vec<bool>>,
        }

        impl Wake for Task {
            fn wake(self: Arc<Self>) {
                self.was_locked.lock().push(self.budget.state.is_locked());
            }
        }

        let per_payer = Budget::new(Limits { payer_max: 1, ..Limits::NONE });
        for budget in [per_payer, Budget::shared(1)] {
            let task = Arc::new(Task { budget: budget.clone(), was_locked: Mutex::default() });
            let waker = Waker::from(task.clone());
            let mut context = Context::from_waker(&waker);
            let a = payer("a");

            // A release wakes a waiting request.
            let held = budget.try_reserve(&a, 1);
            let mut waiting = Box::pin(budget.wait_for(&a, 1));
            assert!(waiting.poll_unpin(&mut context).is_pending());
            drop(held);
            drop(waiting);

            // An eviction wakes the grant's owner.
            let signal = Arc::new(Notify::new());
            let _old = budget.reserve_evicting(&a, 1, Some(signal.clone()));
            let mut evicted = Box::pin(signal.notified());
            assert!(evicted.poll_unpin(&mut context).is_pending());
            let _new = budget.reserve_evicting(&a, 1, None);

            assert_eq!(*task.was_locked.lock(), [false, false]);
        }
    }

    #[test]
    fn more_members_gain_nothing_from_another_account_or_from_their_own() {
        let evicted_by_last = |payers: &str| {
            let capacity = payers.split_whitespace().count() - 1;
            evicted(Limits { capacity, ..Limits::NONE }, payers)
        };
        assert_eq!(evicted_by_last("a1 a1 b1 b2 b3"), [2]);
        assert_eq!(evicted_by_last("a a a1 a2 a3"), [2]);
        assert_eq!(evicted_by_last("a1 a2 a2"), [1]);
        assert_eq!(evicted_by_last("a1 a a"), [1]);
        assert_eq!(evicted_by_last("b a"), [0]);
        assert_eq!(evicted_by_last("a1 a2 a3 a4 a4"), [3]);
        assert_eq!(evicted_by_last("a b c c1 d d d"), [4]);
        assert_eq!(evicted_by_last("b1 a a a b2 b2"), [4], "b has the oldest grant");
        assert!(!Budget::shared(1).evict_one());
    }

    #[test]
    fn eviction_stays_within_the_scope_of_the_exceeded_limit() {
        let oldest = Limits { capacity: 6, account_max: 3, payer_max: 2, ..Limits::NONE };
        let newest = Limits { evicts_newest: true, ..oldest };
        for (payers, if_oldest, if_newest) in [
            ("b1 b1 b2 a1 a1 a1", 3, 5),
            ("b1 b1 a2 a1 a1 a3", 3, 4),
            ("a a b1 b b b2", 2, 5),
            ("a1 a1 b1 b1 b2 c1 d1", 2, 3),
            ("a b c d e f g", 0, 6),
        ] {
            assert_eq!(evicted(oldest, payers), [if_oldest], "{payers}");
            assert_eq!(evicted(newest, payers), [if_newest], "{payers}");
        }
    }

    #[test]
    fn a_large_grant_evicts_several_and_their_owners_are_notified() {
        let budget = Budget::new(Limits { capacity: 10, ..Limits::NONE });
        let grants = [("a", 3), ("a", 3), ("a", 3), ("b", 5)].map(|(name, amount)| {
            let signal = Arc::new(Notify::new());
            (budget.reserve_evicting(&payer(name), amount, Some(signal.clone())), signal)
        });
        let notified = grants.each_ref().map(|it| it.1.notified().now_or_never().is_some());
        assert_eq!(notified, [true, true, false, false]);
        assert_eq!(grants.each_ref().map(|it| it.0.caused_eviction()), [false, false, false, true]);
        assert_eq!(budget.state.lock().held, 8);

        drop(grants);
        assert_unused(&budget);
    }
}
