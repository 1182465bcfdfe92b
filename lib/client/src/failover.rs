//! Calls OM and SCM, which are groups of peers with one leader each. Finds the leader and follows
//! it when it changes. Calls are repeated here and nowhere else.
//!
//! ```text
//!   call --> the peer that led last -- answer --------------------------------> caller
//!              |-- "another leads: B" ----> B next; if B does not answer, through the peer that named it
//!              |-- turned away, refused --> the next peer at once
//!              |-- silent for 500 ms -----> the next peer as well; the first may still answer
//!            all asked: a short pause, then another round, for up to 15 s
//! ```
//!
//! A silent peer is not given up; others are asked as well. A leader behind a stalled disk can then
//! still answer, and one that was killed or cut off costs only the 500 ms. During an election,
//! peers are asked again at short intervals, so a new leader is found at most 250 ms after it is
//! ready.
//!
//! Invariants:
//! * A call that may have taken effect is repeated only if its declaration says that this is safe,
//!   and only with the same numbers. The outcome of other calls is `Unknown`.
//! * A peer has at most one direct try of a call at a time, and one that it passes on to the
//!   leader.
//! * An answer that proves nothing about an earlier try (`SessionEnded`, `Forgotten`, any failure)
//!   becomes `Unknown` if that try may have taken effect.
//!
//! Not here: connections (see `http`), sessions and their numbers (see `session`).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until, timeout};
use wire::host::HostPort;
use wire::om::{OmReply, OmRequest, Rejection};
use wire::scm::{ScmReply, ScmRequest};
use wire::status::{Failure, Status};

use crate::service::{CallError, OmService, ScmService};

/// If a peer has not answered after this long, the next one is asked too. A commit takes a few
/// milliseconds, and a request may lose one of the three seconds it has.
pub const TRY_PATIENCE: Duration = Duration::from_millis(500);
/// If a try is not answered after this long, it is given up, so that the same peer can be asked
/// over another connection. A stalled disk usually takes less time.
pub const TRY_DEADLINE: Duration = Duration::from_secs(10);
/// No further try is made after this long, and the call ends with the last failure. Elections take
/// one to two seconds.
pub const CALL_DEADLINE: Duration = Duration::from_secs(15);
/// The pause after the first round. It doubles with every round, up to `PAUSE_LONGEST`.
const PAUSE_FIRST: Duration = Duration::from_millis(20);
/// The longest pause between rounds. Each pause is shortened at random by up to half, so that
/// callers do not ask in step.
const PAUSE_LONGEST: Duration = Duration::from_millis(250);
/// For this long, a peer that was silent is asked after the others.
const SILENT_FOR: Duration = Duration::from_secs(2);
/// Maximum number of known peers. Without it, redirect hints could grow the list forever.
const PEERS_MAX: usize = 16;
/// For this long after a peer was named a member, it is not dropped for another one. Members are
/// named every ten seconds.
const NAMED_FOR: Duration = Duration::from_secs(60);

/// The one call that every replica answers itself.
const ANSWERED_BY_ALL: &str = "GetGroup";
/// How long the leader must be reachable only through another peer before that is logged. While a
/// cluster starts, the leader may not listen yet, although the network is fine.
const CUT_OFF_PATIENCE: Duration = Duration::from_secs(10);
/// How often this is logged again while it lasts.
const WARN_INTERVAL: Duration = Duration::from_secs(60);

/// How a call reaches the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Way {
    /// The peer answers the call itself.
    Direct,
    /// The peer passes the call on to the leader ([`Relay`](crate::relay::Relay)).
    Through,
}

/// Returns the stub of a peer, or its service if it runs in this process.
pub type Connector<S> = Box<dyn Fn(&HostPort, Way) -> Arc<S> + Send + Sync>;

/// A client of OM, which is a group of peers.
pub struct OmClient {
    peers: Peers<dyn OmService>,
}

impl OmClient {
    /// Creates a client of these peers.
    pub fn new(peers: Vec<(HostPort, Arc<dyn OmService>)>) -> Arc<Self> {
        Arc::new(Self { peers: Peers::new(peers, None) })
    }

    /// Like [`Self::new`]. `connect` makes stubs for peers that were added to the group later.
    pub fn with_connector(
        peers: Vec<(HostPort, Arc<dyn OmService>)>,
        connect: Connector<dyn OmService>,
    ) -> Arc<Self> {
        Arc::new(Self { peers: Peers::new(peers, Some(connect)) })
    }

