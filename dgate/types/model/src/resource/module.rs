//! A module: TypeScript or JavaScript that exports hooks.

use super::declared::Declared;
use super::queue::ConsumedQueue;
use super::{Assets, Cron, EnvValue, NetPermission, WasmFiles, default_namespace, is_default};
use crate::input::{Diagnostic, NAME, Node, join};
use crate::shipped;
use dgate_core::units::{Duration, Size};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The maximum size of a module's source code. Larger sources usually contain generated data, which
/// belongs in a collection.
pub const MAX_SOURCE: Size = Size::mib(8);

/// A TypeScript or JavaScript module. Its hooks run on the routes that list it, and modules of the
/// same namespace can import it as `./name`.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Module {
    /// The module's namespace. Default: `default`.
    #[serde(default = "default_namespace")]
    #[schemars(regex(pattern = NAME))]
    pub namespace: String,
    /// The module's name, used by routes and in `./name` imports.
    #[schemars(regex(pattern = NAME))]
    pub name: String,
    /// Language of the source. Default `typescript`.
    #[serde(rename = "type", default, skip_serializing_if = "is_default")]
    pub language: Language,
    /// Source code, at most 8MiB. In configuration files, `source_file` can name a file instead,
    /// relative to the configuration file.
    pub source: Arc<str>,
    /// Where the source comes from, instead of `source`: `dgate/NAME` for a plugin that is shipped
    /// with DGate, or the name of an installed npm package.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 256))]
    pub package: Option<String>,
    /// The version of the npm package, which `dgate` sets when it reads the package. If you set it,
    /// that version must be installed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 256))]
    pub package_version: Option<String>,
    /// Variables and bindings for `env` and `ctx.env`. Each value is a string, `{json: VALUE}`,
    /// `{secret: NAME}`, `{collection: NAME}`, `{queue: NAME}`, `{module: NAME}` or
    /// `{hyperdrive: SECRET}`. Bindings require no additional permissions.
    #[serde(default, skip_serializing_if = "is_default")]
    pub env: BTreeMap<String, EnvValue>,
    /// Static files that take precedence over the module's request handler. A module with assets
    /// can have an empty source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub assets: Option<Box<Assets>>,
    /// The WebAssembly files that the source uses. The commands that bundle a module set this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wasm: Option<Box<WasmFiles>>,
    /// Cron expressions, in UTC, that trigger the module's `scheduled` function. Each has five
    /// fields, or six with seconds first.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(length(max = 100))]
    pub schedule: Vec<String>,
    /// What happens when a scheduled run is due while the previous one is still running: `allow`
    /// starts it, and `skip` omits it. In a cluster, `skip` is best effort. Default `allow`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub overlap: Overlap,
    /// The queues whose messages the module's `queue` handler receives.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(length(max = 100))]
    pub consumes: Vec<ConsumedQueue>,
    /// The API that the source uses. `workers` makes `fetch` the request handler even if the module
    /// exports hooks. `v1` runs code written for DGate 1 or 2. Default `auto`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub api: ModuleApi,
    /// Resource limits for each hook call. A call that exceeds a limit fails with `module_limit`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub limits: ModuleLimits,
    /// What the module can access.
    #[serde(default, skip_serializing_if = "is_default")]
    pub permissions: Permissions,
    /// How the module's execution is isolated from other requests. Default `shared`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub isolation: Isolation,
    /// Isolates the module from the others in its namespace. A private module cannot import other
    /// modules or choose a service, cannot be imported or bound, and has its own cache. Default
    /// `false`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub private: bool,
    /// What happens when a hook fails: `fail` ends the request, and `continue` skips the hook.
    /// Default `fail`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub on_error: OnError,
    /// Labels for filtering lists. Modules can also read them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tags: Vec<String>,
    /// The user's original form of the fields that serde would serialize differently.
    #[serde(skip)]
    pub(super) declared: Declared,
}

/// The language of a module's source.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Language {
    /// TypeScript; types are dropped, not checked.
    #[default]
    #[serde(rename = "typescript")]
    TypeScript,
    /// JavaScript.
    #[serde(rename = "javascript")]
    JavaScript,
}

/// The API for which a module is written.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ModuleApi {
    /// Uses the exported hooks. If there are none, the default export's `fetch` method handles
    /// requests.
    #[default]
    Auto,
    /// The default export's `fetch` method always handles requests. As on Cloudflare, `Date` uses
    /// UTC, and `Content-Encoding` compresses a response.
    Workers,
    /// The hooks and imports of DGate 1 and 2.
    V1,
}

/// Resource limits for each hook call.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ModuleLimits {
    /// Maximum JavaScript CPU time, excluding time spent waiting: `1ms` to `1m`. Default 500ms.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu: Option<Duration>,
    /// Maximum wall-clock time for a call, including waiting and work after the response: `1ms` to
    /// `1h`. Default 30s, excluding time spent waiting for `ctx.next` or for a forwarded stream. Time
    /// in which the client does not read the response never counts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wall: Option<Duration>,
    /// Maximum memory for the JavaScript engine: `4MiB` to `2GiB`. Default 128MiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<Size>,
    /// Maximum number of `fetch` calls, not counting redirects. 0 allows no calls. Default 50.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 10_000))]
    pub fetches: Option<u32>,
}

