//! `dgate plugin add`, `set` and `remove`: change one plugin of a route, service or namespace and
//! keep the others, even if other clients write at the same time.

use std::process::ExitCode;
use std::thread::sleep;
use std::time::Duration;

use http::StatusCode;
use serde_json::{Value, json};

use super::failure::{Failure, Problem};
use super::http::Api;
use super::output::{note, sanitize};
use super::resources::{ResourceArg, list_hint};
use super::rollout::RolloutFlag;
use super::table::{array_items, optional};
use super::target::Target;
use super::worker_routes::{WorkerRoutes, WorkerScope};
use super::write_response::{metadata, query, show_dry_run, warn};
use super::{Client, WriteOptions, fields, next_steps, plugins};
use dgate_api::endpoints::{APPLY, GET_RESOURCE, PATCH_RESOURCE, PLACE_PLUGIN};
use dgate_api::messages::{ApplyQuery, PlacementQuery, PluginPlacement};
use dgate_model::config::{Diagnostic, PluginUse};
use dgate_model::resource::{Kind, is_read_only, masks};
use dgate_model::shipped::PREFIX;

/// Maximum number of attempts when concurrent writes to the resource conflict.
const MAX_ATTEMPTS: u32 = 10;

/// The commands under `dgate plugin`; `dgate list plugins` shows what there is.
#[derive(clap::Subcommand)]
pub enum Plugin {
    /// Add a plugin to a route, a service or a namespace
    ///
    /// For example: dgate plugin add route orders rate-limit limit=100 window=1m
    ///
    /// `dgate list plugins` lists all plugins, and `dgate get plugin rate-limit` shows a plugin's
    /// fields. For authentication, add key-auth, basic-auth or oidc. With by=consumer, rate-limit
    /// counts each consumer's requests separately.
    ///
    /// The new entry goes to the end of the list, but before the request handlers there. A plugin
    /// that must see rejected requests, such as ip-ban, goes before authentication.
    Add(Add),
    /// Change fields of a plugin's configuration, and keep the others
    ///
    /// For example: dgate plugin set route orders rate-limit limit=200
    Set(Set),
    /// Remove a plugin
    #[command(aliases = ["rm", "delete"])]
    Remove(Remove),
}

/// Arguments of `dgate plugin add`.
#[derive(clap::Args)]
pub struct Add {
    #[command(flatten)]
    subject: ListedPlugin,
    /// Plugin configuration fields, in `dgate put` syntax
    #[arg(value_name = "FIELD=VALUE")]
    fields: Vec<String>,
    /// Insert the new plugin before this one
    #[arg(long, value_name = "PLUGIN")]
    before: Option<String>,
    /// Insert the new plugin after this one
    #[arg(long, value_name = "PLUGIN", conflicts_with = "before")]
    after: Option<String>,
    #[command(flatten)]
    position: PositionOption,
    #[command(flatten)]
    scope: WorkerScope,
    #[command(flatten)]
    writer: PluginWriter,
}

/// Arguments of `dgate plugin set`.
#[derive(clap::Args)]
pub struct Set {
    #[command(flatten)]
    subject: ListedPlugin,
    /// Plugin configuration fields, in `dgate patch` syntax
    #[arg(value_name = "FIELD=VALUE", required_unless_present = "position")]
    fields: Vec<String>,
    #[command(flatten)]
    position: PositionOption,
    #[command(flatten)]
    scope: WorkerScope,
    #[command(flatten)]
    writer: PluginWriter,
}

/// Arguments of `dgate plugin remove`.
#[derive(clap::Args)]
pub struct Remove {
    #[command(flatten)]
    subject: ListedPlugin,
    #[command(flatten)]
    writer: PluginWriter,
}

/// The `--position` option.
#[derive(clap::Args)]
struct PositionOption {
    /// Set the entry's `position` field, which declares where it runs
    #[arg(long, value_parser = ["listed", "last", "before-auth", "after-auth"])]
    position: Option<String>,
}

impl PositionOption {
    fn write_to(&self, entry: &mut Value) {
        if let Some(position) = &self.position {
            entry["position"] = position.as_str().into();
        }
    }
}

