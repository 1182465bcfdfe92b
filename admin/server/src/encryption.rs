//! Routes for the keys of the built-in key service. Their material never leaves OM.

use serde::Deserialize;
use wire::om::{ChangeEncryptionKey, EncryptionKeyChange, ListEncryptionKeys};

use crate::api::{Answer, Call, Operators, json};

pub(crate) async fn list(operators: &Operators, _: &Call) -> Answer {
    json(operators.om(ListEncryptionKeys {}).await?)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Change {
    change: EncryptionKeyChange,
}

pub(crate) async fn change(operators: &Operators, call: &Call) -> Answer {
    let Change { change } = call.body()?;
    json(operators.om(ChangeEncryptionKey { key: call.path("key")?, change }).await?)
}
