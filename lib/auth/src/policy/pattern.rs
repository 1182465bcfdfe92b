//! Matches strings against policy patterns, which contain wildcards (`*` for any string, `?` for
//! one character) and variables (`${aws:username}`).
//!
//! Users write the patterns, so matching must not backtrack. A pattern is split at its asterisks:
//! `a*b*c` becomes `a`, `b` and `c`. The first segment must be a prefix of the string, and the last
//! a suffix. Each middle segment is matched at its first occurrence after the previous one, which
//! is always safe, because a later one would leave less input for the rest. So one pass over the
//! string suffices, except that a short segment with `?` is compared at every position.
//!
//! [`Pattern::passes`] is an upper bound on the number of passes, and the parser limits its sum
//! over a policy. Each match also charges its actual cost to the evaluation's budget (see `work`).
//!
//! A variable's value is matched literally, even if it contains an asterisk.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::context::PolicyContext;
use super::key::{ConditionKey, KeyValues};
use super::work::WorkBudget;

/// Assumed length of a variable's value, in characters. It is more than a policy may have passes,
/// so no variable stands between two asterisks together with a question mark.
const VARIABLE_LENGTH: usize = 1024;
/// Work budget steps needed to begin a comparison or to copy a part.
const START_STEPS: usize = 8;
/// Steps of work that [`shift_and`] takes for each byte of the text, if the pattern is as long as a
/// policy allows.
const SHIFT_AND_STEPS: usize = 12;

/// How a pattern is compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MatchStyle {
    /// Character by character.
    Exact,
    /// Like `Exact`, but `a` equals `A`. This is so only for ASCII letters, because letters of
    /// other scripts can look the same.
    IgnoringCase,
    /// With wildcards.
    Wildcards,
}

/// A text in a policy.
#[derive(Debug, Clone)]
pub(super) struct Pattern {
    style: MatchStyle,
    form: PatternForm,
}

#[derive(Debug, Clone)]
enum PatternForm {
    Fixed(Glob),
    /// Its variables are replaced for each query.
    Template(Vec<PatternToken>),
}

/// A part of a pattern as it is written.
#[derive(Debug, Clone)]
enum PatternToken {
    Text(String),
    /// `?`
    One,
    /// `*`
    Any,
    Variable {
        key: ConditionKey,
        default: Option<String>,
    },
}

/// The parts between the asterisks. There is at least one.
#[derive(Debug, Clone)]
struct Glob(Vec<GlobSegment>);

#[derive(Debug, Clone)]
enum GlobSegment {
    Text(String),
    /// With question marks, which are `None`. It is not empty.
    Holes(Vec<Option<char>>),
}

impl Pattern {
    /// Parses a text. Returns None if it has a variable without an end, a malformed one, or one
    /// with several values. Without `has_variables`, as in policies of 2008, `${` is plain text.
    pub(super) fn parse(text: &str, style: MatchStyle, has_variables: bool) -> Option<Self> {
        let parts = parse_parts(text, style, has_variables)?;
        let has_variable = parts.iter().any(|part| matches!(part, PatternToken::Variable { .. }));
        let form = if has_variable {
            PatternForm::Template(parts)
        } else {
            PatternForm::Fixed(Glob::of(&parts, usize::MAX, |_| None)?)
        };
        Some(Self { style, form })
    }

    /// Returns whether the text matches. A variable without a value matches nothing.
    pub(super) fn matches(
        &self,
        text: &str,
        context: &PolicyContext<'_>,
        work: &WorkBudget,
    ) -> bool {
        self.test(text, context, work, |glob| glob.matches(text, self.style, work))
    }

    /// Like [`Self::matches`], but `a` equals `A`.
    pub(super) fn matches_in_any_case(
        &self,
        text: &str,
        context: &PolicyContext<'_>,
        work: &WorkBudget,
    ) -> bool {
        self.test(text, context, work, |glob| {
            work.add(text.len());
            glob.in_lower_case(work).matches(&text.to_ascii_lowercase(), self.style, work)
        })
    }

