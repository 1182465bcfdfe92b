//! Uses HashiCorp Vault or OpenBao as the key management service for SSE-KMS.
//!
//! Objects are encrypted with *data keys*, which are stored only in encrypted form. This module has
//! Vault's transit engine encrypt (*seal*) and decrypt (*open*) a data key with a named master key.
//! Object data is never sent to Vault.
//!
//! Vault is not used for SSE-S3, or for data keys that were sealed before it was configured. OM
//! holds the master keys of those.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use futures_util::future::BoxFuture;
use gateway::KeyService;
use http::{HeaderValue, Method, Request, StatusCode};
use http_client::{Authorities, Client, Endpoint, Proxy};
use platform::task;
use platform::user_file;
use rpc::service::CallError;
use serde_bytes::ByteBuf;
use serde_json::{Value, json};
use tokio::time::timeout;
use wire::om::{DataKey, IamErrorKind, Rejection};
use wire::status::{Failure, Status};

use crate::config;

/// The prefix of everything that Vault has sealed.
const CIPHERTEXT_PREFIX: &[u8] = b"vault:";
/// Maximum number of concurrent requests to Vault. Further ones wait.
const REQUESTS_MAX: usize = 16;
/// How long Vault may take for a request, including the wait for a connection.
/// Clients of S3 wait as long.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of a response in bytes. The description of a token has about 1,000.
const RESPONSE_BYTES_MAX: usize = 16 << 10;

/// Vault's transit engine.
pub(crate) struct Vault {
    client: Client,
    token_file: PathBuf,
    engine: String,
}

impl Vault {
    /// Prepares connections to Vault. Returns `None` if Vault is not configured.
    pub(crate) fn of(config: &config::Vault) -> anyhow::Result<Option<Self>> {
        let Some(address) = &config.address else { return Ok(None) };
        let endpoint: Endpoint = address.parse().context("vault.address")?;
        let mut settings = http_client::Config { requests_max: REQUESTS_MAX, ..Default::default() };
        settings.proxy = Proxy::of_environment(&endpoint);
        if endpoint.is_https() {
            let authorities = Authorities::open(config.ca.as_deref()).context("vault.ca")?;
            settings.tls = Some(authorities.into_tls(None));
        }

        let token_file = config.token_file.clone().context("vault.token_file is missing")?;
        let client = Client::new(endpoint, settings);
        Ok(Some(Self { client, token_file, engine: config.engine.trim_matches('/').to_owned() }))
    }

    /// Performs `encrypt` or `decrypt` with a key. Returns `field` of the response.
    async fn call(
        &self,
        verb: &str,
        key: &str,
        body: &Value,
        field: &str,
    ) -> Result<String, CallError> {
        // Vault allows no other key names, and other characters could alter the URL path.
        let is_usual = |letter: char| letter.is_ascii_alphanumeric() || "_-.".contains(letter);
        if !key.chars().all(is_usual) || key.starts_with('.') {
            return Err(CallError::Rejected(Rejection::NoSuchEncryptionKey(key.to_owned())));
        }

        let failed = |why: String| {
            Failure::new(Status::Internal, format!("Vault cannot {verb} with the key {key}: {why}"))
        };
        let token = self.token().await.map_err(failed)?;
        let path = format!("{}/{verb}/{key}", self.engine);
        let (status, response) = self.request(&path, &token, Some(body)).await.map_err(failed)?;
        if let (StatusCode::OK, Some(found)) = (status, response["data"][field].as_str()) {
            return Ok(found.to_owned());
        }

        let why = response["errors"][0].as_str().unwrap_or("no reason given");
        if (verb == "encrypt" && status == StatusCode::NOT_FOUND) || why.contains("key not found") {
            return Err(CallError::Rejected(Rejection::NoSuchEncryptionKey(key.to_owned())));
        }
        // Clients would retry a 503, but only an operator of Vault can change these answers.
        if status == StatusCode::BAD_REQUEST && why.contains("too old") {
            let version = format!("This object's version of the key {key}");
            return Err(Rejection::EncryptionKeyDisabled(version).into());
        }
        if status == StatusCode::BAD_REQUEST {
            let message =
                format!("Access Denied because Vault cannot {verb} with the key {key}: {why}");
            return Err(Rejection::Iam(IamErrorKind::AccessDenied, message).into());
        }

        // Vault returns the same error for an expired token and for a denied operation. Only a
        // valid token can query its capabilities, which tells the two apart.
        if status == StatusCode::FORBIDDEN {
            let question = json!({ "paths": [path] });
            let answer = self.request("sys/capabilities-self", &token, Some(&question)).await;
            let (status, answer) = answer.map_err(failed)?;
            let capabilities = answer["capabilities"].as_array();
            // Encrypting with an unknown name would create the key, which this token may not do.
            if verb == "encrypt" && capabilities.is_some_and(|all| all.contains(&"update".into())) {
                return Err(CallError::Rejected(Rejection::NoSuchEncryptionKey(key.to_owned())));
            }
            // Vault checks the token before it reads a request.
            if matches!(status, StatusCode::OK | StatusCode::BAD_REQUEST) {
                let message = format!(
                    "Access Denied because Vault's policy does not allow this server to {verb} \
                     with the key {key}."
                );
                return Err(Rejection::Iam(IamErrorKind::AccessDenied, message).into());
            }
        }
        Err(failed(format!("{status}: {why}")).into())
    }

