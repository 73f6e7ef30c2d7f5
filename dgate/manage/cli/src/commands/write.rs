//! `dgate put` and `dgate patch`: write one resource with fields from the command line and a file.
//! `put` replaces it completely and reports removed fields; `patch` changes only the given fields.
//! `put` without a key writes back what `get` or `list` has printed.

use crate::Program;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::ValueHint;
use http::StatusCode;
use serde_json::{Value, json};

use super::failure::{Failure, Problem};
use super::http::Api;
use super::messages::{self, MessageChange, SelectionOptions};
use super::plugin_fields::PluginField;
use super::received::WithRawJson;
use super::resources::list_hint;
use super::rollout::RolloutFlag;
use super::table::array_items;
use super::target::{KindParser, Target};
use super::write_response::{metadata, query, show_dry_run, warn};
use super::{Client, WriteOptions, apply, bundle, credentials, fields, next_steps, service_urls};
use dgate_api::Endpoint;
use dgate_api::endpoints::{APPLY, PATCH_RESOURCE, PUT_RESOURCE};
use dgate_api::merge_patch::replace_module_origin;
use dgate_api::messages::{Applied, ApplyQuery, WriteQuery};
use dgate_model::config::joined::{Mask, is_get_output};
use dgate_model::config::{self, Diagnostic, Environment, Files, InstalledPackage, Node};
use dgate_model::input::DiagnosticKind;
use dgate_model::resource::{Kind, is_read_only};
use dgate_model::shipped;

/// Arguments of `dgate put` and `dgate patch`.
#[derive(clap::Args)]
pub struct Write {
    /// Kind of resource: singular, plural or short (ns dom svc rt str mod col doc sec con)
    #[arg(value_name = "KIND", value_parser = KindParser, hide_possible_values = true)]
    kind: Kind,
    /// namespace/name, or a name in the `default` namespace; for documents,
    /// [namespace/]collection/id. Omit it to `put` a file produced by `dgate get` or `dgate list`
    #[arg(id = "resource", value_name = "KEY", required_unless_present = "file")]
    key: Option<String>,
    /// name=text, name:=json, name=@file or name:=@file; `timeouts.request=5s` sets a nested field
    #[arg(value_name = "FIELD=VALUE")]
    fields: Vec<String>,
    /// File with fields (YAML, JSON or TOML by its extension, `-` for stdin); fields on the command
    /// line override it
    #[arg(short, long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    file: Option<PathBuf>,
    #[command(flatten)]
    options: WriteOptions,
    #[command(flatten)]
    rollout: RolloutFlag,
    #[command(flatten)]
    client: Client,
}

/// Arguments of `dgate patch`.
#[derive(clap::Args)]
#[command(mut_arg("namespace", messages::namespace_option))]
// `mut_arg` would move KEY behind the fields.
#[command(mut_args(|arg| if arg.get_id() == "resource" { arg.required_unless_present("collection") } else { arg }))]
#[command(mut_arg("collection", |option| option.conflicts_with("file")))]
pub struct Patch {
    #[command(flatten)]
    write: Write,
    #[command(flatten)]
    messages: SelectionOptions,
}

impl Patch {
    /// Changes the given fields of one resource, or of the selected messages.
    pub(super) fn run(&self, program: &Program) -> Result<ExitCode, Failure> {
        let write = &self.write;
        let Some(selection) = self.messages.selection(write.kind, &write.rollout)? else {
            return write.send(program, &PATCH_RESOURCE, "patch");
        };
        // The first field takes the position of KEY.
        let Some(first) = write.key.clone().filter(|field| field.contains('=')) else {
            let cause =
                "expected FIELD=VALUE and no KEY, because --collection selects the messages";
            let hint = "`delivery:=null` replays the messages";
            return Err(Failure::usage("patch documents", cause, hint));
        };
        let arguments = [&[first], &write.fields[..]].concat();
        let mut patch = json!({});
        fields::set(&mut patch, &arguments, &Kind::Document.schema())?;
        selection.change(&MessageChange::Patch(patch), &write.options, &write.client)?;
        Ok(ExitCode::SUCCESS)
    }
}

