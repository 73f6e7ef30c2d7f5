//! The value of a plugin entry's `when` and `unless` fields.

use super::address;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::borrow::Cow;
use std::collections::BTreeMap;

/// Matches the requests for which all of its fields hold.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RequestMatch {
    /// Path patterns, as in a route: `/health`, `/api/**`, `~regex`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paths: Option<Vec<String>>,
    /// Host patterns, as in a route: `blog.example.com`, `*.example.com`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hosts: Option<Vec<String>>,
    /// HTTP methods. `GET` includes `HEAD`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub methods: Option<Vec<String>>,
    /// Required headers: an exact value or `/regex/`. Not allowed for access control.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub headers: Option<BTreeMap<String, String>>,
    /// Required query parameters: an exact value or `/regex/`. Not allowed for access control.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub query: Option<BTreeMap<String, String>>,
    /// Client IP addresses and CIDR ranges, such as `10.0.0.0/8`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "address::networks_schema")]
    pub clients: Option<Vec<String>>,
    /// Groups, of which the consumer must have one. The entry then runs after authentication.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub groups: Option<Vec<String>>,
}

/// Matches the requests that one of its alternatives matches.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum RequestMatches {
    /// A single match.
    One(Box<RequestMatch>),
    /// A list of alternatives.
    Any(Vec<RequestMatch>),
}

impl RequestMatches {
    /// Returns the alternatives.
    pub fn alternatives(&self) -> &[RequestMatch] {
        match self {
            Self::One(only) => std::slice::from_ref(&**only),
            Self::Any(all) => all,
        }
    }
}

impl Serialize for RequestMatches {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::One(only) => only.serialize(serializer),
            Self::Any(all) => all.serialize(serializer),
        }
    }
}

/// Unlike `#[serde(untagged)]`, this reports which field is wrong.
impl<'de> Deserialize<'de> for RequestMatches {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(RequestMatchesVisitor)
    }
}

struct RequestMatchesVisitor;

impl<'de> Visitor<'de> for RequestMatchesVisitor {
    type Value = RequestMatches;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a map with fields such as `paths`, or a list of such maps")
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<RequestMatches, A::Error> {
        Deserialize::deserialize(MapAccessDeserializer::new(map)).map(RequestMatches::One)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<RequestMatches, A::Error> {
        Deserialize::deserialize(SeqAccessDeserializer::new(list)).map(RequestMatches::Any)
    }
}

impl JsonSchema for RequestMatches {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        "RequestMatches".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let one = generator.subschema_for::<RequestMatch>();
        json_schema!({ "anyOf": [one, { "type": "array", "items": one }] })
    }
}
