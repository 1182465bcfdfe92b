//! Reads a provisioning file, and makes every check that needs no server.
//!
//! Invariant: no message quotes a line of the file or a secret.
//!
//! Not here: conflicts with what the server has (`plan`).

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use admin_api::{BucketGrant, SetTarget};
use anyhow::{Context, anyhow, bail, ensure};
use auth::Policy;
use jiff::tz::TimeZone;
use node::config::{Size, Span};
use serde::Deserialize;
use sha2::{Digest, Sha256};
use toml::{Table, Value};
use wire::clock::UnixMs;
use wire::names::BucketName;
use wire::om::operator::Quota;
use wire::om::{
    AccountQuota, Entity, EntityKind, KEYS_PER_USER_MAX, PolicyRef, PolicyVersion,
    SESSION_DEFAULT_S, Secret, built_in_policy, provider_name,
};

use super::record;
use crate::admin::target::TargetArgs;
use crate::input::{secret_of_file, secret_of_variable};
use crate::setting::{OBJECT_LOCK, POLICY, REPLICATION, SETTINGS, VERSIONING, policy_text};

/// Stands in policies for the id of the first account, which a new server draws by itself.
pub(super) const ACCOUNT_VARIABLE: &str = "${account}";

/// Maximum length of the name of a file in bytes.
const NAME_BYTES_MAX: usize = 64;

/// The sections of the file that declare entities, each after those that it can refer to.
pub(super) const SECTIONS: [(EntityKind, &str); 5] = [
    (EntityKind::Policy, "policies"),
    (EntityKind::Group, "groups"),
    (EntityKind::Provider, "providers"),
    (EntityKind::Role, "roles"),
    (EntityKind::User, "users"),
];

/// What a file declares.
#[derive(Default)]
pub(super) struct Declaration {
    /// The name that identifies the file on the server. It may be empty.
    pub(super) name: String,
    /// The digest of all that it declares, including its documents and secrets.
    pub(super) content: u64,
    /// In the order of [`SECTIONS`]. A path or a duration that is not given is empty or zero.
    pub(super) entities: Vec<Entity>,
    /// The keys of all users and roots, by their ids.
    pub(super) keys: BTreeMap<String, DeclaredKey>,
    pub(super) buckets: BTreeMap<BucketName, BucketSettings>,
    pub(super) targets: Vec<SetTarget>,
    /// The buckets that grants name.
    pub(super) granted_buckets: BTreeSet<BucketName>,
    /// By the titles of their tables.
    pub(super) accounts: BTreeMap<String, DeclaredAccount>,
}

/// An account. What is `None` stays as it is.
pub(super) struct DeclaredAccount {
    /// With it, the title is the display name. Without it, the title names an existing account.
    pub(super) canonical_id: Option<String>,
    pub(super) email: Option<String>,
    /// The ids of its root's keys.
    pub(super) access_keys: Option<Vec<String>>,
    pub(super) quota: Option<AccountQuota>,
}

pub(super) struct DeclaredKey {
    /// None for the root of an account.
    pub(super) user: Option<String>,
    /// None if the key must exist already.
    pub(super) secret: Option<Secret>,
    pub(super) expires_ms: Option<UnixMs>,
}

/// The settings that a bucket has or shall have.
#[derive(Default)]
pub(super) struct BucketSettings {
    pub(super) quota: Option<Quota>,
    /// The values by their names in the file.
    pub(super) values: BTreeMap<&'static str, Value>,
    /// The names of the settings that the bucket's policy forbids the root user to read.
    pub(super) unreadable: Vec<&'static str>,
}

/// The table of a user, group, role, policy or provider. [`fields_of`] says what each may have.
#[derive(Default, Deserialize)]
#[serde(default)]
struct EntityTable {
    path: String,
    description: String,
    tags: BTreeMap<String, String>,
    policies: Vec<String>,
    inline_policies: Table,
    grants: Vec<BucketGrant>,
    groups: Vec<String>,
    keys: Vec<Value>,
    trust_policy: Option<Value>,
    max_session: Option<Span>,
    document: Option<Value>,
    client_ids: Vec<String>,
}

