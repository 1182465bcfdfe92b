//! Sends and fetches one file. Long files are sent in parts, several at once. Each part is held in
//! memory, so that it can be signed and sent again. A download that breaks off continues where it
//! ended, if the object is still the same. What arrives is compared with the checksum that the
//! server has stored.
//!
//! Invariants:
//! * Files being sent take at most [`MEMORY_MIB`] of memory, or one part if that is larger;
//!   standard input two parts.
//! * A fetched file appears completely or not at all.
//! * Fetched files are durable when the command ends, or when the object is deleted. Syncing each
//!   of many files would take longer than fetching them.
//! * An object is stored only if it is what the file was at one time, up to its end.

use std::collections::{BTreeMap, HashSet};
use std::fs::{File, Metadata};
use std::io::{Read, Seek, Write};
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use http::header::{CONTENT_TYPE, ETAG, IF_MATCH, LAST_MODIFIED, SERVER};
use http::{HeaderMap, HeaderValue};
use indicatif::ProgressBar;
use jiff::Timestamp;
use parking_lot::Mutex;
use s3_client::{
    ContentCheck, Error, GetObject, ListRequest, ObjectHead, Payload, Revision, S3Client,
    StoredPart, UploadedPart, VersionEntry,
};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::Semaphore;

use super::attributes;
use super::destination::{Destination, inherit};
use super::file_state::FileState;
use crate::address::S3Address;
use crate::atomic_file::{AtomicFile, sync_name};

const MIB: u64 = 1 << 20;
/// Size of a part in bytes. Files up to this length are sent in one request.
const PART_BYTES: u64 = 16 * MIB;
/// Maximum number of parts of an object in S3.
const PARTS_MAX: u64 = 10_000;
/// Maximum number of parts of one file that are sent at once.
const CONCURRENT_PARTS_MAX: usize = 4;
/// Standard input has no known length, so its parts double in size each time after this many:
/// 10,000 hold 960 GiB.
const PARTS_OF_A_SIZE: u64 = 2000;
/// Maximum memory for parts being sent, in MiB.
const MEMORY_MIB: u32 = 128;
/// Maximum number of times that a download continues after it broke off.
const RESUMPTIONS_MAX: u32 = 5;

/// Maximum number of times that a short file is sent because it has changed meanwhile.
const CHANGES_MAX: u32 = 3;
const CHANGED: &str = "the file changed while it was sent";

/// A file and an object that a transfer has made equal.
pub(super) struct Transferred {
    /// `None` for a pipe or a device.
    pub(super) file: Option<FileState>,
    pub(super) etag: Option<String>,
}

/// What applies to all transfers of a command.
#[derive(Default)]
pub(super) struct TransferOptions {
    /// Whether partly transferred files are kept, so that the next run can resume them.
    pub(super) is_resumable: bool,
    /// Which state of the source objects is read.
    pub(super) revision: Revision,
    /// Headers that set metadata of the new objects.
    pub(super) attributes: HeaderMap,
    /// Whether an object that is copied onto itself gets the bucket's default encryption.
    pub(super) is_encrypting: bool,
}

impl TransferOptions {
    pub(super) fn resumable() -> Self {
        Self { is_resumable: true, ..Self::default() }
    }
}

/// Copies to and from one server.
pub(super) struct Transfers {
    pub(super) client: S3Client,
    pub(super) bar: ProgressBar,
    memory: Semaphore,
    pub(super) options: TransferOptions,
    /// False once the server is known to lack RenameObject.
    may_rename: AtomicBool,
    /// Multipart uploads that were begun and not completed.
    unfinished: Mutex<Vec<(S3Address, String)>>,
    /// A fetched file on each device where some are not durable yet.
    unsynced: Mutex<BTreeMap<u64, File>>,
    /// The devices and inodes of all fetched files.
    fetched: Mutex<HashSet<(u64, u64)>>,
}

