//! The datanode's service as its callers see it: writes, reads, refusals, deletions, restarts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use parking_lot::Mutex;
use rpc::service::DatanodeService;
use wire::ids::{ContainerId, LocalId};
use wire::scm::{CheckBlocks, DatanodeAction};
use wire::status::Status;
use wire::storage::block::{BlockOperation, BlockToken, Replication};
use wire::storage::chunk::ChunkRun;

use crate::harness::{TestDatanode, pattern, simulated};

#[tokio::test]
async fn what_was_written_is_read_in_any_range() {
    let node = TestDatanode::new().await;
    for (local, length) in
        [(1, 1), (2, 4096), (3, 65_536), (4, 70_000), (5, 300_000), (6, 3_000_000)]
    {
        let data = pattern(local, length);
        let entry = node.write(1, local, &data).await.unwrap();
        for (from, to) in
            [(0, length), (length - 1, length), (length / 3, length / 3 + 1), (length / 2, length)]
        {
            let got = node.read(&entry, from as u64, (to - from) as u64).await.unwrap();
            assert!(got == data[from..to], "block {local}, bytes {from} to {to}");
        }
    }
}

/// Keeps counters, and nothing else.
#[derive(Default)]
struct Counters(Mutex<BTreeMap<String, Arc<AtomicU64>>>);

impl Counters {
    fn get(&self, name: &str) -> u64 {
        self.0.lock().get(name).map_or(0, |count| count.load(Ordering::SeqCst))
    }
}

impl Recorder for Counters {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        Counter::from_arc(self.0.lock().entry(key.name().to_owned()).or_default().clone())
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}

#[test]
fn reads_of_clients_are_counted_by_block_and_copies_are_not() {
    let counters = Counters::default();
    let counted = || {
        (
            counters.get("datanode_blocks_read_total"),
            counters.get("datanode_block_read_bytes_total"),
        )
    };

    metrics::with_local_recorder(&counters, || {
        simulated(1, async {
            let node = TestDatanode::new().await;
            let (long, short) = (pattern(1, 3 << 20), pattern(2, 100));
            let long = node.write(1, 1, &long).await.unwrap();
            let short = node.write(1, 2, &short).await.unwrap();

            node.read(&long, 0, 3 << 20).await.unwrap();
            assert_eq!(counted(), (1, 3 << 20));
            node.read(&short, 0, 100).await.unwrap();
            assert_eq!(counted(), (2, (3 << 20) + 100));

            node.command(1, DatanodeAction::Close).await;
            node.until(|node| node.report_of(1).unwrap().is_sealed).await;
            node.fetch(1).await.unwrap();
            assert_eq!(counted(), (2, (3 << 20) + 100));
        });
    });
}

#[tokio::test]
async fn streamed_blocks_come_back() {
    let node = TestDatanode::new().await;
    let lengths = [1, 65_535, 65_536, 1 << 20, (1 << 20) + 4095, 5_000_000, (9 << 20) + 1];
    for (local, length) in (100..).zip(lengths) {
        let data = pattern(local, length);
        let entry = node.stream(1, local, &data).await.unwrap();
        assert!(node.read(&entry, 0, length as u64).await.unwrap() == data, "{length}");
    }
}

#[tokio::test]
async fn blocks_survive_orderly_and_sudden_ends() {
    let mut node = TestDatanode::new().await;
    let mut entries = Vec::new();
    for local in 0..50 {
        let data = pattern(local, 100 + local as usize * 3000);
        entries.push((node.write(1, local, &data).await.unwrap(), data));
    }

    for is_orderly in [true, false, false, true] {
        node.restart(is_orderly).await;
        for (entry, data) in &entries {
            assert!(node.read(entry, 0, data.len() as u64).await.unwrap() == *data);
        }
        let replicas = node.datanode.report().1;
        assert_eq!(replicas.len(), 1);
        assert_eq!(replicas[0].block_count, 50);
        assert!(!replicas[0].is_unhealthy);
    }

    assert!(node.datanode.report().1[0].is_sealed, "a crash seals");
    let refused = node.write(1, 1000, b"late").await.unwrap_err();
    assert_eq!(refused.status, Status::Refused);
}

