//! Named scenarios: one fault in a store of a fixed shape, and what users expect then.
//!
//! Not here: runs with random faults (`runner`).

pub(crate) mod accidents;
pub(crate) mod growth;
pub(crate) mod maintenance;
pub(crate) mod om_groups;
pub(crate) mod rollbacks;
pub(crate) mod single_replicas;
pub(crate) mod slowness;

use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use admin_api::DecommissionDatanode;
use checker::{BUCKETS, Condition, OpRequest, RequestOptions};
use futures_util::FutureExt;
use futures_util::future::join_all;
use node::config::Role;
use platform::disk_time::DiskSpeed;
use platform::simulated::DiskFaults;
use tokio::time::{Instant, sleep};
use wire::ids::OmGroupId;
use wire::scm::ContainerState;

use self::accidents::{CRASH_STEP, subsets};
use crate::cluster::CrashKind;
use crate::disks::DiskFault;
use crate::faults::{close_all, comes_back, disturb_disks};
use crate::plan::Plan;
use crate::plan::swarm::FaultSwarm;
use crate::plan::workload::WorkloadPlan;
use crate::run::Run;
use crate::runner::{self, RunResult};
use crate::shape::{DiskSlot, Formation, METADATA_ROLES, NodeShape, SSD, Shape, StoreKind};
use crate::wait::{REPAIR_TIMEOUT, within};
use crate::workload::{audit_buckets, try_perform};
use crate::{audit, inspect, seed};

/// Length of a long upload in bytes. It has two blocks.
pub(crate) const LONG_BYTES: u64 = 16 << 20;

/// A scenario.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Scenario {
    /// All disks of a server pause for three seconds under long uploads.
    DisksPause,
    /// One of three disks becomes twenty times slower under long uploads.
    SlowDisk,
    /// The disk that receives a copy answers with errors.
    CopyOntoFailedDisk,
    /// The disk that receives a copy stops answering.
    CopyOntoHungDisk,
    /// A disk hangs, gives errors or vanishes until it is taken out, and then works again.
    DiskReturns,
    /// One write fails on a disk while another disk is away.
    LastCopiesStay,
    /// A voter that has missed much returns on a slow link.
    SlowVoter,
    /// The disk of OM's leader becomes slow.
    SlowLeader,
    /// The leader of an idle group is killed, several times.
    IdleLeaderFails,
    /// All links, a gateway, a datanode or its links pause under long uploads and downloads.
    Pause,
    /// The same with the code 4+2.
    CodedPause,
    /// The link between a gateway and a datanode is cut.
    CutLink,
    /// One of six disks is replaced, and two others have many bad sectors.
    BadSectors,
    /// The disk of a datanode is put back to an earlier image.
    EarlierImage,
    /// A datanode is decommissioned under uploads, and its containers are sealed late.
    LateSeal,
    /// A store whose metadata disks are its limit grows from one OM group to several.
    GroupsScale,
    /// Many clients write to OM group 1, and the calls to group 0 are counted.
    SharedChecks,
    /// Keys are revoked while the checks of OM group 1 take long.
    LateChecks,
    /// OM group 1 learns of a reserved name after it has given the name back.
    LateReservation,
    /// Two OM groups reclaim space beside each other's closed containers.
    ForeignContainers,
    /// A store with one node grows under uploads, and then loses its first disk.
    StoreGrows,
    /// Objects with one replica by their class gain more, and then lose the first one.
    SingleReplicasGrow,
    /// One of four nodes is decommissioned, and hands its voters to the spare one.
    NodeLeaves,
    /// Two of three nodes are started with each other's disks.
    DisksSwapped,
    /// One of three nodes is replaced under uploads, live or dead.
    NodeReplaced,
    /// All three machines restart with new addresses, or with each other's.
    NodesMove,
    /// The founder's machine is reinstalled, and runs its first command line again.
    FounderReinstalled,
    /// The disk of one of three nodes is full.
    NodeFull,
    /// A cluster starts after eleven years.
    YearsPass,
    /// Two of three disks are destroyed.
    TwoOfThreeLost,
    /// Two of four disks are destroyed.
    TwoOfFourLost,
    /// Three of ten disks are destroyed.
    ThreeOfTenLost,
    /// The one or three directories for metadata are destroyed.
    MetadataDirsLost,
    /// Some of four disks go back in time. In half of the cases the others miss a start.
    RolledBack,
    /// The power fails during a recovery.
    RecoveryCrashes,
    /// One, two or all of three meta nodes lose their disks.
    MetaNodesLost,
    /// The founder of a cluster loses its replicas, but keeps its keys and its data.
    FounderMetadataLost,
    /// One of two nodes is lost, and removed after a recovery.
    SecondOfTwoLost,
    /// Voters return that were declared lost.
    VotersReturn,
    /// One, two or all of the three nodes of one of two OM groups lose their disks.
    GroupNodesLost,
    /// Voters of one of two OM groups return that were declared lost.
    GroupVotersReturn,
    /// One of two OM groups goes back in time, with or without its automatic backups.
    GroupRolledBack,
    /// All voters go back in time, and the nodes that prove it are switched off.
    WitnessLeaves,
    /// The same for an added OM group, whose witnesses lose their watermarks.
    GroupWitnessLeaves,
    /// The same on a single server, whose fourth disk is removed.
    WitnessDiskLeaves,
    /// Two voters go back to different moments, and start before the third.
    ImagesDiffer,
    /// The same for an added OM group.
    GroupImagesDiffer,
    /// The same on a single server.
    DiskImagesDiffer,
}

