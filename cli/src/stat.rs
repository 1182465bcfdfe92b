//! `ferrozone stat`: shows all that the server says about an object or a bucket.

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::Context;
use clap::Args;
use s3_client::{S3Client, VersionEntry};
use serde_json::{Map, Value};

use crate::address::S3Address;
use crate::connection::ConnectionArgs;
use crate::output::{not_found, print_result, usage};
use crate::show::{fields, size};

const EXAMPLES: &str = "\
Examples:
  ferrozone stat s3://photos/cat.jpg                   # exit code 4 if there is no such object
  ferrozone stat s3://photos/cat.jpg --version-id ID
  ferrozone stat s3://photos                           # size, quota and all settings";

/// The headers that are shown, each with its name in the result.
const HEADERS: [(&str, &str); 15] = [
    ("etag", "etag"),
    ("x-amz-version-id", "version_id"),
    ("content-type", "content_type"),
    ("content-encoding", "content_encoding"),
    ("content-disposition", "content_disposition"),
    ("content-language", "content_language"),
    ("cache-control", "cache_control"),
    ("x-amz-storage-class", "storage_class"),
    ("x-amz-server-side-encryption", "encryption"),
    ("x-amz-server-side-encryption-aws-kms-key-id", "encryption_key"),
    ("x-amz-object-lock-mode", "retention"),
    ("x-amz-object-lock-retain-until-date", "retain_until"),
    ("x-amz-object-lock-legal-hold", "legal_hold"),
    ("x-amz-expiration", "expiration"),
    ("x-amz-website-redirect-location", "redirect"),
];

/// Arguments of `ferrozone stat`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct StatArgs {
    /// s3://BUCKET/KEY or s3://BUCKET
    place: S3Address,
    /// A version of the object [default: the current one].
    #[arg(long, value_name = "ID", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    version_id: Option<String>,
    #[command(flatten)]
    server: ConnectionArgs,
}

/// Shows an object or a bucket.
pub(crate) async fn run(args: StatArgs) -> anyhow::Result<ExitCode> {
    let StatArgs { place, version_id, server } = args;
    match (place.key.is_empty(), version_id) {
        (true, Some(_)) => return Err(usage("only an object has a --version-id")),
        (true, None) => crate::bucket::show_all(&server, &place).await?,
        (false, version_id) => show_object(&server, &place, version_id).await?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn show_object(
    server: &ConnectionArgs,
    object: &S3Address,
    version_id: Option<String>,
) -> anyhow::Result<()> {
    let client = server.s3_client()?;
    let version_id = version_id.unwrap_or_default();
    let version = VersionEntry { key: object.key.clone(), version_id, ..VersionEntry::default() };
    let head = match client.head_version(&object.bucket, &version).await {
        Err(error) if error.is_not_found() => {
            return Err(not_found(format!("{object} does not exist")));
        }
        head => head.with_context(|| format!("look at {object}"))?,
    };
    let header = |name: &str| head.headers.get(name).map(text_of);

    // Each property gets a line for people and a field for programs.
    let length = head.length().unwrap_or(0);
    let mut lines = vec![("object".to_owned(), object.to_string()), ("size".into(), size(length))];
    let mut result = Map::from_iter([
        ("bucket".to_owned(), Value::from(object.bucket.as_str())),
        ("key".to_owned(), object.key.as_str().into()),
        ("size_bytes".to_owned(), length.into()),
    ]);

    let modified = header("last-modified").and_then(|time| jiff::fmt::rfc2822::parse(&time).ok());
    let modified = ("last_modified", modified.map(|time| format!("{:.3}", time.timestamp())));
    for (name, value) in [modified].into_iter().chain(HEADERS.map(|(of, name)| (name, header(of))))
    {
        if let Some(value) = value {
            lines.push((name.replace('_', " "), value.clone()));
            result.insert(name.to_owned(), value.into());
        }
    }

    let metadata = head.headers.iter().filter_map(|(name, value)| {
        Some((name.as_str().strip_prefix("x-amz-meta-")?.to_owned(), text_of(value)))
    });
    let tags = match header("x-amz-tagging-count") {
        Some(_) => tags(&client, object, &version).await?,
        None => BTreeMap::new(),
    };
    for (name, pairs) in [("metadata", metadata.collect()), ("tags", tags)] {
        lines.extend(pairs.iter().map(|(key, value)| (name.to_owned(), format!("{key}={value}"))));
        result.insert(name.to_owned(), Value::from_iter(pairs));
    }

    let lines: Vec<_> = lines.iter().map(|(name, value)| (name.as_str(), value.clone())).collect();
    print_result(server.json, &result, &fields(&lines))
}

fn text_of(value: &http::HeaderValue) -> String {
    String::from_utf8_lossy(value.as_bytes()).into_owned()
}

async fn tags(
    client: &S3Client,
    object: &S3Address,
    version: &VersionEntry,
) -> anyhow::Result<BTreeMap<String, String>> {
    let tags = client.version_tags(&object.bucket, version).await;
    Ok(tags.with_context(|| format!("read the tags of {object}"))?.into_iter().collect())
}
