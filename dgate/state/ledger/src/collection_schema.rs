//! Validates documents against their collection's JSON Schema.

use dgate_core::json_schema::{CompiledSchema, Instance, SchemaOptions};
use dgate_model::resource::{Collection, Document, Key, Stored};
use std::collections::HashMap;
use std::sync::Arc;

/// Compiled schemas by collection, each with the resource version that it was compiled from.
pub(crate) type SchemaCache = HashMap<Key, (Arc<Stored>, Option<Arc<CollectionSchema>>)>;

/// A collection's compiled schema.
pub(crate) struct CollectionSchema {
    schema: CompiledSchema,
}

/// A part of a document that does not match the schema.
pub(crate) struct Violation {
    pub(crate) pointer: String,
    pub(crate) detail: String,
}

impl CollectionSchema {
    /// Returns `None` if the collection has no schema.
    pub(crate) fn compile(collection: &Collection) -> Option<Self> {
        let options = SchemaOptions::default().quote_values();
        // The schema was validated when the collection was written.
        let schema = CompiledSchema::new(collection.schema.as_ref()?, options).ok()?;
        Some(Self { schema })
    }

    /// Validates a document. The result is empty if the document is valid.
    pub(crate) fn violations(&self, document: &Document) -> Vec<Violation> {
        let name = &document.collection;
        let errors = self.schema.errors(&Instance::from(&document.data));
        errors
            .into_iter()
            .map(|error| Violation {
                pointer: format!("/data{}", error.pointer),
                detail: format!("{} (schema of collection `{name}`)", error.message),
            })
            .collect()
    }
}
