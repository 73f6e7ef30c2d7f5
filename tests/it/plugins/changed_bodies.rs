//! Tests of `ETag`, conditional requests and ranges when a plugin or module changes the response
//! body.

use super::Site;
use dgate_core::content::cut_to_range;
use dgate_tests::fixtures::proxy_with_plugins;
use dgate_tests::gateway::TestGateway;
use dgate_tests::tables::send;
use dgate_tests::upstream::{RecordedRequest, TestUpstream};
use http::{Response, StatusCode};
use serde_json::{Value, json};

/// 11 bytes, of which `tea` is the range 6-8.
const UPSTREAM_BODY: &str = r#"{"a":"tea"}"#;
const DATE: &str = "Mon, 01 Jan 2024 00:00:00 GMT";

/// The upstream supports conditional and range requests. `/` is JSON, which the plugins change.
/// Other paths, such as `/film`, are videos, which they leave unchanged.
fn conditional_site(plugins: Value) -> Site {
    let upstream = TestUpstream::with(|req: RecordedRequest| async move {
        let response = Response::builder()
            .header("etag", "\"1\"")
            .header("last-modified", DATE)
            .header("cache-control", "max-age=600");
        let is_unmodified = match req.header("if-none-match") {
            Some(etag) => etag.ends_with("\"1\""),
            None => req.header("if-modified-since").is_some(),
        };
        if is_unmodified {
            return response
                .status(StatusCode::NOT_MODIFIED)
                .body(bytes::Bytes::new())
                .unwrap();
        }
        if req
            .header("range")
            .is_some_and(|ranges| ranges.contains(','))
        {
            return response
                .status(StatusCode::PARTIAL_CONTENT)
                .header("content-type", "multipart/byteranges; boundary=b")
                .body("parts".into())
                .unwrap();
        }
        let media_type = match req.path() {
            "/" => "application/json",
            _ => "video/mp4",
        };
        let response = response
            .header("content-type", media_type)
            .body(UPSTREAM_BODY.into());
        let (mut head, mut body) = response.unwrap().into_parts();
        cut_to_range(&req.headers, &mut head.status, &mut head.headers, &mut body);
        Response::from_parts(head, body)
    });
    let gateway = TestGateway::start(proxy_with_plugins(upstream.url(), plugins));
    Site { gateway, upstream }
}

/// Replaces `tea` in JSON responses.
fn replace_text_plugin(to: &str) -> Value {
    json!({"name": "response-transform", "config": {
        "content_types": ["application/json"],
        "statuses": [200],
        "placeholders": true,
        "replace_text": [{"from": "tea", "to": to}],
    }})
}

/// Sets the field `a` of JSON responses.
fn set_json_plugin(to: &str) -> Value {
    json!({"name": "response-transform", "config": {"set": {"json": {"/a": to}}}})
}

async fn get_etag(site: &Site) -> String {
    send(&site.gateway, "GET /")
        .await
        .header("etag")
        .unwrap()
        .to_owned()
}

/// The `ETag` of a changed body includes a hash of the rules, so that clients do not keep a body
/// that other rules have produced.
#[tokio::test]
async fn etag_matches_only_under_same_transform_rules() {
    let versions = [
        json!([]),
        json!([replace_text_plugin("milk")]),
        json!([replace_text_plugin("rum"), "cache"]),
        json!([set_json_plugin("milk"), replace_text_plugin("rum")]),
        json!([set_json_plugin("milk")]),
        json!([{"name": "compress", "config": {"min_bytes": 1}}, set_json_plugin("rum")]),
    ];
    let sites = versions.map(conditional_site);

    // Sends the `ETag` of each configuration to every configuration.
    for (etag_index, etag_site) in sites.iter().enumerate() {
        let request = format!(
            "GET /\nAccept-Encoding: gzip\nIf-None-Match: {}",
            get_etag(etag_site).await
        );
        for (target_index, target_site) in sites.iter().enumerate() {
            let expected = if etag_index == target_index { 304 } else { 200 };
            let status = send(&target_site.gateway, &request).await.status;
            assert_eq!(status, expected, "from {etag_index} to {target_index}");
        }
    }
}

#[tokio::test]
async fn etag_matches_only_with_same_placeholder_values() {
    // The request ID differs in each request, but the client's IP address does not.
    for (to, status) in [("{request.id}", 200), ("{client.ip}", 304)] {
        let site = conditional_site(json!([replace_text_plugin(to)]));
        let etag = get_etag(&site).await;
        site.assert_responses(json!([
            [format!("GET /\nIf-None-Match: {etag}"), status],
            [format!("HEAD /\nIf-None-Match: {etag}"), status],
            // A date says nothing about the values, so it never gives 304.
            [format!("GET /\nIf-Modified-Since: {DATE}"), 200, {"last-modified": null}],
        ]))
        .await;
    }
}

