//! Converts the string values of a parameter or form field to JSON, so that a schema can validate
//! them.
//!
//! `Syntax` describes how the value is serialized, and `Shape` lists the JSON types that its schema
//! allows. For example, `ids=1,2` becomes `[1, 2]` if the schema expects an array of integers.

use super::shape::{Shape, Types};
use crate::paths;
use crate::schema::{InvalidValue, SchemaId, Schemas};
use bytes::Bytes;
use dgate_core::content::JsonBody;
use dgate_core::{Error, query};
use http::HeaderMap;
use serde_json::{Map, Number, Value};
use std::borrow::Cow;
use std::collections::BTreeMap;

/// The maximum number of brackets that are interpreted in a name such as `a[b][0]`.
const MAX_NESTING: usize = 16;

#[derive(Clone, Copy)]
pub(super) enum Escaping {
    /// Percent-encoding, with `+` for a space.
    Form,
    Percent,
    /// Header values are only trimmed.
    None,
}

impl Escaping {
    pub(super) fn decode(self, raw: &str) -> Cow<'_, str> {
        match self {
            Self::Form => query::decode(raw),
            Self::Percent => paths::decode(raw),
            Self::None => raw.trim().into(),
        }
    }
}

/// How a parameter value is serialized.
#[derive(Clone, Copy)]
pub(super) struct Syntax {
    pub(super) escaping: Escaping,
    /// Separates the items within one string.
    pub(super) delimiter: Option<char>,
    /// Whether an object is written as `a=1,b=2` instead of `a,1,b,2`.
    pub(super) explode: bool,
}

impl Syntax {
    /// Reads `style` and `explode` of a query parameter or a form field.
    pub(super) fn for_form(definition: &Value) -> Self {
        let style = definition["style"].as_str().unwrap_or("form");
        let explode = definition["explode"].as_bool().unwrap_or(style == "form");
        let delimiter = match style {
            _ if explode => None,
            "deepObject" => None,
            "spaceDelimited" => Some(' '),
            "pipeDelimited" => Some('|'),
            _ => Some(','),
        };
        Self {
            escaping: Escaping::Form,
            delimiter,
            explode,
        }
    }

    fn split(self, raw: &str, interpretation: Interpretation) -> Vec<String> {
        match self.delimiter {
            None => vec![self.escaping.decode(raw).into_owned()],
            Some(_) if raw.is_empty() => Vec::new(),
            Some(delimiter @ (',' | '.' | ';')) if interpretation.keeps_escaped_delimiters => raw
                .split(delimiter)
                .map(|item| self.escaping.decode(item).into_owned())
                .collect(),
            Some(delimiter) if matches!(self.escaping, Escaping::None) => raw
                .split(delimiter)
                .map(|item| item.trim().to_owned())
                .collect(),
            Some(delimiter) => self
                .escaping
                .decode(raw)
                .split(delimiter)
                .map(str::to_owned)
                .collect(),
        }
    }
}

/// One interpretation of an ambiguous string, such as `7` as a number, string or list.
#[derive(Clone, Copy, Default)]
pub(super) struct Interpretation {
    prefers_strings: bool,
    prefers_lists: bool,
    /// By the specification, `%2C` is part of an item, but many clients also escape the delimiter.
    keeps_escaped_delimiters: bool,
}

/// Accepts a value if any interpretation of it is valid.
pub(super) fn check_interpretations(
    schemas: &Schemas,
    schema: &SchemaId,
    read: impl Fn(Interpretation) -> Value,
) -> Result<(), InvalidValue> {
    let result = schemas.check(schema, read(Interpretation::default()));
    // Try the other seven combinations of the three flags.
    let mut others = (1..8).map(|bits| Interpretation {
        prefers_strings: bits & 1 != 0,
        prefers_lists: bits & 2 != 0,
        keeps_escaped_delimiters: bits & 4 != 0,
    });
    if result.is_err()
        && others.any(|interpretation| schemas.check(schema, read(interpretation)).is_ok())
    {
        return Ok(());
    }
    result
}

/// The undecoded values that a request contains for one name.
#[derive(Default)]
pub(super) struct Field<'r> {
    pub(super) values: Vec<&'r str>,
    /// Nested fields by key. For `a[b]=1`, the field `a` has the child `b`.
    pub(super) children: BTreeMap<String, Field<'r>>,
}

impl<'r> Field<'r> {
    pub(super) fn is_empty(&self) -> bool {
        self.values.is_empty() && self.children.is_empty()
    }

    /// Adds a value. `brackets` is the end of its name, such as `[a][0]`, or is empty.
    pub(super) fn insert(&mut self, brackets: &str, raw: &'r str) {
        let mut field = self;
        for key in brackets.splitn(MAX_NESTING, '[').skip(1) {
            field = field.child(key.strip_suffix(']').unwrap_or(key));
        }
        field.values.push(raw);
    }

    pub(super) fn child(&mut self, key: &str) -> &mut Self {
        self.children.entry(key.to_owned()).or_default()
    }

