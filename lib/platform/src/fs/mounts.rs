//! Reads the machine's mount tables: what should be mounted, and what is.
//!
//! A machine without these tables gives no answer, which callers must not take for a missing disk.

use std::path::{Path, PathBuf};

use super::{current, mount_point};
use crate::mount_table::{Mount, unescape};

/// Returns the mount point of a file system that `/etc/fstab` lists above a path, and that is not
/// mounted. The path need not exist.
pub fn missing_mount(path: &Path) -> Option<PathBuf> {
    let (table, path) = (read_table("/etc/fstab")?, resolve(path)?);
    let mut above =
        configured_in(&table).filter_map(|it| resolve(&it)).filter(|it| path.starts_with(it));
    above.find(|dir| !mount_point(dir).is_ok_and(|found| found == *dir))
}

/// Returns where a directory is within its file system, however that is mounted.
///
/// In a container, a directory of the host is always a mount point. But the host's `/mnt/disk/data`
/// is `/data` of the disk while that is mounted, and `/mnt/disk/data` of the system disk otherwise.
pub fn path_in_file_system(dir: &Path) -> Option<PathBuf> {
    let (table, real) = (read_table("/proc/self/mountinfo")?, current().canonicalize(dir).ok()?);
    Mount::find(&table, &real)?.locate(&real)
}

fn read_table(file: &str) -> Option<String> {
    Some(String::from_utf8_lossy(&current().read(Path::new(file)).ok()?).into_owned())
}

/// Resolves the symbolic links in the part of a path that exists.
fn resolve(path: &Path) -> Option<PathBuf> {
    let path = std::path::absolute(path).ok()?;
    path.ancestors().find_map(|part| {
        let real = current().canonicalize(part).ok()?;
        Some(real.components().chain(path.strip_prefix(part).ok()?.components()).collect())
    })
}

/// Returns the mount points in the text of an fstab(5). Bind mounts are omitted, because they may
/// be on the device of their parent directory.
fn configured_in(table: &str) -> impl Iterator<Item = PathBuf> {
    table.lines().filter_map(|line| {
        let mut fields = line.split_whitespace();
        let (source, target) = (fields.next()?, fields.next()?);
        let mut options = fields.nth(1).unwrap_or_default().split(',');
        let is_bind = options.any(|option| ["bind", "rbind"].contains(&option));
        (!source.starts_with('#') && target.starts_with('/') && !is_bind)
            .then(|| unescape(target).into())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_file_systems_with_a_mount_point_are_expected() {
        let table = "# /dev/sdb /mnt/old ext4\n\
                     LABEL=one\t/mnt/my\\040disk  xfs noatime,nofail 0 2\n\
                     /swap none swap sw 0 0\n\
                     /srv/a /srv/b none defaults,bind\n\n\
                     /dev/sdc /short";
        let found = Vec::from_iter(configured_in(table));
        assert_eq!(found, ["/mnt/my disk", "/short"].map(PathBuf::from));
    }
}
