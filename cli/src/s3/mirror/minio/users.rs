//! Decides which users, groups, policies and keys stand for those of a MinIO. It does no I/O.
//!
//! | in MinIO | here |
//! | --- | --- |
//! | policy, group | the same |
//! | user | a user, and a key with the user's name |
//! | service account | the same, with its own policy as it is |
//!
//! Invariant: a user is imported with all its policies and groups, or not at all. Any of them could
//! hold a denial.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, anyhow, bail, ensure};
use auth::Action;
use auth::minio::{Statement, Translation, identity_policy, translate};
use jiff::Timestamp;
use meta::IamLimits;
use serde_json::Value;
use wire::clock::UnixMs;
use wire::om::{
    Entity, EntityKind, PolicyDialect, PolicyDocument, PolicyMeaning, PolicyRef, PolicyVersion,
    SERVICE_ACCOUNT_POLICY_BYTES_MAX, Secret, built_in_policy,
};

use super::admin::{self, ADMIN_POLICY, ADMIN_TAG, AdminRights};
use super::confirm::{Unconfirmed, UnconfirmedUsers};
use super::export::{IamExport, PolicyMapping, ServiceAccount, sorted};

/// The path of all imported entities. An import changes no others.
pub(super) const PATH: &str = "/minio/";
/// How the description of an imported service account of the root begins. The root has no path.
pub(super) const ROOT_KEY_MARKER: &str = "From MinIO. ";
/// Maximum number of characters that are kept of a service account's name and description.
const LABEL_CHARS_MAX: usize = 60;
/// The policies that every MinIO has. They are imported only if somebody uses them.
const CANNED: [&str; 5] = ["consoleAdmin", "diagnostics", "readonly", "readwrite", "writeonly"];
/// Why the policies and keys of some identities are left out.
const EXTERNAL: &str = "it was not imported: it is from LDAP or OpenID Connect";
/// Maximum number of users that a note names.
const NAMES_MAX: usize = 20;

/// A key of an imported user.
pub(super) struct ImportedKey {
    pub(super) id: String,
    /// `None` if the exported secret cannot be trusted. Such a key is disabled, and never created.
    pub(super) secret: Option<Secret>,
    pub(super) is_active: bool,
    pub(super) expires_ms: Option<UnixMs>,
    pub(super) service_account: Option<wire::om::ServiceAccount>,
}

/// What the target shall have.
#[derive(Default)]
pub(super) struct ImportPlan {
    /// Policies, then groups, then users with their keys.
    pub(super) entities: Vec<(Entity, Vec<ImportedKey>)>,
    /// The service accounts of the root user.
    pub(super) root_keys: Vec<ImportedKey>,
    /// What is left out, and why.
    pub(super) differences: Vec<(String, String)>,
    /// What allows less, or serves only identities that cannot exist here, and why.
    pub(super) dropped_rights: Vec<(String, String)>,
    /// The users who lose some of MinIO's admin actions, and which.
    pub(super) admin_differences: Vec<(String, String)>,
    pub(super) notes: Vec<String>,
}

/// A policy of the export.
struct ImportedPolicy {
    statements: Vec<Statement>,
    /// `None` if no statement is left.
    reference: Option<PolicyRef>,
    admin: AdminRights,
}

/// What MinIO lets a user do.
struct UserRights<'a> {
    /// The position of the user in the plan.
    position: usize,
    /// The names of its own policies and those of its groups.
    policies: BTreeSet<&'a str>,
    is_active: bool,
}

struct ImportPlanner<'a> {
    export: &'a IamExport,
    unconfirmed: &'a UnconfirmedUsers,
    limits: IamLimits,
    plan: ImportPlan,
    /// The kinds and lower-case names that are in use.
    taken: BTreeSet<(&'static str, String)>,
    policies: BTreeMap<&'a str, ImportedPolicy>,
    groups: BTreeSet<&'a str>,
    users: BTreeMap<&'a str, UserRights<'a>>,
}

