//! Lasting failures in modules, including the shipped plugins.

use super::*;
use dgate_tests::fixtures::proxy_with_plugins;
use dgate_tests::gateway::call;

/// A module that may call the test's servers, and `check()`, which throws while `dependency` fails.
fn module_calling(dependency: &Dependency, exports: &str) -> Value {
    let url = dependency.url();
    let source = format!(
        "async function check() {{ if (!(await fetch('{url}')).ok) throw new Error('down') }} {exports}"
    );
    json!({"name": "m", "source": source, "permissions": {"net": [dependency.upstream.addr()]}})
}

fn start_with_module(module: Value) -> Process {
    let routes = route_with(json!(["module/m", "mock"]));
    Process::start(json!({"resources": {"modules": [module], "routes": routes}}))
}

#[tokio::test]
async fn reports_module_failures_that_no_client_sees() {
    for (exports, code) in [
        // The hook that works does not clear the other hook's condition.
        (
            "export const requestModifier = check; export function responseModifier() {}",
            "module_failing_open",
        ),
        (
            "export const requestComplete = check",
            "module_background_failing",
        ),
        (
            "export function requestModifier(ctx) { ctx.waitUntil(check()) }",
            "module_background_failing",
        ),
    ] {
        let dependency = Dependency::start();
        let mut module = module_calling(&dependency, exports);
        module["on_error"] = "continue".into();
        let gateway = start_with_module(module);
        let request = async || assert_status(&gateway, "/", 200).await;
        assert_reports_outage(&gateway, (&dependency, 500), (code, "default/m"), request).await;
    }
}

#[tokio::test]
async fn reports_failing_job_until_it_succeeds_or_loses_its_schedule() {
    let dependency = Dependency::start();
    let mut module = module_calling(&dependency, "export default { scheduled: check }");
    module["schedule"] = json!(["0 0 29 2 *"]);
    let gateway = Process::start(json!({"resources": {"modules": [module]}}));
    let run = async || drop(gateway.call_api("POST", "module/default/m/run", None).await);
    let (code, expected) = ("job_failing", "default/m: the last 3 runs");
    assert_reports_outage(&gateway, (&dependency, 500), (code, expected), run).await;

    dependency.respond_with(500);
    let schedule = |schedule: Value| {
        admin(
            &gateway,
            "PATCH",
            "module/default/m",
            Some(json!({"schedule": schedule})),
        )
    };
    schedule(json!(["* * * * * *"])).await;
    repeat_until_raised(&gateway, code, "default/m", async || {}).await;
    schedule(Value::Null).await;
    assert_healthy(&gateway).await;
}

#[tokio::test]
async fn reports_dropped_measurements_until_module_is_removed() {
    let source = "import { count } from 'dgate/metrics';
        export function requestModifier(ctx) { for (let n = 0; n < 200; n++) count('visits', 1, { id: ctx.id + n }) }";
    let gateway = start_with_module(json!({"name": "m", "source": source}));
    let request = async || assert_status(&gateway, "/", 200).await;
    repeat_until_raised(&gateway, "module_metrics_dropped", "default/m", request).await;
    admin(&gateway, "DELETE", "route/default/all", None).await;
    admin(&gateway, "DELETE", "module/default/m", None).await;
    assert_healthy(&gateway).await;
}

#[tokio::test]
async fn module_tracks_each_key_separately_and_a_bounded_number() {
    let source = "import { recordFailure, recordSuccess } from 'dgate/conditions';
        export function requestModifier({ query }) {
            const fail = (key, count) => recordFailure('feed', { summary: 'a feed fails', detail: `<${key}>`, key, count });
            if (query.has('fail')) fail(query.get('fail'), 5);
            if (query.has('pass')) recordSuccess('feed', query.get('pass'));
            if (query.has('many')) for (let n = 0; n < 200; n++) fail(n, 1);
        }";
    let gateway = start_with_module(json!({"name": "m", "source": source}));
    for path in ["/?fail=a", "/?many", "/?fail=b", "/?fail=c", "/?pass=b"] {
        assert_status(&gateway, path, 200).await;
    }
    let found = detail(&gateway, "function_feed").await.unwrap();
    assert_eq!(found, "module default/m: <a>\nmodule default/m: <c>");
    assert_removing_route_clears_problem(&gateway).await;
}

/// A gateway whose `models` plugin tries `preferred`, and then the other services.
fn start_with_providers(preferred: &Dependency, spare: Option<&Dependency>) -> Process {
    let mut services = vec![json!({"name": "preferred", "urls": [preferred.url()]})];
    services.extend(spare.map(|spare| json!({"name": "spare", "urls": [spare.url()]})));
    let providers: Vec<_> = services
        .iter()
        .map(|service| json!({"service": service["name"]}))
        .collect();
    let config = json!({"models": {"smart": {"providers": providers}}});
    let routes = route_with(json!([{"name": "dgate/models", "config": config}]));
    Process::start(json!({"resources": {"services": services, "routes": routes}}))
}