impl Scenario {
    /// Returns the sets of disks that it strikes, one in each case.
    fn subsets(self) -> Vec<Vec<DiskSlot>> {
        match self {
            Self::TwoOfThreeLost => subsets(3, &[2]),
            Self::TwoOfFourLost => subsets(4, &[2]),
            Self::ThreeOfTenLost => subsets(10, &[3]),
            Self::RolledBack => subsets(4, &[1, 2, 3]),
            _ => vec![Vec::new()],
        }
    }

    /// Returns the number of its cases. That many seeds in a row run them all.
    pub(crate) fn cases(self) -> u64 {
        let variants = match self {
            Self::RolledBack | Self::MetadataDirsLost | Self::GroupVotersReturn => 2,
            Self::NodeReplaced | Self::NodesMove => 2,
            Self::GroupRolledBack => 4,
            Self::WitnessLeaves | Self::GroupWitnessLeaves => rollbacks::WITNESS_CASES,
            Self::ImagesDiffer => rollbacks::IMAGE_CASES,
            // The last case leaves the group stopped, and the audit of the buckets needs it.
            Self::GroupImagesDiffer => rollbacks::IMAGE_CASES - 1,
            Self::GroupNodesLost => 6,
            Self::MetaNodesLost => 3,
            Self::DisksSwapped => 9,
            Self::SlowDisk => 9,
            Self::DiskReturns => 15,
            Self::Pause | Self::CodedPause => slowness::PAUSES,
            Self::RecoveryCrashes => CRASH_STEP,
            _ => 1,
        };
        variants * self.subsets().len() as u64
    }

    /// Returns the number of its OM groups.
    fn om_groups(self) -> u64 {
        match self {
            Self::GroupsScale => 4,
            Self::SharedChecks
            | Self::LateChecks
            | Self::LateReservation
            | Self::ForeignContainers
            | Self::GroupNodesLost
            | Self::GroupVotersReturn
            | Self::GroupRolledBack
            | Self::GroupWitnessLeaves
            | Self::GroupImagesDiffer => 2,
            _ => 1,
        }
    }

    /// Returns whether it loses metadata or sets it back.
    fn is_accident(self) -> bool {
        self as u8 >= Self::TwoOfThreeLost as u8
    }