/// A plugin, and the resource that lists it.
#[derive(clap::Args)]
struct ListedPlugin {
    #[command(flatten)]
    resource: ResourceArg,
    /// The name of the plugin, or module/NAME for a module in the same namespace
    #[arg(value_name = "PLUGIN")]
    plugin: String,
}

impl Plugin {
    pub(super) fn run(&self) -> Result<ExitCode, Failure> {
        match self {
            Self::Add(add) => add.run(),
            Self::Set(set) => set.run(),
            Self::Remove(remove) => remove.run(),
        }
    }
}

impl Add {
    fn run(&self) -> Result<ExitCode, Failure> {
        let name = &self.subject.plugin;
        let target = self.subject.target()?;
        let operation = format!("add plugin {name} to {target}");
        let api = self.writer.client.connection.open()?;
        let plugin = plugins::find(&api, &target.namespace(), name, &operation)?.message;
        let name = &plugins::stored_name(&plugin);
        let schema = plugin.schema;
        let mut explanation = None;
        let mut config = json!({});
        fields::set(&mut config, &self.fields, &schema)?;
        require_route(&api, &target, name, &operation)?;
        let mut without_config = json!({"name": name});
        self.position.write_to(&mut without_config);
        let mut with_config = without_config.clone();
        with_config["config"] = config;
        let mut masked_entry = with_config.clone();
        masks::hide_in_config(&mut masked_entry["config"], &schema);
        let new = if self.fields.is_empty() {
            without_config
        } else {
            with_config.clone()
        };
        let edit = |list: &mut Vec<Value>| {
            for entry in list.iter_mut() {
                // Without --position, an entry with any position is the requested one.
                let position = new.get("position").or(entry.get("position")).cloned();
                let positioned = |form: &Value| {
                    let mut form = form.clone();
                    if let Some(position) = &position {
                        form["position"] = position.clone();
                    }
                    form
                };
                if *entry == positioned(&new) || *entry == positioned(&with_config) {
                    return Ok(());
                }
                // The gateway masks sensitive values, so a matching masked entry may or may not
                // differ. Resend it, which is a no-op if the values are equal.
                if *entry == positioned(&masked_entry) {
                    *entry = positioned(&new);
                    return Ok(());
                }
            }
            if find(list, name).is_some() {
                let cause = "it already exists with another configuration";
                return Err(Failure::new(
                    &operation,
                    cause,
                    "use `dgate plugin set` to change it",
                ));
            }
            let position_of = |other: &str| {
                let listed = listed_name(list, other);
                find(list, &listed).ok_or_else(|| not_listed(&operation, other, &target))
            };
            let mut entry = new.clone();
            // For `dgate/NAME`, the gateway creates the module.
            entry["name"] = plugin.name.as_str().into();
            let at = match (&self.before, &self.after) {
                (Some(other), _) => position_of(other)?,
                (None, Some(other)) => position_of(other)? + 1,
                (None, None) => {
                    let placement = ask_placement(&api, &target, &entry, list, &operation)?;
                    explanation = placement.explanation;
                    placement.index.min(list.len())
                }
            };
            list.insert(at, entry);
            Ok(())
        };
        let success_message = format!("added plugin {name} to {target}");
        let lacks_plugin = |_: &Value, other: &Value| entry_of(other, name).is_none();
        let writer = &self.writer;
        let code = match self.scope.routes(&api, &target, &operation, lacks_plugin)? {
            Some(routes) => {
                writer.change_worker(&api, routes, &operation, &success_message, edit)?
            }
            None => writer.change(&api, &target, &operation, &success_message, edit)?,
        };
        let is_human_readable = self.writer.client.output.is_human_readable();
        if let Some(explanation) = explanation.filter(|_| is_human_readable) {
            note(&sanitize(&format!(
                "it is listed {explanation}; --before and --after choose another position"
            )));
        }
        if is_human_readable && !self.writer.options.dry_run {
            if let Some(module) = plugin.name.strip_prefix(PREFIX) {
                note_permissions(&api, &target.namespace(), module);
            }
            next_steps::after_plugin(&api, name, &target.namespace());
        }
        Ok(code)
    }
}

