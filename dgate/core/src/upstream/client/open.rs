//! Opens a connection to an endpoint when no pooled one is available: HTTP/1.1, HTTP/2 or raw TCP,
//! either directly or through an outbound proxy.

use super::absolute_form::ForwardProxy;
use super::connect::{self, Stream, connect_error, with_connect_timeout};
use super::happy_eyeballs::race;
use super::http1::Http1Connection;
use super::http2::{self, ConnectionRequirements};
use super::https_proxy::{HttpsProxy, ProxyRoute};
use super::pool::PoolableConnection;
use super::stage::{OpeningStage, Stage, StageCell};
use super::tls::Tls;
use super::tunnel::KEEP_ALIVE;
use super::{Client, Peer, proxy_header};
use crate::body::BoxError;
use crate::error::Error;
use crate::exchange;
use crate::target::Target;
use crate::upstream::config::Protocol;
use smallvec::SmallVec;
use socket2::SockRef;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};

/// How long a request waits for a connection that is already being opened, before it opens its own.
const SPARE_WAIT: Duration = Duration::from_millis(100);

/// A connection for one request.
pub(super) enum Opened {
    H1(Box<Http1Connection>),
    H2(http2::Slot),
}

/// How a new connection reaches its target.
#[derive(Clone)]
enum Route {
    /// The target's IP addresses.
    Direct(SmallVec<IpAddr, 2>),
    Proxied(Arc<ProxyRoute>),
}

impl Route {
    /// Opens a connection and sends the PROXY protocol `header`. Returns whether it uses HTTP/2.
    async fn connect(
        self,
        target: &Target,
        protocol: Protocol,
        tls: &Tls,
        header: &[u8],
        stage: &StageCell,
    ) -> Result<(Stream, bool), BoxError> {
        match self {
            Self::Direct(addresses) => {
                connect::connect(target, addresses, protocol, tls, header, stage).await
            }
            Self::Proxied(route) => {
                // Boxed so that this rare path does not enlarge the future for all requests.
                let tunnel = Box::pin(route.open(stage)).await?;
                connect::establish(tunnel, target, protocol, tls, header, stage).await
            }
        }
    }
}

impl Client {
    fn check_filter(&self, target: &Target) -> Result<(), Error> {
        match &self.filter {
            Some(allows) if !allows(target.host(), target.port()) => {
                let detail = format!("connections to {} are blocked", target.origin());
                Err(connect_error(detail.into()))
            }
            _ => Ok(()),
        }
    }

    /// Resolves the names that a connection to `target` needs.
    async fn route_to(&self, target: &Target) -> Result<Route, Error> {
        self.check_filter(target)?;
        let resolver = &*self.resolver;
        let Some(proxy) = self.proxy_for(target) else {
            return Ok(Route::Direct(connect::addresses(target, resolver).await?));
        };
        let route = Box::pin(proxy.route_to(target, resolver)).await?;
        Ok(Route::Proxied(Arc::new(route)))
    }

    /// Like [`Self::open`], but uses a pooled HTTP/1.1 connection if one becomes idle first. The
    /// unfinished connection attempt then continues in the background as a *spare*, which joins the
    /// pool if it completes within `timeouts.connect`.
    pub(super) async fn open_or_wait(
        self: &Arc<Self>,
        peer: &Peer,
        limit: Option<Duration>,
        http2: Option<ConnectionRequirements>,
        stage: Arc<OpeningStage>,
    ) -> Result<(Opened, bool), Error> {
        let this = self.clone();
        let owned_peer = peer.clone();
        let pools = peer.pools.clone();
        let mut opening =
            Box::pin(async move { this.open(&owned_peer, limit, http2, &stage).await });
        let (mut next, has_spare) = pools.wait_for_released();
        let idle_connection = if has_spare {
            timeout(SPARE_WAIT, &mut next).await.ok()
        } else {
            None
        };
        let has_begun_opening = idle_connection.is_none();
        let idle_connection = match idle_connection {
            Some(idle_connection) => idle_connection,
            None => tokio::select! {
                biased;
                idle_connection = &mut next => idle_connection,
                opened = &mut opening => return opened,
            },
        };
        let Some(idle_connection) = idle_connection
            .ok()
            .and_then(|mut h1| h1.is_usable(true).then_some(h1))
        else {
            return opening.await;
        };
        if has_begun_opening && let Some(spare_guard) = pools.track_spare_attempt() {
            tokio::spawn(async move {
                if let Ok((Opened::H1(h1), _)) = opening.await {
                    pools.put(h1, Instant::now());
                }
                drop(spare_guard);
            });
        }
        Ok((Opened::H1(idle_connection), false))
    }

