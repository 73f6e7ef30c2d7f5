//! Tests that a rollout commits only what it has seen work: failures that the client does not see,
//! requests that do not use the change, and resources that nothing tries.

use super::*;
use dgate_tests::fixtures::plugin;
use dgate_tests::upstream::{ClosedPort, RawUpstream, TestUpstream};
use http::Response;

pub(super) fn upstream_with_status(status: u16) -> TestUpstream {
    TestUpstream::with(move |_| async move { Response::builder().status(status).body("").unwrap() })
}

pub(super) fn dead_url(port: &ClosedPort) -> String {
    format!("http://{}", port.addr())
}

/// The state of each changed resource, as `kind name: state`.
pub(super) fn evidence(rollout: &Value) -> Vec<String> {
    let versions = rollout["figures"].as_object().unwrap();
    assert_eq!(versions.len(), 2, "clients iterate over the versions");
    let rows = versions["candidate"]["resources"]
        .as_array()
        .unwrap()
        .iter();
    rows.map(|row| format!("{} {}: {}", row["kind"], row["name"], row["state"]).replace('"', ""))
        .collect()
}

/// The route `all` with the service `shop`, and the route `pay` with the service `payments`.
fn two_services(shop: &str, payments: &str) -> Value {
    json!({"services": [{"name": "shop", "urls": [shop]}, {"name": "payments", "urls": [payments]}],
        "routes": [{"name": "all", "paths": ["/**"], "service": "shop"},
            {"name": "pay", "paths": ["/pay"], "service": "payments"}]})
}

/// The route `all` with a module, which responds itself unless `source` has no handler.
fn module_bundle(source: &str, fields: Value) -> Value {
    let module = with_fields(json!({"name": "app", "source": source}), &fields);
    json!({"modules": [module], "routes": [{"name": "all", "paths": ["/**"], "plugins": ["module/app", "mock"]}]})
}

impl Site {
    /// Starts a rollout with an interval of one second, which assigns each request at random.
    async fn start_quick(&self, changes: Value, fields: Value) -> u64 {
        let defaults = json!({"changes": changes, "interval": "1s", "sticky": "none"});
        self.start(with_fields(defaults, &fields)).await
    }

    /// Repeats a request until the rollout stops running or `waiting_for` contains `detail`.
    async fn request_until_waiting(
        &self,
        id: u64,
        method: &str,
        headers: &[(&str, &str)],
        detail: &str,
    ) -> Value {
        poll_until(DEADLINE, detail, async || {
            for _ in 0..5 {
                call(self.process.addr(), method, "/", headers, None).await;
            }
            let rollout = self.rollout(id).await;
            let waiting_for = rollout["waiting_for"]["detail"].as_str();
            rollout["status"] != "running" || waiting_for.is_some_and(|text| text.contains(detail))
        })
        .await;
        self.rollout(id).await
    }
}

#[tokio::test]
async fn pauses_for_idle_service_until_resumed_and_keeps_the_list() {
    let site = Site::new().await;
    let [old, new] = [200, 200].map(upstream_with_status);
    site.apply(two_services(&old.url(), &old.url())).await;
    let changes = two_services(&new.url(), &new.url());
    let id = site.start_quick(changes, json!({})).await;

    let paused = site.send_traffic_until_decided(id).await;
    assert_eq!(paused["status"], "paused");
    assert!(
        reason(&paused).starts_with("not tried: service payments;"),
        "{paused}"
    );
    let admin = format!("http://{}", site.process.admin_addr());
    let status = site
        .process
        .dir()
        .run(&["rollout", "status", "--admin", &admin]);
    let row = status
        .stdout
        .lines()
        .find(|line| line.starts_with("service payments"));
    assert!(row.unwrap().contains("not tried yet"), "{}", status.stdout);

    site.control(id, "resume").await;
    let ended = site.send_traffic_until_decided(id).await;
    assert_eq!(ended["status"], "completed");
    assert_eq!(
        evidence(&ended),
        ["service payments: not_tried", "service shop: succeeded"]
    );
}

#[tokio::test]
async fn settings_accept_idle_service_in_advance() {
    let no_requests = json!({"guard": {"min_requests": 0, "latency_p99": "none"}});
    for settings in [json!({"on_untried": "accept"}), no_requests] {
        let site = Site::new().await;
        let [old, new] = [200, 200].map(upstream_with_status);
        site.apply(two_services(&old.url(), &old.url())).await;
        let changes = two_services(&new.url(), &new.url());
        let id = site.start_quick(changes, settings).await;
        let ended = site.send_traffic_until_decided(id).await;
        assert_eq!(ended["status"], "completed", "{ended}");
        assert_eq!(evidence(&ended)[0], "service payments: not_tried");
    }
}

