//! Decides what replication does about one key. It does no I/O.
//!
//! S3 only adds versions at the end, and both sides may be written. So each object has an
//! [`Origin`], which all its copies share and which orders it among the others. The greatest one is
//! put on top of the target again if a late copy covers it.
//!
//! A delete marker cannot say where it is from. So it deletes only the objects below it, and a
//! write wins over a deletion that has not seen it.
//!
//! Invariant: a replica is never sent, so two buckets that replicate to each other come to rest.

use std::collections::HashMap;

/// Identifies and orders an object across servers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Origin {
    /// The time of its first write in milliseconds, raised above all that its server had then.
    pub(crate) rank: i64,
    /// The version id of its first write.
    pub(crate) id: String,
}

impl Origin {
    /// Reads the metadata of a replica.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (rank, id) = text.split_once(' ')?;
        Some(Self { rank: rank.parse().ok()?, id: id.to_owned() })
    }

    /// Returns the metadata of a replica.
    pub(crate) fn text(&self) -> String {
        format!("{} {}", self.rank, self.id)
    }
}

/// A version that is an object. A history has None for a delete marker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PlannedObject {
    pub(crate) origin: Origin,
    pub(crate) is_replica: bool,
    /// Whether a rule asks for it, and it can be read. It is false in the target.
    pub(crate) is_wanted: bool,
}

/// One request to the target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// Copy the source's version at this index.
    Copy(usize, Origin),
    /// Copy the target's own version at this index on top again.
    Raise(usize, Origin),
    /// Add a delete marker.
    Delete,
}

/// How deletions are treated.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Deletions {
    /// Whether the source's delete markers are replicated.
    pub(crate) are_replicated: bool,
    /// Whether a delete marker was just added in the source.
    pub(crate) was_made: bool,
    /// Whether one was just removed there.
    pub(crate) was_undone: bool,
    /// Whether nobody knows what has happened there, as after a gap.
    pub(crate) are_unknown: bool,
}

/// Listings have times in whole seconds.
const TIME_STEP_MS: i64 = 1000;

/// Gives each object its final rank, so that the order of each server's own writes is kept.
fn rank(source: &mut [Option<PlannedObject>], target: &mut [Option<PlannedObject>]) {
    let mut ranks: HashMap<String, i64> = HashMap::new();
    for object in source.iter().chain(&*target).flatten().filter(|object| object.is_replica) {
        let known = ranks.entry(object.origin.id.clone()).or_insert(i64::MIN);
        *known = object.origin.rank.max(*known);
    }

    // The source may have written and removed a version in the second of its next one.
    let in_source: std::collections::HashSet<_> =
        source.iter().flatten().map(|it| &it.origin.id).collect();
    let removed =
        target.iter().flatten().filter(|it| it.is_replica && !in_source.contains(&it.origin.id));
    let mut removed: Vec<i64> = removed.map(|object| object.origin.rank).collect();
    removed.sort_unstable();

    for (history, removed) in [(&mut *source, &removed[..]), (&mut *target, &[])] {
        let mut highest = i64::MIN;
        for PlannedObject { origin, is_replica, .. } in history.iter_mut().flatten() {
            if !*is_replica {
                let in_second = removed
                    .partition_point(|rank| *rank < origin.rank.saturating_add(TIME_STEP_MS));
                let floor = match ranks.get(&origin.id) {
                    Some(sent) => *sent,
                    None => removed[..in_second].last().map_or(i64::MIN, |rank| rank + 1),
                };
                origin.rank = origin.rank.max(floor).max(highest.saturating_add(1));
                ranks.insert(origin.id.clone(), origin.rank);
            }
            highest = highest.max(origin.rank);
        }
    }
    for PlannedObject { origin, .. } in source.iter_mut().chain(target).flatten() {
        origin.rank = ranks[&origin.id];
    }
}

