//! `ferrozone admin scrub start | status`: verifies the data on all disks, and shows how far that
//! is.
//!
//! Invariant: `start --wait` exits with 0 only if every disk has completed a pass that began after
//! the request, a reconciliation has looked for missing blocks, and reports confirm that no damage
//! is left.

use std::process::ExitCode;
use std::time::Duration;

use admin_api::{Damage, Endpoint, ErrorResponse, GetDamage, GetScrub, ScrubStatus};
use clap::Subcommand;
use serde::Serialize;
use tokio::time::{Instant, sleep};
use wire::clock::{self, UnixMs};
use wire::cluster::node::LivenessInfo;
use wire::scm::DiskReport;
use wire::scm::operator::{DatanodeInfo, GetRepair, OperationalInfo, RepairInfo};
use wire::storage::reconcile::{GetReconciliation, StartReconciliation};
use wire::storage::scrub::{ScrubPass, StartScrub};

use super::disk::name;
use super::{CliContext, damage, is_transient};
use crate::output::Exit;
use crate::show::{ago, count, or_dash, printable, size, table, time};

/// How often `--wait` asks for the progress.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long `--wait` goes on while the cluster does not answer.
const UNAVAILABLE_TIMEOUT: Duration = Duration::from_secs(60);
/// `--wait` reports the damage that is left once nothing was repaired for this long.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(15);
/// What is said while the scrub is paused.
const PAUSED: &str = "The scrub is paused: ferrozone admin workers resume scrub";

#[derive(Debug, Subcommand)]
pub(super) enum ScrubCommand {
    /// Start a scrub of all disks. It continues across restarts.
    Start {
        /// Wait for the scrub and the resulting repairs. Exit with code 0 if all data is verified
        /// and intact, 10 if some is unverified or at risk, and 11 if some is unreadable.
        #[arg(long)]
        wait: bool,
        /// Wait at most this long, then exit with code 6 if the scrub is still running.
        #[arg(long, value_name = "SECONDS")]
        wait_seconds: Option<u64>,
    },
    /// Show each disk's last scrub, the repairs, and any corrupt objects.
    Status,
}

/// What `status` and `start --wait` show.
#[derive(Serialize)]
struct ScrubOutcome {
    scrub: ScrubStatus,
    repair: RepairInfo,
    damage: Damage,
}

pub(super) async fn run(context: &CliContext, command: ScrubCommand) -> anyhow::Result<ExitCode> {
    let ScrubCommand::Start { wait, wait_seconds } = command else {
        let outcome = ScrubOutcome {
            scrub: context.api.call(GetScrub {}).await?,
            repair: context.api.call(GetRepair {}).await?,
            damage: context.api.call(GetDamage {}).await?,
        };
        context.print(&outcome, &text(&outcome, clock::now_ms()))?;
        return Ok(ExitCode::SUCCESS);
    };

    let request = context.api.call(StartScrub {}).await?;
    if !wait && wait_seconds.is_none() {
        let is_paused = context.api.call(GetScrub {}).await.is_ok_and(|scrub| scrub.is_paused);
        let next = if is_paused { PAUSED } else { "Its progress: ferrozone admin scrub status" };
        context.done(&request, &format!("Requested a scrub of all disks. {next}"))?;
        return Ok(ExitCode::SUCCESS);
    }

    let limit = wait_seconds.map_or(Duration::MAX, Duration::from_secs);
    let waiter = ScrubWaiter { context, request, began: Instant::now(), limit };
    waiter.call(|| StartReconciliation {}).await?;
    waiter.wait_for_disks().await?;
    waiter.wait_for_reconciliation().await?;
    let outcome = waiter.wait_for_repair().await?;

    let (code, verdict) = verdict(&outcome, request);
    context.print(&outcome, &format!("{}\n{verdict}\n", text(&outcome, clock::now_ms())))?;
    Ok(ExitCode::from(code))
}

/// Follows one request for a scrub.
struct ScrubWaiter<'a> {
    context: &'a CliContext,
    request: u64,
    began: Instant,
    limit: Duration,
}

