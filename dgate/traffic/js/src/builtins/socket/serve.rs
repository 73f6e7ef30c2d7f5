//! Incoming WebSocket connections. When a module returns a response with a `webSocket`, this file
//! completes the client's handshake and attaches the connection to that socket.

use super::connection::Connection;
use super::handle::Handle;
use super::handshake;
use super::link::{CloseOnDrop, CloseStatus, LinkEnd, code};
use super::pipe;
use super::transport::{Io, Transport};
use crate::bridge::framing::{self, set_header};
use crate::bridge::response::socket_function;
use crate::engine::call::Call;
use crate::engine::channel::Channel;
use crate::engine::gateway_error::GatewayException;
use crate::engine::invoke::Invoke;
use crate::engine::module_info::ModuleInfo;
use crate::engine::operation::Outcome;
use crate::engine::vm::Vm;
use crate::engine::websockets::SocketReservation;
use dgate_core::internal::exchange::{ClaimedUpgrade, CompletionHooks, SocketClaim, TunnelToken};
use dgate_core::internal::upstream::WebSocketLog;
use dgate_core::upstream::TunnelGuard;
use dgate_core::{Error, ErrorKind};
use http::header::{
    HeaderMap, HeaderValue, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_EXTENSIONS, SEC_WEBSOCKET_KEY,
    SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION, UPGRADE,
};
use rquickjs::{Class, Ctx, Exception, Result, Value};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::io::DuplexStream;
use tokio::sync::watch;
use tokio::time::timeout;
use tungstenite::protocol::Role;

/// How long a shutdown waits for the `close` event.
const CLOSE_EVENT_TIMEOUT: Duration = Duration::from_secs(1);

/// Connects `socket` to the client. Validates the handshake headers in `request`, and adds the
/// reply headers to `response`.
pub(crate) fn serve<'js>(
    ctx: &Ctx<'js>,
    vm: &Vm<'js>,
    socket: Value<'js>,
    request: &HeaderMap,
    response: &mut HeaderMap,
) -> Result<()> {
    let call = vm.call(ctx, "a WebSocket")?;
    let exchange = call.exchange();
    let key = valid_key(request);
    let pipe = key.and_then(|key| pipe::take(&exchange, key));
    let inner_claim = SocketClaim::current(&exchange).filter(|_| pipe.is_none());
    let has_receiver = pipe.is_some() || inner_claim.is_some() || exchange.wants_upgrade();
    if !has_receiver || !request.get(UPGRADE).is_some_and(handshake::is_websocket) {
        return Err(Exception::throw_type(
            ctx,
            "a response with a `webSocket` needs a request with `Upgrade: websocket` that no other socket has accepted",
        ));
    }
    let Some(key) = key else {
        let detail = "A WebSocket handshake needs Sec-WebSocket-Key and Sec-WebSocket-Version: 13";
        return Err(reject(ctx, ErrorKind::BadRequest, detail));
    };
    framing::upgrade(response, handshake::PROTOCOL);
    set_header(response, SEC_WEBSOCKET_ACCEPT, handshake::accept(key));
    response.remove(SEC_WEBSOCKET_EXTENSIONS);
    let handle: Option<Class<Handle>> = socket_function(ctx, "handleOf")?.invoke((socket,))?;
    let Some(handle) = handle else {
        return Err(unusable_socket(ctx));
    };
    let end = handle.borrow().end.clone();
    if let Some(claim) = &handle.borrow().claim {
        if !claim.is_waiting() || !end.claim_for_network() {
            return Err(unusable_socket(ctx));
        }
        restore_negotiated(claim, response);
        return Ok(());
    }
    let module = &call.module;
    let Some(permit) = module.count_socket() else {
        let detail = "The module has reached its limit of WebSockets";
        return Err(reject(ctx, ErrorKind::Overloaded, detail));
    };
    if !end.claim_for_network() {
        return Err(unusable_socket(ctx));
    }
    // The module may still accept the service's socket, for example after the client's first message.
    if let Some(claim) = inner_claim {
        claim.divert(&exchange);
    }
    keep_running(ctx, vm, &call, end.clone())?;
    let receiver = match pipe {
        Some(stream) => HandshakeSource::Module(stream),
        None => {
            let upgrade = ClaimedUpgrade::take(&exchange, Some(response));
            HandshakeSource::Network(upgrade.ok_or(rquickjs::Error::Unknown)?)
        }
    };
    let is_from_network = matches!(receiver, HandshakeSource::Network(_));
    let client = Client {
        receiver,
        log: is_from_network.then(|| WebSocketLog::new(&exchange, None, None)),
        completion: CompletionHooks::tunnel_token(&exchange),
        module: module.clone(),
        end,
        pings: call.socket_pings(),
        permit,
    };
    let guard = exchange.vars().get::<TunnelGuard>().cloned();
    let registration = TunnelGuard::register(guard);
    tokio::spawn(async move {
        let _token = registration.token;
        client.run(registration.shutdown).await;
    });
    Ok(())
}

