//! Recognizes requests that were signed with the right secret, but for another method or port.
//!
//! A media player sends HEAD to a presigned GET URL, and a proxy may drop the port from `Host`.
//! These requests must be rejected. But if they counted as guessed secrets, a hundred of them would
//! lock out the application that signed them. So after a mismatch, the signature is also compared
//! with those of a few *variants* of the request.
//!
//! Invariants:
//! * A variant never authenticates a request. It only keeps the failure from being counted.
//! * One signature tests one secret, however many variants it is compared with. So an attacker
//!   gains no guesses.

use std::ops::Range;

use http::header::HOST;
use http::request::Parts;
use wire::om::SIGNED_METHODS;

/// Maximum length of a canonical request that has variants, in bytes. It bounds the hashing that an
/// unauthenticated client can cause, and is twice what S3 allows for headers.
const CANONICAL_BYTES_MAX: usize = 16 << 10;
/// The ports that a client has probably signed if a proxy changed `Host`: none, those of HTTP and
/// HTTPS, and the default S3 port.
const USUAL_PORTS: [&str; 4] = ["", "80", "443", "9000"];

/// Returns the canonical requests that differ from this one only in the method or only in the port.
pub(super) fn variants(parts: &Parts, canonical: &[u8]) -> Vec<Vec<u8>> {
    if canonical.len() > CANONICAL_BYTES_MAX {
        return Vec::new();
    }
    let replaced = |range: Range<usize>, text: &str| {
        [&canonical[..range.start], text.as_bytes(), &canonical[range.end..]].concat()
    };
    let header = |name: &str| parts.headers.get(name)?.to_str().ok();

    let method = parts.method.as_str();
    let others = SIGNED_METHODS.into_iter().filter(|other| *other != method);
    let mut variants: Vec<_> = others.map(|other| replaced(0..method.len(), other)).collect();

    let host = header(HOST.as_str()).unwrap_or_default();
    let line = format!("\nhost:{host}\n");
    let Some(start) = memchr::memmem::find(canonical, line.as_bytes()) else { return variants };

    let (name, own_port) = split_port(host);
    let forwarded = header("x-forwarded-host").map(|host| split_port(host).1);
    let ports = USUAL_PORTS.into_iter().chain(forwarded).chain(header("x-forwarded-port"));
    for port in ports.filter(|port| *port != own_port) {
        let colon = if port.is_empty() { "" } else { ":" };
        let other = format!("\nhost:{name}{colon}{port}\n");
        variants.push(replaced(start..start + line.len(), &other));
    }
    variants
}

/// Returns the name and the port, which may be empty.
fn split_port(host: &str) -> (&str, &str) {
    // The last colon of `[::1]` is part of the address.
    host.rsplit_once(':').filter(|(_, port)| !port.ends_with(']')).unwrap_or((host, ""))
}
