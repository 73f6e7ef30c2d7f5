//! Compiles modules to hooks, one namespace at a time, because modules import each other. If no
//! module of a namespace has changed, all are reused with their runtimes.

use super::Compilation;
use super::queues::QueueConsumers;
use super::rollout_changes::{modules_given_secrets, reconfigured_modules};
use super::secrets::are_same_versions;
use dgate_core::hook::{HookSet, Hooks};
use dgate_core::internal::plugin::HeaderPattern;
use dgate_model::config::EntryPosition;
use dgate_model::config::nearest;
use dgate_model::input::Diagnostic;
#[cfg(feature = "js")]
use dgate_model::input::Span;
use dgate_model::problem::{CompileReason, Problem, Warning};
use dgate_model::resource::{self, Key, Kind, MissingResource, Spec, Stored};
use dgate_model::shipped;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

/// A module in a route's `modules` list that is only a library of another listed module.
#[derive(Clone)]
pub struct ModuleWithoutHooks {
    /// The warning about the route.
    pub warning: Warning,
    pub module: Key,
}

/// A placeholder for a listed module that runs only through an import. It is a single instance,
/// because routes compare modules by pointer.
#[cfg(feature = "js")]
pub(super) static IMPORTED: std::sync::LazyLock<Arc<dyn Hooks>> = std::sync::LazyLock::new(|| {
    struct Imported;
    impl Hooks for Imported {
        fn points(&self) -> HookSet {
            HookSet::NONE
        }
    }
    Arc::new(Imported)
});

impl super::Snapshot {
    /// Returns the warnings about a module that have a position in its source.
    pub fn source_warnings(&self, module: &Key) -> Vec<Diagnostic> {
        let modules = self.artifacts.modules.get(&module.namespace);
        let all = modules
            .into_iter()
            .flat_map(|modules| &modules.source_warnings);
        let own = all.filter(|(key, _)| key == module);
        own.map(|(_, warning)| warning.clone()).collect()
    }
}

#[cfg(feature = "js")]
fn fault_position(fault: &dgate_js::Fault) -> Option<Span> {
    let (line, column) = fault.position?;
    Some(Span::new(line as usize, column as usize))
}

/// Returns a fault's message, after its position in the source.
#[cfg(feature = "js")]
fn describe_fault(fault: &dgate_js::Fault) -> String {
    match fault_position(fault) {
        Some(position) => format!("{position}: {}", fault.detail),
        None => fault.detail.clone(),
    }
}

/// The modules of a namespace with the resources from which they were compiled.
pub(super) struct ModuleArtifacts {
    pub(super) stored: Vec<Arc<Stored>>,
    /// The secrets referenced in the modules' `env` and `permissions`.
    pub(super) secrets: Vec<Arc<Stored>>,
    /// The modules that can run.
    hooks: BTreeMap<String, Arc<dyn Hooks>>,
    /// The modules that were left out because of their bindings or permissions.
    invalid: BTreeSet<String>,
    /// See [`Compilation::module_generations`].
    pub(super) generations: BTreeMap<String, u64>,
    /// The errors in the modules' code.
    errors: Vec<Problem>,
    /// The exports that can never take effect, which are errors only in new input.
    outdated: Vec<Problem>,
    /// Whether any module can pass a service to `ctx.next`. Only then can a route depend on all
    /// services.
    pub(super) may_choose_services: bool,
    pub(super) warnings: Vec<Warning>,
    /// The warnings that have a position in the source, each with its module.
    source_warnings: Vec<(Key, Diagnostic)>,
    #[cfg(feature = "js")]
    pub(super) compiled: dgate_js::Modules,
    #[cfg(feature = "js")]
    schedule: Arc<[Trigger]>,
}

impl ModuleArtifacts {
    /// Whether the named module can pass a service to `ctx.next`.
    #[cfg(feature = "js")]
    pub(super) fn may_call_services(&self, name: &str) -> bool {
        let module = self.compiled.get(name);
        module.is_some_and(|module| module.may_call_services())
    }

    #[cfg(not(feature = "js"))]
    pub(super) fn may_call_services(&self, _: &str) -> bool {
        false
    }
}

impl super::Artifacts {
    /// Returns a compiled module. The pointer changes whenever its code, settings or imports
    /// change.
    pub(super) fn module(&self, namespace: &str, name: &str) -> Option<&Arc<dyn Hooks>> {
        self.modules.get(namespace)?.hooks.get(name)
    }

