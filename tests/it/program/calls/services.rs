//! A service's plugins and values belong to that service, whether a split, a mirror or a fallback
//! reaches it. `invariants.rs` checks the secrets on random chains.

use super::{ANN, Backend, configured, get};
use dgate::DGate;
use dgate_tests::client::{DEADLINE, poll_until, send_head};
use dgate_tests::fixtures::{bundle, plugin, with_fields};
use dgate_tests::gateway::TestGateway;
use dgate_tests::tables::send;
use dgate_tests::upstream::{ClosedPort, TestUpstream};
use serde_json::{Value, json};

const URL: &str = "http://a.test/page";

/// How requests get from one service to another.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Link {
    Split,
    Mirror,
    Fallback,
}

impl Link {
    pub(super) const ALL: [Self; 3] = [Self::Split, Self::Mirror, Self::Fallback];

    /// Makes `service` pass its requests to the service `to`. A fallback applies once a request has
    /// failed at `down`.
    pub(super) fn add(self, service: &mut Value, to: &str, down: &ClosedPort) {
        let entry = match self {
            Self::Split => split_to(to),
            Self::Mirror => plugin("mirror", json!({"service": to})),
            Self::Fallback => {
                service["urls"] = json!([format!("http://{}", down.addr())]);
                service["retry"] = json!({"attempts": 0});
                service["circuit_breaker"] = json!({"consecutive_failures": 1, "open_for": "5m", "fallback": {"service": to}});
                return;
            }
        };
        service["plugins"].as_array_mut().unwrap().push(entry);
    }
}

fn split_to(service: &str) -> Value {
    plugin(
        "traffic-split",
        json!({"rules": [{"backends": [{"service": service}]}]}),
    )
}

pub(super) fn set_headers(headers: Value) -> Value {
    plugin("request-transform", json!({"set": {"headers": headers}}))
}

/// A route to the service `first`, and the service `second`. Both have this URL and these plugins.
fn two_services(first: (&str, Value), second: (&str, Value)) -> Value {
    json!({
        "services": [
            {"name": "first", "urls": [first.0], "plugins": first.1},
            {"name": "second", "urls": [second.0], "plugins": second.1},
        ],
        "routes": [{"name": "all", "paths": ["/**"], "service": "first"}],
    })
}

/// Starts a gateway in which `first` passes its requests to `second`.
async fn linked(mut resources: Value, link: Link, down: &ClosedPort) -> DGate {
    link.add(&mut resources["services"][0], "second", down);
    let gateway = configured(resources).build().await.unwrap();
    if link == Link::Fallback {
        get(&gateway, URL, &[ANN]).await;
    }
    gateway
}

async fn wait_for_request(backend: &Backend) {
    poll_until(DEADLINE, "a request", async || {
        !backend.seen.lock().unwrap().is_empty()
    })
    .await;
}

#[tokio::test]
async fn other_service_authenticates_its_requests() {
    let down = ClosedPort::new();
    for link in Link::ALL {
        let first = Backend::start("first").await;
        let second = Backend::start("second").await;
        let resources = two_services((&first.url, json!([])), (&second.url, json!(["key-auth"])));
        let gateway = linked(resources, link, &down).await;

        let expected = if link == Link::Mirror { 200 } else { 401 };
        assert_eq!(get(&gateway, URL, &[]).await.status(), expected, "{link:?}");
        assert_eq!(get(&gateway, URL, &[ANN]).await.status(), 200, "{link:?}");
        wait_for_request(&second).await;
        for consumer in second.take_values("x-consumer-username") {
            assert_eq!(consumer, "ann", "{link:?}");
        }
    }
}

