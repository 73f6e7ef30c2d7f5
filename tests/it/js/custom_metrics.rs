//! Tests of the metrics that modules record with `dgate/metrics`, and of their fields in `ctx.log`.

use super::{gateway, metric, modules_bundle};
use dgate_tests::client::get;
use dgate_tests::gateway::TestGateway;
use dgate_tests::process::Process;
use serde_json::{Value, json};

const IMPORT: &str = "import { adjustGauge, count, observe, setGauge } from 'dgate/metrics';";

#[tokio::test]
async fn limits_series_across_module_changes() {
    // A version creates 600 series from `n = first`, and only the second version sets a gauge.
    // The label `none` is undefined or empty, so it must not create a separate series.
    let source = |first: u32| {
        format!(
            "{IMPORT} export const requestHandler = () => {{
                for (let n = {first}; n < {first} + 600; n++) count('limited', 1, {{ n, none: undefined }});
                if ({first} > 0) setGauge('beyond_limit', 1);
                count('limited', 5, {{ none: '', n: '0' }});
                return 'ok';
            }};"
        )
    };
    let limits = json!({"limits": {"cpu": "10s"}});
    let gateway = gateway(&[("counting", &source(0), limits.clone())], None);
    assert_eq!(get(gateway.addr(), "/counting/").await.text(), "ok");
    let changed = modules_bundle(&[("counting", &source(600), limits)], None);
    gateway.apply(changed).await;
    assert_eq!(get(gateway.addr(), "/counting/").await.text(), "ok");

    // Only 1000 of the 1200 series are kept. Each version adds another 5 to the first series, so
    // that series is 1 + 10, and the total is 1000 + 10.
    let name = "dgate_function_limited_total";
    let first_series = [r#"namespace="default",module="counting",n="0"}"#];
    assert_eq!(metric(&gateway, name, &first_series).await, 11.0);
    assert_eq!(metric(&gateway, name, &[]).await, 1010.0);
    let dropped_gauge = "dgate_function_current_beyond_limit";
    assert_eq!(metric(&gateway, dropped_gauge, &[]).await, 0.0);
}

/// A bundle whose module lowers the gauge `cart` by 1.5, and observes 10, 11 and 500 with these
/// buckets.
fn cart_bundle(buckets: &str) -> Value {
    let source = format!(
        "{IMPORT} export const requestHandler = () => {{
            adjustGauge('cart', -1.5);
            for (const value of [10, 11, 500]) observe('cart', value, {{}}, {buckets});
            return 'ok';
        }};"
    );
    modules_bundle(&[("carts", &source, json!({}))], None)
}

/// Calls the module once, and returns its samples with `…` in place of the common labels.
async fn samples_after_request(gateway: &TestGateway) -> Vec<String> {
    assert_eq!(get(gateway.addr(), "/carts/").await.text(), "ok");
    let text = get(gateway.admin_addr(), "/metrics").await.text();
    let labels = r#"namespace="default",module="carts""#;
    text.lines()
        .filter_map(|line| line.strip_prefix("dgate_function_"))
        .filter(|line| line.contains(labels))
        .map(|line| line.replace(labels, "…").replace('"', ""))
        .collect()
}

#[tokio::test]
async fn carries_metrics_across_module_changes() {
    let gateway =
        TestGateway::configured(cart_bundle("[10, 100]"), json!({"proxy": {"workers": 1}}));

    // The first version exports its gauge and its histogram.
    let expected = [
        "current_cart{…} -1.5",
        "observed_cart_bucket{…,le=10} 1",
        "observed_cart_bucket{…,le=100} 2",
        "observed_cart_bucket{…,le=+Inf} 3",
        "observed_cart_sum{…} 521",
        "observed_cart_count{…} 3",
    ];
    assert_eq!(samples_after_request(&gateway).await, expected);

    // A new version continues the gauge, and restarts the histogram with its own buckets.
    // Its first call, with the value 10, fixes the buckets at `[11]`.
    gateway.apply(cart_bundle("[value + 1]")).await;
    let expected = [
        "current_cart{…} -3",
        "observed_cart_bucket{…,le=11} 2",
        "observed_cart_bucket{…,le=+Inf} 3",
        "observed_cart_sum{…} 521",
        "observed_cart_count{…} 3",
    ];
    assert_eq!(samples_after_request(&gateway).await, expected);

    // The candidate of a rollout keeps the buckets of the live version.
    let candidate = cart_bundle("[200]");
    let rollout = json!({"namespace": "default", "changes": {"modules": candidate["modules"]}, "steps": ["99%"], "interval": "10m"});
    let started = gateway
        .admin("POST", "/api/v1/rollout", Some(rollout))
        .await;
    assert!(started.status < 300, "{}", started.text());
    let first_bucket = &samples_after_request(&gateway).await[1];
    assert_eq!(first_bucket, "observed_cart_bucket{…,le=11} 4");
}

