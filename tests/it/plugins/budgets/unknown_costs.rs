//! Tests that a cost which the gateway does not fully know is marked, and raises a condition if it
//! escapes the budgets.

use dgate_tests::gateway::{call, proxy_to};
use dgate_tests::process::Process;
use dgate_tests::upstream::{RecordedRequest, TestUpstream};
use http::Response;
use serde_json::{Value, json};
use std::cell::Cell;

/// A gateway in front of a provider that responds with the request's body.
struct EchoSite {
    process: Process,
    calls: Cell<u64>,
    _provider: TestUpstream,
}

impl EchoSite {
    /// `hook` is the body of `tokenCost`.
    fn start(prices: Value, hook: Option<&str>) -> Self {
        let provider = TestUpstream::with(|req: RecordedRequest| {
            let document: Value = serde_json::from_slice(&req.body).unwrap();
            let (media_type, body) = match document.as_array() {
                Some(events) => {
                    let events = events.iter().map(|event| format!("data: {event}\n\n"));
                    ("text/event-stream", events.collect())
                }
                None => ("application/json", document.to_string()),
            };
            let response = Response::builder().header("content-type", media_type);
            std::future::ready(response.body(body).unwrap())
        });
        let mut resources = proxy_to(provider.url());
        let mut config = json!({"prices": prices});
        if let Some(hook) = hook {
            let source = format!("export function tokenCost(call, ctx) {{ {hook} }}");
            resources["modules"] = json!([{"name": "costs", "source": source}]);
            config["price_with"] = json!("costs");
        }
        resources["routes"][0]["plugins"] = json!([{"name": "token-usage", "config": config}]);
        Self {
            process: Process::start(json!({"log": {"format": "json"}, "resources": resources})),
            calls: Cell::new(0),
            _provider: provider,
        }
    }

    /// Returns the access record of a call with this response. A list is sent as events.
    async fn record(&self, response: Value) -> Value {
        self.calls.set(self.calls.get() + 1);
        let path = format!("/{}/call", self.calls.get());
        let reply = call(self.process.addr(), "POST", &path, &[], Some(response)).await;
        assert_eq!(reply.status, 200);
        serde_json::from_str(&self.process.wait_for_line(&path)).unwrap()
    }

    async fn call_model(&self, model: &str, tokens: u64) -> Value {
        self.record(json!({"model": model, "usage": {"input_tokens": tokens}}))
            .await
    }

    /// Returns a condition as JSON text.
    async fn condition(&self, code: &str) -> Option<String> {
        let status = self.process.call_api("GET", "status", None).await.json();
        let lists = ["problems", "notices"].map(|name| status[name].as_array().unwrap());
        let found = lists
            .into_iter()
            .flatten()
            .find(|entry| entry["code"] == code)?;
        Some(found.to_string())
    }
}

fn one_price() -> Value {
    json!({"m": {"input": 1, "output": 1}})
}

/// A response with these members, and with `usage` in addition to its token counts.
fn response(mut members: Value, mut usage: Value) -> Value {
    usage["input_tokens"] = json!(10);
    usage["output_tokens"] = json!(5);
    members["model"] = json!("m");
    members["usage"] = usage;
    members
}

/// Checks a response's extras in a hook, and that `prices` gives an estimate if there are any.
async fn assert_extras(site: &EchoSite, response: Value, expected: &str) {
    let record = site.record(response.clone()).await;
    assert_eq!(record["extras"], expected, "{response}");
    assert_eq!(record["cost"], 0.000015, "{response}");
    let is_estimated = record["tokens.estimated"] == true;
    assert_eq!(is_estimated, !expected.is_empty(), "{response}");
}

fn site_that_logs_extras() -> EchoSite {
    let hook = "ctx.log.extras = (call.extras ?? []).join();";
    EchoSite::start(one_price(), Some(hook))
}

