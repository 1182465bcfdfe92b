//! `ferrozone purge-minio`: frees the space of MinIO's files after an import.
//!
//! These files are the last copy of whatever the store lacks. An object that is absent from the
//! store may have been deleted by a client, never imported, or lost in a recovery, and a comparison
//! cannot tell which. So the proof has four parts:
//!
//! 1. The record says that the import left no object behind.
//! 2. MinIO's data still has the digest that it had then.
//! 3. Every imported version that the store still lists reads back equal to the original.
//! 4. If any version is absent, the store's metadata has never been recovered.
//!
//! The proof cannot be repeated once deleting has begun. So its result is first written to every
//! drive, and a later run continues from there unless MinIO has run since. Every run requires a
//! healthy store that tolerates as many disk failures as MinIO did.

use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use admin_api::{ClusterStatus, ErrorResponse, GetStatus, ProblemCode};
use anyhow::Context;
use clap::Args;
use node::files::read_json;
use serde_json::json;

use super::delete::{Deletion, unless_absent};
use super::drive::{Drive, Phase, Record, arguments, blocking, cleanup_file, on_each, store_on};
use super::start::digest_of;
use crate::api::CliContext;
use crate::connection::{ConnectionArgs, Server};
use crate::output::{is_agreed, note, usage};
use crate::owner::is_root;
use crate::s3::{ImportVerification, MinioDirectories, MinioSecrets, verify_minio_import};
use crate::show::{count, printable, size};

/// Problems that do not endanger stored data. The cleanup is the remedy for a full disk, and a
/// shared device counts in the fault tolerance.
const HARMLESS: [ProblemCode; 9] = [
    ProblemCode::DiskNearlyFull,
    ProblemCode::StoreFull,
    ProblemCode::SharedDevice,
    ProblemCode::TargetFailing,
    ProblemCode::TargetBehind,
    ProblemCode::ChangesUndelivered,
    ProblemCode::EventsDropped,
    ProblemCode::AccessLogFailing,
    ProblemCode::AlertsFailing,
];

const NEVER_IMPORTED: &str = "MinIO's files have the only copy. When you no longer need it, stop \
                              the server, and delete the buckets' directories and .minio.sys \
                              yourself";

const HELP: &str = "\
Examples:
  ferrozone purge-minio --dry-run
  docker compose exec minio ferrozone purge-minio

It first reads back every imported version that clients have not replaced or deleted. It deletes
nothing if an object was not imported, if MinIO has changed its data since, or if the store is
degraded or tolerates fewer disk failures than MinIO did.

Run it on the machine of the running server, with the same MINIO_* variables. If it is interrupted,
run it again. See docs/guides/minio-drop-in.md.";

/// In that layout every file is an object, so nothing tells MinIO's files from those that another
/// program has added, or from a directory that is mounted or configured there.
const PLAIN_FILES: &str = "This volume has the plain-file layout of MinIO before October 2022, in \
                           which other programs may use the files. Delete the buckets' directories \
                           and .minio.sys yourself, and keep .ferrozone";

