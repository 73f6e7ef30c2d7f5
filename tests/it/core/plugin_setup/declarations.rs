//! Tests that the gateway acts on what a custom plugin declares in `Setup`, as it does for a
//! built-in plugin: it warns about conflicts, protects secrets, builds cache keys and routes
//! preflights.

use super::with_plugin;
use dgate::plugin::{Behavior, CacheRole, Fact};
use dgate::units::Size;
use dgate::{BoxError, Exchange, Flow, Plugin, Request, Setup, plugin};
use dgate_tests::fixtures::proxy_with_plugins;
use dgate_tests::gateway::TestGateway;
use dgate_tests::tables::{assert_responses, send};
use dgate_tests::upstream::TestUpstream;
use serde_json::{Value, json};

/// A plugin named `foreign`, whose `does` field selects what it declares.
struct DeclaringPlugin {
    drops_query: bool,
}

#[plugin]
impl Plugin for DeclaringPlugin {
    const NAME: &'static str = "foreign";
    const CACHE_ROLE: CacheRole = CacheRole::Shapes;
    type Config = Value;

    fn new(config: Value, setup: &Setup) -> Result<Self, BoxError> {
        let does = config["does"].as_str().unwrap_or_default();
        let declare = |behavior| setup.declare("/does", behavior);
        match does {
            "post" => declare(Behavior::SetsMethod(http::Method::POST)),
            "check-origin" => declare(Behavior::TrustsSafeMethods),
            "verify" => declare(Behavior::SignsMethod),
            "limit" => declare(Behavior::LimitsBody(Size::mib(1))),
            "fall-back" => declare(Behavior::NeedsRouteWithoutService),
            "write" => declare(Behavior::WritesForUpstream),
            "write-body" => {
                declare(Behavior::WritesForUpstream);
                setup.overwrites(Fact::Body);
            }
            "set-host" => setup.provides(Fact::header("Host")),
            "drop-query" => setup.overwrites(Fact::query("utm")),
            "copy-query" => {
                setup.reads("", Fact::query("utm"));
                setup.provides(Fact::header("X-Campaign"));
            }
            "default-key" if setup.is_secret("/key") => {
                setup.warn_unless_removed("/key", Fact::header("X-Key"), "the client's key wins");
            }
            _ => {}
        }
        Ok(Self {
            drops_query: does == "drop-query",
        })
    }

    async fn request_modifier(&self, ctx: &Exchange, mut req: Request) -> Flow<Request> {
        if self.drops_query {
            ctx.record_dropped_parameter("utm");
            *req.uri_mut() = http::Uri::from_static("/");
        }
        Ok(req)
    }
}

/// Runs before all other plugins. With `ignores: true`, it declares that it ignores preflights.
struct Outermost;

#[plugin]
impl Plugin for Outermost {
    const NAME: &'static str = "outermost";
    const EXCLUSIVE: bool = true;
    type Config = Value;

    fn new(config: Value, setup: &Setup) -> Result<Self, BoxError> {
        if config["ignores"] == true {
            setup.declare("/ignores", Behavior::IgnoresPreflights);
        }
        Ok(Self)
    }

    async fn request_modifier(&self, _: &Exchange, req: Request) -> Flow<Request> {
        Ok(req)
    }
}

/// An entry for [`DeclaringPlugin`] that makes the declaration named `does`, and holds a secret.
fn declaring_plugin(does: &str) -> Value {
    json!({"name": "foreign", "config": {"does": does, "key": "${secret:key}"}})
}

fn transform(config: Value) -> Value {
    json!({"name": "request-transform", "config": config})
}

/// A route with these plugins, and the secret `key`.
fn proxy_with_secret(upstream: &TestUpstream, plugins: &Value) -> Value {
    let mut bundle = proxy_with_plugins(upstream.url(), plugins.clone());
    bundle["secrets"] = json!([{"name": "key", "data": "the-key-of-the-provider"}]);
    bundle
}

fn upstream() -> TestUpstream {
    TestUpstream::with(async |_| http::Response::new("hello"))
}

fn empty_gateway() -> TestGateway {
    with_plugin::<DeclaringPlugin>(json!({}))
}

