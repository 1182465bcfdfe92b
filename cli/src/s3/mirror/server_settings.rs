//! Finds the restrictions that `mc admin config set` has stored on a volume, and that the drop-in mode
//! would lose. It obeys only variables, because MinIO's files can be deleted after the import.

use tokio::task::spawn_blocking;

use super::directories::MinioDirectories;
use super::report::MirrorReport;
use crate::connection::variables::variable;

/// The settings that have an effect as variables, each with MinIO's default.
const OBEYED: [(&str, &str); 3] = [
    ("MINIO_API_ROOT_ACCESS", "on"),
    ("MINIO_API_CORS_ALLOW_ORIGIN", "*"),
    ("MINIO_API_STALE_UPLOADS_EXPIRY", "24h"),
];
/// The settings that give another service the decisions on requests, or the users and policies.
const AUTHORIZERS: [&str; 3] =
    ["MINIO_POLICY_PLUGIN_URL", "MINIO_POLICY_OPA_URL", "MINIO_ETCD_ENDPOINTS"];

/// Reports each as a difference.
pub(super) async fn report_lost_restrictions(
    directories: &MinioDirectories,
    report: &MirrorReport,
) -> anyhow::Result<()> {
    let deployment = directories.store().clone();
    let stored = match spawn_blocking(move || deployment.settings()).await? {
        Ok(stored) => stored,
        Err(error) => return report.left("the settings of the server", error),
    };
    let value_of = |name: &str| stored.get(name).filter(|value| !value.is_empty());

    for (name, default) in OBEYED.into_iter().filter(|(name, _)| variable(name).is_none()) {
        if let Some(value) = value_of(name).filter(|value| *value != default) {
            let reason = format!("it was stored with `mc admin config`. Set {name}={value}");
            report.left(&format!("the setting {name}"), reason)?;
        }
    }
    for name in AUTHORIZERS.into_iter().filter(|name| value_of(name).is_some()) {
        let reason = "the rules that this service has would be lost";
        report.left(&format!("the setting {name}"), reason)?;
    }
    Ok(())
}