/// Returns the plan. `root` is the access key of MinIO's root user, which the export does not name.
/// `taken` has the entities of the target that no import has made.
pub(super) fn plan<'a>(
    export: &'a IamExport,
    root: Option<&str>,
    unconfirmed: &'a UnconfirmedUsers,
    taken: impl Iterator<Item = &'a Entity>,
    limits: IamLimits,
    now_ms: UnixMs,
) -> ImportPlan {
    let mut planner = ImportPlanner {
        export,
        unconfirmed,
        limits,
        plan: ImportPlan::default(),
        taken: taken.map(identity).collect(),
        policies: BTreeMap::new(),
        groups: BTreeSet::new(),
        users: BTreeMap::new(),
    };

    let mappings = export.user_policies.values().chain(export.group_policies.values());
    let used: BTreeSet<_> = mappings.flat_map(PolicyMapping::names).collect();
    for (name, document) in &export.policies {
        if used.contains(name.as_str()) || !CANNED.contains(&name.as_str()) {
            planner.attempt(format!("policy {name}"), |planner| planner.add_policy(name, document));
        }
    }

    let mut memberships: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (name, group) in &export.groups {
        planner.attempt(format!("group {name}"), |planner| planner.add_group(name));
        for member in group.members.iter().flatten() {
            memberships.entry(member).or_default().insert(name);
        }
    }
    for name in export.users.keys() {
        let groups = memberships.remove(name.as_str()).unwrap_or_default();
        planner.attempt(format!("user {name}"), |planner| planner.add_user(name, groups));
    }
    for (id, account) in &export.service_accounts {
        let what = format!("service account {id}");
        if is_external(account) {
            planner.plan.dropped_rights.push((what, EXTERNAL.to_owned()));
        } else {
            planner.attempt(what, |planner| planner.add_service_account(id, account, root, now_ms));
        }
    }

    planner.name_external_users();
    planner.record_stricter_rules();
    planner.plan
}

pub(super) fn identity(entity: &Entity) -> (&'static str, String) {
    (entity.kind.name(), entity.name.to_ascii_lowercase())
}

fn entity(kind: EntityKind, name: &str) -> Entity {
    Entity { kind, name: name.to_owned(), path: PATH.to_owned(), ..Entity::default() }
}

fn in_dialect(text: String, dialect: PolicyDialect) -> PolicyDocument {
    let meaning = PolicyMeaning { dialect, principals: Vec::new() };
    PolicyDocument { meaning, ..text.into() }
}

fn key(
    id: &str,
    secret: &Secret,
    is_active: bool,
    limits: IamLimits,
) -> anyhow::Result<ImportedKey> {
    meta::check_access_key(id, Some(secret), limits).map_err(|error| anyhow!(error))?;
    Ok(ImportedKey {
        id: id.to_owned(),
        secret: Some(secret.clone()),
        is_active,
        expires_ms: None,
        service_account: None,
    })
}

impl<'a> ImportPlanner<'a> {
    /// Adds something to the plan. `add` returns the ways in which it allows less than in MinIO.
    fn attempt(
        &mut self,
        what: String,
        add: impl FnOnce(&mut Self) -> anyhow::Result<BTreeSet<String>>,
    ) {
        match add(self) {
            Ok(losses) if losses.is_empty() => {}
            Ok(losses) => {
                let reason = format!("it allows less: {}", Vec::from_iter(losses).join("; "));
                self.plan.dropped_rights.push((what, reason));
            }
            Err(error) => {
                self.plan.differences.push((what, format!("it was not imported: {error:#}")))
            }
        }
    }

    fn add(&mut self, entity: Entity, keys: Vec<ImportedKey>) -> anyhow::Result<usize> {
        meta::check_entity(&entity, self.limits).map_err(|error| anyhow!(error))?;
        let Entity { kind, name, .. } = &entity;
        ensure!(self.taken.insert(identity(&entity)), "another {} is called {name}", kind.name());
        self.plan.entities.push((entity, keys));
        Ok(self.plan.entities.len() - 1)
    }

