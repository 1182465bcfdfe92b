//! `chaos --disks`: the faults of one server with several disks.
//!
//! ```text
//!   a disk fails -> [repair -> [a second disk fails]] -> each comes back or is replaced -> repair
//! ```
//!
//! No request may fail or take too long, except while the test itself restarts the server. Each
//! round ends only when status says again that any one disk may fail.
//!
//! Not here: the load and its checks (`chaos`), how a disk is broken (`volumes`).

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use harness::{DiskServer, Program, Role, wait_until_every};
use serde_json::Value;
use tokio::runtime::Runtime;
use wire::erasure::ErasureCode;
use xtask::workspace::Workspace;

use super::volumes::Volumes;
use super::{CLIENTS_PER_GATEWAY, ChaosLoad, ChaosRng, SETTINGS, Target, versions};

/// Maximum time until the server has noticed a fault and repaired what it lost.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(180);
/// Time between two calls of status. Each one starts a process.
const STATUS_INTERVAL: Duration = Duration::from_millis(500);
/// The name of the only gateway.
const GATEWAY: &str = "the server";
/// These are short, so that a disk that hangs is given up within a round, and so that repair has
/// few deleted blocks to copy. Containers fill within seconds, and are coded as soon as they close.
const DISK_SETTINGS: [(&str, &str); 6] = [
    ("FERROZONE_SCM__CONTAINER_SIZE", "32MiB"),
    ("FERROZONE_SCM__CODING_DELAY", "0s"),
    ("FERROZONE_SCM__STALE_AFTER", "6s"),
    ("FERROZONE_SCM__DEAD_AFTER", "8s"),
    ("FERROZONE_SCM__REPAIR_DELAY", "0s"),
    ("FERROZONE_OM__DELETE_GRACE", "40s"),
];

/// What is done to the server in one round.
#[derive(Debug)]
pub(super) enum Fault {
    Kill,
    /// All disks lose what was not synced.
    PowerCut,
    /// A disk fails, and is mended before repair has ended.
    Brief(DiskFault),
    /// A disk fails, and is mended after the others have repaired its data.
    Long(DiskFault),
    /// A second disk fails after the repair of the first.
    Two(DiskFault, DiskFault),
}

/// A disk, and what happens to it.
#[derive(Debug, Clone, Copy)]
pub(super) struct DiskFault(usize, DiskFailure);

/// How a disk fails, and how it is mended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DiskFailure {
    /// Every access fails. It works again after a restart.
    Errors,
    /// Every access fails. A new disk replaces it.
    ErrorsReplaced,
    /// Reads and writes hang, and go on later.
    Hangs,
    /// Only writes hang, and go on later.
    WritesHang,
    /// Its files are deleted. It is then formatted again.
    Wiped,
    /// It is not mounted at one start, and is back at the next.
    Missing,
    /// It is not mounted at a start. A new disk replaces it.
    MissingReplaced,
}
use DiskFailure::{Errors, ErrorsReplaced, Hangs, Missing, MissingReplaced, Wiped, WritesHang};

/// The failures after which the server gives a disk up, and which do not keep it from ending.
const LOSSES: [DiskFailure; 5] = [Errors, ErrorsReplaced, Wiped, Missing, MissingReplaced];

/// The server under test.
pub(super) struct ServerOnDisks {
    /// It is the first field, because the server cannot end while a disk hangs.
    volumes: Volumes,
    server: DiskServer,
}

impl ServerOnDisks {
    /// Starts a server on `count` new disks, and its load.
    pub(super) fn start(
        workspace: &Workspace,
        runtime: &Runtime,
        binary: &Path,
        directory: &Path,
        count: usize,
        request_limit: Duration,
    ) -> Result<(Self, ChaosLoad)> {
        std::fs::create_dir_all(directory).context("make the run's directory")?;
        let directory = directory.canonicalize()?;
        let volumes =
            Volumes::mount(workspace.path("dev/bench/slow-disks/disks"), &directory, count)?;
        let program = Program::new(binary, &[&SETTINGS[..], &DISK_SETTINGS].concat());
        let paths = (0..count).map(|disk| volumes.path(disk)).collect();
        let mut target = Self { server: DiskServer::new(program, &directory, paths)?, volumes };

        // Only a plain server tells the key of the version ids, so the store begins as one.
        let om = target.server.found()?;
        let id_key = runtime.block_on(versions::create_bucket(&om, &target.server.client(1)?))?;
        target.kill()?;
        target.start_server()?;
        target.wait_repaired(&[])?;

        let gateways = vec![(GATEWAY.to_owned(), target.server.client(CLIENTS_PER_GATEWAY + 1)?)];
        let load = ChaosLoad::begin(runtime, gateways, id_key, request_limit)?;
        load.add_cold_client(runtime);
        Ok((target, load))
    }

    fn kill(&mut self) -> Result<()> {
        self.server.kill();
        self.volumes.set_server(None)
    }