    /// Returns its store and clients.
    fn plan(self, seed: u64, variant: u64) -> Plan {
        let (kind, disks, bytes_per_second) = match self {
            Self::DisksPause => (StoreKind::Disks, 4, 20_000_000),
            // Here a whole block would take the sick disk longer than a stall is remembered.
            Self::SlowDisk if seed == 1 => (StoreKind::Disks, 3, 5_000_000),
            Self::SlowDisk => (StoreKind::Disks, 3, 16_000_000),
            Self::BadSectors => (StoreKind::Disks, 6, 100_000_000),
            Self::Pause => (StoreKind::Roles, 4, 100_000_000),
            Self::StoreGrows
            | Self::SingleReplicasGrow
            | Self::NodeLeaves
            | Self::DisksSwapped
            | Self::NodeReplaced
            | Self::NodesMove
            | Self::FounderReinstalled
            | Self::NodeFull
            | Self::YearsPass
            | Self::SecondOfTwoLost => (StoreKind::Cluster, 3, 100_000_000),
            Self::LastCopiesStay => (StoreKind::Disks, 6, 100_000_000),
            Self::DiskReturns | Self::TwoOfThreeLost | Self::DiskImagesDiffer => {
                (StoreKind::Disks, 3, 100_000_000)
            }
            Self::ThreeOfTenLost => (StoreKind::Disks, 10, 100_000_000),
            Self::TwoOfFourLost
            | Self::MetadataDirsLost
            | Self::RolledBack
            | Self::WitnessDiskLeaves
            | Self::RecoveryCrashes => (StoreKind::Disks, 4, 100_000_000),
            _ => (StoreKind::Roles, 6, 100_000_000),
        };
        let (is_accident, has_groups) = (self.is_accident(), self.om_groups() > 1);

        let mut rng = seed::stream(seed, "scenario");
        let mut shape = Shape::with_disks(&mut rng, kind, disks);
        if is_accident && kind == StoreKind::Disks {
            let metadata_dirs =
                if self == Self::MetadataDirsLost { 1 + 2 * variant as u32 } else { 0 };
            shape.nodes.insert(1, NodeShape { metadata_dirs, ..shape.nodes[&1] });
        } else if kind == StoreKind::Roles {
            shape.nodes.retain(|node, _| *node > 20);
            shape.nodes.extend((1..=3).map(|node| (node, NodeShape::new(METADATA_ROLES, 1))));
            let datanodes = (11..).take(disks as usize - 3);
            shape.nodes.extend(datanodes.map(|node| (node, NodeShape::new(&[Role::Datanode], 1))));
        } else if self == Self::StoreGrows {
            shape.nodes = (1..=3).map(|node| (node, NodeShape::new(&Role::ALL, 1))).collect();
            shape.late_nodes = [2, 3].into();
        } else if self == Self::NodeLeaves {
            shape.nodes = (1..=4).map(|node| (node, NodeShape::new(&Role::ALL, 1))).collect();
        } else if self == Self::DisksSwapped {
            shape.nodes = (1..=3).map(|node| (node, NodeShape::new(&Role::ALL, 3))).collect();
        } else if kind == StoreKind::Cluster {
            // The nodes that come and go serve no clients.
            let count = match self {
                Self::NodeReplaced => 4,
                Self::SecondOfTwoLost => 2,
                _ => 3,
            };
            let roles = |node| if node <= 2.min(count - 1) { &Role::ALL } else { METADATA_ROLES };
            shape.nodes = (1..=count).map(|node| (node, NodeShape::new(roles(node), 1))).collect();
            shape.late_nodes = (4..=count).collect();
        }
        if self == Self::FounderReinstalled {
            shape.formation = Formation::Tokens;
        }
        (1..self.om_groups()).for_each(|_| shape.add_group(3));
        let settings = &mut shape.settings;
        settings.disk_speed = DiskSpeed { bytes_per_second, ..SSD };
        (settings.container_bytes_max, settings.body_memory_bytes) = (256 << 20, 96 << 20);
        (settings.dead_silence_ms, settings.repair_delay_ms) = (150_000, 1000);
        (settings.is_old, settings.block_bytes) = (false, 8 << 20);
        match self {
            Self::StoreGrows => settings.block_bytes = 640 << 10,
            Self::SlowVoter => settings.log_keep_bytes = 256 << 20,
            // Small logs would force a checkpoint after every few keys.
            Self::GroupsScale | Self::SharedChecks => {
                (settings.log_segment_bytes, settings.log_keep_bytes) = (256 << 10, 256 << 20);
            }
            Self::BadSectors | Self::CodedPause => settings.coded_body_bytes_min = 100_000,
            _ => {}
        }

        let mut workload = WorkloadPlan::draw(&mut rng, true);
        (workload.keys, workload.has_events) = (6, false);
        workload.adds_groups_late = self == Self::GroupsScale;
        workload.groups[1] = u8::from(has_groups && !workload.adds_groups_late);
        Plan { shape, workload, swarm: FaultSwarm::none(), is_coded: false }
    }

