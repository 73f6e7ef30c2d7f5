//! Tests of stored resources that no longer compile. The routes that need one respond with 503, and
//! everything else keeps working.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use dgate::{BoxError, Exchange, Flow, Plugin, Registry, Request, Setup, plugin};
use dgate_control::Control;
use dgate_ledger::{Codec, Ledger, Options};
use dgate_snapshot::{Compiler, Globals};
use dgate_store::MemoryStore;
use dgate_tests::client::{DEADLINE, get, poll_until, send_raw};
use dgate_tests::fixtures::{bundle, mock_route, mock_route_at, route, route_bundle, with_fields};
use dgate_tests::gateway::{TestGateway, proxy_to};
use dgate_tests::upstream::TestUpstream;
use serde_json::{Value, json};

use super::{Storage, change_set, condition, expect_status, stop};

const THROWS: &str = "throw new Error('expired'); export const requestHandler = () => 'old';";
const HANDLER: &str = "export const requestHandler = () => 'new';";

fn module(name: &str, source: &str) -> Value {
    json!({"name": name, "source": source})
}

/// Adds a catch-all route, which shows requests that fall through, and the unrelated route `/ok`.
fn with_other_routes(resources: Value) -> Value {
    let mut resources = bundle(resources);
    let routes = resources["routes"].as_array_mut().unwrap();
    routes.extend([mock_route_at("all", "/**", "all"), mock_route("ok", "ok")]);
    resources
}

/// The route `/r`, whose module throws when it loads.
fn broken_module() -> Value {
    let routes = [route("r", json!({"modules": ["m"]}))];
    with_other_routes(json!({"modules": [module("m", THROWS)], "routes": routes}))
}

async fn status(gateway: &TestGateway, path: &str) -> u16 {
    get(gateway.addr(), path).await.status
}

async fn status_on(gateway: &TestGateway, host: &str, headers: &str) -> u16 {
    let request = format!("GET /ok HTTP/1.1\r\nHost: {host}\r\n{headers}\r\n");
    send_raw(gateway.addr(), request).await.status
}

async fn apply_status(gateway: &TestGateway, query: &str, change: Value) -> u16 {
    let path = format!("/api/v1/apply{query}");
    gateway.admin("POST", &path, Some(change)).await.status
}

#[tokio::test]
async fn only_routes_that_need_a_broken_resource_fail() {
    let upstream = TestUpstream::echo();
    let service = |name: &str, fields: Value| {
        with_fields(json!({"name": name, "urls": [upstream.url()]}), &fields)
    };
    let to_service = route("r", json!({"service": "s"}));
    let with_module = route("r", json!({"modules": ["m"]}));
    let gone = json!({"plugins": ["gone"]});
    let importer = "import './lib'; export const requestHandler = () => 'x';";
    let chooser = "export const requestHandler = (ctx) => ctx.next(ctx.request, { service: 's' });";
    let mirror = json!({"name": "mirror", "config": {"service": "s"}});
    let binder = with_fields(
        module("m", HANDLER),
        &json!({"env": {"LIB": {"module": "lib"}}}),
    );
    let needs_secret = with_fields(
        module("m", HANDLER),
        &json!({"env": {"A": {"secret": "gone"}}}),
    );
    let twin = mock_route_at("twin", "/r", "twin");
    for (cause, resources) in [
        (
            "expired",
            json!({"modules": [module("m", THROWS)], "routes": [with_module]}),
        ),
        (
            "module",
            json!({"modules": [module("m", "export {")], "routes": [with_module]}),
        ),
        (
            "expired",
            json!({"modules": [module("m", importer), module("lib", THROWS)], "routes": [with_module]}),
        ),
        (
            "expired",
            json!({"modules": [binder, module("lib", THROWS)], "routes": [with_module]}),
        ),
        (
            "`gone`",
            json!({"modules": [needs_secret], "routes": [with_module]}),
        ),
        (
            "expired",
            json!({"modules": [module("m", THROWS)], "routes": [route("r", json!({"plugins": ["module/m", "mock"]}))]}),
        ),
        (
            "`gone`",
            json!({"routes": [route("r", json!({"plugins": ["gone", "mock"]}))]}),
        ),
        (
            "`gone`",
            json!({"services": [service("s", gone.clone())], "routes": [to_service]}),
        ),
        (
            "`gone`",
            json!({"services": [service("s", gone.clone())], "modules": [module("m", chooser)], "routes": [with_module]}),
        ),
        (
            "`gone`",
            json!({"services": [service("s", gone.clone())], "routes": [route("r", json!({"plugins": [mirror, "mock"]}))]}),
        ),
        (
            "max_inflight",
            json!({"services": [service("s", json!({"inflight_zone": "z"}))], "routes": [to_service]}),
        ),
        ("`s`", json!({"routes": [to_service]})),
        (
            "same requests",
            json!({"routes": [mock_route("r", "r"), twin]}),
        ),
    ] {
        let storage = Storage::with(with_other_routes(resources.clone()));
        let gateway = storage.serve();
        // The second round follows an incremental compilation.
        for name in ["one", "two"] {
            assert_eq!(status(&gateway, "/r").await, 503, "{resources}");
            assert_eq!(status(&gateway, "/ok").await, 200, "{resources}");
            let problem = condition(&gateway, "broken_resources").await;
            assert!(
                problem["detail"].as_str().unwrap().contains(cause),
                "{problem}"
            );
            gateway.apply(route_bundle(mock_route(name, name))).await;
            assert_eq!(get(gateway.addr(), &format!("/{name}")).await.text(), name);
        }
        assert_eq!(gateway.admin("GET", "/readyz", None).await.status, 200);
    }
}

