//! Admission control: long uploads wait here, before their body is read, while the disks have
//! enough to do.
//!
//! Without it every upload would begin at once, all would crawl, and their clients would give up
//! half way. An admitted upload is charged its *weight*, but only while it may be waiting for
//! disks: for a moment after its admission, while it waits for datanodes, and for a moment after a
//! long wait. So a burst does not get in all at once, and a slow client holds no place.
//!
//! Once any upload waits long, the disks are the limit. More uploads would then only make them seek
//! more, so fewer are admitted, and every upload that moves at all is charged.
//!
//! Accounts take turns, and the uploads of one account keep their order. An account with no upload
//! under way never waits, because the others' uploads may take hours.
//!
//! Invariant: an upload that was admitted never waits here again.
//!
//! Not here: how fast an admitted upload runs (datanodes slow their writers), memory (gateway).

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{MutexGuard, Notify};
use tokio::time::{Instant, timeout};

/// Maximum weight of an upload in bytes. About this much of it waits in buffers for each disk.
const WEIGHT_BYTES_MAX: u64 = 4 << 20;
/// Bytes that a gateway may have under way to one disk. That is half a second of a hard disk.
const DISK_BYTES_MAX: u64 = 64 << 20;
/// The same while the disks are the limit.
const BUSY_DISK_BYTES_MAX: u64 = 32 << 20;
/// How long a new upload is charged. By then a fast client has filled the buffers.
const NEW_UPLOAD_CHARGE: Duration = Duration::from_millis(250);
/// An upload that has waited this long for datanodes is limited by them and not by its client.
const LONG_WAIT: Duration = Duration::from_millis(50);
/// How long an upload is charged after a long wait. Buffers drain in bursts, so it will wait again.
const LONG_WAIT_CHARGE: Duration = Duration::from_secs(1);
/// How often the first waiting upload checks whether charges have lapsed.
const CHECK_INTERVAL: Duration = Duration::from_millis(25);

/// Returns what a body or block of this length counts as work under way, in bytes.
pub(crate) fn weight(length: u64) -> u64 {
    length.min(WEIGHT_BYTES_MAX)
}

/// The uploads of one gateway that were admitted, and those that wait.
#[derive(Default)]
pub(crate) struct Admission {
    charges: Mutex<Vec<Arc<Charge>>>,
    /// Locked by the first waiting upload of each account.
    turns: Mutex<BTreeMap<String, Weak<tokio::sync::Mutex<()>>>>,
    /// Locked by the upload that is admitted next.
    next: tokio::sync::Mutex<()>,
    ended: Notify,
}

struct Charge {
    account: String,
    /// The weight on all disks together.
    bytes: u64,
    times: Mutex<ChargeTimes>,
}

#[derive(Clone, Copy)]
struct ChargeTimes {
    admitted: Instant,
    /// When the upload last began or ended to wait for datanodes.
    moved: Instant,
    is_waiting: bool,
    /// When its last long wait ended.
    waited_long: Option<Instant>,
}

impl ChargeTimes {
    fn is_limited_by_disks(&self, now: Instant) -> bool {
        (self.is_waiting && self.moved + LONG_WAIT <= now)
            || self.waited_long.is_some_and(|ended| ended + LONG_WAIT_CHARGE > now)
    }

    fn is_due(&self, now: Instant, are_disks_busy: bool) -> bool {
        self.is_waiting
            || self.admitted + NEW_UPLOAD_CHARGE > now
            || (are_disks_busy && self.moved + LONG_WAIT_CHARGE > now)
    }
}

/// The place of an admitted upload. Dropping it lets the next one in.
pub(crate) struct AdmittedUpload {
    admission: Arc<Admission>,
    charge: Arc<Charge>,
}

impl Admission {
    /// Waits until `disks()` disks have room for an upload that puts `bytes` under way on all of
    /// them together.
    pub(crate) async fn admit(
        self: &Arc<Self>,
        account: &str,
        bytes: u64,
        disks: impl Fn() -> usize,
    ) -> AdmittedUpload {
        let turn = self.turn_of(account);
        let _turn = turn.lock().await;
        let _next = match self.has_upload(account) {
            true => Some(self.wait_for_room(bytes, disks).await),
            false => None,
        };

        let now = Instant::now();
        let times = ChargeTimes { admitted: now, moved: now, is_waiting: false, waited_long: None };
        let charge = Arc::new(Charge { account: account.to_owned(), bytes, times: times.into() });
        self.charges.lock().push(charge.clone());
        AdmittedUpload { admission: self.clone(), charge }
    }

    fn has_upload(&self, account: &str) -> bool {
        self.charges.lock().iter().any(|charge| charge.account == account)
    }