    /// Returns the hooks that run the module's JavaScript, which excludes serving static assets.
    pub(super) fn javascript_hooks(&self, namespace: &str, name: &str) -> HookSet {
        #[cfg(feature = "js")]
        if let Some(modules) = self.modules.get(namespace)
            && let Some(module) = modules.compiled.get(name)
        {
            return module.javascript_hooks();
        }
        self.exported_hooks(namespace, name)
    }

    #[cfg(feature = "js")]
    pub(super) fn exported_position(&self, namespace: &str, name: &str) -> Option<EntryPosition> {
        let module = self.modules.get(namespace)?.compiled.get(name)?;
        module.exported_position()
    }

    #[cfg(not(feature = "js"))]
    pub(super) fn exported_position(&self, _: &str, _: &str) -> Option<EntryPosition> {
        None
    }

    /// The hooks that a module runs as an item of a route's `modules`.
    pub(crate) fn exported_hooks(&self, namespace: &str, name: &str) -> HookSet {
        let modules = self.modules.get(namespace);
        #[cfg(feature = "js")]
        let hooks = modules.and_then(|all| {
            let module = all.compiled.get(name)?;
            Some(
                dgate_js::JsModule::clone(&module)
                    .with_completion_hook()
                    .exports(),
            )
        });
        #[cfg(not(feature = "js"))]
        let hooks = modules.and_then(|all| Some(all.hooks.get(name)?.points()));
        hooks.unwrap_or(HookSet::NONE)
    }
}

/// An entry in a module's `schedule`.
#[cfg(feature = "js")]
pub struct Trigger {
    pub key: Key,
    /// The cron expression as written.
    pub text: String,
    /// The position in the `schedule` list.
    pub index: usize,
    pub cron: resource::Cron,
}

impl ModuleArtifacts {
    #[cfg(feature = "js")]
    pub(super) fn exports_authenticate(&self, name: &str) -> bool {
        self.compiled
            .get(name)
            .is_some_and(|module| module.exports_authenticate())
    }

    /// Whether a module exports `authenticate` here, but does not in `newer`.
    #[cfg(feature = "js")]
    pub(super) fn loses_authenticate(&self, newer: &Self, name: &str) -> bool {
        self.compiled.loses_authenticate(&newer.compiled, name)
    }

    #[cfg(not(feature = "js"))]
    pub(super) fn loses_authenticate(&self, _: &Self, _: &str) -> bool {
        false
    }

    #[cfg(not(feature = "js"))]
    pub(super) fn exports_authenticate(&self, _: &str) -> bool {
        false
    }

    #[cfg(feature = "js")]
    fn is_library_of(&self, name: &str, users: &[String]) -> bool {
        self.compiled.is_library_of(name, users)
    }

    #[cfg(not(feature = "js"))]
    fn is_library_of(&self, _: &str, _: &[String]) -> bool {
        false
    }

    /// The valid items of a module's `identityHeaders` export.
    #[cfg(feature = "js")]
    pub(super) fn identity_headers(&self, name: &str) -> Vec<HeaderPattern> {
        let module = self.compiled.get(name);
        module.map_or_else(Vec::new, |module| module.identity_headers().patterns)
    }

    #[cfg(not(feature = "js"))]
    pub(super) fn identity_headers(&self, _: &str) -> Vec<HeaderPattern> {
        Vec::new()
    }

    /// Builds the warning for a module in a route's `modules` that exports no hook, or
    /// `authenticate`.
    fn no_hook_warning(&self, module: &str, route: &Key) -> Warning {
        if self.exports_authenticate(module) {
            let detail = format!(
                "module `{module}` exports `authenticate`, which is not called for the `modules` of route `{}`: list `module/{module}` in `plugins` instead, or rename the function if it is not a hook",
                route.name
            );
            return Warning {
                key: route.clone(),
                detail,
            };
        }
        let detail = format!(
            "module `{module}` exports no hook, so it does nothing on route `{}`",
            route.name
        );
        #[cfg(feature = "js")]
        let detail = format!("{detail}: {}", self.compiled.hook_hint(module));
        Warning {
            key: route.clone(),
            detail,
        }
    }
}

