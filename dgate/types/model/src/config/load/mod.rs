//! Loads a [`Config`]: finds the file, parses it, replaces variables, applies overrides from the
//! environment, and validates the result.
//!
//! ```no_run
//! # use dgate_model as dgate;
//! use std::path::Path;
//! use dgate::config::{Environment, load};
//!
//! match load(None, &Environment::from_env(), Path::new("")) {
//!     Ok(loaded) => println!("serving on {:?}", loaded.config.proxy.listen),
//!     // One line per error, as `file:line:col: message`.
//!     Err(error) => eprintln!("{error}"),
//! }
//! ```

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde_json::Value as Json;

use super::environment::{Environment, SubstitutionReport};
use super::files::{self, Files};
use super::legacy::{LEGACY_FILE_ERROR, is_legacy_config};
use super::origins::{self, FileVersion, Origins};
use super::redact::redact;
use super::{Config, StorageConfig, Variables, numbers, overrides};
use crate::input::DiagnosticKind;
use crate::input::diagnostic::Diagnostic;
use crate::input::text;
use crate::input::validate::nearest;
use crate::input::{Format, Node, Value, is_extension, parse, schema_of};

mod error;

pub use error::{ConfigError, KeyFileError, Problem};

/// The file names to look for in the working directory, in order.
const DEFAULT_FILE_NAMES: [&str; 4] = ["dgate.yaml", "dgate.yml", "dgate.json", "dgate.toml"];

/// The system-wide path that OS packages use.
const SYSTEM_CONFIG_PATH: &str = "/etc/dgate/dgate.yaml";

/// The error message for a bundle that was passed as a configuration file.
pub const BUNDLE_FILE: &str = "this file is a bundle, not a configuration file: to serve it, indent its text below the two lines \
    `version: 1` and `resources:`; or give it another name, start the gateway, and run `dgate apply -f FILE`";

/// The top-level keys of a bundle.
const BUNDLE_KEYS: [&str; 10] = [
    "namespaces",
    "domains",
    "services",
    "routes",
    "streams",
    "modules",
    "collections",
    "documents",
    "secrets",
    "consumers",
];

/// The top-level keys of a configuration file.
const CONFIG_KEYS: [&str; 11] = [
    "version",
    "node",
    "log",
    "telemetry",
    "storage",
    "backups",
    "proxy",
    "admin",
    "cluster",
    "counters",
    "resources",
];

/// A loaded configuration, with information about its source files.
#[derive(Clone, Debug)]
pub struct Loaded {
    /// The validated configuration.
    pub config: Config,
    /// The bundle under `resources`, with its positions in the file for error messages.
    pub resources: Option<Node>,
    /// The files from which strings in the `resources` bundle were loaded.
    pub files: Files,
    /// The configuration file, if there is one.
    pub source: Option<PathBuf>,
    /// The directory that relative paths are resolved against: the configuration file's directory,
    /// or the working directory if there is no file.
    pub base_dir: PathBuf,
}

/// Where a configuration without `storage` keeps its state.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DefaultStorage {
    Memory,
    /// Beside the configuration file.
    Disk,
    /// For a configuration from a pipe, whose directory would be `/dev`.
    WorkingDirectory,
}

impl DefaultStorage {
    fn section(self) -> Option<Json> {
        match self {
            Self::Memory => None,
            Self::Disk => Some(serde_json::json!({})),
            Self::WorkingDirectory => {
                let path = StorageConfig::default().path;
                let path = std::path::absolute(&path).unwrap_or(path);
                Some(serde_json::json!({ "path": path.to_string_lossy() }))
            }
        }
    }
}

/// Finds and loads the configuration. The first existing one of these is used: `explicit`
/// (`--config`), the file in `DGATE_CONFIG`, `dgate.{yaml,yml,json,toml}` in the directory `cwd`,
/// and `/etc/dgate/dgate.yaml`. Without a file, this returns the defaults. Storage is on unless it
/// is `none`. Environment variables override fields.
///
/// An empty `cwd` means the working directory, and keeps file names in messages short.
///
/// # Errors
/// An explicitly selected file cannot be read, or the configuration has errors.
pub fn load(explicit: Option<&Path>, env: &Environment, cwd: &Path) -> Result<Loaded, ConfigError> {
    load_with_defaults(explicit, env, cwd, &[])
}

