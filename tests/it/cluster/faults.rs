//! Real processes under load are killed, paused, partitioned and upgraded. The assertions are in
//! `Load::run`, which checks the history of all operations afterwards.
//! `.github/CONTRIBUTING.md` lists the variables for long runs.

use super::load::{Load, Node, RelayBacklog};
use super::namespaces::{self, Namespace, host};
use super::{three_addresses, with_node_config};
use dgate_tests::process::{PROCESS_TIMEOUT, TestDir};
use serde_json::{Value, json};
use std::time::Duration;

/// Node 1 creates the cluster, and the others join it. The timeouts are long enough for a busy
/// machine, unless `DGATE_DEFAULT_TIMES` is set.
fn settings(id: usize, seed_address: &str) -> Value {
    let mut settings = match id {
        1 => json!({"bootstrap": true}),
        _ => json!({"seeds": [seed_address]}),
    };
    if std::env::var_os("DGATE_DEFAULT_TIMES").is_none() {
        settings["heartbeat"] = "400ms".into();
        settings["election_timeout"] = json!(["1s", "2s"]);
    }
    settings
}

/// Injects a fault into the leader once, or as often as the environment variable `variable` says.
/// `fault` gets the leader and the round, and returns how long writes were unavailable.
fn repeat_leader_fault(load: &Load, variable: &str, fault: impl Fn(&Node, u32) -> Duration) {
    let mut outages = Vec::new();
    let rounds = std::env::var(variable).map_or(1, |count| count.parse::<u32>().unwrap());
    for round in 0..rounds {
        let leader = load.wait_for_leader();
        outages.push(fault(leader, round));
        load.wait_for_recovery(leader);
    }
    outages.sort();
    if let Some(longest) = outages.last() {
        let count = outages.len();
        let median = outages[outages.len() / 2];
        println!(
            "{variable}={count}: writes resume after {median:.2?} (median), {longest:.2?} (maximum)"
        );
    }
}

#[test]
#[ignore = "needs root and iproute2 for network namespaces"]
fn stays_linearizable_under_faults() {
    let (switch, nodes) = namespaces::create().unwrap();
    let certificates = TestDir::new();
    assert_eq!(
        certificates.run(&["cluster", "cert", "init", "certs"]).code,
        Some(0)
    );
    Load::run(
        nodes,
        |id| tls_node_dir(&certificates, id),
        |load| {
            kill_leaders(load);
            pause_leaders(load);
            partition_leaders(load, &switch);
            kill_all_nodes_at_once(load);
        },
    );
}

/// Creates the directory of a node, with a certificate from the authority in `certificates`.
fn tls_node_dir(certificates: &TestDir, id: usize) -> TestDir {
    let node_host = host(id);
    let issued = certificates.run(&["cluster", "cert", "node", "certs", &node_host]);
    assert_eq!(issued.code, Some(0), "{issued:?}");
    let file = |name: &str| certificates.path().join("certs").join(name);
    let cert = file(&format!("node-{node_host}.pem"));
    let key = file(&format!("node-{node_host}.key"));
    let mut cluster_settings = settings(id, &format!("{}:9090", host(1)));
    cluster_settings["tls"] =
        json!({"ca_cert_file": file("ca.pem"), "cert_file": cert, "key_file": key});
    let address = format!("{node_host}:9090");
    with_node_config(TestDir::new(), id as u64, &address, cluster_settings)
}

fn kill_leaders(load: &Load) {
    repeat_leader_fault(load, "DGATE_KILLS", |leader, _| {
        let dir = leader.detach().kill();
        let outage = load.wait_for_next_write();
        leader.start(dir);
        outage
    });
}

fn pause_leaders(load: &Load) {
    repeat_leader_fault(load, "DGATE_PAUSES", |leader, _| {
        leader.paused(|| load.wait_for_next_write())
    });
}

fn partition_leaders(load: &Load, switch: &Namespace) {
    repeat_leader_fault(load, "DGATE_PARTITIONS", |leader, round| {
        let set_link = |state: &str| {
            switch
                .ip(&format!("link set port{} {state}", leader.id))
                .unwrap()
        };
        // `nomaster` drops the packets silently. With `down`, the node sees that its link is down.
        set_link(if round.is_multiple_of(2) {
            "nomaster"
        } else {
            "down"
        });
        let outage = load.wait_for_next_write();
        set_link("master bridge0 up");
        outage
    });
}

fn kill_all_nodes_at_once(load: &Load) {
    let processes: Vec<_> = load.nodes.iter().map(Node::detach).collect();
    processes.iter().for_each(|process| process.signal("KILL"));
    for (node, process) in load.nodes.iter().zip(processes) {
        node.start(process.kill());
    }
    load.wait_for_next_write();
}

#[test]
fn rolling_restart_loses_nothing() {
    replace_each_node(None);
}

#[test]
#[ignore = "needs the previous release: run `just check-release`"]
fn rolling_upgrade_loses_nothing() {
    let previous = std::env::var_os("DGATE_PREVIOUS_BIN")
        .expect("DGATE_PREVIOUS_BIN is the absolute path of the previous release's binary");
    replace_each_node(Some(previous.into()));
}

/// Restarts three nodes in turn under load, while webhooks wait in their relay. They begin with the
/// `previous` binary, if there is one.
fn replace_each_node(previous: Option<std::path::PathBuf>) {
    let addresses = three_addresses();
    let dir = |id: usize| {
        with_node_config(
            TestDir::new().release(previous.clone()),
            id as u64,
            &addresses[id - 1],
            settings(id, &addresses[0]),
        )
    };
    let host_namespaces = Default::default();
    Load::run(host_namespaces, dir, |load| {
        let mut webhooks = RelayBacklog::new(load);
        webhooks.add_events();
        let leader_index = load.wait_for_leader().id - 1;

        // A follower, the leader, and the other follower.
        for index in [leader_index + 2, leader_index, leader_index + 1] {
            let node = &load.nodes[index % 3];
            let mut process = node.detach();
            process.signal("TERM");
            assert_eq!(
                process.wait(PROCESS_TIMEOUT),
                Some(0),
                "{}",
                process.output()
            );
            load.wait_for_next_write();
            // `None` selects the current build.
            node.start(process.kill().release(None));
            load.wait_for_recovery(node);
            // The upgraded node takes the lead, so that each release leads the other one at some
            // time.
            if previous.is_some() {
                load.transfer_to(node);
            }
            load.nodes
                .iter()
                .for_each(|node| load.wait_for_recovery(node));
            webhooks.add_events();
        }
        webhooks.assert_delivered();
    });
}
