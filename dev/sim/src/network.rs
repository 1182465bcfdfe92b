//! The network between simulated nodes. It delays, loses and repeats messages, and blocks single
//! directions.
//!
//! ```text
//!   caller --request, delayed--> handler as a task of the called node --answer, delayed--> caller
//! ```
//!
//! If a request or its answer is lost, the call ends as it would over HTTP: the caller's deadline
//! passes, or the connection breaks and the outcome is unknown. A request may arrive twice, the
//! second time long after. A handler runs as the called node, so that killing that node ends it.
//!
//! Invariants:
//! * A call answers `Retry`, which promises no effect, only if its request is never delivered.
//!
//! Not here: who calls whom (`services`), when the network misbehaves (`faults`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use platform::node::{self, NodeIndex};
use platform::task;
use rand::Rng;
use rand_chacha::ChaCha8Rng;
use tokio::time::Instant;
use wire::host::HostPort;
use wire::status::{Failure, Status};
use xxhash_rust::xxh3::Xxh3Default;

use crate::seed;

/// How long a caller waits for an answer, as over HTTP.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a caller waits for a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a caller waits for a handler, as over HTTP. The handler's node may be frozen.
const HANDLER_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum time in milliseconds until a lost answer breaks its connection.
const RESPONSE_LOST_MAX_MS: u64 = 3000;

/// How links behave at present.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NetworkConditions {
    /// Minimum delay in one direction.
    pub(crate) delay_min: Duration,
    /// Maximum random addition to the delay.
    pub(crate) jitter: Duration,
    /// Messages lost, in a thousand.
    pub(crate) lost_per_mille: u32,
    /// Messages that arrive twice, in a thousand.
    pub(crate) doubled_per_mille: u32,
    /// Messages that arrive very late, in a thousand.
    pub(crate) late_per_mille: u32,
}

impl NetworkConditions {
    /// A healthy network.
    pub(crate) const HEALTHY: Self = Self {
        delay_min: Duration::from_micros(200),
        jitter: Duration::from_micros(800),
        lost_per_mille: 0,
        doubled_per_mille: 0,
        late_per_mille: 0,
    };
}

/// All links between nodes.
#[derive(Clone)]
pub(crate) struct Network {
    shared: Arc<Mutex<LinkState>>,
}

struct LinkState {
    rng: ChaCha8Rng,
    conditions: NetworkConditions,
    /// Answers lost in a thousand although the call was carried out, for callers that use
    /// `loses_response`.
    responses_lost_per_mille: u32,
    /// Directions in which all messages are lost.
    blocked_links: BTreeSet<(NodeIndex, NodeIndex)>,
    /// Extra delay of every message from or to a node.
    slow: BTreeMap<NodeIndex, Duration>,
    /// Extra delay of every message in a direction.
    link_delay: BTreeMap<(NodeIndex, NodeIndex), Duration>,
    /// Directions in which even messages under way are lost.
    severed: BTreeSet<(NodeIndex, NodeIndex)>,
    /// Nodes whose process is running.
    up: BTreeSet<NodeIndex>,
    messages: u64,
    /// Covers the time, the nodes and the outcome of every message.
    hash: Xxh3Default,
    started: Instant,
    prints: bool,
}

/// What happens to a message.
#[derive(Debug)]
enum Delivery {
    Arrives(Duration),
    ArrivesTwice(Duration, Duration),
    Lost,
}

impl Network {
    /// Creates a healthy network. If `prints` is set, it prints every message as it is sent.
    pub(crate) fn new(seed: u64, prints: bool) -> Self {
        let shared = LinkState {
            rng: seed::stream(seed, "network"),
            conditions: NetworkConditions::HEALTHY,
            responses_lost_per_mille: 0,
            blocked_links: BTreeSet::new(),
            slow: BTreeMap::new(),
            link_delay: BTreeMap::new(),
            severed: BTreeSet::new(),
            up: BTreeSet::new(),
            messages: 0,
            hash: Xxh3Default::new(),
            started: Instant::now(),
            prints,
        };
        Self { shared: Arc::new(Mutex::new(shared)) }
    }

    /// Sets how links behave from now on.
    pub(crate) fn set_conditions(&self, conditions: NetworkConditions) {
        self.shared.lock().conditions = conditions;
    }

    /// Loses this many answers in a thousand, although the calls were carried out.
    pub(crate) fn lose_responses(&self, per_mille: u32) {
        self.shared.lock().responses_lost_per_mille = per_mille;
    }

