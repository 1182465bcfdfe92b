//! Notifies the operator's alert targets, such as webhooks, when a problem that `ferrozone status`
//! reports starts or ends. An alert is due once the change has lasted 14 seconds, so that elections
//! and restarts cause none.
//!
//! The node that leads OM group 0 sends the alerts, and records in OM what each target was told, so
//! that a new leader does not repeat them. But the loss of OM's quorum must be reported too, and
//! then there is no leader. Every node with the OM role therefore caches the targets in a file.
//! While such a node cannot reach a leader, it sends alerts for the problems that it sees itself,
//! and records them in OM later.
//!
//! Invariants:
//! * An alert is recorded as sent only after its target has accepted it.
//! * An alert that is due is sent even if the problem ends while the target is down, unless this
//!   process exits first.
//! * A problem is not reported as resolved while the service that detects it is unresponsive. For
//!   example, a failed disk only seems to disappear when SCM is down.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use admin::{AdminContext, AlertLog};
use admin_api::{Problem, ProblemCode, Severity, node_of};
use futures_util::future::join_all;
use gateway::{Alert, send_alert};
use platform::bulkhead::run_detached;
use platform::worker::{Progress, Spec, Worker};
use rpc::router::OmRouter;
use rpc::service::call_om;
use tokio::time::{Instant, timeout};
use wire::clock::{UnixMs, now_ms};
use wire::cluster::worker::ALERT_WORKER;
use wire::ids::OmGroupId;
use wire::om::{AlertState, ENTRIES_PER_ROW_MAX, GetAlerts, NoteAlerts, merge_entries};
use wire::status::{Failure, Status};

use super::Supervisor;
use crate::config::{Config, Group};
use crate::files::{ALERTS_NAME, read_json, write_json};

/// The interval between checks, and the timeout of calls to OM.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long a problem must be present, or absent, before an alert is sent. This keeps elections and
/// restarts from causing alerts.
const SETTLE_TIME: Duration = Duration::from_secs(14);
/// The time between two messages about a failed start, in milliseconds.
const START_FAILURE_PAUSE_MS: u64 = 3_600_000;
/// Maximum length of a message in bytes. ntfy shows 4 KiB.
const MESSAGE_BYTES_MAX: usize = 3900;
/// Maximum length in bytes of a problem's description, and of each of its other texts.
const WHAT_BYTES_MAX: usize = 300;
const DETAIL_BYTES_MAX: usize = 640;

/// Changes of [`AlertState::announced`].
type ReportedProblems = BTreeMap<String, Option<String>>;

pub(crate) struct Alerts {
    om: Arc<OmRouter>,
    admin: Arc<AdminContext>,
    log: Arc<AlertLog>,
    /// This node's name in alert titles.
    source: String,
    /// Alerts that were sent but are not yet recorded in OM.
    unrecorded: ReportedProblems,
    tracker: ProblemTracker,
}

/// Compares the problems with what was announced. Its keys are those of [`AlertState::announced`].
#[derive(Default)]
struct ProblemTracker {
    /// Since when each problem differs from what was announced.
    changing: BTreeMap<String, Instant>,
    /// The alerts to send: a problem that has started, or `None` for one that has ended.
    due: BTreeMap<String, Option<Problem>>,
}

/// Returns a stable key for a problem. Its text is unsuitable, because it has changing numbers.
fn identity(problem: &Problem) -> String {
    // A datanode that goes from stale to dead still has the same problem.
    let code = match problem.code {
        ProblemCode::DatanodeStale | ProblemCode::DatanodeDead | ProblemCode::DatanodeUnknown => {
            ProblemCode::DatanodeSilent
        }
        code => code,
    };
    format!("{code:?} {:?} {}", problem.severity, problem.subject)
}

fn target_of(key: &str) -> &str {
    key.split(' ').next().unwrap_or_default()
}

/// Returns the subject in a key.
fn subject_of(key: &str) -> Option<&str> {
    key.splitn(4, ' ').nth(3)
}

/// Truncates text to one line of at most `max` bytes. It may contain user-chosen names.
fn clip(text: &str, max: usize) -> String {
    let end = (0..=max.min(text.len())).rfind(|at| text.is_char_boundary(*at)).unwrap_or(0);
    text[..end].replace(char::is_control, " ")
}

