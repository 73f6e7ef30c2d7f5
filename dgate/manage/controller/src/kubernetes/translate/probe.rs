//! A dry run that validates a part of a Filter, and the gateway's errors in terms of the Filter.

use crate::apply::ValidationError;
use crate::kubernetes::store::FilterPart;
use crate::resource::{NAMESPACE, Resource};
use dgate_model::input::DiagnosticKind;
use dgate_model::resource::Kind;
use serde_json::Value;
use std::sync::Arc;

/// The start of the value that `--check` assumes for a missing Secret. It is long enough for any
/// shared secret.
pub(super) const PLACEHOLDER: &str =
    "placeholder-for-an-entry-of-a-secret-that-is-not-among-the-manifests";

/// Whether a resource is a secret with the value that `--check` assumes.
pub(super) fn is_placeholder(resource: &Resource) -> bool {
    if resource.key.kind != Kind::Secret {
        return false;
    }
    let data = resource.fields().remove("data").unwrap_or_default();
    data.as_str()
        .is_some_and(|data| data.starts_with(PLACEHOLDER))
}

pub(crate) struct Probe {
    pub(in crate::kubernetes) part: FilterPart,
    pub(crate) resources: Vec<Arc<Resource>>,
    pub(crate) fingerprint: u64,
    /// The names of the Filter's modules for messages, in the order of `resources`.
    pub(super) module_names: Vec<String>,
    /// The indexes of the modules without a name, by the JSON pointer of their entry in the route.
    pub(super) unnamed_modules: Vec<(String, usize)>,
}

impl Probe {
    /// Describes the gateway's errors, or returns `None` if the probe is valid.
    pub(crate) fn explain(&self, errors: &[ValidationError]) -> Option<String> {
        let mut messages = Vec::new();
        for error in errors {
            if self.is_about_placeholder(error) {
                continue;
            }
            let field = self.field(error);
            let detail = self.rename(&error.detail);
            messages.push(format!("{field}: {detail}{}", hint(error)));
        }
        (!messages.is_empty()).then(|| messages.join("; "))
    }

    fn of_kind(&self, kind: Kind) -> impl Iterator<Item = &Arc<Resource>> {
        self.resources
            .iter()
            .filter(move |resource| resource.key.kind == kind)
    }

    /// Whether the invalid value comes from a Secret that `--check` does not have.
    fn is_about_placeholder(&self, error: &ValidationError) -> bool {
        let Some(resource) = &error.resource else {
            return false;
        };
        if error.kind == DiagnosticKind::UnknownField {
            return false;
        }
        let fields = Value::from(resource.fields());
        let Some(Value::String(value)) = fields.pointer(&error.pointer) else {
            return false;
        };
        let mut resources = self.resources.iter();
        resources.any(|secret| value.contains(&*secret.key.name) && is_placeholder(secret))
    }

    /// Returns the Filter's field that an error is about, such as `spec.plugins[0].config.limit`.
    fn field(&self, error: &ValidationError) -> String {
        let mut field = "spec".to_owned();
        let Some(resource) = &error.resource else {
            return field;
        };
        let mut modules = self.of_kind(Kind::Module);
        if let Some(index) = modules.position(|module| module.key == resource.key) {
            return format!("spec.modules[{index}]");
        }
        let mut unnamed = self.unnamed_modules.iter();
        let pointer = format!("{}/", error.pointer);
        if self.part == FilterPart::Backend {
            field += ".backend";
        } else if let Some((_, index)) = unnamed.find(|(entry, _)| pointer.starts_with(entry)) {
            return format!("spec.modules[{index}]");
        } else if !error.pointer.starts_with("/plugins") {
            return field;
        }
        for step in error.pointer.split('/').skip(1) {
            if step.parse::<usize>().is_ok() {
                field += &format!("[{step}]");
            } else {
                field += &format!(".{step}");
            }
        }
        field
    }

    /// Replaces the generated names in a message, which the user cannot look up.
    fn rename(&self, detail: &str) -> String {
        let mut detail = detail.to_owned();
        for resource in &self.resources {
            let name = &*resource.key.name;
            let kind = resource.key.kind.singular();
            detail = detail
                .replace(&format!("{kind} `{NAMESPACE}/{name}`: "), "")
                .replace(&format!("route `{name}`"), "a route")
                .replace(&format!("{NAMESPACE}/{name}"), name);
        }
        for (module, name) in self.of_kind(Kind::Module).zip(&self.module_names) {
            detail = detail.replace(&*module.key.name, name);
        }
        detail
    }
}

/// Adds what the gateway's advice means for a Filter.
fn hint(error: &ValidationError) -> &'static str {
    match error.resource.as_ref().map(|resource| resource.key.kind) {
        Some(Kind::Module) => {
            " (a Filter's module is one private file, which can import only `dgate` and `dgate/…`)"
        }
        _ => "",
    }
}
