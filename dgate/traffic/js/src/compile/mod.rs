//! Compiles a namespace's modules to bytecode.
//!
//! Each source is transpiled, and its imports are checked against the other modules' exports,
//! because QuickJS would report such errors only at link time. Modules connected by imports form a
//! group, which shares engine instances. An unchanged group is reused along with its instances.

mod assets;
mod bytecode;
mod debugging;
mod dependents;
pub(super) mod files;
mod handlers;
mod imports;
mod legacy;
mod lifetimes;
pub(crate) mod limits;
mod links;
mod loads;
pub(crate) mod private;
mod sent_request;
mod top_level;
mod transpile;
mod usable;
mod usage;
pub(super) mod wasm;

use crate::engine::cache::CacheOwner;
use crate::engine::code::{Code, HOOKS, sibling};
use crate::engine::code_cache::CodeCache;
pub use crate::engine::code_cache::RetainedCode;
use crate::engine::env::{Env, Secrets};
use crate::engine::failure::{Failure, Limit};
use crate::engine::inspector;
use crate::engine::links::ServiceBindings;
use crate::engine::metrics::ModuleMetrics;
use crate::engine::module_info::{Limits, ModuleInfo, Permissions};
use crate::engine::raw::Script;
use crate::engine::services::{ProxiedClient, Services};
use crate::engine::source_maps::{SourceFile, SourceMaps};
use crate::engine::store::{DocumentStore, SecretStore};
use crate::engine::websockets::{Lease, ListenerCount, ModuleSockets};
use crate::hooks::{Inner, JsModule};
use crate::invocation::group::Group;
use bytecode::{bytecode, is_script, loading_failed, script};
use dgate_core::internal::gateway::Owner;
use dgate_core::internal::upstream::HttpsProxy;
use dgate_model::code_store::{CodeKey, CodeStore};
use dgate_model::input::DiagnosticKind;
use dgate_model::input::source_map::InlineMap;
use dgate_model::problem::CompileReason;
use dgate_model::resource::{Isolation, Language, Module};
use dgate_typescript::{Position, Transpiled};
use futures_util::FutureExt;
use imports::{check_imports, groups, specifiers, warn_about_misspelt_hooks};
pub use loads::Preloaded;
use loads::{LoadCache, LoadResult, LoadedGroup};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use time::OffsetDateTime;
pub use transpile::siblings;
use usable::{UsableModules, find_failing_member};

/// The JavaScript engine state shared by a gateway's modules: the `fetch` client, caches and
/// stores. Cloning is cheap.
#[derive(Clone)]
pub struct Engine {
    services: Arc<Services>,
    loads: Arc<LoadCache>,
    cache: CodeCache,
    /// Set when this engine preloads modules for a pending change.
    preloaded: Option<Preloaded>,
}

/// A stored module.
#[derive(Clone, Copy)]
pub struct Source<'a> {
    /// The module's definition.
    pub module: &'a Module,
    /// The revision that last changed the module.
    pub revision: u64,
}

/// Returns when the owner of a module's cache was created. The owner is the module if it is
/// private, and otherwise its namespace.
type CacheSince<'a> = &'a dyn Fn(&Module) -> OffsetDateTime;

/// A namespace's compiled modules. Cloning only increments a reference count.
#[derive(Clone, Default)]
pub struct Modules(Arc<Compiled>);

#[derive(Default)]
struct Compiled {
    modules: BTreeMap<String, Arc<JsModule>>,
    /// Overrides the entries in `modules` that have service bindings.
    linked: BTreeMap<String, links::Linked>,
    prepared: BTreeMap<String, Arc<PreparedModule>>,
    warnings: Vec<Fault>,
    /// The errors of modules that are missing from `modules`.
    faults: Vec<Fault>,
    is_out_of_time: bool,
    _socket_leases: Vec<Arc<Lease>>,
}

/// An error or a warning about a module.
#[doc(alias = "diagnostic")]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The name of the module.
    pub module: String,
    /// Line and column in the source, starting at 1.
    pub position: Option<(u32, u32)>,
    /// The error or warning message.
    pub detail: String,
    /// What is wrong, if a caller may need to know.
    pub kind: DiagnosticKind,
}

