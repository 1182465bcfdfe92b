//! A scenario in which objects lose the reason for their single replica.
//!
//! A cluster stores `REDUCED_REDUNDANCY` with one replica, and is then restarted with the default
//! settings. These objects must gain replicas, although nodes crash meanwhile, and must survive the
//! loss of the node that had the only one.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use checker::BUCKETS;
use http::{HeaderMap, HeaderValue};
use node::config::Role;
use tokio::time::sleep;
use wire::storage::block::Replication;

use crate::cluster::CrashKind;
use crate::run::Run;
use crate::wait::within;
use crate::{audit, inspect};

const BUCKET: &str = BUCKETS[0];
const OBJECTS: u8 = 6;
const OBJECT_BYTES: usize = 200_000;
const TIMEOUT: Duration = Duration::from_secs(300);

pub(crate) async fn gain_redundancy(run: &Rc<Run>) {
    let cluster = &run.cluster;
    put(run, 0..OBJECTS).await;
    let containers = inspect::containers(run).await.unwrap_or_default();
    let pinned = containers.iter().filter(|it| it.replication == Replication::PinnedOne);
    let fullest = pinned.flat_map(inspect::valid).max_by_key(|it| it.used_bytes);
    let Some(holder) = fullest.and_then(|it| cluster.registry().home_of(it.datanode)) else {
        return run.violation("the setting has not given the objects one replica".to_owned());
    };

    run.record_fault("all nodes restart with the default storage classes");
    cluster.has_default_classes.set(true);
    cluster.nodes().into_iter().for_each(|node| cluster.end(node, CrashKind::Killed));
    cluster.nodes().into_iter().for_each(|node| cluster.start(node));

    sleep(Duration::from_millis(1000 + run.seed * 731 % 8000)).await;
    let nodes = cluster.nodes();
    let victim = nodes[run.seed as usize % nodes.len()];
    run.record_fault(&format!("node {victim} loses power"));
    cluster.end(victim, CrashKind::PowerLost);
    cluster.start(victim);
    run.reconnect();
    audit::serves(run).await;

    put(run, OBJECTS..2 * OBJECTS).await;
    within(run, "objects keep one replica", TIMEOUT, have_three_replicas).await;
    within(run, "the store is not whole", TIMEOUT, audit::redundancy).await;

    run.record_fault(&format!("node {} loses its disk", holder.node));
    cluster.wipe(holder.node);
    let gateway = cluster.ready(Role::Gateway).into_iter().find(|node| *node != holder.node);
    let s3 = run.s3(gateway.expect("two nodes have a gateway"));
    for number in 0..2 * OBJECTS {
        let key = key_of(number);
        let read = async { s3.get_object(BUCKET, &key).await?.bytes(2 * OBJECT_BYTES).await };
        match cluster.outside.run(read).await {
            Ok(body) if body == content(number) => {}
            Ok(_) => return run.violation(format!("{key} has wrong bytes")),
            Err(error) => return run.violation(format!("{key} was lost with the disk: {error}")),
        }
    }
}

async fn have_three_replicas(run: Rc<Run>) -> Result<(), String> {
    let containers = inspect::containers(&run).await?;
    let lacking = containers.iter().find(|container| {
        inspect::valid(container).any(|it| it.used_bytes > 0)
            && inspect::valid(container).count() < 3
    });
    lacking.map_or(Ok(()), |container| Err(format!("{container:?}")))
}

async fn put(run: &Run, numbers: std::ops::Range<u8>) {
    let s3 = run.s3(run.cluster.ready(Role::Gateway)[0]);
    let mut headers = HeaderMap::new();
    headers.insert("x-amz-storage-class", HeaderValue::from_static("REDUCED_REDUNDANCY"));
    for number in numbers {
        let key = key_of(number);
        let put = s3.put_object_with(BUCKET, &key, content(number).into(), headers.clone());
        if let Err(error) = run.cluster.outside.run(put).await {
            run.violation(format!("{key} could not be written: {error}"));
        }
    }
}

fn key_of(number: u8) -> String {
    format!("reduced/{number}")
}

fn content(number: u8) -> Bytes {
    vec![number; OBJECT_BYTES].into()
}
