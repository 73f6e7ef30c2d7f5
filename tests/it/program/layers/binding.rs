//! How a layer finds its gateway: in several gateways or none, and behind third-party services.
//! `program/parity` covers each plugin and module API.

use super::{Log, end, module, request};
use dgate::condition::{Condition, ConditionFlag};
use dgate::pipeline::CompatibleService;
use dgate::plugin::{RecordEvent, Records, SecretKey, Sensitive, Subscription};
use dgate::{
    Admin, BoxError, Builder, DGate, Exchange, Flow, HookLayer, Pipeline, Plugin, Request,
    Response, RunningGateway, Setup, for_axum, plugin,
};
use dgate_plugin_concurrency_limit::ConcurrencyLimitLayer;
use dgate_plugin_rate_limit::RateLimitLayer;
use dgate_plugin_request_transform::RequestTransform;
use dgate_tests::client::get;
use dgate_tests::upstream::TestUpstream;
use serde_json::{Value, from_value, json};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use tower::{ServiceBuilder, ServiceExt, service_fn};

const COUNTING: &str = r#"
    import { collection } from "dgate/state";
    export const requestHandler = async () => new Response(String(await collection("visits").increment("all")));
"#;

/// Counts requests in a record. It responds with the count and the start of a derived key.
struct Visits {
    records: Records,
    key: SecretKey,
    count: Arc<AtomicU64>,
    _subscription: Subscription,
    _flag: ConditionFlag,
}

impl Visits {
    fn new(setup: &Setup) -> Result<Self, BoxError> {
        let count = Arc::<AtomicU64>::default();
        let watched = count.clone();
        let subscription = setup.records().watch(move |event| {
            let record = match event {
                RecordEvent::All(records) => records.first(),
                RecordEvent::Put(record) => Some(record),
                _ => None,
            };
            watched.store(
                record.map_or(0, |record| record.data.as_u64().unwrap()),
                SeqCst,
            );
        })?;
        let shown = count.clone();
        setup.admin(move |_| std::future::ready(Ok(shown.load(SeqCst).to_string())));
        let flag = setup.condition_flag();
        flag.raise(Condition::notice("counting", "visits are counted"));
        Ok(Self {
            records: setup.records(),
            key: setup.secret_key(),
            count,
            _subscription: subscription,
            _flag: flag,
        })
    }

    async fn respond(&self) -> Flow<Response> {
        let count = self.count.load(SeqCst) + 1;
        self.records.put("all", count, None).await?;
        let key = self.key.derive(b"test").ok_or("no key")?;
        Ok(Response::new(format!("{count} {:?}", &key[..8]).into()))
    }
}

#[derive(Clone, serde::Deserialize, schemars::JsonSchema)]
struct CloneConfig;

#[derive(serde::Deserialize, schemars::JsonSchema)]
struct PlainConfig;

struct WithClone(Visits);

#[plugin]
impl Plugin for WithClone {
    const NAME: &'static str = "visits";
    type Config = CloneConfig;

    fn new(_: CloneConfig, setup: &Setup) -> Result<Self, BoxError> {
        Visits::new(setup).map(Self)
    }

    async fn request_handler(&self, _: &Exchange, _: Request) -> Flow<Response> {
        self.0.respond().await
    }
}

struct WithoutClone(Visits);

#[plugin]
impl Plugin for WithoutClone {
    const NAME: &'static str = "visits";
    type Config = PlainConfig;

    fn new(_: PlainConfig, setup: &Setup) -> Result<Self, BoxError> {
        Visits::new(setup).map(Self)
    }

    async fn request_handler(&self, _: &Exchange, _: Request) -> Flow<Response> {
        self.0.respond().await
    }
}

fn with_clone() -> HookLayer {
    plugin::new::<WithClone>(CloneConfig).unwrap()
}

/// One request a month.
fn quota_config(zone: Option<&str>) -> Value {
    json!({"limit": 1, "period": "month", "by": "global", "zone": zone})
}

fn quota(zone: &str) -> RateLimitLayer {
    RateLimitLayer::new(from_value(quota_config(Some(zone))).unwrap()).unwrap()
}

fn builder(config: Value) -> Builder {
    let mut all = json!({"version": 1, "proxy": {"listen": "127.0.0.1:0", "workers": 1}});
    all.as_object_mut()
        .unwrap()
        .extend(config.as_object().unwrap().clone());
    DGate::builder().config_yaml(all.to_string(), &[])
}

fn with_collection() -> Builder {
    builder(json!({"resources": {"collections": [{"name": "visits"}]}}))
}

