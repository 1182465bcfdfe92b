//! Handles an operator's choice of the erasure code, and shows how data is stored.
//!
//! Not here: which code applies (`placement`), converting (`replication::conversion`).

use std::ops::ControlFlow;

use consensus::Priority;
use wire::domain::FailureDomain;
use wire::erasure::{SetCoding, WriteCoding};
use wire::ids::ContainerId;
use wire::operator::{CodingInfo, StoredData};
use wire::scm::{ContainerState, RawSpace, space_shares};
use wire::status::{Failure, Status};

use super::Scm;
use super::leader::ScmLeader;
use super::workers::CODER;
use crate::command::Command;
use crate::containers::ContainerView;
use crate::containers::coding::{CodingGoal, Contents, bytes_on_disk};
use crate::containers::spread::losses_survived;
use crate::error::store_failure;
use crate::nodes::ClusterView;
use crate::placement::{cluster_code, code_of, is_freeing_space, missing_disks, permanent_nodes};
use crate::replication::conversion::why_blocked;
use crate::schema::CodingPolicy;
use crate::state::{paused_workers, policy};

impl Scm {
    /// Handles an operator's choice of the code.
    pub(crate) async fn set_coding(
        &self,
        leader: &ScmLeader,
        request: SetCoding,
    ) -> Result<(), Failure> {
        let _no_change_meanwhile = leader.changing_datanode.lock().await;
        let (choice, view) = (request.choice, self.read().await?);
        let (code, lacks) = self.decide(leader, &view, |cluster| {
            let code = code_of(cluster, choice);
            Ok((code, code.and_then(|code| missing_disks(cluster, code, permanent_nodes(cluster)))))
        })?;
        drop(view);
        if let Some(lacks) = lacks {
            let message =
                format!("{lacks}. Nothing was changed: add disks, or choose a narrower code");
            return Err(Failure::new(Status::Invalid, message));
        }

        let policy = CodingPolicy { choice, code, set_ms: self.clock().now_ms() };
        self.propose(Command::SetCoding(policy), Priority::Freeing).await?;
        tracing::info!(%choice, "an operator chose the erasure code");
        leader.replication.lock().activity.backoff.reset();
        leader.restart_pass();
        Ok(())
    }

    /// Returns the cluster's code and what is stored, for operators.
    pub(crate) async fn get_coding(&self, leader: &ScmLeader) -> Result<CodingInfo, Failure> {
        let view = self.read().await?;
        let choice = policy(&*view).map_err(store_failure)?.choice;
        let is_restored = self.is_restore_unconfirmed()?;
        let (mut info, goal) = self.decide(leader, &view, |cluster| {
            let goal = CodingGoal::of(cluster);
            let writable = cluster.candidates().into_iter().map(|candidate| candidate.id);
            let hold = goal.and_then(|goal| match is_restored {
                true => Some("the restore is not confirmed".to_owned()),
                false => {
                    missing_disks(cluster, goal.code, writable).map(|it| it + " than take writes")
                }
            });

            let code = goal.map(|goal| goal.code);
            let nodes = cluster.alive_in_service().filter_map(|id| cluster.fleet.node(id));
            let disks = nodes.flat_map(|node| node.working_disks()).collect();
            let RawSpace { capacity_bytes: raw_bytes, available_bytes: raw_free_bytes } =
                space_shares(disks).sum();
            let info =
                CodingInfo { choice, code, hold, raw_bytes, raw_free_bytes, ..Default::default() };
            Ok((info, goal))
        })?;

        // The first container that is blocked is named, unless another one can be converted.
        let (mut blocked, mut can_go_on) = (None, false);
        self.visit_containers(leader, &view, ContainerId(0), |container| {
            let row = container.row;
            if row.is_standby() {
                info.converting_containers += u64::from(row.is_being_built());
                return ControlFlow::Continue(());
            }
            count_stored(container, &mut info.stored);
            if let Some(goal) = goal.filter(|goal| goal.includes(container)) {
                info.waiting_containers += 1;
                info.waiting_bytes += Contents::of(container).bytes;
                if !can_go_on {
                    let why =
                        why_blocked(&*view, container, goal, &leader.replication.lock().activity);
                    can_go_on = why.is_none();
                    blocked = blocked.or(why.map(|why| (row.origin(container.id), why)));
                }
            }
            ControlFlow::Continue(())
        })
        .await?;

        info.stored.sort_by_key(|stored| stored.replication);
        let paused = paused_workers(&*view).map_err(store_failure)?;
        info.blocked = match blocked {
            _ if info.waiting_containers == 0 || info.converting_containers > 0 => None,
            _ if paused.contains(CODER) => Some(format!("the worker {CODER} is paused")),
            Some((id, why)) if !can_go_on => Some(format!("container {id} waits, because {why}")),
            _ => None,
        };
        Ok(info)
    }
}

/// Returns what writers must know of coding.
pub(super) fn write_coding(cluster: &ClusterView<'_>) -> Option<WriteCoding> {
    Some(WriteCoding { code: cluster_code(cluster)?, is_freeing_space: is_freeing_space(cluster) })
}

/// Adds a container that serves to what operators see.
fn count_stored(container: &ContainerView<'_>, stored: &mut Vec<StoredData>) {
    let (row, Contents { bytes, blocks }) = (container.row, Contents::of(container));
    let reports = container.replicas.iter().filter_map(|replica| replica.stored);
    let raw_bytes = reports.map(bytes_on_disk).sum();
    if row.is_retired() || (blocks == 0 && row.state == ContainerState::Open) {
        return;
    }

    let [disk_losses, node_losses] =
        [FailureDomain::Disk, FailureDomain::Node].map(|kind| losses_survived(container, kind));
    let replication = row.replication;
    let Some(known) = stored.iter_mut().find(|known| known.replication == replication) else {
        stored.push(StoredData {
            replication,
            containers: 1,
            data_bytes: bytes,
            raw_bytes,
            disk_losses,
            node_losses,
            data_disk_losses: disk_losses,
            blocks,
        });
        return;
    };
    known.containers += 1;
    known.data_bytes += bytes;
    known.raw_bytes += raw_bytes;
    known.blocks += blocks;
    known.disk_losses = known.disk_losses.min(disk_losses);
    known.data_disk_losses = known.disk_losses;
    known.node_losses = known.node_losses.min(node_losses);
}
