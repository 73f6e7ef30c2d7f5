//! Omits a module's unchanged assets and WebAssembly files from the cluster's log. Most deployments
//! change only a few files, and a large entry delays all other entries.

use dgate_ledger::{Applied, Entry, Log, Op, Rejection};
use dgate_model::resource::{FILE_FIELDS, State};

/// Proposes an entry without the contents of assets that `state` already stores for the same
/// module. Falls back to the full entry if the contents turn out to be missing.
pub(super) fn propose(log: &dyn Log, entry: Entry, state: &State) -> Result<Applied, Rejection> {
    let has_assets = |op: &Op| matches!(op, Op::Put(spec, _) if spec.file_sets().next().is_some());
    if !entry.change.ops.iter().any(has_assets) {
        return log.propose(entry);
    }
    match log.propose(without_stored_contents(entry.clone(), state)) {
        // This node's state was outdated, or a concurrent change replaced the assets.
        Err(rejection) if is_missing_asset_error(&rejection) => log.propose(entry),
        outcome => outcome,
    }
}

fn without_stored_contents(mut entry: Entry, state: &State) -> Entry {
    for op in &mut entry.change.ops {
        if let Op::Put(spec, _) = op
            && let Some(stored) = state.get(&spec.key())
        {
            spec.omit_stored_contents(&stored.spec);
        }
    }
    entry
}

fn is_missing_asset_error(rejection: &Rejection) -> bool {
    let Rejection::Invalid(errors) = rejection else {
        return false;
    };
    let lists = FILE_FIELDS.map(|field| format!("/{field}/files"));
    let mut pointers = errors.iter().map(|error| &error.pointer);
    pointers.any(|pointer| lists.iter().any(|list| pointer.ends_with(list)))
}
