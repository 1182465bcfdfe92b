//! Measures what a disk completes, so that callers can tell a busy disk from a sick one.
//!
//! A transfer that waits behind many others makes no progress, although the disk works at full
//! speed. So a ping asks when the *disk* last completed work, and at what rate.
//!
//! Rates are bytes per second of elapsed time, over windows of at least a second. The duration of a
//! single sync would overstate them, because the kernel writes ahead of it. A window shows the
//! disk's speed only if the disk was *saturated*, which means that writers waited for it. Any other
//! window gives a lower bound.
//!
//! Not here: what callers conclude (`client::block_write`, `client::key_reader`), the limit that
//! follows from the write rate (`group_commit`).

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use wire::clock::steady_ns;
use wire::datanode::PingReply;
use wire::ids::BlockId;

const SECOND_NS: u64 = 1_000_000_000;
/// Minimum length of a window in nanoseconds. It holds several syncs.
const WINDOW_NS: u64 = SECOND_NS;
/// Minimum length in nanoseconds of a sample of the traffic that operators see.
const SAMPLE_NS: u64 = 3 * SECOND_NS;
/// A disk counts as slowed only after this many saturated windows in a row.
const SLOW_WINDOWS: usize = 3;
/// Saturated windows say nothing about the present after this many nanoseconds without a sync.
const SATURATION_TTL_NS: u64 = 2 * SECOND_NS;
/// A read that takes fewer nanoseconds may have come from the page cache, which also works while
/// the disk hangs. Reads of a disk with a long queue take much longer.
const DISK_READ_NS_MIN: u64 = 50_000_000;
/// A read counts as at least this many bytes, which a hard disk moves in the time of a seek.
const SEEK_BYTES: u64 = 1 << 20;

/// The work of one disk. All times are nanoseconds on the steady clock.
#[derive(Default)]
pub(crate) struct DiskLoad {
    /// The traffic that operators see.
    pub(crate) written: TrafficMeter,
    pub(crate) read: TrafficMeter,
    /// When the disk last completed a sync or a read.
    progress_ns: AtomicU64,
    /// The write rate in bytes per second: that of the last saturated window, or a higher one since.
    write_rate: AtomicU64,
    rates: Mutex<DiskRates>,
    transfers: Mutex<BTreeMap<BlockId, TransferState>>,
}

/// Counts bytes, and tells how many there were per second lately.
#[derive(Default)]
pub(crate) struct TrafficMeter {
    /// Bytes since the last sample.
    bytes: AtomicU64,
    /// When the last sample was taken, and its rate.
    sample: Mutex<(u64, u64)>,
}

impl TrafficMeter {
    /// Returns bytes per second, as of at most `SAMPLE_NS` ago.
    pub(crate) fn rate(&self) -> u64 {
        let (mut sample, now_ns) = (self.sample.lock(), steady_ns());
        let length_ns = now_ns.saturating_sub(sample.0);
        if length_ns >= SAMPLE_NS {
            let bytes = self.bytes.swap(0, Ordering::Relaxed);
            *sample = (now_ns, bytes.saturating_mul(1000) / (length_ns / 1_000_000));
        }
        sample.1
    }
}

#[derive(Default)]
struct DiskRates {
    window: Window,
    /// The rates of the latest windows, reads included, as long as all were saturated.
    saturated: Vec<u64>,
    peak: u64,
    last_sync_ns: u64,
}

#[derive(Default)]
struct Window {
    start_ns: u64,
    written_bytes: u64,
    read_bytes: u64,
    /// How long syncs ran for which writers waited.
    saturated_ns: u64,
}

#[derive(Default)]
struct TransferState {
    /// Number of reads and writes of the block that are under way.
    count: u32,
    /// Since when its write waits for data. None while it waits for the disk.
    receiving_since_ns: Option<u64>,
    /// When its write last received data.
    received_ns: Option<u64>,
    /// The longest time for which its write has taken no data.
    longest_pause_ns: u64,
}

/// Marks a block as being read or written while it lives.
pub(crate) struct TransferGuard<'a> {
    load: &'a DiskLoad,
    block: BlockId,
}

