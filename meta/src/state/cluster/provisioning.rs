//! Keeps the records of provisioning files, all in one row.

use consensus::Priority;
use wire::om::{
    PROVISIONING_CONTENTS_MAX, PROVISIONING_FILES_MAX, PROVISIONING_ITEMS_MAX, ProvisioningRecords,
    RecordProvisioning, Rejection,
};

use crate::state::apply::{Apply, DirectCall};
use crate::state::cluster::schema::{META, META_PROVISIONING};
use crate::state::{RowsExt, StateError, Txn};

impl Apply for RecordProvisioning {
    type Output = ();
    // Access must be revocable on a full disk.
    const PRIORITY: Priority = Priority::Freeing;

    fn apply(self, txn: &mut Txn) -> Result<(), StateError> {
        let mut records: ProvisioningRecords =
            txn.row(META, META_PROVISIONING)?.unwrap_or_default();
        let record = records.entry(self.file).or_default();

        record.items.extend(self.declared);
        for item in &self.withdrawn {
            record.items.remove(item);
        }
        if let Some(content) = self.content {
            record.contents.retain(|other| *other != content);
            record.contents.push(content);
            record
                .contents
                .drain(..record.contents.len().saturating_sub(PROVISIONING_CONTENTS_MAX));
        }
        if let Some(conflicts) = self.conflicts {
            record.conflicts = conflicts;
        }

        if records.len() > PROVISIONING_FILES_MAX {
            records.retain(|_, record| !record.items.is_empty());
        }
        let items: usize = records.values().map(|record| record.items.len()).sum();
        if records.len() > PROVISIONING_FILES_MAX || items > PROVISIONING_ITEMS_MAX {
            return Err(Rejection::Invalid(format!(
                "at most {PROVISIONING_FILES_MAX} provisioning files can declare at most \
                 {PROVISIONING_ITEMS_MAX} keys, grants and settings in all"
            ))
            .into());
        }
        Ok(txn.put(META, META_PROVISIONING, &records)?)
    }
}

impl DirectCall for RecordProvisioning {}
