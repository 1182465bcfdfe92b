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
//! Once deleting has begun, MinIO's files can no longer be compared. So the result is first written
//! to the drives as a *plan*. A later run relies on it only for parts 2 and 3 as they were then: it
//! checks that MinIO has not run since, reads all of the store's copies again, repeats part 1, and
//! refuses if the metadata has been recovered since. Every run requires a healthy store that
//! tolerates as many disk failures as MinIO did.
//!
//! A full drive has no room for the plan. It then gets a hard link of that name, which says only
//! that a proof was made, and the plan follows as soon as deleting has freed a block.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io::ErrorKind::{QuotaExceeded, StorageFull};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use admin_api::{ClusterStatus, ErrorResponse, GetStatus, ProblemCode};
use anyhow::Context;
use clap::Args;
use node::files::read_json;
use s3_client::S3Client;
use serde_json::json;
use wire::cluster::group::{GroupInfo, MemberRole, ProtectionState};

use super::delete::{Deletion, unless_absent};
use super::drive::{
    Drive, Phase, RECORD_NAME, Record, arguments, blocking, cleanup_file, on_each, store_on,
};
use super::start::digest_of;
use crate::api::CliContext;
use crate::connection::{ConnectionArgs, Server};
use crate::output::{is_agreed, note, usage};
use crate::owner::is_root;
use crate::s3::{ImportVerification, MinioDirectories, MinioSecrets, verify_minio_import};
use crate::show::{count, printable, size};

/// Problems that do not endanger stored data. The cleanup is the remedy for a full disk, and a
/// shared device counts in the fault tolerance.
const HARMLESS: [ProblemCode; 14] = [
    ProblemCode::DiskNearlyFull,
    ProblemCode::StoreFull,
    ProblemCode::SharedDevice,
    ProblemCode::TargetFailing,
    ProblemCode::TargetBehind,
    ProblemCode::ChangesUndelivered,
    ProblemCode::EventsDropped,
    ProblemCode::AccessLogFailing,
    ProblemCode::AlertsFailing,
    ProblemCode::AbandonedUploads,
    ProblemCode::ProvisioningConflict,
    ProblemCode::CertificateExpiring,
    ProblemCode::CertificateInvalid,
    ProblemCode::CertificateReloadFailed,
];

/// Problems that show a full disk.
const FULL: [ProblemCode; 3] =
    [ProblemCode::DiskNearlyFull, ProblemCode::StoreFull, ProblemCode::VoterFull];
/// Problems that a full disk causes, and that end only when space is freed.
const FROM_FULL: [ProblemCode; 5] = [
    ProblemCode::VoterFull,
    ProblemCode::TooFewDatanodes,
    ProblemCode::StateUnprotected,
    ProblemCode::BackupFailing,
    ProblemCode::BackupOverdue,
];

/// How often the plan is written again while a drive is full.
const PLAN_RETRY_INTERVAL: Duration = Duration::from_millis(10);

const NEVER_IMPORTED: &str = "MinIO's files have the only copy, so keep them";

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
    crate::minio_env::apply()?;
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

    let is_resumed = drives.iter().any(|drive| drive.is_in_cleanup);
    if !is_resumed && drives.iter().all(|drive| drive.stamp.is_none()) {
        return context.done(&json!({ "deleted": false }), "MinIO's files are already deleted.");
    }
    let status = context.api.call(GetStatus {}).await?;
    require_health(&status)?;

    let s3 = server.s3_client()?;
    let (source, unfinished, verification) = if is_resumed {
        note("an earlier cleanup was interrupted; reading all objects again");
        let deletion = read_plan(&paths, &s3).await?;
        let found = Box::pin(ImportVerification::of_copies(&s3, &deletion.buckets)).await?;
        (None, Some(deletion), found)
    } else {
        note("comparing the store with MinIO's files, which reads all objects");
        let source = open_unchanged(&record, &paths).await?;
        let found = Box::pin(verify_minio_import(&source, &s3)).await?;
        (Some(source), None, found)
    };
    require_intact(&verification)?;
    require_no_loss(&status, unfinished.as_ref(), verification.absent)?;
    require_redundancy(&status, &record, &paths)?;

    let summary = summary(&verification, is_resumed, &record);
    let has_plain_files = source.as_ref().is_some_and(|it| it.store().has_plain_files());
    if args.dry_run {
        let verdict = if has_plain_files { PLAIN_FILES } else { "MinIO's files can be deleted" };
        let text = format!("{summary}\n{verdict}. Nothing was changed.");
        return context.done(&result(false, &verification, &record, &[]), &text);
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
            let buckets = buckets.into_iter().map(|bucket| bucket.name).collect();
            Deletion { buckets, era_floor: era_floor(&status) }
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
    context.done(&result(true, &verification, &record, &kept), &text)
}

