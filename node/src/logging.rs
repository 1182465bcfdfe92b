//! The process's log, written to standard error.

use std::io::IsTerminal;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, ensure};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::writer::MakeWriterExt;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

/// Directives that apply unless the user's filter names the same target. rustls warns about every
/// client that addresses the server by IP, which is harmless. The brokers' clients log each failed
/// attempt, which status already reports.
const DEFAULT_DIRECTIVES: [&str; 3] = ["rustls=error", "async_nats=off", "rskafka=off"];

/// Installs the global logger. `filter` is a list such as `info,gateway=debug`. While `is_quiet` is
/// set, only warnings and errors are written.
///
/// # Errors
/// If the filter is malformed.
pub fn start_logging(filter: &str, is_quiet: &'static AtomicBool) -> anyhow::Result<()> {
    let output = tracing_subscriber::fmt::layer()
        .with_writer(std::io::stderr.with_filter(|event| {
            *event.level() <= tracing::Level::WARN || !is_quiet.load(Ordering::Relaxed)
        }))
        .with_ansi(std::io::stderr().is_terminal())
        // If the log cannot be written, this option would report that to the same place, and panic.
        .log_internal_errors(false);
    tracing_subscriber::registry().with(output).with(parse_filter(filter)?).init();
    Ok(())
}

fn parse_filter(filter: &str) -> anyhow::Result<Targets> {
    // `Targets` would take a span for part of a target's name, which then matches nothing.
    ensure!(!filter.contains('['), "log filter {filter:?}: spans and fields are not supported");

    let given = filter.split(',').map(str::trim).filter(|directive| !directive.is_empty());
    let directives = Vec::from_iter(DEFAULT_DIRECTIVES.into_iter().chain(given));
    directives.join(",").parse().with_context(|| format!("log filter {filter:?}"))
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn a_filter_sets_levels_by_target_and_overrides_the_defaults() {
        let filter = parse_filter("info, gateway=debug,rskafka=warn,").unwrap();
        assert!(filter.would_enable("meta::server", &Level::INFO));
        assert!(!filter.would_enable("meta::server", &Level::DEBUG));
        assert!(filter.would_enable("gateway::object", &Level::DEBUG));
        assert!(filter.would_enable("rskafka", &Level::WARN));
        assert!(!filter.would_enable("rustls", &Level::WARN));
        assert!(parse_filter("gateway=loud").is_err());
        assert!(parse_filter("gateway[request]=debug").is_err());
    }
}
