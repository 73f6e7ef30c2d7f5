//! HTTP/3, gRPC, the PROXY protocol and the ways to find endpoints. `tests/python` tries them with real peers.

#![allow(clippy::unwrap_used, reason = "in a test the panic is the report")]

mod endpoints;
mod grpc;
mod http2;
mod http3;
mod proxy_protocol;
