//! Scenarios in which metadata is lost or goes back in time, and an operator does what the node says.
//!
//! Each has several *cases*, such as the subsets of the disks. The seed chooses one.
//!
//! Not here: that nothing else ever needs an operator. Every run checks that (`cluster`, `audit`).

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use admin_api::{ConfirmRestore, Service};
use checker::BUCKETS;
use futures_util::future::join_all;
use http::{HeaderMap, HeaderValue};
use node::disks::allow_replacement;
use platform::disk::DiskIo;
use platform::simulated::SimulatedDisk;
use tokio::time::{Instant, sleep, timeout};
use wire::ids::OmGroupId;
use wire::storage::reconcile::StartReconciliation;

use crate::audit;
use crate::cluster::CrashKind;
use crate::disks::DiskFault;
use crate::faults::close_all;
use crate::faults::nodes::forget_lost_datanodes;
use crate::run::Run;
use crate::shape::{DiskSlot, NodeIndex};
use crate::wait::within;
use crate::workload::create_bucket_in;

/// How much of the last writes may be lost with all voters.
const LOSS_MAX: Duration = Duration::from_secs(5);
/// How long a store may take to serve or to refuse its start.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(120);
/// A case of [`recovery_crashes`] crashes at every so many operations.
pub(crate) const CRASH_STEP: u64 = 8;

/// Returns the subsets of `count` disks that have one of these sizes.
pub(crate) fn subsets(count: u32, sizes: &[u32]) -> Vec<Vec<DiskSlot>> {
    let slots = |bits: u32| (1..=count).filter(move |number| bits >> (number - 1) & 1 == 1);
    let chosen = (0..1_u32 << count).filter(|bits| sizes.contains(&bits.count_ones()));
    chosen.map(|bits| slots(bits).map(|number| DiskSlot { node: 1, number }).collect()).collect()
}

/// The keys that were acknowledged, each with the time of that. Every other one is encrypted.
#[derive(Default)]
pub(super) struct Keys {
    /// The OM group of their bucket.
    group: OmGroupId,
    acknowledged: RefCell<BTreeMap<String, Instant>>,
    count: Cell<u64>,
}

fn content(key: &str) -> Vec<u8> {
    key.repeat(1000).into_bytes()
}

impl Keys {
    pub(super) fn of(group: OmGroupId) -> Self {
        Self { group, ..Self::default() }
    }

