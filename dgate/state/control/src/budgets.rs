//! Warns about the effects of a change on quotas and budgets. `dgate-snapshot` performs the
//! analysis, and its findings never reject a change.

use super::writer::{CompileOutcome, Writer};
use dgate_ledger::PlannedChange;

/// Adds the warnings for a compiled change.
pub(super) fn warn(writer: &Writer, planned: &mut PlannedChange, outcome: &CompileOutcome) {
    let CompileOutcome::Compiled(snapshot, _) = outcome else {
        return;
    };
    if !writer.has_compiled {
        return;
    }
    for warning in snapshot.budget_warnings_since(&writer.compiled) {
        if planned.may_access(&warning.key.namespace) && !planned.warnings.contains(&warning) {
            planned.warnings.push(warning);
        }
    }
}
