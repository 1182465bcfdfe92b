//! Lifecycle rules under faults: they remove what they name, and nothing else.
//!
//! Each round writes new keys before its fault. Some of their versions are named by rules, which
//! remove them a few seconds later. The others must stay and be readable. A legal hold keeps
//! versions that rules name, until it ends after the last round.
//!
//! The buckets of the other clients have the same rules, which name none of their keys. If one of
//! these is removed, the checker sees it.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::wait_until_every;
use http::{HeaderMap, HeaderValue};
use s3_client::{Payload, S3Client};
use tokio::runtime::Runtime;

use super::{POLL_INTERVAL, versions};

/// Length of a day for the rules.
pub(super) const DAY: &str = "5s";
/// Maximum time until rules have removed everything they name. An object goes in three steps, a day
/// after one another: it gets a delete marker, its versions go, and the marker goes.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(120);
const BUCKET: &str = "chaos-rules";

/// The rules: a filter and what is removed.
const RULES: [(&str, &str); 3] = [
    (
        "<Prefix>old/</Prefix>",
        "<Expiration><Days>1</Days></Expiration><NoncurrentVersionExpiration>\
         <NoncurrentDays>1</NoncurrentDays></NoncurrentVersionExpiration>",
    ),
    (
        "<Tag><Key>temporary</Key><Value>yes</Value></Tag>",
        "<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays>\
         </NoncurrentVersionExpiration>",
    ),
    (
        "<Prefix>few/</Prefix>",
        "<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays>\
         <NewerNoncurrentVersions>2</NewerNoncurrentVersions></NoncurrentVersionExpiration>",
    ),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum VersionKind {
    Plain,
    Tagged,
    /// With a legal hold.
    Held,
    DeleteMarker,
}
use VersionKind::{DeleteMarker, Held, Plain, Tagged};

/// The keys that each round writes. Each has its versions, the oldest first, and says which of them
/// rules remove.
const KEYS: [(&str, &[(VersionKind, bool)]); 6] = [
    ("kept/", &[(Plain, false), (DeleteMarker, false), (Plain, false), (DeleteMarker, false)]),
    ("old/", &[(Plain, true), (Plain, true)]),
    ("old/deleted/", &[(Plain, true), (DeleteMarker, true)]),
    ("old/held/", &[(Plain, true), (Held, false), (Plain, true)]),
    ("few/", &[(Plain, true), (Plain, true), (Plain, false), (Plain, false), (Plain, false)]),
    ("tagged/", &[(Tagged, true), (Plain, false), (Tagged, false)]),
];

/// A version that was written.
struct WrittenVersion {
    key: String,
    id: String,
    kind: VersionKind,
    body: String,
    should_expire: bool,
}

/// The bucket whose versions rules remove.
pub(super) struct LifecycleTest<'a> {
    runtime: &'a Runtime,
    gateway: S3Client,
    written: Vec<WrittenVersion>,
    /// Number of versions that were written before the last round.
    earlier: usize,
}

impl<'a> LifecycleTest<'a> {
    /// Creates the bucket, and gives the rules to all buckets.
    pub(super) fn begin(runtime: &'a Runtime, gateway: S3Client) -> Result<Self> {
        let rule = |(filter, action)| {
            format!("<Rule><Filter>{filter}</Filter><Status>Enabled</Status>{action}</Rule>")
        };
        let rules: String = RULES.into_iter().map(rule).collect();
        let rules = format!("<LifecycleConfiguration>{rules}</LifecycleConfiguration>");
        let lock = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>\
                    </ObjectLockConfiguration>";

        runtime.block_on(async {
            gateway.create_bucket(BUCKET, None).await?;
            gateway.set_versioning(BUCKET, true).await?;
            gateway.put_document(BUCKET, "", &[("object-lock", "")], lock.to_owned()).await?;
            for bucket in [BUCKET, super::BUCKET, versions::BUCKET] {
                gateway.put_document(bucket, "", &[("lifecycle", "")], rules.clone()).await?;
            }
            anyhow::Ok(())
        })?;
        Ok(Self { runtime, gateway, written: Vec::new(), earlier: 0 })
    }

