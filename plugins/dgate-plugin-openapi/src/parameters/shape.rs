//! Summarizes a schema as a `Shape`: the JSON types that it allows for a value, its properties and
//! its items. URLs and forms contain only strings, so the shape decides whether `7` is a number, a
//! string or a list with one item.

use crate::document::{Document, NodeId, entries, items, node_id, one_or_many};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

/// Beyond these limits, the types of values are guessed.
const MAX_DEPTH: usize = 8;
const MAX_SHAPES: usize = 100_000;

/// The shape of a value without a schema.
static UNTYPED: Shape = Shape {
    types: Types::ALL,
    literals: BTreeSet::new(),
    properties: BTreeMap::new(),
    additional_properties: None,
    items: None,
};

/// A set of JSON types.
#[derive(Clone, Copy)]
pub(super) struct Types(u8);

impl Types {
    pub(super) const STRING: Self = Self(1);
    pub(super) const INTEGER: Self = Self(2);
    pub(super) const FRACTION: Self = Self(4);
    pub(super) const BOOLEAN: Self = Self(8);
    /// Any of the types above.
    pub(super) const SCALAR: Self = Self(15);
    pub(super) const NULL: Self = Self(16);
    pub(super) const ARRAY: Self = Self(32);
    pub(super) const OBJECT: Self = Self(64);
    const NUMBER: Self = Self(Self::INTEGER.0 | Self::FRACTION.0);
    const ALL: Self = Self(u8::MAX);

    fn from_name(name: &Value) -> Self {
        match name.as_str() {
            Some("string") => Self::STRING,
            Some("integer") => Self::INTEGER,
            Some("number") => Self::NUMBER,
            Some("boolean") => Self::BOOLEAN,
            Some("null") => Self::NULL,
            Some("array") => Self::ARRAY,
            Some("object") => Self::OBJECT,
            _ => Self::ALL,
        }
    }

    /// The union of the types that the schemas mention.
    fn from_schemas(schemas: &[&Value]) -> Self {
        let mut bits = 0;
        for schema in schemas {
            let names = one_or_many(&schema["type"]);
            for name in names {
                bits |= Self::from_name(name).0;
            }
            if schema["nullable"] == true {
                bits |= Self::NULL.0;
            }
            let implied = [
                ("enum", Self::SCALAR),
                ("const", Self::SCALAR),
                ("items", Self::ARRAY),
                ("properties", Self::OBJECT),
            ];
            for (keyword, types) in implied {
                if names.is_empty() && schema.get(keyword).is_some() {
                    bits |= types.0;
                }
            }
        }
        // A schema that names no type other than null is treated as unconstrained.
        if bits & !Self::NULL.0 == 0 {
            Self::ALL
        } else {
            Self(bits)
        }
    }
}

pub(super) struct Shape {
    types: Types,
    /// The strings in `enum` and `const`, if other types are permitted too.
    pub(super) literals: BTreeSet<String>,
    pub(super) properties: BTreeMap<String, Arc<Shape>>,
    additional_properties: Option<Arc<Shape>>,
    items: Option<Arc<Shape>>,
}

impl Shape {
    /// Whether any of these types is permitted.
    pub(super) fn allows(&self, types: Types) -> bool {
        self.types.0 & types.0 != 0
    }

    pub(super) fn item(&self) -> &Self {
        self.items.as_deref().unwrap_or(&UNTYPED)
    }

    pub(super) fn property(&self, name: &str) -> &Self {
        let declared = self
            .properties
            .get(name)
            .or(self.additional_properties.as_ref());
        declared.map_or(&UNTYPED, Arc::as_ref)
    }
}

/// Builds shapes and caches them by their schemas and nesting depth.
#[derive(Default)]
pub(crate) struct ShapeCache(HashMap<(Vec<NodeId>, usize), Arc<Shape>>);

impl ShapeCache {
    /// The shape of a value that may match any of `schemas`, at nesting level `depth`.
    pub(super) fn get<'a>(
        &mut self,
        document: &Document<'a>,
        schemas: &[&'a Value],
        depth: usize,
    ) -> Arc<Shape> {
        let is_within_limits = depth <= MAX_DEPTH && self.0.len() < MAX_SHAPES;
        let schemas = if is_within_limits { schemas } else { &[] };
        let key = (schemas.iter().copied().map(node_id).collect(), depth);
        if let Some(known) = self.0.get(&key) {
            return known.clone();
        }
        let parts =
            document.reachable_schemas(schemas, &["allOf", "anyOf", "oneOf", "then", "else"]);
        let types = Types::from_schemas(&parts);
        let mut literals = BTreeSet::new();
        let mut properties = BTreeMap::<&String, Vec<&Value>>::new();
        let mut additional_schemas = Vec::new();
        let mut item_schemas = Vec::new();
        for part in parts {
            if types.0 != Types::STRING.0 {
                let values = items(&part["enum"]).iter().chain(part.get("const"));
                literals.extend(values.filter_map(Value::as_str).map(str::to_owned));
            }
            for (name, property) in entries(&part["properties"]) {
                properties.entry(name).or_default().push(property);
            }
            additional_schemas.extend(part.get("additionalProperties"));
            additional_schemas
                .extend(entries(&part["patternProperties"]).map(|(_, schema)| schema));
            item_schemas.extend(items(&part["prefixItems"]).iter().chain(part.get("items")));
        }
        let mut nested = |schemas: &[&'a Value]| self.get(document, schemas, depth + 1);
        let shape = Arc::new(Shape {
            types,
            literals,
            properties: properties
                .into_iter()
                .map(|(name, schemas)| (name.clone(), nested(&schemas)))
                .collect(),
            additional_properties: (!additional_schemas.is_empty())
                .then(|| nested(&additional_schemas)),
            items: (!item_schemas.is_empty()).then(|| nested(&item_schemas)),
        });
        self.0.insert(key, shape.clone());
        shape
    }
}
