//! Turns the entry that completes a rollout into the change that commits its candidate.
//!
//! The result is that of applying the same files directly: their owner gets the written resources,
//! and the values of secrets count as declared.

use crate::plan::HasDocuments;
use crate::referrers::referrers;
use crate::{Entry, Op, Part, Rejection};
use dgate_model::resource::rollout::Rollout;
use dgate_model::resource::{Key, Kind, Owner, Ownership, Spec, State};

/// Adds the rollout's changes, author and owner to an entry without operations.
pub(super) fn add_candidate(
    entry: &mut Entry,
    rollout: &Rollout,
    current: &State,
    has_documents: HasDocuments<'_>,
) -> Result<(), Rejection> {
    entry.change.author.clone_from(&rollout.author);
    if entry.change.message.is_empty() {
        entry.change.message.clone_from(&rollout.settings.message);
    }
    if rollout.owner.is_some() {
        entry.options.owner.clone_from(&rollout.owner);
        entry.options.part = Some(Part::Rollout);
        // The start has checked for other owners, and a later takeover ends the rollout.
        entry.options.take = true;
    }
    for spec in rollout.candidate.0.iter().cloned() {
        match spec {
            Spec::Secret(_) => declare_secret(entry, spec, current),
            _ => write_resource(entry, spec),
        }
    }
    entry.change.ops.extend(rollout.deletes().map(Op::Delete));
    delete_dropped_collections(entry, rollout, current, has_documents)
}

fn write_resource(entry: &mut Entry, spec: Spec) {
    if let Some(name) = entry.options.owner.as_deref() {
        let ownership = Ownership::Pipeline(Owner {
            name: name.into(),
            declared: None,
        });
        let holders = &mut entry.options.findings.holders;
        holders.insert(spec.key().to_string(), ownership);
    }
    entry.change.ops.push(Op::Restore(Box::new(spec)));
}

fn declare_secret(entry: &mut Entry, mut spec: Spec, current: &State) {
    let key = spec.key();
    // A value that the candidate has only kept may have been rotated manually.
    let stored = current.get(&key);
    if stored.is_some_and(|stored| stored.spec.sensitive() == spec.sensitive()) {
        spec.omit_credentials();
    }
    let findings = &mut entry.options.findings;
    if let Some(digest) = current.declared_credentials(&spec) {
        findings.declared.insert(key.to_string(), digest);
    }
    if let Some(declaration) = current.declaration_in(&spec) {
        findings.declarations.insert(key.to_string(), declaration);
    }
    entry
        .change
        .ops
        .push(Op::Put(Box::new(spec), String::new()));
}

/// Deletes the collections that the owner no longer declares, unless they have come into use.
fn delete_dropped_collections(
    entry: &mut Entry,
    rollout: &Rollout,
    current: &State,
    has_documents: HasDocuments<'_>,
) -> Result<(), Rejection> {
    if rollout.dropped_collections.is_empty() {
        return Ok(());
    }
    let candidate = current.candidate(rollout, None);
    for name in &rollout.dropped_collections {
        let key = Key::new(Kind::Collection, &*rollout.settings.namespace, &**name);
        let owner = current.get(&key).and_then(|stored| stored.owner());
        if owner == rollout.owner.as_deref()
            && referrers(&candidate, &key).is_empty()
            && !has_documents(&key)?
        {
            entry.change.ops.push(Op::Delete(key));
        }
    }
    Ok(())
}
