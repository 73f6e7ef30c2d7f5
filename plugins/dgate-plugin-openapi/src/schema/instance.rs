//! The JSON representation that the validator reads. JSON Schema calls such a value an *instance*.
//!
//! Building and freeing a `serde_json::Value` costs more than validating it, because each key and
//! string is copied, and each object is a B-tree. An instance borrows its strings from the request
//! body instead, and stores an object as a list.

use dgate_core::json_schema::are_items_unique;
use jsonschema::JsonType;
use jsonschema::json::{Array, Json, Node, NodeIdentity, Object, cmp};
use serde::de::{self, Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Number, Value};
use std::borrow::Cow;
use std::{fmt, iter, ptr, slice};

/// Larger objects are sorted by key, so that neither a lookup nor the search for repeated keys
/// compares all keys.
const MAX_UNSORTED_MEMBERS: usize = 16;
/// Most objects have at most this many members, so their list is allocated once.
const INITIAL_MEMBERS: usize = 8;

/// Selects [`Instance`] as the validator's input type.
pub(super) struct BorrowedJson;

pub(super) struct Instance<'a> {
    content: Content<'a>,
    /// The value that this instance was converted from. Without it, each validation error would
    /// contain a copy of the instance.
    source: Option<&'a Value>,
}

enum Content<'a> {
    Null,
    Bool(bool),
    Number(Number),
    String(Cow<'a, str>),
    Array(Vec<Instance<'a>>),
    Object(Members<'a>),
}

type Member<'a> = (Cow<'a, str>, Instance<'a>);

pub(super) struct Members<'a>(Vec<Member<'a>>);

impl<'a> Instance<'a> {
    /// Parses JSON text. Accepts nothing that `JsonBody::parse` rejects.
    pub(super) fn parse(json: &'a [u8]) -> Option<Self> {
        serde_json::from_str(std::str::from_utf8(json).ok()?).ok()
    }

    /// Creates an object with one member.
    pub(super) fn wrap(self, key: &'a str) -> Self {
        Content::Object(Members(vec![(key.into(), self)])).into()
    }
}

impl<'a> From<Content<'a>> for Instance<'a> {
    fn from(content: Content<'a>) -> Self {
        Self {
            content,
            source: None,
        }
    }
}

impl<'a> From<&'a Value> for Instance<'a> {
    fn from(value: &'a Value) -> Self {
        let content = match value {
            Value::Null => Content::Null,
            Value::Bool(flag) => Content::Bool(*flag),
            Value::Number(number) => Content::Number(number.clone()),
            Value::String(text) => Content::String(text.into()),
            Value::Array(items) => Content::Array(items.iter().map(Self::from).collect()),
            Value::Object(map) => {
                let members = map.iter().map(|(key, child)| (key.into(), child.into()));
                Content::Object(Members::new(members.collect()))
            }
        };
        Self {
            content,
            source: Some(value),
        }
    }
}

impl<'a> Members<'a> {
    fn new(mut members: Vec<Member<'a>>) -> Self {
        if members.len() > MAX_UNSORTED_MEMBERS {
            members.sort_unstable_by(|(left, _), (right, _)| left.cmp(right));
        }
        Self(members)
    }

    fn is_sorted(&self) -> bool {
        self.0.len() > MAX_UNSORTED_MEMBERS
    }

    fn find(&self, key: &str) -> Option<&Instance<'a>> {
        let index = if self.is_sorted() {
            self.0.binary_search_by_key(&key, |(name, _)| name).ok()
        } else {
            self.0.iter().position(|(name, _)| name == key)
        };
        Some(&self.0[index?].1)
    }

    fn has_repeated_key(&self) -> bool {
        if self.is_sorted() {
            return self.0.windows(2).any(|pair| pair[0].0 == pair[1].0);
        }
        let mut members = self.0.iter().enumerate();
        members.any(|(index, (key, _))| self.0[..index].iter().any(|(other, _)| other == key))
    }
}

impl<'de> Deserialize<'de> for Instance<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ContentVisitor).map(Self::from)
    }
}

/// An object's key. It is copied only if it contains escape sequences.
#[derive(serde::Deserialize)]
struct Key<'a>(#[serde(borrow)] Cow<'a, str>);

struct ContentVisitor;

impl<'de> Visitor<'de> for ContentVisitor {
    type Value = Content<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Self::Value, E> {
        Ok(Content::Null)
    }

    fn visit_bool<E>(self, flag: bool) -> Result<Self::Value, E> {
        Ok(Content::Bool(flag))
    }

    fn visit_i64<E>(self, number: i64) -> Result<Self::Value, E> {
        Ok(Content::Number(number.into()))
    }

    fn visit_u64<E>(self, number: u64) -> Result<Self::Value, E> {
        Ok(Content::Number(number.into()))
    }

    fn visit_f64<E>(self, number: f64) -> Result<Self::Value, E> {
        Ok(Number::from_f64(number).map_or(Content::Null, Content::Number))
    }

    fn visit_borrowed_str<E>(self, text: &'de str) -> Result<Self::Value, E> {
        Ok(Content::String(text.into()))
    }

