//! Reads the files of `dgate apply`, `diff` and `rollout start`, and merges their resources into
//! one bundle for the Admin API. It decrypts backups, bundles the imports of modules, and traces
//! the gateway's errors back to files and lines.

use crate::Program;
use std::cell::OnceCell;
use std::collections::{BTreeSet, HashMap};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use clap::ValueHint;
use http::StatusCode;
use serde_json::Value as Json;

use super::backup::{self, Documents, InputFile, Passphrase};
use super::failure::Failure;
use super::http::{Api, Connection};
use super::output::note;
use super::pages::pages;
use super::table::array_items;
use dgate_api::endpoints::{GET_RESOURCE, LIST_PLUGINS, LIST_RESOURCES};
use dgate_api::messages::{ListQuery, Plugins, ServerSettings};
use dgate_model::config::joined::{
    BundleReader, JoinedBundle, Mask, OnUnsetVariable, PackedDocument, expand_folders,
    skipped_global_plugins,
};
use dgate_model::config::{self, ConfigError, Diagnostic, Environment, Files, Node, Span};
use dgate_model::input::release_4_0::REVOKED_CREDENTIALS;
use dgate_model::resource::{Identity, Key, Kind};
use dgate_model::site;
use dgate_store::seal::is_backup;

/// The name of stdin in messages. Relative file names in its text refer to the working directory.
const STDIN: &str = "stdin";

/// The `--file` and `--overlay` options.
#[derive(clap::Args)]
pub(super) struct FileArgs {
    /// Bundles, folders of YAML files, configuration files with `resources`, or backups; `-` for
    /// stdin. Together they form one change
    #[arg(short = 'f', long = "file", required = true, num_args = 1.., value_name = "FILE|DIR", value_hint = ValueHint::AnyPath)]
    files: Vec<PathBuf>,
    /// File of merge patches to apply to the resources in the other files; can be repeated
    #[arg(long = "overlay", value_name = "FILE", value_hint = ValueHint::AnyPath)]
    overlays: Vec<PathBuf>,
}

/// The operation that the files are read for.
#[derive(Clone, Copy)]
pub(super) enum ReadPurpose {
    /// A change. Its dry run hides the values of variables.
    Apply { dry_run: bool },
    /// Like `Apply`, but the files must be backups.
    Restore,
    /// A comparison, which omits sensitive fields that reference unset variables.
    Diff { hide_variables: bool },
}

/// Several files merged into one bundle.
pub(super) struct MergedBundle {
    joined: JoinedBundle,
    /// The bundle as it is sent, without its documents.
    pub(super) json: Json,
    /// The documents of large backups, which are not in [`Self::documents`].
    pub(super) streamed_documents: Vec<Documents>,
    /// The secret keys and resource ownership stored in any backups among the files.
    pub(super) identity: Option<Identity>,
    /// The server settings that a backup has recorded.
    pub(super) backup_settings: Option<Json>,
    is_restore: bool,
    mask: Option<Mask>,
    /// The server settings in a configuration file that use variables.
    pub(super) settings_with_variables: Vec<String>,
}

/// Returns the path to report for an input, mapping `-` to `stdin`.
pub(super) fn source(path: &Path) -> PathBuf {
    if path == Path::new("-") {
        PathBuf::from(STDIN)
    } else {
        path.to_owned()
    }
}

/// The name of a file in messages.
pub(super) fn name(path: &Path) -> String {
    source(path).display().to_string()
}

/// Reads a file, or stdin for `-`.
pub(super) fn read(path: &Path) -> Result<Node, ConfigError> {
    let bytes = read_input(path)?;
    reject_module_file(path)?;
    config::parse_file(&source(path), &bytes)
}

/// Reads a file, or stdin for `-`. Call this only once per input, because it may be a pipe.
fn read_input(path: &Path) -> Result<Vec<u8>, ConfigError> {
    if path != Path::new("-") {
        return config::read_file(path);
    }
    let mut bytes = Vec::new();
    let read = io::stdin().read_to_end(&mut bytes);
    read.map_err(|error| ConfigError::Read {
        path: source(path),
        source: error,
    })?;
    Ok(config::text::clean(bytes))
}

