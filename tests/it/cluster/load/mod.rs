//! The load for the tests in `faults.rs`. On each of three nodes, two clients compete to update one
//! document, and a third one sends proxy requests. The history of the updates must be linearizable,
//! and no proxy request may fail.

mod catch_up;
mod relay_backlog;

pub(super) use relay_backlog::RelayBacklog;

use super::history::{self, Call, Outcome};
use super::namespaces::Namespace;
use dgate_tests::client::DEADLINE;
use dgate_tests::process::{Process, TestDir};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

const DOCUMENT: &str = "document/default/c/d";

/// The delay between a client's requests, which leaves CPU time for the nodes.
const PAUSE: Duration = Duration::from_millis(25);

/// One member of the cluster, whose process can be replaced.
pub(super) struct Node {
    pub(super) id: usize,
    namespace: Namespace,
    process: Mutex<Option<Process>>,
    /// Set while a load balancer would send requests to the node.
    proxy: Mutex<Option<SocketAddr>>,
}

/// The cluster, and the history of the calls that its clients have made.
pub(super) struct Load {
    pub(super) nodes: Vec<Node>,
    started: Instant,
    /// The recorded calls, each with the id of the node that received it.
    calls: Mutex<Vec<(usize, Call)>>,
    /// The next unique value to write.
    next_value: AtomicU64,
    proxy_requests: AtomicU64,
    stopped: AtomicBool,
}

/// Returns the status and the body, or `None` if the connection fails.
fn send_request(
    mut stream: TcpStream,
    line: &str,
    headers: &str,
    body: &str,
) -> Option<(u16, Value)> {
    let length = body.len();
    let request = format!(
        "{line} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {length}\r\n{headers}\r\n{body}"
    );
    stream.set_read_timeout(Some(DEADLINE)).ok()?;
    stream.write_all(request.as_bytes()).ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    let status = head.split(' ').nth(1)?.parse().ok()?;
    Some((status, serde_json::from_str(body).ok()?))
}

impl Node {
    pub(super) fn start(&self, dir: TestDir) {
        let process = self.namespace.inside(|| dir.serve(&[])).unwrap();
        *self.proxy.lock().unwrap() = Some(process.addr());
        *self.process.lock().unwrap() = Some(process);
    }

    /// Stops routing clients to the process and returns it. Admin API calls may still be in flight.
    pub(super) fn detach(&self) -> Process {
        *self.proxy.lock().unwrap() = None;
        self.process.lock().unwrap().take().unwrap()
    }

    /// Stops the process during `work`. Calls of the Admin API wait for it.
    pub(super) fn paused<T>(&self, work: impl FnOnce() -> T) -> T {
        let signal = |name: &str| self.process.lock().unwrap().as_ref().unwrap().signal(name);
        let proxy = self.proxy.lock().unwrap().take();
        signal("STOP");
        let result = work();
        signal("CONT");
        *self.proxy.lock().unwrap() = proxy;
        result
    }

    /// Calls the Admin API from a thread in the namespace.
    fn call(&self, method: &str, path: &str, headers: &str, body: &str) -> Option<(u16, Value)> {
        let stream =
            TcpStream::connect(self.process.lock().unwrap().as_ref()?.admin_addr()).ok()?;
        send_request(stream, &format!("{method} /api/v1/{path}"), headers, body)
    }

    /// Calls the Admin API from any thread, and returns the body on success.
    fn try_call(&self, method: &str, path: &str, body: &str) -> Option<Value> {
        let (status, body) = self
            .namespace
            .inside(|| self.call(method, path, "", body))
            .unwrap()?;
        (status < 300).then_some(body)
    }
}

/// Stops the clients on drop, even during a panic.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

