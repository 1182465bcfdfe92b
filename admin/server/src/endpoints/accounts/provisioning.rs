//! The records of provisioning files.

use admin_api::{CompareProvisioning, ProvisioningHistory};
use wire::om::{ListProvisioning, RecordProvisioning};

use crate::context::AdminContext;
use crate::error::ApiResult;
use crate::route::Route;

pub(crate) fn routes() -> Vec<Route> {
    vec![Route::new(compare), Route::new(record)]
}

async fn compare(
    context: &AdminContext,
    request: CompareProvisioning,
) -> ApiResult<ProvisioningHistory> {
    let mut records = context.om(ListProvisioning {}).await?;
    let own = records.remove(&request.file).unwrap_or_default();
    let is_current = own.contents.last() == Some(&request.content);
    Ok(ProvisioningHistory {
        items: own.items,
        other_items: records.into_values().flat_map(|record| record.items).collect(),
        is_current,
        is_superseded: !is_current && own.contents.contains(&request.content),
        conflicts: own.conflicts,
    })
}

async fn record(context: &AdminContext, request: RecordProvisioning) -> ApiResult<()> {
    context.om(request).await
}
