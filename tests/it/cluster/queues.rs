//! A cluster delivers every acknowledged message, although its leader is killed.

use super::*;
use futures_util::future::join;
use std::cell::RefCell;
use std::collections::BTreeSet;

/// `/ID` sends a message. The consumer records that it has started, and then waits while the document
/// `gate` exists.
const MODULE: &str = "
    import { collection } from 'dgate/state';
    const seen = collection('seen');
    export default {
        fetch: (request, env) => env.JOBS.send(new URL(request.url).pathname.slice(1)).then(() => new Response('sent')),
        async queue(batch) {
            await seen.put('started', true);
            while (await seen.get('gate')) await new Promise((go) => setTimeout(go, 50));
            for (const message of batch.messages) await seen.put(message.body, message.attempts);
        },
    };";

/// Returns the followers and the leader of a cluster with a queue.
async fn start_cluster() -> (Vec<Process>, Process) {
    let addresses = three_addresses();
    let mut nodes = vec![start_node(1, &addresses[0], json!({"bootstrap": true}))];
    for id in [2, 3] {
        nodes.push(start_node(
            id,
            &addresses[id as usize - 1],
            json!({"seeds": [addresses[0]]}),
        ));
    }
    wait_for_voters(&nodes[0], 3).await;
    put_ok(&nodes[0], "collection/default/jobs", json!({"queue": true})).await;
    put_ok(&nodes[0], "collection/default/seen", json!({})).await;
    let module = json!({
        "source": MODULE,
        "env": {"JOBS": {"queue": "jobs"}},
        "limits": {"cpu": "5s"},
        "consumes": [{"queue": "jobs", "max_retries": 100, "retry_delay": "100ms"}],
    });
    put_ok(&nodes[0], "module/default/app", module).await;
    put_ok(
        &nodes[0],
        "route/default/all",
        json!({"paths": ["/**"], "plugins": ["module/app"]}),
    )
    .await;
    for node in &nodes {
        catch_up(node).await;
    }
    let mut leader = None;
    poll_until(DEADLINE, "a leader", async || {
        leader = ids_with_role(&nodes[0], "leader").await.pop();
        leader.is_some()
    })
    .await;
    let leader = nodes.remove(leader.unwrap() as usize - 1);
    (nodes, leader)
}

async fn send(node: &Process, id: &str) -> bool {
    get(node.addr(), &format!("/{id}")).await.status == 200
}

async fn documents(node: &Process, collection: &str) -> Vec<Value> {
    let path = format!("document?namespace=default&collection={collection}&limit=1000");
    let page = call_with_retry(node, "GET", &path, None).await.json();
    page["items"].as_array().unwrap().clone()
}

async fn wait_until_delivered(node: &Process, ids: &BTreeSet<String>) {
    poll_until(3 * DEADLINE, "all deliveries", async || {
        let seen = documents(node, "seen").await;
        let is_seen = |id: &String| seen.iter().any(|document| document["id"] == **id);
        ids.iter().all(is_seen) && documents(node, "jobs").await.is_empty()
    })
    .await;
}

#[tokio::test]
async fn loses_no_acknowledged_message_when_the_leader_dies_during_sends() {
    let (followers, leader) = start_cluster().await;
    let acknowledged = RefCell::new(BTreeSet::new());
    let produce = async {
        let mut number = 0;
        poll_until(6 * DEADLINE, "60 acknowledged sends", async || {
            number += 1;
            let id = format!("m{number}");
            if send(&followers[number % 2], &id).await {
                acknowledged.borrow_mut().insert(id);
            }
            acknowledged.borrow().len() == 60
        })
        .await;
    };
    let kill = async {
        poll_until(3 * DEADLINE, "the first sends", async || {
            acknowledged.borrow().len() >= 20
        })
        .await;
        leader.kill()
    };
    let ((), old_leader) = join(produce, kill).await;
    let acknowledged = acknowledged.into_inner();
    wait_until_delivered(&followers[0], &acknowledged).await;
    wait_until_delivered(&old_leader.serve(&[]), &acknowledged).await;
}

#[tokio::test]
async fn batch_that_dies_with_the_leader_runs_again_and_uses_no_attempt() {
    let (followers, leader) = start_cluster().await;
    let follower = &followers[0];
    put_ok(
        follower,
        "document/default/seen/gate",
        json!({"data": true}),
    )
    .await;
    assert!(send(follower, "held").await);
    let started = "document/default/seen/started";
    let wait_for_start = async |version: u64| {
        poll_until(3 * DEADLINE, "a running batch", async || {
            follower.call_api("GET", started, None).await.json()["version"].as_u64()
                >= Some(version)
        })
        .await;
    };
    wait_for_start(1).await;

    drop(leader);
    wait_for_start(2).await;
    call_with_retry(follower, "DELETE", "document/default/seen/gate", None).await;
    wait_until_delivered(follower, &BTreeSet::from(["held".to_owned()])).await;
    let held = follower
        .call_api("GET", "document/default/seen/held", None)
        .await;
    assert_eq!(held.json()["data"], 1);
}
