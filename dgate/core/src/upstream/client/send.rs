//! Sends a request to an endpoint, switching to another connection if the first one turns out to be
//! closed.
//!
//! An upstream may close an idle connection while the next request is on its way, or a firewall may
//! have dropped the connection. A request that may be repeated is then sent again on a new
//! connection (RFC 9112 §9.3.1). The same applies to every request that the upstream reports as not
//! processed. None of this counts as a retry.

use super::connection_auth::{self, Owner};
use super::http2::{self, ConnectionRequirements, ConnectionSharing, Reuse};
use super::open::Opened;
use super::outgoing::OutgoingRequest;
use super::pool::PoolableConnection;
use super::stage::{OpeningStage, Stage, StageCell, StageReportGuard};
use super::transfer::{Failure, TransferContext, UnprocessedReason, UpstreamReply};
use super::{Client, Peer, absolute_form, http1};
use crate::body::{Body, RequestBody};
use crate::error::{Error, ErrorKind, chain};
use crate::upstream::config::{Protocol, ProxyProtocol};
use http::header::UPGRADE;
use http::{HeaderMap, StatusCode};
use http_body::Body as _;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A failure within this time of sending is attributed to a pooled connection that was already
/// closed.
const STALE_CONNECTION_WINDOW: Duration = Duration::from_secs(1);

/// The number of body bytes buffered for resending on another connection, unless the retry layer
/// already buffers them.
const MAX_REPLAY_BYTES: u64 = 64 * 1024;

/// Sends one request.
pub(crate) struct Sender<'a> {
    pub(crate) client: &'a Arc<Client>,
    pub(crate) peer: &'a Peer,
    pub(crate) transfer: TransferContext<'a>,
    pub(crate) connect_timeout: Option<Duration>,
    /// Whether the method allows sending the request twice.
    pub(crate) is_repeatable: bool,
    pub(crate) begun: Instant,
    /// The request's progress, which the caller reads after a timeout or cancellation.
    pub(crate) stage: &'a StageCell,
}

/// Which connections a request may use. Each failure tightens the constraints for the next send.
struct ConnectionConstraints {
    http2: bool,
    is_grpc: bool,
    /// Whether the request needs no tunnel through its outbound proxy.
    allows_absolute_form: bool,
    reuse: Reuse,
    sharing: ConnectionSharing,
    /// Whether the method and the body allow sending the request again after the upstream may have
    /// seen it.
    can_resend: bool,
    was_refused: bool,
}

impl ConnectionConstraints {
    /// Returns whether a reused HTTP/1.1 connection is acceptable.
    fn accepts_pooled_http1(&self) -> bool {
        self.reuse == Reuse::Any && !(self.http2 && self.is_grpc)
    }

    /// Requires a fresh connection for the next send and returns the body to resend, or `None` if
    /// the request must not be repeated.
    fn resend(&mut self, source: &mut RequestBody) -> Option<Body> {
        if !self.can_resend {
            return None;
        }
        self.reuse = self.reuse.next()?;
        source.rewind_and_take()
    }
}

/// The connection on which a request was sent.
#[derive(Clone, Copy)]
struct UsedConnection {
    is_http2: bool,
    is_new: bool,
}

impl UsedConnection {
    fn was_idle_http1(self) -> bool {
        !self.is_http2 && !self.is_new
    }
}

