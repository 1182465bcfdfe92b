//! Routes for lifecycle rules: what the worker did and does next, and what rules would remove.

use wire::operator::{GetLifecycle, PauseLifecycle, PreviewLifecycle};

use crate::api::{Answer, Call, Operators, json};

pub(crate) async fn status(operators: &Operators, _call: &Call) -> Answer {
    json(operators.om(GetLifecycle {}).await?)
}

pub(crate) async fn pause(operators: &Operators, call: &Call) -> Answer {
    json(operators.om(call.body::<PauseLifecycle>()?).await?)
}

pub(crate) async fn preview(operators: &Operators, call: &Call) -> Answer {
    json(operators.om(call.body::<PreviewLifecycle>()?).await?)
}
