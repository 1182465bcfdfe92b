//! Applies changes to IAM entities: users, IAM groups, roles, managed policies and identity
//! providers.
//!
//! Invariants:
//! * An IAM group with members or a policy with attachments cannot be deleted, so no reference
//!   dangles.
//! * A change writes a bounded number of rows. Changing an IAM group or policy does not rewrite the
//!   entities that use it.
//!
//! Changes that could grant access to the cluster's admin API are also checked by `admin`.

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use store::{Rows, StoreError};
use wire::limits::COMMAND_ROWS_MAX;
use wire::om::{
    ATTACHMENTS_MAX, ChangeEntities, Edit, Entity, EntityChange, EntityCounts, EntityKind,
    IamErrorKind, KEYS_PER_USER_MAX, POLICY_VERSIONS_MAX, PolicyDocument, PolicyRef, PolicyVersion,
    Rejection, SESSION_DEFAULT_S, UserId, account_id, id_of_bytes,
};

use super::admin::{self, AdminActions, only_for_root};
use super::rows::{self, EntityRow, entity_key, iam_error, id_key, link_key, no_such};
use super::rules::{self, at_most, invalid};
use super::{account, keys, names, principal};
use crate::iam_limits::IamLimits;
use crate::state::apply::Apply;
use crate::state::buckets::metadata_usage::{self, Purpose, Resource};
use crate::state::credentials::access;
use crate::state::credentials::schema::{ACCESS, AccountRow, IdRow};
use crate::state::encoding::encode;
use crate::state::{StateError, Txn};

/// Maximum number of rows that one edit writes, together with those that finish its change.
const EDIT_ROWS_MAX: usize = 80;
/// Maximum number of entities that get admin actions through the change of a group or policy, if
/// apply must check them.
const PROMOTED_MAX: usize = 200;
/// Maximum size in bytes of the rows of an access key.
const KEY_BYTES: usize = 640;
/// Size in bytes of the row of a link.
const LINK_BYTES: usize = 64;

/// Changes users, groups, roles, managed policies or providers. New secrets are already encrypted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EditEntities {
    pub(crate) request: ChangeEntities,
    /// Seed from which the ids of new entities are derived.
    #[serde(with = "serde_bytes")]
    pub(crate) seed: [u8; 16],
    /// Leaders always set it. Without it, apply checks the admin actions itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) review: Option<EditReview>,
}

/// The result of the leader's check of an [`EditEntities`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct EditReview {
    /// The access version at which the changes broke no rule about admin actions.
    pub(crate) access_version: u64,
    /// Whether everything that the changes add may revoke access.
    pub(crate) is_revocation: bool,
    /// The limits of the account from this change on.
    #[serde(default, skip_serializing_if = "IamLimits::is_aws")]
    pub(crate) limits: IamLimits,
}

impl Apply for EditEntities {
    type Output = Option<Box<Entity>>;

    fn apply(self, txn: &mut Txn) -> Result<Self::Output, StateError> {
        let ChangeEntities { account, changes, judged, is_privileged, authority, .. } =
            self.request;
        access::check(txn, txn.current, &authority.access_key, authority.access_version)?;
        account::existing(txn, &account)?;
        let number = account_id(&account.0);

        if let Some((kind, arn)) = judged {
            let name = kind.split_arn(&arn).map_or("", |(_, name)| name);
            if rows::by_name(txn, &number, kind, name)?.is_none_or(|row| row.entity.arn() != arn) {
                return Err(Rejection::ObjectChanged.into());
            }
        }

        let edited_version = Some(access::raise_version(txn)?);
        let review = self.review;
        if let Some(review) = review {
            let row = rows::account(txn, &account)?;
            if row.edited_version > Some(review.access_version) {
                return Err(Rejection::ObjectChanged.into());
            }
            let row = AccountRow { edited_version, limits: review.limits, ..row };
            txn.put(ACCESS, &rows::account_key(&account), &row)?;
        }

        let mut last = None;
        for (position, change) in changes.into_iter().enumerate() {
            let id = new_id(change.kind, &self.seed, position);
            let editor = Editor { txn, account: &account, number: &number, is_privileged, review };
            last = editor.apply(change, id)?;
        }

        // The rows of groups can be large, and only the admin API shows their names. Its calls
        // carry no access key.
        Ok(match last {
            Some(row) if authority.access_key.is_empty() => {
                Some(Box::new(rows::describe(txn, row)?))
            }
            last => last.map(|row| Box::new(row.entity)),
        })
    }
}

