//! Tests of `body-validation`.

use super::{Site, header_driven_upstream};
use crate::tables::{assert_diagnostics, assert_responses, send};
use dgate_core::json_schema::GuardedValidator;
use dgate_tests::client::send_raw;
use dgate_tests::fixtures::proxy_with_plugins;
use dgate_tests::gateway::TestGateway;
use serde_json::{Value, json};

const POST: &str = "POST /\nContent-Type: application/json";

fn plugins() -> Value {
    let properties = json!({"name": {"type": "string", "pattern": "^[^\"\\\\]+$"}, "note": {"type": ["string", "null"]}, "mail": {"format": "email"}});
    json!([{"name": "body-validation", "config": {"body_schema": {"type": "object", "required": ["name"], "properties": properties}}}])
}

#[tokio::test]
async fn only_bodies_that_match_reach_the_upstream() {
    let site = Site::with(plugins());
    let valid = r#"{ "name":"ann", "note": null }"#;
    site.assert_responses(json!([
        ["GET /", 200],
        ["DELETE /", 200],
        [format!("{POST}; charset=\"UTF-8\"\n\n{valid}"), 200],
        [format!("PATCH /\nContent-Type: application/merge-patch+json\n\n{valid}"), 200],
        [format!("{POST}\n\n{{\"name\": null}}"), 422, {"code": "invalid_body"}],
        [format!("{POST}\n\n{{\"name\": \"a\", \"mail\": \"a\"}}"), 422],
        ["GET /\nContent-Type: application/json\n\n[]", 422],
        [POST, 422],
        [format!("{POST}, application/json\n\n[]"), 422],
        [format!("{POST}, application/json; charset=latin1\n\n{valid}"), 415],
        [format!("{POST}\n\n{valid} x"), 400],
        [format!("{POST}\n\n{{\"name\": 1, \"n\\u0061me\": \"ann\"}}"), 400],
        [format!("{POST}\n\n{}", "[".repeat(10_000)), 400],
        [format!("POST /\n\n{valid}"), 415, {"code": "unsupported_media_type"}],
        [format!("{POST}\nContent-Type: text/xml\n\n{valid}"), 415],
        [format!("{POST}; charset=utf-7\n\n{valid}"), 415],
        [format!("{POST}\nContent-Encoding: gzip\n\n{valid}"), 415],
    ]))
    .await;
    let bodies: Vec<_> = site
        .upstream
        .requests()
        .into_iter()
        .map(|req| req.body)
        .collect();
    assert_eq!(bodies, ["", "", valid, valid]);
    let problem = send(
        &site.gateway,
        &format!("{POST}\n\n{{\"name\": \"sec\\\"ret\", \"note\": 1}}"),
    )
    .await
    .json();
    let detail = problem["detail"].as_str().unwrap();
    assert!(
        detail.contains("/name: ") && detail.contains("/note: ") && !detail.contains("sec"),
        "{detail}"
    );
}

#[tokio::test]
async fn large_and_chunked_bodies_are_checked_whole_up_to_the_limit() {
    let upstream = header_driven_upstream();
    let mut plugins = plugins();
    plugins
        .as_array_mut()
        .unwrap()
        .push(json!({"name": "request-transform", "config": {"add": {"json": {"/more": 1}}}}));
    let gateway = TestGateway::configured(
        proxy_with_plugins(upstream.url(), plugins),
        json!({"proxy": {"limits": {"max_buffered_body": "200KiB"}}}),
    );
    let body = |size: usize, name: &str| {
        format!("{{\"a\": \"{}\", \"{name}\": \"ann\"}}", "x".repeat(size))
    };
    assert_responses(
        &gateway,
        json!([
            [format!("{POST}\n\n{}", body(100_000, "name")), 200],
            [format!("{POST}\n\n{}", body(100_000, "other")), 422]
        ]),
    )
    .await;
    for (size, status) in [(10, 200), (205_000, 413)] {
        let head = "POST / HTTP/1.1\r\nHost: a\r\nContent-Type: application/json\r\nTransfer-Encoding: chunked";
        let body = body(size, "name");
        assert_eq!(
            send_raw(
                gateway.addr(),
                format!("{head}\r\n\r\n{:x}\r\n{body}\r\n0\r\n\r\n", body.len())
            )
            .await
            .status,
            status
        );
    }
    for seen in upstream.requests() {
        assert_eq!(
            serde_json::from_slice::<Value>(&seen.body).unwrap()["more"],
            1
        );
    }
}

#[tokio::test]
async fn a_wrong_schema_is_rejected_with_its_place() {
    assert_diagnostics("body-validation", json!([
        [{"body_schema": {"properties": {"a": {"type": "text"}}}}, "/body_schema", "/properties/a/type"],
        [{"body_schema": {"properties": {"a": {"pattern": "("}}}}, "/body_schema", "/properties/a/pattern"],
        [{"body_schema": {"$ref": "other.json"}}, "/body_schema", "same schema"],
        [{"body_schema": {"pattern": "^(?!0)"}}, "/body_schema", "lookaround"],
        [{"body_schema": {"$schema": "urn:mine"}}, "/body_schema", "unknown `$schema` \"urn:mine\""],
        [{"body_schema": {"items": {"format": "idn-email"}}}, null, "`idn-email` is not checked"],
    ])).await;
}

