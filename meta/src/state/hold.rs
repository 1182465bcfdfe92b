//! Reads the marks that keep data from being deleted until an operator has confirmed a restore or a
//! loss of metadata.
//!
//! Not here: setting and clearing them (see `restored`).

use consensus::{Rows, StoreError};
use wire::reconcile::OrphanHold;

use crate::state::schema::{META, META_RESTORED, META_SALVAGED};

/// Returns why no orphans may be freed, as far as rows tell.
pub(crate) fn of_orphans(rows: &impl Rows) -> Result<Option<OrphanHold>, StoreError> {
    if rows.contains(META, META_RESTORED)? {
        return Ok(Some(OrphanHold::Restore));
    }
    Ok(rows.contains(META, META_SALVAGED)?.then_some(OrphanHold::Salvage))
}

/// Whether a restore waits for its confirmation.
pub(crate) fn is_restore_unconfirmed(rows: &impl Rows) -> Result<bool, StoreError> {
    rows.contains(META, META_RESTORED)
}
