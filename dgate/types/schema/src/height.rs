//! Measures a schema's *height*: the longest chain of subschemas that it applies to the same value,
//! through `$ref`, `allOf` and similar keywords. For example, `{"allOf": [{"not": {}}]}` has a
//! height of 3. `guard` derives the validator's stack size from the height. The *breadth* counts
//! the subschemas of all chains that start at one subschema, and so measures the work for one value.

use crate::{children, count_objects};
use jsonschema::{Draft, ReferencingError, Registry, Uri, uri};
use serde_json::Value;
use std::collections::{HashMap, HashSet};
use std::ptr;

const REFERENCE_KEYWORDS: [&str; 3] = ["$ref", "$dynamicRef", "$recursiveRef"];
/// The base URI that `jsonschema` gives to a schema without `$id`.
const DEFAULT_BASE_URI: &str = "json-schema:///";
/// The validator stops when a circular reference enters its target again with the same value. Until
/// then, it can pass a cycle once for each target in the cycle. References have small stack frames,
/// so this many passes count as one.
const PASSES_PER_STEP: usize = 64;

/// The maximum height and breadth of a schema's subschemas.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Extent {
    pub(crate) height: usize,
    pub(crate) breadth: usize,
}

/// Measures a valid schema, in time proportional to its size.
pub(crate) fn measure(schema: &Value) -> Extent {
    match Graph::from_schema(schema) {
        Ok(graph) => graph.extent(),
        // The compiler has indexed the same schema, so this is not expected.
        Err(_) => Extent {
            height: count_objects(schema),
            breadth: count_objects(schema),
        },
    }
}

/// Indexes a schema's `$id`s and anchors as the compiler does. Also returns the schema's URI.
pub(crate) fn index_references(
    root: &Value,
) -> Result<(Registry<'_>, Uri<String>), ReferencingError> {
    let draft = Draft::default().detect(root);
    let resource = draft.create_resource_ref(root);
    let base_uri = uri::from_str(resource.id().unwrap_or(DEFAULT_BASE_URI))?;
    let registry = Registry::new()
        .draft(draft)
        .retrieve_known_draft_meta_schemas(true)
        .add(base_uri.as_str(), resource)?
        .prepare()?;
    Ok((registry, base_uri))
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Vertex {
    Schema(*const Value),
    /// Leads to all schemas with the same dynamic anchor, because the target of a dynamic reference
    /// depends on the path to it. The number identifies the anchor's name.
    DynamicAnchor(usize),
}

/// Links each subschema to the subschemas that it applies to the same value.
#[derive(Default)]
struct Graph {
    indexes: HashMap<Vertex, usize>,
    anchor_numbers: HashMap<String, usize>,
    successors: Vec<Vec<usize>>,
}

impl Graph {
    /// Resolves references with the compiler's own resolver, which knows `$id` and anchors.
    fn from_schema(root: &Value) -> Result<Self, ReferencingError> {
        let draft = Draft::default().detect(root);
        let resource = draft.create_resource_ref(root);
        let (registry, base_uri) = index_references(root)?;
        let resolver = registry.resolver(base_uri).in_subresource(resource)?;

        let mut graph = Self::default();
        let mut visited = HashSet::new();
        let mut pending = vec![(root, resolver, draft)];
        while let Some((schema, resolver, draft)) = pending.pop() {
            let Some(keywords) = schema.as_object() else {
                continue;
            };
            if !visited.insert(ptr::from_ref(schema)) {
                continue;
            }
            let vertex = Vertex::Schema(schema);
            if let Some(name) = dynamic_anchor(schema) {
                let anchor = graph.anchor_vertex(name);
                graph.link(anchor, vertex);
            }
            for (keyword, value) in keywords {
                for child in subschemas(keyword, value) {
                    if applies_to_same_value(keyword) {
                        graph.link(vertex, Vertex::Schema(child));
                    }
                    let draft = draft.detect(child);
                    // The compiler has accepted the schema, so it never reaches a broken part.
                    if let Ok(resolver) = resolver.in_subresource(draft.create_resource_ref(child))
                    {
                        pending.push((child, resolver, draft));
                    }
                }
                if REFERENCE_KEYWORDS.contains(&keyword.as_str())
                    && let Some(reference) = value.as_str()
                    && let Ok(target) = resolver.lookup(reference)
                {
                    let target_vertex = match dynamic_anchor(target.contents()) {
                        Some(name) if reference.ends_with(&format!("#{name}")) => {
                            graph.anchor_vertex(name)
                        }
                        _ => Vertex::Schema(target.contents()),
                    };
                    graph.link(vertex, target_vertex);
                    pending.push(target.into_inner());
                }
            }
        }
        Ok(graph)
    }

    fn anchor_vertex(&mut self, name: &str) -> Vertex {
        let next = self.anchor_numbers.len();
        Vertex::DynamicAnchor(*self.anchor_numbers.entry(name.to_owned()).or_insert(next))
    }

    fn link(&mut self, from: Vertex, to: Vertex) {
        let from = self.index(from);
        let to = self.index(to);
        self.successors[from].push(to);
    }

    fn index(&mut self, vertex: Vertex) -> usize {
        *self.indexes.entry(vertex).or_insert_with(|| {
            self.successors.push(Vec::new());
            self.successors.len() - 1
        })
    }

    fn extent(&self) -> Extent {
        let mut search = ChainSearch {
            successors: &self.successors,
            open: Vec::new(),
            states: vec![Progress::Unvisited; self.successors.len()],
            largest: Extent {
                height: 1,
                breadth: 1,
            },
        };
        for vertex in 0..self.successors.len() {
            search.visit(vertex);
        }
        search.largest
    }
}

#[derive(Clone, Copy)]
enum Progress {
    Unvisited,
    /// The vertex has this position in [`ChainSearch::open`].
    Open(usize),
    Measured(Extent),
}

/// Finds the longest chain with Tarjan's algorithm for strongly connected components, so that the
/// vertices of a cycle are measured together. The search is recursive, so it needs the compiler's
/// stack.
struct ChainSearch<'g> {
    successors: &'g [Vec<usize>],
    /// The visited vertices whose component is incomplete.
    open: Vec<usize>,
    states: Vec<Progress>,
    largest: Extent,
}