impl Load {
    /// Starts the nodes, runs `faults` under load, and checks the history. `dir` creates the
    /// directory for a node id.
    pub(super) fn run(
        namespaces: [Namespace; 3],
        dir: impl Fn(usize) -> TestDir,
        faults: impl FnOnce(&Self),
    ) {
        let node = |(id, namespace)| Node {
            id,
            namespace,
            process: Mutex::default(),
            proxy: Mutex::default(),
        };
        let load = &Self {
            nodes: (1..).zip(namespaces).map(node).collect(),
            started: Instant::now(),
            calls: Mutex::default(),
            next_value: AtomicU64::new(1),
            proxy_requests: AtomicU64::new(0),
            stopped: AtomicBool::new(false),
        };
        let route = json!({"name": "all", "paths": ["/**"], "plugins": [{"name": "mock", "config": {"body": "{}"}}]});
        let bundle = json!({"collections": [{"name": "c"}], "routes": [route]}).to_string();
        for node in &load.nodes {
            node.start(dir(node.id));
            load.retry_until("the resources", || node.try_call("POST", "apply", &bundle));
        }
        load.wait_for_leader();
        std::thread::scope(|scope| {
            let _stop = StopOnDrop(&load.stopped);
            for node in &load.nodes {
                scope.spawn(move || load.run_client(node, Self::update_document));
                scope.spawn(move || load.run_client(node, Self::update_document));
                scope.spawn(move || load.run_client(node, Self::send_proxy_request));
            }
            load.wait_for_next_write();
            faults(load);
        });
        load.assert_history_is_linearizable();
    }

    /// Adds a last read on each node to the history, checks it, and prints a summary.
    fn assert_history_is_linearizable(&self) {
        for node in &self.nodes {
            self.retry_until("the last read", || {
                node.namespace.inside(|| self.read(node)).unwrap()
            });
        }
        self.wait_for_leader();
        let calls: Vec<Call> = self
            .calls
            .lock()
            .unwrap()
            .iter()
            .map(|(_, call)| *call)
            .collect();
        let written = history::check(&calls).unwrap();
        let requests = self.proxy_requests.load(Relaxed);
        println!(
            "{} linearizable calls, {written} writes acknowledged, 0 lost; {requests} requests, 0 failed",
            calls.len()
        );
    }

    /// Repeats `attempt` until it has a result. After a timeout, panics with the logs.
    fn retry_until<T>(&self, what: &str, attempt: impl Fn() -> Option<T>) -> T {
        let deadline = Instant::now() + 2 * DEADLINE;
        while Instant::now() < deadline {
            if let Some(result) = attempt() {
                return result;
            }
            std::thread::sleep(PAUSE);
        }
        let log = |node: &Node| node.process.lock().unwrap().as_ref().map(Process::output);
        let logs: Vec<String> = self.nodes.iter().filter_map(log).collect();
        panic!("timeout: {what}\n{}", logs.join("\n\n"));
    }

    /// Waits until all nodes are voters with the same state hash, and returns the leader.
    pub(super) fn wait_for_leader(&self) -> &Node {
        let id = self.retry_until("three voters that agree", || {
            let view_of = |node: &Node| {
                let status = node.try_call("GET", "cluster", "")?;
                let members = status["nodes"]
                    .as_array()
                    .filter(|members| members.len() == 3)?;
                let all_vote = members.iter().all(|other| other["role"] != "learner");
                all_vote.then_some((
                    status["leader"].as_u64()?,
                    members[node.id - 1]["state_hash"].clone(),
                ))
            };
            let views: Vec<_> = self.nodes.iter().map(view_of).collect::<Option<_>>()?;
            let (leader_id, _) = views[0];
            views
                .iter()
                .all(|view| *view == views[0])
                .then_some(leader_id)
        });
        &self.nodes[id as usize - 1]
    }

    pub(super) fn transfer_to(&self, node: &Node) {
        let body = json!({"id": node.id}).to_string();
        self.retry_until("the new leader", || {
            node.try_call("POST", "cluster/transfer-leader", &body)
        });
    }

