//! Resolves values that can appear more than once in a request's URL and headers.
//!
//! A request can name its host twice, in the request line and in `Host`. It can repeat a header or
//! a parameter, and in S3 the query of a signed URL can carry headers. If the signature covered one
//! of two values and the server used the other, anyone with a signed request could change what it
//! does. So this module decides on one value before anything else reads it, and rejects a request
//! with two different ones. All later code reads [`RequestContext::headers`] or the query.
//! docs/design/access-control.md#one-source-for-every-value lists every such value.
//!
//! [`RequestContext::headers`]: crate::access::request::RequestContext::headers

use std::cell::LazyCell;
use std::collections::BTreeSet;

use http::header::{
    AUTHORIZATION, CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_ENCODING, CONTENT_LANGUAGE,
    CONTENT_TYPE, EXPIRES, HOST, IF_MATCH, IF_MODIFIED_SINCE, IF_NONE_MATCH, IF_RANGE,
    IF_UNMODIFIED_SINCE, RANGE,
};
use http::request::Parts;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Uri};

use crate::protocol::error::S3Error;
use crate::protocol::query::Query;

/// The headers of S3's operations that HTTP defines. All others begin with `x-amz-`.
const STANDARD_HEADERS: [HeaderName; 13] = [
    CACHE_CONTROL,
    CONTENT_DISPOSITION,
    CONTENT_ENCODING,
    CONTENT_LANGUAGE,
    CONTENT_TYPE,
    HeaderName::from_static("content-md5"),
    EXPIRES,
    IF_MATCH,
    IF_MODIFIED_SINCE,
    IF_NONE_MATCH,
    IF_RANGE,
    IF_UNMODIFIED_SINCE,
    RANGE,
];

/// Those of them that only describe a new object, so that a read ignores them.
const OBJECT_HEADERS: [HeaderName; 5] =
    [CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_ENCODING, CONTENT_LANGUAGE, EXPIRES];

/// The parameters of a URL with Signature Version 2.
const SIGNATURE_V2_PARAMETERS: [&str; 3] = ["AWSAccessKeyId", "Expires", "Signature"];

/// `x-amz-*` parameters that do not stand for headers, because they belong to the signature.
const SIGNATURE_PARAMETERS: [&str; 8] = [
    "x-amz-algorithm",
    "x-amz-credential",
    "x-amz-date",
    "x-amz-expires",
    "x-amz-signedheaders",
    "x-amz-signature",
    "x-amz-content-sha256",
    "x-amz-security-token",
];

/// Parameters that are not headers on AWS. The JavaScript SDK adds the checksum of an empty body to
/// every upload URL. Only UploadPart looks at them, unless the URL signs them as headers.
const IGNORED_PREFIXES: [&str; 2] = [CHECKSUM_PREFIX, "x-amz-sdk-"];
const CHECKSUM_PREFIX: &str = "x-amz-checksum-";

/// Headers that browsers send on their own, so a page cannot always send the value in the URL. The
/// header takes precedence.
const BROWSER_HEADERS: [HeaderName; 2] = [CONTENT_TYPE, CACHE_CONTROL];

/// Moves the host from the request line into the `Host` header, so that the bucket is read from the
/// text that is signed. Rejects a request that names two hosts.
pub(crate) fn normalize_host(parts: &mut Parts) -> Result<(), S3Error> {
    let mut hosts = parts.headers.get_all(HOST).iter();
    let (host, second) = (hosts.next(), hosts.next());
    if second.is_some() {
        return Err(two_hosts());
    }

    let Some(authority) = parts.uri.authority() else { return Ok(()) };
    match host {
        Some(host) if !host.as_bytes().eq_ignore_ascii_case(authority.as_str().as_bytes()) => {
            return Err(two_hosts());
        }
        Some(_) => {}
        None => {
            let host =
                HeaderValue::from_str(authority.as_str()).map_err(|_| S3Error::invalid_uri())?;
            parts.headers.insert(HOST, host);
        }
    }

    let path =
        parts.uri.path_and_query().cloned().unwrap_or_else(|| PathAndQuery::from_static("/"));
    parts.uri = Uri::from(path);
    Ok(())
}

fn two_hosts() -> S3Error {
    S3Error::invalid_request(
        "The request specifies two hosts. Send one Host header that matches the host of the URL.",
    )
}