    fn bucket(&self) -> &'static str {
        BUCKETS[usize::from(self.group.0)]
    }

    /// Returns the number of keys that were acknowledged.
    pub(super) fn len(&self) -> usize {
        self.acknowledged.borrow().len()
    }

    /// Writes a new key, and returns whether that was acknowledged.
    async fn put(&self, run: &Run) -> bool {
        let number = self.count.replace(self.count.get() + 1);
        let (key, mut headers) = (format!("accident/{number:05}"), HeaderMap::new());
        if number % 2 == 1 {
            headers.insert("x-amz-server-side-encryption", HeaderValue::from_static("AES256"));
        }
        let s3 = run.s3(run.cluster.gateways()[0]);
        let put = s3.put_object_with(self.bucket(), &key, content(&key).into(), headers);
        let outcome = timeout(Duration::from_secs(10), run.cluster.outside.run(put)).await;
        let is_acknowledged = matches!(outcome, Ok(Ok(_)));
        self.acknowledged.borrow_mut().extend(is_acknowledged.then(|| (key, Instant::now())));
        is_acknowledged
    }

    pub(super) async fn wait_for_write(&self, run: &Rc<Run>) {
        let writes = async |run: Rc<Run>| {
            run.reconnect();
            if self.put(&run).await { Ok(()) } else { Err("it was not acknowledged".to_owned()) }
        };
        within(run, "the store takes no write", START_TIMEOUT, writes).await;
    }

    /// Lets three clients write for a while.
    pub(super) async fn write(&self, run: &Run, duration: Duration) {
        let until = Instant::now() + duration;
        run.reconnect();
        let client = async |pause_ms| {
            while Instant::now() < until {
                self.put(run).await;
                sleep(Duration::from_millis(pause_ms)).await;
            }
        };
        join_all([170, 230, 310].map(client)).await;
    }

    /// Lets clients write before, during and after an accident. Returns its time.
    pub(super) async fn write_through(&self, run: &Run, accident: impl FnOnce()) -> Instant {
        let strike = async {
            sleep(Duration::from_millis(9000 + run.seed * 37 % 500)).await;
            accident();
            Instant::now()
        };
        let (struck, ()) = tokio::join!(strike, self.write(run, Duration::from_secs(11)));
        struck
    }

    /// Checks that all keys from before a time are there, and are read unless all their replicas were
    /// on `lost` disks.
    pub(super) async fn check(&self, run: &Run, before: Instant, lost: &[DiskSlot]) {
        run.reconnect();
        let (s3, log) = (run.s3(run.cluster.gateways()[0]), &run.cluster.log);
        let mut keys = self.acknowledged.borrow().clone();
        keys.retain(|_, at| *at <= before);
        assert!(keys.len() > 10, "the clients have written");

        for key in keys.keys() {
            let is_lost = |block| log.receipts.lock()[block].iter().all(|it| lost.contains(it));
            let has_blocks = !log.blocks_of_keys.lock()[key].iter().any(is_lost);
            let read = async {
                s3.head_object(self.bucket(), key).await?;
                match has_blocks {
                    true => s3.get_object(self.bucket(), key).await?.bytes(1 << 20).await,
                    false => Ok(content(key).into()),
                }
            };
            match run.cluster.outside.run(read).await {
                Ok(bytes) if bytes == content(key) => {}
                Ok(_) => return run.violation(format!("{key} has other content")),
                Err(error) => return run.violation(format!("{key} is lost: {error}")),
            }
        }
    }
}

/// Starts a node, and returns whether it serves. Otherwise it has named `ferrozone recover`.
pub(super) async fn starts(run: &Rc<Run>, node: NodeIndex) -> bool {
    let cluster = &run.cluster;
    cluster.refusals.take();
    cluster.start(node);
    let is_ready = || cluster.is_ready(node);
    let has_ended = async |_| {
        let has_ended = is_ready() || cluster.refusals.borrow().contains(&node);
        if has_ended { Ok(()) } else { Err("it neither serves nor refuses".to_owned()) }
    };
    within(run, "a start has not ended", START_TIMEOUT, has_ended).await;
    is_ready()
}

pub(super) async fn recover(run: &Rc<Run>, node: NodeIndex) {
    if let Err(error) = run.cluster.recover(node, || false).await {
        run.violation(format!("the recovery has failed: {error:#}"));
    }
}

pub(super) async fn start(run: &Rc<Run>, node: NodeIndex) {
    if !starts(run, node).await {
        run.violation(format!("node {node} refuses its start"));
    }
}

/// Confirms the metadata, and waits until all groups have their voters again.
pub(super) async fn confirm(run: &Rc<Run>) {
    let confirms = async |run: Rc<Run>| {
        let Err(why) = run.cluster.admin(ConfirmRestore::default()).await else { return Ok(()) };
        if why.to_string().contains("different reasons") {
            for id in run.cluster.shape.om_groups() {
                drop(run.cluster.admin(ConfirmRestore { om_group: Some(id) }).await);
            }
        }
        drop(run.cluster.admin(StartReconciliation {}).await);
        Err(why.to_string())
    };
    within(run, "the recovery is not confirmed", Duration::from_secs(600), confirms).await;
    within(run, "voters are missing", START_TIMEOUT, audit::converged).await;
    // Deletions that are wrong have time to happen.
    sleep(Duration::from_millis(2 * run.cluster.settings().delete_grace_ms)).await;
}

pub(super) fn set_gone(run: &Run, disks: &[DiskSlot]) {
    run.record_fault(&format!("{disks:?} are gone"));
    disks.iter().for_each(|disk| run.cluster.disks.set_fault(*disk, Some(DiskFault::Gone)));
}

fn wipe(run: &Run, disk: DiskSlot) {
    run.cluster.disks.replace(disk);
    run.cluster.registry().remove_disk(disk);
}

