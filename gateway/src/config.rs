//! The gateway's settings and the reasons for their defaults.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use client::key_writer::WriterConfig;
use futures_util::future::BoxFuture;
use parking_lot::RwLock;
use platform::worker::Workers;
use rpc::http::Throttle;
use wire::host::HostPort;
use wire::limits::{BLOCK_BYTES_DEFAULT, CHUNK_BYTES, COMMIT_BLOCKS_MAX};
use wire::om::{BucketInfo, RootKey, StorageClass, UserId};
use wire::storage::block::Replication;

use crate::key_service::KeyService;
use crate::logs::access_log::AccessLog;
use crate::proxies::TrustedProxies;
use crate::web_token::WebTokenVerifier;

/// The settings of the S3 port that an operator can change.
#[derive(Debug, Clone)]
pub struct GatewayConfig {
    /// The address at which other nodes reach this process. None if there are none.
    pub address: Option<HostPort>,
    /// The region of this service. GetBucketLocation, HeadBucket and some errors name it.
    pub region: String,
    /// Whether to reject signatures for another region. Off by default, because clients guess
    /// regions and there is only one here.
    pub strict_region: bool,
    /// Whether to accept presigned URLs with Signature Version 2. The aws cli and boto3 still make
    /// them in us-east-1.
    pub sigv2_presign: bool,
    /// Whether to accept Signature Version 2 in the `Authorization` header too. It needs
    /// `sigv2_presign`.
    pub sigv2_header: bool,
    /// Whether new buckets have neither ownership controls nor Block Public Access, as on AWS
    /// before April 2023. Nothing is public until a user shares it, but ACLs are enabled. Older
    /// applications expect this.
    pub new_buckets_open: bool,
    /// The origins whose pages may send any request to a bucket without CORS rules of its own. Each
    /// may have one `*`.
    pub cors_origins: Vec<String>,
    /// Set in the MinIO drop-in mode.
    pub minio: Option<MinioMode>,
    /// The server information in MinIO's event records. The endpoint defaults to the S3 port.
    pub event_origin: delivery::minio::EventOrigin,
    /// Where a browser that opens the S3 endpoint is redirected. None if there is no console.
    pub console: Option<ConsoleLocation>,
    /// The storage classes whose objects have one replica. Those of others have as many as the
    /// bucket says.
    pub single_replica_classes: Vec<StorageClass>,
    /// Whether to accept customer-provided keys (SSE-C) over connections without TLS from other
    /// hosts. AWS rejects them, because the keys could be intercepted.
    pub customer_keys_without_tls: bool,
    /// The external service for named encryption keys (SSE-KMS). If None, OM stores them.
    pub key_service: Option<Arc<dyn KeyService>>,
    /// The cluster key. Rotating it invalidates all session tokens.
    pub cluster_key: Option<wire::cluster_key::ClusterKey>,
    /// Verifies the tokens of OpenID Connect providers. None: all such tokens are rejected.
    pub web_tokens: Option<Arc<dyn WebTokenVerifier>>,
    /// Says whether this node may be stopped. None: it never may.
    pub stop_check: Option<Arc<dyn crate::stop_check::StopCheck>>,
    /// The canonical id of the first account, whose root is the root user.
    pub first_account: Option<UserId>,
    /// Whether clients may act as the root user, with any of its keys or sessions.
    pub has_root_access: bool,
    /// Names that only the first account may give to a bucket.
    pub reserved_buckets: Vec<String>,
    /// Domains under which `bucket.domain` names a bucket. The default is `localhost`, because
    /// resolvers send all its subdomains to the loopback address.
    pub domains: Vec<String>,
    /// Domains under which `bucket.domain` names the website of a bucket. These hosts never reach
    /// the S3 API.
    pub website_domains: Vec<String>,
    /// Maximum number of open connections. An idle one costs about 10 KiB.
    pub connections_max: usize,
    /// Trusted reverse proxies. All users behind a proxy share its address, so the limit of
    /// connections for each address does not apply to it.
    pub trusted_proxies: TrustedProxies,
    /// The rate limit for wrong signatures, shared by all ports of the process.
    pub throttle: Arc<Throttle>,
    /// The node's registry of background workers.
    pub workers: Arc<Workers>,
    /// How long a client may take to send a request's head. This stops slow-loris attacks.
    pub header_timeout: Duration,
    /// How long a connection may stay idle before it is closed. Most clients pause for less.
    pub idle_timeout: Duration,
    /// Minimum speed of a request body in bytes per second, averaged over `body_rate_window`.
    pub body_rate_min: u64,
    /// The period over which the speed of a request body is measured. A client that reads nothing
    /// of a response for four times as long is disconnected.
    pub body_rate_window: Duration,
    /// How long open requests may take to finish at shutdown. Most supervisors kill a process after
    /// 30 s, so this is less.
    pub shutdown_deadline: Duration,
    /// Maximum size in bytes of buffered upload blocks over 1 MiB. Smaller blocks may use half as
    /// much again, and so may downloads, and documents such as XML bodies and listings. Read-ahead
    /// may use the same amount again.
    pub body_memory_bytes: usize,
    /// Maximum number of bytes that slow clients have sent and that wait until their blocks are full.
    pub slow_upload_bytes: usize,
    /// The usual length of a block in bytes. It is shortened to a quarter of `body_memory_bytes`.
    pub block_bytes: usize,
    /// Which blocks are coded, and when they are staged.
    pub writer: WriterConfig,
    /// The operator's log of all requests. None disables it.
    pub access_log: Option<AccessLog>,
    /// How often the access logs of buckets are written. In each interval, each gateway writes one
    /// object per logged bucket that had requests. Fewer objects are cheaper to keep and to read.
    pub bucket_log_interval: Duration,
    /// For tests only: adds the header `x-ferrozone-witness` to responses. It holds the OM Raft
    /// index at which the request took effect, so that a checker can order what clients saw. Off by
    /// default, because it tells anonymous clients how busy the cluster is.
    pub witness: bool,
    /// Whether metrics may name buckets.
    pub has_bucket_metrics: bool,
    /// Size of hyper's buffer for each connection in bytes. It also limits the request head. In
    /// measurements 64 KiB was enough to fill the network link.
    pub connection_buffer_bytes: usize,
}

