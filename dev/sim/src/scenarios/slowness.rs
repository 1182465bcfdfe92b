//! Scenarios in which links, disks or nodes are slow, pause or fail in part.
//!
//! Not here: the list of scenarios (`scenarios`).

use std::rc::Rc;
use std::time::Duration;

use admin_api::{GetStatus, Service};
use bytes::Bytes;
use checker::BUCKETS;
use futures_util::future::join_all;
use platform::disk_time::DiskSpeed;
use s3_client::Payload;
use tokio::time::{Instant, sleep};

use crate::audit;
use crate::disks::DiskFault;
use crate::network::NetworkConditions;
use crate::run::Run;
use crate::scenarios::{LONG_BYTES, upload};
use crate::shape::{NodeIndex, SSD, name_of_node};
use crate::wait::within;

/// The number of variants of [`pause`].
pub(crate) const PAUSES: u64 = 8;

async fn om_leader(run: &Run) -> Option<NodeIndex> {
    Some(run.cluster.registry().leader(Service::OM).await?.0.disk.node)
}

/// Writes an object whose bytes follow from its key. The history does not record it.
async fn put(run: &Run, key: &str, bytes: usize) -> Result<(), String> {
    let (s3, body) = (run.s3(run.cluster.gateways()[0]), Payload::chunks(vec![body(key, bytes)]));
    let written = run.cluster.outside.run(s3.put_object(BUCKETS[0], key, body)).await;
    written.map(drop).map_err(|error| format!("{key:.20}: {error}"))
}

/// Reads and checks what [`put`] has written.
async fn get(run: &Run, key: &str, bytes: usize) -> Result<(), String> {
    let s3 = run.s3(run.cluster.gateways()[0]);
    let read = async { s3.get_object(BUCKETS[0], key).await?.bytes(bytes).await };
    let read = run.cluster.outside.run(read).await.map_err(|error| format!("{key}: {error}"))?;
    if read == body(key, bytes) { Ok(()) } else { Err(format!("{key} has other bytes")) }
}

fn body(key: &str, bytes: usize) -> Bytes {
    key.bytes().cycle().take(bytes).collect()
}

/// A voter has missed 5 MiB of the log. A link of 5 Mbit/s carries them in nine seconds.
pub(crate) async fn slow_voter(run: &Rc<Run>) {
    let cluster = &run.cluster;
    let leader = om_leader(run).await.expect("the store serves");
    let behind = cluster.metas().into_iter().find(|node| *node != leader).expect("there are three");

    // An entry with such a key has about 1,200 bytes. The keys differ, so a snapshot is no shorter.
    cluster.network.cut(&[behind], &cluster.metas());
    let keys: Vec<String> = (0..4400).map(|number| format!("{number:k<1000}")).collect();
    for keys in keys.chunks(40) {
        join_all(keys.iter().map(|key| put(run, key, 0))).await;
    }

    let (bytes_per_second, queue) = (625_000, Duration::from_millis(300));
    let slow = NetworkConditions { bytes_per_second, queue, ..NetworkConditions::HEALTHY };
    cluster.network.set_conditions(slow);
    cluster.network.heal();

    // An automatic backup that renews its snapshot would share the leader's link.
    cluster.network.cut(&cluster.shape.plain_datanodes(), &cluster.metas());
    within(run, "a slow voter is behind", Duration::from_secs(15), audit::converged).await;
    cluster.network.heal();
    cluster.network.set_conditions(NetworkConditions::HEALTHY);
}

/// The syncs of OM's leader take 100 ms, which is too short for an election.
pub(crate) async fn slow_leader(run: &Rc<Run>) {
    let node = om_leader(run).await.expect("the store serves");
    let slow = DiskFault::Slow(DiskSpeed { seek: Duration::from_millis(100), ..SSD });
    run.cluster.disks.set_fault(run.cluster.shape.disks_of(node)[0], Some(slow));

    let has_handed_over = async |run: Rc<Run>| {
        for _ in 0..20 {
            if let Err(error) = put(&run, "key", 0).await {
                run.violation(format!("a write failed beside a slow leader: {error}"));
            }
        }
        let leader = om_leader(&run).await;
        leader.filter(|leader| *leader != node).map(drop).ok_or(format!("{leader:?} leads"))
    };
    within(run, "a slow leader stays", Duration::from_secs(10), has_handed_over).await;
}

/// Idle groups send fewer heartbeats, keep their leaders, and replace a dead one in the usual time.
pub(crate) async fn idle_leader_fails(run: &Rc<Run>) {
    /// A heartbeat at every tick would alone cause 80 in two groups of three voters. The reads of
    /// background workers add about 30.
    const PACKETS_PER_SECOND_MAX: u64 = 79;
    /// The shorter of two timeouts between 1 and 2 s lasts 1.3 s on average.
    const MEAN_FAILOVER_MAX: Duration = Duration::from_millis(1600);
    const FAILOVERS: u32 = 12;

    let cluster = &run.cluster;
    let term = async || Some(cluster.registry().leader(Service::OM).await?.1.term);
    let packets = async || {
        let of = |node| cluster.counter(node, "ferrozone_peers_batches_sent_total");
        join_all(cluster.metas().into_iter().map(of)).await.into_iter().sum::<u64>()
    };
    sleep(Duration::from_secs(10)).await;
    let (first_term, first_packets) = (term().await, packets().await);
    sleep(Duration::from_secs(30)).await;
    let rate = (packets().await - first_packets) / 30;
    if term().await != first_term || !(1..=PACKETS_PER_SECOND_MAX).contains(&rate) {
        run.violation(format!("idle groups hold elections, or send {rate} packets a second"));
    }

    let mut total = Duration::ZERO;
    for round in 0..FAILOVERS {
        sleep(Duration::from_millis(8000 + u64::from(round) * 73)).await;
        let (leader, old_term) = (om_leader(run).await.expect("the store serves"), term().await);
        cluster.hold(leader);
        let killed = Instant::now();
        while term().await <= old_term && killed.elapsed() < Duration::from_secs(10) {
            sleep(Duration::from_millis(10)).await;
        }
        total += killed.elapsed();
        cluster.release(leader);
        within(run, "voters are missing", Duration::from_secs(60), audit::converged).await;
    }
    let mean = total / FAILOVERS;
    println!("measured: {rate} packets a second, and a failover took {mean:?} on average");
    if mean > MEAN_FAILOVER_MAX {
        run.violation(format!("a failover of an idle group took {mean:?} on average"));
    }
    run.reconnect();
}

