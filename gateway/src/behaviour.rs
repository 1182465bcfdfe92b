//! Tests of whole requests, from the head to the answer, with a real OM.

use std::sync::Arc;
use std::time::Duration;

use http::header::CONNECTION;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;
use wire::block::Replication;
use wire::limits::BUCKET_CURRENT;
use wire::status::Status;

use crate::access::gateway::Gateway;
use crate::config::GatewayConfig;
use crate::protocol::response::iso_date;
use crate::routes::every_route;
use crate::testing::om::TestOm;
use crate::testing::{ALT, Call, MAIN, Signing, gateway, gateway_over, gateway_with};

async fn verdict(gateway: &Arc<Gateway>, method: &str, uri: &str) -> String {
    Call::new(method, uri).send(gateway).await.verdict()
}

async fn with_bucket() -> (Arc<Gateway>, Arc<TestOm>) {
    let (gateway, om) = gateway().await;
    assert_eq!(verdict(&gateway, "PUT", "/bucket").await, "200");
    om.take_calls();
    (gateway, om)
}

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
                let mut call = Call::new(method, &uri).signing(signing);
                call.payload = payload;
                for (access_key, secret) in [(call.access_key, "wrong"), ("NOBODY", "secret")] {
                    let mut call = call.clone();
                    (call.access_key, call.secret) = (access_key, secret.to_owned());
                    let answer = call.send(&gateway).await;
                    let status = answer.status.as_u16();
                    assert!(
                        [400, 403, 404, 405, 412, 501].contains(&status),
                        "{method} {uri} {signing:?} {payload:?}: {}",
                        answer.verdict()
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
    let (gateway, om) = with_bucket().await;
    assert_eq!(verdict(&gateway, "PUT", "/private").await, "200");
    om.put_key("bucket", "key").await;
    om.put_key("private", "bucket/key").await;
    om.take_calls();
    let mut requests = 0;
    for (method, uri, _) in every_route("/bucket", "/key") {
        for signing in [Signing::Header, Signing::Presigned, Signing::PresignedV2] {
            let call = Call::new(method, &uri)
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
                let answer = call.send_as(request, &gateway).await;
                assert!(
                    [400, 403, 412, 501].contains(&answer.status.as_u16()),
                    "{shown}: {}",
                    answer.verdict()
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
    let call = Call::new("PUT", "/bucket/k").header("x-amz-copy-source", "/bucket/a,b");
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
            let call = Call::new("PUT", &uri)
                .header("content-length", "5")
                .body(b"bytes")
                .signing(signing);
            assert_eq!(call.send(&gateway).await.verdict(), expected, "{uri}");
        }
        // If the source of a copy is in the query, the empty body must not be stored instead.
        let copy =
            Call::new("PUT", "/bucket/copy?x-amz-copy-source=%2Fbucket%2Fabsent").signing(signing);
        assert_eq!(copy.send(&gateway).await.verdict(), "404 NoSuchKey");
        assert!(om.take_commits().is_empty());
    }
}

#[tokio::test]
async fn anonymous_and_strangers_are_refused() {
    let (gateway, om) = with_bucket().await;
    om.put_key("bucket", "key").await;
    for (method, uri, _) in every_route("/bucket", "/key") {
        let answer = Call::new(method, &uri).signing(Signing::None).send(&gateway).await;
        assert!(
            [400, 403, 412].contains(&answer.status.as_u16()),
            "{method} {uri}: {}",
            answer.verdict()
        );
        let answer = Call::new(method, &uri).by(ALT).send(&gateway).await;
        assert!(
            !answer.status.is_success() || ["/", "/bucket"].contains(&uri.as_str()),
            "{method} {uri}"
        );
    }
    for (method, uri, expected) in [
        ("PUT", "/new-bucket", "403 AccessDenied"),
        ("PUT", "/absent/key", "404 NoSuchBucket"),
        ("GET", "/", "403 AccessDenied"),
    ] {
        let answer = Call::new(method, uri).signing(Signing::None).send(&gateway).await;
        assert_eq!(answer.verdict(), expected, "{method} {uri}");
    }
    assert_eq!(verdict(&gateway, "GET", "/bucket/key?acl").await, "200");
    let answer = Call::new("GET", "/bucket?list-type=2").by(ALT).send(&gateway).await;
    assert_eq!(answer.verdict(), "403 AccessDenied");
    let answer = Call::new("PUT", "/bucket").by(ALT).send(&gateway).await;
    assert_eq!(answer.verdict(), "409 BucketAlreadyExists");
}

#[tokio::test]
async fn all_ways_to_sign_work() {
    let (gateway, _) = with_bucket().await;
    for signing in [Signing::Header, Signing::Presigned, Signing::PresignedV2] {
        let answer = Call::new("GET", "/bucket?location").signing(signing).send(&gateway).await;
        assert_eq!(answer.verdict(), "200", "{signing:?}: {}", answer.body);
    }
}

#[tokio::test]
async fn buckets_live_and_die() {
    let (gateway, om) = with_bucket().await;
    assert_eq!(verdict(&gateway, "PUT", "/bucket").await, "200");
    assert_eq!(verdict(&gateway, "HEAD", "/bucket/").await, "200");
    assert_eq!(verdict(&gateway, "PUT", "/Bad_Name").await, "400 InvalidBucketName");
    assert_eq!(verdict(&gateway, "GET", "/absent").await, "404 NoSuchBucket");
    let head = Call::new("HEAD", "/absent").send(&gateway).await;
    assert_eq!((head.status.as_u16(), head.body.as_str()), (404, ""));
    assert_eq!(head.headers["x-amz-bucket-region"], "us-east-1");
    om.put_key("bucket", "key").await;
    assert_eq!(verdict(&gateway, "DELETE", "/bucket").await, "409 BucketNotEmpty");
    assert_eq!(verdict(&gateway, "DELETE", "/bucket/key").await, "204");
    assert_eq!(verdict(&gateway, "DELETE", "/bucket/key").await, "204");
    assert_eq!(verdict(&gateway, "DELETE", "/bucket").await, "204");
    assert_eq!(verdict(&gateway, "DELETE", "/bucket").await, "404 NoSuchBucket");
    assert_eq!(verdict(&gateway, "GET", "/bucket").await, "404 NoSuchBucket");
}

#[tokio::test]
async fn location_is_kept_and_region_decides_about_repeats() {
    let config = GatewayConfig { region: "eu-north-1".to_owned(), ..GatewayConfig::default() };
    let (gateway, _) = gateway_with(config).await;
    assert_eq!(verdict(&gateway, "PUT", "/plain").await, "200");
    assert_eq!(verdict(&gateway, "PUT", "/plain").await, "409 BucketAlreadyOwnedByYou");
    let answer = Call::new("GET", "/plain?location").send(&gateway).await;
    assert_eq!(answer.body.split("\">").nth(1), Some("eu-north-1</LocationConstraint>"));
    let body = b"<CreateBucketConfiguration><Location/></CreateBucketConfiguration>";
    assert_eq!(
        Call::new("PUT", "/third").body(body).send(&gateway).await.verdict(),
        "501 NotImplemented"
    );
    assert_eq!(
        Call::new("PUT", "/third").body(b"<Other/>").send(&gateway).await.verdict(),
        "400 MalformedXML"
    );
    assert_eq!(verdict(&gateway, "GET", "/third").await, "404 NoSuchBucket");
}

#[tokio::test]
async fn list_buckets_pages() {
    let (gateway, _) = gateway().await;
    for name in ["/aaa", "/abb", "/bcc"] {
        verdict(&gateway, "PUT", name).await;
    }
    Call::new("PUT", "/foreign").by(ALT).send(&gateway).await;
    let all = Call::new("GET", "/").send(&gateway).await;
    assert_eq!(all.elements("Name"), ["aaa", "abb", "bcc"]);
    assert_eq!((all.element("ID"), all.element("ContinuationToken")), (Some("main-id"), None));
    let first = Call::new("GET", "/?max-buckets=2").send(&gateway).await;
    let uri = format!(
        "/?max-buckets=2&continuation-token={}",
        first.element("ContinuationToken").unwrap()
    );
    let second = Call::new("GET", &uri).send(&gateway).await;
    assert_eq!((second.elements("Name"), second.element("ContinuationToken")), (vec!["bcc"], None));
    assert_eq!(
        Call::new("GET", "/?prefix=a").send(&gateway).await.elements("Name"),
        ["aaa", "abb"]
    );
    assert!(
        Call::new("GET", "/?bucket-region=mars").send(&gateway).await.elements("Name").is_empty()
    );
    for bad in ["/?max-buckets=0", "/?max-buckets=x", "/?continuation-token=%21"] {
        assert_eq!(verdict(&gateway, "GET", bad).await, "400 InvalidArgument", "{bad}");
    }
}

#[tokio::test]
async fn listings_page_and_group() {
    let (gateway, om) = with_bucket().await;
    for key in ["a/1", "a/2", "b", "c+d e", "z/9"] {
        om.put_key("bucket", key).await;
    }
    let list = |uri: &'static str| {
        let gateway = gateway.clone();
        async move { Call::new("GET", uri).send(&gateway).await }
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
    let next = Call::new("GET", &uri).send(&gateway).await;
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
async fn many_keys_are_deleted_each_for_itself() {
    let (gateway, om) = with_bucket().await;
    let mut body = "<Delete>".to_owned();
    for n in 0..150 {
        om.put_key("bucket", &format!("k{n:03}")).await;
        body += &format!("<Object><Key>k{n:03}</Key></Object>");
    }
    body += "<Object><Key>gone</Key><VersionId>null</VersionId></Object><Object><Key>k</Key>\
             <VersionId>7</VersionId></Object>";
    body += "<Object><Key>no</Key><ETag>x</ETag></Object></Delete>";
    let md5 = {
        use base64::Engine;
        use md5::{Digest, Md5};
        base64::engine::general_purpose::STANDARD.encode(Md5::digest(&body))
    };
    let call = || Call::new("POST", "/bucket?delete").body(body.as_bytes());
    assert_eq!(call().send(&gateway).await.verdict(), "400 InvalidRequest");
    let wrong = call().header("content-md5", "1B2M2Y8AsgTpgAmY7PhCfg==").send(&gateway).await;
    assert_eq!(wrong.verdict(), "400 BadDigest");
    let answer = call().header("content-md5", &md5).send(&gateway).await;
    assert_eq!(answer.status.as_u16(), 200);
    assert_eq!(answer.elements("Deleted").len(), 151);
    assert_eq!(answer.elements("Code"), ["NoSuchVersion", "NoSuchKey"]);
    assert_eq!(verdict(&gateway, "DELETE", "/bucket").await, "204");
}

#[tokio::test]
async fn unbuilt_things_are_refused_by_name() {
    let (gateway, om) = with_bucket().await;
    for (method, uri, name) in [
        ("PUT", "/bucket?replication", "PutBucketReplication"),
        ("POST", "/bucket/key?restore", "RestoreObject"),
        ("PUT", "/bucket?new-thing", "new-thing"),
    ] {
        let answer = Call::new(method, uri).send(&gateway).await;
        assert_eq!(answer.verdict(), "501 NotImplemented", "{method} {uri}");
        assert!(answer.element("Message").unwrap().contains(name), "{}", answer.body);
    }
    let answer = Call::new("PUT", "/another").header("x-amz-mfa", "x").send(&gateway).await;
    assert_eq!(answer.verdict(), "501 NotImplemented");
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
    assert_eq!(Call::new("GET", "/bucket").by(ALT).send(&gateway).await.verdict(), "200");
}

#[tokio::test]
async fn a_change_of_one_user_costs_the_others_nothing() {
    let (gateway, om) = with_bucket().await;
    for user in [MAIN, ALT] {
        assert_eq!(Call::new("GET", "/").by(user).send(&gateway).await.verdict(), "200");
    }
    om.touch_access_key(ALT).await;
    om.take_calls();
    for uri in ["/", "/bucket"] {
        assert_eq!(verdict(&gateway, "GET", uri).await, "200");
    }
    assert_eq!(om.take_calls(), ["ListBuckets", "ListKeys"]);
    assert_eq!(Call::new("GET", "/").by(ALT).send(&gateway).await.verdict(), "200");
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
        let answer = verdict(&gateway, method, uri).await;
        assert!(
            ["403", "403 InvalidAccessKeyId"].contains(&answer.as_str()),
            "{method} {uri}: {answer}"
        );
        assert_eq!(Call::new("GET", "/").by(ALT).send(&gateway).await.verdict(), "200");
    }
}

#[tokio::test]
async fn a_removed_access_key_has_no_identity() {
    let (gateway, om) = with_bucket().await;
    let ask = Call { service: "sts", ..Call::new("POST", "/").body(b"Action=GetCallerIdentity") };
    assert_eq!(ask.send(&gateway).await.element("UserId"), Some("main-id"));
    om.give_access_key(MAIN, ALT).await;
    assert_eq!(ask.send(&gateway).await.element("UserId"), Some("alt-id"));
    om.remove_access_key(MAIN).await;
    assert_eq!(ask.send(&gateway).await.verdict(), "403 InvalidAccessKeyId");
}

#[tokio::test]
async fn a_new_owner_is_not_refused_by_what_a_gateway_remembers() {
    let (first, om) = with_bucket().await;
    let second = gateway_over(&om, GatewayConfig::default()).await;
    for gateway in [&first, &second] {
        assert_eq!(verdict(gateway, "GET", "/bucket").await, "200");
    }
    assert_eq!(verdict(&first, "DELETE", "/bucket").await, "204");
    assert_eq!(Call::new("PUT", "/bucket").by(ALT).send(&first).await.verdict(), "200");
    assert_eq!(Call::new("GET", "/bucket").by(ALT).send(&second).await.verdict(), "200");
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
        Call::new("GET", "/bucket").header("x-amz-expected-bucket-owner", owner)
    };
    assert_eq!(call("main-id").send(&gateway).await.verdict(), "200");
    assert_eq!(call("alt-id").send(&gateway).await.verdict(), "403 AccessDenied");
    assert_eq!(call("\u{e9}").send(&gateway).await.verdict(), "403 AccessDenied");
}

/// A copy can state the owner that it expects for each of its two buckets.
#[tokio::test]
async fn expected_owner_of_a_copys_source_is_compared() {
    let (gateway, om) = with_bucket().await;
    assert_eq!(verdict(&gateway, "PUT", "/other").await, "200");
    om.put_key("other", "source").await;
    let begun = Call::new("POST", "/bucket/key?uploads").send(&gateway).await;
    let part = format!("/bucket/key?partNumber=1&uploadId={}", begun.element("UploadId").unwrap());
    for uri in ["/bucket/key", &part] {
        let copy = |source, target| {
            Call::new("PUT", uri)
                .header("x-amz-copy-source", "other/source")
                .header("x-amz-source-expected-bucket-owner", source)
                .header("x-amz-expected-bucket-owner", target)
        };
        om.take_calls();
        assert_eq!(
            copy("alt-id", "main-id").send(&gateway).await.verdict(),
            "403 AccessDenied",
            "{uri}"
        );
        assert_eq!(
            copy("main-id", "alt-id").send(&gateway).await.verdict(),
            "403 AccessDenied",
            "{uri}"
        );
        let written = ["CopyKey", "CommitKey", "CommitPart"];
        assert!(!om.take_calls().iter().any(|call| written.contains(call)), "{uri}");
        assert_eq!(copy("main-id", "main-id").send(&gateway).await.verdict(), "200", "{uri}");
    }
}

/// Begins an upload and stores an empty part 1. Returns the URI that completes the upload.
async fn begin_upload(
    gateway: &Arc<Gateway>,
    uri: &str,
    headers: &[(&'static str, &'static str)],
) -> String {
    let create_uri = format!("{uri}?uploads");
    let mut create = Call::new("POST", &create_uri);
    create.headers.extend(headers);
    let begun = create.send(gateway).await;
    let id = begun.element("UploadId").unwrap();
    let part_uri = format!("{uri}?uploadId={id}&partNumber=1");
    let mut part = put(&part_uri, b"");
    if headers.contains(&("x-amz-checksum-algorithm", "CRC32")) {
        part = part.header("x-amz-checksum-crc32", "AAAAAA==");
    }
    assert_eq!(part.send(gateway).await.verdict(), "200");
    format!("{uri}?uploadId={id}")
}

/// Returns the body that completes an upload of one empty part. `checksum` is an XML element or
/// empty.
fn complete_body(checksum: &str) -> String {
    format!(
        "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber>\
         <ETag>d41d8cd98f00b204e9800998ecf8427e</ETag>{checksum}</Part>\
         </CompleteMultipartUpload>"
    )
}

/// The checksum of an empty part.
const CRC32_OF_NOTHING: &str = "<ChecksumCRC32>AAAAAA==</ChecksumCRC32>";

#[tokio::test]
async fn uploads_begin_list_and_end() {
    let (gateway, _) = with_bucket().await;
    let begun = Call::new("POST", "/bucket/key?uploads")
        .header("x-amz-checksum-algorithm", "CRC32")
        .send(&gateway)
        .await;
    assert_eq!(begun.headers["x-amz-checksum-type"], "COMPOSITE");
    let id = begun.element("UploadId").unwrap();
    let listed = Call::new("GET", "/bucket?uploads").send(&gateway).await;
    assert_eq!((listed.element("UploadId"), listed.element("Key")), (Some(id), Some("key")));
    let uri = format!("/bucket/key?uploadId={id}");
    let parts = Call::new("GET", &uri).send(&gateway).await;
    assert_eq!(
        (parts.element("MaxParts"), parts.element("ChecksumAlgorithm")),
        (Some("1000"), Some("CRC32"))
    );
    assert_eq!(Call::new("POST", &uri).send(&gateway).await.verdict(), "400 MalformedXML");
    let body = complete_body(CRC32_OF_NOTHING);
    let absent = Call::new("POST", &uri).body(body.as_bytes()).send(&gateway).await;
    assert_eq!(absent.verdict(), "400 InvalidPart");
    assert_eq!(verdict(&gateway, "DELETE", &uri).await, "204");
    assert_eq!(verdict(&gateway, "DELETE", &uri).await, "404 NoSuchUpload");
    assert_eq!(verdict(&gateway, "GET", "/bucket/key?uploadId=x").await, "404 NoSuchUpload");
}

#[tokio::test]
async fn errors_carry_the_request_id_of_their_header() {
    let (gateway, _) = gateway().await;
    let answer = Call::new("GET", "/absent/k%3C").send(&gateway).await;
    assert_eq!(answer.element("RequestId"), answer.headers["x-amz-request-id"].to_str().ok());
    assert_eq!(answer.element("Resource"), Some("/absent/k%3C"));
    assert!(answer.headers.contains_key("x-amz-id-2") && answer.headers["server"] == "ferrozone");
}

/// Starts a gateway that listens on a socket.
async fn served() -> (std::net::SocketAddr, CancellationToken, tokio::task::JoinHandle<()>) {
    served_with(GatewayConfig::default()).await
}

async fn served_with(
    config: GatewayConfig,
) -> (std::net::SocketAddr, CancellationToken, tokio::task::JoinHandle<()>) {
    let (gateway, _) = gateway_with(config).await;
    assert_eq!(verdict(&gateway, "PUT", "/bucket").await, "200");
    serve(&gateway).await
}

async fn serve(
    gateway: &Arc<Gateway>,
) -> (std::net::SocketAddr, CancellationToken, tokio::task::JoinHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let shutdown = CancellationToken::new();
    let serving = gateway.clone().serve(listener, None, shutdown.clone());
    (address, shutdown, tokio::spawn(async move { serving.await.unwrap() }))
}

#[tokio::test]
async fn another_replication_holds_for_new_keys_once_it_is_named() {
    let (gateway, om) = gateway().await;
    assert_eq!(verdict(&gateway, "PUT", "/bucket").await, "200");
    assert_eq!(put("/bucket/key", b"").send(&gateway).await.verdict(), "200");
    om.set_replication("bucket", Replication::Three).await;
    // The operator's command waits this long before it reports that the change is in force.
    tokio::time::sleep(BUCKET_CURRENT).await;
    om.take_calls();
    om.take_commits();
    for key in ["/bucket/key", "/bucket/other"] {
        assert_eq!(put(key, b"").send(&gateway).await.verdict(), "200");
        assert_eq!(om.take_commits()[0].replication, Replication::Three);
    }
    assert_eq!(om.take_calls()[0], "GetBucket");
}

#[tokio::test]
async fn storage_class_chooses_the_replication() {
    let (gateway, om) = gateway().await;
    assert_eq!(verdict(&gateway, "PUT", "/bucket").await, "200");
    for (bucket, class, replication) in [
        (Replication::One, None, Replication::One),
        (Replication::Three, None, Replication::Three),
        (Replication::Three, Some("STANDARD"), Replication::Three),
        (Replication::Three, Some("REDUCED_REDUNDANCY"), Replication::One),
        (Replication::One, Some("REDUCED_REDUNDANCY"), Replication::One),
        (Replication::Three, Some("STANDARD_IA"), Replication::Three),
        (Replication::Three, Some("ONEZONE_IA"), Replication::Three),
    ] {
        // The gateway's cache is outdated now. It learns of the change from the look-up or from the
        // commit.
        om.set_replication("bucket", bucket).await;
        assert_eq!(verdict(&gateway, "HEAD", "/bucket").await, "200");
        let mut call = put("/bucket/key", b"");
        if let Some(class) = class {
            call = call.header("x-amz-storage-class", class);
        }
        assert_eq!(call.send(&gateway).await.verdict(), "200");
        assert_eq!(om.take_commits()[0].replication, replication, "{bucket:?} {class:?}");

        let shown = class.filter(|class| *class != "STANDARD");
        let head = Call::new("HEAD", "/bucket/key").send(&gateway).await;
        assert_eq!(
            head.headers.get("x-amz-storage-class").map(|value| value.to_str().unwrap()),
            shown
        );
        let list = Call::new("GET", "/bucket?list-type=2").send(&gateway).await;
        assert_eq!(list.element("StorageClass"), Some(class.unwrap_or("STANDARD")));
    }
}

#[tokio::test]
async fn witness_is_told_only_where_it_is_configured() {
    for witness in [false, true] {
        let (gateway, _) =
            gateway_with(GatewayConfig { witness, ..GatewayConfig::default() }).await;
        assert_eq!(verdict(&gateway, "PUT", "/bucket").await, "200");
        let mut last = 0;
        for (method, uri, status, is_write) in [
            ("PUT", "/bucket/key", 200, true),
            ("HEAD", "/bucket/key", 200, false),
            ("PUT", "/bucket/key", 200, true),
            ("GET", "/bucket?list-type=2", 200, false),
            ("GET", "/bucket/nothing", 404, false),
            ("DELETE", "/bucket/key", 204, true),
            ("GET", "/bucket/key", 404, false),
        ] {
            let call = if method == "PUT" { put(uri, b"") } else { Call::new(method, uri) };
            let answer = call.send(&gateway).await;
            assert_eq!(answer.status.as_u16(), status, "{method} {uri}");
            let shown =
                answer.headers.get("x-ferrozone-witness").map(|value| value.to_str().unwrap());
            assert_eq!(shown.is_some(), witness, "{method} {uri}");
            // Each write has its own index, and a later read has at least the same one.
            let index = shown.map_or(0, |text| text.parse().unwrap());
            assert!(
                index > last || index == last && !(is_write && witness),
                "{method} {uri}: {index} after {last}"
            );
            last = index;
        }
    }
}

#[tokio::test]
async fn a_configuration_is_kept_answered_and_deleted() {
    let (gateway, om) = with_bucket().await;
    let tags = "<TagSet><Tag><Key>team</Key><Value>a b</Value></Tag></TagSet>";
    let body = format!("<Tagging>{tags}</Tagging>");
    let put = Call::new("PUT", "/bucket?tagging").body(body.as_bytes());
    assert_eq!(put.send(&gateway).await.verdict(), "204");
    let second = gateway_over(&om, GatewayConfig::default()).await;
    for gateway in [&gateway, &second] {
        assert!(Call::new("GET", "/bucket?tagging").send(gateway).await.body.contains(tags));
    }
    assert_eq!(
        Call::new("GET", "/bucket?tagging").by(ALT).send(&gateway).await.verdict(),
        "403 AccessDenied"
    );
    let wrong =
        Call::new("PUT", "/bucket?tagging").body(b"<Tagging><TagSet><Tag/></TagSet></Tagging>");
    assert_eq!(wrong.send(&gateway).await.verdict(), "400 MalformedXML");
    for _ in 0..2 {
        assert_eq!(verdict(&gateway, "DELETE", "/bucket?tagging").await, "204");
        assert_eq!(verdict(&second, "GET", "/bucket?tagging").await, "404 NoSuchTagSet");
    }
    // A new bucket with the same name must not get the old one's configuration.
    assert_eq!(put.send(&gateway).await.verdict(), "204");
    assert_eq!(verdict(&gateway, "DELETE", "/bucket").await, "204");
    assert_eq!(verdict(&gateway, "PUT", "/bucket").await, "200");
    assert_eq!(verdict(&second, "GET", "/bucket?tagging").await, "404 NoSuchTagSet");
}

#[tokio::test]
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
            Call::new("GET", "/bucket/key"),
            Call::new("DELETE", "/bucket/key"),
            Call::new("GET", "/bucket?list-type=2"),
            Call::new("POST", "/bucket/key?uploads"),
            Call::new("PUT", "/other"),
        ] {
            let answer = call.send(&gateway).await;
            assert_eq!(answer.verdict(), code, "{} {}", call.method, call.uri);
            assert_eq!(answer.headers["retry-after"], "1");
            assert!(!answer.body.contains("/var"), "{}", answer.body);
        }
    }
    // Without datanodes, OM cannot lend block ids but answers everything else.
    om.fail(None);
    om.lends_nothing();
    let answer = put("/bucket/key", b"bytes").send(&gateway).await;
    assert_eq!(answer.verdict(), "503 SlowDown");
    assert_eq!(put("/bucket/empty", b"").send(&gateway).await.verdict(), "200");
}