#[tokio::test]
async fn an_orderly_restart_goes_on_writing() {
    let mut node = TestDatanode::new().await;
    node.write(1, 1, b"one").await.unwrap();
    node.restart(true).await;
    let entry = node.write(1, 2, b"two").await.unwrap();
    assert_eq!(node.read(&entry, 0, 3).await.unwrap(), b"two");
    assert_eq!(node.datanode.report().1[0].block_count, 2);
}

#[tokio::test]
async fn an_id_is_written_once() {
    let node = TestDatanode::new().await;
    let first = node.write(1, 7, b"the first").await.unwrap();
    assert_eq!(
        node.write(1, 7, b"the first").await.unwrap(),
        first,
        "a repeat is answered as before"
    );
    assert_eq!(node.stream(1, 7, b"the first").await.unwrap(), first);
    assert_eq!(node.write(1, 7, b"the other").await.unwrap_err().status, Status::Refused);
    assert_eq!(node.stream(1, 7, b"the other").await.unwrap_err().status, Status::Refused);
    assert_eq!(node.read(&first, 0, 9).await.unwrap(), b"the first");
}

#[tokio::test]
async fn of_concurrent_writes_of_an_id_one_wins() {
    let node = TestDatanode::new().await;

    let mut tasks = Vec::new();
    for writer in 0..8u8 {
        let node = node.clone();
        tasks.push(tokio::spawn(async move { node.write(1, 3, &[writer; 5000]).await }));
    }
    let mut won = Vec::new();
    for task in tasks {
        won.extend(task.await.unwrap());
    }

    assert_eq!(won.len(), 1);
    let bytes = node.read(&won[0], 0, 5000).await.unwrap();
    assert!(bytes.iter().all(|byte| *byte == bytes[0]));
}

#[tokio::test]
async fn tokens_are_asked_for() {
    let node = TestDatanode::new().await;
    let entry = node.write(1, 1, b"bytes").await.unwrap();
    let run = || ChunkRun::new(Bytes::from_static(b"bytes"));
    let good = node.write_request(1, 2, 5);

    let mut forged = good.clone();
    forged.token.claim.count += 1;
    let mut foreign = good.clone();
    foreign.block.container.0 = 2;
    let mut long = good.clone();
    long.length = 1 << 40;
    let mut reads = good.clone();
    reads.token.claim.operation = BlockOperation::Read;
    reads.token = BlockToken::sign(reads.token.claim, &node.key());
    let mut late = good.clone();
    late.token.claim.expires_ms = 1;
    late.token = BlockToken::sign(late.token.claim, &node.key());
    for request in [forged, foreign, long, reads, late] {
        let failure = node.datanode.write_small_block(request, run()).await.unwrap_err();
        assert_eq!(failure.status, Status::Denied, "{failure}");
    }
    let mut young = node.key();
    young.id += 1;
    let mut signed_by_young = good.clone();
    signed_by_young.token = BlockToken::sign(signed_by_young.token.claim, &young);
    let failure = node.datanode.write_small_block(signed_by_young, run()).await.unwrap_err();
    assert_eq!(failure.status, Status::NotReady, "a key that is not known yet");
    let mut read = node.read_request(&entry, 0, 5);
    read.token = good.token.clone();
    assert_eq!(node.datanode.read_block(read).await.err().unwrap().status, Status::Denied);
    node.datanode.write_small_block(good, run()).await.unwrap();
}

