//! A collection: a named set of documents in a namespace, with their schema.

use super::declared::Declared;
use super::{default_namespace, field_error, is_default};
use crate::input::{Diagnostic, NAME, Node};
use dgate_core::json_schema::{CompiledSchema, SchemaOptions, recursion_problem};
use dgate_core::units::Duration;
use jsonschema::Validator;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

/// Document timestamps have millisecond precision.
const MIN_TTL: std::time::Duration = std::time::Duration::from_millis(1);

/// A set of documents, which modules use through `dgate/state`.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Collection {
    /// The collection's namespace. Default: `default`.
    #[serde(default = "default_namespace")]
    #[schemars(regex(pattern = NAME))]
    pub namespace: String,
    /// The collection's name.
    #[schemars(regex(pattern = NAME))]
    pub name: String,
    /// JSON Schema for each document's `data`. `$schema` selects a draft from 4 to 2020-12, by
    /// default 2020-12. External references are not allowed. Schema changes apply only to later
    /// writes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schema: Option<Json>,
    /// Which modules can read the collection: `private` for modules in the same namespace, `public`
    /// for all modules. Default `private`.
    #[serde(default)]
    pub visibility: Visibility,
    /// How long a document lives after its last write, at least `1ms`. Each write can override this
    /// value. By default, documents do not expire.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<Duration>,
    /// What a restore does with documents that were changed or deleted after the backup:
    /// `overwrite` lets `dgate restore --overwrite` reset them, and `keep_newer` keeps these changes
    /// without an option. Default `overwrite`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub on_restore: OnRestore,
    /// Makes the collection a queue, whose documents are messages for a module that `consumes` it.
    /// Only an empty collection can become a queue or stop being one. Default `false`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub queue: bool,
    /// The maximum number of messages in a queue, including dead letters. Further sends fail.
    /// Default 100,000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub max_messages: Option<u64>,
    /// Set this to `false` to allow a queue on a gateway without storage, which loses the messages
    /// when it stops. Default `true`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub durable: Option<bool>,
    /// Labels for filtering lists. Modules can also read them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub tags: Vec<String>,
    /// The user's original form of the fields that serde would serialize differently.
    #[serde(skip)]
    pub(super) declared: Declared,
}

/// Which modules can read a collection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Visibility {
    /// Only modules in the same namespace can read and write the collection.
    #[default]
    Private,
    /// Modules in any namespace can read the collection.
    Public,
}

/// What a restore does with a collection's documents that were changed after the backup.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OnRestore {
    /// The restore fails, unless it has `--overwrite` or `--keep-newer`.
    #[default]
    Overwrite,
    /// Changed documents are kept, and deleted ones stay deleted. Use this for revocations,
    /// counters and idempotency records.
    KeepNewer,
}

impl Collection {
    pub(crate) const DEFAULT_MAX_MESSAGES: u64 = 100_000;

    /// Compiles the collection's JSON Schema, or returns `None` if it has none. Cache the result,
    /// because compilation time grows with the schema's size.
    ///
    /// # Errors
    /// Returns an error message if the schema is invalid.
    pub fn validator(&self) -> Result<Option<Validator>, String> {
        let Some(schema) = &self.schema else {
            return Ok(None);
        };
        dgate_core::json_schema::compile(schema, false).map(Some)
    }

    pub fn max_messages(&self) -> u64 {
        self.max_messages.unwrap_or(Self::DEFAULT_MAX_MESSAGES)
    }

    /// Whether the collection is a queue that must survive a restart.
    pub fn needs_storage(&self) -> bool {
        self.queue && self.durable != Some(false)
    }

    /// Returns a message if the schema is too recursive for a new write.
    pub fn recursion_problem(&self) -> Option<&'static str> {
        self.schema.as_ref().and_then(recursion_problem)
    }

    pub(super) fn check(&self, node: &Node, prefix: &str) -> Vec<Diagnostic> {
        let mut found = Vec::new();
        if let Some(schema) = &self.schema
            && let Err(error) = CompiledSchema::new(schema, SchemaOptions::default())
        {
            let detail = format!("is not a valid JSON Schema: {error}");
            found.push(field_error(node, prefix, "schema", detail));
        }
        if self.ttl.is_some_and(|ttl| ttl.get() < MIN_TTL) {
            let detail = "must be at least 1ms: omit it if documents do not expire";
            found.push(field_error(node, prefix, "ttl", detail));
        }
        let queue_fields = [
            ("max_messages", self.max_messages.is_some()),
            ("durable", self.durable.is_some()),
        ];
        for (field, is_set) in queue_fields {
            if is_set && !self.queue {
                let detail = "applies only to a queue: add `queue: true`, or remove this field";
                found.push(field_error(node, prefix, field, detail));
            }
        }
        if self.queue && self.on_restore != OnRestore::default() {
            let detail =
                "does not apply to a queue, whose messages a restore always keeps: remove it";
            found.push(field_error(node, prefix, "on_restore", detail));
        }
        found
    }
}
