//! Restores a backup's metadata: secret keys, authorship, ownership, rollouts and deletions.
//!
//! The backup stores this metadata in its `Identity`. The secret keys are used to compute digests
//! and to encrypt records.
//!
//! A fresh gateway adopts the backup's current key, and so replaces the original gateway. A gateway
//! that is already in use keeps its own key, and only adds the backup's keys to verify restored
//! digests.

use super::undeclared::SecretPolicy;
use super::{DocumentOp, Plan};
use crate::change::Change;
use crate::entry::decode_key;
use crate::{Rejection, inventory};
use dgate_model::problem::Warning;
use dgate_model::resource::rollout::Status;
use dgate_model::resource::{Identity, Key, Kind, Ownership, PLUGIN_RECORDS, RestoreStage, State};
use dgate_model::site;
use std::collections::BTreeSet;

/// Returns whether a gateway is already in use. A fresh gateway contains only what its first
/// startup created, from a configuration file that resembles the backup's.
///
/// The caller must supply `has_own_documents`, because document writes do not create revisions.
pub fn is_in_use(state: &State, has_own_documents: bool, identity: Option<&Identity>) -> bool {
    if state.revision() == 0 {
        return false;
    }
    if has_own_documents || !state.rollouts().is_empty() {
        return true;
    }
    // A first startup with `--domain` creates two revisions: one for that domain's generated
    // resources, and one for the configuration file.
    if identity.is_some_and(|identity| site::serves_any(state, &identity.site_hosts)) {
        return state.revision() > 2;
    }
    if state.revision() > 1 {
        return true;
    }
    let is_from_file = state
        .all()
        .all(|(_, stored)| stored.updated_by.as_deref() == Some(Ownership::FILE));
    if !is_from_file {
        return true;
    }
    let Some(identity) = identity else {
        return false;
    };
    let keys = state.all().map(|(key, _)| key);
    let mut declared = keys.filter(|key| key.kind != Kind::Namespace).peekable();
    let was_in_file = |key| matches!(identity.ownership(key), Some(Ownership::File(_)));
    declared.peek().is_some() && !declared.any(was_in_file)
}

