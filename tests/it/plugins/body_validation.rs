//! Tests of `body-validation`, and of its validator with deep or recursive schemas.
//!
//! A chain is a series of definitions, each of which refers to the next one.
//! `recursion_problem` reports a schema that can nest more than 1,024 subschemas for one value. Such a
//! schema is an error in new input, but stored ones must still validate.

use super::{Site, arrays_with_equal_hashes, header_driven_upstream};
use dgate_core::json_schema::{GuardedValidator, recursion_problem};
use dgate_tests::client::send_raw;
use dgate_tests::fixtures::proxy_with_plugins;
use dgate_tests::gateway::TestGateway;
use dgate_tests::tables::{assert_diagnostics, assert_responses, send};
use serde_json::{Value, json};

/// The head of a JSON request, in the notation of [`send`].
const POST: &str = "POST /\nContent-Type: application/json";

/// Plugins that require a JSON object with a `name`, which contains no quote or backslash.
fn requiring_name() -> Value {
    let properties = json!({"name": {"type": "string", "pattern": "^[^\"\\\\]+$"}, "note": {"type": ["string", "null"]}, "mail": {"format": "email"}});
    json!([{"name": "body-validation", "config": {"body_schema": {"type": "object", "required": ["name"], "properties": properties}}}])
}

#[tokio::test]
async fn forwards_valid_requests_unchanged() {
    let site = Site::with(requiring_name());
    let valid = r#"{ "name":"ann", "note": null }"#;
    site.assert_responses(json!([
        ["GET /", 200],
        ["DELETE /", 200],
        [format!("{POST}; charset=\"UTF-8\"\n\n{valid}"), 200],
        [
            format!("PATCH /\nContent-Type: application/merge-patch+json\n\n{valid}"),
            200
        ],
    ]))
    .await;

    let bodies: Vec<_> = site
        .upstream
        .requests()
        .into_iter()
        .map(|req| req.body)
        .collect();
    assert_eq!(bodies, ["", "", valid, valid]);
}

#[tokio::test]
async fn rejects_schema_violation_with_422() {
    let site = Site::with(requiring_name());
    site.assert_responses(json!([
        [format!("{POST}\n\n{{\"name\": null}}"), 422, {"code": "invalid_body"}],
        [format!("{POST}\n\n{{\"name\": \"a\", \"mail\": \"a\"}}"), 422],
        // A body is checked with any method, and a POST must have one.
        ["GET /\nContent-Type: application/json\n\n[]", 422],
        [POST, 422],
        // Repeating the media type does not avoid the check.
        [format!("{POST}, application/json\n\n[]"), 422],
    ]))
    .await;
    assert!(site.upstream.requests().is_empty());
}

#[tokio::test]
async fn rejects_invalid_or_ambiguous_json_with_400() {
    let site = Site::with(requiring_name());
    let valid = r#"{ "name":"ann", "note": null }"#;
    site.assert_responses(json!([
        [format!("{POST}\n\n{valid} x"), 400],
        // The second key is `name` again, with an escape.
        [
            format!("{POST}\n\n{{\"name\": 1, \"n\\u0061me\": \"ann\"}}"),
            400
        ],
        // Deeply nested arrays that are never closed.
        [format!("{POST}\n\n{}", "[".repeat(10_000)), 400],
    ]))
    .await;
    assert!(site.upstream.requests().is_empty());
}

#[tokio::test]
async fn rejects_unsupported_representation_with_415() {
    let site = Site::with(requiring_name());
    let valid = r#"{ "name":"ann", "note": null }"#;
    site.assert_responses(json!([
        [format!("POST /\n\n{valid}"), 415, {"code": "unsupported_media_type"}],
        // Two media types that disagree.
        [format!("{POST}, application/json; charset=latin1\n\n{valid}"), 415],
        [format!("{POST}\nContent-Type: text/xml\n\n{valid}"), 415],
        [format!("{POST}; charset=utf-7\n\n{valid}"), 415],
        [format!("{POST}\nContent-Encoding: gzip\n\n{valid}"), 415],
    ]))
    .await;
    assert!(site.upstream.requests().is_empty());
}

