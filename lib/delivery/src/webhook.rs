//! Sends an event as a POST that is signed as Standard Webhooks (standardwebhooks.com) specifies.
//!
//! Only a status of 2xx accepts an event. Redirects are never followed, because the operator has
//! not allowed their address.

use anyhow::Context;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, KeyInit, Mac};
use http::header::CONTENT_TYPE;
use http::{Request, StatusCode};
use http_client::{Client, Config};
use sha2::Sha256;
use wire::om::Target;

use crate::events::{EVENTS_AT_ONCE, Message};
use crate::retry::{AttemptError, Blame};
use crate::tls::url_and_tls;

/// Maximum length of a response in bytes that is read so that its connection can be used again.
const RESPONSE_BYTES_MAX: usize = 64 << 10;
/// How long that may take.
const RESPONSE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(1);
/// The statuses by which a server refuses one message, and not all.
const REFUSALS: [StatusCode; 4] = [
    StatusCode::BAD_REQUEST,
    StatusCode::CONFLICT,
    StatusCode::PAYLOAD_TOO_LARGE,
    StatusCode::UNPROCESSABLE_ENTITY,
];

pub(crate) struct Webhook {
    client: Client,
    path: String,
    key: Vec<u8>,
}

impl Webhook {
    pub(crate) fn new(target: &Target) -> anyhow::Result<Self> {
        let (url, tls) = url_and_tls(&target.settings)?;
        let scheme = if url.has_tls { "https" } else { "http" };
        let endpoint = format!("{scheme}://{}", url.authority).parse()?;
        let config = Config { tls, requests_max: EVENTS_AT_ONCE, ..Config::default() };

        // The libraries of Standard Webhooks decode a secret with this prefix.
        let secret = &target.secret.as_ref().context("the webhook has no secret")?.0;
        let decoded = secret.strip_prefix("whsec_").and_then(|text| STANDARD.decode(text).ok());
        let key = decoded.unwrap_or_else(|| secret.as_bytes().to_vec());
        Ok(Self { client: Client::new(endpoint, config), path: format!("/{}", url.path), key })
    }

    pub(crate) async fn send(&self, message: Message) -> Result<(), AttemptError> {
        let time = wire::clock::now_ms() / 1000;
        let mut mac = Hmac::<Sha256>::new_from_slice(&self.key).expect("HMAC takes any key");
        mac.update(format!("{}.{time}.", message.id).as_bytes());
        mac.update(&message.body);
        let request = Request::post(&self.path)
            .header(CONTENT_TYPE, "application/json")
            .header("webhook-id", &message.id)
            .header("webhook-timestamp", time)
            .header(
                "webhook-signature",
                format!("v1,{}", STANDARD.encode(mac.finalize().into_bytes())),
            )
            .body(http_client::full(message.body))
            .context("make the request")?;

        let response = self.client.send(request).await.map_err(|error| match error {
            http_client::Error::Connect { .. } => {
                AttemptError::of(Blame::Unreachable, error.into())
            }
            error => AttemptError::of(Blame::Unknown, error.into()),
        })?;
        let status = response.head.status;
        drop(tokio::time::timeout(RESPONSE_TIMEOUT, response.discard(RESPONSE_BYTES_MAX)).await);
        if status.is_success() {
            return Ok(());
        }
        let blame = if REFUSALS.contains(&status) { Blame::Message } else { Blame::Unknown };
        Err(AttemptError::new(blame, &format!("the webhook answered {status}")))
    }
}
