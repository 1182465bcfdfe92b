//! Compares a declared user, group, role, policy or provider with the existing one.
//!
//! Both are taken apart into properties, such as one attached policy or one tag. Each property
//! knows its line in a plan and the edits that add and remove it.

use std::collections::BTreeMap;

use admin_api::BucketGrant;
use wire::om::{Edit, Entity, EntityKind, KeyEdit};

use super::file::with_defaults;
use crate::setting::compact_json;

/// The trust policy of a role that has none yet, or no longer.
pub(super) const TRUSTS_NOBODY: &str =
    r#"{"Statement":{"Effect":"Deny","Principal":"*","Action":"sts:AssumeRole"}}"#;

struct Property {
    /// Describes it in a plan. Properties with the same line are equal.
    line: String,
    /// None for a key, which only an import can add.
    add: Option<Edit>,
    /// None for what an entity always has.
    remove: Option<Edit>,
}

/// Returns the entity as it shall be: as declared, and with each other property that it has now,
/// unless that `is_removed`. The function gets the property's kind and name.
pub(super) fn target(
    declared: &Entity,
    existing: Option<&Entity>,
    is_removed: impl Fn(&str, &str) -> bool,
) -> Entity {
    let mut target = declared.clone();
    let Some(mut kept) = existing.cloned() else { return with_defaults(target) };
    kept.tags.retain(|name, _| !is_removed("tag", &name.to_ascii_lowercase()));
    kept.inline_policies.retain(|name, _| !is_removed("inline policy", &name.to_ascii_lowercase()));
    kept.attached_policies.retain(|policy| !is_removed("policy", &policy.name));
    kept.groups.retain(|name| !is_removed("group", name));
    kept.access_keys.retain(|id| !is_removed("key", id));
    kept.client_ids.retain(|id| !is_removed("client id", id));

    if target.path.is_empty() {
        target.path = kept.path;
    }
    if target.description.is_empty() && !is_removed("description", "") {
        target.description = kept.description;
    }
    if target.max_session_s == 0 && !is_removed("max session", "") {
        target.max_session_s = kept.max_session_s;
    }
    if target.trust_policy.is_none() {
        let nobody = is_removed("trust policy", "").then(|| TRUSTS_NOBODY.to_owned().into());
        target.trust_policy = kept.trust_policy.map(|own| nobody.unwrap_or(own));
    }
    keep_entries(&mut target.tags, kept.tags);
    keep_entries(&mut target.inline_policies, kept.inline_policies);
    keep_items(&mut target.attached_policies, kept.attached_policies, |policy| &policy.name);
    keep_items(&mut target.groups, kept.groups, |name| name);
    keep_items(&mut target.access_keys, kept.access_keys, |id| id);
    keep_items(&mut target.client_ids, kept.client_ids, |id| id);
    with_defaults(target)
}

/// Returns a declaration of an existing entity that sets nothing.
pub(super) fn bare(existing: &Entity) -> Entity {
    let Entity { kind, account, name, url, versions, .. } = existing.clone();
    Entity { kind, account, name, url, versions, ..Entity::default() }
}

/// Returns the kinds and names of the properties that a declaration sets.
pub(super) fn declared_properties(
    declared: &Entity,
) -> impl Iterator<Item = (&'static str, String)> {
    let has_duration = declared.max_session_s > 0;
    properties(declared).into_keys().filter(move |(kind, _)| *kind != "max session" || has_duration)
}

/// Returns the lines of the keys and permissions that `target` has beyond its declaration.
pub(super) fn undeclared_access(declared: &Entity, target: &Entity) -> Vec<String> {
    let (own, mut all) = (properties(declared), properties(target));
    all.retain(|identity, _| {
        matches!(identity.0, "key" | "policy" | "inline policy" | "group")
            && !own.contains_key(identity)
    });
    all.into_values().map(|property| property.line).collect()
}

fn keep_entries<T>(target: &mut BTreeMap<String, T>, existing: BTreeMap<String, T>) {
    for (name, value) in existing {
        if !target.keys().any(|declared| declared.eq_ignore_ascii_case(&name)) {
            target.insert(name, value);
        }
    }
}

fn keep_items<T>(target: &mut Vec<T>, existing: Vec<T>, name: impl Fn(&T) -> &String) {
    for item in existing {
        if !target.iter().any(|declared| name(declared) == name(&item)) {
            target.push(item);
        }
    }
}

