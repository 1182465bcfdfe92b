//! The data directories of a stopped MinIO as the source of a run (`--from-minio`).
//!
//! The crate `minio-format` reads the files. This module presents them with the listings, headers
//! and documents that the running MinIO would send, down to the format of times. So the rest of
//! `mirror` treats both alike, and a run from the directories recognizes the copies that a run from
//! the server has made, and the reverse.
//!
//! All files are read on blocking threads. The metadata of a key is on every drive, and a run asks
//! about each version several times, so the keys that were listed last are kept in memory.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, anyhow, bail};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use http::header::CONTENT_LENGTH;
use http::{HeaderMap, HeaderName, HeaderValue};
use jiff::Timestamp;
use minio_format::{
    Content, Deployment, Encryption, Key, Keys, Object, ObjectReader, Secrets, Version,
};
use mirror::Location;
use mirror::copy::{CHECKSUM_TYPE, ENCRYPTION, KMS_KEY, PARTS_COUNT, STORAGE_CLASS, TAG_COUNT};
use mirror::listing::{Histories, KeyHistory, id_of};
use mirror::lock::{LEGAL_HOLD, MODE, UNTIL};
use mirror::origin::SourceBucket;
use mirror::remote::RemoteBucket;
use mirror::source::{Source, SourceObject, Unreadable};
use parking_lot::Mutex;
use platform::user_file;
use quick_xml::escape::escape;
use s3_client::{VersionEntry, Versioning};
use tokio::task::spawn_blocking;
use wire::om::Secret;

use super::minio::IamExport;
use crate::connection::variables::secret_variable;
use crate::connection::variables::variable;
use crate::output::not_found;

/// Maximum number of keys that one blocking task lists.
const BATCH_KEYS_MAX: usize = 16;
/// Maximum number of keys whose metadata is kept.
const RECENT_KEYS_MAX: usize = 48;
/// The memory in bytes after which a batch ends.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// Maximum memory in bytes for the keys that are kept. It is enough for the eight keys that a run
/// works on to have 10,000 versions each.
const RECENT_BYTES_MAX: usize = 128 << 20;
/// Where Docker puts secrets. MinIO looks there for the files that `*_FILE` variables name.
const SECRETS_DIR: &str = "/run/secrets";

/// The secrets with which MinIO ran.
#[derive(Default)]
pub(crate) struct MinioSecrets {
    /// `NAME:BASE64`.
    pub(crate) kms_secret_key: Option<Secret>,
    pub(crate) root_user: Option<String>,
    pub(crate) root_password: Option<Secret>,
}

impl MinioSecrets {
    /// Reads MinIO's variables. Fails if one of them names a file that cannot be read.
    pub(crate) fn of_environment() -> anyhow::Result<Self> {
        Ok(Self {
            kms_secret_key: secret(&["MINIO_KMS_SECRET_KEY"])?.map(Secret),
            root_user: secret(&["MINIO_ROOT_USER", "MINIO_ACCESS_KEY"])?,
            root_password: secret(&["MINIO_ROOT_PASSWORD", "MINIO_SECRET_KEY"])?.map(Secret),
        })
    }
}

/// Returns the value of the first of these variables that is set, directly or as `NAME_FILE`.
fn secret(names: &[&str]) -> anyhow::Result<Option<String>> {
    for name in names {
        if let Some(value) = secret_variable(name) {
            return Ok(Some(value));
        }
        let Some(file) = variable(&format!("{name}_FILE")) else { continue };
        let text = user_file::read_secret(&Path::new(SECRETS_DIR).join(&file))
            .or_else(|_| user_file::read_secret(Path::new(&file)));
        match text {
            Ok(text) => return Ok(Some(text)),
            // MinIO's image sets these variables to the names of secrets that need not exist.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound && !file.contains('/') => {}
            Err(error) => return Err(error).context(format!("read {file} ({name}_FILE)")),
        }
    }
    Ok(None)
}

