//! Writes over HTTP and with the real clock: what a stopped or refusing datanode does to real
//! connections.
//!
//! How long these writes take is tested in `replicas.rs`, with a simulated clock.

use futures_util::future::join_all;
use wire::storage::block::Replication::Three;

use crate::cluster::{Cluster, Mode, pattern};

const LONG: usize = 5 << 20;

#[tokio::test]
async fn a_datanode_that_stops_or_dies_in_mid_block_is_avoided() {
    let cases = [(Mode::DiesAfter(7), LONG), (Mode::Hangs, 10_000), (Mode::Hangs, LONG)];
    let writes = cases.map(async |(mode, length)| {
        let cluster = Cluster::over_http(3).await;
        cluster.nodes[2].set(mode);
        let entries = cluster.put(Three, &pattern(length)).await.0.unwrap();
        assert!(!cluster.nodes[2].has(&entries[0]));
    });
    join_all(writes).await;
}

#[tokio::test]
async fn a_refusal_arrives_while_the_block_is_being_sent() {
    for node in 0..3 {
        let cluster = Cluster::over_http(3).await;
        let closing = cluster.put(Three, &pattern(1000)).await.0.unwrap()[0].block.container;
        cluster.nodes[node].closed.lock().insert(closing);

        let entries = cluster.put(Three, &pattern(LONG)).await.0.unwrap();
        assert!(entries.iter().all(|entry| entry.block.container != closing));
        assert!(cluster.om.state.lock().avoided.contains(&closing), "it was taken for a failure");
    }
}
