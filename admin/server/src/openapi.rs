//! Describes the admin API as an OpenAPI document, made from its table of routes.

use serde_json::{Map, Value, json};

use crate::api::{Answer, Call, Operators};
use crate::routes::{ROUTES, Route};

pub(crate) async fn get(_: &Operators, _: &Call) -> Answer {
    Ok(document())
}

fn document() -> Value {
    let mut paths = Map::new();
    for route in ROUTES {
        let operations = paths.entry(route.path).or_insert_with(|| json!({}));
        operations[route.method.to_lowercase()] = operation(route);
    }
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Ferrozone admin API",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "Root signs each call with Signature Version 4 for the service s3, \
                            with a signed body. The query parameter `challenge` holds what \
                            `/api/v1/challenge` answers.",
        },
        "paths": paths,
        "components": { "securitySchemes": {
            "signature": { "type": "apiKey", "in": "header", "name": "Authorization" },
        } },
        "security": [{ "signature": [] }],
    })
}

fn operation(route: &Route) -> Value {
    let inside = route.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let mut parameters: Vec<Value> = inside.map(|name| parameter(name, "path")).collect();
    parameters.extend(words(route.query).map(|name| parameter(name, "query")));
    parameters.push(parameter("challenge", "query"));
    let mut operation = json!({
        "summary": route.about,
        "parameters": parameters,
        "responses": {
            "200": { "description": "The answer.", "content": { "application/json": {} } },
            "default": { "description": "A refusal: {code, message}.", "content": { "application/json": {} } },
        },
    });
    if !route.body.is_empty() {
        let properties: Map<String, Value> = words(route.body)
            .map(|name| (name.trim_end_matches('?').to_owned(), json!({})))
            .collect();
        let required: Vec<&str> = words(route.body).filter(|name| !name.ends_with('?')).collect();
        let schema = json!({ "type": "object", "properties": properties, "required": required });
        operation["requestBody"] =
            json!({ "content": { "application/json": { "schema": schema } } });
    }
    operation
}

fn parameter(name: &str, place: &str) -> Value {
    json!({ "name": name, "in": place, "required": place == "path" || name == "challenge", "schema": { "type": "string" } })
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(", ").filter(|word| !word.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_route_is_described() {
        let document = document();
        let known = document["paths"]
            .as_object()
            .unwrap()
            .values()
            .map(|path| path.as_object().unwrap().len());
        assert_eq!(known.sum::<usize>(), ROUTES.len());
        let quota = &document["paths"]["/api/v1/volumes/{volume}/buckets"]["post"];
        assert_eq!(quota["parameters"][0]["name"], "volume");
        let schema = &quota["requestBody"]["content"]["application/json"]["schema"];
        assert_eq!(schema["required"], json!(["name"]));
        assert!(schema["properties"].get("quota").is_some());
    }
}
