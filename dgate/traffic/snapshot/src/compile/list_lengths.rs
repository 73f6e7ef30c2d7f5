//! Limits the length of `plugins` and `modules` lists, because each request passes every entry.
//!
//! The compiler checks this instead of the schema, so that a longer list that an earlier release has
//! stored can still be read and served.

use super::Compilation;
use dgate_model::resource::{Key, Spec};

/// The limit for new input.
const MAX_ENTRIES: usize = 500;

/// A longer list is not even compiled, because that would delay other changes.
const MAX_COMPILED_ENTRIES: usize = 2000;

/// Returns the JSON pointer and the message if a list is too long for new input.
pub(super) fn outdated_length(spec: &Spec) -> Option<(&'static str, String)> {
    let is_outdated = |count| count > MAX_ENTRIES && count <= MAX_COMPILED_ENTRIES;
    match spec {
        _ if is_outdated(spec.plugins().len()) => Some(too_many_plugins(spec.plugins().len())),
        Spec::Route(route) if is_outdated(route.modules.len()) => {
            Some(too_many_modules(route.modules.len()))
        }
        _ => None,
    }
}

fn too_many_plugins(count: usize) -> (&'static str, String) {
    let detail = format!(
        "`plugins` has {count} entries, but at most {MAX_ENTRIES} are allowed: merge entries of the same plugin, such as the addresses of `ip-restriction`"
    );
    ("/plugins", detail)
}

fn too_many_modules(count: usize) -> (&'static str, String) {
    let detail = format!(
        "`modules` has {count} entries, but at most {MAX_ENTRIES} are allowed: merge modules, or import them from one module"
    );
    ("/modules", detail)
}

impl Compilation<'_> {
    /// Reports a `plugins` list that is too long to compile. `owner` is `None` for the global
    /// plugins, which are always new input.
    pub(super) fn has_too_many_plugins(&mut self, owner: Option<&Key>, count: usize) -> bool {
        let limit = owner.map_or(MAX_ENTRIES, |_| MAX_COMPILED_ENTRIES);
        if count <= limit {
            return false;
        }
        // Reported once, even if the list applies to several routes.
        if self.failed.insert((owner.cloned(), limit)) {
            let (pointer, detail) = too_many_plugins(count);
            self.invalid(owner.unwrap_or(&Key::globals()), pointer, detail);
        }
        true
    }

    /// Reports a route's `modules` list that is too long to compile.
    pub(super) fn has_too_many_modules(&mut self, route: &Key, count: usize) -> bool {
        if count <= MAX_COMPILED_ENTRIES {
            return false;
        }
        let (pointer, detail) = too_many_modules(count);
        self.invalid(route, pointer, detail);
        true
    }
}
