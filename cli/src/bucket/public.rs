//! `ferrozone bucket public`: lets anyone read a bucket or a folder, or blocks that again.
//!
//! In S3 this takes two settings: a statement in the bucket's policy, and a public access block
//! that permits it.
//!
//! Invariants:
//! * The other statements of the policy stay.
//! * `on` opens only what it names. It is refused if the block holds back other public statements.

use admin_api::ErrorResponse;
use anyhow::Context;
use auth::Policy;
use s3_client::S3Client;
use serde_json::{Value, json};
use wire::names::BucketName;

use super::BucketSetting;
use crate::address::S3Address;
use crate::output::{print_result, usage};
use crate::setting::{POLICY, PUBLIC_ACCESS_BLOCK, json_items};
use crate::show::printable;

/// The id of the statement that this command manages.
const SID: &str = "PublicRead";

/// A bucket's policy, split into what this command manages and the rest.
struct SplitPolicy {
    /// The policy without our statement.
    rest: Value,
    /// The resources of our statement.
    resources: Vec<Value>,
}

impl SplitPolicy {
    fn new(mut policy: Value) -> Self {
        if policy.is_null() {
            policy = json!({"Version": "2012-10-17"});
        }
        let is_ours = |statement: &Value| *statement == public_read(&statement["Resource"]);
        let (ours, others): (Vec<_>, Vec<_>) =
            json_items(policy["Statement"].take()).into_iter().partition(is_ours);

        policy["Statement"] = others.into();
        let resources =
            ours.into_iter().flat_map(|mut it| json_items(it["Resource"].take())).collect();
        Self { rest: policy, resources }
    }

    /// Returns the whole policy, or `null` if it has no statement.
    fn joined(&self) -> Value {
        let mut policy = self.rest.clone();
        let mut statements = json_items(policy["Statement"].take());
        if !self.resources.is_empty() {
            statements.push(public_read(&self.resources.clone().into()));
        }
        if statements.is_empty() {
            return Value::Null;
        }
        policy["Statement"] = statements.into();
        policy
    }

    /// Returns whether other statements than ours are public. If they cannot be read, they may be.
    fn is_rest_public(&self, bucket: &BucketName) -> bool {
        let is_empty = self.rest["Statement"].as_array().is_some_and(Vec::is_empty);
        let policy = Policy::parse(self.rest.to_string().as_bytes(), bucket.as_str());
        !is_empty && policy.ok().is_none_or(|policy| policy.is_public())
    }
}

fn public_read(resources: &Value) -> Value {
    json!({
        "Sid": SID, "Effect": "Allow", "Principal": "*", "Action": "s3:GetObject",
        "Resource": resources,
    })
}

/// Changes who may read if `state` is given, and shows it.
pub(super) async fn run(
    s3: &S3Client,
    place: &S3Address,
    state: Option<bool>,
    is_json: bool,
) -> anyhow::Result<()> {
    let bucket = BucketName::new(&place.bucket).map_err(|error| usage(error.to_string()))?;
    if place.key.contains(['*', '?', '$']) {
        return Err(usage(
            "*, ? and $ are special characters in a policy: use \"ferrozone bucket policy\"",
        ));
    }
    if state == Some(false) {
        place.require_bucket()?;
    }

    let policy_setting = BucketSetting::new(s3, &bucket, POLICY);
    let block_setting = BucketSetting::new(s3, &bucket, PUBLIC_ACCESS_BLOCK);

    match state {
        Some(true) => publish(&policy_setting, &block_setting, &place.folder()).await?,
        Some(false) => {
            // The block may refuse the rest of the policy, so the policy is written first.
            policy_setting.update(|policy| edit_resources(policy, Vec::clear)).await?;
            let block = json!({
                "BlockPublicAcls": true, "IgnorePublicAcls": true,
                "BlockPublicPolicy": true, "RestrictPublicBuckets": true,
            });
            block_setting.write(&block).await?;
        }
        None => {}
    }

    let policy = SplitPolicy::new(policy_setting.read().await?);
    show(&bucket, &policy, &block_setting.read().await?, is_json)
}

/// Changes the resources of our statement in a policy.
fn edit_resources(policy: &mut Value, edit: impl FnOnce(&mut Vec<Value>)) -> anyhow::Result<()> {
    let mut split = SplitPolicy::new(policy.clone());
    let before = split.resources.clone();
    edit(&mut split.resources);
    if split.resources != before {
        *policy = split.joined();
    }
    Ok(())
}

/// Lets anyone read a folder.
async fn publish(
    policy_setting: &BucketSetting<'_>,
    block_setting: &BucketSetting<'_>,
    folder: &str,
) -> anyhow::Result<()> {
    // The policy is read first, so that it lacks what a concurrent command adds after unblocking.
    let bucket = policy_setting.bucket;
    let policy = SplitPolicy::new(policy_setting.read().await?);
    let before = block_setting.read().await?;
    let is_restricted = before["RestrictPublicBuckets"] == true;
    if is_restricted && policy.is_rest_public(bucket) {
        return Err(ErrorResponse::conflict(format!(
            "nothing was changed, because the policy of {bucket} has other public statements, \
             which would take effect too: see \"ferrozone bucket policy\""
        ))
        .into());
    }

    let unblock = |block: &mut Value| {
        block["BlockPublicPolicy"] = false.into();
        block["RestrictPublicBuckets"] = false.into();
        Ok(())
    };
    block_setting.update(unblock).await?;

    let held_back = if is_restricted { policy.resources } else { Vec::new() };
    let resource = Value::from(format!("arn:aws:s3:::{bucket}/{folder}*"));
    let add = |resources: &mut Vec<Value>| {
        resources.retain(|other| *other != resource && !held_back.contains(other));
        resources.push(resource.clone());
    };
    if let Err(error) = policy_setting.update(|policy| edit_resources(policy, add)).await {
        let restored = block_setting.write(&before).await;
        restored.with_context(|| format!("{error:#}; public policies stay permitted"))?;
        return Err(error);
    }
    Ok(())
}

fn show(
    bucket: &BucketName,
    policy: &SplitPolicy,
    block: &Value,
    is_json: bool,
) -> anyhow::Result<()> {
    let is_open = block["RestrictPublicBuckets"] != true;
    let readable: Vec<String> = (policy.resources.iter().filter(|_| is_open))
        .filter_map(|resource| resource.as_str()?.strip_prefix("arn:aws:s3:::"))
        .map(|path| format!("s3://{path}"))
        .collect();
    let has_other_statements = is_open && policy.is_rest_public(bucket);
    let permits_acls = block["IgnorePublicAcls"] != true;

    let mut text: String =
        readable.iter().map(|place| format!("Anyone may read {}\n", printable(place))).collect();
    if has_other_statements {
        text += &format!(
            "The bucket policy grants public access. To see what it allows, run: ferrozone bucket \
             policy s3://{bucket}\n"
        );
    }
    if permits_acls {
        text += "Public ACLs are not blocked.\n";
    }
    if text.is_empty() {
        text = format!("s3://{bucket} is private.\n");
    }

    let result = json!({
        "bucket": bucket, "readable": readable,
        "has_other_public_statements": has_other_statements, "permits_public_acls": permits_acls,
    });
    print_result(is_json, &result, &text)
}
