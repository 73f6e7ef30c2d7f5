//! Binds the plugin of a layer to each gateway that the layer runs in.
//!
//! `plugin::new` must report errors before a gateway exists, so it creates a *stand-in*, which
//! also serves requests outside a gateway. Each gateway then creates its own instance from a copy
//! of the configuration, as it does for a configured entry.
//!
//! A gateway binds the layers that it can see at startup ([`bind_layers`]). A layer that a
//! third-party service hides, or that the application creates later, is bound by its first request.

use super::layer_host::{HostedPlugin, LayerHost, PerGateway};
use super::setup::{Declarations, PluginWarning, Setup};
use crate::body::{BoxError, BoxFuture, Request, Response};
use crate::error::catch_panic;
use crate::exchange::{Exchange, InAttempt};
use crate::pipeline::outline::warn_developer;
use crate::pipeline::requirements::RequiredPlugin;
use crate::pipeline::{Answer, Pipeline, PipelineLayer};
use std::fmt::Arguments;
use std::sync::{Arc, Once, Weak};
use tower_layer::Layer;

/// The namespace of the routes that are defined in code.
const ROUTE_NAMESPACE: &str = "default";

/// Creates another instance of a layer's plugin.
pub(super) type Recreate =
    Box<dyn Fn(&Setup) -> Result<(PipelineLayer, Arc<Declarations>), BoxError> + Send + Sync>;

/// The plugin of a layer and its clones, if the plugin uses its gateway.
pub(super) struct LayerPlugin {
    name: &'static str,
    /// What the stand-in has declared.
    declared: Arc<Declarations>,
    recreate: Recreate,
    bindings: PerGateway<Arc<Binding>>,
    missing_gateway_warning: Once,
}

/// The instance that serves one gateway's requests.
struct Binding {
    /// `None` if the plugin could not be created, so that the stand-in serves instead.
    layer: Option<PipelineLayer>,
    _listed: Arc<HostedPlugin>,
}

/// Where a layer is in its gateway. It labels the plugin's metrics and conditions.
struct Position {
    namespace: &'static str,
    place: String,
}

impl Position {
    /// The position of a layer that the gateway did not see at startup. It does not name the
    /// request's route, because other routes may use the layer too.
    fn hidden(ctx: &Exchange, req: &Request) -> Self {
        // A layer around each attempt may serve the routes of all namespaces.
        let is_on_code_route = req.extensions().get::<InAttempt>().is_none()
            && ctx
                .route()
                .is_some_and(|route| route.internals.extractors.is_some());
        Self {
            namespace: if is_on_code_route {
                ROUTE_NAMESPACE
            } else {
                ""
            },
            place: "layer".to_owned(),
        }
    }
}

/// Binds the visible layers of a route's stack or, without a `route`, those around the router.
pub fn bind_layers(host: &Arc<LayerHost>, stack: &Pipeline, route: Option<&str>) {
    let (namespace, place) = match route {
        Some(route) => (ROUTE_NAMESPACE, format!("route/{route}")),
        None => ("", "application".to_owned()),
    };
    for required in &stack.requirements().plugins {
        if let Some(plugin) = required.0.downcast_ref::<LayerPlugin>() {
            let place = place.clone();
            plugin.bind(host, Position { namespace, place });
        }
    }
}

/// The authentication plugin that the hits of a stack's cache would skip, if there is one.
pub fn authentication_behind_cache(stack: &Pipeline) -> Option<&'static str> {
    stack.requirements().behind_cache
}

/// Logs a plugin's warning, unless only a configured route can tell whether it applies.
pub(super) fn log_notice(plugin: &str, notice: &PluginWarning) {
    if notice.parameter.is_none() && notice.unless_served.is_none() {
        tracing::warn!(plugin, field = notice.pointer, "{}", notice.detail);
    }
}

impl LayerPlugin {
    pub(super) fn new(
        name: &'static str,
        declared: Arc<Declarations>,
        recreate: Recreate,
    ) -> Arc<Self> {
        Arc::new(Self {
            name,
            declared,
            recreate,
            bindings: PerGateway::new(),
            missing_gateway_warning: Once::new(),
        })
    }

