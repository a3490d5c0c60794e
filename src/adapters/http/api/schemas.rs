//! The schemas of all bodies, for the `OpenAPI` description.

use serde_json::{Map, Value, json};

use crate::adapters::clients::errors::Code;
use crate::adapters::http::json::many_fields::MAX_OPERATIONS;
use crate::adapters::http::json::option_fields::{MAX_PAGE_KEYS, MAX_TIMEOUT_MS, MAX_TTL_MS};
use crate::adapters::http::json::render_cluster::state_name;
use crate::adapters::http::metrics::exporter::STATES;
use crate::adapters::http::request::limits::{MAX_KEY_BYTES, MAX_MEMBER_BYTES};
use crate::domain::Role;
use crate::ports::LogLevel;

use super::openapi::reference;
use super::patterns::{BASE64_PATTERN, CURSOR_PATTERN};

#[expect(clippy::too_many_lines, reason = "a table")]
pub(super) fn schemas() -> Value {
    let other_bytes = |base64: Value| {
        json!({
            "type": "object", "description": "Bytes that are not text.",
            "properties": { "base64": base64 }, "required": ["base64"],
            "additionalProperties": false,
        })
    };
    let base64 = json!({ "type": "string", "pattern": BASE64_PATTERN });
    let key_base64 = json!({
        "type": "string", "pattern": BASE64_PATTERN,
        "minLength": 4, "maxLength": 4 * MAX_KEY_BYTES.div_ceil(3),
    });
    let key = json!({
        "description": format!("1 to {MAX_KEY_BYTES} bytes."),
        "oneOf": [
            { "type": "string", "minLength": 1, "maxLength": MAX_KEY_BYTES },
            other_bytes(key_base64),
        ],
    });
    let quorum = json!({
        "description": "Instead of the configured quorum.",
        "oneOf": [
            { "type": "integer", "minimum": 1, "maximum": u32::MAX },
            { "type": "string", "enum": ["majority", "all"] },
        ],
    });
    let timeout = json!({
        "type": "integer", "minimum": 1, "maximum": MAX_TIMEOUT_MS,
        "description": "Instead of the configured timeout.",
    });
    let ttl = json!({
        "type": "integer", "minimum": 1, "maximum": MAX_TTL_MS,
        "description": "Milliseconds until the key expires.",
    });
    let ttl_or_null = json!({
        "type": ["integer", "null"], "minimum": 1, "maximum": MAX_TTL_MS,
        "description": "Milliseconds until the key expires. null: never.",
    });
    let condition = json!({
        "type": "string", "enum": ["no_expiry", "has_expiry", "later", "sooner"],
    });
    let text = json!({ "type": "string" });
    let member = json!({
        "description": format!("A field of a map or an element of a set, up to {MAX_MEMBER_BYTES} bytes."),
        "oneOf": [{ "type": "string" }, other_bytes(base64.clone())],
    });
    let if_timestamp = json!({
        "type": "string", "format": "date-time",
        "description": "Only if the value has this timestamp. Otherwise: condition_failed.",
    });
    let value = json!({
        "description": "Up to max_value_bytes (1 MiB).",
        "oneOf": [text, other_bytes(base64.clone())],
    });
    let stored_key = json!({ "oneOf": [text, other_bytes(base64.clone())] });
    let element = json!({ "oneOf": [text, other_bytes(base64.clone())] });
    let only = |name: &str, description: &str, content: Value| {
        json!({
            "type": "object", "description": description,
            "properties": { name: content }, "required": [name], "additionalProperties": false,
        })
    };
    let stored_value = json!({
        "description": "In the form in which it was written. Redis clients write scores, elements of lists, and streams.",
        "oneOf": [
            text, other_bytes(base64), { "type": "null" },
            only("score", "The score of a member of a sorted set.", text.clone()),
            only("entry", "An entry of a stream. Names and values alternate in its fields.", json!({
                "type": "object", "required": ["id", "fields", "run", "previous"], "additionalProperties": false,
                "properties": { "id": text, "fields": { "type": "array", "items": element }, "run": text, "previous": text },
            })),
            only("stream", "Another member of a stream, such as a consumer group, in base64.", text.clone()),
            only("element", "An element of a list.", element),
        ],
    });
    let consistency = json!({ "type": "string", "enum": ["default", "confirmed"] });
    let level = json!({ "type": "string", "enum": LogLevel::ALL.map(LogLevel::as_str) });
    let node_id = json!({ "type": "string", "pattern": "^[0-9a-f]{16}$" });
    let forgotten = json!({ "type": "string", "pattern": "^[0-9a-fA-F]{16}$" });
    let time = json!({ "type": ["string", "null"], "format": "date-time" });
    let optional_text = json!({ "type": ["string", "null"] });
    let count = json!({ "type": "integer", "minimum": 0 });
    let optional_count = json!({ "type": ["integer", "null"], "minimum": 0 });
    let flag = json!({ "type": "boolean" });
    let success = json!({ "const": "success" });
    let state = json!({ "type": "string", "enum": STATES.map(state_name) });
    let codes = json!({ "type": "string", "enum": Code::ALL.map(Code::as_str) });
    let texts = json!({ "type": "array", "items": text });
    let written = json!({
        "type": ["string", "null"],
        "format": "date-time",
        "description": "The version of the value; null if the key does not exist.",
    });
    let verdict = json!({
        "type": "string", "enum": ["success", "partial"],
        "description": "partial: fewer nodes than required answered; a write may have happened, and will spread.",
    });
    let quorum_met = answer(json!({ "required": count, "achieved": count }));
    let expires = json!({
        "type": "string", "format": "date-time",
        "description": "When the key or the field expires. Absent if it never does.",
    });
    let copies = answer(json!({
            "status": success, "key": stored_key,
            "copies": { "type": "array", "items": answer(json!({
                "member": node_id, "http_addr": text,
                "state": { "type": "string", "enum": ["newest", "behind", "unknown"] },
                "value": stored_value, "timestamp": time, "removed": flag, "expires": time,
                "error": optional_text })) } }));
    let slow_requests = answer(json!({
            "status": success,
            "requests": { "type": "array", "items": answer(json!({
                "ago_ms": count, "call": text, "status": text, "code": optional_text,
                "key_bytes": optional_count, "key_hash": optional_text, "total_ms": count,
                "body_ms": count, "hooks_ms": count, "log_ms": count, "peers_ms": count,
                "local_ms": count, "request_id": optional_text, "trace_id": optional_text })) } }));
    let access = answer(json!({
            "status": success,
            "role": { "type": "string", "enum": Role::ALL.map(Role::as_str) },
            "prefixes": { "type": ["array", "null"], "items": text }, "needs_token": flag,
            "name": optional_text, "deny": { "type": "array", "items": text } }));
    let config = answer(json!({
            "status": success,
            "settings": { "type": "object", "additionalProperties": answer(json!({
                "value": {}, "source": text, "name": optional_text })) } }));
    let mut all = json!({
        "GetRequest": request(&["key"], json!({
            "key": key, "member": member, "quorum": quorum, "timeout_ms": timeout,
            "consistency": consistency })),
        "AddRequest": with_rules(request(&["key"], json!({
            "key": key, "member": member, "value": value, "ttl_ms": ttl, "if_absent": flag,
            "if_timestamp": if_timestamp, "quorum": quorum, "timeout_ms": timeout }))),
        "IncrementRequest": request(&["key"], json!({
            "key": key, "member": member,
            "by": { "type": "integer", "minimum": i64::MIN, "maximum": i64::MAX, "default": 1 },
            "quorum": quorum, "timeout_ms": timeout })),
        "MembersRequest": request(&["key"], json!({
            "key": key, "after": member,
            "limit": { "type": "integer", "minimum": 1, "maximum": MAX_PAGE_KEYS, "default": 1_000 },
            "quorum": quorum, "timeout_ms": timeout })),
        "ExpireRequest": request(&["key", "ttl_ms"], json!({
            "key": key, "member": member, "ttl_ms": ttl_or_null, "if": condition, "quorum": quorum,
            "timeout_ms": timeout })),
        "BatchRequest": request(&["operations"], json!({
            "operations": {
                "type": "array", "minItems": 1, "maxItems": MAX_OPERATIONS,
                "items": { "oneOf": [
                    request(&["get"], json!({ "get": reference("GetRequest") })),
                    request(&["add"], json!({ "add": reference("AddRequest") })),
                    request(&["remove"], json!({ "remove": reference("RemoveRequest") })),
                    request(&["expire"], json!({ "expire": reference("ExpireRequest") })),
                    request(&["increment"], json!({ "increment": reference("IncrementRequest") })),
                ] },
            },
            "quorum": quorum, "timeout_ms": timeout })),
        "KeysRequest": request(&[], json!({
            "prefix": stored_key,
            "limit": { "type": "integer", "minimum": 1, "maximum": MAX_PAGE_KEYS, "default": 1_000 },
            "cursor": { "type": "string", "pattern": CURSOR_PATTERN, "description": "The next of an earlier page." } })),
        "CountRequest": request(&[], json!({ "prefix": stored_key })),
        "ExportRequest": request(&[], json!({
            "prefix": stored_key, "format": { "type": "string", "enum": ["json", "rdb"] } })),
        "RemoveRequest": request(&["key"], json!({
            "key": key, "member": member, "if_timestamp": if_timestamp, "quorum": quorum,
            "timeout_ms": timeout })),
        "CopiesRequest": request(&["key"], json!({
            "key": key, "member": member, "timeout_ms": timeout })),
        "LogLevelRequest": request(&["level"], json!({ "level": level })),
        "FailoverRequest": request(&[], json!({ "id": node_id })),
        "Failover": answer(json!({ "status": success, "home": node_id, "term": count })),
        "ForgetRequest": request(&["id"], json!({ "id": forgotten })),
        "Answer": with_optional(with_optional(answer(json!({
            "status": verdict, "key": stored_key, "value": stored_value, "timestamp": written,
            "quorum": quorum_met, "message": text })), "expires", expires.clone()),
            "member", stored_key.clone()),
        "Members": with_optional(answer(json!({
            "status": verdict, "key": stored_key,
            "members": { "type": "array", "items": with_optional(answer(json!({
                "member": stored_key, "value": stored_value, "timestamp": time })),
                "expires", expires.clone()) },
            "next": { "oneOf": [stored_key, { "type": "null" }] },
            "quorum": quorum_met, "message": text })), "expires", expires),
        "Expiry": with_optional(answer(json!({
            "status": verdict, "key": stored_key, "applied": flag, "expires": time,
            "timestamp": time, "quorum": answer(json!({ "required": count, "achieved": count })),
            "message": text })), "member", stored_key.clone()),
        "Batch": answer(json!({
            "status": { "type": "string", "enum": ["success", "partial", "error"] },
            "results": { "type": "array", "items": {
                "oneOf": [reference("Answer"), reference("Expiry"), reference("Error")] } } })),
        "Keys": answer(json!({
            "status": success, "keys": { "type": "array", "items": stored_key },
            "next": optional_text })),
        "Count": answer(json!({ "status": success, "count": count })),
        "Error": answer(json!({ "status": { "const": "error" }, "code": codes, "message": text })),
        "Done": answer(json!({ "status": success, "message": text })),
        "Nodes": answer(json!({ "status": success, "nodes": texts })),
        "Cluster": with_optional(answer(json!({
            "status": success,
            "cluster": text,
            "node": answer(json!({
                "id": node_id, "grpc_addr": text, "http_addr": text, "state": state, "home": flag, "version": text,
                "keys": count, "memory_bytes": count })),
            "members": { "type": "array", "items": reference("Member") },
            "keys": count, "tombstones": count, "digest": node_id, "horizon": time, "term": count })),
            "copies", count.clone()),
        "Member": answer(json!({
            "id": node_id, "grpc_addr": text, "http_addr": text, "state": state, "home": flag,
            "hints": count, "in_sync": flag,
            "clock_offset_ms": { "type": ["integer", "null"] },
            "last_heard_ms": optional_count, "lag_ms": optional_count, "version": optional_text,
            "keys": optional_count, "memory_bytes": optional_count })),
        "Copies": copies, "SlowRequests": slow_requests, "Access": access, "Config": config,
        "StopCheck": answer(json!({ "status": success, "safe": flag, "reasons": texts })),
        "Compacted": answer(json!({
            "status": success, "records": count, "bytes_before": count, "bytes_after": count,
            "message": text })),
    });
    // The macro above is at its recursion limit.
    if let Some(all) = all.as_object_mut() {
        all.insert("Layout".into(), layout(&node_id));
        all.insert("LayoutChange".into(), layout_change(&forgotten));
    }
    all
}