    /// Runs it.
    pub(crate) fn run(self, seed: u64, is_verbose: bool) -> RunResult {
        let (case, subsets) = (seed % self.cases(), self.subsets());
        let (subset, variant) =
            (&subsets[case as usize % subsets.len()], case / subsets.len() as u64);
        let (group, variant) =
            (OmGroupId((variant % self.om_groups()) as u8), variant / self.om_groups());

        runner::run(seed, self.plan(seed, variant), is_verbose, async |run| {
            runner::found(run).await;
            // Two nodes cannot hold three replicas.
            if self != Self::SecondOfTwoLost {
                let timeout = Duration::from_secs(60);
                within(run, "the store is not whole", timeout, audit::redundancy).await;
            }
            if self != Self::StoreGrows {
                if !run.plan.adds_groups_late {
                    within(run, "voters are missing", Duration::from_secs(60), audit::converged)
                        .await;
                }
                audit::serves(run).await;
            }
            run.cluster.may_need_recovery.set(self.is_accident());
            match self {
                Self::DisksPause => disks_pause(run).await,
                Self::SlowDisk => slow_disk(run, case).await,
                Self::CopyOntoFailedDisk => {
                    let faults =
                        DiskFaults { writes_fail: true, reads_fail: true, ..DiskFaults::default() };
                    copy_onto_failed_disk(run, DiskFault::Errors(faults)).await;
                }
                Self::CopyOntoHungDisk => copy_onto_failed_disk(run, DiskFault::Hangs).await,
                Self::DiskReturns => disk_returns(run, case).await,
                Self::LastCopiesStay => last_copies_stay(run).await,
                Self::SlowVoter => slowness::slow_voter(run).await,
                Self::SlowLeader => slowness::slow_leader(run).await,
                Self::IdleLeaderFails => slowness::idle_leader_fails(run).await,
                Self::Pause | Self::CodedPause => slowness::pause(run, variant).await,
                Self::CutLink => slowness::cut_link(run).await,
                Self::BadSectors => slowness::bad_sectors(run).await,
                Self::LateSeal => late_seal(run).await,
                Self::EarlierImage => earlier_image(run).await,
                Self::GroupsScale => om_groups::scaling(run).await,
                Self::SharedChecks => om_groups::shared_checks(run).await,
                Self::LateChecks => om_groups::late_checks(run).await,
                Self::LateReservation => om_groups::late_reservation(run).await,
                Self::ForeignContainers => accidents::foreign_containers(run).await,
                Self::StoreGrows => growth::grow_and_lose_first_disk(run).await,
                Self::SingleReplicasGrow => single_replicas::gain_redundancy(run).await,
                Self::NodeLeaves => growth::decommission_founder(run).await,
                Self::DisksSwapped => growth::swap_disks(run, case).await,
                Self::NodeReplaced => maintenance::replace_node(run, case == 1).await,
                Self::NodesMove => maintenance::move_all(run, case == 1).await,
                Self::FounderReinstalled => maintenance::reinstall_founder(run).await,
                Self::NodeFull => maintenance::fill_node(run).await,
                Self::YearsPass => maintenance::let_years_pass(run).await,
                Self::SecondOfTwoLost => maintenance::lose_second_of_two(run).await,
                Self::TwoOfThreeLost | Self::TwoOfFourLost | Self::ThreeOfTenLost => {
                    accidents::lose_disks(run, subset).await;
                }
                Self::MetadataDirsLost => {
                    accidents::lose_disks(run, &run.cluster.shape.disks_of(1)[4..]).await;
                }
                Self::RolledBack => accidents::roll_back(run, subset, variant == 1).await,
                Self::RecoveryCrashes => accidents::recovery_crashes(run).await,
                Self::MetaNodesLost | Self::GroupNodesLost => {
                    let accident = accidents::lose_meta_nodes(run, group, variant as usize + 1);
                    accidents::beside(run, group, accident).await;
                }
                Self::FounderMetadataLost => accidents::lose_founder_metadata(run).await,
                Self::VotersReturn | Self::GroupVotersReturn => {
                    let accident = accidents::voters_return(run, group).map(|()| Vec::new());
                    accidents::beside(run, group, accident).await;
                }
                Self::GroupRolledBack => {
                    let accident = accidents::roll_back_group(run, group, variant == 0);
                    accidents::beside(run, group, accident).await;
                }
                Self::WitnessLeaves => rollbacks::witness_leaves(run, OmGroupId(0), case).await,
                Self::GroupWitnessLeaves => {
                    rollbacks::witness_leaves(run, OmGroupId(1), case).await
                }
                Self::WitnessDiskLeaves => rollbacks::witness_disk_leaves(run).await,
                Self::ImagesDiffer => rollbacks::images_differ(run, OmGroupId(0), case).await,
                Self::GroupImagesDiffer => rollbacks::images_differ(run, OmGroupId(1), case).await,
                Self::DiskImagesDiffer => rollbacks::disk_images_differ(run).await,
            }
            audit_buckets(run).await;
            if !self.is_accident() && !matches!(self, Self::StoreGrows | Self::SingleReplicasGrow) {
                audit::reads(run).await;
            }
        })
    }
}

