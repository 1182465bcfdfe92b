//! Writes bodies of all sizes as blocks, reads them back, and checks that blocks that nobody
//! commits are released.

use std::time::Duration;

use client::key_reader::KeyReader;
use client::key_writer::LoanReturn;
use platform::worker::Workers;
use tokio::time::sleep;
use wire::ids::WriteId;
use wire::limits::CHUNK_BYTES;
use wire::storage::block::BlockEntry;
use wire::storage::block::Replication::{One, Three};

use crate::cluster::{BLOCK_BYTES, BLOCK_MAX, Cluster, LOAN_IDS, bucket, page_of, pattern};

async fn read(cluster: &Cluster, entries: &[BlockEntry], from: usize, to: usize) -> Vec<u8> {
    let reader = KeyReader::new(cluster.session.clone(), cluster.datanodes.clone());
    let page = page_of(entries, &cluster.ids(), u64::MAX);
    cluster.read(&reader, page, from..to).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn bodies_of_all_sizes_come_back() {
    let cluster = Cluster::of(1).await;
    let block = BLOCK_MAX as usize;
    for length in [1, CHUNK_BYTES, 4 * CHUNK_BYTES, block, block + 1, 6 * BLOCK_BYTES + 70_000] {
        let data = pattern(length);
        let entries = cluster.put(One, &data).await.0.unwrap();
        let blocks = data.chunks(BLOCK_BYTES).map(|bytes| bytes.len().div_ceil(block));
        assert_eq!(entries.len(), blocks.sum::<usize>(), "no needless blocks");

        assert!(read(&cluster, &entries, 0, length).await == data);
        let (from, to) = (length / 3, length - length / 4);
        assert!(read(&cluster, &entries, from, to).await == data[from..to]);
    }
    assert!(cluster.om.state.lock().released.is_empty(), "committed blocks are not released");
}

#[tokio::test(start_paused = true)]
async fn bodies_come_back_where_memory_is_scarce() {
    let cluster = Cluster::of(3).await;
    for length in [1, 4 * CHUNK_BYTES + 1, 2 * BLOCK_MAX as usize + 70_000] {
        let data = pattern(length);
        let entries = cluster.put(Three, &data).await.0.unwrap();

        // Reading in pieces gives the same bytes, here from the middle of a chunk.
        let reader = KeyReader::new(cluster.session.clone(), cluster.datanodes.clone());
        let page = page_of(&entries, &cluster.ids(), u64::MAX);
        let from = length / 3;
        let mut cursor =
            reader.cursor(bucket(), WriteId::default(), page, from as u64..length as u64);
        cursor.set_memory(client::key_reader::PIECES_BYTES);

        let mut position = from;
        while let Some(piece) = cursor.next().await.unwrap() {
            assert!(piece.len() <= 2 * CHUNK_BYTES && data[position..].starts_with(&piece));
            // The end of a long piece is read again.
            position += piece.len().min(100_000);
            if piece.len() > 100_000 {
                cursor.seek(position as u64);
            }
        }
        assert_eq!(position, length);
    }
}

#[tokio::test(start_paused = true)]
async fn disks_fetch_longer_ranges_only_for_clients_that_keep_up() {
    const MIB: u64 = 1 << 20;
    let cluster = Cluster::of(3).await;
    let entries = cluster.put(Three, &pattern(3 * BLOCK_MAX as usize)).await.0.unwrap();
    let reader = KeyReader::new(cluster.session.clone(), cluster.datanodes.clone());

    for (is_slow, expected) in [(false, BLOCK_MAX), (true, MIB)] {
        let page = page_of(&entries, &cluster.ids(), u64::MAX);
        let mut cursor = reader.cursor(bucket(), WriteId::default(), page, 0..3 * BLOCK_MAX);
        cursor.set_memory(client::key_reader::PIECES_BYTES);
        let mut position = 0;
        while let Some(piece) = cursor.next().await.unwrap() {
            position += piece.len() as u64;
            if is_slow {
                cursor.seek(position);
            }
        }

        let sweeps = cluster.nodes.iter().flat_map(|node| std::mem::take(&mut *node.sweeps.lock()));
        assert_eq!(sweeps.max(), Some(expected));
    }
}

#[tokio::test(start_paused = true)]
async fn refused_container_is_left_for_another() {
    let cluster = Cluster::of(1).await;
    let open = cluster.put(One, &pattern(5)).await.0.unwrap()[0].block.container;
    cluster.nodes[0].closed.lock().insert(open);
    // The model of OM does not close containers itself.
    cluster.om.state.lock().containers.get_mut(&open).unwrap().is_open = false;

    for length in [100, 2 << 20] {
        let data = pattern(length);
        let (entries, _) = cluster.put(One, &data).await;
        let entries = entries.unwrap();
        assert!(entries.iter().all(|entry| entry.block.container != open));
        assert!(read(&cluster, &entries, 0, length).await == data);
    }

    assert!(cluster.om.state.lock().avoided.contains(&open));
}

#[tokio::test(start_paused = true)]
async fn abandoned_blocks_are_released_whether_they_were_staged_or_not() {
    let cluster = Cluster::of(1).await;
    let sink = cluster.begin(One, &pattern(8 * BLOCK_BYTES)).await.unwrap();
    assert_eq!(cluster.om.state.lock().staged.len(), 1);
    drop(sink);
    let finished = cluster.begin(One, &pattern(3 * BLOCK_BYTES)).await.unwrap().finish().await;
    drop(finished.unwrap());

    sleep(Duration::from_secs(1)).await;
    let (state, stored) = (cluster.om.state.lock(), cluster.nodes[0].blocks.lock());
    assert!(state.staged.is_empty() && stored.keys().all(|id| state.released.contains(id)));
}

#[tokio::test(start_paused = true)]
async fn idle_loans_are_returned_except_the_one_in_use() {
    let cluster = Cluster::of(1).await;
    Workers::default().start(&cluster.writer, LoanReturn);
    // The first body has a second loan fetched ahead.
    for _ in 0..2 {
        cluster.put(One, &pattern(5)).await.0.unwrap();
        sleep(Duration::from_secs(100)).await;
    }
    assert!(cluster.om.state.lock().released.is_empty());

    sleep(Duration::from_secs(600)).await;
    assert_eq!(cluster.om.state.lock().released.len(), usize::from(LOAN_IDS));
    let next = cluster.put(One, &pattern(5)).await.0.unwrap()[0].block;
    assert_eq!(next.local.0, 2);
}
