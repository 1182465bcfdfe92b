//! `ferrozone sync`: makes a folder or bucket like another one, by copying only what differs.
//!
//! A file is skipped only if it has the object's checksum, or an earlier run has proved that and
//! neither has changed since (`proofs`). Sizes and times prove nothing. If the server has no
//! checksum, the file is copied.
//!
//! Deletions come last, after a second comparison, and only if everything could be copied.
//! Otherwise a file that was renamed could be gone in its old location before it has arrived in the
//! new one.
//!
//! An interrupted run leaves the parts of long files that it transferred. The next run continues
//! them.

use std::cell::RefCell;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use admin_api::ErrorResponse;
use anyhow::{Context, bail};
use clap::Args;
use futures_util::stream::{self, Stream, StreamExt};
use glob::Pattern;
use s3_client::{ContentCheck, EtagCheck, ObjectEntry};
use serde::Serialize;
use sha2::{Digest, Sha256};

use super::compare::{FileOrObject, ItemPair, ItemPairs, Listing, SyncItem, files, keys, stored_s};
use super::exclude::Exclusions;
use super::file_state::FileState;
use super::proofs::Proofs;
use super::steps::{self, CopyStep, run_concurrently, shown};
use super::transfer::{TransferOptions, Transferred, Transfers, fetch};
use crate::address::{Address, S3Address, path_below};
use crate::atomic_file::read_all;
use crate::connection::ConnectionArgs;
use crate::output::print;
use crate::output::usage;
use crate::show::size;

const EXAMPLES: &str = "\
Examples:
  ferrozone sync photos s3://backup/photos               # copy what is new or has changed
  ferrozone sync s3://backup/photos photos               # and back
  ferrozone sync s3://photos s3://archive --delete --dry-run
  ferrozone sync site s3://www --exclude '*.tmp' --exclude .git

A file is copied if the target lacks it or has other content. Content is compared by checksum, and
files that were equal in an earlier run are read again only if they have changed. Tags, metadata and
older versions are not compared, as they are by \"ferrozone mirror\". An interrupted run continues
when the same command is given again.";

const NO_S3: &str = "neither side is an S3 address (s3://BUCKET/FOLDER)";

/// Arguments of `ferrozone sync`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct SyncArgs {
    /// Folder, s3://BUCKET or s3://BUCKET/FOLDER
    source: Address,
    /// Folder, s3://BUCKET or s3://BUCKET/FOLDER
    target: Address,
    /// Delete files or objects that are not in the source. Nothing is deleted if a copy fails.
    #[arg(long)]
    delete: bool,
    /// List what would be copied and deleted, without changing anything.
    #[arg(long)]
    dry_run: bool,
    /// Exclude names that match a pattern, such as '*.tmp' or 'cache/*'. A * also matches slashes.
    /// A plain name, or one that ends with a slash, also matches folders at any depth. Can be
    /// repeated.
    #[arg(long, value_name = "PATTERN")]
    exclude: Vec<Pattern>,
    /// Read all files of equal size, even if they have not changed since the last run.
    #[arg(long)]
    checksum: bool,
    #[command(flatten)]
    server: ConnectionArgs,
}

/// One of the two locations.
#[derive(Debug)]
enum SyncLocation {
    Folder(PathBuf),
    /// A bucket, or a prefix that ends with a slash.
    Keys(S3Address),
}

/// What a run did, or would do.
#[derive(Debug, Default, Serialize)]
struct SyncReport {
    dry_run: bool,
    copied: u64,
    copied_bytes: u64,
    deleted: u64,
    unchanged: u64,
    /// Files and objects that only the target has.
    only_in_target: u64,
    failed: u64,
}

struct Synchronizer<'a> {
    args: &'a SyncArgs,
    transfers: &'a Transfers,
    source: SyncLocation,
    target: SyncLocation,
    exclusions: Exclusions,
    proofs: Proofs,
    report: RefCell<SyncReport>,
}

