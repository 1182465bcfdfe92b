//! Entities and access keys as IAM's responses have them.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use wire::om::{AccessKeyInfo, Entity, EntityKind, PolicyVersion};

use super::operations::noun;
use crate::protocol::response::iso_date;
use crate::protocol::xml::XmlWriter;

/// The characters that are escaped in a policy. IAM returns policies in the encoding of URLs.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Writes a list, with an element `member` for each item.
pub(super) fn members<T>(
    xml: &mut XmlWriter,
    name: &str,
    items: impl IntoIterator<Item = T>,
    write: impl Fn(&mut XmlWriter, T),
) {
    xml.open(name);
    for item in items {
        xml.open("member");
        write(xml, item);
        xml.close("member");
    }
    xml.close(name);
}

pub(super) fn texts<'a>(
    xml: &mut XmlWriter,
    name: &str,
    texts: impl IntoIterator<Item = &'a String>,
) {
    members(xml, name, texts, |xml, text| xml.escaped(text));
}

/// Writes where a listing continues, if it does.
pub(super) fn marker(xml: &mut XmlWriter, next: Option<&str>) {
    xml.boolean("IsTruncated", next.is_some());
    if let Some(next) = next {
        xml.text("Marker", next);
    }
}

pub(super) fn document(xml: &mut XmlWriter, name: &str, text: &str) {
    xml.text(name, &utf8_percent_encode(text, ESCAPED).to_string());
}

pub(super) fn tags(xml: &mut XmlWriter, entity: &Entity) {
    members(xml, "Tags", &entity.tags, |xml, (key, value)| {
        xml.text("Key", key);
        xml.text("Value", value);
    });
}

/// Writes an entity with its tags, in an element of its own.
pub(super) fn entity(xml: &mut XmlWriter, entity: &Entity) {
    xml.open(noun(entity.kind));
    fields(xml, entity);
    if !entity.tags.is_empty() {
        tags(xml, entity);
    }
    xml.close(noun(entity.kind));
}

/// Writes the name and the unique id of an entity.
pub(super) fn names(xml: &mut XmlWriter, entity: &Entity) {
    xml.text(&format!("{}Name", noun(entity.kind)), &entity.name);
    xml.text(&format!("{}Id", noun(entity.kind)), &entity.id);
}

/// Writes what a listing shows of an entity.
pub(super) fn fields(xml: &mut XmlWriter, entity: &Entity) {
    xml.text("Arn", &entity.arn());
    if entity.kind == EntityKind::Provider {
        return;
    }

    names(xml, entity);
    xml.text("Path", &entity.path);
    xml.text("CreateDate", &iso_date(entity.created_ms));
    if !entity.description.is_empty()
        && matches!(entity.kind, EntityKind::Role | EntityKind::Policy)
    {
        xml.text("Description", &entity.description);
    }
    if let Some(trust) = &entity.trust_policy {
        document(xml, "AssumeRolePolicyDocument", &trust.text);
        xml.number("MaxSessionDuration", entity.max_session_s.into());
    }
    if let Some(newest) = entity.versions.last() {
        xml.text("DefaultVersionId", &format!("v{}", entity.default_version));
        xml.number("AttachmentCount", entity.references.into());
        xml.boolean("IsAttachable", true);
        xml.text("UpdateDate", &iso_date(newest.created_ms));
    }
}

/// Writes a version of a policy without its document.
pub(super) fn version(xml: &mut XmlWriter, policy: &Entity, version: &PolicyVersion) {
    xml.text("VersionId", &format!("v{}", version.number));
    xml.boolean("IsDefaultVersion", version.number == policy.default_version);
    xml.text("CreateDate", &iso_date(version.created_ms));
}

pub(super) fn key(xml: &mut XmlWriter, key: &AccessKeyInfo) {
    if let Some(user) = &key.user {
        xml.text("UserName", user);
    }
    xml.text("AccessKeyId", &key.access_key);
    xml.text("Status", if key.is_active { "Active" } else { "Inactive" });
    xml.text("CreateDate", &iso_date(key.created_ms));
}
