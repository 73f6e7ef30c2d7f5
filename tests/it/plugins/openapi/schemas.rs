//! Tests of how `openapi` validates bodies against schemas, and how it reports invalid documents.
//!
//! Most tables have rows of `[schema, [valid bodies], [invalid bodies]]`.

use super::{JSON, document, post, site};
use dgate_tests::tables::{assert_diagnostics, send};
use serde_json::{Value, json};

fn schema_ref(name: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/{name}")})
}

/// Posts each row's bodies, and expects 200 for the valid ones and 422 for the invalid ones.
async fn assert_schemas(components: Value, rows: Value) {
    assert_schemas_with_formats("lenient", components, rows).await;
}

/// Like `assert_schemas`, with this `formats` setting.
async fn assert_schemas_with_formats(formats: &str, components: Value, rows: Value) {
    let mut api = document(json!({}));
    api["components"]["schemas"] = components;
    let mut requests = Vec::new();
    for (index, row) in rows.as_array().unwrap().iter().enumerate() {
        api["paths"][format!("/{index}")] = post(row[0].clone());
        for (bodies, status) in [(&row[1], 200), (&row[2], 422)] {
            for body in bodies.as_array().unwrap() {
                requests.push(json!([format!("POST /{index}\n{JSON}\n\n{body}"), status]));
            }
        }
    }
    site(json!({"document": api, "formats": formats}))
        .assert_responses(requests.into())
        .await;
}

/// A read-only `Id`, an object that has it, one that requires it, and a recursive `Tree`.
fn shared_components() -> Value {
    json!({
        "Id": {"type": "integer", "readOnly": true},
        "HasId": {"properties": {"id": schema_ref("Id")}},
        "NeedsId": {"type": "object", "required": ["id", "name"]},
        "Tree": {"oneOf": [{"type": "array", "items": schema_ref("Tree")}, {"type": "string"}]},
    })
}

#[tokio::test]
async fn does_not_require_read_only_property() {
    assert_schemas(shared_components(), json!([
        [{"allOf": [schema_ref("HasId"), schema_ref("NeedsId")]}, [{"name": 1}, {"id": 1, "name": 1}], [{}]],
        // Without `HasId`, nothing marks `id` as read-only.
        [schema_ref("NeedsId"), [{"id": 1, "name": 1}], [{"name": 1}]],
        [{"allOf": [schema_ref("HasId")], "if": {"required": ["a"]}, "then": schema_ref("NeedsId")}, [{"a": 1, "name": 1}], [{"a": 1}]],
    ])).await;
}

#[tokio::test]
async fn accepts_null_for_nullable_union() {
    assert_schemas(shared_components(), json!([
        [{"nullable": true, "oneOf": [schema_ref("Id"), schema_ref("NeedsId")]}, [null, 1], ["a"]],
    ])).await;
}

#[tokio::test]
async fn resolves_references_as_in_openapi_3_0() {
    assert_schemas(shared_components(), json!([
        // Keywords beside `$ref` are ignored.
        [{"$ref": "#/components/schemas/Id", "maximum": 1}, [2], [null]],
        // A reference may stand for the whole map of properties.
        [{"properties": schema_ref("HasId/properties"), "additionalProperties": false}, [{"id": 1}], [{"id": "a"}]],
    ])).await;
}

#[tokio::test]
async fn checks_numeric_constraints() {
    assert_schemas(shared_components(), json!([
        [{"minimum": 0, "exclusiveMinimum": true, "maximum": 1, "exclusiveMaximum": false}, [1], [0, 2]],
        [{"multipleOf": 0.01}, [19.99, 0.07], [0.001]],
        [{"format": "int32"}, [7], [3_000_000_000_u32]],
        [{"oneOf": [{"minimum": 1}, {"maximum": 2}]}, [0, 3], [1]],
    ])).await;
}

#[tokio::test]
async fn accepts_lookahead_or_lax_escapes_in_pattern() {
    assert_schemas(
        shared_components(),
        json!([
            [{"pattern": "^(?!^[-+.]*$)[+-]?0*\\d*\\.?\\d*$"}, ["1.5", 7], ["+", "a"]],
            [{"pattern": "^\\<[\\w-.]+\\>$"}, ["<a-b.c>"], ["a", "<,>"]],
        ]),
    )
    .await;
}

