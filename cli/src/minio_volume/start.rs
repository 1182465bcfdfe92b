//! The start of a server on MinIO's volume.
//!
//! ```text
//!   find    reads the state on each drive                          an ordinary restart ends here
//!   check   reads MinIO's metadata: has it changed, does it fit?   before the node starts
//!   open    imports, and records that clients will be admitted     before the node is ready
//! ```
//!
//! Liveness checks succeed during both long steps. `mirror` continues an interrupted copy by
//! itself, so the record needs no position. Nothing is written before `check` has passed, and an
//! existing record changes only in `open`, when the node holds the locks of the disks.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use admin_api::GetStatus;
use anyhow::{Context, anyhow, bail, ensure};
use node::config::{Config, Role, STORE_ON_MINIO_DRIVE};
use node::identity::NodeIdentity;
use node::{LivenessPorts, Node, SetupError};
use s3_client::{Credentials, S3Client};
use sha2::{Digest, Sha256};
use wire::limits::SESSION_SILENCE_MS;
use wire::om::PauseLifecycle;

use super::drive::{Drive, Phase, Record, arguments, blocking, on_each, store_on};
use super::space::Inventory;
use super::usage;
use crate::connection::{PATIENCE, S3_CONNECTIONS};
use crate::provision::own_clients;
use crate::s3::{
    ImportTarget, MinioDirectories, MinioSecrets, MirrorOutcome, import_minio, is_target_full,
};
use crate::show::{count, printable, size, span};

/// How messages refer to `node.minio_accept`. Most users of this mode have no configuration file.
const ACCEPT_VARIABLE: &str = "FERROZONE_NODE__MINIO_ACCEPT";
/// Maximum number of differences that the error of an incomplete import repeats.
const EXAMPLES_MAX: usize = 3;
/// Number of early retries of an import that found the drives full. The pauses before them double
/// from 1 s, because each attempt lists all objects again.
const EARLY_RETRIES: u32 = 9;
/// Time for the background workers to free blocks, in addition to the timeouts that they wait for.
const FREEING_MARGIN: Duration = Duration::from_secs(5 * 60);
/// The marker that `ferrozone disk replace` writes.
const REPLACE_NAME: &str = "replace";
/// What to say instead of anything that relies on MinIO's files.
const IN_CLEANUP: &str = "MinIO's files are partly deleted, because a cleanup was interrupted. Do \
                          not start MinIO on them";

/// The drives of a server whose store is in `.ferrozone`.
pub(crate) struct Volume {
    paths: Vec<PathBuf>,
    /// Those that are readable.
    drives: Vec<Drive>,
    record: Record,
    /// Set if the import has not finished.
    source: Option<MinioDirectories>,
    /// The total size of the objects in `source`.
    source_bytes: u64,
}

impl Volume {
    /// Returns the volume on which a server's store is, if MinIO wrote it. `is_for_cluster` tells
    /// whether the node is asked to found or join a cluster.
    pub(crate) fn find(config: &Config, is_for_cluster: bool) -> anyhow::Result<Option<Self>> {
        let stores = config.all_disks().filter(|dir| !config.metadata_dirs.contains(dir));
        let drive = |store: &PathBuf| {
            let store = store.ends_with(STORE_ON_MINIO_DRIVE).then_some(store)?;
            Some(std::path::absolute(store).ok()?.parent()?.components().collect())
        };
        let Some(paths) = stores.map(drive).collect::<Option<Vec<PathBuf>>>() else {
            return Ok(None);
        };

        let (mut drives, mut failure) = (Vec::new(), None);
        for found in on_each(&paths, Drive::read) {
            match found {
                Ok(drive) => drives.push(drive),
                Err(error) => failure = Some(error),
            }
        }
        let has_store = drives.iter().any(|drive| drive.has_store);
        let has_minio = drives.iter().any(|drive| drive.stamp.is_some());
        let record = match Record::newest(&drives) {
            Some(record) => record,
            // Clients may have used this store, so it must not be imported into.
            None if has_store && has_minio => {
                Record { phase: Phase::Served, has_diverged: true, ..Record::default() }
            }
            None if config.is_minio() && (has_minio || !has_store && failure.is_some()) => {
                Record::default()
            }
            None => return Ok(None),
        };
        let volume = Self { paths, drives, record, source: None, source_bytes: 0 };

        if volume.record.phase < Phase::Served {
            let has_roles = Role::ALL.into_iter().all(|role| config.has_role(role));
            let obstacle = match failure {
                Some(error) => Some(error),
                None if !config.is_minio() => {
                    Some(anyhow!("it continues only with --compat minio"))
                }
                None if is_for_cluster || !has_roles => {
                    Some(anyhow!("it needs a single server with all roles, and no cluster options"))
                }
                None => None,
            };
            obstacle.map_or(Ok(()), |error| Err(volume.cannot_import(error)))?;
        } else if failure.is_none() && !has_store {
            bail!(
                "the store that was imported from MinIO is missing, and nothing was changed. \
                 Restore it. To start over with what MinIO's files hold, move these away: {}",
                volume.stores()
            );
        }
        Ok(Some(volume))
    }

