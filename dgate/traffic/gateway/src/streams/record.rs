//! Access logging and metrics for TCP stream connections.

use crate::Gateway;
use dgate_core::Error;
use dgate_core::layer::trace::access::StreamRecord;
use dgate_server::Incoming;
use dgate_snapshot::streams::{CloseReason, Stream, StreamCounters};
use http::StatusCode;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::time::Instant;

/// Writes the access record and the metrics of a connection when it is dropped.
pub(super) struct Record {
    names: [Arc<str>; 2],
    service: String,
    counts: Arc<StreamCounters>,
    client: IpAddr,
    pub(super) server_name: Option<Box<str>>,
    revision: u64,
    started_at: Instant,
    pub(super) endpoint: Option<String>,
    pub(super) sent: u64,
    pub(super) received: u64,
    pub(super) end: CloseReason,
    pub(super) detail: Option<String>,
}

impl Record {
    pub(super) fn new(gateway: &Gateway, stream: &Stream, incoming: &mut Incoming) -> Self {
        Self {
            names: [stream.namespace.clone(), stream.name.clone()],
            service: stream.service.clone(),
            counts: stream.counts(),
            client: incoming.info.peer.ip(),
            server_name: incoming.server_name.take(),
            revision: gateway.0.data_plane.snapshot.load().revision(),
            started_at: Instant::now(),
            endpoint: None,
            sent: 0,
            received: 0,
            // A connection is dropped without a recorded cause only when its runtime shuts down.
            end: CloseReason::Shutdown,
            detail: None,
        }
    }

    pub(super) fn fail(&mut self, error: &Error) {
        self.end = CloseReason::ConnectFailed;
        self.endpoint = error.upstream().map(str::to_owned);
        self.detail = Some(
            error
                .error_chain()
                .unwrap_or_else(|| error.detail().to_owned()),
        );
    }

    fn status(&self) -> StatusCode {
        match self.end {
            CloseReason::ClientClosed
            | CloseReason::UpstreamClosed
            | CloseReason::ClientReset
            | CloseReason::Idle => StatusCode::OK,
            CloseReason::HandshakeFailed => StatusCode::BAD_REQUEST,
            CloseReason::Denied | CloseReason::Revoked => StatusCode::FORBIDDEN,
            CloseReason::UpstreamReset
            | CloseReason::ConnectFailed
            | CloseReason::EndpointUnhealthy
            | CloseReason::EndpointRemoved => StatusCode::BAD_GATEWAY,
            CloseReason::Full | CloseReason::Shutdown => StatusCode::SERVICE_UNAVAILABLE,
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
            duration: self.started_at.elapsed(),
            end: self.end.as_str(),
            status: self.status(),
            detail: self.detail.as_deref(),
        };
        record.write();
    }
}
