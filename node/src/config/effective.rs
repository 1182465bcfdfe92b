//! Lists the configuration that a node runs with, for administrators.
//!
//! Invariant: no secret is included. A key that holds one must end with `token`, `secret` or
//! `password`.

use serde_json::Value;
use wire::monitoring::diagnostics::Setting;

use super::keys::KEYS;
use super::sections::Config;

const HIDDEN: &str = "***";

impl Config {
    /// Returns each documented key with its value.
    pub(crate) fn settings(&self) -> Vec<Setting> {
        let [own, defaults] =
            [self, &Self::default()].map(|it| serde_json::to_value(it).unwrap_or_default());
        let setting = |key: &&str| {
            let value = value_at(&own, key);
            Setting {
                key: (*key).to_owned(),
                is_default: value == value_at(&defaults, key),
                value: (!value.is_null()).then(|| without_secrets(key, value).to_string()),
            }
        };
        KEYS.iter().map(setting).collect()
    }
}

/// Returns the value at a dotted path. A list of tables gives the list of their values.
fn value_at(root: &Value, path: &str) -> Value {
    path.split('.').fold(root.clone(), |value, name| match value {
        Value::Array(tables) => tables.iter().map(|table| table[name].clone()).collect(),
        table => table[name].clone(),
    })
}

fn without_secrets(key: &str, value: Value) -> Value {
    match value {
        _ if ["token", "secret", "password"].iter().any(|end| key.ends_with(end)) => HIDDEN.into(),
        Value::Array(items) => items.into_iter().map(|item| without_secrets(key, item)).collect(),
        // A URL can contain a password.
        Value::String(text) => match text.split_once("://").zip(text.rsplit_once('@')) {
            Some(((scheme, _), (_, host))) => format!("{scheme}://{HIDDEN}@{host}").into(),
            None => text.into(),
        },
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Secret;

    #[test]
    fn changed_values_are_marked_and_secrets_are_hidden() {
        let mut config = Config::default();
        config.s3.region = "mars".to_owned();
        config.admin.metrics_token = Some(Secret("hunter2".to_owned()));
        config.vault.address = Some("https://ann:hunter2@vault:8200".to_owned());

        let changed = config.settings().into_iter().filter(|it| !it.is_default);
        assert_eq!(
            Vec::from_iter(changed.map(|it| format!("{} = {}", it.key, it.value.unwrap()))),
            [
                r#"s3.region = "mars""#,
                r#"vault.address = "https://***@vault:8200""#,
                r#"admin.metrics_token = "***""#,
            ]
        );
    }
}