/// Writes the first `count` keys at once. Returns the errors.
pub(crate) async fn upload(run: &Run, count: usize, bytes: u64) -> Vec<String> {
    let put = async |key| {
        let request = OpRequest::Put { key, condition: Condition::None, bytes, by_upload: false };
        try_perform(run, run.cluster.gateways()[0], request, RequestOptions::default()).await
    };
    let outcomes = join_all((0..count).map(put)).await.into_iter();
    outcomes.filter_map(|outcome| Some(outcome.err()?.to_string())).collect()
}

/// A disk returns without a restart and with its voters, unless a sync has failed on it.
async fn disk_returns(run: &Rc<Run>, case: u64) {
    let errors = |faults| DiskFault::Errors(faults);
    let (fault, must_return) = [
        (DiskFault::Hangs, true),
        (DiskFault::Gone, true),
        (errors(DiskFaults { reads_fail: true, ..DiskFaults::default() }), true),
        (errors(DiskFaults { writes_fail: true, ..DiskFaults::default() }), true),
        (errors(DiskFaults { next_sync_fails: true, ..DiskFaults::default() }), false),
    ][case as usize % 5];
    let (cluster, disk) = (&run.cluster, run.cluster.shape.disks_of(1)[case as usize / 5]);

    // The second time, a disk that has returned fails.
    for _ in 0..2 {
        let mut failed = upload(run, 2, LONG_BYTES).await;
        run.record_fault(&format!("disk {disk} has {fault:?}"));
        let is_out = async |run: Rc<Run>| {
            // The sync that fails may be that of a voter, which only ends that.
            run.cluster.disks.set_fault(disk, Some(fault));
            let is_out = run.cluster.registry().datanode(disk).is_some_and(|it| it.has_failed());
            if is_out { Ok(()) } else { Err(upload(&run, 1, 1000).await.concat()) }
        };
        within(run, "the disk is not taken out", Duration::from_secs(300), is_out).await;
        failed.extend(upload(run, 4, 1 << 20).await);

        cluster.disks.set_fault(disk, None);
        let has_returned = comes_back(run, disk, Duration::from_secs(60)).await;
        if has_returned != must_return || !failed.is_empty() {
            run.violation(format!("the disk has returned: {has_returned}; uploads: {failed:?}"));
        }
        if !has_returned {
            cluster.end(disk.node, CrashKind::Killed);
            cluster.start(disk.node);
            return audit::serves(run).await;
        }
        within(run, "the voters do not return", Duration::from_secs(60), audit::converged).await;
        within(run, "the store is not whole", Duration::from_secs(120), audit::redundancy).await;
    }
}