impl Fault {
    fn new(module: &str, position: Option<(u32, u32)>, detail: impl Into<String>) -> Self {
        Self {
            module: module.to_owned(),
            position,
            detail: detail.into(),
            kind: DiagnosticKind::Other,
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.position {
            Some((line, column)) => write!(f, "{}:{line}:{column}: {}", self.module, self.detail),
            None => write!(f, "{}: {}", self.module, self.detail),
        }
    }
}

/// What the snapshot compiler knows about a namespace's modules, apart from their sources.
pub struct NamespaceContext<'a> {
    pub namespace: &'a str,
    pub since: CacheSince<'a>,
    pub secrets: Secrets<'a>,
    pub reason: CompileReason,
    /// The modules for which the caller has reported an error, such as a missing secret or a
    /// [private binding](crate::private_bindings).
    pub invalid: &'a BTreeSet<String>,
    /// A module gets new engines when its number changes, even if the module is unchanged. The
    /// default is 0.
    pub generations: &'a BTreeMap<String, u64>,
}

/// The errors of a group that does not load.
struct Failed {
    faults: Vec<Fault>,
    /// Whether top-level code exceeded its CPU time limit.
    is_out_of_time: bool,
}

impl From<Vec<Fault>> for Failed {
    fn from(faults: Vec<Fault>) -> Self {
        Self {
            faults,
            is_out_of_time: false,
        }
    }
}

/// A transpiled module with its resolved `env` and assets.
#[derive(Clone)]
struct PreparedModule {
    module: Module,
    revision: u64,
    source_key: CodeKey,
    transpiled: Arc<Transpiled>,
    inline_map: Option<Arc<InlineMap>>,
    env: Arc<Env>,
    /// The values of `permissions.secrets`. Other values need other engines, because a global may
    /// hold a secret that does not belong to the services of the new version.
    readable_secrets: Arc<[Option<String>]>,
    /// See [`NamespaceContext::generations`].
    generation: u64,
    site: Option<Arc<crate::assets::Site>>,
}

impl PreparedModule {
    fn fault(&self, at: Position, detail: String) -> Fault {
        Fault::new(&self.module.name, Some((at.line, at.column)), detail)
    }
}

impl Default for Engine {
    fn default() -> Self {
        Self::new()
    }
}

impl Engine {
    /// Creates an engine whose modules use the documents and secrets of the gateway that they run
    /// in. Outside a gateway, documents are in memory and there are no secrets.
    pub fn new() -> Self {
        Self::with_stores(None, None)
    }

    /// Creates an engine with these stores for `dgate/state` and `dgate/secrets`. `None` behaves as
    /// in [`Self::new`].
    pub fn with_stores(
        state: Option<Arc<dyn DocumentStore>>,
        secrets: Option<Arc<dyn SecretStore>>,
    ) -> Self {
        Self::from_services(Services::new(state, secrets, None))
    }

    fn from_services(services: Arc<Services>) -> Self {
        Self {
            services,
            loads: Arc::default(),
            cache: CodeCache::default(),
            preloaded: None,
        }
    }

    /// Keeps compiled code in `store`, so that the next start does not compile it again.
    #[must_use]
    pub fn with_code_store(mut self, store: Option<Arc<dyn CodeStore>>) -> Self {
        self.cache = CodeCache { store };
        self
    }

