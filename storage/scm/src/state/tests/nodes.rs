//! The records of nodes.

use uuid::Uuid;
use wire::cluster::node::{RegisterNode, Role};
use wire::ids::NodeId;

use super::{TestScmState, forget_datanode, register};
use crate::command::Command;
use crate::schema::{datanodes, nodes};
use crate::state::Reply;

fn node_id(number: u128) -> NodeId {
    NodeId(Uuid::from_u128(number))
}

fn register_node(id: u128, name: &str, address: &str) -> Command {
    let (name, address) = (name.to_owned(), address.parse().unwrap());
    let (roles, version) = (vec![Role::Datanode], "0.5.0".to_owned());
    Command::RegisterNode(RegisterNode {
        id: node_id(id),
        name,
        address,
        roles,
        version,
        joined_ms: 7,
    })
}

fn register_disk(number: u64, address: Option<&str>, owner: Option<u128>) -> Command {
    let Command::RegisterDatanode(mut command) = register(number) else { unreachable!() };
    command.datanode.address = address.map(|address| address.parse().unwrap());
    command.owner = owner.map(node_id);
    Command::RegisterDatanode(command)
}

fn listed(core: &TestScmState) -> Vec<String> {
    let all = nodes(&core.store.view()).unwrap().into_iter();
    all.map(|(id, row)| format!("{} {} {}", id.0.as_u128(), row.name, row.address)).collect()
}

/// Returns the owner of each datanode, or 0.
fn owners(core: &TestScmState) -> Vec<u128> {
    let all = datanodes(&core.store.view()).unwrap().into_values();
    all.map(|row| row.owner.map_or(0, |id| id.0.as_u128())).collect()
}

#[test]
fn a_reinstalled_machine_replaces_its_record_and_a_moved_one_keeps_it() {
    let mut core = TestScmState::new();
    core.apply_twice(&register_node(1, "a", "a:1"));
    core.apply_twice(&register_node(2, "b", "b:1"));

    // One node takes the address of another, which has not reported its new one yet.
    core.apply_twice(&register_node(1, "a", "b:1"));
    assert_eq!(listed(&core), ["1 a b:1", "2 b b:1"]);

    core.apply_twice(&register_node(3, "a", "b:1"));
    assert_eq!(listed(&core), ["2 b b:1", "3 a b:1"]);
    core.apply_twice(&Command::UnregisterNode(node_id(2)));
    assert_eq!(listed(&core), ["3 a b:1"]);
}

#[test]
fn a_record_is_deleted_only_on_request_and_once_the_node_has_no_datanode() {
    let mut core = TestScmState::new();
    core.apply(&register_node(1, "a", "a:1"));
    for number in [1, 2] {
        core.apply(&register_disk(number, Some("a:1"), Some(1)));
    }
    core.apply(&register_node(2, "a", "a:1"));
    core.apply(&Command::UnregisterNode(node_id(1)));

    core.apply_twice(&forget_datanode(1, &[], true));
    core.apply_twice(&forget_datanode(2, &[], false));
    assert_eq!((listed(&core).len(), owners(&core)), (2, vec![1]));
    core.apply_twice(&forget_datanode(2, &[], true));
    assert_eq!(listed(&core).len(), 2, "the node still has the cluster key");
    core.apply(&Command::UnregisterNode(node_id(1)));
    assert_eq!(listed(&core), ["2 a a:1"]);
}

#[test]
fn the_disks_of_a_machine_get_their_first_owner_together() {
    let mut core = TestScmState::new();
    let addresses = [None, None, Some("b:1"), Some("b:1"), Some("c:1"), Some("c:1")];
    for (number, address) in (1..).zip(addresses) {
        core.apply(&register_disk(number, address, None));
    }

    // A single server founds a cluster, a node reports, and one starts at a new address.
    core.apply(&register_disk(1, Some("a:1"), Some(1)));
    assert_eq!(owners(&core), [1, 1, 0, 0, 0, 0]);
    core.apply(&register_node(2, "b", "b:1"));
    core.apply(&register_disk(5, Some("moved:1"), Some(3)));
    assert_eq!(owners(&core), [1, 1, 2, 2, 3, 3]);

    // An adopted disk changes its owner alone.
    core.apply(&register_disk(3, Some("a:1"), Some(1)));
    assert_eq!(owners(&core), [1, 1, 1, 2, 3, 3]);
}

#[test]
fn a_successor_does_not_claim_the_disks_of_a_node_that_was_lost_before_the_upgrade() {
    let mut core = TestScmState::new();
    core.apply(&register_disk(1, Some("a:1"), None));

    let joined_ms = 1_000_000;
    let Command::RegisterDatanode(mut disk) = register_disk(2, Some("a:1"), Some(2)) else {
        unreachable!()
    };
    disk.now_ms = joined_ms;
    core.apply(&Command::RegisterDatanode(disk));
    assert_eq!(owners(&core), [0, 0]);

    let Command::RegisterNode(node) = register_node(2, "a", "a:1") else { unreachable!() };
    core.apply(&Command::RegisterNode(RegisterNode { joined_ms, ..node }));
    assert_eq!(owners(&core), [0, 2]);
}

#[test]
fn a_removed_node_never_registers_again() {
    let mut core = TestScmState::new();
    core.apply(&register_node(1, "a", "a:1"));
    core.apply(&register_disk(1, Some("a:1"), Some(1)));
    core.apply_twice(&Command::RemoveNode(node_id(1)));

    // None of these deletes the mark.
    core.apply(&forget_datanode(1, &[], true));
    core.apply(&register_node(2, "a", "a:1"));
    core.apply(&Command::UnregisterNode(node_id(1)));
    for command in [register_node(1, "a", "b:1"), register_disk(1, Some("a:1"), Some(1))] {
        assert!(matches!(core.apply(&command), Reply::Refused(_)));
    }
    assert_eq!(core.apply(&register_disk(1, Some("a:1"), Some(2))), Reply::Done);
}
