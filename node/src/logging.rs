//! The process's log, written to standard error. The latest warnings and errors are also kept in
//! memory, for the console.

use std::collections::VecDeque;
use std::io::IsTerminal;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, ensure};
use parking_lot::Mutex;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::fmt::writer::MakeWriterExt;
use tracing_subscriber::layer::{self, Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;
use wire::monitoring::diagnostics::LogEntry;

/// Directives that apply unless the user's filter names the same target. rustls warns about every
/// client that addresses the server by IP, which is harmless. The brokers' clients log each failed
/// attempt, which status already reports. The audit trail does not depend on the general level.
const DEFAULT_DIRECTIVES: [&str; 4] =
    ["audit=info", "rustls=error", "async_nats=off", "krafka=off"];

/// Number of warnings and errors that are kept in memory.
const RECENT_MAX: usize = 200;
/// Maximum length of each in bytes.
const MESSAGE_BYTES_MAX: usize = 1000;

static RECENT: Mutex<VecDeque<LogEntry>> = Mutex::new(VecDeque::new());

/// Returns the latest warnings and errors, the oldest first.
pub(crate) fn recent() -> Vec<LogEntry> {
    RECENT.lock().iter().cloned().collect()
}

/// The layer that fills [`RECENT`].
struct KeepRecent;

impl<S: Subscriber> Layer<S> for KeepRecent {
    fn on_event(&self, event: &Event<'_>, _: layer::Context<'_, S>) {
        let level = *event.metadata().level();
        if level > Level::WARN {
            return;
        }

        let mut text = String::new();
        // Writing to a string fails only if a field's formatter does, and the rest is still useful.
        let _ = DefaultFields::new().format_fields(Writer::new(&mut text), event);
        let fits =
            text.char_indices().take_while(|(at, it)| at + it.len_utf8() <= MESSAGE_BYTES_MAX);
        let message = fits.map(|(_, it)| it).collect();

        let mut recent = RECENT.lock();
        if recent.len() == RECENT_MAX {
            recent.pop_front();
        }
        let time_ms = wire::clock::now_ms();
        recent.push_back(LogEntry { time_ms, is_error: level == Level::ERROR, message });
    }
}

/// Installs the global logger. `filter` is a list such as `info,gateway=debug`. While `is_quiet` is
/// set, only warnings, errors and the audit trail are written.
///
/// # Errors
/// If the filter is malformed.
pub fn start_logging(filter: &str, is_quiet: &'static AtomicBool) -> anyhow::Result<()> {
    let output = tracing_subscriber::fmt::layer()
        .with_writer(std::io::stderr.with_filter(|event| {
            *event.level() <= Level::WARN
                || event.target() == wire::AUDIT_TARGET
                || !is_quiet.load(Ordering::Relaxed)
        }))
        .with_ansi(std::io::stderr().is_terminal())
        // If the log cannot be written, this option would report that to the same place, and panic.
        .log_internal_errors(false);
    tracing_subscriber::registry().with(output).with(KeepRecent).with(parse_filter(filter)?).init();
    Ok(())
}

fn parse_filter(filter: &str) -> anyhow::Result<Targets> {
    // `Targets` would parse a span as part of a target's name, which then matches nothing.
    ensure!(!filter.contains('['), "log filter {filter:?}: spans and fields are not supported");

    let given = filter.split(',').map(str::trim).filter(|directive| !directive.is_empty());
    let directives = Vec::from_iter(DEFAULT_DIRECTIVES.into_iter().chain(given));
    directives.join(",").parse().with_context(|| format!("log filter {filter:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_warnings_are_kept() {
        tracing::subscriber::with_default(tracing_subscriber::registry().with(KeepRecent), || {
            (0..RECENT_MAX).for_each(|number| tracing::warn!(number, "slow"));
            tracing::info!("ordinary");
            tracing::error!("{}", "é".repeat(MESSAGE_BYTES_MAX));
        });

        let kept = recent();
        assert_eq!((kept.len(), kept[0].message.as_str()), (RECENT_MAX, "slow number=1"));
        assert!(kept.last().is_some_and(|it| it.is_error && it.message.len() == MESSAGE_BYTES_MAX));
    }

    #[test]
    fn a_filter_sets_levels_by_target_and_overrides_the_defaults() {
        let filter = parse_filter("info, gateway=debug,krafka=warn,").unwrap();
        assert!(filter.would_enable("meta::server", &Level::INFO));
        assert!(!filter.would_enable("meta::server", &Level::DEBUG));
        assert!(filter.would_enable("gateway::object", &Level::DEBUG));
        assert!(filter.would_enable("krafka", &Level::WARN));
        assert!(!filter.would_enable("rustls", &Level::WARN));
        assert!(parse_filter("off").unwrap().would_enable(wire::AUDIT_TARGET, &Level::INFO));
        assert!(!parse_filter("audit=off").unwrap().would_enable(wire::AUDIT_TARGET, &Level::INFO));
        assert!(parse_filter("gateway=loud").is_err());
        assert!(parse_filter("gateway[request]=debug").is_err());
    }
}
