//! Tests of writing, reading, copying and deleting objects.

use platform::fair_share::Payer;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use wire::limits::BUCKET_CACHE_TTL;
use wire::om::StorageClass;
use wire::storage::block::Replication;

use crate::config::GatewayConfig;
use crate::proxies::TrustedProxies;
use crate::tests::harness::{
    TestRequest, gateway, gateway_with, put, read_until, serve, verdict, with_bucket,
};
use crate::tests::multipart::{begin_upload, complete_body};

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

    let call = || TestRequest::new("POST", "/bucket?delete").body(body.as_bytes());
    assert_eq!(call().send(&gateway).await.verdict(), "400 InvalidRequest");
    let wrong = call().header("content-md5", "1B2M2Y8AsgTpgAmY7PhCfg==").send(&gateway).await;
    assert_eq!(wrong.verdict(), "400 BadDigest");

    let response = call().header("content-md5", &md5).send(&gateway).await;
    assert_eq!(response.status.as_u16(), 200);
    assert_eq!(response.elements("Deleted").len(), 151);
    assert_eq!(response.elements("Code"), ["NoSuchVersion", "NoSuchKey"]);
    assert_eq!(verdict(&gateway, "DELETE", "/bucket").await, "204");
}

#[tokio::test(start_paused = true)]
async fn no_key_is_deleted_without_memory_for_the_response() {
    let (gateway, om) = with_bucket().await;
    om.put_key("bucket", "k").await;
    // Each of the short entries gets a long error.
    let failing = "<Object><Key>k</Key><Size>1</Size></Object>".repeat(120);
    let body = format!("<Delete><Object><Key>k</Key></Object>{failing}</Delete>");
    let md5 = {
        use base64::Engine;
        use md5::{Digest, Md5};
        base64::engine::general_purpose::STANDARD.encode(Md5::digest(&body))
    };
    let call = TestRequest::new("POST", "/bucket?delete").body(body.as_bytes());
    let call = call.header("content-md5", &md5);

    let taken = gateway.document_memory.try_reserve(&Payer::account("other"), 1 << 40);
    assert_eq!(call.send(&gateway).await.verdict(), "503 SlowDown");
    assert_eq!(verdict(&gateway, "HEAD", "/bucket/k").await, "200");

    drop(taken);
    assert_eq!(call.send(&gateway).await.elements("Deleted").len(), 1);
}

