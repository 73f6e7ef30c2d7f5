//! Tests of the cache's `force_ttl`, its key when query parameters are removed, precompressed
//! files, its access log field and its configuration warnings.
//!
//! Requests control the upstream: the request header `Say-X` sets the response header `X`, and
//! `Status` sets the status. A body starts with the number of the upstream request.

use super::{Site, header_driven_upstream};
use dgate_tests::client::get;
use dgate_tests::fixtures::proxy_with_plugins;
use dgate_tests::gateway::TestGateway;
use dgate_tests::process::Process;
use dgate_tests::tables::{assert_diagnostics, assert_responses, send};
use serde_json::json;

#[tokio::test]
async fn force_ttl_overrides_lifetime_but_not_privacy() {
    let config = json!({"ttl": "1h", "ttl_by_status": {"404": "0s"}, "force_ttl": true});
    let site = Site::with(json!([{"name": "cache", "config": config}]));

    // Each case has the upstream's `Cache-Control` followed by further request headers, and whether
    // the second request is a hit.
    let cases = [
        ("max-age=0, must-revalidate", true),
        ("no-cache\nSay-Pragma: no-cache", true),
        ("public\nSay-Expires: 0", true),
        ("s-maxage=60\nSay-Age: 9000", true),
        ("max-age=60\nStatus: 302", true),
        ("public, max-age=60\nAuthorization: a", true),
        // The configured lifetime is 0, does not cover the status, or is less than `min-fresh`.
        ("max-age=60\nStatus: 404", false),
        ("max-age=0\nStatus: 500", false),
        ("max-age=9000\nCache-Control: min-fresh=4000", false),
        // These responses may be personal.
        ("private", false),
        ("no-store", false),
        ("no-cache=\"x-token\"", false),
        ("private\nSay-CDN-Cache-Control: max-age=0", false),
        ("public\nSay-Set-Cookie: id=1", false),
        ("no-cache\nCookie: id=1", false),
        ("max-age=60\nAuthorization: a", false),
        ("public, no-cache\nAuthorization: a", false),
    ];
    for (index, (headers, is_hit)) in cases.into_iter().enumerate() {
        let request = format!("GET /{index}\nSay-Cache-Control: {headers}");
        let first = send(&site.gateway, &request).await;
        let second = send(&site.gateway, &request).await;
        assert_eq!(first.body == second.body, is_hit, "{headers}");
        // The client still gets the upstream's `Cache-Control`.
        assert_eq!(second.header("cache-control"), headers.lines().next());
    }
}

#[tokio::test]
async fn omits_parameter_from_key_only_if_upstream_cannot_see_it() {
    let remove = json!({"query": ["utm"]});
    let with_header_from = |value: &str| json!({"remove": remove, "placeholders": true, "add": {"headers": {"x-a": value}}});

    // Each case has the settings of `request-transform`, and the route's `upstream_path`.
    // `is_shared` says whether requests that differ only in `utm` get the same stored response.
    for (config, upstream_path, is_shared) in [
        (json!({"remove": remove}), None, true),
        (json!({"keep": {"query": ["id"]}}), None, true),
        (json!({"set": {"query": {"utm": "ours"}}}), None, true),
        (
            json!({"rename": {"query": {"utm": "u"}}, "set": {"query": {"utm": "ours"}}}),
            None,
            false,
        ),
        (with_header_from("{request.host}"), None, true),
        (with_header_from("{request.query.utm}"), None, false),
        (with_header_from("{request.raw_query.utm}"), None, false),
        (with_header_from("{request.uri}"), None, false),
        (json!({"rename": {"query": {"utm": "u"}}}), None, false),
        (
            json!({"remove": remove}),
            Some("/{request.query.utm}"),
            false,
        ),
    ] {
        let upstream = header_driven_upstream();
        let mut bundle = proxy_with_plugins(
            upstream.url(),
            json!([{"name": "request-transform", "config": config}]),
        );
        let cache = json!({"name": "cache", "config": {"ttl": "1h"}});
        bundle["namespaces"] = json!([{"name": "default", "plugins": [cache]}]);
        if let Some(path) = upstream_path {
            bundle["routes"][0]["upstream_path"] = path.into();
        }
        let miss = json!({"cache-status": "dgate; fwd=miss; stored"});
        let expected = if is_shared {
            &json!({"body": "1"})
        } else {
            &miss
        };
        let rows = json!([
            ["GET /?utm=a&id=1", 200],
            // `%75tm` is `utm` with an escape.
            ["GET /?id=1&%75tm=b", 200, expected],
            ["GET /?id=1", 200, expected],
            // Other parameters always remain in the key.
            ["GET /?utm=a&id=2", 200, miss],
            // A write with `utm` invalidates the stored response.
            ["DELETE /?utm=a&id=1", 200],
            ["GET /?utm=a&id=1", 200, miss],
        ]);
        assert_responses(&TestGateway::start(bundle), rows).await;
    }
}

