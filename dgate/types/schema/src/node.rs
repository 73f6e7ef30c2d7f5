//! Reads an [`Instance`] for the `jsonschema` library, and limits the work of a check.
//!
//! The library cannot be interrupted, but it reaches every nested value through a [`Node`]. Each
//! such access takes a step from the check's [`Budget`]. When no steps are left, all containers
//! appear empty, so the library soon returns, and its result is discarded.

use crate::instance::{Instance, Token};
use crate::unique_items::are_items_unique;
use jsonschema::JsonType;
use jsonschema::json::{self, Json, NodeIdentity, cmp};
use serde_json::{Number, Value};
use std::borrow::Cow;
use std::cell::Cell;
use std::{iter, slice};

/// `uniqueItems` compares this many items first. Sorting a long array of one-digit numbers would
/// double the memory of a check, and such an array has an early duplicate.
const SAMPLED_ITEMS: usize = 4096;

/// The steps that a check may still take.
pub(crate) struct Budget(Cell<usize>);

impl Budget {
    pub(crate) fn new(steps: usize) -> Self {
        Self(Cell::new(steps))
    }

    pub(crate) fn spend(&self, steps: usize) {
        self.0.set(self.0.get().saturating_sub(steps));
    }

    pub(crate) fn is_exhausted(&self) -> bool {
        self.0.get() == 0
    }
}

/// Selects [`Node`] as the library's input type.
pub(crate) struct Nodes;

/// A value in an instance.
#[derive(Clone, Copy)]
pub(crate) struct Node<'a> {
    /// The value's own token, followed by the tokens of its content.
    tokens: &'a [Token<'a>],
    budget: &'a Budget,
}

/// The content of an array or an object.
#[derive(Clone, Copy)]
pub(crate) struct Container<'a> {
    node: Node<'a>,
    len: usize,
}

/// A member of an object or an item of an array.
#[derive(Clone, Copy)]
pub(crate) struct Child<'a> {
    pub(crate) index: usize,
    /// `None` for an item.
    pub(crate) key: Option<Node<'a>>,
    pub(crate) value: Node<'a>,
}

impl<'a> Node<'a> {
    pub(crate) fn new(instance: &'a Instance<'a>, budget: &'a Budget) -> Self {
        Self {
            tokens: &instance.tokens,
            budget,
        }
    }

    /// Identifies the node within its instance.
    pub(crate) fn address(self) -> usize {
        self.tokens.as_ptr().addr()
    }

    /// The text of a key or a string. It is empty for other values.
    pub(crate) fn text(self) -> &'a str {
        self.tokens[0].text()
    }

    pub(crate) fn is_scalar(self) -> bool {
        self.array().is_none() && self.object().is_none()
    }

    pub(crate) fn array(self) -> Option<Container<'a>> {
        match self.tokens[0] {
            Token::Array { len, .. } => Some(self.container(len)),
            _ => None,
        }
    }

    pub(crate) fn object(self) -> Option<Container<'a>> {
        match &self.tokens[0] {
            Token::Object { len, .. } => Some(self.container(*len)),
            Token::IndexedObject { index, .. } => Some(self.container(index.0.len())),
            _ => None,
        }
    }

    /// The items of an array. Other values have none.
    pub(crate) fn items(self) -> impl Iterator<Item = Child<'a>> {
        let items = self.array().into_iter().flat_map(Container::content);
        items.enumerate().map(|(index, value)| Child {
            index,
            key: None,
            value,
        })
    }

    /// The members of an object. Other values have none.
    pub(crate) fn members(self) -> impl Iterator<Item = Child<'a>> {
        let mut content = self.object().into_iter().flat_map(Container::content);
        (0..).map_while(move |index| {
            Some(Child {
                index,
                key: Some(content.next()?),
                value: content.next()?,
            })
        })
    }

    /// The value of an object's member.
    pub(crate) fn member(self, key: &str) -> Option<Self> {
        self.object()?.find(key)
    }

    fn container(self, len: usize) -> Container<'a> {
        let len = if self.budget.is_exhausted() { 0 } else { len };
        Container { node: self, len }
    }

    /// The value that starts at a position relative to this node's token.
    fn at(self, position: usize) -> Self {
        let end = position + self.tokens[position].size();
        Self {
            tokens: &self.tokens[position..end],
            budget: self.budget,
        }
    }
}

impl<'a> Container<'a> {
    fn content(self) -> Siblings<'a> {
        self.node.budget.spend(self.len);
        self.siblings()
    }

    fn siblings(self) -> Siblings<'a> {
        Siblings {
            rest: if self.len == 0 {
                &[]
            } else {
                &self.node.tokens[1..]
            },
            budget: self.node.budget,
        }
    }

    fn find(self, key: &str) -> Option<Node<'a>> {
        let tokens = self.node.tokens;
        self.node.budget.spend(1);
        if let Token::IndexedObject { index, .. } = &tokens[0] {
            let positions = &index.0[..self.len];
            let found = positions.binary_search_by_key(&key, |position| tokens[*position].text());
            return Some(self.node.at(positions[found.ok()?] + 1));
        }
        let mut members = Members(self.siblings());
        members.find_map(|(name, value)| (name == key).then_some(value))
    }
}

/// Iterates over consecutive values.
pub(crate) struct Siblings<'a> {
    rest: &'a [Token<'a>],
    budget: &'a Budget,
}