/// The drives of one MinIO deployment.
pub(crate) struct MinioDirectories {
    deployment: Deployment,
    /// When each bucket was created, by its name.
    buckets: BTreeMap<String, Timestamp>,
    root_user: Option<String>,
    kms_key_name: Option<String>,
    /// The keys that were read last, the newest at the back.
    recent: Mutex<VecDeque<RecentKey>>,
    /// The buckets with keys whose versions are unknown because of a retryable error.
    incomplete_buckets: Mutex<HashSet<String>>,
}

struct RecentKey {
    bucket: String,
    name: String,
    /// By their ids.
    versions: HashMap<String, Version>,
    memory_bytes: usize,
}

impl MinioDirectories {
    /// Opens the drives, which can be in any order, and lists their buckets.
    pub(crate) async fn open(
        directories: &[PathBuf],
        secrets: MinioSecrets,
    ) -> anyhow::Result<Self> {
        let MinioSecrets { kms_secret_key, root_user, root_password } = secrets;
        let kms_key_name = kms_secret_key.as_ref().and_then(|key| key.0.split_once(':'));
        let kms_key_name = kms_key_name.map(|(name, _)| name.to_owned());
        let secrets = Secrets {
            kms_secret_key: kms_secret_key.map(|key| key.0),
            root_user: root_user.clone(),
            root_password: root_password.map(|password| password.0),
        };

        let directories = directories.to_vec();
        let opened = spawn_blocking(move || {
            let deployment = Deployment::open(&directories, &secrets)?;
            deployment.buckets().map(|buckets| (deployment, buckets))
        });
        let (deployment, buckets) = opened.await?.context("open MinIO's directories")?;
        let buckets = buckets.into_iter().map(|bucket| (bucket.name, bucket.created)).collect();
        Ok(Self {
            deployment,
            buckets,
            root_user,
            kms_key_name,
            recent: Mutex::default(),
            incomplete_buckets: Mutex::default(),
        })
    }

    /// Returns the reader of the files. Its methods block.
    pub(crate) const fn store(&self) -> &Deployment {
        &self.deployment
    }

    pub(super) fn buckets(&self) -> impl Iterator<Item = &String> {
        self.buckets.keys()
    }

    pub(super) fn root_user(&self) -> Option<&str> {
        self.root_user.as_deref()
    }

    /// Returns the name by which clients of SSE-KMS select MinIO's static key.
    pub(super) fn kms_key_name(&self) -> Option<&str> {
        self.kms_key_name.as_deref()
    }

    /// Returns what copies say about a bucket. Fails if it does not exist.
    pub(super) fn origin(&self, bucket: &str) -> anyhow::Result<SourceBucket> {
        let created = self.buckets.get(bucket);
        let created =
            created.ok_or_else(|| not_found("MinIO's directories have no such bucket"))?;
        Ok(SourceBucket::new(bucket, self.deployment.id(), Some(&iso_8601(*created))))
    }

    pub(super) async fn versioning(&self, name: &str) -> anyhow::Result<Versioning> {
        let root = RemoteBucket { client: self, name }.xml(None, "versioning").await?;
        match root.find(&["Status"]).map(|status| status.text.as_str()) {
            None => Ok(Versioning::Unversioned),
            Some("Enabled") => Ok(Versioning::Enabled),
            Some("Suspended") => Ok(Versioning::Suspended),
            Some(other) => bail!("the versioning of the bucket is {other:?}"),
        }
    }

    pub(super) async fn iam(&self) -> anyhow::Result<IamExport> {
        let deployment = self.deployment.clone();
        let export = spawn_blocking(move || IamExport::of_documents(deployment.iam()?)).await?;
        export.context("read MinIO's users, groups and policies")
    }

    /// Returns whether a listing had an unreadable key that a later run could read.
    pub(super) fn has_retryable_keys(&self, bucket: &str) -> bool {
        self.incomplete_buckets.lock().contains(bucket)
    }

