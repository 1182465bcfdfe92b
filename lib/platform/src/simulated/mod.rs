//! A disk in memory that fails in all the ways that real disks may. For crash tests and the
//! simulator.
//!
//! Every page (4 KiB) has a durable version and perhaps a newer one that was written but not
//! synced. In a crash, a coin toss decides whether each unsynced page survives, and likewise each
//! file creation, rename or removal since the last [`DiskIo::sync_names`]. Tests can inject faults:
//! failing syncs, reads and writes, unreadable pages, a full or a missing disk. They can also flip
//! bits, even on the medium below the page cache.
//!
//! A disk can have subdirectories, a limited speed and a page cache, and it can hang. Writes return
//! immediately and join the disk's I/O queue. Syncs and uncached reads wait for that queue (see
//! `disk_time`).
//!
//! A process that was killed must not keep using the disk. So each simulated power cut or kill
//! increments a *boot* counter, which invalidates all open files and every directory handle that
//! has called [`DiskIo::lock`]. They then only return errors. A handle that never locked the disk,
//! such as the one with which a test inspects it, keeps working.
//!
//! Deterministic: the same calls with the same seeds give the same disk.

mod contents;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

use self::contents::{FileContents, PAGE_BYTES, ZERO_BYTES, toss, zero_page};
use crate::disk::{BlockFile, CopyOnWrite, DiskIo, DiskSpace, FileAllocation, OpenMode};
use crate::disk_time::{DiskQueue, DiskSpeed};
use crate::scope::check_running;

/// What was asked of a disk, whether or not its cache had it.
#[derive(Debug, Clone, Copy, Default)]
pub struct ReadCounts {
    /// How often a file was opened.
    pub opens: u64,
    /// The number of reads.
    pub reads: u64,
    /// Their bytes.
    pub bytes: u64,
}

/// A directory of a disk in memory, at first the top one. Clones share the disk.
#[derive(Debug)]
pub struct SimulatedDisk {
    shared: Arc<Mutex<SimulatedDiskState>>,
    /// The boot in which this handle locked the disk, or [`UNBOUND`] if it has not.
    boot: AtomicU64,
    holds_lock: AtomicBool,
    /// The path of the directory with a slash at its end. Empty for the top one.
    prefix: String,
}

const UNBOUND: u64 = u64::MAX;

impl Clone for SimulatedDisk {
    fn clone(&self) -> Self {
        Self::handle(self.shared.clone(), self.prefix.clone())
    }
}

impl Drop for SimulatedDisk {
    fn drop(&mut self) {
        if self.holds_lock.load(Ordering::Relaxed) {
            let _ = self.unlock();
        }
    }
}

#[derive(Debug, Clone)]
struct SimulatedDiskState {
    /// The disk's name in messages.
    label: String,
    /// The prefixes of all directories. They are durable as soon as they are made.
    directories: BTreeSet<String>,
    queue: Arc<DiskQueue>,
    /// The file and the page after the last read from the medium.
    head: (u64, u64),
    files: BTreeMap<u64, FileContents>,
    names: BTreeMap<String, u64>,
    durable_names: BTreeMap<String, u64>,
    next_file: u64,
    capacity: u64,
    faults: DiskFaults,
    /// The current boot. Handles of earlier ones only return errors.
    boot: u64,
    /// The prefixes of the directories that are locked.
    locks: BTreeSet<String>,
    sync_count: u64,
    counts: ReadCounts,
    operations: u64,
    crash_at: Option<(u64, u64)>,
    /// Pages that cannot be read from the medium, as (file, page).
    unreadable: BTreeSet<(u64, u64)>,
    is_gone: bool,
    can_punch: bool,
    copy_on_write: Option<CopyOnWrite>,
    trace: u64,
}

/// Faults that the disk injects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskFaults {
    /// The next sync of a file fails and its pages stay unsynced; later ones succeed, as on Linux.
    pub next_sync_fails: bool,
    /// The sync after this many successful ones fails in the same way. 0 means none does.
    pub sync_fails_after: u32,
    /// Reads fail.
    pub reads_fail: bool,
    /// Writes fail.
    pub writes_fail: bool,
    /// Writes fail for lack of space, whatever the disk reports as free (because
    /// of a quota or a faster writer).
    pub has_no_space: bool,
    /// The process cannot open any more files.
    pub has_no_files: bool,
    /// Reads fail because the process has no memory for them.
    pub has_no_memory: bool,
}

