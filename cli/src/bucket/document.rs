//! Reads a bucket's setting from a file: JSON as we or the aws cli print it, or S3's XML.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::{Context, ensure};
use serde_json::Value;

/// Maximum size of a file in bytes. No server takes a document that long.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// The names that the aws cli gives to lists, each with the element that S3 repeats.
const LISTS: [(&str, &str); 9] = [
    ("Rules", "Rule"),
    ("Tags", "Tag"),
    ("Transitions", "Transition"),
    ("NoncurrentVersionTransitions", "NoncurrentVersionTransition"),
    ("CORSRules", "CORSRule"),
    ("AllowedOrigins", "AllowedOrigin"),
    ("AllowedMethods", "AllowedMethod"),
    ("AllowedHeaders", "AllowedHeader"),
    ("ExposeHeaders", "ExposeHeader"),
];

/// Returns the document in a file. A policy and XML are returned as their text.
pub(super) fn read(file: &Path, is_policy: bool) -> anyhow::Result<Value> {
    let read = || {
        let source: Box<dyn Read> = match file == Path::new("-") {
            true => Box::new(std::io::stdin()),
            false => Box::new(File::open(file)?),
        };
        let mut text = String::new();
        source.take(FILE_BYTES_MAX + 1).read_to_string(&mut text)?;
        ensure!(text.len() as u64 <= FILE_BYTES_MAX, "it is too long");

        if is_policy || text.trim_start().starts_with('<') {
            return Ok(text.into());
        }
        let document: Value = serde_json::from_str(&text).context("it is neither JSON nor XML")?;
        ensure!(document.is_object(), "it is not a JSON object");
        Ok(with_names_of_s3(document))
    };
    read().with_context(|| format!("read {}", file.display()))
}

fn with_names_of_s3(value: Value) -> Value {
    match value {
        Value::Array(items) => items.into_iter().map(with_names_of_s3).collect(),
        Value::Object(fields) => {
            let rename = |(name, value): (String, Value)| {
                let element = LISTS.iter().find(|(list, _)| *list == name);
                (
                    element.map_or(name, |(_, element)| (*element).to_owned()),
                    with_names_of_s3(value),
                )
            };
            fields.into_iter().map(rename).collect()
        }
        scalar => scalar,
    }
}
