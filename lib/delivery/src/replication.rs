//! Replicates the objects of one bucket to one S3 target.
//!
//! The source is read through the gateway's own S3 service, with temporary credentials of the
//! access key that has set the rules. So nothing is replicated that this key could not read now.

use std::sync::{Arc, Once};
use std::time::Duration;

use anyhow::{Context, ensure};
use http_client::Proxy;
use mirror::remote::RemoteBucket;
use mirror::replica::{KeyReplication, ReplicaTarget, within_timeout};
use mirror::source::NeedsCustomerKey;
use rpc::service::CallError;
use s3_client::{Config, Credentials, S3Client, S3Error, Versioning};
use tokio::sync::Semaphore;
use tokio::time::Instant;
use wire::clock::{self, UnixMs};
use wire::ids::BucketId;
use wire::names::{BucketName, KeyName};
use wire::om::{
    Authority, BUCKET_CREATED_HEADER, BucketInfo, CHANGES_PER_PAGE, Change, GetBucket, IssueToken,
    ListVersions, Rejection, ReplicationRule, Target, TokenSource, VersionItem,
};

use crate::context::DeliveryContext;
use crate::retry::{AttemptError, Blame};
use crate::tls::url_and_tls;

/// Maximum number of keys that are replicated to one target concurrently.
const CONCURRENT_KEYS_MAX: usize = 32;
/// Maximum number of connections of a client. Each key may copy four parts, and read them from the
/// target too.
const CONNECTIONS_MAX: usize = 8 * CONCURRENT_KEYS_MAX;
/// The clients' own limit for a request. It is never reached, because `mirror` ends a request that
/// makes no progress.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30 * 86_400);
/// How long the credentials for the source are valid, in milliseconds. They are renewed hourly, so
/// a copy has most of this time.
const TOKEN_LIFE_MS: u64 = 36 * 3_600_000;
/// See [`TOKEN_LIFE_MS`].
const TOKEN_RENEWAL_MS: u64 = 3_600_000;
/// How long a client that sets rules waits for the target.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// How often the list of a target's buckets is read at most.
const BUCKET_LIST_INTERVAL: Duration = Duration::from_secs(60);
/// What is found at a target whose bucket does not exist, or never had versioning.
const NO_BUCKET: &str = "none";
/// Maximum length of a bucket's date of creation in characters.
const DATE_CHARS_MAX: usize = 64;

/// The error for a key whose only unreplicated versions are encrypted with SSE-C.
pub(crate) const NEEDS_CUSTOMER_KEY: &str =
    "a version has SSE-C encryption, and only its client has the key";

/// The connection to an S3 target.
pub(crate) struct RemoteTarget {
    client: S3Client,
    bucket: String,
    shared: ReplicaTarget,
    turns: Semaphore,
    /// Logs that it lacks conditional writes.
    unconditional_warning: Once,
}

fn client_config(endpoint: &str) -> anyhow::Result<Config> {
    let (attempts, connections, response_timeout) = (1, CONNECTIONS_MAX, REQUEST_TIMEOUT);
    Ok(Config { attempts, connections, response_timeout, ..Config::new(endpoint.parse()?) })
}

impl RemoteTarget {
    /// Creates the client without connecting.
    pub(crate) fn new(Target { settings, secret, .. }: &Target) -> anyhow::Result<Self> {
        let (url, tls) = url_and_tls(settings)?;
        let scheme = if url.has_tls { "https" } else { "http" };
        let mut config = client_config(&format!("{scheme}://{}", url.authority))?;
        let keys = settings.user.as_ref().zip(secret.as_ref());
        config.credentials =
            keys.map(|(access_key, secret)| Credentials::new(access_key, &secret.0));
        config.region = settings.region.clone().unwrap_or(config.region);
        (config.tls, config.proxy) = (tls, Proxy::of_environment(&config.endpoint));

        Ok(Self {
            client: S3Client::new(config),
            bucket: url.path.to_owned(),
            shared: ReplicaTarget::new(settings.bandwidth),
            turns: Semaphore::new(CONCURRENT_KEYS_MAX),
            unconditional_warning: Once::new(),
        })
    }
}

/// Returns whether an S3 target says that its bucket is missing or keeps no versions. An
/// unreachable target is accepted, so that rules can be configured during an outage.
pub async fn is_unfit_for_replicas(target: &Target) -> bool {
    let Ok(RemoteTarget { client, bucket, .. }) = RemoteTarget::new(target) else { return false };
    match tokio::time::timeout(PROBE_TIMEOUT, client.bucket_versioning(&bucket)).await {
        Ok(Ok(versioning)) => versioning != Versioning::Enabled,
        Ok(Err(error)) => error.is_not_found(),
        Err(_) => false,
    }
}

