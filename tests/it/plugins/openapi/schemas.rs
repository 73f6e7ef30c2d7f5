//! OpenAPI's rules for schemas, and documents with mistakes.

use super::{JSON, document, post, site};
use crate::tables::assert_diagnostics;
use serde_json::{Value, json};

fn named(name: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{name}")})
}

/// Each row has a schema, valid bodies and invalid bodies.
async fn check(components: Value, rows: Value) {
    let mut api = document(json!({}));
    api["components"]["schemas"] = components;
    let mut requests = Vec::new();
    for (at, row) in rows.as_array().unwrap().iter().enumerate() {
        api["paths"][format!("/{at}")] = post(row[0].clone());
        for (bodies, status) in [(&row[1], 200), (&row[2], 422)] {
            for body in bodies.as_array().unwrap() {
                requests.push(json!([format!("POST /{at}\n{JSON}\n\n{body}"), status]));
            }
        }
    }
    site(json!({"document": api}))
        .assert_responses(requests.into())
        .await;
}

#[tokio::test]
async fn the_dialect_of_openapi_applies() {
    let components = json!({
        "Id": {"type": "integer", "readOnly": true},
        "HasId": {"properties": {"id": named("Id")}},
        "NeedsId": {"type": "object", "required": ["id", "name"]},
        "Tree": {"oneOf": [{"type": "array", "items": named("Tree")}, {"type": "string"}]},
    });
    let deep = |leaf| (0..40).fold(leaf, |inner: Value, _| json!([inner]));
    check(components, json!([
        [{"allOf": [named("HasId"), named("NeedsId")]}, [{"name": 1}, {"id": 1, "name": 1}], [{}]],
        [named("NeedsId"), [{"id": 1, "name": 1}], [{"name": 1}]],
        [{"nullable": true, "oneOf": [named("Id"), named("NeedsId")]}, [null, 1], ["a"]],
        [{"$ref": "#/components/schemas/Id", "maximum": 1}, [2], [null]],
        [{"minimum": 0, "exclusiveMinimum": true, "maximum": 1, "exclusiveMaximum": false}, [1], [0, 2]],
        [{"properties": named("HasId/properties"), "additionalProperties": false}, [{"id": 1}], [{"id": "a"}]],
        [{"multipleOf": 0.01}, [19.99, 0.07], [0.001]],
        [{"format": "int32"}, [7], [3_000_000_000_u32]],
        [{"oneOf": [{"minimum": 1}, {"maximum": 2}]}, [0, 3], [1]],
        [{"pattern": "^(?!^[-+.]*$)[+-]?0*\\d*\\.?\\d*$"}, ["1.5", 7], ["+", "a"]],
        [{"pattern": "^\\<[\\w-.]+\\>$"}, ["<a-b.c>"], ["a", "<,>"]],
        [{"allOf": [named("HasId")], "if": {"required": ["a"]}, "then": named("NeedsId")}, [{"a": 1, "name": 1}], [{"a": 1}]],
        [named("Tree"), [deep(json!("a"))], [deep(json!(1))]],
    ])).await;
}

#[tokio::test]
async fn a_discriminator_selects_the_schema() {
    let choice = json!({"propertyName": "kind", "mapping": {"kitten": "Cat"}});
    let child = |base, field: &str| json!({"allOf": [named(base), {"properties": {field: {"type": "integer"}}}]});
    let components = json!({
        "Pet": {"required": ["kind"], "discriminator": choice},
        "Cat": child("Pet", "lives"),
        "Dog": child("Pet", "bones"),
        "Vehicle": {"oneOf": [named("Car"), named("Bus")], "discriminator": {"propertyName": "kind"}},
        "Car": child("Vehicle", "doors"),
        "Bus": child("Vehicle", "seats"),
    });
    check(components, json!([
        [named("Pet"), [{"kind": "Dog", "lives": "x"}], [{}, {"kind": "Dog", "bones": "x"}, {"kind": "kitten", "lives": "x"}]],
        [{"oneOf": [named("Cat"), named("Dog")], "discriminator": choice}, [{"kind": "kitten"}], [{"kind": "Fish"}]],
        [{"oneOf": [named("Dog")], "anyOf": [{"required": ["a"]}], "discriminator": choice}, [{"kind": "Dog", "a": 1}], [{"kind": "Dog"}]],
        [named("Vehicle"), [{"kind": "Car"}], [{"kind": "Car", "doors": "x"}]],
        [named("Car"), [{"doors": 2}], [{"doors": "x"}]],
    ])).await;
}

#[tokio::test]
async fn a_part_that_cannot_be_checked_rejects_nothing() {
    let components = json!({
        "Odd": {"type": "string", "pattern": "a(?!b)"},
        "Alias": named("Odd"),
        "Loop": named("Loop"),
        "Own": {"type": "integer", "allOf": [named("Own")]},
    });
    check(components, json!([
        [{"oneOf": [named("Alias"), {"enum": ["ab"]}]}, ["ab", "ac"], [1]],
        [{"type": "string", "not": named("Alias")}, ["ab"], [1]],
        [{"if": named("Odd"), "then": {"maxLength": 1}, "else": {"minLength": 3}}, ["a", "xyz"], ["xy"]],
        [{"patternProperties": {"(": {}}, "additionalProperties": false}, [{"a": 1}], []],
        [{"allOf": [named("Missing")], "unevaluatedProperties": false}, [{"a": 1}], []],
        [{"type": "text", "required": true, "minLength": "1", "maxLength": 1, "items": []}, [1, ""], ["ab"]],
        [{"type": "string", "enum": [1, 2]}, ["1"], [1]],
        [named("Loop"), [1], []],
        [named("Own"), [1], ["a"]],
    ])).await;
}

