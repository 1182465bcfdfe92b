//! `ferrozone cp` and `ferrozone mv`: which files become which objects, which objects become which
//! files, and which objects become which others.

use std::cell::Cell;
use std::os::fd::AsFd;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, bail};
use clap::Args;
use futures_util::stream::{self, BoxStream, StreamExt};
use s3_client::{ListPages, ListRequest, ObjectEntry, S3Client};
use serde_json::json;

use super::address::{Address, S3Address, path_below};
use super::files::{FileKind, FileWalker};
use super::steps::{self, CopyStep, run_concurrently};
use super::transfer::fetch;
use super::{EndpointArgs, parse_address, print, write_out};
use crate::show::count;

const CP_EXAMPLES: &str = "\
Examples:
  ferrozone cp report.pdf s3://archive/2026/
  ferrozone cp -r photos s3://backup/photos             \
    # and back: ferrozone cp -r s3://backup/photos photos
  ferrozone cp s3://archive/a.txt s3://archive/b.txt
  tar c folder | ferrozone cp - s3://backup/folder.tar

\"ferrozone sync\" copies only what has changed.";

const MV_EXAMPLES: &str = "\
Examples:
  ferrozone mv report.pdf s3://archive/2026/
  ferrozone mv s3://archive/a.txt s3://archive/b.txt
  ferrozone mv -r s3://inbox/new s3://archive/2026      # inbox/new/x becomes archive/2026/x

Each file or object is deleted only after its copy is stored, and only if it has not changed \
since. A command that was
interrupted continues when it is given again.";

/// Arguments of `ferrozone cp`.
#[derive(Debug, Args)]
#[command(after_help = CP_EXAMPLES)]
pub(crate) struct CpArgs {
    /// File, folder, s3://BUCKET/KEY, or - for standard input.
    #[arg(value_parser = parse_address)]
    source: Address,
    /// File, folder, s3://BUCKET/KEY, or - for standard output. Files and objects that exist are
    /// replaced.
    #[arg(value_parser = parse_address)]
    target: Address,
    /// Copy everything below a folder.
    #[arg(short, long)]
    recursive: bool,
    #[command(flatten)]
    server: EndpointArgs,
}

/// Arguments of `ferrozone mv`.
#[derive(Debug, Args)]
#[command(after_help = MV_EXAMPLES)]
pub(crate) struct MvArgs {
    /// File, folder or s3://BUCKET/KEY
    #[arg(value_parser = parse_address)]
    source: Address,
    /// File, folder or s3://BUCKET/KEY. Files and objects that exist are replaced.
    #[arg(value_parser = parse_address)]
    target: Address,
    /// Move everything below a folder.
    #[arg(short, long)]
    recursive: bool,
    /// Only say what would be moved.
    #[arg(long)]
    dry_run: bool,
    /// Print only a report, as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    server: EndpointArgs,
}

/// A step to take, or the reason why it cannot be taken.
type PlannedStep = anyhow::Result<CopyStep>;

pub(super) async fn cp(mut args: CpArgs) -> anyhow::Result<ExitCode> {
    if args.recursive && args.target != Address::Standard {
        make_folder(&mut args.source);
    }

    steps::run(&args.server, false, async |transfers| {
        match (&args.source, &args.target) {
            (Address::Standard, Address::S3(to)) => {
                to.require_key()?;
                let input =
                    std::io::stdin().as_fd().try_clone_to_owned().context("open standard input")?;
                transfers.upload_stream(tokio::fs::File::from_std(input.into()), to).await?;
                return Ok(ExitCode::SUCCESS);
            }
            (Address::S3(from), Address::Standard) => {
                from.require_key()?;
                fetch(&transfers.client, from, write_out).await?;
                return Ok(ExitCode::SUCCESS);
            }
            (Address::S3(from), _)
                if args.recursive && is_missing(&transfers.client, from).await? =>
            {
                bail!("there is no folder {from}; a single object is copied without --recursive");
            }
            _ => {}
        }

        let steps = plan(&transfers.client, &args.source, &args.target, args.recursive)?;
        let failed = run_concurrently(steps, &transfers.bar, async |step: CopyStep| {
            step.copy(transfers).await
        })
        .await?;
        Ok(outcome(failed, "copied"))
    })
    .await
}

