//! Tells a read that has stalled from one that waits for a busy disk.

use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout_at};
use wire::block::DatanodeAddress;
use wire::datanode::Ping;
use wire::ids::BlockId;
use wire::status::{Failure, Status};

use crate::block_write::{PING_TIMEOUT, PROCESS_PAUSE_THRESHOLD, active_at};
use crate::http::READ_IDLE_DEADLINE;
use crate::service::Datanodes;

/// Watches the reads of one block from one datanode.
pub(crate) struct StallWatch<'a> {
    pub(crate) datanodes: &'a Datanodes,
    pub(crate) datanode: &'a DatanodeAddress,
    pub(crate) block: BlockId,
    /// A read has stalled if nothing arrives and the disk completes nothing for this long.
    pub(crate) timeout: Duration,
}

impl StallWatch<'_> {
    /// Waits for `work`. Fails if it has stalled.
    pub(crate) async fn wait<T>(self, work: impl Future<Output = T> + Unpin) -> Result<T, Failure> {
        tokio::select! {
            biased;
            done = work => Ok(done),
            () = self.until_stalled() => {
                let message = format!("datanode {} gives nothing", self.datanode.id);
                Err(Failure::new(Status::Retry, message))
            }
        }
    }

    /// Returns when a read that begins now has had its time. It gets more while it waits for a disk
    /// that completes other work.
    async fn until_stalled(&self) {
        let (begun, timeout) = (Instant::now(), self.timeout);
        let mut due = begun + timeout;
        loop {
            let ask_at = (due - PING_TIMEOUT).max(Instant::now());
            sleep_until(ask_at).await;
            let answer_by = Instant::now() + PING_TIMEOUT;

            let ping = async {
                let datanode = self.datanodes.get(self.datanode).ok()?;
                let reply = datanode.ping(Ping { block: self.block }).await.ok()?;
                active_at(&reply).filter(|_| !reply.has_slowed())
            };
            let active_at = timeout_at(answer_by, ping).await.ok().flatten();
            let extended = active_at.map(|at| (at + timeout).min(begun + READ_IDLE_DEADLINE));
            if let Some(extended) = extended.filter(|extended| *extended > answer_by) {
                due = extended;
                continue;
            }

            // If a timer fires late, this process itself was stopped. That says nothing about the
            // replica, so the wait begins again.
            sleep_until(due).await;
            if Instant::now().duration_since(due) <= PROCESS_PAUSE_THRESHOLD {
                return;
            }
            due = Instant::now() + timeout;
        }
    }
}