#[tokio::test]
async fn applies_recursive_schema_to_deep_body() {
    let deep = |leaf| (0..40).fold(leaf, |inner: Value, _| json!([inner]));
    assert_schemas(
        shared_components(),
        json!([[schema_ref("Tree"), [deep(json!("a"))], [deep(json!(1))]]]),
    )
    .await;
}

#[tokio::test]
async fn selects_schema_by_discriminator() {
    let discriminator = json!({"propertyName": "kind", "mapping": {"kitten": "Cat"}});
    let subclass = |base, field: &str| json!({"allOf": [schema_ref(base), {"properties": {field: {"type": "integer"}}}]});
    let components = json!({
        "Pet": {"required": ["kind"], "discriminator": discriminator},
        "Cat": subclass("Pet", "lives"),
        "Dog": subclass("Pet", "bones"),
        "Vehicle": {"oneOf": [schema_ref("Car"), schema_ref("Bus")], "discriminator": {"propertyName": "kind"}},
        "Car": subclass("Vehicle", "doors"),
        "Bus": subclass("Vehicle", "seats"),
    });
    assert_schemas(components, json!([
        // Only the selected subclass applies, so a dog may have any `lives`.
        [schema_ref("Pet"), [{"kind": "Dog", "lives": "x"}], [{}, {"kind": "Dog", "bones": "x"}, {"kind": "kitten", "lives": "x"}]],
        [{"oneOf": [schema_ref("Cat"), schema_ref("Dog")], "discriminator": discriminator}, [{"kind": "kitten"}], [{"kind": "Fish"}]],
        // An `anyOf` beside the discriminator still applies.
        [{"oneOf": [schema_ref("Dog")], "anyOf": [{"required": ["a"]}], "discriminator": discriminator}, [{"kind": "Dog", "a": 1}], [{"kind": "Dog"}]],
        // The base class and its subclasses refer to each other.
        [schema_ref("Vehicle"), [{"kind": "Car"}], [{"kind": "Car", "doors": "x"}]],
        [schema_ref("Car"), [{"doors": 2}], [{"doors": "x"}]],
    ])).await;
}

#[tokio::test]
async fn selects_subclass_by_base_discriminator() {
    let subclass = |base, field: &str| json!({"allOf": [schema_ref(base), {"properties": {field: {"type": "integer"}}}]});
    let components = json!({
        "Pet": {"required": ["kind"], "discriminator": {"propertyName": "kind", "mapping": {"kitten": "Cat", "fish": "Fish"}}},
        "Cat": subclass("Pet", "lives"),
        "Dog": subclass("Pet", "bones"),
        "Fish": subclass("Pet", "fins"),
        "Lion": subclass("Cat", "cubs"),
    });
    assert_schemas(components, json!([
        // The application may know names that the document omits, such as `dog`.
        [{"oneOf": [schema_ref("Cat"), schema_ref("Dog")]}, [{"kind": "kitten"}, {"kind": "Dog", "lives": "x"}, {"kind": "dog"}], [{}, {"kind": "kitten", "lives": "x"}, {"kind": "Dog", "bones": "x"}]],
        // `fish` names a subclass that is not in the union.
        [{"oneOf": [schema_ref("Cat"), schema_ref("Dog")]}, [], [{"kind": "fish", "lives": "x", "bones": "x"}, {"kind": "fish", "fins": "x"}]],
        // A `Lion` also matches both of its base classes.
        [{"oneOf": [schema_ref("Pet"), schema_ref("Cat"), schema_ref("Lion")]}, [{"kind": "Pet"}, {"kind": "Lion", "cubs": 2}], [{"kind": "Lion", "cubs": "x"}, {"kind": "Lion", "lives": "x"}]],
        [{"items": {"oneOf": [schema_ref("Cat"), schema_ref("Dog"), {"type": "null"}]}}, [[{"kind": "Cat"}, null]], [[{"kind": "Cat", "lives": "x"}]]],
    ])).await;
}

