//! Tests of the JSON Schema check that `body-validation`, `openapi`, collections and `configSchema`
//! share.

use dgate_core::json_schema::{
    CheckQueue, CompiledSchema, Instance, SchemaOptions, recursion_problem,
};
use dgate_tests::gateway::TestGateway;
use dgate_tests::tables::send;
use futures_util::future::join_all;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

fn compile(schema: &Value) -> CompiledSchema {
    CompiledSchema::new(schema, SchemaOptions::default().check_formats()).unwrap()
}

/// The errors of a value, each as `POINTER: message`.
fn errors(schema: &Value, value: &Value) -> Vec<String> {
    let errors = compile(schema).errors(&Instance::from(value));
    errors
        .iter()
        .map(|error| format!("{}: {}", error.pointer, error.message))
        .collect()
}

/// Each row has a schema, a value, and the start of each expected error.
fn assert_errors(rows: Value) {
    for row in rows.as_array().unwrap() {
        let messages = errors(&row[0], &row[1]);
        let expected = row[2].as_array().unwrap();
        assert_eq!(messages.len(), expected.len(), "{row}: {messages:?}");
        for (error, start) in messages.iter().zip(expected) {
            assert!(error.starts_with(start.as_str().unwrap()), "{row}: {error}");
        }
    }
}

/// Wraps `leaf` in `levels` objects with the property `child`.
fn nested(levels: usize, leaf: Value) -> Value {
    (0..levels).fold(leaf, |inner, _| json!({"child": inner}))
}

/// A schema in which each of `levels` definitions refers to the next one twice. `wrap`
/// builds the subschema around each reference.
fn doubling_schema(levels: usize, wrap: fn(Value) -> Value) -> Value {
    let mut schema = json!({"$ref": "#/$defs/0"});
    for level in 0..levels {
        let next = wrap(json!({"$ref": format!("#/$defs/{}", level + 1)}));
        schema["$defs"][level.to_string()] = json!({"allOf": [next, next]});
    }
    schema["$defs"][levels.to_string()] = json!({"minimum": 1});
    schema
}

#[test]
fn locates_error_for_each_keyword() {
    let integer = json!({"type": "integer"});
    let draft_4 = "http://json-schema.org/draft-04/schema#";
    // An error is `POINTER: message`, so one that starts with `:` is about the whole value.
    assert_errors(json!([
        [{"required": ["a"], "properties": {"b/~": integer}}, {"b/~": ""}, [": \"a\" is a required", "/b~1~0: value is not of type"]],
        [{"patternProperties": {"^x": integer}, "additionalProperties": false}, {"a": 1, "x": ""}, ["/x: ", ": Additional properties are not allowed ('a' was"]],
        [{"additionalProperties": integer}, {"a": 1, "b": ""}, ["/b: "]],
        [{"propertyNames": {"maxLength": 1}}, {"a": 1, "bc": 1}, ["/bc: the property's name"]],
        [{"dependentSchemas": {"a": {"required": ["b"]}}}, {"a": 1}, [": \"b\" is a required"]],
        [{"dependentRequired": {"a": ["b"]}}, {"a": 1}, [": \"b\" is a required"]],
        [{"prefixItems": [integer], "items": false}, ["", 1], ["/0: ", "/1: value is not allowed"]],
        [{"contains": integer, "maxContains": 1}, [1, 2], [": 1 to 1 of the items"]],
        [{"if": {"required": ["a"]}, "then": {"properties": {"a": integer}}, "else": false}, {"a": ""}, ["/a: "]],
        [{"items": {"not": {"pattern": "^a"}}}, ["b", "a"], ["/1: {\"pattern\":\"^a\"} is not allowed"]],
        [{"items": {"pattern": "^(?!0)\\d+$"}}, ["1", "01"], ["/1: value does not match \"^(?!0)"]],
        [{"items": {"pattern": "^\\d+$", "x-expect": "digits"}}, ["a"], ["/0: expected digits"]],
        [{"allOf": [{"properties": {"a": integer}}], "unevaluatedProperties": false}, {"a": "", "b": 1}, ["/a: ", ": Unevaluated properties are not allowed ('b' was"]],
        [{"allOf": [{"prefixItems": [true]}], "unevaluatedItems": integer}, ["", ""], ["/1: "]],
        [{"$defs": {"a": {"$anchor": "a", "minimum": 1}}, "items": {"$ref": "#a"}}, [1, 0], ["/1: value is less"]],
        [{"$schema": draft_4, "items": [{"minimum": 1, "exclusiveMinimum": true}], "additionalItems": false}, [1, 1], ["/0: value is less", "/1: "]],
        // Draft 4 ignores keywords beside `$ref`.
        [{"$schema": draft_4, "definitions": {"a": integer}, "items": {"$ref": "#/definitions/a", "minimum": 5}}, [1, ""], ["/1: "]],
    ]));
}