#[tokio::test]
async fn waits_for_service_that_only_the_live_version_uses_until_a_preview_tries_it() {
    let site = Site::new().await;
    let [old, new] = [200, 200].map(upstream_with_status);
    site.apply(two_services(&old.url(), &old.url())).await;
    let changes = two_services(&new.url(), &new.url());
    let fields =
        json!({"changes": changes, "steps": ["0%", "50%"], "interval": "1s", "preview": preview()});
    let id = site.start(fields).await;

    // At 0%, the live version serves this request.
    site.get("/pay", &[]).await;
    site.control(id, "next").await;
    let waiting = site
        .request_until_waiting(id, "GET", &[PREVIEW], "only the live version")
        .await;
    assert_eq!(waiting["waiting_for"]["code"], "success", "{waiting}");

    site.get("/pay", &[PREVIEW]).await;
    site.wait_for_value(id, "/status", "completed").await;
}

#[tokio::test]
async fn rejected_requests_and_preflights_prove_nothing() {
    let preflight = [
        ("origin", "https://a.example"),
        ("access-control-request-method", "GET"),
    ];
    for (method, headers) in [("GET", &[][..]), ("OPTIONS", &preflight)] {
        let site = Site::new().await;
        let upstream = upstream_with_status(200);
        let bundle = |timeout: &str| {
            let cors = plugin("cors", json!({"allow_origins": ["https://a.example"]}));
            json!({"services": [{"name": "api", "urls": [upstream.url()], "timeouts": {"request": timeout}}],
                "routes": [{"name": "all", "paths": ["/**"], "service": "api", "plugins": [cors, "key-auth"]}]})
        };
        site.apply(bundle("10s")).await;
        let id = site.start_quick(bundle("20s"), json!({})).await;
        let paused = site
            .request_until_waiting(id, method, headers, "never")
            .await;
        assert!(
            reason(&paused).starts_with("not tried: service api;"),
            "{paused}"
        );
    }
}

#[tokio::test]
async fn rolls_back_dead_service_behind_a_fallback() {
    let site = Site::new().await;
    let upstream = upstream_with_status(200);
    let closed = ClosedPort::new();
    let bundle = |url: String| {
        let breaker = json!({"consecutive_failures": 1, "open_for": "1h", "max_open_for": "1h", "fallback": {"status": 200}});
        json!({"services": [{"name": "api", "urls": [url], "circuit_breaker": breaker}],
            "routes": [{"name": "all", "paths": ["/**"], "service": "api"}]})
    };
    site.apply(bundle(upstream.url())).await;
    let id = site
        .start(json!({"changes": bundle(dead_url(&closed))}))
        .await;
    let ended = site.send_traffic_until_decided(id).await;
    assert_eq!(ended["status"], "rolled_back");
    assert_eq!(evidence(&ended), ["service api: failing"]);
}

#[tokio::test]
async fn does_not_commit_dead_endpoint_behind_a_backup() {
    let site = Site::new().await;
    let [old, backup] = [200, 200].map(upstream_with_status);
    let closed = ClosedPort::new();
    let bundle = |url: String| {
        json!({"services": [{"name": "api", "urls": [url, {"url": backup.url(), "backup": true}]}],
            "routes": [{"name": "all", "paths": ["/**"], "service": "api"}]})
    };
    site.apply(bundle(old.url())).await;
    let settings = json!({"on_untried": "accept"});
    let id = site.start_quick(bundle(dead_url(&closed)), settings).await;

    // The balancer soon avoids the endpoint, so there may be too few failures for a rollback.
    let rollout = site
        .request_until_waiting(id, "GET", &[], "only failures")
        .await;
    assert_ne!(rollout["status"], "completed");
    assert_eq!(rollout["figures"]["candidate"]["errors"], 0);
    assert_eq!(
        evidence(&rollout),
        ["service api: failing", "endpoint api: failing"]
    );
}

#[tokio::test]
async fn rolls_back_module_whose_failures_no_client_sees() {
    let sources = [
        (
            "requestModifier",
            "export function requestModifier() { FAULT }",
        ),
        (
            "requestComplete",
            "export function requestComplete() { FAULT }",
        ),
        (
            "waitUntil",
            "export function requestModifier(ctx) { ctx.waitUntil((async () => { FAULT })()); }",
        ),
    ];
    for (work, source) in sources {
        let site = Site::new().await;
        let bundle = |fault| {
            module_bundle(
                &source.replace("FAULT", fault),
                json!({"on_error": "continue"}),
            )
        };
        site.apply(bundle("")).await;
        let id = site
            .start(json!({"changes": bundle("throw new Error('broken');")}))
            .await;
        let ended = site.send_traffic_until_decided(id).await;
        assert_eq!(ended["status"], "rolled_back");
        let expected = format!("error_ratio: module app ({work}):");
        assert!(reason(&ended).starts_with(&expected), "{ended}");
    }
}

