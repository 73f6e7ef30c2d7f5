//! Sticky assignment. Each client is hashed to a stable value, which is mapped to a service by
//! weight.

use dgate_core::plugin::Fact;
use dgate_core::upstream::HashKey;
use dgate_core::{Exchange, FieldError, Request};
use http::header;

pub(crate) struct ClientHasher(HashKey);

impl ClientHasher {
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

    /// The request property that identifies a client, if other plugins can change it.
    pub(crate) fn fact(&self) -> Option<Fact> {
        match &self.0 {
            HashKey::Consumer => Some(Fact::Consumer),
            HashKey::Header(name) => Some(Fact::header(name)),
            HashKey::Cookie(_) => Some(Fact::header(header::COOKIE)),
            _ => None,
        }
    }

    /// Returns the client's hash, which is the same on all nodes.
    pub(crate) fn for_client(&self, ctx: &Exchange, req: &Request) -> u64 {
        self.0
            .client_hash("traffic-split", ctx, req.headers(), req.uri()) as u64
    }
}
