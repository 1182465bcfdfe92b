//! The simulator's hooks in each node: shorter limits, and taps on the calls between roles.
//!
//! The taps record what no client sees. They also delay calls of gateways, and make commands of SCM
//! stale.
//!
//! Not here: what follows from the records (`audit`, `coding_log`, `stale_commands`).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use consensus::ReplicaConfig;
use datanode::{Datanode, DatanodeConfig};
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use gateway::GatewayConfig;
use meta::OmConfig;
use node::hooks::{DatanodeLinks, Hooks};
use parking_lot::Mutex;
use platform::task::Spawner;
use rpc::service::{CallError, ChunkStream, DatanodeService, OmService, ReplicaStream, ScmService};
use scm::ScmConfig;
use tokio::time::{Instant, sleep};
use wire::cluster::upgrade::FeatureLevel;
use wire::ids::{BlockId, OmGroupId, SessionId};
use wire::names::KeyName;
use wire::om::{OmReply, OmRequest};
use wire::scm::{DatanodeAction, DatanodeCommand, ScmReply, ScmRequest};
use wire::status::Failure;
use wire::storage::block::DatanodeAddress;
use wire::storage::chunk::ChunkRun;
use wire::storage::datanode::{
    BlockReceipt, FetchReplica, FetchScope, ReadBlock, ReplicaPiece, WriteBlock,
};
use wire::storage::health::{DiskFigures, ProbedDisks};

use crate::coding_log::CodingLog;
use crate::registry::{Registry, Replica, ReplicaService};
use crate::shape::{DiskSlot, NodeIndex, NodeSettings};
use crate::stale_commands::StaleCommands;

/// Size in bytes of each cache, and of a replica's reserve, which must not be smaller.
pub(crate) const CACHE_BYTES: u64 = 4 << 20;
/// Size of the first segments of a log in bytes. In runs with larger segments, they grow.
const FIRST_SEGMENT_BYTES: u64 = 64 << 10;

/// What the taps of all nodes have seen.
#[derive(Default)]
pub(crate) struct CallLog {
    pub(crate) registry: Registry,
    pub(crate) coding: CodingLog,
    pub(crate) stale_commands: StaleCommands,
    /// The disks that have acknowledged each block.
    pub(crate) receipts: Mutex<BTreeMap<BlockId, BTreeSet<DiskSlot>>>,
    /// The blocks that a gateway has last tried to commit under each key.
    pub(crate) blocks_of_keys: Mutex<BTreeMap<String, Vec<BlockId>>>,
    /// How long a gateway loses in its next request for a key: after its look-up, or before its
    /// commit.
    pub(crate) holds: Mutex<BTreeMap<(NodeIndex, String), Duration>>,
    /// How late secondary OM groups get the answers of group 0, by the name of the call.
    pub(crate) late_answers: Mutex<BTreeMap<&'static str, Duration>>,
    /// The sessions that gateways have opened.
    pub(crate) sessions: Mutex<Vec<SessionId>>,
    /// Until when datanodes tell random figures of their health.
    pub(crate) wrong_health_until: Mutex<Option<Instant>>,
    /// When the last look-up began that returned each block.
    lookups: Mutex<BTreeMap<BlockId, Instant>>,
    violations: Mutex<Vec<String>>,
}

impl CallLog {
    /// Returns whether a disk has told a writer that it has a block.
    pub(crate) fn has_receipt(&self, block: BlockId, disk: DiskSlot) -> bool {
        self.receipts.lock().get(&block).is_some_and(|disks| disks.contains(&disk))
    }

    fn is_health_wrong(&self) -> bool {
        self.wrong_health_until.lock().is_some_and(|until| Instant::now() < until)
    }

    /// Replaces the figures of a disk by random ones, if that is due.
    fn falsify(&self, figures: &mut DiskFigures) {
        if self.is_health_wrong() {
            let [overdue, rate, state] = wire::random::array().map(u64::from);
            *figures = DiskFigures {
                overdue_ms: overdue.saturating_sub(128) * 40,
                rate: 1 << (rate % 30),
                has_slowed: state % 4 == 0,
                is_failing: state % 16 == 1,
                is_gone: figures.is_gone,
            };
        }
    }

