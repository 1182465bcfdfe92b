//! `ferrozone cp` and `ferrozone mv`: which files become which objects, which objects become which
//! files, and which objects become which others.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::os::fd::AsFd;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, bail, ensure};
use clap::Args;
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use mirror::remote::RemoteBucket;
use s3_client::{ListPages, ListRequest, ObjectEntry, Revision, S3Client};
use serde_json::json;

use super::attributes::AttributeArgs;
use super::exclude::Exclusions;
use super::files::{FileKind, FileWalker};
use super::source::SourceArgs;
use super::steps::{self, CopyStep, run_concurrently};
use super::transfer::{TransferOptions, Transfers, fetch};
use super::{ConnectionArgs, write_out};
use crate::address::{Address, S3Address, path_below};
use crate::output::{not_found, print, print_result, usage};
use crate::show::{count, printable};

const CP_EXAMPLES: &str = "\
Examples:
  ferrozone cp report.pdf s3://archive/2026/
  ferrozone cp -r photos s3://backup/photos             \
    # and back: ferrozone cp -r s3://backup/photos photos
  ferrozone cp *.jpg s3://photos/2026/
  ferrozone cp s3://archive/a.txt s3://archive/b.txt
  ferrozone cp s3://archive/a.txt a.txt --version-id ID
  ferrozone cp -r s3://archive/2026 restored --snapshot monday
  ferrozone cp notes s3://archive/ --content-type text/plain --metadata author=ann
  ferrozone cp -r s3://archive s3://archive             # apply the default encryption
  tar c folder | ferrozone cp - s3://backup/folder.tar

Several sources need a folder as their target. Each keeps its name there, also if it is a folder.
\"ferrozone sync\" copies only what has changed.";

const MV_EXAMPLES: &str = "\
Examples:
  ferrozone mv report.pdf s3://archive/2026/
  ferrozone mv s3://archive/a.txt s3://archive/b.txt
  ferrozone mv -r s3://inbox/new s3://archive/2026      # inbox/new/x becomes archive/2026/x

Within a bucket, Ferrozone renames each object in one step and copies no data.
Otherwise each file or object is deleted only after its copy is stored, and only if it has not
changed since. A command that was interrupted continues when it is given again.";

/// Arguments of `ferrozone cp`.
#[derive(Debug, Args)]
#[command(after_help = CP_EXAMPLES, override_usage = "ferrozone cp [OPTIONS] <SOURCE>... <TARGET>")]
pub(crate) struct CpArgs {
    /// The sources, then the target: files, directories, s3://BUCKET/KEY, or - for standard input
    /// or output. Existing files and objects are overwritten.
    #[arg(required = true)]
    places: Vec<Address>,
    /// Copy folders recursively.
    #[arg(short, long)]
    recursive: bool,
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    attributes: AttributeArgs,
    #[command(flatten)]
    server: ConnectionArgs,
}

/// Arguments of `ferrozone mv`.
#[derive(Debug, Args)]
#[command(after_help = MV_EXAMPLES, override_usage = "ferrozone mv [OPTIONS] <SOURCE>... <TARGET>")]
pub(crate) struct MvArgs {
    /// The sources, then the target: files, directories or s3://BUCKET/KEY. Existing files and
    /// objects are overwritten.
    #[arg(required = true)]
    places: Vec<Address>,
    /// Move folders recursively.
    #[arg(short, long)]
    recursive: bool,
    /// List what would be moved, without moving it.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    server: ConnectionArgs,
}

/// A step to take, or the reason why it cannot be taken.
type PlannedStep = anyhow::Result<CopyStep>;