impl ProblemTracker {
    fn observe(&mut self, state: &AlertState, problems: &[Problem], now: Instant) {
        let of_target =
            |name| problems.iter().map(move |it| (format!("{name} {}", identity(it)), it));
        let present = BTreeMap::from_iter(state.targets.keys().flat_map(of_target));
        // A slow disk has not recovered if it has failed since, or if its node is down. Nor has a
        // problem ended that is now the consequence of another.
        let all = || problems.iter().flat_map(Problem::with_consequences);
        let has_ended = |key: &&String| {
            let is_same =
                |it: &Problem| key.split_once(' ').is_some_and(|(_, id)| id == identity(it));
            let is_covered = |it: &Problem| {
                let subject = subject_of(key).unwrap_or_default();
                let node = subject.split_once(" port of ").map_or(node_of(subject), |it| it.1);
                is_outage(it) && [subject, node].contains(&it.subject.as_str())
            };
            !all().any(|it| hides(it, key) || is_same(it) || is_covered(it))
        };

        self.due.retain(|_, begun| begun.is_some());
        let begun = present.keys().filter(|key| !state.announced.contains_key(*key));
        let before = std::mem::take(&mut self.changing);
        for key in begun.chain(state.announced.keys().filter(has_ended)) {
            let since = before.get(key).copied().unwrap_or(now);
            self.changing.insert(key.clone(), since);
            if now - since >= SETTLE_TIME && self.due.len() < ENTRIES_PER_ROW_MAX {
                self.due.insert(key.clone(), present.get(key).copied().cloned());
            }
        }
    }

    /// Returns the next message for a target, and what to record once it is sent.
    fn message(
        &self,
        state: &AlertState,
        target: &str,
        source: &str,
    ) -> Option<(Alert, ReportedProblems)> {
        let mut due = Vec::from_iter(self.due.iter().filter(|(key, _)| target_of(key) == target));
        // A phone shows only the first lines, so a cause comes before its effects.
        let rank = |problem: &Problem| (problem.severity, !is_outage(problem));
        due.sort_by_key(|(_, begun)| (begun.is_none(), begun.as_ref().map(rank)));
        let worst = due.first()?.1.as_ref().map(|problem| problem.severity);

        let (mut text, mut reported) = (String::new(), ReportedProblems::new());
        for (key, begun) in due {
            let what = begun.as_ref().map(|problem| clip(&problem.what, WHAT_BYTES_MAX));
            let paragraph = match begun.as_ref().zip(what.as_ref()) {
                Some((problem, what)) => paragraph(problem, what),
                None => format!("Resolved: {}\n\n", state.announced.get(key)?),
            };
            if text.len() + paragraph.len() > MESSAGE_BYTES_MAX {
                break;
            }
            text += &paragraph;
            reported.insert(key.clone(), what);
        }

        let news = match worst {
            Some(Severity::Critical) => "critical",
            Some(Severity::Warning) => "warning",
            None => "resolved",
        };
        let (title, text) = (format!("Ferrozone on {source}: {news}"), text.trim_end().to_owned());
        Some((Alert { title, text, is_urgent: worst == Some(Severity::Critical) }, reported))
    }
}

/// Describes a problem that has started. `what` is its clipped description.
fn paragraph(problem: &Problem, what: &str) -> String {
    let mut text = format!("{:?}: {what}\n", problem.severity);
    for (label, detail) in
        [("Impact", &problem.impact), ("Status", &problem.response), ("Action", &problem.action)]
    {
        if !detail.is_empty() {
            text += &format!("{label}: {}\n", clip(detail, DETAIL_BYTES_MAX));
        }
    }
    text + "\n"
}

/// Returns whether `cause` prevents `status` from observing the problem with this key.
fn hides(cause: &Problem, key: &str) -> bool {
    let is_added = |name: &str| (1..OmGroupId::COUNT_MAX).any(|id| OmGroupId(id).name() == name);
    if cause.code != ProblemCode::ServiceSilent || !is_added(&cause.subject) {
        return matches!(cause.code, ProblemCode::ServiceSilent | ProblemCode::CheckFailed);
    }

    // An outage of an added OM group hides no problem of the hardware or about other groups.
    let (code, subject) = (key.split(' ').nth(1).unwrap_or_default(), subject_of(key));
    let is_hardware =
        ["Node", "Disk", "Datanode", "Link"].iter().any(|kind| code.starts_with(kind));
    let is_other =
        |name: &str| name != cause.subject && (is_added(name) || matches!(name, "om" | "scm"));
    !is_hardware && !subject.is_some_and(is_other)
}