pub(super) fn images(run: &Run, disks: &[DiskSlot]) -> Vec<(DiskSlot, SimulatedDisk)> {
    disks.iter().map(|disk| (*disk, run.cluster.disks.mounts.disk(*disk).image(run.seed))).collect()
}

pub(super) fn mount(run: &Run, images: &[(DiskSlot, SimulatedDisk)]) {
    images.iter().for_each(|(slot, image)| run.cluster.disks.mount(*slot, image.image(0)));
}

/// Destroys disks of a server under load, and replaces them. If none of its voters is left, the last
/// seconds may be lost.
pub(crate) async fn lose_disks(run: &Rc<Run>, lost: &[DiskSlot]) {
    let (cluster, keys) = (&run.cluster, Keys::default());
    let has_voter = cluster.shape.nodes[&1].metadata_dirs == 0;
    let struck = keys.write_through(run, || set_gone(run, lost)).await;
    cluster.end(1, CrashKind::Killed);
    let before = if has_voter { Instant::now() } else { struck - LOSS_MAX };

    if !starts(run, 1).await {
        recover(run, 1).await;
    }
    start(run, 1).await;
    keys.check(run, before, lost).await;

    for disk in lost {
        wipe(run, *disk);
        let operator = cluster.disks.mounts.machine(1, &cluster.network);
        operator.enter(|| allow_replacement(&disk.path())).expect("the disk is empty");
    }
    if lost.len() < 3 {
        // Repair runs meanwhile.
        sleep(Duration::from_secs(40)).await;
    }
    confirm(run).await;
    keys.check(run, before, lost).await;
    if lost.len() < 3 || !has_voter {
        within(run, "redundancy is not restored", Duration::from_secs(900), audit::redundancy)
            .await;
    }
}

/// Sets disks back to images that were taken under load, and then puts the right ones back. With
/// `is_late`, the other disks miss the first start.
pub(crate) async fn roll_back(run: &Rc<Run>, subset: &[DiskSlot], is_late: bool) {
    let (cluster, keys, mut old) = (&run.cluster, Keys::default(), Vec::new());
    keys.write_through(run, || old = images(run, subset)).await;
    keys.write(run, Duration::from_secs(4)).await;
    cluster.stop(1).await;
    let right = images(run, subset);
    mount(run, &old);
    run.record_fault(&format!("{subset:?} are rolled back"));

    let mut others = cluster.shape.disks_of(1);
    others.retain(|disk| !subset.contains(disk));
    for absent in [&others[..], &[]].into_iter().skip(usize::from(!is_late)) {
        set_gone(run, absent);
        if starts(run, 1).await {
            keys.check(run, Instant::now(), &[subset, absent].concat()).await;
            sleep(Duration::from_millis(2 * cluster.settings().delete_grace_ms)).await;
            if absent.is_empty() {
                within(run, "voters are behind", START_TIMEOUT, audit::converged).await;
            }
        }
        cluster.stop(1).await;
        cluster.disks.heal();
    }

    mount(run, &right);
    start(run, 1).await;
    keys.check(run, Instant::now(), &[]).await;
}

/// Cuts the power during the recovery of a server that has lost two voters, at one operation after
/// another. The next attempt must bring back everything.
pub(crate) async fn recovery_crashes(run: &Rc<Run>) {
    let (cluster, keys) = (&run.cluster, Keys::default());
    let replicas = cluster.registry().replicas(Service::OM).await;
    let lost: Vec<_> = replicas.iter().map(|(replica, _)| replica.disk).take(2).collect();
    keys.write_through(run, || set_gone(run, &lost)).await;
    cluster.end(1, CrashKind::Killed);

    let mut left = cluster.shape.disks_of(1);
    left.retain(|disk| !lost.contains(disk));
    let stopped = images(run, &[&left[..], &[DiskSlot { node: 1, number: 0 }]].concat());
    for disk in left {
        for operations in (1 + run.seed % CRASH_STEP..).step_by(CRASH_STEP as usize) {
            mount(run, &stopped);
            let medium = cluster.disks.mounts.disk(disk);
            medium.crash_after(operations, operations);
            let outcome = cluster.recover(1, || !medium.is_crash_due()).await;
            if medium.cancel_crash() || run.has_failed() {
                outcome.inspect_err(|error| run.violation(format!("{error:#}"))).ok();
                break;
            }

            run.record_fault(&format!("the power fails at operation {operations} of {disk}"));
            cluster.disks.end_process(1, Some(operations));
            recover(run, 1).await;
            start(run, 1).await;
            keys.check(run, Instant::now(), &lost).await;
            cluster.end(1, CrashKind::Killed);
        }
    }
}

