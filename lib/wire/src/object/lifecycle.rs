//! A bucket's lifecycle rules, and their evaluation: which rule expires an object version or
//! changes its storage class, and when.
//!
//! Gateways use these functions for the `x-amz-expiration` header, and OM's lifecycle worker uses
//! them to carry out the rules, so the announced time and the actual one agree. See
//! docs/design/namespace.md#lifecycle-rules.
//!
//! As on AWS, a rule of N days is due N days after the version's time, rounded up to the next
//! midnight UTC. If several rules match a version, the earliest due time applies.

use serde::{Deserialize, Serialize};

use crate::clock::UnixMs;
use crate::message_pack;
use crate::object::storage_class::StorageClass;

/// Smaller objects are not transitioned, as on AWS, unless the rule has a size filter.
const MOVED_BYTES_MIN: u64 = 128 << 10;

/// The rules of a bucket. This is also the form in which they are stored.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Lifecycle {
    /// The rules in the order of their owner.
    pub rules: Vec<Rule>,
    /// Whether the minimum size for a transition depends on the storage class. It is only told to
    /// clients, because only classes that we do not have differ.
    #[serde(default)]
    pub minimum_size_varies: bool,
}

/// A rule: which keys it is about, and what happens to them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Rule {
    /// Its id, unique in the bucket.
    pub id: String,
    /// Whether it acts.
    pub is_enabled: bool,
    /// Which keys it is about.
    pub filter: Filter,
    /// What happens to current versions.
    pub expiration: Option<Expiration>,
    /// What happens to versions that are not current.
    pub noncurrent: Option<NoncurrentExpiration>,
    /// After how many days an unfinished upload is aborted.
    pub abort_upload_days: Option<u32>,
    /// When versions get another storage class.
    #[serde(default)]
    pub transitions: Vec<Transition>,
    /// MinIO's `DelMarkerExpiration`: after how many days a key whose newest version is a delete
    /// marker loses all its versions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deleted_key_days: Option<u32>,
}

/// How the owner wrote a filter, so that they get it back in the same form.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub enum FilterForm {
    /// `Filter` with at most one condition.
    #[default]
    One,
    /// `Filter` with several conditions in `And`.
    And,
    /// `Prefix` directly in the rule, as in the first version of the API.
    Old,
}

/// Which keys a rule is about. All conditions must hold.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Filter {
    /// How it was written.
    pub form: FilterForm,
    /// The key begins with this.
    pub prefix: Option<String>,
    /// The version has all of these tags.
    pub tags: Vec<(String, String)>,
    /// It has more bytes than this.
    pub size_above: Option<u64>,
    /// It has fewer bytes than this.
    pub size_below: Option<u64>,
}

/// What happens to the current version of a key. In a versioned bucket, it gets a delete marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub enum Expiration {
    /// It expires this many days after it was written. So do delete markers without other versions.
    Days(u32),
    /// It expires at this time, which is a midnight.
    Date(UnixMs),
    /// Only delete markers without other versions are removed, if this is true.
    LoneMarkers(bool),
    /// MinIO's `ExpiredObjectAllVersions`: this many days after it was written, it is deleted
    /// permanently with all older versions.
    AllVersions(u32),
}

/// When a version that is not current is deleted for good.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NoncurrentExpiration {
    /// So many days after it ceased to be the current one. 0 in MinIO's rules that only keep a number.
    pub days: u32,
    /// So many newer versions that are not current either are kept.
    pub keep: Option<u32>,
}

/// When versions get another storage class.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Transition {
    /// The new class.
    pub class: StorageClass,
    /// The time.
    pub when: TransitionTime,
}

/// When a [`Transition`] happens.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub enum TransitionTime {
    /// A current version: so many days after it was written.
    Days(u32),
    /// A current version: at this time, which is a midnight.
    Date(UnixMs),
    /// A version that is not current: as it would expire.
    Noncurrent(NoncurrentExpiration),
}

