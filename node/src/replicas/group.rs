//! Routes calls and Raft messages to this process's replicas of one Raft group (of OM or SCM).
//!
//! A node with several disks can host several replicas of a group. They exchange Raft messages in
//! memory, and other nodes see them as a single service and a single peer address.
//!
//! On such a node, each replica runs in a bulkhead (its own threads), so that a hanging disk cannot
//! block callers. When the disk is taken out of service, the bulkhead is stopped. The replica then
//! sends and receives nothing, and its pending calls fail with the status `Unknown`, which means
//! that they may have taken effect. If the leader's disk hangs, its pending calls also fail with
//! `Unknown` as soon as another local replica is elected.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use consensus::Leadership;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use parking_lot::{Mutex, RwLock};
use platform::bulkhead::Bulkhead;
use platform::database::scan::ScanSpeed;
use platform::{task, watch};
use rpc::peers::HttpPeers;
use rpc::service::{CallError, OmService, ScmService, call_om, call_scm};
use tokio::time::timeout;
use wire::cluster::group::{GetGroup, GroupInfo, Member, MembershipChange};
use wire::cluster::peer::{Lane, PeerEndpoint, PeerTransport, SnapshotStream};
use wire::cluster::recovery::LogOutline;
use wire::cluster::upgrade::FeatureLevel;
use wire::host::HostPort;
use wire::om::{FOUNDING_RAFT_IDS, OmReply, OmRequest};
use wire::scm::{ScmReply, ScmRequest};
use wire::status::{Failure, Status};

use crate::cluster::address_refresh::node_of;
use crate::config::Group;
use crate::disks::disk::{CLOSE_TIMEOUT, Disk};
use crate::identity::NodeIdentity;

/// How long to wait for a replica's reply after it has transferred its leadership. It replies only
/// after it hears from the new leader, and its disk may hang in the meantime.
const TRANSFER_REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a replica or a leader may take for a call.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a replica may take to summarize its log.
const OUTLINE_TIMEOUT: Duration = Duration::from_secs(3);

/// The stop reason of a replica whose directory has no identity file.
pub(crate) const INCOMPLETE: &str = "its directory is incomplete";
/// The stop reason of a replica that predates the last recovery.
pub(crate) const RETIRED: &str = "it is from before the last recovery";

/// How a call depends on the leader.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CallKind {
    /// Only the leader handles it.
    Leader,
    /// Any replica handles it.
    AnyReplica,
    /// It changes the leader, and the old one responds afterwards.
    Transfer,
}

/// An open replica of either group.
#[derive(Clone)]
pub(crate) enum Service {
    Om(Arc<meta::Om>),
    Scm(Arc<scm::Scm>),
}

/// A replica on one disk. It may still be opening, or have stopped.
pub(crate) struct Replica {
    pub(crate) member: Member,
    pub(crate) disk: Arc<Disk>,
    pub(crate) dir: PathBuf,
    pub(crate) bulkhead: Arc<Bulkhead>,
    open: OnceLock<OpenReplica>,
}

struct OpenReplica {
    service: Service,
    endpoint: Arc<dyn PeerEndpoint>,
    leadership: watch::Receiver<Leadership>,
}

/// The local replicas of one group, including learners and stopped replicas.
pub(crate) struct Voters {
    pub(crate) group: Group,
    /// The network to the other nodes of a cluster.
    pub(crate) peers: Option<Arc<HttpPeers>>,
    /// Resolves the addresses of other nodes.
    identity: Option<Arc<NodeIdentity>>,
    /// By raft id.
    replicas: RwLock<BTreeMap<u64, Arc<Replica>>>,
    leader: watch::Sender<Option<Arc<Replica>>>,
    /// Whether lease requests are passed to SCM. They wait until startup has waited for the
    /// datanodes, or SCM would open containers on only some of them.
    pub(crate) grants_leases: watch::Sender<bool>,
    /// The lowest raft id that may serve requests. It is `u64::MAX` for an added group until the
    /// group is known to be founded.
    pub(crate) serves_from: AtomicU64,
    /// The raft id and feature level with which group 0 has permitted this node to found the group.
    pub(crate) permit: Mutex<Option<(u64, FeatureLevel)>>,
    /// The leader's last known address. Without this hint, callers could not find a group that has
    /// moved off all the nodes that they know.
    leader_hint: Mutex<Option<HostPort>>,
}

