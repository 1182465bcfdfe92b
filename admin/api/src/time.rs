//! The one form in which people are shown a point in time. Commands accept it as an argument.

use jiff::Timestamp;
use wire::clock::UnixMs;

/// Formats a time as `2027-01-05 14:30:00 UTC`.
pub fn time_text(time_ms: UnixMs) -> String {
    let time = i64::try_from(time_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    let text = |time: Timestamp| time.strftime("%Y-%m-%d %H:%M:%S UTC").to_string();
    time.map_or_else(|| time_ms.to_string(), text)
}
