//! PostObject: stores an object that a browser sends as a form.
//!
//! A form is equivalent to a PutObject request: its fields correspond to headers, and its signature
//! covers a POST policy that restricts the fields. This module builds that request and passes it to
//! `put`.
//!
//! Invariant: the file is read only after the signature and the policy were checked.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use http::header::LOCATION;
use http::{HeaderValue, StatusCode, Uri};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::access::authentication::{Caller, SignedContent, SignedPolicy, authenticate};
use crate::access::request::RequestContext;
use crate::body::form::FormReader;
use crate::body::request_body::BodySource;
use crate::drop_in;
use crate::object::commit::CommittedObject;
use crate::object::put;
use crate::protocol::error::S3Error;
use crate::protocol::minio_extensions;
use crate::protocol::object::headers;
use crate::protocol::request::form::FormFields;
use crate::protocol::request::post_policy::PostPolicy;
use crate::protocol::response::{self, HandlerResult, set};
use crate::protocol::xml::XmlWriter;

/// Characters of a key that are encoded in its URL.
const ENCODED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/');

pub(crate) async fn post_object(
    context: &Arc<RequestContext>,
    source: BodySource,
) -> HandlerResult {
    let bucket = context.bucket_name()?;
    let mut form = FormReader::open(context, source)?;
    let fields = form.fields().await?;
    let key = fields.key()?;

    let caller = authenticate_form(context, &fields).await?;
    let sizes = match &caller {
        Caller::User(_) => {
            let policy = PostPolicy::parse(fields.get("policy").unwrap_or(""))?;
            let sizes = policy.check(&fields, bucket.as_str(), context.received_ms)?;
            // Only now is it known that the signature is not an old one.
            context.connection.charge(&caller, context.parts.uri.path())?;
            sizes
        }
        Caller::Anonymous(_) | Caller::LogDelivery(_) => None,
    };
    let key = drop_in::keys::resolve_form(context, key).await?;
    let signed = caller.identity().cloned().zip(caller.signature());
    context.update_log_fields(|log| (log.form_key, log.form_user) = (Some(key.clone()), signed));

    let headers = fields.headers()?;
    let adapted = drop_in::adapt_headers(&context.gateway.config, &context.parts.method, &headers);
    let put = Arc::new(context.for_key(caller, key, adapted.unwrap_or(headers)));
    let store = async {
        put.wait_for_rate_limit().await?;
        put.authorize_early().await?;
        minio_extensions::reject_in_form(|name| fields.get(name).is_some())?;
        headers::reject_unimplemented(put.headers())?;
        headers::reject_undecodable(put.headers(), false)?;
        put::store_object(&put, form.into_file(sizes), None).await
    };
    let committed =
        store.await.map_err(|refusal| refusal.with_denied_user(put.caller.identity()))?;

    context.set_raft_index(put.raft_index.load(Ordering::Acquire));
    build_response(&put, &fields, &committed)
}

/// Finds out who signed the form.
async fn authenticate_form(
    context: &RequestContext,
    fields: &FormFields,
) -> Result<Caller, S3Error> {
    let gateway = &context.gateway;
    let presented = auth::parse_form(|name| fields.get(name), gateway.keys.settings())?;
    let policy = match (fields.get("policy"), &presented) {
        (Some(policy), _) => policy.to_owned(),
        (None, auth::UnverifiedSignature::Anonymous(_)) => String::new(),
        (None, _) => return Err(auth::AuthError::FormIncomplete { field: "Policy" }.into()),
    };
    let token = fields.get("x-amz-security-token").filter(|token| !token.is_empty());
    let token = token.map(|token| wire::om::Secret(token.to_owned()));
    let signed = Arc::new(SignedPolicy { presented, policy, token });
    authenticate(gateway, &context.connection, SignedContent::Policy(&signed), context.received_ms)
        .await
}

/// Responds as the form requests: with a redirect, a status or a document.
fn build_response(
    context: &RequestContext,
    fields: &FormFields,
    committed: &CommittedObject,
) -> HandlerResult {
    let key = context.key()?.as_str();
    let etag = format!("\"{}\"", committed.etag);
    let redirect = fields.get("success_action_redirect").or_else(|| fields.get("redirect"));
    let redirect = redirect.and_then(|url| redirect_to(url, context.bucket_text(), key, &etag));
    let location = location(context, key);

    let mut response = match (&redirect, fields.get("success_action_status")) {
        (Some(_), _) => response::empty(StatusCode::SEE_OTHER),
        (None, Some("200")) => response::empty(StatusCode::OK),
        (None, Some("201")) => {
            let mut xml = XmlWriter::new();
            xml.open("PostResponse");
            xml.text("Location", &location);
            xml.text("Bucket", context.bucket_text());
            xml.echo("Key", key);
            xml.text("ETag", &etag);
            xml.close("PostResponse");
            let mut response = response::xml(xml);
            *response.status_mut() = StatusCode::CREATED;
            response
        }
        (None, _) => response::empty(StatusCode::NO_CONTENT),
    };

    let headers = response.headers_mut();
    put::describe(committed, context.headers(), headers);
    match redirect {
        Some(url) => drop(headers.insert(LOCATION, url)),
        None => set(headers, LOCATION, &location),
    }
    Ok(response)
}

/// Returns the client's URL with the object's names added, or None if it is no URL of a web page.
fn redirect_to(url: &str, bucket: &str, key: &str, etag: &str) -> Option<HeaderValue> {
    let parsed: Uri = url.parse().ok()?;
    if !matches!(parsed.scheme_str(), Some("http" | "https")) {
        return None;
    }
    let joint = if parsed.query().is_some() { '&' } else { '?' };
    let [bucket, key, etag] = [bucket, key, etag].map(|text| utf8_percent_encode(text, ENCODED));
    let location = format!("{url}{joint}bucket={bucket}&key={key}&etag={etag}");
    HeaderValue::from_bytes(location.as_bytes()).ok()
}

/// Returns the object's URL, as the client addressed the bucket.
fn location(context: &RequestContext, key: &str) -> String {
    let host = context
        .parts
        .headers
        .get(http::header::HOST)
        .and_then(|host| host.to_str().ok())
        .unwrap_or("");
    let scheme = if context.connection.is_secure { "https" } else { "http" };
    let path = context.parts.uri.path().trim_end_matches('/');
    format!("{scheme}://{host}{path}/{}", utf8_percent_encode(key, ENCODED))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_web_pages_are_redirected_to() {
        let to = |url| {
            redirect_to(url, "b", "a b/ä", "\"e\"").map(|url| url.to_str().unwrap().to_owned())
        };
        let names = "bucket=b&key=a%20b/%C3%A4&etag=%22e%22";
        assert_eq!(to("https://a.test/done"), Some(format!("https://a.test/done?{names}")));
        assert_eq!(to("http://a.test/?x=1"), Some(format!("http://a.test/?x=1&{names}")));
        for bad in ["", "/done", "javascript:alert(1)", "ftp://a.test/", "http://a.test/\r\nx: y"] {
            assert_eq!(to(bad), None, "{bad}");
        }
    }
}
