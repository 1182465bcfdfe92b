//! GetPublicAccessBlock, PutPublicAccessBlock, DeletePublicAccessBlock.

use std::sync::Arc;

use auth::PublicAccessBlock;
use http::StatusCode;
use serde_bytes::ByteBuf;
use wire::message_pack;

use crate::access::request::RequestContext;
use crate::access::rules::PUBLIC_ACCESS_BLOCK;
use crate::body::request_body::{BodySource, read_to_end};
use crate::bucket::config::{self, conditions};
use crate::protocol::error::S3Error;
use crate::protocol::response::{self, HandlerResult};
use crate::protocol::xml::{self, ELEMENTS_MAX, XML_BYTES_MAX, XmlElement, XmlWriter};

pub(super) const ROOT: &str = "PublicAccessBlockConfiguration";
const MISSING: (&str, &str) =
    ("NoSuchPublicAccessBlockConfiguration", "The public access block configuration was not found");

/// Returns the stored form.
pub(crate) fn document(block: Option<PublicAccessBlock>) -> ByteBuf {
    ByteBuf::from(message_pack::encode(&block))
}

pub(crate) async fn get(context: &Arc<RequestContext>, _: BodySource) -> HandlerResult {
    let bucket = context.fresh_bucket().await?;
    let block = bucket.rules.block.ok_or_else(|| config::not_set(&bucket, MISSING))?;
    let state = conditions::access_state(&bucket, &PUBLIC_ACCESS_BLOCK);
    Ok(conditions::with_etag(response::xml(write(block)), state.as_deref()))
}

pub(super) fn write(block: PublicAccessBlock) -> XmlWriter {
    let mut xml = XmlWriter::of(ROOT);
    xml.boolean("BlockPublicAcls", block.block_public_acls);
    xml.boolean("IgnorePublicAcls", block.ignore_public_acls);
    xml.boolean("BlockPublicPolicy", block.block_public_policy);
    xml.boolean("RestrictPublicBuckets", block.restrict_public_buckets);
    xml.close(ROOT);
    xml
}

pub(crate) async fn put(context: &Arc<RequestContext>, body: BodySource) -> HandlerResult {
    context.bucket().await?;
    let body = read_to_end(context, body, XML_BYTES_MAX).await?;
    let block = read(&xml::read(&body, ROOT, ELEMENTS_MAX)?)?;
    config::store(context, &PUBLIC_ACCESS_BLOCK, move |_| Ok(Some(document(Some(block))))).await?;
    Ok(response::empty(StatusCode::OK))
}

/// DeletePublicAccessBlock. The document remains and says that nothing is blocked, because a bucket
/// without one has the block of a new bucket.
pub(crate) async fn delete(context: &Arc<RequestContext>, _: BodySource) -> HandlerResult {
    config::store(context, &PUBLIC_ACCESS_BLOCK, |_| Ok(Some(document(None)))).await?;
    Ok(response::empty(StatusCode::NO_CONTENT))
}

/// Reads the four settings. Those that are missing are off.
pub(super) fn read(root: &XmlElement) -> Result<PublicAccessBlock, S3Error> {
    let mut block = PublicAccessBlock::default();
    for element in &root.children {
        let setting = match element.name.as_str() {
            "BlockPublicAcls" => &mut block.block_public_acls,
            "IgnorePublicAcls" => &mut block.ignore_public_acls,
            "BlockPublicPolicy" => &mut block.block_public_policy,
            "RestrictPublicBuckets" => &mut block.restrict_public_buckets,
            _ => return Err(element.unexpected()),
        };
        *setting = match element.text.trim().to_ascii_lowercase().as_str() {
            "true" => true,
            "false" => false,
            _ => return Err(element.needs("true or false")),
        };
    }
    Ok(block)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_that_are_missing_are_off() {
        let of = |inner: &str| {
            let body = format!("<{ROOT}>{inner}</{ROOT}>");
            read(&xml::read(body.as_bytes(), ROOT, ELEMENTS_MAX).unwrap())
                .map_err(|error| error.code)
        };

        assert_eq!(of(""), Ok(PublicAccessBlock::default()));
        let two =
            "<BlockPublicPolicy>TRUE</BlockPublicPolicy><IgnorePublicAcls>false</IgnorePublicAcls>";
        assert_eq!(
            of(two),
            Ok(PublicAccessBlock { block_public_policy: true, ..Default::default() })
        );

        for bad in [
            "<BlockPublicAcls/>",
            "<BlockPublicAcls>yes</BlockPublicAcls>",
            "<BlockAll>true</BlockAll>",
        ] {
            assert_eq!(of(bad), Err("MalformedXML"), "{bad}");
        }
    }
}
