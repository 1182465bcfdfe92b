//! `ferrozone bench`: measures any S3 endpoint, or a plain HTTP server with PUT, from the outside.
//!
//! A run is a list of *cells*. A cell is one operation, one object size and one number of
//! connections. First its objects are made and its connections are opened, both untimed. Then every
//! connection performs one operation after the other until the time or the number of requests is
//! used up. Nothing is retried or left out: a failed operation is counted and shown, and makes the
//! exit code 1. In the end all objects are removed, and the bucket too if this run made it, unless
//! `--keep` was given.
//!
//! Code map: `plan` (which cells, and what is refused), `content` (bodies and their check),
//! `target` (operations on the server), `load` (threads and connections), `stats` (counters), `cpu`
//! (the server's processor time), `report` (table and JSON).
//!
//! Invariants:
//! * All keys have a prefix that only this run uses, so no other objects are touched.
//! * The same seed gives the same bodies, and the same sequence of choices on each connection.

mod content;
mod cpu;
mod load;
mod plan;
mod report;
mod stats;
mod target;

use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use bytesize::ByteSize;
use clap::{Args, ValueEnum};
use indicatif::{ProgressBar, ProgressStyle};
use node::config::Span;
use platform::watch;
use wire::names::BucketName;

use self::cpu::ServerPid;
use self::load::{CellProgress, CellRun};
use self::plan::{BenchCell, BenchOperation};
use self::report::BenchReport;
use self::target::BenchTarget;
use crate::address::parse_bucket;
use crate::connection::ConnectionArgs;
use crate::output::{Exit, usage};

/// Time between two updates of the progress bar.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// Number of connections that make objects before a cell. This is enough for a server that batches
/// syncs.
const FILL_CONNECTIONS: usize = 64;

/// Whether the signature covers the body.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum PayloadArg {
    /// The signature covers the SHA-256 of the body.
    Signed,
    /// `UNSIGNED-PAYLOAD`.
    Unsigned,
}

const NOTES: &str = "\
--endpoint takes several URLs of one cluster, with commas between them. They share the \
connections. The exit code is 1
if an operation or the cleaning failed. After Ctrl-C it shows what was measured.";

/// Arguments of `ferrozone bench`.
#[derive(Debug, Clone, Args)]
#[command(after_help = NOTES)]
pub(crate) struct BenchArgs {
    /// Operations to measure; `mixed` is 45% get, 30% head, 15% put, 10% delete.
    #[arg(value_enum, default_value = "all")]
    operations: Vec<plan::OperationArg>,

    /// Object sizes.
    #[arg(long, value_delimiter = ',', default_value = "4KiB,64KiB,1MiB")]
    sizes: Vec<ByteSize>,

    /// Numbers of connections. Each sends one request at a time.
    #[arg(long, value_delimiter = ',', default_value = "1,64")]
    connections: Vec<usize>,

    /// Duration of each measurement. Operations in progress at its end are completed and counted
    /// [default: 10s, without --requests].
    #[arg(long)]
    duration: Option<Span>,

    /// Number of operations per measurement. With --duration, whichever comes first.
    #[arg(long)]
    requests: Option<u64>,

    /// Number of distinct objects of each size [default: as many as fit --space].
    #[arg(long)]
    objects: Option<u64>,

    /// Maximum total size of the objects of each size. Beyond that, they are overwritten.
    #[arg(long, default_value = "1GiB")]
    space: ByteSize,

    /// Bucket to use. If it does not exist, it is created, and deleted at the end.
    #[arg(long, value_name = "s3://BUCKET", default_value = "ferrozone-bench")]
    #[arg(value_parser = parse_bucket)]
    bucket: BucketName,

    /// Whether the signature covers the body.
    #[arg(long, value_enum, default_value = "signed")]
    payload: PayloadArg,

    /// Send plain HTTP PUT, GET, HEAD and DELETE without signatures, for a WebDAV server.
    #[arg(long)]
    webdav: bool,

    /// Check every byte of each GET, not only the length.
    #[arg(long)]
    verify: bool,

    /// Keep the test objects.
    #[arg(long)]
    keep: bool,

    /// Process ids of the server, for reporting its CPU time per operation. The JSON output sums
    /// them by name.
    #[arg(long, value_delimiter = ',', value_name = "[NAME=]PID")]
    server_pid: Vec<ServerPid>,

    /// Load generator threads [default: half of the CPUs].
    #[arg(long)]
    threads: Option<usize>,

    /// Seed of the bodies and of random choices.
    #[arg(long, default_value_t = 1)]
    seed: u64,

    /// Request timeout.
    #[arg(long, default_value = "5m")]
    timeout: Span,

    #[command(flatten)]
    server: ConnectionArgs,
}

