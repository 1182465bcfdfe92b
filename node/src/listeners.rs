//! The ports of a node and their certificates.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;
use client::http::tls::{ClusterCertificates, Tls, TlsFiles};
use futures_util::future::join_all;
use gateway::ConsoleLocation;
use platform::net::Listener;
use platform::worker::Workers;
use x509_parser::parse_x509_certificate;

use crate::config::{Config, MINIO_ADMIN_PORT, Role};
use crate::endpoints::Endpoints;
use crate::error::SetupError;

/// The port of a single server's console, if it is free.
const CONSOLE_PORT: u16 = 9003;

/// The certificates of the ports that use TLS.
#[derive(Debug, Clone)]
pub struct Certificates {
    pub(crate) s3: Option<Arc<Tls>>,
    pub(crate) admin: Option<Arc<Tls>>,
    pub(crate) console: Option<Arc<Tls>>,
    pub(crate) internal: Option<Arc<Tls>>,
}

impl Certificates {
    pub(crate) fn open(config: &Config) -> anyhow::Result<Self> {
        let Config { s3, admin, console, .. } = config;
        let own = config.joined.as_ref().map(|node| Tls::of_cluster(&node.certificates(), false));
        let own = own.transpose()?;
        Ok(Self {
            s3: open_tls(&s3.certificate, &s3.key, None)?,
            admin: open_tls(&admin.certificate, &admin.key, None)?.or(own.clone()),
            console: open_tls(&console.certificate, &console.key, None)?.or(own),
            internal: Self::internal_of(config)?,
        })
    }

    /// Opens only the certificates for other nodes.
    pub(crate) fn internal_of(config: &Config) -> anyhow::Result<Option<Arc<Tls>>> {
        if let Some(node) = &config.joined {
            return node.internal_tls().map(Some);
        }
        let internal = &config.internal;
        match internal.tls {
            true => open_tls(&internal.certificate, &internal.key, internal.ca.clone()),
            false => Ok(None),
        }
    }

    /// Replaces the certificates that the cluster has made.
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
            ("internal-certificate", &self.internal),
        ] {
            if let Some(tls) = tls {
                tls.watch(workers, name);
            }
        }
    }

    /// Returns when the first certificate in use on each port expires, in seconds since 1970.
    pub(crate) fn expiries(&self) -> Vec<(&'static str, i64)> {
        let first_expiry = |tls: &Tls| {
            let certificates = tls.certificates();
            let parsed = certificates.iter().filter_map(|der| parse_x509_certificate(der).ok());
            parsed.map(|(_, certificate)| certificate.validity().not_after.timestamp()).min()
        };
        let Self { s3, admin, console, internal } = self;
        [("s3", s3), ("admin", admin), ("console", console), ("internal", internal)]
            .into_iter()
            .filter_map(|(port, tls)| Some((port, first_expiry(tls.as_ref()?)?)))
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
    authority: Option<PathBuf>,
) -> anyhow::Result<Option<Arc<Tls>>> {
    let (Some(certificate), Some(key)) = (certificate.clone(), key.clone()) else {
        return Ok(None);
    };
    let tls = Tls::open(TlsFiles { certificate, key, authority }).context(SetupError)?;
    Ok(Some(tls))
}

/// The ports for users and operators. The port for other nodes belongs to `roles`.
pub(crate) struct Listeners {
    pub(crate) s3: Option<Listener>,
    pub(crate) admin: Listener,
    pub(crate) console: Option<Listener>,
}

impl Listeners {
    pub(crate) async fn bind(config: &Config) -> anyhow::Result<Self> {
        let s3 = match config.has_role(Role::Gateway) {
            true => Some(bind_for_users(config, "s3.address", config.s3.address).await?),
            false => None,
        };
        let console = bind_console(config).await?;

        // MinIO has no such port, so its setups have not kept one free.
        let address = config.admin.address;
        let admin = match config.is_minio() && address.port() == MINIO_ADMIN_PORT {
            true => bind_or_any("admin.address", address).await?,
            false => bind("admin.address", address).await?,
        };
        Ok(Self { s3, admin, console })
    }

