//! Describes the arguments of an admin call for the audit trail.
//!
//! The description is made before the call is decoded, so it also covers fields that no endpoint
//! has, such as a misspelt `secret_key`. A text is therefore shown only if its field is known to
//! hold no secret. A test requires that every text field of the API is either shown or hidden on
//! purpose.

use http::Uri;
use serde_json::Value;

/// The fields whose texts are shown.
const SHOWN: &[&str] = &[
    "access_key",
    "account",
    "accounts",
    "action",
    "add_client_id",
    "address",
    "allow",
    "bucket",
    "buckets",
    "canonical_id",
    "change",
    "choice",
    "class",
    "conflicts",
    "delete_inline_policy",
    "description",
    "dialect",
    "domain",
    "edits",
    "email",
    "file",
    "form",
    "format",
    "former_arn",
    "from",
    "group",
    "id",
    "join_group",
    "key",
    "kind",
    "leave_group",
    "name",
    "nodes",
    "owner",
    "path",
    "policies",
    "prefix",
    "region",
    "remove_client_id",
    "rename",
    "replication",
    "set_description",
    "set_path",
    "set_thumbprints",
    "source",
    "tags",
    "untag",
    "user",
    "version_id",
    "volume",
    "without",
];
/// The fields of which only the host is shown. Any other part of a URL can hold a secret.
const URLS: &[&str] = &["set_url", "url"];
/// Maximum number of characters of one text, so that it cannot push the other fields out.
const TEXT_CHARS_MAX: usize = 256;
/// Maximum number of characters of the description.
const SUBJECT_CHARS_MAX: usize = 4096;

/// Returns the values of a call as `name=value` pairs. Nested names are joined by dots.
pub(super) fn subject_of(fields: &Value) -> String {
    let mut subject = String::new();
    describe("", "", fields, &mut subject);
    subject.trim_end().chars().take(SUBJECT_CHARS_MAX).collect()
}

/// Appends the pairs of `value`, which is the field `name` at `path` or an item of it.
fn describe(path: &str, name: &str, value: &Value, subject: &mut String) {
    if subject.len() > SUBJECT_CHARS_MAX * char::MAX_LEN_UTF8 {
        return;
    }

    let shown = match value {
        Value::Object(fields) => {
            let separator = if path.is_empty() { "" } else { "." };
            for (name, value) in fields {
                describe(&format!("{path}{separator}{}", word(name)), name, value, subject);
            }
            return;
        }
        Value::Array(items) => {
            return items.iter().for_each(|item| describe(path, name, item, subject));
        }
        Value::Null => return,
        Value::Bool(_) | Value::Number(_) => value.to_string(),
        Value::String(text) if SHOWN.contains(&name) => word(text),
        Value::String(text) if URLS.contains(&name) => {
            let url = text.parse::<Uri>().ok().filter(|url| url.scheme().is_some());
            url.and_then(|url| url.host().map(word)).unwrap_or_else(|| "***".to_owned())
        }
        Value::String(_) => "***".to_owned(),
    };
    subject.extend([path, "=", &shown, " "]);
}

/// Shortens a caller's text, and quotes it if it could be read as further pairs.
fn word(text: &str) -> String {
    let text: String = text.chars().take(TEXT_CHARS_MAX).collect();
    let is_plain = text.chars().all(|it| it.is_alphanumeric() || "-_.:/@+".contains(it));
    if is_plain { text } else { format!("{text:?}") }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::json;

    use super::*;
    use crate::server::operation::DOCUMENT;

    /// Secrets, and documents that are too long.
    const HIDDEN: &[&str] = &[
        "authorities",
        "authorization",
        "document",
        "headers",
        "policy",
        "secret",
        "secret_key",
        "text",
    ];

    #[test]
    fn values_are_shown_and_secrets_are_not() {
        let fields = json!({
            "name": "a user=root",
            "nodes": ["n1", "n2"],
            "quota": {"bytes": 7, "count": null},
            "secretkey": "hidden",
            "settings": {"url": "https://me:hidden@example.com/hidden?hidden"},
            "url": "hidden",
        });
        assert_eq!(
            subject_of(&fields),
            "name=\"a user=root\" nodes=n1 nodes=n2 quota.bytes=7 secretkey=*** \
             settings.url=example.com url=***"
        );
    }

    /// Collects the names of the text fields in a schema.
    fn texts<'a>(root: &'a Value, schema: &'a Value, name: &'a str, found: &mut BTreeSet<&'a str>) {
        if let Some(pointer) = schema["$ref"].as_str() {
            return texts(root, root.pointer(&pointer[1..]).unwrap(), name, found);
        }
        if schema["type"].to_string().contains("string") {
            found.insert(name);
        }
        for (name, field) in schema["properties"].as_object().into_iter().flatten() {
            texts(root, field, name, found);
        }
        let lists = ["oneOf", "anyOf", "allOf", "prefixItems"].map(|key| schema[key].as_array());
        for inner in lists.into_iter().flatten().flatten().chain(schema.get("items")) {
            texts(root, inner, name, found);
        }
    }

    #[test]
    fn every_text_of_a_call_is_shown_or_hidden_on_purpose() {
        let root: Value = serde_json::from_str(DOCUMENT).unwrap();
        let mut found = BTreeSet::new();
        let paths = root["paths"].as_object().unwrap().values();
        for (method, call) in paths.flat_map(|path| path.as_object().unwrap()) {
            if method == "get" {
                continue;
            }
            let body = &call["requestBody"]["content"]["application/json"]["schema"];
            texts(&root, body, "", &mut found);
            for parameter in call["parameters"].as_array().into_iter().flatten() {
                texts(&root, &parameter["schema"], parameter["name"].as_str().unwrap(), &mut found);
            }
        }
        assert_eq!(found, [SHOWN, URLS, HIDDEN].concat().into_iter().collect());
    }
}
