//! Reads rate limits, alerts and join tokens.

use rpc::service::CallError;
use wire::om::{
    AlertState, GetAlerts, GetTarget, JoinTokens, ListJoinTokens, ListProvisioning, ListRateLimits,
    ProvisioningRecords, RateLimits,
};

use super::Handle;
use crate::leader_memory::LeaderMemory;
use crate::server::Om;
use crate::state::RowsExt;
use crate::state::cluster::schema::{
    META, META_ALERTS, META_JOIN_TOKENS, META_PROVISIONING, META_RATE_LIMITS,
};
use crate::state::journal::subscription;

impl Handle for ListRateLimits {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<RateLimits, CallError> {
        om.read(|view| Ok(view.row(META, META_RATE_LIMITS)?.unwrap_or_default())).await
    }
}

impl Handle for ListJoinTokens {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<JoinTokens, CallError> {
        om.read(|view| Ok(view.row(META, META_JOIN_TOKENS)?.unwrap_or_default())).await
    }
}

impl Handle for ListProvisioning {
    async fn handle(self, om: &Om, _: &LeaderMemory) -> Result<ProvisioningRecords, CallError> {
        om.read(|view| Ok(view.row(META, META_PROVISIONING)?.unwrap_or_default())).await
    }
}

impl Handle for GetAlerts {
    async fn handle(self, om: &Om, memory: &LeaderMemory) -> Result<AlertState, CallError> {
        let (rows, announced) = om
            .read(|view| Ok((subscription::targets(view)?, view.row(META, META_ALERTS)?)))
            .await?;

        let mut state =
            AlertState { announced: announced.unwrap_or_default(), ..Default::default() };
        for (name, _) in rows.into_iter().filter(|(_, row)| row.settings.gets_alerts()) {
            let target = GetTarget { name: name.clone() }.handle(om, memory).await?;
            state.targets.extend(target.map(|target| (name, target)));
        }
        Ok(state)
    }
}
