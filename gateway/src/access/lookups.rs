//! Look-ups at OM, which requests for the same thing share.
//!
//! A request can use an answer only if the call to OM began after the request did. Otherwise the
//! answer could miss a change that the client already knows about. So a request waits for at most
//! two calls: the current one and the next.
//!
//! Not here: the caches of buckets and signing keys (see `permission` and `authentication`).

use std::collections::HashMap;
use std::future::Future;
use std::hash::Hash;
use std::sync::Arc;

use client::service::CallError;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The current look-ups, by subject.
pub(crate) struct Lookups<K, V> {
    open: Mutex<HashMap<K, Arc<Lookup<V>>>>,
}

/// The last answer about one subject. The lock is held during a call to OM.
type Lookup<V> = tokio::sync::Mutex<Option<Answer<V>>>;

/// An answer from OM.
#[derive(Clone)]
pub(crate) struct Answer<V> {
    /// When the call began.
    pub(crate) asked: Instant,
    /// What OM returned.
    pub(crate) found: Result<V, CallError>,
}

impl<K: Clone + Eq + Hash, V: Clone> Lookups<K, V> {
    pub(crate) fn new() -> Self {
        Self { open: Mutex::default() }
    }

    /// Returns OM's answer to a call that began after this function was called. Runs `ask` unless
    /// another request does.
    pub(crate) async fn ask<Fut>(&self, about: &K, ask: impl FnOnce() -> Fut) -> Answer<V>
    where
        Fut: Future<Output = Result<V, CallError>>,
    {
        let wanted = Instant::now();
        let waiting = Waiting { lookups: self, about, lookup: Some(self.join(about)) };
        let lookup = waiting.lookup.as_ref().expect("it is taken when this request leaves");
        let mut last = lookup.lock().await;
        if let Some(answer) = last.as_ref().filter(|answer| answer.asked > wanted) {
            return answer.clone();
        }
        let asked = Instant::now();
        let answer = Answer { asked, found: ask().await };
        *last = Some(answer.clone());
        answer
    }

    fn join(&self, about: &K) -> Arc<Lookup<V>> {
        self.open.lock().entry(about.clone()).or_default().clone()
    }
}

/// A waiting request. The last one that leaves removes the entry.
struct Waiting<'a, K: Eq + Hash, V> {
    lookups: &'a Lookups<K, V>,
    about: &'a K,
    lookup: Option<Arc<Lookup<V>>>,
}

impl<K: Eq + Hash, V> Drop for Waiting<'_, K, V> {
    fn drop(&mut self) {
        // References are only made and dropped under this lock, so the count is exact.
        let mut open = self.lookups.open.lock();
        drop(self.lookup.take());
        if open.get(self.about).is_some_and(|lookup| Arc::strong_count(lookup) == 1) {
            open.remove(self.about);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::sync::Semaphore;

    use super::*;

    #[tokio::test]
    async fn requests_that_wait_share_one_call_made_after_them() {
        let lookups = Lookups::new();
        let (calls, answers) = (AtomicUsize::new(0), Semaphore::new(0));
        let look_up = async || {
            let wanted = Instant::now();
            let call = async || {
                answers.acquire().await.unwrap().forget();
                Ok(calls.fetch_add(1, Ordering::Relaxed))
            };
            assert!(lookups.ask(&"bucket", call).await.asked > wanted);
        };
        // All wait before the first call is answered, so one more call serves the other three.
        let release = async || answers.add_permits(2);
        tokio::join!(look_up(), look_up(), look_up(), look_up(), release());
        assert_eq!(calls.load(Ordering::Relaxed), 2);
        assert!(lookups.open.lock().is_empty());
    }
}
