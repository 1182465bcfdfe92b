//! Asks the other nodes of a cluster what they hold of the metadata, and answers them. None of this
//! needs a leader.
//!
//! Not here: what follows from the answers (`stamps`, `membership`, `recover`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use client::http::tls::Tls;
use client::http::{NodeStub, Transport, TransportConfig};
use client::service::{NodeService, call_node};
use futures_util::TryStreamExt;
use futures_util::future::join_all;
use platform::disk::{DiskIo, OpenMode};
use platform::scan::ScanSpeed;
use serde_bytes::ByteBuf;
use tokio::time::{sleep, timeout};
use wire::cluster_key::ClusterKey;
use wire::host::HostPort;
use wire::recovery::{
    FenceNode, GroupHoldings, ListBackupFiles, NodeReply, NodeRequest, NodeSurvey, ReadBackupFile,
    SurveyNode,
};
use wire::status::{Failure, Status};

use super::DiskSet;
use super::stamps::NodeStamps;
use super::survey::on_disk;
use crate::config::{Config, Group};
use crate::contacts;

/// How long a node gets to answer. There are two rounds.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(1);
/// Bytes of a backup's file in one answer.
const READ_BYTES: usize = 1 << 20;
/// The only file of a replica that is read as an automatic backup (docs/formats/recovery.md).
const SNAPSHOT_NAME: &str = "snapshot.0000000000000000.0000000000000000";
/// Such a snapshot is dropped after this long without a read, because it keeps pages from reuse.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the name under which a node's running replica is read as an automatic backup.
pub(super) fn replica_as_backup(node: &str) -> String {
    format!("{node} (from its voter)")
}

/// The answers of nodes, by their address.
pub(crate) type NodeSurveys = BTreeMap<HostPort, NodeSurvey>;

/// The other nodes of a cluster.
pub(crate) struct OtherNodes {
    config: Config,
    pub(crate) own: HostPort,
    pub(super) transport: Arc<Transport>,
}

impl OtherNodes {
    /// Returns the other nodes, or `None` for a single server.
    pub(crate) fn of(
        config: &Config,
        key: &ClusterKey,
        tls: Option<Arc<Tls>>,
    ) -> anyhow::Result<Option<Arc<Self>>> {
        let Some(own) = config.advertised()?.filter(|_| config.is_cluster()) else {
            return Ok(None);
        };
        let transport =
            TransportConfig { tls, ..TransportConfig::new(key.clone(), &config.node.name) };
        Ok(Some(Arc::new(Self {
            config: config.clone(),
            own,
            transport: Transport::of_node(transport),
        })))
    }

    pub(super) fn stub(&self, address: &HostPort) -> NodeStub {
        NodeStub::new(self.transport.clone(), address.clone())
    }

    /// Asks the configured and remembered nodes, and then the members that they name.
    pub(crate) async fn survey(&self) -> NodeSurveys {
        self.survey_with([]).await
    }

    /// Like [`Self::survey`], but also asks at these addresses.
    pub(crate) async fn survey_with(
        &self,
        more: impl IntoIterator<Item = HostPort>,
    ) -> NodeSurveys {
        let configured = self.config.meta.iter().map(|meta| meta.address.clone());
        let others = configured
            .chain(contacts::read(&self.config))
            .chain(contacts::read_datanodes(&self.config))
            .filter(|it| *it != self.own);
        let mut round: BTreeSet<HostPort> = others.chain(more).collect();
        let (mut asked, mut surveys) = (BTreeSet::from([self.own.clone()]), NodeSurveys::new());

        for _ in 0..2 {
            asked.extend(round.clone());
            let ask = async |address: HostPort| {
                let (stub, request) =
                    (self.stub(&address), SurveyNode { caller: Some(self.own.clone()) });
                Some((
                    address,
                    timeout(SURVEY_TIMEOUT, call_node(&stub, request)).await.ok()?.ok()?,
                ))
            };
            surveys.extend(join_all(round.into_iter().map(ask)).await.into_iter().flatten());

            let replicas =
                surveys.values().flat_map(|it| it.groups.values()).flat_map(|it| &it.replicas);
            let members = replicas.flat_map(|info| &info.members).map(|info| &info.member);
            let named = members.filter(|it| !it.has_no_address()).map(|it| it.address.clone());
            round = named.filter(|address| !asked.contains(address)).collect();
        }
        surveys
    }
}

impl NodeStamps {
    /// Lets the replicas know the stamps of other nodes, so that none leads that lacks one.
    pub(super) fn learn(&self, surveys: &NodeSurveys) {
        for group in Group::possible() {
            let of_node = |survey: &NodeSurvey| {
                // Until a node has stamped an added group, its replica may be of a failed founding.
                let counts =
                    group.added().is_none() || survey.stamp.groups.contains_key(group.name());
                let stamps = survey.of(group.name()).stamps.iter().filter(|_| counts);
                Vec::from_iter(stamps.map(|(name, at)| (format!("{}:{name}", survey.node), *at)))
            };
            self.known(group).set_remote(surveys.values().flat_map(of_node).collect());
        }
    }
}

/// A node as others call it.
pub(crate) struct NodeEndpoint(pub(crate) Weak<DiskSet>);