impl Set {
    fn run(&self) -> Result<ExitCode, Failure> {
        let name = &self.subject.plugin;
        let target = self.subject.target()?;
        let operation = format!("set plugin {name} of {target}");
        let api = self.writer.client.connection.open()?;
        let plugin = plugins::find(&api, &target.namespace(), name, &operation)?.message;
        let name = &plugins::stored_name(&plugin);
        let schema = plugin.schema;
        let edit = |list: &mut Vec<Value>| {
            let at = find(list, name).ok_or_else(|| not_listed(&operation, name, &target))?;
            if find(&list[at + 1..], name).is_some() {
                let cause = "it is listed more than once";
                let hint = "use `dgate patch` with 'plugins:=[…]' to write the whole list";
                return Err(Failure::new(&operation, cause, hint));
            }
            if !self.fields.is_empty() {
                fields::set(&mut list[at]["config"], &self.fields, &schema)?;
                remove_nulls(&mut list[at]["config"]);
            }
            self.position.write_to(&mut list[at]);
            Ok(())
        };
        let success_message = format!("changed plugin {name} of {target}");
        let has_same_entry = |first: &Value, other: &Value| {
            entry_of(first, name).is_some_and(|entry| entry_of(other, name) == Some(entry))
        };
        let writer = &self.writer;
        match self
            .scope
            .routes(&api, &target, &operation, has_same_entry)?
        {
            Some(routes) => {
                // Entries that look the same can differ in their hidden values.
                let edit_visible = |list: &mut Vec<Value>| {
                    let hidden = count_hidden(list);
                    edit(list)?;
                    if count_hidden(list) < hidden {
                        let cause =
                            "it replaces a hidden value, which may differ between the routes";
                        let hint = "set it on each route, or use `${secret:NAME}` to share it";
                        return Err(Failure::new(&operation, cause, hint));
                    }
                    Ok(())
                };
                writer.change_worker(&api, routes, &operation, &success_message, edit_visible)
            }
            None => writer.change(&api, &target, &operation, &success_message, edit),
        }
    }
}

impl Remove {
    fn run(&self) -> Result<ExitCode, Failure> {
        let name = &self.subject.plugin;
        let target = self.subject.target()?;
        let operation = format!("remove plugin {name} from {target}");
        let edit = |list: &mut Vec<Value>| {
            let before = list.len();
            let listed = listed_name(list, name);
            list.retain(|plugin| plugin["name"] != listed);
            if list.len() < before {
                Ok(())
            } else {
                Err(not_listed(&operation, name, &target))
            }
        };
        let success_message = format!("removed plugin {name} from {target}");
        let api = self.writer.client.connection.open()?;
        self.writer
            .change(&api, &target, &operation, &success_message, edit)
    }
}

impl ListedPlugin {
    fn target(&self) -> Result<Target, Failure> {
        let target = self.resource.target()?;
        match target.kind {
            Kind::Route | Kind::Service | Kind::Namespace => Ok(target),
            kind => Err(Failure::usage(
                format_args!("plugin {} of {target}", self.plugin),
                format_args!("{} have no plugins", kind.plural()),
                "plugins belong to routes, services and namespaces; global plugins are in `proxy.plugins` of the \
                 configuration file",
            )),
        }
    }
}

/// Tells the user what a shipped plugin's module may access. During a rollout, the module may not be
/// stored yet.
fn note_permissions(api: &Api, namespace: &str, name: &str) {
    let line = GET_RESOURCE.line_with_path(&[Kind::Module.singular(), namespace, name]);
    if let Ok(response) = api.call(&line, None)
        && let Ok(module) = response.json()
    {
        let permissions = plugins::describe_permissions(&module);
        note(&sanitize(&format!(
            "it runs as `module/{name}` ({permissions})"
        )));
    }
}

