//! Outgoing WebSocket connections, opened by a `fetch` with `Upgrade: websocket`.
//! `new WebSocket(url)` also uses `fetch`, so the same permissions apply.

use super::handle::Handle;
use super::handshake;
use super::link::{CloseOnDrop, LinkEnd};
use super::outgoing::{attach, close_with_call, reserve_connection};
use super::pipe::Pipe;
use super::transport::{Io, Transport};
use crate::bridge::framing::{self, set_header};
use crate::bridge::operation::FetchResponse;
use crate::bridge::response::{as_response, socket_function};
use crate::engine::call::Call;
use crate::engine::invoke::Invoke;
use crate::engine::operation::{IntoObject, OperationError, Outcome};
use crate::engine::websockets::SocketReservation;
use dgate_core::Exchange;
use dgate_core::internal::upstream::SwitchedConnection;
use http::header::{
    HeaderMap, HeaderValue, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_EXTENSIONS, SEC_WEBSOCKET_KEY,
    SEC_WEBSOCKET_VERSION, UPGRADE,
};
use rquickjs::{Ctx, Exception, Result, Value};
use std::sync::Arc;
use std::time::Duration;
use tungstenite::protocol::Role;

/// An outgoing WebSocket handshake in progress.
pub(crate) struct Connecting {
    key: HeaderValue,
    switched: SwitchedConnection,
    /// Used instead of `switched` for a service binding.
    pipe: Option<Pipe>,
    permit: SocketReservation,
}

impl Connecting {
    /// Returns whether a `fetch` with `Upgrade` should give the module a `WebSocket` object.
    /// `has_client` is set if the `fetch` forwards the client's own upgrade request.
    pub(crate) fn should_expose_socket(
        call: &Call,
        protocol: &HeaderValue,
        headers: &HeaderMap,
        has_client: bool,
    ) -> bool {
        if !handshake::is_websocket(protocol) {
            return false;
        }
        if call.module.sockets.is_used_in_source {
            return true;
        }
        // Prefer a tunnel, which is cheaper, preserves WebSocket extensions and outlives a change
        // of the module. A service binding's in-memory pipe cannot be tunnelled.
        let is_callee = call.module.links.caller.is_some();
        if has_client {
            return is_callee && Pipe::is_offered(&call.exchange());
        }
        if is_callee {
            return true;
        }
        // A modifier hook that merely copies the handshake headers, for example to an
        // authentication service, sends a plain request.
        let is_handler = call.forwarding.lock().is_some();
        is_handler || !headers.contains_key(SEC_WEBSOCKET_KEY)
    }

    pub(crate) fn new(ctx: &Ctx<'_>, call: &Call) -> Result<Box<Self>> {
        let allowed = call.check_side_effect("a WebSocket");
        allowed.map_err(|message| Exception::throw_type(ctx, &message))?;
        let permit = reserve_connection(ctx, call)?;
        Ok(Box::new(Self {
            key: handshake::new_key(),
            switched: SwitchedConnection::default(),
            pipe: None,
            permit,
        }))
    }

    /// Turns a request to a server into the handshake.
    pub(crate) fn prepare(&self, subrequest: &Exchange, headers: &mut HeaderMap) {
        self.set_headers(headers);
        subrequest.vars().insert(self.switched.clone());
    }

    /// Turns a request to another module into the handshake.
    pub(crate) fn prepare_for_module(&mut self, exchange: &Exchange, headers: &mut HeaderMap) {
        self.set_headers(headers);
        self.pipe = Some(Pipe::offer(exchange, self.key.clone()));
    }

    /// Returns the upgraded connection, and any bytes that were read along with the response.
    fn take_stream(&mut self) -> Option<(Box<dyn Io>, Vec<u8>)> {
        if let Some(pipe) = self.pipe.take() {
            return Some((Box::new(pipe.into_stream()?), Vec::new()));
        }
        let (stream, prefetched) = self.switched.take()?;
        Some((Box::new(stream), prefetched.into()))
    }

    pub(crate) fn set_headers(&self, headers: &mut HeaderMap) {
        framing::upgrade(headers, handshake::PROTOCOL);
        set_header(headers, SEC_WEBSOCKET_KEY, self.key.clone());
        set_header(headers, SEC_WEBSOCKET_VERSION, handshake::VERSION);
        headers.remove(SEC_WEBSOCKET_EXTENSIONS);
    }

    /// Validates a 101 response and spawns the connection task.
    pub(crate) fn finish(mut self, call: Arc<Call>, fetch_response: FetchResponse) -> Outcome {
        let stream = self.take_stream();
        let idle_timeout = call.module.limits.socket_idle_timeout();
        self.finish_on(stream, idle_timeout, call, fetch_response)
    }

    /// Like [`Self::finish`], for a test's connection to its gateway. It has no idle timeout, because
    /// the test can advance the clock by any amount.
    #[cfg(feature = "testing")]
    pub(crate) fn finish_for_test(
        self,
        stream: tokio::io::DuplexStream,
        call: Arc<Call>,
        fetch_response: FetchResponse,
    ) -> Outcome {
        let stream: Box<dyn Io> = Box::new(stream);
        self.finish_on(
            Some((stream, Vec::new())),
            Duration::MAX,
            call,
            fetch_response,
        )
    }

    fn finish_on(
        self,
        stream: Option<(Box<dyn Io>, Vec<u8>)>,
        idle_timeout: Duration,
        call: Arc<Call>,
        fetch_response: FetchResponse,
    ) -> Outcome {
        let headers = fetch_response.response.headers();
        let is_valid = headers.get(UPGRADE).is_some_and(handshake::is_websocket)
            && headers.get(SEC_WEBSOCKET_ACCEPT) == Some(&handshake::accept(&self.key))
            && !headers.contains_key(SEC_WEBSOCKET_EXTENSIONS);
        let Some((io, prefetched)) = stream.filter(|_| is_valid) else {
            return Outcome::Fail(OperationError::type_error(
                "fetch: the response to the WebSocket handshake has a wrong `Upgrade`, `Sec-WebSocket-Accept` or \
                 `Sec-WebSocket-Extensions` header",
            ));
        };
        let end = LinkEnd::new(&call.module);
        let transport = Transport::new(io, &prefetched, Role::Client, &call.module);
        let close_guard = attach(transport, end, call, self.permit, idle_timeout);
        Outcome::Object(Box::new(Connected {
            fetch_response,
            close_guard,
        }))
    }
}

/// A successful handshake, which becomes a `Response` with a `webSocket` property.
struct Connected {
    fetch_response: FetchResponse,
    close_guard: CloseOnDrop,
}

impl IntoObject for Connected {
    fn into_object<'js>(self: Box<Self>, ctx: &Ctx<'js>) -> Result<Value<'js>> {
        let Self {
            fetch_response,
            close_guard,
        } = *self;
        let handle = Handle::from(close_guard.end.peer());
        close_with_call(ctx, close_guard)?;
        let value = Box::new(fetch_response).into_object(ctx)?;
        let socket = socket_function(ctx, "connected")?.invoke((handle, value.clone()))?;
        if let Some(response) = as_response(&value) {
            response.try_borrow_mut()?.socket = Some(Box::new(socket));
        }
        Ok(value)
    }
}
