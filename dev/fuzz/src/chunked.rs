//! `aws-chunked` bodies, signed and unsigned, with and without trailers.
//!
//! An input is one byte that selects the mode, one byte of declared length, and the body. The right
//! signatures replace the placeholders in the body.
//!
//! Properties: the result does not depend on how the body is split, and has the declared length.

use anyhow::{Context, Result};
use bytes::Bytes;
use memchr::memmem;
use sha2::{Digest, Sha256};

use crate::input::{piece_size, put};
use crate::signature::{self, NOW_MS, PLACEHOLDER, SCOPE, TIMESTAMP};

const TRAILER: &str = "x-amz-trailer:x-amz-checksum-crc32";
const MODES: [&[&str]; 3] = [
    &["x-amz-content-sha256:STREAMING-AWS4-HMAC-SHA256-PAYLOAD"],
    &["x-amz-content-sha256:STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER", TRAILER],
    &["x-amz-content-sha256:STREAMING-UNSIGNED-PAYLOAD-TRAILER", TRAILER],
];

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let signed = format!(";chunk-signature={PLACEHOLDER}");
    let chunks = format!("5{signed}\r\nhello\r\n2{signed}\r\n\r\n\r\n0{signed}\r\n");
    let checksum = "x-amz-checksum-crc32:AAAAAA==\r\n";
    vec![
        format!("\x00\x07{chunks}\r\n").into(),
        format!("\x01\x07{chunks}{checksum}x-amz-trailer-signature:{PLACEHOLDER}\r\n\r\n").into(),
        format!("\x02\x0aa\r\n0123456789\r\n0\r\n{checksum}\r\n").into(),
    ]
}

pub(crate) fn run(input: &[u8]) -> Result<()> {
    let (&[mode, length], body) = input.split_first_chunk().context("the input is too short")?;
    let declared = format!("x-amz-decoded-content-length:{length}");
    let headers = [MODES[usize::from(mode) % MODES.len()], &[&declared]].concat();
    let head = signature::head_v4("PUT /b/k", TIMESTAMP, &headers);
    let (head, seed_signature) = signature::sign(head.as_bytes(), NOW_MS)?;
    let verified = signature::verify(&head)?;

    let mut body = body.to_vec();
    sign_body(&mut body, seed_signature);
    let decode = |piece_size| {
        let mut decoder = verified.chunk_decoder(&head.headers)?.expect("the body is chunked");
        let mut data = Vec::new();
        for piece in body.chunks(piece_size) {
            decoder.feed(Bytes::copy_from_slice(piece), &mut data)?;
        }
        decoder.finish().map(|trailers| (data.concat(), trailers))
    };

    let whole = decode(usize::MAX);
    assert_eq!(whole.as_ref().ok(), decode(piece_size(input)).as_ref().ok());
    assert_eq!(whole?.0.len(), usize::from(length));
    Ok(())
}

/// Fills in the signatures of chunks and trailers, as far as the framing can be followed.
fn sign_body(body: &mut [u8], mut previous: String) -> Option<()> {
    let key = signature::signing_key(&TIMESTAMP[..8], "us-east-1").ok()?;
    let hash = |bytes: &[u8]| hex::encode(Sha256::digest(bytes));
    let mut sign = |kind: &str, hashes: String| {
        let text = format!("AWS4-HMAC-SHA256-{kind}\n{TIMESTAMP}\n{SCOPE}\n{previous}\n{hashes}");
        previous = signature::sign_v4(&key, &text);
        previous.clone()
    };

    let mut start = 0;
    loop {
        let at = start + memmem::find(&body[start..], PLACEHOLDER.as_bytes())?;
        let before = str::from_utf8(&body[start..at]).ok()?.trim_start();
        start = at + PLACEHOLDER.len();

        let signature = if let Some(trailers) = before.strip_suffix("x-amz-trailer-signature:") {
            sign("TRAILER", hash(trailers.replace('\r', "").as_bytes()))
        } else {
            let size = usize::from_str_radix(before.split_once(';')?.0, 16).ok()?;
            let data = body.get(start + 2..)?.get(..size)?;
            start += 2 + size;
            sign("PAYLOAD", format!("{}\n{}", hash(b""), hash(data)))
        };
        put(body, at, signature.as_bytes());
    }
}
