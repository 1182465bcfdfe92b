//! Calls that commit, read, delete, copy and rename objects ("keys"), and their block lists.

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::{
    Acl, BucketRef, Encryption, KeySettings, ObservedVersion, REPLICA_METADATA, Rejection,
    ReplicationStatus, Retention, UserId, VersionName, WriteContext, is_provenance_metadata,
};
use crate::clock::UnixMs;
use crate::ids::{BucketId, VersionId, VersionOrder, WriteId};
use crate::names::KeyName;
use crate::object::checksum::{Checksum, ChecksumAlgorithm, ChecksumKind, Etag};
use crate::object::storage_class::StorageClass;
use crate::storage::block::{BlockEntry, BlockToken, ContainerLocation, Replication};

/// What a listing shows of a key. It can be decoded without the rest of the key's row.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[expect(missing_docs, reason = "the field names say it all")]
pub struct KeyHead {
    /// The size in bytes.
    pub size: u64,
    pub etag: Etag,
    /// When its content was written. A rename keeps this time.
    pub modified_ms: UnixMs,
    /// Who owns it.
    pub owner: UserId,
    pub storage_class: StorageClass,
    /// The algorithm and kind of the checksum that the client sent or asked for.
    pub checksum: Option<(ChecksumAlgorithm, ChecksumKind)>,
    /// The version, if it has an id. None if its id is `null`.
    #[serde(default)]
    pub version: Option<VersionId>,
    /// When it arrived here, if it is a replica that keeps its original's modification time.
    #[serde(default)]
    pub arrived_ms: Option<UnixMs>,
    /// When a rename gave it this key, if one did.
    #[serde(default)]
    pub renamed_ms: Option<UnixMs>,
}

/// Fields are encoded by position, so only the empty ones at the end can be omitted.
impl Serialize for KeyHead {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use serde::ser::SerializeStruct;

        let is_set = [self.version.is_some(), self.arrived_ms.is_some(), self.renamed_ms.is_some()];
        let optional = is_set.iter().rposition(|is_set| *is_set).map_or(0, |last| last + 1);

        let mut fields = serializer.serialize_struct("KeyHead", 6 + optional)?;
        fields.serialize_field("size", &self.size)?;
        fields.serialize_field("etag", &self.etag)?;
        fields.serialize_field("modified_ms", &self.modified_ms)?;
        fields.serialize_field("owner", &self.owner)?;
        fields.serialize_field("storage_class", &self.storage_class)?;
        fields.serialize_field("checksum", &self.checksum)?;
        if optional >= 1 {
            fields.serialize_field("version", &self.version)?;
        }
        if optional >= 2 {
            fields.serialize_field("arrived_ms", &self.arrived_ms)?;
        }
        if optional >= 3 {
            fields.serialize_field("renamed_ms", &self.renamed_ms)?;
        }
        fields.end()
    }
}

/// The modification time that a new version had in another store. It is capped at the command's
/// time, and does not affect the order of versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum GivenTime {
    /// An admin has moved the version here. Lifecycle rules count from this time.
    Moved(UnixMs),
    /// The version is a replica. Lifecycle rules count from its arrival, because its sender is not
    /// trusted. The tuple tells the two encodings apart.
    Replica((UnixMs,)),
    /// The version was renamed in the other store: its modification time, the time of the rename,
    /// and whether it is a replica. It is a tuple because serde does not read an untagged struct
    /// variant from an array.
    Renamed(UnixMs, UnixMs, bool),
}

impl GivenTime {
    /// Returns the times of a replica or of a moved version.
    pub fn new(modified_ms: UnixMs, renamed_ms: Option<UnixMs>, is_replica: bool) -> Self {
        match renamed_ms {
            Some(renamed_ms) => Self::Renamed(modified_ms, renamed_ms, is_replica),
            None if is_replica => Self::Replica((modified_ms,)),
            None => Self::Moved(modified_ms),
        }
    }

    /// Returns whether the version is a replica.
    pub fn is_replica(self) -> bool {
        matches!(self, Self::Replica(_) | Self::Renamed(_, _, true))
    }

    /// Returns its modification time, and the time of its rename if there was one.
    pub fn times(self) -> (UnixMs, Option<UnixMs>) {
        match self {
            Self::Moved(modified_ms) | Self::Replica((modified_ms,)) => (modified_ms, None),
            Self::Renamed(modified_ms, renamed_ms, _) => (modified_ms, Some(renamed_ms)),
        }
    }
}

