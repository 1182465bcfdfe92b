//! Handlers for accounts, IAM entities and temporary credentials.
//!
//! They do what the deterministic state machine cannot: encrypt new secrets, draw the random seed
//! for new ids, and write who changed what to the server's log. The rows and their rules are in
//! `state::iam`. The gateway or the admin API has already authorized the caller.

use std::sync::Arc;

use consensus::Priority;
use rpc::service::CallError;
use store::ReadView;
use wire::om::{
    AccessKeyInfo, Account, AccountEdit, BucketIntervention, ChangeAccount, ChangeEntities,
    Credential, Edit, Entity, EntityChange, EntityKind, EntityPage, FindPrincipals, FoundPrincipal,
    GetAccessKeys, GetAccount, GetEntity, GetPrincipal, IamErrorKind, InterveneInBucket,
    IssueToken, KeyEdit, KeySecret, ListAccounts, ListEntities, PolicyRef, ROLE_CHAIN_MAX,
    Rejection, SESSION_TOKEN_BYTES_MAX, Secret, TemporaryCredentials, TokenSession, TokenSource,
    account_id, built_in_policy, new_key_pair,
};

use super::Handle;
use crate::iam_limits::IamLimits;
use crate::leader_memory::LeaderMemory;
use crate::server::Om;
use crate::state::buckets::bucket;
use crate::state::credentials::access;
use crate::state::iam::entity::{EditEntities, EditReview};
use crate::state::iam::principal::{self, SessionPolicy, TokenClaims, TokenOrigin};
use crate::state::iam::rows::{self, iam_error, no_such};
use crate::state::iam::{account, admin, describe_keys, is_revocation, names, policy_size};
use crate::state::{RowsExt, StateError};

/// Minimum length of an imported access key id.
const ACCESS_KEY_BYTES_MIN: usize = 3;
/// Its maximum length within the limits of AWS.
const ACCESS_KEY_BYTES_MAX: usize = 128;
/// The lengths that an imported secret may have.
const SECRET_BYTES: std::ops::RangeInclusive<usize> = 8..=256;
/// Maximum number of attempts to review and propose a change. Changes are serialized per account,
/// so a review becomes stale only through a command of an earlier leader, or of a caller that has
/// disconnected.
const REVIEWS_MAX: usize = 4;

impl Handle for ListAccounts {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<Vec<Account>, CallError> {
        om.read_many(false, move |view| Ok(account::list(view, &self)?)).await
    }
}

impl Om {
    /// Reads the entities of the account with this twelve-digit id on a blocking thread. An
    /// account's reads are serialized, so that it occupies at most one thread.
    pub(super) async fn read_serialized<T: Send + 'static>(
        &self,
        memory: &LeaderMemory,
        view: Arc<ReadView>,
        account: &str,
        read: impl FnOnce(&ReadView) -> Result<T, StateError> + Send + 'static,
    ) -> Result<T, CallError> {
        // The thread owns the guard, because it keeps running if the caller disconnects.
        let turn = memory.iam_reads.wait(account).await?;
        self.read_apart(view, move |view| {
            let _turn = turn;
            read(view)
        })
        .await
    }
}

impl Handle for GetAccount {
    async fn handle(self, om: &Om, memory: &LeaderMemory) -> Result<Account, CallError> {
        om.read_serialized(memory, om.view().await?, &account_id(&self.account.0), move |view| {
            Ok(account::describe(view, account::existing(view, &self.account)?)?)
        })
        .await
    }
}

impl Handle for GetEntity {
    async fn handle(
        self,
        om: &Om,
        memory: &LeaderMemory,
    ) -> Result<Option<Box<Entity>>, CallError> {
        om.read_serialized(memory, om.view().await?, &self.account.clone(), move |view| {
            let row = rows::by_name(view, &self.account, self.kind, &self.name)?;
            Ok(row.map(|row| rows::describe(view, row).map(Box::new)).transpose()?)
        })
        .await
    }
}

impl Handle for ListEntities {
    async fn handle(self, om: &Om, memory: &LeaderMemory) -> Result<EntityPage, CallError> {
        let (view, account) = (om.view().await?, self.account.clone());
        om.read_serialized(memory, view, &account, move |view| Ok(rows::list(view, &self)?)).await
    }
}

impl Handle for GetAccessKeys {
    async fn handle(self, om: &Om, memory: &LeaderMemory) -> Result<Vec<AccessKeyInfo>, CallError> {
        let (view, account) = (om.view().await?, account_id(&self.account.0));
        om.read_serialized(memory, view, &account, move |view| Ok(describe_keys(view, self)?)).await
    }
}

