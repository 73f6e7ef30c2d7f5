//! Compiles the configuration state into a snapshot, and validates everything that involves more
//! than one resource. Unchanged parts of the previous snapshot are reused, including their
//! connections and plugin state. [`changes`] determines what to recompile.
//!
//! `Compiler` holds the long-lived settings, `Compilation` is the state of one run, and `Artifacts`
//! holds the reusable output. The *live* configuration is compiled first. Each active rollout
//! (canary release) then gets its own compilation for its *candidate*, the namespace with the
//! rollout's changes applied.
//!
//! A compilation always produces a snapshot that can serve requests. The snapshot lists the
//! resources that do not compile ([`errors`]), and the routes that need them respond with 503
//! ([`unavailable`]).

mod admin_routes;
mod app_route;
mod app_routes;
mod budgets;
mod cache_scopes;
mod certificates;
mod changes;
mod combinations;
mod consumers;
mod cost_modules;
mod destinations;
mod domains;
mod dropped_parameters;
mod entry_conditions;
mod env;
mod error_counters;
mod errors;
mod handler_order;
mod identity_headers;
mod ineffective_plugins;
#[cfg(feature = "js")]
mod jobs;
mod likely_mistakes;
mod lineage;
mod list_lengths;
mod matching;
mod module_edits;
mod module_plugins;
mod modules;
mod notices;
mod outdated;
mod path_rules;
mod plugin_handover;
mod plugin_paths;
mod plugin_schemas;
mod plugins;
mod preload;
mod queues;
mod references;
mod reordered;
mod rollout_changes;
mod rollouts;
mod route_info;
mod routes;
mod secrets;
mod service_summary;
mod services;
mod shared_plugins;
mod streams;
mod tables;
mod tcp_services;
mod unavailable;

use super::consumers::ConsumerVersion;
use super::{CompiledRoute, Snapshot, Table};
pub use admin_routes::AdminRoute;
pub use app_route::AppRoute;
use changes::Changes;
use combinations::{CombinationWarning, RouteProblems};
use dgate_core::internal::gateway::GatewayContext;
use dgate_core::internal::plugin::{LayerHost, PluginHost};
use dgate_core::internal::upstream::Resolvers;
use dgate_core::plugin::Setup;
use dgate_core::quota::Quota;
use dgate_core::upstream::Via;
use dgate_core::{PipelineLayer, Registry};
use dgate_model::config::PluginUse;
use dgate_model::input::Diagnostic;
use dgate_model::problem::{CompileReason, Problem, ProblemKind, Warning};
use dgate_model::resource::{self, Key, Kind, MissingResource, SharedMap, Spec, State, Stored};
pub(super) use domains::{Domains, MatchedDomain};
#[cfg(feature = "js")]
pub use env::module_hooks;
use http::Method;
#[cfg(feature = "js")]
pub use jobs::{Job, QueueConsumer};
pub use matching::Matching;
use modules::ModuleArtifacts;
pub(super) use modules::ModuleWithoutHooks;
pub use plugin_schemas::PluginSchemas;
pub(super) use plugins::ListedPlugin;
use plugins::{PluginArtifact, PluginArtifacts};
pub use preload::Preloaded;
pub use rollouts::CandidateError;
use rollouts::CandidateOrigin;
use routes::Routes;
use services::ServiceArtifact;
use shared_plugins::SharingKey;
use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock, Weak};
pub(super) use unavailable::unavailable_error;

/// The global settings that are compiled into routes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Globals {
    /// Plugins for every route.
    pub plugins: Vec<PluginUse>,
    /// The gateway's name in the `Via` header.
    pub via: Option<Via>,
}

