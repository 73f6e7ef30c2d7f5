//! Parses YAML to a [`Node`] tree, with the core schema of YAML 1.2, anchors, aliases and merge
//! keys (`<<`). The expansion of aliases is limited.

mod hints;

use std::borrow::Cow;
use std::collections::HashMap;

use saphyr_parser::{Event, Marker, Parser, ScalarStyle, Tag};

use super::diagnostic::{Diagnostic, Span, join};
use super::tree::{Key, MAX_DEPTH, Node, Sink, Value, duplicate, is_streamed, too_deep};

/// The maximum amount of data that a document's aliases may copy, counted as string bytes plus
/// [`NODE_OVERHEAD_BYTES`] per node. It exceeds what real bundles need, while still bounding memory
/// use.
const MAX_ALIASED_BYTES: usize = 16 * 1024 * 1024;

/// The maximum ratio of aliased data to input size. It keeps the cost of many small inputs, such as
/// labels, proportional to their size.
const MAX_EXPANSION_RATIO: usize = 1024;

/// Parsing stops after this many errors, because each stores its full path.
const MAX_ERRORS: usize = 100;

/// The size of a node for [`MAX_ALIASED_BYTES`], without its text.
const NODE_OVERHEAD_BYTES: usize = 64;

/// The extra alias allowance per input byte for CLI files, in which thousands of routes may share a
/// list.
const ALIASED_PER_BYTE: usize = 32;

/// Parses a single YAML document. See [`super::parse`].
pub(crate) fn parse(text: &str) -> Result<Node, Vec<Diagnostic>> {
    let root = TreeBuilder::default().build(text)?.pop();
    Ok(root.unwrap_or(Node {
        span: Span::new(1, 1),
        value: Value::Null,
    }))
}

/// Parses all documents in a YAML stream. See [`super::parse_all`].
pub(super) fn parse_all(text: &str, sink: Sink<'_>) -> Result<Vec<Node>, Vec<Diagnostic>> {
    let build = TreeBuilder {
        sink: Some(sink),
        ..TreeBuilder::default()
    };
    build.build(text)
}

/// Builds trees from parser events, collecting recoverable errors.
#[derive(Default)]
struct TreeBuilder<'s> {
    roots: Vec<Node>,
    /// Receives streamed `documents` items. Without a sink, only one YAML document is allowed.
    sink: Option<Sink<'s>>,
    open: Vec<OpenCollection>,
    anchors: HashMap<usize, Anchored>,
    aliased_bytes: usize,
    max_aliased_bytes: usize,
    /// Each anchor keeps a copy of its value, so nested anchors multiply it without any alias.
    anchored_bytes: usize,
    max_anchored_bytes: usize,
    errors: Vec<Diagnostic>,
}

/// An open list or map.
struct OpenCollection {
    node: Node,
    /// The parser's anchor ID, or 0 if the collection has no anchor.
    anchor: usize,
    /// Whether the list's items are streamed to the sink.
    is_streamed: bool,
    /// Number of levels below this one.
    depth: usize,
    /// The map key whose value is expected next.
    key: Option<Key>,
    /// Whether that key is a merge key.
    merge: bool,
    /// The values of merge keys, which are added at the end of the map.
    merged: Vec<Node>,
    /// The position of the first occurrence of each key.
    seen: HashMap<String, Span>,
}

struct Anchored {
    node: Node,
    depth: usize,
    estimated_size: usize,
}

