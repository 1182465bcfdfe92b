//! Copies and moves files and objects, several at once, and reports each.
//!
//! What fails is reported on standard error, and the rest goes on. If the disk is full or the
//! server cannot be reached, the command stops, because everything after it would fail too.

use std::fmt::Display;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::ExitCode;

use anyhow::{Context, ensure};
use futures_util::stream::{Stream, StreamExt};
use indicatif::{ProgressBar, ProgressStyle};

use super::file_state::FileState;
use super::transfer::{TransferOptions, Transferred, Transfers};
use crate::address::S3Address;
use crate::connection::ConnectionArgs;
use crate::output::{Exit, print, report};
use crate::show::printable;

/// Maximum number of files and objects handled at once.
const CONCURRENT_STEPS_MAX: usize = 8;

/// A file or object to copy, and its target.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum CopyStep {
    Upload {
        file: PathBuf,
        to: S3Address,
    },
    /// `folder` is the part of `file` that the user has named, unless that is all of it.
    Download {
        from: S3Address,
        file: PathBuf,
        folder: Option<PathBuf>,
    },
    Within {
        from: S3Address,
        to: S3Address,
    },
}

impl CopyStep {
    /// Copies the file or object and returns the line that reports it.
    pub(super) async fn copy(&self, transfers: &Transfers) -> anyhow::Result<String> {
        self.transfer(transfers).await?;
        Ok(self.shown(" -> ") + "\n")
    }

    /// Copies the file or object.
    pub(super) async fn transfer(&self, transfers: &Transfers) -> anyhow::Result<Transferred> {
        let copied = match self {
            Self::Upload { file, to } => transfers.upload(file, to).await,
            Self::Download { from, file, folder } => {
                transfers.download(from, file, folder.as_deref(), false).await
            }
            Self::Within { from, to } => {
                transfers.copy(from, to).await.map(|()| Transferred { file: None, etag: None })
            }
        };
        copied.with_context(|| format!("copy {}", self.shown(" to ")))
    }

    /// Renames the source, or else copies it and then deletes it if it has not changed since.
    pub(super) async fn move_to_target(&self, transfers: &Transfers) -> anyhow::Result<String> {
        const LEFT: &str = "it was copied, but not deleted";
        let moved = async {
            match self {
                Self::Upload { file, to } => {
                    let is_regular = file.metadata()?.is_file();
                    ensure!(is_regular, "it is not a regular file, so use \"ferrozone cp\"");
                    let sent = transfers.upload(file, to).await?.file;
                    let now = FileState::of(&file.metadata().context(LEFT)?);
                    ensure!(sent == Some(now), "{LEFT}, because it has changed since");
                    std::fs::remove_file(file).context(LEFT)
                }
                Self::Download { from, file, folder } => {
                    let etag = transfers.download(from, file, folder.as_deref(), true).await?.etag;
                    transfers.delete(from, etag.as_deref()).await.context(LEFT)
                }
                Self::Within { from, to } => {
                    if transfers.rename(from, to).await? {
                        return Ok(());
                    }
                    let etag = transfers.etag_of_movable(from, to).await?;
                    transfers.copy(from, to).await?;
                    transfers.delete(from, etag.as_deref()).await.context(LEFT)
                }
            }
        };

        moved.await.with_context(|| format!("move {}", self.shown(" to ")))?;
        Ok(self.shown(" -> ") + "\n")
    }

    pub(super) fn shown(&self, between: &str) -> String {
        let both = |from: &dyn Display, to: &dyn Display| format!("{from}{between}{to}");
        match self {
            Self::Upload { file, to } => both(&shown(file), to),
            Self::Download { from, file, .. } => both(from, &shown(file)),
            Self::Within { from, to } => both(from, to),
        }
    }
}

/// What users must know about a server that has rejected a conditional write.
pub(super) const UNCONDITIONAL: &str = "the server lacks conditional writes, so each object was \
    checked just before it was changed. A write of another client at that moment may have been lost";

