//! The state that all requests share: the session with OM, the datanodes, caches and memory
//! budgets.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use client::key_reader::KeyReader;
use client::key_writer::{KeyWriter, LoanReturn};
use client::read_leases::ReadLeaseRenewal;
use delivery::minio::EventOrigin;
use platform::fair_share::Budget;
use rpc::service::{CallError, Datanodes, OmService};
use rpc::session::Session;
use tokio::sync::{Notify, Semaphore};
use tokio_util::sync::CancellationToken;
use wire::gateway::ClusterSpace;
use wire::monitoring::load::{RequestSamples, SAMPLE_INTERVAL, SAMPLES};

use crate::access::authentication::SigningKeyCache;
use crate::access::bucket_cache::BucketCache;
use crate::access::documents::DocumentCache;
use crate::access::rules::BucketRulesCache;
use crate::access::signer::Signers;
use crate::access::watch_polls::WatchPolls;
use crate::config::GatewayConfig;
use crate::key_service::EncryptionKeys;
use crate::limits::cohort::Cohort;
use crate::limits::occupancy::Occupancy;
use crate::limits::rate::RateLimiters;
use crate::limits::shared_md5::SharedMd5;
use crate::limits::upload_memory::UploadMemory;
use crate::logs::activity::ActivityLog;
use crate::logs::bucket_log::BucketLogs;
use crate::metrics::RequestMetrics;
use crate::protocol::response::RequestId;

/// Maximum number of slow downloads that read concurrently (see `object::download`). This also
/// limits the datanode calls and CPU time that thousands of them can use.
const SLOW_READS_MAX: usize = 64;
/// Maximum number of concurrent object lookups for anonymous clients and presigned URLs.
const ANONYMOUS_LOOKUPS_MAX: usize = 128;
/// Maximum number of concurrent signed IAM and STS calls.
const IDENTITY_CALLS_MAX: usize = 16;
/// Maximum number of watches that long-poll OM concurrently. Each occupies one of the gateway's
/// limited OM calls.
const WAITING_WATCHES_MAX: usize = 128;
/// Maximum number of concurrent OM calls by watches that do not long-poll.
const POLLING_WATCHES_MAX: usize = 8;

/// The S3 gateway: the state that all requests share. `serve` runs it on a listener.
pub struct Gateway {
    pub(crate) config: GatewayConfig,
    /// Private to `access`, so that handlers need an `Attempt` to call OM.
    pub(super) session: Arc<Session>,
    pub(crate) writer: Arc<KeyWriter>,
    pub(crate) reader: Arc<KeyReader>,
    pub(crate) keys: SigningKeyCache,
    pub(crate) signers: Signers,
    pub(crate) encryption_keys: EncryptionKeys,
    pub(crate) buckets: BucketCache,
    pub(crate) documents: DocumentCache,
    pub(super) rules: BucketRulesCache,
    pub(crate) activity_log: ActivityLog,
    pub(crate) bucket_logs: BucketLogs,
    pub(crate) upload_memory: UploadMemory,
    /// One permit, for the upload that may take memory before its quota check has finished.
    pub(crate) unchecked_upload: Semaphore,
    pub(crate) md5: Arc<SharedMd5>,
    pub(crate) download_memory: Arc<Budget>,
    /// Additional memory for read-ahead in downloads and copies. It is used only if immediately
    /// available.
    pub(crate) read_ahead_memory: Arc<Budget>,
    /// The permits of downloads that have no memory of their own (see `object::download`).
    pub(crate) slow_reads: Arc<Budget>,
    /// Limits concurrent object lookups by anonymous clients and presigned URLs.
    pub(super) anonymous_lookups: Arc<Budget>,
    /// Limits concurrent IAM and STS calls per account.
    pub(crate) identity_calls: Arc<Budget>,
    /// Limits the watches that long-poll OM.
    pub(crate) waiting_watches: Arc<Budget>,
    /// Limits the watches that call OM without long-polling.
    pub(crate) polling_watches: Arc<Budget>,
    /// Tells idle event streams when they have something to read.
    pub(super) watch_polls: WatchPolls,
    /// The memory for bodies and responses that are fully buffered, such as XML.
    pub(crate) document_memory: Arc<Budget>,
    /// When SlowDown was last logged, in seconds of the monotonic clock.
    pub(crate) slow_down_logged_s: AtomicU64,
    pub(crate) metrics: RequestMetrics,
    pub(crate) rate_limits: Arc<RateLimiters>,
    /// Requests and downloads in progress.
    pub(crate) open_requests: Occupancy,
    /// The reads of objects that have not started to fetch data.
    pub(crate) object_reads: Cohort,
    /// The uploads of objects that have not started to read their body.
    pub(crate) object_writes: Cohort,
    /// The requests that wait for their client to send or to read.
    pub(crate) client_waits: Arc<Occupancy>,
    /// Wakes the delivery to targets when a client has changed a bucket's rules.
    pub(crate) rules_changed: Arc<Notify>,
    /// The server information in MinIO's event records. Set once the port is known.
    pub(crate) event_origin: OnceLock<EventOrigin>,
    /// Whether the warning about unsupported MinIO events has been logged.
    pub(crate) has_named_unsent_events: AtomicBool,
    /// Cancelled at shutdown to close event streams, which otherwise never end.
    pub(crate) stopping: CancellationToken,
    next_request: AtomicU64,
}

