//! The signer of a request and the policies that apply to it, as last fetched from OM.

use std::cell::Cell;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use admin_api::BucketGrant;
use auth::{AuthError, Permissions, Policy, UserIdentity};
use parking_lot::Mutex;
use platform::fair_share::{Budget, Payer};
use wire::clock::UnixMs;
use wire::om::{
    Authority, Credential, EffectivePolicy, EntityKind, KEY_USE_INTERVAL_MS, PolicyDialect, UserId,
    UserInfo,
};

use crate::access::byte_cache::ByteCache;
use crate::protocol::error::S3Error;

/// Maximum size of the parsed policies in bytes.
const POLICY_CACHE_BYTES: usize = 32 << 20;
/// Approximate size of the parsed form of a policy, in multiples of its text.
pub(super) const COMPILED_SIZE: usize = 12;
/// Approximate size in bytes of a signer without its policies.
const SIGNER_BYTES: usize = 1024;
/// Maximum number of concurrent policy parsing jobs. With two, an account gets at most one.
const PARSING_MAX: usize = 2;
/// Maximum number of access keys whose last use has not been reported to OM.
const PENDING_USES_MAX: usize = EntityKind::User.count_max() as usize;

/// The holder of an access key or a session token.
#[derive(Debug)]
pub(crate) struct Signer {
    /// The canonical id of its account, in the form that budgets keep.
    pub(crate) account: Arc<str>,
    pub(crate) identity: Arc<UserIdentity>,
    /// The policies of an IAM user or role. A root has none.
    pub(crate) permissions: Permissions,
    /// Whether one of them is a grant for a bucket, as `ferrozone key create` makes them.
    pub(crate) has_grants: bool,
    /// Identifies these credentials and policies in calls to OM, which checks that they are
    /// current.
    pub(crate) authority: Authority,
    /// Its approximate size in bytes.
    pub(super) bytes: usize,
    expires_ms: Option<UnixMs>,
    /// The earliest time at which the key's next use is recorded.
    next_record_ms: AtomicU64,
}

impl Signer {
    /// Rejects credentials that have expired.
    pub(super) fn check_time(&self, now_ms: UnixMs) -> Result<(), S3Error> {
        if self.expires_ms.is_none_or(|expires_ms| now_ms < expires_ms) {
            return Ok(());
        }
        if self.identity.is_temporary() {
            return Err(S3Error::bad_request("ExpiredToken", "The provided token has expired."));
        }

        let access_key = self.identity.access_key.clone();
        let message = "The access key has expired. Ask the operator for a new one.".to_owned();
        Err(S3Error { message, ..AuthError::InvalidAccessKeyId { access_key }.into() })
    }

    /// Rejects the root of an account, with its service accounts and sessions.
    pub(super) fn reject_root_of(&self, account: Option<&UserId>) -> Result<(), S3Error> {
        if !account.is_some_and(|account| self.identity.is_root_of(&account.0)) {
            return Ok(());
        }
        let access_key = self.identity.access_key.clone();
        let message = wire::om::ROOT_DISABLED.to_owned();
        Err(S3Error { message, ..AuthError::InvalidAccessKeyId { access_key }.into() })
    }
}

/// The text of a policy, and the dialect in which it is read.
type PolicyKey = (String, PolicyDialect);

/// A parsed policy, and whether it is a grant for a bucket. None if it is not understood.
type ParsedPolicy = Option<(Policy, bool)>;

/// Creates signers. Many users have the same policy, so each text is parsed once.
pub(crate) struct Signers {
    policies: Arc<ByteCache<PolicyKey, ParsedPolicy>>,
    /// The server's dialect.
    dialect: PolicyDialect,
    /// Permits for parsing policies.
    parsing: Arc<Budget>,
    /// Last-use times of access keys that have not been reported to OM.
    pending_uses: Mutex<HashMap<String, UnixMs>>,
}

impl Signers {
    pub(super) fn new(dialect: PolicyDialect) -> Self {
        let policies = Arc::new(ByteCache::new(POLICY_CACHE_BYTES));
        Self {
            policies,
            dialect,
            parsing: Budget::shared(PARSING_MAX),
            pending_uses: Mutex::default(),
        }
    }

