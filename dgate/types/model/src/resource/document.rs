//! A document: a JSON value in a collection. Documents are in the store, not in a
//! [`State`](super::State).

use super::queue::Delivery;
use super::timestamp::optional_time;
use super::{default_namespace, field_error};
use crate::input::TIME_FORMAT;
use crate::input::{Diagnostic, NAME, Node};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use time::OffsetDateTime;

/// The maximum length of a document ID, in bytes.
pub const MAX_ID: usize = 256;

/// A JSON value with an id, which modules use through `dgate/state`.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Document {
    /// The namespace of the document's collection. Default: `default`.
    #[serde(default = "default_namespace")]
    #[schemars(regex(pattern = NAME))]
    pub namespace: String,
    /// The collection that contains the document.
    #[schemars(regex(pattern = NAME))]
    pub collection: String,
    /// The document's ID: 1 to 256 bytes without control characters.
    #[schemars(length(min = 1, max = 256))]
    pub id: String,
    /// The document's value, which must match the collection's schema.
    pub data: Json,
    /// When the document expires. By default, this is the time of the write plus the collection's
    /// `ttl`.
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        serialize_with = "time::serde::rfc3339::option::serialize",
        deserialize_with = "optional_time"
    )]
    #[schemars(with = "Option<String>", extend("format" = TIME_FORMAT))]
    pub expires_at: Option<OffsetDateTime>,
    /// The delivery state of a message in a queue. A message without it is due.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delivery: Option<Delivery>,
}

impl Document {
    /// Creates a document that uses its collection's `ttl` for expiry.
    pub fn new(
        namespace: impl Into<String>,
        collection: impl Into<String>,
        id: impl Into<String>,
        data: Json,
    ) -> Self {
        Self {
            namespace: namespace.into(),
            collection: collection.into(),
            id: id.into(),
            data,
            expires_at: None,
            delivery: None,
        }
    }

    pub(super) fn check(&self, node: &Node, prefix: &str) -> Vec<Diagnostic> {
        document_id_error(&self.id)
            .map(|detail| field_error(node, prefix, "id", detail))
            .into_iter()
            .collect()
    }
}

/// Returns an error message if `id` is not a valid document ID.
pub fn document_id_error(id: &str) -> Option<String> {
    if !(1..=MAX_ID).contains(&id.len()) {
        let length = id.len();
        return Some(format!("must have 1 to {MAX_ID} bytes, found {length}"));
    }
    id.contains(char::is_control)
        .then(|| "contains a control character".to_owned())
}
