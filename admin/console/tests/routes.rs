//! Crosses every route with the ways to be let in, and checks what reaches S3 and the admin API and
//! what comes back.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on should stop")]

use std::net::IpAddr;
use std::sync::Arc;

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Router};
use futures_util::future::BoxFuture;
use http::header::{AUTHORIZATION, CONTENT_SECURITY_POLICY, CONTENT_TYPE, COOKIE, SET_COOKIE};
use http::{Method, StatusCode};
use parking_lot::Mutex;
use platform::fair_share::Payer;
use tower::ServiceExt;
use web_console::{Backend, CONSOLE_HEADER, ConsoleSettings, ROUTES, SIGN_IN, router};

const SECRET: &str = "a-secret-that-nobody-sees";

/// Answers what it was asked for, and remembers the requests. The access key `wrong` is refused.
#[derive(Default)]
struct FakeBackend {
    seen: Mutex<Vec<http::request::Parts>>,
}

impl Backend for FakeBackend {
    fn s3(&self, request: Request, _: IpAddr) -> BoxFuture<'_, Response> {
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let authorization = head.headers[AUTHORIZATION].to_str().unwrap().to_owned();
            let body = to_bytes(body, 100).await.unwrap();
            let head_type =
                head.headers.get("x-amz-meta-type").map(|value| value.to_str().unwrap().to_owned());
            self.seen.lock().push(head);

            if authorization.contains("Credential=wrong/") {
                return (
                    StatusCode::FORBIDDEN,
                    "<Error><Code>SignatureDoesNotMatch</Code></Error>",
                )
                    .into_response();
            }
            if authorization.contains("Credential=throttled/") {
                return StatusCode::TOO_MANY_REQUESTS.into_response();
            }
            let signer = Extension(Payer::account("account"));
            if authorization.contains("Credential=limited/") {
                return (StatusCode::FORBIDDEN, signer, "<Error><Code>AccessDenied</Code></Error>")
                    .into_response();
            }
            let content_type = head_type.unwrap_or_else(|| "text/html".to_owned());
            (signer, [(CONTENT_TYPE, content_type)], body).into_response()
        })
    }

    fn admin(&self, request: Request) -> BoxFuture<'_, Response> {
        Box::pin(async move {
            let (head, _) = request.into_parts();
            let response = if head.uri.path() == "/api/v1/challenge" { "c0ffee" } else { "{}" };
            self.seen.lock().push(head);
            response.into_response()
        })
    }
}

fn console() -> (Arc<FakeBackend>, Router) {
    let fake = Arc::new(FakeBackend::default());
    let settings = ConsoleSettings {
        region: "r".to_owned(),
        s3_url: None,
        s3_scheme: "http",
        s3_port: 9000,
        is_secure: false,
        single_sign_on: None,
    };
    (fake.clone(), router(fake, settings))
}

fn request(method: &Method, path: &str, headers: &[(&str, &str)], body: &str) -> Request {
    let mut request = Request::builder().method(method).uri(path);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    request.body(Body::from(body.to_owned())).unwrap()
}

async fn sign_in(console: &Router, access_key: &str) -> Response {
    let body = format!("{{\"access_key\":\"{access_key}\",\"secret_key\":\"{SECRET}\"}}");
    let request = request(&SIGN_IN.0, SIGN_IN.1, &[(CONSOLE_HEADER, "1")], &body);
    console.clone().oneshot(request).await.unwrap()
}

/// Signs in and returns the cookie and the token that the browser sends from then on.
async fn session(console: &Router) -> (String, String) {
    let response = sign_in(console, "user").await;
    assert_eq!(response.status(), StatusCode::NO_CONTENT);
    let set = response.headers()[SET_COOKIE].to_str().unwrap();
    assert!(set.ends_with("; HttpOnly; SameSite=Strict"), "{set}");
    (
        set.split(';').next().unwrap().to_owned(),
        response.headers()[CONSOLE_HEADER].to_str().unwrap().to_owned(),
    )
}

async fn text(response: Response) -> String {
    String::from_utf8(to_bytes(response.into_body(), 10_000).await.unwrap().to_vec()).unwrap()
}

