//! Tests of cache purges through the Admin API, and through the command line in a cluster.
//!
//! Requests control the upstream: the request header `Say-X` sets the response header `X`.

use super::{Site, header_driven_upstream};
use dgate_tests::client::{DEADLINE, get, poll_until};
use dgate_tests::fixtures::proxy_with_plugins;
use dgate_tests::process::{Process, ReservedPort};
use dgate_tests::tables::send;
use serde_json::{Value, json};

// The requests of the stored responses. The first two are variants of one URL.
const CAFE: &str = "GET /shop/caf%C3%A9?id=1\nSay-Cache-Tag: product-1, list\nSay-Vary: x-a";
const CAFE_VARIANT: &str = "GET /shop/caf%C3%A9?id=1\nX-A: 1\nSay-Vary: x-a";
const PRODUCT_2: &str = "GET /shop/2\nSay-Surrogate-Key: product-2 list";
const ABOUT: &str = "GET /about\nSay-Cache-Tag: product";
const ALL_REQUESTS: [&str; 4] = [CAFE, CAFE_VARIANT, PRODUCT_2, ABOUT];

/// A site that adds a query parameter before its cache. A purge by path must match the client's
/// URL, without that parameter.
fn caching_site() -> Site {
    let version = json!({"name": "request-transform", "config": {"add": {"query": {"v": "2"}}}});
    Site::with(json!([version, {"name": "cache", "config": {"ttl": "1h"}}]))
}

/// Sends all requests, which fills the cache, and returns the requests that missed.
async fn missed_requests(site: &Site) -> Vec<&'static str> {
    let mut missed = Vec::new();
    for request in ALL_REQUESTS {
        let reply = send(&site.gateway, request).await;
        if reply.header("cache-status") != Some("dgate; hit") {
            missed.push(request);
        }
    }
    missed
}

/// `selector` is `NAMESPACE` or `NAMESPACE/ROUTE`, with an optional query.
async fn purge(site: &Site, selector: &str) -> Value {
    let path = format!("/api/v1/cache/{selector}");
    site.gateway.admin("DELETE", &path, None).await.json()
}

async fn assert_dry_run_counts(site: &Site, selector: &str, count: usize) {
    let separator = if selector.contains('?') { '&' } else { '?' };
    let dry_run = format!("{selector}{separator}dry_run=true&message=why");
    assert_eq!(
        purge(site, &dry_run).await,
        json!({"purged": count}),
        "{dry_run}"
    );
}

#[tokio::test]
async fn dry_run_agrees_with_purge_of_empty_cache() {
    let site = caching_site();
    let previewed = purge(&site, "default/all?tag=none&dry_run=true&message=why").await;
    assert_eq!(previewed, purge(&site, "default/all?tag=none").await);
    assert_eq!(missed_requests(&site).await, ALL_REQUESTS);
}

#[tokio::test]
async fn purges_by_tag_or_path_as_dry_run_predicts() {
    let site = caching_site();
    assert_eq!(missed_requests(&site).await, ALL_REQUESTS);

    // `missed_requests` also refills the cache for the next case.
    for (selector, removed) in [
        ("default/all?tag=list", vec![CAFE, PRODUCT_2]),
        ("default?tag=product", vec![ABOUT]),
        ("default?tag=product,product-2", vec![PRODUCT_2, ABOUT]),
        (
            // `/shop/café?id=1`
            "default/all?path=%2Fshop%2Fcaf%C3%A9%3Fid%3D1",
            vec![CAFE, CAFE_VARIANT],
        ),
        ("default/all?path=/shop", vec![]),
        (
            "default/all?path=/shop/*",
            vec![CAFE, CAFE_VARIANT, PRODUCT_2],
        ),
        ("default/all", ALL_REQUESTS.to_vec()),
    ] {
        assert_dry_run_counts(&site, selector, removed.len()).await;
        let purged = purge(&site, selector).await;
        assert_eq!(purged, json!({"purged": removed.len()}), "{selector}");
        assert_eq!(missed_requests(&site).await, removed, "{selector}");
    }
}