/// The `--file` argument after variable substitution.
struct ResourceFile {
    node: Node,
    /// The files that it refers to.
    files: Files,
    mask: Mask,
}

/// The name and parsed contents of the `--file` argument.
type FieldsFile = Option<(String, Node)>;

impl Write {
    /// Creates or replaces the resource.
    pub(super) fn put(&self, program: &Program) -> Result<ExitCode, Failure> {
        match (&self.key, &self.file) {
            (None, Some(path)) => self.put_exported(path),
            _ => self.send(program, &PUT_RESOURCE, "put"),
        }
    }

    /// Writes the output of `dgate get` or `dgate list`, or a page of the Admin API, as one change.
    fn put_exported(&self, path: &Path) -> Result<ExitCode, Failure> {
        let operation = format!("put {}", self.kind.plural());
        let output = &self.client.output;
        let rollout = self
            .rollout
            .requested(self.kind, &operation, &self.options, output)?;
        let name = bundle::name(path);
        let file =
            bundle::read(path).map_err(|error| bundle::read_failure(&operation, &[error]))?;
        let list = file.get("items").unwrap_or(&file);
        let items = match &list.value {
            config::Value::List(items) => items.as_slice(),
            _ => std::slice::from_ref(list),
        };
        if !items.iter().all(is_get_output) {
            let cause = format!(
                "KEY is missing, and {name} is not the output of `dgate get` or `dgate list`"
            );
            let hint = "specify KEY, or use `dgate apply -f` for a bundle";
            return Err(Failure::usage(operation, cause, hint));
        }
        let body = json!({self.kind.plural(): items.iter().map(Node::to_json).collect::<Vec<_>>()});
        let format_error = |error: &Diagnostic| {
            let mut steps = error.pointer.splitn(4, '/').skip(2);
            let item = items.get(steps.next()?.parse::<usize>().ok()?)?;
            let within = steps
                .next()
                .map_or_else(String::new, |rest| format!("/{rest}"));
            Some(item.diagnose(&within, &*error.detail).render(&name))
        };
        let explain = |problem: Problem| {
            problem.into_failure(&operation, "nothing was changed", |error| {
                format_error(error).unwrap_or_else(|| format!("  {error}"))
            })
        };
        let api = self.client.connection.open()?;
        if let Some(rollout) = rollout {
            return rollout.put_all(&api, body, &explain);
        }
        self.put_bundle(&api, &body, &explain)
    }

    /// Writes the resources of a bundle as one change.
    fn put_bundle(
        &self,
        api: &Api,
        bundle: &Value,
        explain: &dyn Fn(Problem) -> Failure,
    ) -> Result<ExitCode, Failure> {
        let output = &self.client.output;
        let line = APPLY.line_with_query(&ApplyQuery {
            dry_run: self.options.dry_run,
            message: self.options.message.clone(),
            ..ApplyQuery::default()
        });
        let response = api.call(&line, Some(bundle))?;
        let response = response.json().map_err(|problem| explain(*problem))?;
        if self.options.dry_run {
            return show_dry_run(output, &response).map(|()| ExitCode::SUCCESS);
        }
        warn(&response);
        let applied = WithRawJson::<Applied>::new(response)?;
        let outcome = format!("revision {}", applied.revision);
        apply::report(output, &applied, false, &outcome).map(|()| ExitCode::SUCCESS)
    }