#[async_trait]
impl NodeService for NodeEndpoint {
    async fn handle(&self, request: NodeRequest) -> Result<NodeReply, Failure> {
        let set = self.0.upgrade().ok_or_else(|| Failure::new(Status::Retry, "it has stopped"))?;
        let failed = |error: anyhow::Error| Failure::new(Status::Internal, format!("{error:#}"));
        let is_replica = |it: &ListBackupFiles| it.disk == replica_as_backup(&set.config.node.name);
        Ok(match request {
            NodeRequest::SurveyNode(_) => NodeReply::SurveyNode(NodeSurvey {
                node: set.config.node.name.clone(),
                groups: Group::possible()
                    .map(|group| (group.name().to_owned(), set.holdings(group)))
                    .filter(|(_, it)| !it.is_unused || !it.replicas.is_empty())
                    .collect(),
                stamp: set.stamps.newest.lock().clone(),
            }),
            NodeRequest::FenceNode(FenceNode { stamp }) => {
                let groups = Vec::from_iter(stamp.groups.keys().cloned()).join(", ");
                tracing::warn!(
                    groups,
                    "the store is being recovered, so this node's metadata is retired"
                );
                set.retire_replicas(&stamp).await;
                set.write_note(&stamp).await;
                if !set.write_stamps(&stamp).await {
                    return Err(Failure::new(Status::Retry, "a disk has not taken the stamp"));
                }
                NodeReply::FenceNode(())
            }
            NodeRequest::GetKeyState(_) => NodeReply::GetKeyState(set.keys.identity().state()),
            NodeRequest::AdvanceKey(_)
                if set.config.is_cluster() && set.config.joined.is_none() =>
            {
                return Err(Failure::new(Status::Invalid, "its keys are the operator's files"));
            }
            NodeRequest::AdvanceKey(step) => {
                // The step goes on if the caller disconnects.
                let step = platform::task::spawn(async move {
                    set.keys.advance(step, |after| set.store_key(after)).await
                });
                step.await.map_err(anyhow::Error::from).flatten().map_err(failed)?;
                NodeReply::AdvanceKey(())
            }
            NodeRequest::MeasureNode(request) => {
                NodeReply::MeasureNode(set.measure(&request.peers).await)
            }
            NodeRequest::ListBackupFiles(backup) if is_replica(&backup) => {
                NodeReply::ListBackupFiles(vec![SNAPSHOT_NAME.to_owned()])
            }
            NodeRequest::ReadBackupFile(read) if is_replica(&read.backup) => {
                NodeReply::ReadBackupFile(set.read_snapshot(&read.backup.group, read.offset).await?)
            }
            NodeRequest::ListBackupFiles(backup) => {
                let io = set.backup_at(&backup)?;
                let names = on_disk(move || Ok(consensus::backup_files(&*io)?)).await;
                NodeReply::ListBackupFiles(names.map_err(failed)?)
            }
            NodeRequest::ReadBackupFile(ReadBackupFile { backup, name, offset }) => {
                let io = set.backup_at(&backup)?;
                let read = move || {
                    anyhow::ensure!(consensus::backup_files(&*io)?.contains(&name), "no such file");
                    Ok(io.open(&name, OpenMode::Existing)?.read_at(offset, READ_BYTES)?)
                };
                NodeReply::ReadBackupFile(ByteBuf::from(on_disk(read).await.map_err(failed)?))
            }
        })
    }
}

impl DiskSet {
    /// Returns what this node holds of a group.
    pub(super) fn holdings(&self, group: Group) -> GroupHoldings {
        let (all, stamps) = (self.voters(group).all(), self.stamps.known(group).own());
        let replicas: Vec<_> = all.values().filter_map(|replica| replica.info()).collect();
        let is_unused = stamps.is_empty()
            && all
                .values()
                .all(|it| it.is_incomplete() || it.info().is_some_and(|info| info.term == 0));

        let backup_of = |disk: Arc<super::Disk>| {
            let (position, time_ms) = disk.backup(group)?.status.lock().1?;
            Some((disk.name(), position, time_ms))
        };
        let backups = self.working_disks().into_iter().filter_map(backup_of).collect();
        GroupHoldings { stamps, replicas, backups, is_unused }
    }

    /// Returns the next bytes of a snapshot of this node's replica, which needs no leader.
    async fn read_snapshot(self: &Arc<Self>, group: &str, offset: u64) -> Result<ByteBuf, Failure> {
        let pieces = match self.lent_snapshot.lock().take() {
            _ if offset == 0 => {
                Group::named(group).and_then(|it| self.voters(it).backup(ScanSpeed::Full))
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
        let (read, set) = (offset + bytes.len() as u64, self.clone());
        *self.lent_snapshot.lock() = Some((read, pieces));
        self.spawn(async move {
            sleep(SNAPSHOT_TIMEOUT).await;
            set.lent_snapshot.lock().take_if(|lent| lent.0 == read);
        });
        Ok(bytes.into())
    }

    fn backup_at(&self, wanted: &ListBackupFiles) -> Result<Arc<dyn DiskIo>, Failure> {
        let group = Group::named(&wanted.group);
        let disk = self.working_disks().into_iter().find(|disk| disk.name() == wanted.disk);
        let backup = disk.zip(group).and_then(|(disk, group)| disk.backup(group));
        backup
            .map(|it| it.io.clone())
            .ok_or_else(|| Failure::new(Status::NotFound, "no such backup"))
    }
}
