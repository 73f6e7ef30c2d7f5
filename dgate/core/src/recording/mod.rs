//! What the gateway records about requests.

pub mod metrics;
#[doc(hidden)]
pub mod timeline;