    fn visit_str<E>(self, text: &str) -> Result<Self::Value, E> {
        Ok(Content::String(text.to_owned().into()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self::Value, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element()? {
            list.push(item);
        }
        Ok(Content::Array(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self::Value, A::Error> {
        let mut members = Vec::new();
        while let Some(Key(key)) = entries.next_key()? {
            if key.starts_with("$serde_json::") {
                return Err(de::Error::custom("reserved key"));
            }
            if members.is_empty() {
                members.reserve(INITIAL_MEMBERS);
            }
            members.push((key, entries.next_value()?));
        }
        let members = Members::new(members);
        if members.has_repeated_key() {
            return Err(de::Error::custom("repeated key"));
        }
        Ok(Content::Object(members))
    }
}

impl Json for BorrowedJson {
    type Node<'a> = &'a Instance<'a>;
    type PreparedKey = String;
    type StringBuffer = ();

    const ACYCLIC: bool = true;

    fn prepare_key(key: &str) -> String {
        key.to_owned()
    }

    fn with_string_node<T>((): &mut (), text: &str, f: impl FnOnce(Self::Node<'_>) -> T) -> T {
        f(&Content::String(text.into()).into())
    }
}

impl<'a> Node<'a, BorrowedJson> for &'a Instance<'a> {
    type Object = &'a Members<'a>;
    type Array = &'a [Instance<'a>];
    type Number = &'a Number;

    fn as_object(&self) -> Option<Self::Object> {
        match &self.content {
            Content::Object(members) => Some(members),
            _ => None,
        }
    }

    fn as_array(&self) -> Option<Self::Array> {
        match &self.content {
            Content::Array(items) => Some(items),
            _ => None,
        }
    }

    fn as_string(&self) -> Option<Cow<'a, str>> {
        match &self.content {
            Content::String(text) => Some(Cow::Borrowed(text)),
            _ => None,
        }
    }

    fn as_number(&self) -> Option<Self::Number> {
        match &self.content {
            Content::Number(number) => Some(number),
            _ => None,
        }
    }

    fn as_boolean(&self) -> Option<bool> {
        match self.content {
            Content::Bool(flag) => Some(flag),
            _ => None,
        }
    }

    fn is_null(&self) -> bool {
        matches!(self.content, Content::Null)
    }

    fn json_type(&self) -> JsonType {
        match self.content {
            Content::Null => JsonType::Null,
            Content::Bool(_) => JsonType::Boolean,
            Content::Number(_) => JsonType::Number,
            Content::String(_) => JsonType::String,
            Content::Array(_) => JsonType::Array,
            Content::Object(_) => JsonType::Object,
        }
    }

    fn string_length_within(&self, min: u64, max: u64) -> Option<bool> {
        let text = self.as_string()?;
        let limits = min..=max;
        // A character takes one to four bytes, so counting is rarely necessary.
        let bytes = text.len() as u64;
        let is_certain = limits.contains(&bytes) && limits.contains(&bytes.div_ceil(4));
        Some(is_certain || limits.contains(&(text.chars().count() as u64)))
    }

    // The default implementation would copy the instance for each value of an `enum`.
    fn equals_value(&self, expected: &Value) -> bool {
        match (&self.content, expected) {
            (Content::Null, Value::Null) => true,
            (Content::Bool(flag), Value::Bool(expected)) => flag == expected,
            (Content::Number(number), Value::Number(expected)) => {
                cmp::equal_numbers(number, expected)
            }
            (Content::String(text), Value::String(expected)) => text == expected,
            (Content::Array(items), Value::Array(expected)) => {
                items.len() == expected.len()
                    && iter::zip(items, expected).all(|(item, other)| item.equals_value(other))
            }
            (Content::Object(members), Value::Object(expected)) => {
                members.0.len() == expected.len()
                    && expected.iter().all(|(key, other)| {
                        members
                            .find(key)
                            .is_some_and(|child| child.equals_value(other))
                    })
            }
            _ => false,
        }
    }

    fn to_value(&self) -> Cow<'a, Value> {
        if let Some(source) = self.source {
            return Cow::Borrowed(source);
        }
        let copy = |child: &'a Instance<'a>| child.to_value().into_owned();
        Cow::Owned(match &self.content {
            Content::Null => Value::Null,
            Content::Bool(flag) => Value::Bool(*flag),
            Content::Number(number) => Value::Number(number.clone()),
            Content::String(text) => Value::from(&**text),
            Content::Array(items) => items.iter().map(copy).collect(),
            Content::Object(members) => members
                .members()
                .map(|(key, child)| (key, copy(child)))
                .collect(),
        })
    }

    fn identity(&self) -> Option<NodeIdentity> {
        Some(NodeIdentity::new(
            ptr::from_ref::<Instance<'_>>(self).addr(),
        ))
    }
}

impl<'a> Object<'a, BorrowedJson> for &'a Members<'a> {
    type Node = &'a Instance<'a>;
    type MemberName = &'a str;
    type MembersIter = MembersIter<'a>;

    fn len(&self) -> usize {
        self.0.len()
    }

    fn get(&self, key: &String) -> Option<Self::Node> {
        self.find(key)
    }

    fn members(&self) -> MembersIter<'a> {
        MembersIter(self.0.iter())
    }
}

pub(super) struct MembersIter<'a>(slice::Iter<'a, Member<'a>>);

impl<'a> Iterator for MembersIter<'a> {
    type Item = (&'a str, &'a Instance<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        self.0.next().map(|(key, child)| (&**key, child))
    }
}

impl<'a> Array<'a, BorrowedJson> for &'a [Instance<'a>] {
    type Node = &'a Instance<'a>;
    type ElementsIter = slice::Iter<'a, Instance<'a>>;

    fn len(&self) -> usize {
        <[Instance<'_>]>::len(self)
    }

    fn elements(&self) -> Self::ElementsIter {
        self.iter()
    }

    // The default implementation would copy the items' strings, and can take quadratic time.
    fn is_unique(&self) -> bool {
        are_items_unique::<BorrowedJson>(self.iter())
    }
}
