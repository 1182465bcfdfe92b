//! Something scarce that users share, such as the memory for the bodies of current requests. No
//! user can take all of it. An amount is a number of bytes, or of whatever else the budget counts.
//!
//! A user may hold up to three times as much as stays free. So one user can take three quarters,
//! two users can take six sevenths together, and the next user always finds some. A user at the
//! limit waits until one of their own requests ends. The links of a user count as another user, and
//! all anonymous clients count as one who may hold twice as much as stays free (see `payer`). In
//! these accounts, what a request's own group holds counts double. So one link or address reaches
//! its limit while others of the account are still served.
//!
//! A request names two amounts. It gets the `preferred` one, which makes it fast, while there is
//! plenty. Otherwise it gets the `minimum` one, which it cannot do without.
//!
//! Invariant: all grants together never exceed the budget.
//!
//! Not here: what a request does with its memory (`body`, `object::download`).

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::limits::occupancy::Occupancy;
use crate::limits::payer::Payer;
use crate::protocol::error::S3Error;

/// How long a request waits for memory or a turn before it fails with SlowDown.
pub(crate) const RESERVE_TIMEOUT: Duration = Duration::from_secs(30);
/// An account may hold this many thirds of what stays free ...
const MINIMUM_PARTS: usize = 9;
/// ... and that of anonymous clients this many ...
const ANONYMOUS_PARTS: usize = 6;
/// ... but each gets preferred amounts only up to this many thirds.
const PREFERRED_PARTS: usize = 1;
/// Memory that is in use already is granted up to this many thirds, so that requests which wait
/// cannot take it first.
const IN_USE_PARTS: usize = 12;
const SHARE_PARTS: usize = 3;
/// A body or a response may hold this many bytes without a grant. They are part of the cost of its
/// connection.
pub(crate) const UNCHARGED_BYTES: usize = 16 << 10;
/// At this number of accounts, those without a request are removed. There are fewer connections
/// than this.
const ACCOUNTS_MAX: usize = 100_000;

/// A budget. The memory of uploads and that of downloads are two, so that neither waits for the
/// other.
pub(crate) struct Budget {
    amount: usize,
    state: Mutex<BudgetState>,
    /// Notified when something was given back.
    freed: Notify,
    pub(crate) waiting: Occupancy,
}

struct BudgetState {
    free: usize,
    /// By the user of their payers.
    accounts: HashMap<Arc<str>, UserAccounts>,
}

/// The two accounts of a user.
#[derive(Default)]
struct UserAccounts {
    own: PayerShare,
    groups: BTreeMap<u8, PayerShare>,
}

/// What one payer has.
#[derive(Default)]
struct PayerShare {
    held: usize,
    /// Locked by the payer's first waiting request, so that only one request of each payer competes
    /// for what is freed.
    turn: Arc<tokio::sync::Mutex<()>>,
}

/// A part of a budget. It is given back when this is dropped.
pub(crate) struct BudgetGrant {
    budget: Arc<Budget>,
    pub(crate) user: Arc<str>,
    group: Option<u8>,
    pub(crate) amount: usize,
    /// Whether this is the preferred amount.
    pub(crate) is_preferred: bool,
}

impl Budget {
    pub(crate) fn new(amount: usize) -> Arc<Self> {
        let state = BudgetState { free: amount, accounts: HashMap::new() };
        Arc::new(Self {
            amount,
            state: Mutex::new(state),
            freed: Notify::new(),
            waiting: Occupancy::default(),
        })
    }

    /// Reserves memory for a request: `preferred` bytes, or `minimum` if memory is scarce. Fails
    /// after a long wait.
    pub(crate) async fn reserve(
        self: &Arc<Self>,
        payer: &Payer,
        preferred: usize,
        minimum: usize,
    ) -> Result<BudgetGrant, S3Error> {
        tokio::time::timeout(RESERVE_TIMEOUT, self.wait_for(payer, preferred, minimum))
            .await
            .map_err(|_| {
                S3Error::slow_down("the memory for request and response bodies is exhausted")
            })
    }

    /// Like [`Self::reserve`], but waits as long as it takes.
    pub(crate) async fn wait_for(
        self: &Arc<Self>,
        payer: &Payer,
        preferred: usize,
        minimum: usize,
    ) -> BudgetGrant {
        let turn = self.state.lock().accounts(&payer.user).share(payer.group).turn.clone();
        if let Ok(_turn) = turn.try_lock()
            && let Some(grant) = self.try_reserve(payer, preferred, minimum)
        {
            return grant;
        }

        let _waiting = self.waiting.enter();
        let _turn = turn.lock().await;
        loop {
            let mut freed = std::pin::pin!(self.freed.notified());
            freed.as_mut().enable();
            if let Some(grant) = self.try_reserve(payer, preferred, minimum) {
                return grant;
            }
            freed.await;
        }
    }

