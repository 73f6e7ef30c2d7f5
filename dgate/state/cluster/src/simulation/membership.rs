//! Simulates nodes that share a configuration with `expect: 3`, covering bootstrap, node
//! replacement and voter changes.

use super::clients::Clients;
use super::scheduler::{self, delay, now, random_below};
use super::world::{self, SimulatedCluster, until, within};
use super::{network, seeds};
use crate::MembershipChange;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

/// Runs a scenario with `count` seeds, printing each seed so that a failure can be reproduced.
pub(super) fn for_each_seed<F: Future<Output = ()> + 'static>(
    count: u64,
    schedule: impl Fn() -> F,
) {
    for seed in seeds(count) {
        println!("DGATE_SEED={seed} DGATE_SCHEDULES=1");
        scheduler::run(seed, schedule());
    }
}

/// Returns the machine numbers of the voters, according to the leader.
pub(super) fn voters() -> BTreeSet<u64> {
    let leader = world::leader().and_then(network::node);
    let members = leader.map(|leader| leader.members()).unwrap_or_default();
    let voters = members.voter_ids().filter_map(|id| members.get_node(&id));
    voters.map(world::machine_of).collect()
}

pub(super) fn learner(world: &SimulatedCluster) -> u64 {
    world.ids().find(|id| !voters().contains(id)).unwrap()
}

/// Returns whether all running nodes are ready and agree on three running voters. If
/// `require_all_running` is set, the cluster must also have no other members.
fn is_settled(require_all_running: bool) -> bool {
    let nodes = world::nodes();
    let running: BTreeSet<u64> = nodes.iter().map(|node| node.id).collect();
    nodes.iter().all(|node| {
        let members = node.members();
        let has_voters = node.machine.read_applied_state(
            |at| matches!(at.roster.voter_groups(), [all] if all.len() == 3 && all.is_subset(&running)),
        );
        node.not_ready_reason().is_none()
            && has_voters
            && nodes
                .iter()
                .all(|other| members.get_node(&other.id) == Some(&other.me))
            && (!require_all_running || members.nodes().count() == nodes.len())
    })
}

pub(super) async fn wait_until_settled(world: &SimulatedCluster) {
    until("one cluster of all nodes", async || {
        world::nodes().len() == world.ids().count() && is_settled(true)
    })
    .await;
}

/// Spawns a watchdog that panics if a second cluster commits an entry.
fn allow_one_cluster() {
    let first = RefCell::new(None);
    scheduler::spawn(scheduler::NO_NODE, async move {
        loop {
            for at in world::nodes()
                .iter()
                .map(|node| node.machine.current_applied_state())
            {
                if at.applied.is_some_and(|place| place.index > 0) {
                    let mut first = first.borrow_mut();
                    assert_eq!(
                        first.get_or_insert(at.cluster.clone()),
                        &at.cluster,
                        "a second cluster"
                    );
                }
            }
            sleep(Duration::from_millis(50)).await;
        }
    });
}

pub(super) async fn form_cluster(size: u64) -> (Rc<SimulatedCluster>, Rc<Clients>) {
    let world = SimulatedCluster::with_shared_config(size);
    allow_one_cluster();
    world.heal();
    wait_until_settled(&world).await;
    (world.clone(), Clients::start(world, None).await)
}

#[test]
fn nodes_with_one_file_form_one_cluster_in_any_order() {
    for_each_seed(50, || async {
        let size = if random_below(4) == 0 { 5 } else { 3 };
        let world = SimulatedCluster::with_shared_config(size);
        allow_one_cluster();
        // With more nodes than `expect`, nodes missing from DNS can cause a split cluster, as the
        // manual warns.
        let hides = size == 3 && random_below(2) == 0;
        let loss = random_below(2) * random_below(10);
        network::with(|network| {
            network.hides_stopped = hides;
            network.loss = loss;
        });
        let mut waiting: Vec<u64> = world.ids().collect();
        while !waiting.is_empty() {
            assert!(
                world::nodes().iter().all(|node| !node.has_state()),
                "formed too early"
            );
            world.start(waiting.swap_remove(random_below(waiting.len() as u64) as usize));
            delay(if waiting.is_empty() { 900 } else { 1500 }).await;
        }
        // Inject faults while the cluster forms.
        let lost = world.any();
        for _ in 0..=random_below(3) {
            let id = if random_below(2) == 0 {
                lost
            } else {
                world.any()
            };
            if id == lost {
                world.lose_volume(id);
            } else {
                world.crash(id);
            }
            delay(300).await;
            world.start(id);
            delay(300).await;
        }
        world.heal();
        wait_until_settled(&world).await;
        Clients::start(world, None).await.finish().await;
    });
}

#[test]
fn nodes_with_new_volumes_and_addresses_lose_no_write() {
    for_each_seed(12, || async {
        let (world, clients) = form_cluster(3 + random_below(2)).await;
        for round in 1..=3 {
            delay(1000).await;
            let id = world::leader()
                .filter(|_| random_below(2) == 0)
                .unwrap_or(world.any());
            match random_below(4) {
                0 => world.lose_volume(id),
                1 => {
                    world.lose_volume(id);
                    network::with(|network| network.ips.insert(id, 100 * round + id));
                }
                // All nodes get new addresses or swap addresses.
                kind => {
                    world.ids().for_each(|id| world.crash(id));
                    let mut ips: Vec<_> = world.ids().map(network::ip).collect();
                    ips.rotate_left(1);
                    let new = |(id, ip)| (id, if kind == 2 { ip } else { 100 * round + id });
                    network::with(|network| network.ips = world.ids().zip(ips).map(new).collect());
                }
            }
            delay(2000).await;
            world.heal();
            wait_until_settled(&world).await;
        }
        clients.finish().await;
    });
}

