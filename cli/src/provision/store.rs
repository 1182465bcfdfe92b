//! Reads what a server has, and writes the steps of a plan to it.

use std::collections::BTreeMap;

use admin_api::{
    Client, DeleteAccessKey, DeleteBucket, ErrorResponse, GetAccount, ImportAccessKey,
    ImportAccount, ListAccessKeys, ListAccounts, ListTargets, SetAccount, SetBucketQuota,
    SetTarget,
};
use anyhow::{Context, ensure};
use futures_util::future::join_all;
use s3_client::S3Client;
use toml::Value;
use wire::names::BucketName;
use wire::om::operator::{NamespaceBucket, Quota};
use wire::om::{
    AccessKeyInfo, Account, AccountQuota, ChangeTarget, Edit, Entity, EntityKind, PolicyDialect,
    PolicyDocument, TargetAction, TargetInfo,
};

use super::file::{BucketSettings, SECTIONS};
use crate::address::s3_volume;
use crate::api::buckets_in;
use crate::iam::AccountEntities;
use crate::setting::{POLICY, SETTINGS, Setting};

/// A server. The settings of buckets go through S3, and all else through the admin API.
pub(super) struct Store<'a> {
    pub(super) api: &'a Client,
    pub(super) s3: S3Client,
    /// The first account, in which the file declares everything.
    pub(super) account: Account,
}

/// What a server has, apart from the settings of buckets.
pub(super) struct Inventory {
    pub(super) accounts: Vec<Account>,
    /// The entities of the first account, in the order of [`SECTIONS`].
    pub(super) entities: Vec<Entity>,
    /// By the ids of entities, in which ways their policies from MinIO allow less in `entities`.
    pub(super) losses: BTreeMap<String, Vec<String>>,
    /// The keys of all accounts by their ids, each with the twelve-digit id of its account.
    pub(super) keys: BTreeMap<String, (String, AccessKeyInfo)>,
    /// The buckets of all accounts.
    pub(super) buckets: BTreeMap<BucketName, NamespaceBucket>,
    pub(super) targets: Vec<TargetInfo>,
}

/// One call that changes a server.
pub(super) enum Step {
    EditEntity(EntityKind, String, Vec<Edit>),
    ImportKey(ImportAccessKey),
    DeleteKey(DeleteAccessKey),
    ImportAccount(ImportAccount),
    CreateBucket(BucketName),
    WriteSetting(SettingWrite),
    SetBucketQuota(BucketName, Quota),
    DeleteBucket(BucketName),
    SetAccountQuota(String, AccountQuota),
    SetTarget(Box<SetTarget>),
    DeleteTarget(String),
}

/// The change of one setting of a bucket.
#[derive(Clone)]
pub(super) struct SettingWrite {
    pub(super) bucket: BucketName,
    pub(super) setting: &'static Setting,
    /// None deletes the setting.
    pub(super) value: Option<Value>,
    /// The line of the value that the plan has shown, or None if the plan creates the bucket.
    pub(super) seen: Option<Option<String>>,
}

impl SettingWrite {
    /// Fails if that would undo a change since the plan.
    async fn run(self, s3: &S3Client) -> anyhow::Result<()> {
        let Self { bucket, setting, value, seen } = self;
        let Some(seen) = seen else { return setting.write(s3, &bucket, value.as_ref()).await };
        let change = |current: Option<Value>| {
            let [old, new] = [&current, &value].map(|it| it.as_ref().map(|it| setting.line(it)));
            ensure!(
                old == seen || old == new,
                ErrorResponse::conflict("it has changed since the plan")
            );
            Ok(value.clone())
        };
        setting.update(s3, &bucket, change).await
    }
}

/// Returns whether S3 has denied a request.
pub(super) fn is_denied(error: &anyhow::Error) -> bool {
    error.downcast_ref::<s3_client::Error>().is_some_and(|error| error.kind() == "AccessDenied")
}

/// Rewrites a policy that has MinIO's meaning, because a file has no dialects and the same text could
/// allow more. Returns in which ways the result allows less.
fn translate(document: &mut PolicyDocument) -> Vec<String> {
    if document.meaning.dialect != PolicyDialect::MinioOnly {
        return Vec::new();
    }
    let translated = || {
        let found = auth::minio::translate(&serde_json::from_str(&document.text).ok()?).ok()?;

        // A policy needs a statement, and no action of `kms:` exists here.
        let mut denied = vec!["kms:*"];
        denied.extend(&found.denied_calls);
        let denial = serde_json::json!({"Effect": "Deny", "Action": denied, "Resource": "*"});
        let denial = (denied.len() > 1 || found.statements.is_empty()).then_some(denial);
        let text = auth::minio::identity_policy(&found.statements, denial).ok()?;
        Some((text, Vec::from_iter(found.losses)))
    };
    let (text, losses) = translated().unwrap_or_else(|| {
        let text = r#"{"Statement":{"Effect":"Deny","Action":"*","Resource":"*"}}"#;
        (text.to_owned(), vec!["it denies everything, because that has failed".to_owned()])
    });
    *document = text.into();
    losses
}

