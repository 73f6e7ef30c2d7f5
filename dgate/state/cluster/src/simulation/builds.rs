//! Simulates a rolling upgrade that adds a custom plugin to each node.

use super::world::{self, SimulatedCluster, until};
use super::{network, scheduler};
use dgate_core::Registry;
use dgate_ledger::{ChangeSet, Entry, Options};
use dgate_model::config::Node;
use dgate_model::resource::{Kind, Spec};
use dgate_plugin_rate_limit::RateLimitLayer;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// Creates a namespace that uses the plugin, through node `id`.
async fn use_plugin(id: u64) -> Result<(), String> {
    let plugins = json!([{"name": "rate-limit", "config": {"limit": 1, "window": "1s"}}]);
    let fields = Node::from_json(&json!({"name": "a", "plugins": plugins}));
    let spec = Spec::stored(Kind::Namespace, &fields).unwrap();
    let entry = Entry::now(ChangeSet::put(spec), Options::default());
    let node = network::node(id).unwrap();
    let written = scheduler::spawn_on(id, async move { node.propose(entry).await });
    written
        .await
        .unwrap()
        .map(drop)
        .map_err(|rejection| rejection.to_string())
}

async fn restart(world: &SimulatedCluster, id: u64) {
    world.crash(id);
    sleep(Duration::from_secs(10)).await;
    world.start(id);
    sleep(Duration::from_secs(10)).await;
    until("a leader", async || world::leader().is_some()).await;
}

#[test]
fn a_custom_plugin_is_rejected_until_every_node_supports_it() {
    scheduler::run(0, async {
        let world = SimulatedCluster::new(3).await;
        let mut plugins = Registry::default();
        plugins.add::<RateLimitLayer>();
        let plugins = Arc::new(plugins);
        world.plugins.replace(plugins.clone());
        restart(&world, 1).await;
        restart(&world, 2).await;
        // After this restart, the leader is a node with the plugin.
        world.plugins.take();
        restart(&world, 3).await;
        for id in [1, 2] {
            let rejection = use_plugin(id).await.unwrap_err();
            assert!(
                rejection.contains("node 3 does not know plugin `rate-limit`"),
                "{rejection}"
            );
        }
        assert!(use_plugin(3).await.is_err());

        world.plugins.replace(plugins);
        restart(&world, 3).await;
        assert_eq!(use_plugin(3).await, Ok(()));
    });
}