#[test]
fn a_learner_takes_the_vote_of_a_node_that_is_dead_for_a_minute() {
    for_each_seed(2, || async {
        let (world, clients) = form_cluster(4).await;
        let before = voters();
        let dead = *before.iter().nth(random_below(3) as usize).unwrap();
        world.crash(dead);
        let crashed = now();
        within(90, "the vote", async || is_settled(false)).await;
        assert!(now() - crashed >= Duration::from_secs(60) && !voters().contains(&dead));
        // The cluster tolerates a failure again.
        world.crash(world::leader().unwrap());
        until("a leader", async || {
            world::nodes().iter().all(|node| node.has_leader())
        })
        .await;
        world.heal();
        wait_until_settled(&world).await;
        assert!(!voters().contains(&dead));
        clients.finish().await;
    });
}

#[test]
fn a_dead_learner_is_dropped_and_can_return() {
    for_each_seed(1, || async {
        let world = SimulatedCluster::with_shared_config(4);
        world.heal();
        wait_until_settled(&world).await;
        let dead = learner(&world);
        let id = network::node(dead).unwrap().id;
        world.crash(dead);
        within(330, "the end of the learner", async || is_settled(true)).await;
        world.heal();
        wait_until_settled(&world).await;
        assert_eq!(network::node(dead).unwrap().id, id);
        Clients::start(world, None).await.finish().await;
    });
}

#[test]
fn a_node_that_returns_after_all_others_have_moved_is_ready_only_when_it_is_current() {
    for_each_seed(4, || async {
        let (world, clients) = form_cluster(4).await;
        let late = learner(&world);
        world.ids().for_each(|id| world.crash(id));
        for id in world.ids().filter(|id| *id != late) {
            network::with(|network| network.ips.insert(id, 100 + id));
            world.start(id);
        }
        until("the others", async || {
            world::nodes().len() == 3 && is_settled(false)
        })
        .await;
        let missed = world::nodes()[0].applied_index();
        world.start(late);
        while network::node(late).is_none_or(|node| node.not_ready_reason().is_some()) {
            assert!(now() < Duration::from_secs(120), "never ready");
            sleep(Duration::from_millis(5)).await;
        }
        assert!(network::node(late).unwrap().applied_index() >= missed);
        clients.finish().await;
    });
}

#[test]
fn a_removed_node_does_not_return_with_its_storage() {
    for_each_seed(1, || async {
        let (world, clients) = form_cluster(4).await;
        let removed = learner(&world);
        let id = network::node(removed).unwrap().id;
        world.crash(removed);
        let leader = world::leader().unwrap();
        let node = network::node(leader).unwrap();
        let done = scheduler::spawn_on(leader, async move {
            node.change_members(MembershipChange::Remove { id }).await
        });
        done.await.unwrap().unwrap();
        world.heal();
        for _ in 0..100 {
            delay(100).await;
            assert!(network::node(removed).is_none_or(|node| node.not_ready_reason().is_some()));
        }
        assert!(
            network::node(leader)
                .unwrap()
                .members()
                .get_node(&id)
                .is_none()
        );
        world.lose_volume(removed);
        world.heal();
        wait_until_settled(&world).await;
        clients.finish().await;
    });
}

#[test]
fn scaling_down_keeps_the_majority_whichever_nodes_stop() {
    for_each_seed(8, || async {
        let (world, clients) = form_cluster(5).await;
        let mut stopping = voters();
        stopping.remove(&(1 + random_below(3)));
        let mut ends = Vec::new();
        for id in stopping {
            let world = world.clone();
            ends.push(async move {
                delay(if random_below(2) == 0 { 5 } else { 3000 }).await;
                world.stop(id).await;
            });
        }
        futures_util::future::join_all(ends).await;
        sleep(Duration::from_secs(3)).await;
        within(10, "a leader", async || {
            world::nodes().iter().all(|node| node.has_leader())
        })
        .await;
        world.heal();
        wait_until_settled(&world).await;
        clients.finish().await;
    });
}

#[test]
fn new_nodes_do_not_bootstrap_while_a_member_survives() {
    for_each_seed(2, || async {
        let (world, _clients) = form_cluster(4).await;
        (1..=3).for_each(|id| world.lose_volume(id));
        world.heal();
        sleep(Duration::from_secs(10)).await;
        for node in (1..=3).filter_map(network::node) {
            assert!(
                !node.has_state()
                    && node
                        .not_ready_reason()
                        .unwrap()
                        .contains("lost its majority")
            );
        }
        assert_eq!(network::node(4).unwrap().not_ready_reason(), None);
    });
}

#[test]
fn nodes_that_all_have_bootstrap_end_in_one_cluster() {
    for_each_seed(10, || async {
        let world = SimulatedCluster::all_bootstrapping(3);
        for id in world.ids() {
            world.start(id);
            delay(if random_below(2) == 0 { 5 } else { 500 }).await;
        }
        wait_until_settled(&world).await;
        Clients::start(world, None).await.finish().await;
    });
}
