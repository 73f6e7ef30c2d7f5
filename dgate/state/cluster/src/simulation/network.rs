//! A simulated network that replaces HTTP/2 between nodes. It delays, reorders and drops messages.

use super::scheduler::{self, delay, random_below};
use crate::peers::CallError;
use crate::wire::{self, Body};
use crate::{Cluster, Node, listen};
use bytes::Bytes;
use http::{Request, StatusCode};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, SocketAddrV4};
use std::sync::Arc;
use std::time::Duration;

#[derive(Default)]
pub(super) struct Network {
    /// The listening nodes, keyed by machine number.
    pub(super) nodes: BTreeMap<u64, Arc<Node>>,
    /// The IP address of each machine, as a number. No socket is opened.
    pub(super) ips: BTreeMap<u64, u64>,
    /// Whether DNS lists only running nodes.
    pub(super) hides_stopped: bool,
    /// A node that refuses all inbound connections.
    pub(super) rejects_inbound: Option<u64>,
    /// A node whose status reports the command kinds of release 3.5.
    pub(super) outdated_node: Option<u64>,
    /// One-way partitions, as (sender, receiver) pairs.
    pub(super) cut: BTreeSet<(u64, u64)>,
    /// The percentage of messages that are dropped. The same percentage is delayed by up to three
    /// seconds.
    pub(super) loss: u64,
    /// A node with a round-trip time of 280 ms to all other nodes.
    pub(super) distant: Option<u64>,
    /// The total size of request and response bodies, keyed by (caller, receiver).
    pub(super) traffic: BTreeMap<(u64, u64), usize>,
}

thread_local! {
    static NETWORK: RefCell<Network> = RefCell::default();
}

pub(super) fn with<T>(work: impl FnOnce(&mut Network) -> T) -> T {
    NETWORK.with_borrow_mut(work)
}

pub(super) fn node(id: u64) -> Option<Arc<Cluster>> {
    with(|network| network.nodes.get(&id).map(|node| node.cluster()))
}

/// A DNS name that resolves to all machines.
pub(super) const ALL: &str = "dgate.test:9090";

pub(super) fn ip(id: u64) -> u64 {
    with(|network| network.ips[&id])
}

pub(super) fn address(id: u64) -> String {
    format!("127.0.{}.{}:9090", ip(id) / 100, ip(id) % 100)
}

fn machine_at(address: &str) -> Option<u64> {
    let [_, _, high, low] = address.parse::<SocketAddrV4>().ok()?.ip().octets();
    let ip = 100 * u64::from(high) + u64::from(low);
    with(|network| Some(*network.ips.iter().find(|(_, own)| **own == ip)?.0))
}

pub(crate) fn resolve(name: &str) -> io::Result<Vec<SocketAddr>> {
    if name != ALL {
        return Ok(vec![name.parse().unwrap()]);
    }
    let listed: Vec<u64> = with(|network| {
        if network.hides_stopped {
            network.nodes.keys().copied().collect()
        } else {
            network.ips.keys().copied().collect()
        }
    });
    Ok(listed
        .into_iter()
        .map(|id| address(id).parse().unwrap())
        .collect())
}

/// Simulates one-way latency. A dropped message causes a connection reset after a delay.
async fn transmit(from: u64, to: u64) -> io::Result<()> {
    let (cut, loss) = with(|network| (network.cut.contains(&(from, to)), network.loss));
    if with(|network| network.distant == Some(from) || network.distant == Some(to)) {
        tokio::time::sleep(Duration::from_millis(140)).await;
    }
    let roll = random_below(100);
    delay(if cut || roll < 2 * loss { 3000 } else { 5 }).await;
    if cut || roll < loss {
        Err(ErrorKind::ConnectionReset.into())
    } else {
        Ok(())
    }
}

pub(crate) async fn exchange(
    address: &str,
    request: Request<Body>,
    within: Duration,
) -> Result<(StatusCode, Bytes), CallError> {
    let to = machine_at(address);
    let to = to.filter(|id| with(|network| network.rejects_inbound != Some(*id)));
    let lost = |error: io::Error| CallError::Lost(address.to_owned(), error);
    let (head, body) = request.into_parts();
    let body = wire::collect(body).await.map_err(lost)?;
    let Some(response) = to.and_then(|to| deliver(to, Request::from_parts(head, body))) else {
        delay(5).await;
        return Err(CallError::Unreachable(
            address.to_owned(),
            ErrorKind::ConnectionRefused.into(),
        ));
    };
    match tokio::time::timeout(within, response).await {
        Ok(Ok(response)) => response.map_err(lost),
        _ => Err(lost(ErrorKind::TimedOut.into())),
    }
}

type PendingResponse = tokio::sync::oneshot::Receiver<io::Result<(StatusCode, Bytes)>>;

/// Delivers a message in a task on the receiver, so that it arrives even if the sender times out or
/// crashes.
fn deliver(to: u64, request: Request<Bytes>) -> Option<PendingResponse> {
    let from = scheduler::node();
    let receiver = node(to)?;
    Some(scheduler::spawn_on(to, async move {
        transmit(from, to).await?;
        let size = request.body().len();
        let is_outdated_status = request.uri().path().ends_with("/status")
            && with(|network| network.outdated_node == Some(to));
        let response = match listen::handle_message(&receiver, request.map(wire::full_body)).await {
            Ok(body) if is_outdated_status => (StatusCode::OK, as_release_3_5(body)),
            Ok(body) => (StatusCode::OK, body),
            Err((status, text)) => (status, Bytes::from(text)),
        };
        with(|network| *network.traffic.entry((from, to)).or_default() += size + response.1.len());
        transmit(to, from).await.map(|()| response)
    }))
}

/// The command kinds of release 3.5.
pub(super) const KINDS_OF_3_5: &str = "ciopuhwgfkbsatvxyzrn";

fn as_release_3_5(status: Bytes) -> Bytes {
    let mut status: wire::NodeStatus = wire::parse_head(&wire::frames(status).unwrap()).unwrap();
    status.member.commands = KINDS_OF_3_5.to_owned();
    wire::message(&status)
}
