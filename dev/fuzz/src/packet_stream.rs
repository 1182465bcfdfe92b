//! The signed frames in which Raft's peers send their packets.
//!
//! The sections of an input are damage and the payloads. Framing and signatures are filled in.
//!
//! Property: exactly the packets that were signed are delivered, and none is over the limit.

use anyhow::{Result, anyhow, ensure};
use bytes::Bytes;
use rpc::http::read_packets;
use tokio::runtime::Builder;
use wire::cluster_key::ClusterKey;
use wire::ids::ClusterId;

use crate::input::{SEPARATOR, damage, length, piece_size, sections};

/// Maximum size of a packet in bytes. It is low, so that inputs reach it.
const PACKET_BYTES_MAX: usize = 256;
/// How a signed frame begins.
const SIGNED: &[u8] = &[10, 0, 0, 0];

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    vec![["\0\0\0", "\x01whole", "\0first", "\x01last"].map(str::as_bytes).join(SEPARATOR)]
}

pub(crate) fn run(input: &[u8]) -> Result<()> {
    let key = ClusterKey::new(ClusterId::default(), [1; 32]);
    let mut parts = sections(input);
    let edits = parts.next().unwrap_or_default();

    let (mut stream, mut packet, mut sent) = (Vec::<u8>::new(), Vec::<u8>::new(), Vec::new());
    for (payload, number) in parts.zip(1_u64..) {
        let mac = key.mac("ferrozone packet 1", &[&b""[..], &number.to_be_bytes()[..], payload]);
        let signed = [&mac[..], payload].concat();
        stream.extend([SIGNED, &length(&signed)[..], &signed[..]].concat());
        packet.extend(payload.iter().skip(1));
        if payload.starts_with(&[1]) {
            sent.push(Bytes::from(std::mem::take(&mut packet)));
        }
    }
    damage(&mut stream, edits);

    let body = stream.chunks(piece_size(input)).map(Bytes::copy_from_slice).collect();
    let runtime = Builder::new_current_thread().enable_time().build()?;
    let outcome = runtime.block_on(read_packets(&key, body, PACKET_BYTES_MAX));
    let delivered = outcome.map_err(|failure| anyhow!("{failure:?}"))?;
    assert_eq!(delivered, sent);
    assert!(delivered.iter().all(|packet| packet.len() <= PACKET_BYTES_MAX));
    ensure!(!delivered.is_empty(), "no packet is whole");
    Ok(())
}