#[tokio::test]
async fn names_invalid_fields_without_their_values() {
    let site = Site::with(requiring_name());
    let problem = send(
        &site.gateway,
        &format!("{POST}\n\n{{\"name\": \"sec\\\"ret\", \"note\": 1}}"),
    )
    .await
    .json();
    assert_eq!(problem["errors"][1]["name"], "/note", "{problem}");
    let detail = problem["detail"].as_str().unwrap();
    // `sec` is the start of the rejected `name`.
    assert!(
        detail.contains("/name: ") && detail.contains("/note: ") && !detail.contains("sec"),
        "{detail}"
    );
}

/// A site that buffers up to 200 KiB, requires a `name`, and then adds the field `more`.
fn buffering_site() -> Site {
    let upstream = header_driven_upstream();
    let add_field = json!({"name": "request-transform", "config": {"add": {"json": {"/more": 1}}}});
    let mut plugins = requiring_name();
    plugins.as_array_mut().unwrap().push(add_field);
    let gateway = TestGateway::configured(
        proxy_with_plugins(upstream.url(), plugins),
        json!({"proxy": {"limits": {"max_buffered_body": "200KiB"}}}),
    );
    Site { gateway, upstream }
}

/// A JSON object with this many bytes of padding before its last field.
fn padded_body(padding: usize, last_field: &str) -> String {
    json!({"a": "x".repeat(padding), last_field: "ann"}).to_string()
}

/// Asserts that each forwarded body has the field that `request-transform` adds after validation.
fn assert_later_plugin_got_bodies(site: &Site) {
    for forwarded in site.upstream.requests() {
        let body: Value = serde_json::from_slice(&forwarded.body).unwrap();
        assert_eq!(body["more"], 1);
    }
}

#[tokio::test]
async fn validates_whole_large_body_before_passing_it_to_next_plugin() {
    let site = buffering_site();
    site.assert_responses(json!([
        [format!("{POST}\n\n{}", padded_body(100_000, "name")), 200],
        [format!("{POST}\n\n{}", padded_body(100_000, "other")), 422]
    ]))
    .await;
    assert_later_plugin_got_bodies(&site);
}

#[tokio::test]
async fn validates_chunked_body_up_to_limit_before_passing_it_to_next_plugin() {
    let site = buffering_site();
    let head = "POST / HTTP/1.1\r\nHost: a\r\nContent-Type: application/json\r\nTransfer-Encoding: chunked";
    for (padding, status) in [(10, 200), (205_000, 413)] {
        let body = padded_body(padding, "name");
        let request = format!("{head}\r\n\r\n{:x}\r\n{body}\r\n0\r\n\r\n", body.len());
        let reply = send_raw(site.gateway.addr(), request).await;
        assert_eq!(reply.status, status, "{padding} bytes");
    }
    assert_later_plugin_got_bodies(&site);
}

#[tokio::test]
async fn locates_error_in_invalid_schema() {
    assert_diagnostics("body-validation", json!([
        [{"body_schema": {"properties": {"a": {"type": "text"}}}}, "/body_schema", "/properties/a/type"],
        [{"body_schema": {"properties": {"a": {"pattern": "("}}}}, "/body_schema", "/properties/a/pattern"],
        [{"body_schema": {"$ref": "other.json"}}, "/body_schema", "same schema"],
        [{"body_schema": {"pattern": "a(?!0)"}}, "/body_schema", "lookaround"],
        [{"body_schema": {"$schema": "urn:mine"}}, "/body_schema", "unknown `$schema` \"urn:mine\""],
        [{"body_schema": {"items": {"format": "idn-email"}}}, null, "`idn-email` is not checked"],
    ])).await;
}

const FILTER_DEPTH: usize = 26;

/// The schema of a filter, which is a string, or an `and` or `or` of further filters.
fn filter_schema() -> Value {
    let branch = |op: &str| json!({"type": "object", "properties": {"op": {"const": op}, "args": {"items": {"$ref": "#"}}}});
    json!({"oneOf": [branch("and"), branch("or"), {"type": "string"}]})
}

/// Wraps `leaf` in [`FILTER_DEPTH`] `or` filters. The result is valid if `leaf` is a string.
fn deep_filter(leaf: Value) -> Value {
    (0..FILTER_DEPTH).fold(leaf, |inner, _| json!({"op": "or", "args": [inner]}))
}

#[tokio::test]
async fn applies_recursive_schema_to_deep_body() {
    let config = json!({"body_schema": filter_schema()});
    let site = Site::with(json!([{"name": "body-validation", "config": config}]));
    site.assert_responses(json!([
        [format!("{POST}\n\n{}", deep_filter(json!("a"))), 200],
        [format!("{POST}\n\n{}", deep_filter(json!(1))), 422]
    ]))
    .await;
}

