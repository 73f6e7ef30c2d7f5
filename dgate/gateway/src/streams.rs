//! Serves the TCP connections of streams: admits a client, connects it with an endpoint, and records how that has ended.

use crate::Gateway;
use bytes::Bytes;
use dgate_core::batch::BatchedStream;
use dgate_core::exchange::{Client, Connection};
use dgate_core::layer::trace::access::StreamRecord;
use dgate_core::upstream::RelayEnd;
use dgate_core::{Error, ErrorKind, Exchange};
use dgate_server::{ConnInfo, Guard, Incoming};
use dgate_snapshot::Snapshot;
use dgate_snapshot::streams::{Counts, End, Stream};
use http::{StatusCode, Version};
use std::net::IpAddr;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::Instant;

impl Gateway {
    /// Spawns the task for a connection, unless the stream refuses it.
    pub(super) fn serve_stream(self, stream: Arc<Stream>, mut incoming: Incoming) {
        let mut record = Record::new(&self, &stream, &mut incoming);
        if !stream.allows(record.client) {
            record.end = End::Denied;
            return;
        }
        let Some(place) = stream.admit() else {
            record.end = End::Full;
            return;
        };
        let (cut_sender, cut) = oneshot::channel();
        let watch = Watch {
            gateway: self.clone(),
            names: record.names.clone(),
            client: record.client,
        };
        let guard = Arc::new(incoming.guard);
        tokio::spawn(watch.run(guard.clone(), cut_sender));
        let connection = StreamConnection {
            record,
            info: incoming.info,
            cut,
            _held: Box::new((place, guard)),
        };
        let client = BatchedStream::new(incoming.socket);
        #[cfg(feature = "tls")]
        if stream.ends_tls {
            tokio::spawn(connection.terminate(self, stream, client, incoming.tls));
            return;
        }
        tokio::spawn(connection.forward(stream, client, AsRef::as_ref));
    }
}

/// Refuses a request for the name of a stream. Browsers reuse a connection for all names of its certificate, and open another one
/// after this status.
pub(super) fn check_host(snapshot: &Snapshot, ctx: &Exchange, host: &str) -> Result<(), Error> {
    let client = ctx.client();
    if client.tls.is_none()
        || snapshot
            .find_stream(client.listener_port, true, Some(host))
            .is_none()
    {
        return Ok(());
    }
    let detail = "this host belongs to a stream: use a TCP connection that names it in its TLS handshake (SNI)";
    Err(Error::new(ErrorKind::Misdirected).with_detail(detail))
}

/// An admitted connection.
struct StreamConnection {
    /// The first field, so that it is written while the shutdown still waits.
    record: Record,
    info: Arc<ConnInfo>,
    /// Gets the cause if the connection must end.
    cut: oneshot::Receiver<End>,
    _held: Box<dyn Send>,
}

impl StreamConnection {
    #[cfg(feature = "tls")]
    async fn terminate(
        mut self,
        gateway: Gateway,
        stream: Arc<Stream>,
        client: BatchedStream,
        tls: Option<dgate_server::Tls>,
    ) {
        let tls = tls.unwrap_or_else(|| dgate_server::Tls::Domains {
            default: gateway
                .0
                .edge
                .default_certificate
                .get()
                .cloned()
                .unwrap_or_default(),
            http3: false,
            reset_secret: None,
        });
        // Boxed, because the task keeps its size for the whole connection.
        match Box::pin(dgate_server::terminate(client, &tls, &gateway)).await {
            Ok(Some(client)) => {
                self.forward(stream, client, |client| client.get_ref().0.as_ref())
                    .await
            }
            Ok(None) => self.record.end = End::ClientClosed,
            Err(error) => {
                self.record.end = End::HandshakeFailed;
                self.record.detail = Some(error.to_string());
            }
        }
    }

