//! Writes bodies of all sizes as blocks, reads them back, and checks that blocks that nobody
//! commits are released.

use crate::cluster::{BLOCK_MAX, Cluster, bucket, page_of, pattern};
use bytes::Bytes;
use client::key_reader::KeyReader;
use client::key_writer::BODY_MEMORY_MIN;
use wire::block::{
    BlockEntry,
    Replication::{One, Three},
};
use wire::ids::WriteId;
use wire::limits::CHUNK_BYTES;
use wire::status::Status;

async fn read(cluster: &Cluster, entries: &[BlockEntry], from: usize, to: usize) -> Vec<u8> {
    let reader = KeyReader::new(cluster.session.clone(), cluster.datanodes.clone());
    let page = page_of(entries, &cluster.ids(), u64::MAX);
    cluster.read(&reader, page, from..to).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn bodies_of_all_sizes_come_back() {
    let cluster = Cluster::of(1).await;
    let block = BLOCK_MAX as usize;
    for length in [
        1,
        CHUNK_BYTES - 1,
        CHUNK_BYTES,
        4 * CHUNK_BYTES,
        block - 1,
        block,
        block + 1,
        2 * block + 70_000,
    ] {
        let data = pattern(length);
        for known in [Some(length as u64), None] {
            for piece in [8192, 100_000, 1 << 20] {
                let written = cluster.stream(One, &data, known, piece).await.unwrap();
                let entries = written.entries().to_vec();
                written.committed();

                if known.is_some() {
                    assert_eq!(entries.len(), length.div_ceil(block), "no needless blocks");
                }
                assert!(read(&cluster, &entries, 0, length).await == data);
                let (from, to) = (length / 3, length - length / 4);
                assert!(read(&cluster, &entries, from, to).await == data[from..to]);
            }
        }
    }
    assert!(cluster.om.state.lock().released.is_empty(), "committed blocks are not released");
}

#[tokio::test(start_paused = true)]
async fn bodies_come_back_where_memory_is_scarce() {
    let cluster = Cluster::of(3).await;
    for replication in [One, Three] {
        for length in [1, BODY_MEMORY_MIN, BODY_MEMORY_MIN + 1, 2 * BLOCK_MAX as usize + 70_000] {
            let data = pattern(length);
            for known in [Some(length as u64), None] {
                let mut sink = cluster.writer.begin(replication, known);
                sink.minimize_memory();
                for piece in data.chunks(100_000) {
                    sink.push(data.slice_ref(piece)).await.unwrap();
                }
                let written = sink.finish().await.unwrap();
                assert!(read(&cluster, written.entries(), 0, length).await == data);

                // Reading in pieces gives the same bytes, here from the middle of a chunk.
                let reader = KeyReader::new(cluster.session.clone(), cluster.datanodes.clone());
                let page = page_of(written.entries(), &cluster.ids(), u64::MAX);
                let from = length / 3;
                let range = from as u64..length as u64;
                let mut cursor = reader.cursor(bucket(), WriteId::default(), page, range);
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
    }
}

#[tokio::test(start_paused = true)]
async fn refused_container_is_left_for_another() {
    let cluster = Cluster::of(1).await;
    let small = cluster.writer.write_small(One, Bytes::from_static(b"small")).await.unwrap();
    let open = small.entries()[0].block.container;
    cluster.nodes[0].closed.lock().insert(open);
    // The model of OM does not close containers itself.
    cluster.om.state.lock().containers.get_mut(&open).unwrap().is_open = false;

    for length in [100, 2 << 20] {
        let data = pattern(length);
        let (entries, _) = cluster.put(One, &data, true).await;
        let entries = entries.unwrap();
        assert!(entries.iter().all(|entry| entry.block.container != open));
        assert!(read(&cluster, &entries, 0, length).await == data);
    }

    assert!(cluster.om.state.lock().avoided.contains(&open));
}

#[tokio::test(start_paused = true)]
async fn abandoned_blocks_are_released() {
    let cluster = Cluster::of(1).await;
    let mut sink = cluster.writer.begin(One, Some(1 << 30));
    sink.push(pattern(BLOCK_MAX as usize + 5)).await.unwrap();
    drop(sink);

    let written = cluster.writer.write_small(One, Bytes::from_static(b"x")).await.unwrap();
    let kept = written.entries()[0].block;
    drop(written);

    while cluster.om.state.lock().released.len() < 2 {
        tokio::task::yield_now().await;
    }
    assert!(cluster.om.state.lock().released.contains(&kept));
}

#[tokio::test(start_paused = true)]
async fn wrong_length_fails() {
    let cluster = Cluster::of(1).await;
    for (length, declared) in [(10, 11), (12, 11)] {
        let written = cluster.stream(One, &pattern(length), Some(declared), 4).await;
        assert_eq!(written.err().map(|failure| failure.status), Some(Status::Invalid));
    }
}