    /// Compiles all modules in a namespace, reusing unchanged modules from `previous`.
    ///
    /// Compilation takes about a millisecond per changed module, so do not call this on a worker
    /// thread. Secrets in `env` are read during compilation if the store can return them
    /// immediately.
    ///
    /// # Errors
    /// All errors in the modules.
    pub fn compile(
        &self,
        namespace: &str,
        sources: &[Source<'_>],
        previous: Option<&Modules>,
    ) -> Result<Modules, Vec<Fault>> {
        let bindings = private::private_bindings(sources);
        if !bindings.is_empty() {
            let faults = bindings
                .into_iter()
                .map(private::PrivateBinding::into_fault);
            return Err(faults.collect());
        }
        let secrets = |name: &str| {
            self.services
                .secrets
                .get(namespace, name)
                .now_or_never()?
                .ok()?
        };
        let context = NamespaceContext {
            namespace,
            since: &|_| OffsetDateTime::UNIX_EPOCH,
            secrets: &secrets,
            reason: CompileReason::Change,
            invalid: &BTreeSet::new(),
            generations: &BTreeMap::new(),
        };
        let modules = self.compile_usable(&context, sources, previous);
        match modules.faults() {
            [] => Ok(modules),
            faults => Err(faults.to_vec()),
        }
    }

    /// Loads the groups of the usable modules. A module that fails is removed, and the others of
    /// its group are loaded without it. Returns `None` if a change has exceeded a CPU limit.
    fn load_groups(
        &self,
        context: &NamespaceContext<'_>,
        usable: &mut UsableModules,
        previous: Option<&Modules>,
        loads: &mut Vec<Arc<LoadResult>>,
    ) -> Option<BTreeMap<String, Arc<JsModule>>> {
        let namespace = context.namespace;
        let mut load = |members: &[Arc<PreparedModule>]| {
            self.find_or_load(namespace, members, previous, loads)
        };
        loop {
            let mut modules = BTreeMap::new();
            let mut faults = Vec::new();
            for names in groups(&usable.modules) {
                let members = names.iter().filter_map(|name| usable.modules.get(name));
                let members: Vec<_> = members.cloned().collect();
                if let Some(reused) = reuse_group(&members, previous) {
                    modules.extend(reused);
                    continue;
                }
                // A change is not to blame for a module that was broken before.
                let is_change = context.reason == CompileReason::Change
                    && !previous.is_some_and(|previous| previous.has_failed_member(&members));
                match &load(&members).result {
                    Ok(loaded) => {
                        match self.build_modules(namespace, context.since, &members, loaded) {
                            Ok(compiled) => modules.extend(compiled),
                            Err(found) => faults.extend(found),
                        }
                    }
                    Err(failed) if is_change => {
                        faults.extend_from_slice(&failed.faults);
                        if failed.is_out_of_time {
                            usable.fail(faults);
                            return None;
                        }
                    }
                    Err(failed) => {
                        let found = find_failing_member(&members, &mut load);
                        faults.extend(found.unwrap_or_else(|| failed.faults.clone()));
                    }
                }
            }
            let count = usable.modules.len();
            usable.fail(faults);
            if usable.modules.len() == count {
                return Some(modules);
            }
        }
    }

    /// Loads a group and adds it to `loads`, unless they contain a matching result.
    fn find_or_load(
        &self,
        namespace: &str,
        members: &[Arc<PreparedModule>],
        previous: Option<&Modules>,
        loads: &mut Vec<Arc<LoadResult>>,
    ) -> Arc<LoadResult> {
        let known = loads.iter().find(|load| load.matches(members)).cloned();
        let load = known.unwrap_or_else(|| {
            let _permit = self.preloaded.as_ref().map(|_| self.loads.acquire_permit());
            let load = Arc::new(LoadResult {
                namespace: namespace.to_owned(),
                members: members.to_vec(),
                result: self.load_group(namespace, members, previous),
            });
            self.loads.add(&load);
            loads.push(load.clone());
            load
        });
        if let Some(preloaded) = &self.preloaded {
            preloaded.retain(load.clone());
        }
        load
    }

    /// Compiles and evaluates modules that import each other.
    fn load_group(
        &self,
        namespace: &str,
        members: &[Arc<PreparedModule>],
        previous: Option<&Modules>,
    ) -> Result<LoadedGroup, Failed> {
        // A check outside a gateway, or a trial run of the Admin API, is not debugged.
        let is_served = !self.services.lacks_state && !self.services.is_isolated();
        let probed = is_served.then(|| debugging::add_probes(members)).flatten();
        let (probed, debuggee) = probed.unzip();
        let members = probed.as_deref().unwrap_or(members);
        let maps = maps(members);
        let script = script(members, &maps, &self.cache)?;
        let code = match script {
            Some(_) => BTreeMap::new(),
            None => bytecode(members, &maps, &self.cache)?,
        };
        let cpu = members.iter().map(|m| m.module.limits.cpu()).max();
        let cpu = debuggee.as_ref().map(|_| inspector::CPU_LIMIT).or(cpu);
        let memory = members.iter().map(|m| m.module.limits.memory()).max();
        let code = Arc::new(Code {
            owner: Owner::current(),
            namespace: namespace.into(),
            modules: code,
            script,
            #[cfg(feature = "wasm")]
            wasm: wasm::compile_files(members, &self.cache),
            socket_lifetime: lifetimes::socket_lifetime(members),
            background_identities: Arc::default(),
            has_thenables: lifetimes::has_thenables(members),
            bound_methods: usage::bound_methods(members),
            load_time: limits::load_time(cpu.unwrap_or_default()),
            maps: maps.clone(),
            names: members
                .iter()
                .map(|m| engine_name(&m.module.name))
                .collect(),
            top_level: top_level::collect(members).into(),
            memory: memory.unwrap_or(usize::MAX),
            config_schemas: OnceLock::new(),
            credentials: OnceLock::new(),
            identity_headers: OnceLock::new(),
            positions: OnceLock::new(),
            misnamed_hooks: OnceLock::new(),
            test: None,
            natives: None,
            isolated: self
                .services
                .host_environment
                .clone()
                .filter(|o| o.is_isolated()),
            debuggee,
        });
        let older = members.iter().find_map(|m| previous?.get(&m.module.name));
        let older = older.as_ref().map(|older| &*older.0.group);
        let group = Group::new(code, self.services.clone(), older).map_err(|failure| Failed {
            faults: vec![loading_failed(members, &maps, &failure)],
            is_out_of_time: matches!(failure, Failure::Limit(Limit::Cpu)),
        })?;
        let mentions_socket = members.iter().any(|m| m.accesses("webSocket"));
        let listeners = ListenerCount::default();
        let sockets = members.iter().map(|member| {
            let replaced = previous.and_then(|previous| previous.get(&member.module.name));
            let replaced = replaced.as_ref().map(|module| &*module.0.meta.sockets);
            ModuleSockets::new(mentions_socket, listeners.clone(), replaced).lease()
        });
        Ok(LoadedGroup {
            group,
            sockets: sockets.collect(),
        })
    }

    /// Creates a `JsModule` for each member of a loaded group.
    fn build_modules(
        &self,
        namespace: &str,
        since: CacheSince<'_>,
        members: &[Arc<PreparedModule>],
        loaded: &LoadedGroup,
    ) -> Result<Vec<(String, Arc<JsModule>)>, Vec<Fault>> {
        let group = &loaded.group;
        let isolation = members
            .iter()
            .map(|m| m.module.isolation)
            .max_by_key(|i| strictness(*i))
            .unwrap_or_default();
        let mentions_cf = members.iter().any(|m| m.accesses("cf"));
        let has_tracer = members.iter().any(|member| member.has_tracer());
        let compiled = members.iter().zip(group.exports()).enumerate();
        let compiled = compiled.map(|(index, (member, exports))| {
            let module = &member.module;
            let (hooks, handler) =
                handlers::choose(module, *exports).map_err(|fault| vec![fault])?;
            let metrics = if self.services.is_isolated() {
                Arc::default()
            } else {
                ModuleMetrics::for_module(namespace, &module.name)
            };
            if self.services.lacks_state {
                metrics.has_stand_in_stores.store(true, Relaxed);
            }
            metrics.init_counters(hooks, handler, module);
            let cache_owner = CacheOwner {
                namespace: namespace.to_owned(),
                private_module: module.private.then(|| module.name.clone()),
                shipped_plugin: module.package.clone().filter(|_| module.is_shipped()),
                created_at: since(module),
            };
            let meta = ModuleInfo {
                namespace: namespace.into(),
                name: module.name.as_str().into(),
                revision: member.revision,
                limits: debugging::limits(limits(module), module, &self.services),
                permissions: permissions(module),
                plugin: None,
                on_error: module.on_error,
                env: member.env.clone(),
                links: ServiceBindings::default(),
                mentions_cf,
                sockets: loaded.sockets[index].sockets().clone(),
                services: self.services.clone(),
                channel_scope: cache_owner.channel_scope(),
                cache: self.services.cache(cache_owner),
                maps: group.maps().clone(),
                metrics,
                failures: ModuleInfo::failure_rate_limit(),
                warnings: Arc::default(),
                read_secrets: Arc::default(),
                secret_values: self
                    .services
                    .secrets
                    .is_configuration()
                    .then(|| member.readable_secrets.clone()),
                index,
            };
            let inner = Inner {
                meta: Arc::new(meta),
                group: group.clone(),
                exports: member.hooks_with_assets(hooks),
                assets: member.assets(hooks),
                handler,
                scheduled: exports.scheduled,
                is_consumer: !module.consumes.is_empty(),
                is_v1: member.is_v1(),
                may_use_sent_request: sent_request::may_be_used(member, hooks),
                has_tracer,
                may_call_services: handlers::may_call_services(module, exports),
                isolation: debugging::isolation(isolation),
            };
            Ok((module.name.clone(), Arc::new(JsModule(Arc::new(inner)))))
        });
        let compiled = compiled.collect::<Result<Vec<_>, Vec<Fault>>>()?;
        // The revision is not known yet during preloading.
        if self.preloaded.is_none() {
            group.set_background_identities(lifetimes::background_identities(&compiled));
        }
        Ok(compiled)
    }
}

impl Engine {
    /// Creates an engine whose network and time are simulated.
    pub fn with_host_environment(
        host_environment: Arc<dyn crate::engine::host_environment::HostEnvironment>,
        state: Option<Arc<dyn DocumentStore>>,
        secrets: Option<Arc<dyn SecretStore>>,
    ) -> Self {
        Self::from_services(Services::new(state, secrets, Some(host_environment)))
    }

