//! Keeps the voters of every Raft group on working disks, and on the right nodes.
//!
//! ```text
//!   the leader's view ------------+
//!   census, assignment: the nodes +--> plan: one step --> keeper: carries it out
//!   this node's disks ------------+
//! ```
//!
//! Every node runs one `keeper` for each group of which it may have a replica. The same rules grow a
//! server from one disk to several, spread the voters over the nodes that join, and replace the
//! voters of lost disks and nodes.
//!
//! Not here: running the replicas (`replicas`), the safety checks of each change (`consensus`).

mod assignment;
mod census;
mod keeper;
mod manager;
mod plan;

use std::sync::Arc;

use wire::om::OmGroupInfo;

use self::keeper::VoterKeeper;
pub(crate) use self::manager::VoterManager;
pub(crate) use self::plan::VOTERS;
use crate::config::Group;
use crate::disks::note;
use crate::recovery::rollback::StampKeeper;

impl VoterManager {
    /// Starts the keepers of SCM and OM group 0, unless their voters can never change.
    pub(crate) fn start_keepers(self: &Arc<Self>) {
        let config = &self.node.config;
        for group in config.groups().filter(|_| !config.has_fixed_voter()) {
            self.node.start_worker(self, VoterKeeper::new(self.replicas.of(group).clone()));
        }
    }

    /// Asks group 0 for the groups, and starts a keeper for each one that concerns this node.
    /// Returns whether its leader has answered.
    pub(crate) async fn learn_om_groups(self: &Arc<Self>) -> bool {
        let Some(groups) = self.refresh_om_groups().await else { return false };

        let name = &self.node.config.node.name;
        for OmGroupInfo { id, record } in groups.into_iter().filter(|it| !it.id.is_first()) {
            let voters = self.replicas.of(Group::Om(id));
            let is_listed = record.nodes.contains(name) || record.members.contains_key(name);

            let mut kept = self.added_groups.lock();
            let Some(kept) = kept.as_mut() else { break };
            if (is_listed || !voters.is_empty()) && kept.insert(id) {
                self.node.start_worker(self, VoterKeeper::new(voters.clone()));
                if kept.len() == 1 && !note::keeps_data(&self.node.config) {
                    self.node.start_worker(&self.guard, StampKeeper);
                }
            }
        }
        true
    }

    /// Prevents the start of further keepers.
    pub(crate) fn stop(&self) {
        *self.added_groups.lock() = None;
    }
}
