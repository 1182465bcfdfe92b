//! The machines of a run: how their nodes are configured, start and end.
//!
//! Each machine runs a real [`Node`], and starts it again if it ends by itself, as a service manager
//! does. When a process is killed, its tasks are never polled again and nothing is shut down in order.
//! If the machine lost power, its disks lose what was not synced.
//!
//! Not here: how they join (`joining`), when nodes end (`faults`), what goes wrong with their
//! disks (`disks`).

mod joining;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use admin_api::{ClientKey, Endpoint, ErrorResponse};
use http::{HeaderMap, Method};
use http_client::CertificatePin;
use node::config::{Config, Role, Size, Span};
use node::hooks::SharedHooks;
use node::identity::Credentials;
use node::join::JoinOptions;
use node::recovery::{Recovery, RecoveryOptions};
use node::{Evicted, Node};
use platform::machine::Machine;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use s3_client::{Payload, PayloadMode, S3Client};
use tokio::sync::Notify;
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};
use wire::cluster_key::ClusterKey;
use wire::ids::{ClusterId, NodeId};

use self::joining::JoinState;
use crate::disks::Disks;
use crate::hooks::{CACHE_BYTES, CallLog, NodeHooks};
use crate::network::{Network, address_of};
use crate::registry::Registry;
use crate::seed::{self, millis};
use crate::shape::{DiskSlot, NodeIndex, NodeSettings, OUTSIDE, Shape, name_of_node};
use crate::trace::Trace;

const S3_PORT: u16 = 9000;
const ADMIN_PORT: u16 = 9001;

/// The length of a day in lifecycle rules.
pub(crate) const LIFECYCLE_DAY: Duration = Duration::from_secs(10);
/// Range of the milliseconds until a process that has ended by itself is started again.
const RESTART_DELAY_MS: std::ops::Range<u64> = 100..10_000;
/// How long a shutdown may take.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a client waits for an answer. Longer than any deadline inside the store.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(120);
/// How long the operator waits for an answer.
const OPERATOR_TIMEOUT: Duration = Duration::from_secs(10);

/// Words of the errors with which a node may fail if one of its disks has a fault.
const DISK_TROUBLE: [&str; 4] = ["full", "no space", "I/O", "entity not found"];

/// How a process ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CrashKind {
    /// The process is killed. The page cache survives.
    Killed,
    /// The machine loses power. Each page that was not synced may be lost.
    PowerLost,
}

/// One run of a node's program.
struct Process {
    machine: Machine,
    /// The cluster key, once the node is ready.
    key: RefCell<Option<ClusterKey>>,
    /// Asks it to shut down.
    stop: Notify,
}

/// The store of a run.
pub(crate) struct Cluster {
    pub(crate) shape: Shape,
    pub(crate) network: Network,
    pub(crate) disks: Disks,
    pub(crate) log: Arc<CallLog>,
    /// The machine of the operator and the clients.
    pub(crate) outside: Machine,
    /// Whether the run has lost metadata or set it back. Otherwise no node may ask for a recovery.
    pub(crate) may_need_recovery: Cell<bool>,
    /// The nodes that have asked for one instead of starting.
    pub(crate) refusals: RefCell<BTreeSet<NodeIndex>>,
    /// Whether nodes start with the default of `s3.single_replica_classes`. Otherwise they give
    /// `REDUCED_REDUNDANCY` one replica.
    pub(crate) has_default_classes: Cell<bool>,
    trace: Rc<Trace>,
    rng: RefCell<ChaCha8Rng>,
    processes: RefCell<BTreeMap<NodeIndex, Rc<Process>>>,
    /// The machines that stay switched off until they are released.
    held: RefCell<BTreeSet<NodeIndex>>,
    /// The machines on which the operator has added the roles OM and SCM.
    promoted: RefCell<BTreeSet<NodeIndex>>,
    /// The nodes that have been ready on their present disks.
    established: RefCell<BTreeSet<NodeIndex>>,
    /// The nodes that a key rotation has excluded. They must store the new keys before they serve.
    locked_out: RefCell<BTreeSet<NodeIndex>>,
    /// The id with which each machine's node has last started.
    ids: RefCell<BTreeMap<NodeIndex, NodeId>>,
    /// The machines whose node the operator removes while it runs, and whether it has stopped for that.
    pub(crate) evictions: RefCell<BTreeMap<NodeIndex, bool>>,
    joins: JoinState,
    /// The cluster's id and root's credentials, once a node has started.
    identity: OnceCell<(ClusterId, Credentials)>,
}