    /// Returns the outbound proxy of `fetch`.
    pub fn fetch_proxy(&self) -> Option<Arc<HttpsProxy>> {
        let client = self.services.proxied_client.load_full()?;
        Some(client.proxy.clone())
    }

    /// Sets the outbound proxy of `fetch`. A change discards the pooled tunnels.
    pub fn set_fetch_proxy(&self, proxy: Option<Arc<HttpsProxy>>) {
        if proxy != self.fetch_proxy() {
            let client = proxy.map(ProxiedClient::new).map(Arc::new);
            self.services.proxied_client.store(client);
        }
    }

    /// Like [`Self::compile`], but returns the modules that can run even if others have
    /// [errors](Modules::faults).
    pub fn compile_usable(
        &self,
        context: &NamespaceContext<'_>,
        sources: &[Source<'_>],
        previous: Option<&Modules>,
    ) -> Modules {
        // Dropping a load before the leases below exist would retire its modules' WebSockets.
        let mut loads = self.loads.for_namespace(context.namespace);
        let transpiling = self
            .preloaded
            .as_ref()
            .map(|_| self.loads.transpiling.lock());
        let (prepared, mut usable) = prepare_all(
            sources,
            &self.cache,
            previous,
            &loads,
            None,
            context.secrets,
            context.generations,
        );
        drop(transpiling);
        usable.remove(context.invalid.clone());
        if let Some(previous) = previous
            && !previous.faults().is_empty()
            && context.reason != CompileReason::Retry
        {
            usable.fail(usable.unchanged_faults(previous));
        }
        let modules = self.load_groups(context, &mut usable, previous, &mut loads);
        let is_out_of_time = modules.is_none();
        let modules = modules.unwrap_or_default();
        let mut warnings = Vec::new();
        for member in prepared.values() {
            warn_about_misspelt_hooks(member, &[], &mut warnings);
            legacy::warn_about_legacy_api(member, &mut warnings);
            warnings.extend(member.asset_warnings());
        }
        warnings.extend(
            modules
                .values()
                .filter_map(|m| handlers::unknown_position(m)),
        );
        let leases = modules.values().map(|module| module.0.meta.sockets.lease());
        Modules(Arc::new(Compiled {
            _socket_leases: leases.collect(),
            linked: links::link(&modules, previous.map(|previous| &previous.0.linked)),
            modules,
            prepared,
            warnings,
            faults: usable.faults,
            is_out_of_time,
        }))
    }

    /// Returns the stores for modules that run as layers in this engine's gateway.
    pub fn services_for_layers(&self) -> Arc<dyn std::any::Any + Send + Sync> {
        self.services.clone()
    }

    /// Returns the broadcast channels of this engine's modules.
    pub fn broadcasts(&self) -> &Arc<dgate_model::broadcast::Hub> {
        &self.services.broadcasts
    }

    /// Returns whether any module is running background work, such as `waitUntil` promises.
    pub fn has_background_work(&self) -> bool {
        Arc::strong_count(&self.services.background_tasks) > 1
    }
}

impl Modules {
    /// Finds a module by name.
    pub fn get(&self, name: &str) -> Option<Arc<JsModule>> {
        match self.0.linked.get(name) {
            Some(linked) => Some(linked.module.clone()),
            None => self.0.modules.get(name).cloned(),
        }
    }