#[tokio::test]
async fn locates_error_in_deep_document_of_collection() {
    let gateway = TestGateway::start(json!({"namespaces": [{"name": "default"}]}));
    let collection = json!({"schema": filter_schema()});
    let created = gateway
        .admin(
            "PUT",
            "/api/v1/collection/default/filters",
            Some(collection),
        )
        .await;
    assert_eq!(created.status, 201, "{}", created.text());

    let document = json!({"data": deep_filter(json!(1))});
    let rejection = gateway
        .admin("PUT", "/api/v1/document/default/filters/a", Some(document))
        .await;
    let text = rejection.text();
    assert_eq!(rejection.status, 422, "{text}");
    let pointer = format!("/data{}", "/args/0".repeat(FILTER_DEPTH));
    assert!(text.contains(&pointer), "{text}");
}

/// Starts a gateway from a backup, which may contain a chain that is too long for new input.
async fn restored(backup: Value) -> TestGateway {
    let gateway = TestGateway::start(json!({}));
    let response = gateway
        .admin("POST", "/api/v1/apply?restore=true", Some(backup))
        .await;
    assert_eq!(response.status, 200, "{}", response.text());
    gateway
}

#[tokio::test]
async fn validates_long_chain_without_stack_overflow() {
    // The chain refers to its links first by JSON pointer, and then by anchor.
    for prefix in ["#/$defs/", "#"] {
        let reference = |index: usize| format!("{prefix}link{index}");
        let mut schema = json!({"$ref": reference(0)});
        for index in 0..=2000 {
            let name = format!("link{index}");
            schema["$defs"][&name] = match index {
                2000 => json!({"$anchor": name, "type": "array", "items": {"$ref": "#"}}),
                _ => json!({"$anchor": name, "$ref": reference(index + 1)}),
            };
        }
        let upstream = header_driven_upstream();
        let plugins = json!([{"name": "body-validation", "config": {"body_schema": schema}}]);
        let gateway = restored(proxy_with_plugins(upstream.url(), plugins)).await;
        let nested =
            |depth, item| format!("{POST}\n\n{}{item}{}", "[".repeat(depth), "]".repeat(depth));
        assert_responses(
            &gateway,
            json!([
                // Only arrays are valid at any depth, so the innermost array must be empty.
                [nested(20, ""), 200],
                [nested(20, "1"), 422],
                [nested(100, ""), 200],
            ]),
        )
        .await;
    }
}

/// A reference to the definition with this index.
fn ref_to(index: usize) -> Value {
    json!({"$ref": format!("#/$defs/{index:05}")})
}

/// A `$defs` object with `count` entries, which `ref_to` can refer to.
fn definitions(count: usize, create: impl Fn(usize) -> Value) -> Value {
    (0..count)
        .map(|index| (format!("{index:05}"), create(index)))
        .collect()
}

/// Makes a validator check the `format` keyword.
const CHECK_FORMATS: bool = true;

/// Compiles, uses and drops a validator on a thread with a small stack.
fn is_valid_on_small_stack(schema: &Value, value: &Value) -> bool {
    let validate = || {
        let validator = GuardedValidator::new(schema, CHECK_FORMATS).unwrap();
        validator.run(value, |validator| validator.is_valid(value))
    };
    std::thread::scope(|scope| {
        let builder = std::thread::Builder::new().stack_size(256 << 10);
        let thread = builder.spawn_scoped(scope, validate).unwrap();
        thread.join().unwrap()
    })
}

/// An empty array inside further arrays, `depth` levels in total.
fn nested_arrays(depth: usize) -> Value {
    (1..depth).fold(json!([]), |inner, _| json!([inner]))
}

#[test]
fn drops_long_chain_without_stack_overflow() {
    // Each definition refers to one that is already compiled, so the last one owns all others.
    let chain = definitions(5000, |index| match index {
        0 => json!({"type": "array"}),
        _ => json!({"items": ref_to(index - 1)}),
    });
    let schema = json!({"$defs": chain, "properties": definitions(5000, ref_to)});
    // Definition 1 requires an array of arrays.
    assert!(!is_valid_on_small_stack(&schema, &json!({"00001": [1]})));
}

