//! The error for a reference to a resource that does not exist.

use super::{Key, Kind};
use crate::input::{Diagnostic, DiagnosticKind, Reference, Span};
use std::fmt;

/// A resource that another resource refers to, but that does not exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingResource(pub Key);

impl MissingResource {
    /// Creates the error for the resource `name` in `namespace`.
    pub fn new(kind: Kind, namespace: &str, name: &str) -> Self {
        Self(Key::new(kind, namespace, name))
    }

    /// The kind of a diagnostic that reports this error.
    pub fn kind(&self) -> DiagnosticKind {
        DiagnosticKind::MissingResource(Box::new(Reference {
            kind: self.0.kind.singular().to_owned(),
            key: self.0.path(),
        }))
    }

    /// Reports the reference at a JSON pointer.
    pub fn at(&self, pointer: impl Into<String>) -> Diagnostic {
        Diagnostic::new(pointer, Span::NONE, self.to_string()).with_kind(self.kind())
    }
}

impl fmt::Display for MissingResource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = &self.0;
        write!(f, "{} `{}` does not exist", key.kind, key.name)?;
        if key.kind != Kind::Namespace {
            write!(f, " in namespace `{}`", key.namespace)?;
        }
        Ok(())
    }
}
