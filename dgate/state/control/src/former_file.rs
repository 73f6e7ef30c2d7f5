//! The first load of the configuration file after an upgrade from storage format 1, which has one
//! digest for the whole file. That load stores a digest for each resource, so it happens only once.

use super::file_resource::{FileResource, list_for_log};
use super::{Control, LedgerError, Op};
use dgate_ledger::FormerFile;
use dgate_model::config::Node;
use dgate_model::resource::{Key, Kind, State};
use std::collections::BTreeSet;

const LOG_TARGET: &str = "dgate::control::file";

impl Control {
    /// Returns the writes for the file's resources, which are none if the file is unchanged. Stored
    /// credentials, secrets and documents are preserved, because they may be newer than the file.
    pub(super) fn convert_former_file(
        &self,
        former: &FormerFile,
        bundle: &Node,
        items: &[FileResource],
        current: &State,
        dry_run: bool,
    ) -> Result<Vec<Op>, LedgerError> {
        if !dry_run {
            log_undeclared(former, items, current);
        }
        let mut ops = Vec::new();
        if former.digest == current.digest(&bundle.to_json().to_string()) {
            return Ok(ops);
        }
        for item in items {
            let exists = self.stored_digest(current, &item.key)?.is_some();
            if exists && item.key.kind == Kind::Document {
                continue;
            }
            let mut spec = item.spec.clone();
            if exists {
                spec.omit_credentials();
            }
            ops.push(item.put_operation(spec));
        }
        Ok(ops)
    }
}

/// Logs the undeclared resources in the file's namespaces, which this load does not delete.
fn log_undeclared(former: &FormerFile, items: &[FileResource], state: &State) {
    let declared: BTreeSet<_> = items.iter().map(|item| &item.key).collect();
    let is_in_file_namespace = |key: &Key| {
        former.namespaces.contains(&key.namespace)
            || declared.contains(&Key::namespace(&key.namespace))
    };
    let undeclared: Vec<_> = state
        .all()
        .map(|(key, _)| key)
        .filter(|key| is_in_file_namespace(key) && !declared.contains(*key))
        .collect();
    if undeclared.is_empty() {
        return;
    }
    tracing::warn!(
        target: LOG_TARGET,
        resources = undeclared.len(),
        named = list_for_log(undeclared.iter().copied()),
        "the configuration file does not declare these resources: they are kept, and managed over the Admin API"
    );
}
