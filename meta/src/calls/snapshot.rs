//! Changes, lists and compares the snapshots of a bucket.

use consensus::Priority;
use rpc::service::CallError;
use wire::om::{
    ChangeSnapshots, DiffPage, DiffSnapshot, ListSnapshots, SnapshotChange, SnapshotInfo,
    SnapshotList,
};

use super::{Handle, check_reader};
use crate::directory::NewBucket;
use crate::leader_memory::LeaderMemory;
use crate::server::Om;
use crate::state::RowsExt;
use crate::state::buckets::{bucket, snapshot, usage};
use crate::state::groups::directory::Creation;
use crate::state::objects::preimage;
use crate::state::snapshots::snapshot_listing;

impl Handle for ChangeSnapshots {
    async fn handle(
        mut self,
        om: &Om,
        memory: &LeaderMemory,
    ) -> Result<Option<SnapshotInfo>, CallError> {
        if let SnapshotChange::BeginClone { schedule, .. } = &mut self.change {
            *schedule = om.config().new_bucket_snapshots;
        }

        let (volume, source) = (bucket::s3_volume(), self.bucket.name.clone());
        match &self.change {
            SnapshotChange::Link(_, name) | SnapshotChange::BeginClone { clone: name, .. } => {
                let found = om.read(|view| bucket::resolve(view, volume.clone(), source)).await;
                let owner = match found {
                    Ok((_, row)) => row.owner,
                    Err(CallError::Rejected(_)) => return om.propose(self).await,
                    Err(failure) => return Err(failure),
                };
                let new = NewBucket { volume, name: name.clone(), owner, is_placed: false };
                Box::pin(om.create_bucket(memory, new, self, Creation::OfSnapshot)).await
            }
            SnapshotChange::Delete(_) => {
                let request = self.clone().into();
                let delete = async { om.propose_with(self, Priority::Freeing).await };
                Box::pin(om.change_bucket(memory, (volume, source), request, delete)).await
            }
            SnapshotChange::Schedule(None) => om.propose_with(self, Priority::Freeing).await,
            _ => om.propose(self).await,
        }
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
            let states = states.map(|id| id.unwrap_or(preimage::PRESENT));
            Ok(snapshot_listing::diff(view, bucket.id, states, &self)?)
        })
        .await
    }
}