fn put<'a>(uri: &'a str, body: &'a [u8]) -> Call<'a> {
    let length = if body.is_empty() { "0" } else { "5" };
    Call::new("PUT", uri).body(body).header("content-length", length)
}

/// Reads until `end` has been seen or the connection ends.
async fn read_until(stream: &mut TcpStream, end: &str) -> String {
    let mut seen = Vec::new();
    let mut buffer = [0; 4096];
    while !String::from_utf8_lossy(&seen).contains(end) {
        match tokio::time::timeout(Duration::from_secs(20), stream.read(&mut buffer)).await.unwrap()
        {
            Ok(0) | Err(_) => break,
            Ok(count) => seen.extend_from_slice(&buffer[..count]),
        }
    }
    String::from_utf8(seen).unwrap()
}

#[tokio::test]
async fn refused_expectation_gets_no_100_and_a_close() {
    let (address, shutdown, served) = served().await;
    let mut stream = TcpStream::connect(address).await.unwrap();
    let request =
        Call::new("PUT", "/absent?acl").header("expect", "100-continue").body(b"0123456789").wire();
    let head = &request[..request.len() - 10];
    stream.write_all(head).await.unwrap();
    let answer = read_until(&mut stream, "</Error>").await;
    assert!(answer.starts_with("HTTP/1.1 404 "), "{answer}");
    assert!(answer.to_lowercase().contains(&format!("{CONNECTION}: close")), "{answer}");
    assert_eq!(read_until(&mut stream, "never").await, "");
    shutdown.cancel();
    served.await.unwrap();
}

