//! `ferrozone bucket`: manages buckets and their settings.
//!
//! Each setting is a verb. With only the address it shows the setting, and with more it changes the
//! setting and shows the result. Common values have flags. All others come from a file, in the form
//! in which the verb shows them. Documents pass the same checks as in a provisioning file, before
//! anything is sent.
//!
//! Code map: `namespace` lists, creates and deletes buckets; `ownership` blocks and transfers them;
//! `public` makes a bucket public or private; `replication` prepares a target, and `second_site` one
//! for each bucket.
//!
//! Not here: the requests for each setting (`setting`).

mod namespace;
mod ownership;
mod public;
mod replication;
mod second_site;

use std::path::PathBuf;
use std::process::ExitCode;

use admin_api::{GetBucket, SetBucketQuota};
use anyhow::Context;
use clap::{ArgGroup, Args, Subcommand};
use node::config::{Size, parse_switch};
use s3_client::S3Client;
use serde_json::{Map, Value, json};
use wire::names::BucketName;
use wire::om::TargetKind;
use wire::om::operator::{NamespaceBucket, Quota};

use crate::address::{BucketPath, S3Address, parse_bucket};
use crate::admin::target::arn_of;
use crate::api::{CliContext, resolve_bucket, stored_bucket};
use crate::connection::ConnectionArgs;
use crate::output::{print_result, usage};
use crate::setting::file::SettingFile;
use crate::setting::{
    LIFECYCLE, NOTIFICATION, OBJECT_LOCK, OWNERSHIP, POLICY, PUBLIC_ACCESS_BLOCK, REPLICATION,
    SETTINGS, SNAPSHOTS, Setting, TAGS, VERSIONING, json_items,
};
use crate::show::{fields, printable, size, used};
use crate::snapshot_client::SnapshotClient;

const EXAMPLES: &str = "\
Examples:
  ferrozone bucket create s3://photos
  ferrozone bucket list
  ferrozone bucket versioning s3://photos on
  ferrozone bucket lifecycle s3://photos --expire-days 30 --prefix tmp/
  ferrozone bucket public s3://photos/shared/ on
  ferrozone bucket quota s3://photos --bytes 10GiB
  ferrozone bucket notification s3://photos --target hook --suffix .jpg
  ferrozone bucket replication s3://photos --to https://s3.example.com/photos
  ferrozone bucket cors s3://photos > cors.json        # edit it, and then:
  ferrozone bucket cors s3://photos --file cors.json

With only the bucket, a setting command shows the current value. \"ferrozone bucket show\" shows all.";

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
    #[command(flatten)]
    Namespace(namespace::NamespaceCommand),
    #[command(flatten)]
    Ownership(ownership::OwnershipCommand),
    /// Limit a bucket's size and object count. Existing data that exceeds the quota is kept.
    Quota {
        /// s3://BUCKET or /VOLUME/BUCKET
        bucket: BucketPath,
        /// Maximum size of all versions, snapshots and incomplete uploads, such as 10GiB.
        #[arg(long, value_name = "SIZE")]
        bytes: Option<Size>,
        /// Maximum number of versions and incomplete uploads.
        #[arg(long, value_name = "COUNT")]
        objects: Option<u64>,
        /// Remove the limits that this command does not set.
        #[arg(long)]
        clear: bool,
    },
    /// Replicate all existing buckets of your account to a second Ferrozone site.
    ///
    /// This enables versioning on them.
    ReplicateAll(second_site::SecondSiteArgs),
    #[command(flatten)]
    Setting(Box<SettingCommand>),
}

