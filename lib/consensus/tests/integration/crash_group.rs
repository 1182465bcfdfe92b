//! Kills a process at every named step of the log and the state, again and again in one directory.
//!
//! After each death, every acknowledged command is there, at most one more of each proposer was
//! applied, nothing was applied twice, and the state hash is that of the rows.

use std::collections::BTreeMap;
use std::io::Write;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};

use store::Rows;

use crate::common::{COUNTER, checked_hash, open, propose, read};

/// Tells the child where to work. Without it the child test does nothing.
const DIR_VARIABLE: &str = "FERROZONE_CRASH_TEST_DIR";

const SIGABRT: i32 = 6;
const PROPOSERS: usize = 8;
const ROUNDS: u64 = 400;

const STEPS: &[&str] = &[
    "consensus_log_appended",
    "consensus_log_synced",
    "consensus_segment_rolled",
    "consensus_batch_applied",
    "consensus_checkpoint_begun",
    "consensus_checkpoint_done",
    "consensus_segment_recycled",
];

/// The process that is killed. Its proposers count up, each in its register, and record what was
/// acknowledged.
#[test]
fn child() {
    let Ok(dir) = std::env::var(DIR_VARIABLE) else { return };
    let dir = Path::new(&dir).to_owned();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).build().unwrap();
    runtime.block_on(async move {
        let group = open(&dir.join("group")).await;
        let acked =
            std::fs::OpenOptions::new().create(true).append(true).open(dir.join("acked")).unwrap();
        let acked = Arc::new(Mutex::new(acked));

        let mut tasks = Vec::new();
        for proposer in 0..PROPOSERS {
            let (group, acked) = (group.clone(), Arc::clone(&acked));
            tasks.push(tokio::spawn(async move {
                let from = value(read(&group, &format!("r{proposer}")).await);
                for value in from + 1..from + ROUNDS {
                    propose(&group, &format!("set r{proposer} {value} {}", "x".repeat(120))).await;
                    acked
                        .lock()
                        .unwrap()
                        .write_all(format!("{proposer} {value}\n").as_bytes())
                        .unwrap();
                }
            }));
        }

        for task in tasks {
            task.await.unwrap();
        }
    });
}

fn value(register: Option<String>) -> u64 {
    register.map_or(0, |text| text.split(' ').next().unwrap().parse().unwrap())
}

/// Returns the newest acknowledged value of each proposer.
fn acknowledged(dir: &Path) -> BTreeMap<usize, u64> {
    let text = std::fs::read_to_string(dir.join("acked")).unwrap_or_default();
    let lines = text.lines().filter_map(|line| line.split_once(' '));
    lines.map(|(proposer, value)| (proposer.parse().unwrap(), value.parse().unwrap())).collect()
}

async fn check(dir: &Path, step: &str) {
    let group = open(&dir.join("group")).await;
    let acknowledged = acknowledged(dir);
    let mut acked_file =
        std::fs::OpenOptions::new().create(true).append(true).open(dir.join("acked")).unwrap();
    let mut sum = 0;
    for proposer in 0..PROPOSERS {
        let found = value(read(&group, &format!("r{proposer}")).await);
        let acked = acknowledged.get(&proposer).copied().unwrap_or(0);
        assert!(
            found == acked || found == acked + 1,
            "{step}: r{proposer} is {found}, acknowledged was {acked}"
        );
        // What was read must still be there from now on.
        acked_file.write_all(format!("{proposer} {found}\n").as_bytes()).unwrap();
        sum += found;
    }
    let view = group.read().await.unwrap();
    let counted = view
        .get(COUNTER, b"r")
        .unwrap()
        .map_or(0, |bytes| u64::from_be_bytes(bytes.try_into().unwrap()));
    assert_eq!(counted, sum, "{step}: each command is applied once");

    drop(view);

    checked_hash(&group).await;
    group.shutdown().await;
}

#[test]
fn nothing_acknowledged_is_lost_at_any_step() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    for count in [1, 2, 5] {
        for step in STEPS {
            let child = Command::new(std::env::current_exe().unwrap())
                .args(["--exact", "crash_group::child"])
                .env(DIR_VARIABLE, dir.path())
                .env(wire::failpoint::VARIABLE, format!("{step}:{count}"))
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .status()
                .unwrap();
            assert_eq!(child.signal(), Some(SIGABRT), "{step}:{count} was not met: {child}");
            runtime.block_on(check(dir.path(), step));
        }
    }

    let acknowledged = acknowledged(dir.path());
    assert_eq!(acknowledged.len(), PROPOSERS);
}

/// The process that panics while it applies.
#[test]
fn panicking_child() {
    let Ok(dir) = std::env::var(DIR_VARIABLE) else { return };
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap();
    runtime.block_on(async move {
        let group = open(&Path::new(&dir).join("group")).await;
        // The reply is lost a moment before the process ends.
        let _ = group.propose(bytes::Bytes::from_static(b"panic now")).await;
        std::future::pending::<()>().await;
    });
}

#[test]
fn a_panic_in_apply_ends_the_process() {
    let dir = tempfile::tempdir().unwrap();
    let child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "crash_group::panicking_child"])
        .env(DIR_VARIABLE, dir.path())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status()
        .unwrap();
    assert_eq!(child.signal(), Some(SIGABRT));
}

/// Every step of this crate is in the list above. A snapshot comes from a peer, so the tests of
/// `group` crash its installation, at every operation on the disk.
#[test]
fn no_step_is_left_out() {
    let named = wire::failpoint::NAMES.iter().filter(|name| name.starts_with("consensus_"));
    assert!(named.filter(|name| !name.starts_with("consensus_snapshot_")).eq(STEPS));
}
