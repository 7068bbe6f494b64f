//! The description of the JSON API in OpenAPI 3.1, made from the protobuf files and the service's table of roles. It has
//! the form that replies use, and not the other spellings that requests may have.

use std::collections::BTreeMap;

use posthouse_policy::advice::WarningKind;
use posthouse_proto::json::JsonCall;
use posthouse_proto::schema::{FieldKind, FieldSchema, FieldShape, MessageSchema, messages};
use posthouse_proto::words;
use serde_json::{Map, Value, json};

use crate::caller::RoleOf;

const ABOUT: &str = "The calls of posthousectl by HTTPS. Each call names the lowest role of a token that may make it, \
    also in x-role: certificate, viewer, helpdesk, operator or admin. Requests may also use protobuf's JSON mapping. \
    An unknown field in a request is an error; later versions add fields to replies, and words to the lists \
    in x-extensible-enum. Times are RFC 3339 in UTC, unless a name ends in _ms or _secs.";

/// With `enum`, a generated client would fail on a word of a later version.
const WORDS: &str = "x-extensible-enum";

/// The errors that every call may have.
const FAILURES: [(&str, &str); 11] = [
    ("400", "The request is not valid."),
    ("401", "The request has no valid token."),
    ("403", "The role of the token is too low."),
    ("404", "An object that the request names does not exist."),
    ("408", "The body did not arrive in time."),
    ("409", "The object exists already, or was changed since if_revision."),
    ("413", "The body is larger than 4 MB."),
    ("422", "The cluster refuses the request in its present state."),
    ("500", "The node has failed to do it."),
    ("503", "There is no leader, the node is busy, or a server that the call needs cannot be reached."),
    ("504", "There was no answer in time. A change may still be made."),
];

pub(super) fn description(role_of: RoleOf) -> Value {
    let in_requests = reachable(JsonCall::ALL.iter().map(|call| call.request_schema).collect());
    let replies = JsonCall::ALL.iter().map(|call| call.reply_schema);
    let in_replies = reachable(replies.chain([&messages::Problem]).collect());
    let schemas = in_requests.iter().chain(&in_replies).map(|(name, message)| {
        let mut schema = object(message);
        if !in_requests.contains_key(name) {
            schema["required"] = schema["properties"].as_object().into_iter().flat_map(Map::keys).cloned().collect();
        }
        if !in_replies.contains_key(name) {
            schema["additionalProperties"] = false.into();
        }
        (*name, schema)
    });
    let paths =
        JsonCall::ALL.iter().map(|call| (format!("/api/v1/{}", call.name), operation(call, role_of(call.call))));
    let failures = FAILURES.map(|(status, meaning)| (format!("Error{status}"), body(meaning, &messages::Problem)));
    let token = json!({"type": "http", "scheme": "bearer", "description": "From posthousectl api-token create."});
    json!({
        "openapi": "3.1.0",
        "info": {"title": "Posthouse", "version": "1", "description": ABOUT},
        "servers": [{"url": "/"}],
        "security": [{"token": []}],
        "paths": Value::from_iter(paths),
        "components": {
            "schemas": Value::from_iter(schemas),
            "responses": Value::from_iter(failures),
            "securitySchemes": {"token": token},
        },
    })
}

/// These messages and all messages in them, by name.
fn reachable(mut unread: Vec<&'static MessageSchema>) -> BTreeMap<&'static str, &'static MessageSchema> {
    let mut all = BTreeMap::new();
    while let Some(message) = unread.pop() {
        if !message.is_string_list() && all.insert(message.name, message).is_none() {
            unread.extend(message.fields.iter().filter_map(|field| match field.kind {
                FieldKind::Message(inner) => Some(inner),
                _ => None,
            }));
        }
    }
    all
}

