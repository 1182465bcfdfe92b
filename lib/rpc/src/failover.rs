//! Finds the leader of OM or SCM, and retries calls when the leader changes.
//!
//! Only the leader of a Raft group serves most calls. When it does not respond, a caller cannot
//! tell whether it has crashed or is waiting for a slow disk. A long timeout would stall all
//! requests well beyond the election of its successor. A short one would cancel calls that were
//! about to succeed.
//!
//! So calls that are safe to repeat are hedged: after 500 ms without a response, the next peer is
//! asked too, and the first request stays open for up to 10 s. A call starts at the last known
//! leader and continues as follows:
//!
//! | outcome | next step |
//! | --- | --- |
//! | a reply, a rejection by OM, or a permanent failure | return it |
//! | `NotLeader` naming the leader | ask the leader; if it is unreachable, relay via this peer |
//! | a transient failure, or `Denied` (failed authentication) | ask the next peer immediately |
//! | no response for 500 ms | ask the next peer in parallel |
//! | all peers were asked | back off for up to 250 ms, then start another round |
//! | all peers returned `Denied`, or 15 s have passed | fail |
//!
//! For example, if the machine of leader A loses power:
//!
//! ```text
//!   0.0 s   ask A       no response
//!   0.5 s   ask B, C    no new leader yet; keep asking while A's request stays open
//!   1.5 s               B wins the election
//!   1.7 s   ask B       success; later calls start at B
//! ```
//!
//! # Unknown outcomes
//!
//! In this example, A may have committed the command before it failed. A retry is then safe only if
//! the call is idempotent, or if OM can recognize the duplicate by the session ID and sequence
//! number that the caller attached to it (see `session`). Each call declares this in
//! `repeats_safely`. Other calls are never hedged, and are retried only after a failure that proves
//! they had no effect. The 15 s limit does not interrupt their attempt in flight.
//!
//! Invariants:
//! * A call that may have taken effect is retried only if it is declared safe, and with the same
//!   sequence number. Otherwise its outcome is `Unknown`.
//! * For each call, a peer has at most one direct and one relayed attempt in flight.
//! * Some responses do not tell whether an earlier attempt took effect: any failure,
//!   `SessionEnded`, and `Forgotten` (OM has discarded its stored reply). If an earlier attempt may
//!   have taken effect, the caller gets `Unknown` instead.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBackoff, ExponentialBuilder};
use futures_util::StreamExt;
use futures_util::future::{self, BoxFuture, Either};
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until, timeout_at};
use wire::host::HostPort;
use wire::om::{OmReply, OmRequest, Rejection};
use wire::scm::{ScmReply, ScmRequest};
use wire::status::{Failure, Status};

use crate::service::{CallError, OmService, ScmService};

/// How long to wait for a peer before also asking the next one. A commit takes a few milliseconds,
/// and a request can afford to lose one second of its three-second budget.
pub const HEDGE_DELAY: Duration = Duration::from_millis(500);
/// How long before an attempt is abandoned, so that the same peer can be retried on another
/// connection. A disk stall usually ends sooner.
pub const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a call is retried before it returns its last failure. An election takes one to two
/// seconds.
pub const CALL_DEADLINE: Duration = Duration::from_secs(15);
/// The pause after the first round. It doubles with every round, up to `PAUSE_LONGEST`.
const PAUSE_FIRST: Duration = Duration::from_millis(20);
/// The longest pause between rounds. Jitter shortens each pause by up to half, so that callers do
/// not retry in lockstep.
const PAUSE_LONGEST: Duration = Duration::from_millis(250);
/// How long an unresponsive peer stays last in the order.
const SILENT_PEER_TTL: Duration = Duration::from_secs(2);
/// Maximum number of known peers. Without it, redirect hints could grow the list forever.
const PEERS_MAX: usize = 16;
/// How long a peer is protected from eviction after it was reported as a member. The member list is
/// refreshed every ten seconds.
const MEMBER_TTL: Duration = Duration::from_secs(60);

