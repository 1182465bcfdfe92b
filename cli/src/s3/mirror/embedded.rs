//! `mirror --from-minio` inside the server, for the drop-in mode. It reports to the log instead of
//! standard output, and returns its totals.

use std::cell::RefCell;
use std::pin::pin;
use std::time::Duration;

use indicatif::ProgressBar;
use s3_client::S3Client;

use super::bucket::MirrorRun;
use super::cleanup::Cleanup;
use super::directories::MinioDirectories;
use super::options::{MirrorOptions, MirrorTarget, Property};
use super::report::{MirrorOutcome, MirrorReport, ReportFormat};
use super::run::{import_users, whole_buckets};
use super::server_settings::report_lost_restrictions;
use super::source::MirrorSource;
use crate::show::size;

/// How often the progress is logged.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// The store that receives an import. Both clients must have the root user's rights.
pub(crate) struct ImportTarget {
    pub(crate) s3: S3Client,
    pub(crate) admin: admin_api::Client,
    /// The region of new buckets.
    pub(crate) region: String,
    /// Whether some storage class has no redundancy here. On MinIO every class has some.
    pub(crate) has_single_replica_classes: bool,
}

/// Imports all buckets and then the users, or continues an import that was interrupted.
///
/// `accepted` is the outcome of an earlier call whose differences the operator has accepted. The
/// buckets that differed are then completed without the versions that cannot be copied. Otherwise
/// one such version would keep its bucket's policy, default retention and default encryption out.
///
/// # Errors
/// If the target is unreachable or full. An object or bucket that cannot be imported is a
/// difference in the outcome instead. So are the users if any of their files cannot be read. None
/// of them is imported then, because that file may hold a denial.
pub(crate) async fn import_minio(
    directories: &MinioDirectories,
    target: &ImportTarget,
    accepted: Option<&MirrorOutcome>,
) -> anyhow::Result<MirrorOutcome> {
    let source = MirrorSource::Directories(directories);
    let mut buckets = source.buckets(false).await?;
    buckets.retain(|name| accepted.is_none_or(|it| it.different_by_bucket.contains_key(name)));
    let locations = whole_buckets(&buckets);

    let options = &MirrorOptions {
        is_drop_in: true,
        is_final: accepted.is_some(),
        ignore: Vec::from_iter(target.has_single_replica_classes.then_some(Property::StorageClass)),
        ..MirrorOptions::default()
    };
    let report = &MirrorReport::new(false, ReportFormat::Log, ProgressBar::hidden());
    report_lost_restrictions(directories, report).await?;
    let export = directories.iam().await;
    if let Err(error) = &export {
        report.left("all users, groups and policies", error)?;
    }

    let run = MirrorRun {
        args: options,
        source,
        target: &MirrorTarget { s3: &target.s3, admin: Ok(&target.admin), region: &target.region },
        is_from_minio: true,
        provided_key: RefCell::default(),
        report,
        cleanup: &Cleanup::default(),
    };
    let mut import = pin!(async {
        run.mirror_all(&locations).await?;
        let Ok(export) = &export else { return Ok(()) };
        import_users(options, export, Some(source), &target.admin, report).await
    });

    loop {
        if let Ok(imported) = tokio::time::timeout(PROGRESS_INTERVAL, &mut import).await {
            return imported.map(|()| report.totals.take());
        }
        let totals = report.totals.borrow();
        tracing::info!(
            buckets = %format!("{} of {}", totals.buckets, locations.len()),
            copied_versions = totals.copied,
            copied = %size(totals.copied_bytes),
            already_imported = totals.unchanged,
            "the import from MinIO is in progress"
        );
    }
}