fn layout(node_id: &Value) -> Value {
    let list = |items: &Value| json!({ "type": "array", "items": items });
    let (text, flag) = (json!({ "type": "string" }), json!({ "type": "boolean" }));
    let count = json!({ "type": "integer", "minimum": 0 });
    let optional_text = json!({ "type": ["string", "null"] });
    let optional_count = json!({ "type": ["integer", "null"], "minimum": 0 });
    let (ids, ranges) = (list(node_id), list(&list(&count)));
    let node = answer(json!({
        "id": node_id, "http_addr": optional_text, "grpc_addr": optional_text, "zone": text,
        "state": { "type": "string", "enum": ["active", "removed", "replaced", "lost"] },
        "up": flag, "voter": flag, "partitions": count, "planned": count, "strays": optional_count,
        "keys": optional_count, "live_bytes": optional_count, "max_memory": optional_count }));
    let shard = answer(json!({
        "owners": ids, "home": optional_text, "partitions": count, "ranges": ranges }));
    let moving = answer(json!({
        "from": ids, "to": ids, "partitions": count, "ranges": ranges, "switched": flag,
        "waits_for": text }));
    let layout = answer(json!({
        "status": { "const": "success" }, "version": count,
        "copies": { "oneOf": [count, { "const": "all" }] }, "paused": flag, "leader": optional_text,
        "settled": flag, "to_move": count, "waits_for": optional_text, "partitions_short": count,
        "partitions_down": count, "nodes": list(&node), "shards": list(&shard),
        "moves": list(&moving) }));
    let command = answer(json!({ "command": text, "count": count, "keys": list(&text) }));
    with_optional(layout, "cross_slot", list(&command))
}

