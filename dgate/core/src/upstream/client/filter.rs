//! Restricts the hosts to which a gateway's services and plugins connect, so that
//! `dgate module test` can run a production configuration without reaching production.

use crate::sharing::gateway_local::GatewayLocal;
use std::sync::{Arc, OnceLock};

/// Decides whether a connection to a host and port may be opened. It runs before the DNS lookup.
pub type ConnectionFilter = Arc<dyn Fn(&str, u16) -> bool + Send + Sync>;

static FILTER: GatewayLocal<OnceLock<ConnectionFilter>> = GatewayLocal::new(OnceLock::new);

/// Applies `filter` to the clients that the current gateway creates from now on.
pub fn filter_connections(filter: ConnectionFilter) {
    FILTER.get().get_or_init(|| filter);
}

/// Returns the filter of the current gateway.
pub(crate) fn connection_filter() -> Option<ConnectionFilter> {
    FILTER.get().get().cloned()
}
