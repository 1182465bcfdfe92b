//! The crate's errors: why a datanode cannot open its disk, and why a block cannot be written,
//! read or deleted.
//!
//! Callers outside get a [`wire::status::Failure`]: what to do, and a message without paths or
//! internals.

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
        /// The disk.
        disk: String,
        /// Why.
        #[source]
        source: io::Error,
    },
    /// Another process holds the lock.
    #[error(
        "the disk {disk} is in use by another process: stop it first, or choose another directory"
    )]
    Locked {
        /// The disk.
        disk: String,
    },
    /// The identity file is damaged.
    #[error(
        "the identity file of the disk {disk} is damaged: restore it from a backup, or empty the \
         directory to reformat it (its blocks are then repaired from other replicas, if there are \
         any)"
    )]
    IdentityDamaged {
        /// The disk.
        disk: String,
    },
    /// The disk has a format version that this program does not know.
    #[error(
        "the disk {disk} has format version {version}, but this binary supports {known}: start a \
         newer version"
    )]
    UnknownVersion {
        /// The disk.
        disk: String,
        /// The version on the disk.
        version: u32,
        /// The version this program knows.
        known: u32,
    },
    /// The disk belongs to another cluster.
    #[error(
        "the disk {disk} belongs to cluster {found}, not {expected}: specify the right directory, \
         or empty it if its data is no longer needed"
    )]
    WrongCluster {
        /// The disk.
        disk: String,
        /// The cluster on the disk.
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
        /// The disk.
        disk: String,
    },
    /// There is too little space to open the index.
    #[error("the disk {disk} is full: its index cannot be opened; free some space and start again")]
    Full {
        /// The disk.
        disk: String,
    },
    /// The index is damaged, and there is too little space for a copy of its intact rows.
    #[error(
        "index.redb on the disk {disk} is damaged, and the disk has no space to repair it. No \
         data is lost. Free {needed_mib} MiB and start again. If you cannot, delete that file: \
         the next start then reads all data on the disk to rebuild it"
    )]
    NoSpaceToSalvage {
        /// The disk.
        disk: String,
        /// The size of the index in MiB.
        needed_mib: u64,
    },
    /// The index failed.
    #[error("the index of the disk {disk} failed: {reason}")]
    Index {
        /// The disk.
        disk: String,
        /// What redb said.
        reason: String,
    },
}

/// Why a block operation was not done.
#[derive(Debug, thiserror::Error)]
pub enum BlockError {
    /// The disk is out of service.
    #[error("the disk that holds container {0} is out of service")]
    DiskFailed(ContainerId),
    /// The disk has no free space beyond its reserve.
    #[error("the disk is full")]
    DiskFull,
    /// The disk is out of service, so it takes no new replica.
    #[error("the disk of this datanode is out of service")]
    NoDisk,
    /// An input or output error. The disk leaves service.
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
    /// The replica is damaged, but not in a block that could be named.
    #[error("the replica of container {0} is damaged: {1}")]
    Damaged(ContainerId, &'static str),
    /// Too many replicas are requested at once.
    #[error("this datanode has reached its limit of concurrent copies: try again")]
    Overloaded,
    /// A chunk was damaged on the way here.
    #[error("chunk {0} arrived damaged")]
    ArrivedDamaged(u64),
    /// The block is not here.
    #[error("block {0} is not here")]
    NoBlock(BlockId),
    /// The container is not here.
    #[error("container {0} is not here")]
    NoContainer(ContainerId),
    /// The container takes no blocks, or not this one.
    #[error("container {0} rejected the block: {1}")]
    Refused(ContainerId, &'static str),
    /// Another write of the same block is under way.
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
    /// Returns what the caller should do.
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

    /// Converts an error of the disk. A full disk and a process that lacks files or memory are told
    /// from failures.
    pub fn from_io(error: io::Error) -> Self {
        if is_full(&error) {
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

/// Returns whether the error means that there is no space, also because of a quota.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