    /// Delays a call while health is wrong, because only callers that wait ask for it.
    async fn delay(&self) {
        if self.is_health_wrong() {
            sleep(Duration::from_millis(wire::random::u64() % 700)).await;
        }
    }

    /// Returns what the taps have found wrong since the last call.
    pub(crate) fn take_violations(&self) -> Vec<String> {
        let own = std::mem::take(&mut *self.violations.lock());
        [own, self.coding.take_violations(), self.stale_commands.take_violations()].concat()
    }
}

/// The hooks of one node.
#[derive(Clone)]
pub(crate) struct NodeHooks {
    pub(crate) node: NodeIndex,
    pub(crate) settings: NodeSettings,
    pub(crate) log: Arc<CallLog>,
}

impl fmt::Debug for NodeHooks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeHooks({})", self.node)
    }
}

impl NodeHooks {
    fn disk_of(&self, dir: &Path) -> DiskSlot {
        DiskSlot::of(self.node, dir).expect("all directories lie on disks").0
    }

    fn configure_replica(&self, config: &mut ReplicaConfig) {
        config.log_keep_bytes = Some(self.settings.log_keep_bytes);
        config.reserve_bytes = Some(CACHE_BYTES);
        // A replica with peers begins with whole segments, because it must take its leader's batches.
        config.log_first_segment_bytes.get_or_insert(FIRST_SEGMENT_BYTES);
        if self.settings.is_old {
            config.first_level = FeatureLevel::V0_4;
        }
    }

    fn add_replica(&self, dir: &Path, service: ReplicaService) {
        let (disk, spawner) = (self.disk_of(dir), Spawner::current());
        self.log.registry.add_replica(Replica { disk, service, spawner });
    }
}

impl Hooks for NodeHooks {
    fn configure_om(&self, config: &mut OmConfig) {
        let first_level = config.replica.first_level;
        self.configure_replica(&mut config.replica);
        if let Some(om) = &mut config.first_group {
            // No old program has founded a secondary group.
            config.replica.first_level = first_level;
            *om = Arc::new(FirstGroupTap { log: self.log.clone(), om: om.clone() });
        }
        config.session_silence_ms = self.settings.session_silence_ms;
        config.reconciliation_interval_ms = self.settings.check_period_ms;
    }

    fn configure_scm(&self, config: &mut ScmConfig) {
        self.configure_replica(&mut config.replica);
        config.cache_bytes = CACHE_BYTES as usize;
    }

    fn configure_datanode(&self, config: &mut DatanodeConfig) {
        config.index_cache_bytes = CACHE_BYTES as usize;
    }

    fn configure_gateway(&self, config: &mut GatewayConfig, om: &mut Arc<dyn OmService>) {
        config.writer.coded_bytes_min = self.settings.coded_body_bytes_min;
        config.writer.commit_blocks_max = self.settings.commit_blocks_max;
        config.block_bytes = self.settings.block_bytes;
        config.slow_upload_bytes = 2 * self.settings.body_memory_bytes as usize;
        *om = Arc::new(GatewayTap { hooks: self.clone(), om: om.clone() });
    }

    fn opened_om(&self, dir: &Path, group: OmGroupId, om: Arc<dyn OmService>) {
        self.add_replica(dir, ReplicaService::Om(group, om));
    }

    fn opened_scm(&self, dir: &Path, scm: Arc<dyn ScmService>) {
        self.add_replica(dir, ReplicaService::Scm(scm));
    }

    fn opened_datanode(&self, dir: &Path, datanode: &Datanode, links: &mut DatanodeLinks) {
        let (hooks, disk) = (self.clone(), self.disk_of(dir));
        self.log.registry.add_datanode(disk, datanode.clone());

        let tap = move |inner, is_own| -> Arc<dyn DatanodeService> {
            Arc::new(DatanodeTap { log: hooks.log.clone(), disk, inner, is_own })
        };
        let own = links.service.clone();
        links.service = tap(Box::new(move || Ok(own.clone())), true);
        links.scm = Arc::new(ScmTap { hooks: self.clone(), disk, scm: links.scm.clone() });
        let peers = links.peers.clone();
        let connect = move |address: &DatanodeAddress| {
            let (peers, address) = (peers.clone(), address.clone());
            Ok(tap(Box::new(move || peers.get(&address)), false))
        };
        links.peers = Arc::new(links.peers.with_connector(Box::new(connect)));
    }
}

