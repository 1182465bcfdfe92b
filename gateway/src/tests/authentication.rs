//! Tests of signatures, and of access keys and owners that change.

use crate::config::GatewayConfig;
use crate::routes::every_route;
use crate::tests::harness::{
    ALT, MAIN, Signing, TestRequest, gateway_over, put, verdict, with_bucket,
};

#[tokio::test]
async fn every_operation_in_every_mode_passes_authentication() {
    let payloads = [
        None,
        Some("UNSIGNED-PAYLOAD"),
        Some("STREAMING-AWS4-HMAC-SHA256-PAYLOAD"),
        Some("STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER"),
        Some("STREAMING-UNSIGNED-PAYLOAD-TRAILER"),
        Some("STREAMING-AWS4-ECDSA-P256-SHA256-PAYLOAD"),
        Some("no mode"),
    ];

    let mut requests = 0;
    for (method, uri, is_signed) in every_route("/bucket", "/key") {
        // Each route gets a new gateway, because a throttled one would not look at the signatures.
        let (gateway, om) = with_bucket().await;
        om.put_key("bucket", "key").await;
        for payload in payloads {
            for signing in
                [Signing::Header, Signing::Presigned, Signing::PresignedV2, Signing::None]
            {
                let mut call = TestRequest::new(method, &uri).signing(signing);
                call.payload = payload;
                for (access_key, secret) in [(call.access_key, "wrong"), ("NOBODY", "secret")] {
                    let mut call = call.clone();
                    (call.access_key, call.secret) = (access_key, secret.to_owned());

                    let response = call.send(&gateway).await;
                    let status = response.status.as_u16();
                    assert!(
                        [400, 403, 404, 405, 412, 501].contains(&status),
                        "{method} {uri} {signing:?} {payload:?}: {}",
                        response.verdict()
                    );
                    if signing == Signing::Header && payload.is_none() && is_signed {
                        assert_eq!(status, 403, "{method} {uri}");
                    }
                    // OM may be asked only for keys, and for the buckets that anonymous requests
                    // name.
                    let reached: Vec<_> = om
                        .take_calls()
                        .into_iter()
                        .filter(|call| !["GetSigningKey", "SignV2", "GetBucket"].contains(call))
                        .collect();
                    assert!(
                        reached.is_empty(),
                        "{method} {uri} {signing:?} {payload:?} reached {reached:?}"
                    );
                    requests += 1;
                }
            }
        }
    }

    assert!(requests > 5000, "{requests}");
}

/// Anybody who has seen a signed request may send it again with additions, and these must have no
/// effect. So a second host, a second value of a header and a second value of a parameter are
/// refused, for every operation and every way to sign. No such request reaches OM.
#[tokio::test]
async fn nothing_can_be_added_to_a_signed_request() {
    let mut requests = 0;
    for (method, uri, _) in every_route("/bucket", "/key") {
        // Each route gets a new gateway, because a throttled one would not look at the signatures.
        let (gateway, om) = with_bucket().await;
        assert_eq!(verdict(&gateway, "PUT", "/private").await, "200");
        om.put_key("bucket", "key").await;
        om.put_key("private", "bucket/key").await;
        om.take_calls();

        for signing in [Signing::Header, Signing::Presigned, Signing::PresignedV2] {
            let call = TestRequest::new(method, &uri)
                .signing(signing)
                .header("x-amz-expected-bucket-owner", "main-id");
            let signed = call.request();
            let with_uri = |uri: String| {
                let mut request = signed.clone();
                *request.uri_mut() = uri.parse().unwrap();
                request
            };

            let mut changed = vec![with_uri(format!("http://private.localhost{}", signed.uri()))];
            let query = signed.uri().query().unwrap_or("");
            for pair in query.split('&').filter(|pair| !pair.is_empty()) {
                let name = pair.split('=').next().unwrap();
                changed.push(with_uri(format!("{}&{name}=other", signed.uri())));
                changed.push(with_uri(format!("{}?{name}=other&{query}", signed.uri().path())));
            }
            for name in signed.headers().keys() {
                let mut request = signed.clone();
                request.headers_mut().append(name, http::HeaderValue::from_static("other"));
                changed.push(request);
            }

            for request in changed {
                let shown = format!("{method} {} {:?}", request.uri(), request.headers());
                let response = call.send_as(request, &gateway).await;
                assert!(
                    [400, 403, 412, 501].contains(&response.status.as_u16()),
                    "{shown}: {}",
                    response.verdict()
                );
                let reached = om.take_calls();
                let harmless = ["GetSigningKey", "SignV2"];
                assert!(
                    reached.iter().all(|call| harmless.contains(call)),
                    "{shown} reached {reached:?}"
                );
                requests += 1;
            }
        }
    }

    assert!(requests > 1000, "{requests}");
}

