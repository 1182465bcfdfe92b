//! `mc admin policy`.
//!
//! A policy is stored as it was written, in the dialect that gives it MinIO's meaning. MinIO's
//! built-in policies are no entities here. Each stands for some of ours, or for an inline policy.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::{Map, Value, json};
use wire::om::{Edit, Entity, EntityKind, EntitySelection, PolicyRef};

use super::{RootCall, checked_name, done, json_response, no_such};
use crate::body::request_body::{BodySource, read_to_end};
use crate::identity::form::invalid;
use crate::protocol::error::S3Error;
use crate::protocol::response::{HandlerResult, iso_date};

/// The beginning of the names under which built-in policies and their replacements are stored.
const PREFIX: &str = "minio-";
/// Maximum size of a new policy in bytes, as on MinIO.
const POLICY_BYTES_MAX: usize = 20 << 10;

/// One of MinIO's built-in policies.
struct CannedPolicy {
    name: &'static str,
    /// The actions that it allows on MinIO, with spaces between them.
    actions: &'static str,
    /// Our built-in policies that it stands for. Without any, it is an inline policy.
    built_in: &'static [&'static str],
}

const CANNED: &[CannedPolicy] = &[
    CannedPolicy {
        name: "consoleAdmin",
        actions: "admin:* s3:*",
        built_in: &["AdministratorAccess", "admin-full"],
    },
    CannedPolicy {
        name: "diagnostics",
        actions: "admin:ServerInfo",
        built_in: &["admin-monitoring"],
    },
    CannedPolicy { name: "readonly", actions: "s3:GetBucketLocation s3:GetObject", built_in: &[] },
    CannedPolicy { name: "readwrite", actions: "s3:*", built_in: &["AmazonS3FullAccess"] },
    CannedPolicy { name: "writeonly", actions: "s3:PutObject", built_in: &[] },
];

impl CannedPolicy {
    fn named(name: &str) -> Option<&'static Self> {
        CANNED.iter().find(|policy| policy.name == name)
    }

    /// Returns its document on MinIO, where a statement names only one service.
    fn document(&self) -> Value {
        let statement = |service: &str| {
            let actions =
                Vec::from_iter(self.actions.split(' ').filter(|it| it.starts_with(service)));
            (!actions.is_empty()).then(
                || json!({"Effect": "Allow", "Action": actions, "Resource": ["arn:aws:s3:::*"]}),
            )
        };
        let statements = Vec::from_iter(["admin:", "s3:"].into_iter().filter_map(statement));
        json!({"Version": "2012-10-17", "Statement": statements})
    }

    fn inline_name(&self) -> String {
        format!("{PREFIX}{}", self.name)
    }

    /// Returns the edits that grant its permissions.
    fn attachment(&self) -> Vec<Edit> {
        if self.built_in.is_empty() {
            let document = self.document().to_string().into();
            return vec![Edit::PutInlinePolicy { name: self.inline_name(), document }];
        }
        self.built_in.iter().map(|name| Edit::Attach(PolicyRef::named(name))).collect()
    }

    fn is_attached_to(&self, entity: &Entity) -> bool {
        match self.built_in {
            [] => entity.inline_policies.contains_key(&self.inline_name()),
            names => {
                names.iter().all(|name| entity.attached_policies.contains(&PolicyRef::named(name)))
            }
        }
    }
}

#[derive(Deserialize)]
struct Attachment {
    policies: Vec<String>,
    user: Option<String>,
    group: Option<String>,
}

fn is_ready_made(name: &str) -> bool {
    PolicyRef::named(name).is_built_in || CannedPolicy::named(name).is_some()
}

/// Returns the name under which a script's own policy is stored. MinIO lets it replace a built-in
/// one. Ours cannot be replaced, and must not be attached in its place.
fn stored_name(name: &str) -> Result<String, S3Error> {
    if shown_name(name) != name {
        let other = shown_name(name);
        return Err(invalid(format!("The name {name} is reserved for the policy {other}.")));
    }
    Ok(if is_ready_made(name) { format!("{PREFIX}{name}") } else { name.to_owned() })
}

/// The reverse of [`stored_name`].
fn shown_name(stored: &str) -> &str {
    stored.strip_prefix(PREFIX).filter(|name| is_ready_made(name)).unwrap_or(stored)
}

/// Returns the names by which `mc` knows the managed policies of a user or group, in order. Ours
/// that MinIO lacks keep their names.
pub(super) fn attached_names(entity: &Entity) -> Vec<String> {
    let canned = Vec::from_iter(CANNED.iter().filter(|policy| policy.is_attached_to(entity)));
    let mut names = BTreeSet::from_iter(canned.iter().map(|policy| policy.name));
    for PolicyRef { name, is_built_in, .. } in &entity.attached_policies {
        if !is_built_in {
            names.insert(shown_name(name));
        } else if !canned.iter().any(|policy| policy.built_in.contains(&name.as_str())) {
            names.insert(name);
        }
    }
    names.into_iter().map(str::to_owned).collect()
}