#[tokio::test]
async fn route_in_code_fails_until_its_service_is_repaired() {
    let upstream = TestUpstream::echo();
    let service = json!({"name": "s", "urls": [upstream.url()]});
    let broken = with_fields(service.clone(), &json!({"plugins": ["gone"]}));
    let storage = Storage::with(bundle(json!({"services": [broken]})));
    let mirror = json!({"name": "mirror", "config": {"service": "s"}});
    let mirrored = dgate::RouteMatch::path("/r").name("r").plugin(mirror);
    let handler = || dgate::Pipeline::handler(async |_: Exchange| "code");
    let builder = storage
        .builder(json!({}))
        .route_matching(mirrored, handler())
        .route("/ok", handler());
    let gateway = TestGateway::serving(builder);
    // The second round follows an incremental compilation.
    for name in ["one", "two"] {
        assert_eq!(status(&gateway, "/r").await, 503);
        assert_eq!(status(&gateway, "/ok").await, 200);
        gateway.apply(route_bundle(mock_route(name, name))).await;
    }
    gateway.apply(json!({"services": [service]})).await;
    assert_eq!(get(gateway.addr(), "/r").await.text(), "code");
}

#[tokio::test]
async fn serves_newest_protections_and_accepts_revocation_and_repair() {
    let mut resources = broken_module();
    resources["consumers"] = json!([{"name": "ann", "credentials": [{"key": "ann-key"}]}]);
    resources["routes"][2]["plugins"] = json!(["key-auth", "mock"]);
    let storage = Storage::with(resources);
    let gateway = storage.serve();
    let admin = gateway.admin_addr();
    assert_eq!(status_on(&gateway, "a", "").await, 401);
    assert_eq!(status_on(&gateway, "a", "apikey: ann-key\r\n").await, 200);
    let ready = gateway.admin("GET", "/readyz", None).await.json();
    let check = ready["checks"]["configuration"].as_str().unwrap();
    assert!(
        check.contains("default/m") && check.contains("expired"),
        "{check}"
    );
    let problem = condition(&gateway, "broken_resources").await;
    assert_eq!(
        problem["summary"],
        "1 resource does not compile, so 1 route responds with 503"
    );

    expect_status(admin, "DELETE", "consumer/default/ann", None, 204).await;
    assert_eq!(status_on(&gateway, "a", "apikey: ann-key\r\n").await, 401);

    // The stored error may stay, but no write may add one.
    let tags = json!({"tags": ["old"]});
    let patched = expect_status(admin, "PATCH", "module/default/m", Some(tags), 200).await;
    assert!(
        patched.to_string().contains("does not compile"),
        "{patched}"
    );
    for name in ["m", "other"] {
        let change = json!({"modules": [module(name, "throw new Error('expired');")]});
        assert_eq!(apply_status(&gateway, "", change).await, 422, "{name}");
    }

    gateway
        .apply(json!({"modules": [module("m", HANDLER)]}))
        .await;
    assert_eq!(get(gateway.addr(), "/r").await.text(), "new");
    assert_eq!(condition(&gateway, "broken_resources").await, Value::Null);
}

