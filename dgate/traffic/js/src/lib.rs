//! The JavaScript engine for modules. A module implements the hooks, so [`dgate_core::HookLayer`]
//! runs it like a native plugin.
//!
//! This is an inner crate of `dgate`, and no public API guarantees apply to it. It may depend on
//! `dgate-core`, `dgate-model`, `dgate-typescript` and `dgate-wasm`. It accesses documents and
//! secrets only through traits.
//!
//! Each part depends only on the parts listed before it:
//!
//! 1. `assets` serves static files, and `engine` provides runtime state, limits and asynchronous
//!    operations.
//! 2. `bridge`: requests, responses and the context as JavaScript classes.
//! 3. `builtins`: the built-in modules and globals.
//! 4. `invocation`: engine pools and the execution of a single hook.
//! 5. `hooks`: [`JsModule`] and its hooks.
//! 6. `compile` creates modules from sources, and `testing` runs their tests.
//!    `inspector_server` is the listener of the debugger, which `engine/inspector` describes.
//!
//! An *engine* is one QuickJS runtime loaded with a group of modules that import each other. Most
//! built-in modules are *optional*: they are compiled on first use in the process, and loaded on
//! first use in each engine. `builtins/table.rs` lists them.
//!
//! # How a hook runs
//!
//! 1. `hooks/mod.rs` splits the request into its parts, and `hooks/invoke.rs` creates a `Call` with
//!    the module's limits.
//! 2. `invocation/group/mod.rs` selects this worker's engine. `invocation/loading.rs` initializes
//!    one if necessary.
//! 3. `invocation/instance.rs` enters the engine and starts the clock. `bridge/context.rs` provides
//!    the hook's `ctx`.
//! 4. An asynchronous function, such as `builtins/fetch.rs`, registers a future in
//!    `engine/vm/mod.rs` and returns a promise. `invocation/mod.rs` polls the future in the
//!    request's task and re-enters the engine with the result. This avoids the wakeup that a task
//!    per `fetch` would cost.
//! 5. `hooks/results.rs` converts the returned value. `Call::error` in `engine/call.rs` converts a
//!    failure.
//! 6. `invocation/background.rs` continues streams, `waitUntil`, and other work while the request
//!    runs.
//!
//! The Workers `fetch` handler is an alias for the request handler (`hooks/handler.rs`), and
//! `ctx.next` is the same `Next` that plugins use (`bridge/next.rs`). In other hooks, it can only
//! call a service (`bridge/side_call.rs`). `builtins/v1` adapts
//! `api: v1` modules to the current hooks. `hooks/entry.rs` turns a module into a `module/NAME`
//! plugin, which also runs `hooks/authenticate.rs`.
//!
//! # Lifetimes
//!
//! Each job in an engine is owned by a `Call`, whose `env`, permissions, limits and log apply. Code
//! after `await` belongs to the awaiting call (`engine/vm/labels.rs`), so a single entry into the
//! engine can run code for several requests (`engine/vm/owners.rs`). Code that belongs to no active
//! request runs in a call owned by the engine.
//!
//! In a module with sockets, that call also owns the sockets and timers
//! (`engine/vm/long_lived.rs`), and a task polls them until the engine closes
//! (`invocation/io_task.rs`, `engine/resources.rs`).
//!
//! # Threads and limits
//!
//! Modules run on the worker threads, using separate stacks. Expensive entries share a time budget
//! between two polls of the worker's sockets (`dgate_model::worker::pacing`). A long computation
//! yields to the worker's other tasks (`engine/pausable.rs`), or moves to a blocking thread if it
//! is expected to be long (`engine/offload.rs`). In both cases, other requests for that engine wait
//! in a queue (`engine/queue.rs`). Large heaps are collected between entries
//! (`engine/collection.rs`). One thread enforces the `cpu` limits, and another frees idle engines.
//! A long native call that cannot yield runs on a blocking thread while its engine pauses
//! (`engine/long_calls.rs`).
//!
//! - A counting allocator with a reserve enforces the memory limit, because the engine's built-in
//!   limit throws `null` and loses jobs, which would leave requests hanging. All `unsafe` code is
//!   in `engine/raw`.
//! - By default, the engine checks the time only every 10,000 steps, and a native call counts as
//!   one step. A watchdog therefore signals the engine when a module's time expires
//!   (`engine/raw/interrupts.rs`). Reading the clock at every step would slow down all modules.

