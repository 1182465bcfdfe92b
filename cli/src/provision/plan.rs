//! Compares a file with a server, and returns the changes that are needed.
//!
//! Invariants:
//! * Making a plan changes nothing.
//! * A conflict skips only its own item, and never a withdrawal.
//! * Without `prune`, a change removes only what this file has declared before (`record`).
//! * No change deletes a bucket that has data.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use admin_api::{
    CompareAccessKey, DeleteAccessKey, GetEntity, ImportAccessKey, ImportAccount, KeyComparison,
    RootKey, SetTarget, silent_group_of,
};
use auth::{Policy, principals};
use serde::Serialize;
use toml::Value;
use wire::clock;
use wire::names::BucketName;
use wire::om::operator::{HiddenUsage, NamespaceBucket, Quota};
use wire::om::{
    AccessKeyInfo, Account, AccountQuota, Edit, Entity, EntityKind, Secret, TargetInfo, account_id,
};

use super::entity::{self, TRUSTS_NOBODY};
use super::export::quota_line;
use super::file::{BucketSettings, Declaration, DeclaredAccount, DeclaredKey};
use super::record::{Item, Record, item};
use super::store::{Inventory, SettingWrite, Step, Store};
use crate::setting::{
    OBJECT_LOCK, POLICY, PUBLIC_ACCESS_BLOCK, SETTINGS, SNAPSHOTS, Setting, VERSIONING,
};
use crate::show::printable;

/// The kind of a quota in the record.
const QUOTA: &str = "quota";

/// The changes that make a server match a file, in the order in which they are made.
#[derive(Default, Serialize)]
pub(super) struct Plan {
    pub(super) changes: Vec<Change>,
    /// Differences that stay, each in a sentence.
    pub(super) notes: Vec<String>,
    /// Why declared items are skipped, each in a sentence.
    pub(super) conflicts: Vec<String>,
    /// The declared items that are not applied.
    #[serde(skip)]
    pub(super) skipped_items: BTreeSet<Item>,
    /// The subjects from which something may remain to be withdrawn.
    #[serde(skip)]
    pub(super) unfinished: BTreeSet<String>,
    /// The declared settings that cannot be compared, because they cannot be read. Each apply
    /// writes them.
    #[serde(skip)]
    pub(super) rewrites: Vec<Rewrite>,
    /// Whether a setting stays that the file may want suspended or pruned, because it cannot be read.
    #[serde(skip)]
    pub(super) is_partial: bool,
    /// The buckets that stay as they are because their OM group is down.
    #[serde(skip)]
    pub(super) skipped_buckets: Vec<BucketName>,
}

impl Plan {
    /// Returns whether the OM group of a bucket is down, and notes that it stays as it is.
    fn skips_silent(&mut self, bucket: &NamespaceBucket) -> bool {
        let Some(id) = silent_group_of(bucket) else { return false };
        let name = &bucket.name;
        self.notes.push(format!("OM group {id} is down, so the bucket {name} stays as it is."));
        self.is_partial = true;
        self.skipped_buckets.push(name.clone());
        self.unfinished.insert(format!("bucket {name}"));
        true
    }

    /// Drops all changes except those of these buckets.
    pub(super) fn restrict_to(&mut self, buckets: &[BucketName]) {
        let subjects = BTreeSet::from_iter(buckets.iter().map(|name| format!("bucket {name}")));
        let dropped = self.changes.extract_if(.., |change| !subjects.contains(&change.owner));
        self.unfinished.extend(dropped.map(|change| change.owner));
        self.rewrites.retain(|(bucket, ..)| buckets.contains(bucket));
    }
}

