//! Connections to the other nodes: one HTTP/2 connection to each, which is opened again when it ends.

mod raft;

use super::machine::Machine;
use super::tls::{Trust, name_of};
use super::types::{Ballot, Member};
use super::wire::{self, Body, NodeStatus, PREFIX};
use arc_swap::ArcSwap;
use bytes::Bytes;
use http::{Request, StatusCode, header};
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use openraft::{Vote, raft::AppendEntriesRequest};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;

/// The header with the id of the cluster.
pub(super) const CLUSTER: &str = "x-dgate-cluster";

/// The longest time for a connection, with its handshake.
const CONNECT: Duration = Duration::from_secs(1);

/// The header with the ids of the node and of the storage for which a message is meant.
pub(super) const RECIPIENT: &str = "x-dgate-recipient";

/// Where a message goes.
#[derive(Clone)]
pub(super) struct Recipient {
    address: String,
    identity: String,
}

impl Recipient {
    /// Any node at this address.
    pub(super) fn any(address: &str) -> Self {
        Self {
            address: address.to_owned(),
            identity: String::new(),
        }
    }

    /// Only this member.
    pub(super) fn member(id: u64, member: &Member) -> Self {
        Self {
            address: member.address.clone(),
            identity: format!("{id}/{}", member.storage),
        }
    }
}

