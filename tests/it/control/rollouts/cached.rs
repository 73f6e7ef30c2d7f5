//! Tests of the guard's error ratio on a cached route. The live version responds from its cache and
//! the candidate starts with an empty one, so only cache misses may be compared.

use super::*;
use dgate_tests::gateway::proxy_to;
use dgate_tests::upstream::{RecordedRequest, TestUpstream};
use http::Response;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

/// The number of distinct URLs, each of which has its own cache entry.
const PAGES: usize = 60;

/// An upstream that responds with 500 to this many of every four requests.
fn flaky_upstream(failures_in_four: usize) -> TestUpstream {
    let count = AtomicUsize::new(0);
    TestUpstream::with(move |_: RecordedRequest| {
        let fails = count.fetch_add(1, SeqCst) % 4 < failures_in_four;
        let response = Response::builder().status(if fails { 500 } else { 200 });
        std::future::ready(response.body(String::new()).unwrap())
    })
}

/// Rolls out the upstream `next` in place of a live upstream that fails one of four requests.
/// Returns the rollout after the guard has decided.
async fn roll_out(next: &TestUpstream, steps: Value) -> Value {
    let site = Site::new().await;
    let live = flaky_upstream(1);
    let mut bundle = proxy_to(live.url());
    let config = json!({"ttl": "1h", "ignore_headers": ["x-user"]});
    bundle["routes"][0]["plugins"] = json!([{"name": "cache", "config": config}]);
    site.apply(bundle).await;

    // Fill the cache of the live version. A page is requested again until the upstream succeeds.
    for page in 0..PAGES {
        while site.get(&format!("/{page}"), &[]).await.status != 200 {}
    }

    let changes = json!({"services": [{"name": "svc", "urls": [next.url()]}]});
    let guard = json!({"min_requests": 100, "latency_p99": "none"});
    let id = site
        .start(json!({"changes": changes, "steps": steps, "interval": "1s", "guard": guard}))
        .await;

    // Request the same pages as new users, so that both versions get traffic.
    let mut users = 0..;
    poll_until(DEADLINE, "a decision", async || {
        for user in users.by_ref().take(50) {
            site.get(
                &format!("/{}", user % PAGES),
                &[("x-user", &user.to_string())],
            )
            .await;
        }
        site.rollout(id).await["status"] != "running"
    })
    .await;
    site.rollout(id).await
}

#[tokio::test]
async fn completes_if_cache_misses_fail_equally_often() {
    for steps in [json!(["50%"]), json!(["shadow", "50%"])] {
        let ended = roll_out(&flaky_upstream(1), steps).await;
        assert_eq!(ended["status"], "completed", "{ended}");
    }
}

#[tokio::test]
async fn rolls_back_if_cache_misses_fail_more_often() {
    for failures_in_four in [3, 4] {
        let ended = roll_out(&flaky_upstream(failures_in_four), json!(["50%"])).await;
        assert!(
            reason(&ended).starts_with("error_ratio"),
            "{failures_in_four} of 4 requests fail: {ended}"
        );
    }
}