/// A setting of a bucket, and its declared value.
pub(super) type Rewrite = (BucketName, &'static Setting, Value);

/// The change of one bucket, entity or account.
#[derive(Serialize)]
pub(super) struct Change {
    pub(super) action: Action,
    /// What it changes, such as `user ci`.
    pub(super) subject: String,
    /// The subject as the record has it. An account has its id there, because its name can change.
    #[serde(skip)]
    pub(super) owner: String,
    /// What is added and removed, one in each line.
    details: Vec<String>,
    #[serde(skip)]
    pub(super) steps: Vec<Step>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Action {
    Create,
    Update,
    Delete,
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Change { action, subject, details, .. } in &self.changes {
            let sign = match action {
                Action::Create => '+',
                Action::Update => '~',
                Action::Delete => '-',
            };
            writeln!(f, "{sign} {}", printable(subject))?;
            details.iter().try_for_each(|line| writeln!(f, "    {}", printable(line)))?;
        }
        self.notes.iter().try_for_each(|note| writeln!(f, "Note: {}", printable(note)))?;

        if self.changes.is_empty() && self.conflicts.is_empty() {
            return writeln!(f, "Nothing to do.");
        }
        let [create, update, delete] = [Action::Create, Action::Update, Action::Delete]
            .map(|action| self.changes.iter().filter(|change| change.action == action).count());
        writeln!(f, "{create} to create, {update} to change, {delete} to delete.")
    }
}

/// Returns what the server has recorded about a file.
pub(super) async fn record_of(
    store: &Store<'_>,
    declaration: &Declaration,
) -> anyhow::Result<Record> {
    let accounts = store.accounts().await?;
    let file = format!("{}/{}", store.account.id, declaration.name);
    Record::read(store.api, file, declaration.content, items_of(declaration, &accounts)).await
}

/// Returns all that a later apply may have to withdraw.
fn items_of(declaration: &Declaration, accounts: &[Account]) -> BTreeSet<Item> {
    let mut items = BTreeSet::new();
    for declared in &declaration.entities {
        let properties = entity::declared_properties(declared);
        items.extend(properties.map(|(kind, name)| item(&subject(declared), kind, &name)));
    }
    for (name, declared) in &declaration.buckets {
        let fields = declared.values.keys().copied().chain(declared.quota.map(|_| QUOTA));
        items.extend(fields.map(|field| item(&format!("bucket {name}"), field, "")));
    }
    for (name, declared) in &declaration.accounts {
        let existing = accounts.iter().filter(|it| is_account(it, name, declared));
        let ids = existing
            .map(|it| it.id.clone())
            .chain(declared.canonical_id.as_deref().map(account_id));
        for owner in ids.map(|id| format!("account {id}")) {
            items.extend(declared.access_keys.iter().flatten().map(|id| item(&owner, "key", id)));
            items.extend(declared.quota.map(|_| item(&owner, QUOTA, "")));
        }
    }
    items.extend(declaration.targets.iter().map(|it| target_item(&it.name)));
    items
}

fn target_item(name: &str) -> Item {
    item(&format!("target {name}"), "target", name)
}

/// Returns whether the table with this title means an account.
fn is_account(account: &Account, title: &String, declared: &DeclaredAccount) -> bool {
    match &declared.canonical_id {
        Some(id) => account.canonical_id.0 == *id,
        None => [&account.name, &account.id, &account.canonical_id.0].contains(&title),
    }
}

/// Returns the plan.
pub(super) async fn make(
    store: &Store<'_>,
    declaration: &Declaration,
    record: &Record,
    prune: bool,
) -> anyhow::Result<Plan> {
    let inventory = store.inventory().await?;
    let mut planner = Planner {
        store,
        declaration,
        inventory: &inventory,
        record,
        prune,
        plan: Plan::default(),
        conflicts: Vec::new(),
        trust_steps: Vec::new(),
        moved_keys: Vec::new(),
    };

    planner.accounts().await?;
    planner.targets().await?;
    let mut existing: BTreeMap<_, _> =
        inventory.entities.iter().map(|entity| (identity(entity), entity)).collect();
    for declared in &declaration.entities {
        planner.entity(declared, existing.remove(&identity(declared))).await?;
    }
    if let Some(last) = planner.plan.changes.last_mut() {
        last.steps.append(&mut planner.trust_steps);
    }

    // Buckets are deleted before others are created, because the account may have a quota.
    planner.undeclared_buckets().await?;
    for (name, declared) in &declaration.buckets {
        planner.bucket(name, declared, prune).await?;
    }
    planner.check_bucket_count();
    planner.check_granted_buckets();
    planner.undeclared_targets();

    // An entity is deleted before the groups and policies to which it refers.
    for entity in inventory.entities.iter().rev().filter(|it| existing.contains_key(&identity(it)))
    {
        if prune {
            let keys = entity.access_keys.iter().map(|id| format!("- key {id}")).collect();
            let step = Step::EditEntity(entity.kind, entity.name.clone(), vec![Edit::Purge]);
            planner.add(Action::Delete, subject(entity), keys, vec![step]);
        } else if record.withdraws_from(&subject(entity)) {
            let (details, steps) = planner.withdrawals(entity);
            planner.add(Action::Update, subject(entity), details, steps);
        }
    }
    for (subject, key) in std::mem::take(&mut planner.moved_keys) {
        let details = vec![format!("+ key {}", key.access_key)];
        planner.add(Action::Update, subject, details, vec![Step::ImportKey(key)]);
    }
    Ok(Plan { conflicts: planner.conflicts, ..planner.plan })
}

fn identity(entity: &Entity) -> (&'static str, String) {
    (entity.kind.name(), entity.name.to_ascii_lowercase())
}

fn subject(entity: &Entity) -> String {
    format!("{} {}", entity.kind.name(), entity.name)
}

/// Returns the lines for a value that changes, or none if it stays.
fn changed_lines(old: Option<String>, new: Option<String>) -> Vec<String> {
    if old == new {
        return Vec::new();
    }
    let removed = old.map(|line| format!("- {line}"));
    removed.into_iter().chain(new.map(|line| format!("+ {line}"))).collect()
}

struct Planner<'a> {
    store: &'a Store<'a>,
    declaration: &'a Declaration,
    inventory: &'a Inventory,
    record: &'a Record,
    prune: bool,
    plan: Plan,
    conflicts: Vec<String>,
    /// The steps that set trust policies once all users and roles exist.
    trust_steps: Vec<Step>,
    /// The keys that change their user, each with the subject of the new one.
    moved_keys: Vec<(String, ImportAccessKey)>,
}