/// How old a version is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VersionAge {
    /// It is the current one, and was written at this time.
    Current(UnixMs),
    /// A noncurrent version.
    Noncurrent {
        /// When a newer version replaced it.
        since_ms: UnixMs,
        /// The number of newer noncurrent versions.
        newer: u32,
    },
}

/// The properties of a version that a rule's filter is matched against.
#[derive(Debug, Clone, Copy)]
pub struct LifecycleSubject<'a> {
    /// Its key.
    pub key: &'a str,
    /// Its size in bytes. `None` for delete markers and uploads, which match no size filter.
    pub size: Option<u64>,
    /// Its tags. `None` if they have not been read yet, in which case every tag filter matches.
    pub tags: Option<&'a [(String, String)]>,
}

impl<'a> LifecycleSubject<'a> {
    /// Returns a delete marker or an upload, which have neither size nor tags.
    pub const fn without_data(key: &'a str) -> Self {
        Self { key, size: None, tags: Some(&[]) }
    }
}

/// A matching rule, and when it is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RuleDue {
    /// The time.
    pub at_ms: UnixMs,
    /// The index of the rule in [`Lifecycle::rules`].
    pub rule: usize,
}

/// The length of a day. Only tests shorten it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Day {
    ms: u64,
}

impl Day {
    /// 24 hours, from midnight to midnight.
    pub const REAL: Self = Self { ms: 24 * 3600 * 1000 };

    /// Returns a day of this length. It is at least 1 ms long and at most a real one.
    pub fn of_ms(ms: u64) -> Self {
        Self { ms: ms.clamp(1, Self::REAL.ms) }
    }

    /// Its length in milliseconds.
    pub const fn ms(self) -> u64 {
        self.ms
    }

    /// Returns the time this many days later. Real days are counted up to the next midnight UTC.
    pub fn later(self, from_ms: UnixMs, days: u32) -> UnixMs {
        let at_ms = from_ms.saturating_add(self.ms.saturating_mul(days.into()));
        if self == Self::REAL {
            (at_ms / self.ms).saturating_add(1).saturating_mul(self.ms)
        } else {
            at_ms
        }
    }
}

impl Filter {
    fn matches(&self, subject: &LifecycleSubject<'_>) -> bool {
        let has_size = |holds: &dyn Fn(u64) -> bool| subject.size.is_some_and(holds);
        self.prefix.as_ref().is_none_or(|prefix| subject.key.starts_with(prefix.as_str()))
            && self.size_above.is_none_or(|bytes| has_size(&|size| size > bytes))
            && self.size_below.is_none_or(|bytes| has_size(&|size| size < bytes))
            && subject.tags.is_none_or(|tags| self.tags.iter().all(|tag| tags.contains(tag)))
    }
}

impl Lifecycle {
    /// Returns the form that is stored.
    pub fn encode(&self) -> Vec<u8> {
        message_pack::encode(self)
    }

    /// Decodes a stored document. Returns `None` if this binary does not understand it, in which
    /// case nothing may be expired.
    pub fn decode(document: &[u8]) -> Option<Self> {
        message_pack::decode(document).ok()
    }

    /// Returns when the current version of a key expires.
    pub fn expiry(
        &self,
        object: &LifecycleSubject<'_>,
        modified_ms: UnixMs,
        day: Day,
    ) -> Option<RuleDue> {
        self.earliest(object, |rule| match rule.expiration? {
            Expiration::Days(days) | Expiration::AllVersions(days) => {
                Some(day.later(modified_ms, days))
            }
            Expiration::Date(at_ms) => Some(at_ms),
            Expiration::LoneMarkers(_) => None,
        })
    }

