//! Counts what a run does, and names each difference as soon as it is found. So any number of
//! differences is named without being held in memory.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display};

use indicatif::ProgressBar;
use serde::Serialize;

use crate::address::S3Address;
use crate::output::print;
use crate::show::{count, printable, size};

/// Maximum number of differences, and of notes, that a report keeps. Further differences of a JSON
/// report are named on standard error.
pub(super) const ENTRIES_MAX: usize = 1000;

/// What a run did, or would do.
#[derive(Debug, Default, Serialize)]
pub(crate) struct MirrorOutcome {
    dry_run: bool,
    pub(crate) buckets: u64,
    /// Versions and delete markers.
    pub(crate) copied: u64,
    pub(crate) copied_bytes: u64,
    /// Keys that needed no copy.
    pub(crate) unchanged: u64,
    /// Changes of tags, locks, settings, users, groups and policies.
    updated: u64,
    /// Versions and delete markers that were removed from the target.
    pub(super) deleted: u64,
    /// Keys of which the target has a version that the source lacks.
    pub(super) only_in_target: u64,
    /// Keys, buckets, users and so on that differ at the end, or could not be compared.
    pub(crate) different: u64,
    /// Of these, the keys that may lack a version, and the buckets that were not mirrored to their
    /// end.
    #[serde(skip)]
    pub(crate) incomplete: u64,
    pub(super) different_by_bucket: BTreeMap<String, u64>,
    pub(crate) differences: Vec<Difference>,
    /// What the user should know, but no further run can change.
    pub(crate) notes: BTreeSet<String>,
}

/// Something that the target lacks, or that could not be compared.
#[derive(Debug, Serialize)]
pub(crate) struct Difference {
    /// The bucket in the source. `None` for users, groups and policies, which have no target either.
    pub(crate) bucket: Option<String>,
    pub(crate) source: String,
    pub(crate) target: Option<String>,
    pub(crate) reason: String,
}

impl Display for Difference {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { source, target, reason, .. } = self;
        let target = target.as_ref().filter(|target| *target != source);
        let target = target.map(|target| format!(", {target}")).unwrap_or_default();
        formatter.write_str(&printable(&format!("{source}{target}: {reason}")))
    }
}

/// Where a report goes.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum ReportFormat {
    Text,
    Json,
    /// The server's log, which gets only notes and differences.
    Log,
}

pub(super) struct MirrorReport {
    pub(super) totals: RefCell<MirrorOutcome>,
    pub(super) bar: ProgressBar,
    format: ReportFormat,
}

impl MirrorReport {
    pub(super) fn new(dry_run: bool, format: ReportFormat, bar: ProgressBar) -> Self {
        let totals = RefCell::new(MirrorOutcome { dry_run, ..MirrorOutcome::default() });
        Self { totals, bar, format }
    }

    /// Prints a line about a change. In a dry run it begins with `planned`, and else with `done`.
    pub(super) fn change(&self, [done, planned]: [&str; 2], what: &str) -> anyhow::Result<()> {
        let verb = if self.totals.borrow().dry_run { planned } else { done };
        self.line(&format!("{verb}{what}"))
    }

    pub(super) fn updated(&self, what: String) -> anyhow::Result<()> {
        self.totals.borrow_mut().updated += 1;
        self.change(["set ", "would set "], &what)
    }

    /// Adds a note, unless the report has it already.
    pub(super) fn note_once(&self, note: String) -> anyhow::Result<()> {
        let mut totals = self.totals.borrow_mut();
        if totals.notes.contains(&note) {
            return Ok(());
        }
        if self.format == ReportFormat::Log {
            tracing::info!(note = %printable(&note), "the import from MinIO left a note");
        }

        // A dry run prints a line for each object, so its notes wait for `print_deferred_notes`.
        let is_kept = totals.notes.len() < ENTRIES_MAX && totals.notes.insert(note.clone());
        if is_kept && totals.dry_run { Ok(()) } else { self.line(&format!("NOTE {note}")) }
    }

