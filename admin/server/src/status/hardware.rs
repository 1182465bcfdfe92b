//! Finds the nodes that fail together, because they run on one machine or store data on one disk.
//!
//! Placement treats all nodes as independent. Three containers on a laptop thus keep three replicas,
//! and any one of them may be stopped, but all data is lost with the laptop's disk. That is a valid
//! way to try a cluster, so it is not a problem of the status. It lowers the fault tolerance.
//!
//! Virtual machines on one host, and volumes of one storage array, look independent.

use std::collections::BTreeSet;

use admin_api::{ClusterStatus, Problem, ProblemCode, SharedHardware};
use wire::cluster::node::{NodeInfo, NodeState};
use wire::cluster::upgrade::ProcessInfo;
use wire::cluster::worker::REPORT_STALE_MS;
use wire::host::HostPort;
use wire::scm::operator::DatanodeInfo;
use wire::storage::domain::failing_together;

use crate::status::wording::{list, warning};

/// Compares the hardware that the processes have reported.
pub(super) fn find(
    nodes: &[NodeInfo],
    datanodes: &[DatanodeInfo],
    processes: &[ProcessInfo],
) -> SharedHardware {
    let (mut machines, mut devices, mut unknown) = (Vec::new(), Vec::new(), Vec::new());
    for node in nodes.iter().filter(|node| node.state != NodeState::Removed && node.may_store()) {
        let Some(address) = node.address.clone() else { continue };
        // The disks of a node that has just stopped may count as live for longer than its report.
        let serves = |disk: &DatanodeInfo| {
            disk.silent_ms.is_some_and(|ms| ms < REPORT_STALE_MS / 2)
                && node.datanodes.contains(&disk.datanode.id)
        };

        match processes.iter().find(|process| process.address == node.address) {
            Some(ProcessInfo { hardware, .. }) => {
                let Some(machine) = &hardware.machine else { continue };
                let own = BTreeSet::from_iter(hardware.devices.iter().map(|it| (machine, it)));
                devices.push((address.clone(), own));
                machines.push((address, BTreeSet::from([machine])));
            }
            None if datanodes.iter().any(serves) => unknown.push(address),
            None => {}
        }
    }
    let (machines, disks) = (failing_together(machines), failing_together(devices));
    SharedHardware { machines, disks, unknown }
}

/// Returns a problem for each node of which only the disks have reported.
pub(super) fn problems(status: &ClusterStatus) -> impl Iterator<Item = Problem> {
    names(status, &status.shared_hardware.unknown).into_iter().map(|name| {
        let what = format!("{name} has not reported its hardware and its certificates");
        let action = "If it has just started, wait. Otherwise check its log";
        warning(ProblemCode::CheckFailed, what, action).about(name)
    })
}

/// Says which nodes share hardware, such as `a, b and c share a machine and a disk`.
pub(super) fn describe(status: &ClusterStatus) -> String {
    let SharedHardware { machines, disks, .. } = &status.shared_hardware;
    let named = |nodes: &[HostPort]| list(&names(status, nodes));

    let of_machines = machines.iter().map(|nodes| {
        let disk = if disks.contains(nodes) { " and a disk" } else { "" };
        format!("{} share a machine{disk}", named(nodes))
    });
    let of_disks = disks.iter().filter(|nodes| !machines.contains(nodes));
    let of_disks = of_disks.map(|nodes| format!("{} share a disk", named(nodes)));
    Vec::from_iter(of_machines.chain(of_disks)).join("; ")
}

fn names(status: &ClusterStatus, addresses: &[HostPort]) -> BTreeSet<String> {
    let members = status.nodes.iter().filter(|node| node.state != NodeState::Removed);
    let found =
        members.filter(|node| node.address.as_ref().is_some_and(|it| addresses.contains(it)));
    found.map(|node| node.name.clone()).collect()
}
