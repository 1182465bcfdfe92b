//! The client, its configuration, and how a request is sent and retried.
//!
//! The command line asks for several attempts. A benchmark asks for exactly one, because retries
//! would hide failures from its results. Only payloads in memory can be sent again. After a broken
//! exchange, a request is retried only if repeating it does no harm.

use std::sync::Arc;
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};
use futures_util::future::join_all;
use http::header::{CONTENT_LENGTH, HOST, USER_AGENT};
use http::{HeaderMap, HeaderValue, Method, Request};
use http_body_util::BodyExt;
use http_client::{Body, ClientTls, Dial, Endpoint, Response};

use crate::body::Payload;
use crate::encode;
use crate::error::Error;
use crate::sign::{Credentials, EMPTY_SHA256, Signer, UNSIGNED_PAYLOAD};
use crate::xml;

/// Region used by default, as by Amazon. Servers without regions expect it too.
const REGION_DEFAULT: &str = "us-east-1";

/// Default for the maximum number of connections. Enough for a command; a benchmark sets its own.
const CONNECTIONS_DEFAULT: usize = 16;

/// Default for the number of attempts, the same as in Amazon's SDKs.
const ATTEMPTS_DEFAULT: u32 = 3;

/// Delay before the first retry. It doubles with each further one.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Maximum time for a TCP connection. A server that needs longer is treated as absent.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum time for a response. Allows for a large upload over a slow line or a Complete that joins
/// many parts.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(600);

/// Maximum length of an error document in bytes. Real ones have about a kilobyte.
const ERROR_BYTES_MAX: usize = 1 << 20;

/// Whether the signature covers bodies in memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PayloadMode {
    /// The signature covers the SHA-256 of the body.
    Signed,
    /// `UNSIGNED-PAYLOAD`: less work on both sides, but the body is not protected.
    Unsigned,
}

/// How to connect to a server: address, credentials, limits and timeouts.
#[derive(Debug, Clone)]
pub struct Config {
    /// The server.
    pub endpoint: Endpoint,
    /// `None` sends plain HTTP requests, without a signature and without any `x-amz-` header.
    pub credentials: Option<Credentials>,
    /// The region named in the signature.
    pub region: String,
    /// TLS for an `https` endpoint, which is refused without it.
    pub tls: Option<Arc<dyn ClientTls>>,
    /// Opens the connections instead of TCP.
    pub dial: Option<Arc<dyn Dial>>,
    /// Maximum number of connections in use at once.
    pub connections: usize,
    /// Whether bodies are signed.
    pub payload: PayloadMode,
    /// Total number of attempts; 1 means no retries.
    pub attempts: u32,
    /// Maximum time to open a TCP connection.
    pub connect_timeout: Duration,
    /// Maximum time to send a request and receive the head of its response, and then for each piece
    /// of the body.
    pub response_timeout: Duration,
}

impl Config {
    /// Returns a configuration for anonymous access with default settings.
    pub fn new(endpoint: Endpoint) -> Self {
        Self {
            endpoint,
            credentials: None,
            region: REGION_DEFAULT.into(),
            tls: None,
            dial: None,
            connections: CONNECTIONS_DEFAULT,
            payload: PayloadMode::Signed,
            attempts: ATTEMPTS_DEFAULT,
            connect_timeout: CONNECT_TIMEOUT,
            response_timeout: RESPONSE_TIMEOUT,
        }
    }
}

/// A client of one server. Cheap to clone; clones share the connections.
#[derive(Clone)]
pub struct S3Client {
    inner: Arc<S3ClientInner>,
}

struct S3ClientInner {
    http: http_client::Client,
    signer: Option<Signer>,
    payload: PayloadMode,
    attempts: u32,
}

/// One request before it is signed.
pub(crate) struct S3Call<'a> {
    pub(crate) method: Method,
    pub(crate) bucket: &'a str,
    pub(crate) key: &'a str,
    pub(crate) query: &'a [(&'a str, &'a str)],
    pub(crate) headers: HeaderMap,
    pub(crate) payload: Payload,
}

impl<'a> S3Call<'a> {
    pub(crate) fn bucket(method: Method, bucket: &'a str) -> Result<Self, Error> {
        if bucket.is_empty() {
            return Err(Error::Request("bucket name is empty".into()));
        }
        Ok(Self {
            method,
            bucket,
            key: "",
            query: &[],
            headers: HeaderMap::new(),
            payload: Payload::empty(),
        })
    }

    pub(crate) fn object(method: Method, bucket: &'a str, key: &'a str) -> Result<Self, Error> {
        if key.is_empty() {
            // Without a key the request would apply to the bucket.
            return Err(Error::Request("key is empty".into()));
        }
        Ok(Self { key, ..Self::bucket(method, bucket)? })
    }

    pub(crate) fn query(self, query: &'a [(&'a str, &'a str)]) -> Self {
        Self { query, ..self }
    }

    pub(crate) fn payload(self, payload: Payload) -> Self {
        Self { payload, ..self }
    }
}

impl S3Client {
    /// Makes a client. It does not connect yet.
    pub fn new(config: Config) -> Self {
        let Config { endpoint, credentials, region, tls, connections, payload, attempts, .. } =
            config;
        let settings = http_client::Config {
            tls,
            dial: config.dial,
            requests_max: connections,
            connect_timeout: config.connect_timeout,
            response_timeout: config.response_timeout,
        };
        let http = http_client::Client::new(endpoint, settings);
        let signer = credentials.map(|credentials| Signer::new(credentials, region));
        Self { inner: Arc::new(S3ClientInner { http, signer, payload, attempts: attempts.max(1) }) }
    }

