//! Checks keys of versioned buckets. Such a key is a stack of versions:
//!
//! ```text
//!   put      adds a version
//!   delete   adds a delete marker
//!   remove   takes a version out; if it was the newest, the one below it becomes visible
//! ```
//!
//! A new version with the id `null` replaces the one that had this id. What is shown as of an index
//! must be what the stack held at that index.
//!
//! If a removal has no answer, its version may be shown or not. If a write has no answer, its
//! version becomes known when it is shown, because its id contains the index.
//!
//! Not here: the order of indexes, which is checked for all operations alike.

use std::collections::BTreeMap;

use wire::om::VersionName;

use super::Checker;
use crate::history::{Answer, Ask, Condition, History, KeyIndex, Lock, Look, Op, Version};

/// A version, and how long its key had it.
#[derive(Debug)]
struct Life {
    version: Version,
    /// The Raft index at which it was added.
    added: u64,
    /// The Raft index at which it was removed or replaced, if it was.
    removed: Option<u64>,
    /// The event from which on it may be gone, because a removal has no answer. `u64::MAX` if there
    /// is none.
    doubted: u64,
}

/// A key of a versioned bucket.
struct Key<'h> {
    history: &'h History,
    key: KeyIndex,
    /// The versions, the oldest first.
    lives: Vec<Life>,
}

impl<'h> Checker<'h> {
    /// Checks what was answered about keys of versioned buckets.
    pub(super) fn check_versions(&mut self) {
        let keys = self.versioned_keys();
        for op in &self.history.ops {
            let (key, look) = match &op.ask {
                Ask::Look { key, look } => (key, *look),
                // The write took place only if nothing was visible just below its index.
                Ask::Put { key, condition: Condition::IfAbsent, .. } => (key, Look::Get),
                _ => continue,
            };
            let Some(known) = keys.get(key) else { continue };
            let (index, is_right) = match &op.answer {
                Answer::Shown { versions, as_of } => {
                    (*as_of, known.may_show(look, versions, *as_of, op.ended))
                }
                Answer::Added { index, .. } => {
                    (index - 1, known.may_show(look, &[], index - 1, op.ended))
                }
                Answer::Absent => {
                    let (low, high) = self.span(op);
                    (low, known.may_lack(look, low, high, op.ended))
                }
                _ => continue,
            };
            if !is_right {
                let held: Vec<_> = known.at(index).map(|life| life.version).collect();
                self.wrong.push(format!("{op:?}, but key {key} held {held:?} as of index {index}"));
            }
        }
        self.check_locks();
    }

