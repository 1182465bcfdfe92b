//! `ferrozone bucket`: shows and changes the settings of a bucket.
//!
//! Each setting is a verb. With only the address it shows the setting, and with more it changes the
//! setting and shows the result. Common values have flags. All others come from a file, in the form
//! in which the verb shows them. Documents pass the same checks as in a provisioning file, before
//! anything is sent.
//!
//! Code map: `document` reads files; `public` makes a bucket public or private; `replication`
//! prepares a target, and `second_site` one for each bucket.
//!
//! Not here: the requests for each setting (`provision::setting`), buckets of other volumes (`sh`).

mod document;
mod public;
mod replication;
mod second_site;

use std::path::PathBuf;
use std::process::ExitCode;

use admin_api::{Client, GetBucket, SetBucketQuota};
use anyhow::Context;
use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use node::config::Size;
use s3_client::S3Client;
use serde_json::{Map, Value, json};
use wire::names::BucketName;
use wire::om::TargetKind;
use wire::operator::{NamespaceBucket, Quota};

use crate::address::{S3Address, parse_bucket};
use crate::admin::iam::bucket::s3_volume;
use crate::admin::target::arn_of;
use crate::connection::ConnectionArgs;
use crate::output::{print_result, usage};
use crate::provision::setting::{
    NOTIFICATION, OBJECT_LOCK, OWNERSHIP, POLICY, PUBLIC_ACCESS_BLOCK, REPLICATION, SETTINGS,
    SNAPSHOTS, Setting, TAGS, VERSIONING,
};
use crate::show::{fields, printable, size, used};
use crate::snapshot_client::SnapshotClient;

const EXAMPLES: &str = "\
Examples:
  ferrozone bucket versioning s3://photos on
  ferrozone bucket lifecycle s3://photos --expire-days 30 --prefix tmp/
  ferrozone bucket public s3://photos/shared/ on
  ferrozone bucket quota s3://photos --bytes 10GiB
  ferrozone bucket notification s3://photos --target hook --suffix .jpg
  ferrozone bucket replication s3://photos --to https://s3.example.com/photos
  ferrozone bucket cors s3://photos > cors.json        # edit it, and then:
  ferrozone bucket cors s3://photos --file cors.json

With only the address, a command shows the setting. \"ferrozone stat s3://photos\" shows all.";

/// Arguments of `ferrozone bucket`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct BucketArgs {
    #[command(flatten)]
    server: ConnectionArgs,
    #[command(subcommand)]
    command: BucketCommand,
}

