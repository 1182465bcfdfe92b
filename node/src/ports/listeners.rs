//! Opens the ports for users and operators.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use gateway::ConsoleLocation;
use platform::net::Listener;
use rpc::http::tls::Tls;

use crate::cluster::network::{bind, explain_bind};
use crate::config::{Config, MINIO_ADMIN_PORT, Role};
use crate::identity::NodeIdentity;
use crate::identity::endpoints::Endpoints;
use crate::identity::tls::Certificates;

/// The port of a single server's console, if it is free.
const CONSOLE_PORT: u16 = 9003;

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
        node: &NodeIdentity,
    ) -> anyhow::Result<Endpoints> {
        // These URLs are for clients on this machine.
        let url = |listener: &Listener, tls: &Option<Arc<Tls>>| {
            let address = listener.local_addr()?;
            let has_loopback = address.ip().is_loopback() || address.ip().is_unspecified();
            let tls = tls.clone().filter(|tls| !(has_loopback && tls.is_optional_on_loopback()));
            anyhow::Ok(format!("{}://{address}", scheme(&tls)))
        };
        let s3 = self.s3.as_ref().map(|listener| url(listener, &certificates.s3));
        let console = self.console.as_ref().map(|listener| url(listener, &certificates.console));

        Ok(Endpoints {
            s3: s3.transpose()?.unwrap_or_default(),
            admin: url(&self.admin, &certificates.admin)?,
            console: console.transpose()?,
            region: config.s3.region.clone(),
            fingerprint: node.fingerprint().filter(|_| config.admin.certificate.is_none()),
            credentials_file: config
                .cluster
                .credentials_file
                .as_ref()
                .map(std::path::absolute)
                .transpose()?,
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

/// Opens the port of S3 or of the console. For MinIO, "all interfaces" includes IPv6.
async fn bind_for_users(
    config: &Config,
    key: &str,
    address: SocketAddr,
) -> anyhow::Result<Listener> {
    match config.is_minio() {
        true => explain_bind(Listener::bind_dual_stack(address).await, key, address),
        false => bind(key, address).await,
    }
}

/// Opens the console's port. None if this process has no gateway.
async fn bind_console(config: &Config) -> anyhow::Result<Option<Listener>> {
    const KEY: &str = "console.address";
    if !config.has_role(Role::Gateway) {
        return Ok(None);
    }
    match config.console.address {
        Some(address) => bind_for_users(config, KEY, address).await.map(Some),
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

/// Binds a default port, or any free port if that one is in use.
async fn bind_or_any(key: &str, address: SocketAddr) -> anyhow::Result<Listener> {
    match Listener::bind(address).await {
        Ok(listener) => Ok(listener),
        Err(_) => bind(key, SocketAddr::new(address.ip(), 0)).await,
    }
}
