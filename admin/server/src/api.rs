//! What the handlers of the admin API share: the services that they call, the parts of a call, and
//! the form of an answer.
//!
//! Not here: the routes (see `routes`).

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use axum::extract::Request;
use bytes::Bytes;
use client::service::{OmService, ScmService, call_om, call_scm};
use http_body_util::{BodyExt, Limited};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use wire::clock;
use wire::cluster_key::ClusterKey;
use wire::om::{OmCall, UserId};
use wire::operator::PAGE_MAX;
use wire::scm::ScmCall;

use crate::access::Gateways;
use crate::backup::Backups;
use crate::error::ApiError;
use crate::proof::{Root, Verifier};

/// The path where anybody can ask for this process's challenge (see `proof`). It answers text,
/// which suits shells.
pub const CHALLENGE_PATH: &str = "/api/v1/challenge";
/// Number of entries on a page if the call does not say.
const PAGE_DEFAULT: u32 = 100;

/// The services that the admin API calls, and the check of its callers.
pub struct Operators {
    pub(crate) om: Arc<dyn OmService>,
    pub(crate) scm: Arc<dyn ScmService>,
    pub(crate) root_user: UserId,
    /// The status warns of disks that are fuller than this.
    pub(crate) disk_full_percent: u64,
    pub(crate) verifier: Verifier,
    /// Backups of the replicas in this process, if it has any.
    backups: OnceLock<Arc<dyn Backups>>,
    /// How gateways are reached.
    gateways: OnceLock<Gateways>,
}

impl Operators {
    /// Makes an API for holders of `key` or `root`. `om` and `scm` are clients that find the
    /// leader. `root_user` owns what is created without an owner. The status warns of disks that
    /// are fuller than `disk_full_percent`.
    pub fn new(
        om: Arc<dyn OmService>,
        scm: Arc<dyn ScmService>,
        key: ClusterKey,
        root: Option<Root>,
        root_user: UserId,
        disk_full_percent: u64,
    ) -> Arc<Self> {
        let verifier = Verifier::new(key, root);
        let (backups, gateways) = Default::default();
        Arc::new(Self { om, scm, root_user, disk_full_percent, verifier, backups, gateways })
    }

    /// Sets where the backups of this process's replicas are read. Only the first call counts.
    pub fn set_backups(&self, backups: Arc<dyn Backups>) {
        // If it is already set, the first value stays.
        let _ = self.backups.set(backups);
    }

    /// Sets how gateways are reached. Only the first call counts.
    pub fn set_gateways(&self, gateways: Gateways) {
        // If it is already set, the first value stays.
        let _ = self.gateways.set(gateways);
    }

    /// Returns this process's challenge, which proofs must contain.
    pub fn challenge(&self) -> &str {
        self.verifier.challenge()
    }

    pub(crate) fn backups(&self) -> Option<&Arc<dyn Backups>> {
        self.backups.get()
    }

    pub(crate) fn gateways(&self) -> Option<&Gateways> {
        self.gateways.get()
    }

    /// Checks the proof of a call without a body.
    pub(crate) async fn admit(&self, request: Request) -> Result<(), ApiError> {
        let (head, body) = request.into_parts();
        let proof = self.verifier.verify(&head, clock::now_ms())?;
        let broken = |_| ApiError::BadRequest("the call has no body".to_owned());
        proof.check(&Limited::new(body, 0).collect().await.map_err(broken)?.to_bytes())
    }

    pub(crate) async fn om<C: OmCall>(&self, call: C) -> Result<C::Reply, ApiError> {
        call_om(&*self.om, call).await.map_err(ApiError::om)
    }

    pub(crate) async fn scm<C: ScmCall>(&self, call: C) -> Result<C::Reply, ApiError> {
        call_scm(&*self.scm, call).await.map_err(ApiError::scm)
    }
}

/// A call, as its handler gets it.
pub(crate) struct Call {
    pub(crate) path: BTreeMap<String, String>,
    pub(crate) query: BTreeMap<String, String>,
    pub(crate) body: Bytes,
}

impl Call {
    /// Returns a named part of the path.
    pub(crate) fn path<T: std::str::FromStr>(&self, name: &str) -> Result<T, ApiError> {
        let text = self.path.get(name).map_or("", String::as_str);
        text.parse().map_err(|_| ApiError::BadRequest(format!("{text:?} is no {name}")))
    }

    /// Returns a part of the path, parsed through the type's JSON form.
    pub(crate) fn path_as<T: DeserializeOwned>(&self, name: &str) -> Result<T, ApiError> {
        read_word(name, self.path.get(name).map_or("", String::as_str))
    }

    /// Returns a query parameter as text.
    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        self.query.get(name).map(String::as_str).filter(|text| !text.is_empty())
    }

    /// Returns a query parameter, parsed through the type's JSON form: a number, or a word of an
    /// enum.
    pub(crate) fn query_as<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, ApiError> {
        self.text(name).map(|text| read_word(name, text)).transpose()
    }

    /// Returns `max`, limited to what a page may hold.
    pub(crate) fn max(&self) -> Result<u32, ApiError> {
        Ok(self.query_as("max")?.unwrap_or(PAGE_DEFAULT).clamp(1, PAGE_MAX))
    }

    /// Returns the body. An empty one reads as `{}`.
    pub(crate) fn body<T: DeserializeOwned>(&self) -> Result<T, ApiError> {
        let body: &[u8] = if self.body.is_empty() { b"{}" } else { &self.body };
        serde_json::from_slice(body)
            .map_err(|error| ApiError::BadRequest(format!("the body: {error}")))
    }
}

/// Parses a number, or else a word: `17`, `under_replicated`, a UUID.
fn read_word<T: DeserializeOwned>(name: &str, text: &str) -> Result<T, ApiError> {
    let number =
        text.parse::<u64>().ok().and_then(|number| serde_json::from_value(number.into()).ok());
    let word = || serde_json::from_value(Value::String(text.to_owned()));
    match number {
        Some(value) => Ok(value),
        None => word().map_err(|error| ApiError::BadRequest(format!("{name}={text}: {error}"))),
    }
}

/// What handlers return: JSON or an error.
pub(crate) type Answer = Result<Value, ApiError>;

/// Turns an answer to JSON.
pub(crate) fn json(value: impl Serialize) -> Answer {
    serde_json::to_value(value)
        .map_err(|error| ApiError::Conflict(format!("the answer is no JSON: {error}")))
}
