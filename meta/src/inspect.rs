//! Formats rows and commands as text, for the format tests and for fuzzing.

use std::fmt::Debug;

use serde::de::DeserializeOwned;
use store::StoreError;
use wire::ids::{SessionId, VersionOrder};
use wire::object::version_id::VersionIdKey;

use crate::state::Reply;
use crate::state::blocks::schema::{
    BLOCK, BLOCK_REF, BlockRefRow, BlockRow, DELETED, DeletedRow, LAYOUT, LEASE, LOAN,
    LOAN_SESSION, LayoutItem, LeaseRow, LoanRow, RETIRED, RetiredRow, STAGED, StagedRow,
};
use crate::state::buckets::cross_group::{GroupRecords, UsedElsewhereRow};
use crate::state::buckets::schema::{
    BUCKET, BUCKET_CONFIG, BUCKET_ID, BucketRow, DocumentRow, FootprintRow, METADATA_USAGE, OWNER,
    PREIMAGE, SCHEDULE, SNAPSHOT, SNAPSHOT_COUNT, SWEEP, SnapshotRow, SweepRow, USAGE,
    USED_ELSEWHERE, UsageRow, VOLUME, VOLUME_OWNER, VolumeRow,
};
use crate::state::cluster::schema::{
    ClockRow, DefaultsRow, HISTORY, META, META_ALERTS, META_CLOCK, META_COPIED,
    META_DEFAULT_CHOSEN, META_DEFAULTS, META_DOUBT, META_FIRST_COUNTED_SNAPSHOT, META_GROUPS,
    META_HANDOVER, META_JOIN_TOKENS, META_LIFECYCLE, META_PROVISIONING, META_RATE_LIMITS,
    META_RECONCILIATION, META_ROOT_KEY, META_VERSION_ID_KEY, REQUEST, SESSION, SESSION_NONCE,
    SessionRow, WORK, WorkRow,
};
use crate::state::command::Command;
use crate::state::credentials::schema::{
    ACCESS, AccessKeyRow, AccountRow, EncryptionKeyRow, IdRow, RootKeyRow, UserRow,
};
use crate::state::encoding::decode;
use crate::state::iam::rows::EntityRow;
use crate::state::journal::schema::{
    CHANGE, FAILURE, JOURNAL, JournalRow, SUBSCRIPTION, SubscriptionRow, TARGET, TargetRow,
};
use crate::state::objects::preimage;
use crate::state::objects::schema::{
    FORMER_NAMES, KEY, KeyRow, LAST_TAGS, LastTagsRow, LifecycleRow, NULL_VERSION, PART, PartRow,
    REFCOUNT, SHARED_WRITE, UPLOAD, UPLOAD_DONE, UPLOAD_ORDER, UploadDoneRow, UploadRow, VERSION,
    VersionRow,
};
use crate::state::recovery::schema::ReconciliationRow;
use crate::state::reply::HandoverRow;
use crate::state::schema::TABLES;

