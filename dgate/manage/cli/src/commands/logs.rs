//! `dgate logs`: prints recent lines from the gateway's log buffer, or follows the log.

use std::io::{self, BufReader, IsTerminal};

use serde_json::Value;

use super::Client;
use super::events::{Event, Events, exit_on_interrupt_or_closed_stdout};
use super::failure::Failure;
use super::http::Api;
use super::log_line;
use super::log_ranking;
use super::output::{Colors, OutputFormat, format_record, note, print};
use super::pages::pages;
use super::table::{optional, time};
use dgate_api::endpoints::{LIST_RESOURCES, LOGS};
use dgate_api::messages::{
    ClientNetwork, LogCoverage, LogFieldFilter, LogQuery, LostEvents, MAX_LIMIT, StatusPattern,
};

/// Arguments of `dgate logs`.
#[derive(clap::Args)]
pub struct Logs {
    /// Stream new lines until Ctrl-C
    #[arg(short, long)]
    follow: bool,
    /// Number of recent lines to show [default: 100; 10 with --follow or --top; all with --since]
    #[arg(short = 'n', long, aliases = ["tail", "limit"], value_name = "COUNT")]
    lines: Option<usize>,
    /// Rank the matching requests by a field, such as client, consumer, host, path or one that a module sets on ctx.log
    #[arg(long, value_name = "FIELD", value_parser = log_ranking::parse_field, conflicts_with = "follow")]
    top: Option<String>,
    /// Show lines newer than a duration such as 10m, or a time such as 2026-01-31T12:00:00Z
    #[arg(long, value_name = "WHEN")]
    since: Option<String>,
    #[command(flatten)]
    filters: RequestFilters,
    /// Filter by the request's host, such as shop.example.com
    #[arg(long, value_name = "HOST")]
    host: Option<String>,
    /// Filter by a field of the access record, such as tenant=acme for ctx.log.tenant
    #[arg(long, value_name = "NAME=VALUE", value_parser = |text: &str| LogFieldFilter::try_from(text.to_owned()))]
    field: Option<LogFieldFilter>,
    /// Show only failed requests: 5xx responses, and responses that broke off
    #[arg(long)]
    failed: bool,
    /// Minimum log level to show
    #[arg(long, value_name = "LEVEL", ignore_case = true, value_parser = ["trace", "debug", "info", "warn", "error"])]
    level: Option<String>,
    #[command(flatten)]
    client: Client,
}

// The filters that `dgate logs` and `dgate trace` share.
#[derive(clap::Args)]
pub(super) struct RequestFilters {
    /// Filter by namespace
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    /// Filter by route, such as api or shop/api
    #[arg(long, value_name = "NAME")]
    route: Option<String>,
    /// Filter by service, such as api or shop/api
    #[arg(long, value_name = "NAME")]
    service: Option<String>,
    /// Filter by module, such as prices or shop/prices
    #[arg(long, value_name = "NAME")]
    module: Option<String>,
    /// Filter by request ID
    #[arg(long, visible_alias = "request-id", value_name = "ID")]
    exchange_id: Option<String>,
    /// Filter by trace ID
    #[arg(long, value_name = "ID")]
    trace_id: Option<String>,
    /// Filter by consumer
    #[arg(long, value_name = "NAME")]
    consumer: Option<String>,
    /// Filter by status code, such as 502 or 5xx
    #[arg(long, value_name = "STATUS", value_parser = |text: &str| StatusPattern::try_from(text.to_owned()))]
    status: Option<StatusPattern>,
    /// Show only requests that took at least this long, such as 500ms
    #[arg(long, value_name = "DURATION")]
    min_latency: Option<dgate_core::units::Duration>,
    /// Filter by the client's IP address or a CIDR range
    #[arg(long = "client", value_name = "IP|CIDR", value_parser = |text: &str| ClientNetwork::try_from(text.to_owned()))]
    network: Option<ClientNetwork>,
    /// Filter by the start of the path, such as /orders
    #[arg(long, value_name = "PREFIX", value_parser = parse_path_prefix)]
    path: Option<String>,
}

