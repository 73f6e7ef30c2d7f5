//! Tests the `Filter` custom resource and its permission limits.

use super::fixture::Fixture;
use super::routes::{list, prefix, rule};
use dgate_model::resource::Kind;
use serde_json::{Value, json};

pub(super) const USE: &str =
    "{type: ExtensionRef, extensionRef: {group: dgate.io, kind: Filter, name: mine}}";

pub(super) async fn fixture_with_filter() -> Fixture {
    let mut fixture = Fixture::new().await;
    fixture.route(
        "web",
        &list(&[rule("a", "", ""), rule("b", &prefix("/mine"), USE)]),
    );
    fixture
}

#[tokio::test]
async fn a_filter_reads_the_secrets_and_config_maps_of_its_namespace() {
    let mut fixture = fixture_with_filter().await;
    let source = "export function requestModifier(ctx: any) { ctx.request.headers.set('x-module', ctx.env.KEY + ctx.env.TEXT); }";
    fixture.put_object("ConfigMap code", json!({"data": {"main.ts": source}}));
    fixture.put(
        "Filter mine",
        "{plugins: [{name: request-transform, config: {add: {headers: {x-plugin: 'key ${secret:keys/api}'}}}}],
          modules: [{configMap: {name: code, key: main.ts}, env: {TEXT: '!', KEY: {secret: {name: keys, key: api}}}}]}",
    );
    for key in ["first", "second"] {
        fixture.secret("keys", &[("api", key)]);
        fixture.expect(&[("/mine", "b")]).await;
        assert_eq!(
            fixture.gateway.forwarded("/mine", "x-plugin").await,
            [format!("key {key}")]
        );
        assert_eq!(
            fixture.gateway.forwarded("/mine", "x-module").await,
            [format!("{key}!")]
        );
    }
    fixture.delete("Filter mine");
    fixture.expect(&[("/mine", "500")]).await;
    assert!(
        fixture
            .desired()
            .keys()
            .all(|key| !matches!(key.kind, Kind::Secret | Kind::Module))
    );
}

#[tokio::test]
async fn a_named_module_runs_as_a_plugin() {
    let mut fixture = fixture_with_filter().await;
    fixture.put(
        "Filter mine",
        "{plugins: [{name: module/auth, config: {group: staff}}, {name: acl, config: {allow: [staff]}}],
          modules: [{name: auth, source: 'export const authenticate = (ctx) => ctx.query.has(`ok`) && {name: `ann`, groups: [ctx.config.group]};'}]}",
    );
    fixture.expect(&[("/mine", "401"), ("/mine?ok", "b")]).await;
}

#[tokio::test]
async fn a_shipped_plugin_runs_as_a_module_of_its_filter() {
    let mut fixture = fixture_with_filter().await;
    let log = "{name: dgate/http-log, config: {url: 'http://127.0.0.1:1'}}";
    fixture.put("Filter mine", &format!("{{plugins: [{log}]}}"));
    fixture.expect(&[("/mine", "500")]).await;
    fixture.assert_warning("HTTPRoute web", "permissions.net");

    let module = "{name: http-log, package: dgate/http-log, permissions: {net: ['127.0.0.1:1']}}";
    fixture.put(
        "Filter mine",
        &format!("{{plugins: [dgate/ip-ban, {log}], modules: [{module}]}}"),
    );
    fixture.expect(&[("/mine", "b")]).await;
    let desired = fixture.desired();
    let modules = desired.keys().filter(|key| key.kind == Kind::Module);
    assert_eq!(modules.count(), 2);
}

#[tokio::test]
async fn an_unnamed_module_runs_before_the_next_filter() {
    let mut fixture = Fixture::new().await;
    let source = "export function requestModifier(ctx) { if (!ctx.request.headers.has(`x-token`)) return new Response(null, {status: 401}); } export const position = `last`, requestHandler = () => `admitted`;";
    fixture.put(
        "Filter mine",
        &format!("{{modules: [{{source: '{source}'}}]}}"),
    );
    let set_token = "{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: x-token, value: backend}]}}";
    fixture.route("web", &format!("[{{filters: [{USE}, {set_token}]}}]"));
    fixture.expect(&[("/", "401")]).await;
}