    /// Returns a stack that passes each request to its gateway's instance. `with_stand_in` is the
    /// stand-in around `inner`.
    pub(super) fn dispatch(self: &Arc<Self>, inner: Pipeline, with_stand_in: Pipeline) -> Pipeline {
        let mut outline = with_stand_in.outline();
        let required = RequiredPlugin(self.clone());
        if !outline.requirements.plugins.contains(&required) {
            outline.requirements.plugins.push(required);
        }
        let dispatcher = Arc::new(Dispatcher {
            plugin: self.clone(),
            inner,
            with_stand_in,
            stacks: PerGateway::new(),
        });
        Pipeline::from_parts(outline, dispatcher)
    }

    /// Returns the gateway's instance. Creating it may block.
    fn bind(&self, host: &Arc<LayerHost>, position: Position) -> Arc<Binding> {
        self.bindings.get_or_create(host, || {
            let namespace = position.namespace;
            let (layer, declared) = match host.context.run(|| self.create(host, position)) {
                Some((layer, declared)) => (Some(layer), declared),
                None => (None, self.declared.clone()),
            };
            let listed = Arc::new(HostedPlugin {
                name: self.name,
                namespace,
                declared,
            });
            host.list(&listed);
            Arc::new(Binding {
                layer,
                _listed: listed,
            })
        })
    }

    fn create(
        &self,
        host: &LayerHost,
        position: Position,
    ) -> Option<(PipelineLayer, Arc<Declarations>)> {
        let setup = Setup::new(position.namespace, position.place);
        let mut setup = setup.for_layer(self.name, &host.plugins);
        setup.quota = host.quota.clone();
        let created =
            catch_panic(|| (self.recreate)(&setup)).unwrap_or_else(|panic| Err(panic.into()));
        let (layer, declared) = match created {
            Ok(instance) => instance,
            Err(error) => {
                self.warn(format_args!(
                    "cannot be created for this gateway, so it runs without the gateway's records and counts: {error}"
                ));
                return None;
            }
        };
        // The stand-in is idle from now on, and its gauges would be added to the new instance's.
        for series in self.declared.series.iter().filter_map(Weak::upgrade) {
            series.withdraw();
        }
        for notice in &declared.notices {
            let mut logged = self.declared.notices.iter();
            if logged.all(|logged| logged.detail != notice.detail) {
                log_notice(self.name, notice);
            }
        }
        Some((layer, declared))
    }

    fn warn_about_missing_gateway(&self) {
        self.missing_gateway_warning.call_once(|| {
            for need in &self.declared.needs_gateway {
                self.warn(format_args!(
                    "runs outside a gateway, but {need}: serve the stack with `DGate::builder().route(…)`"
                ));
            }
        });
    }

    fn warn(&self, detail: Arguments<'_>) {
        let detail = format_args!("plugin `{}` {detail}", self.name);
        warn_developer("layer is not fully connected to a gateway", detail);
    }
}

/// One use of a layer in a stack.
struct Dispatcher {
    plugin: Arc<LayerPlugin>,
    inner: Pipeline,
    with_stand_in: Pipeline,
    stacks: PerGateway<Pipeline>,
}

impl Dispatcher {
    fn stack(&self, host: &Arc<LayerHost>, binding: &Binding) -> Pipeline {
        self.stacks.get_or_create(host, || match &binding.layer {
            Some(layer) => layer.layer(self.inner.clone()),
            None => self.with_stand_in.clone(),
        })
    }
}

impl Answer for Arc<Dispatcher> {
    fn answer(&self, mut req: Request) -> BoxFuture<Result<Response, BoxError>> {
        self.answer_in(Exchange::ensure(&mut req), req)
    }

    fn answer_in(&self, ctx: Exchange, req: Request) -> BoxFuture<Result<Response, BoxError>> {
        let bindings = &self.plugin.bindings;
        // Clones of a layer share their state, even if only some of them are in the gateway.
        let Some(host) = LayerHost::serving(&ctx).or_else(|| bindings.first_host()) else {
            self.plugin.warn_about_missing_gateway();
            return self.with_stand_in.answer_in(ctx, req);
        };
        if let Some(stack) = self.stacks.get(&host) {
            return stack.answer_in(ctx, req);
        }
        if let Some(binding) = bindings.get(&host) {
            return self.stack(&host, &binding).answer_in(ctx, req);
        }
        let position = Position::hidden(&ctx, &req);
        let this = Self::clone(self);
        let bind = move || this.stack(&host, &this.plugin.bind(&host, position));
        Box::pin(async move {
            let stack = tokio::task::spawn_blocking(bind).await?;
            stack.answer_in(ctx, req).await
        })
    }
}
