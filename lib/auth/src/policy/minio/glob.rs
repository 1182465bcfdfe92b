//! MinIO's patterns. Unlike ours they compare bytes, so `?` does not match a letter such as `é`.

use crate::policy::work::WorkBudget;

/// Returns whether a pattern with `*` and `?` matches a text. Case matters.
pub(super) fn matches(pattern: &str, text: &str, work: &WorkBudget) -> bool {
    let (pattern, text) = (pattern.as_bytes(), text.as_bytes());
    let (mut in_pattern, mut in_text) = (0, 0);
    // The positions at which the comparison began after the last asterisk.
    let mut restart = None;

    while !work.is_exceeded() {
        work.add(1);
        match (pattern.get(in_pattern), text.get(in_text), restart) {
            (None, None, _) => return true,
            (Some(b'*'), ..) if in_pattern + 1 == pattern.len() => return true,
            (Some(b'*'), ..) => {
                in_pattern += 1;
                restart = Some((in_pattern, in_text));
            }
            (Some(symbol), Some(byte), _) if *symbol == b'?' || symbol == byte => {
                (in_pattern, in_text) = (in_pattern + 1, in_text + 1);
            }
            (_, Some(_), Some((after_asterisk, begin))) => {
                (in_pattern, in_text) = (after_asterisk, begin + 1);
                restart = Some((in_pattern, in_text));
            }
            _ => return false,
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_stand_for_bytes() {
        for (pattern, text, is_match) in [
            ("", "", true),
            ("*", "", true),
            ("**", "", true),
            ("?", "", false),
            ("a", "ab", false),
            ("a*b", "abab", true),
            ("a*b", "aba", false),
            ("*ab*c", "aabxabc", true),
            ("a?", "aé", false),
            ("a??", "aé", true),
            ("A*", "a", false),
        ] {
            let found = matches(pattern, text, &WorkBudget::default());
            assert_eq!(found, is_match, "{pattern} {text}");
        }
    }
}
