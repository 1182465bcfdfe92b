//! Fetches and caches the public keys with which one OpenID Connect issuer signs its tokens.
//!
//! A token with an unknown key id triggers a fetch, because the issuer may have rotated its keys.
//! But any unauthenticated client can send such tokens. So only one fetch runs at a time, all
//! waiting requests share its result, and fetches are at least [`FETCH_INTERVAL`] apart. A token
//! whose key is cached and fresh never waits.

#![expect(clippy::disallowed_methods, reason = "issuers are not simulated")]

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use platform::fair_share::{Budget, Payer};
use serde::Deserialize;
use tokio::time::Instant;

use crate::Error;
use crate::fetch::{FetchError, Fetcher};
use crate::token::{KeySet, Token, Unverified};

/// Minimum time from the end of one fetch to the start of the next.
const FETCH_INTERVAL: Duration = Duration::from_secs(5);
/// Age at which keys are fetched again. A key that its issuer withdraws works for this long.
const REFRESH_AFTER: Duration = Duration::from_secs(5 * 60);
/// Maximum age of cached keys that are still used while their issuer is unreachable.
const KEY_AGE_MAX: Duration = Duration::from_secs(3600);

/// An issuer and its cached keys.
#[derive(Debug)]
pub(crate) struct Issuer {
    /// Its URL in the form of [`canonical`].
    url: String,
    /// The file with its keys. None: they are fetched.
    keys_file: Option<PathBuf>,
    pub(crate) fetcher: Fetcher,
    cache: Mutex<KeyCache>,
    /// Held while a fetch runs.
    fetching: Arc<tokio::sync::Mutex<()>>,
}

/// The parts of an issuer's discovery document that are used.
#[derive(Debug, Deserialize)]
pub(crate) struct Discovery {
    issuer: String,
    jwks_uri: String,
    pub(crate) authorization_endpoint: Option<String>,
    pub(crate) token_endpoint: Option<String>,
}

/// What an issuer has published.
#[derive(Debug)]
pub(crate) struct Published {
    keys: KeySet,
    /// None if the keys come from a file.
    pub(crate) discovery: Option<Discovery>,
}

impl Issuer {
    pub(crate) fn new(url: String, keys_file: Option<PathBuf>, fetcher: Fetcher) -> Arc<Self> {
        Arc::new(Self {
            url,
            keys_file,
            fetcher,
            cache: Mutex::default(),
            fetching: Arc::default(),
        })
    }

    /// Checks that this issuer has signed a token for one of `client_ids`, and that it is valid.
    /// `charge` is as in [`Self::published`].
    pub(crate) async fn verify(
        self: &Arc<Self>,
        token: &str,
        client_ids: &[String],
        charge: Option<(&Arc<Budget>, &Payer)>,
    ) -> Result<Token, Error> {
        let token = Unverified::parse(token)?;
        if canonical(&token.issuer) != self.url {
            return Err(Error::invalid(
                "The issuer (iss) of the web identity token is not the provider's URL.",
            ));
        }

        let published = self.published(|keys| keys.find(&token).is_some(), charge).await?;
        let key = published.keys.find(&token).ok_or_else(|| {
            Error::invalid(
                "The web identity token is signed with a key that its issuer does not publish. If \
                 the key is new, try again in a few seconds.",
            )
        })?;
        token.verify(key, client_ids)
    }

    /// Returns what the issuer has published. It is fetched again if it is old, or if
    /// `is_sufficient` is false of the cached keys. A fetch needs a grant from `charge`, if set.
    pub(crate) async fn published(
        self: &Arc<Self>,
        is_sufficient: impl Fn(&KeySet) -> bool,
        charge: Option<(&Arc<Budget>, &Payer)>,
    ) -> Result<Arc<Published>, Error> {
        let cached = || self.cache.lock().lookup(Instant::now(), &is_sufficient);
        let mut awaited_turn = None;
        loop {
            if let Some(outcome) = cached() {
                return outcome;
            }

            // Another caller's fetch may end during this wait.
            let fetching = self.fetching.clone().lock_owned().await;
            if let Some(outcome) = cached() {
                return outcome;
            }

            // Other accounts may use the same issuer. They must neither wait for this account's
            // budget, nor find its failure in the cache.
            let turn = awaited_turn.take().or_else(|| {
                let (budget, payer) = charge?;
                budget.try_reserve_in_order(payer, 1)
            });
            if let (None, Some((budget, payer))) = (&turn, charge) {
                drop(fetching);
                let Ok(turn) = budget.reserve(payer, 1).await else {
                    let message = "Other issuers of the account are slow to respond. Try again.";
                    return Err(Error::Unavailable(message.to_owned()));
                };
                awaited_turn = Some(turn);
                continue;
            }

            // The fetch runs in its own task, so that it completes even if the caller disconnects.
            let issuer = self.clone();
            let fetch = tokio::spawn(async move {
                let outcome = issuer.fetch().await;
                issuer.cache.lock().record(Instant::now(), outcome);
                drop((fetching, turn));
            });
            fetch.await.map_err(|_| Error::Unavailable("The server is stopping.".to_owned()))?;
        }
    }

