//! What the gateway knows about one request.

pub mod consumer;
pub mod content;
pub mod exchange;
pub mod key;
