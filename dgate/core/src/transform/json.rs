//! Operations on JSON documents by JSON pointer (RFC 6901).
//!
//! Only the objects and arrays on the path to a field are parsed. Everything else is copied byte by
//! byte, so numbers keep their digits and fields keep their order.

use super::{Operations, ParsedOperations};
use crate::plugin::FieldError;
use crate::wildcard;
use indexmap::IndexMap;
use serde::ser::Error as _;
use serde::{Serialize, Serializer};
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};
use std::collections::BTreeMap;

/// The maximum number of nested lists through which one `remove` pointer is applied. Each level
/// parses its contents again.
const MAX_NESTED_LISTS: usize = 32;

/// The unescaped segments of a JSON pointer.
type Segments = Vec<String>;

/// Validated operations on a JSON document.
#[derive(Clone, Debug, Default)]
pub struct JsonOperations {
    operations: ParsedOperations<Segments, Box<RawValue>>,
    /// Whether to prevent an untrusted sender from evading `set`.
    enforces_set: bool,
}

fn parse_pointer(pointer: &str) -> Result<Segments, String> {
    let invalid = || {
        format!(
            "invalid JSON pointer `{pointer}`: expected `/field` or `/field/0/inner` (RFC 6901)"
        )
    };
    let path = pointer.strip_prefix('/').ok_or_else(invalid)?;
    let mut segments = Vec::new();
    for segment in path.split('/') {
        let mut after_tildes = segment.split('~').skip(1);
        if !after_tildes.all(|rest| rest.starts_with(['0', '1'])) {
            return Err(invalid());
        }
        segments.push(segment.replace("~1", "/").replace("~0", "~"));
    }
    Ok(segments)
}

fn parse_value(value: &Value, _: &Segments, _: &str) -> Result<Box<RawValue>, String> {
    to_raw_value(value).map_err(|error| error.to_string())
}

impl JsonOperations {
    /// Validates the configured operations.
    ///
    /// # Errors
    /// Returns an error at `/operation/json/entry` if a JSON pointer is invalid or refers to the
    /// whole document.
    pub fn new(operations: Operations<'_, Value>) -> Result<Self, FieldError> {
        Ok(Self {
            operations: ParsedOperations::new(operations, "json", parse_pointer, parse_value)?,
            enforces_set: false,
        })
    }

    /// Adds a `set` operation, which creates or overwrites the given JSON fields.
    ///
    /// # Errors
    /// Fails in the same cases as [`Self::new`], with the error at `/set/json/entry`.
    pub fn with_set(mut self, values: &BTreeMap<String, Value>) -> Result<Self, FieldError> {
        self.operations.set =
            ParsedOperations::parse_values("set", values, "json", parse_pointer, parse_value)?;
        Ok(self)
    }

    /// Hardens the operations for client-supplied documents. `remove` and `set` then also remove
    /// fields whose names differ only in case, which Go and .NET treat as the same field, and `set`
    /// fails if it cannot write its value.
    pub(super) fn for_requests(mut self) -> Self {
        self.enforces_set = true;
        self
    }

    pub(super) fn is_for_requests(&self) -> bool {
        self.enforces_set
    }

    pub(super) fn has_removals(&self) -> bool {
        !self.operations.remove.is_empty()
    }

    /// The pointers of `remove` and `set`.
    pub(super) fn removed_or_set(&self) -> impl Iterator<Item = &Vec<String>> {
        let set = self.operations.set.iter().map(|(segments, _)| segments);
        self.operations.remove.iter().chain(set)
    }

