//! Finds the secrets that an undo or a rollback must restore, and that a restore cannot keep.
//!
//! An old value normally stays replaced, because it may have leaked. But if one revision changed a
//! secret together with the place that it is sent to, reverting only that place would send the new
//! provider's token to the old provider.

use super::{Ledger, LedgerError, Rejection, Revision};
use dgate_ledger::{Ownership, references, secrets, secrets_used_by};
use dgate_model::resource::{Bundle, Identity, Key, Kind, Spec, State};
use serde_json::Value as Json;
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

/// The kinds of resources that can send a secret.
const SENDING_KINDS: [Kind; 4] = [Kind::Namespace, Kind::Service, Kind::Module, Kind::Route];

/// The spec and owner to restore for each resource. `None` deletes the resource.
pub(super) type Restored = BTreeMap<Key, Option<(Spec, Ownership)>>;

/// A secret as it was before a revision changed it together with its destination.
pub(super) struct PairedSecret {
    pub(super) spec: Spec,
    pub(super) ownership: Ownership,
    pub(super) revision: u64,
}

/// Checks that a restore can keep the secrets that are newer than the backup. Blocks the thread.
///
/// # Errors
/// [`Rejection::Precondition`] if the backup's resources would send one to an earlier destination.
pub fn check_kept_secrets(
    ledger: &Ledger,
    bundle: &Bundle,
    identity: Option<&Identity>,
    may_read: &dyn Fn(&Key) -> bool,
) -> Result<(), Rejection> {
    let current = ledger.committed();
    let mut replaced = BTreeSet::new();
    let mut resources = Vec::new();
    for (spec, _) in bundle {
        let key = spec.key();
        if SENDING_KINDS.contains(&key.kind) {
            resources.push(spec);
        } else if key.kind == Kind::Secret
            && may_read(&key)
            && current
                .get(&key)
                .is_some_and(|live| live.spec.sensitive() != spec.sensitive())
        {
            replaced.insert(key);
        }
    }
    if replaced.is_empty() {
        return Ok(());
    }
    let restored: Restored = resources
        .into_iter()
        .map(|spec| (spec.key(), Some((spec.clone(), Ownership::default()))))
        .collect();
    let is_after_backup = |revision: &Revision, key: &Key| {
        let written = identity.and_then(|identity| identity.authorship(key));
        replaced.contains(key)
            && written.is_none_or(|written| written.updated_at < revision.created_at)
    };
    let history = ledger.revisions_after(0, usize::MAX)?;
    let paired = find(ledger, &current, &history, &restored, &is_after_backup)?;
    match paired.iter().min_by_key(|(_, secret)| secret.revision) {
        None => Ok(()),
        Some((key, secret)) => Err(Rejection::Precondition(format!(
            "revision {} changed {key} together with the resources that send it, so keeping it would send the new value to the backup's destination: run `dgate rollback {}` first, which restores both and keeps customers and documents",
            secret.revision,
            secret.revision - 1
        ))),
    }
}

/// Returns the secrets that belong to the `restored` resources. `reverted` is in ascending order, and
/// `is_considered` selects its changes of secrets.
pub(super) fn find(
    ledger: &Ledger,
    current: &State,
    reverted: &[Revision],
    restored: &Restored,
    is_considered: &dyn Fn(&Revision, &Key) -> bool,
) -> Result<BTreeMap<Key, PairedSecret>, LedgerError> {
    let dependents = LazyCell::new(|| Dependents::new(current, restored));
    let mut paired = BTreeMap::new();
    for revision in reverted {
        let keys = revision.changes.iter().map(|change| &change.key);
        let is_secret = |key: &Key| key.kind == Kind::Secret && is_considered(revision, key);
        if !keys.clone().any(is_secret) {
            continue;
        }
        let moved = keys.filter(|key| changes_destination(key, current, restored));
        let affected = dependents.including(moved.cloned().collect());
        for changed in ledger.changes_where(revision, &is_secret)? {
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
        let stored = SENDING_KINDS
            .into_iter()
            .flat_map(|kind| current.of_kind(kind));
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