    /// Decides whether an answer is lost now. If so, returns after how long the caller notices.
    pub(crate) fn loses_response(&self) -> Option<Duration> {
        let shared = &mut *self.shared.lock();
        let lost = shared.responses_lost_per_mille;
        let is_lost = lost > 0 && shared.rng.random_range(0..1000) < lost;
        is_lost.then(|| Duration::from_millis(shared.rng.random_range(0..RESPONSE_LOST_MAX_MS)))
    }

    /// Blocks all messages from one node to another.
    pub(crate) fn block_link(&self, from: NodeIndex, to: NodeIndex) {
        self.shared.lock().blocked_links.insert((from, to));
    }

    /// Delays all messages from and to a node.
    pub(crate) fn slow(&self, node: NodeIndex, by: Duration) {
        self.shared.lock().slow.insert(node, by);
    }

    /// Delays all messages from one node to another.
    pub(crate) fn delay_link(&self, from: NodeIndex, to: NodeIndex, by: Duration) {
        self.shared.lock().link_delay.insert((from, to), by);
    }

    /// Blocks all messages from one node to another, including posts that are already under way.
    pub(crate) fn sever(&self, from: NodeIndex, to: NodeIndex) {
        let mut shared = self.shared.lock();
        shared.blocked_links.insert((from, to));
        shared.severed.insert((from, to));
    }

    fn is_severed(&self, from: NodeIndex, to: NodeIndex) -> bool {
        self.shared.lock().severed.contains(&(from, to))
    }

    /// Removes all blocks and delays.
    pub(crate) fn heal(&self) {
        let mut shared = self.shared.lock();
        shared.blocked_links.clear();
        shared.slow.clear();
        shared.link_delay.clear();
        shared.severed.clear();
    }

    /// Sets whether a node's process is running and takes connections.
    pub(crate) fn set_up(&self, node: NodeIndex, is_up: bool) {
        let mut shared = self.shared.lock();
        if is_up {
            shared.up.insert(node);
        } else {
            shared.up.remove(&node);
        }
    }

    /// Whether a node's process is running. One that has aborted takes no connections, even before
    /// the run has noticed its end.
    pub(crate) fn is_up(&self, node: NodeIndex) -> bool {
        self.shared.lock().up.contains(&node) && !platform::abort::has_aborted(node)
    }

    /// Returns the number of messages sent so far.
    pub(crate) fn messages(&self) -> u64 {
        self.shared.lock().messages
    }

    /// Returns the hash of all messages so far.
    pub(crate) fn digest(&self) -> u64 {
        self.shared.lock().hash.digest()
    }

    /// Sends a message in one direction. Returns its delay, or None if it is lost.
    pub(crate) fn delay(&self, from: NodeIndex, to: NodeIndex) -> Option<Duration> {
        match self.shared.lock().delivery(from, to) {
            Delivery::Arrives(delay) | Delivery::ArrivesTwice(delay, _) => Some(delay),
            Delivery::Lost => None,
        }
    }

    /// Runs `serve` as node `to` and returns its answer. `serve` may run a second time, without
    /// effect on the answer.
    pub(crate) async fn call<R, F, S>(
        &self,
        from: NodeIndex,
        to: NodeIndex,
        serve: S,
    ) -> Result<R, Failure>
    where
        R: Send + 'static,
        F: Future<Output = Result<R, Failure>> + Send + 'static,
        S: Fn() -> F + Send + Sync + 'static,
    {
        let delivery = self.shared.lock().delivery(from, to);
        let serve = Arc::new(serve);
        match delivery {
            Delivery::Lost if !self.shared.lock().rng.random_bool(0.5) => {
                tokio::time::sleep(CONNECT_TIMEOUT).await;
                return Err(Failure::new(Status::Retry, "the connection was not answered"));
            }
            Delivery::Lost => {
                tokio::time::sleep(CALL_TIMEOUT).await;
                return Err(Failure::new(Status::Unknown, "no answer in time"));
            }
            Delivery::Arrives(delay) => tokio::time::sleep(delay).await,
            Delivery::ArrivesTwice(delay, later) => {
                tokio::time::sleep(delay).await;
                if !self.is_up(to) {
                    return Err(refused());
                }
                let (network, again) = (self.clone(), Arc::clone(&serve));
                // Outside all nodes, so that it goes on whichever node dies.
                node::enter(None, || {
                    task::spawn(async move {
                        tokio::time::sleep(later).await;
                        if network.is_up(to) {
                            node::enter(Some(to), || task::spawn(again()));
                        }
                    })
                });
            }
        }

        if !self.is_up(to) {
            return Err(refused());
        }
        let handler = node::enter(Some(to), || task::spawn(serve()));
        let Ok(outcome) = tokio::time::timeout(HANDLER_TIMEOUT, handler).await else {
            return Err(Failure::new(Status::Unknown, "no answer in time"));
        };

        let Some(back) = self.delay(to, from) else {
            tokio::time::sleep(CALL_TIMEOUT).await;
            return Err(Failure::new(Status::Unknown, "no answer in time"));
        };
        tokio::time::sleep(back).await;
        outcome.unwrap_or_else(|_| Err(Failure::new(Status::Unknown, "the connection broke")))
    }