#[tokio::test]
async fn body_that_would_pass_a_quota_is_refused_before_it_is_read() {
    let (gateway, om) = with_bucket().await;
    om.bound_bucket("bucket").await;
    let (address, shutdown, served) = serve(&gateway).await;
    let mut stream = TcpStream::connect(address).await.unwrap();
    let body = vec![b'x'; 2_000_000];
    let request =
        Call::new("PUT", "/bucket/key").header("expect", "100-continue").body(&body).wire();
    stream.write_all(&request[..request.len() - body.len()]).await.unwrap();
    let answer = read_until(&mut stream, "</Error>").await;
    assert!(answer.starts_with("HTTP/1.1 403 ") && answer.contains("QuotaExceeded"), "{answer}");
    let calls = om.take_calls();
    assert!(calls.contains(&"CheckQuota") && !calls.contains(&"TakeLoan"), "{calls:?}");
    // For a short body only the commit checks the quota.
    put("/bucket/key", b"bytes").send(&gateway).await;
    assert!(!om.take_calls().contains(&"CheckQuota"));
    shutdown.cancel();
    served.await.unwrap();
}

#[tokio::test]
async fn connection_survives_a_refused_body() {
    let (address, shutdown, served) = served().await;
    let mut stream = TcpStream::connect(address).await.unwrap();
    let body = vec![b'x'; 300_000];
    let request = Call::new("PUT", "/absent?acl").body(&body).wire();
    stream.write_all(&request).await.unwrap();
    assert!(read_until(&mut stream, "</Error>").await.contains("NoSuchBucket"));
    stream.write_all(&Call::new("GET", "/bucket?location").wire()).await.unwrap();
    assert!(read_until(&mut stream, "LocationConstraint>").await.starts_with("HTTP/1.1 200 "));
    shutdown.cancel();
    served.await.unwrap();
}

