//! Handles the calls that nodes make to a Raft group's leader, to detect a rollback of the metadata
//! and to fetch entries and snapshots for their backups.
//!
//! A *commit watermark* identifies a committed log entry. Nodes record watermarks outside the
//! replicas, for example on data disks (see `history`). If all voters are rolled back together, say
//! from VM snapshots, they agree with one another, and only the watermarks on other disks reveal
//! the loss.
//!
//! So every two seconds, each node sends its watermarks to the leader. If the leader lacks one of
//! those entries, and no disaster recovery has accepted that loss, it rejects all reads and
//! proposals, keeps the position as evidence, and steps down (see `driver::watermarks`). That keeps
//! the group from serving stale metadata or deleting live blocks. Otherwise the reply identifies
//! the newest entry, which the node records as its next watermark.
//!
//! Invariant: before it compares watermarks, the leader confirms with a quorum that it still leads.
//! A deposed leader may lack committed entries without any rollback, and would raise a false alarm.
//!
//! `backup::placement` decides which disks keep backups.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use platform::database::scan::ScanSpeed;
use serde_bytes::ByteBuf;
use tokio::sync::oneshot;
use wire::cluster::recovery::{
    GroupReply, GroupRequest, LogCursor, LogOutline, LogPosition, VerifyWatermarks,
    WatermarkVerdict,
};
use wire::status::{Failure, Status};

use super::Group;
use crate::backup::GroupService;
use crate::backup::placement::SnapshotTransfer;
use crate::error::ReadError;
use crate::history::HistoryMatch;
use crate::machine::StateMachine;
use crate::shared::DriverInput;

impl<M: StateMachine> GroupService for Group<M> {
    fn serve(&self, request: GroupRequest) -> BoxFuture<'_, Result<GroupReply, Failure>> {
        Box::pin(async move {
            match request {
                GroupRequest::VerifyWatermarks(shown) => {
                    self.verify_watermarks(shown).await.map(GroupReply::Verdict)
                }
                GroupRequest::ReadLog { reader, after, snapshot_index } => {
                    self.read_log(reader, after, snapshot_index).await
                }
                GroupRequest::ReadSnapshot { reader, transfer, piece, is_urgent } => {
                    let speed = if is_urgent { ScanSpeed::Yielding } else { ScanSpeed::Background };
                    let begin = || SnapshotTransfer::new(self.backup(speed));
                    let shared = &self.handle.shared;
                    let applied = shared.applied_index.load(Ordering::Acquire);
                    let begin = (piece == 0).then_some((applied, begin));
                    let transfer = shared.backups.lock().transfer(&reader, transfer, begin);
                    next_piece(transfer, piece).await
                }
            }
        })
    }
}

impl<M: StateMachine> Group<M> {
    /// Summarizes this replica's history. It needs no leader. `is_routine` returns whether a
    /// command could be discarded without losing anything that a client or an operator asked for.
    /// Returns `None` if the replica has stopped or cannot read its history.
    pub async fn outline(&self, is_routine: fn(&[u8]) -> bool) -> Option<LogOutline> {
        let (reply, outline) = oneshot::channel();
        self.handle.inbox.send(DriverInput::Outline(is_routine, reply)).await.ok()?;
        outline.await.ok()?
    }

    fn match_history(&self, shown: LogPosition) -> Result<HistoryMatch, Failure> {
        let judged = self.handle.shared.match_history(shown);
        judged.map_err(|error| Failure::new(error.status(), error.to_string()))
    }

