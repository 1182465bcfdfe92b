//! Scenarios with several OM groups: how they scale, and answers of group 0 that come late.
//!
//! Not here: the list of scenarios (`scenarios`), lost and rolled back groups (`accidents`).

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use admin_api::{Service, TransferLeadership};
use checker::BUCKETS;
use futures_util::future::join_all;
use platform::disk_time::DiskSpeed;
use tokio::time::{Instant, sleep};
use wire::ids::OmGroupId;
use wire::names::BucketName;
use wire::om::CreateNamespaceBucket;
use wire::om::operator::Quota;

use crate::disks::DiskFault;
use crate::run::Run;
use crate::shape::{SECOND_GROUP, SSD};
use crate::wait::within;
use crate::workload::{add_groups, bucket_in, create_bucket_in, directory_is_right, operate};

/// The bandwidth of a metadata disk while it is the limit, in bytes per second.
const METADATA_BANDWIDTH: u64 = 5_000_000;
/// The number of clients that keep such disks busy.
const CLIENTS: usize = 96;
/// How long they write for one measurement.
const MEASURING_TIME: Duration = Duration::from_secs(10);

/// Lets clients write objects of this length without a pause. Returns how many were acknowledged in time.
///
/// The objects have long keys. So a few thousand of them outweigh what a replica writes
/// at any load, such as new segments of its log.
async fn write(
    run: &Run,
    buckets: &[&str],
    clients: usize,
    duration: Duration,
    bytes: usize,
) -> u64 {
    let (gateways, first) = (run.cluster.gateways(), run.world.elapsed_ms());
    let (until, count) = (Instant::now() + duration, Cell::new(0));
    let client = async |number: usize| {
        let s3 = run.cluster.s3(gateways[number / buckets.len() % gateways.len()], None);
        let bucket = buckets[number % buckets.len()];
        for step in (0..).take_while(|_| Instant::now() < until) {
            let key = format!("{first}/{step:06}-{number:k<980}");
            match s3.put_object(bucket, &key, vec![7; bytes].into()).await {
                Ok(_) => count.set(count.get() + u64::from(Instant::now() < until)),
                Err(error) => return run.violation(format!("{bucket}/{key:.20}: {error}")),
            }
        }
    };
    run.cluster.outside.run(join_all((0..clients).map(client))).await;
    count.get()
}

/// Returns how many keys a second the store commits while its metadata disks are slow.
async fn keys_per_second(run: &Run, buckets: &[&str]) -> u64 {
    let (shape, disks) = (&run.cluster.shape, &run.cluster.disks);
    let slow = DiskFault::Slow(DiskSpeed { bytes_per_second: METADATA_BANDWIDTH, ..SSD });
    for node in shape.all_om_nodes() {
        disks.set_fault(shape.disks_of(node)[0], Some(slow));
    }

    // An automatic backup that renews its snapshot would take a disk for a third of a measurement.
    run.cluster.network.cut(&shape.plain_datanodes(), &shape.all_om_nodes());

    // The first writes wait for sessions.
    write(run, buckets, CLIENTS, Duration::from_secs(1), 0).await;
    let count = write(run, buckets, CLIENTS, MEASURING_TIME, 0).await;
    disks.heal();
    run.cluster.network.heal();
    count / MEASURING_TIME.as_secs()
}

/// A store with one group gets three more. Any three must commit at least 2.4 times as many keys,
/// also if group 0 is among them and must check the calls of the others while its disks are busy.
pub(crate) async fn scaling(run: &Rc<Run>) {
    let groups = run.cluster.shape.om_groups();
    let buckets = ["load-0", "load-1", "load-2", "load-3"];
    create_bucket_in(run, groups[0], buckets[0]).await;
    let one = keys_per_second(run, &buckets[..1]).await;
    println!("measured: one group commits {one} keys a second");

    add_groups(run).await;
    for (group, bucket) in groups.iter().zip(buckets).skip(1) {
        create_bucket_in(run, *group, bucket).await;
    }

    for (first, buckets) in buckets.windows(3).enumerate() {
        let (last, three) = (first + 2, keys_per_second(run, buckets).await);
        let factor = three as f64 / one as f64;
        println!("measured: groups {first} to {last} commit {three} ({factor:.2} times)");
        if one == 0 || factor < 2.4 {
            run.violation("three groups are too slow".to_owned());
        }
    }
}

/// While 64 clients write to group 1, group 0 may get at most one call for four PUTs.
pub(crate) async fn shared_checks(run: &Rc<Run>) {
    let count_calls = async || -> u64 {
        let of_node = |node| run.cluster.counter(node, "ferrozone_meta_requests_total");
        join_all(run.cluster.metas().into_iter().map(of_node)).await.into_iter().sum()
    };
    create_bucket_in(run, SECOND_GROUP, "load").await;

    let before = count_calls().await;
    let puts = write(run, &["load"], 64, Duration::from_secs(1), 100).await;
    let calls = count_calls().await - before;
    println!("measured: group 0 got {calls} calls of all kinds during {puts} PUTs to group 1");
    if calls == 0 || 4 * calls > puts {
        run.violation("group 0 gets too many calls, or does not count them".to_owned());
    }
}

/// Keys are revoked while checks that have accepted them are on their way back to group 1.
pub(crate) async fn late_checks(run: &Rc<Run>) {
    run.cluster.log.late_answers.lock().insert("BatchCalls", Duration::from_millis(300));
    let end = async {
        sleep(Duration::from_secs(20)).await;
        run.is_load_over.set(true);
    };
    tokio::join!(operate(run.clone()), end);
}

/// A leader of group 1 reserves a name, and gets the answer only in its next term. Another leader has
/// given the name back meanwhile, and group 0 has used it.
pub(crate) async fn late_reservation(run: &Rc<Run>) {
    const BUCKET: &str = "late";
    let (cluster, group) = (&run.cluster, Service::Om(SECOND_GROUP));
    let (_, first_leader) = cluster.registry().leader(group).await.expect("the store serves");
    let hand_over = async |raft_id| {
        sleep(Duration::from_millis(500)).await;
        cluster.admin(TransferLeadership { group, raft_id }).await.expect("the group is healthy");
    };
    let overtake = async {
        hand_over(None).await;
        within(run, "a name stays reserved", Duration::from_secs(3), directory_is_right).await;
        create_bucket_in(run, OmGroupId::FIRST, BUCKET).await;
        hand_over(Some(first_leader.raft_id)).await;
    };

    // A gateway would stop waiting, and ask the other leader.
    cluster.log.late_answers.lock().insert("ReserveName", Duration::from_secs(8));
    let [volume, name] = ["s3v", BUCKET].map(|name| BucketName::new(name).expect("a legal name"));
    let owner = bucket_in(run, OmGroupId::FIRST, BUCKETS[0]).await.expect("it exists").owner.id;
    let create =
        CreateNamespaceBucket { volume, name, owner, quota: Quota::default(), source: None };
    let create = cluster.registry().call_group(SECOND_GROUP, create);
    let (created, ()) = tokio::join!(create, overtake);
    run.trace.line(format!("the late creation: {created:?}"));
    if created.is_ok() {
        run.violation("two groups have created a bucket with the same name".to_owned());
    }
}
