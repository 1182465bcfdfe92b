//! The web console's server: signs users in, and forwards their browsers' requests to S3 and the
//! admin API.
//!
//! ```text
//!   browser -> same site? session? -> sign with the user's keys -> gateway or admin API
//! ```
//!
//! * `routes`: the table of routes, and the path that every request takes.
//! * `session`: who is signed in, and how a request proves it.
//! * `single_sign_on`: signing in through OpenID Connect.
//! * `keys`: signs requests with Signature Version 4.
//! * `proxy`: the two forwarding routes, and presigned links.
//! * `archive`: folders and selections as a zip file, with `selection`, `zip` and `zip_names`.
//! * `files`: the web application. `dist/` holds it as built from `web/`, so that `cargo build`
//!   needs no Node.
//! * `docs`: the documentation, which needs no sign-in.
//!
//! The console decides nothing about permissions. It signs each request with the user's
//! credentials, and the gateway or the admin API authorizes it like any other
//! (docs/design/administration.md#the-console).
//!
//! Invariants:
//! * Every API route except sign-in needs a session, and all reject cross-site requests.
//! * Secrets stay in this process. The browser has only a session cookie and a session token that
//!   it sends in a header. Neither works without the other.
//! * A stored object is never rendered as HTML or run as a script in the console's origin, whatever
//!   its `Content-Type` is.
//!
//! The caller owns the listener, and provides access to S3 and the admin API through [`Backend`].

#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests use the real machine"))]

mod archive;
mod docs;
mod error;
mod files;
mod keys;
mod proxy;
mod routes;
mod selection;
mod session;
mod single_sign_on;
mod zip;
mod zip_names;

use std::net::IpAddr;

use axum::extract::Request;
use axum::response::Response;
use futures_util::future::BoxFuture;

pub use routes::{ROUTES, Route, SIGN_IN, router};
pub use session::CONSOLE_HEADER;
pub use single_sign_on::SingleSignOn;

/// The services to which the console passes requests.
pub trait Backend: Send + Sync {
    /// Handles a request as the S3 port does. `peer` is the other end of the browser's connection.
    /// If the signature is right, the response has the extension [`platform::fair_share::Payer`].
    fn s3(&self, request: Request, peer: IpAddr) -> BoxFuture<'_, Response>;
    /// Handles a signed call of the admin API.
    fn admin(&self, request: Request) -> BoxFuture<'_, Response>;
}

/// What the console must know of the server.
#[derive(Debug, Clone)]
pub struct ConsoleSettings {
    /// The region that requests are signed for.
    pub region: String,
    /// The URL of S3 in shared links. None if it is the S3 port under the name by which the browser
    /// found the console.
    pub s3_url: Option<String>,
    /// `http` or `https`, as the S3 port speaks it.
    pub s3_scheme: &'static str,
    /// The port number of S3, used in shared links if `s3_url` is not set.
    pub s3_port: u16,
    /// Whether the console's own port speaks HTTPS.
    pub is_secure: bool,
    /// Signing in through OpenID Connect. None: people can only sign in with keys.
    pub single_sign_on: Option<SingleSignOn>,
}
