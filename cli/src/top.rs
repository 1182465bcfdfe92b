//! `ferrozone top`: shows the cluster live in a terminal: problems, requests, datanodes, repair.
//!
//! Everything comes from the admin API, so any node can be asked. If it does not answer, the screen
//! says so and goes on asking.

use std::io::{IsTerminal, Write};
use std::process::ExitCode;
use std::time::Duration;

use admin_api::{Activity, ActivityPeriod, Client, GetActivity, GetStatus};
use clap::Args;
use wire::clock;

use crate::admin::overview_text;
use crate::connection::ConnectionArgs;
use crate::output::{print_result, write_out};
use crate::show::{fields, printable, size, time};

/// Switches to the terminal's second screen and hides the cursor; and back.
const ENTER: &str = "\x1b[?1049h\x1b[?25l";
const LEAVE: &str = "\x1b[?25h\x1b[?1049l";

const EXAMPLES: &str = "\
Examples:
  ferrozone top                                      # the server in ./ferrozone-data
  ferrozone top --config node.toml --every 5
  ferrozone top | head -20                           # without a terminal it prints once

Ctrl-C ends it.";

/// Arguments of `ferrozone top`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct TopArgs {
    /// Seconds between two looks.
    #[arg(
        long,
        value_name = "SECONDS",
        default_value_t = 2,
        value_parser = clap::value_parser!(u64).range(1..=3600)
    )]
    every: u64,
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// Shows the cluster until a signal ends it, or once if nobody is watching.
pub(crate) async fn run(args: TopArgs) -> anyhow::Result<ExitCode> {
    let api = args.connection.admin_client()?;
    if args.connection.json {
        print_result(true, &api.call(GetStatus {}).await?, "")?;
        return Ok(ExitCode::SUCCESS);
    }
    if !std::io::stdout().is_terminal() {
        write_out(fetch_overview(&api).await?.as_bytes())?;
        return Ok(ExitCode::SUCCESS);
    }

    write_out(ENTER.as_bytes())?;
    let watch = async {
        loop {
            let text = match fetch_overview(&api).await {
                Ok(text) => text,
                Err(error) => format!("No answer: {error:#}\n"),
            };
            draw(&format!("{}   Ctrl-C ends\n\n{text}", time(clock::now_ms())))?;
            tokio::time::sleep(Duration::from_secs(args.every)).await;
        }
    };

    let outcome: anyhow::Result<()> = tokio::select! {
        outcome = watch => outcome,
        _ = tokio::signal::ctrl_c() => Ok(()),
    };
    write_out(LEAVE.as_bytes())?;
    outcome.map(|()| ExitCode::SUCCESS)
}

async fn fetch_overview(api: &Client) -> anyhow::Result<String> {
    let (status, activity) = tokio::join!(api.call(GetStatus {}), api.call(GetActivity::default()));
    let requests = activity.map(|activity| requests(&activity)).unwrap_or_default();
    Ok(overview_text(&status?) + &requests)
}

/// Describes the requests of the latest period and of the last hour.
fn requests(activity: &Activity) -> String {
    let per_second = |number: u64, ms: u64| number as f64 * 1000.0 / ms.max(1) as f64;
    let line = |period: &ActivityPeriod, ms: u64| {
        let latency = period.latency.get("all").map(|latency| {
            let ms = |us: u64| us as f64 / 1000.0;
            format!(
                "; half within {:.1} ms, 99% within {:.1} ms",
                ms(latency.p50_us),
                ms(latency.p99_us)
            )
        });
        format!(
            "{:.1}/s, {} errors of clients, {} of the server; {}/s in, {}/s out{}",
            per_second(period.requests, ms),
            period.client_errors,
            period.server_errors,
            size(per_second(period.bytes_in, ms) as u64),
            size(per_second(period.bytes_out, ms) as u64),
            latency.unwrap_or_default()
        )
    };

    let mut lines = Vec::new();
    if let Some(latest) = activity.periods.last() {
        lines.push(("requests now", line(latest, activity.period_ms)));
    }
    let whole_ms = activity.period_ms * activity.periods.len() as u64;
    lines.push(("last hour", line(&activity.total, whole_ms)));
    format!("\n{}", fields(&lines))
}

/// Draws over the former screen, without a moment in which it is empty. Lines that do not fit are
/// cut.
fn draw(text: &str) -> anyhow::Result<()> {
    let (rows, columns) = console::Term::stdout().size();
    let mut screen = "\x1b[H".to_owned();
    for line in text.lines().take(usize::from(rows.max(2)) - 1) {
        screen.extend(printable(line).chars().take(usize::from(columns.max(1))));
        screen.push_str("\x1b[K\n");
    }
    screen.push_str("\x1b[J");
    write_out(screen.as_bytes())?;
    Ok(std::io::stdout().flush()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_shown_as_rates() {
        let period = r#"{"requests": 50, "client_errors": 1, "server_errors": 0,
            "start_ms": 0, "bytes_in": 10240, "bytes_out": 0,
            "latency": {"all": {"requests": 50, "p50_us": 900, "p99_us": 12000}}}"#;
        let text = format!(
            r#"{{"now_ms": 0, "since_ms": 0, "gateways": [], "silent": [],
            "period_ms": 10000, "total": {period}, "periods": [{period}, {period}]}}"#
        );

        let text = requests(&serde_json::from_str(&text).unwrap());
        assert_eq!(
            text,
            "\nrequests now  5.0/s, 1 errors of clients, 0 of the server; 1.0 KiB/s in, 0 B/s \
             out; half within 0.9 ms, 99% within 12.0 ms\nlast hour     2.5/s, 1 errors of \
             clients, 0 of the server; 512 B/s in, 0 B/s out; half within 0.9 ms, 99% within \
             12.0 ms\n"
        );
    }
}
