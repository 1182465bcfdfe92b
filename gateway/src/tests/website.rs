//! Tests of websites through whole requests, with a real OM.

use std::sync::Arc;

use auth::PublicAccessBlock;
use http::Request;
use serde_json::json;
use wire::message_pack;

use crate::access::gateway::Gateway;
use crate::access::rules::{POLICY, PUBLIC_ACCESS_BLOCK};
use crate::tests::harness::om::TestOm;
use crate::tests::harness::{TestRequest, TestResponse, gateway};

const WEBSITE: &str = "bucket.s3-website.localhost:9000";

/// Sends a browser's request.
async fn browse(gateway: &Arc<Gateway>, method: &str, host: &str, path: &str) -> TestResponse {
    let request =
        Request::builder().method(method).uri(path).header("host", host).body(()).unwrap();
    TestRequest::new(method, path).send_as(request, gateway).await
}

/// Makes a bucket with a website.
async fn publish(gateway: &Arc<Gateway>, more: &str) {
    assert_eq!(TestRequest::new("PUT", "/bucket").send(gateway).await.verdict(), "200");
    let document = format!(
        "<WebsiteConfiguration><IndexDocument><Suffix>index.html</Suffix>\
         </IndexDocument>{more}</WebsiteConfiguration>"
    );
    let length = document.len().to_string();
    let put = TestRequest::new("PUT", "/bucket?website")
        .header("content-length", &length)
        .body(document.as_bytes());
    assert_eq!(put.send(gateway).await.verdict(), "200");
}

/// Lets everybody read all objects but the secret ones, and perform `more` actions.
async fn open_to_all(om: &TestOm, more: &[&str]) {
    let resources = json!(["arn:aws:s3:::bucket", "arn:aws:s3:::bucket/*"]);
    let actions = [&["s3:GetObject"], more].concat();
    let secret = "arn:aws:s3:::bucket/secret*";
    let policy = json!({"Version": "2012-10-17", "Statement": [
        {"Effect": "Allow", "Principal": "*", "Action": actions, "Resource": resources},
        {"Effect": "Deny", "Principal": "*", "Action": "s3:GetObject", "Resource": secret},
    ]});
    let nothing_blocked = message_pack::encode(&None::<PublicAccessBlock>);
    om.put_document("bucket", &PUBLIC_ACCESS_BLOCK, nothing_blocked).await;
    om.put_document("bucket", &POLICY, policy.to_string().into_bytes()).await;
}

/// Returns the status of a response with its redirect or its error.
fn shown(response: &TestResponse) -> String {
    let text =
        |name| response.headers.get(name).map(|value| format!(" {}", value.to_str().unwrap()));
    let more = text("location").or_else(|| text("x-amz-error-code")).unwrap_or_default();
    format!("{}{more}", response.status.as_u16())
}

#[tokio::test]
async fn visitors_see_pages_folders_and_errors() {
    let (gateway, om) = gateway().await;
    let rules = "<RoutingRules><RoutingRule><Condition><KeyPrefixEquals>old/</KeyPrefixEquals>\
                 </Condition><Redirect><ReplaceKeyPrefixWith>new/</ReplaceKeyPrefixWith>\
                 </Redirect></RoutingRule><RoutingRule><Condition>\
                 <KeyPrefixEquals>lost/</KeyPrefixEquals>\
                 <HttpErrorCodeReturnedEquals>404</HttpErrorCodeReturnedEquals></Condition>\
                 <Redirect><ReplaceKeyWith>index.html</ReplaceKeyWith>\
                 <HttpRedirectCode>302</HttpRedirectCode></Redirect></RoutingRule>\
                 </RoutingRules>";
    publish(&gateway, rules).await;
    for key in [
        "index.html",
        "a/index.html",
        "a/page",
        "secret",
        "secret-folder/index.html",
        "old/page",
        "lost/found",
    ] {
        om.put_key("bucket", key).await;
    }
    let moved = TestRequest::new("PUT", "/bucket/moved")
        .header("content-length", "0")
        .header("x-amz-website-redirect-location", "https://other.test/?a=b");
    assert_eq!(moved.send(&gateway).await.verdict(), "200");

    // Whoever may not list the bucket does not learn what is absent.
    for (more, absent, lost) in [
        (&[][..], "403 AccessDenied", "403 AccessDenied"),
        (
            &["s3:ListBucket"],
            "404 NoSuchKey",
            "302 http://bucket.s3-website.localhost:9000/index.html",
        ),
    ] {
        open_to_all(&om, more).await;
        for (path, expected) in [
            ("/", "200"),
            ("/index.html?versionId=x&uploads&response-content-type=a", "200"),
            ("/a/", "200"),
            ("/a/page", "200"),
            ("/a", "302 /a/"),
            ("/a?b=c", "302 /a/?b=c"),
            ("/a/b", absent),
            ("/b/", absent),
            ("//a", absent),
            ("/secret", "403 AccessDenied"),
            ("/secret-folder", "403 AccessDenied"),
            ("/moved", "301 https://other.test/?a=b"),
            ("/old/page", "301 http://bucket.s3-website.localhost:9000/new/page"),
            ("/lost/found", "200"),
            ("/lost/x", lost),
        ] {
            for method in ["GET", "HEAD"] {
                let response = browse(&gateway, method, WEBSITE, path).await;
                assert_eq!(shown(&response), expected, "{method} {path}");
            }
        }
    }

    let missing = browse(&gateway, "GET", WEBSITE, "/b/").await;
    assert!(missing.body.contains("<li>Key: b/index.html</li>"), "{}", missing.body);
    let etag = &browse(&gateway, "GET", WEBSITE, "/").await.headers["etag"];
    let mut again = Request::builder().uri("/").header("host", WEBSITE).body(()).unwrap();
    again.headers_mut().insert("if-none-match", etag.clone());
    assert_eq!(TestRequest::new("GET", "/").send_as(again, &gateway).await.status, 304);
}