/// Returns the headers together with those in the query, or None if the query has none. Rejects a
/// header that has different values in both places, and a repeated parameter that stands for a
/// header or belongs to the signature.
pub(crate) fn with_query_headers(
    method: &Method,
    headers: &HeaderMap,
    query: &Query,
) -> Result<Option<HeaderMap>, S3Error> {
    let is_v2 = query.has("AWSAccessKeyId");
    query.check(|name| {
        (is_v2 && SIGNATURE_V2_PARAMETERS.contains(&name))
            || stands_for_header(&name.to_ascii_lowercase(), method, query)
    })?;

    // An unauthenticated client can send a long list and many parameters, so it is parsed once.
    let signed = LazyCell::new(|| signed_amz_headers(headers, query));
    let mut merged: Option<HeaderMap> = None;
    for parameter in query.iter() {
        let invalid =
            |message: &str| S3Error::invalid_argument(message, &parameter.name, &parameter.value);
        let lower = parameter.name.to_ascii_lowercase();
        if !stands_for_header(&lower, method, query) {
            continue;
        }

        // This check includes ignored parameters. Signature Version 2 signs lines of `name:value`,
        // and a line feed in a value would hide the next line.
        let (Ok(name), Ok(value)) =
            (HeaderName::try_from(&lower), HeaderValue::from_bytes(parameter.value.as_bytes()))
        else {
            return Err(invalid(
                "This query parameter represents a header, and is not a valid header value.",
            ));
        };

        // Version 2 signs a header and a parameter alike, so the holder of a URL could otherwise
        // evade a signed checksum by moving it into the query.
        let is_signed =
            |name: &str| (is_v2 && name.starts_with(CHECKSUM_PREFIX)) || signed.contains(name);
        let is_ignored = |name: &str| {
            IGNORED_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) && !is_signed(name)
        };
        if SIGNATURE_PARAMETERS.contains(&name.as_str()) || is_ignored(name.as_str()) {
            continue;
        }

        let merged = merged.get_or_insert_with(|| headers.clone());
        match merged.get(&name) {
            Some(other) if *other != value && !BROWSER_HEADERS.contains(&name) => {
                return Err(invalid(
                    "This header has different values in the query and in the request headers.",
                ));
            }
            Some(_) => {}
            None => drop(merged.insert(name, value)),
        }
    }
    Ok(merged)
}

/// Returns the `x-amz-*` headers that a presigned URL or the `Authorization` header lists as
/// signed.
fn signed_amz_headers<'a>(headers: &'a HeaderMap, query: &'a Query) -> BTreeSet<&'a str> {
    let authorization = || headers.get(AUTHORIZATION)?.to_str().ok();
    let list = query.get("X-Amz-SignedHeaders").or_else(authorization).unwrap_or("");
    list.split([';', '=', ',', ' ']).filter(|name| name.starts_with("x-amz-")).collect()
}