    /// Creates a client of the only peer there is. It repeats calls while that peer is starting or
    /// busy.
    pub fn sole(om: Arc<dyn OmService>) -> Arc<Self> {
        Arc::new(Self { peers: Peers::sole(om) })
    }

    /// Adds a member that joined after the configuration was written. Has no effect without a
    /// connector.
    pub fn learn(&self, address: &HostPort) {
        self.peers.learn(address);
    }
}

#[async_trait]
impl OmService for OmClient {
    async fn handle(&self, request: OmRequest) -> Result<OmReply, CallError> {
        let name = request.name();
        let ask = |om: Arc<dyn OmService>| -> Try<OmReply> {
            let request = request.clone();
            Box::pin(async move { om.handle(request).await })
        };
        self.peers.call(name, request.repeats_safely(), ask).await
    }
}

/// A client of SCM, which is a group of peers.
pub struct ScmClient {
    peers: Peers<dyn ScmService>,
}

impl ScmClient {
    /// Creates a client of these peers.
    pub fn new(peers: Vec<(HostPort, Arc<dyn ScmService>)>) -> Arc<Self> {
        Arc::new(Self { peers: Peers::new(peers, None) })
    }

    /// Like [`Self::new`]. `connect` makes stubs for peers that were added to the group later.
    pub fn with_connector(
        peers: Vec<(HostPort, Arc<dyn ScmService>)>,
        connect: Connector<dyn ScmService>,
    ) -> Arc<Self> {
        Arc::new(Self { peers: Peers::new(peers, Some(connect)) })
    }

    /// Creates a client of the only peer there is. It repeats calls while that peer is starting or
    /// busy.
    pub fn sole(scm: Arc<dyn ScmService>) -> Arc<Self> {
        Arc::new(Self { peers: Peers::sole(scm) })
    }

    /// Adds a member that joined after the configuration was written. Has no effect without a
    /// connector.
    pub fn learn(&self, address: &HostPort) {
        self.peers.learn(address);
    }
}

#[async_trait]
impl ScmService for ScmClient {
    async fn handle(&self, request: ScmRequest) -> Result<ScmReply, Failure> {
        let name = request.name();
        let ask = |scm: Arc<dyn ScmService>| -> Try<ScmReply> {
            let request = request.clone();
            Box::pin(async move { scm.handle(request).await.map_err(CallError::Failed) })
        };
        let outcome = self.peers.call(name, request.repeats_safely(), ask).await;
        outcome.map_err(|error| match error {
            CallError::Failed(failure) => failure,
            CallError::Rejected(rejection) => Failure::new(Status::Internal, rejection.to_string()),
        })
    }
}

/// One try of a call at one peer.
type Try<R> = Pin<Box<dyn Future<Output = Result<R, CallError>> + Send>>;

struct Peers<S: ?Sized> {
    known: Mutex<Known<S>>,
    connect: Option<Connector<S>>,
}

struct Known<S: ?Sized> {
    /// The peers by place, the number by which a try refers to its peer. The place of a dropped
    /// peer is not used again.
    peers: BTreeMap<usize, Peer<S>>,
    next: usize,
    /// The peer that led last, or through which the leader answered. It is asked first.
    leader: Option<usize>,
    /// Since when the leader has answered only through another peer, and when to log that next.
    cut_off: Option<CutOff>,
}

struct CutOff {
    since: Instant,
    warn_at: Instant,
}

struct Peer<S: ?Sized> {
    /// None for a sole peer, to which no other peer can refer.
    address: Option<HostPort>,
    service: Arc<S>,
    /// Until then it is asked after the others, because it was silent.
    silent_until: Option<Instant>,
    /// Since when it has given no answer that shows it is healthy.
    failing_since: Option<Instant>,
    /// When it was last named a member.
    named_at: Option<Instant>,
}

impl<S: ?Sized> Known<S> {
    fn new(peers: impl IntoIterator<Item = (Option<HostPort>, Arc<S>)>) -> Self {
        let mut known = Self { peers: BTreeMap::new(), next: 0, leader: None, cut_off: None };
        for (address, service) in peers {
            known.add(address, service, None);
        }
        known
    }

    fn add(
        &mut self,
        address: Option<HostPort>,
        service: Arc<S>,
        named_at: Option<Instant>,
    ) -> usize {
        let place = self.next;
        self.next += 1;
        self.peers.insert(
            place,
            Peer { address, service, silent_until: None, failing_since: None, named_at },
        );
        place
    }

