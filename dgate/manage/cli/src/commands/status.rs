//! `dgate status`: summarizes a gateway's health, traffic and current problems.

use std::process::ExitCode;

use serde_json::Value;

use super::Client;
use super::failure::{Failure, ignore_closed_output};
use super::output::{Colors, as_message, sanitize};
use super::received::parse;
use super::table::{Table, mebibytes, milliseconds, optional_time, time};
use dgate_api::endpoints::STATUS;
use dgate_api::messages::{
    BackupSummary, ClusterSummary, GatewayStatus, Shortened, StatusHealth, StatusProblem,
    StatusProblems, WindowFigures,
};

/// The exit code of `--exit-code` for a gateway with a problem, because 1 and 2 mean that the
/// command has failed.
const EXIT_UNHEALTHY: u8 = 3;

/// Arguments of `dgate status`.
#[derive(clap::Args)]
pub struct Status {
    /// Exit with code 3 if there is a problem, other than nodes without `admin.auth`
    #[arg(long)]
    exit_code: bool,
    #[command(flatten)]
    client: Client,
}

impl Status {
    pub(super) fn run(&self) -> Result<ExitCode, Failure> {
        let response = self
            .client
            .connection
            .open()?
            .call(&STATUS.line_with_path(&[]), None)?;
        let hint = "`dgate healthcheck` checks whether the gateway is ready";
        let status = response.or_fail("status", hint)?;
        ignore_closed_output(self.client.output.show(&status, as_message(format_report)))?;
        if self.exit_code && has_problem(&status) {
            Ok(ExitCode::from(EXIT_UNHEALTHY))
        } else {
            Ok(ExitCode::SUCCESS)
        }
    }
}

fn has_problem(status: &Value) -> bool {
    // Parse only these fields, so that the exit code is correct even if the rest does not match
    // `GatewayStatus`.
    let StatusHealth { health } = parse(status).unwrap_or_default();
    let StatusProblems { problems } = parse(status).unwrap_or_default();
    let is_only_advisory = !problems.is_empty() && problems.iter().all(StatusProblem::is_advisory);
    health != "ok" && !is_only_advisory
}

/// Formats the full report, omitting empty sections.
fn format_report(status: &GatewayStatus) -> String {
    let mut paragraphs = vec![
        health_summary(status),
        format_notices(status),
        format_overview(status),
        listener_table(status),
    ];
    paragraphs.extend(alert_tables(status));
    paragraphs.extend(in_flight_table(status));
    paragraphs.extend(module_memory_table(status));
    paragraphs.retain(|paragraph| !paragraph.is_empty());
    paragraphs.join("\n")
}

/// Formats the health summary, followed by the details of each problem.
fn health_summary(status: &GatewayStatus) -> String {
    let colors = Colors::for_stdout();
    let summary = sanitize(&status.summary);
    let mut text = match status.health.as_str() {
        "ok" => colors.change('+', &summary),
        "warning" => colors.level("warn", &summary),
        _ => colors.level("error", &summary),
    } + "\n";
    for problem in &status.problems {
        let mut label = format!("{}: ", sanitize(&problem.subject));
        for line in problem.detail.iter().flat_map(|detail| detail.lines()) {
            text += &format!("  {label}{}\n", sanitize(line));
            label = "  ".to_owned();
        }
    }
    text
}

fn format_notices(status: &GatewayStatus) -> String {
    let label = Colors::for_stdout().bold("notice:");
    let mut text = String::new();
    for notice in &status.notices {
        text += &format!("{label} {}\n", sanitize(&notice.summary));
        for line in notice.detail.iter().flat_map(|detail| detail.lines()) {
            text += &format!("  {}\n", sanitize(line));
        }
    }
    text
}

fn format_overview(status: &GatewayStatus) -> String {
    let counts = status.resources;
    let traffic = &status.traffic;
    let resources = [
        pluralize(counts.routes as u64, "route"),
        pluralize(counts.services as u64, "service"),
        pluralize(counts.modules as u64, "module"),
    ];
    let mut revision = status.revision.to_string();
    let mut requests = String::new();
    // The role `data` gets zeros for what it cannot read.
    let grants = &status.caller.grants;
    if grants.is_empty() || grants.iter().any(|grant| grant.role != "data") {
        revision += &format!(" ({})", resources.join(", "));
        requests = format_requests(traffic, status.requests_in_flight.unwrap_or(0));
    }
    let cluster = status.cluster.as_ref().map(format_cluster);
    let backup = status.backups.as_ref().map(newest_backup);
    let overview = [
        ("version:", status.version.clone()),
        ("started:", time(&status.started_at)),
        ("revision:", revision),
        ("cluster:", cluster.unwrap_or_default()),
        ("backup:", backup.unwrap_or_default()),
        ("traffic:", requests),
        ("errors:", format_errors(traffic).unwrap_or_default()),
        ("latency:", format_latency(traffic).unwrap_or_default()),
    ];
    let known = overview.iter().filter(|(_, value)| !value.is_empty());
    known
        .map(|(label, value)| format!("{label:<10}{}\n", sanitize(value)))
        .collect()
}

fn newest_backup(backups: &BackupSummary) -> String {
    backups
        .newest_at
        .as_deref()
        .map_or_else(|| "none yet".to_owned(), time)
}

