//! Low-level code that the listeners and the upstream client share: sockets, buffers, framing and
//! certificates.

pub mod alive;
pub mod batch;
pub mod buffer;
pub mod frames;
pub mod headers;
#[cfg(feature = "tls")]
pub mod pem;
pub mod proxy_protocol;
pub mod trailers;