impl GatewayConfig {
    /// Returns the dialect in which policies are stored, and in which all are read at least.
    pub(crate) fn policy_dialect(&self) -> wire::om::PolicyDialect {
        use wire::om::PolicyDialect::{Aws, Minio};
        if self.minio.is_some() { Minio } else { Aws }
    }
}

/// The drop-in mode for MinIO. The common `mc admin` calls are supported, and new buckets accept
/// public policies.
#[derive(Debug, Clone)]
pub struct MinioMode {
    /// The credentials of the root user, who alone may use `mc admin`. It encrypts requests with
    /// them.
    pub root: Arc<RwLock<RootKey>>,
    /// Where `mc admin info` finds the disks.
    pub datanodes: Arc<dyn DatanodeList>,
}

/// Lists the datanodes of the cluster for a gateway, which cannot ask SCM itself.
pub trait DatanodeList: std::fmt::Debug + Send + Sync {
    /// Returns all datanodes as SCM knows them now.
    fn list(
        &self,
    ) -> BoxFuture<'_, Result<Vec<wire::scm::operator::DatanodeInfo>, rpc::service::CallError>>;
}

/// Where the web console is.
#[derive(Debug, Clone)]
pub enum ConsoleLocation {
    /// At this URL.
    Url(String),
    /// On another port of the host that the request names.
    Port {
        /// `http` or `https`.
        scheme: &'static str,
        /// The address on which it listens.
        address: SocketAddr,
    },
}

impl Default for GatewayConfig {
    fn default() -> Self {
        Self {
            address: None,
            region: "us-east-1".to_owned(),
            strict_region: false,
            sigv2_presign: true,
            sigv2_header: true,
            new_buckets_open: false,
            cors_origins: Vec::new(),
            minio: None,
            event_origin: Default::default(),
            console: None,
            single_replica_classes: Vec::new(),
            customer_keys_without_tls: false,
            key_service: None,
            cluster_key: None,
            web_tokens: None,
            stop_check: None,
            first_account: None,
            has_root_access: true,
            reserved_buckets: Vec::new(),
            domains: vec!["localhost".to_owned()],
            website_domains: vec!["s3-website.localhost".to_owned()],
            // Each connection takes one open file. This is half of the usual hard limits or less.
            connections_max: 4096,
            trusted_proxies: TrustedProxies::default(),
            throttle: Arc::default(),
            workers: Arc::default(),
            header_timeout: Duration::from_secs(10),
            idle_timeout: Duration::from_secs(60),
            body_rate_min: 1024,
            body_rate_window: Duration::from_secs(30),
            shutdown_deadline: Duration::from_secs(25),
            body_memory_bytes: 80 << 20,
            slow_upload_bytes: 1 << 30,
            block_bytes: BLOCK_BYTES_DEFAULT as usize,
            writer: WriterConfig { coded_bytes_min: 1 << 20, commit_blocks_max: COMMIT_BLOCKS_MAX },
            access_log: None,
            bucket_log_interval: Duration::from_secs(300),
            witness: false,
            has_bucket_metrics: false,
            connection_buffer_bytes: 64 << 10,
        }
    }
}

impl GatewayConfig {
    /// Returns the usual number of chunks in a block.
    pub(crate) fn block_chunks(&self) -> usize {
        (self.block_bytes.min(self.body_memory_bytes / 4) / CHUNK_BYTES).max(1)
    }

    /// Returns whether this is the canonical id of the first account, which is the root user's.
    pub(crate) fn is_first_account(&self, id: &str) -> bool {
        self.first_account.as_ref().is_some_and(|first| first.0 == id)
    }

    /// Returns the first account, if it has reserved this name of a bucket against `account`.
    pub(crate) fn reserver_of(&self, bucket: &str, account: &UserId) -> Option<&UserId> {
        let is_reserved = self.reserved_buckets.iter().any(|name| name == bucket);
        self.first_account.as_ref().filter(|first| is_reserved && *first != account)
    }

    /// Returns the replication type of new keys with this storage class.
    pub(crate) fn replication_of(&self, class: StorageClass, bucket: &BucketInfo) -> Replication {
        if self.single_replica_classes.contains(&class) {
            Replication::PinnedOne
        } else {
            bucket.replication
        }
    }
}