#[tokio::test]
async fn shutdown_closes_idle_connections_and_refuses_new_ones() {
    let (address, shutdown, served) = served().await;
    let mut idle = TcpStream::connect(address).await.unwrap();
    idle.write_all(&Call::new("GET", "/bucket?location").wire()).await.unwrap();
    assert!(!read_until(&mut idle, "LocationConstraint>").await.is_empty());
    shutdown.cancel();
    served.await.unwrap();
    assert_eq!(read_until(&mut idle, "never").await, "");
    assert!(TcpStream::connect(address).await.is_err());
}

/// Timeouts that are short enough for a test.
fn impatient() -> GatewayConfig {
    GatewayConfig {
        header_timeout: Duration::from_millis(100),
        idle_timeout: Duration::from_millis(100),
        body_rate_window: Duration::from_millis(200),
        ..GatewayConfig::default()
    }
}

#[tokio::test]
async fn slow_heads_idle_connections_and_slow_bodies_are_ended() {
    let (address, shutdown, served) = served_with(impatient()).await;
    let mut silent = TcpStream::connect(address).await.unwrap();
    assert_eq!(read_until(&mut silent, "never").await, "");
    let mut slow = TcpStream::connect(address).await.unwrap();
    slow.write_all(b"GET / HTTP/1.1\r\nHost:").await.unwrap();
    assert_eq!(read_until(&mut slow, "never").await, "");
    let mut stuck = TcpStream::connect(address).await.unwrap();
    let request = Call::new("PUT", "/new-bucket").body(&[b'x'; 1000]).wire();
    stuck.write_all(&request[..request.len() - 900]).await.unwrap();
    let answer = read_until(&mut stuck, "</Error>").await;
    assert!(answer.starts_with("HTTP/1.1 400 ") && answer.contains("RequestTimeout"), "{answer}");
    shutdown.cancel();
    served.await.unwrap();
}

