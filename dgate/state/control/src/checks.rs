//! Decides whether a change is accepted. The configuration file, the Admin API and applications all
//! get these checks.
//!
//! A change is judged by what it adds, so a broken resource or an outdated value that is already
//! stored never blocks it:
//!
//! | The change adds | New input | An admin's rollback | An admin's restore |
//! | --- | --- | --- | --- |
//! | an error, or a working route's use of a broken resource | rejected | rejected | rejected if a working route would fail |
//! | an outdated value, an authentication bypass, or a route to the open Admin API | rejected | a warning | a warning |

use super::writer::{CompileOutcome, Writer};
use super::{Control, rollout};
use dgate_ledger::{PlannedChange, Rejection, references};
use dgate_model::problem::{Problem, ProblemKind};
use dgate_model::resource::{Key, Kind, State};
use dgate_snapshot::{Globals, Snapshot};
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

impl Control {
    /// Accepts outdated values in new input. For a gateway that serves nothing, and is only built to
    /// list them.
    pub fn allow_outdated_values(&self) {
        self.writer.lock().allows_outdated_values = true;
    }

    /// Compiles and checks a planned change, if the configuration or the global settings change.
    /// Adds the compiler's warnings to the plan. `deletes` is the key of a change that is a single
    /// deletion.
    pub(super) fn compile_change(
        &self,
        writer: &Writer,
        planned: &mut PlannedChange,
        globals: Option<Globals>,
        deletes: Option<Key>,
    ) -> Result<CompileOutcome, Rejection> {
        let current = self.committed();
        let outcome = self.compile_on(writer, &current, planned, globals, deletes)?;
        if let CompileOutcome::Compiled(snapshot, _) = &outcome {
            check_local_paths(planned, &writer.compiled, snapshot)?;
            check_module_plugins(writer, planned, &current, snapshot)?;
        }
        super::exposure::check(writer, planned, &current, &outcome)
            .map_err(|problems| located_rejection(planned, problems))?;
        Ok(outcome)
    }

    /// Like [`Self::compile_change`] for a change of `current`, without the checks of permissions,
    /// edited modules and authentication bypasses.
    pub(super) fn compile_on(
        &self,
        writer: &Writer,
        current: &State,
        planned: &mut PlannedChange,
        globals: Option<Globals>,
        deletes: Option<Key>,
    ) -> Result<CompileOutcome, Rejection> {
        let globals = globals.filter(|new| new != writer.compiler.globals());
        let next = match planned.configuration() {
            Some(next) => next,
            None if globals.is_some() => current,
            None => return Ok(CompileOutcome::Unchanged),
        };
        check_module_sizes(planned, current, next)?;
        super::site::check_site_namespace(planned, current, next)?;
        check_settings_references(writer, planned, current, next)?;

        let new_compiler = globals.map(|globals| writer.compiler.with_globals(globals));
        let compiler = new_compiler.as_ref().unwrap_or(&writer.compiler);
        let reason = writer.reason_for(planned, current);
        let mut snapshot = compiler.compile_for(reason, next, Some(&writer.compiled));

        if !snapshot.errors().is_empty() {
            let before = writer.baseline(current, &snapshot);
            let errors = snapshot.errors_since(&before);
            if !errors.is_empty() && !is_harmless_restore(planned, &errors, &before, &snapshot) {
                return Err(compile_rejection(planned, deletes, errors));
            }
        }
        if let Some(id) = planned.new_rollout(current)
            && let Some(error) = snapshot.candidate_errors.remove(&id)
        {
            return Err(rollout::rejection(error, &planned.input_pointers));
        }
        if planned.is_new_input() && !writer.allows_outdated_values {
            check_outdated_values(writer, planned, current, &snapshot)?;
        }
        self.check_admin_routes(writer, planned, current, &snapshot)?;
        writer.add_warnings(planned, current, &snapshot);
        super::site::warn_if_site_unaffected(planned, current, deletes.as_ref());
        let snapshot = Arc::new(snapshot);
        Ok(CompileOutcome::Compiled(
            snapshot,
            new_compiler.map(Box::new),
        ))
    }
}

/// Rejects a change or a new rollout that deletes a resource to which the settings refer. The
/// compiler itself finds the references of global plugins.
fn check_settings_references(
    writer: &Writer,
    planned: &PlannedChange,
    current: &State,
    next: &State,
) -> Result<(), Rejection> {
    let rollout = planned
        .new_rollout(current)
        .and_then(|id| next.rollouts().get(&id));
    for (key, setting) in &writer.compiler.settings_references {
        let is_deleted = next.get(key).is_none()
            || rollout.is_some_and(|rollout| rollout.deletes().any(|deleted| deleted == *key));
        if is_deleted && current.get(key).is_some() {
            let mut referrer = Key::globals();
            referrer.name = (*setting).to_owned();
            return Err(Rejection::Referenced {
                key: key.clone(),
                by: vec![referrer],
            });
        }
    }
    Ok(())
}

