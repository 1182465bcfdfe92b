//! A gateway's session with OM, which makes each command take effect only once despite retries.
//!
//! When a response is lost, the gateway cannot tell whether its command was applied, so `failover`
//! sends it again. Applying it twice would be wrong. If a DELETE succeeds, another client writes
//! the key, and the DELETE is then retried, it removes the new object.
//!
//! The solution is the client session from the Raft dissertation (section 6.3). Each command
//! carries a session ID and a sequence number, which retries keep. OM stores each reply in its
//! replicated state, and answers a duplicate with the stored reply, even after a change of leader.
//!
//! OM cannot keep these replies forever. So each command also carries `acknowledged`, the lowest
//! sequence number still in flight, and OM may discard the replies below it:
//!
//! ```text
//!   gateway                               OM
//!   sequence 7, acknowledged 7   ---->    applies 7 and stores the reply, which is lost in transit
//!   sequence 8, acknowledged 7   ---->    applies 8; keeps reply 7
//!   sequence 7 (retry)           ---->    returns the stored reply 7
//!   sequence 9, acknowledged 9   ---->    applies 9; may discard replies 7 and 8
//! ```
//!
//! A cancelled command counts as acknowledged, because it will never be retried. If a delayed copy
//! of it arrives after OM has recorded that, OM rejects it.
//!
//! # Expiry
//!
//! The session is renewed every minute. OM ends it after ten minutes of silence, and reclaims the
//! block IDs that were lent to it. A command that OM then rejects with `SessionEnded` is sent once
//! more in a new session. That is safe only if no earlier attempt was applied, so `failover`
//! returns `Unknown` instead of `SessionEnded` whenever one may have been.
//!
//! Each OM group keeps its own sessions, so a gateway needs one per group. The `Session` for group
//! 0 opens the others on demand, and passes each command to the right one.
//!
//! Invariant: a sequence number identifies one command within its session. A reopened session has a
//! new ID and starts its own sequence.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{join, join_all};
use parking_lot::Mutex;
use platform::worker::{Progress, Spec, Worker, Workers};
use tokio::time::{sleep, timeout};
use wire::host::HostPort;
use wire::ids::{BlockId, OmGroupId, SessionId, WriteId};
use wire::limits::LOAN_IDS_MAX;
use wire::om::{
    EndSession, OmCall, OmRequest, OpenGroupSession, OpenSession, Rejection, ReleaseBlocks,
    RenewSession, Route, WriteContext,
};
use wire::status::{Failure, Status};
use wire::storage::health::STALL_TIMEOUT;

use crate::service::{CallError, OmService, call_om, wrong_reply};

/// How often the session is renewed. OM ends a session that has been silent for ten times as long.
const RENEW_INTERVAL: Duration = Duration::from_secs(60);
/// How long a stopping gateway waits for OM to end its session: about as long as an election.
/// Otherwise the session expires later.
const CLOSE_DEADLINE: Duration = Duration::from_secs(3);

/// Maximum number of redirects between groups for one command. A bucket creation that loses a race
/// goes to one group, back to group 0, and then to the winner's group.
const REDIRECTS_MAX: u32 = 5;

/// Stands for a session that is not open yet, for example because OM's disk was full. Reads need no
/// session, and the first command opens it.
const NOT_OPENED: SessionId = SessionId(0);

/// A gateway's session with OM.
pub struct Session {
    om: Arc<dyn OmService>,
    gateway: Option<HostPort>,
    numbers: Mutex<SequenceNumbers>,
    /// Held while a session that OM has ended is replaced, so that only one caller does it.
    reopening: tokio::sync::Mutex<()>,
    group: OmGroupId,
    /// The sessions with the other groups. Only that with group 0 has any.
    further: Mutex<BTreeMap<OmGroupId, Arc<Session>>>,
    /// Stops the renewal and the releases, which would open ended sessions again.
    is_closed: AtomicBool,
}

struct SequenceNumbers {
    session: SessionId,
    next: u64,
    in_flight: BTreeSet<u64>,
}

impl SequenceNumbers {
    fn of(session: SessionId) -> Self {
        Self { session, next: 1, in_flight: BTreeSet::new() }
    }

    fn acknowledged(&self) -> u64 {
        self.in_flight.first().copied().unwrap_or(self.next)
    }
}

impl Session {
    /// Opens a session and renews it until it is dropped. `om` must handle leader discovery and
    /// retries, as [`OmClient`](crate::failover::OmClient) does.
    pub async fn open(om: Arc<dyn OmService>) -> Result<Arc<Self>, CallError> {
        Self::of_gateway(om, None, &Workers::default()).await
    }