/// Like [`load`], for a Rust application: a file without `storage` keeps all state in memory.
pub fn load_for_application(
    explicit: Option<&Path>,
    env: &Environment,
) -> Result<Loaded, ConfigError> {
    find_and_load(explicit, env, Path::new(""), &[], DefaultStorage::Memory)
}

/// Like [`load`], but overrides the defaults of the fields at the given JSON pointers.
pub fn load_with_defaults(
    explicit: Option<&Path>,
    env: &Environment,
    cwd: &Path,
    defaults: &[(&str, Json)],
) -> Result<Loaded, ConfigError> {
    find_and_load(explicit, env, cwd, defaults, DefaultStorage::Disk)
}

fn find_and_load(
    explicit: Option<&Path>,
    env: &Environment,
    cwd: &Path,
    defaults: &[(&str, Json)],
    mut storage: DefaultStorage,
) -> Result<Loaded, ConfigError> {
    let path = find(explicit, env, cwd);
    if storage == DefaultStorage::Disk && path.as_deref().is_some_and(|path| !path.is_file()) {
        storage = DefaultStorage::WorkingDirectory;
    }
    let (tree, file) = path.as_deref().map(read_with_version).transpose()?.unzip();
    let mut tree = tree
        .unwrap_or_else(|| Node::from_json(&serde_json::json!({ "version": 1, "storage": {} })));
    // Check this first, because adding defaults would make a bundle look like a configuration file.
    reject_bundle(&tree, path.as_deref())?;
    let defaults = defaults
        .iter()
        .map(|(pointer, value)| ((*pointer).to_owned(), value.clone()));
    let defaults: Vec<_> = defaults.collect();
    let from_flags = origins::apply_defaults(&mut tree, &defaults);
    let base = path
        .as_deref()
        .map_or_else(|| or_current_dir(cwd), base_dir);
    let mut loaded = load_tree(tree, path.as_deref(), base, env, true, storage)?;
    let origins = &mut loaded.config.origins;
    origins.file = file;
    origins.flag_defaults.extend(defaults);
    origins.from_flags = from_flags;
    Ok(loaded)
}

fn read_with_version(path: &Path) -> Result<(Node, FileVersion), ConfigError> {
    let modified = origins::modification_time(path);
    let bytes = read_file(path)?;
    Ok((
        parse_file(path, &bytes)?,
        FileVersion::new(path, modified, &bytes),
    ))
}

/// Returns the path of the configuration file that [`load`] would read. An explicitly selected path
/// is returned even if it does not exist.
pub fn find(explicit: Option<&Path>, env: &Environment, cwd: &Path) -> Option<PathBuf> {
    let selected = explicit.or_else(|| {
        env.get("DGATE_CONFIG")
            .filter(|path| !path.is_empty())
            .map(Path::new)
    });
    if let Some(path) = selected {
        return Some(cwd.join(path));
    }
    let local = DEFAULT_FILE_NAMES.iter().map(|name| cwd.join(name));
    let mut candidates = local.chain([PathBuf::from(SYSTEM_CONFIG_PATH)]);
    // A file that exists but is not accessible must be reported as an error and not skipped.
    candidates.find(|path| path.try_exists().unwrap_or(true))
}

/// Returns whether [`load`] discovers a file with this name automatically.
pub fn has_default_name(path: &Path) -> bool {
    DEFAULT_FILE_NAMES.iter().any(|name| path.ends_with(name))
}

/// Loads a configuration file, with overrides from the environment.
///
/// # Errors
/// As for [`load`].
pub fn load_file(path: &Path, env: &Environment) -> Result<Loaded, ConfigError> {
    load(Some(path), env, Path::new(""))
}

/// Loads the defaults with overrides from the environment. Relative paths are resolved against
/// `base`.
pub fn load_environment(base: &Path, env: &Environment) -> Result<Loaded, ConfigError> {
    let tree = Node::from_json(&serde_json::json!({ "version": 1 }));
    load_tree(
        tree,
        None,
        or_current_dir(base),
        env,
        true,
        DefaultStorage::Memory,
    )
}

/// Validates a configuration parsed by [`read`]. Environment overrides are not applied, because the
/// file must be valid on its own.
///
/// # Errors
/// All errors in the file.
pub fn check(path: &Path, tree: Node, env: &Environment) -> Result<Loaded, ConfigError> {
    load_tree(
        tree,
        Some(path),
        base_dir(path),
        env,
        false,
        DefaultStorage::Disk,
    )
}