/// Whether this is a restore whose errors are all in the backup, and disable no working route. A
/// backup may contain a broken resource, which must not keep the others from being restored.
fn is_harmless_restore(
    planned: &PlannedChange,
    errors: &[Problem],
    before: &Snapshot,
    next: &Snapshot,
) -> bool {
    let is_in_backup = |error: &Problem| {
        error.kind == ProblemKind::Invalid
            && matches!(
                error.key.kind,
                Kind::Module | Kind::Namespace | Kind::Service | Kind::Route
            )
            && planned.input_pointers.contains_key(&error.key)
    };
    let was_working = |route: &Key| {
        next.unavailable_routes().contains(route) && !before.unavailable_routes().contains(route)
    };
    planned.is_admins_restore()
        && errors.iter().all(is_in_backup)
        && !before.keys_of(Kind::Route, None).any(was_working)
}

fn check_outdated_values(
    writer: &Writer,
    planned: &PlannedChange,
    current: &State,
    next: &Snapshot,
) -> Result<(), Rejection> {
    let mut added = next.outdated_values_since(&writer.compiled);
    if !added.is_empty() && !writer.has_compiled {
        added = next.outdated_values_since(&writer.baseline(current, next));
    }
    if !added.is_empty() {
        return Err(located_rejection(planned, added));
    }
    Ok(())
}

/// Rejects a new source that is too large. The compiler reports it as an outdated value too, but
/// only after it has taken the memory.
#[cfg(feature = "js")]
pub(super) fn check_module_sizes(
    planned: &PlannedChange,
    current: &State,
    next: &State,
) -> Result<(), Rejection> {
    use dgate_model::resource::Spec;

    if !planned.is_new_input() {
        return Ok(());
    }
    let keys = planned
        .input_pointers
        .keys()
        .filter(|key| key.kind == Kind::Module);
    let written = keys.filter_map(|key| Some(&next.get(key)?.spec));
    let rollout = planned
        .new_rollout(current)
        .and_then(|id| next.rollouts().get(&id));
    let candidates = rollout
        .into_iter()
        .flat_map(|rollout| rollout.candidate.0.iter());
    for spec in written.chain(candidates) {
        let Spec::Module(module) = spec else {
            continue;
        };
        let key = spec.key();
        let stored = current.get(&key).map(|stored| &stored.spec);
        let is_stored = matches!(stored, Some(Spec::Module(old)) if old.source == module.source);
        if !is_stored && let Some(detail) = dgate_js::size_problem(module) {
            let problem = Problem::invalid(&key, "/source", detail);
            return Err(located_rejection(planned, vec![problem]));
        }
    }
    Ok(())
}

/// A build without the module runtime compiles no modules.
#[cfg(not(feature = "js"))]
pub(super) fn check_module_sizes(_: &PlannedChange, _: &State, _: &State) -> Result<(), Rejection> {
    Ok(())
}

/// Rejects a team's change that makes a plugin open a new local path, which could expose files such
/// as the admin keys.
fn check_local_paths(
    planned: &PlannedChange,
    before: &Snapshot,
    next: &Snapshot,
) -> Result<(), Rejection> {
    if !planned.has_scope() {
        return Ok(());
    }
    for (key, plugin) in next.plugins_with_new_paths(before) {
        if planned.is_author_restricted_to(&key.namespace) {
            return Err(Rejection::Forbidden(format!(
                "plugin `{plugin}` of {key} would open a new path on the gateway's machine: only a user without \
                 `namespaces` can set that"
            )));
        }
    }
    Ok(())
}

/// Rejects a change that removes `authenticate` from a module whose plugin entries are unchanged,
/// or that edits a namespace's plugin without the right to change the namespace.
fn check_module_plugins(
    writer: &Writer,
    planned: &PlannedChange,
    current: &State,
    next: &Snapshot,
) -> Result<(), Rejection> {
    for module in next.edited_namespace_modules(&writer.compiled) {
        if !planned.may_write_namespace(&module.namespace) {
            return Err(Rejection::Forbidden(format!(
                "only the role `admin` can change {module} or the modules connected to it by imports and bindings, \
                 because the namespace lists it in `plugins`: ask an admin"
            )));
        }
    }
    let compiled = writer.has_compiled.then_some(&*writer.compiled);
    let problems = writer.compiler.lost_authentication(current, compiled, next);
    if !problems.is_empty() {
        return Err(located_rejection(planned, problems));
    }
    Ok(())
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