    fn send(
        &self,
        program: &Program,
        endpoint: &Endpoint<WriteQuery>,
        command: &str,
    ) -> Result<ExitCode, Failure> {
        let key = self.key.as_deref().ok_or_else(|| {
            let hint = format!("`dgate {command} {} NAME -f FILE`", self.kind);
            Failure::usage(command, "KEY is missing", &hint)
        })?;
        if self.kind != Kind::Document
            && let Some((field, _)) = key.split_once('=')
        {
            let hint = format!(
                "the name comes before the fields: dgate {command} {} NAME {field}=…",
                self.kind
            );
            return Err(Failure::usage(command, "KEY is missing", &hint));
        }
        let target = Target::parse(self.kind, key)?;
        let operation = format!("{command} {target}");
        let output = &self.client.output;
        let mut rollout = self
            .rollout
            .requested(self.kind, &operation, &self.options, output)?;
        let read = self.file.as_ref().map(|path| {
            read_resource_file(
                path,
                target.kind,
                program,
                &self.client.connection,
                &operation,
            )
        });
        let (node, files, mut mask) = match read.transpose()? {
            Some(file) if self.options.dry_run => (Some(file.node), Some(file.files), file.mask),
            Some(file) => (Some(file.node), Some(file.files), Mask::default()),
            None => (None, None, Mask::default()),
        };
        // Asset folders need `put`: a merge patch would keep assets that were deleted from the
        // folder, and would overwrite the stored source with an empty one if the file specifies
        // none.
        if endpoint.method != PUT_RESOURCE.method && files.as_ref().is_some_and(config::has_assets)
        {
            let cause = "a patch cannot set `assets.directory`";
            let hint = "send the whole module with `dgate put` or `dgate apply`";
            return Err(Failure::usage(&operation, cause, hint));
        }
        let file = self.file.as_deref().map(bundle::name).zip(node);
        let requested = file.as_ref().map(|(_, node)| node.to_json());
        let mut body = requested
            .filter(|body| !body.is_null())
            .unwrap_or(json!({}));
        let is_put = endpoint.method == PUT_RESOURCE.method;
        let has_plugins = matches!(target.kind, Kind::Route | Kind::Service | Kind::Namespace);
        let (plugin_fields, resource_fields) = self.split_fields(is_put && has_plugins);
        let from_file = body.clone();
        fields::set(&mut body, &resource_fields, &target.kind.schema())?;
        mask.skip_overridden(&from_file, &body);
        if let Some(rollout) = &mut rollout {
            rollout.mask.clone_from(&mask);
        }
        if resource_fields
            .iter()
            .any(|field| field.starts_with("credentials"))
        {
            let all = body["credentials"].as_array().into_iter().flatten();
            all.for_each(credentials::warn_of_likely_mistakes);
        }
        let source_file = match target.kind {
            Kind::Module => self
                .read_package(&mut body, &operation)?
                .or_else(|| self.source_file(files)),
            _ => None,
        };
        #[cfg(feature = "js")]
        if let Some(path) = &source_file {
            let stored = super::sources::StoredModules::new(&self.client.connection, &operation);
            stored.bundle(&target.namespace(), path, &mut body)?;
        }
        if target.kind == Kind::Module && !is_put {
            replace_module_origin(&mut body);
        }
        let api = self.client.connection.open()?;
        for field in plugin_fields {
            field.set(&mut body, &api, &target.namespace(), &operation)?;
        }
        let plugin_arguments = self
            .fields
            .iter()
            .filter(|field| !resource_fields.contains(field));
        fields::reject_repeated(plugin_arguments)?;
        if target.kind == Kind::Service && service_urls::has_text_urls(&resource_fields) {
            let patched = if is_put {
                Value::Null
            } else {
                api.call(&target.get(), None)?.json().unwrap_or_default()
            };
            service_urls::add_schemes(&mut body, &patched);
        }
        let source = source_file.as_deref().zip(body["source"].as_str());
        let explain =
            |problem: Problem| self.to_failure(problem, &target, &operation, &body, &file, source);
        if !is_put && let Some(rollout) = &rollout {
            let live = api.call(&target.get(), None)?.json();
            let live = live.map_err(|problem| explain(*problem))?;
            self.note_removed_items(&live, &body, &body);
            return rollout.patch(&api, &target, live, body.clone(), &explain);
        }
        // Fetch the current resource, to report removed fields and detect a no-op from its
        // revision. Documents have no revision, so they are skipped.
        let before = match target.kind {
            Kind::Document => Value::Null,
            _ => match api.call(&target.get(), None)?.json() {
                // Never send the resource to a server that is not a gateway.
                Err(problem) if problem.is_from_other_server => {
                    return Err(problem.into_failure(&operation, "", Diagnostic::to_string));
                }
                before => before.unwrap_or_default(),
            },
        };
        if let Some(rollout) = &rollout {
            let started = rollout.start_resource(&api, &target, body.clone(), &explain)?;
            if started.is_some() {
                self.note_removed_fields(&before, &body, &body);
                self.note_removed_items(&before, &body, &body);
            }
            return rollout.report(&api, started);
        }
        let response = api.call(&target.line(endpoint, &query(&self.options)), Some(&body))?;
        let created = response.status == StatusCode::CREATED;
        let mut value = response
            .json()
            .map_err(|problem| explain(problem.masked(&mask)))?;
        if self.options.dry_run {
            mask.response(&mut value);
            return show_dry_run(output, &value).map(|()| ExitCode::SUCCESS);
        }
        warn(&value);
        if is_put {
            self.note_removed_fields(&before, &value, &body);
        }
        self.note_removed_items(&before, &value, &body);
        self.report_write(&target, &before, &value, created)?;
        if created && target.kind == Kind::Route && output.is_human_readable() {
            next_steps::after_route(&api, &target.namespace());
        }
        Ok(ExitCode::SUCCESS)
    }

