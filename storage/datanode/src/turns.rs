//! Lets long blocks take turns at a busy disk.
//!
//! If all blocks under way shared each sync, a hard disk would seek for every small piece, and write
//! a tenth of what it can. So a block waits in line before each *stretch* of a few MiB. The first in
//! line begins when the disk has room for a whole stretch, and the one before has had its time.
//!
//! A stretch that has begun holds nothing that others wait for. So it does not matter in which order
//! the datanodes of a pipeline let the blocks in, and a slow client delays nobody for long.
//!
//! Not here: the limit on unsynced bytes, which applies to every run as well (`group_commit`).

use std::time::Duration;

use tokio::sync::{Mutex, oneshot};
use tokio::time::{Instant, timeout_at};

use crate::disk::Disk;
use crate::error::BlockError;

/// Maximum length of a stretch in bytes. A hard disk writes it in the time of three seeks.
const STRETCH_BYTES_MAX: u64 = 4 << 20;
/// Turns are timed for a disk of at least this many bytes per second, also while its rate is unknown.
const RATE_MIN: u64 = 16 << 20;
/// A disk that has completed nothing for this many milliseconds is not busy, so no turn is awaited.
const IDLE_MS: u64 = 500;

/// The line of writers at one disk. It is locked by the first, and holds the turn before.
#[derive(Default)]
pub(crate) struct TurnQueue(Mutex<Option<Turn>>);

struct Turn {
    /// The next turn may begin at this time, or when `finished` resolves.
    ends_at: Instant,
    finished: oneshot::Receiver<()>,
}

/// What is left of a writer's turn.
#[derive(Default)]
pub(crate) struct Stretch {
    left_bytes: u64,
    /// Dropping it ends the turn.
    turn: Option<oneshot::Sender<()>>,
}

impl Disk {
    /// Waits for a writer's next turn, unless its stretch has room for a run of `bytes`. The writer
    /// has at most `rest_bytes` more to write, this run included.
    pub(crate) async fn wait_for_turn(
        &self,
        stretch: &mut Stretch,
        bytes: u64,
        rest_bytes: u64,
    ) -> Result<(), BlockError> {
        if stretch.left_bytes < bytes {
            stretch.turn = None;
            let length = (self.unsynced_limit() / 4).min(STRETCH_BYTES_MAX).min(rest_bytes);
            *stretch = self.begin_stretch(length.max(bytes)).await?;
        }

        stretch.left_bytes -= bytes;
        if stretch.left_bytes == 0 {
            stretch.turn = None;
        }
        Ok(())
    }

    async fn begin_stretch(&self, length: u64) -> Result<Stretch, BlockError> {
        let mut last = self.turns.0.lock().await;
        if let Some(Turn { ends_at, finished }) = last.take()
            && ends_at > Instant::now()
            && self.load.inactive_ms() < IDLE_MS
        {
            // Either way, that turn is over.
            let _ = timeout_at(ends_at, finished).await;
        }
        drop(self.permit_run(length).await?);

        // A turn lasts half as long as the disk needs, so slow clients still keep it busy.
        let rate = self.load.write_rate().max(RATE_MIN);
        let ends_at = Instant::now() + Duration::from_micros(length * 1_000_000 / (2 * rate));
        let (turn, finished) = oneshot::channel();
        *last = Some(Turn { ends_at, finished });
        Ok(Stretch { left_bytes: length, turn: Some(turn) })
    }
}
