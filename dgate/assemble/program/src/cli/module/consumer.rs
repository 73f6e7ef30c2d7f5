//! The `--consumer` option of `dgate module run`, which stands in for an authentication plugin.

use async_trait::async_trait;
use dgate_core::authenticate::{Access, AuthenticationResult};
use dgate_core::exchange::Identity;
use dgate_core::hook::{Flow, HookSet, Hooks};
use dgate_core::{Exchange, Request};
use dgate_model::config::{Format, parse};
use http::HeaderValue;
use serde::Deserialize;
use std::sync::Arc;

/// A consumer as `dgate module run` and `dgate module test` accept it.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Consumer {
    name: String,
    #[serde(default)]
    groups: Vec<String>,
    #[serde(default)]
    metadata: serde_json::Value,
}

impl From<Consumer> for Identity {
    fn from(consumer: Consumer) -> Self {
        let mut identity = Self::default();
        identity.name = consumer.name;
        identity.groups = consumer.groups;
        identity.metadata = consumer.metadata;
        identity
    }
}

/// Authenticates every request as one consumer, and sets the identity headers for the upstream.
#[derive(Clone)]
pub(super) struct AuthenticateAs(Arc<Identity>);

impl AuthenticateAs {
    /// Parses a name, or an object in JSON or YAML.
    pub(super) fn parse(argument: &str) -> Result<Self, String> {
        let hint = "write a name, or an object such as '{\"name\": \"ann\", \"groups\": [\"staff\"], \"metadata\": {}}'";
        let consumer = if argument.trim_start().starts_with('{') {
            let node =
                parse(argument, Format::Yaml).map_err(|_| format!("invalid JSON: {hint}"))?;
            serde_json::from_value(node.to_json()).map_err(|error| format!("{error}: {hint}"))?
        } else {
            Consumer {
                name: argument.to_owned(),
                ..Consumer::default()
            }
        };
        if consumer.name.is_empty() || consumer.name.contains(char::is_control) {
            return Err("the name must not be empty or contain control characters".to_owned());
        }
        Ok(Self(Arc::new(consumer.into())))
    }
}

#[async_trait]
impl Hooks for AuthenticateAs {
    fn points(&self) -> HookSet {
        HookSet::REQUEST_MODIFIER
    }

    async fn request_modifier(&self, ctx: &Exchange, mut req: Request) -> Flow<Request> {
        let proof = AuthenticationResult::Of {
            identity: self.0.clone(),
            credential: None,
        };
        Access::new(HeaderValue::from_static("Key")).admit(ctx, req.headers_mut(), proof)?;
        Ok(req)
    }
}
