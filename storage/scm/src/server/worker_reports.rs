//! The latest report of each process on its workers and its program, in the memory of one term.
//!
//! Not here: the row with the paused names (`state`), SCM's own workers (`workers`).

use std::collections::{BTreeMap, BTreeSet};

use wire::domain::NodeHardware;
use wire::host::HostPort;
use wire::status::{Failure, Status};
use wire::upgrade::{ProcessInfo, ProgramVersion, ReportProcess};
use wire::worker::{
    LIFECYCLE_WORKER, NodeWorkers, PauseWorker, REPORT_STALE_MS, ReportWorkers, WorkerActivity,
    WorkerStatus,
};

/// Maximum number of processes whose reports are kept. Further ones still learn of pauses.
const PROCESSES_MAX: usize = 1024;
/// Maximum number of workers that are kept of one report.
const WORKERS_MAX: usize = 64;
/// The age in milliseconds at which the report of a silent process is dropped.
const FORGET_MS: u64 = 10 * 60 * 1000;

/// The name and the internal address of a node.
type ProcessId = (String, Option<HostPort>);

/// The reports that one leader has received. Times are on the steady clock.
pub(crate) struct WorkerReports {
    term_start_ns: u64,
    latest: BTreeMap<ProcessId, ProcessReport>,
}

struct ProcessReport {
    received_ns: u64,
    workers: Vec<WorkerStatus>,
    program: ProgramVersion,
    hardware: NodeHardware,
    is_rotating_key: bool,
}

impl ProcessReport {
    fn is_current(&self, now_ns: u64) -> bool {
        age_ms(self.received_ns, now_ns) < REPORT_STALE_MS
    }
}

impl WorkerReports {
    pub(crate) fn new(now_ns: u64) -> Self {
        Self { term_start_ns: now_ns, latest: BTreeMap::new() }
    }

    /// Keeps a report that is answered with the names in `paused`.
    pub(crate) fn insert(&mut self, report: ReportProcess, paused: &BTreeSet<String>, now_ns: u64) {
        let ReportProcess { workers, program, hardware, is_rotating_key, .. } = report;
        let ReportWorkers { node, address, mut workers } = workers;
        workers.truncate(WORKERS_MAX);

        // The answer resumes these workers, so this report must not confirm a later pause.
        for worker in &mut workers {
            let stays_paused = paused.contains(&worker.name) || worker.name == LIFECYCLE_WORKER;
            if worker.activity == WorkerActivity::Paused && !stays_paused {
                worker.activity = WorkerActivity::Idle;
            }
        }

        let process = (node, address);
        self.latest.retain(|_, report| age_ms(report.received_ns, now_ns) < FORGET_MS);
        if self.latest.len() < PROCESSES_MAX || self.latest.contains_key(&process) {
            let report =
                ProcessReport { received_ns: now_ns, workers, program, hardware, is_rotating_key };
            self.latest.insert(process, report);
        }
    }

    pub(crate) fn list(&self, now_ns: u64) -> Vec<NodeWorkers> {
        let reports = self.latest.iter().map(|((node, _), report)| NodeWorkers {
            node: node.clone(),
            age_ms: age_ms(report.received_ns, now_ns),
            workers: report.workers.clone(),
        });
        reports.collect()
    }

    /// Returns whether the process with this name and address has a current report.
    pub(crate) fn is_current(&self, node: &str, address: &HostPort, now_ns: u64) -> bool {
        let process = (node.to_owned(), Some(address.clone()));
        self.latest.get(&process).is_some_and(|report| report.is_current(now_ns))
    }

    /// Returns the processes whose reports are current.
    pub(crate) fn processes(&self, now_ns: u64) -> Vec<ProcessInfo> {
        let current = self.latest.iter().filter(|(_, report)| report.is_current(now_ns));
        let processes = current.map(|((node, address), report)| ProcessInfo {
            node: node.clone(),
            address: address.clone(),
            program: report.program.clone(),
            hardware: report.hardware.clone(),
            is_rotating_key: report.is_rotating_key,
        });
        processes.collect()
    }

