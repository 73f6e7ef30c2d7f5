//! Tests that a rollout's live and candidate versions share the limits that protect an upstream.
//! Previews select the candidate.

use super::nodes::{post_with_retry, start_cluster};
use super::*;
use dgate_tests::client::Conn;
use dgate_tests::upstream::TestUpstream;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// The request headers that reach the live version.
const LIVE: &[(&str, &str)] = &[];
/// The request headers that reach the candidate.
const NEXT: &[(&str, &str)] = &[PREVIEW];

/// A route and its service, with additional fields.
fn proxy(upstream: &TestUpstream, route: Value, service: Value) -> Value {
    json!({"routes": [with_fields(json!({"name": "all", "paths": ["/**"], "service": "up"}), &route)],
        "services": [with_fields(json!({"name": "up", "urls": [upstream.url()]}), &service)]})
}

/// The field `plugins` with global rate limits that refill too slowly to matter.
fn rate_limits(configs: &[Value]) -> Value {
    let plugin = |config| json!({"name": "rate-limit", "config": with_fields(json!({"window": "24h", "by": "global"}), config)});
    json!({"plugins": configs.iter().map(plugin).collect::<Vec<_>>()})
}

/// A rollout whose candidate gets only previews, and whose guard never decides.
fn preview_rollout(changes: Value) -> Value {
    json!({"changes": changes, "steps": ["0%"], "preview": preview(), "guard": {"min_requests": 100_000, "error_ratio": "none"}})
}

/// Sends requests to [`LIVE`] or [`NEXT`], and returns how many get the status 200.
async fn count_admitted(site: &Site, version: &[(&str, &str)], requests: usize) -> usize {
    let mut passed = 0;
    for _ in 0..requests {
        passed += usize::from(site.get("/", version).await.status == 200);
    }
    passed
}

/// A rollout that changes a rate limit of 10 requests.
struct LimitChange {
    change: &'static str,
    live: Value,
    next: Value,
    /// What is left of the candidate's limit after 6 live requests, 4 of them before the rollout.
    remaining: usize,
}

#[tokio::test]
async fn changed_rate_limit_keeps_live_count() {
    let upstream = TestUpstream::echo();
    let on_route = |config: Value| proxy(&upstream, rate_limits(&[config]), json!({}));
    let on_service = |config: Value| proxy(&upstream, json!({}), rate_limits(&[config]));
    let limit_of_ten = || json!({"limit": 10});
    let ten_with = |fields: Value| with_fields(limit_of_ten(), &fields);
    let cases = [
        LimitChange {
            change: "raised on route",
            live: on_route(limit_of_ten()),
            next: on_route(json!({"limit": 20})),
            remaining: 14,
        },
        LimitChange {
            change: "raised on service",
            live: on_service(limit_of_ten()),
            next: on_service(json!({"limit": 20})),
            remaining: 14,
        },
        LimitChange {
            change: "moved to service",
            live: on_route(limit_of_ten()),
            next: on_service(limit_of_ten()),
            remaining: 4,
        },
        LimitChange {
            change: "moved to route",
            live: on_service(limit_of_ten()),
            next: on_route(limit_of_ten()),
            remaining: 4,
        },
        LimitChange {
            change: "lowered",
            live: on_route(limit_of_ten()),
            next: on_route(json!({"limit": 3})),
            remaining: 0,
        },
        LimitChange {
            change: "other window",
            live: on_route(limit_of_ten()),
            next: on_route(ten_with(json!({"window": "12h"}))),
            remaining: 4,
        },
        LimitChange {
            change: "other status",
            live: on_route(limit_of_ten()),
            next: on_route(ten_with(json!({"status": 403}))),
            remaining: 4,
        },
        LimitChange {
            change: "other scope",
            live: on_route(limit_of_ten()),
            next: on_route(ten_with(json!({"scope": "cluster"}))),
            remaining: 4,
        },
        LimitChange {
            change: "raised per client",
            live: on_route(ten_with(json!({"by": "client_ip"}))),
            next: on_route(json!({"limit": 11, "by": "client_ip"})),
            remaining: 5,
        },
    ];
    let site = Site::new().await;
    for (index, case) in cases.into_iter().enumerate() {
        let LimitChange {
            change,
            live,
            next,
            remaining,
        } = case;
        // Removing the limit discards the count of the previous case.
        site.apply(proxy(&upstream, json!({}), json!({}))).await;
        site.apply(live).await;
        assert_eq!(count_admitted(&site, LIVE, 4).await, 4, "{change}");
        let id = site.start(preview_rollout(next)).await;
        assert_eq!(count_admitted(&site, LIVE, 2).await, 2, "{change}");
        assert_eq!(count_admitted(&site, NEXT, 25).await, remaining, "{change}");
        // The requests that the candidate has admitted use up the live limit too. The lowered limit
        // has admitted none.
        if remaining > 0 {
            assert_eq!(count_admitted(&site, LIVE, 5).await, 0, "{change}");
        }

        // Neither another change nor an action renews the quota.
        site.apply(named_route_bundle(&format!("other{index}")))
            .await;
        site.control(id, "pause").await;
        site.control(id, "resume").await;
        assert_eq!(count_admitted(&site, NEXT, 5).await, 0, "{change}");
        site.control(id, "promote").await;
        assert_eq!(count_admitted(&site, LIVE, 5).await, 0, "{change}");
    }
}

