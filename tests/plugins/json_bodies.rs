//! Tests of the JSON operations and the body reader that both transform plugins use.

use dgate_core::transform::{BodyTransform, JsonOperations};
use dgate_core::{Body, transform_operations};
use dgate_plugin_request_transform::RequestTransformConfig;
use http::HeaderMap;
use http_body_util::BodyExt;
use serde_json::{Value, json};

const JSON: &str = "application/json";

/// Transforms a body as a request and as a response. Each result is a body or an error status.
/// `types` has one line per `Content-Type` header.
async fn transformed(config: Value, types: &str, body: &[u8]) -> Vec<String> {
    let config: RequestTransformConfig = serde_json::from_value(config).unwrap();
    let operations = JsonOperations::new(transform_operations!(config.json)).unwrap();
    let mut results = Vec::new();
    for transform in [
        BodyTransform::for_requests(operations.clone(), config.max_body),
        BodyTransform::for_responses(operations, config.max_body),
    ] {
        let mut headers = HeaderMap::new();
        for line in types.lines() {
            headers.append("content-type", line.as_bytes().try_into().unwrap());
        }
        headers.insert("content-length", body.len().into());
        let result = transform
            .apply(&mut headers, Body::from(body.to_vec()))
            .await;
        results.push(match result {
            Ok(rewritten) => {
                let bytes = rewritten.into_body().collect().await.unwrap().to_bytes();
                assert_eq!(headers["content-length"], bytes.len().to_string());
                String::from_utf8(bytes.to_vec()).unwrap()
            }
            Err(error) => error.status().as_u16().to_string(),
        });
    }
    results
}

fn remove(pointer: &str) -> Value {
    json!({"remove": {"json": [pointer]}})
}

