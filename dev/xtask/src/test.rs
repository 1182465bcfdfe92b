//! `cargo xtask test`: the Rust tests, seeds of the simulator, and s3-tests/ against the server of
//! this tree.
//!
//! ```text
//!                        test                  test --smoke, ci      test --full, ci --full
//!   Rust tests           not the slow ones     the same              all, with new proptest seeds
//!   simulator            some seeds            the same              more, twice, planted bugs
//!   s3-tests/
//!     one server         not slow, no clients  and one in a browser  all
//!     roles over HTTP    -                     -                     those marked `transports`
//!     a cluster          -                     a few files           all that a cluster can run
//!     a coded store      -                     -                     those of S3
//!   the manual           -                     -                     its commands
//!   chaos                -                     -                     a few faults of disks
//! ```
//!
//! `test` is for each change. It needs neither root nor a browser, and none of its tests may depend
//! on timing.
//!
//! `test` uses the dev build, because all parts share its crates. A full run uses the sim profile
//! for the simulator and the server. It keeps the debug assertions. Without optimisation, a few
//! idle clusters would take all of two cores.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use clap::ValueEnum;
use xtask::counts::{self, Counts};
use xtask::process;
use xtask::venv::Venv;
use xtask::workspace::{Profile, Workspace};

use crate::operations;
use crate::rust_tests::{self, TestProgram};
use crate::stages::Stages;
use crate::{OperationsArguments, TestArguments};

/// Arguments of the simulator for each run of `test`. Fixed seeds, so that a failure comes from the
/// change.
const SOME_SEEDS: &[&str] = &["--seeds", "1..11", "--minutes", "1"];
const MORE_SEEDS: &[&str] = &["--seeds", "11..41", "--minutes", "1"];
const ROT_SEEDS: &[&str] = &["--seeds", "41..61", "--minutes", "2", "--rot"];
const DISK_SEEDS: &[&str] = &["--seeds", "61..71", "--minutes", "1", "--disks"];
const CODING_SEEDS: &[&str] = &["--seeds", "1..11", "--minutes", "1", "--coding"];
const CODING_DISK_SEEDS: &[&str] =
    &["--seeds", "101..111", "--minutes", "1", "--coding", "--disks"];
/// Power, networks and disks fail in these. Two runs of a seed must give the same result.
const SEEDS_TWICE: &[&str] = &["--seeds", "201..205", "--minutes", "2", "--twice"];
/// A simulator that finds nothing proves nothing: each planted bug must be caught at its known
/// seed.
const PLANTED_BUGS: &[&str] = &["--planted"];

/// Arguments of dev/bench for a few faults of a server with several disks. Its own dev build is too
/// slow for the usual time limit.
const DISK_FAULTS: &[&str] = &["chaos", "--disks", "4", "--faults", "3", "--request-seconds", "30"];

/// Arguments of pytest that select the tests for each change.
const QUICK_TESTS: &[&str] = &["-m", "not clients and not slow"];
/// These write, copy, read and delete objects through a cluster of processes.
const CLUSTER_SMOKE_TESTS: &[&str] = &["-m", "not slow", "s3/test_objects.py", "s3/test_copy.py"];
/// This signs in to the console and uses it.
const BROWSER_SMOKE_TEST: &[&str] =
    &["console/test_console.py::test_a_picture_is_uploaded_previewed_and_downloaded"];

/// What the stages run.
struct Programs {
    tests: Vec<TestProgram>,
    server: PathBuf,
    simulator: PathBuf,
}

/// Runs the tests that the arguments ask for, the most telling ones first.
pub(crate) fn run(workspace: &Workspace, arguments: &TestArguments, stages: &mut Stages) {
    let with_rust = !arguments.python_only && arguments.over.is_none();
    let with_simulator = with_rust && stages.is_selected("simulator");
    let build = || {
        let profile = if arguments.full { Profile::Sim } else { Profile::Dev };
        let tests = if with_rust { rust_tests::build(workspace)? } else { Vec::new() };
        let simulator =
            if with_simulator { workspace.build_program("sim", profile)? } else { PathBuf::new() };
        let profile = if arguments.release { Profile::Release } else { profile };
        Ok(Programs { tests, server: workspace.build_server(profile)?, simulator })
    };
    let Some(programs) = stages.prepare("build", build) else { return };

    if with_rust {
        stages.test("Rust tests", || rust_tests::run(&programs.tests, arguments.full));
    }

    if with_simulator {
        let runs: &[_] = if arguments.full {
            &[
                SOME_SEEDS,
                MORE_SEEDS,
                ROT_SEEDS,
                DISK_SEEDS,
                CODING_SEEDS,
                CODING_DISK_SEEDS,
                SEEDS_TWICE,
                PLANTED_BUGS,
            ]
        } else {
            &[SOME_SEEDS]
        };
        for words in runs {
            stages.test(&format!("simulator {}", words.join(" ")), || {
                simulator(&programs.simulator, words)
            });
        }
    }

    if !arguments.rust_only {
        run_python(workspace, arguments, &programs.server, stages);
    }

    if arguments.full && with_rust && !arguments.rust_only && arguments.pytest.is_empty() {
        stages.check(&DISK_FAULTS.join(" "), || {
            let mut bench = Command::new(workspace.build_program("bench", Profile::Dev)?);
            process::succeeds(bench.args(DISK_FAULTS).arg("--binary").arg(&programs.server))
        });
    }
}

