//! Writes what a server has as a provisioning file. Keys have no secrets, which nobody can read.

use admin_api::BucketGrant;
use jiff::Timestamp;
use node::config::Size;
use toml::{Table, Value};
use wire::om::{Entity, EntityKind, PolicyDocument, SESSION_DEFAULT_S, TargetSettings};

use super::file::{ACCOUNT_VARIABLE, BucketSettings, SECTIONS};
use super::store::{Inventory, Store};
use crate::setting::{POLICY, SETTINGS};

const HEADER: &str = "\
# Written by `ferrozone provision export`. To create a key on another server, add its
# secret_file or secret_env.
";

/// Returns the file.
pub(super) async fn export(store: &Store<'_>) -> anyhow::Result<String> {
    let inventory = store.inventory().await?;
    let mut text = HEADER.to_owned();

    for account in &inventory.accounts {
        let has_twin =
            inventory.accounts.iter().any(|it| it.name == account.name && it.id != account.id);
        let mut lines = Vec::new();
        if !has_twin && account.id != store.account.id {
            lines.push(format!("canonical_id = {}", Value::from(account.canonical_id.0.as_str())));
            lines.extend(account.email.as_deref().map(|it| format!("email = {}", Value::from(it))));
        }
        lines.extend(quota_line(account.quota.bytes, "buckets", account.quota.buckets));
        if !lines.is_empty() {
            text += &heading("accounts", if has_twin { &account.id } else { &account.name });
            text.extend(lines.into_iter().map(|line| line + "\n"));
        }
    }

    for target in &inventory.targets {
        text += &heading("targets", &target.name);
        text += &target_lines(&target.settings, &store.account.id);
        if target.has_authorization {
            text += "# For another server, add its bearer_token_file or basic_auth_file.\n";
        }
    }

    for bucket in inventory.buckets.values().filter(|bucket| store.manages(bucket)) {
        text += &heading("buckets", bucket.name.as_str());
        if let Some(line) = quota_line(bucket.quota.bytes, "objects", bucket.quota.count) {
            text += &format!("{line}\n");
        }
        if bucket.is_blocked {
            text += "# The bucket is blocked, so its settings could not be read.\n";
            continue;
        }

        let BucketSettings { mut values, unreadable, .. } = store.settings(bucket).await?;
        if !unreadable.is_empty() {
            text += &format!("# The bucket's policy forbids reading: {}.\n", unreadable.join(", "));
        }
        if let Some(Value::String(policy)) = values.get_mut(POLICY) {
            *policy = portable(policy, &store.account.id);
        }
        for setting in &SETTINGS {
            text.extend(values.get(setting.field).map(|it| format!("{} = {it}\n", setting.field)));
        }
    }

    for (kind, section) in SECTIONS {
        for entity in inventory.entities.iter().filter(|entity| entity.kind == kind) {
            let is_provider = kind == EntityKind::Provider;
            text += &heading(section, if is_provider { &entity.url } else { &entity.name });
            for loss in inventory.losses.get(&entity.id).into_iter().flatten() {
                text += &format!(
                    "# Its policy is translated from MinIO's, and {}.\n",
                    loss.escape_debug()
                );
            }
            for (field, value) in entity_fields(entity, &inventory)? {
                text += &format!("{field} = {value}\n");
            }
        }
    }
    Ok(text)
}

/// Returns the fields of a target. `first_account` is the default of its accounts.
fn target_lines(settings: &TargetSettings, first_account: &str) -> String {
    let buckets: Vec<_> = settings.buckets.iter().map(ToString::to_string).collect();
    let fields: [(_, Option<Value>); 7] = [
        ("url", Some(settings.url.clone().into())),
        ("user", settings.user.clone().map(Into::into)),
        ("format", settings.format.and_then(|format| Value::try_from(format).ok())),
        ("region", settings.region.clone().map(Into::into)),
        ("bandwidth", settings.bandwidth.map(|bytes| (bytes as i64).into())),
        (
            "accounts",
            (settings.accounts != [first_account]).then(|| settings.accounts.clone().into()),
        ),
        ("buckets", (!buckets.is_empty()).then(|| buckets.into())),
    ];
    let lines =
        fields.into_iter().filter_map(|(field, value)| Some(format!("{field} = {}\n", value?)));
    let ca = settings
        .authorities
        .as_ref()
        .map(|_| "# It has custom CA certificates: add ca = \"PATH\".\n".to_owned());
    let path = settings.has_hidden_path().then(|| {
        "# Its path may hold a token. For another server, replace *** by the path.\n".to_owned()
    });
    lines.chain(ca).chain(path).collect()
}

