//! Leaders that change, wrong hints, and peers that are away, hang or lose their answers.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::session::Session;
use futures_util::future::BoxFuture;
use proptest::prelude::*;
use wire::ids::SessionId;
use wire::names::BucketName;
use wire::om::operator::Quota;
use wire::om::{CreateVolume, ReleaseBlocks, UserId, WriteContext};

use super::*;
use crate::relay::Relay;
use crate::service::call_om;

/// What a peer does with one call.
#[derive(Debug, Clone)]
enum PeerBehaviour {
    /// Runs the call and answers after this many milliseconds.
    Leads(u64),
    /// Says that another peer leads, and names the one with this index, if any.
    Follows(Option<usize>),
    /// Cannot be reached.
    Away,
    /// Runs the call, but the answer is lost after this many milliseconds.
    LosesAnswer(u64),
    /// Takes the call and says nothing. Runs it only if `has_effect`.
    Swallows { has_effect: bool },
    /// Says that the session has ended.
    SessionEnded,
    /// Turns the call away.
    Denies,
}

/// A peer with one behaviour per call. It keeps the last one.
struct FakePeer {
    behaviours: Mutex<VecDeque<PeerBehaviour>>,
    calls: AtomicU64,
    effects: Arc<AtomicU64>,
}

impl FakePeer {
    fn next(&self) -> PeerBehaviour {
        self.calls.fetch_add(1, Ordering::SeqCst);
        let mut behaviours = self.behaviours.lock();
        match behaviours.len() {
            1 => behaviours[0].clone(),
            _ => behaviours.pop_front().expect("a peer has a mood"),
        }
    }

    fn set(&self, behaviours: impl IntoIterator<Item = PeerBehaviour>) {
        *self.behaviours.lock() = behaviours.into_iter().collect();
    }
}

impl OmService for FakePeer {
    fn handle(&self, request: OmRequest) -> BoxFuture<'_, Result<OmReply, CallError>> {
        Box::pin(async move {
            let effect = || self.effects.fetch_add(1, Ordering::SeqCst);
            match self.next() {
                PeerBehaviour::Leads(delay_ms) => {
                    effect();
                    tokio::time::sleep(Duration::from_millis(delay_ms)).await;
                    match request {
                        OmRequest::OpenSession(_) => Ok(OmReply::OpenSession(SessionId(1))),
                        OmRequest::ReleaseBlocks(_) => Ok(OmReply::ReleaseBlocks(())),
                        OmRequest::CreateVolume(_) => Ok(OmReply::CreateVolume(())),
                        other => panic!("unexpected {}", other.name()),
                    }
                }
                PeerBehaviour::Follows(hint) => Err(Failure::not_leader(hint.map(address)).into()),
                PeerBehaviour::Away => {
                    Err(Failure::new(Status::Retry, "connection refused").into())
                }
                PeerBehaviour::LosesAnswer(delay_ms) => {
                    effect();
                    tokio::time::sleep(Duration::from_millis(delay_ms)).await;
                    Err(Failure::new(Status::Unknown, "connection reset").into())
                }
                PeerBehaviour::Swallows { has_effect } => {
                    if has_effect {
                        effect();
                    }
                    // A transport gives up too, in the end.
                    tokio::time::sleep(Duration::from_secs(30)).await;
                    Err(Failure::new(Status::Unknown, "no answer in time").into())
                }
                PeerBehaviour::SessionEnded => Err(Rejection::SessionEnded.into()),
                PeerBehaviour::Denies => {
                    Err(Failure::new(Status::Denied, "the clock is off").into())
                }
            }
        })
    }
}

fn address(index: usize) -> HostPort {
    HostPort::new(&format!("om{index}:9002")).unwrap()
}

/// Peers, a client of them, and the number of effects.
struct FakePeers {
    peers: Vec<Arc<FakePeer>>,
    client: Arc<OmClient>,
    effects: Arc<AtomicU64>,
}

