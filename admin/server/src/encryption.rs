//! Routes for the keys of the built-in key service. Their material never leaves OM.

use admin_api::ChangeEncryptionKey;
use wire::om::ListEncryptionKeys;

use crate::api::AdminContext;
use crate::error::ApiResult;
use crate::routes::Route;

pub(crate) fn routes() -> Vec<Route> {
    vec![Route::new(AdminContext::om::<ListEncryptionKeys>), Route::new(change)]
}

async fn change(context: &AdminContext, request: ChangeEncryptionKey) -> ApiResult<()> {
    context.om(wire::om::ChangeEncryptionKey { key: request.key, change: request.change }).await
}
