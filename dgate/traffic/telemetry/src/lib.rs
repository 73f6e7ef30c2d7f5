//! Logging, metrics and OTLP export for a DGate process.
//!
//! This is an inner crate of `dgate`, and no public API guarantees apply to it. It may depend on
//! `dgate-core`, `dgate-model` and `dgate-api`, and accesses the gateway only through a trait. It
//! is optimized for speed because it processes every access log record.
//!
//! - `logging` writes the log. Applications receive access records as `tracing` events, but the
//!   binary writes them directly, because a general-purpose subscriber takes almost as long per
//!   record as the gateway takes per request.
//! - `ring` keeps the newest lines for the Admin API.
//! - `metrics` is the recorder behind the `metrics` facade. All versions of a route, endpoint or
//!   module share their handles, and the recorder removes a series when its last handle has gone.
//! - `otlp` exports spans, metrics and log records from bounded queues, using the upstream client.
//!   The OpenTelemetry SDK would record everything twice, and tonic would add a second HTTP client.

#![allow(
    missing_docs,
    reason = "the API check requires them for what `dgate` exports"
)]

#[cfg(feature = "logging")]
pub mod logging;
pub mod metrics;
#[cfg(feature = "otlp")]
pub mod otlp;
#[cfg(feature = "logging")]
mod redaction;
pub mod ring;