/// A reference that returns to the same schema for the same value counts as satisfied, so only
/// `not` rejects the value.
#[test]
fn handles_circular_references_without_stack_overflow() {
    for keyword in ["allOf", "anyOf", "oneOf"] {
        let schema = json!({keyword: [{"$ref": "#"}]});
        assert!(is_valid_on_small_stack(&schema, &json!(1)), "{keyword}");
    }
    assert!(!is_valid_on_small_stack(
        &json!({"not": {"$ref": "#"}}),
        &json!(1)
    ));
}

#[test]
fn reports_recursion_problem_only_for_long_cycle() {
    // The last definition leads back to each of the others, so the validator repeats the chain.
    let cycle = |length: usize| {
        let chain = definitions(length + 1, |index| {
            if index < length {
                return ref_to(index + 1);
            }
            json!({"allOf": Value::from_iter((0..length).map(ref_to))})
        });
        json!({"$defs": chain, "allOf": [ref_to(0)]})
    };
    assert!(is_valid_on_small_stack(&cycle(4), &json!(1)));
    // A cycle alone is no problem. Only the second one exceeds the limit of 1,024 subschemas.
    assert_eq!(recursion_problem(&cycle(100)), None);
    assert!(recursion_problem(&cycle(2000)).is_some());
}

/// The 1,500 definitions exceed the limit in number, but they form no chain.
#[test]
fn accepts_many_anchors_that_refer_only_to_themselves() {
    for (keyword, prefix, reference_keyword) in [
        ("$anchor", "#", "$ref"),
        ("$dynamicAnchor", "#", "$dynamicRef"),
        ("$id", "", "$ref"),
    ] {
        let reference = |index| json!({reference_keyword: format!("{prefix}part{index}")});
        let parts = definitions(
            1500,
            |index| json!({keyword: format!("part{index}"), "type": "array", "items": reference(index)}),
        );
        let schema = json!({"$id": "https://a.test/root", "$defs": parts, "allOf": [reference(0)]});
        let value = nested_arrays(120);
        assert!(is_valid_on_small_stack(&schema, &value), "{keyword}");
        assert_eq!(recursion_problem(&schema), None, "{keyword}");
    }
}

/// Each of the 600 links has two subschemas, the definition and its `allOf` entry, so the chain
/// exceeds the limit of 1,024.
#[test]
fn reports_long_chain_that_is_linked_by_anchors() {
    for (keyword, prefix, reference_keyword) in
        [("$dynamicAnchor", "#", "$dynamicRef"), ("$id", "", "$ref")]
    {
        let reference = |index| json!({reference_keyword: format!("{prefix}part{index}")});
        let parts = definitions(
            600,
            |index| json!({keyword: format!("part{index}"), "allOf": [reference(index + 1)]}),
        );
        let mut schema =
            json!({"$id": "https://a.test/root", "$defs": parts, "allOf": [reference(0)]});
        schema["$defs"]["last"] = json!({keyword: "part600", "type": "array"});
        assert!(
            is_valid_on_small_stack(&schema, &nested_arrays(120)),
            "{keyword}"
        );
        assert!(recursion_problem(&schema).is_some(), "{keyword}");
    }
}

/// A schema of nested arrays that passes 3,000 references before it reaches the items.
fn long_chain() -> Value {
    let chain = definitions(3000, |index| match index {
        2999 => json!({"type": "array", "items": {"type": "array"}}),
        _ => ref_to(index + 1),
    });
    json!({"$defs": chain, "allOf": [ref_to(0)]})
}

#[tokio::test]
async fn tolerates_long_chain_only_in_resources_that_already_have_it() {
    let upstream = header_driven_upstream();
    let plugins = json!([{"name": "body-validation", "config": {"body_schema": long_chain()}}]);
    let mut resources = proxy_with_plugins(upstream.url(), plugins.clone());
    resources["collections"] = json!([{"name": "old", "schema": long_chain()}]);
    let gateway = restored(resources).await;

    assert_existing_resources_validate(&gateway).await;
    assert_edits_only_warn_about_chain(&gateway, &plugins).await;
    assert_new_resources_cannot_use_chain(&gateway, &plugins).await;
}

async fn assert_existing_resources_validate(gateway: &TestGateway) {
    let deep = nested_arrays(50);
    assert_responses(gateway, json!([[format!("{POST}\n\n{deep}"), 200]])).await;
    for (data, status) in [(deep, 201), (json!([1]), 422)] {
        let path = "/api/v1/document/default/old/a";
        let response = gateway
            .admin("PUT", path, Some(json!({"data": data})))
            .await;
        assert_eq!(response.status, status, "{}", response.text());
    }
}