#[tokio::test]
async fn other_service_reads_credential_that_the_first_has_hidden() {
    let down = ClosedPort::new();
    for link in Link::ALL {
        let first = Backend::start("first").await;
        let second = Backend::start("second").await;
        let guard = json!(["key-auth"]);
        let resources = two_services((&first.url, guard.clone()), (&second.url, guard));
        let gateway = linked(resources, link, &down).await;

        assert_eq!(get(&gateway, URL, &[]).await.status(), 401, "{link:?}");
        assert_eq!(get(&gateway, URL, &[ANN]).await.status(), 200, "{link:?}");
        wait_for_request(&second).await;
        assert_eq!(second.take_values("apikey")[0], "", "{link:?}");
    }
}

#[tokio::test]
async fn other_service_gets_repeated_header_that_a_module_has_copied() {
    let backend = Backend::start("app").await;
    let plugins = json!(["module/copy", split_to("second")]);
    let mut resources = two_services((&backend.url, plugins), (&backend.url, json!([])));
    let source = "export function requestModifier({ request: { headers } }) {
        headers.set('baggage', headers.get('baggage'));
    }";
    resources["modules"] = json!([{"name": "copy", "source": source}]);
    let gateway = TestGateway::start(resources);

    let headers = "host: a.test\r\nbaggage: a=1\r\nbaggage: b=2\r\n";
    send_head(gateway.addr(), "GET", "/page", headers).await;
    assert_eq!(backend.take_values("baggage"), ["a=1, b=2"]);
}

#[tokio::test]
async fn other_service_gets_no_replaced_value_except_credentials() {
    let down = ClosedPort::new();
    for link in Link::ALL {
        let first = Backend::start("first").await;
        let second = Backend::start("second").await;
        let transform = set_headers(json!({"x-tenant": "acme", "authorization": "Bearer first"}));
        let resources = two_services((&first.url, json!([transform])), (&second.url, json!([])));
        let gateway = linked(resources, link, &down).await;
        second.take_requests();

        let sent = [("x-tenant", "another"), ("authorization", "Bearer client")];
        get(&gateway, URL, &sent).await;
        wait_for_request(&second).await;
        let headers = second.take_requests().remove(0).headers;
        assert_eq!(headers.get("x-tenant"), None, "{link:?}");
        assert_eq!(headers["authorization"], "Bearer client", "{link:?}");
    }
}

#[tokio::test]
async fn canary_falls_back_to_the_service_that_split_the_request() {
    let down = ClosedPort::new();
    let first = Backend::start("first").await;
    let mut resources = two_services(
        (&first.url, json!([set_headers(json!({"x-first": "1"}))])),
        (&first.url, json!([set_headers(json!({"x-second": "2"}))])),
    );
    Link::Fallback.add(&mut resources["services"][1], "first", &down);
    let gateway = linked(resources, Link::Split, &down).await;
    get(&gateway, URL, &[]).await;

    assert_eq!(get(&gateway, URL, &[]).await.status(), 200);
    let headers = first.take_requests().pop().unwrap().headers;
    assert_eq!(headers["x-first"], "1");
    assert_eq!(headers.get("x-second"), None);
}

#[tokio::test]
async fn route_cache_does_not_bypass_plugins_of_split_service() {
    let app = Backend::start("app").await;
    let limit = plugin("rate-limit", json!({"limit": 1, "window": "1h"}));
    for plugins in [
        json!(["cache", split_to("second")]),
        json!([split_to("second"), "cache"]),
    ] {
        let mut resources = two_services((&app.url, json!([])), (&app.url, json!([limit])));
        resources["routes"][0]["plugins"] = plugins;
        let gateway = configured(resources).build().await.unwrap();
        assert_eq!(get(&gateway, URL, &[]).await.status(), 200);
        assert_eq!(get(&gateway, URL, &[]).await.status(), 429);
    }
}