pub(super) async fn mv(mut args: MvArgs) -> anyhow::Result<ExitCode> {
    if args.recursive {
        make_folder(&mut args.source);
    }

    steps::run(&args.server, true, async |transfers| {
        let moved = Cell::new(0_u64);
        let steps = plan(&transfers.client, &args.source, &args.target, args.recursive)?;
        let move_to_target = async |step: CopyStep| {
            let line = match args.dry_run {
                true => format!("would move {}\n", step.shown(" to ")),
                false => step.move_to_target(transfers).await?,
            };
            moved.set(moved.get() + 1);
            Ok(if args.json { String::new() } else { line })
        };
        let failed = run_concurrently(steps, &transfers.bar, move_to_target).await?;

        if args.json {
            let report = json!({"dry_run": args.dry_run, "moved": moved.get(), "failed": failed});
            print(&format!("{report}\n"))?;
        }
        Ok(outcome(failed, "moved"))
    })
    .await
}

/// Makes an address name only a folder. Otherwise `photos` would also name `photos-2025/`, and two
/// objects could become one.
fn make_folder(address: &mut Address) {
    if let Address::S3(location) = address {
        location.key = folder_of(location);
    }
}

/// Returns whether an address names a folder that no key lies in.
pub(super) async fn is_missing(client: &S3Client, folder: &S3Address) -> anyhow::Result<bool> {
    Ok(!folder.key.is_empty() && objects(client, folder).next().await.transpose()?.is_none())
}

fn outcome(failed: u64, done: &str) -> ExitCode {
    if failed == 0 {
        return ExitCode::SUCCESS;
    }
    eprintln!("ferrozone: {} could not be {done}", count(failed, "file"));
    ExitCode::FAILURE
}

/// Returns a step for each file or object of the source.
fn plan<'a>(
    client: &'a S3Client,
    source: &'a Address,
    target: &'a Address,
    is_recursive: bool,
) -> anyhow::Result<BoxStream<'a, PlannedStep>> {
    Ok(match (source, target) {
        (Address::Path(file), Address::S3(to)) => uploads(file, to, is_recursive)?,
        (Address::S3(from), Address::Path(folder)) if is_recursive => {
            below(client, from, |from_key| {
                let file = path_below(folder, relative(&from_key.key, &from.key));
                Ok(CopyStep::Download {
                    file: file.with_context(|| format!("fetch {from_key}"))?,
                    from: from_key,
                })
            })
        }
        (Address::S3(from), Address::Path(file)) => {
            from.require_key()?;
            let file = match file.is_dir() || file.as_os_str().as_encoded_bytes().ends_with(b"/") {
                true => path_below(file, last_name(&from.key))?,
                false => file.clone(),
            };
            stream::iter([Ok(CopyStep::Download { from: from.clone(), file })]).boxed()
        }
        (Address::S3(from), Address::S3(to)) if is_recursive => {
            let folder = folder_of(to);
            if from.bucket == to.bucket && folder.starts_with(&from.key) {
                bail!(
                    "{to} lies within {from}, so the copies would be copied again: name another \
                     place"
                );
            }
            below(client, from, move |from_key| {
                let key = format!("{folder}{}", relative(&from_key.key, &from.key));
                let to = S3Address::new(&to.bucket, &key);
                if to.bucket == from.bucket && key.starts_with(&from.key) {
                    bail!(
                        "{from_key} would become {to}, and could replace an object of the \
                         source: name another place"
                    );
                }
                Ok(CopyStep::Within { to, from: from_key })
            })
        }
        (Address::S3(from), Address::S3(to)) => {
            from.require_key()?;
            let to = named(to, last_name(&from.key));
            if *from == to {
                bail!("{from} is both the source and the target");
            }
            stream::iter([Ok(CopyStep::Within { from: from.clone(), to })]).boxed()
        }
        (Address::Standard, Address::S3(_)) | (Address::S3(_), Address::Standard) => {
            bail!("- can only be copied: use \"ferrozone cp\"")
        }
        (Address::Path(_) | Address::Standard, Address::Path(_) | Address::Standard) => {
            bail!("neither side is an address of S3 (s3://BUCKET/KEY)")
        }
    })
}

/// Returns the uploads of a file, or of everything below a folder.
fn uploads(
    source: &Path,
    to: &S3Address,
    recursive: bool,
) -> anyhow::Result<BoxStream<'static, PlannedStep>> {
    let found =
        std::fs::metadata(source).with_context(|| format!("look at {}", source.display()))?;
    if !found.is_dir() {
        let name =
            source.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
        return Ok(stream::iter([Ok(CopyStep::Upload {
            file: source.to_owned(),
            to: named(to, &name),
        })])
        .boxed());
    }
    if !recursive {
        bail!("{} is a folder: copy what is in it by --recursive", source.display());
    }

    let folder = folder_of(to);
    let bucket = to.bucket.clone();
    let steps = FileWalker::below(source)?.filter_map(move |entry| match entry.kind {
        FileKind::File(_) => {
            let to = S3Address::new(&bucket, &format!("{folder}{}", entry.name));
            Some(Ok(CopyStep::Upload { file: entry.path, to }))
        }
        FileKind::Link => None,
        FileKind::Unreadable(error) => Some(Err(error)),
    });
    Ok(stream::iter(steps).boxed())
}

