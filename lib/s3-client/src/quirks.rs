//! What the client has learnt about its server from error responses.
//!
//! Servers differ in what they require, and neither their host name nor their `Server` header says
//! reliably which one it is. So each request starts in the form that AWS documents, and changes only
//! after the server has said why it rejects that.
//!
//! | response | from | later requests |
//! | --- | --- | --- |
//! | another region | AWS, Garage | are signed for it, and follow a redirect to its host |
//! | path style is forbidden | Alibaba, Tencent, Huawei | have the bucket in the host name |
//! | a digest is required | AWS, for locked objects | have `Content-MD5` |
//! | a checksum header is unknown | B2, R2 | have `Content-MD5` instead |
//! | 501 for a conditional write | B2 | check the condition with a HEAD |
//! | a gzip object is decompressed | GCS, R2 | only that request is repeated, and accepts gzip |
//!
//! Invariant: a response never chooses a host. A redirect only changes the region in the host name
//! that was configured.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use http::header::{CONTENT_ENCODING, ETAG};
use http::{HeaderMap, Method, StatusCode};
use http_client::Endpoint;
use parking_lot::Mutex;

use crate::client::CallHead;
use crate::encode;
use crate::error::S3Error;

/// Maximum number of buckets, and of keys, about which something is remembered.
const ENTRIES_MAX: usize = 4096;
/// Maximum length of a region in bytes, as of any label of a host name.
const REGION_BYTES_MAX: usize = 63;
/// The error codes of servers that accept only virtual-hosted requests.
const PATH_STYLE_FORBIDDEN: [&str; 3] =
    ["PathStyleDomainForbidden", "SecondLevelDomainForbidden", "VirtualHostDomainRequired"];
/// How the names of all checksum headers start.
pub(crate) const CHECKSUM_PREFIX: &str = "x-amz-checksum-";

/// Where the requests for a bucket go.
#[derive(Debug, PartialEq)]
pub(crate) struct Route {
    pub(crate) endpoint: Endpoint,
    pub(crate) region: String,
}

/// The form of one request.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct RequestForm {
    pub(crate) route: Arc<Route>,
    pub(crate) is_virtual_hosted: bool,
    pub(crate) has_digest: bool,
    pub(crate) has_checksums: bool,
    pub(crate) has_conditions: bool,
}

/// Returns whether a response has decompressed an object that is stored with gzip. Asking every server
/// for gzip instead would make reverse proxies compress other objects.
pub(crate) fn is_decompressed(headers: &HeaderMap) -> bool {
    let is_changed = headers.get("x-goog-stored-content-encoding").is_some_and(|it| it == "gzip")
        || headers.get(ETAG).is_some_and(|etag| etag.as_bytes().starts_with(b"W/"));
    is_changed && !headers.contains_key(CONTENT_ENCODING)
}

impl RequestForm {
    /// Returns whether the next step after an error with this status depends on its code.
    pub(crate) fn needs_reason(&self, status: StatusCode) -> bool {
        let has_name = self.route.endpoint.host().parse::<std::net::IpAddr>().is_err();
        matches!(status.as_u16(), 400 | 503)
            || (status == 403 && has_name && !self.is_virtual_hosted)
    }

    /// Returns the host and the encoded path of a bucket or an object.
    pub(crate) fn locate(&self, bucket: &str, key: &str) -> (Option<Endpoint>, String) {
        let (base, path) = (&self.route.endpoint, encode::path(bucket, key));
        // A wildcard certificate covers only one label.
        let is_label =
            |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
        let fits = self.is_virtual_hosted
            // The second is the path of MinIO's own calls.
            && !["", "minio"].contains(&bucket)
            && bucket.bytes().all(|byte| is_label(byte) || (byte == b'.' && !base.is_https()))
            && base.host().parse::<std::net::IpAddr>().is_err();

        match fits.then(|| base.with_host(&format!("{bucket}.{}", base.host()))).flatten() {
            Some(host) if key.is_empty() => (Some(host), "/".to_owned()),
            Some(host) => (Some(host), path[1 + bucket.len()..].to_owned()),
            None => (None, path),
        }
    }
}

/// The knowledge about one server.
pub(crate) struct Quirks(Mutex<Known>);

struct Known {
    /// The form of a request about which nothing more is known.
    usual: RequestForm,
    /// The buckets in other regions.
    routes: HashMap<String, Arc<Route>>,
    /// The methods that cannot be conditional. AWS had conditional PUTs a year before DELETEs.
    unconditional: Vec<Method>,
    /// The conditional writes that got 501, by their keys. Another header may have been the cause,
    /// so only a success without the condition proves anything.
    doubted: HashSet<(Method, String)>,
}

impl Quirks {
    pub(crate) fn new(route: Route, is_virtual_hosted: bool) -> Self {
        let usual = RequestForm {
            route: Arc::new(route),
            is_virtual_hosted,
            has_digest: false,
            has_checksums: true,
            has_conditions: true,
        };
        let (routes, unconditional, doubted) = Default::default();
        Self(Mutex::new(Known { usual, routes, unconditional, doubted }))
    }

    pub(crate) fn form_of(&self, call: &CallHead<'_>) -> RequestForm {
        let known = self.0.lock();
        let route = known.routes.get(call.bucket).unwrap_or(&known.usual.route).clone();
        let lacks_conditions = call.is_conditional_write()
            && (known.unconditional.contains(&call.method) || known.doubted.contains(&id_of(call)));
        RequestForm { route, has_conditions: !lacks_conditions, ..known.usual }
    }

    pub(crate) fn needs_digests(&self) -> bool {
        self.0.lock().usual.has_digest
    }

    pub(crate) fn lacks_conditions(&self) -> bool {
        !self.0.lock().unconditional.is_empty()
    }