#[tokio::test]
async fn damaged_short_and_long_bodies_leave_nothing() {
    let node = TestDatanode::new().await;
    let mut damaged = ChunkRun::new(Bytes::from(vec![1; 100_000]));
    damaged.crcs[1] ^= 1;
    let request = node.write_request(1, 1, 100_000);
    let failure =
        node.datanode.write_small_block(request.clone(), damaged.clone()).await.unwrap_err();
    assert_eq!(failure.status, Status::Corrupt);

    let body = Box::pin(futures_util::stream::iter([Ok(damaged)]));
    assert_eq!(node.datanode.write_block(request, body).await.unwrap_err().status, Status::Corrupt);

    let run = ChunkRun::new(Bytes::from(vec![1; 100]));
    for length in [0, 99, 101] {
        let request = node.write_request(1, 1, length);
        let failure =
            node.datanode.write_small_block(request.clone(), run.clone()).await.unwrap_err();
        assert_eq!(failure.status, Status::Invalid);
        let body = Box::pin(futures_util::stream::iter([Ok(run.clone())]));
        assert_eq!(
            node.datanode.write_block(request, body).await.unwrap_err().status,
            Status::Invalid
        );
    }
    // The id can still be written, and nothing of the failed writes is counted.
    let entry = node.write(1, 1, b"good").await.unwrap();
    assert_eq!(node.read(&entry, 0, 4).await.unwrap(), b"good");
    assert_eq!(node.datanode.report().1[0].used_bytes, 4);
    assert_eq!(node.datanode.report().1[0].block_count, 1);
}

#[tokio::test]
async fn a_body_that_breaks_ends_the_write() {
    let node = TestDatanode::new().await;
    let broken = wire::status::Failure::new(Status::Unknown, "the client went away");
    let runs = [Ok(ChunkRun::new(Bytes::from(vec![1; 65_536]))), Err(broken.clone())];
    let request = node.write_request(1, 1, 200_000);
    let body = Box::pin(futures_util::stream::iter(runs));
    assert_eq!(node.datanode.write_block(request, body).await.unwrap_err(), broken);
    let entry = node.write(1, 1, b"again").await.unwrap();
    assert_eq!(node.read(&entry, 0, 5).await.unwrap(), b"again");
}

#[tokio::test]
async fn damage_is_an_error_and_is_reported() {
    let node = TestDatanode::new().await;
    let small = node.write(1, 1, &pattern(1, 5000)).await.unwrap();
    let large = node.write(1, 2, &pattern(2, 400_000)).await.unwrap();
    let name = "0000000000000001.container";
    let bytes = node.disk.contents(name).unwrap();
    let small_at = crate::harness::position_of(&bytes, &pattern(1, 5000)[..64]);
    let large_at = crate::harness::position_of(&bytes, &pattern(2, 400_000)[..64]);
    node.disk.damage(name, small_at + 10, &[0xff ^ bytes[small_at as usize + 10]]);
    let third_chunk = large_at + 2 * 65_536 + 5;
    node.disk.damage(name, third_chunk, &[0xff ^ bytes[third_chunk as usize]]);

    assert_eq!(node.read(&small, 0, 10).await.unwrap_err().status, Status::Corrupt);
    assert_eq!(node.read(&large, 0, 400_000).await.unwrap_err().status, Status::Corrupt);
    assert!(
        node.read(&large, 0, 65_536).await.unwrap() == pattern(2, 400_000)[..65_536],
        "whole chunks are served"
    );
    assert!(node.datanode.report().1[0].is_unhealthy);
    let mut wrong = large;
    wrong.digest.0 ^= 1;
    assert_eq!(node.read(&wrong, 0, 1).await.unwrap_err().status, Status::Corrupt);
}

