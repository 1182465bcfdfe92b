//! `ferrozone du`: says how much the objects in buckets and folders take, and how much their older
//! versions and snapshots do.
//!
//! The listing is sorted by keys, so a folder is complete, and its line is printed, when the
//! first key after it comes. Memory does not grow with the number of keys or folders.

use std::process::ExitCode;

use clap::Args;
use futures_util::stream::{self, StreamExt};
use indicatif::ProgressBar;
use s3_client::{S3Client, VersionEntry};
use serde::Serialize;
use serde_json::{Value, json};

use super::{ConnectionArgs, write_out};
use crate::address::S3Address;
use crate::output::report;
use crate::s3::sort::sorted;
use crate::show::{count, counter, size};
use crate::snapshot_client::{
    SnapshotClient, SnapshotListing, buckets_without_links, schedule_text,
};

/// Maximum number of buckets that are listed at once.
const CONCURRENT_BUCKETS_MAX: usize = 4;

const EXAMPLES: &str = "\
Examples:
  ferrozone du                                  # every bucket
  ferrozone du s3://photos                      # the folders in a bucket, and the whole
  ferrozone du s3://photos/2026/ --depth 2
  ferrozone du s3://photos --versions           # also what older versions take";

/// Arguments of `ferrozone du`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct DuArgs {
    /// s3://BUCKET or s3://BUCKET/PREFIX [default: each bucket]
    place: Option<S3Address>,
    /// Number of folder levels to list. 0 shows only the total.
    #[arg(short, long, value_name = "N", default_value_t = 1, requires = "place")]
    depth: usize,
    /// Also count older versions and delete markers.
    #[arg(long)]
    versions: bool,
    #[command(flatten)]
    server: ConnectionArgs,
}

/// What some objects take. Sizes are in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
struct PrefixUsage {
    size: u64,
    objects: u64,
    #[serde(flatten, skip_serializing_if = "Option::is_none")]
    older: Option<NoncurrentUsage>,
}

/// What older versions take. Sizes are in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
struct NoncurrentUsage {
    older_size: u64,
    older_versions: u64,
    delete_markers: u64,
}

impl PrefixUsage {
    fn of_version(version: &VersionEntry) -> Self {
        let mut usage = Self { older: Some(NoncurrentUsage::default()), ..Self::default() };
        match (&mut usage.older, version.is_delete_marker) {
            (Some(older), true) => older.delete_markers = 1,
            (Some(older), false) if !version.is_latest => {
                (older.older_size, older.older_versions) = (version.size_bytes, 1);
            }
            _ => (usage.size, usage.objects) = (version.size_bytes, 1),
        }
        usage
    }

    fn add(&mut self, more: &Self) {
        self.size += more.size;
        self.objects += more.objects;
        if let Some(more) = &more.older {
            let older = self.older.get_or_insert_default();
            older.older_size += more.older_size;
            older.older_versions += more.older_versions;
            older.delete_markers += more.delete_markers;
        }
    }
}

/// Sums of the folders that contain the current key.
struct FolderTotals {
    depth: usize,
    /// The prefixes of the folders, each within the one before, and their sums. The first is the
    /// whole.
    open: Vec<(String, PrefixUsage)>,
}

impl FolderTotals {
    fn new(prefix: &str, depth: usize) -> Self {
        Self { depth, open: vec![(prefix.to_owned(), PrefixUsage::default())] }
    }

    /// Adds a key, which must come after all earlier ones. Passes the folders that end before it to
    /// `complete`.
    fn add(
        &mut self,
        key: &str,
        usage: &PrefixUsage,
        mut complete: impl FnMut(&str, &PrefixUsage) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        // Close the folders that do not contain this key.
        while let [_, .., (folder, sum)] = self.open.as_slice()
            && !key.starts_with(folder.as_str())
        {
            complete(folder, sum)?;
            self.open.pop();
        }

        // Open the key's own folders, down to the maximum depth.
        while self.open.len() <= self.depth {
            let start = self.open.last().map_or(0, |(folder, _)| folder.len());
            let Some(slash) = key.get(start..).and_then(|rest| rest.find('/')) else { break };
            self.open.push((key[..=start + slash].to_owned(), PrefixUsage::default()));
        }

        self.open.iter_mut().for_each(|(_, sum)| sum.add(usage));
        Ok(())
    }
}

pub(super) async fn run(args: DuArgs) -> anyhow::Result<ExitCode> {
    let client = args.server.s3_client()?;
    let bar = counter("objects");
    let show = |place: &S3Address, usage: &PrefixUsage| {
        let line = line(place, usage, None, args.server.json)?;
        bar.suspend(|| write_out(line.as_bytes()))
    };
    let show_whole = |place: &S3Address, (usage, snapshots): (PrefixUsage, SnapshotListing)| {
        let snapshots = Some(&snapshots).filter(|it| !it.is_empty() || it.held_bytes > 0);
        let line = line(place, &usage, snapshots, args.server.json)?;
        bar.suspend(|| write_out(line.as_bytes()))
    };

    if !args.server.json {
        bar.suspend(|| write_out(header(args.versions).as_bytes()))?;
    }

    if let Some(place) = &args.place {
        let whole = measure(&client, place, args.depth, args.versions, &bar, show).await?;
        if whole.0 == PrefixUsage::default() && !place.key.is_empty() {
            return Err(super::no_such_prefix(place));
        }
        show_whole(place, whole)?;
        return Ok(ExitCode::SUCCESS);
    }

    // Without an address, measure every bucket.
    let buckets = buckets_without_links(&client, args.server.json).await?;
    let buckets = buckets.into_iter().map(|bucket| S3Address::new(&bucket.name, ""));
    let mut usages = stream::iter(buckets)
        .map(async |bucket| {
            let usage = measure(&client, &bucket, 0, args.versions, &bar, show).await;
            (bucket, usage)
        })
        .buffered(CONCURRENT_BUCKETS_MAX)
        .boxed_local();

    let mut code = ExitCode::SUCCESS;
    while let Some((bucket, usage)) = usages.next().await {
        match usage {
            Ok(usage) => show_whole(&bucket, usage)?,
            // It was removed meanwhile.
            Err(error) if error.downcast_ref().is_some_and(s3_client::Error::is_not_found) => {}
            Err(error) => {
                bar.suspend(|| report(&error.context(format!("{bucket} was not measured"))));
                code = ExitCode::FAILURE;
            }
        }
    }
    Ok(code)
}