    /// Returns whether this start reads all of MinIO's metadata, which can take long.
    pub(crate) fn needs_check(&self) -> bool {
        self.record.phase == Phase::Importing || !self.record.has_stamps_of(&self.drives)
    }

    /// Fails if the node must not start. Otherwise prepares the drives and `config` for it.
    pub(crate) async fn check(
        &mut self,
        config: &mut Config,
        identity: &NodeIdentity,
    ) -> anyhow::Result<()> {
        self.forward_replacements();
        if !self.needs_check() {
            return Ok(());
        }

        let ports = LivenessPorts::open(config, identity).await?;
        let outcome = match self.record.phase {
            Phase::Importing => self.prepare_import(config).await,
            Phase::Imported | Phase::Served => self.check_for_changes(config).await,
        };
        ports.close().await;
        config.is_importing = self.source.is_some();
        outcome.context(SetupError)
    }

    /// Moves the marker of a replaced disk into `.ferrozone`. While the server is stopped, `disk
    /// replace` cannot know that it belongs there.
    fn forward_replacements(&self) {
        let empty = self.drives.iter().filter(|drive| !drive.has_store && drive.stamp.is_none());
        let forward = |drive: &Path| {
            let (marker, store) = (drive.join(REPLACE_NAME), store_on(drive));
            if marker.is_file() {
                std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&store)?;
                std::fs::rename(&marker, store.join(REPLACE_NAME))?;
            }
            Ok(())
        };
        let results = on_each(&Vec::from_iter(empty.map(|drive| drive.path.clone())), forward);
        for error in results.into_iter().filter_map(Result::err) {
            tracing::warn!(%error, "could not prepare a replaced disk");
        }
    }

    async fn prepare_import(&mut self, config: &Config) -> anyhow::Result<()> {
        tracing::info!(drives = arguments(&self.paths), "found MinIO's data; reading its metadata");
        let read = async {
            let source = self.open_source().await?;
            let (given, all) = (self.paths.len(), source.store().drive_count());
            ensure!(given >= all, "MinIO had {all} drives, but the command line has only {given}");

            let store = source.store().clone();
            let inventory = blocking(move || Inventory::of(&store));
            let found = tokio::try_join!(digest_of(&source), inventory, self.measure())?;
            Ok((source, found))
        };
        let (source, (digest, inventory, stamps)) =
            read.await.map_err(|error| self.cannot_import(error))?;

        // Continuing would keep the objects and users that MinIO has deleted meanwhile.
        let has_run = !self.record.has_stamps_of(&self.drives);
        if has_run && self.record.digest.as_ref().is_some_and(|before| *before != digest) {
            bail!(
                "MinIO has changed objects, buckets or users since the import started, so it \
                 cannot continue. No client has used the copy yet. To import again, delete {}",
                self.stores()
            );
        }

        // An empty directory may be a mount point, and the store's disk would be created below it.
        let is_new = !self.drives.iter().any(|drive| drive.has_store);
        let absent = source.store().missing_drives();
        if is_new && absent > 0 {
            let warnings = source.store().warnings();
            let choice = choice("missing", warnings);
            ensure!(
                is_accepted(config, &choice),
                "{absent} of MinIO's drives cannot be read or are not mounted ({}). Nothing was \
                 changed. Mount them, and start again. If their data is lost, and the store may use \
                 these directories as its disks, set {ACCEPT_VARIABLE}={choice}",
                printable(&warnings.join("; "))
            );
        }

        let missing = inventory.missing_bytes(&self.paths, config)?;
        if missing > 0 {
            return Err(self.cannot_import(anyhow!(
                "a second copy of its {} does not fit. The drives need {} more free space",
                size(inventory.bytes),
                size(missing)
            )));
        }

        self.record.parity = inventory.parity;
        (self.record.digest, self.record.stamps) = (Some(digest), stamps);
        if is_new {
            self.create_stores().map_err(|error| self.cannot_import(error))?;
        }
        tracing::info!(
            versions = inventory.versions,
            size = size(inventory.bytes),
            "{} the import of MinIO's data. Clients are not served until it has finished",
            if is_new { "starting" } else { "resuming" }
        );
        (self.source, self.source_bytes) = (Some(source), inventory.bytes);
        Ok(())
    }

    /// Creates `.ferrozone` with the first record on each drive.
    fn create_stores(&mut self) -> anyhow::Result<()> {
        self.require_unchanged()?;
        for drive in &mut self.drives {
            let store = store_on(&drive.path);
            let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&store);
            created.with_context(|| format!("create {}", store.display()))?;
            platform::fs::current().sync_dir(&drive.path)?;
            self.record.write(&drive.path)?;
            drive.record = Some(self.record.clone());
        }
        Ok(())
    }

    async fn check_for_changes(&mut self, config: &Config) -> anyhow::Result<()> {
        tracing::info!("MinIO may have run since the import; reading its metadata for changes");
        let digest = async { digest_of(&self.open_source().await?).await }.await;

        if !digest.as_ref().is_ok_and(|now| self.record.digest.as_ref() == Some(now)) {
            let choice = choice("changes", self.drives.iter().flat_map(|drive| &drive.stamp));
            let finding = match (&self.record.digest, &digest) {
                (None, _) => "the record of the import is missing, so the store may lack some of \
                              MinIO's data"
                    .to_owned(),
                (_, Err(error)) => format!(
                    "MinIO may have changed its data since the import, and it cannot be read \
                     ({error:#})"
                ),
                (_, Ok(_)) => "MinIO has changed objects, buckets or users since the import".into(),
            };
            let alternative = match self.is_in_cleanup() {
                true => {
                    format!("{IN_CLEANUP}, and keep the store, which has the only complete copy")
                }
                false => format!(
                    "To import MinIO's current data instead, and give up whatever only Ferrozone \
                     has, move these away: {}",
                    self.stores()
                ),
            };
            ensure!(
                is_accepted(config, &choice),
                "{finding}. Nothing was changed. To serve Ferrozone's store without MinIO's \
                 changes, set {ACCEPT_VARIABLE}={choice}. {alternative}"
            );
            tracing::warn!("{finding}. The store is served as it is (node.minio_accept)");
            (self.record.digest, self.record.has_diverged) = (digest.ok(), true);
        }
        self.record.stamps = self.measure().await?;
        Ok(())
    }

    /// Finishes the import if necessary. After this the node may admit clients.
    pub(crate) async fn open(mut self, node: &mut Node) -> anyhow::Result<()> {
        self.record.drives = self.paths.clone();
        if self.record.phase < Phase::Served {
            self.require_unchanged().context(SetupError)?;
        }
        if let Some(source) = self.source.take() {
            self.save();
            self.import(&source, node).await?;
            self.record.phase = Phase::Imported;
            self.record.cluster = Some(node.cluster_key().id);
        }

        if self.record.phase == Phase::Imported {
            if let Some(error) = self.save().pop() {
                let why = "the end of the import must be recorded on every drive. Mount or replace \
                           this one, and start again";
                return Err(error.context(why).context(SetupError));
            }
            self.record.phase = Phase::Served;
        }
        // A server must start on a full or failed disk. The next start repeats this.
        for error in self.save() {
            tracing::warn!(
                error = format!("{error:#}"),
                "could not update the record of the import"
            );
        }

        if self.is_in_cleanup() {
            tracing::warn!("{IN_CLEANUP}. To finish the cleanup, run: ferrozone purge-minio");
        } else if self.drives.iter().any(|drive| drive.stamp.is_some()) {
            tracing::info!(
                "MinIO's files are unchanged, so MinIO can still start on this volume. Going back \
                 to it loses all writes since the import. To delete its files, run: ferrozone \
                 purge-minio"
            );
        } else {
            return Ok(());
        }
        node.set_minio_usage(usage::monitor(self.paths, self.record.stamps));
        Ok(())
    }

    async fn import(&mut self, source: &MinioDirectories, node: &mut Node) -> anyhow::Result<()> {
        let dial = node.open_for_import().await?;
        let (root, _) = node.root_credentials();
        let region = node.endpoints().region.clone();
        let s3 = S3Client::new(s3_client::Config {
            credentials: Some(Credentials::new(&root.access_key, &root.secret_key)),
            region: region.clone(),
            dial: Some(dial),
            connections: S3_CONNECTIONS,
            patience: PATIENCE,
            ..s3_client::Config::new("http://127.0.0.1".parse()?)
        });
        let has_single_replica_classes = !node.config().s3.single_replica_classes.is_empty();
        let admin = own_clients(node)?.0;
        let target = ImportTarget { s3, admin, region, has_single_replica_classes };

        // What a rule expires in a finished bucket would be a difference after an interruption.
        target.admin.call(PauseLifecycle { is_paused: true }).await?;
        let delete_grace = node.config().om.delete_grace.0;
        let outcome = self.copy(source, &target, None, delete_grace).await?;

        let drives = on_each(&self.paths, Drive::read).into_iter().flatten();
        if !self.record.has_stamps_of(&Vec::from_iter(drives)) {
            let why = "MinIO's files changed during the import. Stop MinIO, and start again";
            return Err(anyhow!(why).context(SetupError));
        }

        // The report keeps only the first differences, and which those are varies from run to run.
        let names = BTreeSet::from_iter(outcome.differences.iter().map(|it| it.source.clone()));
        let has_all_names = outcome.differences.len() as u64 == outcome.different;
        let finding = [outcome.different.to_string()].into_iter().chain(self.record.digest.clone());
        let finding = finding.chain(names.iter().filter(|_| has_all_names).cloned());
        let choice = choice("incomplete", finding);
        if outcome.different > 0 && !is_accepted(node.config(), &choice) {
            let examples = outcome.differences.iter().take(EXAMPLES_MAX);
            let examples = Vec::from_iter(examples.map(|it| printable(&it.to_string())));
            return Err(anyhow!(
                "the import of MinIO's data is incomplete: {} could not be imported ({}). The log \
                 above lists all. MinIO's files are unchanged. Fix the cause and start again, or \
                 serve the store without them: {ACCEPT_VARIABLE}={choice}",
                count(outcome.different, "item"),
                examples.join("; ")
            )
            .context(SetupError));
        }
        if outcome.different > 0 {
            tracing::info!("completing the import without the accepted losses (node.minio_accept)");
            self.copy(source, &target, Some(&outcome), delete_grace).await?;
        }

        target.admin.call(PauseLifecycle { is_paused: false }).await?;
        self.record.not_imported = outcome.incomplete;
        self.record.other_differences = outcome.different.saturating_sub(outcome.incomplete);
        self.record.examples = names.into_iter().take(EXAMPLES_MAX).collect();
        tracing::info!(
            buckets = outcome.buckets,
            not_imported = outcome.different,
            "finished the import of MinIO's data"
        );
        Ok(())
    }

    /// Runs the import. If the drives are full, waits until failed uploads no longer take space.
    /// Only a running server frees that, so after an exit the next start would find none either.
    async fn copy(
        &self,
        source: &MinioDirectories,
        target: &ImportTarget,
        accepted: Option<&MirrorOutcome>,
        delete_grace: Duration,
    ) -> anyhow::Result<MirrorOutcome> {
        let mut pauses = pauses_when_full(delete_grace);
        loop {
            let outcome = Box::pin(import_minio(source, target, accepted)).await;
            if !outcome.as_ref().is_err_and(is_target_full) {
                let stopped = "the import of MinIO's data stopped. The next start resumes it";
                return outcome.context(stopped);
            }

            let Some(pause) = pauses.next() else { break };
            tracing::warn!(
                "the import of MinIO's data is waiting for free space, which interrupted uploads \
                 may still take. It retries in {}. If you enlarge the drives, restart the server \
                 to resume immediately",
                span(pause.as_millis() as u64)
            );
            tokio::time::sleep(pause).await;
        }

        let imported_bytes = target.admin.call(GetStatus {}).await?.om.map_or(0, |om| om.bytes);
        let error = anyhow!(
            "a second copy of its {} does not fit. The drives are full, and need space for {} \
             more, plus redundancy. If you enlarge them, the next start resumes the import",
            size(self.source_bytes),
            size(self.source_bytes.saturating_sub(imported_bytes))
        );
        Err(self.cannot_import(error).context(SetupError))
    }

    /// Fails if MinIO or another server has changed the drives since they were examined.
    fn require_unchanged(&self) -> anyhow::Result<()> {
        for (before, now) in self.drives.iter().zip(on_each(&self.paths, Drive::read)) {
            let now = now?;
            ensure!(
                (&now.stamp, &now.record) == (&before.stamp, &before.record),
                "another server is using {}. Stop it, and start again",
                before.path.display()
            );
        }
        Ok(())
    }

    /// Writes the record to the drives on which it differs, and returns the errors.
    fn save(&mut self) -> Vec<anyhow::Error> {
        if Record::newest(&self.drives).as_ref() != Some(&self.record) {
            self.record.sequence += 1;
        }

        // A drive that was unreadable may hang. Only a store that was served can have one.
        let outdated = self.drives.iter_mut().filter(|it| it.record.as_ref() != Some(&self.record));
        let outdated = Vec::from_iter(outdated);
        let (record, is_only) = (self.record.clone(), self.paths.len() == 1);
        let write = move |drive: &Path| {
            // An empty directory may be the mount point of an absent disk.
            let is_in_use = is_only || node::disks::is_formatted(&store_on(drive));
            ensure!(is_in_use, "{} is not in use by the store", drive.display());
            record.write(drive)
        };

        let results = on_each(&Vec::from_iter(outdated.iter().map(|it| it.path.clone())), write);
        let mut errors = Vec::new();
        for (drive, result) in outdated.into_iter().zip(results) {
            match result {
                Ok(()) => drive.record = Some(self.record.clone()),
                Err(error) => errors.push(error),
            }
        }
        errors
    }

    async fn open_source(&self) -> anyhow::Result<MinioDirectories> {
        MinioDirectories::open(&self.paths, MinioSecrets::of_environment()?).await
    }

    /// Returns the stamp of each drive, with the bytes of MinIO's files on it.
    async fn measure(&self) -> anyhow::Result<BTreeMap<String, u64>> {
        let measure = |Drive { path, stamp, .. }: &Drive| {
            let (path, stamp) = (path.clone(), stamp.clone()?);
            // The size is only for the status, so it must not prevent the start.
            Some(blocking(move || Ok((stamp, minio_format::used_bytes(&path).unwrap_or(0)))))
        };
        let sizes = futures_util::future::try_join_all(self.drives.iter().filter_map(measure));
        Ok(sizes.await?.into_iter().collect())
    }

    fn is_in_cleanup(&self) -> bool {
        self.drives.iter().any(|drive| drive.is_in_cleanup)
    }

    fn stores(&self) -> String {
        arguments(self.paths.iter().map(|drive| store_on(drive)))
    }

    fn cannot_import(&self, error: anyhow::Error) -> anyhow::Error {
        anyhow!(
            "MinIO's data cannot be imported on this volume: {error:#}. MinIO's files are \
             unchanged. To import them onto other disks, start a server on empty directories and \
             run this with all of MinIO's drives (docs/guides/minio.md): \
             ferrozone mirror --from-minio {}",
            arguments(&self.paths)
        )
    }
}