#![allow(
    missing_docs,
    reason = "the API check requires them for what `dgate` exports"
)]

mod assets;
mod bridge;
mod builtins;
mod compile;
mod engine;
mod hooks;
#[cfg(feature = "testing")]
mod inspector_server;
mod invocation;
#[cfg(feature = "testing")]
pub mod testing;
#[cfg(test)]
mod tests;

pub use assets::AssetAlias;
pub use bridge::coding::decoded;
#[cfg(dgate_fuzz)]
pub use builtins::fuzz;
pub use builtins::{lacks_export, node_modules};
pub use compile::compile_alone;
pub use compile::files::{LoadError, ModuleDefinition};
pub use compile::files::{
    ModuleFile, file_name_problem, module_with_imports, read_module, sibling_file,
};
pub use compile::limits::size_problem;
pub use compile::private::{PrivateBinding, private_bindings};
pub use compile::siblings;
pub use compile::wasm::wasm_import_specifiers;
pub use compile::{Engine, Fault, Modules, NamespaceContext, Preloaded, RetainedCode, Source};
pub use engine::config_schema::ConfigSchema;
pub use engine::custom_metrics::{CustomSeries, Measurement};
pub use engine::database::{DatabaseUrl, DatabaseUrlError};
pub use engine::failure::Limit;
pub use engine::host_environment::{HostEnvironment, LogRecord, SocketRule, quietly};
pub use engine::inspector::Inspector;
pub use engine::links::JobServices;
pub use engine::memory_state::MemoryState;
pub use engine::memory_usage::module_memory;
pub use engine::metrics::ModuleMetrics;
pub use engine::metrics::module_conditions;
pub use engine::metrics::publish_metrics;
pub use engine::profiler::{
    CallNode, CallTree, ProfileError, ProfileFilter, ProfiledFunction, Profiler, SAMPLE_INTERVAL,
    SourcePosition,
};
pub use engine::queue::enter_worker;
pub use engine::raw::regexp::RegexpCall;
pub use engine::store::check_id;
pub use engine::store::{
    DocumentPath, DocumentStore, DocumentWrite, MemorySecrets, NewMessage, Precondition, Query,
    QueueMetrics, QuotaUsage, RecordPage, SecretStore, StateFailure, StateRecord, StoreError,
};
pub use engine::vm::stuck::detect_stuck_hooks;
pub use engine::{exception_log::ExceptionGroup, source_maps::SourceLocation};
pub use engine::{metrics::settle_candidate_reports, revertible::RolloutResult};
pub use hooks::{BatchEngine, Decision, DeliveredMessage, QueueBatch};
pub use hooks::{CallError, JsModule, NotAPlugin};
#[cfg(feature = "testing")]
pub use inspector_server::start_inspector;

/// The contents of `dgate.d.ts`, the TypeScript declarations for the module API.
pub const TYPES: &str = concat!(
    include_str!("types/dgate.d.ts"),
    include_str!("types/test.d.ts"),
    include_str!("types/web.d.ts"),
    include_str!("types/wasm.d.ts"),
    include_str!("types/crypto.d.ts"),
    include_str!("types/node.d.ts"),
    include_str!("types/node_http.d.ts"),
    include_str!("types/node_runtime.d.ts"),
    include_str!("types/node_stream.d.ts"),
    include_str!("types/node_zlib.d.ts"),
    include_str!("types/sockets.d.ts"),
    include_str!("types/workers.d.ts"),
    include_str!("types/handlers.d.ts"),
    include_str!("types/queues.d.ts"),
    include_str!("types/cloudflare.d.ts"),
    include_str!("types/tcp.d.ts"),
);
