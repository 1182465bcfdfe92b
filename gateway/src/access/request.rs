//! The request context that handlers receive. `service::extract` creates it.

use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use auth::{Action, LoggedBucket, PayloadMode, RequestProperties, SignatureInfo, UserIdentity};
use http::header::{AsHeaderName, CONTENT_TYPE, REFERER, USER_AGENT};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Request};
use platform::fair_share::{BudgetGrant, Payer};
use rpc::http::tls::TlsSession;
use rpc::http::{ClientOrigin, SignerName, principal_payer};
use tracing::Instrument;
use wire::clock::UnixMs;
use wire::names::{BucketName, KeyName};
use wire::om::{BucketInfo, UserId, UserInfo};

use crate::access::authentication::{Caller, VerifiedUser};
use crate::access::gateway::Gateway;
use crate::access::operation::{Operation, RequiredAction};
use crate::access::resolved::ResolvedArguments;
use crate::limits::connection_slot::ConnectionSlot;
use crate::limits::memory::{UNCHARGED_BYTES, memory_exhausted};
use crate::limits::payer::{anonymous_payer, is_link, signed_payer};
use crate::limits::rate::Pacer;
use crate::logs::bucket_log::{DeletedKey, LogSource};
use crate::protocol::error::S3Error;
use crate::protocol::query::Query;
use crate::protocol::request::arguments::Arguments;
use crate::protocol::request::target::{Addressing, RequestTarget};
use crate::protocol::response::RequestId;

/// Memory in bytes that an entry of a listing usually takes, in OM's page and in the response
/// together.
const LISTED_ENTRY_BYTES: usize = 1024;

/// The operation that writes an access log object. It is authorized as the log delivery service.
static DELIVERY: Operation =
    Operation::plain("DeliverAccessLog", &[RequiredAction::of(Action::PutObject)]);

/// The connection that a request came over.
#[derive(Clone, Default)]
pub(crate) struct ConnectionInfo {
    /// The client's address. A trusted proxy reports it.
    pub(crate) address: Option<IpAddr>,
    /// Who is charged for wrong signatures.
    pub(crate) sender: ClientOrigin,
    /// Whether the other end is a trusted proxy.
    pub(crate) is_trusted: bool,
    /// Whether the client uses TLS, either to this server or to a trusted proxy.
    pub(crate) is_secure: bool,
    /// How this server's own TLS protects it. None if a proxy does.
    pub(crate) tls: Option<TlsSession>,
    /// Whether it came through the web console.
    pub(crate) is_console: bool,
    /// Receives the request's signer, for the console.
    pub(crate) signer: Option<Arc<OnceLock<(Payer, SignerName)>>>,
    /// Its slot in the S3 port's connection limit. None for the console, whose port has its own
    /// limits.
    pub(crate) slot: Option<Arc<ConnectionSlot>>,
    /// Whether replication, provisioning or an import uses it, inside this process. No rate limit
    /// applies, and the root user works even if it is disabled.
    pub(crate) is_replication: bool,
}

impl ConnectionInfo {
    /// Charges the connection to the payer of a request for `path`, and returns that payer. Fails
    /// if the payer has too many connections.
    pub(crate) fn charge(&self, caller: &Caller, path: &str) -> Result<Payer, S3Error> {
        let payer = self.payer(caller, path);
        if let Some(slot) = &self.slot {
            slot.charge(&payer)?;
        }
        if let (Some(signer), Caller::User(user)) = (&self.signer, caller) {
            let identity = &user.identity;
            let principal = identity.iam();
            signer.get_or_init(|| {
                (principal_payer(&identity.account_id, principal), SignerName::new(principal))
            });
        }
        Ok(payer)
    }

    /// Returns who is charged for a request for `path`.
    pub(crate) fn payer(&self, caller: &Caller, path: &str) -> Payer {
        match caller {
            Caller::User(user) => signed_payer(
                user.account.clone(),
                user.verified.signature().scheme,
                path,
                self.address,
            ),
            Caller::LogDelivery(source) => Payer::account(source.owner.as_str()),
            Caller::Anonymous(_) => anonymous_payer(self.address),
        }
    }
}