pub(super) async fn cp(args: CpArgs) -> anyhow::Result<ExitCode> {
    let pairs = pairs(&args.places, args.recursive)?;
    let is_json = args.server.json;

    let (revision, attributes) = (args.source.revision(), args.attributes.headers());
    let is_encrypting =
        attributes.is_empty() && revision == Revision::Current && is_in_place(&pairs);
    let options = TransferOptions { is_resumable: false, revision, attributes, is_encrypting };
    check_options(&pairs, args.recursive, &options)?;

    steps::run(&args.server, options, async |transfers| {
        let revision = &transfers.options.revision;
        for (source, _) in &pairs {
            if let Address::S3(from) = source {
                args.source.check(&transfers.client, &from.bucket).await?;
                if is_encrypting {
                    require_default_encryption(&transfers.client, from).await?;
                }
            }
        }

        match pairs.as_slice() {
            [(Address::Standard, Address::S3(to))] => {
                to.require_key()?;
                let input =
                    std::io::stdin().as_fd().try_clone_to_owned().context("open standard input")?;
                transfers.upload_stream(tokio::fs::File::from_std(input.into()), to).await?;
                print_result(is_json, &json!({"copied": 1, "failed": 0}), "")?;
                return Ok(ExitCode::SUCCESS);
            }
            [(Address::S3(from), to)] if is_standard_output(to) => {
                from.require_key()?;
                fetch(&transfers.client, from, revision, write_out).await?;
                return Ok(ExitCode::SUCCESS);
            }
            _ => {}
        }
        for (source, _) in &pairs {
            if let Address::S3(from) = source
                && args.recursive
                && is_missing(&transfers.client, from, revision).await?
            {
                return Err(not_found(format!(
                    "there is no folder {from}; a single object is copied without --recursive"
                )));
            }
        }

        let copy = async |step: CopyStep| step.copy(transfers).await;
        let (copied, failed) =
            run_all(transfers, &pairs, args.recursive, false, is_json, copy).await?;
        print_result(is_json, &json!({"copied": copied, "failed": failed}), "")?;
        outcome(failed, "copied")
    })
    .await
}

fn is_standard_output(address: &Address) -> bool {
    match address {
        Address::Path(path) => path == Path::new("/dev/stdout"),
        other => *other == Address::Standard,
    }
}

/// Returns whether an object or a folder is copied onto itself.
fn is_in_place(pairs: &[(Address, Address)]) -> bool {
    let [(Address::S3(from), Address::S3(to))] = pairs else { return false };
    match from.is_folder() {
        true => from.bucket == to.bucket && from.key == to.folder(),
        false => *from == named(to, last_name(&from.key)),
    }
}

/// Without new metadata, only the default encryption makes a copy in place differ from its source.
async fn require_default_encryption(client: &S3Client, place: &S3Address) -> anyhow::Result<()> {
    match (RemoteBucket { client, name: &place.bucket }).default_encryption().await? {
        Some(_) => Ok(()),
        None => Err(usage(format!(
            "{place} is both the source and the target. To encrypt it in place, first run: ferrozone \
             bucket encryption s3://{} --sse-s3",
            place.bucket
        ))),
    }
}

/// Rejects options that would have no effect on a source or its target.
fn check_options(
    pairs: &[(Address, Address)],
    is_recursive: bool,
    options: &TransferOptions,
) -> anyhow::Result<()> {
    for (source, target) in pairs {
        let [is_from_s3, is_to_s3] = [source, target].map(|it| matches!(it, Address::S3(_)));
        let problem = match options.revision {
            _ if !options.attributes.is_empty() && !is_to_s3 => {
                "--content-type, --metadata and --storage-class require an s3:// target"
            }
            Revision::Current => continue,
            _ if !is_from_s3 => "--version-id and --snapshot require an s3:// source",
            Revision::Version(_) if is_recursive || pairs.len() > 1 => {
                "--version-id requires a single object as the source"
            }
            Revision::Snapshot(_) if is_to_s3 => {
                "--snapshot can only download. To restore objects within S3, use `ferrozone \
                 snapshot rollback` or `ferrozone snapshot clone`"
            }
            _ => continue,
        };
        return Err(usage(problem));
    }
    Ok(())
}

