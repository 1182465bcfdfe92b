//! The stages of `cargo xtask test` and `cargo xtask ci`, in the order in which they run. Those that
//! are cheap or often fail come first.
//!
//! Tests of real processes mostly wait for timers and disks. So from `--full` on, the stages that
//! only need the CPU run beside them in a second lane, at the lowest priority.
//!
//! An interrupted run loses the stages in progress (`passes`), so a stage of `--full` should take
//! at most [`STAGE_DURATION_MAX`] on two cores. The report marks those that need to be split.
//!
//! Invariant: each file of s3-tests/ runs against one server in exactly one stage.
//!
//! Not here: running them (`runner`).

use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::Result;
use xtask::workspace::{Profile, Workspace};

use self::Level::{Alone, Full, Quick, Release, Test};
use crate::checks;
use crate::runner::{Build, ServerKind};

/// Number of tests that pytest usually runs at once. Each worker has its own server.
pub(crate) const WORKERS: usize = 2;

/// How long a stage of `--full` should take at most, without its builds.
pub(crate) const STAGE_DURATION_MAX: Duration = Duration::from_mins(15);

/// How much a run covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Level {
    /// `cargo xtask test`. It needs neither root nor a browser, and never depends on timing.
    Test,
    /// `cargo xtask ci`.
    Quick,
    /// `cargo xtask ci --full`.
    Full,
    /// `cargo xtask ci --release`.
    Release,
    /// Only `--stage NAME`.
    Alone,
}

/// A part of a run that can also run alone.
pub(crate) struct Stage {
    pub(crate) name: &'static str,
    /// The runs that include it.
    pub(crate) levels: RangeInclusive<Level>,
    pub(crate) work: Work,
    /// Number of tests that pytest runs at once.
    pub(crate) workers: usize,
    /// Whether it runs in the second lane of a full run. Such a stage has no deadlines, so it cannot
    /// fail for lack of CPU time.
    pub(crate) is_background: bool,
}

impl Stage {
    /// Runs more tests at once, because these mostly wait for timers and disks.
    const fn mostly_waiting(self) -> Self {
        Self { workers: 2 * WORKERS, ..self }
    }

    /// Keeps the stage in the first lane, because later stages need what it installs.
    const fn in_foreground(self) -> Self {
        Self { is_background: false, ..self }
    }
}

/// What a stage does.
pub(crate) enum Work {
    /// A check that passes or fails as a whole, and needs no build.
    Check(fn(&Workspace) -> Result<bool>),
    /// Builds programs ahead of the stages that run them.
    Build(Build),
    /// The Rust tests. From `--full` on they include the slow ones, and draw new seeds.
    RustTests,
    /// Runs of the simulator with these arguments.
    Simulator(&'static [&'static str]),
    /// pytest with these arguments.
    Pytest(ServerKind, &'static [&'static str]),
    /// All tests in these folders and files of s3-tests/, except those that another stage names more
    /// exactly.
    Files(&'static [&'static str]),
    /// pytest with these arguments, against another build than that for this machine.
    Variant(Variant, &'static [&'static str]),
    /// The commands of the manual.
    Manual,
    /// s3-tests/default_build, against the binary of `cargo build --release`.
    DefaultBuild,
    /// The compose file.
    Compose,
    /// s3-tests/soak, against the binary of the packages.
    Soak,
    /// The tests that assert a speed, one at a time.
    Benchmarks,
}

/// A build of the server for another system.
#[derive(Clone, Copy)]
pub(crate) enum Variant {
    /// The code that macOS runs.
    Portable,
    /// The portable binary for ARM64, under qemu-user.
    Arm,
}

const fn stage(name: &'static str, levels: RangeInclusive<Level>, work: Work) -> Stage {
    let is_background = matches!(work, Work::Check(_) | Work::Build(_) | Work::Simulator(_));
    Stage { name, levels, work, workers: WORKERS, is_background }
}

const fn full(name: &'static str, work: Work) -> Stage {
    stage(name, Full..=Release, work)
}

const fn release(name: &'static str, work: Work) -> Stage {
    stage(name, Release..=Release, work)
}

/// The seeds are fixed, so that a failure comes from the change.
const QUICK_SEEDS: &[&str] = &["--seeds 1..9 --seconds 30"];
const FULL_SEEDS: &[&str] = &["--seeds 1..11", "--seeds 1..5 --coding"];
/// Two runs of a seed must give the same result.
const MORE_SEEDS: &[&str] = &["--seeds 101..105 --om-groups", "--seeds 201..203 --twice"];
const RELEASE_SEEDS: &[&str] = &[
    "--seeds 11..41",
    "--seeds 5..11 --coding",
    "--seeds 105..111 --om-groups",
    "--seeds 203..211 --twice",
    "--fresh 100",
    "--scenarios",
];