#[tokio::test]
async fn candidate_with_raised_rate_limit_uses_live_quota_proportionally() {
    let upstream = TestUpstream::echo();
    let site = Site::new().await;
    let version = |limit: u32| {
        proxy(
            &upstream,
            rate_limits(&[json!({"limit": limit})]),
            json!({}),
        )
    };
    site.apply(version(10)).await;
    let id = site.start(preview_rollout(version(100))).await;
    assert_eq!(count_admitted(&site, NEXT, 50).await, 50);
    assert_eq!(count_admitted(&site, LIVE, 3).await, 3);

    // The candidate has used half of its limit, which counts as 5 of the 10 live requests. With the
    // 3 live requests, 2 remain.
    site.control(id, "abort").await;
    assert_eq!(count_admitted(&site, LIVE, 10).await, 2);
}

#[tokio::test]
async fn reordered_rate_limits_keep_their_own_counts() {
    let upstream = TestUpstream::echo();
    let site = Site::new().await;
    let version = |configs: &[Value]| proxy(&upstream, rate_limits(configs), json!({}));
    let per_client = |limit: u32| json!({"limit": limit, "by": "client_ip"});
    site.apply(version(&[per_client(100), json!({"limit": 10})]))
        .await;
    assert_eq!(count_admitted(&site, LIVE, 8).await, 8);
    site.start(preview_rollout(version(&[
        json!({"limit": 11}),
        per_client(101),
    ])))
    .await;

    // Despite the new order, the global limit of 11 inherits the 8 requests of the global limit.
    assert_eq!(count_admitted(&site, NEXT, 10).await, 3);
}

#[tokio::test]
async fn versions_share_cluster_rate_limit() {
    let upstream = TestUpstream::echo();
    let (nodes, _ports) = start_cluster().await;
    // Nodes reserve up to a tenth of a limit in advance. Below 10, that is less than one request.
    let config = |limit: u32| json!({"limit": limit, "scope": "cluster"});
    let version = |limit: u32| proxy(&upstream, rate_limits(&[config(limit)]), json!({}));
    post_with_retry(&nodes[0], "apply", version(8)).await;
    assert_eq!(count_admitted(&nodes[0], LIVE, 3).await, 3);
    let fields = with_fields(preview_rollout(version(9)), &json!({"interval": "1h"}));
    post_with_retry(&nodes[1], "rollout", fields).await;
    for node in &nodes {
        poll_until(DEADLINE, "the rollout", async || {
            node.read("rollout").await["items"][0]["id"] == 1
        })
        .await;
    }

    // The 3 earlier requests count for both versions, so at most 6 of the limit of 9 remain.
    let mut passed = 0;
    for _ in 0..5 {
        for node in &nodes {
            passed += count_admitted(node, NEXT, 1).await + count_admitted(node, LIVE, 1).await;
        }
    }
    assert!((4..=6).contains(&passed), "{passed}");
    post_with_retry(&nodes[2], "rollout/1/promote", json!({})).await;
    assert_eq!(count_admitted(&nodes[2], LIVE, 5).await, 0);
}