    /// Counts a key or bucket as different if there are reasons.
    pub(super) fn differs(
        &self,
        from: &S3Address,
        to: &S3Address,
        reasons: &[String],
    ) -> anyhow::Result<()> {
        if reasons.is_empty() {
            return Ok(());
        }
        *self.totals.borrow_mut().different_by_bucket.entry(from.bucket.clone()).or_default() += 1;
        self.add(Difference {
            bucket: Some(from.bucket.clone()),
            source: from.to_string(),
            target: Some(to.to_string()),
            reason: reasons.join("; "),
        })
    }

    /// Counts a user, group, policy or key as different.
    pub(super) fn left(&self, what: &str, reason: impl Display) -> anyhow::Result<()> {
        let (source, reason) = (what.to_owned(), format!("{reason:#}"));
        self.add(Difference { bucket: None, source, target: None, reason })
    }

    /// Reports a right that the target does not give. That loses neither data nor a restriction, so
    /// it does not keep the drop-in mode from starting.
    pub(super) fn dropped(&self, what: &str, reason: impl Display) -> anyhow::Result<()> {
        if self.format != ReportFormat::Log {
            return self.left(what, reason);
        }
        let right = printable(&format!("{what}: {reason:#}"));
        tracing::warn!(%right, "a right was not imported from MinIO");
        Ok(())
    }

    fn add(&self, difference: Difference) -> anyhow::Result<()> {
        let line = format!("DIFFERENT {difference}");
        if self.format == ReportFormat::Log {
            tracing::warn!(%difference, "something was not imported from MinIO");
        }

        let mut totals = self.totals.borrow_mut();
        totals.different += 1;
        if self.format != ReportFormat::Text && totals.differences.len() < ENTRIES_MAX {
            totals.differences.push(difference);
        } else if self.format == ReportFormat::Json {
            self.bar.suspend(|| eprintln!("{line}"));
        }
        self.line(&line)
    }

    fn line(&self, line: &str) -> anyhow::Result<()> {
        match self.format {
            ReportFormat::Text => self.bar.suspend(|| print(&(printable(line) + "\n"))),
            ReportFormat::Json | ReportFormat::Log => Ok(()),
        }
    }

    /// Prints the notes of a dry run. Call it when the run ends, even with an error.
    pub(super) fn print_deferred_notes(&self) -> anyhow::Result<()> {
        let totals = self.totals.borrow();
        let mut notes = totals.notes.iter().filter(|_| totals.dry_run);
        notes.try_for_each(|note| self.line(&format!("NOTE {note}")))
    }

    /// Prints the totals. Returns whether nothing differs.
    pub(super) fn finish(&self) -> anyhow::Result<bool> {
        let totals = self.totals.borrow();
        let is_json = self.format == ReportFormat::Json;
        let text = if is_json { serde_json::to_string(&*totals)? } else { totals.text() };
        self.bar.suspend(|| print(&(text + "\n")))?;
        Ok(totals.different == 0)
    }
}

impl MirrorOutcome {
    fn text(&self) -> String {
        let [copied, updated, deleted, different] = match self.dry_run {
            true => ["to copy", "to set", "to delete", "would stay different"],
            false => ["copied", "set", "deleted", "different"],
        };

        let mut text = String::new();
        for (bucket, number) in &self.different_by_bucket {
            text += &format!("s3://{}: {number} {different}\n", printable(bucket));
        }
        if self.dry_run {
            text += "Nothing was changed: ";
        }
        text += &format!(
            "{}, {} {copied} ({}), {} unchanged",
            count(self.buckets, "bucket"),
            count(self.copied, "version"),
            size(self.copied_bytes),
            count(self.unchanged, "object"),
        );

        for (number, noun, what) in [
            (self.updated, "setting", updated),
            (self.deleted, "version", deleted),
            (self.only_in_target, "object", "with versions only in the target"),
        ] {
            if number > 0 {
                text += &format!(", {} {what}", count(number, noun));
            }
        }
        format!("{text}, {} {different}", self.different)
    }
}