    /// Lists the versions of each key, and when they were added and removed.
    fn versioned_keys(&mut self) -> BTreeMap<KeyIndex, Key<'h>> {
        let history = self.history;
        let mut keys: BTreeMap<KeyIndex, Key<'h>> = BTreeMap::new();
        let mut add = |key, added, version| {
            let known = keys.entry(key).or_insert_with(|| Key { history, key, lives: Vec::new() });
            let place = known.lives.partition_point(|life| life.added < added);
            if known.lives.get(place).is_none_or(|life| life.added != added) {
                known
                    .lives
                    .insert(place, Life { version, added, removed: None, doubted: u64::MAX });
                return true;
            }
            false
        };
        for op in &history.ops {
            if let (Some(key), Answer::Added { index, version }) = (op.ask.writes_to(), &op.answer)
            {
                add(key, *index, *version);
            }
        }
        for op in &history.ops {
            let (Ask::Look { key, .. }, Answer::Shown { versions, .. }) = (&op.ask, &op.answer)
            else {
                continue;
            };
            for version in versions {
                if let VersionName::Id(order) = version.name
                    && add(*key, order.index, *version)
                    && !is_unanswered(history, *key, version, op.ended)
                {
                    self.wrong.push(format!(
                        "op {} is shown {version:?} of key {key}, which nobody may have written \
                         there",
                        op.id
                    ));
                }
            }
        }
        for op in &history.ops {
            match (&op.ask, &op.answer) {
                (Ask::Remove { key, version }, answer) => {
                    if let Some(known) = keys.get_mut(key) {
                        known.remove(*version, op.begun, answer);
                    }
                }
                (ask, answer) => {
                    let replaces = match answer {
                        Answer::Added { version, .. } => version.name == VersionName::Null,
                        answer => *answer == Answer::Unknown,
                    };
                    if let Some(known) = ask.writes_to().and_then(|key| keys.get_mut(&key))
                        && replaces
                    {
                        known.remove(VersionName::Null, op.begun, answer);
                    }
                }
            }
        }
        keys
    }

    /// Checks that no locked version was deleted. A lock and a deletion can both succeed only in
    /// this order, because what is deleted cannot be locked. So a deletion is wrong unless the lock
    /// may have been lifted in between.
    fn check_locks(&mut self) {
        let history = self.history;
        let locks: Vec<(&Op, (KeyIndex, VersionName), Lock)> = history
            .ops
            .iter()
            .filter_map(|op| match op.ask {
                Ask::Lock { key, version, lock } => Some((op, (key, version), lock)),
                _ => None,
            })
            .collect();
        for op in &history.ops {
            let (Ask::Remove { key, version }, Answer::Deleted { .. }) = (&op.ask, &op.answer)
            else {
                continue;
            };
            let changes = locks.iter().filter(|(_, of, _)| *of == (*key, *version));
            let is_lifted_after = |begun: u64| {
                changes.clone().any(|(lift, _, lock)| {
                    let may_have_worked = matches!(lift.answer, Answer::Locked | Answer::Unknown);
                    *lock == Lock::NoHold
                        && may_have_worked
                        && lift.ended > begun
                        && lift.begun < op.ended
                })
            };
            let ignored = changes.clone().find(|(set, _, lock)| {
                set.answer == Answer::Locked
                    && match lock {
                        Lock::Retention => true,
                        Lock::Hold => !is_lifted_after(set.begun),
                        Lock::NoHold => false,
                    }
            });
            if let Some((set, ..)) = ignored {
                self.wrong
                    .push(format!("a locked version was deleted: {op:?} in spite of {set:?}"));
            }
        }
    }
}

impl Key<'_> {
    /// Records that the version of this name was removed or replaced, or may have been.
    fn remove(&mut self, name: VersionName, begun: u64, answer: &Answer) {
        let mut lives = self.lives.iter_mut().filter(|life| life.version.name == name);
        match answer.witness() {
            Some((index, _)) => {
                if let Some(life) = lives.rfind(|life| life.added < index) {
                    life.removed = Some(life.removed.map_or(index, |removed| removed.min(index)));
                }
            }
            None if *answer == Answer::Unknown => {
                lives.for_each(|life| life.doubted = life.doubted.min(begun));
            }
            None => {}
        }
    }

    /// Returns the versions at an index, the newest first.
    fn at(&self, index: u64) -> impl Iterator<Item = &Life> {
        let is_there =
            move |life: &&Life| life.added <= index && life.removed.is_none_or(|end| index < end);
        self.lives.iter().rev().filter(is_there)
    }

    /// Whether a read as of an index, which was answered at event `ended`, may have shown exactly
    /// these versions.
    fn may_show(&self, look: Look, shown: &[Version], index: u64, ended: u64) -> bool {
        // Nobody knows the index of an unanswered write if its version has no id.
        let is_placeless = |version: &Version| {
            version.name == VersionName::Null
                && is_unanswered(self.history, self.key, version, ended)
        };
        let mut shown = shown.iter().peekable();
        match look {
            Look::ListVersions => {
                for life in self.at(index) {
                    while shown
                        .next_if(|version| **version != life.version && is_placeless(version))
                        .is_some()
                    {}
                    if shown.next_if(|version| **version == life.version).is_none()
                        && life.doubted >= ended
                    {
                        return false;
                    }
                }
                shown.all(is_placeless)
            }
            Look::GetVersion(name) => match shown.next() {
                // A delete marker cannot be read.
                None => self.at(index).all(|life| {
                    life.version.name != name
                        || life.version.content.is_none()
                        || life.doubted < ended
                }),
                Some(version) => {
                    let is_there = self.at(index).any(|life| life.version == *version);
                    version.name == name && (is_there || is_placeless(version))
                }
            },
            Look::Get | Look::List => {
                let marker = Version { name: VersionName::Null, content: None };
                let visible = shown.next();
                let is_visible = |life: &Life| match visible {
                    None => life.version.content.is_none(),
                    Some(version) if look == Look::List => version.content == life.version.content,
                    Some(version) => *version == life.version,
                };
                for life in self.at(index) {
                    if is_visible(life) {
                        return true;
                    }
                    if life.doubted >= ended {
                        return is_placeless(visible.unwrap_or(&marker));
                    }
                }
                visible.is_none_or(is_placeless)
            }
        }
    }

    /// Whether a read that took place between two indexes may have shown nothing.
    fn may_lack(&self, look: Look, low: u64, high: u64, ended: u64) -> bool {
        let changes = self.lives.iter().flat_map(|life| [Some(life.added), life.removed]).flatten();
        let changes = changes.filter(|index| (low..=high).contains(index));
        std::iter::once(low).chain(changes).any(|index| self.may_show(look, &[], index, ended))
    }
}

