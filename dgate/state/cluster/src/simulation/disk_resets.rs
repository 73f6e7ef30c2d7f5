//! Simulates clusters whose nodes are reset to older copies of their disks.

use super::clients::Clients;
use super::disk::Disk;
use super::membership::{for_each_seed, form_cluster, learner, voters, wait_until_settled};
use super::network;
use super::scheduler::{self, delay, random_below};
use super::world::{self, SimulatedCluster, until};
use crate::Cluster;
use crate::disk_reset::LogDefect;
use dgate_model::resource::Kind;
use serde_json::json;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

async fn three_nodes() -> (Rc<SimulatedCluster>, Rc<Clients>) {
    let world = SimulatedCluster::new(3).await;
    let clients = Clients::start(world.clone(), None).await;
    sleep(Duration::from_secs(1)).await;
    (world, clients)
}

/// Returns the leader's ID, followed by the two followers' IDs.
fn by_role() -> [u64; 3] {
    let leader = world::leader().unwrap();
    [leader, leader % 3 + 1, (leader + 1) % 3 + 1]
}

async fn write(clients: &Clients, id: u64) {
    let spec = json!({"name": format!("n{}", random_below(1 << 40))});
    until("a write", async || {
        clients.put(id, Kind::Namespace, spec.clone()).await
    })
    .await;
}

fn copies(world: &SimulatedCluster, ids: &[u64]) -> Vec<(u64, Disk)> {
    ids.iter().map(|id| (*id, world.copy_disk(*id))).collect()
}

/// Stops the given nodes and resets their disks, so that they lose applied changes.
async fn reset(world: &SimulatedCluster, clients: &Clients, ids: &[u64]) {
    let copies = copies(world, ids);
    for id in ids {
        write(clients, *id).await;
    }
    sleep(Duration::from_secs(2)).await;
    for (id, copy) in copies {
        world.reset_disk(id, copy);
    }
}

async fn wait_until(id: u64, what: &str, condition: impl Fn(&Cluster) -> bool) {
    until(what, async || {
        network::node(id).is_some_and(|node| condition(&node))
    })
    .await;
}

async fn wait_until_not_ready(id: u64, reason: &str) {
    wait_until(id, reason, |node| {
        node.not_ready_reason()
            .is_some_and(|why| why.contains(reason))
    })
    .await;
}

#[test]
fn a_reset_follower_counts_as_missing_and_never_votes_again() {
    for_each_seed(4, || async {
        let (world, clients) = three_nodes().await;
        let [leader, follower, other] = by_role();
        reset(&world, &clients, &[follower]).await;
        world.heal();
        wait_until_not_ready(follower, "older copy of its storage").await;
        for id in world.ids() {
            wait_until(id, "two voters", |node| node.voter_counts() == (2, 3)).await;
        }
        write(&clients, other).await;

        world.crash(leader);
        world.crash(follower);
        world.start(follower);
        sleep(Duration::from_secs(10)).await;
        assert_eq!(world::leader(), None);
        wait_until_not_ready(follower, "older copy of its storage").await;
        world.heal();
        write(&clients, other).await;
    });
}

#[test]
fn with_expect_any_reset_node_returns_by_itself_and_no_write_is_lost() {
    for_each_seed(6, || async {
        let (world, clients) = form_cluster(3 + random_below(2)).await;
        for _ in 0..2 {
            reset(&world, &clients, &[world.any()]).await;
            delay(3000).await;
            world.heal();
            sleep(Duration::from_secs(3)).await;
            wait_until_settled(&world).await;
        }
        clients.finish().await;
    });
}

#[test]
fn a_reset_leader_elects_no_node_that_lacks_its_last_commits() {
    for_each_seed(12, || async {
        let (world, clients) = three_nodes().await;
        let [leader, _, lagging_node] = by_role();
        let copy = world.copy_disk(leader);
        sleep(Duration::from_secs(1)).await;
        world.crash(lagging_node);
        write(&clients, leader).await;
        sleep(Duration::from_secs(1)).await;
        world.reset_disk(leader, copy);
        world.heal();
        wait_until(leader, "the start", |_| true).await;
        wait_until(lagging_node, "the start", |_| true).await;
        let candidate = network::node(lagging_node).unwrap();
        scheduler::spawn(lagging_node, async move {
            for _ in 0..3 {
                candidate.raft.trigger().elect().await.unwrap();
                sleep(Duration::from_millis(100)).await;
            }
        });
        clients.finish().await;
    });
}

#[test]
fn two_reset_nodes_elect_the_one_that_has_their_changes() {
    for_each_seed(12, || async {
        let (world, clients) = three_nodes().await;
        let [leader, follower, _] = by_role();
        reset(&world, &clients, &[leader, follower]).await;
        world.heal();
        clients.finish().await;
    });
}

#[test]
fn two_reset_followers_keep_their_storages_and_the_leader_reports_the_lost_majority() {
    for_each_seed(2, || async {
        let (world, clients) = form_cluster(3).await;
        let [leader, first, second] = by_role();
        reset(&world, &clients, &[first, second]).await;
        world.heal();
        sleep(Duration::from_secs(20)).await;
        assert!(network::node(leader).unwrap().quorum_problem().is_some());
        for id in [first, second] {
            let node = network::node(id).unwrap();
            assert_eq!(node.defect.get(), Some(LogDefect::LostEntries));
            assert!(node.has_state());
        }
    });
}

#[test]
fn a_node_that_was_away_while_the_majority_was_reset_mixes_no_histories() {
    for_each_seed(4, || async {
        let (world, clients) = form_cluster(3).await;
        let [offline_node, first, second] = by_role();
        reset(&world, &clients, &[first, second]).await;
        world.crash(offline_node);
        world.start(first);
        world.start(second);
        write(&clients, first).await;
        world.heal();
        wait_until_not_ready(offline_node, "has changes that the leader lacks").await;
        sleep(Duration::from_secs(20)).await;
        wait_until_not_ready(offline_node, "has changes that the leader lacks").await;
        write(&clients, second).await;
    });
}

#[test]
fn reset_voters_name_a_learner_that_has_newer_changes_and_elect_nobody() {
    for_each_seed(2, || async {
        let (world, clients) = form_cluster(4).await;
        let hint = format!(
            "node {} has newer changes",
            network::node(learner(&world)).unwrap().id
        );
        let voters = Vec::from_iter(voters());
        reset(&world, &clients, &voters).await;
        world.heal();
        sleep(Duration::from_secs(10)).await;
        assert_eq!(world::leader(), None);
        let reason = network::node(voters[0])
            .unwrap()
            .read_only_reason()
            .unwrap();
        assert!(reason.contains(&hint), "{reason}");
    });
}

#[test]
fn a_cluster_works_after_all_disks_were_reset_to_different_moments() {
    for_each_seed(6, || async {
        let (world, clients) = three_nodes().await;
        let mut all = Vec::new();
        for id in world.ids() {
            all.extend(copies(&world, &[id]));
            write(&clients, id).await;
        }
        for (id, copy) in all {
            world.reset_disk(id, copy);
        }
        world.heal();
        for id in world.ids() {
            write(&clients, id).await;
            wait_until(id, "three voters", |node| node.voter_counts() == (3, 3)).await;
        }
    });
}
