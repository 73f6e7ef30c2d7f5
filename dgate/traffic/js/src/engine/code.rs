//! The bytecode and metadata from which a JavaScript engine is initialized.

use super::config_schema::ExportedSchema;
use super::env::Env;
pub(crate) use super::hook::{HOOKS, Hook};
use super::host_environment::HostEnvironment;
use super::inspector::debuggee::Debuggee;
use super::position::PositionExport;
use super::raw::{Bytecode, Script};
use super::resources::{BackgroundIdentities, SocketLifetime};
use super::source_maps::SourceMaps;
use dgate_core::hook::HookSet;
use dgate_core::internal::gateway::Owner;
use parking_lot::Mutex;
use rquickjs::{Ctx, Object};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The compiled code of a group: modules of one namespace that import each other.
pub(crate) struct Code {
    pub(crate) namespace: Arc<str>,
    /// The gateway that has compiled the code.
    pub(crate) owner: Owner,
    /// Bytecode by module name, with a leading `./`.
    pub(crate) modules: BTreeMap<String, Arc<Bytecode>>,
    /// Used instead of `modules` if the group is a single classic script that calls
    /// `addEventListener`.
    pub(crate) script: Option<Script>,
    #[cfg(feature = "wasm")]
    pub(crate) wasm: super::wasm_code::WasmCode,
    pub(crate) socket_lifetime: SocketLifetime,
    pub(crate) background_identities: BackgroundIdentities,
    /// Whether the sources may define custom thenables.
    pub(crate) has_thenables: bool,
    /// The `ctx` methods that must be bound, so that they work without `this`.
    pub(crate) bound_methods: Vec<&'static str>,
    pub(crate) maps: Arc<SourceMaps>,
    /// Module names, by index.
    pub(crate) names: Vec<String>,
    /// Load-time settings, by module index. Empty for a test.
    pub(crate) top_level: Arc<[TopLevel]>,
    /// The `configSchema` of each module, by index. The first engine reads them.
    pub(crate) config_schemas: OnceLock<Vec<Option<ExportedSchema>>>,
    /// The `credentials` of each module that exports `authenticate`, by index.
    pub(crate) credentials: OnceLock<Vec<Option<serde_json::Value>>>,
    /// The `identityHeaders` of each module, by index.
    pub(crate) identity_headers: OnceLock<Vec<Option<serde_json::Value>>>,
    /// The `position` of each module, by index.
    pub(crate) positions: OnceLock<Vec<PositionExport>>,
    /// The messages about each module's exports that only look like hooks, by index.
    pub(crate) misnamed_hooks: OnceLock<Vec<Vec<String>>>,
    /// The largest memory limit in the group, in bytes.
    pub(crate) memory: usize,
    /// The CPU time limit for loading all modules.
    pub(crate) load_time: Duration,
    /// The name of the test module, which may import `dgate/test`.
    pub(crate) test: Option<String>,
    /// Installs additional native functions for a test.
    pub(crate) natives: Option<Install>,
    /// The host environment, if it [is isolated](HostEnvironment::is_isolated). It receives output
    /// instead of the process log.
    pub(crate) isolated: Option<Arc<dyn HostEnvironment>>,
    /// Set if the code has the probes of the debugger.
    pub(crate) debuggee: Option<Arc<Debuggee>>,
}

/// The environment in which a module's top-level code runs.
pub(crate) struct TopLevel {
    /// The namespace to show in log records.
    pub(crate) namespace: String,
    pub(crate) env: Arc<Env>,
    /// Whether the module has no exports. Such a script may use `addEventListener`, and expects its
    /// `env` values as globals.
    pub(crate) is_script: bool,
    /// Whether the global `WebAssembly` must not exist, because the bundle lacks its files.
    pub(crate) hides_webassembly: bool,
    /// Whether the module has `api: workers`.
    pub(crate) is_worker: bool,
    /// Set for `api: v1`.
    pub(crate) legacy: Option<LegacyUsage>,
    /// The unsupported locales that have already caused a warning.
    pub(crate) missing_locales: Mutex<Vec<String>>,
}

/// Static analysis results for a module with `api: v1`, used by the compatibility adapter.
#[derive(Clone, Copy)]
pub(crate) struct LegacyUsage {
    /// Whether the module calls DGate 1 APIs.
    pub(crate) has_version_1_calls: bool,
    /// Whether the module's modifiers may read the request body synchronously.
    pub(crate) reads_request: bool,
    /// Whether the module's modifiers may read the response body synchronously.
    pub(crate) reads_response: bool,
}

impl TopLevel {
    pub(crate) fn needs_globals(&self) -> bool {
        self.is_script && !self.env.values.is_empty()
    }
}

/// Adds native functions to `native`, the object that built-in modules import as `dgate:native`.
pub(crate) type Install = for<'js> fn(&Ctx<'js>, &Object<'js>) -> rquickjs::Result<()>;

/// Finds the module to which `./name`, `./name.ts` or `./name.js` refers. The result starts with
/// `./`.
pub(crate) fn sibling(specifier: &str, exists: impl Fn(&str) -> bool) -> Option<String> {
    if !specifier.starts_with("./") {
        return None;
    }
    if exists(specifier) {
        return Some(specifier.to_owned());
    }
    let name = specifier
        .strip_suffix(".ts")
        .or_else(|| specifier.strip_suffix(".js"))?;
    exists(name).then(|| name.to_owned())
}

/// The hooks and handlers that a module exports.
#[derive(Clone, Copy)]
pub(crate) struct Exports {
    pub(crate) hooks: HookSet,
    /// Whether the module handles `fetch`, with a method or an event listener.
    pub(crate) fetch: bool,
    /// Whether the module handles `scheduled`, with a method or an event listener.
    pub(crate) scheduled: bool,
    /// The same for `queue`.
    pub(crate) queue: bool,
    pub(crate) authenticate: bool,
    pub(crate) request_complete: bool,
    pub(crate) token_cost: bool,
}