    /// Takes this much for `payer` if it is free and leaves enough to others.
    pub(crate) fn try_reserve(
        self: &Arc<Self>,
        payer: &Payer,
        preferred: usize,
        minimum: usize,
    ) -> Option<BudgetGrant> {
        self.grant(payer, preferred, minimum, parts_of(payer))
    }

    /// Like [`Self::try_reserve`], for the own account of `user`.
    pub(crate) fn try_take(
        self: &Arc<Self>,
        user: &str,
        preferred: usize,
        minimum: usize,
    ) -> Option<BudgetGrant> {
        self.grant(&Payer::user(user), preferred, minimum, MINIMUM_PARTS)
    }

    /// Returns a grant of nothing, which can grow.
    pub(crate) fn empty_grant(self: &Arc<Self>, payer: &Payer) -> BudgetGrant {
        let Payer { user, group } = payer.clone();
        BudgetGrant { budget: self.clone(), user, group, amount: 0, is_preferred: false }
    }

    /// Charges `payer` for bytes until they are dropped. Returns None if the payer holds too much.
    pub(crate) fn try_charge(self: &Arc<Self>, payer: &Payer, bytes: Bytes) -> Option<Bytes> {
        let grant = self.grant(payer, bytes.len(), bytes.len(), IN_USE_PARTS)?;
        Some(guarded(bytes, grant))
    }

    fn grant(
        self: &Arc<Self>,
        payer: &Payer,
        preferred: usize,
        minimum: usize,
        parts: usize,
    ) -> Option<BudgetGrant> {
        let mut state = self.state.lock();
        let free = state.free;
        let accounts = state.accounts(&payer.user);
        let (of_account, of_group) = match payer.group {
            None => (accounts.own.held, 0),
            group => {
                (accounts.groups.values().map(|share| share.held).sum(), accounts.share(group).held)
            }
        };
        let leaves = |held: usize, amount: usize, parts| {
            free.checked_sub(amount)
                .is_some_and(|left| held + amount <= left.saturating_mul(parts) / SHARE_PARTS)
        };

        let is_preferred = leaves(of_account, preferred, PREFERRED_PARTS);
        // A request for more than the whole budget could never be granted.
        let amount = if is_preferred { preferred } else { minimum.min(self.amount) };
        // An account's only request gets its minimum amount if that much is free, even if it
        // exceeds the share. But a large one must not take the last of a budget that others use.
        let may_exceed = free == self.amount || amount <= self.amount.div_ceil(8);
        let is_only = of_account == 0 && amount <= free && may_exceed;
        if !is_preferred && !is_only && !leaves(of_account + of_group, amount, parts) {
            return None;
        }

        accounts.share(payer.group).held += amount;
        state.free -= amount;
        let Payer { user, group } = payer.clone();
        Some(BudgetGrant {
            budget: self.clone(),
            user,
            group,
            amount,
            is_preferred: amount >= preferred,
        })
    }
}

/// Returns how many thirds of what stays free a payer's account may hold.
fn parts_of(payer: &Payer) -> usize {
    if payer.is_anonymous() { ANONYMOUS_PARTS } else { MINIMUM_PARTS }
}

impl BudgetState {
    fn accounts(&mut self, user: &Arc<str>) -> &mut UserAccounts {
        if self.accounts.len() >= ACCOUNTS_MAX {
            let is_used = |share: &PayerShare| share.held > 0 || Arc::strong_count(&share.turn) > 1;
            self.accounts.retain(|_, accounts| {
                is_used(&accounts.own) || accounts.groups.values().any(is_used)
            });
        }
        self.accounts.entry(user.clone()).or_default()
    }
}

impl UserAccounts {
    fn share(&mut self, group: Option<u8>) -> &mut PayerShare {
        match group {
            Some(group) => self.groups.entry(group).or_default(),
            None => &mut self.own,
        }
    }
}

/// Returns the same bytes, which keep `guard` alive until their last slice is dropped. A grant that
/// is attached this way lasts as long as the memory, also after hyper has taken the bytes.
pub(crate) fn guarded(bytes: Bytes, guard: impl Send + 'static) -> Bytes {
    struct Guarded<G> {
        bytes: Bytes,
        _guard: G,
    }

    impl<G> AsRef<[u8]> for Guarded<G> {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }

    Bytes::from_owner(Guarded { bytes, _guard: guard })
}

impl BudgetGrant {
    /// Whether `payer` is charged for this grant.
    pub(crate) fn is_of(&self, payer: &Payer) -> bool {
        self.group == payer.group && self.user == payer.user
    }

