//! The `OpenAPI` 3.1 description of the API, served at `GET /openapi.json`.
//!
//! It is built from the table of routes. `schemars` derives the schemas from the types that parse requests and write
//! responses, so their doc comments are public. A node at its limits may respond to any call as described under `default`.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use lally_clients::errors::Code;
use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value, json};

use crate::json::render::Refusal;
use crate::json::status::status;
use crate::request::guard::RequiredAccess;
use crate::request::limits::MAX_KEY_BYTES;

use super::route;
use super::route::{Content, RequestBody, Route};

pub(super) fn describe(routes: &[Route]) -> Value {
    let settings = SchemaSettings::draft2020_12()
        .with(|it| it.definitions_path = "/components/schemas".into());
    let mut requests = settings.clone().for_deserialize().into_generator();
    let mut replies = settings.for_serialize().into_generator();
    let mut paths = BTreeMap::<_, Map<_, _>>::new();
    for route in routes {
        let mut operation = json!({
            "operationId": route.id,
            "summary": route.summary,
            "parameters": parameters(route, &mut requests),
            "responses": responses(route, &mut replies),
        });
        if let (Some(RequestBody { content: body, is_required: required }), Some(fields)) =
            (route.request, operation.as_object_mut())
        {
            let body = json!({ "required": required, "content": content(body, &mut requests) });
            fields.insert("requestBody".into(), body);
        }
        let methods = paths.entry(route.path.replace("{*key}", "{key}")).or_default();
        methods.insert(route.method.as_str().to_ascii_lowercase(), operation);
    }
    let mut schemas = requests.take_definitions(true);
    schemas.extend(replies.take_definitions(true));
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Lally",
            "version": env!("CARGO_PKG_VERSION"),
            "summary": "A distributed in-memory key-value database",
            "description": "Calls take and return JSON, except where a path has another media type. docs/api.md explains the calls with examples.",
            "license": { "name": "MIT", "identifier": "MIT" },
        },
        "paths": paths,
        // The token is optional, because a node may have none.
        "security": [{}, { "token": [] }],
        "components": {
            "schemas": schemas,
            "securitySchemes": { "token": {
                "type": "http",
                "scheme": "bearer",
                "description": "A token of the node. docs/security.md lists what each role may do.",
            } },
            "headers": {
                "RequestId": {
                    "description": "The x-request-id of the request, or a generated one.",
                    "schema": { "type": "string", "minLength": 1, "maxLength": 128 },
                },
                "RetryAfter": {
                    "description": "Seconds after which a retry may help; with 503 only.",
                    "schema": { "type": "integer", "minimum": 0 },
                },
            },
            "parameters": { "RequestId": {
                "name": "x-request-id",
                "in": "header",
                "required": false,
                "description":
                    "Returned with the response. 1 to 128 visible ASCII characters; other values are ignored.",
                "schema": { "type": "string" },
            },
            "Key": {
                "name": "key",
                "in": "path",
                "required": true,
                "description": format!("1 to {MAX_KEY_BYTES} bytes, percent-encoded. May contain slashes."),
                "schema": { "type": "string", "minLength": 1, "maxLength": MAX_KEY_BYTES },
            },
            "LastEventId": {
                "name": "last-event-id",
                "in": "header",
                "description": "The id of the last event. The node continues there, or sends a reset.",
                "schema": { "type": "string" },
            } },
        },
    })
}

fn content(Content { media_type, schema }: Content, types: &mut SchemaGenerator) -> Value {
    json!({ media_type: { "schema": schema(types) } })
}

/// The path, query and header parameters of a route. Routes with a JSON body have their options in the body.
fn parameters(route: &Route, types: &mut SchemaGenerator) -> Vec<Value> {
    let shared = |name| json!({ "$ref": format!("#/components/parameters/{name}") });
    let mut all = vec![shared("RequestId")];
    all.extend(route.path.ends_with("{*key}").then(|| shared("Key")));
    all.extend((route.id == "watch").then(|| shared("LastEventId")));
    for (name, schema) in &route.query {
        all.push(json!({ "name": name, "in": "query", "schema": schema(types) }));
    }
    all
}

fn responses(route: &Route, types: &mut SchemaGenerator) -> Map<String, Value> {
    let (done, error) = (content(route.response, types), content(route::json::<Refusal>(), types));
    let header = |name| json!({ "$ref": format!("#/components/headers/{name}") });
    let headers = BTreeMap::from([("x-request-id", header("RequestId"))]);
    let done = json!({ "description": "Done.", "headers": headers, "content": done });
    let other = json!({ "description": "Nothing was done; `code` says why.", "content": error });
    let mut all = Map::from_iter([("200".into(), done), ("default".into(), other)]);
    let mut by_status = BTreeMap::<_, Vec<_>>::new();
    for code in errors(route) {
        by_status.entry(status(code)).or_default().push(code.as_str());
    }
    for (status, codes) in by_status {
        let mut headers = headers.clone();
        if status == StatusCode::SERVICE_UNAVAILABLE {
            headers.insert("retry-after", header("RetryAfter"));
        }
        let description = format!("Nothing was done: `{}`.", codes.join("`, `"));
        let response = json!({ "description": description, "headers": headers, "content": error });
        all.insert(status.as_str().into(), response);
    }
    all
}