/// Returns whether a node says that a disk is full, gives errors, hangs or is missing. Only a node that
/// is joining may fail because it cannot write its keys.
fn blames_disk(error: &anyhow::Error, is_joining: bool) -> bool {
    let text = format!("{error:#}");
    DISK_TROUBLE.iter().any(|words| text.contains(words))
        || (is_joining && text.contains("no storage space"))
}

fn asks_for_recovery(error: &anyhow::Error) -> bool {
    format!("{error:#}").contains("ferrozone recover")
}

impl Cluster {
    /// Sets the machines up, with empty disks. No node runs yet.
    pub(crate) fn new(seed: u64, shape: Shape, trace: Rc<Trace>) -> Rc<Self> {
        let (network, disks) = (Network::new(seed), Disks::new(&shape));
        Rc::new(Self {
            outside: disks.mounts.machine(OUTSIDE, &network),
            held: RefCell::new(shape.late_nodes.clone()),
            shape,
            network,
            disks,
            log: Arc::default(),
            may_need_recovery: Cell::new(false),
            refusals: RefCell::default(),
            has_default_classes: Cell::new(false),
            trace,
            rng: RefCell::new(seed::stream(seed, "machines")),
            processes: RefCell::default(),
            promoted: RefCell::default(),
            established: RefCell::default(),
            locked_out: RefCell::default(),
            ids: RefCell::default(),
            evictions: RefCell::default(),
            joins: JoinState::default(),
            identity: OnceCell::new(),
        })
    }

    /// Returns all machines.
    pub(crate) fn nodes(&self) -> Vec<NodeIndex> {
        self.shape.nodes.keys().copied().collect()
    }

    /// Returns the machines that can have voters of SCM and OM group 0.
    pub(crate) fn metas(&self) -> Vec<NodeIndex> {
        self.shape.with_role(Role::Om).into_iter().chain(self.promoted.borrow().clone()).collect()
    }

    /// Returns the machines with a gateway.
    pub(crate) fn gateways(&self) -> Vec<NodeIndex> {
        self.shape.with_role(Role::Gateway)
    }

    /// Returns the machines with a role whose node is ready.
    pub(crate) fn ready(&self, role: Role) -> Vec<NodeIndex> {
        let mut nodes = self.shape.with_role(role);
        nodes.retain(|node| self.is_ready(*node));
        nodes
    }

    /// Returns whether the node on a machine runs and is ready.
    pub(crate) fn is_ready(&self, node: NodeIndex) -> bool {
        self.process(node).is_some_and(|process| process.key.borrow().is_some())
    }

    /// Returns whether the node on a machine has been ready on its present disks.
    pub(crate) fn is_established(&self, node: NodeIndex) -> bool {
        self.established.borrow().contains(&node)
    }

    /// Returns the id with which the node on a machine has last started.
    pub(crate) fn id_of(&self, node: NodeIndex) -> Option<NodeId> {
        self.ids.borrow().get(&node).copied()
    }

    /// Returns the settings of the nodes.
    pub(crate) fn settings(&self) -> &NodeSettings {
        &self.shape.settings
    }

    /// Returns the replicas and datanodes. It is also a client of OM and of SCM.
    pub(crate) fn registry(&self) -> &Registry {
        &self.log.registry
    }

    /// Returns the machine of a node that runs.
    pub(crate) fn machine(&self, node: NodeIndex) -> Option<Machine> {
        self.process(node).map(|process| process.machine.clone())
    }

    fn process(&self, node: NodeIndex) -> Option<Rc<Process>> {
        self.processes.borrow().get(&node).cloned()
    }

    // Clients.

    /// Returns a new client of a gateway that never retries. By default it signs as the root user.
    /// Its requests must run on [`Self::outside`].
    pub(crate) fn s3(&self, gateway: NodeIndex, key: Option<s3_client::Credentials>) -> S3Client {
        let (_, Credentials { access_key, secret_key }) =
            self.identity.get().expect("a node has run");
        let endpoint = format!("http://{}", address_of(gateway, S3_PORT));
        S3Client::new(s3_client::Config {
            credentials: key.or_else(|| Some(s3_client::Credentials::new(access_key, secret_key))),
            connections: 64,
            payload: if gateway % 2 == 1 { PayloadMode::Unsigned } else { PayloadMode::Signed },
            attempts: 1,
            response_timeout: CLIENT_TIMEOUT,
            ..s3_client::Config::new(endpoint.parse().expect("it is a URL"))
        })
    }

