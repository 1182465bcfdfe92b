//! Answers to operators: an overview of OM, where a key is, which keys a container holds, Ozone's
//! namespace, the Raft group.
//!
//! All answers come from OM's own tables. Counts stop at a limit, so that a call costs little even
//! in a large cluster.
//!
//! Not here: who may ask (the listener), JSON (admin).

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use client::service::CallError;
use consensus::{ReadView, Rows, StoreError, Table};
use platform::task;
use wire::om::{LAYOUT_PAGE_ENTRIES_MAX, OmReply, OmRequest, Rejection, VersionName};
use wire::operator::{
    ClockReport, ConfirmTime, DamagedKeyDeleted, DamagedRow, DamagedRows, DeleteDamagedKey,
    KeyBlocks, LifecycleStatus, OmOverview, PAGE_MAX, TimeConfirmed, WhereKey,
};
use wire::status::{Failure, Status};

use crate::calls::clock;
use crate::server::{Om, unexpected};
use crate::state::command::Command;
use crate::state::schema::{
    LOAN, SESSION, SessionRow, TABLES, UPLOAD_ORDER, USAGE, UsageRow, VOLUME, WORK, decode,
};
use crate::state::usage::volume_usage_key;
use crate::state::{
    Reply, RowsExt, Stop, bucket, damage, deletion, end_of, layout, namespace, version, volume,
};
use crate::workers::{LIFECYCLE_WORKER, lifecycle_status, preview_lifecycle};

/// Counts stop at this number.
pub(crate) const COUNTED_MAX: usize = 10_000;

impl Om {
    /// Answers operators' calls. Those that change something are logged.
    pub(crate) async fn answer_operator(&self, request: OmRequest) -> Result<OmReply, CallError> {
        use OmRequest as Q;
        match request {
            Q::GetOmOverview(_) => {
                let delete_grace_ms = self.delete_grace_ms();
                let (config, lock_clock) = (self.config().clone(), self.lock_clock().clone());
                let has_peers = self.has_peers();
                let read = move |view: &ReadView| {
                    let clock = clock::report(view, &lock_clock, has_peers)?;
                    let is_clock_held = clock::awaits_confirmation(view, &config, clock)?;
                    Ok(OmOverview { is_clock_held, ..overview(view, delete_grace_ms, clock)? })
                };
                self.read_many(false, read).await.map(OmReply::GetOmOverview)
            }
            Q::WhereKey(request) => self
                .read_many(false, move |view| where_key(view, request))
                .await
                .map(OmReply::WhereKey),
            Q::ListContainerKeys(mut request) => {
                request.max = request.max.min(PAGE_MAX);
                let read = move |view: &ReadView| Ok(namespace::container_keys(view, &request)?);
                self.read_many(false, read).await.map(OmReply::ListContainerKeys)
            }
            Q::ListVolumes(mut request) => {
                request.max = request.max.min(PAGE_MAX);
                let read = move |view: &ReadView| Ok(volume::list(view, &request)?);
                self.read_many(false, read).await.map(OmReply::ListVolumes)
            }
            Q::ListNamespaceBuckets(mut request) => {
                request.max = request.max.min(PAGE_MAX);
                let read = move |view: &ReadView| namespace::list(view, &request);
                self.read_many(false, read).await.map(OmReply::ListNamespaceBuckets)
            }
            Q::ListKeysOfBlocks(request) => {
                let read = move |view: &ReadView| Ok(namespace::keys_of(view, &request.blocks)?);
                self.read_many(false, read).await.map(OmReply::ListKeysOfBlocks)
            }
            Q::ListDamagedRows(request) => {
                let known = self.leading()?.all_given_up();
                let read =
                    move |view: &ReadView| damaged_rows(view, &known, request.max.min(PAGE_MAX));
                self.read_many(false, read).await.map(OmReply::ListDamagedRows)
            }
            Q::DeleteDamagedKey(request) => {
                self.delete_damaged_key(request).await.map(OmReply::DeleteDamagedKey)
            }
            Q::ConfirmTime(_) => self.confirm_time().await.map(OmReply::ConfirmTime),
            Q::GetLifecycle(_) => self.lifecycle_status().await.map(OmReply::GetLifecycle),
            Q::PauseLifecycle(request) => {
                self.propose_freeing(request).await?;
                Ok(OmReply::PauseLifecycle(()))
            }
            Q::PreviewLifecycle(request) => {
                let (config, now_ms) = (self.config().clone(), self.lock_clock().now_ms());
                let read = move |view: &ReadView| preview_lifecycle(view, request, &config, now_ms);
                self.read_many(false, read).await.map(OmReply::PreviewLifecycle)
            }
            Q::SetDefaultReplication(request) => {
                self.settle(request).await.map(OmReply::SetDefaultReplication)
            }
            Q::CreateVolume(request) => self.settle(request).await.map(OmReply::CreateVolume),
            Q::SetVolume(request) => self.settle(request).await.map(OmReply::SetVolume),
            Q::CreateNamespaceBucket(request) => {
                self.settle(request).await.map(OmReply::CreateNamespaceBucket)
            }
            Q::SetBucketQuota(request) => self.settle(request).await.map(OmReply::SetBucketQuota),
            Q::DeleteVolume(request) => {
                self.propose_freeing(request).await?;
                Ok(OmReply::DeleteVolume(()))
            }
            Q::DeleteNamespaceBucket(request) => {
                self.propose_freeing(request).await?;
                Ok(OmReply::DeleteNamespaceBucket(()))
            }
            Q::ChangeEncryptionKey(request) => {
                self.change_encryption_key(request).await.map(OmReply::ChangeEncryptionKey)
            }
            Q::ListEncryptionKeys(_) => {
                self.list_encryption_keys().await.map(OmReply::ListEncryptionKeys)
            }
            other => {
                let message = format!("{} is not answered here", other.name());
                Err(Failure::new(Status::Internal, message).into())
            }
        }
    }