    /// Returns whether one of `users` imports this module, and none of its exports looks like a
    /// misspelt hook. Used by `dgate-snapshot`.
    pub fn is_library_of(&self, name: &str, users: &[String]) -> bool {
        let engine_name = engine_name(name);
        let users = users.iter().filter_map(|user| self.0.prepared.get(user));
        let mut imports = users.flat_map(|user| specifiers(&user.transpiled));
        imports.any(|import| sibling(import, |found| found == engine_name).is_some())
            && self.0.warnings.iter().all(|warning| warning.module != name)
    }

    /// Returns a hint for fixing a module that exports no hook. Used by `dgate-snapshot`.
    pub fn hook_hint(&self, name: &str) -> String {
        let mut suggestions = Vec::new();
        if let Some(member) = self.0.prepared.get(name) {
            legacy::warn_about_legacy_api(member, &mut suggestions);
            warn_about_misspelt_hooks(member, &["fetch"], &mut suggestions);
        }
        match suggestions.into_iter().next() {
            Some(fault) => fault.detail,
            None => format!(
                "export one of `{}`, or a default object with `fetch`",
                HOOKS.map(|names| names[0]).join("`, `")
            ),
        }
    }

    /// Returns the exports that can never take effect, which are errors in new input. Used by
    /// `dgate-snapshot` and `dgate-program`.
    pub fn ineffective_exports(&self) -> Vec<Fault> {
        let modules = self.0.modules.values();
        modules
            .flat_map(|module| {
                [
                    handlers::unused_fetch(module),
                    handlers::invalid_position(module),
                ]
            })
            .flatten()
            .collect()
    }