/// Compiles the configuration state into a snapshot that can serve requests.
#[derive(Clone)]
pub struct Compiler {
    /// The shared token buckets, passed to every plugin and connected by the cluster.
    pub quota: Quota,
    /// The storage and shared values available to plugins.
    pub plugin_host: PluginHost,
    /// The gateway that reports the metrics and statistics of what is compiled.
    pub context: GatewayContext,
    /// The DNS resolvers shared by all services.
    pub resolvers: Arc<Resolvers>,
    /// Whether the application has obtained a [`Route`](super::Route). The route may outlive its
    /// snapshot, so upstreams are never retired.
    has_exported_routes: Arc<AtomicBool>,
    #[cfg(not(feature = "js"))]
    broadcasts: Arc<dgate_model::broadcast::Hub>,
    registry: Arc<Registry>,
    #[cfg(feature = "js")]
    engine: dgate_js::Engine,
    globals: Globals,
    /// Routes that the application adds to the `default` namespace.
    app_routes: Vec<Arc<app_route::AppRouteSource>>,
    /// The plugins of the application's layers, whose budgets and endpoints a snapshot lists too.
    layer_host: Weak<LayerHost>,
    /// The application's layers around each upstream attempt.
    upstream_layers: Vec<PipelineLayer>,
    /// Incremented when the global settings change. Routes from an older generation are not reused.
    generation: u64,
    /// Whether the process is known to have no HTTPS listener. This field and the following ones
    /// affect only checks of the configuration.
    pub lacks_tls: bool,
    /// Whether streams can terminate TLS without an HTTPS listener.
    pub has_stream_listeners: bool,
    /// The HTTP and HTTPS listener ports, or `None` if they are unknown until the listeners are
    /// bound.
    pub http_ports: Option<Vec<u16>>,
    /// Whether no other node can serve the configuration on ports that `http_ports` lacks.
    pub is_only_node: bool,
    /// Whether a restart loses all documents, although the gateway serves real clients.
    pub lacks_storage: bool,
    /// Whether a trusted proxy may serve HTTPS instead.
    pub is_behind_proxy: bool,
    /// Whether `proxy.tls.acme` was configured at startup without `on_demand`, which would support
    /// any pattern.
    pub has_acme: bool,
    /// The resources that settings other than global plugins need, each with the setting's name.
    pub settings_references: Vec<(Key, &'static str)>,
    /// The address of this node's Admin API, if it has no authentication.
    pub open_admin: Option<std::net::SocketAddr>,
    /// Whether the application has layers around the router, which may authenticate requests.
    pub has_application_layers: bool,
}

/// The outputs of a compilation, stored with their inputs so that the next compilation can reuse
/// unchanged ones.
#[derive(Clone, Default)]
pub(super) struct Artifacts {
    generation: u64,
    /// The state that was compiled.
    state: State,
    /// Whether some parts come from the candidate of a rollout, and so do not match `state`.
    has_candidate_artifacts: bool,
    tables: SharedMap<String, Arc<Table>>,
    services: SharedMap<String, SharedMap<Arc<str>, ServiceArtifact>>,
    modules: SharedMap<String, Arc<ModuleArtifacts>>,
    /// The services available to scheduled jobs, for namespaces in which a job may call one.
    #[cfg(feature = "js")]
    job_services: SharedMap<String, Arc<jobs::CallableServices>>,
    pub(super) modules_without_hooks: Vec<ModuleWithoutHooks>,
    consumers: SharedMap<String, Arc<ConsumerVersion>>,
    /// The compiled domains, or `None` if they need recompiling.
    domains: Option<Arc<Domains>>,
    /// The compiled streams, or `None` if they need recompiling.
    streams: Option<Arc<super::streams::Streams>>,
    routes: SharedMap<String, Routes>,
    /// The candidate's routes, if `has_candidate_artifacts` is set. Only their cached responses are
    /// reused.
    candidate_routes: SharedMap<String, Routes>,
    plugins: PluginArtifacts,
    /// The candidate's plugins, if `has_candidate_artifacts` is set. Unchanged resources reuse its
    /// `module/NAME` instances.
    candidate_plugins: PluginArtifacts,
    app: app_routes::AppRouteArtifacts,
    /// Warnings about probably unintended values, by resource.
    likely_mistakes: SharedMap<Key, Vec<Warning>>,
    consumer_limits: budgets::ConsumerLimits,
    /// Warnings about asset rules that skip an access check, by namespace. Some are outdated values.
    asset_rewrites: SharedMap<String, Vec<(Warning, Option<Problem>)>>,
    /// Whether no known listener or proxy serves the target of `redirect_https`.
    pub(super) lacks_https: bool,
    /// Warnings about route hosts and paths that requests are unlikely to reach.
    unreachable: SharedMap<Key, Vec<(Warning, String)>>,
    /// The routes whose plugins do not work together.
    plugin_problems: SharedMap<Key, Arc<RouteProblems>>,
    /// The routes whose plugin order depends on the consumers.
    ordered_by_consumers: SharedMap<Key, ()>,
    /// The services with `require_auth`.
    requiring_auth: SharedMap<Key, ()>,
    /// The warnings for `plugin_problems`, which are also included in `notices`.
    combination_warnings: Vec<CombinationWarning>,
    /// Warnings about a specific field, each with the field's JSON pointer.
    pub(super) notices: Vec<(Warning, String)>,
    /// The errors of the resources that do not compile.
    errors: Vec<Problem>,
    closed_admin_routes: admin_routes::ClosedRoutes,
    /// The routes that respond with 503 because of `errors`, or that are in `closed_admin_routes`.
    unavailable_routes: BTreeSet<Key>,
    /// Whether a module of a change exceeded its CPU limit, after which no more modules are loaded.
    has_slow_module: bool,
    /// The outdated values that the compiler has found. Plugins keep their own.
    outdated: SharedMap<Key, Arc<Vec<Problem>>>,
    /// The outdated values that depend on other plugins, which each compilation finds again.
    outdated_combinations: HashMap<Key, Vec<Problem>>,
}

impl Compiler {
    /// Creates a compiler with these plugins and settings.
    pub fn new(registry: Arc<Registry>, globals: Globals) -> Self {
        Self {
            registry,
            #[cfg(feature = "js")]
            engine: dgate_js::Engine::new(),
            #[cfg(not(feature = "js"))]
            broadcasts: Arc::default(),
            globals,
            app_routes: Vec::new(),
            layer_host: Weak::new(),
            upstream_layers: Vec::new(),
            quota: Quota::default(),
            plugin_host: PluginHost::default(),
            context: GatewayContext::current(),
            resolvers: Arc::default(),
            has_exported_routes: Arc::default(),
            generation: 0,
            lacks_tls: false,
            has_stream_listeners: false,
            http_ports: None,
            is_only_node: false,
            lacks_storage: false,
            is_behind_proxy: false,
            has_acme: false,
            settings_references: Vec::new(),
            open_admin: None,
            has_application_layers: false,
        }
    }

