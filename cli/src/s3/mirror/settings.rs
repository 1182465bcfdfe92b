//! Copies the settings of a bucket, such as its policy and its lifecycle rules.
//!
//! Invariants:
//! * A setting is copied whole or not at all.
//! * No setting of a bucket changes if that has objects from others. A policy could publish them,
//!   and a lifecycle rule could delete them.
//! * A setting that a client has changed since it was copied is written only with `--recopy`.
//! * A setting is removed, and a policy or default retention is replaced, only with `--delete`.
//! * The default retention and encryption, the lifecycle rules and the policy wait until the copies
//!   are complete.

use anyhow::{Context, anyhow, ensure};
use auth::Policy;
use s3_client::{Element, SettingChange};

use super::bucket::BucketMirror;
use super::minio;
use super::options::Property;
use mirror::remote::RemoteBucket;
use mirror::source::Source;

/// A kind of setting.
struct BucketSetting {
    /// Its name in a request.
    name: &'static str,
    /// Its name for people.
    shown: &'static str,
    handling: Handling,
}

#[derive(Clone, Copy, PartialEq)]
enum Handling {
    /// It is copied, and the target may have one that the source lacks.
    Copied,
    /// It is copied, and the target must not have one that the source lacks.
    Mirrored,
    /// It is only compared, because it refers to something outside the bucket.
    Compared,
}

const fn setting(name: &'static str, shown: &'static str, handling: Handling) -> BucketSetting {
    BucketSetting { name, shown, handling }
}

const OBJECT_LOCK: &str = "object-lock";
const BLOCK: &str = "publicAccessBlock";
const ENCRYPTION: &str = "encryption";
const LIFECYCLE: &str = "lifecycle";
const NOTIFICATION: &str = "notification";
const OWNERSHIP: &str = "ownershipControls";
const POLICY: &str = "policy";

/// All settings, in the order in which they are written. The policy comes last, because it can
/// forbid the other writes.
const SETTINGS: [BucketSetting; 12] = [
    setting(OBJECT_LOCK, "object lock configuration", Handling::Copied),
    setting(ENCRYPTION, "default encryption", Handling::Copied),
    setting(OWNERSHIP, "ownership controls", Handling::Copied),
    setting(BLOCK, "public access block", Handling::Copied),
    setting("tagging", "tags", Handling::Mirrored),
    setting("cors", "CORS rules", Handling::Mirrored),
    setting("website", "website configuration", Handling::Mirrored),
    setting(LIFECYCLE, "lifecycle rules", Handling::Mirrored),
    setting("logging", "logging configuration", Handling::Compared),
    setting(NOTIFICATION, "notification configuration", Handling::Compared),
    setting("replication", "replication configuration", Handling::Compared),
    setting(POLICY, "policy", Handling::Mirrored),
];

const CHANGED_IN_TARGET: &str = "it was changed in the target, and only --recopy overwrites that";

/// A public access block that allows public policies, but still no public ACLs.
const ONLY_ACLS_BLOCKED: &str = "<PublicAccessBlockConfiguration>\
    <BlockPublicAcls>true</BlockPublicAcls><IgnorePublicAcls>true</IgnorePublicAcls>\
    <BlockPublicPolicy>false</BlockPublicPolicy>\
    <RestrictPublicBuckets>false</RestrictPublicBuckets></PublicAccessBlockConfiguration>";

/// A setting in a form that does not depend on how the server writes it.
#[derive(PartialEq)]
enum SettingDocument {
    Json(serde_json::Value),
    Xml(Element),
}

impl SettingDocument {
    fn parse(text: &str) -> Option<Self> {
        match serde_json::from_str(text) {
            Ok(policy) => Some(Self::Json(minio::sorted(policy))),
            Err(_) => Element::parse(text).map(Self::Xml),
        }
    }
}

/// Returns whether a server has refused a policy because it lacks a user or role.
fn is_unknown_principal(error: &anyhow::Error) -> bool {
    let refusal = error.downcast_ref::<s3_client::Error>().and_then(s3_client::Error::s3);
    refusal.is_some_and(|it| it.code == "MalformedPolicy" && it.message.contains("principal"))
}

fn is_not_implemented(error: &anyhow::Error) -> bool {
    let refusal = error.downcast_ref::<s3_client::Error>().and_then(s3_client::Error::s3);
    refusal.is_some_and(|it| it.code == "NotImplemented")
}

/// Returns an XML document as Ferrozone would store it, or why it would refuse it.
fn normalized(text: &str) -> anyhow::Result<String> {
    let root = Element::parse(text).context("it is not XML")?.name;
    gateway::normalize_bucket_document(&root, text).map_err(|error| anyhow!(error))
}

