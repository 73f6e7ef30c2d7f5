//! The base of a JavaScript engine. It knows no class of the web and no built-in module.
//!
//! - Per gateway: `services`, with `cache`, `store`, `threads` and `host_environment`.
//! - Per module: `code`, `hook`, `env` with `database`, `links` and `read_secrets`, `imports`, `meta`, `counters`, `sockets`, and `trace` for source positions.
//! - Per engine: `vm`, `glue` and `lasting`; `clock`, `watchdog`, `turns` and `pausable` for time; `raw` for all `unsafe` code.
//! - Per engine: `vm` and `glue`; `clock`, `watchdog`, `turns`, `pausable` and `long_calls` for time; `raw` for all `unsafe` code.
//! - Per run of a hook: `call`, `pass_on`, `operation`, `waits`, `channel` and `failure`.
//! - Per engine: `vm` and `glue`; `clock`, `watchdog`, `turns` and `pausable` for time; `raw` for all `unsafe` code.
//! - Per run of a hook: `call`, `pass_on`, `operation` with its `call_site`, `waits`, `channel`, `failure`, and `exception` with its `causes`.
//! - Values: `text`, `header_strings`, and `json` with its `json_reader`, `keys` and `shapes`.
//! - `regexp` matches the regular expressions that a module uses often.

pub(super) mod application_store;
pub(super) mod cache;
pub(super) mod call;
pub(super) mod call_site;
mod causes;
pub(super) mod channel;
pub(super) mod clock;
pub(super) mod code;
pub(super) mod config_schema;
pub(super) mod credentials;
pub(super) mod custom_metrics;
pub(super) mod database;
pub(super) mod env;
pub(super) mod exception;
pub(super) mod failure;
pub(super) mod glue;
pub(super) mod grpc_trailers;
pub(super) mod header_strings;
pub(super) mod hook;
pub(super) mod host_environment;
pub(super) mod imports;
pub(super) mod json;
pub(super) mod json_reader;
pub(super) mod keys;
pub(super) mod lasting;
pub(super) mod links;
pub(super) mod long_calls;
pub(super) mod memory_state;
pub(super) mod memory_usage;
pub(super) mod meta;
pub(super) mod metrics;
mod missing_members;
pub(super) mod operation;
mod outages;
pub(super) mod pass_on;
pub(super) mod pausable;
pub(super) mod plugin_entry;
pub(super) mod raw;
pub(super) mod read_secrets;
mod regexp;
pub(super) mod rejection;
pub(super) mod services;
pub(super) mod shapes;
pub(super) mod sockets;
pub(super) mod states;
pub(super) mod store;
pub(super) mod text;
pub(super) mod threads;
pub(super) mod trace;
pub(super) mod turns;
pub(super) mod vm;
pub(super) mod waits;
pub(super) mod warnings;
pub(super) mod watchdog;
