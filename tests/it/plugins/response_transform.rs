//! Tests of `response-transform` in a gateway. The nginx import tests cover more of `replace_text`.
//!
//! Requests control the upstream: the request header `Say-X` sets the response header `X`, and
//! `Size` sets the body length. A body is the number of the upstream request, padded with letters.

use super::Site;
use dgate_tests::tables::assert_diagnostics;
use serde_json::json;

#[tokio::test]
async fn rejects_invalid_settings() {
    // Each row has the settings, the pointer of the error, and a part of its message.
    let html = ["text/html"];
    assert_diagnostics("response-transform", json!([
        [{"charset": "utf-8"}, "/charset", "needs `content_types`"],
        [{"charset": "utf 8", "content_types": html}, "/charset", "name of a charset"],
        [{"content_types": ["html"]}, "/content_types/0", "media type"],
        [{"expires": "40000d"}, "/expires", "36500d"],
        [{"replace_text": [{"from": "", "to": "a"}], "content_types": html}, "/replace_text/0/from", "1 to 1024"],
        [{"replace_urls": [{"from": "~(", "to": "/"}]}, "/replace_urls/0/from", "regular expression"],
        [{"replace_urls": [{"from": "~a", "to": "/$1"}]}, "/replace_urls/0/to", "no group 1"],
    ])).await;
}

/// A site that replaces `a` in HTML and JSON bodies with this text.
fn site_replacing_a_with(to: &str) -> Site {
    let config = json!({
        "content_types": ["text/html", "application/json"],
        "placeholders": true,
        "replace_text": [{"from": "a", "to": to}],
    });
    Site::with(json!([{"name": "response-transform", "config": config}]))
}

#[tokio::test]
async fn escapes_replacement_for_body_type() {
    // The bodies are `1a` and `2a`, and the replacement for `a` is `&\`. HTML escapes the `&`, and
    // JSON escapes the backslash.
    let rows = json!([
        ["GET /?q=%26%5C\nSize: 2\nSay-Content-Type: text/html", 200, {"body": "1&amp;\\"}],
        ["GET /?q=%26%5C\nSize: 2\nSay-Content-Type: application/json", 200, {"body": "2&\\\\"}],
    ]);
    site_replacing_a_with("{request.query.q}")
        .assert_responses(rows)
        .await;
}

#[tokio::test]
async fn replace_text_rejects_compressed_response() {
    let html = "Say-Content-Type: text/html\nSay-Content-Encoding: gzip";
    let css = "Say-Content-Type: text/css\nSay-Content-Encoding: gzip";
    site_replacing_a_with("b")
        .assert_responses(json!([
            [format!("GET /\n{html}"), 502, {"code": "upstream_protocol"}],
            [format!("GET /\nStatus: 204\n{html}"), 204],
            [format!("GET /\n{css}"), 200, {"content-encoding": "gzip"}],
        ]))
        .await;
}

#[tokio::test]
async fn replace_text_ignores_encoding_that_is_not_compression() {
    let html = "GET /\nSize: 2\nSay-Content-Type: text/html\nSay-Content-Encoding";
    site_replacing_a_with("b")
        .assert_responses(json!([
            [format!("{html}: none"), 200, {"body": "1b"}],
            [format!("{html}: UTF-8"), 200, {"body": "2b"}],
            [format!("{html}: gzip, none"), 502],
        ]))
        .await;
}

#[tokio::test]
async fn content_types_matches_a_repeated_header() {
    let config = json!({"content_types": ["text/html"], "set": {"headers": {"x-set": "1"}}});
    let site = Site::with(json!([{"name": "response-transform", "config": config}]));
    site.assert_responses(json!([
        ["GET /\nSay-Content-Type: text/html, text/html", 200, {"x-set": "1"}],
        ["GET /\nSay-Content-Type: text/css\nSay-Content-Type: text/html", 200, {"x-set": "1"}],
        ["GET /\nSay-Content-Type: text/css", 200, {"x-set": null}],
    ]))
    .await;
}
