//! `dgate trace`: waits for live requests, and shows what each plugin and upstream did with them.
//! With `--profile`, it records a CPU profile instead.

mod profile;
mod source;
pub(super) mod view;

use super::Client;
use super::events::{Events, exit_on_interrupt_or_closed_stdout};
use super::failure::Failure;
use super::http::Api;
use super::logs::{RequestFilters, warn_if_unknown_name};
use super::output::{Colors, OutputFormat, format_record, note, print};
use super::table::optional;
use clap::builder::ArgPredicate;
use dgate_api::endpoints::TRACE;
use dgate_api::messages::{
    LostEvents, Problem, ProfileRequest, TraceRecord, TraceRequest, UnreachableNode,
};
use dgate_core::units::Duration;
use dgate_model::config::Diagnostic;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{BufReader, Read};
use std::num::NonZeroUsize;
use std::path::PathBuf;

/// Arguments of `dgate trace`.
#[derive(clap::Args)]
pub struct Trace {
    /// Stop after this many requests
    #[arg(short = 'n', long, value_name = "COUNT", default_value = "1")]
    count: NonZeroUsize,
    /// Stop after this time, up to 1h; with --profile, 10s by default and up to 5m
    #[arg(long = "for", value_name = "DURATION", default_value = "5m")]
    #[arg(default_value_if("profile", ArgPredicate::IsPresent, "10s"))]
    duration: Duration,
    /// Instead of tracing, save a CPU profile of this node's modules, such as out.cpuprofile
    #[arg(long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
    #[arg(conflicts_with_all = [
        "count", "headers", "verbose", "route", "service", "exchange_id", "trace_id", "consumer",
        "status", "min_latency", "network", "path",
    ])]
    profile: Option<PathBuf>,
    #[command(flatten)]
    filters: RequestFilters,
    /// Filter by a request header's exact value; can be repeated
    #[arg(short = 'H', long = "header", value_name = "NAME: VALUE")]
    headers: Vec<String>,
    /// Also show all request and response headers, and what each upstream received
    #[arg(short, long)]
    verbose: bool,
    #[command(flatten)]
    client: Client,
}

impl Trace {
    pub(super) fn run(&self) -> Result<(), Failure> {
        let mut query = self.filters.query("trace")?;
        if let Some(path) = &self.profile {
            let request = ProfileRequest {
                namespace: query.namespace,
                module: query.module,
                duration: Some(self.duration),
            };
            return profile::record(&self.client, &request, self.duration, path);
        }
        let headers = self.header_filters()?;
        let api = self.client.connection.open()?;
        let source = source::find(&api, &query)?;
        if source.is_some() {
            // The namespace is the object's in Kubernetes, and not one of the gateway.
            query.namespace = None;
            query.route = None;
        }
        let request = TraceRequest {
            namespace: query.namespace.clone(),
            route: source.or_else(|| query.route.clone()),
            service: query.service.clone(),
            module: query.module.clone(),
            consumer: query.consumer.clone(),
            exchange_id: query.exchange_id.clone(),
            trace_id: query.trace_id.clone(),
            status: query.status.clone(),
            min_latency: query.min_latency,
            client: query.client,
            path: query.path.clone(),
            headers,
            count: Some(self.count.get()),
            duration: Some(self.duration),
        };
        let mut stream = TraceStream::open(&api, &request)?;
        exit_on_interrupt_or_closed_stdout();
        let plural = if self.count.get() == 1 { "" } else { "s" };
        eprintln!(
            "Waiting for {} request{plural} (Ctrl-C to stop)",
            self.count
        );
        warn_if_unknown_name(&api, &query, "trace");
        let mut is_first = true;
        while let Some(json) = stream.next_record()? {
            print(&self.format(json, is_first))?;
            is_first = false;
        }
        if is_first {
            note(&format!(
                "trace: no matching request finished within {}",
                self.duration
            ));
        }
        Ok(())
    }

    fn header_filters(&self) -> Result<BTreeMap<String, String>, Failure> {
        let hint = "for example: --header 'x-tenant: acme'";
        let mut headers = BTreeMap::new();
        for line in &self.headers {
            let Some((name, value)) = line.split_once(':') else {
                return Err(Failure::usage("--header", "expected NAME: VALUE", hint));
            };
            if headers
                .insert(name.trim().to_ascii_lowercase(), value.trim().to_owned())
                .is_some()
            {
                return Err(Failure::usage(
                    "--header",
                    "expected each name only once",
                    hint,
                ));
            }
        }
        Ok(headers)
    }

    fn format(&self, json: Value, is_first: bool) -> String {
        let form = self.client.output.form;
        if form != OutputFormat::Table {
            return format_record(&json, form);
        }
        let Ok(record) = serde_json::from_value::<TraceRecord>(json.clone()) else {
            return format_record(&json, OutputFormat::Yaml);
        };
        let colors = Colors::for_stdout();
        let gap = if is_first { "" } else { "\n" };
        format!(
            "{gap}{}{}",
            view::title(&record, colors),
            view::steps(&record, self.verbose, colors)
        )
    }
}

/// A running trace.
pub(super) struct TraceStream(Events<BufReader<Box<dyn Read + Send>>>);

impl TraceStream {
    /// Returns when all reachable nodes are tracing.
    pub(super) fn open(api: &Api, request: &TraceRequest) -> Result<Self, Failure> {
        let response = match api.post_for_events(&TRACE.line_with_path(&[]), &json!(request))? {
            Ok(stream) => return Ok(Self(Events(BufReader::new(Box::new(stream))))),
            Err(response) => response,
        };
        let problem: Problem = serde_json::from_str(&response.text()).unwrap_or_default();
        if let Some(error) = problem.errors.first() {
            return Err(Failure::usage(
                "trace",
                &error.detail,
                "`dgate trace --help` lists the options",
            ));
        }
        let hint = "`dgate logs --follow` shows requests without a trace";
        Err(response
            .problem()
            .into_failure("trace", hint, Diagnostic::to_string))
    }

    /// Waits for the next record, printing any warnings that precede it. Returns `None` when the
    /// trace ends normally.
    pub(super) fn next_record(&mut self) -> Result<Option<Value>, Failure> {
        let hint = "`dgate status` checks the gateway";
        while let Some(event) = self
            .0
            .next()
            .map_err(|error| Failure::new("trace", error, hint))?
        {
            let Some(data) = event.data else { continue };
            match &*event.name {
                "" => {
                    return Ok(Some(
                        serde_json::from_str(&data).unwrap_or(Value::String(data)),
                    ));
                }
                "end" => return Ok(None),
                "lost" => {
                    let event: LostEvents = serde_json::from_str(&data).unwrap_or_default();
                    note(&format!(
                        "trace: skipped {} requests that arrived too fast",
                        optional(event.lost)
                    ));
                }
                "unreachable" => {
                    let UnreachableNode { node, reason } =
                        serde_json::from_str(&data).unwrap_or_default();
                    note(&format!("warning: node {node} is not traced: {reason}"));
                }
                _ => {}
            }
        }
        Err(Failure::new(
            "trace",
            "the gateway has stopped, or your permissions have changed",
            hint,
        ))
    }
}
