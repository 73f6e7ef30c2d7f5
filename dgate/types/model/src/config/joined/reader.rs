//! Merges several files into one *bundle*, a map from each resource kind to a list of resources.
//! *Overlays* are files of merge patches for those resources.
//!
//! Add the overlays first, then the files, and call `finish`. Resources of the `add_document` kind
//! can be very numerous, so each is patched and compacted as soon as it is parsed.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use serde_json::Value as Json;

use super::super::environment::{Environment, SubstitutionReport, escape_variables};
use super::super::export_mark::{self, MarkedBundles};
use super::super::load::{ConfigError, add_new_errors, base_dir, looks_like_bundle, parse_with};
use super::super::{files, numbers, origins, private_files};
use super::overlay::Patches;
use super::packed::PackedDocument;
use super::single_resource::{into_bundle, is_get_output};
use super::source_files::offset_lines;
use super::{JoinedBundle, Mask, kind_from_plural, resource_key, resources_of_kind};
use crate::input::{Diagnostic, Key, Node, Span, Value, is_extension, parse_all};
use crate::resource::{self, Kind, read_bundle};

/// What happens to a sensitive field whose variable is not set.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum OnUnsetVariable {
    /// Reports an error.
    Reject,
    /// Omits the field with a warning.
    Omit,
}

/// A namespace that a bundle has declared. Other bundles may repeat its name.
struct KnownNamespace {
    /// The namespace's index in the merged list.
    index: usize,
    /// The number of the last bundle that declared the namespace.
    last_bundle: usize,
}

/// Collects the resources and errors of files.
pub struct BundleReader<'e> {
    env: &'e Environment,
    joined: JoinedBundle,
    /// The merged resource list of each kind, except documents.
    lists: Vec<(Key, Node)>,
    namespaces: HashMap<resource::Key, KnownNamespace>,
    bundle_count: usize,
    patches: Patches,
    variables: SubstitutionReport,
    /// Errors in the top-level structure of a file.
    structure_errors: Vec<Diagnostic>,
    /// The files that could not be read or parsed.
    file_errors: Vec<ConfigError>,
    hides_variables: bool,
}

impl<'e> BundleReader<'e> {
    pub fn new(env: &'e Environment) -> Self {
        Self {
            env,
            joined: JoinedBundle::default(),
            lists: Vec::new(),
            namespaces: HashMap::new(),
            bundle_count: 0,
            patches: Patches::default(),
            variables: SubstitutionReport::default(),
            structure_errors: Vec::new(),
            file_errors: Vec::new(),
            hides_variables: false,
        }
    }

    /// Sets whether errors leave out the values of variables.
    pub fn hiding(mut self, hides_variables: bool) -> Self {
        self.hides_variables = hides_variables;
        self
    }

    /// Adds the error of a file that cannot be read.
    pub fn fail(&mut self, error: ConfigError) {
        self.file_errors.push(error);
    }

    /// Adds an overlay. All overlays must be added before the first file.
    pub fn overlay(&mut self, path: &Path, bytes: &[u8]) {
        // Reject empty overlays, or a failed generator script could deploy staging values to
        // production.
        if bytes.trim_ascii().is_empty() {
            let detail = "the overlay is empty: write `{}` if it changes nothing";
            let error = Diagnostic::new("", Span::NONE, detail);
            return self.fail(ConfigError::invalid(Some(path), vec![error]));
        }
        let patch = |this: &mut Self, kind, item| {
            let added = this.patches.add(kind, item, this.env);
            this.structure_errors.extend(added.err());
        };
        let trees = self.parse(path, bytes, |this, item| patch(this, Kind::Document, item));
        for tree in trees {
            for (key, span, items) in self.resource_lists(tree) {
                match kind_from_plural(&key.text) {
                    Some(kind) => items.into_iter().for_each(|item| patch(self, kind, item)),
                    None => self.reject_field(key, list(span, items)),
                }
            }
        }
    }

    /// Adds a file with bundles, or with a configuration that has `resources`.
    pub fn file(&mut self, path: &Path, bytes: &[u8]) {
        for tree in self.parse(path, bytes, Self::add_document) {
            self.joined.has_get_output |= is_get_output(&tree);
            match into_bundle(tree, &mut self.variables.warnings) {
                Ok(bundle) => self.add_bundle(bundle),
                Err(error) => self.structure_errors.push(error),
            }
        }
    }