/// Runs a command that copies. Ctrl-C stops it.
pub(super) async fn run(
    server: &ConnectionArgs,
    options: TransferOptions,
    command: impl AsyncFnOnce(&Transfers) -> anyhow::Result<ExitCode>,
) -> anyhow::Result<ExitCode> {
    let transfers = Transfers::new(server.s3_client()?, bar(), options);
    let outcome = tokio::select! {
        outcome = command(&transfers) => outcome,
        _ = tokio::signal::ctrl_c() => Ok(Exit::Interrupted.into()),
    };

    let synced = transfers.sync().await;
    transfers.bar.finish_and_clear();
    transfers.abort_unfinished().await;
    if transfers.client.lacks_conditions() {
        crate::output::warn(UNCONDITIONAL);
    }
    synced.and(outcome)
}

/// Returns the printable name of a file.
pub(super) fn shown(file: &Path) -> String {
    printable(&file.display().to_string())
}

/// Does something with each item, and prints the line that it returns. Returns how many failed.
pub(super) async fn run_concurrently<T>(
    items: impl Stream<Item = anyhow::Result<T>>,
    bar: &ProgressBar,
    act: impl AsyncFn(T) -> anyhow::Result<String>,
) -> anyhow::Result<u64> {
    let outcomes = items.map(async |item| act(item?).await).buffer_unordered(CONCURRENT_STEPS_MAX);
    let mut outcomes = pin!(outcomes);

    let mut failed = 0;
    while let Some(outcome) = outcomes.next().await {
        match outcome {
            Ok(line) if line.is_empty() => {}
            Ok(line) => bar.suspend(|| print(&line))?,
            Err(error) if is_fatal(&error) => return Err(error.context("stopped")),
            Err(error) => {
                bar.suspend(|| report(&error));
                failed += 1;
            }
        }
    }
    Ok(failed)
}

/// Waits for the first item. If the server refuses to list them at all, that is the error of the
/// command, and not that of one item.
pub(super) async fn begin_listing<T>(
    items: impl Stream<Item = anyhow::Result<T>>,
) -> anyhow::Result<impl Stream<Item = anyhow::Result<T>> + Unpin> {
    let mut items = Box::pin(items.peekable());
    let is_refusal =
        |item: &anyhow::Result<T>| item.as_ref().is_err_and(|error| error.is::<s3_client::Error>());
    items.as_mut().next_if(is_refusal).await.transpose()?;
    Ok(items)
}

/// Returns whether everything after this error would fail too.
pub(super) fn is_fatal(error: &anyhow::Error) -> bool {
    use io::ErrorKind::{QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    error.chain().any(|cause| {
        let is_disk = cause.downcast_ref::<io::Error>().is_some_and(|error| {
            matches!(error.kind(), StorageFull | QuotaExceeded | ReadOnlyFilesystem)
        });
        let is_server = cause.downcast_ref().is_some_and(|error: &s3_client::Error| {
            matches!(error, s3_client::Error::Connect { .. }) || error.is_throttling()
        });
        is_disk || is_server
    })
}

/// Returns a bar that shows the bytes copied and those known to come. It is hidden if there is no
/// terminal.
fn bar() -> ProgressBar {
    if !io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let style =
        "{bar:30} {binary_bytes} of {binary_total_bytes}, {binary_bytes_per_sec}, {eta} left{msg}";
    let bar = ProgressBar::new(0);
    bar.set_style(ProgressStyle::with_template(style).expect("the template is well-formed"));
    bar
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_what_would_repeat_stops_the_rest() {
        let run = async |kind: io::ErrorKind| {
            let items = futures_util::stream::iter((0..100).map(Ok));
            run_concurrently(items, &ProgressBar::hidden(), async |_: i32| {
                Err(io::Error::from(kind).into())
            })
            .await
        };
        assert_eq!(run(io::ErrorKind::PermissionDenied).await.unwrap(), 100);
        assert!(run(io::ErrorKind::StorageFull).await.is_err());
    }
}
