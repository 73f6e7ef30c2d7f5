//! Reverts a deployment's change of a consumer, without touching what has changed since.

use crate::resource::Spec;

impl Spec {
    /// Whether two versions of a consumer differ in a field that [`Self::revert_consumer`] reverts.
    pub fn has_revertible_change(before: &Self, after: &Self) -> bool {
        let fields = before.differing_fields(after);
        fields.iter().any(|field| field != "disabled")
    }

    /// Reverts the change from `before` to `after` wherever this consumer still has its result.
    /// Credentials and `disabled` are never reverted.
    pub fn revert_consumer(&mut self, before: &Self, after: &Self) {
        let (Self::Consumer(current), Self::Consumer(before), Self::Consumer(after)) =
            (&mut *self, before, after)
        else {
            return;
        };
        // Granted groups are withdrawn even if the list has changed again.
        if !revert(&mut current.groups, &before.groups, &after.groups) {
            let was_added =
                |group: &String| after.groups.contains(group) && !before.groups.contains(group);
            current.groups.retain(|group| !was_added(group));
        }
        revert(&mut current.routes, &before.routes, &after.routes);
        revert(&mut current.scopes, &before.scopes, &after.scopes);
        revert(&mut current.tags, &before.tags, &after.tags);
        for name in before.metadata.keys().chain(after.metadata.keys()) {
            if current.metadata.get(name) != after.metadata.get(name) {
                continue;
            }
            match before.metadata.get(name) {
                Some(value) => current.metadata.insert(name.clone(), value.clone()),
                None => current.metadata.remove(name),
            };
        }
        let json = self.to_json();
        self.record_declared_form(json);
    }
}

/// Returns `false` if the list has changed again, and so is not reverted.
fn revert(current: &mut Vec<String>, before: &[String], after: &[String]) -> bool {
    let is_unchanged = current.as_slice() == after;
    if is_unchanged {
        *current = before.to_vec();
    }
    is_unchanged
}