impl Transfers {
    pub(super) fn new(client: S3Client, bar: ProgressBar, options: TransferOptions) -> Self {
        let memory = Semaphore::new(MEMORY_MIB as usize);
        Self {
            client,
            bar,
            memory,
            options,
            may_rename: AtomicBool::new(true),
            unfinished: Mutex::default(),
            unsynced: Mutex::default(),
            fetched: Mutex::default(),
        }
    }

    /// Stores a file, or all that a pipe or device yields, as an object.
    ///
    /// A file that changes meanwhile is read again if it is short. If it is long, nothing is stored.
    pub(super) async fn upload(&self, file: &Path, to: &S3Address) -> anyhow::Result<Transferred> {
        // Opening a pipe waits for its writer.
        let opened = tokio::fs::File::open(file).await?;
        let found = opened.metadata().await?;
        if !found.is_file() {
            return self.upload_stream(opened, to).await;
        }
        let opened = Arc::new(opened.into_std().await);
        self.bar.inc_length(found.len());

        for _ in 0..CHANGES_MAX {
            let state = FileState::settled(&opened).await?;
            if state.length > PART_BYTES {
                let etag = self.upload_parts(&opened, state, to).await?;
                return Ok(Transferred { file: Some(state), etag: Some(etag) });
            }

            let permit = self.reserve_memory(state.length).await;
            let bytes = read_short(&opened, state.length).await?;
            if !state.holds_for(&opened)? {
                continue;
            }
            // The files of /proc and of some FUSE file systems do not know their length.
            if bytes.len() as u64 > PART_BYTES {
                drop(permit);
                let rest = tokio::fs::File::from_std(opened.try_clone()?);
                return self.upload_stream(AsyncReadExt::chain(&bytes[..], rest), to).await;
            }

            let etag = self.put(to, Payload::from(bytes)).await?;
            if state.holds_for(&opened)? {
                self.bar.inc(state.length);
                return Ok(Transferred { file: Some(state), etag });
            }
        }
        bail!("{CHANGED}, so the object may not be what the file is now")
    }

    /// Stores a long file as an object, and returns its ETag.
    async fn upload_parts(
        &self,
        opened: &Arc<File>,
        stat: FileState,
        to: &S3Address,
    ) -> anyhow::Result<String> {
        let length = stat.length;
        let part_bytes = part_bytes(length);
        let (id, stored) = match self.find_unfinished(opened, length, to).await? {
            Some(found) => found,
            None => (self.begin(to).await?, Vec::new()),
        };

        let parts = stream::iter(0..length.div_ceil(part_bytes)).map(|index| {
            let (id, stored) =
                (&id, stored.iter().find(|stored| u64::from(stored.part.number) == index + 1));
            async move {
                let offset = index * part_bytes;
                let length = part_bytes.min(length - offset);
                if let Some(stored) = stored {
                    self.bar.inc(length);
                    return Ok(stored.part.clone());
                }
                let _permit = self.reserve_memory(length).await;
                let bytes = read_part(opened, offset, length).await?;
                self.send_part(to, id, index + 1, bytes).await
            }
        });
        let parts = parts.buffered(CONCURRENT_PARTS_MAX).try_collect::<Vec<_>>().await?;

        if !stat.holds_for(opened)? || opened.read_at(&mut [0], length)? > 0 {
            // No later run could continue it.
            self.client.abort_multipart_upload(&to.bucket, &to.key, &id).await?;
            self.unfinished.lock().retain(|(_, other)| *other != id);
            bail!("{CHANGED}, so nothing was stored");
        }
        self.complete(to, &id, &parts).await
    }