/// Destroys the disks of some of the three nodes of a group under load. They come back empty.
/// Returns the lost disks.
pub(crate) async fn lose_meta_nodes(
    run: &Rc<Run>,
    group: OmGroupId,
    count: usize,
) -> Vec<DiskSlot> {
    let (cluster, keys, nodes) = (&run.cluster, Keys::of(group), run.cluster.shape.om_nodes(group));
    tokio::task::spawn_local(audit::watch_terms(run.clone()));
    // The backups on the datanodes begin some seconds after the cluster.
    sleep(Duration::from_secs(15)).await;
    let lose = || {
        for &node in &nodes[..count] {
            cluster.wipe(node);
            cluster.release(node);
        }
    };
    let struck = keys.write_through(run, lose).await;
    let lost = Vec::from_iter(nodes[..count].iter().flat_map(|it| cluster.shape.disks_of(*it)));

    if count > 1 {
        sleep(Duration::from_secs(20)).await;
        if keys.put(run).await {
            run.violation("empty nodes have begun anew".to_owned());
        }

        // Without group 0, empty nodes cannot join. A datanode has the keys and finds a backup.
        let has_keys = count < 3 || !group.is_first();
        let survivor = if has_keys { nodes[2] } else { cluster.shape.plain_datanodes()[0] };
        cluster.stop(survivor).await;
        if !has_keys {
            cluster.promote(survivor);
        }
        recover(run, survivor).await;
        start(run, survivor).await;
    }
    keys.wait_for_write(run).await;
    let before = if count > 1 { struck - LOSS_MAX } else { Instant::now() };
    keys.check(run, before, &lost).await;
    forget_lost_datanodes(run).await;
    confirm(run).await;
    keys.check(run, before, &lost).await;
    lost
}

/// Deletes the replicas on the founder of a cluster. It must not found their groups again.
pub(crate) async fn lose_founder_metadata(run: &Rc<Run>) {
    let (cluster, keys) = (&run.cluster, Keys::default());
    tokio::task::spawn_local(audit::watch_terms(run.clone()));
    let lose = || {
        cluster.end(1, CrashKind::PowerLost);
        let disk = cluster.disks.mounts.disk(DiskSlot { node: 1, number: 1 });
        for group in cluster.shape.raft_groups() {
            disk.directory(group.name()).move_to(None).expect("the founder has a replica");
        }
    };
    keys.write_through(run, lose).await;

    start(run, 1).await;
    within(run, "voters are missing", START_TIMEOUT, audit::converged).await;
    keys.check(run, Instant::now(), &[]).await;
}

/// Recovers a group while two of its nodes are only switched off. Then they return before it runs.
pub(crate) async fn voters_return(run: &Rc<Run>, group: OmGroupId) {
    let (cluster, keys, nodes) = (&run.cluster, Keys::of(group), run.cluster.shape.om_nodes(group));
    let away = [nodes[0], nodes[1]];
    // Meta nodes learn of the datanodes some seconds after the start.
    sleep(Duration::from_secs(15)).await;
    let switch_off = || away.into_iter().for_each(|node| cluster.end(node, CrashKind::PowerLost));
    let struck = keys.write_through(run, switch_off).await;
    cluster.stop(nodes[2]).await;
    recover(run, nodes[2]).await;

    let count = keys.acknowledged.borrow().len();
    away.into_iter().for_each(|node| cluster.start(node));
    keys.write(run, Duration::from_secs(40)).await;
    if keys.acknowledged.borrow().len() > count {
        run.violation("voters from before a recovery have acknowledged a write".to_owned());
    }

    start(run, nodes[2]).await;
    keys.wait_for_write(run).await;
    confirm(run).await;
    keys.check(run, struck - LOSS_MAX, &[]).await;
    for disk in away.map(|node| cluster.disks.mounts.disk(DiskSlot { node, number: 1 })) {
        if !disk.list().unwrap_or_default().iter().any(|name| name.starts_with("replaced-")) {
            run.violation("a retired voter was not set aside".to_owned());
        }
    }
}

