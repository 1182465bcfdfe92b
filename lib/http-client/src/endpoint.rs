//! The address of a server: `http://host[:port]` or `https://host[:port]`.
//!
//! Invariant: the authority is exactly what is sent in the `Host` header, because the signature
//! covers it.

use std::fmt;
use std::str::FromStr;

use http::uri::PathAndQuery;
use http::{HeaderValue, Uri};

/// Default port of HTTP.
pub(crate) const HTTP_PORT: u16 = 80;
/// Default port of HTTPS.
const HTTPS_PORT: u16 = 443;

/// A URL that cannot be used as an endpoint.
#[derive(Debug, thiserror::Error)]
#[error("endpoint {endpoint:?} {reason}")]
pub struct InvalidEndpoint {
    endpoint: String,
    reason: &'static str,
}

/// A parsed endpoint URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    uri: Uri,
    is_https: bool,
    host: String,
    port: u16,
    authority: HeaderValue,
}

impl Endpoint {
    /// Returns the host name or address, without the brackets of IPv6.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Returns the TCP port.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns whether the server uses TLS.
    pub fn is_https(&self) -> bool {
        self.is_https
    }

    /// Returns the value of the `Host` header.
    pub fn authority(&self) -> &HeaderValue {
        &self.authority
    }

    /// Returns the same scheme and port on another host, or `None` if that is not a host name.
    pub fn with_host(&self, host: &str) -> Option<Self> {
        let scheme = if self.is_https { "https" } else { "http" };
        let endpoint: Self = format!("{scheme}://{host}:{}", self.port).parse().ok()?;
        (endpoint.host == host).then_some(endpoint)
    }

    /// Returns the URL of the path and query of `target` at this server.
    pub(crate) fn join(&self, target: &Uri) -> Uri {
        let mut parts = self.uri.clone().into_parts();
        let path = target.path_and_query().cloned();
        parts.path_and_query = path.or_else(|| Some(PathAndQuery::from_static("/")));
        Uri::from_parts(parts).expect("it has a scheme, an authority and a path")
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The authority comes from a `Uri`, so it is ASCII.
        let scheme = if self.is_https { "https" } else { "http" };
        write!(f, "{scheme}://{}", self.authority.to_str().unwrap_or("?"))
    }
}

impl FromStr for Endpoint {
    type Err = InvalidEndpoint;

    fn from_str(text: &str) -> Result<Self, InvalidEndpoint> {
        let refuse = |reason| InvalidEndpoint { endpoint: text.to_owned(), reason };
        let uri: Uri = text.trim().parse().map_err(|_| refuse("is not a URL"))?;
        let (is_https, default_port) = match uri.scheme_str() {
            Some("http") => (false, HTTP_PORT),
            Some("https") => (true, HTTPS_PORT),
            _ => return Err(refuse("must start with http:// or https://")),
        };

        let authority = uri.authority().ok_or_else(|| refuse("names no host"))?;
        if authority.as_str().contains('@') {
            return Err(refuse("must not contain a user name"));
        }
        if uri.path() != "/" || uri.query().is_some() {
            return Err(refuse("must not have a path or a query"));
        }

        let host = authority.host().trim_start_matches('[').trim_end_matches(']').to_owned();
        if host.is_empty() {
            return Err(refuse("names no host"));
        }
        let port = match authority.as_str().strip_prefix(authority.host()) {
            Some("") => default_port,
            Some(rest) => rest
                .strip_prefix(':')
                .and_then(|digits| digits.parse().ok())
                .filter(|port| *port != 0)
                .ok_or_else(|| refuse("has no usable port"))?,
            None => return Err(refuse("is not a URL")),
        };

        // HTTP clients omit the default port in `Host`, and servers compute the signature from what
        // they receive.
        let shown = if port == default_port { authority.host() } else { authority.as_str() };
        let authority = HeaderValue::from_str(shown).map_err(|_| refuse("is not a URL"))?;
        Ok(Self { uri, is_https, host, port, authority })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_and_port_are_found() {
        let endpoint: Endpoint = "http://127.0.0.1:9000".parse().unwrap();
        assert_eq!((endpoint.host(), endpoint.port()), ("127.0.0.1", 9000));
        assert_eq!(endpoint.authority(), "127.0.0.1:9000");
        let endpoint: Endpoint = "http://[::1]:9000/".parse().unwrap();
        assert_eq!((endpoint.host(), endpoint.port()), ("::1", 9000));
        assert_eq!(endpoint.authority(), "[::1]:9000");
        assert_eq!(endpoint.to_string(), "http://[::1]:9000");
    }

    #[test]
    fn default_port_is_left_out_of_host() {
        let endpoint: Endpoint = "http://s3.example:80".parse().unwrap();
        assert_eq!((endpoint.port(), endpoint.authority().to_str().unwrap()), (80, "s3.example"));
        let endpoint: Endpoint = "https://s3.example".parse().unwrap();
        assert_eq!((endpoint.port(), endpoint.is_https()), (443, true));
        assert_eq!(endpoint.to_string(), "https://s3.example");
        let endpoint: Endpoint = "https://s3.example:80".parse().unwrap();
        assert_eq!(endpoint.authority(), "s3.example:80");
    }

    #[test]
    fn unusable_endpoints_are_refused_with_the_reason() {
        for (text, reason) in [
            ("localhost:9000", "http://"),
            ("ftp://x", "http://"),
            ("http://user:pw@x", "user name"),
            ("http://x/bucket", "path"),
            ("http://x:0", "port"),
            ("http://x:99999", "port"),
            ("http://x:", "port"),
            ("", "URL"),
        ] {
            let error = text.parse::<Endpoint>().unwrap_err().to_string();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }
}
