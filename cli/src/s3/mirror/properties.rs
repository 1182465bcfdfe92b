//! Compares what a listing does not show: encryption, metadata, tags, locks, ACLs, and the settings
//! of buckets.
//!
//! Most of these can change while a version's entity tag and time stay the same, so every run asks
//! for them again.
//!
//! Invariant: what could not be read is never taken for equal.

use std::collections::BTreeMap;

use anyhow::Context;
use clap::ValueEnum;
use http::HeaderMap;
use http::header::CONTENT_TYPE;
use jiff::Timestamp;
use s3_client::{Element, Error, S3Client, VersionEntry};

use super::copy::{ENCRYPTION, KMS_KEY, is_kept, key_name};
use super::history::{SOURCE_ETAG, SOURCE_ID, SOURCE_TIME, TargetVersion};

/// The settings of a bucket: the name in a request, the name for people, and what `--ignore` calls
/// it.
const SETTINGS: [(&str, &str, Property); 12] = [
    ("encryption", "default encryption", Property::Settings),
    ("object-lock", "object lock configuration", Property::Locks),
    ("policy", "policy", Property::Settings),
    ("publicAccessBlock", "public access block", Property::Settings),
    ("ownershipControls", "ownership controls", Property::Settings),
    ("lifecycle", "lifecycle rules", Property::Settings),
    ("cors", "CORS rules", Property::Settings),
    ("website", "website configuration", Property::Settings),
    ("tagging", "tags", Property::Settings),
    ("logging", "logging configuration", Property::Settings),
    ("notification", "notification configuration", Property::Settings),
    ("replication", "replication configuration", Property::Settings),
];
/// The settings that a new bucket gets from this command or from its server. A dry run cannot
/// compare them.
const SET_AT_CREATION: [&str; 3] = ["encryption", "publicAccessBlock", "ownershipControls"];

/// What the user may leave out of the comparison.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Property {
    Metadata,
    Tags,
    Locks,
    Acls,
    StorageClass,
    Settings,
}

/// A bucket on one of the two servers.
#[derive(Clone, Copy)]
pub(super) struct RemoteBucket<'a> {
    pub(super) client: &'a S3Client,
    pub(super) name: &'a str,
}

/// Compares a bucket and its versions with their copies. Each difference is a phrase for the
/// report.
pub(super) struct PropertyComparison<'a> {
    source: RemoteBucket<'a>,
    target: RemoteBucket<'a>,
    ignored: &'a [Property],
    /// Whether locks are compared, which needs more requests.
    compares_locks: bool,
}

/// A setting in a form that does not depend on how the server writes it.
#[derive(PartialEq)]
enum SettingDocument {
    Json(serde_json::Value),
    Xml(Vec<Element>),
}

/// What protects a version from deletion.
#[derive(Default)]
struct VersionLock {
    /// The mode and the end of a retention that has not ended.
    retention: Option<(String, Timestamp)>,
    has_legal_hold: bool,
}

impl<'a> PropertyComparison<'a> {
    pub(super) async fn new(
        source: RemoteBucket<'a>,
        target: RemoteBucket<'a>,
        ignored: &'a [Property],
    ) -> Self {
        let compares_locks = !ignored.contains(&Property::Locks)
            && !matches!(source.setting("object-lock").await, Ok(None));
        Self { source, target, ignored, compares_locks }
    }

    fn compares(&self, property: Property) -> bool {
        !self.ignored.contains(&property)
    }

    /// Returns the settings of the source's bucket that the target's lacks. In a dry run that one
    /// may be absent.
    pub(super) async fn of_bucket(&self, is_absent: bool) -> Vec<String> {
        let mut differences = Vec::new();
        for (name, shown, property) in SETTINGS.into_iter().chain([("acl", "ACL", Property::Acls)])
        {
            if !self.compares(property) || (is_absent && SET_AT_CREATION.contains(&name)) {
                continue;
            }

            let differs = async {
                let expected = self.source.setting(name).await?;
                anyhow::Ok(
                    expected.is_some()
                        && (is_absent || self.target.setting(name).await? != expected),
                )
            };
            match differs.await {
                Ok(false) => {}
                Ok(true) => differences.push(format!("the target lacks the bucket's {shown}")),
                Err(error) => differences
                    .push(format!("the bucket's {shown} could not be compared: {error:#}")),
            }
        }
        differences
    }

