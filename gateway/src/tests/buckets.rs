//! Tests of buckets and their configurations.

use crate::config::GatewayConfig;
use crate::tests::harness::{
    ALT, TestRequest, gateway, gateway_over, gateway_with, verdict, with_bucket,
};

#[tokio::test]
async fn buckets_live_and_die() {
    let (gateway, om) = with_bucket().await;
    assert_eq!(verdict(&gateway, "PUT", "/bucket").await, "200");
    assert_eq!(verdict(&gateway, "HEAD", "/bucket/").await, "200");
    assert_eq!(verdict(&gateway, "PUT", "/Bad_Name").await, "400 InvalidBucketName");
    assert_eq!(verdict(&gateway, "GET", "/absent").await, "404 NoSuchBucket");

    let head = TestRequest::new("HEAD", "/absent").send(&gateway).await;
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
    let response = TestRequest::new("GET", "/plain?location").send(&gateway).await;
    assert_eq!(response.body.split("\">").nth(1), Some("eu-north-1</LocationConstraint>"));

    let body = b"<CreateBucketConfiguration><Location/></CreateBucketConfiguration>";
    assert_eq!(
        TestRequest::new("PUT", "/third").body(body).send(&gateway).await.verdict(),
        "501 NotImplemented"
    );
    assert_eq!(
        TestRequest::new("PUT", "/third").body(b"<Other/>").send(&gateway).await.verdict(),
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
    TestRequest::new("PUT", "/foreign").by(ALT).send(&gateway).await;

    let all = TestRequest::new("GET", "/").send(&gateway).await;
    assert_eq!(all.elements("Name"), ["aaa", "abb", "bcc"]);
    assert_eq!((all.element("ID"), all.element("ContinuationToken")), (Some("main-id"), None));

    let first = TestRequest::new("GET", "/?max-buckets=2").send(&gateway).await;
    let uri = format!(
        "/?max-buckets=2&continuation-token={}",
        first.element("ContinuationToken").unwrap()
    );
    let second = TestRequest::new("GET", &uri).send(&gateway).await;
    assert_eq!((second.elements("Name"), second.element("ContinuationToken")), (vec!["bcc"], None));

    assert_eq!(
        TestRequest::new("GET", "/?prefix=a").send(&gateway).await.elements("Name"),
        ["aaa", "abb"]
    );
    assert!(
        TestRequest::new("GET", "/?bucket-region=mars")
            .send(&gateway)
            .await
            .elements("Name")
            .is_empty()
    );

    for bad in ["/?max-buckets=0", "/?max-buckets=x", "/?continuation-token=%21"] {
        assert_eq!(verdict(&gateway, "GET", bad).await, "400 InvalidArgument", "{bad}");
    }
}

#[tokio::test]
async fn a_configuration_is_kept_answered_and_deleted() {
    let (gateway, om) = with_bucket().await;
    let tags = "<TagSet><Tag><Key>team</Key><Value>a b</Value></Tag></TagSet>";
    let body = format!("<Tagging>{tags}</Tagging>");
    let put = TestRequest::new("PUT", "/bucket?tagging").body(body.as_bytes());
    assert_eq!(put.send(&gateway).await.verdict(), "204");

    let second = gateway_over(&om, GatewayConfig::default()).await;
    for gateway in [&gateway, &second] {
        assert!(TestRequest::new("GET", "/bucket?tagging").send(gateway).await.body.contains(tags));
    }
    assert_eq!(
        TestRequest::new("GET", "/bucket?tagging").by(ALT).send(&gateway).await.verdict(),
        "403 AccessDenied"
    );

    let wrong = TestRequest::new("PUT", "/bucket?tagging")
        .body(b"<Tagging><TagSet><Tag/></TagSet></Tagging>");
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

        let made = TestRequest::new("PUT", "/bucket").body(body.as_bytes()).send(&gateway).await;
        assert_eq!(made.verdict(), verdict, "{constraint} in {region}");
        if verdict == "200" {
            let location = TestRequest::new("GET", "/bucket?location").send(&gateway).await;
            assert!(
                location.body.contains(&format!(">{shown}</LocationConstraint>")),
                "{}",
                location.body
            );

            // This bucket was created when every name was accepted.
            om.locate_bucket("bucket", "mars-north-9").await;
            let location = TestRequest::new("GET", "/bucket?location").send(&gateway).await;
            assert!(!location.body.contains("mars"), "{}", location.body);
        }
    }
}

#[tokio::test]
async fn pages_of_allowed_origins_see_answers_and_errors() {
    let (gateway, _om) = with_bucket().await;
    let rules = b"<CORSConfiguration><CORSRule><AllowedMethod>GET</AllowedMethod>\
                  <AllowedOrigin>http://*.example</AllowedOrigin></CORSRule></CORSConfiguration>";
    let ask = async |method: &str, uri: &str, origin: &str| {
        let call = TestRequest::new(method, uri)
            .header("origin", origin)
            .header("access-control-request-method", "GET");
        let response = call.send(&gateway).await;
        let allowed = response.headers.get("access-control-allow-origin");
        (response.status.as_u16(), allowed.map(|origin| origin.to_str().unwrap().to_owned()))
    };

    assert_eq!(ask("OPTIONS", "/bucket/key", "http://a.example").await, (403, None));
    assert_eq!(
        TestRequest::new("PUT", "/bucket?cors").body(rules).send(&gateway).await.verdict(),
        "200"
    );
    let allowed = Some("http://a.example".to_owned());
    assert_eq!(ask("OPTIONS", "/bucket/key", "http://a.example").await, (200, allowed.clone()));
    assert_eq!(ask("OPTIONS", "/bucket/key", "http://other").await, (403, None));
    assert_eq!(ask("GET", "/bucket/absent", "http://a.example").await, (404, allowed));
    assert_eq!(ask("GET", "/bucket/absent", "http://other").await, (404, None));

    assert_eq!(verdict(&gateway, "OPTIONS", "/bucket").await, "400 BadRequest");
    assert_eq!(verdict(&gateway, "DELETE", "/bucket?cors").await, "204");
    assert_eq!(ask("OPTIONS", "/bucket/key", "http://a.example").await, (403, None));
}