impl Gateway {
    /// Opens a session with OM. Waits if OM is still starting.
    pub async fn new(
        config: GatewayConfig,
        om: Arc<dyn OmService>,
        datanodes: Arc<Datanodes>,
    ) -> Result<Arc<Self>, CallError> {
        let session = Session::of_gateway(om, config.address.clone(), &config.workers).await?;
        let writer = KeyWriter::new(config.writer, session.clone(), datanodes.clone());
        config.workers.start(&writer, LoanReturn);
        let reader = KeyReader::new(session.clone(), datanodes);
        config.workers.start(reader.leases(), ReadLeaseRenewal::new(reader.leases()));
        let keys = SigningKeyCache::new(&config);
        let signers = Signers::new(config.policy_dialect());

        let upload_memory = UploadMemory::new(config.body_memory_bytes, config.slow_upload_bytes);
        let download_memory = Budget::shared(config.body_memory_bytes / 2);
        let read_ahead_memory = Budget::shared(config.body_memory_bytes);
        let document_memory = Budget::shared(config.body_memory_bytes / 2);

        // Start at a random number, so that request ids do not repeat after a restart.
        let next_request = AtomicU64::new(wire::random::u64());
        Ok(Arc::new(Self {
            encryption_keys: EncryptionKeys::new(session.clone(), config.key_service.clone()),
            config,
            session,
            writer,
            reader,
            keys,
            signers,
            buckets: BucketCache::new(),
            documents: DocumentCache::new(),
            rules: BucketRulesCache::new(),
            activity_log: ActivityLog::new(wire::clock::now_ms()),
            bucket_logs: BucketLogs::new(),
            upload_memory,
            unchecked_upload: Semaphore::new(1),
            md5: Arc::default(),
            download_memory,
            read_ahead_memory,
            slow_reads: Budget::shared(SLOW_READS_MAX),
            anonymous_lookups: Budget::shared(ANONYMOUS_LOOKUPS_MAX),
            identity_calls: Budget::shared(IDENTITY_CALLS_MAX),
            waiting_watches: Budget::shared(WAITING_WATCHES_MAX),
            watch_polls: WatchPolls::default(),
            polling_watches: Budget::shared(POLLING_WATCHES_MAX),
            document_memory,
            slow_down_logged_s: AtomicU64::new(u64::MAX),
            metrics: RequestMetrics::default(),
            rate_limits: Arc::default(),
            open_requests: Occupancy::default(),
            object_reads: Cohort::default(),
            object_writes: Cohort::default(),
            client_waits: Arc::default(),
            rules_changed: Arc::default(),
            event_origin: OnceLock::new(),
            has_named_unsent_events: AtomicBool::new(false),
            stopping: CancellationToken::new(),
            next_request,
        }))
    }

    /// Returns the OM session for use outside the authorization retry loop. That loop repeats a
    /// request if OM reports that it was authorized with stale cached policies. Handlers normally
    /// use `RequestContext::om`, which is available only inside the loop.
    ///
    /// Use this only for background work, for calls that include no cached bucket configuration or
    /// credentials for OM to validate, and for optional details that are omitted if the call fails.
    pub(crate) fn om_outside_retry_loop(&self) -> &Arc<Session> {
        &self.session
    }

    /// Records the cluster's current disk space in the activity history.
    pub fn remember_space(&self, space: ClusterSpace) {
        self.activity_log.add_space(space, wire::clock::now_ms());
    }

    /// Samples briefly what requests are waiting for.
    pub(super) async fn measure_requests(&self) -> RequestSamples {
        let budgets = [&self.download_memory, &self.document_memory];
        let mut sum = RequestSamples::default();
        for _ in 0..SAMPLES {
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            sum.open += self.open_requests.count();
            sum.memory += self.upload_memory.waiting();
            sum.memory += budgets.iter().map(|budget| budget.waiting()).sum::<u64>();
            sum.client += self.client_waits.count();
            sum.rate_limit += self.rate_limits.waiting.count();
        }
        // A request that is sending the end of its response can be waiting but no longer count as
        // open.
        RequestSamples { open: sum.open.max(sum.memory + sum.client + sum.rate_limit), ..sum }
    }

    /// Returns a new request id.
    pub(crate) fn request_id(&self) -> RequestId {
        RequestId::of(self.next_request.fetch_add(1, Ordering::Relaxed))
    }
}