fn group(behaviours: Vec<Vec<PeerBehaviour>>) -> FakePeers {
    let effects = Arc::new(AtomicU64::new(0));
    let peer = |behaviours: Vec<PeerBehaviour>| {
        let behaviours = Mutex::new(behaviours.into());
        Arc::new(FakePeer { behaviours, calls: AtomicU64::new(0), effects: effects.clone() })
    };
    let peers: Vec<Arc<FakePeer>> = behaviours.into_iter().map(peer).collect();
    let client = OmClient::new(listed(&peers));
    FakePeers { peers, client, effects }
}

fn listed(peers: &[Arc<FakePeer>]) -> Vec<(HostPort, Arc<dyn OmService>)> {
    let named = |(index, peer): (usize, &Arc<FakePeer>)| {
        (address(index), peer.clone() as Arc<dyn OmService>)
    };
    peers.iter().enumerate().map(named).collect()
}

impl FakePeers {
    fn calls(&self) -> Vec<u64> {
        self.peers.iter().map(|peer| peer.calls.swap(0, Ordering::SeqCst)).collect()
    }

    fn effects(&self) -> u64 {
        self.effects.load(Ordering::SeqCst)
    }

    async fn release(&self) -> Result<(), CallError> {
        call_om(&*self.client, release(1)).await
    }
}

fn release(sequence: u64) -> ReleaseBlocks {
    let context = WriteContext { session: SessionId(1), sequence, acknowledged: 1 };
    ReleaseBlocks { context, blocks: Vec::new(), loan: None, staged: None }
}

fn create_volume() -> CreateVolume {
    let name = BucketName::new("vol").unwrap();
    CreateVolume { name, owner: UserId("u".to_owned()), quota: Quota::default() }
}

