//! Parses human-readable sizes, durations and snapshot schedules.

use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use wire::om::SnapshotSchedule;

/// Bytes, written as `64MiB`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "TextOrNumber", into = "String")]
pub struct Size(pub u64);

/// A span of time, written as `10s`, `1h`, `7d`.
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
        let refuse = || format!("{text:?} is not a duration such as 500ms, 10s, 5m, 1h or 7d");
        let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
        let number: u64 = digits.trim().parse().map_err(|_| refuse())?;

        let unit_ms = match text[digits.len()..].trim() {
            "ms" => 1,
            "s" => 1000,
            "m" | "min" => 60_000,
            "h" => 3_600_000,
            "d" => 86_400_000,
            _ => return Err(refuse()),
        };
        Ok(Self(Duration::from_millis(number.checked_mul(unit_ms).ok_or_else(refuse)?)))
    }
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
        if text == "off" {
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