#[tokio::test]
async fn stores_precompressed_variant_of_large_file() {
    let root = tempfile::tempdir().unwrap();
    // Only the compressed files fit into `max_body`.
    let plain = "a".repeat(5000);
    for (name, text) in [("a.js", &*plain), ("a.js.gz", "gz"), ("a.js.br", "br")] {
        std::fs::write(root.path().join(name), text).unwrap();
    }
    let site = Site::with(json!([
        "compress",
        {"name": "cache", "config": {"ttl": "1h", "force_ttl": true, "max_body": "2KiB"}},
        {"name": "files", "config": {"root": root.path()}},
    ]));
    let gzip = "GET /a.js\nAccept-Encoding: gzip";
    let rows = json!([
        // The cache first asks for the plain file. That is too large, so later requests keep their
        // `Accept-Encoding`.
        [gzip, 200, {"content-encoding": "gzip"}],
        [gzip, 200, {"body": "gz"}],
        ["GET /a.js\nAccept-Encoding: br", 200, {"body": "br", "content-encoding": "br"}],
        ["GET /a.js", 200, {"body": plain, "content-encoding": null}],
        [gzip, 200, {"body": "gz", "cache-status": "dgate; hit", "vary": "accept-encoding"}],
    ]);
    site.assert_responses(rows).await;
}

#[tokio::test]
async fn logs_cache_result_in_each_format() {
    let upstream = header_driven_upstream();
    let resources = proxy_with_plugins(
        upstream.url(),
        json!([{"name": "cache", "config": {"ttl": "1h"}}]),
    );
    for (format, field) in [
        ("text", r#"cache="RESULT""#),
        ("json", r#""cache":"RESULT""#),
        ("ecs", r#""cache":"RESULT""#),
        ("combined", r#"" cache=RESULT"#),
    ] {
        let process = Process::start(json!({"log": {"format": format}, "resources": resources}));
        for result in ["miss", "hit"] {
            get(process.addr(), "/").await;
            process.wait_for_line(&field.replace("RESULT", result));
        }
    }
}

#[tokio::test]
async fn warns_about_ineffective_settings() {
    let rows = json!([
        [{"force_ttl": true}, null, "without a lifetime"],
        [{"max_body": "32MiB"}, null, "four times"],
        [{"statuses": [200, 206]}, null, "remove `206`"],
        [{"ttl_by_status": {"304": "1m"}}, null, "remove `304`"],
        [{"ttl": "1m", "statuses": [404], "ttl_by_status": {"404": "1s"}}, null, "`ttl` has no effect"],
        [{"bypass": {"cookies": ["*_session"]}}, "/bypass/cookies/0", "optionally ending in"],
        [{"vary_headers": ["x-*"]}, "/vary_headers/0", "not a wildcard"],
        [{"ignore_headers": ["x-*"]}, null, "not a wildcard"],
        [{"ignore_headers": ["Authorization"]}, "/ignore_headers/0", "identifies users"],
        [{"ignore_headers": ["Cookie"]}, null, "identifies users"],
        [{"ignore_headers": ["Set-Cookie"]}, null, "only applies to requests"],
    ]);
    assert_diagnostics("cache", rows).await;
}
