//! Reads any document about a bucket or a version, such as a policy or an ACL, in a form that can
//! be compared.
//!
//! Servers write the same settings in different orders, and with or without empty elements.
//! [`Element`] has neither difference.

use http::{HeaderMap, Method};
use quick_xml::events::Event;

use crate::client::{S3Call, S3Client};
use crate::error::Error;
use crate::version::VersionEntry;

/// Maximum number of nested elements. The documents of S3 have fewer than ten.
const DEPTH_MAX: usize = 32;

/// An XML element without its attributes.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Element {
    /// Its name, without a namespace.
    pub name: String,
    /// Its text. Empty if it has children.
    pub text: String,
    /// Its children, sorted. Those that are empty or say `false` are left out, because they set
    /// nothing.
    pub children: Vec<Element>,
}

impl Element {
    /// Returns the root of a document, or `None` if the text is not XML.
    pub fn parse(text: &str) -> Option<Self> {
        let mut reader = quick_xml::Reader::from_str(text);
        reader.config_mut().expand_empty_elements = true;
        let mut open: Vec<Self> = Vec::new();
        // Where the text of the innermost element begins, as long as that has no children.
        let mut text_start = None;

        loop {
            let position = reader.buffer_position() as usize;
            match reader.read_event().ok()? {
                Event::Start(start) if open.len() < DEPTH_MAX => {
                    open.push(Self {
                        name: start.local_name().as_ref().to_owned(),
                        ..Self::default()
                    });
                    text_start = Some(reader.buffer_position() as usize);
                }
                Event::End(_) => {
                    let mut element = open.pop()?;
                    element.children.sort();
                    if let Some(start) = text_start.take() {
                        let escaped = text.get(start..position)?;
                        element.text = quick_xml::escape::unescape(escaped).ok()?.into_owned();
                    }

                    let Some(parent) = open.last_mut() else { return Some(element) };
                    if !element.children.is_empty() || !matches!(element.text.trim(), "" | "false")
                    {
                        parent.children.push(element);
                    }
                }
                Event::Start(_) | Event::Eof => return None,
                _ => {}
            }
        }
    }

    /// Returns the first element at a path of names below this one.
    pub fn find(&self, path: &[&str]) -> Option<&Self> {
        path.iter().try_fold(self, |element, name| {
            element.children.iter().find(|child| child.name == *name)
        })
    }
}

impl S3Client {
    /// Returns a document about a version, or about the bucket if none is given. `name` says which
    /// one, such as `acl`.
    pub async fn get_document(
        &self,
        bucket: &str,
        version: Option<&VersionEntry>,
        name: &str,
    ) -> Result<String, Error> {
        let mut query = version.map(VersionEntry::query).unwrap_or_default();
        query.push((name, ""));
        let key = version.map_or("", |version| &version.key);
        let call = S3Call { key, ..S3Call::bucket(Method::GET, bucket)? };
        Ok(String::from_utf8_lossy(&self.call(call.query(&query)).await?).into_owned())
    }

    /// Writes a document about a version. `name` says which one, such as `retention`.
    pub async fn put_version_document(
        &self,
        bucket: &str,
        version: &VersionEntry,
        name: &str,
        document: String,
        headers: HeaderMap,
    ) -> Result<(), Error> {
        let mut query = version.query();
        query.push((name, ""));
        let call = S3Call { headers, ..S3Call::object(Method::PUT, bucket, &version.key)? };
        self.call(call.query(&query).document(document)).await.map(drop)
    }

    /// Returns MinIO's JSON document about the quota of a bucket. S3 has no quotas.
    pub async fn get_minio_quota(&self, bucket: &str) -> Result<String, Error> {
        let call = S3Call::object(Method::GET, "minio", "admin/v3/get-bucket-quota")?;
        let document = self.call(call.query(&[("bucket", bucket)])).await?;
        Ok(String::from_utf8_lossy(&document).into_owned())
    }

    /// Returns the JSON with the next changes of a Ferrozone bucket below a prefix. Without a
    /// cursor it has only the present one.
    pub async fn watch_changes(
        &self,
        bucket: &str,
        prefix: &str,
        cursor: Option<&str>,
    ) -> Result<bytes::Bytes, Error> {
        let mut query = vec![("changes", ""), ("prefix", prefix)];
        query.extend(cursor.map(|cursor| ("cursor", cursor)));
        self.call(S3Call::bucket(Method::GET, bucket)?.query(&query)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_document_sets_is_compared() {
        let plain = Element::parse("<A><R><X>1</X><Y>&quot;</Y></R><R><X>2</X></R></A>").unwrap();
        let same = "<?xml version='1.0'?><A xmlns='n'> <R><X>2</X><F><P/></F></R>\n<R>\
                    <Y>&#34;</Y><X>1</X><K>false</K></R></A>";
        assert_eq!(Element::parse(same).unwrap(), plain);
        assert_ne!(
            Element::parse("<A><R><X>2</X><Y>&quot;</Y></R><R><X>1</X></R></A>").unwrap(),
            plain
        );
        assert_eq!(plain.find(&["R", "Y"]).unwrap().text, "\"");

        for broken in ["", "{}", "<A>", "<A></B>", &("<A>".repeat(99) + &"</A>".repeat(99))] {
            assert_eq!(Element::parse(broken), None, "{broken}");
        }
    }
}