    async fn lifecycle_status(&self) -> Result<LifecycleStatus, CallError> {
        let (memory, view) = (self.leading()?, self.view().await?);
        let status =
            lifecycle_status(self, &memory, &view).map_err(|error| self.store_error(&error))?;
        let worker =
            self.workers().status().into_iter().find(|worker| worker.name == LIFECYCLE_WORKER);
        Ok(LifecycleStatus { error: worker.and_then(|worker| worker.last_error), ..status })
    }

    async fn confirm_time(&self) -> Result<TimeConfirmed, CallError> {
        self.leading()?;
        let clock = self.lock_clock().clone();
        let confirmed = task::spawn_blocking(move || clock.confirm()).await;
        let confirmed =
            confirmed.map_err(|_| Failure::new(Status::Internal, "the confirmation has died"))?;
        let now_ms = confirmed.map_err(|error| {
            Failure::new(Status::Internal, format!("the time cannot be written: {error}"))
        })?;
        self.propose_freeing(ConfirmTime {}).await?;
        tracing::info!(now_ms, "an operator confirmed the time");
        Ok(TimeConfirmed { now_ms })
    }

    async fn delete_damaged_key(
        &self,
        request: DeleteDamagedKey,
    ) -> Result<DamagedKeyDeleted, CallError> {
        let judged_ms = self.lock_clock().now_ms();
        let look = move |view: &ReadView| {
            damage::look(view, request.bucket, request.key, view.applied_index()?, judged_ms)
        };
        let damage::Found { command, rows, kept_blocks } = self.read_many(false, look).await?;
        let (bucket, key) = (command.bucket.clone(), command.key.clone());
        let Reply::Worked(freed) = self.propose_freeing(command).await? else {
            return Err(unexpected());
        };
        let memory = self.leading()?;
        for (table, row_key) in rows {
            memory.clear_given_up(table.name(), &row_key);
        }
        self.metrics().damaged_rows.set(memory.given_up() as f64);
        tracing::info!(%bucket, key = key.as_str(), freed, kept_blocks, "an operator deleted a damaged key");
        Ok(DamagedKeyDeleted { freed_blocks: u64::from(freed), kept_blocks })
    }

    async fn settle(&self, command: impl Into<Command>) -> Result<(), CallError> {
        self.propose(command).await.map(|_| ())
    }
}

