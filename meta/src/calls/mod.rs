//! Answers to gateways about buckets, keys and uploads.
//!
//! Not here: operators' requests (see `operators`), loans (see `lending`), which replica answers
//! (see `server`).

mod clock;
mod encryption_key;
mod loan;
pub(crate) mod operator;
mod user;

use client::service::CallError;
use consensus::ReadView;
use wire::block::{BlockEntry, BlockToken};
use wire::ids::BucketId;
use wire::names::BucketName;
use wire::om::{
    BucketRef, CheckQuota, CommitKey, DeleteKeys, GetLayout, KeyFound, KeyPage,
    LAYOUT_PAGE_ENTRIES_MAX, LayoutPage, LookupKey, OmReply, OmRequest, OpenSession, Rejection,
    RenewTokens, VersionPage,
};
use wire::segments::Segments;
use wire::status::{Failure, Status};

use crate::leases::LeaderMemory;
use crate::server::{Om, unexpected};
use crate::state::command;
use crate::state::schema::{PART, PartRow, UsageRow, part_row_key};
use crate::state::{
    Bucket, Reply, RowsExt, Stop, block, bucket, bucket_config, layout, listing, lock, multipart,
    usage, version, version_listing,
};

/// Maximum number of rows that a listing reads without a blocking thread. This takes about 0.2 ms.
const INLINE_ROWS_MAX: u32 = 100;

impl Om {
    async fn commit_key(&self, request: CommitKey) -> Result<Reply, CallError> {
        if wire::planted::condition_checked_early() {
            let view = self.view().await?;
            let bucket = check(&view, &request.bucket).map_err(|stop| self.stop_error(stop))?;
            let old = version::current(view.as_ref(), bucket, &request.key)
                .map_err(|error| self.store_error(&error))?;
            request.condition.decide(old.map(|old| old.head.etag))?;
        }
        self.propose(request).await
    }

    async fn delete_keys(&self, mut request: DeleteKeys) -> Result<Reply, CallError> {
        if !request.versions.is_empty() {
            let judged_ms = Some(self.lock_clock().now_ms());
            request.versions.iter_mut().flatten().for_each(|version| version.judged_ms = judged_ms);
        }
        if wire::planted::lock_checked_early() {
            let view = self.view().await?;
            let bucket =
                check_bucket(&view, &request.bucket).map_err(|stop| self.stop_error(stop))?;
            for ((key, _), version) in request.keys.iter().zip(&request.versions) {
                let Some(version) = version else { continue };
                if let Ok((_, row)) =
                    version::object(view.as_ref(), &bucket, key, Some(version.name))
                {
                    let settings = &row.rest.state.settings;
                    lock::decide_removal(
                        settings,
                        wire::clock::now_ms(),
                        version.bypasses_governance,
                    )?;
                }
            }
        }
        // In a versioned bucket a deletion frees nothing, unless it names versions.
        let is_freeing =
            !request.versions.is_empty() || !self.is_versioned(&request.bucket.name)?;
        if is_freeing { self.propose_freeing(request).await } else { self.propose(request).await }
    }

    /// Whether a bucket was ever versioned, as far as this replica knows.
    fn is_versioned(&self, bucket: &BucketName) -> Result<bool, CallError> {
        match bucket::resolve(&self.applied_view()?, bucket::s3_volume(), bucket.clone()) {
            Ok((bucket, _)) => Ok(bucket.versioning.is_some()),
            Err(Stop::Reject(_)) => Ok(false),
            Err(stop) => Err(self.stop_error(stop)),
        }
    }

    async fn lookup_key(
        &self,
        memory: &LeaderMemory,
        request: LookupKey,
    ) -> Result<KeyFound, CallError> {
        let view = self.view().await?;
        let bucket = check_bucket(&view, &request.bucket).map_err(|stop| self.stop_error(stop))?;
        let found = version::object(view.as_ref(), &bucket, &request.key, request.version);
        let (_, row) = found.map_err(|stop| self.stop_error(stop))?;
        let (info, data) = row.into_info();
        let page = match request.layout_from {
            None => None,
            Some(from) => {
                let from = match info.attributes.encryption {
                    Some(_) => Segments::new(info.head.size, &info.parts, from).stored_start(),
                    None => from,
                };
                layout::page(view.as_ref(), info.write_id, &data, from, LAYOUT_PAGE_ENTRIES_MAX)
                    .map_err(|error| self.store_error(&error))?
            }
        };
        let read_index = view.applied_index().map_err(|error| self.store_error(&error))?;
        drop(view);
        let layout = match page {
            None => None,
            Some((start, entries)) => Some(layout_page(memory, start, entries).await?),
        };
        Ok(KeyFound { info, layout, read_index })
    }

