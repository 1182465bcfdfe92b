//! Copies a version as a multipart upload.
//!
//! With the parts in which it was sent, the copy gets the same ETag, which proves that the content
//! is equal. An object that is too large for one request, and whose parts are not available, is cut
//! into new ones.

use anyhow::ensure;
use bytes::{Bytes, BytesMut};
use futures_util::future::join;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use http::{HeaderMap, HeaderName};
use s3_client::{EtagCheck, Payload, UploadedPart, VersionEntry, etag_of_parts};
use wire::limits::PARTS_MAX;
use wire::om::COPY_HEADER;

use crate::content::{CheckedBody, Content};
use crate::copy::{
    CHECKSUM_TYPE, CHECKSUMS, CopyRequest, PartsMismatch, TRUE, VersionCopier, has_part_etag,
    is_encrypted, require_listed,
};
use crate::lock::VersionLock;
use crate::source::SourceObject;

/// Maximum number of parts of one object that are copied concurrently.
const CONCURRENT_PARTS_MAX: usize = 4;
/// Length of a new part in bytes, unless the object needs longer ones.
const CUT_BYTES: u64 = 8 << 20;

fn part_headers() -> HeaderMap {
    HeaderMap::from_iter([(HeaderName::from_static(COPY_HEADER), TRUE)])
}

impl VersionCopier<'_> {
    /// Copies an object in the parts in which it was sent. `first` is the first of them.
    pub(crate) async fn add_parts(
        &self,
        mut request: CopyRequest<'_>,
        parts: u16,
        first: SourceObject,
    ) -> anyhow::Result<String> {
        let CopyRequest { version, to, .. } = request;
        let (is_encrypted, has_part_etags) =
            (is_encrypted(&first.headers), has_part_etag(&first.headers));
        let expects_digest =
            !self.is_to_ferrozone && VersionLock::of_headers(&request.headers).is_locked();
        let CopyRequest { headers, condition, .. } = &mut request;
        self.add_checksum_of_parts(version, &first.headers, headers, condition).await?;

        self.upload(request, move |id: String| async move {
            let (id, mut first) = (&id, Some(first));
            let copies = (1..=parts).map(|number| {
                let (part, opened, headers) = (Some(number), first.take(), part_headers());
                let content = Content { version, part, opened, headers, expects_digest };
                self.send_content(content, move |payload, headers| {
                    Box::pin(
                        self.target
                            .upload_part_with(to.bucket, to.key, id, number, payload, headers),
                    )
                })
            });
            let copies = stream::iter(Vec::from_iter(copies)).buffered(CONCURRENT_PARTS_MAX);
            let sent: Vec<UploadedPart> = copies.try_collect().await?;

            if has_part_etags {
                require_listed(version, &self.source.head(self.bucket, version).await?)?;
            }
            let is_encrypted = is_encrypted || sent.iter().any(|part| part.has_kms);
            let is_other = |etag: String| etag != version.etag.trim_matches('"');
            ensure!(is_encrypted || !etag_of_parts(&sent).is_some_and(is_other), PartsMismatch);
            Ok(sent)
        })
        .await
    }

    /// Copies an object in new parts of equal length. Each is read while the one before is sent.
    pub(crate) async fn add_cut(
        &self,
        request: CopyRequest<'_>,
        object: SourceObject,
    ) -> anyhow::Result<String> {
        let CopyRequest { version, to, .. } = request;
        let check = EtagCheck::of(&version.etag).filter(|_| !is_encrypted(&object.headers));
        let part_bytes = version.size_bytes.div_ceil(PARTS_MAX.into()).max(CUT_BYTES) as usize;
        let cutter =
            Cutter { body: CheckedBody::of(object)?, rest: Bytes::new(), check, number: 0 };

        self.upload(request, move |id: String| async move {
            let (mut cutter, mut sent) = (cutter, Vec::new());
            let mut next = cutter.next(part_bytes, self).await?;
            while let Some(bytes) = next {
                let (number, payload, headers) =
                    (cutter.number, Payload::from(bytes), part_headers());
                let sending =
                    self.target.upload_part_with(to.bucket, to.key, &id, number, payload, headers);
                let (part, following) = join(sending, cutter.next(part_bytes, self)).await;
                sent.push(part?);
                next = following?;
            }
            Ok(sent)
        })
        .await
    }

    /// Starts an upload, has `send` upload the parts for its id, and completes or aborts it.
    async fn upload<F: Future<Output = anyhow::Result<Vec<UploadedPart>>>>(
        &self,
        CopyRequest { to, headers, condition, .. }: CopyRequest<'_>,
        send: impl FnOnce(String) -> F,
    ) -> anyhow::Result<String> {
        // An upload that is there already may be another client's, with other metadata.
        let (target, bucket, key) = (self.target, to.bucket, to.key);
        let id = target.create_multipart_upload(bucket, key, headers).await?;
        let upload = self.abandoned.watch(to, &id);

        let completed = async {
            let sent = send(id.clone()).await?;
            Ok(target.complete_multipart_upload_with(bucket, key, &id, &sent, condition).await?)
        };
        let completed: anyhow::Result<String> = completed.await;
        if completed.is_ok() || target.abort_multipart_upload(bucket, key, &id).await.is_ok() {
            upload.finish();
        }
        completed
    }

    /// If the target is a Ferrozone, adds the headers that give an upload the checksum of its
    /// source: to `create` its kind, and to `complete` its value, which the target verifies.
    async fn add_checksum_of_parts(
        &self,
        version: &VersionEntry,
        of_part: &HeaderMap,
        create: &mut HeaderMap,
        complete: &mut HeaderMap,
    ) -> anyhow::Result<()> {
        if !self.is_to_ferrozone {
            return Ok(());
        }
        let found = self.source.multipart_checksum(self.bucket, version, of_part).await?;
        let checksum = CHECKSUMS.into_iter().find_map(|name| Some((name, found.get(name)?)));
        let (Some((name, value)), Some(kind)) = (checksum, found.get(CHECKSUM_TYPE)) else {
            return Ok(());
        };

        // Every object has the first of the checksums. Its parts show it only if it was asked for.
        complete.insert(name, value.clone());
        if name != CHECKSUMS[0] || of_part.contains_key(name) {
            let algorithm = name.trim_start_matches("x-amz-checksum-").to_ascii_uppercase();
            create.insert("x-amz-checksum-algorithm", algorithm.try_into()?);
            create.insert(CHECKSUM_TYPE, kind.clone());
        }
        Ok(())
    }
}

/// Cuts a body into parts.
struct Cutter {
    body: CheckedBody,
    /// What was read beyond the last part.
    rest: Bytes,
    check: Option<EtagCheck>,
    /// The number of the last part.
    number: u16,
}

impl Cutter {
    /// Returns the next part. Fails instead of ending if the content does not match its ETag.
    async fn next(
        &mut self,
        length: usize,
        copier: &VersionCopier<'_>,
    ) -> anyhow::Result<Option<Bytes>> {
        let mut part = BytesMut::with_capacity(length);
        while part.len() < length {
            if self.rest.is_empty() {
                let Some(chunk) = self.body.next().await? else { break };
                copier.transfer.pass(chunk.len()).await;
                self.check.iter_mut().for_each(|check| check.update(&chunk));
                self.rest = chunk;
            }
            part.extend_from_slice(&self.rest.split_to(self.rest.len().min(length - part.len())));
        }

        if part.is_empty() {
            ensure!(self.check.take().is_none_or(EtagCheck::is_equal), PartsMismatch);
            return Ok(None);
        }
        self.number += 1;
        Ok(Some(part.freeze()))
    }
}