    /// Returns the peer at an address, and records that it was just named a member.
    fn find_named(&mut self, address: &HostPort) -> Option<usize> {
        let (place, peer) =
            self.peers.iter_mut().find(|(_, peer)| peer.address.as_ref() == Some(address))?;
        peer.named_at = Some(Instant::now());
        Some(*place)
    }

    /// Returns whether there is room for another peer. If the list is full, drops a peer that was
    /// not named a member lately: the one that has failed longest or, if none has failed, the one
    /// that was named longest ago.
    fn make_room(&mut self) -> bool {
        if self.peers.len() < PEERS_MAX {
            return true;
        }
        let now = Instant::now();
        let is_named =
            |peer: &Peer<S>| peer.named_at.is_some_and(|at| now.duration_since(at) < NAMED_FOR);
        let leader = self.leader;
        let unnamed =
            self.peers.iter().filter(|(place, peer)| leader != Some(**place) && !is_named(peer));
        let order =
            |peer: &Peer<S>| (peer.failing_since.is_none(), peer.failing_since, peer.named_at);
        let Some(place) = unnamed.min_by_key(|(_, peer)| order(peer)).map(|(place, _)| *place)
        else {
            return false;
        };
        if let Some(Peer { address: Some(address), .. }) = self.peers.remove(&place) {
            tracing::info!(peer = %address, "a peer that nobody names a member any more is forgotten");
        }
        true
    }

    /// Records that the leader answered only through the peer at `through`, and logs it if that has
    /// lasted.
    fn note_cut_off(&mut self, through: Option<&HostPort>) {
        let now = Instant::now();
        let cut_off =
            self.cut_off.get_or_insert(CutOff { since: now, warn_at: now + CUT_OFF_PATIENCE });
        if now < cut_off.warn_at {
            return;
        }
        cut_off.warn_at = now + WARN_INTERVAL;
        tracing::warn!(
            through = through.map_or("", HostPort::as_str),
            seconds = cut_off.since.elapsed().as_secs(),
            "the leader does not answer this node, only others: check the network between them"
        );
    }

    fn note_alive(&mut self, place: usize) {
        if let Some(peer) = self.peers.get_mut(&place) {
            (peer.silent_until, peer.failing_since) = (None, None);
        }
    }
}

impl<S: ?Sized + Send + Sync> Peers<S> {
    fn new(peers: Vec<(HostPort, Arc<S>)>, connect: Option<Connector<S>>) -> Self {
        let peers = peers.into_iter().map(|(address, service)| (Some(address), service));
        Self { known: Mutex::new(Known::new(peers)), connect }
    }

    fn sole(service: Arc<S>) -> Self {
        Self { known: Mutex::new(Known::new([(None, service)])), connect: None }
    }

    /// Returns the order in which to ask: the peer that led last, then the others. Silent peers
    /// come last.
    fn order(&self) -> VecDeque<Route> {
        let known = self.known.lock();
        let now = Instant::now();
        let is_silent =
            |place: &usize| known.peers[place].silent_until.is_some_and(|until| until > now);
        let mut places: Vec<usize> = known.peers.keys().copied().collect();
        places.sort_by_key(|place| (is_silent(place), known.leader != Some(*place)));
        places.into_iter().map(|place| (place, Way::Direct)).collect()
    }

    /// Returns None if the peer was dropped meanwhile, or if there is no connector for passing
    /// calls on.
    fn service(&self, (place, way): Route) -> Option<Arc<S>> {
        let known = self.known.lock();
        let peer = known.peers.get(&place)?;
        match way {
            Way::Direct => Some(peer.service.clone()),
            Way::Through => Some((self.connect.as_ref()?)(peer.address.as_ref()?, way)),
        }
    }

    fn count(&self) -> usize {
        self.known.lock().peers.len()
    }

    /// Records that the leader answered, directly or through the peer at `place`.
    fn note_leader(&self, (place, way): Route) {
        let mut known = self.known.lock();
        let Some(peer) = known.peers.get(&place) else { return };
        let through = peer.address.clone();
        match way {
            Way::Direct => known.cut_off = None,
            Way::Through => known.note_cut_off(through.as_ref()),
        }
        known.leader = Some(place);
        known.note_alive(place);
    }

    /// Returns how to reach the peer `named`, which `place` says is the leader. If `named` has just
    /// failed to answer, the call goes through `place`, because probably only the network between
    /// here and `named` is cut.
    fn route_to(&self, named: usize, place: usize, is_asked: bool) -> Route {
        let known = self.known.lock();
        let is_silent =
            |peer: &Peer<S>| peer.silent_until.is_some_and(|until| until > Instant::now());
        let is_cut_off =
            |peer: &Peer<S>| peer.failing_since.is_some() && (is_asked || is_silent(peer));
        match known.peers.get(&named).is_some_and(is_cut_off) && self.connect.is_some() {
            true => (place, Way::Through),
            false => (named, Way::Direct),
        }
    }