#[tokio::test]
async fn blocks_that_cannot_be_read_are_reported_until_they_are_deleted() {
    let mut node = TestDatanode::new().await;
    node.write(1, 1, &pattern(1, 5000)).await.unwrap();
    let damaged = node.write(1, 2, &pattern(2, 5000)).await.unwrap();
    let check = |live: &[(u64, u32)]| {
        let live = live.iter().map(|(first, count)| (LocalId(*first), *count)).collect();
        DatanodeAction::CheckBlocks(CheckBlocks {
            container: ContainerId(1),
            first: LocalId(0),
            last: LocalId(u64::MAX),
            live,
        })
    };
    let reported = |node: &TestDatanode, blocks: &[u64]| {
        let report = node.report_of(1).unwrap();
        report.unreadable == blocks.iter().copied().map(LocalId).collect::<Vec<_>>()
    };
    // OM lists block 4 as live, but it is not here. That alone is not damage.
    node.command(1, check(&[(1, 2), (4, 1)])).await;
    node.until(|node| reported(node, &[4])).await;
    assert!(!node.report_of(1).unwrap().is_unhealthy);

    let name = "0000000000000001.container";
    let at =
        crate::harness::position_of(&node.disk.contents(name).unwrap(), &pattern(2, 5000)[..64]);
    node.disk.damage(name, at, &[0xff ^ pattern(2, 1)[0]]);
    assert_eq!(node.read(&damaged, 0, 10).await.unwrap_err().status, Status::Corrupt);
    assert!(reported(&node, &[2, 4]) && node.report_of(1).unwrap().is_unhealthy);
    node.restart(true).await;
    assert!(
        reported(&node, &[2, 4]) && node.report_of(1).unwrap().is_unhealthy,
        "it is remembered"
    );

    // Block 4 is no longer live. Block 2 is, and it is still damaged.
    node.command(1, check(&[(1, 2)])).await;
    node.until(|node| reported(node, &[2])).await;
    node.command(
        1,
        DatanodeAction::DeleteBlocks { transaction: 1, blocks: vec![LocalId(2)], purged: 0 },
    )
    .await;
    node.until(|node| reported(node, &[])).await;
    assert!(!node.report_of(1).unwrap().is_unhealthy, "what is left is whole");
}

#[tokio::test]
async fn blocks_that_a_list_leaves_out_are_reported_and_kept() {
    let mut node = TestDatanode::new().await;
    let unlisted = node.write(1, 2, &pattern(2, 100)).await.unwrap();
    for local in [1, 3, 9] {
        node.write(1, local, &pattern(local, 100)).await.unwrap();
    }
    // These are in the index after the restart, and the next one is only in memory.
    node.restart(true).await;
    node.write(1, 4, &pattern(4, 100)).await.unwrap();

    let (first, last, live) = (LocalId(2), LocalId(8), vec![(LocalId(3), 1)]);
    let check = CheckBlocks { container: ContainerId(1), first, last, live };
    node.command(1, DatanodeAction::CheckBlocks(check)).await;
    let answer = |node: &TestDatanode| {
        node.scm.requests.lock().iter().find_map(|request| match request {
            wire::scm::ScmRequest::UnlistedBlocks(page) => Some(page.clone()),
            _ => None,
        })
    };
    node.until(|node| answer(node).is_some()).await;

    let page = answer(&node).unwrap();
    assert_eq!((page.blocks, page.is_last), (vec![LocalId(2), LocalId(4)], true));
    assert!(node.read(&unlisted, 0, 100).await.unwrap() == pattern(2, 100));
}

#[tokio::test]
async fn a_full_container_refuses_and_says_so() {
    let node = TestDatanode::with(|config| config.container_bytes_max = 1 << 20).await;
    let mut written = 0;
    let failure = loop {
        match node.write(1, written, &[7; 100_000]).await {
            Ok(_) => written += 1,
            Err(failure) => break failure,
        }
    };

    assert_eq!(failure.status, Status::Refused);
    assert_eq!(written, 10);
    assert!(node.datanode.report().1[0].written_bytes >= 1 << 20);
    node.write(2, 0, &[7; 2_000_000]).await.expect("the first block of a container always fits");
}

#[tokio::test]
async fn replicas_that_may_be_coded_are_full_at_their_share_of_the_disk() {
    let node = TestDatanode::with(|config| config.reserves_shard_space = true).await;
    let run = ChunkRun::new(Bytes::from(vec![7; 1 << 20]));
    let write = async |container, local, replication| {
        let mut request = node.write_request(container, local, 1 << 20);
        request.token.claim.replication = replication;
        request.token = BlockToken::sign(request.token.claim, &crate::harness::key());
        let body = Box::pin(futures_util::stream::iter([Ok(run.clone())]));
        node.datanode.write_block(request, body).await
    };

    // The disk has 1 GiB.
    for local in 0..32 {
        write(1, local, Replication::Three).await.unwrap();
        write(2, local, Replication::One).await.unwrap();
    }
    assert_eq!(write(1, 32, Replication::Three).await.unwrap_err().status, Status::Refused);
    write(2, 32, Replication::One).await.expect("a single replica is never coded");
}