#[cfg(feature = "js")]
impl super::Snapshot {
    /// Returns the schedule entries of all live modules.
    pub fn triggers(&self) -> impl Iterator<Item = &Trigger> {
        self.artifacts
            .modules
            .values()
            .flat_map(|modules| &*modules.schedule)
    }

    /// Returns the live version of a module.
    pub fn module(&self, key: &Key) -> Option<Arc<dgate_js::JsModule>> {
        self.artifacts
            .modules
            .get(&key.namespace)?
            .compiled
            .get(&key.name)
    }
}

#[cfg(feature = "js")]
fn sources(stored: &[Arc<Stored>]) -> Vec<dgate_js::Source<'_>> {
    let sources = stored.iter().filter_map(|stored| match &stored.spec {
        Spec::Module(module) => Some(dgate_js::Source {
            module,
            revision: stored.revision,
        }),
        _ => None,
    });
    sources.collect()
}

impl Compilation<'_> {
    /// Compiles the modules in each affected namespace.
    pub(super) fn modules(&mut self) {
        let mut all: BTreeMap<&str, Vec<Arc<Stored>>> = BTreeMap::new();
        let state = self.state;
        let mut consumers = BTreeMap::new();
        for (key, stored) in self.changed(Kind::Module) {
            self.namespace_of(key);
            if let Spec::Module(module) = &stored.spec {
                self.check_env(key, "/env", &module.env);
                let consumers = consumers
                    .entry(&key.namespace)
                    .or_insert_with(|| QueueConsumers::new(state, &key.namespace));
                self.check_consumes(key, module, consumers);
                for (at, name) in module.required_collections().iter().enumerate() {
                    let collection = Key::new(Kind::Collection, &*key.namespace, name);
                    self.check_dependency(key, format!("/permissions/state/{at}"), collection);
                }
            }
            all.entry(&key.namespace).or_default().push(stored.clone());
        }
        for (namespace, stored) in all {
            let existing = self.old.and_then(|o| o.modules.get(namespace));
            let names = stored
                .iter()
                .flat_map(|module| super::secrets::names_in_resource(module));
            let secrets = self.find_secrets(namespace, names.collect());
            #[cfg(feature = "js")]
            self.check_private_bindings(namespace, &stored);
            let reported = self.problems.iter().map(|problem| &problem.key);
            let invalid: BTreeSet<_> = reported
                .filter(|key| key.kind == Kind::Module && key.namespace == namespace)
                .map(|key| key.name.clone())
                .collect();
            let generations = self.module_generations(namespace);
            let artifact = match existing {
                Some(existing)
                    if are_same_versions(&existing.stored, &stored)
                        && are_same_versions(&existing.secrets, &secrets)
                        && existing.invalid == invalid
                        && existing.generations == generations
                        && (existing.errors.is_empty() || self.reason != CompileReason::Retry) =>
                {
                    existing.clone()
                }
                _ if self.artifacts.has_slow_module => continue,
                existing => {
                    let previous = existing.map(|existing| &**existing);
                    Arc::new(self.compile_modules(
                        namespace,
                        stored,
                        secrets,
                        invalid,
                        generations,
                        previous,
                    ))
                }
            };
            self.problems.extend_from_slice(&artifact.errors);
            for problem in &artifact.outdated {
                self.report_outdated(problem.clone());
            }
            self.artifacts
                .modules
                .insert(namespace.to_owned(), artifact);
        }
    }

    /// Returns a number for each module, which changes when an unchanged module needs new engines.
    /// A global may hold a value from `ctx.config` or a route's `env`, so engines must not outlive a
    /// secret, or serve both versions of a rollout that gives them different values.
    fn module_generations(&self, namespace: &str) -> BTreeMap<String, u64> {
        let Some(base) = self.live.or(self.old) else {
            return BTreeMap::new();
        };
        let modules = base.modules.get(namespace);
        let mut generations = modules
            .map(|all| all.generations.clone())
            .unwrap_or_default();
        let mut rollouts = base.state.active_rollouts();
        let rollout = rollouts.find(|rollout| rollout.settings.namespace == namespace);
        let renewed = match rollout {
            Some(rollout) if self.live.is_some() => reconfigured_modules(rollout, base, self.state),
            // The commit of a rollout keeps the candidate's engines.
            _ if base.has_candidate_artifacts => BTreeSet::new(),
            _ => {
                let secrets = self.state.of_kind_in_namespace(Kind::Secret, namespace);
                let edited = secrets.filter(|(key, new)| {
                    base.state
                        .get(key)
                        .is_some_and(|old| old.spec.sensitive() != new.spec.sensitive())
                });
                let edited = edited.map(|(key, _)| key.name.clone()).collect();
                modules_given_secrets(self.state, base, namespace, &edited)
            }
        };
        let candidate = self.live.and(rollout).map(|rollout| rollout.id);
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        for name in renewed {
            let generation = generations.entry(name.to_string()).or_default();
            *generation = hasher.hash_one((*generation, candidate));
        }
        generations.retain(|name, _| {
            self.state
                .get(&Key::new(Kind::Module, namespace, name.as_str()))
                .is_some()
        });
        generations
    }

    #[cfg(feature = "js")]
    fn check_private_bindings(&mut self, namespace: &str, stored: &[Arc<Stored>]) {
        for binding in dgate_js::private_bindings(&sources(stored)) {
            let key = Key::new(Kind::Module, namespace, binding.module);
            let pointer = dgate_model::config::join("/env", binding.name);
            self.invalid(&key, pointer, binding.detail);
        }
    }

    #[cfg(feature = "js")]
    fn compile_modules(
        &mut self,
        namespace: &str,
        stored: Vec<Arc<Stored>>,
        secrets: Vec<Arc<Stored>>,
        invalid: BTreeSet<String>,
        generations: BTreeMap<String, u64>,
        previous: Option<&ModuleArtifacts>,
    ) -> ModuleArtifacts {
        use dgate_js::{Fault, NamespaceContext, Source};
        use dgate_model::shipped::copies;

        let sources = sources(&stored);
        let cache_epoch = |module: &resource::Module| {
            let cache_owner = if module.private {
                Key::new(Kind::Module, namespace, &*module.name)
            } else {
                Key::namespace(namespace)
            };
            let owner = self.state.get(&cache_owner);
            owner.map_or(time::OffsetDateTime::UNIX_EPOCH, |owner| owner.created_at)
        };
        let context = NamespaceContext {
            namespace,
            since: &cache_epoch,
            secrets: &|name: &str| self.secret(namespace, name),
            reason: self.reason,
            invalid: &invalid,
            generations: &generations,
        };
        let previous = previous.map(|p| &p.compiled);
        let compiled = self
            .compiler
            .engine
            .compile_usable(&context, &sources, previous);
        self.artifacts.has_slow_module = compiled.is_out_of_time();
        let key = |fault: &Fault| Key::new(Kind::Module, namespace, &*fault.module);
        let errors = compiled.faults().iter().map(|fault| Problem {
            diagnostic_kind: fault.kind.clone(),
            source_position: fault_position(fault),
            ..Problem::invalid(&key(fault), "/source", describe_fault(fault))
        });
        let errors = errors.collect();
        let outdated = compiled.ineffective_exports();
        let outdated = outdated
            .iter()
            .map(|fault| Problem::invalid(&key(fault), "/source", describe_fault(fault)))
            .collect();
        let hooks = sources.iter().filter_map(|source| {
            let name = &source.module.name;
            let module: Arc<dyn Hooks> = compiled.get(name)?;
            Some((name.clone(), module))
        });
        let mut schedule = Vec::new();
        for Source { module, .. } in &sources {
            if compiled.get(&module.name).is_none() {
                continue;
            }
            let texts = module.schedule.iter().enumerate();
            let unique = texts.filter(|(at, text)| !module.schedule[..*at].contains(text));
            schedule.extend(unique.filter_map(|(index, text)| {
                Some(Trigger {
                    key: Key::new(Kind::Module, namespace, &*module.name),
                    text: text.clone(),
                    index,
                    cron: resource::Cron::parse(text).ok()?,
                })
            }));
        }
        let as_warning = |fault| Warning {
            key: key(fault),
            detail: describe_fault(fault),
        };
        let faults = compiled.warnings();
        let mut warnings: Vec<_> = faults.iter().map(as_warning).collect();
        let mut source_warnings = Vec::new();
        for fault in faults.iter().filter(|fault| fault.position.is_some()) {
            let mut warning = Diagnostic::new("/source", Span::NONE, describe_fault(fault));
            warning.source_position = fault_position(fault);
            source_warnings.push((key(fault), warning));
        }
        for Source { module, .. } in &sources {
            let key = Key::new(Kind::Module, &module.namespace, &module.name);
            if let Some(detail) = copies::replacement(&module.source).map(copies::warning) {
                warnings.push(Warning { key, detail });
            }
        }
        ModuleArtifacts {
            invalid,
            generations,
            errors,
            outdated,
            may_choose_services: compiled.may_choose_services(),
            secrets,
            schedule: schedule.into(),
            hooks: hooks.collect(),
            warnings,
            source_warnings,
            stored,
            compiled,
        }
    }

    #[cfg(not(feature = "js"))]
    fn compile_modules(
        &mut self,
        _: &str,
        stored: Vec<Arc<Stored>>,
        secrets: Vec<Arc<Stored>>,
        invalid: BTreeSet<String>,
        generations: BTreeMap<String, u64>,
        _: Option<&ModuleArtifacts>,
    ) -> ModuleArtifacts {
        let detail = "this build has no module runtime: build with feature `js`";
        let keys = stored.iter().map(|stored| stored.spec.key());
        ModuleArtifacts {
            errors: keys.map(|key| Problem::invalid(&key, "", detail)).collect(),
            stored,
            secrets,
            hooks: BTreeMap::new(),
            invalid,
            generations,
            outdated: Vec::new(),
            may_choose_services: false,
            warnings: Vec::new(),
            source_warnings: Vec::new(),
        }
    }

    /// The error for a reference to a module, if the module does not exist.
    pub(super) fn missing_module_error(&self, namespace: &str, name: &str) -> Option<Diagnostic> {
        if self
            .state
            .get(&Key::new(Kind::Module, namespace, name))
            .is_some()
        {
            return None;
        }
        let modules = self.state.of_kind_in_namespace(Kind::Module, namespace);
        let hint = match nearest(name, modules.map(|(key, _)| key.name.as_str())) {
            Some(near) => format!(", did you mean `{near}`?"),
            None => shipped::find(&format!("{}{name}", shipped::PREFIX))
                .map(|plugin| format!(": {}", plugin.usage_hint()))
                .unwrap_or_default(),
        };
        let mut error = MissingResource::new(Kind::Module, namespace, name).at("");
        error.detail += &hint;
        Some(error)
    }

    /// The modules that a route lists, outermost first. `None` if one does not exist or does not
    /// compile.
    pub(super) fn listed_modules(
        &mut self,
        key: &Key,
        spec: &resource::Route,
    ) -> Option<Vec<Arc<dyn Hooks>>> {
        if self.has_too_many_modules(key, spec.modules.len()) {
            return None;
        }
        let mut found = Vec::with_capacity(spec.modules.len());
        for (at, name) in spec.modules.iter().enumerate() {
            let pointer = format!("/modules/{at}");
            if let Some(env) = spec.module_env.get(name) {
                self.check_env(key, &format!("{pointer}/env"), env);
            }
            if spec.modules[..at].contains(name) {
                self.invalid(key, pointer, format!("module `{name}` is listed twice"));
            } else if let Some(error) = self.missing_module_error(&key.namespace, name) {
                self.report(key, error.below(&pointer));
            } else if let Some(modules) = self.artifacts.modules.get(&key.namespace).cloned()
                && let Some(hooks) = modules.hooks.get(name)
            {
                let has_hooks =
                    self.artifacts.exported_hooks(&key.namespace, name) != HookSet::NONE;
                let module = Key::new(Kind::Module, &*key.namespace, &**name);
                self.check_shipped_requirements(key, spec, &module, &pointer);
                if !has_hooks || modules.exports_authenticate(name) {
                    let warning = modules.no_hook_warning(name, key);
                    let module = module.clone();
                    let is_library = modules.is_library_of(name, &spec.modules);
                    // The route would look protected, and accept every request.
                    if is_library && !modules.exports_authenticate(name) {
                        let usage = ModuleWithoutHooks { warning, module };
                        self.artifacts.modules_without_hooks.push(usage);
                    } else {
                        self.report_outdated(Problem {
                            other: Some(module),
                            ..Problem::invalid(key, pointer, warning.detail)
                        });
                    }
                }
                #[cfg(feature = "js")]
                if modules.compiled.runs_through_import(name, &spec.modules) {
                    // DGate 1 always ran the first listed module. A migrated route may rely on it
                    // for access control, so warn that its hooks are skipped.
                    if at == 0 && has_hooks {
                        let detail = format!(
                            "the hooks of module `{name}` do not run, because a later module imports it: call them there, and list that module first"
                        );
                        self.artifacts
                            .modules_without_hooks
                            .push(ModuleWithoutHooks {
                                warning: Warning {
                                    key: key.clone(),
                                    detail,
                                },
                                module,
                            });
                    }
                    found.push(IMPORTED.clone());
                    continue;
                }
                #[cfg(feature = "js")]
                if has_hooks {
                    let mut details = modules.compiled.uncalled_hooks(name);
                    if let Some(compiled) = modules.compiled.get(name) {
                        details.extend(compiled.identity_headers().errors);
                    }
                    for detail in details {
                        let detail = format!("module `{name}`: {detail}");
                        self.report_outdated(Problem {
                            other: Some(module.clone()),
                            ..Problem::invalid(key, format!("/modules/{at}"), detail)
                        });
                    }
                }
                found.push(hooks.clone());
            }
        }
        (found.len() == spec.modules.len()).then_some(found)
    }

    /// Reports a shipped plugin in a route's `modules` that lacks its variables.
    fn check_shipped_requirements(
        &mut self,
        key: &Key,
        route: &resource::Route,
        module_key: &Key,
        pointer: &str,
    ) {
        let state = self.state;
        let Some(Spec::Module(module)) = state.get(module_key).map(|stored| &stored.spec) else {
            return;
        };
        let usage = resource::ModuleUsage {
            module,
            config: &serde_json::Value::Null,
            secret_fields: &[],
            route_env: route.module_env.get(&module.name),
        };
        for unmet in usage.unmet_requirements() {
            self.report_outdated(Problem {
                other: Some(module_key.clone()),
                ..Problem::invalid(key, pointer, unmet.detail)
            });
        }
    }
}

