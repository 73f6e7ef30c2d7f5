//! Tests of the cache's `per_consumer` setting: a consumer never receives another consumer's
//! response.
//!
//! A body is the number of the upstream request, so a repeated number is a hit.
//!
//! Requests control the upstream: the request header `Say-X` sets the response header `X`.

use super::{Site, header_driven_upstream};
use dgate_core::exchange::Identity;
use dgate_core::{
    Body, BoxError, Exchange, Flow, HookLayer, Next, Pipeline, Plugin, Request, Response, Setup,
};
use dgate_plugin_cache::Cache;
use dgate_tests::fixtures::proxy_with_plugins;
use dgate_tests::gateway::TestGateway;
use serde_json::{Value, json};

const ANN: &str = "GET /\napikey: the-long-key-of-ann";
const BOB: &str = "GET /\napikey: the-long-key-of-bob";

fn consumer(name: &str) -> Value {
    json!({"name": name, "credentials": [{"key": format!("the-long-key-of-{name}")}]})
}

/// A cache with `per_consumer`, and the consumers `ann`, `bob` and the anonymous `guest`.
fn per_consumer_site() -> Site {
    let upstream = header_driven_upstream();
    let plugins = json!([
        // Custom headers are part of the key, so the headers that control the upstream are ignored.
        {"name": "cache", "config": {"ttl": "1h", "per_consumer": true, "ignore_headers": ["say-cache-control", "say-set-cookie"]}},
        {"name": "key-auth", "config": {"anonymous": "guest"}},
    ]);
    let mut bundle = proxy_with_plugins(upstream.url(), plugins);
    bundle["consumers"] = json!(["ann", "bob", "guest"].map(consumer));
    let gateway = TestGateway::start(bundle);
    Site { gateway, upstream }
}

#[tokio::test]
async fn stores_private_responses_per_consumer() {
    let rows = json!([
        [format!("{ANN}\nSay-Cache-Control: private"), 200],
        [BOB, 200, {"body": "2"}],
        [ANN, 200, {"body": "1", "cache-control": "private"}],
        [BOB, 200, {"body": "2"}],
    ]);
    per_consumer_site().assert_responses(rows).await;
}

#[tokio::test]
async fn stores_no_private_response_for_anonymous_consumer() {
    let rows = json!([
        [ANN, 200, {"body": "1"}],
        ["GET /\nSay-Cache-Control: private", 200, {"body": "2"}],
        ["GET /", 200, {"body": "3"}],
    ]);
    per_consumer_site().assert_responses(rows).await;
}

#[tokio::test]
async fn separates_one_consumers_requests_by_credentials_and_custom_headers() {
    let rows = json!([
        [ANN, 200, {"body": "1"}],
        [format!("{ANN}\nAuthorization: Bearer a"), 200, {"body": "2"}],
        [format!("{ANN}\nAuthorization: Bearer b"), 200, {"body": "3"}],
        [format!("{ANN}\nCookie: id=a"), 200, {"body": "4"}],
        [format!("{ANN}\nCookie: id=a"), 200, {"body": "4"}],
        [format!("{ANN}\nX-User: a"), 200, {"body": "5"}],
        [format!("{ANN}\nX-User: b"), 200, {"body": "6"}],
        [format!("{ANN}\nX-User: a"), 200, {"body": "5"}],
    ]);
    per_consumer_site().assert_responses(rows).await;
}

#[tokio::test]
async fn combines_consumer_and_vary_headers() {
    let site = per_consumer_site();
    let config = json!({"ttl": "1h", "per_consumer": true, "vary_headers": ["accept-language"]});
    let change = json!({"plugins": [{"name": "cache", "config": config}, "key-auth"]});
    let route = "/api/v1/route/default/all";
    site.gateway.admin("PATCH", route, Some(change)).await;
    site.assert_responses(json!([
        [format!("{ANN}\nAccept-Language: de"), 200, {"body": "1"}],
        [format!("{ANN}\nAccept-Language: fr"), 200, {"body": "2"}],
        [format!("{BOB}\nAccept-Language: de"), 200, {"body": "3"}],
        [format!("{ANN}\nAccept-Language: de"), 200, {"body": "1"}],
    ]))
    .await;
}

#[tokio::test]
async fn invalidates_response_after_write_by_other_consumer() {
    let rows = json!([
        [ANN, 200, {"body": "1"}],
        [ANN, 200, {"body": "1"}],
        ["PUT /\napikey: the-long-key-of-bob\n\nchange", 200],
        [ANN, 200, {"body": "3"}],
    ]);
    per_consumer_site().assert_responses(rows).await;
}

