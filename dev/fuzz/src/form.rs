//! POST forms and their policies, sent to a real server.
//!
//! An input has three sections: the content type, a policy, and the form. The signed policy is put
//! in front of the form's fields. The `signature` target covers malformed credentials.
//!
//! Property: the result does not depend on how the body is split.

use anyhow::{Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use http::Request;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};

use crate::input::{SEPARATOR, piece_size, split};
use crate::server::Server;
use crate::signature::{ACCESS_KEY, sign_v2};

/// A valid policy that allows any value of the field `NAME`.
pub(crate) const POLICY: &str = r#"{"expiration":"2099-01-01T00:00:00Z","conditions":[
    {"bucket":"objects"},["eq","$key","a/b.txt"],["content-length-range",1,100],
    ["starts-with","$NAME",""]]}"#;

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let fields = [
        ("acl", "private"),
        ("Content-Type", "text/plain"),
        ("success_action_status", "201"),
        ("success_action_redirect", "https://example.org/done?a=b"),
        ("x-amz-meta-name", "${filename}"),
        ("tagging", "<Tagging><TagSet><Tag><Key>k</Key><Value>v</Value></Tag></TagSet></Tagging>"),
    ];
    let file = "--edge\r\nContent-Disposition: form-data; name=\"file\"; filename=\"b.txt\"; \
                filename*=utf-8''%62.txt\r\n\r\nhello\r\n--edg\r\n--edge--\r\n";

    let seed = |(name, value)| {
        let form = field("key", "a/${filename}") + &field(name, value) + file;
        let sections = ["multipart/form-data; boundary=edge", &POLICY.replace("NAME", name), &form];
        sections.map(str::as_bytes).join(SEPARATOR)
    };
    fields.map(seed).into()
}

pub(crate) fn run(server: &Server, input: &[u8]) -> Result<()> {
    let [content_type, policy, form] = split(input);
    let policy = BASE64_STANDARD.encode(policy);
    let credentials = field("AWSAccessKeyId", ACCESS_KEY)
        + &field("policy", &policy)
        + &field("signature", &sign_v2(&policy));
    let post = |body| {
        server.send(Request::post("/objects").header("content-type", content_type).body(body)?)
    };

    // Each HTTP chunk reaches the form's reader as a piece of its own.
    let pieces = [credentials.as_bytes()].into_iter().chain(form.chunks(piece_size(input)));
    let frames: Vec<_> =
        pieces.map(|piece| Ok(Frame::data(Bytes::copy_from_slice(piece)))).collect();
    let whole = post(http_client::full([credentials.as_bytes(), form].concat()))?;
    let in_pieces = post(StreamBody::new(futures_util::stream::iter(frames)).boxed_unsync())?;

    // A busy server may refuse one of the two.
    ensure!(!whole.status().is_server_error() && !in_pieces.status().is_server_error());
    assert_eq!(whole.status(), in_pieces.status(), "{whole:?} {in_pieces:?}");
    if !whole.headers().contains_key("x-amz-server-side-encryption") {
        assert_eq!(whole.headers().get("etag"), in_pieces.headers().get("etag"));
    }

    ensure!(!whole.status().is_client_error(), "{whole:?}");
    Ok(())
}

fn field(name: &str, value: &str) -> String {
    format!("--edge\r\nContent-Disposition: form-data; name=\"{name}\"\r\n\r\n{value}\r\n")
}