fn where_key(view: &ReadView, request: WhereKey) -> Result<KeyBlocks, Stop> {
    let (found, _) = bucket::resolve(view, bucket::s3_volume(), request.bucket)?;
    let name = match request.version_id.as_deref() {
        None => None,
        Some("null") => Some(VersionName::Null),
        Some(id) => {
            let order = found.versioning.and_then(|versioning| versioning.id_key.decode(id));
            Some(VersionName::Id(order.ok_or(Rejection::NoSuchVersion)?))
        }
    };
    let (_, row) = version::object(view, &found, &request.key, name)?;
    let (info, data) = row.into_info();
    let page = layout::page(view, info.write_id, &data, request.from, LAYOUT_PAGE_ENTRIES_MAX)?;
    let (start, entries) = page.unwrap_or((request.from, Vec::new()));
    Ok(KeyBlocks { info, start, entries })
}

fn overview(view: &ReadView, delete_grace_ms: u64, clock: ClockReport) -> Result<OmOverview, Stop> {
    let (deletion_backlog, deletion_oldest_ms) = deletion::backlog(view, COUNTED_MAX)?;
    let (deletion_bytes, deletion_newest_ms) = deletion::to_come_free(view, COUNTED_MAX)?;
    let mut used = UsageRow::default();
    let prefix = volume_usage_key("");
    view.scan_readable(USAGE, &prefix, Some(&end_of(&prefix)), &mut |row_key, value| {
        used.add(&decode(USAGE, row_key, value)?);
        Ok(ControlFlow::Continue(()))
    })?;
    let mut sessions = 0;
    let mut gateways = BTreeSet::new();
    view.scan_readable(SESSION, &[], None, &mut |row_key, value| {
        let session: SessionRow = decode(SESSION, row_key, value)?;
        sessions += u64::from(!session.is_ended);
        if let Some(gateway) = session.gateway
            && !session.is_ended
            && gateways.len() < PAGE_MAX as usize
        {
            gateways.insert(gateway);
        }
        Ok(if sessions as usize >= COUNTED_MAX {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        })
    })?;
    Ok(OmOverview {
        volumes: count(view, VOLUME)?,
        buckets: bucket::count(view, COUNTED_MAX)? as u64,
        keys: used.keys.max(0) as u64,
        bytes: used.object_bytes().max(0) as u64,
        sessions,
        loans: count(view, LOAN)?,
        uploads: count(view, UPLOAD_ORDER)?,
        deletion_backlog: deletion_backlog as u64,
        deletion_oldest_ms,
        work_backlog: count(view, WORK)?,
        default_replication: view.current()?.defaults.replication,
        delete_grace_ms: Some(delete_grace_ms),
        deletion_bytes,
        // A block with a date in the future does not wait for that date.
        deletion_newest_ms: deletion_newest_ms.map(|newest_ms| newest_ms.min(clock.now_ms)),
        clock,
        is_clock_held: false,
        gateways: gateways.into_iter().collect(),
    })
}

/// Returns the given-up rows that are damaged themselves, not those that only need a damaged one.
fn damaged_rows(
    view: &ReadView,
    known: &[(&'static str, Vec<u8>)],
    max: u32,
) -> Result<DamagedRows, Stop> {
    let mut found = DamagedRows { count: 0, rows: Vec::new() };
    for (name, row_key) in known {
        let Some(table) = TABLES.iter().find(|table| table.name() == *name) else { continue };
        if !matches!(view.get(*table, row_key), Err(StoreError::Corrupt { .. })) {
            continue;
        }
        found.count += 1;
        if found.rows.len() < max as usize {
            let (bucket, key) = namespace::names_in(view, *table, row_key);
            found.rows.push(DamagedRow { table: (*name).to_owned(), bucket, key });
        }
    }
    Ok(found)
}

/// Counts the readable rows of a table, up to `COUNTED_MAX`.
pub(crate) fn count(rows: &impl Rows, table: Table) -> Result<u64, StoreError> {
    let mut count = 0;
    rows.scan_readable(table, &[], None, &mut |_, _| {
        count += 1;
        Ok(if count >= COUNTED_MAX { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    Ok(count as u64)
}
