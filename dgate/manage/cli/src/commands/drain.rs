//! `dgate drain`: sets an endpoint's weight to 0 and waits for its in-flight requests on all nodes.

use std::thread::sleep;
use std::time::{Duration, Instant};

use http::StatusCode;
use serde_json::{Value, json};

use super::failure::{Failure, ignore_closed_output};
use super::http::Api;
use super::output::{note, print, sanitize};
use super::pages::pages;
use super::resources::list_hint;
use super::service_urls::with_scheme;
use super::site::resolve_key;
use super::table::{array_items, cell_text};
use super::target::Target;
use super::write_response::{metadata, query, show_dry_run, warn};
use super::{Client, WriteOptions};
use dgate_api::endpoints::{IN_FLIGHT, LIST_RESOURCES, PATCH_RESOURCE};
use dgate_api::line::RequestLine;
use dgate_api::messages::{InFlightQuery, NodeInFlight, ServiceInFlight};
use dgate_core::Target as Address;
use dgate_model::resource::Kind;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of attempts when concurrent writes to the service conflict.
const MAX_ATTEMPTS: u32 = 10;
const UNCHANGED: &str = "nothing was changed";

/// Arguments of `dgate drain`.
#[derive(clap::Args)]
pub struct Drain {
    /// namespace/name, or a name in the `default` namespace
    #[arg(value_name = "SERVICE")]
    service: String,
    /// One of the service's `urls`, or its HOST:PORT
    #[arg(value_name = "URL")]
    url: String,
    /// How long to wait for the remaining requests; then the exit code is 1, and the weight stays 0
    #[arg(long, value_name = "DURATION", default_value = "5m")]
    timeout: dgate_core::units::Duration,
    #[command(flatten)]
    options: WriteOptions,
    #[command(flatten)]
    client: Client,
}

/// The result of setting the weight.
struct WeightChange {
    /// The endpoint's URL, as the service spells it.
    url: String,
    /// The service before the change.
    service: Value,
    /// The response to the write. `None` if the weight was already 0.
    response: Option<Value>,
}

impl Drain {
    pub(super) fn run(&self) -> Result<(), Failure> {
        let target = resolve_key(Kind::Service, &self.service, &self.client.connection)?;
        let operation = format!("drain {} of {target}", self.url);
        let api = self.client.connection.open()?;
        api.call(&target.get(), None)?
            .or_fail(&operation, &list_hint(Kind::Service))?;
        if api.call(&in_flight_line(&target), None)?.status == StatusCode::NOT_FOUND {
            let cause = "this gateway cannot count requests in flight";
            let hint = "upgrade the gateway, or set `weight: 0` in `urls` with `dgate patch`";
            return Err(Failure::new(operation, cause, hint).with_code("unsupported"));
        }
        let WeightChange {
            url,
            service,
            response,
        } = self.set_weight(&api, &target, &operation)?;
        warn_of_remaining_traffic(&api, &service, &url);
        let output = &self.client.output;
        let current = response.as_ref().unwrap_or(&service);
        if self.options.dry_run {
            return show_dry_run(output, current);
        }
        warn(current);
        let revision = metadata(current).revision.unwrap_or_default();
        let undo = response.is_some().then(|| format!("dgate undo {revision}"));
        self.show_progress(&match &undo {
            Some(undo) => format!("set the weight of {url} in {target} to 0; to revert: {undo}"),
            None => format!("{url} already has weight 0 in {target}"),
        })?;
        self.wait_until_drained(&api, &target, &url, revision, &operation)
            .map_err(|failure| {
                let failure = failure.with_field("revision", revision.into());
                match &undo {
                    Some(undo) => {
                        failure.with_second_hint(&format!("`{undo}` restores the weight"))
                    }
                    None => failure,
                }
            })?;
        let result =
            json!({"service": target.key(), "url": url, "revision": revision, "undo": undo});
        Ok(output.show_change(&result, |_| {
            format!("drained {}: no requests in flight\n", sanitize(&url))
        })?)
    }

    fn show_progress(&self, line: &str) -> Result<(), Failure> {
        if !self.client.output.is_human_readable() {
            return Ok(());
        }
        ignore_closed_output(print(&(sanitize(line) + "\n")))
    }

    /// Sets the endpoint's weight to 0. The write is conditional on the service's revision, so two
    /// concurrent drains cannot undo each other or drain all endpoints.
    fn set_weight(
        &self,
        api: &Api,
        target: &Target,
        operation: &str,
    ) -> Result<WeightChange, Failure> {
        let mut attempts = 1;
        loop {
            let service = api
                .call(&target.get(), None)?
                .or_fail(operation, UNCHANGED)?;
            let mut endpoints = array_items(&service["urls"]).to_vec();
            let url = find_url(&endpoints, &self.url, operation)?;
            for endpoint in endpoints
                .iter_mut()
                .filter(|endpoint| is_same_url(endpoint_url(endpoint), &url))
            {
                if endpoint.is_string() {
                    *endpoint = json!({"url": endpoint.take()});
                }
                endpoint["weight"] = 0.into();
            }
            if endpoints.iter().all(is_drained) {
                let cause =
                    "all endpoints would have weight 0, which sends requests to all of them again";
                let hint = "nothing was changed; add or restore another endpoint first, or add the `mock` plugin for a maintenance page";
                return Err(Failure::new(operation, cause, hint));
            }
            if endpoints == array_items(&service["urls"]) && !self.options.dry_run {
                return Ok(WeightChange {
                    url,
                    service,
                    response: None,
                });
            }
            let mut query = query(&self.options);
            query.message.get_or_insert_with(|| format!("drain {url}"));
            let patch = json!({"urls": endpoints}).to_string();
            let response = api.call_text(
                &target.line(&PATCH_RESOURCE, &query),
                Some(patch),
                metadata(&service).revision,
            )?;
            if response.status != StatusCode::PRECONDITION_FAILED || attempts == MAX_ATTEMPTS {
                let response = Some(response.or_fail(operation, UNCHANGED)?);
                return Ok(WeightChange {
                    url,
                    service,
                    response,
                });
            }
            // Wait before rereading, because the conflicting change becomes visible only after it
            // is synced to disk.
            sleep(Duration::from_millis(10) * attempts);
            attempts += 1;
        }
    }