    /// Returns a message for each hook that a module appears to have, but that is never called.
    /// They are errors in new input that lists the module, because a library may use such names.
    /// Used by `dgate-snapshot`.
    pub fn uncalled_hooks(&self, name: &str) -> Vec<String> {
        match (self.0.modules.get(name), self.0.prepared.get(name)) {
            (Some(module), Some(prepared)) => handlers::uncalled_hooks(module, prepared),
            _ => Vec::new(),
        }
    }

    /// Warnings, for example about an export that looks like a misspelt hook.
    pub fn warnings(&self) -> Vec<Fault> {
        self.0.warnings.clone()
    }
}

fn limits(module: &Module) -> Limits {
    Limits {
        cpu: module.limits.cpu(),
        wall: module.limits.wall(),
        is_default_wall_limit: module.limits.wall.is_none(),
        memory: module.limits.memory(),
        fetches: module.limits.fetches(),
    }
}

fn permissions(module: &Module) -> Permissions {
    Permissions {
        // Invalid entries are rejected when the resource is parsed. Any that remain grant no
        // access.
        net: module.permissions.net.as_ref().map(|entries| {
            let parsed = entries.iter().map(|entry| entry.parse());
            parsed.filter_map(Result::ok).collect()
        }),
        state: module.permissions.state.clone(),
        secrets: module.permissions.secrets.clone(),
        usage: module.permissions.usage.clone().unwrap_or_default(),
        may_choose_service: !module.private,
    }
}

fn maps(members: &[Arc<PreparedModule>]) -> Arc<SourceMaps> {
    let files = members.iter().map(|member| {
        let extension = match member.module.language {
            Language::JavaScript => ".js",
            _ => ".ts",
        };
        let file = SourceFile {
            extension,
            text: member.module.shared_code(),
            key: member.source_key,
            transpiled: member.transpiled.clone(),
            added_lines: if is_script(members) {
                Script::ADDED_LINES
            } else {
                0
            },
            inline: member.inline_map.clone(),
            reads_last_match: member.reads_last_match(),
            missing_members: member.missing_members(),
        };
        (member.module.name.clone(), file)
    });
    Arc::new(SourceMaps(files.collect()))
}

/// Wraps modules that are not stored, and so have no revision.
fn sources_without_revision<'a>(modules: impl IntoIterator<Item = &'a Module>) -> Vec<Source<'a>> {
    let revision = 0;
    modules
        .into_iter()
        .map(|module| Source { module, revision })
        .collect()
}

