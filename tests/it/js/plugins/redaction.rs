//! Tests that a module's log output redacts the credentials of every authentication plugin.

use super::{assert_contains, module_plugin_bundle};
use dgate_tests::client::send_head;
use dgate_tests::fixtures::plugin;
use dgate_tests::process::Process;
use dgate_tests::upstream::TestUpstream;
use serde_json::{Value, json};

const KEY: &str = "key-of-ann-0123456789";

/// Writes the request to the console, to a log field and to an exception.
const LOGGER: &str = "export function requestModifier(ctx) {
  const text = JSON.stringify([ctx.request.url, ...ctx.request.headers]);
  console.log(ctx.request.headers);
  console.log(text);
  ctx.log.request = ctx.request.headers.get('x-badge') ?? ctx.url.search;
  throw new Error(text);
}";

/// Sends one request, and returns the whole log.
async fn log_of_request(plugins: Value, target: &str, headers: &str) -> String {
    let upstream = TestUpstream::echo();
    let resources = module_plugin_bundle(&upstream, LOGGER, plugins);
    let process = Process::start(json!({"resources": resources}));
    let headers = format!("Host: h\r\n{headers}");
    let reply = send_head(process.addr(), "GET", target, &headers).await;
    assert_eq!(reply.status, 500, "{}", reply.text());
    process.wait_for_line("latency_ms");
    process.output()
}

fn key_auth() -> Value {
    let config =
        json!({"key_names": ["x-badge"], "in": ["header", "query"], "hide_credentials": false});
    plugin("key-auth", config)
}

#[tokio::test]
async fn redacts_key_before_and_after_its_plugin() {
    for plugins in [
        json!([key_auth(), "module/m"]),
        json!(["module/m", key_auth()]),
    ] {
        let log = log_of_request(plugins, "/", &format!("x-badge: {KEY}\r\n")).await;
        assert_contains(&log, "'x-badge' => <hidden>");
        assert!(!log.contains(KEY), "{log}");
    }
}

#[tokio::test]
async fn redacts_key_in_query() {
    let plugins = json!([key_auth(), "module/m"]);
    let log = log_of_request(plugins, &format!("/?x-badge={KEY}&page=second"), "").await;
    assert_contains(&log, "?x-badge=<hidden>&page=second");
    assert!(!log.contains(KEY), "{log}");
}

#[tokio::test]
async fn redacts_only_long_values_that_forward_auth_receives() {
    let service = TestUpstream::echo();
    let config =
        json!({"address": service.url(), "request_headers": ["cookie", "x-badge", "x-tenant"]});
    let plugins = json!([plugin("forward-auth", config), "module/m"]);
    let headers = format!(
        "x-badge: {KEY}\r\nx-tenant: acme-corp\r\ncookie: theme=midnight; id=session-0123456789\r\n"
    );
    let log = log_of_request(plugins, "/", &headers).await;
    assert_contains(&log, "acme-corp");
    assert_contains(&log, "theme=midnight; id=<hidden>");
    assert!(!log.contains(KEY), "{log}");
}

#[tokio::test]
async fn hides_conventional_credential_headers_in_console() {
    let log = log_of_request(json!(["module/m"]), "/", "x-auth-token: abc\r\n").await;
    assert_contains(&log, "'x-auth-token' => <hidden>");
}
