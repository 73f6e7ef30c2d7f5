//! The single configuration writer. It compiles a planned state and keeps the result as the base
//! for the next change.

use super::rollout;
use super::stale::Stale;
use dgate_ledger::{PlannedChange, Rejection, references};
use dgate_model::problem::Problem;
use dgate_model::resource::PLUGIN_RECORDS;
use dgate_model::resource::{Key, Kind, Spec, State};
use dgate_snapshot::{Compiler, Globals, Preloaded, Snapshot};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

const LOG_TARGET: &str = "dgate::control::writer";

/// The compiler state on which the next change builds. A clone can compile without the lock, but
/// cannot activate its results.
#[derive(Clone)]
pub(super) struct Writer {
    pub(super) compiler: Compiler,
    /// The last compiled snapshot. It serves requests once its changeset is durable.
    pub(super) compiled: Arc<Snapshot>,
    /// False while `compiled` is still the initial empty snapshot.
    pub(super) has_compiled: bool,
    stale: Option<Arc<Stale>>,
    sequence: u64,
}

/// The result of compiling a state.
pub(super) enum CompileOutcome {
    /// The state needs no new snapshot.
    Unchanged,
    /// The new snapshot, and a new compiler if the global settings changed.
    Compiled(Arc<Snapshot>, Option<Box<Compiler>>),
    /// The stored state does not compile, so this snapshot comes from an older revision.
    Older(Arc<Snapshot>, Stale),
    /// This node cannot compile the cluster's committed state, for example because it runs a
    /// different release. It keeps its last snapshot and continues to replicate the log.
    Failed(String),
}

/// A state with the snapshot that serves it.
#[must_use = "nothing serves it before `Control::activate`"]
pub(super) struct Activation {
    /// A sequence number that prevents an older activation from replacing a newer one.
    pub(super) sequence: u64,
    pub(super) state: Arc<State>,
    pub(super) snapshot: Arc<Snapshot>,
    pub(super) stale: Option<Arc<Stale>>,
}

impl From<Rejection> for CompileOutcome {
    fn from(error: Rejection) -> Self {
        Self::Failed(error.to_string())
    }
}

impl Writer {
    pub(super) fn new(compiler: Compiler, compiled: Arc<Snapshot>) -> Self {
        Self {
            compiler,
            compiled,
            has_compiled: false,
            stale: None,
            sequence: 0,
        }
    }

    /// Compiles the planned state if the configuration or the global settings change. Adds the
    /// warnings to the plan.
    pub(super) fn compile(
        &self,
        planned: &mut PlannedChange,
        globals: Option<Globals>,
        current: &State,
        deletes: Option<Key>,
    ) -> Result<CompileOutcome, Rejection> {
        // Unchanged settings must not trigger a compilation, because an older revision may be in
        // use.
        let globals = globals.filter(|new| new != self.compiler.globals());
        let next = match planned.configuration() {
            Some(next) => next,
            None if globals.is_some() => current,
            None => return Ok(CompileOutcome::Unchanged),
        };
        check_before_compiling(planned, current, next)?;

        let deleted = deletes.clone();
        let new_compiler = globals.map(|globals| self.compiler.with_globals(globals));
        let compiler = new_compiler.as_ref().unwrap_or(&self.compiler);
        let mut snapshot = compiler
            .compile(next, Some(&self.compiled))
            .map_err(|problems| compile_rejection(planned, deletes, problems))?;

        let new_rollout = planned
            .rollout
            .filter(|id| !current.rollouts().contains_key(id));
        if let Some(id) = new_rollout
            && let Some(error) = snapshot.candidate_errors.remove(&id)
        {
            return Err(rollout::rejection(error, &planned.input_pointers));
        }
        check_modules_have_hooks(planned, &snapshot, new_rollout)?;
        add_warnings(planned, &snapshot, new_rollout);
        super::site::warn_if_site_unaffected(planned, current, deleted.as_ref());
        Ok(CompileOutcome::Compiled(
            Arc::new(snapshot),
            new_compiler.map(Box::new),
        ))
    }