impl TreeBuilder<'_> {
    fn build(mut self, text: &str) -> Result<Vec<Node>, Vec<Diagnostic>> {
        let file_size = if self.sink.is_some() { text.len() } else { 0 };
        self.max_aliased_bytes = MAX_ALIASED_BYTES
            .min(text.len().saturating_mul(MAX_EXPANSION_RATIO))
            + file_size * ALIASED_PER_BYTE;
        self.max_anchored_bytes = self.max_aliased_bytes + text.len() * NODE_OVERHEAD_BYTES;
        if let Err(fatal) = self.read(text) {
            self.errors.push(fatal);
        }
        if self.errors.is_empty() {
            Ok(self.roots)
        } else {
            Err(self.errors)
        }
    }

    /// Parses the input to its end or to the first fatal error.
    fn read(&mut self, text: &str) -> Result<(), Diagnostic> {
        let span_of = |at: &Marker| Span::new(at.line().max(1), at.col() + 1);
        let mut has_document = false;
        let mut parser = Parser::new_from_str(text);
        while self.errors.len() < MAX_ERRORS
            && let Some(next) = parser.next_event()
        {
            let (event, range) = next.map_err(|error| {
                let detail = hints::describe(error.info());
                Diagnostic::new("", span_of(error.marker()), detail)
            })?;
            let span = span_of(&range.start);
            match event {
                Event::DocumentStart(_) if has_document && self.sink.is_none() => {
                    let detail =
                        "the file has more than one YAML document, but only one is supported";
                    return Err(Diagnostic::new("", span, detail));
                }
                Event::DocumentStart(_) => has_document = true,
                Event::Alias(id) => self.alias(id, span)?,
                Event::Scalar(text, style, anchor, tag) => {
                    self.scalar(text, style, anchor, tag.as_deref(), span)?;
                }
                Event::SequenceStart(id, _) => self.open(Value::List(Vec::new()), id, span)?,
                Event::MappingStart(id, _) => self.open(Value::Map(Vec::new()), id, span)?,
                Event::SequenceEnd | Event::MappingEnd => self.close()?,
                Event::Nothing | Event::StreamStart | Event::StreamEnd | Event::DocumentEnd => {}
            }
        }
        Ok(())
    }

    fn open(&mut self, value: Value, anchor: usize, span: Span) -> Result<(), Diagnostic> {
        if self.open.len() >= MAX_DEPTH {
            return Err(too_deep(span));
        }
        self.reject_as_key(span)?;
        // Only `documents` and `resources.documents`, at most two levels deep, are streamed.
        // Anchored values are not, because an alias needs the whole value.
        let is_streamed = self.sink.is_some()
            && self.open.len() <= 2
            && anchor == 0
            && self.open.iter().all(|parent| parent.anchor == 0)
            && is_streamed(&self.pointer());
        self.open.push(OpenCollection {
            node: Node { span, value },
            anchor,
            is_streamed,
            depth: 0,
            key: None,
            merge: false,
            merged: Vec::new(),
            seen: HashMap::new(),
        });
        Ok(())
    }

    fn close(&mut self) -> Result<(), Diagnostic> {
        let Some(mut closed) = self.open.pop() else {
            return Ok(());
        };
        for source in std::mem::take(&mut closed.merged) {
            self.merge(&mut closed, source);
        }
        match &mut closed.node.value {
            Value::List(items) => items.shrink_to_fit(),
            Value::Map(entries) => entries.shrink_to_fit(),
            _ => {}
        }
        self.add(closed.node, closed.anchor, closed.depth + 1)
    }

    fn alias(&mut self, id: usize, span: Span) -> Result<(), Diagnostic> {
        let Some(anchored) = self.anchors.get(&id) else {
            return Err(Diagnostic::new(
                "",
                span,
                "an alias inside the value that it refers to",
            ));
        };
        self.aliased_bytes += anchored.estimated_size;
        if self.aliased_bytes > self.max_aliased_bytes {
            let detail = format!(
                "aliases expand to more than {} KiB, the limit for a document of this size: use fewer aliases within anchors",
                self.max_aliased_bytes >> 10
            );
            return Err(Diagnostic::new("", span, detail));
        }
        if self.open.len() + anchored.depth > MAX_DEPTH {
            return Err(too_deep(span));
        }
        let node = anchored.node.clone();
        let depth = anchored.depth;
        if self.expects_key() {
            return match node.value {
                Value::String(text) => self.key(text, span, false),
                _ => Err(Diagnostic::new(self.pointer(), span, "a key must be text")),
            };
        }
        self.add(node, 0, depth)
    }

    fn scalar(
        &mut self,
        text: Cow<'_, str>,
        style: ScalarStyle,
        anchor: usize,
        tag: Option<&Tag>,
        span: Span,
    ) -> Result<(), Diagnostic> {
        let plain = style == ScalarStyle::Plain;
        if self.expects_key() {
            // yq and kustomize write `!!merge <<`.
            let is_merge = |tag: &Tag| tag.is_yaml_core_schema() && tag.suffix == "merge";
            let merge = tag.map_or(plain, is_merge) && text == "<<";
            if anchor != 0 {
                let node = Node {
                    span,
                    value: Value::String(text.clone().into_owned()),
                };
                self.store_anchor(&node, anchor, 0)?;
            }
            return self.key(text.into_owned(), span, merge);
        }
        let value = match resolve(&text, plain, tag) {
            Ok(value) => value,
            Err(detail) => {
                self.errors
                    .push(Diagnostic::new(self.pointer(), span, detail));
                Value::Null
            }
        };
        self.add(Node { span, value }, anchor, 0)
    }

    /// Adds a finished value with `depth` levels to the current list or map.
    fn add(&mut self, node: Node, anchor: usize, depth: usize) -> Result<(), Diagnostic> {
        self.reject_as_key(node.span)?;
        self.store_anchor(&node, anchor, depth)?;
        let Some(parent) = self.open.last_mut() else {
            self.roots.push(node);
            return Ok(());
        };
        parent.depth = parent.depth.max(depth);
        match (&mut parent.node.value, parent.key.take()) {
            (Value::List(items), _) => match &mut self.sink {
                Some(sink) if parent.is_streamed => sink(node),
                _ => items.push(node),
            },
            (Value::Map(_), Some(_)) if std::mem::take(&mut parent.merge) => {
                parent.merged.push(node)
            }
            (Value::Map(entries), Some(key)) => match parent.seen.get(&key.text) {
                Some(first) => {
                    let first = *first;
                    let error = duplicate(&self.pointer(), &key, first);
                    self.errors.push(error);
                }
                None => {
                    parent.seen.insert(key.text.clone(), key.span);
                    entries.push((key, node));
                }
            },
            _ => {}
        }
        Ok(())
    }

    fn key(&mut self, text: String, span: Span, merge: bool) -> Result<(), Diagnostic> {
        if let Some(parent) = self.open.last_mut() {
            parent.key = Some(Key { text, span });
            parent.merge = merge;
        }
        Ok(())
    }

    fn expects_key(&self) -> bool {
        let parent = self.open.last();
        parent.is_some_and(|o| o.key.is_none() && matches!(o.node.value, Value::Map(_)))
    }

    /// Rejects a list or map as a key.
    fn reject_as_key(&self, span: Span) -> Result<(), Diagnostic> {
        if self.expects_key() {
            return Err(Diagnostic::new(self.pointer(), span, "a key must be text"));
        }
        Ok(())
    }

    fn store_anchor(&mut self, node: &Node, anchor: usize, depth: usize) -> Result<(), Diagnostic> {
        if anchor == 0 {
            return Ok(());
        }
        let estimated_size = estimated_size(node);
        self.anchored_bytes += estimated_size;
        if self.anchored_bytes > self.max_anchored_bytes {
            let detail = format!(
                "anchors hold more than {} KiB, the limit for a document of this size: use fewer anchors within anchors",
                self.max_anchored_bytes >> 10
            );
            return Err(Diagnostic::new("", node.span, detail));
        }
        let anchored = Anchored {
            node: node.clone(),
            depth,
            estimated_size,
        };
        self.anchors.insert(anchor, anchored);
        Ok(())
    }

    /// Adds the missing entries from a merge key's value. The map's own entries take precedence,
    /// and so do earlier maps in a list.
    fn merge(&mut self, into: &mut OpenCollection, source: Node) {
        let sources = match source.value {
            Value::List(items) => items,
            _ => vec![source],
        };
        let Value::Map(entries) = &mut into.node.value else {
            return;
        };
        for source in sources {
            let Value::Map(merged_entries) = source.value else {
                let detail = "the value of a merge key `<<` must be a map or a list of maps";
                self.errors.push(Diagnostic::new("", source.span, detail));
                continue;
            };
            for (key, node) in merged_entries {
                if !into.seen.contains_key(&key.text) {
                    into.seen.insert(key.text.clone(), key.span);
                    entries.push((key, node));
                }
            }
        }
    }

    /// The pointer of the current value.
    fn pointer(&self) -> String {
        self.open.iter().fold(String::new(), |pointer, open| {
            match (&open.node.value, &open.key) {
                (Value::List(items), _) => join(&pointer, &items.len().to_string()),
                (_, Some(key)) => join(&pointer, &key.text),
                _ => pointer,
            }
        })
    }
}

