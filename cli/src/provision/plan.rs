//! Compares a file with a server, and returns the changes that are needed.
//!
//! Invariants:
//! * Making a plan changes nothing. There is no plan if any part of the file conflicts with the
//!   server.
//! * Without `prune`, no change removes anything that the file does not mention.
//! * No change replaces a key, or deletes a bucket that has data.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use admin_api::{
    CompareAccessKey, DeleteAccessKey, ErrorResponse, GetEntity, ImportAccessKey, ImportAccount,
    KeyComparison, RootKey, SetTarget, silent_group_of,
};
use auth::{Policy, principals};
use serde::Serialize;
use toml::Value;
use wire::clock;
use wire::names::BucketName;
use wire::om::operator::{HiddenUsage, NamespaceBucket, Quota};
use wire::om::{Account, Edit, Entity, EntityKind, Secret, TargetInfo, account_id};

use super::entity;
use super::export::quota_line;
use super::file::{BucketSettings, Declaration, DeclaredAccount, DeclaredKey};
use super::setting::{
    OBJECT_LOCK, POLICY, PUBLIC_ACCESS_BLOCK, SETTINGS, SNAPSHOTS, Setting, VERSIONING,
};
use super::store::{Inventory, Step, Store};
use crate::show::printable;

/// The trust policy of a new role until the users and roles exist that it shall trust.
const TRUSTS_NOBODY: &str =
    r#"{"Statement":{"Effect":"Deny","Principal":"*","Action":"sts:AssumeRole"}}"#;

/// The changes that make a server match a file, in the order in which they are made.
#[derive(Default, Serialize)]
pub(super) struct Plan {
    pub(super) changes: Vec<Change>,
    /// Differences that stay, each in a sentence.
    pub(super) notes: Vec<String>,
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
        true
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

        if self.changes.is_empty() {
            return writeln!(f, "Nothing to do.");
        }
        let [create, update, delete] = [Action::Create, Action::Update, Action::Delete]
            .map(|action| self.changes.iter().filter(|change| change.action == action).count());
        writeln!(f, "{create} to create, {update} to change, {delete} to delete.")
    }
}