/// The only call that followers handle too.
const ANSWERED_BY_ALL: &str = "GetGroup";
/// How long the leader must be reachable only through another peer before that is logged. While a
/// cluster starts, the leader may not listen yet, although the network is fine.
const PARTITION_WARN_DELAY: Duration = Duration::from_secs(10);
/// How often this is logged again while it lasts.
const WARN_INTERVAL: Duration = Duration::from_secs(60);

/// How a call reaches the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Routing {
    /// The peer handles the call itself.
    Direct,
    /// The peer forwards the call to the leader ([`Relay`](crate::relay::Relay)).
    Through,
}

/// Returns the stub of a peer, or its service if it runs in this process.
pub type Connector<S> = Box<dyn Fn(&HostPort, Routing) -> Arc<S> + Send + Sync>;

/// A client of OM, which is a group of peers.
pub struct OmClient {
    peers: FailoverGroup<dyn OmService>,
}

impl OmClient {
    /// Creates a client of these peers.
    pub fn new(peers: Vec<(HostPort, Arc<dyn OmService>)>) -> Arc<Self> {
        Arc::new(Self { peers: FailoverGroup::new(peers, None) })
    }

    /// Like [`Self::new`]. `connect` makes stubs for peers that were added to the group later.
    pub fn with_connector(
        peers: Vec<(HostPort, Arc<dyn OmService>)>,
        connect: Connector<dyn OmService>,
    ) -> Arc<Self> {
        Arc::new(Self { peers: FailoverGroup::new(peers, Some(connect)) })
    }

    /// Creates a client of a single peer. It retries calls while that peer is starting or busy.
    pub fn sole(om: Arc<dyn OmService>) -> Arc<Self> {
        Arc::new(Self { peers: FailoverGroup::sole(om) })
    }

    /// Adds a member that joined after the configuration was written. Has no effect without a
    /// connector.
    pub fn learn(&self, address: &HostPort) {
        self.peers.learn(address);
    }
}

impl OmService for OmClient {
    fn handle(&self, request: OmRequest) -> BoxFuture<'_, Result<OmReply, CallError>> {
        Box::pin(async move {
            let (name, is_repeatable) = (request.name(), request.repeats_safely());
            self.peers.call(name, is_repeatable, |om| om.handle(request.clone())).await
        })
    }
}

/// A client of SCM, which is a group of peers.
pub struct ScmClient {
    peers: FailoverGroup<dyn ScmService>,
}

impl ScmClient {
    /// Creates a client of these peers. `connect` makes stubs for peers that are added later.
    pub fn with_connector(
        peers: Vec<(HostPort, Arc<dyn ScmService>)>,
        connect: Connector<dyn ScmService>,
    ) -> Arc<Self> {
        Arc::new(Self { peers: FailoverGroup::new(peers, Some(connect)) })
    }

    /// Creates a client of a single peer. It retries calls while that peer is starting or busy.
    pub fn sole(scm: Arc<dyn ScmService>) -> Arc<Self> {
        Arc::new(Self { peers: FailoverGroup::sole(scm) })
    }

    /// Adds a member that joined after the configuration was written. Has no effect without a
    /// connector.
    pub fn learn(&self, address: &HostPort) {
        self.peers.learn(address);
    }
}

impl ScmService for ScmClient {
    fn handle(&self, request: ScmRequest) -> BoxFuture<'_, Result<ScmReply, Failure>> {
        Box::pin(async move {
            let (name, is_repeatable) = (request.name(), request.repeats_safely());
            let outcome =
                self.peers.call(name, is_repeatable, |scm| scm.handle(request.clone())).await;
            outcome.map_err(|error| match error {
                CallError::Failed(failure) => failure,
                CallError::Rejected(rejection) => {
                    Failure::new(Status::Internal, rejection.to_string())
                }
            })
        })
    }
}