    async fn get_layout(
        &self,
        memory: &LeaderMemory,
        request: GetLayout,
    ) -> Result<LayoutPage, CallError> {
        let view = self.view().await?;
        // Permission was checked when the read began. Later changes, for example of the bucket's
        // tags, must not interrupt it.
        let page = layout::layout_page(
            view.as_ref(),
            request.write_id,
            request.from,
            LAYOUT_PAGE_ENTRIES_MAX,
        );
        drop(view);
        let (start, entries) =
            page.map_err(|error| self.store_error(&error))?.ok_or(Rejection::NoSuchKey)?;
        layout_page(memory, start, entries).await
    }

    async fn renew_tokens(
        &self,
        memory: &LeaderMemory,
        request: &RenewTokens,
    ) -> Result<Vec<BlockToken>, CallError> {
        let view = self.view().await?;
        for (id, length) in &request.blocks {
            // A freed block gets no new token, because the datanodes may delete it soon after the
            // old token has expired.
            if !block::lives(view.as_ref(), *id, *length)
                .map_err(|error| self.store_error(&error))?
            {
                return Err(
                    Failure::new(Status::NotFound, format!("block {id} lives no more")).into()
                );
            }
        }
        drop(view);
        memory.wait_token_keys().await?;
        Ok(memory.read_tokens(request.blocks.iter().copied())?)
    }

    pub(crate) async fn answer(
        &self,
        memory: &LeaderMemory,
        request: OmRequest,
    ) -> Result<OmReply, CallError> {
        use OmRequest as Q;
        match request {
            Q::OpenSession(request) => {
                // This must work on a full disk, because a gateway cannot delete anything without a
                // session.
                let OpenSession { nonce, gateway } = request;
                match self.propose_freeing(command::OpenSession { nonce, gateway }).await? {
                    Reply::Session(session) => {
                        memory.touch(session);
                        Ok(OmReply::OpenSession(session))
                    }
                    _ => Err(unexpected()),
                }
            }
            Q::RenewSession(request) => {
                self.renew(memory, request).await.map(OmReply::RenewSession)
            }
            Q::EndSession(request) => {
                self.propose_freeing(command::EndSession { session: request.session }).await?;
                Ok(OmReply::EndSession(()))
            }
            Q::TakeLoan(request) => self.take_loan(memory, request).await.map(OmReply::TakeLoan),
            Q::ReleaseBlocks(request) => {
                self.propose_freeing(request).await?;
                Ok(OmReply::ReleaseBlocks(()))
            }
            Q::DegradeBlocks(request) => {
                self.degrade_blocks(memory, request).await.map(OmReply::DegradeBlocks)
            }
            Q::RefreshLocations(request) => {
                // Get a view first, so that a deposed leader does not answer from outdated memory.
                drop(self.view().await?);
                Ok(OmReply::RefreshLocations(memory.ask_locations(&request.containers).await?))
            }
            Q::RenewTokens(request) => {
                self.renew_tokens(memory, &request).await.map(OmReply::RenewTokens)
            }
            Q::PutUser(request) => self.put_user(request).await.map(OmReply::PutUser),
            Q::RetainAccessKeys(request) => {
                self.retain_access_keys(request).await.map(OmReply::RetainAccessKeys)
            }
            Q::GetSigningKey(request) => {
                self.signing_key(request).await.map(OmReply::GetSigningKey)
            }
            Q::SignV2(request) => self.sign_v2(request).await.map(OmReply::SignV2),
            Q::FindUsers(request) => self.find_users(request).await.map(OmReply::FindUsers),
            Q::SealDataKey(request) => self.seal_data_key(request).await.map(OmReply::SealDataKey),
            Q::OpenDataKey(request) => self.open_data_key(request).await.map(OmReply::OpenDataKey),
            request => self.answer_namespace(memory, request).await,
        }
    }

