//! Wraps a module or plugin as an ordinary tower layer.

use super::module_layer::ModuleLayer;
use super::{HookSet, Hooks};
use crate::pipeline::hook_service::HookService;
use crate::pipeline::outline::{End, Outline, WarnOnce};
use crate::pipeline::{CompatibleService, Pipeline, PipelineLayer};
use std::sync::Arc;
use tower_layer::Layer;

/// Runs the hooks of a module or a plugin at its position in a stack.
///
/// The `request_handler` gets the inner service as its [`Next`](crate::Next), so put authentication
/// outside anything that responds, such as a cache. `fetch_upstream` runs before each attempt of an
/// inner [`Upstream`](crate::Upstream).
///
/// [`plugin::new`](crate::plugin::new) creates this layer from a plugin's configuration. A
/// `JsModule` is a layer itself.
///
/// ```
/// use dgate_core::{Body, Exchange, Flow, Hooks, HookSet, HookLayer, Pipeline, Response};
/// use tower::ServiceExt;
/// struct Stamp;
/// #[async_trait::async_trait]
/// impl Hooks for Stamp {
///     fn points(&self) -> HookSet { HookSet::RESPONSE_MODIFIER }
///     async fn response_modifier(&self, _: &Exchange, mut res: Response) -> Flow<Response> {
///         res.headers_mut().insert("x-stamp", "1".parse()?);
///         Ok(res)
///     }
/// }
/// # #[tokio::main(flavor = "current_thread")] async fn main() {
/// let stack = Pipeline::builder()
///     .layer(HookLayer::new(Stamp))
///     .service(Pipeline::handler(|_: Exchange| async { "ok" }));
/// let response = stack.oneshot(http::Request::new(Body::empty())).await.unwrap();
/// assert_eq!(response.headers()["x-stamp"], "1");
/// # }
/// ```
#[derive(Clone)]
pub struct HookLayer {
    hooks: ModuleLayer,
    /// Set if the hooks include a module's `authenticate`.
    authentication: Option<&'static str>,
    plugin: Option<PluginParts>,
    warning: WarnOnce,
    /// Set if each gateway runs its own instance of the plugin.
    per_gateway: Option<PerGatewayStack>,
}

/// Takes the inner stack, and the stack for requests outside a gateway. Returns a stack that passes
/// each request to its gateway's instance.
pub(crate) type PerGatewayStack = Arc<dyn Fn(Pipeline, Pipeline) -> Pipeline + Send + Sync>;

/// A native plugin's layers and metadata.
#[derive(Clone)]
pub(crate) struct PluginParts {
    /// The plugin's tower layers, which wrap its hooks.
    pub(crate) layers: PipelineLayer,
    /// The plugin's name, if it declares authentication or access control.
    pub(crate) authentication: Option<&'static str>,
    pub(crate) is_cache: bool,
}

impl HookLayer {
    /// Creates the layer from an implementation of the hooks.
    pub fn new(hooks: impl Hooks) -> Self {
        Self::shared(Arc::new(hooks))
    }

    /// Creates the layer from shared hooks.
    pub fn shared(hooks: Arc<dyn Hooks>) -> Self {
        Self {
            hooks: ModuleLayer::new(hooks),
            authentication: None,
            plugin: None,
            warning: WarnOnce::default(),
            per_gateway: None,
        }
    }

    pub(crate) fn from_plugin(hooks: Arc<dyn Hooks>, parts: PluginParts) -> Self {
        Self {
            hooks: ModuleLayer::from_plugin(hooks),
            authentication: None,
            plugin: Some(parts),
            warning: WarnOnce::default(),
            per_gateway: None,
        }
    }

    pub(crate) fn with_per_gateway_stack(mut self, stack: PerGatewayStack) -> Self {
        self.per_gateway = Some(stack);
        self
    }

    pub(crate) fn without_position_warning(mut self) -> Self {
        self.warning = WarnOnce::spent();
        self
    }

    /// Declares that the module runs an `authenticate` hook.
    // Used by `dgate-js`.
    #[doc(hidden)]
    #[must_use]
    pub fn with_authenticate_hook(mut self) -> Self {
        self.authentication = Some("authenticate");
        self
    }

    /// Assembles the stack. Each step wraps the previous ones.
    fn around(&self, mut stack: Pipeline) -> Pipeline {
        let mut outline = stack.outline();
        if self.hooks.hooks.points().contains(HookSet::REQUEST_HANDLER) {
            self.check_position(&outline);
        }
        stack = self.hooks.with_handler(stack);
        if let Some(plugin) = &self.plugin {
            if plugin.is_cache && outline.authentication.is_some() {
                outline.requirements.behind_cache = outline.authentication;
            }
            stack = plugin.layers.layer(stack);
            outline = outline.with_outer_authentication(plugin.authentication);
        }
        stack.with_outline(outline.with_outer_authentication(self.authentication))
    }

    /// Warns if the request handler of a plugin can bypass authentication.
    fn check_position(&self, inner: &Outline) {
        let Some(plugin) = &self.plugin else { return };
        let name = self.hooks.hooks.name();
        if let (None, Some(authentication)) = (plugin.authentication, inner.authentication) {
            self.warning.warn(format_args!(
                "plugin `{name}` can respond before `{authentication}` has checked the request: move \
                 `{authentication}` outside `{name}`"
            ));
        } else if plugin.is_cache && inner.end == End::Router {
            self.warning.warn(format_args!(
                "plugin `{name}` wraps the router, so it can respond before a route has authenticated the request: add it \
                 to a route's stack, or list it in `proxy.plugins`"
            ));
        }
    }
}

impl<S: CompatibleService> Layer<S> for HookLayer {
    type Service = HookService;

    fn layer(&self, inner: S) -> HookService {
        let mut service = HookService::new(inner);
        let inner = service.stack;
        service.stack = match &self.per_gateway {
            Some(per_gateway) => per_gateway(inner.clone(), self.around(inner)),
            None => self.around(inner),
        };
        service
    }
}

impl std::fmt::Debug for HookLayer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "HookLayer({})", self.hooks.hooks.name())
    }
}