/// The settings that the S3 API manages.
#[derive(Debug, Subcommand)]
enum SettingCommand {
    /// Enable or suspend versioning, which keeps deleted and overwritten objects.
    Versioning {
        /// s3://BUCKET
        #[arg(value_parser = parse_bucket)]
        bucket: BucketName,
        /// "off" suspends versioning. Existing versions are kept.
        #[arg(value_name = "on|off", value_parser = parse_switch)]
        state: Option<bool>,
        /// Replace the setting with a document: JSON as printed by --json or the aws cli, or S3's
        /// XML. Use - for standard input.
        #[arg(long, value_name = "FILE", conflicts_with_all = ["state"])]
        file: Option<PathBuf>,
    },
    /// Allow or block anonymous read access to a bucket or folder.
    Public {
        /// s3://BUCKET or s3://BUCKET/FOLDER
        place: S3Address,
        /// "off" applies to the whole bucket and blocks all public access.
        #[arg(value_name = "on|off", value_parser = parse_switch)]
        state: Option<bool>,
    },
    /// Expire old objects and versions with lifecycle rules.
    ///
    /// The options replace the rule that they created for the same prefix. Other rules are kept.
    #[command(group = ArgGroup::new("rule").multiple(true).conflicts_with("change"))]
    Lifecycle {
        #[command(flatten)]
        document: DocumentArgs,
        /// Delete objects this many days after they were written.
        #[arg(long, value_name = "DAYS", group = "rule")]
        expire_days: Option<u32>,
        /// Permanently delete versions this many days after they become noncurrent.
        #[arg(long, value_name = "DAYS", group = "rule")]
        noncurrent_days: Option<u32>,
        /// Apply only to keys with this prefix, such as tmp/.
        #[arg(long, requires = "rule")]
        prefix: Option<String>,
    },
    /// Set the default encryption of new objects.
    Encryption {
        #[command(flatten)]
        document: DocumentArgs,
        /// Use server-managed keys (SSE-S3).
        #[arg(long, group = "change")]
        sse_s3: bool,
        /// Use this KMS key (SSE-KMS).
        #[arg(long, value_name = "NAME", group = "change")]
        sse_kms: Option<String>,
    },
    /// Protect new versions from deletion with Object Lock.
    ///
    /// It requires versioning and cannot be disabled.
    ObjectLock {
        #[command(flatten)]
        document: DocumentArgs,
        /// Default retention in governance mode, which privileged users can bypass.
        #[arg(long, value_name = "DAYS", group = "change")]
        governance_days: Option<u32>,
        /// Default retention in compliance mode, which even the root user cannot bypass.
        #[arg(long, value_name = "DAYS", group = "change")]
        compliance_days: Option<u32>,
    },
    /// Show or set the bucket's tags.
    Tags {
        /// s3://BUCKET
        #[arg(value_parser = parse_bucket)]
        bucket: BucketName,
        /// Tags to add or change.
        #[arg(value_name = "NAME=VALUE", value_parser = parse_tag)]
        tags: Vec<(String, String)>,
        /// Remove the tags that this command does not set.
        #[arg(long)]
        clear: bool,
        /// Replace the setting with a document: JSON as printed by --json or the aws cli, or S3's
        /// XML. Use - for standard input.
        #[arg(long, value_name = "FILE", conflicts_with_all = ["tags", "clear"])]
        file: Option<PathBuf>,
    },
    /// Allow cross-origin requests from browsers (CORS).
    Cors {
        #[command(flatten)]
        document: DocumentArgs,
        /// Add a rule that allows all requests from an origin such as `https://app.example.com`.
        #[arg(long, group = "change")]
        origin: Option<String>,
    },
    /// Send event notifications to a target.
    ///
    /// An operator defines targets with `ferrozone admin target set`. The options replace the rule
    /// that they created for the same target, prefix and suffix. Other rules are kept.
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
        /// Apply only to keys with this prefix, such as uploads/.
        #[arg(long, requires = "target")]
        prefix: Option<String>,
        /// Apply only to keys with this suffix, such as .jpg.
        #[arg(long, requires = "target")]
        suffix: Option<String>,
    },
    /// Replicate all versions to another S3 server.
    ///
    /// The options replace the rule that they created for the same target and prefix. Other rules
    /// are kept.
    #[command(group = ArgGroup::new("rule").multiple(true).conflicts_with("change"))]
    Replication {
        #[command(flatten)]
        document: DocumentArgs,
        #[command(flatten)]
        rule: replication::ReplicationArgs,
    },
    /// Show or set the bucket policy.
    Policy(DocumentArgs),
    /// Serve the bucket as a static website.
    Website(DocumentArgs),
    /// Block public policies and ACLs.
    PublicAccessBlock(DocumentArgs),
    /// Enable or disable ACLs, and set who owns new objects.
    OwnershipControls(DocumentArgs),
}

/// Arguments of a setting that is a document.
#[derive(Debug, Args)]
struct DocumentArgs {
    /// s3://BUCKET
    #[arg(value_parser = parse_bucket)]
    bucket: BucketName,
    /// Replace the setting with a document: JSON as printed by this command or the aws cli, or S3's
    /// XML. Use - for standard input.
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

/// A change of a setting's current value.
type Edit = Box<dyn Fn(&mut Value)>;

/// What a command does with a setting before it shows it.
enum Request {
    Nothing,
    Replace(Value),
    Read(PathBuf),
    Edit(Edit),
}

impl<'a> BucketSetting<'a> {
    fn new(s3: &'a S3Client, bucket: &'a BucketName, field: &str) -> Self {
        Self { s3, bucket, kind: Setting::named(field) }
    }