    fn add_policy(&mut self, name: &'a str, document: &Value) -> anyhow::Result<BTreeSet<String>> {
        let (document, admin) = admin::split(document);
        let Translation { statements, losses, .. } = translate(&document)?;
        let mut reference = None;
        if !statements.is_empty() {
            // Our ready-made policies with these names allow other things.
            let prefix = if built_in_policy(name).is_some() { "minio-" } else { "" };
            let mut policy = entity(EntityKind::Policy, &format!("{prefix}{name}"));

            // A policy stays as it is written if all of it is understood. A denial of one admin
            // action would deny all of ours, also those that the operator gives later.
            let text = sorted(document).to_string();
            let is_understood = losses.is_empty()
                && !admin.may_deny
                && text.len() <= self.limits.policy_bytes_max()
                && auth::Policy::parse_stored(&text, PolicyDialect::MinioOnly).is_ok();
            let document = match is_understood {
                true => in_dialect(text, PolicyDialect::MinioOnly),
                false => in_dialect(identity_policy(&statements, [])?, PolicyDialect::Minio),
            };
            policy.versions = vec![PolicyVersion { number: 0, created_ms: 0, document }];

            reference = Some(PolicyRef::named(&policy.name));
            self.add(policy, Vec::new())?;
        }
        self.policies.insert(name, ImportedPolicy { statements, reference, admin });
        Ok(losses)
    }

