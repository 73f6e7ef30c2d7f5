//! Events that wait in the `webhook-relay` of a cluster under load, because their service is down.

use super::{Load, Node};
use dgate_tests::client::DEADLINE;
use dgate_tests::upstream::ClosedPort;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;

const MODULE: &str = "module/default/webhook-relay?consistent=true";
const MESSAGES: &str = "document?namespace=default&collection=webhook-relay-queue&consistent=true";

/// GitHub's signature of the body `{}` with the secret `secret`.
const SIGNATURE: &str = "sha256=77325902caca812dc259733aacd046b73817372c777b8d95b402647474516e13";

pub(in crate::cluster) struct RelayBacklog<'a> {
    load: &'a Load,
    service: ClosedPort,
    accepted: BTreeSet<String>,
}

impl<'a> RelayBacklog<'a> {
    pub(in crate::cluster) fn new(load: &'a Load) -> Self {
        let service = ClosedPort::new();
        let env = json!({"PROVIDER": "github", "SECRET": "secret", "SERVICE": "builds"});
        let bundle = json!({
            "services": [{"name": "builds", "urls": [format!("http://{}", service.addr())]}],
            "modules": [{"name": "webhook-relay", "package": "dgate/webhook-relay", "env": env}],
            "routes": [{"name": "webhooks", "paths": ["/webhooks"], "plugins": ["module/webhook-relay"]}],
        });
        for node in &load.nodes {
            load.retry_until("the relay", || {
                node.try_call("POST", "apply", &bundle.to_string())?;
                node.try_call("GET", MODULE, "")
            });
        }
        Self {
            load,
            service,
            accepted: BTreeSet::new(),
        }
    }

    /// Posts a new event to each node, and all earlier ones again.
    pub(in crate::cluster) fn add_events(&mut self) {
        for node in &self.load.nodes {
            for id in &self.accepted {
                let status = self
                    .load
                    .retry_until("a duplicate", || post_event(node, id));
                assert_eq!(status, 200, "node {} has forgotten {id}", node.id);
            }
            let id = format!("event-{}", self.accepted.len());
            self.load.retry_until("an event", || post_event(node, &id));
            self.accepted.insert(id);
        }
    }

    /// Repairs the service once the relay consumes a queue, and asserts that it gets every event.
    pub(in crate::cluster) fn assert_delivered(self) {
        let node = &self.load.nodes[0];
        self.load.retry_until("the relay's queue", || {
            let module = node.try_call("GET", MODULE, "")?;
            module["consumes"].is_array().then_some(())
        });
        let service = self.service.open();
        // A replay spares the wait for the next attempt.
        let replay = json!({"delivery": null}).to_string();
        self.load.retry_until("an empty queue", || {
            let page = node.try_call("GET", MESSAGES, "")?;
            let messages = page["items"].as_array()?;
            for message in messages
                .iter()
                .filter(|item| item["delivery"] != Value::Null)
            {
                let id = message["id"].as_str()?;
                let path = format!("document/default/webhook-relay-queue/{id}");
                node.try_call("PATCH", &path, &replay);
            }
            messages.is_empty().then_some(())
        });
        let requests = service.requests();
        let ids = requests
            .iter()
            .filter_map(|request| request.header("x-relay-event-id"));
        assert_eq!(BTreeSet::from_iter(ids.map(str::to_owned)), self.accepted);
    }
}

/// Returns the status if the relay has the event now.
fn post_event(node: &Node, id: &str) -> Option<u16> {
    let address = (*node.proxy.lock().unwrap())?;
    let request = format!(
        "POST /webhooks HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nx-github-delivery: {id}\r\n\
         x-hub-signature-256: {SIGNATURE}\r\nContent-Length: 2\r\n\r\n{{}}"
    );
    let mut stream = TcpStream::connect(address).ok()?;
    stream.set_read_timeout(Some(DEADLINE)).ok()?;
    stream.write_all(request.as_bytes()).ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    let status = response.split(' ').nth(1)?.parse().ok()?;
    (status < 300).then_some(status)
}
