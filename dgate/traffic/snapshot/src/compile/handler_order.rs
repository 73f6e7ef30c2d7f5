//! Decides which `request_handlers` setting applies to a chain.

use super::Compilation;
use dgate_model::resource::{HandlerOrder, Stored};
use std::sync::Arc;

impl Compilation<'_> {
    /// The order of a chain's request handlers. `owners` goes from the namespace to the route, and
    /// the most specific setting wins.
    pub(super) fn handler_order<'s>(
        &self,
        owners: impl Iterator<Item = &'s Arc<Stored>>,
    ) -> HandlerOrder {
        let settings = owners.filter_map(|owner| owner.spec.request_handlers());
        settings.last().unwrap_or_default()
    }
}