/// The module makes 24 invalid calls, and responds with the source and the error name of each.
#[tokio::test]
async fn throws_type_error_for_invalid_arguments() {
    let source = format!(
        "{IMPORT} export const requestHandler = (ctx) => [
            () => count('a-b'), () => count(''), () => count('a', -1), () => count('a', 0.5), () => count('a', {{ b: 1 }}),
            () => count('a', 1, {{ module: 'other' }}), () => count('a', 1, {{ __name__: 'up' }}),
            () => setGauge('a', NaN), () => setGauge('a_total', 1), () => adjustGauge('a', '1'),
            () => observe('a', NaN), () => observe('a', -1), () => observe('a', 1, {{ le: 1 }}),
            () => observe('a', 1, [1]), () => observe('a', 1, {{ buckets: [1] }}),
            ...[[], [1, 1], [2, 1], [-1], [Infinity], [...Array(21).keys()]].map((buckets) => () => observe('a', 1, {{}}, buckets)),
            () => {{ ctx.log.status = 200; }}, () => {{ ctx.log['a b'] = 1; }}, () => {{ ctx.log.big = 1n; }},
        ].map((call) => {{ try {{ call(); }} catch (error) {{ return [`${{call}}`, error.name]; }} return [`${{call}}`, 'no error']; }});"
    );
    let gateway = gateway(&[("m", &source, json!({"limits": {"cpu": "10s"}}))], None);
    let results: Vec<(String, String)> =
        serde_json::from_value(get(gateway.addr(), "/m/").await.json()).unwrap();
    assert_eq!(results.len(), 24);
    for (call, error) in results {
        assert_eq!(error, "TypeError", "{call}");
    }
}

#[tokio::test]
async fn inspecting_log_fields_shows_no_internals() {
    let source = "import { inspect } from 'node:util';
        export const requestHandler = (ctx) => inspect(ctx.log);";
    let gateway = gateway(&[("m", source, json!({}))], None);
    assert_eq!(get(gateway.addr(), "/m/").await.text(), "{}");
}

/// The stream changes, deletes and adds fields of `ctx.log` after the handler has returned.
#[tokio::test]
async fn logs_fields_from_stream_without_secrets() {
    let source = "import { sleep } from 'dgate'; import { eventStream } from 'dgate/events';
        export const requestModifier = (ctx) => { ctx.log.chunks = 1; ctx.log.deleted = true; };
        export const requestHandler = (ctx) => eventStream((async function* () {
            yield { data: 'first' };
            await sleep(1);
            ctx.log.chunks += 1;
            delete ctx.log.deleted;
            ctx.log.keys = [`Bearer ${ctx.env.KEY}`];
        })());";
    let env = json!({"env": {"KEY": {"secret": "key"}}});
    let mut resources = modules_bundle(&[("m", source, env)], None);
    resources["secrets"] = json!([{"name": "key", "data": "very-secret"}]);
    let process = Process::start(json!({"resources": resources, "log": {"format": "json"}}));
    get(process.addr(), "/m/").await;
    let record: Value = serde_json::from_str(&process.wait_for_line("chunks")).unwrap();
    assert_eq!(record["chunks"], 2);
    assert_eq!(record["deleted"], Value::Null);
    assert_eq!(record["keys"], r#"["Bearer <hidden>"]"#);
}

#[tokio::test]
async fn lets_module_override_ctx_log() {
    let source =
        "export const requestHandler = (ctx) => { ctx.log = () => 'own'; return ctx.log(); };";
    let gateway = gateway(&[("m", source, json!({}))], None);
    assert_eq!(get(gateway.addr(), "/m/").await.text(), "own");
}
