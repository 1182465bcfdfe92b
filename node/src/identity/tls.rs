//! The certificates of a node's ports: from the operator's files, or signed by the cluster's CA.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;
use futures_util::future::join_all;
use platform::worker::Workers;
use rpc::http::tls::{ClusterCertificates, Tls, TlsFiles};
use wire::storage::domain::PortCertificate;
use x509_parser::parse_x509_certificate;
use x509_parser::time::ASN1Time;

use super::record::NodeIdentity;
use crate::config::Config;
use crate::error::SetupError;

/// The certificates of the ports that use TLS.
#[derive(Debug, Clone)]
pub struct Certificates {
    pub(crate) s3: Option<Arc<Tls>>,
    pub(crate) admin: Option<Arc<Tls>>,
    pub(crate) console: Option<Arc<Tls>>,
    pub(crate) internal: Option<Arc<Tls>>,
}

impl Certificates {
    pub(crate) fn open(config: &Config, node: &NodeIdentity) -> anyhow::Result<Self> {
        let Config { s3, admin, console, .. } = config;
        let own = node.certificates().map(|own| Tls::of_cluster(&own, false)).transpose()?;
        Ok(Self {
            s3: open_tls(&s3.certificate, &s3.key)?,
            admin: open_tls(&admin.certificate, &admin.key)?.or(own.clone()),
            console: open_tls(&console.certificate, &console.key)?.or(own),
            internal: node.internal_tls()?,
        })
    }

    /// Replaces the certificates that the cluster's CA has signed.
    pub(crate) fn renew(&self, own: &ClusterCertificates) -> anyhow::Result<()> {
        let all = [&self.admin, &self.console, &self.internal];
        Ok(all.into_iter().flatten().try_for_each(|tls| tls.renew(own))?)
    }

    /// Starts the workers that read the certificates again when their files change.
    pub(crate) fn watch(&self, workers: &Workers) {
        for (name, tls) in [
            ("s3-certificate", &self.s3),
            ("admin-certificate", &self.admin),
            ("console-certificate", &self.console),
        ] {
            if let Some(tls) = tls {
                tls.watch(workers, name);
            }
        }
    }

    /// Returns, for each port with TLS, the period in which all its certificates are valid.
    pub(crate) fn validity(&self) -> Vec<PortCertificate> {
        let of_port = |port: &str, tls: &Tls| {
            let certificates = tls.certificates();
            let parsed = certificates.iter().filter_map(|der| parse_x509_certificate(der).ok());
            let periods = Vec::from_iter(parsed.map(|(_, it)| it.validity().clone()));
            let ms = |time: ASN1Time| u64::try_from(time.timestamp()).unwrap_or(0) * 1000;
            Some(PortCertificate {
                port: port.to_owned(),
                not_before_ms: periods.iter().map(|it| ms(it.not_before)).max()?,
                not_after_ms: periods.iter().map(|it| ms(it.not_after)).min()?,
            })
        };
        let Self { s3, admin, console, internal } = self;
        [("s3", s3), ("admin", admin), ("console", console), ("internal", internal)]
            .into_iter()
            .filter_map(|(port, tls)| of_port(port, tls.as_ref()?))
            .collect()
    }

    /// Reads all certificates again now. If a new one is unusable, that is logged and the old one
    /// stays in use.
    pub async fn reload(&self) {
        let all = [&self.s3, &self.admin, &self.console, &self.internal];
        join_all(all.into_iter().flatten().cloned().map(Tls::force_reload)).await;
    }
}

fn open_tls(
    certificate: &Option<PathBuf>,
    key: &Option<PathBuf>,
) -> anyhow::Result<Option<Arc<Tls>>> {
    let (Some(certificate), Some(key)) = (certificate.clone(), key.clone()) else {
        return Ok(None);
    };
    let tls = Tls::open(TlsFiles { certificate, key }).context(SetupError)?;
    Ok(Some(tls))
}
