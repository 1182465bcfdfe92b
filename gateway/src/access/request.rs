//! A request as its handler sees it.
//!
//! Not here: how it is made (see `dispatch`), its body (see `body`).

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use auth::{Conditions, Identity, Signature};
use client::http::Standing;
use client::http::tls::TlsSession;
use http::header::{REFERER, USER_AGENT};
use http::request::Parts;
use http::{HeaderMap, StatusCode};
use tracing::Instrument;
use wire::clock::UnixMs;
use wire::names::{BucketName, KeyName};
use wire::om::{KeySettings, UserId, UserInfo};

use crate::access::authentication::{Caller, User};
use crate::access::budget::Grant;
use crate::access::gateway::Gateway;
use crate::access::operation::Operation;
use crate::protocol::error::S3Error;
use crate::protocol::query::Query;
use crate::protocol::target::Target;

/// The connection that a request came over.
#[derive(Clone, Default)]
pub(crate) struct Connection {
    /// The client's address. A trusted proxy reports it.
    pub(crate) address: Option<IpAddr>,
    /// Whether the other end is a trusted proxy.
    pub(crate) is_trusted: bool,
    /// Whether the client uses TLS, either to this server or to a trusted proxy.
    pub(crate) is_secure: bool,
    /// How this server's own TLS protects it. None if a proxy does.
    pub(crate) tls: Option<TlsSession>,
    /// Whether it came by way of the web console.
    pub(crate) is_console: bool,
    /// Notified when a request has a valid signature. None for trusted proxies.
    pub(crate) standing: Option<Standing>,
}

/// What handlers find out about a request for the access log of its bucket.
#[derive(Default)]
pub(crate) struct Findings {
    /// The size of the object in bytes.
    pub(crate) size: Option<u64>,
    /// Whether only an ACL allowed the request.
    pub(crate) needed_acl: bool,
    /// What became of each key of DeleteObjects. Empty if the bucket has no access log.
    pub(crate) deleted: Vec<DeletedKey>,
    /// The memory for their lines.
    pub(crate) reserved: Option<Grant>,
    /// The key of a form.
    pub(crate) form_key: Option<KeyName>,
    /// The user who signed a form, and how.
    pub(crate) form_user: Option<(Arc<Identity>, Signature)>,
}

/// What became of a key in a list.
#[derive(Debug)]
pub(crate) struct DeletedKey {
    pub(crate) key: String,
    pub(crate) version_id: Option<String>,
    /// The status and S3's code of the error. None if the request ended before they were known.
    pub(crate) outcome: Option<(StatusCode, Option<&'static str>)>,
}

/// An authenticated request. It is shared by reference count, so work that outlives the connection can keep
/// it.
pub(crate) struct RequestContext {
    /// The state that all requests share.
    pub(crate) gateway: Arc<Gateway>,
    /// When the request's head arrived.
    pub(crate) received_ms: UnixMs,
    /// The connection it came over.
    pub(crate) connection: Connection,
    /// The operation that it asks for.
    pub(crate) operation: &'static Operation,
    /// Its head as it was signed. Use [`Self::headers`] to read headers.
    pub(crate) parts: Parts,
    /// Its headers together with those in its query, or None if the query has none.
    pub(crate) merged_headers: Option<HeaderMap>,
    /// Its decoded query.
    pub(crate) query: Query,
    /// The bucket and key that it names.
    pub(crate) target: Target,
    /// The bucket's name, if it is valid.
    pub(crate) bucket_name: Option<BucketName>,
    /// Who sent it.
    pub(crate) caller: Caller,
    /// The tags and so on that the request sets, once its handler knows them.
    pub(crate) new_settings: Mutex<Option<Arc<KeySettings>>>,
    /// For the access log. Requests that stand for one another share them.
    pub(crate) findings: Arc<Mutex<Findings>>,
    /// See [`Self::witness`]. 0 while it is not known.
    pub(crate) witness: AtomicU64,
    /// The OM index at which the version that is read was written. 0 while it is not known. Used only in
    /// witness mode.
    pub(crate) version_witness: AtomicU64,
}

impl RequestContext {
    /// Returns a request for a key that this request stands for: the PutObject of a form, whose fields have become
    /// headers, or a page of a website.
    pub(crate) fn for_key(&self, caller: Caller, key: KeyName, mut headers: HeaderMap) -> Self {
        // Policies can refer to what the browser says of itself. No field of the form can.
        for name in [USER_AGENT, REFERER] {
            headers.remove(&name);
            if let Some(value) = self.parts.headers.get(&name) {
                headers.insert(name, value.clone());
            }
        }
        Self {
            gateway: self.gateway.clone(),
            received_ms: self.received_ms,
            connection: self.connection.clone(),
            operation: self.operation,
            parts: self.parts.clone(),
            merged_headers: Some(headers),
            // A form's signature does not cover the URL, and a website ignores the query.
            query: Query::default(),
            target: Target { key: Some(key), ..self.target.clone() },
            bucket_name: self.bucket_name.clone(),
            caller,
            new_settings: Mutex::default(),
            findings: self.findings.clone(),
            witness: AtomicU64::new(0),
            version_witness: AtomicU64::new(0),
        }
    }