    /// Returns an upload of this file that an earlier run left unfinished, and its parts. They must
    /// all be equal to the file's: other programs may be uploading the same key.
    async fn find_unfinished(
        &self,
        opened: &Arc<File>,
        length: u64,
        to: &S3Address,
    ) -> anyhow::Result<Option<(String, Vec<StoredPart>)>> {
        if !self.options.is_resumable {
            return Ok(None);
        }

        let ids = match self.client.unfinished_uploads(&to.bucket, &to.key).await {
            Ok(ids) => ids,
            // Some users may not list uploads, and some servers cannot.
            Err(error) if error.s3().is_some() => return Ok(None),
            Err(error) => return Err(error.into()),
        };

        let part_bytes = part_bytes(length);
        'uploads: for id in ids {
            let stored = match self.client.list_parts(&to.bucket, &to.key, &id).await {
                Ok(stored) => stored,
                Err(error) if error.s3().is_some() => continue,
                Err(error) => return Err(error.into()),
            };

            for stored in &stored {
                let offset = u64::from(stored.part.number).saturating_sub(1) * part_bytes;
                let length = part_bytes.min(length.saturating_sub(offset));
                if stored.size_bytes != length {
                    continue 'uploads;
                }
                let _permit = self.reserve_memory(length).await;
                if !stored.is_equal(&read_part(opened, offset, length).await?) {
                    continue 'uploads;
                }
            }

            if !stored.is_empty() {
                self.unfinished.lock().push((to.clone(), id.clone()));
                return Ok(Some((id, stored)));
            }
        }
        Ok(None)
    }

    /// Stores a stream of unknown length as an object.
    pub(super) async fn upload_stream(
        &self,
        mut source: impl AsyncRead + Unpin,
        to: &S3Address,
    ) -> anyhow::Result<Transferred> {
        let mut next = read_up_to(&mut source, PART_BYTES).await?;
        if (next.len() as u64) < PART_BYTES {
            return Ok(Transferred { file: None, etag: self.put(to, Payload::from(next)).await? });
        }

        let id = self.begin(to).await?;
        let mut parts = Vec::new();
        while !next.is_empty() {
            let number = parts.len() as u64 + 1;
            if number > PARTS_MAX {
                bail!("the input is longer than {PARTS_MAX} parts can hold");
            }

            self.bar.inc_length(next.len() as u64);
            let bytes = PART_BYTES << (number / PARTS_OF_A_SIZE);
            let (part, following) =
                tokio::join!(self.send_part(to, &id, number, next), read_up_to(&mut source, bytes));
            parts.push(part?);
            next = following?;
        }

        Ok(Transferred { file: None, etag: Some(self.complete(to, &id, &parts).await?) })
    }

    /// Writes an object to a file, a pipe or a device. `folder` is the part of the path that the
    /// user has named, unless that is all of it.
    ///
    /// With `is_moved` the file is durable when this returns, so that the object can be deleted.
    pub(super) async fn download(
        &self,
        from: &S3Address,
        file: &Path,
        folder: Option<&Path>,
        is_moved: bool,
    ) -> anyhow::Result<Transferred> {
        if let Destination::File(file, replaced) = Destination::of(file, folder)? {
            return self.download_file(from, &file, replaced, is_moved).await;
        }

        ensure!(!is_moved, "a pipe or device keeps no copy, so use \"ferrozone cp\"");
        let is_regular = file.is_file();
        let out = tokio::fs::File::options().write(true).append(is_regular).open(file).await?;
        let mut out = out.into_std().await;
        fetch(&self.client, from, &self.options.revision, |bytes| Ok(out.write_all(bytes)?))
            .await?;
        if out.metadata()?.file_type().is_block_device() {
            tokio::task::spawn_blocking(move || out.sync_all()).await??;
        }
        Ok(Transferred { file: None, etag: None })
    }

    async fn download_file(
        &self,
        from: &S3Address,
        file: &Path,
        replaced: Option<Metadata>,
        is_moved: bool,
    ) -> anyhow::Result<Transferred> {
        if let Some(folder) = file.parent() {
            std::fs::create_dir_all(folder)
                .with_context(|| format!("make folder {}", folder.display()))?;
        }

        let revision = &self.options.revision;
        let object = self.client.get_revision(&from.bucket, &from.key, revision, None).await?;
        let (etag, length) =
            (object.head.etag().map(str::to_owned), object.head.length().unwrap_or_default());
        let modified = object.head.headers.get(LAST_MODIFIED).and_then(|time| time.to_str().ok());
        let modified = modified.and_then(|time| jiff::fmt::rfc2822::parse(time).ok());
        let mut check = object.head.content_check();

        // A new file has the usual mode, which the umask then restricts.
        let mode = if replaced.is_some() { 0o600 } else { 0o666 };
        let mut out = match (&etag, &check) {
            // Without a check, nobody would notice if the old and the new bytes did not fit
            // together.
            (Some(etag), Some(_)) if self.options.is_resumable => {
                AtomicFile::resume(file, mode, etag)?
            }
            _ => AtomicFile::begin_replacing(file, mode)?,
        };

        // Include the bytes that an earlier run left in the checksum.
        let present;
        (out, check, present) = tokio::task::spawn_blocking(move || {
            let present =
                out.read(|bytes| check.iter_mut().for_each(|check| check.update(bytes)))?;
            anyhow::Ok((out, check, present))
        })
        .await??;
        if present > length {
            out.discard();
            bail!("an earlier run left more bytes than the object has: try again");
        }

        self.bar.inc_length(length);
        self.bar.inc(present);
        receive(&self.client, from, revision, object, present, |bytes| {
            self.bar.inc(bytes.len() as u64);
            check.iter_mut().for_each(|check| check.update(bytes));
            out.write(bytes)
        })
        .await?;
        let inherited = |()| replaced.iter().try_for_each(|old| inherit(out.as_file(), old));
        if let Err(error) = verify(check).and_then(inherited) {
            out.discard();
            return Err(error);
        }

        if let Some(time) = modified {
            out.set_modified(time.timestamp().try_into()?)?;
        }
        if is_moved {
            out = tokio::task::spawn_blocking(|| out.as_file().sync_all().map(|()| out)).await??;
        }
        let named = self.rename_unless_taken(out, file)?;
        let state = FileState::of(&named.metadata()?);
        if is_moved {
            let file = file.to_owned();
            tokio::task::spawn_blocking(move || sync_name(&file)).await??;
        } else {
            self.unsynced.lock().entry(named.metadata()?.dev()).or_insert(named);
        }
        Ok(Transferred { file: Some(state), etag })
    }

    /// Gives a fetched file its name, unless that would replace another one of this run. Two keys can
    /// name one file by a link, or if the file system ignores case, as those of macOS do.
    fn rename_unless_taken(&self, out: AtomicFile, file: &Path) -> anyhow::Result<File> {
        let id_of = |found: Metadata| (found.dev(), found.ino());
        let mut fetched = self.fetched.lock();
        if file.symlink_metadata().is_ok_and(|found| fetched.contains(&id_of(found))) {
            out.discard();
            bail!("another object was just stored in the same file");
        }
        let named = out.rename()?;
        fetched.insert(id_of(named.metadata()?));
        Ok(named)
    }

    /// Makes all fetched files durable.
    pub(super) async fn sync(&self) -> anyhow::Result<()> {
        let files = std::mem::take(&mut *self.unsynced.lock());
        let sync = move || files.values().try_for_each(platform::system::sync_file_system);
        tokio::task::spawn_blocking(sync).await?.context("sync the files")
    }

    /// Copies an object within the server.
    pub(super) async fn copy(&self, from: &S3Address, to: &S3Address) -> anyhow::Result<()> {
        let TransferOptions { revision, attributes, .. } = &self.options;
        let version_id = match revision {
            Revision::Version(id) => id.clone(),
            _ => String::new(),
        };
        let source = VersionEntry { key: from.key.clone(), version_id, ..VersionEntry::default() };

        let (mut headers, mut acl) = (HeaderMap::new(), None);
        if !attributes.is_empty() || from == to {
            let head = self.client.head_version(&from.bucket, &source).await?.headers;
            headers = attributes::for_copy(&head, attributes, from == to);
            if self.options.is_encrypting {
                attributes::ENCRYPTION.iter().for_each(|name| drop(headers.remove(name)));
            }

            // A change of metadata must not change who can read or delete the object.
            if from == to && *revision == Revision::Current {
                let now = Timestamp::from_millisecond(wire::clock::now_ms() as i64)?;
                headers.extend(attributes::locks_of(&head, now));
                // Nor may it undo a write that arrives during the copy.
                headers.extend(head.get(ETAG).map(|etag| (IF_MATCH, etag.clone())));
                acl = self.shared_acl(from, &source).await?;
            }
        }
        self.client.copy_version(&from.bucket, &source, &to.bucket, &to.key, headers).await?;

        if let Some(acl) = acl {
            let restored =
                self.client.put_version_document(&to.bucket, &source, "acl", acl, HeaderMap::new());
            restored.await.context("the metadata was changed, but the ACL was not restored")?;
        }
        Ok(())
    }

    /// Returns an object's ACL if it grants access to anyone besides the owner.
    async fn shared_acl(
        &self,
        object: &S3Address,
        version: &VersionEntry,
    ) -> anyhow::Result<Option<String>> {
        match self.client.get_document(&object.bucket, Some(version), "acl").await {
            Ok(acl) => Ok(Some(acl).filter(|acl| acl.matches("<Grant>").count() > 1)),
            Err(Error::S3(error)) if matches!(error.status.as_u16(), 403 | 501) => {
                crate::output::warn(&format!("the ACL of {object} cannot be read, so it is reset"));
                Ok(None)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Renames an object, unless it changes meanwhile. Returns false if it must be copied instead.
    pub(super) async fn rename(&self, from: &S3Address, to: &S3Address) -> anyhow::Result<bool> {
        let S3Address { bucket, key } = from;
        if *bucket != to.bucket || !self.may_rename.load(Ordering::Relaxed) {
            return Ok(false);
        }

        let (etag, length, headers) = match self.client.head_object(bucket, key).await {
            Ok(head) => (head.etag().map(str::to_owned), head.length().unwrap_or(0), head.headers),
            // Without the customer's key, only a listing describes an object with SSE-C.
            Err(Error::S3(error)) if error.status == 400 => {
                let request =
                    ListRequest { prefix: key.clone(), max_keys: Some(1), ..Default::default() };
                let mut page = self.client.list_objects_v2(bucket, &request).await?;
                let object = page.objects.pop_if(|it| it.key == *key).ok_or(Error::S3(error))?;
                (Some(object.etag), object.size_bytes, page.headers)
            }
            Err(error) => return Err(error.into()),
        };

        if let Some(etag) = etag
            && headers.get(SERVER).is_some_and(|server| server == "ferrozone")
        {
            match self.client.rename_object(bucket, key, &to.key, &etag).await {
                Ok(()) => {
                    self.bar.inc_length(length);
                    self.bar.inc(length);
                    return Ok(true);
                }
                Err(Error::S3(error)) if error.status == 501 => {}
                Err(error) => return Err(error.into()),
            }
        }
        self.may_rename.store(false, Ordering::Relaxed);
        Ok(false)
    }

    /// Returns the entity tag of an object that is to be moved. Refuses a target that could be the
    /// same object.
    pub(super) async fn etag_of_movable(
        &self,
        from: &S3Address,
        to: &S3Address,
    ) -> anyhow::Result<Option<String>> {
        let source = self.client.head_object(&from.bucket, &from.key).await?;
        if from.key == to.key {
            // Two names can lead to one bucket. Then the copy would change nothing, and the
            // deletion would lose the object.
            match self.client.head_object(&to.bucket, &to.key).await {
                Err(error) if error.is_not_found() => {}
                Err(error) => return Err(error.into()),
                Ok(target) if is_alike(&source, &target) => {
                    bail!(
                        "the target has the same content and time, so it may be the same object \
                         in a bucket with two names"
                    )
                }
                Ok(_) => {}
            }
        }

        Ok(source.etag().map(str::to_owned))
    }

    /// Deletes an object, unless its entity tag is another one by now.
    pub(super) async fn delete(
        &self,
        object: &S3Address,
        etag: Option<&str>,
    ) -> anyhow::Result<()> {
        let etag = etag.map(HeaderValue::from_str).transpose()?;
        let condition = etag.map(|etag| (IF_MATCH, etag)).into_iter().collect();
        self.client.delete_object_with(&object.bucket, &object.key, condition).await?;
        Ok(())
    }

    /// Removes what unfinished uploads left on the server, unless the next run continues them.
    pub(super) async fn abort_unfinished(&self) {
        let unfinished = std::mem::take(&mut *self.unfinished.lock());
        if self.options.is_resumable {
            for (to, _) in &unfinished {
                eprintln!("ferrozone: {to} is partly uploaded; repeat the command to resume");
            }
            return;
        }

        for (to, id) in unfinished {
            if let Err(error) = self.client.abort_multipart_upload(&to.bucket, &to.key, &id).await {
                eprintln!("ferrozone: an unfinished upload of {to} remains on the server: {error}");
            }
        }
    }

    async fn reserve_memory(&self, bytes: u64) -> Option<tokio::sync::SemaphorePermit<'_>> {
        let mib = u32::try_from(bytes.div_ceil(MIB)).unwrap_or(MEMORY_MIB).clamp(1, MEMORY_MIB);
        self.memory.acquire_many(mib).await.ok()
    }

    /// Returns the ETag.
    async fn put(&self, to: &S3Address, payload: Payload) -> anyhow::Result<Option<String>> {
        let stored = self.client.put_object_with(&to.bucket, &to.key, payload, self.headers_of(to));
        Ok(stored.await?.etag().map(str::to_owned))
    }

    async fn begin(&self, to: &S3Address) -> anyhow::Result<String> {
        let id =
            self.client.create_multipart_upload(&to.bucket, &to.key, self.headers_of(to)).await?;
        self.unfinished.lock().push((to.clone(), id.clone()));
        Ok(id)
    }

    async fn send_part(
        &self,
        to: &S3Address,
        id: &str,
        number: u64,
        bytes: Bytes,
    ) -> anyhow::Result<UploadedPart> {
        let length = bytes.len() as u64;
        let number = u16::try_from(number).context("an object has too many parts")?;
        let part =
            self.client.upload_part(&to.bucket, &to.key, id, number, Payload::from(bytes)).await?;
        self.bar.inc(length);
        Ok(part)
    }

    async fn complete(
        &self,
        to: &S3Address,
        id: &str,
        parts: &[UploadedPart],
    ) -> anyhow::Result<String> {
        let etag = self.client.complete_multipart_upload(&to.bucket, &to.key, id, parts).await?;
        self.unfinished.lock().retain(|(_, other)| other != id);
        Ok(etag)
    }

    /// Returns the headers of a new object. Browsers show a page or picture only if its type is known.
    fn headers_of(&self, to: &S3Address) -> HeaderMap {
        let mut headers = self.options.attributes.clone();
        if let Some(kind) = mime_guess::from_path(&to.key).first_raw() {
            headers.entry(CONTENT_TYPE).or_insert(HeaderValue::from_static(kind));
        }
        headers
    }
}

/// Returns whether two objects have the same content and time.
fn is_alike(one: &ObjectHead, other: &ObjectHead) -> bool {
    one.etag() == other.etag() && one.headers.get(LAST_MODIFIED) == other.headers.get(LAST_MODIFIED)
}

/// Reads an object and passes its bytes to `take`, in order and each once.
pub(super) async fn fetch(
    client: &S3Client,
    from: &S3Address,
    revision: &Revision,
    mut take: impl FnMut(&[u8]) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let object = client.get_revision(&from.bucket, &from.key, revision, None).await?;
    let mut check = object.head.content_check();
    receive(client, from, revision, object, 0, |bytes| {
        check.iter_mut().for_each(|check| check.update(bytes));
        take(bytes)
    })
    .await?;
    verify(check)
}

/// Passes the bytes of an object to `take`, except the first `received`.
async fn receive(
    client: &S3Client,
    from: &S3Address,
    revision: &Revision,
    mut object: GetObject,
    mut received: u64,
    mut take: impl FnMut(&[u8]) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let etag = object.head.etag().map(str::to_owned);
    if received > 0 {
        if object.head.length() == Some(received) {
            return Ok(());
        }
        object = rest(client, from, revision, received, etag.as_deref()).await?;
    }

    let mut resumptions = 0;
    loop {
        match object.chunk().await {
            Ok(Some(bytes)) => {
                take(&bytes)?;
                received += bytes.len() as u64;
            }
            Ok(None) => return Ok(()),
            Err(error) if received == 0 || resumptions == RESUMPTIONS_MAX => {
                return Err(error.into());
            }
            Err(_) => {
                resumptions += 1;
                object = rest(client, from, revision, received, etag.as_deref()).await?;
            }
        }
    }
}

/// Starts to read an object after its first `received` bytes. It must still have the same entity
/// tag.
async fn rest(
    client: &S3Client,
    from: &S3Address,
    revision: &Revision,
    received: u64,
    etag: Option<&str>,
) -> anyhow::Result<GetObject> {
    let object = client.get_revision(&from.bucket, &from.key, revision, Some(received)).await?;
    if object.head.etag() != etag {
        bail!("the object was replaced while it was read: try again");
    }
    Ok(object)
}

/// Refuses content that is not the object's.
fn verify(check: Option<ContentCheck>) -> anyhow::Result<()> {
    if check.is_some_and(|check| !check.is_equal()) {
        bail!("the downloaded data does not match the stored object: try again");
    }
    Ok(())
}

/// Returns the length of a file's parts, so that the file fits the number of parts that S3 allows.
fn part_bytes(length: u64) -> u64 {
    length.div_ceil(PARTS_MAX).next_multiple_of(MIB).max(PART_BYTES)
}

async fn read_part(file: &Arc<File>, offset: u64, length: u64) -> anyhow::Result<Bytes> {
    let file = file.clone();
    let read = move || {
        let mut bytes = vec![0; usize::try_from(length).map_err(std::io::Error::other)?];
        file.read_exact_at(&mut bytes, offset)?;
        Ok::<_, std::io::Error>(Bytes::from(bytes))
    };
    tokio::task::spawn_blocking(read).await?.context("read the file, which may have been truncated")
}

/// Reads a file from its start to its end, or to one byte more than a part has.
async fn read_short(file: &Arc<File>, expected_bytes: u64) -> anyhow::Result<Bytes> {
    let file = file.clone();
    let read = move || {
        let (mut file, mut bytes) = (&*file, Vec::with_capacity(expected_bytes as usize));
        file.rewind()?;
        Read::take(file, PART_BYTES + 1).read_to_end(&mut bytes)?;
        Ok::<_, std::io::Error>(Bytes::from(bytes))
    };
    tokio::task::spawn_blocking(read).await?.context("read the file")
}

async fn read_up_to(source: &mut (impl AsyncRead + Unpin), length: u64) -> anyhow::Result<Bytes> {
    let mut bytes = Vec::new();
    source.take(length).read_to_end(&mut bytes).await.context("read the input")?;
    Ok(Bytes::from(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_hold_any_object_of_s3() {
        assert_eq!(part_bytes(PART_BYTES + 1), PART_BYTES);
        for length in [PART_BYTES * PARTS_MAX, PART_BYTES * PARTS_MAX + 1, 5 << 40] {
            assert!(length.div_ceil(part_bytes(length)) <= PARTS_MAX, "{length}");
        }
        let of_stream: u64 =
            (1..=PARTS_MAX).map(|number| PART_BYTES << (number / PARTS_OF_A_SIZE)).sum();
        assert!(of_stream >= 960 << 30 && PART_BYTES << (PARTS_MAX / PARTS_OF_A_SIZE) <= 5 << 30);
    }
}