impl ModuleLimits {
    /// The limit on CPU time.
    pub fn cpu(&self) -> std::time::Duration {
        self.cpu.unwrap_or_else(default_cpu_limit).into()
    }

    /// Returns the wall-clock time limit for a hook.
    pub fn wall(&self) -> std::time::Duration {
        // The same as the default of `timeouts.request`.
        self.wall.unwrap_or(Duration::from_secs(30)).into()
    }

    /// The limit on memory in bytes.
    pub fn memory(&self) -> usize {
        self.memory.unwrap_or(Size::mib(128)).as_usize()
    }

    /// The limit on `fetch` calls.
    pub fn fetches(&self) -> u32 {
        self.fetches.unwrap_or(50)
    }
}

fn default_cpu_limit() -> Duration {
    // The test suites run a debug build, which is about ten times slower. Release builds ignore the
    // variable.
    if cfg!(debug_assertions) && std::env::var_os("DGATE_TEST_LIMITS").is_some() {
        return Duration::from_secs(5);
    }
    // Long enough to render a page with common packages. Other requests do not wait for it.
    Duration::from_millis(500)
}

/// What a module can access. An omitted list uses its default, and an empty list allows nothing.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Permissions {
    /// Allowlist of hosts for `fetch` and `fetchUpstream`: `host`, `host:port` or `*.host`, with
    /// IPv6 addresses in brackets. By default, and with `*`, all public addresses are allowed.
    /// Loopback, link-local and private addresses always require an entry. `*.host` never matches
    /// loopback or link-local addresses.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub net: Option<Vec<String>>,
    /// The collections that the module may access. By default, all collections in its namespace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<Vec<String>>,
    /// The secrets that the module may read. By default, none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secrets: Option<Vec<String>>,
    /// The consumers whose quota usage the module may read, by their source: `declared`,
    /// `module/NAME`, a token issuer or `external`. By default, none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub usage: Option<Vec<String>>,
}

/// How a module's execution is isolated from other requests.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Isolation {
    /// Requests share global variables, and can interleave at each `await`.
    #[default]
    Shared,
    /// Each request runs in a new JavaScript engine.
    Request,
    /// The module runs on separate threads. Use this for untrusted code.
    Thread,
}

/// Whether the scheduled runs of a module may overlap.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Overlap {
    /// A run starts even if an earlier one is still running.
    #[default]
    Allow,
    /// A run is skipped while an earlier one is still running.
    Skip,
}

/// What happens when a hook fails.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OnError {
    /// The request fails.
    #[default]
    Fail,
    /// The request continues as if the hook did not exist.
    Continue,
}

impl Module {
    /// A module with this source and default settings.
    pub fn new(
        namespace: impl Into<String>,
        name: impl Into<String>,
        language: Language,
        source: impl Into<Arc<str>>,
    ) -> Self {
        Self {
            namespace: namespace.into(),
            name: name.into(),
            language,
            source: source.into(),
            package: None,
            package_version: None,
            env: BTreeMap::new(),
            assets: None,
            wasm: None,
            schedule: Vec::new(),
            overlap: Overlap::default(),
            consumes: Vec::new(),
            api: ModuleApi::default(),
            limits: ModuleLimits::default(),
            permissions: Permissions::default(),
            isolation: Isolation::default(),
            private: false,
            on_error: OnError::default(),
            tags: Vec::new(),
            declared: Declared::default(),
        }
    }