    async fn read(&self) -> anyhow::Result<Value> {
        to_json(self.kind.read(self.s3, self.bucket).await?)
    }

    fn checked(&self, value: &Value) -> anyhow::Result<Option<toml::Value>> {
        let checked = |value| self.kind.normalize(self.bucket, toml::Value::try_from(value)?);
        let value = (!value.is_null()).then(|| checked(value)).transpose();
        value.with_context(|| format!("the {} was not changed", self.name()))
    }

    async fn write(&self, value: &Value) -> anyhow::Result<()> {
        self.kind.write(self.s3, self.bucket, self.checked(value)?.as_ref()).await
    }

    /// Edits the current value, without undoing a concurrent change.
    async fn update(
        &self,
        mut edit: impl FnMut(&mut Value) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let change = |old: Option<toml::Value>| {
            let before = to_json(old.clone())?;
            let mut value = before.clone();
            edit(&mut value)?;
            if value == before { Ok(old) } else { self.checked(&value) }
        };
        self.kind.update(self.s3, self.bucket, change).await
    }

    async fn apply(&self, request: Request) -> anyhow::Result<()> {
        match request {
            Request::Nothing => Ok(()),
            Request::Replace(value) => self.write(&value).await,
            Request::Edit(edit) => {
                self.update(|value| {
                    edit(value);
                    Ok(())
                })
                .await
            }
            Request::Read(file) => match crate::setting::file::read(&file, self.kind)? {
                SettingFile { value: Value::Null, .. } => {
                    Box::pin(self.apply(self.clearing())).await
                }
                SettingFile { value, headers } => {
                    let value = self.checked(&value)?;
                    self.kind.write_with(self.s3, self.bucket, value.as_ref(), headers).await
                }
            },
        }
    }

    /// Returns the request that removes the setting. S3 cannot delete a lock or versioning, so
    /// these only stop protecting new versions.
    fn clearing(&self) -> Request {
        let inactive = match self.kind.field {
            OBJECT_LOCK => json!({"ObjectLockEnabled": "Enabled"}),
            VERSIONING => false.into(),
            _ => return Request::Replace(Value::Null),
        };
        Request::Edit(Box::new(move |value| {
            if !value.is_null() {
                value.clone_from(&inactive);
            }
        }))
    }

