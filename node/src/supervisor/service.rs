//! Handles the RPCs addressed to a node itself rather than to its OM, SCM or datanodes. None of
//! them needs a Raft leader.
//!
//! They report which metadata the node holds, apply the steps of a cluster key rotation, and
//! collect diagnostics. `ferrozone recover` on another node also uses them to download a metadata
//! backup, and to fence this node's old voters so that they cannot become leader again.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::TryStreamExt;
use futures_util::future::BoxFuture;
use platform::database::scan::ScanSpeed;
use platform::disk::{DiskIo, OpenMode};
use rpc::service::NodeService;
use serde_bytes::ByteBuf;
use tokio::time::sleep;
use wire::cluster::node::ProcessIdentity;
use wire::cluster::recovery::{
    FenceNode, GroupHoldings, ListBackupFiles, NodeReply, NodeRequest, NodeSurvey, ReadBackupFile,
};
use wire::status::{Failure, Status};

use super::Supervisor;
use crate::cluster::peers::replica_as_backup;
use crate::config::Group;
use crate::disks::blocking::on_disk;
use crate::disks::disk::Disk;

/// Maximum number of bytes of a backup file in one reply.
const READ_BYTES: usize = 1 << 20;
/// The file name under which a running replica's snapshot is offered as an automatic backup
/// (docs/formats/recovery.md).
const SNAPSHOT_NAME: &str = "snapshot.0000000000000000.0000000000000000";
/// Such a snapshot is dropped after this long without a read, because it pins database pages.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);

/// The node's implementation of `NodeService`.
pub(crate) struct NodeEndpoint(pub(crate) Weak<Supervisor>);

impl NodeService for NodeEndpoint {
    fn handle(&self, request: NodeRequest) -> BoxFuture<'_, Result<NodeReply, Failure>> {
        Box::pin(async move {
            let supervisor =
                self.0.upgrade().ok_or_else(|| Failure::new(Status::Retry, "it has stopped"))?;
            let failed =
                |error: anyhow::Error| Failure::new(Status::Internal, format!("{error:#}"));
            let is_replica = |it: &ListBackupFiles| {
                it.disk == replica_as_backup(&supervisor.node.config.node.name)
            };
            Ok(match request {
                NodeRequest::SurveyNode(request) => {
                    NodeReply::SurveyNode(supervisor.survey(request.caller))
                }
                NodeRequest::FenceNode(FenceNode { watermark }) => {
                    let groups = Vec::from_iter(watermark.groups.keys().cloned()).join(", ");
                    tracing::warn!(
                        groups,
                        "the store is being recovered, so this node's metadata is retired"
                    );
                    supervisor.replicas.retire(&watermark).await;
                    supervisor.guard.write_mount_record(&watermark).await;
                    if !supervisor.guard.write_watermarks(&watermark).await {
                        return Err(Failure::new(Status::Retry, "a disk has not taken the stamp"));
                    }
                    NodeReply::FenceNode(())
                }
                NodeRequest::OutlineLogs(request) => {
                    let unknown = || Failure::new(Status::NotFound, "no such group");
                    let group = Group::named(&request.group).ok_or_else(unknown)?;
                    NodeReply::OutlineLogs(supervisor.replicas.of(group).outlines().await)
                }
                NodeRequest::GetKeyState(_) => {
                    NodeReply::GetKeyState(supervisor.node.keys.identity().state())
                }
                NodeRequest::AdvanceKey(step) => {
                    // The step continues if the caller disconnects.
                    let step = platform::task::spawn(async move {
                        supervisor
                            .node
                            .keys
                            .advance(step, |after| supervisor.node.files.store_key(after))
                            .await
                    });
                    step.await.map_err(anyhow::Error::from).flatten().map_err(failed)?;
                    NodeReply::AdvanceKey(())
                }
                NodeRequest::GetRecentLog(_) => NodeReply::GetRecentLog(crate::logging::recent()),
                NodeRequest::GetSettings(_) => {
                    NodeReply::GetSettings(supervisor.node.config.settings())
                }
                NodeRequest::MeasureNode(request) => {
                    NodeReply::MeasureNode(supervisor.measure(&request.peers).await)
                }
                NodeRequest::ListBackupFiles(backup) if is_replica(&backup) => {
                    NodeReply::ListBackupFiles(vec![SNAPSHOT_NAME.to_owned()])
                }
                NodeRequest::ReadBackupFile(read) if is_replica(&read.backup) => {
                    NodeReply::ReadBackupFile(
                        supervisor.read_snapshot(&read.backup.group, read.offset).await?,
                    )
                }
                NodeRequest::ListBackupFiles(backup) => {
                    let io = supervisor.backup_at(&backup)?;
                    let names = on_disk(move || Ok(consensus::backup_files(&*io)?)).await;
                    NodeReply::ListBackupFiles(names.map_err(failed)?)
                }
                NodeRequest::ReadBackupFile(ReadBackupFile { backup, name, offset }) => {
                    let io = supervisor.backup_at(&backup)?;
                    let read = move || {
                        anyhow::ensure!(
                            consensus::backup_files(&*io)?.contains(&name),
                            "no such file"
                        );
                        Ok(io.open(&name, OpenMode::Existing)?.read_at(offset, READ_BYTES)?)
                    };
                    NodeReply::ReadBackupFile(ByteBuf::from(on_disk(read).await.map_err(failed)?))
                }
            })
        })
    }
}

