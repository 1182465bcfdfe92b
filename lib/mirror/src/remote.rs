//! Reads the documents of a bucket and its versions on either server.
//!
//! Invariant: a failed read is an error, and is never treated as "not set".

use std::collections::BTreeMap;

use anyhow::Context;
use http::HeaderMap;
use quick_xml::escape::escape;
use s3_client::{Element, Error, S3Client, SettingChange, VersionEntry};
use wire::om::encryption_key_name;

use crate::source::Source;

/// A bucket on one of the two servers, or in any other [`Source`].
pub struct RemoteBucket<'a, S: ?Sized = S3Client> {
    /// The client of the server that has the bucket.
    pub client: &'a S,
    /// The bucket's name on that server.
    pub name: &'a str,
}

impl<S: ?Sized> Clone for RemoteBucket<'_, S> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<S: ?Sized> Copy for RemoteBucket<'_, S> {}

impl<S: Source + ?Sized> RemoteBucket<'_, S> {
    /// Returns a document about a version or the bucket, or `None` if none is set.
    pub async fn document(
        &self,
        version: Option<&VersionEntry>,
        name: &str,
    ) -> anyhow::Result<Option<String>> {
        let document = if_set(self.client.document(self.name, version, name).await);
        // Some servers respond with a listing if they do not know the setting.
        let is_set = |text: &String| !text.trim().is_empty() && !text.contains("<ListBucketResult");
        let document = document.map(|text| text.filter(is_set));
        document.with_context(|| format!("read ?{name} at {}", self.client.address()))
    }

    /// Returns the root of an XML document. It is empty if none is set.
    pub async fn xml(&self, version: Option<&VersionEntry>, name: &str) -> anyhow::Result<Element> {
        let Some(text) = self.document(version, name).await? else { return Ok(Element::default()) };
        Element::parse(&text)
            .with_context(|| format!("?{name} at {} is not XML", self.client.address()))
    }

    /// Returns a document with the method and the key's name of the default encryption, and the
    /// block of SSE-C if there is one. Other elements are left out, because not every server
    /// accepts them.
    pub async fn default_encryption(&self) -> anyhow::Result<Option<String>> {
        const DEFAULT: &str = "ApplyServerSideEncryptionByDefault";
        const BLOCK: &str = "<BlockedEncryptionTypes><EncryptionType>SSE-C</EncryptionType>\
                             </BlockedEncryptionTypes>";
        let root = self.xml(None, "encryption").await?;
        let Some(default) = root.find(&["Rule", DEFAULT]) else { return Ok(None) };

        let field = |Element { name, text, .. }: &Element| {
            format!(
                "<{name}>{}</{name}>",
                encryption_key_name(text).replace('&', "&amp;").replace('<', "&lt;")
            )
        };
        let fields: String = default.children.iter().map(field).collect();
        let blocked = root.find(&["Rule", "BlockedEncryptionTypes", "EncryptionType"]);
        let block = if blocked.is_some_and(|kind| kind.text == "SSE-C") { BLOCK } else { "" };
        let rule = format!("<Rule><{DEFAULT}>{fields}</{DEFAULT}>{block}</Rule>");
        Ok(Some(format!(
            "<ServerSideEncryptionConfiguration>{rule}</ServerSideEncryptionConfiguration>"
        )))
    }

    /// Returns the grants of an ACL, without those for the owner, who is another user on each
    /// server.
    pub async fn grants(&self, version: Option<&VersionEntry>) -> anyhow::Result<Vec<Element>> {
        let acl = self.xml(version, "acl").await?;
        // Garage names no owner, and shows only the rights of the key that asks.
        let first = || acl.find(&["AccessControlList", "Grant", "Grantee", "ID"]);
        let is_alone = acl.find(&["AccessControlList"]).is_some_and(|it| it.children.len() == 1);
        let owner = acl.find(&["Owner", "ID"]).or_else(|| first().filter(|_| is_alone));
        let grants = acl.find(&["AccessControlList"]).into_iter().flat_map(|list| &list.children);
        let for_others = grants.filter_map(|grant| {
            let grantee = ["ID", "URI", "EmailAddress"]
                .iter()
                .find_map(|name| grant.find(&["Grantee", name]))?;
            let children = vec![grantee.clone(), grant.find(&["Permission"])?.clone()];
            (Some(grantee) != owner).then(|| Element { children, ..Element::default() })
        });

        let mut grants: Vec<_> = for_others.collect();
        grants.sort();
        Ok(grants)
    }

    /// Returns the tags of a version.
    pub async fn tags(&self, version: &VersionEntry) -> anyhow::Result<BTreeMap<String, String>> {
        let tags = if_set(self.client.tags(self.name, version).await);
        let tags = tags.with_context(|| format!("read the tags at {}", self.client.address()))?;
        Ok(tags.into_iter().flatten().collect())
    }
}

impl RemoteBucket<'_> {
    /// Enables Object Lock without a default retention, unless the bucket has it.
    pub async fn enable_object_lock(&self) -> anyhow::Result<()> {
        const NAME: &str = "object-lock";
        const ENABLED: &str = "<ObjectLockConfiguration>\
            <ObjectLockEnabled>Enabled</ObjectLockEnabled></ObjectLockConfiguration>";
        let decide = async |current: Option<String>| {
            let root = current.and_then(|text| Element::parse(&text)).unwrap_or_default();
            anyhow::Ok(match root.find(&["ObjectLockEnabled"]) {
                Some(_) => SettingChange::Keep,
                None => SettingChange::put(NAME, ENABLED.to_owned()),
            })
        };
        self.client.update_setting(self.name, NAME, decide).await
    }

    /// Replaces the tags of a version.
    pub async fn put_tags(
        &self,
        version: &VersionEntry,
        tags: BTreeMap<String, String>,
    ) -> Result<(), Error> {
        let tag = |(key, value): (String, String)| {
            format!("<Tag><Key>{}</Key><Value>{}</Value></Tag>", escape(key), escape(value))
        };
        let tags: String = tags.into_iter().map(tag).collect();
        let document = format!("<Tagging><TagSet>{tags}</TagSet></Tagging>");
        self.client
            .put_version_document(self.name, version, "tagging", document, HeaderMap::new())
            .await
    }
}

/// Turns the errors by which servers say "not set" or "not supported" into `None`.
fn if_set<T>(response: anyhow::Result<T>) -> anyhow::Result<Option<T>> {
    // These have the status 400 in a bucket without object lock, or in MinIO for a version without
    // a lock.
    const NO_LOCK: [&str; 2] = ["InvalidRequest", "NoSuchObjectLockConfiguration"];
    let is_unset = |error: &anyhow::Error| {
        error.downcast_ref().and_then(Error::s3).is_some_and(|error| {
            matches!(error.status.as_u16(), 404 | 405 | 501)
                || NO_LOCK.contains(&error.code.as_str())
        })
    };
    match response {
        Err(error) if is_unset(&error) => Ok(None),
        response => response.map(Some),
    }
}
