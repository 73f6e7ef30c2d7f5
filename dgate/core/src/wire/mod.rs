//! Low-level code that the listeners and the upstream client share: sockets, buffers, framing and
//! certificates.

pub mod buffer;
pub(crate) mod counted;
pub mod frames;
pub mod headers;
pub mod hop_by_hop;
pub mod peer_liveness;
#[cfg(feature = "tls")]
pub mod pem;
pub mod proxy_protocol;
pub mod trailers;
pub mod write_batching;