impl SimulatedDiskState {
    fn crash(&mut self, seed: u64) {
        let mut random = SplitMix64::seed_from_u64(seed);
        for contents in self.files.values_mut() {
            contents.crash(&mut random);
        }

        let changed: BTreeSet<String> =
            self.names.keys().chain(self.durable_names.keys()).cloned().collect();
        for name in changed {
            let (now, durable) =
                (self.names.get(&name).copied(), self.durable_names.get(&name).copied());
            if now != durable && toss(&mut random) {
                match now {
                    Some(file) => self.durable_names.insert(name, file),
                    None => self.durable_names.remove(&name),
                };
            }
        }

        self.names = self.durable_names.clone();
        self.boot += 1;
        self.locks.clear();
        *self.queue.busy_until.lock() = None;
        self.faults = DiskFaults::default();
        self.crash_at = None;
    }

    /// Counts an operation. If a crash is due, crashes instead of letting the operation begin.
    fn begin_operation(&mut self, boot: u64, trace: &[u64]) -> io::Result<()> {
        self.operations += 1;
        if let Some((at, seed)) = self.crash_at
            && self.operations >= at
        {
            self.crash(seed);
            return Err(crashed());
        }
        // An abort unwinds here, but in production no destructor would write.
        if (boot != self.boot && boot != UNBOUND) || std::thread::panicking() {
            return Err(crashed());
        }
        self.record_trace(trace);
        if self.is_gone { Err(io::ErrorKind::NotFound.into()) } else { Ok(()) }
    }

    fn record_trace(&mut self, trace: &[u64]) {
        for word in trace {
            self.trace = SplitMix64::seed_from_u64(self.trace ^ word).next_u64();
        }
    }

    /// Like `begin_operation`, for an operation on a name.
    fn begin_directory_operation(
        &mut self,
        handle: &SimulatedDisk,
        kind: u64,
        name: &str,
    ) -> io::Result<()> {
        let trace = [kind, hash(name.as_bytes())];
        self.begin_operation(handle.boot.load(Ordering::Relaxed), &trace)?;
        match self.directories.contains(&handle.prefix) {
            true => Ok(()),
            false => Err(io::ErrorKind::NotFound.into()),
        }
    }

    /// Lets the caller wait for the pages of a range that come from the medium.
    fn wait_for_read(&mut self, file: u64, offset: u64, length: usize, is_uncached: bool) {
        // An uncached read is an ordinary one too.
        self.counts.reads += u64::from(!is_uncached);
        self.counts.bytes += if is_uncached { 0 } else { length as u64 };
        let Some(contents) = self.files.get_mut(&file) else { return };
        let pages = offset / PAGE_BYTES..(offset + length as u64).div_ceil(PAGE_BYTES);
        let count = pages.clone().filter(|page| is_uncached || contents.cold.remove(page)).count();
        if count > 0 {
            let is_seek =
                std::mem::replace(&mut self.head, (file, pages.end)) != (file, pages.start);
            self.queue.perform(is_seek.into(), count as u64 * PAGE_BYTES);
        }
    }
}

fn crashed() -> io::Error {
    io::Error::other("the machine has crashed")
}

/// Hashes bytes for traces. It tells contents apart but is no protection against tampering.
fn hash(bytes: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(bytes)
}

/// Returns the name of a path in the directory with this prefix, if it lies directly in it.
fn name_in<'a>(prefix: &str, path: &'a str) -> Option<&'a str> {
    let name = path.strip_prefix(prefix)?.trim_end_matches('/');
    (!name.is_empty() && !name.contains('/')).then_some(name)
}