/// Returns the server's S3 error, if the error contains one.
fn s3_error_of(error: &anyhow::Error) -> Option<&S3Error> {
    error.downcast_ref::<s3_client::Error>()?.s3()
}

/// Replicates one bucket to one target.
pub(crate) struct Replicator {
    context: Arc<DeliveryContext>,
    target: Arc<RemoteTarget>,
    bucket: (BucketName, BucketId),
    rules: Arc<[ReplicationRule]>,
    access_key: String,
    /// Whether the bucket had an object lock when the round began.
    has_locks: bool,
    /// Whether the target was a Ferrozone then.
    is_to_ferrozone: bool,
    /// The client of the source, and when its credentials were issued.
    source: Option<(S3Client, UnixMs)>,
    /// When the list of the target's buckets was last read.
    listed_at: Option<Instant>,
}

impl Replicator {
    pub(crate) fn new(
        context: Arc<DeliveryContext>,
        target: Arc<RemoteTarget>,
        bucket: (BucketName, BucketId),
        rules: Vec<ReplicationRule>,
        access_key: String,
    ) -> Self {
        Self {
            context,
            target,
            bucket,
            rules: rules.into(),
            access_key,
            has_locks: false,
            is_to_ferrozone: false,
            source: None,
            listed_at: None,
        }
    }

    /// Makes the checks that come before each round. Records the identity of the target's bucket in
    /// `found`, even if that bucket is unsuitable.
    pub(crate) async fn prepare(&mut self, found: &mut Option<String>) -> anyhow::Result<()> {
        self.has_locks = self.info().await?.settings.lock.is_some();
        let now_ms = clock::now_ms();
        if self.source.as_ref().is_none_or(|(_, at_ms)| now_ms.abs_diff(*at_ms) > TOKEN_RENEWAL_MS)
        {
            self.source = Some((self.source_client(now_ms).await?, now_ms));
        }

        // Without versioning, a copy would replace an object and a delete marker would remove one.
        let RemoteTarget { client, bucket, .. } = &*self.target;
        let response = within_timeout(client.bucket_versioning_with_headers(bucket)).await;
        let is_missing = match &response {
            Ok((versioning, _)) => *versioning == Versioning::Unversioned,
            Err(error) => s3_error_of(error).is_some_and(|it| it.code == "NoSuchBucket"),
        };
        if is_missing {
            (*found, self.listed_at) = (Some(NO_BUCKET.to_owned()), None);
        }
        let (versioning, headers) = response.context("read the target's versioning state")?;
        ensure!(
            versioning == Versioning::Enabled,
            "versioning is not enabled on the target's bucket"
        );

        self.is_to_ferrozone = headers.contains_key(BUCKET_CREATED_HEADER);
        self.target.shared.offer_times_again();
        // What fails here is tried again before the next round.
        let _ = self.target.shared.abandoned.abort(client).await;

        // The creation date distinguishes a bucket from an earlier one with the same name.
        let created = match headers.get(BUCKET_CREATED_HEADER) {
            Some(created) => String::from_utf8_lossy(created.as_bytes()).into_owned(),
            None if self.listed_at.is_some_and(|at| at.elapsed() < BUCKET_LIST_INTERVAL) => {
                return Ok(());
            }
            None => {
                self.listed_at = Some(Instant::now());
                match within_timeout(client.list_buckets()).await {
                    Ok(all) => {
                        let own = all.into_iter().find(|it| it.name == *bucket);
                        own.map(|it| it.creation_date).unwrap_or_default()
                    }
                    // The target's access key may lack this permission, so a failure is not
                    // significant.
                    Err(_) => found.clone().filter(|it| it != NO_BUCKET).unwrap_or_default(),
                }
            }
        };
        *found = Some(created.chars().take(DATE_CHARS_MAX).collect());
        Ok(())
    }

    /// Drops the credentials for the source. If their key was revoked, the next round says so.
    pub(crate) fn forget_credentials(&mut self) {
        self.source = None;
    }