/// Like [`check`], with the default storage of [`load_for_application`].
pub fn check_for_application(
    path: &Path,
    tree: Node,
    env: &Environment,
) -> Result<Loaded, ConfigError> {
    load_tree(
        tree,
        Some(path),
        base_dir(path),
        env,
        false,
        DefaultStorage::Memory,
    )
}

/// Replaces the variables and file references in a bundle from [`read`].
///
/// # Errors
/// Variables that are not set, and files that cannot be read.
pub fn bundle(
    path: &Path,
    mut tree: Node,
    env: &Environment,
) -> Result<(Node, Files), ConfigError> {
    let (files, _) = resolve(path, &mut tree, env, true)?;
    Ok((tree, files))
}

/// Like [`bundle`]. File references are replaced only with `inline_files`.
pub fn resolve(
    path: &Path,
    tree: &mut Node,
    env: &Environment,
    inline_files: bool,
) -> Result<(Files, Variables), ConfigError> {
    let (found, in_plugins) = substitute(tree, env);
    let mut errors = found.errors;
    let warnings = found.warnings;
    let mut files = Files::new();
    if inline_files {
        let (inlined, read_errors) = files::inline(tree, &|_| base_dir(path));
        files = inlined;
        add_new_errors(&mut errors, read_errors);
    }
    if !errors.is_empty() {
        return Err(ConfigError::invalid(Some(path), errors));
    }
    let variables = Variables {
        in_plugins,
        warnings,
    };
    Ok((files, variables))
}

/// Removes extension fields and substitutes variables. Also returns the plugin values that
/// [`numbers::convert`] deferred.
fn substitute(tree: &mut Node, env: &Environment) -> (SubstitutionReport, Vec<String>) {
    tree.retain(|name, _| !is_extension(name));
    if let Some(resources) = tree.at_mut("/resources") {
        resources.retain(|name, _| !is_extension(name));
    }
    let mut found = SubstitutionReport::default();
    env.substitute_at(tree, "", &mut found);
    let in_plugins = numbers::convert(tree, found.whole_value_pointers(), &schema_of::<Config>());
    (found, in_plugins)
}

/// Appends errors, skipping pointers that already have one.
pub(super) fn add_new_errors(errors: &mut Vec<Diagnostic>, found: Vec<Diagnostic>) {
    let mut known: BTreeSet<_> = errors.iter().map(|item| item.pointer.clone()).collect();
    errors.extend(
        found
            .into_iter()
            .filter(|item| known.insert(item.pointer.clone())),
    );
}

/// Reads a file into a tree. The extension selects the format, and the default is YAML.
///
/// # Errors
/// The file cannot be read or parsed.
pub fn read(path: &Path) -> Result<Node, ConfigError> {
    parse_file(path, &read_file(path)?)
}

/// Reads a file's contents. A pipe can only be read once.
pub fn read_file(path: &Path) -> Result<Vec<u8>, ConfigError> {
    text::read_bytes(path).map_err(|source| ConfigError::Read {
        path: path.to_owned(),
        source,
    })
}

/// Parses the content of the file `path`, like [`read`].
pub fn parse_file(path: &Path, bytes: &[u8]) -> Result<Node, ConfigError> {
    parse_with(path, bytes, parse)
}

/// Decodes the content of the file `path`, and passes it to a parser.
pub(super) fn parse_with<T>(
    path: &Path,
    bytes: &[u8],
    parse: impl FnOnce(&str, Format) -> Result<T, Vec<Diagnostic>>,
) -> Result<T, ConfigError> {
    let text = text::decode(bytes).map_err(|error| {
        let found = Diagnostic::new("", error.span, error.cause);
        ConfigError::invalid(Some(path), vec![found])
    })?;
    parse(&text, Format::from_path(path).unwrap_or(Format::Yaml))
        .map_err(|errors| ConfigError::invalid(Some(path), errors))
}

/// Returns whether a parsed document looks like a resource bundle rather than a configuration file.
pub fn looks_like_bundle(tree: &Node) -> bool {
    // Bundles never have a `version`.
    if tree.get("version").is_some() {
        return false;
    }
    let count = |keys: &[&str]| keys.iter().filter(|key| tree.get(key).is_some()).count();
    match (count(&BUNDLE_KEYS), count(&CONFIG_KEYS)) {
        (0, 0) => is_misspelt_bundle(tree),
        (bundle, config) => bundle > config,
    }
}

