//! `dgate access` shows who can use each route and stream, in a gateway or in files. The same findings appear in the output
//! of `dgate list` and `dgate diff`.

use std::collections::HashMap;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::ValueHint;
use http::StatusCode;
use serde_json::Value;

use super::Client;
use super::failure::{Failure, ignore_closed_output};
use super::http::Api;
use super::output::{Form, note};
use super::pages::pages;
use super::received::{Received, json_list};
use super::table::listing;
use dgate_api::endpoints::LIST_ACCESS;
use dgate_api::line::RequestLine;
use dgate_api::messages::{AccessCheck, AccessItem, AccessQuery};
use dgate_model::config::Diagnostic;
use dgate_model::resource::Kind;

const WHAT: &str = "access";

/// The exit code of `--exit-code` if there is a side door, because 1 and 2 mean errors.
const HAS_SIDE_DOOR: u8 = 3;

/// Maximum number of groups, networks or names in a list within a cell.
const LISTED: usize = 3;

/// Arguments of `dgate access`.
#[derive(clap::Args)]
pub struct Access {
    /// Audit these bundles, folders and at most one configuration file, instead of a running gateway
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
    /// `examine` compiles the files with the overlays. It returns the items as JSON, or the errors.
    pub fn run(
        &self,
        examine: impl FnOnce(&[PathBuf], &[PathBuf]) -> Result<Vec<Value>, Vec<String>>,
    ) -> ExitCode {
        let items = if self.files.is_empty() {
            self.ask_gateway()
        } else {
            self.read_items(examine(&self.files, &self.overlays))
        };
        let result = items.and_then(|items| self.show(&items));
        result.unwrap_or_else(|failure| failure.report_in(self.client.output.form))
    }

    fn ask_gateway(&self) -> Result<Vec<Received<AccessItem>>, Failure> {
        let api = self.client.connection.open()?;
        require_support(&api, WHAT)?;
        pages(&api, &line(self.namespace.as_deref()), None, WHAT)
    }

    fn read_items(
        &self,
        examined: Result<Vec<Value>, Vec<String>>,
    ) -> Result<Vec<Received<AccessItem>>, Failure> {
        let hint = "correct the files; `dgate check` also shows their warnings";
        let all = examined.map_err(|errors| Failure::invalid(WHAT, errors).with_hint(hint))?;
        let mut items = Vec::new();
        for json in all {
            let item = Received::<AccessItem>::new(json)?;
            let namespace = item.key.split('/').next();
            if self.namespace.is_none() || self.namespace.as_deref() == namespace {
                items.push(item);
            }
        }
        Ok(items)
    }

    fn show(&self, items: &[Received<AccessItem>]) -> Result<ExitCode, Failure> {
        let output = &self.client.output;
        if items.is_empty()
            && self.exit_code
            && let Some(name) = &self.namespace
        {
            // A misspelt name must not pass a pipeline for ever.
            let cause = format!("there are no routes or streams in the namespace `{name}`");
            return Err(Failure::new(
                WHAT,
                cause,
                "check the name after `--namespace`",
            ));
        }
        if items.is_empty() && output.is_for_people() {
            note(&match &self.namespace {
                Some(name) => format!("there are no routes or streams in the namespace `{name}`"),
                None => "there are no routes or streams".to_owned(),
            });
        }
        ignore_closed_output(output.show(&json_list(items), |_| table(items)))?;
        let doors: Vec<_> = items.iter().flat_map(|item| &item.warnings).collect();
        // The other forms have the details in their items.
        if output.form == Form::Table {
            for door in &doors {
                note(&format!(
                    "warning: {} {}: {}",
                    door.kind, door.key, door.detail
                ));
            }
            show_not_analyzed(items);
        }
        if self.exit_code && !doors.is_empty() {
            Ok(ExitCode::from(HAS_SIDE_DOOR))
        } else {
            Ok(ExitCode::SUCCESS)
        }
    }
}

fn show_not_analyzed(items: &[Received<AccessItem>]) {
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

/// Fails for a gateway of a release that does not examine who gets in. Its silence would look like an all-clear.
pub(super) fn require_support(api: &Api, what: &str) -> Result<(), Failure> {
    let answer = api.call(&line(None).with_parameter("limit", "1"), None)?;
    let Err(problem) = answer.json() else {
        return Ok(());
    };
    if problem.status == StatusCode::NOT_FOUND && problem.is_from_gateway {
        let cause = format!(
            "{} has a release before 3.2.0, which does not support access audits",
            api.base_url()
        );
        let hint = "upgrade the gateway; `dgate access FILE --exit-code` finds authentication bypasses in files, without a gateway";
        return Err(Failure::new(what, cause, hint).with_code("unsupported"));
    }
    let hint = "`dgate healthcheck` checks the gateway";
    Err(problem.into_failure(what, hint, Diagnostic::to_string))
}

/// The cells of the column `access` of `dgate list`, by key. Empty for other kinds than routes and streams.
pub(super) fn column(api: &Api, kind: Kind, namespace: Option<&str>) -> HashMap<String, String> {
    if !matches!(kind, Kind::Route | Kind::Stream) {
        return HashMap::new();
    }
    // The list is useful without the column, which an older gateway cannot fill.
    let all: Vec<AccessItem> = pages(api, &line(namespace), None, WHAT).unwrap_or_default();
    let of_kind = all.iter().filter(|item| item.kind == kind.singular());
    of_kind
        .map(|item| (item.key.clone(), item.access.clone() + &around(item)))
        .collect()
}

fn table(items: &[Received<AccessItem>]) -> String {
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
            with_checks(item) + &except(item) + &around(item),
        ]
    })
}

fn or_all(names: &[String]) -> String {
    if names.is_empty() {
        return "all".to_owned();
    }
    names.join(", ")
}

/// Such as `login: key-auth, acl (staff)`. Checks that let everyone in are left out, because they would look like a
/// protection.
fn with_checks(item: &AccessItem) -> String {
    if item.checks.is_empty() || item.access == "everyone" {
        return item.access.clone();
    }
    let checks: Vec<_> = item.checks.iter().map(check).collect();
    format!("{}: {}", item.access, checks.join(", "))
}

/// The request paths that `require_auth` closes on a route that is otherwise open.
fn except(item: &AccessItem) -> String {
    // Gateways before 3.4 report only the upstream's paths.
    let paths = item.protected_paths.as_ref().unwrap_or(&item.require_auth);
    if paths.is_empty() || !matches!(item.access.as_str(), "everyone" | "code") {
        return String::new();
    }
    format!(", except {}", first_of(paths))
}

fn check(check: &AccessCheck) -> String {
    let name = &check.name;
    let allow = first_of(&check.allow);
    let deny = first_of(&check.deny);
    match (allow.is_empty(), deny.is_empty()) {
        (true, true) => name.clone(),
        (false, true) => format!("{name} ({allow})"),
        (true, false) => format!("{name} (not {deny})"),
        (false, false) => format!("{name} ({allow}; not {deny})"),
    }
}

/// What the side doors of an item lead around, as the end of its cell.
fn around(item: &AccessItem) -> String {
    let doors = item.warnings.iter();
    let names: Vec<_> = doors.filter_map(|door| door.around.clone()).collect();
    if names.is_empty() {
        return String::new();
    }
    format!(", around {}", first_of(&names))
}

fn first_of(names: &[String]) -> String {
    if names.len() <= LISTED {
        return names.join(", ");
    }
    let more = names.len() - LISTED;
    format!("{} and {more} more", names[..LISTED].join(", "))
}
