//! Finds the issuer of a token: one that the operator has listed, or a public one.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use http_client::Authorities;
use platform::fair_share::{Budget, Limits, Payer};
use quick_cache::sync::Cache;
use tokio::sync::Semaphore;

use crate::fetch::{AllowedOrigin, Fetcher, Url};
use crate::issuer::{Issuer, canonical, read_keys};
use crate::{Error, Token};

/// Maximum number of cached issuers that the operator has not listed.
const PUBLIC_ISSUERS_MAX: usize = 256;
/// Maximum number of concurrent calls to all those issuers together.
const PUBLIC_CALLS_MAX: usize = 32;
/// Maximum number of concurrent calls to those issuers per account.
const ACCOUNT_CALLS_MAX: usize = 2;
/// How long a further call waits for one of those to end.
const ACCOUNT_TIMEOUT: Duration = Duration::from_secs(5);

/// An issuer that the operator has listed. It may be internal and use plain HTTP.
#[derive(Debug, Clone)]
pub struct IssuerSettings {
    /// Its URL, as its tokens name it in `iss`.
    pub url: String,
    /// A PEM file with the CAs that may sign its certificate. `None` means the system's.
    pub ca: Option<PathBuf>,
    /// A file with its JSON Web Key Set. If there is one, the issuer is never called.
    pub keys_file: Option<PathBuf>,
    /// Whether these settings count for all accounts, and not only for the first.
    pub is_for_all_accounts: bool,
}

/// Verifies the tokens of any issuer.
#[derive(Debug)]
pub struct Verifier {
    listed: BTreeMap<String, ListedIssuer>,
    /// The other issuers. They have no access to internal addresses, so all accounts can share
    /// them.
    public: Cache<String, Arc<Issuer>>,
    public_permits: Arc<Semaphore>,
    /// The calls to them that are in progress for each account.
    account_calls: Arc<Budget>,
}

#[derive(Debug)]
struct ListedIssuer {
    issuer: Arc<Issuer>,
    is_for_all_accounts: bool,
}

impl Verifier {
    /// Checks the settings and their files, or says what is wrong. Nothing is called.
    pub fn new(issuers: Vec<IssuerSettings>) -> Result<Self, String> {
        let mut listed = BTreeMap::new();
        for settings in issuers {
            let url = canonical(&settings.url).to_owned();
            let entry = ListedIssuer::open(settings).map_err(|why| format!("{url}: {why}"))?;
            if listed.insert(url.clone(), entry).is_some() {
                return Err(format!("{url} is listed twice"));
            }
        }

        Ok(Self {
            listed,
            public: Cache::new(PUBLIC_ISSUERS_MAX),
            public_permits: Arc::new(Semaphore::new(PUBLIC_CALLS_MAX)),
            account_calls: Budget::new(Limits {
                payer_max: ACCOUNT_CALLS_MAX,
                timeout: ACCOUNT_TIMEOUT,
                ..Limits::NONE
            }),
        })
    }

    /// Checks that `issuer` has signed the token for one of `client_ids`, and that it is valid now.
    /// `account` has registered the issuer, and `is_of_first_account` says whether that is the
    /// operator's own.
    pub async fn verify(
        &self,
        token: &str,
        issuer: &str,
        client_ids: &[String],
        account: &str,
        is_of_first_account: bool,
    ) -> Result<Token, Error> {
        let issuer = self.issuer(issuer, is_of_first_account);
        let payer = Payer::account(account);
        let charge = issuer.fetcher.allowed.is_none().then_some((&self.account_calls, &payer));
        issuer.verify(token, client_ids, charge).await
    }

    pub(crate) fn issuer(&self, url: &str, is_of_first_account: bool) -> Arc<Issuer> {
        let url = canonical(url);
        if let Some(listed) = self.listed.get(url)
            && (is_of_first_account || listed.is_for_all_accounts)
        {
            return listed.issuer.clone();
        }

        let Ok(issuer) = self.public.get_or_insert_with(url, || {
            let fetcher = Fetcher { allowed: None, permits: self.public_permits.clone() };
            Ok::<_, Infallible>(Issuer::new(url.to_owned(), None, fetcher))
        });
        issuer
    }
}

impl ListedIssuer {
    fn open(settings: IssuerSettings) -> Result<Self, String> {
        let IssuerSettings { url, ca, keys_file, is_for_all_accounts } = settings;
        let parsed = Url::parse(&url).ok().filter(|_| !url.contains(['?', '#']));
        let parsed = parsed.ok_or("write the URL as https://HOST/PATH, without a query")?;

        if let Some(file) = &keys_file {
            read_keys(file)?;
        }
        let trust = ca.map(|file| Authorities::open(Some(&file))).transpose().map_err(|error| {
            std::error::Error::source(&error).map_or(error.to_string(), ToString::to_string)
        })?;

        // It has a permit of its own, so that slow issuers of other accounts cannot delay it.
        let allowed = Some(AllowedOrigin { url: parsed, trust });
        let fetcher = Fetcher { allowed, permits: Arc::new(Semaphore::new(1)) };
        let issuer = Issuer::new(canonical(&url).to_owned(), keys_file, fetcher);
        Ok(Self { issuer, is_for_all_accounts })
    }
}