fn fields_of(kind: EntityKind) -> &'static str {
    match kind {
        EntityKind::User => {
            "grants, policies, inline_policies, groups, keys, path, description, tags"
        }
        EntityKind::Group => "grants, policies, inline_policies, path, description, tags",
        EntityKind::Role => {
            "trust_policy, max_session, grants, policies, inline_policies, path, description, tags"
        }
        EntityKind::Policy => "document, path, description, tags",
        EntityKind::Provider => "client_ids, description, tags",
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct KeyTable {
    access_key: String,
    secret_file: Option<PathBuf>,
    secret_env: Option<String>,
    expires: Option<Value>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BucketQuotaTable {
    bytes: Option<Size>,
    objects: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AccountTable {
    canonical_id: Option<String>,
    email: Option<String>,
    keys: Option<Vec<Value>>,
    quota: Option<AccountQuotaTable>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AccountQuotaTable {
    bytes: Option<Size>,
    buckets: Option<u64>,
}

/// Reads a file for the account with this twelve-digit id.
pub(super) fn load(file: &Path, account: &str) -> anyhow::Result<Declaration> {
    let directory = file.parent().unwrap_or(Path::new(""));
    let mut reader = FileReader {
        directory,
        account,
        declaration: Declaration::default(),
        positions: BTreeMap::new(),
        canonical_ids: BTreeSet::new(),
        content: RefCell::default(),
    };
    let text = platform::user_file::read(file).map_err(Into::into);
    text.and_then(|text| reader.read(&text))
        .with_context(|| format!("provisioning file {}", file.display()))?;
    Ok(Declaration { content: record::digest(reader.content.into_inner()), ..reader.declaration })
}

struct FileReader<'a> {
    /// The directory in which relative paths begin.
    directory: &'a Path,
    account: &'a str,
    declaration: Declaration,
    /// The positions of the entities, by their kinds and their names in lower case.
    positions: BTreeMap<(&'static str, String), usize>,
    canonical_ids: BTreeSet<String>,
    content: RefCell<Sha256>,
}

impl FileReader<'_> {
    fn read(&mut self, text: &str) -> anyhow::Result<()> {
        // The parser's own message quotes the line, where somebody may have written a secret.
        let mut root: Table = toml::from_str(text).map_err(|error| {
            let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or("");
            anyhow!("line {}: {}", before.matches('\n').count() + 1, error.message())
        })?;
        check_fields(
            &root,
            "name, buckets, users, groups, roles, policies, providers, accounts, targets",
        )?;
        let is_empty = root.values().all(|section| section.as_table().is_some_and(Table::is_empty));
        ensure!(!is_empty, "it is empty, and would withdraw all that it has declared before");
        self.hash(&root.to_string());

        if let Some(name) = root.remove("name") {
            let is_valid = |name: &&str| {
                (1..=NAME_BYTES_MAX).contains(&name.len())
                    && name.bytes().all(|it| it.is_ascii_alphanumeric() || b".-_".contains(&it))
            };
            let form =
                || format!("name must have 1 to {NAME_BYTES_MAX} letters, digits, dots or dashes");
            name.as_str()
                .filter(is_valid)
                .with_context(form)?
                .clone_into(&mut self.declaration.name);
        }

        for (kind, section) in SECTIONS {
            for (name, table) in take_section(&mut root, section)? {
                self.add_entity(kind, &name, table).with_context(|| format!("{section}.{name}"))?;
            }
        }
        for (name, table) in take_section(&mut root, "targets")? {
            let target = parse(table).and_then(|it: TargetArgs| it.request(&name, self.directory));
            let target = target.with_context(|| format!("targets.{name}"))?;
            [&target.secret, &target.authorization]
                .into_iter()
                .flatten()
                .for_each(|it| self.hash(&it.0));
            self.declaration.targets.push(target);
        }
        for (name, table) in take_section(&mut root, "buckets")? {
            self.add_bucket(&name, table).with_context(|| format!("buckets.{name}"))?;
        }
        for (name, table) in take_section(&mut root, "accounts")? {
            self.add_account(&name, table).with_context(|| format!("accounts.{name}"))?;
        }
        Ok(())
    }

    /// Adds a text to the digest of the content. Line endings do not count.
    fn hash(&self, text: &str) {
        let mut content = self.content.borrow_mut();
        text.lines().for_each(|line| content.update([line, "\n"].concat()));
    }

    fn add_account(&mut self, name: &str, table: Table) -> anyhow::Result<()> {
        check_keys_are_tables(&table)?;
        let AccountTable { canonical_id, email, keys, quota } = parse(table)?;
        let needs_id = email.is_some() || keys.is_some();
        ensure!(canonical_id.is_some() || !needs_id, "email and keys need a canonical_id");
        let is_repeated = canonical_id.clone().is_some_and(|id| !self.canonical_ids.insert(id));
        ensure!(!is_repeated, "another account of this file has the same canonical_id");

        let add_all = |keys: Vec<Value>| {
            ensure!(keys.len() <= KEYS_PER_USER_MAX, "a root has at most {KEYS_PER_USER_MAX} keys");
            keys.into_iter().map(|key| self.add_key(None, key)).collect()
        };
        let access_keys = keys.map(add_all).transpose().context("keys")?;
        let quota = quota.map(|AccountQuotaTable { bytes, buckets }| AccountQuota {
            bytes: bytes.map(|size| size.0),
            buckets,
        });
        let account = DeclaredAccount { canonical_id, email, access_keys, quota };
        self.declaration.accounts.insert(name.to_owned(), account);
        Ok(())
    }

    fn add_entity(&mut self, kind: EntityKind, title: &str, table: Table) -> anyhow::Result<()> {
        check_fields(&table, fields_of(kind))?;
        check_keys_are_tables(&table)?;
        let table: EntityTable = parse(table)?;

        // Check the name. That of a provider is a part of its URL.
        let (name, url) = match kind {
            EntityKind::Provider => {
                (provider_name(title).context("specify a provider by its URL")?, title)
            }
            _ => (title, ""),
        };
        if let Some(other) = self.declared(kind, name) {
            bail!("it is declared as {} too, and names are case-insensitive", other.name);
        }
        let is_reserved = kind == EntityKind::Policy && built_in_policy(name).is_some();
        ensure!(!is_reserved, "that is the name of a built-in policy");
        check_distinct("tag", table.tags.keys())?;

        let max_session_s = table.max_session.map(|span| span.0.as_secs().max(1));
        let mut entity = Entity {
            kind,
            account: self.account.to_owned(),
            name: name.to_owned(),
            url: url.to_owned(),
            path: table.path,
            description: table.description,
            tags: table.tags,
            client_ids: table.client_ids,
            max_session_s: max_session_s.map_or(0, |given| given.try_into().unwrap_or(u32::MAX)),
            ..Entity::default()
        };

        // Resolve the references.
        for name in &table.policies {
            let own = || self.declared(EntityKind::Policy, name).map(|own| own.name.as_str());
            let found = built_in_policy(name).map(|policy| policy.name).or_else(own);
            let unknown = || format!("the policy {name} is neither built in nor in this file");
            entity.attached_policies.push(PolicyRef::named(found.with_context(unknown)?));
        }
        for name in &table.groups {
            let found = self.declared(EntityKind::Group, name);
            let found = found.with_context(|| format!("the group {name} is not in this file"))?;
            entity.groups.push(found.name.clone());
        }

        // Read the documents.
        let grant_names: Vec<_> = table.grants.iter().map(BucketGrant::policy_name).collect();
        check_distinct("grant or inline policy", table.inline_policies.keys().chain(&grant_names))?;
        for (name, grant) in grant_names.into_iter().zip(&table.grants) {
            ensure!(!grant.allow.is_empty(), "the grant for {} allows nothing", grant.place());
            entity.inline_policies.insert(name, grant.policy().into());
            self.declaration.granted_buckets.insert(grant.bucket.clone());
        }
        for (name, given) in table.inline_policies {
            let text = self.policy(given, Policy::parse_identity);
            let text = text.with_context(|| format!("inline_policies.{name}"))?;
            entity.inline_policies.insert(name, text.into());
        }
        if let Some(given) = table.trust_policy {
            let text = self.policy(given, Policy::parse_trust).context("trust_policy")?;
            entity.trust_policy = Some(text.into());
        }
        if let Some(given) = table.document {
            let document = self.policy(given, Policy::parse_identity).context("document")?.into();
            entity.versions = vec![PolicyVersion { number: 0, created_ms: 0, document }];
        }

        for key in table.keys {
            entity.access_keys.push(self.add_key(Some(name), key).context("keys")?);
        }

        meta::check_entity(&with_defaults(entity.clone()), meta::IamLimits::Aws)
            .map_err(|error| anyhow!(error))?;
        self.positions
            .insert((kind.name(), name.to_ascii_lowercase()), self.declaration.entities.len());
        self.declaration.entities.push(entity);
        Ok(())
    }

    fn declared(&self, kind: EntityKind, name: &str) -> Option<&Entity> {
        let at = self.positions.get(&(kind.name(), name.to_ascii_lowercase()))?;
        Some(&self.declaration.entities[*at])
    }

    /// Returns the key's id.
    fn add_key(&mut self, user: Option<&str>, key: Value) -> anyhow::Result<String> {
        let KeyTable { access_key, secret_file, secret_env, expires } = parse(key)?;
        let secret = match (secret_file, secret_env) {
            (Some(file), None) => Some(secret_of_file(&self.directory.join(file))?),
            (None, Some(variable)) => Some(secret_of_variable(&variable)?),
            (None, None) => None,
            (Some(_), Some(_)) => bail!("specify either secret_file or secret_env"),
        };
        secret.iter().for_each(|secret| self.hash(&secret.0));
        meta::check_access_key(&access_key, secret.as_ref(), meta::IamLimits::Aws)
            .map_err(|error| anyhow!(error))?;

        let wrong = "write expires as 2030-01-31 or 2030-01-31T12:00:00Z";
        let expires_ms = expires.map(|given| parse_time(&given).context(wrong)).transpose()?;
        let key = DeclaredKey { user: user.map(str::to_owned), secret, expires_ms };
        let earlier = self.declaration.keys.insert(access_key.clone(), key);
        ensure!(earlier.is_none(), "the key {access_key} is declared twice");
        Ok(access_key)
    }

    fn add_bucket(&mut self, name: &str, mut table: Table) -> anyhow::Result<()> {
        let name = BucketName::new(name)?;
        let fields: Vec<_> = SETTINGS.iter().map(|setting| setting.field).collect();
        check_fields(&table, &format!("quota, {}", fields.join(", ")))?;

        let mut settings = BucketSettings::default();
        if let Some(quota) = table.remove("quota") {
            let BucketQuotaTable { bytes, objects } = parse(quota).context("quota")?;
            settings.quota = Some(Quota { bytes: bytes.map(|size| size.0), count: objects });
        }
        for setting in &SETTINGS {
            let Some(given) = table.remove(setting.field) else { continue };
            let given = match setting.field {
                POLICY => self.policy_text(given).map(Value::String),
                // A tag can have the name "file".
                "tags" => Ok(given),
                _ => self.included(given),
            };
            let value = given.and_then(|given| setting.normalize(&name, given));
            settings.values.insert(setting.field, value.context(setting.field)?);
        }

        let is_versioned = settings.values.get(VERSIONING) == Some(&Value::Boolean(true));
        let is_locked = settings.values.contains_key(OBJECT_LOCK);
        ensure!(is_versioned || !is_locked, "object_lock needs versioning = true");
        let is_replicated = settings.values.contains_key(REPLICATION);
        ensure!(is_versioned || !is_replicated, "replication needs versioning = true");
        self.declaration.buckets.insert(name, settings);
        Ok(())
    }

    /// Returns the text of the file that `{ file = "PATH" }` names, or else the value itself.
    fn included(&self, given: Value) -> anyhow::Result<Value> {
        let table = given.as_table().filter(|table| table.len() == 1);
        let Some(path) = table.and_then(|table| table.get("file")?.as_str()) else {
            return Ok(given);
        };
        let text = crate::input::read_file(&self.directory.join(path))?;
        self.hash(&text);
        Ok(text.into())
    }

    fn policy_text(&self, given: Value) -> anyhow::Result<String> {
        Ok(policy_text(self.included(given)?)?.replace(ACCOUNT_VARIABLE, self.account))
    }

    /// Returns the text of a policy that `parse` accepts.
    fn policy(
        &self,
        given: Value,
        parse: fn(&str) -> Result<Policy, auth::PolicyError>,
    ) -> anyhow::Result<String> {
        let text = self.policy_text(given)?;
        parse(&text).map_err(|error| anyhow!(error.with_details()))?;
        Ok(text)
    }
}

/// Gives an entity the path and the duration of a new one, unless it has its own.
pub(super) fn with_defaults(mut entity: Entity) -> Entity {
    if entity.path.is_empty() {
        entity.path = "/".to_owned();
    }
    if entity.kind == EntityKind::Role && entity.max_session_s == 0 {
        entity.max_session_s = SESSION_DEFAULT_S;
    }
    entity
}

fn parse<T: for<'de> Deserialize<'de>>(value: impl Into<Value>) -> anyhow::Result<T> {
    let one_line = |error: toml::de::Error| anyhow!(error.to_string().trim().replace('\n', " "));
    value.into().try_into().map_err(one_line)
}

/// Removes a section from the file, and returns its tables by their names.
fn take_section(root: &mut Table, section: &str) -> anyhow::Result<BTreeMap<String, Table>> {
    let Some(tables) = root.remove(section) else { return Ok(BTreeMap::new()) };
    parse(tables).ok().with_context(|| format!("write each of the {section} as [{section}.NAME]"))
}

/// Refuses `keys` of another form. The parser's message would quote them.
fn check_keys_are_tables(table: &Table) -> anyhow::Result<()> {
    let is_list = |keys: &Value| keys.as_array().is_some_and(|it| it.iter().all(Value::is_table));
    let form = "write keys = [{ access_key = \"ID\", secret_file = \"PATH\" }]";
    ensure!(table.get("keys").is_none_or(is_list), form);
    Ok(())
}

/// Refuses fields that are not in a list with commas.
fn check_fields(table: &Table, known: &str) -> anyhow::Result<()> {
    match table.keys().find(|field| !known.split(", ").any(|known| known == *field)) {
        Some(field) => bail!("{field} is not a known field. The fields are {known}"),
        None => Ok(()),
    }
}

fn check_distinct<'a>(what: &str, names: impl Iterator<Item = &'a String>) -> anyhow::Result<()> {
    let mut seen = BTreeSet::new();
    for name in names {
        let is_new = seen.insert(name.to_ascii_lowercase());
        ensure!(is_new, "the {what} {name} is declared twice (names are case-insensitive)");
    }
    Ok(())
}

/// Parses a time or a day. Without an offset, it is in UTC.
fn parse_time(given: &Value) -> Option<UnixMs> {
    let text =
        given.as_datetime().map(ToString::to_string).or(given.as_str().map(str::to_owned))?;
    let time = crate::point_in_time::absolute(&text, TimeZone::UTC)?.timestamp();
    time.as_millisecond().try_into().ok()
}
