//! Allows only admins to change the secrets of global plugins. These secrets are in the `default`
//! namespace but affect every team's routes.
//!
//! Global plugins are configured per node. The check therefore runs on the node that receives a
//! change, before replication, so that all nodes apply the log identically regardless of their
//! release and settings.
//!
//! Only explicit operations on a secret need checking: `prune` and owners keep undeclared secrets,
//! a rollout is checked when it starts, and only admins can delete namespaces.

use super::{Control, Op, Options, Rejection};
use dgate_ledger::{Entry, secrets};
use dgate_model::resource::{Key, Kind, Spec, State};
use std::collections::BTreeSet;

const NAMESPACE: &str = "default";

impl Control {
    /// Rejects an entry that changes a global plugin's secret, unless its author is an admin.
    pub(super) fn protect_global_secrets(&self, entry: &mut Entry) -> Result<(), Rejection> {
        let options = &entry.options;
        let Some(scope) = &options.scope else {
            return Ok(());
        };
        // The planner rejects other teams without revealing what the secret is used for.
        let is_other_team = !scope.may_access(&Key::namespace(NAMESPACE));
        let has_admin_rights = scope.writes_namespace(NAMESPACE);
        if is_other_team || has_admin_rights {
            return Ok(());
        }
        let protected = self.global_secrets();
        let state = self.committed();
        for op in &mut entry.change.ops {
            let key = op.key();
            if !protected.contains(&key) {
                continue;
            }
            match op {
                // Omit the data, so that the operation cannot overwrite an admin's concurrent
                // update.
                Op::Put(spec, _) if changes_nothing(spec, &state, options) => {
                    spec.omit_credentials()
                }
                _ => return Err(admin_only_error(&key)),
            }
        }
        Ok(())
    }

    /// Returns the secrets that global plugins reference, including nonexistent ones.
    pub(super) fn global_secrets(&self) -> BTreeSet<Key> {
        let writer = self.writer.lock();
        let mut keys = BTreeSet::new();
        for plugin in &writer.compiler.globals().plugins {
            let config = plugin.settings().to_string();
            keys.extend(secrets(&config).map(|name| Key::new(Kind::Secret, NAMESPACE, name)));
        }
        keys
    }
}

/// Returns whether a write leaves a secret's fields and owner unchanged. A team's files may keep
/// declaring such a secret.
fn changes_nothing(spec: &Spec, state: &State, options: &Options) -> bool {
    let key = spec.key();
    let Some(stored) = state.get(&key) else {
        return false;
    };
    // If a team took ownership, the configuration file could no longer change the secret.
    let changes_owner = options.owner.is_some() && options.owner.as_deref() != stored.owner();
    if changes_owner || options.identity.is_some() {
        return false;
    }
    let mut spec = spec.clone();
    let declared = options.findings.declared.get(&key.to_string());
    if declared.is_some_and(|digest| stored.ownership().declared(key.kind) == Some(&**digest)) {
        spec.omit_credentials();
    }
    spec.retain_omitted_sensitive(&stored.spec);
    spec == stored.spec
}

fn admin_only_error(key: &Key) -> Rejection {
    Rejection::Forbidden(format!(
        "only the role `admin` can change {key}, because a global plugin (proxy.plugins) uses it for the routes of all \
         namespaces: ask an admin"
    ))
}
