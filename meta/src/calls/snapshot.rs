//! Changes, lists and compares the snapshots of a bucket.

use client::service::CallError;
use consensus::Priority;
use wire::om::{
    ChangeSnapshots, DiffPage, DiffSnapshot, ListSnapshots, SnapshotChange, SnapshotInfo,
    SnapshotList,
};

use super::{Handle, check_reader};
use crate::leader_memory::LeaderMemory;
use crate::server::Om;
use crate::state::{RowsExt, bucket, past, past_listing, snapshot, usage};

impl Handle for ChangeSnapshots {
    async fn handle(
        mut self,
        om: &Om,
        _: &LeaderMemory,
    ) -> Result<Option<SnapshotInfo>, CallError> {
        if let SnapshotChange::BeginClone { schedule, .. } = &mut self.change {
            *schedule = om.config().new_bucket_snapshots;
        }
        let priority = match self.change {
            SnapshotChange::Delete(_) | SnapshotChange::Schedule(None) => Priority::Freeing,
            _ => Priority::Ordinary,
        };
        om.propose_with(self, priority).await
    }
}

impl Handle for ListSnapshots {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<SnapshotList, CallError> {
        om.read_many(false, move |view| {
            // The row of a link to a snapshot has the link's id, under which there is nothing.
            let id = bucket::check_reader(view, view.current()?, &self.bucket)?.1.id;
            let used = usage::read(view, &usage::bucket_usage_key(id))?;
            Ok(SnapshotList {
                snapshots: snapshot::list(view, id)?.into_iter().map(|(_, row)| row.info).collect(),
                schedule: snapshot::schedule(view, id)?,
                held_bytes: used.snapshot_bytes.max(0) as u64,
            })
        })
        .await
    }
}

impl Handle for DiffSnapshot {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<DiffPage, CallError> {
        om.read_many(false, move |view| {
            let bucket = check_reader(view, &self.bucket)?;
            let to = self.to.as_ref().map(|to| snapshot::find(view, bucket.id, to)).transpose()?;
            let states = [bucket.snapshots.shown, to.map(|(id, _)| id)];
            let states = states.map(|id| id.unwrap_or(past::PRESENT));
            Ok(past_listing::diff(view, bucket.id, states, &self)?)
        })
        .await
    }
}
