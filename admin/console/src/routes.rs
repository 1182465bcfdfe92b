//! The routes of the console's API, and the path that every request takes.
//!
//! ```text
//!   another site's? -> signing in, or a session -> the route -> its handler
//! ```
//!
//! This module defends against cross-site request forgery: another site's page can make a browser
//! send requests here, even with the session cookie if that site is on the same host. Requests that
//! the browser marks as cross-site in `Sec-Fetch-Site` are rejected. Requests that change state
//! must also carry [`CONSOLE_HEADER`], which another site's page cannot add.
//!
//! Neither check needs the console's own URL, and routing uses only the part of the path after the
//! last `/api/`. So the console works behind any proxy and under any path prefix.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use aws_sigv4::http_request::SignableBody;
use axum::body::Body;
use axum::extract::{ConnectInfo, Request};
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use http::header::{CACHE_CONTROL, SET_COOKIE};
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use http_body_util::BodyExt;
use platform::fair_share::Payer;
use rpc::http::{SignerName, UserSlot};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::archive::{self, Archives};
use crate::error::ConsoleError;
use crate::keys::UserKeys;
use crate::selection::Selections;
use crate::session::{CONSOLE_HEADER, Session, Sessions, SignedIn};
use crate::{Backend, ConsoleSettings, docs, files, proxy, single_sign_on};

/// The route for signing in with `{access_key, secret_key}`. Only it and those of the sign-in
/// through an issuer need no session.
pub const SIGN_IN: (Method, &str) = (Method::POST, "/api/session");

/// Maximum size of a JSON body in bytes. Request targets are the longest part.
const JSON_BYTES_MAX: usize = 32 << 10;
/// How long a JSON body may take to arrive.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum size in bytes of a response of S3 or STS that the console reads itself.
pub(crate) const RESPONSE_BYTES_MAX: usize = 64 << 10;

pub(crate) type HandlerResult = Result<Response, ConsoleError>;
type Handler =
    fn(Arc<Console>, SessionRequest) -> Pin<Box<dyn Future<Output = HandlerResult> + Send>>;

/// A route that needs a session.
pub struct Route {
    /// The HTTP methods that the route accepts.
    pub methods: &'static [Method],
    /// The path, without any prefix that a proxy adds.
    pub path: &'static str,
    handler: Handler,
}

/// Every route that needs a session.
pub const ROUTES: &[Route] = &[
    Route {
        methods: &[Method::GET],
        path: "/api/session",
        handler: |console, call| Box::pin(async move { Ok(get_session(&console, call).await) }),
    },
    Route {
        methods: &[Method::DELETE],
        path: "/api/session",
        handler: |console, call| Box::pin(async move { Ok(sign_out(&console, &call)) }),
    },
    Route {
        methods: &[Method::GET, Method::HEAD, Method::PUT, Method::POST, Method::DELETE],
        path: "/api/s3",
        handler: |console, call| Box::pin(async move { proxy::s3(&console, call).await }),
    },
    Route {
        methods: &[Method::GET, Method::POST, Method::PUT],
        path: "/api/admin",
        handler: |console, call| Box::pin(async move { proxy::admin(&console, call).await }),
    },
    Route {
        methods: &[Method::GET],
        path: "/api/ticket",
        handler: |_, call| Box::pin(async move { proxy::ticket(&call) }),
    },
    Route {
        methods: &[Method::POST],
        path: "/api/share",
        handler: |console, call| Box::pin(async move { proxy::share(&console, call).await }),
    },
    Route {
        methods: &[Method::POST],
        path: "/api/archive",
        handler: |console, call| Box::pin(archive::prepare(console, call)),
    },
    Route {
        methods: &[Method::GET],
        path: "/api/zip",
        handler: |console, call| Box::pin(async move { archive::download(console, &call) }),
    },
];

/// What all requests share.
pub(crate) struct Console {
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) settings: ConsoleSettings,
    pub(crate) archives: Archives,
    pub(crate) selections: Selections,
    sessions: Sessions,
}