#[tokio::test]
async fn a_function_needs_no_backend() {
    let mut fixture = Fixture::new().await;
    fixture.put("Filter mine", "{modules: [{source: 'export const requestHandler = () => new Response(null, {status: 418});'}]}");
    fixture.route("web", &format!("[{{filters: [{USE}]}}]"));
    fixture.expect(&[("/", "418")]).await;
    fixture.put("Filter mine", "{plugins: [key-auth]}");
    fixture.expect(&[("/", "500")]).await;
}

#[tokio::test]
async fn an_invalid_or_forbidden_filter_affects_only_its_rule() {
    let mut fixture = fixture_with_filter().await;
    fixture.secret("blog/keys", &[("api", "theirs")]);
    let cases = [
        ("{plugin: [key-auth]}", "unknown field `plugin`"),
        ("{plugins: [key-auht]}", "key-auht"),
        (
            "{plugins: [{name: rate-limit, config: {limit: many}}]}",
            "number",
        ),
        (
            "{plugins: [{name: files, config: {root: /etc}}]}",
            "cannot reference files",
        ),
        (
            "{plugins: [{name: basic-auth, config: {users_file: /etc/passwd}}]}",
            "cannot reference files",
        ),
        (
            "{plugins: [{name: mirror, config: {service: any}}]}",
            "the plugin `mirror` is not allowed",
        ),
        (
            "{plugins: [{name: mock, config: {body: '${secret:keys}'}}]}",
            "${secret:NAME/KEY}",
        ),
        (
            "{plugins: [{name: mock, config: {body: '${secret:blog/keys/api}'}}]}",
            "Secret shop/blog does not exist",
        ),
        (
            "{modules: [{source: 'export {', env: {}}]}",
            "gateway rejected",
        ),
        (
            "{modules: [{source: 'throw new Error(\"at the top\");'}]}",
            "at the top",
        ),
        ("{modules: [{source: 'import \"./other\";'}]}", "private"),
        (
            "{modules: [{source: 'export {}', env: {KEY: {secret: keys}}}]}",
            "a value of `env`",
        ),
        (
            "{modules: [{source: 'export {}', permissions: {secrets: [keys]}}]}",
            "unknown field `secrets`",
        ),
        ("{plugins: [module/theirs]}", "only its own modules"),
        (
            "{modules: [{name: a, source: 'export {}'}]}",
            "list `module/a`",
        ),
        ("{modules: [{}]}", "one of `source`, `configMap` and"),
        ("{plugins: [dgate/models]}", "all teams share"),
        ("{modules: [{package: dgate/models}]}", "all teams share"),
        ("{modules: [{package: left-pad}]}", "unknown shipped plugin"),
    ];
    for (spec, cause) in cases {
        fixture.put("Filter mine", spec);
        fixture.expect(&[("/mine", "500"), ("/", "a")]).await;
        fixture.assert_warning("HTTPRoute web", cause);
        assert_eq!(
            fixture.conditions("HTTPRoute web", "/parents/0"),
            "Accepted ResolvedRefs:InvalidFilter",
            "{spec}"
        );
        let conditions = fixture.conditions("Filter mine", "");
        assert_eq!(conditions, "Accepted:Invalid Stalled", "{spec}");
    }
    fixture.put("Filter mine", "{plugins: [key-auth]}");
    fixture.expect(&[("/mine", "401")]).await;
    assert_eq!(
        fixture.conditions("HTTPRoute web", "/parents/0"),
        "Accepted ResolvedRefs"
    );
}

