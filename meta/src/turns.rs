//! Lets each account do one costly thing at a time, so that the next account never waits behind
//! many of them.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

/// A queue for each account that has a turn or waits for one.
#[derive(Default)]
pub(crate) struct AccountTurns(Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>);

/// An account's turn. It ends when this is dropped.
pub(crate) type Turn = OwnedMutexGuard<()>;

impl AccountTurns {
    /// Waits for the turn of the account with this twelve-digit id.
    pub(crate) async fn wait(&self, account: &str) -> Turn {
        self.queue(account).lock_owned().await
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
        let turns = AccountTurns::default();
        let held = turns.wait("a").await;
        assert!(turns.wait("b").now_or_never().is_some());
        assert!(turns.wait("a").now_or_never().is_none());

        drop(held);
        let _held = turns.wait("c").await;
        assert_eq!(turns.0.lock().len(), 1);
    }
}