    pub(crate) fn note_success(&self, call: &CallHead<'_>, used: &RequestForm) {
        if used.has_conditions {
            return;
        }
        let mut known = self.0.lock();
        known.doubted.remove(&id_of(call));
        if !known.unconditional.contains(&call.method) {
            known.unconditional.push(call.method.clone());
        }
    }

    pub(crate) fn note_failure(&self, call: &CallHead<'_>, used: &RequestForm) {
        if !used.has_conditions {
            self.0.lock().doubted.remove(&id_of(call));
        }
    }

    /// Learns from an error. Returns whether the request would now be sent in a better form.
    pub(crate) fn learn(&self, call: &CallHead<'_>, used: &RequestForm, error: &S3Error) -> bool {
        let mut known = self.0.lock();
        let is_malformed = matches!(error.status.as_u16(), 400 | 501);
        let mentions = |word: &str| is_malformed && error.message.to_lowercase().contains(word);

        if let Some(route) = other_route(&used.route, error) {
            if known.routes.len() == ENTRIES_MAX {
                known.routes.clear();
            }
            known.routes.insert(call.bucket.to_owned(), Arc::new(route));
        } else if PATH_STYLE_FORBIDDEN.contains(&error.code.as_str()) {
            known.usual.is_virtual_hosted = true;
        } else if error.code == "MissingContentMD5" || (mentions("md5") && mentions("required")) {
            known.usual.has_digest = true;
        } else if mentions(CHECKSUM_PREFIX) && (mentions("unsupported") || mentions("implemented"))
        {
            (known.usual.has_checksums, known.usual.has_digest) = (false, true);
        } else if error.status == StatusCode::NOT_IMPLEMENTED && call.is_conditional_write() {
            if !used.has_conditions {
                return false;
            }
            if known.doubted.len() == ENTRIES_MAX {
                known.doubted.clear();
            }
            known.doubted.insert(id_of(call));
        } else {
            return false;
        }
        drop(known);
        self.form_of(call) != *used
    }
}

fn id_of(call: &CallHead<'_>) -> (Method, String) {
    (call.method.clone(), format!("{}/{}", call.bucket, call.key))
}

/// Returns the route to the region that an error names, if the request was for another one.
fn other_route(used: &Route, error: &S3Error) -> Option<Route> {
    // AWS redirects to no region that an account must opt in to, but starts a message with its name.
    let is_opt_in = error.code == "IllegalLocationConstraintException";
    let in_message = error.message.split(' ').nth(1).filter(|word| is_opt_in && word.contains('-'));
    let region = in_message.unwrap_or(&error.region).to_owned();
    let is_label = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    if !(1..=REGION_BYTES_MAX).contains(&region.len()) || !region.bytes().all(is_label) {
        return None;
    }
    let endpoint = match (error.status.as_u16(), is_opt_in) {
        (301 | 307, _) | (_, true) => {
            used.endpoint.with_host(&host_in(used.endpoint.host(), &region)?)?
        }
        (400, _) if region != used.region => used.endpoint.clone(),
        _ => return None,
    };
    Some(Route { endpoint, region }).filter(|route| route != used)
}

/// Returns the host of a region, given one such as `s3.amazonaws.com` or `s3.eu-west-1.example.com`.
fn host_in(host: &str, region: &str) -> Option<String> {
    let mut labels = Vec::from_iter(host.split('.'));
    let ["s3", ref between @ .., _, _] = labels[..] else { return None };
    let is_region = |label: &&str| label.contains('-') && label.ends_with(char::is_numeric);
    match between.iter().position(is_region) {
        Some(at) => labels[1 + at] = region,
        None => labels.insert(1, region),
    }
    Some(labels.join("."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_redirect_stays_in_the_domain() {
        for (host, expected) in [
            ("s3.example.com", Some("s3.eu-west-1.example.com")),
            ("s3.us-east-2.example.com", Some("s3.eu-west-1.example.com")),
            ("s3.dualstack.us-east-1.example.com", Some("s3.dualstack.eu-west-1.example.com")),
            ("s3.site-1.com", Some("s3.eu-west-1.site-1.com")),
            ("s3.com", None),
            ("store.example.com", None),
            ("10.0.0.1", None),
        ] {
            assert_eq!(host_in(host, "eu-west-1").as_deref(), expected, "{host}");
        }

        let used =
            Route { endpoint: "https://s3.example.com".parse().unwrap(), region: "a".into() };
        for region in ["evil.org/", "evil.org", "", "a@b"] {
            let (status, region) = (StatusCode::MOVED_PERMANENTLY, region.to_owned());
            assert_eq!(other_route(&used, &S3Error { status, region, ..Default::default() }), None);
        }
    }

    #[test]
    fn only_a_name_that_fits_a_certificate_goes_into_the_host() {
        for (endpoint, bucket, key, expected) in [
            ("https://s3.test:9", "box", "/a b", "https://box.s3.test:9//a%20b"),
            ("https://s3.test", "box", "", "https://box.s3.test/"),
            ("https://s3.test", "", "", "https://s3.test/"),
            ("https://s3.test", "a.b", "k", "https://s3.test/a.b/k"),
            ("http://s3.test", "a.b", "k", "http://a.b.s3.test/k"),
            ("http://s3.test", "Old_Name", "k", "http://s3.test/Old_Name/k"),
            ("http://10.0.0.1", "box", "k", "http://10.0.0.1/box/k"),
        ] {
            let route = Route { endpoint: endpoint.parse().unwrap(), region: String::new() };
            let form = Quirks::new(route, true).0.into_inner().usual;
            let (host, path) = form.locate(bucket, key);
            let host = host.as_ref().unwrap_or(&form.route.endpoint);
            assert_eq!(format!("{host}{path}"), expected);
        }
    }
}