    /// Returns when a delete marker with no remaining versions is removed.
    pub fn marker_expiry(&self, key: &str, modified_ms: UnixMs, day: Day) -> Option<RuleDue> {
        let marker = LifecycleSubject::without_data(key);
        let alone = self.earliest(&marker, |rule| match rule.expiration? {
            Expiration::Days(days) | Expiration::AllVersions(days) => {
                Some(day.later(modified_ms, days))
            }
            Expiration::Date(at_ms) => Some(at_ms),
            Expiration::LoneMarkers(is_removed) => is_removed.then_some(modified_ms),
        });
        alone
            .into_iter()
            .chain(self.key_expiry(&marker, modified_ms, day))
            .min_by_key(|it| it.at_ms)
    }

    /// Returns whether a rule can delete all versions of a key.
    pub fn expires_keys(&self) -> bool {
        self.rules.iter().any(|rule| {
            rule.deleted_key_days.is_some()
                || matches!(rule.expiration, Some(Expiration::AllVersions(_)))
        })
    }

    /// Removes the actions that delete all versions of a key. MinIO skips them in a bucket with object
    /// lock, which a bucket can get after its rules.
    pub fn keep_keys(&mut self) {
        for rule in &mut self.rules {
            rule.deleted_key_days = None;
            rule.expiration.take_if(|it| matches!(it, Expiration::AllVersions(_)));
        }
    }

    /// Returns when a key loses all its versions. `newest` is its current object or delete marker.
    pub fn key_expiry(
        &self,
        newest: &LifecycleSubject<'_>,
        modified_ms: UnixMs,
        day: Day,
    ) -> Option<RuleDue> {
        self.earliest(newest, |rule| match (newest.size, rule.expiration) {
            (None, _) => Some(day.later(modified_ms, rule.deleted_key_days?)),
            (Some(_), Some(Expiration::AllVersions(days))) => Some(day.later(modified_ms, days)),
            (Some(_), _) => None,
        })
    }

    /// Returns when a version expires that became noncurrent at `since_ms` and has `newer` newer
    /// noncurrent versions.
    pub fn noncurrent_expiry(
        &self,
        version: &LifecycleSubject<'_>,
        since_ms: UnixMs,
        newer: u32,
        day: Day,
    ) -> Option<RuleDue> {
        self.earliest(version, |rule| {
            let NoncurrentExpiration { days, keep } = rule.noncurrent?;
            (newer >= keep.unwrap_or(0)).then(|| day.later(since_ms, days))
        })
    }

    /// Returns when an unfinished upload is aborted.
    pub fn upload_expiry(&self, key: &str, initiated_ms: UnixMs, day: Day) -> Option<RuleDue> {
        self.earliest(&LifecycleSubject::without_data(key), |rule| {
            Some(day.later(initiated_ms, rule.abort_upload_days?))
        })
    }

    /// Returns a version's next transition to a storage class that `may_get` allows. If several are
    /// due at `now_ms`, the coldest class wins.
    pub fn transition(
        &self,
        version: &LifecycleSubject<'_>,
        may_get: impl Fn(StorageClass) -> bool,
        age: VersionAge,
        now_ms: UnixMs,
        day: Day,
    ) -> Option<(RuleDue, StorageClass)> {
        let at_ms = |when: TransitionTime| match (when, age) {
            (TransitionTime::Days(days), VersionAge::Current(modified_ms)) => {
                Some(day.later(modified_ms, days))
            }
            (TransitionTime::Date(at_ms), VersionAge::Current(_)) => Some(at_ms),
            (
                TransitionTime::Noncurrent(NoncurrentExpiration { days, keep }),
                VersionAge::Noncurrent { since_ms, newer },
            ) => (newer >= keep.unwrap_or(0)).then(|| day.later(since_ms, days)),
            _ => None,
        };

        let is_large = version.size.is_some_and(|size| size >= MOVED_BYTES_MIN);
        let rules = self.matching_rules(version).filter(|(_, rule)| {
            is_large || rule.filter.size_above.is_some() || rule.filter.size_below.is_some()
        });
        let all = rules.flat_map(|(index, rule)| {
            rule.transitions.iter().filter(|transition| may_get(transition.class)).filter_map(
                move |transition| {
                    Some((
                        RuleDue { at_ms: at_ms(transition.when)?, rule: index },
                        transition.class,
                    ))
                },
            )
        });

        all.reduce(|first, other| {
            let (first_ms, other_ms) = (first.0.at_ms.max(now_ms), other.0.at_ms.max(now_ms));
            let is_other =
                other_ms < first_ms || other_ms == first_ms && first.1.can_move_to(other.1);
            if is_other { other } else { first }
        })
    }

