//! The crate's errors: why a datanode cannot open its disk, and why a block operation failed.
//!
//! Callers of the block service receive a [`wire::status::Failure`] instead. Its status tells them
//! how to react, and its message contains no paths.

use std::io;

use platform::disk::is_process_error;
use wire::ids::{BlockId, ClusterId, ContainerId};
use wire::status::{Failure, Status};
use wire::storage::block::TokenError;

/// Why a datanode cannot start. Every message says what to do.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Reading or writing the disk failed while it was opened.
    #[error("opening the disk {disk} failed")]
    Io {
        /// Name of the disk, usually the path of its directory.
        disk: String,
        /// The underlying I/O error.
        #[source]
        source: io::Error,
    },
    /// Another process holds the lock.
    #[error(
        "the disk {disk} is in use by another process: stop it first, or choose another directory"
    )]
    Locked {
        /// Name of the disk, usually the path of its directory.
        disk: String,
    },
    /// The identity file is damaged.
    #[error(
        "the identity file of the disk {disk} is damaged: restore it from a backup, or replace \
         the disk by an empty one. Keep its files until the store is healthy, because they may be \
         the only copy"
    )]
    IdentityDamaged {
        /// Name of the disk, usually the path of its directory.
        disk: String,
    },
    /// The disk has a format version that this binary does not support.
    #[error(
        "the disk {disk} has format version {version}, but this binary supports {known}: start a \
         newer version"
    )]
    UnknownVersion {
        /// Name of the disk, usually the path of its directory.
        disk: String,
        /// The version on the disk.
        version: u32,
        /// The version that this binary supports.
        known: u32,
    },
    /// The disk belongs to another cluster.
    #[error(
        "the disk {disk} belongs to cluster {found}, not {expected}: specify the right directory, \
         or empty it if its data is no longer needed"
    )]
    WrongCluster {
        /// Name of the disk, usually the path of its directory.
        disk: String,
        /// The cluster that the disk's identity file specifies.
        found: ClusterId,
        /// The cluster of this datanode.
        expected: ClusterId,
    },
    /// There are container files but no identity file.
    #[error(
        "the disk {disk} holds container files but no identity file: restore the identity file \
         from a backup, or move the container files away to reformat the disk"
    )]
    IdentityMissing {
        /// Name of the disk, usually the path of its directory.
        disk: String,
    },
    /// There is too little space to open the index.
    #[error("the disk {disk} is full: its index cannot be opened; free some space and start again")]
    Full {
        /// Name of the disk, usually the path of its directory.
        disk: String,
    },
    /// The index is damaged, and there is too little space for a copy of its intact rows.
    #[error(
        "index.redb on the disk {disk} is damaged, and the disk has no space to repair it. No \
         data is lost. Free {needed_mib} MiB and start again. If you cannot, delete that file: \
         the next start then reads all data on the disk to rebuild it"
    )]
    NoSpaceToSalvage {
        /// Name of the disk, usually the path of its directory.
        disk: String,
        /// The size of the index in MiB.
        needed_mib: u64,
    },
    /// The index could not be opened, read or written.
    #[error("the index of the disk {disk} failed: {reason}")]
    Index {
        /// Name of the disk, usually the path of its directory.
        disk: String,
        /// The error message of redb or of the disk.
        reason: String,
    },
}

/// Why a block operation failed.
#[derive(Debug, thiserror::Error)]
pub enum BlockError {
    /// The disk is out of service.
    #[error("the disk that holds container {0} is out of service")]
    DiskFailed(ContainerId),
    /// The disk has no free space beyond its reserve.
    #[error("the disk is full")]
    DiskFull,
    /// The disk is out of service, so it cannot accept a new replica.
    #[error("the disk of this datanode is out of service")]
    NoDisk,
    /// An I/O error, which takes the disk out of service.
    #[error("disk I/O failed")]
    Io(#[source] io::Error),
    /// The process can open no more files or has no memory left. Nothing is wrong with the disk.
    #[error("this datanode is short of open files or memory: try again")]
    Short(#[source] io::Error),
    /// The disk cannot read the stored bytes.
    #[error("stored bytes cannot be read")]
    Unreadable,
    /// The index failed.
    #[error("the block index failed: {0}")]
    Index(String),
    /// The stored block is damaged.
    #[error("block {0} is damaged: {1}")]
    Corrupt(BlockId, &'static str),
    /// The replica is damaged, but the damage cannot be attributed to one block.
    #[error("the replica of container {0} is damaged: {1}")]
    Damaged(ContainerId, &'static str),
    /// Too many replicas are being fetched concurrently.
    #[error("this datanode has reached its limit of concurrent copies: try again")]
    Overloaded,
    /// The chunk with this number was corrupted in transit.
    #[error("chunk {0} arrived damaged")]
    ArrivedDamaged(u64),
    /// The block is not here.
    #[error("block {0} is not here")]
    NoBlock(BlockId),
    /// The container is not here.
    #[error("container {0} is not here")]
    NoContainer(ContainerId),
    /// The container accepts no blocks, or rejects this one.
    #[error("container {0} rejected the block: {1}")]
    Refused(ContainerId, &'static str),
    /// Another write of the same block is in progress.
    #[error("block {0} is being written")]
    Busy(BlockId),
    /// The request contradicts itself or its data.
    #[error("{0}")]
    Invalid(&'static str),
    /// The token does not permit the operation.
    #[error("{0}")]
    Denied(TokenError),
    /// The datanode has no token keys yet, because it is not registered with SCM.
    #[error("this datanode has not received its token keys yet")]
    NoKeys,
    /// The datanode is shutting down.
    #[error("this datanode is shutting down")]
    Stopping,
    /// The stream of the sender broke.
    #[error("{0}")]
    Stream(Failure),
}

impl BlockError {
    /// Returns the status that tells the caller how to react.
    pub fn status(&self) -> Status {
        match self {
            Self::DiskFailed(_) | Self::NoDisk | Self::Io(_) | Self::Index(_) => Status::Internal,
            Self::DiskFull => Status::DiskFull,
            Self::Corrupt(..) | Self::Damaged(..) | Self::ArrivedDamaged(_) | Self::Unreadable => {
                Status::Corrupt
            }
            Self::NoBlock(_) | Self::NoContainer(_) => Status::NotFound,
            Self::Refused(..) => Status::Refused,
            Self::Busy(_) | Self::Stopping | Self::Overloaded => Status::Retry,
            // Never `Retry`: the writer would treat this datanode as failed and have its replicas
            // excluded.
            Self::NoKeys | Self::Short(_) => Status::NotReady,
            Self::Invalid(_) => Status::Invalid,
            Self::Denied(_) => Status::Denied,
            Self::Stream(failure) => failure.status,
        }
    }

    /// Classifies an I/O error as a full disk, a lack of file descriptors or memory, or a disk
    /// failure.
    pub fn from_io(error: io::Error) -> Self {
        if platform::disk::is_full(&error) {
            Self::DiskFull
        } else if is_process_error(&error) {
            Self::Short(error)
        } else {
            Self::Io(error)
        }
    }
}

impl From<BlockError> for Failure {
    fn from(error: BlockError) -> Self {
        match error {
            BlockError::Stream(failure) => failure,
            error => Failure::new(error.status(), error.to_string()),
        }
    }
}
