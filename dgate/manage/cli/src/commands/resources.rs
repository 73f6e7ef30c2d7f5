//! `dgate list`, `get` and `delete`, which read and remove resources such as routes and services.

use std::process::ExitCode;

use serde_json::{Value, json};

use super::failure::Failure;
use super::messages::{self, MessageChange, SelectionOptions};
use super::pages::pages;
use super::received::parse;
use super::rollout::RolloutFlag;
use super::target::{KindParser, Listable, ListableParser, Target};
use super::write_response::show_dry_run;
use super::{Client, WriteOptions, access, columns, kinds, plugins};
use crate::free_text::FreeText;
use dgate_api::endpoints::{DELETE_RESOURCE, LIST_RESOURCES};
use dgate_api::messages::{Applied, DeleteQuery, ListQuery};
use dgate_model::config;
use dgate_model::resource::Kind;
use dgate_model::resource::queue::MessageState;

/// Arguments of `dgate list`.
#[derive(clap::Args)]
pub struct List {
    /// Kind of resource: singular, plural or short (ns dom svc rt str mod col doc sec con),
    /// `plugins` or `kinds`
    #[arg(value_name = "KIND", value_parser = ListableParser, hide_possible_values = true)]
    kind: Listable,
    /// Filter by namespace
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    /// List documents in this collection, from the `default` namespace unless --namespace is set
    #[arg(long, value_name = "NAME")]
    collection: Option<String>,
    /// Filter the messages of a queue by state
    #[arg(long, value_name = "STATE", value_parser = messages::state_parser(), requires = "collection")]
    state: Option<MessageState>,
    /// Filter by tag
    #[arg(long, value_name = "TAG", allow_hyphen_values = true, value_parser = FreeText)]
    tag: Option<String>,
    /// Filter by owner; `none` selects resources without an owner
    #[arg(long, value_name = "NAME")]
    owner: Option<String>,
    /// Maximum number of resources
    #[arg(short = 'n', long, value_name = "COUNT")]
    limit: Option<usize>,
    /// Show these fields in the table, separated by commas: `id,data.plan,updated`
    #[arg(long, value_name = "FIELDS", value_delimiter = ',')]
    columns: Vec<String>,
    #[command(flatten)]
    client: Client,
}

impl List {
    pub(super) fn run(&self) -> Result<(), Failure> {
        let is_resource_table =
            matches!(self.kind, Listable::Resource(_)) && self.client.output.is_human_readable();
        if !self.columns.is_empty() && !is_resource_table {
            let cause = "only a table of resources has columns to choose";
            let hint = "`dgate list routes --columns name,paths`, without `-o`";
            return Err(Failure::usage("--columns", cause, hint));
        }
        let kind = match self.kind {
            Listable::Resource(kind) => kind,
            Listable::Plugin => return self.plugins(),
            Listable::Kind => return kinds::list(&self.client.output),
        };
        if self.collection.is_some() && kind != Kind::Document {
            let cause = format!("{} do not belong to a collection", kind.plural());
            let hint = "`dgate list documents --collection NAME`";
            return Err(Failure::usage("--collection", cause, hint));
        }
        let api = self.client.connection.open()?;
        let default_namespace = self.collection.as_ref().map(|_| "default".to_owned());
        let query = ListQuery {
            namespace: self.namespace.clone().or(default_namespace),
            collection: self.collection.clone(),
            state: self.state,
            tag: self.tag.clone(),
            owner: self.owner.clone(),
            ..ListQuery::default()
        };
        let line = LIST_RESOURCES.line(&[kind.singular()], &query);
        let operation = format!("list {kind}");
        let items: Vec<Value> = pages(&api, &line, self.limit, &operation)?;
        if items.is_empty() && self.client.output.is_human_readable() {
            let owner_suffix = match self.owner.as_deref() {
                None => String::new(),
                Some("none") => " without an owner".to_owned(),
                Some(owner) => format!(" with the owner `{owner}`"),
            };
            let plural = match self.state {
                Some(state) => format!("{} messages", messages::state_name(state)),
                None => kind.plural().to_owned(),
            };
            super::output::note(&format!("there are no {plural}{owner_suffix}"));
        }
        for column in &self.columns {
            if !items.is_empty() && columns::is_unknown(column, &items) {
                let plural = kind.plural();
                super::output::note(&format!(
                    "none of these {plural} has the field `{column}`: `-o yaml` shows their fields"
                ));
            }
        }
        let head = if self.columns.is_empty() {
            columns::default_columns(kind, &items)
        } else {
            self.columns.iter().map(String::as_str).collect()
        };
        let render_text = |_: &Value| {
            let access = access::column(&api, kind, self.namespace.as_deref());
            columns::table(&head, &items, &access)
        };
        Ok(self
            .client
            .output
            .show(&items.clone().into(), render_text)?)
    }

    fn plugins(&self) -> Result<(), Failure> {
        let filters = [&self.collection, &self.tag, &self.owner];
        if filters.iter().any(|filter| filter.is_some()) {
            let cause = "plugins are part of the gateway: they have no collection, tag or owner";
            let hint = "`dgate list plugins` shows all of them";
            return Err(Failure::usage("list plugins", cause, hint));
        }
        let api = self.client.connection.open()?;
        plugins::list(
            &api,
            self.namespace.as_deref(),
            self.limit,
            &self.client.output,
        )
    }
}