#[tokio::test]
async fn closing_seals_durably_and_refuses_writes() {
    let mut node = TestDatanode::new().await;
    let entry = node.write(1, 1, b"kept").await.unwrap();
    node.command(1, DatanodeAction::Close).await;
    node.until(|node| node.datanode.report().1[0].is_sealed).await;
    assert_eq!(node.write(1, 2, b"late").await.unwrap_err().status, Status::Refused);
    node.restart(false).await;
    assert!(node.datanode.report().1[0].is_sealed);
    assert_eq!(node.read(&entry, 0, 4).await.unwrap(), b"kept");
}

/// Returns a body and the channel through which the test sends its runs.
fn slow_body() -> (tokio::sync::mpsc::Sender<Vec<u8>>, rpc::service::ChunkStream) {
    let (sender, receiver) = tokio::sync::mpsc::channel::<Vec<u8>>(1);
    let runs = futures_util::stream::unfold(receiver, |mut receiver| async move {
        let run = receiver.recv().await?;
        Some((Ok(ChunkRun::new(Bytes::from(run))), receiver))
    });
    (sender, Box::pin(runs))
}

#[test]
fn a_block_that_stalls_does_not_keep_a_closing_container_from_its_seal() {
    crate::harness::simulated(1, async {
        let node = TestDatanode::new().await;
        let kept = node.write(1, 1, b"kept").await.unwrap();
        let start = |local, length| {
            let (sender, body) = slow_body();
            let (node, request) = (node.clone(), node.write_request(1, local, length));
            (sender, tokio::spawn(async move { node.datanode.write_block(request, body).await }))
        };
        let (stalls, stalled) = start(2, 2 * 65_536);
        let (ends, ended) = start(3, 2 * 65_536);
        stalls.send(vec![1; 65_536]).await.unwrap();
        ends.send(vec![1; 65_536]).await.unwrap();

        let second = std::time::Duration::from_secs(1);
        node.command(1, DatanodeAction::Close).await;
        let others = std::cell::Cell::new(0);
        node.until_async(async |node| {
            let is_refused = node.write(1, 100 + others.get(), b"another").await.is_err();
            others.set(others.get() + u64::from(!is_refused));
            is_refused
        })
        .await;

        tokio::time::sleep(wire::storage::health::PROGRESS_TIMEOUT - 10 * second).await;
        ends.send(vec![2; 65_536]).await.unwrap();
        drop(ends);
        ended.await.unwrap().expect("it came in time");
        assert!(!stalled.is_finished() && !node.report_of(1).unwrap().is_sealed);

        node.until(|node| node.report_of(1).unwrap().is_sealed).await;
        stalled.await.unwrap().unwrap_err();
        assert_eq!(node.report_of(1).unwrap().block_count, 2 + others.get());
        assert_eq!(node.read(&kept, 0, 4).await.unwrap(), b"kept");
    });
}

#[test]
fn senders_that_pause_give_their_memory_to_others() {
    crate::harness::simulated(1, async {
        let node = TestDatanode::new().await;
        let mut paused = Vec::new();
        for local in 0..8 {
            let (sender, body) = slow_body();
            let (node, request) = (node.clone(), node.write_request(1, local, 8 << 20));
            let writing =
                tokio::spawn(async move { node.datanode.write_block(request, body).await });
            sender.send(vec![1; 1 << 20]).await.unwrap();
            paused.push((sender, writing));
        }

        node.stream(1, 100, &pattern(100, 8 << 20)).await.unwrap();
        for (sender, writing) in paused {
            for _ in 1..8 {
                sender.send(vec![1; 1 << 20]).await.expect("it was not given up");
            }
            drop(sender);
            assert_eq!(writing.await.unwrap().unwrap().length, 8 << 20);
        }
    });
}

