//! Charges each connection of the S3 port to somebody, so that nobody can take all of them.
//!
//! A new connection waits in the lobby, where it may be closed to make room. With its first validly
//! signed request it leaves the lobby and is charged to that request's payer. From then on it is
//! never closed for others. A payer who has no share left gets SlowDown instead.
//!
//! A trusted proxy's connections are never in the lobby, because the next request on them may be
//! anybody's. Each is charged to the payer of its latest request, who may be a stranger.
//!
//! Not here: accepting connections (`server`).

use std::sync::Arc;

use client::http::Standing;
use parking_lot::Mutex;

use crate::limits::budget::{Budget, Grant};
use crate::limits::payer::Payer;
use crate::protocol::error::S3Error;

/// A connection's place among those of the port.
pub(crate) struct ConnectionSlot {
    budget: Arc<Budget>,
    /// Its place in the lobby. None for trusted proxies.
    standing: Option<Standing>,
    grant: Mutex<Option<Grant>>,
}

impl ConnectionSlot {
    pub(crate) fn new(budget: Arc<Budget>, standing: Option<Standing>) -> Arc<Self> {
        Arc::new(Self { budget, standing, grant: Mutex::default() })
    }

    /// Charges the connection to the payer of its current request. The error closes the connection.
    pub(crate) fn charge(&self, payer: &Payer) -> Result<(), S3Error> {
        let mut grant = self.grant.lock();
        let is_charged = grant.as_ref().is_some_and(|grant| grant.is_of(payer));
        if is_charged || (payer.is_stranger() && self.standing.is_some()) {
            return Ok(());
        }

        // The old grant stays until there is a new one, because a refused client can delay the
        // close.
        let too_many = || {
            S3Error::slow_down("too many connections are open").with_header("connection", "close")
        };
        *grant = Some(self.budget.try_reserve(payer, 1, 1).ok_or_else(too_many)?);
        if let Some(standing) = &self.standing {
            standing.prove();
        }
        Ok(())
    }
}
