//! `ferrozone sh key`: works with the keys of buckets that S3 sees, through S3 and as the root
//! user.
//!
//! A file is sent in one PUT. A fetched key appears as a complete file or not at all
//! (`atomic_file`).
//!
//! Not here: multipart (use an S3 client for files over 5 GiB), other users, versions (`versions`).

mod versions;

use std::io::Write;
use std::path::{Path, PathBuf};

use admin_api::Refusal;
use anyhow::{Context, bail};
use clap::Subcommand;
use futures_util::TryStreamExt;
use jiff::Timestamp;
use s3_client::{ListRequest, Payload, S3Client};
use serde_json::json;
use tokio_util::io::ReaderStream;
use wire::names::S3_VOLUME;

use self::versions::{KeySelectorArgs, RestorePoint};
use super::parts;
use crate::atomic_file::AtomicFile;
use crate::connection::ConnectionArgs;
use crate::s3::write_out;
use crate::show::{fields, size, table};

/// Maximum size of one PUT in S3.
const PUT_BYTES_MAX: u64 = 5 << 30;

#[derive(Debug, Subcommand)]
pub(super) enum KeyCommand {
    /// List the keys of a bucket.
    #[command(visible_alias = "ls")]
    List {
        /// /s3v/BUCKET
        bucket: String,
        /// Only keys that begin with this.
        #[arg(long, default_value = "")]
        prefix: String,
        /// Only keys after this one.
        #[arg(long)]
        after: Option<String>,
        /// Maximum number of keys to show.
        #[arg(long, default_value_t = 100)]
        max: u32,
    },
    /// Show a key's size, ETag, time and type.
    Info {
        /// /s3v/BUCKET/KEY
        key: String,
    },
    /// Store a file as a key.
    Put {
        /// /s3v/BUCKET/KEY
        key: String,
        /// File to store.
        file: PathBuf,
    },
    /// Store a key as a file.
    Get {
        /// /s3v/BUCKET/KEY
        key: String,
        /// File to create. It must not exist.
        file: PathBuf,
    },
    /// Print a key.
    Cat {
        /// /s3v/BUCKET/KEY
        key: String,
    },
    /// Delete a key.
    Delete {
        /// /s3v/BUCKET/KEY
        key: String,
    },
    /// Show the versions of a key, or of all keys with a prefix.
    Versions {
        #[command(flatten)]
        place: KeySelectorArgs,
        /// Maximum number of versions to show.
        #[arg(long, default_value_t = 100)]
        max: usize,
    },
    /// Restore a deleted key, or all deleted keys with a prefix.
    ///
    /// Each gets its newest version again. This copies no data and deletes nothing. A key whose
    /// versions were all deleted for good cannot come back.
    Undelete {
        #[command(flatten)]
        place: KeySelectorArgs,
        /// Only say what would be done.
        #[arg(long)]
        dry_run: bool,
    },
    /// Make a key, or all keys with a prefix, what they were at a time.
    ///
    /// Keys that were changed or deleted since then get the version of that time again, and keys
    /// that did not exist are deleted. This copies no data, and all versions are kept, so another
    /// restore can undo it. A version that was deleted for good cannot come back: the key gets the
    /// next older one, or is deleted if there is none.
    Restore {
        #[command(flatten)]
        place: KeySelectorArgs,
        /// The time with its offset, as 2026-12-01T10:00Z or 2026-12-01T11:00:30+01:00.
        #[arg(long, value_name = "TIME")]
        at: Timestamp,
        /// Only say what would be done.
        #[arg(long)]
        dry_run: bool,
    },
}

pub(super) async fn run(connection: &ConnectionArgs, command: KeyCommand) -> anyhow::Result<()> {
    let client = connection.s3_client(None)?;
    let is_json = connection.json;

    match command {
        KeyCommand::List { bucket, prefix, after, max } => {
            let bucket = parse_s3_bucket(parts(&bucket)?)?;
            list(&client, is_json, &bucket, prefix, after, max).await
        }
        KeyCommand::Info { key } => {
            let (bucket, key) = parse_s3_key(&key)?;
            let head = client.head_object(&bucket, &key).await.map_err(to_refusal)?;
            let header = |name: &str| {
                head.headers
                    .get(name)
                    .and_then(|value| value.to_str().ok())
                    .unwrap_or_default()
                    .to_owned()
            };
            let length = head.length().unwrap_or(0);
            let etag = head.etag().unwrap_or_default().to_owned();
            let (modified, content_type) = (header("last-modified"), header("content-type"));

            if is_json {
                return print_json(&json!({
                    "key": key, "size_bytes": length, "etag": etag, "last_modified": modified,
                    "content_type": content_type,
                }));
            }
            let text = fields(&[
                ("key", format!("/{S3_VOLUME}/{bucket}/{key}")),
                ("size", size(length)),
                ("etag", etag),
                ("modified", modified),
                ("type", content_type),
            ]);
            print(text.as_bytes())
        }
        KeyCommand::Put { key, file } => {
            let (bucket, key) = parse_s3_key(&key)?;
            put(&client, &bucket, &key, &file).await
        }
        KeyCommand::Get { key, file } => {
            let (bucket, key) = parse_s3_key(&key)?;
            get(&client, &bucket, &key, &file).await
        }
        KeyCommand::Cat { key } => {
            let (bucket, key) = parse_s3_key(&key)?;
            let mut object = client.get_object(&bucket, &key).await.map_err(to_refusal)?;
            while let Some(chunk) = object.chunk().await.map_err(to_refusal)? {
                write_out(&chunk)?;
            }
            Ok(())
        }
        KeyCommand::Delete { key } => {
            let (bucket, key) = parse_s3_key(&key)?;
            client.delete_object(&bucket, &key).await.map_err(to_refusal).map(drop)
        }
        KeyCommand::Versions { place, max } => versions::list(&client, is_json, &place, max).await,
        KeyCommand::Undelete { place, dry_run } => {
            versions::restore(&client, is_json, &place, RestorePoint::Undelete, dry_run).await
        }
        KeyCommand::Restore { place, at, dry_run } => {
            versions::restore(&client, is_json, &place, RestorePoint::At(at), dry_run).await
        }
    }
}

