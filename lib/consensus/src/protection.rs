//! Whether a sole voter can rebuild its state file, and what happens when that file is damaged.
//!
//! A sole voter has no peer that could give it a snapshot. So it keeps a verified copy of its state
//! and the log since that copy (`docs/design/0029-a-sole-voter-rebuilds-its-state.md`). This module
//! holds what the threads share about them:
//!
//! ```text
//!  worker        begins and finishes copies                (see `group::keeper`)
//!  raft thread   keeps the log, gives both up if it must   (see `driver`)
//!  any reader    reports damage, which ends the process    (see `state::health`)
//!  next start    rebuilds the state                        (see `group::rebuild`)
//! ```
//!
//! Invariants:
//! * While there is a copy, nothing goes on after it has met damage. So the rows depend on the log
//!   alone, and a rebuild gives the same rows.
//! * A copy that was begun before damage was met never becomes the copy.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use metrics::{Gauge, counter, gauge};
use parking_lot::Mutex;
use platform::disk::{DiskIo, OpenMode};
use wire::clock::{self, UnixMs};
use wire::group::{ProtectionInfo, ProtectionState};

use crate::notes::{Note, REBUILD_WANTED, remove_if_present};

/// The verified copy of the state.
pub(crate) const COPY: &str = "state.copy";

/// A copy that is being written.
pub(crate) const COPY_NEW: &str = "state.copy.new";

/// The value of `keep_log_after` while no log is kept.
const KEEP_NOTHING: u64 = u64::MAX;

/// Nanoseconds to wait after a copy has failed. Each attempt may read the whole state.
const RETRY_NS: u64 = 600 * 1_000_000_000;

/// A rebuild has helped if no damage is found for this many nanoseconds after it.
const REBUILD_PROVEN_NS: u64 = 600 * 1_000_000_000;

/// What identifies a copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CopyInfo {
    /// The last entry that it holds.
    pub(crate) index: u64,
    pub(crate) taken_ms: UnixMs,
    /// The program that made it (see [`GroupConfig::program`](crate::GroupConfig::program)).
    pub(crate) program: String,
}

/// The sizes that decide about copies.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ProtectionLimits {
    pub(crate) disk_free_min_bytes: u64,
    pub(crate) segment_bytes: u64,
}

/// The protection of one replica's state file.
#[derive(Debug)]
pub(crate) struct Protection {
    group: String,
    disk: Arc<dyn DiskIo>,
    limits: ProtectionLimits,
    status: Mutex<ProtectionStatus>,
    /// The log keeps the entries after this one. It changes only while `status` is locked.
    keep_log_after: AtomicU64,
    /// Bytes of the old segments that the copy needs.
    old_log_bytes: AtomicU64,
    /// Shows 1 while there is a copy.
    gauge: Gauge,
}

#[derive(Debug)]
struct ProtectionStatus {
    copy: Option<CopyInfo>,
    /// A copy is being made, and nothing has invalidated it.
    is_copying: bool,
    /// Why there is no copy, if there is none.
    reason: ProtectionState,
    /// No copy is begun before this steady time.
    not_before_ns: u64,
    /// The number of rebuilds in a row that are not known to have helped, and when the last ended.
    unproven_rebuilds: (u64, u64),
    /// The number of all rebuilds, and the time of the last.
    rebuilds: [u64; 2],
    scrubbed_ms: Option<UnixMs>,
}

impl Protection {
    /// Creates the protection of a replica that starts. `copy` must be usable for a rebuild.
    pub(crate) fn new(
        group: &str,
        disk: &Arc<dyn DiskIo>,
        limits: ProtectionLimits,
        copy: Option<CopyInfo>,
        rebuilds: [u64; 2],
        unproven_rebuilds: u64,
    ) -> Self {
        let labels = [("group", group.to_owned())];
        counter!("consensus_state_rebuilds_total", &labels).absolute(rebuilds[0]);
        let gauge = gauge!("consensus_state_copy_kept", &labels);
        gauge.set(f64::from(copy.is_some()));

        Protection {
            group: group.to_owned(),
            disk: Arc::clone(disk),
            limits,
            keep_log_after: AtomicU64::new(copy.as_ref().map_or(KEEP_NOTHING, |copy| copy.index)),
            old_log_bytes: AtomicU64::new(0),
            gauge,
            status: Mutex::new(ProtectionStatus {
                copy,
                is_copying: false,
                reason: ProtectionState::Copying,
                not_before_ns: 0,
                unproven_rebuilds: (unproven_rebuilds, clock::steady_ns()),
                rebuilds,
                scrubbed_ms: None,
            }),
        }
    }

