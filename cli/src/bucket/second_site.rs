//! `ferrozone bucket replicate-all`: replicates all buckets of an account to another Ferrozone.
//!
//! Invariants:
//! * The first site never gets the administrator's key of the second. Each bucket has a key there
//!   that can only add replicas.
//! * A bucket of the second site that holds other objects, or that others may read, is left alone.
//! * A second run changes nothing for a bucket that is set up.

use std::collections::BTreeSet;
use std::process::ExitCode;

use admin_api::{BucketGrant, BucketRight, Client, CreateAccessKey, ListTargets, SetTarget};
use anyhow::{Context, bail, ensure};
use clap::Args;
use mirror::remote::RemoteBucket;
use node::config::Size;
use s3_client::{S3Client, Versioning};
use serde_json::{Value, json};
use wire::names::BucketName;
use wire::om::{TargetInfo, TargetKind, TargetSettings, account_id};

use super::replication::{prepare_bucket, rule};
use super::{BucketSetting, adding};
use crate::address::s3_volume;
use crate::api::{buckets_in, stored_bucket};
use crate::connection::profile::Profile;
use crate::connection::{ConnectionArgs, Server};
use crate::output::print_result;
use crate::setting::{REPLICATION, json_items};
use crate::show::printable;
use crate::snapshot_client::buckets_without_links;

/// Maximum length of the name of an IAM user. It is longer than that of any bucket.
const USER_NAME_MAX: usize = 64;

/// Arguments of `ferrozone bucket replicate-all`.
#[derive(Debug, Args)]
pub(super) struct SecondSiteArgs {
    /// The profile of an administrator of the second site. This site must be able to reach its URL
    /// too.
    #[arg(long, value_name = "PROFILE")]
    to: String,
    /// Bandwidth limit per bucket and second, such as 10MiB.
    #[arg(long, value_name = "SIZE")]
    bandwidth: Option<Size>,
}

struct Site {
    s3: S3Client,
    api: Client,
}

impl Site {
    fn of(server: &Server) -> anyhow::Result<Self> {
        Ok(Self { s3: server.s3_client()?, api: server.admin_client()? })
    }
}

pub(super) async fn run(
    connection: &ConnectionArgs,
    args: SecondSiteArgs,
) -> anyhow::Result<ExitCode> {
    let first = Site::of(&connection.server_besides(&args.to)?)?;
    let targets = first.api.call(ListTargets { allow_partial: true }).await?;

    let profile = Profile::named(&args.to)?;
    let url = profile.endpoint.clone().context("the profile has no endpoint")?;
    let ca = profile.ca.as_ref().filter(|_| url.starts_with("https:"));
    let common = TargetSettings {
        kind: TargetKind::S3,
        authorities: ca.map(|file| crate::input::read_file(file)).transpose()?,
        url: url.trim_end_matches('/').to_owned(),
        user: None,
        region: profile.region.clone(),
        bandwidth: args.bandwidth.map(|size| size.0),
        accounts: Vec::new(),
        buckets: Vec::new(),
        format: None,
    };
    let second = Site::of(&Server::of_profile(profile))?;

    let mut code = ExitCode::SUCCESS;
    for entry in &buckets_without_links(&first.s3, connection.json).await? {
        let bucket = BucketName::new(&entry.name)?;
        let url = format!("{}/{bucket}", common.url);
        let settings = TargetSettings { url, buckets: vec![bucket.clone()], ..common.clone() };
        let outcome = set_up([&first, &second], &bucket, settings, &targets).await;
        let (state, error) = match outcome {
            Ok(true) => ("set up", None),
            Ok(false) => ("unchanged", None),
            Err(error) => ("failed", Some(printable(&format!("{error:#}")))),
        };
        code = if error.is_some() { ExitCode::FAILURE } else { code };
        let why = error.as_ref().map(|error| format!(": {error}")).unwrap_or_default();
        let result = json!({"bucket": bucket, "state": state, "error": error});
        print_result(connection.json, &result, &format!("s3://{bucket}: {state}{why}\n"))?;
    }

    // S3 lists only the buckets of the caller's account.
    let own = first.s3.list_buckets().await?;
    let own = BTreeSet::from_iter(own.iter().map(|entry| entry.name.as_str()));
    for stored in buckets_in(&first.api, &s3_volume()).await? {
        let bucket = &stored.name;
        if stored.source.is_some() || own.contains(bucket.as_str()) {
            continue;
        }
        let is_source = |it: &TargetInfo| it.subscriptions.iter().any(|it| it.bucket == *bucket);
        let is_replicated =
            targets.iter().any(|it| it.settings.kind == TargetKind::S3 && is_source(it));
        let why = match is_replicated {
            true => "it belongs to another account, which replicates it",
            false => "it belongs to another account. Run this command with that account's key",
        };
        code = if is_replicated { code } else { ExitCode::FAILURE };
        let result = json!({"bucket": bucket, "state": "skipped", "error": why});
        print_result(connection.json, &result, &format!("s3://{bucket}: skipped: {why}\n"))?;
    }

    if !connection.json {
        eprintln!(
            "Replicated buckets keep old versions. `ferrozone admin target list` shows the \
             progress of replication. Run this again for new buckets."
        );
    }
    Ok(code)
}

