//! Routes for OM's own resources: the overview, the default replication, the keys of a container.

use wire::block::Replication;
use wire::ids::{ContainerId, LocalId};
use wire::limits::BUCKET_CURRENT;
use wire::operator::{
    ConfirmTime, ContainerKey, GetContainers, GetOmOverview, ListContainerKeys,
    SetDefaultReplication,
};

use crate::api::{Answer, Call, Operators, json};
use crate::error::ApiError;
use crate::scm;
use crate::view::Page;

pub(crate) async fn overview(operators: &Operators, _call: &Call) -> Answer {
    json(operators.om(GetOmOverview {}).await?)
}

pub(crate) async fn confirm_time(operators: &Operators, _call: &Call) -> Answer {
    json(operators.om(ConfirmTime {}).await?)
}

/// Changes the default replication. Answers only when the change applies to everything written from
/// now on.
pub(crate) async fn set_default_replication(operators: &Operators, call: &Call) -> Answer {
    let request: SetDefaultReplication = call.body()?;
    let effective = match request.replication {
        None if request.bucket.is_some() => {
            Some(operators.om(GetOmOverview {}).await?.default_replication)
        }
        replication => replication,
    };
    if effective == Some(Replication::Three) {
        scm::check_three_datanodes(operators).await?;
    }

    operators.om(request).await?;
    // Gateways may use old settings of a bucket for this long. The extra tenth allows for clocks of
    // different speed.
    tokio::time::sleep(BUCKET_CURRENT + BUCKET_CURRENT / 10).await;
    json(())
}

pub(crate) async fn container_keys(operators: &Operators, call: &Call) -> Answer {
    let container = ContainerId(call.path("id")?);
    let after = call.query_as("after")?.unwrap_or(LocalId(0));
    let keys = operators.om(ListContainerKeys { container, after, max: call.max()? }).await?;
    // An empty page for a container that does not exist would look harmless. If SCM cannot answer,
    // OM's answer is used.
    if keys.blocks.is_empty()
        && let Ok(found) = operators.scm(GetContainers { containers: vec![container] }).await
        && found.is_empty()
    {
        return Err(ApiError::NotFound(format!("container {container}")));
    }
    let last = keys.blocks.last().map(|block| block.local.0.to_string());
    json(Page::<ContainerKey> { next: last.filter(|_| keys.is_truncated), items: keys.blocks })
}