    async fn answer_namespace(
        &self,
        memory: &LeaderMemory,
        request: OmRequest,
    ) -> Result<OmReply, CallError> {
        use OmRequest as Q;
        match request {
            Q::CreateBucket(request) => match self.propose(request).await? {
                Reply::Bucket(bucket) => Ok(OmReply::CreateBucket(bucket)),
                _ => Err(unexpected()),
            },
            Q::GetBucket(request) => {
                let view = self.view().await?;
                let current = view.current().map_err(|error| self.store_error(&error))?;
                let bucket = bucket::get(view.as_ref(), current, &request);
                Ok(OmReply::GetBucket(bucket.map_err(|stop| self.stop_error(stop))?))
            }
            Q::DeleteBucket(request) => {
                self.propose_freeing(request).await?;
                Ok(OmReply::DeleteBucket(()))
            }
            Q::GetBucketConfig(request) => {
                let view = self.view().await?;
                let bucket = check(&view, &request.bucket).map_err(|stop| self.stop_error(stop))?;
                let document = bucket_config::get(view.as_ref(), bucket, &request.kind);
                Ok(OmReply::GetBucketConfig(document.map_err(|error| self.store_error(&error))?))
            }
            Q::PutBucketConfig(request) => {
                self.propose(request).await?;
                Ok(OmReply::PutBucketConfig(()))
            }
            Q::DeleteBucketConfig(request) => {
                self.propose_freeing(request).await?;
                Ok(OmReply::DeleteBucketConfig(()))
            }
            Q::ListBuckets(request) => {
                let is_short = request.max <= INLINE_ROWS_MAX;
                let read = move |view: &ReadView| bucket::list(view, view.current()?, &request);
                self.read_many(is_short, read).await.map(OmReply::ListBuckets)
            }
            Q::CommitKey(request) => match self.commit_key(request).await? {
                Reply::Committed(committed) => Ok(OmReply::CommitKey(committed)),
                _ => Err(unexpected()),
            },
            Q::LookupKey(request) => self.lookup_key(memory, request).await.map(OmReply::LookupKey),
            Q::GetLayout(request) => self.get_layout(memory, request).await.map(OmReply::GetLayout),
            Q::CheckQuota(request) => {
                let view = self.view().await?;
                check_quota(&view, &request).map_err(|stop| self.stop_error(stop))?;
                Ok(OmReply::CheckQuota(()))
            }
            Q::DeleteKeys(request) => match self.delete_keys(request).await? {
                Reply::Deleted(deleted) => Ok(OmReply::DeleteKeys(deleted)),
                _ => Err(unexpected()),
            },
            Q::CopyKey(request) => match self.propose(request).await? {
                Reply::Committed(committed) => Ok(OmReply::CopyKey(committed)),
                _ => Err(unexpected()),
            },
            Q::ListKeys(request) => {
                let is_short = request.max <= INLINE_ROWS_MAX;
                let read = move |view: &ReadView| {
                    let bucket = check(view, &request.bucket)?;
                    let page = listing::list_keys(view, bucket, &request)?;
                    Ok(KeyPage { read_index: view.applied_index()?, ..page })
                };
                self.read_many(is_short, read).await.map(OmReply::ListKeys)
            }
            Q::ListVersions(request) => {
                let is_short = request.max <= INLINE_ROWS_MAX;
                let read = move |view: &ReadView| {
                    let bucket = check_bucket(view, &request.bucket)?;
                    let page = version_listing::list(view, &bucket, &request)?;
                    Ok(VersionPage { read_index: view.applied_index()?, ..page })
                };
                self.read_many(is_short, read).await.map(OmReply::ListVersions)
            }
            Q::SetBucketVersioning(request) => {
                self.propose(request).await?;
                Ok(OmReply::SetBucketVersioning(()))
            }
            Q::SetObjectLock(request) => {
                self.propose(request).await?;
                Ok(OmReply::SetObjectLock(()))
            }
            Q::ChangeSettings(mut request) => {
                request.judged_ms = Some(self.lock_clock().now_ms());
                match self.propose(request).await? {
                    Reply::SettingsChanged(changed) => Ok(OmReply::ChangeSettings(changed)),
                    _ => Err(unexpected()),
                }
            }
            request => self.answer_multipart(request).await,
        }
    }