fn heading(section: &str, name: &str) -> String {
    let is_bare = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    match is_bare && !name.is_empty() {
        true => format!("\n[{section}.{name}]\n"),
        // JSON's strings are also TOML's.
        false => format!("\n[{section}.{}]\n", serde_json::Value::from(name)),
    }
}

/// Returns the line of a quota, or None if it limits nothing. `counted` says what `count` counts.
pub(super) fn quota_line(bytes: Option<u64>, counted: &str, count: Option<u64>) -> Option<String> {
    let exact = |bytes: u64| {
        let rounded = String::from(Size(bytes));
        if rounded.parse() == Ok(Size(bytes)) { format!("{rounded:?}") } else { bytes.to_string() }
    };
    let bytes = bytes.map(|bytes| format!("bytes = {}", exact(bytes)));
    let count = count.map(|count| format!("{counted} = {count}"));
    let parts: Vec<_> = bytes.into_iter().chain(count).collect();
    (!parts.is_empty()).then(|| format!("quota = {{ {} }}", parts.join(", ")))
}

/// Replaces the account's id in the ARNs of a policy, so that the file fits other servers too.
fn portable(policy: &str, account: &str) -> String {
    policy.replace(&format!("::{account}:"), &format!("::{ACCOUNT_VARIABLE}:"))
}

/// Returns the fields of an entity that differ from the defaults.
fn entity_fields(
    entity: &Entity,
    inventory: &Inventory,
) -> anyhow::Result<Vec<(&'static str, Value)>> {
    let policy = |document: &PolicyDocument| Value::from(portable(&document.text, &entity.account));

    let (mut grants, mut inline) = (Vec::new(), Table::new());
    for (name, document) in &entity.inline_policies {
        match BucketGrant::of_policy(name, &document.text) {
            Some(grant) => {
                let mut table = Table::try_from(grant)?;
                table.retain(|_, value| value.as_str() != Some(""));
                grants.push(table);
            }
            None => drop(inline.insert(name.clone(), policy(document))),
        }
    }

    let mut keys = Vec::new();
    for id in &entity.access_keys {
        let mut key = Table::from_iter([("access_key".to_owned(), id.as_str().into())]);
        if let Some(ms) = inventory.keys.get(id).and_then(|(_, key)| key.expires_ms) {
            let time = Timestamp::from_millisecond(ms.try_into()?)?;
            key.insert("expires".to_owned(), time.to_string().into());
        }
        keys.push(key);
    }

    let attached: Vec<_> = entity.attached_policies.iter().map(|it| it.name.clone()).collect();
    let has_own_duration = ![0, SESSION_DEFAULT_S].contains(&entity.max_session_s);
    let fields = [
        ("description", Some(entity.description.clone().into())),
        ("path", (entity.path != "/").then(|| entity.path.clone().into())),
        ("tags", Some(entity.tags.clone().into())),
        ("document", entity.document().map(policy)),
        ("client_ids", Some(entity.client_ids.clone().into())),
        ("trust_policy", entity.trust_policy.as_ref().map(policy)),
        ("max_session", has_own_duration.then(|| format!("{}s", entity.max_session_s).into())),
        ("groups", Some(entity.groups.clone().into())),
        ("policies", Some(attached.into())),
        ("grants", Some(grants.into())),
        ("inline_policies", Some(inline.into())),
        ("keys", Some(keys.into())),
    ];
    let is_set = |value: &Value| match value {
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Table(table) => !table.is_empty(),
        _ => true,
    };
    Ok(fields
        .into_iter()
        .filter_map(|(field, value)| Some((field, value.filter(is_set)?)))
        .collect())
}