    /// Adds a backup's bundle, without variable substitution.
    pub fn backup(&mut self, path: &Path, mut bundle: Json) {
        escape_variables(&mut bundle);
        let mut tree = Node::from_json(&bundle);
        drop(bundle);
        offset_lines(&mut tree, self.joined.source_files.add(path, None));
        self.add_bundle(tree);
    }

    /// Parses a file into one tree per YAML document. Items of `documents` are streamed to `sink`
    /// instead.
    fn parse(&mut self, path: &Path, bytes: &[u8], sink: impl Fn(&mut Self, Node)) -> Vec<Node> {
        dgate_core::content::keep_private(path);
        let offset = self.joined.source_files.add(path, Some(bytes));
        let export_markers = find_export_markers(path, bytes);
        let mut sink = |mut item| {
            export_markers.escape_document(&mut item);
            offset_lines(&mut item, offset);
            sink(self, item);
        };
        let parsed = parse_with(path, bytes, |text, format| {
            parse_all(text, format, &mut sink)
        });
        let mut trees = parsed.unwrap_or_else(|error| {
            self.fail(error);
            Vec::new()
        });
        for tree in &mut trees {
            export_markers.escape_bundle(tree);
            offset_lines(tree, offset);
            if is_configuration(tree) {
                self.keep_settings_private(path, tree);
            }
        }
        trees
    }

    /// Keeps the files that a configuration's settings name out of the assets. The settings are
    /// otherwise skipped, so an unset variable is no error.
    fn keep_settings_private(&self, path: &Path, configuration: &Node) {
        let mut settings = Node::from_json(&origins::without_resources(configuration));
        self.env.without_pipes().substitute(&mut settings);
        private_files::keep_settings_private(&settings, &base_dir(path));
    }

    /// The lists in one YAML document, each with its name and position.
    fn resource_lists(&mut self, tree: Node) -> Vec<(Key, Span, Vec<Node>)> {
        let span = tree.span;
        if is_configuration(&tree) {
            self.joined.skipped_settings.extend(setting_names(&tree));
            if let Some(Json::Array(plugins)) = tree.at("/proxy/plugins").map(Node::to_json) {
                self.joined.global_plugins.extend(plugins);
            }
        }
        let entries = bundle_entries(tree).unwrap_or_else(|detail| {
            self.structure_errors
                .push(Diagnostic::new("", span, detail));
            Vec::new()
        });
        let mut lists = Vec::new();
        for (key, node) in entries
            .into_iter()
            .filter(|(key, _)| !is_extension(&key.text))
        {
            match node.value {
                Value::List(items) => lists.push((key, node.span, items)),
                Value::Null => lists.push((key, node.span, Vec::new())),
                _ => self.reject_field(key, node),
            }
        }
        lists
    }

    /// Reports a field that is not a list of resources.
    fn reject_field(&mut self, key: Key, node: Node) {
        let errors = read_bundle(&Node::new(Value::Map(vec![(key, node)]))).err();
        self.structure_errors.extend(errors.into_iter().flatten());
    }

    /// Appends a bundle's resources to the merged lists.
    fn add_bundle(&mut self, tree: Node) {
        self.bundle_count += 1;
        for (key, span, items) in self.resource_lists(tree) {
            let kind = kind_from_plural(&key.text);
            if kind == Some(Kind::Document) {
                items.into_iter().for_each(|item| self.add_document(item));
                continue;
            }
            let at = self
                .lists
                .iter()
                .position(|(known, _)| known.text == key.text);
            let at = at.unwrap_or_else(|| {
                self.lists.push((key, list(span, Vec::new())));
                self.lists.len() - 1
            });
            let Value::List(joined_items) = &mut self.lists[at].1.value else {
                continue;
            };
            if kind != Some(Kind::Namespace) {
                joined_items.extend(items);
                continue;
            }
            // Several bundles may declare the same namespace, as long as at most one of them sets
            // more than its name. Keep that declaration. Real duplicates stay in the list, so that
            // validation reports them.
            for item in items {
                let Some(key) = resource_key(Kind::Namespace, &item, Some(self.env)) else {
                    joined_items.push(item);
                    continue;
                };
                let namespace = self.namespaces.entry(key).or_insert(KnownNamespace {
                    index: joined_items.len(),
                    last_bundle: self.bundle_count,
                });
                if namespace.last_bundle == self.bundle_count {
                    joined_items.push(item);
                    continue;
                }
                namespace.last_bundle = self.bundle_count;
                match joined_items.get_mut(namespace.index) {
                    Some(_) if has_only_name(&item) => {}
                    Some(known) if has_only_name(known) => *known = item,
                    // The validation reports a duplicate with both positions.
                    _ => joined_items.push(item),
                }
            }
        }
    }

