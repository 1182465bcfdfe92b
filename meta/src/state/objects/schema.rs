//! Tables, rows and row keys of objects, their versions and multipart uploads.
//!
//! An object's row starts with a [`KeyHead`]: the fields that a listing shows, such as size, ETag
//! and modification time. It is encoded separately, so that a listing need not decode the rest.
//!
//! The encoding is a stable format. See `state::schema` for the rules.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use store::{StoreError, Table};
use wire::clock::UnixMs;
use wire::cluster::upgrade::FeatureLevel;
use wire::ids::{BucketId, SnapshotId, VersionId, VersionOrder, WriteId};
use wire::message_pack;
use wire::names::{BucketName, KeyName};
use wire::object::checksum::{Checksum, ChecksumAlgorithm, ChecksumKind, Etag};
use wire::om::operator::LifecycleCounts;
use wire::om::{
    DeleteMarker, KeyAttributes, KeyHead, KeyInfo, KeySettings, ObservedVersion, PartInfo, PartRun,
    RenameReceipt, StorageClass, UploadCompleted, UploadInfo, UploadOptions, UserInfo, VersionName,
};
use wire::storage::block::{BlockEntry, Replication};

use crate::state::blocks::schema::{Data, LayoutItem, PartLayout};
use crate::state::encoding::{ESCAPE_END, corrupt, decode, escape};
use crate::state::objects::short_row;

/// bucket id, key -> [`KeyRow`].
pub(crate) const KEY: Table = Table::new(5, "key");
/// bucket id, upload id -> [`UploadRow`].
pub(crate) const UPLOAD: Table = Table::new(7, "upload");
/// bucket id, escaped key, index of creation -> upload id.
pub(crate) const UPLOAD_ORDER: Table = Table::new(8, "upload_order");
/// index of completion -> [`UploadDoneRow`].
pub(crate) const UPLOAD_DONE: Table = Table::new(9, "upload_done");
/// upload id, part number -> [`PartRow`].
pub(crate) const PART: Table = Table::new(10, "part");
/// bucket id, escaped key, inverted [`VersionOrder`] -> [`VersionRow`]: the versions of a key that
/// are not in `key`, the newest first.
pub(crate) const VERSION: Table = Table::new(26, "version");
/// bucket id, key -> [`VersionOrder`]: where the version `null` is in `version`, if it is there.
pub(crate) const NULL_VERSION: Table = Table::new(27, "null_version");
/// write id -> how many versions of one key share this write, if there are several. Only older
/// releases added such rows.
pub(crate) const SHARED_WRITE: Table = Table::new(28, "shared_write");

/// write id, bucket id, key -> how many versions of the key refer to a shared write. If the highest
/// bit of the bucket id is set, it counts the key's preimages instead.
pub(crate) const REFCOUNT: Table = Table::new(36, "holder").since(FeatureLevel::V0_4);
/// The row key of a preimage count in `REFCOUNT` -> [`LastTagsRow`].
pub(crate) const LAST_TAGS: Table = Table::new(44, "last_tags").since(FeatureLevel::V0_5);
/// [`LastTagsRow::present`] -> the row keys of the other rows in `last_tags` that have this value.
pub(crate) const FORMER_NAMES: Table = Table::new(45, "former_names").since(FeatureLevel::V0_5);

/// The second value in a key's row, after the [`KeyHead`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyRest {
    pub(crate) version: VersionId,
    pub(crate) write_id: WriteId,
    pub(crate) replication: Replication,
    pub(crate) attributes: KeyAttributes,
    pub(crate) checksums: Vec<Checksum>,
    pub(crate) parts: Vec<PartRun>,
    pub(crate) data: Data,
    /// See `KeyInfo::part_checksums`.
    #[serde(default)]
    pub(crate) part_checksums: ByteBuf,
    /// Omitted if it is the default, so that the encoding matches that of older releases.
    #[serde(default, skip_serializing_if = "KeyState::is_default")]
    pub(crate) state: KeyState,
}

