//! Warns about disabled consumers that a rollback, a restore, a reload or a bundle enables as a
//! side effect.

use super::Plan;
use super::credentials::consumer;
use dgate_model::problem::Warning;
use dgate_model::resource::Key;

impl Plan<'_> {
    pub(super) fn suspension_warnings(&self) -> Vec<Warning> {
        let keys = self.changes.iter().map(|change| &change.key);
        keys.filter_map(|key| self.suspension_warning(key))
            .collect()
    }

    fn suspension_warning(&self, key: &Key) -> Option<Warning> {
        if !consumer(self.current, key)?.disabled || consumer(&self.next, key)?.disabled {
            return None;
        }
        let detail = format!(
            "this change re-enables the disabled consumer: to suspend it again, run `dgate patch consumer {}/{} disabled=true`",
            key.namespace, key.name
        );
        Some(Warning {
            key: key.clone(),
            detail,
        })
    }
}
