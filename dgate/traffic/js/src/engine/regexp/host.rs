//! The interface through which the regular expression matcher accesses Unicode tables and the
//! module's resource limits.

use std::any::Any;

/// Memory that counts towards the limit until this value is dropped.
pub(crate) type Charge = Box<dyn Any>;

/// The engine in which a pattern is matched.
pub(crate) trait Host {
    /// Returns the canonical form of `character` for case-insensitive comparison.
    fn fold_case(&self, character: u32, is_unicode: bool) -> u32;

    /// Whether the CPU limit is exceeded. This call may yield to other engines on the same thread.
    fn is_cpu_budget_exhausted(&self) -> bool;

    /// Reserves memory that a match requires. Returns `None` if the module exceeds its limit.
    fn charge(&self, bytes: usize) -> Option<Charge>;

    /// Reserves optional memory for caching. Returns `None` without failing the module if it is
    /// near its limit.
    fn charge_if_spare(&self, bytes: usize) -> Option<Charge>;
}

/// The limit that aborted a match.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum ExceededLimit {
    Time,
    Memory,
}
