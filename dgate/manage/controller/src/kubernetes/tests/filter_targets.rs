//! Tests Filters that attach themselves with `targetRefs`, and their `backend` settings.

use super::filters::USE;
use super::fixture::Fixture;
use super::routes::{list, prefix, rule};
use dgate_model::resource::Kind;
use serde_json::{Value, json};

const ROUTE: &str = "{group: gateway.networking.k8s.io, kind: HTTPRoute, name: web}";
const GATEWAY: &str = "{group: gateway.networking.k8s.io, kind: Gateway, name: edge}";
const SERVICE: &str = "{group: '', kind: Service, name: b}";

fn put(fixture: &mut Fixture, name: &str, target: &str, fields: &str) {
    let spec = format!("{{targetRefs: [{target}], {fields}}}");
    fixture.put(&format!("Filter {name}"), &spec);
}

/// The route `web` has the rules `/` and `/admin`, and the route `other` has `/other`.
async fn two_routes() -> Fixture {
    let mut fixture = Fixture::new().await;
    let named = rule("b", &prefix("/admin"), "").replacen('{', "{name: admin, ", 1);
    fixture.route("web", &list(&[rule("a", "", ""), named]));
    fixture.route("other", &list(&[rule("c", &prefix("/other"), "")]));
    fixture
}

async fn expect(fixture: &mut Fixture, [root, admin, other]: [&str; 3]) {
    fixture
        .expect(&[("/", root), ("/admin", admin), ("/other", other)])
        .await;
}

/// Returns the gateway's service for a Service of the namespace `shop`.
async fn service(fixture: &Fixture, name: &str) -> Value {
    let start = format!("shop.{name}.");
    let mut keys = fixture.desired().keys();
    let key = keys.find(|key| key.kind == Kind::Service && key.name.starts_with(&start));
    let path = format!("service/default/{}", key.unwrap().name);
    fixture
        .gateway
        .process
        .call_api("GET", &path, None)
        .await
        .json()
}

#[tokio::test]
async fn a_conditional_response_of_the_gateway_keeps_the_checks_of_its_routes() {
    let mut fixture = two_routes().await;
    let maintenance =
        "plugins: [{name: mock, config: {status: 418}, unless: {paths: [/admin, /other]}}]";
    put(&mut fixture, "maintenance", GATEWAY, maintenance);
    put(&mut fixture, "mine", ROUTE, "plugins: [key-auth]");
    expect(&mut fixture, ["418", "401", "c"]).await;
}

#[tokio::test]
async fn a_teams_authentication_passes_a_modifier_of_the_gateway_only_if_that_is_declared() {
    let mut fixture = two_routes().await;
    put(&mut fixture, "mine", ROUTE, "plugins: [key-auth]");
    let guard = "export const position = 'listed', requestHandler = (ctx) => ctx.next();";
    let check = "export const requestModifier = () => new Response(null, { status: 418 });";
    let after_auth = "export const position = 'after-auth';";
    for (entry, export, status) in [
        ("module/check", "", "418"),
        ("module/check", after_auth, "401"),
        ("{name: module/check, position: after-auth}", "", "401"),
    ] {
        let modules = json!([
            {"name": "guard", "source": guard},
            {"name": "check", "source": format!("{check}{export}")},
        ]);
        let fields = format!("plugins: [module/guard, {entry}], modules: {modules}");
        put(&mut fixture, "platform", GATEWAY, &fields);
        expect(&mut fixture, [status, status, "418"]).await;
    }
}

#[tokio::test]
async fn a_filter_applies_to_its_gateway_route_or_rule() {
    let mut fixture = two_routes().await;
    let cases = [
        (GATEWAY, ["401", "401", "401"]),
        (
            "{kind: Gateway, name: edge, sectionName: http}",
            ["401", "401", "401"],
        ),
        (ROUTE, ["401", "401", "c"]),
        (
            "{kind: HTTPRoute, name: web, sectionName: admin}",
            ["a", "401", "c"],
        ),
    ];
    for (target, expected) in cases {
        put(&mut fixture, "mine", target, "plugins: [key-auth]");
        expect(&mut fixture, expected).await;
        assert_eq!(fixture.conditions("Filter mine", ""), "Accepted Programmed");
        assert_eq!(
            fixture.conditions("Filter mine", "/ancestors/0"),
            "Accepted Programmed"
        );
    }
    fixture.delete("Filter mine");
    put(&mut fixture, "blog/mine", ROUTE, "plugins: [key-auth]");
    expect(&mut fixture, ["a", "b", "c"]).await;
}

