//! The QUIC endpoint for one listen address. It runs on one worker, and distributes new connections
//! round-robin to all workers.
//!
//! Packets are routed by connection ID, so clients can migrate to another address. One socket per
//! worker would prevent migration, because the kernel selects the socket by the client's address.

use super::handshake::{EndpointContext, NewConnection};
use super::socket::Port;
use super::{reset, session};
use crate::acceptor::ConnectionLimiter;
use crate::drain::Guard;
use crate::tls::{DefaultCertificate, ResetSecret};
use dgate_core::BoxError;
use quinn::{Incoming, ServerConfig, TokioRuntime, VarInt};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

const LOG_TARGET: &str = "dgate::server::http3::endpoint";

/// The maximum number of concurrent handshakes with unvalidated addresses. Further clients receive
/// a Retry, which costs a round trip.
const MAX_UNVALIDATED: usize = 64;
/// The maximum number of clients waiting for a worker or a connection slot. Further clients get no
/// response and retransmit.
const MAX_WAITING: usize = 1024;
/// The packet buffer limit for one waiting client.
const WAITING_BYTES_PER_CLIENT: u64 = 32 << 10;
/// The packet buffer limit for all waiting clients.
const WAITING_BYTES_TOTAL: u64 = 8 << 20;
/// How long the endpoint stays open to send CONNECTION_CLOSE packets.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(200);
const H3_NO_ERROR: VarInt = VarInt::from_u32(0x100);

const RETRIES: &str = "dgate_http3_retries_total";

/// An endpoint that has not started yet.
pub(super) struct Endpoint {
    pub(super) port: Port,
    pub(super) default: DefaultCertificate,
    pub(super) reset_secret: Option<ResetSecret>,
    /// The queues of all workers, starting with this endpoint's worker. [`MAX_WAITING`] bounds
    /// their length.
    pub(super) workers: Vec<UnboundedSender<NewConnection>>,
}

impl Endpoint {
    /// Serves until shutdown completes. `hold` keeps the workers running so that they can send the
    /// last packets.
    pub(super) async fn run(self, limiter: Arc<ConnectionLimiter>, hold: Guard) {
        let listen = self.port.address;
        if let Err(error) = self.serve(limiter, hold).await {
            tracing::error!(target: LOG_TARGET, %listen, %error, "HTTP/3 listener ended");
        }
    }

    async fn serve(self, limiter: Arc<ConnectionLimiter>, hold: Guard) -> Result<(), BoxError> {
        let address = self.port.address;
        let is_inherited = self.port.is_inherited;
        let opening = async {
            limiter.released().await;
            self.port.open().await
        };
        let socket = tokio::select! {
            biased;
            () = hold.draining() => return Ok(()),
            socket = opening => Arc::new(socket?),
        };
        let mut config = ServerConfig::with_crypto(session::config_without_certificates()?);
        config
            .max_incoming(MAX_WAITING)
            .incoming_buffer_size(WAITING_BYTES_PER_CLIENT)
            .incoming_buffer_size_total(WAITING_BYTES_TOTAL);
        let mut endpoint_config = reset::endpoint_config(self.reset_secret.as_ref(), address)?;
        // Disable the draft versions that quinn supports by default.
        endpoint_config.supported_versions(vec![1]);
        let server_config = Some(config.clone());
        let runtime = Arc::new(TokioRuntime);
        let endpoint = quinn::Endpoint::new_with_abstract_socket(
            endpoint_config,
            server_config,
            socket,
            runtime,
        )?;
        let context = Arc::new(EndpointContext::new(address, self.default, config, limiter));
        metrics::counter!(RETRIES).increment(0);
        tracing::info!(target: LOG_TARGET, %address, "HTTP/3 listens");

        let unvalidated = Arc::new(Semaphore::new(MAX_UNVALIDATED));
        let open = watch::Sender::new(());
        let mut workers = self.workers.iter().cycle();
        loop {
            let incoming = tokio::select! {
                biased;
                () = hold.draining() => break,
                incoming = endpoint.accept() => incoming.ok_or("its socket has failed")?,
            };
            let mut unvalidated_permit = None;
            if !incoming.remote_address_validated() {
                // A spoofed address must not evict an idle connection or be logged as exceeding a
                // limit.
                let has_room = context
                    .limiter
                    .has_capacity_for(incoming.remote_address().ip());
                if has_room {
                    unvalidated_permit = unvalidated.clone().try_acquire_owned().ok();
                }
                if unvalidated_permit.is_none() {
                    retry(incoming);
                    continue;
                }
            }
            if let Some(worker) = workers.next() {
                // If the worker has exited, dropping `incoming` refuses the connection.
                let _ = worker.send(NewConnection {
                    incoming,
                    context: context.clone(),
                    unvalidated_permit,
                    open: open.subscribe(),
                });
            }
        }
        loop {
            tokio::select! {
                biased;
                () = open.closed() => break,
                () = hold.forced() => break,
                Some(incoming) = endpoint.accept() => {
                    if is_inherited {
                        // The client will retransmit, and the next process will receive the packet.
                        incoming.ignore();
                    } else {
                        incoming.refuse();
                    }
                }
            }
        }
        endpoint.close(H3_NO_ERROR, b"");
        let _ = timeout(CLOSE_TIMEOUT, endpoint.wait_idle()).await;
        Ok(())
    }
}

/// Sends a Retry to validate the client's address. This is stateless, and the response is smaller
/// than the client's packet.
fn retry(incoming: Incoming) {
    metrics::counter!(RETRIES).increment(1);
    // This fails only if the address is already validated.
    let _ = incoming.retry();
}