pub(super) async fn run(args: SyncArgs) -> anyhow::Result<ExitCode> {
    let (source, target) = (SyncLocation::of(&args.source)?, SyncLocation::of(&args.target)?);
    match (&source, &target) {
        (SyncLocation::Folder(_), SyncLocation::Folder(_)) => return Err(usage(NO_S3)),
        (SyncLocation::Keys(from), SyncLocation::Keys(to))
            if from.bucket == to.bucket
                && (from.key.starts_with(&to.key) || to.key.starts_with(&from.key)) =>
        {
            let advice = "the source and the target must not contain each other";
            return Err(usage(format!("{from} and {to} overlap: {advice}")));
        }
        _ => {}
    }

    steps::run(&args.server, TransferOptions::resumable(), async |transfers| {
        let report = RefCell::new(SyncReport { dry_run: args.dry_run, ..SyncReport::default() });
        let proofs = match (&source, &target) {
            (SyncLocation::Folder(folder), SyncLocation::Keys(keys))
            | (SyncLocation::Keys(keys), SyncLocation::Folder(folder)) => {
                Proofs::load(folder, keys, args.dry_run)
            }
            _ => Proofs::default(),
        };
        let exclusions = Exclusions::new(&args.exclude);
        Synchronizer { args: &args, transfers, source, target, exclusions, proofs, report }
            .run()
            .await
    })
    .await
}

impl SyncLocation {
    fn of(address: &Address) -> anyhow::Result<Self> {
        Ok(match address {
            Address::Path(folder) => Self::Folder(folder.clone()),
            Address::S3(location) => {
                Self::Keys(S3Address::new(&location.bucket, &location.folder()))
            }
            Address::Standard => return Err(usage("- cannot be synchronized: specify a folder")),
        })
    }
}