#[tokio::test]
async fn a_bypass_is_served_and_reported_in_the_status_of_both_routes() {
    let mut fixture = Fixture::new().await;
    fixture.route_for("web", "[]", &list(&[rule("a", &prefix("/admin"), "")]));
    put(&mut fixture, "mine", ROUTE, "plugins: [key-auth]");
    // A route with a hostname takes precedence.
    fixture.route("open", &list(&[rule("a", "", "")]));
    fixture.expect(&[("/admin", "a")]).await;
    let conditions = |fixture: &Fixture, name| fixture.conditions(name, "/parents/0");
    let reported = "Accepted ResolvedRefs dgate.io/AuthenticationBypass";
    assert_eq!(conditions(&fixture, "HTTPRoute open"), reported);
    assert_eq!(conditions(&fixture, "HTTPRoute web"), reported);
    fixture.assert_warning("HTTPRoute open", "unauthenticated clients reach");

    // The response to this change says nothing about the bypass, so the next audit clears it.
    fixture.delete("HTTPRoute open");
    let cleared = async {
        while conditions(&fixture, "HTTPRoute web") != "Accepted ResolvedRefs" {
            fixture.sync().await;
            tokio::task::yield_now().await;
        }
    };
    let deadline = dgate_tests::client::DEADLINE;
    tokio::time::timeout(deadline, cleared).await.unwrap();
}

#[tokio::test]
async fn a_filter_for_one_listener_leaves_the_others_alone() {
    let mut fixture = Fixture::new().await;
    fixture.listeners(
        "[{name: open, port: 80, protocol: HTTP, hostname: open.test}, {name: staff, port: 80, protocol: HTTP, hostname: staff.test}]",
    );
    fixture.attach("a", "name: edge");
    let target = "{kind: Gateway, name: edge, sectionName: staff}";
    put(&mut fixture, "mine", target, "plugins: [key-auth]");
    fixture
        .expect(&[("open.test/", "a"), ("staff.test/", "401")])
        .await;
}

#[tokio::test]
async fn a_second_gateway_on_the_same_address_does_not_bypass_a_filter() {
    let mut fixture = Fixture::new().await;
    fixture.put_gateway(
        "open",
        "listeners: [{name: http, port: 80, protocol: HTTP}]",
    );
    fixture.attach("a", "name: open}, {name: edge");
    put(&mut fixture, "mine", GATEWAY, "plugins: [key-auth]");
    fixture.expect(&[("/", "401")]).await;
}

#[tokio::test]
async fn a_route_cannot_respond_before_the_module_of_its_gateway() {
    let mut fixture = Fixture::new().await;
    let source = "export const requestModifier = (ctx) => ctx.query.has(`ok`) ? undefined : new Response(null, {status: 403});";
    put(
        &mut fixture,
        "guard",
        GATEWAY,
        &format!("modules: [{{source: '{source}'}}]"),
    );
    fixture.put(
        "Filter blog/mine",
        "{plugins: [{name: mock, config: {status: 418}}]}",
    );
    fixture.route("blog/web", &format!("[{{filters: [{USE}]}}]"));
    fixture.expect(&[("/", "403"), ("/?ok", "418")]).await;
}