    /// Returns its headers, including those in the query of a signed URL.
    pub(crate) fn headers(&self) -> &HeaderMap {
        self.merged_headers.as_ref().unwrap_or(&self.parts.headers)
    }

    /// Returns a header as text, or None if it is missing or not ASCII. Use `headers` for values that may
    /// hold any bytes.
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers().get(name).and_then(|value| value.to_str().ok())
    }

    /// Returns the facts about the request that policies can refer to.
    pub(super) fn conditions(&self) -> Conditions<'_> {
        Conditions {
            address: self.connection.address,
            time_ms: self.received_ms,
            is_secure: self.connection.is_secure,
            signature: self.caller.signature(),
            creates_object: !self.query.has("uploads") && !self.query.has("partNumber"),
            headers: self.headers(),
        }
    }

    /// Tells the authorizer which tags and so on the request sets. Policies can refer to them, so a handler calls this before
    /// the call to OM that sets them.
    pub(crate) fn sets(&self, settings: KeySettings) {
        *self.new_settings.lock().unwrap_or_else(PoisonError::into_inner) = Some(Arc::new(settings));
    }

    /// Returns what [`Self::sets`] was told last.
    pub(super) fn told_settings(&self) -> Option<Arc<KeySettings>> {
        self.new_settings.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Notes something for the access log.
    pub(crate) fn found(&self, note: impl FnOnce(&mut Findings)) {
        note(&mut self.findings.lock().unwrap_or_else(PoisonError::into_inner));
    }

    /// Records the OM index at which the request took effect. A later call replaces the index of an earlier
    /// one.
    pub(crate) fn witness(&self, index: u64) {
        self.witness.store(index, Ordering::Release);
    }

    /// Returns the bucket's name as the request writes it, or an empty string.
    pub(crate) fn bucket_text(&self) -> &str {
        self.target.bucket.as_deref().unwrap_or("")
    }

    /// Returns the bucket's name. Fails if it is not valid.
    pub(crate) fn bucket_name(&self) -> Result<&BucketName, S3Error> {
        self.bucket_name.as_ref().ok_or_else(|| S3Error::invalid_bucket_name(self.bucket_text()))
    }

    /// Returns the key. Fails if the request names none.
    pub(crate) fn key(&self) -> Result<&KeyName, S3Error> {
        self.target
            .key
            .as_ref()
            .ok_or_else(|| S3Error::invalid_argument("The request names no key.", "key", ""))
    }

    /// Returns the user who signed the request. Fails for anonymous requests.
    pub(crate) fn user(&self) -> Result<&User, S3Error> {
        match &self.caller {
            Caller::User(user) => Ok(user),
            Caller::Anonymous(_) | Caller::LogDelivery(_) => {
                Err(S3Error::access_denied("the request has no signature, and this operation needs one"))
            }
        }
    }

    /// Names whose share of the body memory the request uses: the user, or the network of an anonymous client.
    pub(crate) fn memory_account(&self) -> Cow<'_, str> {
        match &self.caller {
            Caller::User(user) => Cow::Borrowed(&user.identity.user_id),
            Caller::LogDelivery(source) => Cow::Borrowed(&source.owner),
            Caller::Anonymous(_) => {
                let network = self.connection.address.map(client::http::network_of);
                network.map_or_else(String::new, |network| network.to_string()).into()
            }
        }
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

/// Runs work to its end even if the client disconnects.
pub(crate) async fn detached<T: Send + 'static>(
    work: impl Future<Output = Result<T, S3Error>> + Send + 'static,
) -> Result<T, S3Error> {
    match platform::task::spawn(work.in_current_span()).await {
        Ok(outcome) => outcome,
        Err(error) if error.is_panic() => {
            tracing::error!(%error, "a request's work panicked");
            Err(S3Error::internal("We encountered an internal error. Please try again."))
        }
        Err(_) => {
            Err(S3Error::unavailable("The server is shutting down. The outcome of the request is not known."))
        }
    }
}
