//! The setting `rewrite_location`, which is written as `true`, `false` or `prefix`.

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

const PREFIX: &str = "prefix";

/// How the URLs in a response's `Location`, `Content-Location` and `Refresh` are rewritten.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "WrittenForm", into = "WrittenForm")]
pub enum RewriteLocation {
    /// `false`: the URLs are left as they are.
    Off,
    /// `true`: the endpoint's address becomes the address that the client requested.
    #[default]
    Address,
    /// `prefix`: in addition, paths such as `/login` get the prefix that was stripped from the
    /// request.
    Prefix,
}

impl From<bool> for RewriteLocation {
    fn from(is_enabled: bool) -> Self {
        if is_enabled { Self::Address } else { Self::Off }
    }
}

/// The schema of `rewrite_location`.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
enum WrittenForm {
    Enabled(bool),
    Prefix(#[schemars(extend("enum" = [PREFIX]))] String),
}

impl TryFrom<WrittenForm> for RewriteLocation {
    type Error = &'static str;

    fn try_from(form: WrittenForm) -> Result<Self, Self::Error> {
        match form {
            WrittenForm::Enabled(is_enabled) => Ok(is_enabled.into()),
            WrittenForm::Prefix(text) if text == PREFIX => Ok(Self::Prefix),
            WrittenForm::Prefix(_) => Err("expected `true`, `false` or `prefix`"),
        }
    }
}

impl From<RewriteLocation> for WrittenForm {
    fn from(value: RewriteLocation) -> Self {
        match value {
            RewriteLocation::Off => Self::Enabled(false),
            RewriteLocation::Address => Self::Enabled(true),
            RewriteLocation::Prefix => Self::Prefix(PREFIX.to_owned()),
        }
    }
}

impl JsonSchema for RewriteLocation {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "RewriteLocation".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        WrittenForm::json_schema(generator)
    }
}
