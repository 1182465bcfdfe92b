//! A simulated gateway: what the S3 gateway does with OM and datanodes, without HTTP around it.
//!
//! It uses the `client` crate in the same way: a session, loans, blocks written and read, commands.
//! It only leaves out syntax: signatures, XML, digests.
//!
//! Not here: which operations are requested (`workload`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use client::key_reader::KeyReader;
use client::key_writer::{CodingLimits, KeyWriter, PUT_CODED_BLOCKS_MAX};
use client::service::{CallError, Datanodes, OmService};
use client::session::Session;
use futures_util::StreamExt;
use parking_lot::Mutex;
use wire::block::Replication;
use wire::checksum::Etag;
use wire::clock;
use wire::ids::WriteId;
use wire::lifecycle::{Expiration, Filter, Lifecycle, NoncurrentExpiration, Rule};
use wire::limits::CHUNK_RUN_BYTES_MAX;
use wire::names::{BucketName, KeyName};
use wire::om::{
    AbortUpload, Authority, BucketInfo, BucketRef, ChangeSettings, CommitKey, CommitPart,
    CompleteUpload, CompletedPart, CopyKey, CopyOptions, CreateBucket, CreateUpload, DeleteKeys,
    DeletedVersion, GetBucket, KeyAttributes, KeyHead, LIFECYCLE, ListItem, ListKeys, ListVersions,
    LookupKey, NewBucketOptions, Rejection, Retention, RetentionMode, SetBucketVersioning,
    SettingsChange, StorageClass, UserId, UserInfo, VersionItem, VersionName, WriteCondition,
};
use wire::status::{Failure, Status};
use wire::version_id::VersionIdKey;

use checker::{
    Condition, History, KeyIndex, ListingPage, LockChange, OpId, OpRequest, OpResponse,
    ReadVersions, Version, body_of, etag_of, upload_etag_of,
};

/// The buckets of a run. Each has [`BUCKET_KEYS`] keys.
const BUCKETS: [&str; 3] = ["simulated", "versioned", "locked"];
/// The number of keys that belong to each bucket.
const BUCKET_KEYS: usize = 1000;
/// The first key of the bucket whose versioning is enabled and suspended again and again.
pub(crate) const VERSIONED_KEYS: KeyIndex = BUCKET_KEYS;
/// The first key of the bucket with an object lock.
pub(crate) const LOCKED_KEYS: KeyIndex = 2 * BUCKET_KEYS;

/// Maximum number of keys in a page. Small, so that listings have several pages.
const PAGE_KEYS: u32 = 8;
/// Maximum number of versions in a listing. More than a key ever has, so that one page shows all.
const VERSIONS_MAX: u32 = 100_000;
/// The length of a retention in milliseconds. Longer than a run with its audit.
const RETENTION_MS: u64 = 7 * 24 * 3600 * 1000;

/// A gateway, from its start to its end.
pub(crate) struct SimulatedGateway {
    session: Arc<Session>,
    writer: KeyWriter,
    reader: Arc<KeyReader>,
    /// The buckets as they were last seen.
    buckets: Mutex<BTreeMap<BucketName, BucketInfo>>,
    history: Arc<Mutex<History>>,
    /// Maximum age in milliseconds of a block list whose blocks must all still exist.
    readable_ms: u64,
}

/// The pauses of a writer.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ClientPauses {
    /// In the middle of a body that is written or read.
    pub(crate) mid_body: Duration,
    /// Before the commit, as when the last bytes of a slow client are late.
    pub(crate) end: Duration,
}

/// How a request is carried out.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestOptions {
    /// The replication of a new body.
    pub(crate) replication: Replication,
    /// The pauses. `end` is also the pause between a reader's look-up and its first block.
    pub(crate) pauses: ClientPauses,
    /// Whether an upload is aborted.
    pub(crate) is_aborted: bool,
    /// Whether a new body is offered for coding as it is written, like one of known length.
    pub(crate) is_coded: bool,
}