/// A signature covers the values of a header joined by commas, and sorts parameters with the same
/// name. So one value must not be split into two lines, and two values must not change places.
#[tokio::test]
async fn a_signed_value_cannot_be_taken_apart() {
    let (gateway, om) = with_bucket().await;
    om.put_key("bucket", "a").await;
    let call = TestRequest::new("PUT", "/bucket/k").header("x-amz-copy-source", "/bucket/a,b");
    let mut request = call.request();
    request.headers_mut().insert("x-amz-copy-source", http::HeaderValue::from_static("/bucket/a"));
    request.headers_mut().append("x-amz-copy-source", http::HeaderValue::from_static("b"));
    assert_eq!(call.send_as(request, &gateway).await.verdict(), "400 InvalidArgument");
    assert_eq!(verdict(&gateway, "GET", "/bucket?prefix=a&prefix=b").await, "400 InvalidArgument");
}

/// SDKs put headers into the query of a URL that they sign.
#[tokio::test]
async fn headers_in_a_signed_query_count() {
    let (gateway, om) = with_bucket().await;
    for signing in [Signing::Presigned, Signing::PresignedV2] {
        let put = |uri: &'static str| {
            let gateway = gateway.clone();
            async move { put(uri, b"").signing(signing).send(&gateway).await.verdict() }
        };

        assert_eq!(
            put("/bucket/key?x-amz-meta-who=me&x-amz-storage-class=REDUCED_REDUNDANCY").await,
            "200"
        );
        let commit = om.take_commits().pop().unwrap();
        assert_eq!(commit.attributes.user_metadata, [("who".to_owned(), "me".to_owned())]);
        assert_eq!(commit.storage_class, wire::om::StorageClass::ReducedRedundancy);
        assert_eq!(put("/bucket/key?If-None-Match=%2A").await, "412 PreconditionFailed");

        // The JavaScript SDK adds the checksum of an empty body to every URL that it signs.
        assert_eq!(
            put("/bucket/key?x-amz-checksum-crc32=AAAAAA%3D%3D&x-amz-sdk-checksum-algorithm=CRC32")
                .await,
            "200"
        );
        om.take_commits();

        for (refused, expected) in [
            ("x-amz-acl=public-read", "400 AccessControlListNotSupported"),
            ("x-amz-grant-read=id%3Dx", "400 InvalidArgument"),
            ("x-amz-server-side-encryption=ROT13", "400 InvalidArgument"),
            ("x-amz-mfa=1", "501 NotImplemented"),
        ] {
            let uri = format!("/bucket/key?{refused}");
            let call = TestRequest::new("PUT", &uri)
                .header("content-length", "5")
                .body(b"bytes")
                .signing(signing);
            assert_eq!(call.send(&gateway).await.verdict(), expected, "{uri}");
        }

        // If the source of a copy is in the query, the empty body must not be stored instead.
        let copy = TestRequest::new("PUT", "/bucket/copy?x-amz-copy-source=%2Fbucket%2Fabsent")
            .signing(signing);
        assert_eq!(copy.send(&gateway).await.verdict(), "404 NoSuchKey");
        assert!(om.take_commits().is_empty());
    }
}