    async fn verify_watermarks(
        &self,
        shown: VerifyWatermarks,
    ) -> Result<WatermarkVerdict, Failure> {
        let shared = &self.handle.shared;
        self.confirm_leadership().await.map_err(|error| match error {
            ReadError::NotLeader { .. } => Failure::not_leader(None),
            error => Failure::new(Status::Retry, error.to_string()),
        })?;

        let status = self.status();
        let mut verdict = WatermarkVerdict {
            position: status.position,
            state_bytes: shared.state_bytes(),
            parity: shown.parity,
            ..WatermarkVerdict::default()
        };
        let unapplied = status.applied_index + 1..=status.log_last_index;
        for (name, position) in &shown.watermarks {
            match self.match_history(*position)? {
                HistoryMatch::Contained | HistoryMatch::Superseded => {}
                HistoryMatch::Late => verdict.late.push(name.clone()),
                HistoryMatch::Foreign if unapplied.contains(&position.index) => {
                    return Err(Failure::new(Status::Retry, "the leader has not applied that yet"));
                }
                HistoryMatch::Foreign => verdict.foreign.push(name.clone()),
            }
        }
        shared.record_conflicts(&shown.node, &verdict.foreign);
        let lacked = shown.watermarks.iter().filter(|(name, _)| verdict.foreign.contains(name));
        let is_foreign =
            |it: &_| matches!(self.match_history(*it), Ok(HistoryMatch::Foreign) | Err(_));
        // Another node may have proved a greater loss.
        let kept = shared.watermarks.evidence().into_iter().filter(is_foreign);
        if !verdict.foreign.is_empty() {
            let lacked = lacked.map(|(_, position)| *position);
            shared.keep_evidence(status.position, lacked.chain(kept));
        }

        // Issue no watermarks from rolled-back metadata. If the correct metadata returned, it would
        // lack their entries and look rolled back itself.
        if verdict.foreign.is_empty() && !shared.conflicts().is_empty() {
            return Err(Failure::new(
                Status::Retry,
                "the metadata lacks changes that another node has seen",
            ));
        }

        let members = self.info().members;
        let is_alone = shared.alone.load(Ordering::Acquire);
        let mut backups = shared.backups.lock();
        // Other nodes get no new watermark until all nodes have had time to send theirs.
        let is_own =
            shown.node.is_empty() || (is_alone && shown.disks.iter().any(|it| it.has_replica));
        verdict.backup_disks = backups.assign(shown, status.term, &members, is_alone);
        if !is_own && !backups.has_collected() {
            verdict.position = LogPosition::default();
        }
        if is_alone {
            shared.protection.set_backup(backups.for_rebuild());
        }
        Ok(verdict)
    }

    async fn read_log(
        &self,
        reader: String,
        after: LogCursor,
        snapshot_index: u64,
    ) -> Result<GroupReply, Failure> {
        let shared = &self.handle.shared;
        let is_of_this_era = after.position.era == self.status().position.era;
        match self.match_history(after.position)? {
            HistoryMatch::Foreign => {
                return Err(Failure::new(Status::Retry, "the backup is ahead of this replica"));
            }
            _ if !is_of_this_era => return Ok(GroupReply::Superseded),
            _ if !shared.protection.is_replayable_after(snapshot_index) => {
                return Ok(GroupReply::NeedsSnapshot);
            }
            _ => {}
        }

        shared.backups.lock().record_reader(&reader, after.index);
        let (reply, entries) = oneshot::channel();
        // An error means that the group has stopped, which drops the reply too.
        let _ = self.handle.inbox.send(DriverInput::ReadLog(after, reply)).await;
        entries.await.map_err(|_| Failure::new(Status::Retry, "the group has stopped"))
    }
}

/// Returns the requested piece of a snapshot, which must be the next one or a retry of the last.
async fn next_piece(
    transfer: Option<Arc<tokio::sync::Mutex<SnapshotTransfer>>>,
    piece: u64,
) -> Result<GroupReply, Failure> {
    let unknown = || Failure::new(Status::NotFound, "the leader has changed during the snapshot");
    let transfer = transfer.ok_or_else(unknown)?;
    let mut transfer = transfer.lock().await;
    if piece == transfer.count {
        transfer.last = transfer.pieces.next().await;
        transfer.count += 1;
    }
    if piece + 1 != transfer.count {
        return Err(unknown());
    }
    Ok(GroupReply::Piece(transfer.last.clone().transpose()?.map(|bytes| ByteBuf::from(&bytes[..]))))
}
