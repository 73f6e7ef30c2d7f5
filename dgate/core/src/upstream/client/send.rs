//! Sends a request to an endpoint. Chooses a connection, and another one if the first has ended.
//!
//! An upstream may close an idle connection while the next request is on its way, or a firewall may have dropped the
//! connection. A request that may be repeated is then sent again on a new connection (RFC 9112 §9.3.1). The same
//! applies to every request that the upstream reports as not processed. None of this counts as a retry.

use super::http2::{self, Needs, Reuse, Sharing};
use super::open::Opened;
use super::outgoing::Outgoing;
use super::owned::{self, Owner};
use super::transfer::{Failure, Refusal, Transfer, UpstreamReply};
use super::{Client, Peer, http1};
use crate::body::RequestBody;
use crate::error::{Error, ErrorKind, chain};
use crate::upstream::config::Protocol;
use http::header::UPGRADE;
use http::{HeaderMap, StatusCode};
use http_body::Body as _;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;

/// If an idle connection is closed, the request on it fails within this time.
const IDLE_CLOSE: Duration = Duration::from_secs(1);

/// The number of bytes of a body that are kept for another connection, unless retries keep it already.
const MAX_REPLAY_BYTES: u64 = 64 * 1024;

/// Sends one request.
pub(crate) struct Sender<'a> {
    pub(crate) client: &'a Arc<Client>,
    pub(crate) peer: &'a Peer,
    pub(crate) transfer: Transfer<'a>,
    pub(crate) connect_timeout: Option<Duration>,
    /// Whether the method allows sending the request twice.
    pub(crate) is_repeatable: bool,
    pub(crate) begun: Instant,
    /// Set while the request waits for a connection, for a caller that gives up.
    pub(crate) connecting: &'a AtomicBool,
}