    fn add_document(&mut self, mut item: Node) {
        self.patches.apply(Kind::Document, &mut item, self.env);
        let pointer = format!("/documents/{}", self.joined.documents.len());
        self.env
            .substitute_at(&mut item, &pointer, &mut self.variables);
        self.joined.documents.push(PackedDocument::new(item));
    }

    /// Discards everything but the source of the module `name`, so that the variables and files of
    /// other resources need not exist.
    pub fn keep_only_source_of(&mut self, name: &str) {
        const FIELDS: [&str; 4] = ["source", "source_file", "package", "package_version"];
        self.lists
            .retain(|(key, _)| key.text == Kind::Module.plural());
        for (_, list) in &mut self.lists {
            if let Value::List(items) = &mut list.value {
                items.retain(|item| item.get("name").and_then(Node::as_str) == Some(name));
                // The patch of an overlay has the same name, but no source.
                items.retain(|item| FIELDS.iter().any(|field| item.get(field).is_some()));
                for item in items {
                    item.retain(|field, _| FIELDS.contains(&field));
                }
            }
        }
        self.joined.documents.clear();
        self.variables = SubstitutionReport::default();
    }

    /// Applies the overlays, and replaces variables and file references.
    ///
    /// # Errors
    /// Returns the errors from all files. Validating individual resources is normally left to the
    /// gateway.
    pub fn finish(mut self, unset: OnUnsetVariable) -> Result<JoinedBundle, Vec<ConfigError>> {
        for (key, list) in &mut self.lists {
            if let Some(kind) = kind_from_plural(&key.text)
                && let Value::List(items) = &mut list.value
            {
                for item in items {
                    let warnings = self.patches.apply(kind, item, self.env);
                    self.variables.warnings.extend(warnings);
                }
            }
        }
        let mut joined = self.joined;
        let mut substitution = self.variables;
        joined.bundle.value = Value::Map(self.lists);
        self.env
            .substitute_at(&mut joined.bundle, "", &mut substitution);
        joined.variables.in_plugins = numbers::convert(
            &mut joined.bundle,
            substitution.whole_value_pointers(),
            &Json::Null,
        );
        let mut errors = substitution.errors;
        joined.variables.warnings = substitution.warnings;
        joined.uses = substitution.uses;
        if unset == OnUnsetVariable::Omit {
            joined.omit_unset(&mut errors);
        }
        let folder = |span| match joined.source_files.find(span) {
            Some((file, _)) => base_dir(&file.path),
            None => PathBuf::from("."),
        };
        let (files, read_errors) = files::inline(&mut joined.bundle, &folder);
        joined.files = files;
        add_new_errors(&mut errors, read_errors);
        // A file with structural errors is never sent to the gateway for validation, so validate
        // its resources here to report all errors together.
        if errors.is_empty() && !self.structure_errors.is_empty() {
            errors = read_bundle(&joined.bundle).err().unwrap_or_default();
        }
        if self.file_errors.is_empty() && self.structure_errors.is_empty() {
            let keys = |kind| {
                let joined_items = resources_of_kind(&joined.bundle, kind).iter();
                joined_items
                    .filter_map(|item| resource_key(kind, item, None))
                    .collect()
            };
            errors.extend(self.patches.unused(keys));
        }
        errors.extend(self.structure_errors);
        if !errors.is_empty() {
            let problems = errors.iter().map(|error| joined.problem(error));
            let mut error = ConfigError::from_problems(None, problems.collect());
            if self.hides_variables {
                let mut mask = Mask::new(&joined, self.env);
                mask.add_variables_from(self.patches.into_unused(), self.env);
                error = mask.error(error);
            }
            self.file_errors.push(error);
        }
        if self.file_errors.is_empty() {
            Ok(joined)
        } else {
            Err(self.file_errors)
        }
    }
}

fn list(span: Span, items: Vec<Node>) -> Node {
    let value = Value::List(items);
    Node { span, value }
}

