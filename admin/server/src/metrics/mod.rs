//! Handles a scrape of `/metrics` (docs/design/administration.md#monitoring).
//!
//! A scrape has two parts. *Recorded* metrics are counters and histograms that the services update
//! as they work. *Collected* metrics are computed on demand: the cluster's status (`cluster`),
//! bucket usage (`buckets`), and process statistics (`process`). `text` adds the name prefix and
//! help texts to both, and `by_disk` labels recorded metrics with their disk.
//!
//! Invariants:
//! * One collection runs at a time, and the next begins at least [`CACHE_TIME`] after its end,
//!   however many clients scrape or disconnect.
//! * A collection replaces the previous one. A metric that could not be read is omitted instead of
//!   keeping a stale value.
//! * Only `buckets` puts names that users chose into labels.

mod buckets;
mod by_disk;
mod cluster;
mod process;
mod text;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::OptionFuture;
use futures_util::join;
use http::{HeaderMap, header};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use platform::machine::Machine;
use platform::task;
use platform::worker::{Progress, Spec, Worker, Workers};
use sha2::{Digest, Sha256};
use tokio::sync::Mutex;
use tokio::time::Instant;
use wire::clock::{self, UnixMs};
use wire::status::Failure;
use wire::storage::domain::PortCertificate;

use self::text::Samples;
use crate::context::AdminContext;

/// Bounds of duration histograms, in seconds: from a cached read to a stalled disk.
const SECONDS_BUCKETS: [f64; 16] = [
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 5.0,
    15.0, 60.0,
];
/// How long collected metrics are served again. It is shorter than usual scrape intervals.
const CACHE_TIME: Duration = Duration::from_secs(5);
/// How often recorded durations are added to their histograms.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Why the metrics could not be set up.
#[derive(Debug, thiserror::Error)]
#[error("metrics cannot be recorded: {0}")]
pub struct MetricsError(String);

/// What a node reports, and to whom.
pub struct MetricsSettings {
    /// The bearer token that a scrape must send.
    pub token: Option<String>,
    /// Whether this node reports the state of the whole cluster.
    pub reports_cluster: bool,
    /// Whether that includes the usage of each bucket.
    pub reports_buckets: bool,
    /// Returns the certificates of the ports with TLS.
    pub certificates: Box<dyn Fn() -> Vec<PortCertificate> + Send + Sync>,
}

/// The metrics of this process.
pub struct Metrics {
    settings: MetricsSettings,
    recorded: PrometheusHandle,
    started_ms: UnixMs,
    /// Set once the roles are open.
    context: OnceLock<Arc<AdminContext>>,
    /// The last collection and when it ended. It is locked while the next one runs.
    collected: Arc<Mutex<Option<(Instant, String)>>>,
}

impl Metrics {
    /// Installs the recorder of the current machine's metrics. Call this once per machine.
    pub fn install(
        settings: MetricsSettings,
        workers: &Workers,
    ) -> Result<Arc<Self>, MetricsError> {
        let recorder = PrometheusBuilder::new()
            .set_buckets_for_metric(Matcher::Suffix("_seconds".to_owned()), &SECONDS_BUCKETS)
            .map_err(|error| MetricsError(error.to_string()))?
            .build_recorder();
        let recorded = recorder.handle();
        if !Machine::current().set_recorder(by_disk::ByDisk(recorder)) {
            return Err(MetricsError("a metrics recorder is already installed".to_owned()));
        }

        let metrics = Self::new(settings, recorded);
        workers.start(&metrics, Upkeep);
        Ok(metrics)
    }

    fn new(settings: MetricsSettings, recorded: PrometheusHandle) -> Arc<Self> {
        let (context, collected) = Default::default();
        Arc::new(Self { settings, recorded, started_ms: clock::now_ms(), context, collected })
    }

    /// Sets how the cluster is asked for its state. Later calls are ignored.
    pub fn set_context(&self, context: Arc<AdminContext>) {
        self.context.get_or_init(|| context);
    }

    /// Returns whether a request with these headers may read the metrics.
    pub(crate) fn is_authorized(&self, headers: &HeaderMap) -> bool {
        let Some(token) = &self.settings.token else { return true };
        let value = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());

