//! Reads the marks that keep data from being deleted until an operator has confirmed a restore or a
//! loss of metadata.
//!
//! Not here: setting and clearing them (see `restored`).

use store::{Rows, StoreError};
use wire::storage::reconcile::OrphanHold;

use crate::state::RowsExt;
use crate::state::cluster::schema::{
    META, META_DOUBT, META_RESTORED, META_RESTORED_HERE, META_SALVAGED,
};

/// Returns why no orphans may be freed, as far as rows tell.
pub(crate) fn of_orphans(rows: &impl Rows) -> Result<Option<OrphanHold>, StoreError> {
    if rows.contains(META, META_RESTORED)? {
        return Ok(Some(OrphanHold::Restore));
    }
    if rows.contains(META, META_DOUBT)? {
        return Ok(Some(OrphanHold::Doubt));
    }
    Ok(rows.contains(META, META_SALVAGED)?.then_some(OrphanHold::Salvage))
}

/// Returns what has put the metadata in doubt, if anything has.
pub(crate) fn doubt(rows: &impl Rows) -> Result<Option<String>, StoreError> {
    rows.row(META, META_DOUBT)
}

/// Whether this group's own recovery waits for the confirmation.
pub(crate) fn is_restored_here(rows: &impl Rows) -> Result<bool, StoreError> {
    rows.contains(META, META_RESTORED_HERE)
}

/// Whether a recovery or a doubt waits for the confirmation.
pub(crate) fn is_restore_unconfirmed(rows: &impl Rows) -> Result<bool, StoreError> {
    Ok(rows.contains(META, META_RESTORED)? || rows.contains(META, META_DOUBT)?)
}
