//! Keeps a client on one service. Each client gets a fixed number, which selects the service by the weights.

use dgate_core::plugin::Fact;
use dgate_core::upstream::HashKey;
use dgate_core::{Exchange, FieldError, Request};
use http::header;

pub(crate) struct ClientPoints(HashKey);

impl ClientPoints {
    pub(crate) fn parse(by: &str) -> Result<Self, FieldError> {
        // A cluster cannot tell whether all its nodes accept a string, so `path` and `query:NAME`,
        // which release 3.3 rejects here, would be unsafe during an upgrade.
        match by.parse::<HashKey>() {
            Ok(HashKey::Path | HashKey::Query(_)) | Err(_) => Err(FieldError::new(
                "/sticky/by",
                "expected `client_ip`, `consumer`, `header:NAME` or `cookie:NAME`",
            )),
            Ok(key) => Ok(Self(key)),
        }
    }

    /// What identifies a client, if a plugin can change it.
    pub(crate) fn fact(&self) -> Option<Fact> {
        match &self.0 {
            HashKey::Consumer => Some(Fact::Consumer),
            HashKey::Header(name) => Some(Fact::header(name)),
            HashKey::Cookie(_) => Some(Fact::header(header::COOKIE)),
            _ => None,
        }
    }

    /// The client's number, which is the same on all nodes.
    pub(crate) fn for_client(&self, ctx: &Exchange, req: &Request) -> u64 {
        self.0
            .client_hash("traffic-split", ctx, req.headers(), req.uri()) as u64
    }
}
