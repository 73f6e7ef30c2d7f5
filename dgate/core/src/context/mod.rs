//! Per-request context: the exchange, its consumer, content headers and rate limit keys.

pub mod consumer;
pub mod content;
pub mod exchange;
pub mod key;
pub(crate) mod own_cookies;
