//! An endpoint's declaration as a value: which field of a request is sent where, and its schema.
//!
//! Requests are decoded and the OpenAPI document is written from the same [`Operation`], so the two
//! cannot disagree.

use std::collections::BTreeMap;

use admin_api::{ByteStream, Endpoint, Reason, has_body};
use axum::extract::{Query, RawPathParams};
use http::{Method, Uri};
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde_json::{Map, Value};

use crate::error::{ApiError, ApiResult};

type SchemaFn = fn(&mut SchemaGenerator) -> Schema;

/// An endpoint, in the terms of OpenAPI.
pub(crate) struct Operation {
    /// The name of the request's type.
    pub(crate) id: String,
    pub(crate) method: Method,
    pub(crate) path: &'static str,
    pub(crate) description: String,
    pub(crate) parameters: Vec<Parameter>,
    /// The schema of the request's body, if it has one.
    pub(crate) body: Option<Value>,
    /// Generates the schema of the response. `None` for a stream of bytes.
    pub(crate) response: Option<SchemaFn>,
}

/// A field of a request that is sent in the path or the query.
pub(crate) struct Parameter {
    pub(crate) name: String,
    pub(crate) is_in_path: bool,
    pub(crate) is_required: bool,
    pub(crate) schema: Value,
}

impl Operation {
    pub(crate) fn of<E: Endpoint>() -> Self {
        let is_json = E::Response::schema_id() != ByteStream::schema_id();
        let response: SchemaFn = SchemaGenerator::subschema_for::<E::Response>;
        Self::new(&E::schema_name(), E::ROUTE, E::json_schema, is_json.then_some(response))
    }

    fn new(
        id: &str,
        (method, path): (Method, &'static str),
        request: SchemaFn,
        response: Option<SchemaFn>,
    ) -> Self {
        let settings = SchemaSettings::draft2020_12().with(|all| all.inline_subschemas = true);
        let mut schema = request(&mut settings.into_generator()).to_value();
        let description = schema["description"].as_str().unwrap_or_default().replace('\n', " ");
        let mut required = schema["required"].as_array().cloned().unwrap_or_default();

        // The fields that are not parameters stay in the schema, which then describes the body.
        let (mut parameters, mut body_fields) = (Vec::new(), Map::new());
        for (name, schema) in schema["properties"].as_object().cloned().unwrap_or_default() {
            let is_in_path = path.contains(&format!("{{{name}}}"));
            if is_in_path || !has_body(&method) {
                let is_required = required.extract_if(.., |field| *field == name).count() > 0;
                parameters.push(Parameter { name, is_in_path, is_required, schema });
            } else {
                body_fields.insert(name, schema);
            }
        }
        let body = (!body_fields.is_empty()).then(|| {
            schema["properties"] = body_fields.into();
            schema["required"] = required.into();
            schema
        });

        Self { id: id.to_owned(), method, path, description, parameters, body, response }
    }

    /// Collects the fields of a request in one JSON object. An empty body or parameter counts as
    /// missing, and unknown query parameters are ignored.
    pub(crate) fn collect_fields(
        &self,
        path: &RawPathParams,
        uri: &Uri,
        body: &[u8],
    ) -> ApiResult<Value> {
        let mut fields = Map::new();
        if self.body.is_some() && !body.is_empty() {
            fields = serde_json::from_slice(body).map_err(|error| self.bad_request(&error))?;
        }

        let Query(mut texts) = Query::<BTreeMap<String, String>>::try_from_uri(uri)
            .map_err(|error| ApiError::BadRequest(error.to_string()))?;
        texts.extend(path.iter().map(|(name, text)| (name.to_owned(), text.to_owned())));

        for parameter in &self.parameters {
            let name = &parameter.name;
            if fields.contains_key(name) {
                return Err(ApiError::BadRequest(format!("the body: unknown field `{name}`")));
            } else if let Some(text) = texts.get(name).filter(|text| !text.is_empty()) {
                fields.insert(name.clone(), parameter.parse(text)?);
            } else if parameter.is_required {
                return Err(ApiError::BadRequest(format!("name the {name}")));
            }
        }
        Ok(fields.into())
    }

    /// Returns the error for a request that cannot be decoded.
    pub(crate) fn bad_request(&self, error: &serde_json::Error) -> ApiError {
        let source = match self.body {
            None => "a parameter",
            Some(_) if self.parameters.is_empty() => "the body",
            Some(_) => "the path or the body",
        };
        ApiError::BadRequest(format!("{source}: {error}"))
    }
}

impl Parameter {
    /// Converts text to the type that the schema names, because a name may look like a number.
    fn parse(&self, text: &str) -> ApiResult<Value> {
        let Self { name, schema, .. } = self;

        // A path with an unknown variant of an enum names a resource that does not exist.
        if self.is_in_path
            && let Some(variants) = schema["oneOf"].as_array()
        {
            let known: Vec<_> = variants.iter().filter_map(|one| one["const"].as_str()).collect();
            // A variant with a pattern is one of the others with a number, such as `om2`.
            let is_numbered = variants.iter().any(|one| one["pattern"].is_string());
            if !known.contains(&text.trim_end_matches(|it: char| is_numbered && it.is_numeric())) {
                let known = known.join(" and ");
                return Err(ApiError::NotFound(
                    Reason::NoSuchResource,
                    format!("{name} {text}; there are {known}"),
                ));
            }
        }

        // The type of an optional field is a list, such as `["integer", "null"]`.
        let value = match schema["type"].as_str().or(schema["type"][0].as_str()) {
            Some("integer") => text.parse::<u64>().ok().map(Value::from),
            Some("boolean") => text.parse::<bool>().ok().map(Value::from),
            _ => Some(text.into()),
        };
        value.ok_or_else(|| ApiError::BadRequest(format!("{text:?} is no {name}")))
    }
}

#[cfg(test)]
mod tests {
    use admin_api::{ListContainers, LocateKey, RemoveMember, StartMaintenance};

    use super::*;

    fn parse<E: Endpoint>(name: &str, text: &str) -> ApiResult<Value> {
        Operation::of::<E>().parameters.iter().find(|one| one.name == name).unwrap().parse(text)
    }

    #[test]
    fn parameters_are_parsed_by_their_types() {
        assert_eq!(parse::<LocateKey>("key", "17"), Ok("17".into()));
        assert_eq!(parse::<LocateKey>("from", "17"), Ok(17.into()));
        assert_eq!(parse::<ListContainers>("after", "17"), Ok(17.into()));
        assert_eq!(parse::<RemoveMember>("force", "true"), Ok(true.into()));
        assert_eq!(parse::<RemoveMember>("group", "om"), Ok("om".into()));
        assert_eq!(parse::<RemoveMember>("group", "om2"), Ok("om2".into()));
        assert!(matches!(parse::<RemoveMember>("raft_id", "x"), Err(ApiError::BadRequest(_))));
        assert!(matches!(parse::<RemoveMember>("group", "x"), Err(ApiError::NotFound(..))));
    }

    #[test]
    fn fields_of_the_path_are_not_in_the_body() {
        let body = Operation::of::<StartMaintenance>().body.unwrap();
        assert!(body["properties"].as_object().unwrap().keys().eq(["force", "until_ms"]));
        assert_eq!(body["required"], serde_json::json!([]));
    }

    #[test]
    fn every_variable_of_a_path_is_a_required_field() {
        for Operation { path, parameters, .. } in crate::all_routes().map(|route| route.operation) {
            let fields = parameters.iter().filter(|one| one.is_in_path && one.is_required);
            assert_eq!(fields.count(), path.matches('{').count(), "{path}");
        }
    }
}