/// Returns whether a write without an answer may have added this version before event `ended`.
fn is_unanswered(history: &History, key: KeyIndex, version: &Version, ended: u64) -> bool {
    let adds = |op: &Op| match (&op.ask, version.content) {
        (Ask::Put { .. }, content) => content == Some(op.id),
        (Ask::Copy { .. } | Ask::Restore { .. }, content) => content.is_some(),
        (Ask::Delete { .. }, content) => content.is_none(),
        _ => false,
    };
    let may_have_worked = |op: &Op| op.answer == Answer::Unknown && op.begun < ended;
    history.ops.iter().any(|op| may_have_worked(op) && op.ask.writes_to() == Some(key) && adds(op))
}

#[cfg(test)]
mod tests {
    use wire::ids::VersionOrder;

    use super::*;
    use crate::check;
    use crate::history::OpId;

    const BY_ID: bool = true;

    fn id(index: u64) -> VersionName {
        VersionName::Id(VersionOrder { time_ms: 1, index, ordinal: 0 })
    }

    #[derive(Default)]
    struct Script(History);

    impl Script {
        fn now(&mut self, ask: Ask, answer: Answer) -> OpId {
            let id = self.0.begin(ask);
            self.0.end(id, answer);
            id
        }

        /// Puts a version, and returns it.
        fn put(&mut self, index: u64, has_id: bool) -> Version {
            let name = if has_id { id(index) } else { VersionName::Null };
            let version = Version { name, content: Some(self.0.ops.len() as OpId) };
            let ask = Ask::Put { key: 0, condition: Condition::None, bytes: 1, by_upload: false };
            self.now(ask, Answer::Added { index, version });
            version
        }

        /// Deletes the key, and returns the delete marker.
        fn delete(&mut self, index: u64) -> Version {
            let version = Version { name: id(index), content: None };
            self.now(Ask::Delete { key: 0 }, Answer::Added { index, version });
            version
        }

        fn remove(&mut self, version: Version, answer: Answer) {
            self.now(Ask::Remove { key: 0, version: version.name }, answer);
        }

        fn lock(&mut self, version: Version, lock: Lock) {
            self.now(Ask::Lock { key: 0, version: version.name, lock }, Answer::Locked);
        }

        fn look(&mut self, look: Look, versions: &[Version], as_of: u64) {
            self.now(
                Ask::Look { key: 0, look },
                Answer::Shown { versions: versions.to_vec(), as_of },
            );
        }

        /// Returns the number of violations since the last call, and forgets the last operation if
        /// there was one.
        fn wrong(&mut self) -> usize {
            let count = check(&self.0).len();
            if count > 0 {
                self.0.ops.pop();
            }
            count
        }
    }

    #[test]
    fn removing_a_marker_uncovers_the_version_below() {
        let mut script = Script::default();
        let first = script.put(5, BY_ID);
        let marker = script.delete(6);
        script.look(Look::List, &[], 6);
        script.now(Ask::Look { key: 0, look: Look::Get }, Answer::Absent);
        script.look(Look::ListVersions, &[marker, first], 6);
        script.remove(marker, Answer::Deleted { index: 7 });
        script.look(Look::Get, &[first], 7);
        script.look(Look::ListVersions, &[first], 7);
        assert_eq!(script.wrong(), 0);
        script.look(Look::List, &[], 7);
        assert_eq!(script.wrong(), 1, "it is visible");
        script.now(Ask::Look { key: 0, look: Look::Get }, Answer::Absent);
        assert_eq!(script.wrong(), 1, "it is visible");
        script.look(Look::ListVersions, &[marker, first], 8);
        assert_eq!(script.wrong(), 1, "the marker is gone");
    }