#[tokio::test]
async fn no_route_answers_strangers_or_other_sites() {
    let (fake, console) = console();
    let (cookie, token) = session(&console).await;
    fake.seen.lock().clear();

    let forged = format!("ferrozone-session={}", "0".repeat(64));
    let mut routes: Vec<(Method, &str)> = ROUTES
        .iter()
        .flat_map(|route| route.methods.iter().map(|method| (method.clone(), route.path)))
        .collect();
    routes.push((Method::GET, "/api/unknown"));

    for (method, path) in &routes {
        let path = &format!("{path}?to=/bucket");
        let status = async |headers: &[(&str, &str)]| {
            console.clone().oneshot(request(method, path, headers, "{}")).await.unwrap().status()
        };
        let own = (CONSOLE_HEADER, token.as_str());

        assert_eq!(
            status(&[own]).await,
            StatusCode::UNAUTHORIZED,
            "{method} {path} without a session"
        );
        assert_eq!(
            status(&[own, ("cookie", &forged)]).await,
            StatusCode::UNAUTHORIZED,
            "{method} {path}, forged"
        );

        for site in ["cross-site", "same-site", "?"] {
            let headers = [own, ("cookie", &cookie), ("sec-fetch-site", site)];
            assert_eq!(
                status(&headers).await,
                StatusCode::FORBIDDEN,
                "{method} {path} from {site}"
            );
        }

        if ![Method::GET, Method::HEAD].contains(method) {
            let status = status(&[("cookie", &cookie)]).await;
            assert_eq!(
                status,
                StatusCode::FORBIDDEN,
                "{method} {path} from a form of another site"
            );
        }
    }
    assert_eq!(fake.seen.lock().len(), 0, "a refused request went on");

    let body = "{\"access_key\":\"user\",\"secret_key\":\"s\"}";
    for headers in [&[][..], &[(CONSOLE_HEADER, token.as_str()), ("sec-fetch-site", "cross-site")]]
    {
        let response =
            console.clone().oneshot(request(&SIGN_IN.0, SIGN_IN.1, headers, body)).await.unwrap();
        assert_eq!(response.status(), StatusCode::FORBIDDEN, "signing in from another site");
    }
}

#[tokio::test]
async fn signing_in_needs_keys_that_s3_accepts() {
    let (_, console) = console();
    let refused = sign_in(&console, "wrong").await;
    assert_eq!(refused.status(), StatusCode::FORBIDDEN);
    assert!(
        !refused.headers().contains_key(SET_COOKIE) && text(refused).await.contains("wrong_keys")
    );

    let limited = sign_in(&console, "limited").await;
    assert_eq!(limited.status(), StatusCode::NO_CONTENT, "a user who may not list buckets");
    assert_eq!(sign_in(&console, "throttled").await.status(), StatusCode::TOO_MANY_REQUESTS);
}

#[tokio::test]
async fn the_cookie_opens_no_route_and_a_ticket_only_its_own_target() {
    let (_, console) = console();
    let (cookie, token) = session(&console).await;
    let (other_cookie, other_token) = session(&console).await;
    let send = async |method: &Method, path: &str, cookie: &str, token: &str| {
        let headers =
            [("cookie", cookie), (CONSOLE_HEADER, token), ("sec-fetch-site", "same-origin")];
        let body = r#"{"access_key":"thief","secret_key":"s"}"#;
        console.clone().oneshot(request(method, path, &headers, body)).await.unwrap()
    };

    let made = text(send(&Method::GET, "/api/ticket?to=/b/k", &cookie, &token).await).await;
    let made: serde_json::Value = serde_json::from_str(&made).unwrap();
    let ticket = made["ticket"].as_str().unwrap();

    // A thief who signs in with the cookie does not end its session.
    assert!(send(&SIGN_IN.0, SIGN_IN.1, &cookie, "1").await.status().is_success());

    let own = format!("to=/b/k&ticket={ticket}");
    let others = [format!("to=/b/x&ticket={ticket}"), format!("to=/b/k%3Facl&ticket={ticket}")];
    for route in ROUTES {
        for method in route.methods {
            for query in [own.as_str(), &others[0], &others[1], "to=/b/k", "to=/b/k&ticket="] {
                let path = format!("{}?{query}", route.path);
                let is_open = query == own && route.path == "/api/s3" && method.is_safe();
                // The ticket is valid, but its target is not a selection.
                let refusal = if query == own && route.path == "/api/zip" { 400 } else { 401 };
                for guess in ["", "1", ticket, &other_token, cookie.split_once('=').unwrap().1] {
                    let status = send(method, &path, &cookie, guess).await.status();
                    assert_eq!(status, if is_open { 200 } else { refusal }, "{method} {path}");
                }
                for cookie in ["", &other_cookie] {
                    assert_eq!(
                        send(method, &path, cookie, &token).await.status(),
                        401,
                        "{method} {path}"
                    );
                }
            }
        }
    }
}

