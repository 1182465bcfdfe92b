//! Handlers for the admin API: an overview of OM, the blocks of a key, the keys of a container,
//! volumes and buckets, lifecycle rules and damaged rows.
//!
//! No handler calls SCM. Counts that need a scan stop at a limit, so that a call is cheap even in a
//! large cluster. The caller has already been authorized.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use rpc::service::CallError;
use store::{ReadView, Rows, StoreError};
use wire::cluster::worker::LIFECYCLE_WORKER;
use wire::limits::PAGE_MAX;
use wire::om::operator::{
    ClockReport, ContainerKeys, DamagedKeyDeleted, DamagedRow, DamagedRows, DeleteDamagedKey,
    GetLifecycle, GetLifecyclePaused, GetOmOverview, KeyBlocks, KeyOfBlock, LifecyclePreview,
    LifecycleStatus, ListContainerKeys, ListDamagedRows, ListKeysOfBlocks, ListNamespaceBuckets,
    ListVolumes, NamespaceBucket, OmOverview, PreviewLifecycle, VolumeInfo, WhereKey,
};
use wire::om::{LAYOUT_PAGE_ENTRIES_MAX, Rejection, VersionName};

use super::Handle;
use crate::calls::clock;
use crate::leader_memory::LeaderMemory;
use crate::server::Om;
use crate::state::blocks::schema::LOAN;
use crate::state::blocks::{deletion, layout};
use crate::state::buckets::schema::{PREIMAGE, USAGE, UsageRow, VOLUME};
use crate::state::buckets::usage::volume_usage_key;
use crate::state::buckets::{bucket, volume};
use crate::state::cluster::schema::{META, META_LIFECYCLE_PAUSED, SESSION, SessionRow, WORK};
use crate::state::encoding::decode;
use crate::state::namespace::operator;
use crate::state::objects::schema::{REFCOUNT, UPLOAD_ORDER};
use crate::state::objects::version;
use crate::state::recovery::damage;
use crate::state::schema::TABLES;
use crate::state::{COUNTED_MAX, RowsExt, StateError, end_of};
use crate::workers::{lifecycle_status, preview_lifecycle};

impl Handle for GetOmOverview {
    async fn handle(self, om: &Om, memory: &LeaderMemory) -> Result<OmOverview, CallError> {
        let lifecycle_pass_ms = memory.lifecycle.lock().pass_ms();
        let abandoned_uploads = *memory.abandoned_uploads.lock();
        let delete_grace_ms = om.delete_grace_ms();
        let (config, lock_clock) = (om.config().clone(), om.lock_clock().clone());
        let has_peers = om.has_peer_clocks();

        let read = move |view: &ReadView| {
            let clock = clock::report(view, &lock_clock, has_peers)?;
            let is_clock_held = clock::awaits_confirmation(view, &config, clock)?;
            Ok(OmOverview {
                is_clock_held,
                lifecycle_pass_ms,
                abandoned_uploads,
                ..overview(view, delete_grace_ms, clock)?
            })
        };
        om.read_many(false, read).await
    }
}

impl Handle for WhereKey {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<KeyBlocks, CallError> {
        om.read_many(false, move |view| where_key(view, self)).await
    }
}

impl Handle for ListContainerKeys {
    async fn handle(mut self, om: &Om, _: &LeaderMemory) -> Result<ContainerKeys, CallError> {
        self.max = self.max.min(PAGE_MAX);
        om.read_many(false, move |view| Ok(operator::container_keys(view, &self)?)).await
    }
}

impl Handle for ListKeysOfBlocks {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<Vec<KeyOfBlock>, CallError> {
        om.read_many(false, move |view| Ok(operator::keys_of(view, &self.blocks)?)).await
    }
}

impl Handle for ListVolumes {
    async fn handle(mut self, om: &Om, _: &LeaderMemory) -> Result<Vec<VolumeInfo>, CallError> {
        self.max = self.max.min(PAGE_MAX);
        om.read_many(false, move |view| Ok(volume::list(view, &self)?)).await
    }
}

impl Handle for ListNamespaceBuckets {
    async fn handle(
        mut self,
        om: &Om,
        _: &LeaderMemory,
    ) -> Result<Vec<NamespaceBucket>, CallError> {
        self.max = self.max.min(PAGE_MAX);
        om.read_many(false, move |view| operator::list(view, &self)).await
    }
}

impl Handle for GetLifecycle {
    async fn handle(self, om: &Om, memory: &LeaderMemory) -> Result<LifecycleStatus, CallError> {
        let view = om.view().await?;
        let status = lifecycle_status(om, memory, &view).map_err(|error| om.store_error(&error))?;
        let workers = om.config().workers.report().statuses();
        let worker = workers.into_iter().find(|worker| worker.name == LIFECYCLE_WORKER);
        Ok(LifecycleStatus { error: worker.and_then(|worker| worker.last_error), ..status })
    }
}

impl Handle for GetLifecyclePaused {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<bool, CallError> {
        let row = om.view().await?.row::<u64>(META, META_LIFECYCLE_PAUSED);
        Ok(row.map_err(|error| om.store_error(&error))?.is_some())
    }
}

