//! `mc mb`, `mc version`, and the two commands with which scripts ask whether something exists:
//! `mc ls` and `mc stat`.

use anyhow::{Context, bail, ensure};
use clap::{Args, Subcommand};
use http::{HeaderMap, HeaderValue, Method};
use s3_client::{ListRequest, Payload, Versioning};
use serde_json::json;
use wire::names::BucketName;

use super::Options;
use super::alias::{DEFAULT_REGION, Target};
use crate::setting::{SETTINGS, VERSIONING};
use crate::show::printable;

/// Arguments of `mc mb`.
#[derive(Debug, Args)]
pub(super) struct MbArgs {
    /// ALIAS/BUCKET, or ALIAS/BUCKET/FOLDER
    #[arg(required = true)]
    targets: Vec<String>,
    /// Succeed if the bucket exists.
    #[arg(long, short = 'p')]
    ignore_existing: bool,
    /// The bucket's region.
    #[arg(long, default_value = DEFAULT_REGION)]
    region: String,
    /// Enable Object Lock, and with it versioning.
    #[arg(long, short = 'l')]
    with_lock: bool,
    /// Enable versioning.
    #[arg(long)]
    with_versioning: bool,
}

/// Arguments of `mc ls`.
#[derive(Debug, Args)]
pub(super) struct LsArgs {
    /// ALIAS[/BUCKET[/PREFIX]]
    target: String,
    /// List recursively.
    #[arg(long, short)]
    recursive: bool,
}

#[derive(Debug, Subcommand)]
pub(super) enum VersionCommand {
    /// Enable versioning.
    Enable { target: String },
    /// Suspend versioning.
    Suspend { target: String },
    /// Show the state.
    Info { target: String },
}

