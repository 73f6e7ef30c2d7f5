//! Reads input for configuration files, resources and plugins alike. YAML, JSON and TOML are parsed
//! to one `tree` with positions, and `validate` checks it against a JSON Schema.
//! [`config`](crate::config) exports the public items.

pub(crate) mod address;
mod der;
pub(crate) mod diagnostic;
mod diagnostic_kind;
mod format;
mod json;
mod plugin_use;
pub mod release_4_0;
mod request_match;
pub mod source_map;
pub mod text;
mod toml;
pub(crate) mod tree;
pub mod validate;
mod yaml;

pub use diagnostic::{Diagnostic, Span, join, steps};
pub use diagnostic_kind::{DiagnosticKind, Reference};
pub(crate) use format::parse_all;
pub(crate) use format::parse_json_into;
pub use format::{Format, parse};
pub use plugin_use::{EntryPosition, PluginUse};
pub use request_match::{RequestMatch, RequestMatches};
pub(crate) use tree::is_extension;
pub use tree::{Key, MAX_DATA_DEPTH, MAX_DEPTH, Node, Value};
pub use validate::{NAME, drop_nulls};
pub(crate) use validate::{TIME_FORMAT, parse_time};
pub use validate::{schema_of, typed, typed_at, validate_at};
pub(crate) use yaml::core_schema_value as plain_scalar;
