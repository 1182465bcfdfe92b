//! Writes to datanodes of which some hang, refuse, break off in the middle of a block or answer late.
//!
//! In every case, a committed block is whole on every member of its container. And if only one
//! datanode is gone, no write fails or takes three seconds.

use std::time::Duration;

use futures_util::future::join_all;
use proptest::prelude::*;
use tokio::time::sleep;
use wire::status::Status;
use wire::storage::block::BlockEntry;
use wire::storage::block::Replication::{One, Three};

use crate::cluster::{Cluster, LOAN_IDS, Mode, on_paused_clock, pattern};

const SMALL: usize = 10_000;
const ONE_BLOCK: usize = 1 << 20;
const LONG: usize = 5 << 20;
const LENGTHS: [usize; 3] = [SMALL, ONE_BLOCK, LONG];
const SECONDS: fn(u64) -> Duration = Duration::from_secs;
const MILLIS: fn(u64) -> Duration = Duration::from_millis;

/// Returns the least number of members that the containers of these blocks have.
fn width(cluster: &Cluster, entries: &[BlockEntry]) -> usize {
    let containers = &cluster.om.state.lock().containers;
    entries.iter().map(|entry| containers[&entry.block.container].members.len()).min().unwrap()
}

/// Writes a body that must succeed. Returns its least number of replicas, and how long it took.
async fn put(cluster: &Cluster, length: usize) -> (usize, Duration) {
    let (outcome, took) = cluster.put(Three, &pattern(length)).await;
    let modes: Vec<Mode> = cluster.nodes.iter().map(|node| *node.mode.lock()).collect();
    (width(cluster, &outcome.unwrap_or_else(|it| panic!("{modes:?} {length}: {it}"))), took)
}

