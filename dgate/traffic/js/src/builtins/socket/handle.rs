//! The native object behind a JavaScript `WebSocket`. It wraps one end of a link, the bidirectional
//! message channel defined in `link.rs`.

use super::link::{CloseStatus, LinkEnd, Received, code};
use super::takeover::take_over;
use crate::engine::call::{Call, UnsharedOperation};
use crate::engine::operation::{IntoObject, Outcome};
use crate::engine::raw;
use crate::engine::text::{Text, text};
use crate::engine::vm::vm;
use dgate_core::internal::exchange::SocketClaim;
use rquickjs::class::Trace;
use rquickjs::function::Func;
use rquickjs::{Class, Ctx, Exception, JsLifetime, Object, Promise, Result, Value};
use std::future::poll_fn;
use std::sync::Arc;
use tungstenite::Message;

pub(super) fn install<'js>(ctx: &Ctx<'js>, native: &Object<'js>) -> Result<()> {
    // The prototype must exist before the first instance.
    Class::<Handle>::define(&Object::new(ctx.clone())?)?;
    native.set("claimed", Func::from(claimed_socket))?;
    native.set("link", Func::from(link))
}

/// Creates a link and returns one of its ends.
fn link(ctx: Ctx<'_>) -> Result<Handle> {
    let call = vm(&ctx)?.call(&ctx, "a WebSocket")?;
    let end = LinkEnd::new(&call.module);
    Ok(Handle::from(end))
}

/// Returns a handle for the socket that is waiting for the client, if any.
fn claimed_socket(ctx: Ctx<'_>) -> Result<Option<Handle>> {
    let call = vm(&ctx)?.call(&ctx, "a WebSocket")?;
    let claim = SocketClaim::current(&call.exchange());
    Ok(claim.map(|claim| Handle {
        end: LinkEnd::new(&call.module),
        claim: Some(claim),
    }))
}

/// The native part of a `WebSocket`.
#[derive(Trace, JsLifetime)]
#[rquickjs::class]
pub struct Handle {
    #[qjs(skip_trace)]
    pub(super) end: LinkEnd,
    /// Set for the socket of a service's response. See `takeover.rs`.
    #[qjs(skip_trace)]
    pub(super) claim: Option<SocketClaim>,
}

impl From<LinkEnd> for Handle {
    fn from(end: LinkEnd) -> Self {
        Self { end, claim: None }
    }
}

#[rquickjs::methods]
impl Handle {
    /// Returns a handle for the other end of the link.
    pub fn peer(&self) -> Self {
        Self::from(self.end.peer())
    }

    /// Limits the size of the messages that this end receives.
    pub fn limit(&self, bytes: f64) {
        self.end.set_max_message(bytes as usize);
    }

    /// Makes the current invocation the owner. Returns false if this end was already returned in a
    /// response.
    pub fn accept(&self, ctx: Ctx<'_>) -> Result<bool> {
        let call = vm(&ctx)?.call(&ctx, "accepting a WebSocket")?;
        if let Some(claim) = &self.claim
            && !self.end.is_claimed()
            && !take_over(&ctx, &call, claim, &self.end)?
        {
            return Ok(false);
        }
        Ok(self.end.claim_for_script(&call))
    }

    /// Sends a string or bytes. Returns whether the current invocation should delay further events
    /// because of backpressure.
    pub fn send<'js>(&self, ctx: Ctx<'js>, data: Value<'js>) -> Result<bool> {
        let message = match data.as_string() {
            Some(string) => Message::text(text(string)?),
            None => Message::binary(raw::copy_bytes(&data).ok_or_else(|| {
                Exception::throw_type(&ctx, "WebSocket: the buffer of the message is detached")
            })?),
        };
        self.end.send(message);
        // Messages within one engine do not reset the invocation's limits, or a local loop could
        // run forever.
        if !self.end.has_remote_peer() {
            return Ok(false);
        }
        let Some(owner) = self.end.owner() else {
            return Ok(false);
        };
        owner.record_chunk();
        let vm = vm(&ctx)?;
        let is_current = vm
            .current
            .borrow()
            .as_ref()
            .is_some_and(|call| call.id == owner.id);
        // Only the owner gets backpressure, so that one slow receiver of a broadcast does not block
        // other senders.
        Ok(is_current && self.end.is_congested())
    }

    /// Starts the closing handshake.
    pub(crate) fn close(&self, code: u16, reason: Text) {
        self.end.close(CloseStatus::new(code, &reason.0));
    }

    /// Records that `close` was dispatched.
    pub fn finish(&self) {
        self.end
            .disconnect(CloseStatus::new(code::GOING_AWAY, "the request has ended"));
    }

    /// Returns the number of bytes queued for the receiver.
    pub fn buffered(&self) -> usize {
        self.end.buffered_amount()
    }

    /// Returns a promise for the next message or the close status.
    pub fn receive<'js>(&self, ctx: Ctx<'js>) -> Result<Promise<'js>> {
        let end = self.end.clone();
        start(&ctx, |call| async move {
            let received = poll_fn(|cx| end.poll_receive(cx)).await;
            if end.has_remote_peer() {
                call.record_socket_event();
            }
            match received {
                Received::Message(Message::Text(text)) => Outcome::Text(text.as_str().to_owned()),
                Received::Message(message) => Outcome::Buffer(message.into_data()),
                Received::Closed(close_status) => Outcome::Object(Box::new(close_status)),
            }
        })
    }

    /// Returns a promise that is fulfilled when the receiver has caught up or disconnected.
    pub fn drained<'js>(&self, ctx: Ctx<'js>) -> Result<Promise<'js>> {
        let end = self.end.clone();
        start(&ctx, |_| async move {
            poll_fn(|cx| end.poll_capacity(cx)).await;
            Outcome::Undefined
        })
    }
}

/// Starts an operation that does not keep its invocation running.
fn start<'js, F>(ctx: &Ctx<'js>, work: impl FnOnce(Arc<Call>) -> F) -> Result<Promise<'js>>
where
    F: Future<Output = Outcome> + Send + 'static,
{
    let vm = vm(ctx)?;
    let call = vm.call(ctx, "a WebSocket")?;
    let idle_guard = UnsharedOperation::start(&call);
    let work = work(call.clone());
    let work = async move {
        let _idle_guard = idle_guard;
        work.await
    };
    Ok(vm.start(ctx, &call, work)?.1)
}

impl IntoObject for CloseStatus {
    fn into_object<'js>(self: Box<Self>, ctx: &Ctx<'js>) -> Result<Value<'js>> {
        let object = Object::new(ctx.clone())?;
        object.set("code", self.code)?;
        object.set("reason", self.reason)?;
        object.set("isFailure", self.is_failure)?;
        Ok(object.into_value())
    }
}