/// One attempt of a call at one peer.
type AttemptFuture<'a, R, E> = BoxFuture<'a, Result<R, E>>;

/// The route of a call's first attempt, with its future if it is still pending, or else its
/// failure.
type FirstAttempt<'a, R, E> = (PeerRoute, Result<AttemptFuture<'a, R, E>, Failure>);

struct FailoverGroup<S: ?Sized> {
    table: Mutex<PeerTable<S>>,
    connect: Option<Connector<S>>,
}

struct PeerTable<S: ?Sized> {
    /// The peers by index. Attempts refer to their peer by index, so indexes are never reused.
    peers: BTreeMap<usize, FailoverPeer<S>>,
    next: usize,
    /// The peer that led last, or that last relayed a call to the leader. It is asked first.
    leader: Option<usize>,
    /// Since when the leader has been reachable only through a relay, and when to log that next.
    partition: Option<LeaderPartition>,
}

struct LeaderPartition {
    since: Instant,
    warn_at: Instant,
}

struct FailoverPeer<S: ?Sized> {
    /// None for a sole peer, to which no other peer can refer.
    address: Option<HostPort>,
    service: Arc<S>,
    /// Until this time, the peer is asked last because it was unresponsive.
    silent_until: Option<Instant>,
    /// When its current series of failures or timeouts started.
    failing_since: Option<Instant>,
    /// When it was last reported as a member.
    named_at: Option<Instant>,
}

impl<S: ?Sized> PeerTable<S> {
    fn new(peers: impl IntoIterator<Item = (Option<HostPort>, Arc<S>)>) -> Self {
        let mut table = Self { peers: BTreeMap::new(), next: 0, leader: None, partition: None };
        for (address, service) in peers {
            table.add(address, service, None);
        }
        table
    }

    fn add(
        &mut self,
        address: Option<HostPort>,
        service: Arc<S>,
        named_at: Option<Instant>,
    ) -> usize {
        let index = self.next;
        self.next += 1;
        self.peers.insert(
            index,
            FailoverPeer { address, service, silent_until: None, failing_since: None, named_at },
        );
        index
    }

    /// Returns the peer at an address, and records that it was just reported as a member.
    fn find_named(&mut self, address: &HostPort) -> Option<usize> {
        let (index, peer) =
            self.peers.iter_mut().find(|(_, peer)| peer.address.as_ref() == Some(address))?;
        peer.named_at = Some(Instant::now());
        Some(*index)
    }

    /// Returns whether another peer can be added. If the table is full, evicts a peer that was not
    /// recently reported as a member: the one that has been failing longest, or else the one
    /// reported least recently.
    fn evict_if_full(&mut self) -> bool {
        if self.peers.len() < PEERS_MAX {
            return true;
        }

        let now = Instant::now();
        let is_named = |peer: &FailoverPeer<S>| {
            peer.named_at.is_some_and(|at| now.duration_since(at) < MEMBER_TTL)
        };
        let leader = self.leader;
        let unnamed =
            self.peers.iter().filter(|(index, peer)| leader != Some(**index) && !is_named(peer));
        let order = |peer: &FailoverPeer<S>| {
            (peer.failing_since.is_none(), peer.failing_since, peer.named_at)
        };
        let Some(index) = unnamed.min_by_key(|(_, peer)| order(peer)).map(|(index, _)| *index)
        else {
            return false;
        };

        if let Some(FailoverPeer { address: Some(address), .. }) = self.peers.remove(&index) {
            tracing::info!(
                peer = %address,
                "forgot a peer that is no longer a member"
            );
        }
        true
    }

