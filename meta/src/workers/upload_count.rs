//! Counts the uploads that an earlier version began, so that quotas cover them. It looks once
//! per term.
//!
//! Not here: the counting (see `state::upload_usage`).

use std::ops::ControlFlow;
use std::sync::Arc;

use consensus::{Rows, StoreError};
use platform::worker::{Progress, Spec, Worker};
use wire::ids::{BucketId, WriteId};
use wire::status::Failure;

use super::reclaim::propose;
use super::spec;
use crate::server::Om;
use crate::state::command::CountUploads;
use crate::state::schema::{UPLOAD_ORDER, USAGE};
use crate::state::upload_usage::{UPLOADS_COUNTED_MAX, upload_usage_key};
use crate::state::{RowsExt, after};

/// Counts these uploads in its first successful turn.
#[derive(Default)]
pub(super) struct UploadCount {
    is_done: bool,
}

impl Worker for UploadCount {
    type Owner = Om;

    fn spec(&self, om: &Om) -> Spec {
        let essential = Some("quotas depend on it");
        Spec { essential, ..spec("upload-count", "uploads", om.config().open_key_scan_interval_ms) }
    }

    async fn turn(&mut self, om: &Arc<Om>) -> Result<Progress, Failure> {
        if self.is_done {
            return Ok(Progress::done(0));
        }

        let (mut next, mut done) = (Some(Vec::new()), 0);
        while next.is_some() {
            let uploads =
                uncounted(&om.applied_view()?, &mut next).map_err(|error| om.fault(&error))?;
            if uploads.is_empty() {
                tokio::task::yield_now().await;
            } else if let Some(count) =
                propose(om, CountUploads { uploads: uploads.clone() }).await?
            {
                done += u64::from(count);
            } else {
                // One of them needs a damaged row. Count the others.
                for upload in uploads {
                    done += propose(om, CountUploads { uploads: vec![upload] })
                        .await?
                        .map_or(0, u64::from);
                }
            }
        }

        self.is_done = true;
        Ok(Progress::done(done))
    }
}

/// Returns the uploads without counters in the page at `next`, and sets `next` to the following
/// page or to None.
fn uncounted(
    rows: &impl Rows,
    next: &mut Option<Vec<u8>>,
) -> Result<Vec<(BucketId, WriteId)>, StoreError> {
    let from = next.take().unwrap_or_default();
    let (mut uploads, mut seen) = (Vec::new(), 0);
    rows.scan_readable(UPLOAD_ORDER, &from, None, &mut |row_key, value| {
        if let (Some(bucket), Some(upload)) = (row_key.first_chunk(), value.first_chunk()) {
            let upload = WriteId::from_row_key(*upload);
            match rows.contains(USAGE, &upload_usage_key(upload)) {
                Ok(false) => uploads.push((BucketId(u64::from_be_bytes(*bucket)), upload)),
                Ok(true) | Err(StoreError::Corrupt { .. }) => {}
                Err(error) => return Err(error),
            }
        }

        seen += 1;
        *next = (seen == UPLOADS_COUNTED_MAX).then(|| after(row_key));
        Ok(if next.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    Ok(uploads)
}