    fn wait_until_drained(
        &self,
        api: &Api,
        target: &Target,
        url: &str,
        revision: u64,
        operation: &str,
    ) -> Result<(), Failure> {
        let hint = "the weight stays 0: run the command again to keep waiting";
        let started = Instant::now();
        let mut previous: Option<String> = None;
        loop {
            let response = api.call(&in_flight_line(target), None)?;
            let nodes = response
                .read::<ServiceInFlight>(operation, hint)?
                .message
                .nodes;
            let pending: Vec<_> = nodes
                .iter()
                .filter_map(|node| describe_pending(node, url, revision))
                .collect();
            let pending = pending.join("; ");
            let is_repeated = previous.as_ref() == Some(&pending);
            // A request that began before the change may not have chosen its endpoint yet, so one
            // idle reading is not enough.
            if pending.is_empty() && is_repeated {
                return require_zero_weight(api, target, url, operation);
            }
            if !pending.is_empty() && started.elapsed() >= self.timeout.get() {
                let cause = format!("not drained after {}: {pending}", self.timeout);
                return Err(Failure::new(operation, cause, hint).with_code("timeout"));
            }
            if !pending.is_empty() && !is_repeated {
                self.show_progress(&pending)?;
            }
            previous = Some(pending);
            sleep(POLL_INTERVAL);
        }
    }
}

fn in_flight_line(target: &Target) -> RequestLine {
    IN_FLIGHT.line_with_query(&InFlightQuery {
        namespace: Some(target.namespace()),
        service: target.segments()[1].to_owned(),
    })
}

/// Describes why a node has not finished draining, or returns `None` if it has.
fn describe_pending(node: &NodeInFlight, url: &str, revision: u64) -> Option<String> {
    let endpoints = node
        .endpoints
        .iter()
        .filter(|endpoint| is_same_url(&endpoint.url, url));
    let requests: u64 = endpoints.map(|endpoint| endpoint.requests).sum();
    let state = match (&node.error, requests) {
        (Some(error), _) => error.clone(),
        _ if node.revision < Some(revision) => format!("revision {revision} is not active yet"),
        (None, 0) => return None,
        (None, 1) => "1 request in flight".to_owned(),
        (None, _) => format!("{requests} requests in flight"),
    };
    Some(match node.node {
        Some(id) => format!("node {id}: {state}"),
        None => state,
    })
}

/// Fails if a controller or another person has put the endpoint back into rotation during the wait.
fn require_zero_weight(
    api: &Api,
    target: &Target,
    url: &str,
    operation: &str,
) -> Result<(), Failure> {
    let hint = format!("`dgate revisions {target}` shows who changed the service");
    let service = api.call(&target.get(), None)?.or_fail(operation, &hint)?;
    if sends_to(&service, url) {
        return Err(Failure::new(
            operation,
            "a later change has restored the endpoint",
            hint,
        ));
    }
    Ok(())
}

/// Whether a service sends new requests to this URL.
fn sends_to(service: &Value, url: &str) -> bool {
    let endpoints = array_items(&service["urls"]);
    // If every endpoint has weight 0, the load balancer ignores the weights.
    let weights_are_ignored = endpoints.iter().all(is_drained);
    endpoints.iter().any(|endpoint| {
        is_same_url(endpoint_url(endpoint), url) && (weights_are_ignored || !is_drained(endpoint))
    })
}

/// Warns about traffic that reaches the server despite its weight.
fn warn_of_remaining_traffic(api: &Api, service: &Value, url: &str) {
    if !service["load_balancer"]["sticky"].is_null() {
        note(&format!(
            "warning: sticky sessions continue: clients that have a cookie for {url} keep using it until you remove it from `urls`"
        ));
    }
    // This is only advice, so a failed request must not interrupt the drain.
    let services: Vec<Value> = pages(
        api,
        &LIST_RESOURCES.line_with_path(&["service"]),
        None,
        "drain",
    )
    .unwrap_or_default();
    let key = |service: &Value| {
        format!(
            "{}/{}",
            service["namespace"].as_str().unwrap_or("default"),
            cell_text(&service["name"])
        )
    };
    let mut others: Vec<_> = services
        .iter()
        .filter(|other| sends_to(other, url))
        .map(key)
        .collect();
    others.retain(|other| *other != key(service));
    if !others.is_empty() {
        note(&format!(
            "warning: other services still send requests to {url}: {}",
            others.join(", ")
        ));
    }
}

/// Finds the URL that the argument names, either in full or by its host and port.
fn find_url(endpoints: &[Value], argument: &str, operation: &str) -> Result<String, Failure> {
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
