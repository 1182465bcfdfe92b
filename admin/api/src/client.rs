//! The typed client of the admin API.
//!
//! A signature must include the node's *challenge*, a random value that identifies the server
//! process, so that a captured request cannot be replayed elsewhere. Each call therefore fetches
//! the challenge and then sends the signed request. Behind a load balancer the two can reach
//! different nodes, and only in that case is the call retried.
//!
//! Every failure is an [`ErrorResponse`]: either the node's own, or one that the client creates
//! with the code `unreachable`, `unavailable`, `outcome_unknown`, `bad_request` or `bad_response`.

use std::sync::Arc;
use std::time::Duration;

use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{HeaderMap, Method, Request, StatusCode};
use http_client::{ClientTls, Config, Error, Proxy, Response, full};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Map, Value};
use tokio::time::timeout;
use wire::clock;
use wire::cluster_key::ClusterKey;
use wire::ids::ClusterId;

use crate::access_key::AccessKey;
use crate::codes::Reason;
use crate::endpoint::{ByteStream, Endpoint, ErrorResponse, Page, has_body};
use crate::signature::{CHALLENGE_PATH, sign};

/// Maximum size of a response in bytes. A page of a thousand containers takes about a MiB.
const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// Maximum size of the node's challenge in bytes. A real one has 32 digits.
const CHALLENGE_BYTES_MAX: usize = 1 << 10;
/// Time limit of a JSON call, and of each piece of a download. A change of membership
/// waits for replicas to catch up.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for connecting and fetching the challenge. A connection alone proves nothing, because
/// the kernel accepts connections even for a stopped process.
const CHALLENGE_TIMEOUT: Duration = Duration::from_secs(4);
/// Maximum number of attempts to get the challenge and the request to the same node.
const ATTEMPTS_MAX: usize = 5;
/// Page size for fetching a complete list. A page of the largest entities still fits in a response.
const ENTRIES_PER_PAGE: u32 = 100;

/// The key with which a client signs.
pub enum ClientKey {
    /// The cluster key. It may make every call, also while OM has no leader.
    Cluster(ClusterKey),
    /// An access key.
    Access(AccessKey),
}

/// A client of one node's admin API.
pub struct Client {
    address: http_client::Endpoint,
    config: Config,
    key: ClientKey,
}

impl Client {
    /// Creates a client that signs with `key`. An `https` address needs `tls`.
    pub fn new(
        address: http_client::Endpoint,
        tls: Option<Arc<dyn ClientTls>>,
        key: ClientKey,
    ) -> Self {
        let config = Config { tls, response_timeout: RESPONSE_TIMEOUT, ..Config::default() };
        Self { address, config, key }
    }

    /// Makes it connect through a proxy.
    #[must_use]
    pub fn with_proxy(self, proxy: Option<Proxy>) -> Self {
        Self { config: Config { proxy, ..self.config }, ..self }
    }

    /// Returns the id of the cluster whose key is used, or None for an access key.
    pub fn cluster(&self) -> Option<ClusterId> {
        match &self.key {
            ClientKey::Cluster(key) => Some(key.id),
            ClientKey::Access(_) => None,
        }
    }

    /// Calls an endpoint.
    pub async fn call<E: Endpoint>(&self, request: E) -> Result<E::Response, ErrorResponse> {
        let request = EncodedRequest::new(E::ROUTE, serde_json::to_value(request));
        serde_json::from_value(self.exchange(request).await?).map_err(version_mismatch)
    }

    /// Returns all entries of a list. `page` makes the request from its `after` and `max`.
    pub async fn call_all<T, E: Endpoint<Response = Page<T>>>(
        &self,
        page: impl Fn(Option<String>, Option<u32>) -> E,
    ) -> Result<Vec<T>, ErrorResponse> {
        let (mut all, mut after) = (Vec::new(), None);
        loop {
            let Page { items, next } = self.call(page(after, Some(ENTRIES_PER_PAGE))).await?;
            all.extend(items);
            if next.is_none() {
                return Ok(all);
            }
            after = next;
        }
    }

    /// Returns the JSON at any path, which may have a query.
    pub async fn get_json(&self, target: String) -> Result<Value, ErrorResponse> {
        self.exchange(EncodedRequest { method: Method::GET, target, body: String::new() }).await
    }

