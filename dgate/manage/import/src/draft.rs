//! The configuration that a translation of nginx, Kong or OpenAPI builds: settings and resources, each with remarks
//! about what the translation leaves out there. It writes them as YAML with comments.

use crate::layout::YamlWriter;
use crate::literals::{self, VARIABLE_END, VARIABLE_START};
use dgate_cli::translate::Notes;
use dgate_model::config::{escape_variables, is_name};
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write as _};

/// Leaves room for a number at the end of a name.
const MAX_NAME_LENGTH: usize = 56;

/// A note names at most this many further lines that it applies to.
const MAX_FURTHER_PLACES: usize = 8;

const RESOURCE_INDENT: usize = 4;

const HOW_TO_OPEN: &str =
    "This route returns 500. Replace what is missing, and then remove its first plugin, `mock`.";

/// A line of a source file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    pub(super) file: String,
    pub(super) line: usize,
}

impl Place {
    /// The place without the folders of its file.
    pub(super) fn short(&self) -> String {
        let name = self.file.rsplit(['/', '\\']).next().unwrap_or_default();
        format!("{name}:{}", self.line)
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file, self.line)
    }
}

/// Something that is left out or works differently. Its text names the directive or plugin, and contains no secret.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Remark {
    pub(super) place: Place,
    pub(super) text: String,
    /// A route with such a remark returns 500.
    pub(super) may_restrict_access: bool,
}

impl Remark {
    pub(super) fn note(place: &Place, text: impl Into<String>) -> Self {
        Self {
            place: place.clone(),
            text: text.into(),
            may_restrict_access: false,
        }
    }

    pub(super) fn access(place: &Place, text: impl Into<String>) -> Self {
        Self {
            may_restrict_access: true,
            ..Self::note(place, text)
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
    /// Comments that say where in the source it comes from.
    origins: Vec<String>,
    remarks: Vec<Remark>,
}

type PlacesOfRemarks<'a> = BTreeMap<(&'a str, bool), BTreeSet<&'a Place>>;

#[derive(Default)]
pub(super) struct Draft {
    /// The fields of the file beside `version` and `resources`, such as `proxy`.
    pub(super) settings: Map<String, Value>,
    /// The remarks that concern no single resource. They stand at the top.
    pub(super) remarks: Vec<Remark>,
    resources: BTreeMap<Kind, Vec<Resource>>,
    names: BTreeSet<(Kind, String)>,
    /// The last number that was appended to each name.
    numbers: BTreeMap<(Kind, String), usize>,
    /// Whether the translation has marked variables in the texts.
    pub(super) has_variables: bool,
}

impl Draft {
    /// Returns a valid and unused name that resembles `wish`.
    pub(super) fn reserve_name(&mut self, kind: Kind, wish: &str) -> String {
        let stem = valid_name(wish);
        let mut name = stem.clone();
        let number = self.numbers.entry((kind, stem.clone())).or_insert(1);
        while !self.names.insert((kind, name.clone())) {
            *number += 1;
            name = format!("{stem}-{number}");
        }
        name
    }

    /// Like [`Self::reserve_name`], but a valid name stays as it is, with its `_` and `.`.
    pub(super) fn keep_name(&mut self, kind: Kind, wish: &str) -> String {
        let lower = wish.to_ascii_lowercase();
        if is_name(&lower) && self.names.insert((kind, lower.clone())) {
            return lower;
        }
        self.reserve_name(kind, wish)
    }

    /// Adds a resource. A route returns 500 if one of its remarks may restrict access.
    pub(super) fn add(&mut self, kind: Kind, fields: Value, remarks: Vec<Remark>) {
        self.add_with_origins(kind, fields, remarks, Vec::new());
    }

    pub(super) fn add_with_origins(
        &mut self,
        kind: Kind,
        mut fields: Value,
        remarks: Vec<Remark>,
        origins: Vec<String>,
    ) {
        if is_closed(kind, &remarks) {
            close(&mut fields);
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
            remarks,
        };
        self.resources.entry(kind).or_default().push(resource);
    }

    /// The fields of the resources that have been added so far.
    pub(super) fn all(&self, kind: Kind) -> impl Iterator<Item = &Value> {
        let resources = self.resources.get(&kind).into_iter().flatten();
        resources.map(|resource| &resource.fields)
    }