const QUICK_TESTS: &[&str] = &["-m", "not clients and not slow"];
/// These write, copy, read and delete objects.
const CLUSTER_SMOKE_TESTS: &[&str] = &["-m", "not slow", "s3/test_objects.py", "s3/test_copy.py"];
/// The tests of S3 that do not depend on time, and those that move a store to or from this machine's
/// own build.
const OF_OTHER_SYSTEMS: &[&str] =
    &["-m", "other_systems or not (slow or clients)", "s3", "deploy/test_platforms.py"];
/// This signs in to the console and uses it.
const BROWSER_SMOKE_TEST: &[&str] =
    &["console/test_console.py::test_a_picture_is_uploaded_previewed_and_downloaded"];

const MIRROR_TESTS: &[&str] =
    &["cli/test_minio_import.py", "cli/test_mirror.py", "cli/test_mirror_iam.py"];
const UPGRADE_TESTS: &[&str] = &["faults/test_baseline_stores.py", "faults/test_upgrade.py"];
const RECOVERY_TESTS: &[&str] =
    &["faults/test_rebuild.py", "faults/test_recovery.py", "faults/test_restore.py"];
const FULL_DISK_TESTS: &[&str] =
    &["faults/test_copy_on_write.py", "faults/test_disk.py", "faults/test_full_disks.py"];
const OM_GROUP_TESTS: &[&str] = &[
    "faults/test_om_group_recovery.py",
    "faults/test_om_group_voters.py",
    "faults/test_om_groups.py",
];
const REPAIR_TESTS: &[&str] = &[
    "faults/test_damage.py",
    "faults/test_damaged_log.py",
    "faults/test_damaged_pages.py",
    "faults/test_repair.py",
    "faults/test_rewrite.py",
    "faults/test_scrub.py",
];
const NODE_TESTS: &[&str] = &[
    "faults/test_growth.py",
    "faults/test_key_rotation.py",
    "faults/test_maintenance.py",
    "faults/test_node_failures.py",
    "faults/test_readiness.py",
];
const OVERLOAD_TESTS: &[&str] = &[
    "faults/test_flood.py",
    "faults/test_hostile_tenants.py",
    "faults/test_iam_costs.py",
    "faults/test_large_stores.py",
    "faults/test_shared_resources.py",
    "faults/test_upload_memory.py",
];

