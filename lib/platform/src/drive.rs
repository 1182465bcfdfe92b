//! Finds the drives below a directory, through partitions, logical volumes, encryption and arrays.
//!
//! It reads Linux's sysfs. Other systems, a simulated machine and a file system without a device have
//! no drives. `/dev` is not needed, because containers and systemd's `PrivateDevices` hide it.

use std::collections::BTreeSet;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::{fs, io};

use wire::storage::domain::Drive;

use crate::machine::Machine;
use crate::mount_table::{Mount, mount_of, parse_device, pool_number};
use crate::system::{device_entry, device_numbers, kernel_text};

/// Maximum number of devices that are followed, each lying on the next.
const DEPTH_MAX: u32 = 16;

/// Returns the directory in sysfs of the block device that is mounted.
fn source_entry(mount: &Mount) -> Option<PathBuf> {
    let name = mount.source.strip_prefix("/dev/")?;
    match fs::metadata(&mount.source) {
        Ok(node) if node.file_type().is_block_device() => device_entry(node.rdev()),
        _ => entry_named("/sys/class/block".as_ref(), name),
    }
}

/// Returns an id that all processes and containers of this machine share until it reboots. `None`
/// if the system has none. A virtual machine has its own, whatever its host is.
pub fn machine_id() -> Option<String> {
    if Machine::current().hardware().is_some() {
        return None;
    }
    Some(kernel_text("/proc/sys/kernel/random/boot_id")?.trim().to_owned())
}

/// Describes the hardware that holds a directory. It blocks.
pub fn describe(dir: &Path) -> Drive {
    if Machine::current().hardware().is_some() {
        return Drive::default();
    }
    let mount_point = mount_of(dir).map(|mount| mount.point).unwrap_or_default();
    Drive { mount_point, ..describe_entries(&entries_of(dir).unwrap_or_default()) }
}

/// Returns the number of the first drive below a path, or else that of its pool or its file system.
pub(crate) fn number(path: &Path) -> io::Result<u64> {
    let of_drive = entries_of(path)?.first().and_then(|entry| parse_device(&text(entry, "dev")?));
    Ok(of_drive.or_else(|| pool_number(path)).unwrap_or(path.metadata()?.dev()))
}

/// Returns the directories in sysfs of the drives below a path.
fn entries_of(path: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let device = path.metadata()?.dev();
    // Btrfs and FUSE have a number of their own, but their mounts name a device.
    let entries = match device_numbers(device).0 {
        0 => {
            let source = mount_of(path).and_then(|mount| source_entry(&mount));
            source.map(|it| with_btrfs_members("/sys/fs/btrfs".as_ref(), it)).unwrap_or_default()
        }
        _ => Vec::from_iter(device_entry(device)),
    };
    Ok(entries.iter().flat_map(|entry| lowest(entry, DEPTH_MAX)).collect())
}

/// Finds a block device among those in `all` by its path below `/dev`, such as `sda1` or
/// `mapper/data`.
fn entry_named(all: &Path, name: &str) -> Option<PathBuf> {
    children(all).find(|entry| match name.strip_prefix("mapper/") {
        Some(mapped) => text(entry, "dm/name").is_some_and(|it| it == mapped),
        None => entry.file_name().is_some_and(|it| it == name),
    })
}

/// Returns all devices of the Btrfs file system that uses `entry`, of which a mount names only one.
/// If none of `file_systems` uses it, returns `entry` alone.
fn with_btrfs_members(file_systems: &Path, entry: PathBuf) -> Vec<PathBuf> {
    let real = entry.canonicalize().ok();
    let mut all = children(file_systems).map(|it| Vec::from_iter(children(&it.join("devices"))));
    let own = all.find(|members| members.iter().any(|it| it.canonicalize().ok() == real));
    own.unwrap_or_else(|| vec![entry])
}

fn children(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|child| child.path())
}

fn lowest(entry: &Path, depth: u32) -> BTreeSet<PathBuf> {
    let Some(mut entry) = entry.canonicalize().ok().filter(|_| depth > 0) else {
        return BTreeSet::new();
    };
    if entry.join("partition").exists() {
        entry.pop();
    }
    let below = children(&entry.join("slaves"));
    let below = BTreeSet::from_iter(below.flat_map(|it| lowest(&it, depth - 1)));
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
            ("dm-2/dm/name", b"crypt\n"),
        ] {
            fs::write(path(name), content).unwrap();
        }
        for (upper, lower) in [
            ("dm-0/slaves/sda1", "sda/sda1"),
            ("dm-1/slaves/sda2", "sda/sda2"),
            ("dm-2/slaves/dm-1", "dm-1"),
            ("md0/slaves/dm-0", "dm-0"),
            ("md0/slaves/nvme0n1", "nvme0n1"),
            ("btrfs/uuid/devices/dm-2", "dm-2"),
            ("btrfs/uuid/devices/nvme0n1", "nvme0n1"),
        ] {
            std::os::unix::fs::symlink(path(lower), path(upper)).unwrap();
        }

        let of = |name| describe_entries(&lowest(&path(name), DEPTH_MAX));
        assert_eq!(of("dm-0").to_string(), "/dev/sda, model WDC WD40EFRX, serial number WD-77");
        assert_eq!(of("dm-2"), of("dm-0"));
        assert_eq!(of("md0").serial, "S4EV, WD-77");
        assert_eq!(of("absent"), Drive::default());

        let named = |name| entry_named(sys.path(), name);
        assert_eq!([named("mapper/crypt"), named("dm-2")], [(); 2].map(|()| Some(path("dm-2"))));
        assert_eq!(named("root"), None);
        assert_eq!(with_btrfs_members(&path("btrfs"), path("dm-2")).len(), 2);
        assert_eq!(with_btrfs_members(&path("btrfs"), path("md0")), [path("md0")]);
    }
}