    /// Sends a message that has no answer.
    pub(crate) fn post<F, S>(&self, from: NodeIndex, to: NodeIndex, serve: S)
    where
        F: Future<Output = ()> + Send + 'static,
        S: Fn() -> F + Send + Sync + 'static,
    {
        let delays = match self.shared.lock().delivery(from, to) {
            Delivery::Lost => return,
            Delivery::Arrives(delay) => vec![delay],
            Delivery::ArrivesTwice(delay, later) => vec![delay, later],
        };

        let serve = Arc::new(serve);
        for delay in delays {
            let (network, serve) = (self.clone(), Arc::clone(&serve));
            node::enter(None, || {
                task::spawn(async move {
                    tokio::time::sleep(delay).await;
                    if network.is_up(to) && !network.is_severed(from, to) {
                        node::enter(Some(to), || task::spawn(serve()));
                    }
                })
            });
        }
    }
}

fn refused() -> Failure {
    Failure::new(Status::Retry, "connection refused")
}

impl LinkState {
    fn delivery(&mut self, from: NodeIndex, to: NodeIndex) -> Delivery {
        self.messages += 1;
        let delivery = self.draw_delivery(from, to);

        let nanoseconds = self.started.elapsed().as_nanos() as u64;
        let (kind, delay) = match &delivery {
            Delivery::Lost => (0, Duration::ZERO),
            Delivery::Arrives(delay) => (1, *delay),
            Delivery::ArrivesTwice(delay, later) => (2, *delay + *later),
        };
        for number in [nanoseconds, u64::from(from), u64::from(to), kind, delay.as_nanos() as u64] {
            self.hash.update(&number.to_le_bytes());
        }

        if self.prints {
            println!("{:>14.6} message {from} -> {to}: {delivery:?}", nanoseconds as f64 / 1e9);
        }
        delivery
    }

    fn draw_delivery(&mut self, from: NodeIndex, to: NodeIndex) -> Delivery {
        if self.blocked_links.contains(&(from, to)) {
            return Delivery::Lost;
        }
        if from == to {
            return Delivery::Arrives(Duration::from_micros(10));
        }

        let conditions = self.conditions;
        if self.rng.random_range(0..1000) < conditions.lost_per_mille {
            return Delivery::Lost;
        }

        let mut delay = conditions.delay_min + conditions.jitter.mul_f64(self.rng.random());
        delay += self.link_delay.get(&(from, to)).copied().unwrap_or_default();
        for node in [from, to] {
            delay += self.slow.get(&node).copied().unwrap_or_default();
        }
        if self.rng.random_range(0..1000) < conditions.late_per_mille {
            delay += Duration::from_millis(self.rng.random_range(100..5000));
        }

        if self.rng.random_range(0..1000) < conditions.doubled_per_mille {
            let later = Duration::from_millis(self.rng.random_range(1..120_000));
            return Delivery::ArrivesTwice(delay, later);
        }
        Delivery::Arrives(delay)
    }
}

/// Returns the node with an address of the form `node-N:port`.
pub(crate) fn index_of(address: &HostPort) -> NodeIndex {
    address
        .host()
        .strip_prefix("node-")
        .and_then(|number| number.parse().ok())
        .unwrap_or(NodeIndex::MAX)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn request_that_finds_its_node_down_is_never_delivered_later() {
        let network = Network::new(1, false);
        network.set_conditions(NetworkConditions {
            doubled_per_mille: 1000,
            ..NetworkConditions::HEALTHY
        });
        let served = Arc::new(AtomicUsize::new(0));
        let call = || {
            let served = served.clone();
            network.call(1, 2, move || {
                served.fetch_add(1, Ordering::SeqCst);
                std::future::ready(Ok(()))
            })
        };

        assert_eq!(call().await.unwrap_err().status, Status::Retry);
        network.set_up(2, true);
        tokio::time::sleep(Duration::from_secs(200)).await;
        assert_eq!(served.load(Ordering::SeqCst), 0);

        call().await.unwrap();
        tokio::time::sleep(Duration::from_secs(200)).await;
        assert_eq!(served.load(Ordering::SeqCst), 2);
    }
}