/// Returns whether a problem hides the lesser ones of its subject.
fn is_outage(problem: &Problem) -> bool {
    use ProblemCode::{DatanodeDead, DatanodeSilent, DatanodeStale, DatanodeUnknown};
    problem.severity == Severity::Critical
        || matches!(
            problem.code,
            ProblemCode::NodeDown
                | ProblemCode::DiskFailed
                | ProblemCode::DiskUnused
                | ProblemCode::CertificateInvalid
        )
        || matches!(problem.code, DatanodeSilent | DatanodeStale | DatanodeDead | DatanodeUnknown)
}

/// Returns the alert state last fetched from OM. The cache survives restarts.
async fn cached(supervisor: &Supervisor) -> AlertState {
    let value = supervisor.node.files.get(ALERTS_NAME).await;
    value.and_then(|value| serde_json::from_value(value).ok()).unwrap_or_default()
}

/// Sends an alert that the server failed to start, to the targets cached on any readable disk.
///
/// Delivery is attempted once, because the process is about to exit. A service manager may restart
/// it in a loop, so at most one alert is sent per hour.
pub async fn report_failed_start(config: &Config, error: &anyhow::Error) {
    let read = |dir: &PathBuf| {
        let (file, sent) = (dir.join(ALERTS_NAME), dir.join(ALERTS_NAME).with_extension("sent"));
        run_detached(CHECK_INTERVAL, move || {
            let state: AlertState = read_json(&file).ok()??;
            Some((read_json::<UnixMs>(&sent).ok().flatten().unwrap_or(0), sent, state.targets))
        })
    };
    let found = join_all(config.all_disks().map(read)).await.into_iter().flatten().flatten();
    let due =
        found.max_by_key(|it| it.0).filter(|it| now_ms().abs_diff(it.0) >= START_FAILURE_PAUSE_MS);
    let Some((_, sent, targets)) = due.filter(|it| !it.2.is_empty()) else { return };

    let alert = Alert {
        title: format!("Ferrozone on {}: failed to start", config.display_name()),
        text: clip(&format!("{error:#}"), WHAT_BYTES_MAX + DETAIL_BYTES_MAX),
        is_urgent: true,
    };
    let outcomes = join_all(targets.values().map(|target| send_alert(target, &alert))).await;
    match outcomes.into_iter().find_map(Result::err) {
        Some(error) => tracing::warn!(error, "an alert was not delivered"),
        // If this fails, the message is only repeated.
        None => drop(run_detached(CHECK_INTERVAL, move || write_json(&sent, &now_ms())).await),
    }
}

impl Alerts {
    pub(crate) fn new(
        om: Arc<OmRouter>,
        admin: Arc<AdminContext>,
        log: Arc<AlertLog>,
        source: String,
    ) -> Self {
        Self {
            om,
            admin,
            log,
            source,
            unrecorded: ReportedProblems::new(),
            tracker: ProblemTracker::default(),
        }
    }

    async fn record(&mut self) {
        let request = NoteAlerts(self.unrecorded.clone());
        if !request.0.is_empty()
            && let Ok(Ok(())) = timeout(CHECK_INTERVAL, call_om(&*self.om, request)).await
        {
            self.unrecorded.clear();
        }
    }
}

impl Worker for Alerts {
    type Owner = Supervisor;

    fn spec(&self, _: &Supervisor) -> Spec {
        Spec {
            essential: Some("it must work while no leader can say whether it is paused"),
            retry_interval: CHECK_INTERVAL,
            rests_first: true,
            ..Spec::new(ALERT_WORKER, "messages", CHECK_INTERVAL)
        }
    }

