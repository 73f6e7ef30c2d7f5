//! Tests of the amounts that a budget reserves for running model calls.

use super::token_usage;
use dgate_tests::client::{Conn, DEADLINE, poll_until};
use dgate_tests::gateway::{call, proxy_to};
use dgate_tests::process::Process;
use dgate_tests::upstream::{RecordedRequest, TestUpstream};
use futures_util::future::join_all;
use http::Response;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Barrier;

const PATH: &str = "/v1/chat/completions";

/// A provider whose calls cost 0.0225. It responds when `together` calls have arrived, and fails the
/// calls with a `fail` header.
fn slow_provider(together: usize) -> TestUpstream {
    let barrier = Arc::new(Barrier::new(together));
    TestUpstream::with(move |req: RecordedRequest| {
        let barrier = barrier.clone();
        async move {
            if req.header("hang").is_some() {
                std::future::pending::<()>().await;
            }
            barrier.wait().await;
            // The calls overlap, as they do at a real model.
            tokio::time::sleep(Duration::from_millis(50)).await;
            let body = json!({"model": "m", "usage": {"prompt_tokens": 22_500}});
            let status = req.header("fail").map_or(200, |_| 500);
            let response = Response::builder()
                .status(status)
                .header("content-type", "application/json");
            response.body(body.to_string()).unwrap()
        }
    })
}

fn budget_bundle(provider: &TestUpstream, count: &str, limit: f64) -> Value {
    let budget = json!({"count": count, "limit": limit, "period": "month", "by": "global"});
    let mut resources = proxy_to(provider.url());
    resources["services"][0]["plugins"] =
        json!([token_usage(), {"name": "rate-limit", "config": budget}]);
    resources
}

fn start(resources: Value) -> Process {
    Process::start(json!({"resources": resources}))
}

/// Makes concurrent calls, and returns their sorted statuses.
async fn call_concurrently(process: &Process, calls: usize, headers: &[(&str, &str)]) -> Vec<u16> {
    let chat = |_| {
        call(
            process.addr(),
            "POST",
            PATH,
            headers,
            Some(json!({"model": "m"})),
        )
    };
    let replies = join_all((0..calls).map(chat)).await;
    let mut statuses = Vec::from_iter(replies.iter().map(|reply| reply.status));
    statuses.sort_unstable();
    statuses
}

/// As many pass as would one after another: the fifth call exceeds the budget.
async fn assert_five_of_thirty_pass(process: &Process) {
    let expected = [vec![200; 5], vec![429; 25]].concat();
    assert_eq!(call_concurrently(process, 30, &[]).await, expected);
}

#[tokio::test]
async fn concurrent_calls_exceed_budget_by_one_call() {
    for (count, limit) in [("cost", 0.1), ("tokens", 100_000.0)] {
        let provider = slow_provider(1);
        assert_five_of_thirty_pass(&start(budget_bundle(&provider, count, limit))).await;
    }
}

#[tokio::test]
async fn reservation_lasts_until_slow_hook_has_priced_call() {
    let provider = slow_provider(1);
    let source = "export async function tokenCost() { await new Promise((done) => setTimeout(done, 100)); return 0.0225; }";
    let mut resources = budget_bundle(&provider, "cost", 0.1);
    resources["modules"] = json!([{"name": "costs", "source": source}]);
    resources["services"][0]["plugins"][0]["config"] =
        json!({"price_with": "costs", "prices": {"*": {"input": 0, "output": 0}}});
    assert_five_of_thirty_pass(&start(resources)).await;
}

#[tokio::test]
async fn ample_budget_lets_calls_run_concurrently() {
    let provider = slow_provider(30);
    let process = start(budget_bundle(&provider, "cost", 20.0));
    assert_eq!(call_concurrently(&process, 30, &[]).await, [200; 30]);
}

#[tokio::test]
async fn failed_and_abandoned_calls_end_their_reservations() {
    let provider = slow_provider(1);
    let process = start(budget_bundle(&provider, "cost", 0.1));
    let mut conn = Conn::open(process.addr()).await;
    let request =
        format!("POST {PATH} HTTP/1.1\r\nHost: a\r\nhang: 1\r\nContent-Length: 2\r\n\r\n{{}}");
    conn.send(request).await;
    let has_arrived = async || !provider.requests().is_empty();
    poll_until(DEADLINE, "the abandoned call", has_arrived).await;
    drop(conn);

    let failures = call_concurrently(&process, 10, &[("fail", "1")]).await;
    assert_eq!(failures, [500; 10]);
    assert_five_of_thirty_pass(&process).await;
}

#[tokio::test]
async fn waiting_call_starts_when_window_has_refilled() {
    let provider = slow_provider(1);
    let mut resources = budget_bundle(&provider, "tokens", 30_000.0);
    resources["services"][0]["plugins"][1]["config"] =
        json!({"count": "tokens", "limit": 30_000, "window": "4s", "by": "global"});
    let process = start(resources);
    assert_eq!(call_concurrently(&process, 1, &[]).await, [200]);
    let mut conn = Conn::open(process.addr()).await;
    let request =
        format!("POST {PATH} HTTP/1.1\r\nHost: a\r\nhang: 1\r\nContent-Length: 2\r\n\r\n{{}}");
    conn.send(request).await;
    let has_arrived = async || provider.requests().len() == 2;
    poll_until(DEADLINE, "the long call", has_arrived).await;

    // The first call's tokens and the long call's reservation leave no room for two seconds.
    assert_eq!(call_concurrently(&process, 1, &[]).await, [200]);
}

#[tokio::test]
async fn request_does_not_wait_for_its_own_calls() {
    let source = r#"export async function requestHandler(ctx) {
      const ask = () => ctx.next(new Request(ctx.request, { body: "{}" }));
      return (await Promise.all([ask(), ask()]))[1];
    }"#;
    let provider = slow_provider(2);
    let mut resources = budget_bundle(&provider, "cost", 0.1);
    resources["modules"] = json!([{"name": "m", "source": source}]);
    resources["routes"][0]["modules"] = json!(["m"]);
    assert_eq!(call_concurrently(&start(resources), 1, &[]).await, [200]);
}

#[tokio::test]
async fn charges_concurrent_calls_to_all_services_of_zone() {
    let source = r#"export async function requestHandler(ctx) {
      const ask = (options) => ctx.next(new Request(ctx.request, { body: "{}" }), options);
      const responses = await Promise.all([ask({}), ask({ service: "second" })]);
      for (const response of responses) await response.text();
      return new Response(null, { status: responses[0].status });
    }"#;
    let provider = slow_provider(2);
    // The budget covers one call, but not two.
    let mut resources = budget_bundle(&provider, "cost", 0.04);
    resources["services"][0]["plugins"][1]["config"]["zone"] = json!("paid");
    let mut second = resources["services"][0].clone();
    second["name"] = json!("second");
    resources["services"].as_array_mut().unwrap().push(second);
    resources["modules"] = json!([{"name": "m", "source": source}]);
    resources["routes"][0]["modules"] = json!(["m"]);
    let process = start(resources);
    assert_eq!(call_concurrently(&process, 1, &[]).await, [200]);
    assert_eq!(call_concurrently(&process, 1, &[]).await, [429]);
}
