//! Adds node-local facts to a change before it is replicated.
//!
//! Every cluster node runs the *planner*, which computes the next state from a log entry, and all
//! nodes must reach the same result. Some checks need data that differs between nodes, such as the
//! retained revision history. The node that receives a change therefore evaluates
//! that data once and stores the results in `entry.options.findings`.
//!
//! A resource's *owner* is the configuration file or deployment pipeline (`dgate apply --owner`)
//! that manages it.

use super::{Control, Op, Options, Rejection};
use dgate_ledger::{BackupDocument, BackupError, Entry, Ledger, Ownership, Part};
use dgate_model::resource::{Key, Kind, Spec, State, is_plugin_record};

impl Control {
    /// Records digests of the consumer credentials and secret data that files declare, so that
    /// the planner can skip unchanged values. This must precede password hashing, because hashes
    /// use random salts.
    pub(super) fn record_credential_digests(&self, entry: &mut Entry) {
        let state = self.committed();
        // The configuration file's operations contain only its edits, so `file.rs` records those.
        if !entry.is_restore() && entry.command.file().is_none() {
            for op in &entry.change.ops {
                // A write of a single resource has an empty pointer.
                if let Op::Put(spec, pointer) = op
                    && !pointer.is_empty()
                    && let Some(declaration) = state.declaration_in(spec)
                {
                    let declarations = &mut entry.options.findings.declarations;
                    declarations.insert(spec.key().to_string(), declaration);
                }
            }
        }
        let findings = &mut entry.options.findings;
        let specs = entry
            .change
            .ops
            .iter()
            .filter_map(super::file_resource::put_spec);
        findings.older_revocations =
            self.ledger
                .missing_bans(&state, specs, &findings.declarations);
        if entry.options.owner.is_none() {
            return;
        }
        let specs = entry
            .change
            .ops
            .iter()
            .filter_map(super::file_resource::put_spec);
        let has_only_changes = entry.options.part == Some(Part::Changes);
        let digests = specs.filter_map(|spec| {
            let mut digest = state.declared_credentials(spec)?;
            if has_only_changes && undoes_rotation(&state, spec, &digest) {
                // The empty digest matches no value, so the planner treats the data as new.
                digest = Box::default();
            }
            Some((spec.key().to_string(), digest))
        });
        entry.options.findings.declared = digests.collect();
    }

    /// For a restore, records whether this gateway contains data that did not come from its
    /// configuration file.
    pub(super) fn record_user_data_presence(&self, entry: &mut Entry) {
        if entry.options.identity.is_some() {
            entry.options.findings.has_own_documents = has_own_writes(&self.ledger);
        }
    }

    /// Checks that the resources that an entry creates have been absent since revision
    /// `unchanged_since`, and records them. The planner checks existing resources.
    pub(super) fn record_absent_resources(&self, entry: &mut Entry) -> Result<(), Rejection> {
        let Some(since) = entry.options.unchanged_since else {
            return Ok(());
        };
        if let Some(log) = self.ledger.log() {
            log.catch_up()?;
        }
        let state = self.committed();
        let scope = entry.options.scope.as_ref();
        let current = state.revision();
        if since > current {
            return Err(Rejection::Revision {
                current,
                expected: since,
            });
        }
        let writes = entry
            .change
            .ops
            .iter()
            .filter(|op| !matches!(op, Op::Delete(_)));
        let missing: Vec<Key> = writes
            .map(Op::key)
            .filter(|key| key.kind != Kind::Document && state.get(key).is_none())
            .filter(|key| scope.is_none_or(|scope| scope.may_access(key)))
            .collect();
        if since < current
            && let Some(first) = missing.first()
        {
            let changed = self.ledger.last_changes(since)?;
            if let Some((key, &revision)) =
                missing.iter().find_map(|key| changed.get_key_value(key))
            {
                let key = key.clone();
                return Err(Rejection::Changed {
                    key,
                    revision,
                    since,
                });
            }
            if !self.ledger.has_history_after(since) {
                let key = first.clone();
                return Err(Rejection::HistoryTruncated { key, since });
            }
        }
        entry.options.findings.missing = missing.iter().map(Key::to_string).collect();
        Ok(())
    }