impl Replica {
    /// Returns whether it is open and has not stopped.
    pub(crate) fn is_running(&self) -> bool {
        self.running().is_some()
    }

    /// Returns whether its directory was never completed, or has lost its identity.
    pub(crate) fn is_incomplete(&self) -> bool {
        self.bulkhead.stop_reason().is_some_and(|why| why == INCOMPLETE)
    }

    /// Returns whether it is from before the last recovery.
    pub(crate) fn is_retired(&self) -> bool {
        self.bulkhead.stop_reason().is_some_and(|why| why == RETIRED)
    }

    /// Returns this replica's view of the group, if it is running.
    pub(crate) fn info(&self) -> Option<GroupInfo> {
        Some(match &self.running()?.service {
            Service::Om(om) => om.group_info(),
            Service::Scm(scm) => scm.group_info(),
        })
    }

    /// Summarizes this replica's history, if it is running.
    async fn outline(&self) -> Option<LogOutline> {
        match &self.running()?.service {
            Service::Om(om) => om.outline().await,
            Service::Scm(scm) => scm.outline().await,
        }
    }

    fn running(&self) -> Option<&OpenReplica> {
        self.open.get().filter(|_| !self.bulkhead.is_stopped())
    }

    /// Reads the snapshot on this replica's threads, so that a disk fault affects no other replica.
    fn isolate(&self, snapshot: SnapshotStream) -> SnapshotStream {
        self.bulkhead.clone().run_stream(snapshot, self.stopped())
    }

    fn stopped(&self) -> Failure {
        Failure::new(Status::Retry, format!("the replica on {} has stopped", self.member.node))
    }

    /// Shuts the replica down cleanly, or times out if its disk hangs.
    pub(crate) async fn close(self: &Arc<Self>) {
        let service = self.open.get().map(|open| open.service.clone());
        let shutdown = async move {
            match service {
                Some(Service::Om(om)) => om.shutdown().await,
                Some(Service::Scm(scm)) => scm.shutdown().await,
                None => {}
            }
        };

        let has_failed = self.bulkhead.is_stopped();
        let limit = if has_failed { Duration::from_secs(1) } else { CLOSE_TIMEOUT };
        self.bulkhead.close(limit, shutdown).await;
        if has_failed {
            // Closing its files could write to them, or wait for a disk that hangs.
            self.disk.fence.keep_until_released(self.clone());
        }
    }
}