/// If the route is missing and the plugin needs no service, fails with a hint showing how to create
/// the route.
fn require_route(api: &Api, target: &Target, plugin: &str, operation: &str) -> Result<(), Failure> {
    if target.kind == Kind::Route
        && let Some(hint) = next_steps::route_without_service(plugin, &target.key())
        && let Err(problem) = api.call(&target.get(), None)?.json()
        && problem.status == StatusCode::NOT_FOUND
    {
        let hint = format!("{}\nhint: {hint}", list_hint(target.kind));
        return Err(problem.into_failure(operation, hint, Diagnostic::to_string));
    }
    Ok(())
}

/// Asks the gateway where a new entry belongs.
fn ask_placement(
    api: &Api,
    target: &Target,
    new: &Value,
    list: &[Value],
    operation: &str,
) -> Result<PluginPlacement, Failure> {
    // An older gateway lacks this endpoint, and the version check says so more clearly.
    api.major_version()?;
    let joined = |field: &str| {
        let values = list
            .iter()
            .map(|entry| entry[field].as_str().unwrap_or_default());
        values.collect::<Vec<_>>().join(",")
    };
    // Release 4 rejects the parameters for positions, and has no entries with that field.
    let has_positions = list.iter().any(|entry| entry["position"].is_string());
    let line = PLACE_PLUGIN.line_with_query(&PlacementQuery {
        namespace: target.namespace(),
        plugin: new["name"].as_str().unwrap_or_default().to_owned(),
        position: new["position"].as_str().map(str::to_owned),
        listed: Some(joined("name")),
        positions: has_positions.then(|| joined("position")),
    });
    let response = api.call(&line, None)?;
    Ok(response.read(operation, "nothing was changed")?.message)
}

fn find(list: &[Value], name: &str) -> Option<usize> {
    list.iter().position(|plugin| plugin["name"] == name)
}

fn entry_of<'a>(route: &'a Value, name: &str) -> Option<&'a Value> {
    let list = array_items(&route["plugins"]);
    list.iter().find(|plugin| plugin["name"] == name)
}

fn count_hidden(list: &[Value]) -> usize {
    let values = list.iter().flat_map(masks::scalars);
    values.filter(|value| masks::is_mask(value)).count()
}

/// Returns the name under which a list contains a plugin. A shipped plugin is listed as its module.
fn listed_name(list: &[Value], name: &str) -> String {
    let package = format!("{PREFIX}{}", name.trim_start_matches(PREFIX));
    match dgate_model::shipped::find(&package) {
        Some(plugin) if find(list, name).is_none() => {
            format!("{}{}", PluginUse::MODULE_PREFIX, plugin.name)
        }
        _ => name.to_owned(),
    }
}

fn not_listed(operation: &str, name: &str, target: &Target) -> Failure {
    let hint = format!(
        "`dgate get {} {}` shows its plugins",
        target.kind,
        target.key()
    );
    Failure::new(
        operation,
        format_args!("{target} has no plugin `{name}`"),
        hint,
    )
}

/// Recursively drops null fields, so that `name:=null` removes a field as in a JSON Merge Patch.
fn remove_nulls(value: &mut Value) {
    if let Value::Object(fields) = value {
        fields.retain(|_, value| !value.is_null());
        fields.values_mut().for_each(remove_nulls);
    }
}

/// The shared options for writing an updated plugin list.
#[derive(clap::Args)]
struct PluginWriter {
    #[command(flatten)]
    options: WriteOptions,
    #[command(flatten)]
    rollout: RolloutFlag,
    #[command(flatten)]
    client: Client,
}