async fn assert_edits_only_warn_about_chain(gateway: &TestGateway, plugins: &Value) {
    let edited_route = json!({"paths": ["/old"], "service": "svc", "plugins": plugins});
    for (path, resource) in [
        (
            "/api/v1/collection/default/old",
            json!({"schema": long_chain(), "ttl": "1h"}),
        ),
        ("/api/v1/route/default/all", edited_route),
    ] {
        let response = gateway.admin("PUT", path, Some(resource)).await;
        assert_eq!(response.status, 200, "{}", response.text());
        let warnings = response.json()["warnings"].to_string();
        assert!(warnings.contains("shorten the chain"), "{path}: {warnings}");
    }
}

async fn assert_new_resources_cannot_use_chain(gateway: &TestGateway, plugins: &Value) {
    let route = json!({"paths": ["/new"], "service": "svc", "plugins": plugins});
    for (path, resource, pointer) in [
        (
            "/api/v1/collection/default/new",
            json!({"schema": long_chain()}),
            "/schema",
        ),
        (
            "/api/v1/route/default/new",
            route,
            "/plugins/0/config/body_schema",
        ),
    ] {
        let response = gateway.admin("PUT", path, Some(resource)).await;
        let text = response.text();
        assert_eq!(response.status, 422, "{text}");
        assert!(
            text.contains(pointer) && text.contains("shorten the chain"),
            "{text}"
        );
    }
}

/// `GuardedValidator` has its own `uniqueItems`, which must give the same results as the crate's.
#[test]
fn unique_items_agrees_with_jsonschema_crate() {
    let schema = json!({"uniqueItems": true});
    let guarded = GuardedValidator::new(&schema, CHECK_FORMATS).unwrap();
    let library = dgate_core::json_schema::compile(&schema, CHECK_FORMATS).unwrap();

    // Values that are equal in different notations, and numbers at the limits of `f64` precision
    // (2^53), `i64` and `u64`.
    let values: Vec<Value> = serde_json::from_str(
        r#"[null, false, true, 0, -0.0, 1, 1.0, 1.5, -1, -1.0, 1e40, 2e40, "", "1", [], [[]], [1],
            [1.0], [[], []], {}, {"a": 1, "b": 2}, {"b": 2.0, "a": 1}, {"a": 2, "b": 1},
            9007199254740992, 9007199254740993, 9007199254740992.0, 9223372036854775808,
            9223372036854775808.0, -9223372036854775808, -9223372036854775808.0,
            18446744073709551615, 18446744073709551616.0]"#,
    )
    .unwrap();
    for left in &values {
        for right in &values {
            let items = json!([left, "between", right]);
            let is_unique = guarded.run(&items, |validator| validator.is_valid(&items));
            assert_eq!(is_unique, library.is_valid(&items), "{items}");
        }
    }
}

#[test]
fn unique_items_applies_only_to_arrays_when_enabled() {
    assert!(is_valid_on_small_stack(
        &json!({"uniqueItems": false}),
        &json!([1, 1])
    ));
    assert!(is_valid_on_small_stack(
        &json!({"uniqueItems": true}),
        &json!("aa")
    ));
}

#[tokio::test]
async fn unique_items_locates_duplicates() {
    let schema = json!({"properties": {"tags": {"uniqueItems": true}}});
    let site = Site::with(json!([{"name": "body-validation", "config": {"body_schema": schema}}]));
    let request = |tags: &str| format!("{POST}\n\n{{\"tags\": {tags}}}");
    let rejection = send(&site.gateway, &request("[1, 2, 1.0]")).await.json();
    assert_eq!(rejection["detail"], "/tags: value has non-unique elements");
}

/// With the crate's hash function, these distinct items would take quadratic time to compare.
#[tokio::test]
async fn unique_items_handles_colliding_hashes() {
    let schema = json!({"properties": {"tags": {"uniqueItems": true}}});
    let site = Site::with(json!([{"name": "body-validation", "config": {"body_schema": schema}}]));
    let request = |tags: &str| format!("{POST}\n\n{{\"tags\": {tags}}}");
    let response = send(&site.gateway, &request(&arrays_with_equal_hashes())).await;
    assert_eq!(response.status, 200);
}