#[tokio::test]
async fn one_of_requires_exactly_one_match_with_lenient_formats() {
    let card =
        json!({"required": ["card"], "properties": {"id": {"type": "string", "format": "uuid"}}});
    let iban = json!({"required": ["iban"], "properties": {"id": {"type": "string"}}});
    let map_of = |format| json!({"additionalProperties": {"format": format}});
    assert_schemas(json!({}), json!([
        // The lenient `uuid` needs no hyphens. A body that matches both branches is still invalid.
        [{"oneOf": [card, iban]}, [{"card": 1}, {"card": 1, "id": "0123456789abcdef0123456789abcdef"}], [{"card": 1, "iban": 2}]],
        // A date is also a lenient `date-time`, but a strict match of one branch takes precedence.
        [{"oneOf": [map_of("date"), map_of("date-time")]}, [{"a": "2026-01-01"}], [{"a": "soon"}]],
        // Within `not`, formats are strict. A date matches both branches, so the `oneOf` fails.
        [{"not": {"oneOf": [{"format": "date"}, {"type": "string"}]}}, ["2026-01-01"], ["soon"]],
    ])).await;
}

/// Each row has a format and three lists: standard values, non-standard values that frameworks use,
/// and invalid values.
fn format_samples() -> Value {
    json!([
        [
            "date-time",
            ["2026-05-01T09:30:00Z", "2024-02-29t23:59:60.5z"],
            [
                "2026-05-01T09:30:00.123456",
                "2026-05-01T09:30:00.503+0000",
                "2026-05-01 09:30:00 +02",
                "2026-05-01T09:30",
                "2026-05-01",
                "20260501T093000Z",
                "2026-05-01T09:30:00+02:00[Europe/Paris]"
            ],
            [
                "",
                "yesterday",
                "2026-02-30T09:30:00Z",
                "2026-05-01T25:00:00Z",
                "2026-05-01T",
                "01/05/2026"
            ]
        ],
        [
            "date",
            ["2026-05-01"],
            ["2026-5-1", "2026-05-01T00:00:00.000Z"],
            ["2026-13-01", "2026-02-29", "2026-05", "é2026-05"]
        ],
        [
            "time",
            ["09:30:00Z", "09:30:00.5+02:00"],
            ["09:30:00", "9:30", "09:30:00+0200"],
            ["noon", "24:30:00", "09:61:00", "09:30:00\n"]
        ],
        [
            "duration",
            ["P1DT2H", "P2W"],
            [
                "PT1H30S",
                "PT0.5S",
                "-P1D",
                "PT-6H3M",
                "3 01:30:00",
                "3 days, 1:30:00",
                "1.02:03:04",
                "1h30m"
            ],
            ["", "P", "PT", "P1H", "a while"]
        ],
        [
            "email",
            ["ann@example.com", "\"a b\"@example.com", "ann@[127.0.0.1]"],
            ["jörg@bücher.example", ""],
            [
                "ann",
                "ann@",
                "@example.com",
                "a b@example.com",
                "a@@example.com"
            ]
        ],
        [
            "uri",
            ["https://example.com/a?b#c", "urn:isbn:1"],
            [
                "https://bücher.example/größe",
                "https://example.com/?a[b]=c|{d}",
                "/media/a.png",
                "example.com/a",
                ""
            ],
            ["no url", "tea", "://a", "https://a\nb"]
        ],
        ["uri-reference", ["../a"], ["#/paths/~1{id}"], ["a\nb"]],
        [
            "uuid",
            ["123e4567-e89b-12d3-a456-426614174000"],
            [
                "123e4567e89b12d3a456426614174000",
                "{123e4567-e89b-12d3-a456-426614174000}"
            ],
            ["123", "z23e4567e89b12d3a456426614174000"]
        ],
        [
            "hostname",
            ["example.com"],
            ["my_host", "bücher.example"],
            ["", "a b", "a..b"]
        ],
        ["ipv6", ["::1"], ["fe80::1%eth0"], ["1.2.3.4"]],
        ["ipv4", ["127.0.0.1"], [], ["256.0.0.1"]],
    ])
}

