//! The records of nodes.

use uuid::Uuid;
use wire::ids::NodeId;
use wire::node::RegisterNode;

use super::{TestScmState, forget_datanode, register};
use crate::command::Command;
use crate::schema::nodes;

fn register_node(id: u128, name: &str, address: &str) -> Command {
    let (id, address) = (NodeId(Uuid::from_u128(id)), address.parse().unwrap());
    Command::RegisterNode(RegisterNode { id, name: name.to_owned(), address })
}

fn listed(core: &TestScmState) -> Vec<String> {
    let all = nodes(&core.store.view()).unwrap().into_iter();
    all.map(|(id, row)| format!("{} {} {}", id.0.as_u128(), row.name, row.address)).collect()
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
    core.apply_twice(&Command::RemoveNode(NodeId(Uuid::from_u128(2))));
    assert_eq!(listed(&core), ["3 a b:1"]);
}

#[test]
fn a_node_is_forgotten_with_its_last_datanode() {
    let mut core = TestScmState::new();
    core.apply(&register_node(1, "a", "a:1"));
    core.apply(&register_node(2, "gateway", "b:1"));
    for number in [1, 2] {
        let Command::RegisterDatanode(mut command) = register(number) else { unreachable!() };
        command.datanode.address = Some("a:1".parse().unwrap());
        core.apply(&Command::RegisterDatanode(command));
    }

    core.apply_twice(&forget_datanode(1, &[], true));
    core.apply_twice(&forget_datanode(2, &[], false));
    assert_eq!(listed(&core).len(), 2);
    core.apply_twice(&forget_datanode(2, &[], true));
    assert_eq!(listed(&core), ["2 gateway b:1"]);
}