/// Returns the edits that remove a policy from the entity, whether it is attached or inline.
fn detachment(entity: &Entity, name: &str) -> Vec<Edit> {
    let canned = CannedPolicy::named(name);
    let is_meant = |policy: &&PolicyRef| match policy.is_built_in {
        true => {
            policy.name == name
                || canned.is_some_and(|it| it.built_in.contains(&policy.name.as_str()))
        }
        false => shown_name(&policy.name) == name,
    };
    let inline = canned.map(CannedPolicy::inline_name);
    let inline = inline.filter(|name| entity.inline_policies.contains_key(name));
    let attached = entity.attached_policies.iter().filter(is_meant).cloned().map(Edit::Detach);
    attached.chain(inline.map(Edit::DeleteInlinePolicy)).collect()
}

fn document_of(policy: &Entity) -> Value {
    policy.document().and_then(|it| serde_json::from_str(&it.text).ok()).unwrap_or_default()
}

/// Returns the document of a built-in policy of MinIO, or else of ours.
fn ready_made_document(name: &str) -> Option<Value> {
    let ours = || serde_json::from_str(&wire::om::built_in_policy(name)?.document()).ok();
    CannedPolicy::named(name).map(CannedPolicy::document).or_else(ours)
}

impl RootCall<'_> {
    /// Creates a managed policy, or replaces its document.
    pub(super) async fn create_policy(&self, body: BodySource) -> HandlerResult {
        let name = stored_name(self.name("name")?)?;
        let body = read_to_end(self.context, body, POLICY_BYTES_MAX).await?;
        let text = std::str::from_utf8(&body).map_err(|_| invalid("The policy is not UTF-8."))?;
        self.find(EntityKind::Policy, &name).await?;

        let edits = vec![Edit::CreateIfMissing, Edit::SetDocument(text.to_owned().into())];
        self.change(EntityKind::Policy, &name, edits).await?;
        if ["\"admin:", "\"kms:"].iter().any(|service| text.contains(service)) {
            tracing::warn!(
                policy = name,
                "stored a policy with MinIO's admin or kms actions, which allow nothing here"
            );
        }
        Ok(done())
    }

    /// Returns the document of a policy by the name that `mc` knows.
    async fn policy_document(&self, name: &str) -> Result<Value, S3Error> {
        match self.find(EntityKind::Policy, &stored_name(name)?).await? {
            Some(policy) => Ok(document_of(&policy)),
            None => ready_made_document(name).ok_or_else(|| no_such(EntityKind::Policy)),
        }
    }

    /// Returns one policy with the statements of all managed policies of a user and its groups.
    pub(super) async fn combined_policy(&self, user: &Entity) -> Result<Value, S3Error> {
        let mut names = BTreeSet::from_iter(attached_names(user));
        for group in &user.groups {
            names.extend(attached_names(&*self.existing(EntityKind::Group, group).await?));
        }

        let mut statements = Vec::new();
        for name in names {
            match self.policy_document(&name).await?.get_mut("Statement").map(Value::take) {
                Some(Value::Array(more)) => statements.extend(more),
                one => statements.extend(one),
            }
        }
        Ok(json!({"Version": "2012-10-17", "Statement": statements}))
    }

    pub(super) async fn get_policy(&self) -> HandlerResult {
        let name = self.name("name")?;
        let document = self.policy_document(name).await?;
        Ok(json_response(&match self.context.query.get("v") {
            Some("2") => json!({"PolicyName": name, "Policy": document}),
            _ => document,
        }))
    }

    pub(super) async fn list_policies(&self) -> HandlerResult {
        let mut policies = Map::from_iter(CANNED.iter().map(|it| (it.name.into(), it.document())));
        self.for_each(EntitySelection::All(EntityKind::Policy), |policy| {
            policies.insert(shown_name(&policy.name).to_owned(), document_of(&policy));
        })
        .await?;
        Ok(json_response(&policies.into()))
    }

    /// Deletes a policy that is attached to nobody. As on MinIO, it need not exist.
    pub(super) async fn remove_policy(&self) -> HandlerResult {
        let name = self.name("name")?;
        match self.find(EntityKind::Policy, &stored_name(name)?).await? {
            Some(policy) => self.change(policy.kind, &policy.name, vec![Edit::Purge]).await?,
            None if is_ready_made(name) => {
                return Err(invalid(format!("The built-in policy {name} cannot be deleted.")));
            }
            None => {}
        }
        Ok(done())
    }

    /// Returns the user or group that a body names, and the names of the policies.
    async fn read_attachment(
        &self,
        body: BodySource,
    ) -> Result<(Box<Entity>, Vec<String>), S3Error> {
        let Attachment { policies, user, group } = self.read_encrypted(body).await?;
        let (kind, name) = match (&user, &group) {
            (Some(user), None) => (EntityKind::User, checked_name("user", user)?),
            (None, Some(group)) => (EntityKind::Group, checked_name("group", group)?),
            _ => return Err(invalid("Specify either a user or a group.")),
        };
        Ok((self.existing(kind, name).await?, policies))
    }

    /// Returns the edits that attach a policy.
    async fn attachment(&self, name: &str) -> Result<Vec<Edit>, S3Error> {
        let own = stored_name(checked_name("policy", name)?)?;
        match (self.find(EntityKind::Policy, &own).await?, CannedPolicy::named(name)) {
            (Some(_), _) => Ok(vec![Edit::Attach(PolicyRef::named(&own))]),
            (None, Some(canned)) => Ok(canned.attachment()),
            (None, None) => Err(no_such(EntityKind::Policy)),
        }
    }

    /// Attaches policies to a user or group. Those that it has already stay.
    pub(super) async fn attach(&self, body: BodySource) -> HandlerResult {
        let (entity, policies) = self.read_attachment(body).await?;
        let mut edits = Vec::new();
        for policy in &policies {
            edits.extend(self.attachment(policy).await?);
        }
        self.change(entity.kind, &entity.name, edits).await?;
        self.association_response("policiesAttached", policies).await
    }

    /// Detaches policies from a user or group, which need not have them.
    pub(super) async fn detach(&self, body: BodySource) -> HandlerResult {
        let (entity, policies) = self.read_attachment(body).await?;
        let names = BTreeSet::from_iter(&policies);
        let edits = names.into_iter().flat_map(|name| detachment(&entity, name));
        self.change(entity.kind, &entity.name, distinct(edits)).await?;
        self.association_response("policiesDetached", policies).await
    }

    async fn association_response(&self, field: &str, policies: Vec<String>) -> HandlerResult {
        let summary = json!({field: policies, "updatedAt": iso_date(self.context.received_ms)});
        self.encrypted_response(&summary).await
    }

    /// Replaces all managed policies of a user or group, as `mc admin policy set` did until 2023.
    pub(super) async fn set_policies(&self) -> HandlerResult {
        let is_group = self.context.query.get("isGroup") == Some("true");
        let kind = if is_group { EntityKind::Group } else { EntityKind::User };
        let entity = self.existing(kind, self.name("userOrGroup")?).await?;

        let old = attached_names(&entity);
        let mut edits = distinct(old.iter().flat_map(|name| detachment(&entity, name)));
        let names = self.context.query.get("policyName").unwrap_or_default().split(',');
        for name in names.map(str::trim).filter(|name| !name.is_empty()) {
            edits.extend(self.attachment(name).await?);
        }
        self.change(kind, &entity.name, edits).await?;
        Ok(done())
    }

    /// Lists the policies of the users and groups that the query names, and the principals of the
    /// policies that it names. An empty query names all policies.
    pub(super) async fn list_attachments(&self) -> HandlerResult {
        let (users, groups) = (self.names("user")?, self.names("group")?);
        let policies = self.names("policy")?;

        let mut user_mappings = Vec::new();
        for name in &users {
            let Some(user) = self.find(EntityKind::User, name).await? else { continue };
            let of_groups = self.group_mappings(&user.groups).await?;
            let policies = attached_names(&user);
            if !policies.is_empty() || !of_groups.is_empty() {
                user_mappings.push(
                    json!({"user": name, "policies": policies, "memberOfMappings": of_groups}),
                );
            }
        }

        let mut principals: BTreeMap<String, Value> = BTreeMap::new();
        if !policies.is_empty() || (users.is_empty() && groups.is_empty()) {
            for (kind, field) in [(EntityKind::User, "users"), (EntityKind::Group, "groups")] {
                let add = |entity: Entity| {
                    let mut names = attached_names(&entity);
                    names.retain(|name| policies.is_empty() || policies.contains(&name.as_str()));
                    for name in names {
                        let mapping =
                            principals.entry(name).or_insert_with_key(|it| json!({"policy": it}));
                        match &mut mapping[field] {
                            Value::Array(names) => names.push(entity.name.clone().into()),
                            none => *none = json!([entity.name]),
                        }
                    }
                };
                self.for_each(EntitySelection::All(kind), add).await?;
            }
        }

        let group_mappings = self.group_mappings(&groups).await?;
        let listing = json!({
            "timestamp": iso_date(self.context.received_ms),
            "userMappings": user_mappings,
            "groupMappings": group_mappings,
            "policyMappings": Vec::from_iter(principals.into_values()),
        });
        self.encrypted_response(&listing).await
    }

    /// Returns the policies of those of the groups that have any.
    async fn group_mappings(&self, names: &[impl AsRef<str>]) -> Result<Vec<Value>, S3Error> {
        let mut mappings = Vec::new();
        for name in names {
            let Some(group) = self.find(EntityKind::Group, name.as_ref()).await? else { continue };
            let policies = attached_names(&group);
            if !policies.is_empty() {
                mappings.push(json!({"group": group.name, "policies": policies}));
            }
        }
        Ok(mappings)
    }
}

/// Returns each edit once. Two names can stand for the same attachment.
fn distinct(edits: impl Iterator<Item = Edit>) -> Vec<Edit> {
    edits.fold(Vec::new(), |mut kept, edit| {
        if !kept.contains(&edit) {
            kept.push(edit);
        }
        kept
    })
}
