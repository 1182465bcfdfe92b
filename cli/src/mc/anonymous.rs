//! `mc anonymous`: lets requests without a signature read or write below a prefix.
//!
//! The bucket's policy is taken apart into single grants, changed, and put together again. The
//! real `mc` understands the result, and this one understands its policies.
//!
//! Invariant: a statement stays as it is unless it only allows everybody the actions below.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use anyhow::Context;
use clap::{Subcommand, ValueEnum};
use s3_client::SettingChange;
use serde_json::{Value, json};

use super::Options;
use super::alias::{DEFAULT_REGION, Target};

const LOCATE: &str = "s3:GetBucketLocation";
const LIST: &str = "s3:ListBucket";
const LIST_UPLOADS: &str = "s3:ListBucketMultipartUploads";
const READ: &str = "s3:GetObject";
const WRITES: [&str; 4] =
    ["s3:AbortMultipartUpload", "s3:DeleteObject", "s3:ListMultipartUploadParts", "s3:PutObject"];

#[derive(Debug, Subcommand)]
pub(super) enum AnonymousCommand {
    /// Set anonymous access to ALIAS/BUCKET[/PREFIX].
    Set { permission: Permission, target: String },
    /// Show anonymous access to ALIAS/BUCKET[/PREFIX].
    Get { target: String },
    /// Set the bucket policy from a file.
    SetJson { file: PathBuf, target: String },
    /// Print the bucket's policy.
    GetJson { target: String },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Permission {
    /// Nothing.
    #[value(alias = "none")]
    Private,
    /// List and read.
    Download,
    /// Write and delete.
    Upload,
    /// All of these.
    Public,
}

/// One action that everybody may perform on one resource.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Grant {
    resource: String,
    /// The only prefix that a listing may ask for, if it is restricted.
    prefix: Option<String>,
    action: String,
}

impl Grant {
    fn new(action: &str, resource: &str, prefix: Option<&str>) -> Self {
        let (action, resource) = (action.to_owned(), resource.to_owned());
        Self { resource, prefix: prefix.map(str::to_owned), action }
    }

    /// Returns the grants of a statement, or None if it says anything else.
    fn of_statement(statement: &Value) -> Option<Vec<Self>> {
        const FIELDS: [&str; 6] = ["Sid", "Effect", "Principal", "Action", "Resource", "Condition"];
        let principal = &statement["Principal"];
        let is_for_all =
            [json!("*"), json!({"AWS": "*"}), json!({"AWS": ["*"]})].contains(principal);
        let is_plain = statement.as_object()?.keys().all(|field| FIELDS.contains(&field.as_str()));
        if !is_plain || !is_for_all || statement["Effect"] != "Allow" {
            return None;
        }

        let condition = &statement["Condition"];
        let listed = &condition["StringEquals"]["s3:prefix"];
        let prefixes = match condition {
            Value::Null => vec![None],
            _ if *condition == json!({"StringEquals": {"s3:prefix": listed}}) => {
                texts(listed)?.into_iter().map(Some).collect()
            }
            _ => return None,
        };

        let mut grants = Vec::new();
        for action in texts(&statement["Action"])? {
            if ![LOCATE, LIST, LIST_UPLOADS, READ].contains(&action) && !WRITES.contains(&action) {
                return None;
            }
            for resource in texts(&statement["Resource"])? {
                let is_of_objects = resource.contains('/');
                if !is_of_objects && resource.contains(['*', '?']) {
                    return None;
                }
                // A statement may name both the bucket and its objects, with actions for each.
                if is_of_objects != [LOCATE, LIST, LIST_UPLOADS].contains(&action) {
                    grants.extend(prefixes.iter().map(|it| Self::new(action, resource, *it)));
                }
            }
        }
        Some(grants)
    }
}

/// Returns a text, or the texts in an array.
fn texts(value: &Value) -> Option<Vec<&str>> {
    items(value).iter().map(Value::as_str).collect()
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

/// A bucket's policy, seen from one prefix.
struct PrefixPolicy<'a> {
    /// The ARN of the bucket.
    bucket: String,
    prefix: &'a str,
    grants: BTreeSet<Grant>,
    /// The policy with only the statements that are not grants.
    rest: Value,
}

impl<'a> PrefixPolicy<'a> {
    fn new(bucket: &str, prefix: &'a str, policy: Option<Value>) -> Self {
        let policy = policy.filter(Value::is_object);
        let mut rest = policy.unwrap_or_else(|| json!({"Version": "2012-10-17", "Statement": []}));
        let (mut grants, mut others) = (BTreeSet::new(), Vec::new());
        for statement in items(&rest["Statement"]) {
            match Grant::of_statement(statement) {
                Some(found) => grants.extend(found),
                None => others.push(statement.clone()),
            }
        }

        rest["Statement"] = others.into();
        Self { bucket: format!("arn:aws:s3:::{bucket}"), prefix, grants, rest }
    }