/// Request details that handlers collect for the logs.
#[derive(Default)]
pub(crate) struct RequestLogFields {
    /// The size of the object in bytes.
    pub(crate) size: Option<u64>,
    /// Whether only an ACL allowed the request.
    pub(crate) needed_acl: bool,
    /// The log settings of the request's bucket, from the configuration that authorized the
    /// request.
    pub(crate) target_log: Option<Arc<LogSource>>,
    /// The same for the bucket that a copy reads.
    pub(crate) source_log: Option<Arc<LogSource>>,
    /// The result for each key of DeleteObjects. Empty if the bucket has no access log.
    pub(crate) deleted: Vec<DeletedKey>,
    /// The memory for their lines.
    pub(crate) reserved: Option<BudgetGrant>,
    /// The memory for the request's document or listing, which also pays for the response.
    pub(crate) document: Option<Arc<BudgetGrant>>,
    /// The key of a form.
    pub(crate) form_key: Option<KeyName>,
    /// The user who signed a form, and how.
    pub(crate) form_user: Option<(Arc<UserIdentity>, SignatureInfo)>,
    /// The operation of a call of IAM, STS or `mc admin`.
    pub(crate) operation: Option<&'static str>,
    /// The ARN of what such a call is about.
    pub(crate) resource: Option<String>,
    /// What it changes or issues. It never contains a secret.
    pub(crate) details: Option<String>,
}

/// An authenticated request. It is shared by reference count, so work that outlives the connection
/// can keep it.
pub(crate) struct RequestContext {
    pub(crate) gateway: Arc<Gateway>,
    /// When the request's head arrived.
    pub(crate) received_ms: UnixMs,
    /// Its id. None if the gateway has made the request itself.
    pub(crate) id: Option<RequestId>,
    pub(crate) connection: ConnectionInfo,
    pub(crate) operation: &'static Operation,
    /// Its head as it was signed. Use [`Self::headers`] to read headers.
    pub(crate) parts: Parts,
    /// Its headers together with those in its query, or None if the query has none.
    pub(crate) merged_headers: Option<HeaderMap>,
    /// Its decoded query.
    pub(crate) query: Query,
    /// The bucket and key that it names.
    pub(crate) target: RequestTarget,
    /// The bucket's name, if it is valid.
    pub(crate) bucket_name: Option<BucketName>,
    pub(crate) caller: Caller,
    /// The values of its head that permission can depend on. Handlers must take them from here.
    pub(crate) arguments: Arguments,
    /// What its handler has told the authorizer.
    pub(crate) resolved: ResolvedArguments,
    /// For the access log. Shared with the internal requests that are derived from this one.
    pub(crate) log_fields: Arc<Mutex<RequestLogFields>>,
    /// See [`Self::set_raft_index`]. 0 while it is not known.
    pub(crate) raft_index: AtomicU64,
    /// The OM index at which the version that is read was written. 0 while it is not known. Used
    /// only with `s3.witness`.
    pub(crate) version_index: AtomicU64,
}

impl RequestContext {
    /// Returns the request's rate limiter. See [`crate::limits::rate::RateLimiters::pacer`].
    pub(crate) fn pacer(&self, is_long: bool) -> Option<Box<Pacer>> {
        let user = self.caller.identity().filter(|_| !self.connection.is_replication)?;
        let is_link = self.caller.signature().is_some_and(|it| is_link(it.scheme));
        self.gateway.rate_limits.pacer(user, is_link, is_long)
    }

    /// Waits until the caller's rate limits allow another request.
    pub(crate) async fn wait_for_rate_limit(&self) -> Result<(), S3Error> {
        let Some(pacer) = self.pacer(false) else { return Ok(()) };
        Box::pin(pacer.admit()).await
    }

    /// Returns a request that arrives now and has neither a query nor arguments.
    pub(crate) fn new(
        gateway: Arc<Gateway>,
        connection: ConnectionInfo,
        operation: &'static Operation,
        parts: Parts,
        target: RequestTarget,
        caller: Caller,
    ) -> Self {
        Self {
            gateway,
            received_ms: wire::clock::now_ms(),
            id: None,
            connection,
            operation,
            parts,
            merged_headers: None,
            query: Query::default(),
            bucket_name: target.bucket.as_deref().and_then(|name| BucketName::new(name).ok()),
            target,
            caller,
            arguments: Arguments::default(),
            resolved: ResolvedArguments::default(),
            log_fields: Arc::default(),
            raft_index: AtomicU64::new(0),
            version_index: AtomicU64::new(0),
        }
    }