impl<'a> Iterator for Siblings<'a> {
    type Item = Node<'a>;

    fn next(&mut self) -> Option<Node<'a>> {
        let (tokens, rest) = self.rest.split_at(self.rest.first()?.size());
        self.rest = rest;
        Some(Node {
            tokens,
            budget: self.budget,
        })
    }
}

/// Iterates over an object's keys and values.
pub(crate) struct Members<'a>(Siblings<'a>);

impl<'a> Iterator for Members<'a> {
    type Item = (&'a str, Node<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        Some((self.0.next()?.text(), self.0.next()?))
    }
}

impl Json for Nodes {
    type Node<'a> = Node<'a>;
    type PreparedKey = String;
    type StringBuffer = ();

    const ACYCLIC: bool = true;

    fn prepare_key(key: &str) -> String {
        key.to_owned()
    }

    fn with_string_node<T>((): &mut (), text: &str, f: impl FnOnce(Node<'_>) -> T) -> T {
        f(Node {
            tokens: slice::from_ref(&Token::String(text.into())),
            // Only containers use the budget.
            budget: &Budget::new(0),
        })
    }
}

impl<'a> json::Node<'a, Nodes> for Node<'a> {
    type Object = Container<'a>;
    type Array = Container<'a>;
    type Number = &'a Number;

    fn as_object(&self) -> Option<Container<'a>> {
        self.object()
    }

    fn as_array(&self) -> Option<Container<'a>> {
        self.array()
    }

    fn as_string(&self) -> Option<Cow<'a, str>> {
        match &self.tokens[0] {
            Token::String(text) => Some(Cow::Borrowed(text)),
            _ => None,
        }
    }

    fn as_number(&self) -> Option<&'a Number> {
        match &self.tokens[0] {
            Token::Number(number) => Some(number),
            _ => None,
        }
    }

    fn as_boolean(&self) -> Option<bool> {
        match self.tokens[0] {
            Token::Bool(flag) => Some(flag),
            _ => None,
        }
    }

    fn is_null(&self) -> bool {
        matches!(self.tokens[0], Token::Null)
    }

    fn json_type(&self) -> JsonType {
        match self.tokens[0] {
            Token::Null => JsonType::Null,
            Token::Bool(_) => JsonType::Boolean,
            Token::Number(_) => JsonType::Number,
            Token::String(_) => JsonType::String,
            Token::Array { .. } => JsonType::Array,
            Token::Object { .. } | Token::IndexedObject { .. } => JsonType::Object,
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

    fn equals_value(&self, expected: &Value) -> bool {
        match (&self.tokens[0], expected) {
            (Token::Null, Value::Null) => true,
            (Token::Bool(flag), Value::Bool(expected)) => flag == expected,
            (Token::Number(number), Value::Number(expected)) => {
                cmp::equal_numbers(number, expected)
            }
            (Token::String(text), Value::String(expected)) => text == expected,
            (_, Value::Array(expected)) => self.array().is_some_and(|array| {
                array.len == expected.len()
                    && iter::zip(array.siblings(), expected)
                        .all(|(item, other)| item.equals_value(other))
            }),
            (_, Value::Object(expected)) => self.object().is_some_and(|object| {
                object.len == expected.len()
                    && Members(object.siblings()).all(|(key, member)| {
                        let other = expected.get(key);
                        other.is_some_and(|other| member.equals_value(other))
                    })
            }),
            _ => false,
        }
    }

    /// The library only stores this value in errors. Messages never quote a container, so its
    /// content is omitted, which saves a copy of the body for each error.
    fn to_value(&self) -> Cow<'a, Value> {
        Cow::Owned(match &self.tokens[0] {
            Token::Null => Value::Null,
            Token::Bool(flag) => Value::Bool(*flag),
            Token::Number(number) => Value::Number(number.clone()),
            Token::String(text) => Value::from(&**text),
            Token::Array { .. } => Value::Array(Vec::new()),
            Token::Object { .. } | Token::IndexedObject { .. } => Value::Object(Default::default()),
        })
    }

    fn identity(&self) -> Option<NodeIdentity> {
        Some(NodeIdentity::new(self.address()))
    }
}

impl<'a> json::Object<'a, Nodes> for Container<'a> {
    type Node = Node<'a>;
    type MemberName = &'a str;
    type MembersIter = Members<'a>;

    fn len(&self) -> usize {
        self.len
    }

    fn get(&self, key: &String) -> Option<Node<'a>> {
        self.find(key)
    }

    fn members(&self) -> Members<'a> {
        Members(self.content())
    }
}

impl<'a> json::Array<'a, Nodes> for Container<'a> {
    type Node = Node<'a>;
    type ElementsIter = Siblings<'a>;

    fn len(&self) -> usize {
        self.len
    }

    fn elements(&self) -> Siblings<'a> {
        self.content()
    }

    // The default implementation would copy the items, and can take quadratic time.
    fn is_unique(&self) -> bool {
        self.node.budget.spend(self.len);
        // Sorting takes a bounded time, but needs items that do not become empty halfway.
        let unlimited = Budget::new(usize::MAX);
        let items = || Siblings {
            rest: self.siblings().rest,
            budget: &unlimited,
        };
        if self.len > SAMPLED_ITEMS && !are_items_unique::<Nodes>(items().take(SAMPLED_ITEMS)) {
            return false;
        }
        are_items_unique::<Nodes>(items())
    }
}
