//! Handlers that commit, delete and look up keys, and that give gateways the tokens and locations
//! to read their blocks.

use consensus::Priority;
use rpc::service::CallError;
use store::ReadView;
use wire::clock;
use wire::names::BucketName;
use wire::om::segments::Segments;
use wire::om::{
    ChangeSettings, CommitKey, DeleteKeys, GetLayout, GetUpload, KeyCommitted, KeyFound,
    KeysDeleted, LAYOUT_PAGE_ENTRIES_MAX, LayoutPage, LookupKey, RefreshLocations, Rejection,
    RenewReadLeases, RenewTokens, SettingsChanged, UploadInfo,
};
use wire::status::{Failure, Status};
use wire::storage::block::{BlockEntry, BlockToken, ContainerLocation, Replication};

use super::{Handle, check_bucket};
use crate::leader_memory::LeaderMemory;
use crate::server::Om;
use crate::state::blocks::{block, layout};
use crate::state::buckets::bucket;
use crate::state::objects::replication::{self, StatusUse};
use crate::state::objects::{last_tags, lock, multipart, version};
use crate::state::{RowsExt, StateError};

impl Handle for CommitKey {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<KeyCommitted, CallError> {
        if wire::planted::condition_checked_early() {
            let read = |view: &ReadView| {
                Ok(version::current(view, check_bucket(view, &self.bucket)?.id, &self.key)?)
            };
            let old = om.read(read).await?;
            self.condition.decide(old.map(|old| old.head.etag))?;
        }

        om.propose(self).await
    }
}

impl Handle for DeleteKeys {
    async fn handle(mut self, om: &Om, _: &LeaderMemory) -> Result<KeysDeleted, CallError> {
        if !self.versions.is_empty() {
            let judged_ms = Some(om.lock_clock().now_ms());
            self.versions.iter_mut().flatten().for_each(|version| version.judged_ms = judged_ms);
        }

        if wire::planted::lock_checked_early() {
            let view = om.view().await?;
            let bucket =
                check_bucket(&view, &self.bucket).map_err(|error| om.state_error(error))?;
            for ((key, _), version) in self.keys.iter().zip(&self.versions) {
                let Some(version) = version else { continue };
                if let Ok((_, row)) =
                    version::object(view.as_ref(), &bucket, key, Some(version.name))
                {
                    let settings = &row.rest.state.settings;
                    lock::decide_removal(settings, clock::now_ms(), version.bypasses_governance)?;
                }
            }
        }

        // In a versioned bucket a deletion frees nothing, unless it names versions.
        let is_freeing = !self.versions.is_empty() || !is_versioned(om, &self.bucket.name)?;
        let priority = if is_freeing { Priority::Freeing } else { Priority::Ordinary };
        om.propose_with(self, priority).await
    }
}

/// Whether a bucket was ever versioned, as far as this replica knows.
fn is_versioned(om: &Om, bucket: &BucketName) -> Result<bool, CallError> {
    match bucket::resolve(&om.applied_view()?, bucket::s3_volume(), bucket.clone()) {
        Ok((bucket, _)) => Ok(bucket.versioning.is_some()),
        Err(StateError::Reject(_)) => Ok(false),
        Err(error) => Err(om.state_error(error)),
    }
}

impl Handle for ChangeSettings {
    async fn handle(mut self, om: &Om, _: &LeaderMemory) -> Result<SettingsChanged, CallError> {
        self.judged_ms = Some(om.lock_clock().now_ms());
        om.propose(self).await
    }
}

impl Handle for GetUpload {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<UploadInfo, CallError> {
        om.read(|view| {
            let current = view.current()?;
            let (bucket, row) = bucket::check_row(view, current, &self.bucket)?;
            let mut info =
                multipart::get(view, bucket.id, &self.key, self.upload)?.info(self.upload);

            // If the choice of one replica has ended, it does not apply to further parts.
            if info.replication == Replication::PinnedOne
                && om.config().single_replica_classes.is_empty()
            {
                info.replication = row.info(bucket.name, current).replication;
            }
            Ok(info)
        })
        .await
    }
}

impl Handle for LookupKey {
    async fn handle(self, om: &Om, memory: &LeaderMemory) -> Result<KeyFound, CallError> {
        let view = om.view().await?;
        let bucket = memory.buckets.check_reader(&view, &self.bucket);
        let bucket = bucket.map_err(|error| om.state_error(error))?;
        let found = version::object(view.as_ref(), &bucket, &self.key, self.version);
        let (_, row) = found.map_err(|error| om.state_error(error))?;
        let replication_status = replication::replication_status(
            view.as_ref(),
            &bucket,
            &self.key,
            &row,
            StatusUse::Display,
        )
        .map_err(|error| om.store_error(&error))?;
        let last_tags = match bucket.snapshots.shown {
            Some(_) => last_tags::of(view.as_ref(), bucket.id, &self.key, &row)
                .map_err(|error| om.store_error(&error))?,
            None => None,
        };
        let (info, data) = row.into_info();
        let mut info = Box::new(info);
        info.last_tags = last_tags;

        let page = match self.layout_from {
            None => None,
            Some(from) => {
                let from = match info.attributes.encryption {
                    Some(_) => Segments::new(info.head.size, &info.parts, from).stored_start(),
                    None => from,
                };
                layout::page(view.as_ref(), info.write_id, &data, from, LAYOUT_PAGE_ENTRIES_MAX)
                    .map_err(|error| om.store_error(&error))?
            }
        };
        let read_index = view.applied_index().map_err(|error| om.store_error(&error))?;
        drop(view);

        let layout = match page {
            None => None,
            Some((start, entries)) => Some(layout_page(memory, start, entries).await?),
        };
        Ok(KeyFound { info, layout, read_index, replication_status })
    }
}

impl Handle for GetLayout {
    async fn handle(self, om: &Om, memory: &LeaderMemory) -> Result<LayoutPage, CallError> {
        // Permission was checked when the read began. Later changes, for example of the bucket's
        // tags, must not interrupt it.
        let page = om.read(|view| {
            Ok(layout::layout_page(view, self.write_id, self.from, LAYOUT_PAGE_ENTRIES_MAX)?)
        });
        let (start, entries) = page.await?.ok_or(Rejection::NoSuchKey)?;
        layout_page(memory, start, entries).await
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

impl Handle for RenewTokens {
    async fn handle(self, om: &Om, memory: &LeaderMemory) -> Result<Vec<BlockToken>, CallError> {
        let view = om.view().await?;
        for (id, length) in &self.blocks {
            // A freed block gets a token too, so that a download can outlive its object.
            if !block::exists(view.as_ref(), *id, *length)
                .map_err(|error| om.store_error(&error))?
            {
                return Err(
                    Failure::new(Status::NotFound, format!("block {id} was deleted")).into()
                );
            }
        }
        drop(view);

        memory.wait_token_keys().await?;
        Ok(memory.read_tokens(self.blocks.iter().copied())?)
    }
}

impl Handle for RenewReadLeases {
    async fn handle(self, om: &Om, memory: &LeaderMemory) -> Result<(), CallError> {
        memory.read_leases.renew(&self.writes, om.config().delete_grace_ms);
        // A deposed leader must fail, so that the gateway turns to the new one.
        om.view().await.map(drop)
    }
}

impl Handle for RefreshLocations {
    async fn handle(
        self,
        om: &Om,
        memory: &LeaderMemory,
    ) -> Result<Vec<ContainerLocation>, CallError> {
        // Get a view first, so that a deposed leader does not respond from outdated memory.
        drop(om.view().await?);
        Ok(memory.fetch_locations(&self.containers).await?)
    }
}
