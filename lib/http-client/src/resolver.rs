//! Looks up the addresses of host names.
//!
//! Only one task at a time looks up a name, and the result is remembered for a moment. Looking up a
//! dead host may block a thread for ten seconds, and otherwise every call would start another
//! look-up.

#![expect(clippy::disallowed_methods, reason = "only the real machine has a name server")]

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper_util::client::legacy::connect::dns::Name;
use parking_lot::Mutex;
use tokio::time::Instant;
use tower::Service;

/// How long the addresses of a name are used without asking again. Docker containers get new
/// addresses when they are recreated.
const ADDRESS_TTL: Duration = Duration::from_secs(2);
/// Maximum number of remembered names. This is more than a cluster has nodes.
const NAMES_MAX: usize = 4096;

/// Looks up names, with one task per name.
#[derive(Clone, Default)]
pub(crate) struct Resolver {
    names: Arc<Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<DnsLookup>>>>>,
}

/// The result of the last look-up of a name.
#[derive(Default)]
struct DnsLookup {
    at: Option<Instant>,
    /// Addresses without a port. They are kept if a later look-up fails, since the name server may
    /// just be down too.
    addresses: Vec<SocketAddr>,
    /// Why there are no addresses.
    failure: String,
}

impl DnsLookup {
    fn result(&self) -> io::Result<std::vec::IntoIter<SocketAddr>> {
        if self.addresses.is_empty() {
            return Err(io::Error::new(io::ErrorKind::NotFound, self.failure.clone()));
        }
        Ok(self.addresses.clone().into_iter())
    }
}

impl Resolver {
    fn entry(&self, name: &str) -> Arc<tokio::sync::Mutex<DnsLookup>> {
        let mut names = self.names.lock();
        if names.len() >= NAMES_MAX {
            names.clear();
        }
        names.entry(name.to_owned()).or_default().clone()
    }
}

impl Service<Name> for Resolver {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let entry = self.entry(name.as_str());
        Box::pin(async move {
            let mut lookup = entry.lock_owned().await;
            if lookup.at.is_some_and(|at| at.elapsed() < ADDRESS_TTL) {
                return lookup.result();
            }

            // This needs its own task, which holds the lock. If a caller gave up, another look-up
            // would start otherwise.
            let looked_up = platform::task::spawn(async move {
                match tokio::net::lookup_host((name.as_str(), 0)).await {
                    Ok(addresses) => lookup.addresses = addresses.collect(),
                    // A failure is remembered too. Otherwise the callers that wait would all ask
                    // again, one after the other.
                    Err(error) => lookup.failure = format!("{name} is not known: {error}"),
                }
                lookup.at = Some(Instant::now());
                lookup.result()
            });
            looked_up.await.map_err(io::Error::other)?
        })
    }
}

#[cfg(test)]
mod tests {
    use std::str::FromStr;

    use super::*;

    #[tokio::test]
    async fn name_is_looked_up_once_for_all_who_ask() {
        let mut resolver = Resolver::default();
        let name = || Name::from_str("localhost").unwrap();
        let (first, second) = tokio::join!(resolver.clone().call(name()), resolver.call(name()));
        assert!(
            first.unwrap().next().unwrap().ip().is_loopback() && second.unwrap().next().is_some()
        );

        let lookup = resolver.entry("localhost");
        let asked = lookup.lock().await.at;
        assert!(asked.is_some() && resolver.call(name()).await.is_ok());
        assert_eq!(lookup.lock().await.at, asked);
    }

    #[tokio::test]
    async fn unknown_name_is_remembered_and_named() {
        let mut resolver = Resolver::default();
        let failed = DnsLookup {
            at: Some(Instant::now()),
            failure: "om9 is not known".to_owned(),
            ..DnsLookup::default()
        };
        *resolver.entry("om9").lock().await = failed;
        let error = resolver.call(Name::from_str("om9").unwrap()).await.unwrap_err();
        assert!(error.to_string().contains("om9"));
    }
}