/// Returns what is below a place, after showing each folder in it. For a whole bucket, it also
/// returns the snapshots.
async fn measure(
    client: &S3Client,
    place: &S3Address,
    depth: usize,
    with_versions: bool,
    bar: &ProgressBar,
    show: impl Fn(&S3Address, &PrefixUsage) -> anyhow::Result<()>,
) -> anyhow::Result<(PrefixUsage, SnapshotListing)> {
    let mut folders = FolderTotals::new(&place.key, depth);
    let complete =
        |folder: &str, usage: &PrefixUsage| show(&S3Address::new(&place.bucket, folder), usage);

    let versions = mirror::listing::versions(client, place.location(), with_versions);
    let counter = bar.clone();
    let versions = versions.inspect(move |_| counter.inc(1)).boxed();
    let mut versions = if depth > 0 { sorted(versions, |it| &it.key) } else { versions };
    while let Some(version) = versions.next().await.transpose()? {
        let usage = match with_versions {
            true => PrefixUsage::of_version(&version),
            false => PrefixUsage { size: version.size_bytes, objects: 1, older: None },
        };
        folders.add(&version.key, &usage, complete)?;
    }

    while let [_, .., (folder, sum)] = folders.open.as_slice() {
        complete(folder, sum)?;
        folders.open.pop();
    }

    let snapshots = match place.key.is_empty() {
        true => SnapshotClient { s3: client, bucket: &place.bucket }.visible().await?,
        false => SnapshotListing::default(),
    };
    Ok((folders.open.first().map(|(_, whole)| *whole).unwrap_or_default(), snapshots))
}

fn header(with_versions: bool) -> String {
    let older = if with_versions { "  OLDER SIZE   VERSIONS    MARKERS" } else { "" };
    format!("{:>10}  {:>9}{older}  PLACE\n", "SIZE", "OBJECTS")
}

fn line(
    place: &S3Address,
    usage: &PrefixUsage,
    snapshots: Option<&SnapshotListing>,
    is_json: bool,
) -> anyhow::Result<String> {
    #[derive(Serialize)]
    struct Line<'a> {
        bucket: &'a str,
        prefix: &'a str,
        #[serde(flatten)]
        usage: &'a PrefixUsage,
        #[serde(flatten)]
        snapshots: Option<Value>,
    }

    if is_json {
        let snapshots = snapshots.map(|SnapshotListing { snapshots, schedule, held_bytes, .. }| {
            json!({"snapshots": snapshots.len(), "snapshot_size": held_bytes, "schedule": schedule})
        });
        let line = Line { bucket: &place.bucket, prefix: &place.key, usage, snapshots };
        return Ok(serde_json::to_string(&line)? + "\n");
    }

    let older = usage.older.map(|older| {
        format!(
            "  {:>10}  {:>9}  {:>9}",
            size(older.older_size),
            older.older_versions,
            older.delete_markers
        )
    });
    let held = snapshots.map(|listing| {
        let number = count(listing.snapshots.len() as u64, "snapshot");
        let schedule = schedule_text(listing.schedule);
        format!("  (and {} only in {number}; schedule: {schedule})", size(listing.held_bytes))
    });
    Ok(format!(
        "{:>10}  {:>9}{}  {place}{}\n",
        size(usage.size),
        usage.objects,
        older.unwrap_or_default(),
        held.unwrap_or_default()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn folders(prefix: &str, depth: usize, keys: &[&str]) -> Vec<(String, u64)> {
        let mut folders = FolderTotals::new(prefix, depth);
        let mut found = Vec::new();
        for key in keys {
            let usage = PrefixUsage { size: 1, objects: 1, older: None };
            let complete = |folder: &str, sum: &PrefixUsage| {
                found.push((folder.to_owned(), sum.objects));
                Ok(())
            };
            folders.add(key, &usage, complete).unwrap();
        }
        found.extend(folders.open.iter().rev().map(|(folder, sum)| (folder.clone(), sum.objects)));
        found
    }

    #[test]
    fn each_folder_is_complete_before_the_next_begins() {
        let keys = ["a", "a/b/c", "a/b/d", "a/e", "ab/c", "f"];
        let owned = |sums: &[(&str, u64)]| -> Vec<_> {
            sums.iter().map(|(folder, objects)| ((*folder).to_owned(), *objects)).collect()
        };

        assert_eq!(folders("", 0, &keys), owned(&[("", 6)]));
        assert_eq!(folders("", 1, &keys), owned(&[("a/", 3), ("ab/", 1), ("", 6)]));
        assert_eq!(folders("", 9, &keys), owned(&[("a/b/", 2), ("a/", 3), ("ab/", 1), ("", 6)]));
        assert_eq!(folders("a", 1, &keys[..5]), owned(&[("a/", 3), ("ab/", 1), ("a", 5)]));
        assert_eq!(
            folders("a/", 1, &["a/", "a//b", "a/é/b"]),
            owned(&[("a//", 1), ("a/é/", 1), ("a/", 3)])
        );
    }
}
