//! The error response body (RFC 9457). It is parsed leniently, because a proxy in front of the
//! gateway may send fields with different types.

use super::lenient;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct Problem {
    #[serde(deserialize_with = "lenient::or_default")]
    #[schemars(extend("format" = "uri"))]
    pub r#type: String,
    #[serde(deserialize_with = "lenient::or_default")]
    pub title: String,
    #[serde(deserialize_with = "lenient::or_default")]
    pub status: u16,
    #[serde(deserialize_with = "lenient::or_default")]
    pub detail: String,
    #[serde(deserialize_with = "lenient::or_default")]
    pub code: String,
    #[serde(deserialize_with = "lenient::or_default")]
    pub request_id: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[serde(deserialize_with = "lenient::or_default")]
    pub errors: Vec<InputError>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Vec<Referrer>")]
    pub referrers: Option<Vec<Referrer>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "u64")]
    pub current_revision: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String", extend("enum" = ["key", "basic", "jwt"]))]
    pub auth: Option<String>,
    /// The server setting that caused the rejection, such as `admin.allow`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "String")]
    pub setting: Option<String>,
}

/// An error in one field of the request.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default, inline)]
pub struct InputError {
    pub pointer: String,
    pub detail: String,
}

/// A resource that prevents the deletion of another one.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default, inline)]
pub struct Referrer {
    pub kind: String,
    pub key: String,
}