    /// Sets the layers around each upstream attempt.
    pub fn with_upstream_layers(mut self, layers: Vec<PipelineLayer>) -> Self {
        self.upstream_layers = layers;
        self
    }

    /// Offers the storage, counters and secrets of configured plugins and modules to the
    /// application's layers, for as long as the result exists.
    pub fn create_layer_host(&mut self) -> Arc<LayerHost> {
        #[cfg(feature = "js")]
        let modules = Some(self.engine.services_for_layers());
        #[cfg(not(feature = "js"))]
        let modules = None;
        let host = LayerHost::new(self.plugin_host.clone(), self.quota.clone(), modules);
        self.layer_host = Arc::downgrade(&host);
        host
    }

    /// The engine for modules.
    #[cfg(feature = "js")]
    pub fn engine(&self) -> &dgate_js::Engine {
        &self.engine
    }

    /// Sets the engine for modules.
    #[cfg(feature = "js")]
    pub fn with_engine(mut self, engine: dgate_js::Engine) -> Self {
        self.engine = engine;
        self
    }

    /// The broadcast channels of modules.
    pub fn broadcasts(&self) -> &Arc<dgate_model::broadcast::Hub> {
        cfg_select! {
            feature = "js" => self.engine.broadcasts(),
            _ => &self.broadcasts,
        }
    }

    /// The available plugins.
    pub fn registry(&self) -> &Arc<Registry> {
        &self.registry
    }

    /// The global settings.
    pub fn globals(&self) -> &Globals {
        &self.globals
    }

    /// Returns a copy of the compiler that uses the given global settings.
    pub fn with_globals(&self, globals: Globals) -> Self {
        Self {
            globals,
            generation: self.generation + 1,
            ..self.clone()
        }
    }

    /// Compiles the configuration state into a snapshot, reusing unchanged parts of `previous`.
    ///
    /// # Errors
    /// Returns every problem found in the configuration.
    pub fn compile(
        &self,
        state: &State,
        previous: Option<&Snapshot>,
    ) -> Result<Snapshot, Vec<Problem>> {
        let snapshot = self.compile_for(CompileReason::Change, state, previous);
        match snapshot.errors() {
            [] => Ok(snapshot),
            errors => Err(errors.to_vec()),
        }
    }

    /// Like [`Self::compile`], but returns a snapshot even if the state has
    /// [errors](Snapshot::errors).
    pub fn compile_for(
        &self,
        reason: CompileReason,
        state: &State,
        previous: Option<&Snapshot>,
    ) -> Snapshot {
        let _entered = self.context.enter();
        let reusable = previous.map(|previous| previous.reusable_for(state));
        let mut snapshot = self.compile_resources(reason, state, reusable.as_deref(), None);
        self.add_candidates(reason, &mut snapshot, state, previous);
        snapshot
    }