    /// Returns the policies of a mapping. MinIO ignores those that do not exist.
    fn mapped(&self, mapping: Option<&'a PolicyMapping>) -> BTreeSet<&'a str> {
        let names = mapping.into_iter().flat_map(PolicyMapping::names);
        names.filter(|name| self.export.policies.contains_key(*name)).collect()
    }

    fn imported(&self, names: &BTreeSet<&str>) -> anyhow::Result<Vec<&ImportedPolicy>> {
        let find = |name: &&str| {
            self.policies.get(*name).with_context(|| format!("it needs the policy {name}"))
        };
        names.iter().map(find).collect()
    }

    fn references(&self, mapping: Option<&'a PolicyMapping>) -> anyhow::Result<Vec<PolicyRef>> {
        let policies = self.imported(&self.mapped(mapping))?;
        Ok(policies.into_iter().filter_map(|policy| policy.reference.clone()).collect())
    }

    fn add_group(&mut self, name: &'a str) -> anyhow::Result<BTreeSet<String>> {
        let mut group = entity(EntityKind::Group, name);
        group.attached_policies = self.references(self.export.group_policies.get(name))?;
        self.add(group, Vec::new())?;
        self.groups.insert(name);
        Ok(BTreeSet::new())
    }

    fn add_user(
        &mut self,
        name: &'a str,
        groups: BTreeSet<&'a str>,
    ) -> anyhow::Result<BTreeSet<String>> {
        if let Some(Unconfirmed::Contradicted(reason)) = self.unconfirmed.get(name) {
            bail!(
                "{reason}. If the user has changed since the export, export again. Otherwise a \
                 service account may have replaced its key, so create the user again in MinIO"
            );
        }

        let export = self.export;
        let mut user = entity(EntityKind::User, name);
        user.attached_policies = self.references(export.user_policies.get(name))?;
        let mut policies = self.mapped(export.user_policies.get(name));
        let mut is_active = export.users[name].status.is_enabled();

        for group in groups {
            // MinIO refuses all requests of a disabled group's members.
            if !export.groups[group].status.is_enabled() {
                is_active = false;
                let note =
                    format!("the access keys of {name} are disabled, because its group {group} is");
                self.plan.notes.push(note);
                continue;
            }
            ensure!(self.groups.contains(group), "it needs the group {group}");
            user.groups.push(group.to_owned());
            policies.extend(self.mapped(export.group_policies.get(group)));
        }

        self.add_admin_rights(&mut user, &policies)?;
        let mut key = key(name, &export.users[name].secret_key, is_active, self.limits)?;
        if let Some(Unconfirmed::Disabled) = self.unconfirmed.get(name) {
            key.secret = None;
        }
        let position = self.add(user, vec![key])?;
        self.users.insert(name, UserRights { position, policies, is_active });
        Ok(BTreeSet::new())
    }

    /// Makes a user an administrator if these policies did, or else names the admin actions that it
    /// loses.
    fn add_admin_rights(
        &mut self,
        user: &mut Entity,
        policies: &BTreeSet<&str>,
    ) -> anyhow::Result<()> {
        let rights: Vec<_> = self.imported(policies)?.into_iter().map(|it| &it.admin).collect();
        let is_admin =
            rights.iter().any(|it| it.allows_all) && !rights.iter().any(|it| it.may_deny);
        let allowed: BTreeSet<_> = rights.iter().flat_map(|it| it.allowed.clone()).collect();

        if is_admin {
            user.attached_policies.push(PolicyRef::named(ADMIN_POLICY));
            user.tags.insert(ADMIN_TAG.to_owned(), "true".to_owned());
            self.plan.notes.push(format!(
                "{} is an administrator, as in MinIO, until {ADMIN_POLICY} is detached from it",
                user.name
            ));
        } else if !allowed.is_empty() {
            let reason = format!(
                "there is no equivalent of {}. Attach admin-monitoring or admin-full",
                Vec::from_iter(allowed).join(", ")
            );
            self.plan.admin_differences.push((user.name.clone(), reason));
        }
        Ok(())
    }

    fn add_service_account(
        &mut self,
        id: &str,
        account: &ServiceAccount,
        root: Option<&str>,
        now_ms: UnixMs,
    ) -> anyhow::Result<BTreeSet<String>> {
        let expires_ms = expiry(account)?;
        if expires_ms.is_some_and(|expires_ms| expires_ms <= now_ms) {
            self.plan.notes.push(format!("the service account {id} has expired"));
            return Ok(BTreeSet::new());
        }
        ensure!(!self.export.users.contains_key(id), "a user has the same access key");
        ensure!(
            !account.is_unverified,
            "its token cannot be verified. Set MINIO_ROOT_PASSWORD as it was for MinIO. If it is \
             set correctly, an earlier change of that password has revoked the account"
        );
        let policy = own_policy(account)?;
        let parent = self.parent_of(account, root)?;
        let is_active = account.status.is_enabled() && parent.is_none_or(|user| user.is_active);

        let mark = if parent.is_none() { ROOT_KEY_MARKER } else { "" };
        let description = format!("{mark}{}", label(account.description.as_deref()));
        let name = label(account.name.as_deref());
        let service_account = Some(wire::om::ServiceAccount { policy, name, description });
        let key = ImportedKey {
            expires_ms,
            service_account,
            ..key(id, &account.secret_key, is_active, self.limits)?
        };

        match parent.map(|user| user.position) {
            Some(position) => self.plan.entities[position].1.push(key),
            None => self.plan.root_keys.push(key),
        }
        Ok(BTreeSet::new())
    }

    /// Returns the parent of a service account, or `None` if that is the root user.
    fn parent_of(
        &self,
        account: &ServiceAccount,
        root: Option<&str>,
    ) -> anyhow::Result<Option<&UserRights<'a>>> {
        let name = account.parent.as_str();
        if self.export.users.contains_key(name) {
            let user = self.users.get(name).with_context(|| format!("it needs the user {name}"))?;
            return Ok(Some(user));
        }
        if root != Some(name) || self.export.service_accounts.contains_key(name) {
            bail!(
                "its parent {name} is not a user in the export. If that is MinIO's root user, use \
                 its keys for the source, or set MINIO_ROOT_USER for --from-minio"
            );
        }
        Ok(None)
    }

