//! Routes for the scrub. SCM has the latest request, and the reports of all disks.

use admin_api::{GetScrub, ScrubStatus};
use wire::cluster::worker::ListPausedWorkers;
use wire::scm::operator::{ListDatanodes, OperationalInfo};
use wire::storage::scrub::{GetScrubRequest, SCRUB_WORKER, StartScrub};

use crate::context::AdminContext;
use crate::error::ApiResult;
use crate::route::Route;

pub(crate) fn routes() -> Vec<Route> {
    vec![Route::new(get), Route::new(AdminContext::scm::<StartScrub>)]
}

async fn get(context: &AdminContext, _: GetScrub) -> ApiResult<ScrubStatus> {
    let request = context.scm(GetScrubRequest {}).await?;
    let is_paused = context.scm(ListPausedWorkers {}).await?.contains(SCRUB_WORKER);

    let mut datanodes = context.scm(ListDatanodes {}).await?;
    datanodes.retain(|datanode| datanode.operational != OperationalInfo::Decommissioned);
    datanodes.sort_by(|a, b| a.node.cmp(&b.node));
    Ok(ScrubStatus { request, is_paused, datanodes })
}
