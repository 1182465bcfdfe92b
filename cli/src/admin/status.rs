//! `ferrozone status`: health, redundancy and capacity in six lines, and then each problem.
//!
//! Not here: finding and wording the problems (the crate `admin`), internals (`status_details`).

use std::process::ExitCode;

use admin_api::{ClusterStatus, GetStatus, Problem, ProblemCode, Severity};
use clap::Args;
use console::{Style, Term};
use wire::cluster::node::{LivenessInfo, NodeInfo, NodeState};
use wire::scm::operator::OperationalInfo;

use super::status_details;
use crate::connection::ConnectionArgs;
use crate::output::{Exit, print_result};
use crate::show::{count, printable, size};

/// The summary always fits this many columns.
const SUMMARY_COLUMNS: usize = 80;

/// Arguments of `ferrozone status`.
#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    /// Also show the consequences of each problem, and the state of internal components.
    #[arg(short, long)]
    verbose: bool,
    /// Exit with code 10 if there are warnings, and with 11 if a problem is critical.
    #[arg(long)]
    check: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// How a status is formatted.
#[derive(Debug, Clone, Copy)]
pub(super) struct Layout {
    is_verbose: bool,
    has_colour: bool,
    /// The width at which problems are wrapped. They stay on one line for `grep` if there is none.
    columns: Option<usize>,
}

impl Layout {
    pub(super) const PLAIN: Self = Self { is_verbose: false, has_colour: false, columns: None };

    fn paint(self, text: &str, severity: Option<Severity>) -> String {
        let style = match severity {
            None => Style::new().green(),
            Some(Severity::Warning) => Style::new().yellow(),
            Some(Severity::Critical) => Style::new().red(),
        };
        style.bold().force_styling(self.has_colour).apply_to(text).to_string()
    }
}

pub(crate) async fn run(args: StatusArgs) -> anyhow::Result<ExitCode> {
    let server = args.connection.server()?;
    let status = server.admin_client()?.call(GetStatus {}).await?;
    // The profile's directory may be read-only, and the old list still works.
    let _ = server.remember_nodes(&status.nodes);

    let layout = Layout {
        is_verbose: args.verbose,
        has_colour: console::colors_enabled(),
        columns: Term::stdout().size_checked().map(|(_, columns)| columns.into()),
    };
    print_result(args.connection.json, &status, &text(&status, layout))?;

    Ok(match worst(&status).filter(|_| args.check) {
        Some(Severity::Critical) => Exit::Critical.into(),
        Some(Severity::Warning) => Exit::Warning.into(),
        None => ExitCode::SUCCESS,
    })
}

fn worst(status: &ClusterStatus) -> Option<Severity> {
    status.problems.iter().map(|problem| problem.severity).min()
}

pub(super) fn text(status: &ClusterStatus, layout: Layout) -> String {
    let health = match worst(status) {
        None => "Healthy",
        Some(Severity::Warning) => "Degraded",
        Some(Severity::Critical) => "Critical",
    };
    let mut text = format!("Health:     {}\n", layout.paint(health, worst(status)));
    for (label, value) in summary(status) {
        let value = value.unwrap_or_else(|| "Unknown".to_owned());
        text += &wrapped(&format!("{label:12}"), &value, Some(SUMMARY_COLUMNS));
    }
    if let Some(tolerance) = status.tolerance.as_ref().filter(|it| !it.shared_hardware.is_empty()) {
        text += &wrapped("Hardware:   ", &tolerance.shared_hardware, Some(SUMMARY_COLUMNS));
    }
    if let Some(bytes) = status.minio_bytes {
        let usage = format!(
            "Its files still take {}. To delete them, or to finish an interrupted cleanup, run: \
             ferrozone purge-minio",
            size(bytes)
        );
        text += &wrapped("MinIO:      ", &usage, Some(SUMMARY_COLUMNS));
    }
    // During a failure or a replacement, the number of disks is about to change.
    let coding = status.coding.as_ref().filter(|_| status.problems.is_empty());
    if let Some(advice) = coding.and_then(super::coding::advice) {
        let advice = format!("{advice}. See: ferrozone admin coding status");
        text += &wrapped("Advice:     ", &advice, Some(SUMMARY_COLUMNS));
    }

    for problem in &status.problems {
        text += "\n";
        text += &problem_text(problem, layout);
    }
    if layout.is_verbose {
        text += "\n";
        text += &status_details::text(status);
    }
    text
}

