//! The error for a reference to a resource that does not exist.
//!
//! The Admin API only sends a diagnostic's message, and released CLI versions parse this one. Like
//! the phrases of [`DiagnosticKind`](crate::input::DiagnosticKind), it is therefore a wire format
//! and must not be reworded.

use super::{Key, Kind};
use std::fmt;

const DOES_NOT_EXIST: &str = "` does not exist";
const IN_NAMESPACE: &str = " in namespace `";

/// A resource that another resource refers to, but that does not exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingResource(pub Key);

impl MissingResource {
    /// Creates the error for the resource `name` in `namespace`.
    pub fn new(kind: Kind, namespace: &str, name: &str) -> Self {
        Self(Key::new(kind, namespace, name))
    }

    /// Decodes the error from a message, which may have a location before it and advice after it.
    pub fn from_message(message: &str) -> Option<Self> {
        let (before, after) = message.split_once(DOES_NOT_EXIST)?;
        let (before, name) = before.rsplit_once(" `")?;
        let kind = Kind::parse(before.rsplit(' ').next()?)?;
        if kind == Kind::Namespace {
            return Some(Self(Key::namespace(name)));
        }
        let (namespace, _) = after.strip_prefix(IN_NAMESPACE)?.split_once('`')?;
        Some(Self::new(kind, namespace, name))
    }
}

impl fmt::Display for MissingResource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = &self.0;
        write!(f, "{} `{}{DOES_NOT_EXIST}", key.kind, key.name)?;
        if key.kind != Kind::Namespace {
            write!(f, "{IN_NAMESPACE}{}`", key.namespace)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_and_reads_the_released_messages() {
        for (key, message) in [
            (Key::namespace("shop"), "namespace `shop` does not exist"),
            (
                Key::new(Kind::Service, "shop", "cart"),
                "service `cart` does not exist in namespace `shop`",
            ),
        ] {
            let missing = MissingResource(key);
            assert_eq!(missing.to_string(), message);
            let in_context = format!("route `a`: {message}, did you mean `b`?");
            assert_eq!(MissingResource::from_message(&in_context), Some(missing));
        }
    }

    #[test]
    fn ignores_other_things_that_do_not_exist() {
        for message in [
            "revision `7` does not exist",
            "the module `node:vm` does not exist here",
        ] {
            assert_eq!(MissingResource::from_message(message), None);
        }
    }
}
