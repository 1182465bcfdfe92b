//! The URLs of a running node. They are stored in its data directory, where CLI commands find them.

use std::path::{Path, PathBuf};

use anyhow::Context;
use serde::{Deserialize, Serialize};
use wire::cluster::join::Fingerprint;

use super::credentials::Credentials;
use crate::files::read_json;

/// Where a running server listens: `endpoints.json` in its data directory.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Endpoints {
    /// URL of the S3 API. Empty if the node has no gateway.
    pub s3: String,
    /// URL of the admin port.
    pub admin: String,
    /// URL of the web console, if it is served.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub console: Option<String>,
    /// The S3 region (`s3.region`).
    pub region: String,
    /// File with the root credentials, if `cluster.credentials_file` is set.
    #[serde(default)]
    pub credentials_file: Option<PathBuf>,
    /// The S3 port's certificate file. CLI commands pin this certificate, regardless of its host
    /// names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub s3_certificate: Option<PathBuf>,
    /// File with the certificate of the admin port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub admin_certificate: Option<PathBuf>,
    /// The cluster's fingerprint at the start, if the admin port has the cluster's own certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fingerprint: Option<Fingerprint>,
}

impl Endpoints {
    /// Returns the path of `endpoints.json` in a data directory.
    pub fn file(data_dir: &Path) -> PathBuf {
        data_dir.join("endpoints.json")
    }

    /// Returns the root credentials of the server in a data directory.
    pub fn credentials(data_dir: &Path) -> anyhow::Result<Credentials> {
        let endpoints: Option<Self> = read_json(&Self::file(data_dir))?;
        match endpoints.and_then(|endpoints| endpoints.credentials_file) {
            Some(file) => {
                read_json(&file)?.with_context(|| format!("{} no longer exists", file.display()))
            }
            None => Credentials::load(data_dir),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::write_json;

    #[test]
    fn credentials_are_found_where_the_server_has_them() {
        let dir = tempfile::tempdir().unwrap();
        let (data_dir, file) = (dir.path().join("data"), dir.path().join("credentials.json"));
        std::fs::create_dir(&data_dir).unwrap();
        let error = Endpoints::credentials(&data_dir).map(|_| ()).unwrap_err().to_string();
        assert!(error.contains("ferrozone server"), "{error}");

        let generated = Credentials::random();
        write_json(&file, &generated).unwrap();
        let mut endpoints = Endpoints {
            s3: "http://g1:9000".to_owned(),
            region: "r".to_owned(),
            credentials_file: Some(file.clone()),
            ..Endpoints::default()
        };
        write_json(&Endpoints::file(&data_dir), &endpoints).unwrap();
        assert!(Endpoints::credentials(&data_dir).unwrap() == generated, "elsewhere");

        std::fs::rename(&file, data_dir.join("credentials.json")).unwrap();
        endpoints.credentials_file = None;
        write_json(&Endpoints::file(&data_dir), &endpoints).unwrap();
        assert!(Endpoints::credentials(&data_dir).unwrap() == generated, "in the data directory");
    }
}
