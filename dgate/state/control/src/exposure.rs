//! Warns when a configuration change lets unauthenticated clients reach something that required
//! authentication, for example through a new public route to a protected service.
//!
//! `dgate-snapshot` finds these exposures (its API calls them *openings*) by comparing the compiled
//! configurations before and after the change. New input that creates an authentication bypass is
//! rejected. A controller only gets the warning, because it must serve what its source declares,
//! and one team's route must not block the changes of the others.

use super::writer::{CompileOutcome, Writer};
use super::{Control, log};
use dgate_ledger::PlannedChange;
use dgate_model::input::DiagnosticKind;
use dgate_model::problem::{AccessFinding, CompileReason, Problem, Warning};
use dgate_model::resource::{Key, Kind, State};
use dgate_snapshot::{ExposureFindings, Snapshot};
use std::collections::BTreeSet;

/// The maximum number of exposure warnings in a change's result or in the startup log.
const MAX_EXPOSURE_WARNINGS: usize = 100;

impl Control {
    /// Accepts changes that create authentication bypasses. For a gateway that serves nothing, and
    /// is only built to be audited.
    pub fn allow_bypasses(&self) {
        self.writer.lock().allows_bypasses = true;
    }
}

/// Like [`warn`], but fails with the authentication bypasses that new input creates.
pub(super) fn check(
    writer: &Writer,
    planned: &mut PlannedChange,
    current: &State,
    outcome: &CompileOutcome,
) -> Result<(), Vec<Problem>> {
    let CompileOutcome::Compiled(snapshot, compiler) = outcome else {
        return Ok(());
    };
    let mut bypasses = warn(writer, planned, outcome);
    if !planned.is_new_input() || planned.is_from_controller() || writer.allows_bypasses {
        return Ok(());
    }
    let all = || snapshot.auth_bypasses().all.iter();
    if !writer.has_compiled && all().any(AccessFinding::is_error) {
        // The earlier global plugins are unknown at startup, so the stored state gets the new ones.
        let compiler = compiler.as_deref().unwrap_or(&writer.compiler);
        let stored = compiler.compile_for(CompileReason::Stored, current, Some(snapshot.as_ref()));
        let known = stored.auth_bypasses();
        let pairs = known.all.iter();
        let pairs: BTreeSet<_> = pairs.map(|old| (&old.warning.key, &old.around)).collect();
        let added = all().filter(|new| {
            new.is_error() && known.is_complete && !pairs.contains(&(&new.warning.key, &new.around))
        });
        bypasses = added.cloned().collect();
    }
    // The author cannot add an `opens:` tag to a resource that the controller owns.
    bypasses.retain(|bypass| {
        let key = &bypass.warning.key;
        let is_owned_elsewhere =
            current.has_named_owner(key) && !planned.input_pointers.contains_key(key);
        let records = current
            .get(key)
            .and_then(|stored| stored.declarations.as_deref());
        let has_manual_source = records.is_some_and(|records| records.has_manual_source);
        !(bypass.is_from_kubernetes && is_owned_elsewhere) || has_manual_source
    });
    bypasses.truncate(MAX_EXPOSURE_WARNINGS);
    if bypasses.is_empty() {
        return Ok(());
    }
    Err(bypasses.iter().map(bypass_problem).collect())
}

/// The error is located at the protected route if the input lacks the public one.
fn bypass_problem(bypass: &AccessFinding) -> Problem {
    let Warning { key, detail } = &bypass.warning;
    let own_namespace = (&*key.namespace, &*bypass.around);
    let (namespace, name) = bypass.around.split_once('/').unwrap_or(own_namespace);
    Problem {
        other: Some(Key::new(Kind::Route, namespace, name)),
        diagnostic_kind: DiagnosticKind::AuthBypass,
        ..Problem::invalid(key, "", detail)
    }
}

/// Adds warnings to `planned` for the exposures that the change introduces. Returns those that
/// are errors in new input.
pub(super) fn warn(
    writer: &Writer,
    planned: &mut PlannedChange,
    outcome: &CompileOutcome,
) -> Vec<AccessFinding> {
    let CompileOutcome::Compiled(snapshot, _) = outcome else {
        return Vec::new();
    };
    // The first snapshot has no predecessor to compare with. Its bypasses are logged at startup.
    if !writer.has_compiled {
        return Vec::new();
    }
    let mut exposures = snapshot.exposures_since(&writer.compiled);
    // Drop exposures in namespaces that the change's author cannot access, so that they neither
    // block the change, nor count towards the warning limit, nor appear in the total.
    exposures.all.retain(|exposure| {
        let mut namespaces = exposure
            .other_namespace()
            .into_iter()
            .chain([&*exposure.warning.key.namespace]);
        namespaces.all(|namespace| planned.may_access(namespace))
    });
    exposures
        .notes
        .retain(|note| planned.may_access(&note.key.namespace));
    planned.warnings.extend(capped_warnings(&exposures));
    let errors = exposures.all.iter().filter(|exposure| exposure.is_error());
    let errors = errors.cloned().collect();
    exposures.all.truncate(MAX_EXPOSURE_WARNINGS);
    planned.openings = exposures.all;
    errors
}

/// Logs all authentication bypasses in a compiled configuration. Called at startup.
pub(super) fn log_auth_bypasses(snapshot: &Snapshot) {
    log::possible_errors(&capped_warnings(snapshot.auth_bypasses()));
}

/// Returns warnings for the first findings, a summary of the remaining findings, and the analysis
/// notes.
fn capped_warnings(exposures: &ExposureFindings) -> Vec<Warning> {
    let first = exposures.all.iter().take(MAX_EXPOSURE_WARNINGS);
    let mut warnings: Vec<_> = first.map(|exposure| exposure.warning.clone()).collect();
    if let Some(next) = exposures.all.get(MAX_EXPOSURE_WARNINGS) {
        let bound = if exposures.is_complete {
            ""
        } else {
            "at least "
        };
        let count = exposures.all.len() - MAX_EXPOSURE_WARNINGS;
        warnings.push(Warning {
            key: next.warning.key.clone(),
            detail: format!(
                "further warnings about unauthenticated access are not listed ({bound}{count} more): `dgate access` shows who has access"
            ),
        });
    }
    warnings.extend_from_slice(&exposures.notes);
    warnings
}