impl PluginWriter {
    /// Changes the list of plugins. If the resource has changed since it was read, reads it again
    /// and repeats the change.
    fn change(
        &self,
        api: &Api,
        target: &Target,
        operation: &str,
        success_message: &str,
        mut edit: impl FnMut(&mut Vec<Value>) -> Result<(), Failure>,
    ) -> Result<ExitCode, Failure> {
        let options = &self.options;
        let output = &self.client.output;
        let rollout = self
            .rollout
            .requested(target.kind, operation, options, output)?;
        let to_failure = |problem: Problem| {
            let hint = match problem.status {
                StatusCode::NOT_FOUND => list_hint(target.kind),
                _ => "nothing was changed; `dgate get plugin NAME` shows the fields of a plugin"
                    .to_owned(),
            };
            problem.into_failure(operation, hint, |error: &Diagnostic| {
                format!("  {}", error.detail)
            })
        };
        let mut attempts = 1;
        loop {
            let mut resource = api
                .call(&target.get(), None)?
                .json()
                .map_err(|problem| to_failure(*problem))?;
            let before = array_items(&resource["plugins"]).to_vec();
            let mut list = before.clone();
            edit(&mut list)?;
            let read_revision = metadata(&resource).revision;
            if let Some(rollout) = &rollout {
                return rollout.patch(api, target, resource, json!({"plugins": list}), &to_failure);
            }
            if list == before && !options.dry_run {
                resource["plugins"] = list.into();
                let render_text = |_: &Value| format!("nothing to change: {target}\n");
                output.show_change(&resource, render_text)?;
                return Ok(ExitCode::SUCCESS);
            }
            let patch = json!({"plugins": list}).to_string();
            let line = target.line(&PATCH_RESOURCE, &query(options));
            let response = api.call_text(&line, Some(patch), read_revision)?;
            if response.status == StatusCode::PRECONDITION_FAILED && attempts < MAX_ATTEMPTS {
                // Wait before rereading, because the conflicting change becomes visible only after
                // it is synced to disk.
                sleep(Duration::from_millis(10) * attempts);
                attempts += 1;
                continue;
            }
            let value = response.json().map_err(|problem| to_failure(*problem))?;
            if options.dry_run {
                return show_dry_run(output, &value).map(|()| ExitCode::SUCCESS);
            }
            warn(&value);
            let revision = optional(metadata(&value).revision);
            let render_text = |_: &Value| format!("{success_message}, revision {revision}\n");
            output.show_change(&value, render_text)?;
            return Ok(ExitCode::SUCCESS);
        }
    }

    /// Changes the plugins of several routes of a Worker in one revision.
    fn change_worker(
        &self,
        api: &Api,
        routes: WorkerRoutes,
        operation: &str,
        success_message: &str,
        mut edit: impl FnMut(&mut Vec<Value>) -> Result<(), Failure>,
    ) -> Result<ExitCode, Failure> {
        let options = &self.options;
        let output = &self.client.output;
        let names = routes
            .others
            .iter()
            .filter_map(|route| route["name"].as_str());
        let names = names.collect::<Vec<_>>().join(", ");
        let scope_hint = format!(
            "this change includes the Worker's other routes ({names}); with --only, it applies to a single route"
        );
        let rollout = self
            .rollout
            .requested(Kind::Route, operation, options, output)?;
        if rollout.is_some() {
            let cause = "--rollout changes only one route";
            return Err(Failure::usage(operation, cause, &scope_hint));
        }
        let mut all = routes.others;
        all.push(routes.first);
        let read_revision = all
            .iter()
            .filter_map(|route| metadata(route).revision)
            .max();
        for route in &mut all {
            let mut list = array_items(&route["plugins"]).to_vec();
            edit(&mut list).map_err(|failure| failure.with_second_hint(&scope_hint))?;
            route["plugins"] = list.into();
            if let Some(fields) = route.as_object_mut() {
                fields.retain(|name, _| !is_read_only(name));
            }
        }
        let line = APPLY.line_with_query(&ApplyQuery {
            dry_run: options.dry_run,
            message: options.message.clone(),
            unchanged_since: read_revision,
            ..ApplyQuery::default()
        });
        let bundle = json!({"routes": all}).to_string();
        let response = api.call_text(&line, Some(bundle), None)?;
        let value = response
            .or_fail(operation, "nothing was changed")
            .map_err(|failure| failure.with_second_hint(&scope_hint))?;
        if options.dry_run {
            return show_dry_run(output, &value).map(|()| ExitCode::SUCCESS);
        }
        warn(&value);
        let revision = optional(metadata(&value).revision);
        let render_text = |_: &Value| {
            format!(
                "{success_message} and the Worker's other routes ({names}), revision {revision}\n"
            )
        };
        output.show_change(&value, render_text)?;
        Ok(ExitCode::SUCCESS)
    }
}
