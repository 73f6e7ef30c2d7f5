//! The core of DGate: pipelines, layers, hooks and the upstream client.
//!
//! Native plugins depend only on this crate, and `dgate` re-exports all of it. Each module below
//! may depend only on modules in the same row or an earlier one:
//!
//! | Modules | Subject |
//! | --- | --- |
//! | `pem` [`base64`] | encodings |
//! | [`units`] [`networks`] `json_schema` `matcher` `origin_pattern` | configuration values |
//! | [`mod@body`] [`error`] [`target`] [`cookie`] [`query`] [`grpc`] | messages |
//! | [`clock`] [`concurrency_limiter`] [`expiring`] [`handover`] [`log_limit`] [`quota`] | state that requests share |
//! | [`metrics`] [`condition`] | request metrics; problems that `dgate status` reports |
//! | [`exchange`] [`consumer`] [`content`] [`key`] | request context |
//! | [`authenticate`] [`password`] [`pipeline`] [`placeholder`] [`reply`] | authentication, boxed stacks, templates, error responses |
//! | [`layer`] | traffic layers, one per file |
//! | [`hook`] [`mod@plugin`] [`registry`] `shadow` [`transform`] | hooks, native plugins, shadow requests |
//! | [`jwt`] [`upstream`] | tokens, endpoints, connections, forwarding |
//!
//! # Design
//!
//! - Each traffic policy is implemented once, as a step (`pipeline/step.rs`). A service's steps
//!   form one statically typed stack, which is boxed once and borrows the request. Boxing each
//!   layer would cost an allocation, and because a tower service owns its request, a retry would
//!   copy the head for each attempt. A layer's tower service runs the same step around its inner
//!   service.
//! - [`Pipeline`] replaces tower's `BoxCloneSyncService`, whose cost is quadratic in the stack
//!   depth because it clones every inner layer. A pipeline is always ready, so a limit and its load
//!   shedding form one layer, which admits or rejects requests in `call`.
//! - Services are cloned for each request, so shared state lives in an `Arc` that the *layer*
//!   creates.
//! - A `request_handler` is a layer too, and its [`Next`] is the inner service.
//! - Per-endpoint circuit breakers are part of the load balancer, so an open circuit selects
//!   another endpoint instead of failing the attempt.
//! - The request's task drives its HTTP/1.1 upstream connection, because a task per connection
//!   would add a wakeup to every response.
//! - The HTTP/1.1 client implements its own message framing on top of `httparse`. hyper's client
//!   retains 16 KiB per connection, yields each chunk separately, and loses a response that arrives
//!   while a write fails.
//! - HTTP/2 upstreams use `h2` directly. DGate needs the number of free streams and the requests
//!   that the upstream did not process. hyper does not expose them, and reports some incomplete
//!   responses as complete.

mod context;
#[doc(hidden)]
pub mod fuzz;
mod message;
mod recording;
mod sharing;
mod values;
mod wire;

pub mod authenticate;
#[cfg(feature = "password")]
pub mod password;
pub mod pipeline;
pub mod placeholder;
pub mod reply;

pub mod layer;

pub mod factory;
pub mod hook;
pub mod plugin;
#[doc(hidden)]
pub mod registry;
// Used by `dgate-snapshot`.
#[doc(hidden)]
pub mod shadow;
pub mod transform;

#[cfg(feature = "jwt")]
pub mod jwt;
pub mod upstream;

#[doc(hidden)]
pub mod internal;

// Re-exported at the crate root, so that the grouping directories do not appear in module paths.
pub use context::consumer;
pub use context::content;
pub use context::exchange;
pub use context::key;
pub use message::body;
use message::cache_overrides;
use message::cause;
pub use message::cookie;
pub use message::error;
pub use message::grpc;
use message::retry_after::retry_after;
pub use message::target;
pub use recording::condition;
pub use recording::metrics;
use recording::secrets;
use recording::timeline;
use sharing::buckets;
pub use sharing::clock;
pub use sharing::concurrency_limiter;
pub use sharing::expiring;
pub use sharing::handover;
pub use sharing::log_limit;
pub use sharing::quota;
pub use values::base64;
#[cfg(feature = "json-schema")]
pub use values::json_schema;
#[cfg(feature = "matcher")]
pub use values::matcher;
pub use values::networks;
#[cfg(feature = "origin-pattern")]
pub use values::origin_pattern;
pub use values::query;
pub use values::units;
pub use values::wildcard;
use wire::buffer;
use wire::frames;
use wire::headers;
use wire::hop_by_hop;
#[cfg(feature = "tls")]
#[doc(hidden)]
pub use wire::pem;
use wire::proxy_protocol;
use wire::trailers;

pub use body::{Body, BoxError, BoxFuture, Request, Response};
pub use dgate_macros::plugin;
pub use error::{Error, ErrorKind, Origin};
pub use exchange::Exchange;
pub use hook::{Flow, Guard, HookLayer, HookSet, Hooks, Interrupt};
pub use key::Key;
pub use pipeline::{CompatibleService, Next, Pipeline, PipelineBuilder, PipelineLayer};
pub use plugin::{FieldError, Plugin, Setup};
#[doc(hidden)]
pub use registry::Registry;
pub use shadow::RequestCopies;
pub use target::Target;
pub use upstream::Upstream;