#[tokio::test]
async fn anonymous_and_strangers_are_refused() {
    let (gateway, om) = with_bucket().await;
    om.put_key("bucket", "key").await;

    for (method, uri, _) in every_route("/bucket", "/key") {
        let response = TestRequest::new(method, &uri).signing(Signing::None).send(&gateway).await;
        assert!(
            [400, 403, 412].contains(&response.status.as_u16()),
            "{method} {uri}: {}",
            response.verdict()
        );
        let response = TestRequest::new(method, &uri).by(ALT).send(&gateway).await;
        assert!(
            !response.status.is_success() || ["/", "/bucket"].contains(&uri.as_str()),
            "{method} {uri}"
        );
    }

    for (method, uri, expected) in [
        ("PUT", "/new-bucket", "403 AccessDenied"),
        ("PUT", "/absent/key", "404 NoSuchBucket"),
        ("GET", "/", "403 AccessDenied"),
    ] {
        let response = TestRequest::new(method, uri).signing(Signing::None).send(&gateway).await;
        assert_eq!(response.verdict(), expected, "{method} {uri}");
    }

    assert_eq!(verdict(&gateway, "GET", "/bucket/key?acl").await, "200");
    let response = TestRequest::new("GET", "/bucket?list-type=2").by(ALT).send(&gateway).await;
    assert_eq!(response.verdict(), "403 AccessDenied");
    let response = TestRequest::new("PUT", "/bucket").by(ALT).send(&gateway).await;
    assert_eq!(response.verdict(), "409 BucketAlreadyExists");
}

#[tokio::test]
async fn all_ways_to_sign_work() {
    let (gateway, _) = with_bucket().await;
    for signing in [Signing::Header, Signing::Presigned, Signing::PresignedV2] {
        let response =
            TestRequest::new("GET", "/bucket?location").signing(signing).send(&gateway).await;
        assert_eq!(response.verdict(), "200", "{signing:?}: {}", response.body);
    }
}

#[tokio::test]
async fn stale_knowledge_is_decided_again() {
    let (gateway, om) = with_bucket().await;
    assert_eq!(verdict(&gateway, "GET", "/bucket").await, "200");
    om.touch_bucket("bucket").await;
    assert_eq!(verdict(&gateway, "GET", "/bucket").await, "200");

    om.take_calls();
    om.touch_access_key(MAIN).await;
    assert_eq!(verdict(&gateway, "GET", "/bucket").await, "200");
    assert_eq!(om.take_calls(), ["ListKeys", "GetSigningKey", "ListKeys"]);

    // The permission that was cached for the former owner must not count.
    om.give_bucket("bucket", ALT).await;
    assert_eq!(verdict(&gateway, "GET", "/bucket").await, "403 AccessDenied");
    assert_eq!(TestRequest::new("GET", "/bucket").by(ALT).send(&gateway).await.verdict(), "200");
}

#[tokio::test]
async fn a_change_of_one_user_costs_the_others_nothing() {
    let (gateway, om) = with_bucket().await;
    for user in [MAIN, ALT] {
        assert_eq!(TestRequest::new("GET", "/").by(user).send(&gateway).await.verdict(), "200");
    }

    om.touch_access_key(ALT).await;
    om.take_calls();
    for uri in ["/", "/bucket"] {
        assert_eq!(verdict(&gateway, "GET", uri).await, "200");
    }
    assert_eq!(om.take_calls(), ["ListBuckets", "ListKeys"]);
    assert_eq!(TestRequest::new("GET", "/").by(ALT).send(&gateway).await.verdict(), "200");
    assert_eq!(om.take_calls(), ["ListBuckets", "GetSigningKey", "ListBuckets"]);
}

#[tokio::test]
async fn a_removed_access_key_is_refused_at_once() {
    for (method, uri) in
        [("GET", "/"), ("PUT", "/another"), ("HEAD", "/bucket"), ("GET", "/bucket")]
    {
        let (gateway, om) = with_bucket().await;
        assert_eq!(verdict(&gateway, "GET", "/bucket").await, "200");
        om.remove_access_key(MAIN).await;
        let response = verdict(&gateway, method, uri).await;
        assert!(
            ["403", "403 InvalidAccessKeyId"].contains(&response.as_str()),
            "{method} {uri}: {response}"
        );
        assert_eq!(TestRequest::new("GET", "/").by(ALT).send(&gateway).await.verdict(), "200");
    }
}