    /// Returns how a version differs from its copy. Without a copy, returns what a new one would
    /// lack.
    pub(super) async fn of_version(
        &self,
        version: &VersionEntry,
        copy: Option<&TargetVersion>,
    ) -> anyhow::Result<Vec<String>> {
        let head = self.source.client.head_version(self.source.name, version).await;
        let headers = head.map_err(super::copy::unreadable)?.headers;
        let mut differences = Vec::new();

        // A copy gets these when it is made, but they may have changed since.
        if let Some(copy) = copy {
            if let Some(expected) = missing_encryption(&headers, &copy.headers) {
                differences.push(format!("the target lacks the encryption ({expected})"));
            }
            if self.compares(Property::Metadata) && !has_metadata(&headers, &copy.headers) {
                differences.push("the metadata differs".to_owned());
            }
            if self.compares(Property::Tags) {
                let (expected, found) =
                    tokio::try_join!(self.source.tags(version), self.target.tags(&copy.entry))?;
                differences.extend((expected != found).then(|| "the tags differ".to_owned()));
            }
        }

        // The rest is never copied, but somebody may have set it in the target.
        if self.compares_locks {
            let found = match copy {
                Some(copy) => self.target.lock(&copy.entry).await?,
                None => VersionLock::default(),
            };
            differences.extend(self.source.lock(version).await?.missing_in(&found));
        }

        if self.compares(Property::Acls) {
            let expected = self.source.grants(Some(version)).await?;
            let found = match copy.filter(|_| !expected.is_empty()) {
                Some(copy) => self.target.grants(Some(&copy.entry)).await?,
                None => Vec::new(),
            };
            differences.extend((expected != found).then(|| "the target lacks the ACL".to_owned()));
        }

        if self.compares(Property::StorageClass)
            && let Some(class) = storage_class(&headers)
            && copy.is_none_or(|copy| storage_class(&copy.headers) != Some(class))
        {
            differences.push(format!("the target lacks the storage class {class}"));
        }
        Ok(differences)
    }
}

impl RemoteBucket<'_> {
    /// Returns a document about a version or the bucket, or `None` if none is set.
    async fn document(
        &self,
        version: Option<&VersionEntry>,
        name: &str,
    ) -> anyhow::Result<Option<String>> {
        let document = if_set(self.client.get_document(self.name, version, name).await);
        let document = document.map(|text| text.filter(|text| !text.trim().is_empty()));
        document.with_context(|| format!("read ?{name} at {}", self.client.endpoint()))
    }

    /// Returns the root of an XML document. It is empty if none is set.
    async fn xml(&self, version: Option<&VersionEntry>, name: &str) -> anyhow::Result<Element> {
        let Some(text) = self.document(version, name).await? else { return Ok(Element::default()) };
        Element::parse(&text)
            .with_context(|| format!("?{name} at {} is not XML", self.client.endpoint()))
    }

    /// Returns a document with the method and the key's name of the default encryption. Other
    /// elements are left out, because not every server accepts them.
    pub(super) async fn default_encryption(&self) -> anyhow::Result<Option<String>> {
        const DEFAULT: &str = "ApplyServerSideEncryptionByDefault";
        let root = self.xml(None, "encryption").await?;
        let Some(default) = root.find(&["Rule", DEFAULT]) else { return Ok(None) };

        let field = |Element { name, text, .. }: &Element| {
            format!(
                "<{name}>{}</{name}>",
                key_name(text).replace('&', "&amp;").replace('<', "&lt;")
            )
        };
        let fields: String = default.children.iter().map(field).collect();
        let rule = format!("<Rule><{DEFAULT}>{fields}</{DEFAULT}></Rule>");
        Ok(Some(format!(
            "<ServerSideEncryptionConfiguration>{rule}</ServerSideEncryptionConfiguration>"
        )))
    }

    /// Returns a setting of the bucket, or `None` if it is not set.
    async fn setting(&self, name: &str) -> anyhow::Result<Option<SettingDocument>> {
        let of_elements = |elements: Vec<Element>| {
            (!elements.is_empty()).then_some(SettingDocument::Xml(elements))
        };
        let text = match name {
            "acl" => return Ok(of_elements(self.grants(None).await?)),
            "encryption" => self.default_encryption().await?,
            _ => self.document(None, name).await?,
        };

        let Some(text) = text else { return Ok(None) };
        if let Ok(policy) = serde_json::from_str(&text) {
            return Ok(Some(SettingDocument::Json(policy)));
        }
        let root = Element::parse(&text).context("it is neither XML nor JSON")?;
        // Some servers answer with a listing if they do not know the setting.
        Ok(of_elements(root.children).filter(|_| root.name != "ListBucketResult"))
    }

    /// Returns the grants of an ACL, without those for the owner, who is another user on each
    /// server.
    async fn grants(&self, version: Option<&VersionEntry>) -> anyhow::Result<Vec<Element>> {
        let acl = self.xml(version, "acl").await?;
        let owner = acl.find(&["Owner", "ID"]);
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

    async fn tags(&self, version: &VersionEntry) -> anyhow::Result<BTreeMap<String, String>> {
        let tags = if_set(self.client.version_tags(self.name, version).await);
        let tags = tags.with_context(|| format!("read the tags at {}", self.client.endpoint()))?;
        Ok(tags.into_iter().flatten().collect())
    }

    /// Asks for the lock of a version. Its headers would silently omit a lock that the user may not
    /// see.
    async fn lock(&self, version: &VersionEntry) -> anyhow::Result<VersionLock> {
        let (retention, hold) = tokio::try_join!(
            self.xml(Some(version), "retention"),
            self.xml(Some(version), "legal-hold")
        )?;
        let has_legal_hold = hold.find(&["Status"]).is_some_and(|status| status.text == "ON");
        let Some((mode, until)) =
            retention.find(&["Mode"]).zip(retention.find(&["RetainUntilDate"]))
        else {
            return Ok(VersionLock { retention: None, has_legal_hold });
        };

        // The last day of the year 9999, which stands for "forever", is beyond the range of a
        // timestamp.
        let until = until.text.parse().unwrap_or(Timestamp::MAX);
        let is_running = i128::from(until.as_millisecond()) > i128::from(wire::clock::now_ms());
        Ok(VersionLock {
            retention: is_running.then(|| (mode.text.clone(), until)),
            has_legal_hold,
        })
    }
}

