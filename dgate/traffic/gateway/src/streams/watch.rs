//! Monitors a stream's open connection for reasons to close it: shutdown, a configuration change
//! that excludes the client, or an unhealthy or removed endpoint.

use crate::Gateway;
use dgate_core::Upstream;
use dgate_server::Guard;
use dgate_snapshot::streams::{CloseReason, Stream};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// How often a connection checks its endpoint, if the stream enables that. Polling is needed
/// because health and DNS changes create no revision.
const ENDPOINT_POLL: Duration = Duration::from_secs(1);

/// The data needed to recheck whether a connection is still allowed.
pub(super) struct ConnectionMonitor {
    pub(super) gateway: Gateway,
    /// The stream's namespace and name.
    pub(super) names: [Arc<str>; 2],
    pub(super) client: Option<IpAddr>,
    /// Set if the gateway terminated TLS.
    #[cfg(feature = "tls")]
    pub(super) session: Option<Box<dgate_snapshot::Session>>,
}

impl ConnectionMonitor {
    /// Returns a channel that receives the reason to close the connection. The watch runs in a
    /// separate task, because it takes locks shared by all connections, and the connection's task
    /// is polled for every message.
    pub(super) fn start(
        mut self,
        guard: Arc<Guard>,
        endpoint_health: impl Fn(&Upstream) -> Option<bool> + Send + 'static,
    ) -> oneshot::Receiver<CloseReason> {
        let (mut sender, close_signal) = oneshot::channel();
        tokio::spawn(async move {
            let cause = tokio::select! {
                () = sender.closed() => return,
                () = guard.forced() => CloseReason::Shutdown,
                cause = self.close_reason(endpoint_health) => cause,
            };
            let _ = sender.send(cause);
        });
        close_signal
    }

    async fn close_reason(
        &mut self,
        endpoint_health: impl Fn(&Upstream) -> Option<bool>,
    ) -> CloseReason {
        let mut revisions = self.gateway.control().revisions();
        while let Some(stream) = self.stream_if_allowed() {
            let monitors_endpoint = stream.closes_removed || stream.closes_unhealthy;
            if monitors_endpoint {
                match endpoint_health(&stream.upstream) {
                    None if stream.closes_removed => return CloseReason::EndpointRemoved,
                    Some(false) if stream.closes_unhealthy => {
                        return CloseReason::EndpointUnhealthy;
                    }
                    _ => {}
                }
            }
            drop(stream);
            tokio::select! {
                changed = revisions.changed() => if changed.is_err() { break },
                () = tokio::time::sleep(ENDPOINT_POLL), if monitors_endpoint => {}
            }
        }
        CloseReason::Revoked
    }

    /// The current version of the stream, if it still allows the client.
    fn stream_if_allowed(&mut self) -> Option<Arc<Stream>> {
        let snapshot = self.gateway.0.data_plane.snapshot.load();
        #[cfg(feature = "tls")]
        if let Some(session) = &mut self.session
            && !snapshot.still_accepts(session)
        {
            return None;
        }
        let stream = snapshot.stream(&self.names);
        stream.filter(|stream| stream.allows(self.client)).cloned()
    }
}
