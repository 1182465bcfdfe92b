//! Rejects a change after which the policies of a user or role would be too large together.
//!
//! `principal` denies everything to such a user, because a policy that it left out could be a denial.
//! One change of a policy or group can affect thousands of users, so the leader checks this before it
//! proposes the command, as it does for `admin`.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use store::Rows;
use wire::om::{
    ChangeEntities, Edit, EntityKind, IamErrorKind, PolicyRef, account_id, built_in_policy,
};

use super::rows::{self, EntityRow, entity_key, iam_error};
use crate::iam_limits::IamLimits;
use crate::state::credentials::schema::ACCESS;
use crate::state::{RowsExt, StateError};

type RowKey = Vec<u8>;

/// What an entity adds to the policies of those who use it.
#[derive(Default)]
struct Contribution {
    /// `None` if the entity is not stored yet.
    id: Option<String>,
    /// Its kind and name, for the error.
    label: String,
    /// The size in bytes of each document that it has itself, by a name.
    documents: BTreeMap<String, usize>,
    /// The size in bytes of each version of a policy.
    versions: BTreeMap<u32, usize>,
    /// Its managed policies and groups.
    uses: BTreeSet<RowKey>,
}

/// The entities of an account as they would be after a call.
struct Outcome<'a, R> {
    rows: &'a R,
    account: String,
    entities: BTreeMap<RowKey, Contribution>,
}

/// Rejects the changes if they take a user, group or role past the limit.
pub(crate) fn check(
    rows: &impl Rows,
    request: &ChangeEntities,
    limits: IamLimits,
) -> Result<(), StateError> {
    let account = account_id(&request.account.0);
    let mut outcome = Outcome { rows, account, entities: BTreeMap::new() };

    let mut affected = Vec::new();
    for change in &request.changes {
        let key = entity_key(&outcome.account, change.kind, &change.name);
        outcome.entity(&key)?.label = format!("{} {}", change.kind.name(), change.name);
        for edit in &change.edits {
            if outcome.edit(&key, edit)? {
                affected.push(key.clone());
            }
        }
    }

    let (mut checked, max) = (BTreeSet::new(), limits.principal_bytes_max());
    while let Some(key) = affected.pop() {
        if !checked.insert(key.clone()) {
            continue;
        }
        let bytes = outcome.total_bytes(&key)?;
        let Contribution { id, label, .. } = outcome.entity(&key)?;
        if bytes > max {
            let message = format!(
                "The policies of the {label} would have {bytes} bytes together, and the limit is \
                 {max}. Detach or shorten some first."
            );
            return Err(iam_error(IamErrorKind::LimitExceeded, message));
        }
        for user in id.as_ref().map(|id| rows::referring_to(rows, id)).transpose()?.iter().flatten()
        {
            affected.push(rows::key_of_referred(rows, user)?);
        }
    }
    Ok(())
}

impl<R: Rows> Outcome<'_, R> {
    fn entity(&mut self, key: &RowKey) -> Result<&mut Contribution, StateError> {
        let place = match self.entities.entry(key.clone()) {
            Entry::Occupied(known) => return Ok(known.into_mut()),
            Entry::Vacant(place) => place,
        };
        let mut found = Contribution::default();
        if let Some(EntityRow { entity, group_ids, .. }) = self.rows.row(ACCESS, key)? {
            for id in &group_ids {
                found.uses.insert(rows::key_of_referred(self.rows, id)?);
            }
            for policy in &entity.attached_policies {
                found.attach(&self.account, policy);
            }
            for (name, document) in &entity.inline_policies {
                found.set_document(name, document.text.len());
            }
            found.set_document("", entity.document().map_or(0, |it| it.text.len()));
            found
                .versions
                .extend(entity.versions.iter().map(|it| (it.number, it.document.text.len())));
            found.label = format!("{} {}", entity.kind.name(), entity.name);
            found.id = Some(entity.id);
        }
        Ok(place.insert(found))
    }

    /// Applies an edit, and returns whether it adds to the entity's policies.
    fn edit(&mut self, key: &RowKey, edit: &Edit) -> Result<bool, StateError> {
        let account = self.account.clone();
        let group_key = |name| entity_key(&account, EntityKind::Group, name);
        let entity = self.entity(key)?;
        match edit {
            Edit::Attach(policy) => return Ok(entity.attach(&account, policy)),
            Edit::JoinGroup(name) => return Ok(entity.uses.insert(group_key(name))),
            Edit::PutInlinePolicy { name, document } => {
                return Ok(entity.set_document(name, document.text.len()));
            }
            Edit::SetDocument(document) | Edit::AddVersion { document, is_default: true } => {
                return Ok(entity.set_document("", document.text.len()));
            }
            Edit::SetDefaultVersion(number) => {
                // An unknown version may have been added by this call.
                let bytes = entity.versions.get(number).copied();
                return Ok(
                    entity.set_document("", bytes.unwrap_or(IamLimits::Minio.policy_bytes_max()))
                );
            }
            Edit::Detach(policy) if !policy.is_built_in => {
                entity.uses.remove(&entity_key(&account, EntityKind::Policy, &policy.name));
            }
            Edit::LeaveGroup(name) => drop(entity.uses.remove(&group_key(name))),
            Edit::DeleteInlinePolicy(name) => drop(entity.set_document(name, 0)),
            _ => {}
        }
        Ok(false)
    }

    /// Returns the size of all documents that apply to an entity. A shared policy counts once.
    fn total_bytes(&mut self, key: &RowKey) -> Result<usize, StateError> {
        let (mut waiting, mut counted, mut bytes) = (vec![key.clone()], BTreeSet::new(), 0);
        while let Some(key) = waiting.pop() {
            if counted.insert(key.clone()) {
                let entity = self.entity(&key)?;
                bytes += entity.documents.values().sum::<usize>();
                waiting.extend(entity.uses.iter().cloned());
            }
        }
        Ok(bytes)
    }
}

impl Contribution {
    /// Returns whether the document has grown.
    fn set_document(&mut self, name: &str, bytes: usize) -> bool {
        self.documents.insert(name.to_ascii_lowercase(), bytes).unwrap_or(0) < bytes
    }

    /// Returns whether the policy is new to the entity.
    fn attach(&mut self, account: &str, policy: &PolicyRef) -> bool {
        if !policy.is_built_in {
            return self.uses.insert(entity_key(account, EntityKind::Policy, &policy.name));
        }
        // No inline policy has a slash in its name.
        let bytes = built_in_policy(&policy.name).map_or(0, |it| it.document().len());
        self.set_document(&format!("/{}", policy.name), bytes)
    }
}
