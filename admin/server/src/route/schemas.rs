//! The JSON schemas of an endpoint, for the test that generates the OpenAPI document.

use admin_api::{ByteStream, Endpoint};
use schemars::{JsonSchema, Schema, SchemaGenerator};

type SchemaFn = fn(&mut SchemaGenerator) -> Schema;

/// The types of an endpoint.
pub(crate) struct EndpointSchemas {
    /// The name of the request's type.
    pub(crate) name: String,
    pub(crate) request: SchemaFn,
    /// `None` for a stream of bytes.
    pub(crate) response: Option<SchemaFn>,
}

impl EndpointSchemas {
    pub(crate) fn of<E: Endpoint>() -> Self {
        let is_json = E::Response::schema_id() != ByteStream::schema_id();
        let response: SchemaFn = SchemaGenerator::subschema_for::<E::Response>;
        Self {
            name: E::schema_name().into_owned(),
            request: E::json_schema,
            response: is_json.then_some(response),
        }
    }
}
