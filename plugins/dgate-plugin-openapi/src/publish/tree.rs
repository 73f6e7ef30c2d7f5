//! Edits JSON text without changing the order of its fields. Only the objects on the way to a change
//! are parsed, so a large document costs little more than its text.

use crate::document::{MAX_REFERENCE_CHAIN, reference_pointer};
use bytes::Bytes;
use indexmap::IndexMap;
use serde_json::Value;
use serde_json::value::RawValue;

pub(super) type Fields<'a> = IndexMap<String, Node<'a>>;

pub(super) enum Node<'a> {
    /// An unchanged part of the source.
    Source(&'a RawValue),
    Object(Fields<'a>),
    Array(Vec<Node<'a>>),
    Scalar(Value),
    /// A string that consists of the gateway's address and this path.
    GatewayUrl(String),
}

impl From<Value> for Node<'_> {
    fn from(value: Value) -> Self {
        match value {
            Value::Object(fields) => {
                let fields = fields.into_iter();
                Self::Object(fields.map(|(name, value)| (name, value.into())).collect())
            }
            Value::Array(items) => Self::Array(items.into_iter().map(Self::from).collect()),
            scalar => Self::Scalar(scalar),
        }
    }
}

impl<'a> Node<'a> {
    /// An object with one field.
    pub(super) fn with_field(name: &str, value: Self) -> Self {
        Self::Object(Fields::from([(name.to_owned(), value)]))
    }

    /// The fields, if this is an object.
    pub(super) fn fields(&mut self) -> Option<&mut Fields<'a>> {
        if let Self::Source(source) = *self {
            let fields: IndexMap<String, &RawValue> = serde_json::from_str(source.get()).ok()?;
            let fields = fields.into_iter();
            *self = Self::Object(
                fields
                    .map(|(name, raw)| (name, Self::Source(raw)))
                    .collect(),
            );
        }
        match self {
            Self::Object(fields) => Some(fields),
            _ => None,
        }
    }

    /// A field's value. A missing field is added as an empty object.
    pub(super) fn field_or_empty(&mut self, name: &str) -> Option<&mut Self> {
        let entry = self.fields()?.entry(name.to_owned());
        Some(entry.or_insert_with(|| Self::Object(Fields::new())))
    }

    /// The node at a JSON pointer that leads through objects.
    pub(super) fn at(&mut self, pointer: &str) -> Option<&mut Self> {
        pointer.split('/').skip(1).try_fold(self, |node, key| {
            let name = key.replace("~1", "/").replace("~0", "~");
            node.fields()?.get_mut(&name)
        })
    }

    /// A copy of the value at a JSON pointer, or null.
    pub(super) fn value_at(&mut self, pointer: &str) -> Value {
        self.at(pointer).map_or(Value::Null, |node| node.to_value())
    }

    /// Follows any `$ref` from `pointer`, and returns the pointer of its end.
    pub(super) fn resolve(&mut self, mut pointer: String) -> Option<String> {
        for _ in 0..MAX_REFERENCE_CHAIN {
            let Value::String(reference) = self.at(&pointer)?.value_at("/$ref") else {
                return Some(pointer);
            };
            pointer = reference_pointer(&reference)?.into_owned();
        }
        None
    }

    fn to_value(&self) -> Value {
        match self {
            Self::Source(source) => serde_json::from_str(source.get()).unwrap_or_default(),
            Self::Object(fields) => {
                let fields = fields.iter();
                fields
                    .map(|(name, node)| (name.clone(), node.to_value()))
                    .collect()
            }
            Self::Array(items) => items.iter().map(Self::to_value).collect(),
            Self::Scalar(value) => value.clone(),
            Self::GatewayUrl(path) => path.as_str().into(),
        }
    }

    /// Writes the JSON text, in pieces between which the gateway's address belongs.
    pub(super) fn to_pieces(&self) -> Vec<Bytes> {
        let mut pieces = Vec::new();
        let mut text = String::new();
        self.write(&mut text, &mut pieces);
        pieces.push(text.into_boxed_str().into_boxed_bytes().into());
        pieces
    }

    fn write(&self, text: &mut String, pieces: &mut Vec<Bytes>) {
        match self {
            Self::Source(source) => text.push_str(source.get()),
            Self::Scalar(value) => text.push_str(&value.to_string()),
            Self::Object(fields) => {
                text.push('{');
                for (index, (name, node)) in fields.iter().enumerate() {
                    let separator = if index == 0 { "" } else { "," };
                    text.extend([separator, "\"", &escape(name), "\":"]);
                    node.write(text, pieces);
                }
                text.push('}');
            }
            Self::Array(items) => {
                text.push('[');
                for (index, node) in items.iter().enumerate() {
                    text.push_str(if index == 0 { "" } else { "," });
                    node.write(text, pieces);
                }
                text.push(']');
            }
            Self::GatewayUrl(path) => {
                text.push('"');
                pieces.push(Bytes::copy_from_slice(text.as_bytes()));
                *text = format!("{}\"", escape(path));
            }
        }
    }
}

/// The content of a JSON string, without its quotes.
pub(super) fn escape(text: &str) -> String {
    let quoted = Value::from(text).to_string();
    quoted[1..quoted.len() - 1].to_owned()
}
