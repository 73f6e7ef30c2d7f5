//! Sticky assignment. Each client is hashed to a stable value, which is mapped to a service by
//! weight.

use dgate_core::plugin::Fact;
use dgate_core::upstream::HashKey;
use dgate_core::{Exchange, FieldError, Request};
use http::header;

pub(crate) struct ClientHasher(HashKey);

impl ClientHasher {
    pub(crate) fn parse(by: &str) -> Result<Self, FieldError> {
        // Release 3.5 rejects `path` and `query:NAME` here. The cluster's compatibility check
        // cannot detect new values in a free-form string, so accepting them could break older nodes
        // during a rolling upgrade.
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