/// Runs the benchmark and prints its results to standard output.
pub(crate) async fn run(args: BenchArgs) -> anyhow::Result<ExitCode> {
    let cells = plan::plan(&args).map_err(|error| usage(format!("{error:#}")))?;
    let settings = target::settings(&args)?;

    let mut report = BenchReport::new(&args, &settings);
    let target = BenchTarget::connect(settings, FILL_CONNECTIONS);
    let created = target.prepare().await?;

    let (stop, stopped) = watch::channel(false);
    let interrupt = tokio::spawn(async move {
        if tokio::signal::ctrl_c().await.is_ok() {
            stop.send_replace(true);
        }
        // The sender must live as long as this task, because receivers would take its end for a
        // stop.
        std::future::pending::<()>().await;
    });

    let outcome = measure(&args, &cells, &target, &stopped, &mut report).await;
    report.interrupted = *stopped.borrow();

    // After an interrupt, a second Ctrl-C stops the cleaning and leaves the objects.
    let cleaned = tokio::select! {
        cleaned = target.clean(created), if !args.keep => cleaned,
        () = second_interrupt(report.interrupted), if !args.keep => {
            Err(anyhow::anyhow!("cleaning was interrupted"))
        }
        else => Ok(()),
    };
    interrupt.abort();
    if let Err(error) = cleaned {
        report.cleanup_error = Some(format!("{error:#}"));
    }

    outcome?;
    report.print(args.server.json)?;
    Ok(if report.interrupted {
        Exit::Interrupted.into()
    } else if report.failed() {
        ExitCode::FAILURE
    } else {
        ExitCode::SUCCESS
    })
}

async fn second_interrupt(interrupted: bool) {
    if !interrupted || tokio::signal::ctrl_c().await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Runs the cells one after the other, until the last one or an interrupt.
async fn measure(
    args: &BenchArgs,
    cells: &[BenchCell],
    target: &BenchTarget,
    stopped: &watch::Receiver<bool>,
    report: &mut BenchReport,
) -> anyhow::Result<()> {
    let threads = args.threads.unwrap_or_else(default_threads);
    // The size whose objects all exist, if any.
    let mut filled = None;

    for cell in cells {
        let content = target.content(cell.size);

        // Create the objects first if the operation needs them.
        if cell.operation.needs_objects() && filled != Some(cell.size) {
            let fill = BenchCell {
                operation: BenchOperation::Put,
                connections: FILL_CONNECTIONS.min(cell.objects as usize),
                requests: Some(cell.objects),
                duration: None,
                ..cell.clone()
            };
            let run = CellRun::new(fill, target, &content, threads, stopped.clone());
            let results = supervise(run, "prepare", args.server.json).await?;
            if *stopped.borrow() {
                return Ok(());
            }

            let failed = results.iter().map(|stats| stats.failures()).sum::<u64>();
            if failed > 0 {
                report.add(cell, &results, None, true);
                eprintln!(
                    "ferrozone bench: {failed} objects could not be created; {} is skipped",
                    cell.describe()
                );
                continue;
            }
            filled = Some(cell.size);
        }

        let before = cpu::CpuSample::read(&args.server_pid);
        let run = CellRun::new(cell.clone(), target, &content, threads, stopped.clone());
        let results = supervise(run, &cell.describe(), args.server.json).await?;
        let spent = before.until_now(&args.server_pid);
        report.add(cell, &results, Some(&spent), false);

        if cell.operation.removes_objects() {
            filled = None;
        }
        if *stopped.borrow() {
            return Ok(());
        }
    }
    Ok(())
}

/// Runs one cell on its own threads and shows the progress.
async fn supervise(
    run: CellRun,
    name: &str,
    quiet: bool,
) -> anyhow::Result<Vec<stats::OperationStats>> {
    let progress = Arc::clone(&run.progress);
    let bar = bar(&run, name, quiet);
    let mut cell = tokio::task::spawn_blocking(move || run.execute());
    let mut tick = tokio::time::interval(PROGRESS_INTERVAL);

    loop {
        tokio::select! {
            results = &mut cell => {
                bar.finish_and_clear();
                return results.context("run the load threads")?;
            }
            _ = tick.tick() => show(&bar, &progress),
        }
    }
}

/// Makes a bar on standard error. indicatif hides it if that is not a terminal.
fn bar(run: &CellRun, name: &str, quiet: bool) -> ProgressBar {
    let length = match (run.cell.requests, run.cell.duration) {
        (_, Some(duration)) => duration.as_millis() as u64,
        (Some(requests), None) => requests,
        (None, None) => 1,
    };

    let bar = if quiet { ProgressBar::hidden() } else { ProgressBar::new(length) };
    if let Ok(style) = ProgressStyle::with_template("{prefix:28} {bar:30} {percent:>3}%  {msg}") {
        bar.set_style(style);
    }
    bar.set_prefix(name.to_owned());
    bar
}

fn show(bar: &ProgressBar, progress: &CellProgress) {
    let (operations, bytes, failures, elapsed) = progress.read();
    bar.set_position(match progress.by_time {
        true => elapsed.as_millis() as u64,
        false => operations + failures,
    });

    let seconds = elapsed.as_secs_f64().max(0.001);
    let mut text = format!(
        "{:.0} ops/s  {:.1} MiB/s",
        operations as f64 / seconds,
        bytes as f64 / seconds / (1 << 20) as f64
    );
    if failures > 0 {
        text.push_str(&format!("  {failures} FAILED"));
    }
    bar.set_message(text);
}

/// Returns half of the processors, because the server under test needs the others.
fn default_threads() -> usize {
    std::thread::available_parallelism().map_or(1, |count| (count.get() / 2).max(1))
}

/// Refuses ids of processes that do not exist, before anything is measured.
fn check_pids(pids: &[ServerPid]) -> anyhow::Result<()> {
    for ServerPid { pid, .. } in pids {
        if platform::system::ProcessUsage::of(*pid).is_none() {
            bail!("--server-pid {pid}: no such process, or this system is not Linux");
        }
    }
    Ok(())
}