impl VersionLock {
    /// Returns where the lock of a copy is weaker than this one.
    fn missing_in(&self, copy: &Self) -> Vec<String> {
        let mut missing = Vec::new();
        if let Some((mode, until)) = &self.retention {
            let is_kept = copy.retention.as_ref().is_some_and(|(copy_mode, copy_until)| {
                (copy_mode == mode || copy_mode == "COMPLIANCE")
                    && copy_until.as_second() >= until.as_second()
            });
            if !is_kept {
                missing.push(format!(
                    "the target lacks the object lock ({mode} retention until {until})"
                ));
            }
        }

        if self.has_legal_hold && !copy.has_legal_hold {
            missing.push("the target lacks the object lock (legal hold)".to_owned());
        }
        missing
    }
}

/// Turns the errors by which servers say "not set" or "not supported" into `None`.
fn if_set<T>(response: Result<T, Error>) -> Result<Option<T>, Error> {
    // These have the status 400 in a bucket without object lock, or in MinIO for a version without
    // a lock.
    const NO_LOCK: [&str; 2] = ["InvalidRequest", "NoSuchObjectLockConfiguration"];
    match response {
        Err(Error::S3(error))
            if matches!(error.status.as_u16(), 404 | 405 | 501)
                || NO_LOCK.contains(&error.code.as_str()) =>
        {
            Ok(None)
        }
        response => response.map(Some),
    }
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

fn storage_class(headers: &HeaderMap) -> Option<&str> {
    text(headers, "x-amz-storage-class").filter(|class| *class != "STANDARD")
}

/// Returns the encryption of the source if the copy has none, or not the same named key.
fn missing_encryption(source: &HeaderMap, copy: &HeaderMap) -> Option<String> {
    let method = text(source, ENCRYPTION)?;
    match text(source, KMS_KEY).map(key_name) {
        Some(key) => {
            (text(copy, KMS_KEY).map(key_name) != Some(key)).then(|| format!("{method}, key {key}"))
        }
        None => (!copy.contains_key(ENCRYPTION)).then(|| method.to_owned()),
    }
}

/// Returns whether a copy has the metadata of its source, apart from the entries that say where it
/// is from.
fn has_metadata(source: &HeaderMap, copy: &HeaderMap) -> bool {
    // A server chooses a content type for an object that has none.
    let names = source.keys().chain(copy.keys().filter(|name| **name != CONTENT_TYPE));
    names
        .filter(|name| {
            is_kept(name) && ![SOURCE_ID, SOURCE_ETAG, SOURCE_TIME].contains(&name.as_str())
        })
        .all(|name| source.get_all(name) == copy.get_all(name))
}