impl Handle for GetPrincipal {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<Box<Credential>, CallError> {
        om.read_many(false, move |view| {
            let row = rows::by_id(view, &self.id)?.ok_or_else(|| no_such("user", &self.id))?;
            principal::of_entity(view, &row).map(Box::new)
        })
        .await
    }
}

impl Handle for FindPrincipals {
    async fn handle(
        self,
        om: &Om,
        _: &LeaderMemory,
    ) -> Result<Vec<Option<FoundPrincipal>>, CallError> {
        om.read_many(false, move |view| Ok(names::find(view, &self)?)).await
    }
}

impl Handle for ChangeAccount {
    async fn handle(mut self, om: &Om, _: &LeaderMemory) -> Result<(), CallError> {
        let account = self.account.clone();
        let mut summaries = Vec::new();
        for edit in &mut self.edits {
            summaries.push(match edit {
                AccountEdit::Create(name) => format!("create as {name}"),
                AccountEdit::Import { name, .. } => format!("import as {name:?}"),
                AccountEdit::SetSuspended(true) => "suspend".to_owned(),
                AccountEdit::SetSuspended(false) => "resume".to_owned(),
                AccountEdit::SetQuota(_) => "set quota".to_owned(),
                AccountEdit::Delete => "delete".to_owned(),
                AccountEdit::Key(edit) => {
                    seal(om, edit)?;
                    edit.summary()
                }
            });
        }

        let subject = format!("account {}", account_id(&account.0));
        ChangeLog::new(&self.actor, vec![(subject, summaries)]).around(om.propose(self)).await
    }
}

impl Handle for InterveneInBucket {
    async fn handle(self, om: &Om, memory: &LeaderMemory) -> Result<(), CallError> {
        let summary = match &self.intervention {
            BucketIntervention::SetBlocked(true) => "block".to_owned(),
            BucketIntervention::SetBlocked(false) => "unblock".to_owned(),
            BucketIntervention::TakeOver(owner) => {
                format!("give to account {}", account_id(&owner.id.0))
            }
        };
        let changes = vec![(format!("bucket {}", self.bucket), vec![summary])];
        let (name, request) = ((bucket::s3_volume(), self.bucket.clone()), self.clone().into());
        let change = async { ChangeLog::new(&self.actor, changes).around(om.propose(self)).await };
        Box::pin(om.change_bucket(memory, name, request, change)).await
    }
}

impl Handle for ChangeEntities {
    async fn handle(
        mut self,
        om: &Om,
        memory: &LeaderMemory,
    ) -> Result<Option<Box<Entity>>, CallError> {
        self.changes.iter_mut().try_for_each(|change| prepare(om, change))?;
        let is_removal = self.changes.iter().flat_map(|change| &change.edits).all(Edit::is_removal);
        let priority = if is_removal { Priority::Freeing } else { Priority::Ordinary };

        let account = account_id(&self.account.0);
        let summarize = |change: &EntityChange| {
            let subject = format!("{} {} of account {account}", change.kind.name(), change.name);
            (subject, change.edits.iter().map(Edit::summary).collect::<Vec<_>>())
        };
        let log = ChangeLog::new(&self.actor, self.changes.iter().map(summarize).collect());

        log.around(review_and_propose(om, memory, self, priority)).await
    }
}

/// Does the expensive checks of a change on a view, where they delay no other command, and then
/// proposes the change with their result.
async fn review_and_propose(
    om: &Om,
    memory: &LeaderMemory,
    request: ChangeEntities,
    priority: Priority,
) -> Result<Option<Box<Entity>>, CallError> {
    let turn = Arc::new(memory.iam_changes.wait(&account_id(&request.account.0)).await?);

    for _ in 0..REVIEWS_MAX {
        // The thread owns the guard, because it keeps running if the caller disconnects.
        let (turn, request, seed) = (turn.clone(), request.clone(), wire::random::array());
        let configured = om.config().iam_limits;
        let review = move |view: &ReadView| {
            let _turn = turn;
            admin::check(view, &request)?;
            let account = rows::account(view, &request.account)?;
            let limits = account.limits.max(configured);
            if limits == IamLimits::Minio {
                policy_size::check(view, &request, limits)?;
            }
            let review = EditReview {
                access_version: view.current()?.access_version,
                is_revocation: account.quota.bytes.is_some() && is_revocation(view, &request)?,
                limits,
            };
            Ok(EditEntities { request, seed, review: Some(review) })
        };

        let command = om.read_apart(om.view().await?, review).await?;
        match om.propose_with(command, priority).await {
            Err(CallError::Rejected(Rejection::ObjectChanged)) => {}
            outcome => return outcome,
        }
    }
    Err(Rejection::ObjectChanged.into())
}