fn reject_module_file(path: &Path) -> Result<(), ConfigError> {
    if let Some("ts" | "js" | "mts" | "mjs") = path.extension().and_then(|e| e.to_str()) {
        let detail = "a module is not YAML: upload it with `dgate put module NAME source=@FILE`, or reference it \
             in `source_file`";
        let found = Diagnostic::new("", Span::NONE, detail);
        return Err(ConfigError::invalid(Some(path), vec![found]));
    }
    Ok(())
}

/// Converts file errors to a command failure. The exit code is 1 for unreadable files and 78 for
/// invalid ones.
pub(super) fn read_failure(operation: &str, errors: &[ConfigError]) -> Failure {
    if let [ConfigError::Read { .. }] = errors {
        let hint = match operation {
            "restore" => "specify a backup file, or `-` for stdin",
            _ => "pass a file or folder to -f, or `-` for stdin",
        };
        return Failure::new(operation, &errors[0], hint);
    }
    let lines = errors
        .iter()
        .flat_map(|e| e.to_string().lines().map(str::to_owned).collect::<Vec<_>>());
    Failure::invalid(operation, lines.collect())
}

impl FileArgs {
    pub(super) fn from_file(path: PathBuf) -> Self {
        Self {
            files: vec![path],
            overlays: Vec::new(),
        }
    }

    /// Reads and merges bundles, the `resources` of configuration files, and backups. Modules that
    /// import files or packages are bundled. Prints the warnings.
    pub(super) fn read(
        &self,
        passphrase: &Passphrase,
        program: &Program,
        connection: &Connection,
        operation: &str,
        purpose: ReadPurpose,
    ) -> Result<MergedBundle, Failure> {
        let failed = |error| read_failure(operation, &[error]);
        let overlays = expand_folders(&self.overlays, &[]).map_err(failed)?;
        let paths = expand_folders(&self.files, &overlays).map_err(failed)?;
        let is_stdin = |path: &&PathBuf| *path == Path::new("-");
        if overlays.iter().chain(&paths).filter(is_stdin).count() > 1 {
            let hint = "separate the bundles of one stream with `---`";
            return Err(Failure::usage(
                operation,
                "stdin can be read only once",
                hint,
            ));
        }
        let environment = Environment::from_env();
        let mut reader = BundleReader::new(&environment);
        for path in &overlays {
            match read_input(path) {
                Ok(bytes) => reader.overlay(&source(path), &bytes),
                Err(error) => reader.fail(error),
            }
        }
        let mut streamed_documents = Vec::new();
        let mut identities = Vec::new();
        let mut is_restore = false;
        for path in &paths {
            match InputFile::read(path) {
                Ok(InputFile::Bytes(bytes))
                    if matches!(purpose, ReadPurpose::Restore) && !is_backup(&bytes) =>
                {
                    let cause = format!("{} is not a backup", name(path));
                    let hint = "specify a file created by `dgate backup`; use `dgate apply -f FILE` for bundles and exports";
                    return Err(Failure::new(operation, cause, hint));
                }
                Ok(InputFile::Bytes(bytes)) if !is_backup(&bytes) => match reject_module_file(path)
                {
                    Ok(()) => reader.file(&source(path), &bytes),
                    Err(error) => reader.fail(error),
                },
                Ok(input) => {
                    let opened = backup::open(&name(path), input, passphrase, operation)?;
                    reader.backup(&source(path), opened.bundle);
                    streamed_documents.extend(opened.documents);
                    identities.extend(opened.identity);
                    is_restore = true;
                }
                Err(error) => reader.fail(ConfigError::Read {
                    path: source(path),
                    source: error,
                }),
            }
        }
        let (unset, masks_variables) = match purpose {
            ReadPurpose::Apply { dry_run } => (OnUnsetVariable::Reject, dry_run),
            ReadPurpose::Restore => (OnUnsetVariable::Reject, false),
            ReadPurpose::Diff { hide_variables } => (OnUnsetVariable::Omit, hide_variables),
        };
        let gateway = GatewayLookup::new(program, connection, operation);
        let mut joined = gateway.finish(reader.hiding(masks_variables), unset)?;
        joined
            .global_plugins
            .extend(skipped_global_plugins(&self.files));
        joined.stub_omitted_secrets(|key| gateway.stored(key))?;
        #[cfg(feature = "js")]
        super::sources::StoredModules::new(connection, operation)
            .bundle_all(&mut joined.bundle, &mut joined.files)?;
        warn_of_skipped_settings(&joined.skipped_settings);
        let mut merged = MergedBundle {
            streamed_documents,
            identity: identities.into_iter().reduce(Identity::merge),
            is_restore,
            ..MergedBundle::new(joined, masks_variables)
        };
        if let Some(identity) = &mut merged.identity {
            merged.backup_settings = identity.settings.take();
            identity.site_hosts = site_hosts(&merged.json);
        }
        Ok(merged)
    }
}