    /// Validates the constraints that the schema cannot express. `node` is the module's syntax
    /// tree, and `prefix` is its JSON pointer.
    pub(super) fn check(&self, node: &Node, prefix: &str) -> Vec<Diagnostic> {
        let mut errors = Vec::new();
        let mut report = |path: &[&str], detail: String| {
            let pointer = path.iter().fold(String::new(), |p, step| join(&p, step));
            errors.push(node.diagnose(&pointer, detail).below(prefix));
        };
        let size = self.source.len() as u64;
        if size > MAX_SOURCE.bytes() {
            report(&["source"], SourceTooLarge(size).to_string());
        }
        if let Some((field, detail)) = self.package_problem() {
            report(&[field], detail.to_owned());
        }
        for (name, limit, longest) in [
            ("cpu", self.limits.cpu, Duration::from_secs(60)),
            ("wall", self.limits.wall, Duration::from_secs(3600)),
        ] {
            if let Some(limit) = limit
                && !(Duration::from_millis(1)..=longest).contains(&limit)
            {
                let detail = format!("{name} must be between 1ms and {longest}, found {limit}");
                report(&["limits", name], detail);
            }
        }
        let min_memory = Size::mib(4);
        let max_memory = Size::mib(2048);
        if let Some(memory) = self.limits.memory
            && !(min_memory..=max_memory).contains(&memory)
        {
            let detail =
                format!("memory must be between {min_memory} and {max_memory}, found {memory}");
            report(&["limits", "memory"], detail);
        }
        for (at, entry) in self.permissions.net.iter().flatten().enumerate() {
            if let Err(error) = entry.parse::<NetPermission>() {
                report(&["permissions", "net", &at.to_string()], error.to_string());
            }
        }
        if let Some(assets) = &self.assets {
            for (field, detail) in assets.check() {
                report(&["assets", field], detail);
            }
            if let Some(name) = &assets.binding
                && self.env.contains_key(name)
            {
                report(
                    &["assets", "binding"],
                    format!("`env` already defines `{name}`: rename one of them"),
                );
            }
        }
        if let Some(detail) = self.wasm.as_ref().and_then(|wasm| wasm.check()) {
            report(&["wasm", "files"], detail);
        }
        for (at, text) in self.schedule.iter().enumerate() {
            if let Err(error) = Cron::parse(text) {
                report(&["schedule", &at.to_string()], error.to_string());
            }
        }
        for (at, consumed) in self.consumes.iter().enumerate() {
            for (field, detail) in consumed.problems() {
                report(&["consumes", &at.to_string(), field], detail);
            }
        }
        errors
    }

    /// Returns the field that contradicts `package`, and the error message.
    fn package_problem(&self) -> Option<(&'static str, &'static str)> {
        let has_version = self.package_version.is_some();
        if !self.is_shipped() {
            return match (&self.package, has_version) {
                (None, true) => Some(("package_version", "`package_version` needs `package`")),
                (Some(_), false) => Some((
                    "package",
                    "`package` and a source are both set: remove one of them",
                )),
                _ => None,
            };
        }
        if !self.source.is_empty() {
            let detail = "a shipped plugin's source comes from the binary: remove the source, or `package` for a fork";
            return Some(("source", detail));
        }
        if has_version {
            let detail = "a shipped plugin has the gateway's version: remove `package_version`";
            return Some(("package_version", detail));
        }
        if self.language != Language::TypeScript {
            return Some(("type", "a shipped plugin is TypeScript: remove `type`"));
        }
        (self.api != ModuleApi::Auto)
            .then_some(("api", "a shipped plugin uses the current API: remove `api`"))
    }

    /// Returns an error if a new module names an npm package that no command has read.
    pub(super) fn unread_package_error(node: &Node, prefix: &str) -> Option<Diagnostic> {
        node.get("package")?.as_str()?;
        if node.get("source").and_then(Node::as_str).is_some() {
            return None;
        }
        let detail = "the gateway does not download packages: send the module with `dgate put` or `dgate apply`, which read the package from `node_modules`";
        Some(node.diagnose("/package", detail).below(prefix))
    }
}

impl Module {
    /// Whether `package` names a shipped plugin, which this version may lack.
    pub fn is_shipped(&self) -> bool {
        let package = self.package.as_deref();
        package.is_some_and(|name| name.starts_with(shipped::PREFIX))
    }

    /// Whether the module is the relay of release 4.0, even if `schedule: []` pauses it.
    pub fn is_scheduled_relay(&self) -> bool {
        self.package.as_deref() == Some(shipped::RELAY)
            && self.consumes.is_empty()
            && (!self.schedule.is_empty() || self.names_relay_dead_letters())
    }

    /// Whether `permissions.state` lists the dead letters of the relay of release 4.0.
    pub fn names_relay_dead_letters(&self) -> bool {
        let mut names = self.permissions.state.iter().flatten();
        names.any(|name| name == shipped::RELAY_DEAD_LETTERS)
    }

    fn shipped_plugin(&self) -> Option<&'static shipped::ShippedPlugin> {
        if self.is_scheduled_relay() {
            return Some(&shipped::SCHEDULED_RELAY);
        }
        shipped::find(self.package.as_deref()?)
    }

    /// The source that runs, which for a shipped plugin comes from the binary.
    pub fn code(&self) -> &str {
        self.shipped_plugin()
            .map_or(&self.source, |plugin| plugin.source)
    }

    /// Like [`Self::code`], but shares the source instead of borrowing it.
    pub fn shared_code(&self) -> Arc<str> {
        self.shipped_plugin()
            .map_or_else(|| self.source.clone(), |plugin| plugin.source.into())
    }

    /// The collections without which a shipped plugin cannot run.
    pub fn required_collections(&self) -> &[String] {
        match &self.permissions.state {
            Some(names) if self.is_shipped() => names,
            _ => &[],
        }
    }
}

/// The error for a source above [`MAX_SOURCE`].
#[derive(Debug, thiserror::Error)]
#[error(
    "the source has {0} bytes, more than {MAX_SOURCE}: split it into modules that import each other"
)]
pub(crate) struct SourceTooLarge(pub(crate) u64);
