//! Emulates the DGate 1 and 2 command line when the binary is invoked as `dgate-cli`. Fields are
//! translated as in `dgate import`.
//!
//! One legacy route may translate to several routes, called parts. The first keeps the name, and
//! the others are numbered from 2: `api`, `api.part2`, and so on.

use std::io::IsTerminal;
use std::path::Path;
use std::process::ExitCode;

use clap::{ArgAction, Parser};
use http::StatusCode;
use serde_json::{Map, Value, json};

use super::failure::Failure;
use super::http::Api;
use super::pages::pages;
use super::received::parse;
use super::resources::list_hint;
use super::target::{KindParser, Target};
use super::{Client, fields, next_steps, write_response};
use crate::translate::TranslationWarnings;
use crate::translate::routes::{is_part, part_name};
use crate::translate::{OldVersion, old};
use dgate_api::endpoints::{APPLY, DELETE_RESOURCE, LIST_RESOURCES};
use dgate_api::messages::{ApplyQuery, DeleteQuery, DocumentFields, ListQuery};
use dgate_model::config::text::read_argument;
use dgate_model::resource::Kind;

const NAME: &str = "dgate-cli";
const SYNTAX_HINT: &str = "fields are name=text, name:=json or name@=file";
const UNCHANGED: &str = "nothing was changed";

/// Fields that take a comma-separated list.
const LIST_FIELDS: [&str; 6] = ["urls", "paths", "methods", "modules", "patterns", "tags"];

/// Fields that are always strings, even if the value looks like a number.
const TEXT_FIELDS: [&str; 5] = ["name", "namespace", "collection", "id", "service"];

/// The DGate 1 and 2 command line, for existing scripts. Use `dgate` in new scripts.
///
/// For example: dgate-cli service create name=api urls=http://127.0.0.1:9000 retries:=3
#[derive(Parser)]
#[command(name = NAME, version, disable_version_flag = true, max_term_width = 100)]
#[command(arg_required_else_help = true, args_override_self = true)]
#[command(mut_arg("auth", |auth| auth.short('a')))]
#[command(mut_arg("form", |form| form.help("Output format: json (the default) or yaml").hide_default_value(true).hide_possible_values(true)))]
struct LegacyCommand {
    /// Kind of resource: namespace, domain, service, route, module, collection, document or secret
    /// (ns dom svc rt mod col doc sec)
    #[arg(value_parser = KindParser, hide_possible_values = true)]
    kind: Kind,
    /// Action to perform; short forms: mk, rm, ls
    action: Action,
    /// name=text, name:=json or name@=file; `get` and `delete` also take the name alone
    #[arg(value_name = "FIELD=VALUE")]
    words: Vec<String>,
    /// The same as namespace=NAME
    #[arg(short, long, value_name = "NAME")]
    namespace: Option<String>,
    /// The same as collection=NAME
    #[arg(short, long, value_name = "NAME")]
    collection: Option<String>,
    /// Delete all documents of the collection
    #[arg(long)]
    all: bool,
    /// Also delete the contents of a namespace, or the documents of a collection
    #[arg(long)]
    cascade: bool,
    /// Has no effect, because every node of a cluster accepts changes
    #[arg(short = 'f', long = "follow", value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    _follow: Option<Option<bool>>,
    /// Has no effect
    #[arg(short = 'V', long = "verbose")]
    _verbose: bool,
    /// Print the version
    #[arg(short = 'v', long = "version", action = ArgAction::Version)]
    _version: Option<bool>,
    #[command(flatten)]
    client: Client,
}

#[derive(Clone, Copy, PartialEq, clap::ValueEnum)]
enum Action {
    #[value(alias = "mk")]
    Create,
    #[value(alias = "rm")]
    Delete,
    #[value(alias = "ls")]
    List,
    Get,
}

/// Runs the legacy command line. Returns `None` unless the binary was invoked as `dgate-cli`.
pub fn run() -> Option<ExitCode> {
    let program = std::env::args_os().next()?;
    if Path::new(&program).file_name()? != NAME {
        return None;
    }
    Some(match LegacyCommand::parse().run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    })
}

