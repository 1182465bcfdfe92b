//! Routes for lifecycle rules: what the worker did and does next, and what rules would remove.

use wire::om::PauseLifecycle;
use wire::om::operator::{GetLifecycle, PreviewLifecycle};

use crate::context::AdminContext;
use crate::route::Route;

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::new(AdminContext::om::<GetLifecycle>),
        Route::new(AdminContext::om::<PauseLifecycle>),
        Route::new(AdminContext::om::<PreviewLifecycle>),
    ]
}