impl Voters {
    pub(crate) fn new(
        group: Group,
        peers: Option<Arc<HttpPeers>>,
        identity: Option<Arc<NodeIdentity>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            group,
            peers,
            identity,
            replicas: RwLock::default(),
            leader: watch::Sender::new(None),
            grants_leases: watch::Sender::new(false),
            serves_from: AtomicU64::new(group.added().map_or(0, |_| u64::MAX)),
            permit: Mutex::default(),
            leader_hint: Mutex::default(),
        })
    }

    pub(crate) fn all(&self) -> BTreeMap<u64, Arc<Replica>> {
        self.replicas.read().clone()
    }

    /// Returns whether this process has no replica of the group, not even a stopped one.
    pub(crate) fn is_empty(&self) -> bool {
        self.all().is_empty()
    }

    /// Adds a replica that is not open yet.
    pub(crate) fn add(
        &self,
        member: Member,
        disk: &Arc<Disk>,
        dir: PathBuf,
    ) -> anyhow::Result<Arc<Replica>> {
        // OM's threads serve all reads of the namespace.
        let threads = if self.group == Group::Scm { 2 } else { task::cores() };
        let replica = Arc::new(Replica {
            member,
            dir,
            disk: disk.clone(),
            bulkhead: disk.start_bulkhead(self.group.name(), threads)?.into(),
            open: OnceLock::new(),
        });
        self.replicas.write().insert(replica.member.raft_id, replica.clone());
        Ok(replica)
    }

    /// Removes a replica, unless it was opened again meanwhile.
    pub(crate) fn remove(&self, replica: &Arc<Replica>) {
        self.replicas.write().retain(|_, other| !Arc::ptr_eq(other, replica));
        self.find_leader();
    }

    /// Returns the network as the replica with this raft id uses it.
    pub(crate) fn transport(self: &Arc<Self>, raft_id: u64) -> Arc<dyn PeerTransport> {
        Arc::new(ReplicaTransport { voters: Arc::downgrade(self), from: raft_id })
    }

    /// Starts routing to an opened replica, and tracks its leadership until it stops.
    pub(crate) fn serve(self: Arc<Self>, replica: Arc<Replica>, service: Service) {
        let (endpoint, mut leadership) = match &service {
            Service::Om(om) => (om.peer_endpoint(), om.leadership()),
            Service::Scm(scm) => (scm.peer_endpoint(), scm.leadership()),
        };
        replica.open.get_or_init(|| OpenReplica {
            service,
            endpoint,
            leadership: leadership.clone(),
        });
        self.find_leader();

        task::spawn(async move {
            let follow = async {
                while leadership.changed().await.is_ok() {
                    self.find_leader();
                }
            };
            tokio::select! {
                biased;
                () = follow => {}
                () = replica.bulkhead.stopped() => {}
            }
            self.find_leader();
        });
    }

    /// Publishes the local leader with the highest term. A replica on a hanging disk may still
    /// consider itself the leader of an older term.
    fn find_leader(&self) {
        self.leader.send_if_modified(|known| {
            let term_of = |replica: &Arc<Replica>| {
                let leadership = *replica.running()?.leadership.borrow();
                leadership.is_leading.then(|| (leadership.term, replica.clone()))
            };
            let leaders = self.all().into_values().filter_map(|replica| term_of(&replica));
            let leader = leaders.max_by_key(|(term, _)| *term).map(|(_, replica)| replica);

            let raft_id = |of: &Option<Arc<Replica>>| of.as_ref().map(|of| of.member.raft_id);
            raft_id(&std::mem::replace(known, leader)) != raft_id(known)
        });
    }

    /// Records where the leader is, for the time when no replica runs here.
    pub(crate) fn observe_leader(&self, group: &GroupInfo) {
        if let Some(leader) = group.members.iter().find(|info| info.is_leader) {
            *self.leader_hint.lock() = Some(leader.member.address.clone());
        }
    }

    /// Returns the group as its leader sees it, or as another replica does if none leads here.
    pub(crate) async fn info(&self) -> anyhow::Result<GroupInfo> {
        Ok(match self.group {
            Group::Om(_) => timeout(CALL_TIMEOUT, call_om(self, GetGroup {})).await??,
            Group::Scm => timeout(CALL_TIMEOUT, call_scm(self, GetGroup {})).await??,
        })
    }

    /// Returns the outlines of the replicas that respond in time.
    pub(crate) async fn outlines(&self) -> Vec<LogOutline> {
        let ask =
            |it: Arc<Replica>| async move { timeout(OUTLINE_TIMEOUT, it.outline()).await.ok()? };
        join_all(self.all().into_values().map(ask)).await.into_iter().flatten().collect()
    }

    /// Returns whether a replica leads.
    pub(crate) fn has_leader(&self) -> bool {
        self.leader.borrow().is_some()
    }

    /// Resolves when a replica leads.
    pub(crate) async fn wait_for_leader(&self) {
        // This fails only if the sender was dropped, and `self` holds it.
        let _ = self.leader.subscribe().wait_for(Option::is_some).await;
    }

    /// Returns the local leader, or else any running replica if `or_any` is set. The replica in a
    /// node's only directory is returned even if it is a follower.
    fn choose(&self, or_any: bool) -> Option<(Arc<Replica>, Service)> {
        let fits = |at: &&Arc<Replica>| (or_any || at.bulkhead.is_inline()) && at.is_running();
        let any = || self.replicas.read().values().find(fits).cloned();
        let leader = self.leader.borrow().clone();
        let replica = leader.or_else(any)?;
        let service = replica.running()?.service.clone();
        Some((replica, service))
    }

    /// Returns the replica with this raft id and its endpoint, if it runs.
    fn endpoint(
        &self,
        raft_id: Option<u64>,
    ) -> Result<(Arc<Replica>, Arc<dyn PeerEndpoint>), Failure> {
        let replica = raft_id.and_then(|raft_id| self.replicas.read().get(&raft_id).cloned());
        let found = replica.and_then(|at| Some((at.clone(), at.running()?.endpoint.clone())));
        found.ok_or_else(|| Failure::new(Status::Retry, "the replica does not run on this node"))
    }

    /// Returns the bytes of a backup, from the leader if it is here.
    pub(crate) fn backup(&self, speed: ScanSpeed) -> Option<SnapshotStream> {
        let (replica, service) = self.choose(true)?;
        Some(replica.isolate(match service {
            Service::Om(om) => om.backup(speed),
            Service::Scm(scm) => scm.backup(speed),
        }))
    }

    /// Returns the replica that should handle a call, and its service.
    fn choose_for(&self, kind: CallKind) -> Result<(Arc<Replica>, Service), Failure> {
        // In a cluster, a follower tells the caller which node leads.
        self.choose(kind == CallKind::AnyReplica || self.peers.is_some()).ok_or_else(|| {
            let name = self.group.name();
            let message = match self.is_empty() {
                true => format!("this node has no replica of {name}"),
                false => format!("{name} is starting on this node, or too few of its disks work"),
            };
            let leader = self.leader_hint.lock().clone();
            let status = if leader.is_some() { Status::NotLeader } else { Status::Retry };
            Failure { leader, ..Failure::new(status, message) }
        })
    }

    /// Runs a call in a replica's bulkhead. Fails with `Unknown` if the replica stops or the local
    /// leader changes.
    async fn isolate_call<T: Send + 'static>(
        &self,
        kind: CallKind,
        replica: &Arc<Replica>,
        call: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, Failure> {
        let mut leader = self.leader.subscribe();
        let is_replaced = leader.borrow().as_ref().is_some_and(|now| !Arc::ptr_eq(now, replica));
        let abandoned = async {
            if !is_replaced {
                let _ = leader.changed().await;
            }
            if kind == CallKind::Transfer {
                tokio::time::sleep(TRANSFER_REPLY_TIMEOUT).await;
            }
        };
        let outcome = tokio::select! {
            biased;
            outcome = replica.bulkhead.run(call) => outcome,
            () = abandoned => None,
        };
        let name = self.group.name();
        outcome
            .ok_or_else(|| Failure::new(Status::Unknown, format!("{name} has changed its leader")))
    }

    pub(crate) async fn close(&self) {
        join_all(self.all().values().map(Replica::close)).await;
    }
}