fn layout_change(node_id: &Value) -> Value {
    let action = |names: &[&str]| json!({ "type": "string", "enum": names });
    let dry_run = json!({ "type": "boolean", "description": "Only check the change." });
    json!({ "oneOf": [
        request(&["action"], json!({
            "action": action(&["apply", "pause", "recover"]), "dry_run": dry_run })),
        request(&["action", "copies"], json!({
            "action": action(&["copies"]), "dry_run": dry_run,
            "copies": { "type": "integer", "minimum": 1, "maximum": u8::MAX } })),
        request(&["action", "node"], json!({
            "action": action(&["remove", "add"]), "node": node_id, "dry_run": dry_run })),
    ] })
}

/// The schema of a request body: these fields and no others.
#[expect(clippy::needless_pass_by_value, reason = "it becomes a part of the schema")]
fn request(required: &[&str], properties: Value) -> Value {
    json!({
        "type": "object", "properties": properties, "required": required,
        "additionalProperties": false,
    })
}

/// Only elements of sets have no value, members get no expiry here, and there is one condition at most.
fn with_rules(mut schema: Value) -> Value {
    if let Some(schema) = schema.as_object_mut() {
        let any = json!([{ "required": ["value"] }, { "required": ["member"] }]);
        schema.insert("anyOf".into(), any);
        let none = json!([
            { "required": ["member", "ttl_ms"] },
            { "required": ["if_absent", "if_timestamp"] },
        ]);
        schema.insert("not".into(), json!({ "anyOf": none }));
    }
    schema
}

/// The schema of a response body. All of these fields are always there. Later releases may add others.
#[expect(clippy::needless_pass_by_value, reason = "it becomes a part of the schema")]
fn answer(properties: Value) -> Value {
    let required: Vec<_> = properties.as_object().into_iter().flat_map(Map::keys).collect();
    json!({ "type": "object", "properties": properties, "required": required })
}

/// The schema of a response body with a further field that is not always there.
fn with_optional(mut schema: Value, name: &str, field: Value) -> Value {
    if let Some(properties) = schema.get_mut("properties").and_then(Value::as_object_mut) {
        properties.insert(name.to_owned(), field);
    }
    schema
}