/// Makes each bucket or folder, also if an earlier one fails.
pub(super) async fn mb(options: &Options, args: &MbArgs) -> anyhow::Result<()> {
    let mut failures = Vec::new();
    for word in &args.targets {
        match make(options, args, word).await {
            Ok(()) => options.report(
                json!({ "bucket": word }),
                &format!("Bucket created successfully `{word}`."),
            )?,
            Err(error) => failures.push(format!("Unable to make bucket `{word}`. {error:#}")),
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

async fn make(options: &Options, args: &MbArgs, word: &str) -> anyhow::Result<()> {
    let target = Target::in_bucket(options, word, &args.region)?;
    let Target { s3, bucket, key } = &target;

    // In us-east-1, S3 lets an owner create a bucket again. So the answer would not tell.
    let mut exists = s3.head_bucket(bucket).await.is_ok();
    if !exists {
        let mut headers = HeaderMap::new();
        if args.with_lock {
            headers.insert("x-amz-bucket-object-lock-enabled", HeaderValue::from_static("true"));
        }
        match s3.create_bucket_with_headers(bucket, Some(&args.region), headers).await {
            Err(error) if error.kind() == "BucketAlreadyOwnedByYou" => exists = true,
            outcome => outcome?,
        }
    }
    if exists && key.is_empty() && !args.ignore_existing {
        bail!("Your previous request to create the named bucket succeeded and you already own it.");
    }

    if args.with_versioning {
        set_versioning(&target, true).await?;
    }
    if !key.is_empty() {
        let folder = format!("{}/", key.trim_end_matches('/'));
        s3.request(Method::PUT, (bucket, &folder), &[], HeaderMap::new(), Payload::empty()).await?;
    }
    Ok(())
}

async fn set_versioning(target: &Target<'_>, is_enabled: bool) -> anyhow::Result<()> {
    let setting = SETTINGS.iter().find(|setting| setting.field == VERSIONING);
    let setting = setting.expect("versioning is a setting");
    setting.write(&target.s3, &BucketName::new(target.bucket)?, Some(&is_enabled.into())).await
}

/// Runs `mc version`.
pub(super) async fn version(options: &Options, command: &VersionCommand) -> anyhow::Result<()> {
    let (word, is_enabled) = match command {
        VersionCommand::Enable { target } => (target, Some(true)),
        VersionCommand::Suspend { target } => (target, Some(false)),
        VersionCommand::Info { target } => (target, None),
    };
    let target = Target::in_bucket(options, word, DEFAULT_REGION)?;
    ensure!(
        target.key.is_empty(),
        "Versioning applies to a whole bucket, and `{word}` is a folder"
    );
    if let Some(is_enabled) = is_enabled {
        set_versioning(&target, is_enabled).await?;
    }

    let (status, text) = match target.s3.bucket_versioning(target.bucket).await? {
        Versioning::Enabled => ("Enabled", "versioning is enabled"),
        Versioning::Suspended => ("Suspended", "versioning is suspended"),
        Versioning::Unversioned => ("", "is un-versioned"),
    };
    options
        .report(json!({"url": word, "versioning": {"status": status}}), &format!("{word} {text}"))
}

/// Lists buckets, or objects and folders. The names are relative to the folder that is listed.
pub(super) async fn ls(options: &Options, args: &LsArgs) -> anyhow::Result<()> {
    let show = |name: &str, time: &str, size: u64| {
        let kind = if name.ends_with('/') { "folder" } else { "file" };
        let shown_time = time.get(..19).unwrap_or("1970-01-01 00:00:00").replace('T', " ");
        options.report(
            json!({"type": kind, "key": name, "lastModified": time, "size": size}),
            &format!("[{shown_time} UTC] {size:>5}B {}", printable(name)),
        )
    };

    let target = Target::of(options, &args.target, DEFAULT_REGION)?;
    if target.bucket.is_empty() {
        ensure!(!args.recursive, "Specify a bucket to list with --recursive");
        let buckets = target.s3.list_buckets().await.context("Unable to list folder")?;
        return buckets
            .iter()
            .try_for_each(|it| show(&format!("{}/", it.name), &it.creation_date, 0));
    }

    let prefix = folder_of(&target).await?.unwrap_or_else(|| target.key.to_owned());
    let folder = &prefix[..prefix.rfind('/').map_or(0, |slash| slash + 1)];
    let delimiter = (!args.recursive).then(|| "/".to_owned());
    let request = ListRequest { prefix: prefix.clone(), delimiter, ..ListRequest::default() };
    let mut pages = target.s3.list_pages(target.bucket, request);
    while let Some(page) = pages.next().await.context("Unable to list folder")? {
        let objects = page.objects.iter().map(|it| (&it.key, &*it.last_modified, it.size_bytes));
        for (key, time, size) in objects.chain(page.common_prefixes.iter().map(|it| (it, "", 0))) {
            match key.strip_prefix(folder).unwrap_or(key) {
                "" => {}
                name => show(name, time, size)?,
            }
        }
    }
    Ok(())
}

/// Fails unless a bucket, an object or a folder exists.
pub(super) async fn stat(options: &Options, word: &str) -> anyhow::Result<()> {
    let target = Target::in_bucket(options, word, DEFAULT_REGION)?;
    let Target { s3, bucket, key } = &target;
    let find = async {
        if key.is_empty() {
            s3.head_bucket(bucket).await?;
            return anyhow::Ok((*bucket, "folder"));
        }
        match s3.head_object(bucket, key).await {
            Ok(_) if !key.ends_with('/') => Ok((*key, "file")),
            Err(error) if !error.is_not_found() => Err(error.into()),
            _ => folder_of(&target).await?.map(|_| (*key, "folder")).context("It does not exist"),
        }
    };

    let (name, kind) = find.await.with_context(|| format!("Unable to stat `{word}`"))?;
    let text = format!("Name      : {name}\nType      : {kind}");
    options.report(json!({"name": name, "type": kind}), &text)
}

/// Returns the target's key with a slash at its end, if there is such a folder.
async fn folder_of(target: &Target<'_>) -> anyhow::Result<Option<String>> {
    if target.key.is_empty() {
        return Ok(None);
    }
    let folder = format!("{}/", target.key.trim_end_matches('/'));
    let request = ListRequest { prefix: folder.clone(), max_keys: Some(1), ..Default::default() };
    let page = target.s3.list_pages(target.bucket, request).next().await?;
    Ok(page.is_some_and(|page| !page.objects.is_empty()).then_some(folder))
}