#[tokio::test]
async fn usage_field_without_price_makes_cost_an_estimate() {
    let site = site_that_logs_extras();
    let rows = json!([
        [{"new_units": 1}, "new_units"],
        [{"new_units": 0, "new_flag": false, "new_list": [], "new_name": null}, ""],
        [{"mode": "turbo"}, "mode.turbo"],
        [{"cost": 0.5}, "cost"],
        [{"speed": "standard", "inference_geo": "not_available", "service_tier": "standard"}, ""],
        [{"inference_geo": "us"}, "inference_geo.us"],
        [{"server_tool_use": {"web_fetch_requests": 1, "code_execution_requests": 1}}, "server_tool_use.code_execution_requests"],
        [{"input_tokens_details": {"cache_write_tokens_details": {"ttl_12h_tokens": 1, "ttl_30m_tokens": 1}}}, "input.cache_write_tokens_details.ttl_12h_tokens"],
        [{"input_tokens_details": {"text_tokens": 1, "image_tokens": 1}}, "input_image_tokens"],
        [{"output_tokens_details": {"reasoning_tokens": 1}, "queue_time": 0.2}, ""],
        [{"promptTokensDetails": [{"modality": "IMAGE", "tokenCount": 1}, {"modality": "AUDIO", "tokenCount": 0}]}, ""],
        [{"candidatesTokensDetails": [{"modality": "IMAGE", "tokenCount": 1}]}, "output_image_tokens"],
        [{"output_tokens_by_modality": [{"modality": "video", "tokens": 1}]}, "output.video"],
        [{"grounding_tool_count": [{"type": "google_maps", "count": 1}]}, "grounding_tool_count.google_maps"],
        [{"iterations": [{"type": "message", "input_tokens": 10, "cache_creation": {"ephemeral_1h_input_tokens": 1}}]}, "cache_write_1h_tokens"],
    ]);
    for row in rows.as_array().unwrap() {
        let document = response(json!({}), row[0].clone());
        assert_extras(&site, document, row[1].as_str().unwrap()).await;
    }
}

#[tokio::test]
async fn hosted_tool_without_price_makes_cost_an_estimate() {
    let site = site_that_logs_extras();
    let rows = json!([
        [{"output": [{"type": "image_generation_call"}]}, "image_generation_call"],
        [{"output": [{"type": "new_call"}]}, "new_call"],
        [{"output": [{"type": "function_call"}, {"type": "shell_call"}], "tools": [{"type": "code_interpreter"}]}, ""],
        [{"output": [{"type": "shell_call", "environment": {"type": "container_reference"}}]}, "container_reference"],
        [{"content": [{"type": "server_tool_use"}, {"type": "bash_code_execution_tool_result"}]}, "bash_code_execution_tool_result"],
        [{"content": [{"type": "server_tool_use"}]}, "server_tool_use"],
        [{"content": [{"type": "server_tool_use"}, {"type": "web_fetch_tool_result"}]}, ""],
        [{"content": [{"type": "tool_use", "input": {"type": "phone_call", "maps": "a"}}]}, ""],
        [{"choices": [{"message": {"annotations": [{"type": "url_citation"}]}}]}, "web_searches"],
        [{"candidates": [{"groundingMetadata": {"groundingChunks": [{"maps": {}}]}}]}, "google_maps_call,web_searches"],
        [{"candidates": [{"groundingMetadata": {"imageSearchQueries": ["tea"], "retrievalQueries": []}}]}, "image_search"],
        [{"steps": [{"type": "retrieval_call"}, {"type": "code_execution_call"}]}, "retrieval_call"],
    ]);
    for row in rows.as_array().unwrap() {
        let document = response(row[0].clone(), json!({}));
        assert_extras(&site, document, row[1].as_str().unwrap()).await;
    }
    for (member, tool) in [
        ("item", "code_interpreter_call"),
        ("content_block", "code_execution_tool_result"),
        ("step", "google_maps_call"),
    ] {
        let events = json!([{member: {"type": tool}}, response(json!({}), json!({}))]);
        assert_extras(&site, events, tool).await;
    }
}

