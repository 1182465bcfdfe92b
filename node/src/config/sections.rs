//! The configuration sections with their defaults, and the values derived from them.
//!
//! A default that belongs to a role is defined in that role's settings, and copied from there.
//!
//! The comments of the fields are the text of docs/reference/settings.md, so they address users.
//! The module `reference` generates that page.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::anyhow;
use consensus::GroupConfig;
use datanode::DatanodeConfig;
use gateway::{GatewayConfig, TrustedProxies};
use meta::OmConfig;
use scm::ScmConfig;
use serde::{Deserialize, Serialize};
use wire::host::HostPort;
use wire::ids::ClusterId;
use wire::object::lifecycle::Day;
use wire::om::StorageClass;

use super::roles::{Group, Role};
use super::units::{Schedule, Size, Span};
use crate::files::credentials_file;
use crate::hooks::SharedHooks;

fn span(milliseconds: u64) -> Span {
    Span(Duration::from_millis(milliseconds))
}

fn scm_defaults() -> ScmConfig {
    ScmConfig::new(PathBuf::new(), ClusterId::default())
}

/// The whole configuration, with its defaults.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Directory for all data and metadata that no other setting places elsewhere.
    pub data_dir: PathBuf,
    /// One directory on each of [two or more disks](../guides/disks.md). Use it instead of
    /// `data_dir`.
    pub disks: Vec<PathBuf>,
    /// Directories on faster disks that store only metadata.
    pub metadata_dirs: Vec<PathBuf>,
    /// Buckets to create at startup. The root user owns them.
    pub buckets: Vec<String>,
    /// Log level, optionally per module, such as `info,gateway=debug`.
    pub log: String,
    /// Identity and roles of this node.
    pub node: Node,
    /// Files that the node keeps outside its data disks.
    pub cluster: ClusterFiles,
    /// The S3 API.
    pub s3: S3,
    /// An external key management service.
    pub vault: Vault,
    /// The admin port.
    pub admin: Admin,
    /// The web console.
    pub console: Console,
    /// The port for traffic between nodes.
    pub internal: Internal,
    /// The Ozone Manager (OM), which stores buckets and object metadata.
    pub om: Om,
    /// The Storage Container Manager (SCM), which places and rebuilds data.
    pub scm: Scm,
    /// The service that stores data on one disk.
    pub datanode: Datanode,
    /// Scheduled backups of the metadata.
    pub backup: Backup,
    /// OpenID Connect issuers that may have an internal address or use plain HTTP. Each is a table
    /// `[[oidc_issuers]]`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub oidc_issuers: Vec<OidcIssuer>,
    /// Not a key: the variables of MinIO that are set and have no effect.
    #[serde(skip)]
    pub ignored_variables: Vec<String>,
    /// Not a key: the targets that MinIO's variables define.
    #[serde(skip)]
    pub minio_events: super::minio_targets::MinioEvents,
    /// Not a key. The store ends with its process, so it keeps no reserves for a full disk.
    #[serde(skip)]
    pub is_temporary: bool,
    /// Not a key: the user's directory for the state of this program, if the environment has one.
    #[serde(skip)]
    pub state_dir: Option<PathBuf>,
    /// Not a key. The operator allows a new store in several empty directories on one device.
    #[serde(skip)]
    pub allows_one_device: bool,
    /// Not a key. A MinIO volume is being imported, so clients are locked out until the node is
    /// ready.
    #[serde(skip)]
    pub is_importing: bool,
    /// Not a key: the file and the directories as the command line gave them.
    #[serde(skip)]
    pub given_arguments: Vec<String>,
    /// Not a key: whether the operator has chosen the addresses of S3 and of the admin port.
    #[serde(skip)]
    pub has_chosen_addresses: [bool; 2],
    /// Not a key: where other nodes reach this one. [`crate::join::prepare`] sets it. A single server
    /// has no address.
    #[serde(skip)]
    pub advertise: Option<HostPort>,
    /// Not a key. Only the simulator sets it.
    #[serde(skip)]
    pub hooks: SharedHooks,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            data_dir: PathBuf::from("./ferrozone-data"),
            disks: Vec::new(),
            metadata_dirs: Vec::new(),
            buckets: Vec::new(),
            log: "info".to_owned(),
            node: Node::default(),
            cluster: ClusterFiles::default(),
            s3: S3::default(),
            vault: Vault::default(),
            admin: Admin::default(),
            console: Console::default(),
            internal: Internal::default(),
            om: Om::default(),
            scm: Scm::default(),
            datanode: Datanode::default(),
            backup: Backup::default(),
            oidc_issuers: Vec::new(),
            ignored_variables: Vec::new(),
            minio_events: Default::default(),
            is_temporary: false,
            state_dir: None,
            allows_one_device: false,
            is_importing: false,
            given_arguments: Vec::new(),
            has_chosen_addresses: [false; 2],
            advertise: None,
            hooks: SharedHooks::default(),
        }
    }
}