    /// Calls an endpoint that responds with bytes, and passes each piece to `write`.
    pub async fn download<E: Endpoint<Response = ByteStream>, F: From<ErrorResponse>>(
        &self,
        request: E,
        mut write: impl FnMut(&[u8]) -> Result<(), F>,
    ) -> Result<(), F> {
        // A download changes nothing, so it can be repeated after a timeout.
        let repeatable = |refusal: ErrorResponse| match refusal.code.as_str() {
            "outcome_unknown" => ErrorResponse::new("unavailable", refusal.message),
            _ => refusal,
        };
        let transport_error = |error| repeatable(self.transport_error(&Method::GET, error));

        let request = EncodedRequest::new(E::ROUTE, serde_json::to_value(request));
        let mut response = self.send(&request).await.map_err(repeatable)?;
        while let Some(piece) = response.chunk().await.map_err(transport_error)? {
            write(&piece)?;
        }
        Ok(())
    }

    async fn exchange(&self, request: EncodedRequest) -> Result<Value, ErrorResponse> {
        let call = async { self.read_json(&request.method, self.send(&request).await?).await };
        let late = |_| self.transport_error(&request.method, Error::Timeout(RESPONSE_TIMEOUT));
        timeout(RESPONSE_TIMEOUT, call).await.map_err(late)?
    }

    /// Sends a request, and repeats it if it reached another node than the challenge came from.
    async fn send(&self, request: &EncodedRequest) -> Result<Response, ErrorResponse> {
        for _ in 1..ATTEMPTS_MAX {
            match self.send_once(request).await {
                Err(refusal) if refusal.reason == Some(Reason::WrongChallenge) => {}
                result => return result,
            }
        }
        self.send_once(request).await
    }

    /// Signs and sends a request. Returns the response if its status is a success.
    async fn send_once(&self, request: &EncodedRequest) -> Result<Response, ErrorResponse> {
        // A new client has no connections to other nodes behind the same address.
        let http = http_client::Client::new(self.address.clone(), self.config.clone());
        let silent =
            |_| self.unreachable(&format!("it was silent for {} s", CHALLENGE_TIMEOUT.as_secs()));
        let challenge =
            timeout(CHALLENGE_TIMEOUT, self.challenge(&http)).await.map_err(silent)??;

        let (target, signature) = self.sign(request, &challenge)?;
        let EncodedRequest { method, body, .. } = request;
        let mut request = Request::builder()
            .method(method)
            .uri(&target)
            .header(CONTENT_TYPE, "application/json")
            .body(full(body.clone()))
            .map_err(|error| {
                ErrorResponse::new("bad_request", format!("{target} is no path: {error}"))
            })?;
        request.headers_mut().extend(signature);

        let response = http.send(request).await.map_err(|error| match error {
            Error::Connect { .. } => self.unreachable(&error.reason()),
            Error::Transport(_) if *method == Method::GET => self.unreachable(&error.reason()),
            _ => self.transport_error(method, error),
        })?;
        if response.head.status.is_success() {
            return Ok(response);
        }
        Err(serde_json::from_value(self.read_json(method, response).await?)
            .unwrap_or_else(version_mismatch))
    }

    /// Returns the path with the query, and the headers of the signature.
    fn sign(
        &self,
        EncodedRequest { method, target, body }: &EncodedRequest,
        challenge: &str,
    ) -> Result<(String, HeaderMap), ErrorResponse> {
        let body = body.as_bytes();
        match &self.key {
            ClientKey::Cluster(key) => {
                let value = sign(key, challenge, method.as_str(), target, body, clock::now_ms());
                Ok((target.clone(), HeaderMap::from_iter([(AUTHORIZATION, value)])))
            }
            ClientKey::Access(key) => {
                let separator = if target.contains('?') { '&' } else { '?' };
                let target = format!("{target}{separator}challenge={}", escape(&challenge.into()));
                let headers = key.sign(method, self.address.authority(), &target, body);
                let refuse = |error| {
                    ErrorResponse::new("bad_request", format!("cannot sign the call: {error}"))
                };
                Ok((target, headers.map_err(refuse)?))
            }
        }
    }

