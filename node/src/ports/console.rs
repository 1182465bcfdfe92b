//! Connects the web console and operators to the gateway of this process, and the console to its
//! admin API.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use futures_util::future::BoxFuture;
use gateway::{Gateway, TrustedProxies};
use platform::worker::{Progress, Spec, Worker};
use rpc::http::tls::TlsSession;
use rpc::service::{CallError, GatewayService, ScmService, call_scm};
use tower::ServiceExt;
use web_console::ConsoleSettings;
use wire::gateway::{ClusterSpace, GatewayReply, GatewayRequest};
use wire::scm::operator::{DatanodeInfo, ListDatanodes};
use wire::scm::{RawSpace, space_shares};
use wire::status::{Failure, Status};

use super::admin::{AdminApi, describe_origin};

/// Time between two measurements of the space on all disks.
const SPACE_INTERVAL: Duration = Duration::from_secs(60);

/// A weak reference to the local gateway, once it serves. The gateway must be dropped with its last
/// request.
#[derive(Default)]
pub(crate) struct LocalGateway(OnceLock<Weak<Gateway>>);

impl LocalGateway {
    /// Registers the gateway. Later calls have no effect.
    pub(crate) fn set(&self, gateway: &Arc<Gateway>) {
        let _ = self.0.set(Arc::downgrade(gateway));
    }

    pub(crate) fn get(&self) -> Option<Arc<Gateway>> {
        self.0.get().and_then(Weak::upgrade)
    }
}

/// Tells the gateway how much space the datanodes have, because it cannot ask SCM itself.
pub(crate) struct SpaceHistory(pub(crate) Arc<dyn ScmService>);

impl Worker for SpaceHistory {
    type Owner = LocalGateway;

    fn spec(&self, _: &LocalGateway) -> Spec {
        Spec { is_quiet: true, ..Spec::new("space-history", "samples", SPACE_INTERVAL) }
    }

    async fn run_once(&mut self, gateway: &Arc<LocalGateway>) -> Result<Progress, Failure> {
        let datanodes = call_scm(&*self.0, ListDatanodes {}).await?;
        if let Some(gateway) = gateway.get() {
            gateway.remember_space(space_of(&datanodes));
        }
        Ok(Progress::done(1))
    }
}

fn space_of(datanodes: &[DatanodeInfo]) -> ClusterSpace {
    let disks =
        datanodes.iter().flat_map(|datanode| &datanode.disks).filter(|disk| !disk.is_failed);
    let RawSpace { capacity_bytes, available_bytes } = space_shares(disks.collect()).sum();
    ClusterSpace { used_bytes: capacity_bytes.saturating_sub(available_bytes), capacity_bytes }
}

impl GatewayService for LocalGateway {
    fn handle(&self, request: GatewayRequest) -> BoxFuture<'_, Result<GatewayReply, CallError>> {
        Box::pin(async move {
            let absent = || Failure::new(Status::NotReady, "the gateway is starting or stopping");
            self.get().ok_or_else(absent)?.handle(request).await
        })
    }
}

pub(crate) fn router(
    settings: ConsoleSettings,
    gateway: Arc<LocalGateway>,
    api: AdminApi,
    proxies: TrustedProxies,
) -> Router {
    let make = |is_secure| {
        let (gateway, api, proxies) = (gateway.clone(), api.clone(), proxies.clone());
        let backend = Arc::new(LocalBackend { gateway, api, proxies, is_secure });
        web_console::router(backend, ConsoleSettings { is_secure, ..settings.clone() })
    };
    let plain = make(false);
    if !settings.is_secure {
        return plain;
    }

    // A port with a certificate from the cluster's CA also accepts plain HTTP from loopback.
    // Browsers treat the two as different sites, so they share no sessions.
    let secure = make(true);
    Router::new().fallback(move |request: Request| {
        let has_tls = request.extensions().get::<TlsSession>().is_some();
        if has_tls { secure } else { plain }.oneshot(request)
    })
}

struct LocalBackend {
    gateway: Arc<LocalGateway>,
    api: AdminApi,
    proxies: TrustedProxies,
    is_secure: bool,
}

impl web_console::Backend for LocalBackend {
    fn s3(&self, request: Request, peer: IpAddr) -> BoxFuture<'_, Response> {
        Box::pin(async move {
            match self.gateway.get() {
                Some(gateway) => {
                    gateway.handle_console_request(request, peer, self.is_secure).await
                }
                None => StatusCode::SERVICE_UNAVAILABLE.into_response(),
            }
        })
    }

    fn admin(&self, mut request: Request) -> BoxFuture<'_, Response> {
        Box::pin(async move {
            describe_origin(&mut request, &self.proxies, self.is_secure, true);
            self.api.clone().call(request).await
        })
    }
}