#[tokio::test]
async fn supports_each_format_mode() {
    // Each mode accepts the first `accepted_lists` lists of a row, and rejects the rest.
    for (formats, accepted_lists) in [("strict", 1), ("lenient", 2), ("none", 3)] {
        let samples = format_samples();
        let rows = samples.as_array().unwrap().iter().map(|row| {
            let (valid, invalid) = row.as_array().unwrap()[1..].split_at(accepted_lists);
            let flatten = |lists: &[Value]| {
                Value::from_iter(
                    lists
                        .iter()
                        .flat_map(|list| list.as_array().unwrap().clone()),
                )
            };
            json!([{"format": row[0]}, flatten(valid), flatten(invalid)])
        });
        assert_schemas_with_formats(formats, json!({}), rows.collect()).await;
    }
}

#[tokio::test]
async fn relaxed_format_modes_accept_what_strict_mode_accepts() {
    let object_with_format =
        |format| json!({"properties": {"at": {"type": "string", "format": format}}});
    let components = json!({"Id": {"format": "uuid"}});
    // Inside `oneOf`, `not` or `if`, a format that matches more could reject a valid body.
    for formats in ["lenient", "none"] {
        assert_schemas_with_formats(formats, components.clone(), json!([
            [{"oneOf": [{"format": "date"}, {"format": "date-time"}]}, ["2026-05-01"], []],
            [{"oneOf": [object_with_format("date"), object_with_format("date-time")]}, [{"at": "2026-05-01"}], [{"at": 1}]],
            [{"oneOf": [object_with_format("byte"), object_with_format("uri")]}, [{"at": "https://example.com"}], []],
            [{"oneOf": [{"format": "uri"}, {"maxLength": 0}]}, [""], []],
            [{"not": schema_ref("Id")}, ["123e4567e89b12d3a456426614174000"], ["123e4567-e89b-12d3-a456-426614174000"]],
            [{"if": {"format": "date"}, "then": {"maxLength": 1}}, ["2026-05-01T09:30:00Z"], ["2026-05-01"]],
        ])).await;
    }
}

#[tokio::test]
async fn rejects_unevaluated_property_beside_unchecked_one() {
    let closed_schema_row = |field: Value| {
        let user = json!({"required": ["field"], "properties": {"field": field}});
        let schema = json!({"allOf": [user], "unevaluatedProperties": false});
        json!([schema, [{"field": "a"}], [{"field": "a", "is_admin": true}]])
    };
    // The gateway omits a constraint of each of these, but still knows that `field` is the only
    // declared property.
    let fields = [
        json!({"format": "byte"}),
        json!({"format": "binary"}),
        json!({"format": "phone"}),
        json!({"pattern": "a(?!b)"}),
        json!({"readOnly": true}),
    ];
    assert_schemas(json!({}), Value::from_iter(fields.map(closed_schema_row))).await;
}

/// `byte` is not checked, but these branches differ in their required properties.
#[tokio::test]
async fn one_of_requires_exactly_one_match_with_unchecked_format() {
    let upload = json!({"required": ["data"], "properties": {"data": {"format": "byte"}}});
    let link = json!({"required": ["url"], "properties": {"url": {"format": "uri"}}});
    assert_schemas(json!({}), json!([
        [{"oneOf": [upload, link]}, [{"data": "QUJD"}], [{"data": "QUJD", "url": "https://example.com"}]],
    ])).await;
}

