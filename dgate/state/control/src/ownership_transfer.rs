//! Reports configuration file edits that are skipped because a pipeline has taken ownership of the
//! resource with `dgate apply --owner`.

use super::file_resource::{list_for_log, put_spec};
use super::{Control, LedgerError, Op};
use dgate_model::problem::Warning;
use dgate_model::resource::{Key, Kind, Ownership, State};
use std::collections::BTreeMap;

const LOG_TARGET: &str = "dgate::control::taken";

/// Maps each skipped resource to its owner's name.
#[derive(Default)]
pub(super) struct OwnedByPipelines(BTreeMap<Key, String>);

impl Control {
    /// Finds the file's operations that the planner skips because a pipeline owns their resources.
    pub(super) fn find_owned_by_pipelines(
        &self,
        current: &State,
        ops: &[Op],
    ) -> Result<OwnedByPipelines, LedgerError> {
        let mut owned = OwnedByPipelines::default();
        for spec in ops.iter().filter_map(put_spec) {
            let key = spec.key();
            let owner = match key.kind {
                Kind::Document => self.ledger.document(&key)?.and_then(|stored| stored.owner),
                _ if dgate_ledger::is_reference(spec) => None,
                _ => current
                    .get(&key)
                    .and_then(|stored| stored.owner().map(str::to_owned)),
            };
            if let Some(owner) = owner
                && owner != Ownership::FILE
            {
                owned.0.insert(key, owner);
            }
        }
        Ok(owned)
    }
}

impl OwnedByPipelines {
    /// One warning for each resource that was not changed.
    pub(super) fn warnings(&self) -> impl Iterator<Item = Warning> {
        self.0.iter().map(|(key, owner)| Warning {
            key: key.clone(),
            detail: format!("not changed, because it belongs to `{owner}`: remove it from the configuration file"),
        })
    }

    pub(super) fn log(&self) {
        if !self.0.is_empty() {
            tracing::warn!(
                target: LOG_TARGET,
                resources = self.0.len(),
                named = list_for_log(self.0.keys()),
                "these resources of the configuration file were not applied, because they have another owner: remove \
                 them from the file"
            );
        }
    }
}
