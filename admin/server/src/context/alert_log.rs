//! Remembers whether alerts have reached their targets.
//!
//! Alerts must work without OM, so their outcomes cannot be stored there like those of events. Each
//! node keeps its own last attempt for each target, and includes it in its report to SCM. The newest
//! attempt of any running node is the target's state.
//!
//! Invariant: an attempt counts only while the target has the same URL and secrets.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use wire::clock::now_ms;
use wire::om::Target;
use wire::storage::domain::AlertAttempt;

/// Maximum number of targets whose last attempt is kept. The oldest makes room for a new one.
const ATTEMPTS_MAX: usize = 256;
/// Maximum number of characters that are kept of an error.
const ERROR_CHARS_MAX: usize = 300;

/// This node's last attempt to send an alert or a test to each target.
#[derive(Debug, Default)]
pub struct AlertLog(Mutex<BTreeMap<String, AlertAttempt>>);

impl AlertLog {
    /// Records the outcome of a message to the target with this name.
    pub fn record(&self, name: &str, target: &Target, outcome: &Result<(), String>) {
        let error = outcome.as_ref().err().map(|it| it.chars().take(ERROR_CHARS_MAX).collect());
        let attempt = AlertAttempt { target_digest: digest(target), time_ms: now_ms(), error };

        let mut attempts = self.0.lock();
        attempts.insert(name.to_owned(), attempt);
        if attempts.len() > ATTEMPTS_MAX
            && let Some((oldest, _)) = attempts.iter().min_by_key(|(_, it)| it.time_ms)
        {
            let oldest = oldest.clone();
            attempts.remove(&oldest);
        }
    }

    /// Returns the attempts, by the names of their targets.
    pub fn attempts(&self) -> BTreeMap<String, AlertAttempt> {
        self.0.lock().clone()
    }
}

/// Returns [`AlertAttempt::target_digest`] of a target.
pub(crate) fn digest(target: &Target) -> [u8; 32] {
    Sha256::digest(serde_json::to_vec(target).expect("a target is valid JSON")).into()
}