/// Arguments of `ferrozone purge-minio`.
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(crate) struct CleanupArgs {
    /// Make all checks, but delete nothing.
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
    /// Skip the confirmation.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// Runs the command.
pub(crate) async fn run(args: CleanupArgs) -> anyhow::Result<ExitCode> {
    // Another server would lack the objects, which looks as if clients had deleted them.
    if args.connection.endpoint.is_some() {
        return Err(usage("this command finds S3 by the server's files, so omit --endpoint"));
    }
    let server = args.connection.local_server()?;
    let context = CliContext { api: server.admin_client()?, is_json: args.connection.json };
    clean_up(&args, &server, &context).await.map(|()| ExitCode::SUCCESS)
}

async fn clean_up(args: &CleanupArgs, server: &Server, context: &CliContext) -> anyhow::Result<()> {
    let store = server.config()?.data_dir;
    let Some(Record { drives: paths, .. }) = Record::read(&store)? else {
        return Err(refusal(format!("{} has no record of an import from MinIO", store.display())));
    };
    let (record, drives) = examine(&paths, &store, context)?;

    let mut unfinished = None;
    for path in &paths {
        unfinished = unfinished.or(read_json::<Deletion>(&cleanup_file(path))?);
    }
    if unfinished.is_none() && drives.iter().all(|drive| drive.stamp.is_none()) {
        return context.done(&json!({ "deleted": false }), "MinIO's files are already deleted.");
    }
    let status = context.api.call(GetStatus {}).await?;
    require_redundancy(&status, &record, &paths)?;

    // Nothing is left to compare once deleting has begun.
    let (source, verification) = match unfinished {
        Some(_) => (None, None),
        None => {
            note("comparing the store with MinIO's files, which reads all objects");
            let source = open_unchanged(&record, &paths).await?;
            let verification = read_back(&source, server).await?;
            require_no_loss(&status, &verification)?;
            (Some(source), Some(verification))
        }
    };
    let summary = summary(verification.as_ref(), &record);
    let has_plain_files = source.as_ref().is_some_and(|it| it.store().has_plain_files());
    if args.dry_run {
        let verdict = if has_plain_files { PLAIN_FILES } else { "MinIO's files can be deleted" };
        let text = format!("{summary}\n{verdict}. Nothing was changed.");
        return context.done(&result(false, verification.as_ref(), &record, &[]), &text);
    }
    if has_plain_files {
        return Err(refusal(format!("{summary} {PLAIN_FILES}")));
    }
    let question = format!(
        "{summary}\nMinIO will no longer have its data on {}. Type yes to delete it: ",
        arguments(&paths)
    );
    if !args.yes && !is_agreed(&question)? {
        return Err(refusal("this cannot be undone. To confirm it, add --yes"));
    }

    // Reading back takes long, and may itself have revealed damage.
    let deletion = match unfinished {
        Some(deletion) => deletion,
        None => {
            let buckets = open_unchanged(&record, &paths).await?.store().buckets()?;
            Deletion { buckets: buckets.into_iter().map(|bucket| bucket.name).collect() }
        }
    };
    require_redundancy(&context.api.call(GetStatus {}).await?, &record, &paths)?;
    if examine(&paths, &store, context)?.1 != drives {
        return Err(refusal("the drives changed during the check. Stop MinIO if it is running"));
    }

    let kept =
        delete(&deletion, &paths).await.context("the cleanup stopped; repeat it to continue")?;
    let mut text = format!("{summary}\nDeleted MinIO's files.");
    if !kept.is_empty() {
        let kept = printable(&arguments(&kept));
        text += &format!(" These directories remain, because they hold other files: {kept}");
    }
    context.done(&result(true, verification.as_ref(), &record, &kept), &text)
}

/// Says what was verified, and what exists only in MinIO's files.
fn summary(verification: Option<&ImportVerification>, record: &Record) -> String {
    let mut text = match verification {
        Some(ImportVerification { verified, verified_bytes, absent, .. }) => format!(
            "Read back {} ({}). Clients have replaced or deleted {absent} since the import.",
            count(*verified, "version"),
            size(*verified_bytes)
        ),
        None => "An interrupted cleanup has already read back the imported objects.".to_owned(),
    };
    if record.other_differences > 0 {
        text += &format!(
            " Warning: the import left users, policies, settings or locks behind, and MinIO's \
             files have their only copy ({}, including {}).",
            count(record.other_differences, "item"),
            printable(&record.examples.join(", "))
        );
    }
    text
}

fn result(
    is_deleted: bool,
    verification: Option<&ImportVerification>,
    record: &Record,
    kept: &[PathBuf],
) -> serde_json::Value {
    json!({
        "deleted": is_deleted,
        "verification": verification,
        "not_imported": record.other_differences,
        "kept": kept,
    })
}

fn refusal(why: impl std::fmt::Display) -> anyhow::Error {
    ErrorResponse::conflict(format!("nothing was deleted: {why}")).into()
}

/// Reads all drives. Fails unless they belong to the server, and it has imported every object.
fn examine(
    paths: &[PathBuf],
    store: &Path,
    context: &CliContext,
) -> anyhow::Result<(Record, Vec<Drive>)> {
    let drives = on_each(paths, Drive::read).into_iter().collect::<anyhow::Result<Vec<_>>>();
    let drives = drives.map_err(|error| refusal(format!("{error:#}")))?;

    // A container has other paths than its host, and a copy of a volume has those of the original.
    let store = store.canonicalize()?;
    let is_named = |path: &PathBuf| store_on(path).canonicalize().is_ok_and(|it| it == store);
    let record = Record::newest(&drives).filter(|_| paths.iter().any(is_named));
    let Some(record) = record else {
        let paths = arguments(paths);
        return Err(refusal(format!("run this command where the server's drives are {paths}")));
    };

    let is_other = |drive: &&Drive| {
        drive.stamp.is_some() && drive.record.as_ref().map(|it| it.cluster) != Some(record.cluster)
    };
    let why = if record.phase != Phase::Served {
        "the import has not finished".to_owned()
    } else if record.not_imported > 0 {
        let objects = count(record.not_imported, "object");
        format!("{objects} could not be imported. {NEVER_IMPORTED}")
    } else if record.has_diverged {
        format!("MinIO may have data that was not imported. {NEVER_IMPORTED}")
    } else if !record.has_stamps_of(&drives) {
        "MinIO has run since this server started. Stop MinIO, and restart the server".to_owned()
    } else if record.cluster != context.api.cluster() {
        "MinIO's data was imported into another store".to_owned()
    } else if let Some(drive) = drives.iter().find(is_other) {
        format!("{} has no record of this import. Restart the server", drive.path.display())
    } else {
        return Ok((record, drives));
    };
    Err(refusal(why))
}

/// Fails if the store is degraded, or loses data after fewer disk failures than MinIO would.
fn require_redundancy(
    status: &ClusterStatus,
    record: &Record,
    drives: &[PathBuf],
) -> anyhow::Result<()> {
    let degraded = |what: &str| {
        refusal(format!("the store is degraded. {}. See: ferrozone status", printable(what)))
    };
    let mut problems = status.problems.iter().flat_map(|problem| problem.with_consequences());
    if let Some(problem) = problems.find(|problem| !HARMLESS.contains(&problem.code)) {
        return Err(degraded(&problem.what));
    }
    let tolerance =
        status.tolerance.as_ref().ok_or_else(|| degraded("Its redundancy is unknown"))?;
    if tolerance.is_reduced {
        return Err(degraded(&tolerance.sentence));
    }

    // Parity is no protection if all drives are directories on one device.
    let devices = drives.iter().map(|drive| Ok(drive.metadata()?.dev()));
    let devices = devices.collect::<anyhow::Result<std::collections::BTreeSet<_>>>()?;
    let theirs = if devices.len() > 1 { record.parity as u64 } else { 0 };
    if u64::from(tolerance.disks_without_loss) < theirs {
        return Err(refusal(format!(
            "MinIO tolerated {} without data loss, but this store tolerates only {}. If you accept \
             that, stop the server, and delete the buckets' directories and .minio.sys yourself",
            count(theirs, "disk failure"),
            tolerance.disks_without_loss
        )));
    }
    Ok(())
}

/// Fails if the absent versions may have been lost in a recovery, instead of deleted by clients.
fn require_no_loss(status: &ClusterStatus, found: &ImportVerification) -> anyhow::Result<()> {
    let is_recovered = status.raft_groups().any(|group| group.recovery.era_floor > 0);
    if is_recovered && found.absent > 0 {
        return Err(refusal(format!(
            "the store lacks {}, and its metadata has been recovered. If the recovery lost them, \
             {NEVER_IMPORTED}",
            count(found.absent, "imported version")
        )));
    }
    Ok(())
}

/// Opens MinIO's files. Fails unless its data is still what was imported.
async fn open_unchanged(record: &Record, paths: &[PathBuf]) -> anyhow::Result<MinioDirectories> {
    let read = async {
        let source = MinioDirectories::open(paths, MinioSecrets::of_environment()?).await?;
        anyhow::Ok((digest_of(&source).await?, source))
    };
    let (digest, source) = read.await.map_err(|error| {
        refusal(format!(
            "MinIO's files cannot be read: {error:#}. This command needs the same MINIO_* \
             variables as the server"
        ))
    })?;
    if record.digest != Some(digest) {
        return Err(refusal("MinIO has changed objects, buckets or users since the import"));
    }
    Ok(source)
}

async fn read_back(
    source: &MinioDirectories,
    server: &Server,
) -> anyhow::Result<ImportVerification> {
    let found = Box::pin(verify_minio_import(source, &server.s3_client()?)).await?;
    if found.different > 0 {
        found.differences.iter().for_each(|it| note(&it.to_string()));
        let objects = count(found.different, "object");
        return Err(refusal(format!("{objects} could not be read back, or differed from MinIO's")));
    }
    Ok(found)
}

/// Deletes on all drives concurrently. Returns the directories that remain.
async fn delete(deletion: &Deletion, drives: &[PathBuf]) -> anyhow::Result<Vec<PathBuf>> {
    // Each level of a deep key needs an open directory.
    platform::open_files::raise_limit();
    for drive in drives {
        let written = write_plan(deletion, drive);
        written.with_context(|| format!("write {}", cleanup_file(drive).display()))?;
    }

    let delete = |drive: &PathBuf| {
        let (deletion, drive) = (deletion.clone(), drive.clone());
        blocking(move || deletion.run(&drive))
    };
    let outcomes = futures_util::future::join_all(drives.iter().map(delete)).await;
    outcomes.into_iter().collect::<anyhow::Result<()>>()?;

    let mut kept = Vec::new();
    for drive in drives {
        unless_absent(std::fs::remove_file(cleanup_file(drive)))?;
        kept.extend(minio_format::top_level_entries(drive)?);
    }
    Ok(kept)
}

/// Durably writes `minio-cleanup.json`. It belongs to the store's owner even if root writes it.
/// Root does not switch to that user, who may not be allowed to delete MinIO's files.
fn write_plan(deletion: &Deletion, drive: &Path) -> anyhow::Result<()> {
    let store = store_on(drive);
    let mut file = tempfile::NamedTempFile::new_in(&store)?;
    if is_root() {
        let owner = store.metadata()?;
        std::os::unix::fs::fchown(&file, Some(owner.uid()), Some(owner.gid()))?;
    }
    file.write_all(&serde_json::to_vec_pretty(deletion)?)?;
    file.as_file().sync_all()?;
    file.persist(cleanup_file(drive))?;
    Ok(platform::fs::current().sync_dir(&store)?)
}
