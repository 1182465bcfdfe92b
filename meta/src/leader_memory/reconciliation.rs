//! The in-memory state of reconciliation during one term.
//!
//! Operators' calls and other workers request scans and read their results, so this state is in
//! `LeaderMemory` and not in the worker.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use tokio::sync::Notify;
use wire::clock;
use wire::ids::ContainerId;
use wire::storage::reconcile::ReconciliationPass;

use super::steady_ms;
use crate::state::recovery::schema::EncryptionFindings;

#[derive(Default)]
pub(crate) struct ReconciliationMemory {
    pub(crate) state: Mutex<PassState>,
    pub(crate) wakeup: Notify,
}

#[derive(Default)]
pub(crate) struct PassState {
    /// When the next pass begins, in monotonic milliseconds.
    pub(crate) due_ms: u64,
    pub(crate) is_requested: bool,
    pub(crate) is_running: bool,
    pub(crate) last: Option<ReconciliationPass>,
    /// Containers with live blocks that SCM does not have.
    pub(crate) gone: BTreeSet<ContainerId>,
    /// The containers of the next partial pass.
    pub(crate) requested: BTreeSet<ContainerId>,
    /// Containers whose orphan candidates could not be evaluated. They are requested again later.
    pub(crate) deferred: BTreeSet<ContainerId>,
    pub(crate) encryption: EncryptionFindings,
}

impl PassState {
    pub(crate) fn is_due(&self) -> bool {
        self.is_requested || steady_ms() >= self.due_ms
    }
}

impl ReconciliationMemory {
    /// Requests a full pass, to start now or after the one in progress.
    pub(crate) fn request_pass(&self) {
        self.state.lock().is_requested = true;
        self.wakeup.notify_one();
    }

    /// Requests a partial pass over these containers.
    pub(crate) fn request_containers(&self, containers: Vec<ContainerId>) {
        self.state.lock().requested.extend(containers);
        self.wakeup.notify_one();
    }

    /// Returns whether a pass is running or due, and the result of the last complete one.
    pub(crate) fn progress(&self) -> (bool, Option<ReconciliationPass>) {
        let state = self.state.lock();
        (state.is_running || state.is_due(), state.last.clone())
    }

    /// Returns the result of the last search for objects whose encryption key is lost.
    pub(crate) fn encryption_findings(&self) -> EncryptionFindings {
        self.state.lock().encryption.clone()
    }

    /// Records the last complete pass, and schedules the next one for `pause_ms` after its end.
    pub(crate) fn set_last(
        &self,
        last: Option<ReconciliationPass>,
        pause_ms: u64,
        is_running: bool,
    ) {
        // A pass with a date in the future has an unknown age.
        let age_ms = last.as_ref().map_or(u64::MAX, |last| clock::now_ms().abs_diff(last.ended_ms));
        let mut state = self.state.lock();
        state.due_ms = steady_ms().saturating_add(pause_ms.saturating_sub(age_ms));
        (state.is_running, state.last) = (is_running, last);
    }
}