/// Returns the id for an entity that the change at this position creates.
fn new_id(kind: EntityKind, seed: &[u8], position: usize) -> String {
    let prefix = match kind {
        EntityKind::User => "AIDA",
        EntityKind::Group => "AGPA",
        EntityKind::Role => "AROA",
        EntityKind::Policy => "ANPA",
        EntityKind::Provider => "AOPA",
    };
    let digest = Sha256::new().chain_update(seed).chain_update((position as u64).to_be_bytes());
    id_of_bytes(prefix, &digest.finalize()[..17])
}

/// The change of one entity.
struct Editor<'t, 'a, 'b> {
    txn: &'t mut Txn<'a, 'b>,
    account: &'t UserId,
    /// The account's twelve-digit id.
    number: &'t str,
    is_privileged: bool,
    review: Option<EditReview>,
}

impl Editor<'_, '_, '_> {
    /// Returns the entity afterwards, or None if it was deleted.
    fn apply(mut self, change: EntityChange, id: String) -> Result<Option<EntityRow>, StateError> {
        let EntityChange { kind, name, edits } = change;
        let mut edits = edits.into_iter().peekable();
        self.check_size(0)?;

        // Find or create the entity.
        let known = rows::by_name(self.txn, self.number, kind, &name)?;
        let creation =
            edits.next_if(|edit| matches!(edit, Edit::Create { .. } | Edit::CreateIfMissing));
        let old_key = known.as_ref().map(|_| entity_key(self.number, kind, &name));
        let old_bytes = known.as_ref().map(stored_bytes);
        let mut row = match (known, creation) {
            (Some(known), Some(Edit::Create { .. })) => return Err(exists(&known.entity)),
            (Some(known), _) => known,
            (None, Some(Edit::Create { path })) => self.create(kind, id, name, path)?,
            (None, Some(_)) => self.create(kind, id, name, "/".to_owned())?,
            (None, None) => return Err(no_such(kind.name(), &name)),
        };
        let had_admin_actions = self.has_admin_actions(&row)?;
        if had_admin_actions && !self.is_privileged {
            return Err(only_for_root(kind, &row.entity.name));
        }
        row.is_changed_by_member |= !self.is_privileged;

        // Apply the edits.
        let mut is_deleted = false;
        for edit in edits {
            if is_deleted {
                return Err(invalid("No edit can follow the deletion of an entity."));
            }
            is_deleted = matches!(edit, Edit::Delete | Edit::Purge);
            self.check_size(if is_deleted { extra_rows_of_deletion(&row) } else { 0 })?;
            self.edit(&mut row, edit)?;
            rules::check_counts(&row, self.limits())?;
        }

        // Write the entity, and invalidate the cached credentials that depend on it.
        if let Some(old_key) = &old_key {
            self.txn.delete(ACCESS, old_key)?;
        }
        let is_shared = old_key.is_some() && matches!(kind, EntityKind::Group | EntityKind::Policy);
        if is_shared || !self.txn.contains(ACCESS, &id_key(self.number))? {
            account::raise(self.txn, self.account)?;
        }
        if is_deleted {
            self.txn.delete(ACCESS, &id_key(&row.entity.id))?;
            self.count(kind, false)?;
            metadata_usage::remove(self.txn, self.account, Resource::Entity(&row.entity.id))?;
            return Ok(None);
        }
        if !had_admin_actions && self.has_admin_actions(&row)? {
            if !self.is_privileged {
                return Err(only_for_root(kind, &row.entity.name));
            }
            admin::check_promotion(&*self.txn, row.clone(), PROMOTED_MAX)?;
        }
        let row = self.store(row)?;
        self.count_bytes(&row, old_bytes)?;
        Ok(Some(row))
    }

    fn limits(&self) -> IamLimits {
        self.review.map(|review| review.limits).unwrap_or_default()
    }

    /// Rejects the next edit unless its rows fit into the command. `extra_rows` is the number that
    /// it writes beyond [`EDIT_ROWS_MAX`].
    fn check_size(&self, extra_rows: usize) -> Result<(), StateError> {
        if self.txn.rows_written() + EDIT_ROWS_MAX + extra_rows <= COMMAND_ROWS_MAX {
            return Ok(());
        }
        Err(iam_error(IamErrorKind::LimitExceeded, "The call changes too much at once. Split it."))
    }

    fn create(
        &mut self,
        kind: EntityKind,
        id: String,
        name: String,
        path: String,
    ) -> Result<EntityRow, StateError> {
        self.count(kind, true)?;
        let entity = Entity {
            kind,
            id,
            account: self.number.to_owned(),
            name,
            path,
            created_ms: self.txn.now_ms,
            max_session_s: if kind == EntityKind::Role { SESSION_DEFAULT_S } else { 0 },
            ..Entity::default()
        };
        let mut row = EntityRow {
            owner: self.account.clone(),
            entity,
            group_ids: Vec::new(),
            last_version: 0,
            is_changed_by_member: false,
            has_new_arn: false,
        };
        names::record_change(self.txn, &mut row, false)?;
        Ok(row)
    }

    fn store(&mut self, row: EntityRow) -> Result<EntityRow, StateError> {
        rules::check(&row, self.limits())?;

        let Entity { kind, name, id, .. } = &row.entity;
        if let Some(other) = rows::by_name(self.txn, self.number, *kind, name)? {
            return Err(exists(&other.entity));
        }
        let row_key = entity_key(self.number, *kind, name);
        self.txn.put(ACCESS, &row_key, &row)?;

        let access_version = self.txn.current.access_version;
        self.txn.put(
            ACCESS,
            &id_key(id),
            &IdRow { access_version, entity: Some(row_key.into()) },
        )?;
        Ok(row)
    }

    /// Counts a new or a deleted entity in the account's row.
    fn count(&mut self, kind: EntityKind, is_new: bool) -> Result<(), StateError> {
        let mut row = rows::account(self.txn, self.account)?;
        let EntityCounts { users, groups, roles, policies, providers } = &mut row.entities;
        let count = match kind {
            EntityKind::User => users,
            EntityKind::Group => groups,
            EntityKind::Role => roles,
            EntityKind::Policy => policies,
            EntityKind::Provider => providers,
        };
        *count = if is_new { *count + 1 } else { count.saturating_sub(1) };

        let what = format!("entities of the kind {} in an account", kind.name());
        at_most(*count as usize, kind.count_max() as usize, &what)?;
        Ok(self.txn.put(ACCESS, &rows::account_key(self.account), &row)?)
    }

    /// Returns whether the entity has admin actions, if apply must check them.
    fn has_admin_actions(&self, row: &EntityRow) -> Result<bool, StateError> {
        Ok(self.review.is_none() && AdminActions::new(&*self.txn, self.number).are_held_by(row)?)
    }

    /// Counts the entity's new size in its account's metadata usage. `old` is None for a new
    /// entity.
    fn count_bytes(&mut self, row: &EntityRow, old: Option<usize>) -> Result<(), StateError> {
        let (resource, new) = (Resource::Entity(&row.entity.id), stored_bytes(row));
        let purpose = match self.review {
            Some(EditReview { is_revocation: true, .. }) => Purpose::Revocation,
            _ => Purpose::Ordinary,
        };
        let counted = match old {
            Some(old) => {
                metadata_usage::resize(self.txn, self.account, resource, [old, new], purpose)
            }
            None => metadata_usage::create(self.txn, self.account, resource, new, purpose),
        };

        counted.map_err(|error| match error {
            StateError::Reject(Rejection::QuotaExceeded { limit, wanted, .. }) => {
                let message = format!(
                    "The quota of the account is {limit} bytes, and this would make it {wanted}. Its \
                     users, policies and other settings count too. Delete some, or delete objects."
                );
                iam_error(IamErrorKind::LimitExceeded, message)
            }
            other => other,
        })
    }

    fn edit(&mut self, row: &mut EntityRow, edit: Edit) -> Result<(), StateError> {
        use EntityKind::{Group, Policy, Provider, Role, User};

        if matches!(edit, Edit::Delete | Edit::Purge | Edit::Rename(_) | Edit::SetPath(_)) {
            names::record_change(self.txn, row, true)?;
        }

        let entity = &mut row.entity;
        match (edit, entity.kind) {
            (Edit::Delete, _) => check_unused(row)?,
            (Edit::Purge, _) => self.purge(row)?,
            (Edit::Rename(name), User | Group) => entity.name = name,
            (Edit::SetPath(path), User | Group) => entity.path = path,
            (Edit::SetDescription(description), _) => entity.description = description,
            (Edit::Tag(tags), _) => {
                for (key, value) in tags {
                    entity.tags.retain(|other, _| !other.eq_ignore_ascii_case(&key));
                    entity.tags.insert(key, value);
                    at_most(entity.tags.len(), rules::TAGS_MAX, "tags")?;
                }
            }
            (Edit::Untag(keys), _) => {
                entity.tags.retain(|tag, _| !keys.iter().any(|key| key.eq_ignore_ascii_case(tag)));
            }

            (Edit::PutInlinePolicy { name, document }, User | Group | Role) => {
                entity.inline_policies.retain(|other, _| !other.eq_ignore_ascii_case(&name));
                entity.inline_policies.insert(name, document);
            }
            (Edit::DeleteInlinePolicy(name), User | Group | Role) => {
                let count = entity.inline_policies.len();
                entity.inline_policies.retain(|other, _| !other.eq_ignore_ascii_case(&name));
                if entity.inline_policies.len() == count {
                    return Err(no_such("inline policy", &name));
                }
            }
            (Edit::Attach(policy), User | Group | Role) => self.attach(entity, policy)?,
            (Edit::Detach(policy), User | Group | Role) => self.detach(entity, &policy)?,

            (Edit::JoinGroup(name), User) => {
                let group = rows::existing(self.txn, self.number, Group, &name)?;
                if !row.group_ids.contains(&group.entity.id) {
                    row.group_ids.push(group.entity.id.clone());
                    self.link(group, &entity.id, true)?;
                }
            }
            (Edit::LeaveGroup(name), User) => {
                let group = rows::existing(self.txn, self.number, Group, &name)?;
                let position = row.group_ids.iter().position(|id| *id == group.entity.id);
                row.group_ids.remove(position.ok_or_else(|| no_such("member", &entity.name))?);
                self.link(group, &entity.id, false)?;
            }
            (Edit::Key(edit), User) => {
                keys::edit(self.txn, self.account, Some(&entity.id), &mut entity.access_keys, edit)?
            }

            (Edit::SetTrustPolicy(document), Role) => entity.trust_policy = Some(document),
            (Edit::SetMaxSession(seconds), Role) => entity.max_session_s = seconds,

            (Edit::AddVersion { document, is_default }, Policy) => {
                self.add_version(row, document, is_default)
            }
            (Edit::SetDocument(document), Policy) => {
                if entity.versions.len() == POLICY_VERSIONS_MAX {
                    entity.versions.remove(0);
                }
                self.add_version(row, document, true);
            }
            (Edit::SetDefaultVersion(number), Policy) => {
                version_position(entity, number)?;
                entity.default_version = number;
            }
            (Edit::DeleteVersion(number), Policy) => {
                if number == entity.default_version {
                    let message = "Cannot delete the default version of a policy.";
                    return Err(iam_error(IamErrorKind::DeleteConflict, message));
                }
                entity.versions.remove(version_position(entity, number)?);
            }

            (Edit::SetUrl(url), Provider) if entity.url.is_empty() => entity.url = url,
            (Edit::AddClientId(id), Provider) => {
                if !entity.client_ids.contains(&id) {
                    entity.client_ids.push(id);
                }
            }
            (Edit::RemoveClientId(id), Provider) => entity.client_ids.retain(|other| *other != id),
            (Edit::SetThumbprints(thumbprints), Provider) => entity.thumbprints = thumbprints,

            (edit, kind) => {
                let (edit, kind) = (edit.summary(), kind.name());
                return Err(invalid(format!(
                    "The edit \"{edit}\" is not possible for this {kind}."
                )));
            }
        }
        Ok(())
    }

    fn add_version(&self, row: &mut EntityRow, document: PolicyDocument, is_default: bool) {
        row.last_version += 1;
        let number = row.last_version;
        row.entity.versions.push(PolicyVersion { number, created_ms: self.txn.now_ms, document });
        if is_default {
            row.entity.default_version = number;
        }
    }

    fn attach(&mut self, entity: &mut Entity, mut policy: PolicyRef) -> Result<(), StateError> {
        if attachment_position(entity, &policy).is_some() {
            return Ok(());
        }
        if !policy.is_built_in {
            let target = rows::existing(self.txn, self.number, EntityKind::Policy, &policy.name)?;
            (policy.name, policy.path) = (target.entity.name.clone(), target.entity.path.clone());
            self.link(target, &entity.id, true)?;
        }
        entity.attached_policies.push(policy);
        Ok(())
    }

    fn detach(&mut self, entity: &mut Entity, policy: &PolicyRef) -> Result<(), StateError> {
        let position = attachment_position(entity, policy)
            .ok_or_else(|| no_such("attached policy", &policy.name))?;
        entity.attached_policies.remove(position);
        if !policy.is_built_in {
            let target = rows::existing(self.txn, self.number, EntityKind::Policy, &policy.name)?;
            self.link(target, &entity.id, false)?;
        }
        Ok(())
    }

    /// Adds or removes the reference of the entity `source` to a group or policy.
    fn link(
        &mut self,
        mut target: EntityRow,
        source: &str,
        is_new: bool,
    ) -> Result<(), StoreError> {
        let Entity { kind, name, id, references, .. } = &mut target.entity;
        if is_new {
            *references += 1;
            self.txn.put_bytes(ACCESS, &link_key(id, source), &[])?;
        } else {
            *references = references.saturating_sub(1);
            self.txn.delete(ACCESS, &link_key(id, source))?;
        }
        let row_key = entity_key(self.number, *kind, name);
        self.txn.put(ACCESS, &row_key, &target)
    }

    /// Removes an entity's memberships, policies and keys. Fails if anything still refers to it.
    fn purge(&mut self, row: &mut EntityRow) -> Result<(), StateError> {
        for group in rows::groups(self.txn, row)? {
            self.link(group, &row.entity.id, false)?;
        }
        for policy in row.entity.attached_policies.clone() {
            self.detach(&mut row.entity, &policy)?;
        }
        for access_key in std::mem::take(&mut row.entity.access_keys) {
            keys::delete(self.txn, &access_key)?;
        }

        row.group_ids.clear();
        row.entity.inline_policies.clear();
        row.entity.versions.clear();
        check_unused(row)
    }
}

