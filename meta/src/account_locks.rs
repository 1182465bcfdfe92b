//! Per-account locks that serialize expensive operations.
//!
//! If one account could queue many expensive calls for a shared thread or lock, all other accounts
//! would wait behind them. So each account first takes its own lock, and has at most one such call
//! in progress.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;
use wire::status::{Failure, Status};

/// Maximum number of calls queued for one account. A gateway has at most 512 calls in flight to the
/// leader, and one account's reads and changes must leave half of them to other accounts.
const WAITING_MAX: usize = 128;

/// One lock for each account that has a call running or waiting.
#[derive(Default)]
pub(crate) struct AccountLocks(Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>);

/// Releases the account's lock when dropped.
pub(crate) type AccountGuard = OwnedMutexGuard<()>;

impl AccountLocks {
    /// Takes the lock of the account with this twelve-digit id. Fails if its queue is full.
    pub(crate) async fn wait(&self, account: &str) -> Result<AccountGuard, Failure> {
        let queue = self.queue(account);
        if Arc::strong_count(&queue) > WAITING_MAX {
            // `Retry` would make the caller look for another leader.
            return Err(Failure::new(
                Status::Refused,
                "too many of the account's requests are queued",
            ));
        }
        Ok(queue.lock_owned().await)
    }

    fn queue(&self, account: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut queues = self.0.lock();
        if !queues.contains_key(account) {
            queues.retain(|_, queue| Arc::strong_count(queue) > 1);
        }
        queues.entry(account.to_owned()).or_default().clone()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn an_account_waits_only_for_itself() {
        let turns = AccountLocks::default();
        let held = turns.wait("a").await;
        assert!(turns.wait("b").now_or_never().is_some());
        assert!(turns.wait("a").now_or_never().is_none());

        let mut waiting: Vec<_> = (0..WAITING_MAX).map(|_| Box::pin(turns.wait("a"))).collect();
        let refused = waiting.iter_mut().filter_map(FutureExt::now_or_never).count();
        assert!((1..4).contains(&refused));

        drop((waiting, held));
        let _held = turns.wait("c").await;
        assert_eq!(turns.0.lock().len(), 1);
    }
}
