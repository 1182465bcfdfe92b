//! STS GetCallerIdentity: tells clients who they are. Terraform's provider asks this before
//! anything else.
//!
//! AWS runs STS as a service of its own. Here it has the address of S3, as on some other servers. A
//! request to it is a form, and its signature names the service `sts`, so it is valid for no
//! request to S3, nor the other way round.
//!
//! Invariant: the signature covers the body. Nothing in the body counts before it was verified.
//!
//! Not here: the form of errors (`protocol::response`).

use std::sync::Arc;

use auth::UserIdentity;
use http::HeaderValue;

use crate::access::authentication::{SignedContent, authenticate};
use crate::access::request::RequestContext;
use crate::body::request_body::{BodySource, read_whole};
use crate::protocol::checksum::sha256;
use crate::protocol::error::S3Error;
use crate::protocol::query::Query;
use crate::protocol::response::{self, HandlerResult};
use crate::protocol::xml::{STS_NAMESPACE, XmlWriter};

/// Maximum size of a form in bytes. That of GetCallerIdentity has 43.
const FORM_BYTES_MAX: usize = 16 << 10;

/// Answers a request to an identity service.
pub(crate) async fn handle(context: &Arc<RequestContext>, source: BodySource) -> HandlerResult {
    perform(context, source).await.map_err(S3Error::of_sts)
}

async fn perform(context: &Arc<RequestContext>, source: BodySource) -> HandlerResult {
    let body = read_whole(context, source, FORM_BYTES_MAX).await?;
    let user = authenticate_form(context, &body).await?;
    let form = std::str::from_utf8(&body).map_err(|_| S3Error::invalid_uri())?;
    match Query::parse(Some(form))?.get("Action") {
        Some("GetCallerIdentity") => Ok(identity(&user)),
        action => {
            Err(S3Error::not_implemented(action.unwrap_or("a POST request to / without an Action")))
        }
    }
}

/// Finds out who signed the form.
async fn authenticate_form(
    context: &RequestContext,
    body: &[u8],
) -> Result<Arc<UserIdentity>, S3Error> {
    let mut parts = context.parts.clone();
    let digest = HeaderValue::from_str(&hex::encode(sha256(body)));
    // Only clients of S3 send this header. Others sign the digest all the same.
    parts
        .headers
        .insert("x-amz-content-sha256", digest.expect("hexadecimal digits are a header value"));

    let signed = SignedContent::ToSts(&parts, &context.target);
    let caller =
        authenticate(&context.gateway, context.connection.sender, signed, context.received_ms)
            .await?;
    let signer = caller.identity().cloned().zip(caller.signature());
    let (user, signature) =
        signer.ok_or_else(|| S3Error::access_denied("The request is not signed."))?;

    context.connection.charge(&caller, context.parts.uri.path())?;
    context.update_log_fields(|log| log.form_user = Some((user.clone(), signature)));
    Ok(user)
}

fn identity(user: &UserIdentity) -> response::Response {
    let id = &user.user_id;
    let mut xml = XmlWriter::new();
    xml.root_in("GetCallerIdentityResponse", STS_NAMESPACE);
    xml.open("GetCallerIdentityResult");
    // Policies accept this name. It has no account, because Terraform's provider asks S3 Control
    // for the tags of buckets if it finds one here.
    xml.text("Arn", &format!("arn:aws:iam:::user/{id}"));
    xml.text("UserId", id);
    xml.text("Account", id);
    xml.close("GetCallerIdentityResult");
    xml.close("GetCallerIdentityResponse");
    response::xml(xml)
}
