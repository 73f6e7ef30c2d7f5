//! Validates URL-encoded bodies, whose fields are written like query parameters.

use super::field::{Field, Syntax, check_interpretations, parse_json};
use super::shape::{Shape, ShapeCache, Types};
use crate::document::{Document, entries, items};
use crate::media::is_json;
use crate::schema::{InvalidValue, SchemaId, Schemas};
use dgate_core::query;
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The rules for converting a URL-encoded form to a JSON object.
pub(crate) struct Form {
    /// The JSON types that the schema allows for each field.
    shape: Arc<Shape>,
    /// The serialization style of each field listed in `encoding`.
    syntaxes: BTreeMap<String, Syntax>,
    /// The fields whose values are JSON documents.
    json_fields: BTreeSet<String>,
    /// The fields that are checked even if they are blank: required ones, and strings with a
    /// `minLength`.
    non_blank_fields: BTreeSet<String>,
}

impl Form {
    /// Reads a Media Type Object. Returns `None` unless its schema describes fields.
    pub(crate) fn new<'a>(
        document: &Document<'a>,
        media: &'a Value,
        shapes: &mut ShapeCache,
    ) -> Option<Self> {
        let mut form = Self {
            shape: shapes.get(document, &[&media["schema"]], 0),
            syntaxes: BTreeMap::new(),
            json_fields: BTreeSet::new(),
            non_blank_fields: BTreeSet::new(),
        };
        if !form.shape.allows(Types::OBJECT) {
            document.warn(media, "the schema of a form must describe an object");
            return None;
        }
        for schema in document.with_inherited(&media["schema"]) {
            let names = items(&schema["required"]).iter().filter_map(Value::as_str);
            form.non_blank_fields.extend(names.map(str::to_owned));
            for (name, property) in entries(&schema["properties"]) {
                let parts = document.with_inherited(property);
                if parts
                    .iter()
                    .any(|part| part["minLength"].as_u64() > Some(0))
                {
                    form.non_blank_fields.insert(name.clone());
                }
            }
        }
        for (name, encoding) in entries(&media["encoding"]) {
            form.syntaxes
                .insert(name.clone(), Syntax::for_form(encoding));
            if encoding["contentType"].as_str().is_some_and(is_json) {
                form.json_fields.insert(name.clone());
            }
        }
        Some(form)
    }

    /// Converts `body` to JSON and validates it. Ambiguous values, such as `7`, are tried as
    /// different types.
    pub(crate) fn check(
        &self,
        schemas: &Schemas,
        schema: &SchemaId,
        body: &str,
    ) -> Result<(), InvalidValue> {
        let mut root = Field::default();
        for pair in query::parameters(body) {
            self.insert(&mut root, &pair.name(), pair.raw_value);
        }
        let result = self.check_fields(schemas, schema, &root);
        if result.is_ok() {
            return result;
        }
        // A browser sends blank inputs too, and frameworks treat an optional one as absent.
        let count = root.children.len();
        root.children.retain(|name, field| {
            field.values != [""]
                || !field.children.is_empty()
                || self.non_blank_fields.contains(name)
                || !self.shape.properties.contains_key(name)
        });
        if root.children.len() == count {
            return result;
        }
        self.check_fields(schemas, schema, &root)
    }

    fn check_fields(
        &self,
        schemas: &Schemas,
        schema: &SchemaId,
        root: &Field<'_>,
    ) -> Result<(), InvalidValue> {
        let default_syntax = Syntax::for_form(&Value::Null);
        check_interpretations(schemas, schema, |interpretation| {
            let mut object = Map::new();
            for (name, field) in &root.children {
                let syntax = self.syntaxes.get(name).copied().unwrap_or(default_syntax);
                let value = self.parse_json_field(name, field).unwrap_or_else(|| {
                    field.to_json(self.shape.property(name), syntax, interpretation)
                });
                object.insert(name.clone(), value);
            }
            Value::Object(object)
        })
    }

    /// Adds an undecoded form value to the tree of fields.
    fn insert<'r>(&self, root: &mut Field<'r>, name: &str, raw: &'r str) {
        let properties = &self.shape.properties;
        if properties.contains_key(name) {
            return root.child(name).values.push(raw);
        }
        // An exploded object's properties appear as top-level form fields, so nest them under that
        // object.
        let parent = self.syntaxes.iter().find(|(parent, syntax)| {
            syntax.explode && self.shape.property(parent).properties.contains_key(name)
        });
        if let Some((parent, _)) = parent {
            return root.child(parent).child(name).values.push(raw);
        }
        let (name, brackets) = name.split_at(name.find('[').unwrap_or(name.len()));
        root.child(name).insert(brackets, raw);
    }

    fn parse_json_field(&self, name: &str, field: &Field<'_>) -> Option<Value> {
        match field.values[..] {
            [raw] if self.json_fields.contains(name) && field.children.is_empty() => {
                parse_json(&query::decode(raw)).ok()
            }
            _ => None,
        }
    }
}
