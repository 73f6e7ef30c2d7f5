//! Serializes resources as a JSON bundle, the format of exports and backups.

use dgate_control::StoredDocument;
use dgate_model::resource::{Document, Key, Spec, Stored};
use serde_json::{Map, Value, json};
use std::sync::Arc;

/// Groups resources by kind into a bundle without documents.
pub(crate) fn resources_json<'a>(
    resources: impl Iterator<Item = (&'a Key, &'a Arc<Stored>)>,
    to_json: impl Fn(&Stored) -> Value,
) -> Map<String, Value> {
    let mut bundle = Map::new();
    for (key, stored) in resources {
        if let Value::Array(items) = bundle.entry(key.kind.plural()).or_insert(json!([])) {
            items.push(to_json(stored));
        }
    }
    bundle
}

/// Serializes a document as a single-line bundle item. The data is copied verbatim, because parsing
/// it would use many times more memory.
pub(crate) fn document_json(stored: &StoredDocument) -> String {
    let (collection, id) = stored.key.place();
    let mut document = Document::new(&*stored.key.namespace, collection, id, Value::Null);
    document.expires_at = stored.expires_at;
    document.delivery.clone_from(&stored.delivery);
    let mut fields = Spec::Document(Box::new(document)).to_json();
    if let Some(fields) = fields.as_object_mut() {
        fields.remove("data");
    }
    let mut text = fields.to_string();
    text.pop();
    format!(r#"{text},"data":{}}}"#, stored.data)
}
