//! Warns when a change exposes a protected destination to unauthenticated clients. `dgate-snapshot`
//! performs the analysis, and its findings never reject a change.

use super::log;
use super::writer::{CompileOutcome, Writer};
use dgate_ledger::Planned;
use dgate_model::problem::Warning;
use dgate_snapshot::{ExposureFindings, Snapshot};

/// The maximum number of exposure warnings in a change's result or in the startup log.
const MAX_EXPOSURE_WARNINGS: usize = 100;

/// Adds the warnings for a compiled change.
pub(super) fn warn(writer: &Writer, planned: &mut Planned, outcome: &CompileOutcome) {
    // The first snapshot has no predecessor to compare with. Its bypasses are logged at startup.
    if let CompileOutcome::Compiled(snapshot, _) = outcome
        && writer.has_compiled
    {
        let mut openings = snapshot.openings_since(&writer.compiled);
        // Other teams' findings must not displace the author's own, or be included in the count.
        openings.all.retain(|opening| {
            let mut namespaces = opening
                .other_namespace()
                .into_iter()
                .chain([&*opening.warning.key.namespace]);
            namespaces.all(|namespace| planned.may_access(namespace))
        });
        openings
            .notes
            .retain(|note| planned.may_access(&note.key.namespace));
        planned.warnings.extend(first_warnings(&openings));
        openings.all.truncate(MAX_EXPOSURE_WARNINGS);
        planned.openings = openings.all;
    }
}

pub(super) fn log_auth_bypasses(snapshot: &Snapshot) {
    log::possible_errors(&first_warnings(snapshot.side_doors()));
}

/// Returns warnings for the first findings, a summary of the remaining findings, and the analysis
/// notes.
fn first_warnings(openings: &ExposureFindings) -> Vec<Warning> {
    let first = openings.all.iter().take(MAX_EXPOSURE_WARNINGS);
    let mut warnings: Vec<_> = first.map(|opening| opening.warning.clone()).collect();
    if let Some(next) = openings.all.get(MAX_EXPOSURE_WARNINGS) {
        let bound = if openings.is_complete {
            ""
        } else {
            "at least "
        };
        let count = openings.all.len() - MAX_EXPOSURE_WARNINGS;
        warnings.push(Warning {
            key: next.warning.key.clone(),
            detail: format!(
                "further warnings about unauthenticated access are not listed ({bound}{count} more): `dgate access` shows who has access"
            ),
        });
    }
    warnings.extend_from_slice(&openings.notes);
    warnings
}
