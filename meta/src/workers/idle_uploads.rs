//! Aborts the multipart uploads that are idle for longer than `OmConfig::stale_upload_expiry_ms`, and
//! measures the abandoned ones that stay, for the status.
//!
//! It deletes, so it stops while lifecycle rules are paused, and uses their clock.

use std::sync::Arc;

use platform::worker::{Progress, Spec, Worker};
use rpc::service::CallError;
use wire::om::operator::AbandonedUploads;
use wire::status::Failure;

use super::{check_clock, is_restore_unconfirmed, lifecycle, spec};
use crate::error::failure_of;
use crate::server::Om;
use crate::state::objects::idle_uploads::{self, IdleUpload};

/// Number of days without a new part after which an upload counts as abandoned.
const ABANDONED_DAYS: u64 = 7;

/// Looks at one page of uploads in each iteration.
#[derive(Default)]
pub(super) struct IdleUploads {
    /// The row key at which the pass continues.
    from: Vec<u8>,
    /// What the pass has found so far.
    abandoned: AbandonedUploads,
}

impl Worker for IdleUploads {
    type Owner = Om;

    fn spec(&self, om: &Om) -> Spec {
        let config = om.config();
        let shortest_ms =
            config.lifecycle_day.ms().min(config.stale_upload_expiry_ms.unwrap_or(u64::MAX));
        spec("idle-uploads", "uploads", config.open_key_scan_interval_ms.min(shortest_ms / 4))
    }

    async fn run_once(&mut self, om: &Arc<Om>) -> Result<Progress, Failure> {
        check_clock(om)?;
        let memory = &*om.leading()?;

        let now_ms = om.lock_clock().now_ms();
        let abandoned_ms = now_ms.saturating_sub(ABANDONED_DAYS * om.config().lifecycle_day.ms());
        let stale_ms = om.config().stale_upload_expiry_ms.map_or(0, |ms| now_ms.saturating_sub(ms));
        let (from, before_ms) = (self.from.clone(), abandoned_ms.max(stale_ms));
        let page =
            om.scan(move |view, deadline| idle_uploads::page(view, &from, before_ms, deadline));
        let page = page.await?.map_err(|error| om.fault(&error))?;

        let (mut aborted, mut abandoned) = (0, self.abandoned);
        for IdleUpload { abort, bytes } in page.found {
            if abort.active_ms < stale_ms && may_abort(om, memory).await? {
                let key = abort.key.clone();
                match om.propose(abort).await {
                    Ok(true) => {
                        tracing::info!(key = ?key.as_str(), bytes, "aborted a stale multipart upload");
                        aborted += 1;
                    }
                    // The next pass looks at it again.
                    Ok(false) | Err(CallError::Rejected(_)) => {}
                    Err(error) => return Err(failure_of(error)),
                }
            } else if abort.active_ms < abandoned_ms {
                abandoned.add(AbandonedUploads { count: 1, bytes });
            }
        }

        let has_more = page.next.is_some();
        *self = page.next.map(|from| Self { from, abandoned }).unwrap_or_default();
        if !has_more {
            *memory.abandoned_uploads.lock() = abandoned;
        }
        Ok(Progress { has_more, ..Progress::done(aborted) })
    }
}

async fn may_abort(om: &Om, memory: &crate::leader_memory::LeaderMemory) -> Result<bool, Failure> {
    // A secondary group learns of a pause or a recovery from group 0.
    om.check(memory, wire::om::AccessCheck::default(), false).await.map_err(failure_of)?;
    Ok(!lifecycle::is_paused(om)? && !is_restore_unconfirmed(om))
}
