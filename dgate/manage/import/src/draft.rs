//! The output of an nginx, Kong or OpenAPI import: settings and resources, with warnings about
//! anything that was not translated exactly. It is written as YAML with comments.

use crate::layout::YamlWriter;
use crate::literals::{self, VARIABLE_END, VARIABLE_START};
use dgate_cli::translate::TranslationWarnings;
use dgate_model::config::{escape_variables, is_name};
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write as _};

/// Leaves room for a numeric suffix.
const MAX_NAME_LENGTH: usize = 56;

/// The maximum number of additional source lines listed in one warning.
const MAX_OTHER_POSITIONS: usize = 8;

const RESOURCE_INDENT: usize = 4;

const FAIL_CLOSED_HINT: &str =
    "This route returns 500. Replace what is missing, and then remove its first plugin, `mock`.";

/// A position in a source file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SourcePos {
    pub(super) file: String,
    pub(super) line: usize,
}

impl SourcePos {
    /// Formats the position as `file:line`, without the directory.
    pub(super) fn short(&self) -> String {
        let name = self.file.rsplit(['/', '\\']).next().unwrap_or_default();
        format!("{name}:{}", self.line)
    }
}

impl fmt::Display for SourcePos {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file, self.line)
    }
}

/// Describes something that was omitted or behaves differently. The message names the directive or
/// plugin and must not contain secrets.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ImportWarning {
    pub(super) source_pos: SourcePos,
    pub(super) text: String,
    /// Whether the untranslated feature may restrict access. If so, the route fails closed
    /// with 500.
    pub(super) may_restrict_access: bool,
}

impl ImportWarning {
    /// Creates an informational warning.
    pub(super) fn note(source_pos: &SourcePos, text: impl Into<String>) -> Self {
        Self {
            source_pos: source_pos.clone(),
            text: text.into(),
            may_restrict_access: false,
        }
    }

    /// Creates a warning that makes its route fail closed.
    pub(super) fn blocking(source_pos: &SourcePos, text: impl Into<String>) -> Self {
        Self {
            may_restrict_access: true,
            ..Self::note(source_pos, text)
        }
    }
}

/// The kinds of resources, in the order of the output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Namespace,
    Secret,
    Domain,
    Service,
    Module,
    Route,
    Stream,
    Consumer,
}

impl Kind {
    fn list_name(self) -> &'static str {
        match self {
            Self::Namespace => "namespaces",
            Self::Secret => "secrets",
            Self::Domain => "domains",
            Self::Service => "services",
            Self::Module => "modules",
            Self::Route => "routes",
            Self::Stream => "streams",
            Self::Consumer => "consumers",
        }
    }
}

struct Resource {
    fields: Value,
    /// Comments that identify the resource's source lines.
    origins: Vec<String>,
    warnings: Vec<ImportWarning>,
}

type WarningPositions<'a> = BTreeMap<(&'a str, bool), BTreeSet<&'a SourcePos>>;

/// The DGate configuration being built by an import.
#[derive(Default)]
pub(super) struct Draft {
    /// Top-level fields other than `version` and `resources`, such as `proxy`.
    pub(super) settings: Map<String, Value>,
    /// General warnings, which are written at the top of the file.
    pub(super) warnings: Vec<ImportWarning>,
    resources: BTreeMap<Kind, Vec<Resource>>,
    names: BTreeSet<(Kind, String)>,
    /// The last number that was appended to each name.
    numbers: BTreeMap<(Kind, String), usize>,
    /// Whether strings contain variable markers that must be written as `${…}`.
    pub(super) has_variables: bool,
}

impl Draft {
    /// Returns a valid and unused name that resembles `preferred_name`.
    pub(super) fn reserve_name(&mut self, kind: Kind, preferred_name: &str) -> String {
        let stem = valid_name(preferred_name);
        let mut name = stem.clone();
        let number = self.numbers.entry((kind, stem.clone())).or_insert(1);
        while !self.names.insert((kind, name.clone())) {
            *number += 1;
            name = format!("{stem}-{number}");
        }
        name
    }