/// Settings of this node as a whole.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Node {
    /// Name of this node. A cluster node keeps the name with which it joined.
    pub name: String,
    /// Services that run in this process.
    pub roles: Vec<Role>,
    /// Rack or other failure domain of this node. If nodes have racks, replicas are placed in
    /// different ones.
    pub rack: String,
    /// IP address for all ports that have no address of their own. The container image sets
    /// `0.0.0.0`.
    pub listen: Option<IpAddr>,
    /// With `minio`, the server uses MinIO's environment variables and defaults, and supports some
    /// `mc admin` calls ([drop-in mode](../guides/minio-drop-in.md)).
    pub compat: Compat,
    /// Allows a start on [MinIO's volume](../guides/minio-drop-in.md) although drives are missing,
    /// the import is incomplete, or MinIO has changed its data since the import. The startup error
    /// gives the value to set.
    pub minio_accept: String,
    /// Whether clients of this node may act as the root user. Provisioning files and the cluster key
    /// work regardless.
    pub root_access: bool,
}

impl Default for Node {
    fn default() -> Self {
        Self {
            name: "node1".to_owned(),
            roles: Role::ALL.to_vec(),
            rack: String::new(),
            listen: None,
            compat: Compat::None,
            minio_accept: String::new(),
            root_access: true,
        }
    }
}

/// The server whose behavior this one emulates (`node.compat`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Compat {
    /// No other server: the defaults are those of AWS.
    None,
    /// MinIO's environment variables and defaults apply.
    Minio,
}

/// Files that the node keeps outside its disks.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ClusterFiles {
    /// File for the cluster key and the CA key, to keep them off the data disks. Default:
    /// `DATA_DIR/cluster.json`.
    pub key_file: Option<PathBuf>,
    /// Directory in which the node records its metadata's progress and its mount points, to detect
    /// a wiped or missing disk. It must not be on a data disk. Default: `~/.local/state/ferrozone`,
    /// and `/var/lib/ferrozone-state` in the Debian package and the image.
    pub marker_dir: Option<PathBuf>,
    /// File for the root user's credentials, to keep them off the data disks. Default:
    /// `DATA_DIR/credentials.json`.
    pub credentials_file: Option<PathBuf>,
}

/// Where HashiCorp Vault is, if it has the named encryption keys.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Vault {
    /// URL of HashiCorp Vault or OpenBao, whose transit engine then holds the SSE-KMS keys.
    pub address: Option<String>,
    /// File with the Vault token. It is read for each request, so an agent can renew it.
    pub token_file: Option<PathBuf>,
    /// PEM file with the CA certificates that verify Vault. Default: the system trust store.
    pub ca: Option<PathBuf>,
    /// Mount path of the transit engine.
    pub engine: String,
}

impl Default for Vault {
    fn default() -> Self {
        Self { address: None, token_file: None, ca: None, engine: "transit".to_owned() }
    }
}