#[tokio::test]
async fn a_rule_fails_closed_while_its_filter_is_missing() {
    let mut fixture = fixture_with_filter().await;
    fixture.expect(&[("/mine", "500"), ("/", "a")]).await;
    fixture.put("Filter mine", "{plugins: [key-auth]}");
    fixture.expect(&[("/mine", "401")]).await;
    fixture.delete("Filter mine");
    fixture.expect(&[("/mine", "500"), ("/", "a")]).await;
}

#[tokio::test]
async fn an_ingress_fails_closed_while_its_filter_is_missing() {
    let mut fixture = Fixture::new().await;
    fixture.nginx("web", "{dgate.io/filters: login}", &["Prefix / a"]);
    fixture.expect(&[("/", "500")]).await;
}

#[tokio::test]
async fn an_ingress_uses_filters_only_in_an_allowed_namespace() {
    let mut fixture = Fixture::new().await;
    fixture.put("Filter login", "{plugins: [key-auth]}");
    fixture.nginx("web", "{dgate.io/filters: login}", &["Prefix / a"]);
    fixture.expect(&[("/", "401")]).await;
    fixture.settings.extensions.clear();
    fixture.expect(&[("/", "500")]).await;
    fixture.assert_warning("Ingress web", "--extensions");
}

#[tokio::test]
async fn rate_limit_zones_are_scoped_to_a_namespace() {
    let mut fixture = fixture_with_filter().await;
    fixture.service("blog/posts");
    fixture.route("blog/web", &list(&[rule("posts", &prefix("/blog"), USE)]));
    for name in ["Filter mine", "Filter blog/mine"] {
        fixture.put(
            name,
            "{plugins: [{name: rate-limit, config: {limit: 1, window: 1h, zone: all}}]}",
        );
    }
    fixture
        .expect(&[("/mine", "b"), ("/mine", "429"), ("/blog", "blog/posts")])
        .await;
}

#[tokio::test]
async fn an_unattributed_rejection_affects_only_the_responsible_route() {
    let mut fixture = fixture_with_filter().await;
    let body = (0..70).fold(json!(1), |inner, _| json!([inner]));
    fixture.put_object(
        "Filter mine",
        json!({"spec": {"plugins": [{"name": "mock", "config": {"body": body}}]}}),
    );
    fixture.route_for("other", "[other.test]", &list(&[rule("c", "", "")]));
    fixture
        .expect(&[("/mine", "500"), ("/", "a"), ("other.test/", "c")])
        .await;
    fixture.assert_warning("HTTPRoute web", "nested");
}

#[tokio::test]
async fn an_unused_filter_has_the_verdict_of_the_gateway_and_adds_nothing_to_it() {
    let mut fixture = Fixture::new().await;
    fixture.put("Filter good", "{plugins: [key-auth]}");
    let cases = [
        (
            "{plugins: [compress, {name: rate-limit, config: {limit: many}}]}",
            "spec.plugins[1].config.limit: plugin `rate-limit`: `limit`: expected a number",
        ),
        (
            "{modules: [{source: 'export {'}]}",
            "spec.modules[0]: 1:9: unexpected",
        ),
        (
            "{backend: {health_check: {active: {pth: /}}}}",
            "spec.backend.health_check.active.pth: unknown field `pth`",
        ),
    ];
    for (spec, start) in cases {
        fixture.put("Filter mine", spec);
        fixture.sync().await;
        let status = fixture.status("Filter mine", Value::Null);
        let message = status["conditions"][0]["message"].as_str().unwrap();
        assert!(message.starts_with(start), "{message}");
        assert_eq!(fixture.conditions("Filter good", ""), "Accepted Programmed");
    }
    fixture.put("Filter mine", "{plugins: [compress]}");
    fixture.sync().await;
    assert_eq!(fixture.conditions("Filter mine", ""), "Accepted Programmed");
    assert_eq!(fixture.applier.stats().changes, 0);
}

