//! Tests that a client cannot supply the identity headers that any route gives a service, and that
//! the gateway's own cookies reach no service.

use super::assert_received_headers;
use dgate_tests::client::{DEADLINE, poll_until, send_raw};
use dgate_tests::fixtures::{bundle, plugin, route, route_to};
use dgate_tests::gateway::TestGateway;
use dgate_tests::tables::send;
use dgate_tests::upstream::{ClosedPort, RecordedRequest, TestUpstream};
use fastrand::Rng;
use http::Response;
use serde_json::{Value, json};
use std::collections::BTreeSet;

const KEY: &str = "the-key-of-ann";

/// Three services with an upstream each, and an authentication service that admits everyone as `ann`.
struct Backends {
    upstreams: [TestUpstream; 3],
    auth: TestUpstream,
}

impl Backends {
    fn start() -> Self {
        let auth = TestUpstream::with(async |_| {
            Response::builder()
                .header("remote-user", "ann")
                .header("x-user", "ann")
                .body("")
                .unwrap()
        });
        let upstreams = [(); 3].map(|()| TestUpstream::echo());
        Self { upstreams, auth }
    }

    fn forward_auth(&self) -> Value {
        plugin(
            "forward-auth",
            json!({"address": self.auth.url(), "timeout": "60s"}),
        )
    }

    /// A `forward-auth` whose only upstream header is `X-User`.
    fn forward_auth_for_x_user(&self) -> Value {
        let mut entry = self.forward_auth();
        entry["config"]["upstream_headers"] = json!(["X-User"]);
        entry
    }

    /// A bundle with these routes, the services `s0` to `s2`, and the consumer `ann`.
    fn bundle(&self, routes: &[Value]) -> Value {
        let services = self.upstreams.iter().enumerate();
        let services: Vec<_> = services
            .map(|(at, upstream)| json!({"name": format!("s{at}"), "urls": [upstream.url()]}))
            .collect();
        let ann = json!({"name": "ann", "credentials": [{"key": KEY}]});
        bundle(json!({"services": services, "routes": routes, "consumers": [ann]}))
    }
}

fn set_header(name: &str, text: &str) -> Value {
    plugin(
        "request-transform",
        json!({"set": {"headers": {name: text}}}),
    )
}

fn rename_header(old: &str, new: &str) -> Value {
    plugin(
        "request-transform",
        json!({"rename": {"headers": {old: new}}}),
    )
}

/// The route `/private` to `s0`.
fn private_route(plugins: Value) -> Value {
    route("private", json!({"service": "s0", "plugins": plugins}))
}

fn push(list: &mut Value, item: Value) {
    list.as_array_mut().unwrap().push(item);
}

async fn assert_ok(gateway: &TestGateway, request: &str) {
    let reply = send(gateway, request).await;
    assert_eq!(reply.status, 200, "{request}: {}", reply.text());
}

#[tokio::test]
async fn removes_header_only_on_routes_to_same_server() {
    let backends = Backends::start();
    let [app, other, _] = &backends.upstreams;
    let mut resources = backends.bundle(&[
        private_route(json!([backends.forward_auth()])),
        route_to("hooks", "s0"),
        route_to("slow", "slow"),
        route_to("other", "s1"),
    ]);
    let same_server = json!({"name": "slow", "urls": [app.url()]});
    push(&mut resources["services"], same_server);
    let gateway = TestGateway::start(resources);
    for (path, upstream, expected) in [
        ("hooks", app, None),
        ("slow", app, None),
        ("other", other, Some("root")),
    ] {
        let request = format!("GET /{path}\nRemote-User: root\nRemote_Groups: root");
        assert_ok(&gateway, &request).await;
        let expected = json!({"remote-user": expected, "remote_groups": expected});
        assert_received_headers(upstream, expected);
    }
}