    /// Replaces the variables, and asks `matches` about the result.
    fn test(
        &self,
        text: &str,
        context: &PolicyContext<'_>,
        work: &WorkBudget,
        matches: impl FnOnce(&Glob) -> bool,
    ) -> bool {
        work.add(START_STEPS);
        if work.is_exceeded() {
            return false;
        }

        match &self.form {
            PatternForm::Fixed(glob) => matches(glob),
            PatternForm::Template(parts) => {
                work.add(START_STEPS * parts.len());
                let value = |key: &ConditionKey| {
                    let values = key.values(context);
                    work.add(values.steps());
                    match values {
                        KeyValues::One(value) | KeyValues::Either([value, _]) => {
                            Some(Cow::Owned(value.text().into_owned()))
                        }
                        KeyValues::Spellings(texts) => texts.first().cloned().map(Cow::Owned),
                        KeyValues::Missing | KeyValues::TagKeys(_) | KeyValues::Many(_) => None,
                    }
                };
                // What is longer than the text cannot match it.
                Glob::of(parts, text.len(), value).is_some_and(|glob| matches(&glob))
            }
        }
    }

    /// Returns whether it matches only one text, whatever the request is.
    pub(super) fn is_fixed(&self) -> bool {
        let PatternForm::Fixed(Glob(segments)) = &self.form else { return false };
        matches!(segments.as_slice(), [GlobSegment::Text(_)])
    }

    /// Returns a text with which all that it matches begins, whatever the request is.
    pub(super) fn prefix(&self) -> String {
        match &self.form {
            PatternForm::Fixed(Glob(segments)) => match segments.first() {
                Some(GlobSegment::Text(text)) => text.clone(),
                Some(GlobSegment::Holes(holes)) => holes.iter().map_while(|hole| *hole).collect(),
                None => String::new(),
            },
            PatternForm::Template(parts) => match parts.first() {
                Some(PatternToken::Text(text)) => text.clone(),
                _ => String::new(),
            },
        }
    }

    /// Returns the keys of its variables.
    pub(super) fn variables(&self) -> impl Iterator<Item = &ConditionKey> {
        let parts = match &self.form {
            PatternForm::Fixed(_) => [].as_slice(),
            PatternForm::Template(parts) => parts,
        };
        parts.iter().filter_map(|part| match part {
            PatternToken::Variable { key, .. } => Some(key),
            PatternToken::Text(_) | PatternToken::One | PatternToken::Any => None,
        })
    }

    /// Returns whether a variable is a claim that cannot be the name of a folder, because it is
    /// missing, empty, a list, or has a slash. Such a claim could reach the folders of others.
    pub(super) fn has_unsafe_claim(&self, context: &PolicyContext<'_>) -> bool {
        let PatternForm::Template(parts) = &self.form else { return false };
        parts.iter().any(|part| match part {
            PatternToken::Variable { key, default } if key.claim().is_some() => {
                match key.values(context) {
                    KeyValues::One(value) => value.text().is_empty() || value.text().contains('/'),
                    KeyValues::Missing => default.is_none(),
                    _ => true,
                }
            }
            _ => false,
        })
    }

    /// Returns how often a match may pass over the text.
    pub(super) fn passes(&self) -> usize {
        match &self.form {
            PatternForm::Fixed(glob) => glob.passes(),
            PatternForm::Template(parts) => {
                let longest = |_: &ConditionKey| Some(Cow::Owned("x".repeat(VARIABLE_LENGTH)));
                let passes = Glob::of(parts, usize::MAX, longest).map_or(0, |glob| glob.passes());
                // Their values are copied first, which together are no longer than the text.
                passes + self.variables().count()
            }
        }
    }
}

/// Returns a function that tells whether a text matches a pattern with wildcards and without
/// variables.
pub(super) fn like(pattern: &str) -> impl Fn(&str) -> bool {
    let parts = parse_parts(pattern, MatchStyle::Wildcards, false);
    let glob = parts.and_then(|parts| Glob::of(&parts, usize::MAX, |_| None));
    move |text| {
        glob.as_ref()
            .is_some_and(|glob| glob.matches(text, MatchStyle::Wildcards, &WorkBudget::default()))
    }
}

fn parse_parts(text: &str, style: MatchStyle, has_variables: bool) -> Option<Vec<PatternToken>> {
    let mut parts = Vec::new();
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        if has_variables && let Some(variable) = rest.strip_prefix("${") {
            let (name, after) = variable.split_once('}')?;
            parts.push(match name {
                "*" | "?" | "$" => PatternToken::Text(name.to_owned()),
                _ => variable_part(name)?,
            });
            rest = after;
            continue;
        }

        match (style, first) {
            (MatchStyle::Wildcards, '*') if matches!(parts.last(), Some(PatternToken::Any)) => {}
            (MatchStyle::Wildcards, '*') => parts.push(PatternToken::Any),
            (MatchStyle::Wildcards, '?') => parts.push(PatternToken::One),
            _ => match parts.last_mut() {
                Some(PatternToken::Text(text)) => text.push(first),
                _ => parts.push(PatternToken::Text(first.to_string())),
            },
        }
        rest = &rest[first.len_utf8()..];
    }
    Some(parts)
}

