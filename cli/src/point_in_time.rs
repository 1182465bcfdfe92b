//! Reads a point in time as people write it, such as `yesterday` or `3h`, or as any command prints
//! it.

use jiff::civil::{DateTime, Time};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use node::config::parse_calendar_span;

/// Parses a time. One without an offset is in this machine's zone, and a day means its beginning.
pub(crate) fn parse(text: &str) -> Result<ZonedDateTime, String> {
    let now = Timestamp::from_second((wire::clock::now_ms() / 1000).cast_signed());
    let now = now.map_err(|error| error.to_string())?;
    let zone = TimeZone::try_system().unwrap_or(TimeZone::UTC);
    relative_to(text.trim(), &now.to_zoned_datetime(zone)).ok_or_else(|| {
        "write yesterday, 3h, 1d, 2026-12-26, \"2026-12-27 12:40\" or 2026-12-27T11:40Z".to_owned()
    })
}

/// Returns a time with its offset and its zone, so that people can check what was understood.
pub(crate) fn describe(time: &ZonedDateTime) -> String {
    let zone =
        time.time_zone().iana_name().map_or_else(|| time.strftime("%Z").to_string(), Into::into);
    format!("{} ({zone})", time.strftime("%Y-%m-%d %H:%M:%S%.f %:z"))
}

/// Parses a time that does not depend on the present. One without an offset is in `zone`.
pub(crate) fn absolute(text: &str, zone: TimeZone) -> Option<ZonedDateTime> {
    // `describe` adds the name of the zone, which the offset makes redundant.
    let text = text.split_once(" (").map_or(text, |(time, _)| time);
    let joined = text.replace(" UTC", "Z").replace(" +", "+").replace(" -", "-");
    if let Ok(time) = joined.parse::<Timestamp>() {
        return Some(time.to_zoned_datetime(zone));
    }
    // The parser of local times would ignore a zone in brackets.
    if text.contains('[') {
        return text.parse().ok();
    }
    text.parse::<DateTime>().ok()?.to_zoned_datetime(zone).ok()
}

fn relative_to(text: &str, now: &ZonedDateTime) -> Option<ZonedDateTime> {
    let zone = now.time_zone().clone();
    if let Some(time) = absolute(text, zone.clone()) {
        return Some(time);
    }

    let (day, clock) = match text.split_once(' ').unwrap_or((text, "00:00")) {
        ("today", clock) => (now.date(), clock),
        ("yesterday", clock) => (now.date().yesterday().ok()?, clock),
        // As a span, 12:40:00 would be more than twelve hours ago.
        _ if text.contains(':') => (now.date(), text),
        _ => return now.checked_sub(parse_calendar_span(text)?.abs()).ok(),
    };
    let clock = ["%H:%M", "%H:%M:%S"].into_iter().find_map(|it| Time::strptime(it, clock).ok())?;
    day.to_datetime(clock).to_zoned_datetime(zone).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_those_of_the_local_zone() {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let now = "2026-12-27T23:30Z".parse::<Timestamp>().unwrap().to_zoned_datetime(zone);
        for (text, expected) in [
            ("yesterday", "2026-12-27 00:00:00 +01:00 (CET)"),
            ("yesterday 9:05", "2026-12-27 09:05:00 +01:00 (CET)"),
            ("today", "2026-12-28 00:00:00 +01:00 (CET)"),
            ("00:10:20", "2026-12-28 00:10:20 +01:00 (CET)"),
            ("1d", "2026-12-27 00:30:00 +01:00 (CET)"),
            ("2 hours ago", "2026-12-27 22:30:00 +01:00 (CET)"),
            ("2026-07-26", "2026-07-26 00:00:00 +02:00 (CEST)"),
            ("2026-12-27 12:40", "2026-12-27 12:40:00 +01:00 (CET)"),
            ("1H30M", "2026-12-27 23:00:00 +01:00 (CET)"),
            ("2026-12-27 12:40:00 UTC", "2026-12-27 13:40:00 +01:00 (CET)"),
            ("2026-12-27 12:40:00 -05:00 (America/Lima)", "2026-12-27 18:40:00 +01:00 (CET)"),
            ("2026-12-27T12:40Z", "2026-12-27 13:40:00 +01:00 (CET)"),
        ] {
            assert_eq!(describe(&relative_to(text, &now).expect(text)), expected, "{text}");
        }

        for text in ["", "1", "tomorrow", "2026-02-30", "today 12:40+05", "19000y", "12/01/2026"] {
            assert_eq!(relative_to(text, &now), None, "{text}");
        }
    }
}