/// Settings of the gateway.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct S3 {
    /// Listen address of the S3 API. Port 0 selects a free port.
    pub address: SocketAddr,
    /// Region that the server reports and that clients should sign for.
    pub region: String,
    /// Rejects requests that are signed for another region.
    pub strict_region: bool,
    /// Accepts presigned URLs with Signature Version 2, which old versions of the aws cli and boto3
    /// create.
    pub sigv2_presign: bool,
    /// Also accepts Signature Version 2 in the `Authorization` header, for git-annex and NAS
    /// appliances. Requires `s3.sigv2_presign`.
    pub sigv2_header: bool,
    /// Creates buckets with ACLs enabled and without Block Public Access, as AWS did before April
    /// 2023. Older applications expect this.
    pub new_buckets_open: bool,
    /// Origins that may access buckets without CORS rules. Each can contain one `*`.
    pub cors_origins: Vec<String>,
    /// Storage classes whose objects are stored without redundancy, such as `REDUCED_REDUNDANCY`.
    /// While it is empty, objects that were stored that way gain redundancy. Use the same value on
    /// all nodes.
    pub single_replica_classes: Vec<String>,
    /// Accepts SSE-C keys from other hosts over plain HTTP, where they can be intercepted. AWS
    /// rejects such requests.
    pub customer_keys_without_tls: bool,
    /// Domains for virtual-hosted-style requests, in which `BUCKET.DOMAIN` selects a bucket.
    pub domains: Vec<String>,
    /// Domains under which `BUCKET.DOMAIN` serves a bucket as a static website. The S3 API is not
    /// available there.
    pub website_domains: Vec<String>,
    /// Maximum number of concurrent connections, limited to half of the open file limit. One user
    /// can have about two thirds of them.
    pub connections_max: usize,
    /// Addresses or networks of reverse proxies, such as `10.0.0.0/8`. Their `X-Forwarded-For` and
    /// `X-Forwarded-Proto` headers are trusted, and the limit on unauthenticated connections does
    /// not apply to them.
    pub trusted_proxies: Vec<String>,
    /// Memory for buffering large uploads, shared fairly among accounts. Small uploads, downloads,
    /// and XML bodies and listings can each use half as much in addition, and read-ahead the same
    /// amount again. Default: 32 MiB per data disk, at least 80 MiB and four blocks, and at most an
    /// eighth of the memory.
    pub body_memory: Option<Size>,
    /// Size of new blocks, from 1 MiB to 256 MiB. Above the default, `s3.body_memory` must be at
    /// least four times this size.
    pub block_size: Size,
    /// How long a connection may stay idle. Above the default, a transfer may also pause this long.
    pub idle_timeout: Span,
    /// How long a client may take to send the headers of a request.
    pub header_timeout: Span,
    /// How long requests in progress may continue after a signal to stop.
    pub shutdown_deadline: Span,
    /// PEM file with the certificate chain. Enables HTTPS on the S3 port.
    pub certificate: Option<PathBuf>,
    /// PEM file with the private key of that certificate.
    pub key: Option<PathBuf>,
    /// Directory for the server-wide log of requests, with one line of JSON per request and new
    /// files every day.
    pub access_log: Option<PathBuf>,
    /// Number of days for which the files of that log are kept.
    pub access_log_days: usize,
    /// Maximum total size of that log. The oldest files are deleted first.
    pub access_log_size: Size,
    /// How often each node writes the [access logs](../guides/access-logs.md) of buckets that have
    /// logging enabled.
    pub bucket_log_interval: Span,
    /// For tests: responses report the commit index.
    pub witness: bool,
}