#[test]
fn reports_errors_of_closest_union_branch() {
    let pet = |kind: &str, field: &str| {
        let properties = json!({"kind": {"const": kind}, field: {"type": "integer"}});
        json!({"type": "object", "required": [field], "properties": properties})
    };
    let pets = json!({"oneOf": [pet("cat", "lives"), pet("dog", "bones")]});
    let optional = json!({"anyOf": [{"type": "null"}, {"type": "object", "required": ["id"]}]});
    let untagged =
        json!({"anyOf": [{"required": ["a"]}, {"required": ["b"], "properties": {"b": optional}}]});
    assert_errors(json!([
        [pets, {"kind": "dog", "bones": "many"}, ["/bones: value is not of type"]],
        [pets, {"kind": "dog"}, [": \"bones\" is a required"]],
        [pets, {"kind": "fish"}, ["/kind: value selects none"]],
        [pets, {"bones": 1, "lives": 1}, [": value is valid under more than one"]],
        [optional, 1, [": value is not of type \"null\" or \"object\""]],
        [untagged, {"b": {}}, ["/b: \"id\" is a required"]],
        // Naming the first branch's property would suggest that it is the only choice.
        [untagged, {}, [": missing field `a` or `b`"]],
        [{"anyOf": [{"minimum": 5}, {"maximum": 1}]}, 3, [": value is not valid under any of the alternatives"]],
    ]));
}

#[test]
fn locates_deep_errors_in_overlapping_schemas() {
    // Four subschemas lead to each `child`, but the error must be reported once.
    let part = json!({"properties": {"child": {"$ref": "#"}, "id": {"type": "integer"}}});
    let optional = json!({"properties": {"child": {"anyOf": [{"$ref": "#"}, {"type": "null"}]}}});
    let schema = json!({"type": "object", "allOf": [part, part, part, optional]});
    let expected = format!(
        "{}/id: value is not of type \"integer\"",
        "/child".repeat(100)
    );
    assert_eq!(errors(&schema, &nested(100, json!({"id": ""}))), [expected]);
}

#[test]
fn reports_at_most_ten_errors() {
    let schema = json!({"items": {"required": ["a", "b", "c"]}});
    let messages = errors(&schema, &Value::from(vec![json!({}); 100_000]));
    assert_eq!(messages.len(), 10);
    // Each item has three errors, so the tenth is the first error of the fourth item.
    assert_eq!(messages[9], "/3: \"a\" is a required property");
}

#[test]
fn rejects_value_that_needs_exponential_work() {
    let schema = doubling_schema(40, |next| json!({"patternProperties": {"child": next}}));
    assert!(errors(&schema, &nested(8, json!(1))).is_empty());
    let messages = errors(&schema, &nested(40, json!(1)));
    assert!(messages[0].contains("too much work"), "{messages:?}");
}

#[test]
fn reports_schema_that_expands_to_too_many_subschemas() {
    assert_eq!(recursion_problem(&doubling_schema(10, |next| next)), None);
    let problem = recursion_problem(&doubling_schema(40, |next| next));
    assert!(problem.unwrap().contains("1,000,000 subschemas"));
}

