//! `dgate drain`: asks the gateway to set an endpoint's weight to 0, and waits for its in-flight
//! requests on all nodes. The gateway rejects a drain that would cause an outage.

mod urls;

use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::failure::{Failure, ignore_closed_output};
use super::http::Api;
use super::output::{print, sanitize};
use super::resources::list_hint;
use super::table::array_items;
use super::target::Target;
use super::write_response::{metadata, query, show_dry_run, warn};
use super::{Client, WriteOptions};
use dgate_api::endpoints::{DRAIN_ENDPOINT, IN_FLIGHT};
use dgate_api::line::RequestLine;
use dgate_api::messages::{DrainRequest, InFlightQuery, NodeInFlight, ServiceInFlight};
use dgate_model::resource::Kind;
use urls::{find_url, sends_to};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a drain waits before it lists the open streams.
const LIST_STREAMS_AFTER: Duration = Duration::from_secs(10);
const UNCHANGED: &str = "nothing was changed";
const LAST_ENDPOINT_HINT: &str = "nothing was changed; add or restore another endpoint first, or add the `mock` plugin for a maintenance page";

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
    /// Drain the endpoint even if all the others are down or failing
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    options: WriteOptions,
    #[command(flatten)]
    client: Client,
}

impl Drain {
    pub(super) fn run(&self) -> Result<(), Failure> {
        let target = Target::parse(Kind::Service, &self.service)?;
        let operation = format!("drain {} of {target}", self.url);
        let api = self.client.connection.open()?;
        let service = api
            .call(&target.get(), None)?
            .or_fail(&operation, &list_hint(Kind::Service))?;
        let url = find_url(array_items(&service["urls"]), &self.url, &operation)?;
        let drained = self.set_weight(&api, &target, &url, &operation)?;
        let output = &self.client.output;
        if self.options.dry_run {
            return show_dry_run(output, &drained);
        }
        warn(&drained);
        let revision = metadata(&drained).revision.unwrap_or_default();
        let undo = sends_to(&service, &url).then(|| format!("dgate undo {revision}"));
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

    /// Returns the changed service, or the changes of a dry run.
    fn set_weight(
        &self,
        api: &Api,
        target: &Target,
        url: &str,
        operation: &str,
    ) -> Result<Value, Failure> {
        let request = DrainRequest {
            url: url.to_owned(),
            force: self.force,
        };
        let line = DRAIN_ENDPOINT.line(&target.segments(), &query(&self.options));
        let result = api.call(&line, Some(&json!(request)))?;
        let problem: Value = serde_json::from_str(&result.text()).unwrap_or_default();
        result
            .or_fail(operation, UNCHANGED)
            .map_err(|failure| match problem["code"].as_str() {
                Some("last_endpoint") => failure.with_hint(LAST_ENDPOINT_HINT).with_code("failed"),
                Some("no_healthy_endpoint") => failure.with_hint(
                    "nothing was changed; repair or add another endpoint first, or use --force",
                ),
                _ => failure,
            })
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
        let mut has_listed_streams = false;
        loop {
            let response = api.call(&in_flight_line(target), None)?;
            let nodes = response
                .read::<ServiceInFlight>(operation, hint)?
                .message
                .nodes;
            let pending: Vec<_> = nodes
                .iter()
                .filter_map(|node| node.pending(url, revision))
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
                let failure = Failure::new(operation, cause, hint).with_code("timeout");
                return Err(failure.with_details(open_streams(&nodes, url)));
            }
            if !pending.is_empty() && !is_repeated {
                self.show_progress(&pending)?;
            }
            if !has_listed_streams && started.elapsed() >= LIST_STREAMS_AFTER {
                has_listed_streams = true;
                for line in open_streams(&nodes, url) {
                    self.show_progress(&line)?;
                }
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

/// Returns a line for each of the oldest streams that keep an endpoint busy.
fn open_streams(nodes: &[NodeInFlight], url: &str) -> Vec<String> {
    let mut lines = Vec::new();
    for node in nodes {
        let prefix = node
            .node
            .map(|id| format!("node {id}: "))
            .unwrap_or_default();
        for endpoint in node.endpoints.iter().filter(|endpoint| endpoint.url == url) {
            for stream in &endpoint.streams {
                let age = format_age(stream.age_seconds);
                let client = stream.client.map(|ip| format!(", client {ip}"));
                let route = stream.route.as_ref().map(|name| format!(", route {name}"));
                let facts: String = [client, route].into_iter().flatten().collect();
                lines.push(format!("  {prefix}open for {age}{facts}"));
            }
            let unlisted = endpoint
                .requests
                .saturating_sub(endpoint.streams.len() as u64);
            if unlisted > 0 {
                lines.push(format!(
                    "  {prefix}{unlisted} not listed: they await response headers, or are more recent"
                ));
            }
        }
    }
    lines
}

fn format_age(seconds: u64) -> String {
    match seconds {
        ..60 => format!("{seconds}s"),
        60..3600 => format!("{}m {}s", seconds / 60, seconds % 60),
        _ => format!("{}h {}m", seconds / 3600, seconds / 60 % 60),
    }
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
