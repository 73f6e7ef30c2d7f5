//! Simulates the shutdown of a node that has lost its quorum. All durations are in simulated time.

use super::clients::Clients;
use super::history::Outcome;
use super::membership::{for_each_seed, form_cluster, learner};
use super::network;
use super::scheduler::{self, now};
use super::world::{self, SimulatedCluster};
use futures_util::future::join3;
use std::time::Duration;
use tokio::time::sleep;

#[test]
fn a_leader_whose_voters_stop_right_after_its_election_gives_up_a_write() {
    for_each_seed(4, || async {
        let world = SimulatedCluster::new(3).await;
        let clients = Clients::start(world.clone(), None).await;
        world.crash(world::leader().unwrap());
        let last = loop {
            match world::leader() {
                Some(id) => break id,
                None => sleep(Duration::from_micros(100)).await,
            }
        };
        for id in world.ids().filter(|id| *id != last) {
            world.crash(id);
        }
        let began = now();
        assert_ne!(clients.write(last).await, Outcome::Written);
        let time = now() - began;
        assert!(time < Duration::from_secs(6), "{time:?}");
    });
}

#[test]
fn the_last_node_waits_for_no_majority_while_it_stops() {
    for role in ["leader", "follower", "learner"] {
        for others_hang in [false, true] {
            scheduler::run(0, async move {
                let (world, clients) = form_cluster(4).await;
                let leader = world::leader().unwrap();
                let learner = learner(&world);
                let last = match role {
                    "leader" => leader,
                    "learner" => learner,
                    _ => world
                        .ids()
                        .find(|id| ![leader, learner].contains(id))
                        .unwrap(),
                };
                for id in world.ids().filter(|id| *id != last) {
                    if others_hang {
                        scheduler::pause(id);
                    } else {
                        world.crash(id);
                    }
                }
                let node = network::node(last).unwrap();
                let read = || {
                    let node = node.clone();
                    scheduler::spawn_on(last, async move { node.catch_up().await })
                };
                let stopping = node.clone();
                let stop =
                    scheduler::spawn_on(last, async move { stopping.transfer_roles().await });
                let began = now();
                let _ = join3(stop, read(), clients.write(last)).await;
                // A scheduled job or a request may keep retrying after errors.
                for _ in 0..20 {
                    assert_ne!(clients.write(last).await, Outcome::Written);
                    assert!(read().await.unwrap().is_err());
                }
                let time = now() - began;
                assert!(
                    time < Duration::from_secs(4),
                    "{role}, {others_hang}: {time:?}"
                );
            });
        }
    }
}