#[tokio::test]
async fn modules_that_share_a_library_fail_alone() {
    let user = |code: &str| {
        format!(
            "import {{ check }} from './lib'; {code}; export const requestHandler = () => 'ok';"
        )
    };
    // The exception is thrown in the library, and the timeout has no position at all.
    for code in ["check(false)", "for (;;) {}"] {
        let lib = "export function check(ok) { if (!ok) throw new Error('expired'); }";
        let mut modules = [
            module("a", &user("check(true)")),
            module("lib", lib),
            module("z", &user(code)),
        ];
        for module in &mut modules {
            module["limits"] = json!({"cpu": "100ms"});
        }
        let routes = ["a", "z"].map(|name| route(name, json!({"modules": [name]})));
        let storage = Storage::with(with_other_routes(
            json!({"modules": modules, "routes": routes}),
        ));
        let gateway = storage.serve();
        assert_eq!(status(&gateway, "/a").await, 200, "{code}");
        assert_eq!(status(&gateway, "/z").await, 503, "{code}");
        let problem = condition(&gateway, "broken_resources").await;
        assert!(
            problem["detail"].as_str().unwrap().contains("default/z"),
            "{problem}"
        );

        gateway
            .apply(json!({"modules": [module("a", &user("check(1)"))]}))
            .await;
        assert_eq!(status(&gateway, "/a").await, 200, "{code}");
    }
}

#[tokio::test]
async fn broken_namespace_plugin_closes_only_its_namespace() {
    let routes = [with_fields(
        mock_route("ok", "ok"),
        &json!({"namespace": "shop"}),
    )];
    let storage = Storage::with(with_other_routes(json!({
        "namespaces": [{"name": "default"}, {"name": "shop", "plugins": ["gone"]}],
        "domains": [{"namespace": "shop", "name": "shop", "patterns": ["shop.test"]}],
        "routes": routes,
    })));
    let gateway = storage.serve();
    assert_eq!(status_on(&gateway, "shop.test", "").await, 503);
    assert_eq!(status_on(&gateway, "other.test", "").await, 200);

    gateway
        .apply(json!({"namespaces": [{"name": "shop"}]}))
        .await;
    assert_eq!(status_on(&gateway, "shop.test", "").await, 200);
}

#[tokio::test]
async fn hosts_of_broken_domains_get_503() {
    let domain = |name: &str, host: &str| json!({"name": name, "patterns": [host]});
    let mtls = json!({"mtls": {"ca_cert": "no certificate", "required": false}});
    let domains = [
        with_fields(domain("a", "a.test"), &mtls),
        domain("b", "b.test"),
        domain("twin", "b.test"),
        domain("c", "c.test"),
    ];
    let storage = Storage::with(with_other_routes(json!({"domains": domains, "routes": []})));
    let gateway = storage.serve();
    for (host, expected) in [
        ("a.test", 503),
        ("b.test", 503),
        ("c.test", 200),
        ("d.test", 200),
    ] {
        assert_eq!(status_on(&gateway, host, "").await, expected, "{host}");
    }

    expect_status(
        gateway.admin_addr(),
        "DELETE",
        "domain/default/twin",
        None,
        204,
    )
    .await;
    assert_eq!(status_on(&gateway, "b.test", "").await, 200);
    assert_eq!(status_on(&gateway, "a.test", "").await, 503);
}