    /// Opens `count` connections in advance. The pool connects only for a request, so this sends
    /// as many anonymous `HEAD /` at once, and accepts any response.
    pub async fn connect(&self, count: usize) -> Result<(), Error> {
        let probes = (0..count).map(|_| {
            let mut request = Request::new(Body::default());
            *request.method_mut() = Method::HEAD;
            self.inner.http.send(request)
        });

        for result in join_all(probes).await {
            match result {
                // A server may close connections of strangers. They are opened again when needed.
                Ok(_) | Err(http_client::Error::Transport(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Returns the address of the server.
    pub fn endpoint(&self) -> &Endpoint {
        self.inner.http.endpoint()
    }

    /// Returns whether requests are signed.
    pub(crate) fn is_signed(&self) -> bool {
        self.inner.signer.is_some()
    }

    /// Returns a URL with which anyone can send one kind of request to an object, with this
    /// client's permissions.
    ///
    /// `endpoint` is the address at which its users reach the server. The signature covers it.
    pub fn presign(
        &self,
        endpoint: &Endpoint,
        method: &Method,
        bucket: &str,
        key: &str,
        lifetime: Duration,
    ) -> Result<String, Error> {
        let call = S3Call::object(method.clone(), bucket, key)?;
        let signer = self.inner.signer.as_ref();
        let signer =
            signer.ok_or_else(|| Error::Request("a presigned URL needs credentials".into()))?;

        let path = encode::path(call.bucket, call.key);
        let now_ms = wire::clock::now_ms();
        let query =
            signer.presign(now_ms, method.as_str(), endpoint.authority(), &path, lifetime)?;
        Ok(format!("{endpoint}{path}?{query}"))
    }

    /// Sends a request and returns its response. An unsuccessful response is an error.
    pub(crate) async fn send(&self, call: S3Call<'_>) -> Result<Response, Error> {
        let path = encode::path(call.bucket, call.key);
        let query = if call.query.is_empty() { String::new() } else { encode::query(call.query) };
        let target = if query.is_empty() { path.clone() } else { format!("{path}?{query}") };
        let digest = self.digest(&call.payload);
        let idempotent = call.method != Method::POST;

        let mut payload = call.payload;
        let mut delays = ExponentialBuilder::default()
            .with_min_delay(RETRY_DELAY)
            .with_jitter()
            .with_max_times(self.inner.attempts as usize - 1)
            .build();
        loop {
            let spare = if self.inner.attempts > 1 { payload.try_clone() } else { None };
            let mut headers = call.headers.clone();
            headers.insert(HOST, self.inner.http.endpoint().authority().clone());
            if let Some(signer) = &self.inner.signer {
                signer.sign(
                    wire::clock::now_ms(),
                    call.method.as_str(),
                    &path,
                    &query,
                    &digest,
                    &mut headers,
                )?;
            }

            let attempt = self.attempt(&call.method, &target, headers, payload).await;
            match attempt {
                Err(error) if error.is_retryable(idempotent) => match (spare, delays.next()) {
                    (Some(copy), Some(delay)) => {
                        tokio::time::sleep(delay).await;
                        payload = copy;
                    }
                    _ => return Err(error),
                },
                other => return other,
            }
        }
    }

    /// Sends any request about an object, or about the bucket if `key` is empty. Returns the headers
    /// and the body of a successful response.
    pub async fn request(
        &self,
        method: Method,
        (bucket, key): (&str, &str),
        query: &[(&str, &str)],
        headers: HeaderMap,
        payload: Payload,
    ) -> Result<(HeaderMap, bytes::Bytes), Error> {
        let call = S3Call { key, query, headers, payload, ..S3Call::bucket(method, bucket)? };
        let mut response = self.send(call).await?;
        let headers = std::mem::take(&mut response.head.headers);
        Ok((headers, response.collect(xml::DOCUMENT_BYTES_MAX).await?))
    }

    /// Sends a request and returns the whole body of its response.
    pub(crate) async fn call(&self, call: S3Call<'_>) -> Result<bytes::Bytes, Error> {
        Ok(self.send(call).await?.collect(xml::DOCUMENT_BYTES_MAX).await?)
    }

    async fn attempt(
        &self,
        method: &Method,
        target: &str,
        mut headers: HeaderMap,
        payload: Payload,
    ) -> Result<Response, Error> {
        headers.entry(USER_AGENT).or_insert(HeaderValue::from_static(wire::USER_AGENT));
        let length = payload.length();
        if length > 0 || matches!(*method, Method::PUT | Method::POST) {
            headers.insert(CONTENT_LENGTH, HeaderValue::from(length));
        }
        let mut request = Request::new(payload.into_body().map_err(Into::into).boxed_unsync());
        *request.method_mut() = method.clone();
        *request.uri_mut() = target
            .parse()
            .map_err(|_| Error::Request(format!("{target:?} is too long for a URI")))?;
        *request.headers_mut() = headers;

        let response = self.inner.http.send(request).await?;
        if response.head.status.is_success() {
            return Ok(response);
        }

        let (status, headers) = (response.head.status, response.head.headers.clone());
        // The status is enough for an error, so it is returned even if the body cannot be read.
        let body = response.collect(ERROR_BYTES_MAX).await.unwrap_or_default();
        Err(xml::error(status, &headers, &body))
    }

    /// Returns the payload's digest for the signature, or its substitute.
    fn digest(&self, payload: &Payload) -> String {
        if self.inner.signer.is_none() || payload.length() == 0 {
            return EMPTY_SHA256.into();
        }
        match self.inner.payload {
            PayloadMode::Unsigned => UNSIGNED_PAYLOAD.into(),
            PayloadMode::Signed => payload.sha256().unwrap_or_else(|| UNSIGNED_PAYLOAD.into()),
        }
    }
}