#[derive(Debug, Subcommand)]
enum BucketCommand {
    /// Keep what is deleted or overwritten.
    Versioning {
        /// s3://BUCKET
        #[arg(value_parser = parse_bucket)]
        bucket: BucketName,
        /// "off" suspends it. The versions that exist stay.
        state: Option<Switch>,
    },
    /// Let anyone read the objects of a bucket or folder, without an access key.
    Public {
        /// s3://BUCKET or s3://BUCKET/FOLDER
        place: S3Address,
        /// "off" is for the whole bucket, and blocks all public access.
        state: Option<Switch>,
    },
    /// Limit its bytes and objects. A quota below the current use only refuses more.
    Quota {
        /// s3://BUCKET
        #[arg(value_parser = parse_bucket)]
        bucket: BucketName,
        /// Maximum size of all versions, snapshots and unfinished uploads, such as 10GiB.
        #[arg(long, value_name = "SIZE")]
        bytes: Option<Size>,
        /// Maximum number of versions and unfinished uploads.
        #[arg(long, value_name = "COUNT")]
        objects: Option<u64>,
        /// Remove the limits that this command does not give.
        #[arg(long)]
        clear: bool,
    },
    /// Let old objects and versions expire. The flags replace the rule that they made for the
    /// same prefix, and leave all others.
    #[command(group = ArgGroup::new("rule").multiple(true).conflicts_with("change"))]
    Lifecycle {
        #[command(flatten)]
        document: DocumentArgs,
        /// Delete objects this many days after they were written.
        #[arg(long, value_name = "DAYS", group = "rule")]
        expire_days: Option<u32>,
        /// Delete older versions for good, this many days after they were replaced.
        #[arg(long, value_name = "DAYS", group = "rule")]
        noncurrent_days: Option<u32>,
        /// Only for keys that begin with this, such as tmp/.
        #[arg(long, requires = "rule")]
        prefix: Option<String>,
    },
    /// Encrypt new objects.
    Encryption {
        #[command(flatten)]
        document: DocumentArgs,
        /// Use a key that the server manages (SSE-S3).
        #[arg(long, group = "change")]
        sse_s3: bool,
        /// Use this key of the key service (SSE-KMS).
        #[arg(long, value_name = "NAME", group = "change")]
        sse_kms: Option<String>,
    },
    /// Protect new versions from deletion. It needs versioning, and cannot be turned off.
    ObjectLock {
        #[command(flatten)]
        document: DocumentArgs,
        /// Protect them for this many days, except from users who may bypass it.
        #[arg(long, value_name = "DAYS", group = "change")]
        governance_days: Option<u32>,
        /// Protect them for this many days from everybody, also from the root user.
        #[arg(long, value_name = "DAYS", group = "change")]
        compliance_days: Option<u32>,
    },
    /// Label the bucket.
    Tags {
        /// s3://BUCKET
        #[arg(value_parser = parse_bucket)]
        bucket: BucketName,
        /// Tags to add or change.
        #[arg(value_name = "NAME=VALUE", value_parser = parse_tag)]
        tags: Vec<(String, String)>,
        /// Remove the tags that this command does not give.
        #[arg(long)]
        clear: bool,
    },
    /// Let pages of other origins use the bucket in browsers.
    Cors {
        #[command(flatten)]
        document: DocumentArgs,
        /// Add a rule that allows all requests from an origin such as `https://app.example.com`.
        #[arg(long, group = "change")]
        origin: Option<String>,
    },
    /// Send events to a target that the operator has defined. The flags replace the rule that they
    /// made for the same target, prefix and suffix, and leave all others.
    Notification {
        #[command(flatten)]
        document: DocumentArgs,
        /// The name of the target.
        #[arg(long, value_name = "NAME", group = "change")]
        target: Option<String>,
        /// The events, such as ObjectCreated:Put or ObjectTagging:*.
        #[arg(long = "event", value_name = "NAME", value_delimiter = ',', requires = "target")]
        #[arg(default_value = "ObjectCreated:*,ObjectRemoved:*")]
        events: Vec<String>,
        /// Only for keys that begin with this, such as uploads/.
        #[arg(long, requires = "target")]
        prefix: Option<String>,
        /// Only for keys that end with this, such as .jpg.
        #[arg(long, requires = "target")]
        suffix: Option<String>,
    },
    /// Keep a copy of all versions on another S3 server. The flags replace the rule that they made
    /// for the same target and prefix, and leave all others.
    #[command(group = ArgGroup::new("rule").multiple(true).conflicts_with("change"))]
    Replication {
        #[command(flatten)]
        document: DocumentArgs,
        #[command(flatten)]
        rule: replication::ReplicationArgs,
    },
    /// Replicate all present buckets of your account to a second Ferrozone. They get versioning.
    ReplicateAll(second_site::SecondSiteArgs),
    /// Say who may do what in the bucket.
    Policy(DocumentArgs),
    /// Show the bucket as a website.
    Website(DocumentArgs),
    /// Refuse or ignore public policies and ACLs.
    PublicAccessBlock(DocumentArgs),
    /// Say whether ACLs count, and who owns new objects.
    OwnershipControls(DocumentArgs),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Switch {
    On,
    Off,
}

/// Arguments of a setting that is a document.
#[derive(Debug, Args)]
struct DocumentArgs {
    /// s3://BUCKET
    #[arg(value_parser = parse_bucket)]
    bucket: BucketName,
    /// Replace the setting by a document: JSON as this command or the aws cli prints it, or S3's
    /// XML. - is standard input.
    #[arg(long, value_name = "FILE", group = "change")]
    file: Option<PathBuf>,
    /// Remove the setting.
    #[arg(long, group = "change")]
    clear: bool,
}

/// One setting of one bucket. Values are JSON here, and `null` means that it is not set.
struct BucketSetting<'a> {
    s3: &'a S3Client,
    bucket: &'a BucketName,
    kind: &'static Setting,
}

