//! Finds free addresses on loopback, and reads the public pages of a node's admin port.

use std::net::TcpListener;
use std::sync::atomic::{AtomicU8, Ordering};

use anyhow::{Result, ensure};
use http_client::{Client, Config};

/// Maximum size of a response in bytes.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// Returns a loopback address whose ports 9000 to 9003 are free. All addresses of 127/8 are
/// loopback.
pub(crate) fn free_host() -> String {
    // Several test programs, and several tests of one program, run at the same time.
    static NEXT: AtomicU8 = AtomicU8::new(1);
    let id = std::process::id();
    loop {
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        assert!(number < 250, "no free loopback addresses");
        let host = format!("127.{}.{}.{number}", 1 + id % 199, 1 + (id / 199) % 250);
        if (9000..=9003).all(|port| TcpListener::bind((host.as_str(), port)).is_ok()) {
            return host;
        }
    }
}

/// Returns whether the node with this admin address reports that it is ready.
pub(crate) fn is_ready(address: &str) -> bool {
    get(address, "/healthz/ready").is_ok()
}

/// Returns the page at `http://address/path`. It blocks, so async code must not call it.
pub(crate) fn get(address: &str, path: &str) -> Result<String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let client = Client::new(format!("http://{address}").parse()?, Config::default());
        let response = client.send(http::Request::get(path).body(http_client::full(""))?).await?;
        ensure!(response.head.status.is_success(), "{path}: {}", response.head.status);
        Ok(String::from_utf8(response.collect(RESPONSE_BYTES_MAX).await?.into())?)
    })
}