    /// Like [`Self::open`], and tells OM the address at which other nodes reach the gateway.
    /// The renewal runs among `workers`, where operators see it.
    pub async fn of_gateway(
        om: Arc<dyn OmService>,
        gateway: Option<HostPort>,
        workers: &Workers,
    ) -> Result<Arc<Self>, CallError> {
        let id = match open_at(om.as_ref(), &gateway).await {
            Err(CallError::Failed(failure)) if failure.status == Status::DiskFull => {
                tracing::warn!(
                    "the metadata disk is full: reads are served, and writes resume when it has \
                     free space"
                );
                NOT_OPENED
            }
            opened => opened?,
        };

        let session = Self::new(om, gateway, id);
        workers.start(&session, SessionRenewal);
        Ok(session)
    }

    fn new(om: Arc<dyn OmService>, gateway: Option<HostPort>, id: SessionId) -> Arc<Self> {
        let numbers = Mutex::new(SequenceNumbers::of(id));
        let (reopening, further, is_closed) = Default::default();
        Arc::new(Self { om, gateway, numbers, reopening, group: id.group(), further, is_closed })
    }

    /// Returns the session with another group. Its first command opens it.
    pub fn with_group(&self, group: OmGroupId) -> Arc<Self> {
        let new = || Self::new(self.om.clone(), None, SessionId(group.id(NOT_OPENED.0)));
        self.further.lock().entry(group).or_insert_with(new).clone()
    }

    /// Returns the sessions with other groups that were opened.
    fn further(&self) -> Vec<Arc<Self>> {
        self.further
            .lock()
            .values()
            .filter(|it| it.id().number() != NOT_OPENED.0)
            .cloned()
            .collect()
    }

    /// The OM that the session belongs to.
    pub fn om(&self) -> &Arc<dyn OmService> {
        &self.om
    }

    /// The current id. It changes when OM has ended the session and a new one was opened.
    pub fn id(&self) -> SessionId {
        self.numbers.lock().session
    }

    /// Makes a call that needs no session.
    pub fn call<C: OmCall>(
        &self,
        request: C,
    ) -> impl Future<Output = Result<C::Reply, CallError>> + Send {
        call_om(self.om.as_ref(), request)
    }

    /// Sends one command to OM. `make` builds it from the session ID and sequence number by which
    /// OM recognizes a retry.
    ///
    /// If OM has ended this gateway's session, for example after a long network outage, a new one
    /// is opened and the command is sent once more. A command that commits an object's blocks is
    /// then rejected with `NotOnLoan`, because OM reclaimed the block IDs that it had lent to the
    /// old session.
    pub async fn command<C: OmCall>(
        &self,
        make: impl Fn(WriteContext) -> C,
    ) -> Result<C::Reply, CallError> {
        let (mut further, mut is_routed) = (None::<Arc<Self>>, false);
        let (mut may_reopen, mut redirects_left) = (true, REDIRECTS_MAX);
        loop {
            let session = further.as_deref().unwrap_or(self);
            let number = SequenceGuard::take(session);
            let (id, request): (_, OmRequest) = (number.id, make(number.context()).into());
            let outcome = match request.route() {
                Route::Bucket(bucket) if !is_routed && bucket.id.group() != self.group => {
                    Err(Rejection::InGroup(bucket.id.group()).into())
                }
                // Open the session before sending. Otherwise a lost response would give `Unknown`
                // for a command that cannot have been applied.
                _ if id.number() == NOT_OPENED.0 => Err(Rejection::SessionEnded.into()),
                _ => self.om.handle(request).await,
            };
            drop(number);

            match outcome {
                Err(CallError::Rejected(Rejection::SessionEnded)) if may_reopen => {
                    Box::pin(session.reopen(id)).await?;
                    may_reopen = false;
                }
                Err(CallError::Rejected(Rejection::InGroup(group))) if redirects_left > 0 => {
                    further = (group != self.group).then(|| self.with_group(group));
                    (is_routed, may_reopen, redirects_left) = (true, true, redirects_left - 1);
                }
                outcome => return C::unwrap_reply(outcome?).ok_or_else(wrong_reply),
            }
        }
    }

