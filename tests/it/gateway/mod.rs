//! Tests of `dgate-gateway`: requests on their whole way from a client to an upstream.

mod applications;
mod chaos;
mod cookies;
mod forwarding;
mod hidden_client;
mod pings;
mod service_settings;
mod streaming;
mod tunnels;