fn warn_of_skipped_settings(names: &BTreeSet<String>) {
    if names.is_empty() {
        return;
    }
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    note(&format!(
        "warning: only `resources` is used, and these server settings are skipped: {}\n\
         hint: the gateway reads settings from its own file: `dgate diff -c FILE` compares them, and `dgate reload` applies them",
        names.join(", ")
    ));
}

/// The hosts of the `serve --domain` site in a bundle.
fn site_hosts(bundle: &Json) -> Vec<String> {
    let domains = array_items(&bundle["domains"])
        .iter()
        .filter(|domain| domain["name"] == site::NAME);
    let patterns = domains.flat_map(|domain| array_items(&domain["patterns"]));
    patterns
        .filter_map(Json::as_str)
        .map(str::to_owned)
        .collect()
}

/// Substitutes environment variables in a bundle read from `path`. If `references_files` is set,
/// also inlines referenced files.
pub(super) fn with_variables(
    path: &Path,
    mut tree: Node,
    references_files: bool,
    program: &Program,
    connection: &Connection,
    operation: &str,
) -> Result<(Node, Files), Failure> {
    let path = source(path);
    let environment = Environment::from_env();
    let (files, variables) = config::resolve(&path, &mut tree, &environment, references_files)
        .map_err(|error| read_failure(operation, &[error]))?;
    let schemas =
        GatewayLookup::new(program, connection, operation).schemas(variables.plugins(&tree))?;
    variables.convert_plugin_values(&mut tree, &|name| schemas.get(name));
    for warning in &variables.warnings {
        let detail = format!("warning: {}", warning.detail);
        note(
            &Diagnostic {
                detail,
                ..warning.clone()
            }
            .render(&name(&path)),
        );
    }
    Ok((tree, files))
}

/// Fetches plugin schemas and stored resources from the gateway. It connects lazily, because most
/// inputs need neither.
pub(super) struct GatewayLookup<'a> {
    program: &'a Program,
    connection: &'a Connection,
    operation: &'a str,
    api: OnceCell<Api>,
}

impl<'a> GatewayLookup<'a> {
    pub(super) fn new(
        program: &'a Program,
        connection: &'a Connection,
        operation: &'a str,
    ) -> Self {
        let api = OnceCell::new();
        Self {
            program,
            connection,
            operation,
            api,
        }
    }

    fn api(&self) -> Result<&Api, Failure> {
        if let Some(api) = self.api.get() {
            return Ok(api);
        }
        let api = self.connection.open()?;
        Ok(self.api.get_or_init(|| api))
    }

    /// Finishes reading, converts variable values to the types in the plugin schemas, and prints
    /// warnings.
    fn finish(
        &self,
        reader: BundleReader<'_>,
        unset: OnUnsetVariable,
    ) -> Result<JoinedBundle, Failure> {
        let mut joined = reader
            .finish(unset)
            .map_err(|errors| read_failure(self.operation, &errors))?;
        let schemas = self.schemas(joined.variables.plugins(&joined.bundle))?;
        joined
            .variables
            .convert_plugin_values(&mut joined.bundle, &|name| schemas.get(name));
        joined.warning_lines().iter().for_each(|line| note(line));
        Ok(joined)
    }

    /// Returns the schemas of the named plugins, querying the gateway for any that are not built
    /// in.
    fn schemas(&self, names: BTreeSet<String>) -> Result<HashMap<String, Json>, Failure> {
        let mut schemas = HashMap::new();
        if !names.is_empty() {
            let built_in = (self.program.built_in_plugins)();
            let known = names.iter().filter_map(|name| built_in.get(name));
            schemas.extend(known.map(|plugin| (plugin.name().to_owned(), plugin.schema().clone())));
        }
        if schemas.len() < names.len() {
            let response = self.api()?.call(&LIST_PLUGINS.line_with_path(&[]), None)?;
            let plugins = response.read::<Plugins>(self.operation, "nothing was changed")?;
            for plugin in plugins.message.items {
                schemas.insert(plugin.name, plugin.schema);
            }
        }
        Ok(schemas)
    }