    #[test]
    fn lost_and_misplaced_versions_are_found() {
        let mut script = Script::default();
        let (first, second) = (script.put(5, BY_ID), script.put(6, BY_ID));
        script.look(Look::ListVersions, &[second, first], 6);
        assert_eq!(script.wrong(), 0);
        for shown in [vec![second], vec![first, second], vec![second, first, first]] {
            script.look(Look::ListVersions, &shown, 7);
            assert_eq!(script.wrong(), 1, "{shown:?}");
        }
        script.look(Look::Get, &[first], 7);
        assert_eq!(script.wrong(), 1, "an older version is not visible");
        script.now(Ask::Look { key: 0, look: Look::GetVersion(first.name) }, Answer::Absent);
        assert_eq!(script.wrong(), 1, "the version is there");
        script.look(
            Look::ListVersions,
            &[Version { name: id(7), content: Some(0) }, second, first],
            8,
        );
        assert!(script.wrong() > 0, "nobody wrote it");
    }

    #[test]
    fn only_null_replaces_null() {
        let mut script = Script::default();
        let (first, _, last) = (script.put(5, BY_ID), script.put(6, !BY_ID), script.put(7, !BY_ID));
        script.look(Look::ListVersions, &[last, first], 7);
        assert_eq!(script.wrong(), 0);
        script.look(Look::ListVersions, &[last], 7);
        assert_eq!(script.wrong(), 1, "a version with an id stays");
    }

    #[test]
    fn unanswered_operations_may_have_taken_place() {
        let mut script = Script::default();
        let (first, second) = (script.put(5, BY_ID), script.put(6, BY_ID));
        script.remove(second, Answer::Unknown);
        script.look(Look::ListVersions, &[second, first], 7);
        script.look(Look::Get, &[first], 9);
        let ask = Ask::Put { key: 0, condition: Condition::None, bytes: 1, by_upload: false };
        let lost = Version { name: id(10), content: Some(script.0.begin(ask)) };
        script.look(Look::Get, &[first], 9);
        script.look(Look::Get, &[lost], 11);
        assert_eq!(script.wrong(), 0);
        script.look(Look::ListVersions, &[first], 12);
        assert_eq!(script.wrong(), 1, "once seen it stays");
    }

    #[test]
    fn conditions_take_a_marker_for_absence() {
        let mut script = Script::default();
        let put = |script: &mut Script, index| {
            let version = Version { name: id(index), content: Some(script.0.ops.len() as OpId) };
            let ask =
                Ask::Put { key: 0, condition: Condition::IfAbsent, bytes: 1, by_upload: false };
            script.now(ask, Answer::Added { index, version });
        };
        script.put(5, BY_ID);
        script.delete(6);
        put(&mut script, 7);
        assert_eq!(script.wrong(), 0);
        put(&mut script, 8);
        assert_eq!(script.wrong(), 1);
    }

    #[test]
    fn deleted_locked_versions_are_found() {
        let mut script = Script::default();
        let (held, retained) = (script.put(5, BY_ID), script.put(6, BY_ID));
        script.lock(held, Lock::Hold);
        script.lock(retained, Lock::Retention);
        script.lock(retained, Lock::NoHold);
        script.remove(held, Answer::Failed);
        assert_eq!(script.wrong(), 0);
        script.remove(held, Answer::Deleted { index: 10 });
        assert_eq!(script.wrong(), 1);
        script.remove(retained, Answer::Deleted { index: 10 });
        assert_eq!(script.wrong(), 1, "a retention cannot be lifted");
        script.lock(held, Lock::NoHold);
        script.remove(held, Answer::Deleted { index: 10 });
        assert_eq!(script.wrong(), 0);
    }
}
