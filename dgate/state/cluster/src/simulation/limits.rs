//! Tests the accuracy of `rate-limit` with `scope: cluster`, using the real plugin on three
//! simulated nodes.

use super::scheduler::{self, delay, now};
use super::world::{self, SimulatedCluster};
use dgate_core::{Body, Exchange, Pipeline, Plugin, Setup};
use dgate_plugin_rate_limit::RateLimitLayer;
use futures_util::future::join_all;
use serde_json::json;
use std::time::Duration;
use tower::{Layer, ServiceExt};

/// Floods the given nodes far beyond their limit of 100 requests per 10 seconds, and returns the
/// number of requests allowed.
pub(super) async fn flood(ids: &[u64], seconds: u64) -> usize {
    let end = now() + Duration::from_secs(seconds);
    let client = async |id: u64| {
        let mut setup = Setup::default();
        setup.quota = super::network::node(id).unwrap().control.quota();
        let config = json!({"limit": 100, "window": "10s", "scope": "cluster"});
        let layer =
            <RateLimitLayer as Plugin>::new(serde_json::from_value(config).unwrap(), &setup)
                .unwrap();
        let stack = Layer::layer(&layer, Pipeline::handler(|_: Exchange| async { "ok" }));
        let mut passed = 0;
        while now() < end {
            let requests = (0..3).map(|_| stack.clone().oneshot(http::Request::new(Body::empty())));
            passed += join_all(requests).await.iter().flatten().count();
            delay(100).await;
        }
        passed
    };
    join_all(ids.iter().map(|id| client(*id)))
        .await
        .into_iter()
        .sum::<usize>()
}

#[test]
fn a_limit_holds_over_all_nodes_and_through_the_loss_of_the_leader() {
    scheduler::run(1, async {
        let world = SimulatedCluster::new(3).await;
        let passed = flood(&[1, 2, 3], 10).await;
        assert!(
            (190..=200).contains(&passed),
            "the burst and one window: {passed}"
        );
        let passed = flood(&[2], 10).await;
        assert!(
            (95..=105).contains(&passed),
            "one node gets the whole rate: {passed}"
        );
        let leader = world::leader().unwrap();
        world.crash(leader);
        let others: Vec<u64> = world.ids().filter(|id| *id != leader).collect();
        let passed = flood(&others, 10).await;
        assert!((80..=105).contains(&passed), "no new burst: {passed}");
        world.crash(world::leader().unwrap());
        let passed = flood(&[world::nodes()[0].id], 10).await;
        assert!(
            (30..=37).contains(&passed),
            "the share of one node: {passed}"
        );
    });
}