#[tokio::test]
async fn stores_no_response_with_no_store_or_cookie() {
    let rows = json!([
        [format!("{ANN}\nSay-Cache-Control: no-store"), 200, {"body": "1"}],
        [format!("{ANN}\nSay-Set-Cookie: id=1"), 200, {"body": "2"}],
        [ANN, 200, {"body": "3"}],
    ]);
    per_consumer_site().assert_responses(rows).await;
}

#[tokio::test]
async fn invalidates_responses_of_changed_consumer() {
    let site = per_consumer_site();
    let path = "/api/v1/consumer/default/ann";
    let assert_cached_body = async |body: &str| {
        // The second request is a hit, because it repeats the number.
        let row = json!([ANN, 200, {"body": body}]);
        site.assert_responses(json!([row, row])).await;
    };
    assert_cached_body("1").await;

    // The consumer is recreated.
    site.gateway.admin("DELETE", path, None).await;
    site.gateway.admin("PUT", path, Some(consumer("ann"))).await;
    assert_cached_body("2").await;

    // The consumer's groups change.
    let groups = json!({"groups": ["staff"]});
    site.gateway.admin("PATCH", path, Some(groups)).await;
    assert_cached_body("3").await;
}

#[tokio::test]
async fn purges_responses_of_consumers_by_path() {
    let site = per_consumer_site();
    let stored = json!([ANN, 200, {"body": "1"}]);
    site.assert_responses(json!([stored, stored])).await;

    let purge = "/api/v1/cache/default?path=/";
    site.gateway.admin("DELETE", purge, None).await;
    let replaced = json!([ANN, 200, {"body": "2"}]);
    site.assert_responses(json!([replaced, replaced])).await;
}

#[tokio::test]
async fn separates_consumers_of_same_name_from_different_issuers() {
    let config = serde_json::from_value(json!({"ttl": "1h", "per_consumer": true})).unwrap();
    let cache = Cache::new(config, &Setup::default()).unwrap();
    let stack = Pipeline::handler(|_: Exchange| async { "page" }).layer(HookLayer::plugin(cache));

    // Each issuer's `ann` first misses, and then hits. A request that another authentication has
    // marked as personal does not get her page.
    for (is_user_specific, status) in [
        (false, "dgate; fwd=miss; stored"),
        (false, "dgate; hit"),
        (true, "dgate; fwd=miss"),
    ] {
        // Uses more issuers than the cache keeps variants for one URL.
        for issuer in 0..100 {
            let mut identity = Identity::default();
            identity.name = "ann".to_owned();
            identity.metadata = json!({"iss": format!("https://{issuer}.test")});
            let mut req = Request::new(Body::empty());
            let ctx = Exchange::ensure(&mut req);
            ctx.set_identity(identity);
            if is_user_specific {
                ctx.set_personal();
            }
            let response = stack.answer(req).await.unwrap();
            assert_eq!(response.headers()["cache-status"], status);
        }
    }
}

/// Identifies Ann with the scope in `X-Scope`, and responds with a cacheable page.
struct CacheablePage;

#[dgate::plugin]
impl Plugin for CacheablePage {
    const NAME: &'static str = "cacheable-page";
    type Config = ();

    fn new((): (), _: &Setup) -> Result<Self, BoxError> {
        Ok(Self)
    }

    async fn request_modifier(&self, ctx: &Exchange, mut req: Request) -> Flow<Request> {
        let scope = req.headers_mut().remove("x-scope").unwrap();
        let mut identity = Identity::default();
        identity.name = "ann".to_owned();
        identity.metadata = json!({"scope": scope.to_str().unwrap()});
        ctx.set_identity(identity);
        Ok(req)
    }

    async fn request_handler(&self, _: &Exchange, _: Request, _: Next) -> Flow<Response> {
        let head = http::Response::builder().header("cache-control", "s-maxage=600");
        Ok(head.body(Body::empty()).unwrap())
    }
}

#[tokio::test]
async fn separates_handler_responses_by_token_claims() {
    let route = json!({"name": "all", "paths": ["/**"], "plugins": ["cache", "cacheable-page"]});
    let builder = dgate::DGate::builder().plugin::<CacheablePage>();
    let config = dgate_tests::gateway::loaded(json!({"routes": [route]}), json!({}));
    let gateway = dgate_tests::gateway::TestGateway::serving(builder.loaded(config));
    for (scope, is_hit) in [("admin", false), ("read", false), ("admin", true)] {
        let headers = [("x-scope", scope)];
        let reply = dgate_tests::gateway::call(gateway.addr(), "GET", "/", &headers, None).await;
        // Only a hit has `Age`.
        assert_eq!(reply.header("age").is_some(), is_hit, "{scope}");
    }
}
