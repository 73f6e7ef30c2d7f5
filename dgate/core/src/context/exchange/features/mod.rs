//! The per-request state of optional features, one file for each.
//!
//! A feature owns a type, keeps it in one of the exchange's [typed stores](super), and reaches it
//! through its own functions, as in `Shadow::mark(ctx, headers)`. The `Exchange` methods in these
//! files are the public API, and only delegate to that state.

pub(crate) mod cache_scope;
pub(crate) mod caching;
pub(crate) mod cancellation;
pub(crate) mod choice;
pub(crate) mod client_headers;
pub(crate) mod completion;
pub(crate) mod consumer_metrics;
pub(crate) mod deadline;
pub(crate) mod denial;
pub(crate) mod fallbacks;
pub mod live_trace;
pub(crate) mod log_fields;
pub(crate) mod observer;
pub(crate) mod queue_time;
pub(crate) mod redaction;
pub(crate) mod selection_inputs;
pub(crate) mod shadow;
pub(crate) mod side_call;
pub(crate) mod site_consumers;
pub(crate) mod socket_claim;
pub mod spans;
pub(crate) mod usage;
pub(crate) mod uses;