#[tokio::test]
async fn the_most_specific_and_then_the_oldest_filter_sets_the_cors_origins() {
    let mut fixture = Fixture::new().await;
    let cors = |origins: &str| format!("{{type: CORS, cors: {{allowOrigins: [{origins}]}}}}");
    let rules = [
        rule("a", "", ""),
        rule("b", &prefix("/own"), &cors("'https://rule.test'")),
        rule("b", &prefix("/none"), &cors("")),
    ];
    fixture.route("web", &list(&rules));
    fixture.route("other", &list(&[rule("c", &prefix("/other"), "")]));
    for (name, target) in [("gateway", GATEWAY), ("older", ROUTE), ("newer", ROUTE)] {
        let plugins = format!(
            "plugins: [{{name: cors, config: {{allow_origins: ['https://{name}.test']}}}}]"
        );
        put(&mut fixture, name, target, &plugins);
    }
    fixture.sync().await;
    for (path, allowed) in [
        ("/other", "gateway"),
        ("/", "older"),
        ("/own", "rule"),
        ("/none", ""),
    ] {
        for name in ["gateway", "older", "newer", "rule"] {
            let request = format!("{path} | Origin: https://{name}.test");
            let reply = fixture.gateway.send(&request).await;
            let is_allowed = reply.header("access-control-allow-origin").is_some();
            assert_eq!(is_allowed, name == allowed, "{request}");
        }
    }
}

#[tokio::test]
async fn a_broken_filter_that_may_restrict_closes_only_its_target() {
    let mut fixture = two_routes().await;
    let with_target = |target: &str| format!("{{targetRefs: [{target}], plugins: [key-auth]}}");
    let specs = [
        format!("{{targetRefs: [{ROUTE}], plugin: [key-auth]}}"),
        format!("{{targetRef: {ROUTE}, plugins: [key-auth]}}"),
        format!("{{targetRefs: [{ROUTE}], plugins: [key-auht]}}"),
        format!("{{targetRefs: [{ROUTE}], modules: [{{source: 'export {{'}}]}}"),
        format!("{{targetRefs: [{ROUTE}], modules: [{{configMap: {{name: no, key: a}}}}]}}"),
        with_target("{kind: HttpRoute, name: web}"),
        with_target("{kind: HTTPRuote, name: web}"),
        with_target("{group: example.com, kind: HTTPRoute, name: web}"),
        with_target("{kind: HTTPRoute, name: web, sectionName: renamed}"),
    ];
    for spec in specs {
        fixture.put("Filter mine", &spec);
        expect(&mut fixture, ["500", "500", "c"]).await;
        assert!(
            fixture
                .conditions("Filter mine", "")
                .starts_with("Accepted:"),
            "{spec}"
        );
        assert_eq!(
            fixture.conditions("HTTPRoute web", "/parents/0"),
            "Accepted ResolvedRefs:InvalidFilter",
            "{spec}"
        );
    }
    fixture.put("Filter mine", &with_target(ROUTE));
    fixture.settings.extensions.clear();
    expect(&mut fixture, ["500", "500", "c"]).await;
}

#[tokio::test]
async fn a_broken_filter_that_restricts_nothing_is_skipped() {
    let mut fixture = two_routes().await;
    let cases = [
        ("plugins: [{name: compress, config: {levl: 1}}]", "levl"),
        ("backend: {circuit_breaker: {open_for: soon}}", "soon"),
        (
            "backend: {urls: ['http://elsewhere.test']}",
            "unknown field `urls`",
        ),
        (
            "backend: {circuit_breaker: {fallback: {service: theirs}}}",
            "cannot name a service",
        ),
    ];
    for (fields, cause) in cases {
        put(&mut fixture, "mine", GATEWAY, fields);
        expect(&mut fixture, ["a", "b", "c"]).await;
        fixture.assert_warning("HTTPRoute web", cause);
        assert_eq!(
            fixture.conditions("Filter mine", ""),
            "Accepted:Invalid Stalled"
        );
    }
    let fields = "plugins: [key-auth], backend: {timeouts: {request: soon}}";
    put(&mut fixture, "mine", ROUTE, fields);
    expect(&mut fixture, ["401", "401", "c"]).await;
}