/// Says what was verified, and what exists only in MinIO's files.
fn summary(verification: &ImportVerification, is_resumed: bool, record: &Record) -> String {
    let ImportVerification { verified, verified_bytes, absent, .. } = verification;
    let mut text =
        format!("Read back {} ({}).", count(*verified, "version"), size(*verified_bytes));
    if !is_resumed {
        text += &format!(" Clients have replaced or deleted {absent} since the import.");
    }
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
    verification: &ImportVerification,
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

/// Fails if the store is degraded. Returns the number of disk failures that lose no data.
fn require_health(status: &ClusterStatus) -> anyhow::Result<u64> {
    let degraded = |what: &str| {
        refusal(format!("the store is degraded. {}. See: ferrozone status", printable(what)))
    };
    let problems = || status.problems.iter().flat_map(|problem| problem.with_consequences());
    let has_state = |state| status.raft_groups().any(|group| group.protection.state == state);
    let is_full =
        problems().any(|it| FULL.contains(&it.code)) || has_state(ProtectionState::NoSpace);
    let is_only_full = is_full && !has_state(ProtectionState::Damaged);
    let is_harmless =
        |code| HARMLESS.contains(&code) || (is_only_full && FROM_FULL.contains(&code));
    if let Some(problem) = problems().find(|problem| !is_harmless(problem.code)) {
        return Err(degraded(&problem.what));
    }
    let tolerance =
        status.tolerance.as_ref().ok_or_else(|| degraded("Its redundancy is unknown"))?;
    match tolerance.is_reduced {
        true => losses_survived_when_full(status).ok_or_else(|| degraded(&tolerance.sentence)),
        false => Ok(tolerance.disks_without_loss.into()),
    }
}

/// Returns the number of disk failures that lose no data, if full disks are the only reason why
/// redundancy is reduced. A voter on such a disk counts for no quorum, but has all its data.
fn losses_survived_when_full(status: &ClusterStatus) -> Option<u64> {
    let voters = |group: &GroupInfo| {
        Vec::from_iter(group.members.iter().filter(|it| it.role == MemberRole::Voter).cloned())
    };
    let groups = Vec::from_iter(status.raft_groups().map(voters));
    let repair = status.repair.as_ref()?;
    let is_intact = groups.iter().flatten().all(|it| it.is_active == Some(true) && !it.is_behind)
        && repair.missing + repair.under_replicated + repair.unhealthy == 0
        && repair.redundancy.unconfirmed + repair.redundancy.below_two == 0
        && !repair.redundancy.is_scan_incomplete;
    if !is_intact || !groups.iter().flatten().any(|voter| voter.is_full) {
        return None;
    }

    let problems = status.problems.iter().flat_map(|problem| problem.with_consequences());
    let is_shared = problems.map(|it| it.code).any(|code| code == ProblemCode::SharedDevice);
    let of_metadata = groups.iter().map(|voters| voters.len().saturating_sub(1) as u64);
    let stored = status.coding.as_ref()?.stored.iter().filter(|it| it.replication.width() > 1);
    let of_data = stored.map(|it| u64::from(it.data_disk_losses));
    of_metadata.chain(of_data).chain(is_shared.then_some(0)).min()
}

/// Fails if the store is degraded, or loses data after fewer disk failures than MinIO would. Call
/// it only after reading back, because its advice relies on that.
fn require_redundancy(
    status: &ClusterStatus,
    record: &Record,
    drives: &[PathBuf],
) -> anyhow::Result<()> {
    let ours = require_health(status)?;

    // Parity is no protection if all drives are directories on one device.
    let devices = drives.iter().map(|drive| Ok(drive.metadata()?.dev()));
    let devices = devices.collect::<anyhow::Result<BTreeSet<_>>>()?;
    let theirs = if devices.len() > 1 { record.parity as u64 } else { 0 };
    if ours < theirs {
        return Err(refusal(format!(
            "MinIO tolerated {} without data loss, but this store tolerates only {ours}. All its \
             copies are intact. If you accept the lower redundancy, stop the server, and delete the \
             buckets' directories and .minio.sys yourself",
            count(theirs, "disk failure"),
        )));
    }
    Ok(())
}

/// Returns a number that grows with each recovery of the store's metadata.
fn era_floor(status: &ClusterStatus) -> u64 {
    status.raft_groups().map(|group| group.recovery.era_floor).max().unwrap_or(0)
}

/// Fails if imported versions may have been lost in a recovery, instead of deleted by clients.
fn require_no_loss(
    status: &ClusterStatus,
    unfinished: Option<&Deletion>,
    absent: u64,
) -> anyhow::Result<()> {
    let lack = match unfinished {
        Some(plan) if plan.era_floor != era_floor(status) => {
            "may lack imported versions".to_owned()
        }
        None if absent > 0 && era_floor(status) > 0 => {
            format!("lacks {}", count(absent, "imported version"))
        }
        _ => return Ok(()),
    };
    Err(refusal(format!(
        "the store {lack}, and its metadata has been recovered. If the recovery lost them, \
         {NEVER_IMPORTED}"
    )))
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

fn require_intact(found: &ImportVerification) -> anyhow::Result<()> {
    if found.different > 0 {
        found.differences.iter().for_each(|it| note(&it.to_string()));
        let objects = count(found.different, "object");
        return Err(refusal(format!("{objects} could not be read back, or differed from MinIO's")));
    }
    Ok(())
}

/// Returns the plan of an interrupted cleanup. If no drive had room for it, only the directories
/// that are still buckets of the store are known to have been imported.
async fn read_plan(drives: &[PathBuf], s3: &S3Client) -> anyhow::Result<Deletion> {
    let read = |drive: &PathBuf| read_json::<Deletion>(&cleanup_file(drive)).ok().flatten();
    if let Some(deletion) = drives.iter().find_map(read) {
        return Ok(deletion);
    }

    let mut names = BTreeSet::new();
    for drive in drives {
        let entries = minio_format::top_level_entries(drive)?;
        names.extend(entries.iter().filter_map(|it| Some(it.file_name()?.to_str()?.to_owned())));
    }
    let buckets = s3.list_buckets().await?.into_iter().map(|bucket| bucket.name);
    Ok(Deletion { buckets: buckets.filter(|name| names.contains(name)).collect(), era_floor: 0 })
}

/// Deletes on all drives concurrently. Returns the directories that remain.
async fn delete(deletion: &Deletion, drives: &[PathBuf]) -> anyhow::Result<Vec<PathBuf>> {
    // Each level of a deep key needs an open directory.
    platform::open_files::raise_limit();

    let mut full = Vec::new();
    for drive in drives {
        match write_plan(deletion, drive) {
            Err(error) if matches!(error.kind(), StorageFull | QuotaExceeded) => {
                // Even this can fail. An interruption then leaves files that look changed, which
                // no later run deletes.
                let _ = link_record(drive);
                full.push(drive);
            }
            other => other.with_context(|| format!("write {}", cleanup_file(drive).display()))?,
        }
    }
    let write_late = async {
        while !full.is_empty() {
            tokio::time::sleep(PLAN_RETRY_INTERVAL).await;
            full.retain(|drive| write_plan(deletion, drive).is_err());
        }
        std::future::pending::<Infallible>().await
    };

    let delete = |drive: &PathBuf| {
        let (deletion, drive) = (deletion.clone(), drive.clone());
        blocking(move || deletion.run(&drive))
    };
    let outcomes = tokio::select! {
        outcomes = futures_util::future::join_all(drives.iter().map(delete)) => outcomes,
        never = write_late => match never {},
    };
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
fn write_plan(deletion: &Deletion, drive: &Path) -> io::Result<()> {
    let store = store_on(drive);
    let mut file = tempfile::NamedTempFile::new_in(&store)?;
    if is_root() {
        let owner = store.metadata()?;
        std::os::unix::fs::fchown(&file, Some(owner.uid()), Some(owner.gid()))?;
    }
    file.write_all(&serde_json::to_vec_pretty(deletion)?)?;
    file.as_file().sync_all()?;
    file.persist(cleanup_file(drive))?;
    platform::fs::current().sync_dir(&store)
}

/// Creates `minio-cleanup.json` without allocating an inode or a block.
fn link_record(drive: &Path) -> io::Result<()> {
    std::fs::hard_link(store_on(drive).join(RECORD_NAME), cleanup_file(drive))?;
    platform::fs::current().sync_dir(&store_on(drive))
}