/// A constraint that cannot be checked must not cause a valid body to be rejected. A pattern can
/// have a lookahead only at its start, so `UncheckedPattern` accepts every string.
#[tokio::test]
async fn ignores_only_unusable_parts_of_schema() {
    let components = json!({
        "UncheckedPattern": {"type": "string", "pattern": "a(?!b)"},
        "Alias": schema_ref("UncheckedPattern"),
        "Loop": schema_ref("Loop"),
        "SelfIncluding": {"type": "integer", "allOf": [schema_ref("SelfIncluding")]},
    });
    assert_schemas(components, json!([
        // Keywords that depend on the pattern are weakened: `oneOf` allows two matches, `not` is
        // dropped, and `if` allows either branch.
        [{"oneOf": [schema_ref("Alias"), {"enum": ["ab"]}]}, ["ab", "ac"], [1]],
        [{"type": "string", "not": schema_ref("Alias")}, ["ab"], [1]],
        [{"if": schema_ref("UncheckedPattern"), "then": {"maxLength": 1}, "else": {"minLength": 3}}, ["a", "xyz"], ["xy"]],
        // An invalid regular expression might declare `a`, so the object is not closed.
        [{"patternProperties": {"(": {}}, "additionalProperties": false}, [{"a": 1}], []],
        // Of these keywords, only `maxLength` has a valid value.
        [{"type": "text", "required": true, "minLength": "1", "maxLength": 1, "items": []}, [1, ""], ["ab"]],
        // The `enum` contradicts the type, so only the type applies.
        [{"type": "string", "enum": [1, 2]}, ["1"], [1]],
        // A reference that closes a cycle accepts everything.
        [schema_ref("Loop"), [1], []],
        [schema_ref("SelfIncluding"), [1], ["a"]],
    ])).await;
}

#[tokio::test]
async fn reads_patterns_as_their_generators_mean_them() {
    assert_schemas(json!({}), json!([
        // Hono appends the flags.
        [{"pattern": r"^[a-z]{3}-\d+$/i"}, ["abc-1", "ABC-1"], ["abcd-1"]],
        [{"pattern": r"^\p{L}+$/u"}, ["Köln"], ["4"]],
        [{"pattern": r"^a.b\/[/]/gis"}, ["A\nb//"], ["ab//"]],
        [{"pattern": "^b$/m"}, ["a\nb\nc"], ["ab"]],
        // These slashes are literal.
        [{"pattern": r"^a\/i"}, ["a/i"], ["A"]],
        [{"pattern": "^/a/i"}, ["/a/i"], ["/a"]],
        [{"pattern": "^text/html"}, ["text/html"], ["text"]],
        [{"pattern": "^/u"}, ["/users"], ["http://a"]],
        [{"pattern": "^api/v"}, ["api/v1"], ["api"]],
        [{"pattern": r"^\d+ MB/s"}, ["1 MB/s"], ["1 MB"]],
        // In Python, a word can be in any language.
        [{"pattern": r"^\w[\w -]*$"}, ["Grüner Tee", "緑茶", "हिन्दी"], ["<b>", "5 €", "a\u{202e}"]],
        [{"pattern": r"^[^\W\d_]{1,2000}$"}, ["Zoë"], ["a1"]],
        [{"pattern": r"^[^\w]\W\\w$"}, [r"ü-\w"], [r"a-\w", r"--\ü"]],
        [{"pattern": r"^(?!\w-)\w-$"}, ["ü-"], ["a-"]],
        [{"not": {"pattern": r"^\w$"}}, ["ü"], ["a"]],
        [{"patternProperties": {r"^\w+$": {}}, "additionalProperties": false}, [{"ü": 1}], [{"-": 1}]],
    ])).await;
}

#[tokio::test]
async fn quotes_pattern_of_document_in_error() {
    let api = document(json!({"/a": post(json!({"pattern": r"^\w$/i"}))}));
    let site = site(json!({"document": api}));
    let reply = send(&site.gateway, &format!("POST /a\n{JSON}\n\n\"-\"")).await;
    let expected = r#"value does not match "^\w$/i""#;
    assert_eq!(reply.json()["errors"][0]["message"], expected);
}

