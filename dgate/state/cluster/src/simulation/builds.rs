//! Simulates clusters whose nodes have different plugins or releases.

use super::world::{self, SimulatedCluster, until};
use super::{network, scheduler};
use crate::types::Member;
use crate::wire::MembershipChange;
use dgate_core::Registry;
use dgate_ledger::{ChangeSet, Entry, Options};
use dgate_model::config::Node;
use dgate_model::resource::{Kind, Spec};
use dgate_plugin_rate_limit::RateLimitLayer;
use openraft::ChangeMembers;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// Creates a namespace that uses the plugin, through node `id`.
async fn use_plugin(id: u64) -> Result<(), String> {
    let plugins = json!([{"name": "rate-limit", "config": {"limit": 1, "window": "1s"}}]);
    put_namespace(id, json!({"name": "a", "plugins": plugins})).await
}

async fn put_namespace(id: u64, fields: Value) -> Result<(), String> {
    let fields = Node::from_json(&fields);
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

/// Gives node `id` the command kinds of another release in the member list.
async fn record_kinds(id: u64, kinds: &str) {
    let leader = network::node(world::leader().unwrap()).unwrap();
    let member = Member {
        commands: kinds.to_owned(),
        ..leader.members().get_node(&id).unwrap().clone()
    };
    let change = ChangeMembers::SetNodes([(id, member)].into());
    let committed = scheduler::spawn_on(leader.id, async move {
        leader.commit_membership(change, true).await
    });
    committed.await.unwrap().unwrap();
}

#[test]
fn changes_are_rejected_beside_both_an_outdated_member_and_one_of_release_4_0() {
    scheduler::run(0, async {
        let world = SimulatedCluster::new(3).await;
        sleep(Duration::from_secs(10)).await;
        let leader = world::leader().unwrap();
        let follower = leader % 3 + 1;
        let outdated = follower % 3 + 1;
        world.crash(outdated);
        record_kinds(outdated, network::KINDS_OF_3_5).await;
        record_kinds(follower, &format!("{}d", network::KINDS_OF_3_5)).await;
        let rejection = put_namespace(leader, json!({"name": "a"}))
            .await
            .unwrap_err();
        let expected = format!("node {outdated} is older than 4.0.0");
        assert!(rejection.contains(&expected), "{rejection}");
    });
}

#[test]
fn changes_are_rejected_only_while_an_outdated_member_runs() {
    scheduler::run(0, async {
        let world = SimulatedCluster::new(3).await;
        sleep(Duration::from_secs(10)).await;
        let leader = world::leader().unwrap();
        let follower = leader % 3 + 1;
        let outdated = follower % 3 + 1;
        record_kinds(outdated, network::KINDS_OF_3_5).await;
        // The node has been upgraded, and only the member list is stale.
        assert_eq!(put_namespace(follower, json!({"name": "a"})).await, Ok(()));

        network::with(|network| network.outdated_node = Some(outdated));
        for id in [leader, follower] {
            let rejection = put_namespace(id, json!({"name": "b"})).await.unwrap_err();
            let expected = format!("node {outdated} is older than 4.0.0: upgrade that node");
            assert!(rejection.contains(&expected), "{rejection}");
        }

        world.crash(outdated);
        assert_eq!(put_namespace(follower, json!({"name": "b"})).await, Ok(()));

        network::with(|network| network.outdated_node = None);
        restart(&world, outdated).await;
        assert_eq!(put_namespace(outdated, json!({"name": "c"})).await, Ok(()));
        let others = network::node(leader).unwrap().members_of_other_releases();
        assert!(others.is_empty(), "{others:?}");
    });
}

#[test]
fn an_outdated_node_neither_joins_nor_is_added() {
    scheduler::run(0, async {
        let world = SimulatedCluster::new(3).await;
        network::with(|network| network.ips.insert(4, 4));
        network::with(|network| network.outdated_node = Some(4));
        world.start(4);
        until("the rejection", async || {
            let problem = network::node(4).and_then(|node| node.problem());
            problem.is_some_and(|problem| problem.contains("node 4 is older than 4.0.0"))
        })
        .await;

        let node = network::node(1).unwrap();
        let add = MembershipChange::Add {
            id: 4,
            address: network::address(4),
        };
        let added = scheduler::spawn_on(1, async move { node.change_members(add).await });
        let rejection = added.await.unwrap().unwrap_err().to_string();
        assert!(
            rejection.contains("node 4 is older than 4.0.0"),
            "{rejection}"
        );
        assert!(network::node(1).unwrap().members().get_node(&4).is_none());
    });
}