impl Supervisor {
    /// Describes this node, and records where the caller is.
    fn survey(&self, caller: Option<ProcessIdentity>) -> NodeSurvey {
        let (config, identity) = (&self.node.config, &self.node.identity);
        let own = identity.process(config);
        let mut leads = identity.known_addresses();

        if let Some((caller, own)) = caller.zip(own.as_ref()) {
            // The caller may be a clone of a running node, so tell it that node's known address.
            leads.extend(identity.address_of(&caller.name));
            if !caller.yields_to(own) {
                identity.addresses.lock().add_lead(caller.address);
            } else if caller.id == own.id && identity.record_duplicate(caller.address.clone()) {
                // A replaced node with this node's name must stop too, but it has another id and is
                // not a clone.
                tracing::warn!(address = %caller.address, "another process claims to be this node");
            }
        }

        let groups = Group::possible().map(|group| (group.name().to_owned(), self.holdings(group)));
        NodeSurvey {
            node: config.node.name.clone(),
            identity: own,
            leads: leads.into_iter().collect(),
            groups: groups.filter(|(_, it)| !it.is_unused || !it.replicas.is_empty()).collect(),
            watermark: self.node.watermarks.newest.lock().clone(),
        }
    }

    /// Returns what this node holds of a group.
    fn holdings(&self, group: Group) -> GroupHoldings {
        let (all, watermarks) =
            (self.replicas.of(group).all(), self.node.watermarks.known(group).own());
        let replicas: Vec<_> = all.values().filter_map(|replica| replica.info()).collect();
        let is_unused = watermarks.is_empty()
            && all
                .values()
                .all(|it| it.is_incomplete() || it.info().is_some_and(|info| info.term == 0));

        let backup_of = |disk: Arc<Disk>| {
            let (position, time_ms) = disk.backup(group)?.status.lock().1?;
            Some((disk.name(), position, time_ms))
        };
        let backups = self.node.disks.working().into_iter().filter_map(backup_of).collect();
        GroupHoldings { watermarks, replicas, backups, is_unused }
    }

    /// Returns the next bytes of a snapshot of this node's replica, which needs no leader.
    async fn read_snapshot(self: &Arc<Self>, group: &str, offset: u64) -> Result<ByteBuf, Failure> {
        let pieces = match self.lent_snapshot.lock().take() {
            _ if offset == 0 => {
                Group::named(group).and_then(|it| self.replicas.of(it).backup(ScanSpeed::Full))
            }
            lent => lent.filter(|(read, _)| *read == offset).map(|(_, pieces)| pieces),
        };
        let mut pieces =
            pieces.ok_or_else(|| Failure::new(Status::NotFound, "no such snapshot"))?;

        let mut bytes = Vec::new();
        while bytes.is_empty() {
            let Some(piece) = pieces.try_next().await? else { return Ok(ByteBuf::new()) };
            bytes = piece.into();
        }
        let (read, supervisor) = (offset + bytes.len() as u64, self.clone());
        *self.lent_snapshot.lock() = Some((read, pieces));
        self.node.spawn(async move {
            sleep(SNAPSHOT_TIMEOUT).await;
            supervisor.lent_snapshot.lock().take_if(|lent| lent.0 == read);
        });
        Ok(bytes.into())
    }

    fn backup_at(&self, wanted: &ListBackupFiles) -> Result<Arc<dyn DiskIo>, Failure> {
        let group = Group::named(&wanted.group);
        let disk = self.node.disks.working().into_iter().find(|disk| disk.name() == wanted.disk);
        let backup = disk.zip(group).and_then(|(disk, group)| disk.backup(group));
        backup
            .map(|it| it.io.clone())
            .ok_or_else(|| Failure::new(Status::NotFound, "no such backup"))
    }
}