/// The first cause of an error. For a rejected certificate, hyper itself says only "connection error".
fn cause(error: &(dyn std::error::Error + 'static)) -> io::Error {
    error
        .source()
        .map_or_else(|| io::Error::other(error.to_string()), cause)
}

/// Why another node did not answer.
#[derive(Debug, thiserror::Error)]
pub(super) enum CallError {
    /// It has not got the message.
    #[error("{0} cannot be reached: {1}")]
    Unreachable(String, io::Error),
    /// It may have got the message.
    #[error("{0} did not answer: {1}")]
    Lost(String, io::Error),
    /// It rejected the message.
    #[error("{0} rejected the message: {1}")]
    Rejected(String, String),
}

/// The connections of this node.
#[derive(Clone)]
pub(super) struct Peers(Arc<Inner>);

struct Inner {
    trust: ArcSwap<Trust>,
    machine: Machine,
    open: Mutex<HashMap<String, SendRequest<Body>>>,
    /// The last entry that each node has acknowledged, and to which leader.
    acknowledged: Mutex<HashMap<u64, (Ballot, u64)>>,
    /// The runtime of all connections.
    runtime: tokio::runtime::Handle,
    heartbeat: Duration,
}

impl Peers {
    pub(super) fn new(
        trust: Trust,
        machine: Machine,
        runtime: tokio::runtime::Handle,
        heartbeat: Duration,
    ) -> Self {
        Self(Arc::new(Inner {
            trust: ArcSwap::from_pointee(trust),
            machine,
            open: Mutex::default(),
            acknowledged: Mutex::default(),
            runtime,
            heartbeat,
        }))
    }

    pub(super) fn trust(&self) -> Arc<Trust> {
        self.0.trust.load_full()
    }

    /// Uses other certificates for new connections.
    pub(super) fn set_trust(&self, trust: Trust) {
        self.0.trust.store(Arc::new(trust));
        self.0.open.lock().clear();
    }

    /// Uses a new connection for the next message.
    pub(super) fn disconnect(&self, address: &str) {
        self.0.open.lock().remove(address);
    }

    /// Asks a node about itself.
    pub(super) async fn status(
        &self,
        to: &Recipient,
        within: Duration,
    ) -> Result<NodeStatus, CallError> {
        let frames = self
            .call_to(to, "status", wire::message(&()), within)
            .await?;
        wire::head(&frames).map_err(|error| CallError::Lost(to.address.clone(), error))
    }

    /// Sends a message to any node at an address, and returns the frames of the answer.
    pub(super) async fn call(
        &self,
        address: &str,
        name: &str,
        message: Bytes,
        within: Duration,
    ) -> Result<Vec<Bytes>, CallError> {
        self.call_to(&Recipient::any(address), name, message, within)
            .await
    }

    /// Sends a message and returns the frames of the answer.
    pub(super) async fn call_to(
        &self,
        to: &Recipient,
        name: &str,
        message: Bytes,
        within: Duration,
    ) -> Result<Vec<Bytes>, CallError> {
        self.send(to, name, wire::whole(message), within).await
    }

    async fn send(
        &self,
        to: &Recipient,
        name: &str,
        body: Body,
        within: Duration,
    ) -> Result<Vec<Bytes>, CallError> {
        let address = || to.address.clone();
        let request = self
            .request(to, name, body)
            .map_err(|error| CallError::Unreachable(address(), error))?;
        let (status, body) = self.exchange(&to.address, request, within).await?;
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
        within: Duration,
    ) -> Result<(StatusCode, Bytes), CallError> {
        #[cfg(test)]
        if super::simulation::scheduler::is_running() {
            return super::simulation::network::exchange(address, request, within).await;
        }
        let unreachable = |error| CallError::Unreachable(address.to_owned(), error);
        let lost = |error| CallError::Lost(address.to_owned(), error);
        let mut connection = self.connection(address).await.map_err(unreachable)?;
        let answered = async {
            let response = connection
                .send_request(request)
                .await
                .map_err(|error| cause(&error))?;
            Ok((
                response.status(),
                wire::collect(wire::incoming(response.into_body())).await?,
            ))
        };
        let answered = match tokio::time::timeout(within, answered).await {
            Ok(answered) => answered,
            Err(_) => Err(io::ErrorKind::TimedOut.into()),
        };
        answered.map_err(|error| {
            self.disconnect(address);
            lost(error)
        })
    }

    fn request(&self, to: &Recipient, name: &str, body: Body) -> io::Result<Request<Body>> {
        let mut request = Request::post(format!("http://{}{PREFIX}{name}", to.address))
            .header(RECIPIENT, &to.identity)
            .header(CLUSTER, self.0.machine.cluster());
        if let Trust::Secret(secret) = &*self.trust() {
            request = request.header(header::AUTHORIZATION, &**secret);
        }
        request.body(body).map_err(io::Error::other)
    }

    async fn connection(&self, address: &str) -> io::Result<SendRequest<Body>> {
        let known = self.0.open.lock().get(address).cloned();
        if let Some(known) = known.filter(|known| !known.is_closed()) {
            return Ok(known);
        }
        // The attempt outlives its caller, because a handshake can take longer than a heartbeat may.
        let (this, address) = (self.clone(), address.to_owned());
        let connected = self.0.runtime.spawn(async move {
            let new = tokio::time::timeout(CONNECT, this.connect(&address)).await;
            let new = new.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
            this.0.open.lock().insert(address, new.clone());
            Ok::<_, io::Error>(new)
        });
        connected.await?
    }

    async fn connect(&self, address: &str) -> io::Result<SendRequest<Body>> {
        let mut found: Vec<_> = tokio::net::lookup_host(address).await?.collect();
        if matches!(*self.trust(), Trust::Secret(_))
            && !found.iter().all(|at| at.ip().is_loopback())
        {
            return Err(io::Error::other(
                "addresses beyond loopback need cluster.tls",
            ));
        }
        // The name of a seed can have many addresses, and not all of them belong to members yet.
        found.sort_by_cached_key(|_| super::random_id());
        let stream = TcpStream::connect(&*found).await?;
        stream.set_nodelay(true)?;
        match &*self.trust() {
            Trust::Secret(_) => Self::handshake(stream).await,
            Trust::Certificates { client, .. } => {
                let connector = tokio_rustls::TlsConnector::from(client.clone());
                Self::handshake(connector.connect(name_of(address)?, stream).await?).await
            }
        }
    }

    async fn handshake<S>(stream: S) -> io::Result<SendRequest<Body>>
    where
        S: tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + Unpin + 'static,
    {
        let handshake = http2::Builder::new(TokioExecutor::new())
            .initial_stream_window_size(4 << 20)
            .initial_connection_window_size(16 << 20)
            .handshake(TokioIo::new(stream));
        let (sender, connection) = handshake.await.map_err(io::Error::other)?;
        // Ends with the last clone of the sender.
        tokio::spawn(async move {
            let _ = connection.await;
        });
        Ok(sender)
    }

    /// Waits until the log of this node is durable up to an index. openraft must not count an answer before that.
    async fn flushed(&self, index: u64) -> Result<(), CallError> {
        let synced = self.0.machine.flush().up_to(index).await;
        synced.map_err(|error| CallError::Lost("the disk".to_owned(), error))
    }

    /// Sends heartbeats until a long message is answered, because the node would start an election without them.
    async fn with_heartbeats<T>(
        &self,
        to: &Recipient,
        vote: Vote<u64>,
        sent: impl Future<Output = T>,
    ) -> T {
        let every = self.0.heartbeat;
        let mut sent = std::pin::pin!(sent);
        loop {
            let heartbeat = async {
                tokio::time::sleep(every).await;
                let message = wire::append(&AppendEntriesRequest {
                    vote,
                    prev_log_id: None,
                    leader_commit: None,
                    entries: Vec::new(),
                });
                let _ = self.call_to(to, "append", message, 2 * every).await;
            };
            tokio::select! {
                biased;
                answer = &mut sent => return answer,
                () = heartbeat => {}
            }
        }
    }
}
