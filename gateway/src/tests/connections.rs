//! Tests of HTTP connections over real sockets.

use std::time::Duration;

use http::header::CONNECTION;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

use crate::config::GatewayConfig;
use crate::proxies::TrustedProxies;
use crate::tests::harness::{
    Signing, TestRequest, gateway_with, put, read_until, serve, verdict, with_bucket,
};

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

#[tokio::test]
async fn refused_expectation_gets_no_100_and_a_close() {
    let (address, shutdown, served) = served().await;
    let mut stream = TcpStream::connect(address).await.unwrap();

    let request = TestRequest::new("PUT", "/absent?acl")
        .header("expect", "100-continue")
        .body(b"0123456789")
        .wire();
    let head = &request[..request.len() - 10];
    stream.write_all(head).await.unwrap();

    let response = read_until(&mut stream, "</Error>").await;
    assert!(response.starts_with("HTTP/1.1 404 "), "{response}");
    assert!(response.to_lowercase().contains(&format!("{CONNECTION}: close")), "{response}");
    assert_eq!(read_until(&mut stream, "never").await, "");

    shutdown.cancel();
    served.await.unwrap();
}

#[tokio::test]
async fn body_that_would_pass_a_quota_is_refused_before_it_is_read() {
    let (gateway, om) = with_bucket().await;
    om.set_small_quota("bucket").await;
    let (address, shutdown, served) = serve(&gateway).await;
    let mut stream = TcpStream::connect(address).await.unwrap();

    let body = vec![b'x'; 2_000_000];
    let request =
        TestRequest::new("PUT", "/bucket/key").header("expect", "100-continue").body(&body).wire();
    stream.write_all(&request[..request.len() - body.len()]).await.unwrap();
    let response = read_until(&mut stream, "</Error>").await;
    assert!(
        response.starts_with("HTTP/1.1 403 ") && response.contains("QuotaExceeded"),
        "{response}"
    );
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
    let request = TestRequest::new("PUT", "/absent?acl").body(&body).wire();
    stream.write_all(&request).await.unwrap();
    assert!(read_until(&mut stream, "</Error>").await.contains("NoSuchBucket"));
    stream.write_all(&TestRequest::new("GET", "/bucket?location").wire()).await.unwrap();
    assert!(read_until(&mut stream, "LocationConstraint>").await.starts_with("HTTP/1.1 200 "));
    shutdown.cancel();
    served.await.unwrap();
}

#[tokio::test]
async fn shutdown_closes_idle_connections_and_refuses_new_ones() {
    let (address, shutdown, served) = served().await;
    let mut idle = TcpStream::connect(address).await.unwrap();
    idle.write_all(&TestRequest::new("GET", "/bucket?location").wire()).await.unwrap();
    assert!(!read_until(&mut idle, "LocationConstraint>").await.is_empty());
    shutdown.cancel();
    served.await.unwrap();
    assert_eq!(read_until(&mut idle, "never").await, "");
    assert!(TcpStream::connect(address).await.is_err());
}

/// Timeouts that are short enough for a test.
fn short_timeouts() -> GatewayConfig {
    GatewayConfig {
        header_timeout: Duration::from_millis(100),
        idle_timeout: Duration::from_millis(100),
        body_rate_window: Duration::from_millis(200),
        ..GatewayConfig::default()
    }
}

#[tokio::test]
async fn slow_heads_idle_connections_and_slow_bodies_are_ended() {
    let (address, shutdown, served) = served_with(short_timeouts()).await;
    let mut silent = TcpStream::connect(address).await.unwrap();
    assert_eq!(read_until(&mut silent, "never").await, "");

    let mut slow = TcpStream::connect(address).await.unwrap();
    slow.write_all(b"GET / HTTP/1.1\r\nHost:").await.unwrap();
    assert_eq!(read_until(&mut slow, "never").await, "");

    let mut stuck = TcpStream::connect(address).await.unwrap();
    let request = TestRequest::new("PUT", "/new-bucket").body(&[b'x'; 1000]).wire();
    stuck.write_all(&request[..request.len() - 900]).await.unwrap();
    let response = read_until(&mut stuck, "</Error>").await;
    assert!(
        response.starts_with("HTTP/1.1 400 ") && response.contains("RequestTimeout"),
        "{response}"
    );

    shutdown.cancel();
    served.await.unwrap();
}

#[tokio::test]
async fn a_connection_that_is_idle_after_a_response_is_closed() {
    let config = GatewayConfig { idle_timeout: Duration::from_secs(1), ..GatewayConfig::default() };
    let (address, shutdown, served) = served_with(config).await;
    let mut stream = TcpStream::connect(address).await.unwrap();
    ask(&mut stream).await;
    assert_eq!(read_until(&mut stream, "never").await, "");

    shutdown.cancel();
    served.await.unwrap();
}

#[tokio::test]
async fn a_connection_too_many_is_told_so() {
    // A proxy's connections are never closed to make room.
    let trusted_proxies = TrustedProxies::parse(&["127.0.0.0/8"]).unwrap();
    let config = GatewayConfig { connections_max: 2, trusted_proxies, ..GatewayConfig::default() };
    let (address, shutdown, served) = served_with(config).await;
    let _kept =
        [TcpStream::connect(address).await.unwrap(), TcpStream::connect(address).await.unwrap()];
    let mut third = TcpStream::connect(address).await.unwrap();
    third.write_all(&TestRequest::new("GET", "/bucket?location").wire()).await.unwrap();
    let response = read_until(&mut third, "</Error>").await;
    assert!(response.starts_with("HTTP/1.1 503 ") && response.contains("SlowDown"), "{response}");
    shutdown.cancel();
    served.await.unwrap();
}