    async fn challenge(&self, http: &http_client::Client) -> Result<String, ErrorResponse> {
        let unreachable = |error: Error| self.unreachable(&error.reason());
        let request = Request::get(CHALLENGE_PATH).body(full("")).expect("the path is valid");
        let response = http.send(request).await.map_err(unreachable)?;

        let status = response.head.status;
        let body = response.collect(CHALLENGE_BYTES_MAX).await.map_err(unreachable)?;
        let challenge = String::from_utf8(body.into()).ok().filter(|_| status.is_success());
        challenge.ok_or_else(|| self.wrong_port(status))
    }

    async fn read_json(&self, method: &Method, response: Response) -> Result<Value, ErrorResponse> {
        let status = response.head.status;
        let body = response
            .collect(RESPONSE_BYTES_MAX)
            .await
            .map_err(|error| self.transport_error(method, error))?;
        serde_json::from_slice(&body).map_err(|_| self.wrong_port(status))
    }

    fn transport_error(&self, method: &Method, error: Error) -> ErrorResponse {
        let address = &self.address;
        match error {
            Error::Timeout(limit) => ErrorResponse::new(
                "outcome_unknown",
                format!("{address} did not respond within {} s", limit.as_secs()),
            ),
            Error::Transport(_) if *method != Method::GET => ErrorResponse::new(
                "outcome_unknown",
                format!(
                    "the connection to {address} was lost during the request: {}",
                    error.reason()
                ),
            ),
            _ => ErrorResponse::new(
                "bad_response",
                format!("the response from {address} was truncated: {}", error.reason()),
            ),
        }
    }

    fn unreachable(&self, reason: &str) -> ErrorResponse {
        let message = format!(
            "no response from {}: {reason}. Check that the node is running and that this is its \
             admin port (admin.address)",
            self.address
        );
        ErrorResponse::new("unreachable", message)
    }

    fn wrong_port(&self, status: StatusCode) -> ErrorResponse {
        let message = format!(
            "unexpected response from {} (status {status}). Check that this is the admin port of \
             a running node with the admin role",
            self.address
        );
        ErrorResponse::new("unreachable", message)
    }
}

fn version_mismatch(error: serde_json::Error) -> ErrorResponse {
    let message = format!(
        "cannot decode the response; check that the client and the node have the same version: \
         {error}"
    );
    ErrorResponse::new("bad_response", message)
}

/// A request whose fields are distributed over the path, the query and the body.
struct EncodedRequest {
    method: Method,
    target: String,
    body: String,
}

impl EncodedRequest {
    fn new((method, path): (Method, &str), fields: serde_json::Result<Value>) -> Self {
        let Ok(Value::Object(fields)) = fields else {
            panic!("{path} needs a struct as its request")
        };

        let (mut target, mut body) = (path.to_owned(), Map::new());
        for (name, value) in fields {
            let variable = format!("{{{name}}}");
            if path.contains(&variable) {
                target = target.replace(&variable, &escape(&value));
            } else if has_body(&method) {
                body.insert(name, value);
            } else if !value.is_null() {
                let separator = if target.contains('?') { '&' } else { '?' };
                target += &format!("{separator}{name}={}", escape(&value));
            }
        }

        let body = if body.is_empty() { String::new() } else { Value::from(body).to_string() };
        Self { method, target, body }
    }
}

/// Escapes a part of a path or a value in a query, so that it cannot change the rest.
fn escape(value: &Value) -> String {
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    utf8_percent_encode(&text, NON_ALPHANUMERIC).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ForgetDatanode, ListVolumes, RemoveMember, Service};

    fn encode<E: Endpoint>(request: E) -> String {
        let request = EncodedRequest::new(E::ROUTE, serde_json::to_value(request));
        format!("{} {} {}", request.method, request.target, request.body)
    }

    #[test]
    fn fields_are_escaped_and_sent_in_path_query_or_body() {
        assert_eq!(
            encode(ForgetDatanode { id: "../scm?x=1".to_owned(), force: true }),
            r#"POST /api/v1/datanodes/%2E%2E%2Fscm%3Fx%3D1/forget {"force":true}"#
        );
        assert_eq!(
            encode(ListVolumes { owner: None, after: Some("a b&c".to_owned()), max: Some(5) }),
            "GET /api/v1/volumes?after=a%20b%26c&max=5 "
        );
        assert_eq!(
            encode(RemoveMember { group: Service::OM, raft_id: 4, force: false }),
            "DELETE /api/v1/groups/om/members/4?force=false "
        );
    }
}
