//! Encryption keys. Each has versions: the last one seals new data keys, and each opens those that
//! it has sealed.
//!
//! Versions are only added, so a sealed data key names its version by its place in the list.
//!
//! Not here: their material, which is sealed before the command is logged (see `seal`).

use consensus::StoreError;
use wire::om::{EncryptionKeyChange, Rejection, SealDataKey};

use crate::state::command::{Apply, SetEncryptionKey};
use crate::state::schema::{
    ACCESS, ACCESS_ENCRYPTION_KEY, EncryptionKeyRow, EncryptionKeyVersion, access_row_key,
};
use crate::state::{RowsExt, StateError, Txn, end_of};

/// Maximum number of versions of a key. They are all in one row.
const VERSIONS_MAX: usize = 1000;
/// Maximum number of keys that are listed.
const LISTED_MAX: usize = 10_000;

/// Returns an encryption key that may open data keys. Its objects stay readable in every bucket.
pub(crate) fn get(rows: &impl RowsExt, name: &str) -> Result<EncryptionKeyRow, StateError> {
    usable(name, rows.row(ACCESS, &access_row_key(ACCESS_ENCRYPTION_KEY, name))?)
}

/// Returns the encryption key that may seal a data key.
pub(crate) fn for_sealing(
    rows: &impl RowsExt,
    call: &SealDataKey,
) -> Result<EncryptionKeyRow, StateError> {
    let row: Option<EncryptionKeyRow> =
        rows.row(ACCESS, &access_row_key(ACCESS_ENCRYPTION_KEY, &call.key))?;
    usable(&call.key, row.filter(|row| row.owner.is_none() || row.owner == call.bucket_owner))
}

fn usable(name: &str, row: Option<EncryptionKeyRow>) -> Result<EncryptionKeyRow, StateError> {
    match row {
        None => Err(Rejection::NoSuchEncryptionKey(name.to_owned()).into()),
        Some(row) if !row.is_enabled => {
            Err(Rejection::EncryptionKeyDisabled(name.to_owned()).into())
        }
        Some(row) => Ok(row),
    }
}

/// Returns all encryption keys with their names.
pub(crate) fn list(rows: &impl RowsExt) -> Result<Vec<(String, EncryptionKeyRow)>, StoreError> {
    let prefix = access_row_key(ACCESS_ENCRYPTION_KEY, "");
    let found =
        rows.rows::<EncryptionKeyRow>(ACCESS, &prefix, Some(&end_of(&prefix)), LISTED_MAX)?;
    let name = |row_key: &[u8]| String::from_utf8_lossy(&row_key[prefix.len()..]).into_owned();
    Ok(found.into_iter().map(|(row_key, row)| (name(&row_key), row)).collect())
}

impl Apply for SetEncryptionKey {
    type Output = ();