/// Something pauses for 2 or 12 s under long uploads and downloads. No request may fail. If nothing
/// sets one datanode apart from the others, no replica may be excluded either.
pub(crate) async fn pause(run: &Rc<Run>, variant: u64) {
    let cluster = &run.cluster;
    put(run, "long", LONG_BYTES as usize).await.expect("the store is healthy");
    let links = NetworkConditions { bytes_per_second: 50_000_000, ..NetworkConditions::HEALTHY };
    cluster.network.set_conditions(links);

    // The first container may have been opened before all datanodes had registered.
    let before = audit::excluded_replicas(run).await;
    let length = Duration::from_secs(if variant.is_multiple_of(2) { 2 } else { 12 });
    let (all, gateway) = (cluster.nodes(), cluster.gateways()[0]);
    let datanode = cluster.shape.plain_datanodes()[0];
    let pause = async {
        sleep(Duration::from_millis(700)).await;
        match variant / 2 {
            0 => cluster.network.cut(&all, &all),
            1 => cluster.set_paused(gateway, true),
            2 => cluster.network.cut(&[datanode], &all),
            _ => cluster.set_paused(datanode, true),
        }
        sleep(length).await;
        cluster.network.heal();
        [gateway, datanode].into_iter().for_each(|node| cluster.set_paused(node, false));
    };
    let downloads = join_all((0..4).map(|_| get(run, "long", LONG_BYTES as usize)));
    let (mut errors, downloads, ()) = tokio::join!(upload(run, 6, LONG_BYTES), downloads, pause);

    errors.extend(downloads.into_iter().filter_map(Result::err));
    let excluded = audit::excluded_replicas(run).await.difference(&before).count();
    let excluded = if variant / 2 < 2 { excluded } else { 0 };
    if !errors.is_empty() || excluded > 0 {
        run.violation(format!("a pause excluded {excluded} replicas and failed {errors:?}"));
    }
}

/// A gateway cannot reach a datanode that reports to SCM. Status must say so without any traffic,
/// and must take it back.
pub(crate) async fn cut_link(run: &Rc<Run>) {
    let cluster = &run.cluster;
    let (gateway, datanode) = (cluster.gateways()[0], cluster.shape.plain_datanodes()[0]);
    let names = &[gateway, datanode].map(name_of_node);
    let is_named = async |run: Rc<Run>, wanted: bool| {
        let status = run.cluster.admin(GetStatus {}).await.map_err(|error| error.to_string())?;
        let names_link = |text: String| names.iter().all(|name| text.contains(name));
        let is_named = status.problems.iter().any(|problem| names_link(format!("{problem:?}")));
        if is_named == wanted { Ok(()) } else { Err(format!("{:?}", status.problems)) }
    };

    let limit = Duration::from_secs(15);
    cluster.network.cut(&[gateway], &[datanode]);
    within(run, "status does not name a cut link", limit, |run| is_named(run, true)).await;
    cluster.network.heal();
    within(run, "status names a link that works", limit, |run| is_named(run, false)).await;
}

/// Of six disks with 4+2, one is replaced and two have 80 bad sectors each, never in the same object.
pub(crate) async fn bad_sectors(run: &Rc<Run>) {
    const OBJECTS: u64 = 170;
    const OBJECT_BYTES: usize = 256 << 10;
    /// A piece of 64 KiB with its descriptor, header and trailer.
    const EXTENT_BYTES: u64 = 68 << 10;

    let cluster = &run.cluster;
    let keys: Vec<String> = (0..OBJECTS).map(|number| format!("object-{number}")).collect();
    for key in &keys {
        put(run, key, OBJECT_BYTES).await.expect("the store is healthy");
    }

    // The objects lie one after the other in one container.
    let disks = cluster.shape.data_disks();
    for (disk, extents) in [(disks[0], 2..82), (disks[1], 85..165)] {
        let dir = cluster.disks.datanode_dir(disk);
        for file in cluster.disks.datanode_files(disk, ".container") {
            let middles = extents.clone().map(|extent| extent * EXTENT_BYTES + EXTENT_BYTES / 2);
            middles.for_each(|offset| dir.make_unreadable(&file, offset, 1));
        }
    }
    crate::faults::replace_disk(run, disks[2]);

    // Reads find the bad sectors, and repair begins. Neither may cost an object.
    for _ in 0..6 {
        let mut errors = Vec::new();
        for key in &keys {
            errors.extend(get(run, key, OBJECT_BYTES).await.err());
        }
        if let Some(first) = errors.first() {
            return run.violation(format!("bad sectors cost {} objects: {first}", errors.len()));
        }
        sleep(Duration::from_secs(10)).await;
    }
}
