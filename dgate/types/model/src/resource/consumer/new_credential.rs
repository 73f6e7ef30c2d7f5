//! The format of a new credential in the Admin API: an entry of `credentials`, or a request to
//! generate a key.

use super::entry::with_expiry;
use super::{Consumer, CredentialTimes, Entry, credential_error};
use crate::input::{Diagnostic, Node, schema_of, typed};
use dgate_core::consumer::{Credential, CredentialId};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::de::{Deserialize, Deserializer, Error};
use serde_json::{Map, Value as Json, json};
use std::borrow::Cow;
use std::sync::Arc;
use time::OffsetDateTime;

const GENERATE: &str = "generate";

/// A request to add a credential to a consumer.
pub struct NewCredential {
    /// The credential, or `None` if the gateway should generate an API key.
    pub credential: Option<Credential>,
    /// When the credential expires.
    pub expires_at: Option<OffsetDateTime>,
}

impl Consumer {
    /// Validates and deserializes a request to add a credential.
    ///
    /// # Errors
    /// Returns a diagnostic for each invalid field.
    pub fn read_new_credential(node: &Node) -> Result<NewCredential, Vec<Diagnostic>> {
        let request: NewCredential = typed(node)?;
        match request.credential.as_ref().and_then(credential_error) {
            Some((pointer, detail)) => Err(vec![node.diagnose(&pointer, detail)]),
            None => Ok(request),
        }
    }

    /// The schema of a new credential.
    pub fn new_credential_schema() -> Arc<Json> {
        schema_of::<NewCredential>()
    }

    /// Adds a credential.
    pub fn add_credential(&mut self, credential: Credential, expires_at: Option<OffsetDateTime>) {
        let times = CredentialTimes {
            expires_at,
            ..CredentialTimes::default()
        };
        let new = Entry { credential, times };
        let all: Vec<_> = self.entries().chain([new]).collect();
        self.set_entries(all);
    }

    /// Removes a credential.
    pub fn remove_credential(&mut self, id: &CredentialId) {
        let others = self.entries().filter(|entry| entry.credential.id() != *id);
        let others: Vec<_> = others.collect();
        self.set_entries(others);
    }
}

impl<'de> Deserialize<'de> for NewCredential {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        let mut fields = Map::deserialize(input)?;
        let times = CredentialTimes::take(&mut fields).map_err(D::Error::custom)?;
        let credential = if fields.contains_key(GENERATE) {
            None
        } else {
            Some(serde_json::from_value(fields.into()).map_err(D::Error::custom)?)
        };
        Ok(Self {
            credential,
            expires_at: times.expires_at,
        })
    }
}

impl JsonSchema for NewCredential {
    fn schema_name() -> Cow<'static, str> {
        "NewCredential".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let mut schema = Credential::json_schema(generator);
        schema.insert("description".to_owned(), "A credential to add.".into());
        if let Some(Json::Array(kinds)) = schema.get_mut("oneOf") {
            kinds.push(json!({
                "type": "object",
                "description": "A new API key.",
                "properties": {GENERATE: {"type": "string", "enum": ["key"]}},
                "required": [GENERATE],
                "additionalProperties": false,
            }));
        }
        with_expiry(&mut schema);
        schema
    }
}