impl RequestFilters {
    pub(super) fn query(&self, command: &str) -> Result<LogQuery, Failure> {
        let mut query = LogQuery {
            service: self.service.clone(),
            namespace: self.namespace.clone(),
            route: self.route.clone(),
            module: self.module.clone(),
            exchange_id: self.exchange_id.clone(),
            trace_id: self.trace_id.clone(),
            consumer: self.consumer.clone(),
            status: self.status.clone(),
            min_latency: self.min_latency,
            client: self.network,
            path: self.path.clone(),
            ..LogQuery::default()
        };
        query.split_names().map_err(|error| {
            Failure::usage(command, error.to_string(), "specify only one namespace")
        })?;
        Ok(query)
    }
}

fn parse_path_prefix(text: &str) -> Result<String, &'static str> {
    if !text.starts_with('/') || text.contains('?') {
        return Err("expected the start of a path without a query, such as `/orders`");
    }
    Ok(text.to_owned())
}

impl Logs {
    pub(super) fn run(&self) -> Result<(), Failure> {
        let api = self.client.connection.open()?;
        let level = self
            .level
            .as_deref()
            .map(|level| Value::from(level.to_lowercase()));
        let query = LogQuery {
            since: self.since.clone(),
            host: self.host.clone(),
            field: self.field.clone(),
            failed: self.failed,
            level: level.and_then(|level| serde_json::from_value(level).ok()),
            ..self.filters.query("logs")?
        };
        check_since(&api, &query)?;
        if self.follow {
            return self.follow(&api, query);
        }
        if let Some(field) = &self.top {
            return self.rank(&api, query, field);
        }
        let default_limit = self.since.is_none().then_some(100);
        let limit = self.lines.or(default_limit);
        let lines: Vec<Value> = pages(&api, &LOGS.line_with_query(&query), limit, "logs")?;
        if lines.is_empty() && limit != Some(0) {
            explain_missing_lines(&api, &query);
        }
        // The API returns the newest line first, but a log is read from top to bottom.
        for line in lines.iter().rev() {
            print(&self.format_line(line))?;
        }
        if limit != Some(lines.len()) {
            warn_of_gaps(&fetch_coverage(&api, &query));
        }
        Ok(())
    }

    fn rank(&self, api: &Api, mut query: LogQuery, field: &str) -> Result<(), Failure> {
        warn_if_unknown_name(api, &query, "logs");
        let coverage = fetch_coverage(api, &query);
        if self.since.is_some() {
            warn_of_gaps(&coverage);
        }
        // Failed and slow requests are kept for longer, so older lines would distort the shares.
        query.since = coverage.complete_since.or(query.since);
        let lines: Vec<Value> = pages(api, &LOGS.line_with_query(&query), None, "logs")?;
        log_ranking::show(&lines, field, self.lines.unwrap_or(10), &self.client.output)
    }

    fn follow(&self, api: &Api, mut query: LogQuery) -> Result<(), Failure> {
        let default_limit = if self.since.is_some() { usize::MAX } else { 10 };
        let limit = self.lines.unwrap_or(default_limit);
        if limit > MAX_LIMIT {
            let line = LOGS.line_with_query(&query);
            let earlier: Vec<Value> = pages(api, &line, Some(MAX_LIMIT + 1), "logs")?;
            if earlier.len() > MAX_LIMIT {
                note(&format!(
                    "logs: starting with the last {MAX_LIMIT} lines: omit --follow to see all lines"
                ));
            }
        }
        warn_if_unknown_name(api, &query, "logs");
        if self.since.is_some() {
            warn_of_gaps(&fetch_coverage(api, &query));
        }
        query.limit = Some(limit.min(MAX_LIMIT));
        let stream = match api.events(&LOGS.line_with_query(&query))? {
            Ok(stream) => stream,
            Err(response) => {
                response.or_fail("logs", "try again without --follow")?;
                return Ok(());
            }
        };
        exit_on_interrupt_or_closed_stdout();
        let mut events = Events(BufReader::new(stream));
        loop {
            match events.next() {
                Ok(Some(Event { data: None, .. })) => {}
                Ok(Some(Event {
                    name,
                    data: Some(data),
                    ..
                })) if name == "lost" => {
                    let event: LostEvents = serde_json::from_str(&data).unwrap_or_default();
                    note(&format!(
                        "logs: skipped {} lines that arrived too fast",
                        optional(event.lost)
                    ));
                }
                Ok(Some(Event {
                    data: Some(data), ..
                })) => {
                    let line: Value = serde_json::from_str(&data).unwrap_or(Value::String(data));
                    print(&self.format_line(&line))?;
                }
                Ok(None) => {
                    // A stream also ends when its credentials are no longer valid.
                    if let Ok(response) = api.call(&LOGS.line_with_query(&query), None)
                        && matches!(response.status.as_u16(), 401 | 403)
                    {
                        response.or_fail("logs", "")?;
                    }
                    note("logs: the gateway has stopped, or your permissions have changed");
                    return Ok(());
                }
                Err(error) => {
                    let operation = format!("logs from {}", api.base_url());
                    return Err(Failure::new(
                        operation,
                        error,
                        "`dgate healthcheck` checks whether it is still running",
                    ));
                }
            }
        }
    }