    /// Records that `place` does not lead. Returns the place of the peer that it named as leader,
    /// if any.
    fn note_follower(&self, place: usize, hint: Option<&HostPort>) -> Option<usize> {
        let mut known = self.known.lock();
        known.note_alive(place);
        if known.leader == Some(place) {
            known.leader = None;
        }
        let hint = hint?;
        if let Some(named) = known.find_named(hint) {
            return Some(named);
        }
        let connect = self.connect.as_ref()?;
        if !known.make_room() {
            return None;
        }
        tracing::info!(peer = %hint, "a peer that is not configured here leads");
        Some(known.add(Some(hint.clone()), connect(hint, Way::Direct), Some(Instant::now())))
    }

    /// Adds a member of the group if it is not known yet. It may lead when all known peers are
    /// gone.
    fn learn(&self, address: &HostPort) {
        let mut known = self.known.lock();
        let Some(connect) = self.connect.as_ref() else { return };
        if known.find_named(address).is_some() || !known.make_room() {
            return;
        }
        tracing::info!(peer = %address, "a member that is not configured here");
        known.add(Some(address.clone()), connect(address, Way::Direct), Some(Instant::now()));
    }

    /// Records that the peer at `place` answered with an error that a healthy peer never sends.
    fn note_failed(&self, place: usize) {
        let mut known = self.known.lock();
        if let Some(peer) = known.peers.get_mut(&place) {
            peer.failing_since.get_or_insert_with(Instant::now);
        }
    }

    /// Records which peers have been silent for `TRY_PATIENCE`.
    fn note_silent(&self, in_flight: &BTreeMap<Route, Instant>) {
        let now = Instant::now();
        let mut known = self.known.lock();
        let is_late = |since: &Instant| now.duration_since(*since) >= TRY_PATIENCE;
        for ((place, way), _) in in_flight.iter().filter(|(_, since)| is_late(since)) {
            if let (Some(peer), Way::Direct) = (known.peers.get_mut(place), way) {
                peer.silent_until = Some(now + SILENT_FOR);
                peer.failing_since.get_or_insert(now);
            }
        }
    }

    /// Repeats a call until a peer answers it or the time is over.
    async fn call<R: Send>(
        &self,
        name: &'static str,
        is_repeatable: bool,
        ask: impl Fn(Arc<S>) -> Try<R> + Send + Sync,
    ) -> Result<R, CallError> {
        let end = Instant::now() + CALL_DEADLINE;
        let mut call = Call::new(self.order());
        let mut tries = FuturesUnordered::new();
        loop {
            let may_ask = is_repeatable || tries.is_empty();
            if may_ask && Instant::now() >= call.next_at {
                match call.queue.pop_front() {
                    Some(route) if call.in_flight.contains_key(&route) => continue,
                    Some(route) => {
                        let Some(service) = self.service(route) else { continue };
                        call.begin(route);
                        let work = ask(service);
                        let is_patient = !is_repeatable || self.count() == 1;
                        tries.push(async move { (route, within(work, is_patient).await) });
                    }
                    None if call.is_hopeless && tries.is_empty() => {
                        return Err(call.last_word(name));
                    }
                    None => call.end_round(self.order()),
                }
            }
            let may_ask = is_repeatable || tries.is_empty();
            tokio::select! {
                biased;
                Some(((place, way), outcome)) = tries.next() => {
                    call.in_flight.remove(&(place, way));
                    match outcome {
                        Ok(reply) => {
                            // A follower answers this call itself, so the answer does not show who
                            // leads.
                            if name != ANSWERED_BY_ALL {
                                self.note_leader((place, way));
                            }
                            return Ok(reply);
                        }
                        Err(CallError::Rejected(rejection)) => {
                            self.note_leader((place, way));
                            return Err(call.rejected(rejection));
                        }
                        Err(CallError::Failed(failure)) => {
                            if call.is_final(&failure, is_repeatable) {
                                return Err(call.failed(failure));
                            }
                            if failure.status == Status::NotLeader {
                                let named = self.note_follower(place, failure.leader.as_ref());
                                call.follow(named.map(|named| {
                                    self.route_to(named, place, call.asked.contains(&(named, Way::Direct)))
                                }));
                            } else if way == Way::Direct {
                                self.note_failed(place);
                            }
                            call.last = Some(failure);
                        }
                    }
                }
                () = sleep_until(call.next_at), if may_ask => {
                    if self.count() > 1 {
                        self.note_silent(&call.in_flight);
                    }
                }
                () = sleep_until(end), if may_ask => return Err(call.last_word(name)),
            }
        }
    }
}

