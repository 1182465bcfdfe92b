//! Runs a checkout of the public ceph/s3-tests, unpatched, against a fresh release server or a
//! cluster of processes.
//!
//! The suite needs an account for each of five users, so the server is configured with the users
//! of `s3-tests/s3/ceph/s3tests.conf` and gets the encryption keys that it names; only the address
//! is filled in. The suite also expects that new buckets have ACLs and may be public, and that a
//! day of lifecycle rules lasts ten seconds. Most tests run on several workers, because each picks
//! its own bucket prefix. Two tests count every bucket of the account, so they run alone later.
//! So do the tests of IAM and STS, because each deletes the users and roles of the others.
//!
//! A skipped test counts as failed, because it needs something that we do not offer.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::Args;
use harness::{Cluster, Output, Program, Role, Server, Stopwatch, Topology};
use xtask::counts::{self, Case, Outcome};
use xtask::process;
use xtask::venv::Venv;
use xtask::workspace::{Profile, Workspace};

/// Tests that need an account without other buckets, as the suite remarks at both.
const ALONE: [&str; 2] = ["test_list_buckets_paginated", "test_buckets_list_ctime"];

/// The files with the tests of IAM and STS.
const IDENTITY_FILES: [&str; 2] = ["/test_iam.py::", "/test_sts.py::"];

/// The sections of the suite's configuration that each describe the root of an account.
const ACCOUNTS: [&str; 5] = ["s3 main", "s3 alt", "s3 tenant", "iam root", "iam alt root"];

/// Prefix of the groups that test S3 itself. The others test other services or one vendor's
/// extensions.
const CORE: &str = "C-";

/// Time limit of a test. The slowest one that we offer the features for takes 60 s.
const TEST_TIMEOUT: Duration = Duration::from_secs(300);

/// The metric that counts the buckets which a node's OM has created.
const BUCKETS_CREATED: &str = "ferrozone_meta_buckets_created_total";

/// Test names by group, as `groups.json` lists them.
type Groups = BTreeMap<String, Vec<String>>;

/// What `s3-tests` runs.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// Directory of the unpatched checkout.
    path: PathBuf,
    /// Groups of s3-tests/s3/ceph/groups.json [default: every core group, C-...].
    groups: Vec<String>,
    /// List the tests that did not pass, with group and first line of the message.
    #[arg(long)]
    failed: bool,
    /// Copy the server's log to this file.
    #[arg(long, value_name = "FILE")]
    keep_log: Option<PathBuf>,
    /// Use this server binary instead of building one.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Only tests whose name contains this.
    #[arg(short, long, value_name = "WORD")]
    keyword: Option<String>,
    /// Use three nodes with metadata and data, and two gateways. Test through one of the gateways.
    #[arg(long)]
    cluster: bool,
    /// Use such a cluster with this many OM groups. Each further one runs on a gateway.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u8).range(1..=4))]
    om_groups: Option<u8>,
}