#[tokio::test]
async fn route_with_invalid_conditions_takes_every_request_that_it_might_match() {
    for fields in [
        json!({"paths": ["/r/{"]}),
        json!({"paths": ["/r/**"], "headers": {"x-a": "/(/"}}),
    ] {
        let routes = [
            with_fields(mock_route("r", "r"), &fields),
            mock_route_at("wide", "/r/**", "wide"),
        ];
        let storage = Storage::with(with_other_routes(json!({"routes": routes})));
        let gateway = storage.serve();
        assert_eq!(status(&gateway, "/r/x").await, 503, "{fields}");
        assert_eq!(status(&gateway, "/ok").await, 200, "{fields}");

        expect_status(gateway.admin_addr(), "DELETE", "route/default/r", None, 204).await;
        assert_eq!(get(gateway.addr(), "/r/x").await.text(), "wide");
    }
}

#[tokio::test]
async fn consumers_with_the_same_key_are_locked_out_alone() {
    let consumer = |name: &str, key: &str| json!({"name": name, "credentials": [{"key": key}]});
    let storage = Storage::with(bundle(json!({
        "consumers": [consumer("ann", "same"), consumer("bob", "same"), consumer("eve", "own")],
        "routes": [route("ok", json!({"plugins": ["key-auth", "mock"]}))],
    })));
    let gateway = storage.serve();
    gateway
        .apply(json!({"consumers": [consumer("joe", "new")]}))
        .await;
    for (key, expected) in [("same", 401), ("own", 200), ("new", 200)] {
        assert_eq!(
            status_on(&gateway, "a", &format!("apikey: {key}\r\n")).await,
            expected,
            "{key}"
        );
    }

    expect_status(
        gateway.admin_addr(),
        "DELETE",
        "consumer/default/bob",
        None,
        204,
    )
    .await;
    assert_eq!(status_on(&gateway, "a", "apikey: same\r\n").await, 200);
}

#[tokio::test]
async fn repair_cannot_drop_authenticate() {
    let hook = "export const authenticate = () => undefined;";
    for (exports, expected) in [
        (hook, 422),
        ("export * from './lib';", 422),
        ("export default { authenticate() {} };", 422),
        (
            "export const requestModifier = () => 'www-authenticate';",
            200,
        ),
        // The exports are unknown, whatever words the source contains.
        ("export default (() => ({ requestModifier() {} }))();", 200),
        ("export default create('www-authenticate');", 200),
        ("export const header = 'www-authenticate' +;", 200),
    ] {
        let source = format!("throw new Error('expired'); {exports}");
        let modules = [module("m", &source), module("lib", hook)];
        let routes = [route("r", json!({"plugins": ["module/m", "mock"]}))];
        let storage = Storage::with(with_other_routes(
            json!({"modules": modules, "routes": routes}),
        ));
        let gateway = storage.serve();
        let without = module("m", "export const requestModifier = () => {};");
        let change = json!({"modules": [without]});
        assert_eq!(
            apply_status(&gateway, "", change).await,
            expected,
            "{exports}"
        );
    }
}

#[tokio::test]
async fn working_route_cannot_start_to_need_a_broken_resource() {
    let storage = Storage::with(broken_module());
    let gateway = storage.serve();
    for change in [
        route_bundle(route("ok", json!({"modules": ["m"]}))),
        json!({"namespaces": [{"name": "default", "plugins": ["module/m"]}]}),
    ] {
        assert_eq!(apply_status(&gateway, "", change).await, 422);
    }
    assert_eq!(status(&gateway, "/ok").await, 200);

    let applied = gateway
        .apply(route_bundle(route("new", json!({"modules": ["m"]}))))
        .await;
    assert!(
        applied.to_string().contains("responds with 503"),
        "{applied}"
    );
}

#[tokio::test]
async fn secret_of_a_module_that_times_out_can_be_rotated() {
    let mut resources = broken_module();
    let fields = json!({"limits": {"cpu": "100ms"}, "env": {"A": {"secret": "s"}}});
    resources["modules"][0] = with_fields(module("m", "for (;;) {}"), &fields);
    resources["secrets"] = json!([{"name": "s", "data": "the first value"}]);
    let storage = Storage::with(resources);
    let gateway = storage.serve();
    gateway
        .apply(json!({"secrets": [{"name": "s", "data": "the second value"}]}))
        .await;
    assert_eq!(status(&gateway, "/r").await, 503);
}