    /// Releases block IDs, and then staged blocks. OM ignores any that the session does not own.
    ///
    /// Retries for as long as the session lasts. IDs left on loan would hold their blocks' space
    /// for days, and prevent their container from being converted or retired.
    pub async fn release(self: Arc<Self>, ids: Vec<BlockId>, staged: Option<WriteId>) {
        let owner = self.id();

        // The ids go first, so that a late call can no longer stage them.
        let calls = ids.chunks(usize::from(LOAN_IDS_MAX)).map(|blocks| (blocks, None));
        for (blocks, staged) in calls.chain(staged.map(|staged| (&[][..], Some(staged)))) {
            let make =
                |context| ReleaseBlocks { context, blocks: blocks.to_vec(), loan: None, staged };
            while let Err(error) = self.command(make).await {
                tracing::debug!(%error, "blocks could not be released");
                if matches!(error, CallError::Rejected(_)) {
                    break;
                }
                sleep(STALL_TIMEOUT).await;
                if self.id() != owner || self.is_closed.load(Ordering::Relaxed) {
                    return;
                }
            }
        }
    }

    async fn reopen(&self, ended: SessionId) -> Result<(), CallError> {
        let _one_at_a_time = self.reopening.lock().await;
        if self.id() != ended {
            return Ok(());
        }
        if ended.number() != NOT_OPENED.0 {
            tracing::warn!(session = %ended, "OM has ended this session; opening a new one");
        }
        let id = match self.group {
            OmGroupId::FIRST => open_at(self.om.as_ref(), &self.gateway).await?,
            group => self.call(OpenGroupSession { nonce: wire::random::array(), group }).await?,
        };
        *self.numbers.lock() = SequenceNumbers::of(id);
        Ok(())
    }

    /// Ends the session, so that OM reclaims its loans immediately.
    pub async fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
        self.further.lock().values().for_each(|it| it.is_closed.store(true, Ordering::Relaxed));
        join(self.end(), join_all(self.further().iter().map(|session| session.end()))).await;
    }

    /// Renews the session, and opens another one if OM has ended it.
    async fn renew(&self) -> Result<(), CallError> {
        let (id, acknowledged) = {
            let numbers = self.numbers.lock();
            (numbers.session, numbers.acknowledged())
        };
        match self.call(RenewSession { session: id, acknowledged }).await {
            Err(CallError::Rejected(Rejection::SessionEnded)) => {
                self.reopen(id).await.inspect_err(|error| {
                    tracing::warn!(%error, "could not reopen the session");
                })
            }
            result => result,
        }
    }

    async fn end(&self) {
        let session = self.id();
        match timeout(CLOSE_DEADLINE, call_om(self.om.as_ref(), EndSession { session })).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                tracing::warn!(
                    %session,
                    %error,
                    "could not end the session; it will time out"
                );
            }
            Err(_) => {
                tracing::warn!(
                    %session,
                    "could not reach OM to end the session; it will time out"
                )
            }
        }
    }
}

/// A sequence number in flight. Dropping it acknowledges the command, whether or not OM responded.
struct SequenceGuard<'s> {
    session: &'s Session,
    id: SessionId,
    sequence: u64,
}

impl<'s> SequenceGuard<'s> {
    fn take(session: &'s Session) -> Self {
        let mut numbers = session.numbers.lock();
        let sequence = numbers.next;
        numbers.next += 1;
        numbers.in_flight.insert(sequence);
        Self { session, id: numbers.session, sequence }
    }

    fn context(&self) -> WriteContext {
        let numbers = self.session.numbers.lock();
        let acknowledged =
            if numbers.session == self.id { numbers.acknowledged() } else { self.sequence };
        WriteContext { session: self.id, sequence: self.sequence, acknowledged }
    }
}

impl Drop for SequenceGuard<'_> {
    fn drop(&mut self) {
        let mut numbers = self.session.numbers.lock();
        if numbers.session == self.id {
            numbers.in_flight.remove(&self.sequence);
        }
    }
}

async fn open_at(om: &dyn OmService, gateway: &Option<HostPort>) -> Result<SessionId, CallError> {
    // The nonce identifies the new session, so that a retry after a lost response does not open a
    // second one.
    call_om(om, OpenSession { nonce: wire::random::array(), gateway: gateway.clone() }).await
}

/// Renews a session, and opens another one if OM has ended it.
struct SessionRenewal;

impl Worker for SessionRenewal {
    type Owner = Session;

    fn spec(&self, _: &Session) -> Spec {
        Spec {
            essential: Some("the session would time out, and its uploads would fail"),
            rests_first: true,
            is_quiet: true,
            ..Spec::new("session-renewal", "renewals", RENEW_INTERVAL)
        }
    }

