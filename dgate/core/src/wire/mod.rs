//! The bytes of connections, on both sides of the gateway.

pub mod alive;
pub mod batch;
#[doc(hidden)]
pub mod buffer;
#[doc(hidden)]
pub mod frames;
#[doc(hidden)]
pub mod headers;
#[cfg(feature = "tls")]
pub mod pem;
#[doc(hidden)]
pub mod proxy_protocol;
#[doc(hidden)]
pub mod trailers;