impl Planner<'_> {
    fn add(&mut self, action: Action, subject: String, details: Vec<String>, steps: Vec<Step>) {
        self.add_for(subject.clone(), action, subject, (details, steps));
    }

    fn add_for(
        &mut self,
        owner: String,
        action: Action,
        subject: String,
        work: (Vec<String>, Vec<Step>),
    ) {
        let (details, steps) = work;
        if !steps.is_empty() {
            self.plan.changes.push(Change { action, subject, owner, details, steps });
        }
    }

    async fn accounts(&mut self) -> anyhow::Result<()> {
        let mut seen = BTreeSet::new();
        for (name, declared) in &self.declaration.accounts {
            let is_named = |account: &&Account| is_account(account, name, declared);
            let found: Vec<_> = self.inventory.accounts.iter().filter(is_named).collect();
            let (id, existing) = match (&found[..], &declared.canonical_id) {
                ([account], _) if seen.insert(&account.id) => (account.id.clone(), Some(*account)),
                ([], Some(canonical_id)) => (account_id(canonical_id), None),
                ([], None) => {
                    let advice = "To create it, give it a canonical_id";
                    self.conflicts.push(format!("There is no account {name}. {advice}."));
                    continue;
                }
                _ => {
                    let problem = "is declared twice, or several accounts have this name";
                    self.conflicts.push(format!("The account {name} {problem}."));
                    continue;
                }
            };

            // Withdrawals come first, because a root has few keys.
            let pruned_to = declared.access_keys.as_deref().filter(|_| self.prune);
            let (mut details, mut steps) =
                existing.map(|it| self.account_withdrawals(it, pruned_to)).unwrap_or_default();
            let Some((more_details, more_steps)) =
                self.import_account(name, declared, existing).await?
            else {
                self.add_for(
                    format!("account {id}"),
                    Action::Update,
                    format!("account {name}"),
                    (details, steps),
                );
                continue;
            };
            details.extend(more_details);
            steps.extend(more_steps);

            let old_quota = existing.map(|account| account.quota).unwrap_or_default();
            if let Some(quota) = declared.quota.filter(|quota| *quota != old_quota) {
                let [old, new] = [old_quota, quota]
                    .map(|quota| quota_line(quota.bytes, "buckets", quota.buckets));
                details.extend(changed_lines(old, new));
                steps.push(Step::SetAccountQuota(id.clone(), quota));
            }

            let action = if existing.is_some() { Action::Update } else { Action::Create };
            self.add_for(
                format!("account {id}"),
                action,
                format!("account {name}"),
                (details, steps),
            );
        }

        for account in self.inventory.accounts.iter().filter(|it| !seen.contains(&it.id)) {
            let (owner, subject) =
                (format!("account {}", account.id), format!("account {}", account.name));
            self.add_for(owner, Action::Update, subject, self.account_withdrawals(account, None));
        }
        Ok(())
    }

    /// Returns the details and the steps that remove the keys and the quota that the file no longer
    /// declares. With `pruned_to`, all root keys except these are removed.
    fn account_withdrawals(
        &self,
        account: &Account,
        pruned_to: Option<&[String]>,
    ) -> (Vec<String>, Vec<Step>) {
        let (owner, mut details, mut steps) =
            (format!("account {}", account.id), Vec::new(), Vec::new());
        if pruned_to.is_none() && !self.record.withdraws_from(&owner) {
            return (details, steps);
        }

        for (access_key, (of_account, key)) in &self.inventory.keys {
            let is_removed = || {
                pruned_to.is_some_and(|kept| !kept.contains(access_key))
                    || self.record.withdraws(item(&owner, "key", access_key))
            };
            if *of_account == account.id && key.user.is_none() && is_removed() {
                details.push(format!("- key {access_key}"));
                let (account, access_key) = (Some(account.id.clone()), access_key.clone());
                steps.push(Step::DeleteKey(DeleteAccessKey { account, access_key }));
            }
        }
        if let Some(line) = quota_line(account.quota.bytes, "buckets", account.quota.buckets)
            && self.record.withdraws(item(&owner, QUOTA, ""))
        {
            details.push(format!("- {line}"));
            steps.push(Step::SetAccountQuota(account.id.clone(), AccountQuota::default()));
        }
        (details, steps)
    }

    /// Returns the details and the steps that give an account its names and its root's keys, or
    /// None if it cannot be created.
    async fn import_account(
        &mut self,
        name: &str,
        declared: &DeclaredAccount,
        existing: Option<&Account>,
    ) -> anyhow::Result<Option<(Vec<String>, Vec<Step>)>> {
        let (mut details, mut steps) = (Vec::new(), Vec::new());
        let Some(canonical_id) = declared.canonical_id.clone() else {
            return Ok(Some((details, steps)));
        };
        let (id, subject) = (account_id(&canonical_id), format!("account {name}"));
        if id == self.store.account.id {
            let problem = "is the first account, which can have only a quota";
            self.conflicts.push(format!("The {subject} {problem}."));
            return Ok(Some((details, steps)));
        }

        // Compare the names.
        let conflicts_before = self.conflicts.len();
        let old_email = existing.and_then(|old| old.email.as_deref());
        let email = declared.email.as_deref().or(old_email);
        for (field, old, new) in [
            ("canonical_id", existing.map(|_| canonical_id.as_str()), Some(canonical_id.as_str())),
            ("name", existing.map(|old| old.name.as_str()), Some(name)),
            ("email", old_email, email),
        ] {
            let Some(new) = new.filter(|_| old != new) else { continue };
            let has_it = |other: &&Account| {
                let names = [&other.name, &other.id, &other.canonical_id.0];
                names.into_iter().chain(&other.email).any(|known| known.eq_ignore_ascii_case(new))
            };
            let mut others = self.inventory.accounts.iter().filter(|other| other.id != id);
            if let Some(Account { canonical_id: other, .. }) = others.find(has_it) {
                let problem = format!("is taken by the account with the canonical_id {}", other.0);
                self.conflicts.push(format!("The {field} of {subject} {problem}."));
            }
            let line = |value: &str| format!("{field} = {value:?}");
            details.extend(changed_lines(old.map(line), Some(line(new))));
        }

        // An account whose new names are taken keeps its old ones.
        let (mut name, mut email) = (name, email);
        if self.conflicts.len() > conflicts_before {
            let Some(old) = existing else { return Ok(None) };
            (name, email, details) = (&old.name, old_email, Vec::new());
        }

        // Compare the keys.
        let (mut keys, mut is_imported) = (Vec::new(), !details.is_empty());
        for access_key in declared.access_keys.iter().flatten() {
            match self.compare_key(access_key, &id, &subject, &mut details).await? {
                Some(Step::ImportKey(key)) if !key.is_replacement => {
                    let ImportAccessKey { access_key, secret_key, expires_ms, .. } = key;
                    keys.push(RootKey { access_key, secret_key, expires_ms });
                    is_imported = true;
                }
                step => steps.extend(step),
            }
        }
        if is_imported {
            let (name, email) = (name.to_owned(), email.map(str::to_owned));
            steps.push(Step::ImportAccount(ImportAccount { canonical_id, name, email, keys }));
        }
        Ok(Some((details, steps)))
    }

    /// Returns an entity as it shall be.
    fn target_of(&self, declared: &Entity, existing: Option<&Entity>) -> Entity {
        let subject = subject(declared);
        entity::target(declared, existing, |kind, name| {
            self.prune || self.record.withdraws(item(&subject, kind, name))
        })
    }

    /// Returns the details and the steps that only withdraw from an entity.
    fn withdrawals(&self, existing: &Entity) -> (Vec<String>, Vec<Step>) {
        let subject = subject(existing);
        let is_removed = |kind: &str, name: &str| self.record.withdraws(item(&subject, kind, name));
        let target = entity::target(&entity::bare(existing), Some(existing), is_removed);
        let (details, edits) = entity::difference(&target, Some(existing));
        let step = (!edits.is_empty()).then_some(Step::EditEntity(target.kind, target.name, edits));
        (details, Vec::from_iter(step))
    }

    async fn entity(&mut self, declared: &Entity, existing: Option<&Entity>) -> anyhow::Result<()> {
        let subject = subject(declared);
        let target = self.target_of(declared, existing);

        let can_move = matches!(target.kind, EntityKind::User | EntityKind::Group);
        let conflict = existing.and_then(|old| match () {
            () if old.name != target.name => Some(format!("exists as {}.", old.name)),
            () if old.url != target.url => Some(format!("exists with the URL {}.", old.url)),
            () if old.path != target.path && !can_move => {
                Some(format!("has the path {}, which cannot change.", old.path))
            }
            () => None,
        });
        let limit = meta::check_entity(&target, meta::IamLimits::Aws)
            .err()
            .map(|it| format!("has reached a limit. {it}"));

        let (mut details, mut steps);
        if let Some(conflict) = conflict.or(limit) {
            self.conflicts.push(format!("The {subject} {conflict}"));
            let skipped = entity::declared_properties(declared).filter(|(kind, _)| *kind != "key");
            self.plan.skipped_items.extend(skipped.map(|(kind, name)| item(&subject, kind, &name)));
            let Some(existing) = existing else { return Ok(()) };
            (details, steps) = self.withdrawals(existing);
        } else {
            let mut edits;
            (details, edits) = entity::difference(&target, existing);
            for edit in &mut edits {
                self.postpone_trust(&target, existing, edit).await?;
            }

            // The edits of a step are atomic, so withdrawals must not depend on an addition.
            steps = existing.map(|it| self.withdrawals(it).1).unwrap_or_default();
            if let [Step::EditEntity(_, _, removed)] = &steps[..] {
                edits.retain(|edit| !removed.contains(edit));
            }
            if !edits.is_empty() {
                steps.push(Step::EditEntity(target.kind, target.name.clone(), edits));
            }
        }
        for id in &declared.access_keys {
            steps.extend(self.compare_key(id, &declared.account, &subject, &mut details).await?);
        }

        let others = entity::undeclared_access(declared, &target);
        if !others.is_empty() {
            let others = others.join(", ");
            self.plan.notes.push(format!("Beyond this file, the {subject} has: {others}."));
        }
        let action = if existing.is_some() { Action::Update } else { Action::Create };
        self.add(action, subject, details, steps);
        Ok(())
    }

    /// Checks the principals of a new trust policy. They may be created later in the plan, so the
    /// role trusts nobody new until then.
    async fn postpone_trust(
        &mut self,
        role: &Entity,
        existing: Option<&Entity>,
        edit: &mut Edit,
    ) -> anyhow::Result<()> {
        let Edit::SetTrustPolicy(document) = &*edit else { return Ok(()) };
        let names = principals::named_in(&document.text);
        if names.is_empty() {
            return Ok(());
        }
        let old = existing.and_then(|old| old.trust_policy.as_ref()).map(|old| old.text.as_str());
        let conflicts_before = self.conflicts.len();
        self.check_principals(&format!("trust policy of {}", subject(role)), names, old).await?;

        let meanwhile = match existing {
            Some(_) => Edit::SetMaxSession(role.max_session_s),
            None => Edit::SetTrustPolicy(TRUSTS_NOBODY.to_owned().into()),
        };
        let edits = vec![std::mem::replace(edit, meanwhile)];
        if self.conflicts.len() == conflicts_before {
            self.trust_steps.push(Step::EditEntity(role.kind, role.name.clone(), edits));
        }
        Ok(())
    }

    /// Checks a declared key of `subject`, which is in the account with this twelve-digit id. Returns
    /// the step that it needs, and adds that to `details`.
    async fn compare_key(
        &mut self,
        id: &str,
        own_account: &str,
        subject: &str,
        details: &mut Vec<String>,
    ) -> anyhow::Result<Option<Step>> {
        let DeclaredKey { user, secret, expires_ms } = &self.declaration.keys[id];
        let comparison = match secret.clone() {
            Some(secret_key) => {
                let request = CompareAccessKey { access_key: id.to_owned(), secret_key };
                self.store.api.call(request).await?
            }
            None => KeyComparison::Unknown,
        };
        let is_expired = expires_ms.is_some_and(|ms| ms <= clock::now_ms());

        let (account, access_key) = (Some(own_account.to_owned()), id.to_owned());
        let request = |secret: &Secret, old: Option<&AccessKeyInfo>| {
            ImportAccessKey {
                account: account.clone(),
                user: user.clone().unwrap_or_default(),
                access_key: access_key.clone(),
                secret_key: secret.clone(),
                // A replacement never extends the life of a key.
                expires_ms: expires_ms
                    .iter()
                    .copied()
                    .chain(old.and_then(|it| it.expires_ms))
                    .min(),
                service_account: None,
                is_disabled: old.is_some_and(|key| !key.is_active),
                is_replacement: old.is_some(),
            }
        };
        let has_expired =
            |key: &AccessKeyInfo| key.expires_ms.is_some_and(|ms| ms <= clock::now_ms());
        let is_shortened = |key: &AccessKeyInfo| {
            expires_ms.is_some_and(|new| key.expires_ms.is_none_or(|old| new < old))
        };
        // The secret of a disabled key or of a suspended account cannot be compared, so it is set
        // whenever the file changes.
        let may_differ = comparison == KeyComparison::OtherSecret
            || (comparison == KeyComparison::Unknown && self.record.is_new_content());

        // A key that moves to another user is imported once it has been withdrawn from the old one.
        if let (Some((account, key)), Some(secret)) = (self.inventory.keys.get(id), secret)
            && let (Some(old), Some(_)) = (&key.user, user)
            && account == own_account
            && self.record.withdraws(item(&format!("user {old}"), "key", id))
        {
            let key = ImportAccessKey { is_replacement: false, ..request(secret, Some(key)) };
            self.moved_keys.push((subject.to_owned(), key));
            return Ok(None);
        }

        let Self { conflicts, plan: Plan { notes, .. }, .. } = self;
        let (list, finding) = match (self.inventory.keys.get(id), secret) {
            (Some((account, _)), _) if account != own_account => {
                (conflicts, format!("belongs to the account {account}"))
            }
            (Some((_, key)), _) if key.user != *user => {
                (conflicts, format!("belongs to {}", key.user.as_deref().unwrap_or("the root")))
            }
            (Some((_, key)), _) if is_expired && !has_expired(key) => {
                details.push(format!("- key {id}, which has expired"));
                return Ok(Some(Step::DeleteKey(DeleteAccessKey { account, access_key })));
            }
            (Some((_, key)), Some(secret))
                if !has_expired(key) && (may_differ || is_shortened(key)) =>
            {
                let what = if is_shortened(key) { "expiry" } else { "secret" };
                let state = if key.is_active { "" } else { ", and stays disabled" };
                details.push(format!("~ key {id} gets the file's {what}{state}"));
                return Ok(Some(Step::ImportKey(request(secret, Some(key)))));
            }
            (Some((_, key)), _) if !key.is_active => (notes, "stays disabled".to_owned()),
            (Some((_, key)), _) if key.expires_ms != *expires_ms => {
                (notes, "keeps its expiry, which is not the one in the file".to_owned())
            }
            (Some(_), _) => return Ok(None),

            (None, _) if comparison == KeyComparison::Root => {
                (conflicts, "is a key of the server's configuration".to_owned())
            }
            (None, _) if is_expired => (notes, "has expired, so it is not created".to_owned()),
            (None, None) => {
                (conflicts, "does not exist, so it needs secret_file or secret_env".to_owned())
            }
            (None, Some(secret)) => {
                details.push(format!("+ key {id}"));
                return Ok(Some(Step::ImportKey(request(secret, None))));
            }
        };
        list.push(format!("The key {id} of {subject} {finding}."));
        Ok(None)
    }

    /// The server compares each target, because nobody else can read its secret.
    async fn targets(&mut self) -> anyhow::Result<()> {
        for declared in &self.declaration.targets {
            let subject = format!("target {}", declared.name);
            match self.store.api.call(SetTarget { dry_run: true, ..declared.clone() }).await {
                Ok(false) => continue,
                Ok(true) => {}
                Err(refusal) if matches!(&*refusal.code, "bad_request" | "not_found") => {
                    self.conflicts.push(format!("The {subject} cannot be set: {refusal}."));
                    continue;
                }
                Err(refusal) => return Err(refusal.into()),
            }

            let old = self.inventory.targets.iter().find(|old| old.name == declared.name);
            let line = |url: &str| format!("url = {url:?}");
            let details = changed_lines(
                old.map(|old| line(&old.settings.url)),
                Some(line(&declared.settings.shown_url())),
            );
            let action = if old.is_some() { Action::Update } else { Action::Create };
            self.add(action, subject, details, vec![Step::SetTarget(Box::new(declared.clone()))]);
        }
        Ok(())
    }

    fn undeclared_targets(&mut self) {
        for TargetInfo { name, subscriptions, .. } in &self.inventory.targets {
            let is_removed = self.prune || self.record.withdraws(target_item(name));
            if !is_removed || self.declaration.targets.iter().any(|declared| declared.name == *name)
            {
                continue;
            }
            if subscriptions.is_empty() {
                let step = Step::DeleteTarget(name.clone());
                self.add(Action::Delete, format!("target {name}"), Vec::new(), vec![step]);
            } else {
                self.plan.unfinished.insert(format!("target {name}"));
                self.plan.notes.push(format!(
                    "The target {name} is not in the file. A bucket uses it now, so it stays."
                ));
            }
        }
    }

    async fn undeclared_buckets(&mut self) -> anyhow::Result<()> {
        for (name, bucket) in &self.inventory.buckets {
            if self.declaration.buckets.contains_key(name) || !self.store.manages(bucket) {
                continue;
            }

            // Another account could take the name of a granted bucket, and so lock an app out.
            if self.prune && !self.declaration.granted_buckets.contains(name) {
                if self.plan.skips_silent(bucket) {
                    continue;
                }
                if bucket.keys == 0 && bucket.hidden == HiddenUsage::default() && !bucket.is_blocked
                {
                    let step = Step::DeleteBucket(name.clone());
                    self.add(Action::Delete, format!("bucket {name}"), Vec::new(), vec![step]);
                    continue;
                }
                let reason = if bucket.is_blocked { "is blocked" } else { "is not empty" };
                let note =
                    format!("The bucket {name} is not in the file. It {reason}, so it stays.");
                self.plan.notes.push(note);
            }
            if self.record.withdraws_from(&format!("bucket {name}")) {
                self.bucket(name, &BucketSettings::default(), false).await?;
            }
        }
        Ok(())
    }

    async fn bucket(
        &mut self,
        name: &BucketName,
        declared: &BucketSettings,
        prune: bool,
    ) -> anyhow::Result<()> {
        let (subject, record) = (format!("bucket {name}"), self.record);
        let is_removed = |field: &str| prune || record.withdraws(item(&subject, field, ""));
        let (mut details, mut steps) = (Vec::new(), Vec::new());

        // Each item counts as skipped until it is known to be applied.
        let fields = declared.values.keys().copied().chain([QUOTA]);
        self.plan.skipped_items.extend(fields.map(|field| item(&subject, field, "")));
        let (action, current) = match self.inventory.buckets.get(name) {
            Some(bucket) if !self.store.manages(bucket) => {
                let problem = "belongs to another account, or is a link";
                self.conflicts.push(format!("The bucket {name} {problem}."));
                return Ok(());
            }
            Some(bucket) if self.plan.skips_silent(bucket) => return Ok(()),
            Some(bucket) if bucket.is_blocked => {
                if record.withdraws_from(&subject) {
                    let problem = "is blocked, so its settings cannot be withdrawn";
                    self.conflicts.push(format!("The {subject} {problem}."));
                }
                self.plan.unfinished.insert(subject);
                self.plan
                    .notes
                    .push(format!("The bucket {name} is blocked, so it stays as it is."));
                return Ok(());
            }
            Some(bucket) => (Action::Update, self.store.settings(bucket).await?),
            None => {
                steps.push(Step::CreateBucket(name.clone()));
                (Action::Create, BucketSettings::default())
            }
        };

        for field in SETTINGS.iter().map(|setting| setting.field).chain([QUOTA]) {
            self.plan.skipped_items.remove(&item(&subject, field, ""));
        }

        let old_quota = current.quota.unwrap_or_default();
        let quota =
            declared.quota.unwrap_or(if is_removed(QUOTA) { Quota::default() } else { old_quota });
        if quota != old_quota {
            let [old, new] =
                [old_quota, quota].map(|quota| quota_line(quota.bytes, "objects", quota.count));
            details.extend(changed_lines(old, new));
            steps.push(Step::SetBucketQuota(name.clone(), quota));
        }

        if !current.unreadable.is_empty() {
            self.plan.notes.push(format!(
                "The policy of bucket {name} forbids reading these settings: {}. Those that the \
                 file sets are written by each apply, if the policy allows that.",
                current.unreadable.join(", ")
            ));
        }

        let mut skipped = Vec::new();
        for setting in &SETTINGS {
            let [old, new] = [&current, declared].map(|all| all.values.get(setting.field));
            if current.unreadable.contains(&setting.field) {
                match new {
                    // `versioning = false` would suspend a versioning that was never enabled.
                    Some(Value::Boolean(false)) => skipped.push(setting.field),
                    Some(value) => self.plan.rewrites.push((name.clone(), setting, value.clone())),
                    None if setting.is_pruned && is_removed(setting.field) => {
                        skipped.push(setting.field)
                    }
                    None => {}
                }
                continue;
            }

            let stays = match new {
                // The server may give every new bucket a schedule.
                Some(_) if setting.field == SNAPSHOTS && matches!(action, Action::Create) => false,
                Some(new) => old.is_none() && Setting::is_unset(new),
                None => !(setting.is_pruned && is_removed(setting.field)),
            };
            let [old_line, new_line] = [old, new].map(|value| value.map(|it| setting.line(it)));
            if stays || old_line == new_line {
                continue;
            }

            let conflicts_before = self.conflicts.len();
            match (setting.field, new) {
                (VERSIONING, Some(Value::Boolean(false)))
                    if current.values.contains_key(OBJECT_LOCK) =>
                {
                    let problem = "has an object lock, so its versioning cannot be suspended";
                    self.conflicts.push(format!("The bucket {name} {problem}."));
                }
                (POLICY, Some(Value::String(text))) => {
                    let block = [declared, &current].map(|all| all.values.get(PUBLIC_ACCESS_BLOCK));
                    self.check_policy(
                        name,
                        text,
                        old.and_then(Value::as_str),
                        block[0].or(block[1]),
                    )
                    .await?;
                }
                _ => {}
            }
            if self.conflicts.len() == conflicts_before {
                let seen = (action == Action::Update).then(|| old_line.clone());
                let (bucket, value) = (name.clone(), new.cloned());
                details.extend(changed_lines(old_line, new_line));
                steps.push(Step::WriteSetting(SettingWrite { bucket, setting, value, seen }));
            } else {
                self.plan.skipped_items.insert(item(&subject, setting.field, ""));
            }
        }

        if !skipped.is_empty() {
            self.plan.unfinished.insert(subject.clone());
            self.plan.is_partial = true;
            self.plan.notes.push(format!(
                "These settings of bucket {name} are neither suspended nor pruned: {}.",
                skipped.join(", ")
            ));
        }
        self.add(action, subject, details, steps);
        Ok(())
    }

    /// Makes the checks of PutBucketPolicy. `block` is None for that of a new bucket.
    async fn check_policy(
        &mut self,
        bucket: &BucketName,
        text: &str,
        old: Option<&str>,
        block: Option<&Value>,
    ) -> anyhow::Result<()> {
        let policy = Policy::parse(text.as_bytes(), bucket.as_str())?;
        let blocks_public = block.and_then(|block| block.get("BlockPublicPolicy")?.as_bool());
        if policy.is_public() && blocks_public != Some(false) {
            self.conflicts.push(format!(
                "The policy of bucket {bucket} is public. That needs a public_access_block with \
                 BlockPublicPolicy = false."
            ));
        }

        let accounts: BTreeSet<_> = policy.accounts().map(str::to_owned).collect();
        let names = accounts.into_iter().chain(principals::named_in(text)).collect();
        self.check_principals(&format!("policy of bucket {bucket}"), names, old).await
    }

    /// Checks that the principals of a policy exist. The id of a deleted one may stay if the `old`
    /// policy has it.
    async fn check_principals(
        &mut self,
        policy: &str,
        names: Vec<String>,
        old: Option<&str>,
    ) -> anyhow::Result<()> {
        let known = principals::named_in(old.unwrap_or(""));
        for name in names {
            let stays = !name.starts_with("arn:") && known.contains(&name);
            if !stays && !self.will_exist(&name).await? {
                let problem = format!("refers to {name}, which is not declared or does not exist");
                self.conflicts.push(format!("The {policy} {problem}."));
            }
        }
        Ok(())
    }

    /// Returns whether a principal of a policy exists once the plan is applied.
    async fn will_exist(&self, principal: &str) -> anyhow::Result<bool> {
        let of_session = || {
            let rest = principal.strip_prefix("arn:aws:sts::")?;
            let (account, rest) = rest.split_once(":assumed-role/")?;
            Some((EntityKind::Role, (account, rest.split_once('/')?.0)))
        };
        let split = |kind: EntityKind| Some((kind, kind.split_arn(principal)?));
        let member = split(EntityKind::User).or(split(EntityKind::Role));
        let Some((kind, (account, name))) = member.or_else(of_session) else {
            let existing = self.inventory.accounts.iter().map(|it| &it.canonical_id.0);
            let declared = self.declaration.accounts.values().flat_map(|it| &it.canonical_id);
            return Ok(existing
                .chain(declared)
                .any(|id| id == principal || account_id(id) == principal));
        };

        let request = GetEntity { account: Some(account.to_owned()), kind, name: name.to_owned() };
        let existing = match self.store.api.call(request).await {
            Err(refusal) if refusal.code == "not_found" => None,
            found => Some(found?),
        };
        let is_own = account == self.store.account.id;
        let mut declared = self.declaration.entities.iter().filter(|_| is_own);
        let entity = match declared.find(|it| it.kind == kind && it.name.eq_ignore_ascii_case(name))
        {
            Some(declared) => Some(self.target_of(declared, existing.as_ref())),
            None => existing.filter(|_| !(is_own && self.prune)),
        };

        // The ARN of a session has no path.
        Ok(entity.is_some_and(|it| member.is_none() || it.arn().eq_ignore_ascii_case(principal)))
    }

    /// Notes the grants that have no effect. They are no conflict, or any account could keep the
    /// file from being applied by creating a bucket.
    fn check_granted_buckets(&mut self) {
        for name in &self.declaration.granted_buckets {
            let bucket = self.inventory.buckets.get(name).filter(|bucket| bucket.source.is_none());
            if bucket.is_some_and(|bucket| !self.store.manages(bucket)) {
                self.plan.notes.push(format!(
                    "The bucket {name} belongs to another account, so the grants for it allow \
                     nothing."
                ));
            }
        }
    }

    /// Checks that the account's quota allows the new buckets.
    fn check_bucket_count(&mut self) {
        let account = &self.store.account;
        let (mut count, mut max, mut has_new) = (account.buckets, account.quota.buckets, false);
        for step in self.plan.changes.iter().flat_map(|change| &change.steps) {
            match step {
                Step::SetAccountQuota(id, quota) if *id == account.id => max = quota.buckets,
                Step::DeleteBucket(_) => count = count.saturating_sub(1),
                Step::CreateBucket(_) => (count, has_new) = (count + 1, true),
                _ => {}
            }
        }
        if let Some(max) = max.filter(|max| has_new && count > *max) {
            let problem = format!("would have {count} buckets, and its quota allows {max}");
            self.conflicts.push(format!("The account {} {problem}.", account.name));
        }
    }
}