    /// Loads the modules that [`Self::compile`] would load.
    pub(super) fn preload(
        &self,
        planned: &PlannedChange,
        current: &State,
        retried: &[Key],
    ) -> Preloaded {
        let Some(next) = planned.configuration() else {
            return Preloaded::default();
        };
        if check_before_compiling(planned, current, next).is_err() {
            return Preloaded::default();
        }
        self.compiler.preload(next, &self.compiled, retried)
    }

    /// Rejects a change that removes `authenticate` from a module whose plugin entries are
    /// unchanged, or that edits a namespace's plugin without the right to change the namespace.
    pub(super) fn check_module_plugins(
        &self,
        planned: &PlannedChange,
        current: &State,
        outcome: &CompileOutcome,
    ) -> Result<(), Rejection> {
        let CompileOutcome::Compiled(snapshot, _) = outcome else {
            return Ok(());
        };
        for module in snapshot.edited_namespace_modules(&self.compiled) {
            if !planned.may_write_namespace(&module.namespace) {
                return Err(Rejection::Forbidden(format!(
                    "only the role `admin` can change {module} or the modules connected to it by imports and bindings, \
                     because the namespace lists it in `plugins`: ask an admin"
                )));
            }
        }
        let compiled = self.has_compiled.then_some(&*self.compiled);
        let problems = self
            .compiler
            .lost_authentication(current, compiled, snapshot);
        if !problems.is_empty() {
            return Err(located_rejection(planned, problems));
        }
        Ok(())
    }

    /// Rejects a new write that gives a plugin an outdated value. Only admins can reintroduce one
    /// through an undo or restore, because the value may exceed a team's permissions.
    pub(super) fn check_outdated_fields(
        &self,
        planned: &PlannedChange,
        outcome: &CompileOutcome,
    ) -> Result<(), Rejection> {
        let CompileOutcome::Compiled(snapshot, _) = outcome else {
            return Ok(());
        };
        if !planned.is_new_write() && !planned.has_scope() {
            return Ok(());
        }
        let problems = snapshot.new_outdated_fields(&self.compiled);
        if !problems.is_empty() {
            return Err(located_rejection(planned, problems));
        }
        Ok(())
    }

    /// Rejects a team's change that makes a plugin open a new local path, which could expose files
    /// such as the admin keys.
    pub(super) fn check_local_paths(
        &self,
        planned: &PlannedChange,
        outcome: &CompileOutcome,
    ) -> Result<(), Rejection> {
        let CompileOutcome::Compiled(snapshot, _) = outcome else {
            return Ok(());
        };
        if !planned.has_scope() {
            return Ok(());
        }
        for (key, plugin) in snapshot.plugins_with_new_paths(&self.compiled) {
            if planned.is_author_restricted_to(&key.namespace) {
                return Err(Rejection::Forbidden(format!(
                    "plugin `{plugin}` of {key} would open a new path on the gateway's machine: only a user without \
                     `namespaces` can set that"
                )));
            }
        }
        Ok(())
    }

    /// Compiles a state, optionally with new global settings.
    pub(super) fn compile_state(
        &self,
        state: &State,
        globals: Option<Globals>,
    ) -> Result<CompileOutcome, Rejection> {
        let compiler = globals.map(|globals| self.compiler.with_globals(globals));
        let snapshot = compiler
            .as_ref()
            .unwrap_or(&self.compiler)
            .compile(state, Some(&self.compiled))
            .map_err(|problems| Rejection::from_problems(problems, &|_| None))?;
        Ok(CompileOutcome::Compiled(
            Arc::new(snapshot),
            compiler.map(Box::new),
        ))
    }

    /// Makes a committed state the base of the next change. Pass the result to
    /// [`Control::activate`](super::Control::activate).
    pub(super) fn advance(&mut self, state: Arc<State>, outcome: CompileOutcome) -> Activation {
        match outcome {
            CompileOutcome::Unchanged => {}
            CompileOutcome::Compiled(snapshot, compiler) => {
                self.set_compiled(snapshot);
                self.stale = None;
                if let Some(compiler) = compiler {
                    self.compiler = *compiler;
                }
            }
            CompileOutcome::Older(snapshot, stale) => {
                self.set_compiled(snapshot);
                self.set_stale(stale);
            }
            CompileOutcome::Failed(reason) => {
                let newest = state.revision();
                let serving = self.compiled.revision();
                tracing::error!(
                    target: LOG_TARGET,
                    newest,
                    serving,
                    reason,
                    "this node cannot compile the configuration of the cluster"
                );
                self.set_stale(Stale {
                    newest,
                    serving,
                    reason,
                });
            }
        }
        self.sequence += 1;
        Activation {
            sequence: self.sequence,
            snapshot: self.compiled.clone(),
            stale: self.stale.clone(),
            state,
        }
    }