    /// Builds a signer from OM's response.
    pub(crate) async fn of(
        &self,
        access_key: &str,
        account: UserInfo,
        credential: Option<Box<Credential>>,
        access_version: u64,
    ) -> Signer {
        let mut signer = Signer {
            account: account.id.0.as_str().into(),
            identity: Arc::new(UserIdentity::new(
                access_key,
                account,
                credential.as_ref().map(|credential| credential.principal.clone()),
            )),
            permissions: Permissions::default(),
            has_grants: false,
            authority: Authority { access_key: access_key.into(), access_version },
            bytes: SIGNER_BYTES,
            expires_ms: None,
            next_record_ms: AtomicU64::new(UnixMs::MAX),
        };
        let Some(credential) = credential else { return signer };

        // The signer keeps its policies alive after they have left their own cache.
        let policies = || credential.policies.iter().chain(&credential.session_policies);
        let tags = credential.principal.tags.iter().map(|(key, value)| key.len() + value.len());
        signer.bytes += tags.sum::<usize>()
            + credential.principal.session.as_ref().map_or(0, session_bytes)
            + COMPILED_SIZE * policies().map(|policy| policy.document.len()).sum::<usize>();
        signer.authority.access_key = credential.dependencies.as_str().into();
        signer.expires_ms = credential.expires_ms;
        if credential.principal.session.is_none() {
            let next_ms = credential.last_used_ms.map_or(0, |ms| ms + KEY_USE_INTERVAL_MS);
            signer.next_record_ms = AtomicU64::new(next_ms);
        }

        // Thousands of actions with wildcards take milliseconds to parse.
        let dialect = self.dialect;
        let key =
            move |policy: &EffectivePolicy| (policy.document.clone(), policy.dialect.max(dialect));
        let is_cached = policies().all(|policy| self.policies.get(&key(policy)).is_some());
        let cache = self.policies.clone();
        let parse = move || {
            let has_grants = Cell::new(false);
            let permissions = Permissions::of(&credential, |policy| {
                let (policy, is_grant) = parse_cached(&cache, key(policy))?;
                has_grants.set(has_grants.get() || is_grant);
                Some(policy)
            });
            (permissions, has_grants.get())
        };
        (signer.permissions, signer.has_grants) = match is_cached {
            true => parse(),
            false => {
                let payer = Payer::account(signer.identity.user_id.as_str());
                self.parse_fairly(&payer, parse)
                    .await
                    .unwrap_or_else(|| (Permissions::none(), false))
            }
        };
        signer
    }

    /// Parses policies on another thread. Payers are scheduled fairly, because these threads also
    /// compute the digests of everybody's uploads. Returns None if the thread has died.
    pub(crate) async fn parse_fairly<T: Send + 'static>(
        &self,
        payer: &Payer,
        parse: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        // The thread holds the permit, because it continues if the client disconnects.
        let turn = self.parsing.wait_for(&payer.ungrouped(), 1).await;
        let parse = move || {
            let _turn = turn;
            parse()
        };
        platform::task::spawn_bulk(parse).await.ok()
    }

    /// Records a use of the signer's access key, unless one was recorded recently.
    pub(super) fn record_use(&self, signer: &Signer, now_ms: UnixMs) {
        if now_ms < signer.next_record_ms.load(Ordering::Relaxed) {
            return;
        }
        let mut pending = self.pending_uses.lock();
        if pending.len() < PENDING_USES_MAX {
            pending.insert(signer.identity.access_key.clone(), now_ms);
            signer.next_record_ms.store(now_ms + KEY_USE_INTERVAL_MS, Ordering::Relaxed);
        }
    }

    /// Returns up to `max` uses that have not been reported to OM.
    pub(crate) fn pending_uses(&self, max: usize) -> Vec<(String, UnixMs)> {
        self.pending_uses.lock().iter().take(max).map(|(key, ms)| (key.clone(), *ms)).collect()
    }

    /// Forgets uses that OM has recorded.
    pub(crate) fn forget_uses(&self, recorded: &[(String, UnixMs)]) {
        let mut pending = self.pending_uses.lock();
        for (access_key, _) in recorded {
            pending.remove(access_key);
        }
    }
}

/// Returns how much memory the tags and the claims of a session take.
fn session_bytes(session: &wire::om::TokenSession) -> usize {
    /// Overhead of a string in bytes, including its entry in a list or map.
    const TEXT_BYTES: usize = 100;

    let tags = session.tags.iter().flat_map(|tag| [&tag.key, &tag.value]);
    let claims = session.web_identity.iter().flat_map(|web| &web.claims);
    let claims = claims.flat_map(|(name, values)| values.iter().chain([name]));
    tags.chain(claims).map(|text| text.len() + TEXT_BYTES).sum()
}

fn parse_cached(cache: &ByteCache<PolicyKey, ParsedPolicy>, key: PolicyKey) -> ParsedPolicy {
    cache.get(&key).unwrap_or_else(|| {
        let (bound, dialect) = (BucketGrant::bound_policy(&key.0), &key.1);
        let text = bound.as_ref().unwrap_or(&key.0);
        let policy = Policy::parse_stored(text, *dialect).ok().map(|it| (it, bound.is_some()));
        let bytes = (COMPILED_SIZE + 1) * text.len();
        cache.insert(key, policy.clone(), bytes);
        policy
    })
}