    /// Scripts rely on the full format, and so does someone who investigates a single request.
    fn is_compact(&self) -> bool {
        let is_one_request = self.filters.exchange_id.is_some() || self.filters.trace_id.is_some();
        io::stdout().is_terminal() && !is_one_request
    }

    fn format_line(&self, line: &Value) -> String {
        match self.client.output.form {
            OutputFormat::Table if self.is_compact() => {
                log_line::compact(line, Colors::for_stdout())
            }
            OutputFormat::Table => log_line::full(line, Colors::for_stdout()),
            form => format_record(line, form),
        }
    }
}

/// Fetches the period that the buffer covers for this query.
fn fetch_coverage(api: &Api, query: &LogQuery) -> LogCoverage {
    let line = LOGS.line_with_query(query).with_parameter("limit", "1");
    // The request for the lines reports any failure.
    let Ok(response) = api.call(&line, None) else {
        return LogCoverage::default();
    };
    serde_json::from_str(&response.text()).unwrap_or_default()
}

fn warn_of_gaps(coverage: &LogCoverage) {
    if let Some(since) = &coverage.complete_since {
        note(&format!(
            "logs: lines before {} may be missing, because the buffer has dropped some: the gateway's stderr has the full log",
            time(since)
        ));
    } else if let Some(started) = &coverage.started_at {
        note(&format!(
            "logs: the buffer begins at {}, when the gateway started",
            time(started)
        ));
    }
}

/// Reports a `--since` that the gateway finds invalid as a usage error.
fn check_since(api: &Api, query: &LogQuery) -> Result<(), Failure> {
    let Some(since) = &query.since else {
        return Ok(());
    };
    let line = LOGS.line_with_path(&[]).with_parameter("limit", "1");
    let response = api.call(&line.with_parameter("since", since), None)?;
    if response.status != http::StatusCode::BAD_REQUEST {
        return Ok(());
    }
    let problem: Value = serde_json::from_str(&response.text()).unwrap_or_default();
    let detail = problem["detail"].as_str().unwrap_or("it is invalid");
    let cause = detail.trim_start_matches("the query: since: ");
    Err(Failure::usage(
        "--since",
        cause,
        "for example: dgate logs --since 10m",
    ))
}

/// The filters that name a resource, each with its kind.
fn named_resources(query: &LogQuery) -> impl Iterator<Item = (&'static str, &str)> {
    let filters = [
        ("namespace", &query.namespace),
        ("route", &query.route),
        ("service", &query.service),
        ("module", &query.module),
    ];
    filters
        .into_iter()
        .filter_map(|(kind, name)| Some((kind, name.as_deref()?)))
}

/// Explains an empty result, distinguishing a misspelled name from a resource with no log lines.
fn explain_missing_lines(api: &Api, query: &LogQuery) {
    if named_resources(query).next().is_some() && !warn_if_unknown_name(api, query, "logs") {
        note("logs: no line matches: the gateway keeps only its newest lines");
    }
}

/// Prints a note and returns `true` if a filter refers to an unknown resource. This is not an
/// error, because the resource may have been deleted.
pub(super) fn warn_if_unknown_name(api: &Api, query: &LogQuery, command: &str) -> bool {
    for (kind, name) in named_resources(query) {
        let mut line = LIST_RESOURCES.line_with_path(&[kind]);
        let mut key = name.to_owned();
        if let Some(namespace) = &query.namespace
            && kind != "namespace"
        {
            line = line.with_parameter("namespace", namespace);
            key = format!("{namespace}/{name}");
        }
        // The request for the log reports any failure.
        let Ok(resources) = pages::<Value>(api, &line, None, "logs") else {
            return false;
        };
        if !resources.iter().any(|resource| resource["name"] == name) {
            note(&format!(
                "{command}: the {kind} `{key}` does not exist\nhint: `dgate list {kind}s` shows the names"
            ));
            return true;
        }
    }
    false
}