    /// Records that the leader responded only through the relay `through`, and warns if that
    /// persists.
    fn record_partition(&mut self, through: Option<&HostPort>) {
        let now = Instant::now();
        let partition = self
            .partition
            .get_or_insert(LeaderPartition { since: now, warn_at: now + PARTITION_WARN_DELAY });
        if now < partition.warn_at {
            return;
        }

        partition.warn_at = now + WARN_INTERVAL;
        tracing::warn!(
            through = through.map_or("", HostPort::as_str),
            seconds = partition.since.elapsed().as_secs(),
            "the leader responds to other nodes, but not to this one: check the network between \
             them"
        );
    }

    /// Returns a key by which the peer that should be asked first sorts first.
    fn rank(&self, index: usize, peer: &FailoverPeer<S>, now: Instant) -> (bool, bool) {
        (peer.silent_until.is_some_and(|until| until > now), self.leader != Some(index))
    }

    fn record_alive(&mut self, index: usize) {
        if let Some(peer) = self.peers.get_mut(&index) {
            (peer.silent_until, peer.failing_since) = (None, None);
        }
    }
}

impl<S: ?Sized + Send + Sync> FailoverGroup<S> {
    fn new(peers: Vec<(HostPort, Arc<S>)>, connect: Option<Connector<S>>) -> Self {
        let peers = peers.into_iter().map(|(address, service)| (Some(address), service));
        Self { table: Mutex::new(PeerTable::new(peers)), connect }
    }

    fn sole(service: Arc<S>) -> Self {
        Self { table: Mutex::new(PeerTable::new([(None, service)])), connect: None }
    }

    /// Returns the order in which to ask: the peer that led last, then the others. Silent peers
    /// come last.
    fn order(&self) -> VecDeque<PeerRoute> {
        let (table, now) = (self.table.lock(), Instant::now());
        let mut indexes: Vec<usize> = table.peers.keys().copied().collect();
        indexes.sort_by_key(|index| table.rank(*index, &table.peers[index], now));
        indexes.into_iter().map(|index| (index, Routing::Direct)).collect()
    }

    /// Returns the first peer of [`Self::order`] and its service.
    fn first(&self, now: Instant) -> Option<(PeerRoute, Arc<S>)> {
        let table = self.table.lock();
        let (index, peer) =
            table.peers.iter().min_by_key(|(index, peer)| table.rank(**index, peer, now))?;
        Some(((*index, Routing::Direct), peer.service.clone()))
    }

    /// Returns `None` if the peer has been evicted, or if a relay is needed and there is no
    /// connector.
    fn service(&self, (index, routing): PeerRoute) -> Option<Arc<S>> {
        let table = self.table.lock();
        let peer = table.peers.get(&index)?;
        match routing {
            Routing::Direct => Some(peer.service.clone()),
            Routing::Through => Some((self.connect.as_ref()?)(peer.address.as_ref()?, routing)),
        }
    }

    fn count(&self) -> usize {
        self.table.lock().peers.len()
    }

    /// Records that the leader responded, directly or through the peer at `index`.
    fn record_leader(&self, (index, routing): PeerRoute) {
        let mut table = self.table.lock();
        let Some(peer) = table.peers.get(&index) else { return };
        match routing {
            Routing::Direct => table.partition = None,
            Routing::Through => {
                let through = peer.address.clone();
                table.record_partition(through.as_ref());
            }
        }

        table.leader = Some(index);
        table.record_alive(index);
    }

    /// Returns the route to `named`, which the peer `index` reports as the leader. If `named` has
    /// just failed to respond, the call is relayed through `index`, because the likely cause is a
    /// network partition between this node and `named`.
    fn route_to(&self, named: usize, index: usize, is_asked: bool) -> PeerRoute {
        let table = self.table.lock();
        let is_silent =
            |peer: &FailoverPeer<S>| peer.silent_until.is_some_and(|until| until > Instant::now());
        let is_cut_off =
            |peer: &FailoverPeer<S>| peer.failing_since.is_some() && (is_asked || is_silent(peer));
        match table.peers.get(&named).is_some_and(is_cut_off) && self.connect.is_some() {
            true => (index, Routing::Through),
            false => (named, Routing::Direct),
        }
    }

