//! The settings of a bucket that S3 reads and writes as documents.
//!
//! A setting's value is TOML in the form that `export` writes. A policy is its JSON text, tags are
//! a table, and versioning is true or false. Each other setting is a table with the elements of
//! S3's XML document. Declared documents pass the gateway's own parser and writer first, so two
//! values are equal if the server would store the same.
//!
//! The schedule of snapshots is not S3's. Its value is a table with `every` and `keep`, or false.

pub(crate) mod file;

use anyhow::{Context, anyhow, bail, ensure};
use auth::Policy;
use http::HeaderMap;
use node::config::Span;
use quick_xml::escape::{escape, unescape};
use quick_xml::events::Event;
use s3_client::{S3Client, SettingChange};
use serde::Deserialize;
use toml::{Table, Value};
use wire::names::BucketName;
use wire::om::SnapshotSchedule;

use crate::snapshot_client::{SnapshotClient, checked_schedule, interval_text};

/// Maximum number of nested elements. The documents of S3 have fewer than ten.
const DEPTH_MAX: usize = 32;

// The types of elements in bucket configurations, from the Amazon S3 API Reference. All others are
// strings or structures. See also `is_list`.
const LIST_ELEMENTS: [&str; 15] = [
    "AllowedHeader",
    "AllowedMethod",
    "AllowedOrigin",
    "CORSRule",
    "CloudFunctionConfiguration",
    "EncryptionType",
    "Event",
    "ExposeHeader",
    "FilterRule",
    "LambdaFunctionConfiguration",
    "NoncurrentVersionTransition",
    "QueueConfiguration",
    "RoutingRule",
    "TopicConfiguration",
    "Transition",
];
const NUMBER_ELEMENTS: [&str; 10] = [
    "Days",
    "DaysAfterInitiation",
    "MaxAgeSeconds",
    "Minutes",
    "NewerNoncurrentVersions",
    "NoncurrentDays",
    "ObjectSizeGreaterThan",
    "ObjectSizeLessThan",
    "Priority",
    "Years",
];
const BOOLEAN_ELEMENTS: [&str; 7] = [
    "BlockPublicAcls",
    "BlockPublicPolicy",
    "BucketKeyEnabled",
    "ExpiredObjectAllVersions",
    "ExpiredObjectDeleteMarker",
    "IgnorePublicAcls",
    "RestrictPublicBuckets",
];
/// Structures that may be empty.
const OPTIONAL_STRUCTURES: [&str; 6] =
    ["And", "Condition", "Filter", "Redirect", "S3Key", "TagSet"];

/// Texts that may be empty.
const OPTIONAL_TEXTS: [&str; 6] = ["ID", "Id", "KeyPrefixEquals", "Prefix", "Suffix", "Value"];

/// A kind of setting.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Setting {
    /// Its name in the file.
    pub(crate) field: &'static str,
    /// Its name in a request.
    query: &'static str,
    /// The root element of its document.
    pub(crate) root: &'static str,
    /// Whether `--prune` removes it, or an apply of a file that no longer declares it. The
    /// others protect data, or cannot be removed.
    pub(crate) is_pruned: bool,
}

const fn kept(field: &'static str, query: &'static str, root: &'static str) -> Setting {
    Setting { field, query, root, is_pruned: false }
}

const fn pruned(field: &'static str, query: &'static str, root: &'static str) -> Setting {
    Setting { field, query, root, is_pruned: true }
}

pub(crate) const VERSIONING: &str = "versioning";
pub(crate) const OBJECT_LOCK: &str = "object_lock";
pub(crate) const PUBLIC_ACCESS_BLOCK: &str = "public_access_block";
pub(crate) const POLICY: &str = "policy";
pub(crate) const OWNERSHIP: &str = "ownership_controls";
pub(crate) const TAGS: &str = "tags";
pub(crate) const LIFECYCLE: &str = "lifecycle";
pub(crate) const NOTIFICATION: &str = "notification";
pub(crate) const REPLICATION: &str = "replication";
pub(crate) const SNAPSHOTS: &str = "snapshots";