impl LegacyCommand {
    fn run(mut self) -> Result<(), Failure> {
        let (values, version) = self.parse_fields()?;
        let kind = self.kind;
        let action = self.action;
        if self.all && (kind, action) != (Kind::Document, Action::Delete) {
            let cause = "only `document delete` has this option";
            return Err(Failure::usage("--all", cause, UNCHANGED));
        }
        let mut key = match kind {
            Kind::Namespace => vec!["name"],
            Kind::Document => vec!["namespace", "collection", "id"],
            _ => vec!["namespace", "name"],
        };
        if action == Action::List || self.all {
            key.pop();
        }
        // Reject unknown fields, because a misspelt `namespace` would silently select the resource
        // in `default`.
        let other = values.keys().find(|name| !key.contains(&name.as_str()));
        if action != Action::Create
            && let Some(name) = other
        {
            let hint = format!("this command takes the fields [{}]", key.join(", "));
            return Err(Failure::usage(format!("field `{name}`"), "unknown", &hint));
        }
        let key = key.iter().map(|name| key_segment(&values, name));
        let key = key.collect::<Result<Vec<_>, _>>()?;
        self.prompt_for_password()?;
        let api = self.client.connection.open()?;
        let target = |key: &[String]| Target::parse(kind, &key.join("/"));
        let list = || {
            let filters_by_namespace = values.contains_key("namespace") || kind == Kind::Document;
            let query = ListQuery {
                namespace: if filters_by_namespace {
                    key.first().cloned()
                } else {
                    None
                },
                collection: key.get(1).cloned(),
                ..ListQuery::default()
            };
            let line = LIST_RESOURCES.line(&[kind.singular()], &query);
            pages::<Value>(&api, &line, None, &format!("list {kind}"))
        };
        let result = match action {
            Action::List => list()?.into(),
            Action::Get => get(&api, &target(&key)?)?,
            Action::Create => create(&api, &target(&key)?, &values.clone().into(), version)?,
            Action::Delete if self.all => {
                return list()?.iter().try_for_each(|document| {
                    let DocumentFields { id, .. } = parse(document)?;
                    delete(&api, &target(&[&key[..], &[id]].concat())?, false)
                });
            }
            Action::Delete => {
                delete(&api, &target(&key)?, self.cascade)?;
                return delete_parts(&api, &target(&key)?, 2).map(drop);
            }
        };
        let output = &self.client.output;
        let json = |value: &Value| format!("{value:#}\n");
        Ok(match action {
            Action::Create => output.show_change(&result, json),
            _ => output.show(&result, json),
        }?)
    }

    /// Parses the field arguments and infers the DGate version. Only version 2 had underscores in
    /// names, JSON lists after a plain `=`, and `/:name`.
    fn parse_fields(&self) -> Result<(Map<String, Value>, OldVersion), Failure> {
        let mut values = Map::new();
        let mut version = OldVersion::One;
        let options = [
            ("namespace", &self.namespace),
            ("collection", &self.collection),
        ];
        for (name, value) in options {
            values.extend(value.iter().map(|value| (name.to_owned(), json!(value))));
        }
        let key = if self.kind == Kind::Document {
            "id"
        } else {
            "name"
        };
        for (at, word) in self.words.iter().enumerate() {
            let (name, text) = match word.split_once('=') {
                Some(pair) => pair,
                None if self.action != Action::Create && !values.contains_key(key) => {
                    (key, &**word)
                }
                // Report only the position, because the argument may be part of a secret.
                None => {
                    return Err(Failure::usage(
                        format!("field {}", at + 1),
                        "`=` is missing",
                        SYNTAX_HINT,
                    ));
                }
            };
            let is_json_list = LIST_FIELDS.contains(&name) && text.starts_with('[');
            let has_parameter = name.starts_with("paths") && text.contains("/:");
            if name.contains('_') || is_json_list || has_parameter {
                version = OldVersion::Two;
            }
            let (name, value) = parse_field(self.kind, name, text)
                .map_err(|cause| Failure::usage(format!("field `{name}`"), cause, SYNTAX_HINT))?;
            values.insert(name.to_owned(), value);
        }
        values.retain(|name, value| name != "namespace" || *value != "");
        Ok((values, version))
    }

    /// Completes `--auth USER` from the terminal, or from the first line of stdin.
    fn prompt_for_password(&mut self) -> Result<(), Failure> {
        let auth = self.client.connection.auth.as_mut();
        let Some(user) = auth.filter(|auth| !auth.is_empty() && !auth.contains(':')) else {
            return Ok(());
        };
        let password = if std::io::stdin().is_terminal() {
            rpassword::prompt_password(format!("password for {user}: ")).ok()
        } else {
            std::io::stdin().lines().next().and_then(Result::ok)
        };
        let hint = "use --auth USER:PASSWORD, or write the password to stdin";
        let password = password.ok_or_else(|| Failure::usage("--auth", "no password", hint))?;
        *user = format!("{user}:{password}");
        Ok(())
    }
}

/// Parses a field from the strings before and after its first `=`.
fn parse_field<'a>(kind: Kind, name: &'a str, text: &str) -> Result<(&'a str, Value), String> {
    if let Some(name) = name.strip_suffix('@') {
        let content = read_argument(text).map_err(|error| format!("{text}: {error}"))?;
        let name = if name == "payload" {
            "payloadRaw"
        } else {
            name
        };
        return Ok((name, content.into()));
    }
    let json = serde_json::from_str(text).map_err(|error| format!("not JSON: {error}"));
    let value = match name.strip_suffix(':') {
        Some(name) => return Ok((name, json?)),
        None if LIST_FIELDS.contains(&name) && text.starts_with('[') => json?,
        None if LIST_FIELDS.contains(&name) => {
            let items = fields::split_list(text).map(str::trim);
            items.filter(|item| !item.is_empty()).collect()
        }
        None if TEXT_FIELDS.contains(&name) || kind == Kind::Secret => text.into(),
        None => json.unwrap_or_else(|_| text.into()),
    };
    Ok((name, value))
}