    /// Compiles the resources of a state, without its rollouts. Only a candidate has an `origin`.
    fn compile_resources(
        &self,
        reason: CompileReason,
        state: &State,
        old: Option<&Artifacts>,
        origin: Option<CandidateOrigin<'_>>,
    ) -> Snapshot {
        self.with_compilation(reason, state, old, origin, |mut run| {
            let snapshot = run.snapshot();
            run.check_consumer_limits();
            run.hide_secrets_in_messages();
            run.artifacts.errors = run.problems;
            Snapshot {
                artifacts: run.artifacts,
                ..snapshot
            }
        })
    }

    /// Runs `work` on a new compilation of the changes since `old`, or since a candidate's previous
    /// version.
    fn with_compilation<T>(
        &self,
        reason: CompileReason,
        state: &State,
        old: Option<&Artifacts>,
        origin: Option<CandidateOrigin<'_>>,
        work: impl FnOnce(Compilation<'_>) -> T,
    ) -> T {
        let _entered = self.context.enter();
        let empty = Artifacts::default();
        // A candidate contains only part of the state, so it cannot start from the live version.
        let base = origin.map_or(old, |origin| origin.previous_version);
        let base = base.filter(|base| base.is_base_for(state, self));
        let older_candidate = origin.and(base);
        let base = base.unwrap_or(&empty);
        let changes = &Changes::since(base, state);
        work(Compilation {
            compiler: self,
            reason,
            state,
            changes,
            old,
            live: origin.map(|origin| origin.live),
            older_candidate,
            shared_plugins: HashMap::new(),
            paired: HashSet::new(),
            artifacts: Artifacts {
                generation: self.generation,
                state: state.clone(),
                ..base.without(changes)
            },
            problems: Vec::new(),
            failed: HashSet::new(),
            prepared: HashSet::new(),
            complete_services: HashMap::new(),
            inherited_secrets: HashMap::new(),
        })
    }
}

impl Artifacts {
    /// The tags of a compiled resource.
    pub(super) fn tags_of(&self, key: &Key) -> &[String] {
        self.state.get(key).map_or(&[], |stored| stored.spec.tags())
    }

    /// Warnings about the compiled resources.
    pub(super) fn warnings(&self) -> impl Iterator<Item = &Warning> {
        let modules = self.modules.values().flat_map(|m| &m.warnings);
        let services = self.services.values().flat_map(|all| all.values());
        let asset_rewrites = self.asset_rewrites.values().flatten();
        modules
            .chain(self.domains.iter().flat_map(|all| &all.warnings))
            .chain(self.modules_without_hooks.iter().map(|h| &h.warning))
            .chain(self.likely_mistakes.values().flatten())
            .chain(self.consumer_limits.warnings.values().flatten())
            .chain(asset_rewrites.map(|(warning, _)| warning))
            .chain(self.notices.iter().map(|(warning, _)| warning))
            .chain(services.flat_map(|s| &s.warnings))
    }
}

/// A single compilation.
struct Compilation<'a> {
    compiler: &'a Compiler,
    reason: CompileReason,
    state: &'a State,
    changes: &'a Changes<'a>,
    old: Option<&'a Artifacts>,
    /// The live version, if this is a candidate.
    live: Option<&'a Artifacts>,
    /// The previous version of this candidate, if the compilation starts from it.
    older_candidate: Option<&'a Artifacts>,
    /// The live plugins that have already been paired with a changed plugin in the candidate.
    paired: HashSet<(Option<Key>, usize)>,
    /// The stateless plugins that this compilation has created for routes.
    shared_plugins: HashMap<SharingKey, Arc<PluginArtifact>>,
    /// The output, initialized with the artifacts that the changes do not affect.
    artifacts: Artifacts,
    problems: Vec<Problem>,
    /// The owner and list index of each plugin that could not be created.
    failed: HashSet<(Option<Key>, usize)>,
    /// The inherited plugins that are known to be up to date. A configuration can be too large to
    /// compare again for each route.
    prepared: HashSet<(Option<Key>, usize)>,
    /// All services of a namespace, once a route or a job has needed them.
    complete_services: HashMap<String, Arc<references::NamespaceServices>>,
    /// The secrets that the plugins of a namespace or service reference. `None` is the key for
    /// global plugins.
    inherited_secrets: HashMap<Option<Key>, Vec<Arc<Stored>>>,
}

impl<'a> Compilation<'a> {
    /// Returns the resources of one kind that need compiling.
    fn changed(&self, kind: Kind) -> impl Iterator<Item = (&'a Key, &'a Arc<Stored>)> + use<'a> {
        let state = self.state;
        let changes = self.changes;
        changes
            .keys_of_kind(kind)
            .filter_map(move |key| Some((key, state.get(key)?)))
    }