#[tokio::test]
async fn completing_two_rollouts_renews_no_quota() {
    let site = Site::new().await;

    // The namespaces `a` and `b`, each with a domain and a rate-limited route.
    let version = |limit: u32| {
        let mut plugins = rate_limits(&[json!({"limit": limit})])["plugins"].take();
        let mock = json!({"name": "mock", "config": {}});
        plugins.as_array_mut().unwrap().push(mock);
        let route = |namespace: &str| json!({"name": "all", "namespace": namespace, "paths": ["/**"], "plugins": plugins});
        let domain = |namespace: &str| json!({"name": namespace, "namespace": namespace, "patterns": [format!("{namespace}.test")]});
        json!({"namespaces": [{"name": "a"}, {"name": "b"}], "domains": [domain("a"), domain("b")],
            "routes": [route("a"), route("b")]})
    };
    let admitted_on = async |host: &str, requests: usize| {
        let request = format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n");
        let mut passed = 0;
        for _ in 0..requests {
            let reply = dgate_tests::client::send_raw(site.process.addr(), request.clone()).await;
            passed += usize::from(reply.status == 200);
        }
        passed
    };
    site.apply(version(5)).await;
    let reply = site
        .admin("POST", "rollout/apply", Some(preview_rollout(version(6))))
        .await;
    assert_eq!(body_of(&reply, 200)["started"], json!([1, 2]));
    assert_eq!(admitted_on("a.test", 4).await, 4);
    assert_eq!(admitted_on("b.test", 4).await, 4);

    // This completes both rollouts. Each namespace has used 4 of its 6 requests, so 2 remain.
    site.apply(version(6)).await;
    assert_eq!(admitted_on("a.test", 9).await, 2);
    assert_eq!(admitted_on("b.test", 9).await, 2);
}

/// An upstream that holds each request for `/hold` until it gets a permit.
fn holding_upstream() -> (TestUpstream, Arc<Semaphore>) {
    let gate = Arc::new(Semaphore::new(0));
    let opened = gate.clone();
    let upstream = TestUpstream::with(move |request| {
        let gate = opened.clone();
        async move {
            if request.path() == "/hold" {
                gate.acquire().await.unwrap().forget();
            }
            http::Response::new("ok")
        }
    });
    (upstream, gate)
}

#[tokio::test]
async fn hanging_candidate_leaves_slots_for_live() {
    let (upstream, _gate) = holding_upstream();
    let service_limit = |limit: u32| {
        proxy(
            &upstream,
            json!({}),
            json!({"max_inflight": {"limit": limit}}),
        )
    };
    let plugin_limit = |limit: u32| {
        let plugins = json!([{"name": "concurrency-limit", "config": {"max_inflight": limit}}]);
        proxy(&upstream, json!({"plugins": plugins}), json!({}))
    };
    for (live, next) in [
        (service_limit(2), service_limit(8)),
        (plugin_limit(2), plugin_limit(8)),
    ] {
        let site = Site::new().await;
        let mut conns = Vec::new();
        site.apply(live).await;
        site.start(preview_rollout(next)).await;

        // The candidate gets 6 of its 8 slots, because a quarter is reserved for the live version.
        for _ in 0..6 {
            conns.push(send_held_request(&site, &upstream, NEXT).await);
        }
        assert_eq!(site.get("/", NEXT).await.status, 503);
        assert_eq!(site.get("/", LIVE).await.status, 200);

        // After the promotion, the new version may use all 8 slots, of which 6 are still held.
        site.control(1, "promote").await;
        assert_eq!(site.get("/", LIVE).await.status, 200);
    }
}

#[tokio::test(start_paused = true)]
async fn version_queues_keep_arrival_order() {
    use dgate_core::concurrency_limiter::{Allowance, ConcurrencyLimiter};
    // Both versions share one slot. The live version may queue one request, and the candidate two.
    let allowance = |queue| Allowance::new(1, queue, std::time::Duration::from_secs(60));
    let limiter = Arc::new(ConcurrencyLimiter::default());
    let live = allowance(1);
    // The closure tells `limits_for` whether the request belongs to the candidate.
    let next = allowance(2).sharing_with(&live).limits_for(|| true);
    let live = live.limits_for(|| false);

    // One request takes the slot, and three more queue up in this order.
    let mut slot = limiter.acquire(live).await.unwrap();
    let mut queue = Vec::new();
    for version in [next, next, live] {
        let shared = limiter.clone();
        queue.push(tokio::spawn(async move { shared.acquire(version).await }));
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        assert_eq!(limiter.waiting(), queue.len());
    }

    // Both queues are full. Each released slot then goes to the oldest waiting request.
    assert!(limiter.acquire(live).await.is_none());
    assert!(limiter.acquire(next).await.is_none());
    for waiting in queue {
        drop(slot);
        slot = waiting.await.unwrap().unwrap();
        assert_eq!(limiter.in_flight(), 1);
    }
    drop(slot);
    assert_eq!(limiter.in_flight(), 0);
    assert_eq!(limiter.waiting(), 0);
}