#[tokio::test]
async fn a_session_ends_when_its_user_signs_out() {
    let (_, console) = console();
    let (cookie, token) = session(&console).await;
    let headers = [
        (CONSOLE_HEADER, token.as_str()),
        ("cookie", cookie.as_str()),
        ("host", "store.test:9003"),
    ];

    let who =
        console.clone().oneshot(request(&Method::GET, "/api/session", &headers, "")).await.unwrap();
    let who = text(who).await;
    assert!(
        who.contains("\"user\"") && who.contains("http://store.test:9000") && !who.contains(SECRET),
        "{who}"
    );

    let out = console
        .clone()
        .oneshot(request(&Method::DELETE, "/api/session", &headers, ""))
        .await
        .unwrap();
    assert_eq!(out.status(), StatusCode::NO_CONTENT);
    let who =
        console.clone().oneshot(request(&Method::GET, "/api/session", &headers, "")).await.unwrap();
    assert_eq!(who.status(), StatusCode::UNAUTHORIZED);
}

#[tokio::test]
async fn s3_gets_the_target_as_it_is_and_nothing_else_of_the_browser() {
    let (fake, console) = console();
    let (cookie, token) = session(&console).await;
    let headers = [
        ("cookie", cookie.as_str()),
        (CONSOLE_HEADER, token.as_str()),
        ("content-type", "text/plain"),
        ("x-amz-meta-a", "b"),
        ("cache-control", "no-cache"),
        ("authorization", "Basic eDp5"),
        ("x-forwarded-for", "192.0.2.1"),
    ];

    // Below a path, as behind a proxy.
    let path = "/below/a/path/api/s3?to=%2Fb%2F..%2F%2F%252Fk%3FversionId%3D1%26tagging%3D";
    let response =
        console.clone().oneshot(request(&Method::PUT, path, &headers, "body")).await.unwrap();

    let head = fake.seen.lock().pop().unwrap();
    assert_eq!(
        (head.method, head.uri.to_string().as_str()),
        (Method::PUT, "/b/..//%2Fk?versionId=1&tagging=")
    );

    let mut names: Vec<&str> = head.headers.keys().map(|name| name.as_str()).collect();
    names.sort_unstable();
    let own = [
        "authorization",
        "content-type",
        "host",
        "x-amz-content-sha256",
        "x-amz-date",
        "x-amz-meta-a",
    ];
    assert_eq!(names, [&own[..], &["x-forwarded-for"]].concat());
    assert!(
        head.headers[AUTHORIZATION]
            .to_str()
            .unwrap()
            .starts_with("AWS4-HMAC-SHA256 Credential=user/")
    );

    // An object that says it is a page must not become one.
    assert_eq!(response.headers()[CONTENT_TYPE], "application/octet-stream");
    assert_eq!(response.headers()[CONTENT_SECURITY_POLICY], "sandbox; default-src 'none'");
    assert_eq!(text(response).await, "body");

    for bad in
        ["", "?to=", "?to=bucket", "?to=http://elsewhere/", "?to=/%00", "?to=/%FF", "?x=1&to=/b"]
    {
        let path = format!("/api/s3{bad}");
        let response =
            console.clone().oneshot(request(&Method::GET, &path, &headers, "")).await.unwrap();
        assert_eq!(response.status(), StatusCode::BAD_REQUEST, "{bad}");
    }
    assert_eq!(fake.seen.lock().len(), 1, "only signing in");
}

