//! Serialization of an entry in a consumer's `credentials`: a credential with its expiry and
//! creation timestamps.

use crate::input::{TIME_FORMAT, parse_time};
use dgate_core::consumer::Credential;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::de::{Deserialize, Deserializer, Error};
use serde_json::{Map, Value as Json, json};
use std::borrow::Cow;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

const EXPIRES_AT: &str = "expires_at";
const CREATED_AT: &str = "created_at";

/// A credential's timestamps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CredentialTimes {
    /// When the credential expires.
    pub expires_at: Option<OffsetDateTime>,
    /// When the credential was added, or `None` if it was created with its consumer.
    pub created_at: Option<OffsetDateTime>,
}

/// A credential and its timestamps.
#[derive(Clone)]
pub struct Entry {
    pub credential: Credential,
    pub times: CredentialTimes,
}

impl Entry {
    /// Serializes the entry for storage.
    pub(super) fn to_json(&self) -> Json {
        let mut json =
            serde_json::to_value(&self.credential).expect("credentials serialize to JSON");
        let times = [
            (EXPIRES_AT, self.times.expires_at),
            (CREATED_AT, self.times.created_at),
        ];
        for (name, time) in times {
            // Formatting cannot fail, because parsing only accepts four-digit years.
            if let Some(text) = time.and_then(|time| time.format(&Rfc3339).ok()) {
                json[name] = text.into();
            }
        }
        json
    }
}

impl<'de> Deserialize<'de> for Entry {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        let mut fields = Map::deserialize(input)?;
        let times = CredentialTimes::take(&mut fields).map_err(D::Error::custom)?;
        let credential = serde_json::from_value(fields.into()).map_err(D::Error::custom)?;
        Ok(Self { credential, times })
    }
}

impl CredentialTimes {
    /// Removes the timestamps from an entry's fields and returns them.
    pub(super) fn take(fields: &mut Map<String, Json>) -> Result<Self, &'static str> {
        let mut time = |name| match fields.remove(name) {
            None | Some(Json::Null) => Ok(None),
            Some(Json::String(text)) => parse_time(&text).map(Some),
            Some(_) => Err("expected a time"),
        };
        Ok(Self {
            expires_at: time(EXPIRES_AT)?,
            created_at: time(CREATED_AT)?,
        })
    }
}

/// Adds `expires_at` to the schema of a credential.
pub(super) fn with_expiry(schema: &mut Schema) {
    let expiry = json!({
        "type": ["string", "null"],
        "format": TIME_FORMAT,
        "description": "Time at which the credential expires. By default, it does not expire.",
    });
    add_field(schema, EXPIRES_AT, &expiry);
}

/// Adds a field to each branch of a schema, because each branch rejects unknown fields.
fn add_field(schema: &mut Schema, name: &str, field: &Json) {
    let branches = schema.get_mut("oneOf").and_then(Json::as_array_mut);
    for branch in branches.into_iter().flatten() {
        branch["properties"][name] = field.clone();
    }
}

impl JsonSchema for Entry {
    fn schema_name() -> Cow<'static, str> {
        Credential::schema_name()
    }

    fn schema_id() -> Cow<'static, str> {
        concat!(module_path!(), "::Entry").into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let mut schema = Credential::json_schema(generator);
        with_expiry(&mut schema);
        // Only stored entries have a creation time.
        let created = json!({
            "type": "string",
            "format": TIME_FORMAT,
            "readOnly": true,
            "description": "Time at which the credential was added. Set by the gateway.",
        });
        add_field(&mut schema, CREATED_AT, &created);
        schema
    }
}
