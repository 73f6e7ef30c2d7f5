//! The queries and bodies of the endpoints for revisions.

use crate::admin::query::flag;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RevisionsQuery {
    /// Only changes in this namespace.
    pub(crate) namespace: Option<String>,
    /// Only changes of resources of this kind.
    pub(crate) kind: Option<String>,
    /// Only changes of this resource, such as `shop/orders`, with `before` and `after`. Needs `kind`.
    pub(crate) key: Option<String>,
    /// Page size: 100 by default, at most 1000. 0 counts as 1. A stream starts with so many earlier revisions: none by
    /// default.
    pub(crate) limit: Option<usize>,
    /// The `next` of the previous page.
    #[schemars(with = "Option<String>", extend("pattern" = "^[0-9]{1,19}$"))]
    pub(crate) cursor: Option<u64>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RollbackQuery {
    /// Return the changes, without making them.
    #[serde(default, deserialize_with = "flag")]
    pub(crate) dry_run: bool,
    /// Comment for the new revision, unless the body has it.
    pub(crate) message: Option<String>,
    /// Fail with 409 if the request would change a resource that has changed after this revision.
    pub(crate) unchanged_since: Option<u64>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Rollback {
    /// The revision to return to. Set either this or `undo`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) to: Option<u64>,
    /// The revision whose changes are reverted. Later changes of other resources stay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) undo: Option<u64>,
    /// Comment for the new revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) message: Option<String>,
}