    /// Returns the grants that concern only this prefix, for reading and for writing.
    fn own_grants(&self) -> [Vec<Grant>; 2] {
        let objects = format!("{}/{}*", self.bucket, self.prefix);
        let listed = Some(self.prefix).filter(|prefix| !prefix.is_empty());
        [
            vec![Grant::new(READ, &objects, None), Grant::new(LIST, &self.bucket, listed)],
            WRITES.map(|action| Grant::new(action, &objects, None)).into(),
        ]
    }

    fn set(&mut self, permission: Permission) {
        let reads = matches!(permission, Permission::Download | Permission::Public);
        let writes = matches!(permission, Permission::Upload | Permission::Public);
        for (grants, is_wanted) in self.own_grants().into_iter().zip([reads, writes]) {
            self.grants.retain(|grant| !grants.contains(grant));
            self.grants.extend(grants.into_iter().filter(|_| is_wanted));
        }

        // All prefixes share these two. Each stays as long as one of them needs it.
        let has = |action: &str| self.grants.iter().any(|grant| grant.action == action);
        let has_writes = WRITES.into_iter().any(has);
        for (action, is_added, is_needed) in [
            (LOCATE, reads || writes, has_writes || has(READ) || has(LIST)),
            (LIST_UPLOADS, writes, has_writes),
        ] {
            let grant = Grant::new(action, &self.bucket, None);
            if is_added {
                self.grants.insert(grant);
            } else if !is_needed {
                self.grants.remove(&grant);
            }
        }
    }

    /// Returns the name of the prefix's permission.
    fn permission(&self) -> &'static str {
        let is_granted = |grants: Vec<Grant>| grants.iter().all(|it| self.grants.contains(it));
        match self.own_grants().map(is_granted) {
            [true, true] => "public",
            [true, false] => "download",
            [false, true] => "upload",
            [false, false] if self.document().is_none() => "private",
            [false, false] => "custom",
        }
    }

    /// Returns the whole policy, or None if it has no statement.
    fn document(&self) -> Option<Value> {
        let mut grouped: BTreeMap<_, Vec<&str>> = BTreeMap::new();
        for Grant { resource, prefix, action } in &self.grants {
            grouped.entry((resource, prefix)).or_default().push(action);
        }

        let mut statements = items(&self.rest["Statement"]).to_vec();
        for ((resource, prefix), actions) in grouped {
            let mut statement = json!({
                "Effect": "Allow", "Principal": {"AWS": ["*"]}, "Action": actions,
                "Resource": [resource],
            });
            if let Some(prefix) = prefix {
                statement["Condition"] = json!({"StringEquals": {"s3:prefix": [prefix]}});
            }
            statements.push(statement);
        }

        let mut policy = (!statements.is_empty()).then(|| self.rest.clone())?;
        policy["Statement"] = statements.into();
        Some(policy)
    }
}

const NOT_SET: &str = "Unable to set the policy";

/// Runs `mc anonymous`.
pub(super) async fn run(options: &Options, command: &AnonymousCommand) -> anyhow::Result<()> {
    let (AnonymousCommand::Set { target: word, .. }
    | AnonymousCommand::Get { target: word }
    | AnonymousCommand::SetJson { target: word, .. }
    | AnonymousCommand::GetJson { target: word }) = command;
    let target = Target::in_bucket(options, word, DEFAULT_REGION)?;
    let of_prefix = |policy| PrefixPolicy::new(target.bucket, target.key, policy);

    let (verb, permission) = match command {
        AnonymousCommand::Set { permission, .. } => {
            let mut result = String::new();
            let change = async |text: Option<String>| {
                let mut policy = of_prefix(text.as_deref().map(serde_json::from_str).transpose()?);
                policy.set(*permission);
                policy.permission().clone_into(&mut result);
                anyhow::Ok(policy.document().map_or(SettingChange::Delete, |policy| {
                    SettingChange::Put(policy.to_string(), http::HeaderMap::new())
                }))
            };
            target.s3.update_setting(target.bucket, "policy", change).await.context(NOT_SET)?;
            ("is set to", result)
        }
        AnonymousCommand::Get { .. } => {
            ("is", of_prefix(read(&target).await?).permission().to_owned())
        }
        AnonymousCommand::SetJson { file, .. } => {
            let text = crate::input::read_file(file)?;
            let written = target.s3.put_document(target.bucket, "", &[("policy", "")], text);
            written.await.context(NOT_SET)?;
            ("is set from", file.display().to_string())
        }
        AnonymousCommand::GetJson { .. } => {
            let policy = read(&target).await?.unwrap_or_else(|| json!({}));
            let text = policy.to_string();
            return options.report(json!({"bucket": word, "anonymous": policy}), &text);
        }
    };

    let text = format!("Access permission for `{word}` {verb} `{permission}`");
    options.report(json!({"bucket": word, "permission": permission}), &text)
}

async fn read(target: &Target<'_>) -> anyhow::Result<Option<Value>> {
    match target.s3.get_document(target.bucket, None, "policy").await {
        Err(error) if error.kind() == "NoSuchBucketPolicy" => Ok(None),
        text => Ok(Some(serde_json::from_str(&text.context("Unable to get the policy")?)?)),
    }
}