/// Returns a row as text. None if there is no such table, or if the row does not decode.
pub fn row(table: &str, row_key: &[u8], value: &[u8]) -> Option<String> {
    let table = *TABLES.iter().find(|known| known.name() == table)?;

    match table {
        META if row_key == META_HANDOVER => text::<HandoverRow>(table, row_key, value),
        META if row_key == META_DEFAULTS => text::<DefaultsRow>(table, row_key, value),
        META if row_key == META_VERSION_ID_KEY => text::<VersionIdKey>(table, row_key, value),
        META if row_key == META_LIFECYCLE => text::<LifecycleRow>(table, row_key, value),
        META if row_key == META_RECONCILIATION => text::<ReconciliationRow>(table, row_key, value),
        META if row_key == META_CLOCK => text::<ClockRow>(table, row_key, value),
        META if row_key == META_DOUBT => text::<String>(table, row_key, value),
        META if row_key == META_DEFAULT_CHOSEN => text::<bool>(table, row_key, value),
        META if row_key == META_FIRST_COUNTED_SNAPSHOT => text::<u64>(table, row_key, value),
        META if row_key == META_RATE_LIMITS => text::<wire::om::RateLimits>(table, row_key, value),
        META if row_key == META_PROVISIONING => {
            text::<wire::om::ProvisioningRecords>(table, row_key, value)
        }
        META if row_key == META_JOIN_TOKENS => text::<wire::om::JoinTokens>(table, row_key, value),
        META if row_key == META_ROOT_KEY => text::<RootKeyRow>(table, row_key, value),
        META if row_key == META_ALERTS => {
            text::<std::collections::BTreeMap<String, String>>(table, row_key, value)
        }
        META if row_key == META_GROUPS => text::<GroupRecords>(table, row_key, value),
        META if row_key == META_COPIED => text::<wire::om::StoreState>(table, row_key, value),
        USED_ELSEWHERE => text::<UsedElsewhereRow>(table, row_key, value),
        HISTORY => Some(u64::from_le_bytes(value.try_into().ok()?).to_string()),
        META => text::<u64>(table, row_key, value),
        VOLUME => text::<VolumeRow>(table, row_key, value),
        BUCKET => text::<BucketRow>(table, row_key, value),
        OWNER if value.is_empty() => Some(String::new()),
        OWNER => text::<u64>(table, row_key, value),
        USAGE => text::<UsageRow>(table, row_key, value),
        METADATA_USAGE => text::<FootprintRow>(table, row_key, value),
        KEY => debug_text(KeyRow::decode(row_key, value)),
        LAYOUT => text::<Vec<LayoutItem>>(table, row_key, value),
        UPLOAD => text::<UploadRow>(table, row_key, value),
        UPLOAD_ORDER | LOAN_SESSION => {
            Some(format!("{:032x}", u128::from_be_bytes(*value.first_chunk()?)))
        }
        UPLOAD_DONE => text::<UploadDoneRow>(table, row_key, value),
        PART => text::<PartRow>(table, row_key, value),
        BLOCK => text::<BlockRow>(table, row_key, value),
        BLOCK_REF => text::<BlockRefRow>(table, row_key, value),
        SESSION_NONCE => text::<SessionId>(table, row_key, value),
        BUCKET_ID => Some(value.escape_ascii().to_string()),
        VOLUME_OWNER => value.is_empty().then(String::new),
        VERSION => debug_text(VersionRow::decode(row_key, value)),
        NULL_VERSION => text::<VersionOrder>(table, row_key, value),
        SHARED_WRITE | REFCOUNT => text::<u64>(table, row_key, value),
        STAGED => text::<StagedRow>(table, row_key, value),
        SNAPSHOT => text::<SnapshotRow>(table, row_key, value),
        PREIMAGE => debug_text(preimage::decode(row_key, value)),
        FORMER_NAMES => text::<Vec<serde_bytes::ByteBuf>>(table, row_key, value),
        LAST_TAGS => text::<LastTagsRow>(table, row_key, value),
        SCHEDULE => text::<wire::om::SnapshotSchedule>(table, row_key, value),
        SWEEP => text::<SweepRow>(table, row_key, value),
        SNAPSHOT_COUNT => text::<u64>(table, row_key, value),
        BUCKET_CONFIG => text::<DocumentRow>(table, row_key, value),
        JOURNAL => text::<JournalRow>(table, row_key, value),
        CHANGE => text::<wire::om::Change>(table, row_key, value),
        TARGET => text::<TargetRow>(table, row_key, value),
        SUBSCRIPTION => text::<SubscriptionRow>(table, row_key, value),
        FAILURE => text::<wire::om::FailedDelivery>(table, row_key, value),
        RETIRED => text::<RetiredRow>(table, row_key, value),
        SESSION => text::<SessionRow>(table, row_key, value),
        REQUEST => text::<Reply>(table, row_key, value),
        LEASE => text::<LeaseRow>(table, row_key, value),
        LOAN => text::<LoanRow>(table, row_key, value),
        DELETED => text::<DeletedRow>(table, row_key, value),
        WORK => text::<WorkRow>(table, row_key, value),
        ACCESS if row_key.starts_with(b"user\0") => text::<UserRow>(table, row_key, value),
        ACCESS if row_key.starts_with(b"account\0") => text::<AccountRow>(table, row_key, value),
        ACCESS if row_key.starts_with(b"entity\0") => text::<EntityRow>(table, row_key, value),
        ACCESS if row_key.starts_with(b"id\0") => text::<IdRow>(table, row_key, value),
        ACCESS if row_key.starts_with(b"link\0") => value.is_empty().then(String::new),
        ACCESS if row_key.starts_with(b"used\0") => text::<u64>(table, row_key, value),
        // The secrets are encrypted, so the rows are safe to print.
        ACCESS if row_key.starts_with(b"encryption\0") => {
            text::<EncryptionKeyRow>(table, row_key, value)
        }
        ACCESS => text::<AccessKeyRow>(table, row_key, value),
        _ => None,
    }
}

/// Returns a logged command as text: the proposer's clock and the body. None if this version does
/// not know it.
pub fn command(bytes: &[u8]) -> Option<String> {
    let (command_time, command) = Command::decode(bytes)?;
    Some(format!("at {}, {:?}: {command:?}", command_time.wall_ms, command_time.floors))
}

fn text<T: DeserializeOwned + Debug>(
    table: store::Table,
    row_key: &[u8],
    value: &[u8],
) -> Option<String> {
    debug_text(decode::<T>(table, row_key, value))
}

fn debug_text<T: Debug>(row: Result<T, StoreError>) -> Option<String> {
    row.ok().map(|row| format!("{row:?}"))
}
