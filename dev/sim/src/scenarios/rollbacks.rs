//! Scenarios in which voters are restored from old images, and the disks that show it come and go.
//!
//! A *witness* is a disk without a voter whose watermark proves the rollback.
//!
//! Not here: rollbacks whose witnesses stay (`accidents`).

use std::rc::Rc;
use std::time::Duration;

use admin_api::Service;
use platform::disk::DiskIo;
use tokio::time::{Instant, sleep};
use wire::ids::OmGroupId;

use super::accidents::{
    Keys, START_TIMEOUT, confirm, images, mount, recover, set_gone, start, starts,
};
use crate::audit;
use crate::cluster::CrashKind;
use crate::run::Run;
use crate::shape::{DiskSlot, NodeIndex};
use crate::wait::{REPAIR_TIMEOUT, within};

/// How long the nodes get to elect a leader, or to notice a rollback.
const SETTLE: Duration = Duration::from_secs(20);
/// How long clients try a store that must stay stopped.
const WATCH: Duration = Duration::from_secs(40);

/// The number of cases of [`witness_leaves`] and of [`images_differ`].
pub(crate) const WITNESS_CASES: u64 = 4;
pub(crate) const IMAGE_CASES: u64 = 4;

/// Returns all disks of these machines, including the system disks with the mount records.
fn whole_machines(nodes: &[NodeIndex]) -> Vec<DiskSlot> {
    nodes.iter().flat_map(|&node| [0, 1].map(|number| DiskSlot { node, number })).collect()
}

fn switch_off(run: &Run, nodes: &[NodeIndex]) {
    nodes.iter().for_each(|node| run.cluster.end(*node, CrashKind::PowerLost));
}

fn switch_on(run: &Run, nodes: &[NodeIndex]) {
    nodes.iter().for_each(|node| run.cluster.start(*node));
}

/// Returns the machines with a data disk, other than these.
fn witnesses(run: &Run, voters: &[NodeIndex]) -> Vec<NodeIndex> {
    let nodes = run.cluster.shape.data_disks().into_iter().map(|disk| disk.node);
    nodes.filter(|node| !voters.contains(node)).collect()
}

/// Takes away what the witnesses know. They are switched off, unless they have another OM group.
/// Then they lose their watermarks and backups instead.
fn silence(run: &Run, witnesses: &[NodeIndex]) {
    let cluster = &run.cluster;
    run.record_fault(&format!("the witnesses {witnesses:?} are gone"));
    switch_off(run, witnesses);
    if !cluster.shape.has_om_groups() {
        return;
    }

    for &node in witnesses {
        let disk = cluster.disks.mounts.disk(DiskSlot { node, number: 1 });
        for group in cluster.shape.raft_groups() {
            drop(disk.directory(&format!("backup-{}", group.name())).move_to(None));
        }
        disk.directory("disk1").remove("stamp").expect("the disk has a watermark");
    }
    switch_on(run, witnesses);
}

async fn expect_stopped(run: &Run, keys: &Keys, when: &str) {
    let count = keys.len();
    keys.write(run, WATCH).await;
    if keys.len() > count {
        run.violation(format!("rolled-back metadata has acknowledged a write {when}"));
    }
}

/// Recovers the last of these voters that is not told to defer to another. Even images of one
/// moment differ by the entries that were on their way.
async fn recover_newest(run: &Rc<Run>, voters: &[NodeIndex]) {
    for &node in voters.iter().rev() {
        run.cluster.stop(node).await;
        match run.cluster.recover(node, || false).await {
            Ok(()) => return,
            Err(error) if error.to_string().contains("has newer metadata") => {
                run.cluster.start(node);
                sleep(SETTLE).await;
            }
            Err(error) => return run.violation(format!("the recovery has failed: {error:#}")),
        }
    }
    run.violation("each voter refers the recovery to another".to_owned());
}

/// Restores all voters of a group from one image, and removes the witnesses once they have stopped
/// it. In the odd cases, the voters elect a leader before any witness runs. The last two cases end
/// with the return of one current voter instead of a recovery.
pub(crate) async fn witness_leaves(run: &Rc<Run>, group: OmGroupId, case: u64) {
    let (cluster, keys, nodes) = (&run.cluster, Keys::of(group), run.cluster.shape.om_nodes(group));
    let (disks, witnesses, mut old) = (whole_machines(&nodes), witnesses(run, &nodes), Vec::new());
    let imaged = keys.write_through(run, || old = images(run, &disks)).await;
    keys.write(run, Duration::from_secs(10)).await;
    sleep(Duration::from_secs(5)).await;
    switch_off(run, &nodes);
    let current = images(run, &whole_machines(&nodes[2..]));
    mount(run, &old);
    run.record_fault(&format!("OM group {group} is rolled back"));

    if case % 2 == 1 {
        switch_off(run, &witnesses);
        switch_on(run, &nodes);
        sleep(SETTLE).await;
    }
    switch_on(run, &cluster.nodes());
    sleep(SETTLE).await;
    silence(run, &witnesses);
    expect_stopped(run, &keys, "without its witnesses").await;

    switch_off(run, &nodes);
    switch_on(run, &nodes[..2]);
    expect_stopped(run, &keys, "after a restart").await;

    // Two voters are restored from the image again, so only one has the evidence.
    switch_off(run, &nodes);
    mount(run, &old[..4]);
    switch_on(run, &nodes[2..]);
    sleep(SETTLE).await;
    switch_on(run, &nodes);
    sleep(SETTLE).await;
    expect_stopped(run, &keys, "after a second rollback").await;

    let is_recovered = case < 2;
    if is_recovered {
        recover_newest(run, &nodes).await;
    } else {
        cluster.stop(nodes[2]).await;
        mount(run, &current);
    }
    switch_on(run, &nodes);
    sleep(SETTLE).await;
    switch_on(run, &witnesses);
    keys.wait_for_write(run).await;
    if is_recovered {
        confirm(run).await;
    }
    within(run, "voters are missing", START_TIMEOUT, audit::converged).await;
    keys.check(run, if is_recovered { imaged } else { Instant::now() }, &disks).await;
}