    async fn fetch(&self) -> Result<Published, Error> {
        if let Some(file) = self.keys_file.clone() {
            let keys = tokio::task::spawn_blocking(move || read_keys(&file)).await;
            let keys = keys.unwrap_or_else(|error| Err(error.to_string()));
            let keys = keys.map_err(|why| self.failure("key file cannot be used", &why))?;
            return Ok(Published { keys, discovery: None });
        }

        let url = format!("{}/.well-known/openid-configuration", self.url);
        let document = self.fetcher.get(&url).await;
        let document = document.map_err(|error| self.call_failure("URL", &error))?;
        let discovery: Discovery = serde_json::from_slice(&document).map_err(|_| {
            self.failure("discovery document is not JSON with issuer and jwks_uri", "")
        })?;
        if canonical(&discovery.issuer) != self.url {
            return Err(self.failure("discovery document specifies another issuer", ""));
        }

        let document = self.fetcher.get(&discovery.jwks_uri).await;
        let document = document.map_err(|error| self.call_failure("jwks_uri", &error))?;
        let keys = KeySet::parse(&document)
            .ok_or_else(|| self.failure("jwks_uri does not lead to a JSON Web Key Set", ""))?;
        Ok(Published { keys, discovery: Some(discovery) })
    }

    /// Logs that the URL called `name` has failed, and returns the error for callers.
    pub(crate) fn call_failure(&self, name: &str, error: &FetchError) -> Error {
        let detail = if let FetchError::Unreachable(detail) = error { detail } else { "" };
        self.failure(&format!("{name} {error}"), detail)
    }

    /// Logs a problem, and returns the error for callers. Only the log gets `detail`, which may
    /// name addresses and files.
    fn failure(&self, problem: &str, detail: &str) -> Error {
        // The operator cannot fix the issuers that other accounts register.
        if self.fetcher.allowed.is_some() {
            tracing::warn!(issuer = self.url, problem, detail, "an OpenID Connect issuer failed");
        } else {
            tracing::info!(issuer = self.url, problem, detail, "an OpenID Connect issuer failed");
        }
        Error::Unavailable(format!("The issuer's {problem}."))
    }
}

/// Returns an issuer's URL without slashes at its end. Some issuers write one, and people leave it
/// out. If each spelling had a cache of its own, tokens could evade the limit on fetches.
pub(crate) fn canonical(url: &str) -> &str {
    match url {
        // Google's tokens have either spelling.
        "accounts.google.com" => "https://accounts.google.com",
        url => url.trim_end_matches('/'),
    }
}

/// Reads a file with a JSON Web Key Set.
pub(crate) fn read_keys(file: &Path) -> Result<KeySet, String> {
    let shown = file.display();
    let document =
        platform::user_file::read(file).map_err(|error| format!("cannot read {shown}: {error}"))?;
    let keys = KeySet::parse(document.as_bytes()).filter(|keys| !keys.is_empty());
    keys.ok_or_else(|| {
        format!("{shown} is not a JSON Web Key Set with a public key for signatures")
    })
}

/// The results of the last fetches.
#[derive(Debug, Default)]
struct KeyCache {
    /// The last success and its time.
    published: Option<(Instant, Arc<Published>)>,
    /// The last attempt and its time.
    attempt: Option<(Instant, Result<Arc<Published>, Error>)>,
}