#[cfg(all(test, not(feature = "js")))]
mod tests {
    use super::super::{Compiler, Globals};
    use dgate_model::resource::{Language, Module, Namespace, Spec, State};
    use std::sync::Arc;

    #[test]
    fn reports_a_missing_module_runtime() {
        let mut state = State::default();
        let now = time::OffsetDateTime::UNIX_EPOCH;
        let namespace = serde_json::from_value::<Namespace>(serde_json::json!({"name": "default"}));
        state.put(Spec::Namespace(namespace.unwrap()), now);
        let module = Module::new("default", "m", Language::TypeScript, "");
        state.put(Spec::Module(Box::new(module)), now);
        let compiler = Compiler::new(Arc::default(), Globals::default());
        let problems = compiler.compile(&state, None).err().unwrap();
        assert_eq!(problems.len(), 1);
        assert!(problems[0].detail.contains("feature `js`"));
    }
}

#[cfg(feature = "js")]
impl Compilation<'_> {
    /// Reports the `_redirects` rules that skip an access check. Searches only changed namespaces.
    pub(super) fn check_asset_rewrites(&mut self) {
        for namespace in self.changes.namespaces() {
            let artifacts = &mut self.artifacts;
            let mut warnings = Vec::new();
            if let Some(modules) = artifacts.modules.get(namespace)
                && let Some(table) = artifacts.tables.get(namespace)
            {
                let with_assets = modules
                    .stored
                    .iter()
                    .filter(|stored| stored.spec.assets().is_some());
                for key in with_assets.map(|stored| stored.spec.key()) {
                    if let Some(module) = modules.compiled.get(&key.name) {
                        warnings
                            .extend(crate::access::asset_rewrite_warnings(table, &key, &module));
                    }
                }
            }
            if warnings.is_empty() {
                artifacts.asset_rewrites.remove(namespace);
            } else {
                artifacts
                    .asset_rewrites
                    .insert(namespace.to_owned(), warnings);
            }
        }
        let found = self.artifacts.asset_rewrites.values().flatten();
        for problem in found.filter_map(|(_, outdated)| outdated.clone()) {
            let all = &mut self.artifacts.outdated_combinations;
            all.entry(problem.key.clone()).or_default().push(problem);
        }
    }
}
