//! Finds the multipart uploads that have had no new part for a long time, and aborts them.
//!
//! An upload that a lifecycle rule will abort is left to that rule, even if the rule waits longer.

use std::ops::ControlFlow;

use consensus::Priority;
use platform::database::scan::StepDeadline;
use serde::{Deserialize, Serialize};
use store::{Rows, StoreError};
use wire::clock::UnixMs;
use wire::ids::{BucketId, WriteId};
use wire::names::KeyName;
use wire::object::lifecycle::{Day, Lifecycle};
use wire::om::LIFECYCLE;

use crate::state::apply::Apply;
use crate::state::buckets::{bucket, bucket_config};
use crate::state::objects::multipart;
use crate::state::objects::schema::{
    PART, PartRow, UPLOAD, UPLOAD_ORDER, UploadRow, upload_row_key,
};
use crate::state::{RowsExt, StateError, Txn, after, end_of};

/// Maximum number of uploads that one page looks at.
const UPLOADS_MAX: usize = 256;

/// Aborts an upload, unless it has got a part or a lifecycle rule since it was found.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AbortIdleUpload {
    pub(crate) bucket: BucketId,
    /// The version of the bucket's configuration in which no rule applied.
    pub(crate) config_version: u64,
    pub(crate) key: KeyName,
    pub(crate) upload: WriteId,
    /// When it got its last part, or else when it began.
    pub(crate) active_ms: UnixMs,
}

/// Returns whether it aborted the upload.
impl Apply for AbortIdleUpload {
    type Output = bool;
    const PRIORITY: Priority = Priority::Freeing;

    fn apply(self, txn: &mut Txn) -> Result<bool, StateError> {
        let Some((bucket, row)) = bucket::row_by_id(txn, self.bucket)? else { return Ok(false) };
        let upload = multipart::get(txn, self.bucket, &self.key, self.upload)?;
        let is_idle = row.info(bucket.name.clone(), txn.current).config_version
            == self.config_version
            && activity(txn, self.upload, &upload)?.0 == self.active_ms;
        if is_idle {
            multipart::abort(txn, &bucket, self.upload, &upload)?;
        }
        Ok(is_idle)
    }
}

/// An upload that has been idle.
pub(crate) struct IdleUpload {
    pub(crate) abort: AbortIdleUpload,
    /// The size of its parts.
    pub(crate) bytes: u64,
}

/// The idle ones among some uploads.
#[derive(Default)]
pub(crate) struct IdlePage {
    pub(crate) found: Vec<IdleUpload>,
    /// The row key in `upload_order` at which the next page begins.
    pub(crate) next: Option<Vec<u8>>,
}

/// Returns when an upload was last active, and the size of its parts.
fn activity(
    rows: &impl Rows,
    upload: WriteId,
    row: &UploadRow,
) -> Result<(UnixMs, u64), StoreError> {
    let prefix = upload.to_row_key();
    let parts = rows.rows::<PartRow>(PART, &prefix, Some(&end_of(&prefix)), usize::MAX)?;
    let active_ms = parts.iter().map(|(_, part)| part.modified_ms).fold(row.initiated_ms, u64::max);
    Ok((active_ms, parts.iter().map(|(_, part)| part.size).sum()))
}

/// Returns the uploads from the row key `from` on that have been idle since `before_ms`.
pub(crate) fn page(
    view: &store::ReadView,
    from: &[u8],
    before_ms: UnixMs,
    deadline: StepDeadline,
) -> Result<IdlePage, StoreError> {
    let (mut page, mut seen) = (IdlePage::default(), 0);
    view.scan_readable(UPLOAD_ORDER, from, None, &mut |row_key, value| {
        if let Some((bucket, upload)) = row_key.first_chunk().zip(value.first_chunk()) {
            let (bucket, upload) = (u64::from_be_bytes(*bucket), WriteId::from_row_key(*upload));
            match examine(view, BucketId(bucket), upload, before_ms) {
                Ok(idle) => page.found.extend(idle),
                // What cannot be judged stays.
                Err(StateError::Reject(_) | StateError::Fault(StoreError::Corrupt { .. })) => {}
                Err(StateError::Fault(error)) => return Err(error),
            }
        }
        seen += 1;
        if seen >= UPLOADS_MAX || deadline.has_passed() {
            page.next = Some(after(row_key));
            return Ok(ControlFlow::Break(()));
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(page)
}

fn examine(
    view: &store::ReadView,
    bucket: BucketId,
    upload: WriteId,
    before_ms: UnixMs,
) -> Result<Option<IdleUpload>, StateError> {
    let row = view.row::<UploadRow>(UPLOAD, &upload_row_key(bucket, upload))?;
    let Some(row) = row.filter(|row| row.initiated_ms < before_ms) else { return Ok(None) };
    let (active_ms, bytes) = activity(view, upload, &row)?;
    let Some((found, bucket_row)) = bucket::row_by_id(view, bucket)? else { return Ok(None) };
    if active_ms >= before_ms || bucket_row.settings.is_blocked() {
        return Ok(None);
    }

    // Rules that cannot be read may be about this upload.
    let has_rule = bucket_config::get(view, bucket, &LIFECYCLE)?.is_some_and(|document| {
        let due = |rules: Lifecycle| rules.upload_expiry(row.key.as_str(), 0, Day::REAL);
        Lifecycle::decode(&document).is_none_or(|rules| due(rules).is_some())
    });
    let config_version = bucket_row.info(found.name, view.current()?).config_version;
    let abort = AbortIdleUpload { bucket, config_version, key: row.key, upload, active_ms };
    Ok((!has_rule).then_some(IdleUpload { abort, bytes }))
}