/// Returns every object whose key begins with an address, page by page. It ends after an error.
pub(super) fn objects<'a>(
    client: &'a S3Client,
    from: &'a S3Address,
) -> BoxStream<'a, anyhow::Result<ObjectEntry>> {
    let request = ListRequest { prefix: from.key.clone(), ..ListRequest::default() };
    let next = move |pages: Option<ListPages<'a>>| async move {
        let mut pages = pages?;
        match pages.next().await {
            Ok(Some(page)) => {
                Some((page.objects.into_iter().map(Ok).collect::<Vec<_>>(), Some(pages)))
            }
            Ok(None) => None,
            Err(error) => {
                Some((vec![Err(anyhow::Error::new(error).context(format!("list {from}")))], None))
            }
        }
    };

    let pages = stream::unfold(Some(client.list_pages(&from.bucket, request)), next);
    pages.flat_map(stream::iter).boxed()
}

/// Plans a step for each object below an address. Skips the markers of folders.
fn below<'a>(
    client: &'a S3Client,
    from: &'a S3Address,
    plan: impl Fn(S3Address) -> PlannedStep + Send + 'a,
) -> BoxStream<'a, PlannedStep> {
    objects(client, from)
        .filter(|object| std::future::ready(!object.as_ref().is_ok_and(is_folder_marker)))
        .map(move |object| plan(S3Address::new(&from.bucket, &object?.key)))
        .boxed()
}

/// Returns the target for an object of that name: inside `to` if that is a folder, else `to`
/// itself.
fn named(to: &S3Address, name: &str) -> S3Address {
    match to.is_folder() {
        true => S3Address::new(&to.bucket, &format!("{}{name}", to.key)),
        false => to.clone(),
    }
}

/// Returns the prefix of all keys below an address.
pub(super) fn folder_of(to: &S3Address) -> String {
    if to.is_folder() { to.key.clone() } else { format!("{}/", to.key) }
}

/// Returns whether an object only stands for a folder. One with content must not be skipped
/// silently.
fn is_folder_marker(object: &ObjectEntry) -> bool {
    object.key.ends_with('/') && object.size_bytes == 0
}

/// Returns a key without the folder that it is copied from.
fn relative<'a>(key: &'a str, folder: &str) -> &'a str {
    key.strip_prefix(folder).unwrap_or(key)
}

fn last_name(key: &str) -> &str {
    key.rsplit('/').next().unwrap_or(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_relative_to_what_was_named() {
        for (key, prefix, name) in
            [("a/b/c", "", "a/b/c"), ("a/b/c", "a/b/", "c"), ("/a", "", "/a")]
        {
            assert_eq!(relative(key, prefix), name, "{key} {prefix}");
        }
    }

    #[test]
    fn folders_get_the_name_of_the_file() {
        let location = |text: &str| named(&text.parse().unwrap(), "f").to_string();
        assert_eq!(location("s3://b"), "s3://b/f");
        assert_eq!(location("s3://b/a/"), "s3://b/a/f");
        assert_eq!(location("s3://b/a"), "s3://b/a");
        assert_eq!(folder_of(&"s3://b/a".parse().unwrap()), "a/");
    }

    #[tokio::test]
    async fn every_file_below_a_folder_is_found() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("x/y")).unwrap();
        for name in ["b", "a", "x/y/c"] {
            std::fs::write(dir.path().join(name), "").unwrap();
        }
        std::os::unix::fs::symlink(dir.path(), dir.path().join("x/circle")).unwrap();
        let to = "s3://bucket/p".parse().unwrap();

        let copies: Vec<_> =
            uploads(dir.path(), &to, true).unwrap().map(Result::unwrap).collect().await;
        let keys: Vec<_> = copies
            .iter()
            .map(|copy| match copy {
                CopyStep::Upload { to, .. } => to.key.as_str(),
                other => panic!("{other:?}"),
            })
            .collect();

        assert_eq!(keys, ["p/a", "p/b", "p/x/y/c"]);
        assert!(uploads(dir.path(), &to, false).is_err());
    }
}