/// Requests `/` for each tenant, and returns the number of hits.
async fn hits_of_tenants(site: &Site, tenants: usize) -> usize {
    let mut hits = 0;
    for tenant in 0..tenants {
        let request = format!(
            "GET /\nX-Tenant: {tenant}\nSay-Owner: {tenant}\nSay-Cache-Control: max-age=600"
        );
        let reply = send(&site.gateway, &request).await;
        assert_eq!(reply.header("owner").unwrap(), tenant.to_string());
        hits += usize::from(reply.header("cache-status") == Some("dgate; hit"));
    }
    hits
}

#[tokio::test]
async fn keeps_purges_and_invalidates_every_value_of_vary_headers() {
    // More than the variants of one URL.
    let tenants = 100;
    let site = Site::with(json!([{"name": "cache", "config": {"vary_headers": ["x-tenant"]}}]));
    assert_eq!(hits_of_tenants(&site, tenants).await, 0);
    assert_eq!(hits_of_tenants(&site, tenants).await, tenants);

    let purged = purge(&site, "default/all?path=/").await;
    assert_eq!(purged, json!({"purged": tenants}));
    assert_eq!(hits_of_tenants(&site, tenants).await, 0);

    // One tenant's write invalidates the URL for all tenants.
    send(&site.gateway, "PUT /\nX-Tenant: 7\n\nchange").await;
    assert_eq!(hits_of_tenants(&site, tenants).await, 0);
    assert_eq!(hits_of_tenants(&site, tenants).await, tenants);
}

#[tokio::test]
async fn hides_cache_tags_from_clients() {
    let site = caching_site();
    // Twice, to cover a miss and a hit.
    for request in ALL_REQUESTS.repeat(2) {
        let reply = send(&site.gateway, request).await;
        assert_eq!(reply.header("cache-tag"), None, "{request}");
        assert_eq!(reply.header("surrogate-key"), None, "{request}");
    }
}

#[tokio::test]
async fn rejects_unknown_target_or_invalid_selector() {
    let site = Site::with(json!(["cache"]));
    for (selector, status) in [
        ("none", 404),
        ("default/none", 404),
        ("default?tag=", 422),
        ("default?path=shop", 422),
        ("default?url=/", 400),
    ] {
        assert_eq!(
            site.gateway
                .admin("DELETE", &format!("/api/v1/cache/{selector}"), None)
                .await
                .status,
            status,
            "{selector}"
        );
    }
}

#[tokio::test]
async fn purges_on_every_node() {
    let upstream = header_driven_upstream();
    let ports = [(); 2].map(|()| ReservedPort::any());
    let addresses = ports.each_ref().map(ReservedPort::addr);
    let resources = proxy_with_plugins(
        upstream.url(),
        json!([{"name": "cache", "config": {"ttl": "1h"}}]),
    );
    let nodes = addresses.map(|address| {
        let cluster = json!({"listen": address, "secret": "a secret of the test cluster", "expect": 2, "seeds": addresses});
        Process::start(json!({"storage": {}, "cluster": cluster, "resources": resources}))
    });

    // Both nodes cache both paths.
    let is_hit = async |node: &Process, path| {
        get(node.addr(), path).await.header("cache-status") == Some("dgate; hit")
    };
    for node in &nodes {
        poll_until(2 * DEADLINE, "hits", async || {
            is_hit(node, "/a").await && is_hit(node, "/b").await
        })
        .await;
    }

    // Purges `/a` through the first node.
    let admin = format!("http://{}", nodes[0].admin_addr());
    let output = nodes[0].dir().run(&[
        "cache",
        "purge",
        "default/all",
        "--path",
        "/a",
        "--admin",
        &admin,
    ]);
    assert!(
        (output.stdout.clone() + &output.stderr).contains("removed on this node: 1"),
        "{output:?}"
    );

    // The second node drops `/a`, and keeps `/b`.
    poll_until(DEADLINE, "the purge", async || {
        !is_hit(&nodes[1], "/a").await
    })
    .await;
    assert!(is_hit(&nodes[1], "/b").await);
}