/// Restores two voters of a group from images of different moments, and starts them before the
/// third, which has every write.
///
/// | case | until the third starts, the two |
/// | --- | --- |
/// | 0 | run without witnesses |
/// | 1 | also restart |
/// | 2 | are stopped by the witnesses, which then leave |
/// | 3 | acknowledge a write, so that no voter has all |
pub(crate) async fn images_differ(run: &Rc<Run>, group: OmGroupId, case: u64) {
    let (cluster, keys, nodes) = (&run.cluster, Keys::of(group), run.cluster.shape.om_nodes(group));
    let (older, witnesses, mut old) = (&nodes[..2], witnesses(run, &nodes), Vec::new());
    for node in older {
        keys.write_through(run, || old.extend(images(run, &whole_machines(&[*node])))).await;
    }
    keys.write(run, Duration::from_secs(5)).await;
    sleep(Duration::from_secs(5)).await;
    switch_off(run, &nodes);
    mount(run, &old);
    run.record_fault(&format!("two voters of OM group {group} are rolled back"));

    if case != 2 {
        silence(run, &witnesses);
    }
    switch_on(run, older);
    sleep(SETTLE).await;
    let replicas = cluster.registry().replicas(Service::Om(group)).await;
    if replicas.iter().any(|(_, it)| it.leader == Some(it.raft_id)) == (case == 2) {
        return run.violation("only evidence must keep a majority from electing".to_owned());
    }
    match case {
        1 => {
            switch_off(run, older);
            switch_on(run, older);
            sleep(SETTLE).await;
        }
        2 => silence(run, &witnesses),
        3 => keys.wait_for_write(run).await,
        _ => {}
    }

    switch_on(run, &nodes);
    sleep(SETTLE).await;
    if case == 3 {
        return expect_stopped(run, &keys, "although both histories have writes").await;
    }
    switch_on(run, &witnesses);
    keys.wait_for_write(run).await;
    within(run, "voters are missing", START_TIMEOUT, audit::converged).await;
    // The images also lack blocks. Repair must find that out before the audit reads them.
    sleep(SETTLE).await;
    within(run, "replicas are not whole", REPAIR_TIMEOUT, audit::intact).await;
    keys.check(run, Instant::now(), &[]).await;
}

/// Restores the three disks with a server's voters and its system disk from one image, and removes
/// the fourth disk after the first start.
pub(crate) async fn witness_disk_leaves(run: &Rc<Run>) {
    let (cluster, keys, mut old) = (&run.cluster, Keys::default(), Vec::new());
    let replicas = cluster.registry().replicas(Service::OM).await;
    let mut disks = Vec::from_iter(replicas.iter().map(|(replica, _)| replica.disk));
    let mut witness = cluster.shape.disks_of(1);
    witness.retain(|disk| !disks.contains(disk));
    disks.push(DiskSlot { node: 1, number: 0 });

    let imaged = keys.write_through(run, || old = images(run, &disks)).await;
    keys.write(run, Duration::from_secs(4)).await;
    cluster.stop(1).await;
    mount(run, &old);

    for absent in [&[][..], &witness, &witness] {
        set_gone(run, absent);
        if starts(run, 1).await {
            return run.violation(format!("rolled-back metadata serves without {absent:?}"));
        }
    }
    recover(run, 1).await;
    start(run, 1).await;
    keys.check(run, imaged, &witness).await;
}

/// Restores two of a server's three disks from images of different moments. The third misses the
/// first start.
pub(crate) async fn disk_images_differ(run: &Rc<Run>) {
    let (cluster, keys, mut old) = (&run.cluster, Keys::default(), Vec::new());
    let slot = |number| DiskSlot { node: 1, number };
    for disks in [&[slot(0), slot(1)][..], &[slot(2)]] {
        keys.write_through(run, || old.extend(images(run, disks))).await;
    }
    keys.write(run, Duration::from_secs(4)).await;
    cluster.stop(1).await;
    mount(run, &old);

    set_gone(run, &[slot(3)]);
    start(run, 1).await;
    sleep(SETTLE).await;
    cluster.stop(1).await;
    cluster.disks.heal();

    start(run, 1).await;
    within(run, "voters are missing", START_TIMEOUT, audit::converged).await;
    within(run, "replicas are not whole", REPAIR_TIMEOUT, audit::intact).await;
    keys.check(run, Instant::now(), &[]).await;
}