    fn remember(&self, bucket: &str, name: &str, versions: Vec<Version>) {
        let memory_bytes = memory_bytes(&versions);
        let versions = versions.into_iter().rev().map(|it| (it.id.clone(), it)).collect();
        let mut recent = self.recent.lock();
        recent.retain(|key| key.name != name || key.bucket != bucket);

        let mut total_bytes =
            memory_bytes + recent.iter().map(|key| key.memory_bytes).sum::<usize>();
        while (recent.len() >= RECENT_KEYS_MAX || total_bytes > RECENT_BYTES_MAX)
            && let Some(oldest) = recent.pop_front()
        {
            total_bytes -= oldest.memory_bytes;
        }
        let (bucket, name) = (bucket.to_owned(), name.to_owned());
        recent.push_back(RecentKey { bucket, name, versions, memory_bytes });
    }

    /// Converts a listed key, and keeps its metadata for the requests that follow.
    fn history(&self, location: Location<'_>, key: Key, lists_versions: bool) -> KeyHistory {
        let name = key.name.get(location.key.len()..).unwrap_or_default().to_owned();
        let found = match key.versions {
            Ok(found) => found,
            Err(error) => {
                if error.is_retryable() {
                    self.incomplete_buckets.lock().insert(location.bucket.to_owned());
                }
                let unreadable = Some(format!("read MinIO's files: {error}"));
                return KeyHistory { name, versions: Vec::new(), unreadable };
            }
        };

        let versions = found.iter().enumerate().rev().map(|(age, version)| {
            let mut entry = VersionEntry {
                key: key.name.clone(),
                is_latest: age == 0,
                is_delete_marker: matches!(version.content, Content::DeleteMarker),
                last_modified: iso_8601(version.modified),
                ..VersionEntry::default()
            };
            if lists_versions || version.id != "null" {
                entry.version_id.clone_from(&version.id);
            }
            if let Content::Object(object) = &version.content {
                (entry.size_bytes, entry.etag) = (object.size, format!("\"{}\"", object.etag));
            }
            entry
        });
        let versions = versions.collect();
        self.remember(location.bucket, &key.name, found);
        KeyHistory { name, versions, unreadable: None }
    }

    /// Reads all versions of a key from the drives.
    async fn versions(&self, bucket: &str, key: &str) -> anyhow::Result<Vec<Version>> {
        let (deployment, bucket, key) =
            (self.deployment.clone(), bucket.to_owned(), key.to_owned());
        let versions = spawn_blocking(move || deployment.versions(&bucket, &key)).await?;
        versions.map_err(|error| read_error("null", &error))
    }

    /// Returns the metadata of a listed version.
    async fn object(&self, bucket: &str, listed: &VersionEntry) -> anyhow::Result<Arc<Object>> {
        let id = id_of(listed);
        let is_key = |key: &&RecentKey| key.name == listed.key && key.bucket == bucket;
        let kept = self.recent.lock().iter().find(is_key).map(|key| key.versions.get(id).cloned());
        let version = match kept {
            Some(version) => version,
            None => {
                let versions = self.versions(bucket, &listed.key).await?;
                let version = versions.iter().find(|version| version.id == id).cloned();
                self.remember(bucket, &listed.key, versions);
                version
            }
        };

        let version = version.filter(|it| iso_8601(it.modified) == listed.last_modified);
        match version.map(|version| version.content) {
            Some(Content::Object(object)) => Ok(object),
            Some(Content::Unreadable(error)) => Err(read_error(id, &error)),
            Some(Content::DeleteMarker) | None => {
                bail!(
                    "MinIO's files have changed since they were listed: stop MinIO, and try again"
                )
            }
        }
    }
}

impl Source for MinioDirectories {
    fn address(&self) -> String {
        "MinIO's directories".to_owned()
    }