impl SimulatedDisk {
    /// Creates an empty disk of `capacity` bytes.
    pub fn new(capacity: u64) -> Self {
        let shared = SimulatedDiskState {
            label: "simulated".to_owned(),
            directories: BTreeSet::from([String::new()]),
            queue: Arc::default(),
            head: (u64::MAX, 0),
            files: BTreeMap::new(),
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            next_file: 0,
            capacity,
            faults: DiskFaults::default(),
            boot: 0,
            locks: BTreeSet::new(),
            sync_count: 0,
            counts: ReadCounts::default(),
            operations: 0,
            crash_at: None,
            unreadable: BTreeSet::new(),
            is_gone: false,
            can_punch: true,
            copy_on_write: None,
            trace: 0,
        };
        Self::handle(Arc::new(Mutex::new(shared)), String::new())
    }

    fn handle(shared: Arc<Mutex<SimulatedDiskState>>, prefix: String) -> Self {
        Self { shared, boot: AtomicU64::new(UNBOUND), holds_lock: AtomicBool::new(false), prefix }
    }

    fn path(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// Returns the directory at a relative path below this one. It need not exist.
    pub fn directory(&self, path: &str) -> Self {
        let slash = if path.is_empty() { "" } else { "/" };
        Self::handle(self.shared.clone(), self.path(path) + slash)
    }

    /// Returns whether this directory exists.
    pub fn exists(&self) -> bool {
        let shared = self.shared.lock();
        !shared.is_gone && shared.directories.contains(&self.prefix)
    }

    /// Creates this directory and its missing parents.
    ///
    /// # Errors
    /// If the disk is gone.
    pub fn create(&self) -> io::Result<()> {
        let mut shared = self.shared.lock();
        shared.begin_operation(UNBOUND, &[6])?;
        let parents = self.prefix.match_indices('/').map(|(at, _)| self.prefix[..=at].to_owned());
        shared.directories.extend(parents);
        Ok(())
    }

    /// Moves this directory with all that it holds, or removes it if there is no new place.
    ///
    /// # Errors
    /// If it does not exist.
    pub fn move_to(&self, place: Option<&Self>) -> io::Result<()> {
        let shared = &mut *self.shared.lock();
        shared.begin_directory_operation(self, 7, "")?;
        let moved = |path: String| match path.strip_prefix(&self.prefix) {
            Some(rest) => place.map(|place| place.path(rest)),
            None => Some(path),
        };

        for names in [&mut shared.names, &mut shared.durable_names] {
            let all = std::mem::take(names).into_iter();
            *names = all.filter_map(|(path, file)| Some((moved(path)?, file))).collect();
        }
        let directories = std::mem::take(&mut shared.directories).into_iter();
        shared.directories = directories.filter_map(moved).collect();
        Ok(())
    }

    /// Moves a file into another directory of this disk, atomically and durably.
    ///
    /// # Errors
    /// If the file or the directory does not exist.
    pub fn move_file(&self, name: &str, place: &Self, new_name: &str) -> io::Result<()> {
        let shared = &mut *self.shared.lock();
        shared.begin_directory_operation(place, 8, name)?;
        let file = shared.names.remove(&self.path(name)).ok_or(io::ErrorKind::NotFound)?;
        shared.durable_names.remove(&self.path(name));
        shared.names.insert(place.path(new_name), file);
        shared.durable_names.insert(place.path(new_name), file);
        Ok(())
    }

    /// Returns another disk with what a power cut would leave of this one. `seed` decides which
    /// unsynced changes it has.
    pub fn image(&self, seed: u64) -> Self {
        let mut state = SimulatedDiskState { queue: Arc::default(), ..self.shared.lock().clone() };
        state.crash(seed);
        Self::handle(Arc::new(Mutex::new(state)), self.prefix.clone())
    }

    /// Sets the name of the disk in messages.
    pub fn set_label(&self, label: &str) {
        label.clone_into(&mut self.shared.lock().label);
    }

    /// Sets how long the work takes that the disk gets from now on.
    pub fn set_speed(&self, speed: DiskSpeed) {
        *self.shared.lock().queue.speed.lock() = speed;
    }

    /// Makes the disk hang, or resume.
    pub fn set_hanging(&self, is_hanging: bool) {
        self.shared.lock().queue.is_hanging.send_replace(is_hanging);
    }

    /// Cuts the power. `seed` decides which unsynced changes survive. Open handles and files then
    /// only fail.
    pub fn crash(&self, seed: u64) {
        self.shared.lock().crash(seed);
    }

    /// Cuts the power when the given number of further operations have begun. The
    /// last of them is not carried out.
    pub fn crash_after(&self, operations: u64, seed: u64) {
        let mut shared = self.shared.lock();
        shared.crash_at = Some((shared.operations + operations, seed));
    }

    /// Returns whether a crash that was set with [`Self::crash_after`] is still to come.
    pub fn is_crash_due(&self) -> bool {
        self.shared.lock().crash_at.is_some()
    }

    /// Cancels a crash that was set with [`Self::crash_after`]. Returns whether it was still to
    /// come.
    pub fn cancel_crash(&self) -> bool {
        self.shared.lock().crash_at.take().is_some()
    }

    /// Kills the process but not the machine. Written data is kept, but handles and files only
    /// return errors.
    pub fn kill(&self) {
        let mut shared = self.shared.lock();
        shared.boot += 1;
        shared.locks.clear();
    }

    /// Sets the faults to inject from now on.
    pub fn set_faults(&self, faults: DiskFaults) {
        self.shared.lock().faults = faults;
    }

    /// Sets the disk's size.
    pub fn set_capacity(&self, capacity: u64) {
        self.shared.lock().capacity = capacity;
    }

    /// Sets whether the disk can punch holes. If it cannot, a punch writes zeros.
    pub fn set_can_punch(&self, can_punch: bool) {
        self.shared.lock().can_punch = can_punch;
    }

    /// Sets what the disk reports about copy-on-write. It does not store data differently.
    pub fn set_copy_on_write(&self, kind: Option<CopyOnWrite>) {
        self.shared.lock().copy_on_write = kind;
    }

    /// Returns how much was opened and read so far.
    pub fn read_counts(&self) -> ReadCounts {
        self.shared.lock().counts
    }

    /// Returns how many syncs of files have succeeded.
    pub fn sync_count(&self) -> u64 {
        self.shared.lock().sync_count
    }

    /// Returns the bytes of a file as they are now.
    pub fn contents(&self, name: &str) -> Option<Vec<u8>> {
        let shared = self.shared.lock();
        let contents = &shared.files[shared.names.get(&self.path(name))?];
        Some(contents.read(0, contents.length as usize))
    }

    /// Overwrites bytes of a file, in memory and on the medium.
    pub fn damage(&self, name: &str, offset: u64, bytes: &[u8]) {
        let mut shared = self.shared.lock();
        if let Some(file) = shared.names.get(&self.path(name)).copied()
            && let Some(contents) = shared.files.get_mut(&file)
        {
            contents.write(offset, bytes);
            contents.sync();
        }
    }

    /// Overwrites bytes on the medium only. Cached pages stay right until
    /// [`BlockFile::drop_cached`] or a crash.
    pub fn rot(&self, name: &str, offset: u64, bytes: &[u8]) {
        let mut shared = self.shared.lock();
        if let Some(file) = shared.names.get(&self.path(name)).copied()
            && let Some(contents) = shared.files.get_mut(&file)
        {
            for (byte, position) in bytes.iter().zip(offset..) {
                let page =
                    contents.durable_pages.entry(position / PAGE_BYTES).or_insert_with(zero_page);
                Arc::make_mut(page)[(position % PAGE_BYTES) as usize] = *byte;
            }
        }
    }

    /// Makes reads of these bytes fail until they are written again.
    pub fn make_unreadable(&self, name: &str, offset: u64, length: u64) {
        let mut shared = self.shared.lock();
        if let Some(file) = shared.names.get(&self.path(name)).copied() {
            let pages = offset / PAGE_BYTES..(offset + length).div_ceil(PAGE_BYTES);
            shared.unreadable.extend(pages.map(|page| (file, page)));
        }
    }

    /// Makes all bytes readable again.
    pub fn make_readable(&self) {
        self.shared.lock().unreadable.clear();
    }

    /// Unplugs or reconnects the disk. While it is unplugged, no file is found on it.
    pub fn set_gone(&self, is_gone: bool) {
        self.shared.lock().is_gone = is_gone;
    }

    /// Returns a hash over all operations so far, with their places and bytes. Equal runs have
    /// equal hashes.
    pub fn trace_hash(&self) -> u64 {
        self.shared.lock().trace
    }

    fn used(shared: &SimulatedDiskState) -> u64 {
        // Every file has exactly one name, so none is counted twice.
        shared
            .names
            .values()
            .filter_map(|file| shared.files.get(file))
            .map(FileContents::stored)
            .sum()
    }
}

impl DiskIo for SimulatedDisk {
    fn name(&self) -> String {
        format!("{}/{}", self.shared.lock().label, self.prefix).trim_end_matches('/').to_owned()
    }