/// A request of a signed-in user.
pub(crate) struct SessionRequest {
    pub(crate) session: Arc<Session>,
    pub(crate) peer: IpAddr,
    pub(crate) request: Request,
}

/// Serves the console.
pub fn router(backend: Arc<dyn Backend>, settings: ConsoleSettings) -> Router {
    let (archives, selections, sessions) = Default::default();
    let console = Arc::new(Console { backend, settings, archives, selections, sessions });
    Router::new().fallback(move |request: Request| handle(console.clone(), request))
}

async fn handle(console: Arc<Console>, request: Request) -> Response {
    let Some((_, name)) = request.uri().path().rsplit_once("/api/") else {
        let head = request.into_parts().0;
        return docs::handle(&head).unwrap_or_else(|| files::handle(&head));
    };

    let path = format!("/api/{name}");
    let mut response = dispatch(console, &path, request).await.unwrap_or_else(|refusal| {
        tracing::debug!(path, %refusal, "rejected a browser request");
        refusal.into_response()
    });
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

async fn dispatch(console: Arc<Console>, path: &str, request: Request) -> HandlerResult {
    reject_cross_site(request.method(), request.headers())?;

    let peer = request.extensions().get::<ConnectInfo<SocketAddr>>();
    let peer = peer.map_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED), |peer| peer.0.ip());

    // A session must begin directly in `/api/`, because its cookie is sent only below that folder.
    match (request.method(), path) {
        route if route == (&SIGN_IN.0, SIGN_IN.1) => return sign_in(&console, peer, request).await,
        (&Method::GET, "/api/oidc") => return single_sign_on::describe(&console),
        (&Method::POST, "/api/oidc-begin") => return single_sign_on::begin(&console).await,
        (&Method::POST, "/api/oidc-finish") => {
            return single_sign_on::finish(&console, peer, request).await;
        }
        _ => {}
    }

    let session = find_session(&console.sessions, path, &request)?;
    if let Some(user_slot) = request.extensions().get::<UserSlot>() {
        user_slot.charge_to(&session.user.payer);
    }

    let route =
        ROUTES.iter().find(|route| route.path == path && route.methods.contains(request.method()));
    let handler = route.ok_or(ConsoleError::NoRoute)?.handler;
    handler(console, SessionRequest { session, peer, request }).await
}

/// Returns the session of a request. A ticket can replace the token only for downloads.
fn find_session(
    sessions: &Sessions,
    path: &str,
    request: &Request,
) -> Result<Arc<Session>, ConsoleError> {
    let is_download = ["/api/s3", "/api/zip"].contains(&path)
        && [Method::GET, Method::HEAD].contains(request.method());
    match proxy::split_ticket(request.uri()) {
        (_, Some(ticket)) if is_download => sessions.find_by_ticket(
            request.headers(),
            proxy::target_of(request.uri())?.as_str(),
            ticket,
        ),
        _ => sessions.find(request.headers()),
    }
}

/// Rejects a cross-site request.
fn reject_cross_site(method: &Method, headers: &HeaderMap) -> Result<(), ConsoleError> {
    // `none` is a person who opened a bookmark. `same-site` may be another program on this host.
    // Browsers leave the header out for plain HTTP, but then no other site can read the response.
    let site = headers.get("sec-fetch-site").map(HeaderValue::as_bytes);
    let is_own = matches!(site, None | Some(b"same-origin" | b"none"));
    let is_reading = [Method::GET, Method::HEAD].contains(method);
    if is_own && (is_reading || headers.contains_key(CONSOLE_HEADER)) {
        Ok(())
    } else {
        Err(ConsoleError::ForeignSite)
    }
}