#[tokio::test]
async fn rolls_back_hanging_service_behind_the_timeout_of_a_function() {
    let site = Site::new().await;
    let upstream = upstream_with_status(200);
    let silent = RawUpstream::silent();
    // The live service gets a timeout that it never reaches.
    let source = "export async function requestHandler(ctx) {
        const signal = AbortSignal.timeout(Number(ctx.env.TIMEOUT));
        return ctx.next(new Request(ctx.request, { signal })).catch(() => 'fallback');
    }";
    let bundle = |url: String, timeout: u32| {
        json!({"services": [{"name": "api", "urls": [url]}],
            "modules": [{"name": "app", "source": source, "env": {"TIMEOUT": timeout.to_string()}}],
            "routes": [{"name": "all", "paths": ["/**"], "service": "api", "plugins": ["module/app"]}]})
    };
    site.apply(bundle(upstream.url(), 60_000)).await;
    let id = site
        .start(json!({"changes": bundle(silent.url(), 20)}))
        .await;
    let ended = site.send_traffic_until_decided(id).await;
    assert!(
        reason(&ended).starts_with("error_ratio: service api:"),
        "{ended}"
    );
}

#[tokio::test]
async fn shadow_step_sees_hidden_failures() {
    let site = Site::new().await;
    let bundle = |code| {
        let source = format!("export function requestModifier() {{ {code} }}");
        module_bundle(&source, json!({"on_error": "continue"}))
    };
    site.apply(bundle("")).await;
    let changes = bundle("throw new Error('broken');");
    let id = site
        .start(json!({"changes": changes, "steps": ["shadow", "50%"]}))
        .await;
    let ended = site.send_traffic_until_decided(id).await;
    assert_eq!(ended["status"], "rolled_back");
    assert_eq!(ended["step"], 0);
}

#[tokio::test]
async fn new_route_that_turns_successes_into_other_statuses_pauses() {
    for status in [301, 401, 404] {
        let site = Site::new().await;
        let upstream = upstream_with_status(status);
        let changes = json!({"services": [{"name": "api", "urls": [upstream.url()]}],
            "routes": [{"name": "api", "paths": ["/"], "service": "api"}]});
        let id = site.start_quick(changes, json!({})).await;
        let paused = site.send_traffic_until_decided(id).await;
        assert!(
            reason(&paused).starts_with("4xx or 3xx: route api:"),
            "{paused}"
        );
        assert_eq!(paused["status"], "paused");
    }
}

#[tokio::test]
async fn reviewed_rejections_of_a_service_pause_only_once() {
    let site = Site::new().await;
    let [old, new] = [200, 410].map(upstream_with_status);
    site.apply(two_services(&old.url(), &old.url())).await;
    let id = site
        .start_quick(two_services(&new.url(), &old.url()), json!({}))
        .await;
    let paused = site.send_traffic_until_decided(id).await;
    assert!(reason(&paused).contains("service shop"), "{paused}");
    site.control(id, "resume").await;
    let ended = site.send_traffic_until_decided(id).await;
    assert_eq!(ended["status"], "completed", "{ended}");
}

#[tokio::test]
async fn library_is_proven_by_its_importer_but_the_job_is_not_tried() {
    let site = Site::new().await;
    let bundle = |price: u32| {
        let source = "import { price } from './prices';
            export default { fetch: () => Response.json(price), scheduled() { console.log(price); } };";
        json!({"modules": [{"name": "prices", "source": format!("export const price = {price};")},
                {"name": "app", "source": source, "schedule": ["0 0 1 1 *"]}],
            "routes": [{"name": "all", "paths": ["/**"], "plugins": ["module/app"]}]})
    };
    site.apply(bundle(1)).await;
    let fields = json!({"changes": bundle(2), "interval": "1s"});
    let started = body_of(&site.post_rollout(fields).await, 201);
    assert!(
        started["warnings"]
            .to_string()
            .contains("job of module `app`"),
        "{started}"
    );

    let paused = site.send_traffic_until_decided(1).await;
    assert!(
        reason(&paused).starts_with("not tried: job of module app;"),
        "{paused}"
    );
    assert_eq!(
        evidence(&paused),
        ["job app: not_tried", "module prices: succeeded"]
    );
}

