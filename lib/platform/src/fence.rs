//! I/O fencing: revokes a failed service's access to its disk, so that the disk can be reopened.
//!
//! When a disk fails, the threads of the datanode or Raft replica on it may hang forever, so the
//! node cannot wait for them to close their files. Instead they access all files through a *fence*,
//! a wrapper with which another thread can close the files and make all further calls fail. To the
//! disk, that is the same as killing a process.
//!
//! Invariant: once [`IoFence::is_released`] is true, no call through the fence is in progress or
//! will reach the disk, and its files are closed and its locks released. From then on, destructors
//! cannot write to the disk or wait for it, so the failed service's memory and threads can be
//! freed.
//!
//! `bulkhead` stops the threads themselves.

use std::any::Any;
use std::fmt::{self, Debug};
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::{Condvar, Mutex, RecursiveRwLock};

use crate::disk::{BlockFile, CopyOnWrite, DiskIo, DiskSpace, FileAllocation, OpenMode};

/// The cause of the error of every call through a closed fence.
#[derive(Debug)]
pub struct OutOfService;

impl fmt::Display for OutOfService {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("the disk is out of service")
    }
}

impl std::error::Error for OutOfService {}

impl OutOfService {
    /// Returns whether a call failed only because its fence is closed.
    pub fn is_cause_of(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|cause| cause.is::<Self>())
    }
}

/// The open directories and files of one disk.
#[derive(Debug, Default)]
pub struct IoFence {
    is_closed: AtomicBool,
    is_released: AtomicBool,
    has_failed_sync: AtomicBool,
    /// Whether [`Self::keep_until_released`] was called.
    has_failed_user: AtomicBool,
    handles: Mutex<Vec<Weak<dyn Release>>>,
    /// See [`Self::keep_until_released`].
    kept: Mutex<Vec<Box<dyn Any + Send>>>,
    /// Notified with the lock of `kept`.
    released: Condvar,
}

impl Drop for IoFence {
    fn drop(&mut self) {
        // Every file and every thread of the disk has held the fence.
        if *self.has_failed_user.get_mut() {
            tracing::info!("freed the caches and threads of a disk that was out of service");
        }
    }
}

impl IoFence {
    /// Returns a directory that works until the fence is closed, and so do its files.
    pub fn guard(self: &Arc<Self>, dir: Arc<dyn DiskIo>) -> Arc<dyn DiskIo> {
        let (name, file_system) = (dir.name(), dir.file_system());
        Arc::new(FencedDir { name, file_system, handle: self.register(dir) })
    }

    /// Makes all further calls fail. Returns whether the fence was open. It does not block.
    pub fn close(&self) -> bool {
        !self.is_closed.swap(true, Ordering::SeqCst)
    }

    /// Closes the fence, waits for the calls that are in progress, and closes all files. Call it
    /// once. It blocks for as long as the disk hangs.
    pub fn release(&self) {
        self.close();
        // A call that is in progress may open another file.
        while let Some(handle) = self.take_handle() {
            handle.upgrade().inspect(|handle| handle.release());
        }

        let kept = {
            let mut kept = self.kept.lock();
            self.is_released.store(true, Ordering::Release);
            self.released.notify_all();
            std::mem::take(&mut *kept)
        };
        drop(kept);
    }

    /// Drops `value` once the fence is released. Use it for values whose destructors could write to
    /// a disk that has failed, or wait for one that hangs.
    pub fn keep_until_released(&self, value: impl Any + Send) {
        self.has_failed_user.store(true, Ordering::Relaxed);
        let mut kept = self.kept.lock();
        if !self.is_released() {
            kept.push(Box::new(value));
        }
    }

    /// Blocks until the fence is released, which may never happen.
    pub(crate) fn wait_until_released(&self) {
        self.released.wait_while(&mut self.kept.lock(), |_| !self.is_released());
    }

    /// Returns whether [`Self::release`] has finished.
    pub fn is_released(&self) -> bool {
        self.is_released.load(Ordering::Acquire)
    }

    /// Returns whether the disk has failed a sync. The page cache may then show bytes that the disk
    /// lacks. The result is final once the fence is released.
    pub fn has_failed_sync(&self) -> bool {
        self.has_failed_sync.load(Ordering::Acquire)
    }

    /// Returns the newest handle, so that the directories and their locks go last.
    fn take_handle(&self) -> Option<Weak<dyn Release>> {
        self.handles.lock().pop()
    }

