//! Routes for the keys of the built-in key service. Their material never leaves OM.

use admin_api::ChangeEncryptionKey;
use wire::om::ListEncryptionKeys;

use crate::api::Operators;
use crate::error::ApiResult;
use crate::routes::Route;

pub(crate) fn routes() -> Vec<Route> {
    vec![Route::new(Operators::om::<ListEncryptionKeys>), Route::new(change)]
}

async fn change(operators: &Operators, request: ChangeEncryptionKey) -> ApiResult<()> {
    operators.om(wire::om::ChangeEncryptionKey { key: request.key, change: request.change }).await
}
