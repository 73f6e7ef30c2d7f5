//! Limits the length of `plugins` and `modules` lists, because each request passes every entry.
//!
//! The compiler checks this instead of the schema, so that a longer list that an earlier release has
//! stored can still be read and repaired.

use super::Compilation;
use dgate_model::resource::Key;

const MAX_ENTRIES: usize = 500;

impl Compilation<'_> {
    /// Reports a `plugins` list that is too long. `owner` is `None` for the global plugins.
    pub(super) fn has_too_many_plugins(&mut self, owner: Option<&Key>, count: usize) -> bool {
        if count <= MAX_ENTRIES {
            return false;
        }
        // Reported once, even if the list applies to several routes.
        if self.failed.insert((owner.cloned(), MAX_ENTRIES)) {
            let detail = format!(
                "`plugins` has {count} entries, but at most {MAX_ENTRIES} are allowed: merge entries of the same plugin, such as the addresses of `ip-restriction`"
            );
            self.invalid(owner.unwrap_or(&Key::globals()), "/plugins", detail);
        }
        true
    }

    /// Reports a route's `modules` list that is too long.
    pub(super) fn has_too_many_modules(&mut self, route: &Key, count: usize) -> bool {
        if count <= MAX_ENTRIES {
            return false;
        }
        let detail = format!(
            "`modules` has {count} entries, but at most {MAX_ENTRIES} are allowed: merge modules, or import them from one module"
        );
        self.invalid(route, "/modules", detail);
        true
    }
}
