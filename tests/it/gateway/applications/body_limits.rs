//! Tests of which limit applies to a request body: `max_body`, or `max_buffered_body` if a plugin
//! or module reads it.

use super::{header_driven_upstream, upload};
use dgate_tests::fixtures::proxy_with;
use dgate_tests::gateway::TestGateway;
use dgate_tests::upstream::TestUpstream;
use serde_json::{Value, json};

const MIB: usize = 1024 * 1024;

/// A proxy with these route fields. The module `reads` buffers the request body, and `passes` does
/// not touch it.
fn proxy_with_modules(upstream: &TestUpstream, route: Value) -> Value {
    let module = |name: &str, code: &str| {
        let source = format!("export async function requestModifier(ctx) {{ {code} }}");
        json!({"name": name, "source": source, "limits": {"cpu": "10s", "memory": "128MiB"}})
    };
    let mut bundle = proxy_with(upstream.url(), json!({}), route);
    bundle["modules"] = json!([
        module("reads", "await ctx.request.arrayBuffer();"),
        module("passes", "")
    ]);
    bundle
}

#[tokio::test]
async fn rejects_body_above_the_limit_that_applies() {
    let upstream = header_driven_upstream();
    let reads = json!({"modules": ["reads"]});
    let reads_11_mib = json!({"modules": ["reads"], "max_body": "11MiB"});
    let buffers_11_mib = json!({"modules": ["reads"], "max_buffered_body": "11MiB"});
    let buffers_100 = json!({"modules": ["reads"], "max_buffered_body": 100});
    let transforms =
        json!({"plugins": [{"name": "request-transform", "config": {"remove": {"json": ["/a"]}}}]});
    let small_body = json!({"max_body": 100});
    let small_buffer = json!({"max_buffered_body": 100});
    let defaults = json!({});
    let above_default_buffer = 10 * MIB + 1;
    let buffer_setting = Some("`proxy.limits.max_buffered_body`");

    // Columns: `proxy.limits`, route fields, body length, and the setting that the 413 names.
    // `None` means that the body is accepted.
    for (limits, route, length, rejecting_setting) in [
        // By default, the buffer limit is 10 MiB, and `max_body` does not raise it.
        (&defaults, &defaults, above_default_buffer, None),
        (&defaults, &reads, above_default_buffer, buffer_setting),
        (
            &defaults,
            &reads_11_mib,
            above_default_buffer,
            buffer_setting,
        ),
        (
            &json!({"max_body": "11MiB"}),
            &reads,
            above_default_buffer,
            buffer_setting,
        ),
        (&defaults, &buffers_11_mib, above_default_buffer, None),
        (&defaults, &buffers_100, 101, buffer_setting),
        // An explicit `max_buffered_body` is the maximum of all routes, but only if the body is read.
        (&small_buffer, &buffers_11_mib, 101, buffer_setting),
        (&small_buffer, &reads, 100, None),
        (&small_buffer, &reads_11_mib, 101, buffer_setting),
        (&small_buffer, &transforms, 101, buffer_setting),
        (&small_buffer, &json!({"modules": ["passes"]}), 101, None),
        // The route's `max_body` replaces the global one.
        (&small_body, &reads, 101, Some("`proxy.limits.max_body`")),
        (&small_body, &json!({"max_body": "none"}), 101, None),
        (&defaults, &small_body, 101, Some("`max_body` of the route")),
    ] {
        let bundle = proxy_with_modules(&upstream, route.clone());
        let gateway = TestGateway::configured(bundle, json!({"proxy": {"limits": limits}}));
        for chunked in [false, true] {
            let response = upload(gateway.addr(), length, chunked).await;
            let case = format!("{limits} {route}, chunked {chunked}: {}", response.text());
            if let Some(setting) = rejecting_setting {
                assert_eq!(response.status, 413, "{case}");
                assert!(response.text().contains(setting), "{case}");
            } else {
                assert_eq!(response.status, 200, "{case}");
            }
        }
    }
}

#[test]
fn route_with_max_body_none_round_trips_through_json() {
    let written = json!({"namespace": "n", "name": "r", "paths": ["/"], "max_body": "none"});
    let route: dgate_model::resource::Route = serde_json::from_value(written.clone()).unwrap();
    assert_eq!(serde_json::to_value(route).unwrap(), written);
}
