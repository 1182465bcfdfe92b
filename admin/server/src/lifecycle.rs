//! Routes for lifecycle rules: what the worker did and does next, and what rules would remove.

use wire::operator::{GetLifecycle, PauseLifecycle, PreviewLifecycle};

use crate::api::Operators;
use crate::routes::Route;

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::new(Operators::om::<GetLifecycle>),
        Route::new(Operators::om::<PauseLifecycle>),
        Route::new(Operators::om::<PreviewLifecycle>),
    ]
}