    /// Returns what operators see of it.
    pub(crate) fn info(&self, is_alone: bool) -> ProtectionInfo {
        let status = self.status.lock();
        let [rebuilds, rebuilt_ms] = status.rebuilds;
        let state = match (&status.copy, status.reason) {
            _ if !is_alone => ProtectionState::HasPeers,
            (Some(_), _) => ProtectionState::On,
            (None, ProtectionState::HasPeers) => ProtectionState::Copying,
            (None, reason) => reason,
        };
        ProtectionInfo {
            state,
            copied_ms: status.copy.as_ref().map(|copy| copy.taken_ms),
            scrubbed_ms: status.scrubbed_ms,
            rebuilds,
            rebuilt_ms: (rebuilds > 0).then_some(rebuilt_ms),
        }
    }

    /// Returns the copy, if there is one.
    pub(crate) fn copy(&self) -> Option<CopyInfo> {
        self.status.lock().copy.clone()
    }

    // The log and the disk.

    /// Returns the entry after which the log must be kept, if any.
    pub(crate) fn keep_log_after(&self) -> Option<u64> {
        Some(self.keep_log_after.load(Ordering::SeqCst)).filter(|index| *index != KEEP_NOTHING)
    }

    /// Records how many bytes of old segments the copy needs.
    pub(crate) fn note_old_log(&self, bytes: u64) {
        self.old_log_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Returns whether the free space is enough to keep the copy. There must be room for a rebuilt
    /// state file, and no command may have to be refused for the copy's sake.
    pub(crate) fn has_room_to_keep(&self, available: u64, state_bytes: u64) -> bool {
        let ProtectionLimits { disk_free_min_bytes, segment_bytes } = self.limits;
        available >= disk_free_min_bytes.saturating_add(segment_bytes + state_bytes)
    }

    /// Removes the copy and releases the old log. A copy that is being made is discarded.
    ///
    /// # Errors
    /// If the copy cannot be removed. The replica must not go on then.
    pub(crate) fn give_up(&self, reason: ProtectionState) -> io::Result<()> {
        let mut status = self.status.lock();
        if status.copy.is_some() {
            remove_if_present(&*self.disk, COPY)?;
            status.copy = None;
            self.gauge.set(0.0);
        }
        self.stop_copying(&mut status, reason);
        Ok(())
    }

    // Making a copy.

    /// Returns whether a new copy is due. The live segment is never empty, so the log is larger
    /// than the old segments.
    pub(crate) fn is_copy_due(&self, program: &str, state_bytes: u64) -> bool {
        let status = self.status.lock();
        let is_log_long = self.old_log_bytes.load(Ordering::Relaxed)
            >= state_bytes.max(self.limits.segment_bytes);
        clock::steady_ns() >= status.not_before_ns
            && status.copy.as_ref().is_none_or(|copy| copy.program != program || is_log_long)
    }

    /// Notes that a copy begins, unless the disk lacks the room. The caller must take its view
    /// afterwards, because only from here on is the log kept.
    pub(crate) fn begin_copy(&self, available: u64, state_bytes: u64) -> bool {
        // One segment more than is needed, so that the new copy is not given up at once.
        let left = available.saturating_sub(state_bytes + self.limits.segment_bytes);
        let mut status = self.status.lock();
        if !self.has_room_to_keep(left, state_bytes) {
            status.reason = ProtectionState::NoSpace;
            return false;
        }

        (status.is_copying, status.reason) = (true, ProtectionState::Copying);
        if status.copy.is_none() {
            self.keep_log_after.store(0, Ordering::SeqCst);
        }
        true
    }

    /// Returns whether the copy that was begun is still wanted.
    pub(crate) fn is_copying(&self) -> bool {
        self.status.lock().is_copying
    }

    /// Puts a verified, durable copy in the place of the last one. Returns false if it is no longer
    /// wanted.
    pub(crate) fn finish_copy(&self, copy: CopyInfo) -> io::Result<bool> {
        // Freeing a large file takes long. While it is open, that does not happen under the lock.
        let _replaced = self.disk.open(COPY, OpenMode::Existing);
        let index = copy.index;
        {
            let mut status = self.status.lock();
            if !status.is_copying {
                return Ok(false);
            }
            self.disk.rename(COPY_NEW, COPY)?;
            (status.copy, status.is_copying) = (Some(copy), false);
            self.gauge.set(1.0);
        }

        // A power cut can bring the last copy back until now, so its log is released only here.
        self.disk.sync_names()?;
        let status = self.status.lock();
        if status.copy.is_some() {
            self.keep_log_after.store(index, Ordering::SeqCst);
            self.note_old_log(0);
        }
        counter!("consensus_state_copies_total", "group" => self.group.clone()).increment(1);
        Ok(true)
    }

    /// Notes that a copy has failed, and delays the next attempt. An earlier copy stays.
    pub(crate) fn fail_copy(&self, reason: ProtectionState) {
        let mut status = self.status.lock();
        self.stop_copying(&mut status, reason);
        status.not_before_ns = clock::steady_ns() + RETRY_NS;
    }

    /// Allows the next attempt at once, because a damaged row was removed.
    pub(crate) fn retry_copy(&self) {
        self.status.lock().not_before_ns = 0;
    }

    fn stop_copying(&self, status: &mut ProtectionStatus, reason: ProtectionState) {
        (status.is_copying, status.reason) = (false, reason);
        if status.copy.is_none() {
            self.keep_log_after.store(KEEP_NOTHING, Ordering::SeqCst);
        }
    }

    // Damage.

    /// Records when the last scrub that found no damage has ended.
    pub(crate) fn set_scrubbed_ms(&self, ended_ms: UnixMs) {
        self.status.lock().scrubbed_ms = Some(ended_ms);
    }

    /// Records that a scrub has just found no damage.
    pub(crate) fn note_scrubbed(&self) {
        self.set_scrubbed_ms(clock::now_ms());
        self.status.lock().unproven_rebuilds.0 = 0;
        counter!("consensus_state_scrubs_total", "group" => self.group.clone()).increment(1);
    }

    /// Reports that the state file is damaged. If there is a copy, the process ends so that its
    /// next start rebuilds the state. Otherwise this returns.
    pub(crate) fn found_damage(&self, what: &dyn std::fmt::Display) {
        // The lock stays held to the end, so that no other thread goes on after damage either.
        let mut status = self.status.lock();
        if status.copy.is_none() {
            if status.is_copying {
                self.stop_copying(&mut status, ProtectionState::Damaged);
                status.not_before_ns = clock::steady_ns() + RETRY_NS;
            }
            return;
        }

        tracing::error!(
            group = %self.group,
            "the state file in {} is damaged: {what}. No wrong answer was given. The process \
             starts again and rebuilds the file from its copy and the log",
            self.disk.name()
        );
        let (rebuilds, rebuilt_ns) = status.unproven_rebuilds;
        let is_recent = clock::steady_ns() < rebuilt_ns + REBUILD_PROVEN_NS;
        let note =
            Note { numbers: [if is_recent { rebuilds } else { 0 }, 0], reason: what.to_string() };

        let why = format!("{}: {what}", self.group);
        if let Err(error) = note.write(&*self.disk, REBUILD_WANTED) {
            // Without the note, the next start would only meet the damage again.
            tracing::error!(group = %self.group, %error, "could not ask for the rebuild");
            platform::abort::abort(&why);
        }
        platform::abort::restart(&why)
    }
}