fn has_only_name(item: &Node) -> bool {
    let adds_nothing = |(key, node): &(Key, Node)| key.text == "name" || node.value == Value::Null;
    matches!(&item.value, Value::Map(entries) if entries.iter().all(adds_nothing))
}

fn is_configuration(tree: &Node) -> bool {
    let has_any = |names: &[&str]| names.iter().any(|name| tree.get(name).is_some());
    let has_settings =
        has_any(&["version", "proxy", "admin"]) && !has_any(&Kind::EVERY.map(Kind::plural));
    !looks_like_bundle(tree) && (has_any(&["resources"]) || has_settings)
}

/// The names of the server settings in a configuration file, up to two levels deep.
fn setting_names(tree: &Node) -> Vec<String> {
    let mut names = Vec::new();
    let Value::Map(sections) = &tree.value else {
        return names;
    };
    for (key, section) in sections {
        let name = key.text.as_str();
        if matches!(name, "version" | "resources") || is_extension(name) {
            continue;
        }
        match &section.value {
            Value::Null => {}
            Value::Map(fields) if !fields.is_empty() => {
                names.extend(
                    fields
                        .iter()
                        .map(|(field, _)| format!("{name}.{}", field.text)),
                );
            }
            _ => names.push(name.to_owned()),
        }
    }
    names
}

/// Returns the top-level fields of a bundle, or of a configuration file's `resources`.
fn bundle_entries(tree: Node) -> Result<Vec<(Key, Node)>, &'static str> {
    const EXPECTED_MAP: &str =
        "a bundle is a map of lists, with keys such as `routes` and `services`";
    let is_config = is_configuration(&tree);
    match tree.value {
        Value::Null => Ok(Vec::new()),
        Value::Map(entries) if is_config => {
            let entry = entries.into_iter().find(|(key, _)| key.text == "resources");
            match entry.map(|(_, resources)| resources.value) {
                Some(Value::Map(entries)) => Ok(entries),
                None | Some(Value::Null) => Err("this configuration declares no `resources`"),
                Some(_) => Err(EXPECTED_MAP),
            }
        }
        Value::Map(entries) => Ok(entries),
        Value::List(_) => Err(
            "a bundle is a map of lists, with keys such as `routes` and `services`; `dgate put KIND -f FILE` takes the output of `dgate list`",
        ),
        _ => Err(EXPECTED_MAP),
    }
}

/// The YAML documents of a file, without the items of `documents`. `None` for a syntax error.
pub fn parse_without_documents(path: &Path, bytes: &[u8]) -> Option<Vec<Node>> {
    parse_with(path, bytes, |text: &str, format| {
        parse_all(text, format, &mut drop)
    })
    .ok()
}

/// Finds export markers in a separate pass, because documents are streamed before the rest of their
/// bundle is parsed.
fn find_export_markers(path: &Path, bytes: &[u8]) -> MarkedBundles {
    if !export_mark::may_contain_marker(bytes) {
        return MarkedBundles::default();
    }
    MarkedBundles::new(&parse_without_documents(path, bytes).unwrap_or_default())
}

/// Returns whether a file parses and one of its YAML documents satisfies `test`.
fn any_document(path: &Path, bytes: &[u8], test: fn(&Node) -> bool) -> bool {
    parse_without_documents(path, bytes).is_some_and(|trees| trees.iter().any(test))
}

fn is_settings(tree: &Node) -> bool {
    tree.get("version").is_some() && !is_get_output(tree)
}

/// Returns whether a file is a bundle as opposed to a configuration file. Files with syntax errors
/// count as bundles, because only a [`BundleReader`] can report an error in a later YAML document.
pub fn has_bundle(path: &Path, bytes: &[u8]) -> bool {
    parse_without_documents(path, bytes).is_none_or(|trees| {
        trees
            .iter()
            .any(|tree| looks_like_bundle(tree) || is_get_output(tree))
            && !trees.iter().any(is_settings)
    })
}

/// Whether a file is a configuration file.
pub fn has_settings(path: &Path, bytes: &[u8]) -> bool {
    any_document(path, bytes, is_settings)
}

/// Whether a configuration file declares resources.
pub fn has_resources(path: &Path, bytes: &[u8]) -> bool {
    any_document(path, bytes, |tree| {
        tree.get("resources")
            .is_some_and(|node| node.value != Value::Null)
    })
}
