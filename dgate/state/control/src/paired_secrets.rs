//! Finds the secrets that an undo or a rollback must restore.
//!
//! An old value normally stays replaced, because it may have leaked. But if one revision changed a
//! secret together with the place that it is sent to, reverting only that place would send the new
//! provider's token to the old provider.

use super::{Ledger, LedgerError, Revision};
use dgate_ledger::{Ownership, references, secrets, secrets_used_by};
use dgate_model::resource::{Key, Kind, Spec, State};
use serde_json::Value as Json;
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

/// The spec and owner to restore for each resource. `None` deletes the resource.
pub(super) type Restored = BTreeMap<Key, Option<(Spec, Ownership)>>;

/// A secret as it was before a revision changed it together with its destination.
pub(super) struct PairedSecret {
    pub(super) spec: Spec,
    pub(super) ownership: Ownership,
    pub(super) revision: u64,
}

/// Returns the secrets that belong to the `restored` resources. `reverted` is in ascending order.
pub(super) fn find(
    ledger: &Ledger,
    current: &State,
    reverted: &[Revision],
    restored: &Restored,
) -> Result<BTreeMap<Key, PairedSecret>, LedgerError> {
    let dependents = LazyCell::new(|| Dependents::new(current, restored));
    let mut paired = BTreeMap::new();
    for revision in reverted {
        let keys = revision.changes.iter().map(|change| &change.key);
        if !keys.clone().any(|key| key.kind == Kind::Secret) {
            continue;
        }
        let moved = keys.filter(|key| changes_destination(key, current, restored));
        let affected = dependents.including(moved.cloned().collect());
        for changed in ledger.changes_where(revision, &|key| key.kind == Kind::Secret)? {
            let key = changed.change.key;
            let (Some(before), Some(after)) = (changed.before, changed.after) else {
                continue;
            };
            if before.sensitive() == after.sensitive()
                || dependents
                    .including(vec![key.clone()])
                    .is_disjoint(&affected)
            {
                continue;
            }
            paired.entry(key).or_insert(PairedSecret {
                spec: before,
                ownership: changed.holders.0,
                revision: revision.id,
            });
        }
    }
    paired.retain(|key, secret| {
        let stored = current.get(key);
        stored.is_some_and(|stored| stored.spec.sensitive() != secret.spec.sensitive())
    });
    Ok(paired)
}

fn changes_destination(key: &Key, current: &State, restored: &Restored) -> bool {
    let (Some(stored), Some(Some((earlier, _)))) = (current.get(key), restored.get(key)) else {
        return false;
    };
    let is_moved = match (&stored.spec, earlier) {
        // Only a URL that the newer value has not been sent to matters.
        (Spec::Service(now), Spec::Service(then)) => {
            let urls: BTreeSet<_> = now.urls.iter().map(|url| url.url()).collect();
            then.urls.iter().any(|url| !urls.contains(&url.url()))
                || now.outbound_proxy != then.outbound_proxy
        }
        (Spec::Route(now), Spec::Route(then)) => {
            now.service != then.service
                || now.modules != then.modules
                || now.module_env != then.module_env
        }
        // Code can send a secret anywhere.
        (Spec::Module(now), Spec::Module(then)) => {
            now.source != then.source || now.package != then.package || now.env != then.env
        }
        _ => false,
    };
    is_moved || sending_entries(&stored.spec) != sending_entries(earlier)
}

/// The name and configuration of the plugin entries that can determine where a secret goes: modules,
/// and native plugins that have a secret, a URL or a service.
fn sending_entries(spec: &Spec) -> Vec<(&str, &Json)> {
    let mut entries = Vec::new();
    for entry in spec.plugins() {
        let mut settings = entry.config.as_object().into_iter().flatten();
        let has_url =
            settings.any(|(_, value)| value.as_str().is_some_and(|text| text.contains("://")));
        let has_secret = secrets(&entry.config.to_string()).next().is_some();
        if entry.module().is_some() || has_url || has_secret || names_service(&entry.config) {
            entries.push((entry.name.as_str(), &entry.config));
        }
    }
    entries
}

fn names_service(config: &Json) -> bool {
    match config {
        Json::Object(fields) => {
            fields.contains_key("service") || fields.values().any(names_service)
        }
        Json::Array(items) => items.iter().any(names_service),
        _ => false,
    }
}

/// The resources that use each resource, once the earlier versions are restored.
struct Dependents(BTreeMap<Key, Vec<Key>>);

impl Dependents {
    fn new(current: &State, restored: &Restored) -> Self {
        let kinds = [Kind::Namespace, Kind::Service, Kind::Module, Kind::Route];
        let stored = kinds.into_iter().flat_map(|kind| current.of_kind(kind));
        let unchanged = stored
            .filter(|(key, _)| !restored.contains_key(*key))
            .map(|(_, stored)| &stored.spec);
        let earlier = restored.values().flatten().map(|(spec, _)| spec);
        let mut dependents = BTreeMap::<Key, Vec<Key>>::new();
        for spec in unchanged.chain(earlier) {
            for used in references(spec).into_iter().chain(secrets_used_by(spec)) {
                dependents.entry(used).or_default().push(spec.key());
            }
        }
        Self(dependents)
    }

    /// Returns these resources and all that use them, directly or indirectly.
    fn including(&self, mut pending: Vec<Key>) -> BTreeSet<Key> {
        let mut found = BTreeSet::new();
        while let Some(key) = pending.pop() {
            if !found.contains(&key) {
                pending.extend(self.0.get(&key).into_iter().flatten().cloned());
                found.insert(key);
            }
        }
        found
    }
}