impl Plan<'_> {
    /// Imports the backup's secret keys, and repeats its deletions on a fresh gateway. Must run
    /// after the operations are planned.
    ///
    /// A large backup arrives as several changesets, distinguished by `identity.stage`. The
    /// `Containers` stage only creates namespaces and collections, so resource deletions wait for
    /// the `Resources` stage.
    pub(super) fn restore_identity(&mut self, identity: &Identity) -> Result<(), Rejection> {
        let local_keys = self.current.keys();
        let has_same_key = local_keys.current() == identity.keys.current();
        if has_same_key && identity.stage == Some(RestoreStage::Resources) {
            self.replay_deletions(identity)?;
        }
        let has_own_documents = self.options.findings.has_own_documents;
        if has_same_key || is_in_use(self.current, has_own_documents, Some(identity)) {
            self.next.set_keys(local_keys.with(&identity.keys));
            return Ok(());
        }
        // This is a fresh gateway, so the backup's key becomes the current key.
        if self.is_current_key_in_use()? {
            self.next.set_keys(identity.keys.with(local_keys));
        } else {
            self.next.set_keys(identity.keys.clone());
        }
        let documents = deleted_keys(identity).filter(|key| key.kind == Kind::Document);
        self.documents.extend(documents.map(DocumentOp::Delete));
        if identity.stage != Some(RestoreStage::Containers) {
            self.replay_deletions(identity)?;
        }
        // A new key changes the state hash and the compiled configuration, so it needs a revision.
        // If nothing else changed, record a placeholder update to create one.
        if self.changes.is_empty() {
            let key = Key::namespace("default");
            self.changes.push(Change { op: "update", key });
        }
        Ok(())
    }

    /// Restores the authors and timestamps of the written resources. Must run after the revision is
    /// finalized.
    pub(super) fn restore_authors(&mut self, identity: &Identity, has_3_5_replicas: bool) {
        let keeps_key = self.next.keys().current() == self.current.keys().current();
        for Change { key, .. } in &self.changes {
            let Some(mut authorship) = identity.authorship(key).cloned() else {
                continue;
            };
            // Changing a namespace's creation time would discard its caches and its modules'
            // in-memory state.
            if keeps_key
                && key.kind == Kind::Namespace
                && let Some(stored) = self.current.get(key)
            {
                authorship.created_at = stored.created_at;
            }
            for change in &mut authorship.manual_changes {
                change.revision = self.next.revision();
            }
            if has_3_5_replicas {
                authorship.declarations = None;
            }
            authorship.assign(&mut self.next, key);
        }
    }

    /// Imports the backup's rollouts, unless the gateway has rollouts of its own whose IDs would
    /// conflict. Warns about active rollouts, which are not resumed.
    pub(super) fn restore_rollouts(&mut self, identity: &Identity) -> Vec<Warning> {
        let local_rollouts = self.current.rollouts();
        let revision = self.next.revision();
        let mut warnings = Vec::new();
        for mut rollout in identity.past.rollouts.iter().cloned() {
            let id = rollout.id;
            let is_known = local_rollouts
                .get(&id)
                .is_some_and(|known| known.created_at == rollout.created_at);
            if rollout.is_active() && !is_known {
                rollout.status = Status::Aborted;
                rollout.reason =
                    Some("it was in progress at the time of a restored backup".to_owned());
                rollout.updated_at = self.now;
                warnings.push(Warning {
                    key: Key::namespace(&rollout.settings.namespace),
                    detail: format!(
                        "rollout {id} was in progress at the time of the backup, which contains only the live version: start the rollout again"
                    ),
                });
            }
            if local_rollouts.is_empty() {
                // The backup's revision numbers do not apply to this gateway's history.
                rollout.base_revision = revision;
                rollout.revision = rollout.revision.and(Some(revision));
                self.next.put_rollout(rollout);
            }
        }
        warnings
    }

    /// Returns whether stored digests or encrypted records may depend on the current key.
    fn is_current_key_in_use(&self) -> Result<bool, Rejection> {
        if self.current.revision() > 0 {
            return Ok(true);
        }
        for name in inventory::record_collections() {
            if (self.has_documents)(&Key::new(Kind::Collection, PLUGIN_RECORDS, name))? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Deletes resources that the configuration file created at first startup, but that had been
    /// deleted on the original gateway.
    fn replay_deletions(&mut self, identity: &Identity) -> Result<(), Rejection> {
        let mut resources = BTreeSet::new();
        for key in deleted_keys(identity) {
            let is_from_first_startup = self
                .next
                .get(&key)
                .is_some_and(|stored| stored.revision <= 1);
            if is_from_first_startup && !self.input_pointers.contains_key(&key) {
                resources.insert(key);
            }
        }
        for (key, reason) in self.drop_undeclared(&resources, SecretPolicy::Keep)? {
            if let Some(reason) = reason {
                let detail = format!(
                    "deleted before the backup, but kept because {reason}: delete it through the Admin API"
                );
                self.retention_warnings.push(Warning { key, detail });
            }
        }
        Ok(())
    }

    /// Returns the ownership that a restore assigns to a resource.
    pub(super) fn restored_ownership(&self, key: &Key) -> Option<Ownership> {
        let identity = self.options.identity.as_ref()?;
        let current_ownership = self.current.get(key).map(|stored| stored.ownership());
        identity.restored_ownership(key, &current_ownership.unwrap_or_default())
    }
}

fn deleted_keys(identity: &Identity) -> impl Iterator<Item = Key> {
    identity
        .deleted
        .iter()
        .filter_map(|text| decode_key(text).ok())
}