impl Synchronizer<'_> {
    async fn run(&self) -> anyhow::Result<ExitCode> {
        let bar = &self.transfers.bar;
        let pairs = steps::begin_listing(self.pairs()?).await?;
        let copied = run_concurrently(pairs, bar, async |pair| self.reconcile(pair).await).await;

        // Delete only if everything was copied.
        let mut refusal = None;
        if let Ok(failed) = copied {
            self.report.borrow_mut().failed = failed;
            if failed == 0 {
                self.proofs.complete();
            }
            refusal = self.refusal();
            let is_surplus = self.report.borrow().only_in_target > 0;
            if self.args.delete && is_surplus && refusal.is_none() {
                let failed =
                    run_concurrently(self.surplus()?, bar, async |item| self.delete(item).await)
                        .await?;
                self.report.borrow_mut().failed = failed;
            }
        }

        let report = self.report.borrow();
        let text = if self.args.server.json {
            serde_json::to_string(&*report)? + "\n"
        } else {
            report.text()
        };
        bar.suspend(|| print(&text))?;

        copied?;
        match refusal.filter(|_| self.args.delete && report.only_in_target > 0) {
            Some(refusal) if report.failed > 0 => bail!("nothing was deleted, because {refusal}"),
            Some(refusal) => {
                Err(ErrorResponse::conflict(format!("nothing was deleted, because {refusal}"))
                    .into())
            }
            None if report.failed > 0 => Ok(ExitCode::FAILURE),
            None => Ok(ExitCode::SUCCESS),
        }
    }

    /// Returns why nothing may be deleted.
    fn refusal(&self) -> Option<&'static str> {
        let report = self.report.borrow();
        if report.failed > 0 {
            return Some("not everything could be copied");
        }
        let is_empty = report.copied + report.unchanged == 0 && report.only_in_target > 0;
        is_empty
            .then_some("the source is empty; to empty the target, use \"ferrozone rm --recursive\"")
    }

    /// Compares the two locations.
    fn pairs(&self) -> anyhow::Result<impl Stream<Item = anyhow::Result<ItemPair>>> {
        let pairs = ItemPairs::new(self.listing(&self.source)?, self.listing(&self.target)?);
        let pairs =
            stream::unfold(pairs, async |mut pairs| pairs.next().await.map(|pair| (pair, pairs)));

        // The target folder's own key is compared with the source's, but is never surplus.
        let is_own_key = |pair: &ItemPair| {
            pair.source.is_none() && pair.target.as_ref().is_some_and(|it| it.name.is_empty())
        };
        Ok(pairs.filter(move |pair| std::future::ready(!pair.as_ref().is_ok_and(is_own_key))))
    }

    /// Lists what is in one of the two locations and is not excluded.
    fn listing<'b>(&'b self, location: &'b SyncLocation) -> anyhow::Result<Listing<'b>> {
        let both_keys =
            matches!((&self.source, &self.target), (SyncLocation::Keys(_), SyncLocation::Keys(_)));
        let is_source = std::ptr::eq(location, &self.source);
        Ok(match location {
            SyncLocation::Keys(location) => {
                keys(&self.transfers.client, location, &self.exclusions, both_keys, is_source)
            }
            // A new folder is made with its first file.
            SyncLocation::Folder(folder) if !is_source && !folder.exists() => {
                stream::empty().boxed()
            }
            SyncLocation::Folder(folder) => files(folder, &self.exclusions)?,
        })
    }

    /// Compares the two locations again and returns what only the target has. Ends at the first
    /// error.
    fn surplus(&self) -> anyhow::Result<impl Stream<Item = anyhow::Result<SyncItem>>> {
        let until_error = |was_error: &mut bool, pair: anyhow::Result<ItemPair>| {
            let is_over = std::mem::replace(was_error, pair.is_err());
            std::future::ready((!is_over).then_some(pair))
        };
        Ok(self.pairs()?.scan(false, until_error).filter_map(async |pair| match pair {
            Ok(ItemPair { source: None, target }) => target.map(Ok),
            Ok(_) => None,
            Err(error) => Some(Err(error)),
        }))
    }

    /// Copies the source of a pair, unless the target is the same. Returns the line that reports
    /// it.
    async fn reconcile(&self, pair: ItemPair) -> anyhow::Result<String> {
        let Some(source) = pair.source else {
            self.report.borrow_mut().only_in_target += 1;
            return Ok(String::new());
        };

        let step = self.step(&source)?;
        let is_same = match &pair.target {
            Some(target) if source.size() == target.size() => {
                self.is_same(&source, target)
                    .await
                    .with_context(|| format!("compare {}", step.shown(" with ")))?
            }
            _ => false,
        };

        let mut line = String::new();
        if !is_same {
            line = match self.args.dry_run {
                true => format!("would copy {}\n", step.shown(" to ")),
                false => {
                    if let Transferred { file: Some(state), etag: Some(etag) } =
                        step.transfer(self.transfers).await?
                    {
                        self.proofs.add(&source.name, state, &etag);
                    }
                    step.shown(" -> ") + "\n"
                }
            };
        }

        let mut report = self.report.borrow_mut();
        if is_same {
            report.unchanged += 1;
        } else {
            report.copied += 1;
            report.copied_bytes += source.size();
        }
        self.transfers
            .bar
            .set_message(format!("; {} copied, {} unchanged", report.copied, report.unchanged));
        Ok(if self.args.server.json { String::new() } else { line })
    }

    fn step(&self, source: &SyncItem) -> anyhow::Result<CopyStep> {
        let below =
            |to: &S3Address| S3Address::new(&to.bucket, &format!("{}{}", to.key, source.name));
        Ok(match (&source.content, &self.target) {
            (FileOrObject::File(file, _), SyncLocation::Keys(to)) => {
                CopyStep::Upload { file: file.clone(), to: below(to) }
            }
            (FileOrObject::Object(from, _), SyncLocation::Keys(to)) => {
                CopyStep::Within { from: from.clone(), to: below(to) }
            }
            (FileOrObject::Object(from, _), SyncLocation::Folder(folder)) => {
                let file =
                    path_below(folder, &source.name).with_context(|| format!("fetch {from}"))?;
                CopyStep::Download { from: from.clone(), file, folder: Some(folder.clone()) }
            }
            (FileOrObject::File(..), SyncLocation::Folder(_)) => bail!(NO_S3),
        })
    }

    /// Returns whether a file or object has the content of another one of the same size.
    async fn is_same(&self, source: &SyncItem, target: &SyncItem) -> anyhow::Result<bool> {
        let (path, file, address, object) = match (&source.content, &target.content) {
            (FileOrObject::File(path, file), FileOrObject::Object(address, object))
            | (FileOrObject::Object(address, object), FileOrObject::File(path, file)) => {
                (path, file, address, object)
            }
            (FileOrObject::Object(from, source), FileOrObject::Object(to, target)) => {
                return match is_same_by_listing(source, target) {
                    Some(is_same) => Ok(is_same),
                    None => self.is_same_object(from, to).await,
                };
            }
            (FileOrObject::File(..), FileOrObject::File(..)) => bail!(NO_S3),
        };

        let name = &source.name;
        if !self.args.checksum && self.proofs.confirm(name, FileState::of(file), &object.etag) {
            return Ok(true);
        }

        // The object may have been replaced since it was listed.
        let (check, etag) =
            match self.transfers.client.head_object(&address.bucket, &address.key).await {
                Ok(head) => (head.content_check(), head.etag().unwrap_or_default().to_owned()),
                // Some users may store objects but not read them.
                Err(error) if error.s3().is_some() => (None, object.etag.clone()),
                Err(error) => return Err(error.into()),
            };
        let equal = match (check, EtagCheck::of(&etag)) {
            (Some(check), _) => {
                compare(path, check, ContentCheck::update, ContentCheck::is_equal).await?
            }
            (None, Some(check)) => {
                compare(path, check, EtagCheck::update, EtagCheck::is_equal).await?
            }
            (None, None) => None,
        };
        equal.iter().for_each(|state| self.proofs.add(name, *state, &etag));
        Ok(equal.is_some())
    }

    /// Compares two objects by their stored checksums, or else by reading both.
    async fn is_same_object(&self, from: &S3Address, to: &S3Address) -> anyhow::Result<bool> {
        let client = &self.transfers.client;
        let (source, target) = tokio::try_join!(
            client.head_object(&from.bucket, &from.key),
            client.head_object(&to.bucket, &to.key)
        )?;
        let checks = source.content_check().zip(target.content_check());
        if let Some(is_same) = checks.and_then(|(source, target)| source.matches(&target)) {
            return Ok(is_same);
        }

        let hash = async |object| {
            let mut hash = Sha256::new();
            let update = |bytes: &[u8]| {
                hash.update(bytes);
                Ok(())
            };
            fetch(client, object, &s3_client::Revision::Current, update).await?;
            anyhow::Ok(hash.finalize())
        };
        Ok(hash(from).await? == hash(to).await?)
    }

    /// Deletes what only the target has. Returns the line that reports it.
    async fn delete(&self, item: SyncItem) -> anyhow::Result<String> {
        let name = match &item.content {
            FileOrObject::File(path, _) => shown(path),
            FileOrObject::Object(address, _) => address.to_string(),
        };

        if !self.args.dry_run {
            let deleted = match &item.content {
                FileOrObject::File(path, _) => std::fs::remove_file(path).map_err(Into::into),
                FileOrObject::Object(address, object) => {
                    self.transfers.delete(address, Some(&object.etag)).await
                }
            };
            deleted.with_context(|| format!("delete {name}"))?;
        }

        let mut report = self.report.borrow_mut();
        report.deleted += 1;
        report.only_in_target -= 1;
        let done = if self.args.dry_run { "would delete" } else { "deleted" };
        Ok(if self.args.server.json { String::new() } else { format!("{done} {name}\n") })
    }
}

