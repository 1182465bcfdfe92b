//! Lists all configuration keys, and rejects unknown ones.

use anyhow::bail;

use super::removed::reject_removed;

/// The keys that docs/reference/settings.md lists. A test compares them with `Config`.
pub(super) const KEYS: &[&str] = &[
    "data_dir",
    "disks",
    "metadata_dirs",
    "buckets",
    "log",
    "node.name",
    "node.roles",
    "node.rack",
    "node.listen",
    "node.compat",
    "node.minio_accept",
    "node.root_access",
    "cluster.key_file",
    "cluster.marker_dir",
    "cluster.credentials_file",
    "s3.address",
    "s3.region",
    "s3.strict_region",
    "s3.sigv2_presign",
    "s3.sigv2_header",
    "s3.new_buckets_open",
    "s3.cors_origins",
    "s3.single_replica_classes",
    "s3.customer_keys_without_tls",
    "s3.domains",
    "s3.website_domains",
    "s3.connections_max",
    "s3.trusted_proxies",
    "s3.body_memory",
    "s3.block_size",
    "s3.idle_timeout",
    "s3.header_timeout",
    "s3.shutdown_deadline",
    "s3.certificate",
    "s3.key",
    "s3.access_log",
    "s3.access_log_days",
    "s3.access_log_size",
    "s3.bucket_log_interval",
    "vault.address",
    "vault.token_file",
    "vault.ca",
    "vault.engine",
    "admin.address",
    "admin.certificate",
    "admin.key",
    "admin.disk_full_percent",
    "admin.metrics_token",
    "admin.metrics_token_file",
    "admin.public_bucket_metrics",
    "console.address",
    "console.certificate",
    "console.key",
    "console.url",
    "console.s3_url",
    "console.oidc_issuer",
    "console.oidc_client_id",
    "console.oidc_client_secret_file",
    "console.oidc_redirect_url",
    "console.oidc_roles",
    "console.oidc_scopes",
    "console.oidc_session_duration",
    "internal.address",
    "om.cache",
    "om.delete_grace",
    "om.open_key_expire_after",
    "om.stale_upload_expiry",
    "om.journal_changes_max",
    "om.new_bucket_snapshots",
    "om.log_segment",
    "om.state_scrub_interval",
    "scm.container_size",
    "scm.open_containers",
    "scm.stale_after",
    "scm.dead_after",
    "scm.repair_delay",
    "scm.coding_delay",
    "scm.initial_nodes",
    "scm.repair_bandwidth",
    "scm.copies_max",
    "datanode.reserve",
    "datanode.growth_step",
    "datanode.scrub_period",
    "backup.dir",
    "backup.interval",
    "backup.keep",
    "oidc_issuers.url",
    "oidc_issuers.ca",
    "oidc_issuers.keys_file",
    "oidc_issuers.all_accounts",
];

/// Keys that exist only for tests. The manual does not list them.
pub(super) const TEST_KEYS: &[&str] = &[
    // Responses report the commit index, which the linearizability checker needs.
    "s3.witness",
    // The length of a day in lifecycle rules.
    "om.lifecycle_day",
    // How often freed blocks are handed to SCM.
    "om.deletion_interval",
    // How often a datanode reports to SCM.
    "datanode.heartbeat_interval",
];

/// Rejects a key that does not exist, and suggests the nearest one.
pub(super) fn check_key(path: &str) -> anyhow::Result<()> {
    reject_removed(path)?;
    if !KEYS.contains(&path) && !TEST_KEYS.contains(&path) {
        bail!("unknown key `{path}`; did you mean `{}`?", nearest(path));
    }
    Ok(())
}

/// Checks all keys in a table whose own path is `prefix`.
pub(super) fn check_keys(prefix: &str, table: &toml::Table) -> anyhow::Result<()> {
    for (name, value) in table {
        let path = if prefix.is_empty() { name.clone() } else { format!("{prefix}.{name}") };
        let inside = format!("{path}.");
        let is_section = KEYS.iter().any(|key| key.starts_with(&inside));

        match value {
            toml::Value::Table(table) if is_section => check_keys(&path, table)?,
            toml::Value::Array(items) if is_section => {
                for item in items.iter().filter_map(toml::Value::as_table) {
                    check_keys(&path, item)?;
                }
            }
            _ => check_key(&path)?,
        }
    }
    Ok(())
}

fn nearest(path: &str) -> &'static str {
    let distance =
        |key: &str| (strsim::damerau_levenshtein(key, path) * 100) / key.len().max(path.len());
    KEYS.iter().copied().min_by_key(|key| distance(key)).expect("there are keys")
}