#[test]
fn counts_unpaired_surrogate_as_one_character() {
    let schema = compile(&json!({"items": {"minLength": 2, "maxLength": 2}}));
    let is_valid = |json: &str| schema.is_valid(&Instance::parse(json.as_bytes()).unwrap());
    assert!(is_valid(
        r#"["a\ud83c", "\udf75a", "\ud83c\ud83c\udf75", "\\\uD83C"]"#
    ));
    // A surrogate pair is one character, and an escaped backslash does not start an escape.
    assert!(!is_valid(r#"["a\ud83c", "\ud83c\udf75"]"#));
    assert!(!is_valid(r#"["a\ud83c", "\\ud83c"]"#));
}

#[test]
fn rejects_invalid_or_ambiguous_json_with_unpaired_surrogate() {
    // In the first case, upstreams that replace the surrogates would see a repeated key.
    for json in [
        r#"{"\ud83c": 1, "\ud83d": 2}"#,
        r#"["\ud83c",]"#,
        r#""\ud83""#,
    ] {
        assert!(Instance::parse(json.as_bytes()).is_err(), "{json}");
    }
}

#[tokio::test]
async fn limits_concurrent_checks_by_size() {
    let queue = CheckQueue::default();
    // At most four bodies with a total of 32 MiB are checked concurrently, and a larger one alone.
    for (mebibytes, limit) in [(1, 4), (12, 2), (100, 1)] {
        let running = Arc::new(AtomicUsize::new(0));
        // Each check returns how many were running when it started, including itself.
        let checks = (0..6).map(|_| {
            let running = running.clone();
            queue.run(mebibytes << 20, move || {
                let count = running.fetch_add(1, SeqCst) + 1;
                std::thread::sleep(Duration::from_millis(10));
                running.fetch_sub(1, SeqCst);
                count
            })
        });
        for count in join_all(checks).await {
            assert!(count.unwrap() <= limit, "{mebibytes} MiB");
        }
    }
}

/// Checks that `body-validation`, `openapi`, collections and `configSchema` all accept `valid` as
/// the property `a`, and locate the error in `invalid`.
async fn assert_all_validators_agree(property: Value, valid: Value, invalid: Value) {
    let schema = json!({"properties": {"a": property}});
    let body = json!({"content": {"application/json": {"schema": schema}}});
    let operation = json!({"requestBody": body, "responses": {"200": {"description": "OK"}}});
    let document = json!({"openapi": "3.1.0", "paths": {"/openapi": {"post": operation}}});
    let mock = json!({"name": "mock", "config": {"body": "ok"}});
    let source =
        format!("export const configSchema = {schema}; export function requestModifier() {{}}");
    let gateway = TestGateway::start(json!({
        "collections": [{"name": "items", "schema": schema}],
        "modules": [{"name": "m", "source": source}],
        "routes": [
            {"name": "body", "paths": ["/body"], "plugins": [{"name": "body-validation", "config": {"body_schema": schema}}, mock]},
            {"name": "openapi", "paths": ["/openapi"], "plugins": [{"name": "openapi", "config": {"document": document, "mock": true}}]},
        ],
    }));
    for (value, is_valid) in [(valid, true), (invalid, false)] {
        let value = json!({"a": value});
        let post = |path| format!("POST {path}\nContent-Type: application/json\n\n{value}");
        let put = |path, resource| gateway.admin("PUT", path, Some(resource));
        let route =
            json!({"paths": ["/m"], "plugins": [{"name": "module/m", "config": value}, mock]});
        for reply in [
            send(&gateway, &post("/body")).await,
            send(&gateway, &post("/openapi")).await,
            put("/api/v1/document/default/items/x", json!({"data": value})).await,
            put("/api/v1/route/default/m", route).await,
        ] {
            let text = reply.text();
            if is_valid {
                assert!(matches!(reply.status, 200 | 201), "{value}: {text}");
            } else {
                assert_eq!(reply.status, 422, "{value}: {text}");
                assert!(text.contains("/a"), "{value}: {text}");
            }
        }
    }
}

#[tokio::test]
async fn interprets_patterns_consistently() {
    for (pattern, valid, invalid) in [
        (r"^\<[a-z]+\>$", "<tag>", "tag"),
        (r"^[\w-.]+\@[a-z]{2}\-\d$", "a-b.c@de-1", "a,b@de-1"),
        (r"^(?!0)(?=.*5)\d+$", "15", "05"),
        (r"^[\p{L}\p{N}]+\z", "Größe7", "a b"),
    ] {
        assert_all_validators_agree(json!({"pattern": pattern}), valid.into(), invalid.into())
            .await;
    }
    let names = json!({"patternProperties": {r"^\<": {}}, "additionalProperties": false});
    assert_all_validators_agree(names, json!({"<a": 1}), json!({"a": 1})).await;
}

#[tokio::test]
async fn all_validators_agree_on_keywords() {
    let conditional = json!({"if": {"required": ["on"], "properties": {"on": {}}}, "then": {"properties": {"url": {}}}, "unevaluatedProperties": false});
    assert_all_validators_agree(conditional, json!({"on": 1, "url": 1}), json!({"url": 1})).await;
    assert_all_validators_agree(json!({"type": "integer"}), json!(5.0), json!(5.5)).await;
    let both_or_neither = json!({"not": {"oneOf": [{"minimum": 1}, {"maximum": 3}]}});
    assert_all_validators_agree(both_or_neither, json!(2), json!(4)).await;
}

#[test]
fn treats_pattern_in_constant_as_data() {
    // `\<` means a literal `<` in the pattern of the property named `const`. In the value of the
    // keyword `const`, the same text must stay unchanged.
    let constant = json!({"pattern": r"\<"});
    let schema = json!({"properties": {"const": {"pattern": r"^\<$"}, "b": {"const": constant}}});
    assert!(errors(&schema, &json!({"const": "<", "b": constant})).is_empty());
}