fn estimated_size(node: &Node) -> usize {
    NODE_OVERHEAD_BYTES
        + match &node.value {
            Value::String(text) => text.len(),
            Value::List(items) => items.iter().map(estimated_size).sum(),
            Value::Map(entries) => entries
                .iter()
                .map(|(k, n)| k.text.len() + estimated_size(n))
                .sum(),
            _ => 0,
        }
}

/// The value of a scalar according to its tag, or to the core schema if it is plain (YAML 1.2.2,
/// 10.3.2).
fn resolve(text: &str, plain: bool, tag: Option<&Tag>) -> Result<Value, String> {
    let tag_name = match tag {
        None if plain => return core_schema_value(text),
        None => "str",
        Some(tag) if tag.is_yaml_core_schema() => tag.suffix.as_str(),
        Some(tag) if tag.handle.is_empty() && tag.suffix == "!" => "str",
        Some(tag) => return Err(format!("unknown tag `{}{}`", tag.handle, tag.suffix)),
    };
    let value = if tag_name == "str" {
        Value::String(text.to_owned())
    } else {
        core_schema_value(text)?
    };
    match (tag_name, value) {
        ("str", value @ Value::String(_))
        | ("null", value @ Value::Null)
        | ("bool", value @ Value::Bool(_))
        | ("int", value @ (Value::Int(_) | Value::UInt(_)))
        | ("float", value @ (Value::Float(_) | Value::Int(_) | Value::UInt(_))) => Ok(value),
        _ => Err(format!("invalid value `{text}` for the tag `!!{tag_name}`")),
    }
}