/// Reads a short body within a deadline.
pub(crate) async fn read_body(mut body: Body, bytes_max: usize) -> Result<Vec<u8>, ConsoleError> {
    let read = async {
        let mut bytes = Vec::new();
        while let Some(frame) = body.frame().await {
            let frame =
                frame.map_err(|_| ConsoleError::BadRequest("The request body is incomplete."))?;
            let Some(data) = frame.data_ref() else { continue };
            if bytes.len() + data.len() > bytes_max {
                return Err(ConsoleError::BadRequest("The body is too long."));
            }
            // The data is copied, because a frame of one byte can keep a whole buffer of the
            // connection in memory.
            bytes.extend_from_slice(data);
        }
        Ok(bytes)
    };
    tokio::time::timeout(BODY_TIMEOUT, read).await.map_err(|_| ConsoleError::TooSlow)?
}

pub(crate) async fn json<T: DeserializeOwned>(body: Body) -> Result<T, ConsoleError> {
    let bytes = read_body(body, JSON_BYTES_MAX).await?;
    serde_json::from_slice(&bytes)
        .map_err(|_| ConsoleError::BadRequest("The request body is not the expected JSON."))
}

#[derive(Deserialize)]
struct SignInRequest {
    access_key: String,
    secret_key: String,
}

/// Starts a session if S3 accepts the keys.
async fn sign_in(console: &Console, peer: IpAddr, request: Request) -> HandlerResult {
    let (head, body) = request.into_parts();
    let SignInRequest { access_key, secret_key } = json(body).await?;
    let keys = UserKeys::new(access_key, secret_key, None, console.settings.region.clone());

    // The gateway limits wrong secrets, so it must learn the address that a proxy reports.
    let mut check = Request::new(Body::empty());
    keys.sign("GET", "/", check.headers_mut(), SignableBody::empty())?;
    proxy::copy_forwarded(&head.headers, check.headers_mut());
    let response = console.backend.s3(check, peer).await;

    // The gateway identifies the signer if the signature is valid, even if it denies the request.
    let Some(payer) = response.extensions().get::<Payer>().cloned() else {
        return Err(match response.status() {
            StatusCode::FORBIDDEN | StatusCode::BAD_REQUEST => ConsoleError::WrongKeys,
            StatusCode::TOO_MANY_REQUESTS => ConsoleError::TooManyAttempts,
            _ => ConsoleError::Unavailable,
        });
    };

    tracing::info!(
        target: wire::AUDIT_TARGET,
        access_key = keys.access_key(), %peer, "signed in to the console"
    );
    let mut user = SignedIn::by_keys(keys, payer);
    if let Some(SignerName(name)) = response.extensions().get() {
        user.name.clone_from(name);
    }
    Ok(begin_session(console, &head.headers, user))
}

/// Replaces the session of a request, if it has one, by a new one for `user`.
pub(crate) fn begin_session(console: &Console, headers: &HeaderMap, user: SignedIn) -> Response {
    console.sessions.end(headers);
    let came_by_https = headers.get("x-forwarded-proto").is_some_and(|scheme| scheme == "https");
    let (cookie, token) = console.sessions.begin(user, console.settings.is_secure || came_by_https);
    (StatusCode::NO_CONTENT, [(SET_COOKIE, cookie)], [(CONSOLE_HEADER, token)]).into_response()
}

fn sign_out(console: &Console, call: &SessionRequest) -> Response {
    let cookie = console.sessions.end(call.request.headers());
    (StatusCode::NO_CONTENT, [(SET_COOKIE, cookie)]).into_response()
}

/// Returns the signed-in user, and whether that user may use the admin API.
async fn get_session(console: &Console, call: SessionRequest) -> Response {
    let mut response = serde_json::json!({
        "access_key": call.session.user.keys.access_key(),
        "name": call.session.user.name,
        "expires_ms": call.session.user.expires_ms,
        "version": env!("CARGO_PKG_VERSION"),
        "region": console.settings.region,
        "s3_url": proxy::s3_url(&console.settings, call.request.headers()),
    });

    // This call does not depend on the cluster, so it succeeds while nodes are down.
    let mut request = Request::new(Body::empty());
    *request.uri_mut() = Uri::from_static("/api/admin?to=/api/v1/openapi");
    let admin = proxy::admin(console, SessionRequest { request, ..call }).await;
    response["is_operator"] = admin.is_ok_and(|response| response.status().is_success()).into();
    Json(response).into_response()
}
