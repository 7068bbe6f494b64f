//! The OpenAPI description that a node serves, and the page of the manual that is made from it.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::fmt::Write;
use std::process::Command;

use posthouse_tests::needs::tools;
use posthouse_tests::{TestCluster, needs, repository};
use serde_json::Value;

const REFERENCE: &str = "docs/api-reference.md";
const HEAD: &str = "# Reference of the JSON API

The calls and fields of the [JSON API](api.md). This page is generated from `/api/v1/openapi.json`, which the console
serves. The [role](console.md#roles) is the lowest that may make a call; `certificate` is a token for one certificate.

## Calls

| Call | Role | Request | Reply | What it does |
|---|---|---|---|---|
";

const WORDS: &str = "x-extensible-enum";

pub(super) fn description(cluster: &TestCluster) -> Value {
    let page = cluster.stranger(0).get("/api/v1/openapi.json");
    assert_eq!(page.status, 200, "{}", page.body);
    serde_json::from_str(&page.body).unwrap()
}

pub(super) fn a_validator_accepts_the_description(cluster: &TestCluster) {
    let (validator, file) = (tools().join("venv/bin/openapi-spec-validator"), cluster.path().join("openapi.json"));
    needs!(validator);
    std::fs::write(&file, description(cluster).to_string()).unwrap();
    let output = Command::new(validator).arg(file).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

pub(super) fn the_reference_is_that_of_the_description(cluster: &TestCluster) {
    let (made, path) = (reference(&description(cluster)), repository().join(REFERENCE));
    if std::env::var_os("POSTHOUSE_WRITE_DOCS").is_some() {
        std::fs::write(&path, &made).unwrap();
    }
    let is_current = std::fs::read_to_string(path).unwrap() == made;
    assert!(is_current, "{REFERENCE} is outdated: run this test with POSTHOUSE_WRITE_DOCS=1");
}

/// Checks that `value` has the types and exactly the fields of `schema`.
pub(super) fn assert_described(description: &Value, schema: &Value, value: &Value) {
    let check = |schema: &Value, value: &Value| assert_described(description, schema, value);
    if let Some(words) = schema[WORDS].as_array() {
        assert!(value == "" || words.contains(value), "{value} is not among {words:?}");
    }
    if let Some(target) = schema["$ref"].as_str() {
        return check(description.pointer(&target[1..]).unwrap(), value);
    }
    if let Some(content) = schema.get("content") {
        return check(&content["application/json"]["schema"], value);
    }
    match (schema["type"].as_str(), value) {
        (None, Value::Null) if schema["anyOf"][1]["type"] == "null" => {}
        (None, _) if schema["anyOf"].is_array() => check(&schema["anyOf"][0], value),
        (Some("array"), Value::Array(items)) => items.iter().for_each(|item| check(&schema["items"], item)),
        (Some("object"), Value::Object(fields)) => match schema["properties"].as_object() {
            Some(properties) => {
                assert_eq!(fields.len(), properties.len(), "{value} is not {schema}");
                properties.iter().for_each(|(name, property)| check(property, &fields[name]));
            }
            None => fields.values().for_each(|item| check(&schema["additionalProperties"], item)),
        },
        (Some("string"), Value::String(_))
        | (Some("boolean"), Value::Bool(_))
        | (Some("integer"), Value::Number(_)) => {}
        _ => panic!("{value} is not {schema}"),
    }
}

fn reference(description: &Value) -> String {
    let mut page = HEAD.to_owned();
    for (_, path) in sorted(&description["paths"]) {
        let call = &path["post"];
        let [name, role] = ["operationId", "x-role"].map(|key| call[key].as_str().unwrap());
        let bodies = [&call["requestBody"], &call["responses"]["200"]];
        let [request, reply] = bodies.map(|body| type_name(&body["content"]["application/json"]["schema"]));
        writeln!(page, "| `{name}` | {role} | {request} | {reply} | {} |", text(name, &call["summary"])).unwrap();
    }
    page.push_str("\n## Objects\n");
    for (name, schema) in sorted(&description["components"]["schemas"]) {
        let about = schema.get("description").map(|about| text(name, about) + "\n\n").unwrap_or_default();
        let rows = rows("", schema);
        let head = if rows.is_empty() { "It has no fields." } else { "| Field | Type | Meaning |\n|---|---|---|" };
        write!(page, "\n### {name}\n\n{about}{head}\n{rows}").unwrap();
    }
    page
}

fn rows(prefix: &str, schema: &Value) -> String {
    let mut all = String::new();
    for (name, field) in sorted(&schema["properties"]) {
        writeln!(all, "| `{prefix}{name}` | {} | {} |", type_name(field), text(name, &field["description"])).unwrap();
        all += &rows(&format!("{name}."), field);
    }
    all
}

fn sorted(object: &Value) -> std::collections::BTreeMap<&String, &Value> {
    object.as_object().into_iter().flatten().collect()
}

fn type_name(schema: &Value) -> String {
    if let Some((_, name)) = schema["$ref"].as_str().and_then(|target| target.rsplit_once('/')) {
        return format!("[{name}](#{})", name.to_lowercase());
    }
    if let Some(words) = schema[WORDS].as_array() {
        let words: Vec<String> = words.iter().map(|word| format!("`{}`", word.as_str().unwrap())).collect();
        return format!("string: {}", words.join(", "));
    }
    match schema["type"].as_str() {
        None => format!("{} or null", type_name(&schema["anyOf"][0])),
        Some("array") => format!("list of {}", type_name(&schema["items"])),
        Some("object") if schema["properties"].is_null() => {
            format!("map of {}", type_name(&schema["additionalProperties"]))
        }
        Some(other) => other.to_owned(),
    }
}

/// A sentence as Markdown.
fn text(name: &str, sentence: &Value) -> String {
    let sentence = sentence.as_str().unwrap();
    assert!(!sentence.is_empty(), "{name} needs a comment in its protobuf file");
    let parts = sentence.split('`').enumerate().map(|(index, part)| match index % 2 {
        0 => part.replace('*', "\\*").replace('<', "&lt;"),
        _ => part.to_owned(),
    });
    parts.collect::<Vec<_>>().join("`").replace('|', "\\|")
}
