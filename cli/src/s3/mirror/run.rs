//! The steps of a whole run, which the command and the drop-in mode share: the buckets one after
//! another, and then the users.

use admin_api::{ChangeEncryptionKey, Client};
use anyhow::Context;
use wire::om::{EncryptionKeyChange, ListEncryptionKeys};

use super::bucket::{MirrorRun, is_target_full};
use super::minio::{IamExport, IamImport, UnconfirmedUsers, unconfirmed_users};
use super::options::MirrorOptions;
use super::report::MirrorReport;
use super::source::MirrorSource;
use crate::address::S3Address;
use crate::s3::steps::is_fatal;

const UNCONFIRMED_NOTE: &str = "the exported keys were not checked, because the source is not a \
    running MinIO with a reachable admin API. An untrusted user of MinIO can replace another \
    user's key in an export";

/// Returns the sources and targets of buckets that keep their names.
pub(super) fn whole_buckets(names: &[String]) -> Vec<(S3Address, S3Address)> {
    names.iter().map(|name| (S3Address::new(name, ""), S3Address::new(name, ""))).collect()
}

impl MirrorRun<'_> {
    /// Mirrors each source to its target. One that fails is a difference, and the others go on.
    pub(super) async fn mirror_all(
        &self,
        locations: &[(S3Address, S3Address)],
    ) -> anyhow::Result<()> {
        if let MirrorSource::Directories(directories) = self.source {
            for warning in directories.store().warnings() {
                self.report.note_once(warning.clone())?;
            }
            // If this fails, each object that needs the key is reported.
            if let Some(key) = directories.kms_key_name()
                && let Err(error) = self.provide_key(key).await
            {
                let note = format!("the encryption key {key} was not created: {error:#}");
                self.report.note_once(note)?;
            }
        }

        for (from, to) in locations {
            let outcome = self.mirror(from, to).await;
            let cleaned = self.cleanup.run(self.target).await;
            match outcome.and(cleaned) {
                Ok(()) => {}
                // A server is unreachable or full, so the other buckets would fail too.
                Err(error) if is_fatal(&error) || is_target_full(&error) => {
                    return Err(error.context(format!("mirror {from}")));
                }
                Err(error) => {
                    self.report.totals.borrow_mut().incomplete += 1;
                    self.report.differs(from, to, &[format!("{error:#}")])?;
                }
            }
        }
        Ok(())
    }

    /// Creates a key for SSE-KMS, unless the target has one with this name. It gets new material.
    async fn provide_key(&self, name: &str) -> anyhow::Result<()> {
        let api = self.target.admin()?;
        if !api.call(ListEncryptionKeys {}).await?.iter().any(|found| found.key == name) {
            if !self.args.dry_run {
                let (key, change) = (name.to_owned(), EncryptionKeyChange::Create);
                api.call(ChangeEncryptionKey { key, change, account: None }).await?;
            }
            self.report.updated(format!("the encryption key {name}"))?;
        }
        self.provided_key.replace(Some(name.to_owned()));
        Ok(())
    }
}

/// Imports MinIO's users, groups, policies and keys. `source` tells who its root user is.
pub(super) async fn import_users(
    options: &MirrorOptions,
    export: &IamExport,
    source: Option<MirrorSource<'_>>,
    api: &Client,
    report: &MirrorReport,
) -> anyhow::Result<()> {
    let root = match source {
        // A key that MinIO accepts but does not export is its root user's.
        Some(MirrorSource::Server(server)) => {
            server.client.list_buckets().await.context("list the buckets of the source")?;
            Some(server.access_key.as_str())
        }
        Some(MirrorSource::Directories(directories)) => directories.root_user(),
        None => None,
    };

    // The reader of MinIO's directories recognizes a service account in a user's file itself.
    let unconfirmed = match source {
        Some(MirrorSource::Server(server)) => {
            let check = unconfirmed_users(&server.client, |user| server.client_of(user), export);
            check.await.context("no users were imported; run the same command again")?
        }
        Some(MirrorSource::Directories(_)) => Some(UnconfirmedUsers::new()),
        None => None,
    };
    if unconfirmed.is_none() && export.has_users() {
        report.note_once(UNCONFIRMED_NOTE.to_owned())?;
    }
    let unconfirmed = unconfirmed.unwrap_or_default();

    let import =
        async { IamImport::new(options, api, report).await?.run(export, root, &unconfirmed).await };
    import.await.context("the import of users stopped; the same command continues it")
}
