//! `--iam`: imports the users, groups, policies and keys of a MinIO into the first account
//! (docs/design/minio.md#migration).
//!
//! ```text
//!   export (a zip, or MinIO's drives) --> users (what shall exist) --> this file (make it so)
//!                                           |
//!                                           +--> auth::minio (translate), admin (administrators)
//! ```
//!
//! Invariants:
//! * No key may do more than it could in MinIO.
//! * Only entities with the path `/minio/` change. Each run makes them equal to the export, but
//!   keeps the policies, groups and tags that the operator has given them here.

mod admin;
mod confirm;
mod export;
mod users;

use std::collections::BTreeMap;

use admin_api::{
    Client, CompareAccessKey, DeleteAccessKey, ImportAccessKey, KeyComparison, ListAccessKeys,
    SetAccessKey,
};
use anyhow::{Context, ensure};
pub(super) use auth::minio::bucket_policy;
use meta::IamLimits;
use wire::om::{AccessKeyInfo, Edit, Entity, EntityKind, PolicyRef};

use self::admin::{ADMIN_POLICY, ADMIN_TAG};
pub(super) use self::confirm::{UnconfirmedUsers, unconfirmed_users};
pub(super) use self::export::{IamExport, sorted};
use self::users::{ImportedKey, PATH, ROOT_KEY_MARKER, identity};
use super::options::{MirrorOptions, Property};
use super::report::MirrorReport;
use crate::iam::AccountEntities;
use crate::provision::entity::difference;

/// An import, and what the target had before it.
pub(super) struct IamImport<'a> {
    args: &'a MirrorOptions,
    api: &'a Client,
    report: &'a MirrorReport,
    entities: BTreeMap<(&'static str, String), Entity>,
    keys: BTreeMap<String, AccessKeyInfo>,
}

/// Returns whether the operator has had this server make a further key for a user.
fn is_made_here(key: &AccessKeyInfo) -> bool {
    key.access_key.starts_with("AKIA")
        && key.service_account.is_none()
        && key.user.as_ref() != Some(&key.access_key)
}

/// Returns whether this is the policy by which an import has made a user an administrator.
fn is_given_by_import(user: &Entity, policy: &PolicyRef) -> bool {
    policy.name == ADMIN_POLICY && user.tags.contains_key(ADMIN_TAG)
}

/// Returns whether the operator has given a user one of the ready-made policies for the admin API.
fn is_admin_by_hand(user: &Entity) -> bool {
    user.attached_policies.iter().any(|policy| {
        policy.is_built_in && policy.name.starts_with("admin-") && !is_given_by_import(user, policy)
    })
}

impl<'a> IamImport<'a> {
    pub(super) async fn new(
        args: &'a MirrorOptions,
        api: &'a Client,
        report: &'a MirrorReport,
    ) -> anyhow::Result<Self> {
        let mut entities = BTreeMap::new();
        for kind in [EntityKind::Policy, EntityKind::Group, EntityKind::User] {
            let all = AccountEntities { api, account: None }.all(kind).await?;
            entities.extend(all.into_iter().map(|entity| (identity(&entity), entity)));
        }

        let page = |after, max| ListAccessKeys { account: None, user: None, after, max };
        let keys = api.call_all(page).await?.into_iter().map(|key| (key.access_key.clone(), key));
        Ok(Self { args, api, report, entities, keys: keys.collect() })
    }

    /// Imports everything. `root` is the access key of MinIO's root user, if it is known.
    pub(super) async fn run(
        &self,
        export: &IamExport,
        root: Option<&str>,
        unconfirmed: &UnconfirmedUsers,
    ) -> anyhow::Result<()> {
        let of_others = self.entities.values().filter(|entity| entity.path != PATH);
        let limits = if self.args.is_drop_in { IamLimits::Minio } else { IamLimits::Aws };
        let plan = users::plan(export, root, unconfirmed, of_others, limits, wire::clock::now_ms());
        plan.dropped_rights.iter().try_for_each(|(what, why)| self.report.dropped(what, why))?;
        plan.differences.iter().try_for_each(|(what, reason)| self.report.left(what, reason))?;
        for (name, reason) in &plan.admin_differences {
            let user = self.entities.get(&(EntityKind::User.name(), name.to_ascii_lowercase()));
            if self.args.wants(Property::AdminActions) && !user.is_some_and(is_admin_by_hand) {
                let option =
                    if self.args.is_drop_in { "" } else { ", or add --ignore admin-actions" };
                self.report.dropped(&format!("user {name}"), format!("{reason}{option}"))?;
            }
        }
        plan.notes.into_iter().try_for_each(|note| self.report.note_once(note))?;

        // Keys that must stop working do so before any policy changes.
        let planned = plan.entities.iter().flat_map(|(_, keys)| keys).chain(&plan.root_keys);
        let planned: BTreeMap<_, _> = planned.map(|key| (&key.id, key.is_active)).collect();
        for (id, key) in self.keys.iter().filter(|(_, key)| key.is_active && self.is_imported(key))
        {
            let is_exported =
                export.users.contains_key(id) || export.service_accounts.contains_key(id);
            // A user's own key has the user's name.
            let of_user = key.user.as_ref().and_then(|name| planned.get(name));
            let wanted = match !is_exported && is_made_here(key) {
                true => of_user,
                false => planned.get(id),
            };
            match wanted {
                Some(true) => {}
                None if !is_exported && !self.args.delete => {
                    let reason = "it works here but is not in the export, and only --delete \
                                  disables it";
                    self.report.left(&format!("key {id}"), reason)?;
                }
                _ => {
                    self.disable(id).await?;
                    self.report.updated(format!("the access key {id} to disabled"))?;
                }
            }
        }

        // An error ends the import, because what follows may rely on a denial that is missing.
        for (entity, keys) in &plan.entities {
            let what = format!("{} {}", entity.kind.name(), entity.name);
            self.write(entity, &what).await.context(what)?;
            self.write_keys(Some(&entity.name), keys).await?;
        }
        self.write_keys(None, &plan.root_keys).await
    }