#[tokio::test]
async fn side_calls_prove_a_service() {
    let site = Site::new().await;
    let [old, new] = [200, 200].map(upstream_with_status);
    let source = "export async function requestModifier(ctx) {
        await (await ctx.next(new Request(ctx.request.url), { service: 'payments' })).text();
    }";
    let bundle = |url: String| {
        let mut bundle = module_bundle(source, json!({}));
        bundle["services"] = json!([{"name": "payments", "urls": [url]}]);
        bundle
    };
    site.apply(bundle(old.url())).await;
    let id = site.start_quick(bundle(new.url()), json!({})).await;
    let ended = site.send_traffic_until_decided(id).await;
    assert_eq!(ended["status"], "completed", "{ended}");
    assert_eq!(evidence(&ended), ["service payments: succeeded"]);
}

#[tokio::test]
async fn promotion_warns_about_resource_that_has_only_failed() {
    let site = Site::new().await;
    let id = site
        .start(json!({"changes": mock_bundle(500, "next"), "preview": preview()}))
        .await;
    site.send_previews(1).await;
    let warnings = site.control(id, "promote").await["warnings"].to_string();
    assert!(warnings.contains("route all has only failed"), "{warnings}");
}

#[tokio::test]
async fn mirrored_copies_prove_a_service() {
    let site = Site::new().await;
    let [old, new] = [200, 200].map(upstream_with_status);
    let bundle = |url: String| {
        let mut bundle = two_services(&old.url(), &url);
        bundle["routes"][0]["plugins"] = json!([plugin("mirror", json!({"service": "payments"}))]);
        bundle
    };
    site.apply(bundle(old.url())).await;
    let id = site.start_quick(bundle(new.url()), json!({})).await;
    let ended = site.send_traffic_until_decided(id).await;
    assert_eq!(ended["status"], "completed", "{ended}");
}

#[tokio::test]
async fn service_behind_a_cache_keeps_its_proof_from_an_earlier_step() {
    let site = Site::new().await;
    let [old, new] = [200, 200].map(upstream_with_status);
    let bundle = |url: String| {
        let mut bundle = two_services(&url, &old.url());
        let config = json!({"ttl": "1h", "ignore_headers": ["x-user"]});
        bundle["routes"][0]["plugins"] = json!([plugin("cache", config)]);
        bundle
    };
    site.apply(bundle(old.url())).await;
    let steps = json!({"steps": ["30%", "60%"]});
    let id = site.start_quick(bundle(new.url()), steps).await;
    let ended = site.send_traffic_until_decided(id).await;
    assert_eq!(ended["status"], "completed", "{ended}");
    assert_eq!(new.requests().len(), 1);
}

#[tokio::test]
async fn step_at_zero_percent_asks_for_previews() {
    let site = Site::new().await;
    let fields = json!({"steps": ["0%", "50%"], "interval": "1s", "preview": preview()});
    let id = site.start(fields).await;
    site.versions("/").await;
    let waiting = site
        .wait_for_value(id, "/waiting_for/code", "requests")
        .await;
    let detail = waiting["waiting_for"]["detail"].as_str().unwrap();
    assert!(detail.starts_with("20 more previews"), "{detail}");
}

#[tokio::test]
async fn leader_uses_the_evidence_of_other_nodes() {
    let (nodes, _ports) = nodes::start_cluster().await;
    let leader = restart::find_leader(&nodes[2]).await.unwrap_or(0);
    let follower = &nodes[(leader + 1) % 3];
    let [old, new] = [200, 200].map(upstream_with_status);
    nodes::post_with_retry(follower, "apply", two_services(&old.url(), &old.url())).await;
    let changes = two_services(&new.url(), &new.url());
    nodes::start_with_retry(follower, json!({"changes": changes, "interval": "1s"})).await;

    let paused = follower.send_traffic_until_decided(1).await;
    assert!(
        reason(&paused).starts_with("not tried: service payments;"),
        "{paused}"
    );
}

/// The first changed resource of a rollout, which has the most serious state.
fn first_resource(rollout: &Value) -> &Value {
    &rollout["figures"]["candidate"]["resources"][0]
}

impl Site {
    /// Starts a rollout that serves only previews, and that the guard does not end.
    async fn start_previews(&self, changes: Value) -> u64 {
        self.start(json!({"changes": changes, "steps": ["0%"], "preview": preview(), "on_failure": "pause"})).await
    }
}

