//! Decides when a key is tried again, and when it is given up.
//!
//! A target that is down must lose nothing, however long that lasts. But one key that it never
//! accepts must not hold up all others. So an attempt counts against a key only if the target has
//! refused the message itself, or has accepted another key since this one began to fail.

use std::collections::HashMap;
use std::time::Duration;

use wire::names::KeyName;

/// Number of attempts that count against a key, after which it is given up.
const STRIKES_MAX: u32 = 5;
/// The pause after the first round without a success. It doubles with each further one.
const PAUSE_FIRST: Duration = Duration::from_millis(100);
/// The longest pause between two rounds.
const PAUSE_LONGEST: Duration = Duration::from_secs(10);

/// Whose fault a failed attempt is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Blame {
    /// It may be the target's or the key's.
    Unknown,
    /// The target has refused this message.
    Message,
    /// No attempt can succeed.
    Permanent,
}

/// A failed attempt.
#[derive(Debug)]
pub(crate) struct AttemptError {
    pub(crate) blame: Blame,
    pub(crate) message: String,
}

impl AttemptError {
    /// Maximum length of a message in characters, because a target can answer with anything.
    const MESSAGE_CHARS_MAX: usize = 300;

    pub(crate) fn new(blame: Blame, message: &str) -> Self {
        let message = message.chars().filter(|it| !it.is_control()).take(Self::MESSAGE_CHARS_MAX);
        Self { blame, message: message.collect() }
    }
}

impl From<anyhow::Error> for AttemptError {
    fn from(error: anyhow::Error) -> Self {
        Self::new(Blame::Unknown, &format!("{error:#}"))
    }
}

/// The keys that fail. Attempts are made in rounds.
#[derive(Default)]
pub(crate) struct Retries {
    round: u64,
    /// The last round in which the target accepted something.
    success_round: u64,
    /// The last round without a success in which a further key began to fail.
    outage_round: u64,
    /// Number of rounds in a row that had errors and no success.
    failed_rounds: u32,
    keys: HashMap<KeyName, FailingKey>,
}

struct FailingKey {
    first_round: u64,
    last_round: u64,
    strikes: u32,
}

impl Retries {
    /// Records that a round has ended. `failed` has its failed keys. Returns those to give up.
    pub(crate) fn end_round<'k>(
        &mut self,
        has_success: bool,
        failed: &[(&'k KeyName, Blame)],
    ) -> Vec<&'k KeyName> {
        self.round += 1;
        let round = self.round;
        let is_new = |(key, blame): &(&KeyName, Blame)| {
            *blame == Blame::Unknown && !self.keys.contains_key(*key)
        };
        if has_success {
            self.success_round = round;
        } else if failed.iter().any(is_new) {
            self.outage_round = round;
        }
        let has_errors = failed.iter().any(|(_, blame)| *blame != Blame::Permanent);
        self.failed_rounds = if has_success || !has_errors { 0 } else { self.failed_rounds + 1 };

        let mut given_up = Vec::new();
        for (key, blame) in failed {
            let new = FailingKey { first_round: round, last_round: round, strikes: 0 };
            let failing = self.keys.entry((*key).clone()).or_insert(new);
            let target_works = self.success_round >= failing.first_round.max(self.outage_round);
            failing.last_round = round;
            failing.strikes += u32::from(target_works || *blame == Blame::Message);
            if failing.strikes >= STRIKES_MAX || *blame == Blame::Permanent {
                self.keys.remove(*key);
                given_up.push(*key);
            }
        }
        given_up
    }

    /// Records that a key does not fail any more.
    pub(crate) fn forget(&mut self, key: &KeyName) {
        self.keys.remove(key);
    }

    /// Returns the round in which a key has last failed, or 0.
    pub(crate) fn last_round(&self, key: &KeyName) -> u64 {
        self.keys.get(key).map_or(0, |failing| failing.last_round)
    }

    /// Returns whether the last round had no success.
    pub(crate) fn is_failing(&self) -> bool {
        self.failed_rounds > 0
    }

    /// Returns the pause after a round with errors.
    pub(crate) fn pause(&self) -> Duration {
        pause_after(self.failed_rounds)
    }
}

/// Returns the pause after this many failures in a row.
pub(crate) fn pause_after(failures: u32) -> Duration {
    PAUSE_FIRST.saturating_mul(1 << failures.saturating_sub(1).min(16)).min(PAUSE_LONGEST)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each round is a text: `+` is a success, and a letter a key that fails. Returns the keys that
    /// are given up.
    fn given_up(rounds: &[&str], blame: Blame) -> String {
        let mut retries = Retries::default();
        let mut all = String::new();
        for round in rounds {
            let letters = round.chars().filter(char::is_ascii_alphabetic);
            let keys: Vec<_> = letters.map(|it| KeyName::new(&it.to_string()).unwrap()).collect();
            let failed: Vec<_> = keys.iter().map(|key| (key, blame)).collect();
            all.extend(
                retries.end_round(round.contains('+'), &failed).iter().map(|it| it.as_str()),
            );
        }
        all
    }

    #[test]
    fn a_key_is_given_up_only_while_the_target_works() {
        let outage = [&["+"][..], &["a"; 50], &["ab"; 50]].concat();
        assert_eq!(given_up(&outage, Blame::Unknown), "");
        assert_eq!(given_up(&[&["+a", "ab"][..], &["ab"; 50]].concat(), Blame::Unknown), "");

        assert_eq!(given_up(&["a", "a+", "a", "a", "a", "a"], Blame::Unknown), "a");
        assert_eq!(given_up(&["a"; STRIKES_MAX as usize], Blame::Message), "a");
        assert_eq!(given_up(&["a"], Blame::Permanent), "a");
    }
}