    fn start_server(&mut self) -> Result<()> {
        let pid = self.server.start()?;
        self.volumes.set_server(Some(pid))?;
        self.server.wait_ready()
    }

    /// Kills the server, lets `change` work on its disks, and starts it again.
    fn restart(
        &mut self,
        load: &ChaosLoad,
        change: impl FnOnce(&Volumes) -> Result<()>,
    ) -> Result<()> {
        load.avoid(GATEWAY, Role::Gateway);
        self.kill()?;
        change(&self.volumes)?;
        self.start_server()?;
        load.avoid_nobody();
        Ok(())
    }

    fn cut_power(&mut self, load: &ChaosLoad) -> Result<()> {
        // The server must not see that its disks fail one after another.
        let disks = 0..self.volumes.count();
        load.avoid(GATEWAY, Role::Gateway);
        self.server.signal("STOP")?;
        disks.clone().try_for_each(|disk| self.volumes.fail(disk))?;

        self.restart(load, |volumes| disks.into_iter().try_for_each(|disk| remount(volumes, disk)))
    }

    fn inject(&mut self, DiskFault(disk, failure): DiskFault, load: &ChaosLoad) -> Result<()> {
        match failure {
            Errors | ErrorsReplaced => self.volumes.fail(disk),
            Hangs => self.volumes.set_stopped(disk, true),
            WritesHang => self.volumes.set_frozen(disk, true),
            Wiped => self.volumes.wipe(disk),
            Missing | MissingReplaced => self.restart(load, |volumes| volumes.detach(disk)),
        }
    }

    /// Does what an operator would do, by the manual.
    fn mend(&mut self, DiskFault(disk, failure): DiskFault, load: &ChaosLoad) -> Result<()> {
        let path = self.volumes.path(disk);
        if LOSSES.contains(&failure) {
            self.wait_for("the disk is given up", |status| {
                (!is_unused(status, &path)).then(|| "it is in use".to_owned())
            })?;
        }

        match failure {
            Errors => self.restart(load, |volumes| remount(volumes, disk)),
            Missing => self.restart(load, |volumes| volumes.attach(disk)),
            Hangs => self.volumes.set_stopped(disk, false),
            WritesHang => self.volumes.set_frozen(disk, false),
            Wiped => {
                self.volumes.wipe(disk)?;
                self.replace(&path)
            }
            ErrorsReplaced | MissingReplaced => {
                if failure == ErrorsReplaced {
                    self.volumes.detach(disk)?;
                }
                self.volumes.renew(disk)?;
                self.volumes.attach(disk)?;
                self.replace(&path)
            }
        }
    }

    fn replace(&mut self, path: &Path) -> Result<()> {
        self.server.replace_disk(path)?;
        self.wait_for("the new disk is used", |status| {
            is_unused(status, path).then(|| status["disk_set"].to_string())
        })
        .map(drop)
    }

    /// Waits until `problem` finds nothing in the server's status, and returns that status.
    fn wait_for(
        &mut self,
        what: &str,
        problem: impl Fn(&Value) -> Option<String>,
    ) -> Result<Value> {
        let mut last = String::new();
        let waited = wait_until_every(STATUS_INTERVAL, what, REPAIR_TIMEOUT, || {
            self.server.ensure_running()?;
            match self.server.status().map(|status| (problem(&status), status)) {
                Ok((None, status)) => return Ok(Some(status)),
                Ok((Some(problem), _)) => last = problem,
                Err(error) => last = format!("{error:#}"),
            }
            Ok(None)
        });
        waited.with_context(|| format!("last seen: {last}"))
    }

    /// Returns the names of all disks but the `lost` ones.
    fn names_without(&self, lost: &[usize]) -> BTreeSet<String> {
        let left = (0..self.volumes.count()).filter(|disk| !lost.contains(disk));
        left.map(|disk| self.volumes.path(disk).display().to_string()).collect()
    }

    /// Waits until all but the `lost` disks work, and have repaired all that they can.
    fn wait_repaired(&mut self, lost: &[usize]) -> Result<()> {
        let names = self.names_without(lost);
        self.wait_for("repair", |status| lack_of_redundancy(status, &names)).map(drop)
    }

    /// Restarts the server if it has given up a disk that hung, because only a start tries it again.
    fn take_back(&mut self, disk: usize, load: &ChaosLoad) -> Result<()> {
        let (path, names) = (self.volumes.path(disk), self.names_without(&[]));
        let status = self.wait_for("repair after a hang", |status| {
            lack_of_redundancy(status, &names).filter(|_| !is_unused(status, &path))
        })?;
        if is_unused(&status, &path) { self.restart(load, |_| Ok(())) } else { Ok(()) }
    }
}

impl Target for ServerOnDisks {
    type Fault = Fault;

