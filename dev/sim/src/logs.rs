//! The logs of the nodes. They are printed on request, and they tell why a download broke off and
//! what SCM's audit found.
//!
//! Not here: the simulator's own record of a run (`trace`).

use std::cell::RefCell;
use std::fmt::{self, Write};

use platform::machine::Machine;
use tokio::time::Instant;
use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;
use wire::status::Status;

use crate::shape::NodeIndex;

/// How a gateway says that it cannot send the rest of a body.
const BROKEN_DOWNLOAD: &str = "reading an object failed";
/// How SCM says that it had missed a change of a container.
const AUDIT_FINDING: &str = "only the audit noticed";

thread_local! {
    /// The lines in which SCM said so.
    static AUDIT_FINDINGS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
    /// Where and when downloads broke off because no datanode had a block.
    static MISSING_BLOCKS: RefCell<Vec<(NodeIndex, Instant)>> = const { RefCell::new(Vec::new()) };
}

/// Begins to read the logs. If `is_printed`, each line that RUST_LOG selects is printed with the
/// simulated time and the machine.
pub(crate) fn start(is_printed: bool) {
    let place: fn(&mut Writer<'_>) -> fmt::Result = |writer| {
        let seconds = wire::clock::steady_ns() as f64 / 1e9;
        write!(writer, "{seconds:>10.3} [{}]", Machine::current().number().unwrap_or(0))
    };
    let given = std::env::var("RUST_LOG").ok().and_then(|filter| filter.parse().ok());
    let filter = given.unwrap_or_else(|| Targets::new().with_default(LevelFilter::WARN));
    let printer = tracing_subscriber::fmt::layer().with_ansi(false).with_timer(place);
    tracing_subscriber::registry()
        .with(ErrorWatch.with_filter(LevelFilter::ERROR))
        .with(is_printed.then(|| printer.with_filter(filter)))
        .init();
}

/// Returns whether a gateway has broken a download off for a missing block since that time. Each
/// such download is reported once.
pub(crate) fn take_missing_block(gateway: NodeIndex, since: Instant) -> bool {
    MISSING_BLOCKS.with_borrow_mut(|all| {
        let found = all.iter().position(|(node, at)| *node == gateway && *at >= since);
        found.map(|at| all.remove(at)).is_some()
    })
}

/// Returns what SCM's audit has found since the last call, although nothing had marked it.
pub(crate) fn take_audit_findings() -> Vec<String> {
    AUDIT_FINDINGS.take()
}

struct ErrorWatch;

impl<S: Subscriber> Layer<S> for ErrorWatch {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut text = String::new();
        event.record(&mut |_: &Field, value: &dyn fmt::Debug| {
            write!(text, "{value:?} ").expect("a string takes any text");
        });
        if text.contains(AUDIT_FINDING) {
            AUDIT_FINDINGS.with_borrow_mut(|all| all.push(text.clone()));
        }
        if text.contains(BROKEN_DOWNLOAD) && text.contains(&format!("{:?}", Status::NotFound)) {
            let gateway = Machine::current().number().unwrap_or_default();
            MISSING_BLOCKS.with_borrow_mut(|all| all.push((gateway, Instant::now())));
        }
    }
}
