//! `ferrozone admin lifecycle status | pause | resume | preview`: what lifecycle rules did, and
//! what they would do.

use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use clap::Subcommand;
use wire::clock::{self, UnixMs};
use wire::names::BucketName;
use wire::object::lifecycle::Day;
use wire::om::PauseLifecycle;
use wire::om::operator::{
    GetLifecycle, LifecycleCounts, LifecyclePreview, LifecycleStatus, PreviewLifecycle,
};

use crate::address::parse_bucket;
use crate::api::CliContext;
use crate::setting::{LIFECYCLE, Setting};

use crate::show::{count, counter, fields, printable, size, span, table, until};

/// Maximum number of examples shown for each rule.
const EXAMPLES_MAX: usize = 3;

/// Commands about lifecycle rules.
#[derive(Debug, Subcommand)]
pub(crate) enum LifecycleCommand {
    /// Show what lifecycle rules have expired and transitioned, and what is due next.
    Status,
    /// Pause the lifecycle rules of all buckets. The pause persists across restarts.
    Pause,
    /// Resume lifecycle rules.
    Resume,
    /// Preview what a bucket's rules would expire or transition today and within 30 days.
    Preview {
        /// s3://BUCKET
        #[arg(value_parser = parse_bucket)]
        bucket: BucketName,
        /// Rules to preview instead of the bucket's own: XML, or the JSON of `aws s3api
        /// put-bucket-lifecycle-configuration`.
        #[arg(long, value_name = "FILE")]
        rules: Option<PathBuf>,
    },
}

pub(super) async fn run(context: &CliContext, command: LifecycleCommand) -> anyhow::Result<()> {
    match command {
        LifecycleCommand::Status => {
            context.show(GetLifecycle {}, |status| status_text(status, clock::now_ms())).await
        }
        LifecycleCommand::Pause => {
            pause(
                context,
                true,
                "Lifecycle rules do nothing until `ferrozone admin lifecycle resume`.",
            )
            .await
        }
        LifecycleCommand::Resume => pause(context, false, "Lifecycle rules act again.").await,
        LifecycleCommand::Preview { bucket, rules } => {
            preview(context, &bucket, rules.as_deref()).await
        }
    }
}

async fn pause(context: &CliContext, is_paused: bool, text: &str) -> anyhow::Result<()> {
    context.api.call(PauseLifecycle { is_paused }).await?;
    context.done(&(), text)
}

async fn preview(
    context: &CliContext,
    bucket: &BucketName,
    rules: Option<&Path>,
) -> anyhow::Result<()> {
    let rules = match rules {
        None => None,
        Some(file) => {
            let setting = Setting::named(LIFECYCLE);
            let value = crate::setting::file::read(file, setting)?.value;
            let read = || {
                let xml =
                    setting.xml_of(&toml::Value::try_from(value).context("it has no rules")?)?;
                gateway::read_lifecycle_document(&xml).map_err(|why| anyhow!(why))
            };
            let rules = read().with_context(|| file.display().to_string())?;
            Some(rules)
        }
    };

    let page = |from| {
        context.api.call(PreviewLifecycle { bucket: bucket.clone(), rules: rules.clone(), from })
    };

    let bar = counter("versions");
    let mut whole = page(None).await?;
    bar.inc(whole.looked_at);
    while let Some(from) = whole.next.take() {
        let next = page(Some(from)).await?;
        bar.inc(next.looked_at);
        add(&mut whole, next);
    }
    bar.finish_and_clear();

    context.print(&whole, &preview_text(&whole, clock::now_ms()))
}

/// Adds the next page of a preview. If the bucket's rules have changed in between, rules are told
/// apart by their ids.
fn add(whole: &mut LifecyclePreview, page: LifecyclePreview) {
    whole.looked_at += page.looked_at;
    whole.next = page.next;
    for rule in page.rules {
        let Some(known) = whole.rules.iter_mut().find(|known| known.id == rule.id) else {
            whole.rules.push(rule);
            continue;
        };

        known.now.add(&rule.now);
        known.in_30_days.add(&rule.in_30_days);
        known.examples.extend(rule.examples);
        known.examples.sort_by_key(|example| example.due_ms);
        known.examples.truncate(EXAMPLES_MAX);
    }
}

fn sized(number: u64, noun: &str, bytes: u64) -> Option<String> {
    (number > 0).then(|| format!("{} ({})", count(number, noun), size(bytes)))
}

/// Describes what rules would do: `remove 3 objects (1.0 MiB), move 1 version (200 KiB)`.
fn plan_text(counts: &LifecycleCounts) -> String {
    let removed = LifecycleCounts { moved: 0, ..*counts };
    let removal = (removed.total() > 0).then(|| format!("remove {}", removed_text(counts)));
    let moved =
        sized(counts.moved, "version", counts.moved_bytes).map(|moved| format!("move {moved}"));
    let parts: Vec<String> = removal.into_iter().chain(moved).collect();
    if parts.is_empty() { "nothing".to_owned() } else { parts.join(", ") }
}

/// Describes what rules removed: `3 objects (1.0 MiB), 1 unfinished upload`.
fn removed_text(counts: &LifecycleCounts) -> String {
    let plain = |number: u64, noun: &str| (number > 0).then(|| count(number, noun));
    let parts = [
        sized(counts.objects, "object", counts.object_bytes),
        sized(counts.noncurrent, "noncurrent version", counts.noncurrent_bytes),
        plain(counts.lone_markers, "lone delete marker"),
        plain(counts.uploads, "unfinished upload"),
    ];
    let parts: Vec<String> = parts.into_iter().flatten().collect();
    if parts.is_empty() { "nothing".to_owned() } else { parts.join(", ") }
}