/// Returns the labels and values of the summary. A value is `None` if its service is down.
fn summary(status: &ClusterStatus) -> [(&'static str, Option<String>); 5] {
    let tolerance = status.tolerance.as_ref();
    let capacity = tolerance
        .map(|it| format!("{} free of {}", size(it.usable_free_bytes), size(it.usable_bytes)));
    let objects = status
        .om
        .as_ref()
        .map(|om| format!("{} in {}, {}", om.keys, count(om.buckets, "bucket"), size(om.bytes)));
    [
        (
            "Redundancy:",
            tolerance.map(|it| it.sentence.replace("Redundancy is reduced", "Reduced")),
        ),
        ("Nodes:", nodes_text(status)),
        ("Disks:", status.scm.as_ref().map(|_| disks_text(status))),
        ("Capacity:", capacity),
        ("Objects:", objects),
    ]
}

/// A node that has just failed is reported as down before its heartbeats are overdue.
fn is_online(status: &ClusterStatus, node: &NodeInfo) -> bool {
    let is_down = |it: &Problem| it.code == ProblemCode::NodeDown && it.subject == node.name;
    // The problem may be about a dead predecessor with the same name.
    let has_predecessor = status.nodes.iter().any(|it| it.name == node.name && !it.is_live());
    node.is_live() && (has_predecessor || !status.problems.iter().any(is_down))
}

fn nodes_text(status: &ClusterStatus) -> Option<String> {
    let nodes = status.nodes.iter().filter(|node| node.state != NodeState::Removed);
    let total = nodes.clone().count();
    let online = nodes.clone().filter(|node| is_online(status, node)).count();
    let mut text = (total > 0).then(|| format!("{online} of {total} online"))?;
    for (states, words) in [
        (&[NodeState::EnteringMaintenance, NodeState::Maintenance][..], "in maintenance"),
        (&[NodeState::Draining], "draining"),
        (&[NodeState::Drained], "drained"),
    ] {
        let number = nodes.clone().filter(|node| states.contains(&node.state)).count();
        text.extend((number > 0).then(|| format!(", {number} {words}")));
    }
    Some(text)
}

fn disks_text(status: &ClusterStatus) -> String {
    // A datanode continues its heartbeats after its disk has failed, and the total includes disks that
    // hold only metadata.
    let unused = status.disk_set.iter().flat_map(|set| &set.unused);
    let offline = status.nodes.iter().filter(|node| node.is_live() && !is_online(status, node));
    let just_failed = Vec::from_iter(offline.flat_map(|node| &node.datanodes));
    let unreachable = status.datanodes.iter().filter(|datanode| {
        (datanode.liveness != LivenessInfo::Live || just_failed.contains(&&datanode.datanode.id))
            && datanode.operational != OperationalInfo::Decommissioned
            && datanode.disks.iter().all(|disk| !disk.is_failed)
            && unused.clone().all(|disk| disk.path != datanode.node)
    });
    let (total, failed) = (status.disks.count, status.disks.failed);
    let online = total.saturating_sub(failed + unreachable.count());

    let failed = if failed > 0 { format!(", {failed} failed") } else { String::new() };
    format!("{online} of {total} online{failed}")
}

fn problem_text(problem: &Problem, layout: Layout) -> String {
    let word = match problem.severity {
        Severity::Critical => "CRITICAL:",
        Severity::Warning => "WARNING:",
    };
    let heading = wrapped(&format!("{word} "), &problem.what, layout.columns);
    let mut text = heading.replacen(word, &layout.paint(word, Some(problem.severity)), 1);

    for (label, detail) in [
        ("  Impact: ", &problem.impact),
        ("  Status: ", &problem.response),
        ("  Action: ", &problem.action),
    ] {
        if !detail.is_empty() {
            text += &wrapped(label, detail, layout.columns);
        }
    }
    for consequence in problem.consequences.iter().filter(|_| layout.is_verbose) {
        let Problem { what, subject, .. } = consequence;
        let is_unnamed =
            !what.contains(subject.as_str()) || ["om", "scm"].contains(&subject.as_str());
        let subject = if is_unnamed { format!(" ({subject})") } else { String::new() };
        text += &wrapped("  Effect: ", &format!("{what}{subject}"), layout.columns);
    }
    text
}

/// Formats a text after a label, with a hanging indent. A command at the end of the text is never
/// broken, so that it can be copied.
fn wrapped(label: &str, text: &str, columns: Option<usize>) -> String {
    // The names of keys may contain any characters.
    let text = printable(text);
    let Some(columns) = columns else { return format!("{label}{text}\n") };

    let command =
        text.rfind(": ferrozone ").map(|at| at + 2).filter(|at| !text[*at..].contains(". "));
    let (prose, command) = text.split_at(command.unwrap_or(text.len()));
    let words = prose.split(' ').chain([command]).filter(|word| !word.is_empty());

    let (mut lines, mut used) = (label.to_owned(), label.len());
    for word in words {
        let width = console::measure_text_width(word);
        if used > label.len() && used + 1 + width > columns {
            lines += &format!("\n{:1$}", "", label.len());
            used = label.len();
        } else if used > label.len() {
            lines.push(' ');
            used += 1;
        }
        lines += word;
        used += width;
    }
    lines + "\n"
}

#[cfg(test)]
mod tests {
    use admin_api::ProblemCode;

    use super::*;

    #[test]
    fn consequences_and_internals_are_shown_only_on_request() {
        let effect = Problem::new(ProblemCode::VoterSilent, Severity::Warning, "No reply", "");
        let problem = Problem {
            impact: "None.".to_owned(),
            consequences: vec![effect.about("om")],
            ..Problem::new(ProblemCode::NodeDown, Severity::Warning, "n1 is down", "Start it")
        };
        let status = ClusterStatus { problems: vec![problem], ..ClusterStatus::default() };

        let brief = text(&status, Layout::PLAIN);
        assert!(brief.starts_with("Health:     Degraded\nRedundancy: Unknown\n"), "{brief}");
        assert!(brief.ends_with("\n\nWARNING: n1 is down\n  Impact: None.\n  Action: Start it\n"));

        let verbose = text(&status, Layout { is_verbose: true, ..Layout::PLAIN });
        assert!(
            verbose.starts_with(&format!("{brief}  Effect: No reply (om)\n\nom ")),
            "{verbose}"
        );
        let coloured = text(&status, Layout { has_colour: true, ..Layout::PLAIN });
        assert!(coloured.contains("\x1b[33m") && !brief.contains('\x1b'));
    }

    #[test]
    fn a_command_is_not_wrapped() {
        assert_eq!(
            wrapped("Do: ", "Start the node, or run: ferrozone node remove node1", Some(20)),
            "Do: Start the node,\n    or run:\n    ferrozone node remove node1\n"
        );
    }
}