    fn register<T: ?Sized + 'static>(self: &Arc<Self>, inner: Arc<T>) -> Arc<Handle<T>>
    where
        Handle<T>: Release,
    {
        let handle =
            Arc::new(Handle { fence: self.clone(), inner: RecursiveRwLock::new(Some(inner)) });
        let mut handles = self.handles.lock();
        if handles.len() == handles.capacity() {
            handles.retain(|handle| handle.strong_count() > 0);
            let count = handles.len();
            handles.reserve(count);
        }
        handles.push(Arc::downgrade(&handle) as Weak<dyn Release>);
        handle
    }
}

/// A directory or a file behind a fence. Each call holds the lock for reading.
#[derive(Debug)]
struct Handle<T: ?Sized> {
    fence: Arc<IoFence>,
    inner: RecursiveRwLock<Option<Arc<T>>>,
}

impl<T: ?Sized> Handle<T> {
    fn call<R>(&self, call: impl FnOnce(&T) -> io::Result<R>) -> io::Result<R> {
        // Only `release` locks for writing, and no call may block behind it.
        let inner = self.inner.try_read();
        match inner.as_deref() {
            Some(Some(inner)) if !self.fence.is_closed.load(Ordering::SeqCst) => call(inner),
            _ => Err(io::Error::other(OutOfService)),
        }
    }

    /// Like [`Self::call`] for a call without a result.
    fn hint(&self, hint: impl FnOnce(&T)) {
        // A hint to a closed file has no effect, like many others.
        let _ = self.call(|inner| {
            hint(inner);
            Ok(())
        });
    }

    fn sync(&self, sync: impl FnOnce(&T) -> io::Result<()>) -> io::Result<()> {
        let note = |_: &_| self.fence.has_failed_sync.store(true, Ordering::Release);
        self.call(|inner| sync(inner).inspect_err(note))
    }
}

trait Release: Debug + Send + Sync {
    fn release(&self);
}

impl Release for Handle<dyn BlockFile> {
    fn release(&self) {
        self.inner.write().take();
    }
}

impl Release for Handle<dyn DiskIo> {
    fn release(&self) {
        // Others may still have the directory. If this fails, its next user finds it locked.
        let _ = self.inner.write().take().map(|dir| dir.unlock());
    }
}

#[derive(Debug)]
struct FencedDir {
    name: String,
    file_system: Option<String>,
    handle: Arc<Handle<dyn DiskIo>>,
}

impl DiskIo for FencedDir {
    fn name(&self) -> String {
        self.name.clone()
    }

    fn lock(&self) -> io::Result<bool> {
        self.handle.call(DiskIo::lock)
    }

    fn unlock(&self) -> io::Result<()> {
        self.handle.call(DiskIo::unlock)
    }

