//! What a run may do, and where it copies to, independent of where these come from.

use anyhow::anyhow;
use clap::{Args, ValueEnum};
use s3_client::S3Client;

/// What the user may leave behind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Property {
    Metadata,
    Tags,
    Locks,
    Times,
    Acls,
    StorageClass,
    Settings,
    Quotas,
    AdminActions,
    DisabledKeys,
}

#[derive(Debug, Default, Args)]
pub(super) struct MirrorOptions {
    /// Show what would be done, without changing anything.
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Also remove what the source no longer has: copies that this command made, settings of
    /// buckets, legal holds and retentions in governance mode. Replace a bucket's policy and
    /// default retention if they differ. Imported keys are disabled.
    #[arg(long)]
    pub(super) delete: bool,
    /// Also copy the versions, tags and settings that were deleted or changed in the target since
    /// they were last copied.
    #[arg(long)]
    pub(super) recopy: bool,
    /// Do not count these as differences. Locks, times, storage classes, quotas and the settings of
    /// buckets are then not copied either.
    #[arg(long, value_name = "WHAT", value_delimiter = ',')]
    pub(super) ignore: Vec<Property>,
    /// Whether this is the import of the drop-in mode, which ends before any client is served.
    #[arg(skip)]
    pub(super) is_drop_in: bool,
    /// Whether no later run follows and no other client has written to the target. Then newer
    /// versions and the settings of a bucket do not wait for a version that cannot be copied.
    #[arg(skip)]
    pub(super) is_final: bool,
}

impl MirrorOptions {
    pub(super) fn wants(&self, property: Property) -> bool {
        !self.ignore.contains(&property)
    }
}

/// The server that gets the copies.
pub(super) struct MirrorTarget<'a> {
    pub(super) s3: &'a S3Client,
    /// The client of its admin API, or why there is none. Most runs do not need it.
    pub(super) admin: Result<&'a admin_api::Client, &'a anyhow::Error>,
    /// The region of new buckets.
    pub(super) region: &'a str,
}

impl MirrorTarget<'_> {
    pub(super) fn admin(&self) -> anyhow::Result<&admin_api::Client> {
        self.admin.map_err(|error| anyhow!("{error:#}"))
    }
}