    /// Returns where browsers find the console, if there is one.
    pub(crate) fn console_location(
        &self,
        config: &Config,
        certificates: &Certificates,
    ) -> anyhow::Result<Option<ConsoleLocation>> {
        let scheme = scheme(&certificates.console);
        let address = self.console.as_ref().map(Listener::local_addr).transpose()?;
        let port = address.map(|address| ConsoleLocation::Port { scheme, address });
        Ok(config.console.url.clone().map(ConsoleLocation::Url).or(port))
    }

    pub(crate) fn endpoints(
        &self,
        config: &Config,
        certificates: &Certificates,
    ) -> anyhow::Result<Endpoints> {
        // These are for programs on this machine.
        let url = |listener: &Listener, tls: &Option<Arc<Tls>>| {
            let address = listener.local_addr()?;
            let has_loopback = address.ip().is_loopback() || address.ip().is_unspecified();
            let tls = tls.clone().filter(|tls| !(has_loopback && tls.is_optional_on_loopback()));
            anyhow::Ok(format!("{}://{address}", scheme(&tls)))
        };
        let s3 = self.s3.as_ref().map(|listener| url(listener, &certificates.s3));
        let console = self.console.as_ref().map(|listener| url(listener, &certificates.console));

        let joined = config.joined.as_ref().filter(|_| config.admin.certificate.is_none());
        Ok(Endpoints {
            s3: s3.transpose()?.unwrap_or_default(),
            admin: url(&self.admin, &certificates.admin)?,
            console: console.transpose()?,
            region: config.s3.region.clone(),
            fingerprint: joined.map(|node| node.fingerprint()).transpose()?,
            credentials_file: Some(std::path::absolute(config.credentials_file())?),
            s3_certificate: config.s3.certificate.as_ref().map(std::path::absolute).transpose()?,
            admin_certificate: config
                .admin
                .certificate
                .as_ref()
                .map(std::path::absolute)
                .transpose()?,
        })
    }
}

pub(crate) fn scheme(tls: &Option<Arc<Tls>>) -> &'static str {
    if tls.is_some() { "https" } else { "http" }
}

pub(crate) async fn bind(key: &str, address: SocketAddr) -> anyhow::Result<Listener> {
    explain(Listener::bind(address).await, key, address)
}

/// Opens the port of S3 or of the console. For MinIO, "all interfaces" includes IPv6.
async fn bind_for_users(
    config: &Config,
    key: &str,
    address: SocketAddr,
) -> anyhow::Result<Listener> {
    match config.is_minio() {
        true => explain(Listener::bind_dual_stack(address).await, key, address),
        false => bind(key, address).await,
    }
}

fn explain(
    bound: io::Result<Listener>,
    key: &str,
    address: SocketAddr,
) -> anyhow::Result<Listener> {
    bound
        .with_context(|| format!("listen on {address} ({key}); is another server running there?"))
        .context(SetupError)
}

/// Opens the console's port. None if this process has no gateway, or is a cluster's and has no
/// `console.address`.
async fn bind_console(config: &Config) -> anyhow::Result<Option<Listener>> {
    const KEY: &str = "console.address";
    if !config.has_role(Role::Gateway) {
        return Ok(None);
    }
    match config.console.address {
        Some(address) => bind_for_users(config, KEY, address).await.map(Some),
        None if config.is_cluster() => Ok(None),
        None => {
            let like_s3 = config.is_minio().then(|| config.s3.address.ip());
            let ip = like_s3.or(config.node.listen).unwrap_or(Ipv4Addr::LOCALHOST.into());
            let is_taken = config.admin.address.port() == CONSOLE_PORT;
            let address = SocketAddr::new(ip, if is_taken { 0 } else { CONSOLE_PORT });
            match bind_for_users(config, KEY, address).await {
                Ok(listener) => Ok(Some(listener)),
                Err(_) => bind_for_users(config, KEY, SocketAddr::new(ip, 0)).await.map(Some),
            }
        }
    }
}

/// Binds a port that nobody has asked for. If it is taken, the server starts on a free one.
async fn bind_or_any(key: &str, address: SocketAddr) -> anyhow::Result<Listener> {
    match Listener::bind(address).await {
        Ok(listener) => Ok(listener),
        Err(_) => bind(key, SocketAddr::new(address.ip(), 0)).await,
    }
}