    /// Records that `index` does not lead. Returns the index of the peer that it named as leader,
    /// if any.
    fn record_follower(&self, index: usize, hint: Option<&HostPort>) -> Option<usize> {
        let mut table = self.table.lock();
        table.record_alive(index);
        if table.leader == Some(index) {
            table.leader = None;
        }

        let hint = hint?;
        if let Some(named) = table.find_named(hint) {
            return Some(named);
        }

        let connect = self.connect.as_ref()?;
        if !table.evict_if_full() {
            return None;
        }
        tracing::info!(peer = %hint, "the leader is not a configured peer");
        Some(table.add(Some(hint.clone()), connect(hint, Routing::Direct), Some(Instant::now())))
    }

    /// Adds a member of the group if it is not known yet. It may lead when all known peers are
    /// gone.
    fn learn(&self, address: &HostPort) {
        let mut table = self.table.lock();
        let Some(connect) = self.connect.as_ref() else { return };
        if table.find_named(address).is_some() || !table.evict_if_full() {
            return;
        }
        tracing::debug!(peer = %address, "learned of a new member");
        table.add(Some(address.clone()), connect(address, Routing::Direct), Some(Instant::now()));
    }

    /// Records that the peer at `index` responded with an error that a healthy peer never sends.
    fn record_failed(&self, index: usize) {
        let mut table = self.table.lock();
        if let Some(peer) = table.peers.get_mut(&index) {
            peer.failing_since.get_or_insert_with(Instant::now);
        }
    }

    /// Records which peers have been silent for `HEDGE_DELAY`.
    fn record_silent(&self, in_flight: &BTreeMap<PeerRoute, Instant>) {
        let now = Instant::now();
        let mut table = self.table.lock();
        let is_late = |since: &Instant| now.duration_since(*since) >= HEDGE_DELAY;
        for ((index, routing), _) in in_flight.iter().filter(|(_, since)| is_late(since)) {
            if let (Some(peer), Routing::Direct) = (table.peers.get_mut(index), routing) {
                peer.silent_until = Some(now + SILENT_PEER_TTL);
                peer.failing_since.get_or_insert(now);
            }
        }
    }

    /// Retries a call until a peer responds or the deadline passes. `ask` makes one attempt.
    async fn call<R: Send, E: Into<CallError> + Send>(
        &self,
        name: &'static str,
        is_repeatable: bool,
        ask: impl Fn(&S) -> AttemptFuture<'_, R, E> + Send + Sync,
    ) -> Result<R, CallError> {
        // Fast path: the known leader responds in time, and no failover state is needed.
        let started = Instant::now();
        let Some((route, service)) = self.first(started) else {
            return Box::pin(self.fail_over(name, is_repeatable, &ask, started, None)).await;
        };
        let mut attempt = ask(&service);
        let failure = match timeout_at(started + HEDGE_DELAY, &mut attempt).await {
            Ok(Ok(reply)) => {
                self.record_reply(name, route);
                return Ok(reply);
            }
            Ok(Err(error)) => match error.into() {
                CallError::Failed(failure) => Some(failure),
                rejected => {
                    self.record_leader(route);
                    return Err(rejected);
                }
            },
            Err(_) => None,
        };

        let first = Some((route, failure.map_or(Ok(attempt), Err)));
        Box::pin(self.fail_over(name, is_repeatable, &ask, started, first)).await
    }

    /// Records that a peer has responded to a call without an error.
    fn record_reply(&self, name: &str, route: PeerRoute) {
        // Followers handle this call too, so the response does not show who leads.
        if name != ANSWERED_BY_ALL {
            self.record_leader(route);
        }
    }