/// Returns the prefixes of the target's lifecycle rules that delete by age and that the source
/// lacks. Filters by tag and size are taken to match. Unless the copies keep their keys, a rule
/// with a prefix means other objects in the source.
pub(super) async fn expiring_prefixes(
    source: RemoteBucket<'_, dyn Source>,
    target: RemoteBucket<'_>,
    keeps_keys: bool,
) -> anyhow::Result<Vec<String>> {
    let rules = target.expiration_rules().await?;
    // Rules that cannot be read excuse none of the target's.
    let known = source.expiration_rules().await.unwrap_or_default();

    let own = rules.iter().filter_map(|rule| {
        let paths: [&[&str]; 3] =
            [&["Prefix"], &["Filter", "Prefix"], &["Filter", "And", "Prefix"]];
        let prefix = paths.into_iter().find_map(|path| rule.find(path));
        let is_known = known.contains(rule) && (keeps_keys || prefix.is_none());
        (!is_known).then(|| prefix.map(|prefix| prefix.text.clone()).unwrap_or_default())
    });
    Ok(own.collect())
}

/// The settings of a bucket on either server.
pub(super) trait BucketSettings {
    /// Returns the enabled lifecycle rules that delete by age, without their ids.
    async fn expiration_rules(&self) -> anyhow::Result<Vec<Element>>;

    /// Returns the default retention, with its mode and period.
    async fn default_retention(&self) -> anyhow::Result<Option<Element>>;

    /// Returns a setting, or `None` if it sets nothing.
    async fn setting(&self, name: &str) -> anyhow::Result<Option<String>>;

    async fn has_object_lock(&self) -> anyhow::Result<bool>;
}

impl<S: Source + ?Sized> BucketSettings for RemoteBucket<'_, S> {
    async fn expiration_rules(&self) -> anyhow::Result<Vec<Element>> {
        let root = self.setting(LIFECYCLE).await?.and_then(|text| Element::parse(&text));
        let mut rules = root.unwrap_or_default().children;
        rules.retain(|rule| {
            let days = rule.find(&["Expiration", "Days"]);
            rule.find(&["Status"]).is_some_and(|status| status.text == "Enabled")
                && days.or(rule.find(&["NoncurrentVersionExpiration"])).is_some()
        });
        for rule in &mut rules {
            rule.children.retain(|child| child.name != "ID");
        }
        Ok(rules)
    }

    async fn default_retention(&self) -> anyhow::Result<Option<Element>> {
        let root = self.xml(None, OBJECT_LOCK).await?;
        Ok(root.find(&["Rule", "DefaultRetention"]).cloned())
    }

    async fn setting(&self, name: &str) -> anyhow::Result<Option<String>> {
        let text = match name {
            ENCRYPTION => self.default_encryption().await?,
            _ => self.document(None, name).await?,
        };
        let Some(text) = text else { return Ok(None) };

        match SettingDocument::parse(&text).context("it is neither XML nor JSON")? {
            SettingDocument::Xml(root) if root.children.is_empty() => Ok(None),
            SettingDocument::Xml(_) => Ok(Some(normalized(&text).unwrap_or(text))),
            SettingDocument::Json(_) => Ok(Some(text)),
        }
    }

    async fn has_object_lock(&self) -> anyhow::Result<bool> {
        Ok(self.setting(OBJECT_LOCK).await?.is_some())
    }
}