#[tokio::test]
async fn lists_models_without_price_until_they_have_one() {
    let site = EchoSite::start(json!({}), Some("if (call.tokens.input > 1) return 1;"));
    site.call_model("m", 2).await;
    assert_eq!(site.condition("model_unpriced").await, None);

    for model in ["first-model", "second\nmodel"] {
        assert_eq!(site.call_model(model, 1).await["tokens.estimated"], true);
    }
    let listed = site.condition("model_unpriced").await.unwrap();
    assert!(listed.contains("first-model") && listed.contains(r"second\\nmodel"));

    site.call_model("first-model", 2).await;
    let listed = site.condition("model_unpriced").await.unwrap();
    assert!(!listed.contains("first-model"), "{listed}");
    site.call_model("second\nmodel", 2).await;
    assert_eq!(site.condition("model_unpriced").await, None);
}

#[tokio::test]
async fn counting_only_tokens_needs_no_price() {
    let site = EchoSite::start(json!({}), None);
    let record = site.call_model("any", 1).await;
    assert_eq!(record["tokens.estimated"], Value::Null);
    assert_eq!(site.condition("model_unpriced").await, None);
}

#[tokio::test]
async fn charges_and_marks_fallback_price() {
    let prices = json!({"*": {"input": 5, "output": 5, "estimated": true}});
    let site = EchoSite::start(prices, None);
    let record = site.call_model("new-model", 1000).await;
    assert_eq!(record["cost"], 0.005);
    assert_eq!(record["tokens.estimated"], true);
    assert_eq!(site.condition("model_unpriced").await, None);
    let listed = site.condition("model_price_estimated").await.unwrap();
    assert!(listed.contains("new-model"), "{listed}");
}

#[tokio::test]
async fn reports_failing_hook_until_it_recovers() {
    let hook = "if (call.tokens.input === 1) throw new Error('no table'); return 1;";
    let site = EchoSite::start(one_price(), Some(hook));
    site.call_model("m", 1).await;
    let failure = site.condition("cost_hook_failing").await.unwrap();
    assert!(failure.contains("module costs"), "{failure}");
    site.call_model("m", 2).await;
    assert_eq!(site.condition("cost_hook_failing").await, None);
}

#[tokio::test]
async fn reports_uncounted_calls() {
    let site = EchoSite::start(one_price(), None);
    let record = site.record(json!({"input_file_id": "a"})).await;
    assert_eq!(record["tokens.uncounted"], true);
    assert!(site.condition("tokens_uncounted").await.is_some());
}

#[tokio::test]
async fn charges_highest_listed_price_for_model_without_one() {
    let prices = json!({"a": {"input": 1, "output": 9}, "b": {"input": 5, "output": 5}});
    for hook in [None, Some("return undefined;")] {
        let site = EchoSite::start(prices.clone(), hook);
        let record = site.call_model("new-model", 1000).await;
        assert_eq!(record["cost"], 0.005);
        assert_eq!(record["tokens.estimated"], true);
        assert_eq!(site.condition("model_unpriced").await, None);
        let listed = site.condition("model_price_estimated").await.unwrap();
        assert!(listed.contains("new-model"), "{listed}");
    }
}

#[tokio::test]
async fn hook_gives_fallback_price_unless_prices_are_listed() {
    let hook = "if (call.model === '*') return call.tokens.input / 500;";
    for (prices, cost) in [(json!({}), 2.0), (one_price(), 0.001)] {
        let site = EchoSite::start(prices, Some(hook));
        let record = site.call_model("new-model", 1000).await;
        assert_eq!(record["cost"], cost);
        assert_eq!(record["tokens.estimated"], true);
        assert_eq!(site.condition("model_unpriced").await, None);
        let listed = site.condition("model_price_estimated").await.unwrap();
        assert!(listed.contains("new-model"), "{listed}");
    }
}
