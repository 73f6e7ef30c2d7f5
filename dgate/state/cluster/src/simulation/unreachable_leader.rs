//! Simulates a leader that reaches the other nodes but rejects their connections.

use super::clients::Clients;
use super::membership::for_each_seed;
use super::network;
use super::scheduler::random_below;
use super::world::{self, SimulatedCluster, within};
use dgate_model::resource::Kind;
use serde_json::json;
use std::time::Duration;
use tokio::time::sleep;

fn term(id: u64) -> u64 {
    let node = network::node(id).unwrap();
    node.raft.metrics().borrow().current_term
}

#[test]
fn a_leader_that_nobody_can_reach_steps_down_and_stays_down() {
    for_each_seed(10, || async {
        let world = SimulatedCluster::new(3 + 2 * random_below(2)).await;
        let clients = Clients::start(world.clone(), None).await;
        let old = world::leader().unwrap();
        network::with(|network| network.rejects_inbound = Some(old));
        within(15, "another leader", async || {
            world::leader().is_some_and(|leader| leader != old)
        })
        .await;

        for id in world.ids().filter(|id| *id != old) {
            let namespace = json!({"name": format!("through-{id}")});
            assert!(clients.put(id, Kind::Namespace, namespace).await);
        }
        let successor = world::leader().unwrap();
        let elected_term = term(successor);
        sleep(Duration::from_secs(30)).await;
        assert_eq!(term(successor), elected_term);
        assert!(network::node(old).unwrap().not_ready_reason().is_some());

        world.heal();
        clients.finish().await;
    });
}

#[test]
fn an_unreachable_leader_stays_if_the_others_cannot_elect_another_one() {
    for_each_seed(5, || async {
        let world = SimulatedCluster::new(3).await;
        let clients = Clients::start(world.clone(), None).await;
        let leader = world::leader().unwrap();
        let others: Vec<u64> = world.ids().filter(|id| *id != leader).collect();
        let elected_term = term(leader);
        network::with(|network| {
            network.rejects_inbound = Some(leader);
            network.cut = [(others[0], others[1]), (others[1], others[0])].into();
        });
        sleep(Duration::from_secs(30)).await;
        assert_eq!(
            (world::leader(), term(leader)),
            (Some(leader), elected_term)
        );

        world.heal();
        clients.finish().await;
    });
}