/// The mutable part of a version.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyState {
    pub(crate) settings: KeySettings,
    /// The Raft index of the last change of the settings, or 0. A background job includes the value
    /// that it saw in its command, so that `apply` can detect a concurrent change.
    pub(crate) changed_index: u64,
    /// When the version became noncurrent. Adding a tag to a replica resets this time.
    pub(crate) noncurrent_ms: Option<UnixMs>,
    /// See [`KeyInfo::renamed_by`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) renamed_by: Option<RenameReceipt>,
}

impl KeyState {
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// A version of a key that is an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct KeyRow {
    pub(crate) head: KeyHead,
    pub(crate) rest: KeyRest,
}

impl KeyRow {
    /// Returns the identity of this row, by which a command checks that it has not changed.
    pub(crate) fn observed_version(&self) -> ObservedVersion {
        ObservedVersion { version: self.rest.version, changed_index: self.rest.state.changed_index }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut value = Vec::with_capacity(256);
        message_pack::encode_to(&mut value, &self.head);
        message_pack::encode_to(&mut value, &self.rest);
        value
    }

    pub(crate) fn decode(row_key: &[u8], value: &[u8]) -> Result<Self, StoreError> {
        let value = expand(KEY, row_key, value)?;
        let (head, rest) = message_pack::decode_pair(&value).map_err(|_| corrupt(KEY, row_key))?;
        Ok(Self { head, rest })
    }

    /// Decodes only the head, which is all that a listing needs.
    pub(crate) fn decode_head(row_key: &[u8], value: &[u8]) -> Result<KeyHead, StoreError> {
        decode(KEY, row_key, &expand(KEY, row_key, value)?)
    }

    /// Returns its sort position among the versions of its key.
    pub(crate) fn order(&self) -> VersionOrder {
        self.rest.version.at(self.head.modified_ms)
    }

    pub(crate) fn into_info(self) -> (KeyInfo, Data) {
        let KeyRest {
            version,
            write_id,
            replication,
            attributes,
            checksums,
            parts,
            data,
            part_checksums,
            state,
        } = self.rest;

        (
            KeyInfo {
                version,
                head: self.head,
                attributes,
                checksums,
                parts,
                replication,
                write_id,
                part_checksums,
                settings: state.settings,
                changed_index: state.changed_index,
                renamed_by: state.renamed_by,
                last_tags: None,
            },
            data,
        )
    }
}

/// The first value in a row of `version`: all that a listing needs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum VersionHead {
    /// An object. Its [`KeyRest`] follows.
    #[serde(rename = "o")]
    Object(KeyHead),
    /// A delete marker.
    #[serde(rename = "m")]
    Marker(DeleteMarker),
}

/// A version of a key that is not in `key`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "one at a time is in memory, and most are objects")]
pub(crate) enum VersionRow {
    Object(KeyRow),
    Marker(DeleteMarker),
}

impl VersionRow {
    pub(crate) fn encode(self) -> Vec<u8> {
        let mut value = Vec::with_capacity(256);
        match self {
            Self::Object(KeyRow { head, rest }) => {
                message_pack::encode_to(&mut value, &VersionHead::Object(head));
                message_pack::encode_to(&mut value, &rest);
            }
            Self::Marker(marker) => {
                message_pack::encode_to(&mut value, &VersionHead::Marker(marker))
            }
        }
        value
    }

    pub(crate) fn decode(row_key: &[u8], value: &[u8]) -> Result<Self, StoreError> {
        let value = &*expand(VERSION, row_key, value)?;
        if let VersionHead::Marker(marker) = decode(VERSION, row_key, value)? {
            return Ok(Self::Marker(marker));
        }
        match message_pack::decode_pair(value) {
            Ok((VersionHead::Object(head), rest)) => Ok(Self::Object(KeyRow { head, rest })),
            _ => Err(corrupt(VERSION, row_key)),
        }
    }

    /// Decodes only the head, which is all that a listing needs.
    pub(crate) fn decode_head(row_key: &[u8], value: &[u8]) -> Result<VersionHead, StoreError> {
        decode(VERSION, row_key, &expand(VERSION, row_key, value)?)
    }

    pub(crate) fn name(&self) -> VersionName {
        match self {
            Self::Object(row) => row.head.name(),
            Self::Marker(marker) => marker.name(),
        }
    }
}

