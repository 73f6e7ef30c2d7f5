//! `dgate rollout diff` shows how the responses of the live and the changed configuration differ
//! for the same requests.

use super::{Fallback, HINT, RolloutArg};
use crate::commands::failure::Failure;
use crate::commands::output::{Colors, as_message, note, sanitize};
use crate::commands::received::parse;
use dgate_api::endpoints::GET_ROLLOUT_DIFF;
use dgate_api::messages::{DiffQuery, RolloutDiff, RouteDifferences};

/// Arguments of `dgate rollout diff`.
#[derive(clap::Args)]
pub struct Diff {
    /// Ignore these headers and JSON paths, such as etag, updated_at or '$.items[].id'
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    ignore: Vec<String>,
    #[command(flatten)]
    target: RolloutArg,
}

impl Diff {
    pub(super) fn run(&self) -> Result<(), Failure> {
        let operation = "rollout diff";
        let client = &self.target.client;
        let api = client.connection.open()?;
        let id = self.target.id(&api, operation, Fallback::Newest)?;
        let ignore = Some(self.ignore.join(","));
        let diff = api.call(&GET_ROLLOUT_DIFF.line(&[&id], &DiffQuery { ignore }), None)?;
        let diff = diff.or_fail(operation, HINT)?;
        let missing_nodes = parse::<RolloutDiff>(&diff).map(|diff| diff.missing_nodes);
        for node in missing_nodes.unwrap_or_default() {
            note(&format!(
                "node {node} did not respond, so its requests are missing"
            ));
        }
        Ok(client.output.show(&diff, as_message(format_diff))?)
    }
}

/// Formats a paragraph for each route, and one for the requests that were not shadowed.
fn format_diff(diff: &RolloutDiff) -> String {
    let mut parts: Vec<_> = diff.routes.iter().map(format_route).collect();
    if parts.is_empty() {
        parts.push(format!("rollout {}: no responses were compared\n", diff.id));
    }
    let skipped: Vec<_> = diff
        .skipped
        .iter()
        .filter(|(_, count)| **count > 0)
        .map(|(reason, count)| format!("{count} {}", sanitize(reason)))
        .collect();
    if !skipped.is_empty() {
        parts.push(format!("not copied: {}\n", skipped.join(", ")));
    }
    parts.join("\n")
}

fn format_route(route: &RouteDifferences) -> String {
    let mut rows = Vec::new();
    for item in &route.statuses {
        let description = format!("status {} -> {}", item.live, item.candidate);
        rows.push((item.count, description));
    }
    for item in &route.headers {
        rows.push((item.count, format!("header {}", item.name)));
    }
    for item in &route.paths {
        rows.push((item.count, format!("json   {}", item.path)));
    }
    if route.other_bodies > 0 {
        rows.push((route.other_bodies, "body   (not JSON)".to_owned()));
    }
    let name = sanitize(&format!("route {}", route.route));
    let compared = route.compared.to_string();
    let mut text = format!("{}: {compared} compared", Colors::for_stdout().bold(&name));
    for (count, label) in [
        (route.bodies_not_compared, "of them without the body"),
        (route.discarded, "discarded"),
    ] {
        if count > 0 {
            text += &format!(", {count} {label}");
        }
    }
    if rows.is_empty() && route.compared > 0 {
        text += ", no differences";
    }
    text.push('\n');
    for (count, description) in rows {
        let width = compared.len();
        text += &format!("  {count:>width$}  {}\n", sanitize(&description));
    }
    if route.truncated {
        text += "  and more differences (list truncated)\n";
    }
    text
}