    /// Whether there are no operations, so that no body has to be read.
    pub fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }

    /// Applies all operations: remove, rename, replace, set, add, append. The entries of a map run
    /// in the order of their pointers, but `rename` reads all its sources first. In `remove`, `*`
    /// is a wildcard, and a pointer segment that is not an index applies to every item of a list.
    ///
    /// # Errors
    /// The document is not valid JSON.
    pub fn apply(&self, document: &[u8]) -> Result<Vec<u8>, serde_json::Error> {
        let mut root = Node::Raw(serde_json::from_slice(document)?);
        let named_paths = self.enforces_set.then(|| self.named_paths());
        for segments in &self.operations.remove {
            root.remove(segments, 0, named_paths.as_deref())?;
        }
        root.close_gaps();
        if !self.operations.rename.is_empty() {
            self.rename(&mut root);
        }
        if self.enforces_set && !self.operations.set.is_empty() {
            let configured_paths = self.written_paths();
            for (segments, _) in &self.operations.set {
                root.remove_case_variants(segments, &configured_paths);
            }
        }
        for (segments, value) in &self.operations.replace {
            if let Some(node) = root.find(segments) {
                *node = Node::Raw(value.clone());
            }
        }
        for (segments, value) in &self.operations.set {
            let is_set = root.set_at_path(segments, Node::Raw(value.clone()));
            if self.enforces_set && !is_set {
                return Err(cannot_set(segments));
            }
        }
        for (segments, value) in &self.operations.add {
            if root.find(segments).is_none() {
                root.set_at_path(segments, Node::Raw(value.clone()));
            }
        }
        for (segments, value) in &self.operations.append {
            let value = Node::Raw(value.clone());
            match root.find(segments) {
                Some(node) => node.append(value),
                None => {
                    root.set_at_path(segments, Node::Array(vec![value]));
                }
            }
        }
        serde_json::to_vec(&root)
    }

    /// Takes all sources before writing any destination, so that no rename overwrites another's
    /// source or reads another's result.
    fn rename(&self, root: &mut Node) {
        let renames = &self.operations.rename;
        // The pointers are sorted, so the reverse order takes a field before its parent.
        let mut sources: Vec<_> = renames
            .iter()
            .rev()
            .map(|(from, _)| root.take(from))
            .collect();
        sources.reverse();
        let mut written: Vec<&Segments> = Vec::new();
        for ((_, to), source) in renames.iter().zip(sources) {
            let Some(node) = source else {
                continue;
            };
            // Fields that earlier renames have moved below the destination must survive.
            let below = written
                .iter()
                .filter(|path| path.len() > to.len() && path.starts_with(to));
            let retained_fields: Vec<_> = below
                .filter_map(|path| Some((*path, root.take(path)?)))
                .collect();
            root.set_at_path(to, node);
            for (path, field) in retained_fields.into_iter().rev() {
                root.set_at_path(path, field);
            }
            written.push(to);
        }
        root.close_gaps();
    }

    /// The paths that the operations other than `remove` read or write.
    fn named_paths(&self) -> Vec<&[String]> {
        let mut paths = self.written_paths();
        let renames = self.operations.rename.iter();
        paths.extend(renames.map(|(from, _)| from.as_slice()));
        paths
    }

    /// The paths at which the operations write.
    fn written_paths(&self) -> Vec<&[String]> {
        let all = &self.operations;
        let with_values = [&all.replace, &all.set, &all.add, &all.append];
        let paths = with_values
            .into_iter()
            .flatten()
            .map(|(segments, _)| segments);
        let rename_targets = all.rename.iter().map(|(_, to)| to);
        paths.chain(rename_targets).map(Vec::as_slice).collect()
    }
}

fn cannot_set(segments: &[String]) -> serde_json::Error {
    let path = segments.join("/");
    serde_json::Error::custom(format!(
        "`/{path}` cannot be set, because a value on its path is not an object, or is a list without that item"
    ))
}

/// Compares names with Unicode case folding. As in Go, the long s (U+017F) matches `s`, and the
/// Kelvin sign matches `k`.
fn is_same_ignoring_case(one: &str, other: &str) -> bool {
    fold_case(one).eq(fold_case(other))
}

pub(super) fn matches_ignoring_case(pattern: &str, name: &str) -> bool {
    if !pattern.contains('*') {
        return is_same_ignoring_case(pattern, name);
    }
    let pattern: String = fold_case(pattern).collect();
    let name: String = fold_case(name).collect();
    wildcard::matches(&pattern, &name)
}

fn fold_case(name: &str) -> impl Iterator<Item = char> {
    name.chars()
        .flat_map(char::to_lowercase)
        .flat_map(char::to_uppercase)
}

/// Returns the remaining segments of the paths that begin with `segment`.
fn paths_below<'p>(paths: &[&'p [String]], segment: &str) -> Vec<&'p [String]> {
    let split = paths.iter().copied().filter_map(<[String]>::split_first);
    let below = split.filter(|(first, _)| first.as_str() == segment);
    below.map(|(_, rest)| rest).collect()
}

