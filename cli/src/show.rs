//! Formats answers for people: tables, fields, sizes, ages, numbers.
//!
//! Tables fit 80 to 120 columns for clusters of the usual size. They have no lines between rows and
//! no blanks at the ends of lines, so that shell tools can cut and compare them. Numbers are
//! aligned to the right.
//!
//! Invariant: the same input gives the same text. The current time is an argument.
//!
//! Not here: the columns (each command).

pub(crate) use admin_api::time_text as time;
use bytesize::ByteSize;
use comfy_table::{CellAlignment, ContentArrangement, Table};
use indicatif::{ProgressBar, ProgressStyle};
use wire::clock::UnixMs;
use wire::storage::block::Replication;

/// Formats a table. If a column's name begins with `>`, the column holds numbers.
pub(crate) fn table(header: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let mut table = Table::new();
    table.load_style(comfy_table::presets::NOTHING);
    table.set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(header.iter().map(|name| name.trim_start_matches('>').to_uppercase()));

    let mut count = 0;
    for row in rows {
        // A control character in a name could otherwise break the table or the terminal.
        table.add_row(row.into_iter().map(|cell| printable(&cell)));
        count += 1;
    }
    if count == 0 {
        return "none\n".to_owned();
    }

    for (index, name) in header.iter().enumerate() {
        if let Some(column) = table.column_mut(index) {
            column.set_padding((0, 2));
            if name.starts_with('>') {
                column.set_cell_alignment(CellAlignment::Right);
            }
        }
    }
    lines(&table.to_string())
}

/// Formats names with their values, one per line.
pub(crate) fn fields(fields: &[(&str, String)]) -> String {
    let width = fields.iter().map(|(name, _)| name.chars().count()).max().unwrap_or(0);
    let text: String = fields
        .iter()
        .map(|(name, value)| format!("{name:<width$}  {}\n", printable(value)))
        .collect();
    lines(&text)
}

/// Removes blanks at the ends of lines.
fn lines(text: &str) -> String {
    text.lines().map(|line| format!("{}\n", line.trim_end())).collect()
}

/// Replaces control characters by escapes, including those that reorder or break a line.
pub(crate) fn printable(text: &str) -> String {
    let is_hidden = |letter: char| letter.is_control() || wire::text::is_layout_control(letter);
    match text.chars().any(is_hidden) {
        true => text
            .chars()
            .flat_map(|c| if is_hidden(c) { c.escape_default().collect() } else { vec![c] })
            .collect(),
        false => text.to_owned(),
    }
}

/// Formats a size: `1.5 GiB`.
pub(crate) fn size(bytes: u64) -> String {
    ByteSize(bytes).display().iec().to_string()
}

/// Describes how much of a quota is used: `3 of 10`.
pub(crate) fn used(used: String, quota: Option<String>) -> String {
    match quota {
        Some(quota) => format!("{used} of {quota}"),
        None => format!("{used}, no quota"),
    }
}

/// Formats a number, or `-` if there is none.
pub(crate) fn or_dash(value: Option<u64>, show: impl Fn(u64) -> String) -> String {
    value.map_or_else(|| "-".to_owned(), show)
}

/// Formats a duration in the largest unit that leaves two digits or fewer: `45 s`, `3 min`, `2 h`,
/// `5 d`.
pub(crate) fn span(ms: u64) -> String {
    let seconds = ms / 1000;
    match seconds {
        0..=99 => format!("{seconds} s"),
        100..=5999 => format!("{} min", seconds / 60),
        6000..=359_999 => format!("{} h", seconds / 3600),
        _ => format!("{} d", seconds / 86_400),
    }
}

/// Says how long ago something was.
pub(crate) fn ago(then_ms: UnixMs, now_ms: UnixMs) -> String {
    format!("{} ago", span(now_ms.saturating_sub(then_ms)))
}

/// Says how far ahead something is, or how long ago it was.
pub(crate) fn until(then_ms: UnixMs, now_ms: UnixMs) -> String {
    if then_ms > now_ms { format!("in {}", span(then_ms - now_ms)) } else { ago(then_ms, now_ms) }
}

/// Formats a number with its noun: `1 key`, `2 keys`.
pub(crate) fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Returns a bar that counts things whose number is not known in advance. It is hidden without a
/// terminal.
pub(crate) fn counter(unit: &str) -> ProgressBar {
    let style = format!("{{spinner}} {{human_pos}} {unit}, {{elapsed}}");
    let style = ProgressStyle::with_template(&style).expect("the template is well-formed");
    ProgressBar::new_spinner().with_style(style)
}

/// Describes the number of replicas: `3 datanodes`.
pub(crate) fn replicas(replication: Replication) -> String {
    count(replica_count(replication), "datanode")
}

/// Returns the number of replicas.
pub(crate) const fn replica_count(replication: Replication) -> u64 {
    replication.width() as u64
}

/// Describes how a container is stored: `3 replicas` or `rs-4-2`.
pub(crate) fn redundancy(replication: Replication) -> String {
    let code = replication.code().map(|code| code.to_string());
    code.unwrap_or_else(|| count(replica_count(replication), "replica"))
}

/// Returns the first 8 characters of an id. They tell a cluster's datanodes apart, and every
/// command accepts them.
pub(crate) fn short(id: &impl ToString) -> String {
    id.to_string().chars().take(8).collect()
}

/// Formats a time that a server has sent in ISO 8601.
pub(crate) fn server_time(text: &str) -> String {
    let ms = text.parse().ok().and_then(|it: jiff::Timestamp| it.as_millisecond().try_into().ok());
    ms.map_or_else(|| printable(text), time)
}

/// Quotes a word for a POSIX shell.
pub(crate) fn quoted(text: &str) -> String {
    let is_plain =
        text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./:".contains(&byte));
    if is_plain { text.to_owned() } else { format!("'{}'", text.replace('\'', "'\\''")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_stand_to_the_right_and_lines_end_without_blanks() {
        let rows = [["a", "1", "x"], ["long", "100", ""]];
        let text =
            table(&["name", ">keys", "note"], rows.map(|row| row.map(str::to_owned).to_vec()));
        assert_eq!(text, "NAME  KEYS  NOTE\na        1  x\nlong   100\n");
        assert_eq!(table(&["name"], []), "none\n");
    }

    #[test]
    fn names_cannot_tear_the_terminal() {
        let text = table(&["name"], [vec!["a\x1b[2Jb\nc".to_owned()]]);
        assert_eq!(text, "NAME\na\\u{1b}[2Jb\\nc\n");
        assert_eq!(
            fields(&[("a", "b\r".to_owned()), ("longer", String::new())]),
            "a       b\\r\nlonger\n"
        );
    }

    #[test]
    fn shell_words_survive_quotes() {
        assert_eq!(quoted("http://127.0.0.1:9000"), "http://127.0.0.1:9000");
        assert_eq!(quoted("it's $HOME"), "'it'\\''s $HOME'");
    }

    #[test]
    fn spans_keep_few_digits() {
        let spans = [0, 99_999, 100_000, 6_000_000, 400_000_000].map(span);
        assert_eq!(spans, ["0 s", "99 s", "1 min", "1 h", "4 d"]);
        assert_eq!(
            (ago(5000, 3000), until(9000, 3000), until(1000, 3000)),
            ("0 s ago".into(), "in 6 s".into(), "2 s ago".into())
        );
        assert_eq!(time(0), "1970-01-01 00:00:00 UTC");
    }
}
