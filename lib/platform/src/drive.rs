//! Finds the drives below a directory, through partitions, logical volumes, encryption and arrays.
//!
//! It reads Linux's sysfs. Other systems, a simulated machine and a file system without a device have
//! no drives.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use rustix::fs::makedev;
use wire::storage::domain::Drive;
use xxhash_rust::xxh3::xxh3_64;

use crate::machine::Machine;
use crate::system::{device_entry, device_numbers, kernel_text};

/// Maximum number of devices that are followed, each lying on the next.
const DEPTH_MAX: u32 = 16;

/// An entry of the kernel's mount table.
struct Mount {
    point: String,
    /// What is mounted: a device such as `/dev/sda1`, or a ZFS dataset such as `tank/data`.
    source: String,
    file_system: String,
}

impl Mount {
    /// Finds the mount that holds a canonical path. `table` has the format of `/proc/self/mounts`.
    fn find(table: &str, path: &Path) -> Option<Self> {
        let parse = |line: &str| {
            let mut fields = line.split(' ').map(|field| field.replace(r"\040", " "));
            let (source, point, file_system) = (fields.next()?, fields.next()?, fields.next()?);
            path.starts_with(&point).then_some(Self { point, source, file_system })
        };
        table.lines().filter_map(parse).max_by_key(|mount| mount.point.len())
    }

    /// Returns a number that identifies the pool, if this is a ZFS dataset. Each dataset has its
    /// own device number, although all datasets of a pool are stored on the same drives.
    fn zfs_pool(&self) -> Option<u64> {
        let pool = self.source.split('/').next()?;
        (self.file_system == "zfs").then(|| xxh3_64(pool.as_bytes()))
    }
}

/// Describes the hardware that holds a directory. It blocks.
pub fn describe(dir: &Path) -> Drive {
    if Machine::current().hardware().is_some() {
        return Drive::default();
    }
    let mount_point = mount_of(dir).map(|mount| mount.point).unwrap_or_default();
    Drive { mount_point, ..describe_entries(&entries_of(dir).unwrap_or_default()) }
}

/// Returns the number of the first drive below a path, or else that of its ZFS pool or its file
/// system.
#[allow(clippy::unnecessary_cast, reason = "systems differ in the type of a device")]
pub(crate) fn number(path: &Path) -> io::Result<u64> {
    if let Some(pool) = mount_of(path).and_then(|mount| mount.zfs_pool()) {
        return Ok(pool);
    }

    let of_entry = |entry: &PathBuf| {
        let number = text(entry, "dev")?;
        let (major, minor) = number.split_once(':')?;
        Some(makedev(major.parse().ok()?, minor.parse().ok()?) as u64)
    };
    Ok(entries_of(path)?.first().and_then(of_entry).unwrap_or(path.metadata()?.dev()))
}

/// Returns the directories in sysfs of the drives below a path.
fn entries_of(path: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let mut device = path.metadata()?.dev();
    // Btrfs and FUSE have a number of their own, but their mounts name a device.
    if device_numbers(device).0 == 0 {
        let source = mount_of(path).map(|mount| mount.source).filter(|it| it.starts_with("/dev/"));
        device = source.and_then(|it| fs::metadata(it).ok()).map_or(device, |it| it.rdev());
    }
    Ok(device_entry(device).map(|entry| lowest(&entry, DEPTH_MAX)).unwrap_or_default())
}

fn lowest(entry: &Path, depth: u32) -> BTreeSet<PathBuf> {
    let Some(mut entry) = entry.canonicalize().ok().filter(|_| depth > 0) else {
        return BTreeSet::new();
    };
    if entry.join("partition").exists() {
        entry.pop();
    }
    let below = fs::read_dir(entry.join("slaves")).into_iter().flatten().flatten();
    let below = BTreeSet::from_iter(below.flat_map(|it| lowest(&it.path(), depth - 1)));
    if below.is_empty() { [entry].into() } else { below }
}

fn describe_entries(entries: &BTreeSet<PathBuf>) -> Drive {
    let all = |read: fn(&PathBuf) -> Option<String>| {
        Vec::from_iter(entries.iter().filter_map(read)).join(", ")
    };
    Drive {
        mount_point: String::new(),
        device: all(|entry| Some(format!("/dev/{}", entry.file_name()?.to_str()?))),
        model: all(|entry| text(entry, "device/model")),
        serial: all(|entry| {
            // SATA and SAS have it in a page of vital product data, after a header.
            let of_page = || printable(fs::read(entry.join("device/vpd_pg80")).ok()?.get(4..)?);
            text(entry, "serial").or_else(|| text(entry, "device/serial")).or_else(of_page)
        }),
    }
}

/// Returns the mount of the file system that holds a path.
fn mount_of(path: &Path) -> Option<Mount> {
    let (real, table) = (path.canonicalize().ok()?, kernel_text("/proc/self/mounts")?);
    Mount::find(&table, &real)
}

fn text(entry: &Path, name: &str) -> Option<String> {
    printable(&fs::read(entry.join(name)).ok()?)
}

fn printable(bytes: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(bytes).replace(char::is_control, "");
    Some(text.trim().to_owned()).filter(|text| !text.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn datasets_of_one_zfs_pool_count_as_one_drive() {
        let table = "/dev/sda1 / ext4 rw 0 0\n\
                     tank /tank zfs rw 0 0\n\
                     tank/a /tank/a zfs rw 0 0\n\
                     tank/b/c /mnt/disk\\0402 zfs rw 0 0\n\
                     tank2/a /mnt/other zfs rw 0 0\n\
                     /dev/sdb1 /tank/xfs xfs rw 0 0\n";
        let pool = |path: &str| Mount::find(table, Path::new(path)).unwrap().zfs_pool();

        let tank = pool("/tank/data").unwrap();
        assert_eq!(pool("/tank/a/data"), Some(tank));
        assert_eq!(pool("/mnt/disk 2"), Some(tank));
        assert_ne!(pool("/mnt/other").unwrap(), tank);
        assert_eq!(pool("/tank/xfs/data"), None);
        assert_eq!(pool("/srv"), None);
    }

    #[test]
    fn volumes_lead_to_the_drives_below_them() {
        let sys = tempfile::tempdir().unwrap();
        let path = |name: &str| {
            let path = sys.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            path
        };
        for (name, content) in [
            ("sda/sda1/partition", &b"1"[..]),
            ("sda/sda2/partition", b"2"),
            ("sda/device/model", b"WDC WD40EFRX  \n"),
            ("sda/device/vpd_pg80", b"\0\x80\0\x30   WD-77\0"),
            ("nvme0n1/device/serial", b"S4EV \n"),
        ] {
            fs::write(path(name), content).unwrap();
        }
        for (upper, lower) in [
            ("dm-0/slaves/sda1", "sda/sda1"),
            ("dm-1/slaves/sda2", "sda/sda2"),
            ("dm-2/slaves/dm-1", "dm-1"),
            ("md0/slaves/dm-0", "dm-0"),
            ("md0/slaves/nvme0n1", "nvme0n1"),
        ] {
            std::os::unix::fs::symlink(path(lower), path(upper)).unwrap();
        }

        let of = |name| describe_entries(&lowest(&path(name), DEPTH_MAX));
        assert_eq!(of("dm-0").to_string(), "/dev/sda, model WDC WD40EFRX, serial number WD-77");
        assert_eq!(of("dm-2"), of("dm-0"));
        assert_eq!(of("md0").serial, "S4EV, WD-77");
        assert_eq!(of("absent"), Drive::default());
    }
}
