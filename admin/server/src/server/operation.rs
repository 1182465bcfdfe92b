//! Which field of a request is sent in the path, the query or the body, and what type it has.
//!
//! The server reads this from the OpenAPI document that it publishes, so the two cannot disagree.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use admin_api::Reason;
use axum::extract::{Query, RawPathParams};
use http::{Method, Uri};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Map, Value};

use crate::error::{ApiError, ApiResult};

/// The OpenAPI document. A test in `openapi` generates it from the endpoints' types.
pub(crate) const DOCUMENT: &str = include_str!("../../../api/openapi.json");

/// The part of [`DOCUMENT`] that decoding needs.
#[derive(Deserialize)]
struct Document {
    /// By path, and then by method in lower case.
    paths: BTreeMap<String, BTreeMap<String, Operation>>,
}

/// An endpoint, as OpenAPI describes it.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Operation {
    /// The name of the request's type. Policies refer to the endpoint by it.
    #[serde(rename = "operationId")]
    pub(crate) id: String,
    parameters: Vec<Parameter>,
    #[serde(rename = "requestBody")]
    body: Option<IgnoredAny>,
}

/// A field of a request that is sent in the path or the query.
#[derive(Deserialize)]
struct Parameter {
    name: String,
    /// `path` or `query`.
    #[serde(rename = "in")]
    location: String,
    #[serde(rename = "required")]
    is_required: bool,
    schema: Value,
}

impl Operation {
    /// Returns the operation of an endpoint.
    ///
    /// # Panics
    /// If the document lacks it, which a test rules out.
    pub(crate) fn of((method, path): &(Method, &str)) -> &'static Self {
        static PARSED: LazyLock<Document> =
            LazyLock::new(|| serde_json::from_str(DOCUMENT).expect("the document is generated"));

        let methods = PARSED.paths.get(*path);
        methods
            .and_then(|methods| methods.get(&method.as_str().to_lowercase()))
            .expect("admin/api/openapi.json lists every endpoint")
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
        if self.location == "path"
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
    use admin_api::{Endpoint, ListContainers, LocateKey, RemoveMember, StartMaintenance};

    use super::*;

    fn parse<E: Endpoint>(name: &str, text: &str) -> ApiResult<Value> {
        let parameters = &Operation::of(&E::ROUTE).parameters;
        parameters.iter().find(|one| one.name == name).unwrap().parse(text)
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
        let document: Value = serde_json::from_str(DOCUMENT).unwrap();
        let operation = &document["paths"][StartMaintenance::ROUTE.1]["post"];
        let body = &operation["requestBody"]["content"]["application/json"]["schema"];
        assert!(body["properties"].as_object().unwrap().keys().eq(["force", "until_ms"]));
        assert_eq!(body["required"], serde_json::json!([]));
    }

    #[test]
    fn every_variable_of_a_path_is_a_required_field() {
        for route in crate::server::all_routes() {
            let (parameters, path) = (&Operation::of(&route.endpoint).parameters, route.endpoint.1);
            let fields = parameters.iter().filter(|one| one.location == "path" && one.is_required);
            assert_eq!(fields.count(), path.matches('{').count(), "{path}");
        }
    }
}
