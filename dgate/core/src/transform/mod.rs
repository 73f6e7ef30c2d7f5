//! The header and JSON body operations behind `request-transform` and `response-transform`. Any
//! plugin can apply them to either requests or responses.
//!
//! ```
//! use dgate_core::transform::{HeaderOperations, Operations};
//! use std::collections::BTreeMap;
//!
//! let names = BTreeMap::new();
//! let values = BTreeMap::new();
//! let remove = ["x-powered-by".to_owned()];
//! let operations = HeaderOperations::new(Operations {
//!     remove: &remove, rename: &names, replace: &values, add: &values, append: &values,
//! })?;
//! let mut headers = http::HeaderMap::new();
//! headers.insert("x-powered-by", "php".parse()?);
//! operations.apply(&mut headers);
//! assert!(headers.is_empty());
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod body;
mod form;
mod headers;
pub(crate) mod identity_headers;
mod json;
mod length;
mod sniff;
mod stream;
mod text;
mod warnings;

pub use body::BodyTransform;
pub use body::{Rewritten, is_json, rewrite};
pub use headers::{HeaderOperations, is_framing};
pub use json::JsonOperations;
pub use length::declare_empty_body;
pub use text::Text;

use crate::plugin::FieldError;
use std::collections::BTreeMap;

/// The configured operations, in the order in which they run. `V` is the type of a value: text for
/// headers, any JSON for bodies. [`HeaderOperations::with_set`] and [`JsonOperations::with_set`]
/// add `set`, which runs before `add`.
#[derive(Clone, Copy, Debug)]
pub struct Operations<'c, V> {
    /// The names of the headers or fields to remove, in which `*` is a wildcard.
    pub remove: &'c [String],
    /// The headers or fields to rename, mapped to their new names. Any existing value under the new
    /// name is removed.
    pub rename: &'c BTreeMap<String, String>,
    /// Values to set only if the header or field already exists.
    pub replace: &'c BTreeMap<String, V>,
    /// Values to set only if the header or field does not exist.
    pub add: &'c BTreeMap<String, V>,
    /// Values to append, whether or not the header or field exists.
    pub append: &'c BTreeMap<String, V>,
}

/// Extracts the [`Operations`] for one part of a message, such as `headers`, from a plugin's
/// configuration.
#[macro_export]
macro_rules! transform_operations {
    ($config:ident.$part:ident) => {
        $crate::transform::Operations {
            remove: &$config.remove.$part,
            rename: &$config.rename.$part,
            replace: &$config.replace.$part,
            add: &$config.add.$part,
            append: &$config.append.$part,
        }
    };
}

/// Validated [`Operations`], with names of the type `N` and values of the type `V`.
#[non_exhaustive]
#[derive(Clone, Debug)]
pub struct ParsedOperations<N, V> {
    /// The names of the headers or fields to remove.
    pub remove: Vec<N>,
    /// The headers or fields to rename, as pairs of old and new names.
    pub rename: Vec<(N, N)>,
    /// Values to set only if the header or field already exists.
    pub replace: Vec<(N, V)>,
    /// Values to set unconditionally, replacing any existing values.
    pub set: Vec<(N, V)>,
    /// Values to set only if the header or field does not exist.
    pub add: Vec<(N, V)>,
    /// Values to append, whether or not the header or field exists.
    pub append: Vec<(N, V)>,
}

impl<N, V> ParsedOperations<N, V> {
    /// Parses the names and values of all operations. `parse_value` also receives the parsed name
    /// and the entry's JSON pointer, which is where errors are reported.
    pub fn new<T>(
        operations: Operations<'_, T>,
        part: &str,
        parse_name: impl Fn(&str) -> Result<N, String>,
        parse_value: impl Fn(&T, &N, &str) -> Result<V, String>,
    ) -> Result<Self, FieldError> {
        let mut remove = Vec::with_capacity(operations.remove.len());
        for (index, name) in operations.remove.iter().enumerate() {
            remove.push(parse_name(name).map_err(|detail: String| {
                entry_error("remove", part, &index.to_string(), detail)
            })?);
        }
        let mut rename = Vec::with_capacity(operations.rename.len());
        for (from, to) in operations.rename {
            let invalid = |detail: String| entry_error("rename", part, from, detail);
            let old_name = parse_name(from).map_err(invalid)?;
            let new_name = parse_name(to).map_err(invalid)?;
            rename.push((old_name, new_name));
        }
        let values = |operation: &str, entries: &BTreeMap<String, T>| {
            Self::parse_values(operation, entries, part, &parse_name, &parse_value)
        };
        Ok(Self {
            remove,
            rename,
            replace: values("replace", operations.replace)?,
            set: Vec::new(),
            add: values("add", operations.add)?,
            append: values("append", operations.append)?,
        })
    }

    /// Parses the entries of one operation, like [`Self::new`].
    pub fn parse_values<T>(
        operation: &str,
        entries: &BTreeMap<String, T>,
        part: &str,
        parse_name: impl Fn(&str) -> Result<N, String>,
        parse_value: impl Fn(&T, &N, &str) -> Result<V, String>,
    ) -> Result<Vec<(N, V)>, FieldError> {
        let mut parsed = Vec::with_capacity(entries.len());
        for (name, value) in entries {
            let pointer = entry_pointer(operation, part, name);
            let invalid = |detail: String| FieldError::new(pointer.clone(), detail);
            let name = parse_name(name).map_err(invalid)?;
            let value = parse_value(value, &name, &pointer).map_err(invalid)?;
            parsed.push((name, value));
        }
        Ok(parsed)
    }

    /// Iterates over the values of the `replace`, `set`, `add` and `append` operations.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        let lists = [&self.replace, &self.set, &self.add, &self.append];
        lists.into_iter().flatten().map(|(_, value)| value)
    }

    /// Whether there are no operations.
    pub fn is_empty(&self) -> bool {
        self.remove.is_empty()
            && self.rename.is_empty()
            && self.replace.is_empty()
            && self.set.is_empty()
            && self.add.is_empty()
            && self.append.is_empty()
    }
}

impl<N, V> Default for ParsedOperations<N, V> {
    fn default() -> Self {
        Self {
            remove: Vec::new(),
            rename: Vec::new(),
            replace: Vec::new(),
            set: Vec::new(),
            add: Vec::new(),
            append: Vec::new(),
        }
    }
}

/// Creates an error that points to one entry of an operation, such as `/rename/json/~1a`.
pub fn entry_error(
    operation: &str,
    part: &str,
    entry: &str,
    detail: impl Into<String>,
) -> FieldError {
    FieldError::new(entry_pointer(operation, part, entry), detail)
}

/// Returns the JSON pointer to one entry of an operation, such as `/rename/json/~1a`.
pub fn entry_pointer(operation: &str, part: &str, entry: &str) -> String {
    let entry = entry.replace('~', "~0").replace('/', "~1");
    format!("/{operation}/{part}/{entry}")
}