/// All stages.
pub(crate) const STAGES: &[Stage] = &[
    stage("format", Quick..=Release, Work::Check(checks::format)),
    stage("ruff", Quick..=Release, Work::Check(checks::ruff)),
    stage("mypy", Quick..=Release, Work::Check(checks::mypy)),
    // From `--full` on, `console-page` checks the types.
    stage("tsc", Quick..=Quick, Work::Check(checks::tsc)),
    stage("tidy", Quick..=Release, Work::Check(checks::tidy)),
    stage("clippy", Quick..=Release, Work::Check(checks::clippy)),
    full("rustdoc", Work::Check(checks::rustdoc)),
    // It installs axe, with which the stage `console` checks accessibility.
    full("console-page", Work::Check(checks::console_is_built)).in_foreground(),
    full("licenses", Work::Check(checks::dependencies_are_allowed)),
    release("macos", Work::Check(checks::compiles_for_macos)),
    full("test-build", Work::Build(Build::Tests)),
    full("doctests", Work::Check(checks::doctests)),
    full("release-build", Work::Build(Build::Server(Profile::Release))),
    full("every-operation", Work::Files(&["s3/test_every_operation.py"])),
    full("manual", Work::Manual),
    stage("rust-quick", Test..=Quick, Work::RustTests),
    stage("simulator-quick", Test..=Quick, Work::Simulator(QUICK_SEEDS)),
    full("simulator", Work::Simulator(FULL_SEEDS)),
    full("simulator-more", Work::Simulator(MORE_SEEDS)),
    // These differ in every run. The simulator prints them.
    full("fresh-seeds", Work::Simulator(&["--fresh 10"])),
    // Only the scenarios that try every combination of disks have more cases.
    full("scenarios-1", Work::Simulator(&["--scenarios --cases 15 --part 1/3"])),
    full("scenarios-2", Work::Simulator(&["--scenarios --cases 15 --part 2/3"])),
    full("scenarios-3", Work::Simulator(&["--scenarios --cases 15 --part 3/3"])),
    release("simulator-long", Work::Simulator(RELEASE_SEEDS)),
    // A simulator that finds nothing proves nothing, so it must catch each planted bug.
    full("planted-bugs", Work::Simulator(&["--planted"])),
    stage("s3-quick", Test..=Quick, Work::Pytest(ServerKind::Inprocess, QUICK_TESTS)),
    stage("cluster-quick", Quick..=Quick, Work::Pytest(ServerKind::Cluster, CLUSTER_SMOKE_TESTS)),
    stage("console-quick", Quick..=Quick, Work::Pytest(ServerKind::Inprocess, BROWSER_SMOKE_TEST)),
    full("rust", Work::RustTests),
    full("deploy", Work::Files(&["deploy"])),
    full("mirror", Work::Files(MIRROR_TESTS)).mostly_waiting(),
    full("cli", Work::Files(&["cli"])).mostly_waiting(),
    full("erasure-coding", Work::Files(&["faults/test_erasure_coding.py"])).mostly_waiting(),
    // These depend on the rates of emulated disks, so few of them run at once.
    full("slow-disks", Work::Files(&["faults/test_slow_disks.py"])),
    full("disks", Work::Files(&["faults/test_disk_set.py"])).mostly_waiting(),
    full("upgrades", Work::Files(UPGRADE_TESTS)).mostly_waiting(),
    full("rollback", Work::Files(&["faults/test_rollback.py"])).mostly_waiting(),
    full("full-disks", Work::Files(FULL_DISK_TESTS)).mostly_waiting(),
    full("recovery", Work::Files(RECOVERY_TESTS)).mostly_waiting(),
    full("om-groups", Work::Files(OM_GROUP_TESTS)).mostly_waiting(),
    full("repair", Work::Files(REPAIR_TESTS)).mostly_waiting(),
    full("nodes", Work::Files(NODE_TESTS)).mostly_waiting(),
    full("overload", Work::Files(OVERLOAD_TESTS)).mostly_waiting(),
    full("faults", Work::Files(&["faults"])).mostly_waiting(),
    full("console", Work::Files(&["console"])),
    // The quick run covers most of these, so they rarely fail here.
    full("s3", Work::Files(&["s3"])),
    full("cluster", Work::Pytest(ServerKind::Cluster, &["-m", "cluster"])),
    full("coded", Work::Pytest(ServerKind::Coded, &["-m", "coded"])),
    full("budget", Work::DefaultBuild),
    release("clients", Work::Files(&["clients"])),
    release("brokers", Work::Files(&["clients/test_brokers.py"])),
    release("moving", Work::Files(&["deploy/test_moving.py"])),
    release("monitoring", Work::Files(&["deploy/test_monitoring.py"])),
    release("proxies", Work::Files(&["deploy/test_tls.py"])),
    release("packages", Work::Files(&["deploy/test_packages.py", "deploy/test_docker.py"])),
    release("systemd", Work::Files(&["deploy/test_systemd.py"])),
    release("chart", Work::Files(&["deploy/test_helm.py"])),
    release("workflows", Work::Check(checks::workflows)),
    release("release-files", Work::Files(&["deploy/test_release.py"])),
    release("portable", Work::Variant(Variant::Portable, OF_OTHER_SYSTEMS)),
    release("arm", Work::Variant(Variant::Arm, OF_OTHER_SYSTEMS)),
    release("compose", Work::Compose),
    stage("soak", Alone..=Alone, Work::Soak),
    stage("benchmarks", Alone..=Alone, Work::Benchmarks),
];

/// Returns all paths that stages name in [`Work::Files`].
fn named_paths() -> impl Iterator<Item = &'static str> {
    STAGES.iter().flat_map(|stage| match stage.work {
        Work::Files(paths) => paths.iter().copied(),
        _ => [].iter().copied(),
    })
}

/// Returns the arguments of pytest for [`Work::Files`].
pub(crate) fn pytest_arguments(paths: &[&str]) -> Vec<String> {
    let is_inside = |other: &&str| paths.iter().any(|path| other.starts_with(&format!("{path}/")));
    let ignored = named_paths().filter(is_inside).map(|other| format!("--ignore={other}"));
    paths.iter().map(|path| (*path).to_owned()).chain(ignored).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;

    #[test]
    fn every_test_file_is_in_one_stage() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../s3-tests");
        let named: BTreeSet<&str> = named_paths().collect();
        assert_eq!(named.len(), named_paths().count(), "a path is named twice");
        assert!(named.iter().all(|path| root.join(path).exists()));

        let names = |dir: &Path| -> Vec<String> {
            let entries = std::fs::read_dir(dir).into_iter().flatten();
            entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
        };
        for name in names(&root) {
            let has_tests = names(&root.join(&name)).iter().any(|file| file.starts_with("test_"));
            assert!(!name.starts_with("test_"), "{name} is in no folder");
            let is_run =
                ["soak", "default_build"].contains(&name.as_str()) || named.contains(name.as_str());
            assert!(!has_tests || is_run, "{name} is in no stage");
        }
        assert_eq!(pytest_arguments(&["clients"]), ["clients", "--ignore=clients/test_brokers.py"]);
    }
}
