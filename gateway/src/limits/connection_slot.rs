//! Accounts for each connection to the S3 port, so that no client can exhaust the connection limit.
//!
//! A new connection is unauthenticated. It is kept in a pending list, from which it may be evicted
//! when new connections arrive. Its first validly signed request removes it from the list and
//! charges it to that request's *payer*, normally the signing account. It can then no longer be
//! evicted. If the payer already has its share of connections, the request gets SlowDown.
//!
//! An evicted client can be told SlowDown only until its response begins. So a long response to an
//! anonymous request also takes the connection off the list, and charges it to the client's address.
//! Once the response is sent, the connection is pending again: idle anonymous connections cost an
//! attacker nothing, and must not reduce the shares of accounts.
//!
//! A trusted proxy sends many users' requests over one connection, so its connections are never
//! evicted. Each is charged to the payer of its latest request, which may be anonymous.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use platform::fair_share::{Budget, BudgetGrant, Payer};
use rpc::http::PendingSlot;

use crate::protocol::error::S3Error;

/// A connection's slot in the port's connection limit.
pub(crate) struct ConnectionSlot {
    budget: Arc<Budget>,
    /// Its entry in the pending list. None for trusted proxies.
    pending_slot: Option<PendingSlot>,
    grant: Mutex<Option<BudgetGrant>>,
    /// Whether the grant is only for an anonymous download.
    is_downloading: AtomicBool,
}

impl ConnectionSlot {
    pub(crate) fn new(budget: Arc<Budget>, pending_slot: Option<PendingSlot>) -> Arc<Self> {
        Arc::new(Self {
            budget,
            pending_slot,
            grant: Mutex::default(),
            is_downloading: AtomicBool::new(false),
        })
    }

    /// Charges the connection to the payer of its current request. The error closes the connection.
    pub(crate) fn charge(&self, payer: &Payer) -> Result<(), S3Error> {
        let mut grant = self.grant.lock();
        let is_charged = grant.as_ref().is_some_and(|grant| grant.payer() == payer);
        if is_charged || (payer.is_anonymous() && self.pending_slot.is_some()) {
            return Ok(());
        }

        // The old grant stays until there is a new one, because a rejected client can delay the
        // close.
        *grant = Some(self.budget.try_reserve(payer, 1).ok_or_else(too_many)?);
        self.is_downloading.store(false, Ordering::Relaxed);
        if let Some(pending_slot) = &self.pending_slot {
            pending_slot.mark_authenticated();
        }
        Ok(())
    }

    /// Protects a pending connection from eviction until [`Self::end_download`]. The error closes
    /// the connection.
    pub(crate) fn begin_download(&self) -> Result<(), S3Error> {
        let Some(pending_slot) = &self.pending_slot else { return Ok(()) };
        if pending_slot.is_authenticated() || self.is_downloading.load(Ordering::Relaxed) {
            return Ok(());
        }

        // A few addresses can use up the share of anonymous clients. An address's only download
        // has a larger share, so that it takes hundreds of addresses to lock out the others.
        let payer = pending_slot.payer();
        let grant = match self.budget.held_by(payer) {
            0 => self.budget.try_reserve_in_use(payer, 1),
            _ => self.budget.try_reserve(payer, 1),
        };
        *self.grant.lock() = Some(grant.ok_or_else(too_many)?);
        self.is_downloading.store(true, Ordering::Relaxed);
        pending_slot.suspend();
        Ok(())
    }

    /// Records that the socket has accepted the last byte of a response.
    pub(crate) fn end_download(&self) {
        if self.is_downloading.load(Ordering::Relaxed)
            && let Some(pending_slot) = &self.pending_slot
        {
            self.is_downloading.store(false, Ordering::Relaxed);
            *self.grant.lock() = None;
            pending_slot.resume();
        }
    }

    /// Resolves when an unauthenticated connection is evicted in favor of a new one.
    pub(crate) async fn evicted(&self) {
        match &self.pending_slot {
            Some(pending_slot) => pending_slot.evicted().await,
            None => std::future::pending().await,
        }
    }
}

fn too_many() -> S3Error {
    S3Error::slow_down("too many connections are open").with_header("connection", "close")
}
