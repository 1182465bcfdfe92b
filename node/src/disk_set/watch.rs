//! Watches each of several disks, takes it out when it fails, and takes its replacement into service.
//!
//! Not here: the probe itself (`disk`), moving the voters of a lost disk (`membership`).

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use client::service::call_scm;
use tokio::time::sleep;
use wire::operator::{DatanodeChange, ListDatanodes, SetDatanode};

use super::disk::Disk;
use super::disk::WriteFailure;
use super::list::REPLACE_NAME;
use super::survey::{AdoptedDisk, Findings, is_ready_for_format, on_disk};
use super::{DiskSet, PROBE_INTERVAL};

/// A directory is no longer watched for a replacement after it has hung this often, because each
/// time leaves a thread behind.
const HANGS_MAX: usize = 64;

impl DiskSet {
    /// Runs a disk's datanode, and watches the disk until it fails.
    pub(super) async fn watch(
        self: Arc<Self>,
        disk: Arc<Disk>,
        is_replacement: bool,
        is_founding: bool,
    ) {
        let serve = async {
            // A datanode proves that the store exists, so it comes after both groups.
            if is_founding && !self.config.is_cluster() {
                self.links.scm_voters.wait_for_leader().await;
                self.links.om_voters.wait_for_leader().await;
            }
            if let Err(error) = self.start_datanode(&disk).await {
                return error;
            }

            // The next start needs the operator's word too, if this one fails.
            self.wait_until_started().await;
            while is_replacement && let Err(error) = self.forget_predecessor(&disk).await {
                tracing::info!(disk = %disk.name(), %error, "the old disk is not forgotten yet");
                sleep(PROBE_INTERVAL).await;
            }
            std::future::pending().await
        };
        let probe = async {
            loop {
                sleep(PROBE_INTERVAL).await;
                if let Err(error) = disk.probe(self.config.scm.dead_after.0).await {
                    return error;
                }
            }
        };
        let error = tokio::select! {
            biased;
            error = serve => error,
            error = probe => error,
        };

        let why = format!("{error:#}");
        let readable = disk.datanode().filter(|_| error.is::<WriteFailure>());
        disk.stop_writing(&why);
        let replicas = self
            .links
            .om_voters
            .all()
            .into_values()
            .chain(self.links.scm_voters.all().into_values());
        replicas
            .filter(|replica| replica.disk.id == disk.id)
            .for_each(|replica| replica.bulkhead.stop(&why));
        self.spawn(self.clone().await_replacement(disk.path.clone()));

        // Repair and readers use the disk for as long as it can be read.
        let is_in_place =
            || matches!(self.disks.lock().get(&disk.path), Some(Ok(it)) if Arc::ptr_eq(it, &disk));
        while readable.is_some_and(|datanode| !datanode.is_gone()) && is_in_place() {
            sleep(PROBE_INTERVAL).await;
        }
        disk.take_out(&why);
    }

    /// Waits until an operator has put an empty disk into an unused directory, and takes it into
    /// service. The future is boxed, because it and `watch` start one another.
    pub(super) fn await_replacement(
        self: Arc<Self>,
        path: PathBuf,
    ) -> futures_util::future::BoxFuture<'static, ()> {
        Box::pin(async move {
            self.wait_until_started().await;
            let mut hangs = 0;
            while hangs < HANGS_MAX {
                sleep(PROBE_INTERVAL / 2).await;
                let dir = path.clone();
                let outcome = match on_disk(move || is_ready_for_format(&dir)).await {
                    Ok(true) => self.replace(&path).await,
                    Ok(false) => continue,
                    Err(error) => {
                        let kind = error.downcast_ref::<std::io::Error>().map(std::io::Error::kind);
                        hangs += usize::from(kind == Some(ErrorKind::TimedOut));
                        continue;
                    }
                };
                match outcome {
                    Ok(()) => return,
                    Err(error) => {
                        drop(self.disks.lock().insert(path.clone(), Err(format!("{error:#}"))))
                    }
                }
            }
        })
    }

    async fn replace(self: &Arc<Self>, path: &Path) -> anyhow::Result<()> {
        let old = self.disks.lock().get(path).cloned();
        if let Some(Ok(old)) = old {
            old.close().await;
        }

        let mut list = self.list.lock().await;
        let (dir, known) = (path.to_owned(), list.clone());
        let adopted = on_disk(move || AdoptedDisk::adopt(Findings::of(&dir)?, &known)).await?;
        list.place(&adopted);
        list.note_roles(&self.config);
        let disk = Disk::new(adopted, &self.config, &self.links.scm, (None, false))?;
        self.disks.lock().insert(path.to_owned(), Ok(disk.clone()));
        self.save_list(&mut list).await;

        tracing::info!(disk = %disk.name(), "a disk was replaced");
        self.spawn(self.clone().watch(disk, true, false));
        Ok(())
    }

    /// Has SCM forget the datanode that a new disk replaces, so that repair does not wait for it.
    async fn forget_predecessor(&self, disk: &Disk) -> anyhow::Result<()> {
        let running: Vec<_> = self
            .working_disks()
            .iter()
            .filter_map(|disk| disk.datanode().map(datanode::Datanode::id))
            .collect();
        // The only data disk of a single server had the only copy. It must be able to come back.
        let has_other_copies = self.config.is_cluster() || self.config.data_disk_count() > 1;
        let datanodes = call_scm(&*self.links.scm, ListDatanodes {}).await?;
        for known in datanodes.into_iter().filter(|_| has_other_copies) {
            let datanode = known.datanode.id;
            // It may have failed before the server became a node of a cluster.
            let had_path = known.datanode.address.is_none() && disk.path == Path::new(&known.node);
            if (known.node == disk.name() || had_path) && !running.contains(&datanode) {
                let forget = SetDatanode { datanode, change: DatanodeChange::Forget, force: true };
                call_scm(&*self.links.scm, forget).await?;
            }
        }

        let permission = disk.path.join(REPLACE_NAME);
        on_disk(move || Ok(platform::fs::current().remove_file(&permission)?)).await
    }
}
