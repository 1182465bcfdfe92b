//! Lets a fuzz target reach the parsers without a server, which is many times faster.

use base64::prelude::{BASE64_STANDARD, Engine};

use crate::protocol::bucket_config::{cors, lifecycle, logging, notification, website};
use crate::protocol::object::{acl, lock, tags};
use crate::protocol::request::form;
use crate::protocol::request::post_policy::PostPolicy;
use crate::protocol::xml;

/// Returns whether `bytes` are a valid document of this kind: a part of a form, or XML by its root.
/// XML that a handler interprets itself only has to be well-formed.
pub fn is_valid_document(kind: &str, bytes: &[u8]) -> bool {
    match kind {
        "form part" => form::read_disposition(bytes).is_some(),
        "form policy" => PostPolicy::parse(&BASE64_STANDARD.encode(bytes)).is_ok(),
        "AccessControlPolicy" => acl::read(bytes).is_ok(),
        notification::ROOT => xml::read(bytes, kind, notification::ELEMENTS_MAX)
            .is_ok_and(|root| notification::read(&root).is_ok()),
        _ => xml::read(bytes, kind, xml::ELEMENTS_MAX).is_ok_and(|root| match kind {
            "BucketLoggingStatus" => logging::read(&root).is_ok(),
            "CORSConfiguration" => cors::read(&root).is_ok(),
            "LifecycleConfiguration" => {
                lifecycle::read(root, lifecycle::RuleSyntax::Minio, || "id".to_owned()).is_ok()
            }
            "ObjectLockConfiguration" => lock::read_configuration(&root).is_ok(),
            "Retention" => lock::read_retention(&root, 0).is_ok(),
            "Tagging" => tags::read(&root).is_ok(),
            "WebsiteConfiguration" => website::read(&root).is_ok(),
            _ => true,
        }),
    }
}