#[tokio::test]
async fn a_connection_too_many_is_told_so() {
    // A proxy's connections are never closed to make room.
    let trusted_proxies = vec!["127.0.0.0/8".parse().unwrap()];
    let config = GatewayConfig { connections_max: 2, trusted_proxies, ..GatewayConfig::default() };
    let (address, shutdown, served) = served_with(config).await;
    let _kept =
        [TcpStream::connect(address).await.unwrap(), TcpStream::connect(address).await.unwrap()];
    let mut third = TcpStream::connect(address).await.unwrap();
    let answer = read_until(&mut third, "</Error>").await;
    assert!(answer.starts_with("HTTP/1.1 503 ") && answer.contains("SlowDown"), "{answer}");
    shutdown.cancel();
    served.await.unwrap();
}

/// Sends a signed request and waits for its answer.
async fn ask(stream: &mut TcpStream) {
    stream.write_all(&Call::new("GET", "/bucket?location").wire()).await.unwrap();
    assert!(read_until(stream, "LocationConstraint>").await.starts_with("HTTP/1.1 200 "));
}

#[tokio::test]
async fn connections_that_sign_nothing_make_room_for_others() {
    // Each address may have two of the sixteen connections without a signed request.
    let config = GatewayConfig { connections_max: 16, ..GatewayConfig::default() };
    let (address, shutdown, served) = served_with(config).await;
    let mut signed = Vec::new();
    for _ in 0..4 {
        signed.push(TcpStream::connect(address).await.unwrap());
        ask(signed.last_mut().unwrap()).await;
    }
    let mut silent = TcpStream::connect(address).await.unwrap();
    let mut unsigned = TcpStream::connect(address).await.unwrap();
    unsigned.write_all(b"GET / HTTP/1.1\r\nHost: s3\r\n\r\n").await.unwrap();
    assert!(read_until(&mut unsigned, "</Error>").await.starts_with("HTTP/1.1 403 "));
    let mut next = TcpStream::connect(address).await.unwrap();
    assert_eq!(read_until(&mut silent, "never").await, "", "the oldest goes");
    let mut last = TcpStream::connect(address).await.unwrap();
    assert_eq!(read_until(&mut unsigned, "never").await, "", "a refused request is no proof");
    for stream in signed.iter_mut().chain([&mut next, &mut last]) {
        ask(stream).await;
    }
    shutdown.cancel();
    served.await.unwrap();
}

