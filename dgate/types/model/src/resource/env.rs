//! The variables and bindings in a module's `env`, which are set by the module resource and by the
//! routes that use it.

use super::queue::QueueBinding;
use super::{Key, Kind};
use crate::input::NAME;
use dgate_core::units::Duration;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::BTreeMap;

/// Bindings indexed by variable name.
pub type Env = BTreeMap<String, EnvValue>;

/// A binding in a module's `env`.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EnvValue {
    /// The value of the named secret.
    Secret(String),
    /// The collection with this name, as a key-value store.
    Collection(String),
    /// A literal JSON value, such as a number, array or object.
    Json(serde_json::Value),
    /// A service binding: `fetch` calls the request handler of the module with this name.
    Module(String),
    /// A Cloudflare Workers binding that DGate does not support, such as `D1`. Using it throws an
    /// error that contains this string.
    Unsupported(String),
    /// A Workers Hyperdrive binding to the database whose URL is stored in the named secret.
    Hyperdrive(String),
    /// Sends messages to a queue.
    #[serde(untagged)]
    Queue(QueueBinding),
    /// A literal string.
    #[serde(untagged)]
    Text(String),
}

impl EnvValue {
    /// Returns the name of the secret that this binding exposes to the module.
    pub fn secret(&self) -> Option<&str> {
        match self {
            Self::Secret(name) | Self::Hyperdrive(name) => Some(name),
            _ => None,
        }
    }

    /// Returns the key of the resource that this binding refers to.
    pub fn needs(&self, namespace: &str) -> Option<Key> {
        match self {
            Self::Secret(name) | Self::Hyperdrive(name) => {
                Some(Key::new(Kind::Secret, namespace, name))
            }
            Self::Collection(name) => Some(Key::new(Kind::Collection, namespace, name)),
            Self::Queue(binding) => Some(Key::new(Kind::Collection, namespace, &binding.queue)),
            Self::Module(name) => Some(Key::new(Kind::Module, namespace, name)),
            Self::Text(_) | Self::Json(_) | Self::Unsupported(_) => None,
        }
    }
}

impl JsonSchema for EnvValue {
    fn schema_name() -> Cow<'static, str> {
        "EnvValue".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let mut delay = generator.subschema_for::<Duration>();
        let description = "With `queue`, the delay of the messages that are sent without one.";
        delay.insert("description".to_owned(), description.into());
        json_schema!({
            "description": "A string, or an object with one of these fields.",
            "type": ["object", "string"],
            "properties": {
                "secret": {"description": "A secret in the same namespace. The module receives the secret's value.", "type": "string", "pattern": NAME},
                "collection": {"description": "A collection in the same namespace, bound as a key-value store.", "type": "string", "pattern": NAME},
                "queue": {"description": "A queue in the same namespace, bound for `send`, `sendBatch` and `metrics`.", "type": "string", "pattern": NAME},
                "delay": delay,
                "json": {"description": "Any JSON value, such as a number, a list or an object."},
                "module": {"description": "A service binding to a module in the same namespace, called with `fetch`. Not allowed on a route.", "type": "string", "pattern": NAME},
                "hyperdrive": {"description": "A secret in the same namespace that contains a database URL. The module receives the URL's components, as with a Workers Hyperdrive binding.", "type": "string", "pattern": NAME},
                "unsupported": {"description": "A binding type that DGate does not support, such as `D1`. Using it throws an error.", "type": "string"},
            },
            "additionalProperties": false,
            "minProperties": 1,
            "if": {"required": ["delay"]},
            "then": {"required": ["queue"], "maxProperties": 2},
            "else": {"maxProperties": 1},
        })
    }
}
