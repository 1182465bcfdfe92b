//! Decides when a failed delivery of an object key is retried, and when it is dead-lettered.
//!
//! A failing key holds back the cursor in the bucket's journal. So after a few quick attempts, its
//! changes move to the dead-letter queue in OM and the cursor advances. But during an outage of the
//! target, that would move every change there. An attempt therefore counts toward the limit only if
//! the target rejected this particular message, or has accepted another key since this one started
//! failing. Two cases skip the limit: an error that no retry can fix, and a full page of waiting
//! changes, which would block later ones. Failures to connect never count.

use std::collections::HashMap;
use std::time::Duration;

use backon::{BackoffBuilder, ExponentialBuilder};
use tokio::time::Instant;
use wire::names::KeyName;

/// Number of attempts that count against a key, after which it goes to the dead-letter queue.
const STRIKES_MAX: u32 = 5;
/// The pause after the first failed attempt. It doubles with each further one.
const PAUSE_FIRST: Duration = Duration::from_millis(100);
/// The longest pause between two attempts.
const PAUSE_LONGEST: Duration = Duration::from_secs(10);
/// Number of failures in a row after which the pause is known to be the longest.
const DOUBLINGS_MAX: usize = 16;

/// The cause of a failed attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Blame {
    /// The target was unreachable or throttling, so the key is not the cause.
    Unreachable,
    /// The cause may be the target or the key.
    Unknown,
    /// The target is reachable, but this message failed.
    Message,
    /// No attempt can succeed until the key changes.
    Permanent,
}

/// A failed attempt.
#[derive(Debug)]
pub(crate) struct AttemptError {
    pub(crate) blame: Blame,
    pub(crate) message: String,
}

impl AttemptError {
    /// Maximum length of a message in characters, because a target can return arbitrary text.
    const MESSAGE_CHARS_MAX: usize = 300;

    pub(crate) fn new(blame: Blame, message: &str) -> Self {
        let message = message.chars().filter(|it| !it.is_control()).take(Self::MESSAGE_CHARS_MAX);
        Self { blame, message: message.collect() }
    }

    /// Describes an error with its causes.
    pub(crate) fn of(blame: Blame, error: anyhow::Error) -> Self {
        Self::new(blame, &format!("{error:#}"))
    }
}

impl From<anyhow::Error> for AttemptError {
    fn from(error: anyhow::Error) -> Self {
        Self::of(Blame::Unknown, error)
    }
}

/// The retry state of the failing keys.
#[derive(Default)]
pub(crate) struct Retries {
    round: u64,
    /// The last round in which the target accepted something.
    success_round: u64,
    /// The last round without a success in which a further key began to fail.
    outage_round: u64,
    keys: HashMap<KeyName, FailingKey>,
}

struct FailingKey {
    first_round: u64,
    /// When it is tried next.
    due: Instant,
    attempts: u32,
    strikes: u32,
}

impl Retries {
    /// Records that a round has ended. `failed` has its failed keys. Returns those to dead-letter.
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

        let (mut dead_lettered, now) = (Vec::new(), Instant::now());
        for (key, blame) in failed {
            let new = FailingKey { first_round: round, due: now, attempts: 0, strikes: 0 };
            let failing = self.keys.entry((*key).clone()).or_insert(new);
            let target_works = self.success_round >= failing.first_round.max(self.outage_round);
            failing.attempts += 1;
            failing.due = now + pause_after(failing.attempts);
            failing.strikes += u32::from(target_works || *blame == Blame::Message);
            if failing.strikes >= STRIKES_MAX || *blame == Blame::Permanent {
                self.keys.remove(*key);
                dead_lettered.push(*key);
            }
        }
        dead_lettered
    }

    /// Records that a key does not fail any more.
    pub(crate) fn forget(&mut self, key: &KeyName) {
        self.keys.remove(key);
    }

    /// Returns whether the pause after a key's last failure is over.
    pub(crate) fn is_due(&self, key: &KeyName) -> bool {
        self.keys.get(key).is_none_or(|failing| failing.due <= Instant::now())
    }
}

/// Returns the pause after this many failures in a row.
pub(crate) fn pause_after(failures: u32) -> Duration {
    let pauses =
        ExponentialBuilder::new().with_min_delay(PAUSE_FIRST).with_max_delay(PAUSE_LONGEST);
    let mut pauses = pauses.with_max_times(DOUBLINGS_MAX).build();
    pauses.nth(failures.saturating_sub(1) as usize).unwrap_or(PAUSE_LONGEST)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each round is a text: `+` is a success, and a letter a key that fails. Returns the keys that
    /// are dead-lettered.
    fn dead_lettered(rounds: &[&str], blame: Blame) -> String {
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
    fn a_key_is_dead_lettered_only_while_the_target_works() {
        let outage = [&["+"][..], &["a"; 50], &["ab"; 50]].concat();
        assert_eq!(dead_lettered(&outage, Blame::Unknown), "");
        assert_eq!(dead_lettered(&[&["+a", "ab"][..], &["ab"; 50]].concat(), Blame::Unknown), "");

        assert_eq!(dead_lettered(&["a", "a+", "a", "a", "a", "a"], Blame::Unknown), "a");
        assert_eq!(dead_lettered(&["a"; STRIKES_MAX as usize], Blame::Message), "a");
        assert_eq!(dead_lettered(&["a"], Blame::Permanent), "a");
    }
}