    async fn run_once(&mut self, session: &Arc<Session>) -> Result<Progress, Failure> {
        if session.is_closed.load(Ordering::Relaxed) {
            return Ok(Progress::done(0));
        }

        // Ignore failures of the other groups, which `status` reports separately.
        let further = session.further();
        let (renewed, _) =
            join(session.renew(), join_all(further.iter().map(|it| it.renew()))).await;
        renewed.map_err(|error| Failure::new(Status::Retry, error.to_string()))?;
        Ok(Progress::done(1))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

    use futures_util::future::BoxFuture;
    use wire::ids::{ContainerId, LocalId};
    use wire::om::{OmReply, OmRequest};

    use super::*;
    use crate::failover::OmClient;

    /// Answers the first few commands with `Unknown`, and refuses commands of the session that
    /// `ended` names.
    struct FlakyOm {
        unknowns: AtomicU32,
        sessions: AtomicU32,
        ended: Mutex<Option<SessionId>>,
        seen: Mutex<Vec<WriteContext>>,
        is_full: AtomicBool,
    }

    impl OmService for FlakyOm {
        fn handle(&self, request: OmRequest) -> BoxFuture<'_, Result<OmReply, CallError>> {
            Box::pin(async move {
                match request {
                    OmRequest::OpenSession(_) if self.is_full.load(Ordering::SeqCst) => {
                        Err(Failure::new(Status::DiskFull, "full").into())
                    }
                    OmRequest::OpenSession(_) => {
                        let id = self.sessions.fetch_add(1, Ordering::SeqCst) + 1;
                        Ok(OmReply::OpenSession(SessionId(u64::from(id))))
                    }
                    OmRequest::ReleaseBlocks(request) => {
                        self.seen.lock().push(request.context);
                        if *self.ended.lock() == Some(request.context.session) {
                            return Err(Rejection::SessionEnded.into());
                        }
                        if self
                            .unknowns
                            .try_update(Ordering::SeqCst, Ordering::SeqCst, |n| n.checked_sub(1))
                            .is_ok()
                        {
                            return Err(Failure::new(Status::Unknown, "lost").into());
                        }
                        Ok(OmReply::ReleaseBlocks(()))
                    }
                    other => panic!("unexpected {}", other.name()),
                }
            })
        }
    }

    fn flaky_om(unknowns: u32) -> Arc<FlakyOm> {
        Arc::new(FlakyOm {
            unknowns: AtomicU32::new(unknowns),
            sessions: AtomicU32::new(0),
            ended: Mutex::new(None),
            seen: Mutex::new(Vec::new()),
            is_full: AtomicBool::new(false),
        })
    }

    fn release(context: WriteContext) -> ReleaseBlocks {
        ReleaseBlocks { context, blocks: Vec::new(), loan: None, staged: None }
    }

    #[tokio::test]
    async fn repeats_keep_their_number_and_answers_are_acknowledged() {
        let om = flaky_om(2);
        let session = Session::open(OmClient::sole(om.clone())).await.unwrap();
        session.command(release).await.unwrap();
        session.command(release).await.unwrap();
        let seen: Vec<(u64, u64)> =
            om.seen.lock().iter().map(|c| (c.sequence, c.acknowledged)).collect();
        assert_eq!(seen, [(1, 1), (1, 1), (1, 1), (2, 2)]);
    }

    #[tokio::test(start_paused = true)]
    async fn ids_are_released_once_om_answers_again() {
        let om = flaky_om(3);
        // Without a client that repeats calls, each failure reaches the session.
        let session = Session::open(om.clone()).await.unwrap();
        session.release(vec![BlockId { container: ContainerId(1), local: LocalId(1) }], None).await;
        assert_eq!(om.seen.lock().len(), 4);
    }

    #[tokio::test]
    async fn a_full_om_opens_the_session_once_it_has_room() {
        let om = flaky_om(0);
        om.is_full.store(true, Ordering::SeqCst);
        let session = Session::open(OmClient::sole(om.clone())).await.unwrap();
        // OM does not know this session.
        *om.ended.lock() = Some(session.id());
        assert!(session.command(release).await.is_err());
        om.is_full.store(false, Ordering::SeqCst);
        session.command(release).await.unwrap();
        assert_eq!(session.id(), SessionId(1));
    }

    #[tokio::test]
    async fn ended_session_is_replaced_once() {
        let om = flaky_om(0);
        let session = Session::open(OmClient::sole(om.clone())).await.unwrap();
        *om.ended.lock() = Some(SessionId(1));
        let (first, second) = tokio::join!(session.command(release), session.command(release));
        assert!(first.is_ok() && second.is_ok());
        assert_eq!(session.id(), SessionId(2));
        assert_eq!(om.sessions.load(Ordering::SeqCst), 2);
    }
}