/// Runs the suite. Returns true if it ran; what fails in it is reported for the reader to judge.
pub(crate) fn run(workspace: &Workspace, arguments: &Arguments) -> Result<bool> {
    let checkout = arguments
        .path
        .canonicalize()
        .with_context(|| format!("find {}", arguments.path.display()))?;
    ensure!(
        checkout.join("s3tests").is_dir(),
        "{} is no checkout of ceph/s3-tests",
        checkout.display()
    );

    let groups = read_groups(&workspace.path("s3-tests/s3/ceph/groups.json"))?;
    let tests = select(&groups, &arguments.groups, arguments.keyword.as_deref())?;

    let binary = workspace.given_or_built(arguments.binary.as_deref(), Profile::Release)?;
    let packages = ["pytest-xdist", "pytest-timeout"];
    let venv = Venv::ready(workspace, &[checkout.join("requirements.txt")], &packages)?;

    let directory = workspace.target("s3-tests/ceph");
    if directory.exists() {
        std::fs::remove_dir_all(&directory).context("remove the last run")?;
    }
    std::fs::create_dir_all(&directory).context("make a directory for the run")?;

    let template = std::fs::read_to_string(workspace.path("s3-tests/s3/ceph/s3tests.conf"))
        .context("read s3-tests/s3/ceph/s3tests.conf")?;
    let day = lifecycle_day(&template)?;
    let om_groups = arguments.om_groups.or(arguments.cluster.then_some(1));
    let target = match om_groups {
        Some(count) => Target::start_cluster(&binary, &directory, &template, &day, count)?,
        None => Target::start_one(&binary, &directory, &template, &day)?,
    };
    let suite_config = directory.join("s3tests.conf");
    std::fs::write(&suite_config, suite_config_for(&template, &target.s3)?)
        .context("write s3tests.conf")?;

    let watch = Stopwatch::start();
    let runner = PytestRunner {
        venv: &venv,
        checkout: &checkout,
        config: &suite_config,
        directory: &directory,
    };
    let (alone, together): (Vec<_>, Vec<_>) = tests.into_iter().partition(|test| runs_alone(test));
    let mut cases = runner.pytest("together", &together, &["-n", "4"])?;
    cases.extend(runner.pytest("alone", &alone, &[])?);

    if let Some(kept) = &arguments.keep_log {
        std::fs::copy(&target.log, kept).context("keep the server's log")?;
    }
    let created = arguments.om_groups.map(|count| target.created_buckets(count));
    drop(target);
    let data = directory.join(if om_groups.is_some() { "cluster" } else { "data" });
    std::fs::remove_dir_all(data).context("remove the server's data")?;

    report(&groups, &cases, arguments.failed);
    for (group, count) in created.transpose()?.iter().flatten().enumerate() {
        println!("OM group {group} got {count} buckets");
    }
    eprintln!("took {:.0} s", watch.elapsed().as_secs_f64());
    print_core(&groups, &cases);
    Ok(true)
}

/// The server that the suite talks to. Its processes end when this is dropped.
struct Target {
    s3: String,
    /// The log of the process behind `s3`.
    log: PathBuf,
    running: ServerProcesses,
}

#[expect(dead_code, reason = "held so that its processes end when it is dropped")]
enum ServerProcesses {
    One(Box<Server>),
    Cluster(Cluster),
}

impl Target {
    fn start_one(binary: &Path, directory: &Path, template: &str, day: &str) -> Result<Self> {
        let config = directory.join("server.toml");
        let text = format!("[s3]\nnew_buckets_open = true\n[om]\nlifecycle_day = \"{day}\"\n");
        std::fs::write(&config, text).context("write the server's configuration")?;

        let accounts = declare_accounts(template, directory)?;
        let program = Program::new(binary, &[("FERROZONE_PROVISION", &accounts)]);
        let server = Server::start(&program, directory.to_owned(), Some(&config))?;
        let log = server.process.log.clone();
        server.wait_ready()?;

        create_keys(template, |words| {
            let mut command = Command::new(binary);
            command.arg("admin").arg("--data-dir").arg(directory.join("data")).args(words);
            command
        })?;
        Ok(Self {
            s3: server.s3().to_owned(),
            log,
            running: ServerProcesses::One(Box::new(server)),
        })
    }

    fn start_cluster(
        binary: &Path,
        directory: &Path,
        template: &str,
        day: &str,
        om_groups: u8,
    ) -> Result<Self> {
        let topology = Topology { metas: 3, datanodes: 0, gateways: om_groups.max(2).into() };
        let settings =
            [("FERROZONE_S3__NEW_BUCKETS_OPEN", "true"), ("FERROZONE_OM__LIFECYCLE_DAY", day)];
        let mut cluster =
            Cluster::create(Program::new(binary, &settings), directory.join("cluster"), topology)?;
        cluster.start_all()?;

        let gateway = &cluster.names(Role::Gateway)[0];
        for group in 1..om_groups {
            let nodes = nodes_of(&cluster, group).join(",");
            cluster.run(gateway, &format!("admin om-group add --nodes {nodes}")).good();
        }

        let accounts = declare_accounts(template, directory)?;
        let mut provision = Command::new(binary);
        provision.args(["provision", "--config"]).arg(cluster.file(gateway, "node.toml"));
        provision.arg("--data-dir").arg(cluster.data(gateway)).args(["apply", &accounts]);
        Output::of(&mut provision).good();
        create_keys(template, |words| {
            let mut command = Command::new(binary);
            cluster.admin(&mut command, gateway, words);
            command
        })?;
        Ok(Self {
            s3: cluster.s3(gateway)?,
            log: cluster.log(gateway),
            running: ServerProcesses::Cluster(cluster),
        })
    }