/// Returns the number of rows for an entity's service accounts, and for its links beyond AWS's limits.
fn extra_rows_of_deletion(row: &EntityRow) -> usize {
    let links = row.group_ids.len() + row.entity.attached_policies.len();
    2 * row.entity.access_keys.len().saturating_sub(KEYS_PER_USER_MAX)
        + 2 * links.saturating_sub(2 * ATTACHMENTS_MAX)
}

fn exists(entity: &Entity) -> StateError {
    let message = format!("The {} with name {} already exists.", entity.kind.name(), entity.name);
    iam_error(IamErrorKind::EntityAlreadyExists, message)
}

/// Rejects the deletion of an entity that still has keys, policies, groups or references to it.
fn check_unused(row: &EntityRow) -> Result<(), StateError> {
    let entity = &row.entity;
    let remains = [
        (entity.references > 0 && entity.kind == EntityKind::Group, "members"),
        (entity.references > 0, "attachments"),
        (!entity.access_keys.is_empty(), "access keys"),
        (!entity.inline_policies.is_empty(), "inline policies"),
        (!entity.attached_policies.is_empty(), "attached policies"),
        (!row.group_ids.is_empty(), "groups"),
        (entity.versions.len() > 1, "older versions"),
    ];
    match remains.into_iter().find(|(has_any, _)| *has_any) {
        None => Ok(()),
        Some((_, what)) => {
            let (kind, name) = (entity.kind.name(), &entity.name);
            let message = format!("Cannot delete the {kind} {name}. Remove its {what} first.");
            Err(iam_error(IamErrorKind::DeleteConflict, message))
        }
    }
}

