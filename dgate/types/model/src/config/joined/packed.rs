//! A compact representation of parsed documents. A file may contain very many documents, and a
//! syntax tree takes five times the memory of its JSON.

use super::source_files::for_each_span;
use crate::input::{Format, Node, Span, Value, parse};

/// A document stored as a JSON string, with the source positions of its keys and values.
pub struct PackedDocument {
    json: Box<str>,
    spans: Box<[[u32; 2]]>,
}

impl PackedDocument {
    pub(super) fn new(mut node: Node) -> Self {
        let mut json = String::new();
        let mut spans = Vec::new();
        write(&node, &mut json);
        for_each_span(&mut node, &mut |span| {
            spans.push([span.line, span.col].map(|n| u32::try_from(n).unwrap_or(0)))
        });
        Self {
            json: json.as_str().into(),
            spans: spans.as_slice().into(),
        }
    }

    /// The document as JSON on one line.
    pub fn json(&self) -> &str {
        &self.json
    }

    /// Rebuilds the syntax tree with its original positions.
    pub fn unpack(&self) -> Node {
        let mut node = parse(&self.json, Format::Json).unwrap_or(Node::new(Value::Null));
        let mut spans = self.spans.iter();
        for_each_span(&mut node, &mut |span| {
            let [line, col] = spans.next().copied().unwrap_or_default();
            *span = Span::new(line as usize, col as usize);
        });
        node
    }
}

/// Serializes a tree, preserving field order so that it matches the stored positions.
fn write(node: &Node, json: &mut String) {
    match &node.value {
        Value::List(items) => {
            json.push('[');
            for (at, item) in items.iter().enumerate() {
                json.extend((at > 0).then_some(','));
                write(item, json);
            }
            json.push(']');
        }
        Value::Map(entries) => {
            json.push('{');
            for (at, (key, value)) in entries.iter().enumerate() {
                json.extend((at > 0).then_some(','));
                *json += &serde_json::Value::from(&*key.text).to_string();
                json.push(':');
                write(value, json);
            }
            json.push('}');
        }
        _ => *json += &node.to_json().to_string(),
    }
}
