//! Formats the recovery report for the operator: what was found, what is lost, and the next steps.

use std::collections::BTreeSet;
use std::fmt::Write;

use wire::clock::UnixMs;
use wire::cluster::recovery::LogPosition;

use super::{GroupAssessment, Recovery};
use crate::config::Group;

/// Maximum number of lost changes, and of buckets, that are listed.
const LISTED_MAX: usize = 100;

fn time_text(time_ms: Option<UnixMs>) -> String {
    time_ms.map_or("an unknown time".to_owned(), admin_api::time_text)
}

fn list<T: AsRef<str>>(names: impl IntoIterator<Item = T>) -> String {
    Vec::from_iter(names.into_iter().map(|name| name.as_ref().to_owned())).join(", ")
}

fn contents(group: Group) -> String {
    match group {
        Group::OM => "buckets, objects and users".to_owned(),
        Group::Om(id) => format!("the buckets and objects of OM group {id}"),
        Group::Scm => "containers".to_owned(),
    }
}

impl GroupAssessment {
    /// Returns the time up to which it is recovered.
    pub(super) fn time_ms(&self) -> Option<UnixMs> {
        let fetched = self.to_fetch.as_ref().map(|it| it.3);
        fetched.or_else(|| self.planner.time_of(self.plan.as_ref()?))
    }

    fn source_text(&self) -> String {
        match (&self.to_fetch, &self.plan) {
            (None, Some(plan)) => {
                list([plan.source()].into_iter().chain(plan.logs()).collect::<BTreeSet<_>>())
            }
            (fetched, _) => format!("the backup on {}", fetched.as_ref().map_or("", |it| &it.1)),
        }
    }
}

impl Recovery {
    /// Returns what was found, up to which time it can be recovered, and what is lost. Blocking.
    pub fn report(&self) -> String {
        let here = self.local.found.iter().filter(|at| !at.is_empty());
        let mut text =
            format!("Found\n  disks: {}\n", list(here.map(|at| at.path.display().to_string())));
        if let Some(remote) = self.remote.as_ref().filter(|it| !it.surveys.is_empty()) {
            let _ = writeln!(
                text,
                "  other nodes: {}",
                list(remote.surveys.values().map(|it| &it.node))
            );
        }
        if !self.absent.is_empty() {
            let _ = writeln!(text, "  absent: {}", list(&self.absent));
        }
        for (path, why) in &self.local.unreadable {
            let _ = writeln!(text, "  {} cannot be read: {why}", path.display());
        }
        for assessment in &self.groups {
            let _ =
                writeln!(text, "  {}: in {}", contents(assessment.group), assessment.source_text());
            assessment
                .planner
                .problems
                .iter()
                .for_each(|problem| text += &format!("  {problem}\n"));
        }

        let om = &self.groups[0];
        let time = time_text(om.time_ms());
        let has_lost_containers = self.groups.get(1).is_some_and(|scm| scm.lost().is_some());
        let _ = writeln!(text, "\n{} can be recovered up to {time}.", self.subject());
        text += &self.loss_text(om);
        if has_lost_containers {
            text += "The list of containers is incomplete too. It is rebuilt from the disks.\n";
        }
        if self.groups.iter().flat_map(|it| &it.plan).any(|plan| !plan.is_intact()) {
            text +=
                "Some rows may be damaged. A change that needs one is lost, with all after it.\n";
        }
        if !self.absent.is_empty() {
            let _ =
                writeln!(text, "{} If you can bring that back, do so instead.", self.absent_text());
        }

        text += &self.other_groups_text();

        text += "\nWhatever was changed after that time is undone:\n  * An object that was written \
                 is missing or has its old content. One that was deleted is back.\n";
        if om.group == Group::OM {
            text += "  * An access key that was revoked works again. Repeat all later revocations \
                     before you open the store.\n";
            text +=
                "  * Only encryption keys are kept, from every state and backup that was found.\n";
        }
        text += "  * Policies, ACLs and lifecycle rules are as they were then. Check them too.\n";
        let locked = om.plan.as_ref().map(|plan| plan.notable()).unwrap_or_default();
        if !locked.is_empty() {
            let names = list(locked.iter().take(LISTED_MAX));
            let _ = writeln!(
                text,
                "  * Object locks that were set are gone. Repeat them too, in: {names}"
            );
        }
        text
    }

    /// Returns what is recovered, as the subject of a sentence.
    fn subject(&self) -> String {
        self.groups[0].group.added().map_or("The store".to_owned(), |id| format!("OM group {id}"))
    }

    fn other_groups_text(&self) -> String {
        let mut text = String::new();
        if self.watermarks().iter().any(|(_, watermark)| watermark.groups.len() > Group::ALL.len())
        {
            text += "The other OM groups keep all their buckets and objects.\n";
        }
        let has_scm = self.remote.iter().all(|remote| remote.leader(Group::Scm).is_some());
        if !has_scm && self.groups[0].group != Group::OM {
            text += "SCM has no leader, so a node with a newer backup may not have been found.\n";
        }
        text
    }

