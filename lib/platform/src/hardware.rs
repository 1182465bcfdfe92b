//! Traits for the file system and the network that a node uses.
//!
//! Production uses the operating system (`fs`, `net`). The simulator implements these traits in
//! memory, so that it can inject faults. `machine` selects the implementation for the current task.

use std::fmt::Debug;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::disk::{BlockFile, DiskIo};

/// What is known about a file or a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Metadata {
    /// Whether it is a regular file.
    pub is_file: bool,
    /// Whether it is a directory.
    pub is_dir: bool,
    /// Its length in bytes.
    pub length: u64,
    /// Its permission bits.
    pub mode: u32,
    /// The number of its file system's device.
    pub device: u64,
}

/// Files and directories by path. All calls block, and follow symbolic links. Other users have no
/// access to what they create.
pub trait FileSystem: Send + Sync {
    /// Describes a file or a directory.
    fn metadata(&self, path: &Path) -> io::Result<Metadata>;

    /// Returns the names in a directory. Bytes that are not UTF-8 are replaced.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        self.list_at_most(dir, usize::MAX)
    }

    /// Like [`Self::list`], for a directory that may be huge. Returns any `count` of its names.
    fn list_at_most(&self, dir: &Path, count: usize) -> io::Result<Vec<String>>;

    /// Returns whether a name exists, even if it is a dangling symbolic link.
    fn has_entry(&self, path: &Path) -> bool {
        self.metadata(path).is_ok()
    }

    /// Returns all bytes of a file.
    fn read(&self, file: &Path) -> io::Result<Vec<u8>>;

    /// Returns the first `count` bytes of a file, which may be a pipe.
    fn read_at_most(&self, file: &Path, count: u64) -> io::Result<Vec<u8>> {
        let mut bytes = self.read(file)?;
        bytes.truncate(usize::try_from(count).unwrap_or(usize::MAX));
        Ok(bytes)
    }

    /// Creates a file, or truncates the one with this name.
    fn create(&self, file: &Path) -> io::Result<Arc<dyn BlockFile>>;

    /// Creates a file. Fails if the name exists, even as a symbolic link.
    fn create_new(&self, file: &Path) -> io::Result<Arc<dyn BlockFile>>;

    /// Renames a file or a directory.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file.
    fn remove_file(&self, file: &Path) -> io::Result<()>;

    /// Creates a directory and its missing parents.
    fn create_dir(&self, dir: &Path) -> io::Result<()>;

    /// Removes a directory and all that it holds.
    fn remove_dir_all(&self, dir: &Path) -> io::Result<()>;

    /// Makes the changes of the names in a directory durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Opens a directory as a disk. Creates it if it does not exist.
    fn open_dir(&self, dir: &Path) -> io::Result<Arc<dyn DiskIo>>;

    /// Returns the number of the drive that holds a path. Its partitions and logical volumes have
    /// the same number.
    fn drive(&self, path: &Path) -> io::Result<u64>;

    /// Returns the absolute path without links.
    fn canonicalize(&self, path: &Path) -> io::Result<PathBuf>;

    /// Returns whether a directory exists, and this process may not create files in it.
    fn is_read_only(&self, dir: &Path) -> bool;

    /// Revokes other users' access to a directory if `is_ours` accepts every name in it. Otherwise
    /// another program may need that access.
    fn close_to_others(&self, dir: &Path, is_ours: &dyn Fn(&str) -> bool) -> io::Result<()>;
}

/// One end of a connection.
pub trait ByteStream: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin> ByteStream for T {}

/// A port of a simulated machine. Dropping it closes the port.
pub trait Port: Debug + Send + Sync {
    /// Returns its address.
    fn address(&self) -> SocketAddr;

    /// Waits for a connection, and returns it with the address of the peer.
    fn accept(&self) -> BoxFuture<'_, (Box<dyn ByteStream>, SocketAddr)>;
}

/// The disks and the network of a simulated machine.
pub trait Hardware: Send + Sync {
    /// Returns its file system.
    fn file_system(&self) -> Arc<dyn FileSystem>;

    /// Returns its IP address.
    fn ip(&self) -> IpAddr;

    /// Opens a port.
    fn listen(&self, address: SocketAddr) -> io::Result<Box<dyn Port>>;

    /// Opens a connection. With a `user_timeout`, it breaks if the peer acknowledges nothing for that
    /// long.
    fn connect(
        &self,
        host: &str,
        port: u16,
        user_timeout: Option<Duration>,
    ) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>>;
}