fn with_storage(storage: &Path) -> Builder {
    builder(json!({"storage": {"path": storage}})).admin(Admin::on("127.0.0.1:0"))
}

async fn text(service: &impl CompatibleService<Res = Response>) -> String {
    let response = service.clone().oneshot(request("GET", "/a", "")).await;
    let body = response
        .map_err(Into::<BoxError>::into)
        .unwrap()
        .into_body();
    String::from_utf8(axum::body::to_bytes(body, usize::MAX).await.unwrap().into()).unwrap()
}

async fn status(gateway: &RunningGateway, path: &str) -> u16 {
    get(gateway.addresses()[0], path).await.status
}

/// The same layer value serves both gateways, so it must also release the first one's storage.
#[tokio::test]
async fn own_plugin_gets_records_key_endpoint_and_conditions() {
    let layer = with_clone();
    for is_around_router in [false, true] {
        let storage = tempfile::tempdir().unwrap();
        let mut keys = Vec::new();
        for count in ["1", "2"] {
            let builder = with_storage(storage.path());
            let builder = if is_around_router {
                builder.layer(layer.clone())
            } else {
                builder.route("/a", end().layer(layer.clone()))
            };
            let gateway = builder.start_embedded().await.unwrap();
            let admin = gateway.admin_address().unwrap();
            assert!(
                get(admin, "/api/v1/status")
                    .await
                    .text()
                    .contains("visits are counted")
            );

            let body = get(gateway.addresses()[0], "/a").await.text();
            let (visits, key) = body.split_once(' ').unwrap();
            assert_eq!(visits, count, "{body}");
            assert_eq!(
                get(admin, "/api/v1/plugin/visits/count").await.text(),
                count
            );
            keys.push(key.to_owned());
            gateway.shutdown().await.unwrap();
        }
        assert_eq!(keys[0], keys[1]);
    }
}

#[tokio::test]
async fn one_layer_in_two_gateways_keeps_their_state_apart() {
    for stack in [end().layer(with_clone()), end().layer(module(COUNTING))] {
        let first = with_collection()
            .route("/a", stack.clone())
            .build()
            .await
            .unwrap();
        let second = with_collection().route("/a", stack).build().await.unwrap();

        assert!(text(&first).await.starts_with('1'));
        assert!(text(&first).await.starts_with('2'));
        assert!(text(&second).await.starts_with('1'));
    }
}

#[test]
fn plugin_that_uses_its_gateway_needs_a_configuration_that_can_be_copied() {
    let error = plugin::new::<WithoutClone>(PlainConfig).unwrap_err();
    assert!(error.to_string().contains("derive `Clone`"), "{error}");
}

#[tokio::test]
async fn layers_behind_third_party_services_find_their_gateway() {
    for stack in [end().layer(with_clone()), end().layer(module(COUNTING))] {
        let buffered = || ServiceBuilder::new().buffer(8).service(stack.clone());
        let router = axum::Router::new().fallback_service(for_axum::service(stack.clone()));
        let around_router = tower::layer::layer_fn({
            let service = buffered();
            move |_: Pipeline| service.clone()
        });
        let builders = [
            with_collection().route("/a", buffered()),
            with_collection().route("/a", router),
            with_collection().layer(around_router),
        ];
        // The earlier gateways keep running, so that using one of them would be noticed.
        let mut gateways = Vec::new();
        for builder in builders {
            let gateway = builder.build().await.unwrap();
            assert!(text(&gateway).await.starts_with('1'));
            assert!(text(&gateway).await.starts_with('2'));
            gateways.push(gateway);
        }
    }
}

#[test]
fn stored_or_shared_counts_need_a_zone() {
    for config in [
        quota_config(None),
        json!({"limit": 1, "scope": "cluster"}),
        json!({"limit": 1, "window": "24h", "by": "consumer"}),
    ] {
        let error = RateLimitLayer::new(from_value(config).unwrap()).unwrap_err();
        assert!(error.to_string().contains("set `zone`"), "{error}");
    }
}

#[tokio::test]
async fn layer_that_is_created_later_finds_its_counts() {
    let storage = tempfile::tempdir().unwrap();
    for expected in [200, 429] {
        let stack = Arc::new(OnceLock::new());
        let on_demand = service_fn(move |req: Request| {
            stack
                .get_or_init(|| end().layer(quota("tenant")))
                .answer(req)
        });
        let builder = with_storage(storage.path()).route("/**", on_demand);
        let gateway = builder.start_embedded().await.unwrap();

        assert_eq!(status(&gateway, "/").await, expected);
        assert_eq!(status(&gateway, "/").await, 429);
        gateway.shutdown().await.unwrap();
    }
}

