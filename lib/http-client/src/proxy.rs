//! The forward proxy that `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY` choose for a server.

use std::io;
use std::net::IpAddr;

use http::uri::Scheme;
use http::{HeaderValue, Uri};
use hyper_util::client::proxy::matcher::{Intercept, Matcher};

use crate::Endpoint;

/// A forward proxy. One that is misconfigured fails each connection, instead of being bypassed.
#[derive(Debug, Clone)]
pub struct Proxy(Option<Intercept>);

impl Proxy {
    /// Returns the proxy for a server, if the environment has one. Loopback never has.
    pub fn of_environment(endpoint: &Endpoint) -> Option<Self> {
        let url = variable(if endpoint.is_https() { "HTTPS_PROXY" } else { "HTTP_PROXY" });
        if url.is_empty() || is_local(endpoint.host()) {
            return None;
        }
        let (server, exempt) = (endpoint.join(&Uri::default()), variable("NO_PROXY"));
        let port = server.port_u16().unwrap_or(if endpoint.is_https() { 443 } else { 80 });
        let exempt = exempt_hosts(&exempt, port);
        let through =
            |url: &str| Matcher::builder().all(url).no(&exempt).build_lossy().intercept(&server);
        // The first call only consults `NO_PROXY`, which counts even if the URL is malformed.
        through("http://proxy").map(|_| Self(through(&url)))
    }

    /// Returns its address, without its user and password.
    pub(crate) fn uri(&self) -> io::Result<&Uri> {
        let uri = self.0.as_ref().map(Intercept::uri);
        uri.filter(|uri| uri.scheme() == Some(&Scheme::HTTP)).ok_or_else(|| {
            io::Error::other("HTTP_PROXY and HTTPS_PROXY must have the form http://HOST:PORT")
        })
    }

    /// Returns the value of `Proxy-Authorization`.
    pub(crate) fn authorization(&self) -> Option<HeaderValue> {
        self.0.as_ref()?.basic_auth().cloned()
    }
}

fn variable(name: &str) -> String {
    let mut values = [name.to_lowercase(), name.to_owned()].into_iter().flat_map(std::env::var);
    values.find(|value| !value.is_empty()).unwrap_or_default()
}

/// Rewrites the entries `*.DOMAIN` and `HOST:PORT` of `NO_PROXY`, which programs in Go accept, for a
/// server with this port.
fn exempt_hosts(list: &str, port: u16) -> String {
    let port = format!(":{port}");
    let entries = list.split(',').map(str::trim).map(|entry| {
        let host = entry.strip_suffix(&port).filter(|host| !host.contains(':')).unwrap_or(entry);
        host.strip_prefix("*.").unwrap_or(host)
    });
    Vec::from_iter(entries).join(",")
}

/// Returns whether a host would mean the proxy's own machine to a proxy.
fn is_local(host: &str) -> bool {
    match host.parse().map(|address: IpAddr| address.to_canonical()) {
        Ok(address) => address.is_loopback() || address.is_unspecified(),
        Err(_) => {
            let last = host.trim_end_matches('.').rsplit('.').next();
            last.is_some_and(|label| label.eq_ignore_ascii_case("localhost"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exempt_host_may_have_a_star_or_its_port() {
        let list = "*.corp.example, vault:8200,db:5432,fd00::8200,*";
        assert_eq!(exempt_hosts(list, 8200), "corp.example,vault,db:5432,fd00::8200,*");
    }

    #[test]
    fn loopback_is_local_in_every_form() {
        for host in ["127.0.0.2", "::1", "::ffff:127.0.0.1", "0.0.0.0", "LocalHost", "a.localhost."]
        {
            assert!(is_local(host), "{host}");
        }
        for host in ["10.0.0.1", "localhost.example.org", "notlocalhost"] {
            assert!(!is_local(host), "{host}");
        }
    }
}
