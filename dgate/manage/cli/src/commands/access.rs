//! `dgate access`: audits who can reach each route and stream, in a running gateway or in files.
//! `dgate list` and `dgate diff` show the same findings.

use std::collections::HashMap;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::ValueHint;
use serde_json::Value;

use super::Client;
use super::failure::{Failure, ignore_closed_output};
use super::http::Api;
use super::output::{OutputFormat, note};
use super::pages::pages;
use super::received::{WithRawJson, json_list};
use super::table::listing;
use dgate_api::endpoints::LIST_ACCESS;
use dgate_api::line::RequestLine;
use dgate_api::messages::{AccessCheck, AccessItem, AccessQuery};
use dgate_model::resource::Kind;

const OPERATION: &str = "access";

/// The exit code for `--exit-code` when an authentication bypass is found. Codes 1 and 2 indicate
/// errors.
const EXIT_BYPASS_FOUND: u8 = 3;

/// Maximum number of groups, networks or names in a list within a cell.
const MAX_LISTED: usize = 3;

/// Arguments of `dgate access`.
#[derive(clap::Args)]
pub struct Access {
    /// Audit these bundles, folders and at most one configuration file, instead of a running
    /// gateway
    #[arg(value_name = "FILE|DIR", value_hint = ValueHint::AnyPath)]
    files: Vec<PathBuf>,
    /// File of merge patches to apply to the resources in the other files; can be repeated
    #[arg(long = "overlay", value_name = "FILE", value_hint = ValueHint::AnyPath, requires = "files")]
    overlays: Vec<PathBuf>,
    /// Show only routes and streams in this namespace
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    /// Exit with code 3 if an authentication bypass is found
    #[arg(long)]
    exit_code: bool,
    #[command(flatten)]
    client: Client,
}

impl Access {
    /// Runs the audit. If files were given, `audit` compiles them with the overlays and returns the
    /// audit items as JSON.
    pub fn run(
        &self,
        audit: impl FnOnce(&[PathBuf], &[PathBuf]) -> Result<Vec<Value>, Vec<String>>,
    ) -> ExitCode {
        let items = if self.files.is_empty() {
            self.fetch_items()
        } else {
            self.read_items(audit(&self.files, &self.overlays))
        };
        let result = items.and_then(|items| self.show(&items));
        result.unwrap_or_else(|failure| failure.report_in(self.client.output.form))
    }

    fn fetch_items(&self) -> Result<Vec<WithRawJson<AccessItem>>, Failure> {
        let api = self.client.connection.open()?;
        pages(&api, &line(self.namespace.as_deref()), None, OPERATION)
    }

    fn read_items(
        &self,
        audit_result: Result<Vec<Value>, Vec<String>>,
    ) -> Result<Vec<WithRawJson<AccessItem>>, Failure> {
        let hint = "correct the files; `dgate check` also shows their warnings";
        let all =
            audit_result.map_err(|errors| Failure::invalid(OPERATION, errors).with_hint(hint))?;
        let mut items = Vec::new();
        for json in all {
            let item = WithRawJson::<AccessItem>::new(json)?;
            let namespace = item.key.split('/').next();
            if self.namespace.is_none() || self.namespace.as_deref() == namespace {
                items.push(item);
            }
        }
        Ok(items)
    }

    fn show(&self, items: &[WithRawJson<AccessItem>]) -> Result<ExitCode, Failure> {
        let output = &self.client.output;
        if items.is_empty()
            && self.exit_code
            && let Some(name) = &self.namespace
        {
            // Fail, so that a misspelled namespace cannot silently pass in CI.
            let cause = format!("there are no routes or streams in the namespace `{name}`");
            return Err(Failure::new(
                OPERATION,
                cause,
                "check the name after `--namespace`",
            ));
        }
        if items.is_empty() && output.is_human_readable() {
            note(&match &self.namespace {
                Some(name) => format!("there are no routes or streams in the namespace `{name}`"),
                None => "there are no routes or streams".to_owned(),
            });
        }
        ignore_closed_output(output.show(&json_list(items), |_| table(items)))?;
        let bypasses: Vec<_> = items.iter().flat_map(|item| &item.warnings).collect();
        // JSON and YAML output already include these details.
        if output.form == OutputFormat::Table {
            for bypass in &bypasses {
                note(&format!(
                    "warning: {} {}: {}",
                    bypass.kind, bypass.key, bypass.detail
                ));
            }
            show_not_analyzed(items);
        }
        if self.exit_code && !bypasses.is_empty() {
            Ok(ExitCode::from(EXIT_BYPASS_FOUND))
        } else {
            Ok(ExitCode::SUCCESS)
        }
    }
}

