//! Lets one of two voters continue after the other was lost for good.
//!
//! With two voters, every committed entry is on both. The survivor may not know the last commit
//! index, so it commits its whole log. It appends the removal of all other members in the same
//! write, and the replay then makes it the sole voter.
//!
//! Invariant: this is refused unless the log shows that no entry was committed without this replica.
//!
//! Not here: making sure that the other voter never runs again (the caller).

use std::collections::BTreeSet;

use protobuf::Message as _;
use raft::eraftpb::{
    ConfChangeTransition, ConfChangeType, ConfChangeV2, Entry, EntryType, HardState,
};

use crate::config::GroupConfig;
use crate::error::OpenError;
use crate::log::Log;
use crate::members::{roles_before, single};
use crate::state::AppliedProgress;

/// Maximum number of bytes of entries that are read at once.
const READ_BYTES_MAX: u64 = 4 << 20;

/// The roles after some entry.
#[derive(Debug, Default)]
struct MemberRoles {
    voters: BTreeSet<u64>,
    /// The voters before a change, while the configuration is joint.
    outgoing: BTreeSet<u64>,
    learners: BTreeSet<u64>,
}

impl MemberRoles {
    fn apply(&mut self, entry: &Entry) {
        let change = ConfChangeV2::parse_from_bytes(&entry.data).expect("the leader encoded it");
        if let Some((voters, learners)) = roles_before(&entry.context) {
            (self.voters, self.learners) =
                (voters.into_iter().collect(), learners.into_iter().collect());
        }

        let is_joint = change.get_transition() == ConfChangeTransition::Explicit;
        self.outgoing = if is_joint { self.voters.clone() } else { BTreeSet::new() };
        for step in change.get_changes() {
            self.voters.remove(&step.node_id);
            self.learners.remove(&step.node_id);
            match step.get_change_type() {
                ConfChangeType::AddNode => self.voters.insert(step.node_id),
                ConfChangeType::AddLearnerNode => self.learners.insert(step.node_id),
                ConfChangeType::RemoveNode => false,
            };
        }
    }

    /// Returns whether every majority includes this replica.
    fn needs(&self, raft_id: u64) -> bool {
        let needs = |voters: &BTreeSet<u64>| voters.contains(&raft_id) && voters.len() <= 2;
        needs(&self.voters) && (self.outgoing.is_empty() || needs(&self.outgoing))
    }
}

/// Commits the whole log, and the removal of all other members after it.
pub(super) fn remove_others(
    config: &GroupConfig,
    log: &mut dyn Log,
    progress: &AppliedProgress,
) -> Result<(), OpenError> {
    let (me, roles) = (config.raft_id, final_roles(log, progress)?);
    if !roles.needs(me) {
        return Err(OpenError::Config(format!(
            "replica {me} of {} is not one of two voters, so it may lack acknowledged changes and \
             cannot continue alone. Bring the other disks back, or restore a backup",
            config.name
        )));
    }

    // An empty change leaves a joint configuration.
    let leave = (!roles.outgoing.is_empty()).then(ConfChangeV2::default);
    let others = roles.voters.union(&roles.learners).filter(|id| **id != me);
    let removals = others.map(|id| single(*id, ConfChangeType::RemoveNode));

    let term = log.hard_state().term + 1;
    let entry = |(change, index): (ConfChangeV2, u64)| {
        let data = change.write_to_bytes().expect("a change has its required fields").into();
        let mut entry = Entry { index, term, data, ..Entry::default() };
        entry.set_entry_type(EntryType::EntryConfChangeV2);
        entry
    };
    let changes = leave.into_iter().chain(removals);
    let entries: Vec<Entry> = changes.zip(log.last_index() + 1..).map(entry).collect();

    let commit = log.last_index() + entries.len() as u64;
    log.append(&entries, &HardState { term, vote: me, commit, ..HardState::default() })?;
    log.sync()?;
    tracing::warn!(group = %config.name, raft_id = me, "the replica continues without its peer");
    Ok(())
}

/// Returns the roles after the last entry of the log.
fn final_roles(log: &dyn Log, progress: &AppliedProgress) -> Result<MemberRoles, OpenError> {
    let applied = &progress.conf_state;
    let mut roles = MemberRoles {
        voters: applied.voters.iter().copied().collect(),
        outgoing: applied.voters_outgoing.iter().copied().collect(),
        learners: applied.learners.iter().copied().collect(),
    };

    let mut next = progress.applied_index + 1;
    while next <= log.last_index() {
        let entries = log.entries(next, log.last_index() + 1, READ_BYTES_MAX)?;
        next += entries.len() as u64;
        let is_change = |entry: &&Entry| entry.get_entry_type() == EntryType::EntryConfChangeV2;
        entries.iter().filter(is_change).for_each(|entry| roles.apply(entry));
    }
    Ok(roles)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(change: &ConfChangeV2) -> Entry {
        Entry { data: change.write_to_bytes().unwrap().into(), ..Entry::default() }
    }

    #[test]
    fn only_a_voter_of_two_has_every_committed_entry() {
        let mut roles = MemberRoles { voters: [1].into(), ..MemberRoles::default() };
        let promote = |roles: &mut MemberRoles, raft_id| {
            let mut change = single(raft_id, ConfChangeType::AddNode);
            change.set_transition(ConfChangeTransition::Explicit);
            roles.apply(&entry(&change));
        };
        let needed = |roles: &MemberRoles| [1, 2].map(|raft_id| roles.needs(raft_id));

        roles.apply(&entry(&single(2, ConfChangeType::AddLearnerNode)));
        assert_eq!(needed(&roles), [true, false]);
        promote(&mut roles, 2);
        assert_eq!(needed(&roles), [true, false], "the first may have gone on alone");
        roles.apply(&entry(&ConfChangeV2::default()));
        assert_eq!(needed(&roles), [true, true]);
        promote(&mut roles, 3);
        assert_eq!(needed(&roles), [false, false]);
    }
}