#[tokio::test]
async fn removes_default_families_that_forward_auth_does_not_list() {
    let backends = Backends::start();
    let gateway = TestGateway::start(backends.bundle(&[
        private_route(json!([backends.forward_auth_for_x_user()])),
        route_to("hooks", "s0"),
    ]));
    for path in ["private", "hooks"] {
        let request = format!("GET /{path}\nRemote-Groups: root\nX-Authentik-Uid: 0");
        assert_ok(&gateway, &request).await;
        let expected = json!({"remote-groups": null, "x-authentik-uid": null});
        assert_received_headers(&backends.upstreams[0], expected);
    }
}

#[tokio::test]
async fn follows_change_of_one_route() {
    let backends = Backends::start();
    let gateway = TestGateway::start(backends.bundle(&[
        route_to("hooks", "s0"),
        route_to("a", "s1"),
        route_to("b", "s1"),
    ]));
    let with_plan = json!(["key-auth", set_header("X-Plan", "{consumer.name}")]);
    for (plugins, expected) in [(with_plan, None), (json!(["key-auth"]), Some("gold"))] {
        let change = json!({"routes": [private_route(plugins)]});
        gateway.apply(bundle(change)).await;
        assert_ok(&gateway, "GET /hooks\nX-Plan: gold").await;
        assert_received_headers(&backends.upstreams[0], json!({"x-plan": expected}));
    }
}

#[tokio::test]
async fn removes_header_from_trailers_on_public_route() {
    let backends = Backends::start();
    let gateway = TestGateway::start(backends.bundle(&[
        private_route(json!([backends.forward_auth()])),
        route_to("hooks", "s0"),
    ]));
    let request = "POST /hooks HTTP/1.1\r\nHost: a.test\r\nTransfer-Encoding: chunked\r\n\
                   Trailer: Remote-User, X-Sum\r\n\r\n1\r\na\r\n0\r\nRemote-User: root\r\nX-Sum: 1\r\n\r\n";
    assert_eq!(send_raw(gateway.addr(), request).await.status, 200);
    let received = backends.upstreams[0].requests().pop().unwrap();
    let trailers = received.trailers.unwrap();
    assert_eq!(trailers.keys().collect::<Vec<_>>(), ["x-sum"]);
}

#[tokio::test]
async fn keeps_credentials_and_forwarding_headers() {
    let backends = Backends::start();
    let app = &backends.upstreams[0];
    let mut forward_auth = backends.forward_auth();
    forward_auth["config"]["upstream_headers"] = json!(["Authorization", "X-Forwarded-*"]);
    let exchanges_key = json!(["key-auth", set_header("apikey", "for-{consumer.name}")]);
    let gateway = TestGateway::start(backends.bundle(&[
        private_route(json!([forward_auth])),
        route("api", json!({"service": "s0", "plugins": exchanges_key})),
        route_to("hooks", "s0"),
    ]));
    assert_ok(&gateway, &format!("GET /api\napikey: {KEY}")).await;
    assert_received_headers(app, json!({"apikey": "for-ann"}));

    let request = "GET /hooks\napikey: for-ann\nAuthorization: Bearer own";
    assert_ok(&gateway, request).await;
    let expected =
        json!({"apikey": null, "authorization": "Bearer own", "x-forwarded-for": "127.0.0.1"});
    assert_received_headers(app, expected);
}

#[tokio::test]
async fn placeholder_has_header_from_forward_auth() {
    let backends = Backends::start();
    let app = &backends.upstreams[0];
    let mut private = private_route(json!([backends.forward_auth()]));
    private["upstream_path"] = "/users/{request.header.remote-user}".into();
    let copy = set_header("X-Login", "{request.header.remote-user}");
    let public = route("hooks", json!({"service": "s0", "plugins": [copy]}));
    let gateway = TestGateway::start(backends.bundle(&[private, public]));

    assert_ok(&gateway, "GET /private\nRemote-User: root").await;
    assert_eq!(app.requests().pop().unwrap().path(), "/users/ann");
    assert_ok(&gateway, "GET /hooks\nRemote-User: root").await;
    assert_received_headers(app, json!({"x-login": null}));
}

