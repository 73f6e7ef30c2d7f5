//! The compiled modules that a JavaScript engine loads, and their names.

use super::config_schema::ExportedSchema;
use super::env::Env;
pub(crate) use super::hook::{HOOKS, Hook};
use super::host_environment::HostEnvironment;
use super::lasting::{Lifetimes, OwnModules};
use super::raw::{Bytecode, Script};
use super::trace::SourceMaps;
use dgate_core::hook::HookSet;
use parking_lot::Mutex;
use rquickjs::{Ctx, Object};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The compiled code of a group: modules of one namespace that import each other.
pub(crate) struct Code {
    pub(crate) namespace: Arc<str>,
    /// By name, with a leading `./`.
    pub(crate) modules: BTreeMap<String, Bytecode>,
    /// Replaces the modules, if the group is one script with `addEventListener`.
    pub(crate) script: Option<Script>,
    pub(crate) lifetimes: Lifetimes,
    pub(crate) own_modules: OwnModules,
    /// Whether the sources may define a `then` of their own.
    pub(crate) has_thenables: bool,
    /// The methods of `ctx` that must work without their object.
    pub(crate) bound_methods: Vec<&'static str>,
    /// The source maps of these modules.
    pub(crate) maps: Arc<SourceMaps>,
    /// The names by index.
    pub(crate) names: Vec<String>,
    /// By index. Empty for a test.
    pub(crate) top_level: Arc<[TopLevel]>,
    /// The `configSchema` of each module, by index. The first engine reads them.
    pub(crate) config_schemas: OnceLock<Vec<Option<ExportedSchema>>>,
    /// The `credentials` of each module that exports `authenticate`, by index.
    pub(crate) credentials: OnceLock<Vec<Option<serde_json::Value>>>,
    /// The largest memory limit in the group, in bytes.
    pub(crate) memory: usize,
    /// The CPU time for loading all modules.
    pub(crate) load_time: Duration,
    /// The module that is a test and may import `dgate/test`.
    pub(crate) test: Option<String>,
    /// Further native functions, for a test.
    pub(crate) natives: Option<Install>,
    /// The environment, if it [is isolated](HostEnvironment::is_isolated). It replaces the log of the process.
    pub(crate) isolated: Option<Arc<dyn HostEnvironment>>,
}

/// What a module sees while it is loaded.
pub(crate) struct TopLevel {
    /// For the log.
    pub(crate) namespace: String,
    pub(crate) env: Arc<Env>,
    /// Whether it exports nothing. It may use `addEventListener`, and then expects its `env` in globals.
    pub(crate) is_script: bool,
    /// Whether the global `WebAssembly` must not exist.
    pub(crate) hides_webassembly: bool,
    /// Set for `api: v1`.
    pub(crate) old: Option<OldCode>,
    /// The missing locales of which one of its engines has warned.
    pub(crate) missing_locales: Mutex<Vec<String>>,
}

/// What the adapter knows about the code of a module with `api: v1`.
#[derive(Clone, Copy)]
pub(crate) struct OldCode {
    /// Whether it has calls in the style of version 1.
    pub(crate) has_version_1_calls: bool,
    /// Whether its modifiers may read these bodies without waiting.
    pub(crate) reads_request: bool,
    pub(crate) reads_response: bool,
}

impl TopLevel {
    pub(crate) fn needs_globals(&self) -> bool {
        self.is_script && !self.env.values.is_empty()
    }
}

/// Adds native functions to `native`, the object that built-in modules import as `dgate:native`.
pub(crate) type Install = for<'js> fn(&Ctx<'js>, &Object<'js>) -> rquickjs::Result<()>;

/// Finds the module to which `./name`, `./name.ts` or `./name.js` refers. The result starts with `./`.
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

/// What a module offers.
#[derive(Clone, Copy)]
pub(crate) struct Exports {
    pub(crate) hooks: HookSet,
    /// Whether it has `fetch` and `scheduled`, as methods or as listeners.
    pub(crate) fetch: bool,
    pub(crate) scheduled: bool,
    pub(crate) authenticate: bool,
    pub(crate) request_complete: bool,
}