async fn call_model(gateway: &Process) -> u16 {
    let body = Some(json!({"model": "smart"}));
    let headers = [("content-type", "application/json")];
    let response = call(
        gateway.addr(),
        "POST",
        "/v1/chat/completions",
        &headers,
        body,
    )
    .await;
    response.status
}

const PROVIDER_FAILING: &str = "function_model_provider_failing";
/// Makes `models` try a failed provider again immediately.
const NO_COOLDOWN: &[(&str, &str)] = &[("retry-after", "0")];

#[tokio::test]
async fn reports_model_provider_whose_calls_keep_failing_over() {
    let (preferred, spare) = (Dependency::responding(NO_COOLDOWN, ""), Dependency::start());
    let gateway = start_with_providers(&preferred, Some(&spare));
    let request = async || assert_eq!(call_model(&gateway).await, 200);
    for status in [403, 429, 500] {
        let expected =
            format!("service `preferred` responds to requests for `smart` with status {status}");
        assert_reports_outage(
            &gateway,
            (&preferred, status),
            (PROVIDER_FAILING, &expected),
            request,
        )
        .await;
    }

    // A rejected key needs no repetition.
    preferred.respond_with(401);
    request().await;
    let found = detail(&gateway, PROVIDER_FAILING).await.unwrap();
    assert!(found.contains("check its API key"), "{found}");
    assert_removing_route_clears_problem(&gateway).await;
}

#[tokio::test]
async fn reports_only_model_provider_that_rejects_every_call() {
    let provider = Dependency::start();
    let gateway = start_with_providers(&provider, None);
    let request = async || assert!([200, 401].contains(&call_model(&gateway).await));
    assert_reports_outage(
        &gateway,
        (&provider, 401),
        (PROVIDER_FAILING, "status 401"),
        request,
    )
    .await;
}

/// A gateway whose route has a shipped plugin, which may call `dependency`.
fn start_with_shipped(
    name: &str,
    config: Value,
    dependency: &Dependency,
    upstream: &Dependency,
) -> Process {
    let plugins = json!([{"name": format!("module/{name}"), "config": config}]);
    let mut resources = proxy_with_plugins(upstream.url(), plugins);
    let permissions = json!({"net": [dependency.upstream.addr()]});
    resources["modules"] =
        json!([{"name": name, "package": format!("dgate/{name}"), "permissions": permissions}]);
    Process::start(json!({"resources": resources}))
}

#[tokio::test]
async fn reports_access_records_that_collector_rejects() {
    let (collector, upstream) = (Dependency::start(), Dependency::start());
    let config = json!({"url": collector.url() + "/hunter2", "batch_size": 1, "retries": 0});
    let gateway = start_with_shipped("http-log", config, &collector, &upstream);
    let expected = format!("{}: the collector responded with 403", collector.url());
    let request = async || assert_status(&gateway, "/", 200).await;
    let condition = ("function_http_log_failing", &*expected);
    assert_reports_outage(&gateway, (&collector, 403), condition, request).await;
}

#[tokio::test]
async fn reports_upstream_token_that_cannot_be_renewed() {
    let provider = Dependency::responding(&[], r#"{"access_token": "token"}"#);
    let upstream = Dependency::start();
    let config = json!({"url": provider.url(), "client_id": "gateway", "client_secret": "secret"});
    let gateway = start_with_shipped("oauth2-client-credentials", config, &provider, &upstream);
    provider.respond_with(401);
    let code = "function_oauth2_token_failing";
    let request = async || drop(get(gateway.addr(), "/").await);
    request().await;
    assert_eq!(detail(&gateway, code).await, None);
    repeat_until_raised(
        &gateway,
        code,
        "client gateway: token request failed",
        request,
    )
    .await;

    provider.respond_with(200);
    poll_until(DEADLINE, "a token", async || {
        get(gateway.addr(), "/").await.status == 200
    })
    .await;
    assert_eq!(detail(&gateway, code).await, None);
}

#[tokio::test]
async fn reports_stuck_webhooks_until_they_are_delivered() {
    let receiver = Dependency::start();
    let env = json!({"PROVIDER": "github", "SECRET": "secret", "SERVICE": "receiver"});
    let gateway = Process::start(json!({"resources": {
        "services": [{"name": "receiver", "urls": [receiver.url()]}],
        "modules": [{"name": "webhook-relay", "package": "dgate/webhook-relay", "env": env}],
    }}));
    let put = async |attempts: u32| {
        // The event's arrival is in the future, so that its age plays no part.
        let event = json!({"id": "evt_1", "service": "receiver", "url": "http://a.test/", "headers": [], "base64": "",
            "receivedAt": 4e12});
        let message = json!({"data": event, "delivery": {"attempts": attempts}});
        let path = "document/default/webhook-relay-queue/a";
        admin(&gateway, "PUT", path, Some(message)).await;
    };

    receiver.respond_with(503);
    put(2).await;
    let code = "function_webhook_stuck";
    let detail = "status 503 from the service receiver";
    repeat_until_raised(&gateway, code, detail, async || {}).await;

    receiver.respond_with(200);
    put(3).await;
    repeat_until_healthy(&gateway, async || {}).await;
}
