//! The `OpenAPI` 3.1 description of the API, served at `GET /openapi.json`.
//!
//! It is built from the lists that the code itself uses: routes, codes and their statuses, limits. Responses are
//! written by hand (see `render`), so there are no types to derive schemas from. Tests compare each schema with real
//! requests and responses. A node at its limits may answer any call as described under
//! `default`.

use std::sync::LazyLock;

use axum::http::StatusCode;
use bytes::Bytes;
use serde_json::{Map, Value, json};

use crate::adapters::clients::errors::Code;
use crate::adapters::http::json::option_fields::{MAX_TIMEOUT_MS, MAX_TTL_MS};
use crate::adapters::http::json::status::status as status_of;
use crate::adapters::http::request::guard::RequiredAccess;
use crate::adapters::http::request::limits::MAX_KEY_BYTES;

use super::raw_values::VALUES_PATH;
use super::routes::{Content, ROUTES, Route, WATCH_PATH};
use super::schemas::schemas;

/// The description as JSON text. It is made when it is asked for first, because that takes 2 MB.
pub(crate) fn document() -> Bytes {
    static DOCUMENT: LazyLock<Bytes> =
        LazyLock::new(|| serde_json::to_vec(&described()).unwrap_or_default().into());
    DOCUMENT.clone()
}

fn described() -> Value {
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Lally",
            "version": env!("CARGO_PKG_VERSION"),
            "summary": "A distributed in-memory key-value database",
            "description": "Calls take and return JSON, except where a path has another media type. docs/api.md explains the calls with examples.",
            "license": { "name": "MIT", "identifier": "MIT" },
        },
        "paths": paths(),
        // The token is optional, because a node may have none.
        "security": [{}, { "token": [] }],
        "components": {
            "schemas": schemas(),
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
            "Quorum": {
                "name": "quorum",
                "in": "query",
                "description": "A number of nodes, majority or all, instead of the configured quorum.",
                "schema": { "type": "string", "pattern": "^([1-9][0-9]{0,8}|majority|all)$" },
            },
            "Timeout": {
                "name": "timeout_ms",
                "in": "query",
                "description": "Instead of the configured timeout.",
                "schema": { "type": "integer", "minimum": 1, "maximum": MAX_TIMEOUT_MS },
            },
            "Ttl": {
                "name": "ttl_ms",
                "in": "query",
                "description": "Milliseconds until the key expires.",
                "schema": { "type": "integer", "minimum": 1, "maximum": MAX_TTL_MS },
            },
            "Prefix": {
                "name": "prefix",
                "in": "query",
                "description": "Only keys that begin with this, percent-encoded.",
                "schema": { "type": "string" },
            },
            "From": {
                "name": "from",
                "in": "query",
                "description": "start: first all keys that exist.",
                "schema": { "type": "string", "enum": ["now", "start"] },
            },
            "LastEventId": {
                "name": "last-event-id",
                "in": "header",
                "description": "The id of the last event. The node continues there, or sends a reset.",
                "schema": { "type": "string" },
            },
            "Consistency": {
                "name": "consistency",
                "in": "query",
                "schema": { "type": "string", "enum": ["default", "confirmed"] },
            } },
        },
    })
}

fn paths() -> Value {
    let mut paths = Map::new();
    for route in ROUTES {
        let methods =
            paths.entry(route.path.replace("{*key}", "{key}")).or_insert_with(|| json!({}));
        if let Some(methods) = methods.as_object_mut() {
            methods.insert(route.method.to_ascii_lowercase(), operation(route));
        }
    }
    paths.into()
}

/// The errors of access control and of reading a body, and those of the call itself.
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

fn content(response: Content) -> Value {
    match response {
        Content::Schema(name) => of(name),
        Content::Object => json!({ "application/json": { "schema": { "type": "object" } } }),
        Content::Text(media_type) => json!({ media_type: { "schema": { "type": "string" } } }),
        Content::Bytes => json!({ "application/octet-stream": { "schema": {} } }),
    }
}

/// Content of type JSON with this schema.
fn of(schema: &str) -> Value {
    json!({ "application/json": { "schema": reference(schema) } })
}

pub(super) fn reference(schema: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{schema}") })
}

