//! Turns a plugin into a tower layer, for stacks that an application builds in code rather than
//! from a gateway configuration.

use super::binding::{LayerPlugin, Recreate, log_notice};
use super::sensitive::reject_secret_reference;
use super::setup::{Declarations, Setup};
use super::{CacheRole, FieldError, Plugin, PluginInstance};
use crate::body::{BoxError, BoxFuture, Request, Response};
use crate::hook::{HookLayer, PluginParts};
use crate::pipeline::{Answer, Pipeline, PipelineLayer};
use std::sync::Arc;
use tower_layer::{Layer, layer_fn};

/// Creates a tower layer from the configuration of plugin `P`. The plugin runs at the layer's
/// position in the stack.
///
/// The layer includes the plugin's hooks, its [own](Plugin::layer) and [outer](Setup::outer_layer)
/// layers, and the [paths](Setup::serve_path) that it serves. Clones share the plugin's state.
/// Configuration warnings are logged.
///
/// ```
/// use dgate_core::{BoxError, Exchange, Pipeline, Plugin, plugin};
///
/// fn hello_behind<P: Plugin>(config: P::Config) -> Result<Pipeline, BoxError> {
///     let hello = Pipeline::handler(|_: Exchange| async { "hello" });
///     Ok(hello.layer(plugin::new::<P>(config)?))
/// }
/// ```
///
/// # In a gateway
/// The plugin gets the records, keys, counters, shared values, metrics, conditions and Admin API of
/// the gateway that the layer runs in. If the plugin uses any of these, each gateway calls
/// [`Plugin::new`] again with a copy of `config`, so two gateways share no state.
///
/// The plugin also gets the consumers of the request's namespace.
///
/// Outside a gateway, the first request logs a warning for each setting that
/// [needs one](Setup::needs_gateway).
///
/// # Errors
/// Fails if [`Plugin::new`] fails, or if the configuration refers to a secret, a service or a
/// consumer, which only an entry in a route's `plugins` can do. It also fails if the plugin uses its
/// gateway, and the configuration is not `Clone + Send + Sync`.
pub fn new<P: Plugin>(config: P::Config) -> Result<HookLayer, BoxError> {
    let instance = create::<P>(config)?;
    let layer = hook_layer::<P>(instance.plugin, instance.declared);
    let Some(per_gateway) = instance.per_gateway else {
        return Ok(layer);
    };
    let dispatch = move |inner, with_stand_in| per_gateway.dispatch(inner, with_stand_in);
    Ok(layer.with_per_gateway_stack(Arc::new(dispatch)))
}

impl HookLayer {
    /// Creates the layer from an existing plugin instance, with its hooks and its [own
    /// layer](Plugin::layer).
    ///
    /// Prefer [`plugin::new`](new), which also applies what the plugin declares in its [`Setup`],
    /// and connects the plugin to its gateway.
    pub fn plugin<P: Plugin>(plugin: P) -> Self {
        hook_layer::<P>(PluginInstance::new(plugin), Arc::default())
    }
}

fn hook_layer<P: Plugin>(plugin: PluginInstance, declared: Arc<Declarations>) -> HookLayer {
    let hooks = plugin.hooks.clone();
    let parts = PluginParts {
        authentication: authentication::<P>(&declared),
        is_cache: P::CACHE_ROLE == CacheRole::Stores,
        layers: PipelineLayer::new(layer_fn(move |inner: Pipeline| {
            with_declared_layers(&declared, plugin.with_own_layer(inner))
        })),
    };
    HookLayer::from_plugin(hooks, parts)
}

/// Returns the plugin's name if it looks up consumers or declares authentication or access control.
fn authentication<P: Plugin>(declared: &Declarations) -> Option<&'static str> {
    let role = &declared.role;
    let checks_clients =
        role.login.is_some() || role.group_rule.is_some() || role.address_rule.is_some();
    (P::CONSUMERS || checks_clients).then_some(P::NAME)
}

/// The instance that is created with the layer.
struct FirstInstance {
    plugin: PluginInstance,
    declared: Arc<Declarations>,
    /// Set if the plugin uses its gateway, which makes this instance a stand-in.
    per_gateway: Option<Arc<LayerPlugin>>,
}

fn create<P: Plugin>(config: P::Config) -> Result<FirstInstance, BoxError> {
    if let Some(text) = P::config_text(&config) {
        reject_secret_reference("", &text)?;
    }
    let copier = P::config_copier(&config);
    let setup = Setup::for_stand_in(P::NAME);
    let plugin = PluginInstance::new(P::new(config, &setup)?);
    let declared = Arc::new(setup.take_declarations());
    if let Some(service) = declared.services.first() {
        let detail = format!(
            "plugin `{}` needs the service `{}`: list it in the route's `plugins` with `RouteMatch::plugin`, or create it with `Plugin::new` and `Setup::with_service`",
            P::NAME,
            service.name
        );
        return Err(FieldError::new(&service.pointer, detail).into());
    }
    if let Some(consumer) = declared.consumers.first() {
        let detail = format!(
            "plugin `{}` needs the consumer `{}`: remove this field, or list the plugin in the route's `plugins` with `RouteMatch::plugin`",
            P::NAME,
            consumer.name
        );
        return Err(FieldError::new(&consumer.pointer, detail).into());
    }
    if let Some(module) = declared.cost_modules.first() {
        let detail = format!(
            "plugin `{}` needs the module `{}`: remove this field, or list the plugin in the route's `plugins` with `RouteMatch::plugin`",
            P::NAME,
            module.name
        );
        return Err(FieldError::new(&module.pointer, detail).into());
    }
    for notice in &declared.notices {
        log_notice(P::NAME, notice);
    }
    let mut per_gateway = None;
    if setup.is_gateway_used(&declared) {
        let copy_config = copier.ok_or_else(|| {
            format!(
                "plugin `{}` uses its gateway, which needs a copy of the configuration: derive `Clone` for it, or list the plugin in the route's `plugins` with `RouteMatch::plugin`",
                P::NAME
            )
        })?;
        let recreate: Recreate = Box::new(move |setup| {
            let plugin = PluginInstance::new(P::new(copy_config(), setup)?);
            let declared = Arc::new(setup.take_declarations());
            // The stand-in has already warned about the position.
            let layer = hook_layer::<P>(plugin, declared.clone()).without_position_warning();
            Ok((PipelineLayer::new(layer), declared))
        });
        per_gateway = Some(LayerPlugin::new(P::NAME, declared.clone(), recreate));
    }
    Ok(FirstInstance {
        plugin,
        declared,
        per_gateway,
    })
}

fn with_declared_layers(declared: &Declarations, mut stack: Pipeline) -> Pipeline {
    if !declared.paths.is_empty() {
        stack = Pipeline::of(ServedPaths {
            paths: declared.paths.clone(),
            others: stack,
        });
    }
    for outer in declared.outer.iter().rev() {
        stack = outer.layer(stack);
    }
    declared.reads.around(stack)
}

/// Routes requests for a plugin's own paths to their handlers, and all other requests to `others`.
struct ServedPaths {
    paths: Vec<(String, Pipeline)>,
    others: Pipeline,
}

impl Answer for ServedPaths {
    fn answer(&self, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        match self.paths.iter().find(|(path, _)| path == req.uri().path()) {
            Some((_, stack)) => stack.answer(req),
            None => self.others.answer(req),
        }
    }
}
