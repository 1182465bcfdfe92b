//! GetBucketOwnershipControls, PutBucketOwnershipControls, DeleteBucketOwnershipControls: these
//! settings determine who owns new objects, and whether ACLs are enabled.

use std::sync::Arc;

use auth::Ownership;
use http::StatusCode;
use serde_bytes::ByteBuf;
use wire::message_pack;
use wire::om::TAKEN_OVER;

use crate::access::permission::AuthorizedBucket;
use crate::access::request::RequestContext;
use crate::access::rules::OWNERSHIP;
use crate::body::request_body::{BodySource, read_to_end};
use crate::bucket::config::{self, conditions};
use crate::protocol::error::S3Error;
use crate::protocol::object::acl;
use crate::protocol::response::{self, HandlerResult};
use crate::protocol::xml::{self, ELEMENTS_MAX, XML_BYTES_MAX, XmlElement, XmlWriter};

pub(super) const ROOT: &str = "OwnershipControls";
const MISSING: (&str, &str) =
    ("OwnershipControlsNotFoundError", "The bucket ownership controls were not found");

/// Returns the stored form.
pub(crate) fn document(ownership: Option<Ownership>) -> ByteBuf {
    ByteBuf::from(message_pack::encode(&ownership))
}

pub(crate) async fn get(context: &Arc<RequestContext>, _: BodySource) -> HandlerResult {
    let bucket = context.fresh_bucket().await?;
    let ownership = bucket.rules.ownership.ok_or_else(|| config::not_set(&bucket, MISSING))?;
    let state = conditions::access_state(&bucket, &OWNERSHIP);
    Ok(conditions::with_etag(response::xml(write(ownership)), state.as_deref()))
}

pub(super) fn write(ownership: Ownership) -> XmlWriter {
    let mut xml = XmlWriter::of(ROOT);
    xml.open("Rule");
    xml.text("ObjectOwnership", ownership.name());
    xml.close("Rule");
    xml.close(ROOT);
    xml
}

/// PutBucketOwnershipControls. A bucket whose ACL grants something to others must keep its ACLs.
pub(crate) async fn put(context: &Arc<RequestContext>, body: BodySource) -> HandlerResult {
    context.fresh_bucket().await?;
    let body = read_to_end(context, body, XML_BYTES_MAX).await?;
    let ownership = read(&xml::read(&body, ROOT, ELEMENTS_MAX)?)?;

    let decide = move |bucket: &AuthorizedBucket| {
        let is_shared = bucket
            .rules
            .acl
            .as_ref()
            .is_some_and(|acl| !acl::is_only_for(acl, &bucket.info.owner.id));
        if ownership == Ownership::BucketOwnerEnforced && is_shared {
            return Err(acl::acl_conflicts_with_ownership());
        }
        new_document(bucket, Some(ownership))
    };
    config::store(context, &OWNERSHIP, decide).await?;
    Ok(response::empty(StatusCode::OK))
}

/// DeleteBucketOwnershipControls. The document remains and says that there are none, because a
/// bucket without one has those of a new bucket.
pub(crate) async fn delete(context: &Arc<RequestContext>, _: BodySource) -> HandlerResult {
    config::store(context, &OWNERSHIP, |bucket| new_document(bucket, None)).await?;
    Ok(response::empty(StatusCode::NO_CONTENT))
}

/// Returns the document for new controls. A bucket that an operator has taken over can never enable
/// ACLs again, because its objects still have the owners and ACLs from before.
fn new_document(
    bucket: &AuthorizedBucket,
    ownership: Option<Ownership>,
) -> Result<Option<ByteBuf>, S3Error> {
    let is_taken_over = bucket.info.settings.documents.contains(&TAKEN_OVER);
    if is_taken_over && ownership != Some(Ownership::BucketOwnerEnforced) {
        let message = "This bucket was taken over from another account. With ACLs, its former \
                       owner would own its objects again. Share it by a bucket policy, or copy the \
                       objects to a new bucket.";
        return Err(S3Error::new("InvalidBucketState", StatusCode::CONFLICT, message));
    }
    Ok(Some(document(ownership)))
}

pub(super) fn read(root: &XmlElement) -> Result<Ownership, S3Error> {
    let [rule] = root.children.as_slice() else { return Err(root.needs("one Rule")) };
    let name = rule
        .child_text("ObjectOwnership")
        .filter(|_| rule.name == "Rule" && rule.children.len() == 1);
    name.and_then(|name| Ownership::named(name.trim())).ok_or_else(|| {
        S3Error::malformed_xml(
            "Rule must contain one ObjectOwnership: BucketOwnerEnforced, BucketOwnerPreferred or \
             ObjectWriter",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controls_have_one_rule() {
        let of = |inner: &str| {
            let body = format!("<{ROOT}>{inner}</{ROOT}>");
            read(&xml::read(body.as_bytes(), ROOT, ELEMENTS_MAX).unwrap())
                .map_err(|error| error.code)
        };
        let rule = |name: &str| format!("<Rule><ObjectOwnership>{name}</ObjectOwnership></Rule>");

        for ownership in [
            Ownership::BucketOwnerEnforced,
            Ownership::BucketOwnerPreferred,
            Ownership::ObjectWriter,
        ] {
            assert_eq!(of(&rule(ownership.name())), Ok(ownership));
        }

        for bad in ["", "<Rule/>", &rule(""), &rule("Nobody"), &rule("ObjectWriter").repeat(2)] {
            assert_eq!(of(bad), Err("MalformedXML"), "{bad}");
        }
    }
}