    async fn forward<C>(mut self, stream: Arc<Stream>, mut client: C, socket: fn(&C) -> &TcpStream)
    where
        C: AsyncRead + AsyncWrite + Unpin,
    {
        let ctx = exchange_of(&self.info);
        let upstream = match Box::pin(stream.upstream.connect(&ctx)).await {
            Ok(upstream) => upstream,
            Err(error) => return self.record.fail(&error),
        };
        let idle_timeout = stream.idle_timeout;
        // A long connection must not keep the lookups and checks of a replaced service running.
        drop(stream);
        drop(ctx);
        self.record.endpoint = Some(upstream.endpoint());
        let mut cause_of_cut = End::Shutdown;
        let cut = async {
            cause_of_cut = (&mut self.cut).await.unwrap_or(End::Shutdown);
        };
        let relayed = upstream
            .relay(&mut client, Bytes::new(), idle_timeout, cut)
            .await;
        self.record.sent = relayed.sent;
        self.record.received = relayed.received;
        self.record.end = match relayed.end {
            RelayEnd::ClientClosed => End::ClientClosed,
            RelayEnd::UpstreamClosed => End::UpstreamClosed,
            RelayEnd::ClientReset => End::ClientReset,
            RelayEnd::UpstreamReset => End::UpstreamReset,
            RelayEnd::Idle => End::Idle,
            RelayEnd::Cut => cause_of_cut,
        };
        if relayed.end == RelayEnd::UpstreamReset {
            tokio::select! {
                () = dgate_core::alive::delivered(socket(&client)) => {}
                _ = &mut self.cut => {}
            }
        }
        // An orderly end would make half a download look complete.
        if matches!(relayed.end, RelayEnd::UpstreamReset | RelayEnd::Cut) {
            let _ = socket(&client).set_zero_linger();
        }
    }
}

/// What the balancer and the PROXY protocol know about a client.
fn exchange_of(info: &Arc<ConnInfo>) -> Exchange {
    let mut client = Client::default();
    client.connection = Some(Connection::new(info, Version::HTTP_11));
    client.peer = Some(info.peer);
    client.ip = Some(info.peer.ip());
    Exchange::new(client)
}

/// Waits for a reason to cut a connection. It has a task of its own, because its waits take locks that all connections share, and
/// the task of the connection is polled for each message.
struct Watch {
    gateway: Gateway,
    names: [Arc<str>; 2],
    client: IpAddr,
}

impl Watch {
    async fn run(self, guard: Arc<Guard>, mut cut: oneshot::Sender<End>) {
        let cause = tokio::select! {
            () = cut.closed() => return,
            () = guard.forced() => End::Shutdown,
            () = self.revoked() => End::Revoked,
        };
        let _ = cut.send(cause);
    }

    async fn revoked(&self) {
        let mut revisions = self.gateway.control().revisions();
        while self.is_allowed() && revisions.changed().await.is_ok() {}
    }

    fn is_allowed(&self) -> bool {
        let snapshot = self.gateway.0.edge.snapshot.load();
        snapshot
            .stream(&self.names)
            .is_some_and(|stream| stream.allows(self.client))
    }
}

/// Writes the access record and the metrics of a connection when it is dropped.
struct Record {
    names: [Arc<str>; 2],
    service: String,
    counts: Arc<Counts>,
    client: IpAddr,
    server_name: Option<Box<str>>,
    revision: u64,
    begun: Instant,
    endpoint: Option<String>,
    sent: u64,
    received: u64,
    end: End,
    detail: Option<String>,
}

impl Record {
    fn new(gateway: &Gateway, stream: &Stream, incoming: &mut Incoming) -> Self {
        Self {
            names: [stream.namespace.clone(), stream.name.clone()],
            service: stream.service.clone(),
            counts: stream.counts(),
            client: incoming.info.peer.ip(),
            server_name: incoming.server_name.take(),
            revision: gateway.0.edge.snapshot.load().revision(),
            begun: Instant::now(),
            endpoint: None,
            sent: 0,
            received: 0,
            // Only the end of its runtime drops a connection without another cause.
            end: End::Shutdown,
            detail: None,
        }
    }

    fn fail(&mut self, error: &Error) {
        self.end = End::ConnectFailed;
        self.endpoint = error.upstream().map(str::to_owned);
        self.detail = Some(
            error
                .cause_text()
                .unwrap_or_else(|| error.detail().to_owned()),
        );
    }

    fn status(&self) -> StatusCode {
        match self.end {
            End::ClientClosed | End::UpstreamClosed | End::ClientReset | End::Idle => {
                StatusCode::OK
            }
            End::HandshakeFailed => StatusCode::BAD_REQUEST,
            End::Denied | End::Revoked => StatusCode::FORBIDDEN,
            End::UpstreamReset | End::ConnectFailed => StatusCode::BAD_GATEWAY,
            End::Full | End::Shutdown => StatusCode::SERVICE_UNAVAILABLE,
        }
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        self.counts.add(self.end, self.sent, self.received);
        let [namespace, stream] = &self.names;
        let record = StreamRecord {
            client: self.client,
            namespace,
            stream,
            service: &self.service,
            server_name: self.server_name.as_deref(),
            endpoint: self.endpoint.as_deref(),
            revision: self.revision,
            sent: self.sent,
            received: self.received,
            duration: self.begun.elapsed(),
            end: self.end.as_str(),
            status: self.status(),
            detail: self.detail.as_deref(),
        };
        record.write();
    }
}
