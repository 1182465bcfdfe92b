//! Keeps the token for Vault valid, and reports if that is not possible.
//!
//! Tokens last 32 days by default. Only a periodic one can be renewed forever, so renewal alone would
//! merely postpone the day on which SSE-KMS stops. A failure of this worker appears in status.

use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use platform::worker::{Progress, Spec, Worker};
use serde_json::{Value, json};
use wire::cluster::worker::VAULT_TOKEN_WORKER;
use wire::status::{Failure, Status};

use super::vault::Vault;

/// The shortest and the longest time between two checks.
const INTERVALS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(60)];
/// The minimum lifetime in seconds of a token whose end is announced. An agent replaces shorter ones
/// just before they expire.
const ANNOUNCED_LIFE_S: u64 = 86_400;

/// The worker that renews the token.
pub(crate) struct TokenRenewal {
    interval: Duration,
}

impl TokenRenewal {
    pub(crate) const fn new() -> Self {
        Self { interval: INTERVALS[0] }
    }

    /// Returns whether the token was renewed.
    async fn check(&mut self, vault: &Vault) -> Result<bool, String> {
        let found = call(vault, "lookup-self", None).await?;
        let seconds = |name: &str| found["data"][name].as_u64().unwrap_or(0);
        let (mut left_s, life_s) = (seconds("ttl"), seconds("creation_ttl"));
        if found["data"]["expire_time"].is_null() {
            self.interval = INTERVALS[1];
            return Ok(false);
        }
        self.interval = Duration::from_secs(life_s / 8).clamp(INTERVALS[0], INTERVALS[1]);

        // An early renewal leaves most of the lifetime to fix an outage.
        let is_renewed = found["data"]["renewable"] == true && left_s < life_s - life_s / 4;
        if is_renewed {
            let renewed = call(vault, "renew-self", Some(&json!({}))).await?;
            left_s = renewed["auth"]["lease_duration"].as_u64().unwrap_or(left_s);
        }
        if life_s >= ANNOUNCED_LIFE_S && left_s < life_s / 4 {
            let end = admin_api::time_text(wire::clock::now_ms() + 1000 * left_s);
            return Err(format!("the token expires at {end} and cannot be renewed further"));
        }
        Ok(is_renewed)
    }
}

impl Worker for TokenRenewal {
    type Owner = Vault;

    fn spec(&self, _: &Vault) -> Spec {
        let essential = Some("the token would expire");
        Spec { essential, ..Spec::new(VAULT_TOKEN_WORKER, "renewals", self.interval) }
    }

    async fn run_once(&mut self, vault: &Arc<Vault>) -> Result<Progress, Failure> {
        let checked = self.check(vault).await.map(|is_renewed| Progress::done(is_renewed.into()));
        checked.map_err(|why| Failure::new(Status::Internal, why))
    }
}

async fn call(vault: &Vault, name: &str, body: Option<&Value>) -> Result<Value, String> {
    let token = vault.token().await?;
    match vault.request(&format!("auth/token/{name}"), &token, body).await? {
        (StatusCode::OK, response) => Ok(response),
        (StatusCode::FORBIDDEN, _) => {
            Err("the token has expired, or lacks the policy `default` to renew itself".to_owned())
        }
        (status, response) => Err(format!(
            "{status}: {}",
            response["errors"][0].as_str().unwrap_or("no reason given")
        )),
    }
}
