//! TCP sockets for database drivers: `node:net`, `node:tls`, `node:dns`, and the base of
//! `cloudflare:sockets`.
//!
//! `connection` holds a socket's state, and `handle` exposes it to JavaScript. `destination`
//! applies the same network permissions as `fetch`. `link.ts` wraps a handle in callbacks, on which
//! `socket.ts` and `workers/sockets.ts` build their streams.
//!
//! The engine decides how long a socket lives, and whose limits apply to its callbacks.

mod certificate;
mod connection;
mod destination;
mod errors;
mod handle;
mod handshake;

use super::builtin::Builtin;

#[rustfmt::skip]
pub(super) const MODULES: &[Builtin] = &[
    part!("tcp/address"),
    part!("tcp/certificate"),
    part!("tcp/dns").node("dns"),
    part!("tcp/dns_promises").node("dns/promises"),
    part!("tcp/errors"),
    part!("tcp/link"),
    part!("tcp/native").natives(&[handle::install]),
    part!("tcp/net").node("net"),
    part!("tcp/socket"),
    part!("tcp/tls").node("tls"),
    part!("tcp/tls_options").hints(&["startTls"]),
];