fn reject_bundle(tree: &Node, source: Option<&Path>) -> Result<(), ConfigError> {
    let has_resources = BUNDLE_KEYS.iter().any(|key| tree.get(key).is_some());
    if has_resources && looks_like_bundle(tree) {
        return Err(ConfigError::invalid(
            source,
            vec![
                tree.diagnose("", BUNDLE_FILE)
                    .with_kind(DiagnosticKind::WrongFileType),
            ],
        ));
    }
    Ok(())
}

/// Whether a tree without any known key was probably meant as a bundle.
fn is_misspelt_bundle(tree: &Node) -> bool {
    let Value::Map(entries) = &tree.value else {
        return false;
    };
    entries.iter().any(|(key, _)| {
        let suggestion = nearest(&key.text, BUNDLE_KEYS.into_iter().chain(CONFIG_KEYS));
        suggestion.is_some_and(|suggestion| BUNDLE_KEYS.contains(&suggestion))
    })
}

pub(super) fn base_dir(path: &Path) -> PathBuf {
    or_current_dir(path.parent().unwrap_or(Path::new("")))
}

fn or_current_dir(dir: &Path) -> PathBuf {
    if dir.as_os_str().is_empty() {
        PathBuf::from(".")
    } else {
        dir.to_owned()
    }
}

/// Turns the tree of a file into a configuration: replaces variables, applies overrides, reads
/// files, and validates.
fn load_tree(
    mut tree: Node,
    source: Option<&Path>,
    base_dir: PathBuf,
    env: &Environment,
    overridable: bool,
    storage: DefaultStorage,
) -> Result<Loaded, ConfigError> {
    if is_legacy_config(&tree) {
        let error = tree
            .diagnose("/version", LEGACY_FILE_ERROR)
            .with_kind(DiagnosticKind::WrongFileType);
        return Err(ConfigError::invalid(source, vec![error]));
    }
    reject_bundle(&tree, source)?;
    let (found, in_plugins) = substitute(&mut tree, env);
    let mut substitutions = Vec::new();
    for usage in found
        .uses
        .iter()
        .filter(|usage| !is_below(&usage.pointer, "/resources"))
    {
        let names = usage.values.iter().map(|(name, _)| name);
        let set = names.filter(|name| env.is_set(name));
        substitutions.extend(set.map(|name| (usage.pointer.clone(), name.clone())));
    }
    let from_files = found.uses.into_iter().filter(|item| env.reads_file(item));
    let mut secret_pointers: BTreeSet<_> = from_files.map(|item| item.pointer).collect();
    let mut input_errors = found.errors;
    let warnings = found.warnings;
    drop_empty_sections(&mut tree);
    let defaults = Vec::from_iter(
        storage
            .section()
            .map(|section| ("/storage".to_owned(), section)),
    );
    let has_default_storage = !origins::apply_defaults(&mut tree, &defaults).is_empty();
    let mut env_overrides = Vec::new();
    if overridable && matches!(tree.value, Value::Map(_)) {
        env_overrides = overrides::overrides(env);
    }
    let (applied, override_errors) = overrides::apply(&mut tree, env_overrides, env);
    let secret_overrides = applied.iter().filter(|item| item.is_secret(&tree));
    // A string here is probably the Redis URL, which contains a password.
    if tree
        .at("/counters")
        .is_some_and(|node| node.as_str().is_some())
    {
        secret_pointers.insert("/counters".to_owned());
    }
    secret_pointers.extend(secret_overrides.map(|item| item.pointer()));
    let override_sources = applied
        .iter()
        .map(|item| (item.pointer(), item.name.to_owned()));
    let overrides: Vec<_> = override_sources.collect();

    // This precedes the resources, whose assets must not contain these files.
    if let Some(source) = source {
        dgate_core::content::keep_private(source);
    }
    super::private_files::keep_settings_private(&tree, &base_dir);

    let mut files = Files::new();
    if let Some(proxy) = tree.at_mut("/proxy") {
        let errors = super::openapi::inline_in_owner(proxy, &|_| base_dir.clone(), &mut files);
        input_errors.extend(errors.into_iter().map(|error| error.below("/proxy")));
    }

    let mut read_errors = Vec::new();
    if let Value::Map(sections) = &mut tree.value
        && let Some((_, bundle)) = sections.iter_mut().find(|(key, _)| key.text == "resources")
    {
        let (inlined, errors) = files::inline(bundle, &|_| base_dir.clone());
        files.extend(inlined);
        read_errors = errors;
    }

    let result = Config::from_node(&tree);
    // An unset variable is not an error if an override has replaced its field. Errors about the
    // text `${VAR}` itself are consequences of the unset variable.
    let is_replaced = |at: &str| overrides.iter().any(|(ancestor, _)| is_below(at, ancestor));
    input_errors.retain(|error| !is_replaced(&error.pointer));
    add_new_errors(&mut input_errors, override_errors);
    let read_errors = read_errors.into_iter().map(|d| d.below("/resources"));
    add_new_errors(&mut input_errors, read_errors.collect());
    let mut explicit = origins::without_resources(&tree);
    let is_storage_overridden = overrides.iter().any(|(at, _)| is_below(at, "/storage"));
    if has_default_storage
        && !is_storage_overridden
        && let Some(sections) = explicit.as_object_mut()
    {
        sections.remove("storage");
    }
    let resources = tree.get("resources").filter(|n| n.value != Value::Null);
    match result {
        Ok(config) if input_errors.is_empty() => Ok(Loaded {
            config: Config {
                variables: Variables {
                    in_plugins,
                    warnings,
                },
                origins: Origins {
                    explicit,
                    flag_defaults: defaults,
                    overrides,
                    substitutions,
                    from_secret_files: secret_pointers,
                    ..Origins::default()
                },
                ..config
            },
            resources: resources.cloned(),
            files,
            source: source.map(Path::to_owned),
            base_dir,
        }),
        result => {
            let mut errors = result.err().unwrap_or_default();
            explain_misplaced_resources(&mut errors);
            // Errors in the resources are reported together with those in the settings, as far as
            // possible.
            if let Some(Err(found)) = resources.map(crate::resource::read_bundle) {
                let below = found.into_iter().filter(|d| !d.pointer.is_empty());
                errors.extend(below.map(|d| d.below("/resources")));
            }
            errors.retain(|error| {
                !input_errors
                    .iter()
                    .any(|known| known.pointer == error.pointer)
            });
            redact(&mut errors, &tree, &secret_pointers);
            errors.extend(input_errors);
            errors.sort_by_key(|error| error.span);
            let problem = |diagnostic| Problem {
                variable: responsible_variable(&diagnostic, &overrides).map(str::to_owned),
                diagnostic,
                file: None,
            };
            Err(ConfigError::Invalid {
                file: source.map(Path::to_owned),
                problems: errors.into_iter().map(problem).collect(),
            })
        }
    }
}