/// Sends a request that the upstream holds, and returns its connection once it has arrived there.
async fn send_held_request(site: &Site, upstream: &TestUpstream, version: &[(&str, &str)]) -> Conn {
    let arrived = upstream.requests().len();
    let mut conn = Conn::open(site.process.addr()).await;
    let header = version
        .first()
        .map(|(name, value)| format!("{name}: {value}\r\n"));
    let header = header.unwrap_or_default();
    conn.send(format!("GET /hold HTTP/1.1\r\nHost: h\r\n{header}\r\n"))
        .await;
    poll_until(DEADLINE, "the request", async || {
        upstream.requests().len() > arrived
    })
    .await;
    conn
}

#[tokio::test]
async fn changed_concurrency_limits_share_slots() {
    let (upstream, gate) = holding_upstream();
    let service = |fields: Value| proxy(&upstream, json!({}), fields);
    let service_limit = |limit: u32| service(json!({"max_inflight": {"limit": limit}}));
    let plugin_limit = |limit: u32, by: &str| {
        let plugins =
            json!([{"name": "concurrency-limit", "config": {"max_inflight": limit, "by": by}}]);
        proxy(&upstream, json!({"plugins": plugins}), json!({}))
    };
    let other_protocol = service(json!({"max_inflight": {"limit": 3}, "protocol": "http1"}));
    let cases = [
        ("raised on service", service_limit(2), service_limit(3)),
        ("lowered on service", service_limit(3), service_limit(2)),
        ("other protocol", service_limit(3), other_protocol),
        (
            "raised in plugin",
            plugin_limit(2, "global"),
            plugin_limit(3, "global"),
        ),
        (
            "lowered in plugin",
            plugin_limit(3, "client_ip"),
            plugin_limit(2, "client_ip"),
        ),
    ];
    for (case, live, next) in cases {
        let site = Site::new().await;
        site.apply(live).await;
        // The versions share as many slots as the larger limit allows, which is 3 in each case. So
        // three held requests, on both versions together, leave no slot for either one.
        let mut conns = vec![send_held_request(&site, &upstream, LIVE).await];
        let id = site.start(preview_rollout(next)).await;
        conns.push(send_held_request(&site, &upstream, NEXT).await);
        conns.push(send_held_request(&site, &upstream, LIVE).await);
        assert_eq!(site.get("/", NEXT).await.status, 503, "{case}");
        assert_eq!(site.get("/", LIVE).await.status, 503, "{case}");
        site.control(id, "promote").await;
        assert_eq!(site.get("/", LIVE).await.status, 503, "{case}");

        // The slots are free again after the held requests end.
        gate.add_permits(3);
        for conn in &mut conns {
            assert_eq!(conn.read_response().await.status, 200, "{case}");
        }
        site.wait_for_all_users("/", "ok").await;
    }
}

#[tokio::test]
async fn changed_retries_share_budget() {
    let upstream =
        TestUpstream::with(async |_| http::Response::builder().status(503).body("").unwrap());
    // Each request adds half a retry, and time adds none.
    let version = |attempts: u32| {
        let retry = json!({"attempts": attempts, "budget": {"ratio": 0.5, "min_per_sec": 0}});
        proxy(&upstream, json!({}), json!({"retry": retry}))
    };
    let site = Site::new().await;
    site.apply(version(1)).await;
    site.start(preview_rollout(version(2))).await;
    site.get("/", LIVE).await;
    site.get("/", NEXT).await;

    // Both requests together have earned one retry, which is the third upstream request.
    assert_eq!(upstream.requests().len(), 3);
}