#[tokio::test]
async fn a_removed_access_key_has_no_identity() {
    let (gateway, om) = with_bucket().await;
    let ask = TestRequest {
        service: "sts",
        ..TestRequest::new("POST", "/").body(b"Action=GetCallerIdentity")
    };
    assert_eq!(ask.send(&gateway).await.element("UserId"), Some(&*wire::om::account_id("main-id")));
    om.give_access_key(MAIN, ALT).await;
    assert_eq!(ask.send(&gateway).await.element("UserId"), Some(&*wire::om::account_id("alt-id")));
    om.remove_access_key(MAIN).await;
    assert_eq!(ask.send(&gateway).await.verdict(), "403 InvalidClientTokenId");
}

#[tokio::test]
async fn a_new_owner_is_not_refused_by_what_a_gateway_remembers() {
    let (first, om) = with_bucket().await;
    let second = gateway_over(&om, GatewayConfig::default()).await;
    for gateway in [&first, &second] {
        assert_eq!(verdict(gateway, "GET", "/bucket").await, "200");
    }

    assert_eq!(verdict(&first, "DELETE", "/bucket").await, "204");
    assert_eq!(TestRequest::new("PUT", "/bucket").by(ALT).send(&first).await.verdict(), "200");
    assert_eq!(TestRequest::new("GET", "/bucket").by(ALT).send(&second).await.verdict(), "200");
    assert_eq!(verdict(&second, "GET", "/bucket").await, "403 AccessDenied");

    // The first user's access key now belongs to the second. SDKs repeat a request after a 503.
    om.give_access_key(MAIN, ALT).await;
    assert_eq!(verdict(&second, "GET", "/bucket").await, "503 ServiceUnavailable");
    assert_eq!(verdict(&second, "GET", "/bucket").await, "200");
}

#[tokio::test]
async fn expected_bucket_owner_is_compared() {
    let (gateway, _) = with_bucket().await;
    let call = |owner: &'static str| {
        TestRequest::new("GET", "/bucket").header("x-amz-expected-bucket-owner", owner)
    };
    assert_eq!(call("main-id").send(&gateway).await.verdict(), "200");
    assert_eq!(call("111122223333").send(&gateway).await.verdict(), "403 AccessDenied");
    let malformed = call("\u{e9}").send(&gateway).await;
    assert_eq!(malformed.verdict(), "400 InvalidBucketOwnerAWSAccountID");
}

/// A copy can state the owner that it expects for each of its two buckets.
#[tokio::test]
async fn expected_owner_of_a_copys_source_is_compared() {
    let (gateway, om) = with_bucket().await;
    assert_eq!(verdict(&gateway, "PUT", "/other").await, "200");
    om.put_key("other", "source").await;
    let begun = TestRequest::new("POST", "/bucket/key?uploads").send(&gateway).await;
    let part = format!("/bucket/key?partNumber=1&uploadId={}", begun.element("UploadId").unwrap());

    for uri in ["/bucket/key", &part] {
        let copy = |source, target| {
            TestRequest::new("PUT", uri)
                .header("x-amz-copy-source", "other/source")
                .header("x-amz-source-expected-bucket-owner", source)
                .header("x-amz-expected-bucket-owner", target)
        };

        om.take_calls();
        assert_eq!(
            copy("111122223333", "main-id").send(&gateway).await.verdict(),
            "403 AccessDenied",
            "{uri}"
        );
        assert_eq!(
            copy("main-id", "111122223333").send(&gateway).await.verdict(),
            "403 AccessDenied",
            "{uri}"
        );
        let written = ["CopyKey", "CommitKey", "CommitPart"];
        assert!(!om.take_calls().iter().any(|call| written.contains(call)), "{uri}");
        assert_eq!(copy("main-id", "main-id").send(&gateway).await.verdict(), "200", "{uri}");
    }
}
