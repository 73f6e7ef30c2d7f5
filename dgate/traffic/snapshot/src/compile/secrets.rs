//! Resolves `${secret:NAME}` references in plugin configurations and service TLS keys, using the
//! secrets in the same namespace. Error messages omit every string that contains a secret.

use super::Compilation;
use dgate_core::internal::secrets::{Registration, Scope, SecretUse, hide_in};
use dgate_model::config::{PluginUse, join};
use dgate_model::input::{Diagnostic, Span};
use dgate_model::resource::masks::{MarkedField, scalars};
use dgate_model::resource::{EnvValue, Key, Kind, MissingResource, Spec, Stored};
use serde_json::Value as Json;
use std::collections::BTreeSet;
use std::sync::Arc;

const REFERENCE_START: &str = "${secret:";

/// A configuration with its secret references resolved.
pub(super) struct ConfigWithSecrets {
    pub(super) config: Json,
    /// JSON pointers to the strings that contain secrets.
    pub(super) hidden: BTreeSet<String>,
    /// The secrets substituted into these strings.
    uses: Vec<SecretUse>,
    /// The error of each unresolved reference.
    pub(super) problems: Vec<Diagnostic>,
}

/// Returns the secret names that a string references.
fn names_in_string(text: &str) -> impl Iterator<Item = &str> {
    let references = text.split(REFERENCE_START).skip(1);
    references.filter_map(|rest| Some(rest.split_once('}')?.0))
}

/// Returns the secret names that plugin configurations reference.
pub(super) fn names_in_plugins<'a>(
    plugins: impl IntoIterator<Item = &'a PluginUse>,
) -> Vec<&'a str> {
    let mut pending = Vec::new();
    for usage in plugins {
        match &usage.config {
            Json::Object(fields) if usage.document().is_some() => {
                let settings = fields.iter().filter(|(name, _)| *name != "document");
                pending.extend(settings.map(|(_, value)| value));
            }
            config => pending.push(config),
        }
    }
    let mut names = Vec::new();
    while let Some(value) = pending.pop() {
        match value {
            Json::String(text) => names.extend(names_in_string(text)),
            Json::Array(items) => pending.extend(items),
            Json::Object(fields) => pending.extend(fields.values()),
            _ => {}
        }
    }
    names
}

/// Returns the secret names referenced in a service's TLS key and proxy password, or in a module's
/// or route's `env`, and those that a module may read through `dgate/secrets`.
pub(super) fn names_in_resource(stored: &Stored) -> Vec<&str> {
    match &stored.spec {
        Spec::Service(service) => {
            let key = service
                .tls
                .as_ref()
                .and_then(|tls| tls.client_key.as_deref());
            let proxy = service.outbound_proxy.as_ref();
            let password = proxy.and_then(|proxy| proxy.password_secret());
            names_in_string(key.unwrap_or_default())
                .chain(password)
                .collect()
        }
        Spec::Module(module) => {
            let bound = module.env.values().filter_map(EnvValue::secret);
            let permitted = module.permissions.secrets.iter().flatten();
            bound.chain(permitted.map(String::as_str)).collect()
        }
        Spec::Route(route) => {
            let values = route.module_env.values().flat_map(|env| env.values());
            values.filter_map(EnvValue::secret).collect()
        }
        _ => Vec::new(),
    }
}

impl ConfigWithSecrets {
    /// The JSON pointers of the fields that contain secrets, relative to the configuration at
    /// `pointer`.
    pub(super) fn secret_fields(&self, pointer: &str) -> Vec<String> {
        let fields = self
            .hidden
            .iter()
            .filter_map(|field| field.strip_prefix(pointer));
        fields.map(str::to_owned).collect()
    }

    /// Registers the secrets and sensitive field values for log redaction. Returns `None` if there
    /// are none.
    pub(super) fn register(
        &self,
        namespace: Option<&str>,
        sensitive: &[MarkedField],
    ) -> Option<Arc<Registration>> {
        let new_use = |secret: &str, field: &str| SecretUse {
            secret: secret.to_owned(),
            field: field.to_owned(),
        };
        let referenced = self
            .uses
            .iter()
            .map(|usage| new_use(&usage.secret, &usage.field));
        let values = sensitive
            .iter()
            .filter_map(|field| self.config.pointer(&field.pointer));
        let texts = values.flat_map(scalars).filter_map(Json::as_str);
        let literal = texts.map(|text| new_use(text, text));
        let uses: Vec<_> = referenced.chain(literal).collect();
        (!uses.is_empty()).then(|| Registration::new(namespace, &uses))
    }