#[tokio::test]
async fn only_media_keep_their_type() {
    let (_, console) = console();
    let (cookie, token) = session(&console).await;
    let other = "application/octet-stream";
    for (given, shown) in [
        ("image/png", "image/png"),
        ("video/mp4; codecs=x", "video/mp4; codecs=x"),
        ("text/javascript", other),
        ("application/xhtml+xml", other),
        ("image/png, text/html", other),
        ("Image/png", other),
        ("", other),
    ] {
        let headers = [
            ("cookie", cookie.as_str()),
            (CONSOLE_HEADER, token.as_str()),
            ("x-amz-meta-type", given),
        ];
        let get = request(&Method::GET, "/api/s3?to=/b/k", &headers, "");
        let response = console.clone().oneshot(get).await.unwrap();
        assert_eq!(response.headers()[CONTENT_TYPE], shown, "{given}");
        assert_eq!(response.headers()["x-content-type-options"], "nosniff");
    }
}

#[tokio::test]
async fn operators_calls_carry_the_challenge_and_sign_the_body() {
    let (fake, console) = console();
    let (cookie, token) = session(&console).await;
    let headers = [(COOKIE.as_str(), cookie.as_str()), (CONSOLE_HEADER, token.as_str())];
    let path = "/api/admin?to=/api/v1/containers%3Fmax%3D1";
    assert_eq!(
        console.clone().oneshot(request(&Method::GET, path, &headers, "")).await.unwrap().status(),
        200
    );

    let call = fake.seen.lock().pop().unwrap();
    assert_eq!(call.uri.to_string(), "/api/v1/containers?max=1&challenge=c0ffee");

    let signature = call.headers[AUTHORIZATION].clone();
    let again = request(&Method::GET, path, &headers, "");
    assert_eq!(console.clone().oneshot(again).await.unwrap().status(), 200);
    let call = fake.seen.lock().pop().unwrap();
    assert_ne!(call.headers[AUTHORIZATION], signature, "the admin API takes a signature only once");

    let post = request(&Method::POST, path, &headers, "{\"force\":false}");
    assert_eq!(console.clone().oneshot(post).await.unwrap().status(), 200);
    let call = fake.seen.lock().pop().unwrap();
    assert_eq!(call.method, Method::POST);
    assert_ne!(call.headers["x-amz-content-sha256"], "UNSIGNED-PAYLOAD");
}

#[tokio::test]
async fn a_link_expires_and_holds_no_secret() {
    let (_, console) = console();
    let (cookie, token) = session(&console).await;
    let headers =
        [("cookie", cookie.as_str()), (CONSOLE_HEADER, token.as_str()), ("host", "[::1]:9003")];
    let share = async |expires_s: u64| {
        let body = format!("{{\"to\":\"/b/a%20b?versionId=1\",\"expires_s\":{expires_s}}}");
        console
            .clone()
            .oneshot(request(&Method::POST, "/api/share", &headers, &body))
            .await
            .unwrap()
    };

    let link = text(share(60).await).await;
    assert!(link.contains("http://[::1]:9000/b/a%20b?versionId=1&X-Amz-Algorithm="), "{link}");
    assert!(
        link.contains("X-Amz-Expires=60")
            && link.contains("X-Amz-Signature=")
            && !link.contains(SECRET)
    );

    for expires_s in [0, 7 * 24 * 3600 + 1] {
        assert_eq!(share(expires_s).await.status(), StatusCode::BAD_REQUEST);
    }
}

#[tokio::test]
async fn the_page_loads_nothing_from_elsewhere() {
    let (_, console) = console();
    for path in ["/", "/app.js", "/app.css", "/icon.svg", "/below/", "/below/app.js"] {
        let response = console.clone().oneshot(request(&Method::GET, path, &[], "")).await.unwrap();
        assert_eq!(response.status(), StatusCode::OK, "{path}");
        let policy = response.headers()[CONTENT_SECURITY_POLICY].to_str().unwrap();
        assert!(
            policy.starts_with("default-src 'none'; script-src 'self'")
                && !policy.contains("unsafe"),
            "{policy}"
        );
    }

    for path in ["/none", "/app.js/x"] {
        let response = console.clone().oneshot(request(&Method::GET, path, &[], "")).await.unwrap();
        assert_eq!(response.status(), StatusCode::NOT_FOUND, "{path}");
    }
}