#[tokio::test]
async fn withholds_only_cookies_that_this_gateway_owns() {
    let backends = Backends::start();
    let blog = &backends.upstreams[1];
    let mut resources = backends.bundle(&[route_to("blog", "s1")]);
    let gateway = TestGateway::start(resources.clone());
    let cookies = "a=1; dgate_oidc_s=1; __Host-dgate_oidc_s_1=1; node=0123456789abcdef; node=own";
    let request = format!("GET /blog\nCookie: {cookies}");

    // The upstream may be another gateway, which has set these cookies.
    assert_ok(&gateway, &request).await;
    assert_received_headers(blog, json!({"cookie": cookies}));

    resources["services"][0]["load_balancer"] = json!({"sticky": "node"});
    resources["namespaces"] = json!([{"name": "default"}, {"name": "team"}]);
    let plugins = json!([oidc(&backends), "mock"]);
    let login = route("login", json!({"namespace": "team", "plugins": plugins}));
    push(&mut resources["routes"], login);
    gateway.apply(resources).await;
    assert_ok(&gateway, &request).await;
    assert_received_headers(blog, json!({"cookie": "a=1; node=own"}));
}

#[tokio::test]
async fn withholds_cookie_of_challenge() {
    let backends = Backends::start();
    let secret = "a-random-string-of-at-least-32-characters";
    let challenge = plugin("module/challenge", json!({"secret": secret}));
    let mut resources =
        backends.bundle(&[private_route(json!([challenge])), route_to("blog", "s1")]);
    resources["modules"] = json!([{"name": "challenge", "package": "dgate/challenge"}]);
    let gateway = TestGateway::start(resources);
    assert_ok(&gateway, "GET /blog\nCookie: dgate_challenge=1; a=1").await;
    assert_received_headers(&backends.upstreams[1], json!({"cookie": "a=1"}));
}

/// An `oidc` plugin at which nobody logs in.
fn oidc(backends: &Backends) -> Value {
    let config = json!({"issuer": backends.auth.url(), "client_id": "shop"});
    plugin("oidc", config)
}

const SEED_COUNT: u64 = 6;
const ROUTE_COUNT: usize = 5;
/// Each round changes one route.
const ROUND_COUNT: usize = 4;

/// The headers in which a [`random_chain`] may name the user.
const IDENTITY_HEADERS: [&str; 5] = ["Remote-User", "X-User", "X-Plan", "X-Name", "X-Login"];

fn random_chain(rng: &mut Rng, backends: &Backends) -> Value {
    let forward_auth = backends.forward_auth();
    let copy = set_header("X-Login", "{request.header.remote-user}");
    match rng.u8(..9) {
        0 => json!([forward_auth]),
        1 => json!([backends.forward_auth_for_x_user()]),
        2 => json!([forward_auth, rename_header("Remote-User", "X-Login")]),
        3 => json!(["key-auth", set_header("X-Plan", "{consumer.name}")]),
        4 => json!(["key-auth", rename_header("X-Consumer-Username", "X-Name")]),
        5 => json!([forward_auth, copy]),
        _ => json!([]),
    }
}

/// A route that reaches the upstream with the index `target`.
struct RandomRoute {
    spec: Value,
    target: usize,
}

fn random_route(rng: &mut Rng, backends: &Backends, index: usize) -> RandomRoute {
    let target = rng.usize(..3);
    let reached = format!("s{target}");
    let other = format!("s{}", (target + 1) % 3);
    let mut plugins = random_chain(rng, backends);
    let service = match rng.u8(..6) {
        0 => {
            let rules = json!([{"backends": [{"service": reached}]}]);
            let split = plugin("traffic-split", json!({"rules": rules}));
            push(&mut plugins, split);
            other
        }
        1 => {
            push(&mut plugins, plugin("mirror", json!({"service": reached})));
            other
        }
        2 => {
            let choose = plugin("module/choose", json!({"service": reached}));
            push(&mut plugins, choose);
            other
        }
        3 => format!("down{target}"),
        _ => reached,
    };
    let fields = json!({"service": service, "plugins": plugins});
    let spec = route(&format!("r{index}"), fields);
    RandomRoute { spec, target }
}

