//! Deduplicates warnings, so that each is logged once per module version.

use parking_lot::RwLock;

/// Maximum number of distinct warnings. The limit is needed because messages may contain
/// client-controlled names.
const MAX_WARNINGS: usize = 32;

/// The warnings that have already been logged.
#[derive(Default)]
pub(crate) struct Warnings(RwLock<Vec<Box<str>>>);

impl Warnings {
    /// Records a warning and returns whether it should be logged.
    pub(super) fn admit(&self, text: &str) -> bool {
        let is_new = |logged: &[Box<str>]| {
            logged.len() < MAX_WARNINGS && logged.iter().all(|known| **known != *text)
        };
        if !is_new(&self.0.read()) {
            return false;
        }
        let mut logged = self.0.write();
        // Check again, because another thread may have inserted it meanwhile.
        if !is_new(&logged) {
            return false;
        }
        logged.push(text.into());
        true
    }
}