    fn set_compiled(&mut self, snapshot: Arc<Snapshot>) {
        super::log::new_global_warnings(&self.compiled, &snapshot);
        self.compiled = snapshot;
        if self.has_compiled {
            return;
        }
        self.has_compiled = true;
        // Stored routes are not part of any changeset, so log their warnings here.
        let modules = self.compiled.modules_without_hooks(None);
        super::log::possible_errors(modules.iter().map(|module| &module.warning));
    }

    /// Marks the snapshot as stale, and suspends its candidates because their rollouts may have
    /// ended.
    fn set_stale(&mut self, stale: Stale) {
        self.compiled.splits().for_each(|split| split.suspend());
        self.stale = Some(Arc::new(stale));
    }
}

/// Converts problems to a rejection that includes their positions in the input.
pub(super) fn located_rejection(planned: &PlannedChange, mut problems: Vec<Problem>) -> Rejection {
    // An owner may be an automated client, which needs to know which resource to omit.
    if planned.has_owner() {
        for problem in &mut problems {
            if let Some(cause) = indirect_cause(planned, problem) {
                problem.other = Some(cause);
            }
        }
    }
    Rejection::from_problems(problems, &|key| planned.input_pointers.get(key).cloned())
}

/// For a problem in a stored resource, finds its nearest dependency among the input resources.
fn indirect_cause(planned: &PlannedChange, problem: &Problem) -> Option<Key> {
    let is_in_input = |key: &Key| planned.input_pointers.contains_key(key);
    if is_in_input(&problem.key) || problem.other.as_ref().is_some_and(is_in_input) {
        return None;
    }
    let next = planned.configuration()?;
    let mut seen = BTreeSet::new();
    let mut waiting = VecDeque::from([problem.key.clone()]);
    while let Some(key) = waiting.pop_front() {
        if is_in_input(&key) {
            return Some(key);
        }
        if let Some(stored) = next.get(&key)
            && seen.insert(key)
        {
            // Skip namespaces: every resource depends on its namespace, so that dependency does not
            // identify the cause.
            let dependencies = references(&stored.spec).into_iter();
            waiting.extend(dependencies.filter(|key| key.kind != Kind::Namespace));
        }
    }
    None
}

/// Returns the rejection for a state that does not compile. If a deletion is the only cause, the
/// rejection lists the referring resources.
fn compile_rejection(
    planned: &PlannedChange,
    deleted: Option<Key>,
    problems: Vec<Problem>,
) -> Rejection {
    let Some(key) = deleted.filter(|_| !planned.has_owner()) else {
        return located_rejection(planned, problems);
    };
    // The configuration file may refer to the resource, which then cannot be deleted either.
    if problems.iter().all(|problem| problem.key.is_globals()) {
        let by = vec![Key::globals()];
        return Rejection::Referenced { key, by };
    }
    // Only the compiler can detect references from plugin configurations.
    if problems
        .iter()
        .all(|problem| problem.other.as_ref() == Some(&key))
    {
        let referrers: BTreeSet<Key> = problems.into_iter().map(|problem| problem.key).collect();
        let by = referrers.into_iter().collect();
        return Rejection::Referenced { key, by };
    }
    located_rejection(planned, problems)
}

fn check_before_compiling(
    planned: &PlannedChange,
    current: &State,
    next: &State,
) -> Result<(), Rejection> {
    check_reserved_namespace(planned, current, next)?;
    check_collection_schemas(planned, current, next)?;
    #[cfg(feature = "js")]
    check_module_sizes(planned, current, next)?;
    Ok(())
}