/// The arguments that identify a resource.
#[derive(clap::Args)]
pub(super) struct ResourceArg {
    /// Kind of resource: singular, plural or short (ns dom svc rt str mod col doc sec con)
    #[arg(value_name = "KIND", value_parser = KindParser, hide_possible_values = true)]
    kind: Kind,
    /// namespace/name, or a name in the `default` namespace; for documents,
    /// [namespace/]collection/id
    #[arg(id = "resource", value_name = "KEY")]
    key: String,
}

impl ResourceArg {
    pub(super) fn target(&self) -> Result<Target, Failure> {
        Target::parse(self.kind, &self.key)
    }
}

pub(super) fn list_hint(kind: Kind) -> String {
    format!("`dgate list {kind}` lists all of them")
}

/// Arguments of `dgate get`.
#[derive(clap::Args)]
pub struct Get {
    /// Kind of resource: singular, plural or short (ns dom svc rt str mod col doc sec con),
    /// `plugin`, or `kind` for the fields of a kind
    #[arg(value_name = "KIND", value_parser = ListableParser, hide_possible_values = true)]
    kind: Listable,
    /// namespace/name, or a name in the `default` namespace; for documents,
    /// [namespace/]collection/id. Omit it after a plural kind to list all
    // A script's `dgate get route $NAME` must still fail if the variable is empty.
    #[arg(id = "resource", value_name = "KEY", required_if_eq_any = Kind::EVERY.map(|kind| ("kind", kind.singular())))]
    key: Option<String>,
    #[command(flatten)]
    client: Client,
}

impl Get {
    pub(super) fn run(self) -> Result<(), Failure> {
        let Some(key) = &self.key else {
            let list = List {
                kind: self.kind,
                namespace: None,
                collection: None,
                state: None,
                tag: None,
                owner: None,
                limit: None,
                columns: Vec::new(),
                client: self.client,
            };
            return list.run();
        };
        let kind = match self.kind {
            Listable::Resource(kind) => kind,
            Listable::Plugin => {
                let api = self.client.connection.open()?;
                return plugins::get(&api, key, &self.client.output);
            }
            Listable::Kind => {
                return kinds::get(&self.client.connection.open()?, key, &self.client.output);
            }
        };
        let target = Target::parse(kind, key)?;
        let response = self.client.connection.open()?.call(&target.get(), None)?;
        let operation = format!("get {target}");
        let value = response.or_fail(&operation, &list_hint(target.kind))?;
        Ok(self.client.output.show(&value, config::to_yaml)?)
    }
}

/// Arguments of `dgate delete`.
#[derive(clap::Args)]
#[command(mut_arg("namespace", messages::namespace_option))]
pub struct Delete {
    /// Kind of resource: singular, plural or short (ns dom svc rt str mod col doc sec con)
    #[arg(value_name = "KIND", value_parser = KindParser, hide_possible_values = true)]
    kind: Kind,
    /// namespace/name, or a name in the `default` namespace; for documents,
    /// [namespace/]collection/id
    #[arg(id = "resource", value_name = "KEY", required_unless_present_any = ["collection", "state"], conflicts_with_all = ["collection", "state"])]
    key: Option<String>,
    /// Also delete the contents of a namespace, or the documents of a collection
    #[arg(long, conflicts_with = "collection")]
    cascade: bool,
    #[command(flatten)]
    messages: SelectionOptions,
    #[command(flatten)]
    options: WriteOptions,
    #[command(flatten)]
    rollout: RolloutFlag,
    #[command(flatten)]
    client: Client,
}

impl Delete {
    pub(super) fn run(&self) -> Result<ExitCode, Failure> {
        if let Some(selection) = self.messages.selection(self.kind, &self.rollout)? {
            selection.change(&MessageChange::Delete, &self.options, &self.client)?;
            return Ok(ExitCode::SUCCESS);
        }
        let target = Target::parse(self.kind, self.key.as_deref().unwrap_or_default())?;
        let operation = format!("delete {target}");
        let output = &self.client.output;
        let rollout = self
            .rollout
            .requested(target.kind, &operation, &self.options, output)?;
        let query = DeleteQuery {
            cascade: self.cascade,
            // Before a rollout, a dry run finds out whether the resource is missing or still in
            // use.
            dry_run: self.options.dry_run || rollout.is_some(),
            message: self.options.message.clone(),
        };
        let api = self.client.connection.open()?;
        let response = api.call(&target.line(&DELETE_RESOURCE, &query), None)?;
        response.print_warnings();
        let response = response.or_fail(&operation, &list_hint(target.kind))?;
        if let Some(rollout) = rollout {
            return rollout.delete(&api, &parse::<Applied>(&response)?.changes);
        }
        if self.options.dry_run {
            show_dry_run(output, &response)?;
        } else {
            let deleted =
                json!({"op": "delete", "kind": target.kind.singular(), "key": target.key()});
            output.show_change(&deleted, |_| format!("deleted {target}\n"))?;
        }
        Ok(ExitCode::SUCCESS)
    }
}
