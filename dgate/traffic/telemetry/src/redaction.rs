//! Redacts [secrets](dgate_core::internal::secrets) from log events, using the event's namespace
//! and target to select which secrets apply.

use dgate_core::internal::secrets::{self, Scope};
use std::borrow::Cow;
use std::fmt;
use tracing::Event;
use tracing::field::{Field, Visit};

/// Fields that are never redacted, because log filtering and access control depend on them.
const IDENTIFIERS: [&str; 7] = [
    "namespace",
    "route",
    "service",
    "module",
    "exchange.id",
    "trace_id",
    "error.kind",
];

/// Fields with client-controlled values.
const CLIENT_CONTROLLED_FIELDS: [&str; 4] = ["method", "path", "consumer", "model"];

/// The target of the lines that modules write.
const MODULE_TARGET: &str = "dgate::module";

/// Redacts one event's fields according to its namespace and target.
pub(crate) struct EventRedactor {
    namespace: Option<String>,
    target: &'static str,
}

impl EventRedactor {
    /// Returns `None` if no secrets are registered.
    pub(crate) fn from_event(event: &Event<'_>) -> Option<Self> {
        if !secrets::exist() {
            return None;
        }
        let mut redactor = Self {
            namespace: None,
            target: event.metadata().target(),
        };
        event.record(&mut redactor);
        Some(redactor)
    }

    pub(crate) fn redact<'t>(&self, field: &str, text: &'t str) -> Cow<'t, str> {
        if IDENTIFIERS.contains(&field) {
            return Cow::Borrowed(text);
        }
        let mut scope = self.scope();
        if self.target == MODULE_TARGET || CLIENT_CONTROLLED_FIELDS.contains(&field) {
            scope = scope.without_global_plugins();
        }
        secrets::hide(text, scope)
    }

    fn scope(&self) -> Scope<'_> {
        if let Some(namespace) = &self.namespace {
            return Scope::Namespace(namespace);
        }
        // Namespace secrets do not apply to gateway events. Otherwise, a namespace's owner could
        // censor the audit log by choosing a secret that matches its text.
        let is_gateway_event =
            self.target.starts_with("dgate::") && !self.target.starts_with("dgate::plugin");
        if is_gateway_event {
            Scope::Gateway
        } else {
            Scope::Unknown
        }
    }
}

impl Visit for EventRedactor {
    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "namespace" && !value.is_empty() {
            self.namespace = Some(value.to_owned());
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        if field.name() == "namespace" {
            self.record_str(field, format!("{value:?}").trim_matches('"'));
        }
    }
}
