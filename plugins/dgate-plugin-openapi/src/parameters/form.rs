//! Validates URL-encoded bodies, whose fields are written like query parameters.

use super::field::{Field, Syntax, check_interpretations, parse_json};
use super::shape::{Shape, Shapes, Types};
use crate::document::{Document, entries};
use crate::media::is_json;
use crate::schema::{InvalidValue, SchemaId, Schemas};
use dgate_core::query;
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(crate) struct Form {
    shape: Arc<Shape>,
    syntaxes: BTreeMap<String, Syntax>,
    json_fields: BTreeSet<String>,
}

impl Form {
    /// Reads a Media Type Object. Returns `None` unless its schema describes fields.
    pub(crate) fn new<'a>(
        document: &Document<'a>,
        media: &'a Value,
        shapes: &mut Shapes,
    ) -> Option<Self> {
        let mut form = Self {
            shape: shapes.get(document, &[&media["schema"]], 0),
            syntaxes: BTreeMap::new(),
            json_fields: BTreeSet::new(),
        };
        if !form.shape.allows(Types::OBJECT) {
            document.warn(media, "the schema of a form must describe an object");
            return None;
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
        let default_syntax = Syntax::for_form(&Value::Null);
        check_interpretations(schemas, schema, |interpretation| {
            let mut object = Map::new();
            for (name, field) in &root.children {
                let syntax = self.syntaxes.get(name).copied().unwrap_or(default_syntax);
                let value = self.json_value(name, field).unwrap_or_else(|| {
                    field.to_json(self.shape.property(name), syntax, interpretation)
                });
                object.insert(name.clone(), value);
            }
            Value::Object(object)
        })
    }

    fn insert<'r>(&self, root: &mut Field<'r>, name: &str, raw: &'r str) {
        let properties = &self.shape.properties;
        if properties.contains_key(name) {
            return root.child(name).values.push(raw);
        }
        // The properties of an exploded object are fields of the form.
        let owner = self.syntaxes.iter().find(|(owner, syntax)| {
            syntax.explode && self.shape.property(owner).properties.contains_key(name)
        });
        if let Some((owner, _)) = owner {
            return root.child(owner).child(name).values.push(raw);
        }
        let (name, brackets) = name.split_at(name.find('[').unwrap_or(name.len()));
        root.child(name).insert(brackets, raw);
    }

    fn json_value(&self, name: &str, field: &Field<'_>) -> Option<Value> {
        match field.values[..] {
            [raw] if self.json_fields.contains(name) && field.children.is_empty() => {
                parse_json(&query::decode(raw)).ok()
            }
            _ => None,
        }
    }
}