    /// Like [`Self::reserve_name`], but preserves an already valid name, including any `_` and `.`.
    pub(super) fn keep_name(&mut self, kind: Kind, preferred_name: &str) -> String {
        let lower = preferred_name.to_ascii_lowercase();
        if is_name(&lower) && self.names.insert((kind, lower.clone())) {
            return lower;
        }
        self.reserve_name(kind, preferred_name)
    }

    /// Adds a resource. A route with a blocking warning is made to return 500.
    pub(super) fn add(&mut self, kind: Kind, fields: Value, warnings: Vec<ImportWarning>) {
        self.add_with_origins(kind, fields, warnings, Vec::new());
    }

    pub(super) fn add_with_origins(
        &mut self,
        kind: Kind,
        mut fields: Value,
        warnings: Vec<ImportWarning>,
        origins: Vec<String>,
    ) {
        if fails_closed(kind, &warnings) {
            fail_closed(&mut fields);
        }
        if literals::escape_plugins(&mut fields) && !self.resources.contains_key(&Kind::Secret) {
            let purpose = "Prevents an imported string from being read as a secret reference.";
            self.add_with_origins(
                Kind::Secret,
                literals::dollar_secret(),
                Vec::new(),
                vec![purpose.to_owned()],
            );
        }
        let resource = Resource {
            fields: escaped(kind, fields),
            origins,
            warnings,
        };
        self.resources.entry(kind).or_default().push(resource);
    }

    /// The fields of the resources that have been added so far.
    pub(super) fn all(&self, kind: Kind) -> impl Iterator<Item = &Value> {
        let resources = self.resources.get(&kind).into_iter().flatten();
        resources.map(|resource| &resource.fields)
    }

    pub(super) fn all_mut(&mut self, kind: Kind) -> Vec<&mut Value> {
        let resources = self.resources.get_mut(&kind).into_iter().flatten();
        resources.map(|resource| &mut resource.fields).collect()
    }

    /// Groups the source positions of all warnings by message and severity.
    fn warning_positions(&self) -> WarningPositions<'_> {
        let resources = self.resources.values().flatten();
        let mut positions = WarningPositions::new();
        for warning in resources
            .flat_map(|resource| &resource.warnings)
            .chain(&self.warnings)
        {
            positions
                .entry((&warning.text, warning.may_restrict_access))
                .or_default()
                .insert(&warning.source_pos);
        }
        positions
    }

    /// Reports each warning once, in source order.
    pub(super) fn report(&self, notes: &mut TranslationWarnings) {
        let mut warnings = Vec::from_iter(self.warning_positions());
        warnings.sort_by_key(|(_, positions)| positions.first().copied());
        for ((text, may_restrict_access), positions) in warnings {
            let Some(first) = positions.first() else {
                continue;
            };
            let text = format!("{text}{}", format_other_positions(first, &positions));
            if may_restrict_access {
                notes.access(&first.to_string(), &text);
            } else {
                notes.add(&first.to_string(), &text);
            }
        }
    }

    pub(super) fn to_yaml(&self) -> String {
        let resources = self.resources.values().flatten();
        let plugins = resources.filter_map(|resource| resource.fields["plugins"].as_array());
        let mut out = YamlWriter::new(plugins.flatten());
        let mut unwritten = self.warning_positions();
        write_warnings(&mut out, 0, &self.warnings, &mut unwritten);
        out.text.push_str("version: 1\n");
        for (name, mut value) in self.settings.clone() {
            escape_variables(&mut value);
            out.field(0, &name, &value);
        }
        if !self.resources.is_empty() {
            out.text.push_str("resources:\n");
        }
        for (kind, resources) in &self.resources {
            _ = writeln!(out.text, "  {}:", kind.list_name());
            for resource in resources {
                for origin in &resource.origins {
                    out.comment(RESOURCE_INDENT, origin);
                }
                write_warnings(
                    &mut out,
                    RESOURCE_INDENT,
                    &resource.warnings,
                    &mut unwritten,
                );
                if fails_closed(*kind, &resource.warnings) {
                    out.comment(RESOURCE_INDENT, FAIL_CLOSED_HINT);
                }
                out.item(RESOURCE_INDENT, &resource.fields);
            }
        }
        if !self.has_variables {
            return out.text;
        }
        out.text
            .replace(VARIABLE_START, "${")
            .replace(VARIABLE_END, "}")
    }
}