    /// Derives an internal request for a key: the PutObject of a POST form, or the GetObject of a
    /// website page.
    pub(crate) fn for_key(&self, caller: Caller, key: KeyName, mut headers: HeaderMap) -> Self {
        // Policies can test these headers, so they must come from the browser and not from form
        // fields.
        for name in [USER_AGENT, REFERER] {
            headers.remove(&name);
            if let Some(value) = self.parts.headers.get(&name) {
                headers.insert(name, value.clone());
            }
        }

        let arguments = Arguments::parse(
            self.operation.arguments,
            &headers,
            &Query::default(),
            self.received_ms,
        );

        Self {
            gateway: self.gateway.clone(),
            received_ms: self.received_ms,
            id: self.id,
            connection: self.connection.clone(),
            operation: self.operation,
            parts: self.parts.clone(),
            merged_headers: Some(headers),
            // A form's signature does not cover the URL, and a website ignores the query.
            query: Query::default(),
            target: RequestTarget { key: Some(key), ..self.target.clone() },
            bucket_name: self.bucket_name.clone(),
            caller,
            arguments,
            resolved: ResolvedArguments::default(),
            log_fields: self.log_fields.clone(),
            raft_index: AtomicU64::new(0),
            version_index: AtomicU64::new(0),
        }
    }