    /// Writes the versions of a round while no fault is active.
    pub(super) fn write_versions(&mut self, round: u64) -> Result<()> {
        self.earlier = self.written.len();
        for (folder, versions) in KEYS {
            for (number, (kind, should_expire)) in versions.iter().enumerate() {
                let (key, body) =
                    (format!("{folder}{round}"), format!("{folder}{round}: {number}"));
                let headers = self.runtime.block_on(self.write(&key, *kind, &body));
                let headers = headers.with_context(|| format!("write {key}"))?;
                let id = headers.get("x-amz-version-id").and_then(|id| id.to_str().ok());
                let id = id.context("an answer names no version")?.to_owned();
                self.written.push(WrittenVersion {
                    key,
                    id,
                    kind: *kind,
                    body,
                    should_expire: *should_expire,
                });
            }
        }
        Ok(())
    }

    async fn write(
        &self,
        key: &str,
        kind: VersionKind,
        body: &str,
    ) -> Result<HeaderMap, s3_client::Error> {
        let mut headers = HeaderMap::new();
        match kind {
            Plain => {}
            Tagged => {
                drop(headers.insert("x-amz-tagging", HeaderValue::from_static("temporary=yes")))
            }
            Held => {
                drop(headers.insert("x-amz-object-lock-legal-hold", HeaderValue::from_static("ON")))
            }
            DeleteMarker => return self.gateway.delete_object(BUCKET, key).await,
        }
        let payload = Payload::from(body.as_bytes().to_vec());
        Ok(self.gateway.put_object_with(BUCKET, key, payload, headers).await?.headers)
    }

    /// Fails if a version is gone that no rule names, or if one of the last round cannot be read.
    pub(super) fn check_newest(&self) -> Result<()> {
        self.check(self.earlier)
    }

    /// Waits until rules have removed all that they name, also what holds have kept until now.
    /// Nothing else may be gone.
    pub(super) fn finish(mut self) -> Result<()> {
        self.wait_removed()?;
        self.check(0)?;

        let release = "<LegalHold><Status>OFF</Status></LegalHold>";
        for version in self.written.iter_mut().filter(|version| version.kind == Held) {
            let query = [("legal-hold", ""), ("versionId", version.id.as_str())];
            let released =
                self.gateway.put_document(BUCKET, &version.key, &query, release.to_owned());
            self.runtime.block_on(released).context("end a legal hold")?;
            version.should_expire = true;
        }

        self.wait_removed()?;
        self.check(0)
    }

    fn check(&self, read_from: usize) -> Result<()> {
        let listed = self.listed()?;
        for (number, version) in
            self.written.iter().enumerate().filter(|(_, version)| !version.should_expire)
        {
            let WrittenVersion { key, id, body, .. } = version;
            ensure!(
                listed.contains(&(key.clone(), id.clone())),
                "no rule names {body:?}, and it is gone"
            );

            if number >= read_from && version.kind != DeleteMarker {
                let read = async {
                    self.gateway.get_version(BUCKET, key, id).await?.bytes(body.len() + 1).await
                };
                let found =
                    self.runtime.block_on(read).with_context(|| format!("read {body:?}"))?;
                ensure!(found == body.as_bytes(), "{body:?} has other bytes: {found:?}");
            }
        }
        Ok(())
    }

    /// Waits until no version is left that rules name, and nothing of a key if they name all of its
    /// versions.
    fn wait_removed(&self) -> Result<()> {
        let kept: BTreeSet<&str> = self
            .written
            .iter()
            .filter(|version| !version.should_expire)
            .map(|version| version.key.as_str())
            .collect();
        let named = self.written.iter().filter(|version| version.should_expire);
        let named: BTreeSet<(String, String)> =
            named.map(|version| (version.key.clone(), version.id.clone())).collect();

        wait_until_every(POLL_INTERVAL, "rules to remove what they name", REMOVAL_TIMEOUT, || {
            let listed = self.listed()?;
            let may_stay = |version: &(String, String)| {
                !named.contains(version) && kept.contains(version.0.as_str())
            };
            Ok(listed.iter().all(may_stay).then_some(()))
        })
    }

    /// Returns the key and the id of each version.
    fn listed(&self) -> Result<BTreeSet<(String, String)>> {
        self.runtime.block_on(async {
            let (mut pages, mut listed) = (self.gateway.version_pages(BUCKET, ""), BTreeSet::new());
            while let Some(page) = pages.next().await? {
                listed.extend(page.into_iter().map(|version| (version.key, version.version_id)));
            }
            Ok(listed)
        })
    }
}