/// A multipart upload, in progress or completed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UploadRow {
    pub(crate) key: KeyName,
    /// Raft index of the command that created it. It orders the uploads of one key.
    pub(crate) created_index: u64,
    pub(crate) initiated_ms: UnixMs,
    pub(crate) owner: UserInfo,
    pub(crate) storage_class: StorageClass,
    pub(crate) replication: Replication,
    pub(crate) attributes: KeyAttributes,
    pub(crate) checksum: Option<(ChecksumAlgorithm, ChecksumKind)>,
    /// The reply to `CompleteUpload`, once the upload is completed. Retries get it again.
    pub(crate) completed: Option<UploadCompleted>,
    #[serde(default, skip_serializing_if = "UploadOptions::is_default")]
    pub(crate) options: UploadOptions,
}

impl UploadRow {
    pub(crate) fn info(self, upload: WriteId) -> UploadInfo {
        UploadInfo {
            upload,
            key: self.key,
            initiated_ms: self.initiated_ms,
            owner: self.owner,
            storage_class: self.storage_class,
            replication: self.replication,
            checksum: self.checksum,
            initiator: self.options.initiator,
            has_public_acl: self.options.settings.acl.is_some_and(|acl| acl.is_public()),
            has_default_encryption: self.options.has_default_encryption
                && self.attributes.encryption.is_some(),
            encryption: self.attributes.encryption,
        }
    }
}

/// A completed upload whose row is kept until it expires.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UploadDoneRow {
    pub(crate) bucket: BucketId,
    pub(crate) upload: WriteId,
    pub(crate) completed_ms: UnixMs,
}

/// A part of an upload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PartRow {
    pub(crate) size: u64,
    pub(crate) etag: Etag,
    pub(crate) modified_ms: UnixMs,
    pub(crate) checksums: Vec<Checksum>,
    /// Its blocks, unless it has a `layout`.
    pub(crate) blocks: Vec<BlockEntry>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) layout: Option<PartLayout>,
}

impl PartRow {
    /// Returns the items that represent the part in its object's block list.
    pub(crate) fn items(&self) -> impl Iterator<Item = LayoutItem> {
        self.blocks.iter().copied().map(LayoutItem::Block).chain(self.layout.map(LayoutItem::Part))
    }

    pub(crate) fn info(self, part: u32) -> PartInfo {
        PartInfo {
            part,
            size: self.size,
            etag: self.etag,
            modified_ms: self.modified_ms,
            checksums: self.checksums,
        }
    }
}

/// What the lifecycle worker did, and where it continues after a crash or under a new leader.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LifecycleRow {
    /// The last bucket that it scanned.
    pub(crate) bucket: Option<BucketName>,
    /// That bucket's id and the cursor in it. `None` if the bucket is finished.
    pub(crate) place: Option<(BucketId, SearchPlace)>,
    /// Totals of what it has removed.
    pub(crate) removed: LifecycleCounts,
}

/// The cursor of a lifecycle scan in a bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SearchPlace {
    /// Which of the tables is read: 0 `key`, 1 `version`, 2 `upload_order`.
    pub(crate) table: u8,
    /// The row key. Empty: at the beginning of the table.
    pub(crate) from: ByteBuf,
    /// The newer versions already seen, if the cursor is between two versions of one key.
    pub(crate) above: Option<VersionsAbove>,
}

/// Summary of the versions of a key that a lifecycle scan has passed, all newer than the next one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VersionsAbove {
    /// What the row keys of the key's versions begin with.
    pub(crate) prefix: ByteBuf,
    /// When the last of them was written. None if there is none, so the next one is the newest of
    /// its key.
    pub(crate) modified_ms: Option<UnixMs>,
    /// How many of them are objects that are not current.
    pub(crate) noncurrent: u32,
    /// How many of those became noncurrent too recently to count against a replica in a rule that
    /// keeps a number of versions. Omitted if 0, so that the encoding matches older releases.
    #[serde(default, skip_serializing_if = "is_zero_count")]
    pub(crate) recent: u32,
    /// How many of them are delete markers. This and the next field are not stored, because a new
    /// leader scans the bucket again.
    #[serde(skip)]
    pub(crate) markers: u32,
    /// The positions of the newest objects that lie below more markers than a command reads.
    #[serde(skip)]
    pub(crate) below_markers: Vec<VersionOrder>,
}