    /// Continues a call that began at `started`, and whose `first` attempt is late or has failed.
    async fn fail_over<R: Send, E: Into<CallError> + Send>(
        &self,
        name: &'static str,
        is_repeatable: bool,
        ask: &(impl Fn(&S) -> AttemptFuture<'_, R, E> + Sync),
        started: Instant,
        first: Option<FirstAttempt<'_, R, E>>,
    ) -> Result<R, CallError> {
        let mut call = FailoverCall::new(self.order());
        let mut attempts = FuturesUnordered::new();
        let deadline_of =
            |begun: Instant| (is_repeatable && self.count() > 1).then(|| begun + ATTEMPT_TIMEOUT);
        if let Some((route, state)) = first {
            call.queue.retain(|queued| *queued != route);
            call.begin(route, started);
            let attempt = match state {
                Ok(attempt) => Either::Left(until(deadline_of(started), attempt)),
                Err(failure) => Either::Right(future::err(failure.into())),
            };
            attempts.push(Either::Left(async move { (route, attempt.await) }));
        }

        loop {
            // Wait for a response, for the time of the next attempt, or for the deadline.
            let may_ask = is_repeatable || attempts.is_empty();
            tokio::select! {
                biased;
                Some(((index, routing), outcome)) = attempts.next() => {
                    call.in_flight.remove(&(index, routing));
                    match outcome {
                        Ok(reply) => {
                            self.record_reply(name, (index, routing));
                            return Ok(reply);
                        }
                        Err(CallError::Rejected(rejection)) => {
                            self.record_leader((index, routing));
                            return Err(call.rejected(rejection));
                        }
                        Err(CallError::Failed(failure)) => {
                            if call.is_final(&failure, is_repeatable) {
                                return Err(call.failed(failure));
                            }

                            if failure.status == Status::NotLeader {
                                let named = self.record_follower(index, failure.leader.as_ref());
                                call.follow(named.map(|named| {
                                    let direct = (named, Routing::Direct);
                                    self.route_to(named, index, call.asked.contains(&direct))
                                }));
                            } else if routing == Routing::Direct {
                                self.record_failed(index);
                            }
                            call.last = Some(failure);
                        }
                    }
                }
                () = sleep_until(call.next_at), if may_ask => {
                    if self.count() > 1 {
                        self.record_silent(&call.in_flight);
                    }
                }
                () = sleep_until(started + CALL_DEADLINE), if may_ask => {
                    return Err(call.no_peer_error(name));
                }
            }

            // Start the next attempt if one is due.
            while (is_repeatable || attempts.is_empty()) && Instant::now() >= call.next_at {
                match call.queue.pop_front() {
                    Some(route) if call.in_flight.contains_key(&route) => {}
                    Some(route) => {
                        let Some(service) = self.service(route) else { continue };
                        let begun = Instant::now();
                        call.begin(route, begun);
                        let deadline = deadline_of(begun);
                        attempts.push(Either::Right(async move {
                            (route, until(deadline, ask(&service)).await)
                        }));
                    }
                    None if call.is_denied_by_all && attempts.is_empty() => {
                        return Err(call.no_peer_error(name));
                    }
                    None => call.end_round(self.order()),
                }
            }
        }
    }
}

/// Waits for an attempt. Its outcome is unknown if it misses its deadline.
async fn until<R, E: Into<CallError>>(
    deadline: Option<Instant>,
    attempt: AttemptFuture<'_, R, E>,
) -> Result<R, CallError> {
    let Some(deadline) = deadline else { return attempt.await.map_err(E::into) };
    let late = |_| Failure::new(Status::Unknown, "a peer is not responding");
    timeout_at(deadline, attempt).await.map_err(late)?.map_err(E::into)
}

/// The index of the peer to ask, and whether it should forward the call to the leader.
type PeerRoute = (usize, Routing);

/// The retry state of one call.
struct FailoverCall {
    /// The peers to ask next in this round.
    queue: VecDeque<PeerRoute>,
    /// The peers that were asked in this round.
    asked: BTreeSet<PeerRoute>,
    /// The attempts in flight, with their start times.
    in_flight: BTreeMap<PeerRoute, Instant>,
    /// When the next peer may be asked.
    next_at: Instant,
    pauses: ExponentialBackoff,
    /// Whether every response in this round was `Denied`, so that retrying is pointless.
    is_denied_by_all: bool,
    /// Whether an attempt ended with an unknown outcome.
    may_have_happened: bool,
    last: Option<Failure>,
}

impl FailoverCall {
    fn new(queue: VecDeque<PeerRoute>) -> Self {
        Self {
            queue,
            asked: BTreeSet::new(),
            in_flight: BTreeMap::new(),
            next_at: Instant::now(),
            pauses: ExponentialBuilder::new()
                .with_min_delay(PAUSE_FIRST)
                .with_max_delay(PAUSE_LONGEST)
                .without_max_times()
                .build(),
            is_denied_by_all: true,
            may_have_happened: false,
            last: None,
        }
    }