/// A disk that is still read is not opened again while another is away, because that may fail.
async fn last_copies_stay(run: &Rc<Run>) {
    let (cluster, disks) = (&run.cluster, run.cluster.shape.disks_of(1));
    let (away, failing) = (disks[0], disks[1]);
    let fail = async |disk, fault| {
        cluster.disks.set_fault(disk, Some(fault));
        let is_out = async |run: Rc<Run>| {
            let is_out = run.cluster.registry().datanode(disk).is_some_and(|it| it.has_failed());
            if is_out { Ok(()) } else { Err(upload(&run, 4, 2 << 20).await.concat()) }
        };
        within(run, "the disk is not taken out", Duration::from_secs(60), is_out).await;
    };
    let mut failed = upload(run, 2, LONG_BYTES).await;
    fail(away, DiskFault::Gone).await;
    sleep(Duration::from_secs(30)).await;

    // The fault ends before the server tests the disk, so it cannot know that it has ended.
    fail(failing, DiskFault::Errors(DiskFaults { writes_fail: true, ..DiskFaults::default() }))
        .await;
    cluster.disks.set_fault(failing, None);
    let is_opened = comes_back(run, failing, Duration::from_secs(60)).await;
    let is_read = cluster.registry().datanode(failing).is_some_and(|it| !it.is_gone());
    failed.extend(upload(run, 2, LONG_BYTES).await);
    if is_opened || !is_read || !failed.is_empty() {
        run.violation(format!("opened again: {is_opened}; read: {is_read}; uploads: {failed:?}"));
    }

    cluster.disks.set_fault(away, None);
    if !comes_back(run, failing, Duration::from_secs(120)).await {
        run.violation("the disk stays out after the other has returned".to_owned());
    }
}

/// No disk is at fault if all pause. So no upload may fail, and no replica may be excluded.
async fn disks_pause(run: &Rc<Run>) {
    let pause = async {
        sleep(Duration::from_millis(2500)).await;
        let disks = run.cluster.shape.disks_of(1);
        disturb_disks(run, &disks, DiskFault::Hangs, Duration::from_secs(3)).await;
    };
    let (errors, ()) = tokio::join!(upload(run, 6, LONG_BYTES), pause);

    let excluded = audit::excluded_replicas(run).await.len();
    if !errors.is_empty() || excluded > 0 {
        let failed = errors.len();
        run.violation(format!(
            "a pause of the disks failed {failed} of 6 uploads and excluded {excluded} replicas"
        ));
    }
}

/// Two healthy disks are enough. So uploads lose at most ten seconds, then keep 80 % of their rate,
/// and none fails.
async fn slow_disk(run: &Rc<Run>, case: u64) {
    let bytes_per_second = run.cluster.settings().disk_speed.bytes_per_second;
    let time_of_round = async || {
        let begun = Instant::now();
        for error in upload(run, 2, LONG_BYTES).await {
            run.violation(format!("an upload failed beside a slow disk: {error}"));
        }
        run.trace.line(format!("a round of uploads took {:?}", begun.elapsed()));
        begun.elapsed()
    };

    let healthy = time_of_round().await;
    let disk = run.cluster.shape.data_disks()[(case as usize + 1) % 3];
    let slow = DiskSpeed { bytes_per_second: bytes_per_second / 20, ..SSD };
    run.cluster.disks.set_fault(disk, Some(DiskFault::Slow(slow)));
    let lost = time_of_round().await.saturating_sub(healthy);

    let (mut rounds, mut took) = (0, Duration::ZERO);
    while took < Duration::from_secs(30) {
        (rounds, took) = (rounds + 1, took + time_of_round().await);
    }
    let percent = 100 * rounds * healthy.as_millis() / took.as_millis();
    run.cluster.disks.set_fault(disk, None);
    if lost > Duration::from_secs(10) || percent < 80 {
        run.violation(format!("a slow disk cost {lost:?}, and then left {percent} % of the rate"));
    }
}