impl ScrubWaiter<'_> {
    /// Calls an endpoint, and repeats the call during an election or a restart.
    async fn call<E: Endpoint>(
        &self,
        request: impl Fn() -> E,
    ) -> Result<E::Response, ErrorResponse> {
        let since = Instant::now();
        loop {
            let may_repeat =
                since.elapsed() < UNAVAILABLE_TIMEOUT && self.began.elapsed() < self.limit;
            match self.context.api.call(request()).await {
                Err(error) if is_transient(&error) && may_repeat => sleep(POLL_INTERVAL).await,
                response => return response,
            }
        }
    }

    /// Waits until no disk is left that can be expected to fulfil the request.
    async fn wait_for_disks(&self) -> Result<(), ErrorResponse> {
        let mut last_message = String::new();
        loop {
            let scrub = self.call(|| GetScrub {}).await?;
            if scrub.request < self.request {
                let message = "SCM has no record of this request: start the scrub again";
                return Err(ErrorResponse::new("outcome_unknown", message));
            }

            let mut awaited = unverified(&scrub, self.request);
            awaited.retain(|disk| disk.is_expected);
            if awaited.is_empty() {
                return Ok(());
            }

            let message = if scrub.is_paused { PAUSED.to_owned() } else { listed(&awaited) };
            let seconds = self.began.elapsed().as_secs();
            if self.began.elapsed() >= self.limit {
                let message =
                    format!("not finished after {seconds} s; the scrub continues: {message}");
                return Err(ErrorResponse::new("unavailable", message));
            }
            if message != last_message {
                eprintln!("{seconds} s: {message}");
                last_message = message;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits for the search for missing blocks. A disk scrubs only the blocks that it knows of.
    async fn wait_for_reconciliation(&self) -> Result<(), ErrorResponse> {
        loop {
            let status = self.call(|| GetReconciliation {}).await?;
            if status.is_paused || (status.is_running && self.began.elapsed() >= self.limit) {
                let message = "the disks have been read, but the search for missing blocks has not \
                     finished: ferrozone admin reconcile status";
                return Err(ErrorResponse::new("unavailable", message));
            }
            if !status.is_running {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until no damage is left, or until repair makes no more progress.
    async fn wait_for_repair(&self) -> Result<ScrubOutcome, ErrorResponse> {
        let (mut repaired, mut since) = (None, Instant::now());
        loop {
            let repair = self.call(|| GetRepair {}).await?;
            let damage = self.call(|| GetDamage {}).await?;
            let outcome = ScrubOutcome { scrub: self.call(|| GetScrub {}).await?, repair, damage };

            let disks = outcome.scrub.datanodes.iter().flat_map(|datanode| &datanode.disks);
            let bytes = disks.map(|disk| disk.scrub.repairs.bytes);
            let copied = outcome.repair.copies.iter().map(|copy| copy.received_bytes);
            let now = Some(bytes.chain(copied).sum::<u64>());
            if now != repaired {
                (repaired, since) = (now, Instant::now());
            }

            let is_late = since.elapsed() >= REPAIR_TIMEOUT || self.began.elapsed() >= self.limit;
            if is_late || verdict(&outcome, self.request).0 == 0 {
                return Ok(outcome);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// A disk that has not fulfilled a request, or a datanode whose disks are not known.
struct UnverifiedDisk {
    description: String,
    /// Whether it will fulfil the request without an operator.
    is_expected: bool,
}

fn unverified(scrub: &ScrubStatus, request: u64) -> Vec<UnverifiedDisk> {
    let mut found = Vec::new();
    for datanode in &scrub.datanodes {
        let is_away = datanode.liveness == LivenessInfo::Dead
            || (datanode.liveness != LivenessInfo::Live
                && datanode.operational == OperationalInfo::Maintenance);
        if datanode.disks.is_empty() {
            let description = format!("{} (no report)", name(datanode));
            found.push(UnverifiedDisk { description, is_expected: !is_away });
        }

        // A pass for a later request began after this one too.
        let fulfils = |pass: ScrubPass| (request..=scrub.request).contains(&pass.request);
        for disk in &datanode.disks {
            let pass = disk.scrub.completed.filter(|pass| fulfils(*pass));
            if disk.is_failed || pass.is_none_or(|pass| pass.is_incomplete) {
                let state = state(scrub, datanode, disk);
                let description = match datanode.disks.len() {
                    1 => format!("{} ({state})", name(datanode)),
                    _ => format!("{} of {} ({state})", disk.path, name(datanode)),
                };
                let is_expected = !is_away && !disk.is_failed && pass.is_none();
                found.push(UnverifiedDisk { description, is_expected });
            }
        }
    }
    found
}

fn listed(disks: &[UnverifiedDisk]) -> String {
    let descriptions: Vec<&str> = disks.iter().map(|disk| disk.description.as_str()).collect();
    printable(&descriptions.join(", "))
}

/// Returns the exit code and the last line of `start --wait`.
fn verdict(outcome: &ScrubOutcome, request: u64) -> (u8, String) {
    let ScrubOutcome { scrub, repair, damage } = outcome;
    let unverified = unverified(scrub, request);
    let disks = match unverified.is_empty() {
        true => "All disks are verified.".to_owned(),
        false => format!("Not verified: {}.", listed(&unverified)),
    };

    let is_unreadable = repair.missing + damage.rows.count > 0
        || !damage.unreadable_keys.is_empty()
        || !damage.unreachable.keys.is_empty();
    let doubtful = repair.unhealthy + repair.under_replicated + repair.redundancy.unconfirmed;
    let (code, data) = if is_unreadable {
        (Exit::Critical as u8, "Some data cannot be read: see ferrozone status.")
    } else if doubtful > 0
        || repair.redundancy.is_scan_incomplete
        || damage.names_keys()
        || !damage.is_complete()
    {
        (Exit::Warning as u8, "Not all replicas are known to be intact: see ferrozone status.")
    } else if unverified.is_empty() {
        (0, "No damage is left.")
    } else {
        (Exit::Warning as u8, "No damage is known.")
    };
    (code, format!("{disks} {data}"))
}

/// Says what the scrub of a disk is doing.
fn state(scrub: &ScrubStatus, datanode: &DatanodeInfo, disk: &DiskReport) -> String {
    let is_requested =
        scrub.request != 0 && disk.scrub.completed.is_none_or(|pass| pass.request != scrub.request);
    let word = match disk.scrub.running {
        _ if disk.is_failed => "failed",
        _ if datanode.liveness != LivenessInfo::Live => "no report",
        Some(pass) => {
            // The total is that of the pass's beginning, and blocks may have been added since.
            let percent =
                (pass.checked_bytes.saturating_mul(100) / pass.total_bytes.max(1)).min(99);
            let verb = if scrub.is_paused { "paused at" } else { "reading," };
            return format!("{verb} {percent}% of {}", size(pass.total_bytes));
        }
        None if scrub.is_paused => "paused",
        None if is_requested => "requested",
        None if disk.scrub.completed.is_some_and(|pass| pass.is_incomplete) => "index not verified",
        None => "idle",
    };
    word.to_owned()
}

fn text(outcome: &ScrubOutcome, now_ms: UnixMs) -> String {
    let scrub = &outcome.scrub;
    let mut rows = Vec::new();
    for datanode in &scrub.datanodes {
        if datanode.disks.is_empty() {
            let cells = ["-", "no report", "-", "-", "-"].map(str::to_owned);
            rows.push([name(datanode)].into_iter().chain(cells).collect());
        }

        for disk in &datanode.disks {
            let report = disk.scrub;
            let verified =
                report.completed.map_or("never".to_owned(), |pass| ago(pass.started_ms, now_ms));
            let damaged = report.running.or(report.completed).map(|pass| pass.damaged_blocks);
            let repaired = or_dash(report.repairs.last_ms, |last_ms| {
                let (blocks, bytes) = (report.repairs.blocks, report.repairs.bytes);
                format!(
                    "{}, {}, last {}",
                    count(blocks, "block"),
                    size(bytes),
                    ago(last_ms, now_ms)
                )
            });
            rows.push(vec![
                name(datanode),
                disk.path.clone(),
                state(scrub, datanode, disk),
                if report.is_overdue { format!("{verified}, overdue") } else { verified },
                or_dash(damaged, |blocks| count(blocks, "block")),
                repaired,
            ]);
        }
    }

    let header = ["datanode", "disk", "state", "verified", ">found damaged", "repaired"];
    let paused = if scrub.is_paused { format!("{PAUSED}\n\n") } else { String::new() };
    format!("{paused}{}\n{}", table(&header, rows), damage::text(&outcome.damage))
}

/// Returns the line of `ferrozone status` about the scrub, or None if no working disk is known.
pub(super) fn summary(datanodes: &[DatanodeInfo]) -> Option<String> {
    let in_use =
        datanodes.iter().filter(|found| found.operational != OperationalInfo::Decommissioned);
    let disks = in_use.flat_map(|datanode| &datanode.disks).filter(|disk| !disk.is_failed);
    let reports: Vec<_> = disks.map(|disk| disk.scrub).collect();

    let verified_ms = reports.iter().map(|report| {
        report.completed.filter(|pass| !pass.is_incomplete).map(|pass| pass.started_ms)
    });
    let oldest_ms = verified_ms.clone().min()?;
    let never = verified_ms.filter(Option::is_none).count();
    let verified = match oldest_ms {
        Some(oldest_ms) => {
            format!("{} verified since {}", count(reports.len() as u64, "disk"), time(oldest_ms))
        }
        None => format!("{never} of {} not verified yet", count(reports.len() as u64, "disk")),
    };

    let repaired = reports.iter().map(|report| report.repairs.blocks).sum();
    Some(format!("{verified}; {} repaired", count(repaired, "block")))
}

#[cfg(test)]
mod tests {
    use admin_api::KeyRef;
    use wire::om::operator::DamagedRows;
    use wire::storage::block::DatanodeAddress;
    use wire::storage::scrub::{DiskRepairs, ScrubReport};

    use super::*;

    /// Returns a cluster whose one disk has fulfilled request 7.
    fn outcome() -> ScrubOutcome {
        let pass = ScrubPass { request: 7, damaged_blocks: 2, ..ScrubPass::default() };
        let repairs = DiskRepairs { blocks: 2, bytes: 2048, last_ms: Some(5000) };
        let scrub = ScrubReport { completed: Some(pass), repairs, ..ScrubReport::default() };
        let datanode = DatanodeInfo {
            owner: None,
            datanode: DatanodeAddress { id: Default::default(), address: None },
            node: "d1".to_owned(),
            rack: String::new(),
            liveness: LivenessInfo::Live,
            silent_ms: None,
            health: Default::default(),
            unreachable_from: Vec::new(),
            operational: OperationalInfo::InService,
            maintenance_until_ms: None,
            disks: vec![DiskReport { path: "/a".to_owned(), scrub, ..DiskReport::default() }],
            containers: 1,
            containers_needing_it: 1,
        };

        let repair = serde_json::json!({
            "missing": 0, "under_replicated": 0, "over_replicated": 0, "unhealthy": 0,
            "deleting": 0, "copies": [], "bytes_per_second": 0,
        });
        ScrubOutcome {
            scrub: ScrubStatus { request: 7, is_paused: false, datanodes: vec![datanode] },
            repair: serde_json::from_value(repair).unwrap(),
            damage: Damage {
                silent_om_groups: Vec::new(),
                unreadable_keys: Vec::new(),
                has_more_keys: false,
                rows: DamagedRows::default(),
                at_risk: Default::default(),
                unreachable: Default::default(),
                under_replicated: Default::default(),
                undecryptable: Default::default(),
                is_checking_encryption: false,
                is_scan_incomplete: false,
                silent_disks: Vec::new(),
            },
        }
    }

    #[test]
    fn each_disk_says_when_it_was_verified_and_what_was_repaired() {
        assert_eq!(
            text(&outcome(), 9000),
            "DATANODE  DISK  STATE  VERIFIED  FOUND DAMAGED  REPAIRED\n\
             d1        /a    idle   9 s ago        2 blocks  2 blocks, 2.0 KiB, last 4 s ago\n\n\
             No object is known to be lost or at risk.\n"
        );
        assert_eq!(
            summary(&outcome().scrub.datanodes).unwrap(),
            "1 disk verified since 1970-01-01 00:00:00 UTC; 2 blocks repaired"
        );
    }

    #[test]
    fn success_needs_every_disk_and_no_damage() {
        let code = |request, change: fn(&mut ScrubOutcome)| {
            let mut outcome = outcome();
            change(&mut outcome);
            verdict(&outcome, request).0
        };
        const KEY: KeyRef = KeyRef { bucket: None, key: None };

        assert_eq!(code(7, |_| {}), 0);
        assert_eq!(code(6, |_| {}), 0, "a later request covers an earlier one");
        assert_eq!(code(8, |found| found.scrub.request = 8), 10);
        assert_eq!(code(5, |found| found.scrub.request = 5), 10, "a number from before a restore");
        assert_eq!(code(7, |found| found.scrub.datanodes[0].disks.clear()), 10);
        assert_eq!(code(7, |found| found.scrub.datanodes[0].disks[0].is_failed = true), 10);
        let end_early = |found: &mut ScrubOutcome| {
            let pass = &mut found.scrub.datanodes[0].disks[0].scrub.completed;
            pass.as_mut().unwrap().is_incomplete = true;
        };
        assert_eq!(code(7, end_early), 10);
        assert_eq!(code(7, |found| found.repair.redundancy.unconfirmed = 1), 10);
        assert_eq!(code(7, |found| found.damage.at_risk.keys.push(KEY)), 10);
        assert_eq!(code(7, |found| found.damage.unreadable_keys.push(KEY)), 11);
    }
}
