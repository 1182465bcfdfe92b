//! Reads a bucket's setting from a file: JSON as we or the aws cli print it, or S3's XML.

use std::path::Path;

use anyhow::{Context, bail, ensure};
use http::{HeaderMap, HeaderValue};
use s3_client::MINIMUM_SIZE_HEADER;
use serde_json::{Map, Value};

use super::{POLICY, Setting, TAGS, VERSIONING};
use crate::input;

/// The names that the aws cli uses instead of those of S3's elements.
const AWS_NAMES: [(&str, &str); 17] = [
    ("AllowedHeaders", "AllowedHeader"),
    ("AllowedMethods", "AllowedMethod"),
    ("AllowedOrigins", "AllowedOrigin"),
    ("CORSRules", "CORSRule"),
    ("Events", "Event"),
    ("ExposeHeaders", "ExposeHeader"),
    ("FilterRules", "FilterRule"),
    ("LambdaFunctionArn", "CloudFunction"),
    ("LambdaFunctionConfigurations", "CloudFunctionConfiguration"),
    ("NoncurrentVersionTransitions", "NoncurrentVersionTransition"),
    ("QueueArn", "Queue"),
    ("QueueConfigurations", "QueueConfiguration"),
    ("Rules", "Rule"),
    ("Tags", "Tag"),
    ("TopicArn", "Topic"),
    ("TopicConfigurations", "TopicConfiguration"),
    ("Transitions", "Transition"),
];

/// The lists of the aws cli that S3 nests, each with the element of its items.
const NESTED_LISTS: [(&str, &str); 2] = [("RoutingRules", "RoutingRule"), ("TagSet", "Tag")];

/// The field in which the aws cli shows [`MINIMUM_SIZE_HEADER`].
const MINIMUM_SIZE_FIELD: &str = "TransitionDefaultMinimumObjectSize";

/// The contents of a file.
pub(crate) struct SettingFile {
    /// The setting. A policy and XML are text, and `null` means that it is not set.
    pub(crate) value: Value,
    /// The parts of the setting that S3 takes as headers.
    pub(crate) headers: HeaderMap,
}

/// Reads a file, or standard input for `-`.
pub(crate) fn read(file: &Path, setting: &Setting) -> anyhow::Result<SettingFile> {
    let text = input::read_file_or_input(file)?;
    parse(&text, setting).with_context(|| format!("read {}", file.display()))
}

fn parse(text: &str, setting: &Setting) -> anyhow::Result<SettingFile> {
    let (text, mut headers) = (text.trim(), HeaderMap::new());
    ensure!(!text.is_empty(), "it is empty");
    if text.starts_with('<') {
        return Ok(SettingFile { value: of_xml(text, setting)?, headers });
    }

    let document = crate::json::parse(text).context("it is not valid JSON")?;
    let Value::Object(mut fields) = document else { bail!("it is not a JSON object") };

    // Our own `--json` names the bucket, and has the value in the form that is needed.
    let own = (fields.contains_key("bucket") || fields.len() == 1).then_some(setting.field);
    if let Some(value) = own.and_then(|field| fields.remove(field)) {
        if !value.is_null() {
            reject_nulls(setting.field, &value)?;
        }
        return Ok(SettingFile { value, headers });
    }
    fields.iter().try_for_each(|(name, value)| reject_nulls(name, value))?;
    if setting.field == POLICY {
        let value = fields.remove("Policy").filter(|it| fields.is_empty() && it.is_string());
        return Ok(SettingFile { value: value.unwrap_or_else(|| text.into()), headers });
    }

    if let Some(size) = fields.remove(MINIMUM_SIZE_FIELD) {
        let size = size.as_str().and_then(|it| HeaderValue::from_str(it).ok());
        let size = size.with_context(|| format!("{MINIMUM_SIZE_FIELD} must be a string"))?;
        headers.insert(MINIMUM_SIZE_HEADER, size);
    }
    let content = match fields.get(setting.root) {
        Some(content) if fields.len() == 1 => content.clone(),
        _ => fields.into(),
    };
    let mut value = with_names_of_s3(setting.root, content)?;
    if [TAGS, VERSIONING].contains(&setting.field) {
        value = of_xml(&setting.xml_of(&toml::Value::try_from(value)?)?, setting)?;
    }
    Ok(SettingFile { value, headers })
}

/// Fails if a value contains `null`, which no document of S3 has.
fn reject_nulls(name: &str, value: &Value) -> anyhow::Result<()> {
    match value {
        Value::Null => bail!("{name} must not be null"),
        Value::Array(items) => items.iter().try_for_each(|item| reject_nulls(name, item)),
        Value::Object(all) => all.iter().try_for_each(|(name, value)| reject_nulls(name, value)),
        _ => Ok(()),
    }
}

fn of_xml(text: &str, setting: &Setting) -> anyhow::Result<Value> {
    match setting.field {
        // Their values are not documents.
        TAGS | VERSIONING => {
            let normalized = gateway::normalize_bucket_document(setting.root, text);
            let normalized = normalized.map_err(anyhow::Error::msg)?;
            let value = (!normalized.is_empty()).then(|| setting.value_of(&normalized));
            Ok(serde_json::to_value(value.transpose()?.flatten())?)
        }
        _ => Ok(text.into()),
    }
}

/// Translates the value of the field `parent`.
fn with_names_of_s3(parent: &str, value: Value) -> anyhow::Result<Value> {
    let fields = match value {
        Value::Array(items) => {
            let items = items.into_iter().map(|item| with_names_of_s3(parent, item));
            let items = items.collect::<anyhow::Result<Value>>()?;
            return Ok(match NESTED_LISTS.iter().find(|(list, _)| *list == parent) {
                Some((_, item)) => Map::from_iter([((*item).to_owned(), items)]).into(),
                None => items,
            });
        }
        Value::Object(fields) => fields,
        scalar => return Ok(scalar),
    };

    let mut translated = Map::new();
    for (name, value) in fields {
        let element = match AWS_NAMES.iter().find(|(of_aws, _)| *of_aws == name) {
            Some((_, element)) => element,
            None if (parent, name.as_str()) == ("Filter", "Key") => "S3Key",
            None => name.as_str(),
        };
        let earlier = translated.insert(element.to_owned(), with_names_of_s3(element, value)?);
        ensure!(earlier.is_none(), "the field {element} is repeated as {name}");
    }
    Ok(translated.into())
}
