//! The body of `POST /api/v1/explain`, which describes a hypothetical request to route.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub use crate::explanation::Explanation;

/// A request to explain. It is not sent.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Explain {
    /// The request method. Default `GET`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub method: Option<String>,
    /// The request URL, such as `https://shop.example.com/cart?page=2`. The scheme defaults to
    /// `http` and the host to `localhost`.
    pub url: String,
    /// Maps header names to a value or a list of values. `host` overrides the host in the URL.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, HeaderValues>,
    /// The IP address of the connecting peer. Default `127.0.0.1`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_ip: Option<String>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
#[schemars(inline)]
pub enum HeaderValues {
    One(String),
    Several(Vec<String>),
}

impl HeaderValues {
    pub fn all(&self) -> &[String] {
        match self {
            Self::One(value) => std::slice::from_ref(value),
            Self::Several(values) => values,
        }
    }
}