impl Sender<'_> {
    /// Sends the request over an idle connection or a new one.
    pub(crate) async fn send(
        &self,
        request: &mut OutgoingRequest,
        source: &mut RequestBody,
    ) -> Result<UpstreamReply, Error> {
        if self.is_repeatable {
            source.buffer_for_replay(MAX_REPLAY_BYTES);
        }
        let allows_absolute_form =
            self.client.https_proxy.is_some() && self.allows_absolute_form(request);
        if allows_absolute_form {
            // The proxy reads the body before it reports that the endpoint is unreachable.
            source.buffer_lent_body(MAX_REPLAY_BYTES);
        }
        let mut body = source.take();
        let mut constraints =
            self.initial_constraints(request, source, &body, allows_absolute_form);
        loop {
            let (connection, is_new) = match self.idle_connection(&constraints) {
                Some(connection) => (connection, false),
                // Opening a connection is rare and its future is large. It is boxed, so that the
                // futures of all other requests stay small.
                None => Box::pin(self.open(&constraints)).await?,
            };
            self.stage.set(if is_new {
                Stage::SentOnNew
            } else {
                Stage::SentOnReused
            });
            let is_http2 = matches!(connection, Opened::H2(_));
            let result = match connection {
                Opened::H1(h1) => self.send_http1(h1, request, source, body).await,
                Opened::H2(slot) => {
                    let sending = Box::pin(http2::send(
                        slot,
                        request.to_http2(&self.peer.target, body)?,
                        constraints.is_grpc,
                        self.transfer,
                    ));
                    sending.await
                }
            };
            let used = UsedConnection { is_http2, is_new };
            self.update_pools(&result, used);
            // Without a tunnel, only a response shows that the endpoint accepts connections.
            if is_new && constraints.allows_absolute_form && result.is_ok() {
                (self.peer.on_connect)();
            }
            if self.was_connection_stale(&result, used)
                && let Some(replay) = constraints.resend(source)
            {
                body = replay;
                continue;
            }
            match result {
                Ok(reply) => return Ok(reply),
                Err(Failure::Failed(error) | Failure::Ended(error)) => return Err(error),
                Err(Failure::Refused(refusal, unsent_body, error)) => {
                    let may_try_again = self.adapt_to_refusal(&mut constraints, refusal);
                    body = unsent_body.filter(|_| may_try_again).ok_or(error)?;
                }
            }
        }
    }

    #[inline]
    fn initial_constraints(
        &self,
        request: &OutgoingRequest,
        source: &RequestBody,
        body: &Body,
        allows_absolute_form: bool,
    ) -> ConnectionConstraints {
        let http2 = self.speaks_http2(request);
        let is_grpc = http2 && request.is_grpc();
        let needs_dedicated = http2
            && !source.stays_replayable()
            && self.peer.pools.prefers_dedicated_connections(self.begun);
        let sharing = if http2 {
            ConnectionSharing::for_request(request, body, is_grpc)
        } else {
            ConnectionSharing::Exclusive
        };
        ConnectionConstraints {
            http2,
            is_grpc,
            allows_absolute_form,
            reuse: if needs_dedicated {
                Reuse::Dedicated
            } else {
                Reuse::Any
            },
            sharing,
            can_resend: self.is_repeatable && source.stays_replayable(),
            was_refused: false,
        }
    }

    #[inline]
    fn idle_connection(&self, constraints: &ConnectionConstraints) -> Option<Opened> {
        let pools = &self.peer.pools;
        if constraints.reuse == Reuse::Any
            && constraints.http2
            && let Some(slot) = pools.http2().slot(constraints.sharing)
        {
            return Some(Opened::H2(slot));
        }
        if !constraints.accepts_pooled_http1() {
            return None;
        }
        let owner = self
            .transfer
            .client
            .filter(|client| client.had_connection_state());
        let mut h1 = pools.take(owner, (!constraints.can_resend).then_some(self.begun))?;
        // A tunnel can carry any request, but a connection to the proxy itself cannot.
        if h1.forward_proxy.is_some() && !constraints.allows_absolute_form {
            let idle_since = *h1.idle_since();
            pools.put(h1, idle_since);
            return None;
        }
        Some(Opened::H1(h1))
    }

    #[inline]
    fn send_http1<'s>(
        &'s self,
        mut h1: Box<http1::Http1Connection>,
        request: &mut OutgoingRequest,
        source: &RequestBody,
        body: Body,
    ) -> impl Future<Output = Result<UpstreamReply, Failure>> + Send + use<'s> {
        if request.has_connection_auth {
            h1.owner = Owner::client(self.transfer.client);
        }
        request.join_cookies();
        let is_final_send = source.is_read_once() && body.size_hint().exact() != Some(0);
        let case = self.client.header_case;
        let response = http1::send(h1, request, body, case, &self.peer.pools, self.transfer);
        if is_final_send {
            // The request cannot be resent, so free its headers during a potentially long upload.
            request.headers = HeaderMap::new();
        }
        response
    }

    /// Updates the connection pools based on a request's result.
    #[inline]
    fn update_pools(&self, result: &Result<UpstreamReply, Failure>, used: UsedConnection) {
        let pools = &self.peer.pools;
        match result {
            // All users of an HTTP/2 connection would share its connection-based authentication.
            Ok(reply)
                if used.is_http2
                    && self.client.protocol.for_target(&self.peer.target) == Protocol::Auto
                    && is_connection_auth_challenge(reply) =>
            {
                pools.prefer_http1();
            }
            // The other idle connections are probably dead too.
            Err(Failure::Failed(error) | Failure::Ended(error))
                if !used.is_new && has_timed_out(error) =>
            {
                pools.close_idle();
            }
            _ => {}
        }
    }

    /// Returns whether the result indicates that the connection was already closed when the request
    /// was sent.
    #[inline]
    fn was_connection_stale(
        &self,
        result: &Result<UpstreamReply, Failure>,
        used: UsedConnection,
    ) -> bool {
        if may_predate_request(result) {
            return used.was_idle_http1() && self.begun.elapsed() <= STALE_CONNECTION_WINDOW;
        }
        let error = match result {
            Err(Failure::Ended(error)) => error,
            Err(Failure::Failed(error))
                if used.was_idle_http1() && error.kind() == ErrorKind::UpstreamReset =>
            {
                error
            }
            _ => return false,
        };
        self.begun.elapsed() <= STALE_CONNECTION_WINDOW || has_timed_out(error)
    }

    /// Adjusts the constraints after the upstream declined to process the request. Returns whether
    /// to send it again.
    fn adapt_to_refusal(
        &self,
        constraints: &mut ConnectionConstraints,
        refusal: UnprocessedReason,
    ) -> bool {
        let pools = &self.peer.pools;
        match refusal {
            UnprocessedReason::Http1Required => {
                pools.prefer_http1();
                constraints.http2 = false;
                constraints.reuse = Reuse::Any;
            }
            UnprocessedReason::StreamRefused if constraints.was_refused => return false,
            UnprocessedReason::StreamRefused => constraints.was_refused = true,
            UnprocessedReason::GoAway => {
                if constraints.reuse != Reuse::Any {
                    pools.prefer_dedicated_connections();
                }
                let Some(next) = constraints.reuse.next() else {
                    return false;
                };
                constraints.reuse = next;
            }
        }
        true
    }

    /// Opens a connection or, if the constraints allow, takes an HTTP/1.1 connection that is
    /// released in the meantime. Also returns whether the connection is new.
    async fn open(&self, constraints: &ConnectionConstraints) -> Result<(Opened, bool), Error> {
        let ConnectionConstraints { reuse, sharing, .. } = *constraints;
        let http2 = constraints
            .http2
            .then_some(ConnectionRequirements { reuse, sharing });
        let peer = self.peer;
        let limit = self.connect_timeout;
        let stage = Arc::<OpeningStage>::default();
        stage.this_request.set(Stage::Connect);
        let _report = StageReportGuard {
            from: || stage.get(),
            to: self.stage,
        };
        if constraints.allows_absolute_form
            && let Some(proxy) = self.client.proxy_for(&peer.target)
        {
            let opening =
                self.client
                    .open_to_proxy(proxy, &peer.target, limit, &stage.this_request);
            return Ok((Box::pin(opening).await?, true));
        }
        // A busy connection is often released before a new TLS handshake completes.
        if constraints.accepts_pooled_http1() && peer.target.https() && limit.is_some() {
            self.client
                .open_or_wait(peer, limit, http2, stage.clone())
                .await
        } else {
            self.client.open(peer, limit, http2, &stage).await
        }
    }

    /// Returns whether the request goes through an outbound proxy, and needs no tunnel.
    #[cold]
    fn allows_absolute_form(&self, request: &OutgoingRequest) -> bool {
        let target = &self.peer.target;
        self.client.proxy_for(target).is_some()
            && matches!(self.client.proxy_protocol, ProxyProtocol::None)
            && !self.speaks_http2(request)
            && absolute_form::can_forward(request, target)
    }

    /// Returns whether to use HTTP/2. Upgrades (RFC 9113 §8.6) and connection-based authentication
    /// require HTTP/1.1.
    fn speaks_http2(&self, request: &OutgoingRequest) -> bool {
        let peer = self.peer;
        let is_allowed = match self.client.protocol.for_target(&peer.target) {
            Protocol::Http1 => false,
            Protocol::Auto => {
                peer.target.https()
                    && !request.has_connection_auth
                    && !request.headers.contains_key(UPGRADE)
            }
            Protocol::Http2 => peer.target.https(),
            Protocol::H2c => true,
        };
        if !is_allowed {
            return false;
        }
        let has_own_connection = || {
            self.transfer.client.is_some_and(|client| {
                client.had_connection_state() && peer.has_dedicated_connection(client)
            })
        };
        let needs_http1 = peer.pools.prefers_http1(self.begun) || has_own_connection();
        !needs_http1 || request.is_grpc()
    }
}

/// Whether a result on an idle connection may have been sent before the request: the 408 with which
/// some servers close the connection, or extra bytes after the previous response.
fn may_predate_request(result: &Result<UpstreamReply, Failure>) -> bool {
    match result {
        Ok(UpstreamReply::Response(response, _)) => {
            response.status() == StatusCode::REQUEST_TIMEOUT
        }
        Err(Failure::Failed(error)) => error.kind() == ErrorKind::UpstreamProtocol,
        _ => false,
    }
}

fn is_connection_auth_challenge(reply: &UpstreamReply) -> bool {
    match reply {
        UpstreamReply::Response(response, _) => {
            connection_auth::is_connection_auth_challenge(response.status(), response.headers())
        }
        UpstreamReply::Switched(..) => false,
    }
}

/// Whether the connection failed because the upstream did not respond at all.
fn has_timed_out(error: &Error) -> bool {
    chain(std::error::Error::source(error))
        .filter_map(|cause| cause.downcast_ref::<io::Error>())
        .any(|io| io.kind() == io::ErrorKind::TimedOut)
}