/// Runs the stages that test the server from outside.
fn run_python(
    workspace: &Workspace,
    arguments: &TestArguments,
    server: &Path,
    stages: &mut Stages,
) {
    let is_selected = arguments.over.is_some() || !arguments.pytest.is_empty();
    let mut requirements = vec![workspace.path("s3-tests/requirements.txt")];
    if is_selected || arguments.full || arguments.smoke {
        requirements.push(workspace.path("s3-tests/requirements-clients.txt"));
    }
    let Some(venv) =
        stages.prepare("Python packages", || Venv::ready(workspace, &requirements, &[]))
    else {
        return;
    };

    let mut pytest = |name: &str, over: ServerKind, words: &[&str]| {
        let mut command = venv.command();
        command
            .args(["-m", "pytest", "-q", "-n", "2", "--dist", "worksteal"])
            .args(words)
            .env("FERROZONE_BIN", server)
            .env("FERROZONE_TRANSPORT", over.name());
        stages.test(name, || run_pytest(workspace, &name.replace(' ', "-"), command));
    };

    if is_selected {
        let words: Vec<_> = arguments.pytest.iter().map(String::as_str).collect();
        pytest("selected s3-tests", arguments.over.unwrap_or(ServerKind::Inprocess), &words);
    } else if arguments.full {
        pytest("s3-tests", ServerKind::Inprocess, &[]);
        pytest("s3-tests over HTTP", ServerKind::Http, &["-m", "transports"]);
        pytest("s3-tests on a cluster", ServerKind::Cluster, &[]);
        pytest("s3-tests on a coded store", ServerKind::Coded, &["s3"]);
        let manual = OperationsArguments { binary: Some(server.to_owned()), verbose: false };
        stages.check("commands of the manual", || operations::run(workspace, &manual));
    } else {
        pytest("s3-tests", ServerKind::Inprocess, QUICK_TESTS);
        if arguments.smoke {
            pytest("cluster smoke test", ServerKind::Cluster, CLUSTER_SMOKE_TESTS);
            pytest("browser smoke test", ServerKind::Inprocess, BROWSER_SMOKE_TEST);
        }
    }
}

/// Runs the simulator. It prints a line for each seed and each planted bug.
fn simulator(program: &Path, arguments: &[&str]) -> Result<Counts> {
    let mut counts = Counts::default();
    let succeeded = process::tee(Command::new(program).args(arguments), |line| {
        let has_passed = if line.starts_with("seed ") {
            line.ends_with(", passed")
        } else if line.starts_with("bug ") {
            line.contains(": caught at ")
        } else {
            return;
        };
        counts += Counts::of_one(has_passed);
    })?;

    if !succeeded && counts.failed == 0 {
        counts += Counts::BROKEN_STEP;
    }
    Ok(counts)
}

/// The kind of server that s3-tests/ runs against.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ServerKind {
    /// One server, whose roles call one another directly.
    Inprocess,
    /// One server, whose roles call one another over HTTP.
    Http,
    /// A cluster of processes.
    Cluster,
    /// One server with six disks, which codes all that it can at once.
    Coded,
}

impl ServerKind {
    /// Returns the name that the suite's harness expects.
    const fn name(self) -> &'static str {
        match self {
            Self::Inprocess => "inprocess",
            Self::Http => "http",
            Self::Cluster => "cluster",
            Self::Coded => "coded",
        }
    }
}

/// Runs a pytest command in s3-tests/ and counts its results, which stay in a file with this name.
pub(crate) fn run_pytest(
    workspace: &Workspace,
    name: &str,
    mut command: Command,
) -> Result<Counts> {
    let results = workspace.target(&format!("s3-tests/{name}.xml"));
    if results.exists() {
        std::fs::remove_file(&results).context("remove the last run's results")?;
    }

    command
        .args(["-p", "no:cacheprovider"])
        .arg(format!("--junitxml={}", results.display()))
        .current_dir(workspace.path("s3-tests"));
    let succeeded = process::succeeds(&mut command)?;

    let mut counts = if results.exists() {
        counts::sum(&counts::read_junit(&results)?)
    } else {
        Counts::default()
    };
    if !succeeded && counts.failed == 0 {
        counts += Counts::BROKEN_STEP;
    }
    Ok(counts)
}