/// A lazily parsed JSON value. If an object has duplicate keys, the last one wins, as in most
/// parsers. The others are dropped, because they would otherwise survive the field's removal.
enum Node {
    Raw(Box<RawValue>),
    Object(IndexMap<String, Node>),
    Array(Vec<Node>),
    /// An object with a key that is not valid Unicode, such as `"\ud800"`. Other parsers accept it,
    /// so it must not be forwarded untransformed.
    Unreadable,
    /// The position of a list item that was removed or renamed. It keeps the other indexes stable.
    Gap,
}

impl Node {
    /// Parses one level of a raw object or array in place, leaving its children raw.
    fn parse_shallow(&mut self) {
        let Self::Raw(raw) = self else { return };
        // Raw parts were checked when the document was parsed. Values other than objects and arrays
        // stay raw.
        let parsed = match raw.get().as_bytes().first() {
            Some(b'{') => serde_json::from_str::<IndexMap<String, Box<RawValue>>>(raw.get())
                .map(|map| map.into_iter().map(|(k, v)| (k, Self::Raw(v))).collect())
                .map(Self::Object)
                .ok(),
            Some(b'[') => serde_json::from_str::<Vec<Box<RawValue>>>(raw.get())
                .map(|list| Self::Array(list.into_iter().map(Self::Raw).collect()))
                .ok(),
            _ => return,
        };
        *self = parsed.unwrap_or(Self::Unreadable);
    }

    fn find(&mut self, segments: &[String]) -> Option<&mut Self> {
        let mut node = self;
        for segment in segments {
            node.parse_shallow();
            node = match node {
                Self::Object(fields) => fields.get_mut(segment)?,
                Self::Array(items) => items.get_mut(parse_index(segment)?)?,
                Self::Raw(_) | Self::Unreadable | Self::Gap => return None,
            };
        }
        Some(node)
    }

    fn take(&mut self, segments: &[String]) -> Option<Self> {
        let (last, parent_segments) = segments.split_last()?;
        let parent = self.find(parent_segments)?;
        parent.parse_shallow();
        match parent {
            Self::Object(fields) => fields.shift_remove(last),
            Self::Array(items) => {
                let item = std::mem::replace(items.get_mut(parse_index(last)?)?, Self::Gap);
                Some(item).filter(|item| !matches!(item, Self::Gap))
            }
            Self::Raw(_) | Self::Unreadable | Self::Gap => None,
        }
    }

    fn close_gaps(&mut self) {
        match self {
            Self::Object(fields) => fields.values_mut().for_each(Self::close_gaps),
            Self::Array(items) => items.retain_mut(|item| {
                item.close_gaps();
                !matches!(item, Self::Gap)
            }),
            Self::Raw(_) | Self::Unreadable | Self::Gap => {}
        }
    }

    /// Removes the matching fields. In a list, the segment `*` selects every item, and any other
    /// segment that is not an index applies to every item. `outer_lists` is the number of enclosing
    /// lists that were traversed in the latter way.
    ///
    /// With `named_paths`, names that differ in case match too, unless they are on such a path.
    fn remove(
        &mut self,
        segments: &[String],
        outer_lists: usize,
        named_paths: Option<&[&[String]]>,
    ) -> Result<(), serde_json::Error> {
        let Some((segment, rest)) = segments.split_first() else {
            return Ok(());
        };
        let index = parse_index(segment);
        let selects_items = index.is_some() || segment == "*";
        // A list without objects, such as a list of coordinates, has no field to remove.
        if !selects_items && matches!(&*self, Self::Raw(raw) if !raw.get().contains('{')) {
            return Ok(());
        }
        let named_below = |name: &str| named_paths.map(|paths| paths_below(paths, name));
        let is_selected = |name: &str| {
            let is_named = || named_below(name).is_some_and(|paths| !paths.is_empty());
            let is_variant = || named_paths.is_some() && matches_ignoring_case(segment, name);
            wildcard::matches(segment, name) || is_variant() && !(rest.is_empty() && is_named())
        };
        self.parse_shallow();
        match self {
            Self::Object(fields) if rest.is_empty() => fields.retain(|name, _| !is_selected(name)),
            Self::Object(fields) => {
                for (name, field) in fields.iter_mut().filter(|(name, _)| is_selected(name)) {
                    field.remove(rest, outer_lists, named_below(name).as_deref())?;
                }
            }
            Self::Array(items) if selects_items => {
                let selected = index.map_or(0..items.len(), |at| at..at.saturating_add(1));
                let named_paths = named_below(segment);
                for item in items.get_mut(selected).into_iter().flatten() {
                    if rest.is_empty() {
                        *item = Self::Gap;
                    } else {
                        item.remove(rest, outer_lists, named_paths.as_deref())?;
                    }
                }
            }
            Self::Array(_) if outer_lists == MAX_NESTED_LISTS => {
                return Err(serde_json::Error::custom(format!(
                    "it has more than {MAX_NESTED_LISTS} levels of nested lists"
                )));
            }
            Self::Array(items) => {
                for item in items {
                    item.remove(segments, outer_lists + 1, named_paths)?;
                }
            }
            Self::Raw(_) | Self::Unreadable | Self::Gap => {}
        }
        Ok(())
    }