/// The value of a field that is a part of the key.
fn key_segment(values: &Map<String, Value>, name: &str) -> Result<String, Failure> {
    let cause = match values.get(name).map(Value::as_str) {
        None if name == "namespace" => return Ok("default".to_owned()),
        None | Some(Some("")) => "is missing",
        Some(Some(id)) if name == "id" => return Ok(id.to_owned()),
        Some(Some(text)) if !text.contains('/') => return Ok(old::name(text)),
        Some(_) => "is not a valid name",
    };
    let hint = format!("write {name}=NAME");
    Err(Failure::usage(format!("field `{name}`"), cause, &hint))
}

fn get(api: &Api, target: &Target) -> Result<Value, Failure> {
    let response = api.call(&target.get(), None)?;
    response.or_fail(&format!("get {target}"), &list_hint(target.kind))
}

/// Creates or replaces a resource, and returns it as it is stored.
fn create(
    api: &Api,
    target: &Target,
    values: &Value,
    version: OldVersion,
) -> Result<Value, Failure> {
    let operation = format!("create {target}");
    let mut notes = TranslationWarnings::default();
    // Reject an empty secret, because the gateway would treat it as omitted and keep the stored
    // value.
    if target.kind == Kind::Secret && (values["data"].is_null() || values["data"] == "") {
        return Err(Failure::usage(
            operation,
            "`data` is missing or empty",
            UNCHANGED,
        ));
    }
    let parts = old::resource(target.kind.singular(), values, version, &mut notes);
    let parts = parts.map_err(|cause| Failure::invalid(&operation, vec![format!("  {cause}")]))?;
    if !notes.unknown.is_empty() {
        let names = notes.unknown.iter().filter_map(|at| at.rsplit(": ").next());
        let lines = names.map(|name| format!("  unknown field `{name}`"));
        let hint =
            "dgate-cli accepts the fields of DGate 1 and 2; use `dgate put` for the current fields";
        return Err(Failure::invalid(&operation, lines.collect()).with_second_hint(hint));
    }
    for number in 2..=parts.len() {
        if let PartNameStatus::UsedByOtherRoute(other) = look_up_part(api, target, number)? {
            let cause = format!(
                "  {other} exists, and a part of this route needs its name: rename one of them"
            );
            return Err(Failure::invalid(&operation, vec![cause]));
        }
    }
    notes.print();
    let body = json!({target.kind.plural(): parts});
    let send = || api.call(&APPLY.line_with_query(&ApplyQuery::default()), Some(&body));
    let mut response = send()?;
    // If the previous route was split, its leftover parts may conflict with the new paths.
    let has_conflict = response.status == StatusCode::CONFLICT;
    let deleted =
        (has_conflict || response.is_success()) && delete_parts(api, target, parts.len() + 1)?;
    if deleted && has_conflict {
        response = send()?;
    }
    let response = response.json();
    write_response::warn(
        &response
            .map_err(|problem| problem.into_failure(&operation, UNCHANGED, |e| format!("  {e}")))?,
    );
    if target.kind == Kind::Route {
        next_steps::after_route(api, &target.namespace());
    }
    get(api, target)
}

fn delete(api: &Api, target: &Target, cascade: bool) -> Result<(), Failure> {
    let query = DeleteQuery {
        cascade,
        ..DeleteQuery::default()
    };
    let response = api.call(&target.line(&DELETE_RESOURCE, &query), None)?;
    response.print_warnings();
    let hint = list_hint(target.kind);
    response
        .or_fail(&format!("delete {target}"), &hint)
        .map(drop)
}

/// Deletes the routes that a legacy route was split into, starting at part number `first`. Returns
/// whether any existed.
fn delete_parts(api: &Api, target: &Target, first: usize) -> Result<bool, Failure> {
    let mut number = first;
    while let PartNameStatus::UsedByPart(part) = look_up_part(api, target, number)? {
        delete(api, &part, false)?;
        number += 1;
    }
    Ok(number > first)
}

/// Whether the name generated for a part of a split route is already in use.
enum PartNameStatus {
    Free,
    UsedByPart(Target),
    UsedByOtherRoute(Target),
}

/// Checks whether the gateway has a route named like part `number` of `target`.
fn look_up_part(api: &Api, target: &Target, number: usize) -> Result<PartNameStatus, Failure> {
    if target.kind != Kind::Route {
        return Ok(PartNameStatus::Free);
    }
    let [namespace, name] = target.segments()[..] else {
        return Ok(PartNameStatus::Free);
    };
    let key = format!("{namespace}/{}", part_name(name, number));
    let part = Target::parse(Kind::Route, &key)?;
    let response = api.call(&part.get(), None)?;
    if response.status == StatusCode::NOT_FOUND {
        return Ok(PartNameStatus::Free);
    }
    let stored: Value = response.or_fail(&format!("get {part}"), &list_hint(part.kind))?;
    if is_part(&stored) {
        Ok(PartNameStatus::UsedByPart(part))
    } else {
        Ok(PartNameStatus::UsedByOtherRoute(part))
    }
}