    fn resolve_value(
        &mut self,
        compilation: &Compilation<'_>,
        namespace: &str,
        value: &mut Json,
        pointer: &str,
    ) {
        match value {
            Json::String(text) if text.contains(REFERENCE_START) => {
                let field = self.resolve_string(compilation, namespace, text, pointer);
                let secrets =
                    names_in_string(text).filter_map(|name| compilation.secret(namespace, name));
                self.uses.extend(secrets.map(|secret| SecretUse {
                    secret,
                    field: field.clone(),
                }));
                *text = field;
            }
            Json::Array(items) => {
                for (at, item) in items.iter_mut().enumerate() {
                    // Long lists are mostly plain strings, which need no pointer.
                    if item
                        .as_str()
                        .is_some_and(|text| !text.contains(REFERENCE_START))
                    {
                        continue;
                    }
                    self.resolve_value(
                        compilation,
                        namespace,
                        item,
                        &join(pointer, &at.to_string()),
                    );
                }
            }
            Json::Object(fields) => {
                for (name, field) in fields {
                    self.resolve_value(compilation, namespace, field, &join(pointer, name));
                }
            }
            _ => {}
        }
    }

    fn resolve_string(
        &mut self,
        compilation: &Compilation<'_>,
        namespace: &str,
        text: &str,
        pointer: &str,
    ) -> String {
        let mut output = String::new();
        let mut rest = text;
        while let Some((before, after)) = rest.split_once(REFERENCE_START) {
            output.push_str(before);
            let Some((name, after)) = after.split_once('}') else {
                let detail =
                    format!("`{REFERENCE_START}` is not closed: write `{REFERENCE_START}NAME}}`");
                self.problems
                    .push(Diagnostic::new(pointer, Span::NONE, detail));
                return output;
            };
            match compilation.secret(namespace, name) {
                Some(secret) => {
                    output.push_str(&secret);
                    self.hidden.insert(pointer.to_owned());
                }
                None => {
                    let missing = MissingResource::new(Kind::Secret, namespace, name);
                    self.problems.push(missing.at(pointer));
                }
            }
            rest = after;
        }
        output + rest
    }
}

impl Compilation<'_> {
    pub(super) fn secret(&self, namespace: &str, name: &str) -> Option<String> {
        let stored = self.state.get(&Key::new(Kind::Secret, namespace, name))?;
        match &stored.spec {
            Spec::Secret(secret) => secret.data.clone(),
            _ => None,
        }
    }

    /// Replaces the references in a configuration at `pointer` with the secrets of a namespace.
    pub(super) fn resolve_secrets(
        &self,
        namespace: &str,
        config: &Json,
        pointer: &str,
    ) -> ConfigWithSecrets {
        let mut resolved = ConfigWithSecrets {
            config: Json::Null,
            hidden: BTreeSet::new(),
            uses: Vec::new(),
            problems: Vec::new(),
        };
        let mut config = config.clone();
        resolved.resolve_value(self, namespace, &mut config, pointer);
        resolved.config = config;
        resolved
    }

    /// Removes secrets from errors and warnings, which may quote what a plugin has declared.
    pub(super) fn hide_secrets_in_messages(&mut self) {
        let may_quote_globals = self.artifacts.plugins.may_expose_global_secrets();
        let hide = |key: &Key, detail: &mut String| {
            // `Scope::Team` excludes global plugins' secrets, because redacting one would confirm a
            // user's guess.
            let scope = if may_quote_globals || key.is_globals() {
                Scope::Namespace(&key.namespace)
            } else {
                Scope::Team(&key.namespace)
            };
            hide_in(detail, scope);
        };
        let outdated = self.artifacts.outdated_combinations.values_mut().flatten();
        for problem in self.problems.iter_mut().chain(outdated) {
            let key = &problem.key;
            problem
                .diagnostic_kind
                .redact_message(&mut problem.detail, |detail| hide(key, detail));
        }
        for (warning, _) in &mut self.artifacts.notices {
            hide(&warning.key, &mut warning.detail);
        }
    }

    /// Returns the secrets that the plugins of a namespace, a service or the gateway reference. Each
    /// list is searched once, however many routes inherit it.
    pub(super) fn inherited_secrets(
        &mut self,
        owner: Option<Key>,
        namespace: &str,
        plugins: &[PluginUse],
    ) -> Vec<Arc<Stored>> {
        if let Some(known) = self.inherited_secrets.get(&owner) {
            return known.clone();
        }
        let found = self.find_secrets(namespace, names_in_plugins(plugins));
        self.inherited_secrets.insert(owner, found.clone());
        found
    }

    /// Looks up secrets by name, skipping any that do not exist.
    pub(super) fn find_secrets(&self, namespace: &str, names: Vec<&str>) -> Vec<Arc<Stored>> {
        names
            .iter()
            .filter_map(|name| self.state.get(&Key::new(Kind::Secret, namespace, *name)))
            .cloned()
            .collect()
    }
}

/// Whether two lists contain the same resources in the same version.
pub(super) fn are_same_versions(a: &[Arc<Stored>], b: &[Arc<Stored>]) -> bool {
    a.len() == b.len() && a.iter().zip(b).all(|(a, b)| Arc::ptr_eq(a, b))
}