impl KeyHead {
    /// Returns the time from which lifecycle rules count.
    pub fn aged_from_ms(&self) -> UnixMs {
        self.arrived_ms.or(self.renamed_ms).unwrap_or(self.modified_ms)
    }

    /// Returns the name of this version.
    pub fn name(&self) -> VersionName {
        VersionName::of(self.version, self.modified_ms)
    }
}

/// The content headers and user metadata that S3 stores with an object, as the client sent them,
/// and its encryption.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names say it all")]
pub struct KeyAttributes {
    pub content_type: Option<String>,
    pub cache_control: Option<String>,
    pub content_disposition: Option<String>,
    /// Content-Encoding, without `aws-chunked`.
    pub content_encoding: Option<String>,
    pub content_language: Option<String>,
    /// Expires, as text.
    pub expires: Option<String>,
    /// x-amz-website-redirect-location.
    pub website_redirect: Option<String>,
    /// The x-amz-meta-* headers in the order of the request. Names are in lower case and without
    /// the prefix.
    pub user_metadata: Vec<(String, String)>,
    /// How the object is encrypted. Omitted if it is not, so that the encoding matches earlier
    /// releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption: Option<Encryption>,
}

impl KeyAttributes {
    /// Whether replication has written the version.
    pub fn is_replica(&self) -> bool {
        self.user_metadata.iter().any(|(name, _)| name == REPLICA_METADATA)
    }

    /// Returns what the version is a copy of, if replication or `mirror` writes it.
    pub fn copy_of(&self) -> Option<&str> {
        let entries = || self.user_metadata.iter();
        let of_replica = entries().find(|(name, _)| name == REPLICA_METADATA);
        let mark = of_replica
            .or_else(|| entries().find(|(name, value)| is_provenance_metadata(name, value)));
        mark.map(|(_, value)| value.as_str())
    }
}

/// Consecutive parts of equal size, so that 10,000 equal parts need only one entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartRun {
    /// The number of parts.
    pub count: u32,
    /// The size of each part in bytes.
    pub size: u64,
}

/// A version of a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names say it all")]
pub struct KeyInfo {
    /// The id of the version.
    pub version: VersionId,
    /// The fields that listings show too.
    pub head: KeyHead,
    pub attributes: KeyAttributes,
    /// All checksums. CRC64NVME of the whole object is among them if it could be computed.
    pub checksums: Vec<Checksum>,
    /// The sizes of a multipart object's parts. Empty for other objects.
    pub parts: Vec<PartRun>,
    pub replication: Replication,
    /// The id of the write that stored its blocks, and that owns them.
    pub write_id: WriteId,
    /// The checksums of the parts, joined in object order. Their algorithm is that of
    /// `head.checksum`. Empty if the object has no parts, if the client asked for no algorithm, or
    /// if they are longer than `PART_CHECKSUM_BYTES_MAX`.
    #[serde(default)]
    pub part_checksums: ByteBuf,
    /// Tags, retention, legal hold and ACL.
    #[serde(default)]
    pub settings: KeySettings,
    /// The Raft index of the last change of the settings, or 0.
    #[serde(default)]
    pub changed_index: u64,
    /// The rename that has made this version, if it had a client token.
    pub renamed_by: Option<RenameReceipt>,
    /// For an object in a snapshot, the last tags that it had in the bucket, if they differ.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_tags: Option<Vec<(String, String)>>,
}

impl KeyInfo {
    /// Returns the state of this version, so that OM can later check that it has not changed.
    pub fn observed_version(&self) -> ObservedVersion {
        ObservedVersion { version: self.version, changed_index: self.changed_index }
    }
}

/// A page of a key's block list, with everything that is needed to read the blocks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayoutPage {
    /// The byte of the object at which the first entry begins.
    pub start: u64,
    /// The entries in object order.
    pub entries: Vec<BlockEntry>,
    /// A read token for each entry.
    pub tokens: Vec<BlockToken>,
    /// The locations of the entries' containers.
    pub locations: Vec<ContainerLocation>,
}

/// The maximum number of block entries in a [`LayoutPage`].
pub const LAYOUT_PAGE_ENTRIES_MAX: usize = 256;

