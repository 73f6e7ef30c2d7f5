//! Tests the `Filter` custom resource and its permission limits.

use super::fixture::Fixture;
use super::routes::{list, prefix, rule};
use dgate_model::resource::Kind;
use serde_json::json;

const USE: &str = "{type: ExtensionRef, extensionRef: {group: dgate.io, kind: Filter, name: mine}}";

async fn fixture_with_filter() -> Fixture {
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
        ("{modules: [{}]}", "either `source` or `configMap`"),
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
    }
    fixture.put("Filter mine", "{plugins: [key-auth]}");
    fixture.expect(&[("/mine", "401")]).await;
    assert_eq!(
        fixture.conditions("HTTPRoute web", "/parents/0"),
        "Accepted ResolvedRefs"
    );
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