    /// Opens a connection, or takes a stream of a shared HTTP/2 connection. Returns whether the
    /// connection is new.
    pub(super) async fn open(
        &self,
        peer: &Peer,
        limit: Option<Duration>,
        http2: Option<ConnectionRequirements>,
        stage: &OpeningStage,
    ) -> Result<(Opened, bool), Error> {
        stage.this_request.set(Stage::Dns);
        // `timeouts.connect` does not include name resolution, because slow DNS is not the
        // endpoint's fault.
        let route = self.route_to(&peer.target).await?;
        stage.this_request.set(Stage::Connect);
        let connect = |protocol: Protocol| {
            let target = peer.target.clone();
            let tls = self.tls.clone();
            let route = route.clone();
            let header = proxy_header::header(self.proxy_protocol, peer.addresses);
            *stage.joined.lock() = None;
            let stage = stage.this_request.clone();
            async move {
                route
                    .connect(&target, protocol, &tls, &header, &stage)
                    .await
            }
        };
        let opening = async {
            let pools = &peer.pools;
            let negotiated = match http2 {
                Some(requirements) => Some(
                    pools
                        .http2()
                        .open(limit, requirements, stage, || {
                            connect(self.protocol.for_target(&peer.target))
                        })
                        .await?,
                ),
                None => None,
            };
            let stream = match negotiated {
                Some(http2::Negotiated::Http1(stream)) => stream,
                Some(http2::Negotiated::Http2(slot)) => {
                    pools.ensure_sweeping();
                    return Ok(Opened::H2(slot));
                }
                negotiated => {
                    if negotiated.is_some() {
                        pools.prefer_http1();
                    }
                    connect(Protocol::Http1).await.map_err(connect_error)?.0
                }
            };
            Ok(Opened::H1(Http1Connection::new(stream)))
        };
        let opened = with_connect_timeout(limit, opening).await?;
        (peer.on_connect)();
        Ok((opened, true))
    }

    /// Opens a connection on which `proxy` accepts requests for `target` in absolute form.
    pub(super) async fn open_to_proxy(
        &self,
        proxy: &HttpsProxy,
        target: &Target,
        limit: Option<Duration>,
        stage: &StageCell,
    ) -> Result<Opened, Error> {
        stage.set(Stage::Dns);
        self.check_filter(target)?;
        let route = proxy.route_to(target, &*self.resolver).await?;
        let tcp = with_connect_timeout(limit, route.connect(stage)).await?;
        let established = connect::establish(tcp, target, Protocol::Http1, &self.tls, &[], stage);
        let (stream, _) = established.await.map_err(connect_error)?;
        let mut h1 = Http1Connection::new(stream);
        h1.forward_proxy = Some(ForwardProxy::new(route.server, target));
        Ok(Opened::H1(h1))
    }

    /// Opens a connection to a `tcp://` endpoint. Without a client, its PROXY header has no
    /// addresses.
    pub(crate) async fn open_tcp(
        &self,
        target: &Target,
        client: Option<&exchange::Client>,
        limit: Option<Duration>,
        stage: &StageCell,
    ) -> Result<TcpStream, Error> {
        let route = self.route_to(target).await?;
        let header = proxy_header::header(
            self.proxy_protocol,
            client.and_then(proxy_header::client_addresses),
        );
        let opening = async {
            let mut tcp = match route {
                Route::Direct(addresses) => race(addresses, target.port()).await?,
                Route::Proxied(route) => Box::pin(route.open(stage)).await?,
            };
            tcp.set_nodelay(true)?;
            SockRef::from(&tcp).set_tcp_keepalive(&KEEP_ALIVE)?;
            tcp.write_all(&header).await?;
            Ok(tcp)
        };
        with_connect_timeout(limit, async { opening.await.map_err(connect_error) }).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn future_size<A, B, C, D, E, F>(_: impl FnOnce(A, B, C, D, E) -> F) -> usize {
        size_of::<F>()
    }

    /// In a burst, thousands of requests hold this future at the same time.
    #[test]
    fn waiting_for_a_connection_needs_little_memory() {
        let size = future_size(Client::open);
        assert!(size <= 8 * 1024, "{size} bytes");
    }
}