#[tokio::test]
async fn users_behind_a_proxy_are_not_one_address() {
    let trusted_proxies = vec!["127.0.0.0/8".parse().unwrap()];
    let config = GatewayConfig { connections_max: 16, trusted_proxies, ..GatewayConfig::default() };
    let (address, shutdown, served) = served_with(config).await;
    let mut silent = Vec::new();
    for _ in 0..10 {
        silent.push(TcpStream::connect(address).await.unwrap());
    }
    for stream in &mut silent {
        ask(stream).await;
    }
    shutdown.cancel();
    served.await.unwrap();
}

#[tokio::test]
async fn a_time_is_the_same_in_listings_and_headers() {
    let (gateway, om) = with_bucket().await;
    om.put_key("bucket", "key").await;
    let head = Call::new("HEAD", "/bucket/key").send(&gateway).await;
    let modified =
        httpdate::parse_http_date(head.headers["last-modified"].to_str().unwrap()).unwrap();
    let modified_ms = modified.duration_since(std::time::UNIX_EPOCH).unwrap().as_millis() as u64;
    let expected = iso_date(modified_ms);
    assert!(expected.ends_with(".000Z"), "{expected}");
    for uri in ["/bucket", "/bucket?list-type=2", "/bucket?versions"] {
        let listed = Call::new("GET", uri).send(&gateway).await;
        assert_eq!(listed.element("LastModified"), Some(expected.as_str()), "{uri}");
    }
}

#[tokio::test]
async fn the_end_of_an_empty_object_is_empty() {
    let (gateway, _) = with_bucket().await;
    assert_eq!(put("/bucket/empty", b"").send(&gateway).await.verdict(), "200");
    for method in ["GET", "HEAD"] {
        let ask = |range| Call::new(method, "/bucket/empty").header("range", range);
        let answer = ask("bytes=-1").send(&gateway).await;
        assert_eq!((answer.status.as_u16(), answer.body.as_str()), (200, ""), "{method}");
        assert_eq!(answer.headers["content-length"], "0");
        assert!(!answer.headers.contains_key("content-range"));
        for range in ["bytes=0-", "bytes=-0"] {
            assert_eq!(ask(range).send(&gateway).await.status.as_u16(), 416, "{method} {range}");
        }
    }
}

/// As on AWS, system headers are returned byte for byte, and user metadata as RFC 2047 encoded
/// words.
#[tokio::test]
async fn text_beyond_ascii_comes_back_by_one_rule() {
    let (gateway, _) = with_bucket().await;
    for (text, word) in [
        ("caf\u{e9} S3", "=?UTF-8?Q?caf=C3=A9_S3?="),
        ("price \u{20ac}", "=?UTF-8?Q?price_=E2=82=AC?="),
        ("=?UTF-8?B?YWJj?=", "abc"),
        ("=?UTF-8?Q?line=0D=0Ax-a:b?=", "=?UTF-8?Q?line=0D=0Ax-a:b?="),
    ] {
        let call = put("/bucket/key", b"")
            .header("content-disposition", text)
            .header("cache-control", text)
            .header("x-amz-meta-a", text);
        assert_eq!(call.send(&gateway).await.verdict(), "200");
        let head = Call::new("HEAD", "/bucket/key").send(&gateway).await;
        assert_eq!(head.headers["content-disposition"].as_bytes(), text.as_bytes());
        assert_eq!(head.headers["x-amz-meta-a"], word);
        let etag = head.headers["etag"].to_str().unwrap();
        let unchanged =
            Call::new("GET", "/bucket/key").header("if-none-match", etag).send(&gateway).await;
        assert_eq!(unchanged.status.as_u16(), 304);
        assert_eq!(unchanged.headers["cache-control"].as_bytes(), text.as_bytes());
    }
    let asked = Call::new("GET", "/bucket/key?response-cache-control=%C3%A9").send(&gateway).await;
    assert_eq!(asked.headers["cache-control"].as_bytes(), b"\xe9");
    let refused =
        Call::new("GET", "/bucket/key?response-cache-control=%E2%82%AC").send(&gateway).await;
    assert_eq!(refused.verdict(), "400 InvalidArgument");
}

#[tokio::test]
async fn buckets_are_in_the_servers_region() {
    // The tests sign for us-east-1.
    for (region, constraint, verdict, shown) in [
        ("us-east-1", "us-east-1", "200", "us-east-1"),
        ("us-east-1", "mars-north-9", "400 InvalidLocationConstraint", ""),
        ("us-east-1", "EU", "400 InvalidLocationConstraint", ""),
        ("eu-west-1", "eu-west-1", "200", "eu-west-1"),
        ("eu-west-1", "EU", "200", "EU"),
        ("eu-west-1", "eu-west-2", "400 IllegalLocationConstraintException", ""),
        // The client takes this server for us-east-1, as its signature shows.
        ("eu-west-1", "us-east-1", "200", "eu-west-1"),
    ] {
        let config = GatewayConfig { region: region.to_owned(), ..GatewayConfig::default() };
        let (gateway, om) = gateway_with(config).await;
        let body = format!(
            "<CreateBucketConfiguration><LocationConstraint>{constraint}</LocationConstraint>\
             </CreateBucketConfiguration>"
        );
        let made = Call::new("PUT", "/bucket").body(body.as_bytes()).send(&gateway).await;
        assert_eq!(made.verdict(), verdict, "{constraint} in {region}");
        if verdict == "200" {
            let location = Call::new("GET", "/bucket?location").send(&gateway).await;
            assert!(
                location.body.contains(&format!(">{shown}</LocationConstraint>")),
                "{}",
                location.body
            );
            // This bucket was created when every name was accepted.
            om.locate_bucket("bucket", "mars-north-9").await;
            let location = Call::new("GET", "/bucket?location").send(&gateway).await;
            assert!(!location.body.contains("mars"), "{}", location.body);
        }
    }
}

/// The location of a completed object has the scheme, host and style with which the client reached
/// the server.
#[tokio::test]
async fn the_location_of_an_object_is_the_clients_address() {
    for (proxy, forwarded, scheme) in [
        ("127.0.0.0/8", &["https"][..], "https"),
        ("127.0.0.0/8", &["http"], "http"),
        ("127.0.0.0/8", &[], "http"),
        ("127.0.0.0/8", &["https", "http"], "http"),
        ("10.0.0.0/8", &["https"], "http"),
    ] {
        let trusted_proxies = vec![proxy.parse().unwrap()];
        let (gateway, _) =
            gateway_with(GatewayConfig { trusted_proxies, ..GatewayConfig::default() }).await;
        assert_eq!(verdict(&gateway, "PUT", "/bucket").await, "200");
        let uri = begin_upload(&gateway, "/bucket/a%20b", &[]).await;
        let (address, shutdown, served) = serve(&gateway).await;
        let mut stream = TcpStream::connect(address).await.unwrap();
        let request = Call::new("POST", &uri).body(complete_body("").as_bytes()).wire();
        // Proxies add this header after the client has signed the request.
        let (line, rest) =
            request.split_at(request.iter().position(|byte| *byte == b'\n').unwrap() + 1);
        let added: String =
            forwarded.iter().map(|scheme| format!("X-Forwarded-Proto: {scheme}\r\n")).collect();
        stream.write_all(&[line, added.as_bytes(), rest].concat()).await.unwrap();
        let answer = read_until(&mut stream, "</CompleteMultipartUploadResult>").await;
        let location = format!("<Location>{scheme}://127.0.0.1:9000/bucket/a%20b</Location>");
        assert!(answer.contains(&location), "{proxy} {forwarded:?}: {answer}");
        shutdown.cancel();
        served.await.unwrap();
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
        let page = Call::new("GET", &uri).send(&gateway).await;
        assert_eq!(page.elements("Key"), ["f/b"], "{query}");
        assert_eq!(page.elements("CommonPrefixes"), ["<Prefix>f/c/</Prefix>"], "{query}");
    }
    // ListObjectsV2 has `start-after` instead of a marker, and it does not skip a common prefix.
    let page =
        Call::new("GET", "/bucket?list-type=2&prefix=f%2F&delimiter=%2F&start-after=f%2Fa%2F1");
    assert_eq!(page.send(&gateway).await.elements("CommonPrefixes").len(), 2);
}

