//! Validates documents against their collection's JSON Schema.

use dgate_core::json_schema::{GuardedValidator, can_explain, can_list_errors};
use dgate_model::resource::{Collection, Document, Key, Stored};
use std::collections::HashMap;
use std::sync::Arc;

/// Compiled schemas by collection, each with the resource version that it was compiled from.
pub(crate) type SchemaCache = HashMap<Key, (Arc<Stored>, Option<Arc<CollectionSchema>>)>;

/// A collection's compiled schema.
pub(crate) struct CollectionSchema {
    validator: GuardedValidator,
}

/// A part of a document that does not match the schema.
pub(crate) struct Violation {
    pub(crate) pointer: String,
    pub(crate) detail: String,
}

impl CollectionSchema {
    /// Returns `None` if the collection has no schema.
    pub(crate) fn compile(collection: &Collection) -> Option<Self> {
        Some(Self {
            // The schema was validated when the collection was written.
            validator: GuardedValidator::new(collection.schema.as_ref()?, false).ok()?,
        })
    }

    /// Validates a document. The result is empty if the document is valid.
    pub(crate) fn violations(
        &self,
        collection: &Collection,
        document: &Document,
    ) -> Vec<Violation> {
        let name = &document.collection;
        let data = &document.data;
        self.validator.run(data, |validator| {
            if validator.is_valid(data) {
                return Vec::new();
            }
            let schema = collection.schema.as_ref();
            let Some(schema) = schema.filter(|schema| can_explain(schema, data)) else {
                return vec![Violation {
                    pointer: "/data".to_owned(),
                    detail: format!("does not match the schema of collection `{name}`"),
                }];
            };
            let errors = if can_list_errors(schema, data) {
                Vec::from_iter(validator.iter_errors(data))
            } else {
                Vec::from_iter(validator.validate(data).err())
            };
            errors
                .into_iter()
                .map(|error| Violation {
                    pointer: format!("/data{}", error.instance_path().as_str()),
                    detail: format!("{error} (schema of collection `{name}`)"),
                })
                .collect()
        })
    }
}
