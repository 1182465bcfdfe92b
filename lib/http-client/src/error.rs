//! The ways in which a request fails. Only [`Error::Connect`] proves that nothing was sent.

use std::error::Error as StdError;
use std::time::Duration;
use std::{fmt, io};

use hyper_util::client::legacy;

use crate::BoxError;

/// A request that got no complete response.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// No connection could be opened, so the server has not seen the request.
    #[error("no connection to {address}")]
    Connect {
        /// The server's URL.
        address: String,
        /// The cause.
        source: io::Error,
    },
    /// The connection broke, or the server does not speak HTTP.
    #[error("http exchange failed")]
    Transport(#[source] TransportError),
    /// The connection, the response or its next piece did not arrive within the configured time.
    #[error("no response within {0:?}")]
    Timeout(Duration),
    /// The body of the response is longer than the caller's limit.
    #[error("response body is longer than {limit} bytes")]
    TooLarge {
        /// The limit in bytes.
        limit: usize,
    },
}

impl Error {
    /// Returns the cause alone, for messages that name the server themselves.
    pub fn reason(&self) -> String {
        self.source().unwrap_or(self).to_string()
    }

    pub(crate) fn transport(error: impl Into<BoxError>) -> Self {
        Self::Transport(TransportError(error.into()))
    }
}

/// The reason why an exchange broke off.
#[derive(Debug)]
pub struct TransportError(BoxError);

impl TransportError {
    /// Returns whether the request itself is at fault, for example because its body failed.
    pub fn is_user(&self) -> bool {
        self.inner().downcast_ref().is_some_and(hyper::Error::is_user)
    }

    /// Skips the pool's error, which says only that a request failed.
    fn inner(&self) -> &(dyn StdError + 'static) {
        self.0.downcast_ref().and_then(legacy::Error::source).unwrap_or(&*self.0)
    }
}

impl fmt::Display for TransportError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self.inner(), f)
    }
}

impl StdError for TransportError {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.inner().source()
    }
}

/// Returns a copy of the I/O error behind an error of hyper-util, which only lends it.
pub(crate) fn io_cause(error: &dyn StdError) -> io::Error {
    let Some(cause) = error.source().and_then(|cause| cause.downcast_ref::<io::Error>()) else {
        return io::Error::other(error.to_string());
    };
    match cause.raw_os_error() {
        Some(code) => io::Error::from_raw_os_error(code),
        None => io::Error::new(cause.kind(), cause.to_string()),
    }
}
