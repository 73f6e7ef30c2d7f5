//! The single configuration writer. It keeps the last compiled state as the base for the next
//! change.

use dgate_ledger::{PlannedChange, Rejection};
use dgate_model::config::{Diagnostic, Span};
use dgate_model::problem::{CompileReason, Problem, ProblemKind, Warning};
use dgate_model::resource::{Key, Kind, State};
use dgate_snapshot::{Compiler, Globals, Snapshot};
use std::sync::Arc;

/// The compiler state on which the next change builds. A clone can compile without the lock, but
/// cannot activate its results.
#[derive(Clone)]
pub(super) struct Writer {
    pub(super) compiler: Compiler,
    /// The last compiled snapshot. It serves requests once its changeset is durable.
    pub(super) compiled: Arc<Snapshot>,
    /// False while `compiled` is still the initial empty snapshot.
    pub(super) has_compiled: bool,
    /// See [`Control::allow_bypasses`](super::Control::allow_bypasses).
    pub(super) allows_bypasses: bool,
    /// See [`Control::allow_outdated_values`](super::Control::allow_outdated_values).
    pub(super) allows_outdated_values: bool,
    sequence: u64,
}

/// The result of compiling a state.
pub(super) enum CompileOutcome {
    /// The state needs no new snapshot.
    Unchanged,
    /// The new snapshot, and a new compiler if the global settings changed.
    Compiled(Arc<Snapshot>, Option<Box<Compiler>>),
}

/// A state with the snapshot that serves it.
#[must_use = "nothing serves it before `Control::activate`"]
pub(super) struct Activation {
    /// A sequence number that prevents an older activation from replacing a newer one.
    pub(super) sequence: u64,
    pub(super) state: Arc<State>,
    pub(super) snapshot: Arc<Snapshot>,
}

/// Rejects the errors and outdated values of the routes that the application defines. Unlike a stored
/// resource, such a route cannot be repaired while the gateway runs.
pub(super) fn check_routes_in_code(state: &State, first: &Snapshot) -> Result<(), Rejection> {
    let mut problems = first.outdated_values();
    problems.extend_from_slice(first.errors());
    problems.retain(|problem| {
        problem.key.kind == Kind::Route
            && problem.kind != ProblemKind::Conflict
            && state.get(&problem.key).is_none()
    });
    if problems.is_empty() {
        return Ok(());
    }
    Err(Rejection::from_problems(problems, &|_| None))
}

impl Writer {
    pub(super) fn new(compiler: Compiler, compiled: Arc<Snapshot>) -> Self {
        Self {
            compiler,
            compiled,
            has_compiled: false,
            allows_bypasses: false,
            allows_outdated_values: false,
            sequence: 0,
        }
    }

    /// Returns how to compile a change. A restore and the first change after startup also load
    /// modules that were accepted earlier, and one of them must not stop the others.
    pub(super) fn reason_for(&self, planned: &PlannedChange, current: &State) -> CompileReason {
        if planned.is_admins_restore() || !self.has_compiled && current.revision() > 0 {
            return CompileReason::Stored;
        }
        CompileReason::Change
    }

    /// Compiles a state that must be served, whatever its errors.
    pub(super) fn compile_stored(&self, state: &State) -> Arc<Snapshot> {
        let previous = Some(&*self.compiled);
        Arc::new(
            self.compiler
                .compile_for(CompileReason::Stored, state, previous),
        )
    }

    /// Returns the snapshot of `current`, with which a change is compared.
    ///
    /// At startup there is none yet, so this compiles one from the parts of `reusable`. It lacks the
    /// global plugins, because they come from the configuration file and are never stored.
    pub(super) fn baseline(&self, current: &State, reusable: &Snapshot) -> Arc<Snapshot> {
        if self.has_compiled {
            return self.compiled.clone();
        }
        let compiler = self.compiler.with_globals(Globals {
            plugins: Vec::new(),
            ..self.compiler.globals().clone()
        });
        Arc::new(compiler.compile_for(CompileReason::Stored, current, Some(reusable)))
    }

