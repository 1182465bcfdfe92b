//! What happens after a page of a state file was found damaged.
//!
//! | what is damaged | while the state is opened | while it is in use |
//! | --- | --- | --- |
//! | rows | it is opened | what needs a damaged row fails; a replica with peers is rebuilt |
//! | anything else | the start is refused | the process ends, and the next start is refused |
//!
//! A note makes the next start read the whole file. Without it, a page that only some requests need
//! would end the process again and again.
//!
//! The damage may be in a row's key. Then a lookup of the right key finds nothing, although the row
//! is there. So once there are damaged rows, a lookup that finds nothing also checks the
//! neighbouring rows (see `store`).

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use platform::disk::{DiskIo, OpenMode};
use platform::pages::DamagedPage;

use crate::error::{advice, advice_for_rows};

/// The note that the state file has been damaged.
const STATE_DAMAGED: &str = "state.damaged";

/// Whether a state file is in use and whether it is damaged.
#[derive(Debug)]
pub(crate) struct StateHealth {
    group: String,
    disk: Arc<dyn DiskIo>,
    in_use: AtomicBool,
    has_damaged_rows: AtomicBool,
}

impl StateHealth {
    pub(crate) fn new(group: &str, disk: &Arc<dyn DiskIo>) -> Self {
        let (in_use, has_damaged_rows) = (AtomicBool::new(false), AtomicBool::new(false));
        StateHealth { group: group.to_owned(), disk: Arc::clone(disk), in_use, has_damaged_rows }
    }

    /// Returns whether damage was found during the last use of the state.
    pub(crate) fn was_damaged(disk: &dyn DiskIo) -> io::Result<bool> {
        Ok(disk.list()?.iter().any(|name| name == STATE_DAMAGED))
    }

    /// Notes that the state is open. From here on, damage can no longer refuse the start.
    pub(crate) fn begin_use(&self) {
        self.in_use.store(true, Ordering::Release);
    }

    /// Returns whether a row that is not found must be looked for twice.
    pub(crate) fn has_damaged_rows(&self) -> bool {
        self.has_damaged_rows.load(Ordering::Relaxed)
    }

    /// Forgets the damage if all rows were read and are right, or remembers it.
    pub(crate) fn settle(&self, are_rows_intact: bool) -> io::Result<()> {
        self.has_damaged_rows.store(!are_rows_intact, Ordering::Relaxed);
        if are_rows_intact {
            self.disk.remove(STATE_DAMAGED)?;
            self.disk.sync_names()?;
        }
        Ok(())
    }

    /// Reports a damaged leaf, whose rows are checked one by one.
    pub(super) fn found_damaged_rows(&self, damage: DamagedPage) {
        if !self.has_damaged_rows.swap(true, Ordering::Relaxed) {
            let dir = self.disk.name();
            tracing::error!(
                group = %self.group,
                "the state file in {dir} is damaged: {damage}. What needs a damaged row fails, \
                 all other answers are right. {}",
                advice_for_rows()
            );
            self.note();
        }
    }

    /// Reports other damage. Ends the process if the state is in use.
    pub(super) fn found_damage(&self, damage: DamagedPage) {
        if !self.in_use.load(Ordering::Acquire) {
            return;
        }
        let dir = self.disk.name();
        tracing::error!(
            group = %self.group,
            "the state file in {dir} is damaged: {damage}. No wrong answer was given, and the \
             process ends. {}",
            advice(Path::new(&dir))
        );
        self.note();
        platform::abort::abort(&format!("{}: {damage}", self.group));
    }

    fn note(&self) {
        let noted =
            self.disk.open(STATE_DAMAGED, OpenMode::Either).and_then(|_| self.disk.sync_names());
        if let Err(error) = noted {
            tracing::error!(
                group = %self.group,
                %error,
                "cannot note that the state file is damaged"
            );
        }
    }
}
