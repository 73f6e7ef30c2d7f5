//! Converts the findings of `resource_health` into status conditions.

use super::{format_count, problem};
use dgate_api::messages::{CertificateAlert, EndpointDown, OpenCircuit};
use dgate_core::condition::{Condition, Severity};
use dgate_model::problem::Warning;
use dgate_model::resource::Key;

/// Reports HTTPS redirects without an HTTPS listener. This is only a warning, because another
/// server may handle HTTPS.
pub(super) fn check_redirects(domains: &[Key]) -> Option<Condition> {
    let count = format_count(domains.len(), "domain redirects", "domains redirect")?;
    let summary = format!("{count} to HTTPS, but the gateway has no HTTPS listener");
    let detail = format!(
        "start the gateway with `proxy.tls` or `dgate serve --domain NAME[:PORT] --upstream URL`, or change or delete {}",
        domains.first()?
    );
    problem(
        Severity::Warning,
        "configuration",
        "no_https_listener",
        &summary,
        Some(detail),
    )
}

/// Reports streams without a listener. This is only a warning, because another node may listen on
/// the port.
pub(super) fn check_stream_ports(warnings: &[Warning]) -> Option<Condition> {
    let count = format_count(warnings.len(), "stream lacks", "streams lack")?;
    let summary = format!("{count} a listener on this node");
    let Warning { key, detail } = warnings.first()?;
    problem(
        Severity::Warning,
        "configuration",
        "no_stream_listener",
        &summary,
        Some(format!("{key}: {detail}")),
    )
}

pub(super) fn check_admin_routes(warnings: &[Warning]) -> Option<Condition> {
    let count = format_count(warnings.len(), "route leads", "routes lead")?;
    let summary = format!("{count} to the Admin API, which has no authentication");
    let Warning { key, detail } = warnings.first()?;
    problem(
        Severity::Warning,
        "configuration",
        "admin_exposed",
        &summary,
        Some(format!("{key}: {detail}")),
    )
}

pub(super) fn check_endpoints(down: &[EndpointDown]) -> Option<Condition> {
    let summary = format_count(down.len(), "endpoint is down", "endpoints are down")?;
    problem(
        Severity::Warning,
        "endpoints",
        "endpoints_down",
        &summary,
        None,
    )
}

/// Reports open circuit breakers. Half-open circuits are ignored, because they accept requests and
/// stay half-open while idle.
pub(super) fn check_circuits(circuits: &[OpenCircuit]) -> Option<Condition> {
    let open = circuits.iter().filter(|circuit| circuit.state == "open");
    let summary = format_count(open.count(), "circuit is open", "circuits are open")?;
    problem(
        Severity::Warning,
        "circuits",
        "circuits_open",
        &summary,
        None,
    )
}

pub(super) fn check_certificates(alerts: &[CertificateAlert]) -> Option<Condition> {
    let states = [
        ("expired", "has expired", "have expired"),
        ("failing", "cannot be ordered", "cannot be ordered"),
        (
            "expiring",
            "expires within 30 days",
            "expire within 30 days",
        ),
    ];
    let parts = states.into_iter().filter_map(|(state, singular, plural)| {
        let count = alerts.iter().filter(|alert| alert.state == state).count();
        let singular = format!("certificate {singular}");
        let plural = format!("certificates {plural}");
        format_count(count, &singular, &plural)
    });
    let summary = parts.reduce(|all, part| all + ", " + &part)?;
    let is_unusable =
        |alert: &CertificateAlert| alert.state == "expired" || alert.not_after.is_none();
    let severity = if alerts.iter().any(is_unusable) {
        Severity::Error
    } else {
        Severity::Warning
    };
    problem(severity, "certificates", "certificates", &summary, None)
}
