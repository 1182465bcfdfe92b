//! Tells the service manager how far the server is, as `sd_notify` does: one datagram to the socket
//! in `NOTIFY_SOCKET`.

use std::os::unix::net::UnixDatagram;

use crate::system::socket_address;

/// The server serves requests.
pub const READY: &str = "READY=1";
/// The server finishes open requests and ends.
pub const STOPPING: &str = "STOPPING=1";

/// Sends a state to the service manager, if there is one.
pub fn notify(state: &str) {
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET") else { return };
    let sent = socket_address(&socket)
        .and_then(|address| UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address));
    if let Err(error) = sent {
        tracing::warn!(%error, state, "could not notify the service manager");
    }
}