/// Sends a signed request and waits for its response.
async fn ask(stream: &mut TcpStream) {
    stream.write_all(&TestRequest::new("GET", "/bucket?location").wire()).await.unwrap();
    assert!(read_until(stream, "LocationConstraint>").await.starts_with("HTTP/1.1 200 "));
}

#[tokio::test]
async fn connections_that_sign_nothing_make_room_for_others() {
    // Eight of the sixteen connections may be without a signed request.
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

    // One client may open all of them before it sends its first request.
    let mut burst = Vec::new();
    for _ in 0..6 {
        burst.push(TcpStream::connect(address).await.unwrap());
    }

    let mut next = TcpStream::connect(address).await.unwrap();
    let mut last = TcpStream::connect(address).await.unwrap();
    assert_eq!(read_until(&mut unsigned, "never").await, "", "a refused request is no proof");
    silent.write_all(&TestRequest::new("GET", "/bucket?location").wire()).await.unwrap();
    let refusal = read_until(&mut silent, "never").await;
    assert!(refusal.starts_with("HTTP/1.1 503 "), "the oldest goes: {refusal}");

    for stream in signed.iter_mut().chain([&mut burst[0], &mut next, &mut last]) {
        ask(stream).await;
    }

    shutdown.cancel();
    served.await.unwrap();
}

#[tokio::test]
async fn users_behind_a_proxy_are_not_one_address() {
    let trusted_proxies = TrustedProxies::parse(&["127.0.0.0/8"]).unwrap();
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
async fn metadata_may_be_many_short_headers() {
    let (gateway, om) = with_bucket().await;
    let (address, shutdown, served) = serve(&gateway).await;
    let names: Vec<String> = (0..500).map(|number| format!("x-amz-meta-{number:03}")).collect();
    let mut call = TestRequest::new("PUT", "/bucket/key");
    call.headers.extend(names.iter().map(|name| (name.as_str(), "v")));

    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(&call.wire()).await.unwrap();
    let response = read_until(&mut stream, "\r\n\r\n").await;
    assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
    assert_eq!(om.take_commits()[0].attributes.user_metadata.len(), 500);

    shutdown.cancel();
    served.await.unwrap();
}

/// Sends one request over a new connection and returns the whole response.
async fn raw_response(address: std::net::SocketAddr, call: TestRequest<'_>) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(&call.header("connection", "close").wire()).await.unwrap();
    read_until(&mut stream, "never").await
}

#[tokio::test]
async fn the_router_adds_no_headers_to_empty_responses() {
    let (address, shutdown, served) = served().await;

    for (call, status, has_length) in [
        (TestRequest::new("PUT", "/bucket/key"), 200, true),
        (TestRequest::new("HEAD", "/bucket/key"), 200, true),
        (TestRequest::new("HEAD", "/bucket/key").header("if-none-match", "*"), 304, false),
        (TestRequest::new("GET", "/bucket/key").header("if-none-match", "*"), 304, false),
        (TestRequest::new("DELETE", "/bucket/key"), 204, false),
        (TestRequest::new("HEAD", "/bucket/key"), 404, false),
        (TestRequest::new("HEAD", "/bucket"), 200, false),
        (TestRequest::new("GET", "/minio/health/live").signing(Signing::None), 200, true),
    ] {
        let response = raw_response(address, call).await;
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{response}");
        assert_eq!(response.contains("\nContent-Length: 0"), has_length, "{response}");
        assert!(!response.contains("\nAllow:") && !response.contains("chunked"), "{response}");
    }

    shutdown.cancel();
    served.await.unwrap();
}

#[tokio::test]
async fn unusual_targets_get_errors_of_s3() {
    let (address, shutdown, served) = served().await;

    for (method, target, code) in [
        ("OPTIONS", "*", "BadRequest"),
        ("CONNECT", "127.0.0.1:9000", "MethodNotAllowed"),
        ("BREW", "/minio/health/live", "MethodNotAllowed"),
        ("GET", "/bucket/%FF", "InvalidURI"),
        ("GET", "//key", "InvalidBucketName"),
    ] {
        let call = TestRequest::new(method, target).signing(Signing::None);
        let response = raw_response(address, call).await;
        assert!(response.contains(&format!("<Code>{code}</Code>")), "{response}");
        assert!(response.contains("\nx-amz-request-id: "), "{response}");
    }

    shutdown.cancel();
    served.await.unwrap();
}

#[tokio::test]
async fn a_body_is_drained_when_an_extractor_refuses_its_request() {
    let (address, shutdown, served) = served().await;
    let mut stream = TcpStream::connect(address).await.unwrap();

    let body = vec![0; 1 << 20];
    stream.write_all(&TestRequest::new("PUT", "/bucket/%FF").body(&body).wire()).await.unwrap();
    assert!(read_until(&mut stream, "</Error>").await.contains("InvalidURI"));
    ask(&mut stream).await;

    shutdown.cancel();
    served.await.unwrap();
}
