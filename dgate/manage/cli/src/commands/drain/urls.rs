//! Reads the `urls` of a service in its JSON form.

use serde_json::Value;

use crate::commands::failure::Failure;
use crate::commands::service_urls::with_scheme;
use crate::commands::table::array_items;
use dgate_core::Target as Address;

/// Whether a service sends new requests to this URL.
pub(super) fn sends_to(service: &Value, url: &str) -> bool {
    let endpoints = array_items(&service["urls"]);
    // If every endpoint has weight 0, the load balancer ignores the weights.
    let weights_are_ignored = endpoints.iter().all(is_drained);
    endpoints.iter().any(|endpoint| {
        is_same_url(endpoint_url(endpoint), url) && (weights_are_ignored || !is_drained(endpoint))
    })
}

/// Finds the URL that the argument names, either in full or by its host and port.
pub(super) fn find_url(
    endpoints: &[Value],
    argument: &str,
    operation: &str,
) -> Result<String, Failure> {
    let urls: Vec<_> = endpoints.iter().map(endpoint_url).collect();
    if let Some(url) = urls.iter().find(|url| is_same_url(url, argument)) {
        return Ok((*url).to_owned());
    }
    let requested_address = with_scheme(argument).and_then(|url| host_and_port(&url));
    let mut matches = urls
        .iter()
        .filter(|url| requested_address.is_some() && host_and_port(url) == requested_address);
    let cause = match (matches.next(), matches.next()) {
        (Some(url), None) => return Ok((*url).to_owned()),
        (Some(_), Some(_)) => "several endpoints have this host and port",
        (None, _) => "the service has no such endpoint",
    };
    Err(Failure::new(
        operation,
        cause,
        format!("specify one of the service's `urls`: {}", urls.join(", ")),
    ))
}

fn host_and_port(url: &str) -> Option<(String, u16)> {
    let address = Address::service_endpoint(url).ok()?;
    Some((address.host().to_owned(), address.port()))
}

fn is_same_url(first: &str, second: &str) -> bool {
    match (
        Address::service_endpoint(first),
        Address::service_endpoint(second),
    ) {
        (Ok(first), Ok(second)) => first == second,
        _ => first == second,
    }
}

fn endpoint_url(endpoint: &Value) -> &str {
    endpoint
        .get("url")
        .unwrap_or(endpoint)
        .as_str()
        .unwrap_or_default()
}

fn is_drained(endpoint: &Value) -> bool {
    endpoint["weight"] == 0
}
