//! Tests of budgets: `rate-limit` that counts tokens or cost (`count`), or that takes the limit
//! from the consumer (`limit_from`).

mod cost_hook;
mod model_calls;
mod reservations;
mod teams;
mod unknown_costs;
mod view;

use dgate_tests::client::Reply;
use dgate_tests::gateway::{TestGateway, call, proxy_to};
use dgate_tests::upstream::{RecordedRequest, TestUpstream};
use http::Response;
use serde_json::{Value, json};

/// A mock model provider that reports the usage given in the `tokens` request header. Each token
/// costs 0.000001.
pub(crate) fn provider() -> TestUpstream {
    TestUpstream::with(|req: RecordedRequest| {
        let tokens: u64 = req.header("tokens").map_or(0, |text| text.parse().unwrap());
        let usage =
            json!({"prompt_tokens": tokens, "completion_tokens": 0, "total_tokens": tokens});
        let body =
            json!({"object": "chat.completion", "model": "m", "choices": [], "usage": usage});
        let response = Response::builder()
            .header("content-type", "application/json")
            .header("x-ratelimit-limit-tokens", "7")
            .body(body.to_string());
        std::future::ready(response.unwrap())
    })
}

/// The `token-usage` plugin, with a price of 1 per million tokens.
pub(crate) fn token_usage() -> Value {
    json!({"name": "token-usage", "config": {"prices": {"m": {"input": 1, "output": 1}}}})
}

/// A `rate-limit` per consumer, with a window of one day by default.
fn consumer_rate_limit(mut config: Value) -> Value {
    config["by"] = json!("consumer");
    if config["window"].is_null() {
        config["window"] = json!("1d");
    }
    json!({"name": "rate-limit", "config": config})
}

/// A consumer with a key, and with this value in `metadata.plan`.
fn consumer(name: &str, plan: Value) -> Value {
    let credentials = json!([{"key": format!("{name}-0123456789abcdef")}]);
    json!({"name": name, "credentials": credentials, "metadata": {"plan": plan}})
}

/// A gateway with the consumers `ann` and `bob`, in front of a [`provider`].
struct BudgetSite {
    gateway: TestGateway,
    provider: TestUpstream,
}

impl BudgetSite {
    async fn with(limits: &[Value]) -> Self {
        let provider = provider();
        let mut bundle = proxy_to(provider.url());
        bundle["consumers"] = json!([consumer("ann", Value::Null), consumer("bob", Value::Null)]);
        let gateway = TestGateway::start(bundle);
        let site = Self { gateway, provider };
        site.set_limits(limits).await;
        site
    }

    /// A bundle that gives the route these limits.
    fn bundle_with_limits(&self, limits: &[Value]) -> Value {
        let mut plugins = vec![json!({"name": "key-auth"})];
        plugins.extend(limits.iter().cloned().map(consumer_rate_limit));
        plugins.push(token_usage());
        let mut routes = proxy_to(self.provider.url())["routes"].take();
        routes[0]["plugins"] = plugins.into();
        json!({"routes": routes})
    }

    async fn set_limits(&self, limits: &[Value]) {
        self.gateway.apply(self.bundle_with_limits(limits)).await;
    }

    async fn set_plan(&self, name: &str, plan: Value) {
        let bundle = json!({"consumers": [consumer(name, plan)]});
        self.gateway.apply(bundle).await;
    }

    /// Sends a request as the consumer `name`, for which the provider reports `tokens`.
    async fn send(&self, method: &str, name: &str, tokens: u64) -> Reply {
        let key = format!("{name}-0123456789abcdef");
        let tokens = tokens.to_string();
        let headers = [("apikey", &*key), ("tokens", &*tokens)];
        let body = (method == "POST").then(|| json!({"model": "m"}));
        let path = "/v1/chat/completions";
        call(self.gateway.addr(), method, path, &headers, body).await
    }

    /// Returns the number of chat requests that succeed before one is rejected.
    async fn chats_until_rejected(&self, name: &str, tokens: u64) -> usize {
        for admitted in 0..20 {
            let reply = self.send("POST", name, tokens).await;
            if reply.status != 200 {
                assert_eq!(reply.status, 429, "{}", reply.text());
                return admitted;
            }
        }
        panic!("no chat was rejected");
    }
}

#[tokio::test]
async fn admits_each_consumer_until_token_or_cost_budget_is_spent() {
    // A chat is admitted while any budget remains, so the last one may overspend it.
    for (config, tokens_per_chat, admitted_chats) in [
        (json!({"count": "tokens", "limit": 1000}), 300, 4),
        (json!({"count": "tokens", "limit": 1000}), 500, 2),
        // With `burst`, only that many tokens are available at once.
        (
            json!({"count": "tokens", "limit": 1000, "burst": 100}),
            60,
            2,
        ),
        (
            json!({"count": "tokens", "limit": 50_000_000_000u64, "burst": 1_000_000, "window": "3000d"}),
            900_000,
            2,
        ),
        // These budgets pay for 10 tokens and for a million tokens.
        (json!({"count": "cost", "limit": 0.00001}), 3, 4),
        (json!({"count": "cost", "limit": 1}), 500_000, 2),
    ] {
        let site = BudgetSite::with(std::slice::from_ref(&config)).await;
        assert_eq!(
            site.chats_until_rejected("ann", tokens_per_chat).await,
            admitted_chats,
            "{config}"
        );
        assert_eq!(
            site.chats_until_rejected("bob", tokens_per_chat).await,
            admitted_chats,
            "{config}"
        );
    }
}