/// Adds a remaining member as the leader hint to the `NotLeader` error of a removed replica, which
/// no longer hears from any leader.
fn with_hint(mut error: CallError, om: &meta::Om) -> CallError {
    if let CallError::Failed(Failure { status: Status::NotLeader, leader: hint @ None, .. }) =
        &mut error
    {
        let GroupInfo { raft_id, members, .. } = om.group_info();
        let is_removed = members.iter().all(|info| info.member.raft_id != raft_id);
        let newest = members.last().filter(|info| is_removed && !info.member.has_no_address());
        *hint = newest.map(|info| info.member.address.clone());
    }
    error
}

/// Returns whether a replica may handle this call before its group is founded. Other calls are
/// rejected, because a replica of an abandoned attempt would report that the group has no buckets
/// and no blocks.
fn is_for_founding(request: &OmRequest, raft_id: u64) -> bool {
    match request {
        OmRequest::MembershipChange(MembershipChange::AddLearner(new)) => {
            new.raft_id / FOUNDING_RAFT_IDS == raft_id / FOUNDING_RAFT_IDS
        }
        OmRequest::MembershipChange(_)
        | OmRequest::GetGroup(_)
        | OmRequest::GetFeatureLevel(_)
        | OmRequest::ProbeOmGroup(_)
        | OmRequest::GetLifecyclePaused(_)
        | OmRequest::TransferLeadership(_) => true,
        _ => false,
    }
}

impl OmService for Voters {
    fn handle(&self, request: OmRequest) -> BoxFuture<'_, Result<OmReply, CallError>> {
        Box::pin(async move {
            let kind = match request {
                OmRequest::GetGroup(_) => CallKind::AnyReplica,
                OmRequest::TransferLeadership(_) => CallKind::Transfer,
                _ => CallKind::Leader,
            };
            let (replica, Service::Om(om)) = self.choose_for(kind)? else {
                unreachable!("calls of OM go to its own voters")
            };
            let raft_id = replica.member.raft_id;
            if raft_id < self.serves_from.load(Ordering::Relaxed)
                && !is_for_founding(&request, raft_id)
            {
                let message = format!("{} has not started yet", self.group.name());
                return Err(Failure::new(Status::Retry, message).into());
            }

            // An inline replica is the only local one, so there is no other to fail over to.
            if replica.bulkhead.is_inline() {
                return om.handle(request).await.map_err(|error| with_hint(error, &om));
            }
            let call =
                async move { om.handle(request).await.map_err(|error| with_hint(error, &om)) };
            Box::pin(self.isolate_call(kind, &replica, call)).await?
        })
    }
}

