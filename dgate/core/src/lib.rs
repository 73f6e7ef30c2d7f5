//! The core of DGate: pipelines, layers, hooks and the upstream client.
//!
//! Native plugins depend on this crate only, and `dgate` re-exports all of it. Modules use only modules in their own row
//! or an earlier one:
//!
//! | Modules | Subject |
//! | --- | --- |
//! | [`alive`] [`batch`] [`mod@body`] `buffer` [`consumer`] [`content`] [`error`] [`exchange`] `grpc` `handover` `json_schema` [`key`] `matcher` [`metrics`] [`pem`] `places` `proxy_protocol` [`quota`] [`target`] `timeline` [`units`] | basic types |
//! | [`authenticate`] [`password`] [`pipeline`] [`placeholder`] [`reply`] | authentication, boxed stacks, values of requests in texts, error responses |
//! | [`layer`] | traffic layers, one per file |
//! | [`hook`] [`mod@plugin`] [`registry`] `shadow` [`transform`] | the five hooks, native plugins, copies of requests |
//! | [`jwt`] [`upstream`] | tokens, endpoints, connections, forwarding |

pub mod alive;
pub mod batch;
pub mod body;
#[doc(hidden)]
pub mod buckets;
#[doc(hidden)]
pub mod buffer;
mod cache_overrides;
pub mod consumer;
pub mod content;
pub mod error;
pub mod exchange;
#[doc(hidden)]
pub mod expiring;
#[doc(hidden)]
pub mod frames;
#[doc(hidden)]
pub mod fuzz;
#[doc(hidden)]
pub mod grpc;
#[doc(hidden)]
pub mod handover;
#[cfg(feature = "json-schema")]
pub mod json_schema;
pub mod key;
#[cfg(feature = "matcher")]
pub mod matcher;
pub mod metrics;
#[cfg(feature = "origin-pattern")]
pub mod origin_pattern;
#[cfg(feature = "tls")]
pub mod pem;
#[doc(hidden)]
pub mod places;
#[doc(hidden)]
pub mod proxy_protocol;
pub mod quota;
#[doc(hidden)]
pub mod rate;
pub mod target;
#[doc(hidden)]
pub mod timeline;
pub mod units;

pub mod authenticate;
#[cfg(feature = "password")]
pub mod password;
pub mod pipeline;
pub mod placeholder;
pub mod reply;

pub mod layer;

pub mod hook;
pub mod plugin;
pub mod registry;
#[doc(hidden)]
pub mod shadow;
pub mod transform;

#[cfg(feature = "jwt")]
pub mod jwt;
pub mod upstream;

pub use body::{Body, BoxError, BoxFuture, Request, Response};
pub use dgate_macros::plugin;
pub use error::{Error, ErrorKind, Origin};
pub use exchange::Exchange;
pub use hook::{Flow, Guard, HookSet, Hooks, Interrupt, ModuleLayer};
pub use key::Key;
pub use pipeline::{Next, Pipeline, PipelineBuilder, PipelineLayer};
pub use plugin::{FieldError, Plugin, Setup};
pub use registry::Registry;
pub use shadow::RequestCopies;
pub use target::Target;
pub use upstream::Upstream;
