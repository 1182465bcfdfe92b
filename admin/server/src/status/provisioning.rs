//! Reports the conflicts that the last applies of provisioning files have left.

use admin_api::{Problem, ProblemCode};
use wire::om::ListProvisioning;

use crate::context::AdminContext;
use crate::error::ApiResult;
use crate::status::wording::warning;

/// Returns a problem for each file that was applied only in part.
pub(super) async fn problems(context: &AdminContext) -> ApiResult<Vec<Problem>> {
    let mut problems = Vec::new();
    for (file, record) in context.om(ListProvisioning {}).await? {
        if record.conflicts.is_empty() {
            continue;
        }
        let subject = match file.split_once('/').map_or("", |(_, name)| name) {
            "" => "provisioning file".to_owned(),
            name => format!("provisioning file {name}"),
        };
        let what =
            format!("The {subject} was applied only in part. {}", record.conflicts.join(" "));
        let action = "Resolve the conflicts, and run: ferrozone provision apply FILE";
        problems.push(warning(ProblemCode::ProvisioningConflict, what, action).about(subject));
    }
    Ok(problems)
}
