//! Parses human-readable sizes, durations, switches and snapshot schedules.

use std::str::FromStr;
use std::time::Duration;

use jiff::SpanRelativeTo;
use serde::{Deserialize, Serialize};
use wire::om::SnapshotSchedule;

/// Bytes, written as `64MiB`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "TextOrNumber", into = "String")]
pub struct Size(pub u64);

/// A span of time, written as `10s`, `1h30m` or `7d`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "TextOrNumber", into = "String")]
pub struct Span(pub Duration);

/// A size or a span of time as TOML or the environment gives it.
#[derive(Deserialize)]
#[serde(untagged)]
enum TextOrNumber {
    Text(String),
    Number(u64),
}

impl FromStr for Size {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let size = bytesize::ByteSize::from_str(text);
        size.map(|size| Self(size.as_u64()))
            .map_err(|_| format!("{text:?} is not a size such as 64MiB or 5GiB"))
    }
}

impl TryFrom<TextOrNumber> for Size {
    type Error = String;

    fn try_from(value: TextOrNumber) -> Result<Self, String> {
        match value {
            TextOrNumber::Number(bytes) => Ok(Self(bytes)),
            TextOrNumber::Text(text) => text.parse(),
        }
    }
}

impl From<Size> for String {
    fn from(size: Size) -> String {
        bytesize::ByteSize(size.0).display().iec().to_string()
    }
}

impl FromStr for Span {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let exact = |span: jiff::Span| span.to_duration(SpanRelativeTo::days_are_24_hours()).ok();
        let duration = parse_calendar_span(text).and_then(exact).and_then(|it| it.try_into().ok());
        let refuse = || format!("{text:?} is not a duration such as 500ms, 10s, 1h30m, 7d or 1w");
        duration.map(Self).ok_or_else(refuse)
    }
}

/// Parses a duration that may also be negative or have months, such as `2 hours ago` or `1y`.
pub fn parse_calendar_span(text: &str) -> Option<jiff::Span> {
    // To some programs this means months, and to others minutes.
    let is_ambiguous = text.chars().filter(|it| it.is_alphabetic()).eq(['M']);
    text.trim().to_lowercase().parse().ok().filter(|_| !is_ambiguous)
}

/// Parses a switch, such as `on`, `False` or `1`.
///
/// # Errors
/// If the text is no such word.
pub fn parse_switch(text: &str) -> Result<bool, String> {
    match text.trim().to_lowercase().as_str() {
        "on" | "true" | "t" | "yes" | "y" | "1" | "enabled" => Ok(true),
        "off" | "false" | "f" | "no" | "n" | "0" | "disabled" => Ok(false),
        _ => Err(format!("{text:?} is neither on nor off")),
    }
}

/// Like [`parse_switch`], for a variable. An empty one counts as not set.
///
/// # Errors
/// As [`parse_switch`].
pub fn parse_switch_variable(text: &str) -> Result<bool, String> {
    if text.is_empty() { Ok(false) } else { parse_switch(text) }
}

impl TryFrom<TextOrNumber> for Span {
    type Error = String;

    fn try_from(value: TextOrNumber) -> Result<Self, String> {
        match value {
            TextOrNumber::Number(number) => Err(format!("{number} has no unit; write {number}s")),
            TextOrNumber::Text(text) => text.parse(),
        }
    }
}

impl From<Span> for String {
    fn from(span: Span) -> String {
        format!("{}ms", span.0.as_millis())
    }
}

impl Span {
    /// Returns the duration in milliseconds, rounded down.
    pub fn as_ms(self) -> u64 {
        self.0.as_millis() as u64
    }
}

/// A schedule of snapshots, written as `1d:7` or `off`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Schedule(pub Option<SnapshotSchedule>);

impl TryFrom<String> for Schedule {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        if parse_switch(&text) == Ok(false) {
            return Ok(Self(None));
        }
        let refuse =
            || format!("{text:?} is not a schedule; expected off, or INTERVAL:KEEP as in 1d:7");
        let (every, keep) = text.split_once(':').ok_or_else(refuse)?;
        let (Span(every), keep) = (every.parse()?, keep.parse().map_err(|_| refuse())?);
        SnapshotSchedule::new(every.as_secs(), keep).map(|schedule| Self(Some(schedule)))
    }
}

impl From<Schedule> for String {
    fn from(Schedule(schedule): Schedule) -> String {
        let Some(SnapshotSchedule { every_seconds, keep }) = schedule else { return "off".into() };
        format!("{}:{keep}", String::from(Span(Duration::from_secs(every_seconds.into()))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_the_usual_spellings() {
        for (text, seconds) in [
            ("1h30m", 5400),
            ("1H30M", 5400),
            ("1.5h", 5400),
            (" 10 s", 10),
            ("5min", 300),
            ("1w", 604_800),
            ("2 days", 172_800),
            ("31536000000ms", 31_536_000),
        ] {
            assert_eq!(text.parse(), Ok(Span(Duration::from_secs(seconds))), "{text}");
        }
        for text in ["", "5", "-1h", "1h ago", "1M", "1mo", "1y", "soon"] {
            assert!(text.parse::<Span>().is_err(), "{text}");
        }
    }
}