#[tokio::test]
async fn remove_applies_to_every_item_of_a_list() {
    for (pointer, before, after) in [
        (
            "/p",
            r#"[{"p":1,"a":2},null,[{"p":3}]]"#,
            r#"[{"a":2},null,[{}]]"#,
        ),
        (
            "/a/b/p",
            r#"{"a":[{"b":[{"p":1}]},{"b":{"p":2}}]}"#,
            r#"{"a":[{"b":[{}]},{"b":{}}]}"#,
        ),
        ("/1/p", r#"[{"p":1},{"p":2}]"#, r#"[{"p":1},{}]"#),
        (
            "/a/0",
            r#"[{"a":[1,2]},{"a":[]}]"#,
            r#"[{"a":[2]},{"a":[]}]"#,
        ),
        ("/p", r#"{"a":[{"p":1}]}"#, r#"{"a":[{"p":1}]}"#),
    ] {
        assert_eq!(
            transformed(remove(pointer), JSON, before.as_bytes()).await,
            [after; 2]
        );
    }
    let numbers = format!("{}1{}", "[".repeat(40), "]".repeat(40));
    assert_eq!(
        transformed(remove("/p"), JSON, numbers.as_bytes()).await,
        [numbers.as_str(); 2]
    );
    let deep = format!(r#"{}{{"p":1}}{}"#, "[".repeat(10_000), "]".repeat(10_000));
    assert_eq!(
        transformed(remove("/p"), JSON, deep.as_bytes()).await,
        ["400", "502"]
    );
}

#[tokio::test]
async fn remove_supports_wildcards() {
    for (pointer, before, after) in [
        (
            "/u/*/p",
            r#"{"u":[{"p":1,"a":2},3]}"#,
            r#"{"u":[{"a":2},3]}"#,
        ),
        (
            "/u/*/p",
            r#"{"u":{"a":{"p":1},"p":2}}"#,
            r#"{"u":{"a":{},"p":2}}"#,
        ),
        ("/*/*/0", "[[[1,2]],[[3]]]", "[[[2]],[[]]]"),
        ("/u/*", r#"{"u":[1,2]}"#, r#"{"u":[]}"#),
        ("/x_*", r#"[{"x_a":1,"x":2}]"#, r#"[{"x":2}]"#),
    ] {
        assert_eq!(
            transformed(remove(pointer), JSON, before.as_bytes()).await,
            [after; 2]
        );
    }
}

#[tokio::test]
async fn remove_uses_the_original_positions_of_list_items() {
    for pointers in [&["/0", "/1", "/2/p"][..], &["/2/p", "/0", "/0", "/1"]] {
        let config = json!({"remove": {"json": pointers}});
        assert_eq!(
            transformed(config, JSON, br#"[0,1,{"p":2},3]"#).await,
            ["[{},3]"; 2]
        );
    }
}

#[tokio::test]
async fn rename_reads_all_sources_first() {
    let rows = json!([
        [{"/name": "/title", "/id": "/name"}, {"id": 1, "name": 2}, {"name": 1, "title": 2}],
        [{"/a": "/b", "/b": "/a"}, {"a": 1, "b": 2}, {"a": 2, "b": 1}],
        [{"/a": "/b", "/b": "/c"}, {"a": 1}, {"b": 1}],
        [{"/a": "/b", "/b/x": "/c"}, {"a": {"x": 1}}, {"b": {"x": 1}}],
        [{"/a": "/b", "/a/x": "/c"}, {"a": {"x": 1}}, {"b": {}, "c": 1}],
        [{"/a": "/x/y", "/b": "/x"}, {"a": 1, "b": {"z": 2}}, {"x": {"y": 1, "z": 2}}],
        [{"/l/0": "/a", "/l/1": "/b"}, {"l": [1, 2, 3]}, {"a": 1, "b": 2, "l": [3]}],
        [{"/0": "/1", "/1": "/0"}, [1, 2, 3], [2, 1, 3]],
        [{"/0": "/0/a"}, [1, 2], [{"a": 1}, 2]],
    ]);
    for row in rows.as_array().unwrap() {
        let config = json!({"rename": {"json": row[0]}});
        for result in transformed(config, JSON, row[1].to_string().as_bytes()).await {
            assert_eq!(
                serde_json::from_str::<Value>(&result).unwrap(),
                row[2],
                "{row}"
            );
        }
    }
}

#[tokio::test]
async fn any_listed_json_type_is_transformed() {
    let body = r#"{"p":1}"#;
    for (types, after) in [
        ("application/json, application/json", "{}"),
        ("text/plain; charset=utf-8,Application/JSON", "{}"),
        ("text/plain\napplication/json", "{}"),
        ("application/json; name=\"ü\"", "{}"),
        (r#"multipart/related; type="a\",application/json;b""#, body),
    ] {
        assert_eq!(
            transformed(remove("/p"), types, body.as_bytes()).await,
            [after; 2],
            "{types}"
        );
    }
}

#[tokio::test]
async fn characters_keep_their_meaning_in_the_declared_charset() {
    let rows: [(&str, &[u8], [&str; 2]); 9] = [
        (
            "ISO-8859-1",
            b"{\"\xe4\":1,\"a\":\"\xf6\"}",
            [r#"{"a":"\u00f6"}"#; 2],
        ),
        ("\"windows-1252\"", b"\"\x80\"", [r#""\u20ac""#; 2]),
        (
            "ISO-8859-1",
            "\"ö😀\"".as_bytes(),
            [r#""\u00f6\ud83d\ude00""#; 2],
        ),
        ("utf-8", "\u{feff}\"ö\"".as_bytes(), ["\"ö\""; 2]),
        ("utf8mb4", "\"ö\"".as_bytes(), ["\"ö\""; 2]),
        ("utf-8", b"\"\xf6\"", ["400", "\"\u{fffd}\""]),
        ("shift_jis", b"\"\x82\xa0\"", ["400", "502"]),
        ("UTF-7", b"{}", ["{}"; 2]),
        ("UTF-7", br#"{"+AOQ-":1}"#, ["415", r#"{"+AOQ-":1}"#]),
    ];
    for (charset, body, expected) in rows {
        let media_type = format!("{JSON}; charset={charset}");
        assert_eq!(
            transformed(remove("/ä"), &media_type, body).await,
            expected,
            "{charset}"
        );
    }
}
