//! Reads the files of databases into the page cache after a start.
//!
//! A B-tree is read one page at a time, and a hard disk needs a seek for each. After a reboot, a
//! store would serve a few requests a second for hours. Reading the whole file in order takes
//! seconds.
//!
//! Invariant: a process reads at most half as many bytes ahead as it has memory. Files that are
//! read at the same time share that budget equally.
//!
//! Not here: checking what is read (`pages`). A read that fails here is left to the first real one.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, LazyLock, Weak};

use crate::disk::BlockFile;
use crate::machine::is_simulated;

/// Bytes that are read in one step. A hard disk that also serves requests then spends more time on
/// reading than on seeking.
const STEP_BYTES: u64 = 16 << 20;

/// Bytes that this process may still read ahead.
static BUDGET: LazyLock<AtomicU64> =
    LazyLock::new(|| AtomicU64::new(memory_bytes(Path::new("/")).unwrap_or(0) / 2));

/// Reads a file into the page cache on a thread of its own, which ends when the file is closed.
pub fn start(file: &Arc<dyn BlockFile>) {
    // The simulator has no threads.
    if is_simulated() {
        return;
    }

    let (file, thread) = (Arc::downgrade(file), std::thread::Builder::new());
    if let Err(error) = thread.name("read-ahead".to_owned()).spawn(move || run(&file, &BUDGET)) {
        tracing::info!(%error, "did not read a database ahead");
    }
}

/// Reads until the file or the budget ends, and returns the number of bytes.
fn run(file: &Weak<dyn BlockFile>, budget: &AtomicU64) -> u64 {
    let (mut offset, mut total_bytes) = (0, 0);
    while let Some(file) = file.upgrade()
        && let Ok(Some(data)) = file.next_data(offset)
    {
        let wanted = (data.end - data.start).min(STEP_BYTES);
        let take = |left: u64| Some(left.saturating_sub(wanted));
        let left = budget.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take).unwrap_or(0);
        let length = wanted.min(left);
        if length == 0 || file.prefetch(data.start, length).is_err() {
            break;
        }
        (offset, total_bytes) = (data.start + length, total_bytes + length);
    }
    total_bytes
}

/// Returns the memory of the machine in bytes, or the limit of the process's control group if that
/// is lower. `root` is the directory that holds `proc` and `sys`.
fn memory_bytes(root: &Path) -> Option<u64> {
    let read = |path: &Path| fs::read_to_string(root.join(path)).ok();
    let memory = read("proc/meminfo".as_ref())?;
    let total = memory.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let mut bytes = total.trim().strip_suffix(" kB")?.parse::<u64>().ok()? << 10;

    // Each line is `id:controllers:path`. The limits of the groups above count too.
    for line in read("proc/self/cgroup".as_ref()).unwrap_or_default().lines() {
        let (mount, name, group) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", group] => ("sys/fs/cgroup", "memory.max", group),
            [_, "memory", group] => ("sys/fs/cgroup/memory", "memory.limit_in_bytes", group),
            _ => continue,
        };
        let limit = |group: &Path| read(&Path::new(mount).join(group).join(name));
        let limits = Path::new(group.trim_start_matches('/')).ancestors().filter_map(limit);
        bytes = limits.filter_map(|limit| limit.trim().parse().ok()).fold(bytes, u64::min);
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{Directory, DiskIo, OpenMode};

    const MIB: u64 = 1 << 20;

    #[test]
    fn holes_are_skipped_and_the_budget_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let file = Directory::open(dir.path()).unwrap().open("a", OpenMode::Fresh).unwrap();
        file.set_length(1000 * MIB).unwrap();
        for offset in [0, 500 * MIB] {
            file.write_at(offset, &[&vec![1; 2 * MIB as usize]]).unwrap();
        }

        let (weak, budget) = (Arc::downgrade(&file), AtomicU64::new(7 * MIB));
        assert_eq!([(); 3].map(|()| run(&weak, &budget)), [4 * MIB, 3 * MIB, 0]);
        drop(file);
        assert_eq!(run(&weak, &AtomicU64::new(MIB)), 0);
    }

    #[test]
    fn the_lowest_limit_of_memory_counts() {
        let root = tempfile::tempdir().unwrap();
        let with = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
            memory_bytes(root.path())
        };

        assert_eq!(with("proc/self/cgroup", "4:memory:/docker/a\n0::/system/store\n"), None);
        assert_eq!(with("proc/meminfo", "MemTotal:     8 kB\nMemFree: 1 kB\n"), Some(8192));
        assert_eq!(with("sys/fs/cgroup/system/store/memory.max", "max\n"), Some(8192));
        assert_eq!(with("sys/fs/cgroup/system/memory.max", "5000\n"), Some(5000));
        assert_eq!(with("sys/fs/cgroup/memory/memory.limit_in_bytes", "3000\n"), Some(3000));
    }
}