    pub(super) fn stored_routes(&self, namespace: &str) -> Result<Vec<Json>, Failure> {
        let query = ListQuery {
            namespace: Some(namespace.to_owned()),
            ..ListQuery::default()
        };
        let line = LIST_RESOURCES.line(&[Kind::Route.singular()], &query);
        pages(self.api()?, &line, None, self.operation)
    }

    pub(super) fn stored(&self, key: &Key) -> Result<Option<Json>, Failure> {
        let line = GET_RESOURCE.line_with_path(&[key.kind.singular(), &key.namespace, &key.name]);
        let response = self.api()?.call(&line, None)?;
        match response.status {
            StatusCode::NOT_FOUND => Ok(None),
            _ => response
                .or_fail(self.operation, "nothing was changed")
                .map(Some),
        }
    }
}

impl MergedBundle {
    /// Removes from a dry run the revocations of credentials that are only missing because a variable
    /// is not set.
    pub(super) fn ignore_omitted_credentials(&self, response: &mut Json) {
        let consumers = self.joined.consumers_with_omitted_credentials();
        let paths: BTreeSet<String> = consumers.iter().map(Key::path).collect();
        let is_omitted = |item: &Json| {
            item["kind"] == "consumer"
                && item["key"].as_str().is_some_and(|key| paths.contains(key))
        };
        if let Some(Json::Array(changes)) = response.get_mut("changes") {
            changes.retain(|change| !is_omitted(change) || change["before"] != change["after"]);
        }
        if let Some(Json::Array(warnings)) = response.get_mut("warnings") {
            warnings.retain(|warning| {
                let detail = warning["detail"].as_str().unwrap_or_default();
                !is_omitted(warning) || !detail.starts_with(REVOKED_CREDENTIALS)
            });
        }
    }

    /// Reads a configuration file as the gateway does: without `resources` it declares none.
    pub(super) fn for_reload(
        path: &Path,
        program: &Program,
        connection: &Connection,
        operation: &str,
        hide_variables: bool,
    ) -> Result<Self, Failure> {
        let environment = Environment::from_env();
        let mut reader = BundleReader::new(&environment).hiding(hide_variables);
        let mut mask = Mask::default();
        let mut read = || {
            let bytes = read_input(path)?;
            reject_module_file(path)?;
            let tree = config::parse_file(&source(path), &bytes)?;
            mask.add_variables_from(hide_variables.then(|| tree.clone()), &environment);
            let global_plugins = tree.at("/proxy/plugins").cloned();
            let loaded = config::check(path, tree, &environment)?;
            if loaded.resources.is_some() {
                reader.file(&source(path), &bytes);
            }
            Ok((loaded.config, global_plugins))
        };
        let (config, global_plugins) =
            read().map_err(|error| read_failure(operation, &[mask.error(error)]))?;
        let gateway = GatewayLookup::new(program, connection, operation);
        let mut settings = config.origins.explicit();
        let schemas = gateway.schemas(config.variables.plugins(&settings))?;
        config
            .variables
            .convert_plugin_values(&mut settings, &|name| schemas.get(name));
        let joined = gateway.finish(reader, OnUnsetVariable::Reject)?;
        let mut merged = Self::new(joined, hide_variables);
        merged.json[ServerSettings::FIELD] = settings.to_json();
        let items = ServerSettings::new(&config, &dgate_core::Registry::default()).items;
        let with_variables = items.into_iter().filter(|item| !item.variables.is_empty());
        merged.settings_with_variables = with_variables.map(|item| item.name).collect();
        // The gateway's errors and warnings can quote the configuration of a global plugin.
        if let Some(mask) = &mut merged.mask {
            mask.add_variables_from(global_plugins, &environment);
        }
        Ok(merged)
    }

    /// Wraps the bundle generated for a Worker. `main` is its entry point, which is already
    /// bundled.
    #[cfg(feature = "js")]
    pub(super) fn for_worker(
        gateway: &GatewayLookup<'_>,
        folder: &Path,
        bundle: Json,
        main: Option<&Path>,
    ) -> Result<Self, Failure> {
        let environment = Environment::from_env();
        let mut reader = BundleReader::new(&environment);
        reader.backup(folder, bundle);
        let mut joined = gateway.finish(reader, OnUnsetVariable::Reject)?;
        super::sources::StoredModules::new(gateway.connection, gateway.operation)
            .bundle_all(&mut joined.bundle, &mut joined.files)?;
        joined
            .files
            .extend(main.map(|main| ("/modules/0/source".to_owned(), main.to_owned())));
        Ok(Self::new(joined, false))
    }

