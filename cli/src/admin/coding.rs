//! `ferrozone admin coding status | set`: the cluster's erasure code, and the progress of coding.

use std::time::Duration;

use anyhow::bail;
use clap::Subcommand;
use wire::scm::operator::CodingInfo;
use wire::storage::erasure::{CodeChoice, GetCoding, SetCoding};

use super::waiting::call_retrying;
use crate::api::CliContext;
use crate::show::{count, fields, redundancy, size, table};

/// How often `--wait` asks for the progress.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// `--wait` gives up after this many answers in a row that say that coding cannot go on.
const HOLDS_MAX: u32 = 30;

#[derive(Debug, Subcommand)]
pub(super) enum CodingCommand {
    /// Show the erasure code, how data is stored, and the conversion backlog.
    Status,
    /// Set the erasure code and start converting existing data.
    Set {
        /// A code such as rs-4-2 (4 data and 2 parity shards), `auto` to choose one for the current
        /// disks, or `off` to stop erasure-coding new data.
        #[arg(value_name = "CODE")]
        choice: CodeChoice,
        /// Show the progress until the conversion finishes or stalls.
        #[arg(long)]
        wait: bool,
    },
}

pub(super) async fn run(context: &CliContext, command: CodingCommand) -> anyhow::Result<()> {
    if let CodingCommand::Set { choice, wait } = command {
        call_retrying(context, wait, || SetCoding { choice }).await?;
        if matches!(choice, CodeChoice::Code(code) if code.parity() == 1) {
            eprintln!("warning: with one parity shard, a bad sector during a rebuild loses data");
        }
        if wait {
            wait_until_converted(context).await?;
        }
    }
    context.show(GetCoding {}, text).await
}

async fn wait_until_converted(context: &CliContext) -> anyhow::Result<()> {
    let (mut shown, mut holds) = (0, 0);
    loop {
        let info = call_retrying(context, true, || GetCoding {}).await?;
        // Clients may keep filling new containers, which wait for `scm.coding_delay`.
        if info.requested_containers == 0 && !info.is_scan_incomplete {
            return Ok(());
        }
        let hold = info.hold.as_ref().or(info.blocked.as_ref());
        holds = if hold.is_some() { holds + 1 } else { 0 };
        if let Some(hold) = hold.filter(|_| holds >= HOLDS_MAX) {
            bail!("the code is chosen, but nothing is converted now: {hold}");
        }

        if std::mem::replace(&mut shown, info.waiting_containers) != shown {
            eprintln!("{}", progress(&info));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Describes the code and what is left to convert in one line, if the cluster has a code or should
/// have one.
pub(super) fn line(info: &CodingInfo) -> Option<String> {
    let mut parts = Vec::from_iter(info.code.map(|code| code.to_string()));
    parts.extend((info.code.is_some() && info.waiting_containers > 0).then(|| progress(info)));
    parts.extend(info.hold.as_ref().map(|hold| format!("on hold: {hold}")));
    parts.extend(recommendation(info));
    (!parts.is_empty()).then(|| parts.join("; "))
}

/// Recommends another code if the disks or nodes have changed since `auto` was resolved.
fn recommendation(info: &CodingInfo) -> Option<String> {
    let advice = advice(info)?;
    Some(format!("{advice}. If the store will not shrink, run: ferrozone admin coding set auto"))
}

/// Returns the recommendation without its command.
pub(super) fn advice(info: &CodingInfo) -> Option<String> {
    if info.choice != CodeChoice::Auto || info.code == info.recommended_code {
        return None;
    }
    Some(match (info.code, info.recommended_code) {
        (None, Some(code)) => format!("{code} would save space, but cannot be undone"),
        (_, Some(code)) => format!("{code} is recommended"),
        (_, None) => "replicas are recommended for new objects".to_owned(),
    })
}

fn progress(info: &CodingInfo) -> String {
    let (containers, bytes) =
        (count(info.waiting_containers, "container"), size(info.waiting_bytes));
    format!("{containers} ({bytes}) to convert, {} of them now", info.converting_containers)
}

fn text(info: &CodingInfo) -> String {
    let code = match (info.choice, info.code) {
        (CodeChoice::Auto, Some(code)) => format!("{code} (auto)"),
        (CodeChoice::Auto, None) => "none (auto)".to_owned(),
        (choice, _) => choice.to_string(),
    };
    let mut lines = vec![("code", code)];
    if info.choice == CodeChoice::Auto && info.is_forming {
        let text =
            "the code follows the disks until the store has objects and all its initial nodes";
        lines.push(("forming", text.to_owned()));
    }
    lines.extend(recommendation(info).map(|advice| ("advice", advice)));
    lines.extend(info.hold.clone().map(|hold| ("on hold", hold)));
    if info.code.is_some() {
        let is_done = info.waiting_containers == 0;
        lines.push((
            "progress",
            if is_done { "nothing to convert".to_owned() } else { progress(info) },
        ));
    }
    lines.extend(info.blocked.clone().filter(|_| info.hold.is_none()).map(|why| ("waiting", why)));
    lines.push((
        "raw space",
        format!("{} of {} free", size(info.raw_free_bytes), size(info.raw_bytes)),
    ));
    if info.stored.is_empty() {
        return fields(&lines);
    }

    let rows = info.stored.iter().map(|stored| {
        vec![
            redundancy(stored.replication),
            stored.containers.to_string(),
            size(stored.data_bytes),
            size(stored.raw_bytes),
            match stored.data_bytes {
                0 => "-".to_owned(),
                bytes => format!("{:.2}", stored.raw_bytes as f64 / bytes as f64),
            },
            stored.disk_losses.to_string(),
            stored.node_losses.to_string(),
        ]
    });
    let header = [
        "redundancy",
        ">containers",
        ">data",
        ">raw",
        ">ratio",
        ">disk fault tolerance",
        ">node fault tolerance",
    ];
    format!("{}\n{}", fields(&lines), table(&header, rows))
}
