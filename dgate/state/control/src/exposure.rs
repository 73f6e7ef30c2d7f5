//! Warns when a configuration change lets unauthenticated clients reach something that required
//! authentication, for example through a new public route to a protected service.
//!
//! `dgate-snapshot` finds these exposures (its API calls them *openings*) by comparing the compiled
//! configurations before and after the change. They never cause the change to be rejected.

use super::log;
use super::writer::{CompileOutcome, Writer};
use dgate_ledger::PlannedChange;
use dgate_model::problem::Warning;
use dgate_snapshot::{ExposureFindings, Snapshot};

/// The maximum number of exposure warnings in a change's result or in the startup log.
const MAX_EXPOSURE_WARNINGS: usize = 100;

/// Adds warnings to `planned` for the exposures that the change introduces.
pub(super) fn warn(writer: &Writer, planned: &mut PlannedChange, outcome: &CompileOutcome) {
    // The first snapshot has no predecessor to compare with. Its bypasses are logged at startup.
    if let CompileOutcome::Compiled(snapshot, _) = outcome
        && writer.has_compiled
    {
        let mut exposures = snapshot.exposures_since(&writer.compiled);
        // Drop exposures in namespaces that the change's author cannot access, so that they neither
        // count towards the warning limit nor appear in the total.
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
        exposures.all.truncate(MAX_EXPOSURE_WARNINGS);
        planned.openings = exposures.all;
    }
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