/// Compiles modules outside a gateway.
pub fn compile_alone<'a>(
    modules: impl IntoIterator<Item = &'a Module>,
) -> Result<Modules, Vec<Fault>> {
    let compiled = Engine::new().compile("default", &sources_without_revision(modules), None)?;
    for module in compiled.0.modules.values() {
        module.0.meta.sockets.set_standalone();
    }
    Ok(compiled)
}

/// Compiles a test file and its imports without running them. The test file must be first in
/// `modules`.
#[cfg(feature = "testing")]
pub(super) fn test(modules: &[Module], memory: usize) -> Result<Code, Vec<Fault>> {
    let test = modules.first().map(|module| &*module.name);
    let sources = sources_without_revision(modules);
    let cache = CodeCache::default();
    let (prepared, usable) = prepare_all(
        &sources,
        &cache,
        None,
        &[],
        test,
        &|_| None,
        &BTreeMap::new(),
    );
    if !usable.faults.is_empty() {
        return Err(usable.faults);
    }
    let members: Vec<_> = prepared.into_values().collect();
    let (probed, debuggee) = debugging::add_probes(&members).unzip();
    let members = probed.unwrap_or(members);
    if let Some(debuggee) = &debuggee {
        debuggee.allow_pauses();
    }
    let maps = maps(&members);
    Ok(Code {
        owner: Owner::current(),
        namespace: "test".into(),
        modules: bytecode(&members, &maps, &cache)?,
        script: None,
        #[cfg(feature = "wasm")]
        wasm: wasm::compile_files(&members, &cache),
        socket_lifetime: lifetimes::socket_lifetime(&members),
        background_identities: Arc::default(),
        has_thenables: lifetimes::has_thenables(&members),
        bound_methods: usage::bound_methods(&members),
        load_time: limits::load_time(dgate_model::resource::ModuleLimits::default().cpu()),
        maps,
        names: Vec::new(),
        top_level: Arc::default(),
        memory,
        config_schemas: OnceLock::new(),
        credentials: OnceLock::new(),
        identity_headers: OnceLock::new(),
        positions: OnceLock::new(),
        misnamed_hooks: OnceLock::new(),
        test: test.map(engine_name),
        natives: None,
        isolated: None,
        debuggee,
    })
}

/// The name of a module in the engine.
fn engine_name(name: &str) -> String {
    format!("./{name}")
}

