//! The rules for log entries from the time when a cluster had a member of release 3.5 or earlier.
//!
//! Such entries are stored data. When a cluster is stopped for an upgrade, the node that stops first
//! has not applied the last entries. It applies them after the upgrade, and must reach the same
//! state as the nodes that applied them before.
//!
//! | While the member list has a node of 3.4 or earlier | Used in |
//! | --- | --- |
//! | every entry deletes the documents that expired before its own time | [`sweep`](super::sweep) |
//! | a document is valid if it matches its schema without a limit on work | `writes/mod.rs` |
//! | a document's `updated_at` follows the clock, even backwards | `writes/mod.rs` |
//! | a deletion record is named by a hash alone, and only a deletion writes one | `writes/deletions.rs` |
//!
//! For the same reason, every tag in [`Entry::KINDS`] and both snapshot versions stay readable.

use super::record::millis;
use super::{Command, Entry};
use dgate_core::json_schema::GuardedValidator;
use dgate_model::resource::{Collection, Document};

/// The tag that a member advertises if it reads [`Entry::sweep_until`].
const READS_SWEEP_CUTOFF: char = 'x';

/// The tag that a member advertises if it writes documents as release 3.5 does.
const WRITES_DOCUMENTS_AS_3_5: char = 'y';

/// The tag that a member advertises if it knows `request_handlers`, and records declarations.
const KNOWS_HANDLER_ORDER: char = 'd';

impl Entry {
    /// Selects the rules for a committed entry. `all_members_support` tests a tag against the member
    /// list at the entry's log position, so that every node selects the same rules.
    pub fn select_rules(&mut self, all_members_support: impl Fn(char) -> bool) {
        if !all_members_support(READS_SWEEP_CUTOFF) {
            self.sweep_until = None;
        }
        // A member of release 3.5 reads the migration as an empty change.
        if self.command.is_migration() && !all_members_support(KNOWS_HANDLER_ORDER) {
            self.command = Command::CHANGE;
        }
        self.has_3_4_replicas = !all_members_support(WRITES_DOCUMENTS_AS_3_5);
        self.has_3_5_replicas = !all_members_support(KNOWS_HANDLER_ORDER);
    }

    /// Returns the cutoff of an entry without [`Self::sweep_until`], as a Unix timestamp in
    /// milliseconds.
    pub(super) fn implicit_sweep_cutoff(&self) -> Option<u64> {
        let has_replicas = self.index.is_some();
        has_replicas.then(|| millis(self.at))
    }

    /// Returns whether a node of release 3.4 or earlier may have applied this entry, and accepted a
    /// document whose validation exceeds the limit on work.
    pub(super) fn is_valid_without_limit(
        &self,
        collection: &Collection,
        document: &Document,
    ) -> bool {
        if self.position.is_none() || self.sweep_until.is_some() {
            return false;
        }
        let Some(schema) = &collection.schema else {
            return true;
        };
        GuardedValidator::new(schema, false).is_ok_and(|validator| {
            validator.run(&document.data, |library| library.is_valid(&document.data))
        })
    }
}