#[tokio::test]
async fn mistakes_are_reported_with_their_location() {
    let with = |schema| json!({"document": document(json!({"/a": post(schema)}))});
    assert_diagnostics("openapi", json!([
        [with(json!({"type": "text"})), null, "#/paths/~1a/post/requestBody/content/application~1json/schema/type"],
        [with(json!({"pattern": "a(?!b)"})), null, "lookaround"],
        [with(json!({"format": "phone"})), null, "`phone`"],
        [with(json!({"$ref": "other.yaml"})), null, "other.yaml"],
        [{"document": "swagger: '2.0'"}, "/document", "Swagger 2"],
        [{"document": "openapi.yaml"}, "/document", "document=@FILE"],
        [{"document": "a: 1\na: 2"}, "/document", "line 2"],
        [{"document_file": "openapi.yaml"}, "/document_file", "only in files"],
        [{"document": "openapi: 3.1.0", "publish": "a.json"}, "/publish", "starts with `/`"],
    ])).await;
}

#[tokio::test]
async fn long_chains_of_references_do_not_overflow_the_stack() {
    let link = |next: String| json!({"anyOf": [named(&next), {"type": "string"}]});
    let mut components = json!({"Short24": {"type": "array", "items": named("Short0")}});
    for (name, length) in [("Long", 5000), ("Short", 24)] {
        for at in 0..length {
            components[format!("{name}{at}")] = link(format!("{name}{}", at + 1));
        }
    }
    let nested = |depth| (0..depth).fold(json!("a"), |inner, _| json!([inner]));
    check(
        components,
        json!([
            [named("Long0"), [1], []],
            [named("Short0"), [nested(14), nested(120)], [[1]]]
        ]),
    )
    .await;
}

#[tokio::test]
async fn keywords_compare_values_as_json() {
    let wide = |last: Value| {
        let mut object = Value::from_iter((0..40).map(|at| (format!("k{at}"), at)));
        object["last"] = last;
        object
    };
    check(json!({}), json!([
        [{"enum": [{"a": [1, null], "b": true}, "x\n", 2]}, [{"a": [1.0, null], "b": true}, "x\n", 2.0], [{"a": [1, null]}, {"a": [1], "b": true}, "x", 3]],
        [{"uniqueItems": true}, [[{"a": 1}, {"a": 2}], ["1", 1]], [[{"a": 1}, {"a": 1.0}], ["a", "a"]]],
        [{"minLength": 2, "maxLength": 3}, ["ab", "🦀🦀🦀"], ["🦀", "abcd"]],
        [{"propertyNames": {"maxLength": 2}}, [{"a\"": 1}], [{"abc": 1}]],
        [{"required": ["k7", "last"], "properties": {"last": {"type": "string"}}}, [wide(json!("a"))], [wide(json!(1)), {"k7": 1}]],
        [{"not": {"required": ["last"]}}, [{"k7": 1}], [wide(json!(1))]],
    ])).await;
}

#[tokio::test]
async fn ambiguous_json_is_rejected_even_if_the_schema_accepts_everything() {
    let site = site(json!({"document": document(json!({"/": post(json!({}))}))}));
    let members: String = (0..40).map(|at| format!("\"k{at}\": 1, ")).collect();
    let nested = |depth| format!("{}{}", "[".repeat(depth), "]".repeat(depth));
    let rows = [
        (format!("{{{members}\"k40\": 1}}"), 200),
        (format!("{{{members}\"k7\": 1}}"), 400),
        (r#"[{"a": 1, "b": 1, "\u0061": 1}]"#.to_owned(), 400),
        (r#"{"$serde_json::private::RawValue": "1"}"#.to_owned(), 400),
        ("{} {}".to_owned(), 400),
        ("\u{feff}{}".to_owned(), 200),
        (nested(127), 200),
        (nested(129), 400),
    ];
    let requests = rows.map(|(body, status)| json!([format!("POST /\n{JSON}\n\n{body}"), status]));
    site.assert_responses(Value::from_iter(requests)).await;
}

#[tokio::test]
async fn unique_items_compares_exact_values_in_any_member_order() {
    let site =
        site(json!({"document": document(json!({"/": post(json!({"uniqueItems": true}))}))}));
    let rows = [
        (
            r#"[{"a": 1, "b": 2}, 1, {"b": 2.0, "a": 1}]"#.to_owned(),
            422,
        ),
        (r#"[{"a": 1, "b": 2}, {"b": 1, "a": 2}]"#.to_owned(), 200),
        (r#"[null, false, 0, "", [], {}]"#.to_owned(), 200),
        ("[null, 1, null]".to_owned(), 422),
        ("[0, 1, -0.0]".to_owned(), 422),
        ("[9007199254740993, 9007199254740992.0]".to_owned(), 200),
        ("[9007199254740992, 9007199254740992.0]".to_owned(), 422),
        (crate::plugins::arrays_with_equal_hashes(), 200),
    ];
    let requests = rows.map(|(body, status)| json!([format!("POST /\n{JSON}\n\n{body}"), status]));
    site.assert_responses(Value::from_iter(requests)).await;
}