/// All settings, in the order in which they are written. A lock needs versioning, and a policy can
/// forbid the other writes.
pub(crate) static SETTINGS: [Setting; 13] = [
    kept(VERSIONING, "versioning", "VersioningConfiguration"),
    kept(OBJECT_LOCK, "object-lock", "ObjectLockConfiguration"),
    kept("encryption", "encryption", "ServerSideEncryptionConfiguration"),
    kept(OWNERSHIP, "ownershipControls", "OwnershipControls"),
    kept(PUBLIC_ACCESS_BLOCK, "publicAccessBlock", "PublicAccessBlockConfiguration"),
    kept(SNAPSHOTS, "snapshots", ""),
    pruned(TAGS, "tagging", "Tagging"),
    pruned(LIFECYCLE, "lifecycle", "LifecycleConfiguration"),
    pruned("cors", "cors", "CORSConfiguration"),
    pruned("website", "website", "WebsiteConfiguration"),
    pruned(NOTIFICATION, "notification", "NotificationConfiguration"),
    kept(REPLICATION, "replication", "ReplicationConfiguration"),
    pruned(POLICY, "policy", ""),
];

impl Setting {
    /// Returns the setting with this name in the file.
    pub(crate) fn named(field: &str) -> &'static Self {
        SETTINGS.iter().find(|setting| setting.field == field).expect("callers name a setting")
    }

    /// Checks a declared value, and returns it as [`Self::read`] would after it was written.
    pub(crate) fn normalize(&self, bucket: &BucketName, given: Value) -> anyhow::Result<Value> {
        let normalized = |text: &str| {
            gateway::normalize_bucket_document(self.root, text).map_err(|error| anyhow!(error))
        };
        match (self.field, &given) {
            (VERSIONING, Value::Boolean(_)) => Ok(given),
            (VERSIONING, _) => bail!("write true or false"),
            (SNAPSHOTS, _) => Ok(schedule_of(&given)?.map_or(given, schedule_value)),
            (TAGS, Value::Table(tags)) if tags.values().all(Value::is_str) => {
                normalized(&self.document(&given)).map(|_| given)
            }
            (TAGS, _) => bail!("write a table of strings, such as {{ team = \"ci\" }}"),
            (POLICY, _) => {
                let text = policy_text(given)?.trim().to_owned();
                Policy::parse(text.as_bytes(), bucket.as_str())
                    .map_err(|error| anyhow!(error.with_details()))?;
                Ok(text.into())
            }
            _ => of_xml(&normalized(&self.xml_of(&given)?)?),
        }
    }

    /// Returns the XML of a document that is given as XML or as a table of its elements.
    pub(crate) fn xml_of(&self, given: &Value) -> anyhow::Result<String> {
        match given {
            Value::String(text) => Ok(text.trim().to_owned()),
            Value::Table(_) => check_types("", self.root, given).map(|()| to_xml(self.root, given)),
            _ => bail!("write a table or XML"),
        }
    }

    /// Returns the value of a bucket, or None if it is not set.
    pub(crate) async fn read(
        &self,
        s3: &S3Client,
        bucket: &BucketName,
    ) -> anyhow::Result<Option<Value>> {
        if self.field == SNAPSHOTS {
            let listing = SnapshotClient { s3, bucket: bucket.as_str() }.list().await;
            let listing = listing.with_context(|| format!("list the snapshots of {bucket}"))?;
            return Ok(listing.and_then(|listing| listing.schedule).map(schedule_value));
        }

        match s3.get_document(bucket.as_str(), None, self.query).await {
            Err(error) if error.is_not_found() && error.kind() != "NoSuchBucket" => {
                self.default_value(bucket)
            }
            text => self.value_of(
                &text.with_context(|| format!("read the {} of bucket {bucket}", self.field))?,
            ),
        }
    }

    /// Returns the value that a bucket without this document behaves as if it had.
    fn default_value(&self, bucket: &BucketName) -> anyhow::Result<Option<Value>> {
        let open = match self.field {
            PUBLIC_ACCESS_BLOCK => Table::new(),
            OWNERSHIP => toml::toml! { Rule = { ObjectOwnership = "ObjectWriter" } },
            _ => return Ok(None),
        };
        self.normalize(bucket, open.into()).map(Some)
    }

    /// Returns the value of a document that a server has sent.
    pub(crate) fn value_of(&self, text: &str) -> anyhow::Result<Option<Value>> {
        Ok(match self.field {
            POLICY => Some(text.into()),
            VERSIONING => {
                of_xml(text)?.get("Status").map(|status| (text_of(status) == "Enabled").into())
            }
            TAGS => {
                let root = of_xml(text)?;
                let tags = root.get("TagSet").and_then(|set| set.get("Tag")).map(items);
                let pair = |tag: &Value| {
                    Some((text_of(tag.get("Key")?), text_of(tag.get("Value")?).into()))
                };
                Some(Value::Table(tags.into_iter().flatten().filter_map(pair).collect()))
            }
            NOTIFICATION => Some(of_xml(text)?).filter(|rules| !Self::is_unset(rules)),
            _ => Some(of_xml(text)?),
        })
    }

    /// Returns whether a value means the same as no value, as `versioning = false` does.
    pub(crate) fn is_unset(value: &Value) -> bool {
        value.as_bool() == Some(false) || value.as_table().is_some_and(Table::is_empty)
    }

    /// Writes a value, or deletes the setting, whatever it is now.
    pub(crate) async fn write(
        &self,
        s3: &S3Client,
        bucket: &BucketName,
        value: Option<&Value>,
    ) -> anyhow::Result<()> {
        self.write_with(s3, bucket, value, HeaderMap::new()).await
    }

    /// Like [`Self::write`], with further request headers.
    pub(crate) async fn write_with(
        &self,
        s3: &S3Client,
        bucket: &BucketName,
        value: Option<&Value>,
        headers: HeaderMap,
    ) -> anyhow::Result<()> {
        let bucket = bucket.as_str();
        let written = match self.field {
            SNAPSHOTS => {
                let schedule = value.map_or(Ok(None), schedule_of)?;
                SnapshotClient { s3, bucket }.set_schedule(schedule).await
            }
            _ => s3.write_setting(bucket, self.query, &self.change_to(value), headers).await,
        };
        written.with_context(|| format!("write the {}", self.field))
    }

    /// Replaces the current value by what `change` makes of it, without undoing a concurrent change.
    pub(crate) async fn update(
        &self,
        s3: &S3Client,
        bucket: &BucketName,
        mut change: impl FnMut(Option<Value>) -> anyhow::Result<Option<Value>>,
    ) -> anyhow::Result<()> {
        if self.field == SNAPSHOTS {
            return self.write(s3, bucket, change(self.read(s3, bucket).await?)?.as_ref()).await;
        }

        let decide = async |text: Option<String>| {
            let old = text.map_or_else(|| self.default_value(bucket), |it| self.value_of(&it))?;
            let new = change(old.clone())?;
            // Storing these again renews their author, and has replication compare the target.
            let has_effect = new.is_some() && [NOTIFICATION, REPLICATION].contains(&self.field);
            anyhow::Ok(if new == old && !has_effect {
                SettingChange::Keep
            } else {
                self.change_to(new.as_ref())
            })
        };
        let updated = s3.update_setting(bucket.as_str(), self.query, decide).await;
        updated.with_context(|| format!("write the {}", self.field))
    }

    fn change_to(&self, value: Option<&Value>) -> SettingChange {
        // S3 removes notification rules by an empty document.
        let empty = (self.field == NOTIFICATION).then(|| Table::new().into());
        let put = |value| SettingChange::put(self.query, self.document(value));
        value.or(empty.as_ref()).map_or(SettingChange::Delete, put)
    }

    /// Returns a value in one line. Values that mean the same have the same line.
    pub(crate) fn line(&self, value: &Value) -> String {
        match (self.field, value) {
            (POLICY, Value::String(text)) => format!("{POLICY} = {}", compact_json(text)),
            _ => format!("{} = {value}", self.field),
        }
    }

    /// Returns the body of the request that writes a value.
    fn document(&self, value: &Value) -> String {
        match (self.field, value) {
            (POLICY, _) => text_of(value),
            (VERSIONING, Value::Boolean(is_enabled)) => {
                let status = if *is_enabled { "Enabled" } else { "Suspended" };
                format!("<{0}><Status>{status}</Status></{0}>", self.root)
            }
            (TAGS, Value::Table(tags)) => {
                let tag = |(key, value): (&String, _)| {
                    let key = to_xml("Key", &key.as_str().into());
                    format!("<Tag>{key}{}</Tag>", to_xml("Value", value))
                };
                let tags: String = tags.iter().map(tag).collect();
                format!("<Tagging><TagSet>{tags}</TagSet></Tagging>")
            }
            _ => to_xml(self.root, value),
        }
    }
}