    fn new(joined: JoinedBundle, hide_variables: bool) -> Self {
        Self {
            json: joined.bundle.to_json(),
            streamed_documents: Vec::new(),
            identity: None,
            backup_settings: None,
            is_restore: false,
            mask: hide_variables.then(|| Mask::new(&joined, &Environment::from_env())),
            settings_with_variables: Vec::new(),
            joined,
        }
    }

    /// The documents, in the order of the pointers `/documents/N`.
    pub(super) fn documents(&self) -> &[PackedDocument] {
        &self.joined.documents
    }

    /// The bundle with its documents.
    pub(super) fn json_with_documents(&self) -> Json {
        let mut json = self.json.clone();
        if !self.documents().is_empty() {
            let all = self.documents().iter();
            json["documents"] = all.map(|document| document.unpack().to_json()).collect();
        }
        json
    }

    /// Returns the progress message to show while waiting for the gateway at `base`.
    pub(super) fn progress_text(&self, base: &str) -> String {
        match self.joined.count() {
            1 => format!("1 resource to {base}"),
            count => format!("{count} resources to {base}"),
        }
    }

    /// The name of a file that is completely empty, without even a comment.
    pub(super) fn empty_file(&self) -> Option<std::path::Display<'_>> {
        self.joined.empty_file().map(Path::display)
    }

    /// Whether the input consists only of the output of one `dgate get`.
    pub(super) fn is_one_printed_resource(&self) -> bool {
        self.joined.has_get_output && self.joined.count() == 1
    }

    /// The entries of `proxy.plugins` in the configuration files.
    pub(super) fn global_plugins(&self) -> &[Json] {
        &self.joined.global_plugins
    }

    /// Whether one of the files is a backup.
    pub(super) fn is_restore(&self) -> bool {
        self.is_restore
    }

    /// Formats an error of the Admin API as `file:line:col: detail`. The position is omitted if it
    /// is unknown.
    pub(super) fn format_error(&self, error: &Diagnostic) -> String {
        let error = Diagnostic {
            span: None,
            detail: self.mask_text(&error.detail),
            ..error.clone()
        };
        let file = self.joined.files.get(&error.pointer).map(PathBuf::as_path);
        let sent_source = self.joined.bundle.at(&error.pointer).and_then(Node::as_str);
        format_bundled_error(file.zip(sent_source), &error)
            .unwrap_or_else(|| self.joined.format_error(&error))
    }

    /// Redacts variable values in a message, if they are hidden.
    pub(super) fn mask_text(&self, text: &str) -> String {
        let hidden = self.mask.as_ref().map(|mask| mask.text(text));
        hidden.unwrap_or_else(|| text.to_owned())
    }

    /// Removes the values of variables from the response to a dry run, if they are hidden.
    pub(super) fn mask_response(&self, response: &mut Json) {
        if let Some(mask) = &self.mask {
            mask.response(response);
        }
    }

    /// Frees the bundle, and returns the mask if variables are hidden.
    pub(super) fn into_mask(self) -> Option<Mask> {
        self.mask
    }
}

/// Formats an error in a bundled module with its original file and position. `source` holds the
/// module's path and the bundled code.
#[cfg(feature = "js")]
pub(super) fn format_bundled_error(
    source: Option<(&Path, &str)>,
    error: &Diagnostic,
) -> Option<String> {
    let is_in_bundled_source =
        |text| error.pointer.ends_with("/source") && dgate_typescript::is_bundle(text);
    let (file, text) = source.filter(|(_, text)| is_in_bundled_source(text))?;
    let (at, detail) = error.in_source()?;
    let (file, at) =
        crate::bundler::original_position(file, text, Some((at.line as u32, at.col as u32)));
    let at = at.map(|(line, column)| format!(":{line}:{column}"));
    Some(format!(
        "{}{}: {detail}",
        file.display(),
        at.unwrap_or_default()
    ))
}

#[cfg(not(feature = "js"))]
pub(super) fn format_bundled_error(_: Option<(&Path, &str)>, _: &Diagnostic) -> Option<String> {
    None
}