fn stands_for_header(lower: &str, method: &Method, query: &Query) -> bool {
    // In a URL with Signature Version 2, `Expires` is the time at which the URL expires.
    let is_lifetime = lower == "expires" && query.has("AWSAccessKeyId");
    let is_unread = || method.is_safe() && OBJECT_HEADERS.iter().any(|header| header == lower);
    lower.starts_with("x-amz-")
        || (STANDARD_HEADERS.iter().any(|header| header == lower) && !is_lifetime && !is_unread())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts(uri: &str, hosts: &[&str]) -> Parts {
        let mut request = http::Request::builder().uri(uri);
        for host in hosts {
            request = request.header(HOST, *host);
        }
        request.body(()).unwrap().into_parts().0
    }

    #[test]
    fn one_host_remains_and_it_is_the_header() {
        for (uri, hosts, expected) in [
            ("/b/k?x=1", &["h:1"][..], "h:1"),
            ("http://h:1/b/k?x=1", &[], "h:1"),
            ("http://H:1/b/k?x=1", &["h:1"], "h:1"),
        ] {
            let mut parts = parts(uri, hosts);
            normalize_host(&mut parts).unwrap();
            assert_eq!(
                (parts.headers[HOST].to_str().unwrap(), parts.uri.to_string().as_str()),
                (expected, "/b/k?x=1")
            );
        }

        for (uri, hosts) in
            [("http://other/b/k", &["h:1"][..]), ("http://h/b/k", &["h:1"]), ("/b/k", &["h", "h"])]
        {
            assert_eq!(
                normalize_host(&mut parts(uri, hosts)).unwrap_err().code,
                "InvalidRequest",
                "{uri}"
            );
        }
    }

    fn merged(headers: &[(&'static str, &str)], query: &str) -> Result<Option<HeaderMap>, S3Error> {
        let headers = headers
            .iter()
            .map(|(name, value)| ((*name).try_into().unwrap(), value.parse().unwrap()));
        with_query_headers(
            &Method::PUT,
            &headers.collect(),
            &Query::unchecked(Some(query)).unwrap(),
        )
    }

    #[test]
    fn headers_in_the_query_count_as_headers() {
        let found = merged(
            &[("host", "h")],
            "X-Amz-Meta-Who=me&If-None-Match=*&x-amz-acl=private&prefix=a",
        )
        .unwrap();
        let found = found.unwrap();
        assert_eq!(
            (found["x-amz-meta-who"].as_bytes(), found["if-none-match"].as_bytes()),
            (&b"me"[..], &b"*"[..])
        );
        assert_eq!((found.len(), found["x-amz-acl"].as_bytes()), (4, &b"private"[..]));

        let ignored = "X-Amz-Date=x&X-Amz-Signature=x&x-amz-checksum-crc32=AAAAAA%3D%3D&\
                       x-amz-sdk-checksum-algorithm=CRC32&x-id=PutObject&\
                       versionId=1";
        assert_eq!(merged(&[], ignored), Ok(None));
        assert_eq!(merged(&[], "AWSAccessKeyId=x&Expires=1&Signature=x"), Ok(None));
        assert_eq!(merged(&[], "Expires=never").unwrap().unwrap()["expires"].as_bytes(), b"never");
    }

    #[test]
    fn a_checksum_in_the_query_counts_if_it_is_listed_as_signed() {
        let query = "X-Amz-SignedHeaders=host%3Bx-amz-checksum-sha1&x-amz-checksum-sha1=a&\
                     x-amz-checksum-crc32=b";
        let found = merged(&[], query).unwrap().unwrap();
        assert_eq!((found.len(), found["x-amz-checksum-sha1"].as_bytes()), (1, &b"a"[..]));
    }

    #[test]
    fn the_signed_headers_are_not_searched_for_each_parameter() {
        let fastest_ns = |count: usize| {
            let mut pieces: Vec<_> = (0..count).map(|at| format!("x-amz-sdk-{at}=")).collect();
            pieces.push(format!("X-Amz-SignedHeaders={}", ";".repeat(100_000)));
            let query = Query::unchecked(Some(&pieces.join("&"))).unwrap();
            let times = (0..5).map(|_| {
                let started_ns = wire::clock::steady_ns();
                assert_eq!(with_query_headers(&Method::PUT, &HeaderMap::new(), &query), Ok(None));
                wire::clock::steady_ns() - started_ns
            });
            times.min().unwrap()
        };
        assert!(fastest_ns(190) < 30 * fastest_ns(1));
    }

    #[test]
    fn two_values_of_one_header_are_refused() {
        assert!(merged(&[("if-match", "a")], "if-match=a").is_ok());
        let typed = merged(&[("content-type", "a/b")], "content-type=c/d").unwrap().unwrap();
        assert_eq!(typed["content-type"], "a/b");
        for (headers, query) in [
            (&[("if-match", "a")][..], "if-match=b"),
            (&[], "x-amz-meta-a=1&X-Amz-Meta-A=2"),
            (&[], "x-amz-meta-a=1&x-amz-meta-a=1"),
            (&[], "AWSAccessKeyId=a&Expires=1&Expires=2"),
            (&[], "x-amz-meta-a=%0a"),
            (&[], "x-amz-meta-a%20b=1"),
            (&[], "x-amz-checksum-algorithm=SHA256%0Ax-amz-copy-source%3Ashared%2Fsrc"),
            (&[], "x-amz-meta-a%3A1%0Ax-amz-meta-b=1"),
        ] {
            assert_eq!(merged(headers, query).unwrap_err().code, "InvalidArgument", "{query}");
        }
    }
}
