//! Limits the cost of translating one container's Traefik labels.
//!
//! Rules, chains and prefixes expand combinatorially, so short labels could otherwise overload the
//! controller and the gateway.

use std::cell::Cell;

/// The maximum number of bytes that a translation may read or write.
const LIMIT: usize = 16 << 20;

/// The fixed cost of a route, in addition to its serialized size.
pub(super) const ROUTE_COST: usize = 4 << 10;

/// The cost of compiling a regular expression.
pub(super) const REGEX_COST: usize = 64 << 10;

#[derive(Default)]
pub(super) struct Budget {
    spent: Cell<usize>,
}

impl Budget {
    pub(super) fn spend(&self, bytes: usize) -> Result<(), String> {
        self.count(bytes);
        self.check()
    }

    /// Adds to the cost without checking the limit. The caller must call `check` later.
    pub(super) fn count(&self, bytes: usize) {
        self.spent.set(self.spent.get().saturating_add(bytes));
    }

    pub(super) fn check(&self) -> Result<(), String> {
        if self.spent.get() > LIMIT {
            return Err(format!(
                "its labels expand to more than {} MiB: use fewer routers, or simpler rules and middlewares",
                LIMIT >> 20
            ));
        }
        Ok(())
    }
}