fn unusable_socket(ctx: &Ctx<'_>) -> rquickjs::Error {
    Exception::throw_type(
        ctx,
        "the `webSocket` of the response was already accepted or returned: return the other socket of the pair",
    )
}

/// Completes the handshake for a service's socket that the module returns untouched. The client
/// then talks to the service directly, so it must learn what the service has chosen.
fn restore_negotiated(claim: &SocketClaim, response: &mut HeaderMap) {
    let has_protocol = response.contains_key(SEC_WEBSOCKET_PROTOCOL);
    for (name, value) in claim.negotiated() {
        if name != SEC_WEBSOCKET_PROTOCOL || !has_protocol {
            drop(response.try_append(name, value.clone()));
        }
    }
}

fn valid_key(request: &HeaderMap) -> Option<&HeaderValue> {
    if request.get(SEC_WEBSOCKET_VERSION)? != handshake::VERSION {
        return None;
    }
    request.get(SEC_WEBSOCKET_KEY)
}

/// Fails the hook with an error that produces the HTTP status for `kind`.
fn reject(ctx: &Ctx<'_>, kind: ErrorKind, detail: &'static str) -> rquickjs::Error {
    GatewayException::new(detail.to_owned(), Error::new(kind).with_detail(detail)).throw(ctx)
}

/// Keeps the invocation alive until the socket closes, in the same way as a streaming response.
fn keep_running<'js>(ctx: &Ctx<'js>, vm: &Vm<'js>, call: &Arc<Call>, end: LinkEnd) -> Result<()> {
    let (stream, receiver) = Channel::for_socket();
    let close_guard = CloseOnDrop {
        end,
        call: call.clone(),
    };
    let channel = stream.clone();
    let (_, finished) = vm.start_timer(ctx, call, None, async move {
        let end = &close_guard.end;
        let was_cut = poll_fn(|cx| match end.poll_finished(cx) {
            Poll::Ready(()) => Poll::Ready(false),
            Poll::Pending => channel.poll_closed(cx),
        });
        if was_cut.await {
            end.disconnect(CloseStatus::overflow());
        }
        poll_fn(|cx| end.poll_finished(cx)).await;
        drop(close_guard);
        drop(receiver);
        Outcome::Undefined
    })?;
    call.add_stream(stream);
    vm.begin_background_work(call);
    vm.glue()?.until.invoke((finished, call.id as f64))
}

/// Where the handshake came from: a network client, or another module through a service binding.
enum HandshakeSource {
    Network(ClaimedUpgrade),
    Module(DuplexStream),
}

impl HandshakeSource {
    /// Returns the upgraded stream. For a network client, this waits until the response has been
    /// sent.
    async fn open(self, completion: &TunnelToken) -> Option<Box<dyn Io>> {
        match self {
            Self::Network(upgrade) => Some(Box::new(upgrade.open(completion).await?)),
            Self::Module(stream) => Some(Box::new(stream)),
        }
    }
}

/// A client whose handshake was accepted.
struct Client {
    receiver: HandshakeSource,
    /// `None` if the client is another module.
    log: Option<WebSocketLog>,
    completion: TunnelToken,
    module: Arc<ModuleInfo>,
    end: LinkEnd,
    pings: watch::Sender<()>,
    permit: SocketReservation,
}

impl Client {
    async fn run(self, shutdown: impl Future<Output = ()>) {
        let module = &self.module;
        // A later hook can replace the response, and the upgrade then never happens.
        let opened = self.receiver.open(&self.completion);
        let Ok(Some(io)) = timeout(module.limits.wall, opened).await else {
            return self.end.disconnect(CloseStatus::lost());
        };
        let transport = Transport::new(io, &[], Role::Server, module);
        let stop = async {
            tokio::select! {
                biased;
                () = shutdown => CloseStatus::new(code::GOING_AWAY, "the gateway is stopping"),
                () = module.sockets.retired() => CloseStatus::new(code::RESTART, "the module has changed"),
            }
        };
        let connection = Connection::new(transport, self.end.clone(), self.pings);
        let has_listeners = || module.sockets.listeners.any();
        let closure = connection
            .run(module.limits.socket_idle_timeout(), has_listeners, stop)
            .await;
        if let Some(log) = &self.log {
            log.closed(closure.by, closure.code, &closure.reason, &self.completion);
        }
        drop(self.permit);
        let _ = timeout(
            CLOSE_EVENT_TIMEOUT,
            poll_fn(|cx| self.end.poll_finished(cx)),
        )
        .await;
    }
}