/// Returns the lines and the edits that turn `existing` into `target`, apart from new keys.
pub(crate) fn difference(target: &Entity, existing: Option<&Entity>) -> (Vec<String>, Vec<Edit>) {
    let (mut lines, mut edits) = (Vec::new(), Vec::new());
    if existing.is_none() {
        edits.push(Edit::Create { path: target.path.clone() });
        if target.kind == EntityKind::Provider {
            edits.push(Edit::SetUrl(target.url.clone()));
        }
    }
    let new = properties(target);
    let mut old = existing.map(properties).unwrap_or_default();

    // Removals come first, because OM checks its limits after each edit.
    for (_, gone) in old.iter().filter(|(identity, _)| !new.contains_key(*identity)) {
        lines.push(format!("- {}", gone.line));
        edits.extend(gone.remove.clone());
    }

    for (identity, Property { line, add, .. }) in new {
        let before = old.remove(&identity).map(|before| before.line);
        let Some(add) = add.filter(|_| before.as_ref() != Some(&line)) else { continue };
        lines.extend(before.map(|before| format!("- {before}")));
        lines.push(format!("+ {line}"));
        // A new entity gets its path when it is created.
        if existing.is_some() || !matches!(add, Edit::SetPath(_)) {
            edits.push(add);
        }
    }
    (lines, edits)
}

/// Returns the properties by what identifies them. A property replaces one with the same identity.
fn properties(entity: &Entity) -> BTreeMap<(&'static str, String), Property> {
    let mut all = BTreeMap::new();
    let mut put = |kind, name: &str, line, add, remove| {
        all.insert((kind, name.to_owned()), Property { line, add, remove });
    };

    if entity.path != "/" {
        let (add, remove) = (Edit::SetPath(entity.path.clone()), Edit::SetPath("/".to_owned()));
        put("path", "", format!("path {}", entity.path), Some(add), Some(remove));
    }
    if !entity.description.is_empty() {
        let line = format!("description {:?}", entity.description);
        let add = Edit::SetDescription(entity.description.clone());
        put("description", "", line, Some(add), Some(Edit::SetDescription(String::new())));
    }
    for (key, value) in &entity.tags {
        let add = Edit::Tag([(key.clone(), value.clone())].into());
        let (line, remove) = (format!("tag {key} = {value:?}"), Edit::Untag(vec![key.clone()]));
        put("tag", &key.to_ascii_lowercase(), line, Some(add), Some(remove));
    }

    for (name, document) in &entity.inline_policies {
        let line = match BucketGrant::of_policy(name, &document.text) {
            Some(grant) => format!("may {grant}"),
            None => format!("inline policy {name} = {}", compact_json(&document.text)),
        };
        let add = Edit::PutInlinePolicy { name: name.clone(), document: document.clone() };
        let remove = Edit::DeleteInlinePolicy(name.clone());
        put("inline policy", &name.to_ascii_lowercase(), line, Some(add), Some(remove));
    }
    for policy in &entity.attached_policies {
        let (add, remove) = (Edit::Attach(policy.clone()), Edit::Detach(policy.clone()));
        put("policy", &policy.name, format!("policy {}", policy.name), Some(add), Some(remove));
    }
    for group in &entity.groups {
        let (add, remove) = (Edit::JoinGroup(group.clone()), Edit::LeaveGroup(group.clone()));
        put("group", group, format!("group {group}"), Some(add), Some(remove));
    }
    for id in &entity.access_keys {
        let remove = Edit::Key(KeyEdit::Delete { access_key: id.clone() });
        put("key", id, format!("key {id}"), None, Some(remove));
    }

    if let Some(document) = &entity.trust_policy {
        let line = format!("trust policy = {}", compact_json(&document.text));
        put("trust policy", "", line, Some(Edit::SetTrustPolicy(document.clone())), None);
        let line = format!("sessions of at most {} s", entity.max_session_s);
        put("max session", "", line, Some(Edit::SetMaxSession(entity.max_session_s)), None);
    }
    if let Some(document) = entity.document() {
        let line = format!("document = {}", compact_json(&document.text));
        put("document", "", line, Some(Edit::SetDocument(document.clone())), None);
    }
    for id in &entity.client_ids {
        let (add, remove) = (Edit::AddClientId(id.clone()), Edit::RemoveClientId(id.clone()));
        put("client id", id, format!("client id {id}"), Some(add), Some(remove));
    }
    all
}
