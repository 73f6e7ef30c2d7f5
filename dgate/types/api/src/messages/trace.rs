//! The body and the events of `/api/v1/trace`.

use super::queries::{NamespaceConflict, StatusPattern, split_names};
pub use dgate_core::internal::timeline::live::{
    ClientNetwork, HeaderChanges, TraceRecord, TraceStep, UnreachableNode,
};
use dgate_core::units::Duration;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The requests to trace. A request must match all filters.
///
/// The response is a stream of server-sent events. An event without a name contains a
/// `TraceRecord`. The others are `started`, `unreachable` (with `node` and `reason`), `lost` (with
/// the count `lost`) and `end` (with the `reason` `count` or `duration`). Closing the stream ends
/// the trace.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TraceRequest {
    /// Filter by namespace.
    pub namespace: Option<String>,
    /// Filter by route: a name, or `namespace/name`.
    pub route: Option<String>,
    /// Filter by service: a name, or `namespace/name`.
    pub service: Option<String>,
    /// Filter by a module that ran: a name, or `namespace/name`.
    pub module: Option<String>,
    /// Filter by consumer.
    pub consumer: Option<String>,
    /// Filter by request ID.
    pub exchange_id: Option<String>,
    /// Filter by trace ID.
    pub trace_id: Option<String>,
    /// Filter by status code, such as `502`, or by status class, such as `5xx`.
    #[schemars(with = "Option<String>", extend("pattern" = "^[1-9]([0-9]{2}|xx)$", "x-expect" = "a status such as `502` or `5xx`"))]
    pub status: Option<StatusPattern>,
    /// Only requests that took at least this long, such as `500ms`.
    pub min_latency: Option<Duration>,
    /// Filter by the client's IP address or a CIDR range.
    #[schemars(with = "Option<String>")]
    pub client: Option<ClientNetwork>,
    /// Filter by the start of the path.
    pub path: Option<String>,
    /// Filter by exact request header values. A redacted value never matches.
    #[serde(default)]
    pub headers: BTreeMap<String, String>,
    /// The number of requests after which the trace ends: 1 by default.
    #[schemars(range(min = 1))]
    pub count: Option<usize>,
    /// The time after which the trace ends: 5m by default, at most 1h.
    pub duration: Option<Duration>,
}

impl TraceRequest {
    /// Splits qualified names such as `shop/api`, moving the prefix into `namespace`.
    ///
    /// # Errors
    /// The filters name different namespaces.
    pub fn split_names(&mut self) -> Result<(), NamespaceConflict> {
        split_names(
            &mut self.namespace,
            [&mut self.route, &mut self.service, &mut self.module],
        )
    }
}