impl<'a> BucketSetting<'a> {
    fn new(s3: &'a S3Client, bucket: &'a BucketName, field: &str) -> Self {
        let kind = SETTINGS.iter().find(|kind| kind.field == field);
        Self { s3, bucket, kind: kind.expect("each verb names a setting") }
    }

    async fn read(&self) -> anyhow::Result<Value> {
        Ok(match self.kind.read(self.s3, self.bucket).await? {
            Some(toml::Value::String(policy)) => serde_json::from_str(&policy)?,
            value => serde_json::to_value(value)?,
        })
    }

    async fn write(&self, value: &Value) -> anyhow::Result<()> {
        let checked = |value| self.kind.normalize(self.bucket, toml::Value::try_from(value)?);
        let value = (!value.is_null()).then(|| checked(value)).transpose();
        let value = value.with_context(|| format!("the {} was not changed", self.name()))?;
        self.kind.write(self.s3, self.bucket, value.as_ref()).await
    }

    /// Changes the setting if `change` is given, and shows it.
    async fn run(&self, change: Option<Value>, is_json: bool) -> anyhow::Result<()> {
        if let Some(value) = change {
            self.write(&value).await?;
        }

        let value = self.read().await?;
        let text = match self.kind.field {
            VERSIONING | TAGS => self.summary(&value),
            _ if value.is_null() => self.summary(&value),
            _ => format!("{value:#}"),
        };
        let text: String = text.lines().map(|line| printable(line) + "\n").collect();
        print_result(is_json, &json!({"bucket": self.bucket, self.kind.field: value}), &text)
    }

    /// Runs the verb of a document. `of_flags` is the value that its own flags ask for.
    async fn run_document(
        &self,
        args: &DocumentArgs,
        of_flags: Option<Value>,
        is_json: bool,
    ) -> anyhow::Result<()> {
        let change = match &args.file {
            Some(file) => Some(document::read(file, self.kind.field == POLICY)?),
            // S3 cannot delete this setting. A lock without a rule protects no new version.
            None if args.clear && self.kind.field == OBJECT_LOCK => {
                let is_enabled = !self.read().await?.is_null();
                is_enabled.then(|| json!({"ObjectLockEnabled": "Enabled"}))
            }
            None if args.clear => Some(Value::Null),
            None => of_flags,
        };
        self.run(change, is_json).await
    }

    /// Returns the document with one more rule. It replaces a rule with the same id.
    async fn with_rule(&self, element: &str, rule: Value) -> anyhow::Result<Value> {
        let mut document = self.read().await?;
        let mut rules = items(document[element].take());
        rules.retain(|other| ["ID", "Id"].iter().any(|id| other[id] != rule[id]));
        rules.push(rule);
        document[element] = rules.into();
        Ok(document)
    }

    fn name(&self) -> String {
        match self.kind.field {
            SNAPSHOTS => "snapshot schedule".to_owned(),
            field => field.replace('_', " "),
        }
    }

    /// Returns a value in one line.
    fn summary(&self, value: &Value) -> String {
        match (self.kind.field, value) {
            (VERSIONING, Value::Null) => "off".to_owned(),
            (VERSIONING, Value::Bool(true)) => "on".to_owned(),
            (VERSIONING, _) => "suspended".to_owned(),
            (_, Value::Null) => "none".to_owned(),
            (TAGS, Value::Object(tags)) => {
                let tag = |(name, value): (_, &Value)| {
                    format!("{name}={}", value.as_str().unwrap_or_default())
                };
                tags.iter().map(tag).collect::<Vec<_>>().join(" ")
            }
            _ => value.to_string(),
        }
    }
}