impl Default for RequestOptions {
    fn default() -> Self {
        Self {
            replication: Replication::Three,
            pauses: ClientPauses::default(),
            is_aborted: false,
            is_coded: false,
        }
    }
}

/// Returns the name of a key. Names sort as the numbers do.
pub(crate) fn key_name(key: KeyIndex) -> KeyName {
    KeyName::new(&format!("key-{key:04}")).expect("digits make a legal key")
}

fn key_index(name: &KeyName) -> Option<KeyIndex> {
    name.as_str().strip_prefix("key-")?.parse().ok()
}

fn bucket_name(key: KeyIndex) -> BucketName {
    BucketName::new(BUCKETS[key / BUCKET_KEYS]).expect("a legal name")
}

fn reference(bucket: &BucketInfo) -> BucketRef {
    bucket.reference(Authority::default())
}

/// Returns the answer to a write. `id` is the name of the new version if the bucket's versioning is
/// enabled.
fn written(bucket: &BucketInfo, index: u64, id: VersionName, content: OpId) -> OpResponse {
    match bucket.settings.versioning {
        None => OpResponse::Written { index, content },
        Some(versioning) => {
            let name = if versioning.is_enabled { id } else { VersionName::Null };
            OpResponse::Added { index, version: Version { name, content: Some(content) } }
        }
    }
}

/// Returns the version that an answer shows.
fn shown(history: &History, head: &KeyHead) -> Result<Version, String> {
    match history.content_of(&head.etag) {
        Some(content) => Ok(Version { name: head.name(), content: Some(content) }),
        None => Err(format!("a version has an ETag that nobody wrote: {}", head.etag)),
    }
}

fn owner() -> UserInfo {
    UserInfo {
        id: UserId("simulated-owner".to_owned()),
        display_name: "owner".to_owned(),
        email: None,
    }
}

/// Returns lifecycle rules that are about every key but name no version, since no version has this
/// tag. So OM judges all versions all the time and must remove none.
fn rules() -> Vec<u8> {
    let rule = Rule {
        id: "none".to_owned(),
        is_enabled: true,
        filter: Filter { tags: vec![("is".to_owned(), "nowhere".to_owned())], ..Filter::default() },
        expiration: Some(Expiration::Days(1)),
        noncurrent: Some(NoncurrentExpiration { days: 1, keep: None }),
        abort_upload_days: None,
        transitions: Vec::new(),
    };
    Lifecycle { rules: vec![rule], minimum_size_varies: false }.encode()
}

impl SimulatedGateway {
    /// Opens a session. Must run as the gateway's node.
    pub(crate) async fn open(
        om: Arc<dyn OmService>,
        datanodes: Arc<Datanodes>,
        history: Arc<Mutex<History>>,
        readable_ms: u64,
        coded_writes: Option<CodingLimits>,
    ) -> Result<Arc<Self>, CallError> {
        let session = Session::open(om).await?;
        let mut writer = KeyWriter::new(session.clone(), datanodes.clone());
        if let Some(limits) = coded_writes {
            writer = writer.with_coding(limits);
        }
        let reader = KeyReader::new(session.clone(), datanodes);
        Ok(Arc::new(Self {
            session,
            writer,
            reader,
            buckets: Mutex::default(),
            history,
            readable_ms,
        }))
    }

    /// Creates the bucket without versioning if it does not exist.
    pub(crate) async fn create_bucket(&self) -> Result<(), CallError> {
        self.create(0, None).await
    }

    /// Creates the versioned buckets if they do not exist. The versioning of one must still be set.
    pub(crate) async fn create_versioned_buckets(&self) -> Result<(), CallError> {
        self.create(LOCKED_KEYS, Some(VersionIdKey::random())).await?;
        self.create(VERSIONED_KEYS, None).await
    }

