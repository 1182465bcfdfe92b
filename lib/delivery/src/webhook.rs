//! Sends an event as an HTTP POST, signed according to Standard Webhooks (standardwebhooks.com).
//! The signature is omitted if the target has no secret and has an explicit message format.
//!
//! Only a 2xx status counts as delivered. Redirects are never followed, because the operator has
//! approved only the configured address.

use anyhow::Context;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use hmac::{Hmac, KeyInit, Mac};
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::request::Builder;
use http::{HeaderValue, Method, Request, StatusCode};
use http_client::{Client, Config, Proxy};
use sha2::Sha256;
use wire::om::{Secret, Target};

use crate::message::{CONCURRENT_EVENTS_MAX, Message};
use crate::retry::{AttemptError, Blame};
use crate::tls::url_and_tls;

/// Maximum length of a response in bytes that is read so that its connection can be used again.
const RESPONSE_BYTES_MAX: usize = 64 << 10;
/// How long that may take.
const RESPONSE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(1);
/// The statuses by which a server rejects one message, and not all.
const REFUSALS: [StatusCode; 4] = [
    StatusCode::BAD_REQUEST,
    StatusCode::CONFLICT,
    StatusCode::PAYLOAD_TOO_LARGE,
    StatusCode::UNPROCESSABLE_ENTITY,
];

pub(crate) struct Webhook {
    client: Client,
    path: String,
    key: Option<Vec<u8>>,
    authorization: Option<HeaderValue>,
}

impl Webhook {
    pub(crate) fn new(target: &Target) -> anyhow::Result<Self> {
        let (url, tls) = url_and_tls(&target.settings)?;
        let scheme = if url.has_tls { "https" } else { "http" };
        let endpoint = format!("{scheme}://{}", url.authority).parse()?;
        let proxy = Proxy::of_environment(&endpoint);
        let config =
            Config { tls, proxy, requests_max: CONCURRENT_EVENTS_MAX, ..Config::default() };

        // The libraries of Standard Webhooks decode a secret with this prefix.
        let key = target.secret.as_ref().map(|Secret(secret)| {
            let decoded = secret.strip_prefix("whsec_").and_then(|text| STANDARD.decode(text).ok());
            decoded.unwrap_or_else(|| secret.as_bytes().to_vec())
        });
        let authorization =
            target.authorization.as_ref().map(|value| HeaderValue::from_bytes(value.0.as_bytes()));
        let mut authorization = authorization.transpose()?;
        authorization.iter_mut().for_each(|value| value.set_sensitive(true));

        let path = format!("/{}", url.path);
        Ok(Self { client: Client::new(endpoint, config), path, key, authorization })
    }

    pub(crate) async fn send(&self, message: Message) -> Result<(), AttemptError> {
        let request = Request::builder().header(CONTENT_TYPE, "application/json");
        self.post(request, &message.id, message.body).await
    }

    /// Sends a body with the headers of `request`.
    pub(crate) async fn post(
        &self,
        request: Builder,
        id: &str,
        body: Bytes,
    ) -> Result<(), AttemptError> {
        let time = wire::clock::now_ms() / 1000;
        let mut request = request
            .method(Method::POST)
            .uri(&self.path)
            .header("webhook-id", id)
            .header("webhook-timestamp", time);
        if let Some(key) = &self.key {
            let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes any key");
            mac.update(format!("{id}.{time}.").as_bytes());
            mac.update(&body);
            let signature = STANDARD.encode(mac.finalize().into_bytes());
            request = request.header("webhook-signature", format!("v1,{signature}"));
        }
        if let Some(value) = &self.authorization {
            request = request.header(AUTHORIZATION, value);
        }
        let request = request.body(http_client::full(body)).context("make the request")?;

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
        Err(AttemptError::new(blame, &format!("the webhook returned {status}")))
    }
}