#[tokio::test]
async fn warns_about_conflicting_declarations() {
    let post = transform(json!({"method": "POST"}));
    let remove_key = transform(json!({"remove": {"headers": ["X-Key"]}}));

    // The plugins of the route, and a part of the expected warning, or `null` for none.
    let cases = json!([
        [
            ["csrf", post],
            "`csrf` allows a cross-site GET before `method` changes it"
        ],
        [
            ["csrf", declaring_plugin("post")],
            "`csrf` allows a cross-site GET before `does` changes it"
        ],
        [
            [declaring_plugin("check-origin"), post],
            "list `foreign` after this plugin"
        ],
        // A later check sees the changed method.
        [
            [
                "csrf",
                declaring_plugin("post"),
                declaring_plugin("check-origin")
            ],
            null
        ],
        [
            [post, "hmac-auth"],
            "an earlier `request-transform` changes it"
        ],
        [
            [declaring_plugin("post"), "hmac-auth"],
            "an earlier `foreign` changes it"
        ],
        [
            [post, declaring_plugin("verify")],
            "plugin `foreign`: clients sign the method"
        ],
        // The signature is verified before the method changes.
        [[declaring_plugin("verify"), post], null],
        [
            [declaring_plugin("limit")],
            "`does` has no effect above `max_body`"
        ],
        [
            [declaring_plugin("fall-back")],
            "`does` has no effect on a route with a service"
        ],
        [[declaring_plugin("set-host")], "set `preserve_host: true`"],
        [
            [transform(json!({"set": {"headers": {"Host": "a.test"}}}))],
            null
        ],
        // Renaming `Host` to another header sets no `Host`.
        [
            [transform(
                json!({"rename": {"headers": {"Host": "X-Site"}}})
            )],
            null
        ],
        // `default-key` warns unless an earlier plugin removes the client's `X-Key`.
        [[declaring_plugin("default-key")], "the client's key wins"],
        [[remove_key, declaring_plugin("default-key")], null],
        [[declaring_plugin("nothing")], null],
    ]);
    let upstream = upstream();
    let gateway = empty_gateway();
    for case in cases.as_array().unwrap() {
        let (plugins, expected_warning) = (&case[0], case[1].as_str());
        let mut bundle = proxy_with_secret(&upstream, plugins);
        // Lower than the 1 MiB that `limit` declares.
        bundle["routes"][0]["max_body"] = "1KiB".into();
        // A restore reports the conflicts that are errors in new input as warnings too.
        let restored = gateway
            .admin("POST", "/api/v1/apply?restore=true", Some(bundle))
            .await;
        assert_eq!(restored.status, 200, "{case}: {}", restored.text());
        let warnings = restored.json()["warnings"].to_string();
        match expected_warning {
            Some(text) => assert!(warnings.contains(text), "{case}: {warnings}"),
            None => assert!(!warnings.contains("plugin `"), "{case}: {warnings}"),
        }
    }
}

#[tokio::test]
async fn withholds_changed_body_from_other_service() {
    let source =
        "export default { fetch: (request, env, ctx) => ctx.next(request, { service: 'other' }) };";
    let upstream = upstream();
    // What a plugin of `svc` writes is confined to that service. The module sends the request to
    // `other`, which therefore fails if the plugin has overwritten the body.
    for (does, status) in [("write-body", 500), ("write", 200)] {
        let mut bundle = proxy_with_secret(&upstream, &json!([]));
        bundle["modules"] = json!([{"name": "choose", "source": source}]);
        bundle["routes"][0]["modules"] = json!(["choose"]);
        bundle["services"] = json!([
            {"name": "svc", "urls": [upstream.url()], "plugins": [declaring_plugin(does)]},
            {"name": "other", "urls": [upstream.url()]},
        ]);
        assert_responses(
            &with_plugin::<DeclaringPlugin>(bundle),
            json!([["POST /\n\nhello", status]]),
        )
        .await;
    }
}

#[tokio::test]
async fn omits_dropped_parameter_from_cache_key() {
    let cache = json!({"name": "cache", "config": {"ttl": "1h"}});
    let remove_parameter = transform(json!({"remove": {"query": ["utm"]}}));
    let rename_parameter =
        transform(json!({"rename": {"query": {"utm": "u"}}, "set": {"query": {"utm": "1"}}}));
    // The two requests differ only in `utm`. Only one reaches the upstream if the key omits it.
    for (plugins, expected_requests) in [
        (json!([cache, declaring_plugin("drop-query")]), 1),
        (
            json!([cache, declaring_plugin("nothing"), remove_parameter]),
            1,
        ),
        // In the last two cases, the value is copied or renamed before `utm` is removed.
        (
            json!([cache, declaring_plugin("copy-query"), remove_parameter]),
            2,
        ),
        (json!([cache, rename_parameter, remove_parameter]), 2),
    ] {
        let upstream = upstream();
        let gateway = with_plugin::<DeclaringPlugin>(proxy_with_secret(&upstream, &plugins));
        assert_responses(
            &gateway,
            json!([["GET /?utm=a", 200], ["GET /?utm=b", 200]]),
        )
        .await;
        assert_eq!(upstream.requests().len(), expected_requests, "{plugins}");
    }
}

#[tokio::test]
async fn routes_ignored_preflight_as_options() {
    let upstream = upstream();
    let preflight = "OPTIONS /\nOrigin: https://b.test\nAccess-Control-Request-Method: PUT";
    // The preflight asks about `PUT`, so it goes to the route `put` unless the plugin ignores it.
    for ignores in [false, true] {
        let plugin = json!({"name": "outermost", "config": {"ignores": ignores}});
        let mock_with_body = |body: &str| json!({"name": "mock", "config": {"body": body}});
        let mut bundle = proxy_with_secret(&upstream, &json!([]));
        bundle["routes"] = json!([
            {"name": "put", "paths": ["/"], "methods": ["PUT"], "plugins": [plugin, mock_with_body("put")]},
            {"name": "options", "paths": ["/**"], "methods": ["OPTIONS"], "plugins": [mock_with_body("options")]},
        ]);
        let reply = send(&with_plugin::<Outermost>(bundle), preflight).await;
        let has_used_options_route = reply.text() == "options";
        assert_eq!(has_used_options_route, ignores, "{}", reply.text());
    }
}