    /// Refuses a request that names no known worker, or would pause an essential one.
    pub(crate) fn check(&self, request: &PauseWorker, now_ns: u64) -> Result<(), Failure> {
        let workers = self.latest.values().flat_map(|report| &report.workers);
        let known: BTreeMap<&str, _> =
            workers.map(|worker| (worker.name.as_str(), &worker.essential)).collect();

        let name = request.name.as_str();
        let (status, message) = match known.get(name) {
            Some(Some(reason)) if request.is_paused => {
                (Status::Invalid, format!("{name} cannot be paused, because {reason}"))
            }
            Some(_) => return Ok(()),
            None if age_ms(self.term_start_ns, now_ns) < REPORT_STALE_MS => {
                (Status::Retry, "not all nodes have reported their workers yet".to_owned())
            }
            None => {
                let names = known.into_keys().collect::<Vec<_>>().join(", ");
                (Status::NotFound, format!("no worker is named {name}; the workers are {names}"))
            }
        };
        Err(Failure::new(status, message))
    }
}

fn age_ms(then_ns: u64, now_ns: u64) -> u64 {
    now_ns.saturating_sub(then_ns) / 1_000_000
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paused_repair(node: usize) -> ReportProcess {
        let (name, activity) = ("repair".to_owned(), WorkerActivity::Paused);
        let workers = vec![WorkerStatus { name, activity, ..WorkerStatus::default() }];
        let workers = ReportWorkers { node: node.to_string(), address: None, workers };
        ReportProcess {
            workers,
            program: ProgramVersion::own(),
            hardware: NodeHardware::default(),
            is_rotating_key: false,
            id: None,
        }
    }

    #[test]
    fn a_worker_that_is_told_to_resume_no_longer_counts_as_paused() {
        let mut reports = WorkerReports::new(0);
        reports.insert(paused_repair(1), &["repair".to_owned()].into(), 0);
        assert_eq!(reports.list(0)[0].workers[0].activity, WorkerActivity::Paused);

        reports.insert(paused_repair(1), &BTreeSet::new(), 0);
        assert_eq!(reports.list(0)[0].workers[0].activity, WorkerActivity::Idle);
    }

    #[test]
    fn only_the_latest_and_current_report_names_a_program() {
        let mut reports = WorkerReports::new(0);
        for program in ["0.5.0", "1.0.0"]
            .map(|version| ProgramVersion { version: version.to_owned(), ..ProgramVersion::own() })
        {
            let report = ReportProcess { program: program.clone(), ..paused_repair(1) };
            reports.insert(report, &BTreeSet::new(), 0);
            assert_eq!(reports.processes(0)[0].program, program);
        }
        assert!(reports.processes(REPORT_STALE_MS * 1_000_000).is_empty());
    }

    #[test]
    fn reports_are_bounded_and_forgotten() {
        let mut reports = WorkerReports::new(0);
        for node in 0..=PROCESSES_MAX {
            reports.insert(paused_repair(node), &BTreeSet::new(), 0);
        }
        assert_eq!(reports.list(0).len(), PROCESSES_MAX);

        let later_ns = FORGET_MS * 1_000_000;
        reports.insert(paused_repair(0), &BTreeSet::new(), later_ns);
        assert_eq!(reports.list(later_ns).len(), 1);
    }

    #[test]
    fn a_new_leader_waits_for_reports_before_it_refuses_a_name() {
        let request = PauseWorker { name: "repair".to_owned(), is_paused: true };
        let refusal = |now_ns| WorkerReports::new(0).check(&request, now_ns).unwrap_err().status;
        assert_eq!(refusal(0), Status::Retry);
        assert_eq!(refusal(REPORT_STALE_MS * 1_000_000), Status::NotFound);
    }
}
