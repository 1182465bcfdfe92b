//! Generates and rotates block token keys. A new key is distributed to the datanodes before OM may
//! sign with it.

use consensus::Priority;
use store::ReadView;
use wire::status::Failure;
use wire::storage::block::TokenKey;

use super::Scm;
use super::leader::ScmLeader;
use crate::command::{self, Command};
use crate::config::TOKEN_KEY_PUBLISH_MS;
use crate::error::store_failure;
use crate::schema::{META, load, meta};
use crate::state::live_keys;

impl Scm {
    /// Returns all live keys, with which datanodes check tokens. Makes a key if there is none yet.
    pub(crate) async fn checking_keys(&self, leader: &ScmLeader) -> Result<Vec<TokenKey>, Failure> {
        for _ in 0..2 {
            let view = self.view()?;
            let keys = live_keys(&view, self.clock().now_ms()).map_err(store_failure)?;
            if !keys.is_empty() {
                return Ok(keys.into_iter().map(|(key, _)| key).collect());
            }
            drop(view);
            self.rotate_token_keys(leader).await?;
        }
        Ok(Vec::new())
    }

    /// Returns the keys that OM may sign with, the one to use last. New keys wait until every
    /// datanode knows them.
    pub(crate) fn signing_keys(&self, view: &ReadView) -> Result<Vec<TokenKey>, Failure> {
        let now_ms = self.clock().now_ms();
        let mut keys = live_keys(view, now_ms).map_err(store_failure)?;
        let published = |made_ms: u64| made_ms.saturating_add(TOKEN_KEY_PUBLISH_MS) <= now_ms;
        if keys.iter().any(|(_, made_ms)| published(*made_ms)) {
            keys.retain(|(_, made_ms)| published(*made_ms));
        }
        Ok(keys.into_iter().map(|(key, _)| key).collect())
    }

    /// Makes a key if there is none, or if the newest is older than the rotation interval.
    pub(crate) async fn rotate_token_keys(&self, leader: &ScmLeader) -> Result<(), Failure> {
        let _one_at_a_time = leader.rotating.lock().await;
        let view = self.view()?;
        let now_ms = self.clock().now_ms();
        let keys = live_keys(&view, now_ms).map_err(store_failure)?;
        let due_ms = keys
            .last()
            .map(|(_, made_ms)| made_ms.saturating_add(self.config().token_key_rotation_ms));
        if due_ms.is_some_and(|due_ms| now_ms < due_ms) {
            return Ok(());
        }

        let last: Option<u64> = load(&view, META, meta::LAST_TOKEN_KEY).map_err(store_failure)?;
        let command = command::AddTokenKey {
            secret: wire::random::array(),
            expires_ms: now_ms.saturating_add(self.config().token_key_life_ms()),
            after: last.unwrap_or(0) as u32,
            now_ms,
        };
        drop(view);
        self.propose(Command::AddTokenKey(command), Priority::Freeing).await?;
        tracing::info!("created a block token key");
        Ok(())
    }
}
