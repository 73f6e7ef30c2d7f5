//! Deserializes Admin API responses while retaining their raw JSON.
//!
//! The gateway may run a different release, so the message types tolerate missing and unknown
//! fields, and `-o json` prints the original response.

use std::ops::Deref;

use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

use super::failure::Failure;

/// A deserialized message together with its raw JSON, which preserves unknown fields.
pub(super) struct WithRawJson<T> {
    pub(super) message: T,
    pub(super) json: Value,
}

impl<T: DeserializeOwned> WithRawJson<T> {
    pub(super) fn new(json: Value) -> Result<Self, Failure> {
        let message = parse(&json)?;
        Ok(Self { message, json })
    }
}

impl<T> Deref for WithRawJson<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.message
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for WithRawJson<T> {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        let json = Value::deserialize(input)?;
        let message = T::deserialize(&json).map_err(D::Error::custom)?;
        Ok(Self { message, json })
    }
}

/// Collects the messages' raw JSON into an array.
pub(super) fn json_list<T>(items: &[WithRawJson<T>]) -> Value {
    items.iter().map(|item| item.json.clone()).collect()
}

/// Deserializes a successful response's body. An empty body is treated as an empty object.
pub(super) fn parse<T: DeserializeOwned>(body: &Value) -> Result<T, Failure> {
    let empty = json!({});
    let fields = if body.is_null() { &empty } else { body };
    T::deserialize(fields).map_err(|error| {
        let hint =
            "the gateway has accepted the request; use the same `dgate` version as the gateway";
        Failure::new("cannot read the response", error, hint)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use dgate_api::messages::{Applied, CertificateStatus, Page, Rollout};

    #[test]
    fn keeps_the_fields_and_states_of_later_releases() {
        let sent = json!({"id": 7, "status": "later", "steps": ["later"], "later": 1});
        let page: Page<WithRawJson<Rollout>> = parse(&json!({"items": [sent], "next": 6})).unwrap();
        assert_eq!(page.items[0].json, sent);
        assert_eq!(page.items[0].settings.steps, ["later"]);
        assert_eq!(page.next.as_deref(), Some("6"));

        let sent = json!({"name": "a", "namespace": "b", "source": "later"});
        let certificate: CertificateStatus = parse(&sent).unwrap();
        assert_eq!(certificate.source.as_str(), "later");
    }

    #[test]
    fn rejects_a_field_of_another_type() {
        assert!(parse::<Applied>(&json!({"changes": 1})).is_err());
    }
}