#[tokio::test]
async fn another_replication_holds_for_new_keys_once_it_is_named() {
    let (gateway, om) = gateway().await;
    assert_eq!(verdict(&gateway, "PUT", "/bucket").await, "200");
    assert_eq!(put("/bucket/key", b"").send(&gateway).await.verdict(), "200");
    om.set_replication("bucket", Replication::Three).await;
    // The operator's command waits this long before it reports that the change is in force.
    tokio::time::sleep(BUCKET_CACHE_TTL).await;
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
    let single_replica_classes = vec![StorageClass::ReducedRedundancy];
    let (gateway, om) =
        gateway_with(GatewayConfig { single_replica_classes, ..GatewayConfig::default() }).await;
    assert_eq!(verdict(&gateway, "PUT", "/bucket").await, "200");
    for (bucket, class, replication) in [
        (Replication::One, None, Replication::PinnedOne),
        (Replication::Three, None, Replication::Three),
        (Replication::Three, Some("STANDARD"), Replication::Three),
        (Replication::Three, Some("REDUCED_REDUNDANCY"), Replication::PinnedOne),
        (Replication::One, Some("REDUCED_REDUNDANCY"), Replication::PinnedOne),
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
        let head = TestRequest::new("HEAD", "/bucket/key").send(&gateway).await;
        assert_eq!(
            head.headers.get("x-amz-storage-class").map(|value| value.to_str().unwrap()),
            shown
        );
        let list = TestRequest::new("GET", "/bucket?list-type=2").send(&gateway).await;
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
            let call = if method == "PUT" { put(uri, b"") } else { TestRequest::new(method, uri) };
            let response = call.send(&gateway).await;
            assert_eq!(response.status.as_u16(), status, "{method} {uri}");
            let shown =
                response.headers.get("x-ferrozone-witness").map(|value| value.to_str().unwrap());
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
async fn the_end_of_an_empty_object_is_empty() {
    let (gateway, _) = with_bucket().await;
    assert_eq!(put("/bucket/empty", b"").send(&gateway).await.verdict(), "200");
    for method in ["GET", "HEAD"] {
        let ask = |range| TestRequest::new(method, "/bucket/empty").header("range", range);
        let response = ask("bytes=-1").send(&gateway).await;
        assert_eq!((response.status.as_u16(), response.body.as_str()), (200, ""), "{method}");
        assert_eq!(response.headers["content-length"], "0");
        assert!(!response.headers.contains_key("content-range"));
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

        let head = TestRequest::new("HEAD", "/bucket/key").send(&gateway).await;
        assert_eq!(head.headers["content-disposition"].as_bytes(), text.as_bytes());
        assert_eq!(head.headers["x-amz-meta-a"], word);

        let etag = head.headers["etag"].to_str().unwrap();
        let unchanged = TestRequest::new("GET", "/bucket/key")
            .header("if-none-match", etag)
            .send(&gateway)
            .await;
        assert_eq!(unchanged.status.as_u16(), 304);
        assert_eq!(unchanged.headers["cache-control"].as_bytes(), text.as_bytes());
    }

    let asked =
        TestRequest::new("GET", "/bucket/key?response-cache-control=%C3%A9").send(&gateway).await;
    assert_eq!(asked.headers["cache-control"].as_bytes(), b"\xe9");
    let refused = TestRequest::new("GET", "/bucket/key?response-cache-control=%E2%82%AC")
        .send(&gateway)
        .await;
    assert_eq!(refused.verdict(), "400 InvalidArgument");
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
        let trusted_proxies = TrustedProxies::parse(&[proxy]).unwrap();
        let (gateway, _) =
            gateway_with(GatewayConfig { trusted_proxies, ..GatewayConfig::default() }).await;
        assert_eq!(verdict(&gateway, "PUT", "/bucket").await, "200");
        let uri = begin_upload(&gateway, "/bucket/a%20b", &[]).await;

        let (address, shutdown, served) = serve(&gateway).await;
        let mut stream = TcpStream::connect(address).await.unwrap();
        let request = TestRequest::new("POST", &uri).body(complete_body("").as_bytes()).wire();
        // Proxies add this header after the client has signed the request.
        let (line, rest) =
            request.split_at(request.iter().position(|byte| *byte == b'\n').unwrap() + 1);
        let added: String =
            forwarded.iter().map(|scheme| format!("X-Forwarded-Proto: {scheme}\r\n")).collect();

        stream.write_all(&[line, added.as_bytes(), rest].concat()).await.unwrap();
        let response = read_until(&mut stream, "</CompleteMultipartUploadResult>").await;
        let location = format!("<Location>{scheme}://127.0.0.1:9000/bucket/a%20b</Location>");
        assert!(response.contains(&location), "{proxy} {forwarded:?}: {response}");

        shutdown.cancel();
        served.await.unwrap();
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
            let response = TestRequest::new(method, &uri)
                .header("x-amz-object-attributes", "ETag")
                .send(&gateway)
                .await;
            assert_eq!(response.verdict(), "400 InvalidArgument", "{method} {uri}");
        }

        let source = format!("bucket/key?versionId={version}");
        let copy = TestRequest::new("PUT", "/bucket/copy")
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
    let begun = TestRequest::new("POST", "/bucket/key?uploads").send(&gateway).await;
    let part = format!("/bucket/key?partNumber=1&uploadId={}", begun.element("UploadId").unwrap());

    for uri in ["/bucket/key", &part] {
        let copy = TestRequest::new("PUT", uri).header("x-amz-copy-source", "bucket/source");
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