    /// Calls the admin API of any node that is ready.
    pub(crate) async fn admin<E: Endpoint>(
        &self,
        request: E,
    ) -> Result<E::Response, ErrorResponse> {
        let nodes = self.ready(Role::Admin);
        if nodes.is_empty() {
            return Err(ErrorResponse::new("unreachable", "no node is ready"));
        }

        // Like a command on that node, it signs with the node's key.
        let node = seed::pick(&mut self.rng.borrow_mut(), nodes);
        let key = self.process(node).and_then(|it| it.key.borrow().clone()).expect("it is ready");
        let tls = Some(CertificatePin::Any.into_tls(None, None));
        let client = admin_api::Client::new(self.admin_url(node), tls, ClientKey::Cluster(key));
        let call = timeout(OPERATOR_TIMEOUT, self.outside.run(client.call(request)));
        call.await
            .unwrap_or_else(|_| Err(ErrorResponse::new("outcome_unknown", "no answer in time")))
    }

    /// Returns the sum of a counter in the metrics of a healthy node.
    pub(crate) async fn counter(&self, node: NodeIndex, name: &str) -> u64 {
        let tls = Some(CertificatePin::Any.into_tls(None, None));
        let http = S3Client::new(s3_client::Config {
            tls,
            ..s3_client::Config::new(self.admin_url(node))
        });
        let get =
            http.request(Method::GET, ("metrics", ""), &[], HeaderMap::new(), Payload::empty());
        let (_, text) = self.outside.run(get).await.expect("the node is healthy");

        let value = |line: &str| line.strip_prefix(name)?.rsplit(' ').next()?.parse::<u64>().ok();
        String::from_utf8_lossy(&text).lines().filter_map(value).sum()
    }

    fn admin_url(&self, node: NodeIndex) -> http_client::Endpoint {
        let scheme = if self.shape.is_cluster() { "https" } else { "http" };
        format!("{scheme}://{}", address_of(node, ADMIN_PORT)).parse().expect("it is a URL")
    }

    // Processes.

    /// Switches a machine off until [`Self::release`].
    pub(crate) fn hold(&self, node: NodeIndex) {
        self.held.borrow_mut().insert(node);
        self.end(node, CrashKind::PowerLost);
    }

    /// Returns whether a machine is held, or is a late node that has not been released.
    pub(crate) fn is_held(&self, node: NodeIndex) -> bool {
        self.held.borrow().contains(&node)
    }

    /// Starts a node that may be held.
    pub(crate) fn release(self: &Rc<Self>, node: NodeIndex) {
        self.held.borrow_mut().remove(&node);
        self.start(node);
    }

    /// Holds a machine, and replaces its disks with empty ones.
    pub(crate) fn wipe(&self, node: NodeIndex) {
        self.hold(node);
        self.discard_token(node);
        self.established.borrow_mut().remove(&node);
        self.joins.hints.borrow_mut().remove(&node);
        self.trace.line(format!("node {node} has lost its disks"));
        for disk in self.shape.disks_of(node) {
            self.disks.replace(disk);
            self.registry().remove_disk(disk);
        }
    }

    /// Adds the roles OM and SCM to the settings of a datanode.
    pub(crate) fn promote(&self, node: NodeIndex) {
        self.promoted.borrow_mut().insert(node);
    }

    /// Starts a node, unless it runs or is held.
    pub(crate) fn start(self: &Rc<Self>, node: NodeIndex) {
        if self.process(node).is_some() || self.is_held(node) {
            return;
        }
        let machine = self.disks.mounts.machine(node, &self.network);
        let process = Rc::new(Process { machine, key: RefCell::default(), stop: Notify::new() });
        self.processes.borrow_mut().insert(node, process.clone());
        self.network.power_on(node);
        self.disks.record_start(node);
        spawn_local(self.clone().supervise(node, process));
    }

    /// Tries whether a held node would start, and kills it again.
    pub(crate) async fn try_start(&self, node: NodeIndex) -> anyhow::Result<()> {
        let machine = self.disks.mounts.machine(node, &self.network);
        let (mut config, options) = (self.config(node), self.join_options(node).await);
        let start = async {
            let identity = node::join::prepare(&mut config, &options).await?;
            Node::start(config, identity, machine.clone()).await.map(drop)
        };
        self.network.power_on(node);
        let outcome = machine.run(start).await;
        machine.kill("the simulator");
        self.network.end_process(node, true);
        self.disks.end_process(node, None);
        outcome
    }