fn strictness(isolation: Isolation) -> u8 {
    match isolation {
        Isolation::Thread => 2,
        Isolation::Request => 1,
        _ => 0,
    }
}

/// Transpiles all sources and checks their imports. Returns the transpiled modules, and the subset
/// that can be loaded. Only the module `test` may import `dgate/test`.
fn prepare_all(
    sources: &[Source<'_>],
    cache: &CodeCache,
    previous: Option<&Modules>,
    loads: &[Arc<LoadResult>],
    test: Option<&str>,
    secrets: Secrets<'_>,
    generations: &BTreeMap<String, u64>,
) -> (imports::PreparedModules, UsableModules) {
    let mut faults = Vec::new();
    let mut prepared = BTreeMap::new();
    for source in sources {
        let generation = generations.get(&source.module.name).copied().unwrap_or(0);
        match prepare(source, cache, previous, loads, secrets, generation) {
            Ok(member) => drop(prepared.insert(source.module.name.clone(), member)),
            Err(found) => faults.extend(found),
        }
    }
    let mut usable = UsableModules::new(prepared.clone());
    usable.fail(faults);
    let mut faults = Vec::new();
    for (name, member) in &usable.modules {
        check_imports(member, &prepared, test == Some(name.as_str()), &mut faults);
    }
    usable.fail(faults);
    (prepared, usable)
}

/// Analyzes a source and resolves its settings, unless `previous` or one of the `loads` contains it.
fn prepare(
    source: &Source<'_>,
    cache: &CodeCache,
    previous: Option<&Modules>,
    loads: &[Arc<LoadResult>],
    secrets: Secrets<'_>,
    generation: u64,
) -> Result<Arc<PreparedModule>, Vec<Fault>> {
    let module = source.module;
    let mut values = Env::resolve(&module.env, secrets);
    let permitted = module.permissions.secrets.iter().flatten();
    let readable_secrets: Arc<[Option<String>]> = permitted.map(|name| secrets(name)).collect();
    let cached = previous.and_then(|p| p.0.prepared.get(&module.name));
    let mut loaded = loads.iter().flat_map(|load| &load.members);
    let loaded = loaded.find(|member| member.module == *module);
    let unchanged = cached.filter(|cached| cached.module.assets == module.assets);
    let site = assets::prepare(module, unchanged.or(loaded), &mut values);
    if let Some(cached) = cached
        && cached.revision == source.revision
        && cached.module == *module
        && cached.env.values == values
        && cached.readable_secrets == readable_secrets
        && cached.generation == generation
    {
        return Ok(cached.clone());
    }
    if let Some(loaded) = loaded
        && loaded.env.values == values
    {
        // Another change may have used the revision number that was assumed during preloading.
        return Ok(Arc::new(PreparedModule {
            module: module.clone(),
            revision: source.revision,
            readable_secrets,
            generation,
            site,
            ..PreparedModule::clone(loaded)
        }));
    }
    let analysis = transpile::analyze(module, cache)?;
    Ok(Arc::new(PreparedModule {
        module: module.clone(),
        revision: source.revision,
        source_key: analysis.key,
        transpiled: analysis.transpiled,
        inline_map: analysis.inline_map,
        env: Env::from_declared(&module.namespace, &module.env, values),
        readable_secrets,
        generation,
        site,
    }))
}

/// The modules of a group from `previous`, if the group is unchanged.
fn reuse_group(
    members: &[Arc<PreparedModule>],
    previous: Option<&Modules>,
) -> Option<Vec<(String, Arc<JsModule>)>> {
    let previous = &previous?.0;
    let mut reused = Vec::with_capacity(members.len());
    for member in members {
        let before = previous.prepared.get(&member.module.name)?;
        if !Arc::ptr_eq(before, member) {
            return None;
        }
        let module = previous.modules.get(&member.module.name)?;
        reused.push((member.module.name.clone(), module.clone()));
    }
    // A group cannot be reused after a module is removed, because it still contains that module's
    // code.
    let (_, first) = reused.first()?;
    let group = &first.0.group;
    (group.size() == members.len()).then_some(reused)
}
