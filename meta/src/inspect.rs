//! Shows rows and commands as text, for the tests of the formats and for fuzzing.

use std::fmt::Debug;

use consensus::StoreError;
use serde::de::DeserializeOwned;
use wire::ids::{SessionId, VersionOrder};
use wire::version_id::VersionIdKey;

use crate::state::Reply;
use crate::state::command::Command;
use crate::state::groups::{GroupRecords, UsedElsewhereRow};
use crate::state::schema::{self, KeyRow, TABLES, decode};

/// Returns a row as text. None if there is no such table, or if the row does not decode.
pub fn row(table: &str, row_key: &[u8], value: &[u8]) -> Option<String> {
    let table = *TABLES.iter().find(|known| known.name() == table)?;

    match table {
        schema::META if row_key == schema::META_HANDOVER => {
            text::<schema::HandoverRow>(table, row_key, value)
        }
        schema::META if row_key == schema::META_DEFAULTS => {
            text::<schema::DefaultsRow>(table, row_key, value)
        }
        schema::META if row_key == schema::META_VERSION_ID_KEY => {
            text::<VersionIdKey>(table, row_key, value)
        }
        schema::META if row_key == schema::META_LIFECYCLE => {
            text::<schema::LifecycleRow>(table, row_key, value)
        }
        schema::META if row_key == schema::META_RECONCILIATION => {
            text::<schema::ReconciliationRow>(table, row_key, value)
        }
        schema::META if row_key == schema::META_CLOCK => {
            text::<schema::ClockRow>(table, row_key, value)
        }
        schema::META if row_key == schema::META_DOUBT => text::<String>(table, row_key, value),
        schema::META if row_key == schema::META_DEFAULT_CHOSEN => {
            text::<bool>(table, row_key, value)
        }
        schema::META if row_key == schema::META_FIRST_COUNTED_SNAPSHOT => {
            text::<u64>(table, row_key, value)
        }
        schema::META if row_key == schema::META_RATE_LIMITS => {
            text::<wire::om::RateLimits>(table, row_key, value)
        }
        schema::META if row_key == schema::META_JOIN_TOKENS => {
            text::<wire::om::JoinTokens>(table, row_key, value)
        }
        schema::META if row_key == schema::META_ROOT_KEY => {
            text::<schema::RootKeyRow>(table, row_key, value)
        }
        schema::META if row_key == schema::META_ALERTS => {
            text::<std::collections::BTreeMap<String, String>>(table, row_key, value)
        }
        schema::META if row_key == schema::META_GROUPS => {
            text::<GroupRecords>(table, row_key, value)
        }
        schema::META if row_key == schema::META_COPIED => {
            text::<wire::om::StoreState>(table, row_key, value)
        }
        schema::USED_ELSEWHERE => text::<UsedElsewhereRow>(table, row_key, value),
        schema::HISTORY => Some(u64::from_le_bytes(value.try_into().ok()?).to_string()),
        schema::META => text::<u64>(table, row_key, value),
        schema::VOLUME => text::<schema::VolumeRow>(table, row_key, value),
        schema::BUCKET => text::<schema::BucketRow>(table, row_key, value),
        schema::OWNER if value.is_empty() => Some(String::new()),
        schema::OWNER => text::<u64>(table, row_key, value),
        schema::USAGE => text::<schema::UsageRow>(table, row_key, value),
        schema::FOOTPRINT => text::<schema::FootprintRow>(table, row_key, value),
        schema::KEY => debug_text(KeyRow::decode(row_key, value)),
        schema::LAYOUT => text::<Vec<schema::LayoutItem>>(table, row_key, value),
        schema::UPLOAD => text::<schema::UploadRow>(table, row_key, value),
        schema::UPLOAD_ORDER | schema::LOAN_SESSION => {
            Some(format!("{:032x}", u128::from_be_bytes(*value.first_chunk()?)))
        }
        schema::UPLOAD_DONE => text::<schema::UploadDoneRow>(table, row_key, value),
        schema::PART => text::<schema::PartRow>(table, row_key, value),
        schema::BLOCK => text::<schema::BlockRow>(table, row_key, value),
        schema::BLOCK_REF => text::<schema::BlockRefRow>(table, row_key, value),
        schema::SESSION_NONCE => text::<SessionId>(table, row_key, value),
        schema::BUCKET_ID => Some(value.escape_ascii().to_string()),
        schema::VOLUME_OWNER => value.is_empty().then(String::new),
        schema::VERSION => debug_text(schema::VersionRow::decode(row_key, value)),
        schema::NULL_VERSION => text::<VersionOrder>(table, row_key, value),
        schema::SHARED_WRITE | schema::HOLDER => text::<u64>(table, row_key, value),
        schema::STAGED => text::<schema::StagedRow>(table, row_key, value),
        schema::SNAPSHOT => text::<schema::SnapshotRow>(table, row_key, value),
        schema::PAST => debug_text(crate::state::past::decode(row_key, value)),
        schema::FORMER_NAMES => text::<Vec<serde_bytes::ByteBuf>>(table, row_key, value),
        schema::LAST_TAGS => text::<schema::LastTagsRow>(table, row_key, value),
        schema::SCHEDULE => text::<wire::om::SnapshotSchedule>(table, row_key, value),
        schema::SWEEP => text::<schema::SweepRow>(table, row_key, value),
        schema::SNAPSHOT_COUNT => text::<u64>(table, row_key, value),
        schema::BUCKET_CONFIG => text::<schema::DocumentRow>(table, row_key, value),
        schema::JOURNAL => text::<schema::JournalRow>(table, row_key, value),
        schema::CHANGE => text::<wire::om::Change>(table, row_key, value),
        schema::TARGET => text::<schema::TargetRow>(table, row_key, value),
        schema::SUBSCRIPTION => text::<schema::SubscriptionRow>(table, row_key, value),
        schema::FAILURE => text::<wire::om::FailedDelivery>(table, row_key, value),
        schema::RETIRED => text::<schema::RetiredRow>(table, row_key, value),
        schema::SESSION => text::<schema::SessionRow>(table, row_key, value),
        schema::REQUEST => text::<Reply>(table, row_key, value),
        schema::LEASE => text::<schema::LeaseRow>(table, row_key, value),
        schema::LOAN => text::<schema::LoanRow>(table, row_key, value),
        schema::DELETED => text::<schema::DeletedRow>(table, row_key, value),
        schema::WORK => text::<schema::WorkRow>(table, row_key, value),
        schema::ACCESS if row_key.starts_with(b"user\0") => {
            text::<schema::UserRow>(table, row_key, value)
        }
        schema::ACCESS if row_key.starts_with(b"account\0") => {
            text::<schema::AccountRow>(table, row_key, value)
        }
        schema::ACCESS if row_key.starts_with(b"entity\0") => {
            text::<schema::EntityRow>(table, row_key, value)
        }
        schema::ACCESS if row_key.starts_with(b"id\0") => {
            text::<schema::IdRow>(table, row_key, value)
        }
        schema::ACCESS if row_key.starts_with(b"link\0") => value.is_empty().then(String::new),
        schema::ACCESS if row_key.starts_with(b"used\0") => text::<u64>(table, row_key, value),
        // The secrets are encrypted, so the rows are safe to print.
        schema::ACCESS if row_key.starts_with(b"encryption\0") => {
            text::<schema::EncryptionKeyRow>(table, row_key, value)
        }
        schema::ACCESS => text::<schema::AccessKeyRow>(table, row_key, value),
        _ => None,
    }
}

/// Returns a logged command as text: the proposer's clock and the body. None if this version does
/// not know it.
pub fn command(bytes: &[u8]) -> Option<String> {
    let (stamp, command) = Command::decode(bytes)?;
    Some(format!("at {}, {:?}: {command:?}", stamp.wall_ms, stamp.floors))
}

fn text<T: DeserializeOwned + Debug>(
    table: consensus::Table,
    row_key: &[u8],
    value: &[u8],
) -> Option<String> {
    debug_text(decode::<T>(table, row_key, value))
}

fn debug_text<T: Debug>(row: Result<T, StoreError>) -> Option<String> {
    row.ok().map(|row| format!("{row:?}"))
}