/// All error codes of a route: from access control, from reading the body, and from the call itself.
fn errors(route: &Route) -> Vec<Code> {
    let mut errors = Vec::new();
    // Only if there are tokens. See docs/security.md.
    if route.access != RequiredAccess::Nothing {
        errors.extend([Code::Unauthorized, Code::Forbidden]);
    }
    if route.request.is_some() {
        errors.extend([
            Code::BadRequest,
            Code::RequestTimeout,
            Code::TooLarge,
            Code::UnsupportedMediaType,
            Code::Overloaded,
        ]);
    }
    errors.extend(route.errors);
    errors
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::redis::RedisRequest;
    use crate::api::usage::UsageRequest;
    use crate::json::option_fields::MAX_TIMEOUT_MS;
    use crate::json::{fields, many_fields};

    fn described() -> Value {
        describe(&crate::api::routes::routes())
    }

    /// To update `docs/openapi.json`, run `LALLY_TEST_OPENAPI=1 cargo test --lib openapi` and review the diff.
    #[test]
    fn generated_description_matches_checked_in_file() {
        let mut text = serde_json::to_string_pretty(&described()).unwrap();
        text.push('\n');
        if std::env::var_os("LALLY_TEST_OPENAPI").is_some() {
            let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/openapi.json");
            std::fs::write(path, &text).unwrap();
            return;
        }
        let kept: Value =
            serde_json::from_str(include_str!("../../../../docs/openapi.json")).unwrap();
        assert!(
            kept == described(),
            "docs/openapi.json is another one; if the change is meant: \
             LALLY_TEST_OPENAPI=1 cargo test --lib openapi"
        );
    }

    /// An example that the schema of a request allows.
    fn allowed(property: &str) -> Value {
        match property {
            "quorum" => json!("majority"),
            "timeout_ms" => json!(MAX_TIMEOUT_MS),
            "consistency" => json!("confirmed"),
            "id" => json!("00000000000000aF"),
            "level" => json!("warn"),
            "ttl_ms" | "limit" | "by" | "db" => json!(5),
            "if_timestamp" => json!("2026-12-18T15:01:00.000000000Z"),
            "format" => json!("rdb"),
            "if" => json!("later"),
            "commands" => json!([["PING"]]),
            "cursor" => json!("7"),
            "operations" => json!([{ "get": { "key": "k" } }]),
            _ => json!("text"),
        }
    }

    #[test]
    fn parsers_agree_with_request_schemas() {
        let takes = |name: &str, body: &Value| {
            let bytes = serde_json::to_vec(body).unwrap();
            match name {
                "GetRequest" => fields::parse_get(&bytes).map(drop),
                "AddRequest" => fields::parse_write(&bytes).map(drop),
                "RemoveRequest" => fields::parse_remove(&bytes).map(drop),
                "ExpireRequest" => fields::parse_expire(&bytes).map(drop),
                "IncrementRequest" => fields::parse_increment(&bytes).map(drop),
                "MembersRequest" => many_fields::parse_members(&bytes).map(drop),
                "BatchRequest" => {
                    many_fields::parse_batch(&bytes, crate::request::limits::SizeLimits::Http)
                        .map(drop)
                }
                "KeysRequest" => many_fields::parse_listing(&bytes).map(drop),
                "CountRequest" => many_fields::parse_count(&bytes).map(drop),
                "ExportRequest" => many_fields::parse_export(&bytes).map(drop),
                "RedisRequest" => fields::parse::<RedisRequest>(&bytes, "", "").map(drop),
                "UsageRequest" => fields::parse::<UsageRequest>(&bytes, "", "").map(drop),
                "CopiesRequest" => fields::parse_copies(&bytes).map(drop),
                "LogLevelRequest" => fields::parse_level(&bytes).map(drop),
                "FailoverRequest" => fields::parse_successor(&bytes).map(drop),
                _ => fields::parse_id(&bytes).map(drop),
            }
        };
        let described = described();
        let schemas = described["components"]["schemas"].as_object().unwrap();
        let requests: Vec<_> = schemas
            .iter()
            .filter(|(name, _)| name.ends_with("Request") && *name != "SlowRequest")
            .collect();
        assert_eq!(requests.len(), 16);
        for (name, schema) in requests {
            let mut properties = schema["properties"].as_object().unwrap().clone();
            if name == "AddRequest" {
                // These exclude others.
                properties.retain(|name, _| !["member", "if_absent"].contains(&name.as_str()));
            }
            let whole: Map<_, _> =
                properties.keys().map(|key| (key.clone(), allowed(key))).collect();
            assert_eq!(takes(name, &whole.clone().into()), Ok(()), "{name}");
            for field in properties.keys() {
                let mut less = whole.clone();
                less.remove(field);
                let required =
                    schema["required"].as_array().is_some_and(|all| all.contains(&json!(field)))
                        || (name == "AddRequest" && field == "value");
                assert_eq!(takes(name, &less.into()).is_err(), required, "{name} without {field}");
            }
            let mut more = whole;
            more.insert("more".into(), json!(1));
            assert!(takes(name, &more.into()).is_err(), "{name}");
        }
    }
}
