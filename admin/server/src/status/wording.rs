//! Helpers for the texts that `status` shows.

use admin_api::{Problem, ProblemCode, Service, Severity};

/// Maximum number of names in a list.
const NAMES_MAX: usize = 6;

/// Returns a problem that needs no immediate action.
pub(crate) fn warning(
    code: ProblemCode,
    what: impl Into<String>,
    action: impl Into<String>,
) -> Problem {
    Problem::new(code, Severity::Warning, what, action)
}

/// Returns a problem because of which data cannot be read or written now.
pub(crate) fn critical(
    code: ProblemCode,
    what: impl Into<String>,
    action: impl Into<String>,
) -> Problem {
    Problem { severity: Severity::Critical, ..warning(code, what, action) }
}

/// Formats a size as `1.5 GiB` or `20 MiB`.
pub(crate) fn size(bytes: u64) -> String {
    const MIB: u64 = 1 << 20;
    match bytes / MIB {
        mib @ 0..1024 => format!("{mib} MiB"),
        mib => format!("{}.{} GiB", mib / 1024, mib % 1024 * 10 / 1024),
    }
}

/// Formats a duration in milliseconds as `22 s`, `9 min`, `3 h` or `5 d`.
pub(crate) fn duration(ms: u64) -> String {
    match ms / 1000 {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} min", seconds / 60),
        seconds @ 7200..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} d", seconds / 86_400),
    }
}

pub(crate) fn plural(number: u64, noun: &str) -> String {
    if number == 1 { noun.to_owned() } else { format!("{noun}s") }
}

/// Formats a number with its noun: `1 disk`, `2 disks`.
pub(crate) fn count(number: u64, noun: &str) -> String {
    format!("{number} {}", plural(number, noun))
}

/// Formats names as `a, b and c`. A long list ends with `and 4 more`.
pub(crate) fn list<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    let names = Vec::from_iter(names.into_iter().map(String::as_str));
    match &names[..] {
        all if all.len() > NAMES_MAX => {
            format!("{} and {} more", all[..NAMES_MAX].join(", "), all.len() - NAMES_MAX)
        }
        [first @ .., last] if !first.is_empty() => format!("{} and {last}", first.join(", ")),
        all => all.concat(),
    }
}

/// Returns what operators call the state of a Raft group. Only an added OM group has its own name.
pub(crate) fn metadata_of(group: &str) -> String {
    match Service::named(group) {
        Some(Service::Om(id)) if !id.is_first() => format!("metadata of group {id}"),
        _ => "metadata".to_owned(),
    }
}

/// Says how to replace a disk whose name is `DIRECTORY` or `NODE:DIRECTORY`.
pub(crate) fn replace_disk(name: &str) -> String {
    let (place, dir) = match name.split_once(":/") {
        Some((node, dir)) => (format!(" on {node}"), format!("/{dir}")),
        None => (String::new(), name.to_owned()),
    };
    format!(
        "Keep the old disk until the store is healthy. Mount an empty disk at {dir}, and run{place}: \
         ferrozone disk replace {dir}"
    )
}