    fn open(&self, name: &str, mode: OpenMode) -> io::Result<Arc<dyn BlockFile>> {
        self.handle.call(|dir| Ok(self.handle.fence.register(dir.open(name, mode)?) as Arc<_>))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.handle.call(|dir| dir.rename(from, to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.handle.call(|dir| dir.remove(name))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.handle.call(DiskIo::list)
    }

    fn sync_names(&self) -> io::Result<()> {
        self.handle.sync(DiskIo::sync_names)
    }

    fn space(&self) -> io::Result<DiskSpace> {
        self.handle.call(DiskIo::space)
    }

    fn can_punch(&self) -> bool {
        self.handle.call(|dir| Ok(dir.can_punch())).unwrap_or(false)
    }

    fn copy_on_write(&self) -> Option<CopyOnWrite> {
        self.handle.call(|dir| Ok(dir.copy_on_write())).ok()?
    }

    fn commit_frees(&self) {
        self.handle.hint(DiskIo::commit_frees);
    }

    fn file_system(&self) -> Option<String> {
        self.file_system.clone()
    }

    fn is_rotating(&self) -> bool {
        self.handle.call(|dir| Ok(dir.is_rotating())).unwrap_or(false)
    }
}

impl BlockFile for Handle<dyn BlockFile> {
    fn read_at(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        self.call(|file| file.read_at(offset, length))
    }

    fn read_into(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.call(|file| file.read_into(offset, out))
    }

    fn read_cached(&self, offset: u64, length: usize) -> io::Result<Option<Vec<u8>>> {
        self.call(|file| file.read_cached(offset, length))
    }

    fn read_uncached(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        self.call(|file| file.read_uncached(offset, length))
    }

    fn next_data(&self, offset: u64) -> io::Result<Option<Range<u64>>> {
        self.call(|file| file.next_data(offset))
    }

    fn prefetch(&self, offset: u64, length: u64) -> io::Result<()> {
        self.call(|file| file.prefetch(offset, length))
    }

    fn start_reading(&self, range: Range<u64>) {
        self.hint(|file| file.start_reading(range));
    }

    fn is_unlinked(&self) -> io::Result<bool> {
        self.call(BlockFile::is_unlinked)
    }

    fn write_at(&self, offset: u64, parts: &[&[u8]]) -> io::Result<()> {
        self.call(|file| file.write_at(offset, parts))
    }

    fn allocate(&self, offset: u64, length: u64) -> io::Result<()> {
        self.call(|file| file.allocate(offset, length))
    }

    fn reserve(&self, offset: u64, length: u64) -> io::Result<()> {
        self.call(|file| file.reserve(offset, length))
    }

    fn punch(&self, offset: u64, length: u64) -> io::Result<()> {
        self.call(|file| file.punch(offset, length))
    }

    fn allocation(&self) -> io::Result<FileAllocation> {
        self.call(BlockFile::allocation)
    }

    fn mark_extents_separate(&self) -> io::Result<()> {
        self.call(BlockFile::mark_extents_separate)
    }

    fn start_writeback(&self, offset: u64, length: u64) {
        self.hint(|file| file.start_writeback(offset, length));
    }

    fn sync_data(&self) -> io::Result<()> {
        self.sync(BlockFile::sync_data)
    }

    fn sync_all(&self) -> io::Result<()> {
        self.sync(BlockFile::sync_all)
    }

    fn drop_cached(&self, end: u64) -> io::Result<()> {
        self.call(|file| file.drop_cached(end))
    }

    fn length(&self) -> io::Result<u64> {
        self.call(BlockFile::length)
    }

    fn set_length(&self, length: u64) -> io::Result<()> {
        self.call(|file| file.set_length(length))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;
    use crate::disk::Directory;
    use crate::simulated::{DiskFaults, SimulatedDisk};

    #[test]
    fn a_released_fence_lets_nothing_through_and_holds_no_lock() {
        let (path, fence) = (tempfile::tempdir().unwrap(), Arc::<IoFence>::default());
        let open = || Arc::new(Directory::open(path.path()).unwrap());
        let dir = fence.guard(open());
        let file = dir.open("a", OpenMode::Fresh).unwrap();
        file.write_at(0, &[b"old"]).unwrap();
        assert!(dir.lock().unwrap() && !open().lock().unwrap());

        fence.release();
        assert!(file.write_at(0, &[b"new"]).is_err() && dir.remove("a").is_err());
        assert!(file.sync_all().is_err() && !fence.has_failed_sync());
        assert!(open().lock().unwrap());
        assert_eq!(std::fs::read(path.path().join("a")).unwrap(), b"old");
    }

    #[test]
    fn it_is_released_only_after_the_calls_that_are_under_way() {
        let (fence, steps) = (Arc::<IoFence>::default(), Barrier::new(2));
        let file = fence.register(SimulatedDisk::new(1 << 20).open("a", OpenMode::Fresh).unwrap());
        std::thread::scope(|threads| {
            threads.spawn(|| file.call(|_| Ok([steps.wait(), steps.wait()])).unwrap());
            steps.wait();
            threads.spawn(|| fence.release());
            while !fence.handles.lock().is_empty() {
                std::thread::yield_now();
            }
            let (is_refused, is_released) = (file.length().is_err(), fence.is_released());
            steps.wait();
            assert!(is_refused && !is_released);
        });
        assert!(fence.is_released());
    }

    #[test]
    fn a_kept_value_is_dropped_by_the_release() {
        let (fence, value) = (IoFence::default(), Arc::new(()));
        fence.keep_until_released(value.clone());
        fence.close();
        assert_eq!(Arc::strong_count(&value), 2);

        fence.release();
        fence.keep_until_released(value.clone());
        assert_eq!(Arc::strong_count(&value), 1);
    }

    #[test]
    fn a_failed_sync_is_remembered_but_a_failed_write_is_not() {
        let (disk, fence) = (Arc::new(SimulatedDisk::new(1 << 20)), Arc::<IoFence>::default());
        let file = fence.guard(disk.clone()).open("a", OpenMode::Fresh).unwrap();
        disk.set_faults(DiskFaults { writes_fail: true, ..DiskFaults::default() });
        assert!(file.write_at(0, &[b"a"]).is_err() && !fence.has_failed_sync());

        disk.set_faults(DiskFaults { next_sync_fails: true, ..DiskFaults::default() });
        assert!(file.sync_data().is_err() && fence.has_failed_sync());
    }
}