/// Returns the plan, or a refusal that lists all conflicts.
pub(super) async fn make(
    store: &Store<'_>,
    declaration: &Declaration,
    prune: bool,
) -> anyhow::Result<Plan> {
    let inventory = store.inventory().await?;
    let mut planner = Planner {
        store,
        declaration,
        inventory: &inventory,
        prune,
        plan: Plan::default(),
        conflicts: Vec::new(),
        trust_steps: Vec::new(),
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
    if prune {
        planner.prune_buckets();
    }
    for (name, declared) in &declaration.buckets {
        planner.bucket(name, declared).await?;
    }
    planner.check_bucket_count();
    planner.check_granted_buckets();
    if prune {
        planner.prune_targets();
    }

    // An entity is deleted before the groups and policies to which it refers.
    let undeclared = |entity: &&Entity| prune && existing.contains_key(&identity(entity));
    for entity in inventory.entities.iter().rev().filter(undeclared) {
        let keys = entity.access_keys.iter().map(|id| format!("- key {id}")).collect();
        let step = Step::EditEntity(entity.kind, entity.name.clone(), vec![Edit::Purge]);
        planner.add(Action::Delete, subject(entity), keys, vec![step]);
    }

    if planner.conflicts.is_empty() {
        return Ok(planner.plan);
    }
    let lines: String = planner.conflicts.iter().map(|line| format!("\n  {line}")).collect();
    Err(ErrorResponse::conflict(format!("the file conflicts with the server:{lines}")).into())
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
    prune: bool,
    plan: Plan,
    conflicts: Vec<String>,
    /// The steps that set trust policies once all users and roles exist.
    trust_steps: Vec<Step>,
}

impl Planner<'_> {
    fn add(&mut self, action: Action, subject: String, details: Vec<String>, steps: Vec<Step>) {
        if !steps.is_empty() {
            self.plan.changes.push(Change { action, subject, details, steps });
        }
    }

    async fn accounts(&mut self) -> anyhow::Result<()> {
        let mut seen = BTreeSet::new();
        for (name, declared) in &self.declaration.accounts {
            let is_named = |account: &&Account| match &declared.canonical_id {
                Some(id) => account.canonical_id.0 == *id,
                None => [&account.name, &account.id, &account.canonical_id.0].contains(&name),
            };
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

            let (mut details, mut steps) = self.import_account(name, declared, existing).await?;
            let old_quota = existing.map(|account| account.quota).unwrap_or_default();
            if let Some(quota) = declared.quota.filter(|quota| *quota != old_quota) {
                let [old, new] = [old_quota, quota]
                    .map(|quota| quota_line(quota.bytes, "buckets", quota.buckets));
                details.extend(changed_lines(old, new));
                steps.push(Step::SetAccountQuota(id, quota));
            }

            let action = if existing.is_some() { Action::Update } else { Action::Create };
            self.add(action, format!("account {name}"), details, steps);
        }
        Ok(())
    }

    /// Returns the details and the steps that give an account its names and its root's keys.
    async fn import_account(
        &mut self,
        name: &str,
        declared: &DeclaredAccount,
        existing: Option<&Account>,
    ) -> anyhow::Result<(Vec<String>, Vec<Step>)> {
        let (mut details, mut steps) = (Vec::new(), Vec::new());
        let Some(canonical_id) = declared.canonical_id.clone() else { return Ok((details, steps)) };
        let (id, subject) = (account_id(&canonical_id), format!("account {name}"));
        if id == self.store.account.id {
            let problem = "is the first account, which can have only a quota";
            self.conflicts.push(format!("The {subject} {problem}."));
        }

        // Compare the names.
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

        // Compare the keys.
        let mut keys = Vec::new();
        for access_key in declared.access_keys.iter().flatten() {
            if let Some(secret_key) = self.missing_key(access_key, &id, &subject).await? {
                details.push(format!("+ key {access_key}"));
                let expires_ms = self.declaration.keys[access_key].expires_ms;
                keys.push(RootKey { access_key: access_key.clone(), secret_key, expires_ms });
            }
        }
        if !details.is_empty() {
            let (name, email) = (name.to_owned(), email.map(str::to_owned));
            steps.push(Step::ImportAccount(ImportAccount { canonical_id, name, email, keys }));
        }

        let Some(kept) = declared.access_keys.as_ref().filter(|_| self.prune) else {
            return Ok((details, steps));
        };
        for (access_key, (account, key)) in &self.inventory.keys {
            if *account == id && key.user.is_none() && !kept.contains(access_key) {
                details.push(format!("- key {access_key}"));
                let (account, access_key) = (Some(id.clone()), access_key.clone());
                steps.push(Step::DeleteKey(DeleteAccessKey { account, access_key }));
            }
        }
        Ok((details, steps))
    }

    async fn entity(&mut self, declared: &Entity, existing: Option<&Entity>) -> anyhow::Result<()> {
        let subject = subject(declared);
        let target = entity::target(declared, existing, self.prune);

        let can_move = matches!(target.kind, EntityKind::User | EntityKind::Group);
        let conflict = existing.and_then(|old| match () {
            () if old.name != target.name => Some(format!("exists as {}", old.name)),
            () if old.url != target.url => Some(format!("exists with the URL {}", old.url)),
            () if old.path != target.path && !can_move => {
                Some(format!("has the path {}, which cannot change", old.path))
            }
            () => None,
        });
        self.conflicts.extend(conflict.map(|conflict| format!("The {subject} {conflict}.")));
        if let Err(error) = meta::check_entity(&target) {
            self.conflicts.push(format!("The {subject} has reached a limit. {error}"));
        }

        let (mut details, mut edits) = entity::difference(&target, existing);
        for edit in &mut edits {
            self.postpone_trust(&target, existing, edit).await?;
        }
        let mut steps = Vec::new();
        if !edits.is_empty() {
            steps.push(Step::EditEntity(target.kind, target.name, edits));
        }
        for id in &declared.access_keys {
            if let Some(secret_key) = self.missing_key(id, &declared.account, &subject).await? {
                details.push(format!("+ key {id}"));
                steps.push(Step::ImportKey(ImportAccessKey {
                    service_account: None,
                    account: None,
                    user: declared.name.clone(),
                    access_key: id.clone(),
                    secret_key,
                    expires_ms: self.declaration.keys[id].expires_ms,
                    is_disabled: false,
                }));
            }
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
        self.check_principals(&format!("trust policy of {}", subject(role)), names, old).await?;

        let meanwhile = match existing {
            Some(_) => Edit::SetMaxSession(role.max_session_s),
            None => Edit::SetTrustPolicy(TRUSTS_NOBODY.to_owned().into()),
        };
        let edits = vec![std::mem::replace(edit, meanwhile)];
        self.trust_steps.push(Step::EditEntity(role.kind, role.name.clone(), edits));
        Ok(())
    }

    /// Checks a declared key of `subject`, which is in the account with this twelve-digit id. Returns
    /// its secret if it must be imported.
    async fn missing_key(
        &mut self,
        id: &str,
        own_account: &str,
        subject: &str,
    ) -> anyhow::Result<Option<Secret>> {
        let DeclaredKey { user, secret, expires_ms } = &self.declaration.keys[id];
        let comparison = match secret.clone() {
            Some(secret_key) => {
                let request = CompareAccessKey { access_key: id.to_owned(), secret_key };
                self.store.api.call(request).await?
            }
            None => KeyComparison::Unknown,
        };
        let is_expired = expires_ms.is_some_and(|ms| ms <= clock::now_ms());

        let Self { conflicts, plan: Plan { notes, .. }, .. } = self;
        let (list, finding) = match (self.inventory.keys.get(id), secret) {
            (Some((account, _)), _) if account != own_account => {
                (conflicts, format!("belongs to the account {account}"))
            }
            (Some((_, key)), _) if key.user != *user => {
                (conflicts, format!("belongs to {}", key.user.as_deref().unwrap_or("the root")))
            }
            (Some(_), _) if comparison == KeyComparison::OtherSecret => {
                let advice = "A key is never replaced, so give the new secret a new access key";
                (conflicts, format!("exists with another secret. {advice}"))
            }
            (Some((_, key)), _) if !key.is_active => {
                (notes, "stays disabled, and its secret was not compared".to_owned())
            }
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
            (None, Some(secret)) => return Ok(Some(secret.clone())),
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

    fn prune_targets(&mut self) {
        for TargetInfo { name, subscriptions, .. } in &self.inventory.targets {
            if self.declaration.targets.iter().any(|declared| declared.name == *name) {
                continue;
            }
            if subscriptions.is_empty() {
                let step = Step::DeleteTarget(name.clone());
                self.add(Action::Delete, format!("target {name}"), Vec::new(), vec![step]);
            } else {
                self.plan.notes.push(format!(
                    "The target {name} is not in the file. A bucket uses it now, so it stays."
                ));
            }
        }
    }

    fn prune_buckets(&mut self) {
        for (name, bucket) in &self.inventory.buckets {
            // Another account could take the name of a granted bucket, and so lock an app out.
            let is_named = self.declaration.buckets.contains_key(name)
                || self.declaration.granted_buckets.contains(name);
            if is_named || !self.store.manages(bucket) {
                continue;
            }
            if self.plan.skips_silent(bucket) {
                continue;
            }
            if bucket.keys > 0 || bucket.hidden != HiddenUsage::default() || bucket.is_blocked {
                let reason = if bucket.is_blocked { "is blocked" } else { "is not empty" };
                let note =
                    format!("The bucket {name} is not in the file. It {reason}, so it stays.");
                self.plan.notes.push(note);
                continue;
            }
            let step = Step::DeleteBucket(name.clone());
            self.add(Action::Delete, format!("bucket {name}"), Vec::new(), vec![step]);
        }
    }

    async fn bucket(&mut self, name: &BucketName, declared: &BucketSettings) -> anyhow::Result<()> {
        let (mut details, mut steps) = (Vec::new(), Vec::new());
        let (action, current) = match self.inventory.buckets.get(name) {
            Some(bucket) if !self.store.manages(bucket) => {
                let problem = "belongs to another account, or is a link";
                self.conflicts.push(format!("The bucket {name} {problem}."));
                return Ok(());
            }
            Some(bucket) if self.plan.skips_silent(bucket) => return Ok(()),
            Some(bucket) if bucket.is_blocked => {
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

        let old_quota = current.quota.unwrap_or_default();
        let quota = declared.quota.unwrap_or(if self.prune { Quota::default() } else { old_quota });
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
                    None if self.prune && setting.is_pruned => skipped.push(setting.field),
                    None => {}
                }
                continue;
            }

            let stays = match new {
                // The server may give every new bucket a schedule.
                Some(_) if setting.field == SNAPSHOTS && matches!(action, Action::Create) => false,
                Some(new) => old.is_none() && Setting::is_unset(new),
                None => !(self.prune && setting.is_pruned),
            };
            let [old_line, new_line] = [old, new].map(|value| value.map(|it| setting.line(it)));
            if stays || old_line == new_line {
                continue;
            }

            details.extend(changed_lines(old_line, new_line));
            steps.push(Step::WriteSetting(name.clone(), setting, new.cloned()));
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
        }

        if !skipped.is_empty() {
            self.plan.is_partial = true;
            self.plan.notes.push(format!(
                "These settings of bucket {name} are neither suspended nor pruned: {}.",
                skipped.join(", ")
            ));
        }
        self.add(action, format!("bucket {name}"), details, steps);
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
            Some(declared) => Some(entity::target(declared, existing.as_ref(), self.prune)),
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
