//! Tests of versions, object lock and tags through whole requests, with a real OM.

use std::sync::Arc;

use crate::access::gateway::Gateway;
use crate::tests::harness::{TestRequest, TestResponse, gateway, gateway_over};

const ENABLED: &[u8] =
    b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
const SUSPENDED: &[u8] =
    b"<VersioningConfiguration><Status>Suspended</Status></VersioningConfiguration>";
const LOCK: &[u8] = b"<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>\
      </ObjectLockConfiguration>";

async fn send(gateway: &Arc<Gateway>, method: &str, uri: &str, body: &[u8]) -> TestResponse {
    with_header(gateway, method, uri, body, ("accept", "*/*")).await
}

async fn with_header(
    gateway: &Arc<Gateway>,
    method: &str,
    uri: &str,
    body: &[u8],
    (name, value): (&str, &str),
) -> TestResponse {
    let length = body.len().to_string();
    let call = TestRequest::new(method, uri)
        .header("content-length", &length)
        .header(name, value)
        .body(body);
    call.send(gateway).await
}

fn version_of(response: &TestResponse) -> String {
    response
        .headers
        .get("x-amz-version-id")
        .map(|id| id.to_str().unwrap().to_owned())
        .unwrap_or_default()
}

#[tokio::test]
async fn deleted_keys_are_absent_and_come_back() {
    let (gateway, _om) = gateway().await;
    assert_eq!(send(&gateway, "PUT", "/bucket", b"").await.verdict(), "200");
    assert_eq!(send(&gateway, "PUT", "/bucket?versioning", ENABLED).await.verdict(), "200");
    let first =
        with_header(&gateway, "PUT", "/bucket/key", b"", ("x-amz-meta-number", "one")).await;
    let first = version_of(&first);
    assert_eq!(first.len(), 32);
    let deleted = send(&gateway, "DELETE", "/bucket/key", b"").await;
    assert_eq!(deleted.headers["x-amz-delete-marker"], "true");

    let absent = send(&gateway, "GET", "/bucket/key", b"").await;
    assert_eq!(
        (absent.verdict().as_str(), version_of(&absent)),
        ("404 NoSuchKey", version_of(&deleted))
    );
    let marker = format!("/bucket/key?versionId={}", version_of(&deleted));
    assert_eq!(send(&gateway, "GET", &marker, b"").await.verdict(), "405 MethodNotAllowed");
    // A condition takes a delete marker for an absent key.
    let again = with_header(&gateway, "PUT", "/bucket/key", b"", ("if-none-match", "*")).await;
    assert_eq!(again.verdict(), "200");

    let source = format!("/bucket/key?versionId={first}");
    let restored = TestRequest::new("PUT", "/bucket/key")
        .header("x-amz-copy-source", &source)
        .send(&gateway)
        .await;
    assert_eq!(restored.verdict(), "200");
    assert_eq!(send(&gateway, "GET", "/bucket/key", b"").await.headers["x-amz-meta-number"], "one");
    let listed = send(&gateway, "GET", "/bucket?versions", b"").await;
    assert_eq!((listed.elements("Version").len(), listed.elements("DeleteMarker").len()), (3, 1));
    assert_eq!(send(&gateway, "DELETE", "/bucket", b"").await.verdict(), "409 BucketNotEmpty");

    assert_eq!(send(&gateway, "PUT", "/bucket?versioning", SUSPENDED).await.verdict(), "200");
    assert_eq!(version_of(&send(&gateway, "PUT", "/bucket/key", b"").await), "");
    assert_eq!(version_of(&send(&gateway, "HEAD", "/bucket/key", b"").await), "null");
}

#[tokio::test]
async fn a_gateway_with_old_knowledge_of_the_bucket_finds_versions_and_locks() {
    let (first, om) = gateway().await;
    let second = gateway_over(&om, Default::default()).await;
    assert_eq!(send(&first, "PUT", "/bucket", b"").await.verdict(), "200");
    assert_eq!(send(&second, "GET", "/bucket/key", b"").await.verdict(), "404 NoSuchKey");
    assert_eq!(send(&first, "PUT", "/bucket?versioning", ENABLED).await.verdict(), "200");
    let id = version_of(&send(&first, "PUT", "/bucket/key", b"").await);
    // The second gateway still takes the bucket for one without versions.
    assert_eq!(
        send(&second, "GET", &format!("/bucket/key?versionId={id}"), b"").await.verdict(),
        "200"
    );
    for uri in [
        "/bucket/key?versionId=abc",
        "/bucket/key?tagging&versionId=abc",
        "/bucket?versions&key-marker=a&version-id-marker=b",
    ] {
        assert_eq!(send(&second, "GET", uri, b"").await.verdict(), "400 InvalidArgument", "{uri}");
    }
    assert_eq!(
        send(&second, "DELETE", "/bucket/key?versionId=abc", b"").await.verdict(),
        "400 InvalidArgument"
    );

    assert_eq!(send(&first, "PUT", "/bucket?object-lock", LOCK).await.verdict(), "200");
    let hold = b"<LegalHold><Status>ON</Status></LegalHold>";
    assert_eq!(send(&second, "PUT", "/bucket/key?legal-hold", hold).await.verdict(), "200");
    let delete = format!("/bucket/key?versionId={id}");
    assert_eq!(send(&first, "DELETE", &delete, b"").await.verdict(), "403 AccessDenied");
    assert_eq!(
        send(&first, "PUT", "/bucket?versioning", SUSPENDED).await.verdict(),
        "409 InvalidBucketState"
    );
}

#[tokio::test]
async fn locks_are_refused_before_the_body_where_a_bucket_has_none() {
    let (gateway, om) = gateway().await;
    assert_eq!(send(&gateway, "PUT", "/bucket", b"").await.verdict(), "200");
    for uri in ["/bucket/key", "/bucket/key?uploads"] {
        let method = if uri.contains("uploads") { "POST" } else { "PUT" };
        let refused =
            with_header(&gateway, method, uri, b"", ("x-amz-object-lock-legal-hold", "ON")).await;
        assert_eq!(refused.verdict(), "400 InvalidRequest", "{uri}");
    }
    assert!(om.take_commits().is_empty());

    let wrong =
        TestRequest::new("PUT", "/locked").header("x-amz-bucket-object-lock-enabled", "yes");
    assert_eq!(wrong.send(&gateway).await.verdict(), "400 InvalidArgument");
    let locked =
        TestRequest::new("PUT", "/locked").header("x-amz-bucket-object-lock-enabled", "true");
    assert_eq!(locked.send(&gateway).await.verdict(), "200");
    assert!(send(&gateway, "GET", "/locked?versioning", b"").await.body.contains("Enabled"));
}