#[tokio::test]
async fn reports_overspent_budget_in_headers() {
    let site = BudgetSite::with(&[json!({"count": "tokens", "limit": 100})]).await;
    // The budget's header replaces the provider's, which has the value 7.
    let first = site.send("POST", "ann", 250).await;
    assert_eq!(first.header("x-ratelimit-limit-tokens"), Some("100"));
    let rejection = site.send("POST", "ann", 1).await;
    assert_eq!(rejection.status, 429);
    assert_eq!(rejection.header("x-ratelimit-remaining-tokens"), Some("0"));
    // The wait exceeds a minute, so SDKs are told to report the error instead of sleeping.
    assert_eq!(rejection.header("x-should-retry"), Some("false"));

    // At 100 tokens per day, the 150 overspent tokens take more than a day to refill.
    let retry_after: u64 = rejection.header("retry-after").unwrap().parse().unwrap();
    assert!(retry_after > 86_400, "{retry_after}");
}

#[tokio::test]
async fn admits_request_without_model_call_when_overspent() {
    let site = BudgetSite::with(&[json!({"count": "tokens", "limit": 100})]).await;
    assert_eq!(site.chats_until_rejected("ann", 250).await, 1);
    assert_eq!(site.send("GET", "ann", 0).await.status, 200);
}

#[tokio::test]
async fn omits_should_retry_header_when_wait_is_at_most_a_minute() {
    let site = BudgetSite::with(&[json!({"count": "tokens", "limit": 1, "window": "1m"})]).await;
    assert_eq!(site.chats_until_rejected("ann", 1).await, 1);
    let rejection = site.send("POST", "ann", 1).await;
    assert_eq!(rejection.status, 429);
    assert_eq!(rejection.header("x-should-retry"), None);
}

#[tokio::test]
async fn keeps_spending_across_limit_changes() {
    let token_limit = |limit: u64| json!({"count": "tokens", "limit": limit, "limit_from": "plan"});
    let site = BudgetSite::with(&[token_limit(1000)]).await;
    assert_eq!(site.chats_until_rejected("ann", 300).await, 4);

    // The 1200 spent tokens count against a raised limit, and against the consumer's own limit.
    site.set_limits(&[token_limit(2000)]).await;
    assert_eq!(site.chats_until_rejected("ann", 300).await, 3);
    site.set_plan("ann", json!(2500)).await;
    assert_eq!(site.chats_until_rejected("ann", 300).await, 2);

    // Both versions of a rollout see the 2700 spent tokens.
    site.set_plan("ann", Value::Null).await;
    let changes = site.bundle_with_limits(&[token_limit(2100)]);
    let rollout = json!({"changes": changes, "steps": ["50%"], "sticky": "none"});
    let started = site
        .gateway
        .admin("POST", "/api/v1/rollout", Some(rollout))
        .await;
    assert!(started.status < 300, "{}", started.text());
    for _ in 0..10 {
        assert_eq!(site.chats_until_rejected("ann", 300).await, 0);
    }

    // Bob has spent nothing. Five chats exceed the limit of either version, 2000 or 2100.
    assert_eq!(site.chats_until_rejected("bob", 450).await, 5);
}

#[tokio::test]
async fn reports_consumer_limit_that_is_no_number() {
    let budget = json!({"count": "tokens", "limit": 1000, "limit_from": "plan"});
    let site = BudgetSite::with(&[budget]).await;
    site.set_plan("ann", json!("plenty")).await;
    assert_eq!(site.chats_until_rejected("ann", 300).await, 4);
    let status = site.gateway.admin("GET", "/api/v1/status", None).await;
    assert!(status.text().contains("consumer_limit_invalid"));
}

#[tokio::test]
async fn resets_spending_when_window_changes() {
    let daily = json!({"count": "tokens", "limit": 1000, "limit_from": "plan"});
    let site = BudgetSite::with(&[daily]).await;
    assert_eq!(site.chats_until_rejected("ann", 300).await, 4);

    site.set_limits(&[json!({"count": "tokens", "limit": 1000, "window": "25h"})])
        .await;
    assert_eq!(site.chats_until_rejected("ann", 300).await, 4);
}

#[tokio::test]
async fn applies_tightest_of_several_budgets() {
    let token_limit =
        |limit: u64, window| json!({"count": "tokens", "limit": limit, "window": window});
    let site = BudgetSite::with(&[
        token_limit(5000, "1d"),
        token_limit(1000, "1d"),
        token_limit(9000, "7d"),
    ])
    .await;
    let first = site.send("POST", "ann", 300).await;
    assert_eq!(first.header("x-ratelimit-limit-tokens"), Some("1000"));
    // The limit of 1000 admits four chats, including the first one.
    assert_eq!(site.chats_until_rejected("ann", 300).await, 3);
}