fn status_text(status: &LifecycleStatus, now_ms: UnixMs) -> String {
    let now = match (&status.bucket, status.waiting) {
        _ if status.is_paused => "paused by an operator".to_owned(),
        (Some(bucket), _) => {
            let key = status
                .key
                .as_deref()
                .map(|key| format!(", at {}", printable(key)))
                .unwrap_or_default();
            format!("looking through {bucket}{key}")
        }
        (None, 0) => "nothing to do".to_owned(),
        (None, waiting) => format!("{} to look through", count(waiting, "bucket")),
    };

    let next = match (status.next_ms, status.left_ms) {
        (Some(next_ms), _) => format!("scans all buckets again {}", until(next_ms, now_ms)),
        (None, Some(left_ms)) => {
            format!("about {} left, {}", count(status.versions_left, "version"), span(left_ms))
        }
        (None, None) => format!("about {} left", count(status.versions_left, "version")),
    };

    let mut lines = vec![
        ("buckets", format!("{} with lifecycle rules", status.buckets)),
        ("removed", removed_text(&status.removed)),
        ("now", now),
        ("next", next),
    ];

    if let Some(moved) = sized(status.removed.moved, "version", status.removed.moved_bytes) {
        lines.insert(2, ("moved", format!("{moved} to other storage classes")));
    }
    if status.day_ms != Day::REAL.ms() {
        lines.push((
            "day",
            format!("{}: OBJECTS ARE DELETED EARLY (om.lifecycle_day)", span(status.day_ms)),
        ));
    }
    if status.is_clock_held {
        let why = "has jumped forward, so rules act later; once it is right: ferrozone admin om \
                   confirm-time";
        lines.push(("clock", why.to_owned()));
    }
    if let Some(error) = &status.error {
        lines.push(("problem", error.clone()));
    }

    fields(&lines)
}

fn preview_text(preview: &LifecyclePreview, now_ms: UnixMs) -> String {
    let rows = preview
        .rules
        .iter()
        .map(|rule| vec![printable(&rule.id), plan_text(&rule.now), plan_text(&rule.in_30_days)]);
    let mut text = table(&["rule", "would do now", "within 30 days"], rows);

    let examples = preview.rules.iter().flat_map(|rule| {
        rule.examples.iter().map(|example| {
            vec![
                printable(&rule.id),
                match &example.class {
                    Some(class) => format!("{} to {class}", example.kind),
                    None => example.kind.clone(),
                },
                printable(&example.key),
                until(example.due_ms, now_ms),
            ]
        })
    });
    let examples: Vec<Vec<String>> = examples.collect();
    if !examples.is_empty() {
        text.push_str(&format!(
            "\nFor example:\n\n{}",
            table(&["rule", "what", "key", "due"], examples)
        ));
    }

    if preview.is_versioned && preview.rules.iter().any(|rule| rule.in_30_days.objects > 0) {
        text.push_str(
            "\nThe bucket is versioned: its objects get a delete marker. They can be restored \
             until a rule for noncurrent versions deletes them permanently, which the numbers \
             above do not include.\n",
        );
    }

    text.push_str("\nNothing was changed.\n");
    text
}

#[cfg(test)]
mod tests {
    use wire::om::operator::{LifecycleExample, RulePreview};

    use super::*;

    fn page(id: &str, objects: u64, due_ms: UnixMs, next: Option<&str>) -> LifecyclePreview {
        let counts =
            LifecycleCounts { objects, object_bytes: objects << 20, ..LifecycleCounts::default() };
        let example = LifecycleExample {
            key: format!("k{due_ms}"),
            kind: "object".to_owned(),
            due_ms,
            class: None,
        };
        let rule = RulePreview {
            id: id.to_owned(),
            now: LifecycleCounts::default(),
            in_30_days: counts,
            examples: vec![example],
        };

        LifecyclePreview {
            rules: vec![rule],
            is_versioned: false,
            looked_at: 10,
            next: next.map(str::to_owned),
        }
    }

    #[test]
    fn pages_are_added_up() {
        let mut whole = page("a", 2, 7_200_000, Some("x"));
        let mut last = page("b", 0, 3_600_000, None);
        last.rules[0].now =
            LifecycleCounts { moved: 1, moved_bytes: 1 << 20, ..LifecycleCounts::default() };
        last.rules[0].in_30_days =
            LifecycleCounts { moved: 2, moved_bytes: 3 << 20, uploads: 1, ..last.rules[0].now };
        last.rules[0].examples[0].class = Some("GLACIER_IR".to_owned());

        for next in [page("a", 1, 3_600_000, Some("y")), last] {
            add(&mut whole, next);
        }

        assert_eq!((whole.looked_at, whole.next.as_deref()), (30, None));
        assert_eq!(
            preview_text(&whole, 0),
            "RULE  WOULD DO NOW              WITHIN 30 DAYS\na     nothing                   \
             remove 3 objects (3.0 MiB)\nb     move 1 version (1.0 MiB)  remove 1 unfinished \
             upload, move 2 versions (3.0 MiB)\n\nFor example:\n\nRULE  WHAT                  \
             KEY       DUE\na     object                k3600000  in 60 min\na     \
             object                k7200000  in 2 h\nb     object to GLACIER_IR  k3600000  in 60 \
             min\n\nNothing was changed.\n"
        );
    }
}
