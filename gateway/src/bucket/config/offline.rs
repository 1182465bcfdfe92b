//! Checks the XML documents of a bucket without a server, so that a provisioning file can be
//! rejected before anything has changed.

use std::cell::Cell;

use crate::bucket::config::{
    XmlConfigKind, cors, encryption, ownership_controls, public_access_block, tagging, versioning,
    website,
};
use crate::protocol::bucket_config::{lifecycle, notification, replication};
use crate::protocol::error::S3Error;
use crate::protocol::object::lock;
use crate::protocol::xml::{self, ELEMENTS_MAX, XML_BYTES_MAX, XmlWriter};

/// Validates a bucket configuration document without a server, and returns it in the form that a
/// GET would return after a PUT. `root` is the name of its root XML element. Lifecycle rules
/// without an id get `rule-1`, `rule-2` and so on. The result is empty if the document configures
/// nothing.
///
/// # Errors
/// The message that the server would return for the same document.
pub fn normalize_bucket_document(root: &str, text: &str) -> Result<String, String> {
    match normalize(root, text.as_bytes()) {
        Ok(document) => Ok(String::from_utf8_lossy(&document).into_owned()),
        Err(error) => Err(format!("{}: {}", error.code, error.message)),
    }
}

fn normalize(root: &str, text: &[u8]) -> Result<Vec<u8>, S3Error> {
    if text.len() > XML_BYTES_MAX {
        return Err(S3Error::invalid_request("The document is too large."));
    }
    let read = |elements_max| xml::read(text, root, elements_max);

    let kinds: [&XmlConfigKind; 4] =
        [&cors::CORS, &encryption::ENCRYPTION, &tagging::TAGGING, &website::WEBSITE];
    if let Some(kind) = kinds.into_iter().find(|kind| kind.root == root) {
        return Ok(kind.document(&read(ELEMENTS_MAX)?)?.unwrap_or_default().into_vec());
    }

    let writer = match root {
        notification::ROOT => {
            return Ok(notification::read(&read(notification::ELEMENTS_MAX)?)?.document.into());
        }
        replication::ROOT => {
            return Ok(replication::read(&read(replication::ELEMENTS_MAX)?)?.document.into());
        }
        "LifecycleConfiguration" => {
            let count = Cell::new(0);
            let new_id = || format!("rule-{}", count.replace(count.get() + 1) + 1);
            let mut writer = XmlWriter::new();
            let rules = lifecycle::read(
                read(lifecycle::ELEMENTS_MAX)?,
                lifecycle::RuleSyntax::Aws,
                new_id,
            )?;
            lifecycle::write(&rules, &mut writer);
            writer
        }
        "ObjectLockConfiguration" => {
            // A PUT ignores unknown elements, so a typo would leave objects without a retention.
            let given = read(ELEMENTS_MAX)?;
            xml::children(&given, ["ObjectLockEnabled", "Rule"])?;
            lock::write_configuration(&lock::read_configuration(&given)?)
        }
        "VersioningConfiguration" => versioning::write(Some(versioning::read_status(text)?)),
        ownership_controls::ROOT => {
            ownership_controls::write(ownership_controls::read(&read(ELEMENTS_MAX)?)?)
        }
        public_access_block::ROOT => {
            public_access_block::write(public_access_block::read(&read(ELEMENTS_MAX)?)?)
        }
        _ => return Err(S3Error::not_implemented(root)),
    };
    Ok(writer.finish().to_vec())
}
