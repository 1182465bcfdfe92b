//! `ferrozone bucket replication --to`: prepares both buckets, and defines the target.

use std::path::PathBuf;

use admin_api::{ListTargets, SetTarget};
use anyhow::Context;
use clap::Args;
use mirror::remote::RemoteBucket;
use node::config::Size;
use s3_client::{Credentials, S3Client, Versioning};
use serde_json::{Value, json};
use wire::names::BucketName;
use wire::om::{TargetKind, TargetSettings, account_id};

use crate::admin::target::arn_of;
use crate::connection::{ConnectionArgs, foreign_s3_config};
use crate::input::secret_of_variable;
use crate::output::usage;

/// The flags that add a replication rule.
#[derive(Debug, Args)]
pub(super) struct ReplicationArgs {
    /// Replicate to this bucket, such as `https://s3.example.com/backup`. Requires
    /// TARGET_ACCESS_KEY_ID and TARGET_SECRET_ACCESS_KEY in the environment. Enables versioning on
    /// both buckets.
    #[arg(long, value_name = "URL", group = "rule")]
    to: Option<String>,
    /// The name of the target. Without --to, it must already exist [default: the name of the
    /// bucket].
    #[arg(long, value_name = "NAME", group = "rule")]
    target: Option<String>,
    /// Replicate only keys with this prefix, such as photos/.
    #[arg(long, requires = "rule")]
    prefix: Option<String>,
    /// Keep deleted objects visible at the target.
    #[arg(long, requires = "rule")]
    no_delete_markers: bool,
    /// Bandwidth limit per second, such as 10MiB.
    #[arg(long, value_name = "SIZE", requires = "to")]
    bandwidth: Option<Size>,
    /// The region of the target [default: us-east-1].
    #[arg(long, value_name = "REGION", requires = "to")]
    target_region: Option<String>,
    /// CA certificates for verifying the target [default: the system trust store].
    #[arg(long, value_name = "PEM", requires = "to")]
    target_ca: Option<PathBuf>,
}

impl ReplicationArgs {
    /// Prepares all but the rule, and returns that. None if the flags ask for none.
    pub(super) async fn prepare(
        self,
        server: &ConnectionArgs,
        s3: &S3Client,
        bucket: &BucketName,
    ) -> anyhow::Result<Option<Value>> {
        if self.to.is_none() && self.target.is_none() {
            return Ok(None);
        }
        let name = self.target.clone().unwrap_or_else(|| bucket.to_string());
        let versioning = s3.bucket_versioning(bucket.as_str()).await?;
        if let Some(url) = &self.to {
            let source = RemoteBucket { client: s3, name: bucket.as_str() };
            let has_lock = source.document(None, "object-lock").await?.is_some();
            self.define_target(server, &name, url, bucket, has_lock).await?;
        }
        if versioning != Versioning::Enabled {
            s3.set_versioning(bucket.as_str(), true).await.context("enable versioning")?;
        }

        Ok(Some(rule(&name, &self.prefix.unwrap_or_default(), !self.no_delete_markers)))
    }

    /// Makes the remote bucket fit for replicas, and allows only `bucket` to use it.
    async fn define_target(
        &self,
        server: &ConnectionArgs,
        name: &str,
        url: &str,
        bucket: &BucketName,
        has_lock: bool,
    ) -> anyhow::Result<()> {
        let api = server.admin_client()?;
        let access_key = secret_of_variable("TARGET_ACCESS_KEY_ID")?.0;
        let secret = secret_of_variable("TARGET_SECRET_ACCESS_KEY")?;
        let read = |file: &PathBuf| crate::input::read_file(file).context("--target-ca");
        let settings = TargetSettings {
            kind: TargetKind::S3,
            url: url.trim_end_matches('/').to_owned(),
            user: Some(access_key.clone()),
            region: self.target_region.clone(),
            authorities: self.target_ca.as_ref().map(read).transpose()?,
            bandwidth: self.bandwidth.map(|size| size.0),
            accounts: vec![account_id(&super::stored_bucket(&api, bucket).await?.owner.0)],
            buckets: vec![bucket.clone()],
            format: None,
        };
        settings.check(name, Some(&secret)).map_err(usage)?;
        let is_taken = api.call(ListTargets { allow_partial: true }).await?.iter().any(|old| {
            old.name == name
                && (old.settings.url != settings.url || old.settings.buckets != settings.buckets)
        });
        if is_taken {
            let message =
                format!("another target is named {name}: choose a different name with --target");
            return Err(admin_api::ErrorResponse::conflict(message).into());
        }

        let (endpoint, remote) = settings.url.rsplit_once('/').context("the URL has no bucket")?;
        let credentials = Some(Credentials::new(&access_key, &secret.0));
        let config =
            foreign_s3_config(endpoint, settings.region.clone(), self.target_ca.as_deref())?;
        let client = S3Client::new(s3_client::Config { credentials, ..config });
        let prepared =
            prepare_bucket(RemoteBucket { client: &client, name: remote }, &settings, has_lock)
                .await;
        prepared.with_context(|| format!("prepare {url}"))?;

        api.call(SetTarget {
            name: name.to_owned(),
            settings,
            secret: Some(secret),
            authorization: None,
            dry_run: false,
        })
        .await?;
        Ok(())
    }
}

/// Returns the rule that sends the objects with a prefix to a target.
pub(super) fn rule(target: &str, prefix: &str, sends_markers: bool) -> Value {
    json!({
        "ID": format!("{prefix}* to {target}"),
        "Status": "Enabled",
        "Filter": {"Prefix": prefix},
        "DeleteMarkerReplication": {"Status": if sends_markers { "Enabled" } else { "Disabled" }},
        "Destination": {"Bucket": arn_of(target, TargetKind::S3)},
    })
}

/// Creates a bucket and enables its versioning, as far as that is needed. A source with an object
/// lock needs one there too.
pub(super) async fn prepare_bucket(
    bucket: RemoteBucket<'_>,
    settings: &TargetSettings,
    has_lock: bool,
) -> anyhow::Result<()> {
    let RemoteBucket { client, name } = bucket;
    let versioning = match client.bucket_versioning(name).await {
        Err(error) if error.is_not_found() => {
            client.create_bucket(name, settings.region.as_deref()).await?;
            Versioning::Unversioned
        }
        versioning => versioning?,
    };
    if versioning != Versioning::Enabled {
        client.set_versioning(name, true).await.context("enable versioning")?;
    }
    if has_lock {
        bucket
            .enable_object_lock()
            .await
            .context("enable the object lock, which the source has")?;
    }
    Ok(())
}