/// Sets all machines of an OM group back in time. Unless it `has_backups`, the recovery lacks the
/// newest containers, buckets and keys. Returns the disks that went back.
pub(crate) async fn roll_back_group(
    run: &Rc<Run>,
    group: OmGroupId,
    has_backups: bool,
) -> Vec<DiskSlot> {
    let (cluster, keys, nodes) = (&run.cluster, Keys::of(group), run.cluster.shape.om_nodes(group));
    let disks = nodes.iter().flat_map(|&node| [0, 1].map(|number| DiskSlot { node, number }));
    let (disks, mut old) = (Vec::from_iter(disks), Vec::new());
    let imaged = keys.write_through(run, || old = images(run, &disks)).await;
    close_all(run).await;
    for id in cluster.shape.om_groups() {
        create_bucket_in(run, id, &format!("newer-{id}")).await;
    }
    keys.write(run, Duration::from_secs(15)).await;

    let before = if has_backups { Instant::now() - LOSS_MAX } else { imaged };
    let stopped = if has_backups { nodes.clone() } else { cluster.nodes() };
    stopped.iter().for_each(|node| cluster.end(*node, CrashKind::PowerLost));
    mount(run, &old);
    for disk in cluster.shape.data_disks().into_iter().filter(|_| !has_backups) {
        for group in cluster.shape.raft_groups() {
            let backup = format!("backup-{}", group.name());
            drop(cluster.disks.mounts.disk(disk).directory(&backup).move_to(None));
        }
    }
    run.record_fault(&format!("OM group {group} is rolled back"));
    stopped.iter().for_each(|node| cluster.start(*node));

    sleep(Duration::from_secs(20)).await;
    run.reconnect();
    if keys.put(run).await {
        run.violation(format!("OM group {group} went back in time, and still serves"));
        return disks;
    }

    join_all(nodes.iter().map(|node| cluster.stop(*node))).await;
    recover(run, nodes[2]).await;
    nodes.iter().for_each(|node| cluster.start(*node));
    keys.wait_for_write(run).await;
    confirm(run).await;
    keys.check(run, before, &disks).await;
    disks
}

/// Lets clients write to one of two OM groups while the other has an accident. It must lose nothing,
/// except blocks that had all their replicas on the disks that the accident returns as lost.
pub(crate) async fn beside(
    run: &Rc<Run>,
    struck: OmGroupId,
    accident: impl Future<Output = Vec<DiskSlot>>,
) {
    if !run.cluster.shape.has_om_groups() {
        return drop(accident.await);
    }
    let keys = Keys::of(OmGroupId(1 - struck.0));
    let (lost, _) = tokio::join!(accident, keys.write(run, Duration::from_secs(30)));
    keys.wait_for_write(run).await;
    keys.check(run, Instant::now(), &lost).await;
}

/// Lets two OM groups look for empty containers and orphans. Neither knows the other's blocks.
pub(crate) async fn foreign_containers(run: &Rc<Run>) {
    let all = Vec::from_iter(run.cluster.shape.om_groups().into_iter().map(Keys::of));
    join_all(all.iter().map(|keys| keys.write(run, Duration::from_secs(2)))).await;
    close_all(run).await;
    within(run, "sessions do not end", START_TIMEOUT, audit::end_sessions).await;
    for _ in 0..4 {
        run.cluster.admin(StartReconciliation {}).await.expect("the store is healthy");
        sleep(Duration::from_millis(run.cluster.settings().delete_grace_ms)).await;
    }
    join_all(all.iter().map(|keys| keys.check(run, Instant::now(), &[]))).await;
}
