//! Tests of error responses.

use futures_util::FutureExt;
use wire::gateway::ListRequests;
use wire::status::Status;

use crate::tests::harness::{TestRequest, gateway, put, verdict, with_bucket};

#[tokio::test]
async fn unbuilt_things_are_refused_by_name() {
    let (gateway, om) = with_bucket().await;
    for (method, uri, name) in [
        ("PUT", "/bucket?accelerate", "PutBucketAccelerateConfiguration"),
        ("POST", "/bucket/key?restore", "RestoreObject"),
        ("PUT", "/bucket?new-thing", "new-thing"),
    ] {
        let response = TestRequest::new(method, uri).send(&gateway).await;
        assert_eq!(response.verdict(), "501 NotImplemented", "{method} {uri}");
        assert!(response.element("Message").unwrap().contains(name), "{}", response.body);
    }

    let response =
        TestRequest::new("PUT", "/another").header("x-amz-mfa", "x").send(&gateway).await;
    assert_eq!(response.verdict(), "501 NotImplemented");
    om.take_calls();
    assert_eq!(verdict(&gateway, "HEAD", "/another").await, "404");

    for (uri, expected) in [
        ("/bucket?versioning", "200"),
        ("/bucket?requestPayment", "200"),
        ("/bucket?policy", "404 NoSuchBucketPolicy"),
        ("/bucket?tagging", "404 NoSuchTagSet"),
        ("/bucket?object-lock", "404 ObjectLockConfigurationNotFoundError"),
        ("/bucket/absent?tagging", "404 NoSuchKey"),
        ("/absent?policy", "404 NoSuchBucket"),
    ] {
        assert_eq!(verdict(&gateway, "GET", uri).await, expected, "{uri}");
    }
}

#[tokio::test]
async fn errors_carry_the_request_id_of_their_header() {
    let (gateway, _) = gateway().await;
    let response = TestRequest::new("GET", "/absent/k%3C").send(&gateway).await;
    assert_eq!(response.element("RequestId"), response.headers["x-amz-request-id"].to_str().ok());
    assert_eq!(response.element("Resource"), Some("/absent/k%3C"));
    assert!(
        response.headers.contains_key("x-amz-id-2") && response.headers["server"] == "ferrozone"
    );
}

#[tokio::test(start_paused = true)]
async fn state_that_passes_is_never_an_internal_error() {
    let (gateway, om) = gateway().await;
    assert_eq!(verdict(&gateway, "PUT", "/bucket").await, "200");

    for (status, code) in [
        (Status::Retry, "503 SlowDown"),
        (Status::NotLeader, "503 ServiceUnavailable"),
        (Status::Unknown, "503 ServiceUnavailable"),
        (Status::DiskFull, "503 ServiceUnavailable"),
        (Status::Refused, "503 SlowDown"),
    ] {
        om.fail(Some(status));
        for call in [
            put("/bucket/key", b"bytes"),
            TestRequest::new("GET", "/bucket/key"),
            TestRequest::new("DELETE", "/bucket/key"),
            TestRequest::new("GET", "/bucket?list-type=2"),
            TestRequest::new("POST", "/bucket/key?uploads"),
            TestRequest::new("PUT", "/other"),
        ] {
            let response = call.send(&gateway).await;
            assert_eq!(response.verdict(), code, "{} {}", call.method, call.uri);
            assert_eq!(response.headers["retry-after"], "1");
            assert!(!response.body.contains("/var"), "{}", response.body);
        }
    }

    // Without datanodes, OM cannot lend block ids but answers everything else.
    om.fail(None);
    om.lends_nothing();
    let response = put("/bucket/key", b"bytes").send(&gateway).await;
    assert_eq!(response.verdict(), "503 SlowDown");
    assert_eq!(put("/bucket/empty", b"").send(&gateway).await.verdict(), "200");
}

#[tokio::test]
async fn a_cancelled_write_is_logged_once() {
    let (gateway, _om) = with_bucket().await;
    assert_eq!(put("/bucket/key", b"").send(&gateway).await.verdict(), "200");

    // The signing key is cached by now, so the first poll gets as far as the operation.
    assert!(put("/bucket/key", b"").send(&gateway).now_or_never().is_none());

    let filter = ListRequests { text: "PutObject".to_owned(), max: 10, ..ListRequests::default() };
    let logged = gateway.activity_log.list(&filter);
    assert_eq!(logged.iter().map(|request| request.status).collect::<Vec<_>>(), [499, 200]);
}
