//! A module's `env` with its secrets resolved. Each engine converts it to a JavaScript object on
//! first use.

use super::database::Database;
use dgate_core::Exchange;
use dgate_core::internal::exchange::redact;
use dgate_core::internal::secrets::{Registration, Scope, hide};
use dgate_model::resource::queue::QueueBinding;
use dgate_model::resource::{Env as Declared, EnvValue};
use parking_lot::RwLock;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Looks up a secret's value by name.
pub(crate) type Secrets<'a> = &'a dyn Fn(&str) -> Option<String>;

/// A resolved `env` entry.
#[derive(Clone, PartialEq)]
pub(crate) enum Binding {
    Text(String),
    /// A secret's value.
    Secret(String),
    /// Serialized JSON.
    Json(String),
    Collection(String),
    Queue(QueueBinding),
    Assets(Arc<crate::assets::Site>),
    Module(String),
    Hyperdrive(Arc<Database>),
    /// The name of a binding type that DGate does not support.
    Unsupported(String),
}

/// A module's bindings, including any overrides from its route.
pub(crate) struct Env {
    /// The key under which engines cache the JavaScript object.
    pub(crate) id: u64,
    pub(crate) values: BTreeMap<String, Binding>,
    /// The namespace in whose logs the secrets are redacted.
    pub(crate) namespace: String,
    _registration: Registration,
    /// The entries whose secrets did not exist when the module was compiled.
    unresolved: Declared,
    /// The latest results of [`Self::with_secrets`], newest first.
    resolved: RwLock<Vec<Arc<Self>>>,
}

/// How many results of [`Env::with_secrets`] are reused. Each gateway of a module may need one.
const MAX_RESOLVED: usize = 8;

impl Env {
    pub(crate) fn new(namespace: &str, values: BTreeMap<String, Binding>) -> Arc<Self> {
        Self::from_declared(namespace, &Declared::new(), values)
    }

    /// Like [`Self::new`], but remembers the `declared` entries that have no value.
    pub(crate) fn from_declared(
        namespace: &str,
        declared: &Declared,
        values: BTreeMap<String, Binding>,
    ) -> Arc<Self> {
        let unresolved = declared
            .iter()
            .filter(|(name, _)| !values.contains_key(*name));
        let unresolved = unresolved
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect();
        static NEXT_ID: AtomicU64 = AtomicU64::new(1);
        let id = NEXT_ID.fetch_add(1, Relaxed);
        Arc::new(Self {
            id,
            namespace: namespace.to_owned(),
            _registration: Registration::for_module(namespace, secrets_in(&values)),
            values,
            unresolved,
            resolved: RwLock::default(),
        })
    }

    /// Returns the names of the entries whose secrets are missing.
    pub(crate) fn unresolved(&self) -> impl Iterator<Item = &String> {
        self.unresolved.keys()
    }

    /// Returns a copy with the current values of the missing secrets. Equal values give the same
    /// copy, so that the JavaScript object keeps its identity.
    pub(crate) fn with_secrets(&self, secrets: Secrets<'_>) -> Arc<Self> {
        let found = Self::resolve(&self.unresolved, secrets);
        let is_current = |env: &&Arc<Self>| {
            self.unresolved()
                .all(|name| env.values.get(name) == found.get(name))
        };
        if let Some(known) = self.resolved.read().iter().find(is_current) {
            return known.clone();
        }
        let mut values = self.values.clone();
        values.extend(found);
        let env = Self::from_declared(&self.namespace, &self.unresolved, values);
        let mut resolved = self.resolved.write();
        resolved.insert(0, env.clone());
        resolved.truncate(MAX_RESOLVED);
        env
    }

    /// Removes the secrets of the namespace's modules and plugins from a string.
    pub(crate) fn redact<'t>(&self, text: &'t str) -> Cow<'t, str> {
        hide(text, Scope::Team(&self.namespace))
    }

    /// Like [`Self::redact`], but also removes a request's credentials.
    pub(crate) fn redact_for<'t>(&self, exchange: &Exchange, text: &'t str) -> Cow<'t, str> {
        redact(exchange, text, Scope::Team(&self.namespace))
    }

    /// Resolves declared values to bindings. Missing secrets are skipped, because the caller
    /// reports them at their declaration.
    pub(crate) fn resolve(declared: &Declared, secrets: Secrets<'_>) -> BTreeMap<String, Binding> {
        let bind = |(name, value): (&String, &EnvValue)| {
            #[deny(clippy::wildcard_enum_match_arm)]
            let binding = match value {
                EnvValue::Text(text) => Binding::Text(text.clone()),
                EnvValue::Secret(secret) => Binding::Secret(secrets(secret)?),
                EnvValue::Json(value) => Binding::Json(value.to_string()),
                EnvValue::Module(module) => Binding::Module(module.clone()),
                EnvValue::Unsupported(kind) => Binding::Unsupported(kind.clone()),
                EnvValue::Collection(collection) => Binding::Collection(collection.clone()),
                EnvValue::Queue(binding) => Binding::Queue(binding.clone()),
                EnvValue::Hyperdrive(secret) => {
                    Binding::Hyperdrive(Arc::new(Database::from_url(secrets(secret)?)))
                }
                _ => return None,
            };
            Some((name.clone(), binding))
        };
        declared.iter().filter_map(bind).collect()
    }

    /// Returns the modules that service bindings refer to.
    pub(crate) fn modules(&self) -> impl Iterator<Item = &str> {
        self.values.values().filter_map(|value| match value {
            Binding::Module(name) => Some(name.as_str()),
            _ => None,
        })
    }

    /// Returns the values of all bound secrets.
    pub(crate) fn secrets(&self) -> impl Iterator<Item = &str> {
        secrets_in(&self.values)
    }

    /// Whether a binding sends to this queue.
    pub(crate) fn has_queue(&self, queue: &str) -> bool {
        let mut values = self.values.values();
        values.any(|value| matches!(value, Binding::Queue(binding) if binding.queue == queue))
    }

    /// Whether a binding refers to this collection.
    pub(crate) fn has_collection(&self, collection: &str) -> bool {
        let mut values = self.values.values();
        values.any(|value| matches!(value, Binding::Collection(name) if name == collection))
    }
}

fn secrets_in(values: &BTreeMap<String, Binding>) -> impl Iterator<Item = &str> {
    let texts = values.values().flat_map(|value| match value {
        Binding::Secret(text) => [Some(text.as_str()), None, None],
        Binding::Hyperdrive(database) => database.secrets(),
        _ => [None; 3],
    });
    texts.flatten()
}