fn check_reserved_namespace(
    planned: &PlannedChange,
    current: &State,
    next: &State,
) -> Result<(), Rejection> {
    let reserved = Key::namespace(PLUGIN_RECORDS);
    let is_created = current.get(&reserved).is_none() && next.get(&reserved).is_some();
    if is_created && planned.is_strict_about(&reserved) {
        let detail = "this namespace is reserved for the records of plugins: choose another name";
        let problem = Problem::invalid(&reserved, "/name", detail);
        return Err(located_rejection(planned, vec![problem]));
    }
    Ok(())
}

/// Rejects a write that introduces a schema that could exhaust the memory during validation. Stored
/// schemas only get a warning. Only admins can reintroduce one through an undo or restore, or by
/// bypassing document validation.
fn check_collection_schemas(
    planned: &PlannedChange,
    current: &State,
    next: &State,
) -> Result<(), Rejection> {
    if !planned.is_new_write() && !planned.has_scope() {
        return Ok(());
    }
    for (key, old) in current.differences(next) {
        let Some(Spec::Collection(new)) = next.get(key).map(|stored| &stored.spec) else {
            continue;
        };
        let old = old.map(|stored| &stored.spec);
        let is_unchanged = matches!(old, Some(Spec::Collection(old)) if old.schema == new.schema);
        if !is_unchanged && let Some(detail) = new.recursion_problem() {
            let problem = Problem::invalid(key, "/schema", detail);
            return Err(located_rejection(planned, vec![problem]));
        }
    }
    Ok(())
}

/// Rejects a new write of a module that would take too much memory to compile. Stored modules only
/// get a warning.
#[cfg(feature = "js")]
fn check_module_sizes(
    planned: &PlannedChange,
    current: &State,
    next: &State,
) -> Result<(), Rejection> {
    let written_keys = planned
        .input_pointers
        .keys()
        .filter(|key| key.kind == Kind::Module && planned.is_strict_about(key));
    let written_specs = written_keys.filter_map(|key| Some(&next.get(key)?.spec));
    let new_rollout = planned
        .rollout
        .filter(|id| !current.rollouts().contains_key(id));
    let rollout = new_rollout.and_then(|id| next.rollouts().get(&id));
    let candidates = rollout
        .into_iter()
        .flat_map(|rollout| rollout.candidate.0.iter());
    for spec in written_specs.chain(candidates) {
        if let Spec::Module(module) = spec
            && let Some(detail) = dgate_js::size_problem(module)
        {
            let problem = Problem::invalid(&spec.key(), "/source", &detail);
            return Err(located_rejection(planned, vec![problem]));
        }
    }
    Ok(())
}

/// Rejects a new write that uses a module without hooks. Stored resources only get a warning.
fn check_modules_have_hooks(
    planned: &PlannedChange,
    snapshot: &Snapshot,
    new_rollout: Option<u64>,
) -> Result<(), Rejection> {
    let is_written = |key: &Key| {
        let is_in_candidate = new_rollout.is_some() && planned.input_pointers.contains_key(key);
        is_in_candidate || planned.is_strict_about(key)
    };
    let problems: Vec<_> = snapshot
        .modules_without_hooks(new_rollout)
        .iter()
        .filter_map(|usage| usage.problem(is_written))
        .collect();
    if !problems.is_empty() {
        return Err(located_rejection(planned, problems));
    }
    Ok(())
}

/// Adds the compiler warnings that concern the input's resources.
fn add_warnings(planned: &mut PlannedChange, snapshot: &Snapshot, new_rollout: Option<u64>) {
    let is_in_input = |key: &Key| planned.input_pointers.contains_key(key);
    for warning in snapshot.warnings_of(new_rollout) {
        if is_in_input(&warning.key) {
            planned.warnings.push(warning.clone());
        }
    }
    planned
        .warnings
        .extend(snapshot.warnings_caused_by(new_rollout, is_in_input));
    if let Some(id) = new_rollout {
        planned.warnings.extend(snapshot.rollout_warnings(id));
    }
    // These warnings belong to the resource that uses the module, and the input may have only the
    // module.
    for usage in snapshot.modules_without_hooks(new_rollout) {
        if is_in_input(&usage.module) && !is_in_input(&usage.warning.key) {
            planned.warnings.push(usage.warning.clone());
        }
    }
}