#[tokio::test]
async fn login_callback_of_an_unavailable_route_does_not_fall_through() {
    let upstream = TestUpstream::echo();
    let config = json!({"issuer": upstream.url(), "client_id": "a", "client_secret": "b"});
    let mut resources = broken_module();
    resources["routes"][0]["plugins"] = json!([{"name": "oidc", "config": config}]);
    let storage = Storage::with(resources);
    let gateway = storage.serve();
    assert_eq!(status(&gateway, "/r").await, 503);
    assert_eq!(status(&gateway, "/oidc/callback?code=1").await, 400);
}

#[tokio::test]
async fn broken_stream_keeps_its_server_name() {
    let stream = |name: &str, hosts: Value| json!({"name": name, "service": name, "ports": [7000], "hosts": hosts});
    let storage = Storage::with(bundle(json!({
        "services": [{"name": "other", "urls": ["tcp://127.0.0.1:1"]}],
        "streams": [stream("gone", json!(["db.test"])), stream("other", json!(["*.test"]))],
    })));
    let gateway = storage.serve();
    let snapshot = gateway.control().snapshot().load();
    for (host, name) in [("db.test", "gone"), ("a.test", "other")] {
        let found = snapshot.find_stream(7000, false, Some(host)).unwrap();
        assert_eq!(&*found.name, name);
    }
}

#[tokio::test]
async fn file_may_repeat_a_broken_resource_but_not_add_one() {
    let storage = Storage::with(broken_module());
    let mut file = broken_module();
    file["routes"][2] = mock_route("ok", "edited");
    let gateway = TestGateway::serving(storage.builder(file.clone()));
    assert_eq!(get(gateway.addr(), "/ok").await.text(), "edited");
    assert_eq!(status(&gateway, "/r").await, 503);
    stop(gateway);

    file["modules"][0] = module("m", "export {");
    let error = storage.builder(file).build().await.err().unwrap();
    assert!(error.to_string().contains("default/m"), "{error}");
}

#[tokio::test]
async fn backup_with_a_broken_resource_is_restored_unless_a_working_route_would_fail() {
    let empty = TestGateway::start(json!({}));
    assert_eq!(apply_status(&empty, "", broken_module()).await, 422);
    assert_eq!(
        apply_status(&empty, "?restore=true", broken_module()).await,
        200
    );
    assert_eq!(status(&empty, "/r").await, 503);
    assert_eq!(status(&empty, "/ok").await, 200);

    empty
        .apply(json!({"modules": [module("m", HANDLER)]}))
        .await;
    assert_eq!(
        apply_status(&empty, "?restore=true", broken_module()).await,
        422
    );
}

#[tokio::test]
async fn rollout_runs_beside_a_broken_resource() {
    let storage = Storage::with(broken_module());
    let gateway = storage.serve();
    let admin = gateway.admin_addr();
    let start = json!({"changes": route_bundle(mock_route("ok", "new")), "steps": ["50%"], "interval": "1h"});
    expect_status(admin, "POST", "rollout", Some(start), 201).await;
    expect_status(admin, "POST", "rollout/1/promote", None, 200).await;
    assert_eq!(get(gateway.addr(), "/ok").await.text(), "new");
    assert_eq!(status(&gateway, "/r").await, 503);
}

#[derive(serde::Deserialize, schemars::JsonSchema)]
struct NoConfig {}

static IS_MOUNTED: AtomicBool = AtomicBool::new(false);

/// A plugin that cannot be created until [`IS_MOUNTED`] is set.
struct NeedsVolume;

#[plugin]
impl Plugin for NeedsVolume {
    const NAME: &'static str = "needs-volume";
    type Config = NoConfig;
    fn new(_: NoConfig, _: &Setup) -> Result<Self, BoxError> {
        if IS_MOUNTED.load(Relaxed) {
            Ok(Self)
        } else {
            Err("not mounted".into())
        }
    }
    async fn request_modifier(&self, _: &Exchange, req: Request) -> Flow<Request> {
        Ok(req)
    }
}

