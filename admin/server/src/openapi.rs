//! Describes the admin API as an OpenAPI document, made from the types of its endpoints.
//!
//! A copy is committed as `admin/api/openapi.json`, from which the console's types are generated.

use admin_api::signature::CHALLENGE_PATH;
use admin_api::{GetOpenApi, Refusal};
use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Value, json};

use crate::api::AdminContext;
use crate::error::ApiResult;
use crate::operation::Operation;
use crate::routes::Route;

pub(crate) fn routes() -> Vec<Route> {
    vec![Route::new(get)]
}

async fn get(_: &AdminContext, _: GetOpenApi) -> ApiResult<Value> {
    Ok(document())
}

fn document() -> Value {
    let mut settings = SchemaSettings::draft2020_12().for_serialize();
    settings.definitions_path = "/components/schemas".into();
    let mut schemas = settings.into_generator();

    let mut paths = json!({ CHALLENGE_PATH: { "get": {
        "summary": "Returns the challenge that signatures for this node must cover",
        "security": [],
        "responses": { "200": { "description": "Success.", "content": { "text/plain": {} } } },
    } } });
    for Route { operation, .. } in crate::all_routes() {
        let method = operation.method.as_str().to_lowercase();
        paths[operation.path][method] = describe(&operation, &mut schemas);
    }

    json!({
        "openapi": "3.1.0",
        "info": { "title": "Ferrozone admin API", "version": env!("CARGO_PKG_VERSION") },
        "paths": paths,
        "security": [{ "signature": [], "challenge": [] }],
        "components": {
            "responses": { "Refusal": {
                "description": "The call was refused or failed.",
                "content": json_content(schemas.subschema_for::<Refusal>().as_value()),
            } },
            "schemas": schemas.take_definitions(true),
            "securitySchemes": {
                "signature": {
                    "type": "apiKey", "in": "header", "name": "Authorization",
                    "description": "Root's Signature Version 4 for service s3, with a signed body.",
                },
                "challenge": {
                    "type": "apiKey", "in": "query", "name": "challenge",
                    "description": format!("The response of `{CHALLENGE_PATH}`."),
                },
            },
        },
    })
}

fn describe(operation: &Operation, schemas: &mut SchemaGenerator) -> Value {
    let parameters = operation.parameters.iter().map(|parameter| {
        json!({
            "name": parameter.name,
            "in": if parameter.is_in_path { "path" } else { "query" },
            "required": parameter.is_required,
            "schema": parameter.schema,
        })
    });
    let content = match operation.response {
        Some(schema) => json_content(schema(schemas).as_value()),
        None => json!({ "application/octet-stream": {} }),
    };

    let mut object = json!({
        "operationId": operation.id,
        "summary": operation.description.trim_end_matches('.').split(". ").next(),
        "description": operation.description,
        "parameters": parameters.collect::<Value>(),
        "responses": {
            "200": { "description": "Success.", "content": content },
            "default": { "$ref": "#/components/responses/Refusal" },
        },
    });

    if let Some(body) = &operation.body {
        let is_required = body["required"].get(0).is_some();
        object["requestBody"] = json!({ "required": is_required, "content": json_content(body) });
    }
    object
}

fn json_content(schema: &Value) -> Value {
    json!({ "application/json": { "schema": schema } })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;

    use super::*;

    const API_CRATE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../api");

    #[test]
    fn committed_document_is_current() {
        let (file, text) = (format!("{API_CRATE}/openapi.json"), format!("{:#}\n", document()));
        if std::env::var_os("UPDATE_FORMATS").is_some() {
            fs::write(&file, &text).unwrap();
        }
        assert!(
            fs::read_to_string(file).unwrap() == text,
            "the admin API has changed: run this test with UPDATE_FORMATS=1, then build the console"
        );
    }

    /// Rust cannot list the implementations of a trait, so this test reads the source.
    #[test]
    fn every_declared_endpoint_is_served() {
        let mut declared = BTreeSet::new();
        for file in fs::read_dir(format!("{API_CRATE}/src")).unwrap() {
            let source = fs::read_to_string(file.unwrap().path()).unwrap();
            let types = source.lines().filter_map(|line| line.strip_prefix("impl Endpoint for "));
            let names = types.filter_map(|path| path.trim_end_matches(" {").rsplit(':').next());
            declared.extend(names.map(str::to_owned));
        }

        let served: BTreeSet<_> = crate::all_routes().map(|route| route.operation.id).collect();
        let unmatched: Vec<_> = declared.symmetric_difference(&served).collect();
        assert!(unmatched.is_empty(), "add {unmatched:?} to the routes of their topics");
    }
}