    /// Of several rules with the same due time, the first one wins.
    fn earliest(
        &self,
        subject: &LifecycleSubject<'_>,
        at: impl Fn(&Rule) -> Option<UnixMs>,
    ) -> Option<RuleDue> {
        self.matching_rules(subject)
            .filter_map(|(index, rule)| Some(RuleDue { at_ms: at(rule)?, rule: index }))
            .min_by_key(|due| due.at_ms)
    }

    /// Returns the enabled rules that match a version, with their indexes.
    fn matching_rules<'a>(
        &'a self,
        subject: &'a LifecycleSubject<'_>,
    ) -> impl Iterator<Item = (usize, &'a Rule)> {
        self.rules
            .iter()
            .enumerate()
            .filter(|(_, rule)| rule.is_enabled && rule.filter.matches(subject))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = Day::REAL.ms;
    const HOUR_MS: u64 = DAY_MS / 24;
    /// 2014-01-15, the day in AWS's examples.
    const JANUARY_15_MS: UnixMs = 16_085 * DAY_MS;

    fn rule(prefix: &str, expiration: Expiration) -> Rule {
        Rule {
            id: prefix.to_owned(),
            is_enabled: true,
            filter: Filter { prefix: Some(prefix.to_owned()), ..Filter::default() },
            expiration: Some(expiration),
            noncurrent: None,
            abort_upload_days: None,
            transitions: Vec::new(),
            deleted_key_days: None,
        }
    }

    fn of(rules: impl Into<Vec<Rule>>) -> Lifecycle {
        Lifecycle { rules: rules.into(), minimum_size_varies: false }
    }

    fn object<'a>(key: &'a str, tags: &'a [(String, String)]) -> LifecycleSubject<'a> {
        LifecycleSubject { key, size: Some(1000), tags: Some(tags) }
    }

    #[test]
    fn days_end_at_the_next_midnight() {
        // "If an object was created on January 15, 2014, at 10:30 AM UTC and you specify 3 days in
        // a transition rule, then the transition date of the object would be calculated as January
        // 19, 2014, 00:00 UTC."
        let created_ms = JANUARY_15_MS + 10 * HOUR_MS + HOUR_MS / 2;
        assert_eq!(Day::REAL.later(created_ms, 3), JANUARY_15_MS + 4 * DAY_MS);
        assert_eq!(Day::REAL.later(JANUARY_15_MS, 1), JANUARY_15_MS + 2 * DAY_MS);
        assert_eq!(Day::REAL.later(u64::MAX, u32::MAX), u64::MAX, "no overflow");
        assert_eq!(Day::of_ms(10_000).later(created_ms, 3), created_ms + 30_000);
    }

    #[test]
    fn the_earliest_rule_wins_and_the_first_of_equal_ones() {
        // AWS's example of overlapping prefixes: "logs/" in 365 days, "logs/" in 30 ... the shorter
        // time is taken.
        let days = |count: u64| JANUARY_15_MS + (count + 1) * DAY_MS;
        let rules = of([
            rule("logs/", Expiration::Days(365)),
            rule("logs/2014/", Expiration::Days(30)),
            rule("logs/2014/01/", Expiration::Days(30)),
            rule("logs/2014/01/", Expiration::LoneMarkers(true)),
        ]);
        let expiry = |key| rules.expiry(&object(key, &[]), JANUARY_15_MS, Day::REAL);

        assert_eq!(expiry("logs/2013"), Some(RuleDue { at_ms: days(365), rule: 0 }));
        assert_eq!(expiry("logs/2014/01/x"), Some(RuleDue { at_ms: days(30), rule: 1 }));
        assert_eq!(expiry("log"), None);

        let disabled = of([Rule { is_enabled: false, ..rule("", Expiration::Days(1)) }]);
        assert_eq!(disabled.expiry(&object("a", &[]), 0, Day::REAL), None);
    }

    #[test]
    fn all_conditions_must_hold() {
        let tag = |key: &str, value: &str| (key.to_owned(), value.to_owned());
        let filter = Filter {
            form: FilterForm::And,
            prefix: Some("tmp/".to_owned()),
            tags: vec![tag("a", "1"), tag("b", "2")],
            size_above: Some(500),
            size_below: Some(64_000),
        };
        let both = [tag("b", "2"), tag("c", "3"), tag("a", "1")];
        let names = |key, size, tags| filter.matches(&LifecycleSubject { key, size, tags });

        assert!(names("tmp/x", Some(501), Some(&both)));
        assert!(names("tmp/x", Some(501), None), "nothing is excluded by tags that are not known");
        assert!(!names("tm", Some(501), Some(&both)));
        assert!(
            !names("tmp/x", Some(500), Some(&both)) && !names("tmp/x", Some(64_000), Some(&both))
        );
        assert!(!names("tmp/x", Some(501), Some(&both[..2])));
        assert!(!names("tmp/x", None, Some(&both)), "a delete marker has no size");
    }

    #[test]
    fn noncurrent_versions_are_kept_by_days_and_by_number() {
        let noncurrent = Some(NoncurrentExpiration { days: 10, keep: Some(2) });
        let rules = of([Rule { expiration: None, noncurrent, ..rule("", Expiration::Days(1)) }]);
        let expiry =
            |newer| rules.noncurrent_expiry(&object("a", &[]), JANUARY_15_MS, newer, Day::REAL);
        assert_eq!((expiry(0), expiry(1)), (None, None));
        assert_eq!(expiry(2), Some(RuleDue { at_ms: JANUARY_15_MS + 11 * DAY_MS, rule: 0 }));
        assert_eq!(rules.expiry(&object("a", &[]), JANUARY_15_MS, Day::REAL), None);
    }

    #[test]
    fn lone_markers_go_at_once_or_with_their_age() {
        let expiry =
            |expiration| of([rule("", expiration)]).marker_expiry("a", JANUARY_15_MS, Day::REAL);
        let at = |at_ms| Some(RuleDue { at_ms, rule: 0 });
        assert_eq!(expiry(Expiration::LoneMarkers(true)), at(JANUARY_15_MS));
        assert_eq!(expiry(Expiration::LoneMarkers(false)), None);
        assert_eq!(expiry(Expiration::Days(1)), at(JANUARY_15_MS + 2 * DAY_MS));

        let mut tagged = rule("", Expiration::Days(1));
        tagged.filter.tags = vec![("a".to_owned(), "1".to_owned())];
        assert_eq!(
            of([tagged]).marker_expiry("a", 0, Day::REAL),
            None,
            "a delete marker has no tags"
        );
    }

    #[test]
    fn objects_go_to_colder_classes_step_by_step() {
        use StorageClass::{GlacierIr, IntelligentTiering, OnezoneIa, Standard, StandardIa};
        let to = |class, when| Transition { class, when };
        let moves = |prefix: &str, transitions| Rule {
            expiration: None,
            transitions,
            ..rule(prefix, Expiration::Days(1))
        };
        let rules = of([
            moves(
                "",
                vec![
                    to(StandardIa, TransitionTime::Days(10)),
                    to(GlacierIr, TransitionTime::Days(20)),
                ],
            ),
            moves("a", vec![to(IntelligentTiering, TransitionTime::Days(10))]),
        ]);

        let next = |key, from: StorageClass, now_days: u64| {
            let object = LifecycleSubject { key, size: Some(MOVED_BYTES_MIN), tags: Some(&[]) };
            let now_ms = JANUARY_15_MS + now_days * DAY_MS;
            let (may_get, age) =
                (|class| from.can_move_to(class), VersionAge::Current(JANUARY_15_MS));
            let next = rules.transition(&object, may_get, age, now_ms, Day::REAL);
            next.map(|(due, class)| (class, (due.at_ms - JANUARY_15_MS) / DAY_MS - 1, due.rule))
        };

        assert_eq!(next("b", Standard, 0), Some((StandardIa, 10, 0)));
        assert_eq!(
            next("a", Standard, 0),
            Some((IntelligentTiering, 10, 1)),
            "the colder one of the same time"
        );
        assert_eq!(next("b", StandardIa, 11), Some((GlacierIr, 20, 0)));
        assert_eq!(next("b", Standard, 30), Some((GlacierIr, 20, 0)), "no detour if both are due");
        assert_eq!((next("b", GlacierIr, 30), next("b", OnezoneIa, 30)), (None, None));
    }

    #[test]
    fn small_objects_and_the_newest_versions_keep_their_class() {
        let when = TransitionTime::Noncurrent(NoncurrentExpiration { days: 0, keep: Some(1) });
        let transitions = vec![Transition { class: StorageClass::GlacierIr, when }];
        let all = Rule { expiration: None, transitions, ..rule("", Expiration::Days(1)) };
        let mut sized = all.clone();
        sized.filter.size_above = Some(10);
        let moves = |rule: &Rule, size, age| {
            let version = LifecycleSubject { key: "a", size: Some(size), tags: Some(&[]) };
            of([rule.clone()]).transition(&version, |_| true, age, 0, Day::REAL).is_some()
        };
        let noncurrent = |newer| VersionAge::Noncurrent { since_ms: 0, newer };

        assert!(moves(&all, MOVED_BYTES_MIN, noncurrent(1)));
        assert!(
            !moves(&all, MOVED_BYTES_MIN, noncurrent(0))
                && !moves(&all, MOVED_BYTES_MIN, VersionAge::Current(0))
        );
        assert!(!moves(&all, MOVED_BYTES_MIN - 1, noncurrent(1)));
        assert!(
            moves(&sized, 11, noncurrent(1)) && !moves(&sized, 10, noncurrent(1)),
            "the rule's own limit counts"
        );
    }

    #[test]
    fn stored_rules_stay_readable() {
        let mut rules = of([Rule { abort_upload_days: Some(7), ..rule("a", Expiration::Days(1)) }]);
        let transitions = [
            Transition { class: StorageClass::GlacierIr, when: TransitionTime::Days(1) },
            Transition {
                class: StorageClass::StandardIa,
                when: TransitionTime::Noncurrent(NoncurrentExpiration { days: 2, keep: None }),
            },
        ];
        let fields = "a161c3 95a34f6e65 a161 90 c0 c0 81a44461797301 c0 07";
        let moves = "92 92a9476c6163696572497281a44461797301 \
                     92aa5374616e64617264496181aa4e6f6e63757272656e749202c0";

        let bytes = |text: String| hex::decode(text.replace(' ', "")).unwrap();
        let without_transitions = bytes(format!("9291 96{fields} c2"));
        assert_eq!(Lifecycle::decode(&without_transitions), Some(rules.clone()));

        for (transitions, deleted_key_days, stored) in [
            (vec![], None, format!("9291 97{fields} 90 c2")),
            (transitions.into(), None, format!("9291 97{fields} {moves} c2")),
            (vec![], Some(9), format!("9291 98{fields} 90 09 c2")),
        ] {
            rules.rules[0].transitions = transitions;
            rules.rules[0].deleted_key_days = deleted_key_days;
            assert_eq!(rules.encode(), bytes(stored.clone()), "{stored}");
            assert_eq!(Lifecycle::decode(&bytes(stored)), Some(rules.clone()));
        }

        assert_eq!(Lifecycle::decode(b"<xml>"), None);
    }
}