#[tokio::test]
async fn deleted_blocks_are_gone_and_their_space_too() {
    let mut node = TestDatanode::new().await;
    let gone = node.write(1, 1, &pattern(1, 500_000)).await.unwrap();
    let kept = node.write(1, 2, &pattern(2, 500_000)).await.unwrap();
    let name = "0000000000000001.container";
    let gone_at =
        crate::harness::position_of(&node.disk.contents(name).unwrap(), &pattern(1, 500_000)[..64])
            as usize;

    let blocks = vec![gone.block.local, wire::ids::LocalId(3)];
    node.command(1, DatanodeAction::DeleteBlocks { transaction: 1, blocks, purged: 0 }).await;
    node.until(|node| node.datanode.report().1[0].deletion_done == 1).await;

    for restart in [None, Some(true), Some(false)] {
        if let Some(is_orderly) = restart {
            node.restart(is_orderly).await;
        }
        assert_eq!(node.read(&gone, 0, 1).await.unwrap_err().status, Status::NotFound);
        assert!(node.read(&kept, 0, 500_000).await.unwrap() == pattern(2, 500_000));
        let report = node.datanode.report().1[0].clone();
        assert_eq!((report.block_count, report.used_bytes, report.deletion_done), (1, 500_000, 1));
        for local in [1, 3] {
            let refused = node.write(1, local, b"back to life").await.unwrap_err();
            assert_eq!(refused.status, Status::Refused, "block {local} was deleted");
        }
    }

    node.until(|node| {
        let bytes = node.disk.contents(name).unwrap();
        bytes[gone_at..gone_at + 500_000].iter().all(|byte| *byte == 0)
    })
    .await;
}

#[tokio::test]
async fn deletion_waits_for_readers() {
    use futures_util::StreamExt;
    let node = TestDatanode::new().await;
    let data = pattern(1, 6 << 20);
    let entry = node.stream(1, 1, &data).await.unwrap();
    let mut reading =
        node.datanode.read_block(node.read_request(&entry, 0, 6 << 20)).await.unwrap();
    let mut got = reading.next().await.unwrap().unwrap().data.to_vec();

    let blocks = vec![entry.block.local];
    node.command(1, DatanodeAction::DeleteBlocks { transaction: 1, blocks, purged: 0 }).await;
    node.until(|node| node.datanode.report().1[0].deletion_done == 1).await;
    assert_eq!(node.read(&entry, 0, 1).await.unwrap_err().status, Status::NotFound);

    while let Some(run) = reading.next().await {
        got.extend_from_slice(&run.unwrap().data);
    }
    assert!(got == data, "a reader that had begun ends");
}

#[tokio::test]
async fn a_dropped_replica_is_not_made_again() {
    let mut node = TestDatanode::new().await;
    node.write(1, 1, b"bytes").await.unwrap();
    node.command(1, DatanodeAction::DeleteReplica).await;
    node.until(|node| node.datanode.report().1.is_empty()).await;
    for restart in [None, Some(true), Some(false)] {
        if let Some(is_orderly) = restart {
            node.restart(is_orderly).await;
        }
        assert_eq!(node.write(1, 2, b"old token").await.unwrap_err().status, Status::Refused);
        assert!(node.datanode.report().1.is_empty());
    }
}

#[tokio::test]
async fn commands_of_old_leaders_and_other_generations_do_nothing() {
    let node = TestDatanode::new().await;
    node.write(1, 1, b"bytes").await.unwrap();
    node.write(2, 1, b"bytes").await.unwrap();
    let mut other = node.make_command(1, DatanodeAction::Close);
    other.generation.0 += 1;
    other.term = 9;
    let mut old = node.make_command(1, DatanodeAction::Close);
    old.term = 8;
    let mut good = node.make_command(2, DatanodeAction::Close);
    good.term = 9;

    node.scm.command(vec![other, old, good]);
    node.until(|node| node.datanode.report().1[1].is_sealed).await;
    assert!(!node.datanode.report().1[0].is_sealed);
}

#[test]
fn a_failed_sync_takes_the_disk_out_before_anyone_is_answered() {
    // With real threads, the fault could hit a checkpoint of the index, which also stops reads.
    crate::harness::simulated(1, async {
        let node = TestDatanode::new().await;
        let entry = node.write(1, 1, b"before").await.unwrap();
        node.disk.set_faults(platform::simulated::DiskFaults {
            next_sync_fails: true,
            ..Default::default()
        });

        assert_eq!(node.write(1, 2, b"lost").await.unwrap_err().status, Status::Internal);
        assert!(node.datanode.report().0.is_failed);
        let syncs = node.disk.sync_count();
        assert_eq!(node.write(1, 3, b"more").await.unwrap_err().status, Status::Internal);
        assert_eq!(node.read(&entry, 0, 6).await.unwrap(), b"before");
        assert_eq!(node.disk.sync_count(), syncs, "no further sync is tried");
    });
}