/// Parses `aws:username` or `aws:username, 'default'`.
fn variable_part(text: &str) -> Option<PatternToken> {
    let (name, default) = match text.split_once(',') {
        Some((name, default)) => {
            let default = default.trim().strip_prefix('\'')?.strip_suffix('\'')?;
            (name, Some(default.to_owned()))
        }
        None => (text, None),
    };
    let key = ConditionKey::parse_any(name.trim())?;
    if key.has_many_values() { None } else { Some(PatternToken::Variable { key, default }) }
}

impl Glob {
    /// Replaces the variables in `parts` by their values. Returns None if one has neither a value
    /// nor a default, or if the values have more than `bytes_max` bytes together.
    fn of<'a>(
        parts: &'a [PatternToken],
        bytes_max: usize,
        value: impl Fn(&ConditionKey) -> Option<Cow<'a, str>>,
    ) -> Option<Self> {
        let mut bytes_left = bytes_max;
        let mut segments = vec![GlobSegment::Text(String::new())];

        for part in parts {
            let last = segments.last_mut().expect("it begins with one");
            match part {
                PatternToken::Any => segments.push(GlobSegment::Text(String::new())),
                PatternToken::One => last.push_hole(),
                PatternToken::Text(text) => last.push_text(text),
                PatternToken::Variable { key, default } => {
                    let value = value(key).or(default.as_deref().map(Cow::Borrowed))?;
                    bytes_left = bytes_left.checked_sub(value.len())?;
                    last.push_text(&value);
                }
            }
        }
        Some(Self(segments))
    }

    fn in_lower_case(&self, work: &WorkBudget) -> Self {
        let lower = |segment: &GlobSegment| match segment {
            GlobSegment::Text(text) => {
                work.add(START_STEPS + text.len());
                GlobSegment::Text(text.to_ascii_lowercase())
            }
            GlobSegment::Holes(characters) => {
                work.add(START_STEPS + characters.len());
                let lower =
                    |character: &Option<char>| character.as_ref().map(char::to_ascii_lowercase);
                GlobSegment::Holes(characters.iter().map(lower).collect())
            }
        };
        Self(self.0.iter().map(lower).collect())
    }

    fn passes(&self) -> usize {
        let [_, middle @ .., _] = self.0.as_slice() else { return 0 };
        let lengths = middle.iter().map(|segment| match segment {
            GlobSegment::Text(_) => 0,
            GlobSegment::Holes(characters) => characters.len(),
        });
        if middle.is_empty() { 0 } else { 1 + lengths.sum::<usize>() }
    }

    fn matches(&self, text: &str, style: MatchStyle, work: &WorkBudget) -> bool {
        let Some((first, others)) = self.0.split_first() else { return false };
        if let (MatchStyle::IgnoringCase, GlobSegment::Text(wanted)) = (style, first) {
            return wanted.eq_ignore_ascii_case(text);
        }
        let Some((last, middle)) = others.split_last() else {
            return first.after(text) == Some("");
        };
        let Some(inner) = first.after(text).and_then(|rest| last.before(rest)) else {
            return false;
        };
        middle.iter().try_fold(inner, |rest, segment| segment.after_first(rest, work)).is_some()
    }
}

impl GlobSegment {
    fn push_text(&mut self, more: &str) {
        match self {
            Self::Text(text) => text.push_str(more),
            Self::Holes(characters) => characters.extend(more.chars().map(Some)),
        }
    }

    fn push_hole(&mut self) {
        if let Self::Text(text) = self {
            *self = Self::Holes(text.chars().map(Some).collect());
        }
        if let Self::Holes(characters) = self {
            characters.push(None);
        }
    }

