//! The client, its configuration, and the description of a request.
//!
//! The command line asks for several attempts. A benchmark asks for exactly one, because retries
//! would hide failures from its results.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use http::header::{IF_MATCH, IF_NONE_MATCH};
use http::{HeaderMap, Method, Request};
use http_client::{Body, ClientTls, Dial, Endpoint, Proxy};
use md5::{Digest, Md5};

use crate::body::Payload;
use crate::error::Error;
use crate::quirks::{Quirks, RequestForm, Route};
use crate::retry::Retries;
use crate::sign::Credentials;
use crate::{CONTENT_MD5, md5_header, xml};

/// Region used by default, as by Amazon. Servers without regions expect it too.
const REGION_DEFAULT: &str = "us-east-1";

/// Default for the maximum number of connections. Enough for a command; a benchmark sets its own.
const CONNECTIONS_DEFAULT: usize = 16;

/// Default for the number of attempts, the same as in Amazon's SDKs.
const ATTEMPTS_DEFAULT: u32 = 3;

/// Maximum time for a TCP connection. A server that needs longer is treated as absent.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum time for a response. Allows for a large upload over a slow line or a Complete that joins
/// many parts.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(600);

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
    /// The region named in the signature, until the server names another one.
    pub region: String,
    /// Whether the bucket is part of the host name. Otherwise it is only if the server demands it.
    pub is_virtual_hosted: bool,
    /// The forward proxy, if the server is reached through one.
    pub proxy: Option<Proxy>,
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
    /// How long a request is repeated beyond that while the server throttles.
    pub patience: Duration,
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
            is_virtual_hosted: false,
            proxy: None,
            tls: None,
            dial: None,
            connections: CONNECTIONS_DEFAULT,
            payload: PayloadMode::Signed,
            attempts: ATTEMPTS_DEFAULT,
            patience: Duration::ZERO,
            connect_timeout: CONNECT_TIMEOUT,
            response_timeout: RESPONSE_TIMEOUT,
        }
    }
}

/// A client of one server. Cheap to clone; clones share the connections.
#[derive(Clone)]
pub struct S3Client {
    pub(crate) inner: Arc<S3ClientInner>,
    patience: Duration,
}

pub(crate) struct S3ClientInner {
    pub(crate) http: http_client::Client,
    pub(crate) credentials: Option<Credentials>,
    pub(crate) quirks: Quirks,
    pub(crate) payload: PayloadMode,
    attempts: u32,
}

/// A request without its payload.
pub(crate) struct CallHead<'a> {
    pub(crate) method: Method,
    pub(crate) bucket: &'a str,
    pub(crate) key: &'a str,
    pub(crate) query: &'a [(&'a str, &'a str)],
    pub(crate) headers: HeaderMap,
}

impl CallHead<'_> {
    /// Returns whether it changes an object only if that is in a certain state.
    pub(crate) fn is_conditional_write(&self) -> bool {
        !self.method.is_safe()
            && !self.key.is_empty()
            && (self.headers.contains_key(IF_MATCH) || self.headers.contains_key(IF_NONE_MATCH))
    }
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

    /// Sets a document as the payload. AWS and MinIO require the digest for most kinds.
    pub(crate) fn document(mut self, text: String) -> Self {
        self.headers.insert(CONTENT_MD5, md5_header(&Md5::digest(&text)));
        self.payload(text.into_bytes().into())
    }

    pub(crate) fn split(self) -> (CallHead<'a>, Payload) {
        let Self { method, bucket, key, query, headers, payload } = self;
        (CallHead { method, bucket, key, query, headers }, payload)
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
            proxy: config.proxy,
            requests_max: connections,
            connect_timeout: config.connect_timeout,
            response_timeout: config.response_timeout,
        };
        let http = http_client::Client::new(endpoint.clone(), settings);
        let quirks = Quirks::new(Route { endpoint, region }, config.is_virtual_hosted);
        let inner = Arc::new(S3ClientInner { http, credentials, quirks, payload, attempts });
        Self { inner, patience: config.patience }
    }

    /// Returns a clone with another [`Config::patience`].
    #[must_use]
    pub fn with_patience(&self, patience: Duration) -> Self {
        Self { inner: self.inner.clone(), patience }
    }

    /// Returns the retries for one request. Callers need them only for streams.
    pub fn retries(&self) -> Retries {
        Retries::new(self.inner.attempts, self.patience)
    }

    /// Returns whether the server has demanded a digest of what is uploaded. The client adds one
    /// to all payloads but streams.
    pub fn needs_digests(&self) -> bool {
        self.inner.quirks.needs_digests()
    }

    /// Returns whether the server has proved to lack conditional writes. Their conditions are then
    /// checked just before, so a write of another client in that moment can be overwritten.
    pub fn lacks_conditions(&self) -> bool {
        self.inner.quirks.lacks_conditions()
    }

    /// Returns the form of the requests about a bucket.
    pub(crate) fn form_for(&self, bucket: &str) -> Result<RequestForm, Error> {
        Ok(self.inner.quirks.form_of(&S3Call::bucket(Method::GET, bucket)?.split().0))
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
        self.inner.credentials.is_some()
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
        let no_keys = || Error::Request("a presigned URL needs credentials".into());
        let credentials = self.inner.credentials.as_ref().ok_or_else(no_keys)?;

        let mut form = self.form_for(bucket)?;
        if endpoint != self.endpoint() {
            let region = form.route.region.clone();
            form.route = Arc::new(Route { endpoint: endpoint.clone(), region });
        }
        let (host, path) = form.locate(call.bucket, call.key);
        let url = format!("{}{path}", host.as_ref().unwrap_or(&form.route.endpoint));
        credentials.presign(&form.route.region, method, &url, lifetime)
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
}