/// Writes changes that took effect, or may have, to the server's log. It does so on drop, because a
/// caller that disconnects cancels the call but not its command.
struct ChangeLog {
    actor: String,
    /// What is changed, and its edits.
    changes: Vec<(String, Vec<String>)>,
    /// `None` if the command was rejected.
    message: Option<&'static str>,
}

impl ChangeLog {
    fn new(actor: &str, changes: Vec<(String, Vec<String>)>) -> Self {
        Self { actor: actor.to_owned(), changes, message: Some("may have changed access") }
    }

    async fn around<T>(
        mut self,
        proposal: impl Future<Output = Result<T, CallError>>,
    ) -> Result<T, CallError> {
        let outcome = proposal.await;
        match &outcome {
            Ok(_) => self.message = Some("changed access"),
            Err(CallError::Failed(failure)) if failure.status == wire::status::Status::Unknown => {}
            Err(_) => self.message = None,
        }
        outcome
    }
}

impl Drop for ChangeLog {
    fn drop(&mut self) {
        let Some(message) = self.message else { return };
        for (subject, edits) in &self.changes {
            tracing::info!(
                target: wire::AUDIT_TARGET,
                by = self.actor, of = subject, edits = edits.join(", "), "{message}"
            );
        }
    }
}

/// Encrypts secrets, and makes the checks that depend on the built-in policies. Those can differ
/// between versions of the binary, so the state machine must not use them.
fn prepare(om: &Om, change: &mut EntityChange) -> Result<(), Rejection> {
    let is_reserved = change.kind == EntityKind::Policy && built_in_policy(&change.name).is_some();
    for edit in &mut change.edits {
        match edit {
            Edit::Create { .. } | Edit::CreateIfMissing if is_reserved => {
                let message = format!("{} is the name of a built-in policy.", change.name);
                return Err(Rejection::Iam(IamErrorKind::EntityAlreadyExists, message));
            }
            Edit::Attach(policy) if policy.is_built_in => {
                (policy.name, policy.path) = (built_in_name(policy)?, "/".to_owned());
            }
            Edit::Key(edit) => seal(om, edit)?,
            _ => {}
        }
    }
    Ok(())
}

/// Returns the canonical spelling of a built-in policy's name.
fn built_in_name(policy: &PolicyRef) -> Result<String, Rejection> {
    built_in_policy(&policy.name).map(|found| found.name.to_owned()).ok_or_else(|| {
        let message = format!("There is no built-in policy with name {}.", policy.name);
        Rejection::Iam(IamErrorKind::NoSuchEntity, message)
    })
}

/// Checks a new key and encrypts its secret, so that the log never has it.
fn seal(om: &Om, edit: &mut KeyEdit) -> Result<(), Rejection> {
    let KeyEdit::Add { access_key, secret, .. } = edit else { return Ok(()) };
    let invalid = |message: &str| Rejection::Iam(IamErrorKind::ValidationError, message.to_owned());
    let KeySecret::Plain(plain) = secret else { return Err(invalid("The secret is sealed.")) };
    check_access_key(access_key, Some(plain), om.config().iam_limits).map_err(|it| invalid(&it))?;

    let nonce = wire::random::array();
    let sealed = om.cipher().seal(access_key, &plain.0, &nonce);
    *secret = KeySecret::Sealed { nonce, sealed };
    Ok(())
}

/// Checks the syntax of an access key id, and the length of its secret if one is given. The error
/// is a message for the user.
pub fn check_access_key(
    access_key: &str,
    secret: Option<&Secret>,
    limits: IamLimits,
) -> Result<(), String> {
    // Signatures separate their parts by commas.
    let is_signable = access_key.len() >= ACCESS_KEY_BYTES_MIN && !access_key.contains(',');
    match (limits, limits.check_name(access_key, ACCESS_KEY_BYTES_MAX)) {
        (_, Ok(())) if is_signable => {}
        (IamLimits::Aws, _) => {
            return Err(
                "An access key must have 3 to 128 letters, digits or characters of +=.@_-".into()
            );
        }
        (IamLimits::Minio, Ok(())) => {
            return Err("An access key must have at least 3 characters, and no comma.".into());
        }
        (IamLimits::Minio, Err(rule)) => return Err(format!("An access key must have {rule}")),
    }
    if secret.is_some_and(|secret| !SECRET_BYTES.contains(&secret.0.len())) {
        return Err("A secret key must have 8 to 256 bytes.".into());
    }
    Ok(())
}

