//! Finds the item that made the gateway reject a change when the error does not identify one.
//!
//! An example is a domain that the API key's role does not permit. Without bisection, one such
//! object would block changes to all other objects.

use super::admin::{Admin, ApplyOutcome};
use super::change::{Change, Item};

/// Bisects a change with dry runs. Returns the first rejected item and the reason, or `None` if no
/// item is responsible.
pub(super) async fn find_rejected_item<'c>(
    admin: &Admin,
    change: &'c Change,
) -> Result<Option<(Item<'c>, String)>, String> {
    let mut passing = 0;
    let mut failing = change.len();
    let Some(mut reason) = unattributed_rejection(admin, change).await? else {
        return Ok(None);
    };
    if unattributed_rejection(admin, &Change::default())
        .await?
        .is_some()
    {
        return Ok(None);
    }
    while failing - passing > 1 {
        let middle = passing.midpoint(failing);
        match unattributed_rejection(admin, &change.prefix(middle)).await? {
            Some(found) => {
                failing = middle;
                reason = found;
            }
            None => passing = middle,
        }
    }
    Ok(change.item(passing).map(|item| (item, reason)))
}

/// Dry-runs a change and returns the rejection reason, unless an error identifies an item.
///
/// A partial change can fail where the full change would not, for example by conflicting with a
/// route that a later item deletes. Such errors identify their item, so they are ignored.
async fn unattributed_rejection(admin: &Admin, change: &Change) -> Result<Option<String>, String> {
    let ApplyOutcome::Rejected(rejection) = admin.dry_run(change.to_json_text()).await? else {
        return Ok(None);
    };
    let names_item = rejection
        .errors
        .iter()
        .any(|error| change.item_at(&error.pointer).is_some());
    Ok((!names_item).then_some(rejection.reason))
}
