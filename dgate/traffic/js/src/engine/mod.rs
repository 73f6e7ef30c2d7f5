//! The core of the JavaScript engine, built on QuickJS. It does not depend on the web API classes
//! or the built-in modules.
//!
//! An *engine* is one QuickJS runtime, and an *entry* is one synchronous run of JavaScript in it.
//! The main submodules are:
//!
//! - Per gateway: `services`, `cache`, `store`, `threads` and `host_environment`.
//! - Per module: `code`, `wasm_code`, `module_info`, `env`, `links`, `metrics`, `exception_log`, `websockets` and
//!   `source_maps`.
//! - Per engine: `vm`, `glue`, `resources` and `collection`.
//! - Per hook invocation: `call`, `forwarding`, `operation`, `waits`, `channel`, `failure` and
//!   `exception`.
//! - Received bodies: `body_owners`, `gateway_error` and `grpc_trailers`.
//! - CPU limits and scheduling: `clock`, `watchdog`, `queue`, `pausable`, `offload` and `long_calls`.
//! - Value conversion: `text`, `header_strings`, `json`, `json_reader`, `json_writer`,
//!   `keys` and `shapes`.
//! - `code_cache` keeps compiled code.
//! - `invoke` calls JavaScript functions.
//! - `regexp` speeds up frequently used regular expressions.
//! - `profiler` records CPU profiles.
//! - `inspector` is the debugger.
//! - `raw` contains all `unsafe` code.

pub(super) mod body_owners;
pub(super) mod cache;
pub(super) mod call;
pub(super) mod call_site;
mod causes;
pub(super) mod channel;
pub(super) mod clock;
pub(super) mod code;
pub(super) mod code_cache;
pub(super) mod collection;
pub(super) mod config_schema;
pub(super) mod credentials;
pub(super) mod custom_conditions;
pub(super) mod custom_metrics;
pub(super) mod database;
pub(super) mod env;
pub(super) mod exception;
pub(super) mod exception_log;
pub(super) mod failure;
pub(super) mod forwarding;
pub(super) mod gateway_error;
pub(super) mod gateway_link;
pub(super) mod glue;
pub(super) mod grpc_trailers;
pub(super) mod header_strings;
pub(super) mod hook;
pub(super) mod host_environment;
pub(super) mod identity_headers;
pub(super) mod imports;
#[cfg_attr(
    not(feature = "testing"),
    allow(dead_code, reason = "only the command line starts the debugger")
)]
pub(super) mod inspector;
pub(super) mod invoke;
pub(super) mod json;
pub(super) mod json_reader;
pub(super) mod json_writer;
pub(super) mod keys;
pub(super) mod links;
pub(super) mod long_calls;
pub(super) mod memory_state;
pub(super) mod memory_usage;
pub(super) mod message_memory;
pub(super) mod metrics;
mod missing_members;
pub(super) mod module_info;
pub(super) mod offload;
pub(super) mod operation;
mod outages;
pub(super) mod pausable;
pub(super) mod plugin_entry;
pub(super) mod position;
pub(super) mod profiler;
pub(super) mod queue;
pub(super) mod raw;
pub(super) mod read_secrets;
mod regexp;
pub(super) mod rejection;
pub(super) mod repeated_failures;
pub(super) mod resources;
pub(super) mod revertible;
pub(super) mod services;
pub(super) mod shapes;
pub(super) mod source_maps;
pub(super) mod states;
pub(super) mod store;
pub(super) mod text;
pub(super) mod threads;
pub(super) mod vm;
pub(super) mod waits;
pub(super) mod warnings;
#[cfg(feature = "wasm")]
pub(super) mod wasm_code;
pub(super) mod watchdog;
pub(super) mod websockets;