    fn note_removed_fields(&self, before: &Value, after: &Value, requested: &Value) {
        let mut removed = removed_fields(before, after, requested);
        // The first two fields are part of the key, and only reads return a queue's `backlog`.
        removed.retain(|field| !matches!(field.as_str(), "namespace" | "name" | "backlog"));
        if !removed.is_empty() && !self.client.output.quiet {
            super::output::note(&format!(
                "removed: {} (use dgate patch to change only some fields)",
                removed.join(", ")
            ));
        }
    }

    fn note_removed_items(&self, before: &Value, after: &Value, requested: &Value) {
        if self.client.output.quiet {
            return;
        }
        for (field, items) in removed_items(before, after, requested) {
            // With a file, a removed item may be the old value of a variable.
            let items = if self.file.is_some() && field != "plugins" {
                format!("{} of its items", items.len())
            } else {
                items.join(", ")
            };
            super::output::note(&format!(
                "this change removes from `{field}`: {items} (a list is replaced as a whole)"
            ));
        }
    }

    fn report_write(
        &self,
        target: &Target,
        before: &Value,
        value: &Value,
        created: bool,
    ) -> Result<(), Failure> {
        let old_revision = metadata(before).revision;
        let is_unchanged = old_revision.is_some() && old_revision == metadata(value).revision;
        let outcome = if created {
            "created"
        } else if is_unchanged {
            "nothing to change:"
        } else {
            "updated"
        };
        // Documents are not part of revisions.
        let write_metadata = metadata(value);
        let (label, number) = match target.kind {
            Kind::Document => ("version", write_metadata.version),
            _ => ("revision", write_metadata.revision),
        };
        let render_text = |_: &Value| match number {
            Some(number) => format!("{outcome} {target}, {label} {number}\n"),
            None => format!("{outcome} {target}\n"),
        };
        Ok(self.client.output.show_change(value, render_text)?)
    }

    /// Separates `plugins.NAME.FIELD` arguments from other fields. `sets_plugins` is false for a
    /// patch, which replaces the whole `plugins` list and would drop the other plugins.
    fn split_fields(&self, sets_plugins: bool) -> (Vec<PluginField<'_>>, Vec<String>) {
        let mut plugin_arguments = Vec::new();
        let mut others = Vec::new();
        for field in &self.fields {
            match PluginField::parse(field) {
                Some(field) if sets_plugins => plugin_arguments.push(field),
                _ => others.push(field.clone()),
            }
        }
        (plugin_arguments, others)
    }