#[tokio::test]
async fn a_target_that_cannot_run_a_restriction_fails_closed() {
    let mut fixture = two_routes().await;
    put(&mut fixture, "mine", SERVICE, "plugins: [key-auth]");
    expect(&mut fixture, ["a", "500", "c"]).await;
    fixture.assert_warning("Filter mine", "only `backend` applies to a Service");

    fixture.nginx("site", "{}", &["Prefix /site a"]);
    put(
        &mut fixture,
        "mine",
        "{kind: Ingress, name: site}",
        "plugins: [key-auth]",
    );
    fixture.expect(&[("/site", "500"), ("/", "a")]).await;

    fixture.listeners("[{name: tcp, port: 5432, protocol: TCP}]");
    let raw = "{parentRefs: [{name: edge}], rules: [{backendRefs: [{name: a, port: 80}]}]}";
    fixture.put("TCPRoute raw", raw);
    put(&mut fixture, "mine", GATEWAY, "plugins: [compress]");
    fixture.sync().await;
    assert_eq!(fixture.warnings("TCPRoute raw"), "");
    put(&mut fixture, "mine", GATEWAY, "plugins: [key-auth]");
    fixture.sync().await;
    fixture.assert_warning("TCPRoute raw", "connections are closed");
    assert_eq!(
        fixture
            .service_urls()
            .iter()
            .filter(|urls| **urls == json!([]))
            .count(),
        1
    );
}

#[tokio::test]
async fn the_status_follows_the_target_and_lists_only_served_gateways() {
    let mut fixture = Fixture::new().await;
    fixture.put(
        "Gateway foreign",
        "{gatewayClassName: other, listeners: []}",
    );
    fixture.attach("a", "name: foreign}, {name: edge");
    put(
        &mut fixture,
        "mine",
        "{kind: HTTPRoute, name: a}",
        "plugins: [compress]",
    );
    fixture.sync().await;
    let status = fixture.status("Filter mine", Value::Null);
    assert_eq!(status["ancestors"].as_array().unwrap().len(), 1);
    assert_eq!(status["ancestors"][0]["ancestorRef"]["name"], "edge");

    fixture.delete("HTTPRoute a");
    fixture.sync().await;
    let status = fixture.status("Filter mine", status);
    assert_eq!(status["conditions"][0]["reason"], "TargetNotFound");
    assert_eq!(status["ancestors"], json!([]));
}

#[tokio::test]
async fn the_most_specific_and_then_the_oldest_filter_sets_a_backend_field() {
    let mut fixture = two_routes().await;
    let limit = |limit| format!("backend: {{max_inflight: {{limit: {limit}}}}}");
    let general =
        "backend: {max_inflight: {limit: 1}, load_balancer: {policy: hash, 'true': path}}";
    put(&mut fixture, "gateway", GATEWAY, general);
    put(&mut fixture, "older", ROUTE, &limit(2));
    put(&mut fixture, "a-younger", ROUTE, &limit(3));
    put(&mut fixture, "service", SERVICE, &limit(4));
    expect(&mut fixture, ["a", "b", "c"]).await;
    for (name, expected) in [("a", 2), ("b", 4), ("c", 1)] {
        let service = service(&fixture, name).await;
        assert_eq!(service["max_inflight"]["limit"], expected, "{service}");
        assert_eq!(service["load_balancer"]["on"], "path");
    }
    assert_eq!(
        fixture.conditions("Filter a-younger", ""),
        "Accepted:Conflicted Stalled"
    );
    fixture.delete("Filter older");
    fixture.sync().await;
    assert_eq!(
        fixture.conditions("Filter a-younger", ""),
        "Accepted Programmed"
    );
    assert_eq!(service(&fixture, "a").await["max_inflight"]["limit"], 3);
}

#[tokio::test]
async fn an_ingress_gets_backend_settings_from_its_filters_and_its_service() {
    let mut fixture = Fixture::new().await;
    fixture.put("Filter mine", "{backend: {timeouts: {request: 7s}}}");
    put(
        &mut fixture,
        "sticky",
        SERVICE,
        "backend: {load_balancer: {sticky: pod}}",
    );
    fixture.nginx("site", "{dgate.io/filters: mine}", &["Prefix / b"]);
    fixture.sync().await;
    assert_eq!(service(&fixture, "b").await["timeouts"]["request"], "7s");
    let reply = fixture.gateway.send("/").await;
    assert!(reply.header("set-cookie").unwrap().starts_with("pod="));
}