/// Returns whether anything had to be changed.
async fn set_up(
    [first, second]: [&Site; 2],
    bucket: &BucketName,
    mut settings: TargetSettings,
    targets: &[TargetInfo],
) -> anyhow::Result<bool> {
    let known = targets
        .iter()
        .find(|it| it.settings.url == settings.url && it.settings.buckets.contains(bucket));
    let name = known.map_or(bucket.to_string(), |target| target.name.clone());
    let (setting, rule) =
        (BucketSetting::new(&first.s3, bucket, REPLICATION), rule(&name, "", true));
    let is_there = |old: &Value| ["ID", "Status"].iter().all(|field| old[field] == rule[field]);
    if let Some(target) = known
        && json_items(setting.read().await?["Rule"].take()).iter().any(is_there)
    {
        let own = target.subscriptions.iter().find(|it| it.bucket == *bucket);
        return match own.and_then(|status| status.last_error.as_ref()) {
            Some(error) => bail!("it is set up, but does not work: {error}"),
            None => Ok(false),
        };
    }

    let remote = |client| RemoteBucket { client, name: bucket.as_str() };
    let has_versions = first.s3.bucket_versioning(bucket.as_str()).await? == Versioning::Enabled;
    let lifecycle = remote(&first.s3).document(None, "lifecycle").await?.unwrap_or_default();
    ensure!(
        has_versions
            || !lifecycle.contains("<Expiration>")
            || lifecycle.contains("<NoncurrentDays>"),
        "it needs versioning, with which its lifecycle rules would free no space. Give them \
         --noncurrent-days, or turn versioning on yourself"
    );

    if known.is_none() {
        let by_hand = "set it up with `bucket replication --to URL --target NAME`";
        ensure!(targets.iter().all(|it| it.name != name), "another target has its name: {by_hand}");
        let owner = stored_bucket(&first.api, bucket).await?.owner;
        match second.s3.head_bucket(bucket.as_str()).await {
            Err(error) if error.is_not_found() => {}
            found => {
                found.context("look for the bucket at the second site")?;
                let there = stored_bucket(&second.api, bucket).await?;
                ensure!(there.owner != owner, "both sites are the same store");
                ensure!(
                    is_private(remote(&second.s3)).await?,
                    "the second site's bucket is shared or another account's: {by_hand}"
                );
                ensure!(
                    there.keys + there.hidden.noncurrent == 0,
                    "the second site has objects in a bucket of this name. If replicas may \
                     overwrite them, {by_hand}"
                );
            }
        }

        let has_lock = remote(&first.s3).document(None, "object-lock").await?.is_some();
        prepare_bucket(remote(&second.s3), &settings, has_lock).await?;
        let (allow, prefix) = (vec![BucketRight::Replicate], String::new());
        let request = CreateAccessKey {
            account: None,
            user: Some(format!("{bucket}@first-site").chars().take(USER_NAME_MAX).collect()),
            is_root: false,
            grant: Some(BucketGrant { allow, bucket: bucket.clone(), prefix }),
            policies: Vec::new(),
            expires_s: None,
        };
        let key = second.api.call(request).await?;

        (settings.user, settings.accounts) = (Some(key.access_key), vec![account_id(&owner.0)]);
        let (name, secret) = (name.clone(), Some(key.secret_key));
        first
            .api
            .call(SetTarget { name, settings, secret, authorization: None, dry_run: false })
            .await?;
    }

    if !has_versions {
        first.s3.set_versioning(bucket.as_str(), true).await.context("enable versioning")?;
    }
    setting.apply(adding("Rule", rule)).await?;
    Ok(true)
}

/// Returns whether a bucket belongs to the caller's account, and lets nobody else in.
async fn is_private(bucket: RemoteBucket<'_>) -> anyhow::Result<bool> {
    Ok(bucket.client.list_buckets().await?.iter().any(|own| own.name == bucket.name)
        && bucket.document(None, "policy").await?.is_none()
        && bucket
            .document(None, "acl")
            .await?
            .is_none_or(|acl| acl.matches("<Grant>").count() <= 1))
}