    fn begin(&mut self, route: PeerRoute, now: Instant) {
        self.asked.insert(route);
        self.in_flight.insert(route, now);
        self.next_at = now + HEDGE_DELAY;
    }

    fn end_round(&mut self, queue: VecDeque<PeerRoute>) {
        self.queue = queue;
        self.asked.clear();
        self.is_denied_by_all = true;
        self.next_at = Instant::now() + jittered(self.pauses.next().unwrap_or(PAUSE_LONGEST));
    }

    /// Tries this route next, unless it was already tried in this round. Hints may be wrong or
    /// circular.
    fn follow(&mut self, named: Option<PeerRoute>) {
        let Some(named) = named.filter(|named| !self.asked.contains(named)) else { return };
        self.queue.retain(|route| *route != named);
        self.queue.push_front(named);
    }

    /// Whether a failure ends the call. If not, the next peer is asked immediately.
    fn is_final(&mut self, failure: &Failure, is_repeatable: bool) -> bool {
        self.next_at = Instant::now();
        match failure.status {
            Status::Retry | Status::NotLeader | Status::NotReady => self.is_denied_by_all = false,
            Status::Unknown => {
                self.may_have_happened = true;
                self.is_denied_by_all = false;
                return !is_repeatable;
            }
            // Only this peer may have a wrong clock or key, so try the others.
            Status::Denied => {}
            Status::DiskFull
            | Status::Invalid
            | Status::NotFound
            | Status::Refused
            | Status::Corrupt
            | Status::Internal => return true,
        }
        false
    }

    fn is_outcome_unknown(&self) -> bool {
        self.may_have_happened || !self.in_flight.is_empty()
    }

    fn rejected(&self, rejection: Rejection) -> CallError {
        let proves_nothing = matches!(rejection, Rejection::SessionEnded | Rejection::Forgotten);
        if proves_nothing && self.is_outcome_unknown() {
            let message = format!("{rejection}, and an earlier attempt may have taken effect");
            return Failure::new(Status::Unknown, message).into();
        }
        rejection.into()
    }

    fn failed(&self, failure: Failure) -> CallError {
        let status = if self.is_outcome_unknown() { Status::Unknown } else { failure.status };
        Failure { status, ..failure }.into()
    }

    /// Returns the failure of a call to which no peer responded.
    fn no_peer_error(&mut self, name: &str) -> CallError {
        let silence = || Failure::new(Status::Retry, "no peer is responding");
        let failure = self.last.take().unwrap_or_else(silence);
        tracing::debug!(call = name, %failure, "a call failed: no response");
        self.failed(failure)
    }
}

/// Returns a random duration between half of `pause` and `pause`. The backoff crate's own jitter
/// would not be deterministic in the simulator.
fn jittered(pause: Duration) -> Duration {
    const PARTS: u64 = 1024;
    let half = pause / 2;
    half + half * (wire::random::u64() % PARTS) as u32 / PARTS as u32
}

#[cfg(test)]
mod tests;