#[tokio::test]
async fn applies_request_limit_of_consumer_to_any_request() {
    let site = BudgetSite::with(&[json!({"limit": 2, "limit_from": "plan"})]).await;
    // Each case has the plan, and the number of admitted requests.
    let plans = [
        (json!(4), 4),
        (json!("3"), 3),
        (json!(1.5), 1),
        (json!(0), 0),
        (json!(-1), 0),
        // Without a numeric plan, the default limit applies.
        (json!("gold"), 2),
        (json!([5]), 2),
        (Value::Null, 2),
    ];
    for (index, (plan, expected)) in plans.into_iter().enumerate() {
        let name = format!("user{index}");
        site.set_plan(&name, plan.clone()).await;
        assert_eq!(
            site.chats_until_rejected(&name, 0).await,
            expected,
            "{plan}"
        );
    }
    // A budget of requests also covers those that call no model. `user0` has spent its four.
    assert_eq!(site.send("GET", "user0", 0).await.status, 429);
}

#[tokio::test]
async fn accepts_huge_limit_of_consumer() {
    let site = BudgetSite::with(&[json!({"limit": 2, "limit_from": "plan"})]).await;
    site.set_plan("ann", json!(1e300)).await;
    assert_eq!(site.send("GET", "ann", 0).await.status, 200);
}

#[tokio::test]
async fn rejects_budget_that_is_never_charged() {
    let gateway = TestGateway::start(proxy_to("http://127.0.0.1:9"));
    let budget = |count| json!({"name": "rate-limit", "config": {"count": count, "limit": 5}});
    let without_prices = json!({"name": "token-usage"});
    let source = "export const requestHandler = (ctx) => new Response('');";

    // `error` is a part of the expected error. A case without that field must be accepted.
    let cases = json!([
        // No plugin of the route reports tokens, and the route does not use the service `other`.
        {"route_plugins": [budget("tokens")], "error": "`token-usage`"},
        {"route_plugins": [budget("tokens")], "other_service_plugins": [token_usage()], "error": "`token-usage`"},
        // A module may select any service, which helps only if one of them reports tokens.
        {"route_plugins": [budget("tokens")], "modules": ["m"], "error": "`token-usage`"},
        {"route_plugins": [budget("tokens")], "modules": ["m"], "other_service_plugins": [token_usage()]},
        // Only a budget of cost needs prices.
        {"route_plugins": [budget("tokens"), without_prices]},
        {"route_plugins": [budget("cost"), without_prices], "error": "`prices`"},
        {"route_plugins": [token_usage(), budget("cost")]},
    ]);
    for case in cases.as_array().unwrap() {
        let list = |field: &str| case.get(field).cloned().unwrap_or_else(|| json!([]));
        let mut bundle = proxy_to("http://127.0.0.1:9");
        bundle["routes"][0]["plugins"] = list("route_plugins");
        bundle["routes"][0]["modules"] = list("modules");
        bundle["modules"] = json!([{"name": "m", "source": source}]);
        bundle["services"][0]["name"] = json!("other");
        bundle["services"][0]["plugins"] = list("other_service_plugins");
        let path = "/api/v1/apply?dry_run=true";
        let reply = gateway.admin("POST", path, Some(bundle)).await;
        let text = reply.text();
        if let Some(expected) = case["error"].as_str() {
            assert_eq!(reply.status, 422, "{case}: {text}");
            assert!(text.contains("remove this limit"), "{case}: {text}");
            assert!(text.contains(expected), "{case}: {text}");
        } else {
            assert_eq!(reply.status, 200, "{case}: {text}");
            assert!(!text.contains("remove this limit"), "{case}: {text}");
        }
    }
}

#[tokio::test]
async fn rejects_invalid_budget_settings() {
    let gateway = TestGateway::start(proxy_to("http://127.0.0.1:9"));
    for (config, expected) in [
        (json!({"limit": 1.5}), "whole number of requests"),
        // A whole number, but too large for a limit of requests.
        (
            json!({"limit": 5e9, "window": "30d"}),
            "whole number of requests",
        ),
        (
            json!({"limit": 5, "burst": 0.5, "count": "tokens"}),
            "whole number of tokens",
        ),
        (json!({"limit": 0, "count": "cost"}), "limit"),
        (
            json!({"limit": 5, "limit_from": "plan", "by": "global"}),
            "by: consumer",
        ),
    ] {
        let mut bundle = proxy_to("http://127.0.0.1:9");
        bundle["routes"][0]["plugins"] = json!([{"name": "rate-limit", "config": config}]);
        let reply = gateway.admin("POST", "/api/v1/apply", Some(bundle)).await;
        assert_eq!(reply.status, 422, "{config}");
        assert!(reply.text().contains(expected), "{}", reply.text());
    }
}