#[tokio::test]
async fn context_names_the_selected_service() {
    let name_service = "export const position = 'last';
        export function requestHandler(ctx) {
            const headers = { 'x-service': `${ctx.service.name} ${ctx.service.urls}` };
            return ctx.next(ctx.request, { headers });
        }";
    let choose =
        "export const requestHandler = (ctx) => ctx.next(ctx.request, { service: 'second' });";
    let first = Backend::start("first").await;
    let second = Backend::start("second").await;
    for (on_route, on_second) in [
        (json!(["module/name", split_to("second")]), json!([])),
        (json!(["module/choose", "module/name"]), json!([])),
        (json!([split_to("second")]), json!(["module/name"])),
        (json!(["module/choose"]), json!(["module/name"])),
    ] {
        let mut resources = two_services((&first.url, json!([])), (&second.url, on_second));
        resources["routes"][0]["plugins"] = on_route.clone();
        resources["modules"] =
            json!([{"name": "name", "source": name_service}, {"name": "choose", "source": choose}]);
        get(&configured(resources).build().await.unwrap(), URL, &[]).await;
        let expected = format!("second {}", second.url);
        assert_eq!(second.take_values("x-service"), [expected], "{on_route}");
    }
}

#[tokio::test]
async fn rejects_forwarding_a_body_that_the_service_changes() {
    let down = ClosedPort::new();
    let upstream = TestUpstream::echo();
    let gateway = TestGateway::start(json!({}));
    let transform = plugin(
        "request-transform",
        json!({"add": {"json": {"/key": "first"}}}),
    );
    for link in Link::ALL {
        let url = upstream.url();
        let mut resources = two_services((&url, json!([transform])), (&url, json!([])));
        link.add(&mut resources["services"][0], "second", &down);
        let change = Some(bundle(resources));
        let reply = gateway.admin("POST", "/api/v1/apply", change).await;
        assert_eq!(reply.status, 422, "{link:?}");
        assert!(
            reply.text().contains("changes the request body"),
            "{}",
            reply.text()
        );
    }
}

#[tokio::test]
async fn follows_changes_of_the_other_services_plugins() {
    let upstream = TestUpstream::echo();
    let url = upstream.url();
    let secrets = |data: &str| json!({"secrets": [{"name": "key", "data": data}]});
    let modules = |value: &str| {
        let source = format!(
            "export function requestModifier(ctx) {{ ctx.request.headers.set('x-module', '{value}'); }}"
        );
        json!({"modules": [{"name": "label", "source": source}]})
    };
    let plugins = json!([
        set_headers(json!({"x-key": "${secret:key}"})),
        "module/label"
    ]);
    let mut resources = two_services((&url, json!([split_to("second")])), (&url, plugins));
    resources = with_fields(resources, &secrets("one"));
    resources = with_fields(resources, &modules("one"));
    let gateway = TestGateway::start(bundle(resources));

    for (change, header) in [(secrets("two"), "x-key"), (modules("two"), "x-module")] {
        gateway.apply(change).await;
        assert_eq!(send(&gateway, "GET /").await.status, 200);
        let received = upstream.requests().pop().unwrap();
        assert_eq!(received.header(header), Some("two"));
    }
}

#[tokio::test]
async fn other_service_gets_only_the_identity_from_an_authentication_module() {
    let source = "export const credentials = [{ cookie: 'session', hide: true }];
        export const authenticate = () => ({ name: 'bob' });
        export function requestModifier(ctx) {
            ctx.request.headers.set('x-first', 'secret');
            ctx.request.headers.set('x-user', 'bob');
        }";
    let choose =
        "export const requestHandler = (ctx) => ctx.next(ctx.request, { service: 'second' });";
    for chooser in [split_to("second"), json!("module/choose")] {
        let first = Backend::start("first").await;
        let second = Backend::start("second").await;
        let guard = json!(["module/login"]);
        let mut resources = two_services((&first.url, guard), (&second.url, json!([])));
        resources["routes"][0]["plugins"] = json!([chooser]);
        resources["modules"] =
            json!([{"name": "login", "source": source}, {"name": "choose", "source": choose}]);
        let gateway = configured(resources).build().await.unwrap();

        let sent = [("x-user", "root"), ("cookie", "session=1; theme=dark")];
        assert_eq!(get(&gateway, URL, &sent).await.status(), 200, "{chooser}");
        let headers = second.take_requests().remove(0).headers;
        assert_eq!(headers["x-consumer-username"], "bob", "{chooser}");
        assert_eq!(headers["cookie"], "theme=dark", "{chooser}");
        assert_eq!(headers.get("x-first"), None, "{chooser}");
        assert_eq!(headers.get("x-user"), None, "{chooser}");
    }
}

