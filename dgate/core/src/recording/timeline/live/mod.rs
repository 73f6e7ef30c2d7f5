//! Live traces for `dgate trace`, which show each step of a request and the changes that it made.
//!
//! 1. A reader subscribes to [`Traces`] with a [`Filter`].
//! 2. Each arriving request that may match gets a `Capture`, and each of its spans gets a `Step`
//!    with copies of the message heads.
//! 3. When the request ends and matches, the heads are compared and redacted. Only the resulting
//!    [`TraceRecord`] outlives the request.

mod capture;
mod filter;
mod record;
mod redact;
mod render;
mod traces;

pub(crate) use capture::{Capture, Phase, Reply, RequestHead, Step};
pub use filter::{ClientNetwork, Filter};
pub use record::{HeaderChanges, TraceRecord, TraceStep, UnreachableNode};
pub(crate) use redact::RequestPrivacy;
pub(crate) use render::millis;
pub(crate) use traces::Subscribers;
pub use traces::{Batch, Subscription, TooManyTraces, Traces};