pub(super) async fn mv(args: MvArgs) -> anyhow::Result<ExitCode> {
    let pairs = pairs(&args.places, args.recursive)?;
    let is_json = args.server.json;

    steps::run(&args.server, TransferOptions::resumable(), async |transfers| {
        // A missing folder is no fault by itself, because an interrupted run may have moved it.
        for (source, _) in &pairs {
            if let Address::S3(from) = source
                && args.recursive
                && is_missing(&transfers.client, from, &Revision::Current).await?
            {
                let key = from.key.strip_suffix('/').unwrap_or(&from.key);
                let object = S3Address::new(&from.bucket, key);
                if !key.is_empty() && exists(&transfers.client, &object).await? {
                    return Err(not_found(format!(
                        "there is no folder {from}; the object {object} is moved without --recursive"
                    )));
                }
            }
        }

        let act = async |step: CopyStep| match args.dry_run {
            true => Ok(format!("would move {}\n", step.shown(" to "))),
            false => step.move_to_target(transfers).await,
        };
        let (moved, failed) = run_all(transfers, &pairs, args.recursive, true, is_json, act).await?;

        let report = json!({"dry_run": args.dry_run, "moved": moved, "failed": failed});
        print_result(is_json, &report, "")?;
        outcome(failed, "moved")
    })
    .await
}

/// Takes the steps of all sources. Returns how many succeeded and how many failed. If there is only
/// one file or object, its error is that of the command.
async fn run_all(
    transfers: &Transfers,
    pairs: &[(Address, Address)],
    is_recursive: bool,
    is_move: bool,
    is_json: bool,
    act: impl AsyncFn(CopyStep) -> anyhow::Result<String>,
) -> anyhow::Result<(u64, u64)> {
    // All sources are planned before the first step, so a wrong one leaves nothing half done.
    let plans = pairs
        .iter()
        .map(|(from, to)| plan(transfers, (from, to), pairs.len() == 1, is_recursive, is_move));
    let steps = stream::iter(plans.collect::<Result<Vec<_>, _>>()?).flatten();
    let mut steps = steps::begin_listing(steps).await?;

    let done = Cell::new(0_u64);
    let act = async |step: CopyStep| {
        let line = act(step).await?;
        done.set(done.get() + 1);
        Ok(if is_json { String::new() } else { line })
    };
    if pairs.len() == 1
        && !is_recursive
        && let Some(step) = steps.next().await
    {
        let line = act(step?).await?;
        transfers.bar.suspend(|| print(&line))?;
    }
    let failed = run_concurrently(steps, &transfers.bar, act).await?;
    Ok((done.get(), failed))
}

/// Returns each source with its own target. Several sources keep their names in the target folder,
/// and are refused if one could overwrite another.
fn pairs(places: &[Address], is_recursive: bool) -> anyhow::Result<Vec<(Address, Address)>> {
    let Some((target, sources @ [_, ..])) = places.split_last() else {
        return Err(usage("name a source and a target"));
    };
    let mut sources = sources.to_vec();
    if is_recursive && *target != Address::Standard {
        sources.iter_mut().for_each(make_folder);
    }
    if let [source] = sources.as_slice() {
        return Ok(vec![(source.clone(), target.clone())]);
    }

    let mut names = BTreeSet::new();
    let mut pairs = Vec::new();
    for source in &sources {
        let name = name_of(source)?;
        if !names.insert(name.clone()) {
            let name = printable(&name);
            return Err(usage(format!("two sources have the name {name}, so one would be lost")));
        }
        pairs.push((source.clone(), within(target, &name)?));
    }

    // A source that lies in the target could be replaced by the copy of another one.
    if let Address::S3(folder) = target {
        for source in &sources {
            let Address::S3(from) = source else { continue };
            let rest = from.key.strip_prefix(&folder.key).filter(|_| from.bucket == folder.bucket);
            let top = rest.and_then(|rest| rest.split('/').next());
            if top.is_some_and(|top| names.contains(top) && (is_recursive || Some(top) == rest)) {
                return Err(usage(format!("{from} is inside the target: choose another location")));
            }
        }
    }
    Ok(pairs)
}