/// The value of a plain scalar in the core schema.
pub(crate) fn core_schema_value(text: &str) -> Result<Value, String> {
    Ok(match text {
        "" | "~" | "null" | "Null" | "NULL" => Value::Null,
        "true" | "True" | "TRUE" => Value::Bool(true),
        "false" | "False" | "FALSE" => Value::Bool(false),
        _ => match number(text) {
            Some(Value::Float(n)) if !n.is_finite() => return Err("a number must be finite".into()),
            Some(number) => number.check_integer_range(text)?,
            None => Value::String(text.to_owned()),
        },
    })
}

fn number(text: &str) -> Option<Value> {
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    if matches!(unsigned, ".inf" | ".Inf" | ".INF") || matches!(text, ".nan" | ".NaN" | ".NAN") {
        return Some(Value::Float(f64::NAN));
    }
    let radix = |digits: &str, radix| {
        // Rust's parser would also accept a sign here.
        if !digits.chars().next()?.is_digit(radix) {
            return None;
        }
        let n = u64::from_str_radix(digits, radix).ok()?;
        Some(i64::try_from(n).map_or(Value::UInt(n), Value::Int))
    };
    if let Some(octal) = text.strip_prefix("0o") {
        return radix(octal, 8);
    }
    if let Some(hex) = text.strip_prefix("0x") {
        return radix(hex, 16);
    }
    let digits = |s: &str| s.bytes().all(|b| b.is_ascii_digit());
    if !unsigned.is_empty() && digits(unsigned) {
        if let Ok(n) = text.parse::<i64>() {
            return Some(Value::Int(n));
        }
        if let Ok(n) = text.parse::<u64>() {
            return Some(Value::UInt(n));
        }
    }
    // [-+]? ( \. [0-9]+ | [0-9]+ ( \. [0-9]* )? ) ( [eE] [-+]? [0-9]+ )?
    let (mantissa, exponent) = match unsigned.split_once(['e', 'E']) {
        Some((mantissa, exponent)) => (mantissa, Some(exponent)),
        None => (unsigned, None),
    };
    let (integer_part, decimals) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let exponent = exponent.is_none_or(|e| {
        let e = e.strip_prefix(['-', '+']).unwrap_or(e);
        !e.is_empty() && digits(e)
    });
    let float = digits(integer_part) && digits(decimals) && exponent;
    if !float || (integer_part.is_empty() && decimals.is_empty()) {
        return None;
    }
    text.parse().ok().map(Value::Float)
}

#[cfg(test)]
mod tests;
