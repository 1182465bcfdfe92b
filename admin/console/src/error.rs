//! Refusals of the console itself, as JSON with a code for programs and a message for people.

use axum::Json;
use axum::response::{IntoResponse, Response};
use http::StatusCode;

/// Why the console did not pass a request on.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ConsoleError {
    #[error("You are not signed in, or your session has ended.")]
    NoSession,
    #[error("This request came from another site.")]
    ForeignSite,
    #[error("The access key or the secret is wrong.")]
    WrongKeys,
    #[error("Too many attempts to sign in. Wait a minute.")]
    TooManyAttempts,
    #[error("{0}")]
    BadRequest(&'static str),
    #[error("The body did not arrive in time. Nothing was changed.")]
    TooSlow,
    #[error("The console has no such route.")]
    NoRoute,
    #[error("The store does not answer yet. Nothing was changed.")]
    Unavailable,
}

impl IntoResponse for ConsoleError {
    fn into_response(self) -> Response {
        let (status, code) = match self {
            Self::NoSession => (StatusCode::UNAUTHORIZED, "no_session"),
            Self::ForeignSite => (StatusCode::FORBIDDEN, "foreign_site"),
            Self::WrongKeys => (StatusCode::FORBIDDEN, "wrong_keys"),
            Self::TooManyAttempts => (StatusCode::TOO_MANY_REQUESTS, "too_many_attempts"),
            Self::BadRequest(_) => (StatusCode::BAD_REQUEST, "bad_request"),
            Self::TooSlow => (StatusCode::REQUEST_TIMEOUT, "too_slow"),
            Self::NoRoute => (StatusCode::NOT_FOUND, "no_route"),
            Self::Unavailable => (StatusCode::SERVICE_UNAVAILABLE, "unavailable"),
        };
        (status, Json(serde_json::json!({ "code": code, "message": self.to_string() })))
            .into_response()
    }
}
