//! Adds a hint to errors caused by unimplemented members of built-in modules, which QuickJS reports
//! only as "not a function".
//!
//! Accessing such a member cannot throw, because packages check for `undefined` to select a
//! fallback. Accesses are recorded instead: at run time for default imports (`watchMembers` in
//! `runtime.js`), and at compile time for `import * as`.

use super::source_maps::SourceMaps;
use std::cell::RefCell;

/// Maximum number of members in a hint, from each of the two sources.
const MAX_MEMBERS: usize = 4;
const MAX_NAME_BYTES: usize = 100;

/// Message suffixes that indicate a misuse of `undefined`. QuickJS provides no error codes.
const SYMPTOMS: [&str; 6] = [
    "not a function",
    "not a constructor",
    "parent class must be constructor",
    "invalid 'instanceof' right operand",
    " of undefined",
    "Received undefined",
];

/// The missing members that an engine has read, newest first.
#[derive(Default)]
pub(crate) struct MissingMembers(RefCell<Vec<String>>);

impl MissingMembers {
    pub(crate) fn record(&self, member: String) {
        if member.len() > MAX_NAME_BYTES {
            return;
        }
        let mut recent = self.0.borrow_mut();
        recent.retain(|known| *known != member);
        recent.insert(0, member);
        recent.truncate(MAX_MEMBERS);
    }

    /// The suffix for an error message. It is empty unless a missing member may be the cause.
    pub(crate) fn hint(&self, message: &str, maps: &SourceMaps) -> String {
        if !SYMPTOMS.iter().any(|symptom| message.ends_with(*symptom)) {
            return String::new();
        }
        let mut members = self.0.borrow().clone();
        let imported = maps.0.values().flat_map(|source| &source.missing_members);
        members.extend(imported.take(MAX_MEMBERS).cloned());
        if members.is_empty() {
            return String::new();
        }
        format!(
            " (possible cause: DGate does not provide `{}`)",
            members.join("`, `")
        )
    }
}
