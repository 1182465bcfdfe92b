//! The options that select a version or a snapshot of the objects that a command reads.

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use s3_client::{Error, Revision, S3Client};

use crate::output::usage;
use crate::snapshot_client::SnapshotClient;

#[derive(Debug, Args)]
pub(super) struct SourceArgs {
    /// Read this version of the object, as `ls --versions` lists it.
    #[arg(long, value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    version_id: Option<String>,
    /// Read from this snapshot of the bucket.
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    #[arg(conflicts_with = "version_id")]
    snapshot: Option<String>,
}

impl SourceArgs {
    pub(super) fn revision(&self) -> Revision {
        match (&self.version_id, &self.snapshot) {
            (Some(id), _) => Revision::Version(id.clone()),
            (None, Some(name)) => Revision::Snapshot(name.clone()),
            (None, None) => Revision::Current,
        }
    }

    /// Fails if the server would ignore the options.
    pub(super) async fn check(&self, client: &S3Client, bucket: &str) -> anyhow::Result<()> {
        match self.snapshot {
            Some(_) => require_snapshots(client, bucket).await,
            None => Ok(()),
        }
    }
}

/// Fails if the server has no snapshots. It would ignore the parameter and return current objects.
pub(super) async fn require_snapshots(s3: &S3Client, bucket: &str) -> anyhow::Result<()> {
    match (SnapshotClient { s3, bucket }).list().await {
        Ok(None) => Err(usage("--snapshot requires a Ferrozone server")),
        // Reading a snapshot does not require permission to list snapshots.
        Err(Error::S3(error)) if error.status == 403 => Ok(()),
        listing => Ok(listing.map(drop)?),
    }
}
