//! Checks every planned change, including implied ones such as pruning, against the author's
//! permissions and against `unchanged_since`, an optimistic concurrency check that fails if a
//! resource was modified after a given revision.

use super::Plan;
use crate::{Command, Entry, Op, Rejection};
use dgate_model::resource::{Key, Kind, Spec};

/// Checks that the author may access every key in an entry. This runs first, so that other errors
/// cannot leak information about inaccessible resources.
pub(super) fn check_key_access(entry: &Entry, ops: &[Op]) -> Result<(), Rejection> {
    let Some(scope) = &entry.options.scope else {
        return Ok(());
    };
    let counter = match &entry.command {
        Command::Increment(counter) => Some(counter.0.clone()),
        _ => None,
    };
    let pruned = entry.options.prune_namespaces.iter();
    let mut keys = ops
        .iter()
        .map(Op::key)
        .chain(counter)
        .chain(pruned.map(|name| Key::namespace(name)));
    keys.try_for_each(|key| scope.check_access(&key).map_err(Rejection::Forbidden))
}

impl Plan<'_> {
    /// Checks that the author may write this version of a resource, or delete it.
    pub(super) fn check_allowed(&self, key: &Key, after: Option<&Spec>) -> Result<(), Rejection> {
        let Some(scope) = &self.options.scope else {
            return Ok(());
        };
        let before = self.current.get(key).map(|stored| &stored.spec);
        scope
            .check_change(key, before, after)
            .map_err(Rejection::Forbidden)
    }

    /// Prevents a restore from undoing a change that was committed while the restore was
    /// prepared.
    fn check_unchanged_since_comparison(&self, key: &Key) -> Result<(), Rejection> {
        if matches!(key.kind, Kind::Consumer | Kind::Secret)
            && let Some(checked) = self
                .options
                .findings
                .checked_consumers
                .get(&key.to_string())
            && self
                .current
                .get(key)
                .is_none_or(|stored| stored.revision != *checked)
        {
            return Err(Rejection::Precondition(format!(
                "{key} changed during the restore, which would revert that change: run the restore again"
            )));
        }
        Ok(())
    }

    /// Checks each planned change.
    pub(super) fn check_changes(&self) -> Result<(), Rejection> {
        let keys = || self.changes.iter().map(|change| &change.key);
        for key in keys() {
            self.check_allowed(key, self.next.get(key).map(|stored| &stored.spec))?;
            self.check_unchanged_since_comparison(key)?;
        }
        let Some(since) = self.options.unchanged_since else {
            return Ok(());
        };
        for key in keys() {
            let revision = match self.current.get(key) {
                Some(stored) => stored.revision,
                None if self.options.findings.missing.contains(&key.to_string()) => continue,
                // The resource was deleted after this entry was proposed.
                None => self.current.revision(),
            };
            if revision > since {
                let key = key.clone();
                return Err(Rejection::Changed {
                    key,
                    revision,
                    since,
                });
            }
        }
        Ok(())
    }
}