    /// Sets a module's source from the npm package in a `package=NAME` argument, and returns the
    /// package's entry point.
    fn read_package(
        &self,
        module: &mut Value,
        operation: &str,
    ) -> Result<Option<PathBuf>, Failure> {
        let is_argument = |name: &str| {
            let mut fields = self.fields.iter();
            fields.any(|field| field.split([':', '=']).next() == Some(name))
        };
        if !is_argument("package") || is_argument("source") {
            return Ok(None);
        }
        let specifier = module["package"].as_str();
        let Some(specifier) = specifier.filter(|name| !name.starts_with(shipped::PREFIX)) else {
            return Ok(None);
        };
        let invalid = |detail: String| Failure::invalid(operation, vec![format!("  {detail}")]);
        let package = InstalledPackage::find(specifier, Path::new(".")).map_err(invalid)?;
        if is_argument("package_version") {
            let expected = module["package_version"].as_str();
            package.check_version(expected).map_err(invalid)?;
        }
        if package.is_javascript() {
            module["type"] = "javascript".into();
        }
        module["source"] = package.source.into();
        module["package_version"] = package.version.into();
        Ok(Some(package.entry))
    }

    /// Returns the file that the `source` field was read from. `files` lists the files referenced
    /// by `--file`.
    fn source_file(&self, files: Option<Files>) -> Option<PathBuf> {
        let is_source =
            |field: &&String| field.starts_with("source=") || field.starts_with("source:=");
        match self.fields.iter().rfind(is_source) {
            Some(field) => Some(bundle::source(Path::new(field.strip_prefix("source=@")?))),
            None => files?.remove("/modules/0/source"),
        }
    }

    fn to_failure(
        &self,
        problem: Problem,
        target: &Target,
        operation: &str,
        body: &Value,
        file: &FieldsFile,
        source: Option<(&Path, &str)>,
    ) -> Failure {
        let file_field = self
            .fields
            .iter()
            .find_map(|field| fields::without_file_suffix(field));
        let likely_file_name = self
            .fields
            .iter()
            .find_map(|field| fields::forgotten_at_sign(field));
        let hint = if problem.status == StatusCode::NOT_FOUND {
            format!("{}; `dgate put` creates a new one", list_hint(target.kind))
        } else if problem.has_field_error("plugins") {
            "nothing was changed; `dgate plugin add` adds one plugin and keeps the others"
                .to_owned()
        } else if problem.expects_map_or_list(body, &target.kind.schema()) {
            "use `map.field=value` for a nested field, or `name:=json` for a map or a list of maps"
                .to_owned()
        } else if let Some(name) = file_field {
            format!("use `{name}=@FILE` to read a file on the command line")
        } else if let Some((name, file)) =
            likely_file_name.filter(|(name, _)| problem.has_field_error(name))
        {
            format!("`{name}=@{file}` reads the file's contents")
        } else if problem.has_error(&DiagnosticKind::MissingHandler)
            && let Some(site) = next_steps::route_without_service("files", &target.key())
        {
            format!(
                "nothing was changed; `service=NAME` sends the requests to a service\nhint: {site}"
            )
        } else if problem.has_field_error("service") {
            "nothing was changed; `dgate put service NAME urls=URL` creates a service".to_owned()
        } else if problem.has_field_error("namespace") && target.kind != Kind::Namespace {
            "nothing was changed; `dgate put namespace NAME` creates a namespace".to_owned()
        } else {
            "nothing was changed".to_owned()
        };
        problem.into_failure(operation, hint, |error| {
            match (bundle::format_bundled_error(source, error), file) {
                (Some(line), _) => line,
                (_, Some((name, node))) if node.at(&error.pointer).is_some() => {
                    node.diagnose(&error.pointer, &*error.detail).render(name)
                }
                _ => format!("  {error}"),
            }
        })
    }
}

/// Returns the fields that were removed implicitly. Fields present in `requested`, such as an empty
/// list, are excluded.
fn removed_fields(before: &Value, after: &Value, requested: &Value) -> Vec<String> {
    let mut removed_fields = Vec::new();
    for (name, old) in before.as_object().into_iter().flatten() {
        match (after.get(name), requested.get(name)) {
            (None, None) if !is_read_only(name) => removed_fields.push(name.clone()),
            (Some(new), Some(requested)) => {
                let within = self::removed_fields(old, new, requested);
                removed_fields.extend(within.iter().map(|field| format!("{name}.{field}")));
            }
            _ => {}
        }
    }
    removed_fields
}

