//! Batches of checks, and the circuit breaker of an OM group. Time is paused.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use rpc::batch::CallBatcher;
use rpc::failover::OmClient;
use rpc::router::OmRouter;
use rpc::service::{CallError, OmService};
use tokio::time::{Instant, sleep, timeout};
use wire::ids::{BucketId, OmGroupId, SessionId};
use wire::names::KeyName;
use wire::om::{
    AccessCheck, Authority, BATCH_CALLS_MAX, BatchedCall, BatchedReply, OmReply, OmRequest,
    OpenGroupSession, Rejection, RenewSession, StageBlocks, StoreState, WriteContext,
};
use wire::status::{Failure, Status};

const SECOND: Duration = Duration::from_secs(1);

/// A group whose answers take some time, except those to probes.
#[derive(Default)]
struct FakeGroup {
    delay: Duration,
    is_frozen: AtomicBool,
    /// Whether it only renews sessions, as a leader does that cannot reach group 0.
    is_cut_off: AtomicBool,
    /// The access version that checks must have.
    access_version: Mutex<u64>,
    batch_sizes: Mutex<Vec<usize>>,
}

impl OmService for FakeGroup {
    fn handle(&self, request: OmRequest) -> BoxFuture<'_, Result<OmReply, CallError>> {
        Box::pin(async move {
            let is_checked = !matches!(request, OmRequest::RenewSession(_));
            while self.is_frozen.load(Ordering::SeqCst)
                || (is_checked && self.is_cut_off.load(Ordering::SeqCst))
            {
                sleep(SECOND / 10).await;
            }
            let reply = match request {
                OmRequest::BatchCalls(batch) => {
                    self.batch_sizes.lock().push(batch.0.len());
                    let access_version = *self.access_version.lock();
                    let answer = |call| match call == check(access_version) {
                        true => BatchedReply::Checked(StoreState::default()),
                        false => BatchedReply::Rejected(Rejection::StaleAccess { access_version }),
                    };
                    OmReply::BatchCalls(batch.0.into_iter().map(answer).collect())
                }
                OmRequest::RenewSession(_) => OmReply::RenewSession(()),
                OmRequest::OpenGroupSession(_) => OmReply::OpenGroupSession(SessionId(1)),
                OmRequest::StageBlocks(_) => OmReply::StageBlocks(()),
                OmRequest::ProbeOmGroup(_) => {
                    return Ok(OmReply::ProbeOmGroup(wire::om::OmGroupHealth::Serving));
                }
                _ => return Err(Failure::new(Status::Refused, "not needed").into()),
            };
            sleep(self.delay).await;
            Ok(reply)
        })
    }
}

fn check(access_version: u64) -> BatchedCall {
    let authority = Some(Authority { access_key: "AK".into(), access_version });
    BatchedCall::Check(AccessCheck { authority, ..AccessCheck::default() })
}

/// Returns group 1, and a router whose other groups answer at once.
fn router(delay: Duration) -> (Arc<FakeGroup>, Arc<OmRouter>) {
    let group = Arc::new(FakeGroup { delay, ..FakeGroup::default() });
    (group.clone(), router_of([Arc::default(), group, Arc::default()]))
}

fn router_of(groups: [Arc<FakeGroup>; 3]) -> Arc<OmRouter> {
    let first = groups[0].clone();
    let connect = move |id: OmGroupId| OmClient::sole(groups[usize::from(id.0)].clone());
    OmRouter::new(first, Some(Box::new(connect)))
}

/// Makes a call in a group. Returns how it failed, and after how many whole seconds it ended.
async fn renew(router: &OmRouter, group: u8) -> (Option<Status>, u64) {
    let (session, began) = (SessionId(OmGroupId(group).id(1)), Instant::now());
    let status = match router.handle(RenewSession { session, acknowledged: 0 }.into()).await {
        Err(CallError::Failed(failure)) => Some(failure.status),
        outcome => outcome.map(|_| None).unwrap(),
    };
    (status, began.elapsed().as_secs())
}

#[tokio::test(start_paused = true)]
async fn a_check_never_joins_a_message_that_was_sent_before() {
    let group = Arc::new(FakeGroup { delay: SECOND, ..FakeGroup::default() });
    let batcher = CallBatcher::new(group.clone());
    let (before, after) = tokio::join!(batcher.call(check(0)), async {
        sleep(SECOND / 2).await;
        *group.access_version.lock() = 1;
        batcher.call(check(0)).await
    });
    assert!(before.is_ok() && after.is_err(), "{before:?}, {after:?}");
}