    /// Converts the field to a JSON type that `shape` allows. If that is impossible, the value
    /// keeps its own type, so that the schema rejects it.
    pub(super) fn to_json(
        &self,
        shape: &Shape,
        syntax: Syntax,
        interpretation: Interpretation,
    ) -> Value {
        if self.children.is_empty() {
            if let [raw] = self.values[..]
                && let Some(value) = parse_single_value(raw, shape, syntax, interpretation)
            {
                return value;
            }
        } else if self.values.is_empty() && !self.is_list(shape) {
            let children = self.children.iter();
            return children
                .map(|(key, child)| {
                    (
                        key.clone(),
                        child.to_json(shape.property(key), syntax, interpretation),
                    )
                })
                .collect();
        }
        let mut list = Vec::new();
        for raw in &self.values {
            list.extend(
                syntax
                    .split(raw, interpretation)
                    .iter()
                    .map(|item| parse_scalar(item, shape.item(), interpretation)),
            );
        }
        for (key, child) in &self.children {
            if key.is_empty() {
                list.extend(
                    child
                        .split_array_items()
                        .iter()
                        .map(|item| item.to_json(shape.item(), syntax, interpretation)),
                );
            } else {
                list.push(child.to_json(shape.item(), syntax, interpretation));
            }
        }
        Value::Array(list)
    }

    fn is_list(&self, shape: &Shape) -> bool {
        let is_index = |key: &String| key.bytes().all(|byte| byte.is_ascii_digit());
        self.children.contains_key("")
            || shape.allows(Types::ARRAY) && self.children.keys().all(is_index)
    }

    /// Separates the items in `a[]=1&a[]=2` or `a[][id]=1&a[][id]=2`.
    fn split_array_items(&self) -> Vec<Self> {
        let single = |raw: &&'r str| Self {
            values: vec![*raw],
            children: BTreeMap::new(),
        };
        let mut list: Vec<_> = self.values.iter().map(single).collect();
        for (key, child) in &self.children {
            for (index, item) in child.split_array_items().into_iter().enumerate() {
                list.resize_with(list.len().max(index + 1), Self::default);
                *list[index].child(key) = item;
            }
        }
        list
    }
}

/// Converts a field's only string. Returns `None` if it is a list.
fn parse_single_value(
    raw: &str,
    shape: &Shape,
    syntax: Syntax,
    interpretation: Interpretation,
) -> Option<Value> {
    let value = parse_scalar(&syntax.escaping.decode(raw), shape, interpretation);
    let matches_shape = !value.is_string() || shape.allows(Types::SCALAR);
    if matches_shape && !interpretation.prefers_lists {
        return Some(value);
    }
    if shape.allows(Types::ARRAY) {
        return None;
    }
    Some(parse_delimited_object(raw, shape, syntax, interpretation).unwrap_or(value))
}

/// Parses an object written as `a,1,b,2` or `a=1,b=2`. Returns `None` if it is malformed or repeats
/// a key.
fn parse_delimited_object(
    raw: &str,
    shape: &Shape,
    syntax: Syntax,
    interpretation: Interpretation,
) -> Option<Value> {
    if !shape.allows(Types::OBJECT) || syntax.delimiter.is_none() {
        return None;
    }
    let parts = syntax.split(raw, interpretation);
    let mut parts = parts.iter().map(String::as_str);
    let mut object = Map::new();
    while let Some(part) = parts.next() {
        let (key, text) = if syntax.explode {
            part.split_once('=')?
        } else {
            (part, parts.next()?)
        };
        if object
            .insert(
                key.to_owned(),
                parse_scalar(text, shape.property(key), interpretation),
            )
            .is_some()
        {
            return None;
        }
    }
    Some(Value::Object(object))
}

fn parse_scalar(text: &str, shape: &Shape, interpretation: Interpretation) -> Value {
    if shape.allows(Types::STRING)
        && (interpretation.prefers_strings || shape.literals.contains(text))
    {
        return text.into();
    }
    if let Some(number) = parse_number(text, shape) {
        return Value::Number(number);
    }
    match text {
        // Python capitalizes booleans, and PHP sends digits.
        "true" | "True" | "1" if shape.allows(Types::BOOLEAN) => true.into(),
        "false" | "False" | "0" if shape.allows(Types::BOOLEAN) => false.into(),
        "" | "null" if shape.allows(Types::NULL) => Value::Null,
        _ if text.starts_with('{') && shape.allows(Types::OBJECT) => {
            parse_json(text).unwrap_or_else(|_| text.into())
        }
        _ => text.into(),
    }
}

fn parse_number(text: &str, shape: &Shape) -> Option<Number> {
    if !shape.allows(Types::INTEGER) {
        return None;
    }
    match text.parse::<i128>() {
        Ok(integer) => Number::from_i128(integer).or_else(|| Number::from_f64(integer as f64)),
        Err(_) if shape.allows(Types::FRACTION) => Number::from_f64(text.parse().ok()?),
        Err(_) => None,
    }
}

/// Parses JSON by the same rules as a body.
pub(super) fn parse_json(text: &str) -> Result<Value, Error> {
    JsonBody::new(&HeaderMap::new(), Bytes::copy_from_slice(text.as_bytes())).parse()
}
