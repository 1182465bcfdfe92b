//! The forms of IAM and STS, signed by root and sent to a real server.
//!
//! Each line of an input has a service and a form. `ACCOUNT` stands for the id of root's account.
//!
//! Property: the server answers, and not with 500 Internal Server Error.

use anyhow::{Result, bail, ensure};
use sha2::{Digest, Sha256};
use wire::om::account_id;

use crate::server::Server;
use crate::signature::ACCESS_KEY;

/// Maximum number of requests for one input.
const REQUESTS_MAX: usize = 8;

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let paragraphs = include_str!("../seeds/identity.txt").split("\n\n");
    paragraphs.map(|text| text.trim().as_bytes().to_vec()).collect()
}

pub(crate) fn run(server: &Server, input: &[u8]) -> Result<()> {
    let text = str::from_utf8(input)?.replace("ACCOUNT", &account_id(&"f".repeat(64)));
    ensure!(!text.contains(ACCESS_KEY), "it could revoke the key that signs all inputs");

    // A refusal does not stop the others, because an earlier input may have made the same entity.
    let mut outcome: Result<()> = Ok(());
    for line in text.split('\n').take(REQUESTS_MAX) {
        outcome = outcome.and(post(server, line));
    }
    outcome
}

fn post(server: &Server, line: &str) -> Result<()> {
    let (service, form) = match line.split_once(' ') {
        Some(("iam", form)) => ("iam", form),
        Some(("sts", form)) => ("sts", form),
        _ => bail!("a line names no service"),
    };
    let length = format!("content-length:{}", form.len());
    let digest = format!("x-amz-content-sha256:{}", hex::encode(Sha256::digest(form)));
    let headers = ["content-type:application/x-www-form-urlencoded", &length, &digest];

    let response = server.send_to(service, "POST /", &headers, form.as_bytes())?;
    ensure!(response.status().is_success(), "{line}: {:?}", response.body());
    Ok(())
}