impl Step {
    /// Whether it writes or deletes a bucket's policy.
    pub(super) fn is_policy(&self) -> bool {
        matches!(self, Self::WriteSetting(write) if write.setting.field == POLICY)
    }
}

impl<'a> Store<'a> {
    pub(super) async fn open(api: &'a Client, s3: S3Client) -> anyhow::Result<Self> {
        let account = api.call(GetAccount { account: None }).await?;
        // A wrong address or key must not show only after the first changes.
        s3.list_buckets().await.with_context(|| format!("use S3 at {}", s3.endpoint()))?;
        Ok(Self { api, s3, account })
    }

    fn entities(&self) -> AccountEntities<'a> {
        AccountEntities { api: self.api, account: None }
    }

    pub(super) async fn accounts(&self) -> anyhow::Result<Vec<Account>> {
        Ok(self.api.call_all(|after, max| ListAccounts { after, max }).await?)
    }

    pub(super) async fn inventory(&self) -> anyhow::Result<Inventory> {
        let mut entities = Vec::new();
        for (kind, _) in SECTIONS {
            entities.extend(self.entities().all(kind).await?);
        }

        let accounts = self.accounts().await?;
        let mut keys = BTreeMap::new();
        for Account { id, .. } in &accounts {
            let page =
                |after, max| ListAccessKeys { account: Some(id.clone()), user: None, after, max };
            for key in self.api.call_all(page).await? {
                keys.insert(key.access_key.clone(), (id.clone(), key));
            }
        }

        // A file cannot declare a service account, and as a plain key it would have more rights.
        keys.retain(|_, (_, key)| key.service_account.is_none());
        let mut losses: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for entity in &mut entities {
            let versions = entity.versions.iter_mut().map(|version| &mut version.document);
            let documents = versions.chain(entity.inline_policies.values_mut());
            losses.insert(entity.id.clone(), documents.flat_map(translate).collect());
            entity.access_keys.retain(|id| keys.contains_key(id));
        }

        let buckets = buckets_in(self.api, &s3_volume()).await?;
        let buckets = buckets.into_iter().map(|bucket| (bucket.name.clone(), bucket)).collect();
        let targets = self.api.call(ListTargets { allow_partial: true }).await?;
        Ok(Inventory { accounts, entities, losses, keys, buckets, targets })
    }

    /// Returns whether a bucket belongs to the first account and is not a link.
    pub(super) fn manages(&self, bucket: &NamespaceBucket) -> bool {
        bucket.owner == self.account.canonical_id && bucket.source.is_none()
    }

    pub(super) async fn settings(
        &self,
        bucket: &NamespaceBucket,
    ) -> anyhow::Result<BucketSettings> {
        let reads = SETTINGS.iter().map(|setting| setting.read(&self.s3, &bucket.name));
        let mut settings = BucketSettings {
            quota: Some(bucket.quota).filter(|quota| *quota != Quota::default()),
            ..BucketSettings::default()
        };
        for (setting, read) in SETTINGS.iter().zip(join_all(reads).await) {
            match read {
                // No policy can keep the root user from reading the policy itself.
                Err(error) if is_denied(&error) && setting.field != POLICY => {
                    settings.unreadable.push(setting.field);
                }
                read => settings.values.extend(read?.map(|value| (setting.field, value))),
            }
        }
        Ok(settings)
    }

    pub(super) async fn apply(&self, step: Step) -> anyhow::Result<()> {
        let api = self.api;
        match step {
            Step::EditEntity(kind, name, edits) => self.entities().edit(kind, &name, edits).await?,
            Step::ImportKey(request) => api.call(request).await?,
            Step::DeleteKey(request) => api.call(request).await?,
            Step::ImportAccount(request) => api.call(request).await?,
            Step::SetTarget(request) => drop(api.call(*request).await?),
            Step::DeleteTarget(name) => {
                api.call(ChangeTarget { name, action: TargetAction::Delete }).await?
            }
            Step::CreateBucket(bucket) => self.s3.create_bucket(bucket.as_str(), None).await?,
            Step::WriteSetting(write) => write.run(&self.s3).await?,
            Step::SetBucketQuota(bucket, Quota { bytes, count }) => {
                api.call(SetBucketQuota { volume: s3_volume(), bucket, bytes, count }).await?;
            }
            Step::DeleteBucket(bucket) => {
                api.call(DeleteBucket { volume: s3_volume(), bucket }).await?;
            }
            Step::SetAccountQuota(account, quota) => {
                api.call(SetAccount { account, is_suspended: None, quota: Some(quota) }).await?;
            }
        }
        Ok(())
    }
}