/// Returns the schedule that a value declares, or `None` for false.
fn schedule_of(value: &Value) -> anyhow::Result<Option<SnapshotSchedule>> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct ScheduleTable {
        every: Span,
        keep: u32,
    }

    if value.as_bool() == Some(false) {
        return Ok(None);
    }
    let form = "write { every = \"1d\", keep = 7 } or false";
    let ScheduleTable { every, keep } = value.clone().try_into().ok().context(form)?;
    checked_schedule(every, keep).map(Some)
}

fn schedule_value(schedule: SnapshotSchedule) -> Value {
    let fields = [("every", interval_text(schedule).into()), ("keep", schedule.keep.into())];
    Table::from_iter(fields.map(|(name, value)| (name.to_owned(), value))).into()
}

/// Returns the JSON of a policy that is given as text or as a table.
pub(crate) fn policy_text(given: Value) -> anyhow::Result<String> {
    match given {
        Value::String(text) => Ok(text),
        Value::Table(table) => Ok(serde_json::to_string(&table)?),
        _ => bail!("write a policy as JSON text, as a table, or as {{ file = \"PATH\" }}"),
    }
}

/// Returns JSON without blanks and with sorted keys.
pub(crate) fn compact_json(text: &str) -> String {
    let json = serde_json::from_str::<serde_json::Value>(text);
    json.map_or_else(|_| text.to_owned(), |json| json.to_string())
}

