//! Serves S3 to clients in this process, which need no port: replication, which reads its source
//! like any client, provisioning, and the import of a MinIO volume.

use std::io;
use std::sync::{Arc, Weak};

use axum::body::Body;
use axum::extract::Request;
use http_client::Dial;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::DuplexStream;

use crate::access::gateway::Gateway;
use crate::access::request::ConnectionInfo;
use crate::service;
use crate::service::layers::HttpService;

/// Opens connections in memory. Their requests are authenticated like all others.
#[derive(Debug)]
struct InProcessDial(Weak<Gateway>);

impl Gateway {
    /// Returns a connector for an S3 client in this process. It works before [`Gateway::serve`] is
    /// called, and no rate limit applies to it.
    pub fn in_process_dial(self: &Arc<Self>) -> Arc<dyn Dial> {
        Arc::new(InProcessDial(Arc::downgrade(self)))
    }
}

impl Dial for InProcessDial {
    fn dial(&self) -> io::Result<DuplexStream> {
        let gateway: Arc<Gateway> = self.0.upgrade().ok_or(io::ErrorKind::ConnectionRefused)?;
        let (client, server) = tokio::io::duplex(gateway.config.connection_buffer_bytes);

        // Many policies deny requests without TLS. This one does not leave the process.
        let info =
            ConnectionInfo { is_secure: true, is_replication: true, ..ConnectionInfo::default() };
        let service = service::new(gateway, info);
        let service = service_fn(move |request: Request<hyper::body::Incoming>| {
            service.handle(request.map(Body::new))
        });
        platform::task::spawn(
            http1::Builder::new().serve_connection(TokioIo::new(server), service),
        );
        Ok(client)
    }
}