#[tokio::test]
async fn last_pages_of_uploads_and_parts_name_their_end() {
    let (gateway, _) = with_bucket().await;
    let markers = ["NextKeyMarker", "NextUploadIdMarker"];
    let empty = Call::new("GET", "/bucket?uploads").send(&gateway).await;
    assert_eq!(markers.map(|name| empty.element(name)), [Some(""), Some("")]);
    let begun = Call::new("POST", "/bucket/key?uploads").send(&gateway).await;
    let id = begun.element("UploadId").unwrap();
    let all = Call::new("GET", "/bucket?uploads").send(&gateway).await;
    assert_eq!(markers.map(|name| all.element(name)), [Some("key"), Some(id)]);
    let parts = Call::new("GET", &format!("/bucket/key?uploadId={id}")).send(&gateway).await;
    assert_eq!(parts.element("NextPartNumberMarker"), Some("0"));
}

/// Puts an object of one empty part, whose checksum is composite.
async fn put_composite(gateway: &Arc<Gateway>, uri: &str) {
    let complete = begin_upload(gateway, uri, &[("x-amz-checksum-algorithm", "CRC32")]).await;
    let body = complete_body(CRC32_OF_NOTHING);
    assert_eq!(
        Call::new("POST", &complete).body(body.as_bytes()).send(gateway).await.verdict(),
        "200"
    );
}

#[tokio::test]
async fn attributes_show_a_composite_checksum_without_its_count() {
    let (gateway, _) = with_bucket().await;
    put_composite(&gateway, "/bucket/key").await;
    let head = Call::new("HEAD", "/bucket/key")
        .header("x-amz-checksum-mode", "ENABLED")
        .send(&gateway)
        .await;
    assert_eq!(head.headers["x-amz-checksum-crc32"], "IUTfHA==-1");
    let ask = |marker| {
        Call::new("GET", "/bucket/key?attributes")
            .header("x-amz-object-attributes", "Checksum,ObjectParts")
            .header("x-amz-part-number-marker", marker)
    };
    let shown = ask("0").send(&gateway).await;
    assert_eq!(
        (shown.element("ChecksumCRC32"), shown.element("ChecksumType")),
        (Some("IUTfHA=="), Some("COMPOSITE"))
    );
    assert_eq!(shown.element("NextPartNumberMarker"), Some("1"));
    let beyond = ask("10").send(&gateway).await;
    assert_eq!(
        (beyond.element("NextPartNumberMarker"), beyond.element("IsTruncated")),
        (Some("0"), Some("false"))
    );
}

#[tokio::test]
async fn a_copy_of_parts_has_a_checksum_of_all_its_bytes() {
    let (gateway, om) = with_bucket().await;
    put_composite(&gateway, "/bucket/source").await;
    om.take_commits();
    let copy = |uri| Call::new("PUT", uri).header("x-amz-copy-source", "bucket/source");
    let copied = copy("/bucket/copy").send(&gateway).await;
    assert_eq!(
        (copied.element("ChecksumCRC32"), copied.element("ChecksumType")),
        (Some("AAAAAA=="), Some("FULL_OBJECT"))
    );
    let head = Call::new("HEAD", "/bucket/copy")
        .header("x-amz-checksum-mode", "ENABLED")
        .send(&gateway)
        .await;
    assert_eq!(head.headers["x-amz-checksum-crc32"], "AAAAAA==");
    let other =
        copy("/bucket/other").header("x-amz-checksum-algorithm", "CRC64NVME").send(&gateway).await;
    assert_eq!(other.element("ChecksumCRC64NVME"), Some("AAAAAAAAAAA="));
    // The parts' checksums are CRC32, so only the copy with that algorithm keeps them.
    for (uri, header) in [("copy", "x-amz-checksum-crc32"), ("other", "x-amz-checksum-crc64nvme")] {
        let part = Call::new("HEAD", &format!("/bucket/{uri}?partNumber=1")).send(&gateway).await;
        assert_eq!(part.headers.contains_key(header), uri == "copy", "{uri}");
    }
    // Copying moved no bytes. Changing the metadata of an object in place moves none either.
    let changed =
        copy("/bucket/source").header("x-amz-metadata-directive", "REPLACE").send(&gateway).await;
    assert_eq!((changed.verdict().as_str(), om.take_commits().len()), ("200", 0));
}

#[tokio::test]
async fn complete_speaks_of_the_checksums_its_upload_was_created_for() {
    let (gateway, om) = with_bucket().await;
    let crc32 = CRC32_OF_NOTHING;
    let sha1 = "<ChecksumSHA1>AAAAAAAAAAAAAAAAAAAAAAAAAAA=</ChecksumSHA1>";
    let composite = &[("x-amz-checksum-algorithm", "CRC32")][..];
    let full = &[("x-amz-checksum-algorithm", "CRC32"), ("x-amz-checksum-type", "FULL_OBJECT")][..];
    for (created, part, kind, expected) in [
        (composite, crc32, None, "200"),
        (composite, crc32, Some("COMPOSITE"), "200"),
        (composite, "", None, "400 InvalidRequest"),
        (composite, sha1, None, "400 BadDigest"),
        (composite, crc32, Some("FULL_OBJECT"), "400 InvalidRequest"),
        (full, "", None, "200"),
        (full, "", Some("FULL_OBJECT"), "200"),
        (full, crc32, Some("COMPOSITE"), "400 InvalidRequest"),
        (&[], "", None, "200"),
        (&[], "", Some("FULL_OBJECT"), "400 InvalidRequest"),
        (&[], "", Some("COMPOSITE"), "400 InvalidRequest"),
    ] {
        let uri = begin_upload(&gateway, "/bucket/key", created).await;
        let body = complete_body(part);
        let mut complete = Call::new("POST", &uri).body(body.as_bytes());
        complete.headers.extend(kind.map(|kind| ("x-amz-checksum-type", kind)));
        om.take_calls();
        let answer = complete.send(&gateway).await;
        assert_eq!(answer.verdict(), expected, "{created:?} {part} {kind:?}: {}", answer.body);
        assert_eq!(om.take_calls().contains(&"CompleteUpload"), expected == "200");
    }
}