    /// Removes fields that match a path segment case-insensitively, unless they are on one of
    /// the `configured_paths`.
    fn remove_case_variants(&mut self, segments: &[String], configured_paths: &[&[String]]) {
        let Some((segment, rest)) = segments.split_first() else {
            return;
        };
        self.parse_shallow();
        match self {
            Self::Object(fields) => fields.retain(|name, node| {
                if !is_same_ignoring_case(name, segment) {
                    return true;
                }
                let configured_paths = paths_below(configured_paths, name);
                node.remove_case_variants(rest, &configured_paths);
                !configured_paths.is_empty()
            }),
            Self::Array(items) => {
                if let Some(item) = parse_index(segment).and_then(|at| items.get_mut(at)) {
                    item.remove_case_variants(rest, &paths_below(configured_paths, segment));
                }
            }
            Self::Raw(_) | Self::Unreadable | Self::Gap => {}
        }
    }

    /// Sets the value of a field and creates missing objects on the path. If another type of value
    /// is on the path, nothing changes, and the result is `false`.
    fn set_at_path(&mut self, segments: &[String], value: Self) -> bool {
        let Some((segment, rest)) = segments.split_first() else {
            *self = value;
            return true;
        };
        self.parse_shallow();
        match self {
            Self::Object(fields) => fields
                .entry(segment.clone())
                .or_insert_with(|| Self::Object(IndexMap::new()))
                .set_at_path(rest, value),
            Self::Array(items) => {
                let end = items.len();
                match parse_index(segment) {
                    Some(at) if at < end => items[at].set_at_path(rest, value),
                    at if rest.is_empty() && (segment == "-" || at == Some(end)) => {
                        items.push(value);
                        true
                    }
                    _ => false,
                }
            }
            Self::Gap => {
                *self = Self::Object(IndexMap::new());
                self.set_at_path(segments, value)
            }
            Self::Raw(_) => false,
            // Serialization fails later with a more specific error.
            Self::Unreadable => true,
        }
    }

    /// Appends to an array. Any other value is first wrapped in an array.
    fn append(&mut self, value: Self) {
        self.parse_shallow();
        if let Self::Array(items) = self {
            items.push(value);
            return;
        }
        let old = std::mem::replace(self, Self::Array(Vec::new()));
        *self = Self::Array(vec![old, value]);
    }
}

/// Parses a segment as an array index, which must be digits without a leading zero.
fn parse_index(segment: &str) -> Option<usize> {
    let has_only_digits = segment.bytes().all(|byte| byte.is_ascii_digit());
    let has_leading_zero = segment != "0" && segment.starts_with('0');
    if !has_only_digits || has_leading_zero {
        return None;
    }
    segment.parse().ok()
}

