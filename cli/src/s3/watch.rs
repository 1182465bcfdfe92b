//! `ferrozone watch`: prints the changes of a bucket as they happen.
//!
//! Invariant: a cursor is saved only after all changes before it were printed. So a watch that
//! continues misses nothing, or it ends with an error.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use s3_client::Error;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::address::S3Address;
use crate::atomic_file::AtomicFile;
use crate::connection::ConnectionArgs;
use crate::output::{self, write_out};
use crate::show::{printable, size};

const EXAMPLES: &str = "\
Examples:
  ferrozone watch s3://photos/uploads/
  ferrozone watch s3://photos --cursor-file photos.cursor --json | ./make-thumbnails
  ferrozone watch s3://photos --cursor-file photos.cursor --once     # for cron

The server keeps changes for a day, as long as the bucket is watched at least once a day. If changes
since the cursor are gone, the command fails with ExpiredCursor. A cursor works only for the user and
the prefix that it was made for.";

/// The pause before a server that did not answer is asked again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How often the cursor is saved while nothing is printed. It differs in each answer.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);

/// Arguments of `ferrozone watch`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct WatchArgs {
    /// s3://BUCKET or s3://BUCKET/PREFIX
    place: S3Address,
    /// Resume from this cursor, which --json prints with each change [default: now].
    #[arg(long, conflicts_with = "cursor_file")]
    cursor: Option<String>,
    /// Resume from the cursor in this file, and keep the file up to date.
    #[arg(long, value_name = "FILE")]
    cursor_file: Option<PathBuf>,
    /// Exit when there are no more pending changes.
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    server: ConnectionArgs,
}

#[derive(Deserialize)]
struct ChangePage {
    changes: Vec<WatchedChange>,
    cursor: String,
    is_truncated: bool,
}

#[derive(Serialize, Deserialize)]
struct WatchedChange {
    event: String,
    key: String,
    version_id: Option<String>,
    size_bytes: Option<u64>,
    etag: Option<String>,
    time: String,
    /// The cursor that follows this change.
    cursor: String,
}

/// Prints changes until it is interrupted.
pub(crate) async fn watch(args: WatchArgs) -> anyhow::Result<ExitCode> {
    let (client, S3Address { bucket, key }) = (args.server.s3_client()?, &args.place);
    let mut cursor = match &args.cursor_file {
        Some(file) => read_cursor(file)?,
        None => args.cursor.clone(),
    };

    let read = async |cursor: Option<&str>| {
        let body = client.watch_changes(bucket, key, cursor).await;
        let body = body.with_context(|| format!("watch {}", args.place))?;
        serde_json::from_slice::<ChangePage>(&body).context("the server does not support watching")
    };

    let mut saved_at: Option<Instant> = None;
    let (mut has_begun, mut is_away) = (false, false);
    loop {
        let page = match read(cursor.as_deref()).await {
            Err(error)
                if has_begun && !args.once && error.downcast_ref().is_some_and(is_passing) =>
            {
                if !std::mem::replace(&mut is_away, true) {
                    eprintln!("ferrozone: {error:#}; the watch continues when the server responds");
                }
                tokio::time::sleep(RETRY_PAUSE).await;
                continue;
            }
            page => page?,
        };
        (has_begun, is_away) = (true, false);

        for change in &page.changes {
            let line = || {
                let (time, bytes) = (
                    crate::show::server_time(&change.time),
                    change.size_bytes.map(size).unwrap_or_default(),
                );
                format!(
                    "{time}  {:39}  {bytes:>10}  {}\n",
                    printable(&change.event),
                    printable(&change.key)
                )
            };
            write_out(output::format(args.server.json, change, line)?.as_bytes())?;
        }

        let is_last = args.once && !page.is_truncated;
        let is_due = is_last
            || !page.changes.is_empty()
            || saved_at.is_none_or(|at| at.elapsed() >= SAVE_INTERVAL);
        if let Some(file) = args.cursor_file.as_ref().filter(|_| is_due) {
            let mut saved = AtomicFile::begin_replacing(file, 0o666)?;
            saved.write(format!("{}\n", page.cursor).as_bytes())?;
            saved.commit()?;
            saved_at = Some(Instant::now());
        }
        if is_last {
            return Ok(ExitCode::SUCCESS);
        }
        cursor = Some(page.cursor);
    }
}

fn read_cursor(file: &Path) -> anyhow::Result<Option<String>> {
    match platform::user_file::read(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        text => {
            Ok(Some(text.with_context(|| format!("read {}", file.display()))?.trim().to_owned()))
        }
    }
}

/// Returns whether the server may answer later.
fn is_passing(error: &Error) -> bool {
    matches!(error, Error::Connect { .. } | Error::Transport(_) | Error::Timeout(_))
        || error.s3().is_some_and(|error| matches!(error.status.as_u16(), 500 | 502..=504))
}
