//! What an operator pastes to join a cluster: tokens, fingerprints and addresses.
//!
//! An input is such a text, or the content of a token. Its checksum is filled in.
//!
//! Property: what is accepted is written in a form that means the same.

use anyhow::{Result, ensure};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use node::join::parse_address;
use wire::cluster::join::{Fingerprint, JoinToken, TokenClaim};
use wire::cluster_key::body_digest;
use wire::message_pack::encode;

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let addresses = ["node1", "192.0.2.1:9100", "2001:db8::1"];
    let token = JoinToken {
        addresses: addresses.iter().flat_map(|text| parse_address(text)).collect(),
        fingerprint: [1; 32],
        claim: TokenClaim { id: "id".to_owned(), expires_ms: 9 },
        secret: [2; 32],
    };
    let texts = addresses.map(str::to_owned).into_iter().chain([Fingerprint([3; 32]).to_string()]);
    texts.map(String::into_bytes).chain([encode(&token)]).collect()
}

pub(crate) fn run(input: &[u8]) -> Result<()> {
    let text = String::from_utf8_lossy(input);
    let address = parse_address(&text).inspect(|address| {
        assert_eq!(parse_address(&address.to_string()).as_ref(), Ok(address));
    });
    let fingerprint = text.parse::<Fingerprint>().inspect(|fingerprint| {
        assert_eq!(fingerprint.to_string().parse().ok(), Some(*fingerprint));
    });

    let sealed = BASE64_URL_SAFE_NO_PAD.encode([input, &body_digest(input)[..4]].concat());
    let token = JoinToken::decode(&format!("fzjoin1-{sealed}")).map(|token| token.encode());
    if let Some(token) = &token {
        assert_eq!(JoinToken::decode(token).map(|again| again.encode()).as_ref(), Some(token));
    }
    ensure!(address.is_ok() || fingerprint.is_ok() || token.is_some(), "it is none of them");
    Ok(())
}