#[tokio::test(start_paused = true)]
async fn waiting_checks_share_messages_and_get_their_own_answers() {
    let group = Arc::new(FakeGroup { delay: SECOND, ..FakeGroup::default() });
    let batcher = CallBatcher::new(group.clone());
    // The first caller leaves while its message is under way, and the second while it waits.
    for version in [1000, 1001] {
        timeout(SECOND / 4, batcher.call(check(version))).await.unwrap_err();
    }

    let versions = [7, 0, 7, 0].into_iter().chain(1..=BATCH_CALLS_MAX as u64);
    let outcomes = join_all(versions.clone().map(|version| batcher.call(check(version)))).await;
    assert!(outcomes.iter().map(Result::is_ok).eq(versions.map(|version| version == 0)));
    assert_eq!(*group.batch_sizes.lock(), [1, BATCH_CALLS_MAX, 1]);
}

#[tokio::test(start_paused = true)]
async fn calls_fail_at_once_while_their_group_is_down() {
    let (group, router) = router(Duration::ZERO);
    for _ in 0..2 {
        group.is_frozen.store(true, Ordering::SeqCst);
        assert_eq!(renew(&router, 1).await, (Some(Status::Unknown), 4));
        sleep(60 * SECOND).await;
        assert_eq!(renew(&router, 1).await, (Some(Status::Retry), 0));
        assert_eq!([renew(&router, 0).await, renew(&router, 2).await], [(None, 0); 2]);

        group.is_frozen.store(false, Ordering::SeqCst);
        sleep(SECOND).await;
        assert_eq!(renew(&router, 1).await, (None, 0));
    }
}

#[tokio::test(start_paused = true)]
async fn neither_an_election_nor_a_slow_leader_fails_a_call() {
    let (group, router) = router(6 * SECOND);
    group.is_frozen.store(true, Ordering::SeqCst);
    let (outcome, ()) = tokio::join!(renew(&router, 1), async {
        sleep(3 * SECOND).await;
        group.is_frozen.store(false, Ordering::SeqCst);
    });
    assert_eq!(outcome, (None, 9));
}

#[tokio::test(start_paused = true)]
async fn a_limited_number_of_commits_wait_for_a_group_that_is_down() {
    let (group, router) = router(Duration::ZERO);
    let commit = |sequence| {
        let session = SessionId(OmGroupId(1).id(1));
        let context = WriteContext { session, sequence, acknowledged: 0 };
        let (bucket, key) = (BucketId(session.0), KeyName::new("key").unwrap());
        let (staged, upload, blocks) = Default::default();
        router.handle(StageBlocks { context, staged, bucket, key, upload, blocks }.into())
    };

    group.is_frozen.store(true, Ordering::SeqCst);
    let (outcomes, ()) = tokio::join!(join_all((1..100).map(commit)), async {
        sleep(8 * SECOND).await;
        group.is_frozen.store(false, Ordering::SeqCst);
    });
    assert_eq!(outcomes.iter().flatten().count(), 64);
}

#[tokio::test(start_paused = true)]
async fn a_limited_number_of_other_calls_wait_out_a_pause_but_not_an_outage() {
    let (group, router) = router(Duration::ZERO);
    let open = |_| router.handle(OpenGroupSession { nonce: [0; 16], group: OmGroupId(1) }.into());

    group.is_frozen.store(true, Ordering::SeqCst);
    let (outcomes, ()) = tokio::join!(join_all((1..100).map(open)), async {
        sleep(9 * SECOND).await;
        group.is_frozen.store(false, Ordering::SeqCst);
    });
    assert_eq!(outcomes.iter().flatten().count(), 64);

    sleep(5 * SECOND).await;
    group.is_frozen.store(true, Ordering::SeqCst);
    for seconds in [14, 0] {
        let begun = Instant::now();
        assert!(open(0).await.is_err());
        assert_eq!(begun.elapsed().as_secs(), seconds);
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_that_cannot_reach_group_0_is_down_although_it_renews_sessions() {
    let (group, router) = router(Duration::ZERO);
    group.is_cut_off.store(true, Ordering::SeqCst);
    let open = async |_| {
        let (open, began) =
            (OpenGroupSession { nonce: [0; 16], group: OmGroupId(1) }, Instant::now());
        router.handle(open.into()).await.unwrap_err();
        began.elapsed().as_secs()
    };

    let (seconds, ()) = tokio::join!(join_all((1..100).map(open)), async {
        for _ in 0..7 {
            assert_eq!(renew(&router, 1).await, (None, 0));
            sleep(SECOND / 2).await;
        }
    });
    assert_eq!(seconds.iter().filter(|it| **it > 4).count(), 64);
}

#[tokio::test(start_paused = true)]
async fn a_pause_of_all_groups_fails_no_call() {
    let groups: [Arc<FakeGroup>; 3] = Default::default();
    let freeze =
        |is_frozen| groups.iter().for_each(|it| it.is_frozen.store(is_frozen, Ordering::SeqCst));
    let router = router_of(groups.clone());

    freeze(true);
    let (outcomes, ()) = tokio::join!(join_all((1..100).map(|_| renew(&router, 1))), async {
        sleep(12 * SECOND).await;
        freeze(false);
    });
    assert!(outcomes.iter().all(|(failure, _)| failure.is_none()), "{outcomes:?}");
}
