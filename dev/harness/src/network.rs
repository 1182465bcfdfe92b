//! Finds free addresses on loopback, and reads the public pages of a node's admin port.

use std::net::TcpListener;
use std::sync::atomic::{AtomicU8, Ordering};

use anyhow::{Result, bail, ensure};
use http_client::{Client, Config};

/// Maximum size of a response in bytes.
const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// Maximum number of attempts to find free ports. On a busy machine, ports in a row are often
/// taken.
const ATTEMPTS_MAX: usize = 1000;
/// The first port to try.
const PORT_FIRST: u16 = 20_000;

/// Finds free ports and gives each out once. It listens on them until all are found.
#[derive(Default)]
pub(crate) struct PortAllocator {
    held: Vec<TcpListener>,
}

impl PortAllocator {
    /// Returns the first of three free ports in a row. They are below the range that outgoing
    /// connections use, so that a node that was down finds its port free when it returns.
    pub(crate) fn three(&mut self) -> Result<u16> {
        // Clusters that run at the same time start their search at different ports.
        let mut port = PORT_FIRST + (std::process::id() % 1000) as u16 * 8;
        for _ in 0..ATTEMPTS_MAX {
            let listeners: Vec<TcpListener> = (port..port + 3)
                .filter_map(|port| TcpListener::bind(("127.0.0.1", port)).ok())
                .collect();
            if listeners.len() == 3 {
                self.held.extend(listeners);
                return Ok(port);
            }
            port += 4;
        }
        bail!("no three free ports in a row")
    }
}

/// Returns loopback addresses whose ports 9000 to 9002 are free. All addresses of 127/8 are
/// loopback.
pub fn free_hosts(count: usize) -> Vec<String> {
    // Several test programs, and several tests of one program, run at the same time.
    static NEXT: AtomicU8 = AtomicU8::new(1);
    let id = std::process::id();
    let next_host = || {
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        assert!(number < 250, "no free loopback addresses");
        format!("127.{}.{}.{number}", 1 + id % 199, 1 + (id / 199) % 250)
    };

    std::iter::repeat_with(next_host)
        .filter(|host| (9000..9003).all(|port| TcpListener::bind((host.as_str(), port)).is_ok()))
        .take(count)
        .collect()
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