impl Handle for PreviewLifecycle {
    async fn handle(self, om: &Om, memory: &LeaderMemory) -> Result<LifecyclePreview, CallError> {
        let _turn = memory.previewing.lock().await;
        let (config, now_ms) = (om.config().clone(), om.lock_clock().now_ms());
        drop(om.view().await?);

        // The console requests one page after another, so throttle this like a background scan.
        let read = move |view: &ReadView, deadline| {
            Ok(preview_lifecycle(view, self, &config, now_ms, deadline))
        };
        let page = om.scan(read).await?.map_err(|error| om.store_error(&error))?;
        page.map_err(|error| om.state_error(error))
    }
}

impl Handle for ListDamagedRows {
    async fn handle(self, om: &Om, memory: &LeaderMemory) -> Result<DamagedRows, CallError> {
        let known = memory.damaged_rows();
        let findings = memory.reconciliation.encryption_findings();
        let read = move |view: &ReadView| {
            let undecryptable = crate::workers::undecryptable_rows(view, &findings)?;
            let damaged = damaged_rows(view, &known, self.max.min(PAGE_MAX))?;
            Ok(DamagedRows { undecryptable, ..damaged })
        };
        let rows = om.read_many(false, read).await?;

        if rows.undecryptable.as_ref().is_some_and(|found| found.is_pending) {
            memory.reconciliation.request_pass();
        }
        Ok(rows)
    }
}

impl Handle for DeleteDamagedKey {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<DamagedKeyDeleted, CallError> {
        let lock_time_ms = om.lock_clock().now_ms();
        let diagnose = move |view: &ReadView| {
            damage::diagnose(view, self.bucket, self.key, view.applied_index()?, lock_time_ms)
        };
        let damage::KeyDamage { command, rows, kept_blocks } =
            om.read_many(false, diagnose).await?;
        let (bucket, key) = (command.bucket.clone(), command.key.clone());
        let freed = om.propose(command).await?;

        let memory = om.leading()?;
        // Queued work may have been skipped because it needs one of these rows. Let it be retried.
        let is_of_sweep = rows.iter().any(|(table, _)| [PREIMAGE, REFCOUNT].contains(table));
        let waiting = memory.damaged_rows().into_iter();
        let waiting = waiting.filter(|(table, _)| is_of_sweep && *table == WORK.name());
        for (table, row_key) in waiting.map(|(_, row_key)| (WORK, row_key)).chain(rows) {
            memory.unmark_damaged(table.name(), &row_key);
        }
        om.metrics().damaged_rows.set(memory.damaged_count() as f64);
        tracing::info!(
            %bucket,
            key = key.as_str(),
            freed,
            kept_blocks,
            "an operator deleted a damaged key"
        );
        Ok(DamagedKeyDeleted { freed_blocks: u64::from(freed), kept_blocks })
    }
}

fn where_key(view: &ReadView, request: WhereKey) -> Result<KeyBlocks, StateError> {
    let (found, _) = bucket::resolve_reader(view, bucket::s3_volume(), request.bucket)?;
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
    Ok(KeyBlocks { info: Box::new(info), start, entries })
}

fn overview(
    view: &ReadView,
    delete_grace_ms: u64,
    clock: ClockReport,
) -> Result<OmOverview, StateError> {
    let (deletion_backlog, deletion_oldest_ms) = deletion::backlog(view, COUNTED_MAX)?;
    let (deletion_bytes, deletion_newest_ms) = deletion::backlog_bytes(view, COUNTED_MAX)?;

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
        lifecycle_pass_ms: None,
        abandoned_uploads: Default::default(),
        volumes: view.count_rows(VOLUME)?,
        buckets: bucket::count(view, COUNTED_MAX)? as u64,
        keys: used.keys.max(0) as u64,
        bytes: used.object_bytes().max(0) as u64,
        upload_bytes: used.uploads.bytes.max(0) as u64,
        snapshot_bytes: used.snapshot_bytes.max(0) as u64,
        sessions,
        loans: view.count_rows(LOAN)?,
        uploads: view.count_rows(UPLOAD_ORDER)?,
        deletion_backlog: deletion_backlog as u64,
        deletion_oldest_ms,
        work_backlog: view.count_rows(WORK)?,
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

/// Returns the marked rows that are damaged themselves, not those that only need a damaged one.
fn damaged_rows(
    view: &ReadView,
    known: &[(&'static str, Vec<u8>)],
    max: u32,
) -> Result<DamagedRows, StateError> {
    let mut found = DamagedRows::default();
    for (name, row_key) in known {
        let Some(table) = TABLES.iter().find(|table| table.name() == *name) else { continue };
        if !matches!(view.get(*table, row_key), Err(StoreError::Corrupt { .. })) {
            continue;
        }

        found.count += 1;
        if found.rows.len() < max as usize {
            let (bucket, key) = operator::names_in(view, *table, row_key);
            found.rows.push(DamagedRow { table: (*name).to_owned(), bucket, key });
        }
    }
    Ok(found)
}