/// Returns the steps that give the target all wanted objects, and the right current one. Both
/// histories have the oldest version first.
pub(crate) fn plan(
    mut source: Vec<Option<PlannedObject>>,
    mut target: Vec<Option<PlannedObject>>,
    deletions: Deletions,
) -> Vec<Step> {
    rank(&mut source, &mut target);
    let origins = |history: &[Option<PlannedObject>]| -> Vec<(Origin, usize)> {
        let objects = history.iter().enumerate();
        objects.filter_map(|(at, object)| Some((object.as_ref()?.origin.clone(), at))).collect()
    };
    let present: std::collections::BTreeMap<_, _> = origins(&target).into_iter().collect();

    // Copy what is missing. `top` is the target's current object.
    let mut steps = Vec::new();
    let mut top = target.last().and_then(|object| Some(&object.as_ref()?.origin));
    let mut newest =
        present.last_key_value().map(|(origin, at)| (origin, Step::Raise(*at, origin.clone())));
    let (mut previous, mut follows_marker) = (None, false);
    for (at, version) in source.iter().enumerate() {
        let Some(PlannedObject { origin, is_replica, is_wanted }) = version else {
            follows_marker = true;
            continue;
        };
        if *is_wanted && !is_replica && !present.contains_key(origin) {
            if deletions.are_replicated && follows_marker && top.is_some() && top == previous {
                steps.push(Step::Delete);
            }
            steps.push(Step::Copy(at, origin.clone()));
            top = Some(origin);
            if newest.as_ref().is_none_or(|(other, _)| *other < origin) {
                newest = Some((origin, Step::Copy(at, origin.clone())));
            }
        }
        (previous, follows_marker) = (Some(origin), false);
    }
    let Some((newest, raise)) = newest else { return steps };

    // Decide whether the key is deleted. A deletion in the target stays, because it may be on its
    // way to the source.
    let is_seen = origins(&source).iter().any(|(origin, _)| origin >= newest);
    // The source has also seen what it has sent and then removed.
    let is_targets_own = target.iter().flatten().any(|it| it.origin == *newest && !it.is_replica);
    let covers_newest = is_seen || (deletions.was_made && !is_targets_own);
    let is_deleted_in_source = deletions.are_replicated && follows_marker && covers_newest;
    let is_own_current = matches!(source.last(), Some(Some(current)) if !current.is_replica);
    let may_be_undone = deletions.was_undone || (deletions.are_unknown && is_own_current);
    let is_restored = deletions.are_replicated && may_be_undone && is_seen;
    let is_deleted_in_target =
        target.last() == Some(&None) && matches!(raise, Step::Raise(..)) && !is_restored;
    match top {
        Some(_) if is_deleted_in_source || is_deleted_in_target => steps.push(Step::Delete),
        None if is_deleted_in_source || is_deleted_in_target => {}
        top if top != Some(newest) => steps.push(raise),
        _ => {}
    }
    steps
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    type History = Vec<Option<PlannedObject>>;

    const MARKERS: Deletions =
        Deletions { are_replicated: true, was_made: false, was_undone: false, are_unknown: false };

    fn original(second: i64, id: impl ToString) -> Option<PlannedObject> {
        let origin = Origin { rank: second * TIME_STEP_MS, id: id.to_string() };
        Some(PlannedObject { origin, is_replica: false, is_wanted: true })
    }

    /// Makes a history from letters, which are written in their order. A capital is a replica, and
    /// `-` a delete marker.
    fn history(text: &str) -> History {
        let version = |letter: char| {
            let name = letter.to_ascii_lowercase();
            let object = original(name as i64, name).filter(|_| letter != '-')?;
            Some(PlannedObject { is_replica: letter != name, ..object })
        };
        text.chars().map(version).collect()
    }

    /// Takes at most `limit` steps, as a gateway that dies then. Returns whether the plan was
    /// empty.
    fn replicate(
        source: &History,
        target: &mut History,
        deletions: Deletions,
        limit: usize,
    ) -> bool {
        let steps = plan(source.clone(), target.clone(), deletions);
        target.extend(steps.iter().take(limit).map(|step| match step.clone() {
            Step::Copy(_, origin) | Step::Raise(_, origin) => {
                Some(PlannedObject { origin, is_replica: true, is_wanted: true })
            }
            Step::Delete => None,
        }));
        steps.is_empty()
    }

    fn current(history: &History) -> Option<&str> {
        Some(&history.last()?.as_ref()?.origin.id)
    }

    #[test]
    fn the_target_gets_what_it_lacks_and_keeps_the_newest_on_top() {
        for (source, target, deletions, expected) in [
            ("a-bc-", "", MARKERS, "A-BC-"),
            ("a-b-", "", Deletions { are_replicated: false, ..MARKERS }, "AB"),
            ("ab", "B", MARKERS, "BAB"),
            ("a", "b", MARKERS, "bAB"),
            ("a-", "Ab", MARKERS, "Ab"),
            ("ab-", "B-", MARKERS, "B-A-"),
            ("A", "", MARKERS, ""),
            // The source was restored from a backup.
            ("a", "AB", MARKERS, "AB"),
            ("", "AB", MARKERS, "AB"),
            ("a", "A-", MARKERS, "A-"),
            ("a", "A-", Deletions { was_undone: true, ..MARKERS }, "A-A"),
            ("a", "A-", Deletions { are_unknown: true, ..MARKERS }, "A-A"),
            ("A", "a-", Deletions { are_unknown: true, ..MARKERS }, "a-"),
            // The source has removed `b`.
            ("a-", "AB", Deletions { was_made: true, ..MARKERS }, "AB-"),
            ("a-", "Ab", Deletions { was_made: true, ..MARKERS }, "Ab"),
        ] {
            let (from, mut to) = (history(source), history(target));
            replicate(&from, &mut to, deletions, usize::MAX);
            assert_eq!(to, history(expected), "{source} to {target}");
            assert!(replicate(&from, &mut to, deletions, 0), "{source} to {target} again");
        }
    }

    #[test]
    fn a_write_follows_one_that_was_removed_in_the_same_second() {
        let mut target = Vec::new();
        replicate(&vec![original(7, "z")], &mut target, MARKERS, 9);
        replicate(&vec![original(7, "a")], &mut target, MARKERS, 9);
        assert_eq!(current(&target), Some("a"));
    }

    proptest! {
        /// Each action is a write, a deletion or an interrupted replication on one side. The clocks
        /// are random.
        #[test]
        fn two_sides_come_to_rest_with_all_objects_and_the_same_current_one(
            actions in prop::collection::vec((any::<bool>(), 0..7usize, 0..4i64), 0..24),
            is_two_way: bool,
        ) {
            let (mut a, mut b) = (History::new(), History::new());
            for (id, (is_b, action, second)) in actions.into_iter().enumerate() {
                let (own, other) =
                    if is_b && is_two_way { (&mut b, &mut a) } else { (&mut a, &mut b) };
                match action {
                    0 | 1 => own.push(original(second, id * 7 % 24)),
                    2 => own.push(None),
                    steps => drop(replicate(own, other, MARKERS, steps - 2)),
                }
            }

            let written = current(&a).map(str::to_owned);
            let is_at_rest = (0..4).any(|_| {
                let is_done = replicate(&a, &mut b, MARKERS, usize::MAX);
                (!is_two_way || replicate(&b, &mut a, MARKERS, usize::MAX)) && is_done
            });
            prop_assert!(is_at_rest);
            prop_assert_eq!(current(&a), current(&b));
            prop_assert!(is_two_way || current(&b) == written.as_deref());
            let ids = |history: &History| -> std::collections::BTreeSet<_> {
                history.iter().flatten().map(|object| object.origin.id.clone()).collect()
            };
            prop_assert_eq!(ids(&a), ids(&b));
        }
    }
}