    fn loss_text(&self, om: &GroupAssessment) -> String {
        let changes = om.plan.as_ref().filter(|_| om.to_fetch.is_none());
        let changes =
            changes.map(|plan| om.planner.changes_after(plan, LISTED_MAX + 1)).unwrap_or_default();
        let mut text = match om.lost() {
            None if !changes.is_empty() => String::new(),
            None => "No disk that is here knows of a later change.\n".to_owned(),
            Some((name, known)) => {
                let watermarks =
                    self.watermarks().into_iter().map(|(_, it)| it.of(om.group.name()));
                let until =
                    watermarks.filter(|it| it.position == *known).map(|it| it.time_ms).min();
                let until = until
                    .map_or(String::new(), |ms| format!(", up to about {}", time_text(Some(ms))));
                let count = known
                    .index
                    .checked_sub(om.end().index)
                    .filter(|it| *it > 0 && known.era == om.end().era);
                let count =
                    count.map_or("Later".to_owned(), |count| format!("At least {count} later"));
                let mut text =
                    format!("{count} log entries are lost{until}. {name} knows of them.\n");
                if self.is_known_only_by_evidence(om.group, *known) {
                    text += "The disk that reported them is absent or was wiped. If it still \
                             works, start it first: it may have a backup with these entries.\n";
                }
                text
            }
        };
        if !changes.is_empty() {
            text += "These lost changes can still be read. Repeat them if you need them:\n";
            changes.iter().take(LISTED_MAX).for_each(|change| text += &format!("  {change}\n"));
        }
        if changes.len() > LISTED_MAX {
            text += "  and more, which are not listed\n";
        }
        text
    }

    /// Returns whether the disks that are here have only copied a position from another disk.
    fn is_known_only_by_evidence(&self, group: Group, known: LogPosition) -> bool {
        let all = Vec::from_iter(self.watermarks().into_iter().map(|(_, it)| it.of(group.name())));
        let is_as_new = |at: LogPosition| at.leader == known.leader && at.index >= known.index;
        all.iter().any(|it| it.replaced == known) && !all.iter().any(|it| is_as_new(it.position))
    }

    pub(super) fn absent_text(&self) -> String {
        match self.absent.is_empty() {
            true => "Nothing is absent.".to_owned(),
            false => format!("What is absent could know more: {}.", list(&self.absent)),
        }
    }

    /// Returns the error message for diverged sources, with the time of each one's last change.
    pub(super) fn fork_text(
        &self,
        group: Group,
        best: (String, Option<UnixMs>),
        others: Vec<(String, Option<UnixMs>)>,
    ) -> String {
        let lines = [best].into_iter().chain(others);
        let lines: String =
            lines.map(|(name, ms)| format!("  {name}, up to {}\n", time_text(ms))).collect();
        format!(
            "the metadata of {} has diverged, and cannot be merged. Nothing was \
             changed.\n{lines}Choose the disk or the backup with the metadata to keep: {} --only \
             PATH",
            contents(group),
            self.base_command()
        )
    }

    /// Returns the command line that assesses the same group again.
    pub(super) fn base_command(&self) -> String {
        let group = self.options.om_group.map(|id| format!(" --om-group {id}"));
        self.config.recover_command() + &group.unwrap_or_default()
    }

    /// Returns the command line that runs this recovery without prompting.
    pub fn command(&self) -> String {
        let flag = if self.options.is_only { "--only" } else { "--from" };
        let sources =
            self.options.sources.iter().map(|it| format!(" {flag} {}", it.path.display()));
        let lost = self.options.lost.iter().map(String::as_str).chain(self.undeclared());
        let flags: String = sources.chain(lost.map(|name| format!(" --lost {name}"))).collect();
        format!("{}{flags} --yes", self.base_command())
    }

    /// Returns the command that starts the node.
    pub fn start_command(&self) -> String {
        format!("ferrozone server {}", self.config.arguments())
    }

    /// Returns the steps that follow a recovery.
    pub(super) fn next_steps(&self, is_open: bool) -> String {
        let recover = self.config.recover_command();
        let added = self.groups[0].group.added();
        let mut steps = vec![match self.remote.is_some() {
            true if added.is_some() => format!(
                "Start this node. The group's other nodes rejoin automatically:\n     {}",
                self.start_command()
            ),
            true => format!(
                "Start this node. The other metadata nodes rejoin automatically:\n     {}",
                self.start_command()
            ),
            false => {
                format!("Start the server with its usual options:\n     {}", self.start_command())
            }
        }];
        for disk in &self.local.absent {
            steps.push(format!(
                "Mount an empty disk at {disk}, and run:\n     ferrozone disk replace {disk}"
            ));
        }
        if !is_open {
            let only = added.map(|id| format!(" --om-group {id}")).unwrap_or_default();
            steps.push(format!(
                "{} is closed to all but the root user. Repeat lost changes of access and \
                 locks, then admit clients:\n     {recover} --open{only}",
                self.subject()
            ));
        }
        let admin = self.config.admin_arguments(&self.target(&self.groups[0]).path);
        if let Some(id) = added.filter(|_| !self.absent.is_empty()) {
            steps.push(format!(
                "Give the group other nodes in place of the lost ones:\n     ferrozone admin \
                 om-group move {id} --nodes NAME,NAME,NAME {admin}"
            ));
        }
        steps.push(format!(
            "See which objects cannot be read:\n     ferrozone admin damage {admin}"
        ));
        steps.push(format!(
            "If no disk or backup with newer metadata can be found, confirm. That deletes the \
             data of lost writes, and cannot be undone:\n     {recover} --confirm"
        ));
        steps.push(format!("Wait until the store is healthy:\n     ferrozone status {admin}"));
        steps.iter().zip(1..).map(|(step, number)| format!("  {number}. {step}\n")).collect()
    }
}