    /// Returns the request that writes a log of the bucket `source`. It is permitted by the rules
    /// of the target, as on AWS.
    pub(crate) fn delivery(
        gateway: &Arc<Gateway>,
        source: &BucketInfo,
        target: &BucketName,
        key: KeyName,
    ) -> Arc<Self> {
        let (mut parts, ()) = Request::new(()).into_parts();
        parts.method = Method::PUT;
        parts.headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));

        let source = LoggedBucket {
            name: source.source_name().as_str().to_owned(),
            owner: source.owner.id.0.clone(),
        };
        let caller = Caller::LogDelivery(source);
        let bucket = Some(target.as_str().to_owned());
        let target = RequestTarget { bucket, key: Some(key), addressing: Addressing::Path };

        // Many policies deny requests without TLS. This one does not leave the cluster.
        let connection = ConnectionInfo { is_secure: true, ..ConnectionInfo::default() };
        Arc::new(Self::new(gateway.clone(), connection, &DELIVERY, parts, target, caller))
    }

    /// Returns its headers, including those in the query of a signed URL.
    pub(crate) fn headers(&self) -> &HeaderMap {
        self.merged_headers.as_ref().unwrap_or(&self.parts.headers)
    }

    /// Returns a header as text, or None if it is missing or not ASCII. Use `headers` for values
    /// that may hold any bytes.
    pub(crate) fn header(&self, name: impl AsHeaderName) -> Option<&str> {
        self.headers().get(name).and_then(|value| value.to_str().ok())
    }

    /// Returns the URL without its query, as the client addressed it.
    pub(crate) fn url(&self) -> String {
        let host = self.header("host").unwrap_or("");
        let scheme = if self.connection.is_secure { "https" } else { "http" };
        format!("{scheme}://{host}{}", self.parts.uri.path())
    }

    /// Returns the facts about the request that policies can refer to.
    pub(super) fn conditions(&self) -> RequestProperties<'_> {
        self.conditions_of(&self.caller)
    }

    /// Like [`Self::conditions`], for a request whose signature was found in its body.
    pub(crate) fn conditions_of<'a>(&'a self, caller: &'a Caller) -> RequestProperties<'a> {
        let (signature, payload) = (caller.signature(), caller.payload());
        RequestProperties {
            address: self.connection.address,
            time_ms: self.received_ms,
            is_secure: self.connection.is_secure,
            signature,
            payload: (signature.is_some() || *payload != PayloadMode::Unsigned)
                .then(|| payload.text()),
            headers: Some(self.headers()),
            region: Some(&self.gateway.config.region),
            head: Some(&self.parts),
        }
    }

    /// Updates the request's access log fields.
    pub(crate) fn update_log_fields(&self, note: impl FnOnce(&mut RequestLogFields)) {
        note(&mut self.log_fields.lock().unwrap_or_else(PoisonError::into_inner));
    }

    /// Records the OM index at which the request took effect. A later call replaces the index of an
    /// earlier one.
    pub(crate) fn set_raft_index(&self, index: u64) {
        self.raft_index.store(index, Ordering::Release);
    }

    /// Returns the bucket's name as the request writes it, or an empty string.
    pub(crate) fn bucket_text(&self) -> &str {
        self.target.bucket.as_deref().unwrap_or("")
    }

    /// Returns the bucket's name. Fails if it is not valid.
    pub(crate) fn bucket_name(&self) -> Result<&BucketName, S3Error> {
        self.bucket_name.as_ref().ok_or_else(|| S3Error::invalid_bucket_name(self.bucket_text()))
    }

    /// Returns whether the request's name for its bucket can mean this one. See
    /// [`Addressing::Localhost`].
    pub(crate) fn can_name(&self, bucket: &BucketInfo) -> bool {
        let owner = &bucket.owner.id.0;
        !matches!(self.target.addressing, Addressing::Localhost { .. })
            || self.gateway.config.is_first_account(owner)
            || self.caller.identity().is_some_and(|signer| signer.user_id == *owner)
    }

    /// Returns the key. Fails if the request names none.
    pub(crate) fn key(&self) -> Result<&KeyName, S3Error> {
        self.target
            .key
            .as_ref()
            .ok_or_else(|| S3Error::invalid_argument("The request has no key.", "key", ""))
    }

    /// Returns the user who signed the request. Fails for anonymous requests.
    pub(crate) fn user(&self) -> Result<&VerifiedUser, S3Error> {
        match &self.caller {
            Caller::User(user) => Ok(user),
            Caller::Anonymous(_) | Caller::LogDelivery(_) => Err(S3Error::access_denied(
                "the request has no signature, and this operation needs one",
            )),
        }
    }

    /// Returns who is charged for the memory that the request uses.
    pub(crate) fn payer(&self) -> Payer {
        self.connection.payer(&self.caller, self.parts.uri.path())
    }

    /// Waits for a permit to look up an object for an anonymous client or a presigned URL.
    /// Thousands of these can arrive simultaneously, and must not delay authenticated users' calls
    /// to OM. Other requests need no permit.
    pub(crate) async fn lookup_permit(&self) -> Result<Option<BudgetGrant>, S3Error> {
        let payer = self.payer();
        if payer.member.is_none() {
            return Ok(None);
        }
        let permit = self.gateway.anonymous_lookups.reserve(&payer.ungrouped(), 1).await;
        permit.map(Some).map_err(|_| S3Error::slow_down("too many downloads are waiting to start"))
    }

    /// Waits for the memory to read or write a document. A small one needs no grant.
    pub(crate) async fn reserve_document(
        &self,
        bytes: usize,
    ) -> Result<Option<Arc<BudgetGrant>>, S3Error> {
        if bytes <= UNCHARGED_BYTES {
            return Ok(None);
        }

        let grant = self.gateway.document_memory.reserve(&self.payer(), bytes).await;
        let grant = Arc::new(grant.map_err(memory_exhausted)?);
        self.update_log_fields(|log| log.document = Some(grant.clone()));
        Ok(Some(grant))
    }

    /// Waits for the memory to make a listing.
    pub(crate) async fn reserve_listing(
        &self,
        entries_max: u32,
    ) -> Result<Option<Arc<BudgetGrant>>, S3Error> {
        self.reserve_document(entries_max as usize * LISTED_ENTRY_BYTES).await
    }

    /// Returns the caller as the owner of a new bucket or object.
    pub(crate) fn owner(&self) -> Result<UserInfo, S3Error> {
        let identity = &self.user()?.identity;
        Ok(UserInfo {
            id: UserId(identity.user_id.clone()),
            display_name: identity.display_name.clone(),
            email: identity.email.clone(),
        })
    }
}

/// Runs `work` to completion even if the client disconnects.
pub(crate) async fn detached<T: Send + 'static>(
    work: impl Future<Output = Result<T, S3Error>> + Send + 'static,
) -> Result<T, S3Error> {
    match platform::task::spawn(work.in_current_span()).await {
        Ok(outcome) => outcome,
        Err(error) if error.is_panic() => {
            tracing::error!(%error, "a request's work panicked");
            Err(S3Error::internal("We encountered an internal error. Please try again."))
        }
        Err(_) => Err(S3Error::unavailable(
            "The server is shutting down. The outcome of the request is unknown.",
        )),
    }
}