impl Default for S3 {
    fn default() -> Self {
        let defaults = GatewayConfig::default();
        let classes = defaults.single_replica_classes.iter().map(|class| class.name().to_owned());
        Self {
            // Loopback, so that nothing is served over a network by accident.
            address: SocketAddr::from(([127, 0, 0, 1], 9000)),
            region: defaults.region,
            strict_region: defaults.strict_region,
            sigv2_presign: defaults.sigv2_presign,
            sigv2_header: defaults.sigv2_header,
            new_buckets_open: defaults.new_buckets_open,
            cors_origins: defaults.cors_origins,
            single_replica_classes: classes.collect(),
            customer_keys_without_tls: defaults.customer_keys_without_tls,
            domains: defaults.domains,
            website_domains: defaults.website_domains,
            connections_max: defaults.connections_max,
            trusted_proxies: Vec::new(),
            body_memory: None,
            block_size: Size(defaults.block_bytes as u64),
            idle_timeout: Span(defaults.idle_timeout),
            header_timeout: Span(defaults.header_timeout),
            shutdown_deadline: Span(defaults.shutdown_deadline),
            certificate: None,
            key: None,
            access_log: None,
            access_log_days: 30,
            access_log_size: Size(10 << 30),
            bucket_log_interval: Span(defaults.bucket_log_interval),
            witness: defaults.witness,
        }
    }
}

/// Settings of the admin port.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Admin {
    /// Listen address for health checks, metrics and the admin API. Port 0 selects a free port.
    pub address: SocketAddr,
    /// PEM file with the certificate chain. Enables HTTPS on the admin port.
    pub certificate: Option<PathBuf>,
    /// PEM file with the private key of that certificate.
    pub key: Option<PathBuf>,
    /// Disk usage, in percent, above which the status warns.
    pub disk_full_percent: u64,
    /// Bearer token that `/metrics` requires. Setting it also enables per-bucket metrics.
    pub metrics_token: Option<Secret>,
    /// File with that token, read at startup. Use it instead of `admin.metrics_token`.
    pub metrics_token_file: Option<PathBuf>,
    /// Serves per-bucket metrics without a token. This reveals bucket names.
    pub public_bucket_metrics: bool,
}

impl Admin {
    /// Returns whether metrics are labeled with bucket names. By default, unauthenticated clients
    /// must not learn these names.
    pub(crate) fn has_bucket_metrics(&self) -> bool {
        self.public_bucket_metrics
            || self.metrics_token.is_some()
            || self.metrics_token_file.is_some()
    }
}

/// A value that debug output does not show.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

impl Default for Admin {
    fn default() -> Self {
        Self {
            address: SocketAddr::from(([127, 0, 0, 1], 9001)),
            certificate: None,
            key: None,
            disk_full_percent: 90,
            metrics_token: None,
            metrics_token_file: None,
            public_bucket_metrics: false,
        }
    }
}

/// Settings of the web console.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Console {
    /// Listen address of the web console. Port 0 selects a free port. Default: `127.0.0.1:9003`, or
    /// a free port if that one is in use.
    pub address: Option<SocketAddr>,
    /// PEM file with the certificate chain. Enables HTTPS on the console's port.
    pub certificate: Option<PathBuf>,
    /// PEM file with the private key of that certificate.
    pub key: Option<PathBuf>,
    /// URL to which a browser that opens the S3 port is redirected. Default: the console's port on
    /// the host name that the browser used.
    pub url: Option<String>,
    /// S3 URL in the links that the console creates to share objects. Default: the S3 port on the
    /// host name that the browser used.
    pub s3_url: Option<String>,
    /// URL of the [OpenID Connect](../guides/oidc.md) issuer for single sign-on to the console.
    pub oidc_issuer: Option<String>,
    /// The console's client ID at that issuer.
    pub oidc_client_id: Option<String>,
    /// File with the client secret, if the client has one.
    pub oidc_client_secret_file: Option<PathBuf>,
    /// The console's URL, as it is registered at the issuer.
    pub oidc_redirect_url: Option<String>,
    /// Role ARNs. A user gets the first role whose trust policy allows it.
    pub oidc_roles: Vec<String>,
    /// Scopes that the console requests in addition to `openid`.
    pub oidc_scopes: Vec<String>,
    /// Duration of a single sign-on session. Each of the roles must allow it.
    pub oidc_session_duration: Span,
}