fn attachment_position(entity: &Entity, policy: &PolicyRef) -> Option<usize> {
    entity.attached_policies.iter().position(|other| {
        other.is_built_in == policy.is_built_in && other.name.eq_ignore_ascii_case(&policy.name)
    })
}

fn version_position(policy: &Entity, number: u32) -> Result<usize, StateError> {
    let position = policy.versions.iter().position(|version| version.number == number);
    position.ok_or_else(|| no_such("policy version", &format!("v{number}")))
}

/// Returns the size of an entity's row, its keys and its links in bytes.
fn stored_bytes(row: &EntityRow) -> usize {
    let entity = &row.entity;
    // Exclude the reference count, which changes when other entities are edited.
    encode(row).len() - encode(&entity.references).len()
        + KEY_BYTES * entity.access_keys.len()
        + LINK_BYTES * (row.group_ids.len() + entity.attached_policies.len())
}

/// Whether everything that the changes add may revoke access, as a denial or a replaced document
/// does. A false positive only lets them use the space that is reserved for revocations.
pub(crate) fn is_revocation(
    rows: &impl Rows,
    request: &ChangeEntities,
) -> Result<bool, StateError> {
    let account = account_id(&request.account.0);
    let denies = |document: &PolicyDocument| document.text.contains("Deny");
    let has_denial = |kind, name: &str| -> Result<bool, StateError> {
        let Some(row) = rows::by_name(rows, &account, kind, name)? else { return Ok(false) };
        Ok(row.entity.document().is_some_and(denies)
            || principal::policies_of(rows, &row.entity)?
                .iter()
                .any(|it| it.document.contains("Deny")))
    };

    let mut revokes = false;
    for change in &request.changes {
        let old = rows::by_name(rows, &account, change.kind, &change.name)?.map(|row| row.entity);
        for edit in &change.edits {
            let is_revoking = match edit {
                Edit::PutInlinePolicy { name, document } => {
                    let mut names = old.iter().flat_map(|old| old.inline_policies.keys());
                    denies(document) || names.any(|other| other.eq_ignore_ascii_case(name))
                }
                Edit::AddVersion { document, .. } | Edit::SetDocument(document) => {
                    denies(document) || old.is_some()
                }
                Edit::SetTrustPolicy(_) | Edit::SetDefaultVersion(_) => old.is_some(),
                Edit::Attach(policy) => has_denial(EntityKind::Policy, &policy.name)?,
                Edit::JoinGroup(name) => has_denial(EntityKind::Group, name)?,
                Edit::Create { .. } | Edit::CreateIfMissing | Edit::SetDescription(_) => continue,
                other => other.is_removal(),
            };
            if !is_revoking {
                return Ok(false);
            }
            revokes = true;
        }
    }
    Ok(revokes)
}
