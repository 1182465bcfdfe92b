//! How the admin API reaches the gateways.

use std::sync::Arc;

use rpc::service::GatewayService;
use wire::host::HostPort;

/// Makes a client of the gateway at an address.
pub type GatewayConnector = Box<dyn Fn(HostPort) -> Arc<dyn GatewayService> + Send + Sync>;

/// How gateways are reached.
pub enum Gateways {
    /// There is only this process, so nothing else has a gateway.
    Own(Arc<dyn GatewayService>),
    /// By the addresses that OM knows.
    Remote(GatewayConnector),
}