async fn within<R>(work: Try<R>, is_patient: bool) -> Result<R, CallError> {
    if is_patient {
        return work.await;
    }
    let late = |_| Failure::new(Status::Unknown, "a peer does not answer");
    timeout(TRY_DEADLINE, work).await.map_err(late)?
}

/// The place of the peer to ask, and whether it answers itself or passes the call on.
type Route = (usize, Way);

/// The state of a call.
struct Call {
    /// The peers to ask next in this round.
    queue: VecDeque<Route>,
    /// The peers that were asked in this round.
    asked: BTreeSet<Route>,
    /// The peers whose answer is awaited, and since when.
    in_flight: BTreeMap<Route, Instant>,
    /// When the next peer may be asked.
    next_at: Instant,
    pause: Duration,
    /// Whether no answer in this round gave hope that waiting helps.
    is_hopeless: bool,
    /// Whether a try ended without saying if it took effect.
    may_have_happened: bool,
    last: Option<Failure>,
}

impl Call {
    fn new(queue: VecDeque<Route>) -> Self {
        Self {
            queue,
            asked: BTreeSet::new(),
            in_flight: BTreeMap::new(),
            next_at: Instant::now(),
            pause: PAUSE_FIRST,
            is_hopeless: true,
            may_have_happened: false,
            last: None,
        }
    }

    fn begin(&mut self, route: Route) {
        let now = Instant::now();
        self.asked.insert(route);
        self.in_flight.insert(route, now);
        self.next_at = now + TRY_PATIENCE;
    }

    fn end_round(&mut self, queue: VecDeque<Route>) {
        self.queue = queue;
        self.asked.clear();
        self.is_hopeless = true;
        self.next_at = Instant::now() + jittered(self.pause);
        self.pause = (self.pause * 2).min(PAUSE_LONGEST);
    }

    /// Tries this route next, unless it was already tried in this round. Hints may be wrong or lead
    /// in a circle.
    fn follow(&mut self, named: Option<Route>) {
        let Some(named) = named.filter(|named| !self.asked.contains(named)) else { return };
        self.queue.retain(|route| *route != named);
        self.queue.push_front(named);
    }

    /// Whether a failure ends the call. If not, the next peer is asked at once.
    fn is_final(&mut self, failure: &Failure, is_repeatable: bool) -> bool {
        self.next_at = Instant::now();
        match failure.status {
            Status::Retry | Status::NotLeader | Status::NotReady => self.is_hopeless = false,
            Status::Unknown => {
                self.may_have_happened = true;
                self.is_hopeless = false;
                return !is_repeatable;
            }
            // One peer whose clock or key is wrong does not speak for the others.
            Status::Denied => {}
            Status::DiskFull
            | Status::Invalid
            | Status::NotFound
            | Status::Refused
            | Status::Corrupt
            | Status::Internal
            | Status::TooSlow => return true,
        }
        false
    }

    fn is_unsure(&self) -> bool {
        self.may_have_happened || !self.in_flight.is_empty()
    }

    fn rejected(&self, rejection: Rejection) -> CallError {
        let proves_nothing = matches!(rejection, Rejection::SessionEnded | Rejection::Forgotten);
        if proves_nothing && self.is_unsure() {
            let message =
                format!("{rejection}, and an earlier try of the command may have had its effect");
            return Failure::new(Status::Unknown, message).into();
        }
        rejection.into()
    }

    fn failed(&self, failure: Failure) -> CallError {
        let status = if self.is_unsure() { Status::Unknown } else { failure.status };
        Failure { status, ..failure }.into()
    }

    /// Returns the failure of a call that no peer answered.
    fn last_word(&mut self, name: &str) -> CallError {
        let silence = || Failure::new(Status::Retry, "no peer answers");
        let failure = self.last.take().unwrap_or_else(silence);
        tracing::debug!(call = name, %failure, "a call was given up");
        self.failed(failure)
    }
}

/// Returns a random time between half of `pause` and all of it.
fn jittered(pause: Duration) -> Duration {
    const PARTS: u64 = 1024;
    let half = pause / 2;
    half + half * (wire::random::u64() % PARTS) as u32 / PARTS as u32
}

#[cfg(test)]
mod tests;
