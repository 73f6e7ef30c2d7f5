//! End-to-end tests of `dgate-gateway`, from a client to an upstream.

mod applications;
mod chaos;
mod cookies;
mod forwarding;
mod hidden_client;
mod pings;
mod request_buffer;
mod service_settings;
mod streaming;
mod transparency;
mod tunnels;