/// A zone with `place:` stores its counts as 3.5 did for a layer without a zone.
#[tokio::test]
async fn zone_continues_the_counts_of_an_unambiguous_layer() {
    let storage = tempfile::tempdir().unwrap();
    for (zones, expected) in [
        (&["place:route//a#2"][..], 200),
        (&["orders"], 429),
        // Either layer could be the former one.
        (&["first", "second"], 200),
    ] {
        let stack = zones
            .iter()
            .fold(end(), |stack, zone| stack.layer(quota(zone)));
        let builder = with_storage(storage.path()).route("/a", stack);
        let gateway = builder.start_embedded().await.unwrap();
        assert_eq!(status(&gateway, "/a").await, expected, "{zones:?}");
        gateway.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn layer_shares_zone_with_configured_route() {
    let limit = json!({"limit": 1, "period": "month", "by": "global", "zone": "shared"});
    let plugins = json!([{"name": "rate-limit", "config": limit}, "mock"]);
    let routes = json!([{"name": "b", "paths": ["/b"], "plugins": plugins}]);
    let builder = builder(json!({"resources": {"routes": routes}})).admin(Admin::on("127.0.0.1:0"));
    let builder = builder.route("/a", end().layer(quota("shared")));
    let gateway = builder.start_embedded().await.unwrap();

    assert_eq!(status(&gateway, "/a").await, 200);
    assert_eq!(status(&gateway, "/b").await, 429);
}

#[tokio::test]
async fn setting_that_needs_a_gateway_warns_only_outside_one() {
    let log = Log::capture();
    let gateway = with_collection()
        .route("/a", end().layer(quota("a")))
        .build()
        .await
        .unwrap();
    assert_eq!(text(&gateway).await, "end");
    assert!(log.lines_with("needs a gateway").is_empty());

    assert_eq!(text(&end().layer(quota("a"))).await, "end");
    assert_eq!(log.lines_with("`period` needs a gateway").len(), 1);

    let config = from_value(json!({"limit": 1, "scope": "cluster"})).unwrap();
    <RateLimitLayer as Plugin>::new(config, &Setup::default()).unwrap();
    assert_eq!(
        log.lines_with("its own `Setup`, but `scope` needs a gateway")
            .len(),
        1
    );
}

#[tokio::test]
async fn undeclared_collection_fails_in_a_gateway() {
    let builder = builder(json!({})).route("/a", end().layer(module(COUNTING)));
    let gateway = builder.build().await.unwrap();
    let response = gateway.oneshot(request("GET", "/a", "")).await.unwrap();
    assert_eq!(response.status(), 500);
}

#[tokio::test]
async fn collection_outside_a_gateway_stays_in_memory_with_one_warning() {
    let log = Log::capture();
    let stack = end().layer(module(COUNTING));
    assert_eq!([text(&stack).await, text(&stack).await], ["1", "2"]);
    assert_eq!(log.lines_with("run the module in a gateway").len(), 1);
}

#[tokio::test]
async fn module_on_its_own_thread_reads_each_gateways_secret() {
    let resource = json!({
        "name": "m",
        "isolation": "thread",
        "env": {"TOKEN": {"secret": "token"}},
        "source": "export default { fetch: (_, env) => new Response(String(env.TOKEN)) }",
    });
    let module = dgate::js::JsModule::compile("m", &[from_value(resource).unwrap()]).unwrap();
    let stack = end().layer(module);
    for value in ["first value", "second value"] {
        let secrets = json!([{"name": "token", "data": value}]);
        let builder = builder(json!({"resources": {"secrets": secrets}}));
        let gateway = builder.route("/a", stack.clone()).build().await.unwrap();
        assert_eq!(text(&gateway).await, value);
    }

    let log = Log::capture();
    assert_eq!(text(&stack).await, "undefined");
    assert_eq!(log.lines_with("env.TOKEN is not set").len(), 1);
}

#[tokio::test]
async fn task_of_mounted_gateway_does_not_use_the_outer_gateway() {
    for stack in [end().layer(with_clone()), end().layer(module(COUNTING))] {
        let in_task = service_fn({
            let stack = stack.clone();
            move |req: Request| {
                let stack = stack.clone();
                async move { tokio::spawn(async move { stack.answer(req).await }).await? }
            }
        });
        let inner = with_collection()
            .route("/inner", in_task)
            .build()
            .await
            .unwrap();
        let outer = with_collection()
            .route("/outer", stack)
            .route("/inner", inner)
            .admin(Admin::on("127.0.0.1:0"));
        let outer = outer.start_embedded().await.unwrap();

        for (path, count) in [
            ("/outer", '1'),
            ("/inner", '1'),
            ("/inner", '2'),
            ("/outer", '2'),
        ] {
            let body = get(outer.addresses()[0], path).await.text();
            assert!(body.starts_with(count), "{path}: {body}");
        }
    }
}

#[tokio::test]
async fn quota_around_attempts_is_restored_whichever_route_uses_it_first() {
    let upstream = TestUpstream::echo();
    let storage = tempfile::tempdir().unwrap();
    let layer = quota("attempts");
    let resources = json!({
        "services": [{"name": "up", "urls": [upstream.url()]}],
        "routes": [{"name": "b", "paths": ["/configured"], "service": "up"}],
    });
    for (path, expected) in [("/code", 200), ("/configured", 429)] {
        let builder = builder(json!({"storage": {"path": storage.path()}, "resources": resources}))
            .admin(Admin::on("127.0.0.1:0"))
            .upstream_layer(layer.clone())
            .proxy("/code", upstream.url());
        let gateway = builder.start_embedded().await.unwrap();
        assert_eq!(status(&gateway, path).await, expected);
        gateway.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn concurrency_limits_with_one_zone_share_their_slots() {
    let limit = || {
        let config = json!({"max_inflight": 1, "zone": "shared"});
        ConcurrencyLimitLayer::new(from_value(config).unwrap())
    };
    let endless = Pipeline::handler(async |_: Exchange| {
        axum::body::Body::from_stream(futures_util::stream::pending::<Result<String, BoxError>>())
    });
    let builder = builder(json!({}))
        .route("/endless", endless.layer(limit()))
        .route("/a", end().layer(limit()));
    let gateway = builder.build().await.unwrap();
    let call = |path: &'static str| gateway.clone().oneshot(request("GET", path, ""));

    let open = call("/endless").await.unwrap();
    assert_eq!(call("/a").await.unwrap().status(), 503);
    drop(open);
    assert_eq!(text(&gateway).await, "end");
}

/// Reports a number that is known when the plugin is created.
struct Rules {
    _loaded: dgate::metrics::Gauge,
}

#[plugin]
impl Plugin for Rules {
    const NAME: &'static str = "rules";
    type Config = CloneConfig;

    fn new(_: CloneConfig, setup: &Setup) -> Result<Self, BoxError> {
        let loaded = setup.gauge("rules_loaded", &[]);
        loaded.set(5);
        Ok(Self { _loaded: loaded })
    }

    async fn request_handler(&self, _: &Exchange, _: Request) -> Flow<Response> {
        Ok(Response::new("rules".into()))
    }
}

#[tokio::test]
async fn gauge_of_a_layer_counts_once() {
    let builder = builder(json!({})).admin(Admin::on("127.0.0.1:0")).route(
        "/a",
        end().layer(plugin::new::<Rules>(CloneConfig).unwrap()),
    );
    let gateway = builder.start_embedded().await.unwrap();

    let metrics = get(gateway.admin_address().unwrap(), "/metrics")
        .await
        .text();
    let series = metrics
        .lines()
        .find(|line| line.starts_with("rules_loaded"));
    assert_eq!(series, Some("rules_loaded 5"));
}

#[test]
fn layer_cannot_refer_to_a_secret() {
    let template = json!({"set": {"headers": {"x-key": "${secret:smtp}"}}});
    let plain = json!({"key_names": ["${secret:name}"]});
    let oidc =
        json!({"issuer": "https://id.test", "client_id": "a", "client_secret": "${secret:a}"});
    for error in [
        plugin::new::<RequestTransform>(from_value(template).unwrap())
            .unwrap_err()
            .to_string(),
        plugin::new::<dgate_plugin_key_auth::KeyAuth>(from_value(plain).unwrap())
            .unwrap_err()
            .to_string(),
        plugin::new::<dgate_plugin_oidc::Oidc>(from_value(oidc).unwrap())
            .unwrap_err()
            .to_string(),
        Sensitive::new(vec!["${secret:token}"])
            .unwrap_err()
            .to_string(),
        from_value::<Sensitive<String>>(json!("${secret:token}"))
            .unwrap_err()
            .to_string(),
    ] {
        assert!(error.contains("`RouteMatch::plugin`"), "{error}");
    }
}