impl DiskLoad {
    /// Records that a read or write of a block begins.
    pub(crate) fn begin_transfer(&self, block: BlockId) -> TransferGuard<'_> {
        self.transfers.lock().entry(block).or_default().count += 1;
        TransferGuard { load: self, block }
    }

    /// Records that the disk has just completed some work.
    pub(crate) fn record_progress(&self) {
        self.progress_ns.store(steady_ns(), Ordering::Relaxed);
    }

    /// Records a successful read that began at `begun_ns`.
    pub(crate) fn record_read(&self, bytes: u64, begun_ns: u64) {
        self.read.bytes.fetch_add(bytes, Ordering::Relaxed);
        if steady_ns().saturating_sub(begun_ns) >= DISK_READ_NS_MIN {
            self.record_progress();
            self.rates.lock().window.read_bytes += bytes.max(SEEK_BYTES);
        }
    }

    /// Records a group commit that made `bytes` durable during `time_ns`.
    pub(crate) fn record_sync(&self, bytes: u64, time_ns: Range<u64>, is_saturated: bool) {
        self.written.bytes.fetch_add(bytes, Ordering::Relaxed);
        let mut rates = self.rates.lock();
        if time_ns.start.saturating_sub(rates.last_sync_ns) >= SATURATION_TTL_NS {
            rates.saturated.clear();
            rates.window = Window { start_ns: time_ns.start, ..Window::default() };
        }
        rates.last_sync_ns = time_ns.end;
        rates.window.written_bytes += bytes;
        // Writers that take turns may leave permits unused, even on a very slow disk.
        let took_ns = time_ns.end - time_ns.start;
        if is_saturated || took_ns >= WINDOW_NS {
            rates.window.saturated_ns += took_ns;
        }

        let length_ns = time_ns.end.saturating_sub(rates.window.start_ns);
        if length_ns < WINDOW_NS {
            return;
        }

        // The window is complete.
        let next = Window { start_ns: time_ns.end, ..Window::default() };
        let window = std::mem::replace(&mut rates.window, next);
        let per_second = |bytes: u64| bytes.saturating_mul(1000) / (length_ns / 1_000_000);
        let write_rate = per_second(window.written_bytes);
        rates.peak = rates.peak.max(write_rate);

        if window.saturated_ns >= length_ns / 4 * 3 {
            self.write_rate.store(write_rate, Ordering::Relaxed);
            if rates.saturated.len() == SLOW_WINDOWS {
                rates.saturated.remove(0);
            }
            rates.saturated.push(write_rate + per_second(window.read_bytes));
        } else {
            self.write_rate.fetch_max(write_rate, Ordering::Relaxed);
            rates.saturated.clear();
        }
    }

    /// Returns how many bytes per second the disk is known to write. 0 at first.
    pub(crate) fn write_rate(&self) -> u64 {
        self.write_rate.load(Ordering::Relaxed)
    }

    /// Returns the milliseconds since the disk last completed work.
    pub(crate) fn inactive_ms(&self) -> u64 {
        steady_ns().saturating_sub(self.progress_ns.load(Ordering::Relaxed)) / 1_000_000
    }

    /// Answers a ping about a block of this disk.
    pub(crate) fn ping(&self, block: BlockId) -> PingReply {
        let now_ns = steady_ns();
        let inactive_ms = self.transfers.lock().get(&block).map(|transfer| {
            // While nobody reads, TCP doubles the time between its tries. So after a pause, the
            // data may take as long again.
            let waited_ms =
                |since_ns| now_ns.saturating_sub(since_ns + transfer.longest_pause_ns) / 1_000_000;
            transfer.receiving_since_ns.map_or_else(|| self.inactive_ms(), waited_ms)
        });
        let (rate, peak_rate) = self.rates.lock().current_and_peak(now_ns);
        PingReply { inactive_ms, rate, peak_rate }
    }
}

impl DiskRates {
    fn current_and_peak(&self, now_ns: u64) -> (u64, u64) {
        let is_saturated = self.saturated.len() == SLOW_WINDOWS
            && now_ns.saturating_sub(self.last_sync_ns) < SATURATION_TTL_NS;
        let best = self.saturated.iter().copied().max().filter(|_| is_saturated);
        (best.unwrap_or(self.peak), self.peak)
    }
}

impl TransferGuard<'_> {
    /// Waits for data from the writer. Meanwhile the transfer does not wait for the disk.
    pub(crate) async fn receive<T>(&self, data: impl Future<Output = T>) -> T {
        self.begin_receiving(steady_ns());
        let data = data.await;
        self.end_receiving(steady_ns());
        data
    }

    fn begin_receiving(&self, now_ns: u64) {
        if let Some(transfer) = self.load.transfers.lock().get_mut(&self.block) {
            let pause_ns = now_ns.saturating_sub(transfer.received_ns.unwrap_or(now_ns));
            transfer.longest_pause_ns = transfer.longest_pause_ns.max(pause_ns);
            transfer.receiving_since_ns = Some(now_ns);
        }
    }

    fn end_receiving(&self, now_ns: u64) {
        if let Some(transfer) = self.load.transfers.lock().get_mut(&self.block) {
            (transfer.receiving_since_ns, transfer.received_ns) = (None, Some(now_ns));
        }
    }
}