    /// Makes an [`Op::Restore`] return a resource to its earlier owner. Returns whether the owner
    /// changes.
    pub(super) fn restore_owner(
        &self,
        options: &mut Options,
        current: &State,
        key: &Key,
        earlier_owner: Ownership,
    ) -> bool {
        let stored = current.get(key);
        let current_owner = stored.map(|stored| stored.ownership()).unwrap_or_default();
        let mut earlier_owner = match earlier_owner {
            // Leave the resource unowned: the file no longer declares it, so a reload would never
            // delete it.
            Ownership::File(_) if !self.ledger.file().contains_key(key) => Ownership::Nobody,
            earlier_owner => earlier_owner,
        };
        if key.kind == Kind::Secret
            && let Ownership::Pipeline(owner) = &mut earlier_owner
        {
            // A secret's data is not restored, so its digest must not be either.
            owner.declared = current_owner.declared(key.kind).map(Box::from);
        }
        let should_restore = match (&earlier_owner, &current_owner) {
            (Ownership::Pipeline(_), _) | (_, Ownership::Pipeline(_)) => {
                earlier_owner != current_owner
            }
            (Ownership::File(_), _) if stored.is_none() => true,
            // Keep the current owner. The file can gain or lose resources without a revision, so
            // the history does not reliably show whether it owned this one.
            _ => false,
        };
        let owner_changes = should_restore && earlier_owner.name() != current_owner.name();
        if should_restore {
            options
                .findings
                .holders
                .insert(key.to_string(), earlier_owner);
        }
        owner_changes
    }
}

/// Returns whether a gateway with at most two revisions contains data from a source other than its
/// configuration file or `--domain`. With more revisions, a restore treats the gateway as in use
/// anyway. Blocks the thread.
pub fn has_own_writes(ledger: &Ledger) -> bool {
    let newest = ledger.committed().revision();
    if !(1..=2).contains(&newest) {
        return false;
    }
    // Resource authors are not reliable here, because a restore preserves them.
    let authors = [Ownership::FILE, dgate_model::site::AUTHOR];
    let is_from_startup = (1..=newest).all(|id| {
        matches!(ledger.revision(id), Ok(Some(revision)) if authors.contains(&&*revision.author))
    });
    // On a read error, assume that there is user data, so that a restore does not replace the
    // gateway's key with the backup's.
    !is_from_startup || has_user_documents(ledger).unwrap_or(true)
}

/// Returns whether any document was written by a user or module, rather than by the configuration
/// file or a plugin.
fn has_user_documents(ledger: &Ledger) -> Result<bool, BackupError> {
    let is_user_data = |document: &BackupDocument| {
        let is_as_declared =
            matches!(document.ownership, Ownership::File(_)) && document.stored.version == 1;
        !is_as_declared && !is_plugin_record(&document.stored.key)
    };
    let mut backup_snapshot = ledger.backup_snapshot()?;
    loop {
        let page = backup_snapshot.next_documents()?;
        if page.is_empty() {
            return Ok(false);
        }
        if page.iter().any(is_user_data) {
            return Ok(true);
        }
    }
}

/// Returns whether the secret repeats its owner's last declared value, although the stored value
/// has since been rotated.
fn undoes_rotation(state: &State, spec: &Spec, digest: &str) -> bool {
    let Spec::Secret(_) = spec else {
        return false;
    };
    let Some(stored) = state.get(&spec.key()) else {
        return false;
    };
    stored.ownership().declared(Kind::Secret) == Some(digest)
        && stored.spec.sensitive() != spec.sensitive()
}