impl Serialize for Node {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Raw(raw) => raw.serialize(serializer),
            Self::Object(fields) => serializer.collect_map(fields),
            Self::Array(items) => serializer.collect_seq(items),
            Self::Gap => serializer.serialize_unit(),
            Self::Unreadable => Err(S::Error::custom("the name of a field is not valid Unicode")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Operations as written in the configuration.
    fn operations(config: Value) -> Result<JsonOperations, FieldError> {
        let map = |name: &str| -> BTreeMap<String, Value> {
            serde_json::from_value(config.get(name).cloned().unwrap_or(json!({}))).unwrap()
        };
        let remove: Vec<String> =
            serde_json::from_value(config.get("remove").cloned().unwrap_or(json!([]))).unwrap();
        let rename = map("rename").into_iter();
        let rename = rename
            .map(|(k, v)| (k, v.as_str().unwrap().to_owned()))
            .collect();
        JsonOperations::new(Operations {
            remove: &remove,
            rename: &rename,
            replace: &map("replace"),
            add: &map("add"),
            append: &map("append"),
        })
    }

    fn applied(config: Value, document: &str) -> String {
        let done = operations(config).unwrap().apply(document.as_bytes());
        String::from_utf8(done.unwrap()).unwrap()
    }

    #[test]
    fn applies_each_operation() {
        for (config, before, after) in [
            (json!({"remove": ["/a"]}), r#"{"a":1,"b":2}"#, r#"{"b":2}"#),
            (
                json!({"remove": ["/a/b"]}),
                r#"{"a":{"b":1,"c":2}}"#,
                r#"{"a":{"c":2}}"#,
            ),
            (json!({"remove": ["/0"]}), "[1,2]", "[2]"),
            (
                json!({"remove": ["/a~1b", "/c~0d"]}),
                r#"{"a/b":1,"c~d":2}"#,
                "{}",
            ),
            (
                json!({"remove": ["/a/b", "/x/y", "/2"]}),
                r#"{"a":"text"}"#,
                r#"{"a":"text"}"#,
            ),
            (
                json!({"rename": {"/a": "/b/c"}}),
                r#"{"a":1}"#,
                r#"{"b":{"c":1}}"#,
            ),
            (
                json!({"rename": {"/a": "/b"}}),
                r#"{"a":1,"b":2}"#,
                r#"{"b":1}"#,
            ),
            (
                json!({"replace": {"/a": {"new": true}, "/b": 1}}),
                r#"{"a":1}"#,
                r#"{"a":{"new":true}}"#,
            ),
            (
                json!({"add": {"/a": 1, "/b/c": 2}}),
                r#"{"a":0}"#,
                r#"{"a":0,"b":{"c":2}}"#,
            ),
            (
                json!({"add": {"/a/-": 1, "/a/7": 1}}),
                r#"{"a":[0]}"#,
                r#"{"a":[0,1]}"#,
            ),
            (
                json!({"append": {"/a": 1, "/b": 2, "/c": 3}}),
                r#"{"a":[0],"b":0}"#,
                r#"{"a":[0,1],"b":[0,2],"c":[3]}"#,
            ),
        ] {
            assert_eq!(applied(config.clone(), before), after, "{config}");
        }
    }

    #[test]
    fn applies_operations_in_order() {
        let config = json!({
            "remove": ["/a"], "rename": {"/b": "/a"}, "replace": {"/a": 2}, "add": {"/a": 3}, "append": {"/a": 4}
        });
        assert_eq!(applied(config, r#"{"a":0,"b":1}"#), r#"{"a":[2,4]}"#);
    }

    #[test]
    fn keeps_other_fields_unchanged() {
        let rest = r#""z": 12345678901234567890123.10, "é":"\u00e9",  "a" : [1.0 , 2e5]"#;
        let document = format!("{{\"gone\":0,{rest}}}");
        assert_eq!(
            applied(json!({"remove": ["/gone"]}), &document),
            r#"{"z":12345678901234567890123.10,"é":"\u00e9","a":[1.0 , 2e5]}"#
        );
    }

    #[test]
    fn removes_duplicate_names() {
        let twice = r#"{"a":{"secret":1},"b":1,"a":{"secret":2,"c":3}}"#;
        assert_eq!(
            applied(json!({"remove": ["/a/secret"]}), twice),
            r#"{"a":{"c":3},"b":1}"#
        );
    }

    #[test]
    fn reports_errors_at_their_entries() {
        let pointer = |config| operations(config).unwrap_err().pointer().to_owned();
        assert_eq!(pointer(json!({"remove": ["/a", "b"]})), "/remove/json/1");
        assert_eq!(pointer(json!({"rename": {"/a": ""}})), "/rename/json/~1a");
        assert_eq!(pointer(json!({"add": {"/a~2": 1}})), "/add/json/~1a~02");
        let nothing = operations(json!({})).unwrap();
        assert!(nothing.is_empty() && nothing.apply(b"{\"a\":").is_err());
    }
}
