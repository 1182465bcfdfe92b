//! Which nodes should have the voters of an OM group, according to the records of group 0.
//!
//! Invariant: a voter gives way only when every named node has one that works.
//!
//! Not here: carrying it out (`membership`), a group 0 whose nodes nobody has named (`growth`).

use std::collections::BTreeSet;

use wire::group::{GroupInfo, MemberInfo, MemberRole};
use wire::ids::OmGroupId;
use wire::om::{ChangeOmGroups, OmGroupInfo, OmGroupRecord};

/// What the records say about one group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Assignment {
    pub(super) id: OmGroupId,
    pub(super) record: OmGroupRecord,
    /// The nodes that other groups name or have.
    pub(super) taken: BTreeSet<String>,
}

impl Assignment {
    /// Returns `None` if the group is not listed.
    pub(super) fn of(id: OmGroupId, groups: &[OmGroupInfo]) -> Option<Self> {
        let record = groups.iter().find(|group| group.id == id)?.record.clone();
        let others = groups.iter().filter(|group| group.id != id).map(|group| &group.record);
        let taken = others.flat_map(|other| other.nodes.iter().chain(other.members.keys()));
        Some(Self { id, record, taken: taken.cloned().collect() })
    }

    /// Returns whether the record names the group's nodes.
    pub(super) fn is_pinned(&self) -> bool {
        !self.record.nodes.is_empty()
    }

    /// Returns the named nodes. If a recovery has lost their names, those with a member.
    pub(super) fn nodes(&self) -> Vec<String> {
        match self.is_pinned() {
            true => self.record.nodes.clone(),
            false => self.record.members.keys().cloned().collect(),
        }
    }

    /// Returns whether a node may begin a replica.
    pub(super) fn allows(&self, node: &str) -> bool {
        match self.is_pinned() {
            true => self.record.nodes.iter().any(|named| named == node),
            false => !self.taken.contains(node),
        }
    }

    /// Returns the raft id of a member that can be removed, because its node is not named.
    pub(super) fn surplus(&self, members: &[MemberInfo]) -> Option<u64> {
        let has_voter = |node: &String| {
            let mut own = members.iter().filter(|info| info.member.is_on(node));
            own.any(|it| it.role == MemberRole::Voter && it.is_active == Some(true))
        };
        let is_complete = self.record.nodes.iter().all(has_voter);

        // Members from the time before the cluster are the founder's to remove.
        let can_go = |info: &&MemberInfo| {
            (is_complete || info.role == MemberRole::Learner)
                && !info.member.has_no_address()
                && !self.record.nodes.iter().any(|node| info.member.is_on(node))
        };
        let surplus = members.iter().filter(can_go).min_by_key(|it| (it.is_active, it.is_leader));
        // After a recovery of group 0, the names may be old until the group has reported.
        surplus
            .filter(|_| self.is_pinned() && !self.record.is_unlisted)
            .map(|info| info.member.raft_id)
    }

    /// Returns the change that puts one of the `candidates` in the place of `old`, if one is free.
    /// It prefers a node that has a member already.
    pub(super) fn replacement(
        &self,
        old: String,
        mut candidates: Vec<String>,
        members: &[MemberInfo],
    ) -> Option<ChangeOmGroups> {
        let mut nodes = self.nodes();
        candidates.retain(|node| !self.taken.contains(node) && !nodes.contains(node));
        let is_new = |node: &String| !members.iter().any(|info| info.member.is_on(node));
        let new = candidates.into_iter().min_by_key(is_new)?;
        if self.is_pinned() {
            return Some(ChangeOmGroups::Replace { group: self.id, old, new });
        }

        nodes.retain(|node| *node != old);
        nodes.push(new);
        Some(ChangeOmGroups::Move(self.id, nodes))
    }
}

/// Returns the members of a group on a node.
pub(super) fn members_on<'a>(group: &'a GroupInfo, node: &str) -> Vec<&'a MemberInfo> {
    group.members.iter().filter(|info| info.member.is_on(node)).collect()
}

#[cfg(test)]
mod tests {
    use wire::group::Member;

    use super::*;

    /// Each letter is a node.
    fn names(nodes: &str) -> Vec<String> {
        nodes.chars().map(String::from).collect()
    }

    /// Returns group 1 on these nodes. Group 2 is moving from x to y.
    fn assigned(nodes: &str) -> Assignment {
        let group = |id, nodes, member: &str| {
            let members = [(member.to_owned(), Member::no_address())].into();
            let record = OmGroupRecord { nodes: names(nodes), members, ..Default::default() };
            OmGroupInfo { id: OmGroupId(id), record }
        };
        Assignment::of(OmGroupId(1), &[group(1, nodes, "a"), group(2, "y", "x")]).unwrap()
    }

    /// Returns members with raft ids from 1. The first one leads.
    fn members(voters: &str, learners: &str, silent: &str) -> Vec<MemberInfo> {
        let member = |(node, raft_id): (char, u64)| MemberInfo {
            member: Member {
                raft_id,
                incarnation: uuid::Uuid::nil(),
                node: format!("{node}:/disk"),
                address: format!("{node}:1").parse().unwrap(),
            },
            role: if voters.contains(node) { MemberRole::Voter } else { MemberRole::Learner },
            is_leader: raft_id == 1,
            match_index: Some(9),
            is_active: Some(!silent.contains(node)),
            is_full: false,
            is_behind: false,
            snapshot_failure: None,
        };
        voters.chars().chain(learners.chars()).zip(1..).map(member).collect()
    }

    #[test]
    fn a_voter_goes_only_when_all_named_nodes_have_one() {
        let moved = assigned("bcd");
        assert_eq!(moved.surplus(&members("abc", "", "")), None);
        assert_eq!(moved.surplus(&members("abc", "d", "")), None);
        assert_eq!(moved.surplus(&members("abcd", "", "c")), None);
        assert_eq!(moved.surplus(&members("abcd", "", "")), Some(1));
        assert_eq!(moved.surplus(&members("abc", "e", "")), Some(4));
        assert_eq!(assigned("").surplus(&members("abc", "d", "")), None);
    }

    #[test]
    fn silent_voters_go_first_and_the_leader_last() {
        assert_eq!(assigned("d").surplus(&members("abcd", "", "c")), Some(3));
        assert_eq!(assigned("d").surplus(&members("abd", "", "")), Some(2));
    }

    #[test]
    fn the_nodes_of_another_group_are_not_free() {
        assert!(assigned("").allows("e") && !assigned("ab").allows("e"));
        assert!(!assigned("").allows("x") && !assigned("").allows("y"));

        let replace = |nodes, candidates| {
            assigned(nodes).replacement("a".into(), names(candidates), &members("abf", "", ""))
        };
        let group = OmGroupId(1);
        let by = |new: &str| ChangeOmGroups::Replace { group, old: "a".into(), new: new.into() };
        assert_eq!(replace("ab", "bxy"), None);
        assert_eq!(replace("ab", "bxye"), Some(by("e")));
        assert_eq!(replace("ab", "ef"), Some(by("f")));
        assert_eq!(replace("", "e"), Some(ChangeOmGroups::Move(group, names("e"))));
    }
}
