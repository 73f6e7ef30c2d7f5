//! Tests of `dgate/metrics` and `ctx.log`.

use super::{bundle, gateway, metric};
use dgate_tests::client::get;
use dgate_tests::process::Process;
use serde_json::{Value, json};

const COUNT: &str = "import { count } from 'dgate/metrics';";

#[tokio::test]
async fn a_module_keeps_its_series_after_a_change_and_has_at_most_a_thousand() {
    let source = |first: u32| {
        format!(
            "{COUNT} export const requestHandler = () => {{
                for (let n = {first}; n < {first} + 600; n++) count('limited', 1, {{ n, none: undefined }});
                count('limited', 5, {{ none: '', n: '0' }});
                return 'ok';
            }};"
        )
    };
    let limits = json!({"limits": {"cpu": "10s"}});
    let gateway = gateway(&[("counting", &source(0), limits.clone())], None);
    assert_eq!(get(gateway.addr(), "/counting/").await.text(), "ok");
    let changed = bundle(&[("counting", &source(600), limits)], None);
    gateway.apply(changed).await;
    assert_eq!(get(gateway.addr(), "/counting/").await.text(), "ok");
    let name = "dgate_function_limited_total";
    let first = [r#"namespace="default",module="counting",n="0"}"#];
    assert_eq!(metric(&gateway, name, &first).await, 11.0);
    assert_eq!(metric(&gateway, name, &[]).await, 1010.0);
}

#[tokio::test]
async fn invalid_names_and_amounts_are_type_errors() {
    let source = format!(
        "{COUNT} export const requestHandler = (ctx) => [
            () => count('a-b'), () => count(''), () => count('a', -1), () => count('a', 0.5), () => count('a', {{ b: 1 }}),
            () => count('a', 1, {{ module: 'other' }}), () => count('a', 1, {{ __name__: 'up' }}),
            () => {{ ctx.log.status = 200; }}, () => {{ ctx.log['a b'] = 1; }}, () => {{ ctx.log.big = 1n; }},
        ].map((wrong) => {{ try {{ wrong(); }} catch (error) {{ return error.name; }} }});"
    );
    let gateway = gateway(&[("m", &source, json!({}))], None);
    let errors = get(gateway.addr(), "/m/").await.json();
    assert_eq!(errors, json!(vec!["TypeError"; 10]));
}

#[tokio::test]
async fn a_stream_adds_fields_to_the_access_log_without_secrets() {
    let source = "import { sleep } from 'dgate'; import { eventStream } from 'dgate/events';
        export const requestModifier = (ctx) => { ctx.log.pieces = 1; ctx.log.gone = true; };
        export const requestHandler = (ctx) => eventStream((async function* () {
            yield { data: 'first' };
            await sleep(1);
            ctx.log.pieces += 1;
            delete ctx.log.gone;
            ctx.log.keys = [`Bearer ${ctx.env.KEY}`];
        })());";
    let env = json!({"env": {"KEY": {"secret": "key"}}});
    let mut resources = bundle(&[("m", source, env)], None);
    resources["secrets"] = json!([{"name": "key", "data": "very-secret"}]);
    let process = Process::start(json!({"resources": resources, "log": {"format": "json"}}));
    get(process.addr(), "/m/").await;
    let record: Value = serde_json::from_str(&process.wait_for_line("pieces")).unwrap();
    let fields = json!([record["pieces"], record["gone"], record["keys"]]);
    assert_eq!(fields, json!([2, null, r#"["Bearer <hidden>"]"#]));
}

#[tokio::test]
async fn a_module_can_still_use_the_name_log_for_its_own_value() {
    let source =
        "export const requestHandler = (ctx) => { ctx.log = () => 'own'; return ctx.log(); };";
    let gateway = gateway(&[("m", source, json!({}))], None);
    assert_eq!(get(gateway.addr(), "/m/").await.text(), "own");
}