fn text_of(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Returns the items of an array, or else the value itself.
fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

/// Returns the items of a JSON list. Policies may write a list of one item as that item.
pub(crate) fn json_items(value: serde_json::Value) -> Vec<serde_json::Value> {
    match value {
        serde_json::Value::Null => Vec::new(),
        serde_json::Value::Array(items) => items,
        item => vec![item],
    }
}

/// Rejects the values that would become valid XML with another meaning. For example, `Prefix = []`
/// would become no prefix at all. The gateway's parser rejects the other wrong types.
fn check_types(parent: &str, name: &str, value: &Value) -> anyhow::Result<()> {
    if let Value::Array(all) = value {
        // The aws cli has a list for the single rule of some settings.
        ensure!(is_list(parent, name) || name == "Rule", "{name} must not be a list");
        ensure!(!all.iter().any(Value::is_array), "{name} must not be a list of lists");
        return all.iter().try_for_each(|item| check_types(parent, name, item));
    }

    let is_text = value.is_str() || value.is_integer();
    ensure!(is_text || !OPTIONAL_TEXTS.contains(&name), "{name} must be a string");
    ensure!(value.is_table() || !OPTIONAL_STRUCTURES.contains(&name), "{name} must have fields");
    let mut children = value.as_table().into_iter().flatten();
    children.try_for_each(|(child, value)| check_types(name, child, value))
}

/// Returns an element with a value, or one for each item of an array.
fn to_xml(name: &str, value: &Value) -> String {
    let content = match value {
        Value::Array(items) => return items.iter().map(|item| to_xml(name, item)).collect(),
        Value::Table(table) => table.iter().map(|(name, value)| to_xml(name, value)).collect(),
        Value::Datetime(time) => time.to_string(),
        // Parsers turn a bare carriage return into a newline.
        _ => escape(text_of(value)).replace('\r', "&#13;"),
    };
    format!("<{name}>{content}</{name}>")
}

/// Returns the content of a document's root. It is the reverse of [`to_xml`].
fn of_xml(text: &str) -> anyhow::Result<Value> {
    let mut reader = quick_xml::Reader::from_str(text);
    reader.config_mut().expand_empty_elements = true;
    let mut open: Vec<OpenElement> = Vec::new();

    loop {
        let position = reader.buffer_position() as usize;
        match reader.read_event()? {
            Event::Start(element) if open.len() < DEPTH_MAX => open.push(OpenElement {
                name: element.local_name().as_ref().to_owned(),
                children: Table::new(),
                start: reader.buffer_position() as usize,
            }),
            Event::End(_) => {
                let OpenElement { name, children, start } =
                    open.pop().context("an element ends twice")?;
                let Some(parent) = open.last_mut() else { return Ok(children.into()) };

                let value = match children.is_empty() {
                    true => leaf(&name, &unescape(&text[start..position])?),
                    false => children.into(),
                };
                let value = match parent.children.remove(&name) {
                    Some(Value::Array(mut all)) => {
                        all.push(value);
                        all.into()
                    }
                    Some(first) => vec![first, value].into(),
                    None if is_list(&parent.name, &name) => vec![value].into(),
                    None => value,
                };
                parent.children.insert(name, value);
            }
            Event::Start(_) | Event::Eof => bail!("the response is not an S3 document"),
            _ => {}
        }
    }
}

/// An XML element whose end has not been read yet.
struct OpenElement {
    name: String,
    children: Table,
    /// The position of its content in the document.
    start: usize,
}

/// Returns whether S3's schema allows an element to repeat. Its value is then always an array.
fn is_list(parent: &str, name: &str) -> bool {
    match name {
        "Rule" => matches!(parent, "LifecycleConfiguration" | "ReplicationConfiguration"),
        "Tag" => parent != "Filter",
        _ => LIST_ELEMENTS.contains(&name),
    }
}

/// Returns the value of an element without children. Its type depends only on the element's name, so
/// that the prefix `2026` is a string like any other.
fn leaf(name: &str, text: &str) -> Value {
    let typed = if NUMBER_ELEMENTS.contains(&name) {
        text.parse().ok().map(Value::Integer)
    } else if BOOLEAN_ELEMENTS.contains(&name) {
        text.parse().ok().map(Value::Boolean)
    } else {
        OPTIONAL_STRUCTURES.contains(&name).then(|| Table::new().into())
    };
    typed.unwrap_or_else(|| text.into())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_type_of_a_field_does_not_depend_on_its_value() {
        let json = |text: &str| serde_json::to_value(of_xml(text).unwrap()).unwrap();
        let rules = "<LifecycleConfiguration><Rule><ID>true</ID><Filter><Prefix>2026</Prefix>\
                     </Filter><Expiration><Days>3</Days></Expiration></Rule>\
                     </LifecycleConfiguration>";
        let rule = json!({"ID": "true", "Filter": {"Prefix": "2026"}, "Expiration": {"Days": 3}});
        assert_eq!(json(rules), json!({ "Rule": [rule] }));

        let rules = "<LifecycleConfiguration><Rule><Filter/></Rule></LifecycleConfiguration>";
        assert_eq!(json(rules), json!({"Rule": [{"Filter": {}}]}));
        let lock = "<ObjectLockConfiguration><Rule><X>1</X></Rule></ObjectLockConfiguration>";
        assert_eq!(json(lock), json!({"Rule": {"X": "1"}}));
    }
}