fn show_not_analyzed(items: &[WithRawJson<AccessItem>]) {
    for item in items {
        for part in &item.not_analyzed {
            note(&format!("not analyzed: {} {}: {part}", item.kind, item.key));
        }
    }
    if items.iter().any(|item| !item.not_analyzed.is_empty()) {
        note("hint: set `require_auth` on a service to protect its paths on every route");
    }
}

fn line(namespace: Option<&str>) -> RequestLine {
    LIST_ACCESS.line_with_query(&AccessQuery {
        namespace: namespace.map(str::to_owned),
        ..AccessQuery::default()
    })
}

/// Returns the `access` column for `dgate list`, keyed by resource. Empty unless `kind` is a route
/// or stream.
pub(super) fn column(api: &Api, kind: Kind, namespace: Option<&str>) -> HashMap<String, String> {
    if !matches!(kind, Kind::Route | Kind::Stream) {
        return HashMap::new();
    }
    // The list is useful even without the column.
    let all: Vec<AccessItem> = pages(api, &line(namespace), None, OPERATION).unwrap_or_default();
    let of_kind = all.iter().filter(|item| item.kind == kind.singular());
    of_kind
        .map(|item| (item.key.clone(), item.access.clone() + &bypass_suffix(item)))
        .collect()
}

fn table(items: &[WithRawJson<AccessItem>]) -> String {
    let head = ["name", "hosts", "ports", "paths", "methods", "to", "access"];
    listing(&head, items, |item| {
        let ports: Vec<_> = item.ports.iter().map(u16::to_string).collect();
        let mut paths = item.paths.join(", ");
        let mut methods = or_all(&item.methods);
        if item.kind == Kind::Stream.singular() {
            paths = "(stream)".to_owned();
            methods.clear();
        }
        vec![
            item.key.clone(),
            or_all(&item.hosts),
            ports.join(", "),
            paths,
            methods,
            item.to.join(", "),
            with_checks(item) + &protected_paths_suffix(item) + &bypass_suffix(item),
        ]
    })
}

fn or_all(names: &[String]) -> String {
    if names.is_empty() {
        return "all".to_owned();
    }
    names.join(", ")
}

/// Formats the access level and its checks, such as `login: key-auth, acl (staff)`. Checks on a
/// public route are omitted, because they would suggest that it is protected, unless a condition
/// says which requests they cover.
fn with_checks(item: &AccessItem) -> String {
    let is_shown = |check: &&AccessCheck| item.access != "everyone" || check.condition.is_some();
    let describe = |listed: &AccessCheck| match &listed.condition {
        Some(condition) => format!("{} ({condition})", check(listed)),
        None => check(listed),
    };
    let checks: Vec<_> = item.checks.iter().filter(is_shown).map(describe).collect();
    if checks.is_empty() {
        return item.access.clone();
    }
    format!("{}: {}", item.access, checks.join(", "))
}

/// Formats the paths that `require_auth` protects on an otherwise public route.
fn protected_paths_suffix(item: &AccessItem) -> String {
    // Without an analysis of the route, only the upstream's paths are known.
    let paths = item.protected_paths.as_ref().unwrap_or(&item.require_auth);
    if paths.is_empty() || !matches!(item.access.as_str(), "everyone" | "code") {
        return String::new();
    }
    format!(", except {}", abbreviate(paths))
}

fn check(check: &AccessCheck) -> String {
    let name = &check.name;
    let allow = abbreviate(&check.allow);
    let deny = abbreviate(&check.deny);
    match (allow.is_empty(), deny.is_empty()) {
        (true, true) => name.clone(),
        (false, true) => format!("{name} ({allow})"),
        (true, false) => format!("{name} (not {deny})"),
        (false, false) => format!("{name} ({allow}; not {deny})"),
    }
}

/// Formats a cell suffix listing the resources whose authentication this item bypasses.
fn bypass_suffix(item: &AccessItem) -> String {
    let bypasses = item.warnings.iter();
    let names: Vec<_> = bypasses
        .filter_map(|bypass| bypass.around.clone())
        .collect();
    if names.is_empty() {
        return String::new();
    }
    format!(", around {}", abbreviate(&names))
}

fn abbreviate(names: &[String]) -> String {
    if names.len() <= MAX_LISTED {
        return names.join(", ");
    }
    let more = names.len() - MAX_LISTED;
    format!("{} and {more} more", names[..MAX_LISTED].join(", "))
}