    /// Starts a node after a pause.
    pub(crate) fn start_after(self: &Rc<Self>, node: NodeIndex, pause: Duration) {
        let cluster = self.clone();
        spawn_local(async move {
            sleep(pause).await;
            cluster.start(node);
        });
    }

    /// Ends a node at once, if it runs.
    pub(crate) fn end(&self, node: NodeIndex, kind: CrashKind) {
        let Some(process) = self.processes.borrow_mut().remove(&node) else { return };
        self.trace.line(format!("node {node} {kind:?}"));
        process.machine.kill("the simulator");
        self.log.registry.remove_node(node);
        self.network.end_process(node, kind == CrashKind::PowerLost);
        let crash_seed = (kind == CrashKind::PowerLost).then(|| self.rng.borrow_mut().random());
        self.disks.end_process(node, crash_seed);
    }

    /// Shuts a node down in order, as SIGTERM does.
    pub(crate) async fn stop(&self, node: NodeIndex) {
        let Some(process) = self.process(node) else { return };
        process.stop.notify_one();
        if timeout(SHUTDOWN_TIMEOUT, process.machine.ended()).await.is_err() {
            self.trace.violation(format!("node {node} has not stopped in {SHUTDOWN_TIMEOUT:?}"));
        }
        tokio::task::yield_now().await;
    }

    /// Freezes the process of a node, or lets it go on.
    pub(crate) fn set_paused(&self, node: NodeIndex, is_paused: bool) {
        self.machine(node).inspect(|machine| machine.set_paused(is_paused));
    }

    /// Runs a process to its end, and starts the next one if nobody has asked for that end.
    async fn supervise(self: Rc<Self>, node: NodeIndex, process: Rc<Process>) {
        let machine = &process.machine;
        let command = async {
            let options = tokio::select! {
                biased;
                () = process.stop.notified() => return Ok(()),
                options = self.join_options(node) => options,
            };
            machine.run(self.serve(node, &process, &options)).await
        };
        let outcome = tokio::select! {
            biased;
            why = machine.ended() => Err(why),
            outcome = command => Ok(outcome),
        };
        if self.process(node).is_none_or(|current| !Rc::ptr_eq(&current, &process)) {
            return;
        }

        let mut kind = CrashKind::Killed;
        let is_joining = !self.is_established(node) || self.locked_out.borrow().contains(&node);
        match outcome {
            Ok(Ok(())) => return self.end(node, kind),
            Ok(Err(error))
                if error.is::<Evicted>() && self.evictions.borrow().contains_key(&node) =>
            {
                self.evictions.borrow_mut().insert(node, true);
                return self.end(node, kind);
            }
            Ok(Err(error)) if self.may_need_recovery.get() && asks_for_recovery(&error) => {
                self.trace.line(format!("node {node} refuses its start: {error:#}"));
                self.refusals.borrow_mut().insert(node);
                return self.end(node, kind);
            }
            Ok(Err(error)) if self.disks.has_had_fault(node) && blames_disk(&error, is_joining) => {
                self.trace.line(format!("node {node} has failed: {error:#}"));
            }
            Ok(Err(error)) if joining::may_be_repeated(&error) => {
                self.trace.line(format!("node {node} has not joined: {error:#}"));
                self.discard_used_token(node);
            }
            Ok(Err(error)) => self.trace.violation(format!("node {node} has failed: {error:#}")),
            // After a failed sync, a disk may have lost as much as in a power cut.
            Err(why) => {
                self.trace.line(format!("node {node} ended itself: {why}"));
                kind = seed::pick(&mut self.rng.borrow_mut(), [kind, CrashKind::PowerLost]);
            }
        }
        self.end(node, kind);
        self.start_after(node, millis(&mut self.rng.borrow_mut(), RESTART_DELAY_MS));
    }