    /// Checks the first snapshot for errors that no stored resource causes, and that only the
    /// configuration file or the application can repair.
    pub(super) fn check_settings(&self, state: &State, first: &Snapshot) -> Result<(), Rejection> {
        let mut outdated = first.outdated_values();
        outdated.retain(|problem| problem.key.is_globals());
        if !outdated.is_empty() && !self.allows_outdated_values {
            let locate = |_: &Key| Some("/proxy".to_owned());
            return Err(Rejection::from_problems(outdated, &locate));
        }
        if first.errors().is_empty() {
            return check_routes_in_code(state, first);
        }
        let without_plugins = self.baseline(state, first);
        let is_stored = |key: &Key| state.get(key).is_some();
        let mut in_code = without_plugins.errors().to_vec();
        in_code.retain(|error| !error.other.iter().chain([&error.key]).any(is_stored));
        if !in_code.is_empty() {
            return Err(Rejection::from_problems(in_code, &|_| None));
        }
        let from_plugins = first.errors_since(&without_plugins);
        if !from_plugins.is_empty() {
            return Err(global_plugin_rejection(from_plugins));
        }
        check_routes_in_code(state, first)
    }

    /// Makes a committed state the base of the next change. Pass the result to
    /// [`Control::activate`](super::Control::activate).
    pub(super) fn advance(&mut self, state: Arc<State>, outcome: CompileOutcome) -> Activation {
        if let CompileOutcome::Compiled(snapshot, compiler) = outcome {
            self.set_compiled(snapshot);
            if let Some(compiler) = compiler {
                self.compiler = *compiler;
            }
        }
        self.sequence += 1;
        Activation {
            sequence: self.sequence,
            snapshot: self.compiled.clone(),
            state,
        }
    }

    fn set_compiled(&mut self, snapshot: Arc<Snapshot>) {
        super::log::new_global_warnings(&self.compiled, &snapshot);
        super::log::changed_errors(&self.compiled, &snapshot);
        self.compiled = snapshot;
        if self.has_compiled {
            return;
        }
        self.has_compiled = true;
        // Stored routes are not part of any changeset, so log their warnings here.
        let modules = self.compiled.modules_without_hooks(None);
        super::log::possible_errors(modules.iter().map(|module| &module.warning));
    }

    /// Adds the compiler warnings and the remaining errors that concern the input's resources.
    pub(super) fn add_warnings(
        &self,
        planned: &mut PlannedChange,
        current: &State,
        snapshot: &Snapshot,
    ) {
        let new_rollout = planned.new_rollout(current);
        let is_in_input = |key: &Key| planned.input_pointers.contains_key(key);
        for error in snapshot
            .errors()
            .iter()
            .filter(|error| is_in_input(&error.key))
        {
            planned.warnings.push(Warning {
                key: error.key.clone(),
                detail: format!("it does not compile: {}", error.detail),
            });
        }
        for route in snapshot.unavailable_routes() {
            let is_new = self.has_compiled && !self.compiled.unavailable_routes().contains(route);
            if (is_new || is_in_input(route)) && !snapshot.is_closed_admin_route(route) {
                let detail = "it responds with 503, because it needs a resource that does not compile: `dgate status` names it";
                planned.warnings.push(Warning {
                    key: route.clone(),
                    detail: detail.to_owned(),
                });
            }
        }
        // A restore or a rollback can make a value outdated in a resource that it does not write.
        if !planned.is_new_input() && self.has_compiled {
            let outdated = snapshot.outdated_values_since(&self.compiled).into_iter();
            let elsewhere = outdated.filter(|problem| !is_in_input(&problem.key));
            let warnings = elsewhere.map(|Problem { key, detail, .. }| Warning { key, detail });
            planned.warnings.extend(warnings);
        }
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
}

/// Returns the error for global plugins that do not work with the stored state.
fn global_plugin_rejection(problems: Vec<Problem>) -> Rejection {
    let at_plugins = |found: Diagnostic| {
        let detail = format!(
            "`proxy.plugins` conflicts with the stored resources: {}",
            found.detail
        );
        Diagnostic::new("/proxy/plugins", Span::NONE, detail).with_kind(found.kind)
    };
    let found = Rejection::from_problems(problems, &|_| None).into_diagnostics();
    Rejection::Invalid(found.into_iter().map(at_plugins).collect())
}