impl SyncReport {
    fn text(&self) -> String {
        let Self { copied, deleted, unchanged, failed, .. } = self;
        let bytes = size(self.copied_bytes);
        let left = match self.only_in_target {
            0 => String::new(),
            left => format!(", {left} only in the target"),
        };

        match self.dry_run {
            true => format!(
                "Nothing was changed: {copied} to copy ({bytes}), {deleted} to delete, \
                 {unchanged} unchanged, {failed} failed{left}\n"
            ),
            false => format!(
                "{copied} copied ({bytes}), {deleted} deleted, {unchanged} unchanged, {failed} \
                 failed{left}\n"
            ),
        }
    }
}

/// Passes a file to a check. Returns the state of the file if it has passed, and has not changed
/// meanwhile.
async fn compare<C: Send + 'static>(
    path: &Path,
    mut check: C,
    update: fn(&mut C, &[u8]),
    is_equal: fn(C) -> bool,
) -> anyhow::Result<Option<FileState>> {
    let file = File::open(path)?;
    let state = FileState::settled(&file).await?;
    let read = move || {
        read_all(&file, |bytes| update(&mut check, bytes))?;
        Ok((is_equal(check) && state.holds_for(&file)?).then_some(state))
    };
    tokio::task::spawn_blocking(read).await?
}

/// Returns whether an object needs no copy onto another one of the same size, or `None` if the
/// listing cannot tell. The copy of an object that was sent in parts may have another entity tag.
fn is_same_by_listing(source: &ObjectEntry, target: &ObjectEntry) -> Option<bool> {
    let has_parts = source.etag.contains('-') || target.etag.contains('-');
    let may_be_copy = has_parts && stored_s(source) <= stored_s(target);
    let is_same = source.etag == target.etag;
    (is_same || !may_be_copy).then_some(is_same)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_never_proves_that_objects_are_the_same() {
        let object = |etag: &str, second: u32| ObjectEntry {
            key: String::new(),
            size_bytes: 1,
            etag: etag.to_owned(),
            last_modified: format!("2026-01-01T00:00:{second:02}.000Z"),
            renamed: None,
        };
        assert_eq!(is_same_by_listing(&object("a", 2), &object("a", 1)), Some(true));
        assert_eq!(is_same_by_listing(&object("a", 1), &object("b", 2)), Some(false));
        assert_eq!(is_same_by_listing(&object("a-2", 1), &object("b", 1)), None);
        assert_eq!(is_same_by_listing(&object("a-2", 2), &object("b", 1)), Some(false));
    }
}