    fn apply(self, txn: &mut Txn) -> Result<(), StateError> {
        let row_key = access_row_key(ACCESS_ENCRYPTION_KEY, &self.key);
        let known = txn.row::<EncryptionKeyRow>(ACCESS, &row_key)?;
        let version = EncryptionKeyVersion { created_ms: txn.now_ms, sealed: self.sealed };

        let row = match (self.change, known) {
            (EncryptionKeyChange::Create, None) => {
                EncryptionKeyRow { is_enabled: true, versions: vec![version], owner: self.owner }
            }
            (EncryptionKeyChange::Create, Some(_)) => {
                return Err(Rejection::EncryptionKeyExists(self.key).into());
            }
            (_, None) => return Err(Rejection::NoSuchEncryptionKey(self.key).into()),
            (EncryptionKeyChange::Rotate, Some(mut row)) => {
                if row.versions.len() >= VERSIONS_MAX {
                    let message = format!("an encryption key has at most {VERSIONS_MAX} versions");
                    return Err(Rejection::Invalid(message).into());
                }
                row.versions.push(version);
                row
            }
            (EncryptionKeyChange::Disable, Some(row)) => {
                EncryptionKeyRow { is_enabled: false, ..row }
            }
            (EncryptionKeyChange::Enable, Some(row)) => {
                EncryptionKeyRow { is_enabled: true, ..row }
            }
        };

        txn.put(ACCESS, &row_key, &row)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_bytes::ByteBuf;
    use wire::ids::{LeaseId, WriteId};
    use wire::names::KeyName;
    use wire::om::{
        CopyKey, CreateBucket, CreateUpload, DataKeyHolder, Encryption, KeyAttributes,
        StorageClass, WriteCondition, WriteContext,
    };
    use wire::segments::stored_bytes;

    use super::*;
    use crate::state::Reply;
    use crate::state::command::TakeLoan;
    use crate::state::tests::{
        TestState, block_id, bucket_ref, commit_key, commit_part, entry_of, user,
    };

    fn change(core: &mut TestState, change: EncryptionKeyChange) -> Reply {
        core.apply(SetEncryptionKey {
            key: "a".into(),
            change,
            sealed: ByteBuf::from(vec![1]),
            owner: None,
        })
    }

    #[test]
    fn versions_are_only_added() {
        use EncryptionKeyChange::{Create, Disable, Enable, Rotate};
        let mut core = TestState::new();
        let missing = Rejection::NoSuchEncryptionKey("a".into());
        assert_eq!(change(&mut core, Rotate), Reply::Rejected(missing));

        assert_eq!(change(&mut core, Create), Reply::Done);
        assert_eq!(
            change(&mut core, Create),
            Reply::Rejected(Rejection::EncryptionKeyExists("a".into()))
        );
        assert_eq!(change(&mut core, Rotate), Reply::Done);

        assert_eq!(change(&mut core, Disable), Reply::Done);
        let refused = get(&core.view(), "a");
        assert!(matches!(refused, Err(StateError::Reject(Rejection::EncryptionKeyDisabled(_)))));

        assert_eq!(change(&mut core, Enable), Reply::Done);
        assert_eq!(get(&core.view(), "a").unwrap().versions.len(), 2);
        assert_eq!(list(&core.view()).unwrap()[0].0, "a");
    }

    #[test]
    fn encrypted_blocks_are_longer_and_stay_with_encrypted_keys() {
        let mut core = TestState::new();
        let session = core.open_session(1);
        core.add_lease(1, 1, 10);
        let bucket = bucket_ref("bucket", 3);
        let mut sequence = 0;
        let mut context = || {
            sequence += 1;
            WriteContext { session, sequence, acknowledged: sequence }
        };
        core.apply(CreateBucket {
            context: context(),
            name: bucket.name.clone(),
            owner: user("root"),
            location: String::new(),
            authority: Default::default(),
            options: Default::default(),
        });
        core.apply(TakeLoan { context: context(), lease: LeaseId(1), count: 4 });
        let encryption =
            Some(Encryption { holder: DataKeyHolder::Customer, sealed: ByteBuf::new() });
        let attributes = KeyAttributes { encryption, ..KeyAttributes::default() };

        let mut commit =
            commit_key(context(), bucket.clone(), "k", vec![entry_of(block_id(1, 1), 100)]);
        commit.attributes = attributes.clone();
        assert!(matches!(core.apply(commit.clone()), Reply::Rejected(Rejection::Invalid(_))));
        commit.context = context();
        commit.blocks = vec![entry_of(block_id(1, 1), stored_bytes(100))];
        let Reply::Committed(committed) = core.apply(commit) else { panic!("the length is right") };

        let mut copy = |attributes| CopyKey {
            context: context(),
            source_bucket: bucket.clone(),
            source_key: KeyName::new("k").unwrap(),
            source_version: committed.version,
            bucket: bucket.clone(),
            key: KeyName::new("copy").unwrap(),
            condition: WriteCondition::None,
            owner: user("root").id,
            storage_class: StorageClass::Standard,
            replication: wire::block::Replication::One,
            attributes,
            options: Default::default(),
        };
        let mixed = copy(Some(KeyAttributes::default()));
        assert_eq!(core.apply(mixed), Reply::Rejected(Rejection::CannotShare));
        let encrypted = copy(Some(attributes.clone()));
        assert!(matches!(core.apply(encrypted), Reply::Committed(_)));

        let create = CreateUpload {
            context: context(),
            bucket: bucket.clone(),
            key: KeyName::new("parts").unwrap(),
            owner: user("root"),
            storage_class: StorageClass::Standard,
            replication: wire::block::Replication::One,
            attributes,
            checksum: None,
            options: Default::default(),
        };
        let upload: WriteId = create.context.write_id();
        core.apply(create);
        let blocks = vec![entry_of(block_id(1, 2), stored_bytes(100))];
        let mut part = commit_part(context(), bucket, "parts", upload, 1, blocks);
        assert!(matches!(core.apply(part.clone()), Reply::Rejected(Rejection::Invalid(_))));
        (part.context, part.size) = (context(), 100);
        assert!(matches!(core.apply(part), Reply::Committed(_)));
    }
}