fn status(outcome: Result<(), CallError>) -> Status {
    match outcome {
        Err(CallError::Failed(failure)) => failure.status,
        other => panic!("no failure: {other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn hint_is_followed_and_the_leader_remembered() {
    let follows = vec![PeerBehaviour::Follows(Some(2))];
    let group = group(vec![follows.clone(), follows, vec![PeerBehaviour::Leads(0)]]);
    group.release().await.unwrap();
    assert_eq!(group.calls(), [1, 0, 1]);
    group.release().await.unwrap();
    assert_eq!(group.calls(), [0, 0, 1]);

    // Another peer becomes the leader.
    group.peers[2].set([PeerBehaviour::Follows(Some(1))]);
    group.peers[1].set([PeerBehaviour::Leads(0)]);
    group.release().await.unwrap();
    assert_eq!(group.calls(), [0, 1, 1]);
}

#[tokio::test(start_paused = true)]
async fn lying_hints_lead_to_the_leader_in_the_end() {
    let begin = Instant::now();
    let group = group(vec![
        vec![PeerBehaviour::Follows(Some(1))],
        vec![PeerBehaviour::Follows(Some(0))],
        vec![PeerBehaviour::Follows(Some(7)), PeerBehaviour::Leads(0)],
    ]);

    group.release().await.unwrap();
    assert_eq!(group.calls(), [2, 2, 2]);
    assert!(begin.elapsed() <= PAUSE_FIRST);
}

#[tokio::test(start_paused = true)]
async fn killed_leader_costs_an_election_and_no_failure() {
    let begin = Instant::now();
    for lost in [
        PeerBehaviour::Away,
        PeerBehaviour::Swallows { has_effect: false },
        PeerBehaviour::Swallows { has_effect: true },
    ] {
        let group = group(vec![
            vec![PeerBehaviour::Leads(0)],
            vec![PeerBehaviour::Follows(Some(0))],
            vec![PeerBehaviour::Follows(Some(0))],
        ]);
        group.release().await.unwrap();

        group.peers[0].set([lost]);
        let second = group.peers[1].clone();
        let elected = Instant::now() + Duration::from_secs(2);
        tokio::spawn(async move {
            sleep_until(elected).await;
            second.set([PeerBehaviour::Leads(5)]);
        });

        let called = Instant::now();
        group.release().await.unwrap();
        assert!(called.elapsed() < Duration::from_millis(2300), "{:?}", called.elapsed());

        // From now on the dead peer is asked last.
        let called = Instant::now();
        group.release().await.unwrap();
        assert!(called.elapsed() < Duration::from_millis(10));
    }
    assert!(begin.elapsed() < CALL_DEADLINE);
}

#[tokio::test(start_paused = true)]
async fn dead_follower_is_not_waited_for() {
    let group = group(vec![
        vec![PeerBehaviour::Swallows { has_effect: false }],
        vec![PeerBehaviour::Follows(Some(2))],
        vec![PeerBehaviour::Leads(0)],
    ]);

    let called = Instant::now();
    group.release().await.unwrap();
    assert_eq!(called.elapsed(), HEDGE_DELAY);

    let called = Instant::now();
    group.release().await.unwrap();
    assert_eq!((called.elapsed(), group.calls()), (Duration::ZERO, vec![1, 1, 2]));
}

#[tokio::test(start_paused = true)]
async fn slow_leader_is_waited_for() {
    let follows = vec![PeerBehaviour::Follows(Some(0))];
    let group = group(vec![vec![PeerBehaviour::Leads(5000)], follows.clone(), follows]);
    group.release().await.unwrap();
    assert_eq!((group.effects(), group.calls()[0]), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn nobody_there_is_told_in_time() {
    let group = group(vec![
        vec![PeerBehaviour::Away],
        vec![PeerBehaviour::Away],
        vec![PeerBehaviour::Follows(None)],
    ]);
    let called = Instant::now();
    let failed = status(group.release().await);
    assert!(matches!(failed, Status::Retry | Status::NotLeader));
    assert_eq!(called.elapsed(), CALL_DEADLINE);
    assert!(group.calls().iter().all(|calls| *calls < 200));
}

#[tokio::test(start_paused = true)]
async fn one_peer_with_a_wrong_clock_does_not_speak_for_all() {
    let first = group(vec![vec![PeerBehaviour::Denies], vec![PeerBehaviour::Leads(0)]]);
    first.release().await.unwrap();
    let all = group(vec![vec![PeerBehaviour::Denies], vec![PeerBehaviour::Denies]]);
    assert_eq!(status(all.release().await), Status::Denied);
    assert_eq!(all.calls(), [1, 1]);
}

#[tokio::test(start_paused = true)]
async fn call_without_a_number_is_not_repeated() {
    let group = group(vec![
        vec![PeerBehaviour::Away],
        vec![PeerBehaviour::LosesAnswer(1)],
        vec![PeerBehaviour::Leads(0)],
    ]);
    assert_eq!(status(call_om(&*group.client, create_volume()).await), Status::Unknown);
    assert_eq!((group.effects(), group.calls()), (1, vec![1, 1, 0]));
}

#[tokio::test(start_paused = true)]
async fn leader_that_was_added_later_is_reached() {
    let group = group(vec![vec![PeerBehaviour::Follows(Some(1))], vec![PeerBehaviour::Leads(0)]]);
    let second = group.peers[1].clone();
    let connect = move |peer: &HostPort, _| {
        assert_eq!(*peer, address(1));
        second.clone() as Arc<dyn OmService>
    };
    let known = vec![(address(0), group.peers[0].clone() as Arc<dyn OmService>)];
    let client = OmClient::with_connector(known, Box::new(connect));

    call_om(&*client, release(1)).await.unwrap();
    call_om(&*client, release(2)).await.unwrap();
    assert_eq!(group.calls(), [1, 2]);
}

/// Returns a client that cannot reach the peers in `cut`, although these still reach one another.
fn client_behind_a_cut(group: &FakePeers, cut: Vec<usize>) -> Arc<OmClient> {
    struct UnreachableOm;
    impl OmService for UnreachableOm {
        fn handle(&self, _: OmRequest) -> BoxFuture<'_, Result<OmReply, CallError>> {
            Box::pin(async move { std::future::pending().await })
        }
    }

    let peers = group.peers.clone();
    let index_of = |peer: &HostPort| (0..4).find(|index| address(*index) == *peer).unwrap();
    let connect = move |peer: &HostPort, routing: Routing| -> Arc<dyn OmService> {
        let (index, all) = (index_of(peer), peers.clone());
        match routing {
            _ if cut.contains(&index) => Arc::new(UnreachableOm),
            Routing::Direct => all[index].clone(),
            Routing::Through => {
                let follower = all[index].clone();
                Relay::<dyn OmService>::new(
                    follower,
                    Box::new(move |leader, _| all[index_of(leader)].clone()),
                )
            }
        }
    };

    let known = (0..group.peers.len())
        .map(|index| (address(index), connect(&address(index), Routing::Direct)));
    OmClient::with_connector(known.collect(), Box::new(connect))
}

#[tokio::test(start_paused = true)]
async fn leader_out_of_reach_is_called_through_another_peer() {
    let follows = vec![PeerBehaviour::Follows(Some(0))];
    let group = group(vec![vec![PeerBehaviour::Leads(0)], follows.clone(), follows]);
    let client = client_behind_a_cut(&group, vec![0]);

    for call in 0..10 {
        let called = Instant::now();
        call_om(&*client, release(call)).await.unwrap();
        assert!(called.elapsed() <= HEDGE_DELAY, "{:?}", called.elapsed());
        tokio::time::sleep(SILENT_PEER_TTL / 4).await;
    }

    call_om(&*client, create_volume()).await.unwrap();
    assert_eq!(group.effects(), 11);
}

#[tokio::test(start_paused = true)]
async fn peer_that_was_to_pass_a_call_on_is_found_when_it_leads() {
    // The leader stops; the follower that passes calls on to it is elected.
    let group = group(vec![
        vec![PeerBehaviour::Swallows { has_effect: false }],
        vec![PeerBehaviour::Follows(Some(0))],
        vec![PeerBehaviour::Follows(Some(0))],
    ]);
    let client = client_behind_a_cut(&group, Vec::new());
    let second = group.peers[1].clone();
    tokio::spawn(async move {
        tokio::time::sleep(Duration::from_secs(2)).await;
        second.set([PeerBehaviour::Leads(5)]);
    });

    let called = Instant::now();
    call_om(&*client, release(1)).await.unwrap();
    assert!(called.elapsed() < Duration::from_millis(2300), "{:?}", called.elapsed());
}

#[tokio::test(start_paused = true)]
async fn learned_member_is_asked_when_the_others_are_gone() {
    let group = group(vec![vec![PeerBehaviour::Away], vec![PeerBehaviour::Leads(0)]]);
    let second = group.peers[1].clone();
    let connect = move |_: &HostPort, _| second.clone() as Arc<dyn OmService>;
    let known = vec![(address(0), group.peers[0].clone() as Arc<dyn OmService>)];
    let client = OmClient::with_connector(known, Box::new(connect));

    client.learn(&address(1));
    client.learn(&address(1));
    call_om(&*client, release(1)).await.unwrap();
    assert_eq!(group.calls()[1], 1);

    // A client of a sole peer learns no others.
    OmClient::sole(group.peers[0].clone()).learn(&address(1));
}

#[tokio::test(start_paused = true)]
async fn leader_is_followed_after_more_replacements_than_peers_are_known() {
    const LAST: usize = 3 * PEERS_MAX;
    // The peers lead one after the other. Each is replaced and never comes back.
    let leader = Arc::new(Mutex::new(0));
    struct ReplacedOm(usize, Arc<Mutex<usize>>);
    impl OmService for ReplacedOm {
        fn handle(&self, _: OmRequest) -> BoxFuture<'_, Result<OmReply, CallError>> {
            Box::pin(async move {
                let leader = *self.1.lock();
                if self.0 == leader {
                    return Ok(OmReply::ReleaseBlocks(()));
                }
                // The previous leader still names the current one. Older ones are gone.
                Err(match self.0 + 1 == leader {
                    true => Failure::not_leader(Some(address(leader))).into(),
                    false => Failure::new(Status::Retry, "connection refused").into(),
                })
            })
        }
    }

    let connect = {
        let leader = leader.clone();
        move |peer: &HostPort, _| {
            let index = (0..=LAST).find(|index| address(*index) == *peer).unwrap();
            Arc::new(ReplacedOm(index, leader.clone())) as Arc<dyn OmService>
        }
    };
    let client = OmClient::with_connector(
        vec![(address(0), connect(&address(0), Routing::Direct))],
        Box::new(connect),
    );

    for next in 1..=LAST {
        *leader.lock() = next;
        call_om(&*client, release(next as u64)).await.unwrap();
        assert!(client.peers.count() <= PEERS_MAX);
        // Only current members are named.
        client.learn(&address(next));
        tokio::time::sleep(MEMBER_TTL / 4).await;
    }
}

#[tokio::test(start_paused = true)]
async fn session_that_ended_after_a_lost_answer_leaves_the_outcome_unknown() {
    let group = group(vec![vec![
        PeerBehaviour::Leads(0),
        PeerBehaviour::LosesAnswer(1),
        PeerBehaviour::SessionEnded,
    ]]);
    let session = Session::open(group.client.clone()).await.unwrap();
    let outcome = session.command(|context| ReleaseBlocks { context, ..release(1) }).await;
    assert_eq!(status(outcome), Status::Unknown);
    // One call opened the session and two tried the command. No other session was opened.
    assert_eq!(group.calls(), [3]);
}

fn behaviours() -> impl Strategy<Value = Vec<PeerBehaviour>> {
    let behaviour = prop_oneof![
        4 => (0u64..3000).prop_map(PeerBehaviour::Leads),
        4 => prop::option::of(0usize..4).prop_map(PeerBehaviour::Follows),
        3 => Just(PeerBehaviour::Away),
        3 => (0u64..3000).prop_map(PeerBehaviour::LosesAnswer),
        2 => any::<bool>().prop_map(|has_effect| PeerBehaviour::Swallows { has_effect }),
        1 => Just(PeerBehaviour::SessionEnded),
        1 => Just(PeerBehaviour::Denies),
    ];
    prop::collection::vec(behaviour, 1..6)
}

proptest! {
    /// Whatever the peers do, a call without a number takes effect at most once, and only `Unknown`
    /// leaves open whether it did.
    #[test]
    fn effects_agree_with_what_the_caller_is_told(
        peers in prop::collection::vec(behaviours(), 1..4),
        is_numbered: bool,
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build();
        runtime.unwrap().block_on(async {
            let group = group(peers);
            let called = Instant::now();
            let outcome = if is_numbered {
                group.release().await
            } else {
                call_om(&*group.client, create_volume()).await
            };

            let effects = group.effects();
            if !is_numbered {
                prop_assert!(effects <= 1, "{effects} effects");
            } else {
                prop_assert!(called.elapsed() <= CALL_DEADLINE);
            }
            match outcome {
                Ok(()) => prop_assert!(effects >= 1),
                Err(CallError::Failed(failure)) if failure.status == Status::Unknown => {}
                Err(error) => {
                    prop_assert_eq!(effects, 0, "{} is said to have had no effect", error);
                }
            }
            Ok(())
        })?;
    }
}

#[test]
fn the_call_that_every_replica_answers_has_its_name() {
    use wire::cluster::group::GetGroup;
    assert_eq!(OmRequest::GetGroup(GetGroup {}).name(), ANSWERED_BY_ALL);
    assert_eq!(ScmRequest::GetGroup(GetGroup {}).name(), ANSWERED_BY_ALL);
}