        // Digests are compared, so that the time of the comparison tells nothing about the token.
        value.and_then(|value| value.split_once(' ')).is_some_and(|(scheme, sent)| {
            scheme.eq_ignore_ascii_case("bearer")
                && Sha256::digest(sent.trim()) == Sha256::digest(token)
        })
    }

    /// Returns all metrics in Prometheus's text format.
    pub(crate) async fn scrape(self: Arc<Self>, is_ready: bool) -> String {
        let mut samples = Samples::default();
        samples.set("ready", &[], is_ready);
        samples.set("build_info", &[("version", env!("CARGO_PKG_VERSION"))], true);

        let collected = self.clone().collected().await;
        samples.render() + &collected + &text::describe(&self.recorded.render())
    }

    /// Returns the collected metrics, from the cache if that is fresh.
    async fn collected(self: Arc<Self>) -> String {
        let mut cache = self.collected.clone().lock_owned().await;
        if let Some((ended, text)) = &*cache
            && ended.elapsed() < CACHE_TIME
        {
            return text.clone();
        }

        // The task continues if the client disconnects, so that clients cannot force back-to-back
        // collections.
        let collection = task::spawn(async move {
            let text = self.collect().await.render();
            *cache = Some((Instant::now(), text.clone()));
            text
        });
        collection.await.unwrap_or_default()
    }

    async fn collect(&self) -> Samples {
        let started_ms = self.started_ms;
        let of_process = task::spawn_blocking(move || process::collect(started_ms));
        let mut samples = of_process.await.unwrap_or_default();
        for PortCertificate { port, not_after_ms, .. } in (self.settings.certificates)() {
            let labels = [("port", port.as_str())];
            samples.set("certificate_expiry_timestamp_seconds", &labels, not_after_ms / 1000);
        }

        let Some(context) = self.context.get() else { return samples };
        if let Some(set) = context.disk_set() {
            samples.set("unused_disks", &[], set.unused.len() as u64);
        }

        if self.settings.reports_cluster {
            let of_buckets = self.settings.reports_buckets.then(|| buckets::collect(context));
            let (of_cluster, of_buckets) =
                join!(cluster::collect(context), OptionFuture::from(of_buckets));
            samples.append(of_cluster);
            samples.append(of_buckets.unwrap_or_default());
        }
        samples
    }
}

/// Adds recorded durations to their histograms. Until then the recorder keeps each of them.
struct Upkeep;

impl Worker for Upkeep {
    type Owner = Metrics;

    fn spec(&self, _: &Metrics) -> Spec {
        Spec {
            essential: Some("metrics that are never scraped would use unbounded memory"),
            ..Spec::new("metrics-upkeep", "passes", UPKEEP_INTERVAL)
        }
    }

    async fn run_once(&mut self, metrics: &Arc<Metrics>) -> Result<Progress, Failure> {
        let recorded = metrics.recorded.clone();
        let upkeep = task::spawn_blocking(move || recorded.run_upkeep()).await;
        Ok(Progress::done(upkeep.is_ok().into()))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use futures_util::FutureExt;
    use futures_util::future::join_all;

    use super::*;

    /// Returns metrics in which a certificate's expiry is the number of collections so far.
    pub(crate) fn metrics() -> Arc<Metrics> {
        let collections = AtomicU64::new(1);
        let count = move || {
            let not_after_ms = 1000 * collections.fetch_add(1, Ordering::Relaxed);
            vec![PortCertificate { port: "s3".to_owned(), not_before_ms: 0, not_after_ms }]
        };
        let settings = MetricsSettings {
            token: None,
            reports_cluster: false,
            reports_buckets: false,
            certificates: Box::new(count),
        };
        Metrics::new(settings, PrometheusBuilder::new().build_recorder().handle())
    }

    #[tokio::test(start_paused = true)]
    async fn scrapes_share_a_collection_even_if_their_clients_hang_up() {
        let metrics = metrics();
        for number in 1..=2 {
            assert_eq!(metrics.clone().scrape(true).now_or_never(), None);
            for text in join_all((0..10).map(|_| metrics.clone().scrape(true))).await {
                assert!(text.contains(&format!("{{port=\"s3\"}} {number}\n")), "{text}");
            }
            tokio::time::advance(CACHE_TIME).await;
        }
    }
}
