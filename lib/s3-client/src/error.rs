//! The errors of an exchange, grouped by who must act.
//!
//! [`Error::S3`] is an error response of the server with its code. All others come from this side
//! or the network.

use std::io;
use std::time::Duration;

use http::StatusCode;
use thiserror::Error as ThisError;

/// S3 error codes after which the same request may be sent again later.
const RETRY_CODES: [&str; 3] = ["InternalError", "ServiceUnavailable", "RequestTimeout"];
/// The codes with which servers ask for fewer requests, besides the status 429.
const THROTTLING_CODES: [&str; 5] =
    ["SlowDown", "SlowDownRead", "SlowDownWrite", "TooManyRequests", "RequestLimitExceeded"];

/// A failed operation.
#[derive(Debug, ThisError)]
pub enum Error {
    /// The request cannot be sent, for example because a header value or a name is invalid.
    #[error("request cannot be sent: {0}")]
    Request(String),
    /// No TCP connection could be opened.
    #[error("no connection to {address}")]
    Connect {
        /// Host and port.
        address: String,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The connection broke, or the server does not speak HTTP.
    #[error("http exchange failed")]
    Transport(#[source] http_client::TransportError),
    /// The response, or its next piece, did not arrive within the configured time.
    #[error("no response within {0:?}")]
    Timeout(Duration),
    /// The server answered with an error.
    #[error(transparent)]
    S3(Box<S3Error>),
    /// The server's response does not follow the S3 protocol.
    #[error("unexpected response: {0}")]
    Response(String),
    /// A response body is longer than the caller's limit.
    #[error("response body is longer than {limit} bytes")]
    TooLarge {
        /// The limit that was exceeded.
        limit: usize,
    },
}

impl From<http_client::Error> for Error {
    fn from(error: http_client::Error) -> Self {
        match error {
            http_client::Error::Connect { address, source } => Self::Connect { address, source },
            http_client::Error::Transport(error) => Self::Transport(error),
            http_client::Error::Timeout(limit) => Self::Timeout(limit),
            http_client::Error::TooLarge { limit } => Self::TooLarge { limit },
        }
    }
}

/// An error response of an S3 server.
#[derive(Debug, Clone, Default, PartialEq, Eq, ThisError)]
#[error("{}", self.describe())]
pub struct S3Error {
    /// HTTP status.
    pub status: StatusCode,
    /// S3 error code such as `NoSuchKey`. Empty if the server sent none, as for most HEAD requests.
    pub code: String,
    /// The server's explanation; may be empty.
    pub message: String,
    /// The `<Reason>` element, with which Ferrozone tells apart errors that have the same code.
    /// Usually empty.
    pub reason: String,
    /// The server's id of the request, to be quoted to its operator; may be empty.
    pub request_id: String,
    /// The region of the bucket or the server, if the response names it.
    pub region: String,
    /// How long the server asks the client to wait.
    pub retry_after: Option<Duration>,
    /// Whether the client has changed the form of its requests, so that a repetition may succeed.
    pub is_adapted_to: bool,
}

impl S3Error {
    fn describe(&self) -> String {
        let mut text = if self.code.is_empty() {
            self.status.to_string()
        } else {
            format!("{} ({})", self.code, self.status.as_u16())
        };

        if !self.message.is_empty() {
            text.push_str(": ");
            text.push_str(&self.message);
        }
        if !self.request_id.is_empty() {
            text.push_str(&format!(" [request {}]", self.request_id));
        }
        text
    }
}

impl Error {
    /// Returns the server's error response, if this is one.
    pub fn s3(&self) -> Option<&S3Error> {
        match self {
            Self::S3(error) => Some(error),
            _ => None,
        }
    }

    /// Returns whether the server said that the bucket, key or upload does not exist.
    pub fn is_not_found(&self) -> bool {
        self.s3().is_some_and(|error| error.status == StatusCode::NOT_FOUND)
    }

    /// Returns whether the server asks for fewer requests.
    pub fn is_throttling(&self) -> bool {
        self.s3().is_some_and(|error| {
            // MinIO has the same codes for an object that has lost too many shards.
            let is_damaged = error.message.contains("unreadable");
            error.status == StatusCode::TOO_MANY_REQUESTS
                || (THROTTLING_CODES.contains(&error.code.as_str()) && !is_damaged)
        })
    }

    /// Returns whether a read has failed because the object has SSE-C. That has no code of its own,
    /// but all servers speak of encryption.
    pub fn needs_customer_key(&self) -> bool {
        self.s3().is_some_and(|error| {
            let text = format!("{} {}", error.code, error.message).to_lowercase();
            error.status == StatusCode::BAD_REQUEST
                && text.contains("encrypt")
                && !text.contains("kms")
        })
    }

    /// Returns a name for counting errors: the S3 code if there is one, otherwise the kind of
    /// failure.
    pub fn kind(&self) -> String {
        match self {
            Self::S3(error) if error.code.is_empty() => format!("http {}", error.status.as_u16()),
            Self::S3(error) => error.code.clone(),
            Self::Request(_) => "request".into(),
            Self::Connect { .. } => "connect".into(),
            Self::Transport(_) => "transport".into(),
            Self::Timeout(_) => "timeout".into(),
            Self::Response(_) => "response".into(),
            Self::TooLarge { .. } => "too large".into(),
        }
    }

    /// Returns whether the same request may succeed later. `idempotent` tells that repeating it
    /// does no harm.
    pub(crate) fn is_retryable(&self, idempotent: bool) -> bool {
        match self {
            Self::Connect { .. } => true,
            Self::Transport(error) => idempotent && !error.is_user(),
            Self::S3(error) => {
                matches!(error.status.as_u16(), 500 | 502 | 503 | 504)
                    || self.is_throttling()
                    || RETRY_CODES.contains(&error.code.as_str())
            }
            _ => false,
        }
    }
}