/// A secondary OM group's client of group 0.
struct FirstGroupTap {
    log: Arc<CallLog>,
    om: Arc<dyn OmService>,
}

impl OmService for FirstGroupTap {
    fn handle(&self, request: OmRequest) -> BoxFuture<'_, Result<OmReply, CallError>> {
        Box::pin(async move {
            let delay = self.log.late_answers.lock().get(request.name()).copied();
            let outcome = self.om.handle(request).await;
            if let Some(delay) = delay {
                sleep(delay).await;
            }
            outcome
        })
    }
}

/// A gateway's client of OM.
struct GatewayTap {
    hooks: NodeHooks,
    om: Arc<dyn OmService>,
}

impl GatewayTap {
    async fn hold(&self, key: &KeyName) {
        let hold = self.hooks.log.holds.lock().remove(&(self.hooks.node, key.as_str().to_owned()));
        if let Some(hold) = hold {
            sleep(hold).await;
        }
    }
}

impl OmService for GatewayTap {
    fn handle(&self, request: OmRequest) -> BoxFuture<'_, Result<OmReply, CallError>> {
        Box::pin(async move {
            let (log, begun) = (&self.hooks.log, Instant::now());
            let (mut committed, mut looked_up) = (Vec::new(), None);
            match &request {
                OmRequest::CommitKey(commit) => {
                    committed.clone_from(&commit.blocks);
                    let blocks = commit.blocks.iter().map(|entry| entry.block).collect();
                    log.blocks_of_keys.lock().insert(commit.key.as_str().to_owned(), blocks);
                    self.hold(&commit.key).await;
                }
                OmRequest::CommitPart(commit) => committed.clone_from(&commit.blocks),
                OmRequest::LookupKey(lookup) => looked_up = Some(lookup.key.clone()),
                _ => {}
            }

            let reply = self.om.handle(request).await?;
            log.coding.record_commit(&committed);
            if let OmReply::OpenSession(session) | OmReply::OpenGroupSession(session) = &reply {
                log.sessions.lock().push(*session);
            }
            if let (OmReply::LookupKey(found), Some(key)) = (&reply, looked_up)
                && let Some(layout) = &found.layout
            {
                log.lookups.lock().extend(layout.entries.iter().map(|entry| (entry.block, begun)));
                self.hold(&key).await;
            }
            Ok(reply)
        })
    }
}

/// A datanode's client of SCM.
struct ScmTap {
    hooks: NodeHooks,
    disk: DiskSlot,
    scm: Arc<dyn ScmService>,
}

impl ScmTap {
    /// Checks that no block is deleted that a reader may still need.
    fn check_grace(&self, commands: &[DatanodeCommand]) {
        let log = &self.hooks.log;
        for command in commands {
            let DatanodeAction::DeleteBlocks { blocks, .. } = &command.action else { continue };
            let container = log.coding.origin_of(command.container);
            for block in blocks.iter().map(|local| BlockId { container, local: *local }) {
                let age = log.lookups.lock().get(&block).map(Instant::elapsed);
                if let Some(age) = age.filter(|age| *age < self.hooks.settings.readable()) {
                    log.violations
                        .lock()
                        .push(format!("{block} is deleted {age:?} after a look-up"));
                }
            }
        }
    }
}

