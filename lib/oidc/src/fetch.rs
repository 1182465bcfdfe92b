//! Calls the URLs of one issuer, with limits on addresses, time and size.
//!
//! To prevent DNS rebinding, a host name is resolved once, and the connection goes to an address
//! that was checked. Otherwise a name server could return a public address for the check and an
//! internal one for the call. A proxy is given that address too, and never the name.

#![expect(clippy::disallowed_methods, reason = "issuers are not simulated")]

use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{ACCEPT, HOST};
use http::{HeaderValue, Request, StatusCode, Uri};
use http_client::{Authorities, Client, Endpoint, Proxy};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::address::is_public;

/// Timeout of a call, from waiting for a permit to the end of the response.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time to connect to one address. It leaves time to try the next one.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of a name's addresses that are tried.
const ADDRESSES_MAX: usize = 8;
/// Maximum size of a response in bytes. The key sets of large issuers have about 20 KiB.
const RESPONSE_BYTES_MAX: usize = 128 << 10;

/// Limits DNS lookups of user-supplied names. A lookup blocks a thread that disk I/O needs too, and
/// continues after its call has timed out.
static LOOKUPS: Semaphore = Semaphore::const_new(16);

/// Why a call failed. The text continues a sentence about a URL.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FetchError {
    #[error("is not an HTTP URL")]
    BadUrl,
    #[error("does not use https. Only the operator can allow that, in [[oidc_issuers]]")]
    NotHttps,
    /// Unknown and internal names get the same error, so that an attacker cannot probe for internal
    /// ones.
    #[error(
        "has no public address. Only the operator can allow an internal issuer, in [[oidc_issuers]]"
    )]
    NotPublic,
    #[error("cannot be reached, or its certificate is not trusted")]
    Unreachable(String),
    #[error("did not respond in time")]
    Timeout,
    #[error("returned more than {RESPONSE_BYTES_MAX} bytes")]
    TooLarge,
    #[error("returned a redirect, which is not followed")]
    Redirect,
    #[error("returned status {}", .0.as_u16())]
    Status(StatusCode),
}

/// An HTTP URL.
#[derive(Debug, Clone)]
pub(crate) struct Url {
    uri: Uri,
    endpoint: Endpoint,
}

impl Url {
    pub(crate) fn parse(text: &str) -> Result<Self, FetchError> {
        let uri: Uri = text.parse().map_err(|_| FetchError::BadUrl)?;
        let (scheme, authority) =
            uri.scheme_str().zip(uri.authority()).ok_or(FetchError::BadUrl)?;
        let endpoint = format!("{scheme}://{authority}").parse().map_err(|_| FetchError::BadUrl)?;
        Ok(Self { uri, endpoint })
    }

    fn has_origin_of(&self, other: &Self) -> bool {
        self.endpoint.to_string().eq_ignore_ascii_case(&other.endpoint.to_string())
    }
}

/// The origin of an issuer that the operator has listed. It may be internal and use plain HTTP.
#[derive(Debug)]
pub(crate) struct AllowedOrigin {
    pub(crate) url: Url,
    /// The CAs for this origin. `None` means the system's.
    pub(crate) trust: Option<Authorities>,
}

/// Makes the calls for one issuer.
#[derive(Debug)]
pub(crate) struct Fetcher {
    pub(crate) allowed: Option<AllowedOrigin>,
    /// Limits concurrent calls.
    pub(crate) permits: Arc<Semaphore>,
}

impl Fetcher {
    /// Parses a URL, and rejects plain HTTP outside the allowed origin.
    pub(crate) fn parse(&self, text: &str) -> Result<Url, FetchError> {
        let url = Url::parse(text)?;
        if !url.endpoint.is_https() && self.allowance(&url).is_none() {
            return Err(FetchError::NotHttps);
        }
        Ok(url)
    }

    /// Returns the document at a URL.
    pub(crate) async fn get(&self, url: &str) -> Result<Bytes, FetchError> {
        match self.send(url, Request::default(), &self.permits).await? {
            (StatusCode::OK, body) => Ok(body),
            (status, _) => Err(FetchError::Status(status)),
        }
    }