#[tokio::test]
async fn a_filter_in_a_forbidden_namespace_stays_accepted_only_if_another_installation_exists() {
    let mut fixture = Fixture::new().await;
    fixture.settings.classes = vec!["dgate".to_owned()];
    fixture.put("Filter wiki/mine", "{plugins: [key-auth]}");
    fixture.settings.extensions = vec!["*".to_owned()];
    fixture.sync().await;
    let accepted = fixture.status("Filter wiki/mine", Value::Null);
    assert_eq!(accepted["conditions"][0]["status"], "True");
    fixture.settings.extensions.clear();
    fixture.sync().await;
    let rejected = fixture.status("Filter wiki/mine", accepted.clone());
    assert_eq!(rejected["conditions"][0]["reason"], "NotAllowed");

    fixture.put("IngressClass second", "{controller: dgate.io/controller}");
    fixture.sync().await;
    assert_eq!(
        fixture.conditions("Filter wiki/mine", ""),
        "Accepted:NotAllowed Reconciling"
    );
    assert_eq!(
        fixture.status("Filter wiki/mine", accepted.clone()),
        accepted
    );
}

#[tokio::test]
async fn an_openapi_document_comes_from_a_config_map() {
    let mut fixture = fixture_with_filter().await;
    fixture.put(
        "Filter mine",
        "{plugins: [{name: openapi, config: {document: {configMap: {name: api, key: api.yaml}}}}]}",
    );
    fixture.expect(&[("/mine/a", "500")]).await;
    fixture.assert_warning("Filter mine", "ConfigMap shop/api does not exist");
    for (listed, other) in [("/mine/a", "/mine/b"), ("/mine/b", "/mine/a")] {
        let document = format!(
            "openapi: 3.1.0\ninfo: {{title: '${{secret:text}}'}}\npaths: {{{listed}: {{get: {{}}}}}}"
        );
        fixture.put_object("ConfigMap api", json!({"data": {"api.yaml": document}}));
        fixture.expect(&[(listed, "b"), (other, "404")]).await;
    }
}

#[tokio::test]
async fn a_plugins_own_paths_stay_off_other_listeners() {
    let mut fixture = Fixture::new().await;
    let all = "port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}";
    fixture.listeners(&format!(
        "[{{name: any, hostname: '*.test', {all}}}, {{name: pay, hostname: pay.test, {all}}},
          {{name: idle, hostname: idle.test, {all}}}]"
    ));
    fixture.put(
        "Filter mine",
        "{plugins: [{name: oidc, config: {issuer: 'http://127.0.0.1:9', client_id: a, client_secret: b}}]}",
    );
    let exact = "{path: {type: Exact, value: /oidc/callback}}";
    let rules = [rule("a", &prefix("/app"), USE), rule("b", exact, "")];
    let parent = "{name: edge, sectionName: any}";
    let spec = format!("{{parentRefs: [{parent}], rules: {}}}", list(&rules));
    fixture.put("HTTPRoute web", &spec);
    fixture.route_for("pay", "[pay.test]", &list(&[rule("c", "", "")]));
    fixture
        .expect(&[
            ("wiki.test/oidc/callback", "400"),
            ("pay.test/oidc/callback", "c"),
            ("idle.test/oidc/callback", "404"),
        ])
        .await;
}

#[tokio::test]
async fn a_filter_with_its_own_provider_gets_separate_sessions() {
    let mut fixture = fixture_with_filter().await;
    let oidc = |field: &str| {
        let config = format!("{{issuer: 'http://127.0.0.1:9', client_id: a, {field}}}");
        format!("{{plugins: [{{name: oidc, config: {config}}}]}}")
    };
    fixture.put("Filter mine", &oidc(""));
    fixture.sync().await;
    assert!(!fixture.applier.to_yaml().contains("session_zone"));
    fixture.put("Filter mine", &oidc("internal_url: 'http://127.0.0.1:10'"));
    fixture.expect(&[("/oidc/callback", "400")]).await;
    assert!(fixture.applier.to_yaml().contains("session_zone"));
    fixture.put("Filter mine", &oidc("session_zone: other"));
    fixture.expect(&[("/mine", "500")]).await;
}