#[tokio::test]
async fn restores_upstream_etag_in_conditional_write() {
    let site = conditional_site(json!([set_json_plugin("milk"), replace_text_plugin("rum")]));
    send(
        &site.gateway,
        &format!("PUT /\nIf-Match: {}", get_etag(&site).await),
    )
    .await;
    // The first request is the `GET` of `get_etag`, and the second is the `PUT`.
    assert_eq!(
        site.upstream.requests()[1].header("if-match"),
        Some("\"1\"")
    );
}

#[tokio::test]
async fn ignores_ranges_for_changed_bodies_but_leaves_other_types_alone() {
    let whole = json!({"body": r#"{"a":"green tea"}"#, "content-range": null});
    let rule = replace_text_plugin("green tea");
    for plugins in [json!([rule]), json!(["cache", rule])] {
        conditional_site(plugins)
            .assert_responses(json!([
                ["GET /\nRange: bytes=5-", 200, whole],
                [format!("GET /\nRange: bytes=5-\nIf-Range: {DATE}"), 200, whole],
                // Byte 14 exists only in the changed body.
                ["GET /\nRange: bytes=14-", 200, whole],
                ["GET /\nRange: bytes=5-\n\na body", 200, whole],
                ["GET /film\nRange: bytes=6-8", 206, {"body": "tea", "etag": "\"1\""}],
                ["GET /film\nRange: bytes=14-", 416],
                ["GET /film\nIf-None-Match: \"1\"", 304],
            ]))
            .await;
    }
}

#[tokio::test]
async fn passes_multiple_ranges_only_for_unchanged_types() {
    conditional_site(json!([replace_text_plugin("rum")]))
        .assert_responses(json!([
            ["GET /\nRange: bytes=0-1,6-8", 200, {"body": r#"{"a":"rum"}"#}],
            ["GET /film\nRange: bytes=0-1,6-8", 206, {"body": "parts"}],
        ]))
        .await;
}

/// Some file servers apply `Range` whatever the method, and a `POST` cannot be repeated.
#[tokio::test]
async fn post_with_ranges_gets_the_changed_body() {
    conditional_site(json!([replace_text_plugin("rum")]))
        .assert_responses(json!([
            ["POST /\nRange: bytes=0-1,6-8", 200, {"body": r#"{"a":"rum"}"#}],
        ]))
        .await;
}

/// After a 206 or a 304, the gateway repeats the request if the plugin may need the whole body. A
/// 206 names its type. A 304 does not, so the file extension or `Accept` must show that it is a
/// video.
#[tokio::test]
async fn sends_request_once_for_unchanged_types() {
    let site = conditional_site(json!([replace_text_plugin("milk")]));
    site.assert_responses(json!([
        ["GET /film\nRange: bytes=6-8", 206],
        ["GET /film.mp4\nIf-None-Match: \"1\"", 304],
        [
            "GET /film\nAccept: video/*, */*;q=0.8\nIf-None-Match: \"1\"",
            304
        ],
    ]))
    .await;
    assert_eq!(site.upstream.requests().len(), 3);
}

#[tokio::test]
async fn does_not_resume_compressed_download_with_plain_bytes() {
    let resume_headers = "Accept-Encoding: gzip\nRange: bytes=6-8\nIf-Range:";
    conditional_site(json!([{"name": "compress", "config": {"min_bytes": 1}}]))
        .assert_responses(json!([
            // A date does not say whether the client has the start of the compressed or the plain body.
            [format!("GET /\n{resume_headers} {DATE}"), 200],
            // A strong `ETag`, a video, or a client without gzip implies the plain body.
            [format!("GET /\n{resume_headers} \"1\""), 206, {"body": "tea"}],
            [format!("GET /film\n{resume_headers} {DATE}"), 206, {"body": "tea"}],
            [format!("GET /\nRange: bytes=6-8\nIf-Range: {DATE}"), 206, {"body": "tea"}],
        ]))
        .await;
}

#[tokio::test]
async fn serves_extended_body_for_range_beyond_original() {
    let source = "export async function responseModifier({ response }) {
        if (response.headers.get('content-type') !== 'application/json') return;
        return new Response((await response.text()).replace('tea', 'green tea'), response);
    }";
    let upstream = conditional_site(json!([])).upstream;
    let mut resources = proxy_with_plugins(upstream.url(), json!([]));
    resources["modules"] = json!([{"name": "longer", "source": source}]);
    resources["routes"][0]["modules"] = json!(["longer"]);
    let gateway = TestGateway::start(resources);

    // Byte 14 is beyond the upstream's 11 bytes, but exists in the JSON that the module extends.
    Site { gateway, upstream }
        .assert_responses(json!([
            ["GET /\nRange: bytes=14-", 200, {"body": r#"{"a":"green tea"}"#}],
            ["GET /film\nRange: bytes=14-", 416, {"content-range": "bytes */11"}],
        ]))
        .await;
}