    /// Returns the rest of a text that begins with this.
    fn after<'a>(&self, text: &'a str) -> Option<&'a str> {
        match self {
            Self::Text(wanted) => text.strip_prefix(wanted.as_str()),
            Self::Holes(wanted) => {
                let mut rest = text.chars();
                let is_next = |wanted: &Option<char>| {
                    rest.next().is_some_and(|next| wanted.is_none_or(|wanted| wanted == next))
                };
                wanted.iter().all(is_next).then_some(rest.as_str())
            }
        }
    }

    /// Returns the start of a text that ends with this.
    fn before<'a>(&self, text: &'a str) -> Option<&'a str> {
        match self {
            Self::Text(wanted) => text.strip_suffix(wanted.as_str()),
            Self::Holes(wanted) => {
                let mut rest = text.chars();
                let is_last = |wanted: &Option<char>| {
                    rest.next_back().is_some_and(|last| wanted.is_none_or(|wanted| wanted == last))
                };
                wanted.iter().rev().all(is_last).then_some(rest.as_str())
            }
        }
    }

    /// Returns what follows the first occurrence of this in a text.
    fn after_first<'a>(&self, text: &'a str, work: &WorkBudget) -> Option<&'a str> {
        let (rest, length, steps_per_byte) = match self {
            Self::Text(wanted) => {
                (text.find(wanted.as_str()).map(|at| &text[at + wanted.len()..]), wanted.len(), 1)
            }
            Self::Holes(wanted) if wanted.len() > text.len() => return None,
            Self::Holes(wanted) if wanted.len() <= SHIFT_AND_STEPS => (
                text.char_indices().find_map(|(at, _)| self.after(&text[at..])),
                wanted.len(),
                wanted.len(),
            ),
            Self::Holes(wanted) => (shift_and(wanted, text), wanted.len(), SHIFT_AND_STEPS),
        };

        let searched = text.len() - rest.map_or(0, str::len);
        work.add(START_STEPS + steps_per_byte * (length + searched));
        rest
    }
}