impl ChainSearch<'_> {
    /// Returns the lowest position in `open` that `vertex` leads to, or `None` if it is measured.
    fn visit(&mut self, vertex: usize) -> Option<usize> {
        match self.states[vertex] {
            Progress::Unvisited => {}
            Progress::Open(position) => return Some(position),
            Progress::Measured(_) => return None,
        }
        let position = self.open.len();
        self.open.push(vertex);
        self.states[vertex] = Progress::Open(position);
        let mut lowest = position;
        for &successor in &self.successors[vertex] {
            lowest = lowest.min(self.visit(successor).unwrap_or(position));
        }
        if lowest < position {
            return Some(lowest);
        }
        let component = self.open.split_off(position);
        self.measure(&component);
        None
    }

    /// Measures a single vertex, or all vertices of a cycle.
    fn measure(&mut self, component: &[usize]) {
        let mut height_below = 0;
        let mut breadth = component.len();
        for &member in component {
            for &successor in &self.successors[member] {
                if let Progress::Measured(below) = self.states[successor] {
                    height_below = height_below.max(below.height);
                    breadth = breadth.saturating_add(below.breadth);
                }
            }
        }
        let passes = component.len().div_ceil(PASSES_PER_STEP);
        let height = height_below.saturating_add(component.len().saturating_mul(passes));
        for &member in component {
            self.states[member] = Progress::Measured(Extent { height, breadth });
        }
        self.largest.height = self.largest.height.max(height);
        self.largest.breadth = self.largest.breadth.max(breadth);
    }
}

/// Returns the name of a schema's dynamic anchor. The anchor of draft 2019-09 has an empty name.
fn dynamic_anchor(schema: &Value) -> Option<&str> {
    if schema["$recursiveAnchor"] == true {
        return Some("");
    }
    schema["$dynamicAnchor"].as_str()
}

fn applies_to_same_value(keyword: &str) -> bool {
    matches!(
        keyword,
        "allOf"
            | "anyOf"
            | "dependencies"
            | "dependentSchemas"
            | "else"
            | "if"
            | "not"
            | "oneOf"
            | "then"
    )
}

/// Returns the schemas in a keyword's value, for any draft.
fn subschemas<'a>(keyword: &str, value: &'a Value) -> Vec<&'a Value> {
    match keyword {
        "items" if value.is_array() => children(value).collect(),
        "$defs" | "allOf" | "anyOf" | "definitions" | "dependencies" | "dependentSchemas"
        | "oneOf" | "patternProperties" | "prefixItems" | "properties" => children(value).collect(),
        "additionalItems"
        | "additionalProperties"
        | "contains"
        | "else"
        | "if"
        | "items"
        | "not"
        | "propertyNames"
        | "then"
        | "unevaluatedItems"
        | "unevaluatedProperties" => vec![value],
        _ => Vec::new(),
    }
}