#[tokio::test(start_paused = true)]
async fn one_of_three_gone_costs_two_seconds_once() {
    for mode in [
        Mode::Hangs,
        Mode::HangsAfter(1),
        Mode::Dead,
        Mode::DiesAfter(0),
        Mode::AcksAfter(SECONDS(60)),
        Mode::WrongDigest,
        Mode::Refuses(Status::Internal),
        Mode::Refuses(Status::NotReady),
    ] {
        for length in LENGTHS {
            let cluster = Cluster::of(3).await;
            cluster.nodes[1].set(mode);

            let (replicas, took) = put(&cluster, length).await;
            assert!(
                replicas == 2 && (SECONDS(2)..SECONDS(3)).contains(&took),
                "{mode:?}: {took:?}"
            );
            for pause in [0, 5, 100] {
                let (_, took) = put(&cluster, length).await;
                assert!(took < MILLIS(100), "{mode:?} {length} before {pause} s: {took:?}");
                sleep(SECONDS(pause)).await;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_container_rests_while_a_member_hangs_and_is_used_again() {
    let cluster = Cluster::of(3).await;
    let container =
        async || cluster.put(Three, &pattern(SMALL)).await.0.unwrap()[0].block.container;
    let first = container().await;

    let mut pairs = Vec::new();
    for _ in 0..3 {
        cluster.nodes[2].set(Mode::Hangs);
        pairs.push(container().await);
        cluster.nodes[2].set(Mode::Healthy);
        sleep(SECONDS(1)).await;
        assert_eq!(container().await, first);
    }
    assert!(pairs.iter().all(|pair| *pair == pairs[0] && *pair != first), "{pairs:?}");
}

#[tokio::test(start_paused = true)]
async fn a_short_stall_or_a_long_queue_costs_no_replica() {
    for mode in [Mode::AcksAfter(MILLIS(1700)), Mode::Slow(MILLIS(900)), Mode::Busy(SECONDS(20))] {
        for length in LENGTHS {
            let cluster = Cluster::of(3).await;
            cluster.nodes[1].set(mode);
            assert_eq!(put(&cluster, length).await.0, 3, "{mode:?} {length}");
            assert_eq!(cluster.om.state.lock().containers.len(), 1);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_first_attempt_wins_if_it_is_complete_first() {
    let cluster = Cluster::of(6).await;
    let first = cluster.put(Three, &pattern(SMALL)).await.0.unwrap()[0];
    for node in &cluster.nodes {
        node.set(if node.has(&first) {
            Mode::AcksAfter(SECONDS(3))
        } else {
            Mode::Busy(SECONDS(20))
        });
    }

    let (outcome, took) = cluster.put(Three, &pattern(SMALL)).await;
    assert_eq!((outcome.unwrap()[0].block.container, took.as_secs()), (first.block.container, 3));
    sleep(SECONDS(1)).await;
    let released = &cluster.om.state.lock().released;
    assert!(released.len() == 1 && released.iter().all(|id| id.container != first.block.container));
}

#[tokio::test(start_paused = true)]
async fn nodes_that_return_from_a_pause_one_after_the_other_keep_three_replicas() {
    for (mode, pause) in [(Mode::Hangs, 2), (Mode::Hangs, 12), (Mode::Dead, 12)] {
        let cluster = Cluster::of(3).await;
        cluster.nodes[1..].iter().for_each(|node| node.set(mode));
        let returning = async {
            sleep(SECONDS(pause)).await;
            cluster.nodes[1].set(Mode::Healthy);
            sleep(MILLIS(400)).await;
            cluster.nodes[2].set(Mode::Healthy);
        };

        // The first calls never return, like those on connections that back off.
        let ((replicas, took), ()) = tokio::join!(put(&cluster, ONE_BLOCK), returning);
        assert!(replicas == 3 && took < SECONDS(pause + 3), "{mode:?}: {replicas} in {took:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_writer_that_is_short_of_cpu_blames_nobody() {
    let cluster = Cluster::of(3).await;
    cluster.nodes[1].set(Mode::Busy(SECONDS(20)));

    // This task takes 100 ms of each round of the scheduler, so a probe takes a second.
    let hog = tokio::spawn(async {
        loop {
            tokio::time::advance(MILLIS(100)).await;
        }
    });
    assert_eq!(put(&cluster, LONG).await.0, 3);
    hog.abort();
}

#[tokio::test(start_paused = true)]
async fn a_writer_that_stood_still_blames_nobody() {
    let cluster = Cluster::of(3).await;
    cluster.nodes[0].set(Mode::Busy(SECONDS(41)));
    let stopped = async {
        sleep(MILLIS(300)).await;
        // This process is stopped, as by SIGSTOP.
        tokio::time::advance(SECONDS(40)).await;
    };
    let ((replicas, _), ()) = tokio::join!(put(&cluster, SMALL), stopped);
    assert_eq!(replicas, 3);
}

#[tokio::test(start_paused = true)]
async fn a_block_that_a_working_disk_never_completes_goes_elsewhere() {
    let cluster = Cluster::of(3).await;
    cluster.nodes[1].set(Mode::Busy(SECONDS(3600)));
    let (_, took) = put(&cluster, SMALL).await;
    assert!(SECONDS(30) < took && took < SECONDS(35), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn a_disk_that_has_slowed_is_avoided_unless_its_peers_have_too() {
    for length in LENGTHS {
        let cluster = Cluster::of(3).await;
        cluster.nodes[1].set(Mode::Sick(SECONDS(20)));
        let (_, took) = put(&cluster, length).await;
        assert!(took < SECONDS(3), "{length}: {took:?}");

        let cluster = Cluster::of(3).await;
        cluster.nodes.iter().for_each(|node| node.set(Mode::Sick(SECONDS(1))));
        cluster.nodes[1].set(Mode::Sick(SECONDS(20)));
        assert_eq!(put(&cluster, length).await.0, 3, "{length}");
    }
}

#[tokio::test(start_paused = true)]
async fn long_blocks_use_all_datanodes_and_short_ones_share_a_container() {
    for (length, writers, datanodes_used) in [(SMALL, 30, 3), (2 << 20, 1, 3), (2 << 20, 6, 9)] {
        let cluster = Cluster::of(9).await;
        cluster.nodes.iter().for_each(|node| node.set(Mode::Busy(SECONDS(1))));
        put(&cluster, length).await;
        join_all((0..writers).map(|_| put(&cluster, length))).await;

        let used = cluster.nodes.iter().filter(|node| !node.blocks.lock().is_empty()).count();
        assert_eq!(used, datanodes_used, "{writers} writers of {length} bytes");
    }
}

#[tokio::test(start_paused = true)]
async fn a_writer_does_not_try_each_of_many_closed_containers() {
    let cluster = Cluster::of(30).await;
    cluster.nodes.iter().for_each(|node| node.set(Mode::Busy(SECONDS(1))));
    put(&cluster, ONE_BLOCK).await;
    join_all((0..10).map(|_| put(&cluster, ONE_BLOCK))).await;

    {
        let containers = &mut cluster.om.state.lock().containers;
        assert_eq!(containers.len(), 10);
        containers.values_mut().for_each(|container| container.is_open = false);
        cluster.nodes.iter().for_each(|node| node.closed.lock().extend(containers.keys()));
    }
    assert!(put(&cluster, SMALL).await.1 < MILLIS(1500));
}

#[tokio::test(start_paused = true)]
async fn three_replicas_elsewhere_need_no_lasting_suspicion() {
    for (mode, limit) in [(Mode::Hangs, 1750), (Mode::Dead, 100), (Mode::DiesAfter(1), 100)] {
        let cluster = Cluster::of(4).await;
        let first = cluster.put(Three, &pattern(SMALL)).await.0.unwrap()[0];
        cluster.nodes.iter().find(|node| node.has(&first)).unwrap().set(mode);

        let (replicas, took) = put(&cluster, LONG).await;
        assert!(replicas == 3 && took <= MILLIS(limit), "{mode:?}: {replicas} in {took:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn later_blocks_avoid_a_datanode_that_cannot_be_reached() {
    for missing in 0..4 {
        let cluster = Cluster::without(4, missing).await;
        let stored = || cluster.nodes.iter().map(|node| node.blocks.lock().len()).sum::<usize>();
        put(&cluster, SMALL).await;

        let before = stored();
        put(&cluster, SMALL).await;
        assert_eq!(stored() - before, 3, "the block is written once");
    }
}

#[tokio::test(start_paused = true)]
async fn a_container_that_closes_under_a_block_is_left_at_once_and_nobody_is_blamed() {
    for length in LENGTHS {
        let cluster = Cluster::of(3).await;
        let closing = cluster.put(Three, &pattern(SMALL)).await.0.unwrap()[0].block;
        cluster.nodes[0].closed.lock().insert(closing.container);

        let (replicas, took) = put(&cluster, length).await;
        assert!(replicas == 3 && took < SECONDS(1), "{length}: {replicas} in {took:?}");

        sleep(SECONDS(1)).await;
        let state = cluster.om.state.lock();
        let returned = state.released.iter().filter(|id| id.container == closing.container).count();
        assert!(!state.released.contains(&closing));
        assert_eq!((returned + 1) % usize::from(LOAN_IDS), 0, "all other ids there are returned");
    }
}

#[tokio::test(start_paused = true)]
async fn a_datanode_that_has_just_started_is_waited_for() {
    for length in LENGTHS {
        let cluster = Cluster::of(3).await;
        cluster.nodes[1].set(Mode::Refuses(Status::NotReady));
        let starting = async {
            sleep(MILLIS(600)).await;
            cluster.nodes[1].set(Mode::Healthy);
        };

        let ((replicas, took), ()) = tokio::join!(put(&cluster, length), starting);
        assert!(replicas == 3 && took < SECONDS(2), "{length}: {replicas} in {took:?}");
        assert_eq!(cluster.om.state.lock().containers.len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_pipeline_of_two_that_loses_one_is_left_even_if_another_takes_a_while() {
    for mode in [Mode::Dead, Mode::Hangs, Mode::DiesAfter(0)] {
        for length in LENGTHS {
            let cluster = Cluster::of(4).await;
            cluster.om.state.lock().out.extend([cluster.nodes[2].id, cluster.nodes[3].id]);
            assert_eq!(put(&cluster, SMALL).await.0, 2);

            // SCM learns only a second later that the other nodes are back.
            cluster.nodes[0].set(mode);
            let returning = async {
                sleep(SECONDS(1)).await;
                cluster.om.state.lock().out.clear();
            };
            let ((_, took), ()) = tokio::join!(put(&cluster, length), returning);
            assert!(took < SECONDS(3), "{mode:?} {length}: {took:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_datanode_is_avoided_but_never_costs_a_replica() {
    for length in LENGTHS {
        // OM does not know that the disk is full.
        let cluster = Cluster::of(4).await;
        cluster.nodes[1].set(Mode::Refuses(Status::DiskFull));
        for _ in 0..4 {
            let (replicas, took) = put(&cluster, length).await;
            assert!(replicas == 3 && took < SECONDS(1), "{length}: {replicas} in {took:?}");
        }

        let cluster = Cluster::of(3).await;
        cluster.nodes[1].set(Mode::Refuses(Status::DiskFull));
        for _ in 0..3 {
            let (outcome, took) = cluster.put(Three, &pattern(length)).await;
            assert_eq!((outcome.unwrap_err().status, took.as_secs()), (Status::DiskFull, 0));
        }
        cluster.nodes[1].set(Mode::Healthy);
        put(&cluster, length).await;
    }
}

#[tokio::test(start_paused = true)]
async fn two_of_three_gone_is_an_error_after_30_seconds_and_all_ids_go_back() {
    for mode in [Mode::Hangs, Mode::Dead] {
        for length in LENGTHS {
            let cluster = Cluster::of(3).await;
            cluster.nodes[1..].iter().for_each(|node| node.set(mode));
            let (outcome, took) = cluster.put(Three, &pattern(length)).await;
            assert_eq!(outcome.unwrap_err().status, Status::Retry);
            assert!((SECONDS(30)..SECONDS(33)).contains(&took), "{mode:?}: {took:?}");

            sleep(SECONDS(1)).await;
            let (stored, state) = (cluster.nodes[0].blocks.lock(), cluster.om.state.lock());
            assert!(!stored.is_empty() && stored.keys().all(|id| state.released.contains(id)));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn disks_that_stall_are_waited_for_where_nothing_else_can_be_done() {
    for (count, replication) in [(1, One), (3, Three)] {
        let cluster = Cluster::of(count).await;
        cluster.nodes.iter().for_each(|node| node.set(Mode::AcksAfter(SECONDS(12))));
        for length in LENGTHS {
            let entries = cluster.put(replication, &pattern(length)).await.0.unwrap();
            assert_eq!(width(&cluster, &entries), count);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn one_replica_goes_to_another_node() {
    for mode in [Mode::Hangs, Mode::Dead] {
        for length in LENGTHS {
            let cluster = Cluster::of(2).await;
            let first = cluster.put(One, &pattern(SMALL)).await.0.unwrap()[0];
            cluster.nodes.iter().find(|node| node.has(&first)).unwrap().set(mode);

            let (outcome, took) = cluster.put(One, &pattern(length)).await;
            outcome.unwrap_or_else(|failure| panic!("{mode:?} {length}: {failure}"));
            assert!(took < SECONDS(2));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_coded_block_gets_replicas_if_a_shard_is_suspected() {
    for (mode, members) in [(Mode::Healthy, 6), (Mode::Hangs, 3), (Mode::Dead, 3)] {
        let cluster = Cluster::of(6).await;
        cluster.om.state.lock().code = Some("rs-4-2".parse().unwrap());
        cluster.nodes[2].set(mode);
        let (width, took) = put(&cluster, LONG).await;
        assert!(width == members && took < SECONDS(2), "{mode:?}: {width} in {took:?}");
    }
}

fn mode() -> impl Strategy<Value = Mode> {
    prop_oneof![
        Just(Mode::Healthy),
        Just(Mode::Hangs),
        (0..6usize).prop_map(Mode::HangsAfter),
        Just(Mode::Dead),
        (0..6usize).prop_map(Mode::DiesAfter),
        (0..2500u64).prop_map(|ms| Mode::AcksAfter(MILLIS(ms))),
        (0..1500u64).prop_map(|ms| Mode::Slow(MILLIS(ms))),
        Just(Mode::Refuses(Status::Refused)),
        Just(Mode::Refuses(Status::Internal)),
        Just(Mode::WrongDigest),
    ]
}

/// Returns when bodies are written, in milliseconds, and their lengths.
fn puts() -> impl Strategy<Value = Vec<(u64, usize)>> {
    let length = prop::sample::select(vec![100, 70_000, 700_000, 4_400_000]);
    prop::collection::vec((0..8000u64, length), 1..8)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, ..ProptestConfig::default() })]

    /// Whatever the nodes do, `Cluster::put` finds a committed block whole on every member.
    #[test]
    fn committed_blocks_are_on_every_member(
        count in 3..6usize,
        changes in prop::collection::vec((0..8000u64, 0..5usize, mode()), 0..8),
        puts in puts(),
    ) {
        on_paused_clock(async {
            let cluster = Cluster::of(count).await;
            let faults = changes.iter().map(async |(at_ms, node, mode)| {
                sleep(MILLIS(*at_ms)).await;
                cluster.nodes[node % count].set(*mode);
            });
            let writes = puts.iter().map(async |(at_ms, length)| {
                sleep(MILLIS(*at_ms)).await;
                cluster.put(Three, &pattern(*length)).await.0
            });

            let (_, outcomes) = tokio::join!(join_all(faults), join_all(writes));
            for failure in outcomes.into_iter().filter_map(Result::err) {
                assert_eq!(failure.status, Status::Retry, "{failure}");
            }
        });
    }

    /// If one node of three fails in any way except by refusing, every write succeeds within three
    /// seconds.
    #[test]
    fn one_bad_node_of_three_fails_nothing(
        node in 0..3usize,
        at_ms in 0..3000u64,
        bad in mode().prop_filter("a failure", |mode| !matches!(
            mode,
            Mode::Refuses(Status::Refused) | Mode::Slow(_) | Mode::AcksAfter(_)
        )),
        puts in puts(),
    ) {
        on_paused_clock(async {
            let cluster = Cluster::of(3).await;
            let fault = async {
                sleep(MILLIS(at_ms)).await;
                cluster.nodes[node].set(bad);
            };
            let writes = puts.iter().map(async |(at_ms, length)| {
                sleep(MILLIS(*at_ms)).await;
                let (_, took) = put(&cluster, *length).await;
                assert!(took < SECONDS(3), "{bad:?}: {took:?}");
            });
            tokio::join!(fault, join_all(writes));
        });
    }
}
