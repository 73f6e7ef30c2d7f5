//! The request and the response of `/api/v1/profile`.

use super::queries::{NamespaceConflict, split_names};
use dgate_core::units::Duration;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The modules to profile, and for how long. The response arrives when the profile has ended.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ProfileRequest {
    /// Only the modules of this namespace.
    pub namespace: Option<String>,
    /// Only this module: a name, or `namespace/name`.
    pub module: Option<String>,
    /// How long to record: 10s by default, at most 5m.
    pub duration: Option<Duration>,
}

impl ProfileRequest {
    /// Splits a qualified module name such as `shop/prices`, moving the prefix into `namespace`.
    ///
    /// # Errors
    /// The filters name different namespaces.
    pub fn split_names(&mut self) -> Result<(), NamespaceConflict> {
        split_names(&mut self.namespace, [&mut self.module])
    }
}

/// A CPU profile of the modules on one node.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct CpuProfile {
    /// The sampled time of all modules, in milliseconds.
    pub cpu_ms: f64,
    /// Whether there were too many different stacks, so that the time of some functions was added
    /// to their callers.
    pub truncated: bool,
    /// The 100 functions with the most self time, in descending order.
    pub functions: Vec<FunctionTime>,
    /// The contents of a `.cpuprofile` file: the type `Profiler.Profile` of the Chrome DevTools
    /// Protocol. Samples are sorted by stack, and not by time.
    #[schemars(with = "serde_json::Map<String, serde_json::Value>")]
    pub profile: serde_json::Value,
}

/// The time of one function in a profile.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct FunctionTime {
    /// The function's name. `(runtime)` is time in which no function of the module was running.
    pub name: String,
    /// The module's namespace.
    pub namespace: String,
    /// The module that contains the function.
    pub module: String,
    /// The original source file. Null for built-in code that no function of the module has called.
    pub file: Option<String>,
    /// The function's first line, counted from 1. Null if `file` is null.
    pub line: Option<u32>,
    /// The time in the function itself and in the built-in functions that it calls, in
    /// milliseconds.
    pub self_ms: f64,
    /// The time in the function and its callees, in milliseconds.
    pub total_ms: f64,
}
