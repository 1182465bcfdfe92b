//! Names the settings of a bucket that could hinder a rollback or undo it. Whoever damaged the
//! bucket may have left them, and a snapshot does not hold settings.

use anyhow::Context;
use s3_client::{Element, S3Client};
use serde_json::Value;

use crate::s3::selector::KeySelector;
use crate::setting::json_items;

/// Returns a sentence for each obstacle, and for each setting that cannot be read.
pub(super) async fn find(s3: &S3Client, selector: &KeySelector) -> Vec<String> {
    let bucket = &selector.bucket;
    let xml = async |name| match document(s3, bucket, name).await? {
        Some(text) => Element::parse(&text).context("it is not XML"),
        None => Ok(Element::default()),
    };

    let found = [
        ("policy", denials(s3, bucket).await),
        ("lifecycle rules", xml("lifecycle").await.map(|rules| expirations(&rules, selector))),
        ("default retention", xml("object-lock").await.map(|it| Vec::from_iter(retention(&it)))),
    ];
    let sentences = found.into_iter().flat_map(|(name, sentences)| {
        sentences.unwrap_or_else(|why| vec![format!("could not read the bucket's {name}: {why:#}")])
    });
    sentences.collect()
}

async fn document(s3: &S3Client, bucket: &str, name: &str) -> anyhow::Result<Option<String>> {
    match s3.get_document(bucket, None, name).await {
        Err(error) if error.is_not_found() => Ok(None),
        text => Ok(Some(text?)),
    }
}

/// Returns a sentence for each statement of the bucket policy that denies something.
pub(super) async fn denials(s3: &S3Client, bucket: &str) -> anyhow::Result<Vec<String>> {
    let Some(text) = document(s3, bucket, "policy").await? else { return Ok(Vec::new()) };
    let statements = json_items(serde_json::from_str::<Value>(&text)?["Statement"].clone());
    let denials = statements.iter().filter(|it| it["Effect"] == "Deny").map(|statement| {
        format!(
            "this Deny statement of the bucket policy may block the command: {statement}. See \
             \"ferrozone bucket policy s3://{bucket}\""
        )
    });
    Ok(denials.collect())
}

fn expirations(rules: &Element, selector: &KeySelector) -> Vec<String> {
    let applies = |rule: &&Element| {
        let paths: [&[_]; 3] = [&["Prefix"], &["Filter", "Prefix"], &["Filter", "And", "Prefix"]];
        let prefix = paths.iter().find_map(|path| text(rule, path)).unwrap_or_default();
        text(rule, &["Status"]) == Some("Enabled")
            && ["Days", "Date"].iter().any(|when| rule.find(&["Expiration", when]).is_some())
            && (prefix.starts_with(&selector.key) || selector.key.starts_with(prefix))
    };
    let sentences = rules.children.iter().filter(applies).map(|rule| {
        format!(
            "the lifecycle rule {:?} expires objects, and can delete the restored ones again. See \
             \"ferrozone bucket lifecycle s3://{}\"",
            text(rule, &["ID"]).unwrap_or_default(),
            selector.bucket
        )
    });
    sentences.collect()
}

fn retention(lock: &Element) -> Option<String> {
    let fields = lock.find(&["Rule", "DefaultRetention"])?.children.iter();
    let fields = Vec::from_iter(fields.map(|it| format!("{}: {}", it.name, it.text))).join(", ");
    Some(format!("the bucket's default retention ({fields}) will lock each restored object"))
}

fn text<'a>(element: &'a Element, path: &[&str]) -> Option<&'a str> {
    element.find(path).map(|found| &*found.text)
}
