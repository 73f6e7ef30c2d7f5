//! Query parameters and request bodies for the revision history and rollback endpoints.

use crate::flag::flag;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RevisionsQuery {
    /// Only changes in this namespace.
    pub namespace: Option<String>,
    /// Filter by resource kind.
    pub kind: Option<String>,
    /// Return only changes to this resource, such as `shop/orders`, including `before` and `after`.
    /// Requires `kind`.
    pub key: Option<String>,
    /// Page size: 100 by default, at most 1000. 0 counts as 1. For a stream, the number of earlier
    /// revisions to send first, by default none.
    pub limit: Option<usize>,
    /// The `next` value from the previous page.
    #[schemars(with = "Option<String>", extend("pattern" = "^[0-9]{1,19}$"))]
    pub cursor: Option<u64>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RollbackQuery {
    /// Return the changes, without making them.
    #[serde(default, deserialize_with = "flag")]
    pub dry_run: bool,
    /// Comment for the new revision, unless the body provides one.
    pub message: Option<String>,
    /// Fail with 409 if an affected resource was modified after this revision.
    pub unchanged_since: Option<u64>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Rollback {
    /// The revision to return to. Set either this or `undo`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<u64>,
    /// The revision to revert. Later changes to other resources are preserved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undo: Option<u64>,
    /// Comment for the new revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
}
