//! A node with all roles in this process, for the parsers that are part of the gateway's handlers.
//!
//! Inputs reach them over loopback as a stranger's would, and go on to OM if they are accepted.
//! That is slower than a direct call, and a failure may depend on earlier inputs.
//!
//! Property: no request is answered with 500 Internal Server Error.

use anyhow::{Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_client::{Body, Client};
use md5::{Digest, Md5};
use node::Node;
use node::config::{Compat, Config};
use node::files::write_json;
use node::identity::{ClusterIdentity, Credentials, NodeIdentity};
use platform::machine::Machine;
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};
use uuid::Uuid;
use wire::ids::ClusterId;

use crate::signature::{self, ACCESS_KEY, SECRET};

const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// Stack size of the runtime's threads. Unoptimised and instrumented code has large frames.
const STACK_BYTES: usize = 16 << 20;

/// A running node with the buckets `settings`, `objects` and `locked`, and a client of it.
pub(crate) struct Server {
    node: Option<Node>,
    client: Client,
    runtime: Runtime,
    _directory: TempDir,
}

impl Server {
    pub(crate) fn start() -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let mut config = Config { data_dir: directory.path().join("data"), ..Config::default() };
        config.s3.address = "127.0.0.1:0".parse()?;
        config.admin.address = config.s3.address;
        config.console.address = Some(config.s3.address);
        config.node.compat = Compat::Minio;
        config.s3.new_buckets_open = true;
        config.om.log_segment.0 = 4 << 20;
        config.datanode.reserve.0 = 16 << 20;
        config.datanode.growth_step.0 = 4 << 20;

        let root = Credentials { access_key: ACCESS_KEY.into(), secret_key: SECRET.into() };
        config.cluster.credentials_file = Some(directory.path().join("credentials.json"));
        write_json(&config.credentials_file(), &root)?;

        // The seeds name the root's canonical id, which is the cluster's id twice.
        let mut cluster = ClusterIdentity::random();
        cluster.id = ClusterId(Uuid::max());
        config.cluster.key_file = Some(directory.path().join("cluster.json"));
        write_json(&config.cluster_file(), &cluster)?;

        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .thread_stack_size(STACK_BYTES)
            .enable_all()
            .build()?;
        let mut node =
            runtime.block_on(Node::start(config, NodeIdentity::default(), Machine::REAL))?;
        runtime.block_on(node.ready())?;
        let client = Client::new(node.endpoints().s3.parse()?, http_client::Config::default());
        let server = Self { node: Some(node), client, runtime, _directory: directory };

        server.send_signed("PUT /locked", &["x-amz-bucket-object-lock-enabled:true"], b"")?;
        for request in ["PUT /settings", "PUT /objects", "PUT /locked/key"] {
            server.call(request, b"")?;
        }
        Ok(server)
    }

    /// Sends a signed request such as `GET /settings?cors`. Returns the body of a success.
    pub(crate) fn call(&self, request: &str, body: &[u8]) -> Result<Bytes> {
        let response = self.send_signed(request, &[], body)?;
        ensure!(response.status().is_success(), "{request}: {:?}", response.body());
        Ok(response.into_body())
    }

    /// Sends a signed request with more headers, and returns any response.
    pub(crate) fn send_signed(
        &self,
        request: &str,
        headers: &[&str],
        body: &[u8],
    ) -> Result<Response<Bytes>> {
        let length = format!("content-length:{}", body.len());
        let digest = format!("content-md5:{}", BASE64_STANDARD.encode(Md5::digest(body)));
        let headers =
            [headers, &[&length, &digest, "x-amz-content-sha256:UNSIGNED-PAYLOAD"]].concat();
        self.send_to("s3", request, &headers, body)
    }

    /// Signs a request for a service, and sends it. The headers must describe the body.
    pub(crate) fn send_to(
        &self,
        service: &'static str,
        request: &str,
        headers: &[&str],
        body: &[u8],
    ) -> Result<Response<Bytes>> {
        let now_ms = wire::clock::now_ms();
        let now = jiff::Timestamp::from_millisecond(now_ms.try_into()?)?.strftime("%Y%m%dT%H%M%SZ");
        let head = signature::head_v4(request, &now.to_string(), headers);
        let head = head.replace("/s3/aws4_request", &format!("/{service}/aws4_request"));
        let (head, _) = signature::sign_for(service, head.as_bytes(), now_ms)?;
        self.send(Request::from_parts(head, http_client::full(body.to_vec())))
    }

    pub(crate) fn send(&self, request: Request<Body>) -> Result<Response<Bytes>> {
        self.runtime.block_on(async {
            let response = self.client.send(request).await?;
            let head = response.head.clone();
            let body = response.collect(RESPONSE_BYTES_MAX).await?;

            assert_ne!(head.status, StatusCode::INTERNAL_SERVER_ERROR, "{body:?}");
            Ok(Response::from_parts(head, body))
        })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Some(node) = self.node.take() {
            // The node must stop before its directory is deleted. How it ends does not matter.
            let _ = self.runtime.block_on(node.shutdown());
        }
    }
}
