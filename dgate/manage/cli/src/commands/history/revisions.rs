//! `dgate revisions`: lists revisions, shows one in detail, or shows a resource's history.

use std::ffi::OsStr;

use clap::builder::{PossibleValue, TypedValueParser};

use super::{HINT, follow};
use crate::commands::failure::Failure;
use crate::commands::output::{Colors, OutputFormat, format_record, note, print, sanitize};
use crate::commands::pages::pages;
use crate::commands::received::{WithRawJson, json_list};
use crate::commands::table::{labelled, listing, optional, time};
use crate::commands::target::{KindParser, Target};
use crate::commands::{Client, changes};
use dgate_api::endpoints::{GET_REVISION, LIST_REVISIONS};
use dgate_api::messages::{Revision, RevisionsQuery};
use dgate_model::resource::Kind;

/// Arguments of `dgate revisions`.
#[derive(clap::Args)]
pub struct Revisions {
    /// A revision number to show in detail, or a resource kind to filter by
    #[arg(value_name = "ID|KIND", value_parser = SubjectParser, hide_possible_values = true)]
    subject: Option<Subject>,
    /// Show a diff for each change to this resource: namespace/name, or a name in the `default`
    /// namespace
    #[arg(id = "resource", value_name = "KEY", conflicts_with = "namespace")]
    key: Option<String>,
    /// Only changes in this namespace
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    /// Maximum number of revisions, newest first [default: 20, with --follow 0]
    #[arg(short = 'n', long, value_name = "COUNT")]
    limit: Option<usize>,
    /// Print each new revision until Ctrl-C, and reconnect if the connection is lost
    #[arg(short, long)]
    follow: bool,
    #[command(flatten)]
    client: Client,
}

#[derive(Clone, Copy)]
enum Subject {
    Revision(u64),
    Kind(Kind),
}

#[derive(Clone)]
struct SubjectParser;

impl TypedValueParser for SubjectParser {
    type Value = Subject;

    fn parse_ref(
        &self,
        cmd: &clap::Command,
        arg: Option<&clap::Arg>,
        value: &OsStr,
    ) -> Result<Subject, clap::Error> {
        match value.as_encoded_bytes().first() {
            Some(b'0'..=b'9') => {
                let id = clap::value_parser!(u64).parse_ref(cmd, arg, value);
                id.map(Subject::Revision)
            }
            _ => KindParser.parse_ref(cmd, arg, value).map(Subject::Kind),
        }
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        KindParser.possible_values()
    }
}

impl Revisions {
    pub(in crate::commands) fn run(&self) -> Result<(), Failure> {
        let kind = match self.subject {
            Some(Subject::Revision(id)) => return self.show_revision(id),
            Some(Subject::Kind(Kind::Document)) => {
                let hint =
                    "`dgate get document KEY` shows the version and the time of the last write";
                return Err(Failure::usage(
                    "revisions",
                    "documents have no revisions",
                    hint,
                ));
            }
            Some(Subject::Kind(kind)) => Some(kind),
            None => None,
        };
        let target = match (kind, &self.key) {
            (Some(kind), Some(key)) => Some(Target::parse(kind, key)?),
            _ => None,
        };
        let line = LIST_REVISIONS.line_with_query(&RevisionsQuery {
            namespace: self.namespace.clone(),
            kind: kind.map(|kind| kind.singular().to_owned()),
            key: target.as_ref().map(Target::key),
            ..RevisionsQuery::default()
        });
        let api = self.client.connection.open()?;
        let output = &self.client.output;
        if self.follow {
            let show = |revision: &WithRawJson<Revision>| match (output.form, &target) {
                (OutputFormat::Table, Some(_)) => print(&(format_details(revision) + "\n")),
                (OutputFormat::Table, None) => print(&format_line(revision)),
                (form, _) => print(&format_record(&revision.json, form)),
            };
            return follow::run(&api, &line, self.limit.unwrap_or(0), &show);
        }
        let revisions = pages(&api, &line, Some(self.limit.unwrap_or(20)), "revisions")?;
        let Some(target) = target else {
            return Ok(output.show(&json_list(&revisions), |_| table(&revisions))?);
        };
        if revisions.is_empty() && output.is_human_readable() {
            note(&format!("no stored revision changes {target}"));
        }
        Ok(output.show(&json_list(&revisions), |_| {
            let sections: Vec<_> = revisions
                .iter()
                .map(|revision| format_details(revision))
                .collect();
            sections.join("\n")
        })?)
    }

    fn show_revision(&self, id: u64) -> Result<(), Failure> {
        let operation = format!("revision {id}");
        if self.key.is_some() || self.namespace.is_some() || self.limit.is_some() || self.follow {
            let cause =
                "a revision number cannot be combined with KEY, --namespace, --limit or --follow";
            return Err(Failure::usage(
                operation,
                cause,
                "remove them, or the number",
            ));
        }
        let api = self.client.connection.open()?;
        let response = api.call(&GET_REVISION.line_with_path(&[&id.to_string()]), None)?;
        let revision = response.read::<Revision>(&operation, HINT)?;
        Ok(self
            .client
            .output
            .show(&revision.json, |_| format_details(&revision))?)
    }
}

/// Returns the total number of changes, including any that were filtered out.
fn change_count(revision: &Revision) -> usize {
    revision.change_count.unwrap_or(revision.changes.len())
}

/// Lists the first `limit` changes and counts the rest:
/// `create service shop/cart, update route shop/cart and 3 more`.
fn summarize_changes(revision: &Revision, limit: usize) -> String {
    let first = revision.changes.iter().take(limit);
    let names: Vec<_> = first
        .map(|change| format!("{} {} {}", change.op, change.kind, change.key))
        .collect();
    match change_count(revision).saturating_sub(names.len()) {
        0 => names.join(", "),
        count if names.is_empty() => count.to_string(),
        count => format!("{} and {count} more", names.join(", ")),
    }
}

fn table(revisions: &[WithRawJson<Revision>]) -> String {
    let head = ["id", "created", "author", "changes", "message"];
    listing(&head, revisions, |item| {
        let revision: &Revision = item;
        vec![
            revision.id.to_string(),
            time(&revision.created_at),
            revision.author.clone(),
            summarize_changes(revision, 2),
            revision.message.clone(),
        ]
    })
}

/// `13  2026-01-31 12:00:00Z  ann  update route shop/cart and 2 more  faster`
fn format_line(revision: &Revision) -> String {
    let cells = [
        revision.id.to_string(),
        time(&revision.created_at),
        revision.author.clone(),
        summarize_changes(revision, 1),
        revision.message.clone(),
    ];
    format!("{}\n", sanitize(&cells.join("  ")).trim_end())
}

fn format_details(revision: &Revision) -> String {
    let colors = Colors::for_stdout();
    let id = &revision.id;
    let title = colors.bold(&format!("revision {id}"));
    let listed_count = revision.changes.len();
    let others = match change_count(revision).saturating_sub(listed_count) {
        0 => String::new(),
        count => format!("{count}, see `dgate revisions {id}`"),
    };
    let fields = labelled(&[
        ("created", time(&revision.created_at)),
        ("author", revision.author.clone()),
        ("message", revision.message.clone()),
        ("rollout", optional(revision.rollout)),
        ("other changes", others),
    ]);
    title + "\n" + &fields + "\n" + &changes::detailed(&revision.changes, colors)
}
