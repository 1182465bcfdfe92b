//! The disks of all machines, and what a machine offers to its node.
//!
//! Disk N of a machine is mounted at `/dN`. There is nothing outside these mount points.
//!
//! Not here: a single disk (`platform::simulated`), connections (`network`).

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use platform::disk::{BlockFile, DiskIo, OpenMode};
use platform::hardware::{ByteStream, FileSystem, Hardware, Metadata, Port};
use platform::machine::Machine;
use platform::simulated::SimulatedDisk;

use crate::network::Network;
use crate::shape::{DiskSlot, NodeIndex};

/// The disks that are mounted. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Mounts(Arc<Mutex<BTreeMap<DiskSlot, SimulatedDisk>>>);

impl Mounts {
    /// Puts a disk into a slot, in place of the one that is there.
    pub(crate) fn mount(&self, slot: DiskSlot, disk: SimulatedDisk) {
        disk.set_label(&slot.path().to_string_lossy());
        self.0.lock().insert(slot, disk);
    }

    /// Returns the disk in a slot.
    pub(crate) fn disk(&self, slot: DiskSlot) -> SimulatedDisk {
        self.0.lock()[&slot].clone()
    }

    /// Returns a new process on a machine.
    pub(crate) fn machine(&self, node: NodeIndex, network: &Network) -> Machine {
        let host = Host { node, mounts: self.clone(), network: network.clone() };
        Machine::simulated(node, Some(Arc::new(host)))
    }
}

/// One machine.
#[derive(Clone)]
struct Host {
    node: NodeIndex,
    mounts: Mounts,
    network: Network,
}

impl Host {
    /// Returns the directory with this path. It need not exist.
    fn directory(&self, path: &Path) -> io::Result<SimulatedDisk> {
        let (slot, rest) = DiskSlot::of(self.node, path).ok_or(ErrorKind::NotFound)?;
        Ok(self.mounts.0.lock().get(&slot).ok_or(ErrorKind::NotFound)?.directory(rest))
    }

    /// Returns the directory of a file, and its name.
    fn split<'a>(&self, file: &'a Path) -> io::Result<(SimulatedDisk, &'a str)> {
        let name = file.file_name().and_then(|name| name.to_str());
        let (dir, name) = file.parent().zip(name).ok_or(ErrorKind::NotFound)?;
        Ok((self.directory(dir)?, name))
    }

    fn open(&self, file: &Path, mode: OpenMode) -> io::Result<Arc<dyn BlockFile>> {
        self.split(file).and_then(|(dir, name)| dir.open(name, mode))
    }
}

impl Hardware for Host {
    fn file_system(&self) -> Arc<dyn FileSystem> {
        Arc::new(self.clone())
    }

    fn ip(&self) -> IpAddr {
        self.network.internal_ip(self.node)
    }

    fn listen(&self, address: SocketAddr) -> io::Result<Box<dyn Port>> {
        self.network.listen(self.node, address)
    }

    fn connect(
        &self,
        host: &str,
        port: u16,
        user_timeout: Option<Duration>,
    ) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>> {
        Box::pin(self.network.clone().connect(self.node, host.to_owned(), port, user_timeout))
    }
}

impl FileSystem for Host {
    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        let is_dir = self.directory(path)?.exists();
        let length = if is_dir { 0 } else { self.open(path, OpenMode::Existing)?.length()? };
        let device = self.drive(path)?;
        Ok(Metadata { is_file: !is_dir, is_dir, length, mode: 0o700, device })
    }

    fn list_at_most(&self, dir: &Path, count: usize) -> io::Result<Vec<String>> {
        Ok(self.directory(dir)?.list()?.into_iter().take(count).collect())
    }

    fn read(&self, file: &Path) -> io::Result<Vec<u8>> {
        let file = self.open(file, OpenMode::Existing)?;
        file.read_at(0, file.length()? as usize)
    }

    fn create(&self, file: &Path) -> io::Result<Arc<dyn BlockFile>> {
        self.open(file, OpenMode::Fresh)
    }

    fn create_new(&self, file: &Path) -> io::Result<Arc<dyn BlockFile>> {
        match self.metadata(file) {
            Ok(_) => Err(ErrorKind::AlreadyExists.into()),
            Err(_) => self.create(file),
        }
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        if self.drive(from)? != self.drive(to)? {
            return Err(ErrorKind::CrossesDevices.into());
        }
        if self.metadata(from)?.is_dir {
            return self.directory(from)?.move_to(Some(&self.directory(to)?));
        }
        let ((dir, name), (place, new_name)) = (self.split(from)?, self.split(to)?);
        match from.parent() == to.parent() {
            true => dir.rename(name, new_name),
            false => dir.move_file(name, &place, new_name),
        }
    }

    fn remove_file(&self, file: &Path) -> io::Result<()> {
        self.split(file).and_then(|(dir, name)| dir.remove(name))
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.directory(dir)?.create()
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.directory(dir)?.move_to(None)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.directory(dir)?.sync_names()
    }

    fn open_dir(&self, dir: &Path) -> io::Result<Arc<dyn DiskIo>> {
        self.create_dir(dir)?;
        Ok(Arc::new(self.directory(dir)?))
    }

    fn drive(&self, path: &Path) -> io::Result<u64> {
        Ok(DiskSlot::of(self.node, path).ok_or(ErrorKind::NotFound)?.0.number.into())
    }

    fn canonicalize(&self, path: &Path) -> io::Result<PathBuf> {
        self.metadata(path).map(|_| path.to_owned())
    }

    fn is_read_only(&self, _: &Path) -> bool {
        false
    }

    fn close_to_others(&self, _: &Path, _: &dyn Fn(&str) -> bool) -> io::Result<()> {
        Ok(())
    }
}