fn is_zero_count(count: &u32) -> bool {
    *count == 0
}

/// The latest identity and tags of an object that a snapshot has preserved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastTagsRow {
    /// The row key for its last write and key. It differs from the row's own after a rename or a
    /// rewrite.
    pub(crate) present: ByteBuf,
    pub(crate) tags: Vec<(String, String)>,
}

/// Returns the MessagePack of a row of `key` or `version`, which may be compressed (`short_row`).
fn expand<'v>(table: Table, row_key: &[u8], value: &'v [u8]) -> Result<Cow<'v, [u8]>, StoreError> {
    short_row::expand(value).ok_or_else(|| corrupt(table, row_key))
}

pub(crate) fn key_row_key(bucket: BucketId, key: &[u8]) -> Vec<u8> {
    [&bucket.to_be_bytes(), key].concat()
}

/// Row key of a version that is not in `key`.
pub(crate) fn version_row_key(bucket: BucketId, key: &[u8], order: VersionOrder) -> Vec<u8> {
    let mut row_key = versions_prefix(bucket, key);
    row_key.extend(order.to_be_bytes().map(|byte| !byte));
    row_key
}

/// The prefix of the row keys of a key's versions in `version`.
pub(crate) fn versions_prefix(bucket: BucketId, key: &[u8]) -> Vec<u8> {
    let mut row_key = bucket.to_be_bytes().to_vec();
    escape(key, &mut row_key);
    row_key.extend_from_slice(&ESCAPE_END);
    row_key
}

/// Returns the sort position in a row key of `version`.
pub(crate) fn version_order_of(row_key: &[u8]) -> Option<VersionOrder> {
    row_key.last_chunk().map(|bytes| VersionOrder::from_be_bytes(bytes.map(|byte| !byte)))
}

/// Row key of a preimage.
pub(crate) fn preimage_row_key(bucket: BucketId, key: &[u8], snapshot: SnapshotId) -> Vec<u8> {
    let mut row_key = versions_prefix(bucket, key);
    row_key.extend(snapshot.to_be_bytes());
    row_key
}

pub(crate) fn upload_row_key(bucket: BucketId, upload: WriteId) -> [u8; 24] {
    let mut row_key = [0; 24];
    row_key[..8].copy_from_slice(&bucket.to_be_bytes());
    row_key[8..].copy_from_slice(&upload.to_row_key());
    row_key
}

/// Row key of an upload in listing order.
pub(crate) fn upload_order_row_key(bucket: BucketId, key: &[u8], created_index: u64) -> Vec<u8> {
    let mut row_key = bucket.to_be_bytes().to_vec();
    escape(key, &mut row_key);
    row_key.extend_from_slice(&ESCAPE_END);
    row_key.extend_from_slice(&created_index.to_be_bytes());
    row_key
}

pub(crate) fn part_row_key(upload: WriteId, part: u32) -> [u8; 20] {
    let mut row_key = [0; 20];
    row_key[..16].copy_from_slice(&upload.to_row_key());
    row_key[16..].copy_from_slice(&part.to_be_bytes());
    row_key
}

/// Row key of the count of a key's references to a write.
pub(crate) fn refcount_row_key(write_id: WriteId, (bucket, key): (BucketId, &KeyName)) -> Vec<u8> {
    [&write_id.to_row_key()[..], &bucket.to_be_bytes(), key.as_bytes()].concat()
}

/// Returns the write, bucket and key in a row key of `REFCOUNT`.
pub(crate) fn refcount_of_row_key(row_key: &[u8]) -> Option<(WriteId, BucketId, KeyName)> {
    let (write_id, rest) = row_key.split_first_chunk()?;
    let (bucket, key) = rest.split_first_chunk()?;
    let bucket = BucketId(u64::from_be_bytes(*bucket));
    Some((WriteId::from_row_key(*write_id), bucket, KeyName::from_bytes(key).ok()?))
}
