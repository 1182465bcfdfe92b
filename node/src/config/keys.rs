//! The list of all keys with their meanings, and the refusal of keys that are not in it.

use anyhow::bail;

/// Every key with its meaning, as `docs/configuration.md` lists them. A test compares the list with
/// `Config`.
pub(super) const KEYS: &[(&str, &str)] = &[
    ("data_dir", "directory of everything that is not placed elsewhere by another key"),
    ("disks", "in place of data_dir: one directory on each of two or more disks"),
    ("metadata_dirs", "directories on faster disks, which hold only metadata"),
    ("buckets", "buckets to create at start, owned by the root user"),
    ("log", "log level, optionally by module: info,gateway=debug"),
    ("node.name", "this node's name, for people; [[meta]] entries are matched by it"),
    ("node.roles", "what runs in this process: om, scm, datanode, gateway, admin"),
    (
        "node.rack",
        "where the node stands: replicas of a container go to distinct racks where racks are named",
    ),
    ("node.listen", "IP address of the ports whose own address is not set; the image sets 0.0.0.0"),
    (
        "node.compat",
        "minio: take MinIO's variables and defaults, and answer some calls of mc admin",
    ),
    (
        "cluster.id",
        "the cluster's id, held against the key file, so that a file of another cluster is noticed",
    ),
    ("cluster.key_file", "file with the cluster's id and key, readable by its owner alone"),
    (
        "cluster.marker_dir",
        "where this node records how far its metadata has come and where its disks \
         are mounted, so that a wiped or missing disk is noticed: not on the data's disk [in a \
         cluster the key file's directory, else ~/.local/state/ferrozone]",
    ),
    (
        "cluster.credentials_file",
        "file with the root user's credentials, readable by its owner alone",
    ),
    ("s3.address", "where S3 is served; port 0 takes a free one"),
    ("s3.region", "region of this service in answers and scopes"),
    ("s3.strict_region", "refuse signatures for another region"),
    (
        "s3.sigv2_presign",
        "accept presigned URLs of Signature Version 2 (old aws cli and boto3 make them)",
    ),
    (
        "s3.sigv2_header",
        "accept Signature Version 2 in the Authorization header too (git-annex, NAS boxes); \
         needs s3.sigv2_presign",
    ),
    (
        "s3.new_buckets_open",
        "buckets created over S3 have ACLs and no block of public access, as on AWS before April \
         2023; older programs expect this",
    ),
    (
        "s3.cors_origins",
        "origins whose pages may use buckets that have no CORS rules; each may have one *",
    ),
    (
        "s3.single_replica_classes",
        "storage classes whose objects have one replica; those of others have as many as the \
         bucket says. The same on gateways and meta nodes, for lifecycle rules",
    ),
    (
        "s3.customer_keys_without_tls",
        "accept encryption keys of clients (SSE-C) without TLS from other hosts too; AWS refuses \
         them, because others could read them on their way",
    ),
    ("s3.domains", "domains under which <bucket>.<domain> names a bucket (virtual-host style)"),
    (
        "s3.website_domains",
        "domains under which <bucket>.<domain> shows a bucket as a website; the S3 API is not \
         served there",
    ),
    (
        "s3.connections_max",
        "connections served at once, of which one user may have about two thirds; never more \
         than half of the files the process may open",
    ),
    (
        "s3.trusted_proxies",
        "addresses or networks (10.0.0.0/8) of reverse proxies: connections are \
         limited until they carry a signed request, but not from these; their X-Forwarded-Proto \
         and X-Forwarded-For are believed",
    ),
    (
        "s3.body_memory",
        "memory for the blocks of long uploads, in which accounts take turns; default: 32MiB for \
         each data disk, at least 80MiB and four blocks, but at most an eighth of the memory. \
         Short uploads may take half as much besides, and so may downloads, and XML bodies and \
         listings. Read-ahead may take the same amount again",
    ),
    (
        "s3.block_size",
        "the length of new blocks, from 1MiB to 256MiB; above the default, s3.body_memory must be \
         four times as much",
    ),
    ("s3.shutdown_deadline", "requests still running are cut off so long after a signal"),
    ("s3.certificate", "PEM file with the certificate chain of the S3 port: then it speaks HTTPS"),
    ("s3.key", "PEM file with its private key"),
    (
        "s3.access_log",
        "directory for the operators' log of requests: a line of JSON for each, files for each day",
    ),
    ("s3.access_log_days", "files of the operators' log are kept for so many days"),
    (
        "s3.access_log_size",
        "maximum size of all these files together: the oldest are deleted first",
    ),
    (
        "s3.bucket_log_interval",
        "how often each gateway writes the access logs of buckets whose owners have turned them \
         on (PutBucketLogging)",
    ),
    ("s3.witness", "answers name the commit index a checker needs: for tests"),
    (
        "vault.address",
        "URL of HashiCorp Vault or OpenBao: then its transit engine has the named encryption \
         keys (SSE-KMS)",
    ),
    (
        "vault.token_file",
        "file with the token for it; it is read anew for each use, so an agent can renew it",
    ),
    (
        "vault.ca",
        "PEM file with the authorities that may sign its certificate [default: those of the \
         machine]",
    ),
    ("vault.engine", "path of the transit engine"),
    (
        "admin.address",
        "where health, metrics and the admin API are served; port 0 takes a free one",
    ),
    (
        "admin.certificate",
        "PEM file with the certificate chain of the operators' port: then it speaks HTTPS",
    ),
    ("admin.key", "PEM file with its private key"),
    ("admin.disk_full_percent", "the status warns of a disk that is fuller than this"),
    (
        "admin.metrics_token",
        "bearer token that /metrics then requires; it also turns on the metrics by bucket",
    ),
    (
        "admin.metrics_token_file",
        "file with that token, in place of admin.metrics_token; it is read at the start",
    ),
    (
        "admin.public_bucket_metrics",
        "serve the metrics by bucket without a token, which shows the names of buckets",
    ),
    (
        "console.address",
        "where the web console is served, in a cluster only if this is set; port 0 takes a free \
         one",
    ),
    (
        "console.certificate",
        "PEM file with the certificate chain of the console's port: then it speaks HTTPS",
    ),
    ("console.key", "PEM file with its private key"),
    (
        "console.url",
        "URL to which a browser that opens the S3 port is led [default: the console's port under \
         the name by which the browser found S3]",
    ),
    (
        "console.s3_url",
        "URL of S3 in links that the console makes to share objects [default: the S3 port under \
         the name by which the browser found the console]",
    ),
    (
        "console.oidc_issuer",
        "URL of an OpenID Connect issuer through which people sign in to the console",
    ),
    ("console.oidc_client_id", "the console's client id at that issuer"),
    ("console.oidc_client_secret_file", "file with the client's secret, if it has one"),
    ("console.oidc_redirect_url", "URL of the console's page, as it is registered at the issuer"),
    (
        "console.oidc_roles",
        "ARNs of roles; a person gets the first one whose trust policy allows it",
    ),
    ("console.oidc_scopes", "scopes that the console asks for besides openid"),
    (
        "console.oidc_session_duration",
        "how long such a session lasts; each of the roles must allow it",
    ),
    (
        "internal.transport",
        "how roles of one process reach each other: in-process or http; a cluster always uses http",
    ),
    ("internal.address", "where OM, SCM and datanode answer one another when transport is http"),
    (
        "internal.advertise",
        "host:port under which other nodes reach internal.address, if not by that address itself",
    ),
    ("internal.tls", "TLS between the nodes of the cluster"),
    ("internal.certificate", "PEM file with this node's certificate chain"),
    ("internal.key", "PEM file with its private key"),
    ("internal.ca", "PEM file with the authority that signed all nodes' certificates"),
    ("meta.name", "[[meta]]: node.name of a node with OM and SCM when this file was made"),
    (
        "meta.raft_id",
        "[[meta]]: its number in the Raft groups of OM and SCM, never used again for another",
    ),
    ("meta.address", "[[meta]]: host:port of its internal listener"),
    ("meta.incarnation", "[[meta]]: UUID of its first life, such as `uuidgen` prints"),
    ("om.raft_id", "this node's number in OM's Raft group [default: that of its [[meta]] entry]"),
    ("om.join", "this node waits to be added to OM's running group"),
    ("om.incarnation", "with om.join: UUID of this replica's life, such as `uuidgen` prints"),
    (
        "om.replication",
        "replicas of keys of class STANDARD, one or three, until an operator sets the cluster's \
         default; the same on all nodes",
    ),
    ("om.cache", "memory for OM's state"),
    (
        "om.delete_grace",
        "how long freed blocks are kept for readers that still hold their list; 1h becomes 32 \
         min while a datanode is more than 90% full",
    ),
    (
        "om.open_key_expire_after",
        "loaned blocks of unfinished writes are reclaimed after this (Ozone's name)",
    ),
    ("om.open_key_scan_interval", "how often unfinished writes are looked through"),
    ("om.deletion_interval", "how often freed blocks are handed to SCM"),
    (
        "om.journal_changes_max",
        "maximum number of changes that wait in the journal of one bucket; beyond it the oldest \
         are dropped",
    ),
    (
        "om.lifecycle_day",
        "length of a day in lifecycle rules: shorter only for tests, because objects are then \
         deleted that much earlier",
    ),
    (
        "om.lifecycle_day_in_cluster",
        "allow a shorter om.lifecycle_day in a cluster of several hosts too",
    ),
    (
        "om.new_bucket_snapshots",
        "schedule of snapshots for every new bucket, as INTERVAL:KEEP; 1d:7 is daily for a week",
    ),
    ("om.log_segment", "size up to which segments of the Raft logs of OM and SCM grow"),
    (
        "om.state_scrub_interval",
        "how often each replica of OM and SCM checks its state file and log on the disk; the same on all \
         nodes",
    ),
    ("scm.raft_id", "this node's number in SCM's Raft group [default: that of its [[meta]] entry]"),
    ("scm.join", "this node waits to be added to SCM's running group"),
    ("scm.incarnation", "with scm.join: UUID of this replica's life, such as `uuidgen` prints"),
    ("scm.container_size", "a container is closed at this size: 2GiB to 16GiB; smaller for tests"),
    ("scm.open_containers", "minimum number of open containers; load opens more"),
    ("scm.stale_after", "a datanode silent for so long is stale"),
    ("scm.dead_after", "a datanode silent for so long is dead: its replicas no longer count"),
    (
        "scm.repair_delay",
        "a dead datanode's containers are copied after this; at once if one replica is left",
    ),
    (
        "scm.coding_delay",
        "a closed container keeps its replicas this long before it is erasure-coded, unless space is \
         short",
    ),
    (
        "scm.repair_bandwidth",
        "bytes a second for the copies of each disk, and again for its repairs of blocks; 0B sets no \
         limit",
    ),
    ("scm.copies_max", "copies of containers that each disk sends or receives at once"),
    ("datanode.reserve", "free space left on each disk"),
    ("datanode.growth_step", "container files grow by this"),
    ("datanode.heartbeat_interval", "how often the datanode reports to SCM"),
    ("datanode.scrub_period", "the time within which every block of a disk is read and checked"),
    (
        "backup.dir",
        "directory for scheduled backups of the metadata, best on another disk; without it none \
         are made. Only nodes with metadata use it",
    ),
    ("backup.interval", "time between two scheduled backups"),
    ("backup.keep", "how many scheduled backups of this node are kept"),
    (
        "oidc_issuers.url",
        "[[oidc_issuers]]: URL of an OpenID Connect issuer that may be internal or use http",
    ),
    (
        "oidc_issuers.ca",
        "[[oidc_issuers]]: PEM file with the authorities that may sign its certificate",
    ),
    (
        "oidc_issuers.keys_file",
        "[[oidc_issuers]]: file with its JSON Web Key Set; then it is never called",
    ),
    (
        "oidc_issuers.all_accounts",
        "[[oidc_issuers]]: the entry counts for all accounts, not only for the first",
    ),
];

/// Refuses keys that are not in [`KEYS`], and names the nearest one.
pub(super) fn check_keys(prefix: &str, table: &toml::Table) -> anyhow::Result<()> {
    for (name, value) in table {
        let path = if prefix.is_empty() { name.clone() } else { format!("{prefix}.{name}") };
        let inside = format!("{path}.");
        let is_section = KEYS.iter().any(|(key, _)| key.starts_with(&inside));

        match value {
            toml::Value::Table(table) if is_section => check_keys(&path, table)?,
            toml::Value::Array(items) if is_section => {
                for item in items.iter().filter_map(toml::Value::as_table) {
                    check_keys(&path, item)?;
                }
            }
            _ if KEYS.iter().any(|(key, _)| *key == path) => {}
            _ => bail!("unknown key `{path}`; did you mean `{}`?", nearest(&path)),
        }
    }
    Ok(())
}

pub(super) fn nearest(path: &str) -> &'static str {
    let distance =
        |key: &str| (strsim::damerau_levenshtein(key, path) * 100) / key.len().max(path.len());
    KEYS.iter().map(|(key, _)| *key).min_by_key(|key| distance(key)).expect("there are keys")
}