impl BucketMirror<'_> {
    /// Copies the settings, and returns how the buckets still differ.
    pub(super) async fn update_settings(&self) -> Vec<String> {
        let mut differences = Vec::new();
        let mut check = |shown: &str, outcome: anyhow::Result<()>| {
            differences.extend(outcome.err().map(|error| format!("{shown}: {error:#}")));
        };

        for setting in &SETTINGS {
            let is_lock = setting.name == OBJECT_LOCK;
            if self.args.wants(if is_lock { Property::Locks } else { Property::Settings }) {
                check(setting.shown, self.update_setting(setting).await);
            }
        }
        if self.args.wants(Property::Acls) {
            check("ACL", self.compare_acl().await);
        }
        if self.is_from_minio && self.args.wants(Property::Settings) {
            check("versioning", self.check_minio_versioning().await);
        }
        if self.is_from_minio && self.args.wants(Property::Quotas) {
            check("quota", self.update_quota().await);
        }
        differences
    }

    async fn update_setting(&self, setting: &BucketSetting) -> anyhow::Result<()> {
        let BucketSetting { name, shown, handling } = *setting;
        // The drop-in mode has MinIO's CORS setting, and its targets for events.
        let handling =
            if self.args.is_drop_in && name == NOTIFICATION { Handling::Copied } else { handling };
        if name == "cors" && self.is_from_minio && !self.args.is_drop_in {
            let note = "MinIO's CORS setting is for the whole server, and is not copied. Buckets \
                        that browsers use need `ferrozone bucket cors`";
            self.report.note_once(note.to_owned())?;
        }
        let mut wanted = self.source.setting(name).await?;
        if name == POLICY {
            wanted = wanted.and_then(auth::principals::without_void_grants);
        }
        let mut narrowed = Vec::new();
        if let Some(policy) = wanted.as_deref().filter(|_| name == POLICY && self.is_from_minio) {
            (wanted, narrowed) = minio::bucket_policy(policy, self.source.name)?;
        }

        if let Some(rules) = wanted.as_deref().filter(|_| name == LIFECYCLE && self.is_from_minio) {
            wanted = self.without_tiers(rules)?;
        }

        // Most of MinIO's buckets cannot have these two, so the user has to set them in the target.
        let is_own = self.is_from_minio && matches!(name, "cors" | "website");
        if wanted.is_none() && (handling != Handling::Mirrored || is_own) {
            return Ok(());
        }
        let found = if self.is_absent { None } else { self.target.setting(name).await? };

        let adapted = match wanted.as_deref().filter(|_| name == POLICY) {
            Some(policy) => self.with_target_account(policy).await,
            None => None,
        };

        let [new, adapted_new, old] =
            [&wanted, &adapted, &found].map(|it| it.as_deref().and_then(SettingDocument::parse));
        if new != old && (adapted_new.is_none() || adapted_new != old) {
            ensure!(handling != Handling::Compared, "the target lacks it, and it cannot be copied");
            let has_rule =
                |it: &Option<String>| it.as_ref().is_some_and(|it| it.contains("<Rule>"));
            // Users are told to remove a default retention while unlocked objects are copied.
            let is_lifted = name == OBJECT_LOCK && !has_rule(&found);
            let is_changed = self.record.is_setting_changed(name, found.as_deref());
            ensure!(is_lifted || !is_changed, CHANGED_IN_TARGET);
            ensure!(
                !self.has_foreign_objects.get(),
                "it differs, and stays as it is because the target has objects from others"
            );
            let is_removal =
                wanted.is_none() || (name == OBJECT_LOCK && has_rule(&found) && !has_rule(&wanted));
            ensure!(
                !is_removal || self.may_delete.get(),
                "the source lacks what the target has, and only --delete removes that"
            );

            // These decide who may read and what may be deleted.
            let protects = |it: &Option<String>| match name {
                OBJECT_LOCK => has_rule(it),
                _ => name == POLICY && it.is_some(),
            };
            ensure!(
                !protects(&found) || self.may_delete.get(),
                "the target has another one, and only --delete replaces that"
            );
            ensure!(
                !self.is_incomplete.get()
                    || !(protects(&wanted) || matches!(name, LIFECYCLE | ENCRYPTION)),
                "it waits for a run in which every object is copied and its lock is compared"
            );

            let mut written = self.write_setting(name, found.as_deref(), wanted).await;
            if adapted.is_some() && written.as_ref().is_err_and(is_unknown_principal) {
                written = self.write_setting(name, found.as_deref(), adapted).await;
                if written.is_ok() {
                    let what = "refers to the users and roles of its own account";
                    self.report.note_once(format!("the policy of {} {what}", self.to))?;
                }
            }
            if written.as_ref().is_err_and(is_not_implemented) && self.is_only_guard(name).await? {
                return self
                    .report
                    .note_once(format!("the target cannot have the {shown} of buckets"));
            }
            written.context(match name {
                NOTIFICATION => {
                    "it was not copied. Define its targets with MINIO_NOTIFY_* variables"
                }
                _ => "it was not copied",
            })?;
            self.report.updated(format!("the {shown} of {}", self.to))?;
            self.note_written(name).await?;
        } else {
            self.record.note_setting(name, found.as_deref());
        }

        if !narrowed.is_empty() {
            let reason = format!("it allows less than in MinIO: {}", narrowed.join(", "));
            ensure!(self.args.is_drop_in, reason);
            self.report.dropped(&format!("the policy of {}", self.to), reason)?;
        }
        Ok(())
    }

    /// Returns whether a setting only guards against later changes. Every new bucket has these two.
    async fn is_only_guard(&self, name: &str) -> anyhow::Result<bool> {
        Ok(name == OWNERSHIP || (name == BLOCK && self.source.setting(POLICY).await?.is_none()))
    }

    /// Returns MinIO's lifecycle rules as they can apply here.
    fn without_tiers(&self, rules: &str) -> anyhow::Result<Option<String>> {
        let imported = gateway::import_minio_lifecycle(rules);
        let imported = imported.map_err(|error| anyhow!(error)).context("it was not copied")?;
        if imported.had_transitions {
            self.report.note_once(format!("the objects of {} will not move to a tier", self.to))?;
        }
        Ok(imported.document)
    }

    /// Records a setting as the target has stored it.
    async fn note_written(&self, name: &str) -> anyhow::Result<()> {
        if !self.args.dry_run {
            self.record.note_setting(name, self.target.setting(name).await?.as_deref());
        }
        Ok(())
    }

    /// Returns a policy with the account of the target's owner in place of that of the source's.
    /// Each server draws its own ids. None if that changes no user or role, or an owner is unknown.
    async fn with_target_account(&self, policy: &str) -> Option<String> {
        if self.is_absent || auth::principals::named_in(policy).is_empty() {
            return None;
        }
        let account_of =
            |acl: Element| Some(wire::om::account_id(&acl.find(&["Owner", "ID"])?.text));
        let from = account_of(self.source.xml(None, "acl").await.ok()?)?;
        let to = account_of(self.target.xml(None, "acl").await.ok()?)?;

        // An id stands in an ARN or by itself.
        let adapted = policy.replace(&format!("::{from}:"), &format!("::{to}:"));
        let adapted = adapted.replace(&format!("\"{from}\""), &format!("\"{to}\""));
        (adapted != policy).then_some(adapted)
    }

    /// Replaces or deletes a setting of the target, which was `seen` when that was decided.
    async fn write_setting(
        &self,
        name: &str,
        seen: Option<&str>,
        document: Option<String>,
    ) -> anyhow::Result<()> {
        let bucket = self.target.name;
        let Some(document) = document else {
            return self.replace_unchanged(name, seen, SettingChange::Delete).await;
        };

        // A dry run asks our own parsers what the target would say.
        let parsed = match name {
            POLICY => Policy::parse(document.trim().as_bytes(), bucket)
                .map(|policy| policy.is_public())
                .map_err(|error| anyhow!(error.with_details())),
            _ => normalized(&document).map(|_| false),
        };
        if matches!(parsed, Ok(true)) {
            self.allow_public_policy().await?;
        }
        if self.args.dry_run {
            return parsed.map(drop);
        }
        self.replace_unchanged(name, seen, SettingChange::put(name, document)).await
    }

    async fn replace_unchanged(
        &self,
        name: &str,
        seen: Option<&str>,
        change: SettingChange,
    ) -> anyhow::Result<()> {
        if self.args.dry_run {
            return Ok(());
        }
        let decide = async |_: Option<String>| {
            let is_unchanged = self.target.setting(name).await?.as_deref() == seen;
            ensure!(is_unchanged, "it was changed in the target during this run");
            Ok(change.clone())
        };
        self.target.client.update_setting(self.target.name, name, decide).await
    }

    /// Lifts the block that a new bucket has, unless the source has one too.
    async fn allow_public_policy(&self) -> anyhow::Result<()> {
        if self.source.setting(BLOCK).await?.is_some() {
            return Ok(());
        }
        let found = if self.is_absent { None } else { self.target.setting(BLOCK).await? };
        if let Some(found) = found.as_deref() {
            let is_changed = self.record.is_setting_changed(BLOCK, Some(found));
            ensure!(!is_changed, "its public access block: {CHANGED_IN_TARGET}");
            let change = SettingChange::put(BLOCK, ONLY_ACLS_BLOCKED.to_owned());
            self.replace_unchanged(BLOCK, Some(found), change).await?;
        }
        self.note_written(BLOCK).await?;
        self.report.note_once(format!("{} gets a public policy, as in the source", self.to))
    }

    async fn compare_acl(&self) -> anyhow::Result<()> {
        let grants = self.source.grants(None).await?;
        let is_equal =
            grants.is_empty() || (!self.is_absent && self.target.grants(None).await? == grants);
        ensure!(is_equal, "the target lacks it, and it cannot be copied");
        Ok(())
    }

    async fn check_minio_versioning(&self) -> anyhow::Result<()> {
        let root = self.source.xml(None, "versioning").await?;
        if root.children.iter().any(|child| child.name.starts_with("Exclude")) {
            let reason =
                "the source excludes some objects from it, and the target keeps versions of all";
            ensure!(self.args.is_drop_in, reason);
            self.report.note_once(format!("the versioning of {}: {reason}", self.to))?;
        }
        Ok(())
    }
}
