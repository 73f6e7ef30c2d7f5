//! Detects when a resource's owner (the configuration file or a deployment pipeline) recreates a
//! resource that someone deleted manually, so that the result can report the reverted deletion. A
//! deleted resource has no record, so this searches the revision history.

use super::{ChangeRecord, Revision};
use crate::{Applied, Ledger, LedgerError, layout};
use dgate_model::resource::{Key, Kind, ManualChange};
use std::collections::BTreeSet;

/// How much history to search per `apply`. It is limited because a controller applies each new
/// resource separately.
const MAX_SEARCHED_BYTES: usize = 2 << 20;

impl Ledger {
    /// Adds each manually deleted resource that `applied` recreates to its `reverted` map.
    pub fn find_manual_deletions(&self, applied: &mut Applied) -> Result<(), LedgerError> {
        let created = applied
            .changes
            .iter()
            .filter(|change| change.op == "create");
        let mut created: BTreeSet<&Key> = created.map(|change| &change.key).collect();
        created.retain(|key| key.kind != Kind::Document);
        if created.is_empty() {
            return Ok(());
        }
        let mut deletions = Vec::new();
        let mut searched_bytes = 0;
        let mut visit = |_: &[u8], bytes: &[u8]| {
            if let Some(revision) = parse_if_deleting(bytes) {
                for (at, change) in (0..).zip(revision.changes) {
                    if change.op == "delete" && created.remove(&change.key) {
                        let deletion = ManualChange {
                            revision: revision.id,
                            author: revision.author.clone(),
                            fields: Vec::new(),
                        };
                        deletions.push((layout::change(revision.id, at), deletion));
                    }
                }
            }
            searched_bytes += bytes.len();
            !created.is_empty() && searched_bytes < MAX_SEARCHED_BYTES
        };
        let end = layout::revision(applied.revision + 1);
        self.store
            .scan_back(&layout::revision(0), Some(&end), &mut visit)?;
        for (store_key, deletion) in deletions {
            let Some(bytes) = self.store.get(&store_key)? else {
                continue;
            };
            let record = ChangeRecord::read(&bytes)?;
            if record.is_manual_deletion {
                applied.reverted.insert(record.change.key, vec![deletion]);
            }
        }
        Ok(())
    }
}

/// Parses a stored revision, unless a quick substring search shows that it contains no deletions.
fn parse_if_deleting(bytes: &[u8]) -> Option<Revision> {
    let text = std::str::from_utf8(bytes).ok()?;
    if !text.contains(r#""delete""#) {
        return None;
    }
    serde_json::from_str(text).ok()
}
