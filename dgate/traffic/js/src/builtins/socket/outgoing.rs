//! Runs a module's connection to a WebSocket server, which `connect.rs` has opened or `takeover.rs`
//! has taken over.

use super::connection::Connection;
use super::link::{CloseOnDrop, LinkEnd};
use super::transport::Transport;
use crate::engine::call::{Call, UnsharedOperation};
use crate::engine::operation::Outcome;
use crate::engine::vm::vm;
use crate::engine::websockets::SocketReservation;
use rquickjs::{Ctx, Exception, Result};
use std::future::{pending, poll_fn};
use std::sync::Arc;
use std::time::Duration;

/// Counts a connection to a server towards the module's limit.
pub(super) fn reserve_connection(ctx: &Ctx<'_>, call: &Call) -> Result<SocketReservation> {
    let module = &call.module;
    module.count_socket().ok_or_else(|| {
        let message = format!(
            "module `{}` has reached its limit of {} WebSockets: close some, or raise `limits.memory`",
            module.name,
            module.limits.max_sockets()
        );
        Exception::throw_type(ctx, &message)
    })
}

/// Relays messages between `end` and a server, in a task that ends when the returned guard is
/// dropped.
pub(super) fn attach(
    transport: Transport,
    end: LinkEnd,
    call: Arc<Call>,
    permit: SocketReservation,
    idle_timeout: Duration,
) -> CloseOnDrop {
    end.claim_for_network();
    let connection = Connection::new(transport, end.clone(), call.socket_pings());
    tokio::spawn(async move {
        connection.run(idle_timeout, || false, pending()).await;
        drop(permit);
    });
    CloseOnDrop { end, call }
}

/// Keeps a connection to a server open until it closes, or its invocation ends.
pub(super) fn close_with_call(ctx: &Ctx<'_>, close_guard: CloseOnDrop) -> Result<()> {
    let call = close_guard.call.clone();
    let idle_guard = UnsharedOperation::start(&call);
    vm(ctx)?.start_timer(ctx, &call, None, async move {
        let _idle_guard = idle_guard;
        poll_fn(|cx| close_guard.end.poll_finished(cx)).await;
        drop(close_guard);
        Outcome::Undefined
    })?;
    Ok(())
}