    /// Returns how many buckets each OM group of a cluster has created.
    fn created_buckets(&self, om_groups: u8) -> Result<Vec<u64>> {
        let ServerProcesses::Cluster(cluster) = &self.running else { return Ok(Vec::new()) };
        // A node counts only while it leads.
        let of_node = |name: &String| -> Result<u64> {
            let metrics = cluster.node(name)?.metrics().context("read a node's metrics")?;
            let line = metrics.lines().find(|line| line.starts_with(BUCKETS_CREATED));
            let value = line.and_then(|line| line.rsplit(' ').next()).unwrap_or("0");
            value.parse().with_context(|| format!("read {BUCKETS_CREATED}"))
        };
        (0..om_groups).map(|group| nodes_of(cluster, group).iter().map(of_node).sum()).collect()
    }
}

/// Returns the names of the nodes on which an OM group runs.
fn nodes_of(cluster: &Cluster, om_group: u8) -> Vec<String> {
    match om_group {
        0 => cluster.names(Role::Meta),
        _ => vec![cluster.names(Role::Gateway).swap_remove(om_group.into())],
    }
}

/// Creates the encryption keys that the suite names. `admin` makes a command of `ferrozone admin`.
fn create_keys(template: &str, admin: impl Fn(&[&str]) -> Command) -> Result<()> {
    let account = ini_field(template, "s3 main", "user_id").context("[s3 main] has no user_id")?;
    for name in ["kms_keyid", "kms_keyid2"] {
        let key = ini_field(template, "s3 main", name)
            .with_context(|| format!("[s3 main] has no {name}"))?;
        let outcome = admin(&["encryption-key", "create", key, "--account", account])
            .output()
            .context("run ferrozone admin encryption-key")?;
        ensure!(
            outcome.status.success(),
            "no encryption key {key}: {}",
            String::from_utf8_lossy(&outcome.stderr)
        );
    }
    Ok(())
}

struct PytestRunner<'a> {
    venv: &'a Venv,
    checkout: &'a Path,
    config: &'a Path,
    directory: &'a Path,
}

impl PytestRunner<'_> {
    fn pytest(&self, name: &str, tests: &[String], words: &[&str]) -> Result<Vec<Case>> {
        if tests.is_empty() {
            return Ok(Vec::new());
        }

        let results = self.directory.join(format!("{name}.xml"));
        // All of them fit on a command line, but a file keeps the process list readable.
        let list = self.directory.join(format!("{name}.txt"));
        std::fs::write(&list, tests.join("\n")).context("write the list of tests")?;

        let mut command = self.venv.command();
        command
            .args([
                "-m",
                "pytest",
                "-q",
                "--tb=short",
                "-p",
                "no:cacheprovider",
                "-p",
                "no:warnings",
            ])
            .arg(format!("--timeout={}", TEST_TIMEOUT.as_secs()))
            .arg(format!("--junitxml={}", results.display()))
            .args(words)
            .arg(format!("@{}", list.display()))
            .current_dir(self.checkout)
            .env("S3TEST_CONF", self.config)
            .stdout(
                std::fs::File::create(self.directory.join(format!("{name}.out")))
                    .context("keep output")?,
            );

        // Failing tests are the expected outcome of a suite that covers more than we offer.
        process::succeeds(&mut command)?;
        ensure!(
            results.exists(),
            "pytest wrote no results; its output is {}",
            self.directory.join(format!("{name}.out")).display()
        );
        counts::read_junit(&results)
    }
}

fn read_groups(path: &Path) -> Result<Groups> {
    let text = std::fs::read(path).with_context(|| format!("read {}", path.display()))?;
    serde_json::from_slice(&text).context("read groups.json")
}

