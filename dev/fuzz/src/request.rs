//! Whole requests that root has signed, sent to a real server in MinIO's mode. They reach what is
//! parsed from queries and headers: rename, snapshots, and MinIO's extensions and admin calls.
//!
//! The sections of an input are the request line with its headers, and the body.
//!
//! Property: the server answers, and not with 500 Internal Server Error.

use anyhow::{Context, Result, ensure};

use crate::input::{SEPARATOR, split};
use crate::server::Server;

/// Requests with these words stream until the client leaves.
const SKIPPED: &[&str] = &["events=", "watch"];

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let seed = |text: &str| {
        let (head, body) = text.split_once("\n> ").unwrap_or((text, ""));
        [head.trim().as_bytes(), body.trim().as_bytes()].join(SEPARATOR)
    };
    include_str!("../seeds/requests.txt").split("\n\n").map(seed).collect()
}

pub(crate) fn run(server: &Server, input: &[u8]) -> Result<()> {
    let text = String::from_utf8_lossy(input);
    ensure!(!SKIPPED.iter().any(|word| text.contains(word)), "it is skipped");

    let [head, body] = split(input);
    let mut lines = str::from_utf8(head)?.split('\n');
    let request = lines.next().context("there is no request line")?;
    let response = server.send_signed(request, &Vec::from_iter(lines), body)?;
    ensure!(response.status().is_success(), "{request}: {:?}", response.body());
    Ok(())
}