    /// Does what `ferrozone server` does.
    async fn serve(
        &self,
        index: NodeIndex,
        process: &Process,
        options: &JoinOptions,
    ) -> anyhow::Result<()> {
        let mut config = self.config(index);
        let identity = tokio::select! {
            biased;
            () = process.stop.notified() => return Ok(()),
            identity = node::join::prepare(&mut config, options) => identity?,
        };
        let mut node = Node::start(config, identity, process.machine.clone()).await?;
        let key = node.cluster_key();
        self.ids.borrow_mut().extend(node.id().map(|id| (index, id)));
        if self.identity.get_or_init(|| (key.id, node.root_credentials().0)).0 != key.id {
            self.trace.violation(format!("node {index} has founded a second cluster"));
        }

        tokio::select! {
            biased;
            () = process.stop.notified() => {}
            ready = node.ready() => {
                ready?;
                self.trace.line(format!("node {index} is ready"));
                self.established.borrow_mut().insert(index);
                self.locked_out.borrow_mut().remove(&index);
                process.key.replace(Some(key));
                tokio::select! {
                    biased;
                    () = process.stop.notified() => {}
                    error = node.evicted() => return Err(error),
                }
            }
        }
        process.key.take();
        node.shutdown().await
    }

    /// Does what `ferrozone recover --yes --open` does on a stopped node. It is killed as soon as
    /// `has_crashed` says so.
    pub(crate) async fn recover(
        &self,
        node: NodeIndex,
        has_crashed: impl Fn() -> bool,
    ) -> anyhow::Result<()> {
        let machine = self.disks.mounts.machine(node, &self.network);
        self.network.power_on(node);
        let command = async {
            let mut recovery =
                Recovery::assess(self.config(node), RecoveryOptions::default()).await?;
            if recovery.needs_fetch() {
                recovery = recovery.fetch().await?;
            }
            if recovery.is_needed() {
                self.trace.line(recovery.report());
                self.trace.line(recovery.run(true, false).await?);
            }
            Ok(())
        };
        let mut command = std::pin::pin!(machine.run(command));
        let until_crash = std::future::poll_fn(|context| match has_crashed() {
            true => Poll::Ready(Ok(())),
            false => command.as_mut().poll(context),
        });
        let outcome = tokio::select! {
            biased;
            why = machine.ended() => Err(anyhow::anyhow!("it has ended itself: {why}")),
            outcome = until_crash => outcome,
        };
        machine.kill("the simulator");
        self.network.end_process(node, false);
        self.disks.end_process(node, None);
        outcome
    }

    // Configurations.

    fn config(&self, node: NodeIndex) -> Config {
        let (shape, settings) = (self.shape.nodes[&node], self.settings());
        let span = |ms| Span(Duration::from_millis(ms));
        let hooks = NodeHooks { node, settings: settings.clone(), log: self.log.clone() };
        let mut config = Config { hooks: SharedHooks(Arc::new(hooks)), ..Config::default() };

        // Its roles, disks and ports.
        config.node.name = name_of_node(node);
        let is_promoted = self.promoted.borrow().contains(&node);
        config.node.roles = if is_promoted { &Role::ALL } else { shape.roles }.to_vec();
        let mut dirs: Vec<_> = self.shape.disks_of(node).into_iter().map(DiskSlot::path).collect();
        config.metadata_dirs = dirs.split_off(shape.disks as usize);
        config.data_dir = config.metadata_dirs.first().unwrap_or(&dirs[0]).clone();
        if dirs.len() + config.metadata_dirs.len() > 1 {
            config.disks = dirs;
        }
        config.state_dir = Some("/d0/state".into());
        if self.shape.is_cluster() && settings.keeps_keys_apart {
            config.cluster.key_file = Some("/d0/cluster.json".into());
            config.cluster.credentials_file = Some("/d0/credentials.json".into());
        }
        config.s3.address = address_of(node, S3_PORT);
        config.admin.address = address_of(node, ADMIN_PORT);
        if !self.has_default_classes.get() {
            config.s3.single_replica_classes = vec!["REDUCED_REDUNDANCY".to_owned()];
        }

        // Limits that let much happen in a short run.
        config.s3.witness = true;
        config.s3.body_memory = Some(Size(settings.body_memory_bytes));
        config.om.cache = Size(CACHE_BYTES);
        config.om.log_segment = Size(settings.log_segment_bytes);
        config.om.delete_grace = span(settings.delete_grace_ms);
        config.om.deletion_interval = span(1000);
        config.om.lifecycle_day = Span(LIFECYCLE_DAY);
        config.scm.container_size = Size(settings.container_bytes_max);
        config.scm.stale_after = span(settings.dead_silence_ms / 2);
        config.scm.dead_after = span(settings.dead_silence_ms);
        config.scm.repair_delay = span(settings.repair_delay_ms);
        config.scm.coding_delay = span(settings.coding_delay_ms);
        config.datanode.growth_step = Size(1 << 20);
        config.datanode.reserve = Size(4 << 20);
        config.datanode.scrub_period = span(settings.check_period_ms);
        config
    }
}