    /// Returns the guard of `next` once there is room.
    async fn wait_for_room(&self, bytes: u64, disks: impl Fn() -> usize) -> MutexGuard<'_, ()> {
        let next = self.next.lock().await;
        while !self.has_room(bytes, disks() as u64) {
            // Either way, the charges are counted again.
            let _ = timeout(CHECK_INTERVAL, self.ended.notified()).await;
        }
        next
    }

    fn turn_of(&self, account: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut turns = self.turns.lock();
        if let Some(turn) = turns.get(account).and_then(Weak::upgrade) {
            return turn;
        }
        turns.retain(|_, turn| turn.strong_count() > 0);
        let turn = Arc::default();
        turns.insert(account.to_owned(), Arc::downgrade(&turn));
        turn
    }

    fn has_room(&self, bytes: u64, disks: u64) -> bool {
        let now = Instant::now();
        let charges = self.charges.lock();
        let are_disks_busy =
            charges.iter().any(|charge| charge.times.lock().is_limited_by_disks(now));

        let due = charges.iter().filter(|charge| charge.times.lock().is_due(now, are_disks_busy));
        let limit = if are_disks_busy { BUSY_DISK_BYTES_MAX } else { DISK_BYTES_MAX };
        due.map(|charge| charge.bytes).sum::<u64>() + bytes <= disks * limit
    }
}

impl AdmittedUpload {
    /// Runs a step in which the upload waits for datanodes.
    pub(crate) async fn wait_for<T>(&self, step: impl Future<Output = T>) -> T {
        let begun = Instant::now();
        let before = *self.charge.times.lock();
        *self.charge.times.lock() = ChargeTimes { moved: begun, is_waiting: true, ..before };
        let outcome = step.await;

        let now = Instant::now();
        let waited_long = (now - begun >= LONG_WAIT).then_some(now).or(before.waited_long);
        *self.charge.times.lock() = ChargeTimes { moved: now, waited_long, ..before };
        outcome
    }
}

impl Drop for AdmittedUpload {
    fn drop(&mut self) {
        self.admission.charges.lock().retain(|charge| !Arc::ptr_eq(charge, &self.charge));
        self.admission.ended.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use tokio::time::sleep;

    use super::*;

    /// Number of long uploads that one disk takes at once.
    const PLACES: usize = (DISK_BYTES_MAX / WEIGHT_BYTES_MAX) as usize;
    const SECOND: Duration = Duration::from_secs(1);

    /// Runs uploads at once, each of which waits ten seconds for the disks or for its client.
    /// Returns the seconds after which each was admitted.
    async fn admitted_after(accounts: &[&str], disks: usize, waits_for_disks: bool) -> Vec<u64> {
        let (admission, start) = (Arc::new(Admission::default()), Instant::now());
        let upload = async |account: &&str| {
            let upload = admission.admit(account, WEIGHT_BYTES_MAX, || disks).await;
            let seconds = start.elapsed().as_secs();
            for _ in 0..10 {
                match waits_for_disks {
                    true => upload.wait_for(sleep(SECOND)).await,
                    false => upload.wait_for(async {}).await,
                }
                sleep(if waits_for_disks { SECOND / 100 } else { SECOND }).await;
            }
            seconds
        };
        join_all(accounts.iter().map(upload)).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_burst_waits_for_busy_disks_in_order() {
        let seconds = admitted_after(&["a"; 5 * PLACES], 2, true).await;
        let expected = [[0; 2 * PLACES].as_slice(), &[10; 2 * PLACES], &[20; PLACES]].concat();
        assert_eq!(seconds, expected);
    }

    #[tokio::test(start_paused = true)]
    async fn one_long_wait_halves_the_places_and_charges_all_that_move() {
        let admission = Arc::new(Admission::default());
        let admit = |_| admission.admit("a", WEIGHT_BYTES_MAX, || 1);
        let uploads = join_all((0..PLACES / 2).map(admit)).await;
        let has_room_after = async |wait: Duration| {
            uploads[0].wait_for(sleep(wait)).await;
            join_all(uploads.iter().map(|upload| upload.wait_for(async {}))).await;
            admission.has_room(WEIGHT_BYTES_MAX, 1)
        };

        sleep(SECOND).await;
        assert!(has_room_after(LONG_WAIT / 2).await);
        assert!(!has_room_after(LONG_WAIT).await);
        sleep(LONG_WAIT_CHARGE).await;
        assert!(has_room_after(Duration::ZERO).await);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_clients_hold_no_place() {
        let seconds = admitted_after(&["a"; 4 * PLACES], 1, false).await;
        assert_eq!(seconds, [0; 4 * PLACES]);
    }

    #[tokio::test(start_paused = true)]
    async fn another_account_does_not_wait_behind_a_long_queue() {
        let accounts = [["greedy"; 10 * PLACES].as_slice(), &["other"; 2]].concat();
        let seconds = admitted_after(&accounts, 1, true).await;
        assert_eq!(seconds[10 * PLACES - 1..], [101, 0, 10]);
    }
}
