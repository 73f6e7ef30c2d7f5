//! Keeps the secrets of global plugins for admins. They are in the namespace `default`, and affect the routes of all teams.
//!
//! Global plugins are a setting of each node. The node that receives a change therefore decides before the change reaches
//! the log of a cluster, and all nodes apply what is in the log alike, whatever their release and settings.
//!
//! Only an operation that names a secret can change it: `prune` and owners keep undeclared secrets, rollouts have none,
//! and only admins delete namespaces.

use super::{Control, Op, Options, Rejection};
use dgate_ledger::{Entry, secrets};
use dgate_model::resource::{Key, Kind, Spec, State};
use std::collections::BTreeSet;

const NAMESPACE: &str = "default";

impl Control {
    /// Refuses an entry that changes a secret of a global plugin, unless its author is an admin.
    pub(super) fn protect_global_secrets(&self, entry: &mut Entry) -> Result<(), Rejection> {
        let options = &entry.options;
        let Some(scope) = &options.scope else {
            return Ok(());
        };
        // The plan refuses other teams, without telling them what a secret is for.
        let is_other_team = scope.may_name(&Key::namespace(NAMESPACE)).is_err();
        let reviews_admins = scope.writes_namespace(NAMESPACE);
        if is_other_team || reviews_admins {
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
                // Without its data, the operation also keeps a value that an admin writes in the meantime.
                Op::Put(spec, _) if changes_nothing(spec, &state, options) => {
                    spec.leave_out_credentials()
                }
                _ => return Err(refusal(&key)),
            }
        }
        Ok(())
    }

    /// The secrets that global plugins name, whether they exist or not.
    fn global_secrets(&self) -> BTreeSet<Key> {
        let writer = self.writer.lock();
        let mut keys = BTreeSet::new();
        for plugin in &writer.compiler.globals().plugins {
            let config = plugin.settings().to_string();
            keys.extend(secrets(&config).map(|name| Key::new(Kind::Secret, NAMESPACE, name)));
        }
        keys
    }
}

/// Whether a secret keeps its fields and its owner. The files of a team may go on declaring such a secret.
fn changes_nothing(spec: &Spec, state: &State, options: &Options) -> bool {
    let key = spec.key();
    let Some(stored) = state.get(&key) else {
        return false;
    };
    // The configuration file could no longer change a secret that a team has taken.
    let is_taken = options.owner.is_some() && options.owner.as_deref() != stored.owner();
    if is_taken || options.identity.is_some() {
        return false;
    }
    let mut spec = spec.clone();
    let declared = options.findings.declared.get(&key.to_string());
    if declared.is_some_and(|digest| stored.holder().declared(key.kind) == Some(&**digest)) {
        spec.leave_out_credentials();
    }
    spec.keep_sensitive(&stored.spec);
    spec == stored.spec
}

fn refusal(key: &Key) -> Rejection {
    Rejection::Forbidden(format!(
        "only the role `admin` changes {key}, because a global plugin (proxy.plugins) uses it for the routes of all \
         namespaces: ask an admin"
    ))
}