    async fn create(
        &self,
        first_key: KeyIndex,
        lock: Option<VersionIdKey>,
    ) -> Result<(), CallError> {
        let name = bucket_name(first_key);
        let make = |context| CreateBucket {
            context,
            name: name.clone(),
            owner: owner(),
            location: String::new(),
            authority: Authority::default(),
            options: NewBucketOptions {
                lock,
                documents: vec![(LIFECYCLE.clone(), rules().into())],
            },
        };

        match self.session.command(make).await {
            Ok(_) | Err(CallError::Rejected(Rejection::BucketExists { .. })) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Enables or suspends the versioning of the bucket that has no object lock.
    pub(crate) async fn set_versioning(&self, is_enabled: bool) -> Result<(), CallError> {
        let bucket = self.bucket(VERSIONED_KEYS).await?;
        let id_key = VersionIdKey::random();
        let make = |context| SetBucketVersioning {
            context,
            bucket: reference(&bucket),
            is_enabled,
            id_key,
        };
        let set = self.session.command(make).await;
        // The next request asks for the new configuration.
        self.buckets.lock().remove(&bucket.name);
        set
    }

    /// Returns the bucket of a key.
    async fn bucket(&self, key: KeyIndex) -> Result<BucketInfo, CallError> {
        let name = bucket_name(key);
        if let Some(bucket) = self.buckets.lock().get(&name) {
            return Ok(bucket.clone());
        }
        let info = self
            .session
            .call(GetBucket { name: name.clone(), authority: Authority::default() })
            .await?;
        self.buckets.lock().insert(name, info.clone());
        Ok(info)
    }

    /// Carries out a request.
    ///
    /// # Errors
    /// What was answered and can never be right.
    pub(crate) async fn perform(
        &self,
        id: OpId,
        request: OpRequest,
        options: RequestOptions,
    ) -> Result<OpResponse, String> {
        let pauses = options.pauses;
        match request {
            OpRequest::Put { key, condition, bytes, by_upload: false } => {
                Ok(self.put(id, key, condition, bytes, options).await)
            }
            OpRequest::Put { key, condition, bytes, by_upload: true } => {
                Ok(self.upload(id, key, condition, bytes, options).await)
            }
            OpRequest::Delete { key } => Ok(self.delete(key).await),
            OpRequest::Copy { from, to } => Ok(self.copy(from, None, to).await),
            OpRequest::Get { key } => self.get(key, None, pauses).await,
            OpRequest::List => self.list().await,
            OpRequest::ReadVersions { key, kind: ReadVersions::Get } => {
                self.get(key, None, pauses).await
            }
            OpRequest::ReadVersions { key, kind: ReadVersions::GetVersion(version) } => {
                self.get(key, Some(version), pauses).await
            }
            OpRequest::ReadVersions { key, kind: ReadVersions::List } => self.list_key(key).await,
            OpRequest::ReadVersions { key, kind: ReadVersions::ListVersions } => {
                self.list_versions(key).await
            }
            OpRequest::Restore { key, version } => Ok(self.copy(key, Some(version), key).await),
            OpRequest::Remove { key, version } => Ok(self.remove(key, version).await),
            OpRequest::LockChange { key, version, lock } => Ok(self.lock(key, version, lock).await),
        }
    }

    /// Returns the write condition as OM takes it. The ETag of an upload differs from that of its
    /// parts.
    fn condition(&self, condition: Condition) -> WriteCondition {
        match condition {
            Condition::None => WriteCondition::None,
            Condition::IfAbsent => WriteCondition::IfAbsent,
            Condition::IfMatch(id) => WriteCondition::IfMatch(self.etag_named(id)),
        }
    }

    fn etag_named(&self, id: OpId) -> Etag {
        let history = self.history.lock();
        [etag_of(id), upload_etag_of(id, UPLOAD_PARTS)]
            .into_iter()
            .find(|etag| history.content_of(etag).is_some())
            .unwrap_or_else(|| etag_of(id))
    }

    /// PutObject.
    async fn put(
        &self,
        id: OpId,
        key: KeyIndex,
        condition: Condition,
        bytes: u64,
        options: RequestOptions,
    ) -> OpResponse {
        let RequestOptions { replication, pauses, .. } = options;
        self.history.lock().name_content(etag_of(id), id);
        let put = async {
            let bucket = self.bucket(key).await?;
            let blocks = self.store(body_of(id, bytes), options, pauses.mid_body).await?;
            if !pauses.end.is_zero() {
                tokio::time::sleep(pauses.end).await;
            }

            let make = |context| CommitKey {
                context,
                bucket: reference(&bucket),
                key: key_name(key),
                condition: self.condition(condition),
                owner: owner().id,
                size: bytes,
                etag: etag_of(id),
                storage_class: StorageClass::Standard,
                replication,
                attributes: KeyAttributes::default(),
                checksum: None,
                checksums: Vec::new(),
                blocks: blocks.entries().to_vec(),
                settings: Default::default(),
                modified_ms: None,
            };

            let committed = self.session.command(make).await?;
            blocks.committed();
            let name = VersionName::Id(committed.version.at(committed.modified_ms));
            Ok(written(&bucket, committed.version.index, name, id))
        };
        put.await.unwrap_or_else(|error| self.refused(&error))
    }

    async fn store(
        &self,
        mut body: Bytes,
        RequestOptions { replication, is_coded, .. }: RequestOptions,
        hold: Duration,
    ) -> Result<client::key_writer::WrittenBlocks, CallError> {
        if body.is_empty() || (body.len() <= CHUNK_RUN_BYTES_MAX && !is_coded) {
            return Ok(self.writer.write_small(replication, body).await?);
        }
        let mut sink = self.writer.begin(replication, Some(body.len() as u64));
        if is_coded {
            sink.code_blocks(PUT_CODED_BLOCKS_MAX).await;
        }
        if !hold.is_zero() {
            sink.push(body.split_to(body.len() / 2)).await?;
            sink.receive(tokio::time::sleep(hold)).await?;
        }
        sink.push(body).await?;
        Ok(sink.finish().await?)
    }

    /// Uploads an object in [`UPLOAD_PARTS`] parts, or begins to and aborts the upload.
    async fn upload(
        &self,
        id: OpId,
        key: KeyIndex,
        condition: Condition,
        bytes: u64,
        options: RequestOptions,
    ) -> OpResponse {
        let RequestOptions { replication, is_aborted, .. } = options;
        self.history.lock().name_content(upload_etag_of(id, UPLOAD_PARTS), id);
        let upload = async {
            let bucket = self.bucket(key).await?;
            let create = |context| CreateUpload {
                context,
                bucket: reference(&bucket),
                key: key_name(key),
                owner: owner(),
                storage_class: StorageClass::Standard,
                replication,
                attributes: KeyAttributes::default(),
                checksum: None,
                options: Default::default(),
            };
            let upload: WriteId = self.session.command(create).await?;

            let blocks = self.store(body_of(id, bytes), options, Duration::ZERO).await?;
            let part = |context| CommitPart {
                context,
                bucket: reference(&bucket),
                key: key_name(key),
                upload,
                part: 1,
                size: bytes,
                etag: etag_of(id),
                checksums: Vec::new(),
                blocks: blocks.entries().to_vec(),
            };
            self.session.command(part).await?;
            blocks.committed();

            if is_aborted {
                let abort = |context| AbortUpload {
                    context,
                    bucket: reference(&bucket),
                    key: key_name(key),
                    upload,
                };
                self.session.command(abort).await?;
                return Ok(OpResponse::Failed);
            }

            let complete = |context| CompleteUpload {
                context,
                bucket: reference(&bucket),
                key: key_name(key),
                upload,
                parts: vec![CompletedPart { part: 1, etag: Some(etag_of(id)), checksum: None }],
                condition: self.condition(condition),
                expected: None,
                expected_size: None,
                modified_ms: None,
            };
            let completed = self.session.command(complete).await?;
            let name = completed.version_name.unwrap_or(VersionName::Null);
            Ok(written(&bucket, completed.version.index, name, id))
        };
        upload.await.unwrap_or_else(|error| self.refused(&error))
    }

    /// DeleteObject. In a versioned bucket it adds a delete marker.
    async fn delete(&self, key: KeyIndex) -> OpResponse {
        let delete = async {
            let bucket = self.bucket(key).await?;
            let keys = vec![(key_name(key), WriteCondition::None)];
            let make = |context| DeleteKeys {
                context,
                bucket: reference(&bucket),
                keys: keys.clone(),
                versions: Vec::new(),
                modified_ms: None,
            };

            let deleted = self.session.command(make).await?;
            let index = deleted.index;
            Ok(match deleted.markers.first().copied().flatten() {
                None => OpResponse::Deleted { index },
                Some(name) => OpResponse::Added { index, version: Version { name, content: None } },
            })
        };
        delete.await.unwrap_or_else(|error| self.refused(&error))
    }

    /// DeleteObject of a version.
    async fn remove(&self, key: KeyIndex, name: VersionName) -> OpResponse {
        let remove = async {
            let bucket = self.bucket(key).await?;
            let keys = vec![(key_name(key), WriteCondition::None)];
            let version = DeletedVersion { name, bypasses_governance: true, judged_ms: None };
            let make = |context| DeleteKeys {
                context,
                bucket: reference(&bucket),
                keys: keys.clone(),
                versions: vec![Some(version)],
                modified_ms: None,
            };

            let deleted = self.session.command(make).await?;
            let is_done = deleted.outcomes.iter().all(Result::is_ok);
            Ok(if is_done {
                OpResponse::Deleted { index: deleted.index }
            } else {
                OpResponse::Failed
            })
        };
        remove.await.unwrap_or_else(|error| self.refused(&error))
    }

    /// PutObjectLegalHold or PutObjectRetention.
    async fn lock(&self, key: KeyIndex, version: VersionName, lock: LockChange) -> OpResponse {
        let change = match lock {
            LockChange::Hold => SettingsChange::LegalHold(true),
            LockChange::NoHold => SettingsChange::LegalHold(false),
            LockChange::Retention => SettingsChange::Retention {
                retention: Some(Retention {
                    mode: RetentionMode::Compliance,
                    until_ms: clock::now_ms() + RETENTION_MS,
                }),
                bypasses_governance: false,
            },
        };

        let set = async {
            let bucket = self.bucket(key).await?;
            let make = |context| ChangeSettings {
                context,
                bucket: reference(&bucket),
                key: key_name(key),
                version: Some(version),
                change: change.clone(),
                judged_ms: None,
                judged: None,
            };
            self.session.command(make).await?;
            Ok(OpResponse::Locked)
        };
        set.await.unwrap_or_else(|error| self.refused(&error))
    }

    /// CopyObject, by sharing blocks. Both keys are in the same bucket.
    async fn copy(&self, from: KeyIndex, version: Option<VersionName>, to: KeyIndex) -> OpResponse {
        let copy = async {
            let bucket = self.bucket(from).await?;
            let lookup = LookupKey {
                bucket: reference(&bucket),
                key: key_name(from),
                layout_from: None,
                version,
            };
            let found = self.session.call(lookup).await?;
            let content = self.history.lock().content_of(&found.info.head.etag);

            let make = |context| CopyKey {
                context,
                source_bucket: reference(&bucket),
                source_key: key_name(from),
                source_version: found.info.version,
                bucket: reference(&bucket),
                key: key_name(to),
                condition: WriteCondition::None,
                owner: owner().id,
                storage_class: StorageClass::Standard,
                replication: found.info.replication,
                attributes: None,
                options: CopyOptions { version, ..CopyOptions::default() },
            };
            let committed = self.session.command(make).await?;
            // The copy has the same bytes as its source, so it counts as the same content.
            let name = VersionName::Id(committed.version.at(committed.modified_ms));
            Ok(written(&bucket, committed.version.index, name, content.unwrap_or(OpId::MAX)))
        };

        match copy.await {
            Ok(response) => response,
            Err(CallError::Rejected(
                Rejection::NoSuchKey | Rejection::SourceChanged | Rejection::CannotShare,
            )) => OpResponse::Failed,
            Err(error) => self.refused(&error),
        }
    }

    /// GetObject. Compares every byte.
    async fn get(
        &self,
        key: KeyIndex,
        version: Option<VersionName>,
        mut pauses: ClientPauses,
    ) -> Result<OpResponse, String> {
        let begun_ns = clock::steady_ns();
        let lookup = async {
            let bucket = self.bucket(key).await?;
            let request = LookupKey {
                bucket: reference(&bucket),
                key: key_name(key),
                layout_from: Some(0),
                version,
            };
            Ok((self.session.call(request).await?, bucket))
        };
        let (found, bucket) = match lookup.await {
            Ok(found) => found,
            Err(CallError::Rejected(
                Rejection::NoSuchKey | Rejection::NoSuchVersion | Rejection::IsDeleteMarker(_),
            )) => return Ok(OpResponse::Absent),
            Err(error) => return Ok(self.refused(&error)),
        };

        if !pauses.end.is_zero() {
            tokio::time::sleep(pauses.end).await;
        }
        let mut body = BytesMut::new();
        if let Some(page) = found.layout {
            let range = 0..found.info.head.size;
            let mut stream = self.reader.read(reference(&bucket), found.info.write_id, page, range);
            while let Some(bytes) = stream.next().await {
                match bytes {
                    Ok(bytes) => body.extend_from_slice(&bytes),
                    Err(failure) => {
                        let age_ms = (clock::steady_ns() - begun_ns) / 1_000_000;
                        // Every datanode that may hold the block was asked, and says that it is not
                        // there.
                        if failure.status == Status::NotFound && age_ms < self.readable_ms {
                            return Err(format!(
                                "key {key} lost its blocks {age_ms} ms after its look-up: \
                                 {failure}"
                            ));
                        }
                        return Ok(OpResponse::Unknown);
                    }
                }
                if !pauses.mid_body.is_zero() {
                    tokio::time::sleep(std::mem::take(&mut pauses.mid_body)).await;
                }
            }
        }

        let history = self.history.lock();
        let etag = found.info.head.etag;
        let Some(content) = history.content_of(&etag) else {
            return Err(format!("key {key} has an ETag that nobody wrote: {etag}"));
        };
        let bytes = history.bytes_of(content).unwrap_or(0);
        if body[..] != body_of(content, bytes)[..] {
            return Err(format!(
                "key {key}: wrong bytes under the ETag of op {content}: {} of {bytes} bytes",
                body.len()
            ));
        }

        let as_of = found.read_index;
        Ok(match bucket.settings.versioning {
            None => OpResponse::Found { content, version: found.info.version.index, as_of },
            Some(_) => {
                OpResponse::Shown { versions: vec![shown(&history, &found.info.head)?], as_of }
            }
        })
    }

    /// ListObjectsV2 of one key.
    async fn list_key(&self, key: KeyIndex) -> Result<OpResponse, String> {
        let list = async {
            let request = ListKeys {
                bucket: reference(&self.bucket(key).await?),
                prefix: key_name(key).as_str().to_owned(),
                delimiter: String::new(),
                after: String::new(),
                max: 1,
            };
            self.session.call(request).await
        };

        let page = match list.await {
            Ok(page) => page,
            Err(error) => return Ok(self.refused(&error)),
        };

        let history = self.history.lock();
        let heads = page.items.iter().filter_map(|item| match item {
            ListItem::Key(_, head) => Some(head),
            ListItem::Prefix(_) => None,
        });
        let versions = heads.map(|head| shown(&history, head)).collect::<Result<_, _>>()?;
        Ok(OpResponse::Shown { versions, as_of: page.read_index })
    }

    /// ListObjectVersions of one key.
    async fn list_versions(&self, key: KeyIndex) -> Result<OpResponse, String> {
        let list = async {
            let request = ListVersions {
                bucket: reference(&self.bucket(key).await?),
                prefix: key_name(key).as_str().to_owned(),
                delimiter: String::new(),
                key_after: String::new(),
                version_after: None,
                max: VERSIONS_MAX,
            };
            self.session.call(request).await
        };

        let page = match list.await {
            Ok(page) => page,
            Err(error) => return Ok(self.refused(&error)),
        };

        let history = self.history.lock();
        let mut versions = Vec::new();
        for item in &page.items {
            let (version, is_latest) = match item {
                VersionItem::Object { head, is_latest, .. } => (shown(&history, head)?, *is_latest),
                VersionItem::Marker { marker, is_latest, .. } => {
                    (Version { name: marker.name(), content: None }, *is_latest)
                }
                VersionItem::Prefix(_) => return Err("a prefix nobody asked for".to_owned()),
            };
            if is_latest != versions.is_empty() {
                return Err(format!("key {key} has a wrong latest version: {:?}", page.items));
            }
            versions.push(version);
        }
        Ok(OpResponse::Shown { versions, as_of: page.read_index })
    }

    /// ListObjectsV2, page by page.
    async fn list(&self) -> Result<OpResponse, String> {
        let mut pages = Vec::new();
        let mut after: Option<KeyIndex> = None;
        loop {
            let begun = self.history.lock().tick();
            let list = async {
                let request = ListKeys {
                    bucket: reference(&self.bucket(0).await?),
                    prefix: "key-".to_owned(),
                    delimiter: String::new(),
                    after: after.map(|key| key_name(key).as_str().to_owned()).unwrap_or_default(),
                    max: PAGE_KEYS,
                };
                self.session.call(request).await
            };

            let page = match list.await {
                Ok(page) => page,
                Err(error) => return Ok(self.refused(&error)),
            };

            let mut history = self.history.lock();
            let ended = history.tick();
            let mut keys = Vec::new();
            for item in &page.items {
                let ListItem::Key(name, head) = item else {
                    return Err("a prefix nobody asked for".to_owned());
                };
                let (Some(key), Some(content)) = (key_index(name), history.content_of(&head.etag))
                else {
                    return Err(format!(
                        "a listing shows {name:?} with {}, which nobody wrote",
                        head.etag
                    ));
                };
                keys.push((key, content));
            }

            let last = keys.last().map(|(key, _)| *key);
            let until = if page.is_truncated { last } else { None };
            pages.push(ListingPage { after, until, keys, as_of: page.read_index, begun, ended });
            match until {
                Some(key) => after = Some(key),
                None => return Ok(OpResponse::Listed { pages }),
            }
        }
    }

    /// Converts an error into the answer that a client sees.
    fn refused(&self, error: &CallError) -> OpResponse {
        match error {
            CallError::Rejected(Rejection::PreconditionFailed { current }) => OpResponse::Refused {
                current: current.as_ref().and_then(|etag| self.history.lock().content_of(etag)),
            },
            CallError::Rejected(Rejection::StaleBucket(info)) => {
                self.buckets.lock().insert(info.name.clone(), BucketInfo::clone(info));
                OpResponse::Failed
            }
            // There is a new session after a lost answer. The command may have been done under the
            // old one.
            CallError::Rejected(Rejection::SessionEnded | Rejection::Forgotten) => {
                OpResponse::Unknown
            }
            CallError::Rejected(_) => OpResponse::Failed,
            CallError::Failed(Failure {
                status: Status::Retry | Status::NotLeader | Status::Unknown,
                ..
            }) => OpResponse::Unknown,
            CallError::Failed(_) => OpResponse::Unknown,
        }
    }
}

/// Number of parts of an upload. One, because S3 wants at least 5 MiB in every part but the last.
pub(crate) const UPLOAD_PARTS: u32 = 1;