#[tokio::test]
async fn an_invalid_part_is_named_with_the_clients_etag() {
    let (gateway, _) = with_bucket().await;
    let uri = begin_upload(&gateway, "/bucket/key", &[]).await;
    let id = uri.split_once('=').unwrap().1;
    let part = |number| {
        let etag = if number == 1 { "d41d8cd98f00b204e9800998ecf8427e" } else { "of-another" };
        format!("<Part><ETag>\"{etag}\"</ETag><PartNumber>{number}</PartNumber></Part>")
    };
    let complete = async |parts: &[u32]| {
        let parts: String = parts.iter().map(|number| part(*number)).collect();
        let body = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
        Call::new("POST", &uri).body(body.as_bytes()).send(&gateway).await
    };
    let answer = complete(&[1, 404]).await;
    assert_eq!(answer.verdict(), "400 InvalidPart");
    let shown = ["PartNumber", "ETag", "UploadId"].map(|name| answer.element(name));
    assert_eq!(shown, [Some("404"), Some("of-another"), Some(id)]);
    for parts in [&[1, 1][..], &[2, 1]] {
        assert_eq!(complete(parts).await.verdict(), "400 InvalidPartOrder", "{parts:?}");
    }
}

#[tokio::test]
async fn a_copied_range_lies_within_its_source() {
    let (gateway, om) = with_bucket().await;
    om.put_key_of("bucket", "five-bytes", 5).await;
    let begun = Call::new("POST", "/bucket/key?uploads").send(&gateway).await;
    let uri = format!("/bucket/key?partNumber=1&uploadId={}", begun.element("UploadId").unwrap());
    for (range, expected) in [
        ("bytes=0-5", "400 InvalidArgument"),
        ("bytes=5-6", "400 InvalidRequest"),
        ("bytes=1-", "400 InvalidArgument"),
    ] {
        let copy = Call::new("PUT", &uri).header("x-amz-copy-source", "bucket/five-bytes");
        let answer = copy.header("x-amz-copy-source-range", range).send(&gateway).await;
        assert_eq!(answer.verdict(), expected, "{range}");
    }
}

#[tokio::test]
async fn an_unversioned_bucket_knows_one_version_id() {
    let (gateway, om) = with_bucket().await;
    om.put_key("bucket", "key").await;
    for version in ["garbage", "HPniJFCxqTsMuIH9KX8K8wEjNUgmABCD", ""] {
        for (method, subresource) in
            [("GET", ""), ("DELETE", ""), ("GET", "attributes&"), ("GET", "tagging&")]
        {
            let uri = format!("/bucket/key?{subresource}versionId={version}");
            let answer = Call::new(method, &uri)
                .header("x-amz-object-attributes", "ETag")
                .send(&gateway)
                .await;
            assert_eq!(answer.verdict(), "400 InvalidArgument", "{method} {uri}");
        }
        let source = format!("bucket/key?versionId={version}");
        let copy = Call::new("PUT", "/bucket/copy")
            .header("x-amz-copy-source", &source)
            .send(&gateway)
            .await;
        assert_eq!(copy.verdict(), "400 InvalidArgument", "{source}");
    }
    assert_eq!(verdict(&gateway, "GET", "/bucket/key?tagging&versionId=null").await, "200");
}

#[tokio::test]
async fn a_copy_has_no_body() {
    let (gateway, om) = with_bucket().await;
    om.put_key("bucket", "source").await;
    let begun = Call::new("POST", "/bucket/key?uploads").send(&gateway).await;
    let part = format!("/bucket/key?partNumber=1&uploadId={}", begun.element("UploadId").unwrap());
    for uri in ["/bucket/key", &part] {
        let copy = Call::new("PUT", uri).header("x-amz-copy-source", "bucket/source");
        om.take_calls();
        assert_eq!(
            copy.clone().body(b"body").send(&gateway).await.verdict(),
            "400 InvalidRequest",
            "{uri}"
        );
        assert!(
            !om.take_calls().iter().any(|call| ["CopyKey", "CommitPart"].contains(call)),
            "{uri}"
        );
        assert_eq!(copy.send(&gateway).await.verdict(), "200", "{uri}");
    }
}

#[tokio::test]
async fn metadata_may_be_many_short_headers() {
    let (gateway, om) = with_bucket().await;
    let (address, shutdown, served) = serve(&gateway).await;
    let names: Vec<String> = (0..500).map(|number| format!("x-amz-meta-{number:03}")).collect();
    let mut call = Call::new("PUT", "/bucket/key");
    call.headers.extend(names.iter().map(|name| (name.as_str(), "v")));
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(&call.wire()).await.unwrap();
    let answer = read_until(&mut stream, "\r\n\r\n").await;
    assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
    assert_eq!(om.take_commits()[0].attributes.user_metadata.len(), 500);
    shutdown.cancel();
    served.await.unwrap();
}

#[tokio::test]
async fn pages_of_allowed_origins_see_answers_and_errors() {
    let (gateway, _om) = with_bucket().await;
    let rules = b"<CORSConfiguration><CORSRule><AllowedMethod>GET</AllowedMethod>\
                  <AllowedOrigin>http://*.example</AllowedOrigin></CORSRule></CORSConfiguration>";
    let ask = async |method: &str, uri: &str, origin: &str| {
        let call = Call::new(method, uri)
            .header("origin", origin)
            .header("access-control-request-method", "GET");
        let answer = call.send(&gateway).await;
        let allowed = answer.headers.get("access-control-allow-origin");
        (answer.status.as_u16(), allowed.map(|origin| origin.to_str().unwrap().to_owned()))
    };
    assert_eq!(ask("OPTIONS", "/bucket/key", "http://a.example").await, (403, None));
    assert_eq!(Call::new("PUT", "/bucket?cors").body(rules).send(&gateway).await.verdict(), "200");
    let allowed = Some("http://a.example".to_owned());
    assert_eq!(ask("OPTIONS", "/bucket/key", "http://a.example").await, (200, allowed.clone()));
    assert_eq!(ask("OPTIONS", "/bucket/key", "http://other").await, (403, None));
    assert_eq!(ask("GET", "/bucket/absent", "http://a.example").await, (404, allowed));
    assert_eq!(ask("GET", "/bucket/absent", "http://other").await, (404, None));
    assert_eq!(verdict(&gateway, "OPTIONS", "/bucket").await, "400 BadRequest");
    assert_eq!(verdict(&gateway, "DELETE", "/bucket?cors").await, "204");
    assert_eq!(ask("OPTIONS", "/bucket/key", "http://a.example").await, (403, None));
}
