//! Records who last wrote a resource or document, and when. Backups include this metadata, so that
//! a restore preserves the original author.

use super::{Declarations, ManualChange, State, Stored};
use crate::resource::{Key, Kind};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use time::OffsetDateTime;

/// The author and timestamps of a resource or document. Field names match the Admin API's read-only
/// fields.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Authorship {
    #[serde(with = "time::serde::rfc3339")]
    pub created_at: OffsetDateTime,
    #[serde(with = "time::serde::rfc3339")]
    pub updated_at: OffsetDateTime,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub updated_by: Option<Arc<str>>,
    /// Always empty for documents.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub manual_changes: Vec<ManualChange>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub declarations: Option<Arc<Declarations>>,
}

impl Authorship {
    pub fn from_stored(stored: &Stored) -> Self {
        Self {
            created_at: stored.created_at,
            updated_at: stored.updated_at,
            updated_by: stored.updated_by.clone(),
            manual_changes: stored.manual_changes.to_vec(),
            declarations: stored.declarations.clone(),
        }
    }

    /// Applies this metadata to the resource at `key`, if it exists.
    pub fn assign(self, state: &mut State, key: &Key) {
        let Some(stored) = state.resources.get_mut(key).map(Arc::make_mut) else {
            return;
        };
        stored.created_at = self.created_at;
        stored.updated_at = self.updated_at;
        stored.updated_by = self.updated_by;
        stored.manual_changes = self.manual_changes.into();
        // With a consumer's older records, a credential that was declared and revoked since would
        // count as new.
        let keeps_records = key.kind == Kind::Consumer && stored.declarations.is_some();
        if self.declarations.is_some() && !keeps_records {
            stored.declarations = self.declarations;
        }
    }
}