    fn histories<'a>(&'a self, location: Location<'a>, lists_versions: bool) -> Histories<'a> {
        let keys = self.deployment.keys(location.bucket, location.key);
        let batches = stream::try_unfold(keys, |keys| async {
            let (batch, keys) = spawn_blocking(|| next_batch(keys)).await?;
            anyhow::Ok((!batch.is_empty()).then(|| (stream::iter(batch), keys)))
        });
        let keys = batches.try_flatten();
        keys.map_ok(move |key| self.history(location, key, lists_versions)).boxed()
    }

    fn has_version<'a>(
        &'a self,
        bucket: &'a str,
        version: &'a VersionEntry,
    ) -> BoxFuture<'a, anyhow::Result<bool>> {
        Box::pin(async move {
            let versions = self.versions(bucket, &version.key).await?;
            Ok(versions.iter().any(|found| found.id == id_of(version)))
        })
    }

    fn head<'a>(
        &'a self,
        bucket: &'a str,
        version: &'a VersionEntry,
    ) -> BoxFuture<'a, anyhow::Result<HeaderMap>> {
        Box::pin(async move { headers_of(&*self.object(bucket, version).await?) })
    }

    fn read<'a>(
        &'a self,
        bucket: &'a str,
        version: &'a VersionEntry,
        part: Option<u16>,
    ) -> BoxFuture<'a, anyhow::Result<SourceObject>> {
        Box::pin(async move {
            let object = self.object(bucket, version).await?;
            let mut headers = headers_of(&object)?;

            // Parts are counted without the gaps in their numbers, which the ETag does not depend
            // on. The placeholder only looks like the ETag of an object with one part.
            let count = object.parts.len();
            let is_multipart = object.etag.ends_with(&format!("-{count}"))
                && object.etag != minio_format::PLACEHOLDER_ETAG;
            let index = part.and_then(|number| usize::from(number).checked_sub(1));
            let index = index.filter(|index| is_multipart && *index < count);
            let reader = match index {
                Some(index) => {
                    headers.insert(PARTS_COUNT, count.into());
                    headers.insert(CONTENT_LENGTH, object.parts[index].size.into());
                    object.read_part(index)
                }
                None => object.read(),
            };
            Ok(SourceObject { headers, body: chunks(reader, id_of(version).to_owned()) })
        })
    }

    fn multipart_checksum<'a>(
        &'a self,
        _: &'a str,
        _: &'a VersionEntry,
        first_part: &'a HeaderMap,
    ) -> BoxFuture<'a, anyhow::Result<HeaderMap>> {
        Box::pin(async move {
            // `read` returns the checksum of the whole object with each part.
            Ok(first_part.clone())
        })
    }

    fn tags<'a>(
        &'a self,
        bucket: &'a str,
        version: &'a VersionEntry,
    ) -> BoxFuture<'a, anyhow::Result<Vec<(String, String)>>> {
        Box::pin(async move {
            Ok(self.object(bucket, version).await?.tags.clone().into_iter().collect())
        })
    }

    fn document<'a>(
        &'a self,
        bucket: &'a str,
        version: Option<&'a VersionEntry>,
        name: &'a str,
    ) -> BoxFuture<'a, anyhow::Result<String>> {
        Box::pin(async move {
            let Some(version) = version else {
                let (deployment, bucket) = (self.deployment.clone(), bucket.to_owned());
                let mut settings =
                    spawn_blocking(move || deployment.bucket_settings(&bucket)).await??;
                return Ok(settings.documents.remove(name).unwrap_or_default());
            };

            let object = self.object(bucket, version).await?;
            Ok(match (name, &object.retention, object.legal_hold) {
                ("retention", Some(retention), _) => format!(
                    "<Retention><Mode>{}</Mode><RetainUntilDate>{}</RetainUntilDate></Retention>",
                    escape(&retention.mode),
                    iso_8601(retention.until)
                ),
                ("legal-hold", _, Some(true)) => {
                    "<LegalHold><Status>ON</Status></LegalHold>".to_owned()
                }
                _ => String::new(),
            })
        })
    }
}