    async fn run_once(&mut self, supervisor: &Arc<Supervisor>) -> Result<Progress, Failure> {
        let mut state = cached(supervisor).await;
        let fresh = timeout(CHECK_INTERVAL, call_om(&*self.om, GetAlerts {})).await;
        let fresh = fresh.ok().and_then(Result::ok);
        let has_leader = fresh.is_some();
        if let Some(fresh) = fresh.filter(|fresh| *fresh != state) {
            state = fresh;
            supervisor.node.files.set(ALERTS_NAME, serde_json::json!(state)).await;
        }

        let is_deleted = |key: &&String| !state.targets.contains_key(target_of(key));
        self.unrecorded
            .extend(state.announced.keys().filter(is_deleted).map(|it| (it.clone(), None)));
        merge_entries(&mut state.announced, self.unrecorded.clone());
        self.tracker.due.retain(|key, begun| {
            begun.is_some() && !is_deleted(&key) && !state.announced.contains_key(key)
        });

        let (mut sent, mut failure) = (0, None);
        if state.targets.is_empty()
            || (has_leader && !supervisor.replicas.of(Group::OM).has_leader())
        {
            self.tracker.changing.clear();
        } else {
            match self.admin.problems().await {
                Ok(mut problems) => {
                    problems.retain(|problem| problem.code != ProblemCode::AlertsFailing);
                    self.tracker.observe(&state, &problems, Instant::now());
                }
                Err(error) => {
                    failure = Some(Failure::new(Status::Retry, format!("list problems: {error}")));
                }
            }
        }

        // A target that hangs does not keep the others waiting.
        let sends = Vec::from_iter(state.targets.iter().filter_map(|(name, target)| {
            let (alert, reported) = self.tracker.message(&state, name, &self.source)?;
            Some(async move { (name, target, reported, send_alert(target, &alert).await) })
        }));
        for (name, target, reported, outcome) in join_all(sends).await {
            self.log.record(name, target, &outcome);
            if let Err(error) = outcome {
                failure = Some(Failure::new(Status::Retry, format!("target {name}: {error}")));
                continue;
            }
            self.tracker.due.retain(|key, _| !reported.contains_key(key));
            self.tracker.changing.retain(|key, _| !reported.contains_key(key));
            self.unrecorded.extend(reported);
            sent += 1;
        }
        if has_leader {
            self.record().await;
        }
        failure.map_or(Ok(Progress::done(sent)), Err)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the message after problems with these codes were seen, `SETTLE_TIME` apart.
    fn text_after(announced: &[ProblemCode], observations: &[&[ProblemCode]]) -> Option<String> {
        let problem = |code: &ProblemCode| {
            Problem::new(*code, Severity::Warning, format!("{code:?}"), "act").about("d1")
        };
        let target = json!({"settings": {"kind": "webhook", "url": "http://x"}});
        let announced = announced.iter().map(problem);
        let state = AlertState {
            targets: [("t".to_owned(), serde_json::from_value(target).unwrap())].into(),
            announced: announced.map(|it| (format!("t {}", identity(&it)), it.what)).collect(),
        };

        let (mut tracker, start) = (ProblemTracker::default(), Instant::now());
        for (codes, number) in observations.iter().zip(0..) {
            let problems = Vec::from_iter(codes.iter().map(problem));
            tracker.observe(&state, &problems, start + SETTLE_TIME * number);
        }
        Some(tracker.message(&state, "t", "host")?.0.text)
    }

    #[test]
    fn an_added_om_group_that_is_down_hides_only_what_it_could_show() {
        use ProblemCode::{DiskNearlyFull, KeysAtRisk, ServiceSilent, VoterSilent};
        let problem =
            |code, subject: &str| Problem::new(code, Severity::Warning, "", "").about(subject);
        for (code, subject, is_hidden) in [
            (DiskNearlyFull, "d1", false),
            (ServiceSilent, "om1", false),
            (VoterSilent, "om2", true),
            (KeysAtRisk, "", true),
        ] {
            let key = format!("t {}", identity(&problem(code, subject)));
            assert_eq!(hides(&problem(ServiceSilent, "om2"), &key), is_hidden, "{key}");
            assert!(hides(&problem(ServiceSilent, "om"), &key), "{key}");
        }
    }

    #[test]
    fn only_lasting_news_is_sent_and_no_end_is_guessed() {
        use ProblemCode::{DatanodeDead, DatanodeSilent, DiskSlow, DiskUnused, ServiceSilent};
        assert_eq!(text_after(&[], &[&[DiskSlow], &[], &[DiskSlow]]), None);
        let missed = text_after(&[], &[&[DiskSlow], &[DiskSlow], &[], &[]]);
        assert_eq!(missed.unwrap(), "Warning: DiskSlow\nAction: act");
        assert_eq!(text_after(&[DiskSlow], &[&[], &[]]).unwrap(), "Resolved: DiskSlow");
        assert_eq!(text_after(&[DiskSlow], &[&[], &[], &[DiskSlow]]), None);
        assert_eq!(text_after(&[DatanodeSilent], &[&[DatanodeDead], &[DatanodeDead]]), None);
        let (expiring, expired) =
            (ProblemCode::CertificateExpiring, ProblemCode::CertificateInvalid);
        assert_eq!(text_after(&[expiring, expired], &[&[expired], &[expired]]), None);
        for hiding in [ServiceSilent, DiskUnused] {
            assert_eq!(text_after(&[DiskSlow, hiding], &[&[hiding], &[hiding]]), None);
        }
    }
}