/// Adds `key-auth` and `upstream-jwt` to the first route. The token is sent in `X-Identity`.
fn issue_tokens(resources: &mut Value) {
    let config = json!({"secret": "s".repeat(32), "header": "X-Identity"});
    resources["routes"][0]["plugins"] = json!(["key-auth", plugin("module/issuer", config)]);
    resources["modules"] = json!([{"name": "issuer", "package": "dgate/upstream-jwt"}]);
}

#[tokio::test]
async fn header_of_upstream_jwt_is_removed_on_public_routes() {
    let app = Backend::start("app").await;
    let mut resources = two_services((&app.url, json!([])), (&app.url, json!([])));
    issue_tokens(&mut resources);
    let public = json!({"name": "hooks", "paths": ["/hooks/**"], "service": "first"});
    resources["routes"].as_array_mut().unwrap().push(public);
    let gateway = configured(resources).build().await.unwrap();

    get(&gateway, "http://a.test/hooks/1", &[("x-identity", "own")]).await;
    assert_eq!(app.take_values("x-identity"), [""]);
}

#[tokio::test]
async fn upstream_jwt_of_the_route_issues_a_token_for_the_other_service() {
    let source = "export function requestModifier({ request }) {
            const claims = request.headers.get('x-identity').split('.')[1];
            request.headers.set('x-audience', JSON.parse(Buffer.from(claims, 'base64url').toString()).aud);
        }";
    let down = ClosedPort::new();
    for link in Link::ALL {
        let first = Backend::start("first").await;
        let second = Backend::start("second").await;
        let reader = json!(["module/audience"]);
        let mut resources = two_services((&first.url, json!([])), (&second.url, reader));
        issue_tokens(&mut resources);
        let module = json!({"name": "audience", "source": source});
        resources["modules"].as_array_mut().unwrap().push(module);
        let gateway = linked(resources, link, &down).await;

        assert_eq!(get(&gateway, URL, &[ANN]).await.status(), 200, "{link:?}");
        wait_for_request(&second).await;
        assert_eq!(second.take_values("x-audience")[0], "second", "{link:?}");
    }
}

#[tokio::test]
async fn module_of_mirror_service_can_request_an_access_token() {
    let provider = TestUpstream::with(|_| async {
        http::Response::new(r#"{"access_token": "second"}"#.to_owned())
    });
    let first = Backend::start("first").await;
    let second = Backend::start("second").await;
    let config =
        json!({"url": provider.url(), "client_id": "gateway", "client_secret": "a-client-secret"});
    let token = json!([plugin("module/token", config)]);
    let mut resources = two_services((&first.url, json!([])), (&second.url, token));
    resources["modules"] = json!([{"name": "token", "package": "dgate/oauth2-client-credentials", "permissions": {"net": [provider.addr()]}}]);
    let gateway = linked(resources, Link::Mirror, &ClosedPort::new()).await;

    get(&gateway, URL, &[]).await;
    wait_for_request(&second).await;
    assert_eq!(second.take_values("authorization"), ["Bearer second"]);
}

#[tokio::test]
async fn copy_passes_forward_auth_that_has_admitted_the_original() {
    let auth = TestUpstream::echo();
    let first = Backend::start("first").await;
    let second = Backend::start("second").await;
    let guard = json!([plugin("forward-auth", json!({"address": auth.url()}))]);
    let resources = two_services((&first.url, guard.clone()), (&second.url, guard));
    let gateway = linked(resources, Link::Mirror, &ClosedPort::new()).await;

    assert_eq!(get(&gateway, URL, &[]).await.status(), 200);
    wait_for_request(&second).await;
    assert_eq!(auth.requests().len(), 1);
}
