//! Finds the mount and the storage pool of a path in Linux's mount table.

use std::path::{Path, PathBuf};

use rustix::fs::makedev;
use xxhash_rust::xxh3::xxh3_64;

use crate::system::kernel_text;

/// An entry of the kernel's mount table.
pub(crate) struct Mount {
    pub(crate) point: String,
    /// The directory of the file system that appears at `point`.
    root: String,
    /// What is mounted: a device such as `/dev/sda1`, or a ZFS dataset such as `tank/data`.
    pub(crate) source: String,
    file_system: String,
    /// The number of the whole file system. Files in a Btrfs subvolume report another one.
    device: u64,
}

impl Mount {
    /// Finds the mount that holds a canonical path. `table` has the format of
    /// `/proc/self/mountinfo`.
    pub(crate) fn find(table: &str, path: &Path) -> Option<Self> {
        let parse = |line: &str| {
            let mut fields = line.split(' ').map(unescape);
            let device = parse_device(&fields.nth(2)?)?;
            let (root, point) = (fields.next()?, fields.next()?);
            fields.find(|field| field == "-")?;
            let (file_system, source) = (fields.next()?, fields.next()?);
            path.starts_with(&point).then_some(Self { point, root, source, file_system, device })
        };
        // Of several mounts at one place, the last is on top.
        table.lines().filter_map(parse).max_by_key(|mount| mount.point.len())
    }

    /// Returns where a canonical path below this mount is within its file system.
    pub(crate) fn locate(&self, path: &Path) -> Option<PathBuf> {
        let rest = path.strip_prefix(&self.point).ok()?;
        Some(Path::new(&self.root).components().chain(rest.components()).collect())
    }

    /// Returns a number that identifies the pool, if this is ZFS or Btrfs. Each dataset or
    /// subvolume has its own device number, although all of them share their drives and space.
    fn pool(&self) -> Option<u64> {
        match self.file_system.as_str() {
            "zfs" => Some(xxh3_64(self.source.split('/').next()?.as_bytes())),
            "btrfs" => Some(self.device),
            _ => None,
        }
    }
}

/// Returns the mount of the file system that holds a path.
pub(crate) fn mount_of(path: &Path) -> Option<Mount> {
    let (real, table) = (path.canonicalize().ok()?, kernel_text("/proc/self/mountinfo")?);
    Mount::find(&table, &real)
}

/// Returns a number that all datasets of a ZFS pool share, or all subvolumes of a Btrfs file system.
pub(crate) fn pool_number(path: &Path) -> Option<u64> {
    mount_of(path)?.pool()
}

/// Decodes the octal escapes of the kernel's mount table and of `/etc/fstab`.
pub(crate) fn unescape(field: &str) -> String {
    let escapes = [(r"\040", " "), (r"\011", "\t"), (r"\012", "\n"), (r"\134", r"\")];
    escapes.iter().fold(field.to_owned(), |text, (code, letter)| text.replace(code, letter))
}

/// Parses `MAJOR:MINOR`.
#[allow(clippy::unnecessary_cast, reason = "systems differ in the type of a device")]
pub(crate) fn parse_device(text: &str) -> Option<u64> {
    let (major, minor) = text.split_once(':')?;
    Some(makedev(major.parse().ok()?, minor.parse().ok()?) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn datasets_and_subvolumes_belong_to_their_pool() {
        let table = "1 0 8:1 / / rw shared:1 - ext4 /dev/sda1 rw\n\
                     2 1 0:30 / /tank rw - zfs tank rw\n\
                     3 2 0:31 / /tank/a rw - zfs tank/a rw\n\
                     4 1 0:32 / /mnt/disk\\0402 rw shared:2 master:1 - zfs tank/b/c rw\n\
                     5 1 0:33 / /mnt/other rw - zfs tank2/a rw\n\
                     6 2 8:17 / /tank/xfs rw - xfs /dev/sdb1 rw\n\
                     7 1 0:40 /one /mnt/one rw - btrfs /dev/root rw\n\
                     8 1 0:40 /two /mnt/two rw - btrfs /dev/root rw\n";
        let pool = |path: &str| Mount::find(table, Path::new(path)).unwrap().pool();

        let tank = pool("/tank/data").unwrap();
        assert_eq!(pool("/tank/a/data"), Some(tank));
        assert_eq!(pool("/mnt/disk 2"), Some(tank));
        assert_ne!(pool("/mnt/other").unwrap(), tank);
        assert_eq!(pool("/tank/xfs/data"), None);
        assert_eq!(pool("/srv"), None);
        assert_eq!([pool("/mnt/one"), pool("/mnt/two/data")], [parse_device("0:40"); 2]);
    }

    #[test]
    fn the_innermost_and_topmost_mount_counts() {
        let table = "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n\
                     2 1 8:1 /mnt/disk /data rw - ext4 /dev/sda1 rw\n\
                     3 2 8:16 /store /data rw - xfs /dev/sdb rw\n";
        let located =
            |path| Mount::find(table, Path::new(path)).unwrap().locate(Path::new(path)).unwrap();
        assert_eq!(located("/data/om"), Path::new("/store/om"));
        assert_eq!(located("/database"), Path::new("/database"));
    }
}
