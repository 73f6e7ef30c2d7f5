//! `WebSocket` and `WebSocketPair`, as in Cloudflare Workers.
//!
//! - `link`: the in-process message channel. Each socket is one end of a link.
//! - `handle`: exposes an end to JavaScript.
//! - `connection`: attaches an end to a network connection.
//! - `serve` and `connect`: the handshakes for incoming and outgoing connections.
//! - `pipe`: replaces the network for sockets between modules.
//! - `takeover`: the socket of a service's response, which `inflate` can decompress.
//! - `outgoing`: runs the connections of `connect` and `takeover`.
//!
//! Events run in the invocation that accepted the socket. A client's socket keeps its invocation
//! alive; all other sockets close when their invocation ends.

mod connect;
mod connection;
mod handle;
pub(crate) mod handshake;
mod inflate;
mod limits;
mod link;
mod outgoing;
mod pipe;
mod serve;
mod takeover;
mod transport;

use super::builtin::Builtin;
pub(crate) use connect::Connecting;
pub(crate) use serve::serve;

pub(super) const MODULES: &[Builtin] = &[
    part!("socket/arguments"),
    part!("socket/events").globals(&["CloseEvent", "MessageEvent"]),
    part!("socket/socket")
        .natives(&[handle::install])
        .globals(&["WebSocket", "WebSocketPair"])
        .hints(&["webSocket"]),
];