/// Returns the tests of the named groups, each once, in the suite's order within a group.
fn select(groups: &Groups, names: &[String], keyword: Option<&str>) -> Result<Vec<String>> {
    for name in names {
        ensure!(
            groups.contains_key(name),
            "no group {name}; there are {}",
            groups.keys().map(String::as_str).collect::<Vec<_>>().join(", ")
        );
    }

    let wanted = |group: &str| match names {
        [] => group.starts_with(CORE),
        names => names.iter().any(|name| name == group),
    };
    let mut seen = BTreeSet::new();
    let tests: Vec<String> = groups
        .iter()
        .filter(|(group, _)| wanted(group))
        .flat_map(|(_, tests)| tests)
        .filter(|test| keyword.is_none_or(|word| test.contains(word)))
        .filter(|test| seen.insert(test.as_str()))
        .cloned()
        .collect();
    ensure!(!tests.is_empty(), "no test is selected");
    Ok(tests)
}

/// Returns whether other tests would disturb this one.
fn runs_alone(test: &str) -> bool {
    ALONE.contains(&short_name(test)) || IDENTITY_FILES.iter().any(|file| test.contains(file))
}

/// Returns `test_x[a-b]` of `path/file.py::test_x[a-b]`.
fn short_name(test: &str) -> &str {
    test.rsplit("::").next().unwrap_or(test)
}

/// Writes a provisioning file with the accounts of the suite's configuration, and returns its path.
fn declare_accounts(template: &str, directory: &Path) -> Result<String> {
    let mut text = String::new();
    for section in ACCOUNTS {
        let field = |name: &str| {
            ini_field(template, section, name).with_context(|| format!("[{section}] has no {name}"))
        };
        let (name, id, email) = (field("display_name")?, field("user_id")?, field("email")?);
        let (key, secret_file) = (field("access_key")?, format!("{id}.secret"));
        std::fs::write(directory.join(&secret_file), field("secret_key")?)?;
        text += &format!(
            "[accounts.{name:?}]\ncanonical_id = {id:?}\nemail = {email:?}\n\
             keys = [{{ access_key = {key:?}, secret_file = {secret_file:?} }}]\n"
        );
    }

    let file = directory.join("accounts.toml");
    std::fs::write(&file, text).context("write the provisioning file")?;
    Ok(file.display().to_string())
}

/// Returns how long a day lasts for the suite's tests of lifecycle rules.
fn lifecycle_day(template: &str) -> Result<String> {
    let seconds = ini_field(template, "s3 main", "lc_debug_interval")
        .context("[s3 main] has no lc_debug_interval")?;
    Ok(format!("{seconds}s"))
}

fn suite_config_for(template: &str, endpoint: &str) -> Result<String> {
    let address = endpoint.trim_start_matches("http://");
    let (host, port) = address.rsplit_once(':').context("the endpoint has no port")?;
    let lines = template.lines().map(|line| match line.split_once(" =") {
        Some(("host", _)) => format!("host = {host}\n"),
        Some(("port", _)) => format!("port = {port}\n"),
        _ => format!("{line}\n"),
    });
    Ok(lines.collect())
}

fn ini_field<'a>(text: &'a str, section: &str, name: &str) -> Option<&'a str> {
    let header = format!("[{section}]");
    let lines = text.lines().skip_while(|line| line.trim() != header).skip(1);
    lines
        .take_while(|line| !line.starts_with('['))
        .filter_map(|line| line.split_once('='))
        .find(|(key, _)| key.trim() == name)
        .map(|(_, value)| value.trim())
}

/// Returns the worst outcome of each test. A parametrised test passes only if each of its cases
/// does.
fn worst(cases: &[Case]) -> BTreeMap<&str, &Case> {
    let mut worst: BTreeMap<&str, &Case> = BTreeMap::new();
    for case in cases {
        let kept = worst.entry(&case.name).or_insert(case);
        if case.outcome > kept.outcome {
            *kept = case;
        }
    }
    worst
}

fn group_of(groups: &Groups) -> BTreeMap<&str, &str> {
    let pairs = groups
        .iter()
        .flat_map(|(group, tests)| tests.iter().map(move |test| (short_name(test), group)));
    pairs.map(|(test, group)| (test, group.as_str())).collect()
}