/// The condition under which a write takes effect. It is checked when the command is applied.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum WriteCondition {
    /// There is no condition.
    #[default]
    None,
    /// `If-None-Match: *`: the key must not exist.
    IfAbsent,
    /// `If-Match: "etag"`: the key must have this ETag.
    IfMatch(Etag),
    /// `If-Match: *`: the key must exist.
    IfPresent,
    /// The object must be unchanged since the request was authorized against it.
    IfUnchanged(ObservedVersion),
    /// For a lifecycle rule that deletes a noncurrent version.
    IfNoncurrent {
        /// It must be unchanged, and must not be the newest of its key.
        judged: ObservedVersion,
        /// The minimum number of newer noncurrent versions.
        newer: u32,
        /// The positions of those that lie below more delete markers than `apply` reads, newest
        /// first.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        below_markers: Vec<VersionOrder>,
    },
    /// `If-None-Match` with a list of ETags.
    IfNoneMatch {
        /// The key must have none of these ETags.
        etags: Vec<Etag>,
        /// Whether the key must exist, because the request also has `If-Match: *`.
        must_exist: bool,
    },
    /// For a deletion: a key without a visible object stays as it is, and the result names the delete
    /// marker that it has.
    OnlyVisible,
    /// For a lifecycle rule that permanently deletes a current version. It must be unchanged, and
    /// must not wait for replication.
    IfReplicated(ObservedVersion),
}

impl WriteCondition {
    /// Evaluates a client's condition for an object with this ETag, or for a missing one.
    /// Conditions that contain an [`ObservedVersion`] are not checked here.
    pub fn decide(&self, current: Option<Etag>) -> Result<(), Rejection> {
        let holds = match (self, current) {
            (
                Self::None
                | Self::OnlyVisible
                | Self::IfUnchanged(_)
                | Self::IfReplicated(_)
                | Self::IfNoncurrent { .. },
                _,
            ) => true,
            (
                Self::IfPresent | Self::IfMatch(_) | Self::IfNoneMatch { must_exist: true, .. },
                None,
            ) => {
                return Err(Rejection::NoSuchKey);
            }
            (Self::IfAbsent | Self::IfNoneMatch { .. }, None) | (Self::IfPresent, Some(_)) => true,
            (Self::IfAbsent, Some(_)) => false,
            (Self::IfMatch(etag), Some(current)) => *etag == current,
            (Self::IfNoneMatch { etags, .. }, Some(current)) => !etags.contains(&current),
        };
        if holds { Ok(()) } else { Err(Rejection::PreconditionFailed { current }) }
    }
}

/// Sends OM the next blocks of a body that has too many for one commit. The gateway's session owns
/// them until it commits or releases them, or ends.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StageBlocks {
    /// The context of a body's first call becomes the write id of all its blocks.
    pub context: WriteContext,
    /// That write id, in all later calls.
    pub staged: Option<WriteId>,
    /// The bucket of the future key.
    pub bucket: BucketId,
    /// The future key.
    pub key: KeyName,
    /// The upload, if the body is a part.
    pub upload: Option<WriteId>,
    /// The blocks, from 1 to `COMMIT_BLOCKS_MAX`.
    pub blocks: Vec<BlockEntry>,
}

/// Creates or replaces a key whose blocks are written (PutObject).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names say it all")]
pub struct CommitKey {
    /// Also the write id of the blocks, unless some were staged.
    pub context: WriteContext,
    pub bucket: BucketRef,
    pub key: KeyName,
    pub condition: WriteCondition,
    /// The owner of the key.
    pub owner: UserId,
    /// The size in bytes.
    pub size: u64,
    pub etag: Etag,
    pub storage_class: StorageClass,
    pub replication: Replication,
    pub attributes: KeyAttributes,
    /// The algorithm and kind of the checksum that the client sent or asked for.
    pub checksum: Option<(ChecksumAlgorithm, ChecksumKind)>,
    /// All checksums that were computed.
    pub checksums: Vec<Checksum>,
    /// Its blocks, at most `COMMIT_BLOCKS_MAX`.
    pub blocks: Vec<BlockEntry>,
    /// Tags, retention and legal hold.
    #[serde(default)]
    pub settings: KeySettings,
    /// The modification time of a version that comes from another store.
    #[serde(default)]
    pub modified_ms: Option<GivenTime>,
    /// The write id of the staged blocks that come before `blocks`, which must then not be empty.
    #[serde(default)]
    pub staged: Option<WriteId>,
    /// The write id of the object that this one replaces with the same content, as when a copy onto
    /// itself encrypts it. Policies then treat both as one object in bucket snapshots.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rewrites: Option<WriteId>,
}

