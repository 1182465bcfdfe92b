//! Extractors that parse and authenticate an S3 request.
//!
//! The checks have a fixed order. The bucket and key are parsed first. The signature is next.
//! Routing errors, such as an unsupported operation, are reported last, so that a client with an
//! invalid signature sees only the authentication error.
//!
//! Invariant: no extractor reads the body, so a client that waits for `100 Continue` gets these
//! errors before it sends anything.

use std::convert::Infallible;
use std::sync::Arc;

use auth::PayloadMode;
use axum::extract::{FromRequest, FromRequestParts, Request};
use http::Version;
use http::header::HOST;
use http::request::Parts;
use platform::fair_share::{BudgetGrant, Payer};

use crate::access::authentication::{Caller, SignedContent, authenticate};
use crate::access::gateway::Gateway;
use crate::access::request::RequestContext;
use crate::body::request_body::BodySource;
use crate::drop_in;
use crate::limits::memory::UNCHARGED_BYTES;
use crate::protocol::error::{S3Error, clip};
use crate::protocol::query::Query;
use crate::protocol::request::arguments::Arguments;
use crate::protocol::request::copy_source::CopySource;
use crate::protocol::request::target::RequestTarget;
use crate::protocol::request::{head, s3_control};
use crate::routes::{self, Route, RouteScope};
use crate::service::exchange::Exchange;

/// The bucket, key and query of a request. axum's `Path` and `Query` decode by other rules than S3.
struct ParsedUri {
    target: RequestTarget,
    query: Query,
}

impl FromRequestParts<Arc<Gateway>> for ParsedUri {
    type Rejection = S3Error;

    async fn from_request_parts(
        parts: &mut Parts,
        gateway: &Arc<Gateway>,
    ) -> Result<Self, S3Error> {
        if parts.version == Version::HTTP_11 && !parts.headers.contains_key(HOST) {
            return Err(S3Error::invalid_request("Missing required header for this request: Host"));
        }
        s3_control::reject(parts)?;

        let target = RequestTarget::of(parts, &gateway.config.domains)?;
        let exchange = Exchange::of(&parts.extensions);
        let summary = &mut exchange.state().summary;
        summary.bucket = target.bucket.as_deref().map(clip);
        summary.key = target.key.clone();

        Ok(Self { target, query: Query::unchecked(parts.uri.query())? })
    }
}

/// A request whose operation is known and whose signature, if it has one, is valid. The caller of
/// an operation that the table marks `before_authentication` is anonymous.
///
/// It takes the URI and the headers out of the request, so later extractors do not see them.
pub(super) struct AuthenticatedRequest {
    pub(super) exchange: Arc<Exchange>,
    pub(super) context: Arc<RequestContext>,
    pub(super) route: &'static Route,
    _head_memory: Option<BudgetGrant>,
}

impl FromRequestParts<Arc<Gateway>> for AuthenticatedRequest {
    type Rejection = S3Error;

    async fn from_request_parts(
        parts: &mut Parts,
        gateway: &Arc<Gateway>,
    ) -> Result<Self, S3Error> {
        let ParsedUri { target, query } = ParsedUri::from_request_parts(parts, gateway).await?;
        let exchange = Exchange::of(&parts.extensions);
        let connection = exchange.connection.clone();
        let received_ms = wire::clock::now_ms();

        // Find the operation, but defer any error until the signature has been verified.
        let merged_headers = head::with_query_headers(&parts.method, &parts.headers, &query);
        let found = merged_headers.and_then(|merged_headers| {
            let headers = merged_headers.as_ref().unwrap_or(&parts.headers);
            let route = match routes::find_optional(&gateway.config, &parts.method, &target) {
                Some(route) => route,
                None => routes::find(&parts.method, RouteScope::of(&target), &query, headers)?,
            };
            query.check(|name| route.reads(name))?;
            Ok((route, merged_headers))
        });
        let caller = if found.as_ref().is_ok_and(|(route, _)| route.is_before_authentication) {
            Caller::Anonymous(PayloadMode::Unsigned)
        } else {
            let signed = SignedContent::Head(parts, &target);
            authenticate(gateway, &connection, signed, received_ms).await?
        };

        // The caller pays for the connection and the head.
        let (route, merged_headers, head_memory) = {
            let mut state = exchange.state();
            let payer = state.payer.insert(connection.charge(&caller, parts.uri.path())?);
            let head_memory = charge_head(gateway, payer, parts)?;

            let (route, merged_headers) = found?;
            state.summary.operation = Some(route.operation.name);
            state.summary.user = caller.identity().cloned();
            (route, merged_headers, head_memory)
        };
        let operation = &route.operation;

        let config = &gateway.config;
        let headers = merged_headers.as_ref().unwrap_or(&parts.headers);
        let merged_headers =
            drop_in::adapt_headers(config, &parts.method, headers).or(merged_headers);
        let headers = merged_headers.as_ref().unwrap_or(&parts.headers);
        let mut arguments = Arguments::parse(operation.arguments, headers, &query, received_ms);
        arguments.version_id = drop_in::version_id(config, arguments.version_id);
        if let Some(source) = &mut arguments.copy_source {
            source.version = drop_in::version_id(config, source.version.take());
        }
        if operation.name == "RenameObject" {
            // Policies and logs see it as the source of a copy. Its handler rejects an invalid one.
            arguments.copy_source = CopySource::parse_renamed(headers, &target).ok().map(|it| it.0);
        }
        let head = take_head(parts);
        let mut context = Arc::new(RequestContext {
            received_ms,
            id: Some(exchange.id),
            merged_headers,
            query,
            arguments,
            ..RequestContext::new(gateway.clone(), connection, operation, head, target, caller)
        });

        if drop_in::keys::may_change(&context) && !route.is_before_authentication {
            let context = Arc::get_mut(&mut context).expect("it is not shared yet");
            Box::pin(drop_in::keys::resolve_head(context)).await?;
            exchange.state().summary.key = context.target.key.clone();
        }
        Ok(Self { exchange, context, route, _head_memory: head_memory })
    }
}

/// The body has no limit here, because each operation has its own.
impl<S: Sync> FromRequest<S> for BodySource {
    type Rejection = Infallible;

    async fn from_request(request: Request, _: &S) -> Result<Self, Infallible> {
        Ok(Self::Body(request.into_body()))
    }
}

/// Moves the head out of a request, which saves a copy of all headers. The extensions stay, because
/// a context that held its `Exchange` would be part of a reference cycle.
pub(super) fn take_head(parts: &mut Parts) -> Parts {
    let (mut rest, ()) = Request::new(()).into_parts();
    rest.extensions = std::mem::take(&mut parts.extensions);
    std::mem::replace(parts, rest)
}

/// Charges for a head with many headers or a long query, which takes much more memory than its text
/// once it is parsed.
fn charge_head(
    gateway: &Gateway,
    payer: &Payer,
    parts: &Parts,
) -> Result<Option<BudgetGrant>, S3Error> {
    /// The bytes that a header takes in the maps of a request, without its value.
    const HEADER_BYTES: usize = 256;

    let bytes = HEADER_BYTES * parts.headers.len() + 2 * parts.uri.query().map_or(0, str::len);
    if bytes <= 2 * UNCHARGED_BYTES {
        return Ok(None);
    }
    let grant = gateway.document_memory.try_reserve(payer, bytes);
    grant.map(Some).ok_or_else(|| S3Error::slow_down("too many large requests are in progress"))
}
