//! What the identity in a backup does to a plan. A new gateway becomes the one that was backed up. A gateway in use keeps
//! its key, and needs those of the backup only to recognize the restored declarations.

use super::undeclared::Secrets;
use super::{DocumentOp, Plan};
use crate::change::Change;
use crate::entry::decode_key;
use crate::{Rejection, inventory};
use dgate_model::problem::Warning;
use dgate_model::resource::{Identity, Key, Kind, Ownership, PLUGIN_RECORDS};
use std::collections::BTreeSet;

impl Plan<'_> {
    /// Takes the keys of a backup. This comes after the operations.
    pub(super) fn restore_identity(&mut self, identity: &Identity) -> Result<(), Rejection> {
        let own = self.current.keys();
        if own.current() == identity.keys.current() || self.is_in_use(identity) {
            self.next.set_keys(own.with(&identity.keys));
            return Ok(());
        }
        if self.has_used_its_key()? {
            self.next.set_keys(identity.keys.with(own));
        } else {
            self.next.set_keys(identity.keys.clone());
        }
        self.delete_again(&identity.deleted)?;
        // The key is part of the state hash and of the snapshot, so it needs a revision.
        if self.changes.is_empty() {
            let key = Key::namespace("default");
            self.changes.push(Change { op: "update", key });
        }
        Ok(())
    }

    /// Whether the gateway has more than it got at its first start, from a file like that of the backed-up gateway.
    fn is_in_use(&self, identity: &Identity) -> bool {
        let state = self.current;
        if state.revision() == 0 {
            return false;
        }
        // Documents do not raise the revision.
        if self.options.findings.has_own_documents {
            return true;
        }
        let is_from_file = state
            .all()
            .all(|(_, stored)| stored.updated_by.as_deref() == Some(Ownership::FILE));
        if state.revision() > 1 || !is_from_file || !state.rollouts().is_empty() {
            return true;
        }
        let keys = state.all().map(|(key, _)| key);
        let mut declared = keys.filter(|key| key.kind != Kind::Namespace).peekable();
        let was_in_file = |key| matches!(identity.holder(key), Some(Ownership::File(_)));
        declared.peek().is_some() && !declared.any(was_in_file)
    }

    /// Whether stored digests or encrypted records may need the present key.
    fn has_used_its_key(&self) -> Result<bool, Rejection> {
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

    /// Deletes what the configuration file has created at the first start, and the backed-up gateway had deleted.
    fn delete_again(&mut self, deleted: &[String]) -> Result<(), Rejection> {
        let mut resources = BTreeSet::new();
        for key in deleted.iter().filter_map(|text| decode_key(text).ok()) {
            if key.kind == Kind::Document {
                self.documents.push(DocumentOp::Delete(key));
            } else if self.next.get(&key).is_some() && !self.located.contains_key(&key) {
                resources.insert(key);
            }
        }
        for (key, reason) in self.drop_undeclared(&resources, Secrets::Keep)? {
            if let Some(reason) = reason {
                let detail = format!(
                    "deleted before the backup, but kept because {reason}: delete it through the Admin API"
                );
                self.kept.push(Warning { key, detail });
            }
        }
        Ok(())
    }

    /// The holder that a restore gives to a resource.
    pub(super) fn restored_holder(&self, key: &Key) -> Option<Ownership> {
        let identity = self.options.identity.as_ref()?;
        let present = self.current.get(key).map(|stored| stored.holder());
        identity.restored_holder(key, &present.unwrap_or_default())
    }
}