impl Default for Console {
    fn default() -> Self {
        Self {
            address: None,
            certificate: None,
            key: None,
            url: None,
            s3_url: None,
            oidc_issuer: None,
            oidc_client_id: None,
            oidc_client_secret_file: None,
            oidc_redirect_url: None,
            oidc_roles: Vec::new(),
            oidc_scopes: vec!["profile".to_owned(), "email".to_owned()],
            // Every role allows this much.
            oidc_session_duration: Span(Duration::from_secs(3600)),
        }
    }
}

/// An OpenID Connect issuer that may be internal.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OidcIssuer {
    /// URL of the issuer.
    pub url: String,
    /// PEM file with the CA certificates that verify the issuer.
    pub ca: Option<PathBuf>,
    /// File with the issuer's JSON Web Key Set. If it is set, the issuer is never contacted.
    pub keys_file: Option<PathBuf>,
    /// Applies the entry to all accounts, and not only to the first. Default: `false`.
    #[serde(default)]
    pub all_accounts: bool,
}

/// Settings of the port for other nodes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Internal {
    /// Listen address for other nodes. A cluster node uses the port of `--advertise` unless this is
    /// set.
    pub address: SocketAddr,
}

impl Default for Internal {
    fn default() -> Self {
        Self { address: SocketAddr::from(([127, 0, 0, 1], 0)) }
    }
}

/// Settings of OM.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Om {
    /// Size of the cache for object metadata.
    pub cache: Size,
    /// How long the data of a deleted object is kept. A download in progress extends it. The
    /// default is shortened to 32 minutes while a disk is more than 90 % full.
    pub delete_grace: Span,
    /// Time after which the blocks of an unfinished write are reclaimed.
    pub open_key_expire_after: Span,
    /// Time without a new part after which a multipart upload is aborted, unless a lifecycle rule
    /// decides that. The default is never, and `24h` in the drop-in mode.
    pub stale_upload_expiry: Option<Span>,
    /// For tests: how often freed blocks are handed to SCM.
    pub deletion_interval: Span,
    /// Maximum number of changes that a bucket queues for events and replication. Beyond it, the
    /// oldest are dropped. A bucket picks up a new value when its rules are set again.
    pub journal_changes_max: u64,
    /// For tests: the length of a day in lifecycle rules.
    pub lifecycle_day: Span,
    /// Snapshot schedule for every new bucket, as `INTERVAL:KEEP`. For example, `1d:7` keeps daily
    /// snapshots for a week.
    pub new_bucket_snapshots: Schedule,
    /// Maximum size of a segment of the Raft logs of OM and SCM.
    pub log_segment: Size,
    /// How often each metadata replica verifies its files. Use the same value on all nodes.
    pub state_scrub_interval: Span,
}

impl Default for Om {
    fn default() -> Self {
        Self {
            cache: Size(OmConfig::CACHE_BYTES as u64),
            delete_grace: span(OmConfig::DELETE_GRACE_MS),
            open_key_expire_after: span(OmConfig::OPEN_KEY_EXPIRE_AFTER_MS),
            stale_upload_expiry: None,
            deletion_interval: span(OmConfig::DELETION_INTERVAL_MS),
            journal_changes_max: OmConfig::JOURNAL_CHANGES_MAX,
            lifecycle_day: span(Day::REAL.ms()),
            new_bucket_snapshots: Schedule(None),
            log_segment: Size(GroupConfig::LOG_SEGMENT_BYTES),
            state_scrub_interval: Span(GroupConfig::SCRUB_INTERVAL),
        }
    }
}