fn report(groups: &Groups, cases: &[Case], list_failed: bool) {
    let group_of = group_of(groups);
    let mut table: BTreeMap<&str, BTreeMap<Outcome, usize>> = BTreeMap::new();
    let worst = worst(cases);
    for (name, case) in &worst {
        let group = group_of.get(name).copied().unwrap_or("unknown");
        *table.entry(group).or_default().entry(case.outcome).or_default() += 1;
    }

    for (group, outcomes) in &table {
        let count = |outcome| outcomes.get(&outcome).copied().unwrap_or(0);
        println!(
            "{group:34} {:4} of {:4} run, {:4} known   ({} failed, {} broken, {} skipped)",
            count(Outcome::Passed),
            outcomes.values().sum::<usize>(),
            groups.get(*group).map_or(0, Vec::len),
            count(Outcome::Failed),
            count(Outcome::Error),
            count(Outcome::Skipped),
        );
    }

    if list_failed {
        for (name, case) in worst.iter().filter(|(_, case)| case.outcome != Outcome::Passed) {
            let group = group_of.get(name).copied().unwrap_or("unknown");
            let message: String =
                case.message.lines().next().unwrap_or_default().chars().take(160).collect();
            println!("  {:?} {group} {name}: {message}", case.outcome);
        }
    }
}

/// Prints the last line of the run: the result of the core groups.
fn print_core(groups: &Groups, cases: &[Case]) {
    let group_of = group_of(groups);
    let worst = worst(cases);
    let core: Vec<_> = worst
        .iter()
        .filter(|(name, _)| group_of.get(*name).is_some_and(|group| group.starts_with(CORE)))
        .collect();
    let passed = core.iter().filter(|(_, case)| case.outcome == Outcome::Passed).count();
    let known: usize = groups
        .iter()
        .filter(|(group, _)| group.starts_with(CORE))
        .map(|(_, tests)| tests.len())
        .sum();
    println!("core: {passed} of {} run, {known} known", core.len());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn case(name: &str, outcome: Outcome) -> Case {
        Case { name: name.to_owned(), outcome, message: String::new() }
    }

    const INI: &str = include_str!("../../../s3-tests/s3/ceph/s3tests.conf");

    #[test]
    fn users_of_the_suite_become_ours() {
        let directory = tempfile::tempdir().unwrap();
        let text =
            std::fs::read_to_string(declare_accounts(INI, directory.path()).unwrap()).unwrap();
        assert!(
            text.starts_with("[accounts.\"main\"]\ncanonical_id = \"main-user-id\"\n"),
            "{text}"
        );
        assert_eq!(text.matches("[accounts.").count(), 5);
        assert!(declare_accounts("[s3 main]\n", directory.path()).is_err());
    }

    #[test]
    fn the_port_is_filled_in() {
        let text = suite_config_for(INI, "http://127.0.0.1:4123").unwrap();
        assert!(text.contains("\nport = 4123\n") && !text.contains("= 9000"), "{text}");
    }

    #[test]
    fn a_parametrised_test_passes_only_with_all_its_cases() {
        let cases =
            [case("t", Outcome::Passed), case("t", Outcome::Skipped), case("u", Outcome::Passed)];
        let worst = worst(&cases);
        assert_eq!(worst["t"].outcome, Outcome::Skipped);
        assert_eq!(worst["u"].outcome, Outcome::Passed);
    }

    #[test]
    fn selection_is_core_unless_groups_are_named() {
        let groups: Groups = [
            ("C-a".to_owned(), vec!["f.py::test_one".to_owned(), "f.py::test_two".to_owned()]),
            ("X1".to_owned(), vec!["f.py::test_three".to_owned()]),
        ]
        .into();
        assert_eq!(select(&groups, &[], None).unwrap().len(), 2);
        assert_eq!(select(&groups, &["X1".to_owned()], None).unwrap(), ["f.py::test_three"]);
        assert_eq!(select(&groups, &[], Some("two")).unwrap(), ["f.py::test_two"]);
        assert!(select(&groups, &["C-none".to_owned()], None).is_err());
    }
}