#[tokio::test]
async fn a_deep_error_in_a_recursive_schema_is_not_explained() {
    let branch = |op: &str| json!({"type": "object", "properties": {"op": {"const": op}, "args": {"items": {"$ref": "#"}}}});
    let schema = json!({"oneOf": [branch("and"), branch("or"), {"type": "string"}]});
    let site = Site::with(json!([{"name": "body-validation", "config": {"body_schema": schema}}]));
    let nested = |leaf: Value| (0..26).fold(leaf, |inner, _| json!({"op": "or", "args": [inner]}));
    site.assert_responses(json!([
        [format!("{POST}\n\n{}", nested(json!("a"))), 200],
        [format!("{POST}\n\n{}", nested(json!(1))), 422]
    ]))
    .await;
    let collection = site
        .gateway
        .admin(
            "PUT",
            "/api/v1/collection/default/filters",
            Some(json!({"schema": schema})),
        )
        .await;
    let document = site
        .gateway
        .admin(
            "PUT",
            "/api/v1/document/default/filters/a",
            Some(json!({"data": nested(json!(1))})),
        )
        .await;
    assert_eq!(
        (collection.status, document.status),
        (201, 422),
        "{}",
        document.text()
    );
    assert!(
        document.text().contains("does not match"),
        "{}",
        document.text()
    );
}

#[tokio::test]
async fn long_reference_chains_do_not_overflow_the_stack() {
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
        let site =
            Site::with(json!([{"name": "body-validation", "config": {"body_schema": schema}}]));
        let nested =
            |depth, item| format!("{POST}\n\n{}{item}{}", "[".repeat(depth), "]".repeat(depth));
        site.assert_responses(json!([
            [nested(20, ""), 200],
            [nested(20, "1"), 422],
            [nested(100, ""), 422],
        ]))
        .await;
    }
}

fn definition(index: usize) -> Value {
    json!({"$ref": format!("#/$defs/{index:05}")})
}

fn definitions(count: usize, create: impl Fn(usize) -> Value) -> Value {
    (0..count)
        .map(|index| (format!("{index:05}"), create(index)))
        .collect()
}

/// Compiles, uses and drops a validator on a thread with a small stack. Returns `None` if the value
/// is too deep.
fn verdict(schema: &Value, value: &Value) -> Option<bool> {
    let validate = || {
        let validator = GuardedValidator::new(schema, true).unwrap();
        validator.run(value, |validator| validator.is_valid(value))
    };
    std::thread::scope(|scope| {
        let builder = std::thread::Builder::new().stack_size(256 << 10);
        let thread = builder.spawn_scoped(scope, validate).unwrap();
        thread.join().unwrap()
    })
}

fn nested_arrays(depth: usize) -> Value {
    (1..depth).fold(json!([]), |inner, _| json!([inner]))
}

#[test]
fn dropping_a_long_chain_does_not_overflow_the_stack() {
    // Each definition refers to one that is already compiled, so the last one owns all others.
    let chain = definitions(5000, |index| match index {
        0 => json!({"type": "array"}),
        _ => json!({"items": definition(index - 1)}),
    });
    let schema = json!({"$defs": chain, "properties": definitions(5000, definition)});
    assert_eq!(verdict(&schema, &json!({"00001": [1]})), Some(false));
}

#[test]
fn circular_references_do_not_overflow_the_stack() {
    for keyword in ["allOf", "anyOf", "oneOf"] {
        let schema = json!({keyword: [{"$ref": "#"}]});
        assert_eq!(verdict(&schema, &json!(1)), Some(true), "{keyword}");
    }
    assert!(verdict(&json!({"not": {"$ref": "#"}}), &json!(1)).is_some());

    // The last definition leads back to each of the others, so the validator repeats the chain.
    let cycle = |length: usize| {
        let chain = definitions(length + 1, |index| {
            if index < length {
                return definition(index + 1);
            }
            json!({"allOf": Value::from_iter((0..length).map(definition))})
        });
        json!({"$defs": chain, "allOf": [definition(0)]})
    };
    assert_eq!(verdict(&cycle(4), &json!(1)), Some(true));
    assert_eq!(verdict(&cycle(2000), &json!(1)), None);
}

#[test]
fn anchors_and_ids_do_not_limit_the_depth_of_values() {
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
        assert_eq!(verdict(&schema, &value), Some(true), "{keyword}");
    }
}

#[test]
fn chains_through_ids_and_dynamic_anchors_are_measured() {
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
        assert_eq!(verdict(&schema, &nested_arrays(2)), Some(true), "{keyword}");
        assert_eq!(verdict(&schema, &nested_arrays(120)), None, "{keyword}");
    }
}
