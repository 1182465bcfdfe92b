//! Checks that the policy language has the words of the earlier releases, and no others.
//!
//! OM stores policies without reading them. During an upgrade, a new gateway could store one that
//! an old gateway cannot parse. So a new word needs a feature level, below which it is refused.

use std::collections::BTreeSet;

use auth::Policy;

/// The parser has no list of all that it accepts, so each word of its source is tried.
const SOURCES: [&str; 6] = [
    include_str!("../../src/request/action.rs"),
    include_str!("../../src/policy/claim.rs"),
    include_str!("../../src/policy/condition.rs"),
    include_str!("../../src/policy/context.rs"),
    include_str!("../../src/policy/key.rs"),
    include_str!("../../src/policy/parse.rs"),
];

fn is_accepted(action: &str, operator: &str, key: &str, value: &str) -> bool {
    let condition = format!(r#""Condition": {{"{operator}": {{"{key}": "{value}"}}}}"#);
    let rest = format!(r#""Effect": "Deny", "Action": "{action}", "Resource": "*""#);
    let document =
        format!(r#"{{"Version": "2012-10-17", "Statement": [{{{rest}, {condition}}}]}}"#);
    Policy::parse_identity(&document).is_ok()
}

/// Returns the actions, condition keys and operators that the parser accepts.
fn accepted_words() -> BTreeSet<String> {
    let is_separator = |it: char| !it.is_ascii_alphanumeric() && !matches!(it, ':' | '-');
    let words: BTreeSet<&str> = SOURCES.iter().flat_map(|it| it.split(is_separator)).collect();
    let values = ["true", "1", "10.0.0.1", "2020-01-01T00:00:00Z", "arn:aws:s3:::box"];

    let mut accepted = BTreeSet::new();
    for word in words.into_iter().filter(|word| word.starts_with(char::is_alphabetic)) {
        let lower = word.to_ascii_lowercase();
        let action = format!("s3:{}", lower.trim_start_matches("s3:"));
        if is_accepted(&action, "Null", "aws:userid", "true") {
            accepted.insert(action);
        }
        let keys = [format!("{lower}/tag"), lower];
        accepted.extend(keys.into_iter().filter(|key| is_accepted("*", "Null", key, "true")));

        // Qualifiers combine with all operators, and the source has only some examples of that.
        let is_plain = !word.contains(':') && !word.ends_with("IfExists");
        if is_plain && values.iter().any(|value| is_accepted("*", word, "aws:userid", value)) {
            accepted.insert(word.to_owned());
        }
    }
    accepted
}

#[test]
fn a_new_word_of_policies_needs_a_feature_level() {
    let recorded =
        include_str!("../recorded/policy-words.txt").lines().map(str::to_owned).collect();
    let accepted = accepted_words();
    let changed: Vec<_> = accepted.symmetric_difference(&recorded).collect();
    assert!(
        changed.is_empty(),
        "refuse new words below a new level, then record them: {changed:?}"
    );
}