    fn name_external_users(&mut self) {
        let export = self.export;
        let users = export.user_policies.keys().filter(|name| !export.users.contains_key(*name));
        let users = users.chain(export.external_policies.keys()).map(|name| format!("user {name}"));
        let groups = export.group_policies.keys().filter(|name| !export.groups.contains_key(*name));
        for what in users.chain(groups.map(|name| format!("group {name}"))) {
            self.plan.dropped_rights.push((what, EXTERNAL.to_owned()));
        }
        for name in &export.unknown_entries {
            self.attempt(format!("entry {name}"), |_| bail!("its meaning is not known"));
        }
    }

    /// Names the users for whom S3's rules are stricter than MinIO's. No policy could make up for
    /// that without allowing more.
    fn record_stricter_rules(&mut self) {
        for (has, lacks, consequence) in [
            (
                &[Action::ListBucket, Action::GetBucketLocation][..],
                Action::ListAllMyBuckets,
                "cannot list the names of buckets, where MinIO showed them their own",
            ),
            (&[Action::PutObject][..], Action::PutObjectTagging, "cannot upload objects with tags"),
        ] {
            let names_action = |user: &UserRights<'_>, action| {
                let policies = user.policies.iter().filter_map(|name| self.policies.get(name));
                let mut statements = policies.flat_map(|policy| &policy.statements);
                statements.any(|it| !it.is_denial && it.actions.contains(&action))
            };
            let users = self.users.iter();
            let users = users.filter(|(_, user)| {
                has.iter().any(|action| names_action(user, *action)) && !names_action(user, lacks)
            });
            let mut names: Vec<_> = users.map(|(name, _)| *name).take(NAMES_MAX + 1).collect();
            if let Some(last) = names.get_mut(NAMES_MAX) {
                *last = "and others";
            }
            if !names.is_empty() {
                let (action, names) = (lacks.name(), names.join(", "));
                self.plan.notes.push(format!("users without {action} {consequence}: {names}"));
            }
        }
    }
}

/// Returns whether the parent of a service account signs in with LDAP or OpenID Connect.
fn is_external(account: &ServiceAccount) -> bool {
    let mut claims = account.claims.iter().flat_map(BTreeMap::keys);
    account.groups.as_ref().is_some_and(|groups| !groups.is_empty())
        || claims.any(|claim| matches!(claim.as_str(), "ldapUser" | "roleArn" | "sub"))
}

/// Returns when a service account expires. MinIO writes the year 1 or 1970 for "never".
fn expiry(account: &ServiceAccount) -> anyhow::Result<Option<UnixMs>> {
    let Some(text) = &account.expiration else { return Ok(None) };
    let time: Timestamp = text.parse().context("its expiration is not understood")?;
    Ok(u64::try_from(time.as_millisecond()).ok().filter(|ms| *ms > 0))
}

/// Returns as much of a text for people as a service account can have.
fn label(text: Option<&str>) -> String {
    text.unwrap_or_default().chars().filter(|it| !it.is_control()).take(LABEL_CHARS_MAX).collect()
}

/// Returns the policy that limits a service account, if it has one.
fn own_policy(account: &ServiceAccount) -> anyhow::Result<Option<String>> {
    let policy = &account.session_policy;
    let claim = |name: &str| account.claims.as_ref().and_then(|claims| claims.get(name));
    if policy.is_null() {
        let is_inherited = claim("sa-policy").is_some_and(|kind| kind == "inherited-policy");
        ensure!(is_inherited, "the export lacks its policy");
        return Ok(None);
    }

    // MinIO takes a policy without a version and statements for none.
    let is_blank = |field: &Value| field.is_null() || field == "";
    if policy.as_object().is_some_and(|fields| fields.values().all(is_blank)) {
        return Ok(None);
    }

    let text = sorted(policy.clone()).to_string();
    ensure!(text.len() <= SERVICE_ACCOUNT_POLICY_BYTES_MAX, "its policy is too large");
    auth::Policy::parse_stored(&text, PolicyDialect::MinioOnly)
        .map_err(|error| anyhow!("its policy is not understood: {}", error.with_details()))?;
    Ok(Some(text))
}
