//! The RPC client for other nodes. It also tracks members whose address has changed.

mod connections;
mod raft;

pub(super) use connections::{CONNECTION_WINDOW, MAX_ERROR_RESET_STREAMS, STREAM_WINDOW};

use super::known_commit::KnownCommit;
use super::machine::StateMachine;
use super::timeouts::Timeouts;
use super::tls::PeerCredentials;
use super::types::{Ballot, Member, Members};
use super::wire::{self, Body, NodeStatus, PATH_PREFIX, Requester};
use arc_swap::ArcSwap;
use bytes::Bytes;
use connections::Connections;
use http::{Request, StatusCode, header};
use openraft::{Vote, raft::AppendEntriesRequest};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use std::collections::{HashMap, HashSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// The header that carries the cluster ID.
pub(super) const CLUSTER_HEADER: &str = "x-dgate-cluster";

/// The minimum connect timeout, which applies even if a message's response timeout is shorter.
const MIN_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The header that carries the intended recipient's node ID and storage ID.
pub(super) const RECIPIENT_HEADER: &str = "x-dgate-recipient";

/// The destination of a message.
#[derive(Clone)]
pub(super) struct Recipient {
    address: String,
    /// The value of [`RECIPIENT_HEADER`]. Empty for any node.
    identity: String,
    /// Whether the recipient may belong to another cluster.
    is_foreign: bool,
}

impl Recipient {
    /// Addresses whichever node of this cluster listens at `address`.
    pub(super) fn any(address: &str) -> Self {
        Self {
            address: address.to_owned(),
            identity: String::new(),
            is_foreign: false,
        }
    }

    /// Addresses whichever node listens at `address`, even if it belongs to another cluster.
    pub(super) fn in_any_cluster(address: &str) -> Self {
        Self {
            is_foreign: true,
            ..Self::any(address)
        }
    }

    /// Addresses a specific member. Any other node rejects the message.
    pub(super) fn member(id: u64, member: &Member) -> Self {
        Self {
            address: member.address.clone(),
            identity: format!("{id}/{}", member.storage_id),
            is_foreign: false,
        }
    }
}

/// Returns the innermost source of an error. For a rejected certificate, hyper's own message is
/// only "connection error".
fn root_cause(error: &(dyn std::error::Error + 'static)) -> io::Error {
    error
        .source()
        .map_or_else(|| io::Error::other(error.to_string()), root_cause)
}

/// The error returned when a call to a peer fails.
#[derive(Debug, thiserror::Error)]
pub(super) enum CallError {
    /// The peer did not receive the message.
    #[error("{0} cannot be reached: {1}")]
    Unreachable(String, io::Error),
    /// The peer may have received the message, but no valid response arrived.
    #[error("{0} did not respond: {1}")]
    Lost(String, io::Error),
    /// The peer rejected the message.
    #[error("{0} rejected the message: {1}")]
    Rejected(String, String),
}

/// A cheaply cloneable client for calling other nodes.
#[derive(Clone)]
pub(super) struct Peers(Arc<Inner>);

/// The two addresses of a member that has moved.
struct Relocation {
    in_log: String,
    current: String,
}

struct Inner {
    credentials: ArcSwap<PeerCredentials>,
    machine: StateMachine,
    id: u64,
    me: Member,
    connections: Connections,
    /// Members that respond at a different address than the log records, keyed by identity.
    moved: Mutex<HashMap<String, Relocation>>,
    /// Each member's last acknowledged entry, keyed by identity.
    acknowledged: Mutex<HashMap<String, Acknowledged>>,
    known_commit: KnownCommit,
    timeouts: Timeouts,
}

/// The last entry that a member acknowledged.
struct Acknowledged {
    leader: Ballot,
    index: u64,
    /// Whether the member has since lost the entry.
    is_lost: bool,
}

impl Peers {
    pub(super) fn new(
        credentials: PeerCredentials,
        id: u64,
        me: Member,
        machine: StateMachine,
        runtime: tokio::runtime::Handle,
        timeouts: Timeouts,
    ) -> Self {
        Self(Arc::new(Inner {
            credentials: ArcSwap::from_pointee(credentials),
            machine,
            id,
            me,
            connections: Connections::new(runtime, timeouts.response_timeout),
            moved: Mutex::default(),
            acknowledged: Mutex::default(),
            known_commit: KnownCommit::default(),
            timeouts,
        }))
    }

    pub(super) fn own_member(&self) -> &Member {
        &self.0.me
    }

    /// Returns the ID of this node's cluster.
    pub(super) fn cluster_id(&self) -> String {
        self.0.machine.cluster_id()
    }

    pub(super) fn known_commit(&self) -> &KnownCommit {
        &self.0.known_commit
    }

    /// Whether a member has lost entries that it had acknowledged to this leader.
    pub(super) fn has_lost_entries(&self, member: &Recipient, leader: Ballot) -> bool {
        let by_member = self.0.acknowledged.lock();
        let last = by_member.get(&member.identity);
        last.is_some_and(|last| last.leader == leader && last.is_lost)
    }

    pub(super) fn timeouts(&self) -> Timeouts {
        self.0.timeouts
    }

    pub(super) fn credentials(&self) -> Arc<PeerCredentials> {
        self.0.credentials.load_full()
    }

    /// Replaces the credentials, and evicts the pooled connections.
    pub(super) fn set_credentials(&self, credentials: PeerCredentials) {
        self.0.credentials.store(Arc::new(credentials));
        self.0.connections.close_all();
    }

    /// Evicts the connection to a recipient, so that the next message reconnects.
    fn disconnect(&self, to: &Recipient) {
        self.0.connections.close(&self.address_of(to));
    }

    /// Returns the address at which a member currently responds.
    pub(super) fn current_address(&self, id: u64, member: &Member) -> String {
        self.address_of(&Recipient::member(id, member))
    }

    fn address_of(&self, to: &Recipient) -> String {
        let moved = self.0.moved.lock();
        match moved.get(&to.identity) {
            Some(relocation) if relocation.in_log == to.address => relocation.current.clone(),
            _ => to.address.clone(),
        }
    }

    /// Redirects a member's messages to `address` until the log records a new address. Returns
    /// whether the address changed.
    pub(super) fn relocate(&self, id: u64, member: &Member, address: &str) -> bool {
        let to = Recipient::member(id, member);
        let is_new = self.address_of(&to) != address;
        let relocation = Relocation {
            in_log: to.address,
            current: address.to_owned(),
        };
        self.0.moved.lock().insert(to.identity, relocation);
        is_new
    }

    /// Discards the state of former members, and closes idle connections.
    pub(super) fn retain_members(&self, members: &Members) {
        let recipients = members
            .nodes()
            .map(|(id, node)| Recipient::member(*id, node));
        let identities: HashSet<_> = recipients.map(|member| member.identity).collect();
        self.0
            .moved
            .lock()
            .retain(|identity, _| identities.contains(identity));
        self.0
            .acknowledged
            .lock()
            .retain(|identity, _| identities.contains(identity));
        self.0.connections.close_idle();
    }

    /// Requests a node's status. The request also announces this node's address.
    pub(super) async fn status(
        &self,
        to: &Recipient,
        time_limit: Duration,
    ) -> Result<NodeStatus, CallError> {
        self.query(to, "status", self.status_request(to), time_limit)
            .await
    }

    fn status_request(&self, to: &Recipient) -> Bytes {
        // Comparing two clusters requires the full status.
        if to.is_foreign {
            return wire::message(&None::<String>);
        }
        let requester = Requester {
            id: self.0.id,
            storage: self.0.me.storage_id.clone(),
            searches: to.identity.is_empty(),
        };
        [wire::message(&self.0.me.address), wire::message(&requester)]
            .concat()
            .into()
    }

    /// Sends a message and deserializes the head of the response. A malformed response is reported
    /// as `CallError::Lost`.
    pub(super) async fn query<T: DeserializeOwned>(
        &self,
        to: &Recipient,
        name: &str,
        message: Bytes,
        time_limit: Duration,
    ) -> Result<T, CallError> {
        let frames = self.call_to(to, name, message, time_limit).await?;
        wire::parse_head(&frames).map_err(|error| CallError::Lost(to.address.clone(), error))
    }

    /// Sends a message and returns the response frames.
    pub(super) async fn call_to(
        &self,
        to: &Recipient,
        name: &str,
        message: Bytes,
        time_limit: Duration,
    ) -> Result<Vec<Bytes>, CallError> {
        self.send(to, name, wire::full_body(message), time_limit)
            .await
    }

    async fn send(
        &self,
        to: &Recipient,
        name: &str,
        body: Body,
        time_limit: Duration,
    ) -> Result<Vec<Bytes>, CallError> {
        let current_address = self.address_of(to);
        let address = || current_address.clone();
        let request = self
            .request(to, name, body)
            .map_err(|error| CallError::Unreachable(address(), error))?;
        let (status, body) = self.exchange(&current_address, request, time_limit).await?;
        if status != StatusCode::OK {
            let text = String::from_utf8_lossy(&body).into_owned();
            return Err(CallError::Rejected(address(), text));
        }
        wire::frames(body).map_err(|error| CallError::Lost(address(), error))
    }

    async fn exchange(
        &self,
        address: &str,
        request: Request<Body>,
        time_limit: Duration,
    ) -> Result<(StatusCode, Bytes), CallError> {
        #[cfg(test)]
        if super::simulation::scheduler::is_running() {
            return super::simulation::network::exchange(address, request, time_limit).await;
        }
        let lost = |error| CallError::Lost(address.to_owned(), error);
        let connecting = self
            .0
            .connections
            .get_or_connect(address, self.credentials());
        let connected = timeout(time_limit.max(MIN_CONNECT_TIMEOUT), connecting).await;
        let connected = connected.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let mut connection =
            connected.map_err(|error| CallError::Unreachable(address.to_owned(), error))?;
        let response_parts = async {
            let response = connection
                .send_request(request)
                .await
                .map_err(|error| root_cause(&error))?;
            let status = response.status();
            let body = wire::collect(wire::incoming(response.into_body())).await?;
            Ok((status, body))
        };
        let response_parts = match timeout(time_limit, response_parts).await {
            Ok(response_parts) => response_parts,
            Err(_) => Err(io::ErrorKind::TimedOut.into()),
        };
        response_parts.map_err(|error| {
            self.0.connections.close(address);
            lost(error)
        })
    }

    fn request(&self, to: &Recipient, name: &str, body: Body) -> io::Result<Request<Body>> {
        let mut request = Request::post(format!("http://{}{PATH_PREFIX}{name}", to.address))
            .header(RECIPIENT_HEADER, &to.identity);
        if !to.is_foreign {
            request = request.header(CLUSTER_HEADER, self.cluster_id());
        }
        if let PeerCredentials::Secret(secret) = &*self.credentials() {
            request = request.header(header::AUTHORIZATION, &**secret);
        }
        request.body(body).map_err(io::Error::other)
    }

    /// Waits until the local log is durable up to `index`. openraft must not count a follower's
    /// acknowledgement before then.
    async fn flushed(&self, index: u64) -> Result<(), CallError> {
        let synced = self.0.machine.log_syncer().sync_up_to(index).await;
        synced.map_err(|error| CallError::Lost("the disk".to_owned(), error))
    }

    /// Sends a heartbeat that carries no log information. The response is not passed to openraft.
    pub(super) async fn send_heartbeat(&self, to: &Recipient, vote: Vote<u64>) {
        let message = wire::encode_append(&AppendEntriesRequest {
            vote,
            prev_log_id: None,
            leader_commit: None,
            entries: Vec::new(),
        });
        // Use a separate timeout, because the call's own timeout would close the connection to a
        // peer that is merely distant.
        let call = self.call_to(to, "append", message, self.0.timeouts.response_timeout);
        let _ = timeout(2 * self.0.timeouts.heartbeat, call).await;
    }

    /// Sends heartbeats until a slow call completes, so that the peer does not start an election.
    async fn with_heartbeats<T>(
        &self,
        to: &Recipient,
        vote: Vote<u64>,
        call: impl Future<Output = T>,
    ) -> T {
        let interval = self.0.timeouts.heartbeat;
        let mut call = std::pin::pin!(call);
        loop {
            let heartbeat = async {
                tokio::time::sleep(interval).await;
                self.send_heartbeat(to, vote).await;
            };
            tokio::select! {
                biased;
                response = &mut call => return response,
                () = heartbeat => {}
            }
        }
    }
}