/// Everything that the random routes use. The services `down0` to `down2` fall back to `s0` to `s2`.
fn shared_resources(backends: &Backends, closed: &[ClosedPort; 3]) -> Value {
    let login = route("login", json!({"plugins": [oidc(backends), "mock"]}));
    let mut resources = backends.bundle(&[login]);
    for (at, port) in closed.iter().enumerate() {
        let fallback = json!({"service": format!("s{at}")});
        let service = json!({
            "name": format!("down{at}"),
            "urls": [format!("http://{}", port.addr())],
            "circuit_breaker": {"consecutive_failures": 1, "open_for": "60s", "fallback": fallback},
        });
        push(&mut resources["services"], service);
    }
    let source = "export const requestHandler = (ctx) => ctx.next(ctx.request, { service: ctx.config.service });";
    resources["modules"] = json!([{"name": "choose", "source": source}]);
    resources
}

/// Sends forged headers to a route, until its target has received a request.
async fn send_forged(gateway: &TestGateway, upstream: &TestUpstream, target: &str) {
    let mut request = format!("GET {target}\napikey: {KEY}\nCookie: dgate_oidc_s=forged; a=1");
    for name in IDENTITY_HEADERS {
        let variant = name.replace('-', "_");
        request += &format!("\n{name}: forged\n{variant}: forged");
    }
    request += "\nX-Other: own";
    poll_until(DEADLINE, target, async || {
        send(gateway, &request).await;
        upstream.requests().iter().any(|req| req.path() == target)
    })
    .await;
}

/// The names of the headers with this value, as an application behind CGI would see them.
fn names_with_value(requests: &[RecordedRequest], expected: &str) -> BTreeSet<String> {
    let headers = requests.iter().flat_map(|req| &req.headers);
    headers
        .filter(|(_, value)| value.as_bytes() == expected.as_bytes())
        .map(|(name, _)| name.as_str().replace('_', "-"))
        .collect()
}

#[tokio::test]
async fn no_service_receives_identity_or_session_from_client() {
    let mut asserted: BTreeSet<String> = BTreeSet::new();
    for seed in 0..SEED_COUNT {
        let mut rng = Rng::with_seed(seed);
        let backends = Backends::start();
        let closed = [(); 3].map(|()| ClosedPort::new());
        let gateway = TestGateway::start(shared_resources(&backends, &closed));
        let mut routes: Vec<_> = (0..ROUTE_COUNT)
            .map(|index| random_route(&mut rng, &backends, index))
            .collect();
        for round in 0..ROUND_COUNT {
            let changed = rng.usize(..ROUTE_COUNT);
            routes[changed] = random_route(&mut rng, &backends, changed);
            let specs: Value = routes.iter().map(|route| route.spec.clone()).collect();
            gateway.apply(bundle(json!({"routes": specs}))).await;

            let query = format!("?round={round}");
            for (index, route) in routes.iter().enumerate() {
                let upstream = &backends.upstreams[route.target];
                send_forged(&gateway, upstream, &format!("/r{index}{query}")).await;
            }
            for upstream in &backends.upstreams {
                let mut requests = upstream.requests();
                requests.retain(|req| req.path().ends_with(&query));
                let context = format!("seed {seed}, round {round}: {specs}");
                let genuine = names_with_value(&requests, "ann");
                let forged = names_with_value(&requests, "forged");
                assert!(genuine.is_disjoint(&forged), "{forged:?} with {context}");
                for req in &requests {
                    assert_eq!(req.header("cookie"), Some("a=1"), "{context}");
                    assert_eq!(req.header("x-other"), Some("own"), "{context}");
                }
                asserted.extend(genuine);
            }
        }
    }
    for name in IDENTITY_HEADERS {
        let name = name.to_ascii_lowercase();
        assert!(asserted.contains(&name), "no route has set {name}");
    }
}
