//! Every XML document that S3 requests carry, sent to a real server.
//!
//! An input is one byte that selects a request of `seeds/xml.txt`, and the body.
//!
//! Property: a configuration that the server returns is accepted again and does not change by that.

use std::sync::LazyLock;

use anyhow::{Context, Result, ensure};

use crate::server::Server;

/// Request lines, each with a valid body.
pub(crate) static REQUESTS: LazyLock<Vec<(&str, &str)>> = LazyLock::new(|| {
    let paragraphs = include_str!("../seeds/xml.txt").split("\n\n");
    paragraphs.map(|text| text.split_once('\n').expect("a request has a body")).collect()
});

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    REQUESTS.iter().zip(0..).map(|((_, body), n)| [&[n], body.as_bytes()].concat()).collect()
}

pub(crate) fn run(server: &Server, input: &[u8]) -> Result<()> {
    let (&number, body) = input.split_first().context("the input is empty")?;
    let (request, _) = REQUESTS[usize::from(number) % REQUESTS.len()];
    if request.ends_with("uploadId=") {
        return complete_upload(server, body);
    }

    server.call(request, body)?;
    match request.strip_prefix("PUT ") {
        Some("/created") => server.call("DELETE /created", b"").map(drop),
        Some(uri) => check_round_trip(server, uri),
        None => Ok(()),
    }
}

fn check_round_trip(server: &Server, uri: &str) -> Result<()> {
    let stored = server.call(&format!("GET {uri}"), b"")?;
    let response = server.send_signed(&format!("PUT {uri}"), &[], &stored)?;
    ensure!(!response.status().is_server_error(), "{response:?}");

    assert!(response.status().is_success(), "{stored:?} is refused: {response:?}");
    assert_eq!(server.call(&format!("GET {uri}"), b"")?, stored);
    Ok(())
}

/// Tries to complete a new upload of one part with this body.
fn complete_upload(server: &Server, body: &[u8]) -> Result<()> {
    let created = server.call("POST /objects/parts?uploads", b"")?;
    let (_, rest) = str::from_utf8(&created)?.split_once("<UploadId>").context("no upload id")?;
    let uri = format!("/objects/parts?uploadId={}", rest.split('<').next().unwrap_or_default());
    server.call(&format!("PUT {uri}&partNumber=1"), b"x")?;

    let completed = server.call(&format!("POST {uri}"), body);
    if completed.is_err() {
        server.call(&format!("DELETE {uri}"), b"")?;
    }
    completed.map(drop)
}