/// Formats a time as MinIO's responses do, which truncate it to milliseconds.
fn iso_8601(time: Timestamp) -> String {
    format!("{time:.3}")
}

/// Returns the error for a version. It is [`Unreadable`] unless another attempt could succeed.
fn read_error(version_id: &str, error: &minio_format::Error) -> anyhow::Error {
    let text = match version_id {
        "null" => format!("read MinIO's files: {error}"),
        _ => format!("read version {version_id} from MinIO's files: {error}"),
    };
    if error.is_retryable() { anyhow!(text) } else { Unreadable(text).into() }
}

fn memory_bytes(versions: &[Version]) -> usize {
    versions.iter().map(|version| version.memory_bytes).sum()
}

/// Lists the next few keys. There are none after the last one.
fn next_batch(mut keys: Keys) -> (Vec<anyhow::Result<Key>>, Keys) {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    while batch.len() < BATCH_KEYS_MAX
        && bytes < BATCH_BYTES_MAX
        && let Some(key) = keys.next()
    {
        bytes += key.as_ref().map_or(0, |key| key.versions.as_deref().map_or(0, memory_bytes));
        batch.push(key.map_err(anyhow::Error::new));
    }
    (batch, keys)
}

/// Streams content. Nothing is read until the stream is polled, and then always one chunk ahead, so
/// that the drives and the network work at the same time.
fn chunks(reader: ObjectReader, version_id: String) -> BoxStream<'static, anyhow::Result<Bytes>> {
    let read = |mut reader: ObjectReader| spawn_blocking(move || (reader.next_chunk(), reader));
    let started = stream::once(async move {
        stream::try_unfold((read(reader), version_id), move |(reading, version_id)| async move {
            let (chunk, reader) = reading.await?;
            let chunk = chunk.map_err(|error| read_error(&version_id, &error))?;
            Ok(chunk.map(|chunk| (Bytes::from(chunk), (read(reader), version_id))))
        })
    });
    started.flatten().boxed()
}

/// Returns the headers with which MinIO would serve an object.
fn headers_of(object: &Object) -> anyhow::Result<HeaderMap> {
    let mut fields: Vec<(&str, Vec<u8>)> = Vec::new();
    fields.extend(object.metadata.iter().map(|(name, value)| (name.as_str(), value.clone())));
    let mut add = |name, value: &str| fields.push((name, value.into()));

    add("etag", &format!("\"{}\"", object.etag));
    if !object.tags.is_empty() {
        add(TAG_COUNT, &object.tags.len().to_string());
    }
    if let Some(class) = &object.storage_class {
        add(STORAGE_CLASS, class);
    }
    if let Some(checksum) = &object.checksum {
        add(checksum.header, &checksum.value);
        add(CHECKSUM_TYPE, if checksum.value.contains('-') { "COMPOSITE" } else { "FULL_OBJECT" });
    }

    if let Some(retention) = &object.retention {
        add(MODE, &retention.mode);
        add(UNTIL, &iso_8601(retention.until));
    }
    if object.legal_hold == Some(true) {
        add(LEGAL_HOLD, "ON");
    }
    match &object.encryption {
        Some(Encryption::S3) => add(ENCRYPTION, "AES256"),
        Some(Encryption::Kms { key_name }) => {
            add(ENCRYPTION, "aws:kms");
            add(KMS_KEY, key_name);
        }
        None => {}
    }

    let mut headers = HeaderMap::from_iter([(CONTENT_LENGTH, object.size.into())]);
    for (name, value) in fields {
        let invalid = || Unreadable(format!("its metadata {name:?} is not a valid HTTP header"));
        let value = HeaderValue::try_from(value).map_err(|_| invalid())?;
        let name = HeaderName::try_from(name).map_err(|_| invalid())?;
        headers.try_insert(name, value).map_err(|_| invalid())?;
    }
    Ok(headers)
}