/// Settings of SCM.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Scm {
    /// Size at which a container is closed, from 2 GiB to 16 GiB. Smaller values are for tests.
    pub container_size: Size,
    /// Minimum number of open containers. More are opened under load.
    pub open_containers: usize,
    /// Time without a heartbeat after which a disk is stale.
    pub stale_after: Span,
    /// Time without a heartbeat after which a disk is dead, and its replicas no longer count.
    pub dead_after: Span,
    /// Delay before the data of a dead disk is rebuilt elsewhere. Data with only one remaining
    /// replica is rebuilt immediately.
    pub repair_delay: Span,
    /// Bytes per second that each disk may use for rebuilding, and again for repairing single
    /// blocks. `0B` means unlimited.
    pub repair_bandwidth: Size,
    /// Maximum number of containers that each disk sends or receives concurrently.
    pub copies_max: usize,
    /// How long a closed container keeps its replicas before it is erasure-coded, unless space is
    /// low.
    pub coding_delay: Span,
    /// Number of nodes that a new cluster waits for before it selects its [erasure
    /// code](../guides/erasure-coding.md), if that is more than `--peers` lists.
    pub initial_nodes: usize,
}

impl Default for Scm {
    fn default() -> Self {
        let defaults = scm_defaults();
        Self {
            container_size: Size(defaults.container_bytes_max),
            open_containers: defaults.open_containers,
            stale_after: span(defaults.stale_silence_ms),
            dead_after: span(defaults.dead_silence_ms),
            repair_delay: span(defaults.repair_delay_ms),
            repair_bandwidth: Size(defaults.repair_bandwidth),
            copies_max: defaults.repair_copies_max,
            coding_delay: span(defaults.coding_delay_ms),
            initial_nodes: defaults.initial_nodes,
        }
    }
}

/// Settings of the datanode.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Datanode {
    /// Space that is kept free on each disk.
    pub reserve: Size,
    /// Increment by which container files grow.
    pub growth_step: Size,
    /// For tests: how often a datanode reports to SCM.
    pub heartbeat_interval: Span,
    /// Period within which the background scrub verifies every block of a disk.
    pub scrub_period: Span,
}

impl Default for Datanode {
    fn default() -> Self {
        let defaults = DatanodeConfig::new(ClusterId::default());
        Self {
            reserve: Size(defaults.reserve_bytes),
            growth_step: Size(defaults.growth_step),
            heartbeat_interval: span(scm_defaults().heartbeat_interval_ms),
            scrub_period: span(defaults.scrub_period_ms),
        }
    }
}

/// Settings of scheduled backups.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Backup {
    /// Directory for scheduled [metadata backups](../guides/backup.md), preferably on another disk.
    /// Setting it enables them on a node that stores metadata.
    pub dir: Option<PathBuf>,
    /// Time between two scheduled backups.
    pub interval: Span,
    /// Number of scheduled backups that this node keeps.
    pub keep: usize,
}

impl Default for Backup {
    fn default() -> Self {
        Self { dir: None, interval: Span(Duration::from_secs(86_400)), keep: 7 }
    }
}

impl Config {
    /// Returns the reverse proxies in front of the S3 port.
    pub(crate) fn trusted_proxies(&self) -> anyhow::Result<TrustedProxies> {
        TrustedProxies::parse(&self.s3.trusted_proxies)
            .map_err(|why| anyhow!("s3.trusted_proxies: {why}"))
    }

    /// Returns the storage classes whose objects have one replica.
    pub(crate) fn single_replica_classes(&self) -> anyhow::Result<Vec<StorageClass>> {
        let find = |name: &String| {
            let known = StorageClass::ALL.map(StorageClass::name).join(", ");
            StorageClass::from_name(name).ok_or_else(|| {
                anyhow!("s3.single_replica_classes: there is no class {name}, only {known}")
            })
        };
        self.s3.single_replica_classes.iter().map(find).collect()
    }

    /// Returns the file with the cluster's id and key.
    pub fn cluster_file(&self) -> PathBuf {
        self.cluster.key_file.clone().unwrap_or_else(|| self.data_dir.join("cluster.json"))
    }

    /// Returns the file with the root user's credentials.
    pub fn credentials_file(&self) -> PathBuf {
        let given = self.cluster.credentials_file.clone();
        given.unwrap_or_else(|| credentials_file(&self.data_dir))
    }

    /// Returns the directory of the first replica of a group in the data directory.
    pub fn replica_dir(&self, group: Group) -> PathBuf {
        self.data_dir.join(group.name())
    }
}