/// Runs a command.
pub(crate) async fn run(args: BucketArgs) -> anyhow::Result<ExitCode> {
    match args.command {
        BucketCommand::Quota { bucket, bytes, objects, clear } => {
            let given = Quota { bytes: bytes.map(|size| size.0), count: objects };
            quota(&args.server, bucket, given, clear).await?;
        }
        BucketCommand::ReplicateAll(site) => return second_site::run(&args.server, site).await,
        command => run_in_s3(&args.server, command).await?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn run_in_s3(server: &ConnectionArgs, command: BucketCommand) -> anyhow::Result<()> {
    let (s3, is_json) = (&server.s3_client()?, server.json);
    let (field, document, of_flags) = match command {
        BucketCommand::Quota { .. } | BucketCommand::ReplicateAll(_) => {
            unreachable!("a quota goes through the admin API")
        }
        BucketCommand::Public { place, state } => {
            return public::run(s3, &place, state, is_json).await;
        }
        BucketCommand::Versioning { bucket, state } => {
            let change = state.map(|state| (state == Switch::On).into());
            return BucketSetting::new(s3, &bucket, VERSIONING).run(change, is_json).await;
        }
        BucketCommand::Tags { bucket, tags, clear } => {
            let setting = BucketSetting::new(s3, &bucket, TAGS);
            if tags.is_empty() {
                return setting.run(clear.then_some(Value::Null), is_json).await;
            }
            let mut all = if clear { Value::Null } else { setting.read().await? };
            tags.into_iter().for_each(|(name, value)| all[name] = value.into());
            return setting.run(Some(all), is_json).await;
        }
        BucketCommand::Lifecycle { document, expire_days, noncurrent_days, prefix } => {
            let mut rules = None;
            if let Some(rule) = lifecycle_rule(expire_days, noncurrent_days, prefix) {
                let setting = BucketSetting::new(s3, &document.bucket, "lifecycle");
                rules = Some(setting.with_rule("Rule", rule).await?);
            }
            ("lifecycle", document, rules)
        }
        BucketCommand::Cors { document, origin } => {
            let mut rules = None;
            if let Some(origin) = origin {
                let rule = json!({
                    "ID": origin, "AllowedOrigin": origin, "AllowedHeader": "*",
                    "AllowedMethod": ["GET", "HEAD", "PUT", "POST", "DELETE"],
                    "ExposeHeader": "ETag",
                });
                let setting = BucketSetting::new(s3, &document.bucket, "cors");
                rules = Some(setting.with_rule("CORSRule", rule).await?);
            }
            ("cors", document, rules)
        }
        BucketCommand::Encryption { document, sse_s3, sse_kms } => {
            let default = match sse_kms {
                Some(key) => Some(json!({"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": key})),
                None => sse_s3.then(|| json!({"SSEAlgorithm": "AES256"})),
            };
            let mut rules = None;
            if let Some(default) = default {
                // The rule may also block SSE-C, which must stay.
                let mut current =
                    BucketSetting::new(s3, &document.bucket, "encryption").read().await?;
                current["Rule"]["ApplyServerSideEncryptionByDefault"] = default;
                rules = Some(current);
            }
            ("encryption", document, rules)
        }
        BucketCommand::ObjectLock { document, governance_days, compliance_days } => {
            let mode = if compliance_days.is_some() { "COMPLIANCE" } else { "GOVERNANCE" };
            let lock = compliance_days.or(governance_days).map(|days| {
                let rule = json!({"DefaultRetention": {"Mode": mode, "Days": days}});
                json!({"ObjectLockEnabled": "Enabled", "Rule": rule})
            });
            (OBJECT_LOCK, document, lock)
        }
        BucketCommand::Notification { document, target, events, prefix, suffix } => {
            let mut rules = None;
            if let Some(target) = target {
                let rule = notification_rule(&target, &events, prefix, suffix);
                let setting = BucketSetting::new(s3, &document.bucket, NOTIFICATION);
                rules = Some(setting.with_rule("QueueConfiguration", rule).await?);
            }
            (NOTIFICATION, document, rules)
        }
        BucketCommand::Replication { document, rule } => {
            let mut rules = None;
            if let Some(rule) = rule.prepare(server, s3, &document.bucket).await? {
                let setting = BucketSetting::new(s3, &document.bucket, REPLICATION);
                rules = Some(setting.with_rule("Rule", rule).await?);
            }
            (REPLICATION, document, rules)
        }
        BucketCommand::Policy(document) => (POLICY, document, None),
        BucketCommand::Website(document) => ("website", document, None),
        BucketCommand::PublicAccessBlock(document) => (PUBLIC_ACCESS_BLOCK, document, None),
        BucketCommand::OwnershipControls(document) => (OWNERSHIP, document, None),
    };

    let setting = BucketSetting::new(s3, &document.bucket, field);
    setting.run_document(&document, of_flags, is_json).await
}

/// Returns the rule that the flags ask for. Its id is made from its prefix, so that the same
/// command with other days replaces it.
fn lifecycle_rule(
    expire_days: Option<u32>,
    noncurrent_days: Option<u32>,
    prefix: Option<String>,
) -> Option<Value> {
    expire_days.or(noncurrent_days)?;
    let prefix = prefix.unwrap_or_default();
    let id = format!("expire {prefix}*");

    let mut rule = json!({"ID": id, "Status": "Enabled", "Filter": {"Prefix": prefix}});
    if let Some(days) = expire_days {
        rule["Expiration"] = json!({ "Days": days });
    }
    if let Some(days) = noncurrent_days {
        rule["NoncurrentVersionExpiration"] = json!({ "NoncurrentDays": days });
    }
    Some(rule)
}

/// Returns the notification rule that the flags ask for.
fn notification_rule(
    target: &str,
    events: &[String],
    prefix: Option<String>,
    suffix: Option<String>,
) -> Value {
    let [prefix, suffix] = [prefix, suffix].map(Option::unwrap_or_default);
    let full_name = |event: &String| format!("s3:{}", event.strip_prefix("s3:").unwrap_or(event));
    let filters = [("Prefix", &prefix), ("Suffix", &suffix)]
        .into_iter()
        .filter(|(_, value)| !value.is_empty());
    // A filter is URL-encoded. These two characters would be decoded.
    let encoded = |value: &str| value.replace('%', "%25").replace('+', "%2B");
    let filters: Vec<_> =
        filters.map(|(name, value)| json!({"Name": name, "Value": encoded(value)})).collect();
    json!({
        "Id": format!("{prefix}*{suffix} to {target}"),
        "Queue": arn_of(target, TargetKind::Webhook),
        "Event": events.iter().map(full_name).collect::<Vec<_>>(),
        "Filter": {"S3Key": {"FilterRule": filters}},
    })
}

/// Returns the items of a list. A document writes a list of one item as that item.
pub(crate) fn items(value: Value) -> Vec<Value> {
    match value {
        Value::Null => Vec::new(),
        Value::Array(items) => items,
        item => vec![item],
    }
}

fn parse_tag(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("write NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Changes the quota if a limit or `clear` is given, and shows it with the current use.
async fn quota(
    server: &ConnectionArgs,
    name: BucketName,
    given: Quota,
    clear: bool,
) -> anyhow::Result<()> {
    let api = server.admin_client()?;
    let mut bucket = stored_bucket(&api, &name).await?;

    if clear || given != Quota::default() {
        let kept = if clear { Quota::default() } else { bucket.quota };
        let (bytes, count) = (given.bytes.or(kept.bytes), given.count.or(kept.count));
        let volume = BucketName::new(&bucket.volume)?;
        api.call(SetBucketQuota { volume, bucket: bucket.name.clone(), bytes, count }).await?;
        bucket.quota = Quota { bytes, count };
    }

    let (lines, mut result) = usage_of(&bucket);
    result.insert("bucket".to_owned(), name.as_str().into());
    print_result(server.json, &result, &fields(&lines))
}

/// Returns the bucket that S3 knows by this name. For a link, that is the bucket it stands for.
pub(crate) async fn stored_bucket(
    api: &Client,
    name: &BucketName,
) -> anyhow::Result<NamespaceBucket> {
    let bucket = api.call(GetBucket { volume: s3_volume(), bucket: name.clone() }).await?;
    let Some((volume, source)) = bucket.source else { return Ok(bucket) };
    Ok(api.call(GetBucket { volume: BucketName::new(&volume)?, bucket: source }).await?)
}

/// Returns what counts for a bucket's quota, as lines and as JSON.
fn usage_of(bucket: &NamespaceBucket) -> (Vec<(&'static str, String)>, Map<String, Value>) {
    let NamespaceBucket { hidden, quota, .. } = bucket;
    let objects = bucket.keys + hidden.noncurrent + hidden.uploads;
    let bytes = bucket.used_bytes + hidden.upload_bytes + hidden.snapshot_bytes;

    let mut lines = vec![
        ("objects", used(objects.to_string(), quota.count.map(|count| count.to_string()))),
        ("space", used(size(bytes), quota.bytes.map(size))),
    ];
    let result = [
        ("used".to_owned(), json!({"bytes": bytes, "objects": objects})),
        ("quota".to_owned(), json!({"bytes": quota.bytes, "objects": quota.count})),
    ];
    let group = bucket.om_group.as_ref().map(|group| group.id);
    lines.extend(group.map(|id| ("om group", id.to_string())));
    (lines, result.into_iter().chain(group.map(|id| ("om_group".to_owned(), json!(id)))).collect())
}

/// Shows the size of a bucket and all its settings. What the caller may not read, or the server
/// does not offer, is named as unknown.
pub(crate) async fn show_all(args: &ConnectionArgs, place: &S3Address) -> anyhow::Result<()> {
    let bucket = BucketName::new(&place.bucket).map_err(|error| usage(error.to_string()))?;
    let server = args.server()?;
    let s3 = server.s3_client()?;
    s3.head_bucket(bucket.as_str()).await.with_context(|| format!("look at {place}"))?;

    let mut lines = vec![("bucket".to_owned(), place.to_string())];
    let mut result = Map::from_iter([("bucket".to_owned(), bucket.as_str().into())]);
    let mut unknown = Map::new();

    // A link to a snapshot has no size or settings of its own.
    let snapshots = SnapshotClient { s3: &s3, bucket: bucket.as_str() };
    if let Some(source) = snapshots.link_source().await {
        let link = ("read-only link to", format!("a snapshot of s3://{source}"));
        let text = fields(&[("bucket", place.to_string()), link]);
        return print_result(args.json, &json!({"bucket": bucket, "snapshot_of": source}), &text);
    }

    match async { stored_bucket(&server.admin_client()?, &bucket).await }.await {
        Ok(stored) => {
            let (usage_lines, usage) = usage_of(&stored);
            lines.extend(usage_lines.into_iter().map(|(name, line)| (name.to_owned(), line)));
            result.extend(usage);
        }
        Err(error) => {
            lines.push(("quota".to_owned(), format!("unknown: {error:#}")));
            unknown.insert("quota".to_owned(), format!("{error:#}").into());
        }
    }

    let listing = snapshots.visible().await?;
    if !listing.is_empty() {
        lines.push(("only in snapshots".to_owned(), size(listing.held_bytes)));
        result.insert("snapshot_bytes".to_owned(), listing.held_bytes.into());
    }

    for kind in &SETTINGS {
        let setting = BucketSetting { s3: &s3, bucket: &bucket, kind };
        match setting.read().await {
            Ok(value) => {
                lines.push((setting.name(), setting.summary(&value)));
                result.insert(kind.field.to_owned(), value);
            }
            Err(error) => {
                let response = error.downcast_ref().and_then(s3_client::Error::s3);
                let is_refused = |status: u16| matches!(status, 403 | 501);
                let Some(response) = response.filter(|it| is_refused(it.status.as_u16())) else {
                    return Err(error);
                };
                lines.push((setting.name(), format!("unknown: {}", response.code)));
                unknown.insert(kind.field.to_owned(), response.code.as_str().into());
            }
        }
    }

    result.insert("unknown".to_owned(), unknown.into());
    let lines: Vec<_> = lines.iter().map(|(name, value)| (name.as_str(), value.clone())).collect();
    print_result(args.json, &result, &fields(&lines))
}