impl Sender<'_> {
    /// Sends the request over an idle connection or a new one.
    pub(crate) async fn send(
        &self,
        request: &mut Outgoing,
        source: &mut RequestBody,
    ) -> Result<UpstreamReply, Error> {
        let pools = &self.peer.pools;
        let begun = self.begun;
        if self.is_repeatable {
            source.keep(MAX_REPLAY_BYTES);
        }
        let mut body = source.take();
        let owner = self.transfer.client.filter(|client| client.had_state());
        let can_resend = self.is_repeatable && source.is_kept();
        let mut http2 = self.speaks_http2(request);
        let is_grpc = http2 && request.is_grpc();
        let mut reuse = if http2 && !source.is_kept() && pools.prefers_dedicated_connections(begun)
        {
            Reuse::Alone
        } else {
            Reuse::Any
        };
        let sharing = if http2 {
            Sharing::for_request(request, &body, is_grpc)
        } else {
            Sharing::Exclusive
        };
        let mut was_refused = false;
        loop {
            let reuses_any = reuse == Reuse::Any;
            let takes_http1 = reuses_any && !(http2 && is_grpc);
            let (connection, is_new) = if reuses_any
                && http2
                && let Some(slot) = pools.http2().slot(sharing)
            {
                (Opened::H2(slot), false)
            } else if takes_http1
                && let Some(h1) = pools.take(owner, (!can_resend).then_some(begun))
            {
                (Opened::H1(h1), false)
            } else {
                // Opening a connection is rare and its future is large. It is boxed, so that the futures of all other
                // requests stay small.
                Box::pin(self.open(takes_http1, http2.then_some(Needs { reuse, sharing }))).await?
            };
            let is_http2 = matches!(connection, Opened::H2(_));
            let result = match connection {
                Opened::H1(mut h1) => {
                    if request.has_login {
                        h1.owner = Owner::client(self.transfer.client);
                    }
                    request.join_cookies();
                    let is_last = source.is_read_once() && body.size_hint().exact() != Some(0);
                    let response = http1::send(
                        h1,
                        request,
                        body,
                        self.client.header_case,
                        pools,
                        self.transfer,
                    );
                    if is_last {
                        // A long upload need not keep its headers for an attempt that cannot happen.
                        request.headers = HeaderMap::new();
                    }
                    response.await
                }
                Opened::H2(slot) => {
                    let sending = Box::pin(http2::send(
                        slot,
                        request.to_http2(&self.peer.target, body)?,
                        is_grpc,
                        self.transfer,
                    ));
                    sending.await
                }
            };
            if let Err(Failure::Failed(error) | Failure::Ended(error)) = &result
                && !is_new
                && has_timed_out(error)
            {
                // The other idle connections are probably dead too.
                pools.close_idle();
            }
            if is_leftover(&result)
                && !(is_http2 || is_new)
                && can_resend
                && begun.elapsed() <= IDLE_CLOSE
                && let Some(replay) = source.again()
                && let Some(next) = reuse.next()
            {
                reuse = next;
                body = replay;
                continue;
            }
            match result {
                Ok(sent) => {
                    if is_http2
                        && self.client.protocol.for_target(&self.peer.target) == Protocol::Auto
                        && asks_for_login(&sent)
                    {
                        // All users of an HTTP/2 connection would share the login.
                        pools.prefer_http1();
                    }
                    return Ok(sent);
                }
                Err(Failure::Failed(error))
                    if is_http2 || is_new || error.kind() != ErrorKind::UpstreamReset =>
                {
                    return Err(error);
                }
                // After this time, the upstream has worked on the request, so this was not an idle connection that
                // closed.
                Err(Failure::Failed(error) | Failure::Ended(error))
                    if begun.elapsed() > IDLE_CLOSE && !has_timed_out(&error) =>
                {
                    return Err(error);
                }
                Err(Failure::Failed(error) | Failure::Ended(error)) => {
                    if can_resend
                        && let Some(next) = reuse.next()
                        && let Some(replay) = source.again()
                    {
                        reuse = next;
                        body = replay;
                        continue;
                    }
                    return Err(error);
                }
                Err(Failure::Refused(refusal, unsent_body, error)) => {
                    let next = match refusal {
                        Refusal::Http2 => {
                            pools.prefer_http1();
                            http2 = false;
                            Some(Reuse::Any)
                        }
                        Refusal::Request => (!was_refused).then_some(reuse),
                        Refusal::Leaving => {
                            if reuse != Reuse::Any {
                                pools.prefer_dedicated_connections();
                            }
                            reuse.next()
                        }
                    };
                    was_refused |= refusal == Refusal::Request;
                    if let Some(next) = next
                        && let Some(unsent_body) = unsent_body
                    {
                        reuse = next;
                        body = unsent_body;
                        continue;
                    }
                    return Err(error);
                }
            }
        }
    }

    /// Opens a connection. With `takes_http1`, an HTTP/1.1 connection that becomes free in the meantime will do.
    /// Also returns whether the connection is new.
    async fn open(&self, takes_http1: bool, http2: Option<Needs>) -> Result<(Opened, bool), Error> {
        let peer = self.peer;
        let limit = self.connect_timeout;
        self.connecting.store(true, Relaxed);
        // A TLS handshake often takes longer than the requests on other connections.
        let opened = if takes_http1 && peer.target.https() && limit.is_some() {
            self.client.open_or_wait(peer, limit, http2).await
        } else {
            self.client.open(peer, limit, http2).await
        };
        self.connecting.store(false, Relaxed);
        opened
    }

    /// Whether to use HTTP/2. Upgrades need HTTP/1.1 (RFC 9113 §8.6), and so do logins of a connection.
    fn speaks_http2(&self, request: &Outgoing) -> bool {
        let peer = self.peer;
        let is_allowed = match self.client.protocol.for_target(&peer.target) {
            Protocol::Http1 => false,
            Protocol::Auto => {
                peer.target.https() && !request.has_login && !request.headers.contains_key(UPGRADE)
            }
            Protocol::Http2 => peer.target.https(),
            Protocol::H2c => true,
        };
        if !is_allowed {
            return false;
        }
        let has_own_connection = || {
            self.transfer
                .client
                .is_some_and(|client| client.had_state() && peer.has_connection_of(client))
        };
        let needs_http1 = peer.pools.prefers_http1(self.begun) || has_own_connection();
        !needs_http1 || request.is_grpc()
    }
}

/// Whether a result on an idle connection may have been sent before the request: the 408 with which some servers close
/// the connection, or extra bytes after the previous response.
fn is_leftover(result: &Result<UpstreamReply, Failure>) -> bool {
    match result {
        Ok(UpstreamReply::Answer(response, _)) => response.status() == StatusCode::REQUEST_TIMEOUT,
        Err(Failure::Failed(error)) => error.kind() == ErrorKind::UpstreamProtocol,
        _ => false,
    }
}

fn asks_for_login(sent: &UpstreamReply) -> bool {
    match sent {
        UpstreamReply::Answer(answer, _) => {
            owned::asks_for_login(answer.status(), answer.headers())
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