/// Sets a route's `methods` for a source in which GET does not include HEAD.
pub(super) fn set_exact_methods(route: &mut Value, methods: &[String]) {
    let lists = |method: &str| methods.iter().any(|listed| listed == method);
    if !methods.is_empty() {
        route["methods"] = json!(methods);
    }
    if lists("GET") && !lists("HEAD") {
        route["exact_methods"] = json!(true);
    }
}

/// Returns whether a route with these warnings must return 500.
pub(super) fn has_blocking_warning(warnings: &[ImportWarning]) -> bool {
    warnings.iter().any(|warning| warning.may_restrict_access)
}

fn fails_closed(kind: Kind, warnings: &[ImportWarning]) -> bool {
    kind == Kind::Route && has_blocking_warning(warnings)
}

/// Prepends a plugin that returns 500, and about which `dgate check` warns. The rest of the route is
/// kept, so removing the plugin enables it. Global and service plugins run earlier, so importers must put any plugin that can
/// respond on the route itself.
fn fail_closed(route: &mut Value) {
    let body = "The configuration of this route is incomplete.\n";
    let mut plugins =
        vec![json!({"name": "mock", "config": {"status": 500, "body": body, "incomplete": true}})];
    if let Some(Value::Array(others)) = route.get_mut("plugins") {
        plugins.append(others);
    }
    route["plugins"] = Value::Array(plugins);
}

pub(super) fn valid_name(preferred_name: &str) -> String {
    let words = preferred_name
        .split(|ch: char| !ch.is_ascii_alphanumeric())
        .filter(|word| !word.is_empty());
    let mut name = Vec::from_iter(words).join("-").to_ascii_lowercase();
    name.truncate(MAX_NAME_LENGTH);
    match name.trim_end_matches('-') {
        "" => "default".to_owned(),
        name => name.to_owned(),
    }
}

/// Escapes `${…}` in a resource's fields. The kind matters because variables are not expanded in
/// module source code.
fn escaped(kind: Kind, fields: Value) -> Value {
    let list = kind.list_name();
    let mut bundle = json!({});
    bundle[list] = Value::Array(vec![fields]);
    escape_variables(&mut bundle);
    bundle[list][0].take()
}

/// Writes warnings as comments. Informational warnings appear only once, whereas blocking warnings
/// appear on every affected route.
fn write_warnings<'a>(
    out: &mut YamlWriter,
    indent: usize,
    warnings: &'a [ImportWarning],
    unwritten: &mut WarningPositions<'a>,
) {
    for ImportWarning {
        source_pos,
        text,
        may_restrict_access,
    } in warnings
    {
        if *may_restrict_access {
            out.comment(indent, &format!("{}: {text}", source_pos.short()));
        } else if let Some(positions) = unwritten.remove(&(text.as_str(), false)) {
            out.comment(
                indent,
                &format!(
                    "{}: {text}{}",
                    source_pos.short(),
                    format_other_positions(source_pos, &positions)
                ),
            );
        }
    }
}

/// Formats the positions other than `primary`, as in ` (also site.conf:9)`. Returns an empty string
/// if there are none.
fn format_other_positions(primary: &SourcePos, positions: &BTreeSet<&SourcePos>) -> String {
    let mut others = positions
        .iter()
        .filter(|source_pos| **source_pos != primary);
    let listed = Vec::from_iter(
        others
            .by_ref()
            .take(MAX_OTHER_POSITIONS)
            .map(|source_pos| source_pos.short()),
    )
    .join(", ");
    match others.count() {
        0 if listed.is_empty() => listed,
        0 => format!(" (also {listed})"),
        more => format!(" (also {listed} and {more} more)"),
    }
}