/// Returns the last name of one of several sources.
fn name_of(source: &Address) -> anyhow::Result<String> {
    let name = match source {
        Address::S3(from) if from.key.is_empty() => Some(from.bucket.as_str()),
        Address::S3(from) => Some(last_name(from.key.strip_suffix('/').unwrap_or(&from.key))),
        Address::Path(path) => path.file_name().and_then(|name| name.to_str()),
        Address::Standard => None,
    };
    let nameless = || usage("each of several sources needs a name in UTF-8, unlike -, . and ..");
    name.filter(|name| !name.is_empty()).map(str::to_owned).ok_or_else(nameless)
}

/// Returns the place of this name in a folder.
fn within(target: &Address, name: &str) -> anyhow::Result<Address> {
    match target {
        Address::S3(folder) if folder.is_folder() => Ok(Address::S3(named(folder, name))),
        Address::Path(folder) if folder.is_dir() => path_below(folder, name).map(Address::Path),
        _ => Err(usage(
            "the target of several sources must be a folder that exists, a bucket, or an s3:// \
             address that ends with a slash",
        )),
    }
}

/// Makes an address name only a folder. Otherwise `photos` would also name `photos-2025/`, and two
/// objects could become one.
fn make_folder(address: &mut Address) {
    if let Address::S3(location) = address {
        location.key = location.folder();
    }
}

/// Returns whether an address names a folder that no key lies in.
pub(super) async fn is_missing(
    client: &S3Client,
    folder: &S3Address,
    revision: &Revision,
) -> anyhow::Result<bool> {
    Ok(!folder.key.is_empty()
        && objects(client, folder, revision).next().await.transpose()?.is_none())
}

async fn exists(client: &S3Client, object: &S3Address) -> anyhow::Result<bool> {
    match client.head_object(&object.bucket, &object.key).await {
        Ok(_) => Ok(true),
        Err(error) if error.is_not_found() => Ok(false),
        Err(error) => Err(error).with_context(|| format!("look at {object}")),
    }
}

fn outcome(failed: u64, done: &str) -> anyhow::Result<ExitCode> {
    ensure!(failed == 0, "{} could not be {done}", count(failed, "file"));
    Ok(ExitCode::SUCCESS)
}