    /// Waits for a call that starts from now on, and returns the time until its end.
    fn wait_for_call(&self, what: &str, matches: impl Fn(usize, Outcome) -> bool) -> Duration {
        let from = self.calls.lock().unwrap().len();
        let now = self.started.elapsed();
        self.retry_until(what, || {
            let calls = self.calls.lock().unwrap();
            let found = calls[from..]
                .iter()
                .find(|(id, call)| call.start > now && matches(*id, call.outcome));
            found.map(|(_, call)| call.end - now)
        })
    }

    /// Waits for the next successful write, and returns how long that took.
    pub(super) fn wait_for_next_write(&self) -> Duration {
        self.wait_for_call("a write", |_, outcome| outcome == Outcome::Written)
    }

    /// Waits until a node has caught up and accepts writes.
    pub(super) fn wait_for_recovery(&self, node: &Node) {
        self.wait_for_call("the return of a node", |id, outcome| {
            id == node.id && matches!(outcome, Outcome::Written | Outcome::Conflict)
        });
    }

    /// Runs one client: repeats `step` in the node's namespace until the load stops.
    fn run_client(&self, node: &Node, step: fn(&Self, &Node)) {
        node.namespace.enter().unwrap();
        while !self.stopped.load(Relaxed) {
            step(self, node);
            std::thread::sleep(PAUSE);
        }
    }

    /// Sends one request through the proxy, which must succeed.
    fn send_proxy_request(&self, node: &Node) {
        let proxy = node.proxy.lock().unwrap();
        if let Some(address) = *proxy {
            let response = send_request(TcpStream::connect(address).unwrap(), "GET /", "", "");
            assert_eq!(response, Some((200, json!({}))), "node {}", node.id);
            self.proxy_requests.fetch_add(1, Relaxed);
        }
    }

    /// Returns the version and the revision of the document.
    fn read(&self, node: &Node) -> Option<(u64, u64)> {
        let start = self.started.elapsed();
        let (version, revision, value) =
            match node.call("GET", &format!("{DOCUMENT}?consistent=true"), "", "")? {
                (200, body) => (
                    body["version"].as_u64().unwrap(),
                    body["revision"].as_u64().unwrap(),
                    body["data"].as_u64().unwrap(),
                ),
                (404, _) => (0, 0, 0),
                (503, _) => return None,
                other => panic!("node {}: {other:?}", node.id),
            };
        let call = Call {
            start,
            end: self.started.elapsed(),
            version,
            value,
            outcome: Outcome::Read,
        };
        self.calls.lock().unwrap().push((node.id, call));
        Some((version, revision))
    }

    /// Reads the document, and writes it twice. The second write can reach a node that has just
    /// lost its majority.
    fn update_document(&self, node: &Node) {
        if let Some((version, revision)) = self.read(node)
            && let Some(revision) = self.write(node, version, revision)
        {
            std::thread::sleep(PAUSE);
            self.write(node, version + 1, revision);
        }
    }

    /// Writes a unique value if the document has `version`, which was written in `revision`.
    /// Records the outcome, and returns the new revision.
    fn write(&self, node: &Node, version: u64, revision: u64) -> Option<u64> {
        let start = self.started.elapsed();
        let value = self.next_value.fetch_add(1, Relaxed);
        let condition = match version {
            0 => "If-None-Match: *\r\n".to_owned(),
            _ => format!("If-Match: \"{revision}\"\r\n"),
        };
        let mut new_revision = None;
        let outcome = match node.call(
            "PUT",
            DOCUMENT,
            &condition,
            &json!({"data": value}).to_string(),
        ) {
            Some((200 | 201, body)) => {
                new_revision = body["revision"].as_u64();
                Outcome::Written
            }
            Some((412, _)) => Outcome::Conflict,
            Some((503, body)) if body["code"] == "no_quorum" => Outcome::Refused,
            Some((503, _)) | None => Outcome::Unknown,
            Some(other) => panic!("node {}: {other:?}", node.id),
        };
        let call = Call {
            start,
            end: self.started.elapsed(),
            version,
            value,
            outcome,
        };
        self.calls.lock().unwrap().push((node.id, call));
        new_revision
    }
}