#[tokio::test]
async fn a_full_disk_refuses_writes_and_goes_on_reading_and_deleting() {
    let node = TestDatanode::with(|config| config.reserve_bytes = 8 << 20).await;
    node.disk.set_capacity(48 << 20);
    let mut entries = Vec::new();
    let failure = loop {
        match node.write(1, entries.len() as u64, &[3; 200_000]).await {
            Ok(entry) => entries.push(entry),
            Err(failure) => break failure,
        }
    };
    assert_eq!(failure.status, Status::DiskFull);

    for entry in &entries {
        assert_eq!(node.read(entry, 0, 3).await.unwrap(), [3; 3]);
    }

    let blocks = entries.iter().map(|entry| entry.block.local).collect();
    node.command(1, DatanodeAction::DeleteBlocks { transaction: 1, blocks, purged: 0 }).await;
    let next = entries.len() as u64 + 1;
    node.until_async(async |node| node.write(1, next, b"room again").await.is_ok()).await;
    assert!(!node.datanode.report().0.is_failed);
}

#[test]
fn a_disk_that_others_have_filled_still_deletes() {
    // A single thread ensures that nothing is being written while the disk shrinks.
    crate::harness::simulated(1, async {
        use platform::disk::DiskIo;
        let mut node = TestDatanode::with(|config| config.reserve_bytes = 32 << 20).await;
        let mut entries = Vec::new();
        for local in 0..20 {
            entries.push(node.write(1, local, &[3; 100_000]).await.unwrap());
        }
        node.until(|node| node.disk.contents("ballast").is_some_and(|bytes| !bytes.is_empty()))
            .await;

        let space = node.disk.space().unwrap();
        let used = space.capacity - space.available;
        node.disk.set_capacity(used);

        let blocks = entries[..19].iter().map(|entry| entry.block.local).collect();
        node.command(1, DatanodeAction::DeleteBlocks { transaction: 1, blocks, purged: 0 }).await;
        node.until(|node| node.datanode.report().1[0].deletion_done == 1).await;
        assert_eq!(node.read(&entries[19], 0, 3).await.unwrap(), [3; 3]);
        let refused = node.write(2, 0, &[1; 100_000]).await.unwrap_err();
        assert_eq!(refused.status, Status::DiskFull);

        node.disk.set_capacity(space.capacity);
        node.write(2, 0, &[1; 100_000]).await.unwrap();
        node.restart(false).await;
        assert_eq!(node.read(&entries[19], 0, 3).await.unwrap(), [3; 3]);
    });
}

#[tokio::test]
async fn changes_are_reported_once_and_all_at_registration() {
    use wire::scm::ScmRequest;
    let mut node = TestDatanode::new().await;
    node.write(1, 1, b"news").await.unwrap();
    let beats_of = |node: &TestDatanode| -> Vec<usize> {
        let requests = node.scm.requests.lock();
        let beats = requests.iter().filter_map(|request| match request {
            ScmRequest::Heartbeat(beat) => Some(beat.replicas.len()),
            _ => None,
        });
        beats.collect()
    };

    node.until(|node| beats_of(node).contains(&1)).await;
    node.until(|node| beats_of(node).iter().rev().take_while(|count| **count == 0).count() > 3)
        .await;

    node.restart(true).await;
    let requests = node.scm.requests.lock();
    let registered = requests.iter().rev().find_map(|request| match request {
        ScmRequest::RegisterDatanode(register) => Some(register.clone()),
        _ => None,
    });
    let registered = registered.unwrap();
    assert_eq!(registered.replicas.len(), 1);
    assert_eq!(registered.replicas[0].block_count, 1);
    assert_eq!(registered.disks.len(), 1);
    assert_eq!(registered.datanode.id, node.datanode.id());
}