    async fn answer_multipart(&self, request: OmRequest) -> Result<OmReply, CallError> {
        use OmRequest as Q;
        match request {
            Q::CreateUpload(request) => match self.propose(request).await? {
                Reply::Upload(upload) => Ok(OmReply::CreateUpload(upload)),
                _ => Err(unexpected()),
            },
            Q::GetUpload(request) => {
                let view = self.view().await?;
                let bucket = check(&view, &request.bucket).map_err(|stop| self.stop_error(stop))?;
                let row = multipart::get(view.as_ref(), bucket, &request.key, request.upload);
                Ok(OmReply::GetUpload(
                    row.map_err(|stop| self.stop_error(stop))?.info(request.upload),
                ))
            }
            Q::CommitPart(request) => match self.propose(request).await? {
                Reply::Committed(committed) => Ok(OmReply::CommitPart(committed)),
                _ => Err(unexpected()),
            },
            Q::CompleteUpload(request) => match self.propose(request).await? {
                Reply::Completed(completed) => Ok(OmReply::CompleteUpload(completed)),
                _ => Err(unexpected()),
            },
            Q::AbortUpload(request) => {
                self.propose_freeing(request).await?;
                Ok(OmReply::AbortUpload(()))
            }
            Q::ListParts(request) => {
                let is_short = request.max <= INLINE_ROWS_MAX;
                let read = move |view: &ReadView| {
                    let bucket = check(view, &request.bucket)?;
                    multipart::list_parts(view, bucket, &request)
                };
                self.read_many(is_short, read).await.map(OmReply::ListParts)
            }
            Q::ListUploads(request) => {
                let is_short = request.max <= INLINE_ROWS_MAX;
                let read = move |view: &ReadView| {
                    let bucket = check(view, &request.bucket)?;
                    Ok(listing::list_uploads(view, bucket, &request)?)
                };
                self.read_many(is_short, read).await.map(OmReply::ListUploads)
            }
            Q::MembershipChange(change) => {
                self.group().change_membership(change).await.map_err(Failure::from)?;
                Ok(OmReply::MembershipChange(()))
            }
            Q::TransferLeadership(request) => {
                self.group().hand_over(request.raft_id).await.map_err(Failure::from)?;
                Ok(OmReply::TransferLeadership(()))
            }
            request => self.answer_operator(request).await,
        }
    }
}

async fn layout_page(
    memory: &LeaderMemory,
    start: u64,
    entries: Vec<BlockEntry>,
) -> Result<LayoutPage, CallError> {
    memory.wait_token_keys().await?;
    let tokens =
        memory.read_tokens(entries.iter().map(|entry| (entry.block, entry.block_length)))?;
    let locations = memory.locate(&entries).await?;
    Ok(LayoutPage { start, entries, tokens, locations })
}

/// Checks the quota as a commit would, with the counters in the rows.
fn check_quota(view: &ReadView, request: &CheckQuota) -> Result<(), Stop> {
    let bucket = bucket::check(view, view.current()?, &request.bucket)?;
    let old_size = match (&request.key, request.part) {
        (Some(key), _) => version::replaced(view, &bucket, key)?.map(|old| old.head.size),
        (None, Some((upload, part))) => {
            view.row::<PartRow>(PART, &part_row_key(upload, part))?.map(|old| old.size)
        }
        (None, None) => None,
    };

    let keys = i64::from(request.key.is_some() && old_size.is_none());
    let delta = UsageRow {
        keys,
        bytes: request.bytes as i64 - old_size.unwrap_or(0) as i64,
        ..UsageRow::default()
    };
    usage::check_bounds(view, &bucket, delta, |row_key| usage::read(view, row_key))
}

fn check(view: &ReadView, bucket: &BucketRef) -> Result<BucketId, Stop> {
    Ok(check_bucket(view, bucket)?.id)
}

fn check_bucket(view: &ReadView, bucket: &BucketRef) -> Result<Bucket, Stop> {
    bucket::check(view, view.current()?, bucket)
}
