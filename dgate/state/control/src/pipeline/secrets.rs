//! Selects the secrets whose new values only a candidate gets. Applying such a value directly would
//! send a new provider's token to the provider that the live version still uses.

use super::{has_two_versions, is_edited};
use crate::{Applied, Control, Rejection};
use dgate_ledger::{secrets_used_by, secrets_used_in};
use dgate_model::resource::{Key, Kind, State};
use std::collections::BTreeSet;

/// Returns the secrets that get a new value in a dry run, and that the traffic of their namespace
/// uses. A secret that a direct change needs is applied with that change instead.
pub(super) fn for_candidates(
    control: &Control,
    dry_run: &Applied,
    can_roll_out: &dyn Fn(&Key) -> bool,
) -> Result<BTreeSet<Key>, Rejection> {
    let current = &*dry_run.state;
    let next = dry_run.resulting_state();
    let changed = dry_run.changes.iter().map(|change| &change.key);
    let edited: Vec<&Key> = changed.filter(|key| is_edited(dry_run, key)).collect();
    let value = |state: &State, key: &Key| Some(state.get(key)?.spec.sensitive()?.1);
    let mut secrets: BTreeSet<Key> = edited
        .iter()
        .filter(|key| key.kind == Kind::Secret && has_two_versions(dry_run, &key.namespace))
        .filter(|key| value(current, key) != value(next, key))
        .map(|key| Key::clone(key))
        .collect();
    if secrets.is_empty() {
        return Ok(secrets);
    }

    let mut used = control.global_secrets();
    used.retain(|key| current.get(key).is_some());
    for route in control.routes_in_code() {
        used.extend(secrets_used_by(&route.spec));
    }
    let namespaces: BTreeSet<&str> = secrets.iter().map(|key| &*key.namespace).collect();
    for namespace in namespaces {
        used.extend(secrets_used_in(current, namespace));
        used.extend(secrets_used_in(next, namespace));
    }
    secrets.retain(|key| used.contains(key));

    let used_by = |key: &Key| {
        let stored = next.get(key);
        stored
            .map(|stored| secrets_used_by(&stored.spec))
            .unwrap_or_default()
    };
    let (gradual, direct): (Vec<&Key>, Vec<&Key>) =
        edited.into_iter().partition(|key| can_roll_out(key));
    let used_by_candidates: BTreeSet<Key> = gradual.into_iter().flat_map(used_by).collect();
    for user in direct {
        for secret in used_by(user) {
            let is_new = current.get(&secret).is_none();
            // A namespace's plugins stay unchanged, so they work with either value.
            if !is_new && user.kind != Kind::Service {
                continue;
            }
            if secrets.remove(&secret) && !is_new && used_by_candidates.contains(&secret) {
                let detail = format!(
                    "{secret}: the rollout changes it, but {user} is applied immediately and needs the new value: \
                     give that service its own secret, or apply the files without a rollout"
                );
                return Err(Rejection::invalid("/changes", detail));
            }
        }
    }
    Ok(secrets)
}