    /// Changes the setting, and shows it.
    async fn run(&self, request: Request, is_json: bool) -> anyhow::Result<()> {
        self.apply(request).await?;

        let value = self.read().await?;
        let text = match self.kind.field {
            VERSIONING => {
                format!("Versioning of s3://{} is {}.", self.bucket, self.summary(&value))
            }
            TAGS => self.summary(&value),
            _ if value.is_null() => self.summary(&value),
            _ => format!("{value:#}"),
        };
        let text: String = text.lines().map(|line| printable(line) + "\n").collect();
        print_result(is_json, &json!({"bucket": self.bucket, self.kind.field: value}), &text)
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

fn to_json(value: Option<toml::Value>) -> anyhow::Result<Value> {
    Ok(match value {
        Some(toml::Value::String(policy)) => serde_json::from_str(&policy)?,
        value => serde_json::to_value(value)?,
    })
}

/// Returns the request that adds a rule to a document. It replaces a rule with the same id.
fn adding(element: &'static str, rule: Value) -> Request {
    Request::Edit(Box::new(move |document| {
        let mut rules = json_items(document[element].take());
        rules.retain(|other| ["ID", "Id"].iter().any(|id| other[id] != rule[id]));
        rules.push(rule.clone());
        document[element] = rules.into();
    }))
}

/// Runs a command.
pub(crate) async fn run(args: BucketArgs) -> anyhow::Result<ExitCode> {
    match args.command {
        BucketCommand::Namespace(command) => return namespace::run(&args.server, command).await,
        BucketCommand::Ownership(command) => {
            ownership::run(&CliContext::connect(&args.server)?, command).await?;
        }
        BucketCommand::Quota { bucket, bytes, objects, clear } => {
            let given = Quota { bytes: bytes.map(|size| size.0), count: objects };
            quota(&args.server, bucket, given, clear).await?;
        }
        BucketCommand::ReplicateAll(site) => return second_site::run(&args.server, site).await,
        BucketCommand::Setting(command) => run_setting(&args.server, *command).await?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn run_setting(server: &ConnectionArgs, command: SettingCommand) -> anyhow::Result<()> {
    let (s3, is_json) = (&server.s3_client()?, server.json);
    let (field, document, of_flags) = match command {
        SettingCommand::Public { place, state } => {
            return public::run(s3, &place, state, is_json).await;
        }
        SettingCommand::Versioning { bucket, state, file } => {
            let request = state.map(|is_on| Request::Replace(is_on.into()));
            (VERSIONING, DocumentArgs { bucket, file, clear: false }, request)
        }
        SettingCommand::Tags { bucket, tags, clear, file } => {
            let document = DocumentArgs { bucket, file, clear: clear && tags.is_empty() };
            let tags = Map::from_iter(tags.into_iter().map(|(name, value)| (name, value.into())));
            let request = match clear {
                _ if tags.is_empty() => None,
                true => Some(Request::Replace(tags.into())),
                false => Some(Request::Edit(Box::new(move |all| {
                    tags.iter().for_each(|(name, value)| all[name] = value.clone());
                }))),
            };
            (TAGS, document, request)
        }
        SettingCommand::Lifecycle { document, expire_days, noncurrent_days, prefix } => {
            let rule = lifecycle_rule(expire_days, noncurrent_days, prefix);
            (LIFECYCLE, document, rule.map(|rule| adding("Rule", rule)))
        }
        SettingCommand::Cors { document, origin } => {
            let rule = origin.map(|origin| {
                json!({
                    "ID": origin, "AllowedOrigin": origin, "AllowedHeader": "*",
                    "AllowedMethod": ["GET", "HEAD", "PUT", "POST", "DELETE"],
                    "ExposeHeader": "ETag",
                })
            });
            ("cors", document, rule.map(|rule| adding("CORSRule", rule)))
        }
        SettingCommand::Encryption { document, sse_s3, sse_kms } => {
            let default = match sse_kms {
                Some(key) => Some(json!({"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": key})),
                None => sse_s3.then(|| json!({"SSEAlgorithm": "AES256"})),
            };
            // The rule may also block SSE-C, which must stay.
            let request = default.map(|default| {
                Request::Edit(Box::new(move |current| {
                    current["Rule"]["ApplyServerSideEncryptionByDefault"] = default.clone();
                }))
            });
            ("encryption", document, request)
        }
        SettingCommand::ObjectLock { document, governance_days, compliance_days } => {
            let mode = if compliance_days.is_some() { "COMPLIANCE" } else { "GOVERNANCE" };
            let lock = compliance_days.or(governance_days).map(|days| {
                let rule = json!({"DefaultRetention": {"Mode": mode, "Days": days}});
                json!({"ObjectLockEnabled": "Enabled", "Rule": rule})
            });
            (OBJECT_LOCK, document, lock.map(Request::Replace))
        }
        SettingCommand::Notification { document, target, events, prefix, suffix } => {
            let rule = target.map(|target| notification_rule(&target, &events, prefix, suffix));
            (NOTIFICATION, document, rule.map(|rule| adding("QueueConfiguration", rule)))
        }
        SettingCommand::Replication { document, rule } => {
            let rule = rule.prepare(server, s3, &document.bucket).await?;
            (REPLICATION, document, rule.map(|rule| adding("Rule", rule)))
        }
        SettingCommand::Policy(document) => (POLICY, document, None),
        SettingCommand::Website(document) => ("website", document, None),
        SettingCommand::PublicAccessBlock(document) => (PUBLIC_ACCESS_BLOCK, document, None),
        SettingCommand::OwnershipControls(document) => (OWNERSHIP, document, None),
    };

    let setting = BucketSetting::new(s3, &document.bucket, field);
    let request = match document.file {
        Some(file) => Request::Read(file),
        None if document.clear => setting.clearing(),
        None => of_flags.unwrap_or(Request::Nothing),
    };
    setting.run(request, is_json).await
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

fn parse_tag(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("write NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Changes the quota if a limit or `clear` is given, and shows it with the current use.
async fn quota(
    server: &ConnectionArgs,
    path: BucketPath,
    given: Quota,
    clear: bool,
) -> anyhow::Result<()> {
    let api = server.admin_client()?;
    let (volume, name) = path.names();
    let mut bucket = resolve_bucket(&api, GetBucket { volume, bucket: name.clone() }).await?;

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
