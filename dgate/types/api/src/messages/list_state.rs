//! The health, certificate and traffic data that `GET /api/v1/search?state=true` returns with its
//! results.

use super::bodies::{CertificateStatus, StatsRow};
use super::endpoint_states::{EndpointSeverity, EndpointState};
use super::exceptions::ExceptionGroup;
use super::figures::WindowFigures;
use super::status::{EndpointDown, OpenCircuit};
use super::{BudgetItem, Shortened};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeMap;

/// This node's runtime state for the routes, services, modules, domains and consumers on a page of
/// search results.
#[derive(Default, Serialize, JsonSchema)]
pub struct ListState {
    /// The listed services and the services used by listed routes, keyed by `NAMESPACE/NAME`.
    pub services: BTreeMap<String, ListedService>,
    /// Counters for the endpoints in `services`, since startup.
    pub endpoints: Vec<StatsRow>,
    /// The endpoints in `services` that are down.
    pub endpoints_down: Vec<EndpointDown>,
    /// The circuit breakers in `services` that are open or half-open.
    pub open_circuits: Vec<OpenCircuit>,
    /// The first 100 domain patterns for each namespace that contains a listed route without
    /// `hosts`.
    pub namespace_hosts: BTreeMap<String, Vec<String>>,
    /// The certificates for the hosts of the listed routes and domains.
    pub certificates: Vec<CertificateStatus>,
    /// Whether the gateway has a certificate for hosts without one of their own.
    pub has_default_certificate: bool,
    /// Statistics for the listed routes that received requests in the last five minutes, keyed by
    /// `NAMESPACE/NAME`.
    pub traffic: BTreeMap<String, WindowFigures>,
    /// Statistics for the listed services that received requests in the last five minutes, keyed by
    /// `NAMESPACE/NAME`.
    pub service_traffic: BTreeMap<String, WindowFigures>,
    /// Statistics for the listed modules that ran in the last five minutes, keyed by
    /// `NAMESPACE/NAME`.
    pub module_traffic: BTreeMap<String, WindowFigures>,
    /// The most recent exception of each listed module's live source, keyed by `NAMESPACE/NAME`.
    pub module_exceptions: BTreeMap<String, ExceptionGroup>,
    /// The listed consumers, keyed by `NAMESPACE/NAME`.
    pub consumers: BTreeMap<String, ListedConsumer>,
}

/// A consumer with its last use and its limits.
#[derive(Serialize, JsonSchema)]
pub struct ListedConsumer {
    pub groups: Vec<String>,
    /// The routes that the consumer is limited to. Empty if it may use all routes.
    pub routes: Vec<String>,
    /// The consumer's scopes. Empty for the default scope.
    pub scopes: Vec<String>,
    pub disabled: bool,
    /// The number of credentials.
    pub credentials: usize,
    /// When one of the credentials was last used on this node, since the process started.
    #[schemars(extend("format" = "date-time"))]
    pub last_used_at: Option<String>,
    /// Up to three of the consumer's accounts. Exhausted accounts come first, then used ones. Among
    /// equals, calendar quotas come first, then the accounts closest to their limit.
    pub limits: Shortened<BudgetItem>,
}

/// A service that is listed, or that gets the requests of a listed route.
#[derive(Serialize, JsonSchema)]
pub struct ListedService {
    pub urls: Vec<String>,
    /// The URLs that are drained. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub drained: Vec<String>,
    /// Whether the service sets `health_check.active`.
    pub has_active_checks: bool,
    /// The state of the worst endpoint that receives requests.
    pub state: EndpointState,
    pub severity: EndpointSeverity,
    /// The state for display, such as `responding` or `1 of 2 down`.
    pub summary: String,
}