fn pluralize(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn format_cluster(cluster: &ClusterSummary) -> String {
    let leader = match cluster.leader {
        Some(id) if id == cluster.node => String::new(),
        Some(id) => format!("node {id} leads, "),
        None => "no leader, ".to_owned(),
    };
    let nodes = cluster.nodes as u64;
    let voters = cluster.voters as u64;
    format!(
        "node {} ({}), {leader}{}, {} of {} available",
        cluster.node,
        cluster.role,
        pluralize(nodes, "node"),
        cluster.reachable_voters,
        pluralize(voters, "voter"),
    )
}

fn format_requests(traffic: &WindowFigures, in_flight: u64) -> String {
    // The window covers about 5 minutes, so a much shorter one means that the gateway has just
    // started.
    let time = if traffic.seconds < 270.0 {
        "since the start"
    } else {
        "in the last 5 minutes"
    };
    let completed = match (traffic.requests, traffic.requests_per_second) {
        (0, _) => format!("no completed requests {time}"),
        (count, rate) if rate < 0.1 => format!("{} {time}", pluralize(count, "request")),
        (count, rate) => format!(
            "{} {time} ({rate:.1} per second)",
            pluralize(count, "request")
        ),
    };
    match in_flight {
        0 => completed,
        count => format!("{completed}, {count} in flight"),
    }
}

fn format_errors(traffic: &WindowFigures) -> Option<String> {
    // Rounding must not hide that there are errors.
    let rate = match traffic.error_rate? * 100.0 {
        rate if rate > 0.0 && rate < 0.01 => "below 0.01".to_owned(),
        rate => format!("{}", (rate * 100.0).round() / 100.0),
    };
    let upstream = traffic
        .upstream_errors
        .map(|n| format!(", {}", pluralize(n, "upstream error")));
    Some(format!(
        "{} ({rate}%), {}{}",
        traffic.errors,
        pluralize(traffic.client_errors, "client error"),
        upstream.unwrap_or_default(),
    ))
}

fn format_latency(WindowFigures { latency, .. }: &WindowFigures) -> Option<String> {
    Some(format!(
        "p50 {}, p95 {}, p99 {} (until the response headers)",
        milliseconds(latency.latency_p50_ms?),
        milliseconds(latency.latency_p95_ms?),
        milliseconds(latency.latency_p99_ms?),
    ))
}

fn listener_table(status: &GatewayStatus) -> String {
    let mut table = Table::new(vec!["listener", "address", "protocols"]);
    for listener in &status.listeners {
        let tls = if listener.tls { " over TLS" } else { "" };
        let protocols = listener.protocols.join(", ") + tls;
        table.row(vec![
            listener.role.clone(),
            listener.address.clone(),
            protocols,
        ]);
    }
    table.text()
}

fn alert_tables(status: &GatewayStatus) -> [String; 4] {
    let columns = ["endpoint down", "service", "state"];
    let endpoints = truncated_table(columns, &status.endpoints_down, |item| {
        let service = format!("{}/{}", item.namespace, item.service);
        let state = match &item.reason {
            Some(reason) => format!("{} ({reason})", item.state),
            None => item.state.clone(),
        };
        [item.url.clone(), service, state]
    });
    let columns = ["circuit", "endpoint", "state"];
    let circuits = truncated_table(columns, &status.open_circuits, |item| {
        let service = format!("{}/{}", item.namespace, item.service);
        [
            service,
            item.url.clone().unwrap_or_default(),
            item.state.replace('_', "-"),
        ]
    });
    let columns = ["certificate", "kind", "state", "expires"];
    let mut certificates = truncated_table(columns, &status.certificates, |item| {
        let name = match &item.namespace {
            Some(namespace) if item.kind != "automatic" => format!("{namespace}/{}", item.name),
            _ => item.name.clone(),
        };
        [
            name,
            item.kind.clone(),
            item.state.clone(),
            optional_time(item.not_after.as_deref()),
        ]
    });
    // Print errors below the table, where they are not truncated.
    for item in &status.certificates.items {
        if let Some(error) = &item.error {
            certificates += &(sanitize(&format!("{}: {error}", item.name)) + "\n");
        }
    }
    let columns = [
        "rollout",
        "namespace",
        "status",
        "share",
        "step",
        "next step",
    ];
    let rollouts = truncated_table(columns, &status.rollouts, |item| {
        [
            item.id.to_string(),
            item.namespace.clone(),
            item.status.clone(),
            item.share.clone(),
            format!("{} of {}", item.step.saturating_add(1), item.steps),
            optional_time(item.next_at.as_deref()),
        ]
    });
    [endpoints, circuits, certificates, rollouts]
}

fn in_flight_table(status: &GatewayStatus) -> Option<String> {
    let columns = ["endpoint", "service", "in flight", "awaiting response"];
    Some(truncated_table(
        columns,
        status.in_flight.as_ref()?,
        |item| {
            [
                item.url.clone(),
                format!("{}/{}", item.namespace, item.service),
                item.requests.to_string(),
                item.awaiting_response.to_string(),
            ]
        },
    ))
}

fn module_memory_table(status: &GatewayStatus) -> Option<String> {
    Some(truncated_table(
        ["module", "memory"],
        status.module_memory.as_ref()?,
        |item| {
            [
                format!("{}/{}", item.namespace, item.module),
                mebibytes(item.bytes),
            ]
        },
    ))
}

/// Formats a table, followed by the number of omitted rows. Returns an empty string if there are no
/// items.
fn truncated_table<T, const N: usize>(
    columns: [&'static str; N],
    list: &Shortened<T>,
    cells: impl Fn(&T) -> [String; N],
) -> String {
    let mut table = Table::new(columns.into());
    list.items
        .iter()
        .for_each(|item| table.row(cells(item).into()));
    match (list.items.is_empty(), list.omitted) {
        (true, _) => String::new(),
        (false, 0) => table.text(),
        (false, omitted) => format!("{}… and {omitted} more\n", table.text()),
    }
}