    /// Gives a user or the root these keys, and names those that it cannot have.
    async fn write_keys(&self, user: Option<&str>, keys: &[ImportedKey]) -> anyhow::Result<()> {
        for key in keys {
            if let Err(error) = self.write_key(user, key).await {
                self.report.left(&format!("key {}", key.id), error)?;
            }
        }
        Ok(())
    }

    /// Returns whether a key belongs to an imported user, or is an imported one of the root.
    fn is_imported(&self, key: &AccessKeyInfo) -> bool {
        let Some(name) = &key.user else {
            let account = key.service_account.as_ref();
            return account.is_some_and(|it| it.description.starts_with(ROOT_KEY_MARKER));
        };
        let user = self.entities.get(&(EntityKind::User.name(), name.to_ascii_lowercase()));
        user.is_some_and(|user| user.path == PATH)
    }

    /// Returns an entity as it shall be, with its keys and with what no import has given it.
    fn with_additions(&self, wanted: &Entity, existing: &Entity) -> Entity {
        let is_imported = |kind: EntityKind, name: &str| {
            let entity = self.entities.get(&(kind.name(), name.to_ascii_lowercase()));
            entity.is_some_and(|entity| entity.path == PATH)
        };
        let mut merged = Entity { access_keys: existing.access_keys.clone(), ..wanted.clone() };

        let policies = existing.attached_policies.iter().filter(|policy| {
            !is_imported(EntityKind::Policy, &policy.name) && !is_given_by_import(existing, policy)
        });
        for policy in policies {
            if policy.name == ADMIN_POLICY {
                merged.tags.remove(ADMIN_TAG);
            }
            merged.attached_policies.retain(|other| other.name != policy.name);
            merged.attached_policies.push(policy.clone());
        }
        let groups = existing.groups.iter().filter(|name| !is_imported(EntityKind::Group, name));
        merged.groups.extend(groups.cloned());

        merged.inline_policies.clone_from(&existing.inline_policies);
        let tags = existing.tags.iter().filter(|(name, _)| *name != ADMIN_TAG);
        merged.tags.extend(tags.map(|(name, value)| (name.clone(), value.clone())));
        merged
    }

    /// Creates or changes an entity with one call, apart from its keys.
    async fn write(&self, wanted: &Entity, what: &str) -> anyhow::Result<()> {
        let existing = self.entities.get(&identity(wanted));
        let merged = existing.map(|existing| self.with_additions(wanted, existing));
        let (_, mut edits) = difference(merged.as_ref().unwrap_or(wanted), existing);
        // `${aws:username}` has the case of the name.
        if existing.is_some_and(|it| it.kind == EntityKind::User && it.name != wanted.name) {
            edits.push(Edit::Rename(wanted.name.clone()));
        }
        if edits.is_empty() {
            return Ok(());
        }

        if !self.args.dry_run {
            let entities = AccountEntities { api: self.api, account: None };
            entities.edit(wanted.kind, &wanted.name, edits).await?;
        }
        self.report.updated(format!("the {what}"))
    }

    async fn write_key(&self, user: Option<&str>, key: &ImportedKey) -> anyhow::Result<()> {
        let existing = self.keys.get(&key.id);
        let Some(secret_key) = key.secret.clone() else {
            // An earlier run may have imported it while it was enabled. It is disabled by now.
            let is_present =
                existing.is_some_and(|it| self.is_imported(it) && it.user.as_deref() == user);
            ensure!(
                is_present || !self.args.wants(Property::DisabledKeys),
                "it was not imported, because MinIO cannot confirm the key of a disabled user. \
                 Add --ignore disabled-keys, or enable the user in MinIO and export again"
            );
            return Ok(());
        };
        let access_key = key.id.clone();
        if let Some(existing) = existing {
            ensure!(self.is_imported(existing), "it was not imported, because another user has it");
            // The secret of a disabled key cannot be compared.
            let compare =
                CompareAccessKey { access_key: access_key.clone(), secret_key: secret_key.clone() };
            let is_same = existing.user.as_deref() == user
                && existing.service_account == key.service_account
                && existing.expires_ms == key.expires_ms
                && (!key.is_active || self.api.call(compare).await? == KeyComparison::SameSecret);
            if is_same {
                return Ok(());
            }
        }

        if !self.args.dry_run {
            if existing.is_some() {
                self.api
                    .call(DeleteAccessKey { account: None, access_key: key.id.clone() })
                    .await?;
            }
            let (user, expires_ms) = (user.unwrap_or_default().to_owned(), key.expires_ms);
            let service_account = key.service_account.clone();
            let import = ImportAccessKey {
                is_replacement: false,
                account: None,
                user,
                access_key,
                secret_key,
                expires_ms,
                service_account,
                is_disabled: !key.is_active,
            };
            self.api.call(import).await.context("it was not imported")?;
        }
        self.report.updated(format!("the access key {}", key.id))
    }

    async fn disable(&self, id: &str) -> anyhow::Result<()> {
        if !self.args.dry_run {
            let access_key = id.to_owned();
            self.api.call(SetAccessKey { account: None, access_key, is_active: false }).await?;
        }
        Ok(())
    }
}