    /// The places of all remarks, by their text and by whether they may restrict access.
    fn places_of_remarks(&self) -> PlacesOfRemarks<'_> {
        let resources = self.resources.values().flatten();
        let mut places = PlacesOfRemarks::new();
        for remark in resources
            .flat_map(|resource| &resource.remarks)
            .chain(&self.remarks)
        {
            places
                .entry((&remark.text, remark.may_restrict_access))
                .or_default()
                .insert(&remark.place);
        }
        places
    }

    /// Lists each remark once, in the order of the source.
    pub(super) fn report(&self, notes: &mut Notes) {
        let mut remarks = Vec::from_iter(self.places_of_remarks());
        remarks.sort_by_key(|(_, places)| places.first().copied());
        for ((text, may_restrict_access), places) in remarks {
            let Some(first) = places.first() else {
                continue;
            };
            let text = format!("{text}{}", further_places(first, &places));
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
        let mut unwritten = self.places_of_remarks();
        write_remarks(&mut out, 0, &self.remarks, &mut unwritten);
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
                write_remarks(&mut out, RESOURCE_INDENT, &resource.remarks, &mut unwritten);
                if is_closed(*kind, &resource.remarks) {
                    out.comment(RESOURCE_INDENT, HOW_TO_OPEN);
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

/// Whether a route with these remarks returns 500.
pub(super) fn closes_route(remarks: &[Remark]) -> bool {
    remarks.iter().any(|remark| remark.may_restrict_access)
}

fn is_closed(kind: Kind, remarks: &[Remark]) -> bool {
    kind == Kind::Route && closes_route(remarks)
}

/// Puts a plugin in front that returns 500. The route stays whole, so that removing this plugin opens it. Plugins of
/// the service and global ones run earlier, so a translation lists those that may respond on the route instead.
fn close(route: &mut Value) {
    let body = "The configuration of this route is incomplete.\n";
    let mut plugins = vec![json!({"name": "mock", "config": {"status": 500, "body": body}})];
    if let Some(Value::Array(others)) = route.get_mut("plugins") {
        plugins.append(others);
    }
    route["plugins"] = Value::Array(plugins);
}

pub(super) fn valid_name(wish: &str) -> String {
    let words = wish
        .split(|letter: char| !letter.is_ascii_alphanumeric())
        .filter(|word| !word.is_empty());
    let mut name = Vec::from_iter(words).join("-").to_ascii_lowercase();
    name.truncate(MAX_NAME_LENGTH);
    match name.trim_end_matches('-') {
        "" => "default".to_owned(),
        name => name.to_owned(),
    }
}

/// The fields with `${…}` escaped. That depends on the kind, because the source of a module has no variables.
fn escaped(kind: Kind, fields: Value) -> Value {
    let list = kind.list_name();
    let mut bundle = json!({});
    bundle[list] = Value::Array(vec![fields]);
    escape_variables(&mut bundle);
    bundle[list][0].take()
}

/// Writes a note only at its first resource. The reason for a 500 stands at each route that it closes.
fn write_remarks<'a>(
    out: &mut YamlWriter,
    indent: usize,
    remarks: &'a [Remark],
    unwritten: &mut PlacesOfRemarks<'a>,
) {
    for Remark {
        place,
        text,
        may_restrict_access,
    } in remarks
    {
        if *may_restrict_access {
            out.comment(indent, &format!("{}: {text}", place.short()));
        } else if let Some(places) = unwritten.remove(&(text.as_str(), false)) {
            out.comment(
                indent,
                &format!(
                    "{}: {text}{}",
                    place.short(),
                    further_places(place, &places)
                ),
            );
        }
    }
}

/// Returns a text such as ` (also site.conf:9)`, or an empty one if `named` is the only place.
fn further_places(named: &Place, places: &BTreeSet<&Place>) -> String {
    let mut others = places.iter().filter(|place| **place != named);
    let listed = Vec::from_iter(
        others
            .by_ref()
            .take(MAX_FURTHER_PLACES)
            .map(|place| place.short()),
    )
    .join(", ");
    match others.count() {
        0 if listed.is_empty() => listed,
        0 => format!(" (also {listed})"),
        more => format!(" (also {listed} and {more} more)"),
    }
}
