//! Tests of listings of objects.

use crate::protocol::response::iso_date;
use crate::tests::harness::{TestRequest, verdict, with_bucket};

#[tokio::test]
async fn listings_page_and_group() {
    let (gateway, om) = with_bucket().await;
    for key in ["a/1", "a/2", "b", "c+d e", "z/9"] {
        om.put_key("bucket", key).await;
    }
    let list = |uri: &'static str| {
        let gateway = gateway.clone();
        async move { TestRequest::new("GET", uri).send(&gateway).await }
    };

    let v1 = list("/bucket?delimiter=%2F&max-keys=2&encoding-type=url").await;
    assert_eq!(v1.elements("Key"), ["b"]);
    assert_eq!((v1.element("NextMarker"), v1.element("IsTruncated")), (Some("b"), Some("true")));
    assert_eq!(v1.element("CommonPrefixes"), Some("<Prefix>a/</Prefix>"));

    let v1 = list("/bucket?marker=b&encoding-type=url").await;
    assert_eq!(v1.elements("Key"), ["c%2Bd%20e", "z/9"]);
    assert_eq!(
        (v1.element("Marker"), v1.element("NextMarker"), v1.element("MaxKeys")),
        (Some("b"), None, Some("1000"))
    );
    assert_eq!(v1.element("DisplayName"), Some("main"));
    assert_eq!(v1.element("ETag"), Some(format!("&quot;{}&quot;", "ab".repeat(16)).as_str()));

    let v1 = list("/bucket?max-keys=0&prefix=&delimiter=").await;
    assert_eq!(
        (v1.elements("Key").len(), v1.element("IsTruncated"), v1.element("Delimiter")),
        (0, Some("false"), None)
    );
    assert_eq!(v1.element("Prefix"), Some(""));

    let v2 = list("/bucket?list-type=2&max-keys=2&start-after=a%2F1").await;
    assert_eq!(
        (v2.element("KeyCount"), v2.element("StartAfter"), v2.element("Owner")),
        (Some("2"), Some("a/1"), None)
    );
    let token = v2.element("NextContinuationToken").unwrap();
    let uri =
        format!("/bucket?list-type=2&start-after=zzz&fetch-owner=true&continuation-token={token}");
    let next = TestRequest::new("GET", &uri).send(&gateway).await;
    assert_eq!(next.elements("Key"), ["c+d e", "z/9"]);
    assert_eq!(
        (next.element("ContinuationToken"), next.element("ID")),
        (Some(token), Some("main-id"))
    );
    let v2 = list("/bucket?list-type=2&continuation-token=").await;
    assert_eq!((v2.element("ContinuationToken"), v2.element("KeyCount")), (Some(""), Some("5")));

    let versions = list("/bucket?versions&max-keys=3&delimiter=%2F").await;
    assert_eq!(versions.elements("VersionId"), ["null", "null"]);
    assert_eq!(
        (versions.element("NextKeyMarker"), versions.element("NextVersionIdMarker")),
        (Some("c+d e"), Some("null"))
    );
    let rest = list("/bucket?versions&key-marker=c%2Bd%20e&version-id-marker=null").await;
    assert_eq!((rest.elements("Key"), rest.element("IsLatest")), (vec!["z/9"], Some("true")));

    for bad in [
        "/bucket?max-keys=blah",
        "/bucket?max-keys=-1",
        "/bucket?encoding-type=x",
        "/bucket?list-type=2&continuation-token=%21%21",
        "/bucket?versions&version-id-marker=null",
        "/bucket?versions&key-marker=a&version-id-marker=7",
    ] {
        assert_eq!(verdict(&gateway, "GET", bad).await, "400 InvalidArgument", "{bad}");
    }
}

#[tokio::test]
async fn a_time_is_the_same_in_listings_and_headers() {
    let (gateway, om) = with_bucket().await;
    om.put_key("bucket", "key").await;
    let head = TestRequest::new("HEAD", "/bucket/key").send(&gateway).await;
    let modified =
        httpdate::parse_http_date(head.headers["last-modified"].to_str().unwrap()).unwrap();
    let modified_ms = modified.duration_since(std::time::UNIX_EPOCH).unwrap().as_millis() as u64;
    let expected = iso_date(modified_ms);
    assert!(expected.ends_with(".000Z"), "{expected}");

    for uri in ["/bucket", "/bucket?list-type=2", "/bucket?versions"] {
        let listed = TestRequest::new("GET", uri).send(&gateway).await;
        assert_eq!(listed.element("LastModified"), Some(expected.as_str()), "{uri}");
    }
}

#[tokio::test]
async fn a_marker_in_a_common_prefix_passes_over_it() {
    let (gateway, om) = with_bucket().await;
    for key in ["f/a/1", "f/a/2", "f/b", "f/c/1"] {
        om.put_key("bucket", key).await;
    }

    for query in ["marker", "versions&key-marker"] {
        let uri = format!("/bucket?prefix=f%2F&delimiter=%2F&{query}=f%2Fa%2F1");
        let page = TestRequest::new("GET", &uri).send(&gateway).await;
        assert_eq!(page.elements("Key"), ["f/b"], "{query}");
        assert_eq!(page.elements("CommonPrefixes"), ["<Prefix>f/c/</Prefix>"], "{query}");
    }

    // ListObjectsV2 has `start-after` instead of a marker, and it does not skip a common prefix.
    let page = TestRequest::new(
        "GET",
        "/bucket?list-type=2&prefix=f%2F&delimiter=%2F&start-after=f%2Fa%2F1",
    );
    assert_eq!(page.send(&gateway).await.elements("CommonPrefixes").len(), 2);
}
