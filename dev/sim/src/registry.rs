//! The replicas and datanodes that run, for checks that look inside the nodes.
//!
//! Calls through the registry bypass the network, and run as tasks of the node that answers.
//!
//! Not here: how nodes enter their roles here (`hooks`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use admin_api::Service;
use datanode::Datanode;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use platform::task::Spawner;
use rpc::service::{CallError, OmService, ScmService, call_om, call_scm, wrong_reply};
use tokio::time::timeout;
use wire::cluster::group::{GetGroup, GroupInfo};
use wire::ids::{DatanodeId, OmGroupId};
use wire::om::{OmCall, OmReply, OmRequest, Route};
use wire::scm::{ScmReply, ScmRequest};
use wire::status::{Failure, Status};

use crate::shape::{DiskSlot, NodeIndex};

/// How long a replica may take to describe itself. That needs neither its disk nor its peers.
const STATUS_TIMEOUT: Duration = Duration::from_millis(1);
/// How long a leader may take for a call.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// A replica of any group.
#[derive(Clone)]
pub(crate) enum ReplicaService {
    Om(OmGroupId, Arc<dyn OmService>),
    Scm(Arc<dyn ScmService>),
}

/// A replica that has opened. It may have stopped since.
#[derive(Clone)]
pub(crate) struct Replica {
    pub(crate) disk: DiskSlot,
    pub(crate) service: ReplicaService,
    pub(crate) spawner: Spawner,
}

/// What has opened in the processes that run.
#[derive(Default)]
pub(crate) struct Registry {
    replicas: Mutex<Vec<Replica>>,
    datanodes: Mutex<BTreeMap<DiskSlot, Datanode>>,
    /// The disk of each datanode that has run, unless it was replaced.
    homes: Mutex<BTreeMap<DatanodeId, DiskSlot>>,
}

impl Replica {
    async fn info(self, group: Service) -> Option<(Self, GroupInfo)> {
        let asked = match (self.service.clone(), group) {
            (ReplicaService::Om(id, om), _) if group == Service::Om(id) => {
                self.spawner.spawn(async move { call_om(&*om, GetGroup {}).await.ok() })
            }
            (ReplicaService::Scm(scm), Service::Scm) => {
                self.spawner.spawn(async move { call_scm(&*scm, GetGroup {}).await.ok() })
            }
            _ => return None,
        };
        let info = timeout(STATUS_TIMEOUT, asked).await.ok()?.ok()??;
        Some((self, info))
    }

    async fn run<T: Send + 'static>(
        &self,
        call: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, Failure> {
        let answer =
            timeout(CALL_TIMEOUT, self.spawner.spawn(call)).await.ok().and_then(Result::ok);
        answer.ok_or_else(|| Failure::new(Status::Unknown, "the leader does not answer"))
    }
}

fn no_leader() -> Failure {
    Failure::new(Status::Retry, "the group has no leader")
}

impl Registry {
    pub(crate) fn add_replica(&self, replica: Replica) {
        self.replicas.lock().push(replica);
    }

    pub(crate) fn add_datanode(&self, disk: DiskSlot, datanode: Datanode) {
        self.homes.lock().insert(datanode.id(), disk);
        std::mem::forget(self.datanodes.lock().insert(disk, datanode));
    }

    /// Forgets the roles of a process that has ended. It runs no destructors either.
    pub(crate) fn remove_node(&self, node: NodeIndex) {
        self.remove(|disk| disk.node == node);
    }

    /// Forgets what was on a disk that is replaced.
    pub(crate) fn remove_disk(&self, disk: DiskSlot) {
        self.remove(|other| other == disk);
        self.homes.lock().retain(|_, home| *home != disk);
    }

    fn remove(&self, is_gone: impl Fn(DiskSlot) -> bool) {
        self.replicas.lock().extract_if(.., |it| is_gone(it.disk)).for_each(std::mem::forget);
        let mut datanodes = self.datanodes.lock();
        let gone: Vec<DiskSlot> = datanodes.keys().copied().filter(|disk| is_gone(*disk)).collect();
        gone.iter().for_each(|disk| std::mem::forget(datanodes.remove(disk)));
    }

    /// Returns the datanode on a disk, if it is open.
    pub(crate) fn datanode(&self, disk: DiskSlot) -> Option<Datanode> {
        self.datanodes.lock().get(&disk).cloned()
    }

    /// Returns the datanodes that have run on the present disks of a node.
    pub(crate) fn datanodes_on(&self, node: NodeIndex) -> Vec<DatanodeId> {
        self.homes.lock().iter().filter(|(_, disk)| disk.node == node).map(|(id, _)| *id).collect()
    }

    /// Returns the disk of a datanode. None if it was replaced.
    pub(crate) fn home_of(&self, datanode: DatanodeId) -> Option<DiskSlot> {
        self.homes.lock().get(&datanode).copied()
    }

    /// Makes a call at the leader of one OM group.
    pub(crate) async fn call_group<C: OmCall>(
        &self,
        group: OmGroupId,
        call: C,
    ) -> Result<C::Reply, CallError> {
        C::unwrap_reply(self.send(group, call.into()).await?).ok_or_else(wrong_reply)
    }

    async fn send(&self, group: OmGroupId, request: OmRequest) -> Result<OmReply, CallError> {
        let (leader, _) = self.leader(Service::Om(group)).await.ok_or_else(no_leader)?;
        let ReplicaService::Om(_, om) = leader.service.clone() else { unreachable!("it leads OM") };
        leader.run(async move { om.handle(request).await }).await?
    }

    /// Returns the replicas of a group that answer, each with its view of the group.
    pub(crate) async fn replicas(&self, group: Service) -> Vec<(Replica, GroupInfo)> {
        let all = self.replicas.lock().clone();
        let infos = futures_util::future::join_all(all.into_iter().map(|it| it.info(group))).await;
        infos.into_iter().flatten().collect()
    }

    /// Returns the leader of a group. If several claim to lead, the highest term wins.
    pub(crate) async fn leader(&self, group: Service) -> Option<(Replica, GroupInfo)> {
        let all = self.replicas(group).await.into_iter();
        all.filter(|(_, info)| info.leader == Some(info.raft_id)).max_by_key(|(_, info)| info.term)
    }
}

/// A call goes to the group that an id in it names, or else to group 0.
impl OmService for Registry {
    fn handle(&self, request: OmRequest) -> BoxFuture<'_, Result<OmReply, CallError>> {
        Box::pin(async move {
            let group = if let Route::Group(id) = request.route() { id } else { OmGroupId::FIRST };
            self.send(group, request).await
        })
    }
}

impl ScmService for Registry {
    fn handle(&self, request: ScmRequest) -> BoxFuture<'_, Result<ScmReply, Failure>> {
        Box::pin(async move {
            let (leader, _) = self.leader(Service::Scm).await.ok_or_else(no_leader)?;
            let ReplicaService::Scm(scm) = leader.service.clone() else {
                unreachable!("it leads SCM")
            };
            leader.run(async move { scm.handle(request).await }).await?
        })
    }
}
