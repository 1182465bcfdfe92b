//! The workers that look after a datanode's disk and containers.
//!
//! Not here: the worker that reports to SCM (`heartbeat`).

use std::sync::Arc;
use std::time::Duration;

use platform::task;
use platform::worker::{Progress, Spec, Worker};
use wire::clock;
use wire::ids::ContainerId;
use wire::status::{Failure, Status};

use crate::deletion;
use crate::error::BlockError;
use crate::node::DatanodeInner;

/// Milliseconds between two probes of a disk. They notice a disk that has vanished even if it is
/// not in use.
const PROBE_MS: u64 = 10_000;
/// Milliseconds between two rounds of housekeeping, which seals closing containers and punches
/// deleted blocks.
const HOUSEKEEPING_MS: u64 = 1000;

/// Wakes the index loop if there is work for it, so that an idle disk's threads sleep.
pub(crate) struct IndexFlush;

impl Worker for IndexFlush {
    type Owner = DatanodeInner;

    fn spec(&self, node: &DatanodeInner) -> Spec {
        let interval = Duration::from_millis(node.config.index_flush_ms.max(1));
        Spec {
            essential: Some("it limits the memory for new blocks and the recovery after a crash"),
            rests_first: true,
            ..Spec::new("index-flush", "flushes", interval)
        }
    }

    async fn turn(&mut self, node: &Arc<DatanodeInner>) -> Result<Progress, Failure> {
        Ok(Progress::done(node.disk.wake_index().into()))
    }
}

/// Seals closing containers, punches deleted blocks that have no readers left, and probes the disk.
pub(crate) struct Housekeeping {
    probed_at_ns: u64,
}

impl Housekeeping {
    pub(crate) fn new() -> Self {
        Self { probed_at_ns: clock::steady_ns() }
    }
}

impl Worker for Housekeeping {
    type Owner = DatanodeInner;

    fn spec(&self, _: &DatanodeInner) -> Spec {
        Spec {
            essential: Some("it finds failed disks and seals containers"),
            aborts_on_panic: true,
            ..Spec::new("housekeeping", "rounds", Duration::from_millis(HOUSEKEEPING_MS))
        }
    }

    async fn turn(&mut self, node: &Arc<DatanodeInner>) -> Result<Progress, Failure> {
        let now_ns = clock::steady_ns();
        let is_probe_due = now_ns.saturating_sub(self.probed_at_ns) >= PROBE_MS * 1_000_000;
        if is_probe_due {
            self.probed_at_ns = now_ns;
        }

        let node = node.clone();
        let round = task::spawn_blocking(move || run_round(&node, is_probe_due)).await;
        round.map_err(|_| Failure::new(Status::Internal, "a round of housekeeping panicked"))?;
        Ok(Progress::done(1))
    }
}

/// Runs one round of housekeeping.
fn run_round(node: &DatanodeInner, is_probe_due: bool) {
    if is_probe_due {
        node.disk.probe();
    }
    node.disk.restore_ballast();

    for container in node.all_containers() {
        let (is_open, is_closing, has_punches) = {
            let state = container.state.lock();
            let is_open = !state.is_sealed && !state.is_dropped;
            (is_open, is_open && state.is_closing, !state.to_punch.is_empty())
        };
        if container.disk.is_failed() {
            continue;
        }
        // A removed file is lost when it is closed, so this cannot wait for the scrub.
        if is_probe_due && (is_open || container.has_unlinked_file()) {
            // A disk that fails here says so itself, and after other errors the next probe tells.
            let _ = container.check_name();
        }
        if is_closing {
            log(container.id(), deletion::close(&container));
        }
        if has_punches {
            log(container.id(), deletion::punch_deleted(&container));
        }
    }
}

fn log(container: ContainerId, done: Result<(), BlockError>) {
    if let Err(error) = done {
        tracing::warn!(%container, %error, "housekeeping of a container not done: trying again");
    }
}