    fn draw(&self, rng: &mut ChaosRng) -> Fault {
        let count = self.volumes.count() as u64;
        let disk = rng.below(count);
        let other = (disk + 1 + rng.below(count - 1)) % count;
        let kind = rng.below(10);

        let mut fault = |disk: u64, hangs: &[DiskFailure]| {
            let failures = [&LOSSES, hangs].concat();
            DiskFault(disk as usize, failures[rng.below(failures.len() as u64) as usize])
        };
        match kind {
            0 => Fault::Kill,
            1 => Fault::PowerCut,
            2..6 => Fault::Brief(fault(disk, &[Hangs, Hangs, WritesHang, WritesHang])),
            6..8 => Fault::Long(fault(disk, &[Hangs, Hangs])),
            _ => Fault::Two(fault(disk, &[]), fault(other, &[Hangs])),
        }
    }

    fn is_survivable(&self, _: &Fault) -> bool {
        true
    }

    fn break_and_heal(
        &mut self,
        fault: &Fault,
        rng: &mut ChaosRng,
        load: &ChaosLoad,
    ) -> Result<()> {
        // Some hangs end before the disk is given up, and some after that.
        let hold = Duration::from_millis(1500 + rng.below(10_000));
        let mut failed = Vec::new();
        match *fault {
            Fault::Kill | Fault::PowerCut => std::thread::sleep(hold / 4),
            Fault::Brief(first) | Fault::Long(first) | Fault::Two(first, _) => {
                self.inject(first, load)?;
                failed.push(first);
            }
        }

        match *fault {
            Fault::Kill => self.restart(load, |_| Ok(()))?,
            Fault::PowerCut => self.cut_power(load)?,
            Fault::Brief(_) => std::thread::sleep(hold),
            Fault::Long(DiskFault(disk, _)) => self.wait_repaired(&[disk])?,
            Fault::Two(DiskFault(disk, _), second) => {
                self.wait_repaired(&[disk])?;
                self.inject(second, load)?;
                failed.push(second);
                std::thread::sleep(hold);
            }
        }

        // The last one comes first, because it may hang, and the other may need a restart.
        for fault in failed.iter().rev() {
            self.mend(*fault, load)?;
        }
        if let Some(DiskFault(disk, Hangs | WritesHang)) = failed.last() {
            self.take_back(*disk, load)?;
        }
        self.wait_repaired(&[])
    }
}

/// Prints how much coding the faults have met, by the server's log in the run's directory. Returns
/// false if a long run has met too little to prove anything.
pub(super) fn report_coding(directory: &Path, faults: u64) -> Result<bool> {
    let log = std::fs::read(directory.join("server.log")).context("read the server's log")?;
    let log = String::from_utf8_lossy(&log);
    let [begun, ended, rebuilds] = ["began to code", "coded a container", "began to rebuild"]
        .map(|event| log.matches(event).count());
    println!("{begun} conversions begun, {ended} completed, {rebuilds} rebuilds of shards begun");

    let is_enough = ended.min(rebuilds) as u64 >= faults / 10;
    if !is_enough {
        println!("FAILED: that is less than one for every ten faults");
    }
    Ok(is_enough)
}

/// Brings a disk back that has failed.
fn remount(volumes: &Volumes, disk: usize) -> Result<()> {
    volumes.detach(disk)?;
    volumes.recover(disk)?;
    volumes.attach(disk)
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Whether status says that the server does not use this directory.
fn is_unused(status: &Value, path: &Path) -> bool {
    items(&status["disk_set"]["unused"]).any(|disk| disk["path"].as_str() == path.to_str())
}

/// Returns what is missing until exactly these disks work and any one of them may fail.
fn lack_of_redundancy(status: &Value, disks: &BTreeSet<String>) -> Option<String> {
    let name = |node: &Value| node["node"].as_str().unwrap_or_default().to_owned();
    let is_working =
        |node: &&Value| node["liveness"] == "live" && node["disks"][0]["is_failed"] == false;
    let working: BTreeSet<String> =
        items(&status["datanodes"]).filter(is_working).map(name).collect();
    if working != *disks {
        return Some(format!("the disks that work are {working:?}"));
    }

    for group in ["om_group", "scm_group"] {
        let members = &status[group]["members"];
        let active = items(members).filter(|at| at["role"] == "voter" && at["is_active"] == true);
        let voters: BTreeSet<String> = active.map(|voter| name(&voter["member"])).collect();
        // A group of five keeps its lost voter while four disks work.
        let counts = (items(members).count(), voters.intersection(disks).count());
        if !matches!((disks.len(), counts), (..=4, (3, 3)) | (4, (5, 4)) | (5.., (5, 5))) {
            return Some(format!("{group} has the members {members}"));
        }
    }

    // Shards are rebuilt only if there is a disk for each.
    let code = status["coding"]["code"].as_str().and_then(|code| code.parse::<ErasureCode>().ok());
    if code.is_some_and(|code| usize::from(code.shards()) > disks.len()) {
        return None;
    }

    let summary = status["summary"].as_str().unwrap_or_default();
    let is_safe = status["tolerance"]["disks"].as_u64() >= Some(1);
    (!is_safe).then(|| format!("{summary} {}", status["problems"]))
}