#[tokio::test]
async fn reads_unions_as_their_generators_mean_them() {
    let from_content_type = |name: &str| json!({"type": name});
    let list = |name: &str| json!({"type": "array", "items": {"type": name}});
    let needs = |name: &str| json!({"type": "object", "required": [name]});
    assert_schemas(shared_components(), json!([
        // Hono adds null as a branch or a part.
        [{"oneOf": [schema_ref("Id"), schema_ref("NeedsId"), {"nullable": true}]}, [null, 1], ["a", {}]],
        [{"allOf": [schema_ref("Id"), {"nullable": true}]}, [null, 1], ["a"]],
        [{"allOf": [schema_ref("Id"), {"type": ["integer", "null"]}]}, [null, 1], ["a"]],
        [{"oneOf": [{"type": "string", "nullable": true}, {"type": "integer", "nullable": true}]}, [null], [true]],
        // Litestar writes every union as `oneOf`.
        [{"oneOf": [schema_ref("Id"), {"type": "number", "minimum": 1}, from_content_type("null")]}, [2, 2.5, -1, null], ["2", 0.5]],
        [{"oneOf": [list("number"), list("integer")]}, [[], [2]], [["a"]]],
        [{"oneOf": [{"type": "string", "const": "a"}, from_content_type("string")]}, ["a", "b"], [1]],
        // Branches that only overlap are still exclusive.
        [{"oneOf": [{"type": "integer", "multipleOf": 2}, {"type": "integer", "multipleOf": 3}]}, [2, 3], [6]],
        [{"oneOf": [{"const": null}, needs("a"), needs("b")]}, [null, {"a": 1}], [{"a": 1, "b": 1}]],
    ])).await;
}

#[tokio::test]
async fn constraints_beside_one_reference_keep_branches_exclusive() {
    let extends = |name: &str| json!({"$ref": "#/components/schemas/HasId", "required": [name]});
    let union = json!({"oneOf": [extends("a"), extends("b")]});
    let mut api = document(json!({"/a": post(union)}));
    api["openapi"] = json!("3.1.0");
    api["components"]["schemas"] = shared_components();
    let request = |body: Value| format!("POST /a\n{JSON}\n\n{body}");
    let requests = json!([
        [request(json!({"a": 1})), 200],
        [request(json!({"a": 1, "b": 1})), 422],
    ]);
    site(json!({"document": api}))
        .assert_responses(requests)
        .await;
}

#[tokio::test]
async fn reports_unchecked_schemas_and_invalid_settings() {
    let config_with = |schema| json!({"document": document(json!({"/a": post(schema)}))});
    assert_diagnostics("openapi", json!([
        // Schemas that cannot be checked fully cause a warning with this text.
        [config_with(json!({"type": "text"})), null, "#/paths/~1a/post/requestBody/content/application~1json/schema/type"],
        [config_with(json!({"pattern": "a(?!b)"})), null, "lookaround"],
        [config_with(json!({"format": "phone"})), null, "`phone`"],
        [config_with(json!({"not": {"format": "byte"}})), null, "depends on an unchecked format"],
        [config_with(json!({"oneOf": [{"format": "byte"}, {"format": "uri"}]})), null, "may match more than one"],
        // Invalid settings cause an error at this pointer.
        [config_with(json!({"$ref": "other.yaml"})), "/document", "other.yaml"],
        [{"document": "swagger: '2.0'"}, "/document", "Swagger 2"],
        [{"document": "openapi.yaml"}, "/document", "document=@FILE"],
        [{"document": "a: 1\na: 2"}, "/document", "line 2"],
        [{"document_file": "openapi.yaml"}, "/document_file", "only in files"],
        [{"document": "openapi: 3.1.0", "publish": "a.json"}, "/publish", "starts with `/`"],
    ])).await;
}

#[tokio::test]
async fn counts_only_request_schemas_towards_schema_limit() {
    let many = json!({"prefixItems": vec![json!({}); 500_001]});
    let config = |used: &str| {
        let mut api = document(json!({"/a": post(schema_ref(used))}));
        api["components"]["schemas"] = json!({"Many": many, "One": {"type": "text"}});
        json!({"document": api.to_string()})
    };
    let rows = json!([
        [config("Many"), "/document", "more than 500000 schemas"],
        // `Many` is unused here, so the only diagnostic is a warning about the type of `One`.
        [config("One"), null, "One/type"],
    ]);
    assert_diagnostics("openapi", rows).await;
}

