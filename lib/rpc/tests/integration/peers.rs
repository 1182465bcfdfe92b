//! Batches and snapshots over loopback: order, intended loss, and members that go and come back.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use rpc::http::{Transport, Verifier, serve};
use rpc::peers::{HttpPeers, peer_router};
use tokio::net::{TcpListener, TcpStream};
use wire::cluster::peer::{Lane, PeerTransport};
use wire::host::HostPort;
use wire::status::{Failure, Status};

use crate::support::{FakeGroup, key, listen, member, serve_group};

fn peers() -> Arc<HttpPeers> {
    HttpPeers::new(Transport::new(key()))
}

fn numbered(number: u32) -> Bytes {
    Bytes::copy_from_slice(&number.to_le_bytes())
}

#[tokio::test]
async fn batches_arrive_in_order_from_any_thread() {
    let group = FakeGroup::open();
    let (address, _task) = serve_group(&group).await;
    let peers = peers();

    // The driver's thread is outside of the runtime.
    let driver = std::thread::spawn(move || {
        for number in 0..500 {
            peers.send("om", &member(&address), Lane::Entries, numbered(number));
        }
        peers
    });

    let arrived = group.arrived(500).await;
    assert_eq!(arrived, (0..500).map(numbered).collect::<Vec<_>>());
    drop(driver.join().unwrap());
}

#[tokio::test]
async fn refused_batch_does_not_stand_in_the_way_of_the_next() {
    let group = FakeGroup::open();
    let (address, _task) = serve_group(&group).await;
    let peers = peers();
    let batches = [Bytes::from_static(b"malformed"), numbered(1)];
    for batch in &batches {
        peers.send("om", &member(&address), Lane::Control, batch.clone());
    }
    assert_eq!(group.arrived(2).await, batches);
}

#[tokio::test]
async fn a_heartbeat_does_not_wait_behind_entries() {
    let group = FakeGroup::gated(0);
    let (address, _task) = serve_group(&group).await;
    let (peers, to) = (peers(), member(&address));
    peers.send("om", &to, Lane::Entries, numbered(1));
    peers.send("om", &to, Lane::Control, Bytes::from_static(b"heartbeat"));
    assert_eq!(group.arrived(1).await, [&b"heartbeat"[..]]);
}

#[tokio::test]
async fn a_stream_does_not_hold_up_the_shutdown_of_its_listener() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let to = member(&HostPort::from(listener.local_addr().unwrap()));
    let (group, peers) = (FakeGroup::open(), peers());
    peers.send("om", &to, Lane::Control, numbered(1));

    // The listener would give up on the stream after ten seconds.
    let router = peer_router(vec![group.clone()], Verifier::new(key()));
    let serving = serve(listener, None, router, async { drop(group.arrived(1).await) });
    tokio::time::timeout(Duration::from_secs(9), serving).await.unwrap().unwrap();
}

#[tokio::test]
async fn member_that_takes_nothing_costs_a_queue_and_no_more() {
    let group = FakeGroup::gated(0);
    let (address, _task) = serve_group(&group).await;
    let peers = peers();
    let large = Bytes::from(vec![7; 1 << 20]);
    for _ in 0..200 {
        peers.send("om", &member(&address), Lane::Entries, large.clone());
    }

    group.gate.add_permits(1000);
    // At most 48 MiB were queued, and some were under way.
    let arrived = group.arrived(1).await;
    assert!(arrived.len() <= 64 && arrived[0] == large);
    peers.send("om", &member(&address), Lane::Entries, Bytes::from(vec![1; 17 << 20]));
    peers.send("unknown", &member(&address), Lane::Entries, numbered(1));
}

#[tokio::test]
async fn member_that_comes_back_is_sent_to_again() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = HostPort::from(listener.local_addr().unwrap());
    let group = FakeGroup::open();
    let peers = peers();
    peers.send("om", &member(&address), Lane::Entries, numbered(1));

    // The first connection is accepted and never served, as by a stopped process.
    let (stopped, _) = listener.accept().await.unwrap();
    let router = peer_router(vec![group.clone()], Verifier::new(key()));
    let _task = listen(listener, router);

    let mut number = 2;
    while group.batches.borrow().is_empty() {
        peers.send("om", &member(&address), Lane::Entries, numbered(number));
        number += 1;
        let mut batches = group.batches.subscribe();
        let _ = tokio::time::timeout(Duration::from_millis(20), batches.changed()).await;
    }
    drop::<TcpStream>(stopped);
}

#[tokio::test]
async fn snapshot_streams_to_its_end_or_not_at_all() {
    let group = FakeGroup::open();
    let (address, _task) = serve_group(&group).await;
    let (peers, to) = (peers(), member(&address));
    let piece = |fill: u8, bytes: usize| Ok(Bytes::from(vec![fill; bytes]));
    // Longer and shorter than a run, and empty.
    let body = stream::iter([piece(1, (5 << 20) + 3), piece(2, 0), piece(3, 70_000)]);
    peers.send_snapshot("om", &to, Bytes::from_static(b"head"), Box::pin(body)).await.unwrap();
    let (head, bytes) = group.snapshot.lock().take().unwrap();
    let expected = [vec![1; (5 << 20) + 3], vec![3; 70_000]].concat();
    assert!(&head[..] == b"head" && bytes.unwrap() == expected);

    let failure = Failure::new(Status::Internal, "the file cannot be read");
    let body = stream::iter([piece(1, 1 << 20), Err(failure.clone())]);
    let outcome = peers.send_snapshot("om", &to, Bytes::from_static(b"head"), Box::pin(body)).await;
    assert_eq!(outcome, Err(failure));

    let body = stream::once(async { panic!("a refused snapshot is not read") });
    let outcome =
        peers.send_snapshot("om", &to, Bytes::from_static(b"unwanted"), Box::pin(body)).await;
    assert_eq!(outcome.unwrap_err().status, Status::Refused);
    let body = stream::once(async { panic!("neither is one for another group") });
    let outcome =
        peers.send_snapshot("scm", &to, Bytes::from_static(b"head"), Box::pin(body)).await;
    assert_eq!(outcome.unwrap_err().status, Status::Retry);
}
