//! The syntax tree that YAML, JSON and TOML are parsed into before validation. Every key and value
//! records its source position.
//!
//! ```
//! # use dgate_model as dgate;
//! use dgate::config::{Format, Span, parse};
//!
//! let tree = parse("proxy:\n  listen: 127.0.0.1:80\n", Format::Yaml).expect("valid YAML");
//! let listen = tree.at("/proxy/listen").expect("is there");
//! assert_eq!(listen.span, Span::new(2, 11));
//! ```

use super::diagnostic::{Diagnostic, Span, join, shortened, steps};

/// Maximum nesting of lists and maps. It also limits recursion over a tree.
pub const MAX_DEPTH: usize = 64;

/// The maximum nesting depth of free-form data in a resource. It is below the general limit to
/// leave room for the six levels that a bundle in a configuration file can add.
pub const MAX_DATA_DEPTH: usize = MAX_DEPTH - 8;

/// A parsed value and its source position.
#[derive(Clone, Debug, PartialEq)]
pub struct Node {
    /// The position at which the value starts in the source.
    pub span: Span,
    /// The parsed value.
    pub value: Value,
}

/// The value of a [`Node`]. The variants mirror the JSON types, but distinguish integers from
/// floats.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// A null value.
    Null,
    /// A boolean.
    Bool(bool),
    /// A signed 64-bit integer.
    Int(i64),
    /// An integer greater than `i64::MAX`.
    UInt(u64),
    /// A finite floating-point number.
    Float(f64),
    /// A string.
    String(String),
    /// A list.
    List(Vec<Node>),
    /// A map with unique keys, in source order.
    Map(Vec<(Key, Node)>),
}

/// The key of a map entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Key {
    /// The text of the key.
    pub text: String,
    /// The key's position in the source.
    pub span: Span,
}

impl Key {
    fn without_span(text: &str) -> Self {
        Self {
            text: text.to_owned(),
            span: Span::NONE,
        }
    }
}

impl Node {
    /// Creates a node with no source position.
    pub const fn new(value: Value) -> Self {
        Self {
            span: Span::NONE,
            value,
        }
    }

    /// Returns the value for `key`, or `None` if the key is absent or this node is not a map.
    pub fn get(&self, key: &str) -> Option<&Node> {
        self.entry(key).map(|(_, node)| node)
    }

    /// Returns the key and value of a map entry, or `None` if the key is absent or this node is not
    /// a map.
    pub fn entry(&self, key: &str) -> Option<(&Key, &Node)> {
        let Value::Map(entries) = &self.value else {
            return None;
        };
        entries
            .iter()
            .find(|(k, _)| k.text == key)
            .map(|(k, node)| (k, node))
    }

    /// The node at a JSON pointer (RFC 6901) relative to this one. The empty pointer means this
    /// node.
    pub fn at(&self, pointer: &str) -> Option<&Node> {
        steps(pointer).try_fold(self, |node, step| match &node.value {
            Value::List(items) => items.get(step.parse::<usize>().ok()?),
            _ => node.get(&step),
        })
    }

    /// The mutable version of [`Self::at`].
    pub fn at_mut(&mut self, pointer: &str) -> Option<&mut Node> {
        steps(pointer).try_fold(self, |node, step| match &mut node.value {
            Value::List(items) => items.get_mut(step.parse::<usize>().ok()?),
            Value::Map(entries) => {
                let found = entries.iter_mut().find(|(key, _)| key.text == step);
                found.map(|(_, node)| node)
            }
            _ => None,
        })
    }

    /// Removes the entries that `keep` rejects, if this is a map.
    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&str, &Node) -> bool) {
        if let Value::Map(entries) = &mut self.value {
            entries.retain(|(key, node)| keep(&key.text, node));
        }
    }

    /// Creates a diagnostic at `pointer`, using the source position of that node or its nearest
    /// existing ancestor.
    pub fn diagnose(&self, pointer: &str, detail: impl Into<String>) -> Diagnostic {
        let mut ancestor = pointer;
        let span = loop {
            match (self.at(ancestor), ancestor.rsplit_once('/')) {
                (Some(node), _) => break node.span,
                (None, Some((parent, _))) => ancestor = parent,
                (None, None) => break self.span,
            }
        };
        Diagnostic::new(pointer, span, detail)
    }

    /// Returns the node's value if it is a string.
    pub fn as_str(&self) -> Option<&str> {
        match &self.value {
            Value::String(text) => Some(text),
            _ => None,
        }
    }

    /// Sets the value at `path`. Missing parents and parents of another type are replaced with
    /// maps.
    // Internal API, used by `dgate-admin` and other DGate crates.
    #[doc(hidden)]
    pub fn set(&mut self, path: &[&str], node: Node) {
        let Some((step, rest)) = path.split_first() else {
            *self = node;
            return;
        };
        if !matches!(self.value, Value::Map(_)) {
            *self = Node::new(Value::Map(Vec::new()));
        }
        let Value::Map(entries) = &mut self.value else {
            return;
        };
        let found = entries.iter().position(|(key, _)| key.text == *step);
        let at = found.unwrap_or_else(|| {
            entries.push((Key::without_span(step), Node::new(Value::Null)));
            entries.len() - 1
        });
        entries[at].1.set(rest, node);
    }

    /// Converts the tree to plain JSON.
    pub fn to_json(&self) -> serde_json::Value {
        use serde_json::Value as Json;
        match &self.value {
            Value::Null => Json::Null,
            Value::Bool(b) => Json::Bool(*b),
            Value::Int(n) => Json::from(*n),
            Value::UInt(n) => Json::from(*n),
            Value::Float(n) => Json::from(*n),
            Value::String(text) => Json::String(text.clone()),
            Value::List(items) => items.iter().map(Node::to_json).collect(),
            Value::Map(all) => all.iter().map(|(k, n)| (&k.text, n.to_json())).collect(),
        }
    }

    /// Converts a JSON value to a tree without source positions.
    pub fn from_json(json: &serde_json::Value) -> Self {
        use serde_json::Value as Json;
        Self::new(match json {
            Json::Null => Value::Null,
            Json::Bool(b) => Value::Bool(*b),
            Json::Number(number) => Value::from_number(number),
            Json::String(text) => Value::String(text.clone()),
            Json::Array(items) => Value::List(items.iter().map(Self::from_json).collect()),
            Json::Object(entries) => Value::Map(
                entries
                    .iter()
                    .map(|(k, v)| (Key::without_span(k), Self::from_json(v)))
                    .collect(),
            ),
        })
    }
}