#[tokio::test]
async fn follows_long_reference_chains_without_stack_overflow() {
    // `Long0` starts a chain of 5,000 references. `Short0` starts a cycle, which the check follows
    // once for each level of nested arrays.
    let link = |next: String| json!({"anyOf": [schema_ref(&next), {"type": "string"}]});
    let mut components = json!({"Short24": {"type": "array", "items": schema_ref("Short0")}});
    components["Long5000"] = json!({"type": "string"});
    for (name, length) in [("Long", 5000), ("Short", 24)] {
        for index in 0..length {
            components[format!("{name}{index}")] = link(format!("{name}{}", index + 1));
        }
    }
    let nested = |depth| (0..depth).fold(json!("a"), |inner, _| json!([inner]));
    assert_schemas(
        components,
        json!([
            // A chain is cut after 128 schemas, and its end then accepts everything, even a number.
            [schema_ref("Long0"), [1], []],
            [schema_ref("Short0"), [nested(14), nested(120)], [[1]]]
        ]),
    )
    .await;
}

#[tokio::test]
async fn applies_keywords_to_parsed_json_values() {
    let wide_object = |last: Value| {
        let mut object = Value::from_iter((0..40).map(|index| (format!("k{index}"), index)));
        object["last"] = last;
        object
    };
    assert_schemas(json!({}), json!([
        // `1.0` equals `1`.
        [{"enum": [{"a": [1, null], "b": true}, "x\n", 2]}, [{"a": [1.0, null], "b": true}, "x\n", 2.0], [{"a": [1, null]}, {"a": [1], "b": true}, "x", 3]],
        [{"uniqueItems": true}, [[{"a": 1}, {"a": 2}], ["1", 1]], [[{"a": 1}, {"a": 1.0}], ["a", "a"]]],
        // Lengths count characters, not bytes, and an escape sequence is one character.
        [{"minLength": 2, "maxLength": 3}, ["ab", "🦀🦀🦀"], ["🦀", "abcd"]],
        [{"propertyNames": {"maxLength": 2}}, [{"a\"": 1}], [{"abc": 1}]],
        // Properties are found in an object with many members.
        [{"required": ["k7", "last"], "properties": {"last": {"type": "string"}}}, [wide_object(json!("a"))], [wide_object(json!(1)), {"k7": 1}]],
        [{"not": {"required": ["last"]}}, [{"k7": 1}], [wide_object(json!(1))]],
    ])).await;
}

#[tokio::test]
async fn rejects_ambiguous_or_too_deep_json_even_with_empty_schema() {
    let site = site(json!({"document": document(json!({"/": post(json!({}))}))}));
    let members: String = (0..40).map(|index| format!("\"k{index}\": 1, ")).collect();
    let nested = |depth| format!("{}{}", "[".repeat(depth), "]".repeat(depth));
    let rows = [
        (format!("{{{members}\"k40\": 1}}"), 200),
        // A repeated key, in a large object or written as an escape.
        (format!("{{{members}\"k7\": 1}}"), 400),
        (r#"[{"a": 1, "b": 1, "\u0061": 1}]"#.to_owned(), 400),
        // `serde_json` would read this object as the JSON in its string, unlike the upstream.
        (r#"{"$serde_json::private::RawValue": "1"}"#.to_owned(), 400),
        // A second value follows the first.
        ("{} {}".to_owned(), 400),
        // An unpaired surrogate and a byte order mark are accepted.
        (r#"{"text": "Tea \ud83c"}"#.to_owned(), 200),
        ("\u{feff}{}".to_owned(), 200),
        // The limit is 128 levels.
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
        // 2^53 + 1 would equal 2^53 if it were converted to `f64`.
        ("[9007199254740993, 9007199254740992.0]".to_owned(), 200),
        ("[9007199254740992, 9007199254740992.0]".to_owned(), 422),
        // Distinct items, which would all collide in the hash function of `jsonschema`.
        (crate::plugins::arrays_with_equal_hashes(), 200),
    ];
    let requests = rows.map(|(body, status)| json!([format!("POST /\n{JSON}\n\n{body}"), status]));
    site.assert_responses(Value::from_iter(requests)).await;
}