/// Returns the pauses before the retries of an import that finds the drives full.
///
/// The blocks of a killed upload are freed when its gateway's session has expired and the delete
/// grace period has passed. Each failed retry leaves such blocks too, so regular retries could keep
/// the drives full forever. The last pause is therefore long enough for all of them to be freed. If
/// the drives fill up after it, they are too small.
fn pauses_when_full(delete_grace: Duration) -> impl Iterator<Item = Duration> {
    let early = (0..EARLY_RETRIES).map(|retry| Duration::from_secs(1 << retry));
    let last = Duration::from_millis(SESSION_SILENCE_MS) + FREEING_MARGIN;
    early.chain([last.saturating_add(delete_grace)])
}

/// Returns the value of `node.minio_accept` that accepts a finding. It is valid for that finding
/// only, because people forget to remove settings.
fn choice(kind: &str, finding: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let mut hash = Sha256::new();
    finding.into_iter().for_each(|part| hash.update(format!("{}\0", part.as_ref())));
    format!("{kind}-{}", hex::encode(&hash.finalize()[..4]))
}

fn is_accepted(config: &Config, choice: &str) -> bool {
    config.node.minio_accept == choice
}

/// Returns the digest of MinIO's objects, buckets and users.
pub(super) async fn digest_of(source: &MinioDirectories) -> anyhow::Result<String> {
    let store = source.store().clone();
    blocking(move || Ok(store.digest()?)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_for_space_ends_after_all_failed_uploads_are_freed() {
        let delete_grace = Duration::from_secs(3600);
        let pauses = Vec::from_iter(pauses_when_full(delete_grace).take(100));
        assert_eq!(pauses[0], Duration::from_secs(1));
        assert!(pauses.iter().sum::<Duration>() < Duration::from_secs(90 * 60));

        // A session expires late by up to a tenth of its timeout.
        let until_freed = Duration::from_millis(SESSION_SILENCE_MS * 11 / 10) + delete_grace;
        assert!(pauses[pauses.len() - 1] > until_freed);
    }
}