fn operation(call: &JsonCall, role: &str) -> Value {
    let failures =
        FAILURES.map(|(status, _)| (status, json!({"$ref": format!("#/components/responses/Error{status}")})));
    let mut responses = Value::from_iter(failures);
    responses["200"] = body("The reply.", call.reply_schema);
    json!({"post": {
        "operationId": call.name,
        "summary": sentence(call.comment),
        "description": format!("Lowest role: {role}."),
        "x-role": role,
        "requestBody": body("The request. An empty body is a request without fields.", call.request_schema),
        "responses": responses,
    }})
}

fn body(meaning: &str, message: &'static MessageSchema) -> Value {
    json!({"description": meaning, "content": {"application/json": {"schema": of_kind(FieldKind::Message(message))}}})
}

fn object(message: &MessageSchema) -> Value {
    let mut properties = Map::new();
    for field in message.fields {
        let Some(oneof) = field.oneof else {
            let mut schema = property(field);
            if let Some(words) = words_of(message, field) {
                schema[WORDS] = words.into();
            }
            properties.insert(field.name.to_owned(), schema);
            continue;
        };
        let around = json!({
            "type": "object", "description": "Exactly one of its fields.",
            "minProperties": 1, "maxProperties": 1, "additionalProperties": false,
        });
        properties.entry(oneof).or_insert(around)["properties"][field.name] = property(field);
    }
    let mut schema = json!({"type": "object", "properties": properties});
    if !message.comment.is_empty() {
        schema["description"] = sentence(message.comment).into();
    }
    schema
}

fn words_of(message: &MessageSchema, field: &FieldSchema) -> Option<Vec<&'static str>> {
    let of_risks = message.name == messages::MailRisk.name;
    if field.name != "kind" || !(of_risks || message.name == messages::Warning.name) {
        return words::of_field(message.name, field.name).map(<[_]>::to_vec);
    }
    // A warning can be of any kind, because the obstacles of `CheckNode` are warnings.
    let kinds = WarningKind::ALL.iter().filter(|kind| !of_risks || kind.severity().is_mail_risk());
    let mut words: Vec<&str> = kinds.map(|kind| kind.word()).collect();
    words.sort_unstable();
    words.dedup();
    Some(words)
}

fn property(field: &FieldSchema) -> Value {
    let mut one = of_kind(field.kind);
    if field.is_secret && matches!(field.kind, FieldKind::String) {
        one["format"] = "password".into();
    }
    let mut schema = match field.shape {
        FieldShape::Optional if field.oneof.is_none() => json!({"anyOf": [one, {"type": "null"}]}),
        FieldShape::Single | FieldShape::Optional => one,
        FieldShape::List => json!({"type": "array", "items": one}),
        FieldShape::Map => json!({"type": "object", "additionalProperties": one}),
    };
    schema["description"] = sentence(field.comment).into();
    schema
}

fn of_kind(kind: FieldKind) -> Value {
    match kind {
        FieldKind::Bool => json!({"type": "boolean"}),
        FieldKind::String => json!({"type": "string"}),
        FieldKind::Bytes => json!({"type": "array", "items": of_kind(FieldKind::Integer(0, 255))}),
        FieldKind::Float => json!({"type": "number"}),
        // Generators of Java clients take the format uint64 for 32 bits.
        FieldKind::Integer(0, u64::MAX) => json!({"type": "integer", "format": "int64", "minimum": 0}),
        FieldKind::Integer(i64::MIN, _) => json!({"type": "integer", "format": "int64"}),
        FieldKind::Integer(min, max) => json!({"type": "integer", "format": "int64", "minimum": min, "maximum": max}),
        FieldKind::Message(message) if message.is_string_list() => {
            json!({"type": "array", "items": {"type": "string"}})
        }
        FieldKind::Message(message) => json!({"$ref": format!("#/components/schemas/{}", message.name)}),
    }
}

/// A comment behind a field has no capital letter and no full stop.
fn sentence(comment: &str) -> String {
    let mut text = comment.to_owned();
    if let Some(first) = text.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    if text.ends_with(|last| last != '.' && last != '…') {
        text.push('.');
    }
    text
}