fn operation(route: &Route) -> Value {
    let (response, refusals) = (content(route.response), errors(route));
    let headers = json!({ "x-request-id": { "$ref": "#/components/headers/RequestId" } });
    let mut responses = Map::new();
    let done = json!({ "description": "Done.", "headers": headers, "content": response });
    responses.insert("200".into(), done);
    for code in Code::ALL {
        let status = status_of(code);
        if !refusals.contains(&code) || responses.contains_key(status.as_str()) {
            continue;
        }
        let same = refusals.iter().filter(|other| status_of(**other) == status);
        let codes = same.map(|code| format!("`{}`", code.as_str())).collect::<Vec<_>>().join(", ");
        let mut headers = headers.clone();
        if let (StatusCode::SERVICE_UNAVAILABLE, Some(headers)) = (status, headers.as_object_mut())
        {
            let header = json!({ "$ref": "#/components/headers/RetryAfter" });
            headers.insert("retry-after".into(), header);
        }
        let description = format!("Nothing was done: {codes}.");
        responses.insert(
            status.as_str().into(),
            json!({ "description": description, "headers": headers, "content": of("Error") }),
        );
    }
    let other = "Nothing was done; `code` says why.";
    responses.insert("default".into(), json!({ "description": other, "content": of("Error") }));
    let mut operation = json!({
        "operationId": route.id,
        "summary": route.summary,
        "parameters": parameters(route),
        "responses": responses,
    });
    if let (Some(body), Some(fields)) = (route.request, operation.as_object_mut()) {
        let is_optional = matches!(route.path, "/keys" | "/count" | "/export" | VALUES_PATH);
        let body = json!({ "required": !is_optional, "content": content(body) });
        fields.insert("requestBody".into(), body);
    }
    operation
}

/// The parameters outside of the body. Calls with JSON have their options there.
fn parameters(route: &Route) -> Value {
    let mut names = vec!["RequestId"];
    if route.path == VALUES_PATH {
        names.extend(["Key", "Quorum", "Timeout"]);
        names.push(if route.method == "GET" { "Consistency" } else { "Ttl" });
    }
    if route.path == WATCH_PATH {
        names.extend(["Prefix", "From", "LastEventId"]);
    }
    let reference = |name| json!({ "$ref": format!("#/components/parameters/{name}") });
    names.into_iter().map(reference).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::adapters::http::json::{fields, many_fields, member_fields};

    /// To update it, run `LALLY_TEST_OPENAPI=1 cargo test --lib openapi` and check the difference.
    #[test]
    fn the_description_is_the_one_that_is_checked_in() {
        let mut text = serde_json::to_string_pretty(&described()).unwrap();
        text.push('\n');
        if std::env::var_os("LALLY_TEST_OPENAPI").is_some() {
            let path = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/openapi.json");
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
            "ttl_ms" | "limit" | "by" => json!(5),
            "if_timestamp" => json!("2026-12-18T15:01:00.000000000Z"),
            "format" => json!("rdb"),
            "if" => json!("later"),
            "cursor" => json!("7"),
            "operations" => json!([{ "get": { "key": "k" } }]),
            _ => json!("text"),
        }
    }

    #[test]
    fn bodies_with_every_described_field_are_taken_and_those_with_one_more_or_less_are_not() {
        let takes = |name: &str, body: &Value| {
            let bytes = serde_json::to_vec(body).unwrap();
            match name {
                "GetRequest" => fields::parse_get(&bytes).map(drop),
                "AddRequest" => fields::parse_write(&bytes).map(drop),
                "RemoveRequest" => fields::parse_key(&bytes).map(drop),
                "ExpireRequest" => fields::parse_expire(&bytes).map(drop),
                "IncrementRequest" => member_fields::parse_increment(&bytes).map(drop),
                "MembersRequest" => member_fields::parse_members(&bytes).map(drop),
                "BatchRequest" => many_fields::parse_batch(
                    &bytes,
                    crate::adapters::http::request::limits::SizeLimits::Http,
                )
                .map(drop),
                "KeysRequest" => many_fields::parse_listing(&bytes).map(drop),
                "CountRequest" => many_fields::parse_count(&bytes).map(drop),
                "ExportRequest" => many_fields::parse_export(&bytes).map(drop),
                "CopiesRequest" => fields::parse_copies(&bytes).map(drop),
                "LogLevelRequest" => fields::parse_level(&bytes).map(drop),
                "FailoverRequest" => fields::parse_heir(&bytes).map(drop),
                _ => fields::parse_id(&bytes).map(drop),
            }
        };
        let schemas = schemas();
        let schemas = schemas.as_object().unwrap();
        let requests: Vec<_> =
            schemas.iter().filter(|(name, _)| name.ends_with("Request")).collect();
        assert_eq!(requests.len(), 14);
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
                let required = schema["required"].as_array().unwrap().contains(&json!(field))
                    || (name == "AddRequest" && field == "value");
                assert_eq!(takes(name, &less.into()).is_err(), required, "{name} without {field}");
            }
            let mut more = whole;
            more.insert("more".into(), json!(1));
            assert!(takes(name, &more.into()).is_err(), "{name}");
        }
    }
}