    async fn source_client(&self, now_ms: UnixMs) -> anyhow::Result<S3Client> {
        let access_key = self.access_key.clone();
        let request = IssueToken {
            source: TokenSource::Credentials {
                access_key,
                token: None,
                authority: Authority::default(),
            },
            role_id: None,
            session_name: String::new(),
            issued_ms: now_ms,
            expires_ms: now_ms + TOKEN_LIFE_MS,
            policy: None,
            managed_policies: Vec::new(),
            dialect: Default::default(),
            tags: Vec::new(),
        };
        let issued = match self.context.session.call(request).await {
            Err(CallError::Rejected(Rejection::NoSuchAccessKey)) => None,
            issued => Some(issued?).filter(|issued| issued.expires_ms > now_ms),
        };
        let issued = issued.with_context(|| {
            format!(
                "the access key {} that set the rules is no longer valid: set them again with \
                 another one",
                self.access_key
            )
        })?;

        let credentials = Credentials::new(&issued.access_key, issued.secret.0);
        Ok(S3Client::new(Config {
            credentials: Some(credentials.with_session_token(issued.token.0)),
            region: self.context.region.clone(),
            dial: Some(self.context.own_s3.clone()),
            ..client_config("http://127.0.0.1")?
        }))
    }

    /// Returns the source. Fails if its name was a link that leads elsewhere now.
    async fn info(&self) -> anyhow::Result<BucketInfo> {
        let (name, id) = self.bucket.clone();
        let info =
            self.context.session.call(GetBucket { name, authority: Authority::default() }).await?;
        ensure!(info.id == id, "the name {} belongs to another bucket now", info.name);
        Ok(info)
    }

    /// Returns the next keys of the bucket that have a version. It is empty at the end.
    pub(crate) async fn keys_after(&self, key: &str) -> anyhow::Result<Vec<KeyName>> {
        let request = ListVersions {
            bucket: self.info().await?.reference(Authority::default()),
            prefix: if let [rule] = &self.rules[..] { rule.prefix.clone() } else { String::new() },
            delimiter: String::new(),
            key_after: key.to_owned(),
            version_after: None,
            max: CHANGES_PER_PAGE as u32,
        };
        let items = self.context.session.call(request).await?.items.into_iter();
        let keys = items.filter_map(|item| match item {
            VersionItem::Object { key, .. } | VersionItem::Marker { key, .. } => Some(key),
            VersionItem::Prefix(_) => None,
        });
        let mut keys: Vec<_> = keys.collect();
        keys.dedup();
        Ok(keys)
    }

    /// Returns whether a rule may ask for versions of a key.
    pub(crate) fn wants(&self, key: &KeyName) -> bool {
        self.rules.iter().any(|rule| key.as_str().starts_with(&rule.prefix))
    }

    /// Returns the work of comparing a key because of these changes. None compares the tags and
    /// locks of all its versions. The work returns false if no rule asks for the key.
    pub(crate) fn replicate(
        &self,
        key: KeyName,
        changes: Option<Vec<Change>>,
        has_new_marker: bool,
    ) -> impl Future<Output = Result<bool, AttemptError>> + Send + use<> {
        let (is_wanted, source) = (self.wants(&key), self.source.clone());
        let (target, bucket, rules) =
            (self.target.clone(), self.bucket.0.clone(), self.rules.clone());
        let (has_locks, is_to_ferrozone) = (self.has_locks, self.is_to_ferrozone);

        async move {
            if !is_wanted {
                return Ok(false);
            }
            let (source, _) = source.context("the source has no credentials")?;

            let replication = KeyReplication {
                source: RemoteBucket { client: &source, name: bucket.as_str() },
                target: RemoteBucket { client: &target.client, name: &target.bucket },
                shared: &target.shared,
                rules: &rules,
                key: key.as_str(),
                changes: changes.as_ref().map(|changes| changes.iter().collect()),
                has_new_marker,
                has_locks,
                is_to_ferrozone,
            };
            let _turn = target.turns.acquire().await;
            let outcome = replication.run().await;
            if target.client.lacks_conditions() {
                target.unconditional_warning.call_once(|| {
                    tracing::warn!(
                        endpoint = %target.client.endpoint(),
                        "a replication target lacks conditional writes, so each object is checked \
                         just before it is written. A replica can cover a version that another \
                         client writes there at that moment"
                    );
                });
            }
            match outcome {
                Ok(()) => Ok(true),
                Err(error) if error.downcast_ref::<NeedsCustomerKey>().is_some() => {
                    Err(AttemptError::new(Blame::Permanent, NEEDS_CUSTOMER_KEY))
                }
                Err(error) if error.downcast_ref().is_some_and(s3_client::Error::is_throttling) => {
                    Err(AttemptError::of(Blame::Unreachable, error))
                }
                // The target has responded to `prepare` in this round, so it is not down.
                Err(error) => Err(AttemptError::of(Blame::Message, error)),
            }
        }
    }
}