#[tokio::test]
async fn a_website_has_its_own_error_page() {
    let (gateway, om) = gateway().await;
    publish(&gateway, "<ErrorDocument><Key>error.html</Key></ErrorDocument>").await;
    open_to_all(&om, &["s3:ListBucket"]).await;
    let page = browse(&gateway, "GET", WEBSITE, "/absent").await;
    let expected = "<li>Key: absent</li>\n<li>RequestId: ";
    assert!(page.body.contains(expected), "{}", page.body);
    let expected = "</ul>\n<h3>An Error Occurred While Attempting to Retrieve a Custom Error \
                    Document</h3>\n<ul>\n<li>Code: NoSuchKey</li>\n<li>Message: The specified \
                    key does not exist.</li>\n<li>Key: error.html</li>\n</ul>\n<hr/>\n";
    assert!(page.body.contains(expected), "{}", page.body);

    let put = TestRequest::new("PUT", "/bucket/error.html")
        .header("content-length", "0")
        .header("content-type", "text/x-own");
    assert_eq!(put.send(&gateway).await.verdict(), "200");
    for (path, expected) in [("/absent", "404 NoSuchKey"), ("/secret", "403 AccessDenied")] {
        let mut request = Request::builder().uri(path).header("host", WEBSITE).body(()).unwrap();
        // Neither condition is about the error document.
        request.headers_mut().insert("if-none-match", "*".parse().unwrap());
        request.headers_mut().insert("range", "bytes=5-6".parse().unwrap());
        let page = TestRequest::new("GET", path).send_as(request, &gateway).await;
        assert_eq!(
            (shown(&page).as_str(), &page.headers["content-type"]),
            (expected, &"text/x-own".parse().unwrap())
        );
    }
}

#[tokio::test]
async fn a_website_is_no_way_to_the_s3_api() {
    let (gateway, om) = gateway().await;
    publish(&gateway, "").await;
    om.take_calls();

    for method in ["PUT", "POST", "DELETE", "PATCH"] {
        let mut request = TestRequest::new(method, "/key").request();
        request.headers_mut().insert("host", WEBSITE.parse().unwrap());
        let response = TestRequest::new(method, "/key").send_as(request, &gateway).await;
        assert_eq!(
            (response.status.as_u16(), &response.headers["x-amz-error-code"]),
            (405, &"MethodNotAllowed".parse().unwrap())
        );
        assert!(
            response.body.starts_with("<html>")
                && response.body.contains(&format!("<li>Method: {method}</li>"))
        );
    }
    assert_eq!(om.take_calls(), [] as [&str; 0]);

    // A query that would select an operation of S3 selects nothing here, and the owner's signature
    // opens nothing.
    for uri in ["/?list-type=2", "/?acl", "/key?uploads"] {
        let mut request = TestRequest::new("GET", uri).request();
        request.headers_mut().insert("host", WEBSITE.parse().unwrap());
        let response = TestRequest::new("GET", uri).send_as(request, &gateway).await;
        assert_eq!(
            (response.status.as_u16(), response.body.contains("<li>Code: AccessDenied</li>")),
            (403, true)
        );
    }
}

#[tokio::test]
async fn what_is_no_website_says_so() {
    let (gateway, _om) = gateway().await;
    assert_eq!(TestRequest::new("PUT", "/bucket").send(&gateway).await.verdict(), "200");

    for (host, path, code) in [
        (WEBSITE, "/", "404 NoSuchWebsiteConfiguration"),
        ("absent.s3-website.localhost", "/a?b", "404 NoSuchBucket"),
        ("No_Bucket.s3-website.localhost", "/", "404 NoSuchBucket"),
        (WEBSITE, "/%ff", "400 InvalidURI"),
    ] {
        for method in ["GET", "HEAD"] {
            let response = browse(&gateway, method, host, path).await;
            let shown = format!(
                "{} {}",
                response.status.as_u16(),
                response.headers["x-amz-error-code"].to_str().unwrap()
            );
            assert_eq!(
                (shown.as_str(), response.body.is_empty()),
                (code, method == "HEAD"),
                "{host}{path}"
            );
            assert_eq!(response.headers["content-type"], "text/html; charset=utf-8");
        }
    }

    let page = browse(&gateway, "GET", WEBSITE, "/").await;
    let id = page.headers["x-amz-request-id"].to_str().unwrap();
    let expected = format!(
        "<html>\n<head><title>404 Not Found</title></head>\n<body>\n<h1>404 Not Found</h1>\n\
         <ul>\n<li>Code: NoSuchWebsiteConfiguration</li>\n<li>Message: The specified bucket does \
         not have a website configuration</li>\n<li>BucketName: bucket</li>\n<li>RequestId: \
         {id}</li>\n<li>HostId: ZmVycm96b25l</li>\n</ul>\n<hr/>\n</body>\n</html>\n"
    );
    assert_eq!(page.body, expected);
}
