//! Serves the OpenAPI document, `admin/api/openapi.json`. The console's types are generated from it.

#[cfg(test)]
mod generator;

use admin_api::GetOpenApi;
use serde_json::Value;

use crate::context::AdminContext;
use crate::error::ApiResult;
use crate::route::Route;
use crate::server::operation::DOCUMENT;

pub(crate) fn routes() -> Vec<Route> {
    vec![Route::new(get)]
}

async fn get(_: &AdminContext, _: GetOpenApi) -> ApiResult<Value> {
    Ok(serde_json::from_str(DOCUMENT).expect("the document is generated"))
}