/// The response to a command that created a version of a key or a part.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyCommitted {
    /// The new version.
    pub version: VersionId,
    /// The modification time. OM sets it.
    pub modified_ms: UnixMs,
}

/// Reads a key's attributes and, if asked, the start of its block list (HeadObject and GetObject).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names say it all")]
pub struct LookupKey {
    pub bucket: BucketRef,
    pub key: KeyName,
    /// If set, the response includes the block list, beginning with the entry that contains this
    /// byte of the object.
    pub layout_from: Option<u64>,
    /// The version. None: the current one.
    #[serde(default)]
    pub version: Option<VersionName>,
}

/// The response to [`LookupKey`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyFound {
    /// The version. It is boxed, because a reply is moved many times.
    pub info: Box<KeyInfo>,
    /// The block list, if it was asked for and the key has the given byte.
    pub layout: Option<LayoutPage>,
    /// The Raft index of the state that was read, from which tests derive the
    /// order of requests. 0 if unknown.
    #[serde(default)]
    pub read_index: u64,
    /// How far the version is replicated. None if no rule asks for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replication_status: Option<ReplicationStatus>,
}

/// Reads the next page of a long block list. This works until the blocks are
/// deleted, even if the key was replaced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GetLayout {
    /// The bucket for which the read was permitted.
    pub bucket: BucketRef,
    /// See [`KeyInfo::write_id`].
    pub write_id: WriteId,
    /// The list begins with the entry that contains this byte of the object.
    pub from: u64,
}

/// Deletes keys (DeleteObject and DeleteObjects).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names say it all")]
pub struct DeleteKeys {
    pub context: WriteContext,
    pub bucket: BucketRef,
    /// The keys and their conditions, at most [`DELETE_KEYS_PER_COMMAND`].
    pub keys: Vec<(KeyName, WriteCondition)>,
    /// For each key, the version to delete permanently. `None` deletes the key, which adds a delete
    /// marker in a versioned bucket. Empty if no key has a version.
    #[serde(default)]
    pub versions: Vec<Option<DeletedVersion>>,
    /// The time of new delete markers, as in [`CommitKey::modified_ms`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub modified_ms: Option<GivenTime>,
}

/// A version that is to be deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedVersion {
    /// Which version.
    pub name: VersionName,
    /// Whether the caller requested, and is permitted, to bypass governance-mode retention.
    pub bypasses_governance: bool,
    /// The time against which its retention is evaluated. OM's leader sets it.
    #[serde(default)]
    pub judged_ms: Option<UnixMs>,
}

/// The response to [`DeleteKeys`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeysDeleted {
    /// The outcome for each key, in the order of the request.
    pub outcomes: Vec<Result<(), Rejection>>,
    /// The Raft index of the deletion.
    pub index: u64,
    /// For each key, the delete marker that was added or deleted. Empty if there is none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub markers: Vec<Option<VersionName>>,
}

/// The maximum number of keys in a [`DeleteKeys`]. Each key may need several of the 512 rows that a
/// command can write. Some buckets allow [fewer](super::BucketSettings::keys_per_command). Callers
/// split larger requests.
pub const DELETE_KEYS_PER_COMMAND: usize = 64;

/// Copies a key without copying its data, or replaces its metadata (CopyObject).
/// Both keys then share the blocks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names say it all")]
pub struct CopyKey {
    pub context: WriteContext,
    /// The bucket of the source.
    pub source_bucket: BucketRef,
    /// The key to copy.
    pub source_key: KeyName,
    /// The version of the source that the gateway has read. If it has changed, the
    /// call fails with `SourceChanged`.
    pub source_version: VersionId,
    /// The bucket of the new key.
    pub bucket: BucketRef,
    /// The new key.
    pub key: KeyName,
    pub condition: WriteCondition,
    /// The owner of the new key.
    pub owner: UserId,
    pub storage_class: StorageClass,
    /// Its replication type. If it differs from the source's, the call fails with `CannotShare`.
    pub replication: Replication,
    /// The new content headers and metadata. None keeps those of the source.
    pub attributes: Option<KeyAttributes>,
    /// Rarely used options. Omitted if empty, so that the encoding matches earlier releases.
    #[serde(default, skip_serializing_if = "CopyOptions::is_default")]
    pub options: CopyOptions,
}