impl ScmService for Voters {
    fn handle(&self, request: ScmRequest) -> BoxFuture<'_, Result<ScmReply, Failure>> {
        Box::pin(async move {
            if matches!(request.bare(), ScmRequest::GrantLease(_)) {
                // This fails only if the sender was dropped, and `self` holds it.
                let _ = self.grants_leases.subscribe().wait_for(|grants| *grants).await;
            }

            let kind = match request {
                ScmRequest::GetGroup(_) => CallKind::AnyReplica,
                ScmRequest::TransferLeadership(_) => CallKind::Transfer,
                _ => CallKind::Leader,
            };
            let (replica, Service::Scm(scm)) = self.choose_for(kind)? else {
                unreachable!("calls of SCM go to its own voters")
            };
            if replica.bulkhead.is_inline() {
                return scm.handle(request).await;
            }
            self.isolate_call(kind, &replica, async move { scm.handle(request).await }).await?
        })
    }
}

impl PeerEndpoint for Voters {
    fn group(&self) -> &str {
        self.group.name()
    }

    fn level(&self) -> FeatureLevel {
        let replicas = self.replicas.read();
        let running = replicas.values().filter_map(|replica| replica.running());
        running.map(|open| open.endpoint.level()).max().unwrap_or_default()
    }

    fn receive(&self, batch: Bytes) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async move {
            self.endpoint(consensus::receiver_of_batch(&batch))?.1.receive(batch).await
        })
    }

    fn receive_snapshot(
        &self,
        head: Bytes,
        body: SnapshotStream,
    ) -> BoxFuture<'_, Result<(), Failure>> {
        Box::pin(async move {
            let (replica, endpoint) = self.endpoint(consensus::receiver_of_snapshot(&head))?;
            let receive = async move { endpoint.receive_snapshot(head, body).await };
            replica.bulkhead.run(receive).await.unwrap_or_else(|| Err(replica.stopped()))
        })
    }
}

/// Carries one replica's packets to the others: in memory, or over the network to another node.
struct ReplicaTransport {
    voters: Weak<Voters>,
    from: u64,
}

impl ReplicaTransport {
    /// Returns the group and the sender, unless that has stopped.
    fn sender(&self) -> Option<(Arc<Voters>, Arc<Replica>)> {
        let voters = self.voters.upgrade()?;
        let sender = voters.replicas.read().get(&self.from).cloned()?;
        (!sender.bulkhead.is_stopped()).then_some((voters, sender))
    }
}

impl Voters {
    /// Returns the network, if the member is on another node.
    fn peers_for(&self, to: &Member, from: &Member) -> Option<&HttpPeers> {
        let is_elsewhere = || {
            to.address != from.address
                && !to.has_no_address()
                && !self.replicas.read().contains_key(&to.raft_id)
        };
        self.peers.as_deref().filter(|_| is_elsewhere())
    }
}

impl PeerTransport for ReplicaTransport {
    fn send(&self, group: &str, to: &Member, lane: Lane, batch: Bytes) {
        let Some((voters, sender)) = self.sender() else { return };
        if let Some(peers) = voters.peers_for(to, &sender.member) {
            peers.send(group, to, lane, batch);
        } else if let Ok((_, endpoint)) = voters.endpoint(Some(to.raft_id)) {
            // The endpoint never waits. It queues Raft's messages, but handles the questions and
            // answers that confirm a read during this call. A dropped batch is retransmitted.
            drop(endpoint.receive(batch).now_or_never());
        }
    }

    fn locate(&self, member: &Member) -> Option<HostPort> {
        let (voters, sender) = self.sender()?;
        let node = node_of(&member.node);
        let is_remote = !node.is_empty() && !sender.member.is_on(node);
        voters.identity.as_ref().filter(|_| is_remote)?.address_of(node)
    }

    fn send_snapshot<'a>(
        &'a self,
        group: &'a str,
        to: &'a Member,
        head: Bytes,
        body: SnapshotStream,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            let stopped = || Failure::new(Status::Retry, "the sender has stopped");
            let (voters, sender) = self.sender().ok_or_else(stopped)?;
            let body = sender.isolate(body);
            match voters.peers_for(to, &sender.member) {
                Some(peers) => peers.send_snapshot(group, to, head, body).await,
                None => voters.receive_snapshot(head, body).await,
            }
        })
    }
}