#[tokio::test]
async fn reported_failures_count_against_the_route_that_configures_the_module() {
    let site = Site::new().await;
    let source = "import { recordFailure, recordSuccess } from 'dgate/conditions';
        export const configSchema = { type: 'object' };
        export function requestModifier(ctx) {
            if (ctx.config.works) recordSuccess('lost'); else recordFailure('lost', { summary: 'lost' });
        }";
    let bundle = |works: bool| {
        let mut bundle = module_bundle(source, json!({}));
        bundle["routes"][0]["plugins"][0] = plugin("module/app", json!({"works": works}));
        bundle
    };
    site.apply(bundle(true)).await;
    let id = site.start(json!({"changes": bundle(false)})).await;
    let ended = site.send_traffic_until_decided(id).await;
    assert!(
        reason(&ended).starts_with("error_ratio: module app (recordFailure):"),
        "{ended}"
    );
    assert_eq!(evidence(&ended), ["route all: failing"]);
    assert_ne!(first_resource(&ended)["candidate"]["errors"], 0);
}

#[tokio::test]
async fn each_handler_call_counts_once_and_more_errors_are_no_success() {
    let site = Site::new().await;
    let bundle = |code: &str| {
        let source = format!(
            "export const position = 'listed'; export function requestHandler(ctx) {{ {code} return 'ok'; }}"
        );
        module_bundle(&source, json!({}))
    };
    site.apply(bundle("")).await;
    let code = "if (ctx.query.has('throw')) throw new Error('broken');
        if (ctx.query.has('status')) return new Response('', { status: 500 });";
    let id = site.start_previews(bundle(code)).await;
    for path in ["/", "/?throw", "/", "/?status"].repeat(4) {
        site.get(path, &[]).await;
        site.get(path, &[PREVIEW]).await;
    }
    let ended = site.control(id, "abort").await;
    let module = first_resource(&ended);
    assert_eq!(
        module["live"],
        json!({"uses": 16, "successes": 16, "errors": 0})
    );
    assert_eq!(
        module["candidate"],
        json!({"uses": 16, "successes": 8, "errors": 8})
    );
    assert_eq!(module["state"], "degraded");
}

#[tokio::test]
async fn busy_route_does_not_prove_a_service_that_fails_for_another_behind_an_error_handler() {
    let site = Site::new().await;
    let old = upstream_with_status(200);
    let new = TestUpstream::with(|request| async move {
        let status = if request.path() == "/pay" { 500 } else { 200 };
        Response::builder().status(status).body("").unwrap()
    });
    let bundle = |url: String| {
        let pages = json!({"upstream": true, "pages": {"5xx": {"body": "sorry", "status": 200}}});
        json!({"services": [{"name": "api", "urls": [url]}],
            "routes": [{"name": "all", "paths": ["/**"], "service": "api"},
                {"name": "pay", "paths": ["/pay"], "service": "api", "plugins": [plugin("error-pages", pages)]}]})
    };
    site.apply(bundle(old.url())).await;
    let id = site
        .start_quick(bundle(new.url()), json!({"preview": preview()}))
        .await;
    assert_eq!(site.get("/pay", &[PREVIEW]).await.text(), "sorry");
    let waiting = site
        .request_until_waiting(id, "GET", &[], "a success of service api on route pay")
        .await;
    assert_eq!(waiting["status"], "running");
    assert_eq!(evidence(&waiting), ["service api: failing"]);
}

#[tokio::test]
async fn rollout_that_another_change_ends_keeps_its_statistics_and_its_candidate() {
    let routes = |body: &str| {
        let plugins = json!(["module/extra", plugin("mock", json!({"body": body}))]);
        json!({"routes": [{"name": "all", "paths": ["/**"], "plugins": plugins}]})
    };
    let extra = |source: &str| json!({"modules": [{"name": "extra", "source": source}]});
    // The last change makes the candidate's plugin entry invalid.
    let needs_config = "export const configSchema = { type: 'object', required: ['key'] };
        export function requestModifier() {}";
    for (change, status) in [
        (routes("other"), "rolled_back"),
        (routes("next"), "completed"),
        (extra(needs_config), "rolled_back"),
    ] {
        let site = Site::configured(json!({"storage": {"path": "data"}})).await;
        site.apply(extra("export function requestModifier() {}"))
            .await;
        let id = site.start_previews(routes("next")).await;
        site.send_previews(3).await;
        let path = format!("rollout/{id}/changes");
        let tried = site.read(&path).await;

        site.apply(change).await;
        site.wait_for_value(id, "/status", status).await;
        let site = site.kill_and_restart();
        let ended = site.rollout(id).await;
        assert_eq!(ended["figures"]["candidate"]["requests"], 3, "{ended}");
        assert_eq!(evidence(&ended), ["route all: succeeded"]);
        assert_eq!(site.read(&path).await, tried);
    }
}