    /// Returns whether the state contains only part of `namespace`. A candidate for another
    /// namespace includes only the secrets from `default`.
    fn is_partial_namespace(&self, namespace: &str) -> bool {
        namespace == "default"
            && self.live.is_some()
            && self.state.of_kind(Kind::Namespace).count() > 1
    }

    /// Compiles the changed resources in dependency order, and collects errors in `problems`.
    fn snapshot(&mut self) -> Snapshot {
        self.warn_of_likely_mistakes();
        self.find_outdated_values();
        let global = self.plugins(None, &self.compiler.globals.plugins, &Setup::default());
        self.consumers();
        for kind in [Kind::Secret, Kind::Collection] {
            for (key, _) in self.changed(kind) {
                self.namespace_of(key);
                self.check_durability(key);
            }
        }
        for (key, stored) in self.changed(Kind::Service) {
            let Spec::Service(spec) = &stored.spec else {
                continue;
            };
            self.namespace_of(key);
            self.compile_service(key, stored, spec);
        }
        self.modules();
        for (key, stored) in self.changed(Kind::Route) {
            if let Spec::Route(spec) = &stored.spec {
                self.compile_route(key, stored, spec, &global);
            }
        }
        self.compile_app_routes(&global);
        self.artifacts
            .modules_without_hooks
            .sort_by(|a, b| a.warning.key.cmp(&b.warning.key));
        self.validate_unused_plugins();
        self.check_references();
        #[cfg(feature = "js")]
        self.job_services();
        for namespace in self.changes.namespaces() {
            if self.state.get(&Key::namespace(namespace)).is_some()
                || self.artifacts.routes.get(namespace).is_some()
                || namespace == "default" && !self.compiler.app_routes.is_empty()
            {
                self.compile_table(namespace, &global);
            }
        }
        self.close_admin_routes();
        self.disable_broken_routes(&global);
        let domains = match self.artifacts.domains.clone() {
            Some(unchanged) => unchanged,
            None => Arc::new(self.build_around_errors(Self::domains)),
        };
        self.artifacts.domains = Some(domains.clone());
        self.artifacts.notices = self.notices(&domains.matches);
        self.check_combinations();
        #[cfg(feature = "js")]
        self.check_asset_rewrites();
        Snapshot {
            revision: self.state.revision(),
            via: self.compiler.globals.via.clone(),
            fallback: self
                .artifacts
                .tables
                .get("default")
                .map(|table| domains.fallback_site(table)),
            sites: domains
                .matches
                .values()
                .iter()
                .map(|_| OnceLock::new())
                .collect(),
            streams: self.streams(&domains),
            layer_host: self.compiler.layer_host.clone(),
            has_app_layers: self.compiler.has_application_layers,
            http_ports: self
                .compiler
                .http_ports
                .clone()
                .filter(|_| self.compiler.is_only_node),
            domains,
            ..Snapshot::default()
        }
    }

    fn problem(
        &mut self,
        key: &Key,
        pointer: impl Into<String>,
        detail: impl Into<String>,
        kind: ProblemKind,
    ) {
        let problem = Problem::invalid(key, pointer, detail);
        self.problems.push(Problem { kind, ..problem });
    }

    fn invalid(&mut self, key: &Key, pointer: impl Into<String>, detail: impl Into<String>) {
        self.problem(key, pointer, detail, ProblemKind::Invalid);
    }

    /// Like [`Self::invalid`], for an error that has a kind.
    fn report(&mut self, key: &Key, error: Diagnostic) {
        self.problems.push(Problem::from_diagnostic(key, error));
    }

    /// Reports a conflict between the values at `pointer` in two resources.
    fn conflict(&mut self, key: &Key, other: Key, pointer: &str, detail: String) {
        self.problem(key, pointer, detail, ProblemKind::Conflict);
        if let Some(problem) = self.problems.last_mut() {
            problem.other = Some(other);
        }
    }

    /// The namespace of a resource. If it does not exist, this reports a problem and returns an
    /// empty namespace, so that other errors are found too.
    fn namespace_of(&mut self, key: &Key) -> Arc<Stored> {
        if let Some(found) = self.state.get(&Key::namespace(&key.namespace)) {
            return found.clone();
        }
        let name = &key.namespace;
        let mut error = MissingResource(Key::namespace(name)).at("/namespace");
        error.detail += &format!(": declare it, in a file as `namespaces: [{{ name: {name} }}]`");
        self.report(key, error);
        Arc::new(Stored::placeholder(name))
    }

    fn method(&mut self, key: &Key, pointer: &str, text: &str) -> Option<Method> {
        resource::method(text)
            .map_err(|error| self.invalid(key, pointer, error.to_string()))
            .ok()
    }
}