    /// Sends a request to a URL as soon as one of `permits` is free.
    pub(crate) async fn send(
        &self,
        url: &str,
        request: Request<Bytes>,
        permits: &Semaphore,
    ) -> Result<(StatusCode, Bytes), FetchError> {
        let url = self.parse(url)?;
        let call = async {
            let _permit = permits.acquire().await.expect("it is never closed");
            self.call(&url, request).await
        };

        let (status, body) =
            timeout(CALL_TIMEOUT, call).await.map_err(|_| FetchError::Timeout)??;
        if status.is_redirection() {
            return Err(FetchError::Redirect);
        }
        Ok((status, body))
    }

    async fn call(
        &self,
        url: &Url,
        mut request: Request<Bytes>,
    ) -> Result<(StatusCode, Bytes), FetchError> {
        *request.uri_mut() = url.uri.clone();
        let headers = request.headers_mut();
        headers.insert(HOST, url.endpoint.authority().clone());
        headers.insert(ACCEPT, HeaderValue::from_static("application/json"));

        // Try the next address only if nothing was sent to this one.
        let mut failure = FetchError::NotPublic;
        for endpoint in self.endpoints(url).await? {
            let client = self.client(url, endpoint)?;
            let exchange = async {
                let response = client.send(request.clone().map(http_client::full)).await?;
                let status = response.head.status;
                Ok((status, response.collect(RESPONSE_BYTES_MAX).await?))
            };

            // The client's other timeouts are longer than the whole call may take.
            failure = match exchange.await {
                Ok(response) => return Ok(response),
                Err(http_client::Error::Timeout(_)) => FetchError::Timeout,
                Err(error @ http_client::Error::Connect { .. }) => {
                    FetchError::Unreachable(error.reason())
                }
                Err(http_client::Error::TooLarge { .. }) => return Err(FetchError::TooLarge),
                Err(error) => return Err(FetchError::Unreachable(error.reason())),
            };
        }
        Err(failure)
    }

    /// Returns where a URL may be called. Behind a proxy, only the proxy may know the address of an
    /// issuer that the operator has listed.
    async fn endpoints(&self, url: &Url) -> Result<Vec<Endpoint>, FetchError> {
        if self.allowance(url).is_some() && Proxy::of_environment(&url.endpoint).is_some() {
            return Ok(vec![url.endpoint.clone()]);
        }
        let scheme = if url.endpoint.is_https() { "https" } else { "http" };
        let at = |address| format!("{scheme}://{address}").parse().map_err(|_| FetchError::BadUrl);
        self.addresses(url).await?.into_iter().map(at).collect()
    }

    /// Returns the addresses of a URL's host that may be called.
    async fn addresses(&self, url: &Url) -> Result<Vec<SocketAddr>, FetchError> {
        let is_allowed = self.allowance(url).is_some();
        let permit = if is_allowed { None } else { LOOKUPS.acquire().await.ok() };
        let target = (url.endpoint.host().to_owned(), url.endpoint.port());
        let lookup = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            target.to_socket_addrs()
        });

        match lookup.await.unwrap_or_else(|error| Err(error.into())) {
            Ok(found) => Ok(found
                .filter(|address| is_allowed || is_public(address.ip()))
                .take(ADDRESSES_MAX)
                .collect()),
            Err(error) if is_allowed => Err(FetchError::Unreachable(error.to_string())),
            Err(_) => Err(FetchError::NotPublic),
        }
    }

    /// Returns a client that connects to `endpoint` and expects the certificate of the URL's host.
    fn client(&self, url: &Url, endpoint: Endpoint) -> Result<Client, FetchError> {
        let proxy = Proxy::of_environment(&url.endpoint);
        let mut config =
            http_client::Config { proxy, connect_timeout: CONNECT_TIMEOUT, ..Default::default() };
        if url.endpoint.is_https() {
            let own = self.allowance(url).and_then(|allowed| allowed.trust.clone());
            let trust = own.or_else(|| Authorities::of_system().ok()).ok_or_else(|| {
                FetchError::Unreachable("this machine has no trusted CA certificates".into())
            })?;
            config.tls = Some(trust.into_tls(Some(url.endpoint.host().to_owned())));
        }
        Ok(Client::new(endpoint, config))
    }

    fn allowance(&self, url: &Url) -> Option<&AllowedOrigin> {
        self.allowed.as_ref().filter(|allowed| allowed.url.has_origin_of(url))
    }
}
