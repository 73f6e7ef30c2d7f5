//! Keeps the configuration file from changing what a pipeline has taken with `dgate apply --owner`.

use super::item::{named, of_put};
use super::{Control, LedgerError, Op};
use dgate_model::problem::Warning;
use dgate_model::resource::{Holder, Key, Kind, State};
use std::collections::BTreeMap;

const LOG_TARGET: &str = "dgate::control::taken";

/// The resources that have changed in the file and are not written, with the names of their owners.
#[derive(Default)]
pub(super) struct Taken(BTreeMap<Key, String>);

impl Control {
    /// Finds the operations of a file that the plan skips, because a pipeline owns their resources.
    pub(super) fn taken(&self, current: &State, ops: &[Op]) -> Result<Taken, LedgerError> {
        let mut taken = Taken::default();
        for spec in ops.iter().filter_map(of_put) {
            let key = spec.key();
            let owner = match key.kind {
                Kind::Document => self.ledger.document(&key)?.and_then(|known| known.owner),
                _ if dgate_ledger::is_reference(spec) => None,
                _ => current
                    .get(&key)
                    .and_then(|known| known.owner().map(str::to_owned)),
            };
            let owner = owner.filter(|name| name != Holder::FILE);
            taken.0.extend(owner.map(|owner| (key, owner)));
        }
        Ok(taken)
    }
}

impl Taken {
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
                named = named(self.0.keys()),
                "these resources of the configuration file were not applied, because they have another owner: remove \
                 them from the file"
            );
        }
    }
}
