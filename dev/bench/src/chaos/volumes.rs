//! File systems on loop devices, which can fail, hang, be taken out and be replaced.
//!
//! ```text
//!   DIRECTORY/volumes/N/   one of the slow disks of `dev/bench/slow-disks`, with XFS
//!   DIRECTORY/disks/dN     the server's directory, on which a volume is mounted a second time
//! ```
//!
//! A shell (`volumes.sh`) removes the mounts when its input ends. So they go however this program
//! ends, even by SIGKILL.
//!
//! Not here: which faults happen when (`disks`).

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};

/// Rate of a volume in MiB/s. It is high, because this test is not about busy disks.
const MIB_PER_SECOND: &str = "400";
/// Size of a volume. Its image takes only the space that was written.
const VOLUME_SIZE: &str = "3G";

/// The disks of a server, numbered from 0.
pub(super) struct Volumes {
    /// The program that makes a volume.
    tool: PathBuf,
    directory: PathBuf,
    /// The directory of each disk's present volume.
    volumes: Vec<PathBuf>,
    /// Number of volumes made so far.
    made: usize,
    cleaner: Child,
}

impl Volumes {
    /// Mounts `count` empty disks below `directory`, which must be a canonical path.
    pub(super) fn mount(tool: PathBuf, directory: &Path, count: usize) -> Result<Self> {
        // It has its own process group, so that Ctrl-C does not reach it.
        let mut cleaner = Command::new("sh");
        cleaner.args(["-c", include_str!("volumes.sh"), "sh"]).arg(directory).process_group(0);
        let cleaner = cleaner.stdin(Stdio::piped()).spawn().context("start a shell")?;

        let directory = directory.to_owned();
        let mut disks = Self { tool, directory, volumes: Vec::new(), made: 0, cleaner };
        for disk in 0..count {
            std::fs::create_dir_all(disks.path(disk)).context("make a mount point")?;
            let volume = disks.make_volume()?;
            disks.volumes.push(volume);
            disks.attach(disk)?;
        }
        Ok(disks)
    }

    fn make_volume(&mut self) -> Result<PathBuf> {
        self.made += 1;
        let volume = self.directory.join(format!("volumes/{}", self.made));
        let mut command = Command::new(&self.tool);
        run(command.arg("up").arg(&volume).args(["1", MIB_PER_SECOND, "0", VOLUME_SIZE]))
            .context("these disks need root, FUSE, and the packages xfsprogs and libfuse3-dev")?;
        Ok(volume)
    }

    /// Names the process that must be killed if this program ends.
    pub(super) fn set_server(&mut self, pid: Option<u32>) -> Result<()> {
        let input = self.cleaner.stdin.as_mut().context("the shell has no input")?;
        Ok(writeln!(input, "{}", pid.map(|pid| pid.to_string()).unwrap_or_default())?)
    }

    /// Returns the number of disks.
    pub(super) fn count(&self) -> usize {
        self.volumes.len()
    }

    /// Returns the directory under which the server knows a disk.
    pub(super) fn path(&self, disk: usize) -> PathBuf {
        self.directory.join(format!("disks/d{disk}"))
    }

    fn file_system(&self, disk: usize) -> PathBuf {
        self.volumes[disk].join("d1")
    }

    /// Mounts a disk on the server's directory.
    pub(super) fn attach(&self, disk: usize) -> Result<()> {
        run(Command::new("mount").arg("--bind").arg(self.file_system(disk)).arg(self.path(disk)))
    }

    /// Leaves the server's directory empty. Files that are open there stay open.
    pub(super) fn detach(&self, disk: usize) -> Result<()> {
        run(Command::new("umount").arg("--lazy").arg(self.path(disk)))
    }

    /// Loses all that was not synced. From now on every access fails.
    pub(super) fn fail(&self, disk: usize) -> Result<()> {
        run(Command::new("xfs_io").args(["-x", "-c", "shutdown"]).arg(self.file_system(disk)))
    }

    /// Brings a detached disk back after [`Self::fail`]. No process may have files open there.
    pub(super) fn recover(&self, disk: usize) -> Result<()> {
        let (device, file_system) =
            (self.volumes[disk].join("model/1/disk"), self.file_system(disk));
        run(Command::new("umount").arg(&file_system))?;
        run(Command::new("mount").args(["-o", "loop"]).arg(device).arg(file_system))
    }

    /// Lets all accesses hang that the page cache cannot answer, or lets them go on.
    pub(super) fn set_stopped(&self, disk: usize, is_stopped: bool) -> Result<()> {
        let pid = std::fs::read_to_string(self.volumes[disk].join("model/1.img.pid"))?;
        run(Command::new("kill").args(["-s", if is_stopped { "STOP" } else { "CONT" }, pid.trim()]))
    }

    /// Lets all writes hang while reads work, or lets them go on.
    pub(super) fn set_frozen(&self, disk: usize, is_frozen: bool) -> Result<()> {
        let verb = if is_frozen { "--freeze" } else { "--unfreeze" };
        run(Command::new("fsfreeze").arg(verb).arg(self.file_system(disk)))
    }

    /// Deletes all files of a disk, except those that the server creates meanwhile.
    pub(super) fn wipe(&self, disk: usize) -> Result<()> {
        let mut find = Command::new("find");
        find.arg(self.file_system(disk)).args(["-mindepth", "1", "-delete"]);
        find.output().context("run find").map(drop)
    }

    /// Throws the volume of a detached disk away, and gives the disk an empty one.
    pub(super) fn renew(&mut self, disk: usize) -> Result<()> {
        let new = self.make_volume()?;
        let old = std::mem::replace(&mut self.volumes[disk], new);
        run(Command::new("umount").arg("--lazy").arg(old.join("d1")).arg(old.join("model/1")))?;
        std::fs::remove_dir_all(old).context("delete a volume")
    }
}

impl Drop for Volumes {
    fn drop(&mut self) {
        // This closes the shell's input first.
        if !self.cleaner.wait().is_ok_and(|status| status.success()) {
            eprintln!("volumes are left in {}", self.directory.display());
        }
    }
}

fn run(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("run {command:?}"))?;
    ensure!(status.success(), "{command:?}: {status}");
    Ok(())
}