/// See [`CopyKey::options`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(from = "StoredOptions", into = "StoredOptions")]
pub struct CopyOptions {
    /// The new checksum. None keeps that of the source.
    pub checksum: Option<Checksum>,
    /// The version of the source that was named. None: the current one.
    pub version: Option<VersionName>,
    /// The new tags. None keeps those of the source.
    pub tags: Option<Vec<(String, String)>>,
    /// The retention of the copy. That of the source is not copied.
    pub retention: Option<Retention>,
    /// The legal hold of the copy. That of the source is not copied.
    pub legal_hold: Option<bool>,
    /// The access control list of the copy. That of the source is not copied.
    pub acl: Option<Acl>,
}

/// The encoding of [`CopyOptions`]. If only the checksum is set, it keeps the original encoding,
/// which was the checksum alone.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum StoredOptions {
    Checksum(Checksum),
    All(
        Option<Checksum>,
        Option<VersionName>,
        Option<Vec<(String, String)>>,
        Option<Retention>,
        Option<bool>,
    ),
    WithAcl(
        Option<Checksum>,
        Option<VersionName>,
        Option<Vec<(String, String)>>,
        Option<Retention>,
        Option<bool>,
        Acl,
    ),
}

impl From<CopyOptions> for StoredOptions {
    fn from(options: CopyOptions) -> Self {
        match options {
            CopyOptions {
                checksum: Some(checksum),
                version: None,
                tags: None,
                retention: None,
                legal_hold: None,
                acl: None,
            } => Self::Checksum(checksum),
            CopyOptions { checksum, version, tags, retention, legal_hold, acl: None } => {
                Self::All(checksum, version, tags, retention, legal_hold)
            }
            CopyOptions { checksum, version, tags, retention, legal_hold, acl: Some(acl) } => {
                Self::WithAcl(checksum, version, tags, retention, legal_hold, acl)
            }
        }
    }
}

impl From<StoredOptions> for CopyOptions {
    fn from(stored: StoredOptions) -> Self {
        match stored {
            StoredOptions::Checksum(checksum) => {
                Self { checksum: Some(checksum), ..Self::default() }
            }
            StoredOptions::All(checksum, version, tags, retention, legal_hold) => {
                Self { checksum, version, tags, retention, legal_hold, acl: None }
            }
            StoredOptions::WithAcl(checksum, version, tags, retention, legal_hold, acl) => {
                Self { checksum, version, tags, retention, legal_hold, acl: Some(acl) }
            }
        }
    }
}

impl CopyOptions {
    /// Whether nothing is set.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// Gives an object another key in its bucket, without copying data (RenameObject).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names say it all")]
pub struct RenameKey {
    pub context: WriteContext,
    pub bucket: BucketRef,
    /// The old key.
    pub source_key: KeyName,
    /// The object that the gateway has checked. If it has changed, the call fails with
    /// `SourceChanged`.
    pub source: ObservedVersion,
    /// The new key.
    pub key: KeyName,
    /// The condition for replacing the object that has the new key.
    pub condition: WriteCondition,
    /// The new owner.
    pub owner: UserId,
    /// The new access control list.
    pub acl: Option<Acl>,
    /// Detects a retried request. If the new key already has this token, the call fails with
    /// `SourceChanged`.
    pub receipt: Option<RenameReceipt>,
}

/// The idempotency record that a rename with a client token stores in the object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RenameReceipt {
    /// A hash of the caller and the token.
    pub token: u64,
    /// A hash of the other parameters.
    pub parameters: u64,
}

/// Asks whether a body of this length would exceed a quota of the bucket or its volume. Gateways
/// ask this before they read the body. The quota is checked again when the key is committed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckQuota {
    /// The bucket.
    pub bucket: BucketRef,
    /// The key that would be replaced. None for a part of an upload.
    pub key: Option<KeyName>,
    /// The length of the body in bytes.
    pub bytes: u64,
    /// The upload and the number of the part that would be replaced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub part: Option<(WriteId, u32)>,
}