impl KeyCache {
    /// Returns the cached result, or `None` if a fetch is needed first.
    fn lookup(
        &self,
        now: Instant,
        is_sufficient: impl Fn(&KeySet) -> bool,
    ) -> Option<Result<Arc<Published>, Error>> {
        let younger_than = |age| {
            let (at, published) = self.published.as_ref()?;
            (now - *at < age && is_sufficient(&published.keys)).then(|| Ok(published.clone()))
        };

        younger_than(REFRESH_AFTER).or_else(|| {
            let (_, last) = self.attempt.as_ref().filter(|(at, _)| now - *at < FETCH_INTERVAL)?;
            younger_than(KEY_AGE_MAX).or_else(|| Some(last.clone()))
        })
    }

    fn record(&mut self, now: Instant, outcome: Result<Published, Error>) {
        let outcome = outcome.map(Arc::new);
        if let Ok(published) = &outcome {
            self.published = Some((now, published.clone()));
        }
        self.attempt = Some((now, outcome));
    }
}

#[cfg(test)]
mod tests {
    use platform::fair_share::Limits;
    use tokio::sync::Semaphore;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_account_without_a_turn_does_not_spoil_the_issuer_for_others() {
        let fetcher = Fetcher { allowed: None, permits: Arc::new(Semaphore::new(1)) };
        let issuer = Issuer::new("http://issuer".to_owned(), None, fetcher);
        let budget = Budget::new(Limits { payer_max: 1, timeout: FETCH_INTERVAL, ..Limits::NONE });
        let _held = budget.try_reserve(&Payer::account("busy"), 1);
        let failure = async |account: &str| {
            let payer = Payer::account(account);
            issuer.published(|_| true, Some((&budget, &payer))).await.unwrap_err().to_string()
        };
        assert!(failure("busy").await.contains("Other issuers"));
        assert!(failure("other").await.contains("does not use https"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_fetch_does_not_overtake_the_queue_of_its_account() {
        let fetcher = Fetcher { allowed: None, permits: Arc::new(Semaphore::new(1)) };
        let issuer = Issuer::new("http://issuer".to_owned(), None, fetcher);
        let budget = Budget::new(Limits { payer_max: 1, timeout: FETCH_INTERVAL, ..Limits::NONE });
        let payer = Payer::account("busy");

        // The grant is free again, but the queued request has not been polled since.
        let held = budget.try_reserve(&payer, 1);
        let mut queued = Box::pin(budget.wait_for(&payer, 1));
        assert!(tokio::time::timeout(Duration::ZERO, &mut queued).await.is_err());
        drop(held);

        let error = issuer.published(|_| true, Some((&budget, &payer))).await.unwrap_err();
        assert!(error.to_string().contains("Other issuers"), "{error}");
        assert_eq!(queued.await.amount(), 1);
    }

    #[test]
    fn keys_are_fetched_rarely_and_outlast_a_short_outage() {
        let start = Instant::now();
        let mut cache = KeyCache::default();
        let outcome =
            |cache: &KeyCache, after, has_key| match cache.lookup(start + after, |_| has_key) {
                None => "fetch",
                Some(Ok(_)) => "keys",
                Some(Err(_)) => "error",
            };
        assert_eq!(outcome(&cache, Duration::ZERO, true), "fetch");

        // An unknown key causes a fetch, but not at once. A known key does so when it is old.
        let keys = KeySet::parse(br#"{"keys": []}"#).unwrap();
        cache.record(start, Ok(Published { keys, discovery: None }));
        assert_eq!(outcome(&cache, FETCH_INTERVAL / 2, false), "keys");
        assert_eq!(outcome(&cache, FETCH_INTERVAL, false), "fetch");
        assert_eq!(outcome(&cache, FETCH_INTERVAL, true), "keys");
        assert_eq!(outcome(&cache, REFRESH_AFTER, true), "fetch");

        // While the issuer is away, known keys work for a limited time.
        let away = || Err(Error::Unavailable("away".to_owned()));
        cache.record(start + REFRESH_AFTER, away());
        assert_eq!(outcome(&cache, REFRESH_AFTER, true), "keys");
        assert_eq!(outcome(&cache, REFRESH_AFTER, false), "error");
        assert_eq!(outcome(&cache, REFRESH_AFTER + FETCH_INTERVAL, true), "fetch");
        cache.record(start + KEY_AGE_MAX, away());
        assert_eq!(outcome(&cache, KEY_AGE_MAX, true), "error");
    }
}
