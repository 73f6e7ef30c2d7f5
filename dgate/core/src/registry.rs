//! The registry of available native plugins. Applications register their plugins explicitly.

use crate::body::BoxError;
use crate::factory::{Factory, Mode};
use crate::hook::HookSet;
use crate::plugin::sensitive::with_resolved_secrets;
use crate::plugin::{CacheRole, Placement, Plugin, PluginInstance, Position, Setup};
use serde_json::Value;
use std::any::TypeId;
use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

/// The available native plugins, indexed by name.
///
/// ```
/// # use dgate_core::{BoxError, Exchange, Flow, Plugin, Registry, Request, Setup, plugin};
/// # #[derive(serde::Deserialize, schemars::JsonSchema)] struct NoConfig {}
/// # struct Noop;
/// # #[plugin] impl Plugin for Noop {
/// #     const NAME: &'static str = "noop"; type Config = NoConfig;
/// #     fn new(_: NoConfig, _: &Setup) -> Result<Self, BoxError> { Ok(Self) }
/// #     async fn request_modifier(&self, _: &Exchange, req: Request) -> Flow<Request> { Ok(req) }
/// # }
/// let mut registry = Registry::default();
/// registry.add::<Noop>();
/// let entry = registry.get("noop").unwrap();
/// assert!(entry.plug(serde_json::json!({}), &Setup::default()).is_ok());
/// ```
#[derive(Clone, Default)]
pub struct Registry(BTreeMap<&'static str, Arc<Entry>>);

/// A registered plugin.
pub struct Entry {
    name: &'static str,
    hooks: HookSet,
    consumers: bool,
    calls_next: bool,
    cache_role: CacheRole,
    placement: Placement,
    position: Position,
    is_exclusive: bool,
    is_default: bool,
    is_stateless: bool,
    /// Created on first use, because most plugins are never configured.
    schema: LazyLock<Value>,
    constructor: Box<Constructor>,
}

// Applications may rely on `Entry` being unwind safe, which the boxed function would otherwise
// prevent.
impl std::panic::UnwindSafe for Entry {}
impl std::panic::RefUnwindSafe for Entry {}

type Constructor = dyn Fn(Value, &Setup) -> Result<PluginInstance, BoxError> + Send + Sync;

fn has_no_config<P: Plugin>() -> bool {
    TypeId::of::<P::Config>() == TypeId::of::<()>()
}

fn schema<P: Plugin>() -> Value {
    if has_no_config::<P>() {
        serde_json::json!({"type": ["object", "null"], "properties": {}, "additionalProperties": false})
    } else {
        schemars::schema_for!(P::Config).to_value()
    }
}

fn parse<P: Plugin>(config: Value) -> serde_json::Result<P::Config> {
    let config = match config {
        Value::Object(fields) if fields.is_empty() && has_no_config::<P>() => Value::Null,
        config => config,
    };
    with_resolved_secrets(|| serde_json::from_value(config))
}

impl Registry {
    /// Registers a plugin, replacing any existing plugin with the same name.
    pub fn add<P: Plugin>(&mut self) -> &mut Self {
        self.insert::<P>(Box::new(|config, setup| {
            Ok(PluginInstance::new(P::new(parse::<P>(config)?, setup)?))
        }))
    }

    /// Like [`Self::add`], for a stateless plugin that does not read [`Setup::place`]. Routes in
    /// one namespace with identical plugin configuration may then share an instance.
    // Used by `dgate-plugin-list`.
    #[doc(hidden)]
    pub fn add_stateless<P: Plugin>(&mut self) -> &mut Self {
        self.add::<P>();
        if let Some(entry) = self.0.get_mut(P::NAME).and_then(Arc::get_mut) {
            entry.is_stateless = true;
        }
        self
    }

    /// Like [`Self::add`], but `factory` creates the plugin instead of [`Plugin::new`].
    pub fn add_with<P: Plugin, M: Mode>(&mut self, factory: impl Factory<P, M>) -> &mut Self {
        self.insert::<P>(Box::new(move |config, setup| {
            Ok(PluginInstance::new(Factory::<P, M>::create_plugin(
                &factory,
                parse::<P>(config)?,
                setup,
            )?))
        }))
    }

    fn insert<P: Plugin>(&mut self, constructor: Box<Constructor>) -> &mut Self {
        self.0.insert(
            P::NAME,
            Arc::new(Entry {
                name: P::NAME,
                hooks: P::HOOKS,
                consumers: P::CONSUMERS,
                calls_next: P::PASSES_ON,
                cache_role: P::CACHE_ROLE,
                placement: P::PLACEMENT,
                position: P::POSITION,
                is_exclusive: P::EXCLUSIVE,
                is_default: false,
                is_stateless: false,
                schema: LazyLock::new(schema::<P> as fn() -> Value),
                constructor,
            }),
        );
        self
    }

    /// Adds each plugin in `defaults` unless one with the same name is already registered.
    // Used by `dgate-program`.
    #[doc(hidden)]
    pub fn add_defaults(&mut self, mut defaults: Self) {
        for entry in defaults.0.values_mut().filter_map(Arc::get_mut) {
            entry.is_default = true;
        }
        defaults.0.append(&mut self.0);
        *self = defaults;
    }

    /// Finds a plugin by name.
    pub fn get(&self, name: &str) -> Option<&Arc<Entry>> {
        self.0.get(name)
    }

    /// Returns the names of all registered plugins in sorted order.
    pub fn names(&self) -> impl Iterator<Item = &'static str> + '_ {
        self.0.keys().copied()
    }
}

impl Entry {
    /// Returns the plugin's name.
    pub fn name(&self) -> &'static str {
        self.name
    }
    /// Returns the hooks that the plugin implements.
    pub fn hooks(&self) -> HookSet {
        self.hooks
    }
    /// Returns whether the plugin needs access to its namespace's consumers.
    pub fn consumers(&self) -> bool {
        self.consumers
    }
    /// Returns whether the plugin's request handler relies on the rest of the stack to respond. See
    /// [`Plugin::PASSES_ON`].
    pub fn calls_next(&self) -> bool {
        self.calls_next
    }
    /// Returns whether [only one instance](Plugin::EXCLUSIVE) of the plugin runs for each
    /// request.
    pub fn is_exclusive(&self) -> bool {
        self.is_exclusive
    }
    /// Returns the JSON Schema for the plugin's configuration.
    pub fn schema(&self) -> &Value {
        &self.schema
    }
    /// Creates a plugin instance from its JSON configuration.
    #[doc(alias = "instantiate")]
    pub fn plug(&self, config: Value, setup: &Setup) -> Result<PluginInstance, BoxError> {
        (self.constructor)(config, setup)
    }
}

// Used by `dgate-snapshot` and `dgate-admin`.
#[doc(hidden)]
impl Entry {
    /// Returns where the plugin's request handler runs.
    pub fn handler_position(&self) -> Position {
        self.position
    }

    /// Returns where a new entry of the plugin is listed.
    pub fn placement(&self) -> Placement {
        self.placement
    }

    /// Returns how the plugin affects response caching.
    pub fn cache_role(&self) -> CacheRole {
        self.cache_role
    }

    /// Returns whether the plugin was registered by [`Registry::add_defaults`] rather than by the
    /// application.
    pub fn is_default(&self) -> bool {
        self.is_default
    }

    /// Returns whether the plugin was registered with [`Registry::add_stateless`].
    pub fn is_stateless(&self) -> bool {
        self.is_stateless
    }
}
