//! Copies share the blocks of their source. A copy of a key onto itself moves no bytes and keeps
//! its references.
//!
//! The command names the version that the gateway has checked. Apply takes the blocks from that
//! version's row and fails if the version is gone, so a copy never gets blocks that are being
//! freed.
//!
//! Not here: copies that cannot share (the gateway reads and writes the bytes).

use wire::limits::COPY_SHARED_BLOCKS_MAX;
use wire::om::{CopyKey, CopyOptions, KeyCommitted, KeyHead, KeySettings, Rejection, WriteContext};

use crate::state::command::{Apply, DirectCall};
use crate::state::schema::{KeyRest, KeyRow, KeyState};
use crate::state::version::{self, ChangeCause};
use crate::state::{StateError, Txn, block, bucket, layout, lock};

impl Apply for CopyKey {
    type Output = KeyCommitted;

    fn context(&self) -> Option<WriteContext> {
        Some(self.context)
    }

    fn apply(self, txn: &mut Txn) -> Result<KeyCommitted, StateError> {
        let source_bucket = bucket::check(txn, txn.current, &self.source_bucket)?;
        let bucket = bucket::check(txn, txn.current, &self.bucket)?;
        let CopyOptions { checksum, version: source_name, tags, retention, legal_hold, acl } =
            self.options;
        let (_, source) = version::object(txn, &source_bucket, &self.source_key, source_name)?;
        if source.rest.version != self.source_version {
            return Err(Rejection::SourceChanged.into());
        }

        let tags = tags.unwrap_or_else(|| source.rest.state.settings.tags.clone());
        let settings = lock::settings_of_new(
            &bucket,
            KeySettings { tags, retention, legal_hold, acl },
            txn.retention_ms,
        )?;

        let is_itself = source_bucket.id == bucket.id && self.source_key == self.key;
        // An older version comes back as it was stored, so that this costs no bytes.
        let is_restored =
            is_itself && source_name.is_some() && source.head.storage_class == self.storage_class;
        let replication = if is_restored { source.rest.replication } else { self.replication };
        let version = txn.key_version(&bucket);
        let condition = self.condition.clone();

        version::replace_current(txn, &bucket, &self.key, ChangeCause::Copy, condition, |txn| {
            if source.rest.replication != replication && source.head.size > 0 {
                return Err(Rejection::CannotShare.into());
            }
            let attributes = self.attributes.unwrap_or_else(|| source.rest.attributes.clone());
            // Blocks with encrypted bytes cannot belong to a key that is not encrypted, and the
            // reverse.
            if attributes.encryption.is_some() != source.rest.attributes.encryption.is_some()
                && source.head.size > 0
            {
                return Err(Rejection::CannotShare.into());
            }

            let mut row = KeyRow {
                head: KeyHead {
                    modified_ms: txn.now_ms,
                    owner: self.owner,
                    storage_class: self.storage_class,
                    version: None,
                    ..source.head
                },
                rest: KeyRest {
                    version,
                    replication,
                    attributes,
                    state: KeyState { settings, ..KeyState::default() },
                    ..source.rest
                },
            };

            if let Some(checksum) = checksum {
                // The parts' checksums always use the algorithm in the head.
                if row.head.checksum.is_none_or(|(algorithm, _)| algorithm != checksum.algorithm) {
                    row.rest.part_checksums = Default::default();
                }
                row.head.checksum = Some((checksum.algorithm, checksum.kind));
                row.rest.checksums.retain(|kept| kept.algorithm != checksum.algorithm);
                row.rest.checksums.push(checksum);
            }

            // Another key takes a reference to each block. Versions of one key share the write.
            if !is_itself {
                let write_id = self.context.write_id();
                let entries =
                    layout::whole(txn, row.rest.write_id, &row.rest.data, COPY_SHARED_BLOCKS_MAX)?
                        .ok_or(Rejection::CannotShare)?;
                for entry in &entries {
                    if !block::share(txn, entry.block, write_id, bucket.id, &self.key)? {
                        return Err(Rejection::CannotShare.into());
                    }
                }
                row.rest.data = layout::store(txn, write_id, entries.into_iter())?;
                row.rest.write_id = write_id;
            } else if bucket.versioning.is_some() {
                version::share_write(txn, row.rest.write_id)?;
            }
            Ok(Some(row))
        })?;

        Ok(KeyCommitted { version, modified_ms: txn.now_ms })
    }
}

impl DirectCall for CopyKey {}