/// Returns each list in `requested` that lost items, with the names of the removed items.
fn removed_items(before: &Value, after: &Value, requested: &Value) -> Vec<(String, Vec<String>)> {
    let mut lists = Vec::new();
    for (field, requested) in requested.as_object().into_iter().flatten() {
        if is_read_only(field) {
            continue;
        }
        let nested = removed_items(&before[field], &after[field], requested);
        lists.extend(
            nested
                .into_iter()
                .map(|(name, items)| (format!("{field}.{name}"), items)),
        );
        let mut removed: Vec<_> = array_items(&before[field]).iter().map(item_name).collect();
        // A plugin can be listed several times, so each remaining item accounts for only one.
        for remaining_name in array_items(&after[field]).iter().map(item_name) {
            if let Some(index) = removed.iter().position(|name| *name == remaining_name) {
                removed.remove(index);
            }
        }
        if !removed.is_empty() {
            lists.push((field.clone(), removed));
        }
    }
    lists
}

/// Identifies a list item, so that a reconfigured plugin or endpoint does not count as removed.
fn item_name(item: &Value) -> String {
    let identifier = ["name", "id", "url"]
        .iter()
        .find_map(|field| item.get(field));
    match identifier.unwrap_or(item) {
        Value::String(text) => match shipped::find(text) {
            Some(plugin) => format!("{}{}", config::PluginUse::MODULE_PREFIX, plugin.name),
            None => text.clone(),
        },
        other => other.to_string(),
    }
}

/// Reads a file with the fields of one resource. Variables and `…_file` fields work as in a bundle.
/// The output of `dgate get` is stored unchanged.
fn read_resource_file(
    path: &Path,
    kind: Kind,
    program: &Program,
    connection: &super::http::Connection,
    operation: &str,
) -> Result<ResourceFile, Failure> {
    let resource = bundle::read(path)
        .map_err(|error: config::ConfigError| bundle::read_failure(operation, &[error]))?;
    let mut maps = ["", "/tls", "/mtls"]
        .iter()
        .filter_map(|at| resource.at(at));
    let has_file_field = maps.any(|map| match &map.value {
        config::Value::Map(entries) => entries.iter().any(|(key, _)| key.text.ends_with("_file")),
        _ => false,
    });
    let references_files = has_file_field
        || resource.at("/assets/directory").is_some()
        || resource.get("package").is_some() && resource.get("source").is_none();
    let mut tree = Node::new(config::Value::Null);
    tree.set(
        &[kind.plural()],
        Node::new(config::Value::List(vec![resource])),
    );
    let environment = Environment::from_env();
    let source = bundle::source(path);
    let single_resource = |tree: &Node| {
        let single_resource = tree.at(&format!("/{}/0", kind.plural()));
        single_resource
            .cloned()
            .unwrap_or(Node::new(config::Value::Null))
    };
    let declared = single_resource(&tree);
    if !references_files && is_get_output(&declared) {
        if !environment.substitute(&mut tree).is_empty() || single_resource(&tree) != declared {
            let line = format!(
                "{} was printed by `dgate get`, so `${{NAME}}` is not expanded; remove the updated_at field if it \
                 stands for a variable",
                source.display()
            );
            super::output::note(&line);
        }
        return Ok(ResourceFile {
            node: declared,
            files: Files::new(),
            mask: Mask::default(),
        });
    }
    let mask = Mask::for_single_resource(kind, tree.clone(), &environment);
    let (tree, files) =
        bundle::with_variables(path, tree, references_files, program, connection, operation)?;
    Ok(ResourceFile {
        node: single_resource(&tree),
        files,
        mask,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_only_fields_that_were_not_given() {
        let before = json!({
            "name": "m", "revision": 1, "warnings": [], "tags": ["a"], "permissions": {"net": []},
            "timeouts": {"request": "1s", "connect": "1s"},
        });
        let after = json!({"name": "m", "revision": 2, "timeouts": {"request": "2s"}});
        let requested = json!({"tags": [], "timeouts": {"request": "2s"}});
        let mut found = removed_fields(&before, &after, &requested);
        found.sort();
        assert_eq!(found, ["permissions", "timeouts.connect"]);
    }
}
