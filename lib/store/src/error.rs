//! The store's errors: of rows, of the state file as a whole, and of snapshots.

use std::io;
use std::path::PathBuf;

use platform::database::pages::DamagedPage;
use platform::disk::DiskIo;
use wire::status::Status;

use crate::space::is_full;

/// Reading or writing rows failed.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The row's checksum does not fit its bytes. A sole voter without a backup fails
    /// what needs this row and goes on; a replica with peers stops and is replaced.
    #[error("row {} of table {table} is corrupt", hex_of(row_key))]
    Corrupt {
        /// The table's name.
        table: &'static str,
        /// The row's key.
        row_key: Vec<u8>,
    },
    /// The state file failed. Nothing more may be written through this handle: the process aborts
    /// and replays.
    #[error("the state file failed")]
    Redb(#[source] Box<redb::Error>),
    /// The replica has stopped and closed its state file. Calls and workers that outlast it get
    /// this error, which is no fault.
    #[error("the replica has stopped")]
    Closed,
    /// The log has a command or a feature level that this program does not know. The replica stops,
    /// and nothing is changed.
    #[error(
        "entry {index} of the log needs a newer version of ferrozone: start this node with the \
         version that the others run"
    )]
    UnknownEntry {
        /// The entry's index.
        index: u64,
    },
    /// The log has a command from before the baseline. The replica stops, and nothing is changed.
    #[error("entry {index} of the log was written by a version before 0.4.0. {UPGRADE_ADVICE}")]
    ObsoleteEntry {
        /// The entry's index.
        index: u64,
    },
}

impl StoreError {
    /// Returns what the caller of a service should do about this error.
    pub fn status(&self) -> Status {
        match self {
            Self::Corrupt { .. } => Status::Corrupt,
            // The disk may have failed, and then another voter soon leads. The call may have
            // committed a command before this read.
            Self::Redb(_) | Self::Closed => Status::Unknown,
            Self::UnknownEntry { .. } | Self::ObsoleteEntry { .. } => Status::Internal,
        }
    }

    /// Returns whether the state file found no space on its disk.
    pub fn is_full(&self) -> bool {
        let StoreError::Redb(cause) = self else { return false };
        matches!(&**cause, redb::Error::Io(cause) if is_full(cause))
    }

    /// Returns the damaged page of the state file, if that is the error.
    pub fn damaged_page(&self) -> Option<DamagedPage> {
        let StoreError::Redb(cause) = self else { return None };
        if let redb::Error::Io(cause) = &**cause { DamagedPage::behind(cause) } else { None }
    }
}

impl<E: Into<redb::Error>> From<E> for StoreError {
    fn from(error: E) -> Self {
        match error.into() {
            redb::Error::DatabaseClosed => StoreError::Closed,
            error => StoreError::Redb(Box::new(error)),
        }
    }
}

/// A state file could not be created or opened. The text says what the operator can do.
#[derive(Debug, thiserror::Error)]
pub enum StateFileError {
    /// The directory belongs to another cluster or replica.
    #[error(
        "{} belongs to {found}, not to {expected}: this is a wrong or copied directory",
        dir.display()
    )]
    Foreign {
        /// The group's directory.
        dir: PathBuf,
        /// Cluster and replica in the identity file.
        found: String,
        /// Cluster and replica that were to be opened.
        expected: String,
    },
    /// A file was written by another version of the program.
    #[error(
        "{} has format {found}, but this version supports {known}: use the version that wrote it",
        path.display()
    )]
    Format {
        /// The file.
        path: PathBuf,
        /// The version found.
        found: u32,
        /// The version this program writes.
        known: u32,
    },
    /// The state has rows, or the log has unapplied commands, from before the baseline.
    #[error(
        "{} was written by a version before 0.4.0, which this version cannot read. No data was \
         changed. {UPGRADE_ADVICE}",
        dir.display()
    )]
    TooOld {
        /// The replica's directory.
        dir: PathBuf,
    },
    /// The state has tables that this program does not know.
    #[error(
        "{} has tables {found:?}, and this version does not know all of them: use the version \
         that wrote it",
        path.display()
    )]
    Tables {
        /// The state file.
        path: PathBuf,
        /// Its tables.
        found: Vec<String>,
    },
    /// A file is damaged or contradicts another one.
    #[error("{} is damaged: {what}. {ADVICE}", path.display())]
    Damaged {
        /// The group's directory.
        dir: PathBuf,
        /// The file.
        path: PathBuf,
        /// What was found.
        what: String,
    },
    /// There is no space to replay or to start.
    #[error("the file system of {} is full: free some space and start again", dir.display())]
    Full {
        /// The group's directory.
        dir: PathBuf,
    },
    /// The operating system failed.
    #[error("cannot {action} {}", path.display())]
    Io {
        /// What was tried.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: std::io::Error,
    },
}