impl Handle for IssueToken {
    async fn handle(
        self,
        om: &Om,
        memory: &LeaderMemory,
    ) -> Result<TemporaryCredentials, CallError> {
        let (view, (access_key, secret)) = (om.view().await?, new_key_pair("ASIA"));
        let origin = origin_of(om, &view, &self.source).map_err(|error| om.state_error(error))?;
        let account = principal::account_of_origin(&*view, &origin.origin)
            .map_err(|error| om.state_error(error))?;
        let read = move |view: &ReadView| claims_of(view, self, origin, secret);
        let claims = om.read_serialized(memory, view, &account, read).await?;

        let token = om.cipher().seal_token(&om.token_name(&access_key), &claims);
        if token.0.len() > SESSION_TOKEN_BYTES_MAX {
            let message = "The session policies and the identity do not fit into a session token.";
            return Err(Rejection::Iam(IamErrorKind::ValidationError, message.to_owned()).into());
        }
        let TokenClaims { secret, expires_ms, .. } = claims;
        Ok(TemporaryCredentials { access_key, secret, token, expires_ms })
    }
}

/// The credentials or identity from which a new STS session derives.
struct SessionOrigin {
    origin: TokenOrigin,
    /// The roles that were assumed on the way.
    role_ids: Vec<String>,
    /// Who has obtained the first of these sessions, for the logs.
    obtained_by: String,
}

fn origin_of(om: &Om, view: &ReadView, source: &TokenSource) -> Result<SessionOrigin, StateError> {
    match source {
        TokenSource::Web { provider_id, identity } => Ok(SessionOrigin {
            origin: TokenOrigin::Provider(provider_id.clone()),
            role_ids: Vec::new(),
            obtained_by: identity.to_string(),
        }),
        TokenSource::Credentials { access_key, token, authority } => {
            access::check(view, view.current()?, &authority.access_key, authority.access_version)?;
            let Some(token) = token else {
                let key = access::get(view, access_key)?.0;
                return Ok(SessionOrigin {
                    obtained_by: format!(
                        "{} with key {access_key}",
                        principal::arn_of(view, &key)?
                    ),
                    origin: TokenOrigin::Key(access_key.clone(), key.nonce),
                    role_ids: Vec::new(),
                });
            };
            let TokenClaims { origin, role_ids, session, dialect, .. } =
                om.cipher().open_token(&om.token_name(access_key), token)?;
            if dialect == wire::om::PolicyDialect::MinioOnly {
                return Err(Rejection::InvalidToken.into());
            }
            Ok(SessionOrigin { origin, role_ids, obtained_by: session.obtained_by })
        }
    }
}

/// Returns the claims of a new token. Fails if anything that it refers to is deleted or suspended.
fn claims_of(
    view: &ReadView,
    request: IssueToken,
    SessionOrigin { origin, mut role_ids, obtained_by }: SessionOrigin,
    secret: Secret,
) -> Result<TokenClaims, StateError> {
    let IssueToken { source, role_id, session_name, issued_ms, expires_ms, .. } = request;

    let (is_chained, web_identity) = match source {
        TokenSource::Web { identity, .. } => (false, Some(identity)),
        TokenSource::Credentials { token, .. } => (token.is_some(), None),
    };
    // Without a role, the new token would shed the session policies of the old one.
    if is_chained && role_id.is_none() {
        return Err(Rejection::InvalidToken.into());
    }

    let role = role_id.as_deref().map(|id| rows::by_id(view, id)).transpose()?.flatten();
    role_ids.extend(role_id);
    if role_ids.len() > ROLE_CHAIN_MAX {
        let message = format!(
            "A role chain can have at most {ROLE_CHAIN_MAX} roles. Start again with an access key \
             or a web identity."
        );
        return Err(iam_error(IamErrorKind::AccessDenied, message));
    }

    let account = role.map(|role| role.entity.account).unwrap_or_default();
    let managed = |policy: &PolicyRef| -> Result<_, StateError> {
        Ok(match policy.is_built_in {
            true => SessionPolicy::BuiltIn(built_in_name(policy)?),
            false => SessionPolicy::Own(
                rows::existing(view, &account, EntityKind::Policy, &policy.name)?.entity.id,
            ),
        })
    };

    let claims = TokenClaims {
        secret,
        origin,
        role_ids,
        is_chained,
        session: TokenSession {
            name: session_name,
            issued_ms,
            web_identity,
            obtained_by,
            tags: request.tags,
        },
        expires_ms,
        policy: request.policy,
        managed_policies: request.managed_policies.iter().map(managed).collect::<Result<_, _>>()?,
        dialect: request.dialect,
    };
    // A session ends no later than the key that it came from.
    let credential = principal::of_token(view, &claims)?.credential;
    Ok(TokenClaims {
        expires_ms: credential.and_then(|it| it.expires_ms).unwrap_or(expires_ms),
        ..claims
    })
}
