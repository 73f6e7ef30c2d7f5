//! The health, certificate and traffic data that `GET /api/v1/search?state=true` returns with its
//! results.

use super::bodies::{CertificateStatus, StatsRow};
use super::figures::WindowFigures;
use super::status::{EndpointDown, OpenCircuit};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeMap;

/// This node's runtime state for the routes, services and domains on a page of search results.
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
}

/// A service that is listed, or that gets the requests of a listed route.
#[derive(Serialize, JsonSchema)]
pub struct ListedService {
    pub urls: Vec<String>,
    /// Whether the service sets `health_check.active`.
    pub has_active_checks: bool,
}