fn drop_empty_sections(tree: &mut Node) {
    if tree.value == Value::Null {
        tree.value = Value::Map(Vec::new());
    }
    if let Value::Map(sections) = &mut tree.value {
        // `proxy:` followed only by comments has the same meaning as no `proxy`.
        sections.retain(|(_, section)| section.value != Value::Null);
    }
}

/// Rewords the errors about lists of resources at the top level of a configuration file.
fn explain_misplaced_resources(errors: &mut [Diagnostic]) {
    for error in errors {
        let name = error.pointer.strip_prefix('/').unwrap_or_default();
        if BUNDLE_KEYS.contains(&name) {
            error.detail = format!("`{name}` belongs under `resources`");
        }
    }
}

/// Whether `pointer` equals `ancestor` or is below it.
pub(super) fn is_below(pointer: &str, ancestor: &str) -> bool {
    pointer
        .strip_prefix(ancestor)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Returns the variable that caused a problem, by setting the value or one of its parents, or by
/// creating a map that lacks a required field.
fn responsible_variable<'a>(
    problem: &Diagnostic,
    overrides: &'a [(String, String)],
) -> Option<&'a str> {
    for (pointer, name) in overrides.iter().rev() {
        if is_below(&problem.pointer, pointer) {
            return Some(name);
        }
    }
    // A value with a position comes from the file.
    if problem.span.is_some() {
        return None;
    }
    let (parent, _) = problem.pointer.rsplit_once('/').unwrap_or_default();
    for (pointer, name) in overrides {
        let is_sibling = !parent.is_empty() && is_below(pointer, parent);
        if is_sibling || is_below(pointer, &problem.pointer) {
            return Some(name);
        }
    }
    None
}

#[cfg(test)]
mod tests;