impl Value {
    /// Checks that a number written as an integer fits in 64 bits, because it would otherwise be
    /// rounded silently.
    ///
    /// # Errors
    /// Returns an error message if the integer is out of range.
    pub(crate) fn check_integer_range(self, text: &str) -> Result<Self, String> {
        match self {
            // `-0` is a floating-point number in JSON, although it looks like an integer.
            Self::Float(n) if n != 0.0 && !text.contains(['.', 'e', 'E']) => Err(format!(
                "the integer `{}` is beyond 64 bits: put it in quotes to use it as a string",
                shortened(text)
            )),
            number => Ok(number),
        }
    }

    /// Converts a JSON number. Integers of up to 64 bits stay integers.
    pub(crate) fn from_number(number: &serde_json::Number) -> Self {
        if let Some(n) = number.as_i64() {
            Self::Int(n)
        } else if let Some(n) = number.as_u64() {
            Self::UInt(n)
        } else {
            Self::Float(number.as_f64().unwrap_or_default())
        }
    }
}

/// Whether a field at the top of a file is ignored: `$schema` is for editors, and `x-…` holds YAML
/// anchors.
pub(crate) fn is_extension(name: &str) -> bool {
    name == "$schema" || name.starts_with("x-")
}

/// Receives each item of `documents` as soon as it is parsed, so that the whole list is never in
/// memory.
pub(crate) type Sink<'a> = &'a mut dyn FnMut(Node);

/// Whether the items of the list at `pointer` go to a [`Sink`].
pub(crate) fn is_streamed(pointer: &str) -> bool {
    matches!(pointer, "/documents" | "/resources/documents")
}

/// The error for a duplicate key.
pub(crate) fn duplicate(pointer: &str, key: &Key, first: Span) -> Diagnostic {
    let detail = format!("duplicate key `{}`, first given at {first}", key.text);
    Diagnostic::new(join(pointer, &key.text), key.span, detail)
}

/// The error for a document whose nesting exceeds [`MAX_DEPTH`].
pub(crate) fn too_deep(span: Span) -> Diagnostic {
    Diagnostic::new("", span, format!("nested deeper than {MAX_DEPTH} levels"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::{Format, parse};
    use serde_json::json;
    use std::path::Path;

    #[test]
    fn json_survives_a_round_trip() {
        let value = json!({"a": [1, -2, u64::MAX, 1.5, "x", null, true], "b/c": {"~": {}}});
        assert_eq!(Node::from_json(&value).to_json(), value);
    }

    #[test]
    fn finds_nodes_by_pointer() {
        let tree = Node::from_json(&json!({"a": [{"b/c": 1}], "": 2}));
        for (pointer, found) in [
            ("/a/0/b~1c", Some(json!(1))),
            ("/", Some(json!(2))),
            ("/a/1", None),
            ("/a/x", None),
            ("/a/0/b~1c/d", None),
        ] {
            assert_eq!(tree.at(pointer).map(Node::to_json), found, "{pointer}");
        }
    }

    #[test]
    fn errors_about_missing_values_have_the_position_of_the_parent() {
        let tree = parse("a:\n  b: 1\n", Format::Yaml).expect("valid");
        assert_eq!(tree.diagnose("/a/b", "").span, Some(Span::new(2, 6)));
        assert_eq!(tree.diagnose("/a/c/d", "").span, Some(Span::new(2, 3)));
        assert_eq!(tree.diagnose("/x", "").span, Some(Span::new(1, 1)));
    }

    #[test]
    fn selects_the_format_by_extension() {
        for (path, format) in [
            ("dgate.yaml", Some(Format::Yaml)),
            ("a/b.YML", Some(Format::Yaml)),
            ("x.json", Some(Format::Json)),
            ("x.toml", Some(Format::Toml)),
            ("x.ts", None),
            ("yaml", None),
        ] {
            assert_eq!(Format::from_path(Path::new(path)), format, "{path}");
        }
    }
}