/// Returns a step for each file or object of the source. Unless `is_target_named`, the user has
/// named only the folder that the target lies in.
fn plan<'a>(
    transfers: &'a Transfers,
    (source, target): (&'a Address, &'a Address),
    is_target_named: bool,
    is_recursive: bool,
    is_move: bool,
) -> anyhow::Result<BoxStream<'a, PlannedStep>> {
    let Transfers { client, options: TransferOptions { revision, .. }, .. } = transfers;
    let above = move |path: &Path| path.parent().filter(|_| !is_target_named).map(Path::to_owned);
    Ok(match (source, target) {
        (Address::Path(file), Address::S3(to)) => uploads(file, to, is_recursive)?,
        (Address::S3(from), Address::Path(folder)) if is_recursive => below(
            client,
            from,
            revision,
            |_| false,
            move |from_key| {
                let file = path_below(folder, relative(&from_key.key, &from.key));
                Ok(CopyStep::Download {
                    file: file.with_context(|| format!("fetch {from_key}"))?,
                    from: from_key,
                    folder: above(folder).or(Some(folder.clone())),
                })
            },
        ),
        (Address::S3(from), Address::Path(file)) => {
            from.require_key()?;
            let (file, folder) = match file.is_dir()
                || file.as_os_str().as_encoded_bytes().ends_with(b"/")
            {
                true => {
                    (path_below(file, last_name(&from.key))?, above(file).or(Some(file.clone())))
                }
                false => (file.clone(), above(file)),
            };
            stream::iter([Ok(CopyStep::Download { from: from.clone(), file, folder })]).boxed()
        }
        (Address::S3(from), Address::S3(to)) if is_recursive => {
            let folder = to.folder();
            if !is_move && from.bucket == to.bucket && folder == from.key {
                let in_place = |from: S3Address| Ok(CopyStep::Within { to: from.clone(), from });
                return Ok(below(client, from, revision, |_| false, in_place));
            }
            if from.bucket == to.bucket && folder.starts_with(&from.key) {
                return Err(usage(format!(
                    "{to} is inside {from}, so the copies would be copied again: choose another \
                     location"
                )));
            }
            // A renamed folder takes its markers along. The top of a bucket has none, and one that
            // would land in the source stays.
            let is_rename = is_move && from.bucket == to.bucket;
            let wants_marker = move |key: &str| {
                let target = format!("{}{}", to.folder(), relative(key, &from.key));
                is_rename && !target.is_empty() && !target.starts_with(&from.key)
            };
            below(client, from, revision, wants_marker, move |from_key| {
                let key = format!("{folder}{}", relative(&from_key.key, &from.key));
                let to = S3Address::new(&to.bucket, &key);
                if to.bucket == from.bucket && key.starts_with(&from.key) {
                    bail!(
                        "{from_key} would become {to}, and could replace an object of the source: \
                         choose another location"
                    );
                }
                Ok(CopyStep::Within { to, from: from_key })
            })
        }
        (Address::S3(from), Address::S3(to)) => {
            from.require_key()?;
            let to = named(to, last_name(&from.key));
            if *from == to && is_move {
                return Err(usage(format!("{from} is both the source and the target")));
            }
            stream::iter([Ok(CopyStep::Within { from: from.clone(), to })]).boxed()
        }
        (Address::Standard, Address::S3(_)) | (Address::S3(_), Address::Standard) => {
            return Err(usage("- can only be copied: use \"ferrozone cp\""));
        }
        (Address::Path(_) | Address::Standard, Address::Path(_) | Address::Standard) => {
            return Err(usage("neither side is an S3 address (s3://BUCKET/KEY)"));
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
        let folder = source.display();
        return Err(usage(format!("{folder} is a folder: to copy its contents, add --recursive")));
    }

    let folder = to.folder();
    let bucket = to.bucket.clone();
    let steps = FileWalker::below(source, Exclusions::default())?.filter_map(move |entry| {
        match entry.kind {
            FileKind::File(_) => {
                let to = S3Address::new(&bucket, &format!("{folder}{}", entry.name));
                Some(Ok(CopyStep::Upload { file: entry.path, to }))
            }
            FileKind::Skipped => None,
            FileKind::Unreadable(error) => Some(Err(error)),
        }
    });
    Ok(stream::iter(steps).boxed())
}

/// Returns every object whose key begins with an address, page by page. It ends after an error.
pub(super) fn objects<'a>(
    client: &'a S3Client,
    from: &'a S3Address,
    revision: &Revision,
) -> BoxStream<'a, anyhow::Result<ObjectEntry>> {
    let snapshot = match revision {
        Revision::Snapshot(name) => Some(name.clone()),
        _ => None,
    };
    let request = ListRequest { prefix: from.key.clone(), snapshot, ..ListRequest::default() };
    listed(client.list_pages(&from.bucket, request), from)
}

/// Returns the objects of a listing. `from` names it in an error.
pub(super) fn listed<'a>(
    pages: ListPages<'a>,
    from: &'a (impl Display + Sync),
) -> BoxStream<'a, anyhow::Result<ObjectEntry>> {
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

    stream::unfold(Some(pages), next).flat_map(stream::iter).boxed()
}

/// Plans a step for each object below an address. Skips the unwanted markers of folders.
fn below<'a>(
    client: &'a S3Client,
    from: &'a S3Address,
    revision: &Revision,
    wants_marker: impl Fn(&str) -> bool + Send + 'a,
    plan: impl Fn(S3Address) -> PlannedStep + Send + 'a,
) -> BoxStream<'a, PlannedStep> {
    objects(client, from, revision)
        .try_filter(move |it| std::future::ready(!is_folder_marker(it) || wants_marker(&it.key)))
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
        assert_eq!("s3://b/a".parse::<S3Address>().unwrap().folder(), "a/");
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