/// Turns an error of S3 into a refusal, so that exit codes are the same as for the admin API.
fn to_refusal(error: s3_client::Error) -> anyhow::Error {
    let Some(response) = error.s3() else { return anyhow::Error::new(error) };
    let code = match response.status.as_u16() {
        404 => "not_found",
        401 | 403 => "unauthenticated",
        409 | 412 => "conflict",
        503 => "unavailable",
        _ => "",
    };
    Refusal::new(code, error.to_string()).into()
}

fn parse_s3_bucket([volume, bucket]: [String; 2]) -> anyhow::Result<String> {
    if volume != S3_VOLUME {
        bail!(
            "keys are reached through S3, which sees volume {S3_VOLUME} alone: make \"ferrozone \
             sh bucket link /{volume}/{bucket} /{S3_VOLUME}/NAME\" first"
        );
    }
    Ok(bucket)
}

fn parse_s3_key(address: &str) -> anyhow::Result<(String, String)> {
    let [volume, bucket, key] = parts(address)?;
    Ok((parse_s3_bucket([volume, bucket])?, key))
}

async fn list(
    client: &S3Client,
    is_json: bool,
    bucket: &str,
    prefix: String,
    after: Option<String>,
    max: u32,
) -> anyhow::Result<()> {
    let request = ListRequest {
        prefix,
        start_after: after,
        max_keys: Some(max.min(1000)),
        ..ListRequest::default()
    };

    let mut pages = client.list_pages(bucket, request);
    let mut found = Vec::new();
    let mut is_truncated = false;
    while let Some(page) = pages.next().await.map_err(to_refusal)? {
        found.extend(page.objects);
        is_truncated = page.next_continuation_token.is_some() || found.len() > max as usize;
        if found.len() >= max as usize {
            break;
        }
    }
    found.truncate(max as usize);

    if is_json {
        let items: Vec<_> = found
            .iter()
            .map(|entry| {
                json!({
                    "key": entry.key, "size_bytes": entry.size_bytes, "etag": entry.etag,
                    "last_modified": entry.last_modified,
                })
            })
            .collect();
        return print_json(&json!({ "items": items, "is_truncated": is_truncated }));
    }

    let rows = found
        .iter()
        .map(|entry| vec![entry.key.clone(), size(entry.size_bytes), entry.last_modified.clone()]);
    let mut text = table(&["key", ">size", "modified"], rows);
    if let Some(last) = found.last().filter(|_| is_truncated) {
        text.push_str(&format!("There is more: --after {}\n", crate::show::printable(&last.key)));
    }
    print(text.as_bytes())
}

async fn put(client: &S3Client, bucket: &str, key: &str, file: &Path) -> anyhow::Result<()> {
    let opened =
        tokio::fs::File::open(file).await.with_context(|| format!("open {}", file.display()))?;
    let length =
        opened.metadata().await.with_context(|| format!("look at {}", file.display()))?.len();
    if length > PUT_BYTES_MAX {
        bail!(
            "{} is longer than {}: use an S3 client, which sends it in parts",
            file.display(),
            size(PUT_BYTES_MAX)
        );
    }

    let payload = Payload::stream(length, ReaderStream::new(opened).map_ok(Into::into));
    client.put_object(bucket, key, payload).await.map_err(to_refusal)?;
    Ok(())
}

async fn get(client: &S3Client, bucket: &str, key: &str, file: &Path) -> anyhow::Result<()> {
    // The usual mode of a new file, which the umask then restricts.
    let mut out = AtomicFile::begin(file, 0o666)?;
    let mut object = client.get_object(bucket, key).await.map_err(to_refusal)?;
    while let Some(chunk) = object.chunk().await.map_err(to_refusal)? {
        out.write(&chunk)?;
    }
    out.commit()
}

fn print_json(value: &serde_json::Value) -> anyhow::Result<()> {
    print(format!("{}\n", serde_json::to_string_pretty(value)?).as_bytes())
}

/// Prints to standard output. It is no failure if the reader has closed it (`| head`).
fn print(bytes: &[u8]) -> anyhow::Result<()> {
    match std::io::stdout().lock().write_all(bytes) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
            Err(error).context("print the answer")
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_other_volumes_are_refused_with_what_to_do() {
        assert_eq!(parse_s3_key("/s3v/b/a/b").unwrap(), ("b".to_owned(), "a/b".to_owned()));
        let error = parse_s3_key("/sales/q1/a").unwrap_err().to_string();
        assert!(error.contains("sh bucket link /sales/q1 /s3v/NAME"), "{error}");
    }
}