/// Another disk could take the copy, so the container must soon have its replicas again.
async fn copy_onto_failed_disk(run: &Rc<Run>, fault: DiskFault) {
    let cluster = &run.cluster;
    upload(run, 2, LONG_BYTES).await;

    // Lose a replica of the fullest container. The groups would not survive the loss of two voters,
    // so prefer a node without one.
    let containers = inspect::containers(run).await.unwrap_or_default();
    let blocks = |it: &&wire::scm::operator::ContainerDetails| {
        inspect::valid(it).map(|it| it.used_bytes).max()
    };
    let fullest = containers.iter().max_by_key(blocks).expect("the uploads have a container");
    close_all(run).await;
    sleep(Duration::from_secs(5)).await;
    let homes = fullest.replicas.iter().filter_map(|it| cluster.registry().home_of(it.datanode));
    let holder = homes.max().expect("it has run");
    cluster.end(holder.node, CrashKind::PowerLost);

    // Break the disk that receives the copy.
    let copy = format!("{:016x}.copy", fullest.container.0);
    let receives = |disk: &_| !cluster.disks.datanode_files(*disk, &copy).is_empty();
    let target = loop {
        sleep(Duration::from_millis(20)).await;
        if let Some(disk) = cluster.shape.data_disks().into_iter().find(receives) {
            break disk;
        }
        assert!(run.world.elapsed_ms() < 600_000, "the replica is never copied");
    };
    cluster.disks.set_fault(target, Some(fault));
    run.record_fault(&format!("disk {target} fails"));

    let begun = Instant::now();
    let is_copied = async |run: Rc<Run>| {
        let mut all = inspect::containers(&run).await?.into_iter();
        let container = all.find(|it| it.container == fullest.container).ok_or("it is gone")?;
        let homes = inspect::valid(&container).map(|it| cluster.registry().home_of(it.datanode));
        let sound = homes.flatten().filter(|disk| ![holder, target].contains(disk)).count();
        if sound == 3 { Ok(()) } else { Err(format!("{container:?}")) }
    };
    within(run, "the replica is not copied", Duration::from_secs(600), is_copied).await;
    if begun.elapsed() > Duration::from_secs(30) {
        let seconds = begun.elapsed().as_secs();
        run.violation(format!("a copy onto a failed disk held the repair up for {seconds} s"));
    }
}

/// A container takes blocks until it is sealed, so an earlier copy of it would lack some.
async fn late_seal(run: &Rc<Run>) {
    let (cluster, commands) = (&run.cluster, &run.cluster.log.stale_commands);
    tokio::task::spawn_local(audit::watch_read_backs(run.clone()));
    let s3 = cluster.s3(cluster.gateways()[0], None);
    let put = async |number: u32| {
        let put =
            s3.put_object(BUCKETS[0], &format!("late/{number}"), vec![7; 50_000].into()).await;
        put.map_err(|error| run.violation(format!("late/{number}: {error}"))).ok();
    };
    cluster.outside.run(put(0)).await;

    commands.loses_closes.store(true, Ordering::Relaxed);
    let containers = inspect::containers(run).await.unwrap_or_default();
    let open = containers.iter().filter(|it| it.state == ContainerState::Open);
    let used = open.flat_map(|it| &it.replicas).max_by_key(|it| it.used_bytes);
    let id = used.expect("the upload has a container").datanode.to_string();
    cluster.admin(DecommissionDatanode { id, force: false }).await.expect("five are left");
    for number in 1..100 {
        cluster.outside.run(put(number)).await;
        sleep(Duration::from_millis(100)).await;
    }

    commands.loses_closes.store(false, Ordering::Relaxed);
    within(run, "replicas are not whole", REPAIR_TIMEOUT, audit::intact).await;
}

/// The other replicas have what the disk has forgotten, so every key must still be read.
async fn earlier_image(run: &Rc<Run>) {
    let cluster = &run.cluster;
    upload(run, 6, 100_000).await;
    let containers = inspect::containers(run).await.unwrap_or_default();
    let fullest = containers.iter().flat_map(inspect::valid).max_by_key(|it| it.used_bytes);
    let disk = fullest.and_then(|it| cluster.registry().home_of(it.datanode)).expect("it has run");
    let image = cluster.disks.mounts.disk(disk).image(run.seed);
    upload(run, 6, 100_000).await;

    cluster.end(disk.node, CrashKind::PowerLost);
    cluster.disks.mount(disk, image);
    cluster.start(disk.node);
    audit::serves(run).await;
}