impl Drop for TransferGuard<'_> {
    fn drop(&mut self) {
        let mut transfers = self.load.transfers.lock();
        let Some(transfer) = transfers.get_mut(&self.block) else { return };
        transfer.count -= 1;
        if transfer.count == 0 {
            transfers.remove(&self.block);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use wire::ids::{ContainerId, LocalId};

    use super::*;

    const MIB: u64 = 1 << 20;

    /// A disk whose syncs take a quarter of a second each and follow one another.
    struct SyncingDisk {
        load: DiskLoad,
        now_ns: u64,
    }

    impl SyncingDisk {
        fn new() -> Self {
            Self { load: DiskLoad::default(), now_ns: 100 * SECOND_NS }
        }

        fn write(&mut self, seconds: u64, rate: u64, is_saturated: bool) {
            for _ in 0..4 * seconds {
                let end_ns = self.now_ns + SECOND_NS / 4;
                self.load.record_sync(rate / 4, self.now_ns..end_ns, is_saturated);
                self.now_ns = end_ns;
            }
        }

        fn has_slowed(&self) -> bool {
            let (rate, peak_rate) = self.load.rates.lock().current_and_peak(self.now_ns);
            PingReply { inactive_ms: None, rate, peak_rate }.has_slowed()
        }
    }

    #[test]
    fn only_a_saturated_disk_lowers_its_write_rate() {
        let mut disk = SyncingDisk::new();
        disk.write(2, 100 * MIB, false);
        disk.write(10, MIB, false);
        assert_eq!(disk.load.write_rate(), 100 * MIB);
        assert!(!disk.has_slowed(), "it has little to do");

        disk.write(1, 16 * MIB, true);
        assert_eq!(disk.load.write_rate(), 16 * MIB);
    }

    #[test]
    fn a_disk_has_slowed_while_it_stays_far_below_its_peak() {
        let mut disk = SyncingDisk::new();
        disk.write(2, 100 * MIB, true);
        disk.write(5, 30 * MIB, true);
        assert!(!disk.has_slowed());

        disk.write(2, 5 * MIB, true);
        assert!(!disk.has_slowed(), "it may be a hiccup");
        disk.write(1, 5 * MIB, true);
        assert!(disk.has_slowed());

        disk.now_ns += SATURATION_TTL_NS;
        assert!(!disk.has_slowed(), "it may have recovered");
        disk.write(1, 5 * MIB, true);
        assert!(!disk.has_slowed());
    }

    #[test]
    fn long_syncs_show_that_a_disk_has_slowed() {
        let mut disk = SyncingDisk::new();
        disk.write(2, 16 * MIB, true);
        for _ in 0..SLOW_WINDOWS {
            disk.load.record_sync(MIB, disk.now_ns..disk.now_ns + SECOND_NS, false);
            disk.now_ns += SECOND_NS;
        }
        assert!(disk.has_slowed());
    }

    #[test]
    fn a_disk_that_is_busy_with_reads_has_not_slowed() {
        let mut disk = SyncingDisk::new();
        disk.write(2, 100 * MIB, true);
        for _ in 0..5 {
            disk.load.rates.lock().window.read_bytes += 90 * MIB;
            disk.write(1, 5 * MIB, true);
        }
        assert!(!disk.has_slowed());
    }

    #[test]
    fn a_ping_tells_what_a_transfer_waits_for() {
        let load = DiskLoad::default();
        let block = BlockId { container: ContainerId(1), local: LocalId(1) };
        let transfer = load.begin_transfer(block);
        drop(load.begin_transfer(block));

        // The disk's last work lies in the future, so a transfer that waits for it is active.
        load.progress_ns.store(u64::MAX, Ordering::Relaxed);
        assert_eq!(load.ping(block).inactive_ms, Some(0));

        transfer.begin_receiving(0);
        let before_ms = steady_ns() / 1_000_000;
        assert!(load.ping(block).inactive_ms >= Some(before_ms));
        transfer.receive(async {}).now_or_never();
        assert_eq!(load.ping(block).inactive_ms, Some(0));

        // Data may be as late as the write has paused before.
        transfer.end_receiving(0);
        transfer.begin_receiving(u64::MAX / 2);
        transfer.begin_receiving(0);
        assert_eq!(load.ping(block).inactive_ms, Some(0));

        drop(transfer);
        assert_eq!(load.ping(block).inactive_ms, None);
    }
}