    /// Adds `amount` if that leaves a part of the payer's share for new requests. Returns whether it
    /// did. Grants below `small` may take more of the share, so that larger ones give way first.
    pub(crate) fn try_grow(&mut self, amount: usize, small: usize) -> bool {
        let kept_parts = if self.amount + amount < small { 1 } else { SHARE_PARTS };
        let payer = Payer { user: self.user.clone(), group: self.group };
        let more = self.budget.grant(&payer, amount, amount, parts_of(&payer) - kept_parts);
        more.map(|more| self.join(more)).is_some()
    }

    /// Adds another grant of the same user to this one.
    pub(crate) fn join(&mut self, mut other: Self) {
        self.amount += std::mem::take(&mut other.amount);
    }
}

impl Drop for BudgetGrant {
    fn drop(&mut self) {
        let mut state = self.budget.state.lock();
        state.free += self.amount;
        if let Some(accounts) = state.accounts.get_mut(&self.user) {
            accounts.share(self.group).held -= self.amount;
        }
        drop(state);
        self.budget.freed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn take(
        memory: &Arc<Budget>,
        user: &str,
        preferred: usize,
        minimum: usize,
    ) -> Option<BudgetGrant> {
        memory
            .reserve(&Payer::user(user), preferred, minimum)
            .now_or_never()
            .map(|granted| granted.ok().unwrap())
    }

    #[tokio::test]
    async fn who_takes_all_he_can_leaves_some_to_others() {
        let memory = Budget::new(1000);
        let mut held: Vec<BudgetGrant> = Vec::new();
        while let Some(grant) = take(&memory, "greedy", 50, 10) {
            held.push(grant);
        }
        let preferred = held.iter().filter(|grant| grant.is_preferred).count();
        assert_eq!(
            (preferred, held.len()),
            (5, 55),
            "250 bytes in large pieces, 500 in small ones"
        );
        assert!(take(&memory, "other", 50, 10).unwrap().is_preferred);

        let mut others: Vec<BudgetGrant> = Vec::new();
        while let Some(grant) = take(&memory, "second", 10, 10) {
            others.push(grant);
        }
        assert_eq!(others.len(), 18);
        assert!(take(&memory, "third", 10, 10).is_some());

        drop((held, others));
        let state = memory.state.lock();
        assert!(
            state.free == 1000 && state.accounts.values().all(|accounts| accounts.own.held == 0)
        );
    }

    fn take_all(memory: &Arc<Budget>, payer: &Payer) -> Vec<BudgetGrant> {
        std::iter::from_fn(|| memory.try_reserve(payer, 1, 1)).collect()
    }

    #[test]
    fn all_strangers_share_one_part() {
        let memory = Budget::new(900);
        let strangers = (0..=255).map(|last| Payer::anonymous(Some([10, 0, 0, last].into())));
        let held: Vec<_> = strangers.map(|anonymous| take_all(&memory, &anonymous)).collect();
        assert_eq!((held[0].len(), held.iter().flatten().count()), (450, 600));
    }

    #[test]
    fn a_link_leaves_some_to_its_signer_and_to_other_links() {
        let memory = Budget::new(1000);
        let link = |group| Payer { user: "signer".into(), group: Some(group) };
        let held = [link(1), link(2), Payer::user("signer")].map(|payer| take_all(&memory, &payer));
        assert_eq!(held.each_ref().map(Vec::len), [600, 120, 210]);
    }

    #[test]
    fn bytes_are_charged_until_their_last_slice_is_dropped() {
        let memory = Budget::new(100);
        let charge = || memory.try_charge(&Payer::user("one"), vec![0; 60].into());
        let slice = charge().unwrap().slice(59..);
        assert!(charge().is_none());
        drop(slice);
        assert!(charge().is_some());
    }

    #[tokio::test]
    async fn the_only_request_of_a_user_gets_more_than_a_share() {
        let memory = Budget::new(100);
        let all = take(&memory, "one", 500, 400).unwrap();
        assert!(!all.is_preferred);
        assert!(take(&memory, "two", 1, 1).is_none(), "the budget is never exceeded");
        drop(all);
        assert!(take(&memory, "two", 1, 1).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn requests_wait_in_turn_and_not_for_ever() {
        let memory = Budget::new(100);
        let held = take(&memory, "one", 70, 70).unwrap();
        let one = Payer::user("one");
        let waiting = memory.reserve(&one, 70, 70);
        let (granted, ()) = tokio::join!(waiting, async { drop(held) });
        let held = granted.ok().unwrap();
        assert_eq!(memory.reserve(&one, 70, 70).await.err().unwrap().status, 503);
        drop(held);
    }
}