    fn lock(&self) -> io::Result<bool> {
        let mut shared = self.shared.lock();
        self.boot.store(shared.boot, Ordering::Relaxed);
        let is_locked = shared.locks.insert(self.prefix.clone());
        self.holds_lock.fetch_or(is_locked, Ordering::Relaxed);
        Ok(is_locked)
    }

    fn unlock(&self) -> io::Result<()> {
        let mut shared = self.shared.lock();
        if self.boot.load(Ordering::Relaxed) == shared.boot {
            shared.locks.remove(&self.prefix);
        }
        self.holds_lock.store(false, Ordering::Relaxed);
        Ok(())
    }

    fn open(&self, name: &str, mode: OpenMode) -> io::Result<Arc<dyn BlockFile>> {
        check_running()?;
        let mut shared = self.shared.lock();
        shared.begin_directory_operation(self, 1, name)?;
        if shared.faults.has_no_files {
            return Err(rustix::io::Errno::MFILE.into());
        }

        let existing = shared.names.get(&self.path(name)).copied();
        let file = match (existing, mode) {
            (Some(file), OpenMode::Fresh) => {
                let contents = shared.files.entry(file).or_default();
                contents.dirty = contents.pages.keys().copied().collect();
                contents.pages.clear();
                contents.reserved.clear();
                contents.length = 0;
                file
            }
            (Some(file), _) => file,
            (None, OpenMode::Existing | OpenMode::ReadOnly) => {
                return Err(io::ErrorKind::NotFound.into());
            }
            (None, _) => {
                let file = shared.next_file;
                shared.next_file += 1;
                shared.files.insert(file, FileContents::default());
                shared.names.insert(self.path(name), file);
                file
            }
        };

        shared.counts.opens += 1;
        Ok(Arc::new(SimulatedFile { shared: self.shared.clone(), file, boot: shared.boot }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        check_running()?;
        let mut shared = self.shared.lock();
        shared.begin_directory_operation(self, 2, to)?;
        let file = shared.names.remove(&self.path(from)).ok_or(io::ErrorKind::NotFound)?;
        shared.names.insert(self.path(to), file);
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        check_running()?;
        let mut shared = self.shared.lock();
        shared.begin_directory_operation(self, 3, name)?;
        let removed = shared.names.remove(&self.path(name));
        removed.map(|_| ()).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut shared = self.shared.lock();
        shared.begin_directory_operation(self, 4, "")?;
        if shared.faults.has_no_files {
            return Err(rustix::io::Errno::MFILE.into());
        }
        let paths = shared.names.keys().chain(&shared.directories);
        let names: BTreeSet<&str> = paths.filter_map(|path| name_in(&self.prefix, path)).collect();
        Ok(names.into_iter().map(str::to_owned).collect())
    }

    fn sync_names(&self) -> io::Result<()> {
        let mut shared = self.shared.lock();
        shared.begin_directory_operation(self, 5, "")?;
        let is_here = |path: &str| name_in(&self.prefix, path).is_some();
        let mut here = shared.names.clone();
        here.retain(|path, _| is_here(path));
        shared.durable_names.retain(|path, _| !is_here(path));
        shared.durable_names.append(&mut here);
        shared.queue.perform(1, 0);
        Ok(())
    }

    fn space(&self) -> io::Result<DiskSpace> {
        let shared = self.shared.lock();
        if shared.is_gone {
            return Err(io::ErrorKind::NotFound.into());
        }
        let used = Self::used(&shared);
        Ok(DiskSpace { capacity: shared.capacity, available: shared.capacity.saturating_sub(used) })
    }

    fn can_punch(&self) -> bool {
        self.shared.lock().can_punch
    }

    fn copy_on_write(&self) -> Option<CopyOnWrite> {
        self.shared.lock().copy_on_write
    }

    fn file_system(&self) -> Option<String> {
        // Only reserves need a name, to form their pool.
        self.copy_on_write().map(|_| format!("{:p}", self.shared))
    }
}

#[derive(Debug)]
struct SimulatedFile {
    shared: Arc<Mutex<SimulatedDiskState>>,
    file: u64,
    boot: u64,
}

impl SimulatedFile {
    fn with<R>(
        &self,
        trace: &[u64],
        act: impl FnOnce(&mut FileContents, &mut DiskFaults) -> io::Result<R>,
    ) -> io::Result<R> {
        let mut shared = self.shared.lock();
        shared.begin_operation(self.boot, &[self.file])?;
        shared.record_trace(trace);
        let mut faults = shared.faults;
        let contents = shared.files.entry(self.file).or_default();
        let done = act(contents, &mut faults);
        shared.faults = faults;
        done
    }

    fn check_free_space(&self, pages: u64) -> io::Result<()> {
        let shared = self.shared.lock();
        if SimulatedDisk::used(&shared) + pages * PAGE_BYTES > shared.capacity {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    /// Counts the pages of the range that have no space yet.
    fn unallocated_pages(&self, offset: u64, length: u64) -> io::Result<u64> {
        self.with(&[10, offset, length], |contents, _| {
            let pages = offset / PAGE_BYTES..(offset + length).div_ceil(PAGE_BYTES);
            Ok(pages
                .filter(|number| {
                    !contents.pages.contains_key(number) && !contents.reserved.contains(number)
                })
                .count() as u64)
        })
    }
}

fn broken() -> io::Error {
    io::Error::other("simulated I/O error")
}

impl BlockFile for SimulatedFile {
    fn read_at(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        self.shared.lock().wait_for_read(self.file, offset, length, false);
        let pages = (self.file, offset / PAGE_BYTES)
            ..(self.file, (offset + length as u64).div_ceil(PAGE_BYTES));
        if self.shared.lock().unreadable.range(pages).next().is_some() {
            return Err(broken());
        }
        self.with(&[11, offset, length as u64], |contents, faults| match faults {
            DiskFaults { has_no_memory: true, .. } => Err(rustix::io::Errno::NOMEM.into()),
            DiskFaults { reads_fail: true, .. } => Err(broken()),
            _ => Ok(contents.read(offset, length)),
        })
    }

    fn read_into(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let end = offset + out.len() as u64;
        let mut shared = self.shared.lock();
        let pages = (self.file, offset / PAGE_BYTES)..(self.file, end.div_ceil(PAGE_BYTES));
        let is_unreadable =
            !shared.unreadable.is_empty() && shared.unreadable.range(pages).next().is_some();

        shared.begin_operation(self.boot, &[self.file])?;
        shared.record_trace(&[11, offset, out.len() as u64]);
        shared.wait_for_read(self.file, offset, out.len(), false);
        if shared.faults.has_no_memory {
            return Err(rustix::io::Errno::NOMEM.into());
        }
        if is_unreadable || shared.faults.reads_fail {
            return Err(broken());
        }

        let contents = shared.files.entry(self.file).or_default();
        if contents.length < end {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        contents.read_into(offset, out);
        Ok(())
    }

    fn next_data(&self, offset: u64) -> io::Result<Option<std::ops::Range<u64>>> {
        let shared = self.shared.lock();
        let Some(contents) = shared.files.get(&self.file) else { return Ok(None) };
        let page = contents.pages.range(offset / PAGE_BYTES..).next().map(|(page, _)| *page);
        Ok(page.map(|page| offset.max(page * PAGE_BYTES)..(page + 1) * PAGE_BYTES))
    }

    fn read_uncached(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = self.read_at(offset, length)?;

        // Pages that are synced come from the medium, which may differ from the cache.
        let mut shared = self.shared.lock();
        shared.wait_for_read(self.file, offset, bytes.len(), true);
        let Some(contents) = shared.files.get(&self.file) else { return Ok(bytes) };
        let end = offset + bytes.len() as u64;
        for number in offset / PAGE_BYTES..end.div_ceil(PAGE_BYTES) {
            if contents.dirty.contains(&number) {
                continue;
            }
            let page = contents.durable_pages.get(&number).map_or(&ZERO_BYTES, |page| &**page);
            let start = number * PAGE_BYTES;
            let (from, to) = (start.max(offset), (start + PAGE_BYTES).min(end));
            bytes[(from - offset) as usize..(to - offset) as usize]
                .copy_from_slice(&page[(from - start) as usize..(to - start) as usize]);
        }
        Ok(bytes)
    }

    fn write_at(&self, offset: u64, parts: &[&[u8]]) -> io::Result<()> {
        let total: usize = parts.iter().map(|part| part.len()).sum();
        let lacking = self.unallocated_pages(offset, total as u64)?;
        if lacking > 0 {
            self.check_free_space(lacking)?;
        }

        let bytes = parts.iter().fold(0u64, |sum, part| sum.rotate_left(1) ^ hash(part));
        let written = self.with(&[12, offset, bytes], |contents, faults| {
            if faults.writes_fail {
                return Err(broken());
            }
            if faults.has_no_space {
                return Err(io::ErrorKind::StorageFull.into());
            }
            let mut position = offset;
            for part in parts {
                contents.write(position, part);
                position += part.len() as u64;
            }
            Ok(())
        });

        let mut shared = self.shared.lock();
        shared.queue.submit(0, total as u64);
        if written.is_ok() && !shared.unreadable.is_empty() {
            // A disk replaces a bad sector when it is written.
            let pages = offset / PAGE_BYTES..(offset + total as u64).div_ceil(PAGE_BYTES);
            shared.unreadable.retain(|(file, page)| *file != self.file || !pages.contains(page));
        }
        written
    }

    fn allocate(&self, offset: u64, length: u64) -> io::Result<()> {
        self.check_free_space(self.unallocated_pages(offset, length)?)?;
        self.with(&[13, offset, length], |contents, _| {
            contents.reserve(offset, length);
            contents.length = contents.length.max(offset + length);
            Ok(())
        })
    }

    fn reserve(&self, offset: u64, length: u64) -> io::Result<()> {
        let lacking = self.unallocated_pages(offset, length)?;
        if lacking > 0 {
            self.check_free_space(lacking)?;
        }
        self.with(&[19, offset, length], |contents, faults| {
            if faults.has_no_space {
                return Err(io::ErrorKind::StorageFull.into());
            }
            contents.reserve(offset, length);
            Ok(())
        })
    }

    fn punch(&self, offset: u64, length: u64) -> io::Result<()> {
        if !self.shared.lock().can_punch {
            return crate::disk::write_zeros(self, offset, length);
        }
        self.with(&[14, offset, length], |contents, faults| {
            if faults.writes_fail {
                return Err(broken());
            }
            for number in offset.div_ceil(PAGE_BYTES)..(offset + length) / PAGE_BYTES {
                contents.reserved.remove(&number);
                if contents.pages.remove(&number).is_some() {
                    contents.dirty.insert(number);
                }
            }
            Ok(())
        })
    }

    fn allocation(&self) -> io::Result<FileAllocation> {
        // Count whole records, as ZFS does without compression.
        const RECORD_PAGES: u64 = 32;
        self.with(&[20], |contents, _| {
            let records = BTreeSet::from_iter(contents.pages.keys().map(|it| it / RECORD_PAGES));
            let bytes = records.len() as u64 * RECORD_PAGES * PAGE_BYTES;
            Ok(FileAllocation { bytes, ..FileAllocation::default() })
        })
    }

    fn sync_data(&self) -> io::Result<()> {
        let synced = self.with(&[15], |contents, faults| {
            if std::mem::take(&mut faults.next_sync_fails) {
                // As on Linux, the pages now count as clean, so a second sync would succeed.
                contents.dirty.clear();
                return Err(broken());
            }
            if faults.sync_fails_after > 0 {
                faults.sync_fails_after -= 1;
                faults.next_sync_fails = faults.sync_fails_after == 0;
            }
            contents.sync();
            Ok(())
        });
        let mut shared = self.shared.lock();
        shared.sync_count += u64::from(synced.is_ok());
        shared.queue.perform(1, 0);
        synced
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync_data()
    }

    fn drop_cached(&self, end: u64) -> io::Result<()> {
        self.with(&[18], |contents, _| {
            contents.drop_cached(end);
            Ok(())
        })
    }

    fn length(&self) -> io::Result<u64> {
        self.with(&[16], |contents, _| Ok(contents.length))
    }

    fn set_length(&self, length: u64) -> io::Result<()> {
        self.with(&[17, length], |contents, _| {
            contents.length = length;
            contents.reserved.retain(|number| *number < length.div_ceil(PAGE_BYTES));
            let end = length.div_ceil(PAGE_BYTES);
            let cut: Vec<u64> = contents.pages.range(end..).map(|(number, _)| *number).collect();
            for number in cut {
                contents.pages.remove(&number);
                contents.dirty.insert(number);
            }

            // Bytes that are cut off must read as zeros when the file grows again.
            let kept = (length % PAGE_BYTES) as usize;
            if kept > 0
                && let Some(page) = contents.pages.get_mut(&(end - 1))
            {
                Arc::make_mut(page)[kept..].fill(0);
                contents.dirty.insert(end - 1);
            }
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_hides_rot_until_it_is_dropped() {
        let disk = SimulatedDisk::new(1 << 20);
        let file = disk.open("file", OpenMode::Fresh).unwrap();
        file.write_at(0, &[&[1; 8192]]).unwrap();
        file.sync_data().unwrap();
        file.write_at(4096, &[&[2; 10]]).unwrap();

        disk.rot("file", 7, &[9]);
        assert_eq!(file.read_at(7, 1).unwrap(), [1]);
        file.drop_cached(u64::MAX).unwrap();
        assert_eq!(file.read_at(7, 1).unwrap(), [9]);

        disk.rot("file", 4103, &[9]);
        file.drop_cached(4096).unwrap();
        assert_eq!(
            file.read_at(4096, 1).unwrap(),
            [2],
            "what was not synced is still only in memory"
        );
    }

    #[test]
    fn faults_hit_both_ways_to_read() {
        let disk = SimulatedDisk::new(1 << 20);
        let file = disk.open("file", OpenMode::Fresh).unwrap();
        file.write_at(0, &[&[1; 10]]).unwrap();

        let memory = DiskFaults { has_no_memory: true, ..DiskFaults::default() };
        let reads = DiskFaults { reads_fail: true, ..DiskFaults::default() };
        for (faults, is_process_error) in [(memory, true), (reads, false)] {
            disk.set_faults(faults);
            for error in
                [file.read_at(0, 10).unwrap_err(), file.read_into(0, &mut [0; 10]).unwrap_err()]
            {
                assert_eq!(crate::disk::is_process_error(&error), is_process_error, "{error}");
            }
        }

        disk.set_faults(DiskFaults::default());
        file.read_into(0, &mut [0; 10]).unwrap();
    }

    #[test]
    fn unreadable_pages_fail_until_written_and_a_past_life_names_nothing() {
        let disk = SimulatedDisk::new(1 << 20);
        let handle: Arc<dyn DiskIo> = Arc::new(disk.clone());
        assert!(handle.lock().unwrap());
        let file = handle.open("file", OpenMode::Fresh).unwrap();
        file.write_at(0, &[&[1; 12288]]).unwrap();

        disk.make_unreadable("file", 5000, 1);
        assert!(file.read_at(0, 4097).is_err());
        assert_eq!(file.read_at(8192, 1).unwrap(), [1]);
        file.write_at(4096, &[&[3; 4096]]).unwrap();
        assert_eq!(file.read_at(0, 4097).unwrap()[4096], 3);

        disk.kill();
        assert!(handle.remove("file").is_err());
        assert!(handle.lock().unwrap());
        handle.remove("file").unwrap();
    }
}