/// Returns what follows the first occurrence of `wanted` in a text. This is the Shift-And
/// algorithm, which reads each character once. Bit `n` of its state says whether the text so far
/// ends with the first `n + 1` wanted characters.
fn shift_and<'a>(wanted: &[Option<char>], text: &'a str) -> Option<&'a str> {
    let last = wanted.len().checked_sub(1)?;
    let mut state = vec![0u64; last / 64 + 1];

    // Note the positions of the question marks, and those of each character.
    let mut holes = state.clone();
    let mut positions: BTreeMap<char, Vec<u64>> = BTreeMap::new();
    for (at, character) in wanted.iter().enumerate() {
        let mask = match character {
            Some(character) => positions.entry(*character).or_insert_with(|| state.clone()),
            None => &mut holes,
        };
        mask[at / 64] |= 1 << (at % 64);
    }

    for (at, character) in text.char_indices() {
        let mask = positions.get(&character).unwrap_or(&holes);
        let mut carry = 1;
        for ((word, mask), holes) in state.iter_mut().zip(mask).zip(&holes) {
            (*word, carry) = (((*word << 1) | carry) & (mask | holes), *word >> 63);
        }
        if state[last / 64] & (1 << (last % 64)) != 0 {
            return Some(&text[at + character.len_utf8()..]);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::testing::context;
    use crate::request::action::Action;

    fn matches(pattern: &str, style: MatchStyle, text: &str) -> bool {
        Pattern::parse(pattern, style, true).unwrap().matches(
            text,
            &context(Action::GetObject),
            &WorkBudget::default(),
        )
    }

    #[test]
    fn wildcards_match_any_text_and_any_character() {
        for (pattern, yes, no) in [
            ("", &[""][..], &["a"][..]),
            ("a/b", &["a/b"], &["a/", "a/bc", "xa/b", "A/b"]),
            ("*", &["", "a", "a/b/c"], &[]),
            ("a*", &["a", "a/b"], &["", "ba"]),
            ("*a", &["a", "b/a"], &["", "ab"]),
            ("ab*ba", &["abba", "abxba"], &["aba", "ab", "abbax"]),
            ("*ab*ab*", &["abab", "xabxabx"], &["ab", "aab", "abba"]),
            ("a?c", &["abc", "aéc", "a/c"], &["ac", "abbc", "abcd"]),
            ("?*?", &["ab", "axxb"], &["", "a"]),
            ("*?b?*", &["abc", "xxabcx", "bbb"], &["bc", "ab"]),
            ("*/????-??/*", &["x/2024-05/y"], &["x/2024-5/y", "2024-05/y"]),
            ("${*}x${?}${$}", &["*x?$"], &["axb$", "${*}x"]),
        ] {
            for text in yes {
                assert!(matches(pattern, MatchStyle::Wildcards, text), "{pattern:?} {text:?}");
            }
            for text in no {
                assert!(!matches(pattern, MatchStyle::Wildcards, text), "{pattern:?} {text:?}");
            }
        }
    }

    #[test]
    fn without_wildcards_an_asterisk_is_an_asterisk() {
        assert!(
            matches("a*?", MatchStyle::Exact, "a*?") && !matches("a*?", MatchStyle::Exact, "abc")
        );
        assert!(
            !matches("Abc", MatchStyle::Exact, "aBC")
                && matches("Abc", MatchStyle::IgnoringCase, "aBC")
        );
        // The Kelvin sign is a K in lower case.
        assert!(!matches("\u{212a}", MatchStyle::IgnoringCase, "k"));
    }

    #[test]
    fn variables_stand_for_values_of_the_request() {
        // The user of `context` has this id.
        assert!(matches("home/${aws:username}/*", MatchStyle::Wildcards, "home/us*r/a"));
        assert!(!matches("home/${aws:username}/*", MatchStyle::Wildcards, "home/user/a"));
        assert!(matches("${AWS:UserName}", MatchStyle::IgnoringCase, "US*R"));
        assert!(matches("${aws:PrincipalTag/team, 'all'}", MatchStyle::Exact, "all"));
        assert!(matches("${aws:userid, 'all'}", MatchStyle::Exact, "us*r"));
        assert!(!matches("*${aws:PrincipalTag/team}*", MatchStyle::Wildcards, "all"));

        let old = Pattern::parse("${aws:username}", MatchStyle::Exact, false).unwrap();
        assert!(old.matches(
            "${aws:username}",
            &context(Action::GetObject),
            &WorkBudget::default()
        ));

        for wrong in
            ["${aws:username", "${}", "${foo}", "${aws:userid, x}", "${s3:RequestObjectTagKeys}"]
        {
            assert!(Pattern::parse(wrong, MatchStyle::Exact, true).is_none(), "{wrong}");
        }
    }

    #[test]
    fn only_a_plain_text_is_fixed() {
        for (text, style, is_fixed) in [
            ("a", MatchStyle::Wildcards, true),
            ("", MatchStyle::Exact, true),
            ("a*", MatchStyle::Exact, true),
            ("a*", MatchStyle::Wildcards, false),
            ("?", MatchStyle::Wildcards, false),
            ("${aws:username}", MatchStyle::Exact, false),
            ("${*}", MatchStyle::Wildcards, true),
        ] {
            assert_eq!(Pattern::parse(text, style, true).unwrap().is_fixed(), is_fixed, "{text}");
        }
    }

    #[test]
    fn patterns_built_to_be_slow_are_matched_in_one_pass() {
        // A matcher that tries all ways to divide the text would not end.
        let (text, pattern) = ("a".repeat(1024), "*a".repeat(1000));
        assert!(matches(&pattern, MatchStyle::Wildcards, &text));
        assert!(!matches(&(pattern + "b"), MatchStyle::Wildcards, &text));
        assert!(!matches(&("*a?".repeat(400) + "b"), MatchStyle::Wildcards, &text));
    }

    #[test]
    fn the_number_of_passes_is_known() {
        for (text, passes) in [
            ("a", 0),
            ("a?*b?", 0),
            ("a*b*c", 1),
            ("*a*b*c*", 1),
            ("*a?c*", 4),
            ("*a?c*bc*??", 4),
            ("*${aws:userid}*", 2),
            ("${aws:userid}?*", 1),
            ("*?${aws:userid}*", 3 + VARIABLE_LENGTH),
        ] {
            assert_eq!(
                Pattern::parse(text, MatchStyle::Wildcards, true).unwrap().passes(),
                passes,
                "{text}"
            );
        }
    }

    proptest::proptest! {
        #[test]
        fn shift_and_finds_the_first_occurrence(
            pattern in "([aé]?[?]{0,50}){0,4}[aé?]",
            text in "[aéc]{0,300}",
        ) {
            let wanted: Vec<_> =
                pattern.chars().map(|character| (character != '?').then_some(character)).collect();
            let segment = GlobSegment::Holes(wanted.clone());
            let expected = text.char_indices().find_map(|(at, _)| segment.after(&text[at..]));
            proptest::prop_assert_eq!(shift_and(&wanted, &text), expected);
        }
    }
}