    /// Reads the token. That is done for each request, because an agent may replace it.
    pub(super) async fn token(&self) -> Result<HeaderValue, String> {
        let file = self.token_file.clone();
        let token = task::spawn_blocking(move || user_file::read_secret(&file)).await;
        let token = token.unwrap_or_else(|error| Err(error.into()));
        let token =
            token.map_err(|error| format!("read {}: {error}", self.token_file.display()))?;
        HeaderValue::from_str(&token)
            .map_err(|_| "the token is not a valid header value".to_owned())
    }

    /// Sends a POST, or without a body a GET. Returns the status and the JSON of its response, or
    /// why there is none.
    pub(super) async fn request(
        &self,
        path: &str,
        token: &HeaderValue,
        body: Option<&Value>,
    ) -> Result<(StatusCode, Value), String> {
        let request = Request::builder()
            .method(if body.is_some() { Method::POST } else { Method::GET })
            .uri(format!("/v1/{path}"))
            .header("x-vault-token", token)
            .body(http_client::full(body.map(Value::to_string).unwrap_or_default()))
            .map_err(|error| error.to_string())?;
        let exchange = async {
            let response = self.client.send(request).await?;
            let status = response.head.status;
            response.collect(RESPONSE_BYTES_MAX).await.map(|body| (status, body))
        };

        let exchange = timeout(REQUEST_TIMEOUT, exchange).await.map_err(|_| "timed out")?;
        let (status, response) = exchange.map_err(|error| error.to_string())?;
        Ok((status, serde_json::from_slice(&response).unwrap_or_default()))
    }
}

impl fmt::Debug for Vault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Vault({}, {})", self.client.endpoint(), self.engine)
    }
}

impl KeyService for Vault {
    fn seal<'a>(
        &'a self,
        key: &'a str,
        data_key: &'a DataKey,
    ) -> BoxFuture<'a, Result<ByteBuf, CallError>> {
        Box::pin(async move {
            let body = json!({ "plaintext": BASE64_STANDARD.encode(data_key.0) });
            let sealed = self.call("encrypt", key, &body, "ciphertext").await?;
            if !self.has_sealed(sealed.as_bytes()) {
                return Err(
                    Failure::new(Status::Internal, "Vault's response is not a sealed key").into()
                );
            }
            Ok(ByteBuf::from(sealed))
        })
    }

    fn open<'a>(
        &'a self,
        key: &'a str,
        sealed: &'a ByteBuf,
    ) -> BoxFuture<'a, Result<DataKey, CallError>> {
        Box::pin(async move {
            let body = json!({ "ciphertext": String::from_utf8_lossy(sealed) });
            let plain = self.call("decrypt", key, &body, "plaintext").await?;
            let plain = BASE64_STANDARD.decode(plain).ok().and_then(|plain| plain.try_into().ok());
            let key = plain.ok_or_else(|| {
                Failure::new(Status::Internal, "Vault's response is not a data key")
            })?;
            Ok(DataKey(key))
        })
    }

    fn has_sealed(&self, sealed: &[u8]) -> bool {
        sealed.starts_with(CIPHERTEXT_PREFIX)
    }
}