impl ScmService for ScmTap {
    fn handle(&self, mut request: ScmRequest) -> BoxFuture<'_, Result<ScmReply, Failure>> {
        Box::pin(async move {
            let log = &self.hooks.log;
            if let ScmRequest::Heartbeat(heartbeat) = &mut request {
                heartbeat.disks.iter_mut().for_each(|disk| log.falsify(&mut disk.figures));
            }
            let reports = match &request {
                ScmRequest::Heartbeat(heartbeat) => heartbeat.replicas.clone(),
                ScmRequest::RegisterDatanode(register) => register.replicas.clone(),
                ScmRequest::BlocksReadBack(response) => {
                    log.stale_commands.record_read_back(self.disk, response);
                    Vec::new()
                }
                _ => Vec::new(),
            };

            let mut reply = self.scm.handle(request).await?;
            let commands = match &mut reply {
                ScmReply::Heartbeat(heartbeat) => &mut heartbeat.commands,
                ScmReply::RegisterDatanode(registered) => &mut registered.commands,
                _ => &mut Vec::new(),
            };
            log.coding.record_heartbeat(self.disk, &reports, commands);
            self.check_grace(commands);
            log.stale_commands.pass(self.disk, &reports, commands);
            Ok(reply)
        })
    }
}

/// The datanode on a disk as others call it, or another one as that datanode calls it.
struct DatanodeTap {
    log: Arc<CallLog>,
    disk: DiskSlot,
    /// Finds the datanode for each call, because one whose disk has returned is a new one.
    inner: Box<dyn Fn() -> Result<Arc<dyn DatanodeService>, Failure> + Send + Sync>,
    is_own: bool,
}

impl DatanodeTap {
    /// Records a write and its outcome.
    async fn record_write(
        &self,
        WriteBlock { block, shard, .. }: WriteBlock,
        write: impl Future<Output = Result<BlockReceipt, Failure>>,
    ) -> Result<BlockReceipt, Failure> {
        shard.inspect(|shard| self.log.coding.record_piece(block, *shard, false));
        self.log.delay().await;
        let receipt = write.await?;
        shard.inspect(|shard| self.log.coding.record_piece(block, *shard, true));
        self.log.receipts.lock().entry(block).or_default().insert(self.disk);
        Ok(receipt)
    }
}

impl DatanodeService for DatanodeTap {
    fn write_block(
        &self,
        request: WriteBlock,
        body: ChunkStream,
    ) -> BoxFuture<'_, Result<BlockReceipt, Failure>> {
        Box::pin(async move {
            self.record_write(request.clone(), (self.inner)()?.write_block(request, body)).await
        })
    }

    fn write_small_block(
        &self,
        request: WriteBlock,
        body: ChunkRun,
    ) -> BoxFuture<'_, Result<BlockReceipt, Failure>> {
        Box::pin(async move {
            self.record_write(request.clone(), (self.inner)()?.write_small_block(request, body))
                .await
        })
    }

    fn read_block(&self, request: ReadBlock) -> BoxFuture<'_, Result<ChunkStream, Failure>> {
        Box::pin(async move {
            self.log.delay().await;
            (self.inner)()?.read_block(request).await
        })
    }

    fn probe(&self) -> BoxFuture<'_, Result<ProbedDisks, Failure>> {
        Box::pin(async move {
            let mut disks = (self.inner)()?.probe().await?;
            disks.iter_mut().for_each(|(_, figures)| self.log.falsify(figures));
            Ok(disks)
        })
    }

    fn fetch_replica(
        &self,
        request: FetchReplica,
    ) -> BoxFuture<'_, Result<ReplicaStream, Failure>> {
        Box::pin(async move {
            if self.is_own {
                return (self.inner)()?.fetch_replica(request).await;
            }
            let (coding, container) = (&self.log.coding, request.container);
            let is_build = coding.is_build_token(self.disk, &request.token);
            if let FetchScope::Block { local, .. } = request.scope
                && !is_build
            {
                let block = BlockId { container, local };
                self.log.stale_commands.record_repair(
                    self.disk,
                    block,
                    !self.log.has_receipt(block, self.disk),
                );
            }

            let pieces = (self.inner)()?.fetch_replica(request).await?;
            if !(is_build && wire::planted::shards_from_om_list()) {
                return Ok(pieces);
            }
            // A datanode cannot ask OM, so this planted bug gives it OM's list here.
            let committed = coding.committed_in(coding.origin_of(container));
            Ok(Box::pin(pieces.map(move |mut piece| {
                if let Ok(ReplicaPiece::SkippedBlocks(ids)) = &mut piece {
                    ids.retain(|local| committed.contains(local));
                }
                piece
            })))
        })
    }
}