pub(crate) fn io_error(
    action: &'static str,
    disk: &dyn DiskIo,
    name: &str,
) -> impl FnOnce(io::Error) -> StateFileError + use<> {
    let dir = PathBuf::from(disk.name());
    let path = dir.join(name);
    move |source| {
        if is_full(&source) {
            return StateFileError::Full { dir };
        }
        StateFileError::Io { action, path, source }
    }
}

/// What to do about a store from before the baseline.
pub const UPGRADE_ADVICE: &str = "Start version 0.4.0 (commit 58d8df6c) once on all nodes of the \
    store, wait until it is ready, and then start this version";

/// What to do about damaged rows in a state that is in use.
pub(crate) const ADVICE_FOR_ROWS: &str = "If it has peers, it is replaced. Otherwise `ferrozone \
    admin damage` lists the keys that cannot be read, and `ferrozone admin delete-damaged` \
    deletes one. To roll back to a backup instead, see docs/recovery.md";

/// What to do about a replica that cannot be opened.
pub const ADVICE: &str = "If a majority of the other replicas works, it is replaced. Otherwise `ferrozone recover` \
     shows what can be restored (docs/recovery.md)";

/// A snapshot could not be made, sent or taken in.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The stream is not what was sent, or ends early. Nothing of it is kept. It may be sent again.
    #[error("the snapshot is damaged: {0}")]
    Damaged(String),
    /// Another version of the program made it.
    #[error("the snapshot has format {found}, but this version supports {known}")]
    Format {
        /// The version found.
        found: u32,
        /// The version this program knows.
        known: u32,
    },
    /// It is below the baseline.
    #[error(
        "it holds metadata in the format of a version before 0.4.0. Restore it with version 0.4.0 \
         (commit 58d8df6c), and start that version once"
    )]
    TooOld,
    /// It belongs to another cluster.
    #[error("the snapshot is of cluster {found}")]
    Foreign {
        /// The cluster that it belongs to.
        found: uuid::Uuid,
    },
    /// It holds tables this program does not know.
    #[error("the snapshot has tables {found:?}, which this version does not know")]
    Tables {
        /// Its tables.
        found: Vec<String>,
    },
    /// Another snapshot is being received.
    #[error("another snapshot is being received")]
    Busy,
    /// Commands wrote so much while the state was read that the reading was given up, to free the
    /// pages that it kept.
    #[error(
        "reading {} was cancelled, because concurrent changes used {} MiB, more than is free on \
         its disk: free space there, or try again when there are fewer writes",
        path.display(),
        held >> 20
    )]
    OutOfSpace {
        /// The state file.
        path: PathBuf,
        /// Bytes that were written since the reading began.
        held: u64,
    },
    /// The receiver's disk has no space for the new state.
    #[error("the disk has too little free space for {}", path.display())]
    ReceiverFull {
        /// The new state file.
        path: PathBuf,
    },
    /// The reader of the stream has stopped taking it.
    #[error("the receiver made no progress for a minute")]
    ReaderStalled,
    /// A step of the reading panicked, or its runtime has ended.
    #[error("a read has died")]
    Died,
    /// A page of the state that is being read is damaged or unreadable.
    #[error("{} is damaged: {what}", path.display())]
    DamagedPage {
        /// The group's directory.
        dir: PathBuf,
        /// The state file.
        path: PathBuf,
        /// What was found.
        what: String,
    },
    /// A row of the state that is being read does not fit its checksum.
    #[error("{} is damaged: {row}", path.display())]
    DamagedRow {
        /// The state file.
        path: PathBuf,
        /// The row, as a [`StoreError::Corrupt`].
        row: StoreError,
    },
    /// The rows do not give the hash that is stored with them. This database is wrong and must not
    /// spread.
    #[error("the rows of this replica do not match their hash")]
    HashMismatch,
    /// A row cannot be read or written.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The new file cannot be made or put in its place.
    #[error(transparent)]
    File(#[from] StateFileError),
}

impl SnapshotError {
    /// Returns whether the state that was being read is damaged.
    pub(crate) fn is_state_damaged(&self) -> bool {
        match self {
            Self::HashMismatch | Self::DamagedPage { .. } | Self::DamagedRow { .. } => true,
            Self::Store(error) => {
                matches!(error, StoreError::Corrupt { .. }) || error.damaged_page().is_some()
            }
            _ => false,
        }
    }
}

/// Returns a row key in hexadecimal, because row keys may hold any bytes.
pub fn hex_of(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
