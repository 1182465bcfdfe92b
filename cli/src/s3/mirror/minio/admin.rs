//! Finds out whom MinIO's policies make an administrator.
//!
//! MinIO's actions `admin:` and `kms:` have no single counterparts here. But whoever has all of
//! `admin:*` can give themselves any right there, and so gains nothing by `admin-full` here.

use std::collections::BTreeSet;

use serde_json::Value;

/// The ready-made policy that administrators get.
pub(super) const ADMIN_POLICY: &str = "admin-full";
/// The tag of a user who has that policy from an import, and so loses it by a later one.
pub(super) const ADMIN_TAG: &str = "minio-admin";

/// What a policy says about the administration of MinIO.
#[derive(Debug, Default)]
pub(super) struct AdminRights {
    /// Whether it allows every admin action without a condition.
    pub(super) allows_all: bool,
    /// Whether it may deny one.
    pub(super) may_deny: bool,
    /// The admin actions that it names in statements that allow.
    pub(super) allowed: BTreeSet<String>,
}

/// Returns a policy without the admin actions that it allows, and what it says about these.
pub(super) fn split(policy: &Value) -> (Value, AdminRights) {
    let (mut policy, mut rights) = (policy.clone(), AdminRights::default());
    if let Some(statements) = policy.get_mut("Statement") {
        let mut list = items(statements.take());
        list.retain_mut(|statement| rights.take_from(statement));
        *statements = list.into();
    }
    (policy, rights)
}

fn items(value: Value) -> Vec<Value> {
    match value {
        Value::Array(items) => items,
        Value::Null => Vec::new(),
        one => vec![one],
    }
}

impl AdminRights {
    /// Notes the admin actions of a statement, and removes those that it allows. Returns whether
    /// anything is left of it.
    fn take_from(&mut self, statement: &mut Value) -> bool {
        let has = |name: &str| match &statement[name] {
            Value::Null => false,
            Value::Array(items) => !items.is_empty(),
            Value::Object(fields) => !fields.is_empty(),
            _ => true,
        };
        let actions = items(statement["Action"].clone());
        let begins =
            |action: &Value, start| action.as_str().is_some_and(|it| it.starts_with(start));
        if statement["Effect"] != "Allow" {
            self.may_deny |= has("NotAction") || !actions.iter().all(|it| begins(it, "s3:"));
            return true;
        }

        let (own, others): (Vec<_>, Vec<_>) =
            actions.into_iter().partition(|it| begins(it, "admin:") || begins(it, "kms:"));
        if own.is_empty() || has("NotAction") {
            return true;
        }
        self.allows_all |= own.iter().any(|it| it == "admin:*") && !has("Condition");
        self.allowed.extend(own.iter().filter_map(Value::as_str).map(str::to_owned));

        let is_left = !others.is_empty();
        statement["Action"] = others.into();
        is_left
    }
}