#[tokio::test]
async fn plugin_recovers_without_a_change() {
    let routes = [route("r", json!({"plugins": ["needs-volume", "mock"]}))];
    let storage = Storage::with(with_other_routes(json!({"routes": routes})));
    let gateway = TestGateway::serving(storage.builder(json!({})).plugin::<NeedsVolume>());
    assert_eq!(status(&gateway, "/r").await, 503);
    IS_MOUNTED.store(true, Relaxed);
    poll_until(DEADLINE, "the route", async || {
        status(&gateway, "/r").await == 200
    })
    .await;
    assert_eq!(condition(&gateway, "broken_resources").await, Value::Null);
}

#[tokio::test]
async fn module_recovers_without_a_change() {
    let start = dgate_ledger::clock::now().unix_timestamp() + 2;
    let source = format!("if (Date.now() < {start}000) throw new Error('too early'); {HANDLER}");
    let mut resources = broken_module();
    resources["modules"][0] = module("m", &source);
    let storage = Storage::with(resources);
    let gateway = storage.serve();
    poll_until(DEADLINE, "the route", async || {
        status(&gateway, "/r").await == 200
    })
    .await;
}

/// Defines one release of the plugin `versioned`, whose setting `what` has the given type.
macro_rules! plugin_release {
    ($name:ident, $config:ident, $ty:ty) => {
        #[derive(serde::Deserialize, schemars::JsonSchema)]
        struct $config {
            #[expect(dead_code, reason = "only its type matters")]
            what: $ty,
        }

        struct $name;

        #[plugin]
        impl Plugin for $name {
            const NAME: &'static str = "versioned";
            type Config = $config;
            fn new(_: $config, _: &Setup) -> Result<Self, BoxError> {
                Ok(Self)
            }
            async fn request_modifier(&self, _: &Exchange, req: Request) -> Flow<Request> {
                Ok(req)
            }
        }
    };
}

plugin_release!(OldRelease, OldConfig, String);
plugin_release!(NewRelease, NewConfig, u32);

fn open_with<P: Plugin>(
    store: &Arc<MemoryStore>,
    global_plugins: Value,
) -> Result<Control, dgate::control::Rejection> {
    let mut registry = Registry::default();
    registry.add::<P>();
    let ledger = Ledger::open(store.clone(), Codec::default(), 1000).unwrap();
    let globals = Globals {
        plugins: serde_json::from_value(global_plugins).unwrap(),
        ..Globals::default()
    };
    Control::open(Compiler::new(Arc::new(registry), globals), Arc::new(ledger))
}

#[test]
fn error_names_field_but_omits_secret() {
    let store = Arc::new(MemoryStore::new());
    let mut resources = proxy_to("http://a");
    resources["routes"][0]["plugins"] =
        json!([{"name": "versioned", "config": {"what": "${secret:s}"}}]);
    resources["secrets"] = json!([{"name": "s", "data": "hush".repeat(30)}]);
    let control = open_with::<OldRelease>(&store, json!([])).unwrap();
    control
        .apply(change_set(resources), &Options::default())
        .unwrap();

    // The new release needs a number, so it rejects the secret.
    let control = open_with::<NewRelease>(&store, json!([])).unwrap();
    let errors = format!("{:?}", control.snapshot().load().errors());
    assert!(
        errors.contains("`what`") && !errors.contains("hush"),
        "{errors}"
    );
}

/// The mistake is in the configuration file, where it can be corrected without the Admin API.
#[test]
fn invalid_global_plugin_prevents_startup() {
    let store = Arc::new(MemoryStore::new());
    let control = open_with::<OldRelease>(&store, json!([])).unwrap();
    control
        .apply(change_set(proxy_to("http://a")), &Options::default())
        .unwrap();
    for plugins in [
        json!([{"name": "versioned", "config": {"what": 1}}]),
        json!([{"name": "versioned", "config": {"what": "${secret:gone}"}}]),
        json!([{"name": "unknown", "config": {}}]),
    ] {
        let rejected = open_with::<OldRelease>(&store, plugins.clone())
            .err()
            .unwrap();
        let rejected = rejected.into_diagnostics();
        assert_eq!(rejected[0].pointer, "/proxy/plugins", "{plugins}");
        let detail = &rejected[0].detail;
        assert!(
            detail.contains("conflicts with the stored resources"),
            "{detail}"
        );
    }
}
