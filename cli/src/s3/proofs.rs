//! Remembers which files `sync` has found equal to their objects, so that it need not read them
//! again.
//!
//! A *proof* says that a file in one exact state had the content of an object with one ETag. It is
//! made only after the content was compared or transferred, and it no longer matches once either
//! side changes. The proofs of each pair of a folder and a prefix are one file in the user's cache
//! directory, at 16 bytes each. Losing that file only costs time.

use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};

use anyhow::Context;
use sha2::{Digest, Sha256};

use super::file_state::FileState;
use crate::address::S3Address;
use crate::atomic_file::AtomicFile;
use crate::connection::variables::user_directory;
use crate::output::warn;

type Proof = [u8; 16];

/// The proofs of one run. They are saved when it is dropped, so also after Ctrl-C.
#[derive(Default)]
pub(super) struct Proofs {
    /// `None` if they are not to be saved.
    file: Option<PathBuf>,
    /// Those of earlier runs, sorted.
    earlier: Vec<Proof>,
    current: RefCell<Vec<Proof>>,
    is_complete: Cell<bool>,
}

fn proof(name: &str, state: FileState, etag: &str) -> Proof {
    let hash = Sha256::digest(wire::message_pack::encode(&(name, state, etag.trim_matches('"'))));
    *hash.first_chunk().expect("a SHA-256 has 32 bytes")
}

impl Proofs {
    pub(super) fn load(folder: &Path, keys: &S3Address, is_dry_run: bool) -> Self {
        let folder = std::path::absolute(folder).unwrap_or_default();
        let pair = (PathBuf::from_iter(folder.components()), &keys.bucket, &keys.key);
        let name = hex::encode(&Sha256::digest(format!("{pair:?}"))[..16]);
        let file = user_directory("XDG_CACHE_HOME", ".cache").map(|it| it.join("sync").join(name));

        #[expect(clippy::disallowed_methods, reason = "only this program writes the file")]
        let bytes = file.as_ref().and_then(|file| std::fs::read(file).ok()).unwrap_or_default();
        let (earlier, file) = (bytes.as_chunks().0.to_vec(), file.filter(|_| !is_dry_run));
        Self { file, earlier, current: RefCell::default(), is_complete: Cell::default() }
    }

    /// Returns whether an earlier run has proved that a file is equal to an object.
    pub(super) fn confirm(&self, name: &str, state: FileState, etag: &str) -> bool {
        let proof = proof(name, state, etag);
        let is_known = self.earlier.binary_search(&proof).is_ok();
        self.current.borrow_mut().extend(is_known.then_some(proof));
        is_known
    }

    pub(super) fn add(&self, name: &str, state: FileState, etag: &str) {
        if !etag.is_empty() {
            self.current.borrow_mut().push(proof(name, state, etag));
        }
    }

    /// Declares that every file was seen, so that the unused proofs are dropped.
    pub(super) fn complete(&self) {
        self.is_complete.set(true);
    }

    fn save(&self) -> anyhow::Result<()> {
        let mut all = self.current.take();
        all.extend(self.earlier.iter().filter(|_| !self.is_complete.get()));
        all.sort_unstable();
        all.dedup();
        let Some(file) = self.file.as_ref().filter(|_| all != self.earlier) else { return Ok(()) };

        let directory = file.parent().context("the file is in no directory")?;
        std::fs::create_dir_all(directory)
            .with_context(|| format!("create {}", directory.display()))?;
        let mut out = AtomicFile::begin_replacing(file, 0o600)?;
        out.write(all.as_flattened())?;
        out.rename().map(drop)
    }
}

impl Drop for Proofs {
    fn drop(&mut self) {
        if let Err(error) = self.save() {
            warn(&format!(
                "the next sync will read the files again: {error:#}. Set XDG_CACHE_HOME"
            ));
        }
    }
}
