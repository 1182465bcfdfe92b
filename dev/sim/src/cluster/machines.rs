//! Machines with several disks, which runs with `--disks` have.
//!
//! ```text
//!                 machine 11       machine 12       machine 13
//!   datanodes     11   14   17     12   15          13   16       one disk each
//!   meta nodes     1                2                3            on the disk above
//! ```
//!
//! Each disk is a datanode and a simulated node of its own, so that it can stop while the others go
//! on. The datanodes of a machine share its address, and all its nodes end and start together. In
//! other runs each node is a machine.
//!
//! Not here: when disks fail (`faults::disks`).

use platform::node::{self, NodeIndex};
use platform::simulated::{DiskFaults, SimulatedDisk};
use rand::Rng;
use rand::seq::IndexedRandom;
use rand_chacha::ChaCha8Rng;
use wire::ids::DatanodeId;

use super::{Cluster, ClusterShape, DATA_DISK_BYTES, DATANODE_FIRST, GATEWAY_FIRST, META_FIRST};

impl ClusterShape {
    /// Draws one machine with a few disks, or three or four of which some have several.
    pub(crate) fn draw_machines(&mut self, rng: &mut ChaCha8Rng) {
        let machines = *[1, 3, 3, 3, 4].choose(rng).unwrap_or(&3);
        self.machines = Some(machines);
        self.datanodes = machines.max(3) + rng.random_range(1..=4);
        self.metas = 3;
    }
}

impl Cluster {
    /// Returns the number of machines with disks, if the run has machines with several.
    pub(crate) fn machines(&self) -> Option<u32> {
        self.shape.machines
    }

    /// Returns the node whose address the machine of a node has.
    pub(crate) fn machine_of(&self, index: NodeIndex) -> NodeIndex {
        match (self.shape.machines, index) {
            (Some(count), META_FIRST..DATANODE_FIRST) => {
                DATANODE_FIRST + (index - META_FIRST) % count
            }
            (Some(count), DATANODE_FIRST..GATEWAY_FIRST) => {
                DATANODE_FIRST + (index - DATANODE_FIRST) % count
            }
            _ => index,
        }
    }

    /// Returns all nodes on the machine of a node.
    pub(super) fn on_machine_of(&self, index: NodeIndex) -> Vec<NodeIndex> {
        let mut nodes = self.nodes();
        nodes.retain(|other| self.machine_of(*other) == self.machine_of(index));
        nodes
    }

    /// Returns the meta node that lies on the disk of a datanode, if one does.
    pub(crate) fn voters_beside(&self, datanode: NodeIndex) -> Option<NodeIndex> {
        let number = datanode - DATANODE_FIRST;
        (number < self.shape.metas).then_some(META_FIRST + number)
    }

    /// Breaks the disk of a datanode. What lies on it does not start until the disk is mended.
    pub(crate) fn break_disk(&self, datanode: NodeIndex, faults: DiskFaults, is_gone: bool) {
        for index in self.voters_beside(datanode).into_iter().chain([datanode]) {
            self.on_broken_disk.borrow_mut().insert(index);
            for disk in &self.disks.borrow()[&index] {
                disk.set_faults(faults);
                disk.set_gone(is_gone);
            }
        }
    }

    /// Lets the only broken disk work again.
    pub(crate) fn mend_disk(&self, datanode: NodeIndex) {
        self.break_disk(datanode, DiskFaults::default(), false);
        self.on_broken_disk.borrow_mut().clear();
    }

    /// Lets the disk of a datanode hang, or go on.
    pub(crate) fn set_hanging(&self, datanode: NodeIndex, is_hanging: bool) {
        self.registry.set_hanging(datanode, is_hanging);
        if let Some(voters) = self.voters_beside(datanode) {
            if is_hanging { node::pause(voters) } else { node::resume(voters) }
        }
    }

    /// Gives a datanode that is down an empty disk. Returns the id that it had, if it has ever run.
    pub(crate) fn wipe_datanode(&self, index: NodeIndex) -> Option<DatanodeId> {
        self.disks.borrow_mut().insert(index, vec![SimulatedDisk::new(DATA_DISK_BYTES)]);
        let lost = self.registry.remove_home(index);
        self.lost_datanodes.borrow_mut().extend(lost);
        lost
    }

    /// Returns the datanodes whose disks were replaced.
    pub(crate) fn lost_datanodes(&self) -> Vec<DatanodeId> {
        self.lost_datanodes.borrow().clone()
    }
}
