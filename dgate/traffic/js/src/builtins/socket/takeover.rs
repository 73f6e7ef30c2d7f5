//! The `webSocket` of a 101 response that a service or a later module has sent to the client.
//!
//! Reading the property changes nothing yet, so a module that only tests it, or returns it, leaves
//! the tunnel a byte copy. `accept()` takes the socket over: the tunnel's client side becomes a pipe
//! to the module, and the tunnel still counts as load on its endpoint.

use super::inflate::Inflater;
use super::link::LinkEnd;
use super::outgoing::{attach, close_with_call, reserve_connection};
use super::transport::Transport;
use crate::engine::call::Call;
use dgate_core::internal::exchange::SocketClaim;
use rquickjs::{Ctx, Exception, Result};
use std::sync::Arc;
use tungstenite::protocol::Role;

/// Connects `end` to the owner of `claim`. Returns false if the owner is already connected to the
/// client, or to another socket object.
pub(super) fn take_over(
    ctx: &Ctx<'_>,
    call: &Arc<Call>,
    claim: &SocketClaim,
    end: &LinkEnd,
) -> Result<bool> {
    let max_message = call.module.limits.max_socket_message();
    let Ok(inflater) = Inflater::from_handshake(claim.negotiated(), max_message) else {
        let message = "WebSocket: the service has chosen an extension other than permessage-deflate: \
            delete `Sec-WebSocket-Extensions` from the request";
        return Err(Exception::throw_type(ctx, message));
    };
    let permit = reserve_connection(ctx, call)?;
    claim.divert(&call.exchange());
    let Some(pipe) = claim.take_pipe() else {
        return Ok(false);
    };
    let transport =
        Transport::new(Box::new(pipe), &[], Role::Client, &call.module).with_inflater(inflater);
    let idle_timeout = call.module.limits.socket_idle_timeout();
    let close_guard = attach(transport, end.peer(), call.clone(), permit, idle_timeout);
    close_with_call(ctx, close_guard)?;
    Ok(true)
}
